//! Finds out which writes the next holder of a name has to wait for, and what it passes on (docs/design/order.md).

use std::time::Duration;

use super::poll::Findings;
use crate::proto::base::address::{Addr, RESTART_RISE};
use crate::proto::base::replica_name::{is_anchor_name, is_seal_name, run_of};
use crate::proto::base::sorted::SortedSet;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::kv::store::StoreState;
use crate::proto::kv::write_off::NO_WRITER;
use crate::proto::machine::claims::{HeldName, MissingWrites};
use crate::proto::membership::registry::Status;
use crate::proto::message::last_holders::NeededWrites;
use crate::proto::message::order::SHORT_PAST;
use crate::proto::peer::context::Context;
use crate::proto::peer::event::{Patience, WonName};

/// How the wait for the writes of the last holders has ended.
#[derive(Clone, Debug, Default)]
pub(crate) struct Inherited {
    /// The writes that are here, and those that are missing.
    pub had: VersionVector,
    pub lacks: VersionVector,
    missing: MissingWrites,
    /// Whether an unconfirmed write was dropped. It may still take effect, or its peer may have confirmed it behind a
    /// cut. So the last holder counts as lost.
    pub has_left_write_behind: bool,
    /// The writes that the next holder needs if this one runs nothing.
    pub given: NeededWrites,
    /// The writes that the next holder needs if this one runs, and so accepts an incomplete grant.
    pub accepted: NeededWrites,
}

impl Inherited {
    /// The state of a holder at the peer `me` that has not asked the members yet.
    pub fn unasked(me: Addr, needed: NeededWrites) -> Self {
        let missing = MissingWrites { silent: vec![me], ..MissingWrites::default() };
        let had = needed.past.clone();
        Self { had, missing, given: needed.clone(), accepted: needed, ..Self::default() }
    }

    /// What this peer may lack. None if the grant is complete.
    pub fn missing(&self) -> Option<&MissingWrites> {
        (!self.lacks.is_empty() || !self.missing.silent.is_empty()).then_some(&self.missing)
    }

    /// Whether the store may still lack needed writes.
    pub fn is_behind(&self, store: &StoreState) -> bool {
        self.has_silent() || !store.covers(&self.lacks)
    }

    /// Whether a member that may have needed writes has not answered.
    pub fn has_silent(&self) -> bool {
        !self.missing.silent.is_empty()
    }
}

/// The writes that the network had at some time, as far as this replica has made sure of them.
#[derive(Debug)]
pub(super) struct CaughtUp {
    pub at: Time,
    pub writes: VersionVector,
}

/// A grant that waits for the members' answers, or for writes.
#[derive(Debug)]
pub(crate) struct DataWaiter {
    pub held: HeldName,
    needed: NeededWrites,
    patience: Patience,
    /// The start of the wait, if all members are asked because the seeds may have missed a holder.
    closes_gap: Option<Time>,
    /// The members that were asked, and have not answered. This peer stands for those that were not asked.
    silent: Vec<Addr>,
    /// The needed writes that no other member has. It is known only if all have answered.
    nowhere: VersionVector,
    has_left_write_behind: bool,
    has_last_poll: bool,
}

impl DataWaiter {
    pub(super) fn new(
        cx: &Context,
        store: &StoreState,
        won: WonName,
        caught_up: Option<&CaughtUp>,
    ) -> Self {
        let WonName { held, mut needed, gap, patience } = won;
        if !store.covers(&needed.past) && needed.is_written_off(store.write_off().as_ref()) {
            needed = NeededWrites::of_all_members(VersionVector::new());
        }
        let mut closes_gap = None;
        match (gap, caught_up) {
            (None, _) => {}
            (Some(gap), Some(CaughtUp { at, writes })) if gap <= *at => needed.past.merge(writes),
            (Some(_), _) => (needed.all, closes_gap) = (true, Some(cx.now())),
        }
        let (arrived, still_missing) = split(store, &needed.given_up);
        needed.past.merge(&arrived);
        needed.given_up = still_missing;
        let NeededWrites { past, unconfirmed, .. } = &mut needed;
        unconfirmed.retain(|replica, _| store.count(replica) < past.get(replica));
        Self {
            held,
            needed,
            patience,
            closes_gap,
            silent: Vec::new(),
            nowhere: VersionVector::new(),
            has_left_write_behind: false,
            has_last_poll: false,
        }
    }

    pub(super) fn past(&self) -> &VersionVector {
        &self.needed.past
    }

    pub(super) fn is_whole(&self) -> bool {
        self.needed.is_whole()
    }

    pub(super) fn waits(&self) -> bool {
        self.patience != Patience::None
    }

    pub(super) fn only_polls(&self) -> bool {
        self.patience == Patience::PollOnly
    }

    /// Whether a write of a run that has ended is missing. It may be lost for good.
    pub(super) fn lacks_ended_run(&self, cx: &Context, store: &StoreState) -> bool {
        let mut past = self.needed.past.iter();
        past.any(|(replica, count)| {
            store.count(replica) < count && ended_for(cx, replica).is_some()
        })
    }

    /// Prepares one more poll after a wait in vain, if an unconfirmed write is missing. Its peer may have given it up by now.
    pub(super) fn needs_last_poll(&mut self, store: &StoreState) -> bool {
        let is_needed = !std::mem::replace(&mut self.has_last_poll, true)
            && !self.needed.unconfirmed.is_empty();
        if is_needed {
            self.patience = Patience::UsedUpFor(split(store, &self.needed.past).1);
        }
        is_needed
    }

    /// Stops needing the unconfirmed writes that no member has, because no peer can confirm them any more. Such a write
    /// may stand for others, so each write that a member has is needed instead.
    fn drop_unconfirmed(&mut self, store: &StoreState, findings: &Findings) {
        let NeededWrites { past, unconfirmed, all, .. } = &mut self.needed;
        for (replica, first) in unconfirmed.clone().iter() {
            if findings.writes.get(replica).max(store.count(replica)) < past.get(replica) {
                (*past, *unconfirmed) = (past.without(replica), unconfirmed.without(replica));
                past.raise(replica, first.saturating_sub(1));
                *all = true;
                let has_keys = !is_anchor_name(replica) && !is_seal_name(replica);
                self.has_left_write_behind |= has_keys || findings.unconfirmed.get(replica) == 0;
            }
        }
    }

    /// Adds the needed writes that the members have. Returns the time for which the missing writes are known to have made
    /// no progress, because their writers have ended and no member has them.
    pub(super) fn add_findings(
        &mut self,
        cx: &Context,
        store: &StoreState,
        findings: &Findings,
    ) -> Duration {
        // A seal hides the entries of the runs that it ends.
        let may_hide_some =
            |replica: &str, count| is_seal_name(replica) && store.count(replica) < count;
        let is_certain = findings.silent.is_empty()
            && !findings.writes.iter().any(|(replica, count)| may_hide_some(replica, count));
        // A write that a member has is confirmed by now, unless its writer says otherwise.
        let NeededWrites { past, unconfirmed, .. } = &mut self.needed;
        unconfirmed.retain(|replica, _| findings.writes.get(replica) < past.get(replica));
        unconfirmed.merge(&findings.unconfirmed);
        if is_certain {
            self.drop_unconfirmed(store, findings);
        }
        let needed = &mut self.needed;
        for (replica, count) in findings.writes.iter() {
            let is_of_lost_holder = !is_anchor_name(replica)
                && run_of(replica).is_some_and(|(at, _)| needed.lost_holders.contains(&at.into()));
            let is_needed = needed.all || is_of_lost_holder || may_hide_some(replica, count);
            let count = if is_needed { count } else { count.min(needed.given_up.get(replica)) };
            needed.past.raise(replica, count);
        }
        // A lost holder that is back with its disk has named all of its writes, whichever members are silent.
        needed
            .lost_holders
            .retain(|at| !findings.recovered.contains(at) || findings.silent.contains(at));
        needed.forget_needless_notes();
        self.silent.clone_from(&findings.silent);
        if is_certain {
            self.nowhere.clone_from(&needed.past);
            self.nowhere.retain(|replica, count| findings.writes.get(replica) < count);
        }
        let missing = needed.past.iter().filter(|(replica, count)| store.count(replica) < *count);
        let stalled_for =
            missing.map(|(replica, _)| match findings.writes.get(replica) > store.count(replica) {
                true => Duration::ZERO,
                false => ended_for(cx, replica).unwrap_or_default(),
            });
        stalled_for.min().unwrap_or_default()
    }

    /// Whether this claim has already waited in vain for writes that are still missing.
    pub(super) fn has_waited_in_vain(&self, store: &StoreState) -> bool {
        matches!(&self.patience, Patience::UsedUpFor(writes) if !store.covers(writes))
    }

    /// What is missing now.
    pub(super) fn missing(
        &self,
        cx: &Context,
        store: &StoreState,
        silent: Vec<Addr>,
    ) -> MissingWrites {
        let lacks = split(store, &self.needed.past).1;
        let writers = lacks.iter().filter_map(|(replica, _)| Some(run_of(replica)?.0));
        let writers: SortedSet<Addr> =
            writers.filter(|at| *at != NO_WRITER).map(Addr::from).collect();
        let are_lost = !store.covers(&self.nowhere);
        MissingWrites {
            count: store.count_missing(&lacks),
            are_writers_back: are_lost && writers.iter().all(|at| is_back(cx, &lacks, *at)),
            writers: writers.into_iter().collect(),
            silent,
            are_lost,
        }
    }

    /// The outcome at a peer without a replica, which lacks nothing and passes all on.
    pub(super) fn pass_through(self) -> Inherited {
        Inherited { given: self.needed.clone(), accepted: self.needed, ..Inherited::default() }
    }

    /// Ends the wait.
    pub(super) fn end(
        mut self,
        cx: &Context,
        store: &StoreState,
        caught_up: &mut Option<CaughtUp>,
    ) -> Inherited {
        let ((had, lacks), unfound) =
            (split(store, &self.needed.past), split(store, &self.needed.given_up).1);
        let NeededWrites { lost_holders, all, .. } = &self.needed;
        let mut silent =
            if self.waits() { std::mem::take(&mut self.silent) } else { vec![cx.me()] };
        if unfound.is_empty() && lost_holders.is_empty() && !all {
            silent.clear();
        }
        let mut accepted =
            NeededWrites { past: had, given_up: lacks.clone(), ..NeededWrites::default() };
        // A missing write stands for others, which may be here.
        if !lacks.is_empty() {
            accepted.past.merge(store.cover());
        }
        shorten(store, &mut accepted.past);
        if !silent.is_empty() {
            accepted.given_up.merge(&unfound);
        }
        // The writes that only a lost holder has are given up.
        if silent.iter().any(|peer| *all || !lost_holders.contains(peer)) {
            (accepted.lost_holders, accepted.all) = (lost_holders.clone(), *all);
        }
        let is_complete = lacks.is_empty() && silent.is_empty();
        if is_complete && let Some(at) = self.closes_gap {
            *caught_up = Some(CaughtUp { at, writes: store.cover().clone() });
        }
        let missing = self.missing(cx, store, silent);
        let had = accepted.past.clone();
        let has_left_write_behind = self.has_left_write_behind;
        let (given, accepted) = match (is_complete, self.waits()) {
            (true, _) => (accepted.clone(), accepted),
            (false, true) => (self.needed, accepted),
            (false, false) => (self.needed.clone(), self.needed),
        };
        Inherited { had, lacks, missing, has_left_write_behind, given, accepted }
    }
}

/// Splits writes into those that the store has, and the entries of which it lacks some.
fn split(store: &StoreState, writes: &VersionVector) -> (VersionVector, VersionVector) {
    let (mut had, mut lacks) = (VersionVector::new(), VersionVector::new());
    for (replica, count) in writes.iter() {
        had.raise(replica, count.min(store.count(replica)));
        if store.count(replica) < count {
            lacks.raise(replica, count);
        }
    }
    (had, lacks)
}

/// Whether a later run than those of the `lacking` writes is a member at this address.
fn is_back(cx: &Context, lacking: &VersionVector, writer: Addr) -> bool {
    let is_of_writer = |replica: &str| run_of(replica).is_some_and(|(at, _)| writer == at.into());
    let mut runs = lacking.iter().filter(|(replica, _)| is_of_writer(replica));
    cx.members.alive(&writer).is_some() && runs.all(|(replica, _)| ended_for(cx, replica).is_some())
}

/// Lets the heads of the store stand for many writes that it has.
fn shorten(store: &StoreState, past: &mut VersionVector) {
    if past.len() > SHORT_PAST && store.cover().len() < past.len() {
        *past = store.cover().clone();
    }
}

/// The time since the end of the run that has written under this name. None while that run is a member.
fn ended_for(cx: &Context, replica: &str) -> Option<Duration> {
    let record =
        run_of(replica).and_then(|(at, started)| Some((cx.members.get(&at.into())?, started)));
    let Some((record, started)) = record else { return Some(Duration::MAX) };
    let has_ended =
        record.status != Status::Alive || record.incarnation.saturating_sub(started) > RESTART_RISE;
    has_ended.then(|| cx.wall().since(Time::from_millis(record.at)))
}
