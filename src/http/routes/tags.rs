//! The routes of this peer's own tags, and the query parameter that selects members by theirs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::Uri;
use axum::middleware::from_fn;
use axum::routing::get;
use serde_json::{Map, Value, json};

use crate::http::answer::{
    ApiError, Served, TAG, bad, ok, ordered_as_asked, pairs_of, parameters_of,
};
use crate::http::code::Code;
use crate::http::guards::request_body::{Tree, as_documented, without_mark};
use crate::http::json;
use crate::http::route::Lane;
use crate::node::PeerHandle;
use crate::node::callers::tag_keeper::{TagEdit, TagError};
use crate::proto::membership::tags::{TagMap, check_name};

/// Longest time to live of a tag.
const MAX_TAG_TTL: Duration = Duration::from_secs(30 * 86_400);

/// The tags that a member must all have.
#[derive(Clone, Debug)]
pub(crate) struct TagFilter(Vec<WantedTag>);

#[derive(Clone, Debug)]
struct WantedTag {
    name: String,
    value: String,
}

impl TagFilter {
    /// Reads each `tag=NAME=VALUE` of a query.
    pub(crate) fn of(uri: &Uri) -> Result<Self, ApiError> {
        let mut wanted = Vec::new();
        for (parameter, tag) in pairs_of(uri)? {
            if parameter == TAG {
                let (name, value) = tag.split_once('=').ok_or_else(|| bad("tag is NAME=VALUE"))?;
                wanted.push(WantedTag { name: name.to_owned(), value: value.to_owned() });
            }
        }
        Ok(Self(wanted))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn matches(&self, tags: &TagMap) -> bool {
        self.0.iter().all(|WantedTag { name, value }| {
            tags.get(name.as_str()).is_some_and(|set| **set == **value)
        })
    }
}

pub(crate) fn routes() -> Router<PeerHandle> {
    Router::new()
        .route("/tags", get(show).put(replace).patch(merge))
        .route_layer(from_fn(as_documented))
}

fn answer(tags: &TagMap) -> Served {
    Ok(ok(&json!({ "tags": json::tags(tags) })))
}

async fn show(State(peer): State<PeerHandle>) -> Served {
    answer(&peer.tags_of(peer.address()).await?)
}

/// The tags of a body by name. None stands for null.
type Fields = BTreeMap<Arc<str>, Option<Arc<str>>>;

/// Parses a body that is an object of strings and nulls. `wrong` makes the error for any other body.
fn fields_of(body: &[u8], wrong: fn() -> ApiError) -> Result<Fields, ApiError> {
    let _charge = Tree::charge(Lane::Bulk, body, "the body")?;
    let fields: Map<String, Value> =
        serde_json::from_slice(without_mark(body)).map_err(|_| wrong())?;
    let field = |(name, value): (String, Value)| {
        Ok((name.into(), serde_json::from_value(value).map_err(|_| wrong())?))
    };
    fields.into_iter().map(field).collect()
}

/// Answers `PUT /tags`: replaces all tags of this peer. A field that is null counts as left out.
async fn replace(State(peer): State<PeerHandle>, uri: Uri, body: Bytes) -> Served {
    let wrong = || bad("the body must be an object of strings, such as {\"role\": \"web\"}");
    let fields = fields_of(&body, wrong)?.into_iter();
    let new: TagMap = fields.filter_map(|(name, value)| Some((name, value?))).collect();
    for (name, value) in new.iter() {
        check(name, Some(value))?;
    }

    edit(&peer, &uri, TagEdit::Replace(new)).await
}

/// Answers `PATCH /tags` with a JSON merge patch (RFC 7396): a text sets a tag, and null removes
/// it. With `?ttl=` the tags end after that time.
async fn merge(State(peer): State<PeerHandle>, uri: Uri, body: Bytes) -> Served {
    let wrong = || {
        bad(
            "the body must be an object of strings and nulls, such as {\"role\": \"web\", \"old\": null}",
        )
    };
    let patch = fields_of(&body, wrong)?;
    for (name, value) in patch.iter() {
        check(name, value.as_deref())?;
    }

    let ttl = ttl_of(&uri)?;
    edit(&peer, &uri, TagEdit::Patch { patch, ttl }).await
}

fn ttl_of(uri: &Uri) -> Result<Option<Duration>, ApiError> {
    let Some(text) = parameters_of(uri)?.remove("ttl") else { return Ok(None) };
    match json::parse_duration(&text) {
        Ok(ttl) if !ttl.is_zero() && ttl <= MAX_TAG_TTL => Ok(Some(ttl)),
        _ => Err(bad("ttl is a time of up to 30 days, such as 10s")),
    }
}

/// Checks a tag that is set to a `value`, or removed. A tag with control characters can still be
/// removed, because earlier releases have stored such tags.
fn check(name: &str, value: Option<&str>) -> Result<(), ApiError> {
    check_name(name).map_err(bad)?;
    if let Some(value) = value
        && (name.contains(char::is_control) || value.contains(char::is_control))
    {
        return Err(bad(format!("the tag {name:?} has a control character; leave it out")));
    }
    Ok(())
}

/// Changes the tags of this peer, and answers with all of them.
async fn edit(peer: &PeerHandle, uri: &Uri, edit: TagEdit) -> Served {
    let peer = ordered_as_asked(peer, &mut parameters_of(uri)?)?;
    let tags = peer.edit_tags(edit).await.map_err(|error| match error {
        TagError::Invalid(_) => bad(error.to_string()),
        TagError::Disk(_) => ApiError::new(Code::DiskFull, error.to_string()),
        // The next start may still apply the change.
        TagError::Stalled => ApiError::new(Code::DiskStalled, error.to_string()).uncertain(),
        TagError::Stopped(stopped) => stopped.into(),
    })?;
    answer(&tags)
}
