//! The messages about claims, between a peer and a seed and between seeds (docs/design/claims.md).
//!
//! A [claimant](ToClaimant) requests a [name](crate::proto::machine::claims::ClaimRequest) from the
//! [voters](ToVoter). A token is always a [fencing token](super::fencing_token::FencingToken) here.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use super::fencing_token::FencingToken;
use super::last_holders::{Gap, LastHolders, Release};
use super::order::is_past;
use super::retired::Retired;
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;

/// Longest name in bytes.
pub(crate) const MAX_NAME: usize = 255;
/// Shortest lease, and shortest time to live. A shorter lease would end during a pause of the
/// holder's machine.
pub(crate) const SHORTEST_LEASE: Duration = Duration::from_millis(500);
/// Longest lease, and longest time to live. After a crash, nobody gets the name until the lease is
/// over.
pub(crate) const LONGEST_LEASE: Duration = Duration::from_secs(600);
/// Maximum number of names that are held at the same time. A network needs one for each of its
/// tasks, and a seed sends all held ones to the others every two seconds.
pub(crate) const MAX_NAMES: usize = 4_096;
/// Maximum number of waiters that are reported of one line. An operator reads no more.
pub(crate) const MAX_SHOWN_WAITERS: usize = 100;
/// Interval at which a peer repeats its ticket, and each request that has no answer. Seeds know by
/// it that a waiter still runs.
pub(crate) const REPEAT: Duration = Duration::from_millis(200);
/// Minimum time in which a quorum has to answer, also if the caller does not wait for the name.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// An entry in the list of held locks.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NamedClaim {
    pub name: Arc<str>,
    /// The fencing token of the latest grant. It increases with each grant of the lock.
    pub token: u64,
    /// `None` once the lock is free again.
    pub holder: Option<Addr>,
    /// Milliseconds until the lease expires, unless the holder renews it.
    pub lease: u64,
}

/// The state of one name, as a seed sends it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TableRow {
    pub name: Arc<str>,
    /// The greatest token of any vote.
    pub last: u64,
    /// All claims up to this token are over.
    pub ended: u64,
    /// The unexpired votes: holder, token and milliseconds left.
    pub votes: Vec<(Addr, u64, u64)>,
}

/// The vote of one seed on a request for a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ClaimVote {
    /// The seed grants the name, and has that on disk.
    Granted,
    /// Another claim has the seed's vote.
    Held { by: Addr, token: u64 },
    /// An earlier grant had a greater token. The value is the least that this seed accepts.
    Low(u64),
    /// The seed may not vote on names yet.
    Unready,
}

/// A message about claims between seeds.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Claims {
    Retired0(Retired),
    Retired1(Retired),
    Retired2(Retired),
    Retired3(Retired),
    Retired4(Retired),
    /// The votes of a seed. It goes to another seed before each comparison of registries.
    /// `request` is always None, and `floor` is the greatest token.
    Table {
        request: Option<u64>,
        floor: u64,
        rows: Vec<TableRow>,
    },
}

/// A time in whole milliseconds, as a seed stores and reports it.
pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// A *ticket*: a waiter's number in the *line* for a name, which is the queue of its waiters at a
/// seed. The least ticket is served first.
pub(crate) type Ticket = u64;
/// The greatest ticket. It leaves room, so that taking the next one never overflows.
pub(crate) const MAX_TICKET: Ticket = Ticket::MAX >> 1;

/// A request for a vote, or for its renewal.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct VoteRequest {
    pub name: Arc<str>,
    pub token: FencingToken,
    pub lease: Duration,
    /// The time of the request by the peer's clock. The answer repeats it.
    pub sent: Time,
    /// Whether a program has the name.
    pub holds: bool,
    /// Always false. It only holds its place on the wire.
    pub waits: bool,
}

impl VoteRequest {
    /// Whether its name, lease and token are within their limits.
    fn is_sane(&self) -> bool {
        let has_valid_lease = (SHORTEST_LEASE..=LONGEST_LEASE).contains(&self.lease);
        let has_valid_token = (1..u64::MAX - 1).contains(&self.token.0);
        is_valid_name(&self.name) && has_valid_lease && has_valid_token
    }
}

fn is_valid_name(name: &str) -> bool {
    (1..=MAX_NAME).contains(&name.len())
}

/// A message of a peer to a *voter*, which is a seed in its role for claims.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ToVoter {
    /// Requests a [`Report`] on one name. With `watches`, each change is reported as well.
    Read {
        name: Arc<str>,
        number: u64,
        watches: bool,
    },
    /// Requests a [`Report`] on all names.
    List {
        number: u64,
    },
    /// Enters the line for a name, or leaves it if not `stands`. Answered with
    /// [`ToClaimant::Line`].
    Wait {
        name: Arc<str>,
        ticket: Ticket,
        stands: bool,
    },
    Request(VoteRequest),
    /// Ends a vote. `held` is false if no program had the name.
    Release {
        name: Arc<str>,
        token: FencingToken,
        held: bool,
    },
    /// A `Request` of a peer that has not waited for its turn. The seed votes only if the name is
    /// free and no other peer waits for it.
    Try(VoteRequest),
    Retired6(Retired),
    /// A `Release` of a name that a program had.
    ReleaseWith {
        name: Arc<str>,
        release: Box<Release>,
    },
    /// A `ReleaseWith` that has unconfirmed writes.
    ReleaseUnconfirmed {
        name: Arc<str>,
        release: Box<Release>,
        unconfirmed: VersionVector,
    },
}

impl ToVoter {
    /// The message that releases a name which a program had. The unconfirmed writes are not
    /// serialised with a release, so they move into a field of their own.
    pub(crate) fn release(name: Arc<str>, release: Release) -> Self {
        let mut release = Box::new(release);
        let unconfirmed = std::mem::take(&mut release.needed.unconfirmed);

        if unconfirmed.is_empty() {
            Self::ReleaseWith { name, release }
        } else {
            Self::ReleaseUnconfirmed { name, release, unconfirmed }
        }
    }

    /// Whether the name, ticket, lease, token and version vectors of a received message are within
    /// their limits.
    pub(crate) fn is_sane(&self) -> bool {
        match self {
            Self::Read { name, .. } => is_valid_name(name),
            Self::Wait { name, ticket, .. } => is_valid_name(name) && *ticket <= MAX_TICKET,
            Self::Request(request) | Self::Try(request) => request.is_sane(),
            Self::Retired6(retired) => match *retired {},
            Self::ReleaseWith { release, .. } => release.needed.is_sane(),
            Self::ReleaseUnconfirmed { release, unconfirmed, .. } => {
                release.needed.is_sane() && is_past(unconfirmed)
            }
            Self::List { .. } | Self::Release { .. } => true,
        }
    }
}

/// The state of a name at one seed, for a peer that waits for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LineState {
    /// The seed *calls* the peer, whose turn it is: the name is free, and the peer is first in
    /// line. `least` is the least token that is accepted.
    Turn { least: u64 },
    /// The name is free, but the peer `by` is first in line.
    Behind { by: Addr },
    /// The seed has voted for the peer `by`.
    Voted { by: Addr, token: FencingToken },
    /// The name is free, but the seed still gives its waiters time to return to the line.
    Opening,
    /// The seed has no room for another name.
    Full,
    /// The seed cannot vote for this peer now.
    Unready,
    /// As `Voted`, but no program at `by` has the name yet, and that peer may still let others
    /// pass.
    Candidate { by: Addr, token: FencingToken },
}

/// A vote in a [`Report`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReportedVote {
    pub claim: NamedClaim,
    /// Whether the peer has renewed the vote as the holder. Otherwise it may be a mere candidate.
    pub is_renewed: bool,
}

/// The votes of one seed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Report {
    /// The number of the `Read` or `List`.
    pub number: u64,
    /// The name, if the report is on one name and has no vote.
    pub free: Option<Arc<str>>,
    /// The greatest ticket that the seed has received.
    pub last_ticket: Ticket,
    pub votes: Vec<ReportedVote>,
}

impl Report {
    /// The name of a report on one name.
    pub fn name(&self) -> Option<&Arc<str>> {
        self.free.as_ref().or_else(|| Some(&self.votes.first()?.claim.name))
    }
}

/// The peers that wait for a name at one seed, for operators.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReportedLine {
    pub name: Arc<str>,
    /// Number of the waiters.
    pub length: u64,
    /// The first ones, in order.
    pub first: Vec<(Ticket, Addr)>,
}

/// A message of a seed to a *claimant*, which is a peer that claims a name.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ToClaimant {
    Report(Report),
    /// Answers a `Wait`. It is also sent when the peer's turn begins or ends.
    Line {
        name: Arc<str>,
        ticket: Ticket,
        state: LineState,
    },
    /// Answers a [`VoteRequest`].
    Vote {
        name: Arc<str>,
        token: FencingToken,
        sent: Time,
        vote: ClaimVote,
    },
    /// The release is on the seed's disk.
    Released {
        name: Arc<str>,
        token: FencingToken,
    },
    Retired4(Retired),
    Retired5(Retired),
    Retired6(Retired),
    /// Answers a `Try` on which the seed does not vote.
    NotFree {
        name: Arc<str>,
        token: FencingToken,
    },
    Retired8(Retired),
    /// A `Vote` that grants a name to a candidate. It has a `gap` if the seed may have missed the
    /// last holder.
    VoteWith {
        name: Arc<str>,
        token: FencingToken,
        sent: Time,
        last: Box<LastHolders>,
        gap: Option<Gap>,
    },
    /// A `VoteWith` whose release has unconfirmed writes.
    VoteUnconfirmed {
        name: Arc<str>,
        token: FencingToken,
        sent: Time,
        last: Box<LastHolders>,
        gap: Option<Gap>,
        unconfirmed: VersionVector,
    },
    /// Comes before the report that answers the `List` with this number. It has the lines of the
    /// names in that report, unless they are empty.
    Waiters {
        number: u64,
        lines: Vec<ReportedLine>,
    },
}

impl ToClaimant {
    /// The message that grants a name to a candidate, with the seed's record of the `last` holders.
    /// `token` and `sent` repeat those of the request.
    ///
    /// The unconfirmed writes of the last release are not serialised with it, so they move into a
    /// field of their own.
    pub(crate) fn grant(
        name: Arc<str>,
        token: FencingToken,
        sent: Time,
        last: LastHolders,
        gap: Option<Gap>,
    ) -> Self {
        let mut last = Box::new(last);
        let unconfirmed = last.take_unconfirmed();

        if unconfirmed.is_empty() {
            Self::VoteWith { name, token, sent, last, gap }
        } else {
            Self::VoteUnconfirmed { name, token, sent, last, gap, unconfirmed }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tickets_and_tokens_have_the_ranges_of_the_protocol() {
        let is_ticket =
            |ticket| ToVoter::Wait { name: "job".into(), ticket, stands: true }.is_sane();
        assert_eq!([(1 << 63) - 1, 1 << 63].map(is_ticket), [true, false]);
        let is_token = |token| {
            let (name, token, sent) = ("job".into(), FencingToken(token), Time::default());
            let request = VoteRequest {
                name,
                token,
                lease: SHORTEST_LEASE,
                sent,
                holds: false,
                waits: false,
            };
            ToVoter::Request(request).is_sane()
        };
        assert_eq!([0, 1, u64::MAX - 2, u64::MAX - 1].map(is_token), [false, true, true, false]);
    }
}
