//! Dispatches the events that a peer's parts report to each other.

use std::collections::BTreeSet;

use super::PeerMachine;
use super::context::{Authority, PeerEvent, may_exceed};
use super::failure_detector::probes::Reason;
use super::failure_detector::{Defence, FailureDetector};
use super::membership::seed_client::SeedClient;
use super::membership::seed_reports::{Changes, MemberChange};
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::machine::Conn;
use crate::proto::machine::commands::PeerReply;
use crate::proto::machine::event::Severity;
use crate::proto::membership::registry::{Record, Status};
use crate::proto::message::signal::Signal;
use crate::proto::message::{Detection, Members};

/// Up to this many member changes are all applied one by one. In a larger batch, only members that
/// some part tracks are handled (see `relevant`).
const FEW_CHANGES: usize = 64;

impl PeerMachine {
    /// Dispatches pending events depth-first: any events that a handler reports run before the next
    /// one.
    pub(super) fn carry(&mut self) {
        for event in self.cx.take_events() {
            self.handle_event(event);
            self.carry();
        }
    }

    fn handle_event(&mut self, event: PeerEvent) {
        let cx = &mut self.cx;
        match event {
            PeerEvent::LinkUp { peer, conn, opened_here } => {
                self.link_up((conn, peer), opened_here);
            }
            PeerEvent::LinkReplaced { peer, conn } => self.forget_link((conn, peer)),
            PeerEvent::LinkDown { peer, conn, incarnation, since, unexpected } => {
                self.forget_link((conn, peer));
                SeedClient::report_links_soon(&mut self.cx);
                self.gossip.choose_place(&mut self.cx, false);
                if self.cx.leaving {
                    return;
                }
                if unexpected && !self.detector.is_departing(&self.cx, &peer) {
                    self.overlay.link_lost(&self.cx, (peer, incarnation), since);
                    self.detector.link_lost(&mut self.cx, (peer, incarnation));
                    self.carry();
                }
                self.fill_links();
            }
            PeerEvent::LinkFailed { peer, error } => {
                if cx.authority() == Authority::Peers {
                    self.seedless.contact_failed(cx, peer, &error);
                    self.carry();
                }
                self.overlay.dial_failed(&mut self.cx, &self.detector, peer, error);
            }
            PeerEvent::PlaceChanged => self.gossip.choose_place(&mut self.cx, false),
            PeerEvent::Unlink(peer) => self.overlay.unlink(cx, peer),
            PeerEvent::FillLinks => self.fill_links(),

            PeerEvent::NotLinked(peer) => self.detector.not_linked(cx, peer),
            PeerEvent::Answered { peer, incarnation } => {
                self.overlay.is_reachable(&peer);
                if cx.authority() == Authority::Peers {
                    self.seedless.answered(cx, (peer, incarnation));
                }
            }
            PeerEvent::SuspectAnswered { peer, incarnation } => {
                self.detector.refuted(cx, (peer, incarnation), peer);
            }
            PeerEvent::Refuted { peer, incarnation } => {
                self.overlay.refuted(cx, peer, incarnation);
                self.carry();
                if !self.cx.is_scale_free() {
                    // If one suspect answers, a network partition has probably healed. So the other
                    // suspects may answer too, and may have data that this peer lacks.
                    self.detector.probe_suspects(&mut self.cx);
                    self.fill_links();
                }
            }
            PeerEvent::Probe { peer, incarnation } => {
                let reason = Reason::Drawn;
                self.detector.probes.start(cx, (peer, incarnation), reason);
            }
            PeerEvent::ReportDeath { peer, incarnation, text } => {
                self.seeds.report_death(cx, (peer, incarnation), &text);
            }
            PeerEvent::DeathAgreed { peer, incarnation, witnesses } => {
                // The suspicion may have ended in the meantime.
                if self.detector.is_suspected_in(&peer, incarnation) {
                    let death = (peer, incarnation, witnesses);
                    self.seedless.death_agreed(cx, death);
                }
            }
            PeerEvent::DeathReported { conn, from, peer, incarnation } => {
                let (link, suspect) = ((conn, from), (peer, incarnation));
                self.detector.notice_received(cx, link, suspect);
            }
            PeerEvent::Accused { conn, by, incarnation } => self.refute(conn, by, incarnation),
            PeerEvent::TakenForDead { by } => self.taken_for_dead(by),
            PeerEvent::Departing(peer) => self.detector.departs(cx, peer, None),
            PeerEvent::Expected(peer) => self.detector.expect_start(self.cx.now, peer),

            PeerEvent::MemberRenewed { peer, incarnation } => {
                self.overlay.is_reachable(&peer);
                self.detector.member_renewed(cx, (peer, incarnation));
            }
            PeerEvent::MemberGone { peer, record } => self.member_gone(peer, &record),
            PeerEvent::MembersChanged => {
                self.gossip.choose_place(&mut self.cx, false);
                self.members_changed();
            }
            PeerEvent::OwnRecord(record) => {
                if self.seedless.own_record(cx, &record) {
                    self.own_record(&record);
                }
            }
            PeerEvent::Exceed(known) => self.exceed(known),
            PeerEvent::Removed => {
                self.detector.forget_all(cx);
                self.overlay.unlink_all(cx);
            }
            PeerEvent::RecordsLearned { conn, from, reply } => {
                self.seedless.reply(cx, self.replica.store(), (conn, from), reply);
            }

            PeerEvent::SeedReported { seed, report } => {
                let changes = self.seeds.view.apply(&mut cx.members, seed, &report);
                self.apply_changes(seed, &changes);
            }
            PeerEvent::ListReceived { seed, is_missing } => {
                self.seeds.list_evaluated(cx, (seed, is_missing));
            }
            PeerEvent::SeedsReplaced => {
                self.seeds_replaced();
                self.claims.ask_anew(&mut self.cx);
            }
            PeerEvent::ClaimMessage { seed, message } => self.seeds.send_urgent(cx, seed, message),
            PeerEvent::Registered => {
                self.claims.ask_anew(cx);
                self.start_initial_sync();
            }

            PeerEvent::CheckInitialSync => self.check_initial_sync(),
            PeerEvent::CheckCaughtUp => self.check_caught_up(),
            PeerEvent::AskReplica { peer, number } => {
                self.inspector.ask_replica(cx, (peer, number));
            }
            PeerEvent::ReplicaAnswered { peer, context } => {
                self.initial_sync.answered(&peer, context);
            }
            PeerEvent::SyncStore(conn) => self.replica.begin_sync(&mut self.cx.turn(), conn),
            PeerEvent::ServeStore => {
                self.replica.release_requests(&mut self.cx.turn());
            }
            PeerEvent::Stop => self.stop(),
        }
    }

    fn link_up(&mut self, (conn, peer): (Conn, Addr), opened_here: bool) {
        self.detector.forget_departure(&peer);
        self.detector.end_rest(&peer);
        self.gossip.plumtree.link_up(self.cx.now, conn, peer, false);
        self.cx.turn().send(conn, Signal::Hello);
        SeedClient::report_links_soon(&mut self.cx);
        self.gossip.choose_place(&mut self.cx, false);
        FailureDetector::ping(&mut self.cx, vec![conn]);
        if self.cx.authority() == Authority::Peers {
            // The neighbour answers with the writes that its replica has.
            self.initial_sync.ask(self.cx.now, peer);
            self.seedless.greet(&mut self.cx, conn, opened_here);
        }
        if opened_here {
            // This fetches messages that were published before the link was up.
            self.gossip.plumtree.begin_sync(&mut self.cx.turn(), conn, true);
        }
        let is_behind = self.cx.authority() == Authority::Peers && !self.seedless.has_caught_up();
        if opened_here || is_behind {
            self.replica.begin_sync(&mut self.cx.turn(), conn);
        }
        self.tags.link_up(&mut self.cx, conn);
        self.gossip.start_publishing(&mut self.cx);
    }

    fn forget_link(&mut self, (conn, peer): (Conn, Addr)) {
        self.gossip.plumtree.link_down(conn);
        self.replica.link_down(conn);
        if self.cx.authority() == Authority::Peers {
            self.initial_sync.answered(&peer, None);
            self.check_initial_sync();
            if self.seedless.link_down(conn) {
                self.check_caught_up();
            }
        }
    }

    pub(super) fn fill_links(&mut self) {
        self.overlay.fill(&mut self.cx, &self.detector);
        self.carry();
    }

    /// Updates what depends on the list of members after a change.
    fn members_changed(&mut self) {
        self.detector.check_all(&mut self.cx);
        self.carry();
        self.fill_links();
        self.check_caught_up();
        let (mut turn, census) = self.cx.census();
        self.gossip.plumtree.members_changed(&mut turn, &census);
    }

    fn member_gone(&mut self, peer: Addr, record: &Record) {
        self.detector.member_gone(&mut self.cx, &peer, record.incarnation);
        self.initial_sync.answered(&peer, None);
        self.tags.member_gone(&self.cx, &peer);
        let gone = (peer, record.incarnation, record.status);
        self.overlay.member_gone(&mut self.cx, gone);
    }

    /// Handles the changes that a seed's report has caused in the accepted list.
    fn apply_changes(&mut self, seed: Addr, changes: &Changes) {
        for previous in &changes.previous_identities {
            self.cx.previous_identities.add(self.cx.now, *previous);
        }
        for change in &changes.members {
            let is_alive = matches!(change, MemberChange::Accepted(_, record) if record.status == Status::Alive);
            if !is_alive && change.peer() != self.cx.me() {
                self.tags.member_gone(&self.cx, &change.peer());
            }
        }
        if changes.members.len() <= FEW_CHANGES {
            changes.members.iter().for_each(|change| self.apply_change(seed, change));
        } else {
            for change in self.relevant(&changes.members) {
                self.apply_change(seed, change);
            }
            let count = changes.members.len().to_string();
            let keys = vec![("seed", seed.to_string()), ("changes", count)];
            self.cx.turn().note(Severity::Debug, "many members changed", keys);
        }
        if !changes.members.is_empty() {
            let me = self.cx.me();
            self.cx.turn().reply(PeerReply::Members { events: changes.events(), but: me });
        }
        if !changes.is_empty() {
            let peers = changes.members.iter().map(MemberChange::peer);
            if changes.reordered || !self.gossip.keeps_place(&self.cx, peers) {
                self.gossip.choose_place(&mut self.cx, false);
            }
            self.members_changed();
        }
    }

    /// Selects the changes about this peer, or about members that some part tracks. These are few,
    /// even when ten thousand members vanish.
    fn relevant<'a>(&self, changes: &'a [MemberChange]) -> Vec<&'a MemberChange> {
        let mut known: BTreeSet<Addr> = self.detector.known_peers().copied().collect();
        known.extend(self.overlay.avoided().chain(self.cx.neighbours.keys()));
        known.insert(self.cx.me());
        let place = |peer: &Addr| changes.binary_search_by_key(peer, MemberChange::peer).ok();
        known.iter().filter_map(|peer| changes.get(place(peer)?)).collect()
    }

    fn apply_change(&mut self, seed: Addr, change: &MemberChange) {
        match change {
            MemberChange::Accepted(peer, record) if *peer == self.cx.me() => {
                self.own_record(record);
            }
            MemberChange::Accepted(peer, record) => match record.status {
                Status::Alive => {
                    let incarnation = record.incarnation;
                    self.cx.report(PeerEvent::MemberRenewed { peer: *peer, incarnation });
                }
                Status::Left => self.member_gone(*peer, record),
                Status::Dead => {
                    let death = (seed, *peer, record);
                    self.detector.log_death(&mut self.cx, death);
                    self.member_gone(*peer, record);
                }
            },
            MemberChange::Dropped(peer, record) => self.member_forgotten(*peer, record),
        }
        self.carry();
    }

    /// Handles the removal of a member's record: the seeds have lost it, or dropped it because it
    /// was old.
    fn member_forgotten(&mut self, peer: Addr, record: &Record) {
        if peer == self.cx.me() {
            if !self.cx.leaving {
                self.cx.turn().note(
                    Severity::Warn,
                    "rejoining",
                    vec![("registry", "absent".to_owned())],
                );
                // Seeds do not readmit an incarnation whose record they dropped, so take a higher
                // incarnation.
                self.exceed(self.cx.incarnation);
            }
            return;
        }
        self.detector.member_forgotten(&mut self.cx, &peer);
        if let Some(neighbour) = self.cx.neighbours.get_mut(&peer) {
            // The member may be registering again, so give its link a newcomer's grace period.
            neighbour.unregistered_since = self.cx.now;
        }
        if record.status == Status::Alive {
            let reason = "no quorum of seeds knows it".to_owned();
            let keys = vec![("peer", peer.to_string()), ("reason", reason)];
            self.cx.turn().note(Severity::Info, "member forgotten", keys);
        }
    }

    fn seeds_replaced(&mut self) {
        self.seeds.drop_replaced(&mut self.cx);
        let (seeds, quorum) = (self.cx.config.network.seeds().to_vec(), self.cx.quorum());
        let changes = self.seeds.view.set_seeds(&mut self.cx.members, &seeds, quorum);
        self.seeds.seeds_replaced(&mut self.cx);
        self.carry();
        let seed = self.seeds.first_connected().or(seeds.first().copied());
        if let Some(seed) = seed {
            self.apply_changes(seed, &changes);
        }
    }

    // This peer's own membership.

    /// Raises this peer's incarnation above `known`, and announces the new incarnation.
    fn exceed(&mut self, known: Incarnation) {
        self.cx.exceed(known);
        self.tags.renew(&mut self.cx);
        match self.cx.authority() {
            Authority::Seeds => self.seeds.register_anew(&mut self.cx),
            Authority::Peers => self.seedless.announce_self(&mut self.cx),
            Authority::Nobody => {}
        }
        self.carry();
    }

    /// Raises this peer's incarnation if a record has this peer as dead or left, or in a later
    /// incarnation.
    fn own_record(&mut self, record: &Record) {
        let is_over = match record.status {
            Status::Alive => record.incarnation > self.cx.incarnation,
            Status::Left | Status::Dead => record.incarnation >= self.cx.incarnation,
        };
        if is_over && !self.cx.leaving && may_exceed(record.incarnation, self.cx.wall()) {
            let status = format!("{:?}", record.status).to_lowercase();
            self.cx.turn().note(Severity::Warn, "rejoining", vec![("registry", status)]);
            self.exceed(record.incarnation);
        }
    }

    /// Answers a suspect notice about this peer. If enough members suspect this peer, also raises
    /// its incarnation.
    fn refute(&mut self, conn: Conn, by: Option<Addr>, incarnation: Incarnation) {
        let peer = self.cx.me();
        let is_present = incarnation == self.cx.incarnation;
        if is_present && by.is_some_and(|by| self.defend(by)) {
            let incarnation = self.cx.incarnation;
            let links = self.cx.links();
            self.cx.turn().send_many(links, Detection::Refute { peer, incarnation });
        }
        let incarnation = self.cx.incarnation;
        self.cx.turn().send(conn, Detection::Refute { peer, incarnation });
    }

    /// Returns whether this peer has raised its incarnation because of a suspicion.
    fn defend(&mut self, by: Addr) -> bool {
        match self.detector.accused(&self.cx, by) {
            Defence::Answer => false,
            Defence::RequestNews => {
                self.seeds.refresh_now(&mut self.cx);
                false
            }
            Defence::Refute => {
                let incarnation = self.cx.incarnation;
                let keys = vec![("incarnation", incarnation.saturating_add(1).to_string())];
                self.cx.turn().note(Severity::Warn, "refuting suspicion", keys);
                self.exceed(incarnation);
                true
            }
        }
    }

    fn taken_for_dead(&mut self, by: Addr) {
        if self.cx.authority() != Authority::Peers {
            self.defend(by);
        } else if !self.is_removed() && !self.overlay.is_avoided(self.cx.now, &by) {
            // Dial `by` to learn whether it lists this peer as dead or as removed. Do not dial if
            // `by` has just refused a link, since it would refuse again.
            self.cx.call(by);
        }
    }

    // The store.

    /// Whether the seeds, or a neighbour that has caught up, have sent the list of members.
    pub(super) fn has_member_list(&self) -> bool {
        let cx = &self.cx;
        match cx.authority() {
            Authority::Seeds => {
                let has_lists = self.seeds.lists_received() >= cx.quorum();
                cx.registered && (has_lists || !cx.config.network.has_seeds())
            }
            Authority::Peers => self.seedless.has_list(),
            Authority::Nobody => true,
        }
    }

    fn check_initial_sync(&mut self) {
        if self.cx.authority() == Authority::Peers && self.initial_sync.is_under_way() {
            let has_fetched = self.initial_sync.has_fetched(self.cx.now, self.replica.store());
            if self.seedless.awaits_data(&mut self.cx, has_fetched) {
                return;
            }
        }
        let cx = &self.cx;
        let knows_others = match cx.authority() {
            Authority::Seeds => self.has_member_list(),
            Authority::Peers => {
                self.seedless.are_names_tried(self.cx.now) && cx.connections.dialled_links() == 0
            }
            Authority::Nobody => true,
        };
        let store = (self.replica.store(), self.replica.last_part());
        self.initial_sync.check(&mut self.cx, store, knows_others);
        self.carry();
    }

    pub(super) fn check_caught_up(&mut self) {
        self.check_initial_sync();
        if self.cx.authority() == Authority::Peers {
            let parts = (&self.overlay, self.replica.store(), &self.initial_sync);
            self.seedless.check_caught_up(&mut self.cx, parts);
            self.carry();
        }
    }

    /// Starts a round of anti-entropy. Returns the number of partners.
    pub(super) fn start_sync_round(&mut self) -> usize {
        let round = self.gossip.start_round(&mut self.cx, &self.detector, &mut self.replica);
        let (partners, count) = round;
        self.tags.compare(&mut self.cx, partners.clone());
        if self.cx.authority() == Authority::Peers {
            let digest = self.cx.members.status_digest();
            self.cx.turn().send_many(partners, Members::Digest(digest));
        }
        count
    }
}
