//! The sorted map and set of this crate. They have the interface, order and hash of
//! `BTreeMap` and `BTreeSet`, and are much quicker to compile.
//!
//! A B-tree is compiled anew for each pair of key and value type, with some thousand lines of code.
//! Here a map is two columns, one of keys and one of values. So all maps with one key type share
//! the code that searches, and all with one value type the code that inserts and removes.
//!
//! A lookup is a binary search. An insert or a removal also shifts the rest of one short chunk, so
//! the types suit a million entries as well as three.

mod column;
mod map;
mod set;
mod sort;
#[cfg(test)]
mod tests;

pub use self::map::SortedMap;
pub use self::set::SortedSet;
pub(crate) use self::sort::{sort, sort_by, sort_by_key};
