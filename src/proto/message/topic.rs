//! Topics of messages. All peers relay all messages, and a program gets those of the topics that it
//! asks for.
//!
//! The topic is a prefix of the payload, so gossip knows nothing of topics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use crate::proto::base::prefixes::at_prefixes_of;

/// Longest topic in bytes.
pub(crate) const MAX_TOPIC: usize = 255;

/// Magic bytes that introduce a topic. They are invalid UTF-8 and unlikely in binary payloads.
const MARK: [u8; 8] = *b"\x00topic\xff\x01";

/// Puts a topic in front of a payload: magic bytes, one byte with the length of the topic, and the
/// topic. None if the topic is empty or too long.
pub(crate) fn with_topic(topic: &str, payload: &[u8]) -> Option<Bytes> {
    let length = u8::try_from(topic.len()).ok().filter(|length| *length > 0)?;

    let mut whole = BytesMut::with_capacity(MARK.len() + 1 + topic.len() + payload.len());
    whole.put_slice(&MARK);
    whole.put_u8(length);
    whole.put_slice(topic.as_bytes());
    whole.put_slice(payload);
    Some(whole.freeze())
}

/// Separates the topic from the payload. None if there is no topic.
pub(crate) fn topic_of(whole: &Bytes) -> Option<(&str, Bytes)> {
    let (topic, payload) = split_topic(whole)?;
    Some((topic, whole.slice(whole.len() - payload.len()..)))
}

/// As [`topic_of`], for borrowed bytes.
pub(crate) fn split_topic(whole: &[u8]) -> Option<(&str, &[u8])> {
    let (length, rest) = whole.strip_prefix(&MARK)?.split_first()?;
    let (topic, payload) = rest.split_at_checked(usize::from(*length))?;
    let topic = str::from_utf8(topic).ok()?;
    (!topic.is_empty()).then_some((topic, payload))
}

/// The topics that a subscriber wants: some by their names, and all that begin with one of the
/// prefixes.
#[derive(Debug)]
pub(crate) struct TopicFilter {
    pub names: BTreeSet<Arc<str>>,
    pub prefixes: BTreeMap<Arc<str>, ()>,
}

impl TopicFilter {
    pub(crate) fn new(names: &[&str], prefixes: &[&str]) -> Self {
        Self {
            names: names.iter().map(|name| Arc::from(*name)).collect(),
            prefixes: prefixes.iter().map(|prefix| (Arc::from(*prefix), ())).collect(),
        }
    }

    /// Whether a payload has a wanted topic in front.
    #[cfg_attr(not(feature = "http"), allow(dead_code))]
    pub(crate) fn matches(&self, whole: &Bytes) -> bool {
        let Some((topic, _)) = topic_of(whole) else { return false };
        self.names.contains(topic) || at_prefixes_of(&self.prefixes, topic).next().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_round_trips_and_other_payloads_have_none() {
        for (topic, payload) in [("a", &b""[..]), ("jobs/ü", b"hi"), (&"x".repeat(255), &MARK)] {
            let whole = with_topic(topic, payload).unwrap();
            assert_eq!(topic_of(&whole), Some((topic, Bytes::copy_from_slice(payload))));
        }
        assert_eq!(with_topic("", b"hi"), None);
        assert_eq!(with_topic(&"x".repeat(256), b"hi"), None);
        let cut = with_topic("jobs", b"").unwrap().slice(..MARK.len() + 3);
        let nameless = Bytes::from([&MARK[..], &[0, b'x']].concat());
        for other in [Bytes::new(), Bytes::from_static(b"1.0:127.0.0.1:1"), cut, nameless] {
            assert_eq!(topic_of(&other), None, "{other:?}");
        }
    }
}
