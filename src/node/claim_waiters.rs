//! The callers in this process that wait for claims or lookups, and those that hold a name.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};

use super::request_id::RequestId;
use crate::clock::Clock;
use crate::proto::base::time::Time;
use crate::proto::machine::claims::ClaimError;
use crate::proto::message::claims::NamedClaim;

/// The time up to which a claim is valid, with the host's clock. So any thread can compare the two.
#[derive(Clone, Copy, Debug)]
pub struct Validity {
    clock: Clock,
    until: Time,
}

impl Validity {
    /// The time that is left now.
    pub fn left(&self) -> Duration {
        self.until.since(self.clock.now())
    }

    /// The host's clock.
    #[cfg(feature = "http")]
    pub fn clock(&self) -> Clock {
        self.clock
    }
}

/// The answer to a claim or a renewal.
pub struct Grant {
    pub token: u64,
    pub validity: watch::Receiver<Validity>,
}

type Found = Result<Vec<NamedClaim>, ClaimError>;

/// A caller that waits for the holders of names.
pub enum Lookup {
    Once(oneshot::Sender<Found>),
    Watch(mpsc::Sender<Found>),
}

/// The name that a command claims or renews, and its caller.
type Claimant = (Arc<str>, oneshot::Sender<Result<Grant, ClaimError>>);

#[derive(Default)]
pub struct ClaimWaiters {
    /// The callers by their request.
    pub granted: HashMap<RequestId, Claimant>,
    pub lookups: HashMap<RequestId, Lookup>,
    /// The names that this peer holds, with their tokens. Removing one notifies its holder.
    held: HashMap<(Arc<str>, u64), watch::Sender<Validity>>,
}

impl ClaimWaiters {
    /// Sets the time up to which a claim is valid.
    pub fn renewed(&mut self, clock: Clock, (name, token, until): (Arc<str>, u64, Time)) {
        let validity = Validity { clock, until };
        let held = self.held.entry((name, token));
        held.or_insert_with(|| watch::Sender::new(validity)).send_replace(validity);
    }

    /// Answers the caller of a claim or a renewal.
    pub fn answer(&mut self, id: RequestId, result: Result<u64, ClaimError>) {
        let Some((name, caller)) = self.granted.remove(&id) else { return };
        let _ = caller.send(result.and_then(|token| {
            // A claim has no validity if it has ended in the turn of its grant.
            let held = self.held.get(&(name, token)).ok_or(ClaimError::Over)?;
            Ok(Grant { token, validity: held.subscribe() })
        }));
    }

    /// Notifies the holder of its loss. The name may stay taken for the time that was left.
    pub fn lost(&mut self, name: Arc<str>, token: u64) {
        self.held.remove(&(name, token));
    }

    /// Leaves a claim no time, because its holder has released it.
    #[cfg(feature = "http")]
    pub fn end(&mut self, name: &Arc<str>, token: u64) {
        if let Some(held) = self.held.remove(&(Arc::clone(name), token)) {
            held.send_modify(|validity| validity.until = Time::default());
        }
    }

    /// Passes on the result of a lookup. A watch ends if its caller does not keep up.
    pub fn found(&mut self, id: RequestId, found: Found) {
        match self.lookups.remove(&id) {
            Some(Lookup::Once(caller)) => drop(caller.send(found)),
            Some(Lookup::Watch(caller)) => {
                let is_taken = caller.try_send(found).is_ok();
                self.lookups.extend(is_taken.then_some((id, Lookup::Watch(caller))));
            }
            None => {}
        }
    }
}
