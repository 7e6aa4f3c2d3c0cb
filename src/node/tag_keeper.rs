//! An operator's changes of this peer's tags: one at a time, and on disk before other members get them.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout_at};

use super::handle::{Handle, Stopped};
use super::host::DISK_STALL;
use crate::proto::base::sorted::SortedMap;
use crate::proto::machine::config::{InvalidConfig, check_tags};
use crate::proto::membership::tags::TagMap;
use crate::proto::peer::PeerMachine;
use crate::task::{self, AbortOnDrop, Task};

/// When each tag with a time to live ends.
type Ends = SortedMap<Arc<str>, Instant>;

#[derive(Default)]
pub struct TagKeeper {
    /// The file of the tags, if the peer has a data directory.
    #[cfg(feature = "durable")]
    file: Option<crate::storage::TagsFile>,
    /// The write of that file, until the disk has answered.
    #[cfg(feature = "durable")]
    writing: Option<Task<std::io::Result<crate::storage::TagsFile>>>,
    ends: Ends,
    /// The task that waits for the first of those ends.
    expiry: Option<AbortOnDrop>,
}

impl TagKeeper {
    #[cfg(feature = "durable")]
    pub fn of(file: crate::storage::TagsFile) -> Self {
        Self { file: Some(file), ..Self::default() }
    }

    #[cfg(feature = "durable")]
    async fn store(&mut self, tags: &TagMap) -> std::io::Result<()> {
        // The caller of an earlier write has its answer already.
        let _ = self.written().await;
        if let Some((file, tags)) = self.file.clone().zip(Some(tags.clone())) {
            self.writing = Some(task::spawn_blocking(|| file.replaced(tags)));
        }
        self.written().await
    }

    #[cfg(feature = "durable")]
    async fn written(&mut self) -> std::io::Result<()> {
        let Some(writing) = &mut self.writing else { return Ok(()) };
        let written = writing.await;
        self.writing = None;
        self.file = Some(written.map_err(std::io::Error::other)??);
        Ok(())
    }

    #[cfg(not(feature = "durable"))]
    async fn store(&mut self, _: &TagMap) -> std::io::Result<()> {
        Ok(())
    }
}

/// Why the tags were not changed.
#[derive(Debug, thiserror::Error)]
pub enum TagError {
    #[error(transparent)]
    Invalid(#[from] InvalidConfig),
    #[error(
        "the tags are unchanged, because they cannot be stored: {0}; free some space in the data directory"
    )]
    Disk(#[from] std::io::Error),
    #[error(
        "the tags are unchanged, because the disk does not answer; repeat or undo the change later, or the next start may apply it"
    )]
    Stalled,
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

/// A change of the tags.
pub enum TagEdit {
    Replace(TagMap),
    /// Sets each tag with a value, for `ttl` if there is one, and removes the others.
    Patch {
        patch: SortedMap<Arc<str>, Option<Arc<str>>>,
        ttl: Option<Duration>,
    },
}

impl TagEdit {
    fn apply(self, tags: &mut TagMap, ends: &mut Ends) {
        let now = Instant::now();
        match self {
            Self::Replace(new) => (*tags, *ends) = (new, Ends::new()),
            Self::Patch { patch, ttl } => {
                for (name, value) in patch {
                    tags.remove(&name);
                    ends.remove(&name);
                    if let (Some(ttl), Some(_)) = (ttl, &value) {
                        ends.insert(name.clone(), now + ttl);
                    }
                    tags.extend(value.map(|value| (name, value)));
                }
            }
        }
    }
}

impl Handle<PeerMachine> {
    /// Changes the tags of this peer, also for its next start unless they have a time to live. Returns the
    /// new tags.
    pub(crate) async fn edit_tags(&self, edit: TagEdit) -> Result<TagMap, TagError> {
        self.spawn_edit(edit).await.map_err(|_| Stopped)?
    }

    /// A caller that gives up must not leave the tags on disk and unpublished, so this is a task.
    fn spawn_edit(&self, edit: TagEdit) -> Task<Result<TagMap, TagError>> {
        let (peer, stalls_at) = (self.clone(), Instant::now() + DISK_STALL);
        task::spawn(async move {
            let keeper = peer.with_waiters(|waiting| Arc::clone(&waiting.tag_keeper)).await?;
            let mut keeper = keeper.lock().await;
            let (mut tags, mut ends) = (peer.tags_of(peer.address()).await?, keeper.ends.clone());
            let (now, count) = (Instant::now(), tags.len());
            tags.retain(|name, _| ends.get(name).is_none_or(|end| now < *end));
            ends.retain(|name, _| tags.contains_key(name));
            if tags.len() < count {
                // No program has ended these tags, so their end depends on no write.
                peer.unordered().set_tags(tags.clone()).await.map_err(|_| Stopped)?;
            }
            let is_expiry = matches!(&edit, TagEdit::Patch { patch, .. } if patch.is_empty());
            edit.apply(&mut tags, &mut ends);
            check_tags(&tags)?;
            if !is_expiry {
                let mut lasting = tags.clone();
                lasting.retain(|name, _| !ends.contains_key(name));
                let stored = timeout_at(stalls_at, keeper.store(&lasting)).await;
                stored.map_err(|_| TagError::Stalled)??;
            }
            peer.set_tags(tags.clone()).await.map_err(|_| Stopped)?;
            keeper.expiry = ends.values().min().copied().map(|end| {
                let expire = async move {
                    sleep_until(end).await;
                    drop(peer.spawn_edit(TagEdit::Patch { patch: SortedMap::new(), ttl: None }));
                };
                task::spawn(expire).abort_on_drop()
            });
            keeper.ends = ends;
            Ok(tags)
        })
    }
}
