//! Tests of the registry data that peers are sent: the list, and updates.

use super::*;
use crate::proto::machine::commands::SeedChange;
use crate::proto::message::Envelope;

#[test]
fn the_member_list_is_cached_until_a_record_changes() {
    let mut stage = Stage::new(3);
    stage.member(0);
    let conn = stage.call(peer_addr(0), Role::Peer, Purpose::Membership);
    let ask = |request| Message::ToSeed(ToSeed::Refresh { request, digest: [0; 32], list: 1 });
    stage.receive(conn, ask(1));
    let other = stage.call(peer_addr(0), Role::Peer, Purpose::Membership);
    stage.receive(other, ask(2));
    let [(_, first), (_, second)] = &lists(&stage)[..] else { panic!("{:?}", stage.effects) };
    assert!(Arc::ptr_eq(first, second), "made twice");
    stage.member(1);
    stage.receive(conn, ask(3));
    let [(_, third)] = &lists(&stage)[..] else { panic!("{:?}", stage.effects) };
    assert_eq!((first.len(), third.len()), (1, 2), "the new member is on the next one");
}

/// Connections over which peers were sent changed records.
fn told(stage: &Stage) -> Vec<Conn> {
    let conns = |effect: &Effect| match effect {
        Effect::Send {
            conn,
            message: Envelope::Base(Message::ToPeer(ToPeer::Update(_) | ToPeer::News { .. })),
        } => {
            vec![*conn]
        }
        Effect::SendMany {
            conns,
            message: Envelope::Base(Message::ToPeer(ToPeer::News { .. })),
        } => conns.clone(),
        _ => Vec::new(),
    };
    stage.effects.iter().flat_map(conns).collect()
}

#[test]
fn a_peer_gets_no_records_while_its_registration_is_open_nor_with_a_denial() {
    let mut stage = Stage::new(3);
    register(&mut stage);
    stage.member(5);
    stage.pass(Duration::from_millis(100));
    assert_eq!(told(&stage), [] as [Conn; 0]);
    stage.vote(1, false);
    stage.vote(2, false);
    assert_eq!(stage.sent(|m| matches!(m, Message::ToPeer(ToPeer::Denied { request: 7, .. }))), 1);
    assert_eq!(told(&stage), [] as [Conn; 0]);
}

#[test]
fn a_peer_that_waits_to_be_registered_gets_changes_with_its_list() {
    let mut stage = Stage::new(3);
    let waiting = register(&mut stage);
    let other = stage.call(peer_addr(1), Role::Peer, Purpose::Membership);
    stage.probe(peer_addr(0), Ok((9, false)));
    stage.member(5);
    stage.pass(Duration::from_millis(100));
    assert_eq!(told(&stage), [other]);
    stage.vote(1, true);
    let ballot = stage.seed.parts.proposals.counts().0;
    stage.receive(stage.conn_to(2), Message::Council(Council::Committed { ballot, list: 1 }));
    let [(conn, list)] = &lists(&stage)[..] else { panic!("{:?}", stage.effects) };
    assert_eq!(*conn, waiting);
    assert!(list.iter().any(|(peer, _)| *peer == peer_addr(5)), "{list:?}");
    stage.member(6);
    stage.pass(Duration::from_millis(100));
    assert_eq!(told(&stage), [waiting, other], "from then on it is told like all");
}

/// The answers of the seed in short: kind, number of the update or request, and number of records.
fn ask(stage: &mut Stage, conn: Conn, message: ToSeed) -> Vec<(&'static str, u64, usize)> {
    stage.effects.clear();
    stage.receive(conn, Message::ToSeed(message));
    let said = stage.effects.iter().filter_map(|effect| match effect {
        Effect::Send { message: Envelope::Base(Message::ToPeer(said)), .. } => Some(match said {
            ToPeer::News { number, records, .. } => ("news", *number, records.len()),
            ToPeer::Told { request, news } => ("told", *news, *request as usize),
            ToPeer::Unchanged { request } => ("unchanged", *request, 0),
            ToPeer::List { request, records, .. } => ("list", *request, records.len()),
            other => panic!("{other:?}"),
        }),
        _ => None,
    });
    said.collect()
}

fn refresh(request: u64, digest: [u8; 32]) -> ToSeed {
    ToSeed::Refresh { request, digest, list: 1 }
}

#[test]
fn a_peer_gets_the_updates_that_it_has_missed_and_not_the_whole_list() {
    let mut stage = Stage::new(3);
    let conn = stage.call(peer_addr(0), Role::Peer, Purpose::Membership);
    (0..3).for_each(|number| stage.member(number));
    stage.pass(Duration::from_millis(100));
    let ask = |stage: &mut Stage, message| ask(stage, conn, message);
    let digest = stage.seed.registry().status_digest();
    assert_eq!(ask(&mut stage, refresh(1, digest)), [("unchanged", 1, 0), ("told", 1, 1)]);
    (3..5).for_each(|number| stage.member(number));
    stage.pass(Duration::from_millis(100));
    let sum = stage.seed.registry().sum();
    let since = |request, news| ToSeed::Since { request, news, sum, list: 1 };
    assert_eq!(ask(&mut stage, since(2, 1)), [("news", 2, 2), ("unchanged", 2, 0)]);
    assert_eq!(ask(&mut stage, since(3, 2)), [("unchanged", 3, 0)]);
    let never_told = since(4, 9);
    assert_eq!(ask(&mut stage, never_told), [("list", 4, 5), ("told", 2, 4)]);
    stage.pass(Duration::from_secs(1));
    let mistaken = ToSeed::Since { request: 5, news: 2, sum: sum + 1, list: 1 };
    assert_eq!(ask(&mut stage, mistaken), [("list", 5, 5), ("told", 2, 5)]);
}

#[test]
fn a_peer_with_an_earlier_list_gets_the_updates_after_it() {
    let mut stage = Stage::new(3);
    let conn = stage.call(peer_addr(0), Role::Peer, Purpose::Membership);
    let mut known = Vec::new();
    for number in 0..3 {
        stage.member(number);
        stage.pass(Duration::from_millis(100));
        known.push(stage.seed.registry().status_digest());
    }
    assert_eq!(ask(&mut stage, conn, refresh(1, known[2])), [("unchanged", 1, 0), ("told", 3, 1)]);
    let missed = [("unchanged", 2, 0), ("news", 2, 1), ("news", 3, 1), ("told", 3, 2)];
    assert_eq!(ask(&mut stage, conn, refresh(2, known[0])), missed);
    // A change that waits for the next update is not sent before.
    stage.member(3);
    let missed = [("unchanged", 3, 0), ("news", 3, 1), ("told", 3, 3)];
    assert_eq!(ask(&mut stage, conn, refresh(3, known[1])), missed);
    assert_eq!(ask(&mut stage, conn, refresh(4, [0; 32])), [("list", 4, 4), ("told", 3, 4)]);
    stage.effects.clear();
    stage.pass(Duration::from_millis(100));
    assert_eq!(told(&stage), [conn]);
}

#[test]
fn a_reporter_of_a_known_death_gets_it_with_the_next_update() {
    let mut stage = Stage::new(3);
    (0..3).for_each(|number| stage.member(number));
    let conn = stage.call(peer_addr(1), Role::Peer, Purpose::Membership);
    let dead = Record::plain(5, Status::Dead, 1, vec![0, 1]);
    stage.seed.registry.registry_mut().merge(peer_addr(0), dead);
    let mut report = |incarnation| {
        let (peer, text) = (peer_addr(0), String::new());
        stage.receive(conn, Message::ToSeed(ToSeed::DeadNode { peer, incarnation, text }));
        told(&stage)
    };
    assert_eq!(report(5), [] as [Conn; 0]);
    assert_eq!(report(6), [conn], "of that life nothing is known here");
}

#[test]
fn a_member_whose_record_was_dropped_is_not_brought_back_by_its_old_votes() {
    let mut stage = Stage::new(3);
    stage.member(0);
    let alive = stage.seed.registry().get(&peer_addr(0)).cloned().unwrap();
    let conn = stage.conn_to(1);
    stage.receive(conn, commit(7, Record::plain(1, Status::Dead, 1, vec![0, 1])));
    assert_eq!(stage.status(0), Some(Status::Dead));
    stage.receive(conn, Message::Council(Council::Forget(vec![(peer_addr(0), 1)])));
    assert_eq!(stage.status(0), None);
    stage.receive(conn, commit(8, alive));
    assert_eq!(stage.status(0), None, "that life is over");
    stage.receive(conn, commit(9, Record::plain(2, Status::Alive, 1, vec![0, 1])));
    assert_eq!(stage.status(0), Some(Status::Alive), "and the next one is not");
}

#[test]
fn repeated_foundings_cause_a_bounded_number_of_registry_copies() {
    let mut stage = Stage::new(3);
    stage.member(0);
    stage.seed.parts.bootstrap.set_founders(&[7]);
    let conn = stage.conn_to(1);
    for mark in 8..100 {
        let (founders, digest) = (vec![mark], [0; 32]);
        let (count, standing, list) = (1, BootstrapStage::Voting, 1);
        let compare = Council::Compare { count, digest, standing, founders, list };
        stage.receive(conn, Message::Council(compare));
    }
    let copies = stage.effects.iter().filter(|effect| match effect {
        Effect::Persist { changes, .. } => {
            changes.iter().any(|change| matches!(change, SeedChange::SetAside(_)))
        }
        _ => false,
    });
    assert_eq!(copies.count(), 4);
}
