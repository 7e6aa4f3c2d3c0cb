//! The messages that a peer has fetched when it joined, for a program that subscribes only
//! afterwards.
//!
//! They stay in the peer's own list, so they cost no memory in a program that never subscribes.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use super::mailbox::{Packer, Piece, Selector, SelectorIndex};
use crate::proto::base::time::Time;
use crate::proto::gossip::{AGE_ERROR, MAX_AGE};
use crate::proto::machine::delivery::{Audience, Delivered, DeliveredGossip};
use crate::proto::peer::PeerMachine;

#[derive(Default)]
pub(crate) struct History {
    /// The selectors that have had a subscription, for as long as messages from before the join may
    /// be held.
    taken: BTreeSet<Selector>,
}

impl History {
    /// The messages of these selectors that the peer has fetched when it joined, for a program that
    /// subscribes only afterwards. Only the first subscription with a selector gets them.
    ///
    /// They are the messages of others that were published before this peer was ready. The later
    /// ones of the same publishers are included, because the subscriber would not notice a gap
    /// between these and its live messages.
    pub(crate) fn take(
        &mut self,
        machine: &PeerMachine,
        selectors: &[Selector],
        ready_since: Option<Time>,
        now: Time,
    ) -> VecDeque<Piece> {
        // Messages expire after `MAX_AGE`. So by now none from before the join is left, and the
        // selectors need not be remembered.
        let joined = ready_since.unwrap_or(now);
        if now.since(joined) > MAX_AGE + AGE_ERROR {
            self.taken.clear();
            return VecDeque::new();
        }

        let first_time = selectors.iter().filter(|selector| self.taken.insert((*selector).clone()));
        let wanted: SelectorIndex = first_time.collect();
        if wanted.is_empty() {
            return VecDeque::new();
        }

        let list = machine.rumors().list();
        let deliveries = machine.rumors().deliveries();
        // The origins that have a message in `earlier`.
        let mut publishers = BTreeSet::new();
        let mut earlier = VecDeque::new();
        let mut packer = Packer::default();
        for (message, incomplete) in deliveries.with_history(list) {
            // `life` is the start time of the origin's process. The time of publication is counted
            // back from the arrival by the message's age, so it is by this peer's clock.
            let origin = message.origin;
            let is_from_this_run =
                origin.addr == machine.address() && origin.life >= machine.started().millis();
            let is_early = message.published_by_age() <= joined && !is_from_this_run;
            if !is_early && !publishers.contains(&origin.tag) {
                continue;
            }

            let mut whole = None;
            for (indices, _) in wanted.runs_of(message.messages(), 0..message.messages().count()) {
                let whole = whole.get_or_insert_with(|| {
                    let gossip = message.outgoing(now);
                    let from = Some(origin.addr);
                    packer.pack(&Delivered {
                        message: DeliveredGossip { id: *message.id, gossip, from, incomplete },
                        at: now,
                        arrived: message.received(),
                        audience: Audience::All,
                    })
                });
                publishers.insert(origin.tag);
                earlier.push_back(Piece { position: 0, run: Arc::clone(whole), indices });
            }
        }
        earlier
    }
}
