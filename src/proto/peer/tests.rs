//! Tests of the peer machine, input by input. They act as the seed and as all other peers.

use bytes::Bytes;

use super::connections::{Dial, Session};
use super::*;
use crate::proto::base::protocol_version::HIGHEST;
use crate::proto::base::version_vector::{Seen, VersionVector};
use crate::proto::kv::request::{Request, StoreError};
use crate::proto::kv::value::Value;
use crate::proto::machine::OpenError;
use crate::proto::machine::commands::{PeerCommand, ToHost};
use crate::proto::machine::event::Event;
use crate::proto::machine::interface::{EffectOf, Input, OpenFailure, StateMachine};
use crate::proto::machine::network::Network;
use crate::proto::membership::registry::{Record, Status};
use crate::proto::message::custody::{Custody, PeerState, ReplicaState};
use crate::proto::message::order::Ordered;
use crate::proto::message::{
    Answer, AntiEntropy, Broadcast, Detection, Envelope, Gossip, Message, Purpose, Refusal,
    Refused, Response, Role, ToPeer, ToSeed, Welcome,
};

mod calls;
mod identities;
mod liars;
mod offers;
mod refusals;
mod seedless;
mod with_seeds;

type Effect = EffectOf<PeerMachine>;

const LEAVE: PeerCommand = PeerCommand::Leave { posted: 0 };
const NOW: Time = Time::from_millis(1_800_000_000_000);

fn seed_addr() -> Addr {
    ([127, 0, 0, 1], 5000).into()
}

fn addr(number: u16) -> Addr {
    ([127, 0, 0, 1], 6000 + number).into()
}

/// Peer 5. The test acts as the seed and as the other peers. Peer n joined in millisecond n.
struct Stage {
    peer: PeerMachine,
    now: Time,
    effects: Vec<Effect>,
    incoming: Conn,
}

impl Stage {
    /// Registers peer 5 among `members` members, numbered from 0, and links it with the first
    /// `links`.
    fn new(members: u16, links: u16) -> Self {
        let mut stage = Self::with(members, |config| config);
        for number in 0..links {
            stage.link(number);
        }
        stage.effects.clear();
        stage
    }

    fn with(members: u16, set: impl Fn(PeerConfig) -> PeerConfig) -> Self {
        let mut stage = Self::joined_in(5, members, set);
        stage.fail_questions();
        stage
    }

    /// Registers peer 5 as having joined in this millisecond. Its first questions are still open.
    fn joined_in(millisecond: u16, members: u16, set: impl Fn(PeerConfig) -> PeerConfig) -> Self {
        let network = Network::new("test", [seed_addr()]);
        let config = PeerConfig::new(addr(5), network).gossip_count(0);
        let peer = PeerMachine::new(set(config), 1);
        let mut stage = Self { peer, now: NOW, effects: Vec::new(), incoming: 1 };
        stage.give(Input::Start);
        let conn = stage.dialled(seed_addr()).expect("a peer dials its seed");
        stage.welcome(conn, seed_addr(), Role::Seed, 0);
        stage.give(Input::Received {
            conn,
            message: Envelope::Base(Message::ToPeer(ToPeer::Granted { request: 1, votes: 1 })),
        });
        let mut numbers: Vec<u16> = (0..members).collect();
        numbers.push(5);
        let record = |number| alive(if number == 5 { millisecond } else { number });
        let records = numbers.into_iter().map(|number| (addr(number), record(number))).collect();
        let list = Message::ToPeer(ToPeer::List { request: 1, records, more: false });
        stage.give(Input::Received { conn, message: list.into() });
        stage
    }

    /// Lets all questions about the data of other members fail.
    fn fail_questions(&mut self) {
        let is_question = |(_, dial): &(&Conn, &Dial)| matches!(dial, Dial::Question { .. });
        while let Some(conn) =
            self.peer.cx.connections.dials().iter().find(is_question).map(|d| *d.0)
        {
            self.give(Input::OpenFailed { conn, error: OpenError::Unreachable.into() });
        }
    }

    /// Ends the wait for tags, so that only other reasons keep the peer from being ready.
    fn skip_tags(&mut self) {
        self.peer.tags.skip_fetch();
    }

    /// Ends the wait for the data of other replicas.
    fn skip_data(&mut self) {
        self.peer.data.skip(&mut self.peer.cx);
    }

    fn give(&mut self, input: Input<PeerCommand>) {
        self.peer.follow_members();
        self.peer.handle(self.now, input, &mut self.effects);
    }

    /// Lets time pass for a process that is awake: one timer after another.
    fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(at) = self.peer.wake_at().filter(|at| *at <= end) {
            self.now = self.now.max(at);
            self.give(Input::Tick);
        }
        self.now = end;
    }

    fn welcome(&mut self, conn: Conn, from: Addr, role: Role, incarnation: Incarnation) {
        let welcome = Welcome { role, from, incarnation, leaving: false, clock: 0, identity: None };
        self.give(Input::Opened { conn, welcome, version: HIGHEST });
    }

    /// A member opens a link.
    fn link(&mut self, number: u16) -> Conn {
        self.incoming += 2;
        let conn = self.incoming;
        // The peer's own attempt to link fails, because the other link exists already.
        for (own, dial) in self.peer.cx.connections.dials() {
            if dial == Dial::Link(addr(number)) {
                let error = refused(Refused::AlreadyLinked, vec![]);
                self.give(Input::OpenFailed { conn: own, error });
            }
        }
        let network = self.peer.cx.config.network.clone();
        let hello = network.hello(Role::Peer, addr(number), 1, Purpose::Link);
        self.give(Input::Incoming { conn, hello, version: HIGHEST });
        conn
    }

    fn dialled(&self, to: Addr) -> Option<Conn> {
        self.opened(|effect_to, purpose| effect_to == to && purpose != Purpose::Ask)
    }

    fn opened(&self, wanted: impl Fn(Addr, Purpose) -> bool) -> Option<Conn> {
        self.effects.iter().rev().find_map(|effect| match effect {
            Effect::Open { conn, to, hello, .. } if wanted(*to, hello.purpose) => Some(*conn),
            _ => None,
        })
    }

    fn probing(&self, number: u16) -> Option<Conn> {
        self.opened(|to, purpose| to == addr(number) && purpose == Purpose::Probe)
    }

    fn sent(&self, wanted: impl Fn(&Message) -> bool) -> usize {
        self.sent_any(|envelope| match envelope {
            Envelope::Base(message) => wanted(message),
            Envelope::Members { message, .. } => wanted(&message.clone().into()),
            _ => false,
        })
    }

    fn sent_any(&self, wanted: impl Fn(&Envelope) -> bool) -> usize {
        let count = |effect: &Effect| match effect {
            Effect::Send { message, .. } if wanted(message) => 1,
            Effect::SendMany { conns, message } if wanted(message) => conns.len(),
            _ => 0,
        };
        self.effects.iter().map(count).sum()
    }

    fn events(&self, wanted: impl Fn(&Event) -> bool) -> usize {
        let event = |effect: &&Effect| matches!(effect, Effect::Log(event) if wanted(event));
        self.effects.iter().filter(event).count()
    }

    fn hear(&mut self, conn: Conn, message: impl Into<Envelope>) {
        self.give(Input::Received { conn, message: message.into() });
    }

    fn gossip(&self, number: u64) -> Gossip {
        let incarnation = self.now.millis();
        let payload = Bytes::from(format!("text {number}"));
        Gossip {
            origin: addr(9),
            life: incarnation,
            number,
            offset: 0,
            age: 0,
            payload,
            signature: None,
            batch: None,
        }
    }
}

fn alive(number: u16) -> Record {
    Record::plain(1, Status::Alive, u64::from(number), vec![0])
}

fn refused(reason: Refused, others: Vec<Addr>) -> OpenFailure {
    OpenError::Refused(Refusal { reason, others }).into()
}

fn suspected(event: &Event) -> bool {
    matches!(event, Event::Suspected { .. })
}

#[test]
fn a_leaving_peer_acknowledges_no_write_that_it_cannot_replicate() {
    let mut stage = Stage::new(5, 3);
    let put = || Request::put("key", Value::new(&serde_json::json!(1)).unwrap());
    let store = |token, request, seen| Input::Command(PeerCommand::store(token, request, seen));
    let mut clock = VersionVector::new();
    clock.raise(&"127.0.0.1:6001@7".into(), 1);
    stage.give(store(1, put(), Some(Seen::of(clock))));
    stage.give(Input::Command(LEAVE));
    stage.give(store(2, put(), None));
    stage.give(store(3, Request::Get("key".into()), None));
    let answered = |effect: &Effect| match effect {
        Effect::Reply(ToHost::Stored { token, reply: Err(error) }) => Some((*token, error.clone())),
        _ => None,
    };
    let answered: Vec<(u64, StoreError)> = stage.effects.iter().filter_map(answered).collect();
    assert_eq!(answered, [(1, StoreError::Stopped), (2, StoreError::Stopped)], "a reader may ask");
}

#[test]
fn a_young_peer_asks_the_oldest_members_once_it_has_waited_for_its_older_neighbours() {
    let mut stage = Stage::joined_in(100, 40, |config| config);
    let question =
        |stage: &Stage| stage.opened(|to, purpose| to == addr(0) && purpose == Purpose::Ask);
    for conn in [30, 31].map(|older| stage.link(older)) {
        let state = PeerState { is_stopping: false, replica: ReplicaState::Fetching };
        stage.hear(conn, Custody::State(state));
    }
    // The wait begins after the second of the initial sync. The turn of the 41st member comes 13 s
    // later.
    stage.pass(Duration::from_millis(13_500));
    assert_eq!(question(&stage), None);
    stage.pass(Duration::from_secs(1));
    let conn = question(&stage).expect("its turn has come");
    stage.effects.clear();
    stage.give(Input::OpenFailed { conn, error: OpenError::TimedOut.into() });
    stage.pass(Duration::from_millis(999));
    assert_eq!(question(&stage), None);
    stage.pass(Duration::from_millis(1));
    assert!(question(&stage).is_some(), "a failed question is repeated");
}

#[test]
fn a_peer_does_not_suspect_on_hearsay() {
    let mut stage = Stage::new(5, 3);
    let conn = stage.link(3);
    stage
        .hear(conn, Message::Detection(Detection::SuspectNotice { peer: addr(4), incarnation: 1 }));
    let probe = stage.probing(4).expect("a probe of its own");
    assert_eq!(stage.events(suspected), 0);
    stage.welcome(probe, addr(4), Role::Peer, 1);
    assert_eq!(stage.events(suspected), 0);
    let refute = |m: &Message| matches!(m, Message::Detection(Detection::Refute { peer, .. }) if *peer == addr(4));
    assert_eq!(stage.sent(refute), 1, "and says what it found");
}

#[test]
fn a_lost_link_is_acted_on_at_once_after_one_fresh_handshake() {
    let mut stage = Stage::new(5, 3);
    let conn = stage.link(4);
    let witness = stage.link(3);
    stage.give(Input::Closed { conn });
    let probe = stage.probing(4).expect("one fresh handshake");
    assert_eq!(stage.events(suspected), 0);
    stage.give(Input::OpenFailed { conn: probe, error: OpenError::Unreachable.into() });
    assert_eq!(stage.events(suspected), 1);
    assert_eq!(
        stage.sent(|m| matches!(m, Message::ToSeed(ToSeed::DeadNode { .. }))),
        0,
        "not on its own word"
    );
    stage.hear(witness, Message::Detection(Detection::Witness { peer: addr(4), incarnation: 1 }));
    let consensus = |e: &Event| matches!(e, Event::PeerLevelConsensus { witnesses, .. } if *witnesses == [addr(3)]);
    assert_eq!(stage.events(consensus), 1);
    assert_eq!(stage.sent(|m| matches!(m, Message::ToSeed(ToSeed::DeadNode { .. }))), 1);
    let text = stage.effects.iter().find_map(|effect| match effect {
        Effect::Log(Event::DeadNodeMessage { text }) => Some(text.clone()),
        _ => None,
    });
    assert_eq!(text.as_deref(), Some("Dead Node:127.0.0.1:6004:1800000000.000000:127.0.0.1"));
}

#[test]
fn a_silent_neighbour_is_suspected_only_after_a_failed_probe() {
    let mut stage = Stage::new(3, 3);
    stage.pass(Duration::from_millis(15_100));
    assert_eq!(stage.events(suspected), 0, "the probes are under way");

    let probes = (0..3).map(|number| stage.probing(number).unwrap());
    for conn in probes.collect::<Vec<_>>() {
        stage.give(Input::OpenFailed { conn, error: OpenError::TimedOut.into() });
    }
    assert_eq!(stage.events(suspected), 3);
}

#[test]
fn a_probe_that_fails_early_does_not_shorten_the_suspect_timeout() {
    let mut stage = Stage::new(1, 1);
    let mut fail_probe_after = |millis| {
        stage.pass(Duration::from_millis(millis));
        let conn = stage.probing(0).unwrap();
        stage.give(Input::OpenFailed { conn, error: OpenError::TimedOut.into() });
        stage.peer.suspects(&addr(0))
    };
    assert!(!fail_probe_after(14_100), "as if there were no route to its host");
    assert!(fail_probe_after(1_000));
}

#[test]
fn in_a_large_network_the_younger_of_two_neighbours_pings() {
    let mut stage = Stage::new(40, 1);
    let older = stage.peer.cx.neighbours.get(&addr(0)).unwrap().conn;
    let (pings, answers) = (stage.link(6), stage.link(7));
    let mut pinged: Vec<Conn> = Vec::new();
    for step in 0..2_000 {
        stage.effects.clear();
        stage.pass(Duration::from_millis(100));
        let now = stage.effects.iter().flat_map(|effect| match effect {
            Effect::Send { conn, message: Envelope::Base(Message::Ping(_)) } => vec![*conn],
            Effect::SendMany { conns, message: Envelope::Base(Message::Ping(_)) } => conns.clone(),
            _ => Vec::new(),
        });
        let now: Vec<Conn> = now.collect();
        let number = stage.now.micros();
        now.iter().for_each(|conn| stage.hear(*conn, Message::Pong(number)));
        pinged.extend(now);
        if step % 50 == 0 {
            stage.hear(pings, Message::Ping(1));
        }
    }
    let [older, answers, pings] =
        [older, answers, pings].map(|conn| pinged.iter().filter(|other| **other == conn).count());
    assert_eq!((older, answers), (40, 20), "in each round; whoever only answers, in every other");
    assert!((1..15).contains(&pings), "for the round trip alone, and not {pings} times");
}

#[test]
fn a_peer_ignores_silence_during_its_own_suspension() {
    let mut stage = Stage::new(3, 3);
    stage.effects.clear();
    // The process was stopped for a minute, so every timer is due at once.
    stage.now = stage.now + Duration::from_secs(60);
    stage.give(Input::Tick);
    assert_eq!(stage.events(suspected), 0);
    assert_eq!(stage.sent(|m| matches!(m, Message::Ping(_))), 3, "a fresh round");
    stage.pass(Duration::from_millis(14_000));
    assert_eq!(stage.events(suspected), 0);
}

#[test]
fn a_suspect_refutes_by_raising_its_incarnation_but_not_for_every_liar() {
    let mut stage = Stage::new(5, 3);
    let (conn, other) = (stage.link(3), stage.link(4));
    let before = stage.peer.incarnation();
    let me = addr(5);
    let notice = || Message::Detection(Detection::SuspectNotice { peer: me, incarnation: before });
    (0..3).for_each(|_| stage.hear(conn, notice()));
    assert_eq!(stage.peer.incarnation(), before, "one accuser has nobody removed");
    let refutes = |m: &Message| matches!(m, Message::Detection(Detection::Refute { .. }));
    assert_eq!(stage.sent(refutes), 3, "and hears each time that it is wrong");
    stage.hear(other, notice());
    assert_eq!(stage.peer.incarnation(), before + 1);
    for incarnation in [before, before + 1, u64::MAX] {
        stage.hear(conn, Message::Detection(Detection::SuspectNotice { peer: me, incarnation }));
    }
    assert_eq!(stage.peer.incarnation(), before + 1);
}

#[test]
fn a_suspect_stays_a_member_while_no_quorum_could_readmit_it() {
    let mut stage = Stage::new(5, 3);
    stage.skip_tags();
    stage.skip_data();
    let links = [stage.link(3), stage.link(4)];
    let (before, me) = (stage.peer.incarnation(), addr(5));
    let seed =
        stage.peer.cx.connections.matching(|session| session == Session::Seed(seed_addr()))[0];
    stage.give(Input::Closed { conn: seed });
    for conn in links {
        let notice = Detection::SuspectNotice { peer: me, incarnation: before };
        stage.hear(conn, Message::Detection(notice));
    }
    assert_eq!(stage.peer.incarnation(), before);
    assert!(stage.peer.is_ready());
}

#[test]
fn a_peer_declared_dead_rejoins_with_a_higher_incarnation() {
    let mut stage = Stage::new(5, 3);
    let before = stage.peer.incarnation();
    let conn =
        stage.peer.cx.connections.matching(|session| session == Session::Seed(seed_addr()))[0];
    let record = Record::plain(before, Status::Dead, 1, vec![0]);
    stage.hear(conn, Message::ToPeer(ToPeer::Update([(addr(5), record)].into())));
    assert_eq!(stage.peer.incarnation(), before + 1);
    let again = |m: &Message| matches!(m, Message::ToSeed(ToSeed::Register { incarnation, .. }) if *incarnation == before + 1);
    assert_eq!(stage.sent(again), 1);
}

#[test]
fn a_full_peer_refers_a_newcomer_to_other_peers() {
    let mut full = Stage::with(5, |config| config.max_links(3));
    (0..4).for_each(|number| {
        full.link(number);
    });
    let named = full.effects.iter().rev().find_map(|effect| match effect {
        Effect::Answer { answer: Response::Base(Answer::Refused(refusal)), .. } => {
            Some(refusal.clone())
        }
        _ => None,
    });
    let named = named.expect("the fourth is refused");
    assert_eq!((named.reason, named.others.len()), (Refused::Full, 3));

    let mut stage = Stage::with(5, |config| config.links(1));
    let (conn, first) = stage
        .effects
        .iter()
        .find_map(|effect| match effect {
            Effect::Open { conn, to, hello, .. } if hello.purpose == Purpose::Link => {
                Some((*conn, *to))
            }
            _ => None,
        })
        .expect("a newcomer links");
    let other = (0..5).map(addr).find(|other| *other != first).unwrap();
    stage.give(Input::OpenFailed { conn, error: refused(Refused::Full, vec![other]) });
    assert!(stage.opened(|to, purpose| to == other && purpose == Purpose::Link).is_some());
}

#[test]
fn a_strangers_suspicion_is_answered_but_not_logged() {
    let mut stage = Stage::new(5, 1);
    let notices = |stage: &Stage| stage.events(|e| matches!(e, Event::SuspectNotice { .. }));
    let refute = |m: &Message| matches!(m, Message::Detection(Detection::Refute { .. }));
    let hello = |stage: &Stage, from| {
        stage.peer.cx.config.network.clone().hello(Role::Peer, addr(from), 1, Purpose::Errand)
    };
    // The sender of a notice, the suspect, whether the notice is answered, and whether it is
    // logged.
    for (from, suspect, answered, told) in
        [(50, 5, true, false), (50, 4, false, false), (3, 5, true, true), (3, 4, false, true)]
    {
        stage.effects.clear();
        let (conn, hello) = (1_001 + 2 * u64::from(from + suspect), hello(&stage, from));
        stage.give(Input::Incoming { conn, hello, version: HIGHEST });
        let notice = Detection::SuspectNotice { peer: addr(suspect), incarnation: 1 };
        stage.hear(conn, Message::Detection(notice));
        let what = format!("{from} says it of {suspect}");
        assert_eq!((stage.sent(refute) > 0, notices(&stage) > 0), (answered, told), "{what}");
    }
}

#[test]
fn links_that_strangers_open_and_break_make_a_peer_dial_few_addresses() {
    let mut stage = Stage::new(5, 1);
    for stranger in 100..300 {
        let conn = stage.link(stranger);
        stage.give(Input::Closed { conn });
    }
    let dials = stage.effects.iter().filter(|effect| {
        matches!(effect, Effect::Open { to, hello, .. }
            if hello.purpose == Purpose::Probe && *to >= addr(100))
    });
    assert_eq!(dials.count(), 16);
    let conn = stage.peer.cx.neighbours.get(&addr(0)).expect("a member is linked").conn;
    stage.give(Input::Closed { conn });
    assert!(stage.probing(0).is_some(), "a member is looked at all the same");
    assert!(stage.probing(299).is_none());
    let conn =
        stage.peer.cx.connections.matching(|session| session == Session::Seed(seed_addr()))[0];
    let record = Record::plain(1, Status::Alive, 1, vec![0]);
    stage.hear(conn, Message::ToPeer(ToPeer::Update([(addr(299), record)].into())));
    assert!(stage.probing(299).is_some(), "a newcomer is looked at once there is news of it");
}

#[test]
fn a_message_is_delivered_once_and_crosses_each_link_once() {
    let mut stage = Stage::new(4, 3);
    let conns: Vec<Conn> = stage.peer.cx.links();
    let gossip = stage.gossip(1);
    for conn in &conns {
        stage.hear(*conn, Message::Broadcast(Broadcast::Gossip(gossip.clone())));
    }
    let delivered =
        stage.effects.iter().filter(|e| matches!(e, Effect::Reply(ToHost::Delivered(_)))).count();
    assert_eq!(delivered, 1);
    let sent = stage.sent(|m| matches!(m, Message::Broadcast(Broadcast::Gossip(_))));
    assert!(sent < conns.len(), "to those that had not brought it: {sent}");
    let want = vec![(crate::proto::message::id::tag(&gossip.origin, gossip.life), vec![(1, 1)])];
    stage.effects.clear();
    for conn in &conns {
        stage.hear(*conn, Message::Broadcast(Broadcast::Want(want.clone())));
        stage.hear(*conn, Message::Broadcast(Broadcast::Want(want.clone())));
    }
    let again = stage.sent(|m| matches!(m, Message::Broadcast(Broadcast::Gossip(_))));
    assert!(sent + again <= conns.len(), "{sent} pushed and {again} sent on request");
}

#[test]
fn a_peer_asks_the_sender_where_to_start_if_the_neighbour_with_the_longer_history_has_nothing() {
    let mut stage = Stage::new(4, 0);
    let (sender, longer) = (stage.link(1), stage.link(2));
    stage.hear(sender, Custody::History(Duration::from_secs(10)));
    // The origin has run for longer than this peer, so its first messages may be gone.
    let gossip = Gossip { life: stage.now.millis() - 60_000, offset: 60_000, ..stage.gossip(5) };
    let tag = crate::proto::message::id::tag(&gossip.origin, gossip.life);
    let is_asked = |stage: &Stage, wanted| {
        let question = Envelope::from(Ordered::AskStart(tag));
        stage.effects.iter().any(|effect| {
            matches!(effect, Effect::Send { conn, message } if *conn == wanted && *message == question)
        })
    };
    let delivered = |stage: &Stage| stage.peer.rumors().deliveries().numbers().end;
    stage.hear(sender, Ordered::Gossip(gossip, VersionVector::new()));
    assert!(is_asked(&stage, longer) && !is_asked(&stage, sender));
    stage.hear(longer, Ordered::Start(tag, u64::MAX));
    assert_eq!((is_asked(&stage, sender), delivered(&stage)), (true, 0));
    stage.hear(sender, Ordered::Start(tag, 5));
    assert_eq!(delivered(&stage), 1);
}

#[test]
fn a_lost_message_before_a_flood_with_unordered_ones_costs_only_one_wait() {
    let mut stage = Stage::new(4, 0);
    let sender = stage.link(1);
    let life = stage.now.millis();

    // They are more than the list keeps of one publisher.
    let last = 20_000;
    let lost = 2;
    for number in (1..=last).filter(|number| *number != lost) {
        let offset = (stage.now.millis() - life).cast_signed();
        let gossip = Gossip { life, offset, ..stage.gossip(number) };
        if number % 100 == 0 {
            stage.hear(sender, Ordered::Unordered(gossip));
            stage.pass(Duration::from_millis(10));
        } else {
            stage.hear(sender, Ordered::Gossip(gossip, VersionVector::new()));
        }
    }

    stage.pass(2 * stage.peer.cx.config.delivery_wait);
    assert_eq!(stage.peer.rumors().deliveries().numbers().end, last - 1);
}

#[test]
fn an_announced_message_is_requested_if_it_does_not_arrive() {
    let mut stage = Stage::new(4, 3);
    let conns: Vec<Conn> = stage.peer.cx.links();
    let gossip = stage.gossip(1);
    let have = vec![(crate::proto::message::id::tag(&gossip.origin, gossip.life), vec![(1, 1)])];
    stage.hear(conns[1], Message::Broadcast(Broadcast::Have(have.clone())));
    let wants = |stage: &Stage| stage.sent(|m| matches!(m, Message::Broadcast(Broadcast::Want(_))));
    assert_eq!(wants(&stage), 0, "it may be on its way");
    stage.pass(Duration::from_secs(1));
    assert_eq!(wants(&stage), 1);
    stage.hear(conns[1], Message::Broadcast(Broadcast::Gossip(gossip)));
    stage.pass(Duration::from_secs(5));
    assert_eq!(wants(&stage), 1, "once it is here nobody is asked again");
}

#[test]
fn the_tree_runs_to_the_oldest_neighbour() {
    let mut stage = Stage::new(4, 3);
    let conn = |stage: &Stage, number| stage.peer.cx.neighbours.get(&addr(number)).unwrap().conn;
    stage.pass(Duration::from_millis(10));
    // Both other neighbours have pruned this peer, as the ends of lazy links do.
    for number in [1, 2] {
        let conn = conn(&stage, number);
        stage.hear(conn, Message::Broadcast(Broadcast::Prune));
    }
    stage.effects.clear();
    let token = 1;
    let payload = Bytes::from_static(b"mine");
    stage.give(Input::Command(PeerCommand::Publish { token, payload: payload.clone() }));
    let pushed = |stage: &Stage, to: Conn| {
        stage.effects.iter().any(|effect| {
            matches!(effect, Effect::Send { conn, message: Envelope::Base(Message::Broadcast(Broadcast::Gossip(_))) } if *conn == to)
        })
    };
    assert!(pushed(&stage, conn(&stage, 0)), "the parent gets it pushed");
    // The parent is lost: the next oldest neighbour is grafted at once, and gets the next message.
    let (lost, next) = (conn(&stage, 0), conn(&stage, 1));
    stage.effects.clear();
    stage.give(Input::Closed { conn: lost });
    let graft =
        Effect::Send { conn: next, message: Envelope::Base(Message::Broadcast(Broadcast::Graft)) };
    assert!(stage.effects.contains(&graft), "{:?}", stage.effects);
    stage.give(Input::Command(PeerCommand::Publish { token, payload }));
    assert!(pushed(&stage, next));
}

#[test]
fn younger_neighbours_get_the_path_to_the_root_and_delayed_updates() {
    let mut stage = Stage::new(8, 3);
    let told = |stage: &mut Stage| {
        let told = stage.effects.drain(..).filter_map(|effect| match effect {
            Effect::Send {
                conn,
                message: Envelope::Base(Message::Broadcast(Broadcast::Distance(micros))),
            } => Some((conn, micros)),
            _ => None,
        });
        told.collect::<Vec<_>>()
    };
    let second = Duration::from_secs(1);
    let older = stage.peer.cx.neighbours.keys().copied().min().unwrap();
    let parent = stage.peer.cx.neighbours.get(&older).unwrap().conn;
    let younger = stage.link(7);
    assert_eq!(told(&mut stage), [], "it knows no way");
    let says = |micros| Message::Broadcast(Broadcast::Distance(Some(micros)));
    stage.hear(parent, says(1_000));
    let way = |beyond: u64| Some(beyond + 35_000);
    assert_eq!(told(&mut stage), [(younger, way(1_000))]);
    stage.hear(parent, says(3_000));
    stage.pass(second * 2);
    assert_eq!(told(&mut stage), [], "a trifle");
    stage.hear(parent, says(12_000));
    assert_eq!(told(&mut stage), []);
    stage.hear(parent, says(11_000));
    stage.pass(second);
    assert_eq!(told(&mut stage), [(younger, way(11_000))]);
}

#[test]
fn a_hub_of_a_large_network_notifies_only_some_neighbours_of_a_suspect() {
    for (members, told) in [(14, 10), (40, 3)] {
        let mut stage = Stage::new(members, 3);
        (6..members).for_each(|number| _ = stage.link(number));
        let conn = stage.peer.cx.neighbours.get(&addr(0)).unwrap().conn;
        stage.give(Input::Closed { conn });
        // With many neighbours, each of them probes after a random delay.
        let turns = (0..100).find_map(|_| {
            stage.pass(Duration::from_millis(50));
            stage.probing(0)
        });
        let probe = turns.expect("a probe of its own");
        stage.effects.clear();
        stage.give(Input::OpenFailed { conn: probe, error: OpenError::Unreachable.into() });
        let notice = |m: &Message| matches!(m, Message::Detection(Detection::SuspectNotice { .. }));
        assert_eq!(stage.sent(notice), told, "of {members} members");
    }
}

#[test]
fn a_witness_in_a_large_network_delays_its_own_report() {
    let mut stage = Stage::new(40, 3);
    let conn = stage.peer.cx.neighbours.get(&addr(0)).unwrap().conn;
    let notice = Detection::SuspectNotice { peer: addr(20), incarnation: 1 };
    stage.hear(conn, notice);
    let probe = stage.probing(20).expect("a probe of its own");
    stage.give(Input::OpenFailed { conn: probe, error: OpenError::Unreachable.into() });
    assert_eq!(stage.sent(|m| matches!(m, Message::Detection(Detection::Witness { .. }))), 1);
    let reports = |stage: &mut Stage, seconds: u64| {
        let mut effects = Vec::new();
        for _ in 0..seconds {
            stage.effects.clear();
            stage.pass(Duration::from_secs(1));
            if let Some(conn) = stage.probing(20) {
                stage.give(Input::OpenFailed { conn, error: OpenError::Unreachable.into() });
            }
            effects.append(&mut stage.effects);
        }
        stage.effects = effects;
        let is_report = |event: &Event| matches!(event, Event::DeadNodeMessage { text } if text.contains(":6020:"));
        stage.events(is_report)
    };
    assert_eq!(reports(&mut stage, 20), 0);
    assert_eq!(reports(&mut stage, 20), 1, "whoever asked may be dead");
}

/// Returns a link to peer 0 over which a comparison has started, and the number of its question.
fn compared(stage: &mut Stage) -> (Conn, u64) {
    let conn = stage.peer.cx.neighbours.get(&addr(0)).unwrap().conn;
    stage.hear(
        conn,
        Message::AntiEntropy(AntiEntropy::Digest {
            round: 1,
            count: 7,
            digest: [9; 32],
            fresh: true,
        }),
    );
    let asked = stage.effects.iter().rev().find_map(|effect| match effect {
        Effect::Send {
            message: Envelope::Base(Message::AntiEntropy(AntiEntropy::Ranges(ranges))),
            ..
        } => Some(ranges.round),
        _ => None,
    });
    (conn, asked.expect("digests differ"))
}

fn ranges(to: u64, parts: crate::proto::message::Parts) -> Message {
    let (round, salt, floor) = (2, [1; 8], 0);
    Message::AntiEntropy(AntiEntropy::Ranges(Box::new(crate::proto::message::Ranges {
        to,
        round,
        salt,
        floor,
        parts,
    })))
}

#[test]
fn an_invalid_comparison_only_closes_the_link() {
    use crate::proto::message::{Parts, Prefix};
    let deep = Prefix::new(Prefix::DEEPEST, 0).unwrap();
    let absurd = [
        Parts { splits: vec![(deep, [[1; 6]; 16])], ..Parts::default() },
        Parts { lists: vec![(Prefix::ALL, vec![]), (Prefix::ALL, vec![])], ..Parts::default() },
        Parts { wants: vec![(Prefix::ALL, vec![[1; 6]; 40_000])], ..Parts::default() },
    ];
    for parts in absurd {
        let mut stage = Stage::new(5, 3);
        let (conn, asked) = compared(&mut stage);
        stage.hear(conn, ranges(asked, parts.clone()));
        assert!(stage.effects.contains(&Effect::Close { conn }), "{parts:?}");
        assert!(!stage.peer.cx.neighbours.contains_key(&addr(0)));
        assert_eq!(stage.peer.cx.neighbours.len(), 2, "the others stay");
    }
    let mut stage = Stage::new(5, 3);
    let conn = stage.peer.cx.neighbours.get(&addr(0)).unwrap().conn;
    let digest = Message::AntiEntropy(AntiEntropy::Digest {
        round: 1,
        count: u64::MAX,
        digest: [9; 32],
        fresh: false,
    });
    stage.hear(conn, digest);
    assert!(stage.effects.contains(&Effect::Close { conn }), "nobody holds so many");
}

#[test]
fn a_connection_for_one_comparison_carries_no_store_messages() {
    let mut stage = Stage::new(4, 1);
    stage.give(Input::Persisted { batch: 1 });
    let of_store = |message: &Message| matches!(message, Message::StoreSync(_));
    let from = addr(3);
    let hello = Network::new("test", [seed_addr()]).hello(Role::Peer, from, 1, Purpose::Sync);
    stage.give(Input::Incoming { conn: 101, hello, version: HIGHEST });
    stage.give(Input::Congested { conn: 101 });
    stage.give(Input::Relieved { conn: 101 });
    assert_eq!(stage.sent(of_store), 0, "whoever is at the other end would close it for that");
    // After congestion, the neighbour gets a digest of what it may have missed.
    let conn = stage.link(1);
    stage.effects.clear();
    stage.give(Input::Congested { conn });
    stage.give(Input::Relieved { conn });
    assert_eq!(stage.sent(of_store), 1);
}

#[test]
fn an_unsolicited_answer_is_ignored() {
    let mut stage = Stage::new(5, 3);
    let (conn, asked) = compared(&mut stage);
    let nothing = crate::proto::message::Parts {
        lists: vec![(crate::proto::message::Prefix::ALL, vec![])],
        ..Default::default()
    };
    stage
        .give(Input::Command(PeerCommand::Publish { token: 1, payload: Bytes::from_static(b"a") }));
    stage.effects.clear();
    for to in [0, asked + 1, u64::MAX] {
        stage.hear(conn, ranges(to, nothing.clone()));
    }
    assert!(stage.effects.is_empty(), "{:?}", stage.effects);
}
