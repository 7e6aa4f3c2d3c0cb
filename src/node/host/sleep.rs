//! Drops the encrypted connections of a process that wakes from a long sleep.
//!
//! The sleep may be the time since a snapshot, to which the machine was put back with its memory.
//! The nonce of a record is its number on the connection. So the process would encrypt new data
//! with nonces that it has used after the snapshot, and an attacker who has recorded both could
//! read that data. A new connection has new keys.

use std::time::Duration;

use super::Host;
use super::inbox::Hosted;
use crate::proto::base::time::Time;
use crate::proto::machine::event::Severity;
use crate::proto::machine::interface::Input;

/// Lateness of a timer which shows that the process was asleep, and not just idle.
const ASLEEP: Duration = Duration::from_secs(1);

impl<M: Hosted> Host<M> {
    /// Drops all encrypted connections if this process has slept for longer than the suspect
    /// timeout. `last_turn` is the last time at which it is known to have run, and `due` is the
    /// time of its next timer. It has to be called before any other input of a turn.
    pub(super) fn drop_links_after_sleep(&mut self, now: Time, last_turn: Time, due: Option<Time>) {
        let has_slept = due.is_some_and(|due| now.since(due) > ASLEEP);
        let is_long = now.since(last_turn) > self.machine.suspect_timeout();
        if !has_slept || !is_long || self.conns.security.is_none() {
            return;
        }

        let conns = self.conns.drop_all();
        if !conns.is_empty() {
            let reason = "this process was asleep, so all encrypted links get new keys";
            self.note(Severity::Info, "links renewed", reason);
            self.handle(now, Input::Dropped { conns });
        }
    }
}
