//! The questions with which a starting replica looks for the data, if no neighbour is synced.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::reports::Reports;
use super::timer::Timer;
use crate::proto::base::address::Addr;
use crate::proto::base::bound::Bound;
use crate::proto::base::time::Time;
use crate::proto::peer::context::{Context, older, seniority};
use crate::proto::peer::event::PeerEvent;

/// Time for which clients wait for the reports of other replicas. It is short, because programs
/// that start several new peers write to them within a second.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of the oldest members that have to answer if no replica is synced. They are the most
/// likely to have the data.
const MEMBERS_TO_ASK: usize = 16;
/// Number of those members that are asked at a time, so that a fleet that starts does not flood
/// them.
const ASKED_AT_ONCE: usize = 4;
/// Pause before a member is asked again.
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// A *question*: a request for the writes of a member that need not be a neighbour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Question {
    /// The question was sent at this time.
    Open(Time),
    /// The question ended at this time. It is repeated unless its answer has given a report.
    Ended(Time),
    /// No process runs at the member's address, so it has no data to wait for.
    Absent,
}

#[derive(Debug, Default)]
pub(super) struct Questions {
    asked: BTreeMap<Addr, Question>,
    /// The members that have last reported that they are not synced either.
    unsynced: BTreeSet<Addr>,
    /// When the wait for an older neighbour began.
    waits_since: Option<Time>,
}

impl Questions {
    /// Number of the questions that have no answer, and whose members do not count as silent yet.
    fn count_open(&self, cx: &Context) -> usize {
        let open = self.asked.iter().filter(|(peer, question)| match question {
            Question::Open(asked) => cx.now() < silent_from(cx, peer, *asked),
            Question::Ended(_) | Question::Absent => false,
        });
        open.count()
    }

    pub(crate) fn set_unsynced(&mut self, peer: Addr, is_unsynced: bool) {
        if is_unsynced {
            self.unsynced.insert(peer);
        } else {
            self.unsynced.remove(&peer);
        }
    }

    /// Notes that no process runs at the address of a member that was asked.
    pub(crate) fn mark_absent(&mut self, peer: Addr) {
        self.asked.insert(peer, Question::Absent);
    }

    /// Notes the end of a question. The member is asked again after a pause, unless a report of it
    /// counts by then or no process runs at its address.
    pub(crate) fn mark_ended(&mut self, now: Time, peer: Addr) {
        if self.asked.get(&peer) != Some(&Question::Absent) {
            self.asked.insert(peer, Question::Ended(now));
        }
    }

    /// The members whose answers are due.
    pub(crate) fn unanswered(&self, cx: &Context, reports: &Reports) -> BTreeSet<Addr> {
        let due = self.asked.iter().filter(|(peer, question)| {
            **question != Question::Absent && cx.has_peer(peer) && !reports.has_answered(peer)
        });
        due.map(|(peer, _)| *peer).collect()
    }

    /// Whether this peer still leaves the questions to older members. If a whole fleet asked, the
    /// oldest members would be too busy to get synced. But any number of them may never get synced,
    /// so ever more members ask.
    pub(crate) fn waits_for_older(
        &mut self,
        cx: &Context,
        reports: &Reports,
        timer: &mut Timer,
    ) -> bool {
        // This peer waits for an older neighbour that is not synced yet. A young peer also waits
        // for its first older neighbour.
        let awaits_link = cx.oldest_neighbour().is_none() && !is_among_oldest(cx, MEMBERS_TO_ASK);
        if !awaits_link && self.older_starting(cx, reports).next().is_none() {
            return false;
        }

        // The number of members that ask grows with each second of the wait.
        let since = *self.waits_since.get_or_insert(cx.now());
        let seconds = cx.now().since(since).as_secs();
        if is_among_oldest(cx, askers_after(seconds)) {
            return false;
        }
        timer.waits_until(cx.now(), since + Duration::from_secs(seconds + 1))
    }

    /// The older neighbours that are not synced either, or have not reported their state yet.
    pub(crate) fn older_starting<'a>(
        &'a self,
        cx: &'a Context,
        reports: &'a Reports,
    ) -> impl Iterator<Item = Addr> + 'a {
        let mine = seniority(&cx.members, &cx.me());
        let older = cx.neighbours.keys().filter(move |peer| seniority(&cx.members, peer) < mine);
        older.filter(|peer| reports.get(peer).is_none() || self.unsynced.contains(peer)).copied()
    }

    /// Asks these members which writes they have, so that this replica can fetch them. Returns
    /// whether all of them have answered or do not run. With `skips_silent`, silent members are not
    /// waited for either.
    pub(crate) fn ask(
        &mut self,
        cx: &mut Context,
        members: Vec<Addr>,
        reports: &Reports,
        timer: &mut Timer,
        skips_silent: bool,
    ) -> bool {
        // Only a few questions are open at a time, so that a fleet that starts does not flood those
        // members. A question to a silent member does not count.
        let now = cx.now();
        let mut open = self.count_open(cx);

        let mut have_all_answered = true;
        for peer in members {
            if reports.has_answered(&peer) {
                continue;
            }

            let question = self.asked.get(&peer).copied();
            let is_silent = match question {
                Some(Question::Absent) => continue,
                Some(Question::Open(asked)) => {
                    !timer.waits_until(now, silent_from(cx, &peer, asked))
                }
                Some(Question::Ended(_)) => true,
                None => false,
            };
            have_all_answered &= is_silent && skips_silent;

            // A member is asked if it never was, and again after a pause if its question has ended
            // without a report that counts.
            let is_due = match question {
                None => true,
                Some(Question::Ended(at)) => !timer.waits_until(now, at + ASK_AGAIN),
                Some(Question::Open(_) | Question::Absent) => false,
            };
            if is_due && !Bound::Asked.is_reached(open, ASKED_AT_ONCE) {
                self.asked.insert(peer, Question::Open(now));
                timer.0.set_earlier(silent_from(cx, &peer, now));
                open += 1;
                // Another part sends the question.
                cx.report(PeerEvent::ReplicaChosen(peer));
            }
        }
        have_all_answered
    }
}

/// Whether fewer than `count` members have joined before this peer.
fn is_among_oldest(cx: &Context, count: usize) -> bool {
    older(&cx.members, &cx.me(), count) < count
}

/// The [`MEMBERS_TO_ASK`] oldest other members that have been seen to run.
pub(super) fn oldest_members(cx: &Context) -> Vec<Addr> {
    let ranking = cx.members.ranking();
    let members = (0..ranking.len()).filter_map(|rank| ranking.get(rank)).map(|member| member.peer);
    let others = members.filter(|peer| *peer != cx.me() && cx.has_seen(peer));
    others.take(MEMBERS_TO_ASK).collect()
}

/// The time from which a member counts as silent, if it has not answered a question that was
/// `asked` at this time.
fn silent_from(cx: &Context, peer: &Addr, asked: Time) -> Time {
    asked + ANSWER_TIMEOUT + 2 * cx.limits.allowance(peer)
}

/// Number of the oldest members that ask for themselves after this many seconds without a synced
/// neighbour: 2 at once, 3 after 2 s, 27 after 10 s, and 902 after a minute. A fleet on busy
/// machines gets synced before most of it asks.
fn askers_after(seconds: u64) -> usize {
    usize::try_from(2 + seconds.saturating_pow(2) / 4).unwrap_or(usize::MAX)
}
