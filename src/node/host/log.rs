//! The log of a node: where its lines go, and the lines of a turn that are not written yet.
//!
//! A line is written before any other process can see its event, and before the followers of the
//! log get the line. Only the lines of messages and claims may follow a moment later, while there
//! are many.
//!
//! This module also counts everything that is dropped because of a limit. Most of these cases get
//! no line of their own.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::clock::Clock;
use crate::logging::{LogCrate, Sink};
use crate::node::library::event_log::EventLog;
use crate::proto::base::address::Addr;
use crate::proto::base::limits::{Drops, Limit};
use crate::proto::base::mutex::lock;
use crate::proto::base::time::Time;
use crate::proto::machine::event::{CostlyLines, Event, Severity};
use crate::proto::message::Role;

/// Time for which routine lines are gathered while there are many. One write then serves all of
/// them.
const GATHER_TIME: Duration = Duration::from_millis(10);
/// Time that each write is charged, which allows 50 writes a second. It is longer than
/// `GATHER_TIME`, so gathering goes on while lines keep coming.
const WRITE_COST: Duration = Duration::from_millis(20);
/// Charged time that has not passed yet, from which lines are gathered. So 32 writes may follow
/// each other.
const WRITE_BURST: Duration = Duration::from_millis(640);
/// Maximum number of lines that are gathered.
const MAX_GATHERED: usize = 512;

/// The destination of a node's lines. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Log {
    pub sink: Arc<dyn Sink>,
    /// The event log that also gets the lines, if there are followers.
    pub followed: Option<EventLog>,
    /// Counters of everything that was dropped because of a limit.
    pub dropped: Dropped,
    /// Whether the node runs in the program `seed` or `peer`, and is not embedded in an
    /// application.
    pub is_of_program: bool,
    /// The lines about messages and writes that the sink does not drop.
    pub costly_lines: CostlyLines,
    pub clock: Clock,
}

/// Counts everything that a node drops because of a limit, anywhere in the process. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Dropped(Arc<Mutex<Drops>>);

impl Dropped {
    /// Counts the event and returns it, unless it is throttled. See [`Event::counted`].
    fn count(&self, now: Time, event: &Event) -> Option<Event> {
        event.clone().counted(now, &mut lock(&self.0))
    }

    /// Number of things dropped of each kind.
    pub(crate) fn all(&self) -> Vec<(Limit, u64)> {
        lock(&self.0).all().collect()
    }
}

impl Default for Log {
    /// Lines go to the logger of the process.
    fn default() -> Self {
        Self {
            sink: Arc::new(LogCrate),
            followed: None,
            dropped: Dropped::default(),
            is_of_program: false,
            costly_lines: CostlyLines {
                has_batched_topics: log::max_level() >= log::Level::Debug,
                ..CostlyLines::default()
            },
            clock: Clock::start(),
        }
    }
}

/// The log of one node.
#[derive(Clone, Debug)]
pub(crate) struct NodeLog {
    log: Log,
    role: Role,
    me: Addr,
}

impl NodeLog {
    /// A log for the lines of the node at `me`.
    pub(crate) fn new(log: Log, role: Role, me: Addr) -> Self {
        Self { log, role, me }
    }

    /// Writes log lines with their wall-clock times, and empties `lines`. If the node has an event
    /// log, which subscribers read, that gets them afterwards.
    fn write(&self, lines: &mut Vec<(Time, Event)>) {
        // An `OverLimit` event reports something that was discarded because of a limit. All are
        // counted, but most are kept out of the log. One that stays carries the count.
        lines.retain_mut(|(_, event)| {
            let Event::OverLimit { .. } = event else { return true };
            let Some(counted) = self.log.dropped.count(self.log.clock.now(), event) else {
                return false;
            };
            *event = counted;
            true
        });

        if !lines.is_empty() {
            self.log.sink.write_timed(self.role, self.me, lines);
        }

        match &self.log.followed {
            Some(followed) => {
                for (at, event) in lines.drain(..) {
                    followed.add(self.role, self.me, at, event);
                }
            }
            None => lines.clear(),
        }
    }

    /// Writes one line immediately, without waiting for the end of a turn.
    pub(crate) fn write_one(&self, event: Event) {
        self.write(&mut vec![(self.log.clock.wall(), event)]);
    }

    /// Counts something that was dropped because of a limit. Logs at most one line per limit per
    /// hour.
    pub(crate) fn over_limit(&self, limit: Limit, from: Option<Addr>) {
        self.write_one(Event::OverLimit { limit, from, times: 1 });
    }

    /// Number of things dropped because of each limit.
    pub(crate) fn dropped(&self) -> Vec<(Limit, u64)> {
        self.log.dropped.all()
    }

    pub(crate) fn clock(&self) -> Clock {
        self.log.clock
    }

    pub(crate) fn dropped_lines(&self) -> u64 {
        self.log.sink.dropped_lines()
    }

    /// Writes a note immediately.
    pub(crate) fn note(
        &self,
        severity: Severity,
        what: &'static str,
        keys: Vec<(&'static str, String)>,
    ) {
        self.write_one(Event::Note { severity, what, keys });
    }
}

/// Buffers a node's log lines during a turn. Writing each line separately took a tenth of the
/// seeds' time per registration.
#[derive(Debug)]
pub struct HostLog {
    to: NodeLog,
    waiting: Vec<(Time, Event)>,
    /// Whether a waiting line has to be written before its event can be seen.
    has_urgent: bool,
    /// The time at which the `WRITE_COST` of all writes so far has passed.
    paid_until: Time,
    /// The time at which the gathered lines are written, if there are any.
    due: Option<Time>,
}

impl HostLog {
    /// Creates an empty buffer that flushes to `to`.
    pub(in crate::node) fn new(to: NodeLog) -> Self {
        Self { to, waiting: Vec::new(), has_urgent: false, paid_until: Time::default(), due: None }
    }

    /// Adds a line, which waits for the next [`HostLog::flush`].
    pub(in crate::node) fn push(&mut self, event: Event) {
        let may_be_gathered = self.to.log.is_of_program && event.is_routine();
        self.has_urgent |= !may_be_gathered;
        self.waiting.push((self.to.log.clock.wall(), event));
    }

    /// Writes the buffered lines, unless they are routine and many. Call this before their events
    /// can become visible to other processes.
    pub(in crate::node) fn flush(&mut self) {
        if self.waiting.is_empty() {
            return;
        }

        // After many recent writes, routine lines wait for `GATHER_TIME`, counted from the first of
        // them.
        let now = self.to.log.clock.now();
        let is_busy = self.paid_until.since(now) > WRITE_BURST;
        let due = *self.due.get_or_insert(if is_busy { now + GATHER_TIME } else { now });
        if self.has_urgent || due <= now || self.waiting.len() >= MAX_GATHERED {
            // Charge this write. The debt is capped, so that gathering ends soon after the load.
            self.paid_until = now.max(self.paid_until).min(now + WRITE_BURST) + WRITE_COST;
            self.flush_all();
        }
    }

    fn flush_all(&mut self) {
        self.has_urgent = false;
        self.due = None;
        self.to.write(&mut self.waiting);
    }

    /// The time at which `flush` has to be called again.
    pub(in crate::node) fn wake_at(&self) -> Option<Time> {
        self.due
    }
}

impl Drop for HostLog {
    /// Writes the waiting lines, even if a turn panics.
    fn drop(&mut self) {
        self.flush_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drops_are_all_counted_and_logged_once() {
        let followed = EventLog::default();
        let log = Log { followed: Some(followed.clone()), ..Log::default() };
        let me = ([127, 0, 0, 1], 6000).into();
        let (first, from) = (followed.next(), Some(([127, 0, 0, 2], 7).into()));
        // The host and the listener of a node have logs of their own, and common counters.
        let (host, listener) =
            (NodeLog::new(log.clone(), Role::Peer, me), NodeLog::new(log.clone(), Role::Peer, me));
        let mut lines = HostLog::new(host.clone());
        for _ in 0..1_000 {
            lines.push(Event::OverLimit { limit: Limit::Held, from, times: 2 });
            listener.over_limit(Limit::Held, None);
            listener.over_limit(Limit::HalfOpen, None);
        }
        lines.push(Event::Note { severity: Severity::Warn, what: "other", keys: Vec::new() });
        lines.flush();
        let told: Vec<String> =
            followed.from(first).into_iter().map(|(_, line)| line.event.to_string()).collect();
        let reasons = [Limit::Held, Limit::HalfOpen].map(|limit| format!("{:?}", limit.words()));
        let held = format!("over the limit limit=held_writes times=1 reason={}", reasons[0]);
        let half = format!("over the limit limit=half_open times=1 reason={}", reasons[1]);
        assert_eq!(told, [held, half, "other".to_owned()]);
        let counted: Vec<_> =
            log.dropped.all().into_iter().filter(|(_, times)| *times > 0).collect();
        assert_eq!(counted, [(Limit::HalfOpen, 1_000), (Limit::Held, 3_000)]);
    }

    #[tokio::test(start_paused = true)]
    async fn many_routine_lines_share_a_write_and_stay_before_other_lines() {
        let followed = EventLog::default();
        let (clock, first) = (Clock::start_virtual(Time::from_micros(1 << 40)), followed.next());
        let log =
            Log { followed: Some(followed.clone()), is_of_program: true, clock, ..Log::default() };
        let mut lines = HostLog::new(NodeLog::new(log, Role::Peer, ([127, 0, 0, 1], 6000).into()));
        let mut write = |event| {
            lines.push(event);
            lines.flush();
            (followed.next() - first, lines.wake_at())
        };
        let sent = || Event::GossipSent { message: "m".into() };
        for count in 1..=32 {
            assert_eq!(write(sent()), (count, None));
        }
        let (written, due) = (33..=100).map(|_| write(sent())).last().unwrap();
        assert!(written < 40 && due.is_some_and(|due| due.since(clock.now()) <= GATHER_TIME));
        assert_eq!(write(Event::PeerList { size: 1 }), (101, None));
        assert_eq!(followed.from(first).last().unwrap().1.event, Event::PeerList { size: 1 });
    }
}
