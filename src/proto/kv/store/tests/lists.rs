//! Lists of keys, page by page.

use serde_json::json;

use super::super::*;
use crate::proto::base::time::Time;
use crate::proto::kv::value::Value;

const NOW: Time = Time::from_millis(1_800_000_000_000);

fn store() -> StoreState {
    let mut store = StoreState::new("127.0.0.1:1@7".into());
    for key in ["b", "a/2", "a/1", "a", "a/3", "ab", "ü"] {
        store.put(NOW, key, Value::new(&json!(key)).unwrap(), None);
    }
    store
}

#[test]
fn pages_follow_each_other_in_the_order_of_the_keys() {
    let store = store();
    let list = |prefix: &str, after: Option<&str>, limit| {
        let after = after.map(str::to_owned);
        let listing = Listing { prefix: prefix.to_owned(), after, limit, values: false };
        let keys = store.list(&listing).into_iter().map(|(key, _)| key.to_string());
        keys.collect::<Vec<_>>()
    };
    assert_eq!(list("", None, None), ["a", "a/1", "a/2", "a/3", "ab", "b", "ü"]);
    assert_eq!(list("a/", None, Some(2)), ["a/1", "a/2"]);
    assert_eq!(list("a/", Some("a/2"), Some(2)), ["a/3"]);
    assert_eq!(list("a/", Some("a/3"), Some(2)), [""; 0]);
    assert_eq!(list("a/", Some("a/15"), None), ["a/2", "a/3"], "one that is gone by now");
    assert_eq!(list("b", Some("a"), None), ["b"], "before all of them");
    assert_eq!(list("", Some("z"), None), ["ü"]);
}

#[test]
fn metadata_of_a_list_covers_its_values_and_no_concurrent_write() {
    let mut store = store();
    let listing = Listing { prefix: "a/".to_owned(), values: true, ..Listing::default() };
    let seen = store.seen_with_list(&store.list(&listing), None);
    store.put(NOW, "a/1", Value::new(&json!(1)).unwrap(), Some(&seen));
    store.put(NOW, "ab", Value::new(&json!(1)).unwrap(), Some(&seen));
    assert_eq!((store.get("a/1").len(), store.get("ab").len()), (1, 2));
    assert!(!StoreState::new("127.0.0.1:2@7".into()).is_as_far_as(&seen), "where less is known");
}
