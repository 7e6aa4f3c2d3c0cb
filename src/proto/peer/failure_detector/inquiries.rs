//! Answers a seed that asks whether this peer reaches a member. The result starts no suspicion here.

use std::time::Duration;

use crate::proto::base::address::Addr;
use crate::proto::machine::{Conn, OpenError, OpenResult};
use crate::proto::message::Purpose;
use crate::proto::message::inquiry::{Inquiry, Sighting};
use crate::proto::peer::connections::{Dial, MAX_SHORT_SESSION};
use crate::proto::peer::context::Context;

/// Number of connections being opened at which a question is declined. Five seeds ask fewer.
const MAX_DIALS: usize = 1_024;

/// Handles a question that has arrived over the connection `seed`.
pub fn asked(cx: &mut Context, seed: Conn, peer: Addr, within: Duration) {
    let recently = cx.config.detection.suspect_timeout / 2;
    let sighting = match cx.neighbours.get(&peer) {
        Some(neighbour) if cx.now().since(neighbour.heard) < recently => Sighting::Reached,
        _ if cx.members.alive(&peer).is_none() || cx.connections.dialled() >= MAX_DIALS => {
            Sighting::Unknown
        }
        _ => {
            let dial = Dial::Inquiry { peer, seed };
            let within = within.min(MAX_SHORT_SESSION) + cx.limits.allowance(&peer);
            cx.dial_within(peer, Purpose::Probe, dial, within);
            return;
        }
    };
    cx.turn().send(seed, Inquiry::Answer { peer, sighting });
}

/// Sends the result of the probe.
pub fn probe_ended(cx: &mut Context, seed: Conn, peer: Addr, result: &OpenResult) {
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
