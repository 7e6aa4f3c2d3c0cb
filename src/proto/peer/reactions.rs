//! Which parts of a peer act on each event.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::PeerMachine;
use super::context::older;
use super::event::{AwaitedReply, PeerEvent};
use super::failure_detector::FailureDetector;
use super::membership::authority::Authority;
use super::membership::list_exchange::ListExchange;
use super::membership::seed_reports::{Changes, MemberChange};
use super::pings::ping;
use crate::proto::base::address::{Addr, Incarnation, MemberId};
use crate::proto::base::bound::Bound;
use crate::proto::base::time::Time;
use crate::proto::flow::LinkKind;
use crate::proto::kv::replica::upkeep::ANCHOR_MAKERS;
use crate::proto::machine::claims::{ClaimError, ClaimReply};
use crate::proto::machine::event::Severity;
use crate::proto::machine::{Conn, Remote};
use crate::proto::membership::registry::{Record, Status};
use crate::proto::message::needs::Need;
use crate::proto::message::signal::Signal;

/// Up to this many member changes are all applied one by one. In a larger batch, only members that
/// some part tracks are handled (see `relevant`).
const FEW_CHANGES: usize = 64;

impl PeerMachine {
    /// Passes an event to the parts that depend on it. The `authority`, which decides about
    /// membership, gets each event first. Events that a reaction reports are delivered after this
    /// call.
    pub(super) fn react(&mut self, event: PeerEvent) {
        let cx = &mut self.cx;
        self.authority.react(cx, &event);

        match event {
            // These concern only the authority.
            PeerEvent::NeighboursSilent
            | PeerEvent::NotFound(_)
            | PeerEvent::DeathWitnessed { .. }
            | PeerEvent::FirstAccusation
            | PeerEvent::AddressLost { .. }
            | PeerEvent::SeedReported { .. }
            | PeerEvent::PollAnswered(_)
            | PeerEvent::ClaimMessageQueued { .. } => {}

            // Links.
            PeerEvent::LinkUp { link, opened_here } => self.link_up(link, opened_here),
            PeerEvent::LinkReplaced(link) => self.forget_link(link),
            PeerEvent::LinkDown { link, incarnation, since, unexpected, was_used } => {
                self.link_down(link, incarnation, since, unexpected, was_used);
            }
            PeerEvent::LinkFailed { peer, error } => {
                let is_absent = error.shows_absence();
                self.overlay.dial_failed(cx, &self.detector, peer, error);
                // A member that no longer runs does not count as a holder of copies.
                if is_absent {
                    self.member_ends(peer);
                }
            }
            PeerEvent::LinkAttemptEnded => self.fill_links(),
            PeerEvent::NotLinked(peer) => self.detector.not_linked(cx, peer),
            PeerEvent::PathChanged => self.choose_parent(),
            PeerEvent::NeighbourStalled | PeerEvent::DistanceChanged => {
                self.choose_parent();
                self.fill_links();
            }

            // Failure detection.
            PeerEvent::Answered(member) => {
                self.overlay.unlink_if_broken(cx, member.peer);
                self.overlay.mark_reachable(&member.peer);
                self.fill_links();
            }
            // A member that accepts a comparison of messages runs, which ends any suspicion of it.
            PeerEvent::SyncPartnerAnswered(member) => {
                self.detector.refuted(cx, member, member.peer);
                self.fill_links();
            }
            PeerEvent::Refuted(member) => {
                self.overlay.refuted(cx, member);
                // This applies only to hub and full overlays, which save messages: unlike the
                // default (scale-free) one, they send no suspect notices and probe no random
                // members.
                if !cx.is_scale_free() {
                    // If one suspect answers, a network partition has probably healed. So the other
                    // suspects may answer too, and may have data that this peer lacks.
                    self.detector.probe_suspects(cx);
                    self.fill_links();
                }
            }
            PeerEvent::Unreachable(peer) => self.overlay.unlink(cx, peer),
            PeerEvent::DeathAgreed { member, witnesses } => {
                // The suspicion may have ended in the meantime.
                if let Authority::Peers(seedless) = &mut self.authority
                    && self.detector.is_suspected_in(member)
                {
                    seedless.death_agreed(cx, member, witnesses);
                }
            }
            PeerEvent::DeathReported { by, member } => {
                // That record would override a leave.
                self.detector.expect_no_leave(cx, member.peer);
                self.detector.check_report(cx, by, member);
            }
            PeerEvent::Departing(peer) => self.detector.departs(cx, peer, None),
            PeerEvent::Expected(peer) => self.detector.expect_start(cx.now(), peer),
            PeerEvent::PastMemberDrawn(member) => self.detector.probe_past_member(cx, member),

            // This peer itself.
            PeerEvent::Accused { conn, by, incarnation } => {
                // Another peer suspects this one, which may refute that with a higher incarnation.
                // It does so only if a member suspects the present incarnation.
                let is_current = incarnation == cx.own.incarnation();
                let has_raised = match by {
                    Some(by) if is_current => self.lifecycle.defend(cx, by),
                    _ => false,
                };
                cx.report(PeerEvent::Defended { conn, has_raised });
            }
            PeerEvent::Defended { conn, has_raised } => {
                FailureDetector::refute(cx, conn, has_raised);
            }
            PeerEvent::TakenForDead { by } => self.taken_for_dead(by),
            PeerEvent::OwnRecord(record) => {
                // Without seeds, the record may show that an operator has removed this peer.
                let may_rejoin = match &mut self.authority {
                    Authority::Peers(seedless) => seedless.exchange.own_record(cx, &record),
                    _ => true,
                };
                if may_rejoin {
                    self.lifecycle.own_record(cx, &record);
                }
            }
            // Tags, needs and the record all name the incarnation, so they are sent again.
            PeerEvent::IncarnationRaised => {
                self.tags.renew(cx);
                self.needs.update(cx);
                self.authority.announce_incarnation(cx);
            }
            // This peer is no member any more.
            PeerEvent::Withdrawn => {
                self.detector.forget_all();
                self.overlay.unlink_all(cx);
            }
            PeerEvent::HandOverEnded { is_cut_off } => self.leave(is_cut_off),
            PeerEvent::LeavePassedOn => {
                self.leave_hand_over = None;
                self.authority.leave(cx, false);
            }
            PeerEvent::LeaveEnded => self.lifecycle.is_leave_over = true,

            // Members.
            PeerEvent::MemberRenewed(member) => {
                self.overlay.mark_reachable(&member.peer);
                // The member may have restarted, so gossip no longer relies on it to hold the
                // messages that it had as a neighbour.
                self.gossip.custody.forget_holder(&member.peer);
                self.detector.member_renewed(cx, member);
            }
            PeerEvent::MemberGone { peer, record, seed } => self.member_gone(peer, &record, seed),
            PeerEvent::MemberForgotten { peer, record } => self.member_forgotten(peer, &record),
            PeerEvent::MembersChanged => {
                self.choose_parent();
                self.members_changed();
                // A peer that counts as cut off checks that again with the new list.
                if self.silence.silent().is_some() {
                    self.silence.check(&mut self.cx, &self.authority);
                }
            }

            // Seeds.
            PeerEvent::ChangesAccepted { seed, changes } => self.changes_accepted(seed, changes),
            PeerEvent::ChangesDelivered(changes) => {
                if changes.reordered || !self.tree.keeps_parent(cx, &changes) {
                    self.choose_parent();
                }
                self.members_changed();
            }
            PeerEvent::ListReceived => {
                if cx.own.is_registered() {
                    self.fill_links();
                }
            }
            PeerEvent::SeedsReplaced => self.claims.ask_anew(cx),
            PeerEvent::Registered => self.registered(),

            // Without seeds.
            PeerEvent::RecordsLearned { link, reply } => self.records_learned(link, reply),
            PeerEvent::RecordsExchanged(peer) => self.overlay.records_exchanged(cx, peer),

            // The store.
            PeerEvent::ReplicaChosen(peer) => self.inspector.ask_replica(cx, peer),
            PeerEvent::ReplicaAnswered { peer, answer } => {
                // A lock's new holder may wait for this answer. A failure does not end that wait,
                // because an answer may still come over the links.
                if answer.is_some() {
                    let writes = answer.as_ref();
                    self.with_order(|order, cx, from| order.answered(cx, from, peer, writes));
                }
                self.data.answered(&self.cx, self.replica.store(), peer, answer);
            }
            PeerEvent::StoreWaitEnded => self.replica.release_requests(&mut cx.turn()),
            PeerEvent::Synced => self.synced(),
            PeerEvent::WritesRenumbered => self.overlay.unlink_all(cx),

            // Deliveries to the program, which wait for earlier writes. They include the grants of
            // locks (`WonName`).
            PeerEvent::TagsArrived(tagged, past) => {
                self.with_order(|order, cx, from| order.add_tags(cx, from, tagged, past))
            }
            PeerEvent::TagsShownEarly(past) => {
                self.with_order(|order, cx, from| order.count_early_tags(cx, from, &past))
            }
            PeerEvent::NameWon(won) => {
                self.with_order(|order, cx, from| order.add_grant(cx, from, *won))
            }
            PeerEvent::NameAbandoned(token) => self.order.remove_grant(token),
            PeerEvent::ClaimBehind { request, token } => {
                let missing = self.order.missing_for(cx, self.replica.store(), token);
                let result = Err(ClaimError::Behind(missing));
                cx.turn().reply(ClaimReply::Claimed { request, result });
            }
            PeerEvent::GrantIncomplete { lacks_writes } => {
                self.order.count_incomplete_grant(cx, lacks_writes)
            }
            // A delivery waits for data that does not arrive, so the neighbours are asked for it.
            PeerEvent::DeliveryStalled => _ = self.start_sync_round(),
            PeerEvent::GapStalled { tag, numbers } => {
                self.gossip.request_gap(&mut self.cx.turn(), tag, numbers)
            }
        }
    }

    // Links.

    /// Makes all parts use a new link, and sends the neighbour the first messages of each.
    fn link_up(&mut self, link: Remote, opened_here: bool) {
        let Remote { conn, addr: peer } = link;
        self.send_recap(link);

        // The neighbour then gets this peer's state: the needs of members, the anchors of the
        // store, whether this peer stops or is synced, and whether it is slow.
        self.needs.link_up(&mut self.cx, conn);
        self.meet_needs();
        self.replica.send_anchors(&mut self.cx.turn(), conn);
        self.send_if_newcomer(conn);
        self.send_first_state(conn);
        self.lag.link_up(&mut self.cx, conn);

        // The link shows that the member is back, and that this peer reaches it.
        self.detector.forget_departure(&peer);
        self.detector.end_rest(&peer);

        // Gossip and the store announce which messages and writes they can pass on.
        let cx = &mut self.cx;
        self.flow.link_up(conn, LinkKind::Neighbour);
        let version = cx.connections.version(conn);
        self.gossip.links.add(cx.now(), &self.gossip.list, link, LinkKind::Neighbour, version);
        cx.turn().send(conn, Signal::Hello);
        self.replica.report_progress_to(&mut cx.turn(), conn);
        self.replica.ask_time_left(&mut cx.turn(), conn);
        self.gossip.links.send_history(&mut cx.turn(), conn);
        self.gossip.links.send_evicted(&mut cx.turn(), &self.gossip.list, conn);

        // The neighbour may be a better parent. The ping measures the round trip for that choice.
        self.tree.choose_parent(cx, &mut self.gossip, &mut self.flow);
        ping(cx, vec![conn]);

        self.compare_with_new_neighbour(conn, opened_here);

        // Offers of writes, new messages and tags can flow from now on.
        let cx = &mut self.cx;
        self.replica.offer_to(&mut cx.turn(), conn, version);
        self.order.request_new_first(cx, vec![conn]);
        self.tags.link_up(cx, conn);
        self.own_messages.link_up(cx, &mut self.gossip, &mut self.flow);
    }

    /// Begins the comparisons of members, messages and writes over a new link. The side that has
    /// opened the link begins them. Without seeds, so does a side that still lacks the data of the
    /// network.
    fn compare_with_new_neighbour(&mut self, conn: Conn, opened_here: bool) {
        let cx = &mut self.cx;
        let is_behind = cx.peers_decide() && !self.data.is_synced();

        if cx.peers_decide() && (opened_here || is_behind) {
            // The neighbour answers with its list, and with the writes that its replica has.
            ListExchange::send_list(cx, conn);
        }

        // A peer that is leaving has opened the link only for its leave, and needs no data.
        if cx.own.is_leaving() {
            return;
        }
        if opened_here {
            // This fetches messages that were published before the link was up.
            self.gossip.begin_sync(&mut cx.turn(), conn, true);
        }
        if opened_here || is_behind {
            self.replica.begin_sync(&mut cx.turn(), conn);
        }
    }

    /// Handles the end of a link, and replaces it. The arguments are those of
    /// `PeerEvent::LinkDown`.
    fn link_down(
        &mut self,
        link: Remote,
        incarnation: Incarnation,
        since: Time,
        unexpected: bool,
        was_used: bool,
    ) {
        self.forget_link(link);
        self.choose_parent();

        // The neighbour may have died, unless one of the two peers is leaving. It gets a probe, and
        // is not dialled for a new link meanwhile.
        let cx = &mut self.cx;
        let member = MemberId { peer: link.addr, incarnation };
        if unexpected && !cx.own.is_leaving() && !self.detector.is_departing(cx, &member.peer) {
            self.overlay.link_lost(cx, member, since);
            self.detector.link_lost(cx, member);

            // A peer that stops sends its leave over each of its links. But it may end before the
            // answer to its last dial has arrived, and then has never used that link.
            if was_used {
                self.detector.expect_no_leave(cx, member.peer);
            }
        }

        self.fill_links();
    }

    /// Makes all parts forget a link that has ended or was replaced.
    fn forget_link(&mut self, Remote { conn, addr: peer }: Remote) {
        // A neighbour that stays keeps its messages, which counts if this peer stops later.
        if !self.states.is_stopping(conn) {
            self.gossip.custody.remember_holder(self.gossip.links.evidence(&self.flow, conn));
        }

        self.states.link_down(conn);
        self.needs.link_down(&mut self.cx, conn);
        self.copies.link_down(conn);
        self.copy_waits.link_down(conn);
        self.gossip.link_down(conn);
        self.replica.link_down(conn);
        self.replica.on_time_left(&mut self.cx.turn(), conn, &[]);
        self.flow.link_down(conn);
        self.tree.link_down(conn);
        self.pings.link_down(conn);
        self.detector.link_down(peer);
    }

    /// Updates which links lead to other regions, and chooses the parent in the tree of gossip.
    fn choose_parent(&mut self) {
        let far = if self.cx.is_scale_free() { self.cx.neighbours.far_links() } else { Vec::new() };
        self.flow.uplink.set_far(&far);
        self.tree.choose_parent(&mut self.cx, &mut self.gossip, &mut self.flow);
    }

    /// Opens further links if this peer has too few.
    pub(super) fn fill_links(&mut self) {
        self.overlay.fill(&mut self.cx, &self.detector);
    }

    // Members.

    /// Passes the replica its rank, which is the number of older members. The oldest replicas make
    /// anchors and seals.
    pub(super) fn update_rank(&mut self) {
        // A starting replica counts as young. With few members on its list, each peer of a slow
        // start would take itself for the oldest.
        let cx = &mut self.cx;
        let rank = if cx.is_starting {
            ANCHOR_MAKERS
        } else {
            older(&cx.members, &cx.me(), ANCHOR_MAKERS)
        };
        self.replica.set_rank(&mut cx.turn(), rank);
    }

    /// Updates what depends on the list of members after a change.
    fn members_changed(&mut self) {
        self.needs.update(&mut self.cx);
        self.meet_needs();
        self.update_rank();

        // The change may have added a witness, or removed the last possible one.
        self.detector.check_all(&mut self.cx);
        self.fill_links();

        // A fenced write needs no second copy once the last other member is gone.
        self.with_copy_waits(|waits, cx, parts| waits.check(cx, parts, None));

        let (mut turn, members) = self.cx.turn_with_members();
        self.gossip.members_changed(&mut turn, &mut self.flow, &members);
    }

    /// Adapts gossip and the store to the needs of the members.
    pub(super) fn meet_needs(&mut self) {
        self.gossip.author.is_needed = self.needs.has(Need::Signatures);
    }

    /// Turns the changes of the member list that a quorum of seeds has reported into an event for
    /// each member. The report of `seed` has completed the quorum.
    fn changes_accepted(&mut self, seed: Addr, changes: Arc<Changes>) {
        let me = self.cx.me();
        self.tags.members_changed(&self.cx, &changes);

        // Thousands of members may change at once. Then only those get an event that some part
        // tracks.
        let is_large_batch = Bound::FewChanges.is_exceeded(changes.members.len(), FEW_CHANGES);
        if is_large_batch {
            for change in self.relevant(&changes) {
                self.cx.report(event_of(change, me, seed));
            }
            let count = changes.members.len().to_string();
            let keys = vec![("seed", seed.to_string()), ("changes", count)];
            self.cx.turn().note(Severity::Debug, "many members changed", keys);
        } else {
            for change in changes.members.iter() {
                self.cx.report(event_of(change, me, seed));
            }
        }

        // This event is delivered last, for the work that is done once for the whole batch.
        self.cx.report(PeerEvent::ChangesDelivered(changes));
    }

    /// Selects the changes about this peer, or about members that some part tracks. These are few,
    /// even when ten thousand members vanish.
    fn relevant<'a>(&self, changes: &'a Changes) -> Vec<&'a MemberChange> {
        let mut known: BTreeSet<Addr> = self.detector.known_peers().copied().collect();
        known.extend(self.overlay.avoided().chain(self.cx.neighbours.keys()));
        known.extend(self.copies.holders());
        known.insert(self.cx.me());
        known.iter().filter_map(|peer| changes.of(peer)).collect()
    }

    /// Makes all parts forget a member that has left or died. `seed` has completed the quorum for
    /// the record, if seeds have decided.
    fn member_gone(&mut self, peer: Addr, record: &Record, seed: Option<Addr>) {
        // The level of the log line depends on the suspicion, so it is written before that ends.
        let cx = &mut self.cx;
        if let Some(seed) = seed
            && record.status == Status::Dead
        {
            self.detector.log_death(cx, seed, peer, record);
        }

        if record.status == Status::Left {
            self.detector.leave_recorded(cx.now());
        }
        self.detector.member_gone(&peer, record.incarnation);
        self.tags.member_gone(cx, &peer);
        self.overlay.member_gone(cx, peer, record);
        self.copies.forget(&peer);
        self.gossip.custody.forget_holder(&peer);
    }

    /// Handles the removal of a record that the seeds lack, and whose member does not run.
    fn member_forgotten(&mut self, peer: Addr, record: &Record) {
        let cx = &mut self.cx;
        self.detector.member_forgotten(&peer);
        self.overlay.member_forgotten(cx, &peer);

        if record.status == Status::Alive {
            let reason = "no quorum of seeds knows it, and it does not answer".to_owned();
            let keys = vec![("peer", peer.to_string()), ("reason", reason)];
            cx.turn().note(Severity::Info, "member forgotten", keys);
        }
    }

    /// Without seeds: goes on with an exchange of member lists, after the records that a neighbour
    /// has sent are merged.
    fn records_learned(&mut self, link: Remote, reply: AwaitedReply) {
        let cx = &mut self.cx;
        let store = self.replica.store();
        if let Authority::Peers(seedless) = &mut self.authority {
            seedless.reply(cx, store, &self.data, link, &reply);
        }

        // A starting replica learns from the neighbour's version vector which writes it needs. It
        // fetches them at once if that neighbour is synced (`caught_up`). Handling the records may
        // have closed the link.
        if let AwaitedReply::Fetch { context, caught_up } = reply
            && context.is_sane()
            && cx.connections.is_link(link.conn)
            && !self.data.is_synced()
        {
            self.data.list_received(cx, store, link, &context, caught_up);
            if caught_up {
                self.replica.begin_sync(&mut cx.turn(), link.conn);
            }
        }
    }

    // This peer itself.

    /// Handles the acceptance of this peer by a quorum of seeds.
    fn registered(&mut self) {
        let cx = &mut self.cx;
        let incarnation = cx.own.incarnation();
        self.replica.update_runs(&mut cx.turn(), |runs| runs.note_registration(incarnation));

        // The seeds may answer the requests for locks differently now.
        self.claims.note_known(cx.now());
        self.claims.ask_anew(cx);

        // The wait of a starting replica's clients for the data of the network begins anew.
        let do_clients_wait = self.data.registered(cx.now());
        if do_clients_wait && cx.config.store.replicates {
            self.replica.hold_requests();
        }
    }

    /// Ends the start of this peer, because its replica has the data of the network.
    fn synced(&mut self) {
        let cx = &mut self.cx;
        self.order.mark_synced(self.replica.store());
        let links = cx.links();
        self.replica.end_downtime(&mut cx.turn(), &links);
        self.replica.update_runs(&mut cx.turn(), |runs| runs.keep_name());
        if cx.peers_decide() {
            ListExchange::announce_synced(cx, self.replica.store());
        }

        // From now on this peer may count as slow, search for a near member, and make anchors.
        cx.is_starting = false;
        self.lag.mark_synced(cx.now());
        self.overlay.mark_started(cx);
        self.update_rank();
    }

    /// Handles a refusal by a member that lists this peer as dead or removed. With seeds, that
    /// counts like a suspicion of this peer.
    fn taken_for_dead(&mut self, by: Addr) {
        let cx = &mut self.cx;
        if !cx.peers_decide() {
            self.lifecycle.defend(cx, by);
        } else if cx.own.is_registered() && !self.overlay.is_avoided(cx.now(), &by) {
            // Dial `by` to learn whether it lists this peer as dead or as removed. Do not dial if
            // `by` has just refused a link, since it would refuse again.
            cx.link_to(by);
        }
    }
}

/// The event for a change of the member list. `me` is this peer, and `seed` has completed the
/// quorum.
fn event_of(change: &MemberChange, me: Addr, seed: Addr) -> PeerEvent {
    match change.clone() {
        MemberChange::Accepted(peer, record) if peer == me => PeerEvent::OwnRecord(record),
        MemberChange::Accepted(peer, record) if record.status == Status::Alive => {
            PeerEvent::MemberRenewed(MemberId { peer, incarnation: record.incarnation })
        }
        MemberChange::Accepted(peer, record) => {
            PeerEvent::MemberGone { peer, record, seed: Some(seed) }
        }
        MemberChange::Dropped(peer, record) => PeerEvent::MemberForgotten { peer, record },
    }
}
