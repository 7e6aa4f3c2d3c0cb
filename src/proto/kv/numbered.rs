//! The frequent messages of the store, with numbers for replicas and with only the changes of a
//! context. The hosts convert them (`net::codec::Numbering`), so no
//! machine sees one.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::value::Value;
use crate::proto::base::replica_name::Name;
use crate::proto::base::time::Time;

/// `(index, time to live)` of an expiring value. The index counts the writes or versions in one
/// message, from 0.
pub(crate) type ValueTtl = (u32, Duration);
/// Numbers of replicas, each with a count.
pub(crate) type Entries = Vec<(u32, u64)>;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Numbered {
    /// Whether the numbers begin at 0 again, and the last context counts as empty.
    pub is_first: bool,
    /// The replicas that get the next numbers.
    pub names: Vec<Name>,
    pub message: NumberedMessage,
}

/// A context has only the entries that differ from the last context with the same urgency
/// ([`Numbered::goes_ahead`]), and 0 for an entry that is gone.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum NumberedMessage {
    Write(Box<NumberedWrite>, Vec<ValueTtl>),
    Writes(Vec<NumberedWrite>, Vec<ValueTtl>),
    Raised(Entries),
    Context {
        context: Entries,
        answer: bool,
    },
    Offer(Entries),
    Accept(Entries),
    Decline(Entries),
    /// `Writes`, each with its `Write::more`.
    Batches(Vec<(NumberedWrite, bool)>, Vec<ValueTtl>),
}

/// The fields of a `Write`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NumberedWrite {
    pub dot: (u32, u64),
    pub clock: Entries,
    pub extra: Entries,
    pub floor: Entries,
    pub own: u64,
    pub lamport: u64,
    pub at: Time,
    pub key: Arc<str>,
    pub replaces: Entries,
    pub value: Option<Value>,
}

impl Numbered {
    /// Whether this message may overtake queued payloads. It is as urgent as the message that it
    /// stands for.
    pub(crate) fn goes_ahead(&self) -> bool {
        matches!(self.message, NumberedMessage::Accept(_) | NumberedMessage::Decline(_))
    }
}
