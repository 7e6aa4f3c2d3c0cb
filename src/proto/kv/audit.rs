//! Finds and repairs the differences between replicas that have the same context
//! (docs/design/store.md).
//!
//! Such replicas have the same versions, unless a dot was used twice. So neighbours compare a
//! [`Digest`]. If it differs, an *audit* compares their versions range by range. Each replica then
//! *reissues* the versions that the other one lacks: it writes them again, under a dot of its own.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::checksums::{sum_of_dots, version_checksums};
use super::store::{ListCursor, Listing, StoreState};
use super::write::{Version, Write};
use crate::proto::base::version_vector::Seen;
use crate::proto::message::custody::{Checksum, Digest, KeyRange, VersionList};

/// Number of versions from which a list ends with its key. One turn makes or checks one list.
const LISTED_VERSIONS: usize = 2_048;

type KeyVersions<'a> = (&'a Arc<str>, &'a [Version]);

impl StoreState {
    pub(super) fn digest(&self) -> Digest {
        Digest { context: sum_of_dots(&self.context), versions: self.table.checksum() }
    }

    /// The first keys of a range, as many as one list has, and the range that they cover.
    fn first_keys(&self, range: &KeyRange) -> (Vec<KeyVersions<'_>>, KeyRange) {
        let after = range.after.as_deref().map(str::to_owned);
        let mut cursor = ListCursor::new(&self.table, &Listing { after, ..Listing::default() });

        let mut keys = Vec::new();
        let mut count = 0;
        while let Some((key, versions)) = cursor.next(&self.table)
            && range.last.as_ref().is_none_or(|last| key <= last)
        {
            keys.push((key, versions));
            count += versions.len();
            if count >= LISTED_VERSIONS {
                return (keys, KeyRange { after: range.after.clone(), last: Some(key.clone()) });
            }
        }
        (keys, range.clone())
    }

    /// Lists the versions of the first keys of a range.
    pub(super) fn list_versions(&self, range: &KeyRange, is_answer: bool) -> VersionList {
        let (keys, range) = self.first_keys(range);
        let checksums =
            keys.into_iter().flat_map(|(key, versions)| version_checksums(key, versions));
        let checksums = checksums.collect();
        VersionList { context: self.context.clone(), range, checksums, is_answer }
    }

    /// The versions that another replica lacks although it has seen their dots. This replica has to
    /// have all writes of the list's context, so none of those can have removed them.
    pub(super) fn lacked_by(&self, list: &VersionList) -> Vec<(Arc<str>, Version)> {
        debug_assert!(self.covers(&list.context), "a missing write may have removed a version");
        let seen = self.seals.view(&list.context);
        let held: BTreeSet<Checksum> = list.checksums.iter().copied().collect();

        let mut lacked = Vec::new();
        for (key, versions) in self.first_keys(&list.range).0 {
            for (version, checksum) in versions.iter().zip(version_checksums(key, versions)) {
                if seen.contains(&version.dot) && !held.contains(&checksum) {
                    lacked.push((key.clone(), version.clone()));
                }
            }
        }
        lacked
    }

    /// Replaces a version by an equal one with the next dot of this replica. It keeps its times,
    /// and so its place among siblings. If the key has that write twice, this one is only deleted.
    pub(super) fn reissue(&mut self, key: Arc<str>, version: Version) -> Arc<Write> {
        let Version { dot, lamport, at, value, .. } = version;
        let is_twin = |other: &Version| {
            other.dot != dot && other.at == at && other.value.cid() == value.cid()
        };
        let has_twin = self.get(&key).iter().any(is_twin);

        let write = Arc::new(Write {
            dot: self.next_dot(self.me.clone()),
            past: Seen { extra: vec![dot.clone()], ..Seen::default() },
            own: 0,
            lamport,
            at,
            key,
            replaces: vec![dot],
            value: (!has_twin).then_some(value),
            more: false,
        });
        self.apply(&write);
        write
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::base::time::Time;
    use crate::proto::kv::value::Value;

    fn put(store: &mut StoreState, key: &str, number: u64) -> Arc<Write> {
        let value = Value::new(&number.into()).unwrap();
        store.put(Time::from_millis(number), key, value, None).0
    }

    /// Reissues what a list lacks, and returns those writes.
    fn repair(store: &mut StoreState, list: &VersionList) -> Vec<Arc<Write>> {
        let lacked = store.lacked_by(list);
        lacked.into_iter().map(|(key, version)| store.reissue(key, version)).collect()
    }

    #[test]
    fn a_replica_that_is_only_ahead_reissues_nothing() {
        let mut store = StoreState::new("127.0.0.1:1@7".into());
        put(&mut store, "deleted", 1);
        put(&mut store, "replaced", 2);
        let list = store.list_versions(&KeyRange::default(), false);

        store.delete(Time::default(), "deleted", None).unwrap();
        put(&mut store, "replaced", 3);
        put(&mut store, "new", 4);
        assert_eq!(store.lacked_by(&list), []);
    }

    #[test]
    fn an_audit_of_several_ranges_keeps_both_values_of_a_dot() {
        let mut one = StoreState::new("127.0.0.1:1@7".into());
        for number in 0..2 * LISTED_VERSIONS as u64 {
            put(&mut one, &format!("key {number}"), number);
        }
        let mut other = one.clone();
        for (store, key, number) in [(&mut one, "a", 8_000), (&mut other, "z", 9_000)] {
            put(store, key, number);
            put(store, "key 3", number);
        }
        other.rename("127.0.0.1:2@7".into());
        assert_eq!(one.digest().context, other.digest().context);
        assert_ne!(one.digest(), other.digest());

        let mut next = Some(KeyRange::default());
        while let Some(range) = next {
            let request = one.list_versions(&range, false);
            let answer = other.list_versions(&request.range, true);
            let of_other = repair(&mut other, &request);
            for write in repair(&mut one, &answer) {
                other.receive(write).unwrap();
            }
            for write in of_other {
                one.receive(write).unwrap();
            }
            next = answer.range.last.map(|last| KeyRange { after: Some(last), last: None });
        }

        assert_eq!(one.digest(), other.digest());
        let values = |key| Vec::from_iter(one.get(key).iter().map(|version| version.value.json()));
        assert_eq!(["a", "z", "key 3"].map(values), [&[8_000][..], &[9_000], &[9_000, 8_000]]);
    }
}
