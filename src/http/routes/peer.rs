//! The routes of a peer, and the handlers of those that have no file of their own.

use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::middleware::from_fn;
use axum::routing::{get, post};
use serde_json::{Value, json};

use super::claims;
use super::event_stream;
use super::gossip;
use super::members;
use super::members::require_members;
use super::metrics;
use super::queries;
use super::spread;
use super::tags;
use crate::http::answer::text::Text;
use crate::http::answer::{
    ApiError, Served, bad, describe, fingerprints, health, json_of, ok, path_of, readiness, text_of,
};
use crate::http::code::Code;
use crate::http::dashboard;
use crate::http::guards::inquiries::few_at_a_time;
use crate::http::guards::long_requests::LongRequests;
use crate::http::guards::request_body::{as_documented, body_of};
use crate::http::store;
use crate::http::store::metadata::METADATA;
use crate::http::store::store_routes::StoreRoutes;
use crate::node::{EventLog, PeerHandle};
use crate::proto::base::address::Addr;
use crate::proto::machine::operator::{Holding, OperatorCommand, OperatorReply, Topic};
use crate::proto::message::Role;
use crate::proto::peer::PeerMachine;
use crate::{http::json, http::views};

type PathOf<T> = Result<Path<T>, PathRejection>;

/// Returns all routes of a peer. You can `nest` them under your own path, such as `/cluster`.
///
/// That path should not contain the segments `kvs`, `claims`, `queries`, `answers`, `view`,
/// `gossip` or `replica`. The server recognises a route by the first such segment, so it would
/// treat `/gossip/health` as an ordinary request under `/gossip`. Health checks and lock renewals
/// would then lose their reserved capacity, and could be rejected under load like any other
/// request.
///
/// **The routes have no access control.** [`serve`](crate::http::serve) adds it, and covers your
/// own routes too. With another server, any client or web page can use the routes unless you
/// protect them.
pub fn routes(peer: PeerHandle, log: EventLog) -> Router {
    let long_requests = LongRequests::new(&peer);
    // The commands of clients wait behind the peer's own work, unless a handler makes them urgent.
    let peer = peer.for_bulk_work();
    let store = StoreRoutes::new(peer.clone(), long_requests.clone());
    let page = dashboard::routes(Role::Peer, &peer.address());
    let view = get(view).put(admit).delete(remove);

    // A `route_layer` applies to the routes above it. The first five routes question other members,
    // so few of them run at a time. `/health` is not checked against the description of the API,
    // because load balancers may add parameters.
    Router::new()
        .route("/gossip/{id}/spread", get(spread::answer))
        .route("/view/{address}", get(writes_of))
        .route("/view/{address}/kvs", get(keys_of))
        .route("/view/{address}/kvs/{*key}", get(versions_of))
        .route("/sync", post(sync))
        .route_layer(from_fn(few_at_a_time))
        .route("/openapi.json", get(|request| describe(Role::Peer, request)))
        .route("/ready", get(ready))
        .route("/metrics", get(measure))
        .route("/seeds", get(seeds))
        .route("/slow-members", get(slow_members))
        .route("/fingerprints", get(fingerprints))
        .route("/links", get(links))
        .route("/view", view)
        .route("/members/{address}/accuse", post(accuse))
        .route_layer(from_fn(as_documented))
        .route("/health", get(health))
        .merge(members::routes(long_requests.clone()))
        .merge(tags::routes())
        .merge(gossip::routes(long_requests.clone()))
        .merge(queries::routes(long_requests.clone()))
        .merge(claims::routes(long_requests.clone(), LongRequests::of_claims(&peer)))
        .with_state(peer)
        .merge(store::routes().with_state(Arc::new(store)))
        .merge(event_stream::routes(log, long_requests))
        .merge(page)
}

async fn ready(State(peer): State<PeerHandle>) -> Served {
    let answer = |machine: &PeerMachine| {
        let code = if machine.is_fetching_writes() { Code::FetchingData } else { Code::NotReady };
        readiness(&machine.readiness(), code, machine.is_disk_full())
    };
    Ok(peer.for_urgent_work().look(answer).await?)
}

async fn measure(State(peer): State<PeerHandle>) -> Served {
    Ok(metrics::answer(peer.for_urgent_work().metrics().await?, &peer.platform().syncs))
}

async fn slow_members(State(peer): State<PeerHandle>) -> Served {
    Ok(ok(&json::slow_members(&peer.look_now(PeerMachine::slow_members).await?)))
}

async fn seeds(State(peer): State<PeerHandle>) -> Served {
    Ok(ok(&json::seeds(&peer.look(views::seeds_of_peer).await?)))
}

/// Answers `GET /links` with each link to a neighbour, and the messages, writes and bytes that this
/// peer still has to send over it. `mode` is whether new messages are pushed or only advertised.
async fn links(State(peer): State<PeerHandle>) -> Served {
    let with_backlogs = |machine: &PeerMachine, now| {
        let links = views::links(machine).into_iter();
        links
            .map(|link| (machine.backlog_of(now, &link.address, link.conn), link))
            .collect::<Vec<_>>()
    };
    let links = peer.look_now(with_backlogs).await?;
    let send_queues = peer.waiting().await?;

    let links = links.into_iter().map(|(backlog, link)| {
        // The protocol counts the bytes of messages that are unsent or unconfirmed, and the
        // connection counts its send queue. The two overlap, so the greater one is shown.
        let queued = send_queues.get(&link.conn).copied().unwrap_or(0);
        let mut shown = json::link(&link, backlog.bytes.max(queued));
        shown["mode"] = backlog.mode.into();
        shown["waiting_messages"] = backlog.messages.into();
        shown["waiting_writes"] = backlog.writes.into();
        shown
    });
    Ok(ok(&json!({ "links": links.collect::<Value>() })))
}

/// Answers with the addresses of all members, each of which has a replica of the store.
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

/// The text of the field `socket-address` in a request. It is empty if there is none.
fn socket_address(body: &Bytes) -> Result<String, ApiError> {
    let body = body_of(body, &["socket-address"])?;
    let text = body.get("socket-address").and_then(Value::as_str).unwrap_or_default();
    Ok(text.trim().to_owned())
}

/// Parses the address of a replica.
fn replica_at(text: &str) -> Option<Addr> {
    text.parse().ok().filter(Addr::is_for_peers)
}

/// Requests the data of another peer, or of this one.
async fn holding_of(peer: &PeerHandle, address: String, topic: Topic) -> Result<Holding, ApiError> {
    let Ok(asked) = address.parse() else { return Err(bad("that is no IP:PORT")) };
    match peer.operate(OperatorCommand::Ask { peer: asked, topic }).await? {
        OperatorReply::Asked(Ok(holding)) => Ok(holding),
        OperatorReply::Asked(Err(why)) => {
            Err(ApiError::new(Code::ReplicaUnreachable, format!("it was not answered: {why}")))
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
            let mut text = Text::default();
            text.push("{").name("versions").versions(&versions).push("}");
            Ok(text_of(StatusCode::OK, text))
        }
        _ => Err(ApiError::new(Code::KeyNotFound, "Key does not exist")),
    }
}

/// Starts a round of anti-entropy.
async fn sync(State(peer): State<PeerHandle>) -> Served {
    match peer.operate(OperatorCommand::Sync).await? {
        OperatorReply::Synced(peers) => Ok(ok(&json!({ "peers": peers }))),
        other => Err(bad(format!("unexpected answer: {other:?}"))),
    }
}

/// Answers `POST /members/IP:PORT/accuse`: reports that member to the seeds as dead.
async fn accuse(State(peer): State<PeerHandle>, address: PathOf<String>) -> Served {
    let Ok(accused) = path_of(address)?.parse::<Addr>() else {
        return Err(bad("that is no IP:PORT"));
    };
    if accused == peer.address() {
        return Err(bad("a peer cannot accuse itself; name another member"));
    }
    if peer.look(PeerMachine::has_seeds).await? {
        require_members(&peer).await?;
    }

    match peer.operate(OperatorCommand::Accuse(accused)).await? {
        OperatorReply::Accused => {
            Ok(json_of(StatusCode::ACCEPTED, &json!({ "result": "accused" })))
        }
        OperatorReply::NoMember => Err(ApiError::new(Code::MemberNotFound, "no such member")),
        _ => {
            let what = "this network has no seeds, and only seeds check an accusation";
            Err(ApiError::new(Code::NoSeeds, what))
        }
    }
}

/// Runs an operator's command that adds or removes a member, in a network without seeds.
async fn change_view(peer: &PeerHandle, command: OperatorCommand) -> Served {
    let done = |status, what: &str| Ok(json_of(status, &json!({ "result": what })));
    match peer.operate(command).await? {
        OperatorReply::Admitted => done(StatusCode::CREATED, "added"),
        OperatorReply::AlreadyMember => done(StatusCode::OK, "already present"),
        OperatorReply::Removed => done(StatusCode::OK, "deleted"),
        OperatorReply::NoMember => {
            Err(ApiError::new(Code::MemberNotFound, "View has no such replica"))
        }
        _ => Err(seeds_decide()),
    }
}

async fn admit(State(peer): State<PeerHandle>, body: Bytes) -> Served {
    refuse_where_seeds_decide(&peer).await?;
    let replica = replica_at(&socket_address(&body)?);
    let replica = replica.ok_or_else(|| bad("socket-address has to be an IP:PORT"))?;
    change_view(&peer, OperatorCommand::Admit(replica)).await
}

async fn remove(State(peer): State<PeerHandle>, body: Bytes) -> Served {
    refuse_where_seeds_decide(&peer).await?;

    // A starting replica may wait for a host name, and then advises to remove that.
    let text = socket_address(&body)?;
    let removed = peer.look(move |machine| replica_at(&text).or(machine.contact_named(&text)));
    let removed = removed.await?.ok_or_else(|| {
        bad("socket-address has to be an IP:PORT, or a NAME:PORT of this peer's --peers or VIEW")
    })?;
    change_view(&peer, OperatorCommand::Remove(removed)).await
}

fn seeds_decide() -> ApiError {
    ApiError::new(Code::HasSeeds, "seeds decide about membership in this network")
}

/// Refuses to change the view where seeds decide about membership. This comes first, because no
/// correction of the request would help.
async fn refuse_where_seeds_decide(peer: &PeerHandle) -> Result<(), ApiError> {
    if peer.look(PeerMachine::has_seeds).await? {
        return Err(seeds_decide());
    }
    Ok(())
}
