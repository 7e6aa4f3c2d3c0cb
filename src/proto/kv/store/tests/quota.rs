//! A store that is full.

use std::sync::Arc;

use serde_json::json;

use super::super::*;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::Seen;
use crate::proto::kv::store::EditResult;
use crate::proto::kv::write::Edit;

const NOW: Time = Time::from_millis(1_800_000_000_000);

impl StoreState {
    /// Writes a value, unless the store would then hold more than `most` bytes.
    fn put_within(
        &mut self,
        most: usize,
        now: Time,
        key: &str,
        value: Value,
        seen: Option<&Seen>,
    ) -> Option<EditResult> {
        self.edit_within(most, now, vec![Edit { key: key.into(), value: Some(value) }], seen)
    }
}

fn text(length: usize) -> Value {
    Value::new(&json!("x".repeat(length - 2))).unwrap()
}

/// A store that is full of values of 100 bytes, and its maximum size.
fn full() -> (StoreState, usize) {
    let (mut store, most) = (StoreState::new("127.0.0.1:1@7".into()), 10_000);
    let mut keys = (0..).map(|n| format!("k{n}"));
    let mut put = || store.put_within(most, NOW, &keys.next().unwrap(), text(100), None);
    while put().is_some() {}
    (store, most)
}

#[test]
fn a_full_store_refuses_writes_and_stays_unchanged() {
    let (mut store, most) = full();
    assert!(store.bytes() <= most && store.bytes() > most - 400, "{}", store.bytes());
    let (before, context) = (store.table.clone(), store.context().clone());
    assert_eq!(store.put_within(most, NOW, "new", text(100), None), None);
    assert_eq!(store.put_within(most, NOW, "k1", text(500), None), None);
    // If a client has not seen the existing versions, its write adds a sibling.
    let unseen = Seen::default();
    assert_eq!(store.put_within(most, NOW, "k1", text(100), Some(&unseen)), None);
    assert_eq!((&store.table, store.context()), (&before, &context));
}

#[test]
fn a_full_store_can_always_be_cleaned_up() {
    let (mut store, most) = full();
    // An overwrite that is no longer than the old value succeeds even far above the size limit.
    // Replicated writes can push a store that far.
    for (most, length) in [(most, 100), (1, 100), (1, 99)] {
        assert!(store.put_within(most, NOW, "k1", text(length), None).is_some(), "{length}");
    }
    let keys: Vec<Arc<str>> = store.keys().cloned().collect();
    assert!(store.delete(NOW, &keys[0], None).is_some());
    assert!(store.put_within(most, NOW, "new", text(100), None).is_some(), "there is room");
    for key in &keys[1..] {
        assert!(store.delete(NOW, key, None).is_some());
    }
    assert!(store.delete(NOW, "new", None).is_some());
    assert_eq!(store.bytes(), 0);
}

#[test]
fn one_value_in_place_of_siblings_may_take_the_room_of_all_of_them() {
    let (mut store, most) = full();
    let unseen = Seen::default();
    for _ in 0..2 {
        store.put(NOW, "k1", text(100), Some(&unseen));
    }
    assert!(store.bytes() > most && store.get("k1").len() == 3);
    assert!(store.put_within(most, NOW, "k1", text(301), None).is_none());
    assert!(store.put_within(most, NOW, "k1", text(300), None).is_some());
    assert_eq!(store.get("k1").len(), 1);
}
