//! Tests of the mailbox, with a host that is only a clock.

mod list_search;
mod memory;
mod reading;
mod resumption;

use std::cell::Cell;

use bytes::Bytes;

use super::*;
use crate::proto::base::signature::{SIGNATURE, Signature};
use crate::proto::machine::delivery::{Audience, DeliveredGossip, Delivery, Incomplete};
use crate::proto::message::Gossip;
use crate::proto::message::batch::{Packed, pack};
use crate::proto::message::id::MessageId;
use crate::proto::message::topic::{split_topic, with_topic};

const MIB: usize = 1 << 20;
const PORTION: Portion = Portion { messages: 100, bytes: 64 << 10 };
/// The topics of the drawn tests.
const TOPICS: [&str; 4] = ["a", "a/1", "a/2", "b"];

/// The signed delivery at a position.
fn delivered(position: u64, payload: Bytes) -> Delivered {
    let gossip = Gossip {
        origin: ([127, 0, 0, 1], 6000).into(),
        life: 1_000,
        number: position + 1,
        offset: 5,
        age: 9,
        payload,
        signature: Some(Box::new(Signature::from_bytes(&[7; SIGNATURE]))),
        batch: None,
    };
    Delivered {
        message: DeliveredGossip { id: MessageId([1; 32]), gossip, from: None, incomplete: None },
        at: Time::from_millis(2_002),
        arrived: Time::from_millis(2_000),
        audience: Audience::All,
    }
}

/// The time of publication of the listed message at a position. Some messages have arrived late.
fn published_at(position: u64) -> Time {
    Time::from_millis(100 + position - position % 7 * 3)
}

/// The audience of the listed delivery at a position. A few are not for subscribers of old messages.
fn audience_at(position: u64) -> Audience {
    if position % 1_000 == 5 { Audience::Since(Time::from_millis(1)) } else { Audience::All }
}

fn selectors(names: &[&str], prefixes: &[&str]) -> Vec<Selector> {
    let names = names.iter().map(|name| Selector::Topic((*name).into()));
    let prefixes = prefixes.iter().map(|prefix| Selector::Prefix((*prefix).into()));
    Selector::without_overlaps(names.chain(prefixes).collect())
}

/// The payload of the message at a position, which tells that position.
fn numbered(topic: &str, position: u64, bytes: usize) -> Bytes {
    with_topic(topic, format!("{position:0bytes$}").as_bytes()).unwrap()
}

/// A mailbox with the time of its host.
struct Host {
    mailbox: Mailbox,
    now: Time,
    /// The payloads that the message list has, by their position.
    listed: BTreeMap<u64, Bytes>,
    /// Likewise its batches, by the position of their first message.
    listed_batches: BTreeMap<u64, Delivered>,
    /// Number of positions that were looked up in the message list.
    lookups: Cell<u64>,
    room: fn() -> usize,
    wants_added_past: bool,
    warnings: usize,
}

impl Host {
    fn new() -> Self {
        let now = Time::from_millis(1_000_000);
        Self {
            mailbox: Mailbox::default(),
            now,
            listed: BTreeMap::new(),
            listed_batches: BTreeMap::new(),
            lookups: Cell::new(0),
            room: || usize::MAX,
            wants_added_past: true,
            warnings: 0,
        }
    }

    /// Delivers messages with one topic in one turn. The message list drops them at once.
    fn deliver(&mut self, topic: &str, count: usize, bytes: usize) {
        let payload = with_topic(topic, &vec![0; bytes]).unwrap();
        for _ in 0..count {
            self.mailbox.add(&delivered(self.mailbox.deliveries(), payload.clone()));
        }
        self.end_turn();
    }

    /// Delivers a batch with a message for each of these topics. The message list keeps it.
    fn deliver_batch(&mut self, topics: &[&str], bytes: usize) {
        let first = self.mailbox.deliveries();
        let payloads = topics.iter().zip(first..).map(|(topic, at)| numbered(topic, at, bytes));
        let payloads = Vec::from_iter(payloads);
        let mut batch = delivered(first, pack(payloads.iter().map(|payload| &payload[..])).into());
        batch.message.gossip.batch = (topics.len() as u16).try_into().ok();

        self.mailbox.add(&batch);
        self.listed_batches.insert(first, batch);
        self.end_turn();
    }

    /// Delivers a message that the message list keeps.
    fn deliver_listed(&mut self, topic: &str) {
        self.listed.insert(self.mailbox.deliveries(), with_topic(topic, b"").unwrap());
        self.deliver(topic, 1, 0);
    }

    fn end_turn(&mut self) {
        let is_warning_due = self.mailbox.end_turn(Clocks { now: self.now, wall: self.now });
        self.warnings += usize::from(is_warning_due);
    }

    /// Lets time pass, with only the turns that the mailbox asks for.
    fn wait(&mut self, seconds: u64) {
        let end = self.now + Duration::from_secs(seconds);
        while let Some(due) = self.mailbox.wake_at().filter(|due| *due <= end) {
            self.now = due;
            self.end_turn();
        }
        self.now = end;
    }

    fn subscribe(&mut self, topics: &[&str]) -> Subscriber {
        self.mailbox.subscribe(selectors(topics, &[]))
    }

    /// Calls the mailbox with the message list.
    fn with_list<T>(&mut self, call: impl FnOnce(&mut Mailbox, &Listed<'_>) -> T) -> T {
        let payload_at = |position| {
            self.lookups.set(self.lookups.get() + 1);
            self.listed.get(&position)
        };
        let batch_at = |position| {
            let (first, batch) = self.listed_batches.range(..=position).next_back()?;
            let positions = *first..first + batch.message.gossip.count();
            positions.contains(&position).then_some((positions, batch))
        };
        let outline = |position| {
            let (positions, messages) = match batch_at(position) {
                Some((positions, batch)) => (positions, Some(batch.message.gossip.messages())),
                None => (
                    position..position + 1,
                    payload_at(position).map(|bytes| Packed::new(bytes, 1)),
                ),
            };
            let held = messages.map(|messages| (messages, published_at(position)));
            Some(Outline { positions, audience: audience_at(position), held })
        };
        let get = |position| match batch_at(position) {
            Some((_, batch)) => Some(batch.clone()),
            None => Some(delivered(position, payload_at(position)?.clone())),
        };
        let listed =
            Listed { positions: 0..self.mailbox.deliveries(), outline: &outline, get: &get };
        call(&mut self.mailbox, &listed)
    }

    fn resume(&mut self, selectors: Vec<Selector>, from: u64, earlier: SubscriberId) -> Resumed {
        let Self { wants_added_past, room, now, .. } = *self;
        let resumption = Resumption { selectors, from, earlier, wants_added_past, room };
        let clocks = Clocks { now, wall: now };
        self.with_list(|mailbox, listed| mailbox.resume(clocks, resumption, listed))
    }

    /// Opens a stream of one topic that begins with the next delivery.
    fn stream(&mut self, topic: &str) -> Resumed {
        self.resume(selectors(&[topic], &[]), self.mailbox.deliveries(), 0)
    }
}

/// All that a subscriber has got.
#[derive(Debug, Default, PartialEq, Eq)]
struct Got {
    positions: Vec<u64>,
    skipped: u64,
}

impl Got {
    fn whole(positions: impl IntoIterator<Item = u64>) -> Self {
        Self { positions: positions.into_iter().collect(), skipped: 0 }
    }

    /// Reads once. Returns whether there was anything.
    fn read(&mut self, subscriber: &mut Subscriber, portion: Portion) -> bool {
        match subscriber.read(portion).mail {
            Mail::Messages(items) if items.is_empty() => return false,
            Mail::Messages(pieces) => {
                for Piece { position, run, indices } in pieces {
                    for index in indices {
                        let position = position + index as u64;
                        assert_eq!(run.number(index), position + 1);

                        // Only the messages of batches tell their position.
                        let payload = split_topic(run.messages().get(index)).1;
                        let told = str::from_utf8(payload).ok().and_then(|text| text.parse().ok());
                        assert!(told.is_none_or(|told: u64| told == position));
                        self.positions.push(position);
                    }
                }
            }
            Mail::Skipped(count) | Mail::Unfetched(count) => self.skipped += count,
        }
        true
    }
}

fn read_all(subscriber: &mut Subscriber) -> Got {
    let mut got = Got::default();
    while got.read(subscriber, PORTION) {}
    got
}

fn wants(filter: &SelectorIndex, topic: &str) -> bool {
    filter.matching(Some(topic)).next().is_some()
}
