//! The votes that bind a seed for one name, and their form on disk.

use std::sync::Arc;
use std::time::Duration;

use crate::proto::base::address::Addr;
use crate::proto::base::planted::{ClaimFlaw, Flaw};
use crate::proto::base::time::Time;
use crate::proto::machine::claims::StoredClaim;
use crate::proto::machine::{Conn, Remote};
use crate::proto::message::claims::{
    ClaimVote, FencingToken, LONGEST_LEASE, NamedClaim, ReportedVote, TableRow, VoteRequest, millis,
};
use crate::proto::message::last_holders::{LastHolders, Release};

/// Silence after which a candidate counts as a holder that has crashed. It covers three repetitions
/// of its request.
const CANDIDATE_SILENCE: Duration = Duration::from_millis(700);

/// One claim of a name: the peer that makes it, and its fencing token.
///
/// The peer is a *candidate* while it requests votes for a new claim. Once it has given the name to
/// a program, it renews the votes as the *holder*.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Claimant {
    pub peer: Addr,
    pub token: u64,
}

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
        self.holder == holder && self.token == token
    }

    /// Whether this is a vote for the process that has sent `request`.
    ///
    /// Only one process was ever granted a token, so a holder is known by that. But two candidates
    /// at one address may choose the same token, so a candidate is known by its connection.
    fn is_for_sender(&self, from: Remote, request: &VoteRequest, flaw: ClaimFlaw) -> bool {
        let is_its_grant = request.holds && self.token == request.token.0;
        let is_its_connection = self.conn == Some(from.conn);
        self.holder == from.addr
            && (is_its_grant || is_its_connection || flaw == ClaimFlaw::TrustsAddress)
    }

    /// Extends the vote at a repeated request of its peer. That needs a write only if the disk does
    /// not cover the lease yet.
    fn renew(&mut self, now: Time, conn: Conn, request: &VoteRequest) -> Decision {
        self.expires = self.expires.max(now + request.lease);
        self.conn = Some(conn);
        self.requested = now;
        self.is_renewed |= request.holds;
        if request.lease > self.lease {
            self.lease = whole_seconds(request.lease);
        }

        if request.lease <= self.written {
            Decision::Answer(ClaimVote::Granted)
        } else {
            Decision::Write
        }
    }
}

/// The outcome of a request for a vote.
pub(super) enum Decision {
    /// The request is answered at once.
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
    /// This seed's own vote.
    own: Option<Vote>,
    /// Votes of other seeds that this seed has *adopted*: it took them over when it was new, or
    /// when the seed list changed. While they last, it votes for nobody else.
    adopted: Vec<Vote>,
    pub last_holders: LastHolders,
    /// Whether `last_holders` has changed since it was last written.
    pub are_holders_unwritten: bool,
}

impl NameVotes {
    /// The votes of a name whose earlier votes were forgotten.
    pub(crate) fn after(last_holders: LastHolders) -> Self {
        Self { last_holders, ..Self::default() }
    }

    /// Restores the votes. `restart` has to follow.
    pub(crate) fn recover(StoredClaim { token, holder, lease, others, .. }: StoredClaim) -> Self {
        let vote = |holder, token, lease| {
            Vote::new(holder, token, Duration::from_millis(lease), Time::default())
        };
        let adopted: Vec<Vote> =
            others.into_iter().map(|(holder, token, lease)| vote(holder, token, lease)).collect();

        Self {
            last: adopted.iter().map(|vote| vote.token).fold(token, u64::max),
            // Without a vote, the field `lease` on disk has the token up to which all claims are
            // over.
            ended: if holder.is_none() { lease.min(token) } else { 0 },
            own: holder.map(|holder| vote(holder, token, lease)),
            adopted,
            ..Self::default()
        }
    }

    /// The form on disk. Without a vote of this seed, its `token` and `lease` have `last` and
    /// `ended`.
    pub(crate) fn to_stored(&self, name: &Arc<str>) -> StoredClaim {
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
    pub(crate) fn restart(&mut self, now: Time) {
        for vote in self.own.iter_mut().chain(&mut self.adopted) {
            vote.expires = now + vote.lease;
        }
    }

    fn votes(&self) -> impl Iterator<Item = &Vote> {
        self.own.iter().chain(&self.adopted)
    }

    /// The claim of a vote that binds this seed. None if the name is free.
    pub(crate) fn voted(&self) -> Option<Claimant> {
        self.votes().next().map(|vote| Claimant { peer: vote.holder, token: vote.token })
    }

    /// Whether this seed's vote is for a peer that runs, and has not given the name to a program
    /// yet.
    pub(crate) fn has_candidate(&self, now: Time) -> bool {
        self.own.is_some_and(|own| {
            !own.is_renewed && own.conn.is_some() && now.since(own.requested) < CANDIDATE_SILENCE
        })
    }

    pub(crate) fn next_expiry(&self) -> Option<Time> {
        self.votes().map(|vote| vote.expires).min()
    }

    /// Drops the votes that have expired or ended. Returns whether there were any.
    pub(crate) fn drop_over(&mut self, now: Time) -> bool {
        let ended = self.ended;
        let is_over = |vote: &Vote| vote.expires <= now || vote.token <= ended;

        // The next holder has to learn of each claim that ends without a release here. A holder
        // whose lease has run out is lost. If the claim is known to be over, only its token is
        // noted.
        for vote in self.own.iter().chain(&self.adopted).filter(|vote| is_over(vote)) {
            if vote.token > ended {
                self.last_holders.add_lost(vote.holder, vote.token);
            } else {
                self.last_holders.unknown = self.last_holders.unknown.max(vote.token);
            }
            self.are_holders_unwritten = true;
        }

        self.drop_votes(is_over)
    }

    fn drop_votes(&mut self, is_dropped: impl Fn(&Vote) -> bool) -> bool {
        let before = self.votes().count();
        self.own.take_if(|own| is_dropped(own));
        self.adopted.retain(|vote| !is_dropped(vote));
        self.votes().count() < before
    }

    /// Ends a peer's claim of this lock with this fencing token. `release` names the writes that
    /// the next holder needs. It is None if the peer only withdraws a request, and no program had
    /// the lock.
    pub(crate) fn release(&mut self, peer: Addr, token: u64, release: Option<Release>) {
        let was_held = release.is_some();
        let is_holder = self.votes().any(|vote| vote.holder == peer && vote.token <= token);
        let has_expired = self.voted().is_none() && token <= self.last;

        // `ended` is the token up to which all claims are over, and `last` the greatest known
        // token. The claim is marked as over even if its vote has expired. Otherwise a renewal that
        // is still on its way over an older connection would revive it.
        if was_held && (is_holder || has_expired) {
            self.ended = self.ended.max(token);
            self.last = self.last.max(token);
        }

        // Keep the release for the next holder, unless a later one is stored or its token is
        // greater than any known here.
        if let Some(release) = release
            && self.last_holders.is_news(&release)
            && token <= self.last
        {
            self.last_holders.set_release(release);
            self.are_holders_unwritten = true;
        }

        // Drop the votes that are over or withdrawn. Only a holder renews a vote, and a holder
        // never withdraws. So the withdrawal of a renewed vote is ignored: it comes from another
        // process at that address.
        let ended = self.ended;
        self.drop_votes(|vote| {
            let is_withdrawn = vote.is_for(peer, token) && !vote.is_renewed;
            vote.token <= ended || is_withdrawn
        });
    }

    /// Votes on a peer's request for this name: a new claim of a candidate, or a renewal by the
    /// holder. This seed votes for one peer at a time, and a new claim needs a greater fencing
    /// token than all earlier ones.
    ///
    /// A new claim also has to exceed `token_bound`, which covers the tokens that this seed has
    /// forgotten or got from other seeds. The two flaws are defects that only tests plant.
    pub(crate) fn vote(
        &mut self,
        now: Time,
        from: Remote,
        request: &VoteRequest,
        token_bound: u64,
        flaw: Flaw,
        claim_flaw: ClaimFlaw,
    ) -> Decision {
        let VoteRequest { token: FencingToken(token), holds, .. } = *request;
        let is_for_sender = |vote: &Vote| vote.is_for_sender(from, request, claim_flaw);

        // `holds` means that the sender has the lock and renews it. If a vote here confirms that,
        // all claims with lower tokens are over.
        let is_known_holder = holds && self.votes().any(|vote| vote.is_for(from.addr, token));
        if is_known_holder {
            self.ended = self.ended.max(token.saturating_sub(1));
        }

        if let Some(own) = &mut self.own
            && own.token == token
            && is_for_sender(own)
        {
            return own.renew(now, from.conn, request);
        }

        // Refuse if a vote is for another process. A vote for the sender's own earlier claim is
        // simply replaced. Votes that were taken over from other seeds (`adopted`) count too,
        // except against the known holder: they are then for a candidate that has lost.
        let adopted = if is_known_holder { &[] } else { self.adopted.as_slice() };
        if let Some(rival) = self.own.iter().chain(adopted).find(|vote| !is_for_sender(vote))
            && flaw != Flaw::TwoHolders
        {
            return Decision::Answer(ClaimVote::Held { by: rival.holder, token: rival.token });
        }

        // A renewal is granted even if its token is lower than the last one here. This seed may
        // have voted for a rival with a greater token, which then got no quorum. The holder needs
        // this vote all the same, in case another seed fails.
        let is_renewal = holds && self.own.is_none_or(|own| own.token <= token);
        let least = self.least(token_bound);
        let is_too_low = token < least && !is_renewal;
        if token <= self.ended || is_too_low {
            return Decision::Answer(ClaimVote::Low(least));
        }

        self.give_vote(now, from, request);
        Decision::Write
    }

    /// Gives this seed's vote on the lock to the sender of `request`, for the requested lease. The
    /// caller has checked that no other peer has it, and still has to write it to disk.
    fn give_vote(&mut self, now: Time, from: Remote, request: &VoteRequest) {
        let VoteRequest { token: FencingToken(token), lease, holds, .. } = *request;
        debug_assert!(
            holds || token >= self.last,
            "a new claim has a lower token than an earlier one"
        );
        self.last = self.last.max(token);

        // A vote that is still here is for the sender's earlier claim, whose release has not
        // arrived. Its token is noted, so the next holder learns that the writes of that claim are
        // unknown.
        if let Some(earlier) = self.own {
            self.last_holders.unknown = self.last_holders.unknown.max(earlier.token);
            self.are_holders_unwritten = true;
        }

        self.own = Some(Vote {
            written: Duration::ZERO,
            is_renewed: holds,
            conn: Some(from.conn),
            requested: now,
            ..Vote::new(from.addr, token, lease, now + lease)
        });
    }

    /// The least token of a new claim.
    pub(crate) fn least(&self, token_bound: u64) -> u64 {
        self.last.max(self.ended).max(token_bound).saturating_add(1)
    }

    /// Notes that this seed's vote is on disk.
    pub(crate) fn written(&mut self, stored: &StoredClaim) {
        if let Some(own) = &mut self.own
            && stored.holder == Some(own.holder)
            && stored.token == own.token
        {
            own.written = own.written.max(Duration::from_millis(stored.lease));
        }
    }

    /// Takes over another seed's vote on this lock, because this seed is new or the seed list has
    /// changed. Until the vote `expires`, this seed votes for no other peer. Returns whether the
    /// vote has to be written, because it is new or longer than the one on disk.
    pub(crate) fn adopt(&mut self, now: Time, claim: Claimant, expires: Time) -> bool {
        let Claimant { peer: holder, token } = claim;
        if expires <= now || token <= self.ended {
            return false;
        }

        self.last = self.last.max(token);
        let lease = whole_seconds(expires.since(now));
        match self.adopted.iter_mut().find(|vote| vote.is_for(holder, token)) {
            // Several seeds report the same vote. The longest lease counts, because some may have
            // missed the last renewal.
            Some(vote) => {
                let is_longer = lease > vote.lease;
                vote.expires = vote.expires.max(expires);
                vote.lease = vote.lease.max(lease);
                is_longer
            }
            None => {
                self.adopted.push(Vote::new(holder, token, lease, expires));
                true
            }
        }
    }

    /// This seed's own vote, if it is on disk.
    pub(crate) fn reported(&self, now: Time, name: &Arc<str>) -> Option<ReportedVote> {
        let own = self.own.filter(|own| !own.written.is_zero())?;
        let lease = millis(own.expires.since(now));
        let claim = NamedClaim {
            name: Arc::clone(name),
            token: own.token,
            holder: Some(own.holder),
            lease,
        };
        Some(ReportedVote { claim, is_renewed: own.is_renewed })
    }

    /// All votes, for another seed. Adopted ones are included, because a seed that joins may never
    /// meet the voter.
    pub(crate) fn row(&self, now: Time, name: &Arc<str>) -> TableRow {
        let votes = self
            .votes()
            .map(|vote| (vote.holder, vote.token, millis(vote.expires.since(now))))
            .collect();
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
    Duration::from_secs(millis(lease).div_ceil(1_000)).min(LONGEST_LEASE)
}
