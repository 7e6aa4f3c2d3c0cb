//! The messages that neighbours have and this peer lacks, as runs of numbers.
//!
//! A run of ten thousand messages costs as much as a single one, and each origin has one timer.
//! Each neighbour is asked once for each message that it has named. If none of them sends it,
//! anti-entropy does.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::proto::base::runs::{RunSet, without};
use crate::proto::base::time::Time;
use crate::proto::flow::Flow;
use crate::proto::machine::Conn;
use crate::proto::message::{Runs, Tag};

/// Maximum number of runs that are remembered of one link. A neighbour that announces fake messages
/// therefore displaces no others.
const MAX_RUNS_OF_LINK: usize = 4_096;
/// Interval at which messages on their way are checked. Their link may have been lost.
pub(super) const RECHECK: Duration = Duration::from_millis(200);
/// Longest time before the next neighbour is asked. The one before may lack the messages, and their
/// delivery is waiting.
const MAX_ANSWER_TIME: Duration = Duration::from_secs(2);

/// A *source*: a neighbour that has missing messages, with the runs of their numbers.
#[derive(Debug)]
struct Source {
    conn: Conn,
    runs: Runs,
    /// When they are requested. Once they are, when that request is given up.
    due: Time,
    is_requested: bool,
}

/// The missing messages of one origin.
#[derive(Debug, Default)]
struct Gaps {
    sources: Vec<Source>,
    /// Number of requests in a row that were given up.
    failures: u32,
}

#[derive(Debug, Default)]
pub(super) struct Missing {
    origins: BTreeMap<Tag, Gaps>,
    /// Number of the runs of each link.
    runs: BTreeMap<Conn, usize>,
}

impl Missing {
    /// Notes messages that can be requested over a link from `due` on. Returns false if there is no
    /// room.
    pub(crate) fn add(&mut self, conn: Conn, tag: Tag, mut runs: Runs, due: Time) -> bool {
        let count = runs.len();
        let used = self.runs.entry(conn).or_default();
        runs.truncate(MAX_RUNS_OF_LINK.saturating_sub(*used));
        *used += runs.len();
        let fits = runs.len() == count;

        if !runs.is_empty() {
            let source = Source { conn, runs, due, is_requested: false };
            self.origins.entry(tag).or_default().sources.push(source);
        }
        fits
    }

    /// Forgets the numbers of an origin below `held_from` that a neighbour has named. Returns
    /// whether there were any.
    pub(crate) fn remove_below(&mut self, conn: Conn, tag: Tag, held_from: u64) -> bool {
        let has_any = self.sources(&tag).any(|source| {
            source.conn == conn && source.runs.first().is_some_and(|(first, _)| *first < held_from)
        });
        if has_any {
            self.change(tag, |gaps| {
                for source in gaps.sources.iter_mut().filter(|source| source.conn == conn) {
                    source.runs = without(&source.runs, &[(0, held_from)]);
                }
            });
        }
        has_any
    }

    /// The runs of an origin that are named by some neighbour. Some may have arrived since.
    pub(crate) fn named(&self, tag: &Tag) -> impl Iterator<Item = &Runs> {
        self.sources(tag).map(|source| &source.runs)
    }

    /// Forgets the missing messages of an origin that have arrived (`seen`), the requests that have
    /// failed, and the [sources](Source) whose links have ended.
    pub(crate) fn update(
        &mut self,
        now: Time,
        tag: Tag,
        seen: &RunSet,
        is_up: impl Fn(Conn) -> bool,
    ) {
        self.change(tag, |Gaps { sources, failures }| {
            let mut spare = MAX_RUNS_OF_LINK;
            sources.retain_mut(|source| {
                if !is_up(source.conn) {
                    return false;
                }

                // Messages that have arrived may split a run into many. So all sources share a
                // budget of further runs.
                spare += source.runs.len();
                source.runs = seen.lacking(&source.runs).take(spare).collect();
                spare -= source.runs.len();

                if !source.is_requested {
                    return true;
                }
                // The request was answered in full, so the timeout of the next one is short again.
                if source.runs.is_empty() {
                    *failures = 0;
                    return true;
                }

                let has_failed = source.due <= now;
                if has_failed {
                    *failures = failures.saturating_add(1);
                }
                !has_failed
            });
        });
    }

    /// Chooses the missing messages of an origin that are requested now, and the link for each.
    /// They count as requested from now on, and the caller sends the requests.
    ///
    /// Messages that are `under_way` or requested already are left out. `delay` is a few round
    /// trips, and sets the time for an answer.
    pub(crate) fn take_requests(
        &mut self,
        now: Time,
        tag: Tag,
        mut under_way: Runs,
        delay: Duration,
    ) -> Vec<(Conn, Runs)> {
        under_way.extend(
            self.sources(&tag).filter(|source| source.is_requested).flat_map(|source| &source.runs),
        );
        under_way.sort_unstable();

        let mut requests = Vec::new();
        self.change(tag, |Gaps { sources, failures }| {
            // A source can be asked for its messages from `due` on. Each message is requested from
            // one source. The others stay, in case that request fails.
            for source in
                sources.iter_mut().filter(|source| !source.is_requested && source.due <= now)
            {
                let wanted = without(&source.runs, &under_way);
                if wanted.is_empty() {
                    continue;
                }
                source.runs = without(&source.runs, &wanted);
                for run in &wanted {
                    under_way.insert(under_way.partition_point(|other| other < run), *run);
                }
                requests.push((source.conn, wanted));
            }

            // Each request is kept among the sources, and `due` is then its timeout. That doubles
            // with each failure in a row, because a neighbour may be slow under load.
            let due = now + delay.saturating_mul(2 << (*failures).min(5)).min(MAX_ANSWER_TIME);
            let requested = requests.iter().cloned();
            sources.extend(requested.map(|(conn, runs)| Source {
                conn,
                runs,
                due,
                is_requested: true,
            }));
        });
        requests
    }

    /// The time at which an origin has to be checked again. None if nothing of it is missing.
    pub(crate) fn next_check(&self, now: Time, tag: &Tag) -> Option<Time> {
        self.sources(tag)
            .map(|source| if source.due > now { source.due } else { now + RECHECK })
            .min()
    }

    pub(crate) fn link_down(&mut self, conn: Conn) {
        self.runs.remove(&conn);
    }

    fn sources(&self, tag: &Tag) -> impl Iterator<Item = &Source> {
        self.origins.get(tag).into_iter().flat_map(|gaps| &gaps.sources)
    }

    /// Lets `change` edit the record of which neighbours have which missing messages of an origin.
    /// Afterwards cuts the runs of numbers to the limit of each link, and removes what is empty.
    fn change(&mut self, tag: Tag, change: impl FnOnce(&mut Gaps)) {
        let Some(gaps) = self.origins.get_mut(&tag) else { return };
        // `self.runs` counts the runs of each link over all origins. Those of this origin are
        // subtracted here, and added again after the change.
        for source in &gaps.sources {
            self.runs.entry(source.conn).and_modify(|used| *used -= source.runs.len());
        }

        change(gaps);

        // A link without a count has ended.
        gaps.sources.retain_mut(|source| {
            let Some(used) = self.runs.get_mut(&source.conn) else { return false };
            source.runs.truncate(MAX_RUNS_OF_LINK.saturating_sub(*used));
            *used += source.runs.len();
            !source.runs.is_empty()
        });
        if gaps.sources.is_empty() {
            self.origins.remove(&tag);
        }
    }

    /// The lowest missing number of an origin that is announced or on its way.
    pub(crate) fn lowest_expected(
        &self,
        now: Time,
        flow: &Flow,
        tag: &Tag,
        seen: &RunSet,
    ) -> Option<u64> {
        let under_way = flow.downlink.under_way(now, tag, None);
        let runs = self.named(tag).flatten().chain(&under_way);
        let first_gaps = runs.filter_map(|(first, many)| seen.gaps(*first, *many).next());
        first_gaps.map(|(first, _)| first).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_neighbour_is_asked_soon_after_any_number_of_failures() {
        let (mut missing, tag, mut now) = (Missing::default(), [1; 8], Time::default());
        (1..10).for_each(|conn| assert!(missing.add(conn, tag, vec![(1, 1)], now)));
        for conn in 1..10 {
            missing.update(now, tag, &RunSet::default(), |_| true);
            assert_eq!(
                missing.take_requests(now, tag, Runs::new(), Duration::from_secs(1)),
                [(conn, vec![(1, 1)])]
            );
            now = now + MAX_ANSWER_TIME;
        }
    }

    #[test]
    fn runs_that_arrivals_split_stay_within_the_limit_of_their_link() {
        let (mut missing, mut seen, tag, now) =
            (Missing::default(), RunSet::default(), [1; 8], Time::default());
        for _ in 0..100 {
            assert!(missing.add(1, tag, vec![(1, 1_000)], now));
        }
        (1..500).for_each(|half| seen.insert(2 * half..2 * half + 1));
        missing.update(now, tag, &seen, |_| true);
        assert_eq!(missing.named(&tag).flatten().count(), MAX_RUNS_OF_LINK);
        assert!(
            !missing.add(1, tag, vec![(2_000, 1)], now)
                && missing.add(2, tag, vec![(2_000, 1)], now)
        );
    }
}
