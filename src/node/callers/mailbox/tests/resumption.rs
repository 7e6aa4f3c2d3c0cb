//! Streams that begin at an earlier message.

use proptest::prelude::*;

use super::*;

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
        (positions, Arc::as_ptr(&items[items.len() - 2].run))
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

proptest! {
    #[test]
    fn streams_resume_at_any_message_of_a_batch_with_any_topics(
        rounds in proptest::collection::vec(
            (
                proptest::collection::vec(proptest::sample::select(&TOPICS[..]), 1..20),
                proptest::sample::subsequence(&TOPICS[..], 0..3),
                proptest::sample::subsequence(&TOPICS[..], 0..2),
                0..200_u64,
            ),
            1..10,
        ),
    ) {
        let mut host = Host::new();
        let mut delivered = Vec::new();
        let mut earlier = 0;
        for (topics, names, prefixes, from) in rounds {
            host.deliver_batch(&topics, 10);
            delivered.extend(topics);

            let from = from % (delivered.len() as u64 + 1);
            let mut resumed = host.resume(selectors(&names, &prefixes), from, earlier);
            earlier = resumed.id;

            let filter = selectors(&names, &prefixes).iter().collect();
            let later = delivered.iter().zip(0..).skip(from as usize);
            let wanted = later.filter(|(topic, _)| wants(&filter, topic)).map(|(_, at)| at);
            prop_assert_eq!(read_all(&mut resumed.subscriber), Got::whole(wanted));
        }
    }
}
