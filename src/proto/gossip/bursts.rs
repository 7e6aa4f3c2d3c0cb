//! Collects the own messages that share one signature (docs/design/gossip.md).
//!
//! A burst has the messages of one turn of the host. While messages follow each other closely, it
//! stays open for a millisecond. A lone message waits for nothing.

use std::time::Duration;

use crate::proto::base::bound::Bound;
use crate::proto::base::time::Time;
use crate::proto::message::Gossip;
use crate::proto::message::burst::MAX_BURST;

/// Time between two messages below which the second one waits for more, and the time for which it
/// does.
const GATHER: Duration = Duration::from_millis(1);
/// Number of bursts that do not wait after one has waited in vain. The program may publish only in
/// answer to a delivery.
const UNGATHERED: u32 = 32;

/// An own message that waits in a burst.
#[derive(Debug)]
pub(super) struct BurstMessage {
    /// Its log position.
    pub position: u64,
    pub gossip: Gossip,
}

/// The own messages that are not sent yet, because further ones may share their signature.
#[derive(Debug, Default)]
pub(super) struct OpenBurst {
    messages: Vec<BurstMessage>,
    opened: Time,
    due: Time,
    last_message: Time,
    /// Number of further bursts that do not wait.
    ungathered: u32,
}

impl OpenBurst {
    /// The time at which the messages have to be sent.
    pub(crate) fn due(&self) -> Option<Time> {
        (!self.messages.is_empty()).then_some(self.due)
    }

    /// Adds a message. Returns whether the burst is full.
    pub(crate) fn add(&mut self, now: Time, position: u64, gossip: Gossip) -> bool {
        // A new burst waits for more only while messages follow each other closely.
        if self.messages.is_empty() {
            let gathers = self.ungathered == 0 && now.since(self.last_message) < GATHER;
            self.opened = now;
            self.due = if gathers { now + GATHER } else { now };
            self.ungathered = self.ungathered.saturating_sub(1);
        }

        self.last_message = now;
        self.messages.push(BurstMessage { position, gossip });
        Bound::Burst.is_reached(self.messages.len(), MAX_BURST)
    }

    /// Ends the burst, and returns its messages.
    pub(crate) fn take(&mut self) -> Vec<BurstMessage> {
        let has_waited_in_vain = self.messages.len() == 1 && self.due > self.opened;
        if has_waited_in_vain {
            self.ungathered = UNGATHERED;
        }
        std::mem::take(&mut self.messages)
    }
}
