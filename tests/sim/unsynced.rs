//! A write is sent while its peer's disk syncs. These tests crash a peer or stall its disk between
//! the two (docs/design/store.md).

use std::time::Duration;

use rumormill::internals::proto::base::planted::ClaimFlaw;
use rumormill::internals::proto::kv::request::{ClientRequest, Reply, Request, StoreError};
use rumormill::internals::proto::machine::claims::{Fence, LastHolder};
use rumormill::internals::proto::machine::commands::ToHost;

use super::claims::holds_unless;
use super::conditions::Delay;
use super::holder_store::{delay_disk, is_stuck};
use super::node::{Input, NodeId};
use super::order::{network, read, release, reply, take, violations};
use super::workload::{Workload, value};

const SECOND: Duration = Duration::from_secs(1);
const MOMENT: Duration = Duration::from_millis(100);
const HOUR: Duration = Duration::from_secs(3_600);
/// The number of all requests. The workload passes their answers on.
const TOKEN: u64 = u64::MAX;

fn begin(load: &mut Workload, id: NodeId, request: Request, fences: Vec<Fence>) {
    load.world.command(id, ClientRequest { fences, ..ClientRequest::plain(TOKEN, request, None) });
}

fn begin_write(load: &mut Workload, id: NodeId, key: &str) {
    begin(load, id, Request::put(key, value(1)), Vec::new());
}

fn answer(load: &mut Workload, id: NodeId) -> Reply {
    reply(load, id, |reply| match reply {
        ToHost::Stored { reply, .. } => Some(reply.clone()),
        _ => None,
    })
}

fn has_answer(load: &Workload) -> bool {
    load.other_replies.iter().flatten().any(|(_, reply)| matches!(reply, ToHost::Stored { .. }))
}

/// Whether a peer has a key, at least in its memory.
fn has(load: &Workload, id: NodeId, key: &str) -> bool {
    !load.world.nodes[id].peer().unwrap().replica().store().get(key).is_empty()
}

/// Cuts the power of these peers. Their disks keep nothing that they have not synced.
fn cut_power(load: &mut Workload, ids: &[NodeId]) {
    for id in ids {
        let synced = load.world.copy_replica_disk(*id);
        load.world.break_links_of(*id);
        load.world.crash(*id);
        load.world.restore_replica_disk(*id, synced);
    }
}

fn restart(load: &mut Workload, ids: &[NodeId]) {
    cut_power(load, ids);
    for id in ids {
        load.world.start(*id);
    }
    load.run_for(5 * SECOND);
}

#[test]
fn a_write_waits_for_one_sync_and_under_a_lock_for_two() {
    let sync = Duration::from_millis(200);
    let mut load = network(0, 3, None);
    let writer = load.peers[0];
    load.world.conditions.disk = Delay::between(sync, sync);

    let syncs_of_write = |load: &mut Workload, bytes| {
        load.run_for(2 * SECOND);
        let began = load.world.now;
        begin(load, writer, Request::put("k", value(bytes)), Vec::new());
        assert!(answer(load, writer).unwrap().copies >= 2);
        load.world.now.since(began).div_duration_f64(sync).floor()
    };

    // A small write is pushed, and a large one is offered.
    for bytes in [10, 100_000, 10] {
        assert_eq!(syncs_of_write(&mut load, bytes), 1.0, "{bytes} bytes");
    }
    let (held, ..) = take(&mut load, writer, "job");
    assert_eq!(syncs_of_write(&mut load, 10), 2.0);
    release(&mut load, writer, held);
    assert_eq!(syncs_of_write(&mut load, 10), 1.0);
}

#[test]
fn an_offered_write_is_as_quick_after_a_pushed_one_as_alone() {
    for writer in 0..3 {
        let mut load = network(0, 3, None);
        let writer = load.peers[writer];
        load.world.conditions.latency = Delay::exactly(Duration::from_millis(1));
        load.world.conditions.disk = Delay::exactly(Duration::from_millis(1));
        load.run_for(2 * SECOND);

        let time_of_write = |load: &mut Workload, bytes| {
            let began = load.world.now;
            begin(load, writer, Request::put("k", value(bytes)), Vec::new());
            while !has_answer(load) {
                load.run_for(Duration::from_millis(1));
            }
            assert!(answer(load, writer).unwrap().copies >= 2);
            load.world.now.since(began)
        };
        let alone = time_of_write(&mut load, 10_000);
        load.run_for(2 * SECOND);
        time_of_write(&mut load, 10);
        let after_push = time_of_write(&mut load, 10_000);
        assert!(after_push < 2 * alone, "{after_push:?} against {alone:?}");
    }
}

#[test]
fn a_writer_that_crashes_before_its_sync_has_not_confirmed_and_fetches_its_write() {
    let mut load = network(0, 3, None);
    let [writer, second, _] = load.peers[..] else { unreachable!() };
    delay_disk(&mut load, writer, HOUR);
    begin_write(&mut load, writer, "k");
    load.run_for(2 * SECOND);
    assert!(has(&load, second, "k") && !has_answer(&load));

    restart(&mut load, &[writer]);
    begin_write(&mut load, writer, "later");
    answer(&mut load, writer).unwrap();
    load.run_for(SECOND);
    for id in load.peers.clone() {
        assert!(has(&load, id, "k") && has(&load, id, "later"));
    }
    assert_eq!(violations(&load), [""; 0]);
}

#[test]
fn no_reader_sees_a_write_that_is_on_no_disk() {
    let mut load = network(0, 2, None);
    let [writer, reader] = load.peers[..] else { unreachable!() };
    delay_disk(&mut load, writer, HOUR);
    delay_disk(&mut load, reader, HOUR);
    begin_write(&mut load, writer, "k");
    load.run_for(MOMENT);
    begin(&mut load, reader, read(), Vec::new());
    load.run_for(2 * SECOND);
    assert!(has(&load, reader, "k") && !has_answer(&load));

    restart(&mut load, &[writer, reader]);
    begin(&mut load, reader, read(), Vec::new());
    assert!(matches!(answer(&mut load, reader), Err(StoreError::NotFound(_))));
    assert_eq!(violations(&load), [""; 0]);
}

#[test]
fn a_write_that_was_sent_is_never_refused_and_a_refused_one_is_never_sent() {
    let mut load = network(0, 3, None);
    let [stalled, full, other] = load.peers[..] else { unreachable!() };

    let (held, ..) = take(&mut load, other, "job");
    release(&mut load, other, held.clone());
    begin(&mut load, other, Request::put("fenced", value(1)), vec![held.into()]);
    assert_eq!(answer(&mut load, other), Err(StoreError::ClaimLost));

    delay_disk(&mut load, stalled, 10 * SECOND);
    begin_write(&mut load, stalled, "sent");
    load.run_for(SECOND);
    load.world.give(stalled, Input::DiskStalled(true));
    assert!(matches!(answer(&mut load, stalled), Err(StoreError::Unconfirmed(_))));
    begin_write(&mut load, stalled, "stalled");
    assert_eq!(answer(&mut load, stalled), Err(StoreError::DiskStalled));
    load.world.give(stalled, Input::DiskStalled(false));

    load.world.resize_volume(full, 1_000);
    begin_write(&mut load, full, "full");
    assert_eq!(answer(&mut load, full), Err(StoreError::DiskFull));

    load.run_for(20 * SECOND);
    for id in load.peers.clone() {
        assert!(has(&load, id, "sent"));
        assert!(!["fenced", "stalled", "full"].iter().any(|key| has(&load, id, key)));
    }
}

#[test]
fn a_lost_holder_that_is_back_has_each_of_its_writes_that_a_silent_member_has() {
    for is_fenced in [true, false] {
        holds_unless(ClaimFlaw::SendsUnsynced, |flaw| {
            let mut load = network(0, 3, None);
            load.world.plant(flaw);
            let [holder, silent, next] = load.peers[..] else { unreachable!() };
            let (held, ..) = take(&mut load, holder, "job");

            load.world.cut_between(1 << next, 1 << holder | 1 << silent);
            delay_disk(&mut load, holder, HOUR);
            let fences = if is_fenced { vec![held.into()] } else { Vec::new() };
            begin(&mut load, holder, Request::put("k", value(1)), fences);
            load.run_for(SECOND);

            cut_power(&mut load, &[holder]);
            load.world.heal();
            load.world.cut_between(1 << silent, 1 << holder | 1 << next);
            load.world.start(holder);

            let (_, last_holder, is_incomplete) = take(&mut load, next, "job");
            assert_eq!((last_holder, is_incomplete), (LastHolder::Lost, false));
            has(&load, next, "k") == has(&load, silent, "k")
        });
    }
}

#[test]
fn a_power_cut_that_erases_a_received_write_blocks_no_lock() {
    holds_unless(ClaimFlaw::TrustsMemory, |flaw| {
        let mut load = network(0, 2, None);
        load.world.plant(flaw);
        let [writer, holder] = load.peers[..] else { unreachable!() };
        let (held, ..) = take(&mut load, holder, "job");
        delay_disk(&mut load, writer, HOUR);
        delay_disk(&mut load, holder, HOUR);
        begin_write(&mut load, writer, "k");
        load.run_for(MOMENT);

        // The release names the write, because this read may still show it.
        begin(&mut load, holder, read(), vec![held.clone().into()]);
        release(&mut load, holder, held);
        load.run_for(SECOND);

        restart(&mut load, &[writer, holder]);
        !is_stuck(&mut load, writer, "job")
    });
}

#[test]
fn a_received_write_that_is_shown_after_the_release_is_still_missed() {
    let mut load = network(0, 3, None);
    let [writer, holder, next] = load.peers[..] else { unreachable!() };
    let (held, ..) = take(&mut load, holder, "job");
    load.world.cut_between(1 << next, 1 << writer | 1 << holder);
    delay_disk(&mut load, writer, HOUR);
    delay_disk(&mut load, holder, 2 * SECOND);
    begin_write(&mut load, writer, "k");
    load.run_for(SECOND);

    begin(&mut load, holder, read(), vec![held.clone().into()]);
    release(&mut load, holder, held);
    answer(&mut load, holder).unwrap();
    load.run_for(MOMENT);

    cut_power(&mut load, &[writer, holder]);
    load.world.heal();
    assert!(is_stuck(&mut load, next, "job"));
}

#[test]
fn a_confirmed_write_is_still_missed_after_a_holder_whose_disk_has_not_taken_it() {
    let mut load = network(0, 3, None);
    let [writer, holder, next] = load.peers[..] else { unreachable!() };
    load.world.cut_between(1 << next, 1 << writer | 1 << holder);
    delay_disk(&mut load, holder, HOUR);

    let (held, ..) = take(&mut load, writer, "job");
    begin_write(&mut load, writer, "k");
    assert_eq!(answer(&mut load, writer).unwrap().copies, 1);
    release(&mut load, writer, held);

    let (held, ..) = take(&mut load, holder, "job");
    assert!(has(&load, holder, "k"));
    release(&mut load, holder, held);
    load.run_for(MOMENT);

    cut_power(&mut load, &[writer, holder]);
    load.world.heal();
    assert!(is_stuck(&mut load, next, "job"));
}

#[test]
fn a_hung_disk_at_a_bystander_does_not_turn_a_missing_write_into_a_lost_holder() {
    let mut load = network(0, 3, None);
    let [writer, bystander, next] = load.peers[..] else { unreachable!() };
    let (held, ..) = take(&mut load, writer, "job");
    delay_disk(&mut load, bystander, HOUR);
    begin_write(&mut load, writer, "shared");
    answer(&mut load, writer).unwrap();

    load.world.cut_between(1 << writer, 1 << bystander | 1 << next);
    begin_write(&mut load, writer, "alone");
    assert_eq!(answer(&mut load, writer).unwrap().copies, 1);
    release(&mut load, writer, held);
    load.run_for(MOMENT);

    cut_power(&mut load, &[writer]);
    load.world.heal();
    load.run_for(60 * SECOND);
    let (_, last_holder, is_incomplete) = take(&mut load, next, "job");
    assert_eq!((last_holder, is_incomplete), (LastHolder::Released, true));
}
