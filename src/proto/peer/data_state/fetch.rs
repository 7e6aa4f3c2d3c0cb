//! The writes that a starting replica has to fetch: those that each member has reported.
//!
//! A report ends with the run of its member. Writes that only one member reports, and that do not
//! arrive, hold up no replica that has other data to rely on.

use std::collections::{BTreeMap, BTreeSet};

use super::contacts::Contacts;
use super::reports::{PATIENCE, Report, ReportKind, Reports, STALL, share_missing_write};
use super::timer::Timer;
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::kv::replica::Replication;
use crate::proto::kv::store::StoreState;
use crate::proto::machine::Conn;
use crate::proto::machine::event::Severity;
use crate::proto::membership::registry::Status;
use crate::proto::peer::context::Context;

#[derive(Debug, Default)]
pub(super) struct Fetch {
    pub reports: Reports,
    /// The members that have last reported that their disks take no writes.
    blocked: BTreeSet<Addr>,
    /// The neighbours that have reported that they are synced, each with its link and its writes at
    /// the time.
    synced: BTreeMap<Addr, (Conn, VersionVector)>,
    /// The writes of runs that ended before these had arrived.
    abandoned: VersionVector,
}

impl Fetch {
    /// Notes whether the disk of a member takes no writes.
    pub(crate) fn set_blocked(&mut self, peer: Addr, is_blocked: bool) {
        if is_blocked {
            self.blocked.insert(peer);
        } else {
            self.blocked.remove(&peer);
        }
    }

    /// Notes that a neighbour is synced with these `writes`. That holds while its link lasts.
    pub(crate) fn set_synced(&mut self, cx: &Context, peer: Addr, writes: &VersionVector) {
        if let Some(neighbour) = cx.neighbours.get(&peer) {
            self.synced.insert(peer, (neighbour.conn, writes.clone()));
        }
    }

    /// Takes a neighbour's announcement of all its `writes` as a report.
    ///
    /// Its earlier report may have ended or been taken back. A neighbour does not repeat that it is
    /// synced, and one that has announced its writes is not asked.
    pub(crate) fn announced(
        &mut self,
        cx: &Context,
        store: &StoreState,
        peer: Addr,
        writes: &VersionVector,
    ) {
        let link = cx.neighbours.get(&peer).map(|neighbour| neighbour.conn);
        match self.synced.get_mut(&peer) {
            // An announcement waits for its sender's disk, so it may be older than that state.
            Some((conn, known)) if link == Some(*conn) => {
                known.merge(writes);
                self.reports.add(cx, store, peer, ReportKind::Synced, known);
            }
            _ => self.reports.add(cx, store, peer, ReportKind::Answered, writes),
        }
    }

    /// Counts the missing writes anew, and updates which `contacts` still have to answer.
    pub(crate) fn track(&mut self, cx: &Context, replica: &Replication, contacts: &mut Contacts) {
        let ended = self.reports.take_ended(cx);
        self.reports.track(cx.now(), replica.store(), replica.last_part());
        for (peer, report) in ended {
            self.report_ended(cx, replica.store(), contacts, peer, &report);
        }

        for (peer, report) in self.reports.iter() {
            if report.kind > ReportKind::Unanswered {
                contacts.dismiss(peer);
            }
        }
    }

    /// Looks elsewhere for the writes that `peer` has reported, because it has left, died or
    /// restarted. This replica no longer waits for that `report`.
    fn report_ended(
        &mut self,
        cx: &Context,
        store: &StoreState,
        contacts: &mut Contacts,
        peer: Addr,
        report: &Report,
    ) {
        let status = cx.members.get(&peer).map(|record| record.status);
        let has_left = status == Some(Status::Left);
        let is_lacking = !store.covers(&report.writes);

        // A member that stops hands its data to another one, whose earlier answer does not show
        // that. So all are asked again if this member's writes are missing here, or if it has left
        // and its report may not have had all the data.
        if is_lacking || (has_left && report.kind != ReportKind::Synced) {
            self.reports.outdate();
        }

        // A member that has crashed has handed nothing over. Its writes are remembered, for a
        // warning if they never arrive.
        if is_lacking && !has_left {
            self.abandoned.merge(&report.writes);

            // Without seeds, silence is enough for a death. So the member may still run and have
            // the data, and a new replica waits for an answer from its address. That is needless if
            // it is listed as running again, because it is then asked like any other member.
            let runs_again = status == Some(Status::Alive) && cx.has_seen(&peer);
            if !runs_again && cx.peers_decide() {
                contacts.await_lost(peer);
            }
        }
    }

    /// Whether writes of a synced member are missing, and are not stalled yet. No other member is
    /// asked meanwhile.
    pub(crate) fn is_from_synced(&self, now: Time, timer: &mut Timer) -> bool {
        let lacking = self.reports.synced().filter(|report| report.missing > 0);
        let progress = lacking.map(|report| report.progress).max();
        progress.is_some_and(|progress| timer.waits_until(now, progress + STALL))
    }

    /// Whether this replica still waits for writes that members have reported. `has_synced_data` is
    /// set if it has all writes of a synced member, and `was_synced` if its own disk was synced.
    pub(crate) fn awaits_writes(
        &self,
        cx: &Context,
        store: &StoreState,
        timer: &mut Timer,
        has_synced_data: bool,
        was_synced: bool,
    ) -> bool {
        let awaited = self.awaited_reports(cx, has_synced_data);
        let Some(progress) = awaited.iter().map(|report| report.progress).max() else {
            return false;
        };

        // No time limit ends the wait of a replica that has no other data to rely on. Nor does one
        // if two members have the same missing write, because the fault is then probably here.
        let has_other_data = has_synced_data || was_synced;
        if !has_other_data || share_missing_write(cx, store, &awaited) {
            return true;
        }

        // This replica does without writes that only one member has, once they stop arriving. In a
        // network of two it waits longer, since no third member can show whose fault that is.
        let limit = if cx.members.size() <= 2 { PATIENCE } else { STALL };
        timer.waits_until(cx.now(), progress + limit)
    }

    /// The members' reports of writes that are missing here, and for which this starting replica
    /// waits. `has_synced_data` is set if it has all writes of a member with the network's data.
    fn awaited_reports(&self, cx: &Context, has_synced_data: bool) -> Vec<&Report> {
        // A replica that has the data of another one does not wait for a slow member.
        let lacking =
            self.reports.lacking().filter(|(peer, _)| !(has_synced_data && cx.is_slow(peer)));

        // A blocked member (`Neighbour::is_blocked`) may be unable to pass writes on. So the
        // reports of working members come first. If this peer's own disk is blocked too, the writes
        // may be missing because of that, and all reports count alike.
        let is_blocked = |peer: &Addr| self.blocked.contains(peer) && !cx.is_blocked;
        let of_working = lacking.clone().filter(|(peer, _)| !is_blocked(peer));
        let mut awaited: Vec<&Report> = of_working.map(|(_, report)| report).collect();

        // If only blocked members have missing writes, those may still arrive, so the report with
        // the most recent progress is awaited. It has to be only one. If two reports share a
        // missing write, the caller concludes that this peer fails to receive, as two senders
        // hardly both fail. It then waits without a time limit. But here both senders may well
        // fail.
        if awaited.is_empty() {
            awaited.extend(lacking.map(|(_, report)| report).max_by_key(|report| report.progress));
        }
        awaited
    }

    /// Warns if this replica gets synced without some reported writes. Their member is gone, or
    /// they have stalled.
    pub(crate) fn warn_of_unfetched(&self, cx: &mut Context, store: &StoreState) {
        let mut unfetched = self.abandoned.clone();
        for (_, report) in self.reports.lacking() {
            unfetched.merge(&report.writes);
        }
        let count = store.count_missing(&unfetched);
        if count == 0 {
            return;
        }

        let advice = match self.reports.lacking().next() {
            Some((peer, _)) => {
                format!("only {peer} has reported them, and they do not arrive; see its log")
            }
            None => {
                "the members that had them are gone; start one of them again to get them".to_owned()
            }
        };
        let keys = vec![("count", count.to_string()), ("advice", advice)];
        cx.turn().note(Severity::Warn, "writes not fetched", keys);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::peer::overlay::tests::{addr, context};

    #[test]
    fn an_announcement_of_a_synced_neighbour_counts_with_the_writes_of_its_state() {
        let cx = context(2, 1, &[(0, true)]);
        let store = StoreState::new("127.0.0.1:6001@1".into());
        let writes = [("127.0.0.1:6000@1".into(), 3)].into_iter().collect();
        let mut fetch = Fetch::default();
        fetch.set_synced(&cx, addr(0), &writes);

        fetch.announced(&cx, &store, addr(0), &VersionVector::new());

        let report = fetch.reports.get(&addr(0)).unwrap();
        assert_eq!((report.kind, report.missing), (ReportKind::Synced, 3));
    }
}
