//! The replicated key-value store: causally consistent and always writable. Concurrent writes are
//! kept as siblings until a client resolves them (docs/design/store.md).
//!
//! - `store` is the state of one replica: its versions, and the log of its latest writes. Writes
//!   that arrive before their causal past wait in `causal_buffer`, and those that arrive before
//!   the end of their batch in `unfinished`.
//! - `replica` keeps replicas up to date with each other, and serves the clients. `request` has
//!   their requests and answers, and `condition` their conditions on versions.
//! - `edits` makes the writes of a client. `session` decides what it has seen, and `metadata` has
//!   the JSON of that.
//! - `heads` lets few dots stand for a whole context in the past of a write, and `summary` with
//!   `anchors` in what a client has seen. `clock_compaction` removes ended runs from the context,
//!   with the seals in `seal`.
//! - `shown` has the writes that the next holder of a lock needs, and `write_off` gives up those
//!   that are lost.
//! - A `snapshot` has what a replica lacks, if that is more than the log holds. `transfers` sends
//!   it, and `merge` takes it in.
//! - A `recap` reveals by `checksums` that a replica has used a dot twice, and a `renumbering`
//!   repairs that. An `audit` repairs it if both writes have spread.
//! - `write` and `value` are what is stored. `table` holds the current versions, and a `view` is a
//!   cheap copy of them.
//! - `durability` delays answers until the changes are on disk, and `unwritten` has the writes that
//!   wait for that. `neighbour_limits` bounds what a neighbour can cause.
//!
//! No replica shows a write without its causal past. Replicas that have received the same writes
//! hold the same store. A version that a client had seen and has overwritten or deleted does not
//! come back. Deletes leave no tombstone, because the context remembers that a dot was seen
//! (optimised OR-set: Bieniusa et al., 2012; dotted version vectors: Almeida, Baquero et al.,
//! 2014).

mod anchors;
mod audit;
mod causal_buffer;
mod checksums;
mod clock_compaction;
pub(crate) mod condition;
pub(crate) mod durability;
mod edits;
mod heads;
pub(crate) mod key_life;
mod merge;
pub mod message;
pub mod metadata;
mod neighbour_limits;
mod normal_form;
pub(crate) mod numbered;
mod recap;
pub(crate) mod renumbering;
pub(crate) mod replica;
pub mod request;
pub(crate) mod seal;
mod session;
mod shown;
pub(crate) mod snapshot;
pub mod store;
mod summary;
mod table;
mod transfers;
mod unfinished;
mod unwritten;
pub mod value;
pub(crate) mod view;
pub mod write;
pub(crate) mod write_off;
