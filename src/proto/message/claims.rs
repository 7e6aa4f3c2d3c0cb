//! The messages between a peer and a seed about claims, and their forms on the wire.
//!
//! Every message has the form of one of [`Claims`], so protocol version 10 carries them all. A seed
//! that keeps no lines refuses token 0, and the refusal shows whether the name is free. So the messages
//! about lines are requests for token 0 (docs/protocol.md, 2.12).

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::breach::Breach;
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;

/// Longest name in bytes.
pub const MAX_NAME: usize = 255;
/// Shortest and longest lease. A shorter one would end during a pause of the holder's machine. After
/// a crash, nobody gets the name until the lease is over.
pub const LEASES: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(600));
/// Maximum number of names that are held at the same time. A network needs one for each of its tasks,
/// and a seed sends all held ones to the others every two seconds.
pub(crate) const MAX_NAMES: usize = 4_096;
/// Interval at which a peer repeats its ticket, and each request that has no answer. Seeds know by it
/// that a waiter still runs.
pub(crate) const REPEAT: Duration = Duration::from_millis(200);
/// Minimum time in which a quorum has to answer, also if the caller does not wait for the name.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of one grant of a name. It rises with each grant.
pub(crate) type FencingToken = u64;

/// One entry in the list of held names.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NamedClaim {
    pub name: Arc<str>,
    /// The fencing token of the latest grant. It rises with each grant of the name.
    pub token: FencingToken,
    /// None once the name is free again.
    pub holder: Option<Addr>,
    /// Milliseconds until the lease ends, unless the holder renews it.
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
    Held { by: Addr, token: FencingToken },
    /// An earlier grant had a greater token. The value is the least that this seed accepts.
    Low(u64),
    /// The seed may not vote on names yet.
    Unready,
}

/// Messages about claims, as they are on the wire. The head of this file has the meaning of token 0.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Claims {
    /// A peer requests a name from a seed, or renews its lease.
    Request {
        name: Arc<str>,
        token: FencingToken,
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
    Answer { name: Arc<str>, token: FencingToken, sent: u64, vote: ClaimVote },
    /// A peer gives a name up. `held` is false if it only withdraws a request.
    Release { name: Arc<str>, token: FencingToken, held: bool },
    /// A seed reports that a name is free. `place` is the peer's place among those that wait.
    Free { name: Arc<str>, place: u32 },
    /// A peer requests all names that a seed has.
    List { request: u64 },
    /// The votes of a seed. With a `request`, it answers that `List` and has only the seed's own
    /// votes. Without one it goes to another seed, before each comparison of registries.
    Table { request: Option<u64>, floor: u64, rows: Vec<TableRow> },
}

pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// A number in the line for a name. The least ticket is served first.
pub(crate) type Ticket = u64;

/// The token of a request that asks for no vote.
const NO_TOKEN: u64 = 0;
/// `sent` of the answer to a release. No request is sent at that time.
const RELEASED: u64 = 0;
/// `last` of a row whose peer has renewed the vote as the holder.
const RENEWED: u64 = 0;
/// The least tokens that stand for [`LineState::Full`] and [`LineState::Opening`].
const FULL: u64 = 0;
const OPENING: u64 = u64::MAX;

/// A request for a vote, or for its renewal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VoteRequest {
    pub name: Arc<str>,
    pub token: FencingToken,
    pub lease: Duration,
    /// The time of the request by the peer's clock. The answer repeats it.
    pub sent: Time,
    /// Whether a quorum has confirmed the claim.
    pub holds: bool,
    /// Whether the peer wants [`ToClaimant::Free`]. Only peers that take no tickets set it.
    pub waits: bool,
}

/// A message of a peer to a seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ToVoter {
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
    /// Enters the line for a name, or leaves it if not `stands`. Answered with [`ToClaimant::Line`].
    Wait {
        name: Arc<str>,
        ticket: Ticket,
        stands: bool,
    },
    Request(VoteRequest),
    /// Ends a vote. `held` is false if no quorum had confirmed the claim.
    Release {
        name: Arc<str>,
        token: FencingToken,
        held: bool,
    },
}

impl ToVoter {
    /// `list` is the number of the seed list by which the peer counts the quorum.
    pub fn encode(self, list: u64) -> Claims {
        // The answer repeats only `sent`, so its last bit shows which question is answered.
        let question = |name, number: u64, is_read: bool, waits| Claims::Request {
            name,
            token: NO_TOKEN,
            lease: millis(LEASES.0),
            list,
            sent: number << 1 | u64::from(!is_read),
            waits,
            holds: is_read,
        };
        match self {
            Self::Read { name, number, watches } => question(name, number, true, watches),
            Self::Wait { name, ticket, stands } => question(name, ticket, false, stands),
            Self::List { number } => Claims::List { request: number },
            Self::Request(VoteRequest { name, token, lease, sent, holds, waits }) => {
                let (lease, sent) = (millis(lease), sent.micros());
                Claims::Request { name, token, lease, list, sent, waits, holds }
            }
            Self::Release { name, token, held } => Claims::Release { name, token, held },
        }
    }

    /// Returns the message, and the number of the peer's seed list if the message has one.
    pub fn decode(message: Claims) -> Result<(Self, Option<u64>), Breach> {
        match message {
            Claims::Request { name, token, lease, list, sent, waits, holds } => {
                let lease = Duration::from_millis(lease);
                let is_sane = (1..=MAX_NAME).contains(&name.len())
                    && (LEASES.0..=LEASES.1).contains(&lease)
                    && token < u64::MAX - 1;
                let message = match (token, holds) {
                    _ if !is_sane => return Err(Breach),
                    (NO_TOKEN, true) => Self::Read { name, number: sent >> 1, watches: waits },
                    (NO_TOKEN, false) => Self::Wait { name, ticket: sent >> 1, stands: waits },
                    _ => {
                        let sent = Time::from_micros(sent);
                        Self::Request(VoteRequest { name, token, lease, sent, holds, waits })
                    }
                };
                Ok((message, Some(list)))
            }
            Claims::Release { name, token, held } => {
                Ok((Self::Release { name, token, held }, None))
            }
            Claims::List { request } => Ok((Self::List { number: request }, None)),
            Claims::Answer { .. } | Claims::Free { .. } | Claims::Table { .. } => Err(Breach),
        }
    }
}

/// The state of a name at one seed, for a peer that waits for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LineState {
    /// The name is free, and the peer is first in line. `least` is the least token that is accepted.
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
}

/// A vote in a [`Report`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReportedVote {
    pub claim: NamedClaim,
    /// Whether the peer has renewed the vote as the holder. Otherwise it may be a mere candidate.
    pub is_renewed: bool,
}

/// The votes of one seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Report {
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

/// A message of a seed to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ToClaimant {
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
    /// The name is free. It is sent only if the peer or the seed uses no tickets.
    Free {
        name: Arc<str>,
        place: u32,
    },
}

impl ToClaimant {
    pub fn encode(self) -> Claims {
        match self {
            Self::Report(Report { number, free, last_ticket, votes }) => {
                let row = |ReportedVote { claim, is_renewed }| {
                    let NamedClaim { name, token, holder, lease } = claim;
                    let votes = holder.map(|holder| (holder, token, lease)).into_iter().collect();
                    let last = if is_renewed { RENEWED } else { token };
                    TableRow { name, last, ended: 0, votes }
                };
                let free = free.map(|name| TableRow { name, last: 0, ended: 0, votes: Vec::new() });
                let rows = votes.into_iter().map(row).chain(free).collect();
                Claims::Table { request: Some(number), floor: last_ticket, rows }
            }
            Self::Line { name, ticket, state } => {
                let vote = match state {
                    LineState::Turn { least } => ClaimVote::Low(least),
                    LineState::Behind { by } => ClaimVote::Held { by, token: NO_TOKEN },
                    LineState::Voted { by, token } => ClaimVote::Held { by, token },
                    LineState::Opening => ClaimVote::Low(OPENING),
                    LineState::Full => ClaimVote::Low(FULL),
                    LineState::Unready => ClaimVote::Unready,
                };
                Claims::Answer { name, token: NO_TOKEN, sent: ticket << 1 | 1, vote }
            }
            Self::Vote { name, token, sent, vote } => {
                Claims::Answer { name, token, sent: sent.micros(), vote }
            }
            Self::Released { name, token } => {
                Claims::Answer { name, token, sent: RELEASED, vote: ClaimVote::Unready }
            }
            Self::Free { name, place } => Claims::Free { name, place },
        }
    }

    /// `own` is this peer's claim of a name. A seed without lines leaves that out when it answers a
    /// `Read`. Returns None if such a seed cannot answer yet.
    pub fn decode(
        message: Claims,
        own: impl FnOnce(&Arc<str>) -> Option<(Addr, u64)>,
    ) -> Result<Option<Self>, Breach> {
        Ok(Some(match message {
            Claims::Answer { name, token: NO_TOKEN, sent, vote } if sent & 1 == 1 => {
                let state = match vote {
                    ClaimVote::Low(FULL) => LineState::Full,
                    ClaimVote::Low(OPENING) => LineState::Opening,
                    ClaimVote::Low(least) => LineState::Turn { least },
                    ClaimVote::Held { by, token: NO_TOKEN } => LineState::Behind { by },
                    ClaimVote::Held { by, token } => LineState::Voted { by, token },
                    ClaimVote::Granted | ClaimVote::Unready => LineState::Unready,
                };
                Self::Line { name, ticket: sent >> 1, state }
            }
            Claims::Answer { name, token: NO_TOKEN, sent, vote } => {
                let voted = match vote {
                    ClaimVote::Held { by, token } => Some((by, token)),
                    ClaimVote::Low(_) => own(&name),
                    ClaimVote::Granted | ClaimVote::Unready => return Ok(None),
                };
                let votes = voted.map(|(holder, token)| (holder, token, 0)).into_iter().collect();
                let row = TableRow { name, last: u64::MAX, ended: 0, votes };
                Self::Report(report(sent >> 1, 0, vec![row]))
            }
            Claims::Answer { name, token, sent: RELEASED, .. } => Self::Released { name, token },
            Claims::Answer { name, token, sent, vote } => {
                Self::Vote { name, token, sent: Time::from_micros(sent), vote }
            }
            Claims::Free { name, place } => Self::Free { name, place },
            Claims::Table { request: Some(number), floor, rows } => {
                Self::Report(report(number, floor, rows))
            }
            _ => return Err(Breach),
        }))
    }
}

fn report(number: u64, last_ticket: Ticket, rows: Vec<TableRow>) -> Report {
    let mut report = Report { number, free: None, last_ticket, votes: Vec::new() };
    for TableRow { name, last, votes, .. } in rows {
        match votes.first() {
            Some(&(holder, token, lease)) => {
                let claim = NamedClaim { name, token, holder: Some(holder), lease };
                report.votes.push(ReportedVote { claim, is_renewed: last == RENEWED });
            }
            None => report.free = Some(name),
        }
    }
    report
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name() -> Arc<str> {
        "leader".into()
    }

    #[test]
    fn each_peer_message_round_trips() {
        let (lease, sent) = (LEASES.1, Time::from_micros(9));
        for flag in [false, true] {
            let request =
                VoteRequest { name: name(), token: 7, lease, sent, holds: flag, waits: !flag };
            for message in [
                ToVoter::Read { name: name(), number: 5, watches: flag },
                ToVoter::List { number: 5 },
                ToVoter::Wait { name: name(), ticket: 1 << 52, stands: flag },
                ToVoter::Request(request.clone()),
                ToVoter::Release { name: name(), token: 7, held: flag },
            ] {
                assert_eq!(ToVoter::decode(message.clone().encode(3)).unwrap().0, message);
            }
        }
    }

    #[test]
    fn each_seed_message_round_trips() {
        let by: Addr = ([127, 0, 0, 1], 6000).into();
        let claim = NamedClaim { name: name(), token: 7, holder: Some(by), lease: 9 };
        let votes =
            [false, true].map(|is_renewed| ReportedVote { claim: claim.clone(), is_renewed });
        let states = [
            LineState::Turn { least: 1 },
            LineState::Behind { by },
            LineState::Voted { by, token: 7 },
            LineState::Opening,
            LineState::Full,
            LineState::Unready,
        ];
        let (sent, vote) = (Time::from_micros(9), ClaimVote::Low(8));
        let others = [
            ToClaimant::Report(Report {
                number: 4,
                free: None,
                last_ticket: 3,
                votes: votes.into(),
            }),
            ToClaimant::Report(Report {
                number: 4,
                free: Some(name()),
                last_ticket: 3,
                votes: vec![],
            }),
            ToClaimant::Vote { name: name(), token: 7, sent, vote },
            ToClaimant::Released { name: name(), token: 7 },
            ToClaimant::Free { name: name(), place: 2 },
        ];
        let lines = states.map(|state| ToClaimant::Line { name: name(), ticket: 6, state });
        for message in lines.into_iter().chain(others) {
            assert_eq!(ToClaimant::decode(message.clone().encode(), |_| None), Ok(Some(message)));
        }
    }
}
