//! The state of gossip over each link: what the other side has, whether messages are pushed to it,
//! and what is queued for it.

pub(super) mod owed;
mod standby;
pub(super) mod way;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::RngExt;
use rand::rngs::SmallRng;

use self::owed::{Owed, OwedRange};
use self::standby::Standbys;
use self::way::{NewMessage, Way};
use super::list::{HeldMessage, MAX_BYTES_OF_PEER, MessageList};
use super::reconcile::Comparison;
use super::timers::{ANNOUNCE_INTERVAL, GossipTimers, PlumtreeTimer, watch_backlogs};
use super::{Counters, MAX_AGE, MAX_STALL};
use crate::proto::base::address::Addr;
use crate::proto::base::bound::Bound;
use crate::proto::base::protocol_version::{ProtocolVersion, VERSION_18};
use crate::proto::base::runs::{BitWindow, gather};
use crate::proto::base::time::Time;
use crate::proto::flow::uplink::Uplink;
use crate::proto::flow::{Flow, LinkKind, MAX_DELAY, SILENCE};
use crate::proto::machine::config::{Overlay, PeerConfig};
use crate::proto::machine::turn::PeerTurn;
use crate::proto::machine::{Conn, Remote};
use crate::proto::message::{Broadcast, Tag};

/// Number of announcements for one link after which all announcements are sent early.
const MAX_ANNOUNCED: usize = 4_096;

/// The state of gossip over one link.
#[derive(Debug)]
pub(super) struct Link {
    pub conn: Conn,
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
    /// The link's *history*: the greatest age of messages that both peers keep. It is the shorter
    /// one of their two histories.
    pub history: Duration,
    pub comparison: Comparison,
    /// Whether messages are pushed over the link, in each direction.
    pub edge: Edge,
    /// Log positions of the messages queued for the next gathered push over this link.
    pub gathered: Vec<u64>,
    /// Messages to announce.
    announce: Vec<Announcement>,
    /// The other side had every message before this log position, according to the last matching
    /// digest.
    pub synced_before: u64,
    pub owed: Owed,
    /// The origins whose offers over this link are left to the tree.
    pub awaited: BTreeMap<Tag, Awaited>,
    /// Messages received over the link that their origins did not sign.
    pub forged: u32,
    /// Messages received over the link that may be genuine, but that this peer can never check.
    /// They are unsigned, or of earlier incarnations that no known identity has signed. Their
    /// origins may have had another identity then.
    pub unprovable: u32,
    /// Whether the other side checks signatures. Otherwise it may pass on unsigned messages in good
    /// faith. A neighbour reports if it does not.
    pub is_checked: bool,
    /// The time since which the other side is owed messages, and is much slower than the other
    /// neighbours.
    slow_since: Option<Time>,
    /// Whether the other side's protocol version has batches.
    pub takes_batches: bool,
}

/// Offered messages of one origin that this peer expects over the tree instead (`crossing`).
#[derive(Clone, Copy, Debug)]
pub(super) struct Awaited {
    /// The last number that is awaited.
    pub last: u64,
    pub since: Time,
}

impl Link {
    /// Whether this peer drops messages that the other side still needs, instead of waiting for it.
    /// A healthy neighbour may seem slow for a moment.
    fn is_left_behind(&self, now: Time) -> bool {
        self.slow_since.is_some_and(|since| now.since(since) >= SILENCE)
    }

    /// Records that the other side has every message before this log position.
    pub(crate) fn mark_synced(&mut self, before: u64) {
        self.synced_before = self.synced_before.max(before);
    }

    /// Records that a message is sent over this link.
    pub(crate) fn mark_sent(&mut self, position: u64) {
        self.sent.set(position);
        self.known.set(position);
        self.comparison.record_sent(position);
    }

    /// Whether a message was beyond a short history already when the link came up.
    pub(crate) fn is_before_history(&self, published: Time) -> bool {
        self.history < MAX_AGE && published + self.history < self.since
    }

    /// Whether the other side can get a held message. A peer without batches can get only those
    /// after their origin's last batch. It has missed the others, like evicted ones.
    pub(crate) fn can_get(&self, message: &HeldMessage<'_>) -> bool {
        self.takes_batches || message.number() >= message.origin.batched_below
    }

    /// Whether a message was not pushed, and the other side may still lack it.
    pub(crate) fn has_not_fetched(&self, position: u64) -> bool {
        self.is_due(position) && position >= self.synced_before
    }

    /// Sends the queued announcements. One frame names the messages of each origin as runs of
    /// numbers.
    fn send_announcements(
        &mut self,
        turn: &mut PeerTurn<'_>,
        list: &MessageList,
        counters: &mut Counters,
    ) {
        // The neighbour needs no announcement of a message that it has got meanwhile.
        let mut announce = std::mem::take(&mut self.announce);
        announce.retain(|announcement| !self.known.get(announcement.position));

        announce.sort_unstable();
        let mut have = Vec::new();
        for of_origin in announce.chunk_by(|one, other| one.origin == other.origin) {
            let origin = of_origin.first().and_then(|first| list.origin(first.origin));
            let Some(origin) = origin else { continue };
            counters.announced += of_origin.len() as u64;
            let numbers = of_origin.iter().map(|announcement| announcement.number);
            have.push((origin.tag, gather(numbers)));
        }

        if !have.is_empty() {
            turn.send(self.conn, Broadcast::Have(have));
        }
    }
}

/// Whether a link is *eager* or *lazy*, in each direction. Messages are pushed over an eager link,
/// and only announced over a lazy one.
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

/// The links of this peer, with the messages and announcements that are queued for them.
#[derive(Debug)]
pub(crate) struct Links {
    by_conn: BTreeMap<Conn, Link>,
    /// Delay for pushes to neighbours other than the parent.
    gather: Duration,
    /// Delay for the next announcements: `ANNOUNCE_INTERVAL` with jitter.
    announce_interval: Duration,
    pub(crate) standbys: Standbys,
    /// Whether every peer is linked to every other. Then each sends its own messages to all, and
    /// none forwards.
    is_full_mesh: bool,
    /// The links to which messages are owed.
    owing: BTreeSet<Conn>,
    /// Time for which this peer waits for a neighbour that defers every offer.
    stall_limit: Duration,
    /// This peer's own history, with which each link begins.
    pub(super) history: Duration,
}

impl Links {
    pub(super) fn new(config: &PeerConfig) -> Self {
        Self {
            by_conn: BTreeMap::new(),
            gather: config.broadcast.gather,
            announce_interval: ANNOUNCE_INTERVAL,
            standbys: Standbys::default(),
            is_full_mesh: config.topology.overlay == Overlay::Full,
            owing: BTreeSet::new(),
            stall_limit: Duration::MAX,
            history: config.history,
        }
    }

    /// Adds a new link. It starts [eager](Edge) in both directions, until a side asks the other one
    /// to stop pushing. So a small or new network floods. The `edge` of a guest starts eager too,
    /// but `choose_links` skips guests.
    pub(crate) fn add(
        &mut self,
        now: Time,
        list: &MessageList,
        Remote { conn, addr: peer }: Remote,
        kind: LinkKind,
        version: ProtocolVersion,
    ) {
        let guest = kind == LinkKind::Guest;

        // The bitmaps of the link are indexed by log position, and begin at the oldest held
        // message.
        let start = list.first_position();
        let link = Link {
            conn,
            peer,
            sent: BitWindow::starting(start),
            known: BitWindow::starting(start),
            declined: BitWindow::starting(start),
            since: now,
            guest,
            history: self.history,
            comparison: Comparison::default(),
            edge: Edge { eager: true, wants_push: true, grafted_until: None },
            gathered: Vec::new(),
            announce: Vec::new(),
            synced_before: start,
            owed: Owed::new(list),
            awaited: BTreeMap::new(),
            forged: 0,
            unprovable: 0,
            // A neighbour is assumed to check signatures until it reports otherwise. An unsigned
            // message from it then counts as forged.
            is_checked: !guest,
            slow_since: None,
            takes_batches: version >= VERSION_18,
        };
        self.by_conn.insert(conn, link);
    }

    pub(super) fn remove(&mut self, conn: Conn) {
        self.by_conn.remove(&conn);
        self.owing.remove(&conn);
        self.standbys.link_down(conn);
    }

    pub(super) fn get(&self, conn: Conn) -> Option<&Link> {
        self.by_conn.get(&conn)
    }

    pub(super) fn get_mut(&mut self, conn: Conn) -> Option<&mut Link> {
        self.by_conn.get_mut(&conn)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Link> {
        self.by_conn.values()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Link> {
        self.by_conn.values_mut()
    }

    /// All links but the guests, which are open for one comparison only.
    pub(super) fn neighbours(&self) -> impl Iterator<Item = &Link> {
        self.iter().filter(|link| !link.guest)
    }

    /// The links to which messages are owed.
    pub(super) fn owing(&self) -> impl Iterator<Item = &Link> {
        self.owing.iter().filter_map(|conn| self.get(*conn))
    }

    pub(crate) fn is_owing(&self, conn: Conn) -> bool {
        self.owing.contains(&conn)
    }

    pub(crate) fn owes_any(&self) -> bool {
        !self.owing.is_empty()
    }

    /// Sets whether a neighbour checks the messages that it forwards.
    pub(crate) fn set_checked(&mut self, conn: Conn, is_checked: bool) {
        if let Some(link) = self.by_conn.get_mut(&conn) {
            link.is_checked = is_checked;
        }
    }

    /// Records that the queue of a link has filled up or emptied.
    pub(crate) fn set_congested(&self, uplink: &mut Uplink, conn: Conn, congested: bool) {
        if self.by_conn.contains_key(&conn) {
            uplink.set_congested(conn, congested);
        }
    }

    /// Notes the time from which some subscribers of a neighbour want messages.
    pub(crate) fn set_new_since(&mut self, conn: Conn, time: Time) {
        if let Some(link) = self.by_conn.get_mut(&conn) {
            link.owed.new_since = Some(time);
        }
    }

    /// Whether an answer from the other side is still missing.
    pub(crate) fn is_sync_pending(&self, conn: Conn) -> bool {
        self.by_conn.get(&conn).is_some_and(|link| link.comparison.has_pending())
    }

    /// Returns the links over which the caller has to push a new message at once. For each other
    /// link that needs the message, queues one of these:
    ///
    /// - A push for when the link has room.
    /// - An offer, after which the neighbour may request the payload.
    /// - An announcement, after which it requests the payload only if no push brings it.
    /// - A push that waits for others to share its write (`gathered`).
    pub(super) fn choose_links(
        &mut self,
        turn: &mut PeerTurn<'_>,
        uplink: &mut Uplink,
        timers: &mut GossipTimers,
        parent: Option<Conn>,
        message: &NewMessage<'_>,
    ) -> Vec<Conn> {
        // In a full mesh the origin reaches all others itself.
        if self.is_full_mesh && message.from.is_some() {
            return Vec::new();
        }

        let now = turn.now;
        let Announcement { number, position, .. } = message.announcement;
        let is_from_parent = parent.is_some() && message.from == parent;
        let link_count = self.by_conn.len();
        let mut push = Vec::new();
        let mut is_announced = false;
        let mut is_announced_early = false;
        for (conn, link) in &mut self.by_conn {
            // A guest link serves only a comparison. A message that was older than the link's
            // history when the link came up is not sent.
            let has_message = Some(*conn) == message.from || link.known.get(position);
            if has_message || link.guest || link.is_before_history(message.published) {
                continue;
            }
            if message.is_batch && !link.takes_batches {
                continue;
            }

            let is_parent = parent == Some(*conn);
            let is_eager = link.edge.eager || is_parent;
            match message.choose_way(turn, uplink, link, is_eager) {
                Way::Owe(debt) => {
                    // The message waits in the link's queue. If it was fetched with many others, it
                    // waits a moment longer, so that those join the same offer.
                    let not_before = if message.is_of_bulk { now + MAX_DELAY } else { now };
                    link.owed.add(message.tag, number, position, debt, not_before);
                    self.owing.insert(*conn);
                }
                Way::Announce => {
                    link.announce.push(message.announcement);
                    is_announced = true;
                    is_announced_early |= self.standbys.note_queued(*conn, is_from_parent);
                    if Bound::Announced.is_reached(link.announce.len(), MAX_ANNOUNCED) {
                        timers.set(PlumtreeTimer::Announce, now);
                    }
                }
                // The settings may ask for gathered pushes, except towards the parent.
                Way::Push if !self.gather.is_zero() && !is_parent => {
                    link.gathered.push(position);
                    timers.set_if_unset(PlumtreeTimer::Push, now + self.gather);
                }
                Way::Push => {
                    link.mark_sent(position);
                    // Allocate only when needed: most peers are leaves and push to no link.
                    push.reserve_exact(link_count - push.len());
                    push.push(*conn);
                }
            }
        }

        // The list has to keep the queued messages, which the review of the backlogs arranges.
        if self.owes_any() {
            watch_backlogs(now, timers);
        }
        if is_announced {
            timers.set_if_unset(PlumtreeTimer::Announce, now + self.announce_interval);
        }
        if is_announced_early {
            self.standbys.schedule(now, timers);
        }
        push
    }

    /// Starts serving a link, if messages are owed to it.
    pub(super) fn begin_owing(&mut self, conn: Conn) {
        if self.get(conn).is_some_and(|link| !link.owed.origins().is_empty()) {
            self.owing.insert(conn);
        }
    }

    /// Stops serving a link to which nothing is owed any more. Returns whether a comparison has
    /// waited for that.
    pub(super) fn end_if_paid(&mut self, conn: Conn) -> bool {
        let Some(link) = self.by_conn.get_mut(&conn) else { return false };
        if !link.owed.origins().is_empty() {
            return false;
        }

        self.owing.remove(&conn);
        std::mem::take(&mut link.owed.resumes_sync)
    }

    /// Makes pending announcements due immediately.
    pub(super) fn announce_now(&mut self, now: Time, timers: &mut GossipTimers) {
        if self.by_conn.values().any(|link| !link.announce.is_empty()) {
            timers.set(PlumtreeTimer::Announce, now);
        }
    }

    /// Sends the announcements that leave early (`standby`).
    pub(super) fn send_early_announcements(
        &mut self,
        turn: &mut PeerTurn<'_>,
        list: &MessageList,
        counters: &mut Counters,
    ) {
        for conn in self.standbys.take_due(turn.now) {
            if let Some(link) = self.by_conn.get_mut(&conn) {
                link.send_announcements(turn, list, counters);
            }
        }
    }

    /// Sends the announcements queued for each link.
    pub(super) fn send_announcements(
        &mut self,
        turn: &mut PeerTurn<'_>,
        list: &MessageList,
        counters: &mut Counters,
        rng: &mut SmallRng,
    ) {
        for link in self.by_conn.values_mut() {
            link.send_announcements(turn, list, counters);
        }

        // Add jitter. Neighbours that announce simultaneously send each other the same
        // announcements. If one goes first, the other can skip those messages.
        self.announce_interval = ANNOUNCE_INTERVAL.mul_f64(rng.random_range(0.5..1.5));
    }

    /// Forgets the log positions before `first`, which is that of the oldest held message.
    pub(super) fn forget_before(&mut self, first: u64) {
        // `declined` is cleared entirely: a neighbour may have declined a message that it expected
        // from elsewhere and never got, so it may be offered again.
        for link in self.by_conn.values_mut() {
            link.sent.forget_before(first);
            link.known.forget_before(first);
            link.declined = BitWindow::starting(first);
            link.owed.forget_before(first);
            link.comparison.forget_before(first);
        }
    }

    /// Records which of the neighbours that are owed messages are much slower than the others.
    pub(super) fn review_pace(&mut self, now: Time, flow: &Flow) {
        let pace = flow.pace(now);
        self.stall_limit = MAX_STALL + pace.duration_of(MAX_BYTES_OF_PEER / 2);
        for (conn, link) in &mut self.by_conn {
            if self.owing.contains(conn) && pace.is_slow(*conn) {
                link.slow_since.get_or_insert(now);
            } else {
                link.slow_since = None;
            }
        }
    }

    /// The links with owed messages for which this peer waits.
    pub(super) fn awaited(&self, now: Time) -> impl Iterator<Item = &Link> {
        self.owing().filter(move |link| !link.is_left_behind(now))
    }

    /// The number from which messages are kept for a neighbour, unless that has stalled.
    pub(super) fn kept_from(&self, now: Time, range: &OwedRange) -> Option<u64> {
        let has_stalled =
            range.deferred.is_some_and(|deferred| now.since(deferred.since) > self.stall_limit);
        if has_stalled { None } else { range.kept_from }
    }
}
