//! Stores the text of a long sibling once, however often its key changes.
//!
//! A change of a key has all its versions. With 100 siblings, the 101st would write them all again.
//! So their texts are kept [apart](StoredTexts).

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use redb::{ReadableTable, Table, TableDefinition};

use crate::proto::base::version_vector::Dot;
use crate::proto::kv::write::Version;

/// Maps a key and the dot of one of its versions to the text of that version.
pub(super) const SIBLINGS: TableDefinition<'_, TextKey, &[u8]> = TableDefinition::new("siblings");
/// Length in bytes from which the text of a sibling is apart. A shorter one costs no more than its
/// metadata.
const LONG: usize = 512;

/// The key of a text in `SIBLINGS`: the key in the store, then the replica and the count of the
/// version's dot.
pub(super) type TextKey = (&'static str, &'static str, u64);

fn text_key<'a>(key: &'a str, dot: &'a Dot) -> (&'a str, &'a str, u64) {
    (key, &dot.replica, dot.count)
}

/// Whether this version has no text, because that is stored elsewhere.
pub(super) fn lacks_text(version: &Version) -> bool {
    version.value.text().is_empty()
}

/// Whether the text of a version is apart, if its key has `count` versions.
fn is_apart(version: &Version, count: usize) -> bool {
    let is_long_sibling = count > 1 && version.value.text().len() >= LONG;
    lacks_text(version) || is_long_sibling
}

/// The versions whose texts the journal or the database has apart already, by key.
///
/// Texts that are *apart* have a table of their own in the database, and in the journal a version
/// has its text only the first time. Elsewhere such a version has an empty text, which no value can
/// have.
#[derive(Debug, Default)]
pub(super) struct StoredTexts(HashMap<Arc<str>, Vec<Dot>>);

impl StoredTexts {
    /// Removes the texts that are stored already from the next change of a key. Also notes which
    /// texts are apart after that change.
    pub(crate) fn shorten(&mut self, key: &Arc<str>, versions: &mut [Version]) {
        let stored = self.0.remove(key).unwrap_or_default();
        let count = versions.len();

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

/// Gives each version without a text the text of the same version in `earlier`, if it is there.
pub(super) fn take_texts(versions: &mut [Version], earlier: &[Version]) {
    for version in versions.iter_mut().filter(|version| lacks_text(version)) {
        if let Some(same) = earlier.iter().find(|other| other.dot == version.dot) {
            version.value.set_text(same.value.text().clone());
        }
    }
}

/// Gives each version without a text its text from the table. If the table lacks a text, that
/// version is removed, and the result is false.
pub(super) fn load_texts(
    table: &impl ReadableTable<TextKey, &'static [u8]>,
    key: &str,
    versions: &mut Vec<Version>,
) -> Result<bool, redb::StorageError> {
    for version in versions.iter_mut().filter(|version| lacks_text(version)) {
        if let Some(text) = table.get(text_key(key, &version.dot))? {
            version.value.set_text(Bytes::copy_from_slice(text.value()));
        }
    }

    let count = versions.len();
    versions.retain(|version| !lacks_text(version));
    Ok(versions.len() == count)
}

/// The result of [`store_texts`].
pub(super) struct Shortened {
    /// The versions of the key, without the texts that the table has.
    pub versions: Vec<Version>,
    /// Bytes by which the table has grown. Negative if it has shrunk.
    pub growth: i64,
}

/// Updates the table of texts for the new `versions` of a key, and returns the versions without the
/// texts that it holds. If a key has [siblings](crate::proto::kv::write::Version), the long ones
/// have their texts [apart](StoredTexts) in that table. So each is written only once, however often
/// its key changes.
pub(super) fn store_texts(
    table: &mut Table<'_, TextKey, &'static [u8]>,
    key: &str,
    versions: &[Version],
) -> Result<Shortened, redb::StorageError> {
    let mut unused = stored_dots(table, key)?;
    let mut growth = 0;

    let mut shortened = Vec::with_capacity(versions.len());
    for version in versions {
        let mut short = version.clone();
        if is_apart(version, versions.len()) {
            match unused.iter().position(|dot| *dot == version.dot) {
                // The table has this text already, and keeps it. After a renumbering it may have
                // that of another write with the same dot.
                Some(index) => {
                    unused.swap_remove(index);
                    growth += correct_text(table, key, version)?;
                }
                // Neither the version nor the table has the text. A later delete of the key has
                // removed it, and the part of the journal with that delete is lost. So the version
                // is dropped.
                None if lacks_text(version) => continue,
                None => {
                    table.insert(text_key(key, &version.dot), &version.value.text()[..])?;
                    growth += version.value.text().len() as i64;
                }
            }
            short.value.set_text(Bytes::new());
        }
        shortened.push(short);
    }

    // No version needs the remaining texts any more.
    for dot in unused {
        let removed = table.remove(text_key(key, &dot))?;
        growth -= removed.map_or(0, |text| text.value().len() as i64);
    }

    Ok(Shortened { versions: shortened, growth })
}

/// Replaces the stored text of a version if the version has another one. Returns the bytes by which
/// the table has grown.
fn correct_text(
    table: &mut Table<'_, TextKey, &'static [u8]>,
    key: &str,
    version: &Version,
) -> Result<i64, redb::StorageError> {
    let place = text_key(key, &version.dot);
    let text = &version.value.text()[..];
    if lacks_text(version) || table.get(place)?.is_some_and(|stored| stored.value() == text) {
        return Ok(0);
    }

    let replaced = table.insert(place, text)?.map_or(0, |stored| stored.value().len());
    Ok(text.len() as i64 - replaced as i64)
}

/// The dots of the versions of a key whose texts the table has.
fn stored_dots(
    table: &Table<'_, TextKey, &'static [u8]>,
    key: &str,
) -> Result<Vec<Dot>, redb::StorageError> {
    let mut dots = Vec::new();
    for entry in table.range((key, "", 0)..)? {
        let (text_key, _) = entry?;
        let (stored_key, replica, count) = text_key.value();
        if stored_key != key {
            break;
        }
        dots.push(Dot { replica: replica.into(), count });
    }
    Ok(dots)
}
