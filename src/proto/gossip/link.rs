//! The state of gossip over one link: what the other side has, and whether messages are pushed to
//! it.

use std::sync::Arc;
use std::time::Duration;

use super::MAX_AGE;
use super::origins::OriginState;
use super::owed::{BatchSize, MAX_OFFERED, MAX_OFFERED_EARLIER, Owed};
use super::reconcile::Comparison;
use crate::proto::base::address::Addr;
use crate::proto::base::runs::BitWindow;
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;
use crate::proto::flow::uplink::OfferRoom;
use crate::proto::flow::{SILENCE, WINDOW};
use crate::proto::message::Tag;
use crate::proto::message::burst::Burst;

/// The state of gossip over one link.
#[derive(Debug)]
pub(super) struct Link {
    pub peer: Addr,
    /// Log positions of the messages that were sent over this link.
    pub sent: BitWindow,
    /// Log positions of the messages that the other side is known to have.
    pub known: BitWindow,
    /// Log positions of the messages that the other side has declined lately. It may have dropped
    /// them since. They are offered again later, because it also declines what it expects from
    /// elsewhere.
    pub declined: BitWindow,
    /// Time at which the link came up.
    pub since: Time,
    /// The link is open for one comparison only. Nothing is pushed or announced over it.
    pub guest: bool,
    /// The shorter history of the two peers.
    pub history: Duration,
    pub comparison: Comparison,
    /// Whether messages are pushed over the link, in each direction.
    pub edge: Edge,
    /// Log positions of the messages queued for the next batched push over this link.
    pub gathered: Vec<u64>,
    /// Messages to announce.
    pub announce: Vec<Announcement>,
    pub backpressure: Backpressure,
    pub owed: Owed,
    /// The origins whose offers over this link are left to the tree.
    pub awaited: SortedMap<Tag, Awaited>,
    /// Messages received over the link that their origins did not sign.
    pub forged: u32,
    /// Messages received over the link that may be genuine, but that this peer can never check.
    /// They are unsigned, or of earlier incarnations that no known identity has signed. Their
    /// origins may have had another identity then.
    pub unprovable: u32,
    /// Whether the other side checks signatures. Otherwise it may pass on unsigned messages in good
    /// faith. From protocol version 13 on, a peer reports if it does not.
    pub is_checked: bool,
    /// Whether the other side takes enough messages in one offer to fill the link.
    pub takes_long_offers: bool,
    /// The time since which the other side is owed messages, and is much slower than the other
    /// neighbours.
    pub slow_since: Option<Time>,
    /// Whether the other side speaks protocol version 12, and so takes bursts and any rate.
    pub takes_bursts: bool,
    /// The last burst that was received. The messages that it lists are checked against it.
    pub received_burst: Option<Arc<Burst>>,
    /// The last burst that was sent. The other side remembers it, so it is not sent again for each
    /// of its messages.
    pub sent_burst: Option<Arc<Burst>>,
    pub shown: Shown,
}

/// Copies of two facts of flow control, which decide nothing here. They are only for the released
/// `Plumtree::flow`, whose signature has no access to their owner.
#[derive(Debug, Default)]
pub(super) struct Shown {
    pub is_congested: bool,
    pub round_trip: Option<Duration>,
}

/// Offered messages of one origin that this peer expects over the tree instead (`crossing`).
#[derive(Clone, Copy, Debug)]
pub(super) struct Awaited {
    /// The last number that is awaited.
    pub last: u64,
    pub since: Time,
}

/// Limits pushes to a neighbour that reads slowly, and is of a release without offers.
#[derive(Debug)]
pub(super) struct Backpressure {
    /// Payload bytes of own messages that may still be pushed while the link is congested.
    pub own_push_budget: usize,
    /// Log positions of the messages that were only announced because the link was congested.
    pub withheld: BitWindow,
    /// The other side had every message before this log position, according to the last matching
    /// digest.
    pub synced_before: u64,
}

impl Link {
    /// Whether this peer drops messages that the other side still needs, instead of waiting for it.
    /// A healthy neighbour may seem slow for a moment.
    pub fn is_left_behind(&self, now: Time) -> bool {
        self.slow_since.is_some_and(|since| now.since(since) >= SILENCE)
    }

    /// The limits of a batch over this link, which may exceed the usual window by `room`.
    pub fn batch_size(&self, room: OfferRoom) -> BatchSize {
        let count = if self.takes_long_offers { MAX_OFFERED } else { MAX_OFFERED_EARLIER };
        let large_bytes = WINDOW + room.bytes;
        BatchSize { count, large_bytes, small_bytes: large_bytes + room.extra_for_small }
    }

    /// Whether the other side is of an earlier release, and might refuse the messages of an origin
    /// because of their rate. It takes offers at its own pace.
    pub fn is_too_fast(&self, now: Time, origin: Option<&OriginState>, takes_offers: bool) -> bool {
        !self.takes_bursts
            && origin.is_some_and(|origin| origin.is_too_fast_for_earlier(now, takes_offers))
    }

    /// Records that the other side has every message before this log position.
    pub fn mark_synced(&mut self, before: u64) {
        self.backpressure.synced_before = self.backpressure.synced_before.max(before);
    }

    /// Records that a message is sent over this link.
    pub fn mark_sent(&mut self, position: u64) {
        self.sent.set(position);
        self.known.set(position);
        self.comparison.record_sent(position);
    }

    /// Whether a message has to be announced and not pushed while the link is congested.
    /// Own messages are pushed until their budget is used.
    pub fn must_withhold(&mut self, is_own: bool, bytes: usize) -> bool {
        let is_pushed = is_own && bytes <= self.backpressure.own_push_budget;
        if is_pushed {
            self.backpressure.own_push_budget -= bytes;
        }
        !is_pushed
    }

    /// Whether a message was beyond a short history already when the link came up.
    pub fn is_before_history(&self, published: Time) -> bool {
        self.history < MAX_AGE && published + self.history < self.since
    }

    /// Whether the other side lacks an owed message.
    pub fn owes(&self, position: u64) -> bool {
        self.owed.contains(position) && !self.known.get(position)
    }

    /// Whether the other side lacks an owed message that arrived while the link was up.
    pub fn is_due(&self, position: u64) -> bool {
        self.owed.is_due(position) && !self.known.get(position)
    }

    /// Whether a message was not pushed, and the other side may still lack it.
    pub fn has_not_fetched(&self, position: u64) -> bool {
        let is_withheld = self.backpressure.withheld.get(position) && !self.known.get(position);
        (is_withheld || self.is_due(position)) && position >= self.backpressure.synced_before
    }
}

/// Whether messages are pushed over a link, in each direction.
#[derive(Debug)]
pub(super) struct Edge {
    /// Whether the other side has requested messages to be pushed.
    pub eager: bool,
    /// Whether this peer's last request was `Graft` rather than `Prune`. Initially true, because
    /// links start eager.
    pub wants_push: bool,
    /// Time until which the other side pushes in place of a silent parent.
    pub grafted_until: Option<Time>,
}

/// A message to announce, unless the other side gets it first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Announcement {
    /// The index of its origin in the list.
    pub origin: usize,
    pub number: u64,
    pub position: u64,
}
