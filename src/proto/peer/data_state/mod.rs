//! Whether this replica has the data of the network (docs/design/turnover.md).
//!
//! A replica is *starting* until it is *synced*. That state has two outputs:
//!
//! - It *serves* clients once it is synced, or once time limits have passed. The store stays available in a partition.
//! - It is *ready* only while it is synced, and reported writes keep arriving. No time limit makes up for missing data.
//!
//! A starting replica needs the writes that each member has reported, and those of one synced replica. If there is
//! none, as in a new network, the oldest members and the contacts have to answer instead. A report ends with the run
//! of its member. Writes that only one member reports, and that do not arrive, hold up no replica that has other data
//! to rely on.

mod contacts;
mod reports;

use std::time::Duration;

use self::contacts::{Contacts, Doubt};
use self::reports::{Report, ReportKind, Reports, STALL, share_missing_write};
use super::connections::Dial;
use super::context::{Context, older, seniority};
use super::event::PeerEvent;
use super::overlay::neighbours::Neighbour;
use crate::proto::base::address::Addr;
use crate::proto::base::bound::Bound;
use crate::proto::base::protocol_version::{Ability, ProtocolVersion};
use crate::proto::base::sorted::{SortedMap, SortedSet};
use crate::proto::base::time::Time;
use crate::proto::base::timers::Alarm;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::kv::replica::Replication;
use crate::proto::kv::store::StoreState;
use crate::proto::machine::config::Membership;
use crate::proto::machine::event::Severity;
use crate::proto::machine::{OpenResult, Remote};
use crate::proto::membership::registry::{Record, Status};
use crate::proto::message::Refused;
use crate::proto::message::custody::ReplicaState;

/// Time for which clients wait for the reports of other replicas. It is short, because programs that start several
/// new peers write to them within a second.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which an empty peer without seeds waits to be found by its old network. It is no longer than a request
/// waits by default. A peer that is linked with one of its contacts waits half as long.
const LOOK_TIME: Duration = Duration::from_secs(1);
/// Time for which an empty peer waits for its contacts before a network that it does not name may take it in. Two more
/// rounds of the search fit into the rest of [`LOOK_TIME`].
const CONTACTS_FIRST: Duration = Duration::from_millis(400);
/// Number of the oldest members that have to answer if no replica is synced. They are the most likely to have the data.
const MEMBERS_TO_ASK: usize = 16;
/// Number of those members that are asked at a time, so that a fleet that starts does not flood them.
const ASKED_AT_ONCE: usize = 4;
/// Pause before a member is asked again.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// Time for stalled writes to arrive after their member has reported again, as it does at the end of a partition.
const GRACE: Duration = Duration::from_secs(2);
/// Time for which the stalled writes of the only other member count. A report also counts for this long after it was
/// last renewed. Longer silence is a partition, in which the store stays available.
const PATIENCE: Duration = Duration::from_secs(60);

/// Why a replica is not ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Lack {
    /// It lacks this many writes of a member, and some of these further members.
    Writes(u64, Addr, Vec<Addr>),
    /// This address may have the data, and is silent.
    Silent(Addr),
    /// No synced replica has answered. It waits for these addresses.
    Answer(Vec<Addr>),
}

/// What the other parts know about the members, as far as a starting replica needs it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Surroundings {
    /// Whether the seeds have sent the members. Without seeds: whether the host names of contacts were tried.
    pub knows_others: bool,
    /// Whether this peer has no seeds, and names other peers.
    pub has_contacts: bool,
}

/// A question about the writes of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Question {
    Open(Time),
    Failed(Time),
    /// No process runs at the member's address, so it has no data to wait for.
    Absent,
}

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
    questions: SortedMap<Addr, Question>,
    /// The members that have last reported that they are not synced either.
    unsynced: SortedSet<Addr>,
    /// The members that have last reported that their disks take no writes.
    blocked: SortedSet<Addr>,
    /// When the wait for an older neighbour began.
    waits_since: Option<Time>,
    /// The writes of runs that ended before these had arrived.
    abandoned: VersionVector,
}

impl Starting {
    fn set_unsynced(&mut self, peer: Addr, is_unsynced: bool) {
        if is_unsynced {
            self.unsynced.insert(peer);
        } else {
            self.unsynced.remove(&peer);
        }
    }
}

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
    next_check: Alarm,
}

/// The outputs.
impl DataState {
    pub fn assert_invariants(&self) {
        debug_assert!(
            !(self.is_synced && self.starting.is_some()),
            "a synced replica still starts"
        );
        debug_assert!(self.is_synced || !self.is_behind, "only a synced replica can fall behind");
    }

    pub fn wake_at(&self) -> Option<Time> {
        self.next_check.next()
    }

    /// Whether this replica has had the data of the network since its start.
    pub fn is_synced(&self) -> bool {
        self.is_synced
    }

    pub fn is_ready(&self) -> bool {
        self.is_synced && !self.is_behind
    }

    /// Whether this replica has had the data of the network, in this run or an earlier one.
    #[cfg(feature = "http")]
    pub fn was_ever_synced(&self) -> bool {
        self.is_synced || self.starting.as_ref().is_some_and(|starting| starting.was_synced)
    }

    /// Whether a peer without seeds has the member list of its network.
    pub fn has_list(&self) -> bool {
        self.is_synced || self.starting.as_ref().is_some_and(|starting| starting.has_list)
    }

    /// Whether the store had writes at the start.
    #[cfg(feature = "http")]
    pub fn had_writes(&self) -> bool {
        self.had_writes
    }

    /// Whether this replica is starting, and knows of writes that it has not got.
    #[cfg(feature = "http")]
    pub fn lacks_known_writes(&self, store: &StoreState) -> bool {
        self.starting.as_ref().is_some_and(|starting| !store.covers(&starting.abandoned))
    }

    /// Why this replica is not ready. None if it is.
    pub fn lack(&self, cx: &Context) -> Option<Lack> {
        if self.is_ready() {
            return None;
        }
        if let Some((missing, peer)) =
            self.reports.lacking().map(|(peer, report)| (report.missing, *peer)).max()
        {
            let others = self.reports.lacking().map(|(other, _)| *other);
            return Some(Lack::Writes(
                missing,
                peer,
                others.filter(|other| *other != peer).collect(),
            ));
        }
        let Some(starting) = &self.starting else { return Some(Lack::Answer(Vec::new())) };
        let contacts = || starting.contacts.awaited(cx, false);
        if let Some((peer, _)) = contacts().find(|(_, doubt)| *doubt == Doubt::Silent) {
            return Some(Lack::Silent(peer));
        }
        let asked = starting.questions.iter().filter(|(peer, question)| {
            **question != Question::Absent && cx.has_peer(peer) && !self.has_answered(peer)
        });
        let mut awaited: SortedSet<Addr> = asked.map(|(peer, _)| *peer).collect();
        awaited.extend(contacts().map(|(peer, _)| peer));
        if awaited.is_empty() {
            awaited.extend(self.older_starting(cx, starting));
        }
        Some(Lack::Answer(awaited.into_iter().collect()))
    }

    fn has_answered(&self, peer: &Addr) -> bool {
        self.reports.get(peer).is_some_and(|report| report.kind > ReportKind::Unanswered)
    }

    /// A contact that may have the data which this replica waits for, and its reason to refuse this peer.
    pub fn refusal(&self) -> Option<(Addr, Refused)> {
        self.starting.as_ref()?.contacts.refusal()
    }

    /// Whether this peer has just started, and the answer of a contact is due.
    pub fn awaits_contacts(&self, now: Time, are_names_tried: bool) -> bool {
        self.starting.as_ref().is_some_and(|starting| {
            (starting.contacts.has_untried() || !are_names_tried)
                && now < starting.started + CONTACTS_FIRST
        })
    }

    /// The writes of synced members that a starting replica fetches.
    pub fn synced_writes(&self) -> impl Iterator<Item = &VersionVector> {
        let synced = self.reports.iter().filter(|(_, report)| report.kind == ReportKind::Synced);
        synced.map(|(_, report)| &report.writes)
    }
}

/// The inputs.
impl DataState {
    /// Begins with the store from the disk. Only a replica that was synced has its name there.
    pub fn start(&mut self, cx: &Context, store: &StoreState) {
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
            questions: SortedMap::new(),
            unsynced: SortedSet::new(),
            blocked: SortedSet::new(),
            waits_since: None,
            abandoned: VersionVector::new(),
        }));
    }

    /// Notes that the seeds have accepted this peer. Returns whether its clients have to wait again.
    pub fn registered(&mut self, now: Time) -> bool {
        let Some(starting) =
            self.starting.as_mut().filter(|starting| starting.clients != Clients::Served)
        else {
            return false;
        };
        (starting.since, starting.clients) = (now, Clients::Wait);
        true
    }

    /// Lets a test of another part begin with a synced replica.
    #[cfg(test)]
    pub fn skip(&mut self, cx: &mut Context) {
        if let Some(starting) = self.starting.take() {
            self.finish(cx, &StoreState::new("".into()), &starting);
        }
    }

    pub fn mark_probed(&mut self) {
        if let Some(starting) = &mut self.starting {
            starting.was_probed = true;
        }
    }

    /// Stops waiting for a word from an address. Returns whether one was awaited.
    pub fn dismiss(&mut self, peer: &Addr) -> bool {
        self.starting.as_mut().is_some_and(|starting| starting.contacts.dismiss(peer))
    }

    /// Handles the result of any dial.
    pub fn dial_ended(&mut self, cx: &Context, dial: Dial, result: &OpenResult) {
        let Some(starting) = &mut self.starting else { return };
        if cx.peers_decide() {
            starting.contacts.dial_ended(cx, dial, result);
        }
        if let (Dial::Question { to, .. }, Err(error)) = (dial, result)
            && error.shows_absence()
        {
            starting.questions.insert(to, Question::Absent);
        }
    }

    /// Handles the state that a member has reported.
    pub fn state_reported(
        &mut self,
        cx: &Context,
        store: &StoreState,
        peer: Addr,
        state: &ReplicaState,
    ) {
        let Some(starting) = &mut self.starting else { return };
        starting.set_unsynced(peer, *state == ReplicaState::Fetching);
        let nothing = VersionVector::new();
        match state {
            ReplicaState::Synced(writes) => self.add(cx, store, peer, ReportKind::Synced, writes),
            ReplicaState::Absent => self.add(cx, store, peer, ReportKind::Answered, &nothing),
            ReplicaState::Fetching => self.add(cx, store, peer, ReportKind::Unanswered, &nothing),
        }
    }

    /// Notes whether the disk of a member takes no writes.
    pub fn set_blocked(&mut self, peer: Addr, is_blocked: bool) {
        match &mut self.starting {
            Some(starting) if is_blocked => _ = starting.blocked.insert(peer),
            Some(starting) => _ = starting.blocked.remove(&peer),
            None => {}
        }
    }

    /// Handles the answer of a member that was asked for its writes, over a connection of this version. None if there
    /// was no answer.
    pub fn answered(
        &mut self,
        cx: &Context,
        store: &StoreState,
        peer: Addr,
        answer: Option<(VersionVector, ProtocolVersion)>,
    ) {
        let Some(starting) = &mut self.starting else { return };
        if starting.questions.get(&peer) != Some(&Question::Absent) {
            // It is asked again if the answer gives no report, or once that has ended.
            starting.questions.insert(peer, Question::Failed(cx.now()));
        }
        if let Some((writes, version)) = answer {
            // Before version 12 a member reports no state. Without seeds it says that with its list.
            let is_synced = !version.has(Ability::ReportsState) && cx.seeds_decide();
            self.add(
                cx,
                store,
                peer,
                if is_synced { ReportKind::Synced } else { ReportKind::Answered },
                &writes,
            );
        }
    }

    /// Handles the writes that a neighbour without seeds has sent with its list of members.
    pub fn list_received(
        &mut self,
        cx: &Context,
        store: &StoreState,
        link: Remote,
        writes: &VersionVector,
        has_caught_up: bool,
    ) {
        let Some(starting) = &mut self.starting else { return };
        starting.has_list |= has_caught_up;
        // From version 12 on, a member reports its state.
        let is_state = !cx.connections.has(link.conn, Ability::ReportsState);
        if is_state {
            starting.set_unsynced(link.addr, !has_caught_up);
        }
        let is_synced = is_state && has_caught_up;
        self.add(
            cx,
            store,
            link.addr,
            if is_synced { ReportKind::Synced } else { ReportKind::Answered },
            writes,
        );
    }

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

    /// Handles writes that a neighbour has announced: its whole context, or the entries that have changed since the
    /// `earlier` one.
    pub fn announced(
        &mut self,
        cx: &Context,
        replica: &Replication,
        peer: Addr,
        writes: &VersionVector,
        is_whole: bool,
        earlier: Option<&VersionVector>,
    ) {
        let (now, store) = (cx.now(), replica.store());
        if !self.is_synced {
            if is_whole {
                self.add(cx, store, peer, ReportKind::Answered, writes);
            }
            return;
        }
        self.reports.take_ended(cx);
        self.reports.track(now, store, replica.last_part());
        if self.reports.get(&peer).is_none_or(|report| report.missing == 0) {
            self.reports.remove(&peer);
            if !store.covers(writes) {
                self.reports.add(cx, store, peer, ReportKind::Answered, writes);
            }
        }
        let Some(report) = self.reports.get_mut(&peer) else { return };
        let is_stalled = now.since(report.progress) >= STALL;
        // Only a liar names more than a context can hold.
        if report.latest.is_sane() {
            report.latest.merge(writes);
            if is_stalled && let Some(earlier) = earlier {
                report.latest.merge(earlier);
            }
        }
        if is_stalled {
            let first = report.overdue.map_or(now, |(first, _)| first);
            report.overdue = Some((first, now));
        }
    }

    /// Forgets the report of a neighbour that stops. It passes its writes to one member only, and warns if it cannot.
    pub fn neighbour_stops(&mut self, peer: &Addr) {
        if self.is_synced {
            self.reports.remove(peer);
        }
    }

    /// Ends a turn.
    pub fn check(&mut self, cx: &mut Context, replica: &Replication, around: Surroundings) {
        let is_overdue = || self.reports.iter().any(|(_, report)| report.overdue.is_some());
        if self.is_synced && !self.is_behind && !is_overdue() {
            return self.next_check.cancel();
        }
        self.next_check.cancel();
        let ended = self.reports.take_ended(cx);
        self.reports.track(cx.now(), replica.store(), replica.last_part());
        match self.starting.take() {
            Some(starting) => self.check_start(cx, replica.store(), around, starting, ended),
            None => self.check_progress(cx, replica.store()),
        }
    }

    /// Ends the timer. Each turn ends with [`check`](Self::check).
    pub fn wake(&mut self) {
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
    /// Finds out whether reported writes fail to arrive. If only one member reports a write, the fault may be that
    /// member's. It then counts only if there is no other one, and only for a while.
    fn check_progress(&mut self, cx: &mut Context, store: &StoreState) {
        let now = cx.now();
        let overdue: Vec<(Addr, (Time, Time))> = self
            .reports
            .lacking()
            .filter_map(|(peer, report)| Some((*peer, report.overdue?)))
            .collect();
        let (mut stalled, mut since) = (Vec::new(), now);
        for (peer, (first, last)) in overdue {
            if !self.waits_until(now, first + GRACE) && self.waits_until(now, last + PATIENCE) {
                stalled.push(peer);
                since = since.min(first);
            }
        }
        // A slow disk does not keep a member from sending.
        let of_healthy = stalled.iter().filter(|peer| !cx.slow_members.of(now, peer).is_late());
        let of_healthy: Vec<&Report> =
            of_healthy.filter_map(|peer| self.reports.get(peer)).collect();
        // A replica that stops takes no more writes.
        self.is_behind = if stalled.is_empty() || cx.own.is_stopping() {
            false
        } else if share_missing_write(cx, store, &of_healthy) {
            true
        } else if self.waits_until(now, since + PATIENCE) {
            cx.members.size() <= 2
        } else {
            warn_of_lack(cx);
            false
        };
        if self.is_behind {
            warn_of_lack(cx);
        }
    }
}

/// A starting replica.
impl DataState {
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
        for (peer, _) in
            self.reports.iter().filter(|(_, report)| report.kind > ReportKind::Unanswered)
        {
            starting.contacts.dismiss(peer);
        }
        if self.has_data(cx, store, &mut starting, around) {
            return self.finish(cx, store, &starting);
        }
        if starting.clients == Clients::Wait && !self.holds_clients(cx, &starting, around) {
            if self.reports.lacking().next().is_some() {
                cx.turn().timed_out("data of other replicas");
                warn_of_lack(cx);
            }
            starting.clients =
                if cx.own.is_registered() { Clients::Served } else { Clients::ServedForNow };
            cx.report(PeerEvent::StoreWaitEnded);
        }
        self.starting = Some(starting);
    }

    /// Handles the end of a member's run. It may have handed its writes to a member that has answered before.
    fn report_ended(
        &mut self,
        cx: &Context,
        store: &StoreState,
        starting: &mut Starting,
        peer: Addr,
        report: &Report,
    ) {
        let status = cx.members.get(&peer).map(|record| record.status);
        let is_lacking = !store.covers(&report.writes);
        // A member that leaves may have handed its data to one that has answered before, so those are asked again.
        if is_lacking || status == Some(Status::Left) && report.kind != ReportKind::Synced {
            self.reports.outdate();
        }
        if is_lacking && status != Some(Status::Left) {
            starting.abandoned.merge(&report.writes);
            // A member that the list shows running is asked again. A peer that has no list yet knows no such member.
            let is_listed = status == Some(Status::Alive) && cx.has_seen(&peer);
            if !is_listed && cx.peers_decide() {
                starting.contacts.await_lost(peer);
            }
        }
    }

    /// Whether this replica has the data of the network now. Asks other members if it has to.
    fn has_data(
        &mut self,
        cx: &mut Context,
        store: &StoreState,
        starting: &mut Starting,
        around: Surroundings,
    ) -> bool {
        let now = cx.now();
        let is_of_no_replica = !cx.config.store.replicates;
        match cx.config.membership {
            // A fixed member may never start, and is never declared dead.
            Membership::Fixed(_) => return true,
            Membership::Voted if is_of_no_replica => return true,
            Membership::Open(_) if is_of_no_replica && starting.has_list => return true,
            Membership::Voted if !around.knows_others => return false,
            Membership::Voted | Membership::Open(_) => {}
        }
        if self.awaits_founding(cx) || self.awaits_first_links(cx, starting) {
            return false;
        }
        let synced = || self.reports.iter().filter(|(_, report)| report.kind == ReportKind::Synced);
        // A member that has started after this peer knows no more about a contact that refuses it.
        let has_proof = synced().any(|(_, report)| report.missing == 0)
            && (starting.contacts.refusal().is_none() || older(&cx.members, &cx.me(), 1) > 0);
        let fetching = synced()
            .filter(|(_, report)| report.missing > 0)
            .map(|(_, report)| report.progress)
            .max();
        if !has_proof {
            let is_fetching =
                fetching.is_some_and(|progress| self.waits_until(now, progress + STALL));
            if is_fetching || !self.have_all_answered(cx, starting, around) {
                return false;
            }
        }
        // A member whose disk takes no writes shows no fault of this peer. One of them counts if there is no other report.
        let lacking_of = |of_blocked| {
            let is_blocked = |peer| starting.blocked.contains(peer) && !cx.is_blocked;
            let reports = self.reports.lacking().filter(|(peer, _)| is_blocked(peer) == of_blocked);
            // A replica that has the data of another one does not wait for a limping member.
            let reports = reports.filter(|(peer, _)| !(has_proof && cx.is_slow(peer)));
            reports.map(|(_, report)| report).collect::<Vec<_>>()
        };
        let mut lacking = lacking_of(false);
        if lacking.is_empty() {
            lacking.extend(lacking_of(true).into_iter().max_by_key(|report| report.progress));
        }
        match lacking.iter().map(|report| report.progress).max() {
            None => true,
            Some(progress)
                if (has_proof || starting.was_synced)
                    && !share_missing_write(cx, store, &lacking) =>
            {
                let limit = if cx.members.size() <= 2 { PATIENCE } else { STALL };
                !self.waits_until(now, progress + limit)
            }
            _ => false,
        }
    }

    /// Whether a synced neighbour has not named its network yet, as it does with its list. No time limit ends this
    /// wait, because this peer would found a second network.
    fn awaits_founding(&self, cx: &Context) -> bool {
        cx.peers_decide()
            && cx.lineage.foundings().next().is_none()
            && cx.neighbours.iter().any(|(peer, link)| {
                cx.connections.has(link.conn, Ability::ReportsState)
                    && self
                        .reports
                        .get(peer)
                        .is_some_and(|report| report.kind == ReportKind::Synced)
            })
    }

    /// Whether the first links are still being opened, or their reports are due. They make questions needless.
    fn awaits_first_links(&mut self, cx: &Context, starting: &Starting) -> bool {
        let is_due = cx.connections.dialled_links() > 0
            || cx.neighbours.iter().any(|(peer, link)| {
                let reports =
                    cx.peers_decide() || cx.connections.has(link.conn, Ability::ReportsState);
                reports && self.reports.get(peer).is_none()
            })
            || cx.peers_decide() && !starting.has_list && self.synced_writes().next().is_some();
        is_due && self.waits_until(cx.now(), answers_due(cx, starting))
    }

    /// Asks all that may have the data, because no synced replica has it. Returns whether all have answered.
    fn have_all_answered(
        &mut self,
        cx: &mut Context,
        starting: &mut Starting,
        around: Surroundings,
    ) -> bool {
        if self.waits_for_older(cx, starting) {
            return false;
        }
        // After a power cut some machines may stay away. The disk of this replica has all that it had before.
        let skips_silent = starting.was_synced
            && self.reports.iter().any(|(_, report)| report.kind > ReportKind::Unanswered);
        let have_members_answered = self.ask_oldest(cx, starting, skips_silent);
        let awaited: Vec<(Addr, Doubt)> = starting.contacts.awaited(cx, skips_silent).collect();
        let are_all_tried = have_members_answered
            && around.knows_others
            && !self.looks_around(cx, starting, around);
        if awaited.is_empty() {
            return are_all_tried;
        }
        let addresses: Vec<Addr> = awaited.iter().map(|(peer, _)| *peer).collect();
        self.next_check.set_earlier(starting.contacts.call(cx, &addresses));
        // The members are known although the data may be elsewhere.
        starting.has_list |= are_all_tried
            && awaited.iter().all(|(_, doubt)| *doubt == Doubt::Silent)
            && !self.waits_until(cx.now(), starting.contacts.patience());
        false
    }

    /// Whether this peer still leaves the questions to older members. If a whole fleet asked, the oldest members would
    /// be too busy to get synced. But any number of them may never get synced, so ever more members ask.
    fn waits_for_older(&mut self, cx: &Context, starting: &mut Starting) -> bool {
        let awaits_links = cx.oldest_neighbour().is_none()
            && older(&cx.members, &cx.me(), MEMBERS_TO_ASK) == MEMBERS_TO_ASK;
        if !awaits_links && self.older_starting(cx, starting).next().is_none() {
            return false;
        }
        let since = *starting.waits_since.get_or_insert(cx.now());
        let seconds = cx.now().since(since).as_secs();
        let askers = askers_after(seconds);
        older(&cx.members, &cx.me(), askers) == askers
            && self.waits_until(cx.now(), since + Duration::from_secs(seconds + 1))
    }

    /// The older neighbours that are not synced either, or have not said so yet.
    fn older_starting<'a>(
        &'a self,
        cx: &'a Context,
        starting: &'a Starting,
    ) -> impl Iterator<Item = Addr> + 'a {
        let mine = seniority(&cx.members, &cx.me());
        let is_older_and_starting = move |(peer, link): &(&Addr, &Neighbour)| {
            let is_report_due = cx.connections.has(link.conn, Ability::ReportsState)
                && self.reports.get(peer).is_none();
            seniority(&cx.members, peer) < mine
                && (is_report_due || starting.unsynced.contains(peer))
        };
        cx.neighbours.iter().filter(is_older_and_starting).map(|(peer, _)| *peer)
    }

    /// Asks the oldest members that have not answered. Returns whether all have, or are silent and may be skipped.
    fn ask_oldest(
        &mut self,
        cx: &mut Context,
        starting: &mut Starting,
        skips_silent: bool,
    ) -> bool {
        let (now, ranking) = (cx.now(), cx.members.ranking());
        let members = (0..ranking.len()).filter_map(|rank| Some(ranking.get(rank)?.1));
        let others = members.filter(|peer| *peer != cx.me() && cx.has_seen(peer));
        let oldest: Vec<Addr> = others.take(MEMBERS_TO_ASK).collect();
        let silent_from =
            |peer: &Addr, asked: Time| asked + ANSWER_TIMEOUT + 2 * cx.limits.allowance(peer);
        let is_recent = |(peer, question): (&Addr, &Question)| matches!(question, Question::Open(asked) if now < silent_from(peer, *asked));
        let mut recent = starting.questions.iter().filter(|entry| is_recent(*entry)).count();
        let (mut have_answered, mut chosen) = (true, Vec::new());
        for peer in oldest {
            let question = starting.questions.get(&peer).copied();
            let is_silent = match question {
                _ if self.has_answered(&peer) => continue,
                Some(Question::Absent) => continue,
                Some(Question::Open(asked)) => !self.waits_until(now, silent_from(&peer, asked)),
                Some(Question::Failed(_)) => true,
                None => false,
            };
            have_answered &= is_silent && skips_silent;
            let is_due = match question {
                Some(Question::Failed(at)) => !self.waits_until(now, at + ASK_AGAIN),
                other => other.is_none(),
            };
            if is_due && !Bound::Asked.is_reached(recent, ASKED_AT_ONCE) {
                starting.questions.insert(peer, Question::Open(now));
                self.next_check.set_earlier(silent_from(&peer, now));
                recent += 1;
                chosen.push(peer);
            }
        }
        chosen.into_iter().for_each(|peer| cx.report(PeerEvent::ReplicaChosen(peer)));
        have_answered
    }

    /// Whether this peer still waits to be found. Without seeds, it may have lost its disk and with it all members.
    fn looks_around(&mut self, cx: &Context, starting: &Starting, around: Surroundings) -> bool {
        let time = match (!cx.neighbours.is_empty(), around.has_contacts) {
            (true, true) => LOOK_TIME / 2,
            (false, _) if starting.was_probed => LOOK_TIME * 2,
            _ => LOOK_TIME,
        };
        cx.peers_decide() && !self.had_writes && self.waits_until(cx.now(), starting.started + time)
    }

    /// Whether the clients of a replica that is not synced still have to wait.
    fn holds_clients(&mut self, cx: &Context, starting: &Starting, around: Surroundings) -> bool {
        let now = cx.now();
        let progress = self.reports.lacking().map(|(_, report)| report.progress).max();
        if cx.peers_decide() && !self.had_writes {
            // No time limit lets an empty replica serve while a peer that runs may have the data.
            let has_fetched = progress.is_none()
                && self.reports.iter().any(|(_, report)| report.kind > ReportKind::Unanswered);
            let runs =
                |(peer, record): (&Addr, &Record)| *peer != cx.me() && record.incarnation > 0;
            let has_others = !cx.neighbours.is_empty()
                || cx.members.members().any(runs)
                || starting.contacts.refusal().is_some();
            if self.looks_around(cx, starting, around)
                || has_others && !has_fetched && cx.own.is_registered()
            {
                return true;
            }
        }
        let is_list_due = cx.seeds_decide() && cx.own.is_registered() && !around.knows_others;
        let end = match progress {
            Some(progress) => progress + STALL,
            None if is_list_due => starting.since + STALL,
            None => answers_due(cx, starting),
        };
        self.waits_until(now, end)
    }

    fn finish(&mut self, cx: &mut Context, store: &StoreState, starting: &Starting) {
        let mut unfetched = starting.abandoned.clone();
        self.reports.lacking().for_each(|(_, report)| unfetched.merge(&report.writes));
        let count = store.count_missing(&unfetched);
        if count > 0 {
            let advice = match self.reports.lacking().next() {
                Some((peer, _)) => {
                    format!("only {peer} has reported them, and they do not arrive; see its log")
                }
                None => "the members that had them are gone; start one of them again to get them"
                    .to_owned(),
            };
            cx.turn().note(
                Severity::Warn,
                "writes not fetched",
                vec![("count", count.to_string()), ("advice", advice)],
            );
        }
        *self = Self { is_synced: true, had_writes: self.had_writes, ..Self::default() };
        cx.report(PeerEvent::StoreWaitEnded);
        cx.report(PeerEvent::Synced);
    }
}

/// Number of the oldest members that ask for themselves after this many seconds without a synced neighbour: 2 at once,
/// 3 after 2 s, 27 after 10 s, and 902 after a minute. A fleet on busy machines gets synced before most of it asks.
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
