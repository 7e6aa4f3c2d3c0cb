//! Tests of a replica's files.

use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::*;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::{Dot, Seen, VersionVector};
use crate::proto::kv::value::Value;
use crate::proto::kv::write::Write;
use serde_json::json;

const FILE: &str = FORMAT.name;
const NOW: Time = Time::from_millis(1_800_000_000_000);

fn applied(store: &StoreState, write: Arc<Write>) -> Vec<StoreChange> {
    let versions = store.get(&write.key).to_vec();
    vec![StoreChange::Versions(write.key.clone(), versions), StoreChange::Write(write)]
}

#[test]
fn a_replica_recovers_its_data() {
    let dir = tempfile::tempdir().unwrap();
    let mut open = OpenReplica::open(dir.path()).unwrap();
    let mut store = open.take_store();
    assert_eq!(&**store.name(), "");
    let writer = open.start(|_| {}, |error| panic!("{error}")).unwrap();
    store.rename("127.0.0.1:6000@7".into());
    writer.submit(1, vec![StoreChange::Named(store.name().clone())]);
    for number in 0..100_u64 {
        let key = format!("key {}", number % 10);
        let value = Value::new(&json!({"number": number, "ü": [null, 1.5]})).unwrap();
        let (write, _) = store.put(NOW, &key, value, None);
        writer.submit(2 + number, applied(&store, write));
    }
    let (gone, _) = store.delete(NOW, "key 3", None).unwrap();
    writer.submit(102, applied(&store, gone));
    let mut other = StoreState::new("127.0.0.1:6001@8".into());
    other.put(NOW, "theirs", Value::new(&json!("x")).unwrap(), None);
    let changed = store.merge(other.snapshot(&VersionVector::new())).unwrap().changed;
    let mut changes: Vec<StoreChange> = changed
        .into_iter()
        .map(|key| StoreChange::Versions(key.clone(), store.get(&key).to_vec()))
        .collect();
    changes.push(StoreChange::Seen(store.context().clone(), store.lamport()));
    writer.submit(103, changes);
    // Once a seal ends an incarnation, the seal counts its writes and the context no longer
    // does.
    let last = [("127.0.0.1:6001@8".into(), 1)].into_iter().collect();
    let seal = store.seal(NOW, &last).unwrap();
    writer.submit(104, vec![StoreChange::Write(seal)]);
    assert_eq!(store.context().get("127.0.0.1:6001@8"), 0);
    drop(writer);
    let again = OpenReplica::open(dir.path()).unwrap();
    assert_eq!(again.store().name(), store.name());
    assert_eq!(
        again.store().snapshot(&VersionVector::new()),
        store.snapshot(&VersionVector::new())
    );
    assert_eq!(again.store().keys().count(), 10);
    assert_eq!(again.store().context(), store.context());
    assert_eq!(again.store().count("127.0.0.1:6001@8"), 1);
}

/// Copying both files while the writer runs simulates a crash.
#[test]
#[ignore = "deep suite"]
fn durable_writes_survive_a_kill_in_the_journal_or_the_database() {
    let dir = tempfile::tempdir().unwrap();
    let mut open = OpenReplica::open(dir.path()).unwrap();
    let mut store = open.take_store();
    store.rename("127.0.0.1:6000@7".into());
    let (sender, durable) = std::sync::mpsc::channel();
    let writer =
        open.start(move |batch| sender.send(batch).unwrap(), |error| panic!("{error}")).unwrap();
    let value = Value::new(&json!("x".repeat(20_000))).unwrap();
    for number in 1..=200_u64 {
        let value = value.clone().with_ttl(Duration::from_secs(number));
        let (write, _) = store.put(NOW, &(number % 90).to_string(), value, None);
        writer.submit(number, applied(&store, write));
        assert_eq!(durable.recv(), Ok(number));
        if number % 7 == 0 {
            let copy = tempfile::tempdir().unwrap();
            // The journal is copied first. A commit between the two copies must not matter.
            for name in [JOURNAL, FILE] {
                fs::copy(dir.path().join(name), copy.path().join(name)).unwrap();
            }
            let again = OpenReplica::open(copy.path()).unwrap();
            let of = |store: &StoreState| store.snapshot(&VersionVector::new());
            assert_eq!(of(again.store()), of(&store), "after {number} writes");
        }
    }
    assert!(writer.finish());
    assert_eq!(fs::metadata(dir.path().join(JOURNAL)).unwrap().len(), 0);
    assert_eq!(OpenReplica::open(dir.path()).unwrap().store().keys().count(), 90);
}

#[test]
#[ignore = "deep suite"]
fn the_space_of_deleted_keys_is_freed_at_once_or_at_the_next_start() {
    for is_running in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(FILE);
        let size = || fs::metadata(&file).unwrap().len();
        let mut open = OpenReplica::open(dir.path()).unwrap();
        let mut store = open.take_store();
        store.rename("127.0.0.1:6000@7".into());
        let value = Value::new(&json!("x".repeat(1_000_000))).unwrap();
        let commit_one = |database: &redb::Database, changes: Vec<StoreChange>| {
            let mut pending = Pending::default();
            pending.add(pending::Entry::of(changes, 0), Default::default());
            let timeline = &database::read_meta(database).unwrap().timeline;
            let keys = pending.keys.take(usize::MAX, u64::MAX);
            let bookkeeping = &pending.bookkeeping;
            let ending = database::Ending::Checkpoint { bookkeeping, last: 0, timeline };
            database::commit(database, &keys, &ending).unwrap();
        };
        drop(open);
        let (database, _) = super::open(dir.path(), FILE).unwrap();
        for key in 0..40 {
            let (write, _) = store.put(NOW, &key.to_string(), value.clone(), None);
            commit_one(&database, applied(&store, write));
        }
        let mut deletes = Vec::new();
        for key in 0..39 {
            let (gone, _) = store.delete(NOW, &key.to_string(), None).unwrap();
            deletes.push(applied(&store, gone));
        }
        if is_running {
            drop(database);
            let open = OpenReplica::open(dir.path()).unwrap();
            let writer = open.start(|_| {}, |error| panic!("{error}")).unwrap();
            deletes.into_iter().for_each(|changes| assert!(writer.submit(1, changes)));
            assert!(writer.finish());
        } else {
            deletes.into_iter().for_each(|changes| commit_one(&database, changes));
            drop(database);
            assert!(size() > 20_000_000, "{}", size());
            let open = OpenReplica::open(dir.path()).unwrap();
            assert!(open.start(|_| {}, |error| panic!("{error}")).unwrap().finish());
        }
        assert!(size() < 20_000_000, "{}", size());
        let again = OpenReplica::open(dir.path()).unwrap();
        assert_eq!(
            again.store().snapshot(&VersionVector::new()),
            store.snapshot(&VersionVector::new())
        );
    }
}

#[test]
fn seals_are_read_in_arrival_order_regardless_of_lamport_time() {
    let dir = tempfile::tempdir().unwrap();
    let mut open = OpenReplica::open(dir.path()).unwrap();
    let mut store = open.take_store();
    let writer = open.start(|_| {}, |error| panic!("{error}")).unwrap();
    store.rename("127.0.0.1:6000@7".into());
    let mut liar = StoreState::new("127.0.0.1:6001@7".into());
    for (number, time) in [(1, u64::MAX >> 11), (2, u64::MAX >> 11), (3, 1)] {
        let mut over = StoreState::new(format!("127.0.0.1:6002@{number}").into());
        let (write, _) = over.put(NOW, "k", Value::new(&json!(number)).unwrap(), None);
        let last = over.context().clone();
        liar.receive(write.clone()).unwrap();
        store.receive(write.clone()).unwrap();
        let mut seal = Write::clone(&liar.seal(NOW, &last).unwrap());
        seal.lamport = time;
        let seal = Arc::new(seal);
        store.receive(seal.clone()).unwrap();
        writer.submit(number, [applied(&store, write), vec![StoreChange::Write(seal)]].concat());
    }
    drop(writer);
    let again = OpenReplica::open(dir.path()).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(again.store().seals().len(), 3);
    assert_eq!(again.store().context(), store.context());
}

/// A running writer, and the store that it keeps.
struct Running {
    store: StoreState,
    writer: ReplicaStore,
    durable: std::sync::mpsc::Receiver<u64>,
}

impl Running {
    fn start(dir: &Path) -> Self {
        let mut open = OpenReplica::open(dir).unwrap();
        let (mut store, (sender, durable)) = (open.take_store(), std::sync::mpsc::channel());
        store.rename("127.0.0.1:6000@7".into());
        let writer = open.start(move |batch| _ = sender.send(batch), |error| panic!("{error}"));
        Self { store, writer: writer.unwrap(), durable }
    }

    fn write(&self, changes: Vec<StoreChange>) {
        assert!(self.writer.submit(1, changes) && self.durable.recv().is_ok());
    }

    fn put(&mut self, key: &str, value: Value) {
        let (write, _) = self.store.put(NOW, key, value, None);
        self.write(applied(&self.store, write));
    }
}

fn one() -> Value {
    Value::new(&json!(1)).unwrap()
}

/// The files as a crash would leave them.
fn crashed(dir: &Path) -> tempfile::TempDir {
    let copy = tempfile::tempdir().unwrap();
    for name in [JOURNAL, FILE] {
        fs::copy(dir.join(name), copy.path().join(name)).unwrap();
    }
    copy
}

fn keys_in(dir: &Path) -> Vec<String> {
    OpenReplica::open(dir).unwrap().store().keys().map(|key| key.to_string()).collect()
}

fn format_of(dir: &Path) -> Option<u64> {
    database::read_meta(&open(dir, FILE).unwrap().0).unwrap().format
}

/// The files of a running replica around the checkpoint that replaces the value of the key `k`.
struct Checkpoint {
    /// The database has `old value`, and the journal has `new value`.
    before: tempfile::TempDir,
    /// The database has `new value`, and the journal is empty.
    after: tempfile::TempDir,
}

impl Checkpoint {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let text = |text: &str| Value::new(&json!(text)).unwrap();
        Running::start(dir.path()).put("k", text("old value"));

        let mut open = OpenReplica::open(dir.path()).unwrap();
        let mut store = open.take_store();
        store.rename("127.0.0.1:6000@8".into());
        let (write, _) = store.put(NOW, "k", text("new value"), None);
        let (queue, batches) = std::sync::mpsc::channel();
        queue.send(vec![(1, applied(&store, write))]).unwrap();

        // The writer reports between its steps, so the files do not change during a copy.
        let mut queue = Some(queue);
        let mut before = None;
        let mut after = None;
        let report = |_, durable: Option<u64>| {
            let journal = fs::metadata(dir.path().join(JOURNAL)).unwrap().len();
            match &before {
                None if durable.is_some() => before = Some((crashed(dir.path()), journal)),
                Some((_, with_record)) if journal < *with_record => {
                    after = Some(crashed(dir.path()));
                    drop(queue.take());
                }
                _ => {}
            }
        };
        open.writer.run(&batches, report).unwrap();
        Self { before: before.unwrap().0, after: after.unwrap() }
    }
}

/// Changes one byte of each copy of the text `new value` in a database.
fn damage_new_value(database: &mut [u8]) {
    let text = b"new value";
    let places: Vec<usize> =
        (0..database.len()).filter(|at| database[*at..].starts_with(text)).collect();
    assert!(!places.is_empty());
    places.into_iter().for_each(|at| database[at] = b'f');
}

#[test]
fn a_damaged_value_of_the_last_checkpoint_is_refused_after_a_crash() {
    let Checkpoint { after, .. } = Checkpoint::new();
    let file = after.path().join(FILE);
    let mut database = fs::read(&file).unwrap();
    damage_new_value(&mut database);
    fs::write(&file, database).unwrap();

    for _ in 0..2 {
        let error = OpenReplica::open(after.path()).map(drop).unwrap_err();
        assert!(matches!(&error, StorageError::Damaged { file: named, .. } if *named == file));
    }
}

#[test]
fn a_checkpoint_that_a_power_cut_has_torn_is_repeated_from_the_journal() {
    /// The byte of redb's header that selects the last commit. It is written in the second phase.
    const SELECTOR: usize = 9;

    let Checkpoint { before, after } = Checkpoint::new();
    let file = before.path().join(FILE);
    let mut torn = fs::read(after.path().join(FILE)).unwrap();
    torn[SELECTOR] = fs::read(&file).unwrap()[SELECTOR];
    damage_new_value(&mut torn);
    fs::write(&file, torn).unwrap();

    let open = OpenReplica::open(before.path()).unwrap();
    assert_eq!(open.store().get("k")[0].value.json(), json!("new value"));
}

#[test]
fn a_count_that_was_cut_back_stays_low_and_its_dots_take_other_texts() {
    let long = |letter: &str| Value::new(&json!(letter.repeat(1_000))).unwrap();
    let two_siblings = |second: &str| {
        let mut store = StoreState::new("127.0.0.1:6000@7".into());
        store.put(NOW, "k", long("a"), None);
        store.put(NOW, "k", long(second), Some(&Seen::default()));
        store
    };
    let (cut, fetched) = (two_siblings("b"), two_siblings("c"));
    let name = cut.name().clone();

    let dir = tempfile::tempdir().unwrap();
    Running::start(dir.path()).write(vec![
        StoreChange::Versions("k".into(), cut.get("k").to_vec()),
        StoreChange::Seen([(name.clone(), 5)].into_iter().collect(), 5),
    ]);
    let running = Running::start(dir.path());
    running.write(vec![
        StoreChange::CutBack(Dot { replica: name.clone(), count: 0 }),
        StoreChange::Versions("k".into(), Vec::new()),
    ]);
    assert_eq!(OpenReplica::open(crashed(dir.path()).path()).unwrap().store().count(&name), 0);

    running.write(vec![
        StoreChange::Versions("k".into(), fetched.get("k").to_vec()),
        StoreChange::Seen(fetched.context().clone(), 5),
    ]);
    drop(running);
    let again = OpenReplica::open(dir.path()).unwrap();
    assert_eq!(again.store().count(&name), 2);
    assert_eq!(again.store().get("k"), fetched.get("k"));
}

#[test]
fn the_pieces_of_a_snapshot_take_effect_together_or_not_at_all() {
    let dir = tempfile::tempdir().unwrap();
    let mut running = Running::start(dir.path());
    running.put("old", one());
    let mut other = StoreState::new("127.0.0.1:6001@7".into());
    // The pieces are longer than the journal may be without a checkpoint.
    let long = Value::new(&json!("x".repeat(600_000))).unwrap();
    let mut piece = |key: &str| {
        other.put(NOW, key, long.clone(), None);
        vec![StoreChange::piece_mark(), StoreChange::Versions(key.into(), other.get(key).to_vec())]
    };
    running.write(piece("abandoned"));
    running.write(vec![StoreChange::piece_mark()]);
    ["a", "b", "c"].into_iter().for_each(|key| running.write(piece(key)));
    running.write(vec![StoreChange::piece_mark(), StoreChange::Versions("old".into(), Vec::new())]);
    running.put("meanwhile", one());
    assert_eq!(keys_in(crashed(dir.path()).path()), ["meanwhile", "old"]);
    let last = StoreChange::Versions("c".into(), Vec::new());
    running.write(vec![last, StoreChange::Seen(other.context().clone(), 4)]);
    drop(running);
    assert_eq!(keys_in(dir.path()), ["a", "b", "meanwhile"]);
}

#[test]
#[ignore = "deep suite"]
fn a_checkpoint_of_many_slices_keeps_the_latest_version_of_each_key() {
    let dir = tempfile::tempdir().unwrap();
    let mut running = Running::start(dir.path());
    for round in 0..60 {
        let mut changes = Vec::new();
        for key in (0..400).map(|key| format!("k{}", (key * 31 + round * 977) % 9_000)) {
            let value = Value::new(&json!(round)).unwrap();
            let deleted = running.store.delete(NOW, &key, None).filter(|_| round % 3 == 0);
            let (write, _) = deleted.unwrap_or_else(|| running.store.put(NOW, &key, value, None));
            changes.extend(applied(&running.store, write));
        }
        running.write(changes);
    }
    assert!(running.writer.finish());
    let again = OpenReplica::open(dir.path()).unwrap();
    assert!(again.store().iter().eq(running.store.iter()));
    assert_eq!(again.store().context(), running.store.context());
}

#[test]
fn a_deadline_is_the_same_after_a_crash_and_after_a_stop() {
    let dir = tempfile::tempdir().unwrap();
    let mut running = Running::start(dir.path());
    let deadline = crate::clock::wall_clock() + Duration::from_secs(100);
    let mut value = one().with_ttl(Duration::from_secs(3_600));
    value.set_deadline(deadline);
    running.put("k", value);
    let copy = crashed(dir.path());
    drop(running);
    for dir in [copy.path(), dir.path(), dir.path()] {
        let found = OpenReplica::open(dir).unwrap().store().get("k")[0].value.deadline().unwrap();
        assert!(found.micros().abs_diff(deadline.micros()) < 50_000, "{found} for {deadline}");
    }
}

#[test]
#[ignore = "deep suite"]
fn the_time_of_steady_writes_is_no_downtime_after_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    let mut running = Running::start(dir.path());
    let began = Instant::now();

    // These writes neither fill the journal nor leave the writer an idle second.
    loop {
        running.put("key", one());
        let ran_for = began.elapsed();
        let copy = crashed(dir.path());
        let downtime = OpenReplica::open(copy.path()).unwrap().store().downtime.unwrap();
        if downtime < ran_for / 2 {
            return;
        }
        assert!(ran_for < Duration::from_secs(60), "all of {downtime:?} counts as downtime");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn a_clean_stop_leaves_a_database_that_needs_no_journal() {
    let dir = tempfile::tempdir().unwrap();
    let mut running = Running::start(dir.path());
    running.put("k", one());
    drop(running);
    assert_eq!(format_of(dir.path()), Some(6));
    assert_eq!(fs::read(dir.path().join(JOURNAL)).unwrap(), b"");
    fs::remove_file(dir.path().join(JOURNAL)).unwrap();
    let open = OpenReplica::open(dir.path()).unwrap();
    assert!(
        open.warning.as_ref().is_some_and(|it| it.contains("is missing")),
        "{:?}",
        open.warning
    );
    assert_eq!(open.store().keys().len(), 1);
}

#[test]
#[ignore = "deep suite"]
fn siblings_have_their_texts_after_each_crash_and_after_a_clean_stop() {
    let dir = tempfile::tempdir().unwrap();
    let mut running = Running::start(dir.path());
    let whole = |store: &StoreState| store.snapshot(&VersionVector::new());
    for number in 0..60 {
        // Some values are too short to be stored apart, and the long ones fill the journal several
        // times.
        let value =
            Value::new(&json!([number, "x".repeat([100_000, 600, 9][number % 3])])).unwrap();
        // Most writes add a sibling. Some replace all, and some the oldest one.
        let (key, mut seen) = (["a", "b"][number % 2], Seen::default());
        if let Some(oldest) = running.store.get(key).last()
            && number % 7 == 0
        {
            seen.extra.push(oldest.dot.clone());
        }
        let (write, _) = running.store.put(NOW, key, value, (number != 41).then_some(&seen));
        running.write(applied(&running.store, write));
        if number % 4 == 0 {
            let copy = crashed(dir.path());
            let again = OpenReplica::open(copy.path()).unwrap();
            assert!(whole(again.store()) == whole(&running.store), "after write {number}");
        }
    }
    let Running { store, writer, .. } = running;
    assert!(writer.finish() && store.get("a").len() > 20);
    let again = OpenReplica::open(dir.path()).unwrap();
    assert!(whole(again.store()) == whole(&store));
}

#[test]
#[ignore = "deep suite"]
fn a_long_queue_is_written_in_several_records() {
    let dir = tempfile::tempdir().unwrap();
    let mut open = OpenReplica::open(dir.path()).unwrap();
    let (mut store, (queue, batches)) = (open.take_store(), std::sync::mpsc::channel());
    store.rename("127.0.0.1:6000@7".into());
    let long = Value::new(&json!("x".repeat(1_000_000))).unwrap();
    for number in 1..=20 {
        let (write, _) = store.put(NOW, &format!("key {number}"), long.clone(), None);
        queue.send(vec![(number, applied(&store, write))]).unwrap();
    }
    drop(queue);
    let mut durable = Vec::new();
    open.writer.run(&batches, |_, batch| durable.extend(batch)).unwrap();
    assert_eq!(durable, [9, 18, 20]);
    assert_eq!(keys_in(crashed(dir.path()).path()).len(), 20);
}

#[test]
#[ignore = "deep suite"]
fn a_file_shrinks_when_few_long_values_are_replaced_among_many_short_ones() {
    let dir = tempfile::tempdir().unwrap();
    let mut running = Running::start(dir.path());
    let long = Value::new(&json!("x".repeat(1_000_000))).unwrap();
    (0..200).for_each(|key| running.put(&format!("short {key}"), one()));
    for value in [long, one()] {
        (0..30).for_each(|key| running.put(&format!("long {key}"), value.clone()));
    }
    assert!(running.writer.finish());
    let length = fs::metadata(dir.path().join(FILE)).unwrap().len();
    assert!(length < 8 << 20, "{length} bytes");
}

/// A database of an earlier format with the key `stored`, whose value has a time to live.
fn released(format: u64) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut store = StoreState::new("127.0.0.1:6000@7".into());
    store.put(Time::from_millis(1), "stored", one().with_ttl(Duration::from_secs(60)), None);
    let (database, _) = open(dir.path(), FILE).unwrap();
    let transaction = database.begin_write().unwrap();
    let versions = serde_json::to_vec(store.get("stored")).unwrap();
    let table = redb::TableDefinition::<&str, &[u8]>::new("versions");
    transaction.open_table(table).unwrap().insert("stored", &versions[..]).unwrap();
    let table = redb::TableDefinition::<&str, u64>::new("context");
    transaction.open_table(table).unwrap().insert("127.0.0.1:6000@7", 1).unwrap();
    transaction.open_table(crate::storage::META).unwrap().insert("format", format).unwrap();
    transaction.commit().unwrap();
    dir
}

/// The journal of store format 4 after a start and a PUT of the key `journaled`.
const RELEASED_JOURNAL: &str = "\
    8a000000010000000000000097c4a2c11ed6d9e403001d3132372e302e302e313a33333234354031373938323239\
    3934333830330100007f000001fbdd81fdfb65dbaea2010000010103096a6f75726e616c65640100007f000001fb\
    dd81fdfb65dbaea2010000010000000001fd196606097b63060001316b86b273ff34fce19d6b804eff5a3f5747ad\
    a4eaa22f1d49c01e52ddb7875b4b0101fb100e00";

#[test]
fn released_formats_open_whole_and_their_times_to_live_begin_only_once() {
    let journal = const_hex::decode(RELEASED_JOURNAL).unwrap();
    for format in [2, 3, 4] {
        let dir = released(format);
        fs::write(dir.path().join(JOURNAL), &journal).unwrap();
        if format < 4 {
            let error = OpenReplica::open(dir.path()).unwrap_err().to_string();
            assert!(error.contains("another database"), "{error}");
            assert_eq!(format_of(dir.path()), Some(format), "it is left as it is");
            fs::remove_file(dir.path().join(JOURNAL)).unwrap();
        }
        let deadline = || {
            let open = OpenReplica::open(dir.path()).unwrap();
            assert_eq!(open.store().get("journaled").len(), usize::from(format == 4));
            assert_eq!(open.warning, None);
            open.store().get("stored")[0].value.deadline().unwrap()
        };
        let (first, between) = (deadline(), crate::clock::wall_clock());
        assert!(first.max(deadline()) < between + Duration::from_secs(60), "format {format}");
    }
}
