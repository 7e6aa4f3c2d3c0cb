//! The store's values as the types of a program.

use std::collections::{BTreeMap, VecDeque};
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_core::Stream;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use super::store::{Store, Written};
use crate::node::callers::recent::{BatchLimit, Follower, Missed};
use crate::proto::kv::request::{KeyChange, StoreError};
use crate::proto::kv::store::Listing;
use crate::proto::kv::value::{Cid, Value, ValueError};

/// A key with its value. None if it is absent.
type Current = (Arc<str>, Option<Value>);
/// The items that take a watch from one state of the store to a later one.
type Step = Vec<Result<Current, StoreError>>;

fn value_of<T: Serialize + ?Sized>(value: &T) -> Result<Value, ValueError> {
    let json =
        serde_json::to_value(value).map_err(|error| ValueError::NotJson(error.to_string()))?;
    if json.is_null() {
        return Err(ValueError::NotJson("null is no value; delete the key".to_owned()));
    }
    Value::new(&json)
}

fn read<T: DeserializeOwned>(key: &str, value: &Value) -> Result<T, StoreError> {
    serde_json::from_slice(value.text())
        .map_err(|error| StoreError::Type { key: key.into(), reason: error.to_string() })
}

/// These methods take no causal context. A write replaces all values that this peer has of its key,
/// and a read takes the first of concurrent values, which is the same at each peer.
impl Store {
    /// Writes a value of any type that serde can serialise as JSON.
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
    /// Same as [`Store::put`]. Also fails if the value cannot be serialised as JSON, or is null.
    pub async fn put_as<T: Serialize + ?Sized>(
        &self,
        key: impl Into<Arc<str>>,
        value: &T,
    ) -> Result<Written, StoreError> {
        self.put(key, value_of(value)?, None).await
    }

    /// Like [`put_as`](Self::put_as), but the value expires after `ttl`. To keep the value, write
    /// it again before it expires.
    ///
    /// # Errors
    ///
    /// Same as [`Store::put_as`].
    pub async fn put_for<T: Serialize + ?Sized>(
        &self,
        key: impl Into<Arc<str>>,
        value: &T,
        ttl: Duration,
    ) -> Result<Written, StoreError> {
        self.put(key, value_of(value)?.with_ttl(ttl), None).await
    }

    /// Reads a value. Returns `None` if the key does not exist.
    ///
    /// # Errors
    ///
    /// Same as [`Store::find`]. Also fails with [`StoreError::Type`] if the value is not a `T`.
    pub async fn get_as<T: DeserializeOwned>(
        &self,
        key: impl Into<Arc<str>>,
    ) -> Result<Option<T>, StoreError> {
        let key = key.into();
        self.first_value(&key).await?.map(|value| read(&key, &value)).transpose()
    }

    /// Reads all keys that start with `prefix`.
    ///
    /// # Errors
    ///
    /// Same as [`Store::list`]. Also fails with [`StoreError::Type`] if a value is not a `T`.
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

    /// Watches one key. The first item is its current value, or `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// Fails if the peer has stopped.
    pub async fn watch_as<T: DeserializeOwned>(
        &self,
        key: impl Into<Arc<str>>,
    ) -> Result<Values<T>, StoreError> {
        Ok(Values::of(self.watch(key.into(), false).await?))
    }

    /// Watches all keys that start with `prefix`. The first items are their current values.
    ///
    /// # Errors
    ///
    /// Fails if the peer has stopped.
    pub async fn watch_prefix_as<T: DeserializeOwned>(
        &self,
        prefix: &str,
    ) -> Result<Values<T>, StoreError> {
        Ok(Values::of(self.watch(prefix.into(), true).await?))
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
    ) -> Result<mpsc::Receiver<Step>, StoreError> {
        // The peer tracks which writes its program has seen, because the next holder of a lock
        // waits for those. The first argument is the prefix of the keys whose changes count as
        // seen, and None means that none does. Here each change causes a read, which counts.
        let changes = self.changes_showing(None, None).await.map_err(|_| StoreError::Stopped)?;
        let (items, receiver) = mpsc::channel(1);
        let watch = Watch {
            store: self.clone(),
            name,
            is_prefix,
            changes,
            // So the first items are the present values.
            must_read_all: true,
            shown: BTreeMap::new(),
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

/// Makes the steps of a watch. Each ends at a state that the store has had, so it has all of a
/// batch or none.
struct Watch {
    store: Store,
    name: Arc<str>,
    is_prefix: bool,
    changes: Follower<KeyChange>,
    /// Whether any key may have changed.
    must_read_all: bool,
    /// The content id of the last item of each key, or None if it was absent. A prefix keeps no
    /// absent keys.
    shown: BTreeMap<Arc<str>, Option<Cid>>,
}

impl Watch {
    /// Sends steps until the peer stops or a read fails. A step is made only once the channel has
    /// room for it.
    async fn run(mut self, items: &mpsc::Sender<Step>) {
        while let Ok(room) = items.reserve().await {
            match self.next().await {
                Ok(step) => room.send(step),
                Err(StoreError::Stopped) => return,
                Err(StoreError::Joining | StoreError::DiskStalled) => {
                    // If the peer stops meanwhile, the next read reports that.
                    let _ = self.store.peer.until(|peer| peer.replica().serves()).await;
                }
                Err(error) => return room.send(vec![Err(error)]),
            }
        }
    }

    /// Waits until watched keys have other values than were last returned for them, and returns
    /// those keys with their present values.
    async fn next(&mut self) -> Result<Step, StoreError> {
        loop {
            let mut present = BTreeMap::new();
            if self.must_read_all {
                present = self.read_all().await?;
            } else if !self.changes.wait().await {
                return Err(StoreError::Stopped);
            }

            // After a gap or a failed read, any key may have changed.
            self.must_read_all = true;
            if let Some(changed) = self.take_changes() {
                for (key, value) in changed {
                    // The read makes the change count as seen, and fails for a former holder.
                    self.store.first_value(&key).await?;
                    present.insert(key, value);
                }
                self.must_read_all = false;
            }

            present.retain(|key, value| self.record(key, value.as_ref()));
            if !present.is_empty() {
                return Ok(present.into_iter().map(Ok).collect());
            }
        }
    }

    /// Reads all watched keys at one moment. That includes the keys shown so far, which may have
    /// been deleted.
    async fn read_all(&mut self) -> Result<BTreeMap<Arc<str>, Option<Value>>, StoreError> {
        if !self.is_prefix {
            return Ok([(Arc::clone(&self.name), self.store.first_value(&self.name).await?)].into());
        }

        let listing = Listing { prefix: self.name.to_string(), values: true, ..Listing::default() };
        let (entries, _) = self.store.list(listing, None).await?;
        let shown = self.shown.keys().map(|key| (Arc::clone(key), None));
        let mut all: BTreeMap<_, _> = shown.collect();
        for (key, versions) in entries {
            all.insert(key, versions.into_iter().next().map(|version| version.value));
        }
        Ok(all)
    }

    /// Takes all changes so far, and returns the last value of each watched key among them. None if
    /// changes were missed. The peer reports a change before it answers a read that shows it, so no
    /// value is older than that of an earlier read.
    fn take_changes(&mut self) -> Option<BTreeMap<Arc<str>, Option<Value>>> {
        let mut changed = BTreeMap::new();
        let mut has_gap = false;

        let end = self.changes.end();
        while self.changes.number() < end {
            let news = self.changes.take(BatchLimit { bytes: usize::MAX, cuts_steps: false }).news;
            has_gap |= news.missed != Missed::Nothing;
            for (_, change) in news.items.iter().filter(|(_, change)| self.is_watched(&change.key))
            {
                let value = change.versions.first().map(|version| version.value.clone());
                changed.insert(Arc::clone(&change.key), value);
            }
        }

        (!has_gap).then_some(changed)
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

/// A [`Stream`] of keys and their values. A deleted key comes with `None`.
///
/// A slow reader skips intermediate values, but always ends up with the current ones. A value that
/// is not a `T` yields an error, and the stream continues. If several keys must be consistent with
/// each other, use [`Values::next_step`].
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
pub struct Values<T> {
    steps: mpsc::Receiver<Step>,
    /// The items of the present step that were not returned yet.
    rest: VecDeque<Result<Current, StoreError>>,
    value_type: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> Values<T> {
    fn of(steps: mpsc::Receiver<Step>) -> Self {
        Self { steps, rest: VecDeque::new(), value_type: PhantomData }
    }

    /// Waits for the next item. Returns `None` once the peer has stopped. Cancel safe.
    pub async fn next(&mut self) -> Option<Result<(Arc<str>, Option<T>), StoreError>> {
        std::future::poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Waits for the next step: a set of items that includes either all keys of a
    /// [batch](Store::edit_all) or none. Apply them together. The first step contains all current
    /// values. Returns `None` once the peer has stopped. Cancel safe.
    pub async fn next_step(&mut self) -> Option<Vec<<Self as Stream>::Item>> {
        let first = self.next().await?;
        let rest = self.rest.drain(..).map(typed);
        Some([first].into_iter().chain(rest).collect())
    }
}

impl<T: DeserializeOwned> Stream for Values<T> {
    type Item = Result<(Arc<str>, Option<T>), StoreError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        // No step is empty.
        if self.rest.is_empty() {
            self.rest = ready!(self.steps.poll_recv(cx)).unwrap_or_default().into();
        }
        Poll::Ready(self.rest.pop_front().map(typed))
    }
}

fn typed<T: DeserializeOwned>(
    item: Result<Current, StoreError>,
) -> Result<(Arc<str>, Option<T>), StoreError> {
    let (key, value) = item?;
    let value = value.map(|stored| read(&key, &stored)).transpose()?;
    Ok((key, value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestNetwork;

    #[tokio::test(start_paused = true)]
    async fn a_value_of_put_for_lasts_for_its_ttl() {
        let network = TestNetwork::new(1);
        let peer = network.peer(0).peer().await.unwrap();
        network.peer(1).peer().await.unwrap().ready().await.unwrap();

        let store = peer.store();
        store.put_for("session", "cart", Duration::from_secs(30)).await.unwrap();
        for (seconds, value) in [(20, Some("cart")), (11, None)] {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            assert_eq!(store.get_as::<String>("session").await.unwrap().as_deref(), value);
        }
    }
}
