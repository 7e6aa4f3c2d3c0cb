//! Publishes this peer's own messages, within its rate. With a key, those that follow each other
//! closely form a burst.

use std::sync::Arc;

use bytes::Bytes;

use super::MAX_PAYLOAD;
use super::bursts::BurstMessage;
use super::list::Offer;
use super::origins::rate_cost;
use super::plumtree::Plumtree;
use super::receiving::count_refused;
use crate::proto::base::address::Incarnation;
use crate::proto::base::limits::Limit;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::flow::{Flow, LARGE};
use crate::proto::machine::commands::PublishError;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::Gossip;
use crate::proto::message::id::MessageId;

impl Plumtree {
    /// Whether this many further small messages would be more than other peers allow.
    pub(crate) fn is_over_rate(&self, now: Time, count: usize) -> bool {
        // The last of them comes after the others have used their part of the rate.
        let others = rate_cost(count.saturating_sub(1) as u32, 0);
        let me = self.author.address_and_incarnation();
        self.list.is_over_publish_rate(now.saturating_sub(others), &me)
    }

    /// Publishes a message of this peer: adds it to the list, queues it for its delivery here, and
    /// passes it on. `past` has the writes that its deliveries wait for. Without a past the message
    /// is unordered.
    pub(crate) fn publish(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut Flow,
        payload: Bytes,
        past: Option<VersionVector>,
    ) -> Result<MessageId, PublishError> {
        if payload.len() > MAX_PAYLOAD {
            return Err(PublishError::TooLong(payload.len()));
        }
        if self.is_over_rate(turn.now, 1) {
            turn.over_limit(Limit::Flood, None);
            return Err(PublishError::Busy);
        }

        // An own message needs no check of its origin's membership or of its signature.
        let (gossip, id) = self.author.next_message(turn.now, payload);
        let offer =
            self.list.offer_checked(turn.now, &gossip, Some(id), |_, _| true, |_, _| Ok(None));
        let position = match offer {
            Offer::New(position) => position,
            // A new message of this peer has a new number and no age, so it can only be refused
            // because the list of origins is full.
            Offer::Refused(refusal) => {
                count_refused(turn, refusal, None);
                return Err(PublishError::Busy);
            }
            Offer::Known(_) => return Err(PublishError::Busy),
        };

        self.author.record_published(position);
        self.custody.add_own(position);
        self.deliveries.arrived(turn.now, &mut self.list, None, &gossip, past, position);
        self.report_dropped(turn);
        self.send_own(turn, flow, position, gossip);
        Ok(id)
    }

    /// Numbers further messages from 1 in a new incarnation, as after a restart.
    pub(crate) fn continue_as(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut Flow,
        incarnation: Incarnation,
    ) {
        // A burst has the messages of one incarnation.
        self.send_burst(turn, flow);
        self.author.start_incarnation(incarnation);
    }

    /// Passes on a new own message. If this peer checks signatures, the message joins the open
    /// burst, whose messages share one check at each receiver.
    fn send_own(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut Flow,
        position: u64,
        gossip: Gossip,
    ) {
        if self.author.is_checking() {
            let is_large = gossip.payload.len() >= LARGE;
            let is_full = self.burst.add(turn.now, position, gossip);
            if is_large || is_full {
                self.send_burst(turn, flow);
            }
        } else {
            // This peer checks nothing, but signs while another member checks. It sends no bursts,
            // so that member checks each signature, and charges the check to this peer's rate
            // limit. The same is charged here, so that this peer does not publish faster than that
            // member accepts.
            if gossip.signature.is_some() {
                self.list.count_check(turn.now, &gossip, None);
            }
            self.pass_on(turn, flow, None, gossip, position);
        }
    }

    /// Sends the own messages that have waited for others, if their time has come.
    pub(crate) fn send_due_burst(&mut self, turn: &mut PeerTurn<'_>, flow: &mut Flow) {
        if self.burst.due().is_some_and(|due| due <= turn.now) {
            self.send_burst(turn, flow);
        }
    }

    /// Signs the open burst, and passes its messages on.
    fn send_burst(&mut self, turn: &mut PeerTurn<'_>, flow: &mut Flow) {
        let messages = self.burst.take();
        let Some(first) = messages.first() else { return };
        let burst = self.author.sign_together(&self.list, &messages);

        // The receivers count this check too.
        self.list.count_check(turn.now, &first.gossip, burst.map(Arc::new));

        for BurstMessage { position, gossip } in messages {
            self.pass_on(turn, flow, None, gossip, position);
        }
    }
}
