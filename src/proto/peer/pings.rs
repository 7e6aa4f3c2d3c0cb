//! Pings: they show that a neighbour is alive, and measure the round trip to it.
//!
//! All work that is due once in a ping interval runs with the round of pings, so that an idle peer
//! rarely wakes up.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::RngExt;

use super::context::{Context, seniority};
use crate::proto::base::time::Time;
use crate::proto::base::timers::Alarm;
use crate::proto::flow::Flow;
use crate::proto::machine::{Conn, Remote};
use crate::proto::message::Message;

/// Silence of a neighbour, in ping intervals, that a working link does not have.
pub(super) const QUIET_INTERVALS: f64 = 1.5;
/// In a large network a peer pings all its neighbours once in this many rounds, to measure round
/// trips.
const ROUNDS_PER_MEASUREMENT: u32 = 16;
/// In a large network the older of two neighbours pings only after a silence of this many ping
/// intervals. With exactly one interval it would often ping just before the younger one does.
const SILENT_INTERVALS: f64 = 1.1;
/// Interval of the pings to a neighbour whose message takes long to arrive. Its own pings wait
/// behind that message, so it gets no answers. Its writes wait for their copy only while it has
/// such signs of progress.
const PING_WHILE_ARRIVING: Duration = Duration::from_millis(400);
/// Longest doubted round trip for which payloads are held back. They wait for at most three of
/// them.
const MAX_DOUBT: Duration = Duration::from_millis(500);

/// The rounds of pings.
///
/// A link's round trip is *in doubt* if its last answers were all late. Its route may have become
/// longer, or the answers may only have waited behind payloads. A *quiet* ping settles that: it is
/// sent while no payload is under way.
#[derive(Debug, Default)]
pub(super) struct Pings {
    next_round: Alarm,
    /// When each link was last pinged because a message took long to arrive.
    reassured: BTreeMap<Conn, Time>,
    /// When the wall clock was last set. Pings carry its time, so earlier ones measure nothing.
    clock_set: Time,
    /// Since when the links whose distance is in doubt wait for an empty uplink, to be pinged then.
    measuring_since: Option<Time>,
    /// When those links were last pinged without any payload on its way.
    quiet_ping: Option<Time>,
    /// The neighbours that were busy when they sent their next pong.
    busy: BTreeSet<Conn>,
    transits: BTreeMap<Conn, Transit>,
}

/// The microseconds from the time in a neighbour's ping to its arrival. They include the difference
/// of the two clocks.
#[derive(Clone, Copy, Debug)]
struct Transit {
    /// The shortest transit so far, which counts as one without a wait in a queue.
    least: i64,
    last: i64,
    /// When the last ping has arrived.
    arrived: Time,
}

/// A link whose payloads are held back for a quiet ping, at most until this time.
struct Wait {
    conn: Conn,
    until: Time,
}

impl Pings {
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.next_round.next()
    }

    /// Sets the first round to a random time in the first interval. So the work of each round is
    /// spread over the interval even if thousands of peers have started together.
    pub(crate) fn start(&mut self, cx: &mut Context) {
        let interval = cx.config.detection.ping_interval;
        let first = if cx.is_scale_free() {
            interval.mul_f64(cx.rng.random())
        } else {
            cx.jitter(interval)
        };
        self.next_round.set(cx.now() + first);
    }

    /// Pings the neighbours that are due, and schedules the next round. A peer that `is_busy` pings
    /// all, because the others cannot tell its queues from a distance.
    pub(crate) fn wake(&mut self, cx: &mut Context, is_busy: bool) {
        // Each round begins a new attempt to measure the round trips that are in doubt.
        let has_doubts = cx.is_scale_free() && doubts(cx).next().is_some();
        self.measuring_since = has_doubts.then_some(cx.now());

        self.next_round.set(cx.now() + cx.config.detection.ping_interval);
        if cx.is_scale_free() {
            ping_neighbours(cx, is_busy);
        } else {
            ping_silent_neighbours(cx);
        }
    }

    /// Pings a neighbour now and then while parts of its message arrive. The neighbour's own pings
    /// wait behind that message, so it would get no sign of life otherwise. Returns whether a ping
    /// was due.
    pub(crate) fn part_arrived(&mut self, cx: &mut Context, conn: Conn) -> bool {
        let last = self.reassured.entry(conn).or_default();
        let is_due = cx.now().since(*last) >= PING_WHILE_ARRIVING;
        if is_due {
            *last = cx.now();
            ping(cx, vec![conn]);
        }
        is_due
    }

    /// Pings a neighbour again at once while its distance is not known.
    pub(crate) fn round_trip_measured(&self, cx: &mut Context, link: Remote) {
        let is_unknown =
            cx.neighbours.get(&link.addr).is_some_and(|neighbour| neighbour.round_trip().is_none());
        if is_unknown && cx.is_scale_free() {
            ping(cx, vec![link.conn]);
        }
    }

    /// Measures the links whose round trip is [in doubt](Pings). To rule out a wait behind
    /// payloads, new payloads for these links are held back, and the links are pinged once they are
    /// empty. Returns the time at which the next of these pauses ends.
    ///
    /// Each link pauses for at most three of its late round trips, because the link to a slow
    /// neighbour may never be empty. The other links go on: their prompt pongs show that they fill
    /// no queue here.
    pub(crate) fn measure(&mut self, cx: &mut Context, flow: &mut Flow) -> Option<Time> {
        let mut waits: Vec<Wait> = Vec::new();
        if let Some(since) = self.measuring_since {
            waits.extend(
                doubts(cx)
                    .map(|(conn, doubt)| Wait { conn, until: since + doubt.min(MAX_DOUBT) * 3 }),
            );

            // A ping shows the true round trip only if neither it nor its pong can wait behind
            // payloads.
            let are_links_empty = !waits.iter().any(|wait| flow.uplink.is_link_busy(wait.conn));
            if are_links_empty && !flow.downlink.is_receiving(cx.now()) {
                self.quiet_ping = Some(cx.now());
                ping(cx, waits.iter().map(|wait| wait.conn).collect());
            }

            // The attempt ends when the links are empty, or when all have waited long enough.
            waits.retain(|wait| !are_links_empty && cx.now() < wait.until);
            if waits.is_empty() {
                self.measuring_since = None;
            }
        }

        flow.uplink.hold_back(waits.iter().map(|wait| wait.conn).collect());
        waits.iter().map(|wait| wait.until).min()
    }

    /// Notes how long a neighbour's ping has taken. Its `number` is the time at which it was sent.
    pub(crate) fn ping_received(&mut self, now: Time, conn: Conn, number: u64) {
        let last = now.micros().wrapping_sub(number).cast_signed();

        // Clocks drift apart by less than a microsecond in each millisecond. The least transit may
        // have risen by that much.
        let least = match self.transits.get(&conn) {
            Some(before) => {
                let drift = now.since(before.arrived).as_millis() as i64;
                before.least.saturating_add(drift).min(last)
            }
            None => last,
        };
        self.transits.insert(conn, Transit { least, last, arrived: now });
    }

    /// The time that a neighbour's last ping has spent in queues.
    pub(crate) fn last_delay(&self, conn: Conn) -> Duration {
        let micros =
            self.transits.get(&conn).map_or(0, |transit| transit.last.abs_diff(transit.least));
        Duration::from_micros(micros)
    }

    pub(crate) fn mark_busy(&mut self, conn: Conn) {
        self.busy.insert(conn);
    }

    /// Whether the pong that has just arrived cannot have waited behind payloads.
    pub(crate) fn is_quiet(&mut self, now: Time, conn: Conn, took: Duration) -> bool {
        let was_neighbour_busy = self.busy.remove(&conn);
        let answers_quiet_ping = self.quiet_ping.is_some_and(|at| at + took == now);
        answers_quiet_ping && !was_neighbour_busy
    }

    pub(crate) fn link_down(&mut self, conn: Conn) {
        self.busy.remove(&conn);
        self.transits.remove(&conn);
        self.reassured.remove(&conn);
    }

    pub(crate) fn mark_clock_set(&mut self, now: Time) {
        self.clock_set = now;
    }

    /// The round trip that a pong with this number shows. The number is the wall clock at the ping.
    /// None if that time is in the future, or before the clock was last set.
    pub(crate) fn round_trip(&self, cx: &Context, number: u64) -> Option<Duration> {
        let sent = Time::from_micros(number).shifted(cx.ahead().saturating_neg());
        (self.clock_set..=cx.now()).contains(&sent).then(|| cx.now().since(sent))
    }
}

/// The links whose route may have become longer, each with its new round trip. Those are left out
/// whose late answers this peer's own wait for a processor may explain.
fn doubts(cx: &Context) -> impl Iterator<Item = (Conn, Duration)> {
    let doubted =
        cx.neighbours.values().filter_map(|link| Some((link.conn, link.measured.doubt()?)));
    doubted.filter(|(_, doubt)| !cx.own_delay.explains(cx.now(), *doubt))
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
    let pings_all = is_busy || !cx.is_large() || cx.rng.random_ratio(1, ROUNDS_PER_MEASUREMENT);

    // A silent neighbour is pinged in any case. Cap the silence, so that after a skipped ping the
    // next one still has a full interval to be answered before the suspect timeout.
    let interval = cx.config.detection.ping_interval;
    let timeout = cx.config.detection.suspect_timeout;
    let max_silence = interval.mul_f64(SILENT_INTERVALS).min(timeout.saturating_sub(interval * 2));

    let mine = seniority(&cx.members, &cx.me());
    let due = cx.neighbours.iter().filter(|(peer, neighbour)| {
        let is_silent = cx.now().since(neighbour.last_received) >= max_silence;
        pings_all || is_silent || seniority(&cx.members, peer) < mine
    });
    ping(cx, due.map(|(_, neighbour)| neighbour.conn).collect());
}

/// Pings only neighbours that would become suspects after two more silent intervals. Hub and
/// full overlays use this to save messages. The older of two neighbours waits one interval
/// longer, because one ping shows both sides that the other is alive.
fn ping_silent_neighbours(cx: &mut Context) {
    let interval = cx.config.detection.ping_interval;
    let timeout = cx.config.detection.suspect_timeout;
    let mine = seniority(&cx.members, &cx.me());

    let due = cx.neighbours.iter().filter(|(peer, neighbour)| {
        let is_this_peer_older = mine < seniority(&cx.members, peer);
        let time_left = if is_this_peer_older { interval } else { interval * 2 };
        cx.now().since(neighbour.last_received) >= timeout.saturating_sub(time_left)
    });
    ping(cx, due.map(|(_, neighbour)| neighbour.conn).collect());
}
