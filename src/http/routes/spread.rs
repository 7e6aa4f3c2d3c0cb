//! `GET /gossip/ID/spread`: when each member received a message.

use std::time::Duration;

use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::Uri;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::gossip::{id_of, no_such_message};
use crate::clock::wall_clock;
use crate::http::answer::{Served, bad, ok, parameters_of, path_of};
use crate::http::json;
use crate::http::views::MessageView;
use crate::node::PeerHandle;
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::machine::operator::{Arrival, Holding, OperatorCommand, OperatorReply, Topic};
use crate::proto::membership::registry::Record;
use crate::proto::message::id::MessageId;

/// Maximum number of members that are asked, in the order of their addresses. They show how a
/// message spreads. Asking a thousand would cost more than the message did.
const MAX_ASKED: usize = 256;
/// Number of members that are asked at the same time.
const AT_ONCE: usize = 16;

/// A member that is asked.
#[derive(Clone, Copy)]
struct Member {
    address: Addr,
    /// The start of its present run, by its own clock.
    started: Time,
    /// When that run joined the network.
    joined: Time,
}

impl Member {
    fn of(address: &Addr, record: &Record) -> Self {
        // An incarnation is the time of its start in milliseconds.
        let started = Time::from_millis(record.incarnation);
        Self { address: *address, started, joined: Time::from_millis(record.at) }
    }
}

/// How a member got a message.
struct Receipt {
    /// By this peer's clock.
    at: Time,
    /// Whether the member started or joined after the publication, and then fetched the message.
    /// Its time then shows nothing about the spread. An earlier run may have had the message.
    is_fetched: bool,
}

/// What a member has answered about a message.
struct Report {
    member: Addr,
    /// None if it does not have the message, and an error if it does not answer.
    received: Result<Option<Receipt>, String>,
}

/// Converts a time of another clock to this one. The other clock showed `theirs` at some time
/// between `asked` and `answered`, which are times of this clock.
///
/// A difference between the clocks that fits into that interval cannot be measured, and counts as
/// none. So the times of processes on one machine, which share a clock, stay exact to the
/// microsecond.
fn by_our_clock(time: Time, theirs: Time, asked: Time, answered: Time) -> Time {
    // The shift is the least by which the clocks must differ. If `theirs` lies between the two
    // times, the clocks may agree.
    let asked = i128::from(asked.micros());
    let answered = i128::from(answered.micros());
    let theirs = i128::from(theirs.micros());
    let shift = if theirs < asked {
        asked - theirs
    } else if theirs > answered {
        answered - theirs
    } else {
        return time;
    };

    let shifted = i128::from(time.micros()) + shift;
    Time::from_micros(u64::try_from(shifted).unwrap_or_default())
}

/// Asks one member when it received a message, which was `published` at that time of this clock.
async fn ask(peer: PeerHandle, member: Member, id: MessageId, published: Time) -> Report {
    let asked = wall_clock();
    let command = OperatorCommand::Ask { peer: member.address, topic: Topic::Message(id) };
    let received = match peer.operate(command).await {
        Ok(OperatorReply::Asked(Ok(Holding::Arrival(Arrival { received, now })))) => {
            let answered = wall_clock();
            let convert = |time| by_our_clock(time, now, asked, answered);
            Ok(received.map(convert).map(|at| {
                let was_meanwhile = |time| published < time && time <= at;
                let is_fetched =
                    was_meanwhile(convert(member.started)) || was_meanwhile(member.joined);
                Receipt { at, is_fetched }
            }))
        }
        Ok(OperatorReply::Asked(Err(why))) => Err(why),
        Ok(other) => Err(format!("unexpected answer: {other:?}")),
        Err(stopped) => Err(stopped.to_string()),
    };
    Report { member: member.address, received }
}

/// Asks the members, a few at a time.
async fn ask_all(
    peer: &PeerHandle,
    members: Vec<Member>,
    id: MessageId,
    published: Time,
) -> Vec<Report> {
    let mut reports = Vec::with_capacity(members.len());
    let mut asking = JoinSet::new();
    for member in members {
        if asking.len() >= AT_ONCE
            && let Some(Ok(report)) = asking.join_next().await
        {
            reports.push(report);
        }
        asking.spawn(ask(peer.clone(), member, id, published));
    }

    while let Some(report) = asking.join_next().await {
        reports.extend(report.ok());
    }
    reports
}

/// Answers `GET /gossip/ID/spread`: asks the members when they received that gossip message, so
/// that an operator sees how it has spread. The times are converted to the clock of this peer.
pub(crate) async fn answer(
    State(peer): State<PeerHandle>,
    id: Result<Path<String>, PathRejection>,
    uri: Uri,
) -> Served {
    let only = parameters_of(&uri)?.remove("member").map(|member| member.parse::<Addr>());
    let only = only.transpose().map_err(|_| bad("member is IP:PORT"))?;
    let id = id_of(&path_of(id)?)?;

    let found = peer.look(move |machine| {
        let (entry, index) = machine.rumors().list().find(&id)?;
        let published = machine.by_wall(entry.published_by_age());
        let members = machine.members().members();
        let members: Vec<_> =
            members.map(|(address, record)| Member::of(address, record)).collect();
        Some((MessageView::of(machine, id, entry, index), published, members))
    });
    let (message, published, members) = found.await?.ok_or_else(no_such_message)?;

    // The client may name the only member to ask. Otherwise up to `MAX_ASKED` are asked, because
    // asking a thousand would cost more than the message did.
    let member_count = members.len();
    let asked: Vec<Member> = members
        .into_iter()
        .filter(|member| only.is_none_or(|only| only == member.address))
        .take(MAX_ASKED)
        .collect();
    let reports = ask_all(&peer, asked, id, published).await;
    Ok(ok(&spread_json(&message, published, member_count, reports)))
}

/// Formats the spread of a message. Each member that was asked is in one of three lists: `arrivals`
/// if it has the message, `missing` if it does not, and `silent` if it has not answered.
fn spread_json(
    message: &MessageView,
    published: Time,
    member_count: usize,
    reports: Vec<Report>,
) -> Value {
    let mut arrivals = Vec::new();
    let mut missing = Vec::new();
    let mut silent = Vec::new();
    for Report { member, received } in reports {
        match received {
            Ok(Some(Receipt { at, is_fetched })) => arrivals.push((at, member, is_fetched)),
            Ok(None) => missing.push(member),
            Err(reason) => silent.push((member, reason)),
        }
    }
    arrivals.sort();
    missing.sort();
    silent.sort();

    // The origin's own arrival is the publication. It is unknown if the origin has ended or
    // restarted since, does not answer, or was not asked.
    let has_origin =
        arrivals.iter().any(|(_, member, is_fetched)| *member == message.origin && !is_fetched);

    // Each arrival also has the time since the first one that was not fetched. That is capped, so
    // that its microseconds fit 64 bits.
    let first = arrivals.iter().find(|(_, _, is_fetched)| !is_fetched);
    let first = first.map_or(published, |(at, ..)| *at);
    let arrivals = arrivals.iter().map(|(at, member, is_fetched)| {
        let after = at.since(first).min(Duration::from_secs(1 << 32)).as_micros() as u64;
        let mut arrival =
            json!({ "address": member, "received": json::rfc3339(at.micros()), "after_us": after });
        if *is_fetched {
            arrival["fetched"] = true.into();
        }
        arrival
    });
    let silent =
        silent.iter().map(|(member, reason)| json!({ "address": member, "reason": reason }));

    json!({
        "message": json::message(message),
        "members": member_count,
        "arrivals": arrivals.collect::<Value>(),
        "origin_missing": !has_origin,
        "missing": missing,
        "silent": silent.collect::<Value>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remote_time_is_corrected_only_if_the_clocks_must_differ() {
        let time = Time::from_micros;
        for (theirs, came, expected) in [
            (1_000, 900, 900),
            (1_399, 900, 900),
            (400, 300, 900),  // behind by 600 at least
            (11_400, 900, 0), // ahead by 10,000 at least; before the epoch there is nothing
            (11_400, 10_900, 900),
            (u64::MAX, u64::MAX, 1_400),
        ] {
            assert_eq!(
                by_our_clock(time(came), time(theirs), time(1_000), time(1_400)),
                time(expected),
                "{theirs}"
            );
        }
    }
}
