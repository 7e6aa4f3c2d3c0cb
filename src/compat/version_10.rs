//! Converts between the product's messages and those of protocol versions 9 and 10 (docs/protocol.md,
//! appendix).
//!
//! Version 10 has no messages of its own for several conversations, and sends them in the fields of
//! others. Only this file knows how. The codec uses it for older nodes, and the released interfaces use
//! it for older programs.
//!
//! A message that has no valid meaning stays an [`Envelope::Base`], which the machine ignores or refuses.

use std::borrow::Cow;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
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
    ClaimVote, FencingToken, LEASES, LineState, NamedClaim, Report, ReportedVote, TableRow,
    ToClaimant, ToVoter, VoteRequest, millis,
};
use crate::proto::message::lineage::{Founding, Introduction, Origin};
use crate::proto::message::signal::{self, Exchange, Intake, Offer, Signal};
use crate::proto::message::{
    Answer, Broadcast, Calls, Claims, Detection, Envelope, Greeting, Hello, Members, Message,
    Refusal, Refused, Response, Runs, StoreSync, Tag,
};

/// The meaning of a message of version 10. `sender` is the address of its sender, if that is known.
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

/// A message in the form of version 10. None if that version has no form for it.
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

fn read_signal(have: &[(Tag, Runs)]) -> Option<Signal> {
    have.first().filter(|(_, runs)| runs.is_empty())?;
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

fn read_runs(words: &mut impl Iterator<Item = u64>) -> Option<Runs> {
    (0..words.next()?).map(|_| Some((words.next()?, words.next()?))).collect()
}

fn words_of(runs: &Runs) -> Vec<u64> {
    let pairs = runs.iter().flat_map(|(first, many)| [*first, *many]);
    [runs.len() as u64].into_iter().chain(pairs).collect()
}

fn write_signal(signal: &Signal) -> Option<Broadcast> {
    let word = u64::from_be_bytes;
    let words = match *signal {
        Signal::Hello => vec![HELLO],
        Signal::Mark { serial, served } => vec![MARK, serial, served],
        Signal::Receipt(total, Intake { rate, is_backlogged }) => {
            vec![RECEIPT, total, rate, is_backlogged.into()]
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
    Some(Broadcast::Have(words.into_iter().map(|word| (word.to_be_bytes(), Runs::new())).collect()))
}

// Offers of writes. A step is a `SnapshotPart` of round 0, which no snapshot has. A declined snapshot
// is one without writes.

fn read_exchange(message: &StoreSync) -> Option<Exchange> {
    let StoreSync::SnapshotPart { round, part, context, .. } = message else { return None };
    if *round != 0 {
        let declined = Exchange::NoSnapshot(*round);
        return (context.is_empty() && *message == write_exchange(&declined)).then_some(declined);
    }
    match part {
        0 => Some(Exchange::Offer(context.clone())),
        1 => Some(Exchange::Accept(context.clone())),
        2 => Some(Exchange::Decline(context.clone())),
        3 => Some(Exchange::End),
        _ => None,
    }
}

fn write_exchange(step: &Exchange) -> StoreSync {
    let (round, part, context) = match step.clone() {
        Exchange::Offer(context) => (0, 0, context),
        Exchange::Accept(context) => (0, 1, context),
        Exchange::Decline(context) => (0, 2, context),
        Exchange::End => (0, 3, VersionVector::new()),
        Exchange::NoSnapshot(round) => (round, 0, VersionVector::new()),
    };
    let (seals, standing, entries) = Default::default();
    StoreSync::SnapshotPart {
        round,
        part,
        context,
        lamport: 0,
        seals,
        standing,
        entries,
        more: false,
    }
}

// Tickets and lines. They are requests for token 0. A seed that keeps no lines refuses that token,
// and its refusal shows whether the name is free. The answer repeats only `sent`, so the last bit of
// that field shows which question is answered.

/// The token of a request that asks for no vote.
const NO_TOKEN: u64 = 0;
/// `sent` of the answer to a release. No request is sent at that time.
const RELEASED: u64 = 0;
/// `last` of a row whose peer has renewed the vote as the holder.
const RENEWED: u64 = 0;
/// The least tokens that stand for [`LineState::Full`] and [`LineState::Opening`].
const FULL: u64 = 0;
const OPENING: u64 = u64::MAX;

/// None for a table between seeds, which has the same form in all versions.
fn read_claims(message: Claims) -> Option<Envelope> {
    let to_voter = |list, message| Envelope::ToVoter { list, message };
    Some(match message {
        Claims::Request { name, token, lease, list, sent, waits, holds } => {
            let lease = Duration::from_millis(lease);
            let message = match (token, holds) {
                _ if !(LEASES.0..=LEASES.1).contains(&lease) => return None,
                (NO_TOKEN, true) => ToVoter::Read { name, number: sent >> 1, watches: waits },
                (NO_TOKEN, false) => ToVoter::Wait { name, ticket: sent >> 1, stands: waits },
                _ => {
                    let (token, sent) = (FencingToken(token), Time::from_micros(sent));
                    ToVoter::Request(VoteRequest { name, token, lease, sent, holds, waits })
                }
            };
            to_voter(list, message)
        }
        Claims::Release { name, token, held } => {
            to_voter(0, ToVoter::Release { name, token: FencingToken(token), held })
        }
        Claims::List { request } => to_voter(0, ToVoter::List { number: request }),
        Claims::Answer { name, token: NO_TOKEN, sent, vote } if sent & 1 == 1 => {
            ToClaimant::Line { name, ticket: sent >> 1, state: read_line_state(vote) }.into()
        }
        Claims::Answer { name, token: NO_TOKEN, sent, vote } => {
            let number = sent >> 1;
            match vote {
                ClaimVote::Held { by, token } => {
                    ToClaimant::Report(Report::of_holder(number, name, Some((by, token)))).into()
                }
                ClaimVote::Low(_) => ToClaimant::NoRival { name, number }.into(),
                ClaimVote::Granted | ClaimVote::Unready => {
                    ToClaimant::Unready { name, number }.into()
                }
            }
        }
        Claims::Answer { name, token, sent: RELEASED, .. } => {
            ToClaimant::Released { name, token: FencingToken(token) }.into()
        }
        Claims::Answer { name, token, sent, vote } => {
            let (token, sent) = (FencingToken(token), Time::from_micros(sent));
            ToClaimant::Vote { name, token, sent, vote }.into()
        }
        Claims::Free { name, place } => ToClaimant::Free { name, place }.into(),
        Claims::Table { request, floor, rows } => {
            let mut report =
                Report { number: request?, free: None, last_ticket: floor, votes: Vec::new() };
            for TableRow { name, last, votes, .. } in rows {
                match votes.first() {
                    Some(&(holder, token, lease)) => {
                        let claim = NamedClaim { name, token, holder: Some(holder), lease };
                        report.votes.push(ReportedVote { claim, is_renewed: last == RENEWED });
                    }
                    None => report.free = Some(name),
                }
            }
            ToClaimant::Report(report).into()
        }
    })
}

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

fn write_to_voter(message: ToVoter, list: u64) -> Option<Claims> {
    let question = |name, sent, holds, waits| Claims::Request {
        name,
        token: NO_TOKEN,
        lease: millis(LEASES.0),
        list,
        sent,
        waits,
        holds,
    };
    Some(match message {
        ToVoter::Read { name, number, watches } => question(name, number << 1, true, watches),
        ToVoter::Wait { name, ticket, stands } => question(name, ticket << 1 | 1, false, stands),
        ToVoter::List { number } => Claims::List { request: number },
        ToVoter::Request(VoteRequest { name, token, lease, sent, holds, waits }) => {
            let (token, lease, sent) = (token.0, millis(lease), sent.micros());
            Claims::Request { name, token, lease, list, sent, waits, holds }
        }
        ToVoter::Release { name, token, held } => Claims::Release { name, token: token.0, held },
        ToVoter::Try(_)
        | ToVoter::ReleaseAfter { .. }
        | ToVoter::ReleaseWith { .. }
        | ToVoter::ReleaseUnconfirmed { .. } => {
            return None;
        }
    })
}

fn write_to_claimant(message: ToClaimant) -> Option<Claims> {
    let answer = |name, sent, vote| Claims::Answer { name, token: NO_TOKEN, sent, vote };
    Some(match message {
        ToClaimant::Report(Report { number, free, last_ticket, votes }) => {
            let row = |ReportedVote { claim, is_renewed }| {
                let NamedClaim { name, token, holder, lease } = claim;
                let votes = holder.map(|holder| (holder, token, lease)).into_iter().collect();
                TableRow { name, last: if is_renewed { RENEWED } else { token }, ended: 0, votes }
            };
            let free = free.map(|name| TableRow { name, last: 0, ended: 0, votes: Vec::new() });
            let rows = votes.into_iter().map(row).chain(free).collect();
            Claims::Table { request: Some(number), floor: last_ticket, rows }
        }
        ToClaimant::Line { name, ticket, state } => {
            let vote = match state {
                LineState::Turn { least } => ClaimVote::Low(least),
                LineState::Behind { by } => ClaimVote::Held { by, token: NO_TOKEN },
                LineState::Voted { by, token } | LineState::Candidate { by, token } => {
                    ClaimVote::Held { by, token: token.0 }
                }
                LineState::Opening => ClaimVote::Low(OPENING),
                LineState::Full => ClaimVote::Low(FULL),
                LineState::Unready => ClaimVote::Unready,
            };
            answer(name, ticket << 1 | 1, vote)
        }
        ToClaimant::Vote { name, token, sent, vote } => {
            Claims::Answer { name, token: token.0, sent: sent.micros(), vote }
        }
        ToClaimant::Released { name, token } => {
            Claims::Answer { name, token: token.0, sent: RELEASED, vote: ClaimVote::Unready }
        }
        ToClaimant::Free { name, place } => Claims::Free { name, place },
        ToClaimant::NoRival { name, number } => answer(name, number << 1, ClaimVote::Low(1)),
        ToClaimant::Unready { name, number } => answer(name, number << 1, ClaimVote::Unready),
        ToClaimant::NotFree { .. }
        | ToClaimant::VoteAfter { .. }
        | ToClaimant::VoteWith { .. }
        | ToClaimant::VoteUnconfirmed { .. } => {
            return None;
        }
    })
}

// Direct requests. The bits of a number above `CALL_NUMBERS` are the time limit, and a query is a
// payload with a mark.

/// Unit of the time limit in a request's number, in milliseconds.
const LIMIT_UNIT: u64 = 10;
/// The first bytes of a query. They are invalid UTF-8, and unlikely in binary payloads.
const QUERY_MARK: &[u8] = b"\x00query\xff\x01";

/// The kind of a request, and its payload without the mark.
pub(super) fn read_request(payload: Bytes) -> (CallKind, Bytes) {
    match payload.starts_with(QUERY_MARK) {
        true => (CallKind::Query, payload.slice(QUERY_MARK.len()..)),
        false => (CallKind::Program, payload),
    }
}

pub(super) fn write_request(kind: CallKind, payload: Bytes) -> Bytes {
    match kind {
        CallKind::Program => payload,
        CallKind::Query => [QUERY_MARK, &payload].concat().into(),
    }
}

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
        Calls::Reply { number, result } => {
            let refusal = |why: String| match why == Undelivered::NotServed.to_string() {
                true => Undelivered::NotServed,
                false => Undelivered::Other(why),
            };
            Call::Reply { number: number % CALL_NUMBERS, result: result.map_err(refusal) }
        }
    }
}

fn write_call(message: Call) -> Option<Calls> {
    Some(match message {
        Call::Dropped { .. } => return None,
        Call::Request { number, limit, kind, payload } => {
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

fn records_of(message: &mut Members) -> Option<&mut Vec<(Addr, Record)>> {
    match message {
        Members::Handshake(records)
        | Members::Peers { records, .. }
        | Members::Changed(records) => Some(records),
        Members::Digest(_) => None,
    }
}

fn read_members(mut message: Members) -> Envelope {
    let mut foundings = Vec::new();
    if let Some(records) = records_of(&mut message) {
        records.retain(|(by, record)| {
            let is_founding =
                (record.incarnation, record.status) == (Incarnation::MAX, Status::Left);
            foundings.extend(is_founding.then_some(Founding { at: record.at, by: *by }));
            !is_founding
        });
    }
    Envelope::members(message, foundings)
}

fn write_members(mut message: Members, foundings: &[Founding]) -> Members {
    let record = |founding: &Founding| {
        (founding.by, Record::plain(Incarnation::MAX, Status::Left, founding.at, []))
    };
    if let Some(records) = records_of(&mut message) {
        records.extend(foundings.iter().map(record));
    }
    message
}

/// The meaning of a hello of version 10.
pub(crate) fn read_hello(hello: Hello) -> Greeting {
    let mut numbers = hello.config.iter().map(to_number);
    let (Some(Some(flags)), Some(Some(to))) = (numbers.next(), numbers.next()) else {
        return hello.into();
    };
    let foundings = numbers.flatten().collect();
    let introduction = Some(Introduction { joins: flags & 1 == 1, to, foundings });
    Greeting { base: Hello { config: Vec::new(), ..hello }, introduction }
}

/// An introduction has two entries or more, so no process with seeds takes it for a CONFIG that differs
/// from its own by one seed.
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

fn read_origin(others: &[Addr]) -> Option<Origin> {
    let (kind, rest) = others.split_first()?;
    match (to_number(kind)?, rest) {
        (0, _) => Some(Origin::Undecided),
        (1, known) => Some(Origin::Blank { known: known.to_vec() }),
        (2, [at, by, known @ ..]) => {
            let founding = Founding { at: to_number(at)?, by: *by };
            Some(Origin::Founded { founding, known: known.to_vec() })
        }
        _ => None,
    }
}

pub(crate) fn write_answer(response: Response) -> Answer {
    match response {
        Response::Base(answer) => answer,
        Response::Stranger(origin) => Answer::Refused(write_origin(origin)),
    }
}

pub(super) fn write_origin(origin: Origin) -> Refusal {
    let others = match origin {
        Origin::Undecided => vec![to_address(0)],
        Origin::Blank { known } => [vec![to_address(1)], known].concat(),
        Origin::Founded { founding, known } => {
            [vec![to_address(2), to_address(founding.at), founding.by], known].concat()
        }
    };
    Refusal { reason: Refused::Network, others }
}

fn to_address(number: u64) -> Addr {
    SocketAddr::from((Ipv6Addr::from_bits(OF_NUMBERS << 64 | u128::from(number)), 0)).into()
}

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
