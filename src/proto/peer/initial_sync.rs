//! Initial sync: how long the clients of a starting replica wait for the data of the others. That wait has time
//! limits, because the store stays available in a partition. `data_check` decides when the peer is ready.
//!
//! This peer requests the contexts of other replicas. The sync is complete once it has every write
//! in them. Until then requests to its store wait, or get 503. If no other replica has any data, or
//! none answers, the peer serves its clients within [`ANSWER_TIMEOUT`]. Without seeds, an empty
//! replica waits for as long as a running peer may have its data (`seedless`).

use std::time::Duration;

use super::context::{Authority, Context};
use super::data_check::warn_of_lack;
use super::event::PeerEvent;
use crate::proto::base::address::Addr;
use crate::proto::base::sorted::{SortedMap, SortedSet};
use crate::proto::base::time::Time;
use crate::proto::base::timers::Alarm;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::kv::store::StoreState;

/// Timeout for other replicas' answers. It is short, because programs that start several new peers
/// write to them within a second.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay before an unanswered request is also sent to another replica.
const NEXT_AFTER: Duration = Duration::from_millis(300);
/// Time without progress after which the peer serves the data that it has. A faulty member may list
/// writes that do not exist. The time is long enough to receive the member list of a large network.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of answers that a registered peer waits for. One member alone may be new itself, or cut
/// off.
const WANTED_ANSWERS: usize = 2;
/// Maximum number of members whose context is requested.
const MAX_TRIED: usize = 16;

/// The progress of the initial sync.
#[derive(Debug, Default)]
pub(super) struct InitialSync {
    /// Replicas that have not answered yet, each with the time of the request.
    asked: SortedMap<Addr, Time>,
    tried: SortedSet<Addr>,
    /// The writes that other replicas had when they answered.
    targets: SortedMap<Addr, VersionVector>,
    /// When the wait for the first answer started.
    since: Time,
    /// Time that is added to that wait for the distance to the replicas.
    allowance: Duration,
    /// Number of missing writes, and when it last became smaller.
    missing: (u64, Time),
    complete: bool,
    next_check: Alarm,
}

impl InitialSync {
    pub fn wake_at(&self) -> Option<Time> {
        self.next_check.next()
    }

    /// Ends the timer. The caller then calls [`check`](Self::check).
    pub fn wake(&mut self) {
        self.next_check.cancel();
    }

    /// Starts the initial sync. Called when the peer starts, and again after its registration.
    pub fn begin(&mut self, cx: &Context) {
        self.since = cx.now();
        self.next_check.set(cx.now() + ANSWER_TIMEOUT);
    }

    pub fn is_complete(&self) -> bool {
        self.complete
    }

    /// Whether the initial sync has begun and is not complete.
    pub fn is_under_way(&self) -> bool {
        !self.complete && self.since > Time::default()
    }

    /// Whether the answer of a replica is still missing.
    pub fn is_asking(&self) -> bool {
        !self.asked.is_empty()
    }

    /// Records a context request to `peer`.
    pub fn ask(&mut self, now: Time, peer: Addr) {
        if !self.complete {
            if self.tried.is_empty() {
                self.since = now;
            }
            self.asked.insert(peer, now);
            self.tried.insert(peer);
        }
    }

    /// Handles the answer of a replica, or its failure to answer.
    pub fn answered(&mut self, peer: &Addr, context: Option<VersionVector>) {
        self.asked.remove(peer);
        match context {
            Some(context) if !self.complete => {
                self.targets.insert(*peer, context);
                self.missing.0 = 0;
            }
            Some(_) => {}
            None => {
                self.targets.remove(peer);
            }
        }
    }

    fn needs_more_answers(&self, now: Time) -> bool {
        let recent = self.asked.values().filter(|at| now.since(**at) < NEXT_AFTER).count();
        let has_room = self.tried.len() < MAX_TRIED;
        !self.complete && recent + self.targets.len() < WANTED_ANSWERS && has_room
    }

    /// Requests the contexts of the oldest members, which are the most likely to have every write.
    fn ask_oldest_members(&mut self, cx: &mut Context) {
        let ranking = cx.members.ranking();
        let members = (0..ranking.len()).filter_map(|rank| Some(ranking.get(rank)?.1));
        let is_untried = |peer: &Addr| *peer != cx.me() && !self.tried.contains(peer);
        let untried: Vec<Addr> = members.filter(is_untried).take(WANTED_ANSWERS).collect();
        for peer in untried {
            if self.needs_more_answers(cx.now()) {
                self.ask(cx.now(), peer);
                cx.report(PeerEvent::ReplicaChosen(peer));
            }
        }
    }

    /// Checks whether the initial sync is complete, or cannot progress any more. `knows_others` is
    /// true once this peer has found the other members, or has found that there are none. `heard`
    /// is when the last part of a snapshot arrived.
    pub fn check(&mut self, cx: &mut Context, store: &StoreState, heard: Time, knows_others: bool) {
        if !self.is_under_way() {
            return;
        }
        let has_seeds = cx.authority() == Authority::Seeds;
        if knows_others && has_seeds {
            self.ask_oldest_members(cx);
        }
        // Each question needs a handshake first.
        let farthest = self.asked.keys().map(|peer| cx.limits.allowance(peer)).max();
        self.allowance = 2 * farthest.unwrap_or_default();
        let has_all = self.track_progress(cx.now(), store);
        // The seeds have accepted this peer, and are about to send the members.
        let is_list_due = has_seeds && cx.own.is_registered() && !knows_others;
        if !(knows_others && has_all && !self.is_asking()) {
            if let Some(until) = self.next_check(cx.now(), heard, !is_list_due) {
                return self.next_check.set(until);
            }
            if self.is_asking() || !has_all {
                cx.turn().timed_out("data of other replicas");
            }
            if !cx.own.is_registered() {
                // Serve the store while unregistered, since the seeds may be unreachable.
                // Registration restarts the initial sync, and requests then wait again.
                return cx.report(PeerEvent::StoreWaitEnded);
            }
        }
        if !has_all {
            warn_of_lack(cx);
        }
        self.complete();
        cx.report(PeerEvent::StoreWaitEnded);
    }

    /// Whether a replica has answered, and the store has all writes that were listed.
    pub fn has_fetched(&self, store: &StoreState) -> bool {
        !self.targets.is_empty() && self.count_missing(store) == 0
    }

    /// Number of writes that other replicas have listed so far, and that the store lacks.
    fn count_missing(&self, store: &StoreState) -> u64 {
        self.targets.values().map(|it| store.count_missing(it)).fold(0, u64::saturating_add)
    }

    /// Notes when the number of missing writes last fell. Returns whether none is missing.
    pub fn track_progress(&mut self, now: Time, store: &StoreState) -> bool {
        let missing = self.count_missing(store);
        if missing < self.missing.0 || self.missing.0 == 0 {
            self.missing = (missing, now);
        }
        missing == 0
    }

    /// When to check again. `None` if there is nothing left to wait for.
    fn next_check(&self, now: Time, heard: Time, knows_others: bool) -> Option<Time> {
        let end = match self.missing {
            (1.., progress) => progress.max(heard) + FETCH_TIMEOUT,
            _ if knows_others => self.since + ANSWER_TIMEOUT + self.allowance,
            _ => self.since + FETCH_TIMEOUT,
        };
        let next_questions = self.asked.values().map(|at| *at + NEXT_AFTER).filter(|at| *at > now);
        next_questions.chain([end]).min().filter(|_| now < end)
    }

    /// Ends the initial sync.
    pub fn complete(&mut self) {
        *self = Self { complete: true, ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::kv::value::Value;

    const NOW: Time = Time::from_millis(1_000);

    #[test]
    fn a_replica_waits_for_the_data_of_others_but_not_for_silent_peers() {
        let [one, other]: [Addr; 2] = [1, 2].map(|port| ([127, 0, 0, 1], port).into());
        let mut store = StoreState::new("127.0.0.1:9@1".into());
        let mut sync = InitialSync { since: NOW, ..InitialSync::default() };
        sync.ask(NOW, one);
        sync.ask(NOW, other);
        assert!(
            !sync.needs_more_answers(NOW) && sync.is_asking() && sync.track_progress(NOW, &store)
        );
        assert_eq!(sync.next_check(NOW, NOW, true), Some(NOW + NEXT_AFTER));
        assert!(sync.needs_more_answers(NOW + NEXT_AFTER), "beside the silent ones");
        let end = Some(NOW + ANSWER_TIMEOUT);
        assert_eq!(sync.next_check(NOW + NEXT_AFTER, NOW, true), end);
        assert_eq!(sync.next_check(NOW + ANSWER_TIMEOUT, NOW, true), None);

        sync.answered(&other, None);
        sync.answered(&one, Some(VersionVector::from_iter([("127.0.0.1:9@1".into(), 2)])));
        assert!(!sync.track_progress(NOW, &store));
        let later = NOW + FETCH_TIMEOUT / 2;
        store.put(NOW, "k", Value::new(&1.into()).unwrap(), None);
        assert!(!sync.track_progress(later, &store));
        let end = later + FETCH_TIMEOUT;
        assert_eq!(sync.next_check(later, NOW, true), Some(end), "there was progress");
        assert!(!sync.track_progress(end, &store));
        assert_eq!(sync.next_check(end, NOW, true), None, "nothing arrives any more");

        store.put(NOW, "k", Value::new(&2.into()).unwrap(), None);
        assert!(sync.track_progress(end, &store));
        sync.complete();
        sync.answered(&other, Some(VersionVector::from_iter([("127.0.0.1:8@1".into(), 1)])));
        assert!(
            sync.is_complete() && sync.track_progress(end, &store) && !sync.needs_more_answers(end)
        );
    }
}
