//! Answers a seed that asks whether this peer reaches a member. The result starts no suspicion
//! here.

use std::time::Duration;

use crate::proto::base::address::Addr;
use crate::proto::machine::{Conn, OpenError, OpenResult};
use crate::proto::message::Purpose;
use crate::proto::message::inquiry::{Inquiry, Sighting};
use crate::proto::peer::connections::{Dial, MAX_SHORT_SESSION};
use crate::proto::peer::context::Context;

/// Number of connections being opened at which a question is declined. Five seeds ask fewer.
const MAX_DIALS: usize = 1_024;

/// Handles a seed's question whether this peer reaches `peer`. Answers over the connection `seed`:
/// at once, or after a probe with the time limit `within`.
pub(crate) fn asked(cx: &mut Context, seed: Conn, peer: Addr, within: Duration) {
    // A neighbour's recent message makes a probe needless.
    let recently = cx.config.detection.suspect_timeout / 2;
    let is_link_active =
        cx.neighbours.get(&peer).is_some_and(|link| cx.now().since(link.last_received) < recently);
    if is_link_active {
        cx.turn().send(seed, Inquiry::Answer { peer, sighting: Sighting::Reached });
        return;
    }

    let is_member = cx.members.alive(&peer).is_some();
    if !is_member || cx.connections.dialled() >= MAX_DIALS {
        cx.turn().send(seed, Inquiry::Answer { peer, sighting: Sighting::Unknown });
        return;
    }

    // A distant member gets extra time for its round trips.
    let within = within.min(MAX_SHORT_SESSION) + cx.limits.allowance(&peer);
    cx.dial_within(peer, Purpose::Probe, Dial::Inquiry { peer, seed }, within);
}

/// Sends the seed the result of the probe that it has requested, if it is still connected.
pub(crate) fn probe_ended(cx: &mut Context, seed: Conn, peer: Addr, result: &OpenResult) {
    let sighting = match result {
        Ok(_) => Sighting::Reached,
        Err(error) if cx.proves_nothing(&peer, error) => Sighting::Unknown,
        Err(OpenError::TimedOut) => Sighting::Silent,
        Err(_) => Sighting::Gone,
    };
    if cx.connections.get(seed).is_some() {
        cx.turn().send(seed, Inquiry::Answer { peer, sighting });
    }
}
