//! Passes the program's messages to gossip.

use bytes::Bytes;

use super::PeerMachine;
use crate::proto::base::time::Time;
use crate::proto::gossip::publishing::Publication;
use crate::proto::machine::RequestId;
use crate::proto::machine::commands::{PublishError, ToHost};
use crate::proto::message::id::MessageId;
use crate::proto::message::needs::Need;

impl PeerMachine {
    /// Whether the first of these payloads would be published now.
    pub(crate) fn can_publish(&self, now: Time, payloads: &[Bytes], is_ordered: bool) -> bool {
        self.takes_messages()
            && !self.gossip.is_over_rate(now)
            && self.gossip.has_room_for(now, &self.flow, &self.publication(payloads, is_ordered))
    }

    /// Whether accepted messages wait for others to share their batch.
    pub(crate) fn has_open_batch(&self) -> bool {
        self.gossip.batch_due().is_some()
    }

    /// Publishes an ordered message of the program.
    pub(super) fn publish(&mut self, token: u64, payload: Bytes) {
        let ids = self.publish_next(&[payload], true);
        let result = ids.and_then(|ids| ids.first().copied().ok_or(PublishError::Busy));
        self.cx.turn().reply(ToHost::Published { token, result });
    }

    /// Publishes payloads in their order, up to the first one that is refused. The reply has the
    /// ids of the published ones, and the reason why the rest were not.
    pub(super) fn publish_all(
        &mut self,
        request: RequestId,
        mut left: Vec<Bytes>,
        is_ordered: bool,
    ) {
        let mut ids = Vec::with_capacity(left.len());
        let mut rest = Ok(());
        while ids.len() < left.len() && rest.is_ok() {
            // Gossip would report a flood at the rate limit. The sender of a list waits for room
            // and is no flood, so it only gets `Busy`.
            rest = if self.gossip.is_over_rate(self.cx.now()) {
                Err(PublishError::Busy)
            } else {
                self.publish_next(&left[ids.len()..], is_ordered).map(|next| ids.extend(next))
            };
        }

        left.drain(..ids.len());
        self.cx.turn().reply(ToHost::Accepted { request, ids, rest, left });
    }

    /// Sends the messages that wait for others to share their batch.
    pub(super) fn send_batch(&mut self) {
        self.gossip.send_batch(&mut self.cx.turn(), &mut self.flow);
    }

    /// Passes the first of these payloads to gossip, and returns their ids. None is accepted if this
    /// peer stops, or has no room to keep them until its neighbours have them.
    fn publish_next(
        &mut self,
        payloads: &[Bytes],
        is_ordered: bool,
    ) -> Result<Vec<MessageId>, PublishError> {
        if !self.takes_messages() {
            return Err(PublishError::Leaving);
        }

        let publication = self.publication(payloads, is_ordered);
        let ids = self.gossip.publish_next(&mut self.cx.turn(), &mut self.flow, publication)?;

        // During a stop, only messages that were posted before it get here. The hand-over counts
        // them down, and waits for the rest.
        if let Some(hand_over) = &mut self.hand_over {
            hand_over.posted_published(ids.len() as u64);
        }
        Ok(ids)
    }

    /// Whether all members are known to speak protocol 18.
    pub(super) fn are_all_upgraded(&self) -> bool {
        // Until a neighbour has reported, this peer knows that only if it is the only member. A peer
        // that is still joining, or has just got its first link, may merely seem to be.
        if self.needs.is_informed() {
            !self.needs.has(Need::SingleMessages)
        } else {
            self.is_only_member() && self.is_ready() && self.cx.neighbours.is_empty()
        }
    }

    fn publication<'a>(&self, payloads: &'a [Bytes], is_ordered: bool) -> Publication<'a> {
        // Messages carry the past of this peer: its writes, which receivers have to get first.
        let past = is_ordered.then(|| self.replica.own_past());
        Publication {
            payloads,
            past,
            may_batch: self.are_all_upgraded(),
            is_alone: self.is_only_member(),
        }
    }
}
