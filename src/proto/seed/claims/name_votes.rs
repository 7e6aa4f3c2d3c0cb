//! The votes that bind a seed for one name, and their form on disk.

use std::sync::Arc;
use std::time::Duration;

use crate::proto::base::address::Addr;
use crate::proto::base::planted::{ClaimFlaw, Flaw};
use crate::proto::base::time::Time;
use crate::proto::machine::claims::StoredClaim;
use crate::proto::machine::{Conn, Remote};
use crate::proto::message::claims::{
    ClaimVote, FencingToken, LEASES, NamedClaim, ReportedVote, TableRow, VoteRequest, millis,
};
use crate::proto::message::last_holders::{LastHolders, Release};

/// Silence after which a candidate counts as a holder that has crashed. It covers three repetitions of its request.
const CANDIDATE_SILENCE: Duration = Duration::from_millis(700);

/// A vote for one holder of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Vote {
    holder: Addr,
    token: u64,
    /// The lease on disk, which begins anew after a restart. No renewal is granted for longer.
    lease: Duration,
    /// Time at which the vote ends, unless the holder renews it.
    expires: Time,
    /// The part of `lease` that is known to be on disk. Before the first write it is zero.
    written: Duration,
    /// Whether the peer has renewed the vote as the holder.
    is_renewed: bool,
    /// The connection of the last request. Another one may be of another process at that address.
    conn: Option<Conn>,
    /// The time of that request.
    requested: Time,
}

impl Vote {
    fn new(holder: Addr, token: u64, lease: Duration, expires: Time) -> Self {
        Self {
            holder,
            token,
            lease,
            expires,
            written: lease,
            is_renewed: false,
            conn: None,
            requested: Time::default(),
        }
    }

    fn is_for(&self, holder: Addr, token: u64) -> bool {
        (self.holder, self.token) == (holder, token)
    }
}

/// The outcome of a request for a vote.
pub(super) enum Decision {
    Answer(ClaimVote),
    /// The vote is granted once it is on disk.
    Write,
}

/// The votes for one name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct NameVotes {
    /// The greatest token of any known vote.
    pub last: u64,
    /// All claims up to this token are over: its holder has released it, or a greater one was held.
    /// This ends the vote of a seed that has missed a release.
    pub ended: u64,
    own: Option<Vote>,
    /// Votes of other seeds that this seed took over when it was new, or when the seed list changed.
    /// While they last, it votes for nobody else.
    adopted: Vec<Vote>,
    pub last_holders: LastHolders,
    /// Whether `last_holders` has changed since it was last written.
    pub has_news: bool,
}

impl NameVotes {
    /// The votes of a name whose earlier votes were forgotten.
    pub fn after(last_holders: LastHolders) -> Self {
        Self { last_holders, ..Self::default() }
    }

    /// Restores the votes. `restart` has to follow.
    pub fn recover(StoredClaim { token, holder, lease, others, .. }: StoredClaim) -> Self {
        let vote = |(holder, token, lease)| {
            Vote::new(holder, token, Duration::from_millis(lease), Time::default())
        };
        let adopted: Vec<Vote> = others.into_iter().map(vote).collect();
        Self {
            last: adopted.iter().map(|vote| vote.token).fold(token, u64::max),
            ended: if holder.is_none() { lease.min(token) } else { 0 },
            own: holder.map(|holder| vote((holder, token, lease))),
            adopted,
            ..Self::default()
        }
    }

    pub fn to_stored(&self, name: &Arc<str>) -> StoredClaim {
        let stored = |vote: &Vote| (vote.holder, vote.token, millis(vote.lease));
        StoredClaim {
            name: Arc::clone(name),
            token: self.own.map_or(self.last, |own| own.token),
            holder: self.own.map(|own| own.holder),
            lease: self.own.map_or(self.ended, |own| millis(own.lease)),
            others: self.adopted.iter().map(stored).collect(),
        }
    }

    /// Begins all leases anew, because the time since the last renewal is unknown.
    pub fn restart(&mut self, now: Time) {
        for vote in self.own.iter_mut().chain(&mut self.adopted) {
            vote.expires = now + vote.lease;
        }
    }

    fn votes(&self) -> impl Iterator<Item = &Vote> {
        self.own.iter().chain(&self.adopted)
    }

    /// The peer and the token of a vote that binds this seed. None if the name is free.
    pub fn voted(&self) -> Option<(Addr, u64)> {
        self.votes().next().map(|vote| (vote.holder, vote.token))
    }

    /// Whether this seed's vote is for a peer that runs, and has not given the name to a program yet.
    pub fn has_candidate(&self, now: Time) -> bool {
        self.own.is_some_and(|own| {
            !own.is_renewed && own.conn.is_some() && now.since(own.requested) < CANDIDATE_SILENCE
        })
    }

    pub fn next_expiry(&self) -> Option<Time> {
        self.votes().map(|vote| vote.expires).min()
    }

    /// Drops the votes that have expired or ended. Returns whether there were any.
    pub fn drop_over(&mut self, now: Time) -> bool {
        let ended = self.ended;
        let is_over = |vote: &Vote| vote.expires <= now || vote.token <= ended;
        for vote in self.own.iter().chain(&self.adopted).filter(|vote| is_over(vote)) {
            if vote.token > ended {
                self.last_holders.add_lost(vote.holder, vote.token);
            } else {
                self.last_holders.unknown = self.last_holders.unknown.max(vote.token);
            }
            self.has_news = true;
        }
        self.drop_votes(is_over)
    }

    fn drop_votes(&mut self, is_dropped: impl Fn(&Vote) -> bool) -> bool {
        let before = self.votes().count();
        self.own.take_if(|own| is_dropped(own));
        self.adopted.retain(|vote| !is_dropped(vote));
        self.votes().count() < before
    }

    /// Ends a peer's claim. `release` is None if it only withdraws a request.
    pub fn release(&mut self, peer: Addr, token: u64, release: Option<Release>) {
        let held = release.is_some();
        let is_holder = self.votes().any(|vote| vote.holder == peer && vote.token <= token);
        // After the vote has expired, a renewal may still be on its way over an older connection.
        let has_expired = self.voted().is_none() && token <= self.last;
        if held && (is_holder || has_expired) {
            (self.ended, self.last) = (self.ended.max(token), self.last.max(token));
        }
        if let Some(release) = release
            && self.last_holders.is_news(&release)
            && token <= self.last
        {
            self.last_holders.set_release(release);
            self.has_news = true;
        }
        // A holder never withdraws. So that would be another process at its address.
        let ended = self.ended;
        self.drop_votes(|vote| vote.token <= ended || vote.is_for(peer, token) && !vote.is_renewed);
    }

    /// Votes on a request. `token_bound` bounds the tokens of names that this seed does not remember.
    pub fn vote(
        &mut self,
        now: Time,
        Remote { conn, addr: peer }: Remote,
        &VoteRequest { token: FencingToken(token), lease, holds, .. }: &VoteRequest,
        token_bound: u64,
        flaws: (Flaw, ClaimFlaw),
    ) -> Decision {
        // Only one process was ever granted a token. But two candidates at one address may choose
        // the same one, so a candidate is known by its connection.
        let is_callers = |vote: &Vote| {
            vote.holder == peer
                && (holds && vote.token == token
                    || vote.conn == Some(conn)
                    || flaws.1 == ClaimFlaw::TrustsAddress)
        };
        let is_known_holder = holds && self.votes().any(|vote| vote.is_for(peer, token));
        if is_known_holder {
            self.ended = self.ended.max(token.saturating_sub(1));
        }
        if let Some(own) = self.own.as_mut().filter(|own| own.token == token && is_callers(own)) {
            own.expires = own.expires.max(now + lease);
            (own.conn, own.requested, own.is_renewed) = (Some(conn), now, own.is_renewed || holds);
            if lease > own.lease {
                own.lease = whole_seconds(lease);
            }
            return match lease <= own.written {
                true => Decision::Answer(ClaimVote::Granted),
                false => Decision::Write,
            };
        }
        // A peer has one claim of a name at a time, so its later one replaces an earlier one. An
        // adopted vote for a candidate that has lost does not keep the holder from this vote.
        let is_rival = |vote: &&Vote| !is_callers(vote) && flaws.0 != Flaw::TwoHolders;
        let adopted = if is_known_holder { &[] } else { self.adopted.as_slice() };
        if let Some(rival) = self.own.iter().chain(adopted).find(is_rival) {
            return Decision::Answer(ClaimVote::Held { by: rival.holder, token: rival.token });
        }
        // This seed may have voted for a rival with a greater token, which then got no quorum. The
        // holder needs this vote all the same, in case another seed fails.
        let is_renewal = holds && self.own.is_none_or(|own| own.token <= token);
        let least = self.least(token_bound);
        if token <= self.ended || token < least && !is_renewal {
            return Decision::Answer(ClaimVote::Low(least));
        }
        debug_assert!(
            holds || token >= self.last,
            "a new claim has a lower token than an earlier one"
        );
        self.last = self.last.max(token);
        // The release of the caller's earlier claim has not arrived.
        if let Some(earlier) = self.own {
            self.last_holders.unknown = self.last_holders.unknown.max(earlier.token);
            self.has_news = true;
        }
        let vote = Vote::new(peer, token, lease, now + lease);
        self.own = Some(Vote {
            written: Duration::ZERO,
            is_renewed: holds,
            conn: Some(conn),
            requested: now,
            ..vote
        });
        Decision::Write
    }

    /// The least token of a new claim.
    pub fn least(&self, token_bound: u64) -> u64 {
        self.last.max(self.ended).max(token_bound).saturating_add(1)
    }

    /// Notes that this seed's vote is on disk.
    pub fn written(&mut self, stored: &StoredClaim) {
        let is_stored =
            |own: &&mut Vote| (Some(own.holder), own.token) == (stored.holder, stored.token);
        if let Some(own) = self.own.as_mut().filter(is_stored) {
            own.written = own.written.max(Duration::from_millis(stored.lease));
        }
    }

    /// Takes over the vote of another seed. Returns whether it has to be written.
    pub fn adopt(&mut self, now: Time, claim: (Addr, u64), expires: Time) -> bool {
        let (holder, token) = claim;
        if expires <= now || token <= self.ended {
            return false;
        }
        self.last = self.last.max(token);
        let lease = whole_seconds(expires.since(now));
        match self.adopted.iter_mut().find(|vote| vote.is_for(holder, token)) {
            // Some seeds may have missed the last renewal.
            Some(vote) => {
                let is_longer = lease > vote.lease;
                (vote.expires, vote.lease) = (vote.expires.max(expires), vote.lease.max(lease));
                is_longer
            }
            None => {
                self.adopted.push(Vote::new(holder, token, lease, expires));
                true
            }
        }
    }

    /// This seed's own vote, if it is on disk.
    pub fn reported(&self, now: Time, name: &Arc<str>) -> Option<ReportedVote> {
        let own = self.own.filter(|own| !own.written.is_zero())?;
        let (name, lease) = (Arc::clone(name), millis(own.expires.since(now)));
        let claim = NamedClaim { name, token: own.token, holder: Some(own.holder), lease };
        Some(ReportedVote { claim, is_renewed: own.is_renewed })
    }

    /// All votes, for another seed. Adopted ones are included, because a seed that joins may never
    /// meet the voter.
    pub fn row(&self, now: Time, name: &Arc<str>) -> TableRow {
        let of = |vote: &Vote| (vote.holder, vote.token, millis(vote.expires.since(now)));
        let votes = self.votes().map(of).collect();
        TableRow {
            name: Arc::clone(name),
            last: self.last.max(self.ended),
            ended: self.ended,
            votes,
        }
    }
}

/// Rounds a lease up, so that the one on disk seldom has to be written again.
fn whole_seconds(lease: Duration) -> Duration {
    Duration::from_secs(millis(lease).div_ceil(1_000)).min(LEASES.1)
}
