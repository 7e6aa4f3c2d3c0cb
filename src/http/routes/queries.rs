//! Queries: a text to many members at once, and the answer of a program at each (docs/protocol.md,
//! section 2.13). This file asks. `answerers` passes the queries that arrive to their programs.

use std::time::Duration;

use axum::body::Bytes;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::middleware::from_fn;
use axum::{Extension, Router};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::answerers::{Answer, Answerers, Query, not_served};
use super::members::{Selection, require_members, reserve_list};
use super::routing::{get, post, put};
use super::tags::TagFilter;
use crate::http::answer::{ApiError, Served, bad, ok, ordered_as_asked, parameters_of, path_of};
use crate::http::guards::budget::BUDGET;
use crate::http::guards::cross_site::refuse_navigation;
use crate::http::guards::long_requests::LongRequests;
use crate::http::guards::request_body::{as_documented, body_of};
use crate::http::server::client_socket::ClientSocket;
use crate::json::{is_unset, marked, parse_duration};
use crate::node::{PeerHandle, RequestError};
use crate::proto::base::address::Addr;
use crate::proto::gossip::MAX_PAYLOAD;
use crate::proto::machine::calls::CallError;
use crate::proto::message::call::{CallKind, MAX_QUERY, Undelivered};
use crate::task::Tasks;

/// Maximum length of a query's name in bytes.
const MAX_QUERY_NAME: usize = 128;
/// Time for all answers, unless the client names another.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest time for all answers. It is the longest that a direct request may take.
const MAX_QUERY_TIMEOUT: Duration = Duration::from_secs(3_600);
/// Maximum number of members that are asked at the same time. Each takes a connection.
const AT_ONCE: usize = 512;
/// Maximum bytes of all answers to one query. They are kept until the last one has arrived.
const MAX_ANSWERS_BYTES: usize = 64 << 20;

type Name = Result<Path<String>, PathRejection>;

pub fn routes(long_requests: LongRequests) -> Router<PeerHandle> {
    let answer = async |State(peer): State<PeerHandle>, id: Name, body: Bytes| {
        Answerers::of(&peer).await?.answer(&path_of(id)?, &body).await
    };
    let ask = {
        let long_requests = long_requests.clone();
        async move |peer, reader: Option<Extension<ClientSocket>>, name, uri, body| {
            long_requests.wait(reader.as_deref(), ask(peer, name, uri, body)).await?
        }
    };
    let serve = async move |State(peer): State<PeerHandle>,
                            name: Name,
                            headers: HeaderMap,
                            reader: Option<Extension<ClientSocket>>| {
        let socket = reader.map(|Extension(socket)| socket);
        refuse_navigation(&headers)?;
        Answerers::of(&peer).await?.serve(&peer, &long_requests, name_of(name)?, socket).await
    };
    Router::new()
        .route("/queries/{query}", get(serve).merge(post(ask)))
        .route("/answers/{id}", put(answer))
        .route_layer(from_fn(as_documented))
}

fn name_of(name: Name) -> Result<String, ApiError> {
    let name = path_of(name)?;
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:".contains(c));
    let what =
        || format!("the name of a query has up to {MAX_QUERY_NAME} letters, digits and -_.:");
    if is_plain && name.len() <= MAX_QUERY_NAME { Ok(name) } else { Err(bad(what())) }
}

fn timeout_of(uri: &Uri) -> Result<Duration, ApiError> {
    let Some(text) = parameters_of(uri)?.remove("timeout") else { return Ok(DEFAULT_TIMEOUT) };
    let timeout =
        parse_duration(&text).ok().filter(|limit| !limit.is_zero() && *limit <= MAX_QUERY_TIMEOUT);
    timeout.ok_or_else(|| bad("timeout is a time of up to 1h, such as 500ms or 10s"))
}

/// Asks all matching members, and answers once each has answered or the timeout is over.
async fn ask(State(peer): State<PeerHandle>, name: Name, uri: Uri, body: Bytes) -> Served {
    let (query, deadline) = (name_of(name)?, Instant::now() + timeout_of(&uri)?);
    let peer = ordered_as_asked(&peer, &mut parameters_of(&uri)?)?;
    let selection = Selection { tags: TagFilter::of(&uri)?, former: false };
    let payload = match body_of(&body, &["payload"])?.json {
        Value::Null => String::new(),
        Value::Object(mut body) => match body.remove("payload") {
            Some(Value::String(text)) => text,
            Some(other) if !is_unset(&other) => return Err(bad("payload has to be a text")),
            _ => String::new(),
        },
        _ => return Err(bad("the body has to be an object, such as {\"payload\": \"text\"}")),
    };
    let request = Query { query: query.clone(), payload }.encode();
    if request.len() > MAX_QUERY {
        let what = format!("a query has at most {MAX_PAYLOAD} bytes as JSON, with its name");
        return Err(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, what));
    }
    require_members(&peer).await?;
    let mut charges = Vec::from_iter(reserve_list(&peer).await?);
    let members = selection.members(&peer).await?;
    let mut results = vec![Err(String::new()); members.len()];
    let (mut waiting, mut asking, mut bytes) = (members.iter().enumerate(), Tasks::new(), 0);
    loop {
        for (index, member) in waiting.by_ref().take(AT_ONCE - asking.len()) {
            let asked =
                ask_one(peer.clone(), member.address, query.clone(), request.clone(), deadline);
            asking.spawn(async move { (index, asked.await) });
        }
        let Some(Ok((index, mut result))) = asking.join_next().await else { break };
        if let Ok((answer, _)) = &result {
            bytes += String::len(answer);
            if bytes > MAX_ANSWERS_BYTES {
                result = Err(format!(
                    "all answers together exceed {MAX_ANSWERS_BYTES} bytes; ask fewer members"
                ));
            } else if let Some(charge) = BUDGET.try_charge(2 * answer.len()) {
                // The answer is kept, and then copied into the text.
                charges.push(charge);
            } else {
                result = Err("other clients of the asking peer have left no memory for its answer"
                    .to_owned());
            }
        }
        results[index] = result;
    }
    let (mut answers, mut unanswered) = (Vec::new(), Vec::new());
    for (member, result) in members.iter().zip(results) {
        let (list, field, (text, is_incomplete)) = match result {
            Ok(answer) => (&mut answers, "answer", answer),
            Err(reason) => (&mut unanswered, "reason", (reason, false)),
        };
        let mut shown = marked(json!({ "member": member.address, field: text }), is_incomplete);
        if let Some(name) = member.tags.get("name") {
            shown["name"] = json!(name);
        }
        list.push(shown);
    }
    Ok(ok(&Value::from_iter([("answers", answers), ("unanswered", unanswered)])))
}

/// Returns the answer of one member and whether it is incomplete, or the reason why there is none.
async fn ask_one(
    peer: PeerHandle,
    member: Addr,
    query: String,
    request: Bytes,
    deadline: Instant,
) -> Result<(String, bool), String> {
    let left = deadline.saturating_duration_since(Instant::now());
    if left.is_zero() {
        return Err("the time was over before it was asked".to_owned());
    }
    let reply = peer.send_request(member, CallKind::Query, request, left).await;
    match reply.map_err(|_| RequestError::Stopped.to_string())? {
        Ok(reply) => match serde_json::from_slice(&reply.payload) {
            Ok(Answer::Answer(text)) => Ok((text, reply.is_incomplete)),
            Ok(Answer::Error(reason)) => Err(reason),
            Err(_) => Err("its reply is no answer to a query; upgrade that peer".to_owned()),
        },
        Err(CallError::Undelivered(Undelivered::NotServed)) => Err(not_served(&query)),
        Err(CallError::Undelivered(Undelivered::Other(why)) | CallError::Unanswered(why)) => {
            Err(why)
        }
    }
}
