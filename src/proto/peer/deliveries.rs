//! Connects the order of deliveries with the parts that receive them, and that give them to the
//! program.

use super::PeerMachine;
use super::connections::Session;
use super::context::Context;
use super::order::{DeliveryOrder, Due, Sources};
use crate::proto::base::version_vector::VersionVector;
use crate::proto::kv::request::{ClientRequest, StoreError};
use crate::proto::machine::{Conn, Remote};
use crate::proto::message::call::Call;
use crate::proto::message::order::{Ordered, TagOrder};
use crate::proto::message::{Breach, Gossip};

impl PeerMachine {
    /// Number of incomplete deliveries of each kind.
    pub fn incomplete_deliveries(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        self.order.incomplete()
    }

    /// Bytes of the deliveries that wait.
    pub(crate) fn waiting_deliveries(&self) -> usize {
        self.order.waiting_bytes()
    }

    /// The writes for which a claim of this name waits, if there is such a claim.
    #[cfg(feature = "http")]
    pub(crate) fn awaited_writes(
        &self,
        name: &str,
    ) -> Option<crate::proto::machine::claims::MissingWrites> {
        let token = self.claims.fetching(name)?;
        Some(self.order.missing_for(&self.cx, self.replica.store(), token))
    }

    /// Runs `change` on the `DeliveryOrder`, which holds deliveries to the program back until
    /// earlier writes and messages have arrived. The change may end such waits. So each delivery
    /// that is due then goes to the program, through the part that owns its kind.
    pub(super) fn with_order(
        &mut self,
        change: impl FnOnce(&mut DeliveryOrder, &mut Context, Sources<'_>),
    ) {
        let from = Sources {
            flow: &self.flow,
            gossip: &self.gossip,
            replica: &self.replica,
            copies: &self.copies,
            // `knows_members` stays true once the list and the members' tags have arrived.
            has_member_list: self.knows_members() || self.has_member_list(),
        };
        change(&mut self.order, &mut self.cx, from);

        while let Some(due) = self.order.next_due() {
            let cx = &mut self.cx;
            match due {
                Due::Message { arrival, incomplete, audience } => {
                    let list = &self.gossip.list;
                    let deliveries = &mut self.gossip.deliveries;
                    deliveries.deliver(&mut cx.turn(), list, arrival, incomplete, audience)
                }
                Due::Call { call, is_incomplete } => self.calls.deliver(cx, call, is_incomplete),
                Due::Tags(tagged) => self.tags.show(tagged),
                Due::Grant(held, inherited) => self.claims.wait_ended(cx, &held, *inherited),
            }
        }
    }

    /// Passes the messages that have arrived to the order.
    pub(super) fn order_arrivals(&mut self) {
        while let Some(arrival) = self.gossip.deliveries.next_arrival() {
            self.lag.message_arrived(&self.cx, &arrival);
            self.with_order(|order, cx, from| order.add_message(cx, from, arrival));
        }
    }

    /// Handles a direct request or its reply. The program gets it once the replica has its `past`:
    /// the writes that its sender had made before.
    pub(super) fn call_received(
        &mut self,
        from: Remote,
        call: Call,
        past: VersionVector,
        is_reply: bool,
    ) -> Result<(), Breach> {
        let received = if is_reply {
            self.calls.reply_received(&self.cx, from, call)?
        } else {
            Some(self.calls.request_received(&mut self.cx, from, call)?)
        };

        // A reply is dropped if its request has ended, or has a reply already.
        let Some(received) = received else { return Ok(()) };

        // The reply to an unordered request waits for no writes.
        let past = if received.is_ordered { past } else { VersionVector::new() };
        self.with_order(|order, cx, sources| order.add_call(cx, sources, received, past));
        Ok(())
    }

    /// Handles a message that keeps deliveries in order (docs/design/order.md). Most carry a
    /// delivery with its [past](Ordered). Returns a breach if the message is malformed, or does not
    /// belong to its session.
    pub(super) fn ordered_received(
        &mut self,
        conn: Conn,
        session: Session,
        message: Ordered,
    ) -> Result<(), Breach> {
        match (session, message) {
            (_, message) if !message.is_sane() => return Err(Breach),

            // Published messages.
            (Session::Neighbour(_) | Session::Sync { .. }, Ordered::Gossip(gossip, past)) => {
                return self.gossip_received(conn, gossip, Some(past));
            }
            (Session::Neighbour(_) | Session::Sync { .. }, Ordered::Batch(gossip, count, past)) => {
                let batch = Gossip { batch: Some(count), ..gossip };
                return self.gossip_received(conn, batch, Some(past));
            }
            (Session::Neighbour(_) | Session::Sync { .. }, Ordered::Unordered(gossip)) => {
                return self.gossip_received(conn, gossip, None);
            }

            // A reply comes over a connection that this peer has opened, and a request over one of
            // the caller.
            (Session::CallsSent(addr), Ordered::Call(call, past)) => {
                return self.call_received(Remote { conn, addr }, call, past, true);
            }
            (
                Session::QuestionReceived { from, .. } | Session::CallsReceived { from, .. },
                Ordered::Call(call, past),
            ) => {
                return self.call_received(Remote { conn, addr: from }, call, past, false);
            }

            // Tags. `PromptTags` also names the tags whose changes wait for no writes. `Tags` is
            // handled as such a message without any names.
            (Session::Neighbour(_), Ordered::Tags(tagged)) => {
                let with_order = |(tagged, past)| (tagged, TagOrder { past, prompt: Vec::new() });
                let message = Ordered::PromptTags(tagged.into_iter().map(with_order).collect());
                return self.ordered_received(conn, session, message);
            }
            (Session::Neighbour(_), Ordered::PromptTags(tagged)) => {
                let paths = self.paths();
                return self.tags.changes_received(&mut self.cx, conn, tagged, &paths);
            }

            // A peer that has joined late asks from which number on it can get a publisher's
            // messages, so that it does not wait for older ones. `Start` is the answer.
            (Session::Neighbour(_) | Session::Sync { .. }, Ordered::AskStart(tag)) => {
                self.with_order(|order, cx, from| order.start_asked(cx, from, tag, conn));
            }
            (Session::Neighbour(_) | Session::Sync { .. }, Ordered::Start(tag, number)) => {
                self.with_order(|order, cx, from| order.start_received(cx, from, tag, number));
            }

            // A peer whose subscribers want only new messages sends `WantsNew`, with the greatest
            // age that counts as new. Its neighbours then name each publisher's first new message.
            (Session::Neighbour(_), Ordered::FirstNew(tag, number)) => {
                self.with_order(|order, cx, from| order.first_new_received(cx, from, tag, number));
            }
            (Session::Neighbour(_), Ordered::WantsNew(age)) => {
                // The age counts from when the request was sent. The ping before it shows how long
                // it has waited in queues.
                let sent = self.cx.now().saturating_sub(self.pings.last_delay(conn));
                self.gossip.links.set_new_since(conn, sent.saturating_sub(age));
            }

            // A slow transfer nearby is still moving. Deliveries that need its data go on waiting.
            (Session::Neighbour(_), Ordered::Moving(notices)) => {
                self.with_order(|order, cx, from| order.notices_received(cx, from, notices));
            }
            _ => return Err(Breach),
        }
        Ok(())
    }

    /// Passes a client's request to the replica, unless this peer has none, or stops and would have
    /// to write.
    pub(super) fn store_request(&mut self, mut client: ClientRequest) {
        self.copy_waits.throttle(self.cx.now(), &mut client);
        let token = client.token;
        if !self.cx.config.store.replicates {
            self.cx.turn().stored(token, Err(StoreError::NoReplica));
        } else if self.cx.own.is_stopping() && client.request.writes() {
            // The hand-over would not cover the write.
            self.cx.turn().stored(token, Err(StoreError::Stopped));
        } else {
            if client.request.writes() {
                // A peer of protocol 17 takes each received write for one that is on a disk.
                self.replica.holds_writes = self.claims.has_grant() || !self.are_all_upgraded();
            }
            let paths = self.paths();
            self.replica.on_request(&mut self.cx.turn(), client, &paths);
        }
    }
}
