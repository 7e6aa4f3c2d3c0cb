//! The last part of a stop without seeds: this peer passes its leave to members that stay
//! (docs/design/without-seeds.md).
//!
//! No seed keeps the record of the leave, and the neighbours may be leaving too. If only they had
//! it, the survivors would take this peer for dead, or wait for it. So each neighbour gets the
//! record, and then the question of a hand-over. Only a member that stays answers that question,
//! and the answer shows that the record before it has arrived. If that member stops later, its own
//! leave carries the record on.

use std::time::Duration;

use super::context::Context;
use super::event::PeerEvent;
use super::hand_over::{ASK_INTERVAL, SEARCH_AFTER};
use super::membership::seedless::Seedless;
use super::peer_states::PeerStates;
use crate::proto::base::address::Addr;
use crate::proto::base::protocol_version::Ability;
use crate::proto::base::sorted::SortedSet;
use crate::proto::base::time::Time;
use crate::proto::base::timers::Alarm;
use crate::proto::machine::{Conn, Remote};
use crate::proto::message::custody::Custody;

/// The number of the question that follows the leave. Those of the hand-over of data begin at 1.
pub(super) const SERIAL: u64 = 0;
/// Time after which a peer leaves although too few members have confirmed that.
const GIVE_UP: Duration = Duration::from_secs(1);
/// Number of members that should have the leave if other members stop too. Such a group may take
/// all links between the survivors with it, so a few survivors each get the leave directly.
const HOLDERS_IN_GROUP_STOP: usize = 8;
/// Number of members that are dialled in one step. Dials that are under way do not count, because
/// those to machines that have vanished would use up the time.
const DIALLED_A_STEP: usize = 4;

/// A leave that is being passed on.
#[derive(Debug)]
pub(super) struct LeaveHandOver {
    began: Time,
    /// Whether the hand-over of data has already waited in vain for any member.
    is_cut_off: bool,
    /// Whether another member was seen to stop, or to have stopped.
    is_group_stop: bool,
    /// The links over which the leave was sent.
    announced: SortedSet<Conn>,
    /// The members that were linked or dialled.
    tried: SortedSet<Addr>,
    /// The members that stay and have the leave.
    holders: SortedSet<Addr>,
    next_step: Alarm,
}

impl LeaveHandOver {
    /// Begins to pass the leave on. The first step is due at once.
    pub fn begin(cx: &Context, is_cut_off: bool) -> Self {
        let mut next_step = Alarm::default();
        next_step.set(cx.now());

        Self {
            began: cx.now(),
            is_cut_off,
            is_group_stop: false,
            announced: SortedSet::new(),
            tried: SortedSet::new(),
            holders: SortedSet::new(),
            next_step,
        }
    }

    pub fn wake_at(&self) -> Option<Time> {
        self.next_step.next()
    }

    /// Notes that another member stops or no longer runs.
    pub fn mark_group_stop(&mut self) {
        self.is_group_stop = true;
    }

    /// Notes that a member which stays has the leave.
    pub fn confirmed(&mut self, now: Time, member: Addr) {
        self.holders.insert(member);
        if self.holders.len() >= self.wanted_holders() {
            self.next_step.set(now);
        }
    }

    /// In a single stop one holder is enough, because the overlay spreads the leave from there.
    fn wanted_holders(&self) -> usize {
        if self.is_group_stop { HOLDERS_IN_GROUP_STOP } else { 1 }
    }

    /// Takes the next step: sends the leave over new links, and then reports the end, or dials
    /// further members.
    pub fn wake(&mut self, cx: &mut Context, states: &PeerStates) {
        self.announce(cx);
        let staying = states.staying(cx);
        self.is_group_stop |= staying.len() < cx.neighbours.len();

        let allowance = states.stop_allowance(cx);
        let waited = cx.now().since(self.began);
        let has_holders = self.holders.len() >= self.wanted_holders();
        let is_out_of_time = self.is_cut_off || waited >= GIVE_UP + allowance;
        if has_holders || is_out_of_time || !self.may_find_holder(cx, &staying) {
            self.next_step.cancel();
            return cx.report(PeerEvent::LeavePassedOn);
        }

        if staying.len() < self.wanted_holders() || waited >= SEARCH_AFTER + allowance {
            self.search(cx);
        }
        self.next_step.set(cx.now() + ASK_INTERVAL);
    }

    /// Sends the leave and the question over each link that has not had them. A neighbour that
    /// stops gets them too, because it passes the leave on for as long as it runs.
    fn announce(&mut self, cx: &mut Context) {
        let mut new_links = Vec::new();
        for (peer, neighbour) in cx.neighbours.iter() {
            if !self.announced.insert(neighbour.conn) {
                continue;
            }
            new_links.push(neighbour.conn);
            self.tried.insert(*peer);

            // Before version 12, a peer answers no question, and has no links while it stops.
            if !cx.connections.has(neighbour.conn, Ability::AnswersHandOver) {
                self.holders.insert(*peer);
            }
        }
        if new_links.is_empty() {
            return;
        }

        Seedless::announce_leave(cx, new_links.clone());
        new_links.retain(|conn| cx.connections.has(*conn, Ability::AnswersHandOver));
        cx.turn().send_many(new_links, Custody::Question { serial: SERIAL, messages: Vec::new() });
    }

    /// Whether a further confirmation is possible: from a neighbour that is `staying`, or from a
    /// member that is being dialled or can still be.
    fn may_find_holder(&self, cx: &Context, staying: &[Remote]) -> bool {
        // The others know already that a peer which has withdrawn is no member.
        if !cx.own.is_registered() {
            return false;
        }

        let awaits_answer = staying.iter().any(|link| !self.holders.contains(&link.addr));
        let has_untried = cx.members.members().any(|(peer, _)| self.is_worth_dialling(cx, peer));
        awaits_answer || has_untried || cx.connections.dialled_links() > 0
    }

    /// Opens links to a few random members.
    fn search(&mut self, cx: &mut Context) {
        for _ in 0..DIALLED_A_STEP {
            let drawn = cx.draw_member(|cx, peer| self.is_worth_dialling(cx, peer));
            let Some(peer) = drawn else { return };
            self.tried.insert(peer);
            cx.link_to(peer);
        }
    }

    /// Whether another member has been seen to run, and was neither linked nor dialled.
    fn is_worth_dialling(&self, cx: &Context, peer: &Addr) -> bool {
        *peer != cx.me() && cx.has_seen(peer) && !self.tried.contains(peer)
    }
}
