//! The peers that wait for a name at this seed, in the order of their tickets, and those that watch
//! it.
//!
//! A line only advises: its first peer is notified that it may request a vote. So no line is on
//! disk, and a wrong one cannot lead to two holders. Each waiter repeats its ticket, which rebuilds
//! the line after a restart.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;
use crate::proto::machine::turn::SeedTurn;
use crate::proto::message::claims::{
    LineState, MAX_NAMES, MAX_SHOWN_WAITERS, Report, ReportedLine, Ticket, ToClaimant,
};

/// Silence after which a waiter loses its turn. It covers three repetitions of the ticket, and is
/// less than the second by which a grant may be late.
const WAITER_SILENCE: Duration = Duration::from_millis(700);
/// Silence after which a watcher gets no more reports. It repeats its request every second.
const WATCHER_SILENCE: Duration = Duration::from_secs(4);
/// Maximum number of waiters and watchers of all names together. A peer takes one entry for a name,
/// however many of its clients wait.
const MAX_ENTRIES: usize = 262_144;

/// A waiter with its place in a line. The address decides between equal tickets, in the same way at
/// each seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Rank {
    pub ticket: Ticket,
    pub peer: Addr,
    pub conn: Conn,
}

/// A peer's request for a report at each change of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Watcher {
    pub conn: Conn,
    /// The number of the request, which each report repeats.
    pub number: u64,
}

/// The waiter at the head of a line.
#[derive(Clone, Copy)]
struct FirstWaiter {
    rank: Rank,
    /// Time from which it counts as silent, unless it repeats its ticket.
    silent_at: Time,
}

/// The waiters and the watchers of one name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Line {
    /// The waiters, each with the time of its last message.
    order: BTreeMap<Rank, Time>,
    /// The waiters by connection. A connection has at most one place.
    ranks: BTreeMap<Conn, Rank>,
    /// The waiter whose turn it is.
    called: Option<Rank>,
    /// The watchers, each with the time of its last message.
    watchers: BTreeMap<Watcher, Time>,
}

impl Line {
    fn len(&self) -> usize {
        self.order.len() + self.watchers.len()
    }

    fn remove(&mut self, conn: Conn) {
        if let Some(rank) = self.ranks.remove(&conn) {
            self.order.remove(&rank);
        }
    }

    /// Returns the first waiter that is not silent. Drops the silent ones before it.
    fn first(&mut self, now: Time) -> Option<FirstWaiter> {
        loop {
            let (&rank, &last_message) = self.order.first_key_value()?;
            let silent_at = last_message + WAITER_SILENCE;
            if now < silent_at {
                return Some(FirstWaiter { rank, silent_at });
            }
            self.remove(rank.conn);
        }
    }

    /// Calls the first waiter in this line if the lock is free. It is then that waiter's turn to
    /// request this seed's vote. The turn of any other waiter ends.
    ///
    /// `state` is the state of the lock, and is `LineState::Turn` if it is free. The waiter
    /// `asking` has just sent a request, and is answered in any case. The parameter `turn` only has
    /// the time, and sends messages.
    ///
    /// Returns the time at which the turn ends if the first waiter stays silent.
    fn call(
        &mut self,
        turn: &mut SeedTurn<'_>,
        name: &Arc<str>,
        state: LineState,
        asking: Option<Rank>,
    ) -> Option<Time> {
        let is_free = matches!(state, LineState::Turn { .. });
        let first = if is_free { self.first(turn.now) } else { None };
        let called_before = self.called;
        self.called = first.map(|first| first.rank);

        // Notify the waiters whose turn ends or begins. One that has got the vote needs no message,
        // because the vote has ended its turn.
        if self.called != called_before {
            let ended = called_before
                .filter(|rank| self.order.contains_key(rank) && !has_vote(state, rank.peer));
            for rank in [ended, self.called].into_iter().flatten() {
                if Some(rank) != asking {
                    self.send_state(turn, name, state, rank);
                }
            }
        }
        if let Some(rank) = asking {
            self.send_state(turn, name, state, rank);
        }

        first.map(|first| first.silent_at)
    }

    /// Sends a waiter the state of the name. If the name is free but the turn is not this waiter's,
    /// the message names the first waiter instead.
    fn send_state(&self, turn: &mut SeedTurn<'_>, name: &Arc<str>, state: LineState, waiter: Rank) {
        let is_behind = matches!(state, LineState::Turn { .. }) && self.called != Some(waiter);
        let state = if is_behind {
            // Without a first waiter, this one itself has stepped aside.
            LineState::Behind { by: self.called.unwrap_or(waiter).peer }
        } else {
            state
        };
        turn.send(
            waiter.conn,
            ToClaimant::Line { name: Arc::clone(name), ticket: waiter.ticket, state },
        );
    }
}

/// Whether `state` shows that this seed has voted for `peer`.
fn has_vote(state: LineState, peer: Addr) -> bool {
    matches!(state, LineState::Voted { by, .. } | LineState::Candidate { by, .. } if by == peer)
}

/// The lines of all names.
///
/// A *line* is the queue of the waiters for one lock, in the order of their tickets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Lines {
    lines: BTreeMap<Arc<str>, Line>,
    /// The greatest ticket so far. A new waiter takes a greater one.
    last_ticket: Ticket,
    /// Sum of the lengths of all lines.
    entries: usize,
}

impl Lines {
    pub(crate) fn last_ticket(&self) -> Ticket {
        self.last_ticket
    }

    /// Number of peers in all lines.
    pub(crate) fn waiters(&self) -> usize {
        self.lines.values().map(|line| line.order.len()).sum()
    }

    /// The lines of the names in a report, for operators. Empty lines are left out.
    pub(crate) fn of_report(&self, now: Time, report: &Report) -> Vec<ReportedLine> {
        // With no more waiters than a report may have names, the lines fit into a frame too.
        let mut room = MAX_NAMES;
        let mut reported = Vec::new();
        for name in report.votes.iter().map(|vote| &vote.claim.name) {
            let Some(line) = self.lines.get(name) else { continue };
            let present = line.order.iter().filter(|(_, last)| now < **last + WAITER_SILENCE);
            let mut first: Vec<_> = present.map(|(rank, _)| (rank.ticket, rank.peer)).collect();
            if first.is_empty() {
                continue;
            }

            let length = first.len() as u64;
            first.truncate(room.min(MAX_SHOWN_WAITERS));
            room -= first.len();
            reported.push(ReportedLine { name: Arc::clone(name), length, first });
        }
        reported
    }

    pub(crate) fn has_waiters(&self, name: &str) -> bool {
        self.lines.get(name).is_some_and(|line| !line.order.is_empty())
    }

    /// Whether a peer waits for the name over another connection than this one.
    pub(crate) fn has_other_waiters(&self, name: &str, conn: Conn) -> bool {
        let line = self.lines.get(name);
        line.is_some_and(|line| line.ranks.keys().any(|other| *other != conn))
    }

    /// Changes a line, and keeps the count of entries. `change` may add an entry only if its second
    /// argument is true, which means that there is room.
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
    pub(crate) fn enter(&mut self, now: Time, name: &Arc<str>, rank: Rank) -> bool {
        self.last_ticket = self.last_ticket.max(rank.ticket);
        self.change(name, |line, has_room| {
            let fits = has_room || line.ranks.contains_key(&rank.conn);
            if fits {
                line.remove(rank.conn);
                line.ranks.insert(rank.conn, rank);
                line.order.insert(rank, now);
            }
            fits
        })
    }

    /// Takes a peer out of the line, if it stands there with this ticket.
    pub(crate) fn leave(&mut self, name: &Arc<str>, rank: Rank) {
        self.last_ticket = self.last_ticket.max(rank.ticket);
        self.change(name, |line, _| {
            if line.order.contains_key(&rank) {
                line.remove(rank.conn);
            }
        });
    }

    /// Adds or renews a watcher.
    pub(crate) fn watch(&mut self, now: Time, name: &Arc<str>, watcher: Watcher) {
        self.change(name, |line, has_room| {
            if has_room || line.watchers.contains_key(&watcher) {
                line.watchers.insert(watcher, now);
            }
        });
    }

    /// Sends each watcher of a name the report with its request number.
    pub(crate) fn notify_watchers(&self, turn: &mut SeedTurn<'_>, name: &str, report: &Report) {
        let Some(line) = self.lines.get(name) else { return };
        for &Watcher { conn, number } in line.watchers.keys() {
            turn.send(conn, ToClaimant::Report(Report { number, ..report.clone() }));
        }
    }

    /// Notifies the waiters whose turn begins or ends, and answers `asking`. `state` is the state
    /// for the first waiter. Returns the time at which the turn ends if that waiter stays silent.
    pub(crate) fn call(
        &mut self,
        turn: &mut SeedTurn<'_>,
        name: &Arc<str>,
        state: LineState,
        asking: Option<Rank>,
    ) -> Option<Time> {
        self.change(name, |line, _| line.call(turn, name, state, asking))
    }

    /// Removes the peers that have fallen silent, and the one on the connection `closed`, from the
    /// waiters and watchers of all locks. Returns the locks that have lost a waiter, so that the
    /// caller can call the next one.
    pub(crate) fn drop_absent(&mut self, now: Time, closed: Option<Conn>) -> Vec<Arc<str>> {
        let stays = |conn, silent_at| Some(conn) != closed && now < silent_at;
        let mut changed = Vec::new();
        self.lines.retain(|name, line| {
            let entries_before = line.len();
            let waiters_before = line.order.len();

            line.order
                .retain(|rank, last_message| stays(rank.conn, *last_message + WAITER_SILENCE));
            line.ranks.retain(|_, rank| line.order.contains_key(rank));
            line.watchers.retain(|watcher, last_message| {
                stays(watcher.conn, *last_message + WATCHER_SILENCE)
            });

            self.entries -= entries_before - line.len();
            if line.order.len() < waiters_before {
                changed.push(Arc::clone(name));
            }
            line.len() > 0
        });
        changed
    }
}
