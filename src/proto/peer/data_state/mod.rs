//! Whether this replica has the data of the network (docs/design/turnover.md).
//!
//! Begin with `rule`, which decides. The other files gather its facts:
//!
//! | file | subject |
//! | --- | --- |
//! | `starting`, `clients` | the waits of a starting replica, and those of its clients |
//! | `reports`, `fetch`, `questions` | the writes that running members have |
//! | `disks` | with seeds: the members that have keys on their disks |
//! | `contacts`, `unheard` | without seeds: the addresses that may have the data |
//! | `progress` | whether a synced replica keeps up |

mod clients;
mod contacts;
mod disks;
mod fetch;
mod progress;
mod questions;
mod reports;
mod rule;
mod starting;
mod timer;
mod unheard;

use std::time::Duration;

use self::disks::{Disks, Entry};
use self::progress::Progress;
use self::reports::{ReportKind, Reports};
use self::rule::Origin;
pub(super) use self::rule::Standing;
use self::starting::Starting;
use self::timer::Timer;
use self::unheard::Unheard;
use super::connections::Dial;
use super::context::Context;
use super::event::PeerEvent;
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::kv::key_life::KeyLife;
use crate::proto::kv::replica::Replication;
use crate::proto::kv::store::StoreState;
use crate::proto::machine::{OpenResult, Remote};
use crate::proto::message::custody::{MAX_UNHEARD, ReplicaState};
use crate::proto::message::{Breach, Refused};

/// Time after which a starting replica logs what it waits for, and the interval at which it checks
/// whether that has changed. An ordinary start takes less.
const LOG_INTERVAL: Duration = Duration::from_secs(2);

/// Why a replica is not ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Lack {
    /// The replica lacks `count` writes of the member `peer`, and some writes of the `others`.
    Writes { count: u64, peer: Addr, others: Vec<Addr> },
    /// This address may have the data, and is silent.
    Silent(Addr),
    /// This contact runs, and no link has opened with the address `peer` that it advertises.
    Unreached { contact: Addr, peer: Addr },
    /// No running replica has the data, and these absent members have it on their disks.
    OnDisks(Vec<Addr>),
    /// No synced replica has answered. This one waits for these addresses.
    Answer(Vec<Addr>),
}

/// What the other parts know about the members, as far as a starting replica needs it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Surroundings {
    /// Whether the seeds have sent the members. Without seeds: whether the host names of contacts
    /// were tried.
    pub knows_others: bool,
    /// Whether this peer has no seeds, and names other peers.
    pub has_contacts: bool,
}

/// What a starting replica decides by, besides its own state.
struct Facts<'a> {
    store: &'a StoreState,
    around: Surroundings,
    disks: &'a Disks,
    unheard: &'a Unheard,
    timer: &'a mut Timer,
}

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Unstarted,
    Starting(Box<Starting>),
    Synced(Progress),
}

/// Whether this replica is synced and ready, and what it may answer.
///
/// A replica is *starting* until it is *synced*: until it knows of no member or contact that may
/// have data which it lacks. There are three outputs:
///
/// - It *serves* clients once it is synced, or once time limits have passed. The store stays
///   available in a partition.
/// - Its [`Standing`] decides whether it may report keys as absent.
/// - It is *ready* only while it is synced, and reported writes keep arriving. No time limit makes
///   up for missing data.
#[derive(Debug, Default)]
pub(super) struct DataState {
    phase: Phase,
    pub disks: Disks,
    unheard: Unheard,
    timer: Timer,
    /// The time at which a starting replica next logs its wait.
    next_log: Time,
}

/// The outputs.
impl DataState {
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.timer.0.next()
    }

    fn starting(&self) -> Option<&Starting> {
        match &self.phase {
            Phase::Starting(starting) => Some(starting),
            Phase::Unstarted | Phase::Synced(_) => None,
        }
    }

    fn reports(&self) -> Option<&Reports> {
        match &self.phase {
            Phase::Unstarted => None,
            Phase::Starting(starting) => Some(&starting.fetch.reports),
            Phase::Synced(progress) => Some(&progress.reports),
        }
    }

    /// Whether this replica has had the data of the network since its start.
    pub(crate) fn is_synced(&self) -> bool {
        matches!(self.phase, Phase::Synced(_))
    }

    pub(crate) fn is_ready(&self) -> bool {
        matches!(&self.phase, Phase::Synced(progress) if !progress.is_behind)
    }

    /// Whether this replica has had the data of the network, in this run or an earlier one.
    pub(crate) fn has_had_data(&self) -> bool {
        self.is_synced() || self.starting().is_some_and(|starting| starting.disk.has_data())
    }

    /// Whether a peer without seeds has the member list of its network.
    pub(crate) fn has_list(&self) -> bool {
        self.is_synced() || self.starting().is_some_and(|starting| starting.has_list)
    }

    /// Why this replica is not ready, for an operator. None if it is ready.
    pub(crate) fn lack(&self, cx: &Context) -> Option<Lack> {
        if self.is_ready() {
            return None;
        }

        // Reported writes are missing. The member of which most are missing is named first.
        let lacking = || self.reports().into_iter().flat_map(Reports::lacking);
        if let Some((count, peer)) = lacking().map(|(peer, report)| (report.missing, *peer)).max() {
            let others = lacking().map(|(other, _)| *other).filter(|other| *other != peer);
            return Some(Lack::Writes { count, peer, others: others.collect() });
        }

        // Only a starting replica awaits answers. Any other gets here only for a moment: before the
        // peer's start, or until `check` notices that the missing writes no longer count.
        match self.starting() {
            Some(starting) => Some(starting.lack(cx, &self.disks)),
            None => Some(Lack::Answer(Vec::new())),
        }
    }

    /// A contact that may have the data which this replica waits for, and its reason to refuse this
    /// peer.
    pub(crate) fn refusal(&self) -> Option<(Addr, Refused)> {
        self.starting()?.contacts.refusal()
    }

    /// Whether this peer has just started, and the answer of a contact is due.
    pub(crate) fn awaits_contacts(&self, now: Time, are_names_tried: bool) -> bool {
        self.starting().is_some_and(|starting| starting.contacts.come_first(now, are_names_tried))
    }

    /// The writes of synced members that a starting replica fetches.
    pub(crate) fn synced_writes(&self) -> impl Iterator<Item = &VersionVector> {
        self.reports().into_iter().flat_map(Reports::synced).map(|report| &report.writes)
    }
}

/// The inputs.
impl DataState {
    /// Begins the wait for the data of the network, when the peer starts with `store` from its
    /// disk. Clients wait at first.
    pub(crate) fn start(&mut self, cx: &Context, store: &StoreState) {
        self.phase = Phase::Starting(Box::new(Starting::new(cx, store)));
        self.next_log = cx.now() + LOG_INTERVAL;
    }

    fn starting_mut(&mut self) -> Option<&mut Starting> {
        match &mut self.phase {
            Phase::Starting(starting) => Some(starting),
            Phase::Unstarted | Phase::Synced(_) => None,
        }
    }

    /// Notes that the seeds have accepted this peer. Returns whether its clients have to wait
    /// again.
    pub(crate) fn registered(&mut self, now: Time) -> bool {
        self.starting_mut().is_some_and(|starting| starting.clients.registered(now))
    }

    /// Lets a test of another part begin with a synced replica.
    #[cfg(test)]
    pub(crate) fn skip(&mut self, cx: &mut Context) {
        if self.starting().is_some() {
            self.finish(cx);
        }
    }

    /// Notes that a process has probed this peer.
    pub(crate) fn mark_probed(&mut self) {
        if let Some(starting) = self.starting_mut() {
            starting.contacts.mark_probed();
        }
    }

    /// Stops waiting for an answer from an address or a host name, at an operator's request.
    /// Returns whether one was awaited.
    pub(crate) fn give_up(&mut self, cx: &mut Context, address: Addr) -> bool {
        let was_unheard = cx.lineage.forget_unheard(&address);
        let was_awaited =
            self.starting_mut().is_some_and(|starting| starting.contacts.give_up(address));
        was_unheard || was_awaited
    }

    /// Handles a dial that has ended as timed out, because `to` has closed the connection without an
    /// answer.
    pub(crate) fn dial_closed(&mut self, now: Time, to: Addr) {
        if let Some(starting) = self.starting_mut() {
            starting.contacts.mark_opening(now, to);
        }
    }

    /// Handles the result of any dial.
    pub(crate) fn dial_ended(&mut self, cx: &mut Context, dial: Dial, result: &OpenResult) {
        self.unheard.dial_ended(cx, dial.address(), result);

        let Some(starting) = self.starting_mut() else { return };
        if cx.peers_decide() {
            starting.contacts.dial_ended(cx, dial, result);
        }
        if let Dial::Question { to, .. } = dial
            && let Err(error) = result
            && error.shows_absence()
        {
            starting.questions.mark_absent(to);
        }
    }

    /// Handles the `unheard` addresses of a member, whose state follows.
    pub(crate) fn unheard_reported(
        &mut self,
        cx: &Context,
        peer: Addr,
        unheard: Vec<Addr>,
    ) -> Result<(), Breach> {
        if unheard.len() > MAX_UNHEARD {
            return Err(Breach);
        }
        self.unheard.announced(cx, peer, unheard);
        Ok(())
    }

    /// Handles the state that a member has reported of its replica: synced with certain writes,
    /// absent, or still fetching.
    pub(crate) fn state_reported(
        &mut self,
        cx: &Context,
        store: &StoreState,
        peer: Addr,
        state: &ReplicaState,
    ) {
        let is_starting = !self.is_synced();
        self.unheard.state_reported(cx, peer, state, is_starting);

        let Some(starting) = self.starting_mut() else { return };
        starting.questions.set_unsynced(peer, *state == ReplicaState::Fetching);
        if let ReplicaState::Synced(writes) = state {
            starting.fetch.set_synced(cx, peer, writes);
        }

        // A member without a replica has answered in full, since it has no writes.
        let nothing = VersionVector::new();
        let (kind, writes) = match state {
            ReplicaState::Synced(writes) => (ReportKind::Synced, writes),
            ReplicaState::Absent => (ReportKind::Answered, &nothing),
            ReplicaState::Fetching => (ReportKind::Unanswered, &nothing),
        };
        starting.fetch.reports.add(cx, store, peer, kind, writes);
    }

    /// Notes whether the disk of a member takes no writes.
    pub(crate) fn set_blocked(&mut self, peer: Addr, is_blocked: bool) {
        if let Some(starting) = self.starting_mut() {
            starting.fetch.set_blocked(peer, is_blocked);
        }
    }

    /// Takes a member's answer to the question which writes it has. A starting replica asks that to
    /// learn what it has to fetch. `answer` is None if the question has failed.
    pub(crate) fn answered(
        &mut self,
        cx: &Context,
        store: &StoreState,
        peer: Addr,
        answer: Option<VersionVector>,
    ) {
        let Some(starting) = self.starting_mut() else { return };
        starting.questions.mark_ended(cx.now(), peer);
        if let Some(writes) = answer {
            starting.fetch.reports.add(cx, store, peer, ReportKind::Answered, &writes);
        }
    }

    /// Notes which `writes` a neighbour has, so that this starting replica waits for them. In a
    /// network without seeds they arrive with that neighbour's list of members.
    ///
    /// `has_caught_up` is set if the neighbour is [synced](DataState). Its list of members is then
    /// complete too.
    pub(crate) fn list_received(
        &mut self,
        cx: &Context,
        store: &StoreState,
        link: Remote,
        writes: &VersionVector,
        has_caught_up: bool,
    ) {
        let Some(starting) = self.starting_mut() else { return };
        starting.has_list |= has_caught_up;
        starting.fetch.reports.add(cx, store, link.addr, ReportKind::Answered, writes);
    }

    /// Notes which `writes` a neighbour has announced that it has: all of them if `is_whole`, and
    /// else the changes since its `earlier` announcements.
    ///
    /// A starting replica takes a whole announcement as a report, so it has to fetch
    /// those writes before it is synced. A synced replica watches whether announced writes arrive,
    /// because it may not stay ready if they do not.
    pub(crate) fn announced(
        &mut self,
        cx: &Context,
        replica: &Replication,
        peer: Addr,
        writes: &VersionVector,
        is_whole: bool,
        earlier: Option<&VersionVector>,
    ) {
        match &mut self.phase {
            Phase::Starting(starting) if is_whole => {
                starting.fetch.announced(cx, replica.store(), peer, writes);
            }
            Phase::Unstarted | Phase::Starting(_) => {}
            Phase::Synced(progress) => {
                progress.announced(cx, replica, peer, writes, is_whole, earlier);
            }
        }
    }

    /// Forgets the report of a neighbour that stops. It passes its writes to one member only, and
    /// warns if it cannot.
    pub(crate) fn neighbour_stops(&mut self, peer: &Addr) {
        if let Phase::Synced(progress) = &mut self.phase {
            progress.reports.remove(peer);
        }
    }

    /// Ends the timer. Each turn ends with [`check`](Self::check).
    pub(crate) fn wake(&mut self) {
        self.timer.0.cancel();
    }
}

/// The end of each turn.
impl DataState {
    /// Decides whether this replica is synced, serves its clients, and is ready.
    pub(crate) fn check(
        &mut self,
        cx: &mut Context,
        replica: &mut Replication,
        around: Surroundings,
    ) {
        // Each wait that still lasts sets the timer again.
        self.timer.0.cancel();
        let is_synced = self.is_synced();
        self.disks.continue_giving_up(cx, is_synced);

        if let Phase::Synced(progress) = &mut self.phase {
            progress.check(cx, replica, &mut self.timer);
            self.unheard.narrow(cx, replica.store());
        } else {
            self.check_start(cx, replica, around);
        }

        let is_empty = self.standing(cx) == Standing::Empty;
        replica.hold_absences(&mut cx.turn(), is_empty);
    }

    /// Applies the `rule` to a starting replica.
    fn check_start(&mut self, cx: &mut Context, replica: &mut Replication, around: Surroundings) {
        let Self { phase: Phase::Starting(starting), disks, unheard, timer, .. } = self else {
            return;
        };
        starting.fetch.track(cx, replica, &mut starting.contacts);

        let store = replica.store();
        let facts = &mut Facts { store, around, disks, unheard, timer };
        let Some(origin) = starting.origin(cx, facts) else {
            return starting.check_clients(cx, facts);
        };
        starting.fetch.warn_of_unfetched(cx, store);

        if origin != Origin::Nowhere && !starting.disk.has_data() {
            let begins_store = origin == Origin::Answers;
            let silent = if begins_store { starting.contacts.silent() } else { Vec::new() };
            unheard.begin(cx, store, silent);

            // No holder of a lock may wait for the writes of a store that has ended.
            // A disk that was synced before has had this decision, which an operator has to change.
            if begins_store && !starting.disk.was_synced && disks.have_locks_outlasted_store(cx) {
                replica.write_off_ended_store(&mut cx.turn());
            }
        }
        self.finish(cx);
    }

    /// Ends the start: this replica is synced from now on, and serves its clients. It collects new
    /// reports from announcements.
    fn finish(&mut self, cx: &mut Context) {
        self.phase = Phase::Synced(Progress::default());
        self.timer.0.cancel();
        cx.report(PeerEvent::StoreWaitEnded);
        cx.report(PeerEvent::Synced);
    }

    /// Reports to the seeds for how long this peer's disk has `keys`. `is_on_disk` is set if the
    /// disk has all changes so far.
    pub(crate) fn report_disk(&mut self, cx: &mut Context, keys: KeyLife, is_on_disk: bool) {
        let entry = Entry { keys, has_had_data: self.has_had_data() };
        self.disks.report(cx, &mut self.timer, entry, is_on_disk);
    }

    /// Whether a starting replica has to log its wait now.
    pub(crate) fn is_log_due(&mut self, now: Time) -> bool {
        if self.starting().is_none() || self.timer.waits_until(now, self.next_log) {
            return false;
        }
        self.next_log = now + LOG_INTERVAL;
        self.timer.0.set_earlier(self.next_log);
        true
    }
}
