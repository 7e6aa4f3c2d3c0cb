//! Handles the messages that arrive over links. Each is checked, and then accepted, refused, or
//! kept until its origin is known.

use super::authenticity::{KnownMembers, UnverifiedMessage};
use super::list::{Offer, Rejection};
use super::missed::Unprovable;
use super::plumtree::{Plumtree, log_copy};
use super::timers::{ANNOUNCE_INTERVAL, PlumtreeTimer};
use crate::proto::base::address::Addr;
use crate::proto::base::limits::Limit;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::flow::{Flow, LARGE};
use crate::proto::machine::event::Severity;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::machine::{Conn, Remote};
use crate::proto::message::id::message_id;
use crate::proto::message::{Breach, Gossip};

/// Maximum number of badly signed messages tolerated per link. An honest neighbour may forward a
/// few when an address changes owner and only one end of the link has the new record.
const MAX_FORGED: u32 = 64;

impl Plumtree {
    /// Handles a message that arrived over a link. `past` has the writes that its delivery waits
    /// for, and is None if it is unordered.
    ///
    /// # Errors
    ///
    /// If too many messages from this link were not signed by their origins. A peer checks the
    /// messages that it forwards, so such a neighbour has forged them.
    pub(crate) fn on_gossip(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut Flow,
        conn: Conn,
        gossip: Gossip,
        past: Option<VersionVector>,
        members: &impl KnownMembers,
    ) -> Result<(), Breach> {
        let Some(link) = self.links.get(conn) else { return Ok(()) };
        let from = Remote { conn, addr: link.peer };

        let is_large = gossip.payload.len() >= LARGE;
        flow.downlink.message_arrived(turn.now, conn, is_large);

        if self.author.is_origin_of(&gossip) {
            // The message gives this peer's present incarnation as its origin. This peer has
            // already seen all of its own messages, so this is a duplicate or a forgery.
            self.drop_duplicate(turn, from.addr, &gossip);
            return Ok(());
        }
        self.receive(turn, flow, from, gossip, past, members)
    }

    /// Checks a message from a neighbour. A new one is queued for its delivery and passed on. One
    /// whose origin is not known yet waits for that member's record, and then comes here again. So
    /// the link may be gone.
    ///
    /// Returns a breach if the link has brought too many forged messages.
    fn receive(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut Flow,
        from: Remote,
        mut gossip: Gossip,
        past: Option<VersionVector>,
        members: &impl KnownMembers,
    ) -> Result<(), Breach> {
        self.list.add_delay(turn.now, &mut gossip);
        let offer = self.check_and_hold(turn.now, from.conn, &gossip, members);

        // The sender has the message, so it is never sent back.
        if let Offer::New(position) | Offer::Known(position) = offer
            && let Some(link) = self.links.get_mut(from.conn)
        {
            link.known.set(position);
        }

        match offer {
            Offer::New(position) => {
                self.counters.received += gossip.count();
                self.missed.note_arrival(turn.now, &gossip);

                self.deliveries.arrived(
                    turn.now,
                    &mut self.list,
                    Some(from),
                    &gossip,
                    past,
                    position,
                );
                self.report_dropped(turn);
                self.pass_on(turn, flow, Some(from.conn), gossip, position);
            }
            Offer::Known(_) => self.drop_duplicate(turn, from.addr, &gossip),
            Offer::Refused(Rejection::Unknown) => {
                // The message waits until its origin is known. Comparisons count it as held, so
                // that no neighbour sends it again.
                let id = message_id(&gossip);
                self.list.add_placeholder(id);
                self.unverified.push(turn.now, id, from, gossip, past);
                self.unverified.trim(turn, &mut self.list);
            }
            Offer::Refused(refusal) => return self.on_refused(turn, from.conn, &gossip, refusal),
        }
        Ok(())
    }

    /// Counts and logs a copy of a message that this peer has already.
    fn drop_duplicate(&mut self, turn: &mut PeerTurn<'_>, from: Addr, gossip: &Gossip) {
        self.counters.duplicates += gossip.count();
        if self.logs_copies {
            log_copy(turn, "gossip duplicate", gossip, ("from", from));
        }
    }

    /// Passes a message from a link to the message list, which stores it if it is new and genuine.
    /// The list runs its cheap checks first, and only then the closure that checks a signature.
    /// Returns the list's decision.
    fn check_and_hold(
        &mut self,
        now: Time,
        conn: Conn,
        gossip: &Gossip,
        members: &impl KnownMembers,
    ) -> Offer {
        let link = self.links.get(conn);
        let is_member = |peer: &Addr, incarnation| members.is_member(peer, incarnation);

        let offer = self.list.offer_checked(now, gossip, is_member, |id, identity| {
            // A message of an earlier run of its origin may be signed by an identity that this peer
            // never knew. Checking it would be in vain, so such failures have a budget. All links
            // share it. So it holds only for a link that has sent many such messages, or one
            // neighbour could get all the others throttled.
            let is_former =
                identity.is_none() && members.is_former_incarnation(&gossip.origin, gossip.life);
            let has_sent_many = link.is_some_and(|link| link.unprovable > MAX_FORGED);
            if is_former && has_sent_many && self.unverified.is_over_budget(now) {
                return Err(Rejection::Flood);
            }

            self.author.check(gossip, id, identity, members)
        });

        if matches!(offer, Offer::New(_)) && self.author.is_checking() {
            self.list.count_check(now, gossip);
        }
        offer
    }

    /// Counts and logs a message from a link that the list has refused. Returns a breach if the
    /// link has brought too many forged messages.
    fn on_refused(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        gossip: &Gossip,
        refusal: Rejection,
    ) -> Result<(), Breach> {
        // A neighbour that checks no signatures may pass on an unsigned message in good faith. That
        // is no forgery.
        let sender_checks = self.links.get(conn).is_some_and(|link| link.is_checked);
        let is_unsigned =
            refusal == Rejection::Forged && gossip.signature.is_none() && !sender_checks;
        let is_forged = refusal == Rejection::Forged && !is_unsigned;
        if is_forged {
            self.counters.forged += gossip.count();
        } else {
            self.counters.refused += gossip.count();
        }

        // Two kinds may be genuine, but this peer can never check them: unsigned messages, and
        // those of an earlier run of their origin (`Former`), whose identity may have been another.
        if is_unsigned {
            self.record_unprovable(turn, conn, gossip, Unprovable::Unsigned);
        } else if refusal == Rejection::Former {
            self.record_unprovable(turn, conn, gossip, Unprovable::LostIdentity);
        }
        match refusal {
            Rejection::Crowded => turn.over_limit(Limit::Origins, Some(gossip.origin)),
            Rejection::Flood => turn.over_limit(Limit::Flood, Some(gossip.origin)),
            _ => {}
        }

        // Do not log these refusals, or a message flood would flood the log too.
        if !matches!(refusal, Rejection::Dropped | Rejection::Flood) {
            let keys = vec![
                ("origin", gossip.origin.to_string()),
                ("number", gossip.number.to_string()),
                ("reason", format!("{refusal:?}").to_lowercase()),
            ];
            turn.note(Severity::Debug, "gossip refused", keys);
        }

        // An honest neighbour checks what it forwards, so many forged messages close its link. A
        // few are tolerated: after an address has changed its owner, one end of the link may not
        // have the new identity yet.
        if is_forged && let Some(link) = self.links.get_mut(conn) {
            link.forged += 1;
            if link.forged > MAX_FORGED {
                return Err(Breach);
            }
        }
        Ok(())
    }

    /// Records a message that may be genuine, and that this peer will never be able to check. It is
    /// then not fetched again, and the program learns that it has missed one.
    fn record_unprovable(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        gossip: &Gossip,
        cause: Unprovable,
    ) {
        let now = turn.now;

        // Checks that fail like this cost processor time. These counts limit their rate.
        self.unverified.charge_refusal(now);
        if let Some(link) = self.links.get_mut(conn) {
            link.unprovable += 1;
        }

        // Peers periodically compare the IDs in their message lists, and send each other what is
        // missing. So the list gets the ID as a placeholder, and the message counts as held. If the
        // list has that ID, the message is recorded already.
        let id = message_id(gossip);
        if !self.list.add_placeholder(id) {
            return;
        }

        // The report waits a moment, so that it counts many messages at once.
        let published = Time::from_millis(now.millis().saturating_sub(gossip.age));
        if self.missed.note_unprovable(published, gossip, cause) {
            self.timers.set_if_unset(PlumtreeTimer::Unprovable, now + ANNOUNCE_INTERVAL);
        }

        // The placeholder is removed when the message is too old, or when there are too many.
        self.unverified.remember_refused(published, id);
        self.unverified.forget_surplus_refused(&mut self.list);
    }

    /// Checks the waiting messages again, because their origins may have become members. The others
    /// go on waiting.
    pub(crate) fn members_changed(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut Flow,
        members: &impl KnownMembers,
    ) {
        for UnverifiedMessage { id, from, gossip, past, .. } in
            self.unverified.take_waiting(turn.now)
        {
            self.list.remove_placeholder(&id);
            // Ignore a violation here. The next badly signed message will close the link.
            let _ = self.receive(turn, flow, from, gossip, past, members);
        }
    }
}
