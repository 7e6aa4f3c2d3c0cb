//! The [near link](NearSearch), which makes the peers of a region one branch of the tree
//! (docs/design/distance.md).
//!
//! A peer whose older neighbours are all distant probes older members. The time limit of these
//! probes is so short that only a much nearer member answers.
//!
//! A busy processor looks like distance, and the probes would make it busier. So a peer searches
//! only once it is synced, and only after a pause in which its own timers were on time and its
//! links were measured again. Nor does it search while its own recent delays explain the round
//! trips.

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
/// Number of addresses on each side of this peer's own that count as similar. It bounds the cost of
/// a search where addresses are given out in order, so that no higher one is older.
const SIMILAR: usize = 1_024;
/// Initial and maximum pause between two searches. The oldest member of a region never finds one.
const PAUSE: Backoff =
    Backoff { first: Duration::from_secs(1), longest: Duration::from_secs(3_600) };
/// The pause after the start, and while the machine is busy, in ping intervals.
const CALM: Range<f64> = 1.0..2.0;
/// Time without a need for a search after which the pause is the initial one again.
const PAUSE_RESET_AFTER: Duration = Duration::from_secs(60);

/// The search for a near member. The *near link* is one further link, to an older member that is
/// much nearer than all other older neighbours.
#[derive(Debug, Default)]
pub(super) struct NearSearch {
    /// The members that the present search has still to probe, the next one last.
    candidates: Vec<Addr>,
    /// Number of probes that are under way.
    probes: usize,
    /// The member that has answered, while the link to it is being opened.
    found: Option<Addr>,
    /// Number of recent searches. The pause between two searches grows with it.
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
    let mut near_links = cx.neighbours.iter().filter(|(_, neighbour)| neighbour.is_near_link);
    let (peer, _) = near_links.find(|(peer, link)| has_equally_near(cx, peer, link))?;
    Some(*peer)
}

/// Whether an older neighbour other than `peer` is about as near as that one.
fn has_equally_near(cx: &Context, peer: &Addr, link: &Neighbour) -> bool {
    let Some(near) = link.round_trip() else { return false };
    let others = older_neighbours(cx).filter(|(other, _)| *other != peer);
    others.filter_map(|(_, other)| other.round_trip()).any(|round_trip| !is_far(round_trip, near))
}

/// The time in which a much nearer member answers a probe, which takes two round trips, or three
/// with a key. None if an older neighbour is local, or not measured yet.
fn probe_time(cx: &Context) -> Option<Duration> {
    // Most peers have only local neighbours, and need not look up their ages.
    let has_distant = cx.neighbours.values().any(|neighbour| neighbour.round_trip() >= Some(LOCAL));
    if !has_distant {
        return None;
    }

    // A missing measurement is `None`, which is less than any round trip.
    let nearest =
        older_neighbours(cx).map(|(_, neighbour)| neighbour.round_trip()).min().flatten()?;
    nearest.checked_sub(LOCAL).filter(|time| *time >= MIN_PROBE_TIME)
}

/// The older members to probe in a search for a neighbour with a short round trip, the most
/// promising one last.
///
/// There are four kinds. A link to one of the oldest members keeps the gossip tree shallow. Those
/// that joined just before this peer, and those with similar addresses, are often in its region.
/// The rest are drawn at random.
fn candidates(cx: &mut Context) -> Vec<Addr> {
    // Ranks count in the order of joining, and indices in the order of addresses. The oldest member
    // has rank 0, and no candidates.
    let mine = seniority(&cx.members, &cx.me());
    let ranking = cx.members.ranking();
    let Some(own_rank) = ranking.rank(&mine).filter(|rank| *rank > 0) else { return Vec::new() };
    let Some(own_index) = ranking.index(own_rank) else { return Vec::new() };

    // The older members on each side of this peer's address, the most similar one first.
    let older_at = |index| {
        let (peer, _) = cx.members.nth(index)?;
        (seniority(&cx.members, peer) < mine).then_some(*peer)
    };
    let mut below = (0..own_index).rev().take(SIMILAR).filter_map(older_at);
    let mut above = (own_index..cx.members.len()).take(SIMILAR).filter_map(older_at);

    // Each round adds the next member of each kind.
    let mut chosen = Vec::new();
    for round in 0..OF_EACH_KIND.min(own_rank) {
        let oldest = round;
        let just_before = own_rank - 1 - round;
        let random = cx.rng.random_range(0..own_rank);
        let by_rank =
            [oldest, just_before, random].into_iter().filter_map(|rank| ranking.get(rank));
        let similar = if round % 2 == 0 { below.next() } else { above.next() };

        for peer in by_rank.map(|member| member.peer).chain(similar) {
            if !chosen.contains(&peer) {
                chosen.push(peer);
            }
        }
    }

    chosen.reverse();
    chosen
}

impl NearSearch {
    /// Lets no search begin for a random pause.
    pub(crate) fn postpone(&mut self, cx: &mut Context) {
        let pause = cx.config.detection.ping_interval.mul_f64(cx.rng.random_range(CALM));
        self.next_search = self.next_search.max(cx.now() + pause);
    }

    /// Begins a search for an older member with a short round trip, if one is due: chooses the
    /// candidates to probe, and plans the next search.
    pub(crate) fn begin(&mut self, cx: &mut Context) {
        let is_due = self.next_search(cx).is_some_and(|at| at <= cx.now());
        if !is_due {
            return;
        }

        // The long round trips may only come from this peer's busy processor, and the probes would
        // make it busier.
        if probe_time(cx).is_some_and(|time| cx.own_delay.explains(cx.now(), time)) {
            self.postpone(cx);
            return;
        }

        self.candidates = candidates(cx);

        // The pause grows with each search, and is short again after a long time without a need for
        // one.
        if cx.now().since(self.next_search) > PAUSE_RESET_AFTER {
            self.searches = 0;
        }
        self.next_search = cx.now() + cx.jitter(PAUSE.after(self.searches));
        self.searches = self.searches.saturating_add(1);
    }

    fn is_idle(&self) -> bool {
        self.candidates.is_empty() && self.probes == 0 && self.found.is_none()
    }

    /// Takes the next batch of candidates, the most promising one last. It is empty while a probe
    /// is under way.
    pub(crate) fn take_candidates(&mut self) -> Vec<Addr> {
        let count = if self.probes == 0 { AT_ONCE } else { 0 };
        self.candidates.split_off(self.candidates.len().saturating_sub(count))
    }

    /// Probes a candidate, with a time limit that only a much nearer member meets.
    pub(crate) fn probe(&mut self, cx: &mut Context, peer: Addr) {
        if let Some(within) = probe_time(cx) {
            cx.dial_within(peer, Purpose::Probe, Dial::Near(peer), within);
            self.probes += 1;
        }
    }

    /// Handles the end of a probe. `answered` is its member, if that has answered and may be
    /// linked.
    pub(crate) fn probe_ended(&mut self, cx: &mut Context, answered: Option<Addr>) {
        self.probes = self.probes.saturating_sub(1);

        // The first member that answers ends the search, if a near link is still needed.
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
    pub(crate) fn dial_ended(&mut self, peer: Addr) -> bool {
        self.found.take_if(|found| *found == peer).is_some()
    }

    /// The time of the next search, if one is needed.
    pub(crate) fn next_search(&self, cx: &Context) -> Option<Time> {
        let is_needed = !cx.is_starting && self.is_idle() && probe_time(cx).is_some();
        is_needed.then_some(self.next_search)
    }
}
