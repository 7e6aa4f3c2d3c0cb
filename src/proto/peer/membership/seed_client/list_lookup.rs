//! Requests the seed lists from other members, while this peer reaches no quorum of its seeds.
//!
//! All seeds that this peer knows may have been replaced while it slept or was cut off. The members
//! that it knows have followed each step. `lists` decides whether their answer counts.

use rand::RngExt;

use super::connections::{SeedConnections, WITHOUT_QUORUM};
use crate::proto::machine::{Conn, Remote};
use crate::proto::message::Purpose;
use crate::proto::message::seed_lists::ListLookup;
use crate::proto::peer::connections::{Dial, Session};
use crate::proto::peer::context::Context;

/// Maximum number of requests that wait for an answer.
const MAX_OPEN: usize = 3;

/// Dials a random member to request its seed lists, if this peer has been without a quorum of seeds
/// for a while. It is called after a poll of a seed has failed, so the requests are as rare as the
/// polls.
pub(super) fn dial_member(cx: &mut Context, connections: &SeedConnections) {
    let open =
        cx.connections.matching(|session| matches!(session, Session::ListsRequested { .. })).len();
    let is_due = connections.without_quorum_for(cx.now()) >= WITHOUT_QUORUM;
    if !is_due || open >= MAX_OPEN {
        return;
    }

    // A peer that has only its CONFIG adopts no lists of a member (`SeedLists::follow_member`).
    if cx.config.network.is_assumed() || cx.members.size() == 0 {
        return;
    }

    let rank = cx.rng.random_range(0..cx.members.size());
    let Some(member) = cx.members.ranking().get(rank).map(|member| member.peer) else { return };
    if member != cx.me() && !cx.connections.is_dialling(Dial::Lists(member)) {
        cx.dial(member, Purpose::Ask, Dial::Lists(member));
    }
}

/// Sends the request over a connection that has just opened.
pub(crate) fn request(cx: &mut Context, Remote { conn, addr: to }: Remote) {
    let since = cx.now();
    let known = cx.config.network.told_number();
    cx.connections.insert_short(since, conn, Session::ListsRequested { to, since });
    cx.turn().send(conn, ListLookup::Request { known });
}

/// Answers the request of a peer that has the lists up to the number `known`. A list whose seeds
/// this peer does not reach is not passed on, because an operator may have given that list up.
pub(crate) fn answer(cx: &mut Context, connected_seeds: usize, conn: Conn, known: u64) {
    let network = &cx.config.network;
    let is_useful = network.told_number() > known && connected_seeds >= cx.quorum();
    let lists = if is_useful { network.latest_lists() } else { Vec::new() };

    cx.turn().send(conn, ListLookup::Lists(lists));
    end(cx, conn);
}

/// Closes the connection of a request.
pub(super) fn end(cx: &mut Context, conn: Conn) {
    cx.connections.remove(conn);
    cx.turn().close(conn);
}
