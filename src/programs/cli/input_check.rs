//! Lets `lock` check with the handler that has started it whether the run's input is still the
//! present state.
//!
//! A handler reads the state before its command starts, and `lock` may then wait for an hour. So
//! once `lock` has its grant, it connects to the handler over loopback. If the input is outdated
//! the run fails, and the handler begins one with the new state.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::programs::config::attach_args::EVENT_VARIABLE;

/// The end of the name of the variable with the handler's address.
pub(super) const DETAIL: &str = "CHECK";
/// The answer for an outdated input. Otherwise the handler only closes the connection.
const OUTDATED: &[u8; 8] = b"outdated";

/// The name of the variable with the handler's address.
pub(super) fn variable() -> String {
    format!("{EVENT_VARIABLE}_{DETAIL}")
}

/// The handler's side, for one run.
pub(super) struct InputCheck {
    listener: TcpListener,
}

impl InputCheck {
    /// Listens for any command, because `lock` may be deep inside a script. None on a machine
    /// without loopback.
    pub(crate) async fn start() -> Option<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.ok()?;
        Some(Self { listener })
    }

    pub(crate) fn address(&self) -> io::Result<String> {
        Ok(self.listener.local_addr()?.to_string())
    }

    /// Waits until a `lock` connects. Only then does it evaluate `is_outdated`, and send the
    /// answer. Returns whether the input was outdated.
    pub(crate) async fn answer(&self, is_outdated: impl Future<Output = bool>) -> io::Result<bool> {
        let (mut lock, _) = self.listener.accept().await?;
        let is_outdated = is_outdated.await;
        if is_outdated {
            lock.write_all(OUTDATED).await?;
        }
        Ok(is_outdated)
    }
}

/// Whether a handler has started this process for a state that has changed since.
pub(super) async fn is_outdated() -> bool {
    handlers_answer().await == Some(*OUTDATED)
}

/// Connects to the handler, and reads its answer. None without a handler or without an answer.
async fn handlers_answer() -> Option<[u8; OUTDATED.len()]> {
    let handler: SocketAddr = std::env::var(variable()).ok()?.parse().ok()?;
    let mut stream = TcpStream::connect(handler).await.ok()?;

    let mut answer = [0; OUTDATED.len()];
    stream.read_exact(&mut answer).await.ok()?;
    Some(answer)
}
