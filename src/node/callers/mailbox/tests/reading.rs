//! A subscriber reads each wanted message once and in order, or gets a gap.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Wake;

use proptest::prelude::*;

use super::*;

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
            let kept = &items[0].run;
            let DeliveredGossip { id, gossip, from, incomplete } = sent.message;
            let Gossip { origin, payload, .. } = gossip;
            let topic = String::new();
            assert_eq!(kept.delivery(0), Delivery { id, topic, payload, origin, from, incomplete });
            assert_eq!(kept.published_by_age(), Time::from_millis(2_002 - 9));
        }
    }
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

/// A subscriber of the drawn test, with the positions that it has to get.
struct Judged {
    subscriber: Subscriber,
    filter: SelectorIndex,
    wanted: Vec<u64>,
    got: Got,
}

#[derive(Clone, Debug)]
enum Step {
    Deliver { topic: &'static str, count: usize, bytes: usize },
    DeliverBatch { topics: Vec<&'static str> },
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
        4 => proptest::collection::vec(topic(), 1..40).prop_map(|topics| Step::DeliverBatch { topics }),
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
                    for judged in all.iter_mut().filter(|judged| wants(&judged.filter, topic)) {
                        judged.wanted.extend(first..host.mailbox.deliveries());
                    }
                }
                Step::DeliverBatch { topics } => {
                    let first = host.mailbox.deliveries();
                    host.deliver_batch(&topics, 200);
                    for Judged { filter, wanted, .. } in &mut all {
                        let positions = topics.iter().zip(first..);
                        wanted.extend(positions.filter(|(topic, _)| wants(filter, topic)).map(|(_, at)| at));
                    }
                }
                Step::Subscribe { names, prefixes } => all.push(Judged {
                    subscriber: host.mailbox.subscribe(selectors(&names, &prefixes)),
                    filter: selectors(&names, &prefixes).iter().collect(),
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

#[test]
fn a_gap_in_batches_counts_their_messages() {
    let mut host = Host::new();
    host.room = || 0;
    let mut stalled = host.stream("t");
    let mut got = Got::default();
    for nth in 0..1_500 {
        host.deliver_batch(&["t"; 10], 6_000);
        host.listed_batches.clear();
        if nth == 0 {
            got.read(&mut stalled.subscriber, Portion { messages: 3, bytes: usize::MAX });
        }
    }

    while got.read(&mut stalled.subscriber, PORTION) {}
    assert!(got.skipped > 0);
    assert_eq!(got.positions, Vec::from_iter((0..3).chain(3 + got.skipped..15_000)));
}
