//! `GET /kvs?watch=true`: the stream of the changes of keys.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hasher, RandomState};

use axum::http::HeaderMap;
use serde_json::json;

use super::metadata::METADATA;
use super::store_routes::StoreRoutes;
use crate::http::answer::sse::{Event, Form, StreamEnd};
use crate::http::answer::text::Text;
use crate::http::answer::{Served, out_of_memory};
use crate::http::guards::budget::{BUDGET, Charge};
use crate::http::routes::event_stream::{
    Show, id_before, last_of, missed_event_of, opening, pass_on,
};
use crate::node::{Missed, Store};
use crate::proto::base::version_vector::VersionVector;
use crate::proto::kv::request::KeyChange;
use crate::proto::kv::store::Listing;
use crate::proto::kv::write::Version;
use crate::task;

/// The kind of the event that follows the initial keys of a watch.
const SYNCED: &str = "synced";
/// The id of a client that has only a part of the initial keys. No change has this number.
const UNSYNCED: u64 = 0;
/// Bytes that `KnownValues` may take for each key, and the number of keys that are charged at a time.
const KNOWN_BYTES: usize = 40;
const CHARGED_KEYS: usize = 64;

pub struct WatchQuery {
    pub prefix: String,
    /// Whether the stream begins with the keys that exist.
    pub initial: bool,
    /// Whether it leaves out a write that keeps the values of its key, such as a renewal.
    pub changed: bool,
}

/// Answers with an event for each change of a key with the prefix. The initial keys are skipped for a resuming client
/// that has had them all.
pub async fn answer(routes: &StoreRoutes, query: WatchQuery, headers: &HeaderMap) -> Served {
    let (StoreRoutes { peer, long_requests, views }, WatchQuery { prefix, initial, changed }) =
        (routes, query);
    let (last, form) = (last_of(headers), Form::of(headers));
    let listing = Listing { prefix: prefix.clone(), values: true, ..Listing::default() };
    let lists = initial && last.is_none_or(|id| id == UNSYNCED);
    let resumes_after = if lists { None } else { last };
    let (follower, wakeup) = peer.store().changes_of(prefix.as_str().into(), resumes_after).await?;
    let mut filter = Filter { prefix, listed: None, known: changed.then(KnownValues::default) };
    let open = match lists || changed && last.is_none() {
        true => Some(views.open(peer, None).await?),
        false => None,
    };
    if let Some(open) = &open {
        filter.listed = Some(open.view.context().clone());
        if changed {
            let (mut known, entries) = (KnownValues::default(), open.view.entries(&listing));
            let learn = move || {
                entries.for_each(|(key, versions)| _ = known.replace(&key, &versions));
                known
            };
            filter.known = Some(task::spawn_blocking(learn).await.map_err(|_| out_of_memory())?);
        }
    }
    let Some(open) = (if lists { open } else { None }) else {
        return long_requests.stream(form, |client| async move {
            client.send_all(opening(&follower, &client)).await?;
            pass_on(follower, Some(wakeup), filter, client).await
        });
    };
    let seen = Store::seen_with(&open.view, &listing, None).await?;
    long_requests.stream(form, |client| async move {
        // Keys of an interrupted listing may have been deleted since.
        client.send_all(last.and_then(|_| missed_event_of(Missed::Unknown))).await?;
        let mut event = Event::default().id(UNSYNCED);
        let entries = open.view.entries(&listing).take_while(|_| !open.has_to_end());
        let events = entries.map(|(key, versions)| {
            let change = KeyChange { seen: open.view.seen_with_key(&key), key, versions };
            std::mem::take(&mut event).text(change_text(&change))
        });
        client.send_all(events).await?;
        if open.has_to_end() {
            return Err(StreamEnd::Slow);
        }
        drop(open);
        // Browsers deliver no event without data.
        let synced = json!({ METADATA: seen.to_metadata() });
        client
            .send(Event::default().id(id_before(follower.number())).event(SYNCED).data(&synced))
            .await?;
        pass_on(follower, Some(wakeup), filter, client).await
    })
}

fn change_text(KeyChange { key, versions, seen }: &KeyChange) -> Text {
    let mut text = Text::with_capacity(128);
    text.push("{").name(METADATA).json(&seen.to_metadata()).name("key").json(key);
    text.key_values(versions, false).push("}");
    text
}

/// Selects the changes for one client.
struct Filter {
    prefix: String,
    /// The writes of the view with which the stream has begun. The first changes may be among them.
    listed: Option<VersionVector>,
    known: Option<KnownValues>,
}

impl Show<KeyChange> for Filter {
    fn show(&mut self, change: &KeyChange) -> Option<Text> {
        let is_wanted = change.key.starts_with(&self.prefix)
            && self.listed.as_ref().is_none_or(|listed| !change.seen.is_within(listed))
            && self.known.as_mut().is_none_or(|known| known.replace(&change.key, &change.versions));
        is_wanted.then(|| change_text(change))
    }

    fn gap(&mut self) {
        if let Some(known) = &mut self.known {
            *known = KnownValues::default();
        }
    }
}

/// The values that a client has of each key, as hashes. A key that is not in it has unknown values.
#[derive(Default)]
struct KnownValues {
    hasher: RandomState,
    values: HashMap<u64, u64>,
    charges: Vec<Charge>,
}

impl KnownValues {
    /// Notes the values of a key. Returns false if the client has exactly those already.
    fn replace(&mut self, key: &str, versions: &[Version]) -> bool {
        let (key, mut values) = (self.hasher.hash_one(key), self.hasher.build_hasher());
        for version in versions {
            values.write(&version.value.cid().0);
        }
        let before = self.values.remove(&key);
        if self.values.len() == self.charges.len() * CHARGED_KEYS {
            self.charges.extend(BUDGET.try_charge(CHARGED_KEYS * KNOWN_BYTES));
        }
        if !versions.is_empty() && self.values.len() < self.charges.len() * CHARGED_KEYS {
            self.values.insert(key, values.finish());
        }
        before != Some(values.finish())
    }
}
