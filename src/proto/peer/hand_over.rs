//! The first part of a stop: this peer passes its writes and messages to members that stay
//! (docs/design/turnover.md).
//!
//! Meanwhile it takes no new work, and is otherwise a normal member, so the data flows as always.
//! This part only asks the neighbours what they have. An answer counts if the neighbour had not
//! begun its own stop by then. Its stop will then cover the data, so the last peer of any such
//! chain stays, or warns.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::context::Context;
use super::copies::KnownCopies;
use super::event::PeerEvent;
use super::peer_states::PeerStates;
use crate::proto::base::address::Addr;
use crate::proto::base::advice;
use crate::proto::base::time::Time;
use crate::proto::base::timers::Alarm;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::flow::Flow;
use crate::proto::gossip::plumtree::Plumtree;
use crate::proto::kv::store::StoreState;
use crate::proto::machine::commands::LeaveReport;
use crate::proto::machine::event::Severity;
use crate::proto::machine::{Conn, Remote};
use crate::proto::message::Breach;
use crate::proto::message::custody::{Custody, MessageNumbers};

/// Interval of the questions to a neighbour that has answered the last one.
pub(super) const ASK_INTERVAL: Duration = Duration::from_millis(25);
/// Time after which an unanswered question is repeated.
const ASK_AGAIN: Duration = Duration::from_millis(500);
/// Time without progress after which further members are dialled.
pub(super) const SEARCH_AFTER: Duration = Duration::from_millis(300);
/// Maximum number of links that are being opened at a time.
const DIALLED_AT_ONCE: usize = 4;
/// Maximum number of members that are dialled. If two thirds of a fleet stop, all of these members
/// are stopping once in 10^11 searches.
const MEMBERS_TO_TRY: usize = 64;
/// Time after which a peer gives up if no member that stays has answered at all. It leaves time for
/// the seeds within 2 s.
const SILENCE: Duration = Duration::from_millis(1_200);
/// Time without progress after which a peer gives up otherwise. It allows for a slow disk at the
/// neighbour, and for several retransmissions.
const STALL: Duration = Duration::from_secs(5);
/// Longest time between two steps that counts as waited. A longer one shows that this peer was held
/// up, by a long turn or a starved machine, so its questions may be unsent and the answers unread.
/// Some time always counts, so that each wait ends.
const MAX_STEP: Duration = Duration::from_millis(100);

/// The last question over a link.
#[derive(Clone, Copy, Debug)]
struct Question {
    /// The number that the answer repeats.
    serial: u64,
    /// The question has named the open messages before this log position.
    asked_before: u64,
    /// When the question was last sent.
    at: Time,
    is_answered: bool,
}

/// The parts whose data is handed over.
pub(super) struct Holdings<'a> {
    pub gossip: &'a mut Plumtree,
    pub flow: &'a mut Flow,
    pub store: &'a StoreState,
    pub copies: &'a KnownCopies,
    pub states: &'a PeerStates,
    /// Whether the store outlasts this process.
    pub has_disk: bool,
    /// Whether this process has made writes.
    pub has_written: bool,
}

/// A *hand-over* under way: it passes this peer's writes and messages to a member that stays. That
/// includes the *posted* messages, which were accepted from the program and are not published yet.
#[derive(Debug)]
pub(super) struct HandOver {
    began: Time,
    /// The writes of this replica at the stop.
    writes: VersionVector,
    /// The writes that members which stay have on disk.
    passed_writes: VersionVector,
    /// Number of messages that the program has posted, and that the host has not published yet.
    posted: u64,
    questions: BTreeMap<Conn, Question>,
    /// The serial of the latest question.
    serial: u64,
    /// Number of writes and messages still to pass on at the last answer. None before the first
    /// one.
    last_remaining: Option<u64>,
    /// Number of all writes that each neighbour had at its last answer.
    received: BTreeMap<Conn, u64>,
    /// Whether a member that stays has given a sign of progress.
    has_progress: bool,
    /// The time waited since the last such sign, or else since the beginning.
    idle: Duration,
    /// The moment up to which `idle` is counted.
    counted: Time,
    /// The members that were dialled.
    tried: BTreeSet<Addr>,
    /// The members that stop or no longer run.
    gone: BTreeSet<Addr>,
    /// Whether the list of members had arrived at the stop.
    knows_members: bool,
    /// Whether the line `handing over` was logged.
    is_logged: bool,
    next_step: Alarm,
}

impl HandOver {
    /// Begins the part of a stop that passes this peer's data to a member that stays: `writes`, the
    /// messages that gossip holds, and `posted` messages that the host will still publish. The
    /// first step is due at once.
    pub(crate) fn begin(
        cx: &Context,
        gossip: &mut Plumtree,
        writes: VersionVector,
        posted: u64,
        knows_members: bool,
    ) -> Self {
        gossip.custody.begin_hand_over(cx.now(), &gossip.list);

        let mut next_step = Alarm::default();
        next_step.set(cx.now());

        Self {
            began: cx.now(),
            writes,
            passed_writes: VersionVector::new(),
            posted,
            questions: BTreeMap::new(),
            serial: 0,
            last_remaining: None,
            received: BTreeMap::new(),
            has_progress: false,
            idle: Duration::ZERO,
            counted: cx.now(),
            tried: BTreeSet::new(),
            gone: BTreeSet::new(),
            knows_members,
            is_logged: false,
            next_step,
        }
    }

    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.next_step.next()
    }

    /// Whether the host still has posted messages, which were accepted before the stop.
    pub(crate) fn awaits_posted(&self) -> bool {
        self.posted > 0
    }

    pub(crate) fn add_posted(&mut self, count: u64) {
        self.posted += count;
    }

    pub(crate) fn posted_published(&mut self, count: u64) {
        self.posted = self.posted.saturating_sub(count);
    }

    /// Notes a member that cannot take anything, because it stops too or no longer runs.
    pub(crate) fn member_stops(&mut self, peer: Addr) {
        self.gone.insert(peer);
    }

    /// Notes a sign of progress. Any message of a neighbour that stays is one while payloads are on
    /// their way to it, because a large payload can hold up the answers for long.
    pub(crate) fn mark_progress(&mut self, now: Time) {
        self.has_progress = true;
        self.idle = Duration::ZERO;
        self.counted = now;
    }

    /// Takes the next step of a stopping peer, which passes its data to members that stay: reports
    /// the end, or asks the neighbours what they still lack. Without progress it dials further
    /// members.
    pub(crate) fn wake(&mut self, cx: &mut Context, own: &mut Holdings<'_>) {
        // A long time since the last step shows that this process was held up. That is not the
        // neighbours' fault, so at most `MAX_STEP` counts as time without progress.
        let now = cx.now();
        self.idle += now.since(self.counted).min(MAX_STEP);
        self.counted = now;
        self.next_step.set(now + ASK_INTERVAL);

        let staying = own.states.staying(cx);
        let allowance = own.states.stop_allowance(cx);

        let idle_limit = if self.has_progress { STALL } else { SILENCE };
        let is_complete = self.remaining(own).is_complete();
        let is_stalled = self.idle >= idle_limit + allowance;
        let is_out_of_time = now.since(self.began) >= cx.config.drain_timeout;
        let is_last_member = staying.is_empty() && !self.may_find_member(cx);
        if is_complete || is_stalled || is_out_of_time || is_last_member {
            self.next_step.cancel();
            let is_cut_off = !self.has_progress && self.idle >= SILENCE;
            return cx.report(PeerEvent::HandOverEnded { is_cut_off });
        }

        for link in &staying {
            self.ask(cx, own, link.conn);
        }
        if staying.is_empty() || self.idle >= SEARCH_AFTER + allowance {
            self.search(cx);
        }
    }

    /// The writes and messages that no member which stays has confirmed.
    fn remaining(&self, own: &Holdings<'_>) -> LeaveReport {
        let writes = own.store.count_unseen(&self.writes, &self.passed_writes, |_| true);
        let open = own.gossip.list.count_at(own.gossip.custody.open(&own.gossip.list));
        LeaveReport { writes, messages: open + self.posted, may_others_stay: true }
    }

    /// Whether another member may run and stay.
    fn may_find_member(&self, cx: &Context) -> bool {
        let mut others = cx.members.members().filter(|(peer, _)| **peer != cx.me());
        others.any(|(peer, _)| !self.gone.contains(peer)) || !self.knows_members
    }

    /// Opens links to a few random members, to find one that stays.
    fn search(&mut self, cx: &mut Context) {
        while cx.connections.dialled_links() < DIALLED_AT_ONCE
            && self.tried.len() < MEMBERS_TO_TRY
            && let Some(peer) = cx.draw_member(|cx, peer| self.is_worth_dialling(cx, peer))
        {
            self.tried.insert(peer);
            cx.link_to(peer);
        }
    }

    /// Whether a member may stay, and has neither a link with this peer nor been dialled before.
    fn is_worth_dialling(&self, cx: &Context, peer: &Addr) -> bool {
        !self.tried.contains(peer) && !self.gone.contains(peer) && !cx.neighbours.contains_key(peer)
    }

    /// Asks a neighbour which messages of this stopping peer it lacks. With its answer the
    /// neighbour also announces its writes. An unanswered question is repeated only after
    /// `ASK_AGAIN`.
    fn ask(&mut self, cx: &mut Context, own: &mut Holdings<'_>, conn: Conn) {
        let now = cx.now();
        let unanswered = self.questions.get(&conn).copied().filter(|last| !last.is_answered);
        if unanswered.is_some_and(|last| now.since(last.at) < ASK_AGAIN) {
            return;
        }

        let question = match unanswered {
            // A repeated question keeps its number, because the answer to the first one may be on
            // its way.
            Some(last) => Question { at: now, ..last },
            None => {
                self.serial += 1;
                let asked_before = own.gossip.list.next_position();
                Question { serial: self.serial, asked_before, at: now, is_answered: false }
            }
        };
        self.questions.insert(conn, question);

        let messages = own.gossip.custody.open_messages(&own.gossip.list);
        cx.turn().send(conn, Custody::Question { serial: question.serial, messages });
    }

    /// Handles the answer of a neighbour that stays, which names the messages that it is `lacking`.
    /// Gossip passes those on. Returns a breach if the answer is malformed.
    pub(crate) fn answered(
        &mut self,
        cx: &mut Context,
        own: &mut Holdings<'_>,
        link: Remote,
        serial: u64,
        lacking: &MessageNumbers,
    ) -> Result<(), Breach> {
        // Only the answer to the last question counts.
        let last = self.questions.get(&link.conn);
        let Some(question) = last.filter(|question| question.serial == serial) else {
            return Ok(());
        };

        let (mut turn, members) = cx.turn_with_members();
        own.gossip.pass_on_lacking(
            &mut turn,
            own.flow,
            link.conn,
            question.asked_before,
            lacking,
            &members,
        )?;
        self.count_answer(cx, own, link);
        Ok(())
    }

    /// Evaluates the answer of a neighbour that stays, while this peer stops. The writes on its
    /// disk count as handed over. An answer that shows progress restarts the time limit of the
    /// hand-over.
    fn count_answer(&mut self, cx: &mut Context, own: &Holdings<'_>, link: Remote) {
        let now = cx.now();
        if let Some(question) = self.questions.get_mut(&link.conn) {
            question.is_answered = true;
        }

        if let Some(writes) = own.copies.at(&link.addr) {
            self.passed_writes.merge(writes);

            // Any new write at the neighbour is progress. It may be fetching from other peers that
            // stop, and get to this one afterwards.
            let total = writes.total();
            let total_before = self.received.insert(link.conn, total);
            if total_before.is_some_and(|before| before < total) {
                self.mark_progress(now);
            }
        }

        // The first answer is progress too, and so is each one that leaves less to pass on.
        let LeaveReport { writes, messages, .. } = self.remaining(own);
        let remaining = writes.saturating_add(messages);
        if self.last_remaining.is_none_or(|before| remaining < before) {
            self.mark_progress(now);
        }
        self.last_remaining = Some(remaining);

        // The next step ends a complete hand-over. A long one is logged once.
        if remaining == 0 {
            self.next_step.set(now);
        } else if now.since(self.began) >= SILENCE && !self.is_logged {
            self.is_logged = true;
            let keys = vec![("writes", writes.to_string()), ("messages", messages.to_string())];
            cx.turn().note(Severity::Info, "handing over", keys);
        }
    }

    /// Counts the writes and messages that this stop may lose, because no member that stays is
    /// known to have them.
    fn report(&self, cx: &Context, own: &Holdings<'_>) -> LeaveReport {
        let staying: Vec<Conn> = own.states.staying(cx).iter().map(|link| link.conn).collect();

        // The answers count only if some member may stay, because all that have answered may have
        // begun their own stop since.
        let has_answer = self.last_remaining.is_some();
        let may_one_stay = !staying.is_empty() || self.may_find_member(cx);
        if has_answer && may_one_stay {
            return self.remaining(own);
        }

        // Otherwise this peer goes by what it knows of the other replicas and of its neighbours.
        let mut elsewhere = own.copies.anywhere();
        let messages = if may_one_stay {
            let present =
                staying.iter().filter_map(|conn| own.gossip.links.evidence(own.flow, *conn));
            own.gossip.custody.count_only_here(&own.gossip.list, &present.collect::<Vec<_>>())
        } else {
            // The whole network stops. No member is left that could miss a message. If stores are
            // kept on disks, the writes at replicas that have stopped are safe too.
            if own.has_disk {
                elsewhere.merge(own.copies.at_stopped());
            }
            0
        };

        // Gossip does not have the posted messages yet, so they are added in both cases.
        let writes = own.store.count_unseen(&self.writes, &elsewhere, |_| true);
        let messages = messages + self.posted;

        // A peer that has reached no seed cannot know where its recovered writes are.
        let has_new_data = messages > 0 || (own.has_written && !self.writes.is_empty());
        let may_others_stay = may_one_stay && (self.knows_members || has_new_data);
        LeaveReport { writes, messages, may_others_stay }
    }

    /// Warns of the data that was not passed on, and returns its amount.
    pub(crate) fn end(&self, cx: &mut Context, own: &Holdings<'_>) -> LeaveReport {
        let report = self.report(cx, own);

        // `wake` cancels the next step when it ends the hand-over. So a step that is still due
        // shows an end from outside.
        let reason = if cx.now().since(self.began) >= cx.config.drain_timeout {
            advice::DRAIN_TIMEOUT.words(cx.config.reader)
        } else if self.next_step.next().is_some() {
            "a second signal has ended the hand-over"
        } else if self.has_progress {
            "no member that stays has taken them"
        } else {
            "no member that stays has answered"
        };

        warn_of_loss(cx, "writes may be lost", report.writes, reason);
        warn_of_loss(cx, "gossip may be lost", report.messages, reason);
        report
    }
}

/// Warns that so many writes or messages may be lost, unless there are none.
pub(super) fn warn_of_loss(cx: &mut Context, what: &'static str, count: u64, reason: &str) {
    if count > 0 {
        let keys = vec![("count", count.to_string()), ("reason", reason.to_owned())];
        cx.turn().note(Severity::Warn, what, keys);
    }
}
