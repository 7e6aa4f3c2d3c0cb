//! The values that `on prefix` follows, as its stream has shown them.
//!
//! The stream begins with all keys, so a change costs no further read of a large tree.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

use crate::programs::console::feed::{FeedEvent, text_of};

/// The present value of a key.
struct Shown {
    /// Of siblings, the one that every reader picks.
    value: Value,
    has_siblings: bool,
}

/// The keys with a prefix. Changes take effect a whole step at a time, so that a command gets all
/// of a batch or none of it.
#[derive(Default)]
pub(super) struct PrefixValues {
    shown: BTreeMap<Arc<str>, Shown>,
    /// The changes of a step that has not ended. None stands for a delete.
    step: BTreeMap<Arc<str>, Option<Shown>>,
    /// Whether the present stream has sent all keys. Only a replica that has had the data does so.
    is_synced: bool,
}

impl PrefixValues {
    /// Takes an event of the stream. Returns whether it has ended a step.
    pub(super) fn take(&mut self, FeedEvent { kind, data: mut event }: FeedEvent) -> bool {
        match kind.as_str() {
            "" => {}
            // The caller opens a new stream. The values stay until that has sent all keys.
            "missed" => {
                self.step.clear();
                self.is_synced = false;
                return false;
            }
            "synced" => {
                self.shown.clear();
                self.is_synced = true;
                self.end_step();
                return true;
            }
            _ => return false,
        }

        let has_siblings = event.get("siblings").is_some();
        let value = event["value"].take();
        let shown = (!value.is_null()).then_some(Shown { value, has_siblings });
        self.step.insert(text_of(&event, "key").into(), shown);

        let ends_step = self.is_synced && event["more"] != true;
        if ends_step {
            self.end_step();
        }
        ends_step
    }

    fn end_step(&mut self) {
        for (key, shown) in std::mem::take(&mut self.step) {
            match shown {
                Some(shown) => self.shown.insert(key, shown),
                None => self.shown.remove(&key),
            };
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.shown.is_empty()
    }

    /// All values as one JSON object, by key.
    pub(super) fn json(&self) -> String {
        let values: BTreeMap<&str, &Value> =
            self.shown.iter().map(|(key, shown)| (&**key, &shown.value)).collect();
        // This cannot fail, because all names are strings.
        serde_json::to_string(&values).unwrap_or_default()
    }

    /// The keys that have siblings.
    pub(super) fn conflicts(&self) -> impl Iterator<Item = &str> {
        self.shown.iter().filter(|(_, shown)| shown.has_siblings).map(|(key, _)| &**key)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_change_only_at_the_end_of_a_step_of_a_synced_stream() {
        let mut values = PrefixValues::default();
        for (kind, data, shown) in [
            // A replica without the data sends its own changes, and no `synced`.
            ("", json!({ "key": "own", "value": 0 }), None),
            ("missed", json!({ "missed": null }), None),
            ("", json!({ "key": "a", "value": 1, "more": true }), None),
            ("synced", json!({}), Some(r#"{"a":1}"#)),
            ("", json!({ "key": "a", "value": null, "more": true }), None),
            ("", json!({ "key": "b", "value": 2 }), Some(r#"{"b":2}"#)),
            ("", json!({ "key": "cut", "value": 3, "more": true }), None),
            ("missed", json!({ "missed": 7 }), None),
            ("", json!({ "key": "c", "value": 4 }), None),
            ("synced", json!({}), Some(r#"{"c":4}"#)),
        ] {
            let before = values.json();
            let has_changed = values.take(FeedEvent { kind: kind.to_owned(), data });
            assert_eq!(has_changed, shown.is_some());
            assert_eq!(values.json(), shown.unwrap_or(&before));
        }
    }
}
