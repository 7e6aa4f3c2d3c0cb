//! Announces messages without delay over a few links, so that they get around a hung peer.
//!
//! Besides its parent, a peer has a *standby*: the oldest other neighbour that could be its parent.
//! So the tree and the links to the standbys still connect all peers if any one hangs.
//!
//! The standby announces each message at once. In return, the peer announces at once the messages
//! that have not come from its parent, because only its parent would pass those on. A push
//! normally arrives first, and then the announcement has no effect.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::proto::base::time::Time;
use crate::proto::gossip::timers::{GossipTimers, PlumtreeTimer};
use crate::proto::machine::Conn;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::signal::Signal;

/// Pause after these announcements, for each message among them. So the more messages there are,
/// the more of them share a frame.
const PAUSE_PER_MESSAGE: Duration = Duration::from_millis(4);
/// Longest pause between these announcements.
const MAX_PAUSE: Duration = Duration::from_millis(50);

/// The links over which announcements do not wait for `ANNOUNCE_INTERVAL`.
#[derive(Debug, Default)]
pub(crate) struct Standbys {
    /// The link to this peer's standby.
    own: Option<Conn>,
    /// The links to the neighbours whose standby this peer is.
    served: BTreeSet<Conn>,
    /// The links whose announcements leave when the timer fires.
    due: BTreeSet<Conn>,
    /// Number of the messages for which the timer is set.
    messages: u32,
    /// The end of the pause.
    not_before: Time,
}

impl Standbys {
    /// Sets the link to this peer's standby, and notifies the neighbours that a change concerns.
    pub(crate) fn choose(&mut self, turn: &mut PeerTurn<'_>, standby: Option<Conn>) {
        let former = std::mem::replace(&mut self.own, standby);
        if former == standby {
            return;
        }

        if let Some(conn) = former {
            turn.send(conn, Signal::Standby(false));
        }
        if let Some(conn) = standby {
            turn.send(conn, Signal::Standby(true));
        }
    }

    /// Records whether a neighbour has chosen this peer as its standby.
    pub(crate) fn set_served(&mut self, conn: Conn, is_served: bool) {
        if is_served {
            self.served.insert(conn);
        } else {
            self.served.remove(&conn);
        }
    }

    pub(super) fn link_down(&mut self, conn: Conn) {
        self.own.take_if(|own| *own == conn);
        self.served.remove(&conn);
    }

    /// Notes that an announcement is queued for a link. Returns whether it leaves early.
    pub(super) fn note_queued(&mut self, conn: Conn, is_from_parent: bool) -> bool {
        let is_early = self.served.contains(&conn) || (self.own == Some(conn) && !is_from_parent);
        if is_early {
            self.due.insert(conn);
        }
        is_early
    }

    /// Sets the timer for a message whose announcements leave early.
    pub(super) fn schedule(&mut self, now: Time, timers: &mut GossipTimers) {
        self.messages = self.messages.saturating_add(1);
        timers.set_if_unset(PlumtreeTimer::Standby, now.max(self.not_before));
    }

    /// Returns the links whose announcements leave now, and begins the pause.
    pub(super) fn take_due(&mut self, now: Time) -> BTreeSet<Conn> {
        let messages = std::mem::take(&mut self.messages);
        self.not_before = now + PAUSE_PER_MESSAGE.saturating_mul(messages).min(MAX_PAUSE);
        std::mem::take(&mut self.due)
    }
}
