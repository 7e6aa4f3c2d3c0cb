//! The parts of a subscriber's filter, and the search for those that match a topic.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::proto::base::prefixes::at_prefixes_of;
use crate::proto::message::batch::Packed;
use crate::proto::message::topic::split_topic;

/// A *selector*: a set of messages by their topics, such as the topic `alerts` or the prefix
/// `room/`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Selector {
    All,
    WithoutTopic,
    Topic(Arc<str>),
    /// The messages whose topic begins with this text.
    Prefix(Arc<str>),
}

impl Selector {
    /// Leaves out the selectors that another one covers, so that no message matches two.
    pub(crate) fn without_overlaps(mut selectors: Vec<Self>) -> Vec<Self> {
        if selectors.contains(&Self::All) {
            return vec![Self::All];
        }
        selectors.sort();
        selectors.dedup();

        let index: SelectorIndex = selectors.iter().collect();
        let covering = |text: &str| at_prefixes_of(&index.prefixes, text).count();
        selectors.retain(|selector| match selector {
            Self::Topic(topic) => covering(topic) == 0,
            Self::Prefix(prefix) => covering(prefix) == 1,
            Self::All | Self::WithoutTopic => true,
        });
        selectors
    }

    /// Whether it matches the messages with this topic. That is empty for those without one.
    #[cfg(feature = "http")]
    pub(super) fn matches(&self, topic: &str) -> bool {
        match self {
            Self::All => true,
            Self::WithoutTopic => topic.is_empty(),
            Self::Topic(wanted) => topic == &**wanted,
            Self::Prefix(prefix) => !topic.is_empty() && topic.starts_with(&**prefix),
        }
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
/// The queues that want a message. They are seldom more than a few.
pub(super) type QueueIds = SmallVec<QueueId, 4>;

/// The queue of each selector.
#[derive(Default)]
pub(crate) struct SelectorIndex {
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

    pub(crate) fn is_empty(&self) -> bool {
        self.all.or(self.without_topic).is_none()
            && self.topics.is_empty()
            && self.prefixes.is_empty()
    }

    /// The queues that want the messages with this topic.
    pub(crate) fn matching<'a>(&'a self, topic: Option<&'a str>) -> impl Iterator<Item = QueueId> {
        let exact = match topic {
            Some(topic) => self.topics.get(topic).copied(),
            None => self.without_topic,
        };
        let by_prefix = topic.into_iter().flat_map(|topic| at_prefixes_of(&self.prefixes, topic));
        self.all.into_iter().chain(exact).chain(by_prefix.copied())
    }

    /// Divides the messages at these indices of a batch into the longest runs that the same queues
    /// want. Returns the indices and the queues of each run that any queue wants.
    pub(crate) fn runs_of(
        &self,
        messages: Packed<'_>,
        indices: Range<usize>,
    ) -> Vec<(Range<usize>, QueueIds)> {
        let mut runs: Vec<(Range<usize>, QueueIds)> = Vec::new();
        let mut last_topic = None;
        for index in indices {
            // Most messages have the topic of the one before, and so need no search.
            let topic = split_topic(messages.get(index)).0;
            let queues = (last_topic.replace(topic) != Some(topic))
                .then(|| self.matching(topic).collect::<QueueIds>());

            let before = runs.last_mut().filter(|(indices, _)| indices.end == index);
            match (before, queues) {
                (Some((indices, _)), None) => indices.end += 1,
                (Some((indices, same)), Some(queues)) if *same == queues => indices.end += 1,
                (_, Some(queues)) if !queues.is_empty() => runs.push((index..index + 1, queues)),
                _ => {}
            }
        }
        runs
    }
}

/// An index in which all selectors have the same queue.
impl<'a> FromIterator<&'a Selector> for SelectorIndex {
    fn from_iter<I: IntoIterator<Item = &'a Selector>>(selectors: I) -> Self {
        let mut index = Self::default();
        for selector in selectors {
            index.get_or_insert(selector, 0);
        }
        index
    }
}
