//! The votes of the seeds for one token, and the time up to which they make it valid.
//!
//! The peer requests the name from all seeds, again and again. A request counts once a quorum has
//! granted it, and a quorum has then granted a later one. A seed could otherwise lose its disk
//! after its vote, and adopt the votes of the others before they have voted for the same holder.
//!
//! The lease counts from the moment at which the request was sent. So it is over here before any
//! seed votes for another holder, as long as no clock runs 5 % faster than another one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::to_seeds::send_to_all;
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::machine::time_limits::ROUND_TRIPS;
use crate::proto::message::claims::{
    ClaimVote, FencingToken, LONGEST_LEASE, REPEAT, ToVoter, VoteRequest,
};
use crate::proto::peer::context::Context;

/// Share of the lease after which the holder gives a name up. The rest allows for clocks that do
/// not run equally fast.
const USED_SHARE: f64 = 0.95;
/// Number of renewals in one lease. The last renewal is unconfirmed, so an outage of the seeds may
/// cost two intervals of the lease.
const RENEWALS: u32 = 8;
/// Longest interval of renewals. A holder has to notice within a second that the seeds name
/// another.
const MAX_INTERVAL: Duration = Duration::from_millis(625);
/// Delay of the first renewal, which shows the seeds that the candidate has won. A name that is
/// held for less time saves it.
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

/// The latest request that one seed has granted.
#[derive(Debug, Default)]
struct SeedVote {
    /// When that request was sent.
    sent: Time,
    /// The time up to which the seed's vote counts.
    until: Time,
}

/// The votes of a quorum that no later request has confirmed yet.
#[derive(Clone, Copy, Debug)]
struct UnconfirmedVotes {
    /// The time up to which they grant the name.
    until: Time,
    /// When the last of them has arrived. A request that is sent after that confirms them.
    completed: Time,
}

/// The votes for one token.
#[derive(Debug)]
pub(super) struct Lease {
    pub token: FencingToken,
    /// Number of the seed list to which the votes belong.
    list: u64,
    /// The requests that a seed may still grant: when each was sent, and up to when it would count.
    requests: BTreeMap<Time, Time>,
    last_sent: Time,
    granted: BTreeMap<Addr, SeedVote>,
    /// The seeds whose last answer was a refusal.
    refused: BTreeSet<Addr>,
    unconfirmed: Option<UnconfirmedVotes>,
    valid_until: Time,
    /// Whether a quorum has ever confirmed the votes.
    was_valid: bool,
    /// Time that the last quorum took to answer. Before the first one it is the distance.
    round_trip: Duration,
    /// Time of the next request.
    next: Time,
    /// The longest lease that was requested.
    pub longest: Duration,
    /// Whether the votes are requested without a call from the line, and no quorum has granted them
    /// yet.
    pub is_try: bool,
    /// Whether a program has the name. Until then the seeds report to no rival that it is held.
    is_granted: bool,
}

/// The shortest round trip to a quorum. Zero on a local network.
fn distance(cx: &Context) -> Duration {
    cx.quorum_allowance() / ROUND_TRIPS
}

impl Lease {
    pub(crate) fn new(cx: &Context, token: FencingToken, is_try: bool) -> Self {
        Self {
            token,
            list: cx.config.network.told_number(),
            requests: BTreeMap::new(),
            last_sent: Time::default(),
            granted: BTreeMap::new(),
            refused: BTreeSet::new(),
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
    pub(crate) fn valid_until(&self) -> Time {
        self.valid_until
    }

    pub(crate) fn was_valid(&self) -> bool {
        self.was_valid
    }

    /// Whether the name was held and is not any more. Another peer may have held it meanwhile.
    pub(crate) fn has_lapsed(&self, now: Time) -> bool {
        self.was_valid && self.valid_until <= now
    }

    /// Whether most of the lease is left, and the whole time to live.
    pub(crate) fn covers(&self, now: Time, need: Need) -> bool {
        let left = self.valid_until.since(now);
        left > need.lease / 2 && left >= need.ttl.min(MAX_COVERED)
    }

    /// Number of the seeds that have granted the name.
    pub(crate) fn granted_count(&self) -> usize {
        self.granted.len()
    }

    /// Number of the seeds that have refused the name.
    pub(crate) fn refused_count(&self) -> usize {
        self.refused.len()
    }

    /// Whether the votes belong to another seed list than the one in force.
    pub(crate) fn is_outdated(&self, cx: &Context) -> bool {
        self.list != cx.config.network.told_number()
    }

    /// Makes the next request due now.
    pub(crate) fn hurry(&mut self, now: Time) {
        self.next = now;
    }

    /// Notes that the grant was reported.
    pub(crate) fn granted(&mut self, now: Time) {
        self.is_granted = true;
        self.next = now + FIRST_RENEWAL;
    }

    /// Requests or renews the votes of all seeds if that is due, and returns the time of the next
    /// request. `need` is the time for which they have to be valid. `is_awaited` is whether a
    /// caller waits for the answer, which shortens the interval.
    pub(crate) fn request(
        &mut self,
        cx: &mut Context,
        name: &Arc<str>,
        need: Need,
        is_awaited: bool,
    ) -> Time {
        let now = cx.now();
        if self.is_outdated(cx) {
            self.restart_under_new_list(cx);
        }
        if now < self.next {
            return self.next;
        }

        let lease = self.lease_for(cx, need);
        self.longest = self.longest.max(lease);

        // No two requests have the same time, because an answer names its request only by that.
        let sent = now.max(self.last_sent + Duration::from_micros(1));
        self.last_sent = sent;

        // Note up to when votes for this request will count. That is a little less than the lease,
        // so that it ends here before it does at any seed, even if the clocks drift.
        self.requests.retain(|_, until| now < *until);
        self.requests.insert(sent, now + lease.mul_f64(USED_SHARE));

        let request = VoteRequest {
            name: Arc::clone(name),
            token: self.token,
            lease,
            sent,
            holds: self.is_granted,
            waits: false,
        };
        // A seed grants a `Try` only if the name is free and no other peer waits for it.
        let message = if self.is_try { ToVoter::Try(request) } else { ToVoter::Request(request) };
        send_to_all(cx, &message);

        let longest_interval = if is_awaited { REPEAT } else { MAX_INTERVAL };
        self.next = now + (lease / RENEWALS).min(longest_interval);
        self.next
    }

    /// Drops all votes and makes a request due. Votes under one seed list never count with the
    /// quorum of another.
    fn restart_under_new_list(&mut self, cx: &Context) {
        self.requests = BTreeMap::new();
        self.granted = BTreeMap::new();
        self.refused = BTreeSet::new();
        self.unconfirmed = None;
        self.list = cx.config.network.told_number();
        self.next = cx.now();
    }

    /// The lease to request from the seeds, in whole milliseconds.
    fn lease_for(&self, cx: &Context, Need { lease, ttl, rest }: Need) -> Duration {
        // Two round trips pass before a request counts, and they use up a part of its lease.
        let allowance =
            (self.round_trip * 3).clamp(MIN_ALLOWANCE, MAX_ALLOWANCE + distance(cx) * 3);

        // The program's lease needs that allowance only if the seeds are slow. Otherwise a renewal
        // is confirmed within two intervals of renewals.
        let is_slow = self.round_trip * RENEWALS > lease;
        let for_program = if is_slow { lease + allowance } else { lease };

        // A time to live has to fit into the share of the lease that the holder uses.
        let new_ttl = if ttl.is_zero() { ttl } else { ttl + allowance };
        let for_ttl = rest.max(new_ttl).div_f64(USED_SHARE) + Duration::from_millis(1);

        let lease = for_program.max(for_ttl).min(LONGEST_LEASE);
        Duration::from_millis(crate::proto::message::claims::millis(lease))
    }

    /// Counts a seed that does not grant the name.
    pub(crate) fn refuse(&mut self, seed: Addr) {
        self.granted.remove(&seed);
        self.refused.insert(seed);
    }

    /// Counts the answer of a seed to the request that was sent at `sent`. Returns whether this
    /// answer completes a new round of votes from a quorum.
    ///
    /// A round makes the lease valid only once a later round has confirmed it. A seed that loses
    /// its disk copies the votes of the others. If it did so before those had voted too, its own
    /// vote would be gone, and it could vote for a second holder.
    pub(crate) fn count(&mut self, cx: &Context, seed: Addr, sent: Time, vote: ClaimVote) -> bool {
        let now = cx.now();
        let Some(&until) = self.requests.get(&sent) else { return false };

        // Votes under an earlier seed list do not count. A lease that has lapsed stays so, because
        // another peer may have held the name meanwhile. An `Unready` seed may not vote yet, so its
        // answer is neither a grant nor a refusal.
        if self.is_outdated(cx) || self.has_lapsed(now) || vote == ClaimVote::Unready {
            return false;
        }
        if vote != ClaimVote::Granted {
            self.refuse(seed);
            return false;
        }

        self.refused.remove(&seed);
        let latest = self.granted.entry(seed).or_default();
        latest.sent = latest.sent.max(sent);
        latest.until = latest.until.max(until);

        let Some(quorum_sent) = self.reached_by_quorum(cx, |vote| vote.sent) else { return false };
        let Some(quorum_until) = self.reached_by_quorum(cx, |vote| vote.until) else {
            return false;
        };

        // A try (see `Attempt`) is granted only if no other peer waits. A quorum has voted for this
        // token now, so further requests are ordinary ones.
        self.is_try = false;

        // These votes confirm the earlier ones, if they were requested after those had all arrived.
        if let Some(earlier) = self.unconfirmed {
            if quorum_sent < earlier.completed {
                return false;
            }
            self.valid_until = self.valid_until.max(earlier.until);
            self.was_valid |= now < self.valid_until;
        }

        // They now wait for their own confirmation.
        self.requests.retain(|sent, _| *sent >= quorum_sent);
        self.unconfirmed = Some(UnconfirmedVotes { until: quorum_until, completed: now });
        self.round_trip = now.since(quorum_sent);
        true
    }

    /// The latest time that the votes of a quorum all reach. None if too few seeds have voted.
    fn reached_by_quorum(&self, cx: &Context, time_of: fn(&SeedVote) -> Time) -> Option<Time> {
        let mut times: Vec<Time> = self.granted.values().map(time_of).collect();
        times.sort();
        times.into_iter().nth_back(cx.quorum().saturating_sub(1))
    }
}
