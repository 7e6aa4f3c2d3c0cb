//! Topics of messages. All peers relay all messages, and a program gets those of the topics that it
//! asks for.
//!
//! The topic is a prefix of the payload, so gossip knows nothing of topics.

use bytes::Bytes;

/// Longest topic in bytes.
pub(crate) const MAX_TOPIC: usize = 255;

/// Magic bytes that introduce a topic. They are invalid UTF-8 and unlikely in binary payloads.
const MARK: [u8; 8] = *b"\x00topic\xff\x01";

/// Puts a topic in front of a payload: magic bytes, one byte with the length of the topic, and the
/// topic. None if the topic is too long.
///
/// An empty topic means that the message has none. Its payload then stays as it is, unless it
/// begins with the magic bytes itself.
pub(crate) fn with_topic(topic: &str, payload: &[u8]) -> Option<Bytes> {
    let length = u8::try_from(topic.len()).ok()?;
    if topic.is_empty() && !payload.starts_with(&MARK) {
        return Some(Bytes::copy_from_slice(payload));
    }
    Some([&MARK[..], &[length], topic.as_bytes(), payload].concat().into())
}

/// Separates the topic, if there is one, from the payload.
pub(crate) fn split_topic(whole: &[u8]) -> (Option<&str>, &[u8]) {
    let split = || {
        let (length, rest) = whole.strip_prefix(&MARK)?.split_first()?;
        let (topic, payload) = rest.split_at_checked(usize::from(*length))?;
        Some((str::from_utf8(topic).ok()?, payload))
    };
    match split() {
        Some(("", payload)) => (None, payload),
        Some((topic, payload)) => (Some(topic), payload),
        None => (None, whole),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_payload_comes_out_unchanged_with_or_without_a_topic() {
        let longest = "x".repeat(MAX_TOPIC);
        let like_a_topic = with_topic("jobs", b"hi").unwrap();
        for topic in ["", "jobs", "é/1", &longest] {
            for payload in [&b""[..], b"hi", &MARK, &like_a_topic] {
                let whole = with_topic(topic, payload).unwrap();
                assert_eq!(split_topic(&whole), ((!topic.is_empty()).then_some(topic), payload));
            }
        }
        assert_eq!(with_topic("", b"hi").unwrap(), "hi");
        assert_eq!(with_topic(&"x".repeat(MAX_TOPIC + 1), b"hi"), None);
    }

    #[test]
    fn a_payload_with_a_damaged_topic_has_none() {
        let cut = with_topic("jobs", b"").unwrap().slice(..MARK.len() + 3);
        let not_text = [&MARK[..], b"\x01\xff"].concat();
        for whole in [&cut[..], &not_text, &MARK] {
            assert_eq!(split_topic(whole), (None, whole));
        }
    }
}
