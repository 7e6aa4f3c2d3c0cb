//! This peer as a client of the seeds. This file passes each message, failure and timer to its
//! part.
//!
//! | file | job |
//! | --- | --- |
//! | `connections` | one connection to each seed |
//! | `requests` | the open requests, and their deadlines |
//! | `registration` | the registration, and the leave |
//! | `polling` | polls for changes of the members, and reports the links |
//! | `lists` | which list of seeds is followed |
//! | `list_lookup` | requests the lists from other members, if the seeds do not answer |
//!
//! `quorum_view` evaluates the seeds' reports about members.

mod connections;
pub(crate) mod list_lookup;
mod lists;
mod polling;
mod registration;
mod requests;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use self::connections::SeedConnections;
use self::lists::SeedLists;
use self::polling::Polling;
use self::registration::{Attempt, Registration};
use self::requests::{LateRequest, Requests, SeedRequest};
use super::quorum_view::QuorumView;
use super::seed_reports::{Changes, Probed, SeedReport};
use super::shared_members::SharedMembers;
use crate::proto::base::address::{Addr, Incarnation, MemberId};
use crate::proto::base::identity::Identity;
use crate::proto::base::time::Time;
use crate::proto::base::timers::earliest;
use crate::proto::machine::event::Severity;
use crate::proto::machine::network::Network;
use crate::proto::machine::network::notes::{SeedNotes, can_be_taught};
use crate::proto::machine::{Conn, OpenError, OpenResult, Remote};
use crate::proto::membership::registry::Status;
use crate::proto::membership::seed_list::SeedList;
use crate::proto::message::{Breach, Envelope, Message, Records, Refused, ToPeer, ToSeed};
use crate::proto::peer::context::{Context, may_exceed};
use crate::proto::peer::event::PeerEvent;

/// The client of the seeds.
#[derive(Debug)]
pub(crate) struct SeedClient {
    /// The reports of the seeds about members.
    view: QuorumView,
    requests: Requests,
    pub registration: Registration,
    pub polling: Polling,
    pub lists: SeedLists,
}

impl SeedClient {
    pub(crate) fn new(network: &Network) -> Self {
        Self {
            view: QuorumView::new(network.seeds().len(), network.quorum()),
            requests: Requests::default(),
            registration: Registration::default(),
            polling: Polling::default(),
            lists: SeedLists::default(),
        }
    }

    /// Continues with the seed lists (`notes`) and the identities of seeds (`pins`) that were
    /// stored before a restart.
    pub(crate) fn recall(
        &mut self,
        cx: &mut Context,
        notes: Option<SeedNotes>,
        pins: impl IntoIterator<Item = (Addr, Identity)>,
    ) {
        let network = cx.config.network_mut();
        let lists = network.recall(notes, pins);
        if network.follow(lists) {
            self.view.set_seeds(cx.members.edit(), network.seeds(), network.quorum());
        }
    }

    pub(crate) fn start(&mut self, cx: &mut Context) {
        self.lists.start(cx);
        self.register(cx);
    }

    /// Shares memory and work with other peers of this process.
    pub(crate) fn share(&mut self, with: SharedMembers) {
        self.view.share(with);
    }

    pub(crate) fn connections(&self) -> &SeedConnections {
        &self.requests.connections
    }

    pub(crate) fn connections_mut(&mut self) -> &mut SeedConnections {
        &mut self.requests.connections
    }

    /// Whether this peer has the members that a quorum of seeds knows.
    pub(crate) fn has_whole_list(&self, cx: &Context) -> bool {
        self.polling.has_whole_list(cx, &self.view)
    }

    #[cfg(test)]
    pub(crate) fn is_open(&self, seed: &Addr, request: u64) -> bool {
        self.requests.get(seed, request).is_some()
    }

    pub(crate) fn wake_at(&self) -> Option<Time> {
        earliest([
            self.registration.wake_at(),
            self.requests.wake_at(),
            self.polling.wake_at(),
            self.lists.alarm.next(),
            self.registration.leave_ends.next(),
        ])
    }

    /// Handles the timer that is due first. Those that are due at the same time fire in this order.
    pub(crate) fn wake(&mut self, cx: &mut Context) {
        let due = self.wake_at();
        if due == self.registration.wake_at() {
            self.attempt(cx, Registration::wake);
        } else if due == self.requests.wake_at() {
            if let Some(LateRequest { id, seed }) = self.requests.wake(cx) {
                cx.turn().timed_out("answer of a seed");
                self.deadline_passed(cx, id, seed);
            }
        } else if due == self.polling.wake_at() {
            self.polling.wake(cx, &mut self.requests, &self.view, &self.lists);
        } else if due == self.lists.alarm.next() {
            self.lists.reconsider(cx, &self.requests.connections);
        } else {
            // The only other timer ends the wait for the leave.
            self.registration.leave_ends.cancel();
            cx.report(PeerEvent::LeaveEnded);
        }
    }

    /// Explains why a quorum of the seeds refuses this peer, if it does. Each of them refuses the
    /// connection, or has this peer as dead or left.
    pub(crate) fn rejection(&self, cx: &Context) -> Option<String> {
        let seeds = cx.config.network.seeds().iter();
        let reasons: Vec<String> = seeds.filter_map(|seed| self.rejection_by(cx, seed)).collect();
        (reasons.len() >= cx.quorum()).then(|| reasons.join("; "))
    }

    /// Explains why one seed refuses this peer, if it does. The text begins with the address of
    /// that seed.
    fn rejection_by(&self, cx: &Context, seed: &Addr) -> Option<String> {
        let reason =
            self.connections().refusal_of(seed).or_else(|| self.end_reported_by(cx, seed))?;

        // The reason of a vote names its seed already.
        let prefix = format!("{seed}: ");
        Some(if reason.starts_with(&prefix) { reason } else { prefix + &reason })
    }

    /// Describes a seed's record of this peer, if that record ends the present incarnation.
    fn end_reported_by(&self, cx: &Context, seed: &Addr) -> Option<String> {
        let record = self.view.reported_by(&cx.members, seed, &cx.me()).flatten()?;
        if record.incarnation < cx.own.incarnation() {
            return None;
        }

        match record.status {
            Status::Alive => None,
            Status::Left => Some("it has this peer as left".to_owned()),
            Status::Dead => Some("it has this peer as dead".to_owned()),
        }
    }

    // Connections.

    /// Sends a message that is repeated until it is answered. Replaces a connection that stays
    /// silent.
    pub(crate) fn send_urgent(
        &mut self,
        cx: &mut Context,
        seed: Addr,
        message: impl Into<Envelope>,
    ) {
        if self.requests.connections.is_silent(cx, seed) {
            self.hang_up(cx, seed);
        }
        self.requests.connections.send(cx, seed, message);
    }

    /// Pings all seeds, because nothing else shows that this peer is still connected.
    pub(crate) fn ping_all(&mut self, cx: &mut Context) {
        for seed in cx.config.network.seeds().to_vec() {
            self.send_urgent(cx, seed, Message::Ping(cx.wall().micros()));
        }
    }

    /// Reports a death to all seeds.
    pub(crate) fn report_death(
        &mut self,
        cx: &mut Context,
        MemberId { peer, incarnation }: MemberId,
        text: &str,
    ) {
        for seed in cx.config.network.seeds().to_vec() {
            let text = text.to_owned();
            self.requests.connections.send(cx, seed, ToSeed::DeadNode { peer, incarnation, text });
        }
    }

    /// Gives up a request that a seed has not answered in time, and closes the connection with that
    /// seed.
    ///
    /// The exception is a registration that waits for a dial. Another request could only wait for
    /// the same dial. So this one stays open, and the attempt goes on with the other seeds.
    fn deadline_passed(&mut self, cx: &mut Context, id: u64, seed: Addr) {
        let request = self.requests.get(&seed, id).map(|open| open.request);
        let is_registration = matches!(request, Some(SeedRequest::Register(_)));
        if is_registration && self.connections().is_dialling(&seed) {
            self.attempt(cx, Registration::ask_next_seed);
        } else {
            self.hang_up(cx, seed);
            self.request_failed(cx, id);
        }
    }

    /// Closes the connection with a seed, if there is one. The requests that were sent over it
    /// fail.
    fn hang_up(&mut self, cx: &mut Context, seed: Addr) {
        if self.requests.connections.hang_up(cx, seed) {
            self.fail_requests_to(cx, seed);
        }
    }

    /// Handles the result of dialling a seed. After a success the waiting messages are sent. After
    /// a failure the open requests to that seed fail.
    pub(crate) fn dial_ended(&mut self, cx: &mut Context, seed: Remote, result: OpenResult) {
        // A spare dial may run beside an overdue one. If only the spare fails, the first goes on.
        let connections = &mut self.requests.connections;
        let is_final = connections.end_dials(cx, seed, result.is_err());
        if !is_final {
            return;
        }

        // A process that answers with another identity than this seed's counts as a refusal. Its
        // connection is still open.
        let mut is_impostor = false;
        let result = cx.config.network_mut().check_answer(seed.addr, result, || is_impostor = true);

        match result {
            Ok(_) => {
                connections.opened(cx, seed);
                self.lists.connected(&seed.addr);
                self.polling.connected(cx, connections, seed.addr);
                self.requests.connected(cx, seed.addr);
            }
            Err(error) => {
                if is_impostor {
                    cx.turn().close(seed.conn);
                }
                // The seed takes this peer's seed list for that of another network.
                if matches!(&error, OpenError::Refused(refusal) if refusal.reason == Refused::SeedList)
                {
                    self.lists.refused(cx);
                }
                connections.not_opened(cx, seed.addr, &error);
                self.fail_requests_to(cx, seed.addr);
            }
        }
    }

    /// Handles a seed's report of where it reaches the other seeds. A seed that has moved is
    /// dialled at once, because a rollout stops the next seed as soon as the moved one is ready.
    pub(crate) fn addresses_received(&mut self, cx: &mut Context, addresses: &[(Addr, Addr)]) {
        for seed in self.lists.addresses_received(cx, addresses) {
            self.requests.connections.dial_anew(cx, seed);
        }
    }

    /// Handles the loss of a connection to a seed.
    pub(crate) fn connection_lost(&mut self, cx: &mut Context, seed: Remote) {
        if self.requests.connections.lost(cx, seed) {
            self.fail_requests_to(cx, seed.addr);
            self.polling.connection_lost(cx);
        }
    }

    /// Logs a warning once a minute while this member reaches no quorum of seeds.
    pub(crate) fn check_quorum(&self, cx: &mut Context) {
        if self.registration.is_member(cx) {
            self.connections().check_quorum(cx);
        }
    }

    fn fail_requests_to(&mut self, cx: &mut Context, seed: Addr) {
        for id in self.requests.sent_to(seed) {
            self.request_failed(cx, id);
        }
    }

    /// Ends a request that was denied, has timed out or has lost its connection, and tries another
    /// way to its goal.
    fn request_failed(&mut self, cx: &mut Context, id: u64) {
        let Some(open) = self.requests.end(id) else { return };
        match open.request {
            SeedRequest::Register(incarnation) if incarnation == cx.own.incarnation() => {
                self.attempt(cx, Registration::ask_next_seed);
            }
            // The request was for an earlier incarnation.
            SeedRequest::Register(_) => {}
            SeedRequest::Leave => self.registration.ask_next_to_leave(cx, &mut self.requests),
            SeedRequest::Refresh(_) => {
                // The seeds may have been replaced. The remaining seeds, or other members, may have
                // the new list.
                self.follow_remaining(cx);
                self.polling.failed(cx, &self.requests.connections);
                list_lookup::dial_member(cx, &self.requests.connections);
            }
        }
    }

    // Registration.

    /// Starts an attempt to register.
    pub(crate) fn register(&mut self, cx: &mut Context) {
        self.attempt(cx, Registration::begin);
    }

    /// Registers again after this peer has raised its incarnation.
    pub(crate) fn register_anew(&mut self, cx: &mut Context) {
        self.registration.lose(cx);
        self.register(cx);
    }

    /// Gives a seed that has answered a poll what it has forgotten: newer seed lists, and this
    /// peer's registration.
    pub(crate) fn poll_answered(&mut self, cx: &mut Context, seed: Addr) {
        if let Some(newest) = self.lists.last_list_of(&seed)
            && newest < cx.config.network.told_number()
        {
            lists::teach(cx, &mut self.requests.connections, seed, newest);
        }

        self.register_if_missing(cx, seed);
    }

    /// Registers again at a seed that lacks this member's incarnation, as after a restore. Each
    /// poll checks this, so a denied or lost request is repeated. Just after a registration the
    /// seed may only lag, and each request would cost it a whole list.
    fn register_if_missing(&mut self, cx: &mut Context, seed: Addr) {
        if !cx.own.is_registered() || cx.own.is_leaving() || self.polling.may_seeds_lag() {
            return;
        }

        let Some(record) = self.view.reported_by(&cx.members, &seed, &cx.me()) else { return };
        let incarnation = cx.own.incarnation();
        let is_missing = record.is_none_or(|record| record.incarnation < incarnation);
        if is_missing && !self.requests.is_open(&seed, SeedRequest::Register(incarnation)) {
            Registration::ask(cx, &mut self.requests, seed);
        }
    }

    /// Takes a `step` of the registration. If the attempt fails with it, this peer's seed list may
    /// be outdated, so it looks for a newer one.
    fn attempt(
        &mut self,
        cx: &mut Context,
        step: fn(&mut Registration, &mut Context, &mut Requests) -> Attempt,
    ) {
        if step(&mut self.registration, cx, &mut self.requests) == Attempt::Failed {
            self.follow_remaining(cx);
            // Poll as well: a seed that already accepted this peer gets no more `Register`
            // requests, but may have a newer seed list.
            self.polling.keep_going(cx.now());
        }
    }

    /// Completes the registration if a quorum of the seeds has accepted this peer, and starts the
    /// polls.
    fn count_accepts(&mut self, cx: &mut Context) {
        if !self.registration.complete(cx) {
            return;
        }

        // A denial is over now, also that of a seed which has not answered again.
        for seed in cx.config.network.seeds() {
            if self.requests.connections.is_connected(seed) {
                self.requests.connections.set_refusal(seed, None);
            }
        }

        self.lists.was_accepted = true;
        self.lists.reconsider(cx, &self.requests.connections);
        self.polling.registered(cx);
    }

    /// Requests the seeds to commit this peer's leave.
    pub(crate) fn leave(&mut self, cx: &mut Context, is_cut_off: bool) {
        // A peer that has never sent a request has no registration to end.
        if self.requests.last == 0 {
            cx.report(PeerEvent::LeaveEnded);
            return;
        }

        self.polling.stop();
        self.registration.leave(cx, &mut self.requests, is_cut_off);
    }

    // Messages of the seeds.

    /// Handles a message of a seed. Records of members do not change the member list here. They are
    /// reported as an event, and count once a quorum of seeds has sent them. An error means that
    /// the seed has broken the protocol.
    pub(crate) fn received(
        &mut self,
        cx: &mut Context,
        seed: Addr,
        message: ToPeer,
    ) -> Result<(), Breach> {
        // A seed sends the history of its lists before it grants anything. A peer with the data of
        // another network ends without a leave, whose hand-over would pass that data on.
        let is_foreign = match &message {
            ToPeer::SeedLists(lists) => !cx.config.network_mut().check_descent(lists),
            ToPeer::Granted { .. } => !cx.config.network_mut().check_descent(&[]),
            _ => false,
        };
        if is_foreign {
            cx.turn().stopped();
            return Ok(());
        }

        self.requests.connections.mark_heard(cx.now(), &seed);

        let report = |cx: &mut Context, report| cx.report(PeerEvent::SeedReported { seed, report });
        match message {
            ToPeer::Granted { request, .. } => self.granted(cx, seed, request),
            ToPeer::Denied { request, reason, known, .. } => {
                self.denied(cx, seed, request, reason, known);
            }
            ToPeer::List { request, records, more } => {
                return self.list_received(cx, seed, request, records, more);
            }
            ToPeer::Unchanged { request } => self.unchanged(cx, seed, request),
            ToPeer::NoMember { peer } => report(cx, SeedReport::Absent([peer].into())),
            ToPeer::Update(records) => report(cx, SeedReport::Records(records)),
            ToPeer::SeedLists(lists) => self.seed_lists_received(cx, seed, lists),
            // A numbered batch of changes, which may arrive twice.
            ToPeer::News { number, records, dropped } => {
                let is_new = self.polling.count_news(&seed, number);
                if is_new {
                    report(cx, SeedReport::Records(records));
                    if !dropped.is_empty() {
                        report(cx, SeedReport::Absent(dropped));
                    }
                }
            }
            // The answer to `request` has included all batches up to the number `news`.
            ToPeer::Told { request, news } => self.polling.mark_news_included(&seed, request, news),
        }
        Ok(())
    }

    /// Handles a seed's history of seed lists.
    fn seed_lists_received(&mut self, cx: &mut Context, seed: Addr, lists: Vec<SeedList>) {
        let revision = cx.config.network.revision();
        self.lists.received(cx, &mut self.requests.connections, seed, lists);
        self.lists.reconsider(cx, &self.requests.connections);

        // A new list may give a seed a new identity.
        if revision != cx.config.network.revision() {
            self.follow_pins(cx);
        }
    }

    /// Handles a seed's grant of a registration or of the leave. The request stays open, because
    /// the member list follows the grant of a registration.
    fn granted(&mut self, cx: &mut Context, seed: Addr, id: u64) {
        let Some(request) = self.requests.get(&seed, id).map(|open| open.request) else { return };
        match request {
            SeedRequest::Register(incarnation)
                if incarnation == cx.own.incarnation() && !cx.own.is_leaving() =>
            {
                self.requests.connections.set_refusal(&seed, None);
                if self.registration.add_accept(cx, seed) {
                    self.count_accepts(cx);
                }
            }
            SeedRequest::Leave if cx.own.is_leaving() => self.registration.leave_granted(cx.now()),
            _ => {}
        }
    }

    /// Handles a seed's denial of the request `id`. `known` is the greatest incarnation of this
    /// peer of which a seed has a record. The request fails, unless a higher incarnation can
    /// overcome the denial.
    fn denied(
        &mut self,
        cx: &mut Context,
        seed: Addr,
        id: u64,
        reason: String,
        known: Incarnation,
    ) {
        let Some(request) = self.requests.get(&seed, id).map(|open| open.request) else { return };

        // A refusal is shown as the reason why this peer is not ready. A member that registers
        // again stays one, whatever the answer.
        if matches!(request, SeedRequest::Register(_)) && !self.registration.is_member(cx) {
            self.requests.connections.set_refusal(&seed, Some(reason.clone()));
        }

        let (severity, what) = match request {
            SeedRequest::Register(_) => (Severity::Warn, "registration denied"),
            SeedRequest::Leave => (Severity::Warn, "leave denied"),
            SeedRequest::Refresh(_) => (Severity::Debug, "refresh denied"),
        };
        cx.log_reason(severity, what, "seed", seed, reason);

        // A seed denies a poll for changes (`Refresh`) while it does not vote yet. If it has sent
        // no list of seeds, it may be waiting for seeds that were removed. So this peer sends it
        // all the lists that it has.
        if matches!(request, SeedRequest::Refresh(_)) && self.lists.last_list_of(&seed).is_none() {
            lists::teach(cx, &mut self.requests.connections, seed, 0);
        }

        // If the seed knows this incarnation or a later one, register again with a higher
        // incarnation. Incarnations are start times, and other nodes refuse one that is many years
        // ahead of their clocks. So this peer does not try to exceed such a one (`may_exceed`).
        let is_outdated = known >= cx.own.incarnation() && may_exceed(known, cx.wall());
        if request == SeedRequest::Register(cx.own.incarnation()) && is_outdated {
            self.requests.end(id);
            cx.own.exceed(known);
            self.register_anew(cx);
        } else {
            self.request_failed(cx, id);
        }
    }

    /// Handles `Unchanged`, which ends a poll: the seed has no further changes for this peer.
    fn unchanged(&mut self, cx: &mut Context, seed: Addr, id: u64) {
        let request = self.requests.get(&seed, id).map(|open| open.request);
        let Some(SeedRequest::Refresh(version)) = request else { return };

        if let Some(open) = self.requests.end(id) {
            cx.limits.add_round_trip(cx.now(), seed, cx.now().since(open.started));
        }
        self.polling.answered();

        // The seed confirmed the digest sent with the request. If this peer's member list has
        // changed since, ignore the confirmation. The next poll compares again.
        if version == Some(self.view.version()) {
            cx.report(PeerEvent::SeedReported { seed, report: SeedReport::Same });
            self.polling.mark_list_received(&seed, id);
        }

        cx.report(PeerEvent::PollAnswered(seed));
    }

    /// Handles one frame of the member list with which a seed answers a registration or a poll.
    /// With `more`, further frames follow. The list is reported to the other parts once it is
    /// complete. A list over the limits is a breach of the protocol.
    fn list_received(
        &mut self,
        cx: &mut Context,
        seed: Addr,
        id: u64,
        mut records: Records,
        more: bool,
    ) -> Result<(), Breach> {
        // All seeds send the same records, so equal ones share their memory.
        self.view.reuse(&cx.members, &mut records);
        let Some(open) = self.requests.add_frame(seed, id, records, more)? else { return Ok(()) };

        if matches!(open.request, SeedRequest::Register(_)) {
            open.log_list(cx);
        }
        self.polling.answered();
        self.polling.mark_list_received(&seed, id);

        // Events are delivered in this order, so the list is evaluated before the handlers of the
        // other two run.
        cx.report(PeerEvent::SeedReported { seed, report: SeedReport::List(open.frames) });
        if matches!(open.request, SeedRequest::Refresh(_)) {
            cx.report(PeerEvent::PollAnswered(seed));
        }
        cx.report(PeerEvent::ListReceived);
        Ok(())
    }

    /// Adds a seed's report, and updates the members to what a quorum reports now.
    pub(crate) fn apply_report(&mut self, cx: &mut Context, seed: Addr, report: &SeedReport) {
        let changes = self.view.apply(cx.members.edit(), seed, report);
        report_changes(cx, seed, changes);
    }

    /// The members that the seeds lack, or have in an earlier state.
    pub(crate) fn forgotten(&self) -> impl Iterator<Item = Addr> {
        self.view.forgotten()
    }

    /// Takes the result of a probe, which may settle a member that the seeds have forgotten.
    pub(crate) fn probed(&mut self, cx: &mut Context, peer: Addr, result: Probed) {
        if self.view.is_forgotten(&peer) {
            let changes = self.view.probed(cx.members.edit(), peer, result);
            self.report_own_changes(cx, changes);
        }
    }

    /// Reports changes that no single seed has caused.
    fn report_own_changes(&self, cx: &mut Context, changes: Changes) {
        let first = cx.config.network.seeds().first().copied();
        if let Some(seed) = self.connections().first_connected().or(first) {
            report_changes(cx, seed, Arc::new(changes));
        }
    }

    /// Continues the attempt to register with the next seed, after one seed's member list was
    /// evaluated.
    pub(crate) fn list_evaluated(&mut self, cx: &mut Context) {
        if !cx.own.is_registered() {
            self.attempt(cx, Registration::ask_next_seed);
        }
    }

    // The list of seeds.

    /// Without a quorum, follows the seeds that still answer, or a changed CONFIG.
    fn follow_remaining(&mut self, cx: &mut Context) {
        let connections = &self.requests.connections;
        if connections.connected() < cx.quorum() {
            self.lists.follow_remaining(cx, connections);
        }
        self.lists.reconsider(cx, connections);
    }

    /// Handles a member's answer to a request of [`list_lookup`]. Its seed lists are used only if
    /// this peer still reaches no quorum of seeds. Too many lists are a breach of the protocol.
    pub(crate) fn member_lists_received(
        &mut self,
        cx: &mut Context,
        conn: Conn,
        lists: &[SeedList],
    ) -> Result<(), Breach> {
        if !can_be_taught(lists) {
            return Err(Breach);
        }

        list_lookup::end(cx, conn);
        if self.connections().connected() < cx.quorum() {
            self.lists.follow_member(cx, lists);
        }
        Ok(())
    }

    /// Handles a CONFIG that was read again. A peer with a quorum of seeds only compares it with
    /// the list in force. If there is no quorum, now or later, the peer tries the seeds in CONFIG.
    pub(crate) fn configure(
        &mut self,
        cx: &mut Context,
        seeds: Vec<Addr>,
        identities: Option<Vec<(Addr, Identity)>>,
    ) {
        self.lists.configure(cx, seeds, identities);
        self.lists.reconsider(cx, &self.requests.connections);
        self.follow_pins(cx);
    }

    /// Replaces the connections with seeds whose
    /// [pins](crate::proto::machine::network::Network::pin_of) have changed. Also dials the seeds
    /// again that were refused for their identity, because that may match now.
    fn follow_pins(&mut self, cx: &mut Context) {
        for seed in cx.config.network.seeds().to_vec() {
            let was_refused = self.connections().has_wrong_identity(&seed);
            let conn = self.connections().conn_of(&seed);
            let identity = conn.and_then(|conn| cx.connections.proven(conn));
            if was_refused || !cx.config.network.can_be(&seed, identity) {
                // The poll opens a new connection.
                self.hang_up(cx, seed);
                self.polling.refresh_now(cx);
            }
        }
    }

    /// Continues with the new seeds. If a quorum of them has accepted this peer, it is registered.
    pub(crate) fn seeds_replaced(&mut self, cx: &mut Context) {
        let seeds = cx.config.network.seeds().to_vec();
        let quorum = cx.quorum();
        self.registration.drop_replaced(&seeds);
        self.requests.drop_replaced(cx);

        // The reports and accepts of the remaining seeds may be a quorum of the new list.
        let changes = self.view.set_seeds(cx.members.edit(), &seeds, quorum);
        self.count_accepts(cx);

        self.polling.seeds_replaced(cx);
        self.register(cx);
        self.report_own_changes(cx, changes);
    }
}

/// Reports changes of the member list to the other parts, and remembers the identities that they
/// have replaced.
fn report_changes(cx: &mut Context, seed: Addr, changes: Arc<Changes>) {
    for previous in &changes.previous_identities {
        cx.members.add_previous_identity(cx.now(), *previous);
    }
    if !changes.is_empty() {
        cx.report(PeerEvent::ChangesAccepted { seed, changes });
    }
}
