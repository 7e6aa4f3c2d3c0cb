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

use std::time::Duration;

use rand::rngs::SmallRng;

use super::Counters;
use super::authenticity::{Author, UnverifiedMessages};
use super::custody::Custody;
use super::delivered::Deliveries;
use super::link::way::NewMessage;
use super::link::{Announcement, Links};
use super::list::MessageList;
use super::missed::MissedMessages;
use super::missing::Missing;
use super::open_batch::OpenBatch;
use super::timers::{ANNOUNCE_INTERVAL, GossipTimers, PlumtreeTimer};
use super::tree::{ParentPing, Tree};
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::limits::Limit;
use crate::proto::base::planted::Flaw;
use crate::proto::base::time::Time;
use crate::proto::base::timers::Timers;
use crate::proto::flow::payloads::Payloads;
use crate::proto::flow::uplink::Uplink;
use crate::proto::flow::{self, LARGE, OpenPaths};
use crate::proto::machine::Conn;
use crate::proto::machine::config::PeerConfig;
use crate::proto::machine::event::Severity;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::id::{MessageIds, message_id};
use crate::proto::message::{Gossip, Tag};

/// Interval at which messages that are too old are dropped.
pub(super) const EXPIRE_INTERVAL: Duration = Duration::from_secs(30);

/// Gossip status of one link, for operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Flow {
    /// Time at which the link came up.
    pub since: Time,
    /// Whether messages are pushed over it. Otherwise they are announced.
    pub pushes: bool,
    /// Whether it leads towards the root of the tree.
    pub parent: bool,
}

/// The gossip part of a peer: it brings each message to all members, at about one copy for each.
///
/// Flooding would send a payload over every link. This type pushes it only over the eager links
/// (`Edge`), which form a spanning tree. The lazy links carry a short announcement (`Have`), with
/// which a neighbour can notice a loss and request the message (`Want`). Recent messages stay in
/// the `MessageList`, which serves those requests and recognises duplicates.
///
/// # Driving it
///
/// `PeerMachine` reports each link with `Links::add` and `link_down`. `peer::tree` chooses the
/// parent, and passes it to `set_parent`, which sends `Graft` to make a link eager and `Prune` to
/// make one lazy. The program's messages enter through `publish_next`, and the neighbours' through
/// `on_gossip`, `on_have` and `on_want`. `tick` has to run at the time of `wake_at`. The
/// measurements of the links belong to `proto::flow`, which each method that needs them gets as an
/// argument.
///
/// A new message is forwarded without waiting for its delivery. It is also queued in `deliveries`,
/// from where `peer::order` gives it to the program once the publisher's earlier messages and
/// writes are here.
///
/// # Example
///
/// A is the oldest member, and so the root. B and C are its children, and D is a child of B:
///
/// ```text
/// A ===== B        ===== eager
/// ‖       ‖        ----- lazy
/// C ----- D
/// ```
///
/// When A publishes a message, it pushes it to B and C, and B pushes it to D. C is the standby of D
/// (`link::standby`), and announces the message to it. Three peers have got three copies.
///
/// Now suppose that B hangs. D gets only C's announcement. It waits three round trips, since the
/// push may still be on its way, and then requests the message from C. D also pings B, and chooses
/// another parent if there is no answer. If B answers but pushes nothing for a while, D makes the
/// link to C eager for some time, so that the next messages arrive without the wait.
///
/// # When pushing is not enough
///
/// A message for a link that is backed up waits in that link's queue. Large payloads and long
/// queues are offered first, and sent only on request (`way`, `offers`). That keeps a slow
/// neighbour from delaying the others. A peer that has missed both the push and the announcement,
/// as in a partition, gets the message from the periodic comparison of lists (`anti_entropy`). The
/// list is bounded in age and size, so a message may be gone by then. The peer reports such
/// messages as missed (`missed`).
#[derive(Debug)]
pub struct Plumtree {
    pub(crate) author: Author,
    pub(super) flaw: Flaw,
    pub(crate) list: MessageList,
    pub(super) unverified: UnverifiedMessages,
    pub(crate) links: Links,
    pub(super) tree: Tree,
    pub(super) missing: Missing,
    /// The time until which the last comparisons have used up their share of the processor.
    pub(super) compared_until: Time,
    pub(super) missed: MissedMessages,
    pub(crate) custody: Custody,
    pub(crate) deliveries: Deliveries,
    pub(super) batch: OpenBatch,
    /// The payloads of the present turn.
    pub(crate) sent: Payloads,
    pub(super) timers: GossipTimers,
    pub(super) counters: Counters,
    /// Whether each copy of a message that is sent or dropped gets a line in the log.
    pub(crate) logs_copies: bool,
}

impl Plumtree {
    pub fn new(config: &PeerConfig) -> Self {
        Self {
            author: Author::new(config),
            flaw: config.flaw(),
            list: MessageList::default(),
            unverified: UnverifiedMessages::default(),
            links: Links::new(config),
            tree: Tree::new(config),
            missing: Missing::default(),
            compared_until: Time::default(),
            missed: MissedMessages::default(),
            custody: Custody::default(),
            deliveries: Deliveries::default(),
            batch: OpenBatch::default(),
            sent: Payloads::default(),
            timers: Timers::default(),
            counters: Counters::default(),
            logs_copies: false,
        }
    }

    /// Starts gossip in this incarnation.
    pub fn start(&mut self, now: Time, incarnation: Incarnation) {
        self.author.start_incarnation(incarnation);
        self.missed.expect_since(now, Duration::ZERO);
        self.deliveries.logged.started = now;
        self.timers.set(PlumtreeTimer::Expire, now + EXPIRE_INTERVAL);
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
        self.deliveries.logged.set_end(now, ended);
    }

    /// The order in which the messages were delivered.
    pub fn deliveries(&self) -> &Deliveries {
        &self.deliveries
    }

    pub fn list(&self) -> &MessageList {
        &self.list
    }

    /// Gossip status of a link. None if there is no such link.
    pub(crate) fn flow(&self, conn: Conn) -> Option<Flow> {
        let link = self.links.get(conn)?;
        Some(Flow {
            since: link.since,
            pushes: link.edge.eager,
            parent: self.tree.parent() == Some(conn),
        })
    }

    /// Time at which the next timer is due.
    pub fn wake_at(&self) -> Option<Time> {
        self.timers.next().into_iter().chain(self.batch.due()).min()
    }

    pub(crate) fn link_down(&mut self, conn: Conn) {
        self.links.remove(conn);
        self.missing.link_down(conn);
        self.timers.cancel(&PlumtreeTimer::Confirm(conn));
        self.timers.cancel(&PlumtreeTimer::Compare(conn));
        self.tree.link_down(conn);
    }

    /// Sets the link to the parent in the tree along which messages are pushed, if there is one.
    /// `root` is set if this peer is the oldest member. Sends `Graft` or `Prune` on the affected
    /// links, to start or stop their pushes.
    pub(crate) fn set_parent(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut flow::Flow,
        parent: Option<Conn>,
        root: bool,
    ) {
        // This peer and its neighbours do not know what each has missed since the former parent
        // fell silent. Announcements show that, so the queued ones leave at once.
        if parent != self.tree.parent() {
            self.links.announce_now(turn.now, &mut self.timers);
        }

        self.tree.set_parent(turn.now, &mut self.links, parent, root);
        self.update_edges(turn, flow);
    }

    /// Requests pushes and streams over the links that should carry them, and ends the others.
    pub(super) fn update_edges(&mut self, turn: &mut PeerTurn<'_>, flow: &mut flow::Flow) {
        self.tree.update_edges(turn, &mut self.links, &mut self.timers, &mut self.counters);

        // Links of the tree that lead to another region carry large payloads without offers.
        self.links.update_streams(turn, flow, &self.tree);
    }

    /// Records whether messages are pushed over a link (`eager`) or only announced, as the other
    /// side has requested.
    pub(crate) fn set_eager(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut flow::Flow,
        conn: Conn,
        eager: bool,
    ) {
        let Some(link) = self.links.get_mut(conn) else { return };
        link.edge.eager = eager;
        if eager {
            // A graft suggests that the other side has lost its parent and missed messages.
            // Send the queued announcements now.
            self.links.announce_now(turn.now, &mut self.timers);
        }
        self.links.update_streams(turn, flow, &self.tree);
    }

    /// The links over which messages are pushed, and all links. Connections opened only for
    /// anti-entropy are left out.
    pub(crate) fn paths(&self, now: Time, uplink: &Uplink) -> OpenPaths {
        let eager = self.links.neighbours().filter(|link| {
            let has_room = !uplink.is_congested(link.conn) && !uplink.is_backed_up(now, link.conn);
            self.tree.includes(link) && has_room
        });
        OpenPaths {
            eager: eager.map(|link| link.conn).collect(),
            all: self.links.neighbours().map(|link| link.conn).collect(),
        }
    }

    /// Whether this peer pushes messages over a link. The other side then normally does so too.
    pub(crate) fn is_on_tree(&self, conn: Conn) -> bool {
        self.links.get(conn).is_some_and(|link| self.tree.includes(link))
    }

    /// Whether messages wait to be pushed.
    pub(crate) fn is_gathering(&self) -> bool {
        self.links.iter().any(|link| !link.gathered.is_empty())
    }

    /// Reports the messages that the list has dropped to make room for a new one.
    pub(super) fn report_dropped(&mut self, turn: &mut PeerTurn<'_>) {
        turn.over_limit_times(Limit::Messages, None, self.list.take_dropped());
        self.author.report_unfetched(turn, &self.list, &self.links);
    }

    /// Passes a new message on to the neighbours. It has arrived over the link `from`, or is this
    /// peer's own. This function sends it over the links that get it at once. `choose_links` queues
    /// it, or an announcement of it, for the others.
    pub(super) fn pass_on(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut flow::Flow,
        from: Option<Conn>,
        gossip: Gossip,
        position: u64,
    ) {
        // A full list may have evicted the message at once. It can still be pushed, so it gets an
        // index and a tag that name no origin.
        let entry = self.list.entry(position);
        let origin = entry.map_or(usize::MAX, |entry| entry.origin_index());
        let tag = entry.map_or(Tag::default(), |entry| entry.origin.tag);

        // Small messages that were fetched in bulk are passed on in bulk too.
        let bytes = gossip.payload.len();
        let source = from.and_then(|conn| flow.downlink.link(conn));
        let message = NewMessage {
            from,
            origin: entry.map(|entry| entry.origin),
            tag,
            announcement: Announcement { origin, number: gossip.number, position },
            published: entry.map_or(turn.now, |entry| entry.published_by_age()),
            bytes,
            is_batch: gossip.batch.is_some(),
            count: gossip.count(),
            is_of_bulk: bytes < LARGE && source.is_some_and(|link| link.is_bulk(&tag)),
        };
        if message.is_batch && self.links.neighbours().any(|link| !link.takes_batches) {
            self.timers.set_if_unset(PlumtreeTimer::Withheld(tag), turn.now + ANNOUNCE_INTERVAL);
        }
        let parent = self.tree.parent();
        let push =
            self.links.choose_links(turn, &mut flow.uplink, &mut self.timers, parent, &message);

        // Only tests turn this deliberate bug on, to show that their checks find a second copy.
        if self.flaw == Flaw::ForwardTwice {
            self.send(turn, push.clone(), position, gossip.clone());
        }
        self.send(turn, push, position, gossip);
    }

    /// Sends the held message at a log position over these links.
    pub(super) fn send(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conns: Vec<Conn>,
        position: u64,
        gossip: Gossip,
    ) {
        if conns.is_empty() {
            return;
        }

        if self.logs_copies {
            for link in conns.iter().filter_map(|conn| self.links.get(*conn)) {
                log_copy(turn, "gossip forwarded", &gossip, ("to", link.peer));
            }
        }

        self.counters.payloads_sent += conns.len() as u64 * gossip.count();
        let past = self.deliveries.past_of(&self.list, position);
        self.sent.send_gossip(turn, conns, gossip, past);
    }

    /// Pushes the messages that have waited for others to share their write.
    fn push_gathered(&mut self, turn: &mut PeerTurn<'_>) {
        let gathered =
            self.links.iter_mut().map(|link| (link.conn, std::mem::take(&mut link.gathered)));
        for (conn, positions) in gathered.collect::<Vec<_>>() {
            for position in positions {
                // Skip messages that were dropped meanwhile, and those that the other side has
                // received by now.
                let Some(entry) = self.list.entry(position) else { continue };
                let Some(link) = self.links.get_mut(conn) else { continue };
                if link.known.get(position) {
                    continue;
                }

                link.mark_sent(position);
                self.send(turn, vec![conn], position, entry.outgoing(turn.now));
            }
        }
    }

    /// Drops all that is too old: messages, the
    /// [placeholders](crate::proto::gossip::index::PLACEHOLDER) of refused ones, and what the links
    /// remember about them. It runs every `EXPIRE_INTERVAL`.
    fn expire(&mut self, turn: &mut PeerTurn<'_>, flow: &flow::Flow) {
        self.list.expire(turn.now);
        self.trim_history(turn, flow);
        for id in self.unverified.expire_refused(turn.now) {
            self.list.remove_placeholder(&id);
        }
        self.unverified.trim(turn, &mut self.list);
        self.author.report_unfetched(turn, &self.list, &self.links);

        self.links.forget_before(self.list.first_position());
        self.missed.forget_old(turn.now, &self.list);
        self.timers.set(PlumtreeTimer::Expire, turn.now + EXPIRE_INTERVAL);
    }

    fn report_missed(&mut self, turn: &mut PeerTurn<'_>, flow: &flow::Flow, tag: Tag) {
        let requested = self.missing.lowest_expected(turn.now, flow, &tag, self.list.seen(&tag));
        if let Some(again) = self.missed.report(turn, &self.list, tag, requested) {
            self.timers.set(PlumtreeTimer::Missed(tag), again);
        }
    }

    /// Runs all timers that are due. Returns a ping to the parent whose time is over, so that the
    /// caller can check whether the parent hangs.
    pub(crate) fn tick(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut flow::Flow,
        rng: &mut SmallRng,
    ) -> Option<ParentPing> {
        // The origins with missing messages are collected, so that their requests can share frames.
        let mut missing = Vec::new();
        let mut ping = None;
        while let Some((due, timer)) = self.timers.due(turn.now) {
            match timer {
                PlumtreeTimer::Announce => {
                    self.links.send_announcements(turn, &self.list, &mut self.counters, rng)
                }
                PlumtreeTimer::Standby => {
                    self.links.send_early_announcements(turn, &self.list, &mut self.counters)
                }
                PlumtreeTimer::Request(tag) => missing.push(tag),
                PlumtreeTimer::Backlogs => self.review_backlogs(turn.now, flow),
                PlumtreeTimer::EndGraft => self.update_edges(turn, flow),
                PlumtreeTimer::Push => self.push_gathered(turn),
                PlumtreeTimer::Expire => self.expire(turn, flow),
                PlumtreeTimer::Confirm(conn) => self.confirm_sync(turn, &flow.uplink, conn),
                PlumtreeTimer::Compare(conn) => self.begin_sync(turn, conn, false),
                PlumtreeTimer::ParentAnswer => {
                    ping = self.tree.end_ping(turn.now, due, &mut self.timers)
                }
                PlumtreeTimer::Missed(tag) => self.report_missed(turn, flow, tag),
                PlumtreeTimer::Withheld(tag) => self.links.report_batches(turn, &self.list, &tag),
                PlumtreeTimer::Unprovable => self.missed.report_unprovable(turn),
            }
        }

        if !missing.is_empty() {
            self.request_missing(turn, flow, missing);
        }
        ping
    }
}

/// Logs a copy that crosses the link to a neighbour, which is named under `key`. Each message of a
/// batch gets its own line.
pub(super) fn log_copy(
    turn: &mut PeerTurn<'_>,
    what: &'static str,
    gossip: &Gossip,
    (key, neighbour): (&'static str, Addr),
) {
    let ids = MessageIds::of(gossip, message_id(gossip));
    for (payload, number) in gossip.messages().iter().zip(gossip.number..) {
        let keys = vec![
            ("id", ids.id(number, payload).to_string()),
            (key, neighbour.to_string()),
            ("origin", gossip.origin.to_string()),
            ("number", number.to_string()),
        ];
        turn.note(Severity::Debug, what, keys);
    }
}

#[cfg(test)]
mod tests;
