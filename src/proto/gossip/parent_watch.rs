//! Detects quickly that the parent in the broadcast tree has stalled.
//!
//! Most messages reach a peer through its parent. While they arrive often, a short silence is
//! unusual. This peer then pings the parent. If it gets no answer either, it chooses another
//! parent. That changes only the path of messages. Membership is left to the failure detector,
//! which waits much longer.

use std::time::Duration;

use crate::proto::base::time::Time;

/// The parent counts as silent after this many average gaps between messages. The timeout is at
/// least `MIN_SILENCE`, because processes on a busy machine may pause for milliseconds.
const SILENT_GAPS: u32 = 4;
const MIN_SILENCE: Duration = Duration::from_millis(30);
/// Timeout for the ping to the parent, in round trips. It is at least `MIN_ANSWER_TIME`.
const ANSWER_ROUND_TRIPS: u32 = 4;
const MIN_ANSWER_TIME: Duration = Duration::from_millis(30);
/// Longest average gap between messages at which the parent is still watched. With sparser traffic,
/// silence means little and most pings would be wasted.
const MAX_WATCHED_GAP: Duration = Duration::from_millis(100);
/// Cap on each measured gap between messages. It is also the initial average for a new parent.
const MAX_GAP: Duration = Duration::from_secs(1);

/// The next step of the watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WatchStep {
    /// Check again at this time.
    Wait(Time),
    /// Ping the parent, and check again at this time.
    Ping(Time),
    /// The parent is alive but idle. Its next message restarts the watch.
    Rest,
    /// The parent hangs.
    ParentHangs,
}

/// Tracks the timing of pushes from the current parent.
#[derive(Debug)]
pub(super) struct ParentWatch {
    last_push: Time,
    /// Moving average of the time between messages.
    gap: Duration,
    pinged: Option<Time>,
    is_running: bool,
}

impl Default for ParentWatch {
    fn default() -> Self {
        Self { last_push: Time::default(), gap: MAX_GAP, pinged: None, is_running: false }
    }
}

impl ParentWatch {
    /// Notes a message from the parent. Returns the time of the first check if this starts the
    /// watch.
    pub(crate) fn pushed(&mut self, now: Time) -> Option<Time> {
        let pause = now.since(self.last_push).min(MAX_GAP);
        self.gap = (self.gap * 7 + pause) / 8;
        self.last_push = now;
        self.pinged = None;

        if self.is_running || self.gap > MAX_WATCHED_GAP {
            return None;
        }
        self.is_running = true;
        Some(now + self.silence())
    }

    /// The time without a message after which the parent counts as silent.
    fn silence(&self) -> Duration {
        (self.gap * SILENT_GAPS).max(MIN_SILENCE)
    }

    /// Checks whether the parent is silent. `answered` is the time of its last answer to a ping.
    pub(crate) fn check(&mut self, now: Time, answered: Time, round_trip: Duration) -> WatchStep {
        let silent_at = self.last_push + self.silence();
        if now < silent_at {
            return WatchStep::Wait(silent_at);
        }

        // A silent parent gets one ping. The next check ends the watch, with or without an answer.
        match self.pinged {
            None => {
                self.pinged = Some(now);
                WatchStep::Ping(now + (round_trip * ANSWER_ROUND_TRIPS).max(MIN_ANSWER_TIME))
            }
            Some(pinged) => {
                self.is_running = false;
                self.pinged = None;
                if answered >= pinged { WatchStep::Rest } else { WatchStep::ParentHangs }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Time = Time::from_millis(1_000_000);
    const ROUND_TRIP: Duration = Duration::from_millis(1);

    /// A watch after a message every `gap` milliseconds, with the time of the last one.
    fn after_messages(gap: u64) -> (ParentWatch, Time, Option<Time>) {
        let (mut watch, mut now, mut first) = (ParentWatch::default(), START, None);
        for _ in 0..100 {
            now = now + Duration::from_millis(gap);
            first = watch.pushed(now).or(first);
        }
        (watch, now, first)
    }

    #[test]
    fn a_silent_parent_that_ignores_a_ping_counts_as_hung() {
        for answers in [true, false] {
            let (mut watch, last, first) = after_messages(10);
            assert!(first.is_some_and(|first| first < last));
            let WatchStep::Wait(silent) = watch.check(last, START, ROUND_TRIP) else { panic!() };
            assert!(silent >= last + MIN_SILENCE && silent < last + Duration::from_millis(50));
            let WatchStep::Ping(end) = watch.check(silent, START, ROUND_TRIP) else { panic!() };
            assert_eq!(end, silent + MIN_ANSWER_TIME);
            let answered = if answers { silent + ROUND_TRIP } else { START };
            let expected = if answers { WatchStep::Rest } else { WatchStep::ParentHangs };
            assert_eq!(watch.check(end, answered, ROUND_TRIP), expected);
            assert!(watch.pushed(end).is_some(), "the next message starts the watch again");
        }
    }

    #[test]
    fn a_message_after_the_ping_shows_that_the_parent_is_alive() {
        let (mut watch, last, _) = after_messages(10);
        let silent = last + Duration::from_millis(60);
        let WatchStep::Ping(end) = watch.check(silent, START, ROUND_TRIP) else { panic!() };
        watch.pushed(end);
        assert!(matches!(watch.check(end, START, ROUND_TRIP), WatchStep::Wait(_)));
    }

    #[test]
    fn rare_messages_start_no_watch() {
        assert_eq!(after_messages(500).2, None);
    }
}
