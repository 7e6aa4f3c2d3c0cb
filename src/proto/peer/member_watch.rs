//! Reports the changes of members to a host that follows them.
//!
//! It compares the records, tags and suspicions with those of its last report, at the end of each turn.
//! So no part has to remember an event.

use std::sync::Arc;

use super::context::Context;
use super::failure_detector::FailureDetector;
use super::tag_table::TagTable;
use crate::proto::base::address::Addr;
use crate::proto::base::sorted::{SortedMap, SortedSet};
use crate::proto::base::time::Time;
use crate::proto::machine::commands::ToHost;
use crate::proto::machine::members::{MemberDiff, MemberState};
use crate::proto::membership::registry::{Registry, Status};

#[derive(Debug, Default)]
pub(super) struct MemberWatch {
    reported: SortedMap<Addr, MemberState>,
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
        let (mut changed, revision) = (tags.take_changed(), cx.members.revision());
        let last_revision = self.revision.replace(revision);
        if last_revision != Some(revision) {
            self.add_changed_records(&cx.members, &mut changed);
        }
        if !detector.suspects().eq(&self.suspects) {
            changed.extend(self.suspects.drain(..));
            self.suspects.extend(detector.suspects());
            changed.extend(&self.suspects);
        }
        for address in changed {
            let after = state_of(&address, &cx.members, tags, detector);
            let before = match after == MemberState::default() {
                true => self.reported.remove(&address),
                false => self.reported.insert(address, after.clone()),
            };
            let (before, is_own) = (before.unwrap_or_default(), address == cx.me());
            let stays = before.alive().is_some() && after.alive().is_some();
            let is_own_start = is_own && (stays || !self.was_listed);
            self.was_listed |=
                is_own && after.alive().is_some_and(|it| it.incarnation >= started.millis());
            if before != after && last_revision.is_some() {
                let diff = MemberDiff { address, before, after, is_own_start };
                cx.turn().reply(ToHost::Member(Arc::new(diff)));
            }
        }
    }

    /// Finds the addresses whose records differ from the reported ones, in one pass over both lists.
    fn add_changed_records(&self, members: &Registry, changed: &mut SortedSet<Addr>) {
        let reported = self.reported.iter().filter_map(|(at, it)| Some((at, it.record.as_ref()?)));
        let mut reported = reported.peekable();
        for (address, record) in members.iter() {
            while let Some((dropped, _)) = reported.next_if(|(at, _)| *at < address) {
                changed.insert(*dropped);
            }
            if reported.next_if(|(at, _)| *at == address).is_none_or(|(_, old)| old != record) {
                changed.insert(*address);
            }
        }
        changed.extend(reported.map(|(dropped, _)| dropped));
    }
}

fn state_of(
    address: &Addr,
    members: &Registry,
    tags: &TagTable,
    detector: &FailureDetector,
) -> MemberState {
    let record = members.get(address);
    let is_former = record.is_some_and(|record| record.status != Status::Alive);
    MemberState {
        record: record.cloned(),
        is_suspected: members.alive(address).is_some() && detector.is_suspected(address),
        tags: tags.of(members, address).cloned().unwrap_or_default(),
        former_tags: tags
            .last_of(members, address)
            .filter(|_| is_former)
            .cloned()
            .unwrap_or_default(),
    }
}
