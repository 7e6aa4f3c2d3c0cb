//! Publishes this peer's own messages, within its rate and its room. Ordered messages that come
//! together form a batch.

use std::num::NonZeroU16;

use bytes::Bytes;

use super::MAX_PAYLOAD;
use super::open_batch::Portion;
use super::plumtree::Plumtree;
use crate::proto::base::address::Incarnation;
use crate::proto::base::limits::Limit;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::flow::{Flow, LARGE};
use crate::proto::machine::commands::PublishError;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::Gossip;
use crate::proto::message::batch::pack;
use crate::proto::message::id::{BatchIds, MessageId};
use crate::proto::message::topic::split_topic;

/// Payloads that the program wants to publish in their order, and the facts that decide how.
#[derive(Debug)]
pub(crate) struct Publication<'a> {
    pub payloads: &'a [Bytes],
    /// The writes that their deliveries wait for. None if they are unordered.
    pub past: Option<VersionVector>,
    /// Whether all members take batches.
    pub may_batch: bool,
    /// Whether this peer is the only member.
    pub is_alone: bool,
}

impl Plumtree {
    /// Whether a further message would be more than other peers allow.
    pub(crate) fn is_over_rate(&self, now: Time) -> bool {
        self.list.is_over_publish_rate(now, &self.author.address_and_incarnation())
    }

    /// The first payloads of a publication, if they go into a batch. None if the first one travels
    /// alone, and so leaves at once.
    fn next_portion(
        &self,
        now: Time,
        flow: &Flow,
        publication: &Publication<'_>,
    ) -> Option<Portion> {
        let Publication { payloads, past, may_batch, .. } = publication;
        if !may_batch {
            return None;
        }
        let past = past.as_ref()?;

        // A large message is hashed faster as a batch. That is of no use without a topic, because
        // its id is then a SHA-256 in either form.
        if let [only] = payloads
            && !self.batch.is_busy(now, only.len())
            && (only.len() < LARGE || split_topic(only).0.is_none())
        {
            return None;
        }
        Some(self.batch.portion_of(now, payloads, past, flow.median_rate(now)))
    }

    /// Whether this peer could keep the next payloads of a publication until they are passed on.
    pub(crate) fn has_room_for(
        &self,
        now: Time,
        flow: &Flow,
        publication: &Publication<'_>,
    ) -> bool {
        self.can_keep(now, flow, publication, self.next_portion(now, flow, publication))
    }

    /// As [`Self::has_room_for`], for a caller that has the publication's next `portion`.
    fn can_keep(
        &self,
        now: Time,
        flow: &Flow,
        publication: &Publication<'_>,
        portion: Option<Portion>,
    ) -> bool {
        // `publish_next` refuses a payload that is too long. No wait would help.
        let Some(first) = publication.payloads.first().filter(|first| first.len() <= MAX_PAYLOAD)
        else {
            return true;
        };

        let Portion { count, joins } = portion.unwrap_or(Portion { count: 1, joins: false });
        let amount = self.batch.amount_with(&publication.payloads[..count], joins);
        let is_urgent = publication.past.is_none() && first.len() < LARGE;
        self.room(now).can_keep(flow, amount, is_urgent, publication.is_alone)
    }

    /// Publishes the first payloads of a publication, as many as fit into one batch, and returns
    /// their ids.
    pub(crate) fn publish_next(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut Flow,
        publication: Publication<'_>,
    ) -> Result<Vec<MessageId>, PublishError> {
        let Some(first) = publication.payloads.first() else { return Ok(Vec::new()) };
        let portion = self.next_portion(turn.now, flow, &publication);
        if !self.can_keep(turn.now, flow, &publication, portion) {
            return Err(PublishError::Busy);
        }
        let Some(Portion { count, joins }) = portion else {
            return Ok(vec![self.publish(turn, flow, first.clone(), publication.past)?]);
        };

        self.admit(turn, first)?;
        if !joins {
            self.send_batch(turn, flow);
        }

        let payloads = &publication.payloads[..count];
        let published = if joins { self.batch.opened } else { turn.now };
        let head = self.author.next_gossip(published, Bytes::new());
        let ids = BatchIds::of(&head);
        let numbers = head.number + self.batch.payloads.len() as u64..;
        let ids = payloads.iter().zip(numbers).map(|(payload, number)| ids.id(number, payload));
        let ids = ids.collect();

        // Waiting for more messages pays only if it saves signatures.
        let past = publication.past.unwrap_or_default();
        self.batch.add(turn.now, payloads, past, self.author.signs());
        Ok(ids)
    }

    /// Publishes a message that travels alone. `past` has the writes that its deliveries wait for.
    /// Without a past the message is unordered.
    pub(crate) fn publish(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut Flow,
        payload: Bytes,
        past: Option<VersionVector>,
    ) -> Result<MessageId, PublishError> {
        self.admit(turn, &payload)?;

        // The messages of a batch have consecutive numbers.
        self.send_batch(turn, flow);
        self.batch.note_single(turn.now);
        let gossip = self.author.next_gossip(turn.now, payload);
        self.send_own(turn, flow, gossip, past).ok_or(PublishError::Busy)
    }

    /// Checks the limits that apply to each own message.
    fn admit(&mut self, turn: &mut PeerTurn<'_>, payload: &Bytes) -> Result<(), PublishError> {
        if payload.len() > MAX_PAYLOAD {
            return Err(PublishError::TooLong(payload.len()));
        }
        if self.is_over_rate(turn.now) {
            turn.over_limit(Limit::Flood, None);
            return Err(PublishError::Busy);
        }

        let head = self.author.next_gossip(turn.now, Bytes::new());
        if self.list.own_origin(turn.now, &head).is_none() {
            turn.over_limit(Limit::Origins, None);
            return Err(PublishError::Busy);
        }
        Ok(())
    }

    /// Numbers further messages from 1 in a new incarnation, as after a restart.
    pub(crate) fn continue_as(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut Flow,
        incarnation: Incarnation,
    ) {
        // A batch has the messages of one incarnation.
        self.send_batch(turn, flow);
        self.author.start_incarnation(incarnation);
    }

    /// The time at which the open batch has to be sent. None if there is none.
    pub(crate) fn batch_due(&self) -> Option<Time> {
        self.batch.due()
    }

    /// Sends the open batch, if there is one.
    pub(crate) fn send_batch(&mut self, turn: &mut PeerTurn<'_>, flow: &mut Flow) {
        let Some(count) = NonZeroU16::new(self.batch.payloads.len() as u16) else { return };
        let payload = match self.batch.take(turn.now).as_slice() {
            [only] => only.clone(),
            payloads => pack(payloads.iter().map(|payload| &payload[..])).into(),
        };

        let gossip = self.author.next_gossip(self.batch.opened, payload);
        let past = std::mem::take(&mut self.batch.past);
        self.send_own(turn, flow, Gossip { batch: Some(count), ..gossip }, Some(past));
    }

    /// Signs an own message or batch, adds it to the list, queues it for its delivery here, and
    /// passes it on. Returns its id, or None if `admit` would have refused it.
    fn send_own(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut Flow,
        mut gossip: Gossip,
        past: Option<VersionVector>,
    ) -> Option<MessageId> {
        let id = self.author.sign(&mut gossip);
        let origin = self.list.own_origin(turn.now, &gossip)?;

        // The receivers charge the check of a signature to this peer's rate, so it does too.
        let position = self.list.insert(turn.now, &gossip, origin, None, id);
        if gossip.signature.is_some() {
            self.list.count_check(turn.now, &gossip);
        }

        self.author.record_published(&gossip, position);
        self.custody.add_own(position);
        self.deliveries.arrived(turn.now, &mut self.list, None, &gossip, past, position);
        self.report_dropped(turn);
        self.pass_on(turn, flow, None, gossip, position);
        Some(id)
    }
}
