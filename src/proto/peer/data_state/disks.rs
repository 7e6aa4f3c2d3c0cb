//! The [data disks](DataDisks) that the seeds list, and this peer's reports to them.

use std::collections::BTreeMap;

use crate::proto::base::address::Addr;
use crate::proto::machine::{Conn, Remote};
use crate::proto::message::data_disks::{DataDisks, MAX_DISKS};
use crate::proto::message::{Breach, Envelope};
use crate::proto::peer::connections::Session;
use crate::proto::peer::context::Context;

/// The last list of one seed. It outlasts its connection, so that no wait ends with the seeds.
#[derive(Debug)]
struct SeedList {
    conn: Conn,
    members: Vec<Addr>,
}

impl SeedList {
    /// Sends a message to the seed, unless its connection has ended.
    fn send(&self, cx: &mut Context, seed: Addr, message: DataDisks) {
        if cx.connections.get(self.conn) == Some(Session::Seed(seed)) {
            cx.turn().send(self.conn, Envelope::DataDisks(message));
        }
    }
}

#[derive(Debug, Default)]
pub(in crate::proto::peer) struct Disks {
    lists: BTreeMap<Addr, SeedList>,
    /// Whether this peer is a data disk.
    has_data: bool,
    /// Whether this peer was a data disk when it last corrected the lists. None if that is due.
    reported: Option<bool>,
}

impl Disks {
    /// Handles a new connection with a seed, which may have forgotten this peer.
    pub(crate) fn connected(&mut self, cx: &Context, seed: Remote) {
        let mut members = self.lists.remove(&seed.addr).map_or(Vec::new(), |list| list.members);
        members.retain(|member| *member != cx.me());
        self.lists.insert(seed.addr, SeedList { conn: seed.conn, members });
        self.reported = None;
    }

    /// Handles the list of a seed.
    pub(crate) fn received(&mut self, seed: Remote, message: DataDisks) -> Result<(), Breach> {
        let DataDisks::Listed(members) = message else { return Err(Breach) };
        if members.len() > MAX_DISKS {
            return Err(Breach);
        }

        self.lists.insert(seed.addr, SeedList { conn: seed.conn, members });
        self.reported = None;
        Ok(())
    }

    /// The other members that may have the data on their disks.
    pub(crate) fn others<'a>(&'a self, cx: &'a Context) -> impl Iterator<Item = Addr> + 'a {
        let lists = cx.config.network.seeds().iter().filter_map(|seed| self.lists.get(seed));
        let members = lists.flat_map(|list| list.members.iter().copied());
        members.filter(|member| *member != cx.me())
    }

    /// Takes the other members off the lists, so that no peer waits for them. One that still runs
    /// reports itself again.
    pub(crate) fn give_up(&mut self, cx: &mut Context) {
        let me = cx.me();
        for (seed, list) in self.lists.iter_mut() {
            let others: Vec<Addr> = list.members.extract_if(.., |member| *member != me).collect();
            if !others.is_empty() {
                list.send(cx, *seed, DataDisks::Remove(others));
            }
        }
    }

    /// Takes this peer off the lists, because it leaves, and a member that stays has all its data.
    pub(crate) fn hand_over(&mut self, cx: &mut Context) {
        self.has_data = false;
        self.report(cx, false);
    }

    /// Corrects the lists of the seeds. This peer is a data disk from the first time at which it
    /// `has_keys` on its disk, so deletes cause no messages.
    pub(crate) fn report(&mut self, cx: &mut Context, has_keys: bool) {
        self.has_data |= has_keys;
        let has_data = self.has_data;
        if self.reported == Some(has_data) || !cx.own.is_registered() {
            return;
        }
        self.reported = Some(has_data);

        let me = cx.me();
        for (seed, list) in self.lists.iter_mut() {
            match (has_data, list.members.contains(&me)) {
                (true, false) => {
                    list.members.push(me);
                    list.send(cx, *seed, DataDisks::Add);
                }
                (false, true) => {
                    list.members.retain(|member| *member != me);
                    list.send(cx, *seed, DataDisks::Remove(vec![me]));
                }
                _ => {}
            }
        }
    }
}
