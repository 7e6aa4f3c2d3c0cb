//! Queries: a text to many members at once, and the answer of a program at each. This file
//! asks. `answerers` passes the queries that arrive to their programs.

use std::time::Duration;

use axum::body::Bytes;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, Uri};
use axum::middleware::from_fn;
use axum::routing::{get, put};
use axum::{Extension, Router};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::answerers::{Answer, Answerers, Query, not_served};
use super::members::{Selection, require_members, reserve_list};
use super::tags::TagFilter;
use crate::http::answer::{ApiError, Served, bad, ok, ordered_as_asked, parameters_of, path_of};
use crate::http::code::Code;
use crate::http::guards::budget::{BUDGET, Charge};
use crate::http::guards::cross_site::refuse_navigation;
use crate::http::guards::long_requests::LongRequests;
use crate::http::guards::request_body::{as_documented, body_of};
use crate::http::json::{is_unset, marked, parse_duration};
use crate::http::server::client_socket::ClientSocket;
use crate::http::views::MemberView;
use crate::node::{PeerHandle, RequestError};
use crate::proto::base::address::Addr;
use crate::proto::gossip::MAX_PAYLOAD;
use crate::proto::machine::calls::CallError;
use crate::proto::message::call::{CallKind, MAX_QUERY, Undelivered};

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

/// The text with which a member has answered a query.
#[derive(Clone)]
struct MemberAnswer {
    text: String,
    /// Whether it was delivered although earlier writes or messages of that member may be missing.
    is_incomplete: bool,
}

/// The answer of a member, or the reason why there is none.
type Outcome = Result<MemberAnswer, String>;

/// Returns the routes of queries. A client asks with `POST /queries/NAME`. A program that answers
/// gets the queries from `GET /queries/NAME`, and sends each answer with `PUT /answers/ID`.
pub(crate) fn routes(long_requests: LongRequests) -> Router<PeerHandle> {
    let answer = async |State(peer): State<PeerHandle>, id: Name, body: Bytes| {
        Answerers::of(&peer).await?.answer(&path_of(id)?, &body).await
    };

    // A query waits for its answers, so it is a long request, which ends with its client.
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
        // A link or an image in a browser must not take the queries from the present program.
        refuse_navigation(&headers)?;
        Answerers::of(&peer).await?.serve(&peer, &long_requests, name_of(name)?, socket).await
    };

    // The layer refuses parameters and bodies that the OpenAPI description does not list.
    Router::new()
        .route("/queries/{query}", get(serve).post(ask))
        .route("/answers/{id}", put(answer))
        .route_layer(from_fn(as_documented))
}

fn name_of(name: Name) -> Result<String, ApiError> {
    let name = path_of(name)?;
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:".contains(c));
    if !is_plain || name.len() > MAX_QUERY_NAME {
        return Err(bad(format!(
            "the name of a query has up to {MAX_QUERY_NAME} letters, digits and -_.:"
        )));
    }
    Ok(name)
}

fn timeout_of(uri: &Uri) -> Result<Duration, ApiError> {
    let Some(text) = parameters_of(uri)?.remove("timeout") else { return Ok(DEFAULT_TIMEOUT) };
    let timeout =
        parse_duration(&text).ok().filter(|limit| !limit.is_zero() && *limit <= MAX_QUERY_TIMEOUT);
    timeout.ok_or_else(|| bad("timeout is a time of up to 1h, such as 500ms or 10s"))
}

/// Reads the text of a query from its body, which is optional.
fn payload_of(body: &[u8]) -> Result<String, ApiError> {
    match body_of(body, &["payload"])?.json {
        Value::Null => Ok(String::new()),
        Value::Object(mut fields) => match fields.remove("payload") {
            Some(Value::String(text)) => Ok(text),
            Some(other) if !is_unset(&other) => Err(bad("payload must be a string")),
            _ => Ok(String::new()),
        },
        _ => Err(bad("the body has to be an object, such as {\"payload\": \"text\"}")),
    }
}

/// Answers `POST /queries/NAME`: sends the query to all present members that have the requested
/// tags. The result comes once each has answered, or the timeout is over.
async fn ask(State(peer): State<PeerHandle>, name: Name, uri: Uri, body: Bytes) -> Served {
    let query = name_of(name)?;
    let deadline = Instant::now() + timeout_of(&uri)?;
    // Unless the client sends `unordered`, a member holds the query back until it has this peer's
    // earlier writes.
    let peer = ordered_as_asked(&peer, &mut parameters_of(&uri)?)?;
    let selection = Selection { tags: TagFilter::of(&uri)?, former: false };

    let request = Query { query: query.clone(), payload: payload_of(&body)? }.encode();
    if request.len() > MAX_QUERY {
        let what = format!("a query has at most {MAX_PAYLOAD} bytes as JSON, with its name");
        return Err(ApiError::new(Code::BodyTooLarge, what));
    }

    // A peer that does not know all members yet answers 503.
    require_members(&peer).await?;

    // The list of members and their answers count against the clients' budget of memory until the
    // result is made.
    let mut charges = Vec::from_iter(reserve_list(&peer).await?);
    let members = selection.members(&peer).await?;
    let outcomes = ask_all(&peer, &members, &query, &request, deadline, &mut charges).await;
    Ok(ok(&result_json(&members, outcomes)))
}

/// Sends `request`, the encoded query, to each member. Returns the outcomes in the order of the
/// members.
///
/// The answers are kept in memory, so each adds a charge to `charges`. An answer for which there is
/// no room becomes an error.
async fn ask_all(
    peer: &PeerHandle,
    members: &[MemberView],
    query: &str,
    request: &Bytes,
    deadline: Instant,
    charges: &mut Vec<Charge>,
) -> Vec<Outcome> {
    let mut outcomes = vec![Err(String::new()); members.len()];
    let mut unasked = members.iter().enumerate();
    let mut asking = JoinSet::new();
    let mut answer_bytes = 0;

    loop {
        // Each member takes a connection, so only `AT_ONCE` are asked at a time.
        for (index, member) in unasked.by_ref().take(AT_ONCE - asking.len()) {
            let asked =
                ask_one(peer.clone(), member.address, query.to_owned(), request.clone(), deadline);
            asking.spawn(async move { (index, asked.await) });
        }
        let Some(Ok((index, mut outcome))) = asking.join_next().await else { break };

        if let Ok(MemberAnswer { text, .. }) = &outcome {
            answer_bytes += text.len();
            if answer_bytes > MAX_ANSWERS_BYTES {
                outcome = Err(format!(
                    "all answers together exceed {MAX_ANSWERS_BYTES} bytes; ask fewer members"
                ));
            } else if let Some(charge) = BUDGET.try_charge(2 * text.len()) {
                // The answer counts twice: it is kept, and then copied into the result.
                charges.push(charge);
            } else {
                outcome =
                    Err("other clients of the asking peer have left no memory for its answer"
                        .to_owned());
            }
        }
        outcomes[index] = outcome;
    }
    outcomes
}

/// The result of a query to many members: their `answers`, and in `unanswered` the other members
/// with a reason. A member that has set the tag `name` is shown with it. An answer is marked
/// `incomplete` if this peer may lack earlier writes or messages of that member.
fn result_json(members: &[MemberView], outcomes: Vec<Outcome>) -> Value {
    let mut answers = Vec::new();
    let mut unanswered = Vec::new();
    for (member, outcome) in members.iter().zip(outcomes) {
        let mut shown = json!({ "member": member.address });
        if let Some(name) = member.tags.get("name") {
            shown["name"] = json!(name);
        }

        match outcome {
            Ok(MemberAnswer { text, is_incomplete }) => {
                shown["answer"] = json!(text);
                answers.push(marked(shown, is_incomplete));
            }
            Err(reason) => {
                shown["reason"] = json!(reason);
                unanswered.push(shown);
            }
        }
    }
    Value::from_iter([("answers", answers), ("unanswered", unanswered)])
}

/// Sends `request`, the encoded query, to one member, and waits for its answer until the
/// `deadline`. The error is the reason why there is no answer, in words for the client.
async fn ask_one(
    peer: PeerHandle,
    member: Addr,
    query: String,
    request: Bytes,
    deadline: Instant,
) -> Outcome {
    let left = deadline.saturating_duration_since(Instant::now());
    if left.is_zero() {
        return Err("the time was over before it was asked".to_owned());
    }

    let reply = peer.send_request(member, CallKind::Query, request, left).await;
    match reply.map_err(|_| RequestError::Stopped.to_string())? {
        Ok(reply) => match serde_json::from_slice(&reply.payload) {
            Ok(Answer::Answer(text)) => {
                Ok(MemberAnswer { text, is_incomplete: reply.is_incomplete })
            }
            Ok(Answer::Error(reason)) => Err(reason),
            Err(_) => Err("its reply is no answer to a query; upgrade that peer".to_owned()),
        },
        Err(CallError::Undelivered(Undelivered::NotServed)) => Err(not_served(&query)),
        Err(CallError::Undelivered(Undelivered::Other(why)) | CallError::Unanswered(why)) => {
            Err(why)
        }
    }
}
