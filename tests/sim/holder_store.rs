//! The store of a holder after slow disks, lost releases and lost writes (docs/design/order.md).

use std::time::Duration;

use rumormill::internals::proto::base::version_vector::VersionVector;
use rumormill::internals::proto::kv::request::{Request, StoreError};
use rumormill::internals::proto::machine::claims::{
    ClaimCommand, DataWait, HeldName, LastHolder, Work,
};
use rumormill::internals::proto::machine::commands::{PeerCommand, ToHost};

use super::bandwidth::Rates;
use super::node::{Input, NodeId};
use super::order::{as_holder, claim, network, read, release, reply, take, write_apart};
use super::workload::{Workload, value};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);
/// The number of a request whose answer no test waits for.
const UNHEARD: u64 = u64::MAX - 1;

fn write() -> Request {
    Request::put("k", value(1))
}

/// Lets the next sync of a peer's disk take this long.
pub fn delay_disk(load: &mut Workload, id: NodeId, time: Duration) {
    load.world.replica_disks.entry(id).or_default().busy_until = load.world.now + time;
}

fn begin_write(load: &mut Workload, id: NodeId) {
    load.world.command(id, PeerCommand::store(UNHEARD, write(), None));
}

/// Ends a peer that is cut off, and then the cut. Its kernel sends nothing more.
fn lose_machine(load: &mut Workload, id: NodeId) {
    load.world.break_links_of(id);
    load.world.crash(id);
    load.world.heal();
}

fn are_writes_lost(load: &Workload, id: NodeId, held: &HeldName) -> Option<bool> {
    Some(load.world.nodes[id].peer()?.missing_for_holder(held)?.are_lost)
}

fn succeed(load: &mut Workload, id: NodeId, command: PeerCommand) {
    load.world.command(id, command);
    reply(load, id, |reply| matches!(reply, ToHost::Stored { reply: Ok(_), .. }).then_some(()));
}

/// Takes a name, reads through it, and releases it. Returns whether the store was refused for lost
/// writes.
pub fn is_stuck(load: &mut Workload, id: NodeId, name: &str) -> bool {
    let (held, ..) = take(load, id, name);
    let is_refused = as_holder(load, id, &held, read()) == Err(StoreError::Behind);
    assert_eq!(are_writes_lost(load, id, &held), is_refused.then_some(true), "{name}");
    release(load, id, held);
    is_refused
}

#[test]
fn the_next_holder_waits_for_a_write_that_was_on_its_way_to_the_disk() {
    let mut load = network(0, 2, None);
    let [writer, next] = load.peers[..] else { unreachable!() };
    let (held, ..) = take(&mut load, writer, "job");
    delay_disk(&mut load, writer, 2 * SECOND);
    begin_write(&mut load, writer);
    release(&mut load, writer, held);
    let (held, _, is_incomplete) = take(&mut load, next, "job");
    assert_eq!((is_incomplete, as_holder(&mut load, next, &held, read())), (false, Ok(1)));
}

#[test]
fn one_hung_disk_neither_delays_nor_marks_the_grants_of_others() {
    let mut load = network(0, 4, None);
    let [hung, dying, one, other] = load.peers[..] else { unreachable!() };
    delay_disk(&mut load, hung, HOUR);
    begin_write(&mut load, hung);
    take(&mut load, dying, "job");
    load.world.crash(dying);
    load.run_for(3 * SECOND);
    for id in [one, other, hung, one, other] {
        let began = load.world.now;
        let (held, _, is_incomplete) = take(&mut load, id, "job");
        assert!(!is_incomplete && load.world.now.since(began) < SECOND / 10);
        release(&mut load, id, held);
    }
}

#[test]
fn a_holders_write_on_a_stalled_disk_delays_one_grant_which_says_lost() {
    let mut load = network(0, 3, None);
    let [hung, one, other] = load.peers[..] else { unreachable!() };
    let (held, ..) = take(&mut load, hung, "job");
    delay_disk(&mut load, hung, HOUR);
    begin_write(&mut load, hung);
    release(&mut load, hung, held);
    load.world.give(hung, Input::DiskStalled(true));
    let delays = [one, other, one].map(|id| {
        let began = load.world.now;
        let (held, last_holder, is_incomplete) = take(&mut load, id, "job");
        assert!(!is_incomplete);
        release(&mut load, id, held);
        (load.world.now.since(began).as_secs(), last_holder)
    });
    assert_eq!(
        delays,
        [(5, LastHolder::Lost), (0, LastHolder::Released), (0, LastHolder::Released)]
    );
}

/// Releases `job` at the first peer while a write there needs a second more for the disk.
fn release_with_a_write_under_way() -> (Workload, [NodeId; 3]) {
    let mut load = network(0, 3, None);
    let [writer, second, third] = load.peers[..] else { unreachable!() };
    let (held, ..) = take(&mut load, writer, "job");
    delay_disk(&mut load, writer, SECOND);
    begin_write(&mut load, writer);
    release(&mut load, writer, held);
    load.run_for(SECOND / 10);
    (load, [writer, second, third])
}

#[test]
fn a_write_that_never_reached_the_disk_needs_no_person() {
    for returns in [true, false] {
        let (mut load, [writer, second, third]) = release_with_a_write_under_way();
        // The seeds restart too, as after a power cut.
        let backup = load.world.copy_replica_disk(writer);
        (0..3).chain([writer]).for_each(|id| load.world.crash(id));
        load.world.restore_replica_disk(writer, backup);
        (0..3).chain(returns.then_some(writer)).for_each(|id| load.world.start(id));
        load.run_for(5 * SECOND);
        let (held, last_holder, is_incomplete) = take(&mut load, second, "job");
        assert_eq!((last_holder, is_incomplete), (LastHolder::Lost, false));
        assert_eq!(as_holder(&mut load, second, &held, write()), Ok(0));
        release(&mut load, second, held);
        assert!(!is_stuck(&mut load, third, "job"));
    }
}

#[test]
fn a_write_that_was_confirmed_after_the_release_is_still_missed() {
    let (mut load, [writer, second, _]) = release_with_a_write_under_way();
    load.world.cut_between(1 << writer, u64::MAX << second);
    load.run_for(SECOND);
    lose_machine(&mut load, writer);
    assert!(is_stuck(&mut load, second, "job"));
}

#[test]
fn a_writer_that_refuses_the_poll_counts_as_lost_while_it_is_still_a_member() {
    let mut load = network(0, 3, None);
    let [writer, second, _] = load.peers[..] else { unreachable!() };
    let (held, ..) = take(&mut load, writer, "job");
    delay_disk(&mut load, writer, HOUR);
    begin_write(&mut load, writer);
    load.world.give(writer, Input::DiskStalled(true));
    release(&mut load, writer, held);
    load.run_for(SECOND / 10);
    // The seeds get no answer, and so need longer than the grant to remove it.
    load.world.cut_between(1 << writer, 0b111);
    load.world.crash(writer);
    assert_eq!(take(&mut load, second, "job").1, LastHolder::Lost);
    assert_eq!(load.logged("dead-node committed"), 0);
}

#[test]
fn a_grant_that_is_released_unused_passes_the_warning_of_a_dropped_write_on() {
    let (mut load, [writer, second, third]) = release_with_a_write_under_way();
    load.world.cut(1 << writer);
    let (held, _, is_incomplete) = take(&mut load, second, "job");
    assert!(is_incomplete);
    load.run_for(40 * SECOND);
    assert!(matches!(as_holder(&mut load, second, &held, read()), Err(StoreError::NotFound(_))));
    load.world.command(second, ClaimCommand::Finish { held: held.clone(), work: Work::NotBegun });
    release(&mut load, second, held);
    assert_eq!(take(&mut load, third, "job").1, LastHolder::Lost);
}

#[test]
fn a_late_confirmation_counts_although_the_next_write_never_reaches_the_disk() {
    let mut load = network(0, 3, None);
    let [writer, second, _] = load.peers[..] else { unreachable!() };
    load.world.cut_between(1 << writer, u64::MAX << second);
    let (held, ..) = take(&mut load, writer, "job");
    for delay in [SECOND, HOUR] {
        delay_disk(&mut load, writer, delay);
        begin_write(&mut load, writer);
    }
    release(&mut load, writer, held);
    load.run_for(2 * SECOND);
    lose_machine(&mut load, writer);
    assert!(is_stuck(&mut load, second, "job"));
}

#[test]
fn an_unconfirmed_write_hides_no_loss_of_a_confirmed_one() {
    let mut load = network(0, 3, None);
    let [writer, second, _] = load.peers[..] else { unreachable!() };
    load.world.cut_between(1 << writer, u64::MAX << second);
    let (held, ..) = take(&mut load, writer, "job");
    as_holder(&mut load, writer, &held, write()).unwrap();
    delay_disk(&mut load, writer, HOUR);
    begin_write(&mut load, writer);
    release(&mut load, writer, held);
    load.run_for(SECOND);
    lose_machine(&mut load, writer);
    assert!(is_stuck(&mut load, second, "job"));
}

#[test]
fn the_next_holder_waits_for_a_fenced_write_whatever_its_writer_has_declared() {
    for data in [None, Some(DataWait::default())] {
        let mut load = network(0, 2, None);
        load.world.checks = None;
        let [writer, next] = load.peers[..] else { unreachable!() };
        load.world.set_rates(writer, Rates::mbit(1.0));
        let (held, ..) = claim(&mut load, writer, "job", SECOND, data).unwrap();
        as_holder(&mut load, writer, &held, Request::put("k", value(100_000))).unwrap();
        if data.is_some() {
            let finish = ClaimCommand::Finish { held: held.clone(), work: Work::NotBegun };
            load.world.command(writer, finish);
        }
        release(&mut load, writer, held);
        let (held, ..) = take(&mut load, next, "job");
        assert_eq!(as_holder(&mut load, next, &held, read()), Ok(1));
    }
}

#[test]
fn a_holder_whose_release_two_seeds_have_lost_counts_as_lost() {
    let mut load = network(0, 3, None);
    let [first, second, next] = load.peers[..] else { unreachable!() };
    let (held, ..) = take(&mut load, first, "job");
    release(&mut load, first, held);
    let (held, ..) = take(&mut load, second, "job");
    load.world.crash(0);
    load.world.crash(1);
    release(&mut load, second, held);
    load.run_for(SECOND / 10);
    load.world.crash(second);
    load.world.start(0);
    load.world.start(1);
    load.run_for(SECOND);
    load.world.crash(2);
    let told = &load.world.disks[&0].kept.last_holders["job"];
    assert!(told.unknown > told.lost, "the third seed has not ended the vote: {told:?}");
    assert_eq!(take(&mut load, next, "job").1, LastHolder::Lost);
}

#[test]
fn the_store_says_that_a_write_is_lost_and_serves_once_it_is_given_up() {
    let mut load = network(0, 3, None);
    let [writer, second, third] = load.peers[..] else { unreachable!() };
    write_apart(&mut load, "job");
    let (held, ..) = take(&mut load, second, "job");
    assert_eq!(as_holder(&mut load, second, &held, read()), Err(StoreError::Behind));
    assert_eq!(are_writes_lost(&load, second, &held), Some(false), "the writer is only cut off");
    lose_machine(&mut load, writer);
    assert_eq!(as_holder(&mut load, second, &held, read()), Err(StoreError::Behind));
    assert_eq!(are_writes_lost(&load, second, &held), Some(true));
    release(&mut load, second, held);
    assert!(is_stuck(&mut load, third, "job"));

    let (held, ..) = take(&mut load, second, "job");
    succeed(
        &mut load,
        second,
        PeerCommand::GiveUpLostWrites { held: held.clone(), token: UNHEARD },
    );
    assert_eq!(as_holder(&mut load, second, &held, write()), Ok(0));
    release(&mut load, second, held);
    assert!(!is_stuck(&mut load, third, "job"));
}

#[test]
fn one_step_after_a_restore_frees_all_names_and_a_later_loss_is_still_refused() {
    let mut load = network(0, 3, None);
    let [writer, second, third] = load.peers[..] else { unreachable!() };
    for name in ["idle", "held", "released", "job"] {
        let (held, ..) = take(&mut load, writer, name);
        as_holder(&mut load, writer, &held, write()).unwrap();
        release(&mut load, writer, held);
    }
    load.run_for(SECOND);
    for id in load.peers.clone() {
        load.world.crash(id);
        load.world.lose_replica_disk(id);
    }
    load.peers.clone().into_iter().for_each(|id| load.world.start(id));
    load.run_for(10 * SECOND);
    assert!(is_stuck(&mut load, second, "job"));
    let [held, released] = ["held", "released"].map(|name| {
        let (held, ..) = take(&mut load, third, name);
        assert_eq!(as_holder(&mut load, third, &held, read()), Err(StoreError::Behind));
        held
    });

    succeed(&mut load, second, PeerCommand::GiveUpAllLostWrites { token: UNHEARD });
    load.run_for(SECOND);
    assert_eq!(as_holder(&mut load, third, &held, write()), Ok(0));
    release(&mut load, third, released);
    for name in ["idle", "released", "job"] {
        assert!(!is_stuck(&mut load, writer, name), "{name}");
    }

    let (held, ..) = take(&mut load, writer, "job");
    load.world.cut_between(1 << writer, u64::MAX << second);
    as_holder(&mut load, writer, &held, write()).unwrap();
    release(&mut load, writer, held);
    load.run_for(SECOND);
    lose_machine(&mut load, writer);
    assert!(is_stuck(&mut load, second, "job"));
}

#[test]
fn a_release_with_too_many_writers_still_names_the_holders_last_write() {
    let mut load = network(0, 2, None);
    load.world.checks = None;
    let [writer, next] = load.peers[..] else { unreachable!() };
    load.world.cut_between(1 << writer, 1 << next);
    let (held, ..) = take(&mut load, writer, "job");
    begin_write(&mut load, writer);
    // No time passes, so no anchor stands for these writers.
    for number in 0..100 {
        let clock: VersionVector =
            [(format!("10.9.0.{number}:1@1").into(), 1)].into_iter().collect();
        let request = Request::Relayed(format!("k{number}").into(), Some(value(1)), clock);
        load.world.command(writer, PeerCommand::store(UNHEARD, request, None));
    }
    release(&mut load, writer, held);
    load.run_for(SECOND);
    let release = load.world.disks[&0].kept.last_holders["job"].release.clone().unwrap();
    assert!(release.needed.all, "the past fits the release: {release:?}");
    lose_machine(&mut load, writer);
    assert!(is_stuck(&mut load, next, "job"));
}

#[test]
fn giving_up_fails_while_it_would_change_nothing() {
    let mut load = network(0, 4, None);
    let [dying, next, frozen, _] = load.peers[..] else { unreachable!() };
    take(&mut load, dying, "job");
    load.world.crash(dying);
    load.world.hang(frozen);
    let (held, ..) = take(&mut load, next, "job");
    let give_up = PeerCommand::GiveUpLostWrites { held: held.clone(), token: 1 };
    load.world.command(next, give_up.clone());
    reply(&mut load, next, |reply| {
        matches!(reply, ToHost::Stored { reply: Err(StoreError::Behind), .. }).then_some(())
    });
    load.world.resume(frozen);
    succeed(&mut load, next, give_up);
    assert_eq!(as_holder(&mut load, next, &held, write()), Ok(0));
}
