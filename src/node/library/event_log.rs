//! The latest lines of a node's log as data, for programs and HTTP clients that follow it.

use std::sync::Arc;

use crate::node::callers::recent::{Follower, Recent};
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::machine::event::{Event, Severity};
use crate::proto::message::Role;

/// Number of lines that are kept for followers that resume.
const KEPT: usize = 1_024;

/// A structured log line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Logged {
    /// Wall-clock time at which it was logged.
    pub at: Time,
    /// The kind of process that logged it.
    pub role: Role,
    /// The address of that process.
    pub me: Addr,
    /// The event.
    pub event: Event,
}

/// The most recent lines of a node's log, each with a number. Cheap to clone.
///
/// ```
#[doc = include_str!("../../example_setup.txt")]
/// use rumormill::{EventLog, Setup};
///
/// let log = EventLog::default();
/// let mut lines = log.follow(None);
/// let _peer = Setup::at("127.0.0.1:0").seeds(seeds).with_log(log).peer().await?;
/// for (_, line) in lines.next().await.ok_or("the log has ended")?.items {
///     println!("{} {}", line.me, line.event);
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct EventLog {
    lines: Recent<Logged>,
    least: Severity,
}

impl Default for EventLog {
    /// Keeps lines at `Info` and above, the default log level.
    fn default() -> Self {
        Self::new(Severity::Info)
    }
}

impl EventLog {
    /// Creates an empty log for lines of at least this severity.
    pub fn new(least: Severity) -> Self {
        Self { lines: Recent::new(KEPT, usize::MAX), least }
    }

    /// Adds a line.
    pub(in crate::node) fn add(&self, role: Role, me: Addr, at: Time, event: Event) {
        if event.severity() <= self.least {
            let line = Logged { at, role, me, event: event.into_kept() };
            self.lines.add(line, 0);
        }
    }

    /// Returns the number of the next line.
    pub fn next(&self) -> u64 {
        self.lines.next()
    }

    /// Returns the lines that are still kept, starting at number `first`.
    pub fn from(&self, first: u64) -> Vec<(u64, Arc<Logged>)> {
        self.lines.from(first)
    }

    /// Follows the log, starting now or after the line numbered `last`.
    pub fn follow(&self, last: Option<u64>) -> Follower<Logged> {
        self.lines.follow(last)
    }

    /// Follows the log, starting with up to `many` of the most recent lines.
    pub fn follow_newest(&self, many: u64) -> Follower<Logged> {
        self.lines.follow_newest(many)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::membership::registry::{Record, Status};

    #[test]
    fn lines_have_unique_numbers_and_a_follower_misses_none() {
        let log = EventLog::default();
        let first = log.next();
        let me = ([127, 0, 0, 1], 5000).into();
        let (threads, lines) = (4, 200);
        std::thread::scope(|scope| {
            for _ in 0..threads {
                scope.spawn(|| {
                    for size in 0..lines {
                        log.add(Role::Seed, me, Time::from_micros(1), Event::PeerList { size });
                    }
                });
            }
        });
        let numbers: Vec<u64> = log.from(first).into_iter().map(|(id, _)| id).collect();
        let all: Vec<u64> = (first..).take(threads * lines).collect();
        assert_eq!(numbers, all);
    }

    #[test]
    fn a_long_line_keeps_its_text_in_little_memory() {
        let (log, me) = (EventLog::default(), Addr::from(([127, 0, 0, 1], 6000)));
        let member =
            |port| (([127, 0, 0, 1], port).into(), Record::plain(1, Status::Alive, 1, [0, 1]));
        let list = |members| {
            let frames = vec![(1..=members).map(member).collect()];
            Event::PeerListReceived { seed: me, frames }
        };
        let gossip = |bytes| Event::GossipReceived { message: vec![b'x'; bytes].into(), from: me };
        for (event, is_long) in [
            (gossip(256), false),
            (gossip(1 << 16), true),
            (list(1_000), false),
            (list(1_500), true),
        ] {
            let first = log.next();
            log.add(Role::Peer, me, Time::from_micros(1), event.clone());
            let kept = &log.from(first)[0].1.event;
            assert_eq!(*kept != event, is_long, "{}", event.words());
            let texts = |event: &Event| -> Vec<(&str, String)> {
                event.fields().into_iter().map(|(key, value)| (key, value.text())).collect()
            };
            assert_eq!((kept.words(), kept.severity()), (event.words(), event.severity()));
            for ((key, kept), (same, whole)) in texts(kept).into_iter().zip(texts(&event)) {
                let beginning = kept.strip_suffix("...(+500 more)").filter(|_| key == "peers");
                let is_told = beginning.map_or(kept == whole, |part| whole.starts_with(part));
                assert!(key == same && is_told, "{key}, {} bytes", whole.len());
            }
        }
    }

    #[tokio::test]
    async fn a_resuming_follower_gets_the_retained_items() {
        let log = EventLog::default();
        let first = log.next();
        let event = Event::PeerList { size: 1 };
        let detail = Event::Note { severity: Severity::Debug, what: "detail", keys: Vec::new() };
        let me = ([127, 0, 0, 1], 5000).into();
        (0..KEPT + 10).for_each(|_| log.add(Role::Seed, me, Time::from_micros(1), event.clone()));
        log.add(Role::Seed, me, Time::from_micros(1), detail);
        assert_eq!(log.from(1).len(), KEPT, "also for one of a former run");
        assert_eq!(log.next(), first + KEPT as u64 + 10, "what is not logged is not there");
        assert_eq!(log.from(log.next() - 2).len(), 2);
        let mut follower = log.follow(None);
        let waiting = tokio::spawn(async move { follower.next().await });
        log.add(Role::Seed, me, Time::from_micros(1), event.clone());
        assert_eq!(waiting.await.unwrap().unwrap().items.len(), 1);
    }
}
