//! Reports the changes of members to a host that follows them.
//!
//! It compares the records, tags and suspicions with those of its last report, at the end of each turn.
//! So no part has to remember an event.

use std::sync::Arc;

use super::context::Context;
use super::failure_detector::FailureDetector;
use super::membership::member_list::MemberList;
use super::tag_table::TagTable;
use crate::proto::base::address::Addr;
use crate::proto::base::cow_map::CowMap;
use crate::proto::base::sorted::{SortedMap, SortedSet};
use crate::proto::base::time::Time;
use crate::proto::machine::commands::ToHost;
use crate::proto::machine::members::{MemberDiff, MemberState};
use crate::proto::membership::registry::{Record, Registry, Status};

#[derive(Debug, Default)]
pub(super) struct MemberWatch {
    /// The records of the last report. They share their memory with the list of members.
    records: CowMap<Addr, Record>,
    /// The rest of the last report, for the members that have tags or are suspected. Their records are left out.
    others: SortedMap<Addr, MemberState>,
    /// The revision of the list of members at the last report. None before the first comparison, which
    /// reports nothing.
    revision: Option<u64>,
    suspects: Vec<Addr>,
    /// Whether this run of the peer has been in its own list of members.
    was_listed: bool,
}

impl MemberWatch {
    /// Reports what has changed. `started` is the beginning of this peer's run.
    pub fn report(
        &mut self,
        cx: &mut Context,
        tags: &mut TagTable,
        detector: &FailureDetector,
        started: Time,
    ) {
        let mut touched = tags.take_changed();
        if !detector.suspects().eq(&self.suspects) {
            touched.extend(self.suspects.drain(..));
            self.suspects.extend(detector.suspects());
            touched.extend(&self.suspects);
        }
        let is_first = self.revision.is_none();
        for (address, (earlier, record)) in self.changed_records(&cx.members, touched) {
            let others =
                state_without_record(&address, record.as_ref(), &cx.members, tags, detector);
            let earlier_others = if others == MemberState::default() {
                self.others.remove(&address)
            } else {
                self.others.insert(address, others.clone())
            };
            let before = MemberState { record: earlier, ..earlier_others.unwrap_or_default() };
            let after = MemberState { record, ..others };
            let is_own = address == cx.me();
            let stays = before.alive().is_some() && after.alive().is_some();
            let is_own_start = is_own && (stays || !self.was_listed);
            self.was_listed |=
                is_own && after.alive().is_some_and(|own| own.incarnation >= started.millis());
            if before != after && !is_first {
                let diff = MemberDiff { address, before, after, is_own_start };
                cx.turn().reply(ToHost::Member(Arc::new(diff)));
            }
        }
    }

    /// The reported and the present record of each address whose record has changed, and of the `touched` ones.
    fn changed_records(
        &mut self,
        members: &MemberList,
        touched: SortedSet<Addr>,
    ) -> SortedMap<Addr, (Option<Record>, Option<Record>)> {
        let mut changed = SortedMap::new();
        if self.revision.replace(members.revision()) != Some(members.revision()) {
            let reported = std::mem::replace(&mut self.records, members.records().clone());
            for (address, before, after) in self.records.changes_since(&reported) {
                changed.insert(address, (before.cloned(), after.cloned()));
            }
        }
        for address in touched {
            if !changed.contains_key(&address) {
                let record = members.get(&address).cloned();
                changed.insert(address, (record.clone(), record));
            }
        }
        changed
    }
}

fn state_without_record(
    address: &Addr,
    record: Option<&Record>,
    members: &Registry,
    tags: &TagTable,
    detector: &FailureDetector,
) -> MemberState {
    let status = record.map(|record| record.status);
    let former_tags = match status {
        Some(Status::Left | Status::Dead) => tags.last_of(members, address),
        Some(Status::Alive) | None => None,
    };
    MemberState {
        record: None,
        is_suspected: status == Some(Status::Alive) && detector.is_suspected(address),
        tags: tags.of(members, address).cloned().unwrap_or_default(),
        former_tags: former_tags.cloned().unwrap_or_default(),
    }
}
