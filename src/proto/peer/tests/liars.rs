//! Malicious messages to a peer, from members and from processes that claim a member's name. The
//! tests act as the sender.

use super::*;
use crate::proto::machine::config::Membership;
use crate::proto::message::Members;
use crate::proto::message::custody::{Custody, MAX_RECAP, Recap};

/// Peer 5 in a network without seeds.
fn open(contacts: &[u16], now: Time) -> Stage {
    let contacts = Membership::Open(contacts.iter().map(|number| addr(*number)).collect());
    let config = PeerConfig::new(addr(5), Network::without_seeds("test"));
    let config = config.gossip_count(0).membership(contacts);
    let peer = PeerMachine::new(config, 1);
    let mut stage = Stage { peer, now, effects: Vec::new(), incoming: 1 };
    stage.give(Input::Start);
    stage
}

fn told(number: u16, incarnation: Incarnation, status: Status) -> (Addr, Record) {
    let at = NOW.millis() - 1_000;
    (addr(number), Record::plain(incarnation, status, at, Vec::new()))
}

fn changed(records: Vec<(Addr, Record)>) -> Message {
    Message::Members(Members::Changed(records))
}

/// Opens a link over which a peer sends its own record.
fn shake_hands(stage: &mut Stage, number: u16) -> Conn {
    let conn = stage.link(number);
    stage.hear(conn, Message::Members(Members::Handshake(vec![told(number, 7, Status::Alive)])));
    conn
}

#[test]
fn a_recap_beyond_its_limit_closes_the_link() {
    for (entries, stays) in [(MAX_RECAP, true), (MAX_RECAP + 1, false)] {
        let mut stage = open(&[], NOW);
        let conn = shake_hands(&mut stage, 4);
        let recap = Recap { writes: Vec::new(), messages: vec![(1, 1); entries] };
        stage.give(Input::Received { conn, message: Custody::Recap(Box::new(recap)).into() });
        assert_eq!(stage.peer.cx.connections.is_link(conn), stays);
    }
}

/// Two members collude. The first keeps sending suspect notices about the second. The second
/// answers probes, but neither answers notices nor closes the connection.
#[test]
fn a_suspect_that_never_hangs_up_takes_one_connection_for_a_while() {
    let mut stage = Stage::new(5, 3);
    let errands = |stage: &Stage| {
        stage
            .peer
            .cx
            .connections
            .matching(|session| matches!(session, Session::NoticeSent { .. }))
            .len()
    };
    for incarnation in 1..50 {
        let notice = Detection::SuspectNotice { peer: addr(4), incarnation };
        stage.hear(1 + 2, Message::Detection(notice));
        for (conn, dial) in stage.peer.cx.connections.dials() {
            if matches!(dial, Dial::Probe(to) | Dial::Notice { to, .. } if to == addr(4)) {
                stage.welcome(conn, addr(4), Role::Peer, 1);
            }
        }
    }
    assert_eq!(errands(&stage), 1);
    stage.pass(Duration::from_secs(31));
    assert_eq!(errands(&stage), 0);
}

#[test]
fn connections_in_the_names_of_members_evict_no_newcomer() {
    let mut stage = Stage::with(5, |config| config.max_links(3));
    let newcomers = [100, 101, 102];
    for newcomer in newcomers {
        stage.link(newcomer);
    }
    let linked = |stage: &Stage| {
        newcomers
            .into_iter()
            .filter(|one| stage.peer.cx.neighbours.contains_key(&addr(*one)))
            .count()
    };
    assert_eq!(linked(&stage), 3);
    for member in 0..3 {
        stage.link(member);
    }
    assert_eq!(linked(&stage), 3, "they register at this moment");
    // A process that had time to register and has not done so is disconnected to make room for a
    // member.
    stage.pass(Duration::from_secs(10));
    stage.link(0);
    assert_eq!(linked(&stage), 2);
    assert!(stage.peer.cx.neighbours.contains_key(&addr(0)));
}

#[test]
fn a_neighbour_voted_dead_loses_its_link_despite_any_claimed_incarnation() {
    let mut stage = Stage::new(5, 0);
    let network = stage.peer.cx.config.network.clone();
    let hello = network.hello(Role::Peer, addr(0), u64::MAX, Purpose::Link);
    stage.give(Input::Incoming { conn: 901, hello, version: HIGHEST });
    assert!(stage.peer.cx.neighbours.contains_key(&addr(0)));
    let seed =
        stage.peer.cx.connections.matching(|session| session == Session::Seed(seed_addr()))[0];
    let record = Record::plain(1, Status::Dead, 1, vec![0]);
    stage.hear(seed, Message::ToPeer(ToPeer::Update([(addr(0), record)].into())));
    stage.pass(Duration::from_secs(10));
    assert!(
        stage.peer.cx.neighbours.contains_key(&addr(0)),
        "it may be registering in a later life"
    );
    for _ in 0..4 {
        stage.hear(901, Message::Ping(1));
        stage.pass(Duration::from_secs(10));
    }
    assert!(
        !stage.peer.cx.neighbours.contains_key(&addr(0)),
        "it is no member, and has had its time"
    );
}

#[test]
fn an_impossible_incarnation_in_a_probe_is_not_adopted_for_the_link() {
    let mut stage = Stage::new(5, 3);
    let conn = stage.link(4);
    stage.pass(Duration::from_millis(14_900));
    (0..4).filter(|n| *n != 3).for_each(|n| {
        let conn = stage.peer.cx.neighbours.get(&addr(n)).map(|neighbour| neighbour.conn);
        conn.into_iter().for_each(|conn| stage.hear(conn, Message::Ping(1)));
    });
    stage.pass(Duration::from_millis(200));
    let probe = stage.probing(4).expect("a probe for the silence");
    stage.give(Input::OpenFailed { conn: probe, error: OpenError::TimedOut.into() });
    assert!(stage.peer.suspects(&addr(4)));
    stage.hear(conn, Message::Ping(1));
    stage.pass(Duration::from_secs(3));
    let probe = stage.probing(4).expect("another probe");
    stage.welcome(probe, addr(4), Role::Peer, u64::MAX);
    assert!(!stage.peer.suspects(&addr(4)), "it lives, whatever else it says");
    let incarnation = stage.peer.cx.neighbours.get(&addr(4)).map(|neighbour| neighbour.incarnation);
    assert_eq!(incarnation, Some(1), "a death of its present life would leave the link");
}

#[test]
fn a_peer_raises_its_incarnation_only_as_far_as_others_accept() {
    let mut stage = open(&[], NOW);
    let conn = shake_hands(&mut stage, 1);
    let ten_years = 10 * 365 * 86_400_000;
    let far = told(5, NOW.millis() + ten_years - 1, Status::Alive);
    stage.hear(conn, changed(vec![far]));
    let risen = stage.peer.incarnation();
    // A peer whose clock is an hour behind.
    let behind = Time::from_millis(NOW.millis() - 3_600_000);
    let mut other = open(&[], behind);
    let conn = shake_hands(&mut other, 1);
    other.hear(conn, changed(vec![told(6, risen, Status::Alive)]));
    let known = other.peer.members().alive(&addr(6)).map(|record| record.incarnation);
    assert_eq!(known, Some(risen), "or it would be out for an hour");
}

#[test]
fn a_peer_refused_as_a_non_member_pauses_before_it_redials() {
    let mut stage = open(&[1], NOW);
    let link = |stage: &Stage| stage.opened(|to, why| to == addr(1) && why == Purpose::Link);
    let mut calls = 0;
    while let Some(conn) = link(&stage).filter(|_| calls < 100) {
        calls += 1;
        stage.effects.clear();
        let error = refused(Refused::NotMember, vec![]);
        stage.give(Input::OpenFailed { conn, error });
    }
    assert_eq!(calls, 1, "the next one follows when the pause is over");
}

/// Peer 5 suspects peer 2, which does not answer, and has a link to peer 1.
fn suspecting() -> (Stage, Conn) {
    let mut stage = open(&[], NOW);
    let teller = shake_hands(&mut stage, 1);
    let conn = shake_hands(&mut stage, 2);
    stage.give(Input::Closed { conn });
    // The link was to an earlier incarnation than the member list has. That makes three probes: one
    // of the earlier incarnation, and two of the present one.
    for _ in 0..3 {
        let probe = stage.probing(2).expect("a probe");
        stage.give(Input::OpenFailed { conn: probe, error: OpenError::Unreachable.into() });
    }
    assert!(stage.peer.suspects(&addr(2)));
    stage.effects.clear();
    (stage, teller)
}

#[test]
fn hearsay_of_a_later_incarnation_ends_no_suspicion() {
    for answers in [false, true] {
        let (mut stage, teller) = suspecting();
        stage.hear(teller, changed(vec![told(2, 8, Status::Alive)]));
        assert!(stage.peer.suspects(&addr(2)), "it has said nothing itself");
        let probe = stage.probing(2).expect("a probe of its own");
        if answers {
            stage.welcome(probe, addr(2), Role::Peer, 8);
            assert!(!stage.peer.suspects(&addr(2)));
            continue;
        }
        stage.give(Input::OpenFailed { conn: probe, error: OpenError::Unreachable.into() });
        assert!(stage.peer.suspects(&addr(2)));
        // Further incarnations within a suspect timeout are ignored. Otherwise the liar could
        // postpone the death forever.
        for incarnation in 9..20 {
            stage.hear(teller, changed(vec![told(2, incarnation, Status::Alive)]));
        }
        let known = |stage: &Stage| stage.peer.members().get(&addr(2)).cloned();
        assert_eq!(known(&stage).map(|record| record.incarnation), Some(8));
        let witness = Detection::Witness { peer: addr(2), incarnation: 8 };
        stage.hear(teller, Message::Detection(witness));
        assert_eq!(known(&stage).map(|record| record.status), Some(Status::Dead));
    }
}

#[test]
fn repeated_requests_for_all_members_are_rate_limited() {
    let mut stage = open(&[], NOW);
    let conn = shake_hands(&mut stage, 1);
    stage.effects.clear();
    for _ in 0..1_000 {
        stage.hear(conn, Envelope::MemberSum(9));
        stage.hear(conn, Message::Members(Members::Handshake(Vec::new())));
    }
    let lists =
        |m: &Message| matches!(m, Message::Members(Members::Handshake(_) | Members::Peers { .. }));
    assert!((1..=100).contains(&stage.sent(lists)), "{}", stage.sent(lists));
    stage.pass(Duration::from_secs(1));
    let conn = shake_hands(&mut stage, 2);
    stage.effects.clear();
    stage.hear(conn, Envelope::MemberSum(9));
    assert_eq!(stage.sent(lists), 1, "others are answered");
}

#[test]
fn links_that_strangers_open_and_break_cost_few_lines() {
    let mut stage = Stage::new(5, 0);
    for stranger in 0..5_000 {
        let conn = stage.link(100 + stranger);
        stage.give(Input::Closed { conn });
    }
    let told = |e: &Event| matches!(e, Event::NeighbourUp { .. } | Event::NeighbourDown { .. });
    assert!((1..=1_000).contains(&stage.events(told)), "{}", stage.events(told));
    stage.effects.clear();
    stage.link(0);
    assert_eq!(stage.events(told), 1, "a member's is told");
}
