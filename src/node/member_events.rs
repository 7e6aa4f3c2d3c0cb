//! Turns the changes of members into the events that programs get.

use crate::proto::machine::commands::MemberEvent;
use crate::proto::machine::members::MemberDiff;
use crate::proto::membership::registry::Status;

/// The events of the library for a change of a member.
pub fn events_of(diff: &MemberDiff) -> impl Iterator<Item = MemberEvent> {
    let MemberDiff { address, before, after, is_own_start } = diff;
    let membership = match (before.alive(), &after.record) {
        _ if *is_own_start => None,
        (Some(old), Some(new)) if old.same_transition(new) => None,
        (_, Some(new)) if new.status == Status::Alive => {
            Some(MemberEvent::Joined(*address, new.incarnation))
        }
        (None, _) => None,
        (_, Some(new)) if new.status == Status::Left => Some(MemberEvent::Left(*address)),
        (_, Some(_)) => Some(MemberEvent::Dead(*address)),
        (_, None) => Some(MemberEvent::Forgotten(*address)),
    };
    let suspicion = match (before.is_suspected, after.is_suspected) {
        (false, true) => Some(MemberEvent::Suspected(*address)),
        (true, false) => after.alive().map(|_| MemberEvent::Refuted(*address)),
        _ => None,
    };
    membership.into_iter().chain(suspicion)
}
