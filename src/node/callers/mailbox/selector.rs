//! The parts of a subscriber's filter, and the search for those that match a topic.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::proto::base::prefixes::at_prefixes_of;
use crate::proto::message::topic::{TopicFilter, split_topic};

/// A *selector*: a set of messages by their topics, such as the topic `alerts` or the prefix
/// `room/`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selector {
    #[cfg_attr(not(feature = "http"), allow(dead_code))]
    All,
    WithoutTopic,
    Topic(Arc<str>),
    /// The messages whose topic begins with this text.
    Prefix(Arc<str>),
}

impl Selector {
    /// The selectors of a filter. No message matches two of them, because a topic or a prefix is
    /// left out if a shorter prefix covers it.
    pub(crate) fn all_of(filter: &TopicFilter) -> Vec<Self> {
        let covering = |text: &str| at_prefixes_of(&filter.prefixes, text).count();
        let names = filter.names.iter().filter(|name| covering(name) == 0);
        let prefixes = filter.prefixes.keys().filter(|prefix| covering(prefix) == 1);
        names.cloned().map(Self::Topic).chain(prefixes.cloned().map(Self::Prefix)).collect()
    }

    /// Whether it matches each message that the other one matches.
    #[cfg(feature = "http")]
    pub(super) fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::All, _) => true,
            (Self::Prefix(prefix), Self::Topic(text) | Self::Prefix(text)) => {
                text.starts_with(&**prefix)
            }
            _ => self == other,
        }
    }

    /// Bytes of its topic or prefix.
    pub(super) fn text_bytes(&self) -> usize {
        match self {
            Self::All | Self::WithoutTopic => 0,
            Self::Topic(text) | Self::Prefix(text) => text.len(),
        }
    }
}

/// The number of a queue.
pub(super) type QueueId = u64;

/// The queue of each selector.
#[derive(Default)]
pub(super) struct SelectorIndex {
    all: Option<QueueId>,
    without_topic: Option<QueueId>,
    topics: BTreeMap<Arc<str>, QueueId>,
    prefixes: BTreeMap<Arc<str>, QueueId>,
}

impl SelectorIndex {
    /// The queue of a selector. A selector without one gets `new`.
    pub(crate) fn get_or_insert(&mut self, selector: &Selector, new: QueueId) -> QueueId {
        *match selector {
            Selector::All => self.all.get_or_insert(new),
            Selector::WithoutTopic => self.without_topic.get_or_insert(new),
            Selector::Topic(topic) => self.topics.entry(Arc::clone(topic)).or_insert(new),
            Selector::Prefix(prefix) => self.prefixes.entry(Arc::clone(prefix)).or_insert(new),
        }
    }

    pub(crate) fn remove(&mut self, selector: &Selector) {
        match selector {
            Selector::All => self.all = None,
            Selector::WithoutTopic => self.without_topic = None,
            Selector::Topic(topic) => _ = self.topics.remove(topic),
            Selector::Prefix(prefix) => _ = self.prefixes.remove(prefix),
        }
    }

    /// The queues that want a message. `whole_payload` has its topic in front, if it has one.
    pub(crate) fn matching<'a>(&'a self, whole_payload: &'a [u8]) -> impl Iterator<Item = QueueId> {
        let topic = split_topic(whole_payload).map(|(topic, _)| topic);
        let exact = match topic {
            Some(topic) => self.topics.get(topic).copied(),
            None => self.without_topic,
        };
        let by_prefix = topic.into_iter().flat_map(|topic| at_prefixes_of(&self.prefixes, topic));
        self.all.into_iter().chain(exact).chain(by_prefix.copied())
    }
}
