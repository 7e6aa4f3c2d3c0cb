//! The routes of claims: taking, renewing and releasing a lock, and finding its holder
//! (docs/reference/http.md).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::Uri;
use axum::middleware::from_fn;
use axum::response::{AppendHeaders, IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use serde_json::{Value, json};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::http::answer::sse::{Event, EventSender, Form, open_stream};
use crate::http::answer::{
    ApiError, Served, bad, flag_of, ok, ordered_as_asked, parameters_of, path_of, time_of,
};
use crate::http::code::Code;
use crate::http::guards::long_requests::LongRequests;
use crate::http::guards::request_body::{as_documented, body_in};
use crate::http::json::{marked, parse_duration};
use crate::http::server::client_socket::{ClientSocket, closed};
use crate::http::server::lanes::Lane;
use crate::http::store::metadata::{METADATA, RequestMetadata, header_of_grant, wait_for_past};
use crate::node::{Claim, PeerHandle};
use crate::proto::machine::claims::{
    ClaimError, ClaimRequest, ClaimTerm, DEFAULT_LEASE, DataWait, LastHolder, MissingWrites, Work,
};
use crate::proto::message::claims::{LONGEST_LEASE, NamedClaim, SHORTEST_LEASE};

/// Time for which a claim that does not wait ignores that its client has closed the connection. A
/// client such as `nc -N` closes its sending side at once, and still reads the answer.
const HALF_CLOSED: Duration = Duration::from_millis(250);
/// Least time for which an event waits for room in its client's stream, however little of the lease
/// is left.
const LEAST_SEND_TIME: Duration = Duration::from_millis(250);
/// Longest time for which a release waits until the seeds have it. The peer repeats it afterwards.
const RELEASING: Duration = Duration::from_millis(500);
/// Maximum number of changes of a holder that wait for one client. Its stream ends at the next one.
const WAITING_CHANGES: usize = 4_096;
/// Maximum number of renewals in one request. The budget of memory refuses no body with that many.
const MAX_RENEWALS: usize = 100;
/// The header with that number in each grant. A client sizes its requests by it.
const MAX_RENEWALS_HEADER: &str = "max-renewals";

type Name = Result<Path<String>, PathRejection>;
type Parameters = BTreeMap<String, String>;

/// Returns the routes of claims. Those that wait or last are counted in `long_claims`.
pub(crate) fn routes(long_requests: LongRequests, long_claims: LongRequests) -> Router<PeerHandle> {
    let claim = move |State(peer): State<PeerHandle>, client, uri, name, sent_metadata, body| {
        claim(peer.for_urgent_work(), long_claims, client, uri, name, sent_metadata, body)
    };
    let holder = move |State(peer): State<PeerHandle>, lane: Option<Extension<Lane>>, uri, name| {
        // Only the few lookups that have got a place in the front lane are urgent.
        let is_urgent = lane.is_some_and(|lane| *lane == Lane::Front);
        let peer = if is_urgent { peer.for_urgent_work() } else { peer };
        holder(peer, long_requests, uri, name)
    };

    Router::new()
        .route("/claims", get(claims).post(renew_all))
        .route("/claims/{*name}", get(holder).put(claim).delete(release))
        .route_layer(from_fn(as_documented))
}

fn code_of(error: &ClaimError) -> Code {
    match error {
        ClaimError::Held { .. } => Code::LockHeld,
        ClaimError::NoSeeds => Code::NoSeeds,
        ClaimError::NoQuorum => Code::NoQuorum,
        ClaimError::Leaving => Code::Stopping,
        ClaimError::Full => Code::TooManyLocks,
        ClaimError::Behind(_) => Code::HolderWritesMissing,
        ClaimError::Over => Code::LockLost,
        ClaimError::Name | ClaimError::Lease => Code::InvalidRequest,
    }
}

impl From<ClaimError> for ApiError {
    /// Gives the error its code, and adds the present holder or the missing writes as
    /// fields.
    fn from(error: ClaimError) -> Self {
        let failure = ApiError::new(code_of(&error), error.to_string());
        match error {
            ClaimError::Held { by } => failure.with("holder", by.to_string()),
            ClaimError::Behind(missing) => with_missing(failure, &missing),
            _ => failure,
        }
    }
}

/// Adds the writes of the last holders that this peer lacks to an error.
pub(crate) fn with_missing(failure: ApiError, missing: &MissingWrites) -> ApiError {
    let MissingWrites { count, writers, silent, .. } = missing;
    let mut failure =
        failure.with("missing", json!({ "writes": count, "writers": writers, "silent": silent }));
    if missing.are_lost {
        failure = failure.with("lost_writes", true);
    }
    if missing.are_writers_back {
        failure = failure.with("writers_back", true);
    }
    failure
}

/// Removes the fencing token of a grant from a query.
pub(crate) fn token_of(parameters: &mut Parameters) -> Result<Option<u64>, ApiError> {
    let token = parameters.remove("token").map(|text| text.parse());
    token.transpose().map_err(|_| bad("token is the number that the grant has returned"))
}

/// Applies the parameters `finished` and `used`, with which the holder of the grant with this token
/// reports how far its work has got. The next holder of the lock gets that report in `last_holder`.
///
/// Does nothing if the parameters report nothing. Fails with 400 if they contradict each other, or
/// if there is no token.
async fn report_work(
    peer: &PeerHandle,
    name: &Arc<str>,
    token: Option<u64>,
    parameters: &mut Parameters,
) -> Result<(), ApiError> {
    let finished = optional_flag_of(parameters, "finished")?;
    let used = optional_flag_of(parameters, "used")?;
    let work = match (finished, used) {
        (None, None | Some(true)) => return Ok(()),
        (None, Some(false)) => Work::NotBegun,
        (Some(_), Some(false)) => {
            return Err(bad("used=false says that no work has begun; leave out finished"));
        }
        (Some(true), _) => Work::Finished,
        (Some(false), _) => Work::Unfinished,
    };

    let Some(token) = token else {
        let parameter = if finished.is_some() { "finished" } else { "used" };
        return Err(bad(format!("{parameter} is about one grant, and needs its token")));
    };
    Ok(peer.finish(Arc::clone(name), token, work).await?)
}

/// Removes a boolean parameter without a default from a query.
fn optional_flag_of(parameters: &mut Parameters, name: &str) -> Result<Option<bool>, ApiError> {
    if !parameters.contains_key(name) {
        return Ok(None);
    }
    flag_of(parameters, name).map(Some)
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

    let is_unordered = parameters.get("unordered").is_some_and(|flag| flag == "true");
    if is_unordered && data != DataWait::default() {
        return Err(bad("unordered=true waits for no data; leave out require-data and data-wait"));
    }
    Ok(data)
}

/// The token of a grant, and its report about the last holders.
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

/// Lists all locks that members hold, with the peers that wait for each.
async fn claims(State(peer): State<PeerHandle>) -> Served {
    let (claims, lines) = peer.look_up(None).await?;
    let claims = claims.iter().map(|claim| {
        let line = lines.get(&claim.name).cloned().unwrap_or_default();
        json!({
            "name": claim.name,
            "holder": claim.holder,
            "token": claim.token,
            "waiters": line.first,
            "waiting": line.length,
        })
    });
    Ok(ok(&json!({ "claims": claims.collect::<Value>() })))
}

fn holder_json(claim: Option<&NamedClaim>) -> Value {
    json!({ "holder": claim.map(|held| held.holder), "token": claim.map(|held| held.token) })
}

/// Answers `GET /claims/NAME` with the holder of a lock, or with 404 if the lock is free. With
/// `watch=true` the answer is a stream, which has the present holder and then each change.
async fn holder(peer: PeerHandle, long_requests: LongRequests, uri: Uri, name: Name) -> Served {
    let name: Arc<str> = path_of(name)?.into();
    if !flag_of(&mut parameters_of(&uri)?, "watch")? {
        return match peer.holder_of(Arc::clone(&name)).await? {
            Some(claim) => Ok(ok(&holder_json(Some(&claim)))),
            // A free lock may still be withheld from a claim at this peer, which waits for writes
            // of the last holders. The 404 then names those.
            None => Err(free(peer.look(move |machine| machine.awaited_writes(&name)).await?)),
        };
    }

    // The first result is awaited before the stream opens, so that a failure is an error of the
    // request.
    let mut watch = peer.watch_holder(name, WAITING_CHANGES).await?;
    let first = watch.found.recv().await.ok_or(ClaimError::Leaving)??;
    let mut found = Ok(first);

    long_requests.stream(Form::BareIds, |client| async move {
        // Without this line the task would capture only `watch.found`. The rest of the watch would
        // be dropped, which ends the lookup.
        let watch = &mut watch;
        loop {
            let event = match found {
                Ok(claims) => Event::default().data(&holder_json(claims.first())),
                // The holder is unknown, as while no quorum of seeds answers. The stream goes on.
                Err(error) => named("unknown", &ApiError::into_json(ClaimError::into(error))),
            };
            client.send(event).await?;

            let Some(next) = watch.found.recv().await else { return Ok(()) };
            found = next;
        }
    })
}

/// The answer about a lock that is free. A claim at this peer may wait for the writes that are
/// `missing`.
fn free(missing: Option<MissingWrites>) -> ApiError {
    let free = "no member holds that name";
    let Some(missing) = missing else { return ApiError::new(Code::LockNotHeld, free) };
    let error = format!("{free}; a claim at this peer waits for data: {missing}");
    with_missing(ApiError::new(Code::LockNotHeld, error), &missing)
}

fn named(kind: &'static str, data: &Value) -> Event {
    Event::default().event(kind).data(data)
}

// Taking a lock.

/// What a `PUT` requests.
enum Intent {
    /// A new time to live for the grant with this token.
    Renew { token: u64, ttl: Duration },
    /// A new grant, which lasts for this term.
    Take(ClaimTerm),
}

/// The parameters of a `PUT` about the times of its claim.
struct ClaimQuery {
    intent: Intent,
    /// Time for which the claim waits in line.
    wait: Duration,
    /// Time for which the lock stays taken after a crash of this peer.
    lease: Duration,
    /// Whether the lock stays taken for a while after the client has closed its connection
    /// (`hold=lease`).
    outlasts_connection: bool,
}

impl ClaimQuery {
    /// Removes the parameters of `PUT /claims/NAME` that decide how long the client waits for the
    /// lock, and how long it keeps it. Fails with 400 if one is invalid, or if they do not go
    /// together.
    fn take(parameters: &mut Parameters) -> Result<Self, ApiError> {
        let wait = time_of(parameters, "wait")?;
        let lease = time_of(parameters, "lease")?;
        let ttl = time_of(parameters, "ttl")?;
        let token = token_of(parameters)?;
        if ttl.is_some_and(|ttl| !(SHORTEST_LEASE..=LONGEST_LEASE).contains(&ttl)) {
            return Err(bad("a ttl lasts half a second to ten minutes; renew it for longer work"));
        }

        // With `ttl` the client renews its grant of the lock, which it names by `token`. With
        // `hold` the peer renews it while the client's connection is open. So a client always
        // learns of a loss.
        let hold = parameters.remove("hold");
        let intent = match (hold.as_deref(), ttl, token) {
            (None, Some(ttl), Some(token)) => Intent::Renew { token, ttl },
            (None, Some(ttl), None) => Intent::Take(ClaimTerm::Ttl(ttl)),
            (None, None, None) => {
                return Err(bad(
                    "a claim needs ttl or hold: add ttl=10s and renew it with its token, or add hold=connection",
                ));
            }
            (None, None, Some(_)) => {
                return Err(bad("token renews a grant, and needs a ttl such as 10s"));
            }
            (Some("connection" | "lease"), None, None) => Intent::Take(ClaimTerm::Client),
            (Some(hold @ ("connection" | "lease")), ..) => {
                return Err(bad(format!("hold={hold} needs no renewal; leave out ttl and token")));
            }
            (Some(_), ..) => return Err(bad("hold can only be connection or lease")),
        };

        // The lease is the time for which the lock stays taken if this peer crashes. The peer
        // extends it to cover a `ttl` in any case, so the shortest one is enough then.
        let default_lease = if ttl.is_some() { SHORTEST_LEASE } else { DEFAULT_LEASE };
        Ok(Self {
            intent,
            wait: wait.unwrap_or_default(),
            lease: lease.unwrap_or(default_lease),
            outlasts_connection: hold.as_deref() == Some("lease"),
        })
    }
}

/// Answers `PUT /claims/NAME`: claims a lock on behalf of the client, or renews the time to live of
/// its [grant](crate::proto::machine::claims::ClaimReply::Claimed).
///
/// The answer has the fencing token of the grant. With `hold=` (`ClaimTerm::Client`) it is a stream
/// of events instead, and the client holds the lock while it keeps the connection open. With
/// `hold=lease` (`outlasts_connection`) it also holds it afterwards, for the time that the last
/// event has promised. `lease` is the time for which the lock stays taken if this peer crashes.
async fn claim(
    peer: PeerHandle,
    long_claims: LongRequests,
    client: Option<Extension<ClientSocket>>,
    uri: Uri,
    name: Name,
    sent_metadata: RequestMetadata,
    body: Bytes,
) -> Served {
    let name = Arc::from(path_of(name)?);
    let parameters = &mut parameters_of(&uri)?;
    let sent_metadata = sent_metadata.with_body(&body, &[METADATA])?[METADATA].clone();
    let ClaimQuery { intent, wait, lease, outlasts_connection } = ClaimQuery::take(parameters)?;

    let term = match intent {
        Intent::Take(term) => term,
        Intent::Renew { token, ttl } => {
            report_work(&peer, &name, Some(token), parameters).await?;
            peer.renew(name, token, ttl).await?;
            return Ok(ok(&json!({ "token": token })));
        }
    };

    // With the query parameters `finished` and `used`, a holder reports whether its work is done,
    // or has begun at all. A new claim has no grant yet, so this call only refuses them.
    report_work(&peer, &name, None, parameters).await?;
    let data_wait = data_wait_of(parameters)?;
    let peer = ordered_as_asked(&peer, parameters)?;

    // A claim that waits or streams keeps its connection, so the number of those is limited.
    let is_long = term == ClaimTerm::Client || !wait.is_zero();
    let slot = if is_long { Some(long_claims.enter()?) } else { None };
    let client = client.map(|Extension(client)| client);
    let claim = tokio::select! {
        biased;
        // A client that has hung up would never release the lock, so its claim is cancelled.
        () = hung_up(client.as_ref(), wait) => return Err(ApiError::new(Code::Cancelled, "the wait was cancelled; keep both sides of the connection open until the answer")),
        claim = peer.claim_for(ClaimRequest { name, lease, wait }, term, data_wait) => claim?,
    };

    // The client gets causal metadata that names the writes of the lock's earlier holders. With
    // that it sees those writes at any peer.
    let metadata = match header_of_grant(&peer, &sent_metadata, claim.past()).await {
        Ok(header) => AppendHeaders(header),
        Err(failure) => {
            // The client never learns of this grant. A plain release would report to the next
            // holder that the client has finished its work.
            claim.decline();
            return Err(failure);
        }
    };

    // Without `hold=`, the grant outlasts this request.
    if term != ClaimTerm::Client {
        let grant = grant_json(&claim);
        claim.keep();
        return Ok((metadata, [(MAX_RENEWALS_HEADER, MAX_RENEWALS)], ok(&grant)).into_response());
    }

    // A client that acknowledges nothing counts as cut off, but not before a whole lease is over.
    if let Some(client) = &client {
        client.give_up_after(lease);
    }
    let answer = stream_grant(peer, claim, client, slot, outlasts_connection);
    Ok((metadata, answer).into_response())
}

/// Waits until the client of a claim has closed its connection. If the claim does not `wait` for
/// the lock, a close counts only after `HALF_CLOSED`.
async fn hung_up(client: Option<&ClientSocket>, wait: Duration) {
    if wait.is_zero() {
        sleep(HALF_CLOSED).await;
    }
    closed(client).await;
}

/// Returns the stream of events for a client that holds a lock through its connection (`hold=`).
/// A task owns the `claim`, so the lock is released when that task ends. `slot` counts against the
/// limit on such streams.
fn stream_grant(
    peer: PeerHandle,
    claim: Claim,
    client: Option<ClientSocket>,
    slot: Option<OwnedSemaphorePermit>,
    outlasts_connection: bool,
) -> Response {
    let (events, answer) = open_stream(Form::BareIds);
    tokio::spawn(async move {
        let promised = hold(&claim, events, client.as_ref()).await;
        drop(slot);

        // A client that is cut off may still be at work. So may a client behind a proxy that closes
        // its connections, which is what `hold=lease` is for. The lock then stays taken until the
        // time that the last event has promised the client.
        let has_vanished = client.is_some_and(|client| client.has_vanished());
        if has_vanished || outlasts_connection {
            sleep_until(promised).await;
            // The client has not released the lock, so its work counts as unfinished.
            let _ = peer.finish(claim.name().into(), claim.token(), Work::Unfinished).await;
        }
    });
    answer
}

/// Keeps a claim until its client closes the connection. The client gets the event `granted`, then
/// `renewed` for each renewal of the lease, and `lost` if the lock is lost. Each event promises a
/// time for which no other claim gets the lock.
///
/// If the claim or the stream ends in another way, the client may still be at work. So this
/// returns only when the client closes the connection, or the time that it was promised is over.
/// The result is the end of that time.
async fn hold(claim: &Claim, events: EventSender, client: Option<&ClientSocket>) -> Instant {
    let mut promised = Instant::now();
    let token = claim.token();
    let mut validity = claim.validity();
    let clock = validity.get().clock();
    let granted = clock.now();

    let follow = async {
        let mut kind = "granted";
        loop {
            let held = clock.now().since(granted);
            let left = validity.get().left();
            promised = Instant::now() + left;
            // If this process was paused, a renewal may have expired before it is noticed here.
            if left.is_zero() {
                kind = "lost";
            }

            let mut data =
                if kind == "granted" { grant_json(claim) } else { json!({ "token": token }) };
            data["left_ms"] = json!(left.as_millis());
            data["held_ms"] = json!(held.as_millis());
            // The send has a time limit, so a client that does not read misses renewals. The event
            // `lost` may have no time left, so the limit has a minimum.
            let _ =
                timeout(left.max(LEAST_SEND_TIME), events.send_urgent(named(kind, &data))).await;
            if kind == "lost" {
                break;
            }

            kind = tokio::select! {
                renewed = validity.next() => if renewed.is_some() { "renewed" } else { "lost" },
                () = events.closed() => break,
            };
        }

        // The events have ended, but the client may rely on the time that is left. That ends at
        // `promised`, unless the lease has changed since the last event.
        let left = validity.get().left();
        sleep(left).await;
    };

    tokio::select! {
        () = closed(client) => {}
        () = follow => {}
    }
    promised
}

// Renewing many locks, and releasing one.

/// One item of `POST /claims`.
struct Renewal {
    name: Arc<str>,
    token: u64,
    ttl: Duration,
}

impl Renewal {
    /// Reads an item such as `["job", 17, "10s"]`. None if it has another form.
    fn of(item: &Value) -> Option<Self> {
        let [name, token, ttl] = item.as_array()?.as_slice() else { return None };
        let ttl = parse_duration(ttl.as_str()?).ok()?;
        Some(Self { name: name.as_str()?.into(), token: token.as_u64()?, ttl })
    }

    /// Reads the field `renewals`. Fails with 400 if it is too long, or has an invalid item.
    fn list_of(list: &Value) -> Result<Vec<Self>, ApiError> {
        let invalid = || bad(r#"renewals is a list of name, token and ttl: [["job", 17, "10s"]]"#);
        let items = list.as_array().ok_or_else(invalid)?;

        let count = items.len();
        if count > MAX_RENEWALS {
            return Err(bad(format!(
                "too many renewals: {count}, at most {MAX_RENEWALS}; send several requests"
            )));
        }
        items.iter().map(|item| Self::of(item).ok_or_else(invalid)).collect()
    }

    /// Renews the grant. Returns the entry for the list `failed`, if that fails.
    async fn run(self, peer: PeerHandle) -> Option<Value> {
        let Self { name, token, ttl } = self;
        let error = peer.renew(Arc::clone(&name), token, ttl).await.err()?;
        let failure = ApiError::from(error);
        let status = failure.status().as_u16();
        Some(failure.with("name", &*name).with("token", token).with("status", status).into_json())
    }
}

/// Answers `POST /claims`: renews many grants, each of which succeeds or fails by itself. The
/// answer lists the failures.
async fn renew_all(State(peer): State<PeerHandle>, body: Bytes) -> Served {
    // The tree is kept until the answer, because its charge also covers the tasks.
    let body = body_in(Lane::Claims, &body, &["renewals"])?;

    // A renewal may need a round trip to the seeds, so all run side by side.
    let mut renewals = JoinSet::new();
    for renewal in Renewal::list_of(&body.json["renewals"])? {
        renewals.spawn(renewal.run(peer.for_urgent_work()));
    }

    let mut failed = Vec::new();
    while let Some(outcome) = renewals.join_next().await {
        failed.extend(outcome.map_err(|_| ClaimError::Leaving)?);
    }
    Ok(ok(&json!({ "failed": failed })))
}

/// Fails with 400 unless a release has either a token or `force`. A release with neither could come
/// from a client whose claim was refused, and would free the lock of another.
fn check_releaser(parameters: &mut Parameters, token: Option<u64>) -> Result<(), ApiError> {
    match (flag_of(parameters, "force")?, token) {
        (false, Some(_)) | (true, None) => Ok(()),
        (false, None) => Err(bad(
            "a release needs token=N from its grant; force=true takes the lock from any holder",
        )),
        (true, Some(_)) => {
            Err(bad("force takes the lock from any holder; with a token, use finished=false"))
        }
    }
}

/// Answers `DELETE /claims/NAME`: releases a lock that this peer holds. With `token` a holder
/// releases its grant. With `force` an operator takes the lock from its holder.
async fn release(
    State(peer): State<PeerHandle>,
    uri: Uri,
    name: Name,
    sent_metadata: RequestMetadata,
    body: Bytes,
) -> Served {
    let name = Arc::from(path_of(name)?);
    let parameters = &mut parameters_of(&uri)?;
    let peer = peer.for_urgent_work();
    let token = token_of(parameters)?;
    check_releaser(parameters, token)?;

    // A release passes on to the next holder only the writes that this peer has. So the peer first
    // waits for those that the client's causal metadata names.
    let body = sent_metadata.with_body(&body, &[METADATA])?;
    if !body[METADATA].is_null() {
        wait_for_past(&peer, &body).await?;
    }

    // The client may report whether it has finished its work, which the next holder then learns.
    report_work(&peer, &name, token, parameters).await?;
    let was_held = peer.release(Arc::clone(&name), token).await?;
    if !was_held {
        return Err(match token {
            Some(_) => ClaimError::Over.into(),
            None => ApiError::new(Code::LockNotHeld, "this peer does not hold that name"),
        });
    }

    // The seeds decide who holds a lock. This lookup travels behind the release on each connection
    // to a seed, so its answer shows that the release has arrived. The client's next claim, at any
    // peer, then finds the lock free.
    let _ = timeout(RELEASING, peer.holder_of(name)).await;
    Ok(ok(&json!({ "result": "released" })))
}
