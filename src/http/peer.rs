//! The routes of a peer, except those of the store, of claims and of the dashboard.

use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::{StatusCode, Uri};
use axum::middleware::from_fn;
use axum::routing::{get, post, put};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::answer::{
    ApiError, Served, as_documented, bad, body_of, health, json_of, ok, over_limits_of,
    parameters_of, path_of, readiness, without_mark,
};
use super::event_stream::{self, Followers};
use super::metadata::METADATA;
use super::openapi::description;
use super::{claims, dashboard, metrics, store};
use crate::clock::wall_clock;
use crate::json;
use crate::node::{EventLog, PeerHandle, Stopped};
use crate::proto::base::address::Addr;
use crate::proto::base::hex;
use crate::proto::base::time::Time;
use crate::proto::machine::commands::TopicError;
use crate::proto::machine::config::InvalidConfig;
use crate::proto::machine::operator::{Arrival, Holding, OperatorCommand, OperatorReply, Topic};
use crate::proto::membership::tags::TagMap;
use crate::proto::message::Role;
use crate::proto::message::id::MessageId;
use crate::proto::peer::PeerMachine;
use crate::views::{self, LinkView};

type PathOf<T> = Result<Path<T>, PathRejection>;

/// Returns all routes of a peer.
pub fn routes(peer: PeerHandle, log: EventLog) -> Router {
    let followers = Followers::new(over_limits_of(&peer));
    let page = dashboard::routes(Role::Peer, &peer.address());
    let view = get(view).put(admit).delete(remove);
    Router::new()
        .route("/openapi.json", get(async || ok(&description(Role::Peer))))
        .route("/ready", get(ready))
        .route("/metrics", get(measure))
        .route("/members", get(members))
        .route("/seeds", get(seeds))
        .route("/gossip", get(messages).post(publish))
        .route("/gossip/{id}/spread", get(spread))
        .route("/links", get(links))
        .route("/tags", put(tag))
        .route("/view", view)
        .route("/view/{address}", get(writes_of))
        .route("/view/{address}/kvs", get(keys_of))
        .route("/view/{address}/kvs/{*key}", get(versions_of))
        .route("/sync", post(sync))
        .route_layer(from_fn(as_documented))
        .route("/health", get(health))
        .merge(claims::routes(followers.clone()))
        .merge(store::routes(followers.clone()))
        .with_state(peer)
        .merge(event_stream::routes(log, followers))
        .merge(page)
}

async fn ready(State(peer): State<PeerHandle>) -> Served {
    let state = peer.look(PeerMachine::readiness).await?;
    Ok(readiness(state.ready, &state.reason, state.seeds_reachable, state.of))
}

async fn measure(State(peer): State<PeerHandle>) -> Served {
    Ok(metrics::answer(&peer.look(metrics::of_peer).await?, &peer.log().dropped()))
}

async fn seeds(State(peer): State<PeerHandle>) -> Served {
    Ok(ok(&json::seeds(&peer.look(views::seeds_of_peer).await?)))
}

/// Answers 503 while the peer's list is incomplete. A load balancer would drop the missing members.
async fn require_members(peer: &PeerHandle) -> Result<(), ApiError> {
    let why =
        |machine: &PeerMachine| (!machine.knows_members()).then(|| machine.readiness().reason);
    let Some(why) = peer.look(why).await? else { return Ok(()) };
    let what = format!("the members are not known yet: {why}; try again, or ask another peer");
    Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, what))
}

async fn members(State(peer): State<PeerHandle>, uri: Uri) -> Served {
    let wanted = parameters_of(&uri)?.remove("tag");
    let wanted = wanted.as_deref().map(|tag| tag.split_once('=').ok_or("tag is NAME=VALUE"));
    let wanted = wanted.transpose().map_err(bad)?;
    require_members(&peer).await?;
    let mut members = peer.look(views::members).await?;
    members.retain(|member| {
        wanted.is_none_or(|(name, value)| member.tags.get(name).is_some_and(|tag| **tag == *value))
    });
    let neighbours = members.iter().filter(|member| member.neighbour).map(|member| member.address);
    let neighbours: Vec<Addr> = neighbours.collect();
    let members: Vec<Value> = members.iter().map(json::member).collect();
    Ok(ok(&json!({ "members": members, "neighbours": neighbours })))
}

/// Replaces the tags of this peer.
async fn tag(State(peer): State<PeerHandle>, body: Bytes) -> Served {
    let wrong = || bad("the body has to be an object of texts, such as {\"role\": \"web\"}");
    let tags: TagMap = serde_json::from_slice(without_mark(&body)).map_err(|_| wrong())?;
    if let Some(name) = tags.keys().find(|name| name.is_empty() || name.contains('=')) {
        return Err(bad(format!("the tag name {name:?} is empty or has a =; choose another one")));
    }
    peer.set_tags(tags.clone()).await.map_err(|error| match error {
        InvalidConfig::Stopped => Stopped.into(),
        error => bad(error.to_string()),
    })?;
    Ok(ok(&json!({ "tags": json::tags(&tags) })))
}

async fn links(State(peer): State<PeerHandle>) -> Served {
    let (links, waiting) = (peer.look(views::links).await?, peer.waiting().await?);
    let link = |link: &LinkView| json::link(link, waiting.get(&link.conn).copied().unwrap_or(0));
    Ok(ok(&json!({ "links": links.iter().map(link).collect::<Value>() })))
}

async fn messages(State(peer): State<PeerHandle>, uri: Uri) -> Served {
    let most = match parameters_of(&uri)?.remove("last") {
        None => usize::MAX,
        Some(last) => last.parse().map_err(|_| bad("last is a number of messages"))?,
    };
    let messages = peer.look(move |machine| views::messages(machine, most)).await?;
    let messages: Vec<Value> = messages.iter().map(json::message).collect();
    Ok(ok(&json!({ "messages": messages })))
}

async fn publish(State(peer): State<PeerHandle>, body: Bytes) -> Served {
    let body = body_of(&body, &["payload", "topic"])?;
    let Some(payload) = body.get("payload").and_then(Value::as_str) else {
        return Err(bad("payload has to be a text"));
    };
    let published = match body.get("topic") {
        None | Some(Value::Null) => {
            peer.publisher().publish(payload.to_owned()).await.map_err(TopicError::from)
        }
        Some(topic) => {
            let topic = topic.as_str().ok_or_else(|| bad("topic has to be a text"))?;
            peer.publisher().publish_to(topic, payload).await
        }
    };
    match published {
        Ok(id) => Ok(json_of(StatusCode::ACCEPTED, &json!({ "id": id.to_string() }))),
        Err(error @ TopicError::Length) => Err(bad(error.to_string())),
        Err(error) => Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string())),
    }
}

async fn view(State(peer): State<PeerHandle>) -> Served {
    // Without seeds the view begins as the list in the settings, and operators edit it from there.
    if peer.look(PeerMachine::has_seeds).await? {
        require_members(&peer).await?;
    }
    let view: Vec<Addr> = peer
        .look(|machine| machine.members().members().map(|(address, _)| *address).collect())
        .await?;
    Ok(ok(&json!({ "view": view })))
}

/// Parses the address of a replica in a request.
fn replica_of(body: Bytes) -> Result<Addr, ApiError> {
    let body = body_of(&body, &["socket-address"])?;
    let address = body.get("socket-address").and_then(Value::as_str);
    let address = address.and_then(|text| text.trim().parse::<Addr>().ok());
    let address = address.filter(Addr::is_for_peers);
    address.ok_or_else(|| bad("socket-address has to be an IP:PORT"))
}

/// Requests the data of another peer, or of this one.
async fn holding_of(peer: &PeerHandle, address: String, topic: Topic) -> Result<Holding, ApiError> {
    let Ok(asked) = address.parse() else { return Err(bad("that is no IP:PORT")) };
    match peer.operate(OperatorCommand::Ask { peer: asked, topic }).await? {
        OperatorReply::Asked(Ok(holding)) => Ok(holding),
        OperatorReply::Asked(Err(why)) => {
            Err(ApiError::new(StatusCode::BAD_GATEWAY, format!("it was not answered: {why}")))
        }
        other => Err(bad(format!("unexpected answer: {other:?}"))),
    }
}

async fn writes_of(State(peer): State<PeerHandle>, address: PathOf<String>) -> Served {
    match holding_of(&peer, path_of(address)?, Topic::Writes).await? {
        Holding::Writes(seen) => Ok(ok(&json!({ METADATA: json::clock(&seen) }))),
        _ => Err(bad("unexpected answer")),
    }
}

async fn keys_of(State(peer): State<PeerHandle>, address: PathOf<String>) -> Served {
    match holding_of(&peer, path_of(address)?, Topic::Keys).await? {
        Holding::Keys(keys) => Ok(ok(&json!({ "keys": keys }))),
        _ => Err(bad("unexpected answer")),
    }
}

async fn versions_of(State(peer): State<PeerHandle>, path: PathOf<(String, String)>) -> Served {
    let (address, key) = path_of(path)?;
    match holding_of(&peer, address, Topic::Key(key.into())).await? {
        Holding::Versions(versions) if !versions.is_empty() => {
            let versions: Vec<Value> = versions.iter().map(json::version).collect();
            Ok(ok(&json!({ "versions": versions })))
        }
        _ => Err(ApiError::new(StatusCode::NOT_FOUND, "Key does not exist")),
    }
}

/// Starts a round of anti-entropy.
async fn sync(State(peer): State<PeerHandle>) -> Served {
    match peer.operate(OperatorCommand::Sync).await? {
        OperatorReply::Synced(peers) => Ok(ok(&json!({ "peers": peers }))),
        other => Err(bad(format!("unexpected answer: {other:?}"))),
    }
}

async fn order(peer: &PeerHandle, order: OperatorCommand) -> Served {
    let done = |status, what: &str| Ok(json_of(status, &json!({ "result": what })));
    match peer.operate(order).await? {
        OperatorReply::Admitted => done(StatusCode::CREATED, "added"),
        OperatorReply::AlreadyMember => done(StatusCode::OK, "already present"),
        OperatorReply::Removed => done(StatusCode::OK, "deleted"),
        OperatorReply::NoMember => {
            Err(ApiError::new(StatusCode::NOT_FOUND, "View has no such replica"))
        }
        _ => Err(seeds_decide()),
    }
}

async fn admit(State(peer): State<PeerHandle>, body: Bytes) -> Served {
    refuse_where_seeds_decide(&peer).await?;
    order(&peer, OperatorCommand::Admit(replica_of(body)?)).await
}

async fn remove(State(peer): State<PeerHandle>, body: Bytes) -> Served {
    refuse_where_seeds_decide(&peer).await?;
    order(&peer, OperatorCommand::Remove(replica_of(body)?)).await
}

fn seeds_decide() -> ApiError {
    ApiError::new(StatusCode::CONFLICT, "seeds decide about membership in this network")
}

/// Refuses to change the view where seeds decide about membership. This comes first, because no
/// correction of the request would help.
async fn refuse_where_seeds_decide(peer: &PeerHandle) -> Result<(), ApiError> {
    match peer.look(PeerMachine::has_seeds).await? {
        true => Err(seeds_decide()),
        false => Ok(()),
    }
}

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
fn by_our_clock(time: Time, theirs: Time, (asked, answered): (Time, Time)) -> Time {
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
            let between = (asked, wall_clock());
            Ok(received.map(|at| by_our_clock(at, now, between)))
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
    let mut asking = JoinSet::new();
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
async fn spread(State(peer): State<PeerHandle>, id: PathOf<String>) -> Served {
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
    let asked: Vec<Addr> = members.into_iter().take(MAX_ASKED).collect();
    let told = ask_all(&peer, asked, id).await;
    let (mut arrivals, mut missing, mut silent) = (Vec::new(), Vec::new(), Vec::new());
    for (member, told) in told {
        match told {
            Ok(Some(at)) => arrivals.push((at, member)),
            Ok(None) => missing.push(member),
            Err(reason) => silent.push((member, reason)),
        }
    }
    arrivals.sort();
    missing.sort();
    silent.sort();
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
    fn a_clock_that_may_be_ours_is_taken_for_ours_and_any_other_is_set_right() {
        let time = Time::from_micros;
        let asked = (time(1_000), time(1_400));
        for (theirs, came, expected) in [
            (1_000, 900, 900),
            (1_399, 900, 900),
            (400, 300, 900),  // behind by 600 at least
            (11_400, 900, 0), // ahead by 10,000 at least; before the epoch there is nothing
            (11_400, 10_900, 900),
            (u64::MAX, u64::MAX, 1_400),
        ] {
            assert_eq!(by_our_clock(time(came), time(theirs), asked), time(expected), "{theirs}");
        }
    }
}
