//! The records on which a quorum of seeds agrees.
//!
//! One seed's report is not enough: a process that answers at a dead seed's address could invent
//! members or remove living ones. So this peer accepts a record once a quorum of the configured
//! seeds has reported it, for joins and deaths alike. As long as the lying seeds are fewer than a
//! quorum, an honest seed has committed each accepted record.
//!
//! Forgetting is no decision. If the seeds lack a member or have an earlier record of it, as after
//! a restore, this peer keeps its own record until a probe or a vote ends it
//! (docs/design/membership.md).

use std::sync::Arc;

use super::seed_reports::{Changes, Probed, SeedReport, SeedViews};
use super::shared_members::SharedMembers;
use crate::proto::base::address::Addr;
use crate::proto::membership::registry::{Record, Registry};
use crate::proto::message::Records;

/// The seeds' reports about members, and what a quorum of them agrees on.
#[derive(Debug, Default)]
pub(crate) struct QuorumView {
    views: Arc<SeedViews>,
    /// Number of changes so far. It identifies a state of the list.
    version: u64,
    shared: Option<SharedMembers>,
}

impl QuorumView {
    pub(crate) fn new(seeds: usize, quorum: usize) -> Self {
        Self { views: Arc::new(SeedViews::new(seeds, quorum)), version: 0, shared: None }
    }

    /// Shares memory and work with other peers of this process.
    pub(crate) fn share(&mut self, with: SharedMembers) {
        self.shared = Some(with);
    }

    /// Replaces the seeds, and updates `members` to what a quorum of them has reported.
    pub(crate) fn set_seeds(
        &mut self,
        members: &mut Registry,
        seeds: &[Addr],
        quorum: usize,
    ) -> Changes {
        let views = Arc::make_mut(&mut self.views);
        views.set_seeds(seeds, quorum);

        // A verdict can change only where some seed differs from the accepted list.
        let disputed = views.disputed().into_iter().collect();
        let changes = views.settle(members, disputed, false);
        self.version += changes.members.len() as u64;
        changes
    }

    /// A number that rises with each change of a member's incarnation or status.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// A seed's report about a peer: `None` if there is no report, `Some(None)` if the seed has no
    /// record.
    pub(crate) fn reported_by<'a>(
        &'a self,
        members: &'a Registry,
        seed: &Addr,
        peer: &Addr,
    ) -> Option<Option<&'a Record>> {
        self.views.reported_by(members, seed, peer)
    }

    /// The checksum of a seed's records ([`Registry::sum`]). `None` if it has not sent its whole
    /// list.
    pub(crate) fn sum_of(&self, members: &Registry, seed: &Addr) -> Option<u64> {
        self.views.sum_of(members, seed)
    }

    /// Whether some seed reports a living member that `members` lacks so far.
    pub(crate) fn has_unconfirmed(&self, members: &Registry) -> bool {
        self.views.has_unconfirmed(members)
    }

    /// The members that the seeds lack, or have in an earlier state.
    pub(crate) fn forgotten(&self) -> impl Iterator<Item = Addr> {
        self.views.forgotten.keys()
    }

    pub(crate) fn is_forgotten(&self, peer: &Addr) -> bool {
        self.views.forgotten.contains_key(peer)
    }

    /// Takes the result of a probe, which may settle a member that the seeds have forgotten.
    pub(crate) fn probed(&mut self, members: &mut Registry, peer: Addr, result: Probed) -> Changes {
        let changes = Arc::make_mut(&mut self.views).probed(members, peer, result);
        self.version += changes.members.len() as u64;
        changes
    }

    /// Replaces reported records by equal ones that are already in memory. All seeds send a
    /// newcomer the same list, so a hundred thousand members are kept only once.
    pub(crate) fn reuse(&self, members: &Registry, reported: &mut Records) {
        // `get_mut` fails if simulated peers share this report. Its records are then stored only
        // once anyway.
        let Some(records) = Arc::get_mut(reported) else { return };

        for (peer, record) in records {
            if let Some(known) = self.views.find_equal(members, peer, record) {
                *record = known.clone();
            }
        }
    }

    /// Adds a seed's report, and updates `members` to what a quorum reports now.
    pub(crate) fn apply(
        &mut self,
        members: &mut Registry,
        seed: Addr,
        report: &SeedReport,
    ) -> Arc<Changes> {
        let changes = match &self.shared {
            Some(shared) => shared.apply(members, &mut self.views, seed, report),
            None => Arc::new(Arc::make_mut(&mut self.views).apply(members, seed, report)),
        };
        self.version += changes.members.len() as u64;
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::membership::registry::Status;
    use crate::proto::peer::membership::seed_reports::MemberChange;

    fn addr(port: u16) -> Addr {
        ([127, 0, 0, 1], port).into()
    }

    fn record(incarnation: u64, status: Status) -> Record {
        Record::plain(incarnation, status, 1, vec![0, 1])
    }

    fn alive(at: u64) -> Record {
        Record::plain(5, Status::Alive, at, vec![0, 1])
    }

    /// A description, the reports of seeds in their order, and the record that is accepted in the
    /// end.
    type Case<'a> = (&'a str, &'a [(u16, Option<Record>)], Option<(u64, Status)>);

    /// Three seeds report one member in their lists.
    fn check(table: &[Case<'_>]) {
        for (what, reports, expected) in table {
            let (mut view, mut members) = (QuorumView::new(3, 2), Registry::new());
            let peer = addr(6_000);
            for (seed, record) in *reports {
                let list: Vec<(Addr, Record)> = record.iter().map(|r| (peer, r.clone())).collect();
                let report = SeedReport::List(vec![list.into()]);
                view.apply(&mut members, addr(*seed), &report);
            }
            let accepted = members.get(&peer).map(|record| (record.incarnation, record.status));
            assert_eq!(accepted, *expected, "{what}");
        }
    }

    #[test]
    fn a_record_counts_once_a_quorum_has_reported_it() {
        use Status::{Alive, Dead};
        let alive = Some(record(5, Alive));
        let dead = Some(record(5, Dead));
        let ghost = Some(record(9, Alive));
        let both = [(1, alive.clone()), (2, alive.clone())];
        let buried = [(1, alive.clone()), (2, alive.clone()), (3, dead.clone()), (1, dead.clone())];
        let table: &[Case<'_>] = &[
            ("one seed is not enough", &both[..1], None),
            ("however often it reports", &[(1, alive.clone()), (1, alive.clone())], None),
            ("two of three are a quorum", &both, Some((5, Alive))),
            ("a death implies a life", &[(1, alive.clone()), (2, dead.clone())], Some((5, Alive))),
            ("another incarnation does not", &[(1, alive.clone()), (2, ghost.clone())], None),
            ("one seed cannot remove a member", &buried[..3], Some((5, Alive))),
            ("two can", &buried, Some((5, Dead))),
        ];
        check(table);
    }

    #[test]
    fn a_forgotten_member_stays_until_a_probe_fails() {
        use Probed::{Answered, NotFound};
        use Status::{Alive, Dead, Left};
        // The accepted record, the later one of the seeds, a probe, and the record in the end.
        for (known, theirs, probe, expected) in [
            ((5, Alive), None, None, Some((5, Alive))),
            ((5, Alive), None, Some(Answered(5)), Some((5, Alive))),
            ((5, Alive), None, Some(NotFound), None),
            ((5, Alive), Some((4, Dead)), None, Some((5, Alive))),
            ((5, Alive), Some((4, Dead)), Some(NotFound), None),
            ((5, Alive), Some((4, Alive)), Some(NotFound), Some((5, Alive))),
            ((5, Alive), Some((4, Alive)), Some(Answered(4)), Some((4, Alive))),
            ((5, Alive), Some((5, Alive)), Some(NotFound), Some((5, Alive))),
            ((5, Dead), Some((5, Alive)), Some(NotFound), Some((5, Dead))),
            ((5, Dead), Some((5, Alive)), Some(Answered(5)), Some((5, Alive))),
            ((5, Dead), Some((4, Left)), None, Some((4, Left))),
            ((5, Dead), None, None, None),
        ] {
            let (mut view, mut members, peer) = (QuorumView::new(3, 2), Registry::new(), addr(9));
            for (seed, it) in [(1, Some(known)), (2, Some(known)), (1, theirs), (2, theirs)] {
                let list = it.into_iter().map(|(at, status)| (peer, record(at, status))).collect();
                view.apply(&mut members, addr(seed), &SeedReport::List(vec![list]));
            }
            if let Some(probe) = probe {
                view.probed(&mut members, peer, probe);
            }
            let accepted = members.get(&peer).map(|it| (it.incarnation, it.status));
            assert_eq!(accepted, expected, "{known:?}, {theirs:?}, {probe:?}");
            let is_open = accepted.is_some() && accepted != theirs;
            assert_eq!(view.forgotten().count(), usize::from(is_open));
        }
    }

    #[test]
    fn only_a_living_member_that_the_list_lacks_is_unconfirmed() {
        use Status::{Alive, Dead};
        for (agreed, reported, expected) in [
            (None, record(5, Alive), true),
            (None, record(5, Dead), false),
            (Some(record(5, Dead)), record(6, Alive), true),
            (Some(record(5, Dead)), record(5, Alive), false),
            (Some(record(5, Alive)), record(6, Alive), false),
        ] {
            let (mut view, mut members) = (QuorumView::new(3, 2), Registry::new());
            for (seed, record) in [(1, agreed.clone()), (2, agreed.clone()), (3, Some(reported))] {
                let list = record.into_iter().map(|record| (addr(6_000), record)).collect();
                view.apply(&mut members, addr(seed), &SeedReport::List(vec![list]));
            }
            assert_eq!(view.has_unconfirmed(&members), expected, "{agreed:?}");
        }
    }

    #[test]
    fn a_smaller_quorum_makes_earlier_reports_count_at_once() {
        let (mut view, mut members) = (QuorumView::new(2, 2), Registry::new());
        let (peer, other) = (addr(6_000), addr(6_001));
        let list = |peer| SeedReport::List(vec![[(peer, alive(1))].into()]);
        view.apply(&mut members, addr(1), &list(peer));
        view.apply(&mut members, addr(2), &list(other));
        assert!(members.is_empty());
        let changes = view.set_seeds(&mut members, &[addr(1)], 1);
        assert_eq!(changes.members, [MemberChange::Accepted(peer, alive(1))]);
        assert_eq!((members.len(), view.sum_of(&members, &addr(1))), (1, Some(members.sum())));
    }

    #[test]
    fn changes_are_reported_once_and_counted() {
        let (mut view, mut members) = (QuorumView::new(3, 2), Registry::new());
        let peer = addr(6_000);
        let one = || SeedReport::Records([(peer, alive(1))].into());
        let changes = |members| Changes { members, ..Changes::default() };
        let accepted = changes(vec![MemberChange::Accepted(peer, alive(1))]);
        let nothing = Changes::default();
        let table = [
            ("one seed alone", 1, one(), &nothing, 0),
            ("the same one again", 1, one(), &nothing, 0),
            ("a second one", 2, one(), &accepted, 1),
            ("a third one", 3, one(), &nothing, 1),
            ("one that has lost it", 1, SeedReport::Absent([peer].into()), &nothing, 1),
            ("two that have lost it", 2, SeedReport::List(Vec::new()), &nothing, 1),
            ("one that agrees", 3, SeedReport::Same, &nothing, 1),
        ];
        for (what, seed, report, expected, version) in table {
            assert_eq!(*view.apply(&mut members, addr(seed), &report), *expected, "{what}");
            assert_eq!(view.version(), version, "{what}");
        }
    }

    #[test]
    fn any_seed_can_correct_a_time_of_joining() {
        let (mut view, mut members) = (QuorumView::new(3, 2), Registry::new());
        let peer = addr(6_000);
        for seed in [1, 2] {
            view.apply(&mut members, addr(seed), &SeedReport::Records([(peer, alive(9))].into()));
        }
        let better = [alive(3), alive(12)];
        let better = better.into_iter().max_by(|one, other| one.precedence(other)).unwrap();
        let detail = Changes { reordered: true, ..Changes::default() };
        let report = SeedReport::Records([(peer, better.clone())].into());
        assert_eq!(*view.apply(&mut members, addr(3), &report), detail);
        assert_eq!((members.get(&peer), view.version()), (Some(&better), 1));
    }

    #[test]
    fn equal_records_are_kept_once() {
        let (mut view, mut members) = (QuorumView::new(3, 2), Registry::new());
        let (peer, is_one) =
            (addr(6_000), |one: &Record, other: &Record| std::ptr::eq(&**one, &**other));
        let first = alive(1);
        for seed in [1, 2, 3] {
            let mut reported: Records = [(peer, alive(1)), (addr(6_001), alive(seed))].into();
            view.reuse(&members, &mut reported);
            assert_eq!(reported[..], [(peer, alive(1)), (addr(6_001), alive(seed))]);
            if seed == 1 {
                reported = [(peer, first.clone())].into();
            }
            assert!(is_one(&reported[0].1, &first), "seed {seed}");
            view.apply(&mut members, addr(seed as u16), &SeedReport::List(vec![reported]));
        }
        assert!(is_one(members.get(&peer).unwrap(), &first));
    }

    #[test]
    fn changes_come_in_the_order_of_addresses() {
        let (mut view, mut members) = (QuorumView::new(3, 2), Registry::new());
        let record = Record::plain(1, Status::Dead, 1, vec![0, 1]);
        let all: Vec<(Addr, Record)> = (0..100).map(|at| (addr(at), record.clone())).collect();
        let ascends =
            |changes: &Changes| changes.members.windows(2).all(|two| two[0].peer() < two[1].peer());
        let list = |records: &[(Addr, Record)]| SeedReport::List(vec![records.into()]);
        assert!(view.apply(&mut members, addr(1), &list(&[])).is_empty());
        assert!(view.apply(&mut members, addr(2), &list(&all)).is_empty());
        let changes = view.apply(&mut members, addr(3), &list(&all));
        assert!(changes.members.len() == 100 && ascends(&changes), "{changes:?}");
        let absent: Vec<Addr> = (0..100).rev().chain([7]).map(addr).collect();
        let changes = view.apply(&mut members, addr(2), &SeedReport::Absent(absent.into()));
        assert!(changes.members.len() == 100 && ascends(&changes), "{changes:?}");
        assert!(members.is_empty());
    }

    #[test]
    fn the_changes_of_a_table_are_found_whichever_side_is_smaller() {
        let members = [2, 4, 6].map(|at| MemberChange::Accepted(addr(at), alive(1))).into();
        let changes = Changes { members, ..Changes::default() };
        for ports in [&[3, 4][..], &[1, 3, 4, 5, 7]] {
            let table = ports.iter().map(|at| (addr(*at), ())).collect();
            assert_eq!(changes.among(&table), [&changes.members[1]], "{ports:?}");
        }
    }
}
