//! The messages that a peer has fetched when it joined, for a program that subscribes only
//! afterwards.
//!
//! They stay in the peer's own list, so they cost no memory in a program that never subscribes.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::proto::base::time::Time;
use crate::proto::gossip::{AGE_ERROR, MAX_AGE};
use crate::proto::machine::delivery::{Audience, Delivered, Delivery};
use crate::proto::message::topic::split_topic;
use crate::proto::peer::PeerMachine;

type Topic = Option<Arc<str>>;

#[derive(Default)]
pub(crate) struct History {
    /// The topics that have had a subscription, for as long as messages from before the join may be
    /// held.
    taken: BTreeSet<Topic>,
}

impl History {
    /// The messages of a topic that the peer has fetched when it joined, for a program that
    /// subscribes only afterwards. Only the first subscription to the topic gets them.
    ///
    /// They are the messages of others that were published before this peer was ready. The later
    /// ones of the same publishers are included, because the subscriber would not notice a gap
    /// between these and its live messages.
    pub(crate) fn take(
        &mut self,
        machine: &PeerMachine,
        topic: &Topic,
        ready_since: Option<Time>,
        now: Time,
    ) -> Vec<Delivered> {
        // Messages expire after `MAX_AGE`. So by now none from before the join is left, and the
        // topics need not be remembered.
        let joined = ready_since.unwrap_or(now);
        if now.since(joined) > MAX_AGE + AGE_ERROR {
            self.taken.clear();
            return Vec::new();
        }

        let is_first_subscription = self.taken.insert(topic.clone());
        if !is_first_subscription {
            return Vec::new();
        }

        let list = machine.rumors().list();
        let deliveries = machine.rumors().deliveries();
        // The origins that have a message in `earlier`.
        let mut publishers = BTreeSet::new();
        let mut earlier = Vec::new();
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

            // `incomplete` is set if earlier writes or messages of the publisher may have been
            // missing at the delivery.
            let gossip = message.outgoing(now);
            let message_topic = split_topic(&gossip.payload).map(|(topic, _)| topic);
            if message_topic == topic.as_deref() {
                publishers.insert(origin.tag);
                earlier.push(Delivered {
                    message: Delivery {
                        id: *message.id,
                        gossip,
                        from: Some(origin.addr),
                        incomplete,
                    },
                    at: now,
                    arrived: message.received(),
                    audience: Audience::All,
                });
            }
        }
        earlier
    }
}
