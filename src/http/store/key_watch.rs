//! `GET /kvs?watch=true`: the stream of the changes of keys.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::pin::pin;
use std::sync::Arc;

use axum::http::HeaderMap;
use serde_json::json;

use super::metadata::METADATA;
use super::store_routes::StoreRoutes;
use crate::http::answer::sse::{Ended, Event, EventSender, Form, StreamEnd};
use crate::http::answer::text::Text;
use crate::http::answer::{ApiError, Served, out_of_memory};
use crate::http::guards::budget::{BUDGET, Charge};
use crate::http::guards::open_views::OpenView;
use crate::http::routes::event_stream::{
    ONE_WRITE, Show, Steps, first_position, id_before, last_of, missed_event_of, pass_on,
};
use crate::node::callers::wakers::Wakeup;
use crate::node::{Follower, Missed, PeerHandle, Store};
use crate::proto::base::version_vector::{Seen, VersionVector};
use crate::proto::kv::request::KeyChange;
use crate::proto::kv::store::Listing;
use crate::proto::kv::write::Version;
use crate::proto::peer::PeerMachine;

/// The kind of the event that follows the initial keys of a watch.
const SYNCED: &str = "synced";
/// The id of a client that has only a part of the initial keys. No change has this number.
const UNSYNCED: u64 = 0;
/// Bytes that `KnownValues` may take for each key.
const KNOWN_BYTES: usize = 40;
/// Number of keys of `KnownValues` that are charged to the budget at a time.
const CHARGED_KEYS: usize = 64;

pub(crate) struct WatchQuery {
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

/// Answers with a stream that has an event for each change of a key with the prefix. With
/// `initial`, the stream begins with the keys that exist, and the event `synced` ends those.
pub(crate) async fn answer(
    routes: &Arc<StoreRoutes>,
    query: WatchQuery,
    headers: &HeaderMap,
) -> Served {
    let last = last_of(headers);
    let form = Form::of(headers);

    // The initial keys are skipped for a resuming client that has had them all. One that has had
    // only some resumes with the id `UNSYNCED`, which their events carry.
    let has_had_keys = last.is_some_and(|id| id != UNSYNCED);
    if !query.initial || has_had_keys {
        let wants_view = false;
        let watch = Watch::begin(routes, &query, last, wants_view).await?.watch;
        return routes.long_requests.stream(form, |client| async move {
            client.send_all(first_position(&watch.follower, &client)).await?;
            watch.pass_on(client).await
        });
    }

    let mut is_whole = routes.peer.look(PeerMachine::was_ever_synced).await?;
    let mut list = InitialList::take(routes, &query).await?;
    let own_routes = Arc::clone(routes);
    routes.long_requests.stream(form, |client| async move {
        // A client that resumes here has a part of an earlier list, whose keys may have been
        // deleted since. The event `missed` makes it drop them.
        let gap = if last.is_some() { missed_event_of(Missed::Unknown) } else { None };
        client.send_all(gap).await?;

        // A new replica that has not yet fetched the store from the others sends what it has,
        // without `synced`. Once it has the store, `missed` withdraws those keys, and the list
        // begins anew. So it does after a gap, which may have taken a part of a batch.
        while !is_whole {
            let peer = &own_routes.peer;
            let has_keys = list.send_until_synced(peer, &client).await?;
            // The client tries again if the list cannot be taken.
            let Ok(is_synced) = peer.look(PeerMachine::was_ever_synced).await else {
                return Ok(());
            };
            let Ok(next) = InitialList::take(&own_routes, &query).await else { return Ok(()) };
            is_whole = is_synced;
            list = next;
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

/// A new watch, with a view of the store at its start if one was taken.
struct BegunWatch {
    watch: Watch,
    view: Option<Arc<OpenView>>,
}

impl Watch {
    /// Begins to follow the changes of the keys with the prefix: now, or after the change with the
    /// number `last`.
    ///
    /// It also takes a view of the store if the caller `wants_view`, or if a new client wants only
    /// the writes that change a value. Those are recognised by comparing them with the present
    /// values.
    async fn begin(
        StoreRoutes { peer, views, .. }: &StoreRoutes,
        query: &WatchQuery,
        last: Option<u64>,
        wants_view: bool,
    ) -> Result<BegunWatch, ApiError> {
        let WatchQuery { prefix, changed, .. } = query;
        let (follower, wakeup) = peer.store().changes_of(prefix.as_str().into(), last).await?;
        let known = changed.then(KnownValues::default);
        let mut filter = Filter { prefix: prefix.clone(), listed: None, known };

        let needs_present_values = *changed && last.is_none();
        if !wants_view && !needs_present_values {
            return Ok(BegunWatch { watch: Self { follower, wakeup, filter }, view: None });
        }

        // The view is taken after the follower has begun, so no change is lost between them. The
        // filter leaves out the changes that the view has already.
        let open = views.open_partial(peer, None).await?;
        filter.listed = Some(open.view.context().clone());

        // Hashing the values visits every listed key, so it runs on a thread that may block.
        if *changed {
            let mut known = KnownValues::default();
            let entries = open.view.entries(&query.listing());
            let hash_all = move || {
                for (key, versions) in entries {
                    known.replace(&key, &versions);
                }
                known
            };
            filter.known =
                Some(tokio::task::spawn_blocking(hash_all).await.map_err(|_| out_of_memory())?);
        }
        Ok(BegunWatch { watch: Self { follower, wakeup, filter }, view: Some(open) })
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
        let BegunWatch { watch, view } = Watch::begin(routes, query, None, true).await?;
        let open = view.ok_or_else(out_of_memory)?;
        let listing = query.listing();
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

    /// Sends a watching client the keys that exist and their changes, while this new replica has
    /// not yet fetched the store from the others. Returns once it has, changes were missed, or the
    /// peer has stopped. The result is whether any key was sent, which the client has to drop
    /// before it gets the next list.
    ///
    /// All events have the id `UNSYNCED`, so a client that resumes with it gets the whole list.
    async fn send_until_synced(
        self,
        peer: &PeerHandle,
        client: &EventSender,
    ) -> Result<bool, StreamEnd> {
        let Watch { mut follower, mut filter, .. } = self.watch;
        let mut has_keys = send_keys(self.open, &self.listing, client).await?;

        let mut steps = Steps::default();
        let mut synced = pin!(peer.until(PeerMachine::was_ever_synced));
        loop {
            tokio::select! {
                biased;
                _ = &mut synced => return Ok(has_keys),
                is_running = follower.wait() => if !is_running { return Ok(has_keys) },
            }

            let room = client.room().await?;
            let taken = follower.take(ONE_WRITE);
            if taken.news.missed != Missed::Nothing {
                return Ok(has_keys);
            }

            let mut events = Event::default();
            for (_, text) in steps.show(&taken, &mut filter) {
                events = events.then(Event::default().id(UNSYNCED).text(text));
                has_keys = true;
            }
            room.send(events);
        }
    }
}

/// Sends an event for each listed key of a view, as one step. Returns whether there were any. Fails
/// if the client is gone, or reads so slowly that the view has to be freed.
async fn send_keys(
    open: Arc<OpenView>,
    listing: &Listing,
    client: &EventSender,
) -> Result<bool, StreamEnd> {
    let mut entries = open.view.entries(listing).peekable();
    let has_keys = entries.peek().is_some();

    // Only the first event has the id `UNSYNCED`. A client keeps an id until it gets another one.
    let mut next_event = Event::default().id(UNSYNCED);
    let events = std::iter::from_fn(|| {
        let (key, versions) = entries.next_if(|_| !open.has_to_end())?;
        let text = change_text(&KeyChange { seen: open.view.seen_with_key(&key), key, versions });
        let text = if entries.peek().is_some() { text.with_more() } else { text };
        Some(std::mem::take(&mut next_event).text(text))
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
    /// Set if the client wants only the writes that change a value.
    known: Option<KnownValues>,
}

impl Show<KeyChange> for Filter {
    fn show(&mut self, change: &KeyChange) -> Option<Text> {
        if !change.key.starts_with(&self.prefix) {
            return None;
        }

        let is_listed = self.listed.as_ref().is_some_and(|listed| change.seen.is_within(listed));
        if is_listed {
            return None;
        }

        if let Some(known) = &mut self.known {
            let has_changed = known.replace(&change.key, &change.versions);
            if !has_changed {
                return None;
            }
        }
        Some(change_text(change))
    }

    /// After a gap it is unknown which values the client has.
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
    /// The hash of each key's values, by the hash of the key.
    values: HashMap<u64, u64>,
    charges: Vec<Charge>,
}

impl KnownValues {
    /// Records a hash of the values that a watching client now has of a key. Returns false if it
    /// had exactly those already, so that a write which changes no value need not be sent.
    fn replace(&mut self, key: &str, versions: &[Version]) -> bool {
        let key_hash = self.hasher.hash_one(key);
        let mut hasher = self.hasher.build_hasher();
        for version in versions {
            hasher.write(&version.value.cid().0);
        }
        let values_hash = hasher.finish();
        let before = self.values.remove(&key_hash);

        // The table is charged to the clients' budget of memory in blocks of keys. If that has no
        // room, this key is not recorded, and its next write counts as a change.
        if self.values.len() == self.charged_keys() {
            self.charges.extend(BUDGET.try_charge(CHARGED_KEYS * KNOWN_BYTES));
        }
        let is_deleted = versions.is_empty();
        if !is_deleted && self.values.len() < self.charged_keys() {
            self.values.insert(key_hash, values_hash);
        }

        before != Some(values_hash)
    }

    /// Number of keys that the charges cover.
    fn charged_keys(&self) -> usize {
        self.charges.len() * CHARGED_KEYS
    }
}
