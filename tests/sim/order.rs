//! Locks, messages, requests and tags never overtake the writes before them (docs/design/order.md).

use std::time::Duration;

use rumormill::proto::base::planted::{ClaimFlaw, OrderFlaw};
use rumormill::proto::kv::request::{Request, StoreError};
use rumormill::proto::kv::value::Value;
use rumormill::proto::machine::RequestId;
use rumormill::proto::machine::claims::{
    ClaimCommand, ClaimReply, ClaimRequest, ClaimTerm, HeldName, LastHolder,
};
use rumormill::proto::machine::commands::{PeerCommand, PeerReply, ToHost, ToPeerMachine};

use super::bandwidth::Rates;
use super::chaos::{for_all, numbers};
use super::clients::{ALL_USES, Clients, NAMES, Use};
use super::distance::Regions;
use super::node::{Kind, NodeId, State};
use super::workload::{Job, Workload, value};

const SECOND: Duration = Duration::from_secs(1);
const SEEDS: u8 = 3;
/// Number of names that a seed remembers.
const MAX_NAMES: usize = 4_096;
const NO_FLAWS: (ClaimFlaw, OrderFlaw) = (ClaimFlaw::None, OrderFlaw::None);

/// A network of new peers only.
fn network(number: u64, peers: usize, regions: Option<Regions>) -> Workload {
    // These numbers have no earlier release, and every second one has a key.
    let mut load = Workload::apart(8 * number + 6 + number % 2, SEEDS, peers, regions);
    (load.world.disks_survive, load.other_replies) = (true, Some(Vec::new()));
    load
}

fn violations(load: &Workload) -> Vec<String> {
    load.world
        .checks
        .iter()
        .flat_map(|checks| &checks.violations)
        .map(ToString::to_string)
        .collect()
}

/// Lets the programs work without a pause, while `disturb` is called ten times a second.
fn work(load: &mut Workload, number: u64, uses: &[Use], mut disturb: impl FnMut(&mut Workload)) {
    let mut clients = Clients::new(number);
    (clients.uses, clients.names, clients.pause) = (uses.into(), 1, Duration::from_millis(20));
    load.world.clients = Some(Box::new(clients));
    let end = load.world.now + 300 * SECOND;
    while !load.world.clients().is_done() {
        assert!(load.world.now < end, "number {number} does not end");
        load.run_for(SECOND / 10);
        disturb(load);
    }
    load.run_for(10 * SECOND);
}

#[test]
fn without_faults_all_results_are_right_and_nothing_has_the_mark() {
    for_all(numbers(6, 12), |number| {
        // More than 16 writers no longer fit into the past of a write.
        let peers = if number % 2 == 0 { 9 } else { 20 };
        let far =
            [[0, 40, 110], [40, 0, 75], [110, 75, 0]].map(|row| row.map(Duration::from_millis));
        let of = (0..peers + usize::from(SEEDS)).map(|id| id % 3).collect();
        let mut load = network(
            number,
            peers,
            (number % 3 == 2).then_some(Regions { of, one_way: far, loss: 0.0 }),
        );
        load.set_all_rates(if number % 3 == 0 { Rates::UNLIMITED } else { Rates::mbit(20.0) });
        work(&mut load, number, &ALL_USES, |_| {});
        load.write_trace(&format!("order-{number}"));
        assert_eq!(violations(&load), [""; 0], "number {number}");
        let steps = load.world.clients().count_of(NAMES[0]);
        assert!(steps > 20 && load.world.tally.get("reports read") > 200, "{}", load.world.tally);
        for id in &load.peers {
            let peer = load.world.nodes[*id].peer().unwrap();
            let counter: Vec<_> =
                peer.replica().store().get(NAMES[0]).iter().map(|it| it.value.json()).collect();
            assert_eq!(counter, [steps], "number {number}");
            assert!(peer.incomplete_deliveries().all(|(_, count)| count == 0), "number {number}");
        }
    });
}

/// Holders crash or are cut off from the other peers, and start again later.
fn run_with_faults(
    number: u64,
    uses: &[Use],
    (of_claims, of_order): (ClaimFlaw, OrderFlaw),
) -> Vec<String> {
    let mut load = network(number, 6, None);
    load.set_all_rates(Rates::mbit(10.0));
    load.world.plant_both(of_claims, of_order);
    let mut rounds = 0;
    work(&mut load, number, uses, |load| {
        rounds += 1;
        let holds = |id: &NodeId| {
            load.world.nodes[*id].peer().is_some_and(|peer| peer.claim_token(NAMES[0]).is_some())
        };
        match (rounds % 100, load.peers.iter().copied().find(holds)) {
            (5, _) => load.world.cut_between(1 << load.peers[0], u64::MAX << load.peers[1]),
            (80, _) => load.world.heal(),
            (1.., Some(id)) if rounds % 4 == 0 && load.world.peers_up().len() > 3 => {
                load.world.crash(id)
            }
            (0, _) => {
                for id in load.peers.clone() {
                    if load.world.nodes[id].state == State::Down {
                        load.world.start(id);
                    }
                }
            }
            _ => {}
        }
    });
    violations(&load)
}

#[test]
fn the_programs_find_each_planted_defect_of_the_order() {
    let of_order = |flaw| (ClaimFlaw::None, flaw);
    for (flaws, used, words) in [
        ((ClaimFlaw::ForgetsPast, OrderFlaw::None), Use::Count, "under the lock"),
        (of_order(OrderFlaw::SkipsPoll), Use::Count, "last holder Lost"),
        (of_order(OrderFlaw::IgnoresNumbers), Use::Notice, "gets message"),
        (of_order(OrderFlaw::IgnoresPast), Use::Notice, "after a message"),
        (of_order(OrderFlaw::IgnoresPast), Use::Tag, "after a tag"),
        (of_order(OrderFlaw::IgnoresPast), Use::Request, "after a request"),
        (of_order(OrderFlaw::IgnoresPast), Use::Request, "after a reply"),
        (of_order(OrderFlaw::HidesMark), Use::Count, "after a grant"),
    ] {
        let finds = |number: &u64| {
            run_with_faults(*number, &[used], flaws).iter().any(|it| it.contains(words))
        };
        let number =
            (0..100).find(finds).unwrap_or_else(|| panic!("{flaws:?} was not found: {words}"));
        println!("{flaws:?}: found with number {number}");
        assert_eq!(run_with_faults(number, &[used], NO_FLAWS), [""; 0], "number {number}");
    }
}

/// Runs until a peer has given a reply, and returns what `pick` makes of it.
fn reply<T>(load: &mut Workload, id: NodeId, pick: impl Fn(&ToHost) -> Option<T>) -> T {
    let find = |load: &Workload| {
        load.other_replies.iter().flatten().filter(|(of, _)| *of == id).find_map(|(_, it)| pick(it))
    };
    load.run_until(120 * SECOND, |load| find(load).is_some()).expect("a reply");
    let found = find(load).unwrap();
    load.other_replies = Some(Vec::new());
    found
}

/// Claims a name, and returns the grant with its last holder and its mark.
fn take(load: &mut Workload, id: NodeId, name: &str) -> (HeldName, LastHolder, bool) {
    let claim = ClaimRequest { name: name.into(), lease: 2 * SECOND, wait: 120 * SECOND };
    load.world.command(
        id,
        ClaimCommand::Claim { request: RequestId(1), claim, term: ClaimTerm::Program },
    );
    reply(load, id, |reply| match reply {
        ToHost::Claim(ClaimReply::Inherited { held, last_holder, is_incomplete }) => {
            Some((held.clone(), *last_holder, *is_incomplete))
        }
        _ => None,
    })
}

fn release(load: &mut Workload, id: NodeId, HeldName { name, token }: HeldName) {
    load.world.command(id, ClaimCommand::Release { name, token });
}

/// Uses the store through a claim, and returns the number of versions in the answer.
fn as_holder(
    load: &mut Workload,
    id: NodeId,
    held: &HeldName,
    request: Request,
) -> Result<usize, StoreError> {
    load.world.command(
        id,
        ToPeerMachine::StoreAsHolder { held: held.clone(), token: u64::MAX, request, seen: None },
    );
    reply(load, id, |reply| match reply {
        ToHost::Base(PeerReply::Stored { reply, .. }) => {
            Some(reply.clone().map(|done| done.versions.len()))
        }
        _ => None,
    })
}

fn read() -> Request {
    Request::Get("k".into())
}

/// Lets the first peer write under a lock and release it, while it reaches the seeds and no other peer.
fn write_apart(load: &mut Workload, name: &str) {
    let writer = load.peers[0];
    load.world.cut_between(1 << writer, u64::MAX << load.peers[1]);
    let (held, ..) = take(load, writer, name);
    assert_eq!(as_holder(load, writer, &held, Request::put("k", value(1))), Ok(0));
    release(load, writer, held);
    load.run_for(SECOND / 10);
}

#[test]
fn a_holder_is_told_of_a_cut_store_also_after_an_idle_holder_and_a_restart_of_the_seeds() {
    let mut load = network(0, 3, None);
    let [_, second, third] = load.peers[..] else { unreachable!() };
    write_apart(&mut load, "job");
    let (held, last_holder, is_incomplete) = take(&mut load, second, "job");
    assert_eq!((last_holder, is_incomplete), (LastHolder::Released, true));
    assert_eq!(as_holder(&mut load, second, &held, read()), Err(StoreError::Behind));
    release(&mut load, second, held.clone());
    assert_eq!(
        as_holder(&mut load, second, &held, Request::put("k", value(2))),
        Err(StoreError::ClaimLost)
    );
    load.run_for(SECOND);
    (0..usize::from(SEEDS)).for_each(|seed| load.world.crash(seed));
    (0..usize::from(SEEDS)).for_each(|seed| load.world.start(seed));
    let (held, _, is_incomplete) = take(&mut load, third, "job");
    assert!(is_incomplete);
    load.world.heal();
    load.run_for(20 * SECOND);
    // This request makes the peer ask the silent members again.
    assert_eq!(as_holder(&mut load, third, &held, read()), Err(StoreError::Behind));
    load.run_for(SECOND);
    assert_eq!(as_holder(&mut load, third, &held, read()), Ok(1));
}

#[test]
fn writes_that_are_lost_for_good_mark_one_grant() {
    let mut load = network(0, 3, None);
    let [writer, second, third] = load.peers[..] else { unreachable!() };
    write_apart(&mut load, "job");
    load.world.crash(writer);
    load.run_for(30 * SECOND);
    load.world.heal();
    load.world.watch.as_mut().unwrap().sent = Some(0);
    let (held, _, is_incomplete) = take(&mut load, second, "job");
    let sent = load.world.watch.as_ref().and_then(|watch| watch.sent).unwrap();
    assert!(sent < 50_000, "the renewals during the wait took {sent} bytes");
    release(&mut load, second, held);
    assert_eq!((is_incomplete, take(&mut load, third, "job").2), (true, false));
}

#[test]
fn a_peer_that_has_just_started_asks_the_members_once_it_knows_them() {
    let mut load = network(0, 3, None);
    let second = load.peers[1];
    write_apart(&mut load, "job");
    let (held, ..) = take(&mut load, second, "job");
    release(&mut load, second, held);
    load.run_for(SECOND);
    let newcomer = load.add_peer();
    assert!(take(&mut load, newcomer, "job").2, "the writer is cut off, and cannot have answered");
}

#[test]
fn the_seeds_need_bounded_room_for_any_number_of_names_and_keep_their_pasts() {
    let mut load = network(0, 3, None);
    (load.world.checks, load.world.conditions.disk) = (None, Default::default());
    let other = load.peers[1];
    write_apart(&mut load, "job");
    let began = load.world.now;
    // Each name has a past, which the seeds merge with that of "job" when they forget both.
    load.offer(other, &Job::Write(value(1)), 1, Duration::ZERO);
    for round in 0..MAX_NAMES / 100 + 5 {
        for place in 0..100 {
            let claim = ClaimRequest {
                name: format!("{round} {place}").into(),
                lease: SECOND,
                wait: 20 * SECOND,
            };
            let term = ClaimTerm::Ttl(SECOND);
            load.world.command(
                load.peers[0],
                ClaimCommand::Claim { request: RequestId(place), claim, term },
            );
        }
        load.run_for(SECOND / 2);
    }
    load.run_for(2 * SECOND);
    for disk in load.world.disks.values() {
        let kept = &disk.kept.last_holders;
        assert!(
            !kept.contains_key("job") && (MAX_NAMES / 2..=MAX_NAMES + 1).contains(&kept.len()),
            "{}",
            kept.len()
        );
    }
    assert!(load.world.now.since(began) < 60 * SECOND);
    load.other_replies = Some(Vec::new());
    assert!(take(&mut load, other, "job").2, "the forgotten name has lost its past");
}

#[test]
fn a_wait_goes_on_while_a_slow_link_brings_the_writes() {
    let mut load = network(0, 2, None);
    let [writer, reader] = load.peers[..] else { unreachable!() };
    load.set_all_rates(Rates::mbit(1.0));
    let (held, ..) = take(&mut load, writer, "job");
    load.offer(writer, &Job::Write(value(900_000)), 4, Duration::ZERO);
    load.run_until(60 * SECOND, |load| load.unaccepted() == 0).unwrap();
    load.offer(writer, &Job::Publish(10), 1, Duration::ZERO);
    release(&mut load, writer, held);
    let began = load.world.now;
    let (.., is_incomplete) = take(&mut load, reader, "job");
    load.write_trace("slow-order");
    assert!(!is_incomplete);
    assert!(load.world.now.since(began) > 15 * SECOND, "the wait was too short to show anything");
    let peer = load.world.nodes[reader].peer().unwrap();
    assert_eq!((peer.replica().store().iter().count(), load.delivered[&reader].len()), (4, 1));
    assert!(peer.incomplete_deliveries().all(|(_, count)| count == 0));
}

#[test]
fn a_wait_goes_on_while_large_values_and_messages_move_towards_a_far_peer() {
    for_all(numbers(4, 8), |number| {
        let mut load = network(number / 2, 9, None);
        let (writer, reader) = (load.peers[8], load.peers[7]);
        load.set_all_rates(Rates::mbit(1.5));
        let (held, ..) = take(&mut load, writer, "job");
        let large =
            if number % 2 == 0 { Job::Write(value(900_000)) } else { Job::Publish(900_000) };
        load.offer(writer, &large, 2, Duration::ZERO);
        load.offer(writer, &Job::Publish(10), 1, Duration::ZERO);
        load.run_until(120 * SECOND, |load| load.unaccepted() == 0).unwrap();
        release(&mut load, writer, held);
        assert!(!take(&mut load, reader, "job").2, "number {number}");
        load.run_until(300 * SECOND, |load| load.undelivered(&load.peers) == 0).unwrap();
        load.write_trace(&format!("far-order-{number}"));
        for id in &load.peers {
            let peer = load.world.nodes[*id].peer().unwrap();
            assert!(peer.incomplete_deliveries().all(|(_, count)| count == 0), "number {number}");
        }
    });
}

#[test]
fn a_peer_without_a_replica_or_a_delivery_wait_waits_for_no_writes() {
    for has_replica in [false, true] {
        let mut load = network(0, 3, None);
        let reader = load.peers[2];
        load.crash(reader);
        let Kind::Peer(config) = &mut load.world.nodes[reader].kind else { unreachable!() };
        *config = if has_replica {
            config.clone().delivery_wait(Duration::ZERO)
        } else {
            config.clone().replicates(false)
        };
        load.run_for(SECOND);
        load.world.start(reader);
        load.run_for(10 * SECOND);
        write_apart(&mut load, "job");
        let began = load.world.now;
        assert_eq!(take(&mut load, reader, "job").2, has_replica);
        assert!(load.world.now.since(began) < SECOND / 10);
    }
}

#[test]
fn of_two_writes_in_a_partition_the_later_one_wins_everywhere() {
    for later in [0, 1] {
        let mut load = network(0, 2, None);
        let (early, late) = (load.peers[1 - later], load.peers[later]);
        load.world.cut_between(1 << early, 1 << late);
        // The side of the early write has counted much further.
        load.offer(early, &Job::Write(value(1)), 50, Duration::ZERO);
        for (id, text) in [(early, "early"), (late, "late")] {
            load.run_for(2 * SECOND);
            let request = Request::put("k", Value::new(&text.into()).unwrap());
            load.world.command(id, PeerCommand::Store { token: u64::MAX, request, seen: None });
        }
        load.world.heal();
        load.run_for(20 * SECOND);
        for id in [early, late] {
            let versions = load.world.nodes[id].peer().unwrap().replica().store().get("k");
            assert!(
                versions.iter().map(|it| it.value.json()).eq(["late", "early"]),
                "{versions:?}"
            );
        }
    }
}
