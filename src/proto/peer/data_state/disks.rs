//! The [data disks](DataDisks) that the seeds list, and this peer's entry in their lists.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::timer::Timer;
use crate::proto::base::address::Addr;
use crate::proto::base::protocol_version::VERSION_18;
use crate::proto::base::time::Time;
use crate::proto::kv::key_life::KeyLife;
use crate::proto::machine::{Conn, Remote};
use crate::proto::message::data_disks::{DataDisks, MAX_DISKS};
use crate::proto::message::{Breach, Envelope};
use crate::proto::peer::connections::Session;
use crate::proto::peer::context::Context;

/// Minimum time between two reports that shorten this peer's entry. A store that is emptied and
/// filled all the time would otherwise send a message for each write.
const SHORTEN_PAUSE: Duration = Duration::from_secs(1);
/// Least time by which an entry outlasts the keys that expire.
const MIN_MARGIN: Duration = Duration::from_secs(1);
/// Greatest such time. Keys that are renewed all the time cause one report in this time, and new
/// peers wait this much longer after a crash.
const MAX_MARGIN: Duration = Duration::from_secs(60);

/// What this peer reports about its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::proto::peer) struct Entry {
    pub keys: KeyLife,
    pub has_had_data: bool,
}

impl Entry {
    /// The report of this entry over a connection. None if the seed is not to list this peer.
    fn message(self, cx: &Context, conn: Conn) -> Option<DataDisks> {
        let time_left = match self.keys.at(cx.now()) {
            KeyLife::None => return None,
            KeyLife::Until(deadline) => Some(deadline.since(cx.now())),
            KeyLife::Lasting => None,
        };

        if cx.connections.version(conn) >= VERSION_18 {
            Some(DataDisks::Holds { time_left, has_had_data: self.has_had_data })
        } else {
            self.has_had_data.then_some(DataDisks::Add)
        }
    }
}

/// The last list of one seed. It outlasts its connection, so that no wait ends with the seeds.
#[derive(Debug)]
struct SeedList {
    conn: Conn,
    members: Vec<Addr>,
    /// The entry that this seed has of this peer, if that is known.
    sent: Option<Entry>,
}

impl SeedList {
    fn is_connected(&self, cx: &Context, seed: Addr) -> bool {
        cx.connections.get(self.conn) == Some(Session::Seed(seed))
    }

    /// Sends a message to the seed, unless its connection has ended.
    fn send(&self, cx: &mut Context, seed: Addr, message: DataDisks) {
        if self.is_connected(cx, seed) {
            cx.turn().send(self.conn, Envelope::DataDisks(message));
        }
    }

    /// Makes the seed list this peer with this `entry`, or not at all.
    fn correct(&mut self, cx: &mut Context, seed: Addr, entry: Entry) {
        let me = cx.me();
        self.sent = Some(entry);

        let is_listed = self.members.contains(&me);
        self.members.retain(|member| *member != me);
        if let Some(message) = entry.message(cx, self.conn) {
            self.members.push(me);
            self.send(cx, seed, message);
        } else if is_listed {
            self.send(cx, seed, DataDisks::Remove(vec![me]));
        }
    }
}

#[derive(Debug, Default)]
pub(in crate::proto::peer) struct Disks {
    lists: BTreeMap<Addr, SeedList>,
    entry: Entry,
    /// The time from which the entry has had keys.
    has_keys_since: Time,
    /// The time from which the entry may be shortened again.
    shortens_from: Time,
    /// Whether an operator has abandoned the listed disks, and this replica is not synced yet.
    is_giving_up: bool,
    /// The members whose disks the operator has abandoned.
    abandoned: BTreeSet<Addr>,
    /// The seeds that may still list those, because their lists have not arrived since.
    uninformed: BTreeSet<Addr>,
    /// Whether a seed has listed this peer's address.
    was_listed: bool,
    /// Whether a seed has granted locks, whose next holders may need writes of the last ones.
    are_locks_used: bool,
}

impl Disks {
    /// Handles a new connection with a seed, which may have forgotten this peer.
    pub(crate) fn connected(&mut self, seed: Remote) {
        let members = self.lists.remove(&seed.addr).map_or(Vec::new(), |list| list.members);
        self.lists.insert(seed.addr, SeedList { conn: seed.conn, members, sent: None });
    }

    /// Handles a message of a seed.
    pub(crate) fn received(
        &mut self,
        cx: &Context,
        seed: Remote,
        message: DataDisks,
    ) -> Result<(), Breach> {
        match message {
            DataDisks::Listed(members) if members.len() <= MAX_DISKS => {
                let is_listed = members.contains(&cx.me());
                self.was_listed |= is_listed;

                // The entry is sent again unless the list agrees with it.
                let mut sent = self.lists.get(&seed.addr).and_then(|list| list.sent);
                sent.take_if(|entry| entry.message(cx, seed.conn).is_some() != is_listed);
                self.lists.insert(seed.addr, SeedList { conn: seed.conn, members, sent });
            }
            DataDisks::LocksUsed => self.are_locks_used = true,
            _ => return Err(Breach),
        }
        Ok(())
    }

    /// The other members that may have keys on their disks. One may occur several times.
    pub(crate) fn others<'a>(&'a self, cx: &'a Context) -> impl Iterator<Item = Addr> + 'a {
        let lists = cx.config.network.seeds().iter().filter_map(|seed| self.lists.get(seed));
        let members = lists.flat_map(|list| list.members.iter().copied());
        members.filter(|member| *member != cx.me())
    }

    /// Whether locks were used, and the store has ended without a key on any disk, as that of
    /// ephemeral peers does. A disk that was wiped does not count, because its writes are lost.
    pub(crate) fn have_locks_outlasted_store(&self, cx: &Context) -> bool {
        let had_keys = self.was_listed || self.is_giving_up || self.others(cx).next().is_some();
        self.are_locks_used && !had_keys
    }

    /// Abandons the listed disks at an operator's request, even if the lists have not arrived yet.
    pub(crate) fn give_up(&mut self, cx: &Context) {
        self.is_giving_up = true;
        self.uninformed = cx.config.network.seeds().iter().copied().collect();
    }

    /// Takes the other members off the lists after [`give_up`](Self::give_up), so that no peer
    /// waits for them. One that still runs reports itself again.
    pub(super) fn continue_giving_up(&mut self, cx: &mut Context, is_synced: bool) {
        let is_due = self.is_giving_up || !self.uninformed.is_empty();
        if !is_due || !cx.own.is_registered() {
            return;
        }

        if self.is_giving_up {
            self.abandoned.extend(self.others(cx).collect::<Vec<_>>());
        }
        for (seed, list) in self.lists.iter_mut() {
            if !self.is_giving_up && !self.uninformed.contains(seed) {
                continue;
            }

            let is_abandoned = |member: &mut Addr| self.abandoned.contains(member);
            let gone: Vec<Addr> = list.members.extract_if(.., is_abandoned).collect();
            if !gone.is_empty() && list.is_connected(cx, *seed) {
                list.send(cx, *seed, DataDisks::Remove(gone));
                self.uninformed.remove(seed);
            }
        }
        self.is_giving_up &= !is_synced;
    }

    /// Keeps this peer's entry at the seeds up to date with the `present` state of its replica.
    /// `is_on_disk` is set if the disk has all changes so far.
    pub(super) fn report(
        &mut self,
        cx: &mut Context,
        timer: &mut Timer,
        present: Entry,
        is_on_disk: bool,
    ) {
        if self.lists.is_empty() {
            return;
        }

        let now = cx.now();
        let keys = present.keys.at(now);
        if self.entry.keys == KeyLife::None {
            self.has_keys_since = now;
        }

        self.entry.has_had_data = present.has_had_data;
        if keys > self.entry.keys {
            self.entry.keys = self.with_margin(cx, keys);
        } else if is_on_disk && self.may_shorten(cx, timer, keys) {
            self.entry.keys = self.with_margin(cx, keys);
            self.shortens_from = now + SHORTEN_PAUSE;
        }

        for (seed, list) in self.lists.iter_mut() {
            if list.sent != Some(self.entry) && cx.own.is_registered() {
                list.correct(cx, *seed, self.entry);
            }
        }
    }

    /// Whether the entry outlasts these `keys`, and may be corrected now. A margin is given up only
    /// at the stop.
    fn may_shorten(&self, cx: &Context, timer: &mut Timer, keys: KeyLife) -> bool {
        match (keys, self.entry.keys) {
            _ if keys == self.entry.keys => false,
            _ if cx.own.is_stopping() => true,
            (KeyLife::Until(_), KeyLife::Until(_)) => false,
            _ => !timer.waits_until(cx.now(), self.shortens_from),
        }
    }

    /// Adds a margin to a deadline, so that not each later one needs a report. The margin grows
    /// with the time for which this disk has had keys.
    fn with_margin(&self, cx: &Context, keys: KeyLife) -> KeyLife {
        match keys {
            KeyLife::Until(deadline) if !cx.own.is_stopping() => {
                let margin = cx.now().since(self.has_keys_since).clamp(MIN_MARGIN, MAX_MARGIN);
                KeyLife::Until(deadline + margin)
            }
            keys => keys,
        }
    }
}
