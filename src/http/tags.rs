//! The routes of this peer's own tags, and the query parameter that selects members by theirs.

use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::middleware::from_fn;
use serde_json::{Map, Value, json};

use super::answer::{ApiError, Served, TAG, as_documented, bad, ok, pairs_of, without_mark};
use super::routing::{get, patch, put};
use crate::json;
use crate::node::PeerHandle;
use crate::node::tag_keeper::TagError;
use crate::proto::base::sorted::SortedMap;
use crate::proto::membership::tags::TagMap;

/// The tags that a member must all have.
#[derive(Clone, Debug)]
pub struct TagFilter(Vec<(String, String)>);

impl TagFilter {
    /// Reads each `tag=NAME=VALUE` of a query.
    pub fn of(uri: &Uri) -> Result<Self, ApiError> {
        let tags = pairs_of(uri)?.into_iter().filter(|(name, _)| name == TAG).map(|(_, tag)| {
            let (name, value) = tag.split_once('=').ok_or_else(|| bad("tag is NAME=VALUE"))?;
            Ok((name.to_owned(), value.to_owned()))
        });
        tags.collect::<Result<_, _>>().map(Self)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn matches(&self, tags: &TagMap) -> bool {
        self.0.iter().all(|(name, value)| tags.get(name.as_str()).is_some_and(|it| **it == **value))
    }
}

pub fn routes() -> Router<PeerHandle> {
    Router::new()
        .route("/tags", get(show).merge(put(replace)).merge(patch(merge)))
        .route_layer(from_fn(as_documented))
}

fn answer(tags: &TagMap) -> Served {
    Ok(ok(&json!({ "tags": json::tags(tags) })))
}

async fn show(State(peer): State<PeerHandle>) -> Served {
    answer(&peer.tags_of(peer.address()).await?)
}

async fn replace(State(peer): State<PeerHandle>, body: Bytes) -> Served {
    let wrong = || bad("the body has to be an object of texts, such as {\"role\": \"web\"}");
    let new: TagMap = serde_json::from_slice(without_mark(&body)).map_err(|_| wrong())?;
    check_names(new.keys())?;
    edit(&peer, |tags| *tags = new).await
}

/// Applies a JSON merge patch (RFC 7396): a text sets a tag, and null removes it.
async fn merge(State(peer): State<PeerHandle>, body: Bytes) -> Served {
    let wrong = || {
        bad(
            "the body has to be an object of texts and nulls, such as {\"role\": \"web\", \"old\": null}",
        )
    };
    let fields: Map<String, Value> =
        serde_json::from_slice(without_mark(&body)).map_err(|_| wrong())?;
    let mut patch: SortedMap<Arc<str>, Option<Arc<str>>> = SortedMap::new();
    for (name, value) in fields {
        patch.insert(name.into(), serde_json::from_value(value).map_err(|_| wrong())?);
    }
    check_names(patch.keys())?;
    let apply = |tags: &mut TagMap| {
        for (name, value) in patch {
            match value {
                Some(value) => tags.insert(name, value),
                None => tags.remove(&name),
            };
        }
    };
    edit(&peer, apply).await
}

fn check_names<'a>(mut names: impl Iterator<Item = &'a Arc<str>>) -> Result<(), ApiError> {
    match names.find(|name| name.is_empty() || name.contains('=')) {
        Some(name) => {
            Err(bad(format!("the tag name {name:?} is empty or has a =; choose another one")))
        }
        None => Ok(()),
    }
}

async fn edit(peer: &PeerHandle, edit: impl FnOnce(&mut TagMap) + Send + 'static) -> Served {
    let tags = peer.edit_tags(edit).await.map_err(|error| match error {
        TagError::Invalid(_) => bad(error.to_string()),
        TagError::Disk(_) => ApiError::new(StatusCode::INSUFFICIENT_STORAGE, error.to_string()),
        TagError::Stopped(stopped) => stopped.into(),
    })?;
    answer(&tags)
}
