//! Runs a turn of the peer: its input, the timers that are due, and the work that either may have
//! made possible.

use std::net::SocketAddr;
use std::time::Duration;

use super::connections::Session;
use super::copy_waits::CopyWaits;
use super::hand_over::HandOver;
use super::leave_hand_over::LeaveHandOver;
use super::membership::authority::Authority;
use super::membership::list_exchange::ListExchange;
use super::order::DeliveryOrder;
use super::overlay::neighbours::Neighbour;
use super::pings::ping;
use super::sync_rounds::Round;
use super::{PeerMachine, lag};
use crate::proto::base::time::{Time, offset_words};
use crate::proto::base::timers::earliest;
use crate::proto::flow::LARGE;
use crate::proto::kv::request::StoreChange;
use crate::proto::machine::commands::{PeerCommand, ToHost};
use crate::proto::machine::event::Severity;
use crate::proto::machine::interface::{EffectOf, Input, StateMachine};
use crate::proto::message::Envelope;

/// Minimum correction of the wall clock, in microseconds, after which neighbours and seeds are sent
/// the new time. They may have logged a warning about this clock.
const MIN_CLOCK_CORRECTION: u64 = 1_000_000;
/// A timer that fires this late means that the process was asleep: suspended or starved of CPU.
const ASLEEP: Duration = Duration::from_millis(1_000);
/// Duration of a sleep after which this peer closes its links. The age in buffered messages would
/// be wrong, and the other sides closed the links long ago.
const STALE_LINKS: Duration = Duration::from_secs(600);

/// The parts that have timers. Timers due at the same time fire in this order.
#[derive(Clone, Copy, Debug)]
enum Part {
    Authority,
    Tree,
    Overlay,
    OwnMessages,
    Pings,
    Silence,
    Detector,
    SyncRounds,
    Inspector,
    Order,
    Calls,
    Claims,
    Connections,
    Data,
    Needs,
    CopyWaits,
    HandOver,
    LeaveHandOver,
    Tags,
    Flow,
    Lag,
}

impl PeerMachine {
    /// Runs one turn: handles an input, then all timers that are due, and then the work that either
    /// may have made possible.
    fn run_turn(&mut self, input: Input<PeerCommand>) {
        let now = self.cx.now();

        // A lock may be won or released in this turn, so the claims need the state of the replica.
        self.claims.follow_replica(&mut self.replica, self.data.is_synced());

        // An overdue timer shows how long this process has had to wait for a processor.
        let late = match self.next_due {
            Some(due) if self.cx.own.has_started() => now.since(due),
            _ => Duration::ZERO,
        };
        self.cx.own_delay.add(now, late);

        // After a suspension, queued messages are stale and silence proves nothing. So handle the
        // wake-up before the input.
        if late > ASLEEP {
            self.step(|peer| peer.wake_up(late));
        }

        // Messages come by the thousand, so their turns run timers only if one was due before. A
        // timer that such a message sets to now gets a turn of its own.
        let is_publishing = is_publish_command(&input);
        let gossip_bytes = received_gossip_bytes(&input);
        let is_message = is_publishing || gossip_bytes.is_some();
        let is_small_message = gossip_bytes.is_some_and(|bytes| bytes < LARGE);
        let runs_timers = !is_message || self.next_due.is_some_and(|due| due <= now);

        self.step(|peer| peer.input(input));

        // Messages that are published in a row share a batch. The hand-over of a stop counts only
        // the messages that gossip holds, so none may wait then.
        let is_batch_due = self.gossip.batch_due().is_some_and(|due| due <= now);
        if (is_batch_due && !is_publishing) || self.cx.own.is_stopping() {
            self.step(Self::send_batch);
        }

        while runs_timers
            && let Some((due, part)) = self.next_timer()
            && due <= now
        {
            self.step(|peer| peer.wake(part));
        }

        self.finish_turn(is_small_message);
    }

    /// Does the work that any input or timer may have made possible. Each step needs what the one
    /// before may have done in this turn.
    fn finish_turn(&mut self, was_small_message: bool) {
        // Gossip and the store apply what is due.
        self.step(Self::tick);

        // Deliveries to the program, and store requests under a lock, may have waited for that
        // data.
        self.step(|peer| peer.with_order(DeliveryOrder::end_turn));
        self.step(Self::serve_waiting_holders);

        // All writes of this turn are made by now.
        self.step(Self::push_own_writes);

        // The replica may be synced now. Without seeds that can also complete the member list,
        // which a starting peer needs before it checks whether it has all tags.
        self.step(Self::check_data);
        self.step(Self::check_tags);

        // The neighbours are sent the resulting state.
        self.step(Self::tick_custody);

        // The room on the links is shared last, when all payloads are known. If this turn's input
        // was a small published message, that may be put off, because such messages come by the
        // thousand.
        self.control_flow(was_small_message);

        if cfg!(debug_assertions) {
            self.assert_invariants();
        }
    }

    /// Asserts what has to hold between the parts at the end of a turn.
    fn assert_invariants(&self) {
        let cx = &self.cx;
        debug_assert!(cx.neighbours.len() <= cx.config.topology.max_links, "too many links");
        debug_assert_eq!(self.authority.seeds().is_some(), cx.config.network.has_seeds());
        debug_assert!(
            self.flow.uplink.congested().iter().all(|conn| self.gossip.flow(*conn).is_some()),
            "a link that has ended counts as congested"
        );
        debug_assert!(!cx.neighbours.contains_key(&cx.me()), "a peer is its own neighbour");
        debug_assert!(
            self.hand_over.is_none() || cx.own.is_stopping(),
            "a hand-over without a stop"
        );
        debug_assert!(
            !(self.data.is_synced() && self.replica.is_on_hold()),
            "a synced replica does not serve"
        );

        // The end of a leave closes all connections at once.
        if cx.own.is_leaving() {
            return;
        }
        for (peer, Neighbour { conn, .. }) in cx.neighbours.iter() {
            debug_assert_eq!(cx.connections.get(*conn), Some(Session::Neighbour(*peer)));
            debug_assert!(
                self.gossip.flow(*conn).is_some(),
                "gossip does not know the link to {peer}"
            );
        }
    }

    /// Handles one input or timer, and then delivers the events that follow from it. Messages that
    /// gossip has accepted meanwhile go to the order of deliveries before each event.
    fn step(&mut self, act: impl FnOnce(&mut Self)) {
        act(self);
        self.order_arrivals();
        while let Some(event) = self.cx.next_event() {
            self.react(event);
            self.order_arrivals();
        }
    }

    /// The time of the earliest timer of all parts, and the part that has set it.
    fn next_timer(&self) -> Option<(Time, Part)> {
        let timers = [
            (self.authority.wake_at(), Part::Authority),
            (self.tree.wake_at(), Part::Tree),
            (self.overlay.wake_at(), Part::Overlay),
            (self.own_messages.wake_at(), Part::OwnMessages),
            (self.pings.wake_at(), Part::Pings),
            (self.silence.wake_at(), Part::Silence),
            (self.detector.wake_at(), Part::Detector),
            (self.sync_rounds.wake_at(), Part::SyncRounds),
            (self.inspector.wake_at(), Part::Inspector),
            (self.order.wake_at(), Part::Order),
            (self.calls.wake_at(), Part::Calls),
            (self.claims.wake_at(), Part::Claims),
            (self.cx.connections.wake_at(), Part::Connections),
            (self.data.wake_at(), Part::Data),
            (self.needs.wake_at(), Part::Needs),
            (self.copy_waits.wake_at(), Part::CopyWaits),
            (self.hand_over.as_ref().and_then(HandOver::wake_at), Part::HandOver),
            (self.leave_hand_over.as_ref().and_then(LeaveHandOver::wake_at), Part::LeaveHandOver),
            (self.tags.wake_at(), Part::Tags),
            (self.next_offer.next(), Part::Flow),
            (self.lag.wake_at(), Part::Lag),
        ];

        // Of timers due at the same time, `min_by_key` returns the first in the list.
        let pending = timers.into_iter().filter_map(|(at, part)| Some((at?, part)));
        pending.min_by_key(|(at, _)| *at)
    }

    /// Makes a part handle its timer, which is due.
    fn wake(&mut self, part: Part) {
        let cx = &mut self.cx;
        match part {
            Part::Authority => self.authority.wake(cx),
            Part::Tree => self.tree.wake(cx, &mut self.gossip, &mut self.flow),
            Part::Overlay => self.overlay.wake(cx, &self.detector),
            Part::OwnMessages => self.own_messages.wake(cx, &mut self.gossip, &mut self.flow),
            Part::Pings => self.ping_round(),
            Part::Silence => self.silence.wake(cx, &self.authority),
            Part::Detector => self.detector.wake(cx),
            Part::SyncRounds => {
                self.start_sync_round();
            }
            Part::Inspector => self.inspector.wake(cx),
            Part::Order => {
                self.with_order(DeliveryOrder::wake);
                self.share_undelivered();
            }
            Part::Calls => self.calls.wake(cx),
            Part::Claims => self.claims.wake(cx),
            Part::Connections => self.close_overdue_sessions(),
            Part::Data => {
                self.data.wake();
                // This may end the wait of a starting replica's clients. It runs before the
                // replica's timers, so a request whose own time limit ends in this turn is still
                // served.
                self.check_data();
            }
            Part::Needs => {
                self.needs.wake(cx.now());
                self.meet_needs();
            }
            Part::CopyWaits => self.with_copy_waits(CopyWaits::wake),
            Part::HandOver => _ = self.with_hand_over(HandOver::wake),
            Part::LeaveHandOver => {
                if let Some(leave) = &mut self.leave_hand_over {
                    leave.wake(cx, &self.states);
                }
            }
            // Each turn ends with the offers that are due, so this timer only has to cause a turn.
            Part::Flow => self.next_offer.cancel(),
            Part::Tags => self.tags.wake(&mut self.cx),
            Part::Lag => self.sample_lag(),
        }
    }

    /// Closes the connections for a single purpose that have lasted too long.
    fn close_overdue_sessions(&mut self) {
        let now = self.cx.now();
        for conn in self.cx.connections.wake(now) {
            self.cx.turn().timed_out("end of a session");
            self.close_on_purpose(conn);
        }
    }

    /// Measures whether this peer is slow. A report that is due goes to the seeds and the
    /// neighbours.
    fn sample_lag(&mut self) {
        let cx = &mut self.cx;
        if let Some(report) = self.lag.wake(cx, &self.gossip, &self.replica, &self.copies) {
            let seeds = cx.connections.matching(|session| matches!(session, Session::Seed(_)));
            cx.turn().send_many(seeds, Envelope::Slow(Box::new(report)));
            lag::spread(cx, None, report);
        }

        // A peer that lags while most do not requests offers, so that its links carry fewer copies.
        let lags_alone = cx.lags_alone();
        self.gossip.set_lagging(&mut cx.turn(), &mut self.flow.downlink, lags_alone);
    }

    /// Runs all work that is due once in a ping interval. It shares one timer, so that an idle peer
    /// rarely wakes up.
    fn ping_round(&mut self) {
        let cx = &mut self.cx;

        // Each part checks for what is overdue: a neighbour's message, a receipt for payloads, or a
        // neighbour's registration with the seeds.
        self.detector.watch_silent_neighbours(cx);
        self.flow.uplink.repeat_marks(&mut cx.turn());
        self.silence.check(cx, &self.authority);
        self.overlay.unlink_unregistered(cx);
        self.authority.ping_round(cx, &mut self.detector);

        self.pings.wake(cx, self.flow.is_busy(cx.now()));

        // In the default overlay, the scale-free one with random links, a round of anti-entropy
        // that is nearly due runs now, which saves a wake-up. In hub and full overlays it waits for
        // its own timer. Those overlays save messages, so they also leave out the probe of a random
        // member.
        if cx.is_scale_free() {
            self.sync_rounds.run_with_pings(cx);
            self.detector.probe_random_member(cx);
        }
        self.detector.probe_random_suspect(cx);
        // The seeds may have lost the records of some members. No vote would remove those if they
        // die.
        if let Some(seeds) = self.authority.seeds() {
            self.detector.probe_forgotten(cx, seeds.forgotten());
        }
    }

    /// Starts a round of anti-entropy for messages, store, tags and members. Returns the number of
    /// partners.
    pub(super) fn start_sync_round(&mut self) -> usize {
        let cx = &mut self.cx;
        let Round { links, partner_count } =
            self.sync_rounds.start_round(cx, &self.detector, &mut self.gossip, &mut self.flow);

        // The round has begun to compare messages. The other data is compared over the same links.
        for conn in &links {
            self.replica.begin_sync(&mut cx.turn(), *conn);
        }
        self.replica.send_digest(&mut cx.turn(), &links);
        self.tags.compare(cx, links.clone());
        if cx.peers_decide() {
            ListExchange::compare(cx, links);
        }

        partner_count
    }

    /// Ends a turn for the parts whose work any input may have made due: gossip and the store.
    fn tick(&mut self) {
        let (mut turn, rng) = self.cx.turn_with_rng();
        let ended_ping = self.gossip.tick(&mut turn, &mut self.flow, rng);
        if let Some(ping) = ended_ping {
            self.overlay.mark_hanging_if_silent(&mut self.cx, ping.conn, ping.sent);
        }

        let is_leave_over = std::mem::take(&mut self.lifecycle.is_leave_over);
        if is_leave_over {
            self.stop();
        }

        if self.replica.wake_at().is_some_and(|at| at <= self.cx.now()) {
            self.tick_replica();
        }
    }

    /// Runs the due timers of the replica, which needs to know which writers are still members.
    fn tick_replica(&mut self) {
        let me = self.cx.me();
        let members = self.cx.members.clone();

        // Without the member list, all writers would seem to have ended. So all count as members.
        let lacks_list = self.cx.is_starting && !self.has_member_list();
        let is_member =
            |at: SocketAddr| lacks_list || me == at.into() || members.lives_on(&at.into());

        let paths = self.paths();
        self.replica.tick(&mut self.cx.turn(), &mut self.flow, &paths, is_member);
    }

    /// Checks whether a starting peer has the tags of all members, once it has the member list.
    fn check_tags(&mut self) {
        if !self.knows_members() && self.has_member_list() {
            self.tags.check_fetch(&mut self.cx);
        }
    }

    /// Recovers after this process was suspended. It could not receive meanwhile, so every
    /// neighbour's suspect timeout restarts.
    ///
    /// The time limits for seeds do not restart, because the leases of locks have run on meanwhile.
    /// Replacing a working connection to a seed costs a handshake, but keeping a dead one can cost
    /// a lock.
    fn wake_up(&mut self, late: Duration) {
        let now = self.cx.now();
        let cx = &mut self.cx;
        let (mut turn, clocks) = cx.turn_with_clocks();
        turn.note(Severity::Warn, "was asleep", vec![("for", format!("{}ms", late.as_millis()))]);

        // Measurements that span the sleep prove nothing about other nodes.
        clocks.pause_after_sleep(now);
        self.detector.mark_awake(now);
        self.order.mark_awake(now);
        self.silence.reset(now);
        self.copy_waits.restart_stall(cx, &self.states);
        self.overlay.mark_all_received(cx);

        // The sleep may be the time since a snapshot to which this process was put back.
        self.replica.rename_after_sleep(&mut cx.turn());

        // After a long sleep, the other sides have closed the links.
        if late > STALE_LINKS {
            // Each new link begins with a comparison, which fetches missing messages.
            self.overlay.unlink_all(cx);
        }

        // Find out at once which neighbours and seeds are still there.
        ping(cx, cx.links());
        self.pings.start(cx);
        self.authority.wake_up(cx);
    }

    /// Handles a correction of the wall clock, which is now `ahead` of the machine's own time by so
    /// many microseconds.
    fn clock_set(&mut self, ahead: i64) {
        let cx = &mut self.cx;
        let by = cx.set_clock(ahead);
        self.pings.mark_clock_set(cx.now());
        if by.unsigned_abs() < MIN_CLOCK_CORRECTION || !cx.own.has_started() {
            return;
        }

        // A ping carries the new time to the neighbours and seeds.
        cx.turn().note(Severity::Info, "clock set", vec![("by", offset_words(by / 1_000))]);
        let conns = cx
            .connections
            .matching(|session| matches!(session, Session::Neighbour(_) | Session::Seed(_)));
        ping(cx, conns);

        // The seeds may have refused this peer because its clock was wrong, so it registers again
        // at once.
        if let Authority::Seeds(seeds) = &mut self.authority {
            seeds.register(cx);
        }
    }
}

/// Whether an input is the program's command to publish.
fn is_publish_command(input: &Input<PeerCommand>) -> bool {
    matches!(input, Input::Command(PeerCommand::Publish { .. } | PeerCommand::PublishAll { .. }))
}

/// The length of the payload, if the input is a published message that has arrived.
fn received_gossip_bytes(input: &Input<PeerCommand>) -> Option<usize> {
    let Input::Received { message, .. } = input else { return None };
    message.gossip().map(|gossip| gossip.payload.len())
}

impl StateMachine for PeerMachine {
    type Command = PeerCommand;
    type Reply = ToHost;
    type Change = StoreChange;

    fn handle(
        &mut self,
        now: Time,
        input: Input<Self::Command>,
        effects: &mut Vec<EffectOf<Self>>,
    ) {
        // Measurements of the disk are only noted. They have no effects, and run no timers.
        match input {
            Input::DiskRoom(room) => return self.replica.disk.set_room(room),
            Input::DiskSynced(took) => return self.lag.disk_synced(now, took),
            _ => {}
        }

        self.cx.begin_turn(now, effects);
        match input {
            Input::ClockSet { ahead } => self.step(|peer| peer.clock_set(ahead)),
            input => self.run_turn(input),
        }

        // Comparing the members after each turn finds their changes, whichever part has made them.
        if let Some(watch) = &mut self.member_watch {
            watch.report(&mut self.cx, &mut self.tags, &self.detector, self.lifecycle.started());
        }

        self.cx.end_turn(effects);
        self.next_due = self.next_timer().map(|(at, _)| at);
    }

    fn wake_at(&self) -> Option<Time> {
        earliest([self.next_due, self.gossip.wake_at(), self.replica.wake_at()])
    }
}
