//! The store of a holder: requests that are served only while a name is held, and this replica has the writes of its
//! last holders (docs/design/order.md).
//!
//! A request that would be refused for missing writes first waits for a poll of the members. So its refusal says what
//! is missing now, and whether waiting helps.

use super::PeerMachine;
use super::claims::HolderData;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::Seen;
use crate::proto::kv::request::{Done, Request, StoreError};
use crate::proto::machine::claims::{HeldName, MissingWrites};

/// A request to the store that names a grant, or several if one lock was taken inside another.
#[derive(Debug)]
pub(super) struct HolderRequest {
    pub held: Vec<HeldName>,
    pub token: u64,
    /// None for a holder that wants to give writes up, although none is known to be missing.
    pub request: Option<Request>,
    pub seen: Option<Seen>,
}

impl PeerMachine {
    /// The writes for lack of which the store refuses this grant. None if it lacks none, or is over.
    #[doc(hidden)]
    pub fn missing_for_holder(&self, held: &HeldName) -> Option<MissingWrites> {
        self.claims.holder(self.cx.now(), held)?.missing(self.replica.store()).cloned()
    }

    /// Whether the next holder is sure to get the writes of this grant whose copies were confirmed so far.
    ///
    /// That fails once the grant is over. Behind a cut, the next holder may have asked the members before the copies
    /// were made, and may have given the write up.
    #[doc(hidden)]
    pub fn are_copies_in_time(&self, held: &HeldName) -> bool {
        self.claims.is_in_time(self.cx.now(), held)
    }

    /// Whether a grant of this peer has lately ended against the will of its holder.
    #[cfg_attr(not(feature = "http"), allow(dead_code))]
    pub(crate) fn has_lost(&self, now: Time, held: &HeldName) -> bool {
        self.claims.has_lost(now, held)
    }

    pub(super) fn store_as_holder(&mut self, request: HolderRequest) {
        for held in &request.held {
            if let Some(data) = self.claims.holder_mut(self.cx.now(), held) {
                data.ask_before_refusal(&mut self.cx, held, self.replica.store());
            }
        }
        if self.awaits_poll(&request.held) {
            self.holder_requests.push(request);
        } else {
            self.serve_holder(request);
        }
    }

    pub(super) fn give_up_lost_writes(&mut self, held: &HeldName, token: u64) {
        let (cx, store) = (&mut self.cx, self.replica.store());
        if self
            .claims
            .holder_mut(cx.now(), held)
            .is_some_and(|data| data.give_up_lost(cx, held, store))
        {
            cx.turn().stored(token, Ok(Done::default()));
        } else {
            self.store_as_holder(HolderRequest {
                held: vec![held.clone()],
                token,
                request: None,
                seen: None,
            });
        }
    }

    /// Ends a turn, in which a poll or a grant may have ended.
    pub(super) fn serve_waiting_holders(&mut self) {
        for request in std::mem::take(&mut self.holder_requests) {
            if self.awaits_poll(&request.held) {
                self.holder_requests.push(request);
            } else {
                self.serve_holder(request);
            }
        }
    }

    fn awaits_poll(&self, held: &[HeldName]) -> bool {
        held.iter()
            .filter_map(|held| self.claims.holder(self.cx.now(), held))
            .any(HolderData::is_polling)
    }

    fn serve_holder(&mut self, HolderRequest { held, token, request, seen }: HolderRequest) {
        let Some(request) = request else {
            // The writes of a silent member cannot be given up, so the step would change nothing.
            let result = match held.first().and_then(|held| self.claims.holder(self.cx.now(), held))
            {
                None => Err(StoreError::ClaimLost),
                Some(data) if data.has_silent() => Err(StoreError::Behind),
                Some(_) => Ok(Done::default()),
            };
            return self.cx.turn().stored(token, result);
        };
        let result = held.iter().try_for_each(|held| {
            let data = self.claims.holder_mut(self.cx.now(), held).ok_or(StoreError::ClaimLost)?;
            data.check(&mut self.cx, &held.name, self.replica.store())
        });
        // A request that waited in the replica might be served after the loss of the name.
        match result.and_then(|()| self.replica.check_ready(&request, seen.as_ref())) {
            Ok(()) => self.store_request(token, request, seen),
            Err(error) => self.cx.turn().stored(token, Err(error)),
        }
    }
}
