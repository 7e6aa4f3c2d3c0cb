//! The one editor of this peer's tags. It makes one change at a time. An operator's change is on
//! disk before other members get it.

// Only HTTP stores tags, or gives them a time to live.
#![cfg_attr(not(feature = "http"), allow(dead_code))]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use crate::node::host::DISK_STALL;
use crate::node::library::handle::{Handle, Stopped};
use crate::proto::machine::commands::PeerCommand;
use crate::proto::machine::config::{InvalidConfig, check_tags};
use crate::proto::membership::tags::TagMap;
use crate::proto::peer::PeerMachine;

/// The time to live of a tag.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Lifetime {
    end: Instant,
    /// The value of the lasting tag that it covers, which returns at the end.
    covered: Option<Arc<str>>,
}

/// The lifetimes of the tags that have one, by their names.
type Ends = BTreeMap<Arc<str>, Lifetime>;

/// The tags that remain when those have ended for which `has_ended` holds.
fn without_ended(
    tags: &TagMap,
    ends: &Ends,
    has_ended: impl Fn(&str, &Lifetime) -> bool,
) -> TagMap {
    let remaining = tags.iter().filter_map(|(name, value)| match ends.get(name) {
        Some(lifetime) if has_ended(name, lifetime) => {
            Some((name.clone(), lifetime.covered.clone()?))
        }
        _ => Some((name.clone(), value.clone())),
    });
    remaining.collect()
}

#[derive(Default)]
pub(crate) struct TagKeeper {
    /// The file of the tags, if the peer has a data directory.
    #[cfg(feature = "durable")]
    file: Option<crate::storage::TagsFile>,
    /// The write of that file, until the disk has answered.
    #[cfg(feature = "durable")]
    writing: Option<JoinHandle<std::io::Result<crate::storage::TagsFile>>>,
    ends: Ends,
    /// The task that waits for the first of those ends.
    expiry: Option<AbortOnDropHandle<()>>,
}

impl TagKeeper {
    /// Returns the keeper of a file, and the tags with which the peer starts.
    #[cfg(feature = "durable")]
    pub(crate) fn of(file: crate::storage::TagsFile) -> (Self, TagMap) {
        let mut tags = file.tags().clone();
        let mut ends = Ends::new();
        for cover in file.covers() {
            let name = &cover.name;
            let covered = tags.insert(name.clone(), cover.value.clone());
            ends.insert(name.clone(), Lifetime { end: Instant::now() + cover.left(), covered });
        }
        (Self { file: Some(file), ends, ..Self::default() }, tags)
    }

    /// Writes the tags to their file, if there is one, and waits for the disk.
    #[cfg(feature = "durable")]
    async fn store(&mut self, tags: &TagMap, ends: &Ends) -> std::io::Result<()> {
        let lasting = without_ended(tags, ends, |_, _| true);
        let covers = tags.iter().filter_map(|(name, value)| {
            let lifetime = ends.get(name).filter(|lifetime| lifetime.covered.is_some())?;
            let left = lifetime.end.saturating_duration_since(Instant::now());
            Some(crate::storage::Cover::new(name.clone(), value.clone(), left))
        });
        let covers = covers.collect();

        // An earlier write may have outlasted its time limit. Its caller has had its answer, so
        // only wait for it.
        let _ = self.written().await;

        if let Some(file) = self.file.clone() {
            self.writing = Some(tokio::task::spawn_blocking(|| file.replaced(lasting, covers)));
        }
        self.written().await
    }

    /// Waits for the write under way, if there is one. If this future is dropped, the write stays
    /// in `writing`.
    #[cfg(feature = "durable")]
    async fn written(&mut self) -> std::io::Result<()> {
        let Some(writing) = &mut self.writing else { return Ok(()) };
        let written = writing.await;
        self.writing = None;
        self.file = Some(written.map_err(std::io::Error::other)??);
        Ok(())
    }

    #[cfg(not(feature = "durable"))]
    async fn store(&mut self, _: &TagMap, _: &Ends) -> std::io::Result<()> {
        Ok(())
    }
}

/// Why the tags were not changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TagError {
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
pub(crate) enum TagEdit {
    Replace(TagMap),
    /// Sets each tag with a value, for `ttl` if there is one, and removes the others.
    Patch {
        patch: BTreeMap<Arc<str>, Option<Arc<str>>>,
        ttl: Option<Duration>,
    },
    /// Sets the timed tags that this process had at an earlier address.
    Resume(Vec<TimedTag>),
}

impl TagEdit {
    /// Applies this edit to the peer's `tags`. `ends` has the expiry time of each tag with a time
    /// to live. A tag that is set again loses its old expiry time, and a patch without a value
    /// removes its tag.
    fn apply(self, tags: &mut TagMap, ends: &mut Ends) {
        let now = Instant::now();
        match self {
            Self::Replace(new) => {
                *tags = new;
                *ends = Ends::new();
            }
            Self::Patch { patch, ttl } => {
                for (name, value) in patch {
                    let before = tags.remove(&name);
                    let covered = ends.remove(&name).map_or(before, |lifetime| lifetime.covered);
                    let Some(value) = value else { continue };
                    if let Some(ttl) = ttl {
                        ends.insert(name.clone(), Lifetime { end: now + ttl, covered });
                    }
                    tags.insert(name, value);
                }
            }
            Self::Resume(timed) => {
                for (name, value, lifetime) in timed {
                    ends.insert(name.clone(), lifetime);
                    tags.insert(name, value);
                }
            }
        }
    }
}

/// A tag with a time to live: its name, its value and its lifetime.
pub(crate) type TimedTag = (Arc<str>, Arc<str>, Lifetime);

/// How long a change lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) enum Lasting {
    ThisRun,
    /// Also the next start has it, except for tags with a time to live that cover no other.
    Stored,
}

impl Handle<PeerMachine> {
    /// Makes an operator's change. Returns the new tags.
    pub(crate) async fn edit_tags(&self, edit: TagEdit) -> Result<TagMap, TagError> {
        self.spawn_edit(edit, Lasting::Stored).await.map_err(|_| Stopped)?
    }

    /// A caller that gives up must not leave the tags on disk and unpublished, so this is a task.
    fn spawn_edit(&self, edit: TagEdit, lasting: Lasting) -> JoinHandle<Result<TagMap, TagError>> {
        let peer = self.clone();
        self.spawn(async move { peer.apply_edit(edit, lasting).await })
    }

    /// Changes this peer's tags, and returns the new ones. The tags whose time to live is over are
    /// removed first. A change that is to be stored is on disk before other members get it.
    pub(in crate::node) async fn apply_edit(
        &self,
        edit: TagEdit,
        lasting: Lasting,
    ) -> Result<TagMap, TagError> {
        let stalls_at = Instant::now() + DISK_STALL;

        // The lock lets only one change run at a time.
        let keeper = self.with_waiters(|waiting| Arc::clone(&waiting.tag_keeper)).await?;
        let mut keeper = keeper.lock().await;
        let before = self.own_tags().await?;
        let mut ends = keeper.ends.clone();

        let now = Instant::now();
        let mut tags = without_ended(&before, &ends, |_, lifetime| lifetime.end <= now);
        ends.retain(|name, lifetime| now < lifetime.end && tags.contains_key(name));
        if tags != before {
            // No program has ended these tags, so their removal is published unordered: it waits
            // for no write.
            self.publish_tags(tags.clone(), false).await?;
        }

        edit.apply(&mut tags, &mut ends);

        // The tags also have to fit when the covered ones return.
        let covers_longer = |name: &str, lifetime: &Lifetime| {
            lifetime.covered.as_deref().map(str::len) > tags.get(name).map(|value| value.len())
        };
        check_tags(&without_ended(&tags, &ends, covers_longer))?;

        if lasting == Lasting::Stored {
            let stored = timeout_at(stalls_at, keeper.store(&tags, &ends)).await;
            stored.map_err(|_| TagError::Stalled)??;
        }

        self.publish_tags(tags.clone(), self.is_ordered).await?;
        keeper.expiry = self.expire_first_of(&ends);
        keeper.ends = ends;
        Ok(tags)
    }

    /// Lets this keeper make all changes of the tags from now on.
    #[cfg(feature = "durable")]
    pub(in crate::node) fn set_tag_keeper(&self, mut keeper: TagKeeper) {
        keeper.expiry = self.expire_first_of(&keeper.ends);
        self.post(|waiting| {
            waiting.tag_keeper = Arc::new(keeper.into());
            None
        });
    }

    /// Starts a task that makes an empty edit at the first end, which removes the tags that have
    /// expired.
    fn expire_first_of(&self, ends: &Ends) -> Option<AbortOnDropHandle<()>> {
        let end = ends.values().map(|lifetime| lifetime.end).min()?;
        let peer = self.clone();
        let expire = async move {
            sleep_until(end).await;
            // The edit gets a task of its own, because it replaces this one and so aborts it.
            let nothing = TagEdit::Patch { patch: BTreeMap::new(), ttl: None };
            drop(peer.spawn_edit(nothing, Lasting::ThisRun));
        };
        Some(AbortOnDropHandle::new(self.spawn(expire)))
    }

    /// The tags of this peer. A peer that is leaving counts as stopped.
    async fn own_tags(&self) -> Result<TagMap, Stopped> {
        let me = self.address();
        let read = move |machine: &PeerMachine| {
            (!machine.is_stopping()).then(|| machine.tags_of(&me).cloned().unwrap_or_default())
        };
        self.look(read).await?.ok_or(Stopped)
    }

    async fn publish_tags(&self, tags: TagMap, is_ordered: bool) -> Result<(), Stopped> {
        let command =
            if is_ordered { PeerCommand::Tag(tags) } else { PeerCommand::TagUnordered(tags) };
        self.command(|_| Some(command)).await
    }

    /// The tags that have a time to live.
    #[cfg(feature = "programs")]
    pub(crate) async fn timed_tags(&self) -> Result<Vec<TimedTag>, Stopped> {
        let keeper = self.with_waiters(|waiting| Arc::clone(&waiting.tag_keeper)).await?;
        let keeper = keeper.lock().await;
        let tags = self.own_tags().await?;

        let mut timed = Vec::new();
        for (name, value) in tags {
            if let Some(lifetime) = keeper.ends.get(&name) {
                timed.push((name, value, lifetime.clone()));
            }
        }
        Ok(timed)
    }

    /// Sets the timed tags that this process had at an earlier address.
    #[cfg(feature = "programs")]
    pub(crate) async fn resume_timed_tags(&self, tags: Vec<TimedTag>) {
        // The result is ignored, because these tags have fitted beside the other ones before.
        if !tags.is_empty() {
            let _ = self.apply_edit(TagEdit::Resume(tags), Lasting::ThisRun).await;
        }
    }
}
