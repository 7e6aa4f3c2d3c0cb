//! The search for lost peers in a network without seeds.
//!
//! The first peer of a network names only itself. If it restarts without its data, it knows no
//! other peer, and founds a new network unless its old one finds it first (`seedless`). So the
//! oldest members probe lost peers several times a second.

use std::time::Duration;

use crate::proto::base::address::Addr;
use crate::proto::message::Purpose;
use crate::proto::peer::connections::Dial;
use crate::proto::peer::context::Context;

/// Interval between two probes of a lost peer. Four fit into the time that an empty peer waits
/// before it founds a network.
pub(super) const SEARCH_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of members that search for lost peers. They are the oldest ones. So the cost does
/// not grow with the network.
const MAX_SEARCHERS: usize = 3;
/// Maximum number of lost peers that a member probes four times a second: its contacts, then the
/// latest losses. One of the others is dialled in each ping interval.
const MAX_SEARCHED: usize = 16;
/// Maximum time for the answer to a probe of a lost peer. It bounds the probes in flight to a
/// silent host. The allowance for its distance is added.
const MAX_SEARCH_WAIT: Duration = Duration::from_secs(1);

/// Whether this peer is among the oldest running members.
pub(super) fn is_searcher(cx: &Context) -> bool {
    let me = cx.me();
    let Some(own) = cx.members.alive(&me) else { return false };

    // Members are ordered by their time of joining, and then by address. Incarnation 0 marks one
    // that has never run.
    let running = cx.members.members().filter(|(_, record)| record.incarnation > 0);
    let older = running.filter(|(peer, record)| (record.at, **peer) < (own.at, me));
    older.take(MAX_SEARCHERS).count() < MAX_SEARCHERS
}

/// Probes the first [`MAX_SEARCHED`] of these peers, except neighbours. A host name is looked up
/// once at a time.
pub(super) fn probe(cx: &mut Context, lost: Vec<Addr>) {
    let within = cx.config.detection.probe_timeout.min(MAX_SEARCH_WAIT);
    for peer in lost.into_iter().take(MAX_SEARCHED) {
        if peer.is_of_name() {
            if !cx.connections.is_dialling(Dial::Name(peer)) {
                cx.dial(peer, Purpose::Probe, Dial::Name(peer));
            }
        } else if !cx.neighbours.contains_key(&peer) {
            let within = within + cx.limits.allowance(&peer);
            cx.dial_within(peer, Purpose::Probe, Dial::Search(peer), within);
        }
    }
}
