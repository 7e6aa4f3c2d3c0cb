//! A client among many writers, present and former. One store takes each name in turn, so it stands
//! for a fleet whose writes arrive at once. The metadata goes through its JSON.

use std::collections::{BTreeSet, VecDeque};

use proptest::prelude::*;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::proto::kv::metadata::{PACKED, Packed};

/// Reads metadata as a peer does.
fn read(store: &StoreState, mut json: serde_json::Value) -> Seen {
    assert!(json.to_string().len() <= MAX_METADATA, "{json}");
    let packed = json.as_object_mut().unwrap().remove(PACKED);
    let mut seen = Seen::from_json(&json, |_| true).unwrap().unwrap();
    packed.inspect(|packed| store.unpack(&Packed::read(packed).unwrap(), &mut seen));
    seen
}

fn name(writer: usize, run: usize) -> Replica {
    format!("[2001:db8:1234:5678::{:x}]:6000@{}", writer + 1, 1_800_000_000_000 + run).into()
}

/// Lets a client read and write random keys, beside other clients. One writer restarts after each
/// `restarts` of its requests. Returns the store and the last metadata.
fn work(
    requests: usize,
    writers: usize,
    keys: usize,
    restarts: usize,
) -> (StoreState, serde_json::Value) {
    let (mut store, mut rng) = (replica(1), SmallRng::seed_from_u64(writers as u64));
    let (mut runs, mut ended) = (vec![0; writers], VersionVector::new());
    let (mut metadata, mut lately, mut known) = (json!({}), VecDeque::new(), BTreeSet::new());
    let dots = |store: &StoreState, key: &str| {
        store.get(key).iter().map(|it| it.dot.clone()).collect::<Vec<_>>()
    };
    for request in 0..requests {
        let writer = rng.random_range(0..writers);
        if request % restarts == 0 {
            ended.raise(&name(writer, runs[writer]), store.count(&name(writer, runs[writer])));
            runs[writer] += 1;
        }
        store.rename(name(writer, runs[writer]));
        if ended.len() >= 4 {
            store.seal(NOW, &std::mem::take(&mut ended));
        }
        // The other client has seen only the key that it writes.
        let other = format!("k{}", rng.random_range(0..keys));
        let of_other = Seen { extra: dots(&store, &other), ..Seen::default() };
        match rng.random_range(0..4) {
            0 => drop(store.put(NOW, &other, value(json!(0)), Some(&of_other))),
            1 if request % 8 == 0 => drop(store.delete(NOW, &other, None)),
            _ => {}
        }
        let (key, seen) = (format!("k{}", rng.random_range(0..keys)), read(&store, metadata));
        let before = dots(&store, &key);
        let (used, mut after) = if rng.random() {
            (before, store.seen_with(&key, Some(&seen)))
        } else {
            let (write, after) = store.put(NOW, &key, value(json!(1)), Some(&seen));
            for dot in &before {
                let is_left = dots(&store, &key).contains(dot);
                assert!(is_left || known.contains(dot), "request {request} has removed {dot:?}");
                let is_recent = lately.iter().flatten().any(|it| it == dot);
                assert!(!(is_left && is_recent), "request {request} has left {dot:?}");
            }
            (vec![write.dot.clone()], after)
        };
        store.barrier_for(NOW, &mut after);
        metadata = after.to_metadata();
        known.extend(used.iter().cloned());
        lately.push_front(used);
        lately.truncate(100);
    }
    (store, metadata)
}

#[test]
#[ignore = "deep suite"]
fn a_write_replaces_the_values_of_the_last_hundred_requests_and_no_unseen_one() {
    work(2_000, 3, 50, 10);
    work(2_000, 10, 300, 9_999);
}

fn assert_versions_are_small(writers: usize, keys: usize, restarts: usize) {
    let (store, _) = work(2_000, writers, keys, restarts);
    let bytes = store.bytes() / store.iter().map(|(_, versions)| versions.len()).sum::<usize>();
    assert!(bytes < 500, "a version counts {bytes} bytes among {writers} writers");
}

#[test]
#[ignore = "deep suite"]
fn a_version_is_small_among_up_to_100_writers() {
    assert_versions_are_small(20, 300, 30);
    assert_versions_are_small(100, 300, 3);
}

#[test]
#[ignore = "deep suite"]
fn a_version_is_small_among_1_000_writers() {
    assert_versions_are_small(1_000, 900, 1);
}

#[test]
#[ignore = "deep suite"]
fn a_restarted_replica_takes_the_heads_of_a_neighbour_once_it_has_them() {
    let (mut store, _) = work(700, 100, 300, 9_999);
    let mut new = replica(2);
    new.merge(store.snapshot(&VersionVector::new())).unwrap();
    let barrier = store.barrier(NOW);
    new.learn_heads(store.context().clone(), store.heads.clone());
    assert!(new.heads.len() > 90 && new.deletes.len() > 90);
    new.receive(barrier).unwrap();
    assert_eq!((new.heads.len(), new.deletes.len()), (1, 1));
}

#[test]
#[ignore = "deep suite"]
fn a_version_that_release_0_1_1_has_stored_shows_the_same_vector_clock() {
    let (mut store, _) = work(700, 100, 300, 9_999);
    store.rename(name(100, 0));
    let (write, _) = store.put(NOW, "new", value(json!(1)), None);
    let ours = write.version().unwrap();
    let theirs = Version { past: write.past.clone(), ..ours.clone() };
    assert!(ours != theirs && ours.clock() == theirs.clock());
}

proptest! {
    #[test]
    fn a_damaged_packed_list_never_panics(text in "p1\\.[a-z2-8]{0,60}") {
        let (store, mut seen) = (replica(1), Seen::default());
        Packed::read(&text.into()).inspect(|packed| store.unpack(packed, &mut seen));
        prop_assert_eq!(seen, Seen::default());
    }
}
