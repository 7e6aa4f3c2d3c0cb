//! Handles the messages that arrive over links. Each is checked, and then accepted, refused, or kept until its origin is known.

use std::sync::Arc;

use super::authenticity::KnownMembers;
use super::list::{Offer, Rejection};
use super::missed::Unprovable;
use super::plumtree::{ANNOUNCE_INTERVAL, Plumtree, PlumtreeTimer};
use super::uplink::LARGE;
use crate::proto::base::address::Addr;
use crate::proto::base::limits::Limit;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::machine::event::Severity;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::machine::{Conn, Remote};
use crate::proto::message::burst::{Burst, MAX_BURST, Stamp, stamp};
use crate::proto::message::id::message_id;
use crate::proto::message::{Breach, Gossip};

/// Maximum number of badly signed messages tolerated per link. An honest neighbour may forward a
/// few when an address changes owner and only one end of the link has the new record.
const MAX_FORGED: u32 = 64;

/// Counts a message that is refused because of a limit.
pub(super) fn count_refused(turn: &mut PeerTurn<'_>, refusal: Rejection, origin: Option<Addr>) {
    match refusal {
        Rejection::Crowded => turn.over_limit(Limit::Origins, origin),
        Rejection::Flood => turn.over_limit(Limit::Flood, origin),
        _ => {}
    }
}

impl Plumtree {
    /// Notes the burst of the messages that follow over a link. It is checked with the first new one.
    pub(crate) fn on_burst(&mut self, conn: Conn, burst: Arc<Burst>) -> Result<(), Breach> {
        if burst.stamps.len() > MAX_BURST {
            return Err(Breach);
        }
        self.links.entry(conn).and_modify(|link| link.bursts[0] = Some(burst));
        Ok(())
    }

    /// Handles a message that arrived over a link.
    ///
    /// # Errors
    ///
    /// If too many messages from this link were not signed by their origins. A peer checks the
    /// messages that it forwards, so such a neighbour has forged them.
    pub(crate) fn on_gossip(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        (gossip, past): (Gossip, Option<VersionVector>),
        census: &impl KnownMembers,
    ) -> Result<(), Breach> {
        let Some(link) = self.links.get_mut(&conn) else { return Ok(()) };
        link.edge.last_push = turn.now;
        if link.inflow.is_stream && gossip.payload.len() >= LARGE {
            link.inflow.arriving = turn.now;
        }
        let from = Remote { conn, addr: link.peer };
        if self.watches_parent
            && gossip.payload.len() < LARGE
            && self.tree.parent == Some(conn)
            && let Some(at) = self.tree.watch.pushed(turn.now)
        {
            self.timers.set(PlumtreeTimer::WatchParent, at);
        }
        if self.author.is_origin_of(&gossip) {
            // The message gives this peer's present incarnation as its origin. This peer has
            // already seen all of its own messages, so this is a duplicate or a forgery.
            self.counters.duplicates += 1;
            return Ok(());
        }
        self.receive(turn, from, (gossip, past), census)
    }

    /// Processes a message from a neighbour. The link may be gone if the message had to wait for
    /// its origin's member record.
    fn receive(
        &mut self,
        turn: &mut PeerTurn<'_>,
        Remote { conn, addr: peer }: Remote,
        (mut gossip, past): (Gossip, Option<VersionVector>),
        census: &impl KnownMembers,
    ) -> Result<(), Breach> {
        self.list.add_delay(turn.now, &mut gossip);
        let (author, early) = (&self.author, &self.unverified);
        let link = self.links.get(&conn);
        let (former, burst) =
            (link.map_or(0, |link| link.former), link.and_then(|link| link.bursts[0].as_ref()));
        let is_member = |peer: &Addr, incarnation| census.is_member(peer, incarnation);
        // Set once a signature is checked, to the burst if that had it.
        let (mut checked, mut has_known_burst) = (None, false);
        let offer = self.list.offer_checked(turn.now, &gossip, None, is_member, |id, origin| {
            let identity = origin.and_then(|origin| origin.identity);
            let is_former =
                identity.is_none() && census.is_former_incarnation(&gossip.origin, gossip.life);
            if origin.is_some_and(|origin| origin.burst_of(id, &gossip).is_some()) {
                has_known_burst = true;
                return Ok(identity);
            }
            // Rate-limit only links that sent many unverifiable old messages. The budget is shared,
            // so one neighbour could otherwise get all the others throttled.
            if is_former && former > MAX_FORGED && early.is_over_budget(turn.now) {
                return Err(Rejection::Flood);
            }
            let has_it = |listed: &Stamp| *listed == stamp(id, gossip.signature.as_deref());
            let burst = burst.filter(|burst| burst.stamp_of(gossip.number).is_some_and(has_it));
            checked = author.is_checking().then(|| burst.cloned());
            author.check((&gossip, burst.map(|burst| &**burst)), id, identity, census)
        });
        if let (Offer::New(position) | Offer::Known(position), Some(link)) =
            (offer, self.links.get_mut(&conn))
        {
            link.known.set(position);
        }
        match offer {
            Offer::New(position) => {
                self.counters.received += 1;
                if has_known_burst || matches!(checked, Some(Some(_))) {
                    self.list.mark_checked_only_by_burst(position);
                }
                if let Some(burst) = checked {
                    self.list.count_check(turn.now, &gossip, burst);
                }
                self.arrived(turn, Some(Remote { conn, addr: peer }), (&gossip, past), position);
                self.pass_on(turn, Some(conn), gossip, position);
            }
            Offer::Known(_) => self.counters.duplicates += 1,
            Offer::Refused(Rejection::Unknown) => {
                self.hold_unverified(turn, Remote { conn, addr: peer }, gossip, past)
            }
            Offer::Refused(refusal) => return self.on_refused(turn, conn, &gossip, refusal),
        }
        Ok(())
    }

    fn on_refused(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        gossip: &Gossip,
        refusal: Rejection,
    ) -> Result<(), Breach> {
        let is_unsigned = refusal == Rejection::Forged
            && gossip.signature.is_none()
            && !self.links.get(&conn).is_some_and(|link| link.is_checked);
        let is_forged = refusal == Rejection::Forged && !is_unsigned;
        let counter =
            if is_forged { &mut self.counters.forged } else { &mut self.counters.refused };
        *counter += 1;
        if is_unsigned {
            self.record_unprovable(turn, conn, gossip, Unprovable::Unsigned);
        } else if refusal == Rejection::Former {
            self.record_unprovable(turn, conn, gossip, Unprovable::LostIdentity);
        }
        count_refused(turn, refusal, Some(gossip.origin));
        // Do not log these refusals, or a message flood would flood the log too.
        if !matches!(refusal, Rejection::Dropped | Rejection::Flood) {
            let keys = vec![
                ("origin", gossip.origin.to_string()),
                ("number", gossip.number.to_string()),
                ("reason", format!("{refusal:?}").to_lowercase()),
            ];
            turn.note(Severity::Debug, "gossip refused", keys);
        }
        if is_forged && let Some(link) = self.links.get_mut(&conn) {
            link.forged += 1;
            if link.forged > MAX_FORGED {
                return Err(Breach);
            }
        }
        Ok(())
    }

    /// Records a message that may be genuine, and that this peer will never be able to check. Comparisons then count
    /// it as held, and the program learns that it has missed one.
    fn record_unprovable(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        gossip: &Gossip,
        cause: Unprovable,
    ) {
        let now = turn.now;
        self.unverified.charge_refusal(now);
        if let Some(link) = self.links.get_mut(&conn) {
            link.former += 1;
        }
        let id = message_id(gossip);
        if self.list.add_placeholder(id) {
            let published = Time::from_millis(now.millis().saturating_sub(gossip.age));
            if self.missed.note_unprovable(published, gossip.origin, cause) {
                self.timers.set_if_unset(PlumtreeTimer::Unprovable, now + ANNOUNCE_INTERVAL);
            }
            self.unverified.remember_refused(published, id);
            self.forget_surplus_refused();
        }
    }

    /// Keeps the index within the count that a neighbour accepts in a digest.
    pub(super) fn forget_surplus_refused(&mut self) {
        while let Some(forgotten) = self.unverified.pop_surplus_refused(self.list.len()) {
            self.list.remove_placeholder(&forgotten);
        }
    }

    /// Keeps a message until its origin is known. Comparisons count it as held, so that no
    /// neighbour sends it again.
    fn hold_unverified(
        &mut self,
        turn: &mut PeerTurn<'_>,
        from: Remote,
        gossip: Gossip,
        past: Option<VersionVector>,
    ) {
        let id = message_id(&gossip);
        self.list.add_placeholder(id);
        self.unverified.push(turn.now, id, from, gossip, past);
        self.drop_unverified(turn);
    }

    /// Drops waiting messages that are too old or too many.
    pub(super) fn drop_unverified(&mut self, turn: &mut PeerTurn<'_>) {
        for id in self.unverified.drop_surplus(turn.now) {
            self.list.remove_placeholder(&id);
            turn.over_limit(Limit::Early, None);
        }
    }

    /// Processes the waiting messages whose origins have become members.
    pub(crate) fn members_changed(&mut self, turn: &mut PeerTurn<'_>, census: &impl KnownMembers) {
        if self.unverified.is_empty() {
            return;
        }
        for (id, from, gossip, past) in self.unverified.take_waiting(turn.now) {
            self.list.remove_placeholder(&id);
            // Ignore a violation here. The next badly signed message will close the link.
            let _ = self.receive(turn, from, (gossip, past), census);
        }
    }
}
