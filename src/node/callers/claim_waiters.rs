//! The callers in this process that wait for claims or lookups, and those that hold a name.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use super::latest;
use crate::clock::Clock;
use crate::node::host::log::HostLog;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::machine::RequestId;
use crate::proto::machine::claims::{ClaimError, ClaimReply, LastHolder, WaitingLines};
use crate::proto::message::claims::{FencingToken, NamedClaim};

/// The time up to which a claim is valid, with the host's clock. So any thread can compare the two.
#[derive(Clone, Copy, Debug)]
pub struct Validity {
    clock: Clock,
    until: Time,
}

impl Validity {
    /// The time that is left now.
    pub(crate) fn left(&self) -> Duration {
        self.until.since(self.clock.now())
    }

    /// The host's clock.
    pub fn clock(&self) -> Clock {
        self.clock
    }
}

/// The last holder of a granted name, whether the grant is incomplete, and the writes that it has
/// waited for.
#[derive(Clone, Debug, Default)]
pub struct Inherited {
    pub last_holder: LastHolder,
    pub is_incomplete: bool,
    pub past: VersionVector,
}

/// The answer to a claim or a renewal.
pub struct Grant {
    pub token: FencingToken,
    pub validity: latest::Receiver<Validity>,
    pub inherited: Inherited,
}

type Found = Result<Vec<NamedClaim>, ClaimError>;

/// A caller that waits for the holders of names.
pub enum Lookup {
    Once(oneshot::Sender<(Found, WaitingLines)>),
    Watch(mpsc::Sender<Found>),
}

/// A caller that claims or renews a name.
pub struct Claimant {
    pub name: Arc<str>,
    pub answer: oneshot::Sender<Result<Grant, ClaimError>>,
}

#[derive(Default)]
pub struct ClaimWaiters {
    /// The callers that wait for a grant or a renewal, by their request.
    pub granted: BTreeMap<RequestId, Claimant>,
    pub lookups: BTreeMap<RequestId, Lookup>,
    /// The callers that end a claim.
    pub ending: BTreeMap<RequestId, oneshot::Sender<bool>>,
    /// The names that this peer holds, with their tokens. Removing one notifies its holder.
    held: BTreeMap<(Arc<str>, FencingToken), latest::Sender<Validity>>,
    /// The machine reports this just before a grant. It waits here for that grant.
    inherited: Inherited,
}

impl ClaimWaiters {
    /// Passes the machine's report about a lock to the caller that waits for it, or to the lock's
    /// holder. The log is written first, so that it has each event before a program sees it.
    pub(crate) fn on_reply(&mut self, log: &mut HostLog, clock: Clock, reply: ClaimReply) {
        log.flush();
        match reply {
            ClaimReply::Claimed { request, result } => self.answer(request, result),
            // A grant and each renewal report until when the lock is held.
            ClaimReply::Valid { name, token, until } => {
                let validity = Validity { clock, until };
                let held = self.held.entry((name, token));
                held.or_insert_with(|| latest::Sender::new(validity)).set(validity);
            }
            // This report about the previous holder comes just before `Claimed`, and is kept to be
            // passed on with that grant.
            ClaimReply::Inherited { last_holder, is_incomplete, past, .. } => {
                self.inherited = Inherited { last_holder, is_incomplete, past };
            }
            // Dropping the sender notifies the holder. Others may still find the lock taken for the
            // rest of its lease.
            ClaimReply::Lost { name, token } => drop(self.held.remove(&(name, token))),
            ClaimReply::Ended { request, was_held } => {
                if let Some(caller) = self.ending.remove(&request) {
                    let _ = caller.send(was_held);
                }
            }
            ClaimReply::Found { request, claims, lines } => self.found(request, claims, lines),
        }
    }

    /// Answers the caller of a claim or a renewal.
    fn answer(&mut self, id: RequestId, result: Result<FencingToken, ClaimError>) {
        let inherited = std::mem::take(&mut self.inherited);
        let Some(Claimant { name, answer }) = self.granted.remove(&id) else { return };
        let _ = answer.send(result.and_then(|token| {
            let held = self.held.get(&(name, token)).ok_or(ClaimError::Over)?;
            Ok(Grant { token, validity: held.subscribe(), inherited })
        }));
    }

    /// Leaves a claim no time, because its holder has released it.
    #[cfg(feature = "http")]
    pub fn end(&mut self, name: &Arc<str>, token: FencingToken) {
        if let Some(held) = self.held.remove(&(Arc::clone(name), token)) {
            held.set(Validity { until: Time::default(), ..held.get() });
        }
    }

    /// Passes on the result of a lookup. A watch ends if its caller does not keep up.
    fn found(&mut self, id: RequestId, found: Found, lines: WaitingLines) {
        match self.lookups.remove(&id) {
            Some(Lookup::Once(caller)) => drop(caller.send((found, lines))),
            Some(Lookup::Watch(caller)) => {
                let is_taken = caller.try_send(found).is_ok();
                if is_taken {
                    self.lookups.insert(id, Lookup::Watch(caller));
                }
            }
            None => {}
        }
    }
}
