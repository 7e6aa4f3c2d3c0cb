//! `GET /kvs?watch=true`: the stream of the changes of keys.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::pin::pin;
use std::sync::Arc;

use axum::http::HeaderMap;
use serde_json::json;

use super::metadata::METADATA;
use super::store_routes::StoreRoutes;
use crate::http::answer::sse::{Ended, Event, EventSender, Form, StreamEnd, WRITE_BYTES};
use crate::http::answer::text::Text;
use crate::http::answer::{ApiError, Served, out_of_memory};
use crate::http::guards::budget::{BUDGET, Charge};
use crate::http::guards::open_views::OpenView;
use crate::http::routes::event_stream::{
    Show, id_before, last_of, missed_event_of, opening, pass_on,
};
use crate::node::callers::wakers::Wakeup;
use crate::node::{Follower, Missed, News, PeerHandle, Store};
use crate::proto::base::version_vector::{Seen, VersionVector};
use crate::proto::kv::request::KeyChange;
use crate::proto::kv::store::Listing;
use crate::proto::kv::write::Version;
use crate::proto::peer::PeerMachine;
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

impl WatchQuery {
    fn listing(&self) -> Listing {
        Listing { prefix: self.prefix.clone(), values: true, ..Listing::default() }
    }
}

/// Answers with an event for each change of a key with the prefix. The initial keys are skipped for a resuming client
/// that has had them all.
pub async fn answer(routes: &Arc<StoreRoutes>, query: WatchQuery, headers: &HeaderMap) -> Served {
    let (last, form) = (last_of(headers), Form::of(headers));
    if !query.initial || last.is_some_and(|id| id != UNSYNCED) {
        let (watch, _) = Watch::begin(routes, &query, last, false).await?;
        return routes.long_requests.stream(form, |client| async move {
            client.send_all(opening(&watch.follower, &client)).await?;
            watch.pass_on(client).await
        });
    }
    let is_whole = routes.peer.look(PeerMachine::was_ever_synced).await?;
    let mut list = InitialList::take(routes, &query).await?;
    let own_routes = Arc::clone(routes);
    routes.long_requests.stream(form, |client| async move {
        // Keys of an interrupted list may have been deleted since.
        client.send_all(last.and_then(|_| missed_event_of(Missed::Unknown))).await?;
        if !is_whole {
            let has_keys = list.send_until_synced(&own_routes.peer, &client).await?;
            // The client tries again if the list cannot be taken.
            let Ok(whole) = InitialList::take(&own_routes, &query).await else { return Ok(()) };
            list = whole;
            if has_keys {
                client.send_all(missed_event_of(Missed::Unknown)).await?;
            }
        }
        list.send_as_whole(client).await
    })
}

/// The changes for one client.
struct Watch {
    follower: Follower<KeyChange>,
    wakeup: Wakeup,
    filter: Filter,
}

impl Watch {
    /// Begins now, or after the change `last`. It also returns a view of the store at its start if it has needed one, or
    /// if `wants_view`.
    async fn begin(
        StoreRoutes { peer, views, .. }: &StoreRoutes,
        query: &WatchQuery,
        last: Option<u64>,
        wants_view: bool,
    ) -> Result<(Self, Option<Arc<OpenView>>), ApiError> {
        let WatchQuery { prefix, changed, .. } = query;
        let (follower, wakeup) = peer.store().changes_of(prefix.as_str().into(), last).await?;
        let known = changed.then(KnownValues::default);
        let mut filter = Filter { prefix: prefix.clone(), listed: None, known };
        if !(wants_view || *changed && last.is_none()) {
            return Ok((Self { follower, wakeup, filter }, None));
        }
        let open = views.open(peer, None).await?;
        filter.listed = Some(open.view.context().clone());
        if *changed {
            let (mut known, entries) =
                (KnownValues::default(), open.view.entries(&query.listing()));
            let learn = move || {
                entries.for_each(|(key, versions)| _ = known.replace(&key, &versions));
                known
            };
            filter.known = Some(task::spawn_blocking(learn).await.map_err(|_| out_of_memory())?);
        }
        Ok((Self { follower, wakeup, filter }, Some(open)))
    }

    async fn pass_on(self, client: EventSender) -> Ended {
        pass_on(self.follower, Some(self.wakeup), self.filter, client).await
    }
}

/// The keys that exist, and the changes after them.
struct InitialList {
    open: Arc<OpenView>,
    listing: Listing,
    seen: Seen,
    watch: Watch,
}

impl InitialList {
    async fn take(routes: &StoreRoutes, query: &WatchQuery) -> Result<Self, ApiError> {
        let (watch, open) = Watch::begin(routes, query, None, true).await?;
        let (open, listing) = (open.ok_or_else(out_of_memory)?, query.listing());
        let seen = Store::seen_with(&open.view, &listing, None).await?;
        Ok(Self { open, listing, seen, watch })
    }

    /// Sends the keys, `synced`, and then each change.
    async fn send_as_whole(self, client: EventSender) -> Ended {
        send_keys(self.open, &self.listing, &client).await?;
        // Browsers deliver no event without data.
        let synced = json!({ METADATA: self.seen.to_metadata() });
        let id = id_before(self.watch.follower.number());
        client.send(Event::default().id(id).event(SYNCED).data(&synced)).await?;
        self.watch.pass_on(client).await
    }

    /// Sends the keys and the changes of a replica that has never had the data of the network, until it has. Returns
    /// whether there were any. The whole list follows, so a gap needs no event.
    async fn send_until_synced(
        self,
        peer: &PeerHandle,
        client: &EventSender,
    ) -> Result<bool, StreamEnd> {
        let Watch { mut follower, mut filter, .. } = self.watch;
        let mut has_keys = send_keys(self.open, &self.listing, client).await?;
        let mut synced = pin!(peer.until(PeerMachine::was_ever_synced));
        loop {
            tokio::select! {
                biased;
                _ = &mut synced => return Ok(has_keys),
                is_running = follower.wait() => if !is_running { return Ok(has_keys) },
            }
            let room = client.room().await?;
            let (News { missed, items }, _) = follower.take(WRITE_BYTES);
            if missed != Missed::Nothing {
                filter.gap();
            }
            let mut events = Event::default();
            for text in items.iter().filter_map(|(_, change)| filter.show(change)) {
                events = events.then(Event::default().id(UNSYNCED).text(text));
                has_keys = true;
            }
            room.send(events);
        }
    }
}

/// Sends an event for each listed key of a view. Returns whether there were any.
async fn send_keys(
    open: Arc<OpenView>,
    listing: &Listing,
    client: &EventSender,
) -> Result<bool, StreamEnd> {
    let mut event = Event::default().id(UNSYNCED);
    let mut entries = open.view.entries(listing).take_while(|_| !open.has_to_end()).peekable();
    let has_keys = entries.peek().is_some();
    let events = entries.map(|(key, versions)| {
        let change = KeyChange { seen: open.view.seen_with_key(&key), key, versions };
        std::mem::take(&mut event).text(change_text(&change))
    });
    client.send_all(events).await?;
    if open.has_to_end() { Err(StreamEnd::Slow) } else { Ok(has_keys) }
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
