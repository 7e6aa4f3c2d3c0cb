//! The routes of claims: taking, renewing and releasing a name, and finding its holder
//! (docs/reference/http.md).

use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::{StatusCode, Uri};
use axum::middleware::from_fn;
use axum::response::{AppendHeaders, IntoResponse};
use axum::{Extension, Router};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::routing::{delete, get, put};
use crate::http::answer::sse::{Event, EventSender, Form, open_stream};
use crate::http::answer::{
    ApiError, Served, bad, flag_of, ok, ordered_as_asked, parameters_of, path_of, time_of,
};
use crate::http::guards::long_requests::LongRequests;
use crate::http::guards::request_body::as_documented;
use crate::http::server::client_socket::{ClientSocket, closed};
use crate::http::server::lanes::Lane;
use crate::http::store::metadata::{METADATA, RequestMetadata, header_of_grant, wait_for_past};
use crate::json::marked;
use crate::node::{Claim, PeerHandle};
use crate::proto::base::sorted::SortedMap;
use crate::proto::machine::claims::{
    ClaimError, ClaimRequest, ClaimTerm, DEFAULT_LEASE, DataWait, LastHolder, MissingWrites, Work,
};
use crate::proto::message::claims::{LEASES, NamedClaim};
use crate::task;

/// Time for which a claim that does not wait ignores that its client has closed the connection. A client
/// such as `nc -N` closes its sending side at once, and still reads the answer.
const HALF_CLOSED: Duration = Duration::from_millis(250);
/// Longest time for which a release waits until the seeds have it. The peer repeats it afterwards.
const RELEASING: Duration = Duration::from_millis(500);
/// Maximum number of changes of a holder that wait for one client. Its stream ends at the next one.
const WAITING_CHANGES: usize = 4_096;

type Name = Result<Path<String>, PathRejection>;
type Parameters = SortedMap<String, String>;

/// Returns the routes of claims. Those that wait or last are counted in `long_claims`.
pub fn routes(long_requests: LongRequests, long_claims: LongRequests) -> Router<PeerHandle> {
    let claim = move |State(peer): State<PeerHandle>, client, uri, name, brought, body| {
        claim(peer.for_urgent_work(), long_claims, client, uri, name, brought, body)
    };
    let holder = move |State(peer): State<PeerHandle>, lane: Option<Extension<Lane>>, uri, name| {
        let peer = if lane.is_some_and(|lane| *lane == Lane::Front) {
            peer.for_urgent_work()
        } else {
            peer
        };
        holder(peer, long_requests, uri, name)
    };
    Router::new()
        .route("/claims", get(claims))
        .route("/claims/{*name}", get(holder).merge(put(claim)).merge(delete(release)))
        .route_layer(from_fn(as_documented))
}

impl From<ClaimError> for ApiError {
    fn from(error: ClaimError) -> Self {
        let status = match error {
            ClaimError::Held { .. } | ClaimError::NoSeeds => StatusCode::CONFLICT,
            ClaimError::NoQuorum
            | ClaimError::Leaving
            | ClaimError::Full
            | ClaimError::Behind(_) => StatusCode::SERVICE_UNAVAILABLE,
            ClaimError::Over => StatusCode::PRECONDITION_FAILED,
            ClaimError::Name | ClaimError::Lease => StatusCode::BAD_REQUEST,
        };
        let failure = ApiError::new(status, error.to_string());
        match error {
            ClaimError::Held { by } => failure.with("holder", by.to_string()),
            ClaimError::Behind(missing) => with_missing(failure, &missing),
            _ => failure,
        }
    }
}

/// Adds the writes of the last holders that this peer lacks to an error.
pub fn with_missing(failure: ApiError, missing: &MissingWrites) -> ApiError {
    let MissingWrites { count, writers, silent, are_lost, .. } = missing;
    let failure =
        failure.with("missing", json!({ "writes": count, "writers": writers, "silent": silent }));
    if *are_lost { failure.with("lost_writes", true) } else { failure }
}

pub fn token_of(parameters: &mut Parameters) -> Result<Option<u64>, ApiError> {
    let token = parameters.remove("token").map(|text| text.parse());
    token.transpose().map_err(|_| bad("token is the number that the grant has returned"))
}

/// Applies the parameters `finished` and `used`, which say what the next holder is told about the grant with this token.
async fn report_work(
    peer: &PeerHandle,
    name: &Arc<str>,
    token: Option<u64>,
    parameters: &mut Parameters,
) -> Result<(), ApiError> {
    let mut flag =
        |name| parameters.contains_key(name).then(|| flag_of(parameters, name)).transpose();
    let (parameter, work) = match (flag("finished")?, flag("used")?) {
        (None, None | Some(true)) => return Ok(()),
        (None, Some(false)) => ("used", Work::NotBegun),
        (Some(_), Some(false)) => {
            return Err(bad("used=false says that no work has begun; leave out finished"));
        }
        (Some(true), _) => ("finished", Work::Finished),
        (Some(false), _) => ("finished", Work::Unfinished),
    };
    let token =
        token.ok_or_else(|| bad(format!("{parameter} is about one grant, and needs its token")))?;
    Ok(peer.finish(Arc::clone(name), token, work).await?)
}

/// Reads how a claim waits for the writes of the last holders.
fn data_wait_of(parameters: &mut Parameters) -> Result<DataWait, ApiError> {
    let mut data = DataWait::default();
    if flag_of(parameters, "require-data")? {
        data = data.required();
    }
    if let Some(limit) = time_of(parameters, "data-wait")? {
        data = data.at_most(limit);
    }
    if data != DataWait::default() && parameters.get("unordered").is_some_and(|flag| flag == "true")
    {
        return Err(bad("unordered=true waits for no data; leave out require-data and data-wait"));
    }
    Ok(data)
}

/// The token of a grant, and what it says about the last holders.
fn grant_json(claim: &Claim) -> Value {
    let mut grant = marked(json!({ "token": claim.token() }), claim.is_incomplete());
    match claim.last_holder() {
        LastHolder::Released => grant["last_holder"] = "released".into(),
        LastHolder::Lost => grant["last_holder"] = "lost".into(),
        LastHolder::Unknown => {}
    }
    grant
}

// Holders.

/// Lists all names that members hold.
async fn claims(State(peer): State<PeerHandle>) -> Served {
    let claim = |claim: &NamedClaim| json!({ "name": claim.name, "holder": claim.holder, "token": claim.token });
    Ok(ok(&json!({ "claims": peer.claims().await?.iter().map(claim).collect::<Value>() })))
}

fn holder_json(claim: Option<&NamedClaim>) -> Value {
    json!({ "holder": claim.map(|held| held.holder), "token": claim.map(|held| held.token) })
}

/// Answers with the holder of a name, or with a stream of its holders.
async fn holder(peer: PeerHandle, long_requests: LongRequests, uri: Uri, name: Name) -> Served {
    let name: Arc<str> = path_of(name)?.into();
    if !flag_of(&mut parameters_of(&uri)?, "watch")? {
        return match peer.holder_of(Arc::clone(&name)).await? {
            Some(claim) => Ok(ok(&holder_json(Some(&claim)))),
            None => Err(free(peer.look(move |machine| machine.awaited_writes(&name)).await?)),
        };
    }
    let mut watch = peer.watch_holder(name, WAITING_CHANGES).await?;
    let mut found = Ok(watch.found.recv().await.ok_or(ClaimError::Leaving)??);
    long_requests.stream(Form::BareIds, |client| async move {
        // The whole watch moves into the task, because dropping it ends the lookup.
        let watch = &mut watch;
        loop {
            let event = match found {
                Ok(claims) => Event::default().data(&holder_json(claims.first())),
                Err(error) => named("unknown", &json!({ "error": ClaimError::to_string(&error) })),
            };
            client.send(event).await?;
            let Some(next) = watch.found.recv().await else { return Ok(()) };
            found = next;
        }
    })
}

/// The answer about a name that is free. A claim at this peer may wait for the writes that are `missing`.
fn free(missing: Option<MissingWrites>) -> ApiError {
    let free = "no member holds that name";
    let Some(missing) = missing else { return ApiError::new(StatusCode::NOT_FOUND, free) };
    let error = format!("{free}; a claim at this peer waits for data: {missing}");
    with_missing(ApiError::new(StatusCode::NOT_FOUND, error), &missing)
}

fn named(kind: &'static str, data: &Value) -> Event {
    Event::default().event(kind).data(data)
}

// Taking a name.

/// Claims a name on behalf of the client, or renews its time to live.
async fn claim(
    peer: PeerHandle,
    long_claims: LongRequests,
    client: Option<Extension<ClientSocket>>,
    uri: Uri,
    name: Name,
    brought: RequestMetadata,
    body: Bytes,
) -> Served {
    let (name, parameters) = (Arc::from(path_of(name)?), &mut parameters_of(&uri)?);
    let brought = brought.with_body(&body, &[METADATA])?[METADATA].clone();
    let (wait, lease) = (time_of(parameters, "wait")?, time_of(parameters, "lease")?);
    let (ttl, token) = (time_of(parameters, "ttl")?, token_of(parameters)?);
    if ttl.is_some_and(|ttl| !(LEASES.0..=LEASES.1).contains(&ttl)) {
        return Err(bad("a ttl lasts half a second to ten minutes; renew it for longer work"));
    }
    let hold_until = parameters.remove("hold");
    let (term, usual_lease) = match (hold_until.as_deref(), ttl, token) {
        (None, Some(ttl), Some(token)) => {
            report_work(&peer, &name, Some(token), parameters).await?;
            peer.renew(name, token, ttl).await?;
            return Ok(ok(&json!({ "token": token })));
        }
        (None, Some(ttl), None) => (ClaimTerm::Ttl(ttl), LEASES.0),
        (None, None, None) => (ClaimTerm::Program, DEFAULT_LEASE),
        (None, None, Some(_)) => {
            return Err(bad("token renews a grant, and needs a ttl such as 10s"));
        }
        (Some("connection" | "lease"), None, None) => (ClaimTerm::Client, DEFAULT_LEASE),
        (Some(hold @ ("connection" | "lease")), ..) => {
            return Err(bad(format!("hold={hold} needs no renewal; leave out ttl and token")));
        }
        (Some(_), ..) => return Err(bad("hold can only be connection or lease")),
    };
    report_work(&peer, &name, None, parameters).await?;
    let (data, peer) = (data_wait_of(parameters)?, ordered_as_asked(&peer, parameters)?);
    let (wait, lease) = (wait.unwrap_or_default(), lease.unwrap_or(usual_lease));
    let slot =
        (term == ClaimTerm::Client || !wait.is_zero()).then(|| long_claims.enter()).transpose()?;
    let client = client.map(|Extension(client)| client);
    let hung_up = async {
        if wait.is_zero() {
            sleep(HALF_CLOSED).await;
        }
        closed(client.as_ref()).await;
    };
    let claim = tokio::select! {
        biased;
        // A client that has given up would never release the name.
        () = hung_up => return Err(bad("the wait was cancelled; keep both sides of the connection open until the answer")),
        claim = peer.claim_for(ClaimRequest { name, lease, wait }, term, data) => claim?,
    };
    let metadata = match header_of_grant(&peer, &brought, claim.past()).await {
        Ok(header) => AppendHeaders(header),
        Err(failure) => {
            claim.decline();
            return Err(failure);
        }
    };
    if term != ClaimTerm::Client {
        let grant = grant_json(&claim);
        claim.keep();
        return Ok((metadata, ok(&grant)).into_response());
    }
    if let Some(client) = &client {
        client.give_up_after(lease);
    }
    let (events, answer) = open_stream(Form::BareIds);
    task::spawn(async move {
        let promised = hold(&claim, events, client.as_ref()).await;
        drop(slot);
        // A client that is cut off may still be at work. So may one behind a proxy that closes its connections.
        if client.is_some_and(|client| client.has_vanished())
            || hold_until.as_deref() == Some("lease")
        {
            sleep_until(promised).await;
            // The client has not released the name.
            let _ = peer.finish(claim.name().into(), claim.token(), Work::Unfinished).await;
        }
    });
    Ok((metadata, answer).into_response())
}

/// Keeps a claim until its client closes the connection, and sends the client each time that is left.
///
/// If the claim or the stream ends in another way, the client may still be at work. So the name is
/// released only when the client closes the connection, or the time that it was promised is over.
/// Returns the end of that time.
async fn hold(claim: &Claim, events: EventSender, client: Option<&ClientSocket>) -> Instant {
    let mut promised = Instant::now();
    let (token, mut validity) = (claim.token(), claim.validity());
    let clock = validity.get().clock();
    let granted = clock.now();
    let follow = async {
        let mut kind = "granted";
        loop {
            let held = clock.now().since(granted);
            let left = validity.get().left();
            promised = Instant::now() + left;
            // After a pause of this process, a renewal may be noticed when its time is over.
            kind = if left.is_zero() { "lost" } else { kind };
            let mut data =
                if kind == "granted" { grant_json(claim) } else { json!({ "token": token }) };
            (data["left_ms"], data["held_ms"]) = (json!(left.as_millis()), json!(held.as_millis()));
            // A client that does not read misses renewals, but is sent the loss.
            let _ = timeout(left.max(HALF_CLOSED), events.send_urgent(named(kind, &data))).await;
            if kind == "lost" {
                break;
            }
            kind = tokio::select! {
                renewed = validity.next() => if renewed.is_some() { "renewed" } else { "lost" },
                () = events.closed() => break,
            };
        }
        let left = validity.get().left();
        sleep(left).await;
    };
    tokio::select! {
        () = closed(client) => {}
        () = follow => {}
    }
    promised
}

/// Releases a name that this peer holds. With `token` it releases only that grant. The next holder gets the writes in
/// the client's metadata, so this peer waits for those first.
async fn release(
    State(peer): State<PeerHandle>,
    uri: Uri,
    name: Name,
    brought: RequestMetadata,
    body: Bytes,
) -> Served {
    let (name, parameters) = (Arc::from(path_of(name)?), &mut parameters_of(&uri)?);
    let (peer, token) = (peer.for_urgent_work(), token_of(parameters)?);
    let body = brought.with_body(&body, &[METADATA])?;
    if !body[METADATA].is_null() {
        wait_for_past(&peer, &body).await?;
    }
    let is_forced = flag_of(parameters, "force")?;
    if is_forced && token.is_some() {
        return Err(bad("force takes the lock from any holder; with a token, use finished=false"));
    }
    report_work(&peer, &name, token, parameters).await?;
    if !peer.release(Arc::clone(&name), token, is_forced).await? {
        return Err(match token {
            Some(_) => ClaimError::Over.into(),
            None => ApiError::new(StatusCode::NOT_FOUND, "this peer does not hold that name"),
        });
    }
    // The lookup follows the release over each connection. So the client's next claim, at any peer,
    // finds the name free.
    let _ = timeout(RELEASING, peer.holder_of(name)).await;
    Ok(ok(&json!({ "result": "released" })))
}
