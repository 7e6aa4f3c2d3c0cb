//! Plumtree with a fixed tree: messages are pushed along a tree of links and announced over all
//! others.
//!
//! As in Plumtree (Leitão, Pereira, Rodrigues, "Epidemic Broadcast Trees", SRDS 2007), a message is
//! pushed over eager links and only announced over lazy ones. A peer that lacks a message requests
//! it from an announcer. The difference is how links become eager. In Plumtree the first copy of
//! each message decides, so messages of many senders keep changing each other's tree. Here the tree
//! follows from the membership and from distance: the parent of each peer is an older neighbour.
//! Links to older peers form no cycle, and end at the oldest member.
//!
//! So the tree exists before any message, and stays the same however many peers publish. It is
//! shallow, because it runs through the oldest peers, which have the most links. All senders share
//! it, so messages over the same link can share one write.
//!
//! A peer that loses its parent chooses another older neighbour at once. If it has none, all
//! neighbours push to it until it finds one. All links start eager, so a small or new network
//! floods. If a parent is silent while other neighbours announce messages, the link to an announcer
//! becomes eager for a while.
//!
//! A message crosses a link at most once in each direction, and is delivered to the application
//! once.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;
use rand::rngs::SmallRng;

use super::authenticity::{Author, KnownMembers, UnverifiedMessages};
use super::bursts::OpenBurst;
use super::custody::Custody;
use super::delivered::{Arrival, Deliveries};
use super::downlink::{DownlinkRate, Inflow};
use super::list::{MessageList, Offer, Rejection};
use super::logged::Logged;
use super::missed::{MAX_UNKNOWN_ORIGINS, MissedMessages, Unprovable};
use super::origins::OriginState;
use super::owed::Owed;
use super::parent_watch::{ParentWatch, WatchStep};
use super::reconcile::Comparison;
use super::runs::BitWindow;
use super::uplink::{LARGE, Mode, Payloads, Uplink};
use super::{Counters, MAX_PAYLOAD, Paths};
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::bound::Bound;
use crate::proto::base::limits::Limit;
use crate::proto::base::planted::Flaw;
use crate::proto::base::protocol_version::{ProtocolVersion, VERSION_11, VERSION_12, VERSION_13};
use crate::proto::base::round_trip::RoundTrip;
use crate::proto::base::signature::Signing;
use crate::proto::base::sorted::{SortedMap, SortedSet};
use crate::proto::base::time::Time;
use crate::proto::base::timers::Timers;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::machine::commands::PublishError;
use crate::proto::machine::config::{Overlay, PeerConfig};
use crate::proto::machine::event::Severity;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::machine::{Conn, Remote};
use crate::proto::message::burst::{Burst, MAX_BURST, Stamp, stamp};
use crate::proto::message::id::{MessageId, message_id, tag};
use crate::proto::message::signal::Signal;
use crate::proto::message::{Breach, Broadcast, Envelope, Gossip, Message, Tag};

/// Batching interval for announcements. A peer that misses a push waits up to this long for an
/// announcement. But pushes are usually missed because a link was lost, and grafts repair that at
/// once. So saving bytes matters more than this wait. At 100 messages a second, ten announcements
/// share one frame.
pub(super) const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(100);

/// Interval at which messages that are too old are dropped.
pub(super) const EXPIRE_INTERVAL: Duration = Duration::from_secs(30);

/// Payload bytes of this peer's own messages that are still pushed over a congested link. Messages
/// of other peers are only announced there, since the neighbour may get them elsewhere. The budget
/// equals the queue's high-water mark, so it can at most double a slow reader's queue.
const OWN_PUSH_BUDGET: usize = 256 << 10;

/// Time for which a former parent continues to push.
const PARENT_OVERLAP: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PlumtreeTimer {
    /// Send the queued announcements.
    Announce,
    /// Request a missing message.
    Request(Tag, u64),
    /// Turn temporarily eager links lazy again.
    EndGraft,
    /// Push the messages that were queued for batching.
    Push,
    /// Drop messages that are too old.
    Expire,
    /// Check again that both sides hold the same messages after a comparison.
    Confirm(Conn),
    /// Check whether the parent still pushes.
    WatchParent,
    /// Report the missed messages of an origin.
    Missed(Tag),
    /// Report the messages that could not be checked.
    Unprovable,
}

/// The state of gossip over one link.
#[derive(Debug)]
pub(super) struct Link {
    pub peer: Addr,
    /// Log positions of the messages that were sent over this link.
    pub sent: BitWindow,
    /// Log positions of the messages that the other side is known to have.
    pub known: BitWindow,
    /// Log positions of the messages that the other side has declined lately. It may have dropped them
    /// since. They are offered again later, because it also declines what it expects from elsewhere.
    pub declined: BitWindow,
    /// Time at which the link came up.
    pub since: Time,
    /// The link is open for one comparison only. Nothing is pushed or announced over it.
    pub guest: bool,
    pub comparison: Comparison,
    /// Whether messages are pushed over the link, in each direction.
    pub edge: Edge,
    /// Log positions of the messages queued for the next batched push over this link.
    pub gathered: Vec<u64>,
    /// Messages to announce.
    pub announce: Vec<Announcement>,
    pub backpressure: Backpressure,
    pub owed: Owed,
    pub inflow: Inflow,
    /// Messages received over the link that their origins did not sign.
    pub forged: u32,
    /// Messages of earlier incarnations that no known identity has signed. Their origins may have
    /// had another identity then.
    pub former: u32,
    /// Whether the other side checks signatures. Otherwise it may pass on unsigned messages in good faith. From protocol
    /// version 13 on, a peer reports if it does not.
    pub is_checked: bool,
    /// Number of missing messages that this link announced first.
    pub missing: usize,
    /// Whether the other side speaks protocol version 12, and so takes bursts and any rate.
    pub takes_bursts: bool,
    /// The last burst that was received, and the last one that was sent.
    pub bursts: [Option<Arc<Burst>>; 2],
    pub round_trip: Option<Duration>,
    /// Time of the last answer to a ping, and of that ping.
    pub answered: Time,
    pub answered_ping: Time,
}

/// Limits pushes to a neighbour that reads slowly, and is of a release without offers.
#[derive(Debug)]
pub(super) struct Backpressure {
    pub congested: bool,
    /// Payload bytes of own messages that may still be pushed while the link is congested.
    pub own_push_budget: usize,
    /// Log positions of the messages that were only announced because the link was congested.
    pub withheld: BitWindow,
    /// The other side had every message before this log position, according to the last matching
    /// digest.
    pub synced_before: u64,
}

impl Link {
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

    /// Whether a message has to be announced and not pushed, because the other side reads slowly.
    /// Own messages are pushed until their budget is used.
    pub fn must_withhold(&mut self, is_own: bool, bytes: usize) -> bool {
        if self.backpressure.congested && is_own && bytes <= self.backpressure.own_push_budget {
            self.backpressure.own_push_budget -= bytes;
            return false;
        }
        self.backpressure.congested
    }

    /// Whether the other side lacks an owed message.
    pub fn owes(&self, position: u64) -> bool {
        self.owed.contains(position) && !self.known.get(position)
    }

    /// Whether the other side lacks an owed message that arrived while the link was up.
    pub fn is_due(&self, position: u64) -> bool {
        self.owed.is_due(position) && !self.known.get(position)
    }

    /// Whether offered messages are on their way over this link.
    pub fn is_fetching(&self, now: Time) -> bool {
        self.inflow.is_fetching(now, self.edge.last_push, self.round_trip.unwrap_or_default())
    }

    /// Whether offered or streamed payloads are on their way over this link.
    pub fn is_receiving(&self, now: Time) -> bool {
        self.is_fetching(now) || self.inflow.is_streaming(now, self.round_trip.unwrap_or_default())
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
    /// Time at which the other side last sent a message.
    pub last_push: Time,
}

/// This peer's position in the tree along which messages are pushed.
#[derive(Debug, Default)]
pub(super) struct TreePosition {
    /// The link towards the root.
    pub parent: Option<Conn>,
    pub is_root: bool,
    pub watch: ParentWatch,
    /// The link to a stalled parent, until `take_hanging_parent` collects it.
    pub hanging: Option<Conn>,
}

/// A message to announce, unless the other side gets it first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Announcement {
    pub origin: usize,
    pub number: u64,
    pub position: u64,
}

/// A message that was announced and has not arrived.
#[derive(Clone, Debug, Default)]
pub(super) struct MissingMessage {
    /// The link that announced it first.
    pub first_announcer: Conn,
    pub announcers: Vec<Conn>,
    pub requests: usize,
    /// The link from which it was last requested, with the serial of the answer if it was offered.
    pub source: Option<(Conn, Option<u64>)>,
}

/// Gossip status of one link, for operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flow {
    /// Time at which the link came up.
    pub since: Time,
    /// Whether messages are pushed over it. Otherwise they are announced.
    pub pushes: bool,
    /// Whether it leads towards the root of the tree.
    pub parent: bool,
    /// Whether the other side reads too slowly.
    pub congested: bool,
    /// Time between a ping and its answer.
    pub round_trip: Option<Duration>,
}

/// The gossip part of a peer: the message list, and the state of each link.
#[derive(Debug)]
pub struct Plumtree {
    pub(super) author: Author,
    pub(super) flaw: Flaw,
    /// Batching delay for pushes to neighbours other than the parent.
    pub(super) gather: Duration,
    /// Batching delay for the next announcements: `ANNOUNCE_INTERVAL` with jitter.
    pub(super) announce_interval: Duration,
    /// Whether every peer is linked to every other. Then each sends its own messages to all, and
    /// none forwards.
    pub(super) is_full_mesh: bool,
    /// Whether `ParentWatch` is enabled. Hub and full overlays aim for few messages, so they skip
    /// its pings.
    pub(super) watches_parent: bool,
    pub(super) list: MessageList,
    pub(super) unverified: UnverifiedMessages,
    pub(super) links: SortedMap<Conn, Link>,
    pub(super) tree: TreePosition,
    pub(super) missing: SortedMap<(Tag, u64), MissingMessage>,
    pub(crate) uplink: Uplink,
    pub(super) downlink: DownlinkRate,
    /// The links to which messages are owed.
    pub(super) creditors: SortedSet<Conn>,
    pub(super) missed: MissedMessages,
    pub(super) handed: Custody,
    /// The past of this peer's next messages.
    own_past: VersionVector,
    pub(super) arrivals: VecDeque<Arrival>,
    pub(super) deliveries: Deliveries,
    burst: OpenBurst,
    logged: Logged,
    /// The payloads of the present turn.
    pub(crate) sent: Payloads,
    pub(super) timers: Timers<PlumtreeTimer>,
    pub(super) counters: Counters,
    /// The time of the last delivery.
    pub(super) delivered_at: Time,
}

impl Plumtree {
    pub fn new(config: &PeerConfig) -> Self {
        Self {
            author: Author::new(config),
            flaw: config.flaw(),
            gather: config.broadcast.gather,
            announce_interval: ANNOUNCE_INTERVAL,
            is_full_mesh: config.topology.overlay == Overlay::Full,
            watches_parent: config.topology.overlay == Overlay::ScaleFree,
            list: MessageList::default(),
            unverified: UnverifiedMessages::default(),
            links: SortedMap::new(),
            tree: TreePosition::default(),
            missing: SortedMap::new(),
            uplink: Uplink::default(),
            downlink: DownlinkRate::default(),
            creditors: SortedSet::new(),
            missed: MissedMessages::default(),
            handed: Custody::default(),
            own_past: VersionVector::new(),
            arrivals: VecDeque::new(),
            deliveries: Deliveries::default(),
            burst: OpenBurst::default(),
            logged: Logged::default(),
            sent: Payloads::default(),
            timers: Timers::default(),
            counters: Counters::default(),
            delivered_at: Time::default(),
        }
    }

    /// Starts gossip in this incarnation.
    pub fn start(&mut self, now: Time, incarnation: Incarnation) {
        self.author.start_incarnation(incarnation);
        self.missed.expect_since(now, Duration::ZERO);
        self.logged.started = now;
        self.timers.set(PlumtreeTimer::Expire, now + EXPIRE_INTERVAL);
    }

    /// Enables signatures on messages.
    pub(crate) fn sign_with(&mut self, signing: Signing) {
        self.author.sign_with(signing);
    }

    /// Whether this peer checks the signatures of messages.
    pub(crate) fn checks_signatures(&self) -> bool {
        self.author.is_checking()
    }

    /// Sets whether some member needs signed messages.
    pub(crate) fn set_signatures_needed(&mut self, is_needed: bool) {
        self.author.is_needed = is_needed;
    }

    /// Sets whether a neighbour checks the messages that it forwards.
    pub(crate) fn set_checked(&mut self, conn: Conn, is_checked: bool) {
        self.links.entry(conn).and_modify(|link| link.is_checked = is_checked);
    }

    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Number of messages that this peer has missed since its start, because its neighbours dropped
    /// them before it could fetch them.
    pub fn missed(&self) -> u64 {
        self.missed.count
    }

    /// Counts as missed also what was published since an earlier run of this peer `ended`.
    pub(crate) fn expect_since(&mut self, now: Time, ended: Duration) {
        self.missed.expect_since(now, ended);
        self.logged.set_end(now, ended);
    }

    pub(crate) fn read_logged(&mut self, text: &str) {
        self.logged.read(text);
    }

    pub(crate) fn logged_text(&self, now: Time) -> String {
        self.logged.to_text(now, &self.list)
    }

    /// Tells a new neighbour which messages the list has had no room for.
    pub(crate) fn send_evicted(&self, turn: &mut PeerTurn<'_>, conn: Conn) {
        for evicted in self.list.evicted(turn.now).take(MAX_UNKNOWN_ORIGINS) {
            turn.send(conn, Signal::Evicted(evicted));
        }
    }

    pub fn list(&self) -> &MessageList {
        &self.list
    }

    /// Gossip status of a link. None if there is no such link.
    pub fn flow(&self, conn: Conn) -> Option<Flow> {
        let link = self.links.get(&conn)?;
        Some(Flow {
            since: link.since,
            pushes: link.edge.eager,
            parent: self.tree.parent == Some(conn),
            congested: link.backpressure.congested,
            round_trip: link.round_trip,
        })
    }

    /// Time at which the next timer is due.
    pub fn wake_at(&self) -> Option<Time> {
        self.timers.next().into_iter().chain(self.burst.due()).min()
    }

    /// Adds a link with its protocol version. It starts eager. A guest link has none: it is open for one
    /// comparison only, and nothing is pushed over it.
    pub(crate) fn link_up(
        &mut self,
        now: Time,
        conn: Conn,
        peer: Addr,
        version: Option<ProtocolVersion>,
    ) {
        if version >= Some(VERSION_11) {
            self.uplink.add(conn);
        }
        let start = self.list.first_position();
        self.links.insert(
            conn,
            Link {
                peer,
                sent: BitWindow::starting(start),
                known: BitWindow::starting(start),
                declined: BitWindow::starting(start),
                since: now,
                guest: version.is_none(),
                comparison: Comparison::default(),
                edge: Edge {
                    eager: true,
                    wants_push: true,
                    grafted_until: None,
                    last_push: Time::default(),
                },
                gathered: Vec::new(),
                announce: Vec::new(),
                backpressure: Backpressure {
                    congested: false,
                    own_push_budget: 0,
                    withheld: BitWindow::starting(start),
                    synced_before: start,
                },
                owed: Owed::new(&self.list),
                inflow: Inflow::default(),
                forged: 0,
                former: 0,
                is_checked: version >= Some(VERSION_13),
                missing: 0,
                takes_bursts: version >= Some(VERSION_12),
                bursts: [None, None],
                round_trip: None,
                answered: Time::default(),
                answered_ping: Time::default(),
            },
        );
    }

    pub(crate) fn link_down(&mut self, conn: Conn) {
        self.links.remove(&conn);
        self.uplink.remove(conn);
        self.creditors.remove(&conn);
        self.timers.cancel(&PlumtreeTimer::Confirm(conn));
        if self.tree.parent == Some(conn) {
            self.tree.parent = None;
        }
    }

    /// Sets the link to the parent, if there is one. `root` is set if this peer is the oldest
    /// member. Sends `Graft` or `Prune` on the affected links.
    pub(crate) fn set_parent(&mut self, turn: &mut PeerTurn<'_>, parent: Option<Conn>, root: bool) {
        // The former parent continues to push until the new one has received the graft. The overlap
        // covers messages that the new parent forwarded before the graft arrived.
        if parent.is_some()
            && let Some(former) = self.tree.parent.filter(|former| Some(*former) != parent)
            && let Some(link) = self.links.get_mut(&former)
        {
            link.edge.grafted_until = link.edge.grafted_until.max(Some(turn.now + PARENT_OVERLAP));
        }
        if parent != self.tree.parent {
            // A stand-in for the former parent is no longer needed.
            for edge in self.links.values_mut().map(|link| &mut link.edge) {
                edge.grafted_until = edge.grafted_until.min(Some(turn.now + PARENT_OVERLAP));
            }
            self.tree.watch = ParentWatch::default();
            // Neither side knows what the other has missed since the former parent fell silent.
            self.announce_now(turn.now);
        }
        debug_assert!(parent.is_none() || !root, "the root has a parent");
        self.tree.parent = parent;
        self.tree.is_root = root;
        self.update_edges(turn);
    }

    pub(super) fn update_edges(&mut self, turn: &mut PeerTurn<'_>) {
        let orphan = self.tree.parent.is_none() && !self.tree.is_root;
        for (conn, link) in self.links.iter_mut().filter(|(_, link)| !link.guest) {
            link.edge.grafted_until = link.edge.grafted_until.filter(|until| *until > turn.now);
            let wish =
                orphan || self.tree.parent == Some(*conn) || link.edge.grafted_until.is_some();
            if wish == link.edge.wants_push {
                continue;
            }
            link.edge.wants_push = wish;
            if wish {
                self.counters.grafts += 1;
                turn.send(*conn, Broadcast::Graft);
            } else {
                self.counters.prunes += 1;
                turn.send(*conn, Broadcast::Prune);
            }
        }
        let grafted = self.links.values().filter_map(|link| link.edge.grafted_until);
        if let Some(until) = grafted.min() {
            self.timers.set(PlumtreeTimer::EndGraft, until);
        }
        self.update_streams(turn);
    }

    /// Records whether messages are pushed over a link (`eager`) or only announced, as the other
    /// side has requested.
    pub(crate) fn set_eager(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, eager: bool) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.edge.eager = eager;
            if eager {
                // A graft suggests that the other side has lost its parent and missed messages.
                // Send the queued announcements now.
                self.announce_now(turn.now);
            }
            self.update_streams(turn);
        }
    }

    /// Makes pending announcements due immediately.
    fn announce_now(&mut self, now: Time) {
        if self.links.values().any(|link| !link.announce.is_empty()) {
            self.timers.set(PlumtreeTimer::Announce, now);
        }
    }

    /// Notes the answer to a ping, which has taken this long.
    pub(crate) fn ping_answered(&mut self, now: Time, conn: Conn, took: Duration) {
        if let Some(link) = self.links.get_mut(&conn) {
            let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
            link.answered = now;
            link.answered_ping = Time::from_micros(now.micros().saturating_sub(micros));
        }
    }

    pub(crate) fn set_round_trip(&mut self, conn: Conn, round_trip: RoundTrip) {
        if let Some(least) = round_trip.least() {
            self.uplink.set_round_trip(conn, least);
        }
        self.links.entry(conn).and_modify(|link| link.round_trip = round_trip.smoothed());
    }

    /// Whether payloads are on their way from or to this peer, so that a ping may wait behind them.
    pub(crate) fn is_busy(&self, now: Time) -> bool {
        self.uplink.is_busy() || self.is_receiving(now)
    }

    /// Records that the queue of a link has filled up or emptied.
    pub(crate) fn set_congested(&mut self, conn: Conn, congested: bool) {
        self.uplink.set_congested(conn, congested);
        if let Some(link) = self.links.get_mut(&conn) {
            link.backpressure.congested = congested;
            link.backpressure.own_push_budget = OWN_PUSH_BUDGET;
        }
    }

    /// The links over which messages are pushed, and all links. Connections opened only for
    /// anti-entropy are left out.
    pub(crate) fn paths(&self, now: Time) -> Paths {
        let links = self.links.iter().filter(|(_, link)| !link.guest);
        let eager = |(conn, link): &(&Conn, &Link)| {
            (link.edge.eager || self.tree.parent == Some(**conn))
                && !link.backpressure.congested
                && self.uplink.mode(now, **conn) != Mode::BackedUp
        };
        Paths {
            eager: links.clone().filter(eager).map(|(conn, _)| *conn).collect(),
            all: links.map(|(conn, _)| *conn).collect(),
        }
    }

    /// Reports own messages that the list has dropped before a slow neighbour could request them.
    /// That neighbour may have no other source for them.
    pub(super) fn report_unfetched(&mut self, turn: &mut PeerTurn<'_>) {
        while let Some(position) = self.author.positions.front().copied()
            && self.list.entry(position).is_none()
        {
            self.author.positions.pop_front();
            if let Some(link) = self.links.values().find(|link| link.has_not_fetched(position)) {
                turn.over_limit(Limit::Unfetched, Some(link.peer));
            }
        }
    }

    /// Whether messages wait to be pushed.
    pub fn is_gathering(&self) -> bool {
        self.links.values().any(|link| !link.gathered.is_empty())
    }
}

/// Number of announcements for one link after which all announcements are sent early.
pub(super) const ANNOUNCE_BATCH: usize = 4_096;
/// Maximum number of badly signed messages tolerated per link. An honest neighbour may forward a
/// few when an address changes owner and only one end of the link has the new record.
const MAX_FORGED: u32 = 64;

/// Counts a message that is refused because of a limit.
fn count_refused(turn: &mut PeerTurn<'_>, refusal: Rejection, origin: Option<Addr>) {
    match refusal {
        Rejection::Crowded => turn.over_limit(Limit::Origins, origin),
        Rejection::Flood => turn.over_limit(Limit::Flood, origin),
        _ => {}
    }
}

impl Plumtree {
    /// Whether this peer has published as fast as other peers allow. A neighbour that takes no offers cannot make
    /// it wait, so it keeps to the rate of earlier releases then.
    pub(crate) fn is_over_rate(&self, now: Time) -> bool {
        let is_unpaced = |(conn, link): (&Conn, &Link)| {
            !link.guest && !link.takes_bursts && !self.uplink.has(*conn)
        };
        let own = self.list.by_tag(&self.author.tag()).and_then(|own| self.list.origin(own));
        self.list.is_over_publish_rate(now, &self.author.address_and_incarnation())
            || own.is_some_and(|own| own.is_at_earlier_rate(now))
                && self.links.iter().any(is_unpaced)
    }

    /// Sets the past of the messages that this peer publishes from now on.
    pub(crate) fn set_own_past(&mut self, past: VersionVector) {
        self.own_past = past;
    }

    /// Publishes a message of this peer.
    pub(crate) fn publish(
        &mut self,
        turn: &mut PeerTurn<'_>,
        payload: Bytes,
    ) -> Result<MessageId, PublishError> {
        if payload.len() > MAX_PAYLOAD {
            return Err(PublishError::TooLong(payload.len()));
        }
        if self.is_over_rate(turn.now) {
            turn.over_limit(Limit::Flood, None);
            return Err(PublishError::Busy);
        }
        let gossip = self.author.next_message(turn.now, payload);
        match self.list.offer(turn.now, &gossip, |_, _| true) {
            Offer::New(position) => {
                self.author.record_published(position);
                self.handed.add_own(position);
                let id = self.arrived(turn, None, (&gossip, self.own_past.clone()), position);
                if self.author.is_checking() {
                    let is_large = gossip.payload.len() >= LARGE;
                    let is_full = self.burst.add(turn.now, position, gossip);
                    if is_large || is_full {
                        self.send_burst(turn);
                    }
                } else {
                    // Members that check nothing pass no burst on, so the others check each signature.
                    if gossip.signature.is_some() {
                        self.list.count_check(turn.now, &gossip, None);
                    }
                    self.pass_on(turn, None, gossip, position);
                }
                Ok(id)
            }
            // A new message of this peer has a new number and no age, so it can only be refused
            // because the list of origins is full.
            Offer::Refused(refusal) => {
                count_refused(turn, refusal, None);
                Err(PublishError::Busy)
            }
            Offer::Known(_) => Err(PublishError::Busy),
        }
    }

    /// Sends the own messages that have waited for others, if their time has come.
    pub(crate) fn send_due_burst(&mut self, turn: &mut PeerTurn<'_>) {
        if self.burst.due().is_some_and(|due| due <= turn.now) {
            self.send_burst(turn);
        }
    }

    fn send_burst(&mut self, turn: &mut PeerTurn<'_>) {
        let messages = self.burst.take();
        let Some((_, first)) = messages.first() else { return };
        let stamp = |(position, gossip): &(u64, Gossip)| {
            Some(stamp(self.list.entry(*position)?.id, gossip.signature.as_deref()))
        };
        let stamps = messages
            .iter()
            .map(stamp)
            .collect::<Option<Vec<_>>>()
            .filter(|stamps| stamps.len() > 1);
        let burst = stamps.and_then(|stamps| self.author.sign_burst(first.number, stamps));
        // The receivers count this check too.
        self.list.count_check(turn.now, first, burst.map(Arc::new));
        messages
            .into_iter()
            .for_each(|(position, gossip)| self.pass_on(turn, None, gossip, position));
    }

    /// Notes the burst of the messages that follow over a link. It is checked with the first new one.
    pub(crate) fn on_burst(&mut self, conn: Conn, burst: Arc<Burst>) -> Result<(), Breach> {
        if burst.stamps.len() > MAX_BURST {
            return Err(Breach);
        }
        self.links.entry(conn).and_modify(|link| link.bursts[0] = Some(burst));
        Ok(())
    }

    /// Notes a new message for its delivery.
    fn arrived(
        &mut self,
        turn: &mut PeerTurn<'_>,
        from: Option<Remote>,
        (gossip, past): (&Gossip, VersionVector),
        position: u64,
    ) -> MessageId {
        self.list.add_past(position, &past);
        let entry = self.list.entry(position);
        let id = entry.map_or_else(|| message_id(gossip), |entry| *entry.id);
        let tag = entry.map_or_else(|| tag(&gossip.origin, gossip.life), |entry| entry.origin.tag);
        let was_logged = entry.is_some_and(|entry| self.logged.has(&entry));
        turn.over_limit_times(Limit::Messages, None, self.list.take_dropped());
        self.report_unfetched(turn);
        let (gossip, at) = (gossip.clone(), turn.now);
        self.arrivals.push_back(Arrival { id, tag, gossip, past, from, position, at, was_logged });
        id
    }

    /// Pushes, offers or announces a new message.
    fn pass_on(
        &mut self,
        turn: &mut PeerTurn<'_>,
        from: Option<Conn>,
        gossip: Gossip,
        position: u64,
    ) {
        let (origin, tag) = match self.list.entry(position) {
            Some(entry) => (entry.origin_index(), entry.origin.tag),
            None => (usize::MAX, Tag::default()),
        };
        let announcement = Announcement { origin, number: gossip.number, position };
        let push = self.choose_links(turn, from, tag, announcement, gossip.payload.len());
        if self.flaw == Flaw::ForwardTwice {
            self.send(turn, push.clone(), position, gossip.clone());
        }
        self.send(turn, push, position, gossip);
    }

    /// Sends a held message, after its burst if it has one.
    ///
    /// A receiver that does not get the burst checks the message's own signature, and blames this peer if that is wrong.
    /// So this peer checks it first, unless it has done so. The burst may be gone, for example because the origin has
    /// sent another one with the same numbers.
    pub(super) fn send(
        &mut self,
        turn: &mut PeerTurn<'_>,
        mut conns: Vec<Conn>,
        position: u64,
        gossip: Gossip,
    ) {
        if let Some(entry) = self.list.entry(position)
            && !conns.is_empty()
        {
            let (burst, mut is_signed) = (entry.origin.burst_of(entry.id, &gossip), None);
            conns.retain(|conn| {
                match burst.zip(self.links.get_mut(conn).filter(|link| link.takes_bursts)) {
                    Some((burst, Link { bursts: [_, sent], .. })) => {
                        if !sent.as_ref().is_some_and(|sent| Arc::ptr_eq(sent, burst)) {
                            *sent = Some(Arc::clone(burst));
                            turn.send(*conn, Envelope::Burst(Arc::clone(burst)));
                        }
                        true
                    }
                    None if !entry.is_checked_only_by_burst() => true,
                    None => *is_signed.get_or_insert_with(|| {
                        self.author.is_signed_alone(&gossip, entry.id, entry.origin.identity)
                    }),
                }
            });
        }
        if conns.is_empty() {
            return;
        }
        self.counters.payloads_sent += conns.len() as u64;
        let entry = self.list.entry(position);
        let past = entry.and_then(|entry| entry.origin.past_of(gossip.number)).cloned();
        self.sent.send_gossip(turn, conns, gossip, past.unwrap_or_default());
    }

    /// Returns the links over which a new message is pushed at once. For the other links that need
    /// the message, queues a batched push, an offer or an announcement.
    fn choose_links(
        &mut self,
        turn: &mut PeerTurn<'_>,
        from: Option<Conn>,
        tag: Tag,
        announcement: Announcement,
        bytes: usize,
    ) -> Vec<Conn> {
        let (now, is_own) = (turn.now, from.is_none());
        let position = announcement.position;
        let (mut push, links) = (Vec::new(), self.links.len());
        let mut announced = false;
        // In a full mesh the origin reaches all others itself.
        if self.is_full_mesh && from.is_some() {
            return push;
        }
        let origin = self.list.origin(announcement.origin);
        for (conn, link) in &mut self.links {
            if Some(*conn) == from || link.known.get(position) || link.guest {
                continue;
            }
            let eager = link.edge.eager || self.tree.parent == Some(*conn);
            let mode = self.uplink.mode(now, *conn);
            let is_backed_up = eager && mode == Mode::BackedUp;
            let is_too_fast = eager && link.is_too_fast(now, origin, mode != Mode::Unpaced);
            let is_offered =
                is_backed_up || (bytes >= LARGE || is_too_fast) && mode != Mode::Unpaced;
            let withheld =
                eager && !is_offered && (is_too_fast || link.must_withhold(is_own, bytes));
            if withheld {
                link.backpressure.withheld.set(position);
            }
            if withheld || is_backed_up {
                let limit = if is_own { Limit::Own } else { Limit::Forwarded };
                turn.over_limit(limit, Some(link.peer));
            }
            if is_offered {
                link.owed.add((tag, announcement.number), position);
                self.creditors.insert(*conn);
            } else if !eager || withheld {
                link.announce.push(announcement);
                announced = true;
                if Bound::Announced.is_reached(link.announce.len(), ANNOUNCE_BATCH) {
                    self.timers.set(PlumtreeTimer::Announce, now);
                }
            } else if !self.gather.is_zero() && self.tree.parent != Some(*conn) {
                link.gathered.push(position);
                self.timers.set_if_unset(PlumtreeTimer::Push, now + self.gather);
            } else {
                link.mark_sent(position);
                // Allocate only when needed: most peers are leaves and push to no link.
                push.reserve_exact(links - push.len());
                push.push(*conn);
            }
        }
        if announced {
            self.timers.set_if_unset(PlumtreeTimer::Announce, now + self.announce_interval);
        }
        push
    }

    /// Handles a message that arrived over a link.
    ///
    /// # Errors
    ///
    /// If too many messages from this link were not signed by their origins. A peer checks the
    /// messages that it forwards, so such a neighbour has forged them.
    pub(crate) fn on_gossip(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        (gossip, past): (Gossip, VersionVector),
        census: &impl KnownMembers,
    ) -> Result<(), Breach> {
        let Some(link) = self.links.get_mut(&conn) else { return Ok(()) };
        link.edge.last_push = turn.now;
        if link.inflow.is_stream && gossip.payload.len() >= LARGE {
            link.inflow.arriving = turn.now;
        }
        let from = Remote { conn, addr: link.peer };
        if self.watches_parent
            && gossip.payload.len() < LARGE
            && self.tree.parent == Some(conn)
            && let Some(at) = self.tree.watch.pushed(turn.now)
        {
            self.timers.set(PlumtreeTimer::WatchParent, at);
        }
        if self.author.is_origin_of(&gossip) {
            // The message gives this peer's present incarnation as its origin. This peer has
            // already seen all of its own messages, so this is a duplicate or a forgery.
            self.counters.duplicates += 1;
            return Ok(());
        }
        self.receive(turn, from, (gossip, past), census)
    }

    /// Processes a message from a neighbour. The link may be gone if the message had to wait for
    /// its origin's member record.
    fn receive(
        &mut self,
        turn: &mut PeerTurn<'_>,
        Remote { conn, addr: peer }: Remote,
        (mut gossip, past): (Gossip, VersionVector),
        census: &impl KnownMembers,
    ) -> Result<(), Breach> {
        self.list.add_delay(turn.now, &mut gossip);
        let (author, early) = (&self.author, &self.unverified);
        let link = self.links.get(&conn);
        let (former, burst) =
            (link.map_or(0, |link| link.former), link.and_then(|link| link.bursts[0].as_ref()));
        let is_member = |peer: &Addr, incarnation| census.is_member(peer, incarnation);
        // Set once a signature is checked, to the burst if that had it.
        let (mut checked, mut has_known_burst) = (None, false);
        let offer = self.list.offer_checked(turn.now, &gossip, is_member, |id, origin| {
            let identity = origin.and_then(|origin| origin.identity);
            let is_former =
                identity.is_none() && census.is_former_incarnation(&gossip.origin, gossip.life);
            if origin.is_some_and(|origin| origin.burst_of(id, &gossip).is_some()) {
                has_known_burst = true;
                return Ok(identity);
            }
            // Rate-limit only links that sent many unverifiable old messages. The budget is shared,
            // so one neighbour could otherwise get all the others throttled.
            if is_former && former > MAX_FORGED && early.is_over_budget(turn.now) {
                return Err(Rejection::Flood);
            }
            let has_it = |listed: &Stamp| *listed == stamp(id, gossip.signature.as_deref());
            let burst = burst.filter(|burst| burst.stamp_of(gossip.number).is_some_and(has_it));
            checked = author.is_checking().then(|| burst.cloned());
            author.check((&gossip, burst.map(|burst| &**burst)), id, identity, census)
        });
        if let (Offer::New(position) | Offer::Known(position), Some(link)) =
            (offer, self.links.get_mut(&conn))
        {
            link.known.set(position);
        }
        match offer {
            Offer::New(position) => {
                self.clear_missing(&gossip, position);
                self.counters.received += 1;
                if has_known_burst || matches!(checked, Some(Some(_))) {
                    self.list.mark_checked_only_by_burst(position);
                }
                if let Some(burst) = checked {
                    self.list.count_check(turn.now, &gossip, burst);
                }
                self.arrived(turn, Some(Remote { conn, addr: peer }), (&gossip, past), position);
                self.pass_on(turn, Some(conn), gossip, position);
            }
            Offer::Known(_) => self.counters.duplicates += 1,
            Offer::Refused(Rejection::Unknown) => {
                self.hold_unverified(turn, Remote { conn, addr: peer }, gossip, past)
            }
            Offer::Refused(refusal) => return self.on_refused(turn, conn, &gossip, refusal),
        }
        Ok(())
    }

    /// Forgets that a message was missing, now that it has arrived.
    fn clear_missing(&mut self, gossip: &Gossip, position: u64) {
        if !self.missing.is_empty()
            && let Some(entry) = self.list.entry(position)
        {
            let name = (entry.origin.tag, gossip.number);
            if self.forget_missing(&name) {
                self.timers.cancel(&PlumtreeTimer::Request(name.0, name.1));
            }
        }
    }

    fn on_refused(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        gossip: &Gossip,
        refusal: Rejection,
    ) -> Result<(), Breach> {
        let is_unsigned = refusal == Rejection::Forged
            && gossip.signature.is_none()
            && !self.links.get(&conn).is_some_and(|link| link.is_checked);
        let is_forged = refusal == Rejection::Forged && !is_unsigned;
        let counter =
            if is_forged { &mut self.counters.forged } else { &mut self.counters.refused };
        *counter += 1;
        if is_unsigned {
            self.record_unprovable(turn, conn, gossip, Unprovable::Unsigned);
        } else if refusal == Rejection::Former {
            self.record_unprovable(turn, conn, gossip, Unprovable::LostIdentity);
        }
        count_refused(turn, refusal, Some(gossip.origin));
        // Do not log these refusals, or a message flood would flood the log too.
        if !matches!(refusal, Rejection::Dropped | Rejection::Flood) {
            let keys = vec![
                ("origin", gossip.origin.to_string()),
                ("number", gossip.number.to_string()),
                ("reason", format!("{refusal:?}").to_lowercase()),
            ];
            turn.note(Severity::Debug, "gossip refused", keys);
        }
        if is_forged && let Some(link) = self.links.get_mut(&conn) {
            link.forged += 1;
            if link.forged > MAX_FORGED {
                return Err(Breach);
            }
        }
        Ok(())
    }

    /// Records a message that may be genuine, and that this peer will never be able to check. Comparisons then count
    /// it as held, and the program learns that it has missed one.
    fn record_unprovable(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        gossip: &Gossip,
        cause: Unprovable,
    ) {
        let now = turn.now;
        self.unverified.charge_refusal(now);
        if let Some(link) = self.links.get_mut(&conn) {
            link.former += 1;
        }
        let id = message_id(gossip);
        if self.list.add_placeholder(id) {
            let published = Time::from_millis(now.millis().saturating_sub(gossip.age));
            if self.missed.note_unprovable(published, gossip.origin, cause) {
                self.timers.set_if_unset(PlumtreeTimer::Unprovable, now + ANNOUNCE_INTERVAL);
            }
            if let Some(forgotten) = self.unverified.remember_refused(published, id) {
                self.list.remove_placeholder(&forgotten);
            }
        }
    }

    /// Keeps a message until its origin is known. Comparisons count it as held, so that no
    /// neighbour sends it again.
    fn hold_unverified(
        &mut self,
        turn: &mut PeerTurn<'_>,
        from: Remote,
        gossip: Gossip,
        past: VersionVector,
    ) {
        let id = message_id(&gossip);
        self.list.add_placeholder(id);
        self.unverified.push(turn.now, id, from, gossip, past);
        self.drop_unverified(turn);
    }

    /// Drops waiting messages that are too old or too many.
    fn drop_unverified(&mut self, turn: &mut PeerTurn<'_>) {
        for id in self.unverified.drop_surplus(turn.now) {
            self.list.remove_placeholder(&id);
            turn.over_limit(Limit::Early, None);
        }
    }

    /// Processes the waiting messages whose origins have become members.
    pub(crate) fn members_changed(&mut self, turn: &mut PeerTurn<'_>, census: &impl KnownMembers) {
        if self.unverified.is_empty() {
            return;
        }
        for (id, from, gossip, past) in self.unverified.take_waiting(turn.now) {
            self.list.remove_placeholder(&id);
            // Ignore a violation here. The next badly signed message will close the link.
            let _ = self.receive(turn, from, (gossip, past), census);
        }
    }

    fn push_gathered(&mut self, turn: &mut PeerTurn<'_>) {
        let gathered =
            self.links.iter_mut().map(|(conn, link)| (*conn, std::mem::take(&mut link.gathered)));
        for (conn, positions) in gathered.collect::<Vec<_>>() {
            for position in positions {
                // Skip messages that were dropped meanwhile, and those that the other side has
                // received by now.
                let link = self.links.get_mut(&conn).filter(|link| !link.known.get(position));
                let Some((link, entry)) = link.zip(self.list.entry(position)) else { continue };
                link.mark_sent(position);
                self.send(turn, vec![conn], position, entry.outgoing(turn.now));
            }
        }
    }

    /// Checks whether the parent still pushes messages, or at least answers.
    fn watch_parent(&mut self, turn: &mut PeerTurn<'_>) {
        let Some(conn) = self.tree.parent else { return };
        let Some(link) = self.links.get(&conn) else { return };
        let round_trip = link.round_trip.unwrap_or_default();
        // The answer may wait behind a large message.
        let answered = if link.is_receiving(turn.now) { turn.now } else { link.answered };
        let next = match self.tree.watch.check(turn.now, answered, round_trip) {
            WatchStep::Wait(next) => next,
            WatchStep::Ping(next) => {
                turn.send(conn, Message::Ping(turn.wall().micros()));
                next
            }
            WatchStep::Rest => return,
            WatchStep::ParentHangs => {
                self.tree.hanging = Some(conn);
                return;
            }
        };
        self.timers.set(PlumtreeTimer::WatchParent, next);
    }

    /// Takes the link to a stalled parent, so that the caller can choose a new parent.
    pub(crate) fn take_hanging_parent(&mut self) -> Option<Conn> {
        self.tree.hanging.take()
    }

    fn expire(&mut self, turn: &mut PeerTurn<'_>) {
        self.list.expire(turn.now);
        for id in self.unverified.expire_refused(turn.now) {
            self.list.remove_placeholder(&id);
        }
        self.drop_unverified(turn);
        self.report_unfetched(turn);
        let first = self.list.first_position();
        for link in self.links.values_mut() {
            link.sent.forget_before(first);
            link.known.forget_before(first);
            link.declined = BitWindow::starting(first);
            link.backpressure.withheld.forget_before(first);
            link.owed.forget_before(first);
            link.comparison.forget_before(first);
        }
        self.missed.forget_old(turn.now, &self.list);
        self.timers.set(PlumtreeTimer::Expire, turn.now + EXPIRE_INTERVAL);
    }

    fn report_missed(&mut self, turn: &mut PeerTurn<'_>, tag: Tag) {
        let requested = self.missing.range((tag, 0)..=(tag, u64::MAX)).next();
        let requested = requested.map(|((_, number), _)| *number);
        if let Some(again) = self.missed.report(turn, &self.list, tag, requested) {
            self.timers.set(PlumtreeTimer::Missed(tag), again);
        }
    }

    /// Runs all timers that are due.
    pub(crate) fn tick(&mut self, turn: &mut PeerTurn<'_>, rng: &mut SmallRng) {
        while let Some((_, timer)) = self.timers.due(turn.now) {
            match timer {
                PlumtreeTimer::Announce => {
                    self.send_announcements(turn);
                    // Add jitter. Neighbours that announce simultaneously send each other the same
                    // announcements. If one goes first, the other can skip those messages.
                    self.announce_interval = ANNOUNCE_INTERVAL.mul_f64(rng.random_range(0.5..1.5));
                }
                PlumtreeTimer::Request(tag, number) => self.request_missing(turn, (tag, number)),
                PlumtreeTimer::EndGraft => self.update_edges(turn),
                PlumtreeTimer::Push => self.push_gathered(turn),
                PlumtreeTimer::Expire => self.expire(turn),
                PlumtreeTimer::Confirm(conn) => self.confirm_sync(turn, conn),
                PlumtreeTimer::WatchParent => self.watch_parent(turn),
                PlumtreeTimer::Missed(tag) => self.report_missed(turn, tag),
                PlumtreeTimer::Unprovable => self.missed.report_unprovable(turn),
            }
        }
    }
}

#[cfg(test)]
mod tests;
