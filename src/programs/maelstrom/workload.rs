//! The workload of Maelstrom that a node serves, and its data.
//!
//! Some workloads use the names `add` and `read` for different things. `--workload` selects one.
//! Without it, the first request that belongs to only one workload decides.

use std::collections::BTreeMap;

use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::proto::message::Gossip;

/// A workload, as `--workload` names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[allow(missing_docs)] // the names are Maelstrom's
pub enum Workload {
    Broadcast,
    GSet,
    GCounter,
    PnCounter,
    UniqueIds,
    Echo,
}

/// Sorts numbers by value, and then everything else by its JSON text. Elements with equal keys are
/// equal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SortKey {
    Number {
        /// The number, rounded down.
        whole: i128,
        /// The fraction in fixed width, and then the JSON text. Empty for an integer.
        fraction: String,
    },
    /// The JSON text of an element that is no number.
    Other(String),
}

impl SortKey {
    fn of(element: &Value) -> Self {
        let integer = element.as_i64().map(i128::from).or_else(|| element.as_u64().map(i128::from));
        if let Some(whole) = integer {
            return Self::Number { whole, fraction: String::new() };
        }

        // A number with a fraction comes after the whole number below it, and is then sorted by its
        // text.
        let Some(number) = element.as_f64() else { return Self::Other(element.to_string()) };
        let below = number.floor();
        Self::Number { whole: below as i128, fraction: format!("{:.20} {element}", number - below) }
    }
}

/// The set of the workloads `broadcast` and `g-set`, and the workload if it is known. Each element
/// is in the set once, and equal sets have equal digests.
#[derive(Debug, Default)]
pub(super) struct Elements {
    all: BTreeMap<SortKey, Value>,
    kind: Option<Workload>,
}

impl Elements {
    /// Sets the workload. The option `--workload` or the first request that shows one decides.
    pub(crate) fn set_workload_if_unknown(&mut self, kind: Workload) {
        self.kind.get_or_insert(kind);
    }

    pub(crate) fn workload(&self) -> Option<Workload> {
        self.kind
    }

    /// Adds an element. Returns false if it was there before.
    pub(crate) fn insert(&mut self, kind: Option<Workload>, element: Value) -> bool {
        if let Some(kind) = kind {
            self.set_workload_if_unknown(kind);
        }
        self.all.insert(SortKey::of(&element), element).is_none()
    }

    /// Handles a gossiped element, as [`payload`] encodes it. Anything else is ignored, because no
    /// node sends it.
    pub(crate) fn receive(&mut self, payload: &[u8]) {
        let (kind, json) = match payload {
            [b'm', json @ ..] => (Some(Workload::Broadcast), json),
            [b'e', json @ ..] => (Some(Workload::GSet), json),
            [b'?', json @ ..] => (None, json),
            _ => return,
        };
        if let Ok(element) = serde_json::from_slice(json) {
            self.insert(kind, element);
        }
    }

    pub(crate) fn all(&self) -> Vec<Value> {
        self.all.values().cloned().collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// Returns the SHA-256, in hex, of the JSON texts of the sorted elements, separated by commas.
    /// The empty set hashes the empty string.
    pub(crate) fn digest(&self) -> String {
        let mut hash = Sha256::new();
        for (index, element) in self.all.values().enumerate() {
            if index > 0 {
                hash.update(b",");
            }
            hash.update(element.to_string());
        }
        const_hex::encode(hash.finalize())
    }
}

/// Encodes an element for gossip: one character for the workload, then the JSON.
pub(super) fn payload(kind: Option<Workload>, element: &Value) -> String {
    let mark = match kind {
        Some(Workload::Broadcast) => 'm',
        Some(Workload::GSet) => 'e',
        _ => '?',
    };
    format!("{mark}{element}")
}

/// The first character of a gossiped total.
const MARK: char = 'c';

/// The counter of the workloads `g-counter` and `pn-counter`.
///
/// Each run of each node has a total, which only that node changes (Shapiro, Preguiça, Baquero,
/// Zawirski, "A comprehensive study of Convergent and Commutative Replicated Data Types", 2011,
/// section 3.1). Nodes gossip their totals, not the increments. So each message replaces all
/// earlier ones of that run, and a duplicated, late or lost message does no harm if a later one
/// arrives.
///
/// Each run has a random id. A node that has lost its total starts a new run, and its earlier total
/// still counts.
#[derive(Debug)]
pub(super) struct Counter {
    run_id: u64,
    mine: i64,
    /// The newest total of each other run.
    others: BTreeMap<u64, NewestTotal>,
}

#[derive(Debug, Default)]
struct NewestTotal {
    /// The number of the message that has carried it.
    number: u64,
    total: i64,
}

impl Counter {
    pub(crate) fn new(run_id: u64) -> Self {
        Self { run_id, mine: 0, others: BTreeMap::new() }
    }

    /// Adds to this node's total. Returns the text to gossip, or `None` if the total would
    /// overflow.
    pub(crate) fn add(&mut self, delta: i64) -> Option<String> {
        self.mine = self.mine.checked_add(delta)?;
        Some(format!("{MARK}{:x}:{}", self.run_id, self.mine))
    }

    /// Handles a gossiped total. Returns false if the text is not one.
    pub(crate) fn receive(&mut self, gossip: &Gossip) -> bool {
        let Some((run_id, total)) = parse_total(&gossip.payload) else { return false };

        // This run's own total is in `mine`. A late message must not replace a newer total.
        if run_id != self.run_id {
            let newest = self.others.entry(run_id).or_default();
            if gossip.number >= newest.number {
                *newest = NewestTotal { number: gossip.number, total };
            }
        }
        true
    }

    pub(crate) fn sum(&self) -> i128 {
        let others = self.others.values().map(|newest| i128::from(newest.total));
        i128::from(self.mine) + others.sum::<i128>()
    }
}

/// Parses the text that [`Counter::add`] returns. The result is the id of a run and its total.
fn parse_total(payload: &[u8]) -> Option<(u64, i64)> {
    let text = std::str::from_utf8(payload).ok()?.strip_prefix(MARK)?;
    let (run_id, total) = text.split_once(':')?;
    let run_id = u64::from_str_radix(run_id, 16).ok()?;
    Some((run_id, total.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn numbers_are_sorted_by_size_whether_or_not_they_are_whole() {
        let mut elements = Elements::default();
        for element in
            [json!("a"), json!(3), json!(2.5), json!(-1), json!(2.25), json!(-1.5), json!(2)]
        {
            assert!(elements.insert(None, element.clone()));
            assert!(!elements.insert(None, element));
        }
        let sorted = json!([-1.5, -1, 2, 2.25, 2.5, 3, "a"]);
        assert_eq!(json!(elements.all()), sorted);
    }

    fn told(run_id: u64, number: u64, total: i64) -> Gossip {
        Gossip {
            origin: ([10, 0, 0, 1], 1).into(),
            life: 1,
            number,
            offset: 0,
            age: 0,
            payload: format!("c{run_id:x}:{total}").into_bytes().into(),
            signature: None,
            batch: None,
        }
    }

    #[test]
    fn the_newest_total_of_each_node_wins_in_any_order() {
        let mut counter = Counter::new(10);
        assert_eq!(counter.add(-2).as_deref(), Some("ca:-2"));
        for told in [told(7, 2, 9), told(7, 1, 4), told(7, 2, 9), told(10, 1, -2)] {
            assert!(counter.receive(&told));
        }
        assert_eq!(counter.sum(), 7);
        assert!(counter.receive(&told(8, 1, 1)), "another run of a node");
        assert_eq!(counter.sum(), 8);
    }

    #[test]
    fn a_malformed_total_is_ignored() {
        let mut counter = Counter::new(10);
        for payload in ["", "c", "c1", "cx:1", "m1:1", "c1:99999999999999999999"] {
            let gossip = Gossip { payload: payload.as_bytes().to_vec().into(), ..told(1, 1, 1) };
            assert!(!counter.receive(&gossip), "{payload:?}");
        }
        assert_eq!(counter.sum(), 0);
        assert_eq!(counter.add(i64::MAX).as_deref(), Some("ca:9223372036854775807"));
        assert_eq!(counter.add(1), None);
        assert_eq!(counter.sum(), i128::from(i64::MAX));
    }
}
