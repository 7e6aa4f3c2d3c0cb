//! The votes of the seeds for one token, and the time up to which they make it valid.
//!
//! The peer requests the name from all seeds, again and again. A request counts once a quorum has
//! granted it, and a quorum has then granted a later one. A seed could otherwise lose its disk after
//! its vote, and adopt the votes of the others before they have voted for the same holder.
//!
//! The lease counts from the moment at which the request was sent. So it is over here before any seed
//! votes for another holder, as long as no clock runs 5 % faster than another one.

use std::sync::Arc;
use std::time::Duration;

use super::to_seeds::send_to_all;
use crate::proto::base::address::Addr;
use crate::proto::base::sorted::{SortedMap, SortedSet, sort};
use crate::proto::base::time::Time;
use crate::proto::machine::time_limits::ROUND_TRIPS;
use crate::proto::message::claims::{
    ClaimVote, FencingToken, LEASES, REPEAT, ToVoter, VoteRequest,
};
use crate::proto::peer::context::Context;

/// Share of the lease after which the holder gives a name up. The rest allows for clocks that do not
/// run equally fast.
const USED_SHARE: f64 = 0.95;
/// Number of renewals in one lease. The last renewal is unconfirmed, so an outage of the seeds may cost
/// two intervals of the lease.
const RENEWALS: u32 = 8;
/// Longest interval of renewals. A holder has to notice within a second that the seeds name another.
const MAX_INTERVAL: Duration = Duration::from_millis(625);
/// Delay of the first renewal, which shows the seeds that the candidate has won. A name that is held
/// for less time saves it.
const FIRST_RENEWAL: Duration = Duration::from_millis(20);
/// Least time that is added to a lease for the round trips before a grant.
const MIN_ALLOWANCE: Duration = Duration::from_millis(100);
/// Greatest time that is added to a lease in a local network. The distance to the seeds raises it.
const MAX_ALLOWANCE: Duration = Duration::from_secs(2);
/// Longest time that a grant waits to have covered. The longest lease leaves no room for more, and
/// later renewals cover the rest.
const MAX_COVERED: Duration = Duration::from_secs(540);

/// The time for which a claim has to be valid.
#[derive(Clone, Copy, Debug)]
pub(super) struct Need {
    /// The lease that the program has chosen.
    pub lease: Duration,
    /// The time to live of a grant or a renewal that is not answered yet. Zero if there is none.
    pub ttl: Duration,
    /// The rest of a time to live that was granted.
    pub rest: Duration,
}

/// The votes for one token.
#[derive(Debug)]
pub(super) struct Lease {
    pub token: FencingToken,
    /// Number of the seed list to which the votes belong.
    list: u64,
    /// The requests that a seed may still grant: when each was sent, and up to when it would count.
    requests: SortedMap<Time, Time>,
    last_sent: Time,
    /// For each seed, the latest request that it has granted and the time up to which its vote counts.
    granted: SortedMap<Addr, (Time, Time)>,
    /// The seeds whose last answer was a refusal.
    refused: SortedSet<Addr>,
    /// Time up to which a quorum has granted the name, and when the last of these votes arrived. A
    /// request that is sent after that confirms it.
    unconfirmed: Option<(Time, Time)>,
    valid_until: Time,
    /// Whether a quorum has ever confirmed the votes.
    was_valid: bool,
    /// Time that the last quorum took to answer. Before the first one it is the distance.
    round_trip: Duration,
    /// Time of the next request.
    next: Time,
    /// The longest lease that was requested.
    pub longest: Duration,
    /// Whether the votes are requested without a call from the line, and no quorum has granted them yet.
    pub is_try: bool,
    /// Whether a program has the name. Until then the seeds tell no rival that it is held.
    is_granted: bool,
}

/// The shortest round trip to a quorum. Zero on a local network.
fn distance(cx: &Context) -> Duration {
    cx.quorum_allowance() / ROUND_TRIPS
}

impl Lease {
    pub fn new(cx: &Context, token: FencingToken, is_try: bool) -> Self {
        Self {
            token,
            list: cx.config.network.told_number(),
            requests: SortedMap::new(),
            last_sent: Time::default(),
            granted: SortedMap::new(),
            refused: SortedSet::new(),
            unconfirmed: None,
            valid_until: Time::default(),
            was_valid: false,
            round_trip: distance(cx),
            next: cx.now(),
            longest: Duration::ZERO,
            is_try,
            is_granted: false,
        }
    }

    /// Time up to which no other claim gets the name.
    pub fn valid_until(&self) -> Time {
        self.valid_until
    }

    pub fn was_valid(&self) -> bool {
        self.was_valid
    }

    /// Whether the name was held and is not any more. Another peer may have held it meanwhile.
    pub fn has_lapsed(&self, now: Time) -> bool {
        self.was_valid && self.valid_until <= now
    }

    /// Whether most of the lease is left, and the whole time to live.
    pub fn covers(&self, now: Time, need: Need) -> bool {
        let left = self.valid_until.since(now);
        left > need.lease / 2 && left >= need.ttl.min(MAX_COVERED)
    }

    /// Numbers of the seeds that have granted the name, and of those that have refused it.
    pub fn counts(&self) -> (usize, usize) {
        (self.granted.len(), self.refused.len())
    }

    /// Whether the votes belong to another seed list than the one in force.
    pub fn is_outdated(&self, cx: &Context) -> bool {
        self.list != cx.config.network.told_number()
    }

    /// Makes the next request due now.
    pub fn hurry(&mut self, now: Time) {
        self.next = now;
    }

    /// Notes that the grant was reported.
    pub fn granted(&mut self, now: Time) {
        (self.is_granted, self.next) = (true, now + FIRST_RENEWAL);
    }

    /// Sends the next request if it is due, and returns the time of the one after it. `is_awaited` is
    /// whether a caller waits for the answer.
    pub fn request(
        &mut self,
        cx: &mut Context,
        name: &Arc<str>,
        need: Need,
        is_awaited: bool,
    ) -> Time {
        let now = cx.now();
        if self.is_outdated(cx) {
            // Votes under one seed list never count with the quorum of another.
            (self.requests, self.granted, self.refused, self.unconfirmed) = Default::default();
            (self.list, self.next) = (cx.config.network.told_number(), now);
        }
        if now < self.next {
            return self.next;
        }
        let lease = self.lease_for(cx, need);
        self.longest = self.longest.max(lease);
        // No two requests have the same time, because the answer names no other property.
        let sent = now.max(self.last_sent + Duration::from_micros(1));
        self.last_sent = sent;
        self.requests.retain(|_, until| now < *until);
        self.requests.insert(sent, now + lease.mul_f64(USED_SHARE));
        self.next = now + (lease / RENEWALS).min(if is_awaited { REPEAT } else { MAX_INTERVAL });
        let (name, token, holds) = (Arc::clone(name), self.token, self.is_granted);
        let request = VoteRequest { name, token, lease, sent, holds, waits: false };
        send_to_all(
            cx,
            &if self.is_try { ToVoter::Try(request) } else { ToVoter::Request(request) },
        );
        self.next
    }

    /// The lease to request, in whole milliseconds. Two round trips pass before it counts.
    fn lease_for(&self, cx: &Context, Need { lease, ttl, rest }: Need) -> Duration {
        let round_trip = self.round_trip;
        let allowance = (round_trip * 3).clamp(MIN_ALLOWANCE, MAX_ALLOWANCE + distance(cx) * 3);
        // Otherwise a renewal is confirmed within two of their intervals.
        let is_slow = round_trip * RENEWALS > lease;
        let lease = if is_slow { lease + allowance } else { lease };
        let covered = rest.max(if ttl.is_zero() { ttl } else { ttl + allowance });
        let lease = lease.max(covered.div_f64(USED_SHARE) + Duration::from_millis(1)).min(LEASES.1);
        Duration::from_millis(crate::proto::message::claims::millis(lease))
    }

    /// Counts a seed that does not grant the name.
    pub fn refuse(&mut self, seed: Addr) {
        self.granted.remove(&seed);
        self.refused.insert(seed);
    }

    /// Counts the answer of a seed to the request that was sent at `sent`. Returns whether a quorum
    /// has granted a further request with it.
    pub fn count(&mut self, cx: &Context, seed: Addr, sent: Time, vote: ClaimVote) -> bool {
        let now = cx.now();
        let Some(&until) = self.requests.get(&sent) else { return false };
        if self.is_outdated(cx) || self.has_lapsed(now) || vote == ClaimVote::Unready {
            return false;
        }
        if vote != ClaimVote::Granted {
            self.refuse(seed);
            return false;
        }
        self.refused.remove(&seed);
        let latest = self.granted.entry(seed).or_default();
        *latest = (latest.0.max(sent), latest.1.max(until));
        let of_quorum = |of: fn(&(Time, Time)) -> Time| {
            let mut times: Vec<Time> = self.granted.values().map(of).collect();
            sort(&mut times);
            times.into_iter().nth_back(cx.quorum().saturating_sub(1))
        };
        let (Some(sent), Some(until)) =
            (of_quorum(|(sent, _)| *sent), of_quorum(|(_, until)| *until))
        else {
            return false;
        };
        self.is_try = false;
        if let Some((confirmed, complete)) = self.unconfirmed {
            if sent < complete {
                return false;
            }
            self.valid_until = self.valid_until.max(confirmed);
            self.was_valid |= now < self.valid_until;
        }
        self.requests.retain(|at, _| *at >= sent);
        (self.unconfirmed, self.round_trip) = (Some((until, now)), now.since(sent));
        true
    }
}
