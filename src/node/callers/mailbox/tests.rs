//! Tests of the mailbox, with a host that is only a clock.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Wake;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::proto::base::signature::{SIGNATURE, Signature};
use crate::proto::machine::delivery::{Audience, Delivery, Incomplete};
use crate::proto::message::Gossip;
use crate::proto::message::id::MessageId;
use crate::proto::message::topic::{TopicFilter, with_topic};

const MIB: usize = 1 << 20;
const PORTION: Portion = Portion { messages: 100, bytes: 64 << 10 };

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
    };
    Delivered {
        message: Delivery { id: MessageId([1; 32]), gossip, from: None, incomplete: None },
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
    Selector::all_of(&TopicFilter::new(names, prefixes))
}

/// A mailbox with the time of its host.
struct Host {
    mailbox: Mailbox,
    now: Time,
    /// The payloads that the message list has, by their position.
    listed: BTreeMap<u64, Bytes>,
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
        let outline = |position| {
            Some(Outline {
                whole_payload: payload_at(position)?,
                published: published_at(position),
            })
        };
        let listed = Listed {
            positions: 0..self.mailbox.deliveries(),
            outline: &outline,
            get: &|position| Some(delivered(position, payload_at(position)?.clone())),
            audience: &audience_at,
        };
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
            Mail::Messages(items) => self.positions.extend(items.iter().map(|item| item.position)),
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

#[test]
fn a_kept_message_gives_the_delivery_back() {
    let mut host = Host::new();
    let mut subscriber = host.mailbox.subscribe(vec![Selector::WithoutTopic]);
    for bytes in [0, 100, 4_096, 4_097] {
        for is_signed in [false, true] {
            let mut sent = delivered(3, vec![9; bytes].into());
            sent.message.gossip.signature.take_if(|_| !is_signed);
            sent.message.from = is_signed.then(|| ([127, 0, 0, 2], 7).into());
            sent.message.incomplete = is_signed.then_some(Incomplete::Writes);
            host.mailbox.add(&sent);

            let Mail::Messages(items) = subscriber.read(PORTION).mail else { panic!("a gap") };
            let kept = &items[0].message;
            assert_eq!(kept.to_delivery(), sent.message);
            assert_eq!(kept.published_by_age(), Time::from_millis(2_002 - 9));
        }
    }
}

#[test]
fn a_subscriber_may_be_64_mib_of_small_messages_behind() {
    let mut host = Host::new();
    let mut stream = host.stream("t");
    let whole_bytes = with_topic("t", &[0; 100]).unwrap().len();
    let count = 64 * MIB / (100 + 200);
    host.deliver("t", count, 100);

    let overhead = host.mailbox.bytes() / count - whole_bytes;
    assert!(overhead <= 200, "{overhead} bytes beside each payload");
    assert_eq!(read_all(&mut stream.subscriber), Got::whole(0..count as u64));
}

#[test]
fn subscribers_share_one_copy_until_the_last_has_read_it() {
    let mut host = Host::new();
    let mut subscribers: Vec<_> = (0..100).map(|_| host.subscribe(&["a/b"])).collect();
    subscribers.push(host.mailbox.subscribe(selectors(&[], &["a/"])));
    host.deliver("a/b", 10, MIB);

    for subscriber in &mut subscribers {
        assert_eq!(host.mailbox.bytes() / MIB, 10);
        assert_eq!(read_all(subscriber), Got::whole(0..10));
    }
    assert_eq!(host.mailbox.bytes() / 1_000, 0);
}

#[test]
fn a_message_that_no_subscriber_wants_is_not_kept() {
    let mut host = Host::new();
    host.deliver("t", 10, 100);
    assert!(!host.mailbox.is_used() && host.mailbox.wake_at().is_none());

    let _subscriber = host.subscribe(&["other"]);
    host.deliver("t", 10, 100);
    assert_eq!(host.mailbox.bytes(), 0);
}

#[test]
fn the_subscriber_that_is_furthest_behind_gets_the_gap() {
    let mut host = Host::new();
    let topics = ["a", "b", "c", "d", "e"];
    let mut furthest = host.subscribe(&topics);
    let mut slow = host.subscribe(&["slow"]);

    // The slow one has the oldest messages and the longest queue, but less in all.
    host.deliver("slow", 50, MIB);
    for _ in 0..40 {
        for topic in &topics {
            host.deliver(topic, 1, MIB);
        }
        assert!(host.mailbox.bytes() <= MAX_MAILBOX_BYTES + 64 * MIB);
    }

    assert_eq!(read_all(&mut slow), Got::whole(0..50));
    let got = read_all(&mut furthest);
    assert_eq!(got.positions.len() as u64 + got.skipped, 200);
    assert!(got.positions.len() >= 64 && got.positions.ends_with(&[248, 249]), "{got:?}");
}

#[test]
fn a_stalled_stream_of_a_flood_leaves_another_subscriber_its_64_mib() {
    let mut host = Host::new();
    let mut slow = host.stream("slow");
    let mut stalled = host.stream("flood");
    host.deliver("slow", 63, MIB);
    (0..300).for_each(|_| host.deliver("flood", 1, MIB));

    assert_eq!(read_all(&mut slow.subscriber), Got::whole(0..63));
    assert!(read_all(&mut stalled.subscriber).positions.len() >= 16);
}

#[test]
fn ended_and_stalled_streams_cost_no_subscriber_the_newest_messages() {
    let mut host = Host::new();
    let topics: Vec<_> = (0..10).map(|number| number.to_string()).collect();
    let mut stalled: Vec<_> = topics.iter().map(|topic| host.stream(topic)).collect();
    stalled.truncate(5);
    for topic in &topics {
        host.deliver(topic, 20, MIB);
    }

    let mut pausing = host.stream("t");
    (0..63).for_each(|_| host.deliver("t", 1, MIB));
    assert_eq!(read_all(&mut pausing.subscriber), Got::whole(200..263));

    host.end_turn();
    assert!(host.mailbox.bytes() <= MAX_MAILBOX_BYTES);
}

#[test]
fn streams_of_nested_prefixes_take_no_more_memory_than_others() {
    let mut host = Host { room: || 0, ..Host::new() };
    let topic = "a".repeat(255);
    let _stalled: Vec<_> =
        (1..=255).map(|end| host.resume(selectors(&[], &[&topic[..end]]), 0, 0)).collect();

    for _ in 0..15 {
        host.deliver(&topic, 1_000, 1);
        assert!(host.mailbox.bytes() <= MIN_MAILBOX_BYTES + 64 * MIB);
    }
}

#[test]
fn each_subscription_of_the_library_keeps_32_mib_until_it_has_a_gap() {
    let mut host = Host::new();
    let topics: Vec<_> = (0..10).map(|number| number.to_string()).collect();
    let mut all: Vec<_> = topics.iter().map(|topic| host.subscribe(&[topic])).collect();
    for topic in &topics {
        host.deliver(topic, 32, MIB);
    }
    for subscriber in &mut all {
        assert_eq!(read_all(subscriber).positions.len(), 32);
    }

    for _ in 0..200 {
        for topic in &topics {
            host.deliver(topic, 1, MIB);
        }
    }
    assert!(host.mailbox.bytes() <= MAX_MAILBOX_BYTES, "{}", host.mailbox.bytes());
}

#[test]
fn only_the_gap_of_an_open_stream_is_a_warning() {
    let mut host = Host::new();
    drop(host.stream("flood"));
    (0..200).for_each(|_| host.deliver("flood", 1, MIB));
    assert_eq!(host.warnings, 0);

    let _stalled = host.subscribe(&["flood"]);
    (0..200).for_each(|_| host.deliver("flood", 1, MIB));
    assert_eq!(host.warnings, 1, "one in a minute");
}

#[test]
fn a_flood_costs_no_message_of_a_quiet_topic() {
    let mut host = Host::new();
    let mut stalled = host.subscribe(&["alerts", "flood"]);
    let Resumed { subscriber: mut before, id, .. } = host.stream("alerts");

    // The first alert is lost in the connection, and the client is away for the second one.
    host.deliver("alerts", 1, 10);
    read_all(&mut before);
    drop(before);
    host.deliver("alerts", 1, 10);
    (0..300).for_each(|_| host.deliver("flood", 1, MIB));
    host.wait(60);

    let mut resumed = host.resume(selectors(&["alerts"], &[]), 0, id);
    assert_eq!((resumed.kept_from, read_all(&mut resumed.subscriber)), (0, Got::whole(0..2)));
    let got = read_all(&mut stalled);
    assert!(got.skipped > 0 && got.positions.starts_with(&[0, 1]), "{got:?}");
}

#[test]
fn read_messages_of_other_streams_do_not_displace_unread_ones() {
    let mut host = Host::new();
    let mut slow = host.stream("slow");
    host.deliver("slow", 80, MIB);

    let mut fast = ["a", "b", "c"].map(|topic| (topic, host.stream(topic)));
    for _ in 0..100 {
        for (topic, stream) in &mut fast {
            host.deliver(topic, 1, MIB);
            assert_eq!(read_all(&mut stream.subscriber).positions.len(), 1);
        }
    }
    assert_eq!(read_all(&mut slow.subscriber), Got::whole(0..80));
}

/// Delivers and reads 3,000 jobs of 1 kB. Returns the subscriber of their stream, which has ended.
fn read_jobs(host: &mut Host) -> SubscriberId {
    let mut jobs = host.stream("jobs");
    host.deliver("jobs", 3_000, 1_000);
    read_all(&mut jobs.subscriber);
    jobs.id
}

#[track_caller]
fn assert_has_all_jobs(host: &mut Host, earlier: SubscriberId) {
    let mut resumed = host.resume(selectors(&["jobs"], &[]), 5, earlier);
    assert_eq!(resumed.kept_from, 0);
    assert_eq!(read_all(&mut resumed.subscriber), Got::whole(5..3_000));
}

#[test]
fn read_messages_give_way_to_other_topics_only_when_the_mailbox_is_full() {
    // The first load leaves room. The second one fills the mailbox, and its topics have the most.
    for (topics, mebibytes) in [(60, 2), (10, 30)] {
        let mut host = Host::new();
        let jobs = read_jobs(&mut host);
        let _others = Vec::from_iter((0..topics).map(|number| {
            let mut other = host.stream(&number.to_string());
            host.deliver(&number.to_string(), mebibytes, MIB);
            read_all(&mut other.subscriber);
            host.end_turn();
            assert!(host.mailbox.bytes() <= MAX_MAILBOX_BYTES);
            other
        }));
        assert_has_all_jobs(&mut host, jobs);
    }
}

#[test]
fn the_earlier_stream_of_a_client_that_has_resumed_gives_way_before_read_messages() {
    let mut host = Host::new();
    let jobs = read_jobs(&mut host);
    let mut streams = Vec::from_iter((0..31).map(|number| host.stream(&format!("other/{number}"))));
    for (number, stream) in streams.iter_mut().enumerate() {
        host.deliver(&format!("other/{number}"), 2, MIB);
        read_all(&mut stream.subscriber);
    }

    let earlier = host.stream("busy").id;
    let mut fast = host.resume(selectors(&["busy"], &[]), host.mailbox.deliveries(), earlier);
    for _ in 0..150 {
        host.deliver("busy", 1, MIB);
        read_all(&mut fast.subscriber);
    }
    assert_has_all_jobs(&mut host, jobs);
}

#[test]
fn one_topic_keeps_at_most_32_mib_of_read_messages() {
    let mut host = Host::new();
    let mut stream = host.stream("t");
    host.deliver("t", 100, MIB);
    read_all(&mut stream.subscriber);
    host.end_turn();
    assert_eq!(host.mailbox.bytes() / MIB, 31);
}

#[test]
fn a_client_that_has_resumed_and_keeps_up_causes_no_gap_for_a_slow_one() {
    let mut host = Host::new();
    let mut slow = host.stream("slow");
    host.deliver("slow", 64, MIB);

    let earlier = host.stream("busy").id;
    let mut fast = host.resume(selectors(&["busy"], &[]), 64, earlier);
    for _ in 0..150 {
        host.deliver("busy", 1, MIB);
        assert_eq!(read_all(&mut fast.subscriber).positions.len(), 1);
    }
    assert_eq!(read_all(&mut slow.subscriber), Got::whole(0..64));
}

#[test]
fn the_mailbox_gives_way_to_other_clients() {
    static ROOM: AtomicUsize = AtomicUsize::new(usize::MAX);
    let mut host = Host { room: || ROOM.load(Ordering::Relaxed), ..Host::new() };
    let mut stream = host.stream("t");
    host.deliver("t", 100, MIB);
    assert_eq!(host.mailbox.bytes() / MIB, 100);

    for (room, most) in [(40 * MIB, 40 * MIB), (0, MIN_MAILBOX_BYTES)] {
        ROOM.store(room, Ordering::Relaxed);
        host.end_turn();
        assert!((most / 2..=most).contains(&host.mailbox.bytes()), "{}", host.mailbox.bytes());
    }
    let got = read_all(&mut stream.subscriber);
    assert_eq!(got.positions, Vec::from_iter(got.skipped..100));
}

#[test]
fn other_clients_cost_no_subscriber_the_newest_messages() {
    let mut host = Host { room: || 0, ..Host::new() };
    let quiet = host.stream("alerts").id;
    host.deliver("alerts", 1, 10);
    host.deliver("unwanted", 100, MIB);

    let mut pausing = host.stream("t");
    (0..63).for_each(|_| host.deliver("t", 1, MIB));
    assert_eq!(read_all(&mut pausing.subscriber), Got::whole(101..164));

    let mut resumed = host.resume(selectors(&["alerts"], &[]), 0, quiet);
    assert_eq!(read_all(&mut resumed.subscriber), Got::whole([0]));
}

#[test]
fn all_memory_is_freed_after_the_last_stream() {
    let mut host = Host::new();
    let id = host.stream("t").id;
    host.deliver("t", 10, 100);
    host.wait(70);
    assert_eq!((host.mailbox.bytes(), host.mailbox.is_used()), (0, false));

    // The client is too late, and has to be notified of that.
    assert_eq!(host.resume(selectors(&["t"], &[]), 0, id).kept_from, 10);
}

#[test]
fn read_messages_expire_unless_the_client_is_slow() {
    let mut host = Host::new();
    let mut stream = host.stream("t");
    host.deliver("t", 2, MIB);
    stream.subscriber.read(PORTION);
    host.wait(3_600);
    assert_eq!(host.mailbox.bytes() / MIB, 2);

    read_all(&mut stream.subscriber);
    host.wait(READ_TIME.as_secs() - 1);
    assert!(host.mailbox.bytes() > MIB);
    host.wait(READ_TIME.as_secs() + 10);
    assert_eq!(host.mailbox.bytes() / 1_000, 0);
    assert_eq!(host.resume(selectors(&["t"], &[]), 1, stream.id).kept_from, 2);
}

#[test]
fn absent_subscribers_are_bounded() {
    let mut host = Host::new();
    for number in 0..2 * MAX_ABSENT_BYTES / SELECTOR_BYTES {
        host.stream(&number.to_string());
    }
    assert!(lock(&host.mailbox.state).readers.len() <= MAX_ABSENT_BYTES / SELECTOR_BYTES);
}

#[test]
fn a_client_that_resumes_often_displaces_no_absent_one() {
    let mut host = Host::new();
    let absent = host.stream("alerts").id;
    host.deliver("alerts", 1, 10);

    let mut earlier = 0;
    for _ in 0..2 * MAX_ABSENT_BYTES / SELECTOR_BYTES {
        earlier = host.resume(selectors(&["other"], &[]), 1, earlier).id;
    }

    let mut resumed = host.resume(selectors(&["alerts"], &[]), 0, absent);
    assert_eq!(read_all(&mut resumed.subscriber), Got::whole([0]));
}

#[test]
fn a_late_subscriber_gets_what_the_list_has_and_shares_it() {
    let mut host = Host::new();
    for topic in ["a/1", "b", "a/2"] {
        host.deliver_listed(topic);
    }
    let mut first = host.resume(selectors(&["a/2"], &[]), 0, 0);
    host.deliver_listed("a/2");
    let mut second = host.resume(selectors(&[], &["a/"]), 0, 0);

    let last_copies = [&mut first, &mut second].map(|resumed| {
        let Mail::Messages(items) = resumed.subscriber.read(PORTION).mail else { panic!("a gap") };
        let positions: Vec<_> = items.iter().map(|item| item.position).collect();
        (positions, Arc::as_ptr(&items[items.len() - 2].message))
    });
    let copy = last_copies[0].1;
    assert_eq!(last_copies, [(vec![2, 3], copy), (vec![0, 2, 3], copy)]);
}

#[test]
fn a_crowd_of_quiet_streams_walks_the_list_once_and_leaves_no_index() {
    const LISTED: u64 = 10_000;
    let mut host = Host::new();
    (0..LISTED).for_each(|_| host.deliver_listed("busy"));

    // Each stream has begun earlier than the one before, and the list grows meanwhile.
    for number in 0..500 {
        let topic = format!("quiet/{number}");
        let position = host.mailbox.deliveries();
        host.deliver_listed(&topic);

        let began = published_at(LISTED / 2 - number);
        let from = host.with_list(|mailbox, listed| mailbox.first_listed_since(began, listed));
        let mut resumed = host.resume(selectors(&[&topic], &[]), from, 0);
        let not_kept = from..resumed.kept_from;
        let unlisted = host.with_list(|mailbox, listed| {
            mailbox.count_unlisted(resumed.id, began, not_kept, listed)
        });
        assert_eq!((unlisted, read_all(&mut resumed.subscriber)), (0, Got::whole([position])));
    }
    assert!(host.lookups.get() < 2 * LISTED, "{} lookups", host.lookups.get());

    // The index is gone, so the next stream walks the list again.
    host.wait(SWEEP_INTERVAL.as_secs());
    host.lookups.set(0);
    host.resume(selectors(&["late"], &[]), 0, 0);
    assert_eq!(host.lookups.get(), host.mailbox.deliveries());
}

#[test]
fn a_stream_that_was_away_for_a_moment_visits_only_the_end_of_the_list() {
    let mut host = Host::new();
    (0..1_000).for_each(|_| host.deliver_listed("busy"));
    host.resume(selectors(&["quiet"], &[]), 990, 0);
    assert_eq!(host.lookups.get(), 10);
}

#[test]
fn a_client_that_resumes_with_other_topics_loses_nothing_of_its_earlier_ones() {
    let mut host = Host { wants_added_past: false, ..Host::new() };
    let id = host.stream("room/1").id;
    host.deliver("room/1", 2, 10);
    host.deliver("unwanted", 1, 10);
    host.deliver_listed("room/2");

    let mut resumed = host.resume(selectors(&["news"], &["room/"]), 0, id);
    assert_eq!((resumed.kept_from, read_all(&mut resumed.subscriber)), (0, Got::whole([0, 1, 3])));
}

#[test]
fn a_wider_filter_may_have_lost_messages_and_a_narrower_one_has_not() {
    let mut host = Host::new();
    let id = host.resume(selectors(&["alerts"], &["room/"]), 0, 0).id;
    host.deliver("room/1", 2, 10);
    host.deliver("news", 1, 10);

    assert_eq!(host.resume(selectors(&["alerts", "news"], &[]), 0, id).kept_from, 3);
    assert_eq!(host.resume(vec![Selector::All], 0, id).kept_from, 3);

    let mut narrower = host.resume(selectors(&["alerts", "room/1"], &["room/2"]), 0, id);
    assert_eq!((narrower.kept_from, read_all(&mut narrower.subscriber)), (0, Got::whole(0..2)));
}

#[test]
fn messages_that_have_not_reached_the_peer_are_reported_in_their_place() {
    let mut host = Host::new();
    let mut subscriber = host.subscribe(&["t"]);
    host.deliver("t", 2, 10);
    host.mailbox.add_unfetched(7);
    host.deliver("t", 1, 10);

    let mut got = Got::default();
    for (messages, skipped) in [(2, 0), (2, 7), (3, 7)] {
        got.read(&mut subscriber, PORTION);
        assert_eq!((got.positions.len(), got.skipped), (messages, skipped));
    }
}

/// Reads all mail. Returns each gap as the number of messages before it, and its count.
fn gaps_of(subscriber: &mut Subscriber) -> Vec<(usize, u64)> {
    let mut gaps = Vec::new();
    let mut got = Got::default();
    while got.read(subscriber, PORTION) {
        if got.skipped > 0 {
            gaps.push((got.positions.len(), std::mem::take(&mut got.skipped)));
        }
    }
    gaps
}

#[test]
fn gaps_are_reported_together_only_if_no_wanted_message_is_between_them() {
    let mut host = Host::new();
    let mut busy = host.subscribe(&["t"]);
    let mut quiet = host.subscribe(&["other"]);
    host.deliver("t", 2, 10);
    host.mailbox.add_unfetched(7);

    let mut late = host.subscribe(&["t"]);
    host.deliver("t", 1, 10);
    host.mailbox.add_unfetched(3);
    host.mailbox.add_unfetched(1);
    host.deliver("t", 1, 10);

    assert_eq!(gaps_of(&mut busy), [(2, 7), (3, 4)]);
    assert_eq!(gaps_of(&mut quiet), [(0, 11)]);
    assert_eq!(gaps_of(&mut late), [(1, 4)]);
}

#[test]
fn beyond_the_limit_the_oldest_gaps_are_reported_together_at_the_first() {
    let mut host = Host::new();
    let mut subscriber = host.subscribe(&["t"]);
    for _ in 0..gaps::MAX_GAPS + 2 {
        host.deliver("t", 1, 10);
        host.mailbox.add_unfetched(1);
    }

    let gaps = gaps_of(&mut subscriber);
    assert_eq!(gaps.len(), gaps::MAX_GAPS);
    assert_eq!(gaps[..3], [(1, 3), (4, 1), (5, 1)]);
}

#[derive(Default)]
struct WakeCount(AtomicUsize);

impl Wake for WakeCount {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn a_subscriber_is_woken_once_by_a_turn_with_its_messages_and_reads_on_after_the_stop() {
    let mut host = Host::new();
    let mut subscriber = host.subscribe(&["t"]);
    let count = Arc::new(WakeCount::default());
    let waker = Waker::from(Arc::clone(&count));
    let cx = &mut Context::from_waker(&waker);

    assert!(subscriber.poll_mail(cx).is_pending());
    host.deliver("other", 100, 10);
    assert_eq!(count.0.load(Ordering::Relaxed), 0);
    host.deliver("t", 100, 10);
    assert_eq!(count.0.load(Ordering::Relaxed), 1);

    drop(host);
    assert_eq!(subscriber.poll_mail(cx), Poll::Ready(true));
    assert_eq!(read_all(&mut subscriber), Got::whole(100..200));
    assert_eq!(subscriber.poll_mail(cx), Poll::Ready(false));
}

const TOPICS: [&str; 4] = ["a", "a/1", "a/2", "b"];

/// A subscriber of the drawn test, with the positions that it has to get.
struct Judged {
    subscriber: Subscriber,
    filter: TopicFilter,
    wanted: Vec<u64>,
    got: Got,
}

#[derive(Clone, Debug)]
enum Step {
    Deliver { topic: &'static str, count: usize, bytes: usize },
    Subscribe { names: Vec<&'static str>, prefixes: Vec<&'static str> },
    Read { index: usize, messages: usize },
    Drop { index: usize },
}

fn any_step() -> impl Strategy<Value = Step> {
    let topic = || proptest::sample::select(&TOPICS[..]);
    let topics = move |most| proptest::collection::vec(topic(), 0..=most);
    prop_oneof![
        4 => (topic(), 1..40_usize, prop_oneof![Just(10), Just(MIB)])
            .prop_map(|(topic, count, bytes)| Step::Deliver { topic, count, bytes }),
        2 => (topics(3), topics(1)).prop_map(|(names, prefixes)| Step::Subscribe { names, prefixes }),
        4 => (0..6_usize, 1..50_usize).prop_map(|(index, messages)| Step::Read { index, messages }),
        1 => (0..6_usize).prop_map(|index| Step::Drop { index }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn each_wanted_message_is_read_once_in_order_or_counted(
        steps in proptest::collection::vec(any_step(), 1..80),
    ) {
        let mut host = Host::new();
        let mut all: Vec<Judged> = Vec::new();
        for step in steps {
            match step {
                Step::Deliver { topic, count, bytes } => {
                    let first = host.mailbox.deliveries();
                    host.deliver(topic, count, bytes);
                    let payload = with_topic(topic, b"").unwrap();
                    for judged in all.iter_mut().filter(|judged| judged.filter.matches(&payload)) {
                        judged.wanted.extend(first..host.mailbox.deliveries());
                    }
                }
                Step::Subscribe { names, prefixes } => all.push(Judged {
                    subscriber: host.mailbox.subscribe(selectors(&names, &prefixes)),
                    filter: TopicFilter::new(&names, &prefixes),
                    wanted: Vec::new(),
                    got: Got::default(),
                }),
                Step::Read { index, messages } if index < all.len() => {
                    let Judged { subscriber, got, .. } = &mut all[index];
                    got.read(subscriber, Portion { messages, bytes: usize::MAX });
                }
                Step::Drop { index } if index < all.len() => drop(all.remove(index)),
                Step::Read { .. } | Step::Drop { .. } => {}
            }
            let spared = 64 * MIB * all.len();
            prop_assert!(host.mailbox.bytes() <= MAX_MAILBOX_BYTES + spared);
        }

        for Judged { mut subscriber, wanted, mut got, .. } in all {
            while got.read(&mut subscriber, PORTION) {}
            prop_assert!(got.positions.is_sorted_by(|one, next| one < next));
            prop_assert!(got.positions.iter().all(|position| wanted.contains(position)));
            prop_assert_eq!(got.positions.len() as u64 + got.skipped, wanted.len() as u64);
        }
        prop_assert_eq!(host.mailbox.bytes(), 0);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// Each topic carries a drawn amount, and its stream reads all of it or stalls.
    #[test]
    fn within_the_budget_each_stream_can_resume_at_its_start(
        loads in proptest::collection::vec((1..=30_usize, any::<bool>()), 1..40),
    ) {
        let mut host = Host::new();
        let mut streams = Vec::new();
        let mut room = MAX_MAILBOX_BYTES / MIB - 1;
        for (number, (count, is_reading)) in loads.into_iter().enumerate() {
            let topic = number.to_string();
            let count = count.min(room / 3);
            room -= count;

            let first = host.mailbox.deliveries();
            let mut stream = host.stream(&topic);
            host.deliver(&topic, count, MIB);
            if is_reading {
                read_all(&mut stream.subscriber);
            }
            streams.push((topic, first..host.mailbox.deliveries(), stream));
        }
        host.end_turn();

        for (topic, positions, stream) in streams {
            let mut resumed = host.resume(selectors(&[&topic], &[]), positions.start, stream.id);
            prop_assert_eq!(read_all(&mut resumed.subscriber), Got::whole(positions));
        }
    }
}

/// A change of the message list, or a search in it. Each number is taken modulo the deliveries.
#[derive(Clone, Debug)]
enum ListStep {
    Add(Option<&'static str>),
    Drop(u64),
    Search { selector: Selector, from: u64, count: u64, began: u64 },
}

fn any_list_step() -> impl Strategy<Value = ListStep> {
    let topic = || proptest::sample::select(&TOPICS[..]);
    let selector = prop_oneof![
        Just(Selector::All),
        Just(Selector::WithoutTopic),
        Just(Selector::Prefix("".into())),
        topic().prop_map(|topic| Selector::Topic(topic.into())),
        topic().prop_map(|prefix| Selector::Prefix(prefix.into())),
    ];
    let search = (selector, 0..99_u64, 0..99_u64, prop_oneof![Just(0), 80..150_u64]);
    prop_oneof![
        4 => proptest::option::of(topic()).prop_map(ListStep::Add),
        1 => (0..99_u64).prop_map(ListStep::Drop),
        2 => search.prop_map(|(selector, from, count, began)| {
            ListStep::Search { selector, from, count, began }
        }),
    ]
}

fn is_selected(selector: &Selector, whole_payload: &[u8]) -> bool {
    let mut index = selector::SelectorIndex::default();
    index.get_or_insert(selector, 0);
    index.matching(whole_payload).next().is_some()
}

proptest! {
    #[test]
    fn the_index_finds_what_a_walk_of_the_list_finds(
        steps in proptest::collection::vec(any_list_step(), 1..100),
    ) {
        let mut host = Host::new();
        let mut index = ListIndex::default();
        let mut payloads = Vec::new();
        for step in steps {
            let end = host.mailbox.deliveries();
            match step {
                ListStep::Add(topic) => {
                    let payload = topic.and_then(|topic| with_topic(topic, b"")).unwrap_or_default();
                    host.listed.insert(end, payload.clone());
                    host.mailbox.add(&delivered(end, payload.clone()));
                    payloads.push(payload);
                }
                ListStep::Drop(position) => _ = host.listed.remove(&(position % (end + 1))),
                ListStep::Search { selector, from, count, began } => {
                    let began = Time::from_millis(began);
                    let from = from % (end + 1);
                    let range = from..end.min(from + count);
                    let (mut found, gone, first) = host.with_list(|_, listed| {
                        let found = index.find(&selector, range.clone(), listed);
                        let gone = index.count_gone(&[&selector], began, range.clone(), listed);
                        (found, gone, (count % 4 == 0).then(|| index.first_since(began, listed)))
                    });

                    let is_listed = |at: &u64| host.listed.contains_key(at);
                    let is_wanted = |at: &u64| is_selected(&selector, &payloads[*at as usize]);
                    found.retain(is_listed);
                    found.sort_unstable();
                    let wanted = range.clone().filter(is_listed).filter(is_wanted);
                    prop_assert_eq!(found, Vec::from_iter(wanted));

                    // The count has each wanted message that is gone, and may have unwanted ones.
                    let all_gone = range.filter(|at| !is_listed(at) && audience_at(*at).has(began));
                    let least = all_gone.clone().filter(is_wanted).count();
                    prop_assert!((least..=all_gone.count()).contains(&(gone as usize)));

                    let walked = (0..end).filter(is_listed).find(|at| published_at(*at) >= began);
                    if let Some(first) = first {
                        prop_assert!(first <= walked.unwrap_or(end));
                        prop_assert!(first == end || published_at(first) >= began);
                    }
                }
            }
        }
    }
}
