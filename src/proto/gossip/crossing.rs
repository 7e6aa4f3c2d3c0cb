//! Large payloads enter a region once: over the link of the tree (docs/design/distance.md).
//!
//! A peer asks for a [stream](crate::proto::message::signal::Signal::Stream) over each far link of
//! the tree. The other side then sends large messages and writes without offers, as fast as the
//! link's window allows. Offers over the other far links are deferred for as long as the tree may
//! bring the same payloads.

use std::time::Duration;

use super::link::{Awaited, Link, Links};
use super::tree::Tree;
use crate::proto::base::time::Time;
use crate::proto::flow::Flow;
use crate::proto::machine::Conn;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::signal::Signal;
use crate::proto::message::{Runs, Tag};

/// Time for which the tree may take longer than another far link.
const PATIENCE: Duration = Duration::from_secs(1);
/// Number of round trips that are added to `PATIENCE`. TCP needs seven for a first megabyte, and
/// the tree may cross twice.
const PATIENCE_ROUND_TRIPS: u32 = 16;
/// Maximum number of origins whose offers over one link are deferred at a time.
const MAX_AWAITED: usize = 256;

impl Links {
    /// Requests streams over the far links of the tree, and ends the others.
    pub(super) fn update_streams(&self, turn: &mut PeerTurn<'_>, flow: &mut Flow, tree: &Tree) {
        for link in self.iter() {
            let wants_stream = tree.includes(link) && flow.uplink.is_far(link.conn);
            let has_changed = flow.downlink.set_stream(link.conn, wants_stream);
            if has_changed {
                turn.send(link.conn, Signal::Stream(wants_stream));
            }
        }
    }

    /// How long offers over a link are deferred in favour of the tree. None if they are not.
    pub(crate) fn patience(&self, flow: &Flow, conn: Conn) -> Option<Duration> {
        self.get(conn)?.patience(flow)
    }
}

impl Link {
    fn patience(&self, flow: &Flow) -> Option<Duration> {
        let is_of_tree = flow.downlink.link(self.conn)?.is_stream || self.edge.wants_push;
        if is_of_tree || !flow.uplink.is_far(self.conn) {
            return None;
        }
        Some(PATIENCE + flow.uplink.longest_round_trip() * PATIENCE_ROUND_TRIPS)
    }

    /// Whether this peer defers an offer from another region over a link outside the broadcast
    /// tree, because the tree may still bring the `wanted` messages. That saves a second copy
    /// between two regions. The offer is accepted if the tree makes no progress for the time of
    /// `patience`.
    pub(crate) fn leaves_to_tree(
        &mut self,
        now: Time,
        flow: &Flow,
        tag: Tag,
        wanted: &Runs,
    ) -> bool {
        let patience = self.patience(flow);
        let awaited = &mut self.awaited;

        // `patience` is None for a near link or a link of the tree, whose offers are not deferred.
        // An earlier wait ends then, and also if nothing is wanted.
        if patience.is_none() || wanted.is_empty() {
            awaited.remove(&tag);
        }
        let Some(patience) = patience else { return false };
        let Some((first, _)) = wanted.first() else { return false };
        let Some((last_run, many)) = wanted.last() else { return false };

        // With too many origins the offer is accepted, and old waits make room for later ones.
        if awaited.len() >= MAX_AWAITED {
            awaited.retain(|_, wait| now.since(wait.since) < 2 * patience);
            return false;
        }

        // If all messages that the wait began with have arrived, the tree makes progress. So the
        // time counts anew.
        let new_wait = Awaited { last: last_run + many - 1, since: now };
        let wait = awaited.entry(tag).or_insert(new_wait);
        if *first > wait.last {
            *wait = new_wait;
        }
        now.since(wait.since) < patience
    }
}
