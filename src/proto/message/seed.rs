//! Messages between seeds, and between a seed and a peer.
//!
//! An answer carries the number of its request. A list that is too long for one frame is sent in
//! several frames, and `more` marks all but the last.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::signature::Signature;
use crate::proto::membership::change::{BootstrapStage, Change, Decision, Fingerprint, LinkReport};
use crate::proto::membership::registry::Record;
use crate::proto::membership::seed_list::SeedList;

/// Records by address, shared in memory by all peers to which they are sent.
pub type Records = Arc<[(Addr, Record)]>;

/// Message from a peer to a seed. `request` is an ID that the answer echoes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ToSeed {
    /// Requests to be registered. The answer is [`ToPeer::Granted`] or [`ToPeer::Denied`].
    Register { request: u64, incarnation: Incarnation },
    /// Requests to leave. The answer is the same as to [`ToSeed::Register`].
    Leave { request: u64, incarnation: Incarnation },
    /// Requests the records that the peer lacks. The answer is a [`ToPeer::List`] if the digest
    /// differs, else [`ToPeer::Unchanged`]. A seed that does not vote yet answers
    /// [`ToPeer::Denied`].
    Refresh {
        request: u64,
        /// Digest of the records that the peer has.
        digest: [u8; 32],
        /// Number of the peer's seed list; 0 if the peer has only its CONFIG.
        list: u64,
    },
    /// Reports that a peer is dead, on the evidence of suspicions and their witnesses.
    DeadNode {
        peer: Addr,
        incarnation: Incarnation,
        /// The message that docs/reference/log.md requires, as the peer logged it.
        text: String,
    },
    /// Reports the peer's links.
    Links {
        /// Sequence number. A report replaces those with lower numbers.
        number: u64,
        neighbours: Vec<Addr>,
    },
    /// Requests the `News` messages after number `news`. The answer is these messages and
    /// [`ToPeer::Unchanged`]. If they are too many or too old, the answer is a [`ToPeer::List`].
    Since {
        request: u64,
        /// Number of the last [`ToPeer::News`] that arrived over this connection.
        news: u64,
        /// Checksum of the peer's records from this seed
        /// ([`Registry::sum`](crate::proto::membership::registry::Registry::sum)). If it differs
        /// although no update is missing, the answer is a [`ToPeer::List`].
        sum: u64,
        /// Number of the peer's seed list; 0 if the peer has only its CONFIG.
        list: u64,
    },
}

/// Message from a seed to a peer. `request` is the number of the request, and `votes` the number of
/// seeds that accepted.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ToPeer {
    /// A request has succeeded.
    Granted { request: u64, votes: u32 },
    /// A request has failed.
    Denied {
        request: u64,
        votes: u32,
        reason: String,
        /// The greatest incarnation of the peer that a seed has a record of; 0 if there is none.
        known: Incarnation,
    },
    /// A frame of the whole registry by address, including members that died or left. With `more`,
    /// further frames follow. The list follows the grant of a registration, and answers
    /// [`ToSeed::Refresh`] and [`ToSeed::Since`].
    List { request: u64, records: Records, more: bool },
    /// The peer has the whole registry.
    Unchanged { request: u64 },
    /// The present record of a member whose earlier incarnation was reported dead. Without a
    /// record it is a sign of life, while a registration takes long.
    Update(Records),
    /// Answers a death report about an address that is not a member.
    NoMember { peer: Addr },
    /// Seed lists that the peer lacks. The last one is in force.
    SeedLists(Vec<SeedList>),
    /// *News*, or an *update*: a numbered batch of registry changes, sent to all connected peers.
    /// For a death, the classic name is `DEAD_CONFIRMED`.
    News {
        /// Sequence number of the update, without gaps.
        number: u64,
        /// Records that are new or have changed.
        records: Records,
        /// Members whose records the seeds have removed, because they left or died long ago.
        dropped: Arc<[Addr]>,
    },
    /// The peer's position in the stream of updates: its records now include all `News` up to
    /// number `news`. It follows the answer to a request, because a list carries no such number.
    ///
    /// The peer counts the next `News` from that number, and names it in [`ToSeed::Since`]. The
    /// released name means that the seed has "told", that is sent, all updates up to there.
    Told {
        /// Number of the request, which was answered with a list or with [`ToPeer::Unchanged`].
        request: u64,
        /// Number of the last [`ToPeer::News`].
        news: u64,
    },
}

/// Message from a seed to a seed. `ballot` is the proposer's number for the ballot, and `list` the
/// number of the seed list in force at the sender. With `more`, further frames follow.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Council {
    /// Requests a vote on a change.
    Propose {
        ballot: u64,
        change: Change,
        /// Number of the seed list under which the ballot is held.
        list: u64,
    },
    /// The sender's vote.
    Vote {
        ballot: u64,
        accept: bool,
        reason: String,
        /// The greatest incarnation of the peer that the voter has a record of; 0 if there is none.
        known: Incarnation,
        /// The voter's signature if it accepts; none over plain links.
        signature: Option<Signature>,
        /// Number of the seed list in force at the voter. The vote counts under no other.
        list: u64,
    },
    /// A record that a quorum has accepted.
    Commit {
        ballot: u64,
        peer: Addr,
        record: Record,
        /// The reporters, the votes and their reasons, for the member's history.
        decision: Box<Decision>,
    },
    /// Acknowledges a commit: the sender has the record on disk.
    Committed { ballot: u64, list: u64 },
    /// Summary of the sender's registry, which begins a comparison.
    Compare {
        /// Number of records.
        count: u64,
        /// Root of the hash tree.
        digest: [u8; 32],
        /// Whether the sender's registry is known to hold all granted changes.
        standing: BootstrapStage,
        /// *Founder marks*: one ID for each seed that founded this registry. Quorums overlap, so
        /// registries from the same founding always share a mark. Empty if nothing has changed.
        founders: Vec<u64>,
        /// Number of the seed list in force at the sender; 0 if the sender has only its CONFIG.
        list: u64,
    },
    /// Fingerprints of all branches of the sender's hash tree.
    Branches(Vec<Fingerprint>),
    /// Fingerprints of the sender's leaves below each branch that differs.
    Leaves(Vec<(u16, Vec<Fingerprint>)>),
    /// Fingerprints of the sender's records in the leaves that differ, by leaf.
    Holdings { leaves: Vec<(u16, Vec<Fingerprint>)>, more: bool },
    /// Records that the receiver lacks.
    Records {
        records: Vec<(Addr, Record)>,
        /// Fingerprints by leaf of records that the sender lacks.
        wanted: Vec<(u16, Vec<Fingerprint>)>,
        /// Set in the last frame, to the sender's bootstrap stage. The receiver has then been sent
        /// every record that the sender had when the comparison began.
        done: Option<BootstrapStage>,
    },
    /// Records of members that left or died long ago. The receiver acknowledges them once they are
    /// on its disk.
    Expire { round: u64, records: Vec<(Addr, Record)> },
    /// Acknowledges the `Expire` with this `round`.
    Expired { round: u64 },
    /// Incarnations whose records are to be dropped. Every seed has persisted the death or leave,
    /// so none can bring these members back.
    Forget(Vec<(Addr, Incarnation)>),
    /// Links that peers have reported.
    LinkReports(Vec<LinkReport>),
}

/// A round of Paxos for the next seed list. Rounds are ordered by number, then by the proposer's
/// address. The greater one wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Round {
    pub number: u64,
    /// The proposer.
    pub by: Addr,
}

/// A seed's Paxos acceptor state for one seed list. It is persisted before any answer is sent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AcceptorState {
    /// Number of the list.
    pub list: u64,
    /// The latest round that the seed has promised.
    pub promised: Option<Round>,
    /// The list that the seed has accepted, and its round.
    pub accepted: Option<(Round, SeedList)>,
}

/// Message between seeds about the seed list. `list` is the number of the next list.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Reconfiguration {
    /// Seed lists that the receiver lacks. The last one is in force.
    InForce(Vec<SeedList>),
    /// Requests a promise to accept no list of an earlier round.
    Prepare { list: u64, round: Round },
    /// Answers `Prepare`: the sender will accept no list of an earlier round.
    Promise {
        list: u64,
        round: Round,
        /// The list that the sender has accepted last, and its round.
        accepted: Option<(Round, SeedList)>,
    },
    /// Requests to accept a list.
    Accept { round: Round, list: SeedList },
    /// The sender has accepted the list, and has it on disk.
    Accepted {
        list: u64,
        round: Round,
        /// The sender's signature of the list; none over plain links.
        signature: Option<Signature>,
    },
    /// Rejects a `Prepare` or an `Accept`.
    Declined {
        list: u64,
        round: Round,
        /// The later round that the sender has promised, if that is the reason.
        promised: Option<Round>,
        reason: String,
    },
}

/// A seed's vote on a death, as it has logged it. It counts for no ballot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DeathVote {
    pub peer: Addr,
    pub incarnation: Incarnation,
    pub accept: bool,
    pub reason: String,
}

/// A ballot that has failed, as its proposer has logged it. It changes no record.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Rejection {
    pub decision: Decision,
    pub reason: String,
}
