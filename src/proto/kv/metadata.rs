//! The JSON form of a client's metadata, which always fits a header (docs/design/store.md).
//!
//! Short metadata names each of its writes. Long metadata names only its floor, which stands for
//! all of them. The whole list is [packed](Packed).
//!
//! Long metadata may also have a [`Note`].

use std::collections::{BTreeMap, BTreeSet};

use sha2::{Digest, Sha256};

use super::write::MAX_WRITERS;
use crate::proto::base::bound::Bound;
use crate::proto::base::hex;
use crate::proto::base::planted::StoreFlaw;
use crate::proto::base::replica_name::{Fingerprint, Replica, fingerprint};
use crate::proto::base::version_vector::{Dot, MAX_COUNT, MAX_SHOWN, Note, Seen, VersionVector};

/// The key of the packed list. No replica has this name.
pub(crate) const PACKED: &str = "null";
/// The start of the packed list, which names its format.
const FORMAT: &str = "p1.";
/// Maximum bytes of metadata. By default nginx refuses an answer with more than 4,096 bytes of
/// headers.
pub(crate) const MAX_METADATA: usize = 3_000;
/// Bytes of the key and the format of the packed list, with quotes, braces and a note.
const PACKED_BYTES: usize = 17 + NOTE_BYTES;
/// The digits of the packed list. They have one case, because some clients lower all headers.
const DIGITS: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";

/// Maximum bytes of metadata that spells each write out.
const MAX_SHORT: usize = 1_000;
/// Maximum bytes of the floor of long metadata. It has room for [`MAX_WRITERS`] entries.
const MAX_FLOOR: usize = 700;

/// Separates the note about a key from the packed list.
const NOTE_SIGN: char = '.';
/// Bytes of the note about a key, in hexadecimal digits.
const NOTE_BYTES: usize = 2 * size_of::<Note>();

/// The note that the client has seen all versions of this key that are within this floor. It names
/// the floor too, because a client may raise that by merging metadata.
pub(super) fn key_note(key: &str, floor: &VersionVector) -> Note {
    note_of(Sha256::new().chain_update(floor.to_string()).chain_update(key))
}

/// The same note for all keys with this prefix. The byte 0xff, which no text has, keeps the two
/// kinds apart.
pub(super) fn prefix_note(prefix: &str, floor: &str) -> Note {
    note_of(Sha256::new().chain_update(prefix).chain_update([0xff]).chain_update(floor))
}

fn note_of(subject: Sha256) -> Note {
    let hash = subject.finalize();
    Note(std::array::from_fn(|index| hash[index]))
}

/// The bounds of vectors and metadata. Only simulations and the model of the store have smaller
/// ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Bounds {
    /// Maximum number of entries that a write lists of its client's past.
    pub entries: usize,
    /// Maximum bytes of short metadata, and of the floor of long metadata.
    pub short: usize,
    pub floor: usize,
    /// Maximum number of writes in long metadata.
    pub writes: usize,
    pub flaw: StoreFlaw,
}

impl Default for Bounds {
    fn default() -> Self {
        Self {
            entries: Bound::Writers.of(MAX_WRITERS),
            short: Bound::ShortMetadata.of(MAX_SHORT),
            floor: Bound::MetadataFloor.of(MAX_FLOOR),
            writes: Bound::MetadataWrites.of(MAX_SHOWN),
            flaw: StoreFlaw::None,
        }
    }
}

/// Upper bound on the bytes of an entry in a header, with the name of a replica and these numbers.
fn entry_bytes(replica: &str, numbers: &[u64]) -> usize {
    // A header escapes all but ASCII. An escape such as `\u00fc` takes five more bytes.
    let is_plain = |byte: &u8| byte.is_ascii_graphic() && !b"\"\\".contains(byte);
    let escaped = replica.bytes().filter(|byte| !is_plain(byte)).count();
    let name_bytes = replica.len() + 5 * escaped;

    // Each number takes its digits and a separator.
    let number_bytes =
        numbers.iter().map(|number| 2 + number.checked_ilog10().unwrap_or(0) as usize);
    name_bytes + 4 + number_bytes.sum::<usize>()
}

/// Upper bound on the bytes of consecutive single writes of one replica, which share an entry:
/// `"NAME#7-9":9`, or `"NAME#7":7`.
fn range_bytes(range: &[Dot]) -> usize {
    match range {
        [first, .., last] => entry_bytes(&first.replica, &[first.count, last.count, last.count]),
        [only] => entry_bytes(&only.replica, &[only.count, only.count]),
        [] => 0,
    }
}

/// Upper bounds on the bytes of each entry of a version vector.
fn bytes_of(vector: &VersionVector) -> impl Iterator<Item = usize> {
    vector.iter().map(|(replica, count)| entry_bytes(replica, &[count]))
}

/// Whether the sum is at most `most`. It ends early, so a long list costs no more than a short one.
fn is_within(mut bytes: impl Iterator<Item = usize>, most: usize) -> bool {
    bytes.try_fold(most, usize::checked_sub).is_some()
}

impl Bounds {
    /// Whether this metadata is short enough to spell each write out.
    pub(super) fn is_short(&self, seen: &Seen) -> bool {
        let ranges = seen
            .extra
            .chunk_by(|one, next| one.replica == next.replica && one.count + 1 == next.count);
        let singles = ranges.map(range_bytes);
        let entries = bytes_of(&seen.clock).chain(bytes_of(&seen.floor)).chain(singles);
        let is_short = seen.extra.len() <= self.writes && is_within(entries, self.short);
        !Bound::ShortMetadata.note(!is_short)
    }

    /// Whether a version vector is short enough to be the floor of long metadata.
    pub(super) fn fits_floor(&self, floor: &VersionVector) -> bool {
        !Bound::MetadataFloor.note(!is_within(bytes_of(floor), self.floor))
    }

    /// Whether metadata that a store has made fits a header.
    pub(super) fn fits(&self, seen: &Seen) -> bool {
        if self.fits_floor(&seen.floor) {
            return true;
        }
        seen.note.is_none() && self.is_short(seen)
    }

    /// How many of these writes, from the first on, fit into the packed list of a client's metadata
    /// `seen`, so that its whole JSON stays within `MAX_METADATA`. A write that is in `seen.clock`
    /// is packed with a flag that includes the earlier writes of its replica.
    pub(super) fn room<'a>(
        &self,
        seen: &Seen,
        newest_first: impl Iterator<Item = &'a Dot>,
    ) -> usize {
        // The JSON also has the floor (the writes that a replica needs to serve the client), and
        // punctuation. The list gets the rest, and its text takes
        // eight characters for five bytes.
        let floor = bytes_of(&seen.floor).sum::<usize>().min(self.floor);
        let most = MAX_METADATA.saturating_sub(floor + PACKED_BYTES) * 5 / 8;

        // The size of a packed write depends on the writes before it, so only packing shows it.
        let mut packer = Packer::default();
        let mut fitting = 0;
        for dot in newest_first.take(self.writes) {
            packer.push(dot, seen.clock.contains(dot));
            if packer.bytes.len() > most {
                break;
            }
            fitting += 1;
        }
        fitting
    }
}

/// Writes a packed list. Each write begins with a number, which has one of two forms:
///
/// - An even number `2n` is a single write of the same replica as the last one. It skips `n` counts
///   downwards.
/// - An odd number is `index << 2 | includes_earlier << 1 | 1`. `index` counts the replicas of the
///   list from 1, and is 0 if the fingerprint of a new replica follows. `includes_earlier` is set
///   if all earlier writes of the replica are meant too. The count comes last.
#[derive(Default)]
struct Packer {
    bytes: Vec<u8>,
    /// The index of each replica that the list has named.
    indexes: BTreeMap<Replica, u64>,
    last: Option<Dot>,
}

impl Packer {
    /// Appends a number with seven bits in each byte, the lowest first. The top bit is set if a
    /// further byte follows.
    fn number(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.bytes.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.bytes.push(number as u8);
    }

    /// Appends a write in as few bytes as possible. With `includes_earlier` it stands for all
    /// earlier writes of its replica too.
    fn push(&mut self, dot: &Dot, includes_earlier: bool) {
        // A single write below the last one of the same replica needs only the gap between the two.
        // The lowest bit is 0 to mark this short form.
        let last = self.last.replace(dot.clone());
        if !includes_earlier
            && let Some(last) = last
            && last.replica == dot.replica
            && let Some(gap) = last.count.checked_sub(dot.count + 1)
        {
            return self.number(gap << 1);
        }

        // The long form has the lowest bit 1, then the flag, then the index of the replica in this
        // list. The index 0 announces a new replica, whose fingerprint (a short hash of its name)
        // follows.
        let index = self.indexes.get(&dot.replica).copied();
        self.number(index.unwrap_or(0) << 2 | u64::from(includes_earlier) << 1 | 1);
        if index.is_none() {
            self.bytes.extend(fingerprint(&dot.replica));
            self.indexes.insert(dot.replica.clone(), self.indexes.len() as u64 + 1);
        }
        self.number(dot.count);
    }
}

/// Removes a number that [`Packer::number`] has written from the start of `bytes`. None if it does
/// not end within nine bytes.
fn take_number(bytes: &mut &[u8]) -> Option<u64> {
    let last = bytes.iter().take(9).position(|byte| *byte < 0x80)?;
    let (number, rest) = bytes.split_at(last + 1);
    *bytes = rest;
    Some(number.iter().rev().fold(0, |all, byte| all << 7 | u64::from(byte & 0x7f)))
}

/// A write of a packed list.
#[derive(Clone, Copy, Debug)]
struct PackedWrite {
    replica: Fingerprint,
    count: u64,
    /// Whether it stands for all earlier writes of its replica too.
    includes_earlier: bool,
}

/// Reads a list that [`Packer`] has written. The list comes from a client, so the result is None if
/// it is damaged, or longer than any that a store makes.
fn unpack(mut bytes: &[u8]) -> Option<Vec<PackedWrite>> {
    let mut writes: Vec<PackedWrite> = Vec::new();
    let mut replicas = Vec::new();
    while !bytes.is_empty() && writes.len() < MAX_SHOWN {
        let number = take_number(&mut bytes)?;
        let write = if number & 1 == 0 {
            // An even number has the gap to the last write, which is of the same replica.
            let last = writes.last()?;
            let count = last.count.checked_sub((number >> 1) + 1)?;
            PackedWrite { replica: last.replica, count, includes_earlier: false }
        } else {
            // An odd number has the flag in its second bit, and the index of the replica above
            // that. The count follows.
            let replica = take_replica(&mut bytes, number >> 2, &mut replicas)?;
            PackedWrite {
                replica,
                count: take_number(&mut bytes)?,
                includes_earlier: number & 2 != 0,
            }
        };

        if !(1..=MAX_COUNT).contains(&write.count) {
            return None;
        }
        writes.push(write);
    }
    bytes.is_empty().then_some(writes)
}

/// The replica with this index among the `known` ones of a packed list, counted from 1. For the
/// index 0, removes the fingerprint of a new replica from the start of `bytes`, and adds it to
/// `known`.
fn take_replica(
    bytes: &mut &[u8],
    index: u64,
    known: &mut Vec<Fingerprint>,
) -> Option<Fingerprint> {
    if let Some(position) = usize::try_from(index).ok()?.checked_sub(1) {
        return known.get(position).copied();
    }

    let (replica, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    known.push(*replica);
    Some(*replica)
}

/// The text of a packed list: its format, and then five bits in each digit, the lowest first.
fn to_text(bytes: &[u8]) -> String {
    let digits = bytes.chunks(5).flat_map(|chunk| {
        let bits = chunk.iter().rev().fold(0, |all, byte| all << 8 | u64::from(*byte));
        (0..(8 * chunk.len()).div_ceil(5))
            .map(move |place| DIGITS[(bits >> (5 * place) & 31) as usize])
    });
    FORMAT.chars().chain(digits.map(char::from)).collect()
}

/// The bytes of the digits that [`to_text`] has written. None if a character is no such digit.
fn from_text(text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    for chunk in text.as_bytes().chunks(8) {
        let mut bits = 0_u64;
        for digit in chunk.iter().rev() {
            let value = DIGITS.iter().position(|known| known == digit)?;
            bits = bits << 5 | value as u64;
        }
        bytes.extend(bits.to_le_bytes().into_iter().take(5 * chunk.len() / 8));
    }
    Some(bytes)
}

/// The *packed* list of a client's metadata: all of its writes in one text, newest first, with
/// fingerprints for names.
#[derive(Clone, Debug)]
pub struct Packed {
    writes: Vec<PackedWrite>,
    key_note: Option<Note>,
}

impl Packed {
    /// Whether the value of the key [`PACKED`] is such a list. Clients of similar stores send other
    /// values.
    pub(crate) fn is_one(value: &serde_json::Value) -> bool {
        value.as_str().is_some_and(|text| text.starts_with(FORMAT))
    }

    /// Reads the value of the key [`PACKED`]: the list, and the note that may follow it. None if it
    /// is damaged.
    pub fn read(value: &serde_json::Value) -> Option<Self> {
        let text = value.as_str()?.strip_prefix(FORMAT)?;
        let (list, key_note) = match text.split_once(NOTE_SIGN) {
            Some((list, note)) => (list, Some(Note(hex::parse(note)?))),
            None => (text, None),
        };
        Some(Self { writes: unpack(&from_text(list)?)?, key_note })
    }

    /// Restores the metadata that a client has sent: adds the writes of this packed list to `seen`,
    /// which has the part that was spelled out as plain JSON.
    ///
    /// The list has only hashes of the replicas' names. `writer` resolves those of replicas with a
    /// current version, and `others` are the further names that the store knows. A write whose hash
    /// stays unresolved is skipped, so the client only counts as having seen less.
    pub(super) fn add_to<'a>(
        &self,
        seen: &mut Seen,
        writer: impl Fn(&Fingerprint) -> Option<&'a Replica>,
        others: impl Iterator<Item = &'a Replica>,
    ) {
        let names = self.names(writer, others);

        // `extra` keeps the order of last use, newest last, and the list has the reverse order. An
        // entry of the version vector is repeated in `extra` to keep its place in that order.
        let spelled_out = std::mem::take(&mut seen.extra);
        for write in self.writes.iter().rev() {
            let Some(Some(replica)) = names.get(&write.replica) else { continue };
            let dot = Dot { replica: Replica::clone(replica), count: write.count };
            if write.includes_earlier {
                seen.clock.add(&dot);
            }
            seen.extra.push(dot);
        }

        // Metadata that a client has stored may also spell the newest writes out.
        let listed: BTreeSet<Dot> = seen.extra.iter().cloned().collect();
        seen.extra.extend(spelled_out.into_iter().filter(|dot| !listed.contains(dot)));

        seen.note = self.key_note.map(Box::new);
    }

    /// Resolves the fingerprints (hashes of replica names) in this list. `writer` is a quick lookup
    /// that knows only replicas with a current version. The rest is searched among `others`, and
    /// maps to None if it is not there either.
    fn names<'a>(
        &self,
        writer: impl Fn(&Fingerprint) -> Option<&'a Replica>,
        others: impl Iterator<Item = &'a Replica>,
    ) -> BTreeMap<Fingerprint, Option<&'a Replica>> {
        let mut names: BTreeMap<_, Option<&Replica>> =
            self.writes.iter().map(|write| (write.replica, writer(&write.replica))).collect();

        // Each of `others` has to be hashed, so the search ends once all names are known.
        let mut unknown = names.values().filter(|name| name.is_none()).count();
        for name in others {
            if unknown == 0 {
                break;
            }
            if let Some(slot @ None) = names.get_mut(&fingerprint(name)) {
                *slot = Some(name);
                unknown -= 1;
            }
        }
        names
    }
}

impl Seen {
    /// The JSON that an HTTP client gets for metadata that a store has made. Short metadata spells
    /// each write out. All other metadata is packed.
    #[doc(hidden)]
    pub fn to_metadata(&self) -> serde_json::Value {
        let mut normal = self.clone();
        normal.normalize();
        if self.note.is_none() && Bounds::default().is_short(&normal) {
            return normal.to_json();
        }

        self.to_packed_json()
    }

    /// The JSON of a client's metadata that is too long to spell each write out. All its writes are
    /// packed into one text, which ends with the note if there is one. Plain entries have the
    /// floor: the writes that a replica needs to serve the client.
    fn to_packed_json(&self) -> serde_json::Value {
        // Only the writes in `extra` are packed. So the store repeats each entry of the version
        // vector `clock` there when it shortens metadata.
        debug_assert!(
            self.clock.iter().all(|(name, _)| self.extra.iter().any(|dot| dot.replica == *name)),
            "long metadata that no store has shortened would lose its clock"
        );

        let mut packer = Packer::default();
        for dot in self.extra.iter().rev() {
            packer.push(dot, self.clock.contains(dot));
        }

        let mut json = Seen { floor: self.floor.clone(), ..Seen::default() }.to_json();
        let note =
            self.note.as_ref().map(|note| format!("{NOTE_SIGN}{}", const_hex::display(note.0)));
        json[PACKED] = (to_text(&packer.bytes) + &note.unwrap_or_default()).into();
        json
    }
}
