//! Which messages other members are known to hold, and which ones a stop still has to pass on
//! (`hand_over`).

use std::collections::VecDeque;

use crate::proto::base::address::Addr;
use crate::proto::base::runs::BitWindow;
use crate::proto::base::time::Time;

/// Maximum number of former neighbours whose messages are remembered. A peer that is cut off then
/// still knows which messages are elsewhere.
const MAX_FORMER: usize = 8;

/// What a link shows about the messages of its neighbour, by log position.
#[derive(Clone, Debug)]
pub(super) struct Evidence {
    pub peer: Addr,
    /// The messages that the neighbour has or was sent.
    pub known: BitWindow,
    /// The messages that it was sent.
    pub sent: BitWindow,
    /// The messages that this peer had received before this time have arrived, if they were sent.
    pub arrived_before: Time,
    /// The neighbour had all messages before this position.
    pub synced_before: u64,
}

impl Evidence {
    /// Whether the neighbour has had the message that this peer has received at this time.
    pub fn shows(&self, position: u64, received: Time) -> bool {
        // A message that was only sent may still be on its way.
        let may_be_under_way = self.sent.get(position) && received >= self.arrived_before;
        position < self.synced_before || (self.known.get(position) && !may_be_under_way)
    }
}

#[derive(Debug, Default)]
pub(super) struct Custody {
    /// The former neighbours that may still run, the latest last.
    pub former: VecDeque<Evidence>,
    /// Log positions of the messages that are not passed on yet. None before the stop.
    pub open: Option<Vec<u64>>,
}

impl Custody {
    /// Notes a new own message.
    pub fn add_own(&mut self, position: u64) {
        if let Some(open) = &mut self.open {
            open.push(position);
        }
    }

    pub fn remember(&mut self, evidence: Evidence) {
        self.former.push_back(evidence);
        if self.former.len() > MAX_FORMER {
            self.former.pop_front();
        }
    }
}
