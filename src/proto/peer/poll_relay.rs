//! Carries the questions of a poll (`order::poll`) over the links, for a member that takes no new connection.
//!
//! Each peer passes a question to all of its neighbours once. The answer takes the same way back.

use super::PeerMachine;
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;
use crate::proto::message::poll::{PollStep, RelayedPoll};
use crate::proto::message::{Breach, Envelope};

/// For each member that has asked: the serial of its last question, and the link over which that has arrived.
pub(super) type WaysBack = SortedMap<Addr, ((Incarnation, Time), Conn)>;

impl PeerMachine {
    pub(super) fn poll_received(
        &mut self,
        conn: Conn,
        poll: Box<RelayedPoll>,
    ) -> Result<(), Breach> {
        let (asker, serial, me) = (poll.asker, poll.serial, self.cx.me());
        let last = self.ways_back.get(&asker).copied();
        let is_new = asker != me
            && self.cx.members.alive(&asker).is_some()
            && last.is_none_or(|(last, _)| last < serial);
        match &poll.step {
            step if !step.is_sane() => return Err(Breach),
            PollStep::Question(members) if is_new => {
                self.ways_back.retain(|asker, _| self.cx.members.alive(asker).is_some());
                self.ways_back.insert(asker, (serial, conn));
                // A member that leaves may not have handed its writes over yet.
                if members.contains(&me) && !self.cx.own.is_leaving() {
                    let step = PollStep::Answer {
                        member: me,
                        writes: self.replica.deliverable(),
                        unconfirmed: self.replica.first_unconfirmed().clone(),
                        is_recovered: self.replica.is_recovered(),
                    };
                    self.cx
                        .turn()
                        .send(conn, Envelope::Poll(Box::new(RelayedPoll { asker, serial, step })));
                }
                self.cx.flood(Some(conn), Envelope::Poll(poll));
            }
            PollStep::Question(_) => {}
            PollStep::Answer { member, writes, unconfirmed, is_recovered } if asker == me => {
                if serial.0 == self.cx.own.incarnation() && self.order.poll.began() <= serial.1 {
                    self.order.poll.unconfirmed_reported(*member, unconfirmed);
                    if *is_recovered {
                        self.order.poll.recovery_reported(*member);
                    }
                    self.with_order(|order, cx, from| {
                        order.answered(cx, from, *member, Some(writes))
                    });
                }
            }
            PollStep::Answer { .. } => {
                if let Some((_, back)) = last.filter(|(_, back)| self.cx.connections.is_link(*back))
                {
                    self.cx.turn().send(back, Envelope::Poll(poll));
                }
            }
        }
        Ok(())
    }
}
