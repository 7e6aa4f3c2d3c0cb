//! The last part of a stop without seeds: this peer passes its leave to members that stay
//! (docs/design/without-seeds.md).
//!
//! No seed keeps the record of the leave, and the neighbours may be leaving too. If only they had
//! it, the survivors would take this peer for dead, or wait for it. So each neighbour gets the
//! record, and then the question of a hand-over. The answer shows that the record before it has
//! arrived, and makes that neighbour a [holder](LeaveHandOver::holders).
//!
//! A peer answers only until it has sent its own leave. Suppose that B confirms the leave of A, and
//! later leaves too. B has forwarded A's record over each of its links, so the member that confirms
//! B's leave has both. The last holder of such a chain stays, or has searched in vain for a member
//! that does.

use std::collections::BTreeSet;
use std::time::Duration;

use super::connections::Dial;
use super::context::Context;
use super::event::PeerEvent;
use super::hand_over::{ASK_INTERVAL, SEARCH_AFTER};
use super::membership::list_exchange::ListExchange;
use super::peer_states::PeerStates;
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::base::timers::Alarm;
use crate::proto::machine::{Conn, Remote};
use crate::proto::membership::registry::Status;
use crate::proto::message::Parting;
use crate::proto::message::custody::Custody;

/// The number of the question that follows the leave. Those of the hand-over of data begin at 1.
pub(super) const SERIAL: u64 = 0;
/// Time after which a peer leaves although too few members have confirmed that.
const GIVE_UP: Duration = Duration::from_secs(1);
/// The same time if the hand-over of data has already waited in vain for any answer. Both together
/// stay within 2 s.
const GIVE_UP_IF_CUT_OFF: Duration = Duration::from_millis(600);
/// Number of holders that a leave should have at the end of a group stop. The group may take all
/// links between the survivors with it, so several of them get the leave directly.
const HOLDERS_IN_GROUP_STOP: usize = 8;
/// Maximum number of members that remain at the end of a group stop. With more, one holder has to
/// do: the overlay of so many survivors rarely falls apart, and otherwise later leaves follow.
const FEW_MEMBERS: usize = 32;
/// Number of members that are dialled in one step. Dials that are under way do not count, because
/// those to machines that have vanished would use up the time.
const DIALLED_A_STEP: usize = 4;

/// A leave that is being passed on.
#[derive(Debug)]
pub(super) struct LeaveHandOver {
    began: Time,
    /// The time after which this peer gives up, without the allowance for distance.
    give_up_after: Duration,
    /// Whether another member was seen to stop, or to have stopped.
    is_group_stop: bool,
    /// Whether a second signal demands the end.
    is_hurried: bool,
    /// The links over which the leave was sent.
    announced: BTreeSet<Conn>,
    /// The members that were linked or dialled.
    tried: BTreeSet<Addr>,
    /// The *holders*: the members that have confirmed the leave, and so have its record.
    holders: BTreeSet<Addr>,
    next_step: Alarm,
}

impl LeaveHandOver {
    /// Begins to pass the leave on. The first step is due at once.
    pub(crate) fn begin(cx: &Context, is_cut_off: bool) -> Self {
        let mut next_step = Alarm::default();
        next_step.set(cx.now());

        Self {
            began: cx.now(),
            give_up_after: if is_cut_off { GIVE_UP_IF_CUT_OFF } else { GIVE_UP },
            is_group_stop: false,
            is_hurried: false,
            announced: BTreeSet::new(),
            tried: BTreeSet::new(),
            holders: BTreeSet::new(),
            next_step,
        }
    }

    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.next_step.next()
    }

    /// Lets the next step be the last one, and takes it at once.
    pub(crate) fn hurry(&mut self, now: Time) {
        self.is_hurried = true;
        self.next_step.set(now);
    }

    /// Notes that another member stops or no longer runs.
    pub(crate) fn mark_group_stop(&mut self) {
        self.is_group_stop = true;
    }

    /// Notes that a neighbour has confirmed the leave. If this peer still looks for further holders,
    /// it ends that link, because other peers that stop may need its place for their data.
    pub(crate) fn confirmed(&mut self, cx: &mut Context, link: Remote) {
        self.holders.insert(link.addr);
        if self.holders.len() >= self.wanted_holders(cx) {
            self.next_step.set(cx.now());
        } else {
            cx.turn().send(link.conn, Parting::Leaving);
        }
    }

    /// In a single stop one holder is enough, because the overlay spreads the leave from there.
    fn wanted_holders(&self, cx: &Context) -> usize {
        let are_few_left = cx.members.size() <= FEW_MEMBERS;
        if self.is_group_stop && are_few_left { HOLDERS_IN_GROUP_STOP } else { 1 }
    }

    /// Takes the next step: sends the leave over new links, and then reports the end, or dials
    /// further members.
    pub(crate) fn wake(&mut self, cx: &mut Context, states: &PeerStates) {
        self.announce(cx);
        self.is_group_stop |= states.staying(cx).len() < cx.neighbours.len();

        let missing = self.wanted_holders(cx).saturating_sub(self.holders.len());
        let awaited = cx.neighbours.keys().filter(|peer| self.may_confirm(cx, peer)).count();
        let needs_more = missing > 0 && (awaited > 0 || self.has_untried(cx));

        // A member that has accepted a link would suspect this peer if it closed without `Parting`.
        let is_dialling =
            self.tried.iter().any(|peer| cx.connections.is_dialling(Dial::Link(*peer)));

        let allowance = states.stop_allowance(cx);
        let waited = cx.now().since(self.began);
        let is_out_of_time = self.is_hurried || waited >= self.give_up_after + allowance;
        if is_out_of_time || !(needs_more || is_dialling) {
            self.next_step.cancel();
            return cx.report(PeerEvent::LeavePassedOn);
        }

        let are_answers_late = waited >= SEARCH_AFTER + allowance;
        if missing > awaited || (missing > 0 && are_answers_late) {
            self.search(cx);
        }
        self.next_step.set(cx.now() + ASK_INTERVAL);
    }

    /// Sends the leave and the question over each link that has not had them. A neighbour that
    /// is leaving gets them too, because it forwards the record for as long as it runs.
    fn announce(&mut self, cx: &mut Context) {
        let mut new_links = Vec::new();
        for (peer, neighbour) in cx.neighbours.iter() {
            if !self.announced.insert(neighbour.conn) {
                continue;
            }
            new_links.push(neighbour.conn);
            self.tried.insert(*peer);
        }
        if new_links.is_empty() {
            return;
        }

        ListExchange::announce_leave(cx, new_links.clone());
        cx.turn().send_many(new_links, Custody::Question { serial: SERIAL, messages: Vec::new() });
    }

    /// Whether a neighbour has neither confirmed this peer's leave nor sent its own.
    fn may_confirm(&self, cx: &Context, neighbour: &Addr) -> bool {
        let has_left =
            cx.members.get(neighbour).is_some_and(|record| record.status == Status::Left);
        !has_left && !self.holders.contains(neighbour)
    }

    /// Whether a member is left that is worth a dial. The others know already that a peer which has
    /// withdrawn is no member.
    fn has_untried(&self, cx: &Context) -> bool {
        let mut members = cx.members.members();
        cx.own.is_registered() && members.any(|(peer, _)| self.is_worth_dialling(cx, peer))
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
