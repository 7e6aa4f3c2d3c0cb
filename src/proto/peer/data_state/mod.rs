//! Whether this replica has the data of the network (docs/design/turnover.md).
//!
//! [`DataState`] decides when a starting replica is synced, when it serves clients, and when it is
//! ready.
//!
//! A starting replica needs the writes that each member has reported, and those of one synced
//! replica. If there is none, as in a new network, the oldest members and the contacts have to
//! answer instead, and no absent member may have the data on its disk. A report ends with the run
//! of its member. Writes that only one member reports, and that do not arrive, hold up no replica
//! that has other data to rely on.

mod contacts;
mod disks;
mod reports;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::contacts::{Contacts, Doubt};
use self::disks::Disks;
use self::reports::{Overdue, Report, ReportKind, Reports, STALL, share_missing_write};
use super::connections::Dial;
use super::context::{Context, older, seniority};
use super::event::PeerEvent;
use crate::proto::base::address::Addr;
use crate::proto::base::bound::Bound;
use crate::proto::base::time::Time;
use crate::proto::base::timers::Alarm;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::kv::replica::Replication;
use crate::proto::kv::store::StoreState;
use crate::proto::machine::config::Membership;
use crate::proto::machine::event::Severity;
use crate::proto::machine::{OpenResult, Remote};
use crate::proto::membership::registry::Status;
use crate::proto::message::Refused;
use crate::proto::message::custody::ReplicaState;

/// Time for which clients wait for the reports of other replicas. It is short, because programs
/// that start several new peers write to them within a second.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which an empty peer without seeds waits to be found by its old network. It is no longer
/// than a request waits by default. A peer that has contacts and a link waits half as long.
const LOOK_TIME: Duration = Duration::from_secs(1);
/// Time for which an empty peer waits for its contacts before a network that it does not name may
/// take it in. Two more rounds of the search fit into the rest of [`LOOK_TIME`].
const CONTACTS_FIRST: Duration = Duration::from_millis(400);
/// Number of the oldest members that have to answer if no replica is synced. They are the most
/// likely to have the data.
const MEMBERS_TO_ASK: usize = 16;
/// Number of those members that are asked at a time, so that a fleet that starts does not flood
/// them.
const ASKED_AT_ONCE: usize = 4;
/// Pause before a member is asked again.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// Time for stalled writes to arrive after their member has reported again, as it does at the end
/// of a partition.
const GRACE: Duration = Duration::from_secs(2);
/// Time for which the stalled writes of the only other member count. A report also counts for this
/// long after it was last renewed. Longer silence is a partition, in which the store stays
/// available.
const PATIENCE: Duration = Duration::from_secs(60);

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

/// What a starting replica does with the requests of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Clients {
    Wait,
    /// They are served while the seeds are unreachable, and wait again after the registration.
    ServedForNow,
    Served,
}

/// The state of a replica that is not synced yet.
#[derive(Debug)]
struct Starting {
    started: Time,
    /// The start, or the registration. Time limits count from here.
    since: Time,
    clients: Clients,
    /// Whether the replica on the disk was synced in an earlier run.
    was_synced: bool,
    /// Whether a process has probed this peer. Its old network may be about to open a link.
    was_probed: bool,
    /// Whether a peer without seeds has the members already, although it is not synced.
    has_list: bool,
    contacts: Contacts,
    questions: BTreeMap<Addr, Question>,
    /// The members that have last reported that they are not synced either.
    unsynced: BTreeSet<Addr>,
    /// The members that have last reported that their disks take no writes.
    blocked: BTreeSet<Addr>,
    /// When the wait for an older neighbour began.
    waits_since: Option<Time>,
    /// The writes of runs that ended before these had arrived.
    abandoned: VersionVector,
    /// Whether only the data on the disks of absent members is awaited.
    awaits_disks: bool,
}

impl Starting {
    /// Number of the questions that have no answer, and whose members do not count as silent yet.
    fn count_open_questions(&self, cx: &Context) -> usize {
        let open = self.questions.iter().filter(|(peer, question)| match question {
            Question::Open(asked) => cx.now() < silent_from(cx, peer, *asked),
            Question::Ended(_) | Question::Absent => false,
        });
        open.count()
    }

    fn set_unsynced(&mut self, peer: Addr, is_unsynced: bool) {
        if is_unsynced {
            self.unsynced.insert(peer);
        } else {
            self.unsynced.remove(&peer);
        }
    }
}

/// Whether this replica is synced and ready, and the [reports](Report) from which that follows.
///
/// A replica is *starting* until it is *synced*: has had the data of the network. That state has
/// two outputs:
///
/// - It *serves* clients once it is synced, or once time limits have passed. The store stays
///   available in a partition. With seeds, a replica that has never been synced serves only writes.
/// - It is *ready* only while it is synced, and reported writes keep arriving. No time limit makes
///   up for missing data.
///
/// A synced replica is *behind* if writes that members have reported fail to arrive, and the fault
/// may be its own.
#[derive(Debug, Default)]
pub(super) struct DataState {
    /// None before the start of the peer, and once the replica is synced.
    starting: Option<Box<Starting>>,
    is_synced: bool,
    /// Whether the store had writes at the start.
    had_writes: bool,
    reports: Reports,
    /// Whether a synced replica lacks writes that do not arrive.
    is_behind: bool,
    pub disks: Disks,
    next_check: Alarm,
}

/// The outputs.
impl DataState {
    pub(crate) fn assert_invariants(&self) {
        debug_assert!(
            !(self.is_synced && self.starting.is_some()),
            "a synced replica still starts"
        );
        debug_assert!(self.is_synced || !self.is_behind, "only a synced replica can fall behind");
    }

    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.next_check.next()
    }

    /// Whether this replica has had the data of the network since its start.
    pub(crate) fn is_synced(&self) -> bool {
        self.is_synced
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.is_synced && !self.is_behind
    }

    /// Whether this replica has had the data of the network, in this run or an earlier one.
    pub(crate) fn was_ever_synced(&self) -> bool {
        self.is_synced || self.starting.as_ref().is_some_and(|starting| starting.was_synced)
    }

    /// Whether a peer without seeds has the member list of its network.
    pub(crate) fn has_list(&self) -> bool {
        self.is_synced || self.starting.as_ref().is_some_and(|starting| starting.has_list)
    }

    /// Whether the store had writes at the start.
    #[cfg(feature = "http")]
    pub(crate) fn had_writes(&self) -> bool {
        self.had_writes
    }

    /// Whether this replica is starting, and knows of writes that it has not got.
    #[cfg(feature = "http")]
    pub(crate) fn lacks_known_writes(&self, store: &StoreState) -> bool {
        self.starting.as_ref().is_some_and(|starting| !store.covers(&starting.abandoned))
    }

    /// Why this replica is not ready, for an operator. None if it is ready. The first cause that
    /// applies is given: missing writes, an unreached or silent contact, or answers that are due.
    pub(crate) fn lack(&self, cx: &Context) -> Option<Lack> {
        if self.is_ready() {
            return None;
        }

        // Reported writes are missing. The member of which most are missing is named first.
        let most_missing =
            self.reports.lacking().map(|(peer, report)| (report.missing, *peer)).max();
        if let Some((missing, peer)) = most_missing {
            let lacking = self.reports.lacking().map(|(other, _)| *other);
            let others = lacking.filter(|other| *other != peer).collect();
            return Some(Lack::Writes { count: missing, peer, others });
        }

        // Only a starting replica awaits answers. Any other gets here only for a moment: before the
        // peer's start, or until `check` notices that the missing writes no longer count. So there
        // is no address to name.
        let Some(starting) = &self.starting else { return Some(Lack::Answer(Vec::new())) };

        if starting.awaits_disks {
            let absent: BTreeSet<Addr> = self.absent_disks(cx).collect();
            return Some(Lack::OnDisks(absent.into_iter().collect()));
        }
        if let Some((contact, peer)) = starting.contacts.unreached(cx) {
            return Some(Lack::Unreached { contact, peer });
        }

        // A contact (see `Seedless`) may have the data and is silent. The argument `false` is
        // `skips_silent`, so silent contacts are included.
        let contacts = || starting.contacts.awaited(cx, false);
        if let Some((peer, _)) = contacts().find(|(_, doubt)| *doubt == Doubt::Silent) {
            return Some(Lack::Silent(peer));
        }

        // Answers of members or contacts are due. If none is, this peer waits for an older
        // neighbour to get synced. A question is `Absent` if its dial has found no process at the
        // member's address, so no answer is due from there.
        let asked = starting.questions.iter().filter(|(peer, question)| {
            **question != Question::Absent && cx.has_peer(peer) && !self.has_answered(peer)
        });
        let mut awaited: BTreeSet<Addr> = asked.map(|(peer, _)| *peer).collect();
        awaited.extend(contacts().map(|(peer, _)| peer));
        if awaited.is_empty() {
            awaited.extend(self.older_starting(cx, starting));
        }
        Some(Lack::Answer(awaited.into_iter().collect()))
    }

    /// Whether a member has reported which writes it has.
    fn has_answered(&self, peer: &Addr) -> bool {
        self.reports.get(peer).is_some_and(|report| report.kind > ReportKind::Unanswered)
    }

    /// Whether any member has reported which writes it has.
    fn has_any_answer(&self) -> bool {
        self.reports.iter().any(|(_, report)| report.kind > ReportKind::Unanswered)
    }

    /// The reports of the members that were synced.
    fn synced_reports(&self) -> impl Iterator<Item = &Report> {
        self.reports
            .iter()
            .map(|(_, report)| report)
            .filter(|report| report.kind == ReportKind::Synced)
    }

    /// A contact that may have the data which this replica waits for, and its reason to refuse this
    /// peer.
    pub(crate) fn refusal(&self) -> Option<(Addr, Refused)> {
        self.starting.as_ref()?.contacts.refusal()
    }

    /// Whether this peer has just started, and the answer of a contact is due.
    pub(crate) fn awaits_contacts(&self, now: Time, are_names_tried: bool) -> bool {
        let Some(starting) = &self.starting else { return false };
        let is_answer_due = starting.contacts.has_untried() || !are_names_tried;
        is_answer_due && now < starting.started + CONTACTS_FIRST
    }

    /// The writes of synced members that a starting replica fetches.
    pub(crate) fn synced_writes(&self) -> impl Iterator<Item = &VersionVector> {
        self.synced_reports().map(|report| &report.writes)
    }
}

/// The inputs.
impl DataState {
    /// Begins the wait for the data of the network, when the peer starts with `store` from its
    /// disk. Clients wait at first.
    pub(crate) fn start(&mut self, cx: &Context, store: &StoreState) {
        // A replica stores its name only once it is synced.
        let was_synced = !store.name().is_empty();
        self.had_writes = !store.context().is_empty();
        let is_new = cx.config.store.replicates && !was_synced && !self.had_writes;

        self.starting = Some(Box::new(Starting {
            started: cx.now(),
            since: cx.now(),
            clients: Clients::Wait,
            was_synced,
            was_probed: false,
            has_list: false,
            contacts: Contacts::new(cx, is_new),
            questions: BTreeMap::new(),
            unsynced: BTreeSet::new(),
            blocked: BTreeSet::new(),
            waits_since: None,
            abandoned: VersionVector::new(),
            awaits_disks: false,
        }));
    }

    /// Notes that the seeds have accepted this peer. Returns whether its clients have to wait
    /// again.
    pub(crate) fn registered(&mut self, now: Time) -> bool {
        let Some(starting) = &mut self.starting else { return false };
        if starting.clients == Clients::Served {
            return false;
        }

        starting.since = now;
        starting.clients = Clients::Wait;
        true
    }

    /// Lets a test of another part begin with a synced replica.
    #[cfg(test)]
    pub(crate) fn skip(&mut self, cx: &mut Context) {
        if let Some(starting) = self.starting.take() {
            self.finish(cx, &StoreState::new("".into()), &starting);
        }
    }

    /// Notes that a process has probed this peer.
    pub(crate) fn mark_probed(&mut self) {
        if let Some(starting) = &mut self.starting {
            starting.was_probed = true;
        }
    }

    /// Stops waiting for an answer from an address or a host name, at an operator's request.
    /// Returns whether one was awaited.
    pub(crate) fn give_up(&mut self, address: Addr) -> bool {
        self.starting.as_mut().is_some_and(|starting| starting.contacts.give_up(address))
    }

    /// Handles a dial that has ended as timed out, because `to` has closed the connection without an
    /// answer. A port forwarder does that until the peer behind it listens. So a contact gets
    /// [`LOOK_TIME`] to begin answering, and only a later failure makes it silent.
    pub(crate) fn dial_closed(&mut self, now: Time, to: Addr) {
        if let Some(starting) = &mut self.starting
            && now < starting.started + LOOK_TIME
        {
            starting.contacts.mark_opening(to);
        }
    }

    /// Handles the result of any dial.
    pub(crate) fn dial_ended(&mut self, cx: &Context, dial: Dial, result: &OpenResult) {
        let Some(starting) = &mut self.starting else { return };
        if cx.peers_decide() {
            starting.contacts.dial_ended(cx, dial, result);
        }

        if let Dial::Question { to, .. } = dial
            && let Err(error) = result
            && error.shows_absence()
        {
            starting.questions.insert(to, Question::Absent);
        }
    }

    /// Handles the state that a member has reported of its replica: synced with certain writes,
    /// absent, or still fetching. Only a starting replica needs it.
    pub(crate) fn state_reported(
        &mut self,
        cx: &Context,
        store: &StoreState,
        peer: Addr,
        state: &ReplicaState,
    ) {
        let Some(starting) = &mut self.starting else { return };
        starting.set_unsynced(peer, *state == ReplicaState::Fetching);

        // A member without a replica has answered in full, since it has no writes.
        let nothing = VersionVector::new();
        match state {
            ReplicaState::Synced(writes) => self.add(cx, store, peer, ReportKind::Synced, writes),
            ReplicaState::Absent => self.add(cx, store, peer, ReportKind::Answered, &nothing),
            ReplicaState::Fetching => self.add(cx, store, peer, ReportKind::Unanswered, &nothing),
        }
    }

    /// Notes whether the disk of a member takes no writes.
    pub(crate) fn set_blocked(&mut self, peer: Addr, is_blocked: bool) {
        let Some(starting) = &mut self.starting else { return };
        if is_blocked {
            starting.blocked.insert(peer);
        } else {
            starting.blocked.remove(&peer);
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
        let Some(starting) = &mut self.starting else { return };

        // The member is asked again some time after this, unless a report of it counts by then or
        // no process runs at its address.
        if starting.questions.get(&peer) != Some(&Question::Absent) {
            starting.questions.insert(peer, Question::Ended(cx.now()));
        }

        if let Some(writes) = answer {
            self.add(cx, store, peer, ReportKind::Answered, &writes);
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
        let Some(starting) = &mut self.starting else { return };
        starting.has_list |= has_caught_up;
        self.add(cx, store, link.addr, ReportKind::Answered, writes);
    }

    /// Adds a member's report, if this replica is starting.
    fn add(
        &mut self,
        cx: &Context,
        store: &StoreState,
        peer: Addr,
        kind: ReportKind,
        writes: &VersionVector,
    ) {
        if self.starting.is_some() {
            self.reports.add(cx, store, peer, kind, writes);
        }
    }

    /// Notes which `writes` a neighbour has announced that it has: all of them if `is_whole`, and
    /// else the changes since its `earlier` announcements.
    ///
    /// A starting replica takes a whole announcement as a [report](Report), so it has to fetch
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
        let now = cx.now();
        let store = replica.store();
        if !self.is_synced {
            if is_whole {
                self.add(cx, store, peer, ReportKind::Answered, writes);
            }
            return;
        }

        // Drop the reports of members that have left, died or restarted. Only a starting replica
        // looks elsewhere for their writes. Then count what is missing of the other reports. Recent
        // progress of any transfer (`last_part`) counts for all of them, since their writes may be
        // queued behind it.
        self.reports.take_ended(cx);
        self.reports.track(now, store, replica.last_part());

        // One report of each neighbour is watched until its writes have arrived. Only then do newly
        // announced writes start the next one. So does a context without those writes: the
        // neighbour has renumbered or forgotten them, and they will never arrive.
        let is_over = |report: &Report| {
            report.missing == 0 || (is_whole && !store.is_as_far(writes, &report.writes))
        };
        if self.reports.get(&peer).is_none_or(is_over) {
            self.reports.remove(&peer);
            if !store.covers(writes) {
                self.reports.add(cx, store, peer, ReportKind::Answered, writes);
            }
        }
        let Some(report) = self.reports.get_mut(&peer) else { return };

        // `latest` collects all that the neighbour has. If two members have a write that does not
        // arrive here, the fault is probably this peer's, and it stops being ready. That is checked
        // only for stalled writes, so `earlier` is added only then. Only a liar can make `latest`
        // too large, and it then grows no further.
        let is_stalled = now.since(report.progress) >= STALL;
        if report.latest.is_sane() {
            report.latest.merge(writes);
            if is_stalled && let Some(earlier) = earlier {
                report.latest.merge(earlier);
            }
        }

        // The neighbour's announcements arrive, but its writes do not. `check_progress` acts on
        // that.
        if is_stalled {
            let first = report.overdue.map_or(now, |overdue| overdue.first);
            report.overdue = Some(Overdue { first, last: now });
        }
    }

    /// Forgets the report of a neighbour that stops. It passes its writes to one member only, and
    /// warns if it cannot.
    pub(crate) fn neighbour_stops(&mut self, peer: &Addr) {
        if self.is_synced {
            self.reports.remove(peer);
        }
    }

    /// Decides at the end of each turn whether this replica is synced, serves its clients, and is
    /// ready.
    pub(crate) fn check(&mut self, cx: &mut Context, replica: &Replication, around: Surroundings) {
        // Each wait that still lasts sets the timer again.
        self.next_check.cancel();

        // A replica that is ready stays so while no report is overdue.
        if self.is_ready() && self.reports.iter().all(|(_, report)| report.overdue.is_none()) {
            return;
        }

        let ended = self.reports.take_ended(cx);
        self.reports.track(cx.now(), replica.store(), replica.last_part());
        match self.starting.take() {
            Some(starting) => self.check_start(cx, replica.store(), around, starting, ended),
            None => self.check_progress(cx, replica.store()),
        }
    }

    /// Ends the timer. Each turn ends with [`check`](Self::check).
    pub(crate) fn wake(&mut self) {
        self.next_check.cancel();
    }

    /// Whether a time is still to come. The state is then checked again at that time.
    fn waits_until(&mut self, now: Time, end: Time) -> bool {
        if now < end {
            self.next_check.set_earlier(end);
        }
        now < end
    }
}

/// A synced replica.
impl DataState {
    /// Decides whether this synced replica is [behind](DataState). It is not ready then.
    fn check_progress(&mut self, cx: &mut Context, store: &StoreState) {
        let now = cx.now();
        let overdue: Vec<(Addr, Overdue)> = self
            .reports
            .lacking()
            .filter_map(|(peer, report)| Some((*peer, report.overdue?)))
            .collect();

        // A report is overdue if its member goes on announcing writes although the reported ones
        // have stopped arriving. `first` and `last` are the times of the first and last such
        // announcement.
        let mut stalled = Vec::new();
        let mut stalled_since = now;
        for (peer, Overdue { first, last }) in overdue {
            // A partition may have ended at `first`, so the writes get a moment to arrive. A long
            // silence after `last` is a new partition, in which the store has to stay available.
            if !self.waits_until(now, first + GRACE) && self.waits_until(now, last + PATIENCE) {
                stalled.push(peer);
                stalled_since = stalled_since.min(first);
            }
        }

        // A replica that stops takes no more writes, so their absence is no fault.
        if stalled.is_empty() || cx.own.is_stopping() {
            self.is_behind = false;
            return;
        }

        // A write that two members have has crossed a link, so the fault is probably here. Members
        // that report delays of their own data are no such evidence. One that only reports a slow
        // disk can still send, and counts.
        let healthy = stalled.iter().filter(|peer| !cx.slow_members.of(now, peer).is_late());
        let of_healthy: Vec<&Report> = healthy.filter_map(|peer| self.reports.get(peer)).collect();
        if share_missing_write(cx, store, &of_healthy) {
            self.is_behind = true;
        } else if self.waits_until(now, stalled_since + PATIENCE) {
            // The fault may be the other member's. But in a network of two no third member can show
            // whose it is, so this peer takes it for its own at first.
            self.is_behind = cx.members.size() <= 2;
        } else {
            // Writes that do not arrive from one member must not keep this peer unready for ever.
            self.is_behind = false;
            warn_of_lack(cx);
        }

        if self.is_behind {
            warn_of_lack(cx);
        }
    }
}

/// A starting replica.
impl DataState {
    /// Decides whether this starting replica is [synced](DataState) now. If not, decides whether it
    /// begins to serve clients without all the data.
    ///
    /// The caller has taken `starting` out of `self`. It is put back unless the replica is synced.
    /// `ended` are the reports of members that have just left, died or restarted.
    fn check_start(
        &mut self,
        cx: &mut Context,
        store: &StoreState,
        around: Surroundings,
        mut starting: Box<Starting>,
        ended: Vec<(Addr, Report)>,
    ) {
        for (peer, report) in ended {
            self.report_ended(cx, store, &mut starting, peer, &report);
        }

        // A contact that has reported its writes is no longer awaited.
        for (peer, report) in self.reports.iter() {
            if report.kind > ReportKind::Unanswered {
                starting.contacts.dismiss(peer);
            }
        }

        if self.has_data(cx, store, &mut starting, around) {
            self.finish(cx, store, &starting);
            return;
        }

        // The store has to stay available in a partition, so the wait of the clients has time
        // limits.
        if starting.clients == Clients::Wait && !self.holds_clients(cx, &starting, around) {
            if self.reports.lacking().next().is_some() {
                cx.turn().timed_out("data of other replicas");
                warn_of_lack(cx);
            }
            // Before its registration this peer could not learn which members have data. So clients
            // that are served now wait again after it.
            starting.clients =
                if cx.own.is_registered() { Clients::Served } else { Clients::ServedForNow };
            cx.report(PeerEvent::StoreWaitEnded);
        }

        self.starting = Some(starting);
    }

    /// Looks elsewhere for the writes that `peer` has reported, because it has left, died or
    /// restarted. This starting replica no longer waits for that `report`.
    fn report_ended(
        &mut self,
        cx: &Context,
        store: &StoreState,
        starting: &mut Starting,
        peer: Addr,
        report: &Report,
    ) {
        let status = cx.members.get(&peer).map(|record| record.status);
        let has_left = status == Some(Status::Left);
        let is_lacking = !store.covers(&report.writes);

        // A member that stops hands its data to another one, whose earlier answer does not show
        // that. So all are asked again if this member's writes are missing here, or if it has left
        // and its report may not have had all the data.
        if is_lacking || (has_left && report.kind != ReportKind::Synced) {
            self.reports.outdate();
        }

        // A member that has crashed has handed nothing over. Its writes are remembered, for a
        // warning if they never arrive.
        if is_lacking && !has_left {
            starting.abandoned.merge(&report.writes);

            // Without seeds, silence is enough for a death. So the member may still run and have
            // the data, and a new replica waits for an answer from its address. That is needless if
            // it is listed as running again, because it is then asked like any other member.
            let runs_again = status == Some(Status::Alive) && cx.has_seen(&peer);
            if !runs_again && cx.peers_decide() {
                starting.contacts.await_lost(peer);
            }
        }
    }

    /// Whether this starting replica has the data of the network now. Asks other members if it has
    /// to.
    ///
    /// It needs the writes of one [synced](DataState) replica, or else answers from all members
    /// that may have some. And it needs the writes that any other member has reported.
    fn has_data(
        &mut self,
        cx: &mut Context,
        store: &StoreState,
        starting: &mut Starting,
        around: Surroundings,
    ) -> bool {
        starting.awaits_disks = false;

        let replicates = cx.config.store.replicates;
        match cx.config.membership {
            // A member of a fixed list may never start, and is never declared dead. So a wait for
            // it might never end.
            Membership::Fixed(_) => return true,
            // A peer without a replica needs no data. Without seeds it still needs the list of
            // members.
            Membership::Voted if !replicates => return true,
            Membership::Open(_) if !replicates && starting.has_list => return true,
            // The seeds have not sent the members yet.
            Membership::Voted if !around.knows_others => return false,
            Membership::Voted | Membership::Open(_) => {}
        }

        // Wait for the neighbours first. Without seeds they name the network that this peer joins,
        // and their reports may make questions to other members needless.
        if self.awaits_founding(cx) || self.awaits_first_links(cx, starting) {
            return false;
        }

        // No member is asked while the writes of a synced replica are still arriving.
        let has_synced_data = self.has_data_of_synced(cx, starting);
        if !has_synced_data
            && (self.fetches_from_synced(cx.now()) || !self.have_all_answered(cx, starting, around))
        {
            return false;
        }

        // Empty replicas must not be synced by each other while the data is on another disk.
        let has_own_data = starting.was_synced && self.had_writes;
        starting.awaits_disks =
            !has_synced_data && !has_own_data && self.absent_disks(cx).next().is_some();

        !starting.awaits_disks && !self.awaits_reported_writes(cx, store, starting, has_synced_data)
    }

    /// The members that have the data on their disks, and have not answered. One may occur several
    /// times.
    fn absent_disks<'a>(&'a self, cx: &'a Context) -> impl Iterator<Item = Addr> + 'a {
        self.disks.others(cx).filter(|peer| !self.has_answered(peer))
    }

    /// Whether this replica has all writes that a synced member has reported, and may rely on that
    /// member.
    fn has_data_of_synced(&self, cx: &Context, starting: &Starting) -> bool {
        if !self.synced_reports().any(|report| report.missing == 0) {
            return false;
        }

        // A contact that runs and was not joined may have the data. A member that has started after
        // this peer knows no more about that contact, so there has to be an older member.
        !starting.contacts.is_one_running(cx) || older(&cx.members, &cx.me(), 1) > 0
    }

    /// Whether writes of a synced member are missing, and are not stalled yet.
    fn fetches_from_synced(&mut self, now: Time) -> bool {
        let lacking = self.synced_reports().filter(|report| report.missing > 0);
        let progress = lacking.map(|report| report.progress).max();
        progress.is_some_and(|progress| self.waits_until(now, progress + STALL))
    }

    /// Whether this starting replica still waits for writes that members have reported.
    /// `has_synced_data` is set if it has all writes of a synced member.
    fn awaits_reported_writes(
        &mut self,
        cx: &Context,
        store: &StoreState,
        starting: &Starting,
        has_synced_data: bool,
    ) -> bool {
        let awaited = self.awaited_reports(cx, starting, has_synced_data);
        let Some(progress) = awaited.iter().map(|report| report.progress).max() else {
            return false;
        };

        // No time limit ends the wait of a replica that has no other data to rely on. Nor does one
        // if two members have the same missing write, because the fault is then probably here.
        let has_other_data = has_synced_data || starting.was_synced;
        if !has_other_data || share_missing_write(cx, store, &awaited) {
            return true;
        }

        // This replica does without writes that only one member has, once they stop arriving. In a
        // network of two it waits longer, since no third member can show whose fault that is.
        let limit = if cx.members.size() <= 2 { PATIENCE } else { STALL };
        self.waits_until(cx.now(), progress + limit)
    }

    /// The members' reports of writes that are missing here, and for which this starting replica
    /// waits. `has_synced_data` is set if it has all writes of a member with the network's data.
    fn awaited_reports(
        &self,
        cx: &Context,
        starting: &Starting,
        has_synced_data: bool,
    ) -> Vec<&Report> {
        // A replica that has the data of another one does not wait for a slow member.
        let lacking =
            self.reports.lacking().filter(|(peer, _)| !(has_synced_data && cx.is_slow(peer)));

        // A blocked member (`Neighbour::is_blocked`) may be unable to pass writes on. So the
        // reports of working members come first. If this peer's own disk is blocked too, the writes
        // may be missing because of that, and all reports count alike.
        let is_blocked = |peer: &Addr| starting.blocked.contains(peer) && !cx.is_blocked;
        let of_working = lacking.clone().filter(|(peer, _)| !is_blocked(peer));
        let mut awaited: Vec<&Report> = of_working.map(|(_, report)| report).collect();

        // If only blocked members have missing writes, those may still arrive, so the report with
        // the most recent progress is awaited. It has to be only one. If two reports share a
        // missing write, the caller concludes that this peer fails to receive, as two senders
        // hardly both fail. It then waits without a time limit. But here both senders may well
        // fail.
        if awaited.is_empty() {
            awaited.extend(lacking.map(|(_, report)| report).max_by_key(|report| report.progress));
        }
        awaited
    }

    /// Whether this peer without seeds belongs to no network yet, although a neighbour is synced.
    /// That neighbour names its network with its list of members. No time limit ends this wait,
    /// because this peer would found a second network.
    fn awaits_founding(&self, cx: &Context) -> bool {
        let has_network = cx.lineage.foundings().next().is_some();
        if !cx.peers_decide() || has_network {
            return false;
        }

        cx.neighbours.keys().any(|peer| {
            self.reports.get(peer).is_some_and(|report| report.kind == ReportKind::Synced)
        })
    }

    /// Whether the first links are still being opened, or their reports are due. They make
    /// questions needless.
    fn awaits_first_links(&mut self, cx: &Context, starting: &Starting) -> bool {
        let is_due = cx.connections.dialled_links() > 0
            || self.lacks_report_of_neighbour(cx)
            || self.lacks_list_of_synced(cx, starting);
        is_due && self.waits_until(cx.now(), answers_due(cx, starting))
    }

    /// Whether a neighbour has not sent its report yet.
    fn lacks_report_of_neighbour(&self, cx: &Context) -> bool {
        cx.neighbours.keys().any(|peer| self.reports.get(peer).is_none())
    }

    /// Whether a member without seeds has reported that it is synced, but no such member has sent
    /// its list of members yet.
    fn lacks_list_of_synced(&self, cx: &Context, starting: &Starting) -> bool {
        cx.peers_decide() && !starting.has_list && self.synced_reports().next().is_some()
    }

    /// Asks all peers that may have data which writes they have: the oldest members, and without
    /// seeds the [contacts](super::membership::seedless::Seedless) that this peer's settings name.
    /// It is called while this replica has not got the network's data from a synced one, as in a
    /// new network. Returns whether no further answer is awaited.
    fn have_all_answered(
        &mut self,
        cx: &mut Context,
        starting: &mut Starting,
        around: Surroundings,
    ) -> bool {
        // Older members ask first. If a whole fleet asked, the oldest would be too busy to get
        // synced.
        if self.waits_for_older(cx, starting) {
            return false;
        }

        // After a power cut some machines may stay away. A replica that was synced before has all
        // that it had then on its disk, so it does not wait for them once one member has answered.
        let skips_silent = starting.was_synced && self.has_any_answer();

        // Without seeds, there may be peers with data that are not known yet. `knows_others` is set
        // once the host names of the contacts were tried, even if none has led to a peer. And a
        // peer with an empty store waits a moment for a former network to dial it.
        let have_members_answered = self.ask_oldest(cx, starting, skips_silent);
        let are_all_tried = have_members_answered
            && around.knows_others
            && !self.waits_to_be_found(cx, starting, around);

        let awaited: Vec<(Addr, Doubt)> = starting.contacts.awaited(cx, skips_silent).collect();
        if awaited.is_empty() {
            return are_all_tried;
        }

        // The contacts that are still awaited are dialled again and again.
        let next_call = starting.contacts.call(cx, &awaited);
        self.next_check.set_earlier(next_call);

        // If only silent contacts remain after the time limit, this peer's list of members counts
        // as complete. So work that needs only that list can go on, such as the fetch of the
        // members' tags. The replica still waits, because those contacts may have the data.
        let are_all_silent = awaited.iter().all(|(_, doubt)| *doubt == Doubt::Silent);
        if are_all_tried
            && are_all_silent
            && !self.waits_until(cx.now(), starting.contacts.patience())
        {
            starting.has_list = true;
        }
        false
    }

    /// Whether this peer still leaves the questions to older members. If a whole fleet asked, the
    /// oldest members would be too busy to get synced. But any number of them may never get synced,
    /// so ever more members ask.
    fn waits_for_older(&mut self, cx: &Context, starting: &mut Starting) -> bool {
        // This peer waits for an older neighbour that is not synced yet. A young peer also waits
        // for its first older neighbour.
        let awaits_link = cx.oldest_neighbour().is_none() && !is_among_oldest(cx, MEMBERS_TO_ASK);
        if !awaits_link && self.older_starting(cx, starting).next().is_none() {
            return false;
        }

        // The number of members that ask grows with each second of the wait.
        let since = *starting.waits_since.get_or_insert(cx.now());
        let seconds = cx.now().since(since).as_secs();
        if is_among_oldest(cx, askers_after(seconds)) {
            return false;
        }
        self.waits_until(cx.now(), since + Duration::from_secs(seconds + 1))
    }

    /// The older neighbours that are not synced either, or have not reported their state yet.
    fn older_starting<'a>(
        &'a self,
        cx: &'a Context,
        starting: &'a Starting,
    ) -> impl Iterator<Item = Addr> + 'a {
        let mine = seniority(&cx.members, &cx.me());
        let older = cx.neighbours.keys().filter(move |peer| seniority(&cx.members, peer) < mine);
        older
            .filter(move |peer| {
                self.reports.get(peer).is_none() || starting.unsynced.contains(peer)
            })
            .copied()
    }

    /// Asks the oldest members which writes they have, so that this starting replica can fetch
    /// them. They are the most likely to have the data. Returns whether all of them have answered
    /// or do not run. With `skips_silent`, silent members are not waited for either.
    fn ask_oldest(
        &mut self,
        cx: &mut Context,
        starting: &mut Starting,
        skips_silent: bool,
    ) -> bool {
        // Only a few questions are open at a time, so that a fleet that starts does not flood those
        // members. A question to a silent member does not count.
        let now = cx.now();
        let mut open = starting.count_open_questions(cx);

        let mut have_all_answered = true;
        for peer in oldest_members(cx) {
            if self.has_answered(&peer) {
                continue;
            }

            let question = starting.questions.get(&peer).copied();
            let is_silent = match question {
                Some(Question::Absent) => continue,
                Some(Question::Open(asked)) => {
                    !self.waits_until(now, silent_from(cx, &peer, asked))
                }
                Some(Question::Ended(_)) => true,
                None => false,
            };
            have_all_answered &= is_silent && skips_silent;

            // A member is asked if it never was, and again after a pause if its question has ended
            // without a report that counts.
            let is_due = match question {
                None => true,
                Some(Question::Ended(at)) => !self.waits_until(now, at + ASK_AGAIN),
                Some(Question::Open(_) | Question::Absent) => false,
            };
            if is_due && !Bound::Asked.is_reached(open, ASKED_AT_ONCE) {
                starting.questions.insert(peer, Question::Open(now));
                self.next_check.set_earlier(silent_from(cx, &peer, now));
                open += 1;
                // Another part sends the question.
                cx.report(PeerEvent::ReplicaChosen(peer));
            }
        }
        have_all_answered
    }

    /// Whether this peer, which has no seeds and has started with an empty store, still waits to be
    /// dialled by its old network. It may have lost its disk, and with it the addresses of all
    /// members. Without this wait it would found a new network, and serve an empty store.
    fn waits_to_be_found(
        &mut self,
        cx: &Context,
        starting: &Starting,
        around: Surroundings,
    ) -> bool {
        if !cx.peers_decide() || self.had_writes {
            return false;
        }

        // A link does not end the wait, because the neighbour may be just as empty.
        let is_linked = !cx.neighbours.is_empty();
        let time = if starting.contacts.may_be_opening() {
            // The wait usually ends sooner, with the first dial of that contact after `LOOK_TIME`.
            LOOK_TIME * 2
        } else if is_linked && around.has_contacts {
            // This peer has contacts and a link, as when a program starts several new peers
            // together. Such a program writes to them within a second.
            LOOK_TIME / 2
        } else if !is_linked && starting.was_probed {
            // The process that has probed this peer may be about to open a link.
            LOOK_TIME * 2
        } else {
            LOOK_TIME
        };
        self.waits_until(cx.now(), starting.started + time)
    }

    /// Whether the clients of a replica that lacks the network's data still have to wait. Mostly a
    /// time limit ends that wait, because the store has to stay available in a partition.
    fn holds_clients(&mut self, cx: &Context, starting: &Starting, around: Surroundings) -> bool {
        // The data on this disk may be that of another network.
        if cx.config.network.needs_descent() {
            return true;
        }

        // The last time at which missing writes have arrived. None if no reported write is missing.
        let progress = self.reports.lacking().map(|(_, report)| report.progress).max();

        // Without seeds, an empty replica may be that of a member which has lost its disk. It would
        // report keys as absent that the other replicas have. So it first gives its former network
        // time to dial it. While another peer runs, it then holds its clients until it has fetched
        // the reported writes. That has no time limit, since it has nothing else to serve.
        if cx.peers_decide() && !self.had_writes {
            if self.waits_to_be_found(cx, starting, around) {
                return true;
            }
            let has_fetched = progress.is_none() && self.has_any_answer();
            if !has_fetched && cx.own.is_registered() && knows_running_peer(cx, starting) {
                return true;
            }
        }

        // Clients wait while missing writes keep arriving, or the seeds' list of members is due.
        // Otherwise they wait only for the first reports.
        let is_list_due = cx.seeds_decide() && cx.own.is_registered() && !around.knows_others;
        let end = match progress {
            Some(progress) => progress + STALL,
            None if is_list_due => starting.since + STALL,
            None => answers_due(cx, starting),
        };
        self.waits_until(cx.now(), end)
    }

    /// Ends the start: this replica is synced from now on, and serves its clients.
    fn finish(&mut self, cx: &mut Context, store: &StoreState, starting: &Starting) {
        self.warn_of_unfetched(cx, store, starting);

        // The reports of the start are dropped. A synced replica collects new ones from
        // announcements.
        let disks = std::mem::take(&mut self.disks);
        *self = Self { is_synced: true, had_writes: self.had_writes, disks, ..Self::default() };
        cx.report(PeerEvent::StoreWaitEnded);
        cx.report(PeerEvent::Synced);
    }

    /// Warns if this replica gets synced without some reported writes. Their member is gone, or
    /// they have stalled.
    fn warn_of_unfetched(&self, cx: &mut Context, store: &StoreState, starting: &Starting) {
        let mut unfetched = starting.abandoned.clone();
        for (_, report) in self.reports.lacking() {
            unfetched.merge(&report.writes);
        }
        let count = store.count_missing(&unfetched);
        if count == 0 {
            return;
        }

        let advice = match self.reports.lacking().next() {
            Some((peer, _)) => {
                format!("only {peer} has reported them, and they do not arrive; see its log")
            }
            None => {
                "the members that had them are gone; start one of them again to get them".to_owned()
            }
        };
        let keys = vec![("count", count.to_string()), ("advice", advice)];
        cx.turn().note(Severity::Warn, "writes not fetched", keys);
    }
}

/// Whether fewer than `count` members have joined before this peer.
fn is_among_oldest(cx: &Context, count: usize) -> bool {
    older(&cx.members, &cx.me(), count) < count
}

/// The [`MEMBERS_TO_ASK`] oldest other members that have been seen to run.
fn oldest_members(cx: &Context) -> Vec<Addr> {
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

/// Whether another peer is known to run: a neighbour, a member that has started, or a contact that
/// has answered.
fn knows_running_peer(cx: &Context, starting: &Starting) -> bool {
    !cx.neighbours.is_empty()
        || cx.members.members().any(|(peer, record)| *peer != cx.me() && record.incarnation > 0)
        || starting.contacts.is_one_running(cx)
}

/// Number of the oldest members that ask for themselves after this many seconds without a synced
/// neighbour: 2 at once, 3 after 2 s, 27 after 10 s, and 902 after a minute. A fleet on busy
/// machines gets synced before most of it asks.
fn askers_after(seconds: u64) -> usize {
    usize::try_from(2 + seconds.saturating_pow(2) / 4).unwrap_or(usize::MAX)
}

/// The time by which the members that run have reported. Each report needs a handshake first.
fn answers_due(cx: &Context, starting: &Starting) -> Time {
    let farthest = cx.neighbours.keys().map(|peer| cx.limits.allowance(peer)).max();
    starting.since + ANSWER_TIMEOUT + 2 * farthest.unwrap_or_else(|| cx.limits.least_allowance())
}

/// Warns that writes of other replicas do not arrive.
fn warn_of_lack(cx: &mut Context) {
    let advice = "other replicas hold writes that do not arrive; see their logs".to_owned();
    cx.warn_once("store is behind", vec![("advice", advice)]);
}
