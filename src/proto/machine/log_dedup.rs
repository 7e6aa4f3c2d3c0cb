//! Suppresses repeated log lines.
//!
//! While there is no quorum, or a link is down, the same attempt fails again and again. With a line
//! for each attempt, new events would be hard to find. So a line is written when the outcome
//! changes, and once a minute. Memory is bounded. If there is no room to remember a line, it is
//! always written.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;

/// Time after which the same line is written again.
const REPEAT_AFTER: Duration = Duration::from_secs(60);
/// Minimum time between two searches for old entries.
const SWEEP: Duration = Duration::from_secs(1);
/// Maximum number of lines that are remembered. Any others are always written.
const MAX_REMEMBERED: usize = 8_192;

/// An event, and the peer that it is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Subject {
    what: &'static str,
    peer: Addr,
}

#[derive(Clone, Debug)]
struct LoggedLine {
    words: String,
    at: Time,
}

/// The last text about each peer for each event, and when it was logged.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogDedup {
    logged: BTreeMap<Subject, LoggedLine>,
    /// When expired entries were last swept. Sweeping on every line is too slow with many peers.
    swept: Time,
}

impl LogDedup {
    /// Whether this text about a peer should be logged: it is new, or was last logged a minute ago.
    /// If so, it counts as logged from now on.
    pub(crate) fn should_log(
        &mut self,
        now: Time,
        what: &'static str,
        peer: Addr,
        words: &str,
    ) -> bool {
        let subject = Subject { what, peer };
        if let Some(last) = self.logged.get(&subject)
            && last.words == words
            && now.since(last.at) < REPEAT_AFTER
        {
            return false;
        }

        // A full table drops its old lines, but not at each call, which would be too slow. A line
        // that finds no room is logged without being remembered.
        if self.logged.len() >= MAX_REMEMBERED && !self.logged.contains_key(&subject) {
            if now.since(self.swept) >= SWEEP {
                self.swept = now;
                self.logged.retain(|_, line| now.since(line.at) < REPEAT_AFTER);
            }
            if self.logged.len() >= MAX_REMEMBERED {
                return true;
            }
        }

        self.logged.insert(subject, LoggedLine { words: words.to_owned(), at: now });
        true
    }
}

/// A fixed-window, per-minute rate limiter for work that other processes can trigger.
#[derive(Clone, Debug, Default)]
pub(crate) struct RateLimit {
    used: u32,
    since: Time,
}

impl RateLimit {
    /// Counts an attempt, and returns whether it is within the limit of `most` per minute.
    pub(crate) fn allows(&mut self, now: Time, most: u32) -> bool {
        if now.since(self.since) >= REPEAT_AFTER {
            *self = Self { used: 0, since: now };
        }
        self.used = self.used.saturating_add(1);
        self.used <= most
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_per_minute_are_bounded() {
        let start = Time::from_millis(1_800_000_000_000);
        let mut allowance = RateLimit::default();
        let seconds = (0..120_u64).map(|second| start + Duration::from_secs(second));
        let allowed: Vec<bool> = seconds.map(|now| allowance.allows(now, 3)).collect();
        let told: Vec<usize> = (0..120).filter(|second| allowed[*second]).collect();
        assert_eq!(told, [0, 1, 2, 60, 61, 62]);
    }

    #[test]
    fn a_repeated_line_is_logged_on_change_and_once_a_minute() {
        let start = Time::from_millis(1_800_000_000_000);
        let peer = |port| ([127, 0, 0, 1], port).into();
        let mut repeats = LogDedup::default();
        let mut news = |second, words| {
            repeats.should_log(start + Duration::from_secs(second), "denied", peer(1), words)
        };
        let told: Vec<u64> = (0..150).filter(|second| news(*second, "no quorum")).collect();
        assert_eq!(told, [0, 60, 120]);
        assert!(news(150, "it is leaving") && !news(151, "it is leaving"));
        assert!(news(152, "no quorum"));
        for port in 0..20_000 {
            assert!(repeats.should_log(start, "denied", peer(port), "many"));
        }
        assert!(repeats.logged.len() <= MAX_REMEMBERED);
    }
}
