//! Connects gossip and the store with their links, and drives the flow control that they share
//! (docs/design/slow-links.md).

use std::time::Duration;

use super::PeerMachine;
use super::connections::Session;
use super::copy_waits;
use super::pings::ping;
use crate::proto::base::address::Addr;
use crate::proto::base::round_trip::RoundTrip;
use crate::proto::base::time::Time;
use crate::proto::base::timers::earliest;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::flow::outflow::Traffic;
use crate::proto::flow::scheduler::NextOffer;
use crate::proto::flow::{LONG_FRAME, OpenPaths, SILENCE};
use crate::proto::gossip::anti_entropy::ReceivedDigest;
use crate::proto::kv::message::ReplicaMessage;
use crate::proto::machine::{Conn, Remote};
use crate::proto::message::progress::Progress;
use crate::proto::message::signal::{Exchange, Signal};
use crate::proto::message::{AntiEntropy, Breach, Broadcast, Gossip, StoreSync};

/// The data that a neighbour still has to get, for operators.
#[cfg_attr(not(feature = "http"), allow(dead_code))]
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backlog {
    /// How new payloads go to it: `pushed` without a request, `offered` and sent once it accepts,
    /// or only `announced`, so that it can request them.
    pub mode: &'static str,
    pub messages: usize,
    pub writes: u64,
    /// Bytes of those messages, and of all payloads that are on their way.
    pub bytes: usize,
}

impl PeerMachine {
    /// The data that the neighbour `peer` still has to get over the link `conn`, for operators.
    #[cfg_attr(not(feature = "http"), allow(dead_code))]
    pub(crate) fn backlog_of(&self, now: Time, peer: &Addr, conn: Conn) -> Backlog {
        let owed = self.gossip.links.backlog_of(&self.gossip.list, &self.flow.uplink, conn);
        let store = self.replica.store();
        let writes = match self.copies.at(peer) {
            Some(theirs) => store.count_unseen(store.context(), theirs, |_| true),
            None => 0,
        };

        // An eager link belongs to the tree, and normally gets pushes. It gets offers while too
        // much is under way on it, or while its neighbour lacks earlier writes.
        let is_eager = self.gossip.flow(conn).is_some_and(|flow| flow.pushes || flow.parent);
        let is_catching_up = is_eager && writes > 0 && self.replica.feeds.needs_offers(conn);
        let mode = if self.flow.uplink.is_backed_up(now, conn) || is_catching_up {
            "offered"
        } else if is_eager {
            "pushed"
        } else {
            "announced"
        };

        Backlog { mode, messages: owed.count, writes, bytes: owed.bytes }
    }

    /// The links over which writes can be pushed now, and all links.
    pub(super) fn paths(&self) -> OpenPaths {
        self.gossip.paths(self.cx.now(), &self.flow.uplink)
    }

    /// The longest round trip to a neighbour, without waits in queues.
    pub fn longest_distance(&self) -> Option<Duration> {
        self.cx.neighbours.values().filter_map(|neighbour| neighbour.round_trip()).max()
    }

    /// Whether no other member could want this peer's messages.
    pub(super) fn is_only_member(&self) -> bool {
        let members = &self.cx.members;
        let has_others =
            members.size() > 1 || members.members().any(|(peer, _)| *peer != self.cx.me());
        if has_others {
            return false;
        }

        // With seeds, the others are unknown until the member list has arrived.
        !self.has_seeds() || self.has_member_list()
    }

    /// Handles a neighbour's signal, which controls the flow of payloads over its link. Gossip gets
    /// each signal, and this function passes on what the other parts need of it.
    pub(super) fn signal_received(&mut self, link: Remote, signal: Signal) -> Result<(), Breach> {
        let conn = link.conn;
        match signal {
            // The neighbour's next pong may have waited behind payloads, and so shows no distance.
            Signal::Busy => self.pings.mark_busy(conn),
            // The neighbour has found that the round trip of the link has changed.
            Signal::RoundTrip(least) => {
                let least = least.min(self.cx.config.detection.suspect_timeout);
                self.update_round_trip(link, |measured| measured.set(least));

                // A quicker answer to this ping corrects the value.
                ping(&mut self.cx, vec![conn]);
            }
            Signal::Receipt(..) => self.note_transfer_progress(conn, copy_waits::Progress::Taken),
            Signal::Stream(false) => self.replica.feeds.end_stream(conn),
            _ => {}
        }

        // The signal may be an `Offer` of messages, which this peer can accept or defer. Gossip
        // defers it if too many messages wait for their delivery here, so it first gets their
        // present state.
        self.share_undelivered();
        self.gossip.on_signal(&mut self.cx.turn(), &mut self.flow, conn, signal)?;

        // Only a neighbour that sends payloads needs this peer's limit, and it sends signals too.
        if self.flow.downlink.has_news_of_limit(self.cx.now(), conn) {
            self.report_limit(conn);
        }
        Ok(())
    }

    /// Tells a neighbour whether this peer's own link limits it.
    fn report_limit(&mut self, conn: Conn) {
        let report = self.flow.downlink.report_limit(self.cx.now(), conn);
        self.cx.turn().send(conn, report);
    }

    /// Passes gossip the messages that wait for their delivery, so that it keeps them and slows
    /// their senders.
    pub(super) fn share_undelivered(&mut self) {
        let undelivered = self.order.undelivered(&self.cx, &self.gossip, &self.flow);
        self.gossip.set_undelivered(self.cx.now(), undelivered);
    }

    /// Handles the answer to a ping, which has taken this long.
    pub(super) fn round_trip_measured(&mut self, link: Remote, took: Duration) {
        let now = self.cx.now();
        let is_quiet = self.pings.is_quiet(now, link.conn, took);
        let is_prompt_rival = self.flow.downlink.ping_answered(now, link.conn, took);
        if is_prompt_rival {
            self.replica.rival_answered(&mut self.cx.turn(), link.conn);
        }

        // If the link's round trip has become longer, the neighbour is sent the new value. The
        // neighbour may never be quiet enough to find that out itself.
        let risen = self.update_round_trip(link, |measured| measured.add(now, took, is_quiet));
        if let Some(Some(least)) = risen {
            self.cx.turn().send(link.conn, Signal::RoundTrip(least));
        }

        self.pings.round_trip_measured(&mut self.cx, link);
    }

    /// Changes the estimate of a link's round trip, and passes it to all parts that use it. Returns
    /// the result of `change`, or None if the neighbour is gone or there is no estimate.
    fn update_round_trip<T>(
        &mut self,
        link: Remote,
        change: impl FnOnce(&mut RoundTrip) -> T,
    ) -> Option<T> {
        let cx = &mut self.cx;
        let mut estimate = cx.neighbours.get(&link.addr)?.measured;
        let result = change(&mut estimate);
        let least = estimate.least()?;

        self.flow.set_round_trip(link.conn, estimate);
        self.tree.set_round_trip(cx, link, least);
        cx.limits.set_round_trip(cx.now(), link.addr, least);
        self.overlay.set_round_trip(cx, link.addr, estimate);
        Some(result)
    }

    /// Handles a neighbour's message of Plumtree: a published message, the announcement of or
    /// request for one, or a change of the tree.
    pub(super) fn broadcast_received(
        &mut self,
        link: Remote,
        message: Broadcast,
    ) -> Result<(), Breach> {
        let conn = link.conn;
        let cx = &mut self.cx;
        match message {
            // In this form a message has an empty past: it waits for no writes.
            Broadcast::Gossip(gossip) => {
                return self.gossip_received(conn, gossip, Some(VersionVector::new()));
            }
            Broadcast::Have(have) => {
                return self.gossip.on_have(&mut cx.turn(), &self.flow, conn, have);
            }
            Broadcast::Want(want) => {
                return self.gossip.on_want(&mut cx.turn(), &self.flow.uplink, conn, &want);
            }
            Broadcast::Prune => self.gossip.set_eager(&mut cx.turn(), &mut self.flow, conn, false),
            Broadcast::Graft => self.gossip.set_eager(&mut cx.turn(), &mut self.flow, conn, true),
            Broadcast::Distance(micros) => self.tree.distance_announced(cx, link, micros),
        }
        Ok(())
    }

    /// Passes a published message that has arrived to gossip. `past` has the writes that its
    /// delivery waits for. None marks an unordered message, which waits for nothing.
    pub(super) fn gossip_received(
        &mut self,
        conn: Conn,
        gossip: Gossip,
        past: Option<VersionVector>,
    ) -> Result<(), Breach> {
        let cx = &mut self.cx;
        let origin = gossip.origin;
        let incarnation = gossip.life;
        let (mut turn, members) = cx.turn_with_members();
        self.gossip.on_gossip(&mut turn, &mut self.flow, conn, gossip, past, &members)?;

        // The time in the message shows whether its origin's clock is wrong. Record only clocks
        // that are ahead. A clock that seems behind may just be a delayed message. Handshakes
        // detect slow clocks instead.
        let ahead_micros = self.gossip.list().ahead(&origin, incarnation);
        if ahead_micros > 0 && cx.members.alive(&origin).is_some() {
            // The message list compares with `cx.now()`, which never goes back. The wall clock
            // differs from that by `cx.ahead()`, for example after it was set back.
            let ahead_of_wall_millis = ahead_micros.saturating_sub(cx.ahead()) / 1_000;
            let (mut turn, clocks) = cx.turn_with_clocks();
            clocks.observe_message(&mut turn, origin, ahead_of_wall_millis);
        }
        Ok(())
    }

    /// Handles a step of anti-entropy, in which two peers compare their message lists.
    pub(super) fn sync_received(&mut self, conn: Conn, message: AntiEntropy) -> Result<(), Breach> {
        let cx = &mut self.cx;
        match message {
            AntiEntropy::Digest { round, count, digest, fresh } => {
                let theirs = ReceivedDigest { round, count, digest, fresh };
                let (mut turn, rng) = cx.turn_with_rng();
                self.gossip.on_sync_digest(&mut turn, conn, rng, theirs)
            }
            AntiEntropy::Matched(to) => {
                self.gossip.on_sync_matched(&mut cx.turn(), conn, to);
                Ok(())
            }
            AntiEntropy::Ranges(ranges) => {
                self.gossip.on_sync_ranges(&mut cx.turn(), &self.flow.uplink, conn, &ranges)
            }
        }
    }

    /// Passes a neighbour's message to the replica. Flow control and the other parts first note
    /// what it shows. An [`Exchange`] is about an offer of writes, which are sent only if the
    /// receiver accepts.
    pub(super) fn store_received(
        &mut self,
        link: Remote,
        message: ReplicaMessage,
    ) -> Result<(), Breach> {
        let conn = link.conn;
        match &message {
            ReplicaMessage::Exchange(Exchange::Decline(_)) => {
                self.flow.uplink.end_offer(self.cx.now(), conn)
            }
            ReplicaMessage::Exchange(Exchange::Offer(_)) => {
                self.replica.sources.supplier(conn).patience = self.patience_with(link);
                self.replica.sources.supplier(conn).is_on_tree = self.gossip.is_on_tree(conn);
            }
            // The neighbour announces the writes on its disk: all of them, or those that are new.
            ReplicaMessage::Sync(StoreSync::Context { context, .. }) if context.is_sane() => {
                self.writes_announced(link, context, true);
            }
            ReplicaMessage::Progress(Progress::Raised(raised)) if raised.is_sane() => {
                self.writes_announced(link, raised, false);
            }
            _ => {}
        }

        let wants_part = matches!(message, ReplicaMessage::Sync(StoreSync::SnapshotAsk { .. }));
        let paths = self.paths();
        self.replica.on_message(&mut self.cx.turn(), &mut self.flow, conn, message, &paths)?;

        // The request for a part of a snapshot arrives just before the receipt for the last one. A
        // part that left now would keep the window full, and the owed messages would never get
        // room.
        if wants_part && !self.gossip.links.is_owing(conn) {
            self.replica.hasten_part(&mut self.cx.turn(), conn);
        }
        Ok(())
    }

    /// How long the replica declines a neighbour's writes in favour of a better source.
    fn patience_with(&self, Remote { conn, addr: peer }: Remote) -> Option<Duration> {
        // A new replica that knows no rates yet could fetch a whole snapshot from a slow member.
        let is_unmeasured = self.flow.downlink.link(conn)?.rate.is_none();
        let is_avoided = self.cx.is_starting && self.cx.is_slow(&peer) && is_unmeasured;
        self.gossip.links.patience(&self.flow, conn).or(is_avoided.then_some(SILENCE))
    }

    /// Ends a turn: counts the payloads that it has sent, and uses the room that is left on the
    /// uplink. `was_small_message` is set if the turn's input was a small published message.
    pub(super) fn control_flow(&mut self, was_small_message: bool) {
        // Each link that has carried payloads gets a mark, which the neighbour answers with a
        // receipt. Until that receipt the payloads count as under way, and take room.
        let uplink = &mut self.flow.uplink;
        let turn = &mut self.cx.turn();
        uplink.count(turn.now, &mut self.gossip.sent);
        uplink.count(turn.now, &mut self.replica.disk.sent);
        uplink.send_marks(turn);

        // A peer is leaving only after its hand-over, which passes its data on, has ended.
        if self.cx.own.is_leaving() {
            return;
        }

        // Small messages come by the thousand. So offering them to neighbours is left to a turn of
        // its own, for which the timer is set to now.
        if was_small_message && self.gossip.links.owes_any() {
            return self.next_offer.set_earlier(self.cx.now());
        }

        // Links whose round trip is being measured hold their payloads back. The next attempt is
        // when such a pause ends, or the uplink may have room again.
        let pause_end = self.pings.measure(&mut self.cx, &mut self.flow);
        let next_room = self.use_uplink();
        if let Some(at) = earliest([pause_end, next_room]) {
            self.next_offer.set_earlier(at);
        }
    }

    /// Uses the free room on this peer's uplink for the messages and writes that it owes to
    /// neighbours. Returns when there may be room again.
    fn use_uplink(&mut self) -> Option<Time> {
        let turn = &mut self.cx.turn();
        let flow = &mut self.flow;
        let gossip = &mut self.gossip;
        let replica = &mut self.replica;

        // These payloads are sent without asking. Writes go so over links to distant neighbours,
        // which would otherwise idle for a round trip after each part. Owed messages go so unless
        // they need an offer, as when they are large or the neighbour has a backlog.
        replica.feed_streams(turn, &mut flow.uplink);
        gossip.push_owed(turn, &mut flow.uplink);

        // The others are first offered, and sent if the neighbour accepts. The uplink chooses the
        // link for each offer, and alternates between messages and writes.
        loop {
            let owing_messages = gossip.links.candidates(&gossip.list, &flow.uplink);
            let owing = owing_messages.chain(replica.feeds.owing_links());
            match flow.next_offer(turn.now, owing) {
                NextOffer::Now { class: Traffic::Messages, conn } => {
                    gossip.make_offer(turn, &mut flow.uplink, conn)
                }
                NextOffer::Now { class: Traffic::Writes, conn } => {
                    replica.make_offer(turn, &mut flow.uplink, conn)
                }
                NextOffer::Wait(at) => return at,
            }
        }
    }

    /// Handles the arrival of a part of a message. It shows that the sender is alive.
    pub(super) fn part_arrived(&mut self, conn: Conn, bytes: usize) {
        let now = self.cx.now();
        match self.cx.connections.get(conn) {
            Some(Session::Neighbour(peer)) => {
                self.overlay.mark_received(&mut self.cx, &peer);
                self.silence.reset(now);
                self.flow.downlink.part_arrived(now, conn, bytes);
                self.replica.arriving(now, conn, bytes);

                // A ping shows the sender that this peer lives, and the report that it receives.
                if self.pings.part_arrived(&mut self.cx, conn) {
                    self.report_limit(conn);

                    // The answers of the others show whether the frame fills this peer's own link.
                    if bytes >= LONG_FRAME {
                        let others = self.cx.links().into_iter().filter(|other| *other != conn);
                        ping(&mut self.cx, others.collect());
                    }
                }
            }
            Some(Session::Seed(seed)) => self.mark_seed_reachable(seed),
            _ => {}
        }
    }
}
