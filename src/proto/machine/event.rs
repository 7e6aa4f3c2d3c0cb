//! The events of the shared log, word for word as in docs/reference/log.md.

use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;

use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::limits::{Drops, Limit};
use crate::proto::base::time::Time;
use crate::proto::membership::change::ChangeKind;
use crate::proto::membership::registry::Status;
use crate::proto::message::Records;
use crate::proto::message::topic::split_topic;

/// How important an event is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Severity {
    /// The process exits.
    Error,
    /// A user should take action.
    Warn,
    /// Part of the network's normal operation.
    Info,
    /// Only useful for troubleshooting.
    Debug,
}

/// The costly lines that a peer makes about messages and writes. They are formatted at once, so a
/// program whose level would drop them does without.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CostlyLines {
    /// The level down to which `gossip received` names the origin. None if it never does.
    pub origins_level: Option<Severity>,
    /// Whether each message with a topic gets a line even in a batch.
    pub has_batched_topics: bool,
    /// Whether each copy that is sent, or dropped as a duplicate, gets a line.
    pub has_copies: bool,
    /// Whether each write and delete of a key gets a line.
    pub has_writes: bool,
}

impl CostlyLines {
    /// The lines that a log of this level shows.
    pub(crate) fn at(level: Severity) -> Self {
        let is_debug = Severity::Debug <= level;
        Self {
            origins_level: Some(level),
            has_batched_topics: is_debug,
            has_copies: is_debug,
            has_writes: is_debug,
        }
    }
}

/// A log line, without its time, level and process name.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs)] // the names are the keys that docs/reference/log.md explains
pub enum Event {
    /// A seed has started. There are `of` seeds, and a decision needs `quorum` votes.
    SeedListening { quorum: usize, of: usize },
    /// A peer has started.
    PeerListening { incarnation: Incarnation },
    /// This seed proposes a registration to all seeds.
    RegistrationProposed { peer: Addr, incarnation: Incarnation },
    /// This seed has voted on a change.
    Vote { on: ChangeKind, peer: Addr, accept: bool, reason: String, incarnation: Incarnation },
    /// A quorum has accepted a registration.
    RegistrationCommitted { peer: Addr, incarnation: Incarnation, votes: usize, of: usize },
    /// A registration did not reach a quorum.
    RegistrationRejected { peer: Addr, votes: usize, of: usize, reason: String },
    /// This seed proposes a death that `reporters` have detected.
    DeadNodeProposed { peer: Addr, reporters: Vec<Addr>, incarnation: Incarnation },
    /// A quorum has accepted a death.
    DeadNodeCommitted { peer: Addr, votes: usize, of: usize, incarnation: Incarnation },
    /// A proposed death did not reach a quorum.
    DeadNodeRejected { peer: Addr, votes: usize, of: usize, reason: String },
    /// A quorum has accepted a leave.
    LeaveCommitted { peer: Addr, votes: usize, of: usize, incarnation: Incarnation },
    /// A leave did not reach a quorum.
    LeaveRejected { peer: Addr, votes: usize, of: usize, reason: String },
    /// The registry has this many members after a change.
    PeerList { size: usize },

    /// `seed` has accepted this peer, bringing the total to `count` seeds.
    Registered { seed: Addr, count: usize, quorum: usize },
    /// A seed has sent its list after a registration.
    PeerListReceived {
        seed: Addr,
        /// The list as it arrived, including members that are gone.
        frames: Vec<Records>,
    },
    /// A link is up. This peer now has `degree` links.
    NeighbourUp { peer: Addr, degree: usize },
    /// A link is down. This peer has `degree` links left.
    NeighbourDown { peer: Addr, degree: usize },
    /// This peer has published a message.
    GossipSent { message: Bytes },
    /// A message has arrived for the first time.
    GossipReceived { message: Bytes, from: Addr },
    /// This peer suspects a member.
    Suspected { peer: Addr, reason: &'static str },
    /// Another peer has reported its suspicion.
    SuspectNotice { peer: Addr, from: Addr },
    /// A suspected member is alive.
    SuspicionRefuted { peer: Addr, by: Addr },
    /// Witnesses have confirmed that the suspected `peer` is not responding.
    PeerLevelConsensus { peer: Addr, witnesses: Vec<Addr> },
    /// This peer reports a death with this message.
    DeadNodeMessage { text: String },
    /// This peer's member list now records `peer` as dead.
    DeadNodeConfirmed {
        peer: Addr,
        /// The seed that reported the death. `None` in a network without seeds.
        seed: Option<Addr>,
        votes: usize,
        of: usize,
    },

    /// Another process's clock differs from the local clock.
    ClockSkew {
        peer: Addr,
        /// How far ahead its clock is, in milliseconds.
        ahead: i64,
    },

    /// Something was dropped because of a limit. The protocol reports every occurrence. The node
    /// counts them, and logs one line an hour for each kind.
    OverLimit {
        limit: Limit,
        /// The sender of the dropped item, if known.
        from: Option<Addr>,
        /// Number of occurrences.
        times: u64,
    },

    /// An event that other processes log as well, or that was logged a moment ago. It is logged at
    /// debug level.
    Aside(Box<Event>),

    /// Any other event: a fixed message followed by key-value pairs.
    Note { severity: Severity, what: &'static str, keys: Vec<(&'static str, String)> },
}

impl Event {
    /// Demotes the event to debug level unless `worth` is true.
    pub(crate) fn aside_unless(self, worth: bool) -> Self {
        if worth { self } else { Event::Aside(Box::new(self)) }
    }

    /// Throttles `OverLimit` events to one per limit per hour, and passes other events through.
    /// Returns None for a suppressed event, whose count is added to the next logged one.
    pub(crate) fn counted(self, now: Time, drops: &mut Drops) -> Option<Self> {
        let Event::OverLimit { limit, from, times } = self else { return Some(self) };
        let times = drops.count(now, limit, times)?;
        Some(Event::OverLimit { limit, from, times })
    }

    /// The form in which an event is kept in memory. An event with a long payload or list becomes a
    /// note with the same words and shortened values.
    pub(crate) fn into_kept(self) -> Self {
        let what = match &self {
            Event::GossipSent { message } if message.len() > SHOWN_PAYLOAD => "gossip sent",
            Event::GossipReceived { message, .. } if message.len() > SHOWN_PAYLOAD => {
                "gossip received"
            }
            Event::PeerListReceived { frames, .. } if count_records(frames) > KEPT_MEMBERS => {
                "peer list received"
            }
            _ => return self,
        };

        let keys = self.fields().into_iter().map(|(key, value)| (key, value.shortened()));
        Event::Note { severity: self.severity(), what, keys: keys.collect() }
    }

    /// The line about a received message. It names the origin if the log shows it.
    /// [`Event::GossipReceived`] has no field for that, but costs nothing until it is written.
    pub(crate) fn received(message: Bytes, origin: Addr, from: Addr, lines: CostlyLines) -> Self {
        let severity = severity_of_gossip(&message);
        if lines.origins_level.is_none_or(|level| level < severity) {
            return Event::GossipReceived { message, from };
        }

        let fields = gossip(&message).into_iter().map(|(key, value)| (key, value.text()));
        let addresses = [("from", from.to_string()), ("origin", origin.to_string())];
        Event::Note { severity, what: "gossip received", keys: fields.chain(addresses).collect() }
    }

    /// Whether a busy node logs this event thousands of times a second.
    pub(crate) fn is_routine(&self) -> bool {
        const ROUTINE: [&str; 4] =
            ["gossip sent", "gossip received", "claim granted", "claim released"];
        matches!(self, Event::OverLimit { .. })
            || self.severity() == Severity::Debug
            || ROUTINE.contains(&self.words())
    }

    /// How important the event is.
    pub fn severity(&self) -> Severity {
        match self {
            Event::Note { severity, .. } => *severity,
            Event::Aside(_) => Severity::Debug,
            Event::GossipSent { message } | Event::GossipReceived { message, .. } => {
                severity_of_gossip(message)
            }
            // These limits lose no message. It only takes another way.
            Event::OverLimit { limit: Limit::Forwarded | Limit::Own, .. } => Severity::Info,
            // Each burst turns the list over. A peer that misses a message for that reason warns.
            Event::OverLimit { limit: Limit::Messages, .. } => Severity::Info,
            Event::RegistrationRejected { .. }
            | Event::DeadNodeRejected { .. }
            | Event::LeaveRejected { .. }
            | Event::Suspected { .. }
            | Event::OverLimit { .. }
            | Event::ClockSkew { .. } => Severity::Warn,
            _ => Severity::Info,
        }
    }
}

/// The value of one field of an event.
#[derive(Clone)]
pub enum Field<'a> {
    /// A value that needs no quotes: an address, or one of a few fixed words.
    Plain(&'a dyn fmt::Display),
    /// A number.
    Number(u64),
    /// Number of votes and number of eligible voters, shown as `2/3`.
    Votes(usize, usize),
    /// Any string.
    Text(Cow<'a, str>),
    /// Addresses, in order.
    Addrs(Cow<'a, [Addr]>),
    /// A published payload. Long payloads are truncated.
    Payload(&'a [u8]),
}

/// Maximum bytes of a payload that are shown.
const SHOWN_PAYLOAD: usize = 256;

/// Maximum number of members kept in an event for programs that follow the log. A line in the log
/// file shows fewer.
const KEPT_MEMBERS: usize = 1_000;

/// A payload as text. A truncated payload ends in `...(+N more)`.
fn shown(payload: &[u8]) -> String {
    let start = payload.get(..SHOWN_PAYLOAD).unwrap_or(payload);
    let text = String::from_utf8_lossy(start);
    match payload.len() - start.len() {
        0 => text.into_owned(),
        more => format!("{text}...(+{more} more)"),
    }
}

fn count_records(frames: &[Records]) -> usize {
    frames.iter().map(|frame| frame.len()).sum()
}

fn count(number: usize) -> Field<'static> {
    Field::Number(u64::try_from(number).unwrap_or(u64::MAX))
}

fn addrs(addrs: &[Addr]) -> Field<'_> {
    Field::Addrs(Cow::Borrowed(addrs))
}

fn text(text: &str) -> Field<'_> {
    Field::Text(Cow::Borrowed(text))
}

impl Field<'_> {
    /// The value without quotes.
    pub fn text(&self) -> String {
        match self {
            Field::Text(text) => text.to_string(),
            Field::Addrs(addrs) if addrs.is_empty() => String::new(),
            Field::Payload(payload) => shown(payload),
            other => other.to_string(),
        }
    }

    /// The value without quotes. A truncated list ends in `...(+N more)`.
    fn shortened(&self) -> String {
        match self {
            Field::Addrs(addrs) if addrs.len() > KEPT_MEMBERS => {
                let (first, more) = addrs.split_at(KEPT_MEMBERS);
                format!("{}...(+{} more)", Addr::join(first), more.len())
            }
            other => other.text(),
        }
    }
}

/// The value as printed in a log line. It is quoted if it is empty, or has a space, a control
/// character, a quote or a backslash. It never takes more than one line.
impl fmt::Display for Field<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Field::Plain(value) => value.fmt(f),
            Field::Number(number) => number.fmt(f),
            Field::Votes(votes, of) => write!(f, "{votes}/{of}"),
            Field::Text(text) => quoted(text, f),
            Field::Addrs(addrs) if addrs.is_empty() => f.write_str("\"\""),
            Field::Addrs(addrs) => {
                for (i, addr) in addrs.iter().enumerate() {
                    if i > 0 {
                        f.write_str(",")?;
                    }
                    write!(f, "{addr}")?;
                }
                Ok(())
            }
            Field::Payload(payload) => quoted(&shown(payload), f),
        }
    }
}

/// The fields of a message: its payload, and its topic if it has one.
fn gossip(message: &Bytes) -> Vec<(&'static str, Field<'_>)> {
    match split_topic(message) {
        (None, payload) => vec![("message", Field::Payload(payload))],
        (Some(topic), payload) => vec![
            ("topic", Field::Text(topic.into())),
            ("bytes", Field::Text(payload.len().to_string().into())),
        ],
    }
}

/// The level of the line about a message. One with a topic is an application's data, so it is
/// logged only for debugging, and without its text.
fn severity_of_gossip(message: &[u8]) -> Severity {
    if split_topic(message).0.is_some() { Severity::Debug } else { Severity::Info }
}

/// Whether a character makes a value need quotes in a log line.
fn needs_quotes(c: char) -> bool {
    c.is_whitespace() || c.is_control() || c == '"' || c == '\\'
}

/// Writes a text, with quotes and escapes if it is empty or has a character that needs them.
fn quoted(text: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    // Most texts are ASCII, which is much faster to check. `&` checks each byte without a branch.
    let is_plain_ascii = text.bytes().fold(true, |is_plain, byte| {
        is_plain & byte.is_ascii_graphic() & (byte != b'"') & (byte != b'\\')
    });
    let is_plain = is_plain_ascii || !text.chars().any(needs_quotes);

    if is_plain && !text.is_empty() { f.write_str(text) } else { write!(f, "{text:?}") }
}

/// One line of the log, without its time, its level and the name of the process.
impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.words())?;
        for (key, value) in &self.fields() {
            write!(f, " {key}={value}")?;
        }
        Ok(())
    }
}

/// The name of a field, and its value.
pub type Named<'a> = (&'static str, Field<'a>);

impl Event {
    /// The words to grep for (docs/reference/log.md).
    pub fn words(&self) -> &str {
        match self {
            Event::SeedListening { .. } | Event::PeerListening { .. } => "listening",
            Event::RegistrationProposed { .. } => "registration proposed",
            Event::Vote { .. } => "vote",
            Event::RegistrationCommitted { .. } => "registration committed",
            Event::RegistrationRejected { .. } => "registration rejected",
            Event::DeadNodeProposed { .. } => "dead-node proposed",
            Event::DeadNodeCommitted { .. } => "dead-node committed",
            Event::DeadNodeRejected { .. } => "dead-node rejected",
            Event::LeaveCommitted { .. } => "leave committed",
            Event::LeaveRejected { .. } => "leave rejected",
            Event::PeerList { .. } => "peer list",
            Event::Registered { .. } => "registered",
            Event::PeerListReceived { .. } => "peer list received",
            Event::NeighbourUp { .. } => "neighbour up",
            Event::NeighbourDown { .. } => "neighbour down",
            Event::GossipSent { .. } => "gossip sent",
            Event::GossipReceived { .. } => "gossip received",
            Event::Suspected { .. } => "suspected",
            Event::SuspectNotice { .. } => "suspect notice",
            Event::SuspicionRefuted { .. } => "suspicion refuted",
            Event::PeerLevelConsensus { .. } => "peer-level consensus",
            Event::DeadNodeMessage { text } => text,
            Event::DeadNodeConfirmed { .. } => "dead node confirmed",
            Event::ClockSkew { .. } => "clock skew",
            Event::OverLimit { .. } => "over the limit",
            Event::Aside(event) => event.words(),
            Event::Note { what, .. } => what,
        }
    }

    /// The keys and values that follow the words of this event in its log line, in the order of
    /// docs/reference/log.md.
    pub fn fields(&self) -> Vec<Named<'_>> {
        use Field::{Number, Plain, Votes};
        match self {
            Event::SeedListening { quorum, of } => {
                vec![("quorum", count(*quorum)), ("of", count(*of))]
            }
            Event::PeerListening { incarnation } => vec![("incarnation", Number(*incarnation))],
            Event::RegistrationProposed { peer, incarnation } => {
                vec![("peer", Plain(peer)), ("incarnation", Number(*incarnation))]
            }
            Event::RegistrationRejected { peer, votes, of, reason }
            | Event::DeadNodeRejected { peer, votes, of, reason }
            | Event::LeaveRejected { peer, votes, of, reason } => {
                vec![("peer", Plain(peer)), ("votes", Votes(*votes, *of)), ("reason", text(reason))]
            }
            Event::DeadNodeCommitted { peer, votes, of, incarnation }
            | Event::LeaveCommitted { peer, votes, of, incarnation } => {
                vec![
                    ("peer", Plain(peer)),
                    ("votes", Votes(*votes, *of)),
                    ("incarnation", Number(*incarnation)),
                ]
            }
            Event::PeerList { size } => vec![("size", count(*size))],
            Event::NeighbourUp { peer, degree } | Event::NeighbourDown { peer, degree } => {
                vec![("peer", Plain(peer)), ("degree", count(*degree))]
            }
            Event::GossipSent { message } => gossip(message),
            Event::Suspected { peer, reason } => {
                vec![("peer", Plain(peer)), ("reason", text(reason))]
            }
            Event::SuspectNotice { peer, from } => {
                vec![("peer", Plain(peer)), ("from", Plain(from))]
            }
            Event::SuspicionRefuted { peer, by } => vec![("peer", Plain(peer)), ("by", Plain(by))],
            Event::DeadNodeMessage { .. } => Vec::new(),
            Event::Aside(event) => event.fields(),
            Event::Note { keys, .. } => {
                keys.iter().map(|(key, value)| (*key, text(value))).collect()
            }
            Event::Vote { on, peer, accept, reason, incarnation } => vec![
                ("on", text(on.words())),
                ("peer", Plain(peer)),
                ("accept", Plain(accept)),
                ("reason", text(reason)),
                ("incarnation", Number(*incarnation)),
            ],
            Event::RegistrationCommitted { peer, incarnation, votes, of } => {
                vec![
                    ("peer", Plain(peer)),
                    ("incarnation", Number(*incarnation)),
                    ("votes", Votes(*votes, *of)),
                ]
            }
            Event::PeerLevelConsensus { peer, witnesses } => {
                vec![("peer", Plain(peer)), ("witnesses", addrs(witnesses))]
            }
            Event::GossipReceived { message, from } => {
                let mut fields = gossip(message);
                fields.push(("from", Plain(from)));
                fields
            }
            Event::DeadNodeProposed { peer, reporters, incarnation } => {
                vec![
                    ("peer", Plain(peer)),
                    ("reporters", addrs(reporters)),
                    ("incarnation", Number(*incarnation)),
                ]
            }
            Event::Registered { seed, count, quorum } => {
                vec![("seed", Plain(seed)), ("count", Votes(*count, *quorum))]
            }
            Event::PeerListReceived { seed, frames } => list_fields(seed, frames),
            Event::DeadNodeConfirmed { peer, seed, votes, of } => {
                let seed = seed.as_ref().map_or_else(|| text("none"), |seed| Plain(seed));
                vec![("peer", Plain(peer)), ("seed", seed), ("votes", Votes(*votes, *of))]
            }
            Event::ClockSkew { peer, ahead } => skew_fields(peer, *ahead),
            Event::OverLimit { limit, from, times } => {
                let mut fields = vec![("limit", text(limit.label()))];
                fields.extend(from.as_ref().map(|from| ("from", Plain(from))));
                fields.push(("times", Number(*times)));
                fields.push(("reason", text(limit.words())));
                fields
            }
        }
    }
}

/// The fields of a member list from a seed. Records of former members are left out.
fn list_fields<'a>(seed: &'a Addr, frames: &[Records]) -> Vec<Named<'a>> {
    let records = frames.iter().flat_map(|frame| frame.iter());
    let alive = records.filter(|(_, record)| record.status == Status::Alive);
    let peers: Vec<Addr> = alive.map(|(peer, _)| *peer).collect();
    let size = count(peers.len());
    vec![("seed", Field::Plain(seed)), ("size", size), ("peers", Field::Addrs(peers.into()))]
}

fn skew_fields(peer: &Addr, ahead: i64) -> Vec<Named<'_>> {
    let words = crate::proto::base::time::offset_words(ahead);
    let advice = format!("the clock of {peer} is {words} of ours: set the wrong one right");
    let offset = format!("{:+}s", ahead / 1_000);
    vec![
        ("peer", Field::Plain(peer)),
        ("offset", Field::Text(offset.into())),
        ("advice", Field::Text(advice.into())),
    ]
}
