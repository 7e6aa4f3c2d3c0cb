//! Finds out which writes the next holder of a lock has to wait for, and what it passes on
//! (docs/design/order.md).
//!
//! A replica applies a write only after the writes that it depends on. So a past names only the
//! latest writes, and each of them stands for the earlier ones. If such a write is lost, nothing
//! names those earlier ones any more.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::proto::base::address::{Addr, RESTART_RISE};
use crate::proto::base::replica_name::{is_anchor_name, is_seal_name, run_of};
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::kv::store::StoreState;
use crate::proto::kv::write_off::NO_WRITER;
use crate::proto::machine::claims::{HeldName, MissingWrites};
use crate::proto::membership::registry::Status;
use crate::proto::message::last_holders::{NeededWrites, first_on_no_disk};
use crate::proto::message::order::SHORT_PAST;
use crate::proto::peer::context::Context;
use crate::proto::peer::event::{Patience, WonName};

/// How the wait for the writes of the last holders has ended.
#[derive(Clone, Debug, Default)]
pub(crate) struct Inherited {
    /// The needed writes that are here.
    pub had: VersionVector,
    /// The entries of the needed past that the store has not reached.
    pub lacks: VersionVector,
    missing: MissingWrites,
    /// Whether an unconfirmed write was dropped. It may still take effect, or its peer may have
    /// confirmed it while cut off from the others. So the last holder counts as lost.
    pub has_left_write_behind: bool,
    /// The writes that the next holder needs if this one runs nothing, or still lacks writes.
    pub given: NeededWrites,
    /// The writes that the next holder needs if this one runs, and has got the missing writes.
    pub accepted: NeededWrites,
}

impl Inherited {
    /// The state of a holder at the peer `me` that has not asked the members yet.
    pub(crate) fn unasked(me: Addr, needed: NeededWrites) -> Self {
        let missing = MissingWrites { silent: vec![me], ..MissingWrites::default() };
        let had = needed.past.clone();
        Self { had, missing, given: needed.clone(), accepted: needed, ..Self::default() }
    }

    /// What this peer may lack. None if the grant is complete.
    pub(crate) fn missing(&self) -> Option<&MissingWrites> {
        (!self.lacks.is_empty() || !self.missing.silent.is_empty()).then_some(&self.missing)
    }

    /// Whether the store may still lack needed writes.
    pub(crate) fn is_behind(&self, store: &StoreState) -> bool {
        self.has_silent() || !store.covers(&self.lacks)
    }

    /// Whether a member that may have needed writes has not answered.
    pub(crate) fn has_silent(&self) -> bool {
        !self.missing.silent.is_empty()
    }
}

/// The writes that the network had at some time, as far as this replica has made sure of them.
#[derive(Debug)]
pub(super) struct CaughtUp {
    pub at: Time,
    pub writes: VersionVector,
}

/// The members' answers to a poll for their writes.
#[derive(Clone, Debug, Default)]
pub(super) struct Findings {
    /// All writes that the answering members have.
    pub writes: VersionVector,
    /// For some writers, the first write that waits for their disk.
    pub unconfirmed: VersionVector,
    /// For some writers, the first write that waits for the disk of any member.
    pub unwritten: VersionVector,
    /// The members that may run, and have not answered. This peer stands for those that it does not
    /// know yet.
    pub silent: Vec<Addr>,
    /// The members that have all writes of the holders at their own addresses.
    pub recovered: Vec<Addr>,
}

/// A grant that waits for the members' answers, or for writes.
#[derive(Debug)]
pub(crate) struct DataWaiter {
    pub held: HeldName,
    needed: NeededWrites,
    /// The writes that the last release has named as being on a disk.
    confirmed: VersionVector,
    patience: Patience,
    /// The start of the wait, if all members are asked because the seeds may have missed a holder.
    closes_gap: Option<Time>,
    /// The members that were asked, and have not answered. This peer stands for those that were not
    /// asked.
    silent: Vec<Addr>,
    /// The needed writes that no other member has. It is known only if all have answered.
    at_no_member: VersionVector,
    /// See [`Inherited::has_left_write_behind`].
    has_left_write_behind: bool,
    /// Whether a wait has ended in vain already, so that no further poll follows.
    has_last_poll: bool,
}

impl DataWaiter {
    /// Works out the [past](NeededWrites) that the new holder of a lock has to get first. It starts
    /// from the seeds' record of the last holders, and adjusts that to what this replica has.
    pub(super) fn new(
        cx: &Context,
        store: &StoreState,
        won: WonName,
        caught_up: Option<&CaughtUp>,
    ) -> Self {
        let WonName { held, mut needed, gap, patience } = won;
        let confirmed = needed.confirmed();

        // An operator may have made a write-off (`kv::write_off`) since the last holder's release.
        // Then the missing writes are not waited for, but each write that a member has is.
        if !store.covers(&needed.past) && needed.is_written_off(store.write_off().as_ref()) {
            needed = NeededWrites::of_all_members(VersionVector::new());
        }

        // The seeds may have forgotten a holder from before the time `gap`. So each write that a
        // member had then is needed. If this peer has `caught_up` with all members since, it knows
        // those writes. Otherwise it asks them all.
        let mut closes_gap = None;
        if let Some(gap) = gap {
            match caught_up {
                Some(CaughtUp { at, writes }) if gap <= *at => needed.past.merge(writes),
                _ => {
                    needed.all = true;
                    closes_gap = Some(cx.now());
                }
            }
        }

        // An earlier holder has run without some writes. Those that have arrived since are part of
        // the past again.
        let given_up = split(store, &needed.given_up);
        needed.past.merge(&given_up.had);
        needed.given_up = given_up.lacks;

        // `unconfirmed` are writes that still waited for a disk at the release. Those that have
        // arrived here need no wait. If they still wait for this peer's disk at its own release,
        // that names them as unconfirmed again.
        let NeededWrites { past, unconfirmed, .. } = &mut needed;
        unconfirmed.retain(|replica, _| store.count(replica) < past.get(replica));

        Self {
            held,
            needed,
            confirmed,
            patience,
            closes_gap,
            silent: Vec::new(),
            at_no_member: VersionVector::new(),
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

    /// Prepares one more poll after a wait in vain, if an unconfirmed write is missing. Its peer
    /// may have given it up by now. Returns whether that poll is needed, which it is at most once.
    pub(super) fn prepare_last_poll(&mut self, store: &StoreState) -> bool {
        let is_needed = !self.has_last_poll && !self.needed.unconfirmed.is_empty();
        self.has_last_poll = true;
        if is_needed {
            self.patience = Patience::UsedUpFor(split(store, &self.needed.past).lacks);
        }
        is_needed
    }

    /// Stops a lock's new holder from waiting for [unconfirmed](NeededWrites::unconfirmed) writes
    /// that no member has, because they may never have reached their writer's disk. It is called
    /// only if all members have reported their writes.
    fn drop_unconfirmed(&mut self, store: &StoreState, findings: &Findings) {
        let NeededWrites { past, unconfirmed, all, .. } = &mut self.needed;
        for (replica, first) in unconfirmed.clone().iter() {
            let available = findings.writes.get(replica).max(store.count(replica));
            let needed = past.get(replica);
            if available >= needed || first > needed {
                continue;
            }

            // The writer's entry goes back to its last confirmed write.
            *past = past.without(replica);
            *unconfirmed = unconfirmed.without(replica);
            past.raise(replica, first.saturating_sub(1));

            // A past names only the latest writes. Without the dropped one, nothing may name the
            // earlier writes that it depends on. So each write that a member has is needed instead.
            *all = true;

            // The new holder is warned: the write may still take effect, or its writer may have
            // confirmed it while cut off. Anchors and seals are the store's bookkeeping, and change
            // no key. They need no warning if their writer reports that they still wait for the
            // disk.
            let has_keys = !is_anchor_name(replica) && !is_seal_name(replica);
            let is_reported_unconfirmed = findings.unconfirmed.get(replica) != 0;
            self.has_left_write_behind |= has_keys || !is_reported_unconfirmed;
        }
    }

    /// Updates the [past](NeededWrites) that a lock's new holder needs with the `findings` of a
    /// [poll](super::poll::Poll).
    ///
    /// Returns the time for which the missing writes are known to have made no progress, because
    /// their writers have ended and no member has them. The wait for them is shorter by that time.
    pub(super) fn add_findings(
        &mut self,
        cx: &Context,
        store: &StoreState,
        findings: &Findings,
    ) -> Duration {
        // A write is certainly at no member only if all have answered, and no answer may hide it.
        // An answer may if it has a seal (see `Seals`) that this store lacks, because that replaces
        // the entries of stopped replicas.
        let is_certain = findings.silent.is_empty()
            && !findings
                .writes
                .iter()
                .any(|(replica, count)| is_missing_seal(store, replica, count));

        // `unconfirmed` are writes that still waited for a disk at the last release. One that a
        // member has is on a disk by now, unless that member reports otherwise.
        let NeededWrites { past, unconfirmed, .. } = &mut self.needed;
        unconfirmed.retain(|replica, _| findings.writes.get(replica) < past.get(replica));
        unconfirmed.merge(&findings.unconfirmed);
        unconfirmed.merge(&first_on_no_disk(&findings.unwritten, &self.confirmed));

        // An unconfirmed write that no member has may never have reached a disk. So it is taken out
        // of the past, and is not waited for.
        if is_certain {
            self.drop_unconfirmed(store, findings);
        }

        self.add_found_writes(store, findings);

        // The writes of a lost holder were unknown, because it has left no release. If it is back
        // with its disk and has answered, it has named them all, whichever other members are
        // silent.
        let needed = &mut self.needed;
        needed.lost_holders.retain(|holder| {
            !findings.recovered.contains(holder) || findings.silent.contains(holder)
        });

        // A member may have reported unconfirmed writes that the past does not include. Their
        // entries in `unconfirmed` are dropped.
        needed.forget_needless_notes();

        // The silent members, and the writes that no member has, explain an incomplete grant to the
        // program. They show whether waiting can help.
        self.silent.clone_from(&findings.silent);
        if is_certain {
            self.at_no_member.clone_from(&needed.past);
            self.at_no_member.retain(|replica, count| findings.writes.get(replica) < count);
        }

        self.stalled_for(cx, store, findings)
    }

    /// Adds to the past those writes of the members that this grant needs.
    fn add_found_writes(&mut self, store: &StoreState, findings: &Findings) {
        let needed = &mut self.needed;
        for (replica, count) in findings.writes.iter() {
            let is_of_lost_holder = !is_anchor_name(replica)
                && run_of(replica)
                    .is_some_and(|(writer, _)| needed.lost_holders.contains(&writer.into()));
            let needs_all =
                needed.all || is_of_lost_holder || is_missing_seal(store, replica, count);

            // Of any other writer, only the writes that an earlier holder has run without are
            // needed.
            let count = if needs_all { count } else { count.min(needed.given_up.get(replica)) };
            needed.past.raise(replica, count);
        }
    }

    /// The time for which none of the missing writes has made progress. It is zero if a member has
    /// one of them, or if a writer still runs.
    fn stalled_for(&self, cx: &Context, store: &StoreState, findings: &Findings) -> Duration {
        let missing =
            self.needed.past.iter().filter(|(replica, count)| store.count(replica) < *count);
        let stalls = missing.map(|(replica, _)| {
            let is_at_member = findings.writes.get(replica) > store.count(replica);
            if is_at_member { Duration::ZERO } else { ended_for(cx, replica).unwrap_or_default() }
        });
        stalls.min().unwrap_or_default()
    }

    /// Whether this claim has already waited in vain for writes that are still missing.
    pub(super) fn has_waited_in_vain(&self, store: &StoreState) -> bool {
        matches!(&self.patience, Patience::UsedUpFor(writes) if !store.covers(writes))
    }

    /// Describes the writes that a lock's new holder needs and still lacks, for a program or an
    /// operator. `silent` are the members that have not answered, and may have further ones.
    pub(super) fn missing(
        &self,
        cx: &Context,
        store: &StoreState,
        silent: Vec<Addr>,
    ) -> MissingWrites {
        let lacks = split(store, &self.needed.past).lacks;

        // The writers are named so that an operator can start them again. `NO_WRITER` is no real
        // peer.
        let writers =
            lacks.iter().filter_map(|(replica, _)| run_of(replica)).map(|(writer, _)| writer);
        let writers: BTreeSet<Addr> =
            writers.filter(|writer| *writer != NO_WRITER).map(Addr::from).collect();

        // A write is lost if no member has it. Starting its writer does not help if that is back
        // already.
        let are_lost = !store.covers(&self.at_no_member);
        MissingWrites {
            count: store.count_missing(&lacks),
            are_writers_back: are_lost && writers.iter().all(|writer| is_back(cx, &lacks, *writer)),
            writers: writers.into_iter().collect(),
            silent,
            are_lost,
        }
    }

    /// The outcome at a peer without a replica, which lacks nothing and passes all on.
    pub(super) fn pass_through(self) -> Inherited {
        Inherited { given: self.needed.clone(), accepted: self.needed, ..Inherited::default() }
    }

    /// Ends the wait of a lock's new holder for the writes of the last holders, whether they have
    /// arrived or not. Returns what it has and lacks, and which writes it requires of the next
    /// holder: `accepted` if it runs and has got all writes by then, and otherwise `given`.
    pub(super) fn end(
        mut self,
        cx: &Context,
        store: &StoreState,
        caught_up: &mut Option<CaughtUp>,
    ) -> Inherited {
        // `past` lists the writes that this holder needs. `given_up` lists those without which an
        // earlier holder has run. They are needed only if some member still has them.
        let Split { had, lacks } = split(store, &self.needed.past);
        let still_given_up = split(store, &self.needed.given_up).lacks;

        // The grant of a claim that does not wait for writes has asked no member. This peer's own
        // address then stands for them all.
        let mut silent =
            if self.waits() { std::mem::take(&mut self.silent) } else { vec![cx.me()] };

        // A member that has not answered makes the grant incomplete, but only if it may have needed
        // writes beyond `past`: given-up writes that are missing here, writes of holders that ended
        // without a release (`lost_holders`), or any write if some holder is unknown (`all`).
        let names_all_writes =
            still_given_up.is_empty() && self.needed.lost_holders.is_empty() && !self.needed.all;
        if names_all_writes {
            silent.clear();
        }
        let accepted = self.needed_if_accepted(store, had, &lacks, &still_given_up, &silent);

        // All members may have been asked because the seeds may have forgotten holders (a `Gap`).
        // If all their writes have arrived, this is remembered, so that other locks need not ask
        // again.
        let is_complete = lacks.is_empty() && silent.is_empty();
        if is_complete && let Some(at) = self.closes_gap {
            *caught_up = Some(CaughtUp { at, writes: store.cover().clone() });
        }

        let missing = self.missing(cx, store, silent);

        // The result reports the writes that are here in the form that the next holder gets:
        // shortened, and with all writes of this store if some needed ones are lacking.
        let had = accepted.past.clone();

        // Whether the wait has dropped a needed write that its writer may never have confirmed.
        let has_left_write_behind = self.has_left_write_behind;

        // The holder of an incomplete grant requires all that it needed of the next one too, unless
        // it has waited for the missing writes and gets them later.
        let (given, accepted) = match (is_complete, self.waits()) {
            (true, _) => (accepted.clone(), accepted),
            (false, true) => (self.needed, accepted),
            (false, false) => (self.needed.clone(), self.needed),
        };
        Inherited { had, lacks, missing, has_left_write_behind, given, accepted }
    }

    /// The writes that a lock's next holder needs if this holder runs with the writes that it
    /// `had`, and without those that it `lacks`. These are then [given up](NeededWrites::given_up).
    ///
    /// `still_given_up` are the missing writes that earlier holders have given up. The `silent`
    /// members have not reported their writes.
    fn needed_if_accepted(
        &self,
        store: &StoreState,
        had: VersionVector,
        lacks: &VersionVector,
        still_given_up: &VersionVector,
        silent: &[Addr],
    ) -> NeededWrites {
        let mut accepted =
            NeededWrites { past: had, given_up: lacks.clone(), ..NeededWrites::default() };

        // A past names only the latest writes, each of which stands for those that it depends on.
        // If one is given up, nothing names the earlier ones that this store has. So the next
        // holder needs all writes of this store.
        if !lacks.is_empty() {
            accepted.past.merge(store.cover());
        }
        shorten(store, &mut accepted.past);

        // A silent member may have the writes that were given up earlier, so the next holder asks
        // for them again.
        if !silent.is_empty() {
            accepted.given_up.merge(still_given_up);
        }

        // A silent member may also have writes of lost holders (`lost_holders`), or of unknown ones
        // (`all`). So the next holder asks for those again too, unless only the lost holders
        // themselves are silent. The writes that only they have are given up.
        let NeededWrites { lost_holders, all, .. } = &self.needed;
        if silent.iter().any(|peer| *all || !lost_holders.contains(peer)) {
            accepted.lost_holders = lost_holders.clone();
            accepted.all = *all;
        }
        accepted
    }
}

/// Some writes, divided by whether the store has them.
struct Split {
    had: VersionVector,
    /// The entries of which the store lacks some writes.
    lacks: VersionVector,
}

fn split(store: &StoreState, writes: &VersionVector) -> Split {
    let mut had = VersionVector::new();
    let mut lacks = VersionVector::new();
    for (replica, count) in writes.iter() {
        had.raise(replica, count.min(store.count(replica)));
        if store.count(replica) < count {
            lacks.raise(replica, count);
        }
    }
    Split { had, lacks }
}

/// Whether an entry of a member's answer is a seal that this store lacks. A seal hides the entries
/// of the runs that it ends, so the member may have more writes than its answer shows.
fn is_missing_seal(store: &StoreState, replica: &str, count: u64) -> bool {
    is_seal_name(replica) && store.count(replica) < count
}

/// Whether a later run than those of the `lacking` writes is a member at this address.
fn is_back(cx: &Context, lacking: &VersionVector, writer: Addr) -> bool {
    let is_of_writer = |replica: &str| run_of(replica).is_some_and(|(at, _)| writer == at.into());
    let mut runs = lacking.iter().filter(|(replica, _)| is_of_writer(replica));
    cx.members.alive(&writer).is_some() && runs.all(|(replica, _)| ended_for(cx, replica).is_some())
}

/// Replaces a long past, which the store has, by the few latest writes of the store. Those stand
/// for all of its writes, and fit into a release.
fn shorten(store: &StoreState, past: &mut VersionVector) {
    if past.len() > SHORT_PAST && store.cover().len() < past.len() {
        *past = store.cover().clone();
    }
}

/// The time since the end of the run that has written under this name. None while that run is a
/// member. A run that this peer does not know counts as having ended long ago.
fn ended_for(cx: &Context, replica: &str) -> Option<Duration> {
    let Some((writer, started)) = run_of(replica) else { return Some(Duration::MAX) };
    let Some(record) = cx.members.get(&writer.into()) else { return Some(Duration::MAX) };

    let has_restarted = record.incarnation.saturating_sub(started) > RESTART_RISE;
    let has_ended = record.status != Status::Alive || has_restarted;
    has_ended.then(|| cx.wall().since(Time::from_millis(record.at)))
}
