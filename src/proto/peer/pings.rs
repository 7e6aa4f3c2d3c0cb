//! Pings: they show that a neighbour is alive, and measure the round trip to it.
//!
//! All work that is due once in a ping interval runs with the round of pings, so that an idle peer
//! rarely wakes up.

use std::time::Duration;

use rand::RngExt;

use super::context::{Context, seniority};
use crate::proto::base::sorted::{SortedMap, SortedSet};
use crate::proto::base::time::Time;
use crate::proto::base::timers::Alarm;
use crate::proto::gossip::plumtree::Plumtree;
use crate::proto::machine::{Conn, Remote};
use crate::proto::message::Message;

/// In a large network a peer pings all its neighbours once in this many rounds, to measure round
/// trips.
const ROUNDS_PER_MEASUREMENT: u32 = 16;
/// In a large network the older of two neighbours pings only after a silence of this many ping
/// intervals. With exactly one interval it would often ping just before the younger one does.
const SILENT_INTERVALS: f64 = 1.1;
/// Interval of the pings to a neighbour whose message takes long to arrive. Its own pings wait behind
/// that message, so it gets no answers.
const PING_WHILE_ARRIVING: Duration = Duration::from_secs(1);
/// Longest doubted round trip for which payloads are held back. They wait for at most three of them.
const MAX_DOUBT: Duration = Duration::from_millis(500);

/// The rounds of pings.
#[derive(Debug, Default)]
pub(super) struct Pings {
    next_round: Alarm,
    /// When each link was last pinged because a message took long to arrive.
    reassured: SortedMap<Conn, Time>,
    /// When the wall clock was last set. Pings carry its time, so earlier ones measure nothing.
    clock_set: Time,
    /// Since when the links whose distance is in doubt wait for an empty uplink, to be pinged then.
    measures: Option<Time>,
    /// When that was last done without any payload on its way.
    quiet_ping: Option<Time>,
    /// The neighbours that were busy when they sent their next pong.
    busy: SortedSet<Conn>,
    transits: SortedMap<Conn, Transit>,
}

/// The microseconds from the time in a neighbour's ping to its arrival. They include the difference of the two clocks.
#[derive(Clone, Copy, Debug)]
struct Transit {
    least: i64,
    last: i64,
    arrived: Time,
}

impl Pings {
    pub fn wake_at(&self) -> Option<Time> {
        self.next_round.next()
    }

    /// Sets the first round to a random time in the first interval. So the work of each round is
    /// spread over the interval even if thousands of peers have started together.
    pub fn start(&mut self, cx: &mut Context) {
        let interval = cx.config.detection.ping_interval;
        let first = if cx.is_scale_free() {
            interval.mul_f64(cx.rng.random())
        } else {
            cx.jitter(interval)
        };
        self.next_round.set(cx.now() + first);
    }

    /// Pings the neighbours that are due, and schedules the next round. A peer that `is_busy` pings all, because
    /// the others cannot tell its queues from a distance.
    pub fn wake(&mut self, cx: &mut Context, is_busy: bool) {
        self.measures = (cx.is_scale_free() && doubts(cx).next().is_some()).then(|| cx.now());
        self.next_round.set(cx.now() + cx.config.detection.ping_interval);
        if cx.is_scale_free() {
            ping_neighbours(cx, is_busy);
        } else {
            ping_silent_neighbours(cx);
        }
    }

    /// Pings a neighbour now and then while parts of its message arrive.
    pub fn part_arrived(&mut self, cx: &mut Context, conn: Conn) {
        let last = self.reassured.entry(conn).or_default();
        if cx.now().since(*last) >= PING_WHILE_ARRIVING {
            *last = cx.now();
            ping(cx, vec![conn]);
        }
    }

    /// Pings a neighbour again at once while its distance is not known.
    pub fn round_trip_measured(&self, cx: &mut Context, link: Remote) {
        let is_unknown =
            cx.neighbours.get(&link.addr).is_some_and(|neighbour| neighbour.round_trip().is_none());
        if is_unknown && cx.is_scale_free() {
            ping(cx, vec![link.conn]);
        }
    }

    /// Pings the neighbours whose distance is in doubt, once no payload is under way to them. Their further payloads
    /// wait for that. Returns the time at which the next of these waits ends.
    ///
    /// Each link waits only as long as its own doubt allows, because that of a limping neighbour may never be empty. The
    /// other links go on, because their prompt answers show that they fill no queue at this peer.
    pub fn measure(&mut self, cx: &mut Context, gossip: &mut Plumtree) -> Option<Time> {
        let mut waits: Vec<(Conn, Time)> = Vec::new();
        if let Some(since) = self.measures {
            waits.extend(doubts(cx).map(|(conn, doubt)| (conn, since + doubt.min(MAX_DOUBT) * 3)));
            let is_empty = !waits.iter().any(|(conn, _)| gossip.uplink.is_link_busy(*conn));
            if is_empty && !gossip.is_receiving(cx.now()) {
                self.quiet_ping = Some(cx.now());
                ping(cx, waits.iter().map(|(conn, _)| *conn).collect());
            }
            waits.retain(|(_, until)| !is_empty && cx.now() < *until);
            self.measures.take_if(|_| waits.is_empty());
        }
        gossip.uplink.hold_back(waits.iter().map(|(conn, _)| *conn).collect());
        waits.into_iter().map(|(_, until)| until).min()
    }

    pub fn ping_received(&mut self, now: Time, conn: Conn, number: u64) {
        let last = now.micros().wrapping_sub(number).cast_signed();
        // Clocks drift apart by less than a microsecond in each millisecond.
        let drifted = |before: &Transit| {
            before.least.saturating_add(now.since(before.arrived).as_millis() as i64)
        };
        let least = self.transits.get(&conn).map_or(last, drifted).min(last);
        self.transits.insert(conn, Transit { least, last, arrived: now });
    }

    /// The time that a neighbour's last ping has spent in queues.
    pub fn last_delay(&self, conn: Conn) -> Duration {
        Duration::from_micros(
            self.transits.get(&conn).map_or(0, |transit| transit.last.abs_diff(transit.least)),
        )
    }

    pub fn mark_busy(&mut self, conn: Conn) {
        self.busy.insert(conn);
    }

    /// Whether the pong that has just arrived cannot have waited behind payloads.
    pub fn is_quiet(&mut self, now: Time, conn: Conn, took: Duration) -> bool {
        !self.busy.remove(&conn) && self.quiet_ping.is_some_and(|at| at + took == now)
    }

    pub fn link_down(&mut self, conn: Conn) {
        self.busy.remove(&conn);
        self.transits.remove(&conn);
        self.reassured.remove(&conn);
    }

    pub fn mark_clock_set(&mut self, now: Time) {
        self.clock_set = now;
    }

    /// The round trip that a pong with this number shows.
    pub fn round_trip(&self, cx: &Context, number: u64) -> Option<Duration> {
        let sent = Time::from_micros(number).shifted(cx.ahead().saturating_neg());
        (self.clock_set..=cx.now()).contains(&sent).then(|| cx.now().since(sent))
    }
}

/// The links whose route may have become longer, each with its new round trip. This peer's own delay may explain others.
fn doubts(cx: &Context) -> impl Iterator<Item = (Conn, Duration)> {
    let all = cx.neighbours.values().filter_map(|link| Some((link.conn, link.measured.doubt()?)));
    all.filter(|(_, doubt)| !cx.own_delay.explains(cx.now(), *doubt))
}

/// Sends a ping over each connection. It carries the time of this peer's wall clock.
pub(super) fn ping(cx: &mut Context, conns: Vec<Conn>) {
    let number = cx.wall().micros();
    cx.turn().send_many(conns, Message::Ping(number));
}

/// Pings the neighbours. One ping and its answer show both sides that the other is alive, and
/// pings are most of an idle peer's work. So in a large network only the younger of two
/// neighbours pings regularly. The older one pings now and then, to measure the round trip.
fn ping_neighbours(cx: &mut Context, is_busy: bool) {
    let all = is_busy || !cx.is_large() || cx.rng.random_ratio(1, ROUNDS_PER_MEASUREMENT);
    let detection = &cx.config.detection;
    let (interval, timeout) = (detection.ping_interval, detection.suspect_timeout);
    // Cap the silence, so that after a skipped ping the next one still has a full interval to
    // be answered before the suspect timeout.
    let silent = interval.mul_f64(SILENT_INTERVALS).min(timeout.saturating_sub(interval * 2));
    let (mine, now) = (seniority(&cx.members, &cx.me()), cx.now());
    let due = cx.neighbours.iter().filter(|(peer, neighbour)| {
        all || seniority(&cx.members, peer) < mine || now.since(neighbour.heard) >= silent
    });
    ping(cx, due.map(|(_, neighbour)| neighbour.conn).collect());
}

/// Pings only neighbours that would become suspects after two more silent intervals. Hub and
/// full overlays use this to save messages. The older of two neighbours waits one interval
/// longer, because one ping shows both sides that the other is alive.
fn ping_silent_neighbours(cx: &mut Context) {
    let detection = &cx.config.detection;
    let (interval, timeout) = (detection.ping_interval, detection.suspect_timeout);
    let (mine, now) = (seniority(&cx.members, &cx.me()), cx.now());
    let due = cx.neighbours.iter().filter(|(peer, neighbour)| {
        let is_older = mine < seniority(&cx.members, peer);
        let left = if is_older { interval } else { interval * 2 };
        now.since(neighbour.heard) >= timeout.saturating_sub(left)
    });
    ping(cx, due.map(|(_, neighbour)| neighbour.conn).collect());
}
