//! Tells a member that has returned without its disk from a second process that uses a member's address.
//!
//! Both have a new identity, and this peer refuses both while it knows the old one. After a lost disk that ends by
//! itself: the old link fails, and the member gets a new record. A conflict that lasts needs an operator.

use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;
use crate::proto::peer::context::Context;

/// Number of suspect timeouts for which a conflict may last without a warning. The link to a crashed process can
/// take one to fail, and the new record needs a vote.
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
pub struct IdentityConflicts(SortedMap<Addr, Conflict>);

impl IdentityConflicts {
    /// Records a refusal of another identity at this address. Returns whether the conflict should have healed by now.
    pub fn record_refusal(&mut self, cx: &Context, address: Addr) -> bool {
        let incarnation =
            |address: &Addr| cx.members.alive(address).map(|record| record.incarnation);
        self.0.retain(|address, conflict| {
            conflict.incarnation == incarnation(address)
                && (conflict.incarnation.is_some() || cx.neighbours.contains_key(address))
        });
        let first = Conflict { incarnation: incarnation(&address), since: cx.now() };
        let since = self.0.entry(address).or_insert(first).since;
        cx.now().since(since) >= cx.config.detection.suspect_timeout * HEALING_TIMEOUTS
    }
}
