//! Membership with three seeds. The tests act as the seeds.

use std::collections::BTreeMap;

use crate::proto::machine::commands::{AboutSeeds, ToHost};
use crate::proto::message::{Detection, Envelope, Message, ToPeer, ToSeed};

use super::connections::MAX_SHORT_SESSION;
use super::*;
use crate::proto::machine::RequestId;
use crate::proto::machine::claims::{ClaimCommand, ClaimRequest, ClaimTerm, DataWait};
use crate::proto::machine::commands::{ConfiguredSeeds, MemberEvent};
use crate::proto::membership::seed_list::SeedList;
use crate::proto::message::claims::{
    ClaimVote, LineState, Report, ToClaimant, ToVoter, VoteRequest,
};
use crate::proto::message::seed_lists::{ListLookup, ListNews};
use crate::proto::message::tags::{TaggedMember, Tags};

fn seed(number: u16) -> Addr {
    ([127, 0, 0, 1], 5000 + number).into()
}

/// Peer 5 and three seeds.
struct Voted {
    stage: Stage,
    seed_conns: BTreeMap<Addr, Conn>,
}

/// Returns peer 5 just after its start.
fn started() -> Stage {
    let network = Network::new("test", (0..3).map(seed));
    let peer = PeerMachine::new(PeerConfig::new(addr(5), network).gossip_count(0), 1);
    let mut stage = Stage { peer, now: NOW, effects: Vec::new(), incoming: 1 };
    stage.give(Input::Start);
    stage
}

fn welcome_of_seed(from: Addr) -> Welcome {
    let (role, incarnation) = (Role::Seed, 0);
    Welcome { role, from, incarnation, leaving: false, clock: 0, identity: None }
}

impl Voted {
    /// Returns a peer that is registered with all three seeds. They have records of it and of peers
    /// 0 to 3.
    fn new() -> Self {
        let mut voted = Self::among(4);
        voted.stage.skip_tags();
        voted.stage.skip_data();
        assert_eq!(voted.seed_conns.len(), 3, "a peer hears all seeds");
        voted
    }

    /// Returns a peer that registered four seconds ago, when the seeds had this many others.
    fn among(members: u16) -> Self {
        let mut voted = Self { stage: started(), seed_conns: BTreeMap::new() };
        for _ in 0..8 {
            voted.answer(|_| Some(list(0..members)));
            voted.stage.pass(Duration::from_millis(500));
        }
        voted.stage.effects.clear();
        voted
    }

    /// Lets the seeds accept each connection, grant each registration, and answer with the list
    /// that `tells` returns. `None` stands for "unchanged".
    fn answer(&mut self, tells: impl Fn(Addr) -> Option<Vec<(Addr, Record)>>) {
        loop {
            let effects = std::mem::take(&mut self.stage.effects);
            let mut inputs = Vec::new();
            for effect in &effects {
                match effect {
                    Effect::Open { conn, to, .. } if (5000..5003).contains(&to.port()) => {
                        self.seed_conns.insert(*to, *conn);
                        inputs.push(Input::Opened {
                            conn: *conn,
                            welcome: welcome_of_seed(*to),
                            version: HIGHEST,
                        });
                    }
                    Effect::Send { conn, message } => {
                        let Some((from, _)) =
                            self.seed_conns.iter().find(|(_, seed_conn)| *seed_conn == conn)
                        else {
                            continue;
                        };
                        let request = match message {
                            Envelope::Base(Message::ToSeed(ToSeed::Register {
                                request, ..
                            })) => {
                                let message = Message::ToPeer(ToPeer::Granted {
                                    request: *request,
                                    votes: 2,
                                });
                                inputs
                                    .push(Input::Received { conn: *conn, message: message.into() });
                                *request
                            }
                            Envelope::Base(Message::ToSeed(
                                ToSeed::Refresh { request, .. } | ToSeed::Since { request, .. },
                            )) => *request,
                            _ => continue,
                        };
                        let message = match tells(*from) {
                            Some(records) => {
                                let records = records.into_iter().collect();
                                Message::ToPeer(ToPeer::List { request, records, more: false })
                            }
                            None => Message::ToPeer(ToPeer::Unchanged { request }),
                        };
                        inputs.push(Input::Received { conn: *conn, message: message.into() });
                    }
                    _ => {}
                }
            }
            if inputs.is_empty() {
                self.stage.effects = effects;
                return;
            }
            inputs.into_iter().for_each(|input| self.stage.give(input));
        }
    }

    /// Lets time pass for one refresh of all seeds.
    fn refresh(&mut self, tells: impl Fn(Addr) -> Option<Vec<(Addr, Record)>>) {
        for _ in 0..11 {
            self.stage.pass(Duration::from_millis(1_000));
            self.answer(&tells);
        }
    }

    fn tell(&mut self, by: u16, peer: u16, record: Record) {
        let conn = self.seed_conns[&seed(by)];
        self.stage.hear(conn, Message::ToPeer(ToPeer::Update([(addr(peer), record)].into())));
    }

    fn members(&self) -> Vec<u16> {
        self.stage.peer.members().members().map(|(addr, _)| addr.port() - 6000).collect()
    }

    fn member_events(&self, wanted: &MemberEvent) -> usize {
        let told = self.stage.effects.iter().filter_map(|effect| match effect {
            Effect::Reply(ToHost::Member(diff)) => Some(diff.events()),
            _ => None,
        });
        told.flatten().filter(|event| event == wanted).count()
    }
}

fn list(numbers: std::ops::Range<u16>) -> Vec<(Addr, Record)> {
    let me = (addr(5), alive(5).with(|facts| facts.incarnation = NOW.millis()));
    numbers.map(|number| (addr(number), alive(number))).chain([me]).collect()
}

fn dead(number: u16) -> Record {
    alive(number).with(|facts| facts.status = Status::Dead)
}

#[test]
fn a_newcomer_to_a_large_network_waits_before_it_asks_more_than_a_quorum() {
    let mut voted = Voted::among(40);
    assert_eq!(voted.seed_conns.len(), 2);
    voted.refresh(|_| None);
    assert_eq!(voted.seed_conns.len(), 3);
    let mut voted = Voted::among(40);
    let conn = *voted.seed_conns.values().next().unwrap();
    voted.stage.give(Input::Closed { conn });
    voted.stage.pass(Duration::from_secs(1));
    voted.answer(|_| None);
    assert_eq!(voted.seed_conns.len(), 3, "at once if one of them is lost");
}

#[test]
fn one_seed_can_neither_add_nor_remove_a_member() {
    let mut voted = Voted::new();
    assert_eq!(voted.members(), [0, 1, 2, 3, 5]);
    voted.tell(0, 9, alive(9));
    voted.tell(0, 1, dead(1));
    assert_eq!(voted.members(), [0, 1, 2, 3, 5], "that is one seed's word");
    // A single seed is still not enough if it repeats these records in its full list.
    let ghosts = |from| {
        (from == seed(0)).then(|| {
            list(0..1).into_iter().chain([(addr(9), alive(9)), (addr(1), dead(1))]).collect()
        })
    };
    voted.refresh(ghosts);
    assert_eq!(voted.members(), [0, 1, 2, 3, 5]);
    assert_eq!(voted.member_events(&MemberEvent::Joined(addr(9), 1)), 0);
    // A second seed makes a quorum.
    voted.tell(1, 9, alive(9));
    voted.tell(1, 1, dead(1));
    assert_eq!(voted.members(), [0, 2, 3, 5, 9]);
    assert_eq!(voted.member_events(&MemberEvent::Dead(addr(1))), 1);
}

#[test]
fn a_member_that_only_one_seed_reports_delays_the_start_by_five_seconds() {
    let mut voted = Voted { stage: started(), seed_conns: BTreeMap::new() };
    let liar = (0..3).map(seed).find(|seed| voted.stage.dialled(*seed).is_some());
    for _ in 0..10 {
        voted.answer(|from| Some(list(0..u16::from(Some(from) == liar))));
        assert!(!voted.stage.peer.knows_members() && voted.stage.peer.replica.is_on_hold());
        voted.stage.pass(Duration::from_millis(500));
    }
    assert!(voted.stage.peer.is_ready());
    assert_eq!(voted.members(), [5]);
}

#[test]
fn a_member_that_the_seeds_lack_stays_until_a_probe_fails() {
    let mut voted = Voted::new();
    let without_3 = |_| Some(list(0..3));
    voted.refresh(|from| (from == seed(0)).then(|| list(0..3)));
    assert_eq!(voted.members(), [0, 1, 2, 3, 5], "a seed that lost its registry takes nobody away");
    voted.refresh(without_3);
    for _ in 0..2 {
        assert_eq!(voted.members(), [0, 1, 2, 3, 5]);
        let dials = voted.stage.peer.cx.connections.dials();
        let conn =
            *dials.iter().find(|(_, dial)| **dial == Dial::Probe(addr(3))).expect("a probe").0;
        voted.stage.give(Input::OpenFailed { conn, error: OpenError::Unreachable.into() });
    }
    assert_eq!(voted.members(), [0, 1, 2, 5]);
    assert_eq!(voted.member_events(&MemberEvent::Forgotten(addr(3))), 1);
}

#[test]
fn a_suspect_that_no_quorum_knows_is_forgotten_after_its_next_probe() {
    let mut voted = Voted::new();
    voted.stage.link(3);
    let conn = voted.stage.peer.cx.neighbours.get(&addr(3)).unwrap().conn;
    voted.stage.give(Input::Closed { conn });
    let probe = voted.stage.probing(3).expect("a probe");
    voted.stage.give(Input::OpenFailed { conn: probe, error: OpenError::Unreachable.into() });
    assert!(voted.stage.peer.suspects(&addr(3)));
    for by in [0, 1] {
        let conn = voted.seed_conns[&seed(by)];
        voted.stage.hear(conn, Message::ToPeer(ToPeer::NoMember { peer: addr(3) }));
    }
    voted.stage.pass(Duration::from_secs(2));
    let conn = voted.stage.probing(3).expect("another probe");
    voted.stage.give(Input::OpenFailed { conn, error: OpenError::Unreachable.into() });
    assert!(!voted.stage.peer.suspects(&addr(3)), "nobody will ever vote on it");
    assert_eq!(voted.members(), [0, 1, 2, 5]);
}

#[test]
fn one_seed_cannot_answer_a_request_to_another() {
    let mut voted = Voted::new();
    // Lets time pass until all three seeds have got a request for news.
    let asked = |stage: &Stage, seed_conn: Conn| {
        stage.effects.iter().find_map(|effect| match effect {
            Effect::Send {
                conn,
                message:
                    Envelope::Base(Message::ToSeed(
                        ToSeed::Refresh { request, .. } | ToSeed::Since { request, .. },
                    )),
            } if *conn == seed_conn => Some(*request),
            _ => None,
        })
    };
    let seed_conns = [voted.seed_conns[&seed(0)], voted.seed_conns[&seed(1)]];
    while asked(&voted.stage, seed_conns[1]).is_none() {
        voted.stage.pass(Duration::from_millis(100));
    }
    let request = asked(&voted.stage, seed_conns[1]).unwrap();
    voted.stage.hear(seed_conns[0], Message::ToPeer(ToPeer::Unchanged { request }));
    assert!(
        voted.stage.peer.authority.seeds().unwrap().is_open(&seed(1), request),
        "the other one still has to answer"
    );
    voted.stage.hear(seed_conns[1], Message::ToPeer(ToPeer::Unchanged { request }));
    assert!(!voted.stage.peer.authority.seeds().unwrap().is_open(&seed(1), request));
}

#[test]
fn a_peer_that_a_quorum_refuses_or_lists_as_dead_is_not_ready() {
    let mut voted = Voted::new();
    let ready = |voted: &Voted| voted.stage.peer.readiness();
    assert!(ready(&voted).ready && ready(&voted).seeds_reachable == 3, "{:?}", ready(&voted));
    let incarnation = voted.stage.peer.incarnation();
    let dead = dead(5).with(|facts| facts.incarnation = incarnation);
    voted.tell(0, 5, dead.clone());
    assert!(ready(&voted).ready, "one seed's word");
    voted.tell(1, 5, dead);
    let state = ready(&voted);
    assert!(!state.ready, "{state:?}");
    assert!(voted.stage.peer.incarnation() > incarnation, "and it comes back above that");

    // Every seed refuses the connection, as if their lists of seeds differed.
    let mut voted = Voted::new();
    for (_, conn) in voted.seed_conns.clone() {
        voted.stage.give(Input::Closed { conn });
    }
    assert!(ready(&voted).ready, "a peer that merely hears from no seed stays ready");
    assert_eq!(ready(&voted).seeds_reachable, 0);
    let mut refusals = 0;
    for _ in 0..100 {
        voted.stage.pass(Duration::from_millis(100));
        let dials: Vec<Conn> = voted
            .stage
            .peer
            .cx
            .connections
            .dials()
            .iter()
            .filter(|(_, dial)| matches!(dial, Dial::Seed(_)))
            .map(|(conn, _)| *conn)
            .collect();
        for conn in dials {
            refusals += 1;
            let error = refused(Refused::SeedList, vec![]);
            voted.stage.give(Input::OpenFailed { conn, error });
        }
    }
    assert!(refusals >= 3);
    let state = ready(&voted);
    assert!(!state.ready && state.reason.contains("seed list differs"), "{state:?}");
}

#[test]
fn a_notice_about_another_incarnation_makes_no_witness() {
    let mut stage = Stage::new(5, 3);
    let conn = stage.link(4);
    let witness = stage.link(3);
    stage.give(Input::Closed { conn });
    let probe = stage.probing(4).unwrap();
    stage.give(Input::OpenFailed { conn: probe, error: OpenError::Unreachable.into() });
    stage.effects.clear();
    stage.hear(
        witness,
        Message::Detection(Detection::SuspectNotice { peer: addr(4), incarnation: 0 }),
    );
    assert_eq!(
        stage.sent(|m| matches!(m, Message::ToSeed(ToSeed::DeadNode { .. }))),
        0,
        "an earlier life's"
    );
    stage.hear(
        witness,
        Message::Detection(Detection::SuspectNotice { peer: addr(4), incarnation: 2 }),
    );
    assert_eq!(
        stage.sent(|m| matches!(m, Message::ToSeed(ToSeed::DeadNode { .. }))),
        0,
        "a later life's"
    );
    stage.hear(
        witness,
        Message::Detection(Detection::SuspectNotice { peer: addr(4), incarnation: 1 }),
    );
    assert_eq!(stage.sent(|m| matches!(m, Message::ToSeed(ToSeed::DeadNode { .. }))), 1);
}

#[test]
fn no_consensus_is_logged_without_a_possible_witness() {
    let mut stage = Stage::new(1, 1);
    let conn = stage.peer.cx.neighbours.get(&addr(0)).unwrap().conn;
    stage.give(Input::Closed { conn });
    let probe = stage.probing(0).unwrap();
    stage.give(Input::OpenFailed { conn: probe, error: OpenError::Unreachable.into() });
    assert_eq!(stage.sent(|m| matches!(m, Message::ToSeed(ToSeed::DeadNode { .. }))), 1);
    assert_eq!(stage.events(|e| matches!(e, Event::PeerLevelConsensus { .. })), 0);
    assert_eq!(stage.events(|e| matches!(e, Event::Note { what: "sole witness", .. })), 1);
}

#[test]
fn a_replaced_link_is_reported_as_down_and_up() {
    let mut stage = Stage::new(5, 3);
    stage.effects.clear();
    stage.now = stage.now + Duration::from_secs(11);
    stage.incoming += 2;
    let hello = stage.peer.cx.config.network.hello(Role::Peer, addr(1), 2, Purpose::Link);
    stage.give(Input::Incoming { conn: stage.incoming, hello, version: HIGHEST });
    let told: Vec<(Addr, bool)> = stage
        .effects
        .iter()
        .filter_map(|effect| match effect {
            Effect::Reply(ToHost::Neighbour { peer, is_up }) => Some((*peer, *is_up)),
            _ => None,
        })
        .collect();
    assert_eq!(told, [(addr(1), false), (addr(1), true)]);
}

#[test]
fn an_idle_caller_is_disconnected_regardless_of_the_ping_interval() {
    let hour = Duration::from_secs(3_600);
    let mut stage = Stage::with(5, |config| {
        config.ping_interval(hour).suspect_timeout(hour * 3).sync_interval(hour)
    });
    let call = |stage: &mut Stage| {
        stage.incoming += 2;
        let network = stage.peer.cx.config.network.clone();
        let hello = network.hello(Role::Peer, addr(0), 1, Purpose::Ask);
        stage.effects.clear();
        stage.give(Input::Incoming { conn: stage.incoming, hello, version: HIGHEST });
        let welcomed = |e: &Effect| {
            matches!(
                e,
                Effect::Answer {
                    answer: Response::Base(crate::proto::message::Answer::Welcome(_)),
                    ..
                }
            )
        };
        stage.effects.iter().any(welcomed)
    };
    let mut indices = 0;
    while call(&mut stage) {
        indices += 1;
    }
    assert!(indices > 0, "some can ask at the same time");
    stage.pass(MAX_SHORT_SESSION + Duration::from_secs(1));
    assert!(call(&mut stage), "the idle ones are gone");
}

#[test]
fn a_peer_with_numbered_updates_requests_only_the_missed_ones() {
    let mut voted = Voted::new();
    // Returns the next refresh to the first seed. The others answer at once.
    let asked = |voted: &mut Voted| loop {
        assert!(voted.stage.now < NOW + Duration::from_secs(200), "it asks no more");
        voted.stage.effects.clear();
        voted.stage.pass(Duration::from_millis(500));
        let (first, mut asked) = (voted.seed_conns[&seed(0)], None);
        for effect in std::mem::take(&mut voted.stage.effects) {
            let Effect::Send { conn, message: Envelope::Base(Message::ToSeed(said)) } = effect
            else {
                continue;
            };
            let (request, since) = match said {
                ToSeed::Refresh { request, .. } => (request, None),
                ToSeed::Since { request, news, .. } => (request, Some(news)),
                _ => continue,
            };
            if conn == first {
                asked = Some((request, since));
            } else {
                voted.stage.hear(conn, Message::ToPeer(ToPeer::Unchanged { request }));
            }
        }
        if let Some(asked) = asked {
            return asked;
        }
    };
    let tell = |voted: &mut Voted, by, message| {
        let conn = voted.seed_conns[&seed(by)];
        voted.stage.hear(conn, Message::ToPeer(message));
    };
    let news = |number, records: Vec<(Addr, Record)>, dropped: Vec<Addr>| ToPeer::News {
        number,
        records: records.into(),
        dropped: dropped.into(),
    };
    let (request, since) = asked(&mut voted);
    assert_eq!(since, None, "no seed has said where to begin");
    tell(&mut voted, 0, ToPeer::Told { request, news: 3 });
    tell(&mut voted, 0, ToPeer::Unchanged { request });
    tell(&mut voted, 0, ToPeer::Told { request: request + 1, news: 4 });
    let (request, since) = asked(&mut voted);
    assert_eq!(since, None, "it was not said of an answer that has come");
    tell(&mut voted, 0, ToPeer::Unchanged { request });
    tell(&mut voted, 0, ToPeer::Told { request, news: 3 });
    // Each seed's `News` message counts towards the quorum. After a gap in their numbers, the peer
    // requests everything since the last one before the gap.
    for by in [0, 1] {
        tell(&mut voted, by, news(4, vec![(addr(9), alive(9))], vec![]));
    }
    assert_eq!(voted.members(), [0, 1, 2, 3, 5, 9]);
    tell(&mut voted, 0, news(6, vec![(addr(9), dead(9))], vec![]));
    let since = |voted: &mut Voted| {
        let (request, since) = asked(voted);
        tell(voted, 0, ToPeer::Unchanged { request });
        since
    };
    assert_eq!(since(&mut voted), Some(4));
    tell(&mut voted, 0, news(5, vec![], vec![]));
    tell(&mut voted, 0, news(6, vec![(addr(9), dead(9))], vec![]));
    assert_eq!(since(&mut voted), Some(6));
    // If both seeds have dropped the record of a dead member, it is dropped.
    tell(&mut voted, 1, news(5, vec![(addr(9), dead(9))], vec![addr(9)]));
    tell(&mut voted, 0, news(7, vec![], vec![addr(9)]));
    assert_eq!(voted.stage.peer.members().get(&addr(9)), None);
    // On a new connection, the numbers start again.
    let conn = voted.seed_conns[&seed(0)];
    voted.stage.give(Input::Closed { conn });
    voted.refresh(|_| None);
    assert_eq!(since(&mut voted), None);
}

/// Returns a peer that has connected to the first seed and received its list in force, with that
/// seed and its connection.
fn newcomer() -> (Stage, Addr, Conn) {
    let mut stage = started();
    let call = |effect: &Effect| match effect {
        Effect::Open { conn, to, .. } => Some((*conn, *to)),
        _ => None,
    };
    let (conn, first) = stage.effects.iter().find_map(call).expect("it dials a seed");
    stage.give(Input::Opened { conn, welcome: welcome_of_seed(first), version: HIGHEST });
    let lists = vec![SeedList::first((0..3).map(seed))];
    stage.hear(conn, ToPeer::SeedLists(lists));
    (stage, first, conn)
}

/// Counts the connection attempts to each seed within this time, if none answers.
fn calls(stage: &mut Stage, time: Duration) -> BTreeMap<Addr, usize> {
    let (step, mut calls) = (Duration::from_millis(100), BTreeMap::new());
    stage.effects.clear();
    for _ in 0..time.as_millis() / step.as_millis() {
        stage.pass(step);
        for effect in std::mem::take(&mut stage.effects) {
            if let Effect::Open { to, .. } = effect {
                *calls.entry(to).or_default() += 1;
            }
        }
        for (conn, _) in stage.peer.cx.connections.dials() {
            stage.give(Input::OpenFailed { conn, error: OpenError::Unreachable.into() });
        }
    }
    calls
}

#[test]
fn a_newcomer_asks_a_seed_once_and_does_not_wait_for_a_missing_list() {
    let (mut stage, first, conn) = newcomer();
    let is_register = |said: &Message| matches!(said, Message::ToSeed(ToSeed::Register { .. }));
    let is_refresh = |said: &Message| matches!(said, Message::ToSeed(ToSeed::Refresh { .. }));
    assert_eq!((stage.sent(is_register), stage.sent(is_refresh)), (1, 0));
    stage.hear(conn, ToPeer::Granted { request: 1, votes: 2 });
    let calls = calls(&mut stage, Duration::from_millis(2_500));
    let others = (0..3).map(seed).filter(|seed| *seed != first);
    let others: Vec<usize> = others.map(|seed| calls.get(&seed).copied().unwrap_or(0)).collect();
    assert!(others.iter().all(|calls| *calls >= 3), "called again and again: {others:?}");
}

#[test]
fn a_seed_that_has_accepted_is_called_again_while_no_quorum_has() {
    let (mut stage, first, conn) = newcomer();
    stage.hear(conn, ToPeer::Granted { request: 1, votes: 2 });
    stage.give(Input::Closed { conn });
    let calls = calls(&mut stage, Duration::from_secs(15));
    assert!(calls.contains_key(&first), "it may know of other seeds by now: {calls:?}");
}

#[test]
fn a_config_that_names_only_seeds_that_have_accepted_makes_a_member_at_once() {
    let (mut stage, first, conn) = newcomer();
    stage.hear(conn, ToPeer::Granted { request: 1, votes: 2 });
    assert!(!stage.peer.is_registered(), "one of three is no quorum");
    let read = ConfiguredSeeds { seeds: vec![first], written: 1 };
    stage.give(Input::Command(PeerCommand::Seeds(AboutSeeds::Config { read, identities: None })));
    assert!(stage.peer.is_registered());
}

#[test]
fn a_reloaded_config_raises_a_warning_only_if_the_seeds_do_not_adopt_it() {
    let mut voted = Voted::new();
    let list = SeedList { number: 1, ..voted.stage.peer.network().list().clone() };
    for conn in voted.seed_conns.values() {
        voted.stage.hear(*conn, ToPeer::SeedLists(vec![list.clone()]));
    }
    let read = ConfiguredSeeds { seeds: (0..4).map(seed).collect(), written: 1 };
    voted
        .stage
        .give(Input::Command(PeerCommand::Seeds(AboutSeeds::Config { read, identities: None })));
    let is_warning = |event: &Event| event.words() == "CONFIG is behind";
    voted.stage.pass(Duration::from_secs(9));
    assert_eq!(voted.stage.events(is_warning), 0);
    voted.stage.pass(Duration::from_secs(2));
    assert_eq!(voted.stage.events(is_warning), 1);
}

#[test]
fn a_seed_that_reports_ever_new_addresses_of_another_does_not_prevent_the_connection() {
    let named = Addr::named("seed.test", 5000).unwrap();
    let network = Network::new("test", [seed(0), seed(1), named]);
    let peer = PeerMachine::new(PeerConfig::new(addr(5), network).gossip_count(0), 1);
    let mut stage = Stage { peer, now: NOW, effects: Vec::new(), incoming: 1 };
    stage.give(Input::Start);
    while stage.dialled(seed(0)).is_none() || stage.dialled(named).is_none() {
        stage.pass(Duration::from_millis(100));
        assert!(stage.now.since(NOW) < Duration::from_secs(10), "a starting peer tries each seed");
    }
    let reporter = stage.dialled(seed(0)).unwrap();
    stage.welcome(reporter, seed(0), Role::Seed, 0);
    let mut dials = vec![stage.dialled(named).unwrap()];
    for host in 1..=3 {
        stage.hear(reporter, ListNews::Addresses(vec![(named, ([10, 0, 0, host], 5000).into())]));
        dials.push(stage.dialled(named).unwrap());
    }
    dials.dedup();
    assert_eq!(dials.len(), 2, "only the first report replaces the dial");
    stage.welcome(dials[1], named, Role::Seed, 0);
    assert_eq!(stage.peer.cx.connections.get(dials[1]), Some(Session::Seed(named)));
}

/// Lets all seeds fail until the peer requests the lists of a member.
fn next_list_request(stage: &mut Stage) -> Conn {
    for _ in 0..600 {
        stage.pass(Duration::from_millis(100));
        for (conn, dial) in stage.peer.cx.connections.dials() {
            if let Dial::Lists(member) = dial {
                let welcome =
                    Welcome { role: Role::Peer, incarnation: 1, ..welcome_of_seed(member) };
                stage.give(Input::Opened { conn, welcome, version: HIGHEST });
                return conn;
            } else if matches!(dial, Dial::Seed(_)) {
                stage.give(Input::OpenFailed { conn, error: OpenError::Unreachable.into() });
            }
        }
    }
    panic!("no member was dialled");
}

#[test]
fn a_peer_without_its_seeds_takes_only_those_lists_of_a_member_that_continue_its_own() {
    let Voted { mut stage, seed_conns } = Voted::new();
    let first = SeedList::first((0..3).map(seed));
    for conn in seed_conns.values() {
        stage.hear(*conn, ToPeer::SeedLists(vec![first.clone()]));
    }
    for conn in seed_conns.into_values() {
        stage.give(Input::Closed { conn });
    }
    let next = SeedList { number: 2, ..SeedList::first((0..4).map(seed)) };
    let foreign = SeedList::first((5..8).map(seed));
    let too_many = [vec![first.clone(); 100], vec![next.clone()]].concat();
    for (lists, number) in [(vec![foreign, next.clone()], 1), (too_many, 1), (vec![first, next], 2)]
    {
        let conn = next_list_request(&mut stage);
        stage.hear(conn, ListLookup::Lists(lists));
        assert_eq!(stage.peer.network().told_number(), number);
        assert_eq!(stage.peer.cx.connections.get(conn), None);
    }
    assert_eq!(stage.events(|event| event.words() == "seed list refused"), 1);
}

#[test]
fn a_peer_without_seeds_and_neighbours_is_not_ready_and_asks_for_a_new_config() {
    let mut voted = Voted::new();
    assert!(voted.stage.peer.is_ready());
    for conn in std::mem::take(&mut voted.seed_conns).into_values() {
        voted.stage.give(Input::Closed { conn });
    }
    let timeout = voted.stage.peer.cx.config.detection.suspect_timeout;
    voted.stage.pass(timeout / 2);
    assert!(voted.stage.peer.is_ready(), "the seeds may be back in a moment");
    voted.stage.pass(timeout);
    assert!(!voted.stage.peer.is_ready());
    let warned = |event: &Event| event.to_string().contains("write them into CONFIG");
    assert_eq!(voted.stage.events(warned), 1);
}

#[test]
fn a_peer_that_started_with_a_wrong_clock_joins_once_the_clock_is_set() {
    let network = Network::new("test", (0..3).map(seed));
    let peer = PeerMachine::new(PeerConfig::new(addr(5), network).gossip_count(0), 1);
    let start = Time::from_millis(9_000);
    let stage = Stage { peer, now: start, effects: Vec::new(), incoming: 1 };
    let mut voted = Voted { stage, seed_conns: BTreeMap::new() };
    voted.stage.give(Input::Start);
    assert_eq!(voted.stage.peer.incarnation(), start.millis(), "it is 1970");
    // The seeds have a record of this peer's previous run, whose incarnation came from a clock that
    // was right.
    let known = NOW.millis() - 5_000;
    let deny = |voted: &mut Voted| {
        for effect in std::mem::take(&mut voted.stage.effects) {
            match effect {
                Effect::Open { conn, to, .. } => {
                    voted.stage.give(Input::Opened {
                        conn,
                        welcome: welcome_of_seed(to),
                        version: HIGHEST,
                    });
                }
                Effect::Send { conn, message } => {
                    let Envelope::Base(Message::ToSeed(ToSeed::Register { request, .. })) = message
                    else {
                        continue;
                    };
                    let Some(Session::Seed(by)) = voted.stage.peer.cx.connections.get(conn) else {
                        continue;
                    };
                    let reason = format!("{by}: known in a later incarnation");
                    let denied = ToPeer::Denied { request, votes: 0, reason, known };
                    voted.stage.hear(conn, Message::ToPeer(denied));
                }
                _ => {}
            }
        }
    };
    (0..4).for_each(|_| deny(&mut voted));
    assert_eq!(voted.stage.peer.incarnation(), start.millis());
    let reason = voted.stage.peer.readiness().reason;
    let refusals = reason.matches("known in a later").count();
    assert!(
        refusals >= 2 && reason.matches(&seed(0).ip().to_string()).count() == refusals,
        "{reason}"
    );
    let ahead = (NOW.micros() - start.micros()).cast_signed();
    voted.stage.give(Input::ClockSet { ahead });
    (0..4).for_each(|_| deny(&mut voted));
    assert_eq!(voted.stage.peer.incarnation(), known + 1);
}

#[test]
fn the_tags_of_many_members_end_with_them() {
    let mut stage = Stage::with(200, |config| config);
    let seed_conn = stage.dialled(seed_addr()).unwrap();
    let conn = stage.link(0);
    let tagged = (10..160).map(|number| TaggedMember {
        member: addr(number),
        incarnation: 1,
        number: 1,
        tags: [("role".into(), "web".into())].into(),
    });
    stage.hear(conn, Message::Tags(Tags::Changed(tagged.collect())));
    assert!(stage.peer.tags_of(&addr(100)).is_some());
    let deaths = (10..160).map(|number| (addr(number), dead(number))).collect();
    stage.hear(seed_conn, Message::ToPeer(ToPeer::Update(deaths)));
    let is_left = (10..160).any(|number| stage.peer.tags_of(&addr(number)).is_some());
    assert!(!is_left);
}

#[test]
fn a_peer_without_tags_requests_them_only_once() {
    for order in [[0, 1, 0], [1, 0, 0]] {
        let mut stage = Stage::with(3, |config| config);
        let conn = stage.link(0);
        let inputs = [
            Input::Received { conn, message: Tags::Sum(7).into() },
            Input::Command(PeerCommand::Tag([("role".into(), "web".into())].into())),
        ];
        for next in order {
            stage.give(inputs[next].clone());
            assert_eq!(
                stage.sent(|sent| matches!(sent, Message::Tags(Tags::Sum(_)))),
                1,
                "{order:?}"
            );
        }
    }
}

#[test]
fn a_peer_whose_table_of_tags_has_become_empty_ends_the_wait_of_a_neighbour() {
    let mut stage = Stage::with(3, |config| config);
    let conn = stage.link(0);
    stage.hear(conn, Message::Tags(Tags::Sum(0)));
    let is_end =
        |sent: &Message| matches!(sent, Message::Tags(Tags::Changed(tagged)) if tagged.is_empty());
    assert_eq!(stage.sent(is_end), 1);
}

#[test]
fn a_peer_withdraws_the_tags_that_it_had_before_its_restart() {
    let mut stage = Stage::with(3, |config| config);
    let (conn, member) = (stage.link(0), stage.peer.cx.me());
    let (number, tags) = (1 << 60, [("role".into(), "old".into())].into());
    stage.hear(conn, Tags::Changed(vec![TaggedMember { member, incarnation: 1, number, tags }]));
    let corrections = stage.sent(|sent| {
        let Message::Tags(Tags::Changed(tagged)) = sent else { return false };
        tagged[0].tags.is_empty() && tagged[0].number > number
    });
    assert_eq!((corrections, stage.peer.tags_of(&member)), (1, None));
}

/// The first two seeds could have lost their disks just after they had voted.
#[test]
fn a_name_is_held_once_a_quorum_has_confirmed_its_votes() {
    assert_eq!(rounds_until_held(true), Some(2));
    assert_eq!(rounds_until_held(false), Some(4), "after a ticket and a turn");
}

/// Lets two seeds agree to all that a claim requests. They do not answer a try.
fn rounds_until_held(answers_try: bool) -> Option<u32> {
    let mut voted = Voted::new();
    let (lease, wait) = (Duration::from_secs(5), Duration::ZERO);
    let request = ClaimRequest { name: "leader".into(), lease, wait };
    let (term, data) = (ClaimTerm::Program, Some(DataWait::default()));
    let claim = ClaimCommand::Claim { request: RequestId(1), claim: request, term, data };
    voted.stage.give(Input::Command(claim.into()));
    let agree = |request| match request {
        ToVoter::Read { name, number, .. } => Some(ToClaimant::Report(Report {
            number,
            free: Some(name),
            last_ticket: 0,
            votes: Vec::new(),
        })),
        ToVoter::Wait { name, ticket, .. } => {
            Some(ToClaimant::Line { name, ticket, state: LineState::Turn { least: 1 } })
        }
        ToVoter::Try(_) if !answers_try => None,
        ToVoter::Request(request) | ToVoter::Try(request) => {
            let VoteRequest { name, token, sent, .. } = request;
            Some(ToClaimant::Vote { name, token, sent, vote: ClaimVote::Granted })
        }
        ToVoter::Release { .. }
        | ToVoter::ReleaseWith { .. }
        | ToVoter::ReleaseUnconfirmed { .. }
        | ToVoter::List { .. } => None,
    };
    (1..=5).find(|_| {
        let mut answers: Vec<(Conn, ToClaimant)> = std::mem::take(&mut voted.stage.effects)
            .into_iter()
            .filter_map(|effect| match effect {
                Effect::Send { conn, message: Envelope::ToVoter { message, .. } } => {
                    Some((conn, agree(message)?))
                }
                _ => None,
            })
            .collect();
        let silent = answers.iter().map(|(conn, _)| *conn).max();
        answers.retain(|(conn, _)| Some(*conn) != silent);
        // A try that has no answer by then takes its place in the line.
        voted.stage.now = voted.stage.now + Duration::from_millis(20);
        answers.into_iter().for_each(|(conn, answer)| voted.stage.hear(conn, answer));
        voted.stage.peer.claims_held(voted.stage.now).count() == 1
    })
}

#[test]
fn the_tags_of_a_member_end_with_its_restart_and_not_with_a_refutation() {
    let mut stage = Stage::new(3, 0);
    let (conn, member) = (stage.link(0), addr(1));
    let tags = [("role".into(), "old".into())].into();
    stage.hear(conn, Tags::Changed(vec![TaggedMember { member, incarnation: 1, number: 1, tags }]));
    let seed = stage.peer.cx.connections.matching(|it| it == Session::Seed(seed_addr()))[0];
    for (incarnation, has_tags) in [(2, true), (500, false)] {
        let record = Record::plain(incarnation, Status::Alive, 1, vec![0]);
        stage.hear(seed, Message::ToPeer(ToPeer::Update([(member, record)].into())));
        assert_eq!(stage.peer.tags_of(&member).is_some(), has_tags, "{incarnation}");
    }
}

#[test]
fn a_starting_peer_knows_the_members_once_a_neighbour_has_sent_its_tags_or_has_none() {
    let (sum, pong) = (|| Message::from(Tags::Sum(7)), || Message::Pong(0));
    let end = Tags::Changed(Vec::new()).into();
    // The messages of the only other member, and whether they suffice at once and after a second.
    for (messages, expected) in [
        (vec![], (false, false)),
        (vec![pong()], (true, true)),
        (vec![sum(), pong(), end], (true, true)),
        (vec![sum(), pong()], (false, false)),
    ] {
        let mut stage = Stage::new(1, 0);
        stage.skip_data();
        let conn = stage.link(0);
        messages.iter().for_each(|message| stage.hear(conn, message.clone()));
        let at_once = stage.peer.is_ready();
        stage.pass(Duration::from_secs(1));
        assert_eq!((at_once, stage.peer.knows_members()), expected, "{messages:?}");
    }
}
