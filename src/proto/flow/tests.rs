//! The verdicts about the sending side of a link. Those about incoming transfers are tested with a
//! whole peer, in `peer::tests::offers`.

use super::downlink::Fetch;
use super::payloads::Payloads;
use super::*;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::Message;
use crate::proto::message::signal::{Intake, RateLimit, Signal};

const MILLISECOND: Duration = Duration::from_millis(1);
/// Bytes a second.
const FAST: u64 = 100_000_000;
const THIN: u64 = 100_000;

/// The flow control of a peer with links that are numbered from 0.
struct Rig {
    flow: Flow,
    now: Time,
}

impl Rig {
    /// Each neighbour has reported its rate. 0 is none.
    fn with_rates(rates: &[u64]) -> Self {
        let mut rig = Self { flow: Flow::default(), now: Time::from_millis(1_000_000) };
        for (conn, rate) in (0..).zip(rates) {
            rig.flow.link_up(conn, LinkKind::Neighbour);
            rig.flow.uplink.set_intake(rig.now, conn, Intake { rate: *rate, is_backlogged: false });
        }
        rig
    }

    /// Sends a payload, and its mark.
    fn send(&mut self, conn: Conn, bytes: usize) {
        let turn = &mut PeerTurn { now: self.now, ahead: 0, effects: &mut Vec::new() };
        let mut payloads = Payloads::default();
        payloads.send(turn, vec![conn], Message::Ping(0), bytes);
        self.flow.uplink.count(turn.now, &mut payloads);
        self.flow.uplink.request_receipt(turn, conn);
    }

    /// Sends a payload, whose receipt arrives after this time.
    fn carry(&mut self, conn: Conn, bytes: usize, time: Duration) {
        self.send(conn, bytes);
        self.now = self.now + time;
        self.flow.uplink.confirm(self.now, conn, u64::MAX);
    }

    /// Fetches this many bytes, which arrive after this time.
    fn fetch(&mut self, conn: Conn, bytes: usize, time: Duration) {
        let downlink = &mut self.flow.downlink;
        let runs = vec![(1, 1)];
        let fetch = Fetch { serial: 1, since: self.now, tag: [0; 8], runs, bytes, is_bulk: false };
        downlink.begin_fetch(conn, fetch);
        self.now = self.now + time;
        downlink.message_arrived(self.now, conn, true);
        downlink.end_fetches(self.now, conn, 1, false, |_| {});
    }

    fn is_backed_up(&self, conn: Conn) -> bool {
        self.flow.uplink.is_backed_up(self.now, conn)
    }

    fn slow_links(&self) -> Vec<Conn> {
        let pace = self.flow.pace(self.now);
        self.flow.uplink.links.keys().copied().filter(|conn| pace.is_slow(*conn)).collect()
    }
}

#[test]
fn a_link_is_backed_up_beyond_a_window_that_grows_with_what_it_has_carried() {
    let mut rig = Rig::with_rates(&[0]);
    rig.send(0, WINDOW);
    assert!(!rig.is_backed_up(0));
    rig.send(0, WINDOW);
    assert!(rig.is_backed_up(0));

    rig.carry(0, WINDOW, MILLISECOND);
    rig.send(0, 2 * WINDOW);
    assert!(!rig.is_backed_up(0));
}

#[test]
fn a_link_crawls_from_an_overdue_receipt_until_one_is_in_time() {
    let mut rig = Rig::with_rates(&[0, 0, 0]);
    rig.send(0, 1_000);
    rig.now = rig.now + 2 * SILENCE;
    assert!(rig.is_backed_up(0), "the receipt is overdue");

    rig.flow.uplink.confirm(rig.now, 0, u64::MAX);
    rig.now = rig.now + 60 * SILENCE;
    assert!(rig.is_backed_up(0), "time alone shows no recovery");

    rig.carry(0, 1_000, MILLISECOND);
    assert!(!rig.is_backed_up(0));
}

#[test]
fn a_neighbour_is_slow_by_its_rate_or_by_its_silence() {
    let mut rig = Rig::with_rates(&[THIN, FAST / 3, FAST, FAST, FAST]);
    assert_eq!(rig.slow_links(), [0]);

    rig.send(4, LARGE);
    rig.now = rig.now + 2 * SILENCE;
    assert_eq!(rig.slow_links(), [0, 4]);
}

#[test]
fn silent_neighbours_are_slow_unless_all_are() {
    let mut rig = Rig::with_rates(&[FAST; 3]);
    rig.send(0, LARGE);
    rig.send(1, LARGE);
    rig.now = rig.now + 2 * SILENCE;
    assert_eq!(rig.slow_links(), [0, 1]);

    rig.send(2, LARGE);
    rig.now = rig.now + 2 * SILENCE;
    assert_eq!(rig.slow_links(), [0; 0]);
}

#[test]
fn most_neighbours_are_slow_only_if_each_is_limited_itself() {
    let mut rig = Rig::with_rates(&[THIN, THIN, FAST]);
    rig.send(0, LARGE);
    rig.send(1, LARGE);
    rig.now = rig.now + 2 * SILENCE;

    let limit = |is_proven| Some(RateLimit { rate: THIN, is_proven });
    for (limit, slow) in [(None, &[][..]), (limit(false), &[]), (limit(true), &[0, 1])] {
        rig.flow.uplink.set_limit(rig.now, 0, limit);
        rig.flow.uplink.set_limit(rig.now, 1, limit);
        assert_eq!(rig.slow_links(), slow);
    }
}

#[test]
fn a_limit_does_not_return_with_the_first_fetch_after_a_pause() {
    let step = 100 * MILLISECOND;
    let mut rig = Rig::with_rates(&[0]);
    for _ in 0..60 {
        rig.fetch(0, THIN as usize / 10, step);
    }
    assert!(rig.flow.downlink.has_news_of_limit(rig.now, 0));

    rig.now = rig.now + 10 * SILENCE;
    rig.fetch(0, THIN as usize / 10, step);
    assert_eq!(rig.flow.downlink.report_limit(rig.now, 0), Signal::Limited(None));
}

#[test]
fn long_frames_show_a_limit_only_if_they_delay_the_answers_of_other_neighbours() {
    let step = 400 * MILLISECOND;
    for (answer, is_limited) in [(MILLISECOND, false), (60 * MILLISECOND, true)] {
        let mut rig = Rig::with_rates(&[0, 0]);
        for _ in 0..20 {
            rig.flow.downlink.part_arrived(rig.now, 0, LONG_FRAME);
            rig.flow.downlink.ping_answered(rig.now, 1, answer);
            rig.fetch(0, LONG_FRAME, step);
        }
        assert_eq!(rig.flow.downlink.has_news_of_limit(rig.now, 0), is_limited);
    }
}

#[test]
fn a_peer_is_limited_only_if_it_is_busy_and_has_no_quick_source() {
    let step = 100 * MILLISECOND;
    // Link 0 brings `THIN`, in a tenth of the time or in all of it. Link 1 may bring a little at
    // once: in the first second, as a rate limiter allows, or later.
    for (took, quick_at, limit) in [
        (step, None, Some(THIN)),
        (step / 10, None, None),
        (step, Some(1), Some(THIN)),
        (step, Some(15), None),
    ] {
        let mut rig = Rig::with_rates(&[0, 0]);
        for serial in 1..=60 {
            rig.fetch(0, THIN as usize / 10, took);
            rig.now = rig.now + (step - took);
            if quick_at == Some(serial) {
                rig.fetch(1, LARGE, MILLISECOND);
            }
        }
        let limit = limit.map(|rate| RateLimit { rate, is_proven: true });
        assert_eq!(rig.flow.downlink.report_limit(rig.now, 0), Signal::Limited(limit));
    }
}

#[test]
fn a_relay_compares_its_only_measured_neighbour_with_its_own_downlink() {
    let mut rig = Rig::with_rates(&[THIN, 0]);
    assert_eq!(rig.slow_links(), [0; 0]);

    rig.fetch(1, 1 << 20, 10 * MILLISECOND);
    assert_eq!(rig.slow_links(), [0]);
}

#[test]
fn a_far_neighbour_is_slow_only_at_a_low_rate() {
    let mut rig = Rig::with_rates(&[FAST / 100, 0, FAST, FAST, FAST]);
    rig.flow.uplink.set_far(&[0, 1]);
    assert_eq!(rig.slow_links(), [0; 0]);

    // A stream has no offers, so the neighbour measures nothing. Late receipts show its rate.
    let mut round_trip = RoundTrip::default();
    round_trip.set(100 * MILLISECOND);
    rig.flow.set_round_trip(1, round_trip);
    rig.flow.uplink.set_stream(1, true);
    rig.carry(1, THIN as usize, SILENCE);
    assert_eq!(rig.slow_links(), [1]);
}
