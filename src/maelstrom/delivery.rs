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
//! Each body echoes the other node's clock, as TCP's timestamps do (RFC 7323). All time limits grow with the round
//! trips that these show, so a slow network or a busy machine causes no retransmissions.
//!
//! Duplicates are never passed to the machine. An unreachable node costs the others a bounded
//! number of messages and buffered bodies.
//!
//! A node counts as older if it has a lower address. With batching, the oldest node is the hub,
//! which forwards the gossip of all others.

use std::time::Duration;

use serde_json::{Value, json};

use crate::proto::base::sorted::{SortedMap, SortedSet};
use crate::proto::base::time::{Backoff, Time};

/// A body counts as lost if it is still missing this long after a later one
/// arrived.
const REORDER_WINDOW: Duration = Duration::from_millis(400);
/// A body counts as lost if the other node's messages still do not ack it after this
/// time.
const ACK_TIMEOUT: Duration = Duration::from_secs(1);
/// Round trip for which the time limits here are made, with its variation.
const USUAL_ROUND_TRIP: Duration = Duration::from_millis(400);
/// Time that is added to those limits until a round trip is measured.
const FIRST_SLACK: Duration = Duration::from_secs(2);
/// Maximum time that is added to them. A body that was held up in a partition shows no round trip.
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
pub(super) struct DeliveryMark {
    /// Identifies the sender's run. Sequence numbers restart with each run.
    run_id: u64,
    /// The sequence number, from 1. 0 marks a bare ack, which is not itself acknowledged.
    number: u64,
    /// As last seen by the sender.
    receiver_run_id: u64,
    /// Cumulative ack: all bodies of that run up to this number have arrived.
    up_to: u64,
    /// Selective acks: bodies after `up_to` that have arrived.
    beyond: SortedSet<u64>,
}

impl DeliveryMark {
    /// Parses the mark of a body. `None` if it is missing or malformed.
    pub fn read(json: &Value) -> Option<Self> {
        let numbers: Option<Vec<u64>> = json.as_array()?.iter().map(Value::as_u64).collect();
        let numbers = numbers.filter(|numbers| numbers.len() <= 4 + MAX_OUT_OF_ORDER)?;
        let [run_id, number, of, up_to, beyond @ ..] = numbers.as_slice() else { return None };
        let beyond = beyond.iter().copied().collect();
        Some(Self { run_id: *run_id, number: *number, receiver_run_id: *of, up_to: *up_to, beyond })
    }

    fn json(&self) -> Value {
        let own = [self.run_id, self.number, self.receiver_run_id, self.up_to];
        own.into_iter().chain(self.beyond.iter().copied()).collect()
    }
}

/// A body that was sent but not yet acknowledged.
#[derive(Debug)]
struct Unconfirmed {
    frames: Vec<Value>,
    /// Whether it requested an ack within [`REQUESTED_ACK_DELAY`].
    asks: bool,
    sent: Time,
    again: Time,
    repeats: u32,
}

/// Delivery state for one other node, in both directions.
#[derive(Debug, Default)]
struct Route {
    sent: u64,
    open: SortedMap<u64, Unconfirmed>,
    heard: DeliveryMark,
    /// When a gap in the received sequence numbers appeared, and how often it has been reported.
    gap: Option<(Time, u32)>,
    /// When recovery mode ends.
    careful: Time,
    /// When to send a bare ack because of a loss or gap, unless it can be piggybacked earlier.
    confirm: Option<Time>,
    /// When to send an ack that the other node explicitly requested.
    acknowledge: Option<Time>,
    /// Whether the other node is older, and so may be the hub.
    is_older: bool,
    /// When the last message arrived directly.
    heard_at: Time,
    /// The relay node to use while no message arrives directly.
    detour: Option<String>,
    /// When the last message arrived through the relay.
    detour_at: Time,
    /// Earliest time for the next detour search.
    detours_from: Time,
    /// Load as a leaky bucket: the time at which it will be empty. Each frame adds [`LOAD_PER_FRAME`].
    load: Time,
    /// The clock in the other node's last body, in milliseconds, and when that arrived.
    clock: Option<(u64, Time)>,
    /// Time by which an answer may be later than on a usual network.
    slack: Duration,
}

/// Bodies to send directly to node `to`, and also through each relay in `over`.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Parcel {
    pub to: String,
    pub bodies: Vec<Value>,
    pub over: Vec<String>,
}

impl Route {
    /// Whether nothing has arrived directly for a while.
    fn is_silent(&self, now: Time) -> bool {
        now.since(self.heard_at) >= ACK_TIMEOUT + self.slack
    }

    /// Records that a body arrived, either directly or through the relay `over`.
    fn came(&mut self, now: Time, over: Option<&str>) {
        match over {
            None => {
                if self.is_silent(now) && self.is_careful(now) {
                    // The partition has healed. Retransmit now, because the next scheduled attempt
                    // may be seconds away.
                    let lost =
                        self.open.values_mut().filter(|open| open.sent + REORDER_WINDOW <= now);
                    lost.for_each(|open| open.again = now);
                }
                self.heard_at = now;
                self.detour = None;
            }
            Some(node) if now.since(self.heard_at) >= REORDER_WINDOW => self.go_over(now, node),
            // The direct path worked a moment ago, so do not switch to the relay.
            Some(_) => {}
        }
    }

    /// Uses `node` as the relay. If there was none before, retransmits all unacknowledged bodies
    /// now.
    fn go_over(&mut self, now: Time, node: &str) {
        if self.detour.is_none() {
            self.lost(now);
            self.open.values_mut().for_each(|open| open.again = now);
        }
        self.detour = Some(node.to_owned());
        self.detour_at = now;
    }

    /// Adds `frames` to the route's load, and returns whether the load exceeds `BUSY_LOAD`.
    fn add_load(&mut self, now: Time, frames: usize) -> bool {
        let more = LOAD_PER_FRAME * u32::try_from(frames).unwrap_or(u32::MAX);
        self.load = (self.load.max(now) + more).min(now + BUSY_LOAD * 2);
        self.load > now + BUSY_LOAD
    }

    /// Schedules the ack for a new body, if it `asks` for one. The hub keeps the earliest deadline,
    /// and under load piggybacks the ack on forwarded frames. Other nodes restart the timer with
    /// each body, so they ack only the last of a burst.
    fn schedule_ack(&mut self, now: Time, asks: bool) {
        let at = asks.then_some(now + REQUESTED_ACK_DELAY);
        self.acknowledge = if self.is_older { at } else { self.acknowledge.or(at) };
    }

    /// Returns when a requested ack times out, so that its body counts as lost.
    fn overdue_at(&self) -> Option<Time> {
        let open = match self.is_older {
            true => self.open.values().find(|open| open.asks),
            false => self.open.values().next_back().filter(|open| open.asks),
        };
        open.map(|open| open.sent + ACK_TIMEOUT + self.slack).filter(|at| *at >= self.careful)
    }

    fn is_careful(&self, now: Time) -> bool {
        now < self.careful
    }

    /// Enters or extends recovery mode. The first retransmission is delayed, because a body may
    /// have arrived while its ack is still pending.
    fn lost(&mut self, now: Time) {
        if !self.is_careful(now) {
            self.open
                .values_mut()
                .for_each(|open| open.again = now + RETRANSMIT_BACKOFF.first + self.slack);
        }
        self.careful = now + RECOVERY_TIME;
    }

    fn confirm_by(&mut self, at: Time) {
        self.confirm = Some(self.confirm.map_or(at, |confirm| confirm.min(at)));
    }

    /// Records a received sequence number. Returns false for a duplicate or a bare ack.
    fn record_received(&mut self, now: Time, mark: &DeliveryMark) -> bool {
        let heard = &mut self.heard;
        if heard.receiver_run_id != mark.run_id {
            *heard = DeliveryMark {
                run_id: heard.run_id,
                receiver_run_id: mark.run_id,
                ..DeliveryMark::default()
            };
        }
        let is_known = mark.number <= heard.up_to || heard.beyond.contains(&mark.number);
        if mark.number == 0 || is_known {
            if mark.number > 0 {
                // A duplicate means that the other node did not get the ack.
                self.lost(now);
                self.confirm_by(now + RECOVERY_ACK_DELAY);
            }
            return false;
        }
        heard.beyond.insert(mark.number);
        while heard.beyond.remove(&heard.up_to.saturating_add(1)) {
            heard.up_to += 1;
            // Any remaining gap is more recent, so restart the gap timer.
            self.gap = None;
        }
        while heard.beyond.len() > MAX_OUT_OF_ORDER {
            // Give up on the oldest missing bodies.
            heard.up_to = heard.beyond.pop_first().unwrap_or(heard.up_to);
        }
        self.gap = if self.heard.beyond.is_empty() { None } else { self.gap.or(Some((now, 0))) };
        if self.is_careful(now) {
            self.confirm_by(now + RECOVERY_ACK_DELAY);
        } else if self.gap.is_some() {
            self.confirm_by(now + REORDER_WINDOW);
        } else {
            self.confirm = None;
        }
        true
    }

    /// If there is a gap, enters recovery mode and schedules the next report of it. A gap older
    /// than `UNACKED_LIFETIME` is skipped, because the sender has dropped those bodies too.
    fn complain(&mut self, now: Time) {
        let Some((since, complaints)) = &mut self.gap else { return };
        if now.since(*since) >= UNACKED_LIFETIME {
            self.heard.up_to = self.heard.beyond.pop_last().unwrap_or(self.heard.up_to);
            self.heard.beyond.clear();
            self.gap = None;
            return;
        }
        *complaints += 1;
        let again = now + RETRANSMIT_BACKOFF.after(*complaints);
        self.lost(now);
        self.confirm = Some(again);
    }

    /// Removes the bodies that the other node has received.
    fn confirmed(&mut self, now: Time, mark: &DeliveryMark) {
        let last = mark.beyond.last().copied().unwrap_or(mark.up_to);
        self.open.retain(|number, _| *number > mark.up_to && !mark.beyond.contains(number));
        let is_lost = |(number, open): (&u64, &Unconfirmed)| {
            let since = now.since(open.sent + self.slack);
            since >= ACK_TIMEOUT || (*number < last && since >= REORDER_WINDOW)
        };
        if !self.is_careful(now) && self.open.iter().any(is_lost) {
            self.lost(now);
            self.open.values_mut().for_each(|open| open.again = now);
        }
    }

    fn wake_at(&self) -> Option<Time> {
        let repeats = self.open.values().map(|open| open.again);
        let repeat = repeats.min().filter(|again| *again < self.careful);
        let own = [self.confirm, self.acknowledge, self.overdue_at()];
        own.into_iter().flatten().chain(repeat).min()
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
    ways: SortedMap<String, Route>,
    /// The round trip to the other nodes. It rises at once, and falls slowly.
    round_trip: Option<Duration>,
}

impl Deliveries {
    /// `run_id` has to be unique. `others` lists all other nodes, oldest
    /// first. `older` is how many of them are older than this node.
    pub fn new(run_id: u64, others: Vec<String>, older: usize) -> Self {
        // Programs that transport these messages may read numbers as floating point, which keeps 53
        // bits.
        Self { run_id: run_id >> 11, others, older, ways: SortedMap::new(), round_trip: None }
    }

    fn way(&mut self, to: &str) -> &mut Route {
        let is_older = self.others.iter().take(self.older).any(|other| other == to);
        let slack = self.slack();
        self.ways.entry(to.to_owned()).or_insert_with(|| Route {
            is_older,
            slack,
            ..Route::default()
        })
    }

    fn slack(&self) -> Duration {
        self.round_trip
            .map_or(FIRST_SLACK, |time| (2 * time).saturating_sub(USUAL_ROUND_TRIP).min(MAX_SLACK))
    }

    /// Handles the clocks of a body that has arrived directly: that of its sender, and the echo of this node's.
    pub fn measure(&mut self, now: Time, from: &str, clocks: &[u64]) {
        self.way(from).clock = clocks.first().map(|theirs| (*theirs, now));
        if let Some(echo) = clocks.get(1) {
            let sample = Duration::from_millis(now.millis().saturating_sub(*echo)).min(MAX_SLACK);
            self.round_trip =
                Some(self.round_trip.map_or(sample, |old| sample.max((old * 7 + sample) / 8)));
            let slack = self.slack();
            self.ways.values_mut().for_each(|way| way.slack = slack);
        }
    }

    /// Wraps frames for node `to` in a numbered body. `asks` requests an ack even outside recovery
    /// mode. The hub omits that request on a busy route.
    pub fn send(&mut self, now: Time, to: &str, frames: Vec<Value>, asks: bool) -> Parcel {
        let run_id = self.run_id;
        let way = self.way(to);
        let asks = asks && (way.is_older || !way.add_load(now, frames.len()));
        way.sent += 1;
        let number = way.sent;
        way.open.retain(|_, open| now.since(open.sent) < UNACKED_LIFETIME);
        while way.open.len() >= MAX_UNACKED {
            way.open.pop_first();
        }
        let open = Unconfirmed {
            frames: frames.clone(),
            asks,
            sent: now,
            again: now + RETRANSMIT_BACKOFF.first + way.slack,
            repeats: 0,
        };
        way.open.insert(number, open);
        let body = Self::body(now, run_id, way, number, frames, asks);
        Parcel {
            to: to.to_owned(),
            bodies: vec![body],
            over: way.detour.clone().into_iter().collect(),
        }
    }

    fn body(
        now: Time,
        run_id: u64,
        way: &mut Route,
        number: u64,
        frames: Vec<Value>,
        asks: bool,
    ) -> Value {
        // This body carries an ack, so no bare ack is needed. If there is a gap, keep the timer,
        // because the missing bodies may never arrive.
        if way.gap.is_none() {
            way.confirm = None;
        }
        way.acknowledge = None;
        let mark = DeliveryMark { run_id, number, ..way.heard.clone() };
        let mut body = json!({"type": "frames", "frames": frames, "mark": mark.json()});
        // The echo leaves out the time for which this node has kept it.
        let echo = way.clock.map(|(theirs, at)| theirs.saturating_add(now.millis() - at.millis()));
        body["clocks"] = [now.millis()].into_iter().chain(echo).collect();
        if asks {
            body["asks"] = true.into();
        }
        body
    }

    /// Processes the delivery header of a body, received directly or through the relay `over`.
    /// `asks` means that the sender requests an ack. Returns whether the frames are new.
    pub fn hear(
        &mut self,
        now: Time,
        from: &str,
        over: Option<&str>,
        mark: &DeliveryMark,
        asks: bool,
    ) -> bool {
        let run_id = self.run_id;
        let way = self.way(from);
        way.came(now, over);
        if mark.receiver_run_id == run_id {
            way.confirmed(now, mark);
        }
        let is_new = way.record_received(now, mark);
        if is_new {
            way.schedule_ack(now, asks);
        }
        is_new
    }

    /// Called when node `over` has a message from node `from` that is overdue here. If `from` has
    /// also gone silent, sends it an ack through `over`, which reveals the loss.
    pub fn lacks(&mut self, now: Time, from: &str, over: &str) {
        let way = self.way(from);
        if way.is_silent(now) {
            way.go_over(now, over);
            way.lost(now);
            way.confirm = Some(now);
        }
    }

    /// Returns the reply timeout for node `to`, normally `within`. It is longer in recovery mode,
    /// where both request and reply may need retransmitting.
    pub fn reply_timeout(&self, now: Time, to: &str, within: Duration) -> Duration {
        self.slack()
            + match self.ways.get(to) {
                Some(way) if way.is_careful(now) => within.max(RETRANSMIT_BACKOFF.longest * 2),
                _ => within,
            }
    }

    /// Returns when the next ack or retransmission is due.
    pub fn wake_at(&self) -> Option<Time> {
        self.ways.values().filter_map(Route::wake_at).min()
    }

    /// Returns the acks and retransmissions that are due.
    pub fn due(&mut self, now: Time) -> Vec<Parcel> {
        let mut due = Vec::new();
        for (to, way) in &mut self.ways {
            if way.wake_at().is_none_or(|at| at > now) {
                continue;
            }
            way.open.retain(|_, open| now.since(open.sent) < UNACKED_LIFETIME);
            let is_overdue = way.overdue_at().is_some_and(|at| at <= now);
            let is_late = |open: &Unconfirmed| open.again <= now && open.again < way.careful;
            let tries_others = way.detour.is_none()
                && way.detours_from <= now
                && (is_overdue || way.is_silent(now));
            if is_overdue || (tries_others && way.open.values().any(is_late)) {
                // Bodies sent after the overdue one are probably lost too.
                way.lost(now);
                way.open.values_mut().for_each(|open| open.again = now);
            }
            let acknowledges = way.acknowledge.take_if(|at| *at <= now).is_some();
            let confirms = way.confirm.take_if(|at| *at <= now).is_some();
            if confirms {
                way.complain(now);
            }
            let (mut said, careful) = (Vec::new(), way.careful);
            let is_late = |open: &Unconfirmed| open.again <= now && open.again < careful;
            let late = way.open.iter_mut().filter(|(_, open)| is_late(open));
            let mut repeats = 0;
            for (number, open) in late {
                if said.len() >= MAX_RETRANSMITTED {
                    open.again = now + RETRANSMIT_BACKOFF.first;
                    continue;
                }
                open.repeats += 1;
                open.again = now + RETRANSMIT_BACKOFF.after(open.repeats) + way.slack;
                repeats = open.repeats.max(repeats);
                said.push((*number, open.frames.clone(), open.asks));
            }
            if repeats > 1 && now.since(way.detour_at) >= ACK_TIMEOUT + way.slack {
                // The detour does not work any more.
                way.detour = None;
            }
            let mut over: Vec<String> = way.detour.clone().into_iter().collect();
            if repeats > 0 && tries_others {
                way.detours_from = now + DETOUR_SEARCH_INTERVAL;
                over.extend(self.others.iter().filter(|other| *other != to).cloned());
            }
            if said.is_empty() && (confirms || acknowledges) {
                said.push((0, Vec::new(), false));
            }
            if said.is_empty() {
                continue;
            }
            let body =
                |(number, frames, asks)| Self::body(now, self.run_id, way, number, frames, asks);
            let bodies = said.into_iter().map(body).collect();
            due.push(Parcel { to: to.clone(), bodies, over });
        }
        due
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
        to.hear(now, from, None, &mark(body), body["asks"] == true)
    }

    fn mark(body: &Value) -> DeliveryMark {
        DeliveryMark::read(&body["mark"]).unwrap()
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
        assert_eq!((said.len(), said[0].bodies.len(), said[0].over.len()), (1, 1, 0));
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
        assert_eq!(sent.over, [] as [String; 0]);
        assert_eq!(node.wake_at(), Some(START + ACK_TIMEOUT));
        let again = node.due(START + ACK_TIMEOUT).remove(0);
        assert_eq!((again.bodies.len(), again.over), (1, vec!["a".to_owned(), "b".to_owned()]));
        // It arrives over `b`, and so does the answer.
        let now = START + ACK_TIMEOUT * 2;
        assert!(hub.hear(now, "c", Some("b"), &mark(&again.bodies[0]), true));
        let answer = hub.due(now + REQUESTED_ACK_DELAY).remove(0);
        assert_eq!((answer.to.as_str(), answer.over), ("c", vec!["b".to_owned()]));
        node.hear(now + REQUESTED_ACK_DELAY, "hub", Some("b"), &mark(&answer.bodies[0]), false);
        let next = node.send(now + REQUESTED_ACK_DELAY, "hub", frames(2), true);
        assert_eq!(next.over, ["b"]);
        // Once something arrives directly, the partition has healed.
        node.hear(now + ACK_TIMEOUT, "hub", None, &mark(&answer.bodies[0]), false);
        assert!(node.send(now + ACK_TIMEOUT, "hub", frames(3), true).over.is_empty());
    }
}
