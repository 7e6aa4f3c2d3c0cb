//! The store of a holder: requests that are served only while a name is held, and this replica has
//! the writes of its last holders (docs/design/order.md).
//!
//! A request that would be refused for missing writes first waits for a poll of the members. So its
//! refusal says what is missing now, and whether waiting helps.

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
    /// The writes for lack of which the store refuses this grant. None if it lacks none, or is
    /// over.
    #[doc(hidden)]
    pub fn missing_for_holder(&self, held: &HeldName) -> Option<MissingWrites> {
        self.claims.holder(self.cx.now(), held)?.missing(self.replica.store()).cloned()
    }

    /// Whether the next holder is sure to get the writes of this grant whose copies were confirmed
    /// so far.
    ///
    /// That fails once the grant is over. Behind a cut, the next holder may have asked the members
    /// before the copies were made, and may have given the write up.
    #[doc(hidden)]
    pub fn are_copies_in_time(&self, held: &HeldName) -> bool {
        self.claims.is_in_time(self.cx.now(), held)
    }

    /// Whether a grant of this peer has lately ended against the will of its holder.
    #[cfg_attr(not(feature = "http"), allow(dead_code))]
    pub(crate) fn has_lost(&self, now: Time, held: &HeldName) -> bool {
        self.claims.has_lost(now, held)
    }

    /// Handles a holder's request to the store. If missing writes would make this peer refuse it,
    /// the request first waits for a poll of the members.
    pub(super) fn store_as_holder(&mut self, request: HolderRequest) {
        for held in &request.held {
            if let Some(data) = self.claims.holder_mut(self.cx.now(), held) {
                data.ask_before_refusal(&mut self.cx, held, self.replica.store());
            }
        }

        self.serve_or_keep(request);
    }

    /// Lets a holder go on without the missing writes that no member has, and replies under
    /// `token`.
    pub(super) fn give_up_lost_writes(&mut self, held: &HeldName, token: u64) {
        let cx = &mut self.cx;
        if let Some(data) = self.claims.holder_mut(cx.now(), held)
            && data.give_up_lost(cx, held, self.replica.store())
        {
            cx.turn().stored(token, Ok(Done::default()));
            return;
        }

        // No write is known to be missing, or the grant is over. `serve_holder` answers both cases.
        let request = HolderRequest { held: vec![held.clone()], token, request: None, seen: None };
        self.store_as_holder(request);
    }

    /// Serves the requests whose polls or grants have ended in this turn.
    pub(super) fn serve_waiting_holders(&mut self) {
        for request in std::mem::take(&mut self.holder_requests) {
            self.serve_or_keep(request);
        }
    }

    fn serve_or_keep(&mut self, request: HolderRequest) {
        if self.awaits_poll(&request.held) {
            self.holder_requests.push(request);
        } else {
            self.serve_holder(request);
        }
    }

    /// Whether the members are being polled for one of these grants.
    fn awaits_poll(&self, held: &[HeldName]) -> bool {
        held.iter()
            .filter_map(|held| self.claims.holder(self.cx.now(), held))
            .any(HolderData::is_polling)
    }

    /// Serves or refuses a holder's request that waits for no poll.
    fn serve_holder(&mut self, HolderRequest { held, token, request, seen }: HolderRequest) {
        // The holder wants to give writes up, although none is known to be missing.
        let Some(request) = request else {
            let data = held.first().and_then(|held| self.claims.holder(self.cx.now(), held));
            let result = match data {
                None => Err(StoreError::ClaimLost),
                // The writes of a silent member cannot be given up, so the step would change
                // nothing.
                Some(data) if data.has_silent() => Err(StoreError::Behind),
                Some(_) => Ok(Done::default()),
            };
            return self.cx.turn().stored(token, result);
        };

        match self.check_holder(&held, &request, seen.as_ref()) {
            Ok(()) => self.store_request(token, request, seen),
            Err(error) => self.cx.turn().stored(token, Err(error)),
        }
    }

    /// Fails unless all grants are still held, the replica has the writes of their last holders,
    /// and it can serve the request at once.
    fn check_holder(
        &mut self,
        grants: &[HeldName],
        request: &Request,
        seen: Option<&Seen>,
    ) -> Result<(), StoreError> {
        for held in grants {
            let data = self.claims.holder_mut(self.cx.now(), held).ok_or(StoreError::ClaimLost)?;
            data.check(&mut self.cx, &held.name, self.replica.store())?;
        }

        // A request that waited in the replica might be served after the loss of the name.
        self.replica.check_ready(request, seen)
    }
}
