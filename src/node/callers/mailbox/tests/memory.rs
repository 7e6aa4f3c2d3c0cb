//! The messages that the mailbox keeps, and those that it evicts when it is full.

use std::sync::atomic::{AtomicUsize, Ordering};

use proptest::prelude::*;

use super::*;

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

#[test]
fn a_quiet_subscriber_keeps_only_its_own_messages_of_a_batch() {
    let mut host = Host::new();
    let mut quiet = host.subscribe(&["quiet"]);
    let mut busy = host.subscribe(&["busy"]);
    let mut topics = ["busy"; 500];
    topics[250] = "quiet";
    for _ in 0..100 {
        host.deliver_batch(&topics, 100);
        assert_eq!(read_all(&mut busy).positions.len(), 499);
    }

    assert!(host.mailbox.bytes() < 100 * 400, "{}", host.mailbox.bytes());
    assert_eq!(read_all(&mut quiet), Got::whole((0..100).map(|nth| nth * 500 + 250)));
}
