//! The callers in a host's process that wait for an answer, and the queues of its subscribers.

pub(super) mod backlog;
pub(super) mod claim_waiters;
pub(super) mod history;
pub(super) mod latest;
pub(crate) mod mailbox;
#[cfg(feature = "http")]
pub(crate) mod message_feed;
pub(super) mod message_reader;
pub(super) mod publish_line;
#[cfg(feature = "http")]
pub(super) mod read_marks;
pub(super) mod recent;
pub(super) mod request_queue;
pub(super) mod subscription;
pub(crate) mod tag_keeper;
pub(super) mod waiters;
#[cfg(feature = "http")]
pub(crate) mod wakers;
