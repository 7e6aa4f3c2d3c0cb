//! Converts between the product's messages and those of protocol versions 9 and 10
//! (docs/protocol.md, appendix).
//!
//! Version 10 has no messages of its own for several conversations, and sends them in the fields of
//! others. Only this file knows how. The codec uses it for older nodes, and the released interfaces
//! use it for older programs.
//!
//! A message that has no valid meaning stays an [`Envelope::Base`], which the machine ignores or
//! refuses.

use std::borrow::Cow;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::protocol_version::VERSION_10;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::membership::registry::{Record, Status};
use crate::proto::message::call::{
    CALL_NUMBERS, Call, CallKind, MAX_REPLY_TIMEOUT, REPLY_TIMEOUT, Undelivered,
};
use crate::proto::message::claims::{
    ClaimVote, FencingToken, LONGEST_LEASE, LineState, NamedClaim, Report, ReportedVote,
    SHORTEST_LEASE, TableRow, Ticket, ToClaimant, ToVoter, VoteRequest, millis,
};
use crate::proto::message::lineage::{Founding, Introduction, Origin};
use crate::proto::message::signal::{self, Exchange, Intake, Offer, Signal};
use crate::proto::message::{
    Answer, Broadcast, Calls, Claims, Detection, Envelope, Greeting, Hello, Members, Message,
    Refusal, Refused, Response, Runs, StoreSync, Tag,
};

/// The meaning of a received message of protocol version 10, as the machines take it. `sender` is
/// the address of its sender, if that is known.
///
/// Version 10 sends several conversations in the fields of other messages. A message that carries
/// none of them stays as it is.
pub(crate) fn read(message: Message, sender: Option<Addr>) -> Envelope {
    let meaning = match message {
        Message::Calls(calls) => return read_call(calls).into(),
        Message::Members(members) => return read_members(members),
        Message::Broadcast(Broadcast::Have(ref have)) => read_signal(have).map(Envelope::from),
        Message::StoreSync(ref sync) => read_exchange(sync).map(Envelope::from),
        Message::Claims(ref claims) => read_claims(claims.clone()),
        // A peer that suspects itself requests a probe.
        Message::Detection(Detection::SuspectNotice { peer, incarnation })
            if Some(peer) == sender =>
        {
            Some(Envelope::ProbeMe { address: peer, incarnation })
        }
        _ => None,
    };

    meaning.unwrap_or(Envelope::Base(message))
}

/// A message in the form of protocol version 10. None if that version has no form for it.
pub(crate) fn write(envelope: &Envelope) -> Option<Cow<'_, Message>> {
    Some(Cow::Owned(match envelope {
        Envelope::Base(message) => return Some(Cow::Borrowed(message)),
        Envelope::Flow(signal) => write_signal(signal)?.into(),
        Envelope::Exchange(step) => write_exchange(step).into(),
        Envelope::ToVoter { list, message } => write_to_voter(message.clone(), *list)?.into(),
        Envelope::ToClaimant(message) => write_to_claimant(message.clone())?.into(),
        Envelope::Members { message, foundings } => {
            write_members(message.clone(), foundings).into()
        }
        // A peer requests a probe by suspecting itself.
        &Envelope::ProbeMe { address: peer, incarnation } => {
            Detection::SuspectNotice { peer, incarnation }.into()
        }
        Envelope::Call(call) => write_call(call.clone())?.into(),
        _ => return None,
    }))
}

/// Like [`write()`], without a copy of a message that has the same form in both versions.
pub(crate) fn into_message(envelope: Envelope) -> Option<Message> {
    match envelope.earlier_form(VERSION_10).unwrap_or(envelope) {
        Envelope::Base(message) => Some(message),
        other => write(&other).map(Cow::into_owned),
    }
}

// Flow control. A signal is a `Have` whose entries have no runs. Their origin tags are its fields.

/// The first field of a signal. Its last byte is the kind.
const SIGNAL: u64 = u64::from_be_bytes(*b"signal:\0");
const HELLO: u64 = SIGNAL;
const MARK: u64 = SIGNAL | 1;
const RECEIPT: u64 = SIGNAL | 2;
const OFFER: u64 = SIGNAL | 3;
const ANSWER: u64 = SIGNAL | 4;
const FETCHING: u64 = SIGNAL | 5;

/// Reads a *signal*, a message that controls the flow of gossip over a link, from a node of
/// protocol version 10. That version has no such message, so a signal is disguised as an
/// announcement (`Have`). None for a real announcement, and for a signal that is too short or of an
/// unknown kind.
///
/// Each entry of an announcement has eight bytes that normally name a publisher. In a signal they
/// are one 64-bit *word*: first the kind of the signal, then its fields in order.
fn read_signal(have: &[(Tag, Runs)]) -> Option<Signal> {
    // A real announcement names messages, and a signal names none.
    let (_, first_runs) = have.first()?;
    if !first_runs.is_empty() {
        return None;
    }

    let words = &mut have.iter().map(|(word, _)| u64::from_be_bytes(*word));
    Some(match words.next()? {
        HELLO => Signal::Hello,
        MARK => Signal::Mark { serial: words.next()?, served: words.next()? },
        RECEIPT => Signal::Receipt(words.next()?, read_intake(words)?),
        OFFER => Signal::Offer(Offer {
            tag: words.next()?.to_be_bytes(),
            held_from: words.next()?,
            dropped_from: words.next()?,
            bytes: words.next()?,
            runs: read_runs(words)?,
        }),
        ANSWER => Signal::Answer(signal::Answer {
            tag: words.next()?.to_be_bytes(),
            serial: words.next()?,
            intake: read_intake(words)?,
            wanted: read_runs(words)?,
            declined: read_runs(words)?,
        }),
        FETCHING => Signal::Fetching(words.next()?.to_be_bytes(), words.next()?),
        _ => return None,
    })
}

fn read_intake(words: &mut impl Iterator<Item = u64>) -> Option<Intake> {
    Some(Intake { rate: words.next()?, is_backlogged: words.next()? != 0 })
}

/// Reads runs of message numbers, as [`words_of`] writes them.
fn read_runs(words: &mut impl Iterator<Item = u64>) -> Option<Runs> {
    let count = words.next()?;

    let mut runs = Runs::new();
    for _ in 0..count {
        let first = words.next()?;
        let length = words.next()?;
        runs.push((first, length));
    }
    Some(runs)
}

/// Runs of message numbers as words: their count, then the first number and the length of each.
fn words_of(runs: &Runs) -> Vec<u64> {
    let pairs = runs.iter().flat_map(|(first, length)| [*first, *length]);
    [runs.len() as u64].into_iter().chain(pairs).collect()
}

/// Writes a *signal*, a message that controls the flow of gossip over a link, for a node of
/// protocol version 10. That version has no such message, so it is disguised as an announcement
/// (`Have`). None for a signal that has no form in that version.
fn write_signal(signal: &Signal) -> Option<Broadcast> {
    // A signal is a list of 64-bit words: first its kind, then its fields in order.
    let word = u64::from_be_bytes;
    let words = match *signal {
        Signal::Hello => vec![HELLO],
        Signal::Mark { serial, served } => vec![MARK, serial, served],
        Signal::Receipt(serial, Intake { rate, is_backlogged }) => {
            vec![RECEIPT, serial, rate, is_backlogged.into()]
        }
        Signal::Offer(Offer { tag, held_from, dropped_from, bytes, ref runs }) => {
            [vec![OFFER, word(tag), held_from, dropped_from, bytes], words_of(runs)].concat()
        }
        Signal::Answer(signal::Answer { tag, serial, intake, ref wanted, ref declined }) => {
            let head = vec![ANSWER, word(tag), serial, intake.rate, intake.is_backlogged.into()];
            [head, words_of(wanted), words_of(declined)].concat()
        }
        Signal::Fetching(tag, number) => vec![FETCHING, word(tag), number],
        _ => return None,
    };

    // Each word takes the place of the eight bytes that name a publisher. Its entry announces no
    // messages, so a node that knows no signals ignores it.
    let entries = words.into_iter().map(|word| (word.to_be_bytes(), Runs::new()));
    Some(Broadcast::Have(entries.collect()))
}

// Offers of writes. A step is a `SnapshotPart` of round 0, which no snapshot has. A declined
// snapshot is one without writes.

/// The `round` of a snapshot part that is a step of an offer.
const NO_ROUND: u64 = 0;
/// The `part` that stands for each kind of step.
const OFFER_PART: u64 = 0;
const ACCEPT_PART: u64 = 1;
const DECLINE_PART: u64 = 2;
const END_PART: u64 = 3;

/// Reads the step of an offer of writes that a snapshot part of protocol version 10 carries. None
/// for a real part of a snapshot, and for any other message.
fn read_exchange(message: &StoreSync) -> Option<Exchange> {
    let StoreSync::SnapshotPart { round, part, context, .. } = message else { return None };

    // A part with a round belongs to a real snapshot, unless it is exactly the empty last part that
    // declines the round.
    if *round != NO_ROUND {
        let declined = Exchange::NoSnapshot(*round);
        let is_declined = context.is_empty() && *message == write_exchange(&declined);
        return is_declined.then_some(declined);
    }

    match *part {
        OFFER_PART => Some(Exchange::Offer(context.clone())),
        ACCEPT_PART => Some(Exchange::Accept(context.clone())),
        DECLINE_PART => Some(Exchange::Decline(context.clone())),
        END_PART => Some(Exchange::End),
        _ => None,
    }
}

/// Writes a step of an offer of writes as a snapshot part without entries, because protocol version
/// 10 has no message for such steps.
fn write_exchange(step: &Exchange) -> StoreSync {
    // No snapshot has the round `NO_ROUND`, so `part` is free to show the kind of the step.
    match step.clone() {
        Exchange::Offer(context) => empty_part(NO_ROUND, OFFER_PART, context),
        Exchange::Accept(context) => empty_part(NO_ROUND, ACCEPT_PART, context),
        Exchange::Decline(context) => empty_part(NO_ROUND, DECLINE_PART, context),
        Exchange::End => empty_part(NO_ROUND, END_PART, VersionVector::new()),
        // A declined snapshot is one without writes.
        Exchange::NoSnapshot(round) => empty_part(round, 0, VersionVector::new()),
    }
}

/// The last part of a snapshot, without entries.
fn empty_part(round: u64, part: u64, context: VersionVector) -> StoreSync {
    StoreSync::SnapshotPart {
        round,
        part,
        context,
        lamport: 0,
        seals: Default::default(),
        standing: Default::default(),
        entries: Default::default(),
        more: false,
    }
}

// Tickets and lines. They are requests for token 0. A seed that keeps no lines refuses that token,
// and its refusal shows whether the name is free. The answer repeats only `sent`, so the last bit
// of that field shows which question is answered.

/// The token of a request that asks for no vote.
const NO_TOKEN: u64 = 0;
/// The lease of such a request in milliseconds: the shortest valid one.
const QUESTION_LEASE: u64 = SHORTEST_LEASE.as_millis() as u64;
/// `sent` of the answer to a release. No request is sent at that time.
const RELEASED: u64 = 0;
/// `last` of a row whose peer has renewed the vote as the holder.
const RENEWED: u64 = 0;
/// The least tokens that stand for [`LineState::Full`] and [`LineState::Opening`].
const FULL: u64 = 0;
const OPENING: u64 = u64::MAX;

/// `sent` of a `Read` with this number, and of its answer. Its last bit is 0.
fn sent_of_read(number: u64) -> u64 {
    number << 1
}

/// `sent` of a `Wait` with this ticket, and of its answer. Its last bit is 1.
fn sent_of_wait(ticket: Ticket) -> u64 {
    ticket << 1 | 1
}

/// Converts a message about claims (locks) of protocol version 10, between a peer and a seed, to
/// its present form. None leaves the message unconverted. That is right for a table between seeds,
/// which has the same form in all versions. A request whose lease is out of range is then ignored
/// or refused by the machine.
///
/// Version 10 has no messages with which a peer reads a lock (`Read`), or enters or leaves the
/// queue of its waiters (`Wait`). Both are sent as a vote request for `NO_TOKEN`. Its `sent` is
/// then no time, but the number of the read or the waiter's ticket, shifted left by one bit. The
/// last bit serves only the answer, which echoes `sent`: it shows which of the two is answered.
fn read_claims(message: Claims) -> Option<Envelope> {
    Some(match message {
        Claims::Request { name, token, lease, list, sent, waits, holds } => {
            let lease = Duration::from_millis(lease);
            if !(SHORTEST_LEASE..=LONGEST_LEASE).contains(&lease) {
                return None;
            }

            // Without a token, `holds` distinguishes a `Read` from a `Wait`. `waits` then means
            // that a read also wants later changes (`watches`), or that a waiter enters the queue
            // rather than leaves it (`stands`).
            let message = if token != NO_TOKEN {
                let token = FencingToken(token);
                let sent = Time::from_micros(sent);
                ToVoter::Request(VoteRequest { name, token, lease, sent, holds, waits })
            } else if holds {
                ToVoter::Read { name, number: sent >> 1, watches: waits }
            } else {
                ToVoter::Wait { name, ticket: sent >> 1, stands: waits }
            };
            Envelope::ToVoter { list, message }
        }

        // In version 10 these two lack the number of the peer's seed list, so 0 stands in.
        Claims::Release { name, token, held } => {
            let message = ToVoter::Release { name, token: FencingToken(token), held };
            Envelope::ToVoter { list: 0, message }
        }
        Claims::List { request } => {
            Envelope::ToVoter { list: 0, message: ToVoter::List { number: request } }
        }

        // The other messages come from a seed. A table without a `request` is for another seed.
        Claims::Answer { name, token, sent, vote } => {
            read_seed_answer(name, token, sent, vote).into()
        }
        Claims::Free { name, place } => ToClaimant::Free { name, place }.into(),
        // A seed's report is disguised as a table, whose field `floor` carries the last ticket.
        Claims::Table { request, floor: last_ticket, rows } => {
            ToClaimant::Report(read_report(request?, last_ticket, rows)).into()
        }
    })
}

/// The meaning of a seed's `Claims::Answer` in protocol version 10. That one message answers four
/// kinds of requests about a lock, and its `token` and `sent` show which.
fn read_seed_answer(name: Arc<str>, token: u64, sent: u64, vote: ClaimVote) -> ToClaimant {
    // With a token, it acknowledges a release or answers a request for a vote.
    if token != NO_TOKEN {
        let token = FencingToken(token);
        if sent == RELEASED {
            return ToClaimant::Released { name, token };
        }
        return ToClaimant::Vote { name, token, sent: Time::from_micros(sent), vote };
    }

    // Otherwise `sent` is no time. If its last bit is set, the peer has asked to wait in the lock's
    // queue (its *line*), and the other bits are its ticket there.
    let answers_wait = sent & 1 == 1;
    if answers_wait {
        return ToClaimant::Line { name, ticket: sent >> 1, state: read_line_state(vote) };
    }

    // The peer has asked who holds the lock (`Read`). Only an old seed without queues answers that
    // here: it takes the question for a vote request, and refuses it. `Held` names the holder.
    // `Low` objects only to the token 0, so no other peer has the lock. `Granted` is no valid
    // answer here, so it counts as `Unready`, which reveals nothing about the lock.
    let number = sent >> 1;
    match vote {
        ClaimVote::Held { by, token } => {
            ToClaimant::Report(Report::of_holder(number, name, Some((by, token))))
        }
        ClaimVote::Low(_) => ToClaimant::NoRival { name, number },
        ClaimVote::Granted | ClaimVote::Unready => ToClaimant::Unready { name, number },
    }
}

/// Reads a seed's report from the rows of a table, as [`write_report`] writes it.
fn read_report(number: u64, last_ticket: Ticket, rows: Vec<TableRow>) -> Report {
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

/// The state of a line that a vote stands for in the answer to a `Wait`.
fn read_line_state(vote: ClaimVote) -> LineState {
    match vote {
        ClaimVote::Low(FULL) => LineState::Full,
        ClaimVote::Low(OPENING) => LineState::Opening,
        ClaimVote::Low(least) => LineState::Turn { least },
        ClaimVote::Held { by, token: NO_TOKEN } => LineState::Behind { by },
        ClaimVote::Held { by, token } => LineState::Voted { by, token: FencingToken(token) },
        ClaimVote::Granted | ClaimVote::Unready => LineState::Unready,
    }
}

/// The vote that stands for the state of a line. Protocol version 10 has no `Candidate`, so that is
/// sent as `Voted`.
fn write_line_state(state: LineState) -> ClaimVote {
    match state {
        LineState::Turn { least } => ClaimVote::Low(least),
        LineState::Behind { by } => ClaimVote::Held { by, token: NO_TOKEN },
        LineState::Voted { by, token } | LineState::Candidate { by, token } => {
            ClaimVote::Held { by, token: token.0 }
        }
        LineState::Opening => ClaimVote::Low(OPENING),
        LineState::Full => ClaimVote::Low(FULL),
        LineState::Unready => ClaimVote::Unready,
    }
}

/// Writes a peer's message about a claim (a lock) for a seed of protocol version 10. `list` is the
/// number of the peer's seed list. None if that version has no form for the message.
fn write_to_voter(message: ToVoter, list: u64) -> Option<Claims> {
    Some(match message {
        // Version 10 has no messages to read a lock, or to enter or leave (`stands`) the queue of
        // its waiters. So both are sent as vote requests for `NO_TOKEN`, which win no vote, and
        // `holds` shows which is meant. The answer repeats `sent`, so that field carries the read's
        // number or the waiter's ticket.
        ToVoter::Read { name, number, watches } => Claims::Request {
            name,
            token: NO_TOKEN,
            lease: QUESTION_LEASE,
            list,
            sent: sent_of_read(number),
            waits: watches,
            holds: true,
        },
        ToVoter::Wait { name, ticket, stands } => Claims::Request {
            name,
            token: NO_TOKEN,
            lease: QUESTION_LEASE,
            list,
            sent: sent_of_wait(ticket),
            waits: stands,
            holds: false,
        },

        ToVoter::List { number } => Claims::List { request: number },
        ToVoter::Request(VoteRequest { name, token, lease, sent, holds, waits }) => {
            Claims::Request {
                name,
                token: token.0,
                lease: millis(lease),
                list,
                sent: sent.micros(),
                waits,
                holds,
            }
        }
        ToVoter::Release { name, token, held } => Claims::Release { name, token: token.0, held },

        // Later versions have added these.
        ToVoter::Try(_)
        | ToVoter::ReleaseAfter { .. }
        | ToVoter::ReleaseWith { .. }
        | ToVoter::ReleaseUnconfirmed { .. } => {
            return None;
        }
    })
}

/// Writes a seed's message about a claim (a lock) for a peer of protocol version 10. None if that
/// version has no form for the message.
fn write_to_claimant(message: ToClaimant) -> Option<Claims> {
    Some(match message {
        ToClaimant::Report(report) => write_report(report),
        ToClaimant::Free { name, place } => Claims::Free { name, place },
        ToClaimant::Vote { name, token, sent, vote } => {
            Claims::Answer { name, token: token.0, sent: sent.micros(), vote }
        }

        // Version 10 has no answer to a release. So it is disguised as a vote whose `sent` no real
        // request has.
        ToClaimant::Released { name, token } => {
            Claims::Answer { name, token: token.0, sent: RELEASED, vote: ClaimVote::Unready }
        }

        // In version 10 a peer enters the queue of waiters (the *line*), or reads a lock, with a
        // vote request for `NO_TOKEN`. The answer repeats the `sent` of that request, and its vote
        // encodes the state of the lock.
        ToClaimant::Line { name, ticket, state } => {
            let vote = write_line_state(state);
            Claims::Answer { name, token: NO_TOKEN, sent: sent_of_wait(ticket), vote }
        }
        ToClaimant::NoRival { name, number } => {
            // "The least valid token is 1" objects only to the token, so no other peer has the
            // lock.
            let vote = ClaimVote::Low(1);
            Claims::Answer { name, token: NO_TOKEN, sent: sent_of_read(number), vote }
        }
        ToClaimant::Unready { name, number } => {
            let vote = ClaimVote::Unready;
            Claims::Answer { name, token: NO_TOKEN, sent: sent_of_read(number), vote }
        }

        // Later versions have added these.
        ToClaimant::NotFree { .. }
        | ToClaimant::VoteAfter { .. }
        | ToClaimant::VoteWith { .. }
        | ToClaimant::VoteUnconfirmed { .. } => {
            return None;
        }
    })
}

/// Writes a seed's report of its votes as a table, because protocol version 10 has no message for
/// reports. The table's `floor` carries the last ticket.
fn write_report(Report { number, free, last_ticket, votes }: Report) -> Claims {
    // Each vote is a row. Its `last` shows whether the holder has renewed the vote.
    let mut rows = Vec::with_capacity(votes.len() + usize::from(free.is_some()));
    for ReportedVote { claim, is_renewed } in votes {
        let NamedClaim { name, token, holder, lease } = claim;
        let last = if is_renewed { RENEWED } else { token };
        let votes = match holder {
            Some(holder) => vec![(holder, token, lease)],
            None => Vec::new(),
        };
        rows.push(TableRow { name, last, ended: 0, votes });
    }

    // A free lock is a row without votes.
    if let Some(name) = free {
        rows.push(TableRow { name, last: 0, ended: 0, votes: Vec::new() });
    }

    Claims::Table { request: Some(number), floor: last_ticket, rows }
}

// Direct requests. The bits of a number above `CALL_NUMBERS` are the time limit, and a query is a
// payload with a mark.

/// Unit of the time limit in a request's number, in milliseconds.
const LIMIT_UNIT: u64 = 10;
/// The first bytes of a query. They are invalid UTF-8, and unlikely in binary payloads.
const QUERY_MARK: &[u8] = b"\x00query\xff\x01";

/// The kind of a request, and its payload without the mark.
pub(super) fn read_request(payload: Bytes) -> (CallKind, Bytes) {
    if payload.starts_with(QUERY_MARK) {
        (CallKind::Query, payload.slice(QUERY_MARK.len()..))
    } else {
        (CallKind::Program, payload)
    }
}

/// The payload of a request, with the mark in front if it is a query.
pub(super) fn write_request(kind: CallKind, payload: Bytes) -> Bytes {
    match kind {
        CallKind::Program => payload,
        CallKind::Query => [QUERY_MARK, &payload].concat().into(),
    }
}

/// The meaning of a direct request or reply of protocol version 10.
///
/// That version has no field for the caller's time limit. The low bits of a number, below
/// `CALL_NUMBERS`, identify the request, and the bits above them are the limit.
fn read_call(message: Calls) -> Call {
    match message {
        // The number stays whole, because the reply has to repeat it.
        Calls::Request { number, payload } => {
            let limit = match number / CALL_NUMBERS {
                0 => REPLY_TIMEOUT, // the caller sends no limit
                units => Duration::from_millis(units * LIMIT_UNIT),
            };
            let (kind, payload) = read_request(payload);
            Call::Request { number, limit, kind, payload }
        }

        // The caller knows its request by the low bits alone.
        Calls::Reply { number, result } => {
            Call::Reply { number: number % CALL_NUMBERS, result: result.map_err(read_undelivered) }
        }
    }
}

/// Why a request was not delivered. Protocol version 10 sends only the text of the reason.
fn read_undelivered(why: String) -> Undelivered {
    if why == Undelivered::NotServed.to_string() {
        Undelivered::NotServed
    } else {
        Undelivered::Other(why)
    }
}

/// A direct request or reply in the form of protocol version 10. None if it has none.
fn write_call(message: Call) -> Option<Calls> {
    Some(match message {
        Call::Dropped { .. } => return None,
        Call::Request { number, limit, kind, payload } => {
            // The time limit travels in the high bits of the number. It is at least one unit,
            // because 0 means that the caller sends no limit.
            let units = millis(limit.min(MAX_REPLY_TIMEOUT)).div_ceil(LIMIT_UNIT).max(1);
            let number = number % CALL_NUMBERS + units * CALL_NUMBERS;
            Calls::Request { number, payload: write_request(kind, payload) }
        }
        Call::Reply { number, result } => {
            Calls::Reply { number, result: result.map_err(|why| why.to_string()) }
        }
    })
}

// Networks without seeds. A founding is a member that has left in the last incarnation. In a hello
// and a refusal, numbers are addresses.

/// First 64 bits of an address that carries a number. They are beside the prefix of host names.
const OF_NUMBERS: u128 = 0x0100_0000_0000_0001;

/// The records in a message about members. None for a digest.
fn records_of(message: &mut Members) -> Option<&mut Vec<(Addr, Record)>> {
    match message {
        Members::Handshake(records)
        | Members::Peers { records, .. }
        | Members::Changed(records) => Some(records),
        Members::Digest(_) => None,
    }
}

/// Takes the foundings out of a message about members. Protocol version 10 sends each as the record
/// of a member that has left in the last possible incarnation.
fn read_members(mut message: Members) -> Envelope {
    let mut foundings = Vec::new();
    if let Some(records) = records_of(&mut message) {
        records.retain(|(address, record)| {
            let is_founding =
                record.incarnation == Incarnation::MAX && record.status == Status::Left;
            if is_founding {
                foundings.push(Founding { at: record.at, by: *address });
            }
            !is_founding
        });
    }

    Envelope::members(message, foundings)
}

/// Adds the foundings to a message about members, as [`read_members`] reads them.
fn write_members(mut message: Members, foundings: &[Founding]) -> Members {
    if let Some(records) = records_of(&mut message) {
        records.extend(foundings.iter().map(|founding| {
            (founding.by, Record::plain(Incarnation::MAX, Status::Left, founding.at, []))
        }));
    }
    message
}

/// The meaning of a hello of version 10. A caller without seeds sends its introduction in `config`,
/// as numbers in the form of addresses: the flags, the dialled address, and the foundings.
pub(crate) fn read_hello(hello: Hello) -> Greeting {
    // A `config` that does not begin with two numbers is a real list of seeds.
    let mut numbers = hello.config.iter().map(to_number);
    let Some(flags) = numbers.next().flatten() else { return hello.into() };
    let Some(to) = numbers.next().flatten() else { return hello.into() };

    let foundings = numbers.flatten().collect();
    let introduction = Some(Introduction { joins: flags & 1 == 1, to, foundings });
    Greeting { base: Hello { config: Vec::new(), ..hello }, introduction }
}

/// A greeting as a hello of version 10, as [`read_hello`] reads it.
///
/// An introduction has two entries or more, so no process with seeds takes it for a CONFIG that
/// differs from its own by one seed.
pub(crate) fn write_hello(Greeting { base, introduction }: Greeting) -> Hello {
    let Some(Introduction { joins, to, foundings }) = introduction else { return base };
    let numbers = [u64::from(joins), to].into_iter().chain(foundings);
    Hello { config: numbers.map(to_address).collect(), ..base }
}

/// The meaning of an answer of version 10.
pub(crate) fn read_answer(answer: Answer) -> Response {
    let origin = match &answer {
        Answer::Refused(Refusal { reason: Refused::Network, others }) => read_origin(others),
        _ => None,
    };
    origin.map_or(Response::Base(answer), Response::Stranger)
}

/// The first number in a refusal, for each kind of [`Origin`].
const UNDECIDED: u64 = 0;
const BLANK: u64 = 1;
const FOUNDED: u64 = 2;

/// Reads the origin of a peer of another network from the `others` of its refusal. None if they
/// carry no origin.
fn read_origin(others: &[Addr]) -> Option<Origin> {
    let (kind, rest) = others.split_first()?;
    match (to_number(kind)?, rest) {
        (UNDECIDED, _) => Some(Origin::Undecided),
        (BLANK, known) => Some(Origin::Blank { known: known.to_vec() }),
        (FOUNDED, [at, by, known @ ..]) => {
            let founding = Founding { at: to_number(at)?, by: *by };
            Some(Origin::Founded { founding, known: known.to_vec() })
        }
        _ => None,
    }
}

/// A response as an answer of version 10.
pub(crate) fn write_answer(response: Response) -> Answer {
    match response {
        Response::Base(answer) => answer,
        Response::Stranger(origin) => Answer::Refused(write_origin(origin)),
    }
}

/// The refusal with which a peer of another network sends its origin in version 10. `others` has
/// the kind of the origin, the time and the founder if there is a founding, and the known
/// addresses.
pub(super) fn write_origin(origin: Origin) -> Refusal {
    let others = match origin {
        Origin::Undecided => vec![to_address(UNDECIDED)],
        Origin::Blank { known } => [vec![to_address(BLANK)], known].concat(),
        Origin::Founded { founding, known } => {
            [vec![to_address(FOUNDED), to_address(founding.at), founding.by], known].concat()
        }
    };
    Refusal { reason: Refused::Network, others }
}

/// The address that carries a number in its last 64 bits.
fn to_address(number: u64) -> Addr {
    SocketAddr::from((Ipv6Addr::from_bits(OF_NUMBERS << 64 | u128::from(number)), 0)).into()
}

/// The number that an address carries. None for any other address.
fn to_number(address: &Addr) -> Option<u64> {
    let IpAddr::V6(ip) = address.ip() else { return None };
    (ip.to_bits() >> 64 == OF_NUMBERS).then_some(ip.to_bits() as u64)
}

// `tests/api/wire.rs` checks that each message keeps its meaning and its recorded bytes.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::message::call::MAX_QUERY;
    use crate::proto::message::gossip::MAX_PAYLOAD;

    fn addr(port: u16) -> Addr {
        ([127, 0, 0, 1], port).into()
    }

    #[test]
    fn a_signal_announces_no_message_and_is_ignored_if_truncated() {
        let (tag, intake) = ([7; 8], Intake { rate: 125_000, is_backlogged: true });
        let (runs, declined) = (vec![(3, 2), (9, 1)], vec![(5, 4)]);
        let all = [
            Signal::Hello,
            Signal::Mark { serial: 1, served: 2 },
            Signal::Receipt(1, intake),
            Signal::Offer(Offer {
                tag,
                held_from: 3,
                dropped_from: 1,
                bytes: 9,
                runs: runs.clone(),
            }),
            Signal::Answer(signal::Answer { tag, serial: 1, intake, wanted: runs, declined }),
            Signal::Fetching(tag, 4),
        ];
        for signal in all {
            let Some(Broadcast::Have(have)) = write_signal(&signal) else { panic!("{signal:?}") };
            assert!(have.iter().all(|(_, runs)| runs.is_empty()));
            assert_eq!(read_signal(&have), Some(signal));
            (0..have.len()).for_each(|cut| assert_eq!(read_signal(&have[..cut]), None));
        }
        assert_eq!(read_signal(&[(HELLO.to_be_bytes(), vec![(1, 1)])]), None, "an announcement");
    }

    #[test]
    fn other_refusals_have_no_origin() {
        let refusal = write_origin(Origin::Undecided);
        let mut others = vec![Refusal { reason: Refused::Full, ..refusal }];
        for list in [vec![], vec![addr(1)], vec![to_address(2)], vec![to_address(9)]] {
            others.push(Refusal { reason: Refused::Network, others: list });
        }
        for answer in others.into_iter().map(Answer::Refused) {
            assert_eq!(read_answer(answer.clone()), Response::Base(answer));
        }
    }

    #[test]
    fn only_a_notice_about_its_sender_requests_a_probe() {
        let notice = Message::from(Detection::SuspectNotice { peer: addr(1), incarnation: 7 });
        let request = Envelope::ProbeMe { address: addr(1), incarnation: 7 };
        assert_eq!(read(notice.clone(), Some(addr(1))), request);
        for sender in [Some(addr(2)), None] {
            assert_eq!(read(notice.clone(), sender), Envelope::Base(notice.clone()));
        }
    }

    #[test]
    fn the_largest_query_with_the_last_number_and_the_longest_limit_fits() {
        let (number, kind, payload) =
            (CALL_NUMBERS - 1, CallKind::Query, vec![1; MAX_QUERY].into());
        let sent =
            write_call(Call::Request { number, limit: Duration::MAX, kind, payload }).unwrap();
        assert!(matches!(&sent, Calls::Request { payload, .. } if payload.len() == MAX_PAYLOAD));
        let Calls::Request { number: whole, .. } = sent else { panic!() };
        let Call::Request { number: echoed, limit, .. } = read_call(sent) else { panic!() };
        assert_eq!((echoed, limit), (whole, MAX_REPLY_TIMEOUT));
        let reply = |number| Call::Reply { number, result: Err(Undelivered::NotServed) };
        assert_eq!(read_call(write_call(reply(echoed)).unwrap()), reply(number));
    }
}
