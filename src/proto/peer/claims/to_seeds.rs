//! How a peer sends a message about claims. Its seed connections deliver the message.

use crate::proto::base::address::Addr;
use crate::proto::message::claims::ToVoter;
use crate::proto::peer::context::Context;
use crate::proto::peer::event::PeerEvent;

pub(super) fn send(cx: &mut Context, seed: Addr, message: ToVoter) {
    cx.report(PeerEvent::ClaimMessageQueued { seed, message });
}

pub(super) fn send_to_all(cx: &mut Context, message: &ToVoter) {
    for seed in cx.config.network.seeds().to_vec() {
        send(cx, seed, message.clone());
    }
}
