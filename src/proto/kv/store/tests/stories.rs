//! Random sequences of steps by replicas and clients, checked against what each write had seen.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use proptest::test_runner::FileFailurePersistence;
use serde_json::json;

use super::*;

/// A step of a sequence.
#[derive(Clone, Debug)]
enum Step {
    Put {
        at: usize,
        key: usize,
        client: usize,
        reads: bool,
    },
    Delete {
        at: usize,
        key: usize,
        client: usize,
    },
    /// One of the earlier writes reaches a replica, perhaps not for the first time.
    Arrive {
        at: usize,
        write: prop::sample::Index,
    },
    /// One replica sends another the missing writes or, if `whole`, its entire state.
    Sync {
        from: usize,
        to: usize,
        whole: bool,
    },
    /// A replica crashes and restarts with its disk.
    Crash {
        at: usize,
    },
    /// A replica crashes, loses its disk, and restarts under another name.
    Restart {
        at: usize,
    },
    /// A replica makes a seal for some of the other replica names in its context, even if their
    /// processes still run.
    Seal {
        at: usize,
        which: u16,
    },
}

const REPLICAS: usize = 3;
/// Two keys are enough: writes to the same key conflict, and clients can have seen only one of
/// them.
const KEYS: [&str; 2] = ["x", "y"];
const MANY_KEYS: [&str; 12] = ["x", "y", "a", "b", "c", "d", "e", "f", "g", "h", "i", "j"];
const CLIENTS: usize = 3;

fn step(keys: usize) -> impl Strategy<Value = Step> {
    let (at, key, client) = (0..REPLICAS, 0..keys, 0..CLIENTS);
    prop_oneof![
        4 => (at.clone(), key.clone(), client.clone(), any::<bool>())
            .prop_map(|(at, key, client, reads)| Step::Put { at, key, client, reads }),
        1 => (at.clone(), key, client).prop_map(|(at, key, client)| Step::Delete { at, key, client }),
        6 => (at.clone(), any::<prop::sample::Index>())
            .prop_map(|(at, write)| Step::Arrive { at, write }),
        2 => (at.clone(), at.clone(), any::<bool>())
            .prop_map(|(from, to, whole)| Step::Sync { from, to, whole }),
        1 => at.clone().prop_map(|at| Step::Crash { at }),
        2 => at.clone().prop_map(|at| Step::Restart { at }),
        1 => (at, any::<u16>()).prop_map(|(at, which)| Step::Seal { at, which }),
    ]
}

/// Replicas, clients that change between them, and all writes so far.
struct Story {
    stores: Vec<StoreState>,
    clients: Vec<Option<Seen>>,
    /// The writes that each client was shown, with those that their writers were shown. A client's
    /// metadata may contain less, never more.
    shown: Vec<BTreeSet<Dot>>,
    /// For each write, the writes that its client was shown, and the write itself.
    knew: BTreeMap<Dot, BTreeSet<Dot>>,
    writes: Vec<Arc<Write>>,
    lives: usize,
}

impl Story {
    fn new() -> Self {
        Self {
            stores: (0..REPLICAS).map(replica).collect(),
            clients: vec![None; CLIENTS],
            shown: vec![BTreeSet::new(); CLIENTS],
            knew: BTreeMap::new(),
            writes: Vec::new(),
            lives: 0,
        }
    }

    /// Shows a key at a replica to a client.
    fn show(&mut self, at: usize, key: &str, client: usize) {
        for version in self.stores[at].get(key) {
            self.shown[client].extend(self.knew[&version.dot].iter().cloned());
        }
    }

    /// A client without metadata counts as having seen everything at the replica.
    fn show_all(&mut self, at: usize, client: usize) {
        let here = self.writes.iter().filter(|write| self.stores[at].has(&write.dot));
        self.shown[client].extend(here.map(|write| write.dot.clone()));
    }

    /// Records a client's write. The client must have been shown every value that the write
    /// replaced.
    fn wrote(&mut self, client: usize, write: Arc<Write>) {
        let unseen = write.replaces.iter().find(|dot| !self.shown[client].contains(dot));
        assert_eq!(unseen, None, "taken away by a client that was not shown it: {write:?}");
        self.shown[client].insert(write.dot.clone());
        self.knew.insert(write.dot.clone(), self.shown[client].clone());
        self.writes.push(write);
    }

    fn take(&mut self, step: Step) {
        match step {
            Step::Put { at, key, client, reads } => self.put(at, key, client, reads),
            Step::Delete { at, key, client } => {
                let Some(seen) = self.caught_up(at, client) else { return };
                if seen.is_none() {
                    self.show_all(at, client);
                }
                let deleted = self.stores[at].delete(NOW, MANY_KEYS[key], seen.as_ref());
                if let Some((write, seen)) = deleted {
                    self.clients[client] = Some(seen);
                    self.wrote(client, write);
                }
            }
            Step::Arrive { at, write } => {
                if !self.writes.is_empty() {
                    let write = write.get(&self.writes).clone();
                    self.stores[at].receive(write).unwrap();
                }
            }
            Step::Sync { from, to, whole } => self.sync(from, to, whole),
            Step::Crash { at } => self.crash(at),
            Step::Restart { at } => self.restart(at),
            Step::Seal { at, which } => {
                let names = self.stores[at].context().iter().zip(0..);
                let chosen = names.filter(|((name, _), index)| {
                    which & (1 << (index % 16)) != 0 && !replica_name::is_seal_name(name)
                });
                let chosen = chosen.map(|((name, count), _)| (name.clone(), count)).collect();
                self.writes.extend(self.stores[at].seal(NOW, &chosen));
            }
        }
    }

    fn put(&mut self, at: usize, key: usize, client: usize, reads: bool) {
        let key = MANY_KEYS[key];
        let Some(mut seen) = self.caught_up(at, client) else { return };
        if reads {
            seen = Some(self.stores[at].seen_with(key, seen.as_ref()));
            self.show(at, key, client);
        }
        if seen.is_none() {
            self.show_all(at, client);
        }
        let json = value(json!(self.writes.len()));
        let stood = self.stores[at].get(key).to_vec();
        let (write, seen) = self.stores[at].put(NOW, key, json, seen.as_ref());
        let replaced = stood.iter().map(|version| &version.dot);
        let replaced: Vec<&Dot> = replaced.filter(|dot| self.had_seen(&write, dot)).collect();
        assert_eq!(write.replaces.iter().collect::<Vec<_>>(), replaced);
        self.clients[client] = Some(seen);
        self.wrote(client, write);
    }

    /// Restarts the replica with the data on its disk.
    fn crash(&mut self, at: usize) {
        let store = &self.stores[at];
        let (name, context) = (store.name().clone(), store.context().clone());
        let kept = store.list(&Listing { values: true, ..Listing::default() });
        self.stores[at] = StoreState::recovered(
            name,
            context,
            store.lamport(),
            store.seals.writes(&store.seals.unseen_by(&VersionVector::new())),
            kept,
        );
    }

    /// Restarts the replica without data.
    fn restart(&mut self, at: usize) {
        // Only writes that reached other replicas survive. So this step is skipped if no other
        // replica has them all.
        let (before, others): (Vec<_>, Vec<_>) = (0..REPLICAS).partition(|other| *other == at);
        let known = |write: &&Arc<Write>| others.iter().any(|o| self.stores[*o].has(&write.dot));
        if before.iter().any(|b| {
            let here = |w: &&Arc<Write>| self.stores[*b].has(&w.dot);
            !self.writes.iter().filter(here).all(|write| known(&write))
        }) {
            return;
        }
        self.lives += 1;
        self.stores[at] = StoreState::new(format!("127.0.0.1:{at}@{}", 7 + self.lives).into());
    }

    /// Expands `clock` with all writes that its seals cover, computed from the seals alone.
    fn full(&self, clock: &VersionVector) -> VersionVector {
        let mut all = clock.clone();
        loop {
            let before = all.clone();
            for seal in self.writes.iter().filter(|write| write.is_seal()) {
                if all.contains(&seal.dot) {
                    all.merge(&seal.past.clock);
                    seal.replaces.iter().for_each(|last| all.add(last));
                }
            }
            if all == before {
                return all;
            }
        }
    }

    fn had_seen(&self, write: &Write, dot: &Dot) -> bool {
        let own = dot.replica == write.dot.replica && dot.count <= write.own;
        own || self.full(&write.past.clock).contains(dot) || write.past.extra.contains(dot)
    }

    /// The metadata of a client, if the replica has seen everything in it.
    fn caught_up(&self, at: usize, client: usize) -> Option<Option<Seen>> {
        match &self.clients[client] {
            None => Some(None),
            Some(seen) => self.stores[at].is_as_far_as(seen).then(|| Some(seen.clone())),
        }
    }

    fn sync(&mut self, from: usize, to: usize, whole: bool) {
        let lacking = self.stores[from].since(&self.stores[to].context);
        match lacking {
            Some(writes) if !whole => {
                for write in writes {
                    self.stores[to].receive(write).unwrap();
                }
            }
            _ => {
                // A snapshot of the missing writes must have the same result as a snapshot of
                // everything.
                let nothing = VersionVector::new();
                let seen = if whole { &nothing } else { &self.stores[to].context };
                let snapshot = self.stores[from].snapshot(seen);
                let mut other = self.stores[to].clone();
                other.merge(self.stores[from].snapshot(&nothing)).unwrap();
                self.stores[to].merge(snapshot).unwrap();
                assert_eq!(other.table, self.stores[to].table);
            }
        }
    }

    /// The writes whose values a replica must show: all that it has seen, except those that another
    /// seen write replaces.
    fn expected(&self, at: usize, key: &str) -> BTreeSet<Dot> {
        let context = &self.full(&self.stores[at].context);
        let seen = || self.writes.iter().filter(|w| &*w.key == key && context.contains(&w.dot));
        seen()
            .filter(|write| write.value.is_some())
            .filter(|write| !seen().any(|other| self.had_seen(other, &write.dot)))
            .map(|write| write.dot.clone())
            .collect()
    }

    fn check(&self) -> Result<(), TestCaseError> {
        for (at, store) in self.stores.iter().enumerate() {
            let bytes = store.iter().map(|(key, of)| crate::proto::kv::write::size_of(key, of));
            prop_assert_eq!(store.bytes(), bytes.sum::<usize>(), "bytes of replica {}", at);
            let context = self.full(&store.context);
            for write in self.writes.iter().filter(|w| context.contains(&w.dot)) {
                prop_assert!(store.has(&write.dot), "replica {at} says that it lacks {write:?}");
                prop_assert!(
                    write.past.is_within(&context),
                    "replica {at} has {:?} without its past {:?}",
                    write.dot,
                    write.past
                );
            }
            for key in KEYS {
                let shown: BTreeSet<Dot> = store.get(key).iter().map(|v| v.dot.clone()).collect();
                prop_assert_eq!(&shown, &self.expected(at, key), "replica {} at {}", at, key);
            }
        }
        Ok(())
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    /// In any order of steps each replica shows exactly the values that follow from the writes that
    /// it has seen, and none without its causal past. After all replicas have exchanged their
    /// writes, they are equal.
    #[test]
    #[ignore = "deep suite"]
    fn replicas_show_the_writes_in_their_context_and_converge(
        steps in proptest::collection::vec(step(KEYS.len()), 0..60)
    ) {
        let mut story = Story::new();
        for step in steps {
            story.take(step);
            story.check()?;
        }
        for _ in 0..2 {
            for from in 0..REPLICAS {
                for to in 0..REPLICAS {
                    story.sync(from, to, false);
                    story.check()?;
                }
            }
        }
        story.check()?;
        let first = &story.stores[0];
        for store in &story.stores[1..] {
            prop_assert_eq!(&store.table, &first.table);
            prop_assert_eq!(&store.context, &first.context);
            let nothing = VersionVector::new();
            prop_assert_eq!(store.snapshot(&nothing), first.snapshot(&nothing));
            prop_assert!(!store.is_waiting());
        }
    }
}

proptest! {
    // The cases in `stories.regressions` have failed once, and run first.
    #![proptest_config(ProptestConfig {
        failure_persistence: Some(Box::new(FileFailurePersistence::WithSource("regressions"))),
        ..ProptestConfig::with_cases(100)
    })]

    /// A client's writes replace only values that the client was shown, whatever it has read and in
    /// which order.
    #[test]
    #[ignore = "deep suite"]
    fn a_write_replaces_only_versions_in_its_context(
        steps in proptest::collection::vec(step(MANY_KEYS.len()), 300..400)
    ) {
        let mut story = Story::new();
        for step in steps {
            story.take(step);
        }
    }
}
