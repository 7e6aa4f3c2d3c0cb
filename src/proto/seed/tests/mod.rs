//! Tests of the seed machine, one input at a time.

mod clusters;
mod crowds;
pub(in super::super) mod fixture;
mod identities;
mod reconfiguration;
mod refusals;
mod updates;

use std::sync::Arc;
use std::time::Duration;

use super::hash_tree::HashTree;
use super::seed_connections::SeedSession;
use super::*;
use crate::proto::base::address::Incarnation;
use crate::proto::base::limits::Limit;
use crate::proto::base::protocol_version::HIGHEST;
use crate::proto::machine::commands::SeedCommand;
use crate::proto::machine::event::Event;
use crate::proto::machine::network::Network;
use crate::proto::machine::{Conn, OpenError};
use crate::proto::membership::change::{CastVote, Change, ChangeKind, Decision};
use crate::proto::membership::registry::{Record, Registry, Status};
use crate::proto::message::seed::Rejection;
use crate::proto::message::{
    Council, Envelope, Hello, Message, Purpose, Reconfiguration, Records, Role, ToPeer, ToSeed,
    Welcome,
};

type Effect = EffectOf<SeedMachine>;

const NOW: Time = Time::from_millis(1_800_000_000_000);

fn seed_addr(number: u16) -> Addr {
    ([127, 0, 0, 1], 5000 + number).into()
}

fn peer_addr(number: u16) -> Addr {
    ([127, 0, 0, 1], 6000 + number).into()
}

/// Runs seed 0 of `n`. The test takes the part of the other seeds and of the peers.
struct Stage {
    seed: SeedMachine,
    now: Time,
    effects: Vec<Effect>,
    next: Conn,
}

impl Stage {
    fn new(n: u16) -> Self {
        let mut stage = Self::fresh(n);
        for number in 1..n {
            stage.receive_summary(number, &Registry::new(), BootstrapStage::Voting);
        }
        assert!(stage.seed.is_voting(), "it has read all others, who know nothing");
        stage.effects.clear();
        stage
    }

    /// A seed with an empty disk. All other seeds are connected, in both directions.
    fn fresh(n: u16) -> Self {
        let network = Network::new("test", (0..n).map(seed_addr));
        let seed = SeedMachine::new(SeedConfig::new(seed_addr(0), network), 1);
        let mut stage = Self { seed, now: NOW, effects: Vec::new(), next: 1 };
        stage.give(Input::Start);
        (1..n).for_each(|number| stage.connect(number));
        stage
    }

    fn connect(&mut self, number: u16) {
        let addr = seed_addr(number);
        let conn = self.dialled(addr).expect("a seed dials the others at start");
        let welcome = Welcome {
            role: Role::Seed,
            from: addr,
            incarnation: 0,
            leaving: false,
            clock: 0,
            identity: None,
        };
        self.give(Input::Opened { conn, welcome, version: HIGHEST });
        self.call(addr, Role::Seed, Purpose::Council);
        let first = vec![self.seed.electorate.list().clone()];
        self.receive(conn, Message::Reconfiguration(Reconfiguration::InForce(first)));
    }

    /// Hands the seed an input. Its writes are durable at once.
    fn give(&mut self, input: Input<SeedCommand>) {
        let before = self.effects.len();
        self.seed.handle(self.now, input, &mut self.effects);
        let batches: Vec<u64> = self.effects[before..]
            .iter()
            .filter_map(|effect| match effect {
                Effect::Persist { batch, .. } => Some(*batch),
                _ => None,
            })
            .collect();
        for batch in batches {
            self.give(Input::Persisted { batch });
        }
    }

    fn pass(&mut self, time: Duration) {
        self.now = self.now + time;
        self.give(Input::Tick);
    }

    /// Seed `number` reports the summary of this registry as its own.
    fn receive_summary(&mut self, number: u16, registry: &Registry, stage: BootstrapStage) {
        let conn = self.conn_to(number);
        let (count, digest) = (registry.len() as u64, tree_of(registry).root(registry));
        self.receive(
            conn,
            Message::Council(Council::Compare {
                count,
                digest,
                standing: stage,
                founders: Vec::new(),
                list: 1,
            }),
        );
    }

    fn receive(&mut self, conn: Conn, message: Message) {
        self.give(Input::Received { conn, message: message.into() });
    }

    fn call(&mut self, from: Addr, role: Role, purpose: Purpose) -> Conn {
        self.next += 2;
        let conn = self.next;
        let hello = self.seed.electorate.network().hello(role, from, 1, purpose);
        self.give(Input::Incoming { conn, hello, version: HIGHEST });
        conn
    }

    fn dialled(&self, addr: Addr) -> Option<Conn> {
        self.effects.iter().rev().find_map(|effect| match effect {
            Effect::Open { conn, to, .. } if *to == addr => Some(*conn),
            _ => None,
        })
    }

    /// The connection that seed 0 has opened to another seed. Only its messages count.
    fn conn_to(&self, number: u16) -> Conn {
        let addr = seed_addr(number);
        let is_line =
            |conn: &Conn| self.seed.connections.session(*conn) == Some(SeedSession::ToSeed(addr));
        (0..1_000).find(is_line).expect("connected")
    }

    fn sent(&self, wanted: impl Fn(&Message) -> bool) -> usize {
        self.effects
            .iter()
            .filter(|effect| match effect {
                Effect::Send { message: Envelope::Base(message), .. }
                | Effect::SendMany { message: Envelope::Base(message), .. } => wanted(message),
                _ => false,
            })
            .count()
    }

    fn events(&self, wanted: impl Fn(&Event) -> bool) -> usize {
        let event = |effect: &&Effect| matches!(effect, Effect::Log(event) if wanted(event));
        self.effects.iter().filter(event).count()
    }

    /// Ends the probe of a peer that is under way.
    fn probe(&mut self, peer: Addr, result: Result<(Incarnation, bool), OpenError>) {
        let conn = self.dialled(peer).expect("the seed probes by itself");
        self.give(match result {
            Ok((incarnation, leaving)) => {
                let welcome = Welcome {
                    role: Role::Peer,
                    from: peer,
                    incarnation,
                    leaving,
                    clock: 0,
                    identity: None,
                };
                Input::Opened { conn, welcome, version: HIGHEST }
            }
            Err(error) => Input::OpenFailed { conn, error: error.into() },
        });
    }

    fn vote(&mut self, number: u16, accept: bool) {
        let ballot = self.seed.parts.proposals.counts().0;
        let conn = self.conn_to(number);
        let (reason, signature) = ("test".to_owned(), None);
        let message = Message::Council(Council::Vote {
            ballot,
            accept,
            reason,
            known: 0,
            signature,
            list: 1,
        });
        self.give(Input::Received { conn, message: message.into() });
    }

    fn member(&mut self, number: u16) {
        let voters = vec![0, 1];
        let record = Record::plain(1, Status::Alive, 1, voters);
        let conn = self.conn_to(1);
        let peer = peer_addr(number);
        let message = Message::Council(Council::Commit {
            ballot: 999,
            peer,
            record,
            decision: Box::new(decision(peer)),
        });
        self.give(Input::Received { conn, message: message.into() });
        self.effects.clear();
    }

    fn report(&mut self, reporter: u16, dead: u16) -> Conn {
        let conn = self.call(peer_addr(reporter), Role::Peer, Purpose::Membership);
        let peer = peer_addr(dead);
        let message = Message::ToSeed(ToSeed::DeadNode {
            peer,
            incarnation: 1,
            text: "Dead Node".to_owned(),
        });
        self.give(Input::Received { conn, message: message.into() });
        conn
    }

    fn status(&self, number: u16) -> Option<Status> {
        self.seed.registry().get(&peer_addr(number)).map(|record| record.status)
    }
}

fn tree_of(registry: &Registry) -> HashTree {
    let mut tree = HashTree::default();
    registry.iter().for_each(|(peer, _)| tree.record_changed(registry, peer));
    tree
}

fn commit(ballot: u64, record: Record) -> Message {
    let peer = peer_addr(0);
    Message::Council(Council::Commit { ballot, peer, record, decision: Box::new(decision(peer)) })
}

fn decision(peer: Addr) -> Decision {
    let kind = ChangeKind::Join;
    let change =
        Change { kind, peer, incarnation: 1, at: 1, reporters: Vec::new(), identity: None };
    let vote = CastVote { seed: seed_addr(1), accept: true, reason: "test".to_owned() };
    let proposer = seed_addr(1);
    Decision { change, proposer, decided: 2, votes: vec![vote], committed: true }
}

fn register(stage: &mut Stage) -> Conn {
    let conn = stage.call(peer_addr(0), Role::Peer, Purpose::Membership);
    let message = Message::ToSeed(ToSeed::Register { request: 7, incarnation: 9 });
    stage.give(Input::Received { conn, message: message.into() });
    conn
}

#[test]
fn a_join_needs_a_dial_back_a_quorum_and_durability_at_a_quorum() {
    let mut stage = Stage::new(3);
    register(&mut stage);
    assert_eq!(
        stage.sent(|m| matches!(m, Message::Council(Council::Propose { .. }))),
        1,
        "to all at once"
    );
    stage.vote(1, true);
    assert_eq!(stage.status(0), None, "its own vote is not cast yet: one of three is no quorum");
    stage.probe(peer_addr(0), Ok((9, false)));
    assert_eq!(stage.status(0), Some(Status::Alive));
    let granted =
        |m: &Message| matches!(m, Message::ToPeer(ToPeer::Granted { request: 7, votes: 2 }));
    assert_eq!(stage.sent(granted), 0, "durable at one seed only");
    let ballot = stage.seed.parts.proposals.counts().0;
    let conn = stage.conn_to(2);
    stage.give(Input::Received {
        conn,
        message: Envelope::Base(Message::Council(Council::Committed { ballot, list: 1 })),
    });
    assert_eq!(stage.sent(granted), 1, "durable at two of three");
    let committed = |e: &Event| matches!(e, Event::RegistrationCommitted { votes: 2, of: 3, .. });
    assert_eq!(stage.events(committed), 1);
}

#[test]
fn a_join_is_rejected_if_the_probe_finds_another_incarnation() {
    let mut stage = Stage::new(1);
    register(&mut stage);
    stage.probe(peer_addr(0), Ok((8, false)));
    assert_eq!(stage.status(0), None);
    assert_eq!(stage.sent(|m| matches!(m, Message::ToPeer(ToPeer::Denied { request: 7, .. }))), 1);
}

#[test]
fn a_denial_without_a_quorum_names_the_silent_seeds_within_a_second() {
    let network = Network::new("test", (0..3).map(seed_addr));
    let seed = SeedMachine::new(SeedConfig::new(seed_addr(0), network), 1);
    let mut stage = Stage { seed, now: NOW, effects: Vec::new(), next: 1 };
    stage.give(Input::Start);
    register(&mut stage);
    stage.pass(Duration::from_millis(500));
    stage.pass(Duration::from_millis(499));
    let told = |m: &Message| match m {
        Message::ToPeer(ToPeer::Denied { reason, .. }) => {
            reason.contains("1 of 3 seeds answered, 2 accepts needed")
                && reason.contains("127.0.0.1:5001,127.0.0.1:5002")
        }
        _ => false,
    };
    assert_eq!(stage.sent(told), 1, "{:?}", stage.effects);
}

#[test]
fn reports_never_remove_a_peer_that_answers() {
    let mut stage = Stage::new(3);
    (0..4).for_each(|number| stage.member(number));
    for reporter in 1..4 {
        stage.report(reporter, 0);
    }
    // The peer answers this seed's probe, so this seed rejects the change. With a second rejection
    // the death is voted down.
    stage.probe(peer_addr(0), Ok((1, false)));
    let no = |e: &Event| matches!(e, Event::Vote { accept: false, .. });
    assert_eq!(stage.events(no), 1, "its own vote is no");
    stage.vote(1, false);
    assert_eq!(stage.status(0), Some(Status::Alive));
    assert_eq!(stage.events(|e| matches!(e, Event::DeadNodeRejected { .. })), 1);
}

#[test]
fn only_the_proposer_of_a_ballot_can_report_its_rejection() {
    let mut stage = Stage::new(3);
    let mut reported = |by: u16, committed| {
        let decision = Decision { proposer: seed_addr(1), committed, ..decision(peer_addr(0)) };
        let rejection = Rejection { decision, reason: "ü".repeat(100_000) };
        let conn = stage.conn_to(by);
        stage.give(Input::Received { conn, message: Envelope::Rejection(Box::new(rejection)) });
        stage.seed.history(&peer_addr(0)).map(|outcome| outcome.reason.unwrap().len()).sum()
    };

    let kept_bytes: [usize; 3] = [reported(2, false), reported(1, true), reported(1, false)];
    assert_eq!(kept_bytes, [0, 0, 2_048]);
}

#[test]
fn a_death_needs_two_registered_reporters_and_the_own_failed_probe() {
    let mut stage = Stage::new(3);
    (0..3).for_each(|number| stage.member(number));
    stage.report(1, 0);
    stage.report(1, 0);
    stage.report(9, 0);
    assert!(stage.dialled(peer_addr(0)).is_none(), "one reporter, twice, and a stranger");
    stage.report(2, 0);
    stage.vote(1, true);
    assert_eq!(stage.status(0), Some(Status::Alive), "one accept of three");
    stage.probe(peer_addr(0), Err(OpenError::Unreachable));
    assert_eq!(stage.status(0), Some(Status::Dead));
}

#[test]
fn a_seed_that_cannot_probe_does_not_accept() {
    let mut stage = Stage::new(3);
    (0..3).for_each(|number| stage.member(number));
    stage.report(1, 0);
    stage.report(2, 0);
    stage.vote(1, true);
    // The seed has no descriptors left, which proves nothing about the peer.
    stage.probe(peer_addr(0), Err(OpenError::Local));
    assert_eq!(stage.events(|e| matches!(e, Event::Vote { accept: false, .. })), 1);
    assert_eq!(stage.status(0), Some(Status::Alive));
}

#[test]
fn an_incarnation_far_in_the_future_cannot_block_an_address() {
    let mut stage = Stage::new(1);
    let conn = stage.call(peer_addr(0), Role::Peer, Purpose::Membership);
    let message = Message::ToSeed(ToSeed::Register { request: 7, incarnation: u64::MAX });
    stage.give(Input::Received { conn, message: message.into() });
    assert_eq!(stage.sent(|m| matches!(m, Message::ToPeer(ToPeer::Denied { request: 7, .. }))), 1);
    assert_eq!(stage.status(0), None);
}

#[test]
fn one_reporter_is_enough_if_it_is_the_only_other_member() {
    let mut stage = Stage::new(1);
    (0..3).for_each(|number| {
        let voters = vec![0];
        let record = Record::plain(1, Status::Alive, 1, voters);
        stage.seed.registry.registry_mut().merge(peer_addr(number), record);
    });
    // Two of three members are dead. The third one reports both, and there is no second reporter.
    stage.report(2, 0);
    assert!(stage.dialled(peer_addr(0)).is_none(), "peer 1 could report too");
    stage.report(2, 1);
    stage.probe(peer_addr(0), Err(OpenError::TimedOut));
    stage.probe(peer_addr(1), Err(OpenError::TimedOut));
    // Two reported members are too few to suggest a network fault, so one probe of each decides.
    assert_eq!((stage.status(0), stage.status(1)), (Some(Status::Dead), Some(Status::Dead)));
}

#[test]
fn a_leave_is_accepted_only_from_the_peer_itself() {
    let mut stage = Stage::new(1);
    let record = Record::plain(1, Status::Alive, 1, vec![0]);
    stage.seed.registry.registry_mut().merge(peer_addr(0), record);
    let conn = stage.call(peer_addr(0), Role::Peer, Purpose::Membership);
    let leave = Message::ToSeed(ToSeed::Leave { request: 1, incarnation: 1 });
    stage.give(Input::Received { conn, message: leave.clone().into() });
    stage.probe(peer_addr(0), Ok((1, false)));
    assert_eq!(stage.status(0), Some(Status::Alive), "who answers there is not leaving");
    stage.give(Input::Received { conn, message: leave.into() });
    stage.probe(peer_addr(0), Ok((1, true)));
    assert_eq!(stage.status(0), Some(Status::Left));
}

#[test]
fn votes_and_commits_of_impostors_are_refused() {
    let record = Record::plain(1, Status::Dead, 1, vec![0, 1]);
    let forged = [
        Message::Council(Council::Vote {
            ballot: 1,
            accept: true,
            reason: String::new(),
            known: 0,
            signature: None,
            list: 1,
        }),
        commit(1, record.clone()),
        Message::Council(Council::Records {
            records: vec![(peer_addr(0), record)],
            wanted: Vec::new(),
            done: None,
        }),
    ];
    for message in forged {
        let mut stage = Stage::new(3);
        stage.member(0);
        register(&mut stage);
        stage.effects.clear();
        // An impostor connects as seed 1. The seed answers, and ignores all of its messages.
        let conn = stage.call(seed_addr(1), Role::Seed, Purpose::Council);
        stage.give(Input::Received { conn, message: message.into() });
        assert_eq!(stage.status(0), Some(Status::Alive));
        let closed = |effect: &Effect| *effect == Effect::Close { conn };
        assert!(stage.effects.iter().any(closed), "and it is hung up on");
    }
}

#[test]
fn a_commit_that_names_no_quorum_of_distinct_seeds_is_refused() {
    for voters in [vec![0], vec![1, 1], vec![0, 7], vec![2, 1], vec![]] {
        let mut stage = Stage::new(3);
        let conn = stage.conn_to(1);
        let record = Record::plain(1, Status::Alive, 1, voters);
        let message = commit(1, record.clone());
        stage.give(Input::Received { conn, message: message.into() });
        assert_eq!(stage.status(0), None, "{record:?}");
        let refused = |e: &Event| matches!(e, Event::Note { what: "commit refused", .. });
        assert_eq!(stage.events(refused), 1);
    }
}

#[test]
fn a_transition_is_logged_once_even_if_several_seeds_propose_it() {
    let mut stage = Stage::new(3);
    register(&mut stage);
    let record = Record::plain(9, Status::Alive, 1, vec![1, 2]);
    for number in [1, 2] {
        let conn = stage.conn_to(number);
        let message = commit(5, record.clone());
        stage.give(Input::Received { conn, message: message.into() });
    }
    assert_eq!(stage.events(|e| matches!(e, Event::RegistrationCommitted { .. })), 1);
    let granted = |m: &Message| matches!(m, Message::ToPeer(ToPeer::Granted { request: 7, .. }));
    assert_eq!(stage.sent(granted), 1, "whoever asked here has what it wants");
    assert_eq!(
        stage.sent(|m| matches!(m, Message::Council(Council::Committed { ballot: 5, .. }))),
        2
    );
    stage.probe(peer_addr(0), Ok((9, false)));
    assert_eq!(stage.events(|e| matches!(e, Event::RegistrationRejected { .. })), 0);
}

/// Another seed proposes deaths that it has found itself, so no peer has to report them.
fn accuse(stage: &mut Stage, numbers: std::ops::Range<u16>) {
    let conn = stage.conn_to(1);
    for number in numbers {
        let change = Change {
            kind: ChangeKind::Dead,
            peer: peer_addr(number),
            incarnation: 1,
            at: 3,
            reporters: vec![seed_addr(1)],
            identity: None,
        };
        stage.receive(
            conn,
            Message::Council(Council::Propose { ballot: 100 + u64::from(number), change, list: 1 }),
        );
        stage.probe(peer_addr(number), Err(OpenError::TimedOut));
    }
}

fn accepts(message: &Message) -> bool {
    matches!(message, Message::Council(Council::Vote { accept: true, .. }))
}

#[test]
fn in_a_wave_each_death_is_confirmed_by_a_second_probe() {
    let mut stage = Stage::new(3);
    (0..9).for_each(|number| stage.member(number));
    accuse(&mut stage, 0..3);
    assert_eq!(stage.sent(accepts), 3, "a third of the members may die at once");
    accuse(&mut stage, 3..5);
    assert_eq!(stage.sent(accepts), 3, "more is a wave: one probe is not enough");
    stage.effects.clear();
    stage.pass(Duration::from_secs(1));
    stage.probe(peer_addr(3), Ok((1, false)));
    stage.probe(peer_addr(4), Err(OpenError::TimedOut));
    assert_eq!(stage.sent(accepts), 1, "only whoever does not answer the second one");
    let refuses = |m: &Message| {
        matches!(m, Message::Council(Council::Vote { accept: false, ballot: 103, .. }))
    };
    assert_eq!(stage.sent(refuses), 1);
}

#[test]
fn a_report_about_a_stranger_is_answered_and_logged() {
    let mut stage = Stage::new(3);
    stage.member(0);
    stage.report(0, 7);
    let answer = |m: &Message| matches!(m, Message::ToPeer(ToPeer::NoMember { peer }) if *peer == peer_addr(7));
    assert_eq!(stage.sent(answer), 1);
    let noted = |e: &Event| matches!(e, Event::Note { what: "dead-node report refused", .. });
    assert_eq!(stage.events(noted), 1);
}

#[test]
fn two_crashes_in_a_small_network_are_no_wave() {
    let mut stage = Stage::new(3);
    (0..4).for_each(|number| stage.member(number));
    accuse(&mut stage, 0..2);
    assert_eq!(stage.sent(accepts), 2, "each is judged by one look");
}

#[test]
fn in_a_wave_a_refused_connection_is_probed_twice_without_a_pause() {
    let mut stage = Stage::new(3);
    (0..6).for_each(|number| stage.member(number));
    accuse(&mut stage, 0..2);
    let (kind, peer, incarnation) = (ChangeKind::Dead, peer_addr(2), 1);
    let change =
        Change { kind, peer, incarnation, at: 3, reporters: vec![seed_addr(1)], identity: None };
    stage.effects.clear();
    let conn = stage.conn_to(1);
    stage.receive(conn, Message::Council(Council::Propose { ballot: 104, change, list: 1 }));
    stage.probe(peer_addr(2), Err(OpenError::Unreachable));
    assert_eq!(stage.sent(accepts), 0, "a wave");
    stage.probe(peer_addr(2), Err(OpenError::Unreachable));
    assert_eq!(stage.sent(accepts), 1, "and no second has passed");
}

#[test]
fn a_peer_that_accuses_all_members_fills_no_table() {
    let mut stage = Stage::new(3);
    (0..400).for_each(|number| stage.member(number));
    (0..399).for_each(|number| {
        stage.report(399, number);
    });
    assert_eq!(stage.seed.parts.deaths.counts().0, 256);
    let dropped = |e: &Event| matches!(e, Event::OverLimit { limit: Limit::Reports, .. });
    assert_eq!(stage.events(dropped), 399 - 256, "what is dropped is said");
    stage.pass(Duration::from_secs(61));
    assert_eq!(stage.seed.parts.deaths.counts(), (0, 0));
}

#[test]
fn a_seed_with_an_empty_disk_votes_only_after_reading_enough_others() {
    let mut stage = Stage::fresh(5);
    stage.receive_summary(1, &Registry::new(), BootstrapStage::Voting);
    stage.receive_summary(2, &Registry::new(), BootstrapStage::Voting);
    stage.receive_summary(3, &Registry::new(), BootstrapStage::Fresh);
    assert_eq!(
        stage.seed.stage(),
        BootstrapStage::Fresh,
        "two that know; three of five are needed"
    );
    register(&mut stage);
    assert!(stage.dialled(peer_addr(0)).is_none(), "it does not even look");
    let refuses = |m: &Message| matches!(m, Message::Council(Council::Vote { .. }));
    stage.receive_summary(4, &Registry::new(), BootstrapStage::Voting);
    assert_eq!(stage.seed.stage(), BootstrapStage::Voting);
    stage.probe(peer_addr(0), Ok((9, false)));
    assert_eq!(stage.sent(refuses), 0, "what waited is judged now");
    assert_eq!(stage.seed.parts.proposals.counts().1, 1);
}

#[test]
fn a_committed_registration_is_granted_by_a_seed_that_did_not_vote_yet_when_asked() {
    let mut stage = Stage::fresh(3);
    stage.receive(stage.conn_to(1), commit(5, Record::plain(9, Status::Alive, 1, vec![1, 2])));
    assert_eq!(stage.status(0), Some(Status::Alive));
    register(&mut stage);
    let granted = |m: &Message| matches!(m, Message::ToPeer(ToPeer::Granted { request: 7, .. }));
    assert_eq!(stage.sent(granted), 0, "it does not vote yet");
    // The others have the record, so they send no vote.
    let registry = stage.seed.registry().clone();
    for number in [1, 2] {
        stage.receive_summary(number, &registry, BootstrapStage::Voting);
    }
    let ballot = stage.seed.parts.proposals.counts().0;
    stage.receive(stage.conn_to(1), Message::Council(Council::Committed { ballot, list: 1 }));
    assert_eq!((stage.sent(granted), stage.seed.parts.proposals.counts().1), (1, 0));
}

#[test]
fn an_even_number_of_seeds_causes_a_warning() {
    for (n, expected) in [(1, 0), (2, 1), (3, 0), (4, 1)] {
        let network = Network::new("test", (0..n).map(seed_addr));
        let seed = SeedMachine::new(SeedConfig::new(seed_addr(0), network), 1);
        let mut stage = Stage { seed, now: NOW, effects: Vec::new(), next: 1 };
        stage.give(Input::Start);
        let warned = |e: &Event| matches!(e, Event::Note { what: "even number of seeds", .. });
        assert_eq!(stage.events(warned), expected, "{n} seeds");
    }
}

/// The member lists that were sent, with the connection of each.
fn lists(stage: &Stage) -> Vec<(Conn, Records)> {
    let list = |effect: &Effect| match effect {
        Effect::Send {
            conn,
            message: Envelope::Base(Message::ToPeer(ToPeer::List { records, .. })),
        } => Some((*conn, Arc::clone(records))),
        _ => None,
    };
    stage.effects.iter().filter_map(list).collect()
}
