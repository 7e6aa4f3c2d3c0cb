//! The locks that a prompt holds while it is open.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::answer::Output;
use super::execute::execute;
use super::failure::Failure;
use super::fleet::{claim, claimed, release};
use crate::client::{Client, encoded};
use crate::http::json::printable;
use crate::programs::config::attach_args::Command;
use crate::proto::machine::claims::DEFAULT_LEASE;

/// Time between two renewals. Several may fail before the lock is lost.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// Time for all releases at the end of a prompt. The peer may hang, and the locks end by
/// themselves.
const LAST_RELEASES: Duration = Duration::from_secs(1);

/// A lock that a prompt has claimed.
struct Grant {
    token: u64,
    /// The task that renews it. None if the user has chosen its time to live.
    renewals: Option<AbortOnDropHandle<()>>,
}

/// The locks that a prompt has claimed, by their names.
#[derive(Default)]
pub(crate) struct PromptClaims(BTreeMap<String, Grant>);

impl PromptClaims {
    /// As [`execute()`]. But a claim needs no time to live here, and a release no token.
    pub(crate) async fn execute(
        &mut self,
        client: &mut Client,
        command: &Command,
        show: &mut (dyn FnMut(Output) -> bool + Send),
    ) -> Result<(), Failure> {
        match command {
            Command::Claim { name, ttl } => {
                let grant = claim(client, name, ttl.unwrap_or(DEFAULT_LEASE)).await?;
                let token = grant["token"].as_u64().unwrap_or_default();

                let renew = || tokio::spawn(renew(client.clone(), name.clone(), token));
                let renewals = ttl.is_none().then(|| AbortOnDropHandle::new(renew()));
                self.0.insert(name.clone(), Grant { token, renewals });
                show(claimed(grant));
                Ok(())
            }
            Command::Release { name, token, force } => {
                let is_own = |grant: &Grant| token.is_none_or(|token| token == grant.token);
                let own =
                    if self.0.get(name).is_some_and(is_own) { self.0.remove(name) } else { None };

                let token = if *force { None } else { token.or(own.map(|grant| grant.token)) };
                let release = Command::Release { name: name.clone(), token, force: *force };
                execute(client, &release, show).await
            }
            _ => execute(client, command, show).await,
        }
    }

    /// Releases the locks that were held for as long as the prompt is open.
    pub(crate) async fn close(self, client: &mut Client) {
        // The runtime of a peer that stops may have ended, so no timer is made without need.
        if self.0.is_empty() {
            return;
        }

        let release_all = async {
            for (name, Grant { token, renewals }) in self.0 {
                if renewals.is_some() {
                    drop(renewals);
                    let _ = release(client, &name, Some(token)).await;
                }
            }
        };
        let _ = timeout(LAST_RELEASES, release_all).await;
    }
}

/// Renews a grant until it is lost, and then warns the user.
async fn renew(mut client: Client, name: String, token: u64) {
    let ttl = DEFAULT_LEASE.as_millis();
    let path = format!("/claims/{}?ttl={ttl}ms&token={token}", encoded(&name));

    let mut ends = Instant::now() + DEFAULT_LEASE;
    while Instant::now() + RENEWAL_INTERVAL < ends {
        sleep(RENEWAL_INTERVAL).await;

        let sent = Instant::now();
        let renewal = client.ask("PUT", &path, &Value::Null);
        match timeout(ends.saturating_duration_since(sent), renewal).await {
            Ok(Ok(_)) => ends = sent + DEFAULT_LEASE,
            Ok(Err(error)) if error.status() == Some(412) => break,
            Ok(Err(_)) | Err(_) => {}
        }
    }

    let _ = writeln!(io::stderr(), "warning: the lock {} is lost", printable(&format!("{name:?}")));
}
