//! Ends a command whose peer has stopped answering.
//!
//! A plain request has a time limit. An import, a stream and a wait that the user has chosen may
//! rightly take long, so their own connection cannot show whether the peer is busy or frozen.
//! `/health` can, because no load delays it.

use std::time::Duration;

use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::Failure;
use crate::client::{Client, ClientError};
use crate::programs::config::attach_args::Command;

/// Pause before each probe. Most commands have ended before the first one.
const PAUSE: Duration = Duration::from_secs(2);
/// Time for the answer to a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(8);
/// Number of unanswered probes in a row that end a command. One may be late because this process
/// was suspended.
const MISSED_PROBES: u32 = 2;

/// The way in which probes treat a peer that takes no connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Absence {
    CountsAsSilence,
    /// The command waits for its peer to return. Only a frozen peer ends it.
    IsAwaited,
}

/// Runs `work`, and meanwhile probes the peer of `client`. If the peer stops answering the probes,
/// `work` is cancelled and the result is a failure.
pub(crate) async fn unless_silent<T>(
    client: Client,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    with_probes(client, Absence::CountsAsSilence, work).await
}

/// As [`unless_silent`], for the `work` of a command. A stream outlasts a restart of its peer.
pub(crate) async fn while_answering(
    client: Client,
    command: &Command,
    work: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let absence = if command.is_stream() { Absence::IsAwaited } else { Absence::CountsAsSilence };
    with_probes(client, absence, work).await
}

/// The probes have a task of their own, because `work` blocks its task while it prints to a slow
/// reader.
async fn with_probes<T>(
    client: Client,
    absence: Absence,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let address = client.address();
    let mut probes = JoinSet::new();
    probes.spawn(until_silent(client, absence));

    tokio::select! {
        biased;
        done = work => done,
        Some(Ok(())) = probes.join_next() => {
            let text = format!(
                "{address} has stopped answering; check that it runs and can be reached; a write or message may have been done all the same"
            );
            Err(Failure { text, is_mistake: false })
        }
    }
}

/// Probes `/health`, and returns once `MISSED_PROBES` probes in a row have had no answer.
async fn until_silent(mut client: Client, absence: Absence) {
    let mut missed = 0;
    while missed < MISSED_PROBES {
        sleep(PAUSE).await;
        match timeout(PROBE_TIMEOUT, until_answered(&mut client, absence)).await {
            Ok(()) => missed = 0,
            Err(_) => missed += 1,
        }
    }
}

/// Requests `/health` until the peer is reached. A refusal is an answer too.
async fn until_answered(client: &mut Client, absence: Absence) {
    while let Err(ClientError::Unreachable { .. }) =
        client.ask("GET", "/health", &Value::Null).await
        && absence == Absence::CountsAsSilence
    {
        sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::runtime::Handle;
    use tokio::sync::oneshot;

    use super::*;

    /// A probe that a print has held up would time out at a healthy peer.
    #[tokio::test(start_paused = true)]
    async fn probes_go_on_while_a_command_prints_to_a_slow_reader() {
        let (probed, probes) = mpsc::channel();
        let client = Client::within(move || {
            let ((near, mut far), probed) = (duplex(1_024), probed.clone());
            tokio::spawn(async move {
                while far.read(&mut [0; 1_024]).await? > 0 && probed.send(()).is_ok() {
                    far.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await?;
                }
                std::io::Result::Ok(())
            });
            near
        });
        // This blocks the command's thread, as a print into a full pipe does.
        let print = async move {
            Ok((0..2 * MISSED_PROBES).all(|_| probes.recv_timeout(Duration::from_secs(30)).is_ok()))
        };
        let (runtime, (ended, end)) = (Handle::current(), oneshot::channel());
        std::thread::spawn(move || ended.send(runtime.block_on(unless_silent(client, print))));
        assert_eq!(end.await.unwrap(), Ok(true));
    }
}
