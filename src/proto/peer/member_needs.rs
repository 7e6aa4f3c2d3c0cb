//! What some member of the network needs of all others, so that a setting can change one process
//! at a time (docs/design/upgrades.md).
//!
//! The only need is that for signed messages. Neighbours report to each other one member that has
//! it. That report ends with the member's incarnation, so it cannot circle for ever.

use std::collections::BTreeMap;
use std::time::Duration;

use super::context::Context;
use crate::proto::base::advice;
use crate::proto::base::time::Time;
use crate::proto::base::timers::Timers;
use crate::proto::machine::event::Severity;
use crate::proto::machine::{Conn, Remote};
use crate::proto::message::needs::{Need, NeedyMember};
use crate::proto::message::{Breach, Envelope};

/// Time for which a need is still met after its member has gone. The report of a further member
/// arrives meanwhile.
const LINGER: Duration = Duration::from_secs(5);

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
        self.lingering.due(now);
    }

    /// Whether this peer has to meet a need. Until a neighbour has reported, it signs to be safe.
    pub(crate) fn has(&self, need: Need) -> bool {
        let is_known = self.known.iter().any(|member| member.need == need);
        let signs_to_be_safe = need == Need::Signatures && !self.is_informed;
        is_known || self.lingering.is_set(&need) || signs_to_be_safe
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
            cx.turn().send(conn, Envelope::Needs(self.known.clone()));
        }
    }

    pub(crate) fn link_down(&mut self, cx: &mut Context, conn: Conn) {
        self.reported.remove(&conn);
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
        let is_first = self.reported.insert(link.conn, members).is_none();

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
        let known = Vec::from_iter(self.find(cx, Need::Signatures));
        if known == self.known {
            return false;
        }

        // A need whose member has gone is met for a little longer, because the report of a further
        // member may be on its way.
        let before = std::mem::replace(&mut self.known, known);
        for member in before {
            if !self.known.iter().any(|other| other.need == member.need) {
                self.lingering.set(member.need, cx.now() + LINGER);
            }
        }

        let links = cx.links();
        cx.turn().send_many(links, Envelope::Needs(self.known.clone()));
        true
    }

    /// A running member that requires `need` of all others, such as signed messages. The member
    /// that this peer has reported last is preferred, because each change is sent to the
    /// neighbours.
    fn find(&self, cx: &Context, need: Need) -> Option<NeedyMember> {
        if need == Need::Signatures && self.checks_signatures {
            return Some(NeedyMember { need, peer: cx.me(), incarnation: cx.own.incarnation() });
        }

        // Neighbours repeat each other's reports. One counts only while its member runs in the
        // named incarnation, or it could circle for ever.
        let reported = self.reported.values().flatten();
        let mut candidates = self.known.iter().chain(reported).copied();
        candidates.find(|member| {
            member.need == need
                && member.peer != cx.me()
                && cx.incarnation_of(&member.peer) == Some(member.incarnation)
        })
    }
}
