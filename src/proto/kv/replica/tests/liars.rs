//! Malicious messages of a neighbour to a replica.

use super::*;

fn part(round: u64, part: u64, snapshot: Snapshot, more: bool) -> Message {
    let Snapshot { context, lamport, seals, standing, versions: entries } = snapshot;
    let said =
        StoreSync::SnapshotPart { round, part, context, lamport, seals, standing, entries, more };
    Message::StoreSync(said)
}

#[test]
fn a_snapshot_is_fetched_only_from_a_neighbour_that_got_our_context() {
    let asks = |m: &Message| matches!(m, Message::StoreSync(StoreSync::SnapshotAsk { .. }));
    let offer = || Message::StoreSync(StoreSync::SnapshotOffer);
    let mut stage = TestReplica::new();
    stage.hear(offer());
    assert_eq!(stage.sent(asks), 0, "nobody has asked");
    stage.is_offered();
    assert_eq!(stage.sent(asks), 1);
    let nothing = Snapshot::default();
    assert!(stage.hear(part(1, 0, nothing, false)), "all of it is here");
    stage.hear(offer());
    assert_eq!(stage.sent(asks), 1, "one offer for each time that it was told");
    stage.pass(Duration::from_secs(1));
    stage.is_offered();
    stage.pass(Duration::from_secs(30));
    stage.hear(offer());
    assert_eq!(stage.sent(asks), 2, "that was long ago");
}

#[test]
fn a_snapshot_deletes_no_more_keys_than_it_has_writes() {
    for (more, refused) in [(1, true), (2, true), (3, false)] {
        let mut stage = TestReplica::new();
        assert!(stage.hear(Message::StoreSync(StoreSync::Writes(writes(3)))));
        stage.is_offered();
        let mut context = stage.replica.store().context().clone();
        context.raise(&"127.0.0.1:9@7".into(), more);
        let empty = Snapshot { context, lamport: 9, ..Snapshot::default() };
        assert_eq!(stage.hear(part(1, 0, empty, false)), !refused, "{more} writes more");
        let left = stage.replica.store().keys().count();
        assert_eq!(left, if refused { 3 } else { 0 }, "{more} writes more");
    }
}

#[test]
fn a_fragmented_inconsistent_or_oversized_snapshot_is_abandoned() {
    let context = |count| [("127.0.0.1:9@7".into(), count)].into_iter().collect::<VersionVector>();
    let of =
        |count, versions| Snapshot { context: context(count), versions, ..Snapshot::default() };
    let version = writes(1)[0].version().unwrap();
    let tiny_parts = |_: u64| of(1_000, vec![("k".into(), vec![version.clone()])]);
    let changing_context = |number: u64| of(1 + number, Vec::new());
    let too_many_keys =
        |number: u64| of(3, vec![(format!("k{number}").into(), vec![version.clone()])]);
    let last = |parts: &dyn Fn(u64) -> Snapshot| {
        let mut stage = TestReplica::new();
        stage.is_offered();
        (0..1_000_u64).find(|number| !stage.hear(part(1, *number, parts(*number), true)))
    };
    assert!(last(&tiny_parts).is_some_and(|part| part < 100), "{:?}", last(&tiny_parts));
    assert_eq!(last(&changing_context), Some(1));
    assert_eq!(last(&too_many_keys), Some(3), "a write makes one version at most");
}

#[test]
fn a_snapshot_beyond_the_store_limit_is_abandoned() {
    let mut stage = TestReplica::new();
    stage.replica.transfers.limit = Some(1 << 20);
    stage.is_offered();
    let context: VersionVector = [("127.0.0.1:9@7".into(), 1_000)].into_iter().collect();
    let mut version = writes(1)[0].version().unwrap();
    version.value = value(json!("x".repeat(1 << 18)));
    let of = |number: u64| Snapshot {
        context: context.clone(),
        versions: vec![(format!("k{number}").into(), vec![version.clone()])],
        ..Snapshot::default()
    };
    let refused = (0..100_u64).find(|number| !stage.hear(part(1, *number, of(*number), true)));
    assert_eq!(refused, Some(3));
}

#[test]
fn lies_about_its_own_writes_rename_a_replica_only_a_few_times() {
    let mut stage = TestReplica::new();
    let mut named = 0;
    for _ in 0..200 {
        stage.pass(Duration::from_millis(2));
        let name = stage.replica.store().name().clone();
        let context = [(name.clone(), 1 << 40)].into_iter().collect();
        stage.hear(Message::StoreSync(StoreSync::Context { context, answer: false }));
        named += usize::from(*stage.replica.store().name() != name);
    }
    assert!((1..=8).contains(&named), "each is a line and a name for ever: {named}");
}

#[test]
fn an_implausible_lamport_time_is_not_adopted() {
    let mut stage = TestReplica::new();
    let greatest = crate::proto::base::version_vector::MAX_COUNT;
    let mut far = Write::clone(&writes(1)[0]);
    far.lamport = greatest;
    assert!(stage.hear(Message::StoreSync(StoreSync::Write(Arc::new(far)))));
    stage.put("k", value(json!(1)));
    assert_eq!(stage.last_write().lamport, NOW.micros() + 1);
    // The same holds if the time comes from the disk, or with a snapshot.
    let store = stage.replica.store();
    let again =
        StoreState::recovered(store.name().clone(), store.context().clone(), greatest, [], []);
    let mut other = StoreState::new("127.0.0.1:3@7".into());
    other.merge(Snapshot { lamport: greatest, ..store.snapshot(&VersionVector::new()) }).unwrap();
    for mut store in [again, other] {
        store.follow_clock(NOW);
        assert_eq!(store.lamport(), NOW.micros());
    }
}

#[test]
fn sealing_works_after_the_largest_lamport_time() {
    let mut stage = with_lives();
    let greatest = crate::proto::base::version_vector::MAX_COUNT;
    let mut liar = StoreState::new("127.0.0.1:3@7".into());
    let mut far = Write::clone(&liar.put(NOW, "k", value(json!(1)), None).0);
    far.lamport = greatest;
    assert!(stage.hear(Message::StoreSync(StoreSync::Write(Arc::new(far)))));
    let last = [("127.0.0.1:3@7".into(), 1)].into_iter().collect();
    let mut seal = Write::clone(&liar.seal(NOW, &last).unwrap());
    seal.lamport = greatest;
    assert!(stage.hear(Message::StoreSync(StoreSync::Write(Arc::new(seal)))));
    stage.pass(LOOK);
    stage.pass(LOOK);
    assert_eq!(stage.replica.counters().seals, 1, "or clocks would grow for ever");
    let mut other = StoreState::new("127.0.0.1:4@7".into());
    let theirs = stage.replica.store().snapshot(&VersionVector::new());
    other.merge(theirs).unwrap();
    assert_eq!(other.context(), stage.replica.store().context(), "and others take them");
}

#[test]
fn repairs_for_repeated_empty_contexts_are_bounded() {
    let mut stage = TestReplica::new();
    for key in 0..8 {
        stage.put(&format!("k{key}"), value(json!(key.to_string().repeat(1 << 19))));
    }
    stage.effects.clear();
    for _ in 0..40 {
        stage.is_asked_for_all();
        stage.pass(Duration::from_millis(50));
    }
    let all = |m: &Message| match m {
        Message::StoreSync(StoreSync::Writes(writes)) => !writes.is_empty(),
        _ => false,
    };
    // The first offer is served, and then one fruitless offer in each second.
    assert_eq!(stage.sent(all), 3, "frames in two seconds");
}

#[test]
fn a_slow_snapshot_fetcher_does_not_block_other_fetchers() {
    let mut store = StoreState::new("127.0.0.1:1@7".into());
    for key in 0..8 {
        store.put(NOW, &format!("k{key}"), value(json!("x".repeat(1 << 18))), None);
    }
    let (mut transfers, seen) = (SnapshotTransfers::default(), Some(VersionVector::new()));
    let later = |seconds| NOW + Duration::from_secs(seconds);
    let mut serve = |now, conn, seen| {
        transfers
            .request_part(&store, now, conn, 1, seen)
            .then(|| transfers.continue_part(&store, now, conn))
    };
    for conn in [1, 3] {
        assert!(serve(NOW, conn, seen.clone()).is_some());
    }
    assert!(serve(later(1), 5, seen.clone()).is_none(), "both transfers have just begun");

    // Slow transfers hold no place. But each keeps a copy of the store, so the last one gives way.
    for conn in [5, 7] {
        assert!(serve(later(2), conn, seen.clone()).is_some());
    }
    for conn in [1, 3, 5] {
        assert!(serve(later(3), conn, None).is_some());
    }
    assert!(serve(later(9), 9, seen.clone()).is_some());
    let are_served = [1, 3, 5, 7].map(|conn| serve(later(9), conn, None).is_some());
    assert_eq!(are_served, [true, true, true, false]);
}

#[test]
fn writes_dropped_for_lack_of_room_cost_few_log_lines() {
    let mut stage = TestReplica::new();
    stage.has_seen(crowd(0, (512 << 10) - 200));
    stage.effects.clear();
    for number in 0..5_000 {
        let mut other = StoreState::new(format!("127.0.0.1:2@{number:0>100}").into());
        let (write, _) = other.put(NOW, "k", value(json!(1)), None);
        assert!(stage.hear(Message::StoreSync(StoreSync::Write(write))));
    }
    let lines = stage.effects.iter().filter(|effect| match effect {
        Effect::Log(event) => !matches!(event, Event::OverLimit { limit: Limit::Replicas, .. }),
        _ => false,
    });
    assert_eq!(lines.count(), 0, "what is over a limit is counted, and told once an hour");
}
