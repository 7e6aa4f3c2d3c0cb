//! The first two messages on a connection: a [`Hello`], and its [`Response`].

use serde::{Deserialize, Serialize};

use super::lineage::{Introduction, Origin};
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::advice;
use crate::proto::base::identity::Identity;

/// The reply to a [`Hello`]. On the wire an [`Answer`] has two variant numbers, so the two enums
/// cannot be one.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Response {
    Base(Answer),
    /// The caller is refused, because it belongs to another network without seeds.
    Stranger(Origin),
}

impl Response {
    pub(crate) fn is_welcome(&self) -> bool {
        matches!(self, Self::Base(Answer::Welcome(_)))
    }
}

impl From<Answer> for Response {
    fn from(answer: Answer) -> Self {
        Self::Base(answer)
    }
}

/// Whether a process is a seed or a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Role {
    /// A seed keeps the registry and votes.
    Seed,
    /// A peer registers, links to others and gossips.
    Peer,
}

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Purpose {
    /// A probe. The caller needs only the answer.
    Probe,
    /// A link of the overlay, between neighbours.
    Link,
    /// The session of a peer with a seed: registration, refresh, reports, leave.
    Membership,
    /// The session of two seeds.
    Council,
    /// A peer sends a suspect notice to a peer that is not its neighbour, and waits for the answer.
    Errand,
    /// A peer compares its messages with those of a peer that is not its neighbour.
    Sync,
    /// A peer inspects the store of another peer, or sends direct requests to its program.
    Ask,
}

/// The first message on a connection: its caller, and its purpose.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Hello {
    /// Name of the network. It keeps two networks on one machine apart.
    pub network: String,
    /// Number of the caller's seed list in force. 0 if it has only its CONFIG.
    pub list: u64,
    /// SHA-256 over the seeds of that list, or of CONFIG.
    pub seeds: [u8; 32],
    /// The seeds in the caller's CONFIG. Sent only if `list` is 0 and there are at most 32.
    pub config: Vec<Addr>,
    pub role: Role,
    /// Address at which the caller listens.
    pub from: Addr,
    /// The caller's incarnation; 0 for seeds.
    pub incarnation: Incarnation,
    /// The purpose of the connection.
    pub purpose: Purpose,
    /// The caller's clock in Unix milliseconds. 0 if it is not sent.
    pub clock: u64,
    /// None with seeds, and from a peer that knows no foundings.
    pub introduction: Option<Introduction>,
    /// The caller's identity, authenticated by the encrypted handshake. None over a plain link. It
    /// is not part of the message: the host of the machine that receives the hello adds it.
    #[serde(skip)]
    pub identity: Option<Identity>,
}

/// A welcome or a refusal.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Answer {
    /// The caller is accepted.
    Welcome(Welcome),
    /// The caller is refused, for this reason.
    Refused(Refusal),
}

/// Identifies the process that accepted a connection, so a probe can check what it reached.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Welcome {
    pub role: Role,
    /// Address at which it claims to listen.
    pub from: Addr,
    /// Its incarnation; 0 for seeds.
    pub incarnation: Incarnation,
    /// Whether it is about to leave the network.
    pub leaving: bool,
    /// Its clock in Unix milliseconds. 0 if it is not sent.
    pub clock: u64,
    /// Its authenticated identity. Filled in by the receiving host, as in a [`Hello`].
    #[serde(skip)]
    pub identity: Option<Identity>,
}

impl Welcome {
    /// Whether the process that answered has this role and address. Another process may listen
    /// there now.
    pub fn is_of(&self, role: Role, address: Addr) -> bool {
        self.role == role && self.from == address
    }
}

/// Why a connection was refused, and which processes to dial instead.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Refusal {
    pub reason: Refused,
    /// Processes to dial instead: some neighbours with `Full`, and the seeds in force with
    /// `SeedList`.
    pub others: Vec<Addr>,
}

/// Why a connection was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Refused {
    /// The two processes have no protocol version in common.
    Version,
    /// The two processes belong to networks of different names.
    Network,
    /// The two processes have different seed lists.
    SeedList,
    /// The called process has no free link.
    Full,
    /// The two processes are linked already.
    AlreadyLinked,
    /// The called process is leaving.
    Leaving,
    /// The called process does not serve the requested `Purpose`. A seed accepts no overlay link,
    /// and a peer keeps no registry.
    WrongRole,
    /// The caller claims the address of the called process.
    Myself,
    /// The called process has a record that the caller is dead or has left. The caller has to
    /// register again.
    NotMember,
    /// The caller's link is plain, and the called process accepts only encrypted links.
    Plain,
    /// The caller's link is encrypted, and the called process has no key.
    Encrypted,
    /// The caller has no key that the called process accepts.
    WrongKey,
    /// The address of the caller belongs to another identity.
    WrongIdentity,
    /// The caller claims to be a seed, but its identity cannot be checked yet. The called process
    /// must first learn that identity by dialling the seed.
    UnknownIdentity,
}

impl Refused {
    /// Whether the refusal is a mismatch of version, network or seed list.
    pub(crate) const fn is_of_a_stranger(self) -> bool {
        matches!(self, Refused::Version | Refused::Network | Refused::SeedList)
    }

    /// Whether the called process may have the data of this network, and the two cannot connect
    /// until an operator has corrected a key or a version.
    pub(crate) const fn needs_operator(self) -> bool {
        matches!(self, Refused::Version | Refused::Plain | Refused::Encrypted | Refused::WrongKey)
    }

    /// The reason in words, for the log.
    pub const fn words(self) -> &'static str {
        match self {
            Refused::Version => {
                "no protocol version in common: upgrade an older network to 0.2.0 \
                 first, or stop all its processes and start the new ones on the same data"
            }
            Refused::Network => "network name differs",
            Refused::SeedList => "seed list differs",
            Refused::Full => "no free link",
            Refused::AlreadyLinked => "already linked",
            Refused::Leaving => "leaving",
            Refused::WrongRole => "wrong role",
            Refused::Myself => "own address",
            Refused::NotMember => "not a member",
            Refused::Plain => advice::LINK_PLAIN,
            Refused::Encrypted => advice::LINK_ENCRYPTED,
            Refused::WrongKey => "no key in common: compare the key files",
            Refused::WrongIdentity => advice::WRONG_IDENTITY,
            Refused::UnknownIdentity => "the seed at that address has to be reached first",
        }
    }
}
