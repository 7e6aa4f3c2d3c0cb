//! Decides when a new replica in a network without seeds has the data of the others.
//!
//! A replica has *caught up* once it has all data that one existing replica had. If all replicas
//! are new, the oldest has nothing to fetch, and counts as caught up. An empty replica first waits
//! a moment, because it may have lost its data. Its old network then finds it (`search`).

use std::time::Duration;

use crate::proto::base::address::Addr;
use crate::proto::base::sorted::{SortedMap, SortedSet};
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::kv::store::StoreState;
use crate::proto::machine::{Conn, OpenError};
use crate::proto::membership::registry::Registry;
use crate::proto::message::Refused;

/// Time for which an empty peer waits to be found before it founds a network. It is no longer than
/// a request waits by default. A peer that is linked with one of its contacts waits half as long,
/// because programs that start several new peers write to them within a second.
const LOOK_TIME: Duration = Duration::from_secs(1);
/// Time for which an empty peer waits for its contacts before a network that it does not name may
/// take it in. Two more rounds of the search fit into the rest of [`LOOK_TIME`].
const CONTACTS_FIRST: Duration = Duration::from_millis(400);

/// How far the replica of this peer has caught up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// It waits for the data of other replicas.
    Waits,
    /// It has no data. Until this time a peer with data may still connect.
    LooksUntil(Time),
    CaughtUp,
}

/// The links and contacts of this peer, as far as they decide how long it waits.
#[derive(Clone, Copy, Debug)]
pub struct Surroundings {
    pub has_link: bool,
    pub has_contacts: bool,
    /// Whether the wait for contacts given by host name is over.
    pub are_names_tried: bool,
}

/// The peers and writes for which this replica still waits.
#[derive(Debug, Default)]
pub struct CatchUp {
    /// Contacts that have not answered yet. They may have data that this replica lacks.
    untried: SortedSet<Addr>,
    /// By link: the writes that a neighbour had when it reported that it has caught up.
    ahead: SortedMap<Conn, VersionVector>,
    /// Contacts that run, and refuse this peer because of its key or version.
    refusals: SortedMap<Addr, Refused>,
    is_done: bool,
    started: Time,
    /// Whether the store was empty at the start. The peer may have lost its disk.
    was_empty: bool,
    /// Whether a process has probed this peer. Its old network may be about to open a link.
    was_probed: bool,
}

impl CatchUp {
    pub fn begin(&mut self, now: Time, store: &StoreState, contacts: &[Addr]) {
        (self.started, self.was_empty) = (now, store.context().is_empty());
        self.untried.extend(contacts);
    }

    pub fn is_done(&self) -> bool {
        self.is_done
    }

    pub fn was_empty(&self) -> bool {
        self.was_empty
    }

    /// Whether this replica or a neighbour has caught up, so that this peer has the member list.
    pub fn has_list(&self) -> bool {
        self.is_done || !self.ahead.is_empty()
    }

    pub fn mark_probed(&mut self) {
        self.was_probed = true;
    }

    /// Waits for the answer of a contact that was found after the start.
    pub fn wait_for(&mut self, contact: Addr) {
        self.untried.insert(contact);
    }

    /// Notes that a contact has answered, or cannot have data.
    pub fn mark_tried(&mut self, contact: &Addr) {
        self.untried.remove(contact);
    }

    /// Notes how a dial of a contact has ended. `error` is None if it has succeeded.
    pub fn note_refusal(&mut self, contact: Addr, error: Option<&OpenError>) {
        match error {
            Some(OpenError::Refused(it)) if it.reason.needs_operator() && !self.is_done => {
                self.refusals.insert(contact, it.reason);
            }
            _ => _ = self.refusals.remove(&contact),
        }
    }

    pub fn refusal(&self) -> Option<(Addr, Refused)> {
        self.refusals.iter().next().map(|(contact, reason)| (*contact, *reason))
    }

    /// Whether this peer has just started, and the answer of a contact is due.
    pub fn awaits_contacts(&self, now: Time, are_names_tried: bool) -> bool {
        !(self.untried.is_empty() && are_names_tried) && now < self.started + CONTACTS_FIRST
    }

    /// Notes the writes of a neighbour that has caught up. This replica has too once it has them.
    pub fn follow(&mut self, conn: Conn, context: VersionVector) {
        self.ahead.insert(conn, context);
    }

    pub fn contexts_ahead(&self) -> impl Iterator<Item = &VersionVector> {
        self.ahead.values()
    }

    /// Handles the end of a link. Returns whether this replica was waiting for data over it.
    pub fn link_down(&mut self, conn: Conn) -> bool {
        self.ahead.remove(&conn).is_some()
    }

    /// Until when this peer waits to be found by a network that has its data. None if it does not.
    pub fn looks_until(&self, now: Time, around: Surroundings) -> Option<Time> {
        let time = match (around.has_link, around.has_contacts) {
            (true, true) => LOOK_TIME / 2,
            (false, _) if self.was_probed => LOOK_TIME * 2,
            _ => LOOK_TIME,
        };
        Some(self.started + time).filter(|until| self.was_empty && !self.is_done && now < *until)
    }

    /// The running contacts that have not sent their member list yet. Empty unless this is the
    /// oldest running peer, with no data to fetch. The other peers wait for the oldest without
    /// dialling it, so the oldest must dial them.
    pub fn contacts_to_call(&mut self, me: Addr, members: &Registry) -> Vec<Addr> {
        // A contact that is no longer a member is not waited for.
        self.untried.retain(|peer| members.alive(peer).is_some());
        if !self.waits_for_nobody(me, members) {
            return Vec::new();
        }
        let runs = |peer: &&Addr| members.alive(peer).is_some_and(|r| r.incarnation > 0);
        self.untried.iter().filter(runs).copied().collect()
    }

    /// Checks how far this replica is. Once it has caught up, it waits for nothing more.
    pub fn progress(
        &mut self,
        now: Time,
        me: Addr,
        members: &Registry,
        store: &StoreState,
        around: Surroundings,
    ) -> Progress {
        let are_tried =
            self.untried.is_empty() && self.refusals.is_empty() && around.are_names_tried;
        let is_first = self.waits_for_nobody(me, members) && are_tried;
        if is_first && let Some(until) = self.looks_until(now, around) {
            return Progress::LooksUntil(until);
        }
        if !is_first && !self.ahead.values().any(|theirs| store.covers(theirs)) {
            return Progress::Waits;
        }
        self.is_done = true;
        self.ahead.clear();
        self.untried.clear();
        self.refusals.clear();
        Progress::CaughtUp
    }

    /// Whether this is the oldest running peer, and no neighbour has data for it to fetch. If all
    /// replicas are new, the oldest must go first, or they would wait for each other forever.
    fn waits_for_nobody(&self, me: Addr, members: &Registry) -> bool {
        let running = members.members().filter(|(_, record)| record.incarnation > 0);
        let oldest = running.map(|(peer, record)| (record.at, *peer)).min();
        self.ahead.is_empty() && oldest.is_none_or(|(_, peer)| peer == me)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::base::address::Incarnation;
    use crate::proto::membership::registry::{Record, Status};

    const NOW: Time = Time::from_millis(1_000);
    const LOOK: Duration = LOOK_TIME;

    fn addr(port: u16) -> Addr {
        ([127, 0, 0, 1], port).into()
    }

    fn record(incarnation: Incarnation, status: Status, at: u64) -> Record {
        Record::plain(incarnation, status, at, Vec::new())
    }

    /// Members by number, incarnation and time of joining.
    fn members(of: &[(u16, Incarnation, u64)]) -> Registry {
        let mut members = Registry::new();
        for (number, incarnation, at) in of {
            members.merge(addr(*number), record(*incarnation, Status::Alive, *at));
        }
        members
    }

    fn around(has_link: bool, has_contacts: bool) -> Surroundings {
        Surroundings { has_link, has_contacts, are_names_tried: true }
    }

    #[test]
    fn the_first_peer_of_a_network_is_caught_up_and_a_waiting_peer_is_not() {
        let me = addr(1);
        let store = StoreState::new("1".into());
        let far = VersionVector::from_iter([("2".into(), 7)]);
        // The other members by number, incarnation and time of joining; whether there is a link;
        // the link over which a neighbour reported more data; the time since the start; the
        // progress.
        type Case<'a> = (&'a str, &'a [(u16, u64, u64)], bool, Option<Conn>, Duration, Progress);
        let searches = Progress::LooksUntil(NOW + LOOK);
        let (waits, caught_up) = (Progress::Waits, Progress::CaughtUp);
        let table: &[Case<'_>] = &[
            ("alone, it looks for others", &[], false, None, LOOK / 2, searches),
            ("and is the first if nobody has called", &[], false, None, LOOK, caught_up),
            ("also beside an empty peer", &[(2, 9, 5)], true, None, LOOK / 2, searches),
            ("with a link, if it is the oldest", &[(2, 9, 5)], true, None, LOOK, caught_up),
            ("it waits if it is not", &[(2, 9, 0)], true, None, LOOK, waits),
            ("and for the data of another", &[(2, 9, 5)], true, Some(2), LOOK, waits),
        ];
        for (what, others, linked, ahead, after, expected) in table {
            let mut catch_up = CatchUp::default();
            catch_up.begin(NOW, &store, &[]);
            catch_up.ahead.extend(ahead.iter().map(|conn| (*conn, far.clone())));
            let mut all = members(others);
            all.merge(me, record(8, Status::Alive, 1));
            let progress =
                catch_up.progress(NOW + *after, me, &all, &store, around(*linked, false));
            assert_eq!(progress, *expected, "{what}");
            assert_eq!(catch_up.is_done(), *expected == caught_up, "{what}");
        }
    }

    #[test]
    fn the_oldest_peer_dials_running_contacts_and_waits_for_other_members() {
        let (me, running, starting) = (addr(1), addr(2), addr(3));
        let mut catch_up = CatchUp::default();
        let store = StoreState::new("1".into());
        catch_up.begin(NOW, &store, &[running, starting]);
        let mut all = members(&[(1, 8, 1), (2, 9, 5), (3, 0, 0)]);
        assert_eq!(catch_up.contacts_to_call(me, &all), [running]);
        assert!(catch_up.contacts_to_call(running, &all).is_empty(), "it is not the oldest");
        let progress = |catch_up: &mut CatchUp, all: &Registry| {
            catch_up.progress(NOW + LOOK, me, all, &store, around(true, true))
        };
        assert_eq!(progress(&mut catch_up, &all), Progress::Waits);
        catch_up.mark_tried(&running);
        all.merge(starting, record(0, Status::Dead, 3));
        assert!(catch_up.contacts_to_call(me, &all).is_empty());
        assert_eq!(progress(&mut catch_up, &all), Progress::CaughtUp);
    }
}
