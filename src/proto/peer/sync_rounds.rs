//! The rounds of anti-entropy: when this peer compares its messages, and with which peers.
//!
//! Each round of anti-entropy goes to neighbours, and in some rounds also to a random member over a
//! short session. Otherwise two halves of a network that have lost all links between them would
//! never compare (docs/design/gossip.md).

use std::time::Duration;

use rand::RngExt;

use super::connections::{Dial, Session};
use super::context::{Context, sample};
use super::event::PeerEvent;
use super::failure_detector::FailureDetector;
use crate::proto::base::address::MemberId;
use crate::proto::base::time::Time;
use crate::proto::base::timers::Alarm;
use crate::proto::flow::{Flow, LinkKind};
use crate::proto::gossip::plumtree::Plumtree;
use crate::proto::machine::{Conn, OpenError, OpenResult, Remote};
use crate::proto::membership::registry::Status;
use crate::proto::message::{Hello, Purpose, Refused};

/// Probability that an anti-entropy round in a small network includes a random member. At the
/// default interval, that is once every 40 s.
const RANDOM_PARTNER_IF_SMALL: f64 = 0.25;
/// That probability in a large network: once every 80 s.
const RANDOM_PARTNER_IF_LARGE: f64 = 0.125;
/// Retry delay after a peer without links fails to reach an anti-entropy partner.
const AGAIN: Duration = Duration::from_secs(1);
/// Maximum number of connections that other peers may open for a comparison. A refused peer chooses
/// another partner in the next round.
const MAX_VISITORS: usize = 16;
/// Maximum number of times that the anti-entropy interval doubles while idle. It is low, because a
/// lost message stays missing until the next round.
const MAX_DOUBLINGS: u32 = 1;

/// The partners of a round that has begun.
pub(super) struct Round {
    /// The links to the chosen neighbours.
    pub links: Vec<Conn>,
    /// Number of those neighbours, and of the random member if one was dialled.
    pub partner_count: usize,
}

/// The schedule of anti-entropy.
#[derive(Debug, Default)]
pub(super) struct SyncRounds {
    next_round: Alarm,
    /// Number of messages ever added to the message list, as of the start of the last round.
    messages_seen: u64,
    /// Number of consecutive idle rounds, up to `MAX_DOUBLINGS`.
    idle_rounds: u32,
}

impl SyncRounds {
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.next_round.next()
    }

    pub(crate) fn start(&mut self, cx: &mut Context) {
        let pause = cx.jitter(cx.config.sync.sync_interval);
        self.next_round.set(cx.now() + pause);
    }

    /// Coalesces the next round with this round of pings, if it is nearly due.
    pub(crate) fn run_with_pings(&mut self, cx: &Context) {
        self.next_round.hurry(cx.now(), cx.early_deadline(cx.config.sync.sync_interval));
    }

    /// Starts a round of anti-entropy, which finds lost messages: schedules the next one, closes
    /// the connection to the last random partner, and begins to compare with up to `fanout`
    /// partners.
    pub(crate) fn start_round(
        &mut self,
        cx: &mut Context,
        detector: &FailureDetector,
        gossip: &mut Plumtree,
        flow: &mut Flow,
    ) -> Round {
        self.schedule_next(cx, detector, gossip);
        Self::close_visits(cx, gossip, flow);
        if cx.own.is_leaving() {
            return Round { links: Vec::new(), partner_count: 0 };
        }

        // One partner may be a random member that is no neighbour. It sends all that this peer
        // lacks without asking first. So a peer that is still receiving dials none, or it would get
        // messages twice.
        let wants_random_partner = wants_random_partner(cx, detector);
        let is_busy = flow.downlink.is_receiving(cx.now()) || cx.is_behind_neighbours();
        let has_called = wants_random_partner && !is_busy && call_random_member(cx, detector);
        let random_partners = usize::from(has_called);

        // Neighbours take the remaining places.
        let all_links = cx.links();
        let wanted = cx.config.sync.fanout.saturating_sub(random_partners);
        let drawn = sample(&mut cx.rng, all_links.len(), wanted);
        let links: Vec<Conn> =
            drawn.into_iter().filter_map(|index| all_links.get(index).copied()).collect();
        for conn in &links {
            // `false` leaves out the messages that gossip is still spreading.
            gossip.begin_sync(&mut cx.turn(), *conn, false);
        }

        Round { partner_count: links.len() + random_partners, links }
    }

    /// Sets the time of the next round. The interval doubles while rounds are idle.
    fn schedule_next(&mut self, cx: &mut Context, detector: &FailureDetector, gossip: &Plumtree) {
        let is_idle = self.is_idle(cx, detector, gossip);
        self.messages_seen = gossip.list().next_position();
        self.idle_rounds = if is_idle { (self.idle_rounds + 1).min(MAX_DOUBLINGS) } else { 0 };

        let pause = cx.pause(cx.config.sync.sync_interval * (1 << self.idle_rounds));
        self.next_round.set(cx.now() + pause);
    }

    /// Whether another round would find nothing: no message has arrived since the last one, there
    /// are no suspects, and all requests were answered. Always false in a scale-free overlay: only
    /// hub and full overlays back off to save messages.
    fn is_idle(&self, cx: &Context, detector: &FailureDetector, gossip: &Plumtree) -> bool {
        let is_same = self.messages_seen == gossip.list().next_position();
        let is_answered =
            cx.neighbours.values().all(|link| !gossip.links.is_sync_pending(link.conn));
        is_same && is_answered && !cx.is_scale_free() && !detector.has_suspects()
    }

    /// Handles the result of dialling a random member for anti-entropy, and begins the comparison.
    pub(crate) fn dial_ended(
        &mut self,
        cx: &mut Context,
        gossip: &mut Plumtree,
        flow: &mut Flow,
        Remote { conn, addr: peer }: Remote,
        result: OpenResult,
    ) {
        match result {
            Ok(welcome) if cx.own.is_leaving() || welcome.leaving => cx.turn().close(conn),
            Ok(welcome) => {
                // The answer shows that the member runs, which ends any suspicion of it.
                let member = MemberId { peer, incarnation: welcome.incarnation };
                cx.report(PeerEvent::SyncPartnerAnswered(member));

                Self::visit(cx, gossip, flow, Remote { conn, addr: peer }, true);
                gossip.begin_sync(&mut cx.turn(), conn, true);
            }
            Err(error) => {
                if let OpenError::Refused(refusal) = error
                    && refusal.reason == Refused::NotMember
                {
                    // The member lists this peer's incarnation as dead.
                    cx.report(PeerEvent::TakenForDead { by: peer });
                }

                if cx.neighbours.is_empty() {
                    // This round had no other partner, so retry soon.
                    let soon = cx.jitter(AGAIN);
                    self.next_round.set(cx.now() + soon);
                }
            }
        }
    }

    /// Begins a *visit*: a connection with a member that is no neighbour, for one comparison.
    pub(crate) fn visit(
        cx: &mut Context,
        gossip: &mut Plumtree,
        flow: &mut Flow,
        Remote { conn, addr: peer }: Remote,
        opened_here: bool,
    ) {
        let since = cx.now();
        cx.connections.insert_short(since, conn, Session::Sync { peer, since, opened_here });
        flow.link_up(conn, LinkKind::Guest);
        let version = cx.connections.version(conn);
        gossip.links.add(
            since,
            &gossip.list,
            Remote { conn, addr: peer },
            LinkKind::Guest,
            version,
        );
        gossip.links.send_history(&mut cx.turn(), conn);
    }

    /// Closes the connections that this peer opened for the last round.
    fn close_visits(cx: &mut Context, gossip: &mut Plumtree, flow: &mut Flow) {
        let is_own = |session| matches!(session, Session::Sync { opened_here: true, .. });
        for conn in cx.connections.matching(is_own) {
            cx.turn().close(conn);
            cx.connections.remove(conn);
            gossip.link_down(conn);
            flow.link_down(conn);
        }
    }
}

/// Decides whether a round includes a random member: always if this peer has no neighbour to
/// compare with, and otherwise by chance.
fn wants_random_partner(cx: &mut Context, detector: &FailureDetector) -> bool {
    let share = if cx.is_large() { RANDOM_PARTNER_IF_LARGE } else { RANDOM_PARTNER_IF_SMALL };

    // A starting peer that is opening its first links will compare over those.
    let awaits_links = cx.is_starting && cx.connections.dialled_links() > 0;
    if cx.neighbours.is_empty() && !awaits_links {
        return true;
    }

    // In a hub or full overlay, a random partner helps only while there are suspects.
    let is_useful = cx.is_scale_free() || detector.has_suspects();
    is_useful && cx.rng.random_bool(share)
}

/// Connects to a random member that is not a neighbour. Returns false if there is none. Suspects
/// are included, so that a member that was cut off can be found again.
fn call_random_member(cx: &mut Context, detector: &FailureDetector) -> bool {
    let drawn = cx.draw_member(|cx, peer| {
        !cx.neighbours.contains_key(peer)
            && !detector.has_announced_leave(cx, peer)
            && !cx.connections.is_dialling(Dial::Sync(*peer))
    });
    let Some(peer) = drawn else { return false };
    cx.dial(peer, Purpose::Sync, Dial::Sync(peer));
    true
}

/// Returns why this peer refuses a member that is no neighbour, and wants to compare messages with
/// it. None if it accepts the connection.
pub(super) fn objection(cx: &Context, hello: &Hello) -> Option<Refused> {
    if cx.own.is_leaving() {
        return Some(Refused::Leaving);
    }

    // A caller in a later incarnation than its death or leave is back, and is accepted.
    let is_no_member = cx.members.get(&hello.from).is_none_or(|record| {
        record.status != Status::Alive && record.incarnation >= hello.incarnation
    });
    if is_no_member {
        return Some(Refused::NotMember);
    }
    if cx.neighbours.contains_key(&hello.from) {
        return Some(Refused::AlreadyLinked);
    }

    // The number of such callers is limited. A peer that cannot keep up with its neighbours refuses
    // all, because they would only send it the same messages once more.
    let visitors = cx
        .connections
        .matching(|session| matches!(session, Session::Sync { opened_here: false, .. }));
    let is_full = visitors.len() >= MAX_VISITORS;
    (is_full || cx.is_behind_neighbours()).then_some(Refused::Full)
}
