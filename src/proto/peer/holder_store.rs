//! The store of a holder: requests that are served only while a name is held, and this replica has
//! the writes of its last holders (docs/design/order.md).
//!
//! A request that would be refused for missing writes first waits for a poll of the members. So its
//! refusal says what is missing now, and whether waiting helps.

use super::PeerMachine;
use super::claims::HolderData;
use crate::proto::kv::request::{ClientRequest, Done, StoreError};
use crate::proto::machine::claims::{HeldName, MissingWrites};

/// A holder's request that may have to wait for a poll.
#[derive(Debug)]
pub(super) enum HolderRequest {
    Store(Box<ClientRequest>),
    /// The holder wants to give writes up, although none is known to be missing.
    GiveUp {
        held: HeldName,
        token: u64,
    },
}

impl PeerMachine {
    /// The writes for lack of which the store refuses this grant. None if it lacks none, or is
    /// over.
    pub fn missing_for_holder(&self, held: &HeldName) -> Option<MissingWrites> {
        self.claims.holder(self.cx.now(), held)?.missing(self.replica.store()).cloned()
    }

    /// Handles a holder's request to the store. If missing writes would make this peer refuse it,
    /// the request first waits for a poll of the members.
    pub(super) fn store_as_holder(&mut self, client: ClientRequest) {
        for fence in &client.fences {
            self.poll_before_refusal(&fence.held);
        }
        self.serve_or_keep(HolderRequest::Store(Box::new(client)));
    }

    /// Lets a holder go on without the missing writes that no member has, and replies under
    /// `token`.
    pub(super) fn give_up_lost_writes(&mut self, held: HeldName, token: u64) {
        let cx = &mut self.cx;
        if let Some(data) = self.claims.holder_mut(cx.now(), &held)
            && data.give_up_lost(cx, &held, self.replica.store())
        {
            cx.turn().stored(token, Ok(Done::default()));
            return;
        }

        // No write is known to be missing, or the grant is over. `answer_give_up` covers both.
        self.poll_before_refusal(&held);
        self.serve_or_keep(HolderRequest::GiveUp { held, token });
    }

    /// Serves the requests whose polls or grants have ended in this turn.
    pub(super) fn serve_waiting_holders(&mut self) {
        for request in std::mem::take(&mut self.holder_requests) {
            self.serve_or_keep(request);
        }
    }

    fn poll_before_refusal(&mut self, held: &HeldName) {
        if let Some(data) = self.claims.holder_mut(self.cx.now(), held) {
            data.ask_before_refusal(&mut self.cx, held, self.replica.store());
        }
    }

    fn serve_or_keep(&mut self, request: HolderRequest) {
        let awaits_poll = match &request {
            HolderRequest::Store(client) => {
                client.fences.iter().any(|fence| self.is_polling_for(&fence.held))
            }
            HolderRequest::GiveUp { held, .. } => self.is_polling_for(held),
        };

        match request {
            request if awaits_poll => self.holder_requests.push(request),
            HolderRequest::Store(client) => self.serve_holder(*client),
            HolderRequest::GiveUp { held, token } => self.answer_give_up(&held, token),
        }
    }

    fn is_polling_for(&self, held: &HeldName) -> bool {
        self.claims.holder(self.cx.now(), held).is_some_and(HolderData::is_polling)
    }

    /// Answers a holder that wants to give writes up, although none is known to be missing.
    fn answer_give_up(&mut self, held: &HeldName, token: u64) {
        let result = match self.claims.holder(self.cx.now(), held) {
            None => Err(StoreError::ClaimLost),
            // The writes of a silent member cannot be given up, so the step would change nothing.
            Some(data) if data.has_silent() => Err(StoreError::Behind),
            Some(_) => Ok(Done::default()),
        };
        self.cx.turn().stored(token, result);
    }

    /// Serves or refuses a holder's request that waits for no poll.
    fn serve_holder(&mut self, mut client: ClientRequest) {
        let now = self.cx.now();
        client.fences.retain(|fence| !self.claims.is_lifted(now, fence));

        match self.check_holder(&client) {
            Ok(()) => self.store_request(client),
            Err(error) => self.cx.turn().stored(client.token, Err(error)),
        }
    }

    /// Fails unless all grants are still held, the replica has the writes of their last holders,
    /// and it can serve the request at once.
    fn check_holder(&mut self, client: &ClientRequest) -> Result<(), StoreError> {
        if client.fences.is_empty() {
            return Ok(());
        }

        for fence in &client.fences {
            let data = self.claims.holder_mut(self.cx.now(), &fence.held);
            let data = data.ok_or(StoreError::ClaimLost)?;

            // Missing writes are not lost while this replica still looks for the data.
            if !self.data.has_had_data() && data.missing(self.replica.store()).is_some() {
                return Err(StoreError::Joining);
            }
            data.check(&mut self.cx, &fence.held.name, self.replica.store())?;
        }

        // A request that waited in the replica might be served after the loss of the name.
        self.replica.check_ready(self.cx.now(), &client.request, client.seen.as_ref())
    }
}
