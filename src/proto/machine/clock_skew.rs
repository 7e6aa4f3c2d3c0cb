//! Detects clock skew between this process and others.
//!
//! No decision depends on these measurements (docs/design/gossip.md). Skew is logged so that an
//! operator can fix a clock before its timestamps mislead people. Handshakes and pings carry the
//! sender's clock. For gossip, the origin's clock is the message's publication time plus its age.
//!
//! A late message looks like one of a slow clock. But delays vary, and skew does not. So a small
//! difference that a delay could explain counts only once a second measurement agrees.
//!
//! Skew is logged at most once an hour per process. Memory is bounded, however many senders report
//! a wrong time.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::event::Event;
use super::turn::Turn;
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;

/// Skew below this is ignored. Networks delay messages, and not every clock is synchronised.
const TOLERANCE: Duration = Duration::from_secs(10);
/// Time after which a difference is logged again.
const REPEAT_AFTER: Duration = Duration::from_secs(3_600);
/// How long measuring pauses after this process was suspended. Messages that queued up meanwhile
/// would make their senders' clocks look slow.
const UNSURE_AFTER_SLEEP: Duration = Duration::from_secs(5);
/// Time by which a ping may be older than the last right time of its sender. That time may have
/// come over another connection, while the ping waited for a slow or cut link.
const OVERTAKEN: Duration = Duration::from_secs(120);
/// Differences between two clocks that a delayed message could also explain.
const DOUBTFUL: Range<Duration> = TOLERANCE..OVERTAKEN;
/// Greatest difference in milliseconds between two measurements that agree.
const AGREEMENT: u64 = 500;
/// Time for which a measurement of a process without a connection counts in the metric.
const CURRENT: Duration = Duration::from_secs(300);
/// Smallest ping number that is read as a timestamp: a day in 2001, in Unix microseconds.
const MIN_CLOCK_PING: u64 = 1_000_000_000_000_000;
/// Maximum number of processes whose skew is tracked. A new entry evicts the least recently logged
/// one, provided that entry is older than [`REPEAT_AFTER`].
const MAX_ORIGINS: usize = 1_024;

/// The skew of one process's clock.
#[derive(Clone, Copy, Debug)]
struct Offset {
    /// Milliseconds by which the clock is ahead. 0 if it is right again.
    ahead: i64,
    measured: Time,
    logged: Time,
}

/// The measured clock skew of other processes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Clocks {
    offsets: BTreeMap<Addr, Offset>,
    /// The last measurement of each clock that seemed a little behind in a handshake.
    unconfirmed: BTreeMap<Addr, i64>,
    /// Processes whose clocks were within `TOLERANCE` in a handshake or ping, and when.
    last_right: BTreeMap<Addr, Time>,
    /// Nothing is measured before this time, because this process slept.
    unsure_until: Time,
}

impl Clocks {
    /// Measures a peer's skew, and logs it if it is large. `clock` is the peer's time in Unix
    /// milliseconds, or 0 if it sent none.
    pub(crate) fn observe<R, K>(&mut self, turn: &mut Turn<'_, R, K>, peer: Addr, clock: u64) {
        if clock == 0 {
            return;
        }
        let ahead = i128::from(clock) - i128::from(turn.wall().millis());
        let ahead = i64::try_from(ahead).unwrap_or(i64::MAX);
        let difference = Duration::from_millis(ahead.unsigned_abs());

        // A delayed message looks as if its sender's clock were behind. But delays vary, and skew
        // does not. So a difference that a delay could explain is only remembered, and counts once
        // a second measurement agrees.
        let may_be_late = ahead < 0 && DOUBTFUL.contains(&difference);
        if may_be_late && !self.confirms(&peer, ahead) {
            if self.unconfirmed.len() >= MAX_ORIGINS {
                self.unconfirmed.pop_first();
            }
            self.unconfirmed.insert(peer, ahead);
            return;
        }

        // Remember when this clock was last right, to judge the times in later pings and gossip.
        if difference >= TOLERANCE {
            self.last_right.remove(&peer);
        } else {
            self.note_agreement(turn.now, peer);
        }
        self.record(turn, peer, ahead);
    }

    /// Notes that a peer's clock is right. A full table first drops its old entries.
    fn note_agreement(&mut self, now: Time, peer: Addr) {
        self.unconfirmed.remove(&peer);
        if self.last_right.len() >= MAX_ORIGINS {
            self.last_right.retain(|_, at| now.since(*at) < REPEAT_AFTER);
        }
        if self.last_right.len() < MAX_ORIGINS {
            self.last_right.insert(peer, now);
        }
    }

    /// Whether a measurement agrees with the last doubtful one of the same peer.
    fn confirms(&self, peer: &Addr, ahead: i64) -> bool {
        self.unconfirmed.get(peer).is_some_and(|before| before.abs_diff(ahead) <= AGREEMENT)
    }

    /// Measures the skew of a peer's clock from its ping, unless a delay could explain the
    /// difference. The `number` of a ping is its sender's time in Unix microseconds. Numbers too
    /// small for that are ignored.
    pub(crate) fn observe_ping<R, K>(
        &mut self,
        turn: &mut Turn<'_, R, K>,
        peer: Addr,
        number: u64,
    ) {
        if number < MIN_CLOCK_PING {
            return;
        }

        // A ping that seems old may only have waited on a slow or cut link. It may have waited ever
        // since the sender's clock was last found right, and for `OVERTAKEN` before that, because
        // that measurement may have come over another connection.
        let behind = turn.wall().since(Time::from_micros(number));
        let since_right =
            self.last_right.get(&peer).map_or(Duration::ZERO, |at| turn.now.since(*at));
        let may_be_late = (TOLERANCE..since_right + OVERTAKEN).contains(&behind);

        // Such a ping counts only if a handshake has shown the same difference. Two pings that
        // agree prove nothing, because all pings in a long queue may be late by the same time.
        let ahead = i64::try_from(behind.as_millis()).map_or(i64::MIN, |behind| -behind);
        if !may_be_late || self.confirms(&peer, ahead) {
            self.observe(turn, peer, number / 1_000);
        }
    }

    /// Records the skew that a gossip message suggests, in milliseconds. Ignored if a recent
    /// handshake or ping showed no skew. Message times derive from the origin's clock at startup,
    /// and that clock may have been corrected since. A small skew is ignored too, because the age
    /// of a message that was delayed on several links is only an estimate.
    pub(crate) fn observe_message<R, K>(
        &mut self,
        turn: &mut Turn<'_, R, K>,
        origin: Addr,
        ahead: i64,
    ) {
        let has_agreed_lately =
            self.last_right.get(&origin).is_some_and(|at| turn.now.since(*at) < REPEAT_AFTER);
        let is_doubtful = DOUBTFUL.contains(&Duration::from_millis(ahead.unsigned_abs()));
        if !is_doubtful && !has_agreed_lately {
            self.record(turn, origin, ahead);
        }
    }

    /// Records that a peer's clock is `ahead` milliseconds ahead (negative means behind). A skew is
    /// logged at most once an hour for each peer.
    fn record<R, K>(&mut self, turn: &mut Turn<'_, R, K>, peer: Addr, ahead: i64) {
        // After a sleep of this process, queued messages make their senders' clocks look slow.
        if turn.now < self.unsure_until {
            return;
        }

        // An entry is kept even if the skew is gone. Otherwise a flapping clock would bypass the
        // limit of one line an hour.
        let is_right = Duration::from_millis(ahead.unsigned_abs()) < TOLERANCE;
        if let Some(offset) = self.offsets.get_mut(&peer)
            && (is_right || turn.now.since(offset.logged) < REPEAT_AFTER)
        {
            offset.ahead = if is_right { 0 } else { ahead };
            offset.measured = turn.now;
            return;
        }
        if is_right {
            return;
        }

        // In a full table, the entry that was logged longest ago gives way.
        if self.offsets.len() >= MAX_ORIGINS && !self.offsets.contains_key(&peer) {
            let oldest = self.offsets.iter().min_by_key(|(_, offset)| offset.logged);
            let Some((&oldest, offset)) = oldest else { return };
            if turn.now.since(offset.logged) < REPEAT_AFTER {
                // Many clocks were wrong within an hour, and more lines would not help.
                return;
            }
            self.offsets.remove(&oldest);
        }

        self.offsets.insert(peer, Offset { ahead, measured: turn.now, logged: turn.now });
        turn.log(Event::ClockSkew { peer, ahead });
    }

    /// Stops measuring for a while, because this process slept.
    pub(crate) fn pause_after_sleep(&mut self, now: Time) {
        self.unsure_until = now + UNSURE_AFTER_SLEEP;
    }

    /// Adjusts the recorded skews after the local clock jumped by `by` milliseconds (negative means
    /// backwards).
    pub(crate) fn own_clock_set(&mut self, by: i64) {
        self.unconfirmed.clear();
        for offset in self.offsets.values_mut().filter(|offset| offset.ahead != 0) {
            offset.ahead = offset.ahead.saturating_sub(by);
            if Duration::from_millis(offset.ahead.unsigned_abs()) < TOLERANCE {
                offset.ahead = 0;
            }
        }
    }

    /// The largest skew in either direction, in milliseconds (positive means ahead). 0 if none.
    #[cfg(test)]
    pub(crate) fn worst(&self) -> i64 {
        let offsets = self.offsets.values().map(|offset| offset.ahead);
        offsets.max_by_key(|offset| offset.unsigned_abs()).unwrap_or(0)
    }

    /// The largest skew that still exists. The skew of a process ends with its membership. Without
    /// a connection, over which a corrected clock would be reported, it also ends a while after its
    /// last measurement.
    pub(crate) fn present(
        &self,
        now: Time,
        is_member: impl Fn(&Addr) -> bool,
        is_connected: impl Fn(&Addr) -> bool,
    ) -> Duration {
        let present = self.offsets.iter().filter(|(process, offset)| {
            is_member(process) && (is_connected(process) || now.since(offset.measured) < CURRENT)
        });
        let largest = present.map(|(_, offset)| offset.ahead.unsigned_abs()).max();
        Duration::from_millis(largest.unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::machine::interface::Effect;

    const START: Time = Time::from_millis(1_800_000_000_000);

    type Lines = Vec<Effect<(), ()>>;

    fn addr(port: u16) -> Addr {
        ([127, 0, 0, 1], port).into()
    }

    #[test]
    fn clock_skew_is_logged_once_an_hour() {
        let peer = addr(6000);
        let (mut clocks, mut lines) = (Clocks::default(), Lines::new());
        for minute in 0..=120_u64 {
            let now = START + Duration::from_secs(minute * 60);
            let turn = &mut Turn { now, ahead: 0, effects: &mut lines };
            clocks.observe(turn, peer, now.millis() - 600_000);
            clocks.observe(turn, addr(6001), now.millis() + 3_000);
            clocks.observe(turn, addr(6002), 0);
        }
        assert_eq!(lines.len(), 3, "{lines:?}");
        assert_eq!(clocks.worst(), -600_000);
    }

    #[test]
    fn flapping_clock_skew_is_not_logged_more_often() {
        let peer = addr(6000);
        let (mut clocks, mut lines) = (Clocks::default(), Lines::new());
        for minute in 0..120_u64 {
            let now = START + Duration::from_secs(minute * 60);
            let turn = &mut Turn { now, ahead: 0, effects: &mut lines };
            let ahead = if minute % 2 == 0 { 600_000 } else { 0 };
            clocks.observe(turn, peer, now.millis() + ahead);
            assert_eq!(clocks.worst(), ahead.cast_signed(), "minute {minute}");
        }
        assert_eq!(lines.len(), 2, "{lines:?}");
    }

    #[test]
    fn skew_is_reset_by_a_clock_step_and_not_measured_after_a_sleep() {
        let peer = addr(6000);
        let now = START;
        let (mut clocks, mut lines) = (Clocks::default(), Lines::new());
        clocks.pause_after_sleep(now);
        clocks.observe(&mut Turn { now, ahead: 0, effects: &mut lines }, peer, 1);
        assert_eq!((clocks.worst(), lines.len()), (0, 0), "it lay in a buffer meanwhile");

        let now = now + UNSURE_AFTER_SLEEP;
        let theirs = now.millis() + 600_000;
        clocks.observe(&mut Turn { now, ahead: 0, effects: &mut lines }, peer, theirs);
        assert_eq!((clocks.worst(), lines.len()), (600_000, 1));
        clocks.own_clock_set(599_000);
        assert_eq!(clocks.worst(), 0);
        clocks.observe(&mut Turn { now, ahead: 599_000_000, effects: &mut lines }, peer, theirs);
        assert_eq!((clocks.worst(), lines.len()), (0, 1));
    }

    #[test]
    fn a_late_handshake_is_no_skew_and_a_slow_clock_is_one_while_its_process_is_a_member() {
        let peer = addr(6000);
        let now = START;
        let (mut clocks, mut lines) = (Clocks::default(), Lines::new());
        let turn = &mut Turn { now, ahead: 0, effects: &mut lines };
        for delay in [15_000, 12_600, 0, 12_600] {
            clocks.observe(turn, peer, now.millis() - delay);
        }
        clocks.observe_ping(turn, peer, (now.millis() - 25_000) * 1_000);
        assert_eq!(clocks.worst(), 0);
        clocks.observe(turn, peer, now.millis() - 59_000);
        clocks.observe_ping(turn, peer, (now.millis() - 59_020) * 1_000);
        assert_eq!((clocks.worst(), lines.len()), (-59_020, 1));
        let seconds = |after, is_member, is_connected| {
            clocks.present(now + after, |_| is_member, |_| is_connected).as_secs()
        };
        assert_eq!([seconds(Duration::ZERO, true, false), seconds(CURRENT, true, true)], [59, 59]);
        assert_eq!([seconds(Duration::ZERO, false, false), seconds(CURRENT, true, false)], [0, 0]);
    }

    #[test]
    #[ignore = "deep suite"]
    fn strangers_with_wrong_clocks_fill_neither_the_log_nor_memory() {
        let now = START;
        let (mut clocks, mut lines) = (Clocks::default(), Lines::new());
        let turn = &mut Turn { now, ahead: 0, effects: &mut lines };
        for port in 1..=u16::MAX {
            clocks.observe(turn, addr(port), u64::MAX);
        }
        assert_eq!((clocks.offsets.len(), lines.len()), (MAX_ORIGINS, MAX_ORIGINS));
    }
}
