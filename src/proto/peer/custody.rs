//! Connects the parts that keep data safe while members come and go: `peer_states`, `copies`,
//! `copy_waits`, `hand_over` and `data_state` (docs/design/turnover.md).

use super::PeerMachine;
use super::context::Context;
use super::copy_waits::{CopyWaits, Parts, Progress};
use super::data_state::Standing;
use super::hand_over::{HandOver, Holdings, warn_of_loss};
use super::leave_hand_over::{self, LeaveHandOver};
use super::order::DeliveryOrder;
use super::overlay::neighbours::NeighbourReplica;
use crate::proto::base::address::Addr;
use crate::proto::base::planted::Flaw;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::base::{advice, replica_name};
use crate::proto::flow::OpenPaths;
use crate::proto::kv::key_life::KeyLife;
use crate::proto::machine::commands::ToHost;
use crate::proto::machine::{Conn, Remote};
use crate::proto::message::Breach;
use crate::proto::message::custody::{Custody, PeerState, ReplicaState};

impl PeerMachine {
    /// Number of writes at this peer's address that no other replica is known to have on disk.
    pub fn writes_only_here(&self) -> u64 {
        self.count_own_unseen(self.replica.store().context(), &self.copies.anywhere())
    }

    /// Number of `writes` that were made at this peer's address, and that `theirs` lacks.
    fn count_own_unseen(&self, writes: &VersionVector, theirs: &VersionVector) -> u64 {
        self.replica.store().count_unseen(writes, theirs, |name| {
            replica_name::parse(name).is_some_and(|(at, _)| self.cx.me() == at.into())
        })
    }

    /// Whether this replica has had the data of the network, in this run or an earlier one.
    pub fn was_ever_synced(&self) -> bool {
        self.data.has_had_data()
    }

    /// Why this replica refuses an export, which would pass for a whole backup. None if it has had
    /// the data of the network.
    pub fn export_refusal(&self) -> Option<String> {
        if self.data.standing(&self.cx) == Standing::Whole {
            return None;
        }

        let unheard: Vec<Addr> = self.cx.lineage.unheard().iter().copied().collect();
        if unheard.is_empty() {
            return Some(
                "its export may lack their keys; GET /ready names what it waits for".into(),
            );
        }
        let advice = advice::CONTACTS_UNHEARD.words(self.cx.config.reader);
        Some(format!("waiting for {}; {advice}", Addr::join(&unheard)))
    }

    /// Checks at the end of a turn whether the replica has the data of the network.
    pub(super) fn check_data(&mut self) {
        if !self.cx.own.has_started() {
            return;
        }
        let around = self.authority.surroundings(&self.cx, &self.data);
        self.data.check(&mut self.cx, &mut self.replica, around);

        // A store that moves to another address is listed under that one.
        let moves = self.keeps_store && self.cx.own.is_stopping();
        let stays_on_disk = self.has_disk && !moves;
        let keys = if stays_on_disk { self.replica.store().key_life() } else { KeyLife::None };
        let is_on_disk = self.replica.disk.is_durable(self.replica.disk.last_batch());
        self.data.report_disk(&mut self.cx, keys, is_on_disk);

        if self.data.is_log_due(self.cx.now()) {
            self.log_wait();
        }
    }

    /// Sends whether this peer stops, and whether its replica has the data of the network.
    pub(super) fn send_state(&mut self, conns: Vec<Conn>) {
        let replica = if !self.cx.config.store.replicates {
            ReplicaState::Absent
        } else if self.data.is_ready() {
            ReplicaState::Synced(self.replica.disk.confirmed(self.replica.store().context()))
        } else {
            ReplicaState::Fetching
        };

        let unheard: Vec<Addr> = self.cx.lineage.unheard().iter().copied().collect();
        if !unheard.is_empty() {
            self.cx.turn().send_many(conns.clone(), Custody::Unheard(unheard));
        }
        let state = PeerState { is_stopping: self.cx.own.is_stopping(), replica };
        self.cx.turn().send_many(conns, Custody::State(state));
    }

    /// Reports over a new link that this replica has never had the data. The state has to follow.
    pub(super) fn send_if_newcomer(&mut self, conn: Conn) {
        if self.cx.config.store.replicates && !self.data.has_had_data() {
            self.cx.send_if_understood(vec![conn], Custody::Newcomer.into());
        }
    }

    /// Sends the state over a new link, or before the answer to a question.
    pub(super) fn send_first_state(&mut self, conn: Conn) {
        self.send_state(vec![conn]);
        if self.cx.is_blocked {
            self.cx.turn().send(conn, Custody::Blocked(true));
        }
    }

    /// Calls `act` with the waits for copies, and the parts on which they depend.
    pub(super) fn with_copy_waits(
        &mut self,
        act: impl FnOnce(&mut CopyWaits, &mut Context, &mut Parts<'_>),
    ) {
        let mut parts = Parts {
            replica: &mut self.replica,
            copies: &self.copies,
            states: &self.states,
            claims: &self.claims,
        };
        act(&mut self.copy_waits, &mut self.cx, &mut parts);
    }

    /// The links over which this peer's own writes are pushed: those of the tree, and that of the
    /// neighbour which confirms copies first.
    pub(super) fn paths_of_own_writes(&self) -> OpenPaths {
        let mut paths = self.paths();
        if let Some(quickest) = self.copy_waits.quickest()
            && !paths.eager.contains(&quickest)
            && !self.flow.uplink.is_backed_up(self.cx.now(), quickest)
        {
            paths.eager.push(quickest);
        }
        paths
    }

    /// Sends the writes that do not wait for this peer's disk, and requests their copies.
    pub(super) fn push_own_writes(&mut self) {
        // Only tests plant flaws, to show that the checkers find them.
        if self.cx.config.flaw() == Flaw::SkipsSync {
            let paths = self.paths_of_own_writes();
            self.replica.persisted(&mut self.cx.turn(), &self.flow.uplink, u64::MAX, &paths);
        }

        if self.replica.disk.has_due_push() {
            let paths = self.paths_of_own_writes();
            self.replica.push_due(&mut self.cx.turn(), &self.flow.uplink, &paths);
        }
        if let Some(last) = self.replica.disk.sent_ahead.take() {
            self.with_copy_waits(|waits, cx, parts| waits.request_ahead(cx, parts, last));
        }
    }

    /// Counts a neighbour's receipt or ping as progress of this peer's writes, if those are still
    /// on their way: the link is slow, or the neighbour gets earlier writes first. A neighbour
    /// pings while a long frame arrives. Otherwise only a copy counts, because receipts also come
    /// from a neighbour whose disk hangs.
    pub(super) fn note_transfer_progress(&mut self, conn: Conn, progress: Progress) {
        let uplink = &self.flow.uplink;
        let gets_earlier_writes =
            self.replica.feeds.needs_offers(conn) && uplink.awaits_receipt(conn);
        if gets_earlier_writes || uplink.is_receipt_late(self.cx.now(), conn) {
            self.copy_waits.mark_progress(&self.cx, &self.states, conn, progress);
        }
    }

    /// Sends the neighbours what has changed in this turn: the copies that this peer or they wait
    /// for, this peer's state, and whether its disk takes writes.
    pub(super) fn tick_custody(&mut self) {
        if !self.replica.disk.uncopied.is_empty() {
            self.with_copy_waits(CopyWaits::begin);
        }
        self.copies.confirm(&mut self.cx, &mut self.replica);
        if self.data.has_had_data() {
            self.copies.report_snapshot(&mut self.cx, &self.replica);
        }

        let has_state_changed = self.states.update(self.cx.own.is_stopping(), self.data.is_ready());
        let has_unheard_changed = self.cx.lineage.take_unheard_change();
        if has_state_changed || has_unheard_changed {
            self.send_state(self.cx.links());
        }

        // A peer whose disk takes no writes is a dead end for them, so its neighbours link around
        // it.
        let is_blocked =
            self.replica.disk.is_stalled() || self.replica.room.is_lacking(self.cx.now());
        if is_blocked != self.cx.is_blocked {
            self.cx.is_blocked = is_blocked;
            let links = self.cx.links();
            self.cx.turn().send_many(links, Custody::Blocked(is_blocked));
            self.fill_links();
        }
    }

    /// Handles the state of a member, from a link or before the answer to a question.
    pub(super) fn state_received(&mut self, peer: Addr, state: &PeerState) -> Result<(), Breach> {
        if matches!(&state.replica, ReplicaState::Synced(writes) if !writes.is_sane()) {
            return Err(Breach);
        }
        self.data.state_reported(&self.cx, self.replica.store(), peer, &state.replica);
        Ok(())
    }

    /// Handles a neighbour's message about the safety of data: its state, a step of a hand-over, or
    /// a step of a client's wait for copies. Returns a breach if it is malformed or out of place.
    pub(super) fn custody_received(
        &mut self,
        link: Remote,
        message: Custody,
    ) -> Result<(), Breach> {
        let conn = link.conn;
        match message {
            Custody::State(state) => {
                // Once `neighbour_stops` has marked the neighbour, `writes_reported` no longer
                // counts its writes as copies. It records them separately: if the whole network
                // stops, they are still safe on that neighbour's disk.
                if state.is_stopping {
                    self.neighbour_stops(link);
                    if let ReplicaState::Synced(writes) = &state.replica
                        && writes.is_sane()
                    {
                        self.writes_reported(link, writes);
                    }
                }
                self.replica_reported(link, &state.replica);
                self.with_copy_waits(|waits, cx, parts| waits.state_reported(cx, parts, conn));
                return self.state_received(link.addr, &state);
            }
            Custody::Newcomer => {
                self.overlay.set_replica(&mut self.cx, &link.addr, NeighbourReplica::New)
            }
            Custody::TakingSnapshot => {
                self.copy_waits.mark_progress(&self.cx, &self.states, conn, Progress::Taken)
            }

            Custody::Unheard(unheard) => {
                return self.data.unheard_reported(&self.cx, link.addr, unheard);
            }

            // The neighbour has sent its leave. This peer confirms that until it has sent its own,
            // even if it stops too.
            Custody::Question { serial: serial @ leave_hand_over::SERIAL, .. } => {
                if !self.cx.own.is_leaving() {
                    self.cx.turn().send(conn, Custody::Answer { serial, lacking: Vec::new() });
                }
            }

            // The neighbour stops, and asks which of its messages this peer lacks. A peer that
            // stays answers, and also announces which writes it has. One that stops too sends its
            // state instead.
            Custody::Question { .. } if self.cx.own.is_stopping() => self.send_state(vec![conn]),
            Custody::Question { serial, messages } => {
                let lacking = self.gossip.list().lacking_of(&messages)?;
                self.replica.send_context(&mut self.cx.turn(), conn, false);
                self.cx.turn().send(conn, Custody::Answer { serial, lacking });
            }
            Custody::Answer { serial: leave_hand_over::SERIAL, .. } => {
                if let Some(leave) = &mut self.leave_hand_over {
                    leave.confirmed(&mut self.cx, link);
                }
            }
            // This peer hands over. An answer after the end of the hand-over is ignored.
            Custody::Answer { serial, lacking } => {
                let result = self.with_hand_over(|hand_over, cx, own| {
                    hand_over.answered(cx, own, link, serial, &lacking)
                });
                return result.unwrap_or(Ok(()));
            }

            // The neighbour's disk takes no writes, or takes them again. It passes none on
            // meanwhile, so this peer may need a link to another member.
            Custody::Blocked(is_blocked) => {
                self.data.set_blocked(link.addr, is_blocked);
                self.overlay.set_blocked(&mut self.cx, &link.addr, is_blocked);
                self.fill_links();
            }
            // The neighbour wants only messages up to this age.
            Custody::History(history) => self.gossip.on_history(&mut self.cx.turn(), conn, history),
            Custody::AskTimeLeft(samples) => {
                return self.replica.answer_time_left(&mut self.cx.turn(), conn, &samples);
            }
            Custody::TimeLeft(left) => self.replica.on_time_left(&mut self.cx.turn(), conn, &left),
            Custody::Recap(recap) => return self.recap_received(&recap),
            Custody::Digest(digest) => self.replica.on_digest(&mut self.cx.turn(), conn, digest),
            Custody::Versions(list) if !list.context.is_sane() => return Err(Breach),
            Custody::Versions(list) => {
                self.replica.on_version_list(&mut self.cx.turn(), conn, *list)
            }
            // These are parts of the answer to `Inspection::AskWrites`, which does not use a link.
            Custody::Unconfirmed(_) | Custody::Unwritten(_) | Custody::Recovered => {
                return Err(Breach);
            }

            // A client waits for copies of a write: at the neighbour, or at this peer.
            Custody::AwaitCopy(dot) | Custody::Copied(dot) if !dot.is_sane() => return Err(Breach),
            Custody::AwaitCopy(dot) => {
                if self.cx.config.store.replicates {
                    self.copies.request_received(conn, &dot);
                }
            }
            Custody::Copied(dot) => {
                self.writes_reported(link, &[(dot.replica, dot.count)].into_iter().collect())
            }
        }
        Ok(())
    }

    /// Notes the state of a neighbour's replica, which decides whether it counts as a copy.
    fn replica_reported(&mut self, link: Remote, state: &ReplicaState) {
        let before = self.cx.neighbours.get(&link.addr).map(|neighbour| neighbour.replica);
        let replica = match state {
            ReplicaState::Absent => NeighbourReplica::Absent,
            ReplicaState::Fetching if before == Some(NeighbourReplica::New) => return,
            ReplicaState::Fetching | ReplicaState::Synced(_) => NeighbourReplica::Established,
        };
        self.overlay.set_replica(&mut self.cx, &link.addr, replica);
        if replica == NeighbourReplica::Absent {
            self.fill_links();
        }
    }

    /// Handles a neighbour's announcement of the writes on its disk. If it `is_whole`, it is that
    /// replica's context, and otherwise only the entries that have changed.
    pub(super) fn writes_announced(
        &mut self,
        link: Remote,
        writes: &VersionVector,
        is_whole: bool,
    ) {
        // This peer may be falling behind, so measure how long the missing writes take.
        let is_sampling = self.lag.wake_at().is_some();
        if !is_sampling && !self.replica.store().covers(writes) {
            self.lag.watch(self.cx.now());
        }

        // `data` waits for announced writes, and the peer is not ready if they fail to arrive. A
        // neighbour that stops passes its writes to one member only, which may be another one. So a
        // synced replica does not wait for those.
        let awaits_writes = !self.states.is_stopping(link.conn) || !self.data.is_synced();
        if awaits_writes {
            // An announcement may have only the changes. `copies` tracks which writes each
            // neighbour has, and so supplies the rest from the earlier announcements.
            let earlier = self.copies.at(&link.addr);
            self.data.announced(&self.cx, &self.replica, link.addr, writes, is_whole, earlier);
        }

        self.writes_reported(link, writes);
    }

    /// Notes writes on a neighbour's disk. They count as copies only if that neighbour stays.
    fn writes_reported(&mut self, link: Remote, writes: &VersionVector) {
        let renumbering = self.replica.check_report(&mut self.cx.turn(), writes);
        self.follow_renumbering(renumbering);

        let store = self.replica.store();
        if self.states.is_stopping(link.conn) {
            return self.copies.add_stopped(store, writes);
        }

        // A backlog may be from before a restart, and so have another name.
        let nothing = VersionVector::new();
        let had = self.copies.at(&link.addr).unwrap_or(&nothing);
        let has_current_writes = writes.get(store.name()) > had.get(store.name());
        if has_current_writes || self.count_own_unseen(writes, had) > 0 {
            self.copy_waits.mark_progress(&self.cx, &self.states, link.conn, Progress::Taken);
        }

        self.copies.reported(&self.cx, store, link, writes);
        self.with_copy_waits(|waits, cx, parts| waits.check(cx, parts, Some(link.conn)));
    }

    /// Handles the news that a neighbour has begun its stop.
    pub(super) fn neighbour_stops(&mut self, link: Remote) {
        self.states.mark_stopping(link.conn);
        self.data.neighbour_stops(&link.addr);
        self.replica.sources.supplier(link.conn).is_stopping = true;

        // The writes that it has reported so far are now at a replica that stops.
        if let Some(writes) = self.copies.at(&link.addr).cloned() {
            self.writes_reported(link, &writes);
        }
        self.member_ends(link.addr);
    }

    /// Stops relying on a member that stops or no longer runs.
    pub(super) fn member_ends(&mut self, peer: Addr) {
        self.copies.forget(&peer);
        self.gossip.custody.forget_holder(&peer);
        if let Some(hand_over) = &mut self.hand_over {
            hand_over.member_stops(peer);
        }
        if let Some(leave) = &mut self.leave_hand_over {
            leave.mark_group_stop();
        }
    }

    /// Counts any message of a neighbour as progress of a hand-over, if that neighbour stays and
    /// payloads are on their way to it.
    pub(super) fn note_hand_over_progress(&mut self, conn: Conn) {
        if let Some(hand_over) = &mut self.hand_over
            && self.flow.uplink.awaits_receipt(conn)
            && !self.states.is_stopping(conn)
        {
            hand_over.mark_progress(self.cx.now());
        }
    }

    // The stop.

    /// Whether a message may be published: before the stop, or if the program has posted it before.
    pub(super) fn takes_messages(&self) -> bool {
        !self.cx.own.is_stopping() || self.hand_over.as_ref().is_some_and(HandOver::awaits_posted)
    }

    /// Handles the command to stop: refuses new work, and begins the [hand-over](HandOver).
    /// `posted` is the number of messages that the program has submitted before, and that the host
    /// has not passed to this machine yet.
    pub(super) fn begin_stop(&mut self, posted: u64) {
        let knows_members = self.has_member_list();
        let cx = &mut self.cx;

        // A repeated command only adds its messages. After the hand-over it is too late for them.
        if let Some(hand_over) = &mut self.hand_over {
            hand_over.add_posted(posted);
            return;
        }
        if cx.own.is_stopping() {
            warn_of_loss(cx, "gossip may be lost", posted, "it was posted during the leave");
            return;
        }

        self.lifecycle.begin_stop(cx);
        self.claims.leave(cx);

        // The data has to reach only one other member, and a second copy would only delay the stop.
        self.flow.uplink.prefer_one_neighbour(cx.now());
        self.replica.begin_stop(&mut cx.turn());

        // A process that takes its store to another address has no writes to hand over.
        let gives_up_store = cx.config.store.replicates && !self.keeps_store;
        let writes = if gives_up_store {
            self.replica.store().context().clone()
        } else {
            VersionVector::new()
        };
        let mut hand_over = HandOver::begin(cx, &mut self.gossip, writes, posted, knows_members);

        // Seeds that have stopped first cannot record the leaves of the other members.
        for peer in self.detector.departing() {
            hand_over.member_stops(peer);
        }
        self.hand_over = Some(hand_over);
    }

    /// Calls `act` with the hand-over and the data that it covers. None if no hand-over is under
    /// way.
    pub(super) fn with_hand_over<T>(
        &mut self,
        act: impl FnOnce(&mut HandOver, &mut Context, &mut Holdings<'_>) -> T,
    ) -> Option<T> {
        let hand_over = self.hand_over.as_mut()?;
        let mut own = Holdings {
            gossip: &mut self.gossip,
            flow: &mut self.flow,
            store: self.replica.store(),
            copies: &self.copies,
            states: &self.states,
            has_disk: self.has_disk,
            has_written: self.replica.counters().written > 0,
        };
        Some(act(hand_over, &mut self.cx, &mut own))
    }

    /// Ends the hand-over, reports its result to the host, and announces the leave. `is_cut_off` is
    /// set if the hand-over has waited in vain for any answer.
    pub(super) fn leave(&mut self, is_cut_off: bool) {
        let Some(report) = self.with_hand_over(|hand_over, cx, own| hand_over.end(cx, own)) else {
            return;
        };
        self.hand_over = None;

        self.with_copy_waits(|waits, cx, parts| waits.stop(cx, parts));
        let cx = &mut self.cx;
        cx.turn().reply(ToHost::Left(report));

        self.lifecycle.begin_leave(cx);
        if cx.peers_decide() {
            self.leave_hand_over = Some(LeaveHandOver::begin(cx, is_cut_off));
        } else {
            self.authority.leave(cx, is_cut_off);
        }
    }

    /// Closes all connections, and ends the machine.
    pub(super) fn stop(&mut self) {
        self.with_order(DeliveryOrder::stop);
        self.calls.stop(&mut self.cx);

        for conn in self.cx.connections.take_all() {
            self.cx.turn().close(conn);
        }
        self.cx.turn().stopped();
    }
}
