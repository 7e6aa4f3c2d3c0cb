//! Claims: names of which each has at most one holder at any time (docs/design/claims.md). This file
//! has the types and the limits that peers and seeds share.
//!
//! | side | file | job |
//! | --- | --- | --- |
//! | both | `message` | the messages, and their forms on the wire |
//! | peer | `holder` | passes commands, messages and timers to the parts below |
//! | | `name_claims` | the claims of one name, from the ticket to the release |
//! | | `place` | its place in the seeds' lines |
//! | | `lease` | the votes for one token, and how long they are valid |
//! | | `releases` | repeats releases until the seeds have them |
//! | | `lookups` | finds out which member holds a name |
//! | | `to_seeds` | sends a message |
//! | seed | `votes` | handles peers and other seeds, and writes the votes to disk |
//! | | `name_votes` | the votes for one name |
//! | | `lines` | the waiters and watchers of each name |

pub(super) mod holder;
mod lease;
mod lines;
mod lookups;
mod message;
mod name_claims;
mod name_votes;
mod place;
mod releases;
mod to_seeds;
pub(super) mod votes;

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::address::Addr;

/// Longest name in bytes.
pub const MAX_NAME: usize = 255;
/// Shortest and longest lease. A shorter one would end during a pause of the holder's machine. After
/// a crash, nobody gets the name until the lease is over.
pub const LEASES: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(600));
/// The lease of a claim that names none.
pub const DEFAULT_LEASE: Duration = Duration::from_secs(5);
/// Maximum number of names that are held at the same time. A network needs one for each of its tasks,
/// and a seed sends all held ones to the others every two seconds.
const MAX_NAMES: usize = 4_096;
/// Interval at which a peer repeats its ticket, and each request that has no answer. Seeds know by it
/// that a waiter still runs.
const REPEAT: Duration = Duration::from_millis(200);
/// Minimum time in which a quorum has to answer, also if the caller does not wait for the name.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// A program's request for a name.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ClaimRequest {
    pub name: Arc<str>,
    pub lease: Duration,
    /// How long to wait for the name while somebody else holds it.
    pub wait: Duration,
}

/// The end of a claim, besides a release and the loss of the seeds.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ClaimTerm {
    /// It ends at once when the peer leaves.
    Program,
    /// A client in another process is told each time that is left. The name stays taken for that time,
    /// unless the claim is cancelled.
    Client,
    /// It ends after this time, unless it is renewed. The name stays taken for that time.
    Ttl(Duration),
}

/// A command for [`PeerMachine::handle_claim`](super::peer::PeerMachine::handle_claim). The reply
/// repeats `command`, and `PeerCommand::CancelClaim` with that number ends a claim or a watch.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ClaimCommand {
    /// Claim a name. Answered with `PeerReply::Claimed`.
    Claim { command: u64, request: ClaimRequest, term: ClaimTerm },
    /// Let the claim with this token end after `ttl` from now. Answered with `PeerReply::Claimed`.
    Renew { command: u64, name: Arc<str>, token: u64, ttl: Duration },
    /// Take the name from the claim that holds it at this peer.
    Revoke { name: Arc<str> },
    /// Look up the holder of a name. Answered with `PeerReply::Claims`, and with `watches` again after
    /// each change.
    Look { command: u64, name: Arc<str>, watches: bool },
}

/// Why a name was not granted.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum ClaimError {
    /// Another claim holds the name.
    #[error("{by} holds it")]
    Held {
        /// The member that holds it. It may be this peer itself.
        by: Addr,
    },
    /// No quorum of seeds has answered in time.
    #[error("no quorum of seeds has answered; are enough of them running, and upgraded?")]
    NoQuorum,
    /// The network has no seeds, and so no quorum that could decide.
    #[error("this network has no seeds, and only seeds can grant a name")]
    NoSeeds,
    /// The name is empty or too long.
    #[error("a name has 1 to {MAX_NAME} bytes")]
    Name,
    /// The lease is too short or too long.
    #[error("a lease lasts half a second to ten minutes")]
    Lease,
    /// The peer is leaving, or has stopped.
    #[error("the peer is leaving the network")]
    Leaving,
    /// The seeds have no room for another name.
    #[error("{MAX_NAMES} names are held, and the seeds keep no more; release some")]
    Full,
    /// The grant that was to be renewed or released has ended, or is one of another peer.
    #[error(
        "this peer holds no grant of the name with that token; stop the work, and claim it again"
    )]
    Over,
}

/// One entry in the list of held names.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NamedClaim {
    pub name: Arc<str>,
    /// The fencing token of the latest grant. It rises with each grant of the name.
    pub token: u64,
    /// None once the name is free again.
    pub holder: Option<Addr>,
    /// Milliseconds until the lease ends, unless the holder renews it.
    pub lease: u64,
}

/// The votes for one name, as a seed keeps them on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StoredClaim {
    pub name: Arc<str>,
    /// The token of this seed's vote. Without a vote it is the greatest known token. In the entry
    /// without a name it is the greatest token of the forgotten names.
    pub token: u64,
    /// The peer that has this seed's vote.
    pub holder: Option<Addr>,
    /// The lease of this seed's vote in milliseconds. Without a vote it is the token up to which all
    /// claims are over. In the entry without a name it is the number of the seed list under which the
    /// seed has adopted the votes of a quorum.
    pub lease: u64,
    /// The adopted votes of other seeds: holder, token and milliseconds. Those seeds may be removed before
    /// the lease ends.
    #[serde(default)]
    pub others: Vec<(Addr, u64, u64)>,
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

/// The greatest token of all names that a seed has forgotten, as an entry without a name.
pub fn forgotten_claims(floor: u64) -> StoredClaim {
    StoredClaim { token: floor, ..StoredClaim::default() }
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

/// Messages about claims, as they are on the wire. `message.rs` has the meaning of token 0.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Claims {
    /// A peer requests a name from a seed, or renews its lease.
    Request {
        name: Arc<str>,
        token: u64,
        /// The lease in milliseconds.
        lease: u64,
        /// Number of the seed list by which the peer counts the quorum.
        list: u64,
        /// Time of the request by the peer's own timer. The answer repeats it.
        sent: u64,
        /// Whether the seed should report when the name is free.
        waits: bool,
        /// Whether the peer holds the name already. Its token is then accepted even if it is low.
        holds: bool,
    },
    /// The answer of a seed.
    Answer { name: Arc<str>, token: u64, sent: u64, vote: ClaimVote },
    /// A peer gives a name up. `held` is false if it only withdraws a request.
    Release { name: Arc<str>, token: u64, held: bool },
    /// A seed reports that a name is free. `place` is the peer's place among those that wait.
    Free { name: Arc<str>, place: u32 },
    /// A peer requests all names that a seed has.
    List { request: u64 },
    /// The votes of a seed. With a `request`, it answers that `List` and has only the seed's own
    /// votes. Without one it goes to another seed, before each comparison of registries.
    Table { request: Option<u64>, floor: u64, rows: Vec<TableRow> },
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
