//! A fair scheduler for the probes of joins and leaves.
//!
//! Any process may request to be registered at any address. If no process answers there, the probe
//! takes its whole timeout. Peers that answer quickly must still get a probe in time. So changes
//! wait in one queue for each IP, and the queues are served round-robin. When all slots are busy,
//! the oldest probe is aborted to make room.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use super::ballot::ChangeKey;
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;

/// Maximum number of simultaneous probes for joins and leaves: each takes a descriptor.
const MAX_PROBES: usize = 1_024;
/// Maximum number of joins and leaves that wait for a probe; further ones are rejected at once.
const MAX_WAITING: usize = 8_192;
/// Age at which a probe may be aborted to make room for a waiting one. A running peer answers
/// within a few milliseconds, or a few hundred across the world.
const PROBE_GIVES_WAY: Duration = Duration::from_millis(250);
/// Maximum time for which a change waits for its probe. After that it is rejected, because its
/// ballot is over.
const MAX_PROBE_DELAY: Duration = Duration::from_secs(1);

/// A join or leave that waits for its probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct WaitingChange {
    since: Time,
    key: ChangeKey,
}

/// The probes that are under way, and the changes that wait for one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct ProbeQueue {
    /// Start of each probe. Connection numbers rise, so the first one is the oldest.
    under_way: BTreeMap<Conn, Time>,
    /// The waiting changes of each IP, oldest first.
    waiting: BTreeMap<IpAddr, VecDeque<WaitingChange>>,
    waiting_count: usize,
    /// The IP whose queue was served last.
    last: Option<IpAddr>,
}

/// The next step for the waiting changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NextProbe {
    /// Probe for this change now.
    Begin(ChangeKey),
    /// Reject this change, because it has waited too long.
    TooLate(ChangeKey),
    /// End this probe to make room.
    End(Conn),
}

impl ProbeQueue {
    /// Whether a new change may be probed at once: there is room, and no other change waits.
    pub(crate) fn is_free(&self) -> bool {
        self.under_way.len() < MAX_PROBES && self.waiting_count == 0
    }

    pub(crate) fn has_room(&self) -> bool {
        self.is_free() || self.waiting_count < MAX_WAITING
    }

    pub(crate) fn begin(&mut self, now: Time, conn: Conn) {
        self.under_way.insert(conn, now);
    }

    /// Frees the slot of a probe. Returns when the probe began.
    pub(crate) fn end(&mut self, conn: Conn) -> Option<Time> {
        self.under_way.remove(&conn)
    }

    pub(crate) fn wait(&mut self, now: Time, key: ChangeKey) {
        self.waiting.entry(key.peer.ip()).or_default().push_back(WaitingChange { since: now, key });
        self.waiting_count += 1;
    }

    /// Time of the next step, unless a probe ends earlier.
    pub(crate) fn wake_at(&self) -> Option<Time> {
        if self.waiting_count == 0 {
            return None;
        }
        if self.under_way.len() < MAX_PROBES {
            // A slot is free, so the step is due at once.
            return Some(Time::default());
        }
        self.under_way.first_key_value().map(|(_, began)| *began + PROBE_GIVES_WAY)
    }

    /// Decides what to do next for the joins and leaves that wait for a probe slot: begin a probe,
    /// reject a change that has waited too long, or end a slow probe to free its slot. `None` if no
    /// change waits, or if no slot can be freed yet.
    pub(crate) fn next(&mut self, now: Time) -> Option<NextProbe> {
        if self.waiting_count == 0 {
            return None;
        }

        // If all slots are busy, the oldest probe gives way once a running peer would have
        // answered.
        if self.under_way.len() >= MAX_PROBES {
            let (conn, began) = self.under_way.first_key_value()?;
            let conn = *conn;
            if now.since(*began) < PROBE_GIVES_WAY {
                return None;
            }
            self.under_way.remove(&conn);
            return Some(NextProbe::End(conn));
        }

        let WaitingChange { since, key } = self.take_waiting()?;
        let is_late = now.since(since) > MAX_PROBE_DELAY;
        Some(if is_late { NextProbe::TooLate(key) } else { NextProbe::Begin(key) })
    }

    /// Takes the oldest change of the next IP in round-robin order.
    fn take_waiting(&mut self) -> Option<WaitingChange> {
        let after = self.last.map_or(Unbounded, Excluded);
        let next = self.waiting.range((after, Unbounded)).next();
        let (&ip, _) = next.or_else(|| self.waiting.first_key_value())?;

        let queue = self.waiting.get_mut(&ip)?;
        let first = queue.pop_front();
        if queue.is_empty() {
            self.waiting.remove(&ip);
        }

        self.waiting_count -= usize::from(first.is_some());
        self.last = Some(ip);
        first
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::membership::change::ChangeKind;

    fn waiting(ip: u8, port: u16) -> ChangeKey {
        let peer = ([10, 0, 0, ip], port).into();
        ChangeKey { kind: ChangeKind::Join, peer, incarnation: 1, identity: None }
    }

    #[test]
    fn probes_rotate_among_ips_and_the_oldest_is_evicted() {
        let (start, mut queue) = (Time::from_millis(1), ProbeQueue::default());
        for conn in 0..MAX_PROBES as u64 {
            assert!(queue.is_free());
            queue.under_way.insert(conn, start);
        }
        assert!(!queue.is_free() && queue.has_room());
        for port in 1..=3 {
            queue.wait(start, waiting(1, port));
        }
        queue.wait(start, waiting(2, 1));
        assert_eq!((queue.next(start), queue.wake_at()), (None, Some(start + PROBE_GIVES_WAY)));
        queue.under_way.remove(&7);
        assert_eq!(queue.next(start), Some(NextProbe::Begin(waiting(1, 1))));
        queue.under_way.insert(5_000, start);
        let later = start + PROBE_GIVES_WAY;
        assert_eq!(queue.next(later), Some(NextProbe::End(0)));
        assert_eq!(queue.next(later), Some(NextProbe::Begin(waiting(2, 1))), "the other IP");
        assert_eq!(queue.next(later), Some(NextProbe::Begin(waiting(1, 2))));
        let late = start + MAX_PROBE_DELAY + PROBE_GIVES_WAY;
        assert_eq!(queue.next(late), Some(NextProbe::TooLate(waiting(1, 3))));
        assert_eq!((queue.next(late), queue.wake_at()), (None, None));
    }

    #[test]
    fn the_number_of_waiting_changes_is_bounded() {
        let (start, mut queue) = (Time::from_millis(1), ProbeQueue::default());
        queue.wait(start, waiting(1, 1));
        assert!(!queue.is_free(), "the waiting change comes first");
        for port in 1..MAX_WAITING {
            queue.wait(start, waiting(1, u16::try_from(port).unwrap_or(0)));
        }
        assert!(!queue.has_room());
    }
}
