//! Tests of a slow neighbour: what it is sent, what is dropped, and what is reported about it.

use bytes::Bytes;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::*;
use crate::proto::base::address::Addr;
use crate::proto::base::identity::Identity;
use crate::proto::base::protocol_version::VERSION_18;
use crate::proto::base::runs::count_of;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::flow::{LARGE, LinkKind};
use crate::proto::gossip::MAX_AGE;
use crate::proto::gossip::anti_entropy::Repair;
use crate::proto::gossip::authenticity::KnownMembers;
use crate::proto::gossip::delivered::Undelivered;
use crate::proto::gossip::list::MAX_MESSAGES_OF_PEER;
use crate::proto::machine::Remote;
use crate::proto::machine::delivery::Audience;
use crate::proto::machine::event::Event;
use crate::proto::machine::interface::Effect;
use crate::proto::machine::network::Network;
use crate::proto::message::id::tag;
use crate::proto::message::order::{Cargo, MAX_NOTICES, Ordered};
use crate::proto::message::signal::{Answer, Offer, Signal};
use crate::proto::message::{AntiEntropy, Broadcast, Envelope, Gossip, Message, Runs};

mod batches;

const START: Time = Time::from_millis(1_800_000_000_000);
/// Two links of the tested peer: the first neighbour reads slowly, the second one does not.
const SLOW: Conn = 1;
const FAST: Conn = 3;

type Said = Effect<crate::proto::machine::commands::ToHost, crate::proto::kv::request::StoreChange>;

fn addr(number: u16) -> Addr {
    ([127, 0, 0, 1], 6000 + number).into()
}

/// A peer that publishes and has a slow neighbour.
struct TestPeer {
    plumtree: Plumtree,
    flow: flow::Flow,
    now: Time,
    said: Vec<Said>,
}

impl TestPeer {
    fn new() -> Self {
        let config = PeerConfig::new(addr(0), Network::without_seeds("test"));
        let mut peer = Self::started(Plumtree::new(&config));
        peer.link_up(SLOW, addr(1), LinkKind::Neighbour);
        peer.link_up(FAST, addr(3), LinkKind::Neighbour);
        peer.plumtree.links.set_congested(&mut peer.flow.uplink, SLOW, true);
        peer
    }

    fn started(mut plumtree: Plumtree) -> Self {
        plumtree.start(START, START.millis());
        Self { plumtree, flow: flow::Flow::default(), now: START, said: Vec::new() }
    }

    fn link_up(&mut self, conn: Conn, peer: Addr, kind: LinkKind) {
        self.flow.link_up(conn, kind);
        let link = Remote { conn, addr: peer };
        self.plumtree.links.add(START, &self.plumtree.list, link, kind, VERSION_18);
    }

    fn link_down(&mut self, conn: Conn) {
        self.plumtree.link_down(conn);
        self.flow.link_down(conn);
    }

    fn act<T>(
        &mut self,
        act: impl FnOnce(&mut Plumtree, &mut PeerTurn<'_>, &mut flow::Flow) -> T,
    ) -> T {
        let turn = &mut PeerTurn { now: self.now, ahead: 0, effects: &mut self.said };
        let result = act(&mut self.plumtree, turn, &mut self.flow);
        while let Some(arrival) = self.plumtree.deliveries.next_arrival() {
            self.plumtree.deliveries.deliver(
                turn,
                &self.plumtree.list,
                arrival,
                None,
                Audience::All,
            );
        }
        result
    }

    fn publish(&mut self, bytes: usize) {
        let result = self.act(|plumtree, turn, flow| {
            plumtree.publish(turn, flow, Bytes::from(vec![7; bytes]), Some(VersionVector::new()))
        });
        assert!(result.is_ok());
    }

    /// Lets time pass, so that announcements are sent.
    fn pass(&mut self, time: Duration) {
        self.now = self.now + time;
        let mut rng = SmallRng::seed_from_u64(1);
        self.act(|plumtree, turn, flow| plumtree.tick(turn, flow, &mut rng));
    }

    /// Receives a message of another peer over the fast link.
    fn hear(&mut self, number: u64, bytes: usize) {
        self.hear_of(addr(9), number, bytes);
    }

    fn hear_of(&mut self, origin: Addr, number: u64, bytes: usize) {
        let payload = vec![8; bytes].into();
        let (incarnation, signature) = (START.millis(), None);
        let gossip = Gossip {
            origin,
            life: incarnation,
            number,
            offset: 0,
            age: 0,
            payload,
            signature,
            batch: None,
        };
        let heard = self.act(|plumtree, turn, flow| {
            plumtree.on_gossip(
                turn,
                flow,
                FAST,
                gossip,
                Some(VersionVector::new()),
                &|_: &Addr, _: Incarnation| true,
            )
        });
        assert!(heard.is_ok());
    }

    /// Answers an offer of the messages that `hear` receives, each of this many bytes.
    fn answer(&mut self, conn: Conn, runs: Runs, bytes: u64) -> Answer {
        let (tag, bytes) = (tag(&addr(9), START.millis()), bytes * count_of(&runs));
        let offer = Offer { tag, held_from: 1, dropped_from: 1, bytes, runs };
        let taken = self
            .act(|plumtree, turn, flow| plumtree.on_signal(turn, flow, conn, Signal::Offer(offer)));
        assert!(taken.is_ok());
        match self.said.pop() {
            Some(Effect::Send { message: Envelope::Flow(Signal::Answer(answer)), .. }) => answer,
            _ => panic!("the offer has no answer"),
        }
    }

    /// How often this limit was reported as exceeded, and the neighbour of the last report.
    fn over(&self, wanted: Limit) -> (u64, Option<Addr>) {
        let of = self.said.iter().filter_map(|effect| match effect {
            Effect::Log(Event::OverLimit { limit, from, times }) if *limit == wanted => {
                Some((*times, *from))
            }
            _ => None,
        });
        of.fold((0, None), |(all, _), (times, from)| (all + times, from))
    }

    /// The messages that a comparison would send over a link, if it found these lacking.
    fn sendable(&mut self, now: Time, conn: Conn, lacking: Vec<u64>) -> Vec<u64> {
        let Plumtree { links, list, .. } = &mut self.plumtree;
        let owes_any = links.owes_any();
        let link = links.get_mut(conn).unwrap();
        let round = link.comparison.ask(now, list.first_position());
        let question = link.comparison.take_answered(round).unwrap();

        let takes_offers = self.flow.uplink.has(conn);
        Repair { now, list, link, takes_offers, owes_any }.sendable(lacking, &question, None)
    }
}

/// Without identities, a function that returns whether a peer is a member is enough.
impl<F: Fn(&Addr, Incarnation) -> bool> KnownMembers for F {
    fn is_member(&self, peer: &Addr, incarnation: Incarnation) -> bool {
        self(peer, incarnation)
    }

    fn identities(&self, _: &Addr, _: Incarnation) -> Vec<Identity> {
        Vec::new()
    }

    fn may_be_new_incarnation(&self, _: &Addr, _: Incarnation) -> bool {
        true
    }

    fn is_former_incarnation(&self, _: &Addr, _: Incarnation) -> bool {
        false
    }
}

#[test]
fn a_publisher_reports_messages_evicted_before_a_slow_neighbour_had_them() {
    const MIB: usize = 1 << 20;
    // The list holds fifteen such messages of one origin.
    let mut stage = TestPeer::new();
    stage.link_down(FAST);
    for _ in 0..10 {
        stage.publish(MIB);
    }
    stage.pass(ANNOUNCE_INTERVAL * 2);
    for _ in 0..15 {
        stage.publish(MIB);
    }
    assert_eq!(stage.over(Limit::Unfetched), (10, Some(addr(1))));
    assert_eq!(stage.over(Limit::Messages).0, 10);
}

#[test]
fn a_publisher_reports_requests_for_its_evicted_messages() {
    let mut stage = TestPeer::new();
    stage.publish(10);
    stage.pass(ANNOUNCE_INTERVAL * 2);
    stage.publish(10);
    let tag = crate::proto::message::id::tag(&addr(0), START.millis());
    let ask = |stage: &mut TestPeer, numbers| {
        let want = [(tag, vec![numbers])];
        assert!(
            stage
                .act(|plumtree, turn, flow| plumtree.on_want(turn, &flow.uplink, FAST, &want))
                .is_ok()
        );
        stage.over(Limit::Gone)
    };
    assert_eq!(ask(&mut stage, (1, 60_000)), (0, None), "what was never published is not gone");
    stage.pass(MAX_AGE + Duration::from_secs(60));
    assert!(stage.plumtree.list().is_empty());
    assert_eq!(ask(&mut stage, (1, 60_000)), (2, Some(addr(3))));
    assert_eq!(ask(&mut stage, (2, 1)), (3, Some(addr(3))));
}

#[test]
fn a_message_confirmed_by_a_comparison_is_not_reported_as_lost() {
    let mut stage = TestPeer::new();
    for number in 1..=300 {
        stage.hear(number, 1_024);
        stage.publish(1_024);
    }
    assert!(stage.over(Limit::Own).0 > 0);
    // Another neighbour has sent the messages to the slow one, as the comparison shows.
    stage.pass(Duration::from_secs(10));
    stage.act(|plumtree, turn, _| plumtree.begin_sync(turn, SLOW, false));
    let round = stage.said.iter().rev().find_map(|effect| match effect {
        Effect::Send {
            message: Envelope::Base(Message::AntiEntropy(AntiEntropy::Digest { round, .. })),
            ..
        } => Some(*round),
        _ => None,
    });
    let round = round.unwrap_or_default();
    stage.act(|plumtree, turn, _| plumtree.on_sync_matched(turn, SLOW, round));
    stage.pass(MAX_AGE + Duration::from_secs(60));
    assert!(stage.plumtree.list().is_empty());
    assert_eq!(stage.over(Limit::Unfetched), (0, None));
}

#[test]
fn a_guest_gets_no_small_ordered_message_ahead_of_a_large_one_of_its_publisher() {
    const GUEST: Conn = 5;
    let mut stage = TestPeer::new();
    let first = stage.plumtree.list.next_position();
    for bytes in [10, LARGE, 10] {
        stage.publish(bytes);
    }
    stage.hear(1, 10);
    stage.act(|plumtree, turn, flow| plumtree.publish(turn, flow, "alarm".into(), None)).unwrap();
    stage.link_up(GUEST, addr(5), LinkKind::Guest);
    let all: Vec<u64> = (first..first + 5).collect();
    let mut sent_at = |now| stage.sendable(now, GUEST, all.clone());
    assert_eq!(sent_at(START), [first, first + 3, first + 4]);

    // The neighbours come first, for as long as the large message is owed to them.
    let later = START + Duration::from_secs(10);
    assert_eq!(sent_at(later), [first, first + 3, first + 4]);
    stage.link_down(SLOW);
    stage.link_down(FAST);
    assert_eq!(stage.sendable(later, GUEST, all.clone()), all);
}

#[test]
fn a_comparison_repairs_nothing_until_a_flood_is_long_over() {
    let (mut stage, new) = (TestPeer::new(), 5);
    stage.link_down(SLOW);
    stage.link_up(new, addr(5), LinkKind::Neighbour);
    stage.plumtree.links.get_mut(new).unwrap().edge.eager = false;
    for number in 1..=3_000 {
        stage.pass(Duration::from_millis(2));
        stage.hear(number, 7_000);
    }
    let first = stage.plumtree.list.first_position();
    assert!(first > 0, "the flood has replaced its first messages");
    let mut repairs = |conn, after| {
        let now = stage.now + Duration::from_secs(after);
        stage.sendable(now, conn, vec![first]) == [first]
    };
    assert!(!repairs(new, 4) && repairs(new, 40));
}

/// The two peers receive each message from elsewhere over connection 1 at the same time. Over
/// connection 3 they only announce it to each other.
#[test]
fn usually_only_one_of_two_neighbours_announces_a_shared_message() {
    let start = Time::from_millis(1_800_000_000_000);
    let mut peers: Vec<(Plumtree, flow::Flow, SmallRng)> = (0..2_u16)
        .map(|number| {
            let config = PeerConfig::new(addr(number), Network::without_seeds("test"));
            let mut plumtree = Plumtree::new(&config);
            let mut flow = flow::Flow::default();
            flow.link_up(1, LinkKind::Neighbour);
            flow.link_up(3, LinkKind::Neighbour);
            plumtree.links.add(
                start,
                &plumtree.list,
                Remote { conn: 1, addr: addr(9) },
                LinkKind::Neighbour,
                VERSION_18,
            );
            plumtree.links.add(
                start,
                &plumtree.list,
                Remote { conn: 3, addr: addr(1 - number) },
                LinkKind::Neighbour,
                VERSION_18,
            );
            plumtree.set_eager(
                &mut PeerTurn { now: start, ahead: 0, effects: &mut Vec::new() },
                &mut flow,
                3,
                false,
            );
            (plumtree, flow, SmallRng::seed_from_u64(number.into()))
        })
        .collect();
    for number in 1..=1_000_u64 {
        let now = start + std::time::Duration::from_millis(10 * number);
        let gossip = Gossip {
            origin: addr(9),
            life: start.millis(),
            number,
            offset: 10 * number.cast_signed(),
            age: 0,
            payload: number.to_string().into(),
            signature: None,
            batch: None,
        };
        let mut said = Vec::new();
        for (position, (plumtree, flow, rng)) in peers.iter_mut().enumerate() {
            let mut effects = Vec::new();
            let turn = &mut PeerTurn { now, ahead: 0, effects: &mut effects };
            assert!(
                plumtree
                    .on_gossip(
                        turn,
                        flow,
                        1,
                        gossip.clone(),
                        Some(VersionVector::new()),
                        &|_: &Addr, _| true
                    )
                    .is_ok()
            );
            plumtree.tick(turn, flow, rng);
            said.extend(effects.into_iter().map(|effect| (1 - position, effect)));
        }
        for (to, effect) in said {
            if let Effect::Send { conn: 3, message } = effect
                && let Envelope::Base(Message::Broadcast(Broadcast::Have(have))) = message
            {
                let mut effects = Vec::new();
                let turn = &mut PeerTurn { now, ahead: 0, effects: &mut effects };
                let (plumtree, flow, _) = &mut peers[to];
                assert!(plumtree.on_have(turn, flow, 3, have).is_ok());
            }
        }
    }
    let announced: u64 = peers.iter().map(|(plumtree, ..)| plumtree.counters.announced).sum();
    assert!((900..1_300).contains(&announced), "{announced} announcements of 1,000 messages");
}

#[test]
fn an_answer_to_a_needless_offer_declines_the_later_messages_too() {
    let mut peer = TestPeer::new();
    let new = 5;
    peer.link_up(new, addr(5), LinkKind::Neighbour);
    for number in (1..=2_500).filter(|number| *number != 100) {
        peer.pass(Duration::from_millis(2));
        peer.hear(number, 10);
    }
    let mut declined = |conn, first, many| peer.answer(conn, vec![(first, many)], 100).declined;
    assert_eq!(declined(new, 1, 10), [(1, 99)]);
    assert_eq!(declined(new, 101, 10), [(101, 2_400)]);
    assert_eq!(declined(new, 2_001, 10), [(2_001, 500)]);
    assert_eq!(declined(new, 95, 10), [(95, 5), (101, 4)]);

    peer.plumtree.links.get_mut(new).unwrap().takes_batches = false;
    let declined = peer.answer(new, vec![(101, 10)], 100).declined;
    assert_eq!(declined, [(101, 2_048)], "protocol 17 allows no more");
}

#[test]
fn a_message_that_is_evicted_on_arrival_is_passed_on_with_its_own_past() {
    let mut writes = VersionVector::new();
    writes.raise(&"writer".into(), 7);

    for past in [Some(writes), None] {
        // The publisher's quota is full, and message 1 is older than all that are held.
        let mut peer = TestPeer::new();
        peer.link_down(SLOW);
        let payload_bytes = 10;
        for number in 2..2 + MAX_MESSAGES_OF_PEER as u64 {
            peer.now = peer.now + Duration::from_millis(1);
            peer.hear(number, payload_bytes);
        }
        let onward = 5;
        peer.link_up(onward, addr(5), LinkKind::Neighbour);
        peer.said.clear();

        let late = Gossip {
            origin: addr(9),
            life: START.millis(),
            number: 1,
            offset: 0,
            age: 0,
            payload: vec![8; payload_bytes].into(),
            signature: None,
            batch: None,
        };
        let is_member = |_: &Addr, _: Incarnation| true;
        let received = peer.act(|plumtree, turn, flow| {
            plumtree.on_gossip(turn, flow, FAST, late, past.clone(), &is_member)
        });
        assert!(received.is_ok());
        let newest = peer.plumtree.list.next_position() - 1;
        assert!(peer.plumtree.list.entry(newest).is_none(), "the late message is evicted");

        let mut sent = peer.said.iter().filter_map(|effect| match effect {
            Effect::Send { message, .. } | Effect::SendMany { message, .. } => Some(message),
            _ => None,
        });
        let pushed = sent.find(|message| message.gossip().is_some()).unwrap();
        let gossip = pushed.gossip().unwrap().clone();
        let expected = match past {
            Some(past) => Ordered::Gossip(gossip, past),
            None => Ordered::Unordered(gossip),
        };
        assert_eq!(*pushed, expected.into());
    }
}

#[test]
fn messages_that_are_held_between_two_offered_runs_take_room() {
    for (held, runs_that_fit) in [(3, 2), (9, 1)] {
        let mut peer = TestPeer::new();
        peer.link_down(SLOW);
        (2..2 + held).for_each(|number| peer.hear(number, 1_000_000));
        let waiting = Undelivered { first: 1, makes_progress: true };
        let of_origin = (tag(&addr(9), START.millis()), waiting);
        peer.plumtree.set_undelivered(START, [of_origin].into_iter().collect());
        let runs = vec![(1, 1), (2 + held, 1)];
        assert_eq!(peer.answer(FAST, runs.clone(), 100).wanted, runs[..runs_that_fit]);
    }
}

#[test]
fn a_rare_offer_names_the_origin_that_is_next_among_many() {
    let (mut peer, conn, origins) = (TestPeer::new(), 5, 2 * MAX_NOTICES as u16);
    peer.link_up(conn, addr(5), LinkKind::Neighbour);
    assert!(
        peer.act(|plumtree, turn, flow| plumtree.on_signal(turn, flow, conn, Signal::Hello))
            .is_ok()
    );
    (0..origins).for_each(|origin| peer.hear_of(addr(10 + origin), 1, LARGE));
    let mut named = None;
    for _ in 0..origins {
        peer.now = peer.now + Duration::from_secs(1);
        peer.said.clear();
        peer.act(|plumtree, turn, flow| plumtree.make_offer(turn, &mut flow.uplink, conn));
        let [
            Effect::Send { message: Envelope::Ordered(moving), .. },
            ..,
            Effect::Send { message: Envelope::Flow(Signal::Offer(offer)), .. },
        ] = &peer.said[..]
        else {
            panic!("no offer with notices: {:?}", peer.said);
        };
        let Ordered::Moving(notices) = &**moving else { panic!("{moving:?}") };
        assert!(named.is_none_or(|cargo| cargo == Cargo::Message(offer.tag, 1)));
        named = Some(notices[0].cargo.clone());
    }
}
