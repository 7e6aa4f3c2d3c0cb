//! The part that learns who belongs to the network. It has one variant for each kind of network.
//!
//! A peer has only the variant of its settings. So no timer of the seeds runs in a network without
//! seeds, and a message for another variant is a breach.

use super::lifecycle::Lifecycle;
use super::list_exchange::Absence;
use super::seed_client::SeedClient;
use super::seed_reports::Probed;
use super::seedless::Seedless;
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::machine::config::{Membership, PeerConfig};
use crate::proto::machine::readiness::{Obstacle, ObstacleKind, waiting_for};
use crate::proto::message::{Envelope, Parting};
use crate::proto::peer::context::Context;
use crate::proto::peer::data_state::{DataState, Surroundings};
use crate::proto::peer::event::PeerEvent;
use crate::proto::peer::failure_detector::FailureDetector;

#[derive(Debug)]
pub(crate) enum Authority {
    /// The seeds decide, by vote.
    Seeds(Box<SeedClient>),
    /// The peers decide, by exchanging records.
    Peers(Box<Seedless>),
    /// The list of members is fixed.
    Nobody,
}

impl Authority {
    pub(crate) fn new(config: &PeerConfig) -> Self {
        if config.network.has_seeds() {
            return Self::Seeds(Box::new(SeedClient::new(&config.network)));
        }

        match config.membership {
            Membership::Open(_) => Self::Peers(Box::default()),
            // A vote without seeds is impossible. Hosts refuse such settings before the start.
            Membership::Fixed(_) | Membership::Voted => Self::Nobody,
        }
    }

    pub(crate) fn seeds(&self) -> Option<&SeedClient> {
        match self {
            Self::Seeds(seeds) => Some(seeds),
            Self::Peers(_) | Self::Nobody => None,
        }
    }

    pub(crate) fn seedless(&self) -> Option<&Seedless> {
        match self {
            Self::Peers(seedless) => Some(seedless),
            Self::Seeds(_) | Self::Nobody => None,
        }
    }

    /// Begins to join the network.
    pub(crate) fn start(&mut self, cx: &mut Context, lifecycle: &mut Lifecycle) {
        let named = match &cx.config.membership {
            Membership::Open(peers) | Membership::Fixed(peers) => peers.clone(),
            Membership::Voted => Vec::new(),
        };

        match self {
            Self::Seeds(seeds) => seeds.start(cx),
            Self::Peers(seedless) => seedless.start(cx, named),
            Self::Nobody => lifecycle.join_fixed(cx, named),
        }
    }

    pub(crate) fn wake_at(&self) -> Option<Time> {
        match self {
            Self::Seeds(seeds) => seeds.wake_at(),
            Self::Peers(seedless) => seedless.wake_at(),
            Self::Nobody => None,
        }
    }

    pub(crate) fn wake(&mut self, cx: &mut Context) {
        match self {
            Self::Seeds(seeds) => seeds.wake(cx),
            Self::Peers(seedless) => seedless.wake(cx),
            Self::Nobody => {}
        }
    }

    /// Handles the end of a suspension of this process.
    pub(crate) fn wake_up(&mut self, cx: &mut Context) {
        match self {
            Self::Seeds(seeds) => seeds.polling.refresh_now(cx),
            Self::Peers(seedless) => seedless.reachability.reset(cx.now()),
            Self::Nobody => {}
        }
    }

    /// Runs the work that is due once in a ping interval. With seeds, that keeps up the connections
    /// with them. Without seeds, this peer checks its own address, and dials members that it has
    /// lost.
    pub(crate) fn ping_round(&mut self, cx: &mut Context, detector: &mut FailureDetector) {
        match self {
            Self::Seeds(seeds) => {
                seeds.check_quorum(cx);
                seeds.connections_mut().dial_overdue(cx);
                // A poll of the seeds that is nearly due runs together with the pings. That holds
                // for the default overlay, the scale-free one. Any other is for benchmarks, and
                // keeps the two timers apart.
                if cx.is_scale_free() {
                    seeds.polling.refresh_with_pings(cx);
                }
            }
            Self::Peers(seedless) => {
                if seedless.exchange.absence() != Some(Absence::Removed) && !cx.own.is_leaving() {
                    seedless.reachability.check(cx);
                    // A peer that an operator has named is listed before it runs, and the failure
                    // detector gives it time to start. That ends once it has been seen to run.
                    detector.forget_started(&cx.members);
                    seedless.call_lost(cx);
                }
            }
            Self::Nobody => {}
        }
    }

    /// Acts on an event before the other parts do.
    pub(crate) fn react(&mut self, cx: &mut Context, event: &PeerEvent) {
        match self {
            Self::Seeds(seeds) => react_with_seeds(seeds, cx, event),
            Self::Peers(seedless) => react_without_seeds(seedless, cx, event),
            Self::Nobody => {}
        }
    }

    /// Makes this peer's new incarnation known.
    pub(crate) fn announce_incarnation(&mut self, cx: &mut Context) {
        match self {
            Self::Seeds(seeds) => seeds.register_anew(cx),
            Self::Peers(seedless) => seedless.exchange.announce_self(cx),
            Self::Nobody => {}
        }
    }

    /// Takes leave of the neighbours after the hand-over, and requests the leave from the seeds.
    pub(crate) fn leave(&mut self, cx: &mut Context, is_cut_off: bool) {
        let links = cx.links();
        cx.turn().send_many(links, Parting::Leaving);

        match self {
            Self::Seeds(seeds) => seeds.leave(cx, is_cut_off),
            Self::Peers(_) | Self::Nobody => cx.report(PeerEvent::LeaveEnded),
        }
    }

    /// Whether the seeds, or a neighbour that has caught up, have sent the list of members.
    pub(crate) fn has_member_list(&self, cx: &Context, data: &DataState) -> bool {
        match self {
            Self::Seeds(seeds) => cx.own.is_registered() && seeds.has_whole_list(cx),
            Self::Peers(_) => data.has_list(),
            Self::Nobody => true,
        }
    }

    /// The facts about other members that a starting replica needs.
    pub(crate) fn surroundings(&self, cx: &Context, data: &DataState) -> Surroundings {
        let knows_others = match self {
            // A synced replica waits for no member.
            _ if data.is_synced() => true,
            Self::Peers(seedless) => seedless.are_names_tried(cx.now()),
            Self::Seeds(_) | Self::Nobody => self.has_member_list(cx, data),
        };
        let has_contacts = self.seedless().is_some_and(Seedless::has_contacts);
        Surroundings { knows_others, has_contacts }
    }

    /// Why this peer is no member, if it is none. That keeps it from being ready.
    pub(crate) fn obstacle(&self, cx: &Context) -> Option<Obstacle> {
        match self {
            Self::Seeds(seeds) => obstacle_with_seeds(seeds, cx),
            Self::Peers(seedless) => {
                let words = seedless.exchange.absence()?.advice().words(cx.config.reader);
                Some(Obstacle::new(ObstacleKind::Membership, words))
            }
            Self::Nobody if cx.own.is_registered() => None,
            Self::Nobody => Some(not_registered(&[], cx)),
        }
    }
}

fn obstacle_with_seeds(seeds: &SeedClient, cx: &Context) -> Option<Obstacle> {
    if let Some(rejection) = seeds.rejection(cx) {
        let words = format!("refused by a quorum of seeds: {rejection}");
        return Some(Obstacle::new(ObstacleKind::Refused, words));
    }
    if seeds.registration.is_member(cx) {
        return None;
    }
    Some(not_registered(&seeds.registration.awaited(cx), cx))
}

/// The obstacle of a peer that the `awaited` seeds have not accepted yet.
fn not_registered(awaited: &[Addr], cx: &Context) -> Obstacle {
    let seeds = cx.config.network.seeds().len();
    let accepted = seeds - awaited.len();
    let words = format!("not registered with a quorum of seeds ({accepted} of {seeds})");
    Obstacle::new(ObstacleKind::Membership, waiting_for(&words, awaited))
}

/// Passes an event of this peer's parts to the client of the seeds, if it concerns that client.
fn react_with_seeds(seeds: &mut SeedClient, cx: &mut Context, event: &PeerEvent) {
    match event {
        PeerEvent::LinkUp { .. } | PeerEvent::LinkDown { .. } => {
            seeds.polling.report_links_soon(cx)
        }
        // Only the seeds can show now that this peer is still connected.
        PeerEvent::NeighboursSilent => seeds.ping_all(cx),
        // If the seeds have lost a member's record, a probe decides whether it stays listed here.
        PeerEvent::Answered(member) => {
            seeds.probed(cx, member.peer, Probed::Answered(member.incarnation));
        }
        PeerEvent::NotFound(peer) => seeds.probed(cx, *peer, Probed::NotFound),
        PeerEvent::DeathWitnessed { member, text } => seeds.report_death(cx, *member, text),
        // A member suspects this peer, which may therefore have missed updates of the seeds.
        PeerEvent::FirstAccusation => seeds.polling.refresh_now(cx),
        PeerEvent::SeedReported { seed, report } => seeds.apply_report(cx, *seed, report),
        PeerEvent::PollAnswered(seed) => seeds.poll_answered(cx, *seed),
        PeerEvent::ListReceived => seeds.list_evaluated(cx),
        PeerEvent::SeedsReplaced => seeds.seeds_replaced(cx),
        PeerEvent::ClaimMessageQueued { seed, message } => {
            let list = cx.config.network.told_number();
            seeds.send_urgent(cx, *seed, Envelope::ToVoter { list, message: message.clone() });
        }
        _ => {}
    }
}

/// Passes an event of this peer's parts to the membership without seeds, if it concerns that part.
fn react_without_seeds(seedless: &mut Seedless, cx: &mut Context, event: &PeerEvent) {
    match event {
        PeerEvent::LinkReplaced(link) | PeerEvent::LinkDown { link, .. } => {
            seedless.exchange.link_down(link.conn);
        }
        PeerEvent::Answered(member) => seedless.answered(cx, *member),
        PeerEvent::LinkFailed { peer, error } => seedless.link_failed(cx, *peer, error),
        PeerEvent::AddressLost { witnesses } => seedless.exchange.address_lost(cx, witnesses),
        _ => {}
    }
}
