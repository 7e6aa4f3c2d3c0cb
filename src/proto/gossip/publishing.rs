//! Publishes this peer's own messages, within its rate. With a key, those that follow each other closely form a burst.

use std::sync::Arc;

use bytes::Bytes;

use super::MAX_PAYLOAD;
use super::link::Link;
use super::list::Offer;
use super::plumtree::Plumtree;
use super::receiving::count_refused;
use super::uplink::LARGE;
use crate::proto::base::limits::Limit;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::machine::Conn;
use crate::proto::machine::commands::PublishError;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::Gossip;
use crate::proto::message::burst::stamp;
use crate::proto::message::id::MessageId;

impl Plumtree {
    /// Number of this peer's messages since its start.
    pub(crate) fn published(&self) -> u64 {
        self.author.last_number()
    }

    /// Whether this peer has published as fast as other peers allow. A neighbour that takes no offers cannot make
    /// it wait, so it keeps to the rate of earlier releases then.
    pub(crate) fn is_over_rate(&self, now: Time) -> bool {
        let is_unpaced = |(conn, link): (&Conn, &Link)| {
            !link.guest && !link.takes_bursts && !self.uplink.has(*conn)
        };
        let own = self.list.by_tag(&self.author.tag()).and_then(|own| self.list.origin(own));
        self.list.is_over_publish_rate(now, &self.author.address_and_incarnation())
            || own.is_some_and(|own| own.is_at_earlier_rate(now))
                && self.links.iter().any(is_unpaced)
    }

    /// Publishes a message of this peer. Without a past it does without the order.
    pub(crate) fn publish(
        &mut self,
        turn: &mut PeerTurn<'_>,
        payload: Bytes,
        past: Option<VersionVector>,
    ) -> Result<MessageId, PublishError> {
        if payload.len() > MAX_PAYLOAD {
            return Err(PublishError::TooLong(payload.len()));
        }
        if self.is_over_rate(turn.now) {
            turn.over_limit(Limit::Flood, None);
            return Err(PublishError::Busy);
        }
        let (gossip, id) = self.author.next_message(turn.now, payload);
        match self.list.offer_checked(turn.now, &gossip, Some(id), |_, _| true, |_, _| Ok(None)) {
            Offer::New(position) => {
                self.author.record_published(position);
                self.handed.add_own(position);
                self.arrived(turn, None, (&gossip, past), position);
                if self.author.is_checking() {
                    let is_large = gossip.payload.len() >= LARGE;
                    let is_full = self.burst.add(turn.now, position, gossip);
                    if is_large || is_full {
                        self.send_burst(turn);
                    }
                } else {
                    // Members that check nothing pass no burst on, so the others check each signature.
                    if gossip.signature.is_some() {
                        self.list.count_check(turn.now, &gossip, None);
                    }
                    self.pass_on(turn, None, gossip, position);
                }
                Ok(id)
            }
            // A new message of this peer has a new number and no age, so it can only be refused
            // because the list of origins is full.
            Offer::Refused(refusal) => {
                count_refused(turn, refusal, None);
                Err(PublishError::Busy)
            }
            Offer::Known(_) => Err(PublishError::Busy),
        }
    }

    /// Sends the own messages that have waited for others, if their time has come.
    pub(crate) fn send_due_burst(&mut self, turn: &mut PeerTurn<'_>) {
        if self.burst.due().is_some_and(|due| due <= turn.now) {
            self.send_burst(turn);
        }
    }

    fn send_burst(&mut self, turn: &mut PeerTurn<'_>) {
        let messages = self.burst.take();
        let Some((_, first)) = messages.first() else { return };
        let stamp = |(position, gossip): &(u64, Gossip)| {
            Some(stamp(self.list.entry(*position)?.id, gossip.signature.as_deref()))
        };
        let stamps = messages
            .iter()
            .map(stamp)
            .collect::<Option<Vec<_>>>()
            .filter(|stamps| stamps.len() > 1);
        let burst = stamps.and_then(|stamps| self.author.sign_burst(first.number, stamps));
        // The receivers count this check too.
        self.list.count_check(turn.now, first, burst.map(Arc::new));
        messages
            .into_iter()
            .for_each(|(position, gossip)| self.pass_on(turn, None, gossip, position));
    }
}
