//! A name that a program holds: leader election and locks (docs/design/claims.md).

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::runtime;
use tokio::sync::mpsc::error::TrySendError;
use tokio_util::sync::CancellationToken;

#[cfg(feature = "http")]
use super::handle::Stopped;
use super::inbox::Inbound;
use super::peer::{Peer, PeerHandle};
use crate::proto::claims::{ClaimError, ClaimRequest, DEFAULT_LEASE, NamedClaim};
use crate::proto::commands::PeerCommand;

/// The wait of [`Peer::claim`]: longer than any process runs.
const FOR_EVER: Duration = Duration::from_secs(u32::MAX as u64);

/// A name that this peer holds. No other member holds it, until the claim is released or lost.
///
/// The name is released when this value is dropped. The peer loses it if no quorum of seeds has
/// answered for most of the lease, or if it leaves.
#[derive(Debug)]
pub struct Claim {
    name: Arc<str>,
    token: u64,
    lost: CancellationToken,
    #[cfg_attr(not(feature = "http"), expect(dead_code, reason = "it acts when it is dropped"))]
    guard: CancelOnDrop,
}

/// Ends a claim when the program drops it, or stops waiting for it.
#[derive(Debug)]
struct CancelOnDrop {
    peer: PeerHandle,
    /// The number that the host has given to the claim's command. None if the name is to be kept.
    command: Option<Arc<OnceLock<u64>>>,
    runtime: runtime::Handle,
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        let Some(command) = self.command.take() else { return };
        let cancel = Inbound::Ask(Box::new(move |_| {
            Some(PeerCommand::CancelClaim { token: *command.get()? })
        }));
        // It is sent at once if possible, so that the program's next claim cannot overtake it.
        if let Err(TrySendError::Full(cancel)) = self.peer.inbox.try_send(cancel) {
            let inbox = self.peer.inbox.clone();
            self.runtime.spawn(async move { inbox.send(cancel).await.is_ok() });
        }
    }
}

impl Claim {
    /// The name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The fencing token. It is greater than that of any earlier holder. Pass it on with each write to
    /// another system, and let that system refuse a token lower than the last one. Then a former
    /// holder that was asleep can do no harm.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Waits until the peer no longer holds the name.
    pub async fn lost(&self) {
        self.lost.cancelled().await;
    }

    /// Keeps the name until [`PeerHandle::release`], and returns the token.
    #[cfg(feature = "http")]
    pub(crate) fn keep(mut self) -> u64 {
        self.guard.command = None;
        self.token
    }

    /// Whether the peer no longer holds the name.
    pub fn is_lost(&self) -> bool {
        self.lost.is_cancelled()
    }
}

impl PeerHandle {
    /// As [`Peer::claim`], with a lease and a limited wait.
    ///
    /// # Errors
    ///
    /// If somebody else holds the name for the whole wait, or no quorum of seeds answers.
    pub async fn claim_with(&self, request: ClaimRequest) -> Result<Claim, ClaimError> {
        let (name, command) = (Arc::clone(&request.name), Arc::new(OnceLock::new()));
        let guard = CancelOnDrop {
            peer: self.clone(),
            command: Some(Arc::clone(&command)),
            runtime: runtime::Handle::current(),
        };
        let granted = self.ask(move |waiting, answer| {
            let token = *command.get_or_init(|| waiting.next_token());
            waiting.claimed.insert(token, (Arc::clone(&request.name), answer));
            Some(PeerCommand::Claim { token, request })
        });
        let (token, lost) = granted.await.unwrap_or(Err(ClaimError::Leaving))?;
        Ok(Claim { name, token, lost, guard })
    }

    /// Gives up the name that was granted with this token.
    #[cfg(feature = "http")]
    pub(crate) async fn release(&self, name: Arc<str>, token: u64) -> Result<(), Stopped> {
        self.tell(move |waiting| {
            waiting.held.remove(&(Arc::clone(&name), token));
            Some(PeerCommand::Release { name, token })
        })
        .await
    }

    /// The names that are held in the network, in order.
    ///
    /// # Errors
    ///
    /// If no quorum of seeds answers, or the peer has stopped.
    pub async fn claims(&self) -> Result<Vec<NamedClaim>, ClaimError> {
        self.ask(|waiting, answer| {
            let token = waiting.next_token();
            waiting.listed.insert(token, answer);
            Some(PeerCommand::Claims { token })
        })
        .await
        .unwrap_or(Err(ClaimError::Leaving))
    }
}

impl Peer {
    /// Waits until this peer holds a name. At most one member holds it at any time, so this elects a
    /// leader, or takes a lock. Claims of the same name at one peer take turns, too.
    ///
    /// ```no_run
    /// # async fn lead(peer: rumormill::Peer) -> Result<(), rumormill::ClaimError> {
    /// let claim = peer.claim("leader").await?;
    /// println!("leading with token {}", claim.token());
    /// claim.lost().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// If the network has no seeds, the name is too long, or the peer leaves.
    pub async fn claim(&self, name: impl Into<Arc<str>>) -> Result<Claim, ClaimError> {
        let request = ClaimRequest { name: name.into(), lease: DEFAULT_LEASE, wait: FOR_EVER };
        self.handle().claim_with(request).await
    }
}
