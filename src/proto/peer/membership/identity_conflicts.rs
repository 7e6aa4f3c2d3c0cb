//! Distinguishes a member that has returned without its disk from a second process that uses a
//! member's address.
//!
//! Both have a new identity, and this peer refuses both while it knows the old one. After a lost
//! disk that ends by itself: the old link fails, and the member gets a new record. A conflict that
//! lasts needs an operator.

use std::collections::BTreeMap;

use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::time::Time;
use crate::proto::peer::context::Context;

/// Number of suspect timeouts for which a conflict may last without a warning. The link to a
/// crashed process can take one to fail, and the new record needs a vote.
const HEALING_TIMEOUTS: u32 = 4;

/// The first refusal of another identity at an address.
#[derive(Debug)]
struct Conflict {
    /// The incarnation of the member at that time. A later one ends the conflict.
    incarnation: Option<Incarnation>,
    since: Time,
}

/// The members and neighbours at whose addresses another identity was refused.
#[derive(Debug, Default)]
pub(crate) struct IdentityConflicts {
    conflicts: BTreeMap<Addr, Conflict>,
}

impl IdentityConflicts {
    /// Records a refusal of another identity at this address. Returns whether the conflict should
    /// have healed by now.
    pub(crate) fn record_refusal(&mut self, cx: &Context, address: Addr) -> bool {
        // A conflict ends when its member gets a new record, or when the address is neither a
        // member's nor a neighbour's.
        self.conflicts.retain(|address, conflict| {
            let has_same_record = conflict.incarnation == listed_incarnation(cx, address);
            let is_in_use = conflict.incarnation.is_some() || cx.neighbours.contains_key(address);
            has_same_record && is_in_use
        });

        let first = Conflict { incarnation: listed_incarnation(cx, &address), since: cx.now() };
        let since = self.conflicts.entry(address).or_insert(first).since;
        cx.now().since(since) >= cx.config.detection.suspect_timeout * HEALING_TIMEOUTS
    }
}

/// The incarnation of the living member at an address.
fn listed_incarnation(cx: &Context, address: &Addr) -> Option<Incarnation> {
    cx.members.alive(address).map(|record| record.incarnation)
}
