//! The disk of a node as its host uses it: a data directory, or the memory that stands for one in a
//! test.

use std::fmt;
use std::sync::{Arc, Mutex};

use tokio::sync::oneshot;

use crate::proto::base::mutex::lock;
use crate::proto::machine::{Batch, DiskRoom};
#[cfg(feature = "durable")]
pub(crate) use durable::{Disk, DiskReports};

/// The result of a writer's stop.
#[derive(Debug, Default)]
pub(crate) struct Finished {
    /// Whether all batches are on disk.
    pub is_written: bool,
    /// A further step of the stop that has failed, with its cause, as text for the log.
    pub left_undone: Option<&'static str>,
}

/// Makes changes durable in a thread of its own, and reports to the host.
pub(crate) trait DiskWriter<C>: fmt::Debug + Send {
    /// Writes these batches in one commit.
    fn write(&self, group: Vec<Batch<C>>);

    /// Waits until all batches are written.
    fn finish(self: Box<Self>) -> Finished;

    /// Whether changes are durable once `write` has returned. Such a writer has no thread, and
    /// reports nothing.
    fn is_immediate(&self) -> bool {
        false
    }

    /// The room that is left on the disk.
    fn room(&self) -> DiskRoom {
        DiskRoom::UNLIMITED
    }

    /// Why confirmed changes may be missing from the files that were opened.
    fn warning(&self) -> Option<String> {
        None
    }
}

/// Takes over the disk writer of a host that was killed. Dropping a writer waits for the disk, so
/// `Node::kill_and_wait` does that on a thread that may block.
#[derive(Clone, Default)]
pub(in crate::node) struct Heir(Arc<Mutex<Option<oneshot::Sender<AnyWriter>>>>);

type AnyWriter = Box<dyn Send>;

impl Heir {
    /// Returns a receiver that gets the writer when the host is dropped.
    pub(crate) fn ask_for_writer(&self) -> oneshot::Receiver<AnyWriter> {
        let (heir, writer) = oneshot::channel();
        *lock(&self.0) = Some(heir);
        writer
    }

    /// Passes the writer on if it was asked for, and otherwise drops it.
    pub(crate) fn leave(&self, writer: AnyWriter) {
        if let Some(heir) = lock(&self.0).take() {
            let _ = heir.send(writer);
        }
    }
}

#[cfg(feature = "durable")]
mod durable {
    use super::{Batch, DiskRoom, DiskWriter, Finished, fmt};
    use crate::proto::kv::request::StoreChange;
    use crate::proto::kv::store::StoreState;
    use crate::proto::machine::commands::SeedChange;
    use crate::storage::{
        Directory, MemoryWriter, OpenReplica, OpenStore, RegistryState, StorageError, Writer,
        WriterEnd,
    };

    /// The callbacks with which the disk writer reports to its host.
    pub(crate) struct DiskReports {
        /// Gets the number of the last batch that is on disk.
        pub durable: Box<dyn FnMut(u64) + Send>,
        /// Gets the reason of a disk failure.
        pub failed: Box<dyn FnOnce(String) + Send>,
    }

    type Started<C> = Result<Box<dyn DiskWriter<C>>, StorageError>;

    /// An open disk with the state `S`, which takes changes of the type `C`.
    pub(crate) struct Disk<S, C> {
        pub dir: Directory,
        pub state: S,
        pub start_writer: Box<dyn FnOnce(DiskReports) -> Started<C> + Send>,
    }

    impl Disk<StoreState, StoreChange> {
        /// Reads a peer's replica. This blocks.
        pub(crate) fn open_replica(dir: &Directory) -> Result<Self, StorageError> {
            match dir {
                Directory::Path(path) => OpenReplica::open(path).map(Self::from),
                Directory::Memory(disk) => {
                    let (state, writer) = disk.open_replica();
                    Ok(Self::in_memory(dir, state, writer))
                }
            }
        }
    }

    impl Disk<RegistryState, SeedChange> {
        /// Reads a seed's registry. This blocks.
        pub(crate) fn open_registry(dir: &Directory) -> Result<Self, StorageError> {
            match dir {
                Directory::Path(path) => OpenStore::open(path).map(Self::from),
                Directory::Memory(disk) => {
                    let (state, writer) = disk.open_registry()?;
                    Ok(Self::in_memory(dir, state, writer))
                }
            }
        }
    }

    impl<S, C: Send + 'static> Disk<S, C> {
        fn in_memory(dir: &Directory, state: S, writer: MemoryWriter<C>) -> Self {
            Self { dir: dir.clone(), state, start_writer: Box::new(|_| Ok(Box::new(writer))) }
        }
    }

    impl From<OpenReplica> for Disk<StoreState, StoreChange> {
        fn from(mut replica: OpenReplica) -> Self {
            Self {
                dir: replica.directory().into(),
                state: replica.take_store(),
                start_writer: Box::new(|DiskReports { durable, failed }| {
                    Ok(Box::new(replica.start(durable, failed)?))
                }),
            }
        }
    }

    impl From<OpenStore> for Disk<RegistryState, SeedChange> {
        fn from(mut store: OpenStore) -> Self {
            Self {
                dir: store.directory().into(),
                state: store.take_state(),
                start_writer: Box::new(|DiskReports { durable, failed }| {
                    Ok(Box::new(store.start(durable, failed)?))
                }),
            }
        }
    }

    impl<C: fmt::Debug + Send + 'static> DiskWriter<C> for Writer<C> {
        fn write(&self, group: Vec<Batch<C>>) {
            // If the writer is gone, it has already reported its failure to the host.
            let _ = self.submit_together(group);
        }

        fn finish(mut self: Box<Self>) -> Finished {
            let end = self.end();
            let left_undone = (end == WriterEnd::WithJournal).then_some(
                "the volume is full, so the store still needs its journal; no write is lost, but \
                 before a copy of store.redb alone, free some space and start and stop this peer",
            );
            Finished { is_written: end != WriterEnd::Failed, left_undone }
        }

        fn room(&self) -> DiskRoom {
            Writer::room(self)
        }

        fn warning(&self) -> Option<String> {
            Writer::warning(self)
        }
    }

    impl<C> DiskWriter<C> for MemoryWriter<C> {
        fn write(&self, group: Vec<Batch<C>>) {
            for (_, changes) in group {
                self.keep(changes);
            }
        }

        fn finish(self: Box<Self>) -> Finished {
            Finished { is_written: true, left_undone: None }
        }

        fn is_immediate(&self) -> bool {
            true
        }
    }
}
