//! Connects the parts that keep data safe while members come and go: `peer_states`, `copies`, `hand_over` and
//! `data_state` (docs/design/turnover.md).

use super::PeerMachine;
use super::context::Context;
use super::hand_over::{HandOver, Holdings, warn_of_loss};
use super::order::DeliveryOrder;
use crate::proto::base::address::Addr;
use crate::proto::base::replica_name;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::machine::commands::ToHost;
#[cfg(feature = "http")]
use crate::proto::machine::config::Membership;
use crate::proto::machine::{Conn, Remote};
use crate::proto::message::Breach;
use crate::proto::message::custody::{Custody, PeerState, ReplicaState};

impl PeerMachine {
    /// Number of writes at this peer's address that no other replica is known to have on disk.
    pub fn writes_only_here(&self) -> u64 {
        let store = self.replica.store();
        let is_own =
            |name: &str| replica_name::parse(name).is_some_and(|(at, _)| self.cx.me() == at.into());
        store.count_unseen(store.context(), &self.copies.anywhere(), is_own)
    }

    /// Whether this replica has had the data of the network, in this run or an earlier one.
    #[cfg(feature = "http")]
    pub(crate) fn was_ever_synced(&self) -> bool {
        self.data.was_ever_synced()
    }

    /// Whether this replica has no reason to think that other replicas hold a store that it lacks.
    #[cfg(feature = "http")]
    pub(crate) fn has_whole_store(&self) -> bool {
        let (cx, store) = (&self.cx, self.replica.store());
        let contacts = match &cx.config.membership {
            Membership::Open(contacts) => &contacts[..],
            _ => &[],
        };
        let mut unmet =
            contacts.iter().filter(|peer| **peer != cx.me() && cx.members.get(peer).is_none());
        if self.data.had_writes() {
            true
        } else if cx.members.members().any(|(peer, _)| *peer != cx.me()) {
            self.data.is_synced()
        } else {
            // Former members may come back with their data. They do not block the export of new keys.
            let knows_others =
                cx.members.iter().any(|(peer, _)| *peer != cx.me()) || unmet.next().is_some();
            cx.own.is_registered()
                && !self.data.lacks_known_writes(store)
                && !(store.context().is_empty() && knows_others)
        }
    }

    /// Ends a turn for the state of the replica.
    pub(super) fn check_data(&mut self) {
        if !self.cx.own.has_started() {
            return;
        }
        let around = self.authority.surroundings(&self.cx, &self.data);
        self.data.check(&mut self.cx, &self.replica, around);
    }

    pub(super) fn send_state(&mut self, conns: Vec<Conn>) {
        let replica = match self.data.is_ready() {
            _ if !self.cx.config.store.replicates => ReplicaState::Absent,
            true => ReplicaState::Synced(self.replica.confirmed_context()),
            false => ReplicaState::Fetching,
        };
        let state = PeerState { is_stopping: self.cx.own.is_stopping(), replica };
        self.cx.turn().send_many(conns, Custody::State(state));
    }

    /// Sends the state over a new link, or before the answer to a question.
    pub(super) fn send_first_state(&mut self, conn: Conn) {
        self.send_state(vec![conn]);
        if self.cx.is_blocked {
            self.cx.turn().send(conn, Custody::Blocked(true));
        }
    }

    /// Ends a turn for the parts that follow the store.
    pub(super) fn tick_custody(&mut self) {
        self.copies.confirm(&mut self.cx, &mut self.replica);
        if self.states.update(self.cx.own.is_stopping(), self.data.is_ready()) {
            self.send_state(self.cx.links());
        }
        let is_blocked = self.replica.is_disk_stalled() || self.replica.lacks_room(self.cx.now());
        if std::mem::replace(&mut self.cx.is_blocked, is_blocked) != is_blocked {
            let links = self.cx.links();
            self.cx.turn().send_many(links, Custody::Blocked(is_blocked));
            self.fill_links();
        }
    }

    /// Handles the state of a member, from a link or before the answer to a question.
    pub(super) fn state_received(&mut self, peer: Addr, state: &PeerState) -> Result<(), Breach> {
        if matches!(&state.replica, ReplicaState::Synced(writes) if !writes.is_sane()) {
            return Err(Breach);
        }
        self.data.state_reported(&self.cx, self.replica.store(), peer, &state.replica);
        Ok(())
    }

    pub(super) fn custody_received(
        &mut self,
        link: Remote,
        message: Custody,
    ) -> Result<(), Breach> {
        let conn = link.conn;
        match message {
            Custody::State(state) => {
                if state.is_stopping {
                    self.neighbour_stops(link);
                    if let ReplicaState::Synced(writes) = &state.replica
                        && writes.is_sane()
                    {
                        self.writes_reported(link, writes);
                    }
                }
                return self.state_received(link.addr, &state);
            }
            Custody::Question { .. } if self.cx.own.is_stopping() => self.send_state(vec![conn]),
            Custody::Question { serial, messages } => {
                let lacking = self.gossip.lacking_of(&messages)?;
                self.replica.announce_to(&mut self.cx.turn(), conn);
                self.cx.turn().send(conn, Custody::Answer { serial, lacking });
            }
            Custody::Answer { serial, lacking } => {
                let answered =
                    |hand_over: &mut HandOver, cx: &mut Context, own: &mut Holdings<'_>| {
                        hand_over.answered(cx, own, link, serial, &lacking)
                    };
                return self.with_hand_over(answered).unwrap_or(Ok(()));
            }
            Custody::Blocked(is_blocked) => {
                self.data.set_blocked(link.addr, is_blocked);
                self.overlay.set_blocked(&mut self.cx, &link.addr, is_blocked);
                self.fill_links();
            }
            Custody::History(history) => self.gossip.on_history(&mut self.cx.turn(), conn, history),
            Custody::Unconfirmed(_) | Custody::Recovered => return Err(Breach),
            Custody::AwaitCopy(dot) | Custody::Copied(dot) if !dot.is_sane() => return Err(Breach),
            Custody::AwaitCopy(dot) => {
                if self.cx.config.store.replicates {
                    self.copies.request_received(conn, &dot);
                }
            }
            Custody::Copied(dot) => {
                self.writes_reported(link, &[(dot.replica, dot.count)].into_iter().collect())
            }
        }
        Ok(())
    }

    /// Handles the context that a neighbour has on its disk, or a part of it.
    pub(super) fn writes_announced(
        &mut self,
        link: Remote,
        writes: &VersionVector,
        is_whole: bool,
    ) {
        if self.lag.wake_at().is_none() && !self.replica.store().covers(writes) {
            self.lag.watch(self.cx.now());
        }
        if !self.states.is_stopping(link.conn) || !self.data.is_synced() {
            let earlier = self.copies.at(&link.addr);
            self.data.announced(&self.cx, &self.replica, link.addr, writes, is_whole, earlier);
        }
        self.writes_reported(link, writes);
    }

    fn writes_reported(&mut self, link: Remote, writes: &VersionVector) {
        let store = self.replica.store();
        if self.states.is_stopping(link.conn) {
            self.copies.add_stopped(store, writes);
        } else {
            self.copies.reported(&mut self.cx, store, link, writes);
        }
    }

    /// Handles the news that a neighbour has begun its stop.
    pub(super) fn neighbour_stops(&mut self, link: Remote) {
        self.states.mark_stopping(link.conn);
        self.data.neighbour_stops(&link.addr);
        self.replica.neighbour_stops(link.conn);
        if let Some(writes) = self.copies.at(&link.addr).cloned() {
            self.writes_reported(link, &writes);
        }
        self.member_ends(link.addr);
    }

    /// Stops relying on a member that stops or no longer runs.
    pub(super) fn member_ends(&mut self, peer: Addr) {
        self.copies.forget(&peer);
        self.gossip.forget_holder(&peer);
        if let Some(hand_over) = &mut self.hand_over {
            hand_over.member_stops(peer);
        }
    }

    /// Notes any message of a neighbour.
    pub(super) fn neighbour_heard(&mut self, conn: Conn) {
        if let Some(hand_over) = &mut self.hand_over
            && self.gossip.uplink.awaits_receipt(conn)
            && !self.states.is_stopping(conn)
        {
            hand_over.mark_progress(self.cx.now());
        }
    }

    // The stop.

    /// Whether a message may be published: before the stop, or if the program has posted it before.
    pub(super) fn takes_messages(&self) -> bool {
        !self.cx.own.is_stopping() || self.hand_over.as_ref().is_some_and(HandOver::awaits_posted)
    }

    /// Refuses new work, and begins to hand over.
    pub(super) fn begin_stop(&mut self, posted: u64) {
        let (knows_members, cx) = (self.has_member_list(), &mut self.cx);
        if let Some(hand_over) = &mut self.hand_over {
            return hand_over.add_posted(posted);
        } else if cx.own.is_stopping() {
            return warn_of_loss(
                cx,
                "gossip may be lost",
                posted,
                "it was posted during the leave",
            );
        }
        self.lifecycle.begin_stop(cx);
        self.claims.leave(cx);
        self.gossip.uplink.prefer_one_neighbour(cx.now());
        self.replica.begin_stop(&mut cx.turn());
        let gives_up_store = cx.config.store.replicates && !self.keeps_store;
        let writes = gives_up_store.then(|| self.replica.store().context().clone());
        self.hand_over = Some(HandOver::begin(
            cx,
            &mut self.gossip,
            writes.unwrap_or_default(),
            posted,
            knows_members,
        ));
    }

    pub(super) fn with_hand_over<T>(
        &mut self,
        act: impl FnOnce(&mut HandOver, &mut Context, &mut Holdings<'_>) -> T,
    ) -> Option<T> {
        let (store, copies, states) = (self.replica.store(), &self.copies, &self.states);
        let mut own =
            Holdings { gossip: &mut self.gossip, store, copies, states, has_disk: self.has_disk };
        Some(act(self.hand_over.as_mut()?, &mut self.cx, &mut own))
    }

    /// Reports the result of the hand-over, and announces the leave.
    pub(super) fn leave(&mut self, is_cut_off: bool) {
        let Some(report) = self.with_hand_over(|hand_over, cx, own| hand_over.end(cx, own)) else {
            return;
        };
        self.hand_over = None;
        let cx = &mut self.cx;
        self.copies.stop(cx, self.replica.store());
        cx.turn().reply(ToHost::Left(report));
        self.lifecycle.begin_leave(cx);
        self.authority.leave(cx, is_cut_off);
    }

    /// Closes all connections, and ends the machine.
    pub(super) fn stop(&mut self) {
        self.with_order(DeliveryOrder::stop);
        self.calls.stop(&mut self.cx);
        for conn in self.cx.connections.take_all() {
            self.cx.turn().close(conn);
        }
        self.cx.turn().stopped();
    }
}
