//! Stores the text of a long sibling once, however often its key changes.
//!
//! A change of a key has all its versions. With 100 siblings, the 101st would write them all again. So their texts are
//! *apart*: in the database they have a table of their own, and in the journal a version has its text only the first
//! time. Elsewhere such a version has an empty text, which no value can have.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use redb::{ReadableTable, Table, TableDefinition};

use crate::proto::base::version_vector::Dot;
use crate::proto::kv::write::Version;

/// Maps a key and the dot of one of its versions to the text of that version.
pub(super) const SIBLINGS: TableDefinition<'_, TextKey, &[u8]> = TableDefinition::new("siblings");
/// Length in bytes from which the text of a sibling is apart. A shorter one costs no more than its metadata.
const LONG: usize = 512;

type TextKey = (&'static str, &'static str, u64);

fn place<'a>(key: &'a str, dot: &'a Dot) -> (&'a str, &'a str, u64) {
    (key, &dot.replica, dot.count)
}

/// Whether this version has no text, because that is stored elsewhere.
pub(super) fn lacks_text(version: &Version) -> bool {
    version.value.text().is_empty()
}

/// Whether the text of a version is apart, if its key has `count` versions.
fn is_apart(version: &Version, count: usize) -> bool {
    lacks_text(version) || count > 1 && version.value.text().len() >= LONG
}

/// The versions whose texts the journal or the database has apart already, by key.
#[derive(Debug, Default)]
pub(super) struct StoredTexts(HashMap<Arc<str>, Vec<Dot>>);

impl StoredTexts {
    /// Removes the texts that are stored already from the next change of a key.
    pub fn shorten(&mut self, key: &Arc<str>, versions: &mut [Version]) {
        let (stored, count) = (self.0.remove(key).unwrap_or_default(), versions.len());
        let mut apart = Vec::new();
        for version in versions.iter_mut().filter(|version| is_apart(version, count)) {
            if stored.contains(&version.dot) {
                version.value.set_text(Bytes::new());
            }
            apart.push(version.dot.clone());
        }
        if !apart.is_empty() {
            self.0.insert(key.clone(), apart);
        }
    }
}

/// Gives versions without a text that of the same version in `earlier`, if it is there.
pub(super) fn take_texts(versions: &mut [Version], earlier: &[Version]) {
    for version in versions.iter_mut().filter(|version| lacks_text(version)) {
        if let Some(same) = earlier.iter().find(|other| other.dot == version.dot) {
            version.value.set_text(same.value.text().clone());
        }
    }
}

/// Gives versions without a text the one in the table. Returns false if the table lacks one, and removes that version.
pub(super) fn load_texts(
    table: &impl ReadableTable<TextKey, &'static [u8]>,
    key: &str,
    versions: &mut Vec<Version>,
) -> Result<bool, redb::StorageError> {
    for version in versions.iter_mut().filter(|version| lacks_text(version)) {
        if let Some(text) = table.get(place(key, &version.dot))? {
            version.value.set_text(Bytes::copy_from_slice(text.value()));
        }
    }
    let count = versions.len();
    versions.retain(|version| !lacks_text(version));
    Ok(versions.len() == count)
}

/// Makes the table have the texts of just these versions of a key. Returns the versions without those texts, and the
/// bytes by which the table has grown.
pub(super) fn store_texts(
    table: &mut Table<'_, TextKey, &'static [u8]>,
    key: &str,
    versions: &[Version],
) -> Result<(Vec<Version>, i64), redb::StorageError> {
    let (mut stored, mut growth) = (Vec::new(), 0);
    for entry in table.range((key, "", 0)..)? {
        let (place, _) = entry?;
        let (of_key, replica, count) = place.value();
        if of_key != key {
            break;
        }
        stored.push(Dot { replica: replica.into(), count });
    }
    let mut shortened = Vec::with_capacity(versions.len());
    for version in versions {
        let mut short = version.clone();
        if is_apart(version, versions.len()) {
            match stored.iter().position(|dot| *dot == version.dot) {
                Some(index) => _ = stored.swap_remove(index),
                // The key was deleted later, and the journal with that delete is lost.
                None if lacks_text(version) => continue,
                None => {
                    table.insert(place(key, &version.dot), &version.value.text()[..])?;
                    growth += version.value.text().len() as i64;
                }
            }
            short.value.set_text(Bytes::new());
        }
        shortened.push(short);
    }
    for dot in stored {
        growth -= table.remove(place(key, &dot))?.map_or(0, |text| text.value().len() as i64);
    }
    Ok((shortened, growth))
}
