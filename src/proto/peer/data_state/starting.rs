//! The waits of a replica that is not synced yet. `rule` has their order.

use std::collections::BTreeSet;

use super::clients::Clients;
use super::contacts::{Contacts, Doubt};
use super::disks::Disks;
use super::fetch::Fetch;
use super::questions::{Questions, oldest_members};
use super::reports::{ReportKind, STALL, warn_of_lack};
use super::{Facts, Lack};
use crate::proto::base::address::Addr;
use crate::proto::kv::store::StoreState;
use crate::proto::peer::context::{Context, older};

/// What a replica has found on its disk at the start.
#[derive(Clone, Copy, Debug)]
pub(super) struct OwnDisk {
    /// Whether the replica was synced in an earlier run.
    pub was_synced: bool,
    pub had_writes: bool,
}

impl OwnDisk {
    /// Whether the disk has had the data. One that was synced before the network's first write is
    /// as empty as a new one.
    pub(crate) fn has_data(self) -> bool {
        self.was_synced && self.had_writes
    }
}

/// The state of a replica that is not synced yet.
#[derive(Debug)]
pub(super) struct Starting {
    pub disk: OwnDisk,
    pub clients: Clients,
    pub contacts: Contacts,
    pub questions: Questions,
    pub fetch: Fetch,
    /// Whether a peer without seeds has the members already, although it is not synced.
    pub has_list: bool,
    /// Whether only the data on the disks of absent members is awaited.
    pub awaits_disks: bool,
}

impl Starting {
    pub(crate) fn new(cx: &Context, store: &StoreState) -> Self {
        // A replica stores its name only once it is synced.
        let was_synced = !store.name().is_empty();
        let disk = OwnDisk { was_synced, had_writes: !store.context().is_empty() };
        let is_new = cx.config.store.replicates && !disk.has_data();

        Self {
            disk,
            clients: Clients::new(cx.now()),
            contacts: Contacts::new(cx, is_new),
            questions: Questions::default(),
            fetch: Fetch::default(),
            has_list: false,
            awaits_disks: false,
        }
    }

    /// Whether this peer names itself as a contact, and has no sign that another peer has data.
    pub(crate) fn may_be_first(&self, cx: &Context) -> bool {
        let reports = &self.fetch.reports;
        let is_answer_due = !reports.has_any_answer() && self.knows_running_peer(cx);
        self.contacts.may_be_first(cx) && !is_answer_due && reports.lacking().next().is_none()
    }

    /// Whether another peer is known to run: a neighbour, a member that has started, or a contact
    /// that has answered.
    fn knows_running_peer(&self, cx: &Context) -> bool {
        let mut members = cx.members.members();
        !cx.neighbours.is_empty()
            || members.any(|(peer, record)| *peer != cx.me() && record.incarnation > 0)
            || self.contacts.is_one_running(cx)
    }

    /// Whether the seeds' list of members or the first neighbours are awaited. Without seeds those
    /// name the network that this peer joins, and their reports may make questions needless.
    pub(crate) fn awaits_members(&self, cx: &Context, facts: &mut Facts<'_>) -> bool {
        let is_list_due = !cx.peers_decide() && !facts.around.knows_others;
        is_list_due || self.awaits_founding(cx) || self.awaits_first_links(cx, facts)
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
            self.fetch.reports.get(peer).is_some_and(|report| report.kind == ReportKind::Synced)
        })
    }

    /// Whether the first links are still being opened, or their reports are due.
    fn awaits_first_links(&self, cx: &Context, facts: &mut Facts<'_>) -> bool {
        let reports = &self.fetch.reports;
        let lacks_report = cx.neighbours.keys().any(|peer| reports.get(peer).is_none());

        // Without seeds, a member that has reported that it is synced also sends the members.
        let lacks_list = cx.peers_decide() && !self.has_list && reports.synced().next().is_some();

        let is_due = cx.connections.dialled_links() > 0 || lacks_report || lacks_list;
        is_due && facts.timer.waits_until(cx.now(), self.clients.answers_due(cx))
    }

    /// Whether this replica has all writes that a synced member has reported, and may rely on that
    /// member.
    pub(crate) fn has_data_of_synced(&self, cx: &Context, facts: &Facts<'_>) -> bool {
        if !self.fetch.reports.synced().any(|report| report.missing == 0) {
            return false;
        }

        // A member does not speak for a contact that it has never heard from itself.
        if facts.unheard.is_shared_by_all(|contact| self.contacts.is_required(contact)) {
            return false;
        }

        // A contact that runs and was not joined may have the data. A member that has started after
        // this peer knows no more about that contact, so there has to be an older member.
        !self.contacts.is_one_running(cx) || older(&cx.members, &cx.me(), 1) > 0
    }

    /// Whether this replica still waits for writes that members have reported. `has_synced_data` is
    /// set if it has all writes of a synced member.
    pub(crate) fn awaits_writes(
        &self,
        cx: &Context,
        facts: &mut Facts<'_>,
        has_synced_data: bool,
    ) -> bool {
        let was_synced = self.disk.was_synced;
        self.fetch.awaits_writes(cx, facts.store, facts.timer, has_synced_data, was_synced)
    }

    /// The members that have keys on their disks, and have not answered.
    pub(crate) fn absent(&self, cx: &Context, disks: &Disks) -> BTreeSet<Addr> {
        disks.others(cx).filter(|peer| !self.fetch.reports.has_answered(peer)).collect()
    }

    /// The members that are the most likely to have the data: the oldest ones, and those with keys
    /// on their disks.
    fn members_to_ask(&self, cx: &Context, disks: &Disks) -> Vec<Addr> {
        let mut members = oldest_members(cx);
        if !self.disk.has_data() {
            let mut listed = self.absent(cx, disks);
            listed.retain(|peer| cx.members.alive(peer).is_some() && !members.contains(peer));
            members.extend(listed);
        }
        members
    }

    /// Asks all peers that may have data which writes they have: members, and without seeds the
    /// contacts. Returns whether no further answer is awaited.
    pub(crate) fn have_all_answered(&mut self, cx: &mut Context, facts: &mut Facts<'_>) -> bool {
        let reports = &self.fetch.reports;
        if self.questions.waits_for_older(cx, reports, facts.timer) {
            return false;
        }

        // After a power cut some machines may stay away. A replica that was synced before has all
        // that it had then on its disk, so it does not wait for them once one member has answered.
        let skips_silent = self.disk.was_synced && reports.has_any_answer();

        // Without seeds, there may be peers with data that are not known yet. `knows_others` is set
        // once the host names of the contacts were tried, even if none has led to a peer. And a
        // peer with an empty store waits a moment for a former network to dial it.
        let members = self.members_to_ask(cx, facts.disks);
        let have_members_answered =
            self.questions.ask(cx, members, reports, facts.timer, skips_silent);
        let are_all_tried = have_members_answered
            && facts.around.knows_others
            && !self.waits_to_be_found(cx, facts);

        let awaited: Vec<(Addr, Doubt)> = self.contacts.awaited(cx, skips_silent).collect();
        if awaited.is_empty() {
            return are_all_tried;
        }

        // The contacts that are still awaited are dialled again and again.
        let next_call = self.contacts.call(cx, &awaited);
        facts.timer.0.set_earlier(next_call);

        // If only silent contacts remain after the time limit, this peer's list of members counts
        // as complete. So work that needs only that list can go on, such as the fetch of the
        // members' tags. The replica still waits, because those contacts may have the data.
        let are_all_silent = awaited.iter().all(|(_, doubt)| *doubt == Doubt::Silent);
        if are_all_tried
            && are_all_silent
            && !facts.timer.waits_until(cx.now(), self.contacts.patience())
        {
            self.has_list = true;
        }
        false
    }

    /// Whether this peer, which has no seeds and has started with an empty store, still waits to be
    /// dialled by its old network. It may have lost its disk, and with it the addresses of all
    /// members. Without this wait it would found a new network, and serve an empty store.
    fn waits_to_be_found(&self, cx: &Context, facts: &mut Facts<'_>) -> bool {
        if !cx.peers_decide() || self.disk.had_writes {
            return false;
        }
        facts.timer.waits_until(cx.now(), self.contacts.found_by(cx, facts.around.has_contacts))
    }

    /// Begins to serve the clients without all the data, if their wait is over.
    pub(crate) fn check_clients(&mut self, cx: &mut Context, facts: &mut Facts<'_>) {
        if !self.clients.wait() || self.holds_clients(cx, facts) {
            return;
        }

        if self.fetch.reports.lacking().next().is_some() {
            cx.turn().timed_out("data of other replicas");
            warn_of_lack(cx);
        }

        self.clients.serve(cx);
    }

    /// Whether all requests of clients still have to wait.
    fn holds_clients(&self, cx: &Context, facts: &mut Facts<'_>) -> bool {
        // The data on this disk may be that of another network.
        if cx.config.network.needs_descent() {
            return true;
        }

        // The last time at which missing writes have arrived. None if no reported write is missing.
        let progress = self.fetch.reports.lacking().map(|(_, report)| report.progress).max();

        // Without seeds, an empty replica may be that of a member which has lost its disk. It would
        // report keys as absent that the other replicas have. So it first gives its former network
        // time to dial it. While another peer runs, it then holds its clients until it has fetched
        // the reported writes. That has no time limit, since it has nothing else to serve.
        if cx.peers_decide() && !self.disk.had_writes {
            if self.waits_to_be_found(cx, facts) {
                return true;
            }
            let has_fetched = progress.is_none() && self.fetch.reports.has_any_answer();
            if !has_fetched && cx.own.is_registered() && self.knows_running_peer(cx) {
                return true;
            }
        }

        // Clients wait while missing writes keep arriving, or the seeds' list of members is due.
        // Otherwise they wait only for the first reports.
        let is_list_due = cx.seeds_decide() && cx.own.is_registered() && !facts.around.knows_others;
        let end = match progress {
            Some(progress) => progress + STALL,
            None if is_list_due => self.clients.since + STALL,
            None => self.clients.answers_due(cx),
        };
        facts.timer.waits_until(cx.now(), end)
    }

    /// What this replica waits for, if no reported write is missing.
    pub(crate) fn lack(&self, cx: &Context, disks: &Disks) -> Lack {
        if self.awaits_disks {
            return Lack::OnDisks(self.absent(cx, disks).into_iter().collect());
        }
        if let Some((contact, peer)) = self.contacts.unreached(cx) {
            return Lack::Unreached { contact, peer };
        }

        let skips_silent = false;
        let contacts = || self.contacts.awaited(cx, skips_silent);
        if let Some((peer, _)) = contacts().find(|(_, doubt)| *doubt == Doubt::Silent) {
            return Lack::Silent(peer);
        }

        // Answers of members or contacts are due. If none is, this peer waits for an older
        // neighbour to get synced.
        let reports = &self.fetch.reports;
        let mut awaited = self.questions.unanswered(cx, reports);
        awaited.extend(contacts().map(|(peer, _)| peer));
        if awaited.is_empty() {
            awaited.extend(self.questions.older_starting(cx, reports));
        }
        Lack::Answer(awaited.into_iter().collect())
    }
}
