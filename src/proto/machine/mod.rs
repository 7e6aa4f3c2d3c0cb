//! The words that a machine and its host share. `interface` has the inputs and effects. The other
//! files have the settings, commands and log events of both machines.
//!
//! Connections are numbers. The machine uses even numbers for the connections that it opens, and
//! the host uses odd ones for incoming connections. No number is used twice.

pub mod calls;
pub mod claims;
pub(crate) mod clock_skew;
pub mod commands;
pub mod config;
pub mod delivery;
pub mod event;
pub mod interface;
pub(crate) mod log_dedup;
pub mod members;
pub mod network;
pub mod operator;
pub(crate) mod readiness;
pub(super) mod slow_members;
pub(super) mod time_limits;
pub(super) mod turn;

use std::fmt;

use super::message::{Refusal, Refused, Welcome};
use crate::proto::base::address::Addr;

/// The number of a connection.
pub type Conn = u64;

/// A connection, and the node at its other end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Remote {
    pub conn: Conn,
    pub addr: Addr,
}

/// The number by which a host matches a reply to its command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// A batch number and the changes to persist.
pub type Batch<C> = (u64, Vec<C>);

/// Bytes of changes for which the disk has room. Only the hosts of this crate report it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct DiskRoom {
    /// For the writes of this peer's clients.
    pub(crate) for_clients: u64,
    /// For writes that other replicas have accepted. It is larger, because those cannot be refused.
    pub(crate) for_replicas: u64,
    /// The free bytes of the volume, before the database has taken the changes in the journal. A
    /// snapshot that replaces the stored values needs little more than its room in the journal.
    pub(crate) free: u64,
    /// The bytes that the files of the replica take.
    pub(crate) used: u64,
}

impl DiskRoom {
    pub(crate) const UNLIMITED: Self =
        Self { for_clients: u64::MAX, for_replicas: u64::MAX, free: u64::MAX, used: 0 };

    /// The room of a simulated disk.
    #[cfg(feature = "planted")]
    pub fn new(for_clients: u64, for_replicas: u64, used: u64) -> Self {
        Self { for_clients, for_replicas, free: for_replicas, used }
    }
}

/// Why a connection could not be opened.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum OpenError {
    /// No process listens there, which is strong evidence of a death.
    Unreachable,
    /// No answer came in time.
    TimedOut,
    /// The other side refused the connection.
    Refused(Refusal),
    /// The process that answered does not speak this protocol.
    Garbage,
    /// This process failed to dial, because it has no descriptors or no memory left. This proves
    /// nothing about the other side.
    Local,
    /// The host name has no address now. This proves nothing about the other side either: the name
    /// may not be registered yet, or the name server may be down.
    Unresolved,
}

/// The answer to an attempt to open a connection.
pub(crate) type OpenResult = Result<Welcome, OpenError>;

impl OpenError {
    /// Whether no process of this network runs at the address, or one that has begun to leave.
    pub(crate) fn shows_absence(&self) -> bool {
        match self {
            OpenError::Unreachable | OpenError::Garbage => true,
            OpenError::Refused(refusal) => {
                matches!(refusal.reason, Refused::Leaving | Refused::Network)
            }
            OpenError::TimedOut | OpenError::Local | OpenError::Unresolved => false,
        }
    }

    /// Whether the failure proves nothing about the process at that address. Either no process was
    /// dialled, or the one that answered has another version. Counting that as a death would remove
    /// the first members to be upgraded.
    pub(crate) fn proves_nothing(&self) -> bool {
        match self {
            OpenError::Local | OpenError::Unresolved => true,
            OpenError::Refused(refusal) => refusal.reason == Refused::Version,
            OpenError::Unreachable | OpenError::TimedOut | OpenError::Garbage => false,
        }
    }
}

/// Why a connection could not be opened, for the log and for operators.
impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            OpenError::Unreachable => "connection refused",
            OpenError::TimedOut => "no answer in time",
            OpenError::Refused(refusal) => refusal.reason.words(),
            OpenError::Garbage => "something else listens there",
            OpenError::Local => "this process has no network, or no descriptors or memory left",
            OpenError::Unresolved => "its name leads to no address yet",
        })
    }
}
