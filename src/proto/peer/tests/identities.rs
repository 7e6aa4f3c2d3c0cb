//! Members whose addresses are bound to an identity by the seeds.

use super::*;
use crate::proto::base::identity::Identity;
use crate::proto::base::signature::toy::Toy;
use crate::proto::machine::commands::ToHost;
use crate::proto::machine::event::Severity;
use crate::proto::machine::network::Network;
use crate::proto::message::id::{message_id, statement};
use crate::proto::message::{Answer, Hello, Response};

const OWNER: Option<Identity> = Some(Identity([1; 32]));
const OTHER: Option<Identity> = Some(Identity([2; 32]));

/// Returns a peer that has a record of member 0 with its identity.
fn stage() -> Stage {
    let mut stage = Stage::with(3, |config| config);
    stage
        .peer
        .cx
        .members
        .merge(addr(0), alive(0).with(|facts| (facts.at, facts.identity) = (0, OWNER)));
    let record = stage.peer.cx.members.alive(&addr(0)).unwrap();
    assert_eq!(record.identity, OWNER);
    stage
}

#[test]
fn an_impostor_cannot_connect_as_a_member() {
    for purpose in [Purpose::Link, Purpose::Errand, Purpose::Sync, Purpose::Ask] {
        for (identity, refused) in [(OWNER, false), (OTHER, true), (None, true)] {
            let mut stage = stage();
            let network = stage.peer.cx.config.network.clone();
            let hello = network.hello(Role::Peer, addr(0), 1, purpose);
            stage.give(Input::Incoming {
                conn: 91,
                hello: Hello { identity, ..hello },
                version: HIGHEST,
            });
            let answered = stage.effects.iter().any(|effect| {
                matches!(effect, Effect::Answer { conn: 91, answer: Response::Base(Answer::Refused(refusal)) }
                    if refusal.reason == Refused::WrongIdentity)
            });
            assert_eq!(answered, refused, "{purpose:?} by {identity:?}");
        }
    }
}

#[test]
fn another_identity_is_a_warning_only_if_the_member_keeps_its_address() {
    // Returns the level at which the refusal of a new process at the address of member 0 is logged.
    let refuse = |stage: &mut Stage, identity| {
        let hello = stage.peer.cx.config.network.hello(Role::Peer, addr(0), 9, Purpose::Ask);
        let hello = Hello { identity, ..hello };
        stage.effects.clear();
        stage.give(Input::Incoming { conn: 91, hello, version: HIGHEST });
        stage.effects.iter().find_map(|effect| match effect {
            Effect::Log(Event::Note { what: "link refused", severity, .. }) => Some(*severity),
            _ => None,
        })
    };
    let mut stage = stage();
    assert_eq!(refuse(&mut stage, OTHER), Some(Severity::Info), "it may have lost its disk");
    stage.pass(Duration::from_secs(20));
    assert_ne!(refuse(&mut stage, OTHER), Some(Severity::Warn), "a dead link takes time to end");
    stage.pass(Duration::from_secs(60));
    assert_eq!(refuse(&mut stage, OTHER), Some(Severity::Warn), "two processes use the address");

    // The seeds bind the address to the new process, which then loses its disk too.
    let record = alive(0).with(|facts| (facts.incarnation, facts.identity) = (8, OTHER));
    stage.peer.cx.members.merge(addr(0), record);
    assert_eq!(refuse(&mut stage, OTHER), None);
    assert_eq!(refuse(&mut stage, Some(Identity([3; 32]))), Some(Severity::Info));
}

#[test]
fn a_link_proves_a_neighbours_identity_before_any_seed_reports_it() {
    let mut stage = Stage::new(3, 3);
    let network = stage.peer.cx.config.network.clone();
    // This peer has no record of number 8.
    let link = network.hello(Role::Peer, addr(8), 1, Purpose::Link);
    stage.give(Input::Incoming {
        conn: 91,
        hello: Hello { identity: OWNER, ..link.clone() },
        version: HIGHEST,
    });
    assert!(stage.peer.neighbours().contains(&addr(8)));
    for (conn, purpose) in [(93, Purpose::Link), (95, Purpose::Errand), (97, Purpose::Ask)] {
        let hello = network.hello(Role::Peer, addr(8), 2, purpose);
        stage.give(Input::Incoming {
            conn,
            hello: Hello { identity: OTHER, ..hello },
            version: HIGHEST,
        });
        let refused = stage.effects.iter().any(|effect| {
            matches!(effect, Effect::Answer { conn: c, answer: Response::Base(Answer::Refused(refusal)) }
                if *c == conn && refusal.reason == Refused::WrongIdentity)
        });
        assert!(refused, "{purpose:?}");
    }
    // Without that link, this peer has no data about number 8 any more.
    stage.give(Input::Closed { conn: 91 });
    stage.give(Input::Incoming {
        conn: 99,
        hello: Hello { identity: OTHER, ..link },
        version: HIGHEST,
    });
    assert!(stage.peer.neighbours().contains(&addr(8)));
}

#[test]
fn a_process_with_another_identity_is_not_the_dialled_member() {
    for (identity, linked) in [(OWNER, true), (OTHER, false)] {
        let mut stage = stage();
        let conn = stage.dialled(addr(0)).expect("it links to member 0");
        let (role, from) = (Role::Peer, addr(0));
        let welcome = Welcome { role, from, incarnation: 1, leaving: false, clock: 0, identity };
        stage.give(Input::Opened { conn, welcome, version: HIGHEST });
        assert_eq!(stage.peer.neighbours().contains(&addr(0)), linked, "{identity:?}");
    }
}

/// Returns a message with this number in the name of member 0, signed by `signer`.
fn said(network: &Network, number: u64, signer: u8) -> Gossip {
    let mut gossip = Gossip {
        origin: addr(0),
        life: 1,
        number,
        offset: NOW.millis().cast_signed(),
        age: 0,
        payload: Bytes::from_static(b"said"),
        signature: None,
        batch: None,
    };
    let statement = statement(&network.name, &message_id(&gossip));
    gossip.signature = Some(Box::new(Toy(signer).sign(&statement)));
    gossip
}

/// The numbers of the delivered messages, and how many were passed on.
fn spread(stage: &Stage) -> (Vec<u64>, usize) {
    let delivered = |effect: &Effect| match effect {
        Effect::Reply(ToHost::Delivered(delivered)) => Some(delivered.message.gossip.number),
        _ => None,
    };
    let passed_on = stage.sent(|m| matches!(m, Message::Broadcast(Broadcast::Gossip(_))));
    (stage.effects.iter().filter_map(delivered).collect(), passed_on)
}

#[test]
fn a_message_forged_for_a_member_is_refused() {
    let mut stage = Stage::new(4, 0);
    (0..3).for_each(|number| _ = stage.link(number));
    stage.peer.gossip.author.sign_with(Some(Arc::new(Toy(5))));
    let network = stage.peer.cx.config.network.clone();
    stage.peer.cx.members.replace(addr(0), alive(0).with(|facts| facts.identity = OWNER));
    let conns: Vec<Conn> = stage.peer.cx.links();
    let hear = |stage: &mut Stage, gossip: Gossip| {
        stage.hear(conns[1], Message::Broadcast(Broadcast::Gossip(gossip)));
    };
    for number in 1..=64 {
        hear(&mut stage, said(&network, number, 2));
        hear(&mut stage, Gossip { signature: None, ..said(&network, number, 1) });
        if number == 32 {
            // Forged messages with the same number do not keep the genuine one out.
            hear(&mut stage, said(&network, 1, 1));
        }
    }
    assert_eq!(spread(&stage).0, [1], "only what member 0 has signed");
    assert!(spread(&stage).1 > 0, "and that is passed on");
    let closed =
        stage.effects.iter().any(|e| matches!(e, Effect::Close { conn } if *conn == conns[1]));
    assert!(closed, "who brings many forged messages makes them");
    assert_eq!(stage.peer.counters().forged, 65, "the link is closed then");
}

/// A peer that joins later never receives the identity that a member had before it lost its disk.
#[test]
fn a_message_signed_with_a_previous_identity_closes_no_link() {
    let mut stage = Stage::new(4, 3);
    stage.peer.gossip.author.sign_with(Some(Arc::new(Toy(5))));
    let network = stage.peer.cx.config.network.clone();
    let now = alive(0).with(|facts| (facts.incarnation, facts.identity) = (2, OWNER));
    stage.peer.cx.members.replace(addr(0), now);
    let conn = stage.peer.cx.links()[1];
    for number in 1..=400 {
        stage.hear(conn, Message::Broadcast(Broadcast::Gossip(said(&network, number, 2))));
    }
    let closed = stage.effects.iter().any(|e| matches!(e, Effect::Close { .. }));
    assert_eq!((spread(&stage).0, closed), (vec![], false));
}

#[test]
fn a_message_of_an_unknown_member_waits_for_its_record() {
    let mut stage = Stage::with(4, |config| config);
    let seed = stage.dialled(seed_addr()).expect("it is connected to its seed");
    for number in 1..4 {
        stage.link(number);
    }
    stage.peer.gossip.author.sign_with(Some(Arc::new(Toy(5))));
    let network = stage.peer.cx.config.network.clone();
    stage.peer.cx.members.remove(&addr(0));
    let conns: Vec<Conn> = stage.peer.cx.links();
    stage.hear(conns[1], Message::Broadcast(Broadcast::Gossip(said(&network, 1, 1))));
    stage.hear(conns[1], Message::Broadcast(Broadcast::Gossip(said(&network, 2, 2))));
    assert_eq!(spread(&stage).0, [0; 0], "nobody knows who that is");
    let record = alive(0).with(|facts| facts.identity = OWNER);
    stage.hear(seed, Message::ToPeer(ToPeer::Update([(addr(0), record)].into())));
    assert_eq!(spread(&stage).0, [1], "what it has signed, and not what somebody else has");
}

#[test]
fn a_message_whose_link_has_ended_before_its_record_still_waits_for_earlier_ones() {
    let mut stage = Stage::with(4, |config| config);
    let seed = stage.dialled(seed_addr()).expect("it is connected to its seed");
    let [lost, other] = [1, 2].map(|number| stage.link(number));
    stage.peer.gossip.author.sign_with(Some(Arc::new(Toy(5))));
    let network = stage.peer.cx.config.network.clone();
    stage.peer.cx.members.remove(&addr(0));
    stage.hear(lost, Broadcast::Gossip(said(&network, 6, 1)));
    stage.give(Input::Closed { conn: lost });
    let record = alive(0).with(|facts| facts.identity = OWNER);
    stage.hear(seed, Message::ToPeer(ToPeer::Update([(addr(0), record)].into())));
    for number in 1..=5 {
        stage.hear(other, Broadcast::Gossip(said(&network, number, 1)));
    }
    assert_eq!(spread(&stage).0, [1, 2, 3, 4, 5, 6]);
}

#[test]
fn a_member_is_not_suspected_just_after_a_later_one_has_joined_with_its_identity() {
    for (joined_millis_ago, suspicions) in [(0, 0), (10_000, 1)] {
        let mut stage = stage();
        let conn = stage.dialled(addr(0)).expect("it links to member 0");
        let (role, from, identity) = (Role::Peer, addr(0), OWNER);
        let welcome = Welcome { role, from, incarnation: 1, leaving: false, clock: 0, identity };
        stage.give(Input::Opened { conn, welcome, version: HIGHEST });
        let record = alive(8).with(|facts| {
            facts.incarnation = 2;
            facts.identity = OWNER;
            facts.at = stage.now.millis() - joined_millis_ago;
        });
        stage.peer.cx.members.merge(addr(8), record);
        stage.give(Input::Closed { conn });
        let probe = stage.probing(0).expect("its link broke");
        stage.give(Input::OpenFailed { conn: probe, error: OpenError::Unreachable.into() });
        assert_eq!(stage.events(suspected), suspicions);
    }
}
