//! The rule for empty replicas (docs/CONTRACT.md#empty-replicas).
//!
//! **A replica that has never had the data reports no key as absent, and refuses exports, while it
//! knows of a member or contact that may have the data.**
//!
//! [`Standing`] is the first half of that sentence, and [`Starting::origin`] the second.

use super::starting::Starting;
use super::{DataState, Facts, Phase};
use crate::proto::machine::config::Membership;
use crate::proto::peer::context::Context;

/// How far clients may rely on the keys that a replica lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::proto::peer) enum Standing {
    /// The replica has never had the data. It takes plain writes, and serves the keys that it has.
    Empty,
    /// The one exception: the network has begun without its [unheard](super::unheard) contacts,
    /// because a peer that names itself may be the first one. Only exports are refused.
    Provisional,
    /// The replica has had the data. It may be behind, as any replica of an available store.
    Whole,
}

/// Where the data of a replica that gets synced has come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// A synced replica has sent it.
    Replica,
    /// No other replica is synced. This one has the writes of all that have answered, if any.
    Answers,
    /// This peer waits for no data.
    Nowhere,
}

impl DataState {
    pub(crate) fn standing(&self, cx: &Context) -> Standing {
        match &self.phase {
            _ if self.has_had_data() && cx.lineage.unheard().is_empty() => Standing::Whole,
            _ if self.has_had_data() => Standing::Provisional,
            Phase::Starting(starting) if starting.may_be_first(cx) => Standing::Provisional,
            _ => Standing::Empty,
        }
    }
}

impl Starting {
    /// The origin of this replica's data. None while a member or contact may have more.
    pub(super) fn origin(&mut self, cx: &mut Context, facts: &mut Facts<'_>) -> Option<Origin> {
        self.awaits_disks = false;
        if self.needs_no_data(cx) {
            return Some(Origin::Nowhere);
        }
        if self.awaits_members(cx, facts) {
            return None;
        }

        // One synced replica speaks for all others.
        if self.has_data_of_synced(cx, facts) {
            return (!self.awaits_writes(cx, facts, true)).then_some(Origin::Replica);
        }

        // Otherwise each running member and each contact has to answer.
        if self.fetch.is_from_synced(cx.now(), facts.timer) || !self.have_all_answered(cx, facts) {
            return None;
        }

        // So has each member that the seeds list for the keys on its disk. An older disk does not
        // wait for those, because the store is available.
        self.awaits_disks = !self.disk.has_data() && !self.absent(cx, facts.disks).is_empty();
        (!self.awaits_disks && !self.awaits_writes(cx, facts, false)).then_some(Origin::Answers)
    }

    /// Whether this peer is synced without any data.
    fn needs_no_data(&self, cx: &Context) -> bool {
        let replicates = cx.config.store.replicates;
        match cx.config.membership {
            // A member of a fixed list may never start, and is never declared dead.
            Membership::Fixed(_) => true,
            Membership::Voted => !replicates,
            // Without seeds, a peer without a replica still needs the list of members.
            Membership::Open(_) => !replicates && self.has_list,
        }
    }
}
