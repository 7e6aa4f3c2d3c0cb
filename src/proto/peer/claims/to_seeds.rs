//! How a peer sends a message about claims. Its seed connections deliver the message.

use std::time::Duration;

use crate::proto::base::address::Addr;
use crate::proto::message::claims::{ANSWER_TIMEOUT, ToVoter};
use crate::proto::peer::context::Context;
use crate::proto::peer::event::PeerEvent;

/// The time in which a quorum has to answer. It allows for a ticket, a line, two votes and some
/// lost packets.
pub(super) fn answer_time(cx: &Context) -> Duration {
    ANSWER_TIMEOUT + 3 * cx.quorum_allowance()
}

pub(super) fn send(cx: &mut Context, seed: Addr, message: ToVoter) {
    cx.report(PeerEvent::ClaimMessageQueued { seed, message });
}

pub(super) fn send_to_all(cx: &mut Context, message: &ToVoter) {
    for seed in cx.config.network.seeds().to_vec() {
        send(cx, seed, message.clone());
    }
}
