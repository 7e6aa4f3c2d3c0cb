//! Suspect notices, with which a peer finds a witness for its suspicion.
//!
//! The receiver of a notice probes the suspect itself. It answers with `Witness` if the probe
//! fails, and with `Refute` if the suspect runs. This file has both sides of that exchange.

use super::FailureDetector;
use super::probes::{Probe, Reason};
use crate::proto::base::address::{Addr, Incarnation, MemberId};
use crate::proto::machine::event::Event;
use crate::proto::machine::{Conn, OpenResult, Remote};
use crate::proto::membership::registry::{Record, Status};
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

    /// Sends suspect notices to neighbours, to the suspect, and to a few random members.
    pub(super) fn send_notices(&mut self, cx: &mut Context, peer: Addr) {
        let Some(suspicion) = self.suspicions.get(&peer) else { return };
        let is_decided = suspicion.reported.is_some() && cx.peers_decide();
        if !cx.is_scale_free() || is_decided {
            return;
        }
        let (incarnation, is_large) = (suspicion.incarnation, cx.is_large());
        let others = cx.neighbours.iter().filter(|(other, _)| **other != peer);
        let mut conns: Vec<Conn> = others.map(|(_, neighbour)| neighbour.conn).collect();
        if is_large {
            let some = sample(&mut cx.rng, conns.len(), NOTICED_NEIGHBOURS).into_iter();
            conns = some.filter_map(|index| conns.get(index).copied()).collect();
        }
        cx.turn().send_many(conns, Detection::SuspectNotice { peer, incarnation });
        if !suspicion.hard {
            notify_suspect(cx, MemberId { peer, incarnation });
        }
        let wanted = if is_large { NOTICED_MEMBERS_IF_LARGE } else { NOTICED_MEMBERS_IF_SMALL };
        let members = draw_members(cx).into_iter();
        let chosen = members.filter(|other| {
            self.could_witness(cx, other, &peer)
                && !cx.neighbours.contains_key(other)
                && !suspicion.witnesses.contains(other)
        });
        for other in chosen.take(wanted).collect::<Vec<_>>() {
            let dial = Dial::Notice { to: other, suspect: peer };
            cx.dial(other, Purpose::Errand, dial);
        }
    }

    pub(super) fn could_witness(&self, cx: &Context, other: &Addr, suspect: &Addr) -> bool {
        other != suspect
            && *other != cx.me()
            && !self.is_suspected(other)
            && !self.has_announced_leave(cx, other)
    }

    /// Handles the result of dialling a peer to send a suspect notice.
    pub fn notice_dial_ended(
        &mut self,
        cx: &mut Context,
        conn: Conn,
        to: Addr,
        suspect: Addr,
        result: OpenResult,
    ) {
        match result {
            Ok(welcome) => {
                // A suspect that answers still gets the notice. Other peers suspect it too, and
                // only the suspect can refute that to all.
                let incarnation = match self.suspicions.get(&suspect) {
                    Some(suspicion) => suspicion.incarnation,
                    None if to == suspect => welcome.incarnation,
                    None => return cx.turn().close(conn),
                };
                let since = cx.now();
                cx.connections.insert_short(
                    since,
                    conn,
                    Session::NoticeSent { to, suspect, since },
                );
                cx.turn().send(conn, Detection::SuspectNotice { peer: suspect, incarnation });
                if to == suspect && self.is_suspected(&suspect) {
                    self.refuted(
                        cx,
                        MemberId { peer: suspect, incarnation: welcome.incarnation },
                        suspect,
                    );
                }
            }
            Err(error) if to == suspect || cx.proves_nothing(&to, &error) => {}
            Err(_) => self.not_linked(cx, to),
        }
    }

    // Messages of other peers.

    /// Handles a message about a suspect.
    pub fn received(
        &mut self,
        cx: &mut Context,
        Remote { conn, addr: from }: Remote,
        message: Detection,
    ) {
        match message {
            Detection::SuspectNotice { peer, incarnation } => {
                let is_valid = from != peer && cx.has_peer(&from);
                if is_valid && self.notice_lines.allows(cx.now(), NOTICE_LINES_A_MINUTE) {
                    cx.turn().log(Event::SuspectNotice { peer, from });
                }
                self.check_report(cx, Remote { conn, addr: from }, MemberId { peer, incarnation });
                return;
            }
            Detection::Witness { peer, incarnation } => {
                if cx.has_peer(&from)
                    && from != peer
                    && let Some(suspicion) = self.suspicions.get_mut(&peer)
                    && suspicion.incarnation == incarnation
                {
                    suspicion.add_witness(from, &cx.members);
                    self.check_consensus(cx, peer);
                }
            }
            Detection::Refute { peer, incarnation } => {
                // Only a connection that was opened to the suspect's own address is certain to lead
                // to the suspect.
                let is_suspect_itself = matches!(
                    cx.connections.get(conn),
                    Some(Session::NoticeSent { to, suspect, .. }) if to == peer && suspect == peer
                );
                if is_suspect_itself {
                    self.refuted(cx, MemberId { peer, incarnation }, from);
                } else if let Some(suspicion) = self.suspicions.get_mut(&peer) {
                    suspicion.is_contested = true;
                    // A third party's refutation only triggers a probe. So a lying peer can neither
                    // cause nor clear a suspicion.
                    let suspect = MemberId { peer, incarnation: suspicion.incarnation };
                    self.probes.start(cx, suspect, Reason::Suspected);
                }
            }
        }
        if matches!(cx.connections.get(conn), Some(Session::NoticeSent { .. })) {
            cx.connections.remove(conn);
            cx.turn().close(conn);
        }
    }

    /// Handles a suspect notice or the record of a death: probes the suspect, or answers at once if
    /// this peer has the result already.
    pub fn check_report(
        &mut self,
        cx: &mut Context,
        Remote { conn, addr: from }: Remote,
        MemberId { peer, incarnation }: MemberId,
    ) {
        let is_valid = from != peer && cx.has_peer(&from);
        if peer == cx.me() {
            let by = is_valid.then_some(from);
            cx.report(PeerEvent::Accused { conn, by, incarnation });
            return;
        }
        let known = cx.members.get(&peer);
        let is_dead =
            |record: &Record| record.status == Status::Dead && record.incarnation >= incarnation;
        if cx.peers_decide() && known.is_some_and(is_dead) {
            // This peer has probed the suspect before, and the death has since been recorded.
            cx.turn().send(conn, Detection::Witness { peer, incarnation });
            return;
        }
        if !is_valid || cx.members.alive(&peer).is_none() || cx.own.is_leaving() {
            return;
        }
        let present = known.map_or(0, |record| record.incarnation);
        if incarnation < present {
            // The notice is about an earlier incarnation.
            cx.turn().send(conn, Detection::Refute { peer, incarnation: present });
            return;
        }
        match self.suspicions.get_mut(&peer) {
            Some(suspicion) if suspicion.incarnation == incarnation => {
                suspicion.add_witness(from, &cx.members);
                cx.turn().send(conn, Detection::Witness { peer, incarnation });
                self.check_consensus(cx, peer);
            }
            // The suspect may run in a later incarnation than the one that this peer suspects.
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
            if let Reason::Notice { conn, .. } = reason {
                if cx.connections.get(*conn).is_some() {
                    cx.turn().send(*conn, Detection::Refute { peer, incarnation });
                }
                notify_suspect(cx, MemberId { peer, incarnation });
            }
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

    /// Answers a suspect notice about this peer. A new incarnation goes to all neighbours.
    pub fn refute(cx: &mut Context, conn: Conn, has_raised: bool) {
        let refute = Detection::Refute { peer: cx.me(), incarnation: cx.own.incarnation() };
        if has_raised {
            let links = cx.links();
            cx.turn().send_many(links, refute.clone());
        }
        cx.turn().send(conn, refute);
    }
}

/// Sends a suspect notice to the suspect itself: over the link, and over a new connection, because
/// the link may be broken.
fn notify_suspect(cx: &mut Context, MemberId { peer, incarnation }: MemberId) {
    if let Some(conn) = cx.neighbours.get(&peer).map(|neighbour| neighbour.conn) {
        cx.turn().send(conn, Detection::SuspectNotice { peer, incarnation });
    }
    let dial = Dial::Notice { to: peer, suspect: peer };
    let is_sent = |session| matches!(session, Session::NoticeSent { to, suspect, .. } if to == peer && suspect == peer);
    // One connection to the suspect at a time is enough, however many peers accuse it.
    if !cx.connections.is_dialling(dial) && cx.connections.matching(is_sent).is_empty() {
        cx.dial(peer, Purpose::Errand, dial);
    }
}

/// Returns living members in random order: all in a small network, otherwise some. When thousands
/// of members vanish, each of them causes a notice. A search through all members for each notice
/// would take most of this peer's time.
fn draw_members(cx: &mut Context) -> Vec<Addr> {
    // The registry also holds past members, so sample all records to get every live member.
    let is_small = cx.members.size() <= DRAWN_MEMBERS;
    let many = if is_small { cx.members.len() } else { DRAWN_MEMBERS };
    let drawn = sample(&mut cx.rng, cx.members.len(), many).into_iter();
    let drawn = drawn.filter_map(|index| cx.members.nth(index));
    let alive = drawn.filter(|(_, record)| record.status == Status::Alive);
    alive.map(|(member, _)| *member).collect()
}
