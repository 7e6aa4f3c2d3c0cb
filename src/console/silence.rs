//! Ends a command whose peer has stopped answering.
//!
//! A plain request has a time limit. An import, a stream and a wait that the user has chosen may rightly take long, so
//! their own connection cannot show whether the peer is busy or frozen. `/health` can, because no load delays it.

use std::time::Duration;

use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::Failure;
use crate::client::{Client, ClientError};

/// Pause before each probe. Most commands have ended before the first one.
const PAUSE: Duration = Duration::from_secs(2);
/// Time for the answer to a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(8);
/// Number of unanswered probes in a row that end a command. One may be late because this process was suspended.
const MISSED_PROBES: u32 = 2;

/// Runs `work`, unless the peer of `client` answers no probe meanwhile.
pub async fn unless_silent<T>(
    mut client: Client,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    tokio::select! {
        biased;
        done = work => done,
        () = until_silent(&mut client) => {
            let text = format!(
                "{} has stopped answering; check that it runs and can be reached; a write or message may have been done all the same",
                client.address()
            );
            Err(Failure { text, is_mistake: false })
        }
    }
}

async fn until_silent(client: &mut Client) {
    let mut missed = 0;
    while missed < MISSED_PROBES {
        sleep(PAUSE).await;
        // A refusal is an answer too.
        let answered = async {
            while let Err(ClientError::Unreachable { .. }) =
                client.ask("GET", "/health", &Value::Null).await
            {
                sleep(PAUSE).await;
            }
        };
        missed = if timeout(PROBE_TIMEOUT, answered).await.is_ok() { 0 } else { missed + 1 };
    }
}
