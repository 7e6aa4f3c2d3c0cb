//! Carries the questions of a poll (`order::poll`) over the links, for a member that takes no new
//! connection.
//!
//! Each peer passes a question to all of its neighbours once. The answer takes the same way back.

use std::collections::BTreeMap;

use super::PeerMachine;
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;
use crate::proto::message::poll::{PollStep, RelayedPoll};
use crate::proto::message::{Breach, Envelope};

/// For each member that has asked: the way for the answers to its last question.
pub(super) type WaysBack = BTreeMap<Addr, WayBack>;

/// The last question of a member that this peer has passed on.
#[derive(Clone, Copy, Debug)]
pub(super) struct WayBack {
    /// The serial of the question, as in `RelayedPoll`.
    serial: (Incarnation, Time),
    /// The link over which the question has arrived.
    conn: Conn,
}

impl PeerMachine {
    /// Handles a step of a [poll](super::order::poll::Poll). A member may be unreachable for new
    /// connections, as behind a firewall. So the question and the answer are also relayed over the
    /// existing links. Returns a breach if the step is malformed.
    pub(super) fn poll_received(
        &mut self,
        conn: Conn,
        poll: Box<RelayedPoll>,
    ) -> Result<(), Breach> {
        if !poll.step.is_sane() {
            return Err(Breach);
        }

        let me = self.cx.me();
        match &poll.step {
            PollStep::Question(members) => {
                let is_asked = members.contains(&me);
                self.relay_question(conn, poll, is_asked);
            }
            PollStep::Answer { member, writes, unconfirmed, is_recovered } if poll.asker == me => {
                // An answer to an earlier run or an earlier poll may lack later writes.
                let (incarnation, asked_at) = poll.serial;
                let is_current =
                    incarnation == self.cx.own.incarnation() && self.order.poll.began() <= asked_at;
                if !is_current {
                    return Ok(());
                }

                // The answer may end the poll, so two facts that go with it are recorded first. One
                // is which of the member's writes still wait for its disk. The other is whether it
                // has restarted with all writes of its earlier runs. If it held the lock then, its
                // answer names all its writes, and no other member's answer is needed for them.
                self.order.poll.unconfirmed_reported(*member, unconfirmed);
                if *is_recovered {
                    self.order.poll.recovery_reported(*member);
                }
                self.with_order(|order, cx, from| order.answered(cx, from, *member, Some(writes)));
            }
            // The answer is for another member, and goes back the way of that member's question.
            PollStep::Answer { .. } => {
                if let Some(back) = self.ways_back.get(&poll.asker)
                    && self.cx.connections.is_link(back.conn)
                {
                    self.cx.turn().send(back.conn, Envelope::Poll(poll));
                }
            }
        }
        Ok(())
    }

    /// Floods the question of a lock's new holder, which asks members for their writes, and
    /// remembers the link for the answers. Answers it if this peer `is_asked`.
    fn relay_question(&mut self, conn: Conn, poll: Box<RelayedPoll>, is_asked: bool) {
        let me = self.cx.me();
        let RelayedPoll { asker, serial, .. } = *poll;

        // The question comes over several links, and only its first copy counts.
        let is_of_other_member = asker != me && self.cx.members.alive(&asker).is_some();
        let is_new = self.ways_back.get(&asker).is_none_or(|last| last.serial < serial);
        if !is_of_other_member || !is_new {
            return;
        }
        self.ways_back.retain(|asker, _| self.cx.members.alive(asker).is_some());
        self.ways_back.insert(asker, WayBack { serial, conn });

        // A member that leaves may not have handed its writes over yet. It gives no answer, so the
        // asker counts its writes as unknown.
        if is_asked && !self.cx.own.is_leaving() {
            let step = PollStep::Answer {
                member: me,
                writes: self.replica.disk.deliverable(self.replica.store().context()),
                unconfirmed: self.replica.disk.first_unconfirmed().clone(),
                is_recovered: self.replica.runs.is_recovered(),
            };
            let answer = RelayedPoll { asker, serial, step };
            self.cx.turn().send(conn, Envelope::Poll(Box::new(answer)));
        }

        self.cx.flood(Some(conn), Envelope::Poll(poll));
    }
}
