//! Large payloads enter a region once: over the link of the tree (docs/design/distance.md).
//!
//! A peer asks for a *stream* over each far link of the tree. The other side then sends large messages
//! and writes without offers, as fast as the link's window allows. Offers over the other far links are
//! deferred for as long as the tree may bring the same payloads.

use std::time::Duration;

use super::plumtree::Plumtree;
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::signal::Signal;
use crate::proto::message::{Runs, Tag};

/// Time for which the tree may take longer than another far link.
pub(crate) const PATIENCE: Duration = Duration::from_secs(1);
/// Number of round trips that are added to `PATIENCE`. TCP needs seven for a first megabyte, and the tree may cross twice.
const PATIENCE_ROUND_TRIPS: u32 = 16;
/// Bytes of a stream between two marks. Their receipts keep the stream going.
pub(crate) const STREAM_BYTES: usize = 256 << 10;
/// Maximum number of origins whose offers over one link are deferred at a time.
const MAX_AWAITED: usize = 256;

impl Plumtree {
    /// Requests streams over the far links of the tree, and ends the others.
    pub(super) fn update_streams(&mut self, turn: &mut PeerTurn<'_>) {
        for (conn, link) in &mut self.links {
            let is_of_tree = link.edge.eager || self.tree.parent == Some(*conn);
            let wish = is_of_tree && self.uplink.is_far(*conn);
            if std::mem::replace(&mut link.inflow.is_stream, wish) != wish {
                turn.send(*conn, Signal::Stream(wish));
            }
        }
    }

    /// How long offers over a link are deferred in favour of the tree. None if they are not.
    pub(crate) fn patience(&self, conn: Conn) -> Option<Duration> {
        if !self.uplink.is_far(conn) {
            return None;
        }
        let link = self.links.get(&conn)?;
        let longest = self.uplink.longest_round_trip();
        (!link.inflow.is_stream && !link.edge.wants_push)
            .then(|| PATIENCE + longest * PATIENCE_ROUND_TRIPS)
    }

    /// Whether the `wanted` messages of an offer are left to the tree for now. The wait begins anew once all
    /// messages have arrived that it began with.
    pub(super) fn leaves_to_tree(
        &mut self,
        now: Time,
        conn: Conn,
        tag: Tag,
        wanted: &Runs,
    ) -> bool {
        let patience = self.patience(conn);
        let Some(link) = self.links.get_mut(&conn) else { return false };
        let awaited = &mut link.inflow.awaited;
        let (Some(patience), Some((first, _)), Some(last)) =
            (patience, wanted.first(), wanted.last().map(|(first, many)| first + many - 1))
        else {
            awaited.remove(&tag);
            return false;
        };
        if awaited.len() >= MAX_AWAITED {
            awaited.retain(|_, (_, since)| now.since(*since) < 2 * patience);
            return false;
        }
        let (until, since) = awaited.entry(tag).or_insert((last, now));
        if *first > *until {
            (*until, *since) = (last, now);
        }
        now.since(*since) < patience
    }
}
