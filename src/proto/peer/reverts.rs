//! Lets a peer find out that it was put back to an earlier state, as by the snapshot of a virtual
//! machine (docs/design/store.md). Its clocks may show nothing, but its links are dead. So each new
//! link begins with a [`Recap`] of what the neighbour has from this peer.

use super::PeerMachine;
use super::event::PeerEvent;
use crate::proto::kv::renumbering::Renumbering;
use crate::proto::machine::Remote;
use crate::proto::machine::event::Severity;
use crate::proto::message::Breach;
use crate::proto::message::custody::{Custody, MAX_RECAP, Recap};

impl PeerMachine {
    /// Sends a new neighbour the last writes and messages that this peer has from its address.
    pub(super) fn send_recap(&mut self, Remote { conn, addr: peer }: Remote) {
        let numbers = self.gossip.list().last_numbers_at(peer);
        let oldest_left_out = numbers.len().saturating_sub(MAX_RECAP);
        let recap = Recap {
            writes: self.replica.store().recap_for(peer),
            messages: numbers.into_iter().skip(oldest_left_out).collect(),
        };
        if recap != Recap::default() {
            self.cx.turn().send(conn, Custody::Recap(Box::new(recap)));
        }
    }

    /// Compares a neighbour's recap with what this peer remembers. Returns a breach if it is
    /// malformed.
    pub(super) fn recap_received(&mut self, recap: &Recap) -> Result<(), Breach> {
        if !recap.is_sane() {
            return Err(Breach);
        }

        self.check_message_numbers(recap);
        let renumbering = self.replica.check_recap(&mut self.cx.turn(), &recap.writes);
        self.follow_renumbering(renumbering);
        Ok(())
    }

    /// Publishes in a new incarnation if the neighbour has a message that this peer has forgotten.
    /// All peers would drop the next messages as duplicates.
    fn check_message_numbers(&mut self, Recap { messages, .. }: &Recap) {
        let author = &self.gossip.author;
        let (_, present) = author.address_and_incarnation();
        let Some(&(_, number)) = messages.iter().find(|(life, _)| *life == present) else { return };
        if number <= author.last_number() {
            return;
        }

        let cx = &mut self.cx;
        let latest = messages.iter().map(|(life, _)| *life).fold(present, u64::max);
        if self.lifecycle.replace_incarnation(cx, latest) {
            let incarnation = cx.own.incarnation();
            let keys =
                vec![("number", number.to_string()), ("incarnation", incarnation.to_string())];
            cx.turn().note(Severity::Warn, "own messages forgotten", keys);
            self.gossip.continue_as(&mut cx.turn(), &mut self.flow, incarnation);
        }
    }

    /// Passes the new dots of own writes to the other parts, if the replica has changed any.
    pub(super) fn follow_renumbering(&mut self, renumbering: Option<Renumbering>) {
        if let Some(renumbering) = renumbering {
            self.copy_waits.renumber(&self.cx, &self.states, &renumbering);
            self.cx.report(PeerEvent::WritesRenumbered);
        }
    }
}
