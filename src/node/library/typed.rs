//! The store's values as the types of a program.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use super::store::{Store, Written};
use crate::node::callers::recent::{Follower, Missed};
use crate::proto::base::sorted::{SortedMap, SortedSet};
use crate::proto::kv::request::{KeyChange, StoreError};
use crate::proto::kv::store::Listing;
use crate::proto::kv::value::{Cid, Value, ValueError};

/// A key with its value. None if it is absent.
type Current = (Arc<str>, Option<Value>);

fn read<T: DeserializeOwned>(key: &str, value: &Value) -> Result<T, StoreError> {
    serde_json::from_slice(value.text())
        .map_err(|error| StoreError::Type { key: key.into(), reason: error.to_string() })
}

/// These methods take no causal context. A write replaces all values that this peer has of its key,
/// and a read takes the first of concurrent values, which is the same at each peer.
impl Store {
    /// Writes a value of any type that serde can write as JSON.
    ///
    /// ```
    #[doc = include_str!("../../example_setup.txt")]
    /// let store = peer.store();
    /// store.put_as("ports", &[80, 443]).await?;
    /// assert_eq!(store.get_as::<Vec<u16>>("ports").await?, Some(vec![80, 443]));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// As [`Store::put`], and if the value has no JSON or is null.
    pub async fn put_as<T: Serialize + ?Sized>(
        &self,
        key: impl Into<Arc<str>>,
        value: &T,
    ) -> Result<Written, StoreError> {
        let json =
            serde_json::to_value(value).map_err(|error| ValueError::NotJson(error.to_string()))?;
        if json.is_null() {
            return Err(ValueError::NotJson("null is no value; delete the key".to_owned()).into());
        }
        self.put(key, Value::new(&json)?, None).await
    }

    /// Reads a value. None if there is no such key.
    ///
    /// # Errors
    ///
    /// As [`Store::find`], and [`StoreError::Type`] if the value is no `T`.
    pub async fn get_as<T: DeserializeOwned>(
        &self,
        key: impl Into<Arc<str>>,
    ) -> Result<Option<T>, StoreError> {
        let key = key.into();
        self.first_value(&key).await?.map(|value| read(&key, &value)).transpose()
    }

    /// Reads all keys that begin with `prefix`.
    ///
    /// # Errors
    ///
    /// As [`Store::list`], and [`StoreError::Type`] if a value is no `T`.
    pub async fn list_as<T: DeserializeOwned>(
        &self,
        prefix: &str,
    ) -> Result<BTreeMap<Arc<str>, T>, StoreError> {
        let listing = Listing { prefix: prefix.to_owned(), values: true, ..Listing::default() };
        let (entries, _) = self.list(listing, None).await?;
        let first =
            entries.iter().filter_map(|(key, versions)| Some((key, &versions.first()?.value)));
        first.map(|(key, value)| Ok((Arc::clone(key), read(key, value)?))).collect()
    }

    /// Follows one key. The first item is its present value, or its absence.
    ///
    /// # Errors
    ///
    /// If the peer has stopped.
    pub async fn watch_as<T: DeserializeOwned>(
        &self,
        key: impl Into<Arc<str>>,
    ) -> Result<Values<T>, StoreError> {
        Ok(Values(self.watch(key.into(), false).await?, PhantomData))
    }

    /// Follows all keys that begin with `prefix`. The first items are their present values.
    ///
    /// # Errors
    ///
    /// If the peer has stopped.
    pub async fn watch_prefix_as<T: DeserializeOwned>(
        &self,
        prefix: &str,
    ) -> Result<Values<T>, StoreError> {
        Ok(Values(self.watch(prefix.into(), true).await?, PhantomData))
    }

    async fn first_value(&self, key: &Arc<str>) -> Result<Option<Value>, StoreError> {
        let found = self.find(Arc::clone(key), None).await?;
        Ok(found.and_then(|found| found.versions.into_iter().next()).map(|version| version.value))
    }

    /// Starts a task that sends the value of the key `name`, or of each key with that prefix: first
    /// the present ones, and then each that changes. It ends when the receiver is dropped.
    async fn watch(
        &self,
        name: Arc<str>,
        is_prefix: bool,
    ) -> Result<mpsc::Receiver<Result<Current, StoreError>>, StoreError> {
        // The peer tracks which writes its program has seen, because the next holder of a lock
        // waits for those. The first argument is the prefix of the keys whose changes count as
        // seen, and None means that none does. Here changes only trigger a read, which counts.
        let changes = self.changes_showing(None, None).await.map_err(|_| StoreError::Stopped)?;
        let (items, receiver) = mpsc::channel(1);
        let watch = Watch {
            store: self.clone(),
            name,
            is_prefix,
            changes,
            // So the first items are the present values.
            must_read_all: true,
            stale: SortedSet::new(),
            shown: SortedMap::new(),
        };

        self.peer.spawn(async move {
            tokio::select! {
                biased;
                () = items.closed() => {}
                () = watch.run(&items) => {}
            }
        });
        Ok(receiver)
    }
}

/// Reads each key anew after its change, so no item is older than the one before it.
struct Watch {
    store: Store,
    name: Arc<str>,
    is_prefix: bool,
    changes: Follower<KeyChange>,
    /// Whether any key may have changed.
    must_read_all: bool,
    /// The keys that have to be read again.
    stale: SortedSet<Arc<str>>,
    /// The content id of the last item of each key, or None if it was absent. A prefix keeps no
    /// absent keys.
    shown: SortedMap<Arc<str>, Option<Cid>>,
}

impl Watch {
    /// Sends items until the peer stops or a read fails. A value is read only once the channel has
    /// room for it.
    async fn run(mut self, items: &mpsc::Sender<Result<Current, StoreError>>) {
        while let Ok(room) = items.reserve().await {
            match self.next().await {
                Ok(item) => room.send(Ok(item)),
                Err(StoreError::Stopped) => return,
                Err(StoreError::Joining | StoreError::DiskStalled) => {
                    // If the peer stops meanwhile, the next read reports that.
                    let _ = self.store.peer.until(|peer| peer.replica().serves()).await;
                }
                Err(error) => return room.send(Err(error)),
            }
        }
    }

    /// Waits until a watched key has another value than was last returned for it, and returns it
    /// with its present value. A change only marks its key as stale. The value is then read from
    /// the store.
    async fn next(&mut self) -> Result<Current, StoreError> {
        loop {
            if self.must_read_all {
                self.mark_all_stale().await?;
                self.must_read_all = false;
            }

            // A key stays stale until it is read, so that a failed read is repeated.
            while let Some(key) = self.stale.iter().next().cloned() {
                let value = self.store.first_value(&key).await?;
                self.stale.remove(&key);
                let has_changed = self.record(&key, value.as_ref());
                if has_changed {
                    return Ok((key, value));
                }
            }

            // If changes were missed, any key may have changed.
            let news = self.changes.next().await.ok_or(StoreError::Stopped)?;
            self.must_read_all = news.missed != Missed::Nothing;
            for (_, change) in &news.items {
                if self.is_watched(&change.key) {
                    self.stale.insert(Arc::clone(&change.key));
                }
            }
        }
    }

    /// Marks each watched key to be read again. That includes the keys shown so far, which may have
    /// been deleted.
    async fn mark_all_stale(&mut self) -> Result<(), StoreError> {
        if !self.is_prefix {
            self.stale.insert(Arc::clone(&self.name));
            return Ok(());
        }

        let listing = Listing { prefix: self.name.to_string(), ..Listing::default() };
        let (entries, _) = self.store.list(listing, None).await?;
        let present = entries.into_iter().map(|(key, _)| key);
        self.stale.extend(present.chain(self.shown.keys().cloned()));
        Ok(())
    }

    /// Records the present value of a key. Returns whether it differs from the last item of that
    /// key.
    fn record(&mut self, key: &Arc<str>, value: Option<&Value>) -> bool {
        let cid = value.map(Value::cid);
        if cid.is_none() && self.is_prefix {
            return self.shown.remove(key).is_some();
        }
        self.shown.insert(Arc::clone(key), cid) != Some(cid)
    }

    fn is_watched(&self, key: &str) -> bool {
        if self.is_prefix { key.starts_with(&*self.name) } else { key == &*self.name }
    }
}

/// A [`Stream`] of keys with their values, or None once they are deleted.
///
/// A slow reader skips values, and always ends with the present ones. A value that is no `T` is an
/// error, after which the stream goes on.
///
/// ```
#[doc = include_str!("../../example_setup.txt")]
/// let store = peer.store();
/// let mut limits = store.watch_prefix_as::<u32>("limit/").await?;
/// store.put_as("limit/web", &100).await?;
/// let (key, value) = limits.next().await.ok_or("the peer has stopped")??;
/// assert_eq!((&*key, value), ("limit/web", Some(100)));
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Values<T>(mpsc::Receiver<Result<Current, StoreError>>, PhantomData<fn() -> T>);

impl<T: DeserializeOwned> Values<T> {
    /// The next item. None once the peer has stopped. Cancel safe.
    pub async fn next(&mut self) -> Option<Result<(Arc<str>, Option<T>), StoreError>> {
        std::future::poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl<T: DeserializeOwned> Stream for Values<T> {
    type Item = Result<(Arc<str>, Option<T>), StoreError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let typed = |(key, value): Current| {
            Ok((Arc::clone(&key), value.map(|stored| read(&key, &stored)).transpose()?))
        };
        Poll::Ready(ready!(self.0.poll_recv(cx)).map(|item| item.and_then(typed)))
    }
}
