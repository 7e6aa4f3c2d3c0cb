//! The routes of a seed. All of them only read.

use axum::Router;
use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::{Uri, header};
use axum::middleware::from_fn;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use serde_json::{Value, json};

use super::event_stream;
use super::metrics;
use crate::http::answer::text::Text;
use crate::http::answer::{
    ApiError, Served, bad, describe, fingerprints, health, ok, parameters_of, path_of, readiness,
};
use crate::http::code::Code;
use crate::http::dashboard;
use crate::http::guards::long_requests::LongRequests;
use crate::http::guards::request_body::as_documented;
use crate::node::{EventLog, SeedHandle};
use crate::proto::base::address::Addr;
use crate::proto::membership::change::Decision;
use crate::proto::membership::topology::Topology;
use crate::proto::message::Role;
use crate::proto::seed::{Outcome, SeedMachine};
use crate::{http::json, http::views};

/// Returns all routes of a seed. You can `nest` them under your own path, with the same rules as
/// for [`peer_routes`](crate::http::peer_routes).
///
/// **The routes have no access control.** [`serve`](crate::http::serve) adds it, and covers your
/// own routes too. With another server, any client or web page can use the routes unless you
/// protect them.
pub fn routes(seed: SeedHandle, log: EventLog) -> Router {
    let long_requests = LongRequests::new(&seed);
    let page = dashboard::routes(Role::Seed, &seed.address());

    // A `route_layer` applies to the routes above it. `/health` is not checked against the
    // description of the API, because load balancers may add parameters.
    Router::new()
        .route("/openapi.json", get(|request| describe(Role::Seed, request)))
        .route("/ready", get(ready))
        .route("/metrics", get(measure))
        .route("/members", get(members))
        .route("/members/{address}", get(member))
        .route("/topology", get(topology))
        .route("/votes", get(votes))
        .route("/seeds", get(seeds))
        .route("/slow-members", get(slow_members))
        .route("/fingerprints", get(fingerprints))
        .route_layer(from_fn(as_documented))
        .route("/health", get(health))
        .with_state(seed.for_bulk_work())
        .merge(event_stream::routes(log, long_requests))
        .merge(page)
}

async fn ready(State(seed): State<SeedHandle>) -> Served {
    Ok(readiness(&seed.for_urgent_work().readiness().await?, Code::NotReady, false))
}

async fn measure(State(seed): State<SeedHandle>) -> Served {
    Ok(metrics::answer(seed.for_urgent_work().metrics().await?, &seed.platform().syncs))
}

async fn slow_members(State(seed): State<SeedHandle>) -> Served {
    Ok(ok(&json::slow_members(&seed.look_now(SeedMachine::slow_members).await?)))
}

async fn seeds(State(seed): State<SeedHandle>) -> Served {
    Ok(ok(&json::seeds(&seed.look(views::seeds_of_seed).await?)))
}

/// Answers 503 while the registry may lack members, as after a start with an empty disk. A seed
/// votes once it has them all.
async fn require_members(seed: &SeedHandle) -> Result<(), ApiError> {
    if seed.look(SeedMachine::is_voting).await? {
        return Ok(());
    }

    let what = "the members are not known yet: this seed has not compared its registry with \
                enough other seeds; try again, or ask another seed";
    Err(ApiError::new(Code::MembersUnknown, what))
}

/// Answers with the records of the registry. The parameters that a peer takes at this path are
/// refused.
async fn members(State(seed): State<SeedHandle>, uri: Uri) -> Served {
    let parameters = parameters_of(&uri)?;
    if parameters.contains_key("tag") {
        return Err(ApiError::new(
            Code::NeedsPeer,
            "seeds do not know the tags of members; ask a peer",
        ));
    }
    if let Some(name) = parameters.keys().next() {
        return Err(ApiError::new(
            Code::NeedsPeer,
            format!("a seed takes no {name} for its members; ask a peer"),
        ));
    }

    require_members(&seed).await?;
    let members = seed.look_now(views::registry).await?;
    let members: Vec<Value> = members.iter().map(json::member).collect();
    Ok(ok(&json!({ "members": members })))
}

/// Answers `GET /members/IP:PORT` with this seed's record of one member, the `votes` of the seeds
/// that have accepted that record, the `reports` of its death, and the `history` of decisions about
/// the member. The history is complete from the time `since` on.
async fn member(
    State(seed): State<SeedHandle>,
    address: Result<Path<String>, PathRejection>,
) -> Served {
    let Ok(address) = path_of(address)?.parse::<Addr>() else {
        return Err(bad("that is no IP:PORT"));
    };

    require_members(&seed).await?;
    let found = seed.look_now(move |machine, now| views::history(machine, now, &address)).await?;
    let Some(views::HistoryView {
        member,
        identity,
        votes,
        history,
        accusation,
        reports_needed,
        since,
    }) = found
    else {
        return Err(ApiError::new(Code::MemberNotFound, "no such member"));
    };

    let votes = votes.iter().map(|(seed, signature)| {
        let signature = signature.map(|signature| signature.to_string());
        json!({ "seed": seed.to_string(), "signature": signature })
    });
    let reports = accusation.reports.iter().map(|report| {
        let time = json::rfc3339(report.at.micros());
        json!({ "reporter": report.reporter, "time": time, "refuted": report.is_refuted })
    });

    let mut member = json::member(&member);
    member["reports"] = reports.collect();
    member["reports_needed"] = reports_needed.into();
    if accusation.has_more_reports {
        member["more_reports"] = true.into();
    }
    member["identity"] = identity.map(|identity| identity.to_string()).into();
    member["votes"] = votes.collect();
    member["history"] = history.iter().map(decision_json).collect();
    member["since"] = json::rfc3339(since.micros()).into();
    Ok(ok(&member))
}

/// Answers with the state of each registry, this seed's open proposals, and the last decisions.
async fn votes(State(seed): State<SeedHandle>) -> Served {
    let views::VotesView { held, open, decisions } = seed.look(views::votes).await?;

    let registries = held.iter().map(|(seed, (records, digest))| {
        json!({ "address": seed.to_string(), "records": records, "digest": const_hex::encode(digest) })
    });
    let open = open.iter().map(|proposal| with_peer(proposal_json(proposal), proposal));
    let decisions =
        decisions.iter().map(|outcome| with_peer(decision_json(outcome), &outcome.decision));

    Ok(ok(&json!({
        "registries": registries.collect::<Value>(),
        "open": open.collect::<Value>(),
        "decisions": decisions.collect::<Value>(),
    })))
}

/// Adds the address of the peer that a decision is about to its JSON.
fn with_peer(mut json: Value, decision: &Decision) -> Value {
    json["peer"] = decision.change.peer.to_string().into();
    json
}

fn decision_json(Outcome { decision, reason, is_undecided, unreachable }: &Outcome) -> Value {
    let mut json = proposal_json(decision);
    json["committed"] = decision.committed.into();
    json["undecided"] = (*is_undecided).into();
    json["unreachable"] = unreachable.iter().map(Addr::to_string).collect();
    json["time"] = json::rfc3339(decision.decided.saturating_mul(1_000)).into();
    if let Some(reason) = reason {
        json["reason"] = reason.as_str().into();
    }
    json
}

fn proposal_json(decision: &Decision) -> Value {
    let votes: Vec<Value> = decision
        .votes
        .iter()
        .map(|vote| json!({ "seed": vote.seed.to_string(), "accept": vote.accept, "reason": vote.reason }))
        .collect();
    json!({
        "change": decision.change.kind.words(),
        "incarnation": decision.change.incarnation,
        "proposer": decision.proposer.to_string(),
        "reporters": decision.change.reporters.iter().map(Addr::to_string).collect::<Vec<_>>(),
        "votes": votes,
    })
}

/// Answers with the graph of the links between peers, as JSON or for Graphviz.
async fn topology(State(seed): State<SeedHandle>, uri: Uri) -> Served {
    let format = parameters_of(&uri)?.remove("format");
    let (topology, suspects) = seed.look_now(views::topology).await?;
    match format.as_deref() {
        None | Some("json") => Ok(ok(&topology_json(&topology, &suspects))),
        Some("dot") => Ok(text_answer("text/vnd.graphviz; charset=utf-8", topology.to_dot())),
        Some(_) => Err(bad("format is json or dot")),
    }
}

/// Formats the graph, with the status that `GET /members` gives each node. `suspects` is sorted.
fn topology_json(topology: &Topology, suspects: &[Addr]) -> Value {
    let nodes = topology.nodes.iter().map(|node| {
        let status = json::status(node.status, suspects.binary_search(&node.address).is_ok());
        json!({ "address": node.address, "degree": node.degree, "status": status })
    });
    json!({ "nodes": nodes.collect::<Value>(), "links": topology.links })
}

/// Answers with a text, which is charged to the budget until it is sent.
fn text_answer(content_type: &'static str, text: String) -> Response {
    ([(header::CONTENT_TYPE, content_type)], Body::from(Text::from(text))).into_response()
}
