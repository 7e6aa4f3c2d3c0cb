//! Tests of one replica, and of several whose messages are lost, delayed and reordered.

mod fleets;
mod lists;
mod quota;
mod stories;
mod values;

use serde_json::json;

use super::*;
use crate::proto::base::version_vector::{MAX_EXTRA, MAX_SHOWN};
use crate::proto::kv::causal_buffer::MAX_BUFFERED_WRITES;
use crate::proto::kv::metadata::MAX_METADATA;
use crate::proto::kv::snapshot::Snapshot;

const NOW: Time = Time::from_millis(1_800_000_000_000);

fn replica(name: usize) -> StoreState {
    StoreState::new(format!("127.0.0.1:{name}@7").into())
}

fn value(json: serde_json::Value) -> Value {
    Value::new(&json).unwrap()
}

fn shown(store: &StoreState, key: &str) -> Vec<serde_json::Value> {
    store.get(key).iter().map(|version| version.value.json()).collect()
}

#[test]
fn a_write_replaces_seen_versions_and_keeps_the_rest_as_siblings() {
    let mut store = replica(1);
    let (_, first) = store.put(NOW, "k", value(json!(1)), None);
    let (_, one) = store.put(NOW, "k", value(json!("a")), Some(&first));
    let (_, other) = store.put(NOW, "k", value(json!("b")), Some(&first));
    assert_eq!(shown(&store, "k"), [json!("b"), json!("a")], "neither had seen the other");
    // The second writer continues and still has not seen the first one's value.
    store.put(NOW, "k", value(json!("c")), Some(&other));
    assert_eq!(shown(&store, "k"), [json!("c"), json!("a")]);
    let both = store.seen_with("k", Some(&one));
    store.put(NOW, "k", value(json!("d")), Some(&both));
    assert_eq!(shown(&store, "k"), [json!("d")], "whoever has read both replaces both");
    assert!(both.extra.is_empty(), "and what it has seen is a clock again: {both:?}");
}

#[test]
fn a_buffered_forgery_does_not_block_the_real_write_once_it_is_ready() {
    let (mut a, mut b) = (replica(1), replica(2));
    let (first, _) = a.put(NOW, "k", value(json!(1)), None);
    let (second, _) = a.put(NOW, "k", value(json!(2)), None);
    let mut forged = Write::clone(&second);
    forged.past.clock.raise(&"127.0.0.1:9@7".into(), 5);
    b.receive(first).unwrap();
    assert_eq!(
        b.receive(forged.into()),
        Ok(ReceiveResult::Held),
        "it rests on what nobody has written"
    );
    assert!(matches!(b.receive(second), Ok(ReceiveResult::Applied(_))));
    assert_eq!(shown(&b, "k"), [json!(2)]);
}

#[test]
fn a_write_without_context_replaces_all_local_versions() {
    let mut store = replica(1);
    store.put(NOW, "k", value(json!(1)), None);
    store.put(NOW, "k", value(json!(2)), None);
    assert_eq!(shown(&store, "k"), [json!(2)]);
    assert!(store.delete(NOW, "k", None).is_some());
    assert!(store.delete(NOW, "k", None).is_none());
    assert_eq!(store.keys().count(), 0);
}

#[test]
fn deleted_versions_stay_deleted_and_unseen_ones_survive() {
    let (mut a, mut b) = (replica(1), replica(2));
    let (first, _) = a.put(NOW, "k", value(json!(1)), None);
    b.receive(first.clone()).unwrap();
    let (second, _) = b.put(NOW, "k", value(json!(2)), Some(&Seen::default()));
    let (gone, _) = a.delete(NOW, "k", None).unwrap();
    b.receive(gone).unwrap();
    a.receive(second).unwrap();
    a.receive(first).unwrap();
    assert_eq!(shown(&a, "k"), [json!(2)]);
    assert_eq!(a.snapshot(&VersionVector::new()), b.snapshot(&VersionVector::new()));
}

#[test]
fn a_write_waits_for_its_causal_past() {
    let (mut a, mut b, mut c) = (replica(1), replica(2), replica(3));
    let (first, _) = a.put(NOW, "x", value(json!(1)), None);
    b.receive(first.clone()).unwrap();
    let (second, _) = b.put(NOW, "y", value(json!(2)), None);
    assert_eq!(c.receive(second.clone()), Ok(ReceiveResult::Held));
    assert_eq!(c.keys().count(), 0);
    assert_eq!(c.receive(second.clone()), Ok(ReceiveResult::Known));
    assert_eq!(c.receive(first.clone()), Ok(ReceiveResult::Applied(vec![first, second])));
    assert_eq!(c.snapshot(&VersionVector::new()), b.snapshot(&VersionVector::new()));
}

#[test]
fn a_malformed_write_is_refused() {
    let mut a = replica(1);
    let (write, _) = a.put(NOW, "k", value(json!(1)), None);
    let mut b = replica(2);
    let mut refused = |change: &dyn Fn(&mut Write)| {
        let mut forged = Write::clone(&write);
        change(&mut forged);
        b.receive(Arc::new(forged)).is_err()
    };
    assert!(refused(&|write| write.dot.count = 0));
    assert!(refused(&|write| write.past.clock.raise(&write.dot.replica.clone(), 1)));
    assert!(refused(&|write| write.own = 1));
    assert!(refused(&|write| write.lamport = u64::MAX));
    assert!(refused(&|write| write.dot.count = u64::MAX));
    assert!(refused(&|write| write.dot.replica = "x".repeat(129).into()));
    assert!(refused(&|write| write.past.clock.raise(&"x".repeat(129).into(), 1)));
    assert!(refused(&|write| write.key = "k".repeat(MAX_KEY + 1).into()));
    assert!(refused(&|write| write.replaces = vec![write.dot.clone()]));
    assert!(refused(&|write| {
        let other = value(json!(2)).cid();
        write.value = write.value.take().map(|v| Value::from_parts(v.text().clone(), other));
    }));
    assert!(!refused(&|_| {}));
}

#[test]
fn buffered_writes_are_bounded_and_dropped_ones_are_repaired() {
    let (mut a, mut b) = (replica(1), replica(2));
    let writes: Vec<_> = (0..MAX_BUFFERED_WRITES + 10)
        .map(|n| a.put(NOW, &format!("k{n}"), value(json!(n)), None).0)
        .collect();
    let dropped = writes[1..]
        .iter()
        .filter(|write| b.receive((*write).clone()) == Ok(ReceiveResult::Dropped))
        .count();
    assert_eq!(dropped, 9);
    for write in a.since(b.context()).unwrap() {
        b.receive(write).unwrap();
    }
    assert_eq!(a.snapshot(&VersionVector::new()), b.snapshot(&VersionVector::new()));
    assert!(!b.is_waiting());
}

/// A malicious replica can send writes that depend on writes that do not exist.
#[test]
fn a_stuck_buffered_write_is_evicted_for_a_new_one() {
    let (mut a, mut b) = (replica(1), replica(2));
    for n in 0..MAX_BUFFERED_WRITES {
        let mut vain = replica(3).put(NOW, &format!("k{n}"), value(json!(n)), None).0;
        Arc::make_mut(&mut vain).dot.replica = format!("127.0.0.1:{}@7", 10_000 + n).into();
        Arc::make_mut(&mut vain).past.clock.raise(&"127.0.0.1:4@7".into(), 5);
        assert_eq!(b.receive(vain), Ok(ReceiveResult::Held));
    }
    let [first, second] = ["k", "l"].map(|key| a.put(NOW, key, value(json!(1)), None).0);
    assert_eq!(b.receive(second.clone()), Ok(ReceiveResult::Dropped), "one in vain made room");
    assert_eq!(b.receive(first.clone()), Ok(ReceiveResult::Applied(vec![first, second])));
}

#[test]
fn a_replica_that_lags_beyond_the_log_gets_a_snapshot() {
    let (mut a, mut b) = (replica(1), replica(2));
    b.put(NOW, "mine", value(json!("kept")), None);
    let (gone, _) = b.put(NOW, "gone", value(json!("gone")), None);
    for write in b.since(&VersionVector::new()).unwrap() {
        a.receive(write).unwrap();
    }
    a.delete(NOW, &gone.key, None);
    for n in 0..MAX_LOG_WRITES {
        a.put(NOW, &format!("k{}", n % 100), value(json!(n)), None);
    }
    assert_eq!(a.since(b.context()), None);
    b.put(NOW, "late", value(json!("kept, too")), None);
    let merged = b.merge(a.snapshot(&VersionVector::new())).unwrap();
    assert_eq!(merged.changed.len(), 101);
    assert_eq!(b.keys().count(), 102);
    for write in b.since(a.context()).into_iter().flatten() {
        a.receive(write).unwrap();
    }
    assert_eq!(shown(&b, "late"), [json!("kept, too")]);
    assert!(shown(&b, "gone").is_empty() && shown(&b, "mine").len() == 1);
}

#[test]
fn a_merge_reports_the_keys_of_buffered_writes_too() {
    let (mut a, mut b) = (replica(1), replica(2));
    a.put(NOW, "first", value(json!(1)), None);
    let (second, _) = a.put(NOW, "second", value(json!(2)), None);
    let before = {
        let mut before = replica(1);
        before.put(NOW, "first", value(json!(1)), None);
        before.snapshot(&VersionVector::new())
    };
    assert_eq!(b.receive(second), Ok(ReceiveResult::Held));
    // The merge must report both keys, since only reported keys are persisted. Otherwise the
    // version vector on disk would include a write whose value is not on disk.
    let changed = b.merge(before).unwrap().changed;
    assert_eq!(changed, ["first".into(), "second".into()]);
    assert_eq!(b.snapshot(&VersionVector::new()), a.snapshot(&VersionVector::new()));
}

#[test]
fn client_metadata_keeps_a_sibling_write_across_other_keys() {
    let mut store = replica(1);
    let (_, seen) = store.put(NOW, "other", value(json!(0)), None);
    store.put(NOW, "k", value(json!("theirs")), Some(&seen));
    let (_, seen) = store.put(NOW, "k", value(json!("mine")), Some(&seen));
    assert_eq!(seen.extra.len(), 1, "it has not seen what is beside it: {seen:?}");
    let seen = store.seen_with("other", Some(&seen));
    let (_, seen) = store.put(NOW, "k", value(json!("mine again")), Some(&seen));
    assert_eq!(shown(&store, "k"), [json!("mine again"), json!("theirs")]);
    assert_eq!(seen.extra.len(), 1, "one in the place of the other: {seen:?}");
}

#[test]
#[ignore = "deep suite"]
fn metadata_of_a_client_that_never_reads_is_bounded() {
    let mut store = replica(1);
    let mut seen = Seen::default();
    let count = MAX_SHOWN + 100;
    for number in 0..count {
        let key = format!("k{number}");
        store.put(NOW, &key, value(json!("theirs")), None);
        let (write, now) = store.put(NOW, &key, value(json!("mine")), Some(&seen));
        assert!(write.past.extra.len() <= MAX_EXTRA);
        seen = now;
    }
    assert_eq!(seen.extra.len(), MAX_SHOWN, "{seen:?}");
    assert_eq!(seen.bound().get(store.name()), 2 * count as u64);
    // The client counts as having seen only what it was shown. If it has made very many writes, it
    // may be shown some of them again.
    let mut told_again = 0;
    for number in (0..count).rev() {
        let key = format!("k{number}");
        (_, seen) = store.put(NOW, &key, value(json!("again")), Some(&seen));
        assert!(shown(&store, &key).contains(&json!("theirs")), "{key}: {seen:?}");
        told_again += usize::from(shown(&store, &key).len() > 2);
    }
    assert_eq!(told_again, 100);
    seen = store.seen_with("k7", Some(&seen));
    store.put(NOW, "k7", value(json!("settled")), Some(&seen));
    assert_eq!(shown(&store, "k7"), [json!("settled")], "what was just shown is not forgotten");
}

#[test]
#[ignore = "deep suite"]
fn a_client_replaces_every_version_that_it_names() {
    let mut store = replica(1);
    let named: Vec<String> = (0..100).map(|number| format!("named{number}")).collect();
    for key in &named {
        store.put(NOW, key, value(json!("theirs")), Some(&Seen::default()));
        store.put(NOW, &format!("beside {key}"), value(json!(0)), Some(&Seen::default()));
    }
    let mut seen = Seen::default();
    for number in 0..MAX_SHOWN {
        let key = format!("k{number}");
        store.put(NOW, &key, value(json!("theirs")), Some(&Seen::default()));
        (_, seen) = store.put(NOW, &key, value(json!("mine")), Some(&seen));
    }
    let told = store.seen_with_keys(named.iter().map(String::as_str), &seen);
    for key in &named {
        store.put(NOW, key, value(json!("mine")), Some(&told));
        assert_eq!(shown(&store, key), [json!("mine")], "{key}");
    }
}

/// Two replicas. The first has received a delete of `k`, the second has not.
fn cut_before_a_delete() -> (StoreState, StoreState, Seen, Arc<Write>) {
    let (mut a, mut b) = (replica(1), replica(2));
    let (write, _) = b.put(NOW, "k", value(json!(1)), None);
    a.receive(write).unwrap();
    let before = b.seen_with("k", Some(&Seen::default()));
    let (gone, _) = a.delete(NOW, "k", None).unwrap();
    (a, b, before, gone)
}

#[test]
fn metadata_of_a_deleted_key_covers_the_delete_and_no_concurrent_write() {
    let (mut a, mut b, before, gone) = cut_before_a_delete();
    let (beside, _) = a.put(NOW, "beside", value(json!(1)), None);
    let (again, _) = a.put(NOW, "k2", value(json!(1)), None);
    a.delete(NOW, &again.key, None);
    let after = a.seen_with("k", Some(&before));
    assert!(before.is_within(b.context()) && !after.is_within(b.context()));
    assert!(!after.contains(&beside.dot), "it was not shown: {after:?}");
    // The client has not seen the value of `beside`, so its write adds a sibling. That write
    // depends on the delete of `k`, so `b` buffers the write until the delete arrives.
    let (late, _) = a.put(NOW, "beside", value(json!(2)), Some(&after));
    assert_eq!(shown(&a, "beside").len(), 2);
    assert_eq!(b.receive(late.clone()), Ok(ReceiveResult::Held));
    for write in a.since(b.context()).unwrap() {
        b.receive(write).unwrap();
    }
    assert_eq!(b.snapshot(&VersionVector::new()), a.snapshot(&VersionVector::new()));
    // A client that reads `late` also depends on the delete, and must not be shown `k` again.
    let reader = a.seen_with("beside", Some(&Seen::default()));
    assert!(reader.bound().contains(&gone.dot), "{reader:?}");
}

#[test]
fn a_write_replaces_a_seen_version_even_if_its_replica_had_deleted_it() {
    let (mut a, mut b, before, gone) = cut_before_a_delete();
    let mut c = b.clone();
    c.rename("127.0.0.1:3@7".into());
    c.receive(gone.clone()).unwrap();
    // The client had seen the value, and writes at a replica where it was deleted meanwhile.
    let (write, _) = c.put(NOW, "k", value(json!(2)), Some(&before));
    assert!(write.replaces.is_empty());
    assert!(matches!(b.receive(write.clone()), Ok(ReceiveResult::Applied(_))));
    assert_eq!(shown(&b, "k"), [json!(2)], "its client would be shown what it had replaced");
    b.receive(gone).unwrap();
    a.receive(write).unwrap();
    assert_eq!(a.snapshot(&VersionVector::new()), b.snapshot(&VersionVector::new()));
}

/// A replica that has seen `count` processes of one address. Each wrote a key, and all but the last
/// were ended.
fn of_many_lives(count: u64) -> StoreState {
    let mut store = replica(1);
    for incarnation in 1..=count {
        let mut other = StoreState::new(format!("127.0.0.1:2@{incarnation}").into());
        let (write, _) =
            other.put(NOW, &format!("k{incarnation}"), value(json!(incarnation)), None);
        store.receive(write).unwrap();
        if incarnation % 100 == 0 {
            let over = store.ended_lives(|_| true);
            assert!(store.seal(NOW, &over).is_some());
        }
    }
    store
}

#[test]
#[ignore = "deep suite"]
fn metadata_of_a_client_that_reads_sealed_writes_is_bounded() {
    let mut store = of_many_lives(5_000);
    assert!(store.context().len() < 110, "{}", store.context());
    let mut seen = Seen::default();
    let mut longest = 0;
    for incarnation in 1..=5_000 {
        seen = store.seen_with(&format!("k{incarnation}"), Some(&seen));
        longest = longest.max(seen.to_metadata().to_string().len());
    }
    assert!(longest > MAX_METADATA / 2 && longest <= MAX_METADATA, "{longest}");
    // The client's write replaces the value that it read last. A replica that lacks the first value
    // read must still not serve the client.
    let (write, after) = store.put(NOW, "k5000", value(json!("mine")), Some(&seen));
    assert_eq!(shown(&store, "k5000"), [json!("mine")]);
    assert!(write.is_sane() && after.to_metadata().to_string().len() <= MAX_METADATA);
    let mut other = replica(3);
    assert!(!other.is_as_far_as(&seen));
    other.merge(store.snapshot(&VersionVector::new())).unwrap();
    assert!(other.is_as_far_as(&seen));
    assert_eq!(other.snapshot(&VersionVector::new()), store.snapshot(&VersionVector::new()));
    // If the client's metadata no longer has a value that it read, its write becomes a sibling of
    // that value. So nothing is lost.
    store.put(NOW, "k1", value(json!("mine")), Some(&seen));
    assert_eq!(shown(&store, "k1"), [json!("mine"), json!(1)]);
}

#[test]
fn client_metadata_covers_a_delete_by_a_sealed_replica() {
    let mut store = replica(1);
    let mut gone = StoreState::new("127.0.0.1:2@1".into());
    for write in
        [gone.put(NOW, "k", value(json!(1)), None).0, gone.delete(NOW, "k", None).unwrap().0]
    {
        store.receive(write).unwrap();
    }
    let last: VersionVector = [("127.0.0.1:2@1".into(), 2)].into_iter().collect();
    let seal = store.seal(NOW, &last).unwrap();
    let seen = store.seen_with("k", Some(&Seen::default()));
    assert_eq!(seen.floor, [(seal.dot.replica.clone(), 1)].into_iter().collect());
    let mut behind = replica(3);
    behind.receive(store.since(&VersionVector::new()).unwrap()[0].clone()).unwrap();
    assert!(!behind.is_as_far_as(&seen), "it still shows the key");
}

#[test]
fn a_seal_is_applied_after_its_dependencies_regardless_of_lamport_time() {
    let (mut a, mut b) = (of_many_lives(100), replica(3));
    b.merge(a.snapshot(&VersionVector::new())).unwrap();
    let mut other = StoreState::new("127.0.0.1:4@7".into());
    let (write, _) = other.put(NOW, "k", value(json!(1)), None);
    for store in [&mut a, &mut b] {
        store.receive(write.clone()).unwrap();
    }
    let last = [("127.0.0.1:4@7".into(), 1)].into_iter().collect();
    let seal = a.seal(NOW, &last).unwrap();
    let mut early = Write::clone(&seal);
    early.lamport = 1;
    early.dot.replica = "127.0.0.1:9@7!".into();
    (early.dot.count, early.own) = (1, 0);
    early.past.clock = [(seal.dot.replica.clone(), 1)].into_iter().collect();
    assert_eq!(
        b.receive(Arc::new(early.clone())),
        Ok(ReceiveResult::Held),
        "it rests on what is not here"
    );
    a.receive(Arc::new(early)).unwrap();
    assert!(matches!(b.receive(seal), Ok(ReceiveResult::Applied(_))));
    assert_eq!(a.snapshot(&VersionVector::new()), b.snapshot(&VersionVector::new()));
}

#[test]
fn a_reverted_replica_gives_another_seal_another_dot() {
    let mut later = of_many_lives(4);
    let mut reverted = later.clone();
    let (write, _) = StoreState::new("127.0.0.1:4@7".into()).put(NOW, "k", value(json!(1)), None);
    later.receive(write).unwrap();
    for store in [&mut later, &mut reverted] {
        store.seal(NOW, &store.ended_lives(|_| false)).unwrap();
    }

    reverted.merge(later.snapshot(reverted.context())).unwrap();
    assert_eq!(shown(&reverted, "k"), [json!(1)]);
}

#[test]
fn a_snapshot_that_names_seals_and_does_not_bring_them_is_refused() {
    let a = of_many_lives(100);
    let mut b = replica(3);
    let before = b.snapshot(&VersionVector::new());
    let bare = Snapshot { seals: Vec::new(), ..a.snapshot(&VersionVector::new()) };
    assert_eq!(b.merge(bare).unwrap_err(), WriteError::Metadata);
    let mut more = a.snapshot(&VersionVector::new());
    let sealer = more.seals[0].dot.replica.clone();
    more.context.raise(&sealer, 9);
    assert_eq!(b.merge(more).unwrap_err(), WriteError::Metadata);
    let mut unseen = a.snapshot(&VersionVector::new());
    unseen.context = unseen.context.without(&sealer);
    assert_eq!(b.merge(unseen).unwrap_err(), WriteError::Metadata);
    assert_eq!(b.snapshot(&VersionVector::new()), before, "nothing is taken over");
}

#[test]
fn a_sealed_replica_that_writes_again_counts_towards_the_limit() {
    let mut store = of_many_lives(100);
    let room = crowd_of(512 << 10);
    store.context.merge(&room);
    let mut again = StoreState::new("127.0.0.1:2@1".into());
    again.put(NOW, "k1", value(json!(1)), None);
    let (late, _) = again.put(NOW, "k1", value(json!(2)), None);
    assert_eq!(store.receive(late), Err(WriteError::Replica), "nobody would take its clock");
    assert!(store.context().is_sane());
}

/// A version vector of about this size in bytes, with invented replicas.
fn crowd_of(bytes: usize) -> VersionVector {
    let names = (0_u64..).map(|number| (format!("{number:0>100}").into(), 1));
    names.take(bytes / 116).collect()
}
