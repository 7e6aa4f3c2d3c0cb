//! An operator's changes of this peer's tags: one at a time, and on disk before other members get them.

use std::sync::Arc;

use super::handle::{Handle, Stopped};
use crate::proto::machine::config::{InvalidConfig, check_tags};
use crate::proto::membership::tags::TagMap;
use crate::proto::peer::PeerMachine;
use crate::task;

/// The file of the tags, if the peer has a data directory.
#[derive(Default)]
pub struct TagKeeper {
    #[cfg(feature = "durable")]
    pub file: Option<crate::storage::TagsFile>,
}

impl TagKeeper {
    #[cfg(feature = "durable")]
    async fn store(&mut self, tags: &TagMap) -> std::io::Result<()> {
        if let Some((file, tags)) = self.file.clone().zip(Some(tags.clone())) {
            let written = task::spawn_blocking(|| file.replaced(tags)).await;
            self.file = Some(written.map_err(std::io::Error::other)??);
        }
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
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

impl Handle<PeerMachine> {
    /// Changes the tags of this peer, also for its next start. Returns the new tags.
    pub(crate) async fn edit_tags(
        &self,
        edit: impl FnOnce(&mut TagMap) + Send + 'static,
    ) -> Result<TagMap, TagError> {
        let peer = self.clone();
        // A caller that gives up must not leave the tags on disk and unpublished.
        let change = task::spawn(async move {
            let keeper = peer.with_waiters(|waiting| Arc::clone(&waiting.tag_keeper)).await?;
            let mut keeper = keeper.lock().await;
            let mut tags = peer.tags_of(peer.address()).await?;
            edit(&mut tags);
            check_tags(&tags)?;
            keeper.store(&tags).await?;
            peer.set_tags(tags.clone()).await.map_err(|_| Stopped)?;
            Ok(tags)
        });
        change.await.map_err(|_| Stopped)?
    }
}
