//! What some member of the network needs of all others, so that a setting can change one process
//! at a time (docs/design/upgrades.md).
//!
//! A member may need signed messages, or messages that are not in batches. Neighbours report to
//! each other one member for each need. That report ends with the member's incarnation, so it
//! cannot circle for ever.

use std::collections::BTreeMap;
use std::time::Duration;

use super::context::Context;
use crate::proto::base::advice;
use crate::proto::base::time::Time;
use crate::proto::base::timers::Timers;
use crate::proto::machine::event::Severity;
use crate::proto::machine::{Conn, Remote};
use crate::proto::membership::registry::Status;
use crate::proto::message::needs::{Need, NeedyMember};
use crate::proto::message::{Breach, Envelope};

/// Time for which a need is still met after its member has gone. The report of a further member
/// arrives meanwhile.
const LINGER: Duration = Duration::from_secs(5);
/// The same for single messages, if their member was declared dead. It may only be frozen or cut
/// off, and could never fetch the batches of that time.
const LINGER_AFTER_DEATH: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct MemberNeeds {
    /// Whether this peer checks signatures.
    checks_signatures: bool,
    /// The last report of each neighbour.
    reported: BTreeMap<Conn, Vec<NeedyMember>>,
    /// The members that this peer reports.
    known: Vec<NeedyMember>,
    /// The needs that are still met although no member is known to have them.
    lingering: Timers<Need>,
    /// The dead member for which single messages linger.
    awaited: Option<NeedyMember>,
    /// Whether any neighbour's needs are known.
    is_informed: bool,
}

impl MemberNeeds {
    pub(crate) fn start(&mut self, cx: &mut Context, checks_signatures: bool) {
        self.checks_signatures = checks_signatures;
        self.update(cx);
    }

    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.lingering.next()
    }

    pub(crate) fn wake(&mut self, now: Time) {
        while self.lingering.due(now).is_some() {}
    }

    /// Whether this peer has to meet a need. Until a neighbour has reported, it meets all to be
    /// safe.
    pub(crate) fn has(&self, need: Need) -> bool {
        // A neighbour may report a member before this peer has that member's record.
        let mut members = self.known.iter().chain(self.reported.values().flatten());
        members.any(|member| member.need == need)
            || self.lingering.is_set(&need)
            || !self.is_informed
    }

    /// Whether any neighbour has ever reported.
    pub(crate) fn is_informed(&self) -> bool {
        self.is_informed
    }

    /// Whether a neighbour has reported that it checks signatures itself.
    pub(crate) fn checks_signatures(&self, link: Remote) -> bool {
        let mut members = self.reported.get(&link.conn).into_iter().flatten();
        members.any(|member| member.need == Need::Signatures && member.peer == link.addr)
    }

    /// Sends a new neighbour the needs that this peer knows.
    pub(crate) fn link_up(&mut self, cx: &mut Context, conn: Conn) {
        let is_sent_to_all = self.update(cx);
        if !is_sent_to_all {
            self.report(cx, conn);
        }
    }

    /// Sends a neighbour those of the known needs that its protocol version has.
    fn report(&self, cx: &mut Context, conn: Conn) {
        let version = cx.connections.version(conn);
        let members = self.known.iter().filter(|member| member.need.since() <= version);
        cx.turn().send(conn, Envelope::Needs(members.copied().collect()));
    }

    pub(crate) fn link_down(&mut self, cx: &mut Context, conn: Conn) {
        if let Some(members) = self.reported.remove(&conn) {
            self.linger(cx, &members);
        }
        self.update(cx);
    }

    /// Handles a neighbour's report of [needs](Need). It names at most one member for each need.
    pub(crate) fn received(
        &mut self,
        cx: &mut Context,
        link: Remote,
        members: Vec<NeedyMember>,
    ) -> Result<(), Breach> {
        if members.len() > Need::COUNT {
            return Err(Breach);
        }

        self.is_informed = true;
        let before = self.reported.insert(link.conn, members);
        let is_first = before.is_none();
        self.linger(cx, &before.unwrap_or_default());

        // Once for each link, operators are told if only one of its two peers checks signatures.
        if is_first && self.checks_signatures(link) != self.checks_signatures {
            let reason = advice::SIGNING_DIFFERS.words(cx.config.reader);
            cx.log_reason(Severity::Info, "settings differ", "peer", link.addr, reason.to_owned());
        }

        self.update(cx);
        Ok(())
    }

    /// Finds out which [needs](Need) this peer has to meet, after a change of the links or the
    /// members. Returns whether the result has changed, and was sent to the neighbours.
    pub(crate) fn update(&mut self, cx: &mut Context) -> bool {
        // The dead member is back, or another process has taken its address.
        if let Some(member) = self.awaited.take_if(|member| !is_dead(cx, member))
            && self.lingering.is_set(&member.need)
        {
            self.lingering.set(member.need, cx.now() + LINGER);
        }

        let needs = [Need::Signatures, Need::SingleMessages];
        let known: Vec<_> = needs.into_iter().filter_map(|need| self.find(cx, need)).collect();
        if known == self.known {
            return false;
        }

        let before = std::mem::replace(&mut self.known, known);
        self.linger(cx, &before);

        for conn in cx.links() {
            self.report(cx, conn);
        }
        true
    }

    /// Goes on meeting the needs of these members, which are no longer reported. The report of a
    /// further member may be on its way.
    fn linger(&mut self, cx: &Context, former: &[NeedyMember]) {
        for member in former {
            let is_single = member.need == Need::SingleMessages;
            if is_single && is_dead(cx, member) {
                self.awaited = Some(*member);
                self.lingering.set(member.need, cx.now() + LINGER_AFTER_DEATH);
                continue;
            }

            let is_known = self.known.iter().any(|other| other.need == member.need);
            let lingers_longer =
                is_single && self.awaited.is_some() && self.lingering.is_set(&member.need);
            if !is_known && !lingers_longer {
                self.lingering.set(member.need, cx.now() + LINGER);
            }
        }
    }

    /// A running member that requires `need` of all others, such as signed messages. The member
    /// that this peer has reported last is preferred, because each change is sent to the
    /// neighbours.
    fn find(&self, cx: &Context, need: Need) -> Option<NeedyMember> {
        if need == Need::Signatures && self.checks_signatures {
            return Some(NeedyMember { need, peer: cx.me(), incarnation: cx.own.incarnation() });
        }

        // A neighbour of protocol 17 cannot report that it takes no batches.
        let older = cx.neighbours.iter().filter_map(|(peer, neighbour)| {
            let incarnation = cx.incarnation_of(peer)?;
            let is_older = cx.connections.version(neighbour.conn) < need.since();
            is_older.then_some(NeedyMember { need, peer: *peer, incarnation })
        });

        // Neighbours repeat each other's reports. One counts only while its member runs in the
        // named incarnation, or it could circle for ever.
        let reported = self.reported.values().flatten();
        let mut candidates = self.known.iter().chain(reported).copied().chain(older);
        candidates.find(|member| {
            member.need == need
                && member.peer != cx.me()
                && cx.incarnation_of(&member.peer) == Some(member.incarnation)
        })
    }
}

/// Whether a member was declared dead in the incarnation in which it had its need.
fn is_dead(cx: &Context, member: &NeedyMember) -> bool {
    let record = cx.members.get(&member.peer);
    record.is_some_and(|record| {
        record.status == Status::Dead && record.incarnation == member.incarnation
    })
}
