//! Authenticity of messages: this peer signs its own messages and checks the signatures of others.
//!
//! This applies to encrypted links in networks with seeds, because there the seeds record the
//! identity of each member. A message counts only if its origin signed it. The check costs far more
//! than all other work on a message, so it comes last. By then the message is known to be new,
//! recent and of valid size.
//!
//! With `--unsigned-gossip` a peer checks nothing. It still signs while another member checks.
//!
//! A message can arrive before the seeds report its origin as a member. It then waits for a while
//! ([`UnverifiedMessages`]).

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;

use super::link::Links;
use super::list::{MAX_COMPARED_AGE, MAX_MESSAGES, MAX_MESSAGES_OF_PEER, MessageList, Rejection};
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::bound::Bound;
use crate::proto::base::identity::Identity;
use crate::proto::base::limits::Limit;
use crate::proto::base::signature::Signing;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::machine::Remote;
use crate::proto::machine::config::PeerConfig;
use crate::proto::machine::network::Network;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::id::{MessageId, message_id, statement, tag};
use crate::proto::message::{Gossip, Runs, Tag};

/// The members in this peer's list, and their identities.
pub(crate) trait KnownMembers {
    /// Whether the peer is or was a member in this incarnation or a later one.
    fn is_member(&self, peer: &Addr, incarnation: Incarnation) -> bool;

    /// Returns the identities that may have owned this address in `incarnation`: the latest
    /// owner, and any previous owner from `incarnation` onwards.
    fn identities(&self, peer: &Addr, incarnation: Incarnation) -> Vec<Identity>;

    /// The identity of the latest owner of an address.
    fn owner(&self, _peer: &Addr) -> Option<Identity> {
        None
    }

    /// Whether this incarnation may be so new that no seed has reported it to this peer yet.
    fn may_be_new_incarnation(&self, peer: &Addr, incarnation: Incarnation) -> bool;

    /// Whether the peer has begun a later incarnation.
    fn is_former_incarnation(&self, peer: &Addr, incarnation: Incarnation) -> bool;
}

/// This peer as the origin of messages.
#[derive(Debug)]
pub(crate) struct Author {
    me: Addr,
    incarnation: Incarnation,
    tag: Tag,
    last_number: u64,
    /// Positions of this peer's own messages in the message log, oldest first.
    positions: VecDeque<u64>,
    network: Network,
    /// Whether the settings ask for signatures.
    signed: bool,
    /// Makes and checks signatures. None unless there are seeds, and links are encrypted.
    signing: Signing,
    /// Whether some member needs signed messages.
    pub is_needed: bool,
}

impl Author {
    pub(crate) fn new(config: &PeerConfig) -> Self {
        let network = config.network.clone();
        Self {
            me: config.me,
            incarnation: 0,
            tag: tag(&config.me, 0),
            last_number: 0,
            positions: VecDeque::new(),
            network,
            signed: config.broadcast.signed,
            signing: None,
            is_needed: true,
        }
    }

    /// Makes signatures possible. Without seeds, nothing ties an address to an identity.
    pub(crate) fn sign_with(&mut self, signing: Signing) {
        if self.network.has_seeds() {
            self.signing = signing;
        }
    }

    pub(crate) fn start_incarnation(&mut self, incarnation: Incarnation) {
        self.incarnation = incarnation;
        self.tag = tag(&self.me, incarnation);
        self.last_number = 0;
    }

    /// Whether a message claims to be from this peer in its present incarnation.
    pub(crate) fn is_origin_of(&self, gossip: &Gossip) -> bool {
        gossip.origin == self.me && gossip.life == self.incarnation
    }

    pub(crate) fn address_and_incarnation(&self) -> (Addr, Incarnation) {
        (self.me, self.incarnation)
    }

    /// Short name of this peer in announcements.
    pub(crate) fn tag(&self) -> Tag {
        self.tag
    }

    /// Number of the messages that this peer has published in its present incarnation.
    pub(crate) fn last_number(&self) -> u64 {
        self.last_number
    }

    /// The next message of this peer, published at this time and not signed yet. Its number is used
    /// only after `record_published`.
    pub(crate) fn next_gossip(&self, published: Time, payload: Bytes) -> Gossip {
        // An incarnation is a Unix time in milliseconds, normally that of the peer's start. The
        // message carries its time of publication as an `offset` from that.
        let millis = |millis| i64::try_from(millis).unwrap_or(i64::MAX);
        Gossip {
            origin: self.me,
            life: self.incarnation,
            number: self.last_number + 1,
            offset: millis(published.millis()).saturating_sub(millis(self.incarnation)),
            age: 0,
            payload,
            signature: None,
            batch: None,
        }
    }

    /// Whether this peer signs: if its own settings ask for signatures, or while another member
    /// checks them.
    pub(crate) fn signs(&self) -> bool {
        self.signing.is_some() && (self.signed || self.is_needed)
    }

    /// Signs an own message or batch if that is needed, and returns its id.
    pub(crate) fn sign(&self, gossip: &mut Gossip) -> MessageId {
        let id = message_id(gossip);
        if let Some(signer) = &self.signing
            && self.signs()
        {
            gossip.signature = Some(Box::new(signer.sign(&statement(&self.network.name, &id))));
        }
        id
    }

    /// Counts an own message or batch as published, at this position of the message log.
    pub(crate) fn record_published(&mut self, gossip: &Gossip, position: u64) {
        self.last_number += gossip.count();
        self.positions.push_back(position);
    }

    /// Whether this peer checks the signatures of others. Then it always signs.
    pub(crate) fn is_checking(&self) -> bool {
        self.signed && self.signing.is_some()
    }

    /// Checks that the origin of a message has signed it. `origin` is the signer's identity, if
    /// already known from an earlier message of the same incarnation.
    ///
    /// Returns the identity of the origin. None if signatures are off, or the message is this
    /// peer's own. The error is `Unknown` if the message has to wait for its origin's member
    /// record.
    pub(crate) fn check(
        &self,
        gossip: &Gossip,
        id: &MessageId,
        origin: Option<Identity>,
        members: &impl KnownMembers,
    ) -> Result<Option<Identity>, Rejection> {
        let Some(signer) = &self.signing else { return Ok(None) };
        if !self.signed || self.is_origin_of(gossip) {
            return Ok(None);
        }

        let signature = gossip.signature.as_deref().ok_or(Rejection::Forged)?;
        let statement = statement(&self.network.name, id);

        // An origin keeps its identity. For its first message, each identity that may have owned
        // the address is tried.
        let mut identities = match origin {
            Some(known) => vec![known],
            None => members.identities(&gossip.origin, gossip.life),
        };
        identities.retain(|identity| signer.has_signed(identity, &statement, signature));
        if let Some(identity) = identities.first() {
            return Ok(Some(*identity));
        }

        // No identity fits. If the origin's one is not known, the message may still be genuine. The
        // seeds may not have reported a new member yet (`Unknown`). Or this peer may have joined
        // too late to learn the identity of an earlier run (`Former`).
        if origin.is_none() && members.may_be_new_incarnation(&gossip.origin, gossip.life) {
            Err(Rejection::Unknown)
        } else if origin.is_none() && members.is_former_incarnation(&gossip.origin, gossip.life) {
            Err(Rejection::Former)
        } else {
            Err(Rejection::Forged)
        }
    }

    /// Reports own messages that the list has dropped before a slow neighbour could request them.
    /// That neighbour may have no other source for them.
    pub(super) fn report_unfetched(
        &mut self,
        turn: &mut PeerTurn<'_>,
        list: &MessageList,
        links: &Links,
    ) {
        while let Some(position) = self.positions.front().copied()
            && list.entry(position).is_none()
        {
            self.positions.pop_front();
            if let Some(link) = links.iter().find(|link| link.has_not_fetched(position)) {
                turn.over_limit(Limit::Unfetched, Some(link.peer));
            }
        }
    }

    /// Counts the messages in these runs that this peer published and has dropped since.
    pub(crate) fn count_dropped(&self, list: &MessageList, runs: &Runs) -> u64 {
        let held_from = list.by_tag(&self.tag).map_or(u64::MAX, |index| list.lowest_held(index));
        let end = held_from.min(self.last_number.saturating_add(1));
        runs.iter().map(|(first, many)| end.saturating_sub(*first).min(*many)).sum()
    }
}

/// Maximum number of messages that wait for their origin's member record. A new member publishes
/// little before all peers have its record.
const MAX_WAITING: usize = 256;
/// Maximum payload bytes of waiting messages.
const MAX_BYTES: usize = 4 << 20;
/// Maximum number of refused message IDs remembered beside a full list, at about 150 bytes each.
/// Such messages come from members that later lost their disks, and with them their keys. They also
/// get the free places of the list, because all that a neighbour holds must fit. Otherwise
/// anti-entropy would keep refetching the forgotten ones.
const MAX_REFUSED: usize = MAX_MESSAGES_OF_PEER;
/// Maximum number of placeholders beside a full list: IDs in the anti-entropy index whose messages
/// are not in the list.
pub(super) const MAX_PLACEHOLDERS: usize = MAX_WAITING + MAX_REFUSED;
/// Leaky-bucket cost of one refused message, which allows 1,000 a second. `REFUSAL_BURST` is the
/// bucket size. Checking a signature takes 40 to 70 µs.
const REFUSAL_COST: Duration = Duration::from_millis(1);
const REFUSAL_BURST: Duration = Duration::from_secs(17);
/// Maximum time for which a message waits for its origin's member record. Seeds report a new member
/// within a fraction of a second. If they are down, they do so once they are back.
const ORIGIN_TIMEOUT: Duration = Duration::from_secs(300);

/// A message that waits for its origin's member record.
#[derive(Debug)]
pub(super) struct UnverifiedMessage {
    arrived: Time,
    pub id: MessageId,
    pub from: Remote,
    pub gossip: Gossip,
    pub past: Option<VersionVector>,
}

/// A message that this peer can never check.
#[derive(Debug)]
struct RefusedMessage {
    published: Time,
    id: MessageId,
}

impl RefusedMessage {
    fn is_too_old_to_compare(&self, now: Time) -> bool {
        now.since(self.published) > MAX_COMPARED_AGE
    }
}

/// Messages whose origin cannot be verified, in order of arrival.
///
/// `waiting` has messages of origins that no seed has reported yet. If an origin is still unknown
/// after a while, its message is dropped, and anti-entropy may bring it again.
///
/// `refused` has messages of earlier incarnations whose signatures match no known identity. They
/// may be genuine: a member that lost its disk also lost its identity, and peers that joined later
/// have only the new one. Comparisons count both kinds as held. Otherwise anti-entropy would bring
/// them again each time.
#[derive(Debug, Default)]
pub(super) struct UnverifiedMessages {
    waiting: VecDeque<UnverifiedMessage>,
    /// Bytes of the payloads in `waiting`.
    bytes: usize,
    refused: VecDeque<RefusedMessage>,
    /// Time at which the leaky bucket for refused messages will be empty.
    paid_until: Time,
}

impl UnverifiedMessages {
    /// Stores a message, unless the same one already waits. A copy with another signature counts as
    /// another message, because this peer cannot check yet which of them is genuine.
    pub(crate) fn push(
        &mut self,
        now: Time,
        id: MessageId,
        from: Remote,
        gossip: Gossip,
        past: Option<VersionVector>,
    ) {
        let is_waiting = self
            .waiting
            .iter()
            .any(|other| other.id == id && other.gossip.signature == gossip.signature);
        if !is_waiting {
            self.bytes += gossip.payload.len();
            self.waiting.push_back(UnverifiedMessage { arrived: now, id, from, gossip, past });
        }
    }

    /// Drops the oldest messages until the rest are within the limits. Returns the IDs of the
    /// dropped ones.
    fn drop_surplus(&mut self, now: Time) -> Vec<MessageId> {
        let mut dropped = Vec::new();
        while self.has_surplus(now)
            && let Some(oldest) = self.waiting.pop_front()
        {
            self.bytes -= oldest.gossip.payload.len();
            dropped.push(oldest.id);
        }
        dropped
    }

    /// Whether the waiting messages are too many or too long, or the oldest one has waited for too
    /// long.
    fn has_surplus(&self, now: Time) -> bool {
        Bound::Unverified.is_exceeded(self.waiting.len(), MAX_WAITING)
            || self.bytes > MAX_BYTES
            || self.waiting.front().is_some_and(|oldest| now.since(oldest.arrived) > ORIGIN_TIMEOUT)
    }

    /// Charges the budget for one message that was checked and refused.
    pub(crate) fn charge_refusal(&mut self, now: Time) {
        self.paid_until = now.max(self.paid_until) + REFUSAL_COST;
    }

    /// Whether refusals exceed their rate limit. Messages likely to be refused are then dropped
    /// without a signature check.
    pub(crate) fn is_over_budget(&self, now: Time) -> bool {
        self.paid_until.since(now) > REFUSAL_BURST
    }

    /// Remembers a newly refused message.
    pub(crate) fn remember_refused(&mut self, published: Time, id: MessageId) {
        self.refused.push_back(RefusedMessage { published, id });
    }

    /// Forgets and returns the oldest refused message, if they are too many beside the `held`
    /// messages of the list.
    fn pop_surplus_refused(&mut self, held: usize) -> Option<MessageId> {
        let is_full = held + self.refused.len() > MAX_MESSAGES + MAX_REFUSED;
        if is_full { self.refused.pop_front().map(|oldest| oldest.id) } else { None }
    }

    /// Forgets refused messages that are too old for comparisons, and returns them.
    pub(crate) fn expire_refused(&mut self, now: Time) -> Vec<MessageId> {
        let old = self.refused.iter().filter(|refused| refused.is_too_old_to_compare(now));
        let old = old.map(|refused| refused.id).collect();
        self.refused.retain(|refused| !refused.is_too_old_to_compare(now));
        old
    }

    /// Removes and returns all waiting messages. Their ages include the wait.
    pub(crate) fn take_waiting(
        &mut self,
        now: Time,
    ) -> impl Iterator<Item = UnverifiedMessage> + use<> {
        self.bytes = 0;
        std::mem::take(&mut self.waiting).into_iter().map(move |mut message| {
            let waited = u64::try_from(now.since(message.arrived).as_millis()).unwrap_or(u64::MAX);
            message.gossip.age = message.gossip.age.saturating_add(waited);
            message
        })
    }

    /// Keeps the index within the count that a neighbour accepts in a digest.
    pub(crate) fn forget_surplus_refused(&mut self, list: &mut MessageList) {
        while let Some(forgotten) = self.pop_surplus_refused(list.len()) {
            list.remove_placeholder(&forgotten);
        }
    }

    /// Drops waiting messages that are too old or too many, with their placeholders.
    pub(crate) fn trim(&mut self, turn: &mut PeerTurn<'_>, list: &mut MessageList) {
        for id in self.drop_surplus(turn.now) {
            list.remove_placeholder(&id);
            turn.over_limit(Limit::Early, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;

    use super::*;
    use crate::proto::base::signature::toy::Toy;
    use crate::proto::base::signature::{Signature, Signer};
    use crate::proto::message::id::message_id;

    /// Members of a test. Every address may have any of these identities.
    struct TestMembers {
        can_be: Vec<u8>,
        news: bool,
        /// The latest incarnation of every peer.
        present: Incarnation,
    }

    impl KnownMembers for TestMembers {
        fn is_member(&self, _: &Addr, _: Incarnation) -> bool {
            true
        }

        fn identities(&self, _: &Addr, _: Incarnation) -> Vec<Identity> {
            self.can_be.iter().map(|number| Toy(*number).identity()).collect()
        }

        fn may_be_new_incarnation(&self, _: &Addr, _: Incarnation) -> bool {
            self.news
        }

        fn is_former_incarnation(&self, _: &Addr, incarnation: Incarnation) -> bool {
            incarnation < self.present
        }
    }

    fn author(number: u8, seeds: u16) -> Author {
        let addr = |port| Addr::from(([127, 0, 0, 1], port));
        let network = Network::new("test", (0..seeds).map(|seed| addr(5000 + seed)));
        let mut author = Author::new(&PeerConfig::new(addr(6000 + u16::from(number)), network));
        author.sign_with(Some(Arc::new(Toy(number))));
        author.start_incarnation(1_000);
        author
    }

    #[test]
    fn a_message_needs_the_signature_of_its_origin() {
        let (one, other) = (author(1, 3), author(2, 3));
        let who = |number| Toy(number).identity();
        let mut genuine = one.next_gossip(Time::from_millis(1_005), Bytes::from_static(b"said"));
        one.sign(&mut genuine);
        let check = |gossip: &Gossip, members: &TestMembers| {
            other.check(gossip, &message_id(gossip), None, members)
        };
        let known =
            |numbers: &[u8]| TestMembers { can_be: numbers.to_vec(), news: false, present: 1_000 };
        assert_eq!(check(&genuine, &known(&[1])), Ok(Some(who(1))));
        assert_eq!(check(&genuine, &known(&[3, 1])), Ok(Some(who(1))), "who it was before");
        assert_eq!(check(&genuine, &known(&[3])), Err(Rejection::Forged), "somebody else's");
        let later = TestMembers { present: 1_001, ..known(&[3]) };
        assert_eq!(check(&genuine, &later), Err(Rejection::Former), "perhaps a former owner's");
        let news = TestMembers { can_be: vec![3], news: true, present: 0 };
        assert_eq!(check(&genuine, &news), Err(Rejection::Unknown), "perhaps a new life's");
        let bound = |origin| other.check(&genuine, &message_id(&genuine), Some(origin), &news);
        assert_eq!((bound(who(1)), bound(who(3))), (Ok(Some(who(1))), Err(Rejection::Forged)));
        let unsigned = Gossip { signature: None, ..genuine.clone() };
        assert_eq!(check(&unsigned, &news), Err(Rejection::Forged), "nobody's");
        let altered = [
            Gossip { payload: Bytes::from_static(b"not said"), ..genuine.clone() },
            Gossip { number: 2, ..genuine.clone() },
            Gossip { life: 1_001, ..genuine.clone() },
            Gossip { offset: 6, ..genuine.clone() },
            Gossip { origin: ([127, 0, 0, 1], 6009).into(), ..genuine.clone() },
        ];
        for gossip in altered {
            assert_eq!(check(&gossip, &known(&[1])), Err(Rejection::Forged), "{gossip:?}");
        }
        let older = Gossip { age: 7, ..genuine };
        assert_eq!(check(&older, &known(&[1])), Ok(Some(who(1))), "its age is no part of it");
    }

    #[test]
    fn messages_are_unsigned_in_a_network_without_identities() {
        let one = author(1, 0);
        let mut gossip = one.next_gossip(Time::from_millis(1_005), Bytes::from_static(b"said"));
        one.sign(&mut gossip);
        assert_eq!(gossip.signature, None);
        let nobody = TestMembers { can_be: Vec::new(), news: false, present: 0 };
        assert_eq!(author(2, 0).check(&gossip, &message_id(&gossip), None, &nobody), Ok(None));
    }

    fn gossip(number: u64, length: usize) -> Gossip {
        Gossip {
            origin: ([127, 0, 0, 1], 6000).into(),
            life: 1,
            number,
            offset: 0,
            age: 0,
            payload: Bytes::from(vec![b'x'; length]),
            signature: None,
            batch: None,
        }
    }

    #[test]
    fn unverified_messages_are_bounded_in_number_bytes_and_time() {
        let start = Time::from_millis(1_000);
        let mut early = UnverifiedMessages::default();
        let mut push = |at, number, length| {
            let gossip = gossip(number, length);
            early.push(
                at,
                message_id(&gossip),
                Remote { conn: 1, addr: gossip.origin },
                gossip,
                None,
            );
            early.drop_surplus(at).len()
        };
        let dropped: usize = (0..1_000).map(|number| push(start, number, 1)).sum();
        assert_eq!(dropped, 1_000 - MAX_WAITING);
        assert_eq!(push(start, 999, 1), 0, "it waits already");
        let dropped: usize = (0..9).map(|number| push(start, number, 1 << 20)).sum();
        assert_eq!(dropped, MAX_WAITING + 5);
        assert_eq!(push(start + ORIGIN_TIMEOUT * 2, 1, 1), 4, "they have waited too long");
        let left: Vec<u64> =
            early.take_waiting(Time::default()).map(|waiting| waiting.gossip.number).collect();
        assert_eq!((left, early.waiting.is_empty(), early.bytes), (vec![1], true, 0));
    }

    #[test]
    fn refused_messages_are_remembered_for_an_hour_up_to_a_limit() {
        let start = Time::from_millis(1_000);
        let mut early = UnverifiedMessages::default();
        let id = |number: usize| MessageId([u8::try_from(number % 256).unwrap(); 32]);
        (0..MAX_REFUSED).for_each(|number| early.remember_refused(start, id(number)));
        assert_eq!(early.pop_surplus_refused(MAX_MESSAGES), None);
        let later = start + Duration::from_secs(60);
        early.remember_refused(later, id(9));
        assert_eq!(early.pop_surplus_refused(MAX_MESSAGES - 1), None, "the list has a free place");
        assert_eq!(early.pop_surplus_refused(MAX_MESSAGES), Some(id(0)));
        assert_eq!(early.expire_refused(start + MAX_COMPARED_AGE), []);
        assert_eq!(early.expire_refused(later + MAX_COMPARED_AGE).len(), MAX_REFUSED - 1);
    }

    #[test]
    fn verification_is_limited_to_a_thousand_a_second_after_many_refusals() {
        let (start, mut early) = (Time::from_millis(1_000), UnverifiedMessages::default());
        let mut look = |now| {
            let mut looked = 0;
            while !early.is_over_budget(now) {
                early.charge_refusal(now);
                looked += 1;
            }
            looked
        };
        assert_eq!((look(start), look(start)), (17_001, 0));
        assert_eq!(look(start + Duration::from_secs(2)), 2_000);
    }

    #[test]
    fn a_forged_copy_does_not_displace_the_real_unverified_message() {
        let (start, mut early) = (Time::from_millis(1_000), UnverifiedMessages::default());
        let signed = |byte| Gossip {
            signature: Some(Box::new(Signature::from_bytes(&[byte; 64]))),
            ..gossip(1, 1)
        };
        for byte in [1, 2, 1] {
            let gossip = signed(byte);
            early.push(
                start,
                message_id(&gossip),
                Remote { conn: 1, addr: gossip.origin },
                gossip,
                None,
            );
        }
        let waited: Vec<_> =
            early.take_waiting(Time::default()).map(|waiting| waiting.gossip).collect();
        assert_eq!(waited, [signed(1), signed(2)]);
    }
}
