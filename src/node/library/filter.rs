//! The messages that a subscription wants.

use std::sync::Arc;

use crate::node::callers::mailbox::Selector;

/// Selects the messages that [`Peer::subscribe`](crate::Peer::subscribe) delivers. A string
/// converts to a filter for that topic.
///
/// ```
/// use rumormill::Filter;
///
/// let chat = Filter::topic("news").or_prefix("room/");
/// let everything = Filter::all().with_history();
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct Filter {
    selectors: Vec<Selector>,
    pub(super) has_history: bool,
}

impl Filter {
    /// Matches all messages, with or without a topic.
    pub fn all() -> Self {
        Self { selectors: vec![Selector::All], has_history: false }
    }

    /// Matches messages with this topic. `""` matches messages without a topic.
    pub fn topic(topic: &str) -> Self {
        Self { selectors: Vec::new(), has_history: false }.or_topic(topic)
    }

    /// Matches messages whose topic starts with this prefix. `""` matches all messages that have a
    /// topic.
    pub fn prefix(prefix: &str) -> Self {
        Self { selectors: Vec::new(), has_history: false }.or_prefix(prefix)
    }

    /// Also matches messages with this topic.
    pub fn or_topic(mut self, topic: &str) -> Self {
        let selector =
            if topic.is_empty() { Selector::WithoutTopic } else { Selector::Topic(topic.into()) };
        self.selectors.push(selector);
        self
    }

    /// Also matches messages whose topic starts with this prefix.
    pub fn or_prefix(mut self, prefix: &str) -> Self {
        self.selectors.push(Selector::Prefix(Arc::from(prefix)));
        self
    }

    /// Includes earlier messages. When a peer joins, it fetches the last hour of messages from its
    /// neighbours, and the subscription receives them like new ones.
    ///
    /// The first such subscription to a topic or prefix gets them even if you subscribe after
    /// [`Peer::ready`](crate::Peer::ready). In that case, [`Delivery::from`](crate::Delivery::from)
    /// is the publisher for its earliest messages.
    pub fn with_history(self) -> Self {
        Self { has_history: true, ..self }
    }

    /// Its selectors, of which no two match the same message.
    pub(super) fn into_selectors(self) -> Vec<Selector> {
        Selector::without_overlaps(self.selectors)
    }
}

impl From<&str> for Filter {
    fn from(topic: &str) -> Self {
        Self::topic(topic)
    }
}

impl From<&String> for Filter {
    fn from(topic: &String) -> Self {
        Self::topic(topic)
    }
}

impl From<String> for Filter {
    fn from(topic: String) -> Self {
        Self::topic(&topic)
    }
}
