//! A long batch is passed on while it arrives, and each peer shows it whole.

use std::time::Duration;

use rumormill::internals::proto::kv::request::{ClientRequest, Copies, Request};
use rumormill::internals::proto::kv::write::Edit;

use super::bandwidth::Rates;
use super::chaos::{for_all, numbers};
use super::node::NodeId;
use super::workload::{Workload, value};

const SECOND: Duration = Duration::from_secs(1);
/// Number of the writes in a batch. Together they have 900 kB.
const WRITES: usize = 100;
const VALUE_BYTES: usize = 9_000;

/// A network of this release on links of 5 Mbit/s. It has no checks of each step, which would be
/// slow for so many writes.
fn network(number: u64, peers: usize) -> Workload {
    let mut load = Workload::new(8 * number + 6, 3, peers);
    load.world.checks = None;
    load.set_all_rates(Rates::mbit(5.0));
    load
}

fn edits(batch: usize) -> Vec<Edit> {
    let value = value(VALUE_BYTES);
    let edit = |key| Edit { key: format!("{batch}/{key}").into(), value: Some(value.clone()) };
    (0..WRITES).map(edit).collect()
}

fn write(load: &mut Workload, writer: NodeId, edits: Vec<Edit>) {
    let plain = ClientRequest::plain(u64::MAX, Request::All(edits), None);
    load.world.command(writer, ClientRequest { copies: Copies::One, ..plain });
}

fn keys_at(load: &Workload, id: NodeId) -> usize {
    load.world.nodes[id].peer().unwrap().replica().store().keys().len()
}

/// The number of batches that a peer has. Panics if it has a part of one.
fn batches_at(load: &Workload, id: NodeId) -> usize {
    let keys = keys_at(load, id);
    assert!(keys.is_multiple_of(WRITES), "{keys} keys");
    keys / WRITES
}

/// The oldest of 20 peers writes ten times 900 kB, in requests of `size` writes. Returns the number
/// of keys at the median peer after 20 s.
fn median_keys(number: u64, size: usize) -> usize {
    let mut load = network(number, 20);
    let writer = load.peers[0];
    let all: Vec<Edit> = (0..10).flat_map(edits).collect();
    for request in all.chunks(size) {
        write(&mut load, writer, request.to_vec());
    }
    load.run_for(20 * SECOND);

    let mut counts: Vec<usize> = load.peers[1..].iter().map(|id| keys_at(&load, *id)).collect();
    assert!(counts.iter().all(|count| count.is_multiple_of(size)), "{counts:?}");
    counts.sort_unstable();
    counts[counts.len() / 2]
}

#[test]
fn batches_spread_nearly_as_fast_as_single_writes() {
    let medians =
        for_all(numbers(2, 4), |number| [1, WRITES].map(|size| median_keys(number, size)));
    println!("single and batched: {medians:?}");

    let single: usize = medians.iter().map(|[single, _]| single).sum();
    let batched: usize = medians.iter().map(|[_, batched]| batched).sum();
    assert!(4 * batched > 3 * single, "{batched} of {single}");
}

#[test]
fn a_batch_whose_writer_crashes_is_shown_nowhere_and_delays_no_later_one() {
    for_all(numbers(3, 12), |number| {
        let mut load = network(number, 8);
        let [crashing, other, ..] = load.peers[..] else { unreachable!() };
        write(&mut load, crashing, edits(0));
        load.run_for(SECOND);
        load.world.break_links_of(crashing);
        load.crash(crashing);

        write(&mut load, other, edits(1));
        let has_one = |load: &Workload| load.peers[1..].iter().all(|id| batches_at(load, *id) == 1);
        let took = load.run_until(15 * SECOND, has_one);
        println!("number {number}: {took:?}");
        assert!(took.is_some(), "number {number}");
    });
}

#[test]
fn a_relay_on_a_thin_link_holds_no_batch_back() {
    for_all(numbers(6, 12), |number| {
        let mut load = network(number, 6);
        load.set_all_rates(Rates::mbit(100.0));
        let mut healthy = load.peers.clone();
        let thin = healthy.remove(1 + number as usize % 5);
        load.world.set_rates(thin, Rates::mbit(0.5));

        for batch in 0..3 {
            write(&mut load, healthy[0], edits(batch));
            let has_it = |load: &Workload| healthy.iter().all(|id| batches_at(load, *id) > batch);
            let took = load.run_until(4 * SECOND, has_it);
            println!("number {number}: {took:?}");
            assert!(took.is_some(), "number {number}");
        }
    });
}
