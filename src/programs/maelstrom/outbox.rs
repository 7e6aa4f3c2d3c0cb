//! The payloads that wait until the rate limit of gossip lets this node publish them.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;

use crate::proto::base::time::Time;
use crate::proto::machine::commands::{PeerCommand, PublishError};
use crate::proto::machine::interface::Input;

/// Retry delay after the machine refuses a payload as `Busy`.
const PAUSE: Duration = Duration::from_millis(100);

/// Payloads that were acknowledged to clients but not yet gossiped. Clients may add them faster
/// than the per-origin rate limit allows. They are sent in order, and none is dropped.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    payloads: VecDeque<Bytes>,
    /// Nothing is gossiped before this time.
    pauses_until: Time,
}

impl Outbox {
    /// Queues a payload.
    pub(crate) fn push(&mut self, payload: Bytes) {
        self.payloads.push_back(payload);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.payloads.is_empty()
    }

    /// Returns the command that publishes the first payload. Call `answered` before calling this
    /// again.
    pub(crate) fn next(&self, now: Time) -> Option<Input<PeerCommand>> {
        if now < self.pauses_until {
            return None;
        }
        let payload = self.payloads.front()?;
        Some(Input::Command(PeerCommand::Publish { token: 0, payload: payload.clone() }))
    }

    /// Handles the result of publishing the first payload.
    pub(crate) fn answered(&mut self, now: Time, error: Option<PublishError>) {
        if error == Some(PublishError::Busy) {
            self.pauses_until = now + PAUSE;
        } else {
            self.payloads.pop_front();
        }
    }

    /// Returns when the next payload may be gossiped.
    pub(crate) fn wake_at(&self) -> Option<Time> {
        (!self.payloads.is_empty()).then_some(self.pauses_until)
    }
}
