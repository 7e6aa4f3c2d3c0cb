//! Batches that arrive in parts.

use super::*;
use crate::proto::kv::store::Listing;

/// Makes a batch that gives each of these keys a text of this length.
fn batch(store: &mut StoreState, keys: &[&str], length: usize) -> Vec<Arc<Write>> {
    let text = Some(value(json!("x".repeat(length))));
    let edits = keys.iter().map(|key| Edit { key: (*key).into(), value: text.clone() });
    store.edit_within(usize::MAX, NOW, edits.collect(), None).unwrap().writes
}

fn writer(port: u16) -> StoreState {
    StoreState::new(format!("127.0.0.1:{port}@7").into())
}

impl TestReplica {
    /// Receives writes in one message, and returns the keys that the replica then has.
    fn keys_after(&mut self, writes: &[Arc<Write>]) -> String {
        assert!(self.hear(StoreSync::Writes(writes.to_vec())));
        let entries = self.replica.store().list(&Listing::default());
        entries.iter().map(|(key, _)| &**key).collect()
    }
}

#[test]
fn a_batch_waits_for_its_last_write_and_for_its_past() {
    let mut first = writer(2);
    let past = batch(&mut first, &["a"], 1);
    let mut second = writer(3);
    second.receive(past[0].clone()).unwrap();
    let writes = batch(&mut second, &["b", "c", "d"], 1);

    let mut stage = TestReplica::new();
    assert_eq!(stage.keys_after(&past), "a");
    stage.effects.clear();
    assert_eq!(stage.keys_after(&writes[..2]), "a");
    assert!(stage.effects.is_empty(), "nothing is stored or passed on");
    assert_eq!(stage.keys_after(&writes[2..]), "abcd");
    assert_eq!(stage.replica.store().waiting_bytes(), 0);

    let mut stage = TestReplica::new();
    assert_eq!(stage.keys_after(&writes), "");
    assert_eq!(stage.keys_after(&past), "abcd");

    // The middle is lost, and a repair brings the batch again.
    let mut stage = TestReplica::new();
    assert_eq!(stage.keys_after(&[&past[0], &writes[0], &writes[2]].map(Arc::clone)), "a");
    assert_eq!(stage.keys_after(&writes), "abcd");
}

#[test]
fn a_part_of_a_batch_ends_with_its_link() {
    let mut reverted = writer(2);
    let forgotten = batch(&mut reverted.clone(), &["a", "b", "c"], 1);
    let new = batch(&mut reverted, &["x", "y", "z"], 1);

    let mut stage = TestReplica::new();
    stage.keys_after(&forgotten[..2]);
    for (ended, open) in [(LINK + 1, vec![LINK]), (LINK, Vec::new())] {
        assert!(stage.replica.store().waiting_bytes() > 0);
        stage.replica.link_down(ended);
        let turn = &mut PeerTurn { now: stage.now, ahead: 0, effects: &mut stage.effects };
        let paths = OpenPaths { eager: Vec::new(), all: open };
        stage.replica.tick(turn, &mut stage.flow, &paths, |_| true);
    }

    assert_eq!(stage.keys_after(&new[2..]), "");
    assert_eq!(stage.keys_after(&new), "xyz");
}

#[test]
fn a_write_that_an_earlier_release_passes_on_does_not_wait_for_its_batch() {
    let writes = batch(&mut writer(2), &["a", "b", "c"], 1);
    let unmarked = Arc::new(Write { more: false, ..(*writes[0]).clone() });

    let mut stage = TestReplica::new();
    assert_eq!(stage.keys_after(&writes[..2]), "");
    assert_eq!(stage.keys_after(&[unmarked]), "a");
    assert_eq!(stage.keys_after(&writes[2..]), "abc");
}

#[test]
fn a_batch_needs_room_on_the_disk_as_a_whole() {
    let writes = batch(&mut writer(2), &["a", "b", "c"], 10_000);
    let mut stage = TestReplica::new();
    stage.replica.disk.set_room(DiskRoom::new(0, 50_000, 0));
    for write in writes.chunks(1) {
        assert_eq!(stage.keys_after(write), "");
    }
    stage.replica.disk.set_room(DiskRoom::new(0, 70_000, 0));
    assert_eq!(stage.keys_after(&writes), "abc");
}

#[test]
fn a_repair_ends_with_a_batch_and_a_huge_batch_goes_in_a_snapshot() {
    for (length, expected) in [(200_000, (6, 0)), (1_000_000, (0, 1))] {
        let mut stage = TestReplica::new();
        batch(&mut stage.replica.store, &["a", "b", "c", "d", "e", "f"], length);
        batch(&mut stage.replica.store, &["later"], 1);
        stage.is_asked_for_all();

        let offers = stage.sent(|sent| *sent == Message::StoreSync(StoreSync::SnapshotOffer));
        assert_eq!((stage.replica.counters().repaired, offers), expected);
    }
}

#[test]
fn of_two_concurrent_batches_one_comes_first_at_all_keys() {
    let mut stage = TestReplica::new();
    stage.keys_after(&batch(&mut writer(2), &["a", "b"], 1));
    stage.keys_after(&batch(&mut writer(3), &["b", "a"], 2));
    let first = |key| &stage.replica.store().get(key)[0].value;
    assert_eq!(first("a"), first("b"));
}
