//! Reports the changes of members to a host that follows them.
//!
//! It compares the records, tags and suspicions with those of its last report, at the end of each
//! turn. So no part has to remember an event.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::context::Context;
use super::failure_detector::FailureDetector;
use super::membership::member_list::MemberList;
use super::tag_table::TagTable;
use crate::proto::base::address::Addr;
use crate::proto::base::cow_map::CowMap;
use crate::proto::base::time::Time;
use crate::proto::machine::commands::ToHost;
use crate::proto::machine::members::{MemberDiff, MemberState};
use crate::proto::membership::registry::{Record, Registry, Status};

/// A member's record at the last report, and now. None stands for no record.
struct RecordChange {
    before: Option<Record>,
    after: Option<Record>,
}

#[derive(Debug, Default)]
pub(super) struct MemberWatch {
    /// The records of the last report. They share their memory with the list of members.
    records: CowMap<Addr, Record>,
    /// The rest of the last report, for the members that have tags or are suspected. Their records
    /// are left out.
    states: BTreeMap<Addr, MemberState>,
    /// The revision of the list of members at the last report. None before the first comparison,
    /// which reports nothing.
    revision: Option<u64>,
    /// The suspects at the last report.
    suspects: Vec<Addr>,
    /// Whether this run of the peer has been in its own list of members.
    was_listed: bool,
}

impl MemberWatch {
    /// Sends the host a `MemberDiff` for each member whose record, tags or suspicion differ from
    /// the last report. `started` is the beginning of this peer's run.
    pub(crate) fn report(
        &mut self,
        cx: &mut Context,
        tags: &mut TagTable,
        detector: &FailureDetector,
        started: Time,
    ) {
        // `changed_records` finds the changed records itself. The other members that may differ are
        // those with changed tags, and the earlier and present suspects if that list has changed.
        let mut touched = tags.take_changed();
        if !detector.suspects().eq(&self.suspects) {
            touched.extend(self.suspects.drain(..));
            self.suspects.extend(detector.suspects());
            touched.extend(&self.suspects);
        }

        // The first comparison only notes the state, and reports nothing.
        let is_first = self.revision.is_none();
        for (address, records) in self.changed_records(&cx.members, touched) {
            let state =
                state_without_record(&address, records.after.as_ref(), &cx.members, tags, detector);
            let earlier_state = self.replace_state(address, &state);
            let before = MemberState { record: records.before, ..earlier_state };
            let after = MemberState { record: records.after, ..state };

            // This peer's first appearance in the list, or a rise of its own incarnation, is no
            // join for its program. An incarnation is a start time, so a lower one is the record of
            // an earlier run.
            let is_own = address == cx.me();
            let stays = before.alive().is_some() && after.alive().is_some();
            let is_own_start = is_own && (stays || !self.was_listed);
            if is_own && after.alive().is_some_and(|own| own.incarnation >= started.millis()) {
                self.was_listed = true;
            }

            if before != after && !is_first {
                let diff = MemberDiff { address, before, after, is_own_start };
                cx.turn().reply(ToHost::Member(Arc::new(diff)));
            }
        }
    }

    /// Remembers a member's tags and suspicion, and returns those of the last report.
    fn replace_state(&mut self, address: Addr, state: &MemberState) -> MemberState {
        let earlier = if *state == MemberState::default() {
            self.states.remove(&address)
        } else {
            self.states.insert(address, state.clone())
        };
        earlier.unwrap_or_default()
    }

    /// For each member that the next report has to examine, its record at the last report and now.
    /// These are the members whose records have changed, and the `touched` ones, whose tags or
    /// suspicion may have. The present records then count as reported.
    fn changed_records(
        &mut self,
        members: &MemberList,
        touched: BTreeSet<Addr>,
    ) -> BTreeMap<Addr, RecordChange> {
        // The records can differ only if the list has another revision.
        let mut changed = BTreeMap::new();
        if self.revision != Some(members.revision()) {
            self.revision = Some(members.revision());
            let reported = std::mem::replace(&mut self.records, members.records().clone());
            for (address, before, after) in self.records.changes_since(&reported) {
                changed.insert(
                    address,
                    RecordChange { before: before.cloned(), after: after.cloned() },
                );
            }
        }

        for address in touched {
            changed.entry(address).or_insert_with(|| {
                let record = members.get(&address).cloned();
                RecordChange { before: record.clone(), after: record }
            });
        }
        changed
    }
}

/// A member's tags and suspicion, as the program sees them. The result has no record, because the
/// caller remembers records separately, and adds them.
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
