//! Suspect notices, with which a peer finds a witness for its suspicion.
//!
//! The receiver of a notice probes the suspect itself. It answers with `Witness` if the probe
//! fails, and with `Refute` if the suspect runs. This file has both sides of that exchange.
//!
//! A notice goes to only a few members, and they do not pass it on. Otherwise each peer on one side
//! of a partition would probe each peer on the other. When many peers die at once, that flood of
//! probes could keep the seeds from ever deciding.

use super::FailureDetector;
use super::probes::{Probe, Reason};
use crate::proto::base::address::{Addr, Incarnation, MemberId};
use crate::proto::machine::event::Event;
use crate::proto::machine::{Conn, OpenResult, Remote};
use crate::proto::membership::registry::Status;
use crate::proto::message::{Detection, Purpose};
use crate::proto::peer::connections::{Dial, Session};
use crate::proto::peer::context::{Context, sample};
use crate::proto::peer::event::PeerEvent;

/// Number of neighbours that get a suspect notice in a large network. One witness is enough, and a
/// hub has up to 64 neighbours.
const NOTICED_NEIGHBOURS: usize = 3;
/// Number of random members that get a suspect notice in a small network. Neighbours of a suspect
/// are rarely neighbours of each other. So without random members most deaths there would have no
/// witness.
const NOTICED_MEMBERS_IF_SMALL: usize = 3;
/// Number of random members that get a suspect notice in a large network.
const NOTICED_MEMBERS_IF_LARGE: usize = 1;
/// Size of the member sample from which the random recipients of a notice are picked.
const DRAWN_MEMBERS: usize = 64;
/// Maximum number of log lines in one minute for suspect notices. Even a mass failure in a small
/// network causes far fewer.
const NOTICE_LINES_A_MINUTE: u32 = 1_000;

impl FailureDetector {
    // Notices of this peer.

    /// Looks for a [witness](super::Suspicion) of the suspicion of `peer`. Sends
    /// [notices](crate::proto::message::Detection::SuspectNotice) to neighbours and a few random
    /// members. The suspect may get one too.
    ///
    /// Hub and full overlays send no notices, to save messages. Without seeds, a death that this
    /// peer has reported is decided, and needs no further witness.
    pub(super) fn send_notices(&mut self, cx: &mut Context, peer: Addr) {
        let Some(suspicion) = self.suspicions.get(&peer) else { return };
        let is_decided = suspicion.reported.is_some() && cx.peers_decide();
        if !cx.is_scale_free() || is_decided {
            return;
        }
        let incarnation = suspicion.incarnation;
        let is_large = cx.is_large();

        // One witness is enough, so in a large network only a few neighbours get the notice.
        let other_neighbours = cx.neighbours.iter().filter(|(other, _)| **other != peer);
        let mut conns: Vec<Conn> = other_neighbours.map(|(_, neighbour)| neighbour.conn).collect();
        if is_large {
            let drawn = sample(&mut cx.rng, conns.len(), NOTICED_NEIGHBOURS);
            conns = drawn.into_iter().filter_map(|index| conns.get(index).copied()).collect();
        }
        cx.turn().send_many(conns, Detection::SuspectNotice { peer, incarnation });

        // A suspect that was only silent may still run, and can then refute the suspicion.
        if !suspicion.failed_outright {
            notify_suspect(cx, MemberId { peer, incarnation });
        }

        // Random members get the notice over new connections, in `notice_dial_ended`.
        let wanted = if is_large { NOTICED_MEMBERS_IF_LARGE } else { NOTICED_MEMBERS_IF_SMALL };
        let candidates = draw_members(cx).into_iter().filter(|other| {
            self.could_witness(cx, other, &peer)
                && !cx.neighbours.contains_key(other)
                && !suspicion.witnesses.contains(other)
        });
        let chosen: Vec<Addr> = candidates.take(wanted).collect();
        for other in chosen {
            cx.dial(other, Purpose::Errand, Dial::Notice { to: other, suspect: peer });
        }
    }

    /// Whether `other` is a third peer that can be expected to answer a notice about `suspect`.
    pub(super) fn could_witness(&self, cx: &Context, other: &Addr, suspect: &Addr) -> bool {
        other != suspect
            && *other != cx.me()
            && !self.is_suspected(other)
            && !self.has_announced_leave(cx, other)
    }

    /// Sends a [notice](crate::proto::message::Detection::SuspectNotice) that this peer suspects
    /// `suspect`, once the dial of its receiver `to` has ended. The receiver is a possible witness,
    /// which then probes the suspect, or the suspect itself.
    pub(crate) fn notice_dial_ended(
        &mut self,
        cx: &mut Context,
        conn: Conn,
        to: Addr,
        suspect: Addr,
        result: OpenResult,
    ) {
        let is_to_suspect = to == suspect;
        let welcome = match result {
            Ok(welcome) => welcome,
            Err(error) => {
                // A witness that cannot be reached may have died too, so it gets a probe.
                if !is_to_suspect && !cx.proves_nothing(&to, &error) {
                    self.not_linked(cx, to);
                }
                return;
            }
        };

        let incarnation = match self.suspicions.get(&suspect) {
            Some(suspicion) => suspicion.incarnation,
            // This peer's suspicion is over, but other peers may still have one. Only the suspect
            // can refute it to all, so it still gets the notice.
            None if is_to_suspect => welcome.incarnation,
            // The suspicion has ended during the dial, so no witness is needed.
            None => return cx.turn().close(conn),
        };
        let since = cx.now();
        cx.connections.insert_short(since, conn, Session::NoticeSent { to, suspect, since });
        cx.turn().send(conn, Detection::SuspectNotice { peer: suspect, incarnation });

        // The handshake has shown that the suspect runs.
        if is_to_suspect && self.is_suspected(&suspect) {
            let member = MemberId { peer: suspect, incarnation: welcome.incarnation };
            self.refuted(cx, member, suspect);
        }
    }

    // Messages of other peers.

    /// Handles a message about a suspect. A
    /// [notice](crate::proto::message::Detection::SuspectNotice) asks this peer to probe it. The
    /// other two answer a notice of this peer: the sender has failed to reach the suspect too, or
    /// reports that it runs.
    pub(crate) fn received(&mut self, cx: &mut Context, sender: Remote, message: Detection) {
        match message {
            Detection::SuspectNotice { peer, incarnation } => {
                // A notice is valid if its sender is a member or a neighbour, and not the suspect.
                // Here that decides only about the log line, because `check_report` tests it again.
                let is_valid = may_accuse(cx, sender.addr, peer);
                if is_valid && self.notice_lines.allows(cx.now(), NOTICE_LINES_A_MINUTE) {
                    cx.turn().log(Event::SuspectNotice { peer, from: sender.addr });
                }
                // The connection stays open for this peer's answer.
                self.check_report(cx, sender, MemberId { peer, incarnation });
                return;
            }
            Detection::Witness { peer, incarnation } => {
                self.witness_received(cx, sender.addr, MemberId { peer, incarnation });
            }
            Detection::Refute { peer, incarnation } => {
                self.refutation_received(cx, sender, MemberId { peer, incarnation });
            }
        }

        // A connection that was opened for one notice ends with the answer.
        if matches!(cx.connections.get(sender.conn), Some(Session::NoticeSent { .. })) {
            cx.connections.remove(sender.conn);
            cx.turn().close(sender.conn);
        }
    }

    /// Counts a peer as a witness, if this peer suspects the same incarnation of the member.
    fn witness_received(&mut self, cx: &mut Context, witness: Addr, suspect: MemberId) {
        if may_accuse(cx, witness, suspect.peer)
            && let Some(suspicion) = self.suspicions.get_mut(&suspect.peer)
            && suspicion.incarnation == suspect.incarnation
        {
            suspicion.add_witness(witness, &cx.members);
            self.report_if_witnessed(cx, suspect.peer);
        }
    }

    /// Handles a report that a suspect runs. Only the suspect's own report ends the suspicion.
    fn refutation_received(&mut self, cx: &mut Context, sender: Remote, member: MemberId) {
        let peer = member.peer;

        // Only a connection that was opened to the suspect's own address is certain to lead
        // to the suspect.
        if cx
            .connections
            .get(sender.conn)
            .is_some_and(|session| is_notice_to_suspect(session, peer))
        {
            self.refuted(cx, member, sender.addr);
            return;
        }

        // A third party's refutation only triggers a probe. So a lying peer can neither
        // cause nor clear a suspicion.
        if let Some(suspicion) = self.suspicions.get_mut(&peer) {
            suspicion.is_contested = true;
            let suspect = MemberId { peer, incarnation: suspicion.incarnation };
            self.probes.start(cx, suspect, Reason::Suspected);
        }
    }

    /// Handles another peer's claim that a member is dead: a suspect notice, or the record of a
    /// death. This peer does not take the claim over. It probes the suspect, or answers at once if
    /// it has the result already.
    pub(crate) fn check_report(
        &mut self,
        cx: &mut Context,
        Remote { conn, addr: from }: Remote,
        MemberId { peer, incarnation }: MemberId,
    ) {
        // If this peer is the suspect itself, its lifecycle decides on the defence.
        let is_valid = may_accuse(cx, from, peer);
        if peer == cx.me() {
            let by = is_valid.then_some(from);
            cx.report(PeerEvent::Accused { conn, by, incarnation });
            return;
        }

        let record = cx.members.get(&peer);
        let is_listed_dead = record.is_some_and(|record| {
            record.status == Status::Dead && record.incarnation >= incarnation
        });
        if cx.peers_decide() && is_listed_dead {
            // This peer has probed the suspect before, and the death has since been recorded.
            cx.turn().send(conn, Detection::Witness { peer, incarnation });
            return;
        }

        if !is_valid || cx.members.alive(&peer).is_none() || cx.own.is_leaving() {
            return;
        }

        let present = record.map_or(0, |record| record.incarnation);
        if incarnation < present {
            // The notice is about an earlier incarnation.
            cx.turn().send(conn, Detection::Refute { peer, incarnation: present });
            return;
        }

        match self.suspicions.get_mut(&peer) {
            // Both peers have failed to reach the suspect, so each is the witness of the other.
            Some(suspicion) if suspicion.incarnation == incarnation => {
                suspicion.add_witness(from, &cx.members);
                cx.turn().send(conn, Detection::Witness { peer, incarnation });
                self.report_if_witnessed(cx, peer);
            }
            // The answer follows the probe. A suspicion of another incarnation does not replace
            // the probe: the suspect may run in a later one than the one that this peer suspects.
            _ => {
                let reason = Reason::Notice { conn, from, incarnation };
                self.probes.start(cx, MemberId { peer, incarnation }, reason);
            }
        }
    }

    /// Handles a successful probe that suspect notices triggered: sends `Refute` to each sender.
    /// Also notifies the suspect, because only the suspect can clear the suspicion at every peer.
    pub(super) fn answer_notices_alive(
        &mut self,
        cx: &mut Context,
        probe: &Probe,
        incarnation: Incarnation,
    ) {
        let peer = probe.peer;
        for reason in &probe.reasons {
            let Reason::Notice { conn, .. } = *reason else { continue };
            if cx.connections.get(conn).is_some() {
                cx.turn().send(conn, Detection::Refute { peer, incarnation });
            }
            notify_suspect(cx, MemberId { peer, incarnation });
        }
    }

    /// Handles a failed probe that suspect notices triggered: sends `Witness` to each sender, and
    /// counts the senders as witnesses too.
    pub(super) fn answer_notices_dead(&mut self, cx: &mut Context, probe: &Probe) {
        let peer = probe.peer;
        for reason in &probe.reasons {
            let Reason::Notice { conn, from, incarnation } = *reason else { continue };

            // A notice about another incarnation proves nothing about this one.
            if let Some(suspicion) = self.suspicions.get_mut(&peer)
                && suspicion.incarnation == incarnation
            {
                suspicion.add_witness(from, &cx.members);
                if cx.connections.get(conn).is_some() {
                    cx.turn().send(conn, Detection::Witness { peer, incarnation });
                }
            }
        }
    }

    /// Answers a suspect notice about this peer. If this peer `has_raised` its incarnation, all
    /// neighbours get the refutation too.
    pub(crate) fn refute(cx: &mut Context, conn: Conn, has_raised: bool) {
        let refute = Detection::Refute { peer: cx.me(), incarnation: cx.own.incarnation() };
        if has_raised {
            let links = cx.links();
            cx.turn().send_many(links, refute.clone());
        }
        cx.turn().send(conn, refute);
    }
}

/// Whether a notice or a witness message of `sender` counts. The sender has to be a member or a
/// neighbour, and not the suspect itself.
fn may_accuse(cx: &Context, sender: Addr, suspect: Addr) -> bool {
    sender != suspect && cx.has_peer(&sender)
}

/// Whether this peer has opened the session to send `peer` a notice about `peer` itself.
fn is_notice_to_suspect(session: Session, peer: Addr) -> bool {
    matches!(session, Session::NoticeSent { to, suspect, .. } if to == peer && suspect == peer)
}

/// Sends a suspect notice to the suspect itself: over the link, and over a new connection, because
/// the link may be broken.
fn notify_suspect(cx: &mut Context, MemberId { peer, incarnation }: MemberId) {
    if let Some(conn) = cx.neighbours.get(&peer).map(|neighbour| neighbour.conn) {
        cx.turn().send(conn, Detection::SuspectNotice { peer, incarnation });
    }

    // One connection to the suspect at a time is enough, however many peers accuse it.
    let dial = Dial::Notice { to: peer, suspect: peer };
    let is_under_way = cx.connections.is_dialling(dial)
        || !cx.connections.matching(|session| is_notice_to_suspect(session, peer)).is_empty();
    if !is_under_way {
        cx.dial(peer, Purpose::Errand, dial);
    }
}

/// Returns living members in random order: all in a small network, otherwise some. When thousands
/// of members vanish, each of them causes a notice. A search through all members for each notice
/// would take most of this peer's time.
fn draw_members(cx: &mut Context) -> Vec<Addr> {
    // The registry also holds past members, so sample all records to get every live member.
    let is_small = cx.members.size() <= DRAWN_MEMBERS;
    let count = if is_small { cx.members.len() } else { DRAWN_MEMBERS };
    let indices = sample(&mut cx.rng, cx.members.len(), count);

    let drawn = indices.into_iter().filter_map(|index| cx.members.nth(index));
    let alive = drawn.filter(|(_, record)| record.status == Status::Alive);
    alive.map(|(member, _)| *member).collect()
}
