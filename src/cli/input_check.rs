//! Lets `lock` ask the handler that has started it whether the run's input is still the present state.
//!
//! A handler reads the state before its command starts, and `lock` may then wait for an hour. So once it
//! has the name it asks, over loopback. If the input is outdated the run fails, and the handler begins one
//! with the new state.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::config::fleet_args::EVENT_VARIABLE;

/// The end of the name of the variable with the handler's address.
pub(super) const DETAIL: &str = "CHECK";
/// The answer for an outdated input. Otherwise the handler only closes the connection.
const OUTDATED: &[u8; 8] = b"outdated";

pub(super) fn variable() -> String {
    format!("{EVENT_VARIABLE}_{DETAIL}")
}

/// The handler's side, for one run.
pub(super) struct InputCheck(TcpListener);

impl InputCheck {
    /// Listens for any command, because `lock` may be deep inside a script. None on a machine without loopback.
    pub async fn start() -> Option<Self> {
        TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.ok().map(Self)
    }

    pub fn address(&self) -> io::Result<String> {
        Ok(self.0.local_addr()?.to_string())
    }

    /// Waits for a question, and answers it. Returns whether the input was outdated.
    pub async fn answer(&self, is_outdated: impl Future<Output = bool>) -> io::Result<bool> {
        let (mut lock, _) = self.0.accept().await?;
        let is_outdated = is_outdated.await;
        if is_outdated {
            lock.write_all(OUTDATED).await?;
        }
        Ok(is_outdated)
    }
}

/// Whether a handler has started this process for a state that has changed since.
pub(super) async fn is_outdated() -> bool {
    let ask = async {
        let handler: SocketAddr = std::env::var(variable()).ok()?.parse().ok()?;
        let mut answer = [0; OUTDATED.len()];
        TcpStream::connect(handler).await.ok()?.read_exact(&mut answer).await.ok()?;
        Some(answer)
    };
    ask.await == Some(*OUTDATED)
}
