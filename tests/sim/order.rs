//! Locks, messages, requests and tags never overtake the writes before them (docs/design/order.md).

use std::time::Duration;

use rumormill::internals::proto::base::bound::{Bound, Drawn};
use rumormill::internals::proto::base::planted::{ClaimFlaw, OrderFlaw};
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::base::version_vector::Seen;
use rumormill::internals::proto::kv::request::{ClientRequest, Copies, Request, StoreError};
use rumormill::internals::proto::kv::value::Value;
use rumormill::internals::proto::machine::RequestId;
use rumormill::internals::proto::machine::claims::{
    ClaimCommand, ClaimError, ClaimReply, ClaimRequest, ClaimTerm, DataWait, HeldName, LastHolder,
    Work,
};
use rumormill::internals::proto::machine::commands::{PeerCommand, ToHost};
use rumormill::internals::proto::machine::delivery::{Audience, Delivered, Incomplete};

use super::bandwidth::Rates;
use super::chaos::{for_all, numbers};
use super::clients::{ALL_USES, Clients, NAMES, Use};
use super::distance::Regions;
use super::node::{Kind, NodeId, State};
use super::workload::{Job, Workload, value};
use super::world::START;
use super::world::unordered;

const SECOND: Duration = Duration::from_secs(1);
const SEEDS: u8 = 3;
/// Number of names for which a seed keeps votes.
const MAX_NAMES: usize = 4_096;
const NO_FLAWS: (ClaimFlaw, OrderFlaw) = (ClaimFlaw::None, OrderFlaw::None);

/// A network of new peers only.
pub fn network(number: u64, peers: usize, regions: Option<Regions>) -> Workload {
    // These numbers have no earlier release, and every second one has a key.
    let mut load = Workload::apart(8 * number + 6 + number % 2, SEEDS, peers, regions);
    (load.world.disks_survive, load.other_replies) = (true, Some(Vec::new()));
    load
}

pub fn violations(load: &Workload) -> Vec<String> {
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
    for_all(numbers(3, 12), |number| {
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
            (40 | 80, _) => load.world.heal(),
            (41..50, Some(id)) => load.world.cut(1 << id),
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
    load.write_trace("order-faults");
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
        // The search begins at a number that has found the two rare defects, which only saves time.
        let is_rare = matches!(flaws.1, OrderFlaw::SkipsPoll | OrderFlaw::HidesMark);
        let number = (if is_rare { 7 } else { 0 }..100)
            .find(finds)
            .unwrap_or_else(|| panic!("{flaws:?} was not found: {words}"));
        println!("{flaws:?}: found with number {number}");
        assert_eq!(run_with_faults(number, &[used], NO_FLAWS), [""; 0], "number {number}");
    }
}

/// Runs until a peer has given a reply, and returns what `pick` makes of it.
pub fn reply<T>(load: &mut Workload, id: NodeId, pick: impl Fn(&ToHost) -> Option<T>) -> T {
    let find = |load: &Workload| {
        load.other_replies.iter().flatten().filter(|(of, _)| *of == id).find_map(|(_, it)| pick(it))
    };
    load.run_until(120 * SECOND, |load| find(load).is_some()).expect("a reply");
    let found = find(load).unwrap();
    load.other_replies = Some(Vec::new());
    found
}

/// A grant with its last holder and its mark.
pub type Grant = (HeldName, LastHolder, bool);

pub fn claim(
    load: &mut Workload,
    id: NodeId,
    name: &str,
    wait: Duration,
    data: Option<DataWait>,
) -> Result<Grant, ClaimError> {
    let claim = ClaimRequest { name: name.into(), lease: 2 * SECOND, wait };
    let (request, term) = (RequestId(u64::MAX), ClaimTerm::Program);
    load.world.command(id, ClaimCommand::Claim { request, claim, term, data });
    reply(load, id, |reply| match reply {
        ToHost::Claim(ClaimReply::Inherited { held, last_holder, is_incomplete, .. }) => {
            Some(Ok((held.clone(), *last_holder, *is_incomplete)))
        }
        ToHost::Claim(ClaimReply::Claimed { result: Err(error), .. }) => Some(Err(error.clone())),
        _ => None,
    })
}

/// Waits for a name in the usual way.
pub fn take(load: &mut Workload, id: NodeId, name: &str) -> Grant {
    claim(load, id, name, 120 * SECOND, Some(DataWait::default())).unwrap()
}

pub fn release(load: &mut Workload, id: NodeId, HeldName { name, token }: HeldName) {
    load.world.command(id, ClaimCommand::Release { name, token });
}

/// Uses the store through a claim, and returns the number of versions in the answer. A write asks
/// for one copy, so that a test can lose it.
pub fn as_holder(
    load: &mut Workload,
    id: NodeId,
    held: &HeldName,
    request: Request,
) -> Result<usize, StoreError> {
    let fences = vec![held.clone().into()];
    let request =
        ClientRequest { token: u64::MAX, request, seen: None, copies: Copies::One, fences };
    load.world.command(id, request);
    reply(load, id, |reply| match reply {
        ToHost::Stored { reply, .. } => Some(reply.clone().map(|done| done.versions.len())),
        _ => None,
    })
}

pub fn read() -> Request {
    Request::Get("k".into())
}

/// Lets the first peer write under a lock and release it, while it reaches the seeds and no other
/// peer.
pub fn write_apart(load: &mut Workload, name: &str) {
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
    assert_eq!(as_holder(&mut load, third, &held, read()), Ok(1));
}

#[test]
fn writes_that_are_lost_for_good_mark_each_grant() {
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
    assert_eq!((is_incomplete, take(&mut load, third, "job").2), (true, true));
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

/// Lets a peer hold so many new names, each for a second.
fn use_names(load: &mut Workload, id: NodeId, count: usize) {
    for round in 0..count.div_ceil(100) {
        for place in 0..100 {
            let name = format!("{round} {place}").into();
            let claim = ClaimRequest { name, lease: SECOND, wait: 20 * SECOND };
            let (request, term) = (RequestId(place), ClaimTerm::Ttl(SECOND));
            let data = Some(DataWait::default());
            load.world.command(id, ClaimCommand::Claim { request, claim, term, data });
        }
        load.run_for(SECOND / 2);
    }
    load.run_for(2 * SECOND);
    load.other_replies = Some(Vec::new());
}

/// Takes and releases a name. Returns whether that took longer than some round trips, and whether
/// it had the mark.
fn is_late_or_marked(load: &mut Workload, id: NodeId, name: &str) -> (bool, bool) {
    let began = load.world.now;
    let (held, _, is_incomplete) = take(load, id, name);
    release(load, id, held);
    (load.world.now.since(began) > SECOND / 10, is_incomplete)
}

#[test]
fn a_name_keeps_its_past_among_thousands_and_a_new_name_has_none() {
    let mut load = network(0, 3, None);
    (load.world.checks, load.world.conditions.disk) = (None, Default::default());
    let [writer, other, _] = load.peers[..] else { unreachable!() };
    write_apart(&mut load, "job");
    use_names(&mut load, writer, MAX_NAMES + 400);
    assert_eq!(is_late_or_marked(&mut load, other, "new"), (false, false));
    (0..usize::from(SEEDS)).for_each(|seed| load.world.crash(seed));
    (0..usize::from(SEEDS)).for_each(|seed| load.world.start(seed));
    assert!(take(&mut load, other, "job").2, "the name has lost its past");
}

#[test]
fn seeds_without_room_for_further_names_cost_each_peer_one_wait() {
    let _bounds = Drawn::new(|bound| {
        matches!(bound, Bound::Names | Bound::FormerNames).then_some(bound.least() * 100)
    });
    let mut load = network(0, 3, None);
    let [writer, other, _] = load.peers[..] else { unreachable!() };
    write_apart(&mut load, "job");
    use_names(&mut load, writer, 1_500);
    assert!(Bound::FormerNames.was_reached());
    assert!(load.world.disks.values().all(|disk| disk.kept.last_holders.len() < 600));
    let (held, _, is_incomplete) = take(&mut load, other, "job");
    assert!(is_incomplete, "the seeds have dropped its past, and the writer is cut off");
    release(&mut load, other, held);
    load.world.heal();
    load.run_for(20 * SECOND);
    assert!(!is_late_or_marked(&mut load, other, "first").1);
    load.world.hang(writer);
    assert_eq!(is_late_or_marked(&mut load, other, "second"), (false, false));
}

#[test]
fn a_write_that_is_lost_with_its_machine_is_not_waited_for_by_each_name() {
    let mut load = network(0, 3, None);
    let [writer, other, _] = load.peers[..] else { unreachable!() };
    write_apart(&mut load, "job");
    for name in ["first", "second"] {
        is_late_or_marked(&mut load, writer, name);
    }
    load.run_for(SECOND);
    load.world.crash(writer);
    load.run_for(30 * SECOND);
    for name in ["first", "second"] {
        let began = load.world.now;
        assert!(take(&mut load, other, name).2);
        assert!(load.world.now.since(began) < SECOND, "{name}");
    }
}

#[test]
fn no_release_gives_up_the_write_of_a_sleeping_laptop() {
    let mut load = network(0, 3, None);
    let [laptop, second, third] = load.peers[..] else { unreachable!() };
    write_apart(&mut load, "job");
    load.world.hang(laptop);
    load.run_for(30 * SECOND);
    let required = Some(DataWait::default().required());
    for id in [second, third, second] {
        let Err(ClaimError::Behind(missing)) = claim(&mut load, id, "job", 8 * SECOND, required)
        else {
            panic!("the claim has not waited for the write")
        };
        assert_eq!((missing.count, missing.writers), (1, vec![load.world.nodes[laptop].addr]));
    }
    let (held, _, is_incomplete) = take(&mut load, second, "job");
    assert!(is_incomplete);
    load.world.command(second, ClaimCommand::Finish { held: held.clone(), work: Work::NotBegun });
    release(&mut load, second, held);
    let (held, ..) = claim(&mut load, third, "job", SECOND, None).unwrap();
    release(&mut load, third, held);

    // These programs drop their claims without a request to the store, as an early `?` does.
    for id in [third, second] {
        let (held, _, is_incomplete) = take(&mut load, id, "job");
        assert!(is_incomplete, "no holder has given the write up");
        release(&mut load, id, held);
    }

    let (held, ..) = take(&mut load, third, "job");
    load.world
        .command(third, PeerCommand::GiveUpLostWrites { held: held.clone(), token: u64::MAX });
    load.run_for(SECOND);
    release(&mut load, third, held);
    assert!(claim(&mut load, second, "job", SECOND, required).is_ok());
}

#[test]
fn standbys_that_require_the_data_wait_until_a_leader_without_power_is_removed() {
    let mut load = network(0, 3, None);
    let [leader, standby, _] = load.peers[..] else { unreachable!() };
    take(&mut load, leader, "job");
    load.world.hang(leader);
    let required = Some(DataWait::default().required());
    let (_, last_holder, is_incomplete) =
        claim(&mut load, standby, "job", 100 * SECOND, required).unwrap();
    assert_eq!((last_holder, is_incomplete), (LastHolder::Lost, false));
}

#[test]
fn a_holder_that_ran_nothing_passes_on_that_the_name_was_lost() {
    let mut load = network(0, 2, None);
    let mut told = Vec::new();
    for work in [
        Work::NotBegun,
        Work::Unfinished,
        Work::NotBegun,
        Work::Finished,
        Work::NotBegun,
        Work::Finished,
    ] {
        let id = load.peers[told.len() % 2];
        let (held, last_holder, _) = take(&mut load, id, "job");
        load.world.command(id, ClaimCommand::Finish { held: held.clone(), work });
        release(&mut load, id, held);
        told.push(last_holder);
    }
    let (unknown, lost, released) = (LastHolder::Unknown, LastHolder::Lost, LastHolder::Released);
    assert_eq!(told, [unknown, unknown, lost, lost, released, released]);
}

#[test]
fn a_laptop_that_has_missed_the_end_of_all_seeds_reads_no_old_value_without_a_mark() {
    for pause in [30 * SECOND, 700 * SECOND] {
        let mut load = network(0, 3, None);
        let [writer, _, laptop] = load.peers[..] else { unreachable!() };
        load.world.checks = None;
        load.world.cut(1 << laptop);
        let (held, ..) = take(&mut load, writer, "job");
        assert_eq!(as_holder(&mut load, writer, &held, Request::put("k", value(1))), Ok(0));
        release(&mut load, writer, held);
        for seed in 0..usize::from(SEEDS) {
            load.world.crash(seed);
            load.world.lose_disk(seed);
        }
        (0..usize::from(SEEDS)).for_each(|seed| load.world.start(seed));
        load.run_for(pause);
        load.world.heal();
        load.world.cut_between(1 << laptop, 0b11 << writer);
        assert!(take(&mut load, laptop, "job").2, "after {pause:?}");
    }
}

#[test]
fn a_claim_with_a_bound_on_its_wait_is_told_what_is_missing() {
    let mut load = network(0, 2, None);
    let [writer, reader] = load.peers[..] else { unreachable!() };
    load.set_all_rates(Rates::mbit(1.0));
    let (held, ..) = take(&mut load, writer, "job");
    load.import(writer, 900_000, 2);
    load.run_until(60 * SECOND, |load| load.unaccepted() == 0).unwrap();
    release(&mut load, writer, held);
    let (began, data) = (load.world.now, Some(DataWait::default().at_most(2 * SECOND)));
    let result = claim(&mut load, reader, "job", 60 * SECOND, data);
    assert!(
        matches!(&result, Err(ClaimError::Behind(missing)) if missing.count == 2),
        "{result:?}"
    );
    assert!((2 * SECOND..4 * SECOND).contains(&load.world.now.since(began)));
}

#[test]
fn a_wait_goes_on_while_a_slow_link_brings_the_writes() {
    let mut load = network(0, 2, None);
    let [writer, reader] = load.peers[..] else { unreachable!() };
    load.set_all_rates(Rates::mbit(1.0));
    let (held, ..) = take(&mut load, writer, "job");
    load.import(writer, 900_000, 4);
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
            if number % 2 == 0 { Job::Import(value(900_000)) } else { Job::Publish(900_000) };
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

/// Each pause gives the replica a new name, and a past has room only for the last few names.
#[test]
fn a_message_comes_after_the_writes_before_many_pauses_of_its_publisher() {
    const PAUSES: usize = 8;
    for_all(numbers(4, 24), |number| {
        let mut load = network(number / 2, 5, None);
        let writer = load.peers[0];
        let is_cut = number % 2 == 0;
        load.set_all_rates(Rates::mbit(1.0));
        if is_cut {
            load.world.cut_between(1 << writer, u64::MAX << load.peers[1]);
        }

        // The small writes are those of another client, which has not seen the large ones.
        load.import(writer, 900_000, 4);
        load.run_until(60 * SECOND, |load| load.unaccepted() == 0).unwrap();
        for pause in 0..PAUSES {
            let write = ClientRequest {
                token: u64::MAX,
                request: Request::put(format!("small-{pause}").as_str(), value(10)),
                seen: Some(Seen::default()),
                copies: Copies::One,
                fences: Vec::new(),
            };
            load.world.command(writer, write);
            load.run_for(SECOND / 2);
            load.world.hang(writer);
            load.run_for(5 * SECOND / 2);
            load.world.resume(writer);
        }
        load.offer(writer, &Job::Publish(10), 1, Duration::ZERO);
        load.run_until(60 * SECOND, |load| load.unaccepted() == 0).unwrap();
        assert!(load.logged("was asleep") >= PAUSES as u64, "number {number}");
        assert!(load.undelivered(&load.peers) > 0, "number {number}: the link has caught up");
        load.world.heal();

        let is_early = |load: &Workload| {
            load.peers.iter().any(|id| {
                let peer = load.world.nodes[*id].peer().unwrap();
                let lacks_writes = peer.replica().store().iter().count() < 4 + PAUSES;
                let has_flag = peer.incomplete_deliveries().any(|(_, count)| count > 0);
                !load.delivered[id].is_empty() && lacks_writes && !has_flag
            })
        };
        let has_ended = |load: &Workload| is_early(load) || load.undelivered(&load.peers) == 0;
        load.run_until(600 * SECOND, has_ended).unwrap();
        assert!(!is_early(&load), "number {number}");
    });
}

/// The deliveries at a peer since the last call, for a subscriber that wants the messages from
/// `began` on.
fn deliveries(load: &mut Workload, id: NodeId, began: Time) -> Vec<Delivered> {
    let replies = load.other_replies.replace(Vec::new()).unwrap_or_default().into_iter();
    let of_peer = replies.filter_map(|reply| match reply {
        (at, ToHost::Delivered(delivered)) if at == id => Some(delivered),
        _ => None,
    });
    of_peer.filter(|delivered| delivered.audience.has(began)).collect()
}

/// The time in which a slow newcomer's subscriber gets three new messages of a publisher with 12 MB
/// of old ones.
fn time_behind_a_history(
    number: u64,
    (old_bytes, new_bytes): (usize, usize),
    flaw: OrderFlaw,
) -> Duration {
    let mut load = network(number, 3, None);
    let publisher = load.peers[0];
    load.world.plant_both(ClaimFlaw::None, flaw);
    let old = u32::try_from(12_000_000 / old_bytes).unwrap();
    load.offer(publisher, &Job::Publish(old_bytes), old, Duration::ZERO);
    load.run_for(10 * SECOND);
    let newcomer = load.add_peer();
    load.world.set_rates(newcomer, Rates::mbit(2.0));
    let began = load.world.now;
    load.world.command(newcomer, PeerCommand::NewSince(began));
    load.run_for(3 * SECOND);
    load.offer(publisher, &Job::Publish(new_bytes), 3, Duration::ZERO);
    let (published, mut new) = (load.world.now, Vec::new());
    while new.len() < 3 {
        assert!(load.world.now.since(published) < 100 * SECOND, "{new:?}");
        load.run_for(SECOND / 10);
        let all = deliveries(&mut load, newcomer, began).into_iter();
        new.extend(
            all.map(|it| (it.message.gossip.number, it.message.incomplete))
                .filter(|(number, _)| *number > old.into()),
        );
    }
    assert_eq!(new, [1, 2, 3].map(|later| (u64::from(old) + later, None)));
    let taken = load.world.now.since(published);
    load.write_trace("behind-a-history");
    load.run_for(90 * SECOND);
    assert_eq!(load.undelivered(&load.peers), 0);
    assert_eq!(violations(&load), [""; 0]);
    taken
}

#[test]
fn a_new_message_does_not_wait_for_a_history_that_its_subscriber_does_not_want() {
    for (number, sizes) in
        (0..).zip([(100_000, 100), (100_000, 50_000), (4_000, 100), (900_000, 100)])
    {
        let taken = time_behind_a_history(number, sizes, OrderFlaw::None);
        println!("{sizes:?}: {taken:?}");
        // The link has to finish the old messages that it has begun.
        assert!(
            taken < 2 * SECOND + Rates::mbit(2.0).link_time(3 * (sizes.0 + sizes.1)),
            "{sizes:?}: {taken:?}"
        );
    }
    assert!(time_behind_a_history(0, (100_000, 100), OrderFlaw::AwaitsHistory) > 30 * SECOND);
}

#[test]
fn a_stream_that_resumes_after_another_has_begun_gets_each_new_message() {
    // The stream has begun at this run of its peer, or at an earlier one.
    for has_begun_here in [true, false] {
        let mut load = network(0, 3, None);
        let publisher = load.peers[0];
        load.offer(publisher, &Job::Publish(4_000), 1_000, Duration::ZERO);
        load.run_for(10 * SECOND);
        let began = load.world.now;
        load.offer(publisher, &Job::Publish(10_000), 60, SECOND / 4);
        load.run_for(4 * SECOND);
        let newcomer = load.add_peer();
        load.world.set_rates(newcomer, Rates::mbit(1.0));
        if has_begun_here {
            load.world.command(newcomer, PeerCommand::NewSince(began));
            load.run_for(3 * SECOND);
        }
        load.world.command(newcomer, PeerCommand::NewSince(load.world.now));
        load.run_for(3 * SECOND);
        load.world.command(newcomer, PeerCommand::NewSince(began));
        load.run_for(if has_begun_here { 20 } else { 60 } * SECOND);
        let all = deliveries(&mut load, newcomer, began).into_iter();
        let new = all
            .map(|got| (got.message.gossip.number, got.message.incomplete))
            .filter(|(number, _)| *number > 1_000);
        assert_eq!(
            new.collect::<Vec<_>>(),
            Vec::from_iter((1_001..=1_060).map(|number| (number, None)))
        );
    }
}

#[test]
fn an_unordered_alarm_passes_the_small_messages_that_a_thin_link_owes() {
    let mut load = network(0, 3, None);
    let publisher = load.peers[2];
    load.set_all_rates(Rates::mbit(1.0));
    load.offer(publisher, &Job::Publish(1_000), 8_000, Duration::ZERO);
    load.run_for(5 * SECOND);
    for _ in 0..8 {
        let alarm = unordered(u64::MAX, "alarm");
        load.world.command(publisher, alarm);
        load.run_for(5 * SECOND);
        let is_alarm = |(_, reply): &(NodeId, ToHost)| matches!(reply, ToHost::Delivered(got) if got.message.gossip.payload == "alarm");
        assert_eq!(
            load.other_replies.replace(Vec::new()).unwrap().into_iter().filter(is_alarm).count(),
            3
        );
    }
    assert!(load.undelivered(&load.peers) > 0, "the link has caught up");
}

#[test]
fn an_unordered_alarm_waits_for_no_full_window_of_a_burst() {
    let mut load = network(0, 2, None);
    let publisher = load.peers[1];
    load.set_all_rates(Rates::mbit(0.128));
    load.offer(publisher, &Job::Publish(1_000), 900, Duration::ZERO);
    load.run_for(SECOND);
    let alarm = unordered(u64::MAX, "alarm");
    load.world.command(publisher, alarm);
    load.run_for(8 * SECOND);
    let receiver = load.peers[0];
    let got = deliveries(&mut load, receiver, Audience::WITH_HISTORY);
    assert!(got.iter().any(|got| got.message.gossip.payload == "alarm"), "{} others", got.len());
}

#[test]
fn a_waiting_message_is_delivered_before_the_list_drops_it() {
    let mut load = network(0, 2, None);
    let publisher = load.peers[0];
    load.import(publisher, 900_000, 66);
    load.run_for(10 * SECOND);
    let newcomer = load.add_peer();
    load.world.set_rates(newcomer, Rates::mbit(20.0));
    load.run_for(SECOND);
    load.offer(publisher, &Job::Publish(900_000), 30, SECOND / 2);
    let mut marks = Vec::new();
    while marks.len() < 30 {
        assert!(load.world.now.since(START) < 200 * SECOND, "{marks:?}");
        load.run_for(SECOND / 10);
        let new = deliveries(&mut load, newcomer, Audience::WITH_HISTORY);
        let list = load.world.nodes[newcomer].peer().unwrap().rumors();
        assert!(
            new.iter().all(|it| list.list().find(&it.message.id).is_some()),
            "the list has dropped it"
        );
        marks.extend(new.iter().map(|it| it.message.incomplete));
    }
    assert!(marks.contains(&Some(Incomplete::Writes)), "no message had to pass the store");
}

#[test]
fn an_unordered_tag_and_message_pass_an_upload_and_let_no_ordered_one_pass() {
    let mut load = network(0, 2, None);
    let [sender, receiver] = load.peers[..] else { unreachable!() };
    load.set_all_rates(Rates::mbit(2.0));
    load.import(sender, 100_000, 40);
    load.run_until(60 * SECOND, |load| load.unaccepted() == 0).unwrap();
    let tags = |names: &[&str]| names.iter().map(|name| ((*name).into(), "".into())).collect();
    load.world.command(sender, PeerCommand::Tag(tags(&["ready"])));
    load.world.command(sender, PeerCommand::TagUnordered(tags(&["ready", "drained"])));
    load.world.command(sender, PeerCommand::Publish { token: u64::MAX, payload: "report".into() });
    load.world.command(sender, unordered(u64::MAX, "alarm"));
    for (pause, names, payload) in
        [(2, &["drained"][..], "alarm"), (30, &["ready", "drained"], "report")]
    {
        load.run_for(pause * SECOND);
        let peer = load.world.nodes[receiver].peer().unwrap();
        assert_eq!(peer.tags_of(&load.world.nodes[sender].addr), Some(&tags(names)));
        let got = deliveries(&mut load, receiver, Audience::WITH_HISTORY);
        assert!(
            got.into_iter()
                .map(|it| (it.message.gossip.payload, it.message.incomplete))
                .eq([(payload.into(), None)])
        );
    }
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
            load.world.command(id, PeerCommand::store(u64::MAX, request, None));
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
