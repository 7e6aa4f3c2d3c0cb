//! The log of a node: where its lines go, and the lines of a turn that are not written yet.
//!
//! A line is written before any other process can see its event, and before the followers of the
//! log get the line. This module also counts everything that is dropped because of a limit. Most of
//! these cases get no line of their own.

use std::sync::{Arc, Mutex};

use super::event_log::EventLog;
use crate::clock::Clock;
use crate::logging::{LogCrate, Sink, in_library_terms};
use crate::proto::base::address::Addr;
use crate::proto::base::limits::{Drops, Limit};
use crate::proto::base::mutex::lock;
use crate::proto::base::time::Time;
use crate::proto::machine::event::{Event, Severity};
use crate::proto::machine::readiness::Readiness;
use crate::proto::message::Role;

/// The destination of a node's lines. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Log {
    pub sink: Arc<dyn Sink>,
    /// The event log that also gets the lines, if there are followers.
    pub followed: Option<EventLog>,
    /// Counters of everything that was dropped because of a limit.
    pub dropped: Dropped,
    /// Whether the node is that of `seed` or `peer`, and not embedded.
    pub is_of_program: bool,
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
    pub fn all(&self) -> Vec<(Limit, u64)> {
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
    pub fn new(log: Log, role: Role, me: Addr) -> Self {
        Self { log, role, me }
    }

    /// Writes lines, and then gives them to the followers.
    fn write(&self, events: &[Event]) {
        if events.iter().any(|event| matches!(event, Event::OverLimit { .. })) {
            let now = self.log.clock.now();
            let told: Vec<Event> =
                events.iter().filter_map(|event| self.log.dropped.count(now, event)).collect();
            self.write_all(&told);
        } else {
            self.write_all(events);
        }
    }

    fn write_all(&self, events: &[Event]) {
        if events.is_empty() {
            return;
        }
        let at = self.log.clock.wall();
        self.log.sink.write(self.role, self.me, at, events);
        if let Some(followed) = &self.log.followed {
            for event in events {
                followed.add(self.role, self.me, at, event);
            }
        }
    }

    /// Writes one line immediately, without waiting for the end of a turn.
    pub fn write_one(&self, event: Event) {
        self.write(&[event]);
    }

    /// Counts something that was dropped because of a limit. Logs at most one line per limit per
    /// hour.
    pub fn over_limit(&self, limit: Limit, from: Option<Addr>) {
        self.write_one(Event::OverLimit { limit, from, times: 1 });
    }

    /// Number of things dropped because of each limit.
    pub fn dropped(&self) -> Vec<(Limit, u64)> {
        self.log.dropped.all()
    }

    /// Gives the reason of a node's readiness in the words of its user.
    pub fn worded(&self, mut state: Readiness) -> Readiness {
        if !self.log.is_of_program {
            state.reason = in_library_terms(&state.reason);
        }
        state
    }

    pub fn clock(&self) -> Clock {
        self.log.clock
    }

    pub fn dropped_lines(&self) -> u64 {
        self.log.sink.dropped_lines()
    }

    /// Writes a note immediately.
    pub fn note(&self, severity: Severity, what: &'static str, keys: Vec<(&'static str, String)>) {
        self.write_one(Event::Note { severity, what, keys });
    }
}

/// Buffers a node's log lines during a turn. Writing each line separately took a tenth of the
/// seeds' time per registration.
#[derive(Debug)]
pub struct HostLog {
    to: NodeLog,
    waiting: Vec<Event>,
}

impl HostLog {
    /// Creates an empty buffer that flushes to `to`.
    pub(super) fn new(to: NodeLog) -> Self {
        Self { to, waiting: Vec::new() }
    }

    /// Adds a line, which waits for the next [`HostLog::flush`].
    pub(super) fn push(&mut self, event: Event) {
        self.waiting.push(event);
    }

    /// Adds its origin to the line of the message that has just been received, in the programs. The released event
    /// has no field for it, so the line becomes a note.
    pub(super) fn name_origin(&mut self, origin: Addr) {
        if self.to.log.is_of_program
            && let Some(line @ Event::GossipReceived { .. }) = self.waiting.last_mut()
        {
            let keys = line.fields().into_iter().map(|(key, value)| (key, value.text()));
            let keys = keys.chain([("origin", origin.to_string())]).collect();
            *line = Event::Note { severity: line.severity(), what: "gossip received", keys };
        }
    }

    /// Writes the buffered lines. Call this before their events can become visible to other
    /// processes.
    pub(super) fn flush(&mut self) {
        if !self.waiting.is_empty() {
            self.to.write(&self.waiting);
            self.waiting.clear();
        }
    }
}

impl Drop for HostLog {
    /// Writes the waiting lines, even if a turn panics.
    fn drop(&mut self) {
        self.flush();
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
}
