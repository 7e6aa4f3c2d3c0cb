//! Makes delivery between nodes reliable, because Maelstrom's network loses messages and the
//! machine expects links like TCP.
//!
//! Each message body carries frames, a sequence number, and an acknowledgement (ack) of the bodies
//! received. Acks are piggybacked, so they normally cost no extra message. A node that detects a
//! loss reports it, and both sides enter recovery mode for a while. In that mode they ack every
//! body and retransmit unacknowledged ones.
//!
//! A partition may separate two nodes while a third still reaches both. So retransmissions are also
//! sent through the other nodes, which relay them one hop. The first relay that brings a reply
//! becomes the detour. All bodies use it until a message arrives directly again.
//!
//! Each body echoes the other node's clock, as TCP's timestamps do (RFC 7323). All time limits grow
//! with the round trips that these show, so a slow network or a busy machine causes no
//! retransmissions.
//!
//! Duplicates are never passed to the machine. An unreachable node costs the others a bounded
//! number of messages and buffered bodies.
//!
//! A node counts as older if it has a lower address. With batching, the oldest node is the hub,
//! which forwards the gossip of all others. A *bare ack* is a body without frames, which is sent
//! only for its ack.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};

use crate::proto::base::time::{Backoff, Time};

/// A body counts as lost if it is still missing this long after a later one
/// arrived.
const REORDER_WINDOW: Duration = Duration::from_millis(400);
/// A body counts as lost if the other node's messages still do not ack it after this
/// time.
const ACK_TIMEOUT: Duration = Duration::from_secs(1);
/// Round trip for which the time limits here are made, with its variation. On a slower network
/// extra time, the *slack*, is added to them.
const USUAL_ROUND_TRIP: Duration = Duration::from_millis(400);
/// The slack until a round trip is measured.
const FIRST_SLACK: Duration = Duration::from_secs(2);
/// Maximum slack. The delay of a body that was held up in a partition is no round trip.
const MAX_SLACK: Duration = Duration::from_secs(10);
/// How long recovery mode lasts after a loss.
const RECOVERY_TIME: Duration = Duration::from_secs(60);
/// Maximum delay of an explicitly requested ack. This delay plus the network latency in both
/// directions must be less than [`ACK_TIMEOUT`].
const REQUESTED_ACK_DELAY: Duration = Duration::from_millis(600);
/// Minimum interval between searches for a detour to one node. Each search tries all other nodes.
const DETOUR_SEARCH_INTERVAL: Duration = Duration::from_secs(3);
/// Amount that each frame adds to `Route::load`.
const LOAD_PER_FRAME: Duration = Duration::from_millis(100);
/// Load above which the hub stops requesting acks, to save messages. A node that receives steady
/// traffic from the hub detects a partition anyway, when the traffic stops.
const BUSY_LOAD: Duration = Duration::from_secs(5);
/// Delay of an ack in recovery mode, so that it can be piggybacked on other frames.
const RECOVERY_ACK_DELAY: Duration = Duration::from_millis(100);
/// Initial and maximum retransmission backoff.
const RETRANSMIT_BACKOFF: Backoff = Backoff { first: ACK_TIMEOUT, longest: Duration::from_secs(2) };
/// Maximum number of bodies retransmitted in one message, oldest first.
const MAX_RETRANSMITTED: usize = 24;
/// Time after which an unacknowledged body is dropped. The machine has found another path by then.
const UNACKED_LIFETIME: Duration = Duration::from_secs(30);
/// Maximum number of unacknowledged bodies per node. Beyond it, the oldest is dropped.
const MAX_UNACKED: usize = 1_024;
/// Maximum number of out-of-order bodies that are tracked and selectively acknowledged.
const MAX_OUT_OF_ORDER: usize = 256;

/// The delivery header of a body: its sequence number and the sender's acks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct DeliveryHeader {
    /// Identifies the sender's run. Sequence numbers restart with each run.
    run_id: u64,
    /// The sequence number, from 1. 0 marks a bare ack, which is not itself acknowledged.
    number: u64,
    /// The run of the receiver, as last seen by the sender. The acks are for the bodies of that
    /// run.
    receiver_run_id: u64,
    /// Cumulative ack: all bodies of that run up to this number have arrived.
    up_to: u64,
    /// Selective acks: bodies after `up_to` that have arrived.
    beyond: BTreeSet<u64>,
}

impl DeliveryHeader {
    /// Parses the field `mark` of a body, a list of numbers in the order of this struct's fields.
    /// `None` if it is missing or malformed.
    pub(crate) fn read(json: &Value) -> Option<Self> {
        let numbers: Vec<u64> =
            json.as_array()?.iter().map(Value::as_u64).collect::<Option<_>>()?;
        let &[run_id, number, receiver_run_id, up_to, ref beyond @ ..] = numbers.as_slice() else {
            return None;
        };
        if beyond.len() > MAX_OUT_OF_ORDER {
            return None;
        }
        Some(Self {
            run_id,
            number,
            receiver_run_id,
            up_to,
            beyond: beyond.iter().copied().collect(),
        })
    }

    fn json(&self) -> Value {
        let head = [self.run_id, self.number, self.receiver_run_id, self.up_to];
        head.into_iter().chain(self.beyond.iter().copied()).collect()
    }
}

/// A body that is about to be sent. The default is a bare ack.
#[derive(Default)]
struct OutgoingBody {
    /// The sequence number.
    number: u64,
    frames: Vec<Value>,
    /// Whether it requests an ack within [`REQUESTED_ACK_DELAY`].
    requests_ack: bool,
}

/// A body that was sent but not yet acknowledged.
#[derive(Debug)]
struct UnackedBody {
    frames: Vec<Value>,
    /// Whether it requested an ack within [`REQUESTED_ACK_DELAY`].
    requests_ack: bool,
    /// When it was first sent.
    sent_at: Time,
    /// When it is sent again, if recovery mode lasts beyond that time.
    retransmit_at: Time,
    retransmissions: u32,
}

impl UnackedBody {
    /// Whether it has to be retransmitted now. That happens only in recovery mode, which ends at
    /// `recovery_until`.
    fn is_due(&self, now: Time, recovery_until: Time) -> bool {
        self.retransmit_at <= now && self.retransmit_at < recovery_until
    }
}

/// The bodies that one message retransmits.
#[derive(Default)]
struct Retransmission {
    bodies: Vec<OutgoingBody>,
    /// Whether one of them was retransmitted before, and is still not acknowledged.
    is_repeated: bool,
}

/// A gap in the received sequence numbers.
#[derive(Clone, Copy, Debug)]
struct Gap {
    since: Time,
    /// How often it has been reported to the other node.
    reports: u32,
}

/// The other node's clock, as its last direct body has shown it.
#[derive(Clone, Copy, Debug)]
struct RemoteClock {
    millis: u64,
    /// When that body arrived.
    arrived_at: Time,
}

/// Delivery state for one other node, in both directions.
#[derive(Debug, Default)]
struct Route {
    /// The sequence number of the last body that was sent.
    last_sent: u64,
    /// The sent bodies that wait for their ack, by sequence number.
    unacked: BTreeMap<u64, UnackedBody>,
    /// The acks for the other node's bodies. Each body to that node carries them.
    received: DeliveryHeader,
    gap: Option<Gap>,
    /// When recovery mode ends.
    recovery_until: Time,
    /// When to send a bare ack because of a loss or gap, unless it can be piggybacked earlier.
    recovery_ack_at: Option<Time>,
    /// When to send an ack that the other node explicitly requested.
    requested_ack_at: Option<Time>,
    /// Whether the other node is older than this one. The hub is the oldest node.
    other_may_be_hub: bool,
    /// When the last message arrived directly.
    last_direct: Time,
    /// The relay node to use while no message arrives directly.
    detour: Option<String>,
    /// When the last message arrived through the relay.
    last_relayed: Time,
    /// Earliest time for the next detour search.
    next_search: Time,
    /// Load as a leaky bucket: the time at which it will be empty. Each frame adds
    /// [`LOAD_PER_FRAME`].
    load: Time,
    remote_clock: Option<RemoteClock>,
    /// Time by which an answer may be later than on a usual network.
    timeout_slack: Duration,
}

/// Bodies to send directly to node `to`, and also through each of the `relays`.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Parcel {
    pub to: String,
    pub bodies: Vec<Value>,
    pub relays: Vec<String>,
}

impl Route {
    /// Whether nothing has arrived directly for a while.
    fn is_silent(&self, now: Time) -> bool {
        now.since(self.last_direct) >= ACK_TIMEOUT + self.timeout_slack
    }

    /// Called for each message body from the other node. If the body has come through a third node,
    /// the `relay`, then bodies to that node also use this relay from now on (the *detour*). If it
    /// has come directly, the detour ends.
    fn record_path(&mut self, now: Time, relay: Option<&str>) {
        if let Some(relay) = relay {
            // A relayed body is also sent directly, so it proves no partition. If the direct path
            // has worked a moment ago, no detour is needed.
            if now.since(self.last_direct) >= REORDER_WINDOW {
                self.use_detour(now, relay);
            }
            return;
        }

        // The first direct body after a silence with losses shows that a partition has healed.
        // Retransmit now, because the next scheduled attempt may be seconds away. Bodies that were
        // sent a moment ago are exempt, since they may still arrive.
        let has_healed = self.is_silent(now) && self.is_recovering(now);
        if has_healed {
            for body in self.unacked.values_mut() {
                if body.sent_at + REORDER_WINDOW <= now {
                    body.retransmit_at = now;
                }
            }
        }

        self.last_direct = now;
        self.detour = None;
    }

    /// Uses `relay` as the detour. If there was none before, retransmits all unacknowledged bodies
    /// now.
    fn use_detour(&mut self, now: Time, relay: &str) {
        if self.detour.is_none() {
            self.enter_recovery(now);
            self.retransmit_all_at(now);
        }
        self.detour = Some(relay.to_owned());
        self.last_relayed = now;
    }

    /// Adds `frames` to the route's load, and returns whether the load exceeds `BUSY_LOAD`.
    fn add_load(&mut self, now: Time, frames: usize) -> bool {
        let more = LOAD_PER_FRAME * u32::try_from(frames).unwrap_or(u32::MAX);
        self.load = (self.load.max(now) + more).min(now + BUSY_LOAD * 2);
        self.load > now + BUSY_LOAD
    }

    /// Schedules the ack for a new body, if it requests one.
    fn schedule_ack(&mut self, now: Time, requests_ack: bool) {
        let deadline = requests_ack.then_some(now + REQUESTED_ACK_DELAY);
        if self.other_may_be_hub {
            // Each body from the hub restarts the timer, so only the last of a burst is acked.
            self.requested_ack_at = deadline;
        } else {
            // The hub keeps the earliest deadline. Under load it piggybacks the ack on forwarded
            // frames.
            self.requested_ack_at = self.requested_ack_at.or(deadline);
        }
    }

    /// Returns when a requested ack times out, so that its body counts as lost. None if no ack is
    /// awaited, or if that time is within recovery mode, where the body is retransmitted anyway.
    fn overdue_at(&self) -> Option<Time> {
        // This mirrors `schedule_ack`. The hub acks in time for the first request, and another node
        // only for the last body.
        let awaited = if self.other_may_be_hub {
            self.unacked.values().find(|body| body.requests_ack)
        } else {
            self.unacked.values().next_back().filter(|body| body.requests_ack)
        };

        let deadline = awaited?.sent_at + ACK_TIMEOUT + self.timeout_slack;
        (deadline >= self.recovery_until).then_some(deadline)
    }

    fn is_recovering(&self, now: Time) -> bool {
        now < self.recovery_until
    }

    /// Enters or extends recovery mode after a loss. The first retransmission is delayed, because a
    /// body may have arrived while its ack is still pending.
    fn enter_recovery(&mut self, now: Time) {
        if !self.is_recovering(now) {
            self.retransmit_all_at(now + RETRANSMIT_BACKOFF.first + self.timeout_slack);
        }
        self.recovery_until = now + RECOVERY_TIME;
    }

    fn retransmit_all_at(&mut self, at: Time) {
        for body in self.unacked.values_mut() {
            body.retransmit_at = at;
        }
    }

    /// Drops the unacknowledged bodies that are older than `UNACKED_LIFETIME`.
    fn drop_expired(&mut self, now: Time) {
        self.unacked.retain(|_, body| now.since(body.sent_at) < UNACKED_LIFETIME);
    }

    /// Schedules a bare ack for `deadline`, unless one is due earlier.
    fn ack_by(&mut self, deadline: Time) {
        self.recovery_ack_at = Some(self.recovery_ack_at.map_or(deadline, |at| at.min(deadline)));
    }

    /// Records the sequence number of a received message body, so that later bodies acknowledge it.
    /// Acks normally travel with other traffic, so this schedules a separate one only on a sign of
    /// loss. Returns true for new frames, and false for a duplicate or a *bare ack*, which has no
    /// frames.
    fn record_received(&mut self, now: Time, header: &DeliveryHeader) -> bool {
        // Sequence numbers restart when the other node restarts, so the acks of its earlier run are
        // void.
        if self.received.receiver_run_id != header.run_id {
            self.received =
                DeliveryHeader { receiver_run_id: header.run_id, ..DeliveryHeader::default() };
        }

        let is_bare_ack = header.number == 0;
        if is_bare_ack {
            return false;
        }

        // A duplicate means that the other node did not get the ack. That loss starts recovery
        // mode, in which every body is acked soon and unacked ones are retransmitted.
        let is_duplicate =
            header.number <= self.received.up_to || self.received.beyond.contains(&header.number);
        if is_duplicate {
            self.enter_recovery(now);
            self.ack_by(now + RECOVERY_ACK_DELAY);
            return false;
        }

        self.add_to_acks(now, header.number);

        // Outside recovery mode, a gap in the numbers is reported only if it lasts, because bodies
        // may overtake each other. Once the gap is filled, its report is cancelled.
        if self.is_recovering(now) {
            self.ack_by(now + RECOVERY_ACK_DELAY);
        } else if self.gap.is_some() {
            self.ack_by(now + REORDER_WINDOW);
        } else {
            self.recovery_ack_at = None;
        }
        true
    }

    /// Adds the sequence number of a newly received body to the acks for the other node: all
    /// numbers `up_to` one, and single numbers `beyond` it. While a number in between is missing,
    /// `self.gap` records since when, so that the loss can be reported and finally given up.
    fn add_to_acks(&mut self, now: Time, number: u64) {
        let DeliveryHeader { up_to, beyond, .. } = &mut self.received;

        // Numbers that directly follow `up_to` become part of it.
        beyond.insert(number);
        while beyond.remove(&up_to.saturating_add(1)) {
            *up_to += 1;
            // Any remaining gap is more recent, so restart the gap timer.
            self.gap = None;
        }

        // Every body carries `beyond`, so its size is limited. The oldest missing bodies are given
        // up.
        while beyond.len() > MAX_OUT_OF_ORDER {
            *up_to = beyond.pop_first().unwrap_or(*up_to);
        }

        if beyond.is_empty() {
            self.gap = None;
        } else if self.gap.is_none() {
            self.gap = Some(Gap { since: now, reports: 0 });
        }
    }

    /// Called when a bare ack is due because of a loss or a gap. If there is a gap, that ack
    /// reports it. Then this enters recovery mode, and schedules the next report.
    fn note_gap_report(&mut self, now: Time) {
        let Some(gap) = &mut self.gap else { return };

        // The sender has dropped the missing bodies by now, so the gap is skipped.
        if now.since(gap.since) >= UNACKED_LIFETIME {
            self.received.up_to = self.received.beyond.pop_last().unwrap_or(self.received.up_to);
            self.received.beyond.clear();
            self.gap = None;
            return;
        }

        gap.reports += 1;
        let next_report = now + RETRANSMIT_BACKOFF.after(gap.reports);
        self.enter_recovery(now);
        self.recovery_ack_at = Some(next_report);
    }

    /// Handles the other node's acks. Removes the bodies that it has received, and starts recovery
    /// if one of the remaining ones is lost.
    fn handle_acks(&mut self, now: Time, header: &DeliveryHeader) {
        self.unacked.retain(|number, _| *number > header.up_to && !header.beyond.contains(number));

        let highest_acked = header.beyond.last().copied().unwrap_or(header.up_to);
        if !self.is_recovering(now) && self.has_lost_body(now, highest_acked) {
            self.enter_recovery(now);
            self.retransmit_all_at(now);
        }
    }

    /// Whether an unacknowledged body counts as lost, now that an ack has arrived without it. That
    /// takes less time if a later body was acked.
    fn has_lost_body(&self, now: Time, highest_acked: u64) -> bool {
        self.unacked.iter().any(|(number, body)| {
            let waited = now.since(body.sent_at + self.timeout_slack);
            let is_overtaken = *number < highest_acked;
            waited >= ACK_TIMEOUT || (is_overtaken && waited >= REORDER_WINDOW)
        })
    }

    /// Returns when the next ack, timeout or retransmission is due.
    fn wake_at(&self) -> Option<Time> {
        // Bodies are retransmitted only in recovery mode.
        let earliest = self.unacked.values().map(|body| body.retransmit_at).min();
        let retransmit_at = earliest.filter(|at| *at < self.recovery_until);

        let times = [self.recovery_ack_at, self.requested_ack_at, self.overdue_at(), retransmit_at];
        times.into_iter().flatten().min()
    }

    /// Runs the due timers for the traffic with node `to`. Returns the message bodies to send, if
    /// any: retransmissions, or a *bare ack*, which has no frames. Bodies are retransmitted only in
    /// *recovery mode*, which lasts for a while after each detected loss.
    ///
    /// `run_id` identifies this node's process. `others` lists all other nodes. During a partition
    /// one of them may relay the bodies, and is then the *detour*.
    fn run_timers(
        &mut self,
        now: Time,
        run_id: u64,
        to: &str,
        others: &[String],
    ) -> Option<Parcel> {
        self.drop_expired(now);

        // An overdue ack or a silent node may mean a partition. Then retransmissions also search
        // for a detour.
        let is_overdue = self.overdue_at().is_some_and(|at| at <= now);
        let may_search = self.detour.is_none() && self.next_search <= now;
        let searches_detour = may_search && (is_overdue || self.is_silent(now));

        // Bodies sent after an overdue one are probably lost too, so all are retransmitted
        // together.
        if is_overdue || (searches_detour && self.has_due_retransmission(now)) {
            self.enter_recovery(now);
            self.retransmit_all_at(now);
        }

        // An ack is due if the other node has requested one, or after a sign of loss. The latter
        // ack reports any gap in the received numbers, and is repeated while that gap lasts.
        let is_requested_ack_due = self.requested_ack_at.take_if(|at| *at <= now).is_some();
        let is_recovery_ack_due = self.recovery_ack_at.take_if(|at| *at <= now).is_some();
        if is_recovery_ack_due {
            self.note_gap_report(now);
        }

        // If a body needs a second retransmission and the relay is silent, the detour does not work
        // any more.
        let Retransmission { mut bodies, is_repeated } = self.take_due_retransmissions(now);
        if is_repeated && now.since(self.last_relayed) >= ACK_TIMEOUT + self.timeout_slack {
            self.detour = None;
        }

        // A search sends the bodies through all other nodes. The one that brings a reply becomes
        // the detour.
        let mut relays: Vec<String> = self.detour.clone().into_iter().collect();
        if searches_detour && !bodies.is_empty() {
            self.next_search = now + DETOUR_SEARCH_INTERVAL;
            relays.extend(others.iter().filter(|other| *other != to).cloned());
        }

        // Each body carries the acks, so a bare ack is needed only if nothing is retransmitted.
        if bodies.is_empty() {
            if !is_requested_ack_due && !is_recovery_ack_due {
                return None;
            }
            bodies.push(OutgoingBody::default());
        }

        let bodies = bodies.into_iter().map(|body| self.encode(now, run_id, body)).collect();
        Some(Parcel { to: to.to_owned(), bodies, relays })
    }

    fn has_due_retransmission(&self, now: Time) -> bool {
        self.unacked.values().any(|body| body.is_due(now, self.recovery_until))
    }

    /// Returns the unacknowledged message bodies that are due for retransmission, oldest first, and
    /// schedules their next attempts with a growing backoff. The result also shows whether an
    /// earlier retransmission was in vain, so that the caller can give up a relay that does not
    /// work.
    fn take_due_retransmissions(&mut self, now: Time) -> Retransmission {
        let mut retransmission = Retransmission::default();
        for (number, body) in &mut self.unacked {
            if !body.is_due(now, self.recovery_until) {
                continue;
            }

            // A body that does not fit into this message waits for a later one.
            if retransmission.bodies.len() >= MAX_RETRANSMITTED {
                body.retransmit_at = now + RETRANSMIT_BACKOFF.first;
                continue;
            }

            body.retransmissions += 1;
            body.retransmit_at =
                now + RETRANSMIT_BACKOFF.after(body.retransmissions) + self.timeout_slack;

            retransmission.is_repeated |= body.retransmissions > 1;
            retransmission.bodies.push(OutgoingBody {
                number: *number,
                frames: body.frames.clone(),
                requests_ack: body.requests_ack,
            });
        }
        retransmission
    }

    /// Builds the JSON of a message body that is sent now. Besides its frames, it gets the acks for
    /// all bodies received so far, and the clocks from which the other node measures the round
    /// trip.
    fn encode(&mut self, now: Time, run_id: u64, body: OutgoingBody) -> Value {
        // This body carries the acks, so the timers for a separate ack are cancelled. But while the
        // received numbers have a gap, that timer has to report it again, and finally to give it
        // up.
        if self.gap.is_none() {
            self.recovery_ack_at = None;
        }
        self.requested_ack_at = None;

        let header = DeliveryHeader { run_id, number: body.number, ..self.received.clone() };
        let mut json = json!({"type": "frames", "frames": body.frames, "mark": header.json()});

        // The other node subtracts the echo of its clock from its present time. The echo is
        // advanced by the time for which this node has kept it, so that only the time on the
        // network remains.
        let echo = self.remote_clock.map(|clock| {
            let kept_for = now.millis() - clock.arrived_at.millis();
            clock.millis.saturating_add(kept_for)
        });
        json["clocks"] = [now.millis()].into_iter().chain(echo).collect();

        if body.requests_ack {
            json["asks"] = true.into();
        }
        json
    }
}

/// The routes to all other nodes.
#[derive(Debug)]
pub(super) struct Deliveries {
    run_id: u64,
    /// All other nodes, the oldest first.
    others: Vec<String>,
    /// Number of nodes that are older than this one.
    older: usize,
    routes: BTreeMap<String, Route>,
    /// The round trip to the other nodes. It rises at once, and falls slowly.
    round_trip: Option<Duration>,
}

impl Deliveries {
    /// `run_id` has to be unique. `others` lists all other nodes, oldest
    /// first. `older` is how many of them are older than this node.
    pub(crate) fn new(run_id: u64, others: Vec<String>, older: usize) -> Self {
        // Programs that transport these messages may read numbers as floating point, which keeps 53
        // bits.
        Self { run_id: run_id >> 11, others, older, routes: BTreeMap::new(), round_trip: None }
    }

    /// Returns the route to a node, which is created at its first use.
    fn route(&mut self, to: &str) -> &mut Route {
        let other_may_be_hub = self.others.iter().take(self.older).any(|other| other == to);
        let slack = self.slack();
        self.routes.entry(to.to_owned()).or_insert_with(|| Route {
            other_may_be_hub,
            timeout_slack: slack,
            ..Route::default()
        })
    }

    /// The time that is added to the time limits, because this network is slower than a usual one.
    fn slack(&self) -> Duration {
        let Some(round_trip) = self.round_trip else { return FIRST_SLACK };
        (2 * round_trip).saturating_sub(USUAL_ROUND_TRIP).min(MAX_SLACK)
    }

    /// Measures the round trip from the `clocks` of a body that has arrived directly. The first is
    /// the sender's clock in milliseconds, and the second is its echo of this node's clock.
    pub(crate) fn measure(&mut self, now: Time, from: &str, clocks: &[u64]) {
        // The next bodies to the sender echo its clock.
        self.route(from).remote_clock =
            clocks.first().map(|&millis| RemoteClock { millis, arrived_at: now });

        // The estimate rises at once, and falls by an eighth of the difference.
        let Some(echo) = clocks.get(1) else { return };
        let sample = Duration::from_millis(now.millis().saturating_sub(*echo)).min(MAX_SLACK);
        self.round_trip = match self.round_trip {
            Some(old) => Some(sample.max((old * 7 + sample) / 8)),
            None => Some(sample),
        };

        let slack = self.slack();
        for route in self.routes.values_mut() {
            route.timeout_slack = slack;
        }
    }

    /// Wraps frames for node `to` in a numbered message body, and keeps a copy for retransmission
    /// until it is acknowledged. Acks normally wait for other traffic; `wants_ack` requests a
    /// timely one.
    pub(crate) fn send(
        &mut self,
        now: Time,
        to: &str,
        frames: Vec<Value>,
        wants_ack: bool,
    ) -> Parcel {
        let run_id = self.run_id;
        let route = self.route(to);

        // The hub is the oldest node, and forwards all gossip. On a route to a younger node, this
        // one acts as the hub: it saves messages by requesting no acks while the route is busy. A
        // missing ack would reveal a partition to this node. Under steady traffic the receiver
        // detects the partition instead, when that traffic stops.
        let mut requests_ack = wants_ack;
        if wants_ack && !route.other_may_be_hub {
            let is_busy = route.add_load(now, frames.len());
            requests_ack = !is_busy;
        }

        // An unreachable node may cost only a bounded number of buffered bodies.
        route.drop_expired(now);
        while route.unacked.len() >= MAX_UNACKED {
            route.unacked.pop_first();
        }

        route.last_sent += 1;
        let number = route.last_sent;
        let unacked = UnackedBody {
            frames: frames.clone(),
            requests_ack,
            sent_at: now,
            retransmit_at: now + RETRANSMIT_BACKOFF.first + route.timeout_slack,
            retransmissions: 0,
        };
        route.unacked.insert(number, unacked);

        let body = route.encode(now, run_id, OutgoingBody { number, frames, requests_ack });
        // During a partition the body also goes through a third node, the detour.
        let relays = route.detour.clone().into_iter().collect();
        Parcel { to: to.to_owned(), bodies: vec![body], relays }
    }

    /// Processes the header of a message body from node `from`: its acks for this node's bodies,
    /// and its own sequence number. The body has arrived directly, or through a third node, the
    /// `relay`. Returns whether it has new frames for the peer's machine. A duplicate has none, and
    /// nor has a body that is only an ack.
    pub(crate) fn receive(
        &mut self,
        now: Time,
        from: &str,
        relay: Option<&str>,
        header: &DeliveryHeader,
        requests_ack: bool,
    ) -> bool {
        let run_id = self.run_id;
        let route = self.route(from);
        route.record_path(now, relay);

        // If this node has restarted, the acks may still be for the sequence numbers of its earlier
        // run.
        if header.receiver_run_id == run_id {
            route.handle_acks(now, header);
        }

        // A duplicate shows that an ack was lost, so `record_received` schedules another one
        // itself.
        let is_new = route.record_received(now, header);
        if is_new {
            route.schedule_ack(now, requests_ack);
        }
        is_new
    }

    /// Called when node `relay` has a message from node `origin` that is overdue here. If `origin`
    /// has also gone silent, sends it an ack through `relay`, which reveals the loss.
    pub(crate) fn report_missing(&mut self, now: Time, origin: &str, relay: &str) {
        let route = self.route(origin);
        if route.is_silent(now) {
            route.use_detour(now, relay);
            route.enter_recovery(now);
            route.recovery_ack_at = Some(now);
        }
    }

    /// Returns the reply timeout for node `to`, normally `within` plus the slack. It is longer in
    /// recovery mode, where both request and reply may need retransmitting.
    pub(crate) fn reply_timeout(&self, now: Time, to: &str, within: Duration) -> Duration {
        let is_recovering = self.routes.get(to).is_some_and(|route| route.is_recovering(now));
        let timeout =
            if is_recovering { within.max(RETRANSMIT_BACKOFF.longest * 2) } else { within };
        self.slack() + timeout
    }

    /// Returns when the next ack or retransmission is due.
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.routes.values().filter_map(Route::wake_at).min()
    }

    /// Returns the acks and retransmissions that are due.
    pub(crate) fn due(&mut self, now: Time) -> Vec<Parcel> {
        let mut parcels = Vec::new();
        for (to, route) in &mut self.routes {
            if route.wake_at().is_some_and(|at| at <= now) {
                parcels.extend(route.run_timers(now, self.run_id, to, &self.others));
            }
        }
        parcels
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Time = Time::from_millis(1_000);

    fn pair() -> (Deliveries, Deliveries) {
        let new = |run_id: u64, other: &str, older| Deliveries {
            round_trip: Some(Duration::ZERO),
            ..Deliveries::new(run_id << 11, vec![other.to_owned()], older)
        };
        (new(1, "other", 0), new(2, "one", 1))
    }

    /// Sends a body without requesting an ack.
    fn send(from: &mut Deliveries, now: Time, to: &str, number: u64) -> Value {
        from.send(now, to, frames(number), false).bodies.remove(0)
    }

    fn hear(to: &mut Deliveries, now: Time, from: &str, body: &Value) -> bool {
        to.receive(now, from, None, &header(body), body["asks"] == true)
    }

    fn header(body: &Value) -> DeliveryHeader {
        DeliveryHeader::read(&body["mark"]).unwrap()
    }

    fn frames(number: u64) -> Vec<Value> {
        vec![json!(number)]
    }

    #[test]
    fn nothing_extra_is_sent_without_loss() {
        let (mut one, mut other) = pair();
        let mut now = START;
        for number in 1..100 {
            now = now + Duration::from_millis(300);
            let body = send(&mut one, now, "other", number);
            assert!(hear(&mut other, now, "one", &body));
            if number % 3 == 0 {
                let body = send(&mut other, now, "one", number);
                assert!(hear(&mut one, now, "other", &body));
            }
            assert_eq!((one.wake_at(), other.wake_at()), (None, None), "{number}");
        }
    }

    #[test]
    fn brief_reordering_causes_no_retransmission() {
        let (mut one, mut other) = pair();
        let bodies = [1, 2].map(|number| send(&mut one, START, "other", number));
        assert!(hear(&mut other, START, "one", &bodies[1]));
        assert!(hear(&mut other, START + REORDER_WINDOW / 2, "one", &bodies[0]));
        assert_eq!(other.due(START + REORDER_WINDOW), [], "nothing is missing");
    }

    #[test]
    fn a_lost_body_is_retransmitted_and_delivered_once() {
        let (mut one, mut other) = pair();
        let (mut came, mut lines) = (Vec::new(), 0);
        for number in 1..=10 {
            let body = send(&mut one, START, "other", number);
            if number == 10 && hear(&mut other, START, "one", &body) {
                came.push(body["frames"].clone());
            }
        }
        let mut now = START;
        while let Some(at) = one.wake_at().into_iter().chain(other.wake_at()).min()
            && now < START + Duration::from_secs(20)
        {
            now = now.max(at);
            for name in ["one", "other"] {
                let (sender, hearer) =
                    if name == "one" { (&mut one, &mut other) } else { (&mut other, &mut one) };
                for parcel in sender.due(now) {
                    lines += 1;
                    // One of three lines is lost.
                    for body in parcel.bodies.iter().filter(|_| lines % 3 > 0) {
                        if hear(hearer, now, name, body) {
                            came.push(body["frames"].clone());
                        }
                    }
                }
            }
        }
        came.sort_by_key(|frames| frames[0].as_u64());
        assert_eq!(came, (1..=10).map(|number| json!([number])).collect::<Vec<_>>());
        assert!(now < START + Duration::from_secs(10), "after {:?}", now.since(START));
        assert!(lines < 100, "{lines} lines for nine that were lost");
    }

    #[test]
    fn a_node_that_is_cut_off_costs_a_bounded_number_of_lines() {
        let (mut one, mut other) = pair();
        let first = send(&mut one, START, "other", 1);
        assert!(hear(&mut other, START, "one", &first));
        assert!(!hear(&mut other, START, "one", &first), "once");
        let answer = send(&mut other, START, "one", 1);
        hear(&mut one, START, "other", &answer);
        let later = START + ACK_TIMEOUT;
        send(&mut one, START, "other", 2);
        let answer = send(&mut other, later, "one", 2);
        hear(&mut one, later, "other", &answer);
        let (mut now, mut lines) = (later, 0);
        while let Some(at) = one.wake_at() {
            now = now.max(at);
            lines += one.due(now).len();
        }
        assert!((5..20).contains(&lines), "{lines}");
        assert!(now <= later + RECOVERY_TIME);
    }

    #[test]
    fn a_requested_acknowledgement_is_sent_in_time_and_only_once() {
        let (mut hub, mut node) = pair();
        let mut now = START;
        for number in 1..20 {
            let parcel = hub.send(now, "other", frames(number), true);
            assert!(hear(&mut node, now, "one", &parcel.bodies[0]));
            now = now + REQUESTED_ACK_DELAY / 3;
            assert_eq!((node.due(now), hub.due(now)), (Vec::new(), Vec::new()), "{number}");
        }
        now = now + REQUESTED_ACK_DELAY;
        let said = node.due(now);
        assert_eq!((said.len(), said[0].bodies.len(), said[0].relays.len()), (1, 1, 0));
        hear(&mut hub, now, "other", &said[0].bodies[0]);
        assert_eq!((hub.wake_at(), node.wake_at()), (None, None));
    }

    #[test]
    fn an_unacknowledged_body_is_routed_around_a_partition() {
        let all = ["hub", "a", "b", "c"].map(str::to_owned);
        let new = |run_id: u64, me: usize| {
            let mut others = all.to_vec();
            others.remove(me);
            Deliveries {
                round_trip: Some(Duration::ZERO),
                ..Deliveries::new(run_id << 11, others, me)
            }
        };
        let (mut hub, mut node) = (new(1, 0), new(4, 3));
        let sent = node.send(START, "hub", frames(1), true);
        assert_eq!(sent.relays, [] as [String; 0]);
        assert_eq!(node.wake_at(), Some(START + ACK_TIMEOUT));
        let again = node.due(START + ACK_TIMEOUT).remove(0);
        assert_eq!((again.bodies.len(), again.relays), (1, vec!["a".to_owned(), "b".to_owned()]));
        // It arrives over `b`, and so does the answer.
        let now = START + ACK_TIMEOUT * 2;
        assert!(hub.receive(now, "c", Some("b"), &header(&again.bodies[0]), true));
        let answer = hub.due(now + REQUESTED_ACK_DELAY).remove(0);
        assert_eq!((answer.to.as_str(), answer.relays), ("c", vec!["b".to_owned()]));
        node.receive(
            now + REQUESTED_ACK_DELAY,
            "hub",
            Some("b"),
            &header(&answer.bodies[0]),
            false,
        );
        let next = node.send(now + REQUESTED_ACK_DELAY, "hub", frames(2), true);
        assert_eq!(next.relays, ["b"]);
        // Once something arrives directly, the partition has healed.
        node.receive(now + ACK_TIMEOUT, "hub", None, &header(&answer.bodies[0]), false);
        assert!(node.send(now + ACK_TIMEOUT, "hub", frames(3), true).relays.is_empty());
    }
}
