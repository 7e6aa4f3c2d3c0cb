//! Messages that travel as one batch.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::proto::base::protocol_version::LOWEST;
use crate::proto::base::round_trip::RoundTrip;
use crate::proto::base::signature::toy::Toy;
use crate::proto::base::signature::{Signature, Signer, Statement};
use crate::proto::gossip::publishing::Publication;
use crate::proto::machine::commands::ToHost;
use crate::proto::machine::delivery::DeliveredGossip;
use crate::proto::message::batch::MAX_BATCH;
use crate::proto::message::id::MessageId;
use crate::proto::message::topic::with_topic;

/// A link of protocol 17.
const OLD: Conn = 9;
const MILLISECOND: Duration = Duration::from_millis(1);
/// The link over which the messages are passed on.
const ONWARD: Conn = 5;
/// The link over which a relay gets the messages.
const SOURCE: Conn = 7;

/// A signer that counts its checks.
#[derive(Debug)]
struct Counting(Toy, AtomicUsize);

impl Signer for Counting {
    fn identity(&self) -> Identity {
        self.0.identity()
    }

    fn sign(&self, statement: &Statement) -> Signature {
        self.0.sign(statement)
    }

    fn has_signed(&self, who: &Identity, statement: &Statement, signature: &Signature) -> bool {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.has_signed(who, statement, signature)
    }
}

/// Every address belongs to the first signer.
struct Members;

impl KnownMembers for Members {
    fn is_member(&self, _: &Addr, _: Incarnation) -> bool {
        true
    }

    fn identities(&self, _: &Addr, _: Incarnation) -> Vec<Identity> {
        vec![Toy(1).identity()]
    }

    fn may_be_new_incarnation(&self, _: &Addr, _: Incarnation) -> bool {
        false
    }

    fn is_former_incarnation(&self, _: &Addr, _: Incarnation) -> bool {
        false
    }
}

fn peer(number: u8, links: &[Conn]) -> (TestPeer, Arc<Counting>) {
    let config = PeerConfig::new(addr(number.into()), Network::new("test", [addr(100)]));
    let signer = Arc::new(Counting(Toy(number), 0.into()));
    let mut plumtree = Plumtree::new(&config);
    plumtree.author.sign_with(Some(signer.clone()));
    let mut peer = TestPeer::started(plumtree);
    for conn in links {
        peer.link_up(*conn, addr(*conn as u16), LinkKind::Neighbour);
    }
    (peer, signer)
}

/// Payloads of which every third has no topic.
fn payloads(count: usize) -> Vec<Bytes> {
    let payload = |nth: usize| with_topic(["", "a", "b"][nth % 3], nth.to_string().as_bytes());
    (0..count).filter_map(payload).collect()
}

impl TestPeer {
    fn publish_list(&mut self, payloads: &[Bytes], past: Option<VersionVector>) -> Vec<MessageId> {
        let mut ids = Vec::new();
        while ids.len() < payloads.len() {
            let payloads = &payloads[ids.len()..];
            let list =
                Publication { payloads, past: past.clone(), may_batch: true, is_alone: false };
            ids.extend(
                self.act(|plumtree, turn, flow| plumtree.publish_next(turn, flow, list)).unwrap(),
            );
        }
        ids
    }

    fn publish_ordered(&mut self, payloads: &[Bytes]) -> Vec<MessageId> {
        self.publish_list(payloads, Some(VersionVector::new()))
    }

    fn send_batch(&mut self) {
        self.act(|plumtree, turn, flow| plumtree.send_batch(turn, flow));
    }

    /// All that this peer has delivered, with its batches whole.
    fn delivered(&self) -> Vec<DeliveredGossip> {
        let delivered = self.said.iter().filter_map(|effect| match effect {
            Effect::Reply(ToHost::Delivered(delivered)) => Some(delivered.message.clone()),
            _ => None,
        });
        delivered.collect()
    }

    /// The number of messages in each delivery.
    fn counts(&self) -> Vec<u64> {
        self.delivered().iter().map(|delivered| delivered.gossip.count()).collect()
    }

    fn take_from_source(&mut self, gossip: Gossip) {
        let past = Some(VersionVector::new());
        let received = self.act(|plumtree, turn, flow| {
            plumtree.on_gossip(turn, flow, SOURCE, gossip, past, &Members)
        });
        assert!(received.is_ok());
    }

    fn frames_over(&self, link: Conn) -> Vec<&Envelope> {
        let sent = self.said.iter().filter_map(|effect| match effect {
            Effect::Send { conn, message } if *conn == link => Some(message),
            Effect::SendMany { conns, message } if conns.contains(&link) => Some(message),
            _ => None,
        });
        sent.collect()
    }
}

/// A signed batch of this many messages, and their ids.
fn batch_of(count: usize) -> (Gossip, Vec<MessageId>) {
    let (mut publisher, _) = peer(1, &[ONWARD]);
    let ids = publisher.publish_ordered(&payloads(count));
    publisher.send_batch();
    (publisher.delivered().remove(0).gossip, ids)
}

#[test]
fn a_batch_has_one_check_and_one_entry_and_its_messages_keep_their_ids() {
    let (batch, ids) = batch_of(100);
    let (mut relay, signer) = peer(2, &[SOURCE, ONWARD]);
    relay.take_from_source(batch.clone());
    relay.take_from_source(batch);

    assert_eq!(signer.1.load(Ordering::Relaxed), 1);
    assert_eq!((relay.plumtree.list.len(), relay.plumtree.list.message_count()), (1, 100));
    assert_eq!(relay.frames_over(ONWARD).len(), 1);
    let Counters { received, duplicates, payloads_sent, .. } = relay.plumtree.counters;
    assert_eq!((received, duplicates, payloads_sent), (100, 100, 100));

    let messages = Vec::from_iter(relay.delivered()[0].messages());
    assert_eq!(Vec::from_iter(messages.iter().map(|message| message.id)), ids);
    assert_eq!(ids.iter().collect::<std::collections::BTreeSet<_>>().len(), 100);
    for (nth, (message, payload)) in messages.iter().zip(payloads(100)).enumerate() {
        assert_eq!((message.gossip.number, &message.gossip.payload), (nth as u64 + 1, &payload));
        assert_eq!(relay.plumtree.list.find(&message.id).map(|(_, index)| index), Some(nth));
        assert_eq!(
            message.id == message_id(&message.gossip),
            nth % 3 == 0,
            "SHA-256 without a topic"
        );
    }

    let is_line = |effect: &&Said| matches!(effect, Effect::Log(Event::GossipReceived { .. }));
    assert_eq!(relay.said.iter().filter(is_line).count(), 34, "a line for each without a topic");
}

#[test]
fn the_debug_log_names_each_message_of_a_forwarded_batch() {
    let (batch, ids) = batch_of(3);
    let (mut relay, _) = peer(2, &[SOURCE, ONWARD]);
    relay.plumtree.logs_copies = true;
    relay.take_from_source(batch);

    let lines = relay.said.iter().filter_map(|effect| match effect {
        Effect::Log(event) => Some(format!("{event:?}")),
        _ => None,
    });
    let forwarded: Vec<String> = lines.filter(|line| line.contains("gossip forwarded")).collect();
    assert_eq!(forwarded.len(), ids.len());
    for (line, id) in forwarded.iter().zip(ids) {
        assert!(line.contains(&id.to_string()), "{line}");
    }
}

#[test]
fn a_batch_that_a_relay_has_changed_is_refused() {
    let (batch, _) = batch_of(3);
    let mut changed = batch.payload.to_vec();
    changed[0] ^= 1;
    let forgeries = [
        Gossip { payload: changed.into(), ..batch.clone() },
        Gossip { batch: std::num::NonZeroU16::new(1), ..batch.clone() },
        Gossip { batch: None, ..batch.clone() },
        Gossip { number: 2, ..batch },
    ];
    for forgery in forgeries {
        let (mut relay, _) = peer(2, &[SOURCE]);
        let count = forgery.count();
        relay.take_from_source(forgery);
        assert_eq!((relay.plumtree.counters.forged, relay.counts()), (count, Vec::new()));
    }
}

#[test]
fn a_lone_or_unordered_message_leaves_at_once_and_close_ones_share_a_batch() {
    let (mut publisher, _) = peer(1, &[ONWARD]);
    publisher.publish_ordered(&payloads(1));
    assert_eq!((publisher.counts(), publisher.plumtree.batch_due()), (vec![1], None));

    for _ in 0..5 {
        publisher.now = publisher.now + MILLISECOND / 10;
        publisher.publish_ordered(&payloads(1));
    }
    assert_eq!(publisher.counts(), [1]);
    assert_eq!(publisher.plumtree.batch_due(), Some(START + MILLISECOND));

    publisher.publish_list(&payloads(1), None);
    assert_eq!((publisher.counts(), publisher.plumtree.batch_due()), (vec![1, 5, 1], None));
}

#[test]
fn only_a_long_batch_lingers_after_a_long_one_and_its_messages_keep_their_ids() {
    let (mut publisher, _) = peer(1, &[ONWARD]);
    let long = |kib: usize| [with_topic("a", &vec![0; kib << 10]).unwrap()];
    let mut ids = publisher.publish_ordered(&long(64));
    publisher.send_batch();

    publisher.now = publisher.now + MILLISECOND;
    ids.extend(publisher.publish_ordered(&long(16)));
    publisher.now = publisher.now + MILLISECOND;
    ids.extend(publisher.publish_ordered(&long(8)));
    assert_eq!(publisher.plumtree.batch_due(), Some(START + 4 * MILLISECOND));
    publisher.send_batch();
    assert_eq!(publisher.counts(), [1, 2]);
    let delivered = publisher.delivered();
    let messages = delivered.iter().flat_map(|batch| batch.messages());
    assert_eq!(Vec::from_iter(messages.map(|message| message.id)), ids);

    publisher.now = publisher.now + MILLISECOND;
    publisher.publish_ordered(&payloads(1));
    assert_eq!(publisher.counts(), [1, 2, 1], "a short message waits for nothing");
}

#[test]
fn a_long_batch_of_small_messages_is_pushed_only_over_a_long_link() {
    for (round_trip, count, bytes, is_pushed) in [
        (80 * MILLISECOND, 200, 100, true),
        (80 * MILLISECOND, 2, 10_000, false),
        (MILLISECOND / 10, 200, 100, false),
    ] {
        let (mut publisher, _) = peer(1, &[ONWARD]);
        let mut measured = RoundTrip::default();
        measured.set(round_trip);
        publisher.flow.set_round_trip(ONWARD, measured);

        publisher.publish_ordered(&vec![Bytes::from(vec![0; bytes]); count]);
        publisher.send_batch();
        assert_eq!(publisher.counts(), [count as u64]);
        let pushed = publisher.plumtree.counters.payloads_sent;
        assert_eq!(pushed > 0, is_pushed, "{count} messages at {round_trip:?}");
    }
}

#[test]
fn a_list_is_not_split_to_fill_the_open_batch() {
    let (mut publisher, _) = peer(1, &[ONWARD]);
    for count in [400, 400, 400] {
        publisher.publish_ordered(&payloads(count));
    }
    publisher.send_batch();
    assert_eq!(publisher.counts(), [800, 400]);
}

#[test]
fn a_batch_ends_with_its_room_its_millisecond_and_its_past() {
    let (mut publisher, _) = peer(1, &[ONWARD]);
    publisher.publish_ordered(&payloads(MAX_BATCH + 2));

    publisher.now = publisher.now + MILLISECOND;
    publisher.publish_ordered(&payloads(3));

    let mut past = VersionVector::new();
    past.raise(&"a@1".into(), 1);
    publisher.publish_list(&payloads(4), Some(past.clone()));
    publisher.publish_list(&vec![Bytes::from(vec![0; 20_000]); 2], Some(past));
    publisher.send_batch();
    assert_eq!(publisher.counts(), [MAX_BATCH as u64, 2, 3, 5, 1]);
}

#[test]
fn a_neighbour_without_batches_gets_a_notice_in_their_place() {
    let (batch, _) = batch_of(100);
    let tag = tag(&batch.origin, batch.life);
    let (mut relay, _) = peer(2, &[SOURCE]);
    relay.flow.link_up(OLD, LinkKind::Neighbour);
    let link = Remote { conn: OLD, addr: addr(9) };
    relay.plumtree.links.add(START, &relay.plumtree.list, link, LinkKind::Neighbour, LOWEST);

    relay.take_from_source(batch);
    let want = [(tag, vec![(1, 100)])];
    let asked = relay.act(|plumtree, turn, flow| plumtree.on_want(turn, &flow.uplink, OLD, &want));
    assert!(asked.is_ok());
    relay.pass(ANNOUNCE_INTERVAL * 2);

    let sent = relay.frames_over(OLD);
    assert!(
        matches!(sent[..], [Envelope::Flow(Signal::Evicted(notice))] if notice.held_from == 101)
    );
    assert_eq!(relay.plumtree.start_for(relay.now, OLD, &tag), Some(101));
}
