//! Whether this replica has the data that living members have. A peer is ready only while it does
//! (docs/design/turnover.md).
//!
//! After its start, a replica needs the writes that each member has first reported, and those of one *synced*
//! replica, which has passed this check itself. If there is none, the oldest members have to answer instead.
//! No time limit ends that wait. Later the replica fails the check while reported writes do not arrive.
//!
//! Without seeds, silence is enough for a death. So an empty replica that finds no synced one also needs a word from
//! each address that may have the data: an answer, or a refused connection.

use std::time::Duration;

use super::context::{Authority, Context, older, seniority};
use super::event::PeerEvent;
use crate::proto::base::address::Addr;
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;
use crate::proto::base::timers::Alarm;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::kv::replica::Replication;
use crate::proto::kv::store::StoreState;
use crate::proto::machine::config::Membership;
use crate::proto::machine::event::Severity;
use crate::proto::machine::{OpenError, OpenResult};
use crate::proto::membership::registry::Status;
use crate::proto::message::Refused;
use crate::proto::message::custody::ReplicaState;

/// Number of the oldest members that have to answer if no replica is synced, and the number that is asked at
/// a time.
const OLDEST: (usize, usize) = (16, 4);
/// Time for which a younger member leaves those questions to an older neighbour. If a large network starts at once,
/// the questions of all would overload the oldest members.
const LEFT_TO_OLDER: Duration = Duration::from_secs(10);
/// Pause before a member is asked again.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// Time without progress after which a synced replica is behind. It covers the time limits of a fetch.
const STALL: Duration = Duration::from_secs(10);
/// Silence of a member after which a synced replica no longer waits for its writes. That is a partition, in
/// which the store stays available.
const PARTITION: Duration = Duration::from_secs(60);

/// Why a replica fails the check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lack {
    /// It lacks this many writes of a member.
    Writes(u64, Addr),
    /// No synced replica has answered.
    Answer,
    /// This address may have the data. It is silent, or has refused this peer.
    Doubt(Addr, Option<Refused>),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Question {
    #[default]
    NotAsked,
    Open,
    Failed(Time),
    Answered,
}

/// Writes that a member has reported.
#[derive(Debug)]
struct Target {
    writes: VersionVector,
    /// Number of those that are missing, and when it last became smaller.
    missing: (u64, Time),
    /// Time of the member's last report.
    reported: Time,
    /// Whether the member was synced with these writes.
    is_proof: bool,
}

#[derive(Debug, Default)]
struct Source {
    /// Whether the member reports its state. One of an earlier release counts as synced once it answers.
    has_state: bool,
    /// Whether it has reported that it is not synced yet.
    is_fetching: bool,
    question: Question,
    target: Option<Target>,
}

#[derive(Debug, Default)]
pub(super) struct DataCheck {
    sources: SortedMap<Addr, Source>,
    /// Whether the check after the start has passed.
    has_started: bool,
    /// The member whose writes do not arrive after that.
    stalled: Option<Addr>,
    /// The addresses that may have the data, each with its refusal if it is not just silent.
    doubts: SortedMap<Addr, Option<Refused>>,
    next_call: Time,
    /// The end of the wait for an older neighbour, once that has begun.
    asks_from: Option<Time>,
    /// Whether this peer has no seeds and has started empty.
    has_doubts: bool,
    /// Whether it is one of its own contacts. Then it may be the first of a network whose other peers never start.
    names_itself: bool,
    /// The writes of members that were gone before these had arrived.
    abandoned: VersionVector,
    next_check: Alarm,
}

impl DataCheck {
    pub fn wake_at(&self) -> Option<Time> {
        self.next_check.next()
    }

    /// Ends the timer. Each turn ends with [`check`](Self::check).
    pub fn wake(&mut self) {
        self.next_check.cancel();
    }

    pub fn start(&mut self, cx: &Context, store: &StoreState) {
        self.has_doubts = cx.authority() == Authority::Peers && store.context().is_empty();
        self.names_itself = is_contact(cx, &cx.me());
    }

    /// Whether this replica has all that it can get of the data which it knows of. None if it knows of none.
    #[cfg_attr(not(feature = "http"), allow(dead_code))]
    pub fn has_known_data(&self) -> Option<bool> {
        match self.has_started {
            true => (!self.abandoned.is_empty()).then_some(true),
            false => (!self.doubts.is_empty() && !self.abandoned.is_empty()).then_some(false),
        }
    }

    /// Handles the result of any dial.
    pub fn dial_ended(&mut self, cx: &Context, to: Addr, result: &OpenResult) {
        match result {
            _ if !self.has_doubts => {}
            Err(OpenError::Refused(it)) if it.reason == Refused::Myself => {
                self.names_itself = true;
                self.doubts.retain(|peer, refusal| refusal.is_some() || !is_contact(cx, peer));
            }
            Err(OpenError::Refused(it)) if it.reason.needs_operator() && is_contact(cx, &to) => {
                self.doubts.insert(to, Some(it.reason));
            }
            Err(OpenError::TimedOut) if !self.names_itself && is_contact(cx, &to) => {
                self.doubts.entry(to).or_default();
            }
            // A process that has refused this peer does so again after its restart.
            Err(error) if error.shows_absence() => {
                self.doubts.retain(|peer, it| *peer != to || it.is_some())
            }
            Err(_) => {}
            // The process there has still to report its replica.
            Ok(welcome) => {
                if self.dismiss(&to) {
                    self.doubts.insert(welcome.from, None);
                }
            }
        }
    }

    /// Stops waiting for a word from an address. Returns whether one was awaited.
    pub fn dismiss(&mut self, peer: &Addr) -> bool {
        self.doubts.remove(peer).is_some()
    }

    /// Passes the check of a peer that holds no replica.
    pub fn skip(&mut self) {
        self.has_started = true;
    }

    pub fn has_passed(&self) -> bool {
        self.has_started && self.stalled.is_none()
    }

    /// The members that this check waits for or relies on.
    pub fn sources(&self) -> impl Iterator<Item = &Addr> {
        self.sources.keys()
    }

    /// Why the check fails. None if it has passed.
    pub fn lack(&self, store: &StoreState) -> Option<Lack> {
        let lacks = self.sources.iter().filter_map(|(peer, source)| {
            Some((store.count_missing(&source.target.as_ref()?.writes), *peer))
        });
        (!self.has_passed()).then(|| match lacks.max() {
            Some((count @ 1.., peer)) => Lack::Writes(count, peer),
            _ => {
                self.doubts.iter().next().map_or(Lack::Answer, |(peer, it)| Lack::Doubt(*peer, *it))
            }
        })
    }

    /// Handles the state that a member has reported.
    pub fn state_reported(&mut self, now: Time, peer: Addr, state: &ReplicaState) {
        if self.has_started {
            return;
        }
        let source = self.sources.entry(peer).or_default();
        (source.has_state, source.is_fetching) = (true, matches!(state, ReplicaState::Fetching));
        self.dismiss(&peer);
        match state {
            ReplicaState::Synced(writes) => self.require(now, peer, writes, true),
            ReplicaState::Absent => {
                self.sources.entry(peer).or_default().question = Question::Answered
            }
            ReplicaState::Fetching => {}
        }
    }

    /// Handles the answer of a member that was asked for its writes. None if there was no answer.
    pub fn answered(&mut self, now: Time, peer: Addr, writes: Option<&VersionVector>) {
        if self.has_started {
            return;
        }
        let source = self.sources.entry(peer).or_default();
        match writes {
            Some(writes) => {
                let is_first = std::mem::replace(&mut source.question, Question::Answered)
                    != Question::Answered;
                let is_proof = !source.has_state;
                self.dismiss(&peer);
                if is_first {
                    self.require(now, peer, writes, is_proof);
                }
            }
            None if source.question == Question::Answered => {}
            None => source.question = Question::Failed(now),
        }
    }

    /// Notes that no process runs at a member's address, so it has no data to wait for.
    pub fn absent(&mut self, peer: Addr) {
        if !self.has_started {
            self.sources.entry(peer).or_default().question = Question::Answered;
        }
    }

    fn require(&mut self, now: Time, peer: Addr, writes: &VersionVector, is_proof: bool) {
        let target = &mut self.sources.entry(peer).or_default().target;
        if !target.as_ref().is_some_and(|it| it.is_proof) {
            *target = Some(Target {
                writes: writes.clone(),
                missing: (u64::MAX, now),
                reported: now,
                is_proof,
            });
        }
    }

    /// Handles the context that a neighbour has announced.
    pub fn announced(
        &mut self,
        cx: &mut Context,
        replica: &Replication,
        peer: Addr,
        writes: &VersionVector,
    ) {
        let (now, store) = (cx.now(), replica.store());
        let target = self.sources.get_mut(&peer).and_then(|source| source.target.as_mut());
        match target {
            _ if !cx.config.store.replicates => {}
            Some(_) if !self.has_started => {}
            None if !self.has_started => self.require(now, peer, writes, false),
            Some(target) if !store.covers(&target.writes) => {
                target.missing = target.missing.min((store.count_missing(&target.writes), now));
                target.reported = now;
                let is_stalled = now.since(target.missing.1.max(replica.last_part())) >= STALL;
                if is_stalled && self.stalled.is_none() {
                    self.stalled = Some(peer);
                    warn_of_lack(cx);
                }
            }
            _ if store.covers(writes) => _ = self.sources.remove(&peer),
            _ => {
                let missing = (store.count_missing(writes), now);
                let target =
                    Target { writes: writes.clone(), missing, reported: now, is_proof: false };
                self.sources.insert(peer, Source { target: Some(target), ..Source::default() });
            }
        }
    }

    /// Forgets a member that is gone. It may have handed its data to members that have answered before, so
    /// those are asked again.
    pub fn member_gone(&mut self, store: &StoreState, peer: &Addr, status: Status) {
        let target = self.sources.remove(peer).and_then(|source| source.target);
        if let Some(target) = target.filter(|it| !self.has_started && !store.covers(&it.writes)) {
            self.abandoned.merge(&target.writes);
            if self.has_doubts && status == Status::Dead {
                self.doubts.insert(*peer, None);
            }
        }
        let answered = self.sources.values_mut().filter(|it| it.question == Question::Answered);
        answered.for_each(|source| source.question = Question::NotAsked);
    }

    /// Ends a turn. `may_pass` is set once this peer knows the members, and serves its clients.
    pub fn check(&mut self, cx: &mut Context, store: &StoreState, may_pass: bool) {
        if let Some(peer) = self.stalled {
            let target = self.sources.get(&peer).and_then(|source| source.target.as_ref());
            let awaited = target.filter(|it| !store.covers(&it.writes) && cx.has_peer(&peer));
            match awaited.map(|it| it.reported + PARTITION).filter(|end| cx.now() < *end) {
                Some(end) => self.next_check.set(end),
                None => self.stalled = None,
            }
        }
        if self.has_started || !may_pass {
            return;
        }
        self.sources.retain(|peer, _| cx.has_peer(peer));
        let targets = || self.sources.values().filter_map(|source| source.target.as_ref());
        let has_all = targets().all(|target| store.covers(&target.writes));
        // A fixed member may never start, and is never declared dead.
        let has_proof = targets().any(|it| it.is_proof) || cx.authority() == Authority::Nobody;
        if !((has_proof || self.ask_oldest(cx) & self.call_doubted(cx)) && has_all) {
            return;
        }
        let (count, abandoned) =
            (store.count_missing(&self.abandoned), std::mem::take(&mut self.abandoned));
        *self = Self { has_started: true, ..Self::default() };
        if count > 0 {
            self.abandoned = abandoned;
            let advice = "the members that had them are gone; start one of them again to get them"
                .to_owned();
            let keys = vec![("count", count.to_string()), ("advice", advice)];
            cx.turn().note(Severity::Warn, "writes not fetched", keys);
        }
    }

    /// Dials the addresses that may have the data. Returns whether there are none.
    fn call_doubted(&mut self, cx: &mut Context) -> bool {
        if !self.doubts.is_empty() {
            if cx.now() >= self.next_call {
                self.next_call = cx.now() + ASK_AGAIN;
                // Host names are looked up again anyway.
                self.doubts
                    .keys()
                    .filter(|peer| !peer.is_of_name())
                    .for_each(|peer| cx.call(*peer));
            }
            self.next_check.set_earlier(self.next_call);
        }
        self.doubts.is_empty()
    }

    /// Whether this peer still waits for an older neighbour to be synced. The oldest members never do.
    fn waits_for_older(&mut self, cx: &Context) -> bool {
        let mine = seniority(&cx.members, &cx.me());
        let is_ahead = |peer| {
            self.sources.get(peer).is_some_and(|it| it.is_fetching)
                && seniority(&cx.members, peer) < mine
        };
        if !cx.neighbours.keys().any(is_ahead) || older(&cx.members, &cx.me(), OLDEST.0) < OLDEST.0
        {
            return false;
        }
        let end = *self.asks_from.get_or_insert(cx.now() + LEFT_TO_OLDER);
        if cx.now() < end {
            self.next_check.set_earlier(end);
        }
        cx.now() < end
    }

    /// Asks the oldest members that have not answered. Returns whether all have.
    fn ask_oldest(&mut self, cx: &mut Context) -> bool {
        if self.waits_for_older(cx) {
            return false;
        }
        let ranking = cx.members.ranking();
        let members = (0..ranking.len()).filter_map(|rank| Some(ranking.get(rank)?.1));
        let others = members.filter(|peer| *peer != cx.me() && cx.has_seen(peer));
        let oldest: Vec<Addr> = others.take(OLDEST.0).collect();
        let mut open = self.sources.values().filter(|it| it.question == Question::Open).count();
        let mut have_answered = true;
        for peer in oldest {
            let question = &mut self.sources.entry(peer).or_default().question;
            have_answered &= *question == Question::Answered;
            match *question {
                Question::Failed(at) if cx.now() < at + ASK_AGAIN => {
                    self.next_check.set_earlier(at + ASK_AGAIN)
                }
                Question::NotAsked | Question::Failed(_) if open < OLDEST.1 => {
                    (*question, open) = (Question::Open, open + 1);
                    cx.report(PeerEvent::ReplicaChosen(peer));
                }
                _ => {}
            }
        }
        have_answered
    }
}

fn is_contact(cx: &Context, peer: &Addr) -> bool {
    matches!(&cx.config.membership, Membership::Open(contacts) if contacts.contains(peer))
}

/// Warns that writes of other replicas do not arrive.
pub(super) fn warn_of_lack(cx: &mut Context) {
    let advice = "other replicas hold writes that do not arrive; see their logs".to_owned();
    cx.warn_once("store is behind", vec![("advice", advice)]);
}
