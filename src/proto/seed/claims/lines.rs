//! The peers that wait for a name at this seed, in the order of their tickets, and those that watch it.
//!
//! A line only advises: its first peer is told that it may request a vote. So no line is on disk, and
//! a wrong one cannot lead to two holders. Each waiter repeats its ticket, which rebuilds the line
//! after a restart.

use std::sync::Arc;
use std::time::Duration;

use crate::proto::base::address::Addr;
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;
use crate::proto::machine::turn::SeedTurn;
use crate::proto::message::claims::{LineState, Report, Ticket, ToClaimant};

/// Silence after which a waiter loses its turn. It covers three repetitions of the ticket, and is
/// less than the second by which a grant may be late.
const WAITER_SILENCE: Duration = Duration::from_millis(700);
/// Silence after which a watcher gets no more reports. It repeats its request every second.
const WATCHER_SILENCE: Duration = Duration::from_secs(4);
/// Maximum number of waiters and watchers of all names together. A peer takes one entry for a name,
/// however many of its clients wait.
const MAX_ENTRIES: usize = 262_144;

/// The order in a line. The address decides between equal tickets, in the same way at each seed.
type Rank = (Ticket, Addr, Conn);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Line {
    /// The waiters, each with the time of its last message.
    order: SortedMap<Rank, Time>,
    ranks: SortedMap<Conn, Rank>,
    /// The waiter whose turn it is.
    called: Option<Rank>,
    /// The watchers by connection and request number, each with the time of its last message.
    watchers: SortedMap<(Conn, u64), Time>,
    /// Waiting peers that take no tickets, in the order of their requests.
    without_ticket: Vec<Conn>,
}

impl Line {
    fn len(&self) -> usize {
        self.order.len() + self.watchers.len() + self.without_ticket.len()
    }

    fn remove(&mut self, conn: Conn) {
        if let Some(rank) = self.ranks.remove(&conn) {
            self.order.remove(&rank);
        }
    }

    /// The first waiter, and the time at which it counts as silent. Drops silent ones before it.
    fn first(&mut self, now: Time) -> Option<(Rank, Time)> {
        loop {
            let (&rank, &heard) = self.order.first_key_value()?;
            if now < heard + WAITER_SILENCE {
                return Some((rank, heard + WAITER_SILENCE));
            }
            self.remove(rank.2);
        }
    }
}

/// The lines of all names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Lines {
    lines: SortedMap<Arc<str>, Line>,
    /// The greatest ticket so far. A new waiter takes a greater one.
    last_ticket: Ticket,
    /// Sum of the lengths of all lines.
    entries: usize,
}

impl Lines {
    pub fn last_ticket(&self) -> Ticket {
        self.last_ticket
    }

    /// Number of peers in all lines.
    pub fn waiters(&self) -> usize {
        self.lines.values().map(|line| line.order.len() + line.without_ticket.len()).sum()
    }

    pub fn has_waiters(&self, name: &str) -> bool {
        self.lines.get(name).is_some_and(|line| !line.order.is_empty())
    }

    /// Whether a peer waits for the name over another connection than this one.
    pub fn has_other_waiters(&self, name: &str, conn: Conn) -> bool {
        let line = self.lines.get(name);
        line.is_some_and(|line| {
            line.ranks.keys().chain(&line.without_ticket).any(|other| *other != conn)
        })
    }

    /// Changes a line. `change` may add an entry only if its second argument is true.
    fn change<T>(&mut self, name: &Arc<str>, change: impl FnOnce(&mut Line, bool) -> T) -> T {
        let line = self.lines.entry(Arc::clone(name)).or_default();
        let before = line.len();
        let result = change(line, self.entries < MAX_ENTRIES);
        self.entries = self.entries + line.len() - before;
        if line.len() == 0 {
            self.lines.remove(name);
        }
        result
    }

    /// Puts a peer into the line, instead of its earlier ticket. Returns false if there is no room.
    pub fn enter(&mut self, now: Time, name: &Arc<str>, rank @ (ticket, _, conn): Rank) -> bool {
        self.last_ticket = self.last_ticket.max(ticket);
        self.change(name, |line, has_room| {
            let fits = has_room || line.ranks.contains_key(&conn);
            if fits {
                line.remove(conn);
                line.ranks.insert(conn, rank);
                line.order.insert(rank, now);
            }
            fits
        })
    }

    /// Takes a peer out of the line, if it stands there with this ticket.
    pub fn leave(&mut self, name: &Arc<str>, rank @ (ticket, _, conn): Rank) {
        self.last_ticket = self.last_ticket.max(ticket);
        self.change(name, |line, _| {
            if line.order.contains_key(&rank) {
                line.remove(conn);
            }
        });
    }

    /// Notes a waiting peer that takes no tickets. It is notified once, when the name is free.
    pub fn enter_without_ticket(&mut self, name: &Arc<str>, conn: Conn) {
        self.change(name, |line, has_room| {
            if has_room && !line.without_ticket.contains(&conn) {
                line.without_ticket.push(conn);
            }
        });
    }

    /// Adds or renews a watcher.
    pub fn watch(&mut self, now: Time, name: &Arc<str>, watcher: (Conn, u64)) {
        self.change(name, |line, has_room| {
            if has_room || line.watchers.contains_key(&watcher) {
                line.watchers.insert(watcher, now);
            }
        });
    }

    /// Sends each watcher of a name the report with its request number.
    pub fn notify_watchers(&self, turn: &mut SeedTurn<'_>, name: &str, report: &Report) {
        for &(conn, number) in self.lines.get(name).iter().flat_map(|line| line.watchers.keys()) {
            turn.send(conn, ToClaimant::Report(Report { number, ..report.clone() }));
        }
    }

    /// Notifies the waiters whose turn begins or ends, and answers `asking`. `state` is the state for
    /// the first waiter. Returns the time at which the turn ends if that waiter stays silent.
    pub fn call(
        &mut self,
        turn: &mut SeedTurn<'_>,
        name: &Arc<str>,
        state: LineState,
        asking: Option<Rank>,
    ) -> Option<Time> {
        let is_free = matches!(state, LineState::Turn { .. });
        self.change(name, |line, _| {
            let first = if is_free { line.first(turn.now) } else { None };
            let called = first.map(|(rank, _)| rank);
            let before = std::mem::replace(&mut line.called, called);
            // A waiter that has got the vote knows that its turn is over.
            let has_vote =
                |rank: &Rank| matches!(state, LineState::Voted { by, .. } | LineState::Candidate { by, .. } if by == rank.1);
            let ended = before.filter(|rank| line.order.contains_key(rank) && !has_vote(rank));
            let changed = if before == called { [None, None] } else { [ended, called] };
            for rank in
                changed.into_iter().flatten().filter(|rank| Some(*rank) != asking).chain(asking)
            {
                let state = match called {
                    _ if !is_free || called == Some(rank) => state,
                    // Without a first waiter, `rank` itself has stepped aside.
                    _ => LineState::Behind { by: called.unwrap_or(rank).1 },
                };
                let (name, ticket) = (Arc::clone(name), rank.0);
                turn.send(rank.2, ToClaimant::Line { name, ticket, state });
            }
            if is_free {
                for (place, conn) in (0..).zip(std::mem::take(&mut line.without_ticket)) {
                    turn.send(conn, ToClaimant::Free { name: Arc::clone(name), place });
                }
            }
            first.map(|(_, silent_at)| silent_at)
        })
    }

    /// Drops the entries of silent peers, and of the connection `closed`. Returns the names whose
    /// first waiter may have changed.
    pub fn drop_absent(&mut self, now: Time, closed: Option<Conn>) -> Vec<Arc<str>> {
        let mut changed = Vec::new();
        self.lines.retain(|name, line| {
            let before = (line.len(), line.order.len());
            let stays = |conn, silent_at| Some(conn) != closed && now < silent_at;
            line.order.retain(|rank, heard| stays(rank.2, *heard + WAITER_SILENCE));
            line.ranks.retain(|_, rank| line.order.contains_key(rank));
            line.watchers.retain(|(conn, _), heard| stays(*conn, *heard + WATCHER_SILENCE));
            line.without_ticket.retain(|conn| Some(*conn) != closed);
            self.entries -= before.0 - line.len();
            if line.order.len() < before.1 {
                changed.push(Arc::clone(name));
            }
            line.len() > 0
        });
        changed
    }
}
