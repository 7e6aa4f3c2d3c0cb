//! The index for anti-entropy: a 16-ary Merkle trie over message IDs, here also called identities.
//!
//! Each node has a hash over all identities that begin with the same nibbles. The shape of the
//! trie, and so every hash, depends on the set alone and not on the order of changes. So two peers
//! can compare hashes although they received their messages in different order. Hashes are cached,
//! and recomputed only along the paths that have changed. A digest of a million identities then
//! costs only the changes since the last one (Meyer, "Range-Based Set Reconciliation", SRDS 2023;
//! docs/design/gossip.md).
//!
//! The identities are stored in a slab, and the trie refers to them by slot. The message list also
//! uses the slab for IDs that are not being compared, so no ID is stored twice.

use sha2::{Digest, Sha256};

use crate::proto::base::work::count_hashes;
use crate::proto::message::id::MessageId;
use crate::proto::message::{FANOUT, Prefix, Print, Salt};

/// Maximum number of identities in one leaf. Smaller leaves make more nodes, and larger ones take
/// longer to hash after a change. With this size a change takes one or two microseconds.
const MAX_LEAF: usize = 64;
/// Number of slots by which a full leaf grows. Doubling would leave a third of the memory unused.
const GROWTH: usize = 4;

/// Hash of an empty range.
const EMPTY: [u8; 32] = [0; 32];

/// Fallback value for a lookup of a slot that does not exist.
const NO_ITEM: Item = Item { id: MessageId([0; 32]), number: 0 };

/// An identity with a number that the caller chooses. The message list stores the log position.
#[derive(Clone, Copy, Debug)]
struct Item {
    id: MessageId,
    number: u64,
}

/// The size and the hash of a set of identities.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SetDigest {
    pub count: usize,
    pub hash: [u8; 32],
}

/// Slot of an identity in the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IdSlot(u32);

/// All stored identities, compared or not, each with a number that the caller chooses.
#[derive(Clone, Debug, Default)]
struct IdSlab {
    items: Vec<Item>,
    /// Slots that can be used again.
    free: Vec<IdSlot>,
}

impl IdSlab {
    fn insert(&mut self, item: Item) -> IdSlot {
        if let Some(slot) = self.free.pop() {
            if let Some(vacant) = self.items.get_mut(slot.0 as usize) {
                *vacant = item;
            }
            return slot;
        }

        // The slab grows by an eighth, because doubling would leave much memory unused.
        if self.items.len() == self.items.capacity() {
            self.items.reserve_exact(self.items.len() / 8 + GROWTH);
        }
        self.items.push(item);
        IdSlot(u32::try_from(self.items.len() - 1).unwrap_or(u32::MAX))
    }

    fn remove(&mut self, slot: IdSlot) {
        self.free.push(slot);
        if self.free.len() == self.items.len() {
            *self = Self::default();
        }
    }

    fn get(&self, slot: IdSlot) -> &Item {
        self.items.get(slot.0 as usize).unwrap_or(&NO_ITEM)
    }
}

/// A set of identities, each with a number that the caller chooses.
#[derive(Clone, Debug, Default)]
pub struct IdIndex {
    slab: IdSlab,
    root: TrieNode,
}

#[derive(Clone, Debug, Default)]
struct TrieNode {
    /// Hash of the identities below this node. None if they have changed since it was computed.
    hash: Option<[u8; 32]>,
    body: TrieBody,
}

#[derive(Clone, Debug)]
enum TrieBody {
    /// The identities, in order.
    Leaf(Vec<IdSlot>),
    /// The sixteen children, one for each value of a nibble, and the number of identities below
    /// them.
    Inner { count: usize, parts: Box<[TrieNode; FANOUT]> },
}

impl Default for TrieBody {
    fn default() -> Self {
        TrieBody::Leaf(Vec::new())
    }
}

/// The number stored with a *placeholder*: an ID that is indexed although its message is not held.
pub(super) const PLACEHOLDER: u64 = u64::MAX;

/// The first eight bytes of an identity. Each link lists placeholders in this form, which saves
/// memory.
pub(super) type ShortId = u64;

pub(super) fn short_id(id: &MessageId) -> ShortId {
    id.0.first_chunk().copied().map_or(0, u64::from_be_bytes)
}

impl IdIndex {
    /// Adds an identity. Returns false if it is already in the set.
    pub fn insert(&mut self, id: MessageId, number: u64) -> bool {
        let slot = self.hold(id, number);
        let is_new = self.include(slot);
        if !is_new {
            self.slab.remove(slot);
        }
        is_new
    }

    /// Removes an identity. Returns false if it is not in the set.
    pub fn remove(&mut self, id: &MessageId) -> bool {
        let Some(slot) = self.root.remove(&self.slab, 0, id) else { return false };
        self.slab.remove(slot);
        true
    }

    /// Stores an identity without adding it to the set. It stays stored until [`IdIndex::release`].
    pub(super) fn hold(&mut self, id: MessageId, number: u64) -> IdSlot {
        self.slab.insert(Item { id, number })
    }

    pub(super) fn id(&self, slot: IdSlot) -> &MessageId {
        &self.slab.get(slot).id
    }

    /// Adds a stored identity to the set. Returns false if it is already there.
    pub(super) fn include(&mut self, slot: IdSlot) -> bool {
        count_hashes(1);
        self.root.insert(&self.slab, 0, slot)
    }

    /// Removes an identity from the set but keeps it stored.
    pub(super) fn exclude(&mut self, slot: IdSlot) {
        let id = self.slab.get(slot).id;
        self.root.remove(&self.slab, 0, &id);
    }

    /// Removes an identity from the set and from the slab.
    pub(super) fn release(&mut self, slot: IdSlot) {
        self.exclude(slot);
        self.slab.remove(slot);
    }

    pub fn len(&self) -> usize {
        self.root.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Digest of the set. For up to 64 identities it is SHA-256 over the sorted identities. For
    /// more it is SHA-256 over a byte 1 and the digests of the sixteen children. For none it is all
    /// zeros.
    pub fn digest(&mut self) -> [u8; 32] {
        self.root.hash(&self.slab)
    }

    /// The count and the digest that the set would have without some placeholders. `omitted` is
    /// sorted. An identity that is no placeholder always counts.
    pub(super) fn digest_without(&mut self, omitted: &[ShortId]) -> SetDigest {
        self.root.hash_without(&self.slab, 0, omitted)
    }

    /// Number of identities that begin with `prefix`.
    pub fn count(&self, prefix: Prefix) -> usize {
        match &self.root.covering(prefix).body {
            TrieBody::Leaf(items) => items_under(&self.slab, items, prefix).len(),
            TrieBody::Inner { count, .. } => *count,
        }
    }

    /// Salted fingerprints of the sixteen parts of the range of identities that begin with
    /// `prefix`. Two peers compare them to find the parts in which their sets differ. The
    /// fingerprint of an empty part is all zeros.
    pub(crate) fn prints(&mut self, prefix: Prefix, salt: Salt) -> [Print; FANOUT] {
        let hashes = self.root.part_hashes(&self.slab, 0, prefix);
        hashes.map(|hash| range_print(salt, hash))
    }

    /// Calls `visit` for the identities that begin with `prefix`, in order, until it returns false.
    pub fn visit(&self, prefix: Prefix, mut visit: impl FnMut(&MessageId, u64) -> bool) {
        let slab = &self.slab;
        let mut visit = |slot: IdSlot| {
            let item = slab.get(slot);
            visit(&item.id, item.number)
        };

        let node = self.root.covering(prefix);
        match &node.body {
            TrieBody::Leaf(items) => items_under(slab, items, prefix).iter().copied().all(visit),
            TrieBody::Inner { .. } => node.visit(&mut visit),
        };
    }
}

impl TrieNode {
    fn len(&self) -> usize {
        match &self.body {
            TrieBody::Leaf(items) => items.len(),
            TrieBody::Inner { count, .. } => *count,
        }
    }

    /// Descends from the root to the node with the identities that begin with `prefix`. The descent
    /// ends early at a leaf, which then also has identities outside of that range.
    fn covering(&self, prefix: Prefix) -> &TrieNode {
        let mut node = self;
        for depth in 0..prefix.depth() {
            let TrieBody::Inner { parts, .. } = &node.body else { break };
            node = &parts[prefix.nibble(depth)];
        }
        node
    }

    /// The hashes of the sixteen parts of the range of identities that begin with `prefix`. This
    /// node covers that range, and is `depth` levels below the root.
    fn part_hashes(&mut self, slab: &IdSlab, depth: u8, prefix: Prefix) -> [[u8; 32]; FANOUT] {
        match &mut self.body {
            TrieBody::Inner { parts, .. } if depth < prefix.depth() => {
                parts[prefix.nibble(depth)].part_hashes(slab, depth + 1, prefix)
            }
            TrieBody::Inner { parts, .. } => parts.each_mut().map(|part| part.hash(slab)),

            // The range lies within one leaf, so its parts have no nodes. The items are sorted, and
            // those with the same next nibble form one part.
            TrieBody::Leaf(items) => {
                let items = items_under(slab, items, prefix);
                let part_of = |slot: &IdSlot| nibble(&slab.get(*slot).id, prefix.depth());
                let mut hashes = [EMPTY; FANOUT];
                for alike in items.chunk_by(|one, other| part_of(one) == part_of(other)) {
                    hashes[alike.first().map_or(0, part_of)] = leaf_hash(slab, alike);
                }
                hashes
            }
        }
    }

    /// Adds a stored identity below this node, which is `depth` levels below the root. Returns
    /// false if the identity is there already.
    fn insert(&mut self, slab: &IdSlab, depth: u8, slot: IdSlot) -> bool {
        let id = &slab.get(slot).id;
        match &mut self.body {
            TrieBody::Leaf(items) => {
                let Err(index) = items.binary_search_by(|other| slab.get(*other).id.cmp(id)) else {
                    return false;
                };

                // Doubling the capacity would leave much memory unused.
                if items.len() == items.capacity() {
                    items.reserve_exact(GROWTH);
                }
                items.insert(index, slot);

                if items.len() > MAX_LEAF && depth < Prefix::DEEPEST {
                    let items = std::mem::take(items);
                    self.split(slab, depth, items);
                }
            }
            TrieBody::Inner { count, parts } => {
                if !parts[nibble(id, depth)].insert(slab, depth + 1, slot) {
                    return false;
                }
                *count += 1;
            }
        }

        // The cached hash is stale. The next digest computes it again.
        self.hash = None;
        true
    }

    /// Turns an overfull leaf into an inner node, and distributes its `items` by their next nibble.
    fn split(&mut self, slab: &IdSlab, depth: u8, items: Vec<IdSlot>) {
        let mut parts: Box<[TrieNode; FANOUT]> = Box::default();
        let count = items.len();
        for slot in items {
            parts[nibble(&slab.get(slot).id, depth)].insert(slab, depth + 1, slot);
        }
        self.body = TrieBody::Inner { count, parts };
    }

    /// Removes an identity below this node, which is `depth` levels below the root. Returns its
    /// slot in the slab, or None if it is not there.
    fn remove(&mut self, slab: &IdSlab, depth: u8, id: &MessageId) -> Option<IdSlot> {
        let removed = match &mut self.body {
            TrieBody::Leaf(items) => {
                let found = items.binary_search_by(|slot| slab.get(*slot).id.cmp(id));
                found.ok().map(|index| items.remove(index))
            }
            TrieBody::Inner { count, parts } => {
                let removed = parts[nibble(id, depth)].remove(slab, depth + 1, id);
                *count -= usize::from(removed.is_some());
                removed
            }
        };

        // The cached hash is stale. The next digest computes it again.
        if removed.is_some() {
            self.hash = None;
        }

        // Turn the node back into a leaf when it has few identities. Hashes depend on the shape, so
        // two peers with the same set need the same shape, whatever their earlier changes.
        if matches!(self.body, TrieBody::Inner { count, .. } if count <= MAX_LEAF) {
            let mut items = Vec::with_capacity(self.len());
            self.visit(&mut |slot| {
                items.push(slot);
                true
            });
            self.body = TrieBody::Leaf(items);
        }

        removed
    }

    /// The hash of the identities below this node. It is cached until they change.
    fn hash(&mut self, slab: &IdSlab) -> [u8; 32] {
        if let Some(hash) = self.hash {
            return hash;
        }
        let hash = match &mut self.body {
            TrieBody::Leaf(items) => leaf_hash(slab, items),
            TrieBody::Inner { parts, .. } => {
                inner_hash(parts.iter_mut().map(|part| part.hash(slab)))
            }
        };
        self.hash = Some(hash);
        hash
    }

    /// The count and the hash that this node would have without the `omitted`
    /// [placeholders](PLACEHOLDER). So the result matches that of a peer which has never had them.
    /// `omitted` is sorted, and lies within the range of this node.
    fn hash_without(&mut self, slab: &IdSlab, depth: u8, omitted: &[ShortId]) -> SetDigest {
        if omitted.is_empty() {
            return SetDigest { count: self.len(), hash: self.hash(slab) };
        }

        // Each child gets the omitted IDs that have its nibble at this depth.
        if let TrieBody::Inner { parts, .. } = &mut self.body {
            let nibble_of = |id: &ShortId| id.checked_shl(4 * u32::from(depth)).unwrap_or(0) >> 60;
            let mut count = 0;
            let mut rest = omitted;
            let hash = inner_hash(parts.iter_mut().zip(0..).map(|(part, nibble)| {
                let (own, later) =
                    rest.split_at(rest.partition_point(|id| nibble_of(id) <= nibble));
                rest = later;
                let below = part.hash_without(slab, depth + 1, own);
                count += below.count;
                below.hash
            }));
            if count > MAX_LEAF {
                return SetDigest { count, hash };
            }
        }

        // This node is a leaf, or so few identities remain that the other peer has a leaf here.
        // Hash them as one.
        let mut items = Vec::new();
        self.visit(&mut |slot| {
            let item = slab.get(slot);
            let is_omitted =
                item.number == PLACEHOLDER && omitted.binary_search(&short_id(&item.id)).is_ok();
            if !is_omitted {
                items.push(slot);
            }
            true
        });
        SetDigest { count: items.len(), hash: leaf_hash(slab, &items) }
    }

    /// Calls `visit` for the identities below this node, in order. Returns false as soon as `visit`
    /// does.
    fn visit(&self, visit: &mut impl FnMut(IdSlot) -> bool) -> bool {
        match &self.body {
            TrieBody::Leaf(items) => items.iter().all(|slot| visit(*slot)),
            TrieBody::Inner { parts, .. } => parts.iter().all(|part| part.visit(visit)),
        }
    }
}

/// The items of a leaf that begin with a prefix.
fn items_under<'a>(slab: &IdSlab, items: &'a [IdSlot], prefix: Prefix) -> &'a [IdSlot] {
    let beginning = |slot: &IdSlot| first_nibbles(&slab.get(*slot).id, prefix);
    let start = items.partition_point(|slot| beginning(slot) < prefix.nibbles());
    let items = items.get(start..).unwrap_or(&[]);
    let end = items.partition_point(|slot| beginning(slot) == prefix.nibbles());
    items.get(..end).unwrap_or(&[])
}

/// The first `prefix.depth()` nibbles of `id`, as a number.
fn first_nibbles(id: &MessageId, prefix: Prefix) -> u64 {
    short_id(id).checked_shr(64 - 4 * u32::from(prefix.depth())).unwrap_or(0)
}

fn nibble(id: &MessageId, depth: u8) -> usize {
    let byte = id.0.get(usize::from(depth / 2)).copied().unwrap_or(0);
    usize::from(if depth.is_multiple_of(2) { byte >> 4 } else { byte & 15 })
}

fn inner_hash(parts: impl Iterator<Item = [u8; 32]>) -> [u8; 32] {
    let mut hash = Sha256::new();
    // Domain separation: a leaf hashes a multiple of 32 bytes, so this extra byte keeps
    // the two kinds of input distinct.
    hash.update([1]);
    for part in parts {
        hash.update(part);
    }
    hash.finalize().into()
}

fn leaf_hash(slab: &IdSlab, items: &[IdSlot]) -> [u8; 32] {
    if items.is_empty() {
        return EMPTY;
    }
    count_hashes(items.len());
    let mut hash = Sha256::new();
    for slot in items {
        hash.update(slab.get(*slot).id.0);
    }
    hash.finalize().into()
}

/// Salted fingerprint of a range with this hash. An empty range has all zeros, whatever the salt.
fn range_print(salt: Salt, hash: [u8; 32]) -> Print {
    if hash == EMPTY { Print::default() } else { print(salt, &hash) }
}

/// Fingerprint of a message ID or a range: the first bytes of a salted hash. Each exchange has a
/// random salt, so collisions cannot be precomputed. A chance collision disappears in the next
/// round.
pub(crate) fn print(salt: Salt, value: &[u8; 32]) -> Print {
    count_hashes(1);
    let mut hash = Sha256::new();
    hash.update(salt);
    hash.update(value);
    let whole: [u8; 32] = hash.finalize().into();

    let mut print = Print::default();
    print.copy_from_slice(&whole[..size_of::<Print>()]);
    print
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    /// An identity. By default identities are spread over all ranges. With `crowded` they share a
    /// long prefix, as those of a forger would.
    fn id(number: u16, crowded: bool) -> MessageId {
        let mut id: [u8; 32] = Sha256::digest(number.to_le_bytes()).into();
        if crowded {
            id[..8].fill(0xab);
        }
        MessageId(id)
    }

    fn of(ids: impl IntoIterator<Item = MessageId>) -> IdIndex {
        let mut index = IdIndex::default();
        for id in ids {
            index.insert(id, 0);
        }
        index
    }

    #[test]
    fn a_digest_without_placeholders_is_that_of_the_remaining_set() {
        for (held, placeholders, listed) in [
            (0, 9, 9),
            (0, 900, 900),
            (64, 900, 900),
            (65, 900, 900),
            (30, 90, 70),
            (2_000, 900, 500),
        ] {
            let ids = |numbers: std::ops::Range<u16>| numbers.map(|number| id(number, false));
            let mut index = of(ids(0..held));
            assert!(ids(held..held + placeholders).all(|id| index.insert(id, PLACEHOLDER)));
            // The list also names all held messages, which count nevertheless.
            let mut omitted: Vec<ShortId> = ids(0..held + listed).map(|id| short_id(&id)).collect();
            omitted.sort_unstable();
            let mut rest = of(ids(0..held).chain(ids(held + listed..held + placeholders)));
            let expected = SetDigest { count: rest.len(), hash: rest.digest() };
            assert_eq!(index.digest_without(&omitted), expected, "{held} held");
        }
    }

    proptest! {
        #[test]
        #[ignore = "deep suite"]
        fn index_hashes_depend_only_on_the_set(
            changes in proptest::collection::vec((0u16..400, any::<bool>(), 0u8..3), 0..900),
            salt in any::<Salt>(),
        ) {
            let mut index = IdIndex::default();
            let mut set = BTreeMap::new();
            for (number, crowded, what) in changes {
                let id = id(number, crowded);
                if what == 0 {
                    prop_assert_eq!(index.remove(&id), set.remove(&id).is_some());
                } else {
                    let new = !set.contains_key(&id);
                    set.entry(id).or_insert(u64::from(number));
                    prop_assert_eq!(index.insert(id, u64::from(number)), new);
                }
                if number % 64 == 0 {
                    index.digest();
                }
            }
            let mut other = of(set.keys().rev().copied());
            prop_assert_eq!(index.len(), set.len());
            prop_assert_eq!(index.digest(), other.digest());
            for depth in [0, 1, 2, 5, Prefix::DEEPEST] {
                for nibbles in [0, 0xa, 0xab, 0xabc, 0x000a_baba, 0x0aba_baba_baba_baba] {
                    let Some(prefix) = Prefix::new(depth, nibbles) else { continue };
                    let mut seen = Vec::new();
                    index.visit(prefix, |id, number| {
                        seen.push((*id, number));
                        true
                    });
                    let expected: Vec<(MessageId, u64)> = set
                        .iter()
                        .filter(|(id, _)| first_nibbles(id, prefix) == nibbles)
                        .map(|(id, number)| (*id, *number))
                        .collect();
                    prop_assert_eq!(index.count(prefix), expected.len());
                    prop_assert_eq!(seen, expected);
                    prop_assert_eq!(index.prints(prefix, salt), other.prints(prefix, salt));
                }
            }
        }
    }

    #[test]
    fn a_part_of_a_leaf_has_the_fingerprint_of_an_equal_leaf() {
        let few: Vec<MessageId> = (0..40).map(|number| id(number, false)).collect();
        let many: Vec<MessageId> = (0..400).map(|number| id(number, false)).collect();
        let mut one = of(few.iter().copied());
        let mut other = of(many);
        for number in 40..400 {
            other.remove(&id(number, false));
        }
        assert_eq!(one.prints(Prefix::ALL, [7; 8]), other.prints(Prefix::ALL, [7; 8]));
        let first = |index: &mut IdIndex| index.prints(Prefix::new(1, 3).unwrap(), [7; 8]);
        assert_eq!(first(&mut one), first(&mut other));
        assert_ne!(one.prints(Prefix::ALL, [7; 8]), one.prints(Prefix::ALL, [8; 8]));
    }

    #[test]
    fn the_digest_of_few_ids_is_their_hash_in_order() {
        let mut ids: Vec<MessageId> = (0..64).map(|number| id(number, false)).collect();
        let mut index = of(ids.iter().copied());
        ids.sort();
        let bytes: Vec<u8> = ids.iter().flat_map(|id| id.0).collect();
        assert_eq!(index.digest(), <[u8; 32]>::from(Sha256::digest(&bytes)));
        assert_eq!(IdIndex::default().digest(), EMPTY);
    }
}
