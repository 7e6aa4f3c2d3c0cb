//! The messages of some topics, for `subscribe` and `on topic`. Each message comes once, even if
//! the peer restarts.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet, VecDeque};
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::Deserialize;
use serde_json::Value;

use super::failure::Failure;
use super::feed::Feed;
use crate::client::{Client, ClientError, encoded};
use crate::programs::config::attach_args::Topics;
use crate::programs::config::words::as_word;
use crate::programs::warning::warn;
use crate::proto::gossip::list::MAX_NUMBERS_OF_PEER;
use crate::proto::gossip::{AGE_ERROR, MAX_AGE};

/// Time for which an id is remembered. No peer keeps older messages, so they cannot arrive again.
const REMEMBERED: Duration = MAX_AGE.saturating_add(AGE_ERROR);

/// One item of a [`MessageFeed`].
pub(crate) enum Arrival {
    Batch(Batch),
    /// Messages were missed. The peer may know their number.
    Gap(Option<u64>),
}

/// Consecutive messages of one publisher: the data of an event `batch` (docs/reference/http.md).
#[derive(Deserialize)]
pub(crate) struct Batch {
    pub messages: Vec<Message>,
    pub origin: String,
    pub published: String,
    pub received: String,
    #[serde(default, rename = "incomplete")]
    pub is_incomplete: bool,
    pub reason: Option<String>,
}

/// The fields that each message of a [`Batch`] has of its own.
#[derive(Deserialize)]
pub(crate) struct Message {
    pub id: String,
    pub topic: Option<String>,
    /// The payload, with U+FFFD for bytes that are not UTF-8.
    #[serde(rename = "message")]
    pub text: String,
    /// The payload, if it is not UTF-8.
    pub base64: Option<String>,
}

impl Message {
    /// The bytes that were published.
    pub(crate) fn payload(&self) -> Cow<'_, [u8]> {
        let binary = self.base64.as_ref().and_then(|text| BASE64_STANDARD.decode(text).ok());
        binary.map_or(Cow::Borrowed(self.text.as_bytes()), Cow::Owned)
    }
}

/// The new messages of some topics, over as many connections as that takes.
pub(crate) struct MessageFeed {
    feed: Feed,
    /// The ids of the messages that were returned, by origin.
    seen: HashMap<String, SeenIds>,
}

impl MessageFeed {
    pub(crate) fn new(client: Client, topics: &Topics) -> Self {
        let mut path = "/gossip?watch=true&batches=true&repeats=true".to_owned();
        let mut subjects = Vec::new();
        for name in &topics.names {
            path += &format!("&topic={}", encoded(name));
            subjects.push(format!("the topic {name}"));
        }
        for prefix in &topics.prefixes {
            path += &format!("&topic-prefix={}", encoded(prefix));
            subjects.push(format!("the topics that start with {}", as_word(prefix)));
        }

        let subject = if subjects.is_empty() { "all messages" } else { &subjects.join(", ") };
        Self { feed: Feed::new(client, path, format!("following {subject}")), seen: HashMap::new() }
    }

    /// Opens the first stream without a wait for the peer, and reports that on stderr.
    pub(crate) async fn open_now(&mut self) -> Result<(), ClientError> {
        self.feed.open_now().await?;
        self.feed.report_open();
        Ok(())
    }

    /// Waits for the next messages or the next gap.
    pub(crate) async fn next(&mut self) -> Result<Arrival, Failure> {
        loop {
            let event = self.feed.next_unparsed().await?;
            match event.kind.as_str() {
                "batch" => {
                    let mut batch = serde_json::from_str(&event.data).map_err(|error| {
                        Failure::running(format!("the peer has sent an invalid batch: {error}"))
                    })?;
                    self.remove_repeats(&mut batch);
                    return Ok(Arrival::Batch(batch));
                }
                "missed" => {
                    let gap: Value = serde_json::from_str(&event.data).unwrap_or_default();
                    return Ok(Arrival::Gap(gap["missed"].as_u64()));
                }
                _ => {}
            }
        }
    }

    /// With `repeats=true` a stream that resumes after a restart of the peer misses no message, but
    /// may repeat some. Their ids show which.
    fn remove_repeats(&mut self, batch: &mut Batch) {
        let now = Instant::now();

        // Origins come and go, so each new one removes those that have long been silent.
        if !self.seen.contains_key(&batch.origin) {
            self.seen.retain(|_, seen| seen.has_recent(now));
        }

        let seen = self.seen.entry(batch.origin.clone()).or_default();
        batch.messages.retain(|message| seen.insert(&message.id, now));
    }
}

/// Warns of a gap in the stream of messages.
pub(crate) fn warn_of_gap(missed: Option<u64>) {
    let text = match missed {
        Some(count) => format!(
            "missed {count} messages, of any topic: the peer was down, or it or the command was too slow"
        ),
        None => "messages may be lost: the peer has restarted, or another one answers".to_owned(),
    };
    warn("peer", &text);
}

/// The first half of a message's id, which is enough to tell messages apart.
type ShortId = [u8; 16];

/// The ids of one origin's messages, for as long as a restarted peer may fetch them again. Peers
/// keep a limited number of each origin's messages, so this is bounded at any rate of messages.
#[derive(Default)]
struct SeenIds {
    ids: HashSet<ShortId>,
    by_age: VecDeque<SeenId>,
}

struct SeenId {
    id: ShortId,
    at: Instant,
}

impl SeenIds {
    /// Adds the id of a message, in hexadecimal. Returns whether it is new.
    fn insert(&mut self, id: &str, now: Instant) -> bool {
        let digits = id.get(..2 * size_of::<ShortId>()).unwrap_or_default();
        let Ok(id): Result<ShortId, _> = const_hex::decode_to_array(digits) else { return true };
        if !self.ids.insert(id) {
            return false;
        }

        while let Some(oldest) = self.by_age.front()
            && (self.by_age.len() as u64 >= MAX_NUMBERS_OF_PEER || now - oldest.at > REMEMBERED)
        {
            self.ids.remove(&oldest.id);
            self.by_age.pop_front();
        }
        self.by_age.push_back(SeenId { id, at: now });
        true
    }

    fn has_recent(&self, now: Instant) -> bool {
        self.by_age.back().is_some_and(|newest| now - newest.at <= REMEMBERED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_remembered_while_a_peer_may_keep_its_message() {
        let id = |number: u64| format!("{number:032x}{:032x}", 0);
        let start = Instant::now();
        let mut seen = SeenIds::default();

        assert!((0..=MAX_NUMBERS_OF_PEER).all(|number| seen.insert(&id(number), start)));
        assert!(!seen.insert(&id(1), start));
        assert_eq!(seen.ids.len() as u64, MAX_NUMBERS_OF_PEER);

        let later = start + 2 * REMEMBERED;
        assert!(seen.has_recent(start + REMEMBERED) && !seen.has_recent(later));
        assert!(seen.insert(&id(0), later));
        assert_eq!(seen.ids.len(), 1);
    }
}
