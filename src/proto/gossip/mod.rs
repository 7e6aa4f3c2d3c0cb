//! Gossip: spreads messages to all peers, and finds those that were lost on the way.
//!
//! - `plumtree` pushes messages along a tree, and coordinates the other parts. `tree` has this
//!   peer's position in it, and notices when its parent hangs.
//! - `lazy_push` announces messages over all other links, and requests those that did not arrive.
//!   `link::standby` chooses the announcements that leave at once.
//! - `publishing` and `receiving` are where messages enter. `open_batch` collects own ones.
//! - `link` has the `Links`, with the state and the queues of each.
//! - `delivered` gives messages to the program, and has those that wait for that, and the order of
//!   the deliveries.
//! - `link::way` chooses how a message crosses a link. `link::owed` is the queue of those that
//!   cannot be pushed at once. `offers` sends from the queue when `flow` finds room on the
//!   uplink (docs/design/slow-links.md).
//! - `crossing` lets large payloads enter a region only once (docs/design/distance.md).
//! - `answers` requests offered messages as far as `room` allows, and `flow` follows them on
//!   their way. `missing` has the other sources of each. `missed` reports the messages that a slow
//!   or absent peer did not get.
//! - `hand_over` passes on a peer's messages when it leaves. `custody` records which of them other
//!   members hold.
//! - `list` holds the messages, packed in `message_log`. `origins` has their publishers, and limits
//!   their rates. `history` lets a peer keep and fetch fewer of them.
//! - `authenticity` signs messages and checks signatures.
//! - `logged` has the messages that an earlier run has logged. `timers` names the timers.
//! - `anti_entropy` finds lost messages. It compares two sets with `reconcile`, which walks the
//!   trie in `index` (docs/design/gossip.md).
//!
//! A message crosses a link at most once in each direction, and is delivered once.
//!
//! All these parts treat a [batch](crate::proto::message::batch) as one message, which has the
//! number of its first one. Only the numbers that a peer has seen, and the counts that programs
//! get, know of the others.

mod answers;
pub(crate) mod anti_entropy;
pub(crate) mod authenticity;
mod crossing;
pub(crate) mod custody;
pub(crate) mod delivered;
pub(crate) mod hand_over;
pub(crate) mod history;
pub mod index;
mod lazy_push;
mod link;
pub(crate) mod list;
mod logged;
mod message_log;
mod missed;
mod missing;
mod offers;
mod open_batch;
pub(crate) mod origins;
pub(crate) mod plumtree;
pub(crate) mod publishing;
mod receiving;
pub mod reconcile;
mod room;
mod timers;
mod tree;

use std::time::Duration;

pub use crate::proto::message::gossip::{MAX_AGE, MAX_PAYLOAD};

/// Maximum difference between the ages that two peers measure for one message. Ages exclude time in
/// transit, but a link would be closed long before it delayed a message this much.
pub(crate) const AGE_ERROR: Duration = Duration::from_secs(300);
/// Time after which a peer no longer waits for a neighbour that defers every offer, in addition to
/// the time that the neighbour needs to pass a full backlog on.
pub(crate) const MAX_STALL: Duration = Duration::from_secs(10);

/// Gossip counters since this process started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Messages accepted from neighbours.
    pub received: u64,
    /// Messages received again.
    pub duplicates: u64,
    /// Payloads pushed or sent on request.
    pub payloads_sent: u64,
    /// `Prune` messages sent, which stop a neighbour's pushes.
    pub prunes: u64,
    /// `Graft` messages sent, which resume a neighbour's pushes.
    pub grafts: u64,
    /// Messages requested. A batch may count as one.
    pub wants: u64,
    /// Messages announced. A batch counts as one.
    pub announced: u64,
    /// Messages rejected because their origin did not sign them.
    pub forged: u64,
    /// Messages rejected for other reasons: too old, too long, already dropped, or no room to track
    /// their origin or the gaps in its sequence numbers.
    pub refused: u64,
    /// Messages resent because anti-entropy found them missing.
    pub resent: u64,
    pub sync: SyncCounters,
}

/// Anti-entropy counters since this process started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SyncCounters {
    pub rounds: u64,
    /// Digests from other peers that matched.
    pub matched: u64,
    /// Identities compared one by one.
    pub compared: u64,
    pub sent: u64,
    /// Bytes of digests, fingerprints and lists that were sent and received, excluding framing.
    pub bytes: u64,
    /// Bytes saved compared with sending every message ID in full. Counted when a comparison ends.
    pub saved: u64,
}

impl Counters {
    /// Returns the anti-entropy counters with their metric names.
    pub fn anti_entropy(&self) -> [(&'static str, u64); 6] {
        [
            ("rumormill_sync_rounds", self.sync.rounds),
            ("rumormill_sync_digests_matched", self.sync.matched),
            ("rumormill_sync_ids_compared", self.sync.compared),
            ("rumormill_sync_messages_moved", self.sync.sent),
            ("rumormill_sync_bytes_spent", self.sync.bytes),
            ("rumormill_sync_bytes_saved", self.sync.saved),
        ]
    }
}
