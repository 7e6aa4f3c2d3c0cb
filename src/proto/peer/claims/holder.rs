//! A name that a program holds: its renewals, its use of the store, and what it leaves to the next
//! holder.

use std::sync::Arc;
use std::time::Duration;

use super::fetch;
use super::inheritance::Inheritance;
use super::lease::{Lease, Need};
use super::to_program::{GIVEN_UP, LogLine, log, reply};
use crate::proto::base::advice;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::{Dot, VersionVector};
use crate::proto::kv::request::StoreError;
use crate::proto::kv::store::StoreState;
use crate::proto::machine::RequestId;
use crate::proto::machine::claims::{
    ClaimError, ClaimReply, HeldName, LastHolder, MissingWrites, Work,
};
use crate::proto::message::claims::FencingToken;
use crate::proto::message::last_holders::{NeededWrites, Release, first_on_no_disk};
use crate::proto::message::order::MAX_PAST;
use crate::proto::peer::context::Context;
use crate::proto::peer::event::{Patience, PeerEvent};
use crate::proto::peer::order::grants::Inherited;

/// The writes on which the programs at this peer may depend.
#[derive(Debug, Default)]
pub(super) struct LocalWrites {
    /// The writes that the replica has confirmed or shown.
    pub shown: VersionVector,
    /// The last write that the replica has accepted from a client. It may still wait for the disk.
    pub accepted: Option<Dot>,
    /// The first of this peer's own writes that wait for the disk.
    pub unconfirmed: VersionVector,
    /// The first writes of all replicas that wait for this peer's disk.
    pub unwritten: VersionVector,
    pub is_disk_stalled: bool,
    /// The latest write that has given up the lost writes of all names.
    pub write_off: Option<Dot>,
}

/// A command that waits until a new time to live is covered.
#[derive(Debug)]
pub(super) struct Renewal {
    pub command: RequestId,
    pub ttl: Duration,
    pub answer_by: Time,
}

/// A claim that was granted. The *grant* is the answer that the program now holds the lock.
#[derive(Debug)]
pub(super) struct Held {
    /// The command whose cancellation releases the name. None once a time to live was renewed.
    pub command: Option<RequestId>,
    pub votes: Lease,
    pub lease: Duration,
    /// Whether the holder is another process, which cannot be stopped at once.
    pub is_remote: bool,
    /// The end of its time to live.
    pub ends: Option<Time>,
    pub renewals: Vec<Renewal>,
    /// Whether the loss was reported. The name stays taken for the time that the holder was
    /// promised.
    pub is_lost: bool,
    /// The state of the holder's work, if the holder has reported it.
    pub work: Option<Work>,
    /// The last write that the replica had accepted at the grant. It is not the holder's, so the
    /// release names it only once it is confirmed. Otherwise one write on a hung disk would hold up
    /// each lock that passes this peer.
    pub accepted_before: Option<Dot>,
    pub data: HolderData,
}

impl Held {
    pub(crate) fn token(&self) -> FencingToken {
        self.votes.token
    }

    /// The end of the votes, or of the time to live if that is earlier.
    pub(crate) fn valid_until(&self) -> Time {
        let votes_end = self.votes.valid_until();
        self.ends.map_or(votes_end, |ends| ends.min(votes_end))
    }

    fn need(&self, now: Time) -> Need {
        let ttl = self.renewals.iter().map(|renewal| renewal.ttl).max().unwrap_or_default();
        Need { lease: self.lease, ttl, rest: self.ends.unwrap_or_default().since(now) }
    }

    /// Reports to the program up to which time the claim is valid now.
    pub(crate) fn report_validity(&self, cx: &mut Context, name: &Arc<str>) {
        let name = Arc::clone(name);
        cx.turn().reply(ClaimReply::Valid { name, token: self.token(), until: self.valid_until() });
    }

    /// Reports the end of the claim to the program, once. `what` is the event for the log.
    pub(crate) fn report_end(&mut self, cx: &mut Context, name: &Arc<str>, what: LogLine) {
        if self.is_lost {
            return;
        }
        self.is_lost = true;

        log(cx, what, name, self.token());
        cx.turn().reply(ClaimReply::Lost { name: Arc::clone(name), token: self.token() });
        for Renewal { command, .. } in self.renewals.drain(..) {
            reply(cx, command, Err(ClaimError::Over));
        }
    }

    /// Answers the commands that wait for a new time to live, and renews the votes at the seeds.
    /// Returns the time at which that is due again.
    pub(crate) fn renew(&mut self, cx: &mut Context, name: &Arc<str>) -> Time {
        // The loss of this grant was reported, so it is not renewed. The name only stays taken for
        // the time that its holder was promised.
        if self.is_lost {
            return self.valid_until();
        }

        // A client is promised its time to live, so the votes have to cover it before the answer.
        let now = cx.now();
        for renewal in std::mem::take(&mut self.renewals) {
            let need = Need { lease: Duration::ZERO, ttl: renewal.ttl, rest: Duration::ZERO };
            if self.votes.covers(now, need) {
                // From now on the grant lasts for that time, even if the command that has claimed
                // it is cancelled. The holder counts as another process, which relies on that time.
                self.ends = Some(now + renewal.ttl);
                self.command = None;
                self.is_remote = true;
                self.report_validity(cx, name);
                reply(cx, renewal.command, Ok(self.token()));
            } else if renewal.answer_by <= now {
                reply(cx, renewal.command, Err(ClaimError::NoQuorum));
            } else {
                self.renewals.push(renewal);
            }
        }

        let is_awaited = !self.renewals.is_empty();
        let next_request = self.votes.request(cx, name, self.need(now), is_awaited);
        let deadlines = self.renewals.iter().map(|renewal| renewal.answer_by);
        deadlines.fold(next_request.min(self.valid_until()), Time::min)
    }

    /// The release of this holder, which the seeds keep for the next one. It shows whether the work
    /// was finished, and which writes the next holder needs.
    pub(crate) fn release(&self, work: Work, local: &LocalWrites) -> Release {
        // A holder that has not begun passes on how the holder before it has ended.
        let is_finished = match (work, self.data.inheritance.last_holder) {
            _ if self.data.has_unreported_loss => Some(false),
            (Work::Finished, _) | (Work::NotBegun, LastHolder::Released) => Some(true),
            (Work::Unfinished, _) | (Work::NotBegun, LastHolder::Lost) => Some(false),
            (Work::NotBegun, LastHolder::Unknown) => None,
        };

        // If a needed write waits for a stalled disk, nobody will send it. The next holder then
        // asks the members at once, instead of waiting for it.
        let mut needed = self.needed_next(work, local);
        let has_unconfirmed = needed.note_unconfirmed(&local.unconfirmed);
        if has_unconfirmed && local.is_disk_stalled {
            needed.all = true;
        }

        // Another peer may have sent a write before its own sync. If both peers crash now, that
        // write is on no disk, and must not block the next holder.
        let confirmed = self.data.inheritance.needed.confirmed();
        needed.note_unconfirmed(&first_on_no_disk(&local.unwritten, &confirmed));

        Release { token: self.token(), needed, is_finished }
    }

    /// The writes that the next holder needs, for this holder's release: those that it has
    /// inherited from earlier holders, and those that it may have made or read.
    fn needed_next(&self, work: Work, local: &LocalWrites) -> NeededWrites {
        let HolderData { inherited, is_ordered, is_behind, was_served, .. } = &self.data;

        // `given` is all that earlier holders have left. `accepted` no longer names the writes that
        // were missing at the grant, so it counts only once they are here.
        //
        // Missing writes from before an operator's write-off (`kv::write_off`) are needed only if a
        // member has them.
        let has_used_order = *is_ordered && work != Work::NotBegun;
        let lacks_written_off =
            !inherited.lacks.is_empty() && inherited.given.is_written_off(local.write_off.as_ref());
        let mut needed = if has_used_order && !is_behind {
            inherited.accepted.clone()
        } else if lacks_written_off {
            NeededWrites::of_all_members(VersionVector::new())
        } else {
            inherited.given.clone()
        };

        // The holder may have read or written if it has run under an ordered claim, or if the store
        // has answered one of its requests (`was_served`). This peer does not know which writes
        // were the holder's. So it then names all writes that it has shown to clients, and the last
        // one that it has accepted during the grant.
        //
        // `at_risk` has the writes that may be on no second disk. Only a release that names them
        // lets the next holder notice their loss.
        let mut at_risk = VersionVector::new();
        if has_used_order || *was_served {
            needed.past.merge(&local.shown);
            if let Some(accepted) = &local.accepted
                && local.accepted != self.accepted_before
            {
                at_risk.add(accepted);
            }
        }

        // The write-off is itself a write. Needs that do not name it count as older than it, so the
        // next holder would give them up.
        let has_past = !needed.past.is_empty() || !at_risk.is_empty();
        if let Some(write_off) = &local.write_off
            && has_past
        {
            at_risk.add(write_off);
        }
        needed.past.merge(&at_risk);

        // A release has room for only so many writes.
        if needed.is_sane() { needed } else { shortened(needed, at_risk, &inherited.lacks) }
    }
}

/// Replaces needed writes that are too many for a release by "each write that a member has".
///
/// That would hide the loss of a write that no member has. So the result still names the writes
/// `at_risk`, and as many of those that this peer `lacks` as there is room for.
fn shortened(
    needed: NeededWrites,
    mut at_risk: VersionVector,
    lacks: &VersionVector,
) -> NeededWrites {
    let still_needed = lacks.iter().filter(|(replica, count)| needed.past.get(replica) >= *count);
    for (replica, count) in still_needed.take(MAX_PAST - at_risk.len()) {
        at_risk.raise(replica, count);
    }

    let mut short = NeededWrites::of_all_members(at_risk);
    short.unconfirmed = needed.unconfirmed;
    short.forget_needless_notes();
    short
}

/// The writes of the last holders, as far as the present holder has them.
#[derive(Debug)]
pub(in crate::proto::peer) struct HolderData {
    inheritance: Inheritance,
    inherited: Inherited,
    is_ordered: bool,
    /// Set while the members are being asked again for those writes.
    asking: Option<Patience>,
    /// Whether writes were missing at the holder's last request to the store, or else at the grant.
    /// The next holder then needs them too. Only an explicit request gives them up.
    is_behind: bool,
    /// Whether the store has served the holder. The release then names this peer's writes, whatever
    /// else the holder has declared.
    was_served: bool,
    /// Whether a write was left behind only after the grant. The next holder gets the warning
    /// instead.
    has_unreported_loss: bool,
}

impl HolderData {
    pub(super) fn new(inheritance: Inheritance, inherited: Inherited, is_ordered: bool) -> Self {
        Self {
            is_behind: inherited.missing().is_some(),
            inheritance,
            inherited,
            is_ordered,
            asking: None,
            was_served: false,
            has_unreported_loss: false,
        }
    }

    /// Asks the members if the grant has not waited for them.
    pub(crate) fn ask_unasked(&mut self, cx: &mut Context, held: &HeldName) {
        if self.inherited.has_silent() {
            self.ask(cx, held, Patience::Full);
        }
    }

    /// Asks the members again before a request to the store is refused. The missing writes may be
    /// lost by now, or a silent member may have been removed.
    pub(crate) fn ask_before_refusal(
        &mut self,
        cx: &mut Context,
        held: &HeldName,
        store: &StoreState,
    ) {
        // The refusal is noted now, because the grant may end while the request waits.
        self.is_behind = self.inherited.is_behind(store);

        // Writes that are known to be lost stay so, unless an operator has written them off.
        let is_final = self.inherited.missing().is_some_and(|missing| missing.are_lost)
            && !self.inherited.given.is_written_off(store.write_off().as_ref());
        if self.is_behind && !is_final && !self.is_polling() {
            self.ask(cx, held, Patience::PollOnly);
        }
    }

    fn ask(&mut self, cx: &mut Context, held: &HeldName, patience: Patience) {
        self.stop_asking(cx, held.token);
        self.asking = Some(patience.clone());
        fetch::request(cx, held.clone(), &self.inheritance, patience);
    }

    pub(crate) fn stop_asking(&mut self, cx: &mut Context, token: FencingToken) {
        if self.asking.take().is_some() {
            cx.report(PeerEvent::NameAbandoned(token));
        }
    }

    /// Whether requests to the store wait for the answers of the members.
    pub(crate) fn is_polling(&self) -> bool {
        self.asking == Some(Patience::PollOnly)
    }

    /// Takes the outcome of asking the members again after the grant.
    pub(crate) fn answered(&mut self, inherited: Inherited) {
        let was_warned = self.inheritance.last_holder == LastHolder::Lost;
        self.has_unreported_loss |= inherited.has_left_write_behind && !was_warned;
        self.inherited = inherited;
        self.asking = None;
    }

    /// Goes on without the missing writes that no member has. Returns false if no write is known to
    /// be missing.
    pub(crate) fn give_up_lost(
        &mut self,
        cx: &mut Context,
        held: &HeldName,
        store: &StoreState,
    ) -> bool {
        if store.covers(&self.inherited.lacks) {
            return false;
        }
        self.stop_asking(cx, held.token);

        // A missing write also stands for the earlier writes that it depends on, which are unknown
        // here. So the holder needs each write that a member has instead.
        self.inheritance.needed = NeededWrites::of_all_members(self.inherited.had.clone());
        self.inherited = Inherited::unasked(cx.me(), self.inheritance.needed.clone());
        log(cx, GIVEN_UP, &held.name, held.token);
        true
    }

    pub(crate) fn has_silent(&self) -> bool {
        self.inherited.has_silent()
    }

    /// The writes of the last holders that this replica may still lack.
    pub(crate) fn missing(&self, store: &StoreState) -> Option<&MissingWrites> {
        if self.inherited.is_behind(store) { self.inherited.missing() } else { None }
    }

    /// Checks a holder's request to the store. It fails unless this replica has the writes of the
    /// last holders. The outcome is noted, because it decides what the release passes on.
    pub(crate) fn check(
        &mut self,
        cx: &mut Context,
        name: &str,
        store: &StoreState,
    ) -> Result<(), StoreError> {
        self.is_behind = self.inherited.is_behind(store);
        self.was_served |= !self.is_behind;

        // Waiting does not bring lost writes back, so the operator is advised what does help.
        if let Some(missing) = self.missing(store)
            && missing.are_lost
        {
            let restart = if missing.are_writers_back {
                ""
            } else {
                "start the writer again with its data, or "
            };
            let advice = [restart, advice::GIVE_UP_WRITES.words(cx.config.reader)].concat();
            let keys = vec![
                ("name", name.to_owned()),
                ("reason", missing.to_string()),
                ("advice", advice),
            ];
            cx.warn_once("writes of the last holder are lost", keys);
        }

        if self.is_behind { Err(StoreError::Behind) } else { Ok(()) }
    }
}
