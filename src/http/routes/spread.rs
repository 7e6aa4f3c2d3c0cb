//! `GET /gossip/ID/spread`: when each member received a message.

use std::time::Duration;

use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::{StatusCode, Uri};
use serde_json::{Value, json};

use crate::clock::wall_clock;
use crate::http::answer::{ApiError, Served, bad, ok, parameters_of, path_of};
use crate::node::PeerHandle;
use crate::proto::base::address::Addr;
use crate::proto::base::hex;
use crate::proto::base::sorted::sort;
use crate::proto::base::time::Time;
use crate::proto::machine::operator::{Arrival, Holding, OperatorCommand, OperatorReply, Topic};
use crate::proto::message::id::MessageId;
use crate::task::Tasks;
use crate::{json, views};

/// Maximum number of members that are asked, in the order of their addresses. They show how a
/// message spreads. Asking a thousand would cost more than the message did.
const MAX_ASKED: usize = 256;
/// Number of members that are asked at the same time.
const AT_ONCE: usize = 16;

/// When a member received a message, by this peer's clock. None if the member does not have it, and an
/// error if it does not answer.
type Receipt = Result<Option<Time>, String>;

/// Converts a time of another clock to this one. The other clock showed `theirs` at some time
/// between `asked` and `answered`.
fn by_our_clock(time: Time, theirs: Time, asked: Time, answered: Time) -> Time {
    let (asked, answered) = (asked.micros(), answered.micros());
    let shift = if theirs.micros() < asked {
        i128::from(asked) - i128::from(theirs.micros())
    } else if theirs.micros() > answered {
        i128::from(answered) - i128::from(theirs.micros())
    } else {
        return time;
    };
    let shifted = i128::from(time.micros()) + shift;
    Time::from_micros(u64::try_from(shifted).unwrap_or_default())
}

async fn ask(peer: PeerHandle, member: Addr, id: MessageId) -> (Addr, Receipt) {
    let asked = wall_clock();
    let order = OperatorCommand::Ask { peer: member, topic: Topic::Message(id) };
    let told = match peer.operate(order).await {
        Ok(OperatorReply::Asked(Ok(Holding::Arrival(Arrival { received, now })))) => {
            Ok(received.map(|at| by_our_clock(at, now, asked, wall_clock())))
        }
        Ok(OperatorReply::Asked(Err(why))) => Err(why),
        Ok(other) => Err(format!("unexpected answer: {other:?}")),
        Err(stopped) => Err(stopped.to_string()),
    };
    (member, told)
}

/// Asks the members, a few at a time.
async fn ask_all(peer: &PeerHandle, members: Vec<Addr>, id: MessageId) -> Vec<(Addr, Receipt)> {
    let mut told = Vec::with_capacity(members.len());
    let mut asking = Tasks::new();
    for member in members {
        if asking.len() >= AT_ONCE {
            told.extend(asking.join_next().await.and_then(Result::ok));
        }
        asking.spawn(ask(peer.clone(), member, id));
    }
    while let Some(answer) = asking.join_next().await {
        told.extend(answer.ok());
    }
    told
}

/// Answers when each member received a message: `arrivals`, the first one first, by the clock of
/// this peer.
///
/// Each member answers with the time of its own clock. The difference between two clocks can be
/// measured only to within half of the time that the answer took. So smaller differences count as
/// none. Processes on one machine share a clock, and their times are exact to the microsecond.
pub async fn answer(
    State(peer): State<PeerHandle>,
    id: Result<Path<String>, PathRejection>,
    uri: Uri,
) -> Served {
    let only = parameters_of(&uri)?.remove("member").map(|member| member.parse::<Addr>());
    let only = only.transpose().map_err(|_| bad("member is IP:PORT"))?;
    let id = hex::parse(&path_of(id)?).and_then(|bytes| bytes.try_into().ok());
    let Some(id) = id.map(MessageId) else { return Err(bad("an id is 64 hexadecimal digits")) };
    let (message, members) = peer
        .look(move |machine| {
            let members = machine.members().members().map(|(address, _)| *address);
            (views::message(machine, id), members.collect::<Vec<Addr>>())
        })
        .await?;
    let Some(message) = message else {
        return Err(ApiError::new(StatusCode::NOT_FOUND, "no such message"));
    };
    let of = members.len();
    let asked: Vec<Addr> = members
        .into_iter()
        .filter(|member| only.is_none_or(|only| only == *member))
        .take(MAX_ASKED)
        .collect();
    let told = ask_all(&peer, asked, id).await;
    let (mut arrivals, mut missing, mut silent) = (Vec::new(), Vec::new(), Vec::new());
    for (member, told) in told {
        match told {
            Ok(Some(at)) => arrivals.push((at, member)),
            Ok(None) => missing.push(member),
            Err(reason) => silent.push((member, reason)),
        }
    }
    sort(&mut arrivals);
    sort(&mut missing);
    sort(&mut silent);
    let first = arrivals.first().map(|(at, _)| *at).unwrap_or_default();
    let arrival = |(at, member): &(Time, Addr)| {
        let after = at.since(first).min(Duration::from_secs(1 << 32)).as_micros() as u64;
        json!({ "address": member, "received": json::rfc3339(at.micros()), "after_us": after })
    };
    let silence =
        |(member, reason): &(Addr, String)| json!({ "address": member, "reason": reason });
    Ok(ok(&json!({
        "message": json::message(&message),
        "members": of,
        "arrivals": arrivals.iter().map(arrival).collect::<Value>(),
        "missing": missing,
        "silent": silent.iter().map(silence).collect::<Value>(),
    })))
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
