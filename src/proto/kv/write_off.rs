//! Makes and finds [write-offs](StoreState::write_off).
//!
//! The seeds remember which writes the next holder of each lock needs, for up to a hundred thousand
//! locks. After a restore no member has many of those writes. So the restored store gets a write
//! without an effect, and each later release of a lock names it. A past that does not name it is
//! from before the restore.
//!
//! Like an anchor, a write-off has a replica's name of its own. That name has the usual form, so
//! every release of this program stores it. Its address is one that no peer can have, and its time
//! orders several write-offs.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use super::store::StoreState;
use super::write::Write;
use crate::proto::base::replica_name::{Replica, format_name, parse};
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::Dot;

/// The address in the name of each write-off.
pub(crate) const NO_WRITER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);
/// The start of such a name. It comes before those of all peers, so a search of the context ends at
/// once.
const PREFIX: &str = "0.0.0.0:0@";

impl StoreState {
    /// The latest write-off that this replica has.
    ///
    /// A *write-off* is a write without an effect, with which an operator gives up the lost writes
    /// of all locks at once, as after a restore. The first replica of an empty store makes one too,
    /// if the earlier store has left no key on any disk.
    pub fn write_off(&self) -> Option<Dot> {
        Some(Dot { replica: format_name(NO_WRITER, self.time_of_write_off()?).into(), count: 1 })
    }

    /// The time in the name of the latest write-off. A seal may have removed that name from the
    /// context.
    fn time_of_write_off(&self) -> Option<u64> {
        let names = self.context.iter().map(|(name, _)| &**name).skip_while(|name| *name < PREFIX);
        let names = names.take_while(|name| name.starts_with(PREFIX));
        let times = names.filter_map(parse).map(|(_, time)| time);
        times.chain(self.seals.last_ended_at(NO_WRITER)).max()
    }

    /// Makes a write-off that comes after all writes of this replica. None if the context has no
    /// room for it.
    pub(super) fn make_write_off(&mut self, now: Time) -> Option<Arc<Write>> {
        // The new write-off has to be the latest one, even if the clock has gone back.
        let after_last = self.time_of_write_off().map_or(0, |time| time.saturating_add(1));
        let name: Replica = format_name(NO_WRITER, now.millis().max(after_last)).into();
        if !self.context.has_room_to_begin(&name) {
            return None;
        }

        let floor = self.heads.without(&name);
        Some(self.write_keyless(now, name, floor))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_write_off_counts_also_once_it_is_sealed_and_if_the_clock_goes_back() {
        let mut store = StoreState::new("10.0.0.1:6000@7".into());
        store.barrier(Time::default());
        assert_eq!(store.write_off(), None);
        let first = store.make_write_off(Time::from_millis(1_000)).unwrap().dot.clone();
        assert_eq!(store.write_off(), Some(first.clone()));
        store.seal(Time::default(), &store.ended_lives(|_| false)).unwrap();
        assert_eq!((store.context().get(&first.replica), store.write_off()), (0, Some(first)));
        let second = store.make_write_off(Time::from_millis(999)).unwrap().dot.clone();
        assert_eq!((&*second.replica, store.write_off()), ("0.0.0.0:0@1001", Some(second.clone())));
        assert_eq!(store.keys().count(), 0);
    }
}
