//! Corrects the deadlines of values after a restart, by the neighbours and the seeds.
//!
//! Only the wall clock shows how long a peer was down, and that may be days ahead after a reboot.
//! The peer would then delete values that have time left at all other replicas. So it asks each
//! neighbour how much time some of its recovered values have left there. The error is the same for
//! all those values, so it puts all their deadlines off by the greatest difference.
//!
//! It never takes back more than its *downtime*, which is the time from its last checkpoint to its
//! start. Until it is synced and its neighbours have answered, the downtime does not count at all,
//! because its network may come up late.
//!
//! The first peer that returns after an outage has no neighbour to ask. So a peer also takes back
//! the time by which its clock is ahead of most seeds. A lone peer without seeds trusts its clock.

use std::sync::Arc;
use std::time::Duration;

use super::{BTreeMap, BTreeSet, Dot, PeerTurn, Replication, StoreState, Time, VersionVector};
use crate::proto::base::address::Addr;
use crate::proto::kv::value::MAX_TTL;
use crate::proto::machine::Conn;
use crate::proto::message::Breach;
use crate::proto::message::custody::{Custody, MAX_SAMPLES, Samples};

/// Difference up to which two deadlines count as equal. Each includes the delays of its transfer.
const TOLERANCE: Duration = Duration::from_secs(1);

/// The downtime of a replica that has recovered values with a time to live.
#[derive(Debug, Default)]
pub(super) struct Downtime {
    /// The part of it that still counts against those values. Zero if there is nothing to correct.
    counted: Duration,
    /// The part of it that no longer counts, because the deadlines were put off by it.
    taken_back: Duration,
    /// The writes that were on the disk.
    recovered: VersionVector,
    /// The values about which the neighbours are asked.
    samples: Samples,
    /// The open questions, by their links.
    questions: BTreeMap<Conn, Samples>,
    /// The links whose answers the deletes wait for.
    awaited: BTreeSet<Conn>,
    /// The time by which this peer's clock was ahead of each seed's at their first connection.
    leads: BTreeMap<Addr, Duration>,
    /// The time by which this peer's clock may be ahead of most seeds, if those that have not
    /// answered yet are behind it.
    possible_lead: Duration,
    is_synced: bool,
}

impl Downtime {
    pub(crate) fn of(store: &StoreState) -> Self {
        let mut downtime = Self {
            counted: store.downtime.unwrap_or(MAX_TTL),
            recovered: store.context().clone(),
            ..Self::default()
        };
        downtime.draw_samples(store);
        downtime
    }

    /// The time by which the deadlines of the recovered values may still be put off.
    pub(crate) fn in_doubt(&self) -> Duration {
        if self.samples.is_empty() {
            return Duration::ZERO;
        }
        if !self.is_synced || !self.awaited.is_empty() {
            return self.counted;
        }
        self.left_of(self.possible_lead).min(self.counted)
    }

    /// The part of an error of the clock that was not taken back yet. Zero if that is negligible.
    fn left_of(&self, error: Duration) -> Duration {
        let left = error.saturating_sub(self.taken_back);
        if left > TOLERANCE { left } else { Duration::ZERO }
    }

    /// The time by which this peer's clock is ahead of more than half of the seeds. A seed that has
    /// not answered counts with the lead `unknown`.
    fn lead_over_most(&self, seeds: &[Addr], unknown: Duration) -> Duration {
        let mut leads: Vec<Duration> =
            seeds.iter().map(|seed| self.leads.get(seed).copied().unwrap_or(unknown)).collect();
        leads.sort_unstable();
        leads.iter().rev().nth(seeds.len() / 2).copied().unwrap_or_default()
    }

    /// The recovered values with their deadlines.
    fn values<'a>(
        &'a self,
        store: &'a StoreState,
    ) -> impl Iterator<Item = (Time, &'a Arc<str>, Dot)> {
        store.table.deadlines().iter().flat_map(move |(writer, deadlines)| {
            let last = self.recovered.get(writer);
            let recovered = deadlines.iter().filter(move |((_, count), _)| *count <= last);
            recovered.map(|((at, count), key)| {
                (*at, key, Dot { replica: writer.clone(), count: *count })
            })
        })
    }

    /// Takes the value with the latest deadline, which the neighbours are most likely to have time
    /// left for. They may lack that one, so it also takes others at even distances.
    fn draw_samples(&mut self, store: &StoreState) {
        if self.counted <= TOLERANCE {
            self.samples.clear();
            return;
        }

        let distance = self.values(store).count().div_ceil(MAX_SAMPLES - 1).max(1);
        let latest = self.values(store).max_by_key(|(deadline, ..)| *deadline);
        let samples = self.values(store).step_by(distance).chain(latest);
        self.samples = samples.map(|(_, key, dot)| (Arc::clone(key), dot)).collect();
    }
}

/// The deadline of one version of a key.
fn deadline_of(store: &StoreState, key: &str, dot: &Dot) -> Option<Time> {
    store.get(key).iter().find(|version| version.dot == *dot)?.value.deadline()
}

impl Replication {
    /// Asks a neighbour for the time that recovered values have left. Until this replica is synced,
    /// its deletes wait for the answer.
    pub(crate) fn ask_time_left(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        let Downtime { samples, questions, awaited, is_synced, .. } = &mut self.downtime;
        if samples.is_empty() || questions.contains_key(&conn) {
            return;
        }

        questions.insert(conn, samples.clone());
        if !*is_synced {
            awaited.insert(conn);
        }
        turn.send(conn, Custody::AskTimeLeft(samples.clone()));
    }

    /// Notes that this replica is synced. It asks these links again if the writes that it has
    /// fetched have replaced the latest value that it has asked about.
    pub(crate) fn end_downtime(&mut self, turn: &mut PeerTurn<'_>, links: &[Conn]) {
        let latest = self.downtime.samples.last();
        if latest.is_some_and(|(key, dot)| deadline_of(&self.store, key, dot).is_none()) {
            self.downtime.draw_samples(&self.store);
            for conn in links {
                self.ask_time_left(turn, *conn);
            }
        }

        self.downtime.is_synced = true;
        self.follow_downtime();
    }

    /// Answers that question. A version that is not here has no time left.
    pub(crate) fn answer_time_left(
        &self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        samples: &Samples,
    ) -> Result<(), Breach> {
        if samples.len() > MAX_SAMPLES {
            return Err(Breach);
        }

        let deadlines = samples.iter().map(|(key, dot)| deadline_of(&self.store, key, dot));
        let left = deadlines.map(|deadline| deadline.unwrap_or_default().since(turn.now)).collect();
        turn.send(conn, Custody::TimeLeft(left));
        Ok(())
    }

    /// Handles the answer of a neighbour. The end of its link counts as an empty one.
    pub(crate) fn on_time_left(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, left: &[Duration]) {
        let Some(samples) = self.downtime.questions.remove(&conn) else { return };

        let mut error = Duration::ZERO;
        for ((key, dot), left) in samples.iter().zip(left).filter(|(_, left)| !left.is_zero()) {
            if let Some(own) = deadline_of(&self.store, key, dot) {
                error = error.max((turn.now + (*left).min(MAX_TTL)).since(own));
            }
        }
        if error > TOLERANCE {
            self.take_back(turn, error.min(self.downtime.counted));
        }

        self.downtime.awaited.remove(&conn);
        self.follow_downtime();
    }

    /// Compares this peer's clock with that of one of the `seeds`, which has just answered a dial.
    /// `clock` is that seed's time in Unix milliseconds, or 0 if it has sent none.
    pub(crate) fn on_seed_clock(
        &mut self,
        turn: &mut PeerTurn<'_>,
        seeds: &[Addr],
        seed: Addr,
        clock: u64,
    ) {
        let downtime = &mut self.downtime;
        if downtime.samples.is_empty() {
            return;
        }

        // The deadlines follow the clock of the start, even if the wall clock was corrected since.
        // So does `turn.now`.
        let lead = turn.now.millis().saturating_sub(clock);
        let lead = if clock == 0 { Duration::ZERO } else { Duration::from_millis(lead) };
        downtime.leads.entry(seed).or_insert(lead);
        downtime.leads.retain(|seed, _| seeds.contains(seed));
        downtime.possible_lead = downtime.lead_over_most(seeds, Duration::MAX);

        let certain_lead = downtime.lead_over_most(seeds, Duration::ZERO);
        let error = downtime.left_of(certain_lead).min(downtime.counted);
        if !error.is_zero() {
            self.take_back(turn, error);
        }
        self.follow_downtime();
    }

    /// Sets the timer of the deletes by the downtime that is still in doubt.
    pub(super) fn follow_downtime(&mut self) {
        self.expiries.doubt = self.downtime.in_doubt();
        self.expiries.schedule(&mut self.timers, &self.store);
    }

    /// Puts the deadlines of all recovered values off by this time, also on the disk.
    fn take_back(&mut self, turn: &mut PeerTurn<'_>, time: Duration) {
        self.downtime.counted -= time;
        self.downtime.taken_back += time;

        let keys: BTreeSet<Arc<str>> =
            self.downtime.values(&self.store).map(|(_, key, _)| Arc::clone(key)).collect();
        let recovered = &self.downtime.recovered;
        let mut changes = Vec::new();
        for key in keys {
            let mut versions = self.store.get(&key).to_vec();
            for version in &mut versions {
                if let (Some(deadline), Some(ttl)) = (version.value.deadline(), version.value.ttl())
                    && version.dot.count <= recovered.get(&version.dot.replica)
                {
                    version.value.set_deadline((deadline + time).min(turn.now + ttl));
                }
            }
            Arc::make_mut(&mut self.store.table).set(&key, versions);
            changes.push(super::versions_of(&self.store, &key));
        }
        self.disk.persist(turn, changes);
    }
}
