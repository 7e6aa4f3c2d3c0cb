//! The near link: a link to an older member that is much nearer than all other older neighbours. It makes
//! the peers of a region one branch of the tree (docs/design/distance.md).
//!
//! A peer whose older neighbours are all distant probes older members. The time limit of these probes is so
//! short that only a much nearer member answers.
//!
//! A busy processor looks like distance, and the probes would make it busier. So a peer searches only once it is
//! synced, and only after a pause in which its own timers were on time and its links were measured again. Nor does
//! it search while its own recent delays explain the round trips.

use std::ops::Range;
use std::time::Duration;

use rand::RngExt;

use super::neighbours::{Neighbour, is_far};
use crate::proto::base::address::Addr;
use crate::proto::base::round_trip::LOCAL;
use crate::proto::base::time::{Backoff, Time};
use crate::proto::message::Purpose;
use crate::proto::peer::connections::Dial;
use crate::proto::peer::context::{Context, seniority};

/// Shortest time limit of a probe. Even a local member needs that on a busy machine.
const MIN_PROBE_TIME: Duration = Duration::from_millis(5);
/// Number of members that are probed at the same time.
const AT_ONCE: usize = 4;
/// Number of candidates of each kind in one search.
const OF_EACH_KIND: usize = 8;
/// Number of addresses on each side of this peer's own that count as similar. It bounds the cost of a search where
/// addresses are given out in order, so that no higher one is older.
const SIMILAR: usize = 1_024;
/// Initial and maximum pause between two searches. The oldest member of a region never finds one.
const PAUSE: Backoff =
    Backoff { first: Duration::from_secs(1), longest: Duration::from_secs(3_600) };
/// The pause after the start, and while the machine is busy, in ping intervals.
const CALM: Range<f64> = 1.0..2.0;
/// Time without a need for a search after which the pause is the initial one again.
const FORGOTTEN: Duration = Duration::from_secs(60);

/// The search for a near member.
#[derive(Debug, Default)]
pub(super) struct NearSearch {
    /// The members that the present search has still to probe, the next one last.
    candidates: Vec<Addr>,
    probes: usize,
    /// The member that has answered, while the link to it is being opened.
    found: Option<Addr>,
    searches: u32,
    next_search: Time,
}

/// The older neighbours that can be the parent.
fn older_neighbours(cx: &Context) -> impl Iterator<Item = (&Addr, &Neighbour)> {
    let mine = seniority(&cx.members, &cx.me());
    cx.neighbours
        .iter()
        .filter(move |(peer, link)| !link.is_hanging && seniority(&cx.members, peer) < mine)
}

/// A near link that is no longer needed, because another older neighbour is about as near.
pub(super) fn needless_link(cx: &Context) -> Option<Addr> {
    let mut links = cx.neighbours.iter().filter(|(_, neighbour)| neighbour.is_near_link);
    let (peer, _) = links.find(|(peer, link)| {
        let mut others = older_neighbours(cx).filter(|(other, _)| other != peer);
        others.any(|(_, other)| {
            other
                .round_trip()
                .zip(link.round_trip())
                .is_some_and(|(other, own)| !is_far(other, own))
        })
    })?;
    Some(*peer)
}

/// The time in which a much nearer member answers a probe, which takes two round trips. None if an older
/// neighbour is local, or not measured yet.
fn probe_time(cx: &Context) -> Option<Duration> {
    // Most peers have only local neighbours, and need not look up their ages.
    cx.neighbours.values().find(|neighbour| neighbour.round_trip() >= Some(LOCAL))?;
    let nearest = older_neighbours(cx).map(|(_, neighbour)| neighbour.round_trip()).min()??;
    nearest.checked_sub(LOCAL).filter(|time| *time >= MIN_PROBE_TIME)
}

/// Older members that may be near, the most promising one last. The oldest keep the tree shallow. Those
/// that joined just before this peer, and those with similar addresses, are often in its region.
fn candidates(cx: &mut Context) -> Vec<Addr> {
    let mine = seniority(&cx.members, &cx.me());
    let ranking = cx.members.ranking();
    let Some(rank) = ranking.rank(&mine).filter(|rank| *rank > 0) else { return Vec::new() };
    let Some(own) = ranking.index(rank) else { return Vec::new() };
    let older = |index| {
        let (peer, _) = cx.members.nth(index)?;
        (seniority(&cx.members, peer) < mine).then_some(*peer)
    };
    let mut below = (0..own).rev().take(SIMILAR).filter_map(older);
    let mut above = (own..cx.members.len()).take(SIMILAR).filter_map(older);
    let mut all = Vec::new();
    for place in 0..OF_EACH_KIND.min(rank) {
        let similar = if place % 2 == 0 { below.next() } else { above.next() };
        let ranks = [place, rank - 1 - place, cx.rng.random_range(0..rank)];
        let ranked = ranks.into_iter().filter_map(|rank| Some(ranking.get(rank)?.1));
        for peer in ranked.chain(similar) {
            if !all.contains(&peer) {
                all.push(peer);
            }
        }
    }
    all.reverse();
    all
}

impl NearSearch {
    /// Lets no search begin for a random pause.
    pub fn postpone(&mut self, cx: &mut Context) {
        let pause = cx.config.detection.ping_interval.mul_f64(cx.rng.random_range(CALM));
        self.next_search = self.next_search.max(cx.now() + pause);
    }

    /// Begins a search if one is due.
    pub fn begin(&mut self, cx: &mut Context) {
        if self.next_search(cx).is_some_and(|at| at <= cx.now()) {
            if probe_time(cx).is_some_and(|time| cx.own_delay.explains(cx.now(), time)) {
                return self.postpone(cx);
            }
            if cx.now().since(self.next_search) > FORGOTTEN {
                self.searches = 0;
            }
            self.candidates = candidates(cx);
            self.next_search = cx.now() + cx.jitter(PAUSE.after(self.searches));
            self.searches = self.searches.saturating_add(1);
        }
    }

    fn is_idle(&self) -> bool {
        self.candidates.is_empty() && self.probes == 0 && self.found.is_none()
    }

    /// Takes the candidates that are due for a probe.
    pub fn take_candidates(&mut self) -> Vec<Addr> {
        let count = if self.probes == 0 { AT_ONCE } else { 0 };
        self.candidates.split_off(self.candidates.len().saturating_sub(count))
    }

    pub fn probe(&mut self, cx: &mut Context, peer: Addr) {
        if let Some(within) = probe_time(cx) {
            cx.dial_within(peer, Purpose::Probe, Dial::Near(peer), within);
            self.probes += 1;
        }
    }

    /// Handles the end of a probe. `answered` is its member, if that has answered and may be linked.
    pub fn probe_ended(&mut self, cx: &mut Context, answered: Option<Addr>) {
        self.probes = self.probes.saturating_sub(1);
        if let Some(peer) = answered
            && self.found.is_none()
            && probe_time(cx).is_some()
        {
            self.candidates.clear();
            self.found = Some(peer);
            cx.dial(peer, Purpose::Link, Dial::Link(peer));
        }
    }

    /// Handles the end of the dial of a link. Returns whether that was the near link.
    pub fn dial_ended(&mut self, peer: Addr) -> bool {
        self.found.take_if(|found| *found == peer).is_some()
    }

    /// The time of the next search, if one is needed.
    pub fn next_search(&self, cx: &Context) -> Option<Time> {
        (!cx.is_starting && self.is_idle() && probe_time(cx).is_some()).then_some(self.next_search)
    }
}
