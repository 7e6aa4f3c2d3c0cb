//! The reports of the seeds about members, and the changes of the accepted list that follow from
//! them.
//!
//! Only the differences between each seed's list and the [accepted list](SeedViews) are kept. So
//! this costs nothing while all agree.
//!
//! A report is handled in three steps. It is added to the differences of its seed. Each member that
//! it may affect gets a [`Verdict`] from the reports of all seeds. Then the verdicts change the
//! accepted list.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use smallvec::SmallVec;

use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::cow_map::CowMap;
use crate::proto::base::identity::Identity;
use crate::proto::membership::registry::{Record, Registry, Status};
use crate::proto::message::Records;

/// Maximum number of differences kept for one seed: as many as a list may have records.
const MAX_DIFFERENCES: usize = 1 << 20;

/// A seed's report about members.
#[derive(Clone, Debug)]
pub(crate) enum SeedReport {
    /// Some records.
    Records(Records),
    /// The complete list of its records, in frames.
    List(Vec<Records>),
    /// The seed's list matches the digest that this peer sent.
    Same,
    /// The seed has no records of these peers.
    Absent(Arc<[Addr]>),
}

impl SeedReport {
    /// Compares by pointer, so equal data in separate allocations counts as different.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (SeedReport::Records(one), SeedReport::Records(other)) => Arc::ptr_eq(one, other),
            (SeedReport::List(one), SeedReport::List(other)) => {
                one.len() == other.len()
                    && one.iter().zip(other).all(|(one, other)| Arc::ptr_eq(one, other))
            }
            (SeedReport::Same, SeedReport::Same) => true,
            (SeedReport::Absent(one), SeedReport::Absent(other)) => Arc::ptr_eq(one, other),
            _ => false,
        }
    }
}

/// A change of the accepted list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MemberChange {
    /// A quorum of the seeds reports this record.
    Accepted(Addr, Record),
    /// The seeds lack this member, and it does not run. Carries its last accepted record.
    Dropped(Addr, Record),
}

impl MemberChange {
    pub(crate) fn peer(&self) -> Addr {
        match self {
            MemberChange::Accepted(peer, _) | MemberChange::Dropped(peer, _) => *peer,
        }
    }
}

/// The changes that follow from a seed's report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    /// Sorted by address. Each address occurs once.
    pub members: Vec<MemberChange>,
    /// Whether a member's time of joining has changed, which may change the order of joining.
    pub reordered: bool,
    /// Identities that were replaced.
    pub previous_identities: Vec<PreviousIdentity>,
}

/// An identity that a member no longer has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PreviousIdentity {
    pub peer: Addr,
    /// The last incarnation that may have used the identity.
    pub last: Incarnation,
    pub identity: Identity,
}

impl Changes {
    pub(crate) fn is_empty(&self) -> bool {
        !self.reordered && self.members.is_empty()
    }

    /// The change of one member.
    pub(crate) fn of(&self, peer: &Addr) -> Option<&MemberChange> {
        self.members.get(self.members.binary_search_by_key(peer, MemberChange::peer).ok()?)
    }

    /// The changes of the members in a table, by address. The smaller side sets the cost, so that
    /// a peer with a small table does little when ten thousand members change.
    pub(crate) fn among<T>(&self, table: &BTreeMap<Addr, T>) -> Vec<&MemberChange> {
        if table.len() < self.members.len() {
            table.keys().filter_map(|peer| self.of(peer)).collect()
        } else {
            self.members.iter().filter(|change| table.contains_key(&change.peer())).collect()
        }
    }
}

/// The reports of one seed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct SeedReports {
    /// Whether the seed has sent its whole list. If so, the seed has no record of any member that
    /// it did not report.
    complete: bool,
    /// For each member whose record at the seed differs from the accepted one: the seed's record,
    /// or `None`. If `complete`, the seed agrees with the accepted list on all other members.
    /// Otherwise the seed has not reported on them.
    differs: CowMap<Addr, Option<Record>>,
}

impl SeedReports {
    /// The seed's record of `peer`. `None` if the seed has not reported, `Some(None)` if it has no
    /// record.
    fn of<'a>(&'a self, peer: &Addr, accepted: Option<&'a Record>) -> Option<Option<&'a Record>> {
        match self.differs.get(peer) {
            Some(reported) => Some(reported.as_ref()),
            None => self.complete.then_some(accepted),
        }
    }
}

/// The replacement of one record of the accepted list. `None` stands for no record.
struct Replacement {
    peer: Addr,
    before: Option<Record>,
    after: Option<Record>,
}

impl Replacement {
    /// The identity that the member has lost by this replacement, if any.
    fn previous_identity(&self) -> Option<PreviousIdentity> {
        let before = self.before.as_ref()?;
        let identity = before.identity?;
        if self.after.as_ref().and_then(|after| after.identity) == Some(identity) {
            return None;
        }

        // The member may have run with that identity until the next record, without reaching the
        // seeds.
        let next = self.after.as_ref().map_or(0, |after| after.incarnation);
        let last = before.incarnation.max(next.saturating_sub(1));
        Some(PreviousIdentity { peer: self.peer, last, identity })
    }

    fn into_change(self) -> Option<MemberChange> {
        match self.after {
            Some(after) => Some(MemberChange::Accepted(self.peer, after)),
            None => Some(MemberChange::Dropped(self.peer, self.before?)),
        }
    }
}

/// The result of comparing a seed's whole list with the accepted list.
struct ListComparison<'a> {
    /// The members whose accepted record may have to change.
    touched: Vec<Addr>,
    /// The seed's records that win the tie-break against the accepted ones (see
    /// [`is_better_detail`]).
    better: Vec<&'a (Addr, Record)>,
}

/// The record to accept for one member.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Verdict {
    Keep,
    Accept(Record),
    Drop,
    /// The seeds have only this earlier record, or none. A probe has to show who is right.
    Forgotten(Option<Record>),
}

/// The result of a probe of a member.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Probed {
    Answered(Incarnation),
    NotFound,
}

/// Whether both records have the same incarnation and status, or both are missing.
fn is_same_transition(one: Option<&Record>, other: Option<&Record>) -> bool {
    match (one, other) {
        (None, None) => true,
        (Some(one), Some(other)) => one.same_transition(other),
        _ => false,
    }
}

/// The reports of all seeds. The *accepted list* has the records that a quorum of them has
/// reported. It is this peer's member list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SeedViews {
    quorum: usize,
    seeds: usize,
    by_seed: BTreeMap<Addr, SeedReports>,
    /// The members whose verdict is [`Verdict::Forgotten`].
    pub forgotten: CowMap<Addr, ()>,
}

impl SeedViews {
    pub(crate) fn new(seeds: usize, quorum: usize) -> Self {
        Self { quorum, seeds, ..Self::default() }
    }

    /// Replaces the seeds. Reports of removed seeds no longer count.
    pub(crate) fn set_seeds(&mut self, seeds: &[Addr], quorum: usize) {
        self.by_seed.retain(|seed, _| seeds.contains(seed));
        self.seeds = seeds.len();
        self.quorum = quorum;
    }

    /// Whether no seed has reported yet.
    pub(crate) fn is_empty(&self) -> bool {
        self.by_seed.is_empty()
    }

    /// A seed's report about a peer: `None` if there is no report, `Some(None)` if the seed has no
    /// record.
    pub(crate) fn reported_by<'a>(
        &'a self,
        accepted: &'a Registry,
        seed: &Addr,
        peer: &Addr,
    ) -> Option<Option<&'a Record>> {
        self.by_seed.get(seed)?.of(peer, accepted.get(peer))
    }

    /// Members for which some seed's report differs from the accepted record.
    pub(crate) fn disputed(&self) -> BTreeSet<Addr> {
        let differing = self.by_seed.values().flat_map(|view| view.differs.keys());
        differing.chain(self.forgotten.keys()).collect()
    }

    /// Whether some seed reports a living member that the accepted list lacks so far.
    pub(crate) fn has_unconfirmed(&self, accepted: &Registry) -> bool {
        let mut reports = self.by_seed.values().flat_map(|view| view.differs.iter());
        reports.any(|(peer, record)| {
            record.as_ref().is_some_and(|record| is_unconfirmed(accepted, peer, record))
        })
    }

    /// Finds an accepted or reported record that is equal to this one.
    pub(crate) fn find_equal<'a>(
        &'a self,
        accepted: &'a Registry,
        peer: &Addr,
        record: &Record,
    ) -> Option<&'a Record> {
        let reported = self.by_seed.values().filter_map(|view| view.differs.get(peer)?.as_ref());
        accepted.get(peer).into_iter().chain(reported).find(|known| *known == record)
    }

    /// Notes a seed's record of `peer`, or its report that it has none. `accepted` is the record in
    /// this peer's member list. Returns false if this report cannot change that record: all reports
    /// agree with it, too few seeds have reported, or the report is dropped.
    fn add(
        &mut self,
        accepted: Option<&Record>,
        seed: Addr,
        peer: Addr,
        record: Option<Record>,
    ) -> bool {
        // Once a seed has sent its whole list, only its differences from the member list are kept.
        // If it agrees here, the record can change only if some seed differs or has just differed.
        let view = self.by_seed.entry(seed).or_default();
        if view.complete && is_same_transition(record.as_ref(), accepted) {
            let differed = view.differs.remove(&peer).is_some();
            return differed || self.by_seed.values().any(|view| view.differs.contains_key(&peer));
        }

        // The limit bounds the memory for one seed, and is as high as that of a whole list. A
        // further difference is dropped, as if it had never arrived. If the seed has sent its whole
        // list, it then still counts as agreeing about `peer`.
        let has_room = view.differs.len() < MAX_DIFFERENCES || view.differs.contains_key(&peer);
        if !has_room {
            return false;
        }
        view.differs.insert(peer, record);

        // Fast path for mass joins: a new member needs no verdict until a quorum has reported it.
        let reporting = self.by_seed.values().filter(|view| view.differs.contains_key(&peer));
        accepted.is_some() || reporting.count() >= self.quorum
    }

    /// Replaces all earlier reports of a seed by its whole list. Only the differences from this
    /// peer's member list (`accepted`) are kept, and that list does not change yet.
    ///
    /// Returns the members whose records have to be decided anew (`touched`). Also returns the
    /// seed's records that differ only in a detail such as the time, and take precedence
    /// (`better`).
    fn add_list<'a>(
        &mut self,
        accepted: &Registry,
        seed: Addr,
        records: impl Iterator<Item = &'a (Addr, Record)>,
    ) -> ListComparison<'a> {
        // While the accepted list is empty, nothing in it can change until a quorum of seeds has
        // reported.
        let reporting = self.by_seed.len() + usize::from(!self.by_seed.contains_key(&seed));
        let can_decide = reporting >= self.quorum || !accepted.is_empty();

        // The seed's earlier differences end here, which may change what a quorum reports.
        let view = self.by_seed.entry(seed).or_default();
        let mut touched: Vec<Addr> = std::mem::take(&mut view.differs).keys().collect();
        view.complete = true;

        // The single-pass comparison below needs both lists sorted by address. Honest seeds send
        // sorted lists, but a million unsorted records would stall this peer for seconds.
        let mut records: Vec<&(Addr, Record)> = records.collect();
        records.sort_by_key(|(peer, _)| *peer);
        records.dedup_by_key(|(peer, _)| *peer);

        // Walk both lists side by side. An accepted member that the seed's list skips is a
        // difference too.
        let mut better = Vec::new();
        let mut ours = accepted.iter().peekable();
        for reported in records {
            let (peer, record) = reported;
            while let Some((absent, _)) = ours.next_if(|(address, _)| *address < peer) {
                view.differs.insert(*absent, None);
            }

            let known = ours.next_if(|(address, _)| *address == peer).map(|(_, known)| known);
            if let Some(known) = known
                && known.same_transition(record)
            {
                view.differs.remove(peer);
                if record.precedence(known) == Ordering::Greater {
                    better.push(reported);
                }
            } else {
                view.differs.insert(*peer, Some(record.clone()));
            }
        }
        for (absent, _) in ours {
            view.differs.insert(*absent, None);
        }

        if can_decide {
            touched.extend(view.differs.keys());
            touched.sort_unstable();
            touched.dedup();
        }
        ListComparison { touched, better }
    }

    /// Notes that a seed's list is equal to the accepted one. Returns the members for which its
    /// earlier reports differed.
    fn add_same(&mut self, seed: Addr) -> Vec<Addr> {
        let view = self.by_seed.entry(seed).or_default();
        view.complete = true;
        std::mem::take(&mut view.differs).keys().collect()
    }

    /// Rebases each seed's `differs` on the new accepted list, so it still describes what the seed
    /// reported. The `replacements` are sorted by address.
    fn accepted_changed(&mut self, replacements: &[Replacement]) {
        for view in self.by_seed.values_mut().filter(|view| view.complete) {
            let mut differ = Vec::new();
            // On a peer that has just joined, `replacements` can cover every member. `differs` is
            // stored in sorted vectors, so remove back to front and insert front to back to avoid
            // shifting entries.
            for Replacement { peer, before, after } in replacements.iter().rev() {
                // A seed without an entry has agreed with the record that was accepted before.
                let reported = view.differs.remove(peer).unwrap_or_else(|| before.clone());
                if !is_same_transition(reported.as_ref(), after.as_ref()) {
                    differ.push((*peer, reported));
                }
            }

            for (peer, reported) in differ.into_iter().rev() {
                view.differs.insert(peer, reported);
            }
        }
    }

    /// Decides from the reports of all seeds what becomes of the record of `peer` in this peer's
    /// member list (`accepted`). `Forgotten` means that the seeds have lost that record, as after a
    /// restore. It then stays until a probe of the member shows who is right.
    fn verdict(&self, accepted: &Registry, peer: &Addr) -> Verdict {
        // There is one entry for each seed that has reported: its record, or `None` if it has none.
        let known = accepted.get(peer);
        let reported = self.by_seed.values().filter_map(|view| view.of(peer, known));
        let reported: SmallVec<Option<&Record>, 8> = reported.collect();

        // The latest record that a quorum supports is accepted, unless it would undo a later one.
        let records = reported.iter().copied().flatten();
        let supported = records.filter(|record| count_support(&reported, record) >= self.quorum);
        if let Some(best) = supported.max_by(|one, other| one.precedence(other)) {
            return match known {
                Some(known) if known.same_transition(best) => Verdict::Keep,
                Some(known) if would_undo(best, known) => Verdict::Forgotten(Some(best.clone())),
                _ => Verdict::Accept(best.clone()),
            };
        }

        // No record has a quorum. Nothing changes while enough seeds may have one to form a quorum.
        let without_record = reported.iter().filter(|record| record.is_none()).count();
        if without_record + self.quorum <= self.seeds {
            return Verdict::Keep;
        }

        // Too many seeds lack a record. That is no vote on a death, so a living member stays.
        match known {
            Some(known) if known.status == Status::Alive => Verdict::Forgotten(None),
            Some(_) => Verdict::Drop,
            None => Verdict::Keep,
        }
    }

    /// Settles a member of which the seeds have only an earlier record or none, if a probe of that
    /// member shows that they are right.
    pub(crate) fn probed(&mut self, members: &mut Registry, peer: Addr, result: Probed) -> Changes {
        let Verdict::Forgotten(theirs) = self.verdict(members, &peer) else {
            return Changes::default();
        };

        let alive_at_seeds = theirs.filter(|record| record.status == Status::Alive);
        let verdict = match (alive_at_seeds, result) {
            (Some(theirs), Probed::Answered(running)) if running == theirs.incarnation => {
                Verdict::Accept(theirs)
            }
            // If the seeds list the member as alive, its death is left to their vote.
            (None, Probed::NotFound) => Verdict::Drop,
            _ => return Changes::default(),
        };
        self.enact(members, [(peer, verdict)].into(), false)
    }

    /// The checksum of a seed's records ([`Registry::sum`]). `None` if it has not sent its whole
    /// list.
    pub(crate) fn sum_of(&self, accepted: &Registry, seed: &Addr) -> Option<u64> {
        let view = self.by_seed.get(seed).filter(|view| view.complete)?;

        // The checksum adds up one number for each record. So only the numbers of the differing
        // records have to be exchanged.
        let mut sum = accepted.sum();
        for (peer, reported) in view.differs.iter() {
            let ours = accepted.get(peer).map_or(0, |record| record.summand(peer));
            let theirs = reported.as_ref().map_or(0, |record| record.summand(peer));
            sum = sum.wrapping_sub(ours).wrapping_add(theirs);
        }
        Some(sum)
    }

    /// Adds the report of one seed, and updates `members` to what a quorum of seeds reports now.
    ///
    /// A change of incarnation or status needs a quorum. A record that takes precedence only by a
    /// detail, such as an earlier time of joining, is taken from one seed: it can only change the
    /// order of joining.
    pub(crate) fn apply(
        &mut self,
        members: &mut Registry,
        seed: Addr,
        report: &SeedReport,
    ) -> Changes {
        // The members whose records have to be decided anew.
        let mut touched = Vec::new();
        let mut reordered = false;

        match report {
            SeedReport::Records(records) => {
                touched.reserve_exact(records.len());
                for (peer, record) in records.iter() {
                    let known = members.get(peer);
                    let is_better = is_better_detail(known, record);
                    if self.add(known, seed, *peer, Some(record.clone())) {
                        touched.push(*peer);
                    }
                    if is_better {
                        members.replace(*peer, record.clone());
                        reordered = true;
                    }
                }
            }
            SeedReport::List(frames) => {
                let records = frames.iter().flat_map(|frame| frame.iter());
                let comparison = self.add_list(members, seed, records);
                touched = comparison.touched;
                for (peer, record) in comparison.better {
                    members.replace(*peer, record.clone());
                    reordered = true;
                }
            }
            // The seed has confirmed that its list is equal to `members`.
            SeedReport::Same => touched = self.add_same(seed),
            SeedReport::Absent(peers) => {
                for peer in peers.iter() {
                    if self.add(members.get(peer), seed, *peer, None) {
                        touched.push(*peer);
                    }
                }
            }
        }

        self.settle(members, touched, reordered)
    }

    /// Updates `members` to what a quorum reports about the `touched` ones. `reordered` is passed
    /// on to the result.
    pub(crate) fn settle(
        &mut self,
        members: &mut Registry,
        mut touched: Vec<Addr>,
        reordered: bool,
    ) -> Changes {
        // A seed may report members in any order, and some of them twice.
        touched.sort_unstable();
        touched.dedup();

        let verdicts = touched.into_iter().map(|peer| (peer, self.verdict(members, &peer)));
        self.enact(members, verdicts.collect(), reordered)
    }

    /// Updates `members` by these verdicts on the seeds' reports, which are sorted by address.
    /// Returns the changes, with the identities (keys) that members no longer have. `reordered` is
    /// whether the caller has changed a time of joining, and is only passed on.
    fn enact(
        &mut self,
        members: &mut Registry,
        verdicts: Vec<(Addr, Verdict)>,
        reordered: bool,
    ) -> Changes {
        let mut replacements = Vec::with_capacity(verdicts.len());
        let mut previous_identities = Vec::new();
        for (peer, verdict) in verdicts {
            // `forgotten` has the members whose records the seeds have lost. They stay listed until
            // a probe or a later verdict decides.
            self.forgotten.remove(&peer);
            let replacement = match verdict {
                Verdict::Keep => continue,
                Verdict::Forgotten(_) => {
                    self.forgotten.insert(peer, ());
                    continue;
                }
                Verdict::Accept(record) => {
                    let before = members.replace(peer, record.clone());
                    Replacement { peer, before, after: Some(record) }
                }
                Verdict::Drop => Replacement { peer, before: members.remove(&peer), after: None },
            };
            previous_identities.extend(replacement.previous_identity());
            replacements.push(replacement);
        }

        // The reports of the seeds are kept as differences from `members`, so they have to follow
        // it.
        self.accepted_changed(&replacements);

        let members = replacements.into_iter().filter_map(Replacement::into_change).collect();
        Changes { members, reordered, previous_identities }
    }
}

/// Whether a seed's record shows a living member that the accepted list lacks, or has as gone in an
/// earlier incarnation.
fn is_unconfirmed(accepted: &Registry, peer: &Addr, record: &Record) -> bool {
    record.status == Status::Alive
        && accepted.get(peer).is_none_or(|known| {
            known.status != Status::Alive && known.incarnation < record.incarnation
        })
}

/// Counts the reports that support `record`: those of the same incarnation, with the same status or
/// a later one.
///
/// A report that an incarnation is dead also shows that it existed. It shows nothing about other
/// incarnations.
fn count_support(reported: &[Option<&Record>], record: &Record) -> usize {
    let others = reported.iter().flatten();
    others
        .filter(|other| other.incarnation == record.incarnation && other.status >= record.status)
        .count()
}

/// Whether `reported` is earlier than the `accepted` record, and one of the two shows a living
/// member.
fn would_undo(reported: &Record, accepted: &Record) -> bool {
    let is_one_alive = accepted.status == Status::Alive || reported.status == Status::Alive;
    is_one_alive && reported.precedence(accepted) == Ordering::Less
}

/// Whether `record` has the same incarnation and status as `known` but wins the tie-break, for
/// example with an earlier time. That only affects the order of joining, so the report of one seed
/// is enough.
fn is_better_detail(known: Option<&Record>, record: &Record) -> bool {
    known.is_some_and(|known| {
        known.same_transition(record) && record.precedence(known) == Ordering::Greater
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addr(port: u16) -> Addr {
        ([127, 0, 0, 1], port).into()
    }

    fn record(incarnation: u64, status: Status) -> Record {
        Record::plain(incarnation, status, 1, vec![0, 1])
    }

    #[test]
    fn a_replaced_identity_counts_for_all_runs_before_the_next_record() {
        let signed = |incarnation, byte| {
            let identity = Some(Identity([byte; 32]));
            record(incarnation, Status::Alive).with(|facts| facts.identity = identity)
        };
        let mut members = Registry::new();
        members.merge(addr(1), signed(10, 1));
        let verdicts = vec![(addr(1), Verdict::Accept(signed(30, 2)))];
        let changes = SeedViews::new(3, 2).enact(&mut members, verdicts, false);
        let previous = PreviousIdentity { peer: addr(1), last: 29, identity: Identity([1; 32]) };
        assert_eq!(changes.previous_identities, [previous]);
    }

    #[test]
    fn a_list_means_the_same_in_any_order() {
        let mut accepted = Registry::new();
        for at in 0..10 {
            accepted.merge(addr(at), record(at.into(), Status::Alive));
        }
        let of = |at: u16| (addr(at), record((at % 7).into(), Status::Alive));
        let list: Vec<(Addr, Record)> = (5..15).map(of).collect();
        let add = |list: &[(Addr, Record)]| {
            let mut views = SeedViews::new(3, 2);
            let touched = views.add_list(&accepted, addr(1), list.iter()).touched;
            (touched, views)
        };
        let expected = add(&list);
        // Of ten members five are missing and three have another incarnation; five are new.
        assert_eq!(expected.0.len(), 13);
        let mut other = list;
        other.reverse();
        assert_eq!(add(&other), expected);
        other.rotate_left(3);
        other.push(other[0].clone());
        assert_eq!(add(&other), expected);
    }

    #[test]
    fn earlier_reports_count_again_under_another_list_of_seeds() {
        let (mut views, mut accepted) = (SeedViews::new(5, 3), Registry::new());
        let (peer, alive) = (addr(6_000), record(5, Status::Alive));
        accepted.merge(peer, alive.clone());
        let list = [(peer, alive.clone())];
        for (seed, list) in [(1, &list[..]), (2, &list), (3, &list), (4, &[]), (5, &[])] {
            views.add_list(&accepted, addr(seed), list.iter());
            assert_eq!(views.verdict(&accepted, &peer), Verdict::Keep);
        }
        views.set_seeds(&[addr(1), addr(4), addr(5)], 2);
        let add = |views: &mut SeedViews, seed| {
            views.add(Some(&alive), addr(seed), peer, Some(alive.clone()))
        };
        assert!(add(&mut views, 1), "two of three have no record");
        assert_eq!(views.verdict(&accepted, &peer), Verdict::Forgotten(None));
        assert!(add(&mut views, 4) && add(&mut views, 5), "now they have one");
        assert!(!add(&mut views, 1), "all agree");
    }
}
