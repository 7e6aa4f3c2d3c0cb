//! `GET /members` at a peer: the list, its stream of changes, and the targets for Prometheus.

use std::net::SocketAddr;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use axum::middleware::from_fn;
use axum::routing::get;
use serde_json::{Map, Value, json};

use super::event_stream::{last_of, missed_event_of, numbered};
use super::member_feed::MemberFeed;
use super::tags::TagFilter;
use crate::http::answer::sse::Form;
use crate::http::answer::{ApiError, Served, bad, flag_of, ok, parameters_of, reserve};
use crate::http::code::Code;
use crate::http::guards::budget::Charge;
use crate::http::guards::long_requests::LongRequests;
use crate::http::guards::request_body::as_documented;
use crate::http::json;
use crate::http::views::{self, LinkView, MemberView};
use crate::node::{Missed, News, PeerHandle, Stopped};
use crate::proto::membership::registry::Status;
use crate::proto::membership::tags::TagMap;
use crate::proto::peer::PeerMachine;

/// The start of the label of each tag, for Prometheus.
const LABEL_PREFIX: &str = "__meta_rumormill_";

/// Approximate bytes of a member while a list is made of it: its copy, its tree of JSON and its
/// text.
const MEMBER_BYTES: usize = 1 << 10;
/// Number of members up to which the charge of a connection covers their list.
const FEW_MEMBERS: usize = 8;

pub(crate) fn routes(long_requests: LongRequests) -> Router<PeerHandle> {
    let feed = MemberFeed::default();
    let members = move |peer, uri, headers| members(peer, long_requests, feed, uri, headers);
    Router::new().route("/members", get(members)).route_layer(from_fn(as_documented))
}

/// Answers 503 while the peer's list is incomplete. A load balancer would drop the missing members.
pub(crate) async fn require_members(peer: &PeerHandle) -> Result<(), ApiError> {
    let why_unknown = peer.look(|machine: &PeerMachine| {
        (!machine.knows_members()).then(|| machine.readiness().reason)
    });
    let Some(why) = why_unknown.await? else { return Ok(()) };
    let what = format!("the members are not known yet: {why}; try again, or ask another peer");
    Err(ApiError::new(Code::MembersUnknown, what))
}

/// The members that a client wants.
#[derive(Clone)]
pub(crate) struct Selection {
    pub tags: TagFilter,
    /// Whether members that have left or died are listed too.
    pub former: bool,
}

impl Selection {
    pub(crate) async fn members(&self, peer: &PeerHandle) -> Result<Vec<MemberView>, Stopped> {
        let mut members = peer.look(views::members).await?;
        members.retain(|member| self.has(member));
        Ok(members)
    }

    fn has(&self, member: &MemberView) -> bool {
        (self.former || member.record.status == Status::Alive) && self.tags.matches(&member.tags)
    }
}

/// Answers `GET /members` with the members that the query selects: as a list, as a stream of
/// changes (`watch=true`), or as targets for Prometheus (`format=prometheus`).
async fn members(
    State(peer): State<PeerHandle>,
    long_requests: LongRequests,
    feed: MemberFeed,
    uri: Uri,
    headers: HeaderMap,
) -> Served {
    let mut parameters = parameters_of(&uri)?;
    let tags = TagFilter::of(&uri)?;
    let is_watch = flag_of(&mut parameters, "watch")?;
    let is_for_prometheus = match parameters.remove("format").as_deref() {
        None | Some("json") => false,
        Some("prometheus") if !is_watch => true,
        Some(_) => return Err(bad("format is json, or prometheus without watch=true")),
    };
    let port = parameters.remove("port");
    if port.is_some() && !is_for_prometheus {
        return Err(bad("port goes only with format=prometheus"));
    }

    // A client that selects members wants to send them work. So by default a selection by tags or
    // for Prometheus leaves out the members that have left or died.
    let former = if parameters.contains_key("former") {
        flag_of(&mut parameters, "former")?
    } else {
        tags.is_empty() && !is_for_prometheus
    };
    let selection = Selection { tags, former };

    require_members(&peer).await?;
    if is_watch {
        return watch(peer, &long_requests, &feed, selection, &headers).await;
    }

    let _charge = reserve_list(&peer).await?;
    let members = selection.members(&peer).await?;
    if is_for_prometheus {
        let targets = members.iter().filter_map(|member| target(member, port.as_deref()));
        return Ok(ok(&targets.collect()));
    }

    let mut list = list(&members);
    let links = peer.look(views::links).await?;
    list["round_trips_us"] = round_trips(&links, &members);
    Ok(ok(&list))
}

/// The round trip to each neighbour that is one of these members, by its address.
fn round_trips(links: &[LinkView], members: &[MemberView]) -> Value {
    let listed =
        links.iter().filter(|link| members.iter().any(|member| member.address == link.address));
    let by_address = listed.map(|link| (link.address.to_string(), json!(json::round_trip(link))));
    Value::Object(by_address.collect())
}

/// Charges a copy of the member list, until its text is made.
pub(crate) async fn reserve_list(peer: &PeerHandle) -> Result<Option<Charge>, ApiError> {
    match peer.look(|machine| machine.members().len()).await? {
        ..=FEW_MEMBERS => Ok(None),
        members => reserve(members * MEMBER_BYTES).await.map(Some),
    }
}

fn list(members: &[MemberView]) -> Value {
    let neighbours = members.iter().filter(|member| member.neighbour).map(|member| member.address);
    let neighbours: Vec<_> = neighbours.collect();
    json!({ "members": members.iter().map(json::member).collect::<Value>(), "neighbours": neighbours })
}

/// Formats a member for Prometheus's HTTP service discovery. None if it has no port in the tag
/// `port`.
fn target(member: &MemberView, port: Option<&str>) -> Option<Value> {
    let port = match port {
        Some(tag) => member.tags.get(tag)?.parse().ok().filter(|port| *port > 0)?,
        None => member.address.port(),
    };
    let target = SocketAddr::new(member.address.ip(), port);
    Some(json!({ "targets": [target], "labels": labels(&member.tags) }))
}

/// A label of Prometheus for each tag. Each character of a tag's name that is no ASCII letter or
/// digit becomes `_`. So several tags can get the same label. Then the last one keeps it, and the
/// others are numbered from 2.
fn labels(tags: &TagMap) -> Map<String, Value> {
    let mut labels = Map::new();
    let mut displaced = Vec::new();
    for (name, value) in tags.iter() {
        let label =
            LABEL_PREFIX.to_owned() + &name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        if let Some(earlier) = labels.insert(label.clone(), json!(value)) {
            displaced.push((label, earlier));
        }
    }

    for (label, value) in displaced {
        let mut numbered = (2..).map(|number| format!("{label}_{number}"));
        if let Some(free) = numbered.find(|candidate| !labels.contains_key(candidate)) {
            labels.insert(free, value);
        }
    }
    labels
}

/// Answers with a stream that has the list of the selected members, and then each of their changes.
/// A client that resumes with `Last-Event-ID` gets only the changes since then. A client that has
/// missed changes gets the list again.
async fn watch(
    peer: PeerHandle,
    long_requests: &LongRequests,
    feed: &MemberFeed,
    selection: Selection,
    headers: &HeaderMap,
) -> Served {
    let last = last_of(headers);
    let changes = feed.changes(&peer).await?.clone();
    let mut follower = changes.follow(last);

    long_requests.stream(Form::of(headers), |client| async move {
        let mut needs_list = last.is_none();
        loop {
            if needs_list {
                let room = client.room().await?;
                let Ok(_charge) = reserve_list(&peer).await else { return Ok(()) };
                // The follower of changes begins anew before the list is read, so no change is lost
                // between the two. The list gets the id of the last change before the follower's
                // first.
                follower = changes.follow(None);
                let Ok(members) = selection.members(&peer).await else { return Ok(()) };
                room.send(numbered(follower.number() - 1, &list(&members)).event("list"));
            }

            let Some(News { missed, items }) = follower.next().await else { return Ok(()) };
            needs_list = missed != Missed::Nothing;
            if let Some(event) = missed_event_of(missed) {
                client.send(event).await?;
                continue;
            }

            // A change is sent if its member is selected before or after it. If the last change is
            // not sent, the client still gets its id, so that it would resume after it.
            for (index, (number, change)) in items.iter().enumerate() {
                if change.before_and_after().any(|member| selection.has(member)) {
                    client.send(numbered(*number, &change.to_json())).await?;
                } else if index + 1 == items.len() {
                    client.send(client.position(number)).await?;
                }
            }
        }
    })
}
