//! Tests of the message list with single messages.

use super::super::origins::{MAX_LIVES, MAX_NON_MEMBERS};
use super::compared::AGE_STEP;
use super::*;
use crate::proto::gossip::{AGE_ERROR, reconcile};
use crate::proto::message::batch::pack;
use bytes::Bytes;
use std::time::Duration;

const START: Time = Time::from_millis(1_800_000_000_000);

fn anybody(_: &Addr, _: Incarnation) -> bool {
    true
}

fn gossip(number: u64, text: &str) -> Gossip {
    Gossip {
        origin: ([127, 0, 0, 1], 6000).into(),
        life: START.millis(),
        number,
        offset: 0,
        age: 0,
        payload: Bytes::copy_from_slice(text.as_bytes()),
        signature: None,
        batch: None,
    }
}

#[test]
fn a_message_is_held_once() {
    let mut list = MessageList::default();
    assert_eq!(list.offer(START, &gossip(1, "a"), anybody), Offer::New(0));
    assert_eq!(list.offer(START, &gossip(1, "a"), anybody), Offer::Known(0));
    assert_eq!(list.offer(START, &gossip(2, "b"), anybody), Offer::New(1));
    assert_eq!(list.len(), 2);
}

#[test]
fn a_prompt_message_shows_for_a_minute_how_long_later_ones_have_waited() {
    let mut list = MessageList::default();
    // The origin's clock is an hour behind, and it publishes a message every second.
    let mut age_at = |number: u64, arrival: u64| {
        let offset = (number * 1_000).cast_signed() - 3_600_000;
        let mut gossip = Gossip { offset, ..gossip(number, "a") };
        let now = START + Duration::from_millis(arrival);
        list.add_delay(now, &mut gossip);
        assert!(matches!(list.offer(now, &gossip, anybody), Offer::New(_)));
        gossip.age
    };
    assert_eq!([age_at(1, 1_300), age_at(2, 2_000), age_at(3, 3_000)], [0; 3]);
    assert_eq!([age_at(4, 8_000), age_at(5, 8_000)], [3_998, 2_998]);
    assert_eq!(age_at(60, 64_000), 0, "the origin's clock may have stood still");
}

#[test]
fn a_forger_cannot_keep_the_honest_message_out() {
    let mut list = MessageList::default();
    assert_eq!(list.offer(START, &gossip(1, "forged"), anybody), Offer::New(0));
    assert_eq!(list.offer(START, &gossip(1, "honest"), anybody), Offer::New(1));
    assert_eq!(list.offer(START, &gossip(1, "honest"), anybody), Offer::Known(1));
    assert!(list.iter().any(|(_, entry)| *entry.id == message_id(&gossip(1, "honest"))));
    // Many forged messages with the next number do not help the forger either.
    for text in 0..1_000 {
        list.offer(START, &gossip(2, &text.to_string()), anybody);
    }
    assert!(matches!(list.offer(START, &gossip(2, "honest"), anybody), Offer::New(_)));
    assert!(matches!(list.offer(START, &gossip(2, "7"), anybody), Offer::Known(_)));
}

#[test]
fn no_forged_time_keeps_the_messages_of_an_origin_out() {
    let ten_years = 10 * 365 * 86_400_000;
    let forged = |number| Gossip { offset: ten_years, ..gossip(number, "forged") };
    let refused = |list: &mut MessageList, numbers: std::ops::Range<u64>| {
        let offers = numbers.map(|number| list.offer(START, &gossip(number, "honest"), anybody));
        offers.filter(|offer| !matches!(offer, Offer::New(_))).count()
    };
    let mut list = MessageList::default();
    assert_eq!(list.offer(START, &gossip(1, "honest"), anybody), Offer::New(0));
    assert!(matches!(list.offer(START, &forged(2), anybody), Offer::New(_)));
    assert_eq!(refused(&mut list, 2..50), 0);
    // A forged message that arrives before all others costs a few messages at most.
    let mut list = MessageList::default();
    assert_eq!(list.offer(START, &forged(1), anybody), Offer::New(0));
    assert!(refused(&mut list, 2..50) <= 3);
    list.offer(START, &forged(60), anybody);
    assert_eq!(refused(&mut list, 61..99), 0);
    list.expire(START + MAX_AGE * 2);
    assert!(list.is_empty(), "nor does it stay for ten years");
}

#[test]
fn invented_origins_get_little_room_and_evict_no_member_messages() {
    let mut list = MessageList::default();
    let origin = |number: u64, ip: [u8; 4]| Gossip {
        origin: (ip, 6000).into(),
        life: START.millis() - number,
        ..gossip(1, "a")
    };
    let is_member = |addr: &Addr, _: Incarnation| addr.ip().to_string() == "10.0.0.1";
    for number in 0..1_000 {
        list.offer(START, &origin(number, [10, 0, 0, 9]), is_member);
    }
    assert_eq!(list.len(), MAX_NON_MEMBERS);
    assert!(matches!(list.offer(START, &origin(0, [10, 0, 0, 1]), is_member), Offer::New(_)));
}

#[test]
#[ignore = "deep suite"]
fn invented_incarnations_take_no_room_from_other_members() {
    let mut list = MessageList::default();
    for number in 1..20_000 {
        let incarnation = START.millis() - number;
        list.offer(START, &Gossip { life: incarnation, ..gossip(1, "a") }, anybody);
    }
    let other = Gossip { origin: ([127, 0, 0, 1], 6001).into(), ..gossip(1, "a") };
    assert!(matches!(list.offer(START, &other, anybody), Offer::New(_)));
    assert!(list.len() < 1_000, "{}", list.len());
}

#[test]
#[ignore = "deep suite"]
fn a_publisher_is_heard_after_any_number_of_crashes() {
    // Its first message may arrive before the record of its run.
    for lag in [0, 1] {
        let mut list = MessageList::default();
        let of_run = |run| Gossip { life: START.millis() + run, ..gossip(1, "a") };
        for run in 1..2_000 {
            let is_member = |_: &Addr, life| life + lag <= of_run(run).life;
            let offer = list.offer(START + Duration::from_secs(run), &of_run(run), is_member);
            assert!(matches!(offer, Offer::New(_)), "run {run}: {offer:?}");
        }
        assert_eq!(list.len(), MAX_LIVES);
        let again = list.offer(START + Duration::from_secs(2_000), &of_run(1), anybody);
        assert_eq!(again, Offer::Refused(Rejection::Dropped), "no message is delivered twice");
    }
}

#[test]
fn a_new_publisher_is_heard_after_any_number_of_former_ones() {
    let mut list = MessageList::default();
    let of_port = |port: u16| Gossip { origin: ([127, 0, 0, 1], port).into(), ..gossip(1, "a") };
    let time = |port: u16| START + Duration::from_millis(100) * port.into();
    for port in 1..16_500 {
        assert!(matches!(list.offer(time(port), &of_port(port), anybody), Offer::New(_)), "{port}");
    }
    let again = Gossip { age: 1_650_000, ..of_port(1) };
    assert_eq!(list.offer(time(16_501), &again, anybody), Offer::Refused(Rejection::Dropped));
    let later = Gossip { number: 2, ..of_port(1) };
    assert!(matches!(list.offer(time(16_501), &later, anybody), Offer::New(_)));
}

#[test]
fn invented_incarnations_do_not_raise_the_quota_of_a_peer() {
    let said = |incarnation: u64, number: u64| Gossip { life: incarnation, ..gossip(number, "a") };
    let taken = |list: &mut MessageList, now: Time, many: u64| {
        let offers = (0..many).map(|n| list.offer(now, &said(n % 100 + 1, n / 100 + 1), anybody));
        offers.filter(|offer| matches!(offer, Offer::New(_))).count()
    };
    let most = taken(&mut MessageList::default(), START, 10_000);
    assert!(most <= 2 * 5_001, "at once, for its last life and for all former ones: {most}");
    let mut list = MessageList::default();
    for incarnation in 1..=10 {
        for number in 1..=4_000 {
            list.offer(
                START + Duration::from_secs(incarnation),
                &said(incarnation, number),
                anybody,
            );
        }
    }
    assert_eq!(list.len(), MAX_MESSAGES_OF_PEER);
    let last = list.iter().filter(|(_, entry)| entry.origin.life == 10).count();
    assert!(last > 2_000, "its last life keeps its messages, and not {last}");
}

#[test]
fn messages_of_an_old_incarnation_do_not_block_the_current_one() {
    let said = |incarnation: u64, number: u64| Gossip { life: incarnation, ..gossip(number, "a") };
    let mut list = MessageList::default();
    list.offer(START, &said(2, 1), anybody);
    for number in 1..60_000 {
        list.offer(START, &said(1, number), anybody);
    }
    assert_eq!(list.offer(START, &said(1, 60_000), anybody), Offer::Refused(Rejection::Flood));
    assert!(matches!(list.offer(START, &said(2, 2), anybody), Offer::New(_)));
}

#[test]
fn a_placeholder_is_not_sent() {
    let (mut list, id) = (MessageList::default(), message_id(&gossip(1, "a")));
    assert!(list.add_placeholder(id));
    assert!(!list.add_placeholder(id), "it does so already");
    let parts = reconcile::open(&mut IdIndex::default(), [1; 8]);
    let found = reconcile::answer(list.index(), [1; 8], &parts);
    assert!(found.lacking.is_empty());
}

#[test]
fn a_false_age_does_not_make_an_origin_look_old() {
    let hour = 3_599_000;
    let mut list = MessageList::default();
    let said = |number: u64| Gossip {
        offset: i64::try_from(number).unwrap() * 1_000,
        ..gossip(number, "a")
    };
    let at = |number| START + Duration::from_secs(number);
    for number in 1..=10 {
        assert!(matches!(list.offer(at(number), &said(number), anybody), Offer::New(_)));
    }
    // For a while, all messages come from one neighbour.
    for number in 11..=20 {
        list.offer(at(number), &Gossip { age: hour, ..said(number) }, anybody);
    }
    for number in 21..=30 {
        list.offer(at(number), &said(number), anybody);
    }
    list.expire(at(31));
    assert_eq!(list.len(), 30);
    list.settle(at(40), false);
    assert_eq!(list.index().len(), 30, "and all are compared");
}

#[test]
fn an_expired_message_is_not_accepted_again() {
    let mut list = MessageList::default();
    list.offer(START, &gossip(1, "a"), anybody);
    let later = START + MAX_AGE + Duration::from_secs(1);
    assert_eq!(list.expire(later), 0);
    assert_eq!(list.len(), 0);
    assert_eq!(list.offer(later, &gossip(1, "a"), anybody), Offer::Refused(Rejection::Dropped));
    let much_later = later + MAX_AGE + AGE_ERROR * 2;
    assert_eq!(list.expire(much_later), 1, "the origin is forgotten in the end");
    // A peer that still has the message has added the time that has passed to its age.
    let age = u64::try_from(much_later.since(START).as_millis()).unwrap();
    let late = Gossip { age, ..gossip(1, "a") };
    assert_eq!(list.offer(much_later, &late, anybody), Offer::Refused(Rejection::Old));
}

#[test]
fn an_evicted_message_is_not_accepted_again() {
    let mut list = MessageList::default();
    let first = gossip(1, "first");
    list.offer(START, &first, anybody);
    for number in 0..=MAX_MESSAGES as u64 {
        list.offer(START + Duration::from_micros(100 * number), &of_many(number), anybody);
    }
    assert_eq!(list.len(), MAX_MESSAGES);
    assert_eq!(list.offer(START, &first, anybody), Offer::Refused(Rejection::Dropped));
    assert_eq!(list.take_dropped(), 2);
}

/// One of many messages, which sixteen origins publish in turn.
fn of_many(number: u64) -> Gossip {
    let port = u16::try_from(number % 16).unwrap();
    Gossip { origin: ([127, 0, 0, 1], 6000 + port).into(), ..gossip(number / 16 + 2, "x") }
}

#[test]
#[ignore = "deep suite"]
fn one_origin_gets_a_quarter_of_the_list_and_evicts_only_its_own_messages() {
    let one = |number| gossip(number, "x");
    let other = Gossip { origin: ([127, 0, 0, 1], 6001).into(), ..gossip(1, "kept") };
    for numbers in [(1..=40_000).collect::<Vec<u64>>(), (1..=40_000).rev().collect()] {
        let mut list = MessageList::default();
        list.offer(START, &other, anybody);
        let mut now = START;
        for number in numbers {
            now = now + Duration::from_millis(1);
            assert!(matches!(list.offer(now, &one(number), anybody), Offer::New(_)), "{number}");
        }
        assert_eq!(list.len(), MAX_MESSAGES_OF_PEER + 1);
        assert!(matches!(list.offer(now, &other, anybody), Offer::Known(_)));
        assert_eq!(list.take_dropped(), 40_000 - MAX_MESSAGES_OF_PEER as u64);
        // All peers keep the same messages, whichever way they arrived.
        assert!(matches!(list.offer(now, &one(40_000), anybody), Offer::Known(_)));
        assert_eq!(list.offer(now, &one(1), anybody), Offer::Refused(Rejection::Dropped));
    }
}

#[test]
#[ignore = "deep suite"]
fn large_messages_of_one_origin_leave_room_for_others_and_the_newest_is_held() {
    let mut list = MessageList::default();
    let large = Bytes::from(vec![7; MAX_PAYLOAD]);
    for number in 1..=100 {
        let gossip = Gossip { payload: large.clone(), ..gossip(number, "") };
        let Offer::New(position) = list.offer(START, &gossip, anybody) else { panic!("{number}") };
        assert!(list.entry(position).is_some());
    }
    assert_eq!(list.len(), MAX_BYTES_OF_PEER / (MAX_PAYLOAD + OVERHEAD));
}

#[test]
#[ignore = "deep suite"]
fn a_flooding_origin_is_limited_by_its_messages_bytes_and_checks() {
    for (bytes, is_checked, a_second) in
        [(0, false, 50_000), (0, true, 4_545), (5_000, false, 40_000)]
    {
        let (mut list, mut numbers) = (MessageList::default(), 1..);
        let said = gossip(1, &"x".repeat(bytes));
        let mut taken = |list: &mut MessageList, now: Time, age: u64| {
            let offset =
                i64::try_from(now.since(START).as_millis()).unwrap() - i64::try_from(age).unwrap();
            let offers = numbers.by_ref().take_while(|number| {
                let gossip = Gossip { number: *number, offset, age, ..said.clone() };
                match list.offer(now, &gossip, anybody) {
                    Offer::New(_) if is_checked => list.count_check(now, &gossip),
                    Offer::New(_) => {}
                    Offer::Refused(Rejection::Flood) => return false,
                    other => panic!("{other:?}"),
                }
                true
            });
            offers.count()
        };
        assert_eq!(taken(&mut list, START, 0), a_second + 1);
        let later = START + Duration::from_millis(200);
        assert_eq!(taken(&mut list, later, 0), a_second / 5);
        let other = Gossip { origin: ([127, 0, 0, 1], 6001).into(), ..gossip(1, "heard") };
        assert!(matches!(list.offer(later, &other, anybody), Offer::New(_)));
        // A comparison delivers old messages all at once, which has a limit too.
        assert!(!is_checked || (16_384..100_000).contains(&taken(&mut list, later, 600_000)));
    }
}

fn compared(list: &mut MessageList, now: Time, all: bool) -> usize {
    list.settle(now, all);
    list.index().len()
}

#[test]
fn comparisons_skip_very_new_and_very_old_messages() {
    let mut list = MessageList::default();
    list.offer(START, &gossip(1, "a"), anybody);
    assert_eq!(compared(&mut list, START, false), 0, "it is on its way by gossip");
    assert_eq!(compared(&mut list, START, true), 1, "unless all is asked for");
    // A message of another origin whose clock is ahead.
    let ahead = Gossip { origin: ([127, 0, 0, 1], 6001).into(), ..gossip(2, "clock ahead") };
    list.offer(START, &Gossip { offset: 60_000, ..ahead }, anybody);
    assert_eq!(compared(&mut list, START + Duration::from_millis(1_900), false), 1);
    assert_eq!(compared(&mut list, START + Duration::from_secs(2), false), 2);
    // Two peers that received a message at different times drop it from comparisons at the same
    // time.
    let mut other = MessageList::default();
    other.offer(START + Duration::from_millis(700), &gossip(1, "a"), anybody);
    let now = START + Duration::from_millis(1_900);
    let mut one = MessageList::default();
    one.offer(START, &gossip(1, "a"), anybody);
    assert_eq!(compared(&mut one, now, false), compared(&mut other, now, false));
    let late = START + MAX_COMPARED_AGE + AGE_STEP;
    assert_eq!(compared(&mut list, late, false), 0, "they are nearly over");
    assert_eq!(list.len(), 2, "and held all the same");
    list.expire(START + MAX_AGE + Duration::from_secs(120));
    assert_eq!(compared(&mut list, START + MAX_AGE + Duration::from_secs(120), true), 0);
}

#[test]
fn a_message_near_the_age_limit_is_recognised() {
    let mut list = MessageList::default();
    list.offer(START, &gossip(1, "a"), anybody);
    let last = START + MAX_COMPARED_AGE + AGE_STEP;
    for (before, is_compared, hardly) in [(3_000, 1, false), (1_000, 1, true), (0, 0, true)] {
        let now = Time::from_millis(last.millis() - before);
        assert_eq!(compared(&mut list, now, false), is_compared, "{before} ms before");
        let entry = list.entry(0).unwrap();
        assert_eq!(MessageList::is_near_age_limit(now, &entry), hardly, "{before} ms before");
    }
}

#[test]
fn an_evicted_message_is_neither_compared_nor_requested() {
    let mut list = MessageList::default();
    assert_eq!(list.floor(), None);
    for number in 0..=MAX_MESSAGES as u64 {
        let (offset, age) = (i64::try_from(number).unwrap(), 600_000 - number);
        list.offer(
            START + Duration::from_secs(600),
            &Gossip { offset, age, ..of_many(number) },
            anybody,
        );
    }
    list.settle(START + Duration::from_secs(600), true);
    assert_eq!(list.index().len(), MAX_MESSAGES);
    assert_eq!(list.floor(), Some(START));
}

#[test]
fn message_age_is_independent_of_the_origins_clock() {
    const HOUR: i64 = 3_600_000;
    for offset in [-24 * HOUR, -HOUR, -600_000, 0, 600_000, HOUR, 24 * HOUR] {
        let mut list = MessageList::default();
        let at = |number, age: i64| {
            let offset = offset - age;
            Gossip { offset, age: age.unsigned_abs(), ..gossip(number, "a") }
        };
        assert_eq!(list.offer(START, &at(1, 0), anybody), Offer::New(0), "{offset}");
        let ahead = list.ahead(&gossip(1, "a").origin, START.millis());
        assert_eq!(ahead, offset * 1_000, "so far off is its clock");
        let old = list.offer(START, &at(2, HOUR + 1_000), anybody);
        assert_eq!(old, Offer::Refused(Rejection::Old), "{offset}");
        // Anti-entropy skips the message while it is fresh, compares it for nearly an hour, and
        // then skips it again.
        let after = |seconds| START + Duration::from_secs(seconds);
        let fresh = usize::from(offset < 0);
        assert_eq!(compared(&mut list, START, false), fresh, "{offset}: or it was late");
        assert_eq!(compared(&mut list, after(3), false), 1, "{offset}");
        assert_eq!(compared(&mut list, after(3_400), false), 0, "{offset}");
        assert_eq!(list.len(), 1);
        list.expire(after(3_601));
        assert_eq!(list.len(), 0, "{offset}");
    }
}

#[test]
fn a_slow_message_does_not_skew_the_estimate_of_the_origins_clock() {
    let mut list = MessageList::default();
    let later = START + Duration::from_secs(100);
    // This message was published at the start and arrived after 100 s.
    list.offer(later, &gossip(1, "a"), anybody);
    let origin = gossip(1, "a").origin;
    assert_eq!(list.ahead(&origin, START.millis()), -100_000_000);
    list.offer(later, &Gossip { offset: 100_000, ..gossip(2, "b") }, anybody);
    assert_eq!(list.ahead(&origin, START.millis()), 0);
    list.offer(later + Duration::from_secs(50), &gossip(3, "c"), anybody);
    assert_eq!(list.ahead(&origin, START.millis()), 0, "slow ones say nothing");
}

#[test]
fn invalid_and_oversized_messages_are_refused() {
    let mut list = MessageList::default();
    assert_eq!(list.offer(START, &gossip(0, "a"), anybody), Offer::Refused(Rejection::Nonsense));
    let long = Gossip { payload: vec![0; MAX_PAYLOAD + 1].into(), ..gossip(1, "a") };
    assert_eq!(list.offer(START, &long, anybody), Offer::Refused(Rejection::Long));
    assert!(list.is_empty());
}

#[test]
fn a_late_message_with_an_older_past_does_not_shorten_that_of_later_ones() {
    let past = |count| [("a".into(), count)].into_iter().collect::<VersionVector>();
    let mut list = MessageList::default();
    for (position, (number, count)) in (0..).zip([(1, 9), (3, 9), (2, 8)]) {
        list.offer(START, &gossip(number, "a"), anybody);
        list.add_past(position, Some(&past(count)));
    }
    assert_eq!(list.entry(1).unwrap().origin.past_of(3), Some(past(9)));
}

proptest::proptest! {
    #[test]
    #[ignore = "deep suite"]
    fn messages_are_found_by_number_after_gaps_duplicates_and_drops(
        steps in proptest::collection::vec((0..6_u8, 1..30_u64), 1..60),
    ) {
        let (mut list, mut last) = (MessageList::default(), 0);
        for (text, (kind, number)) in steps.into_iter().enumerate() {
            if kind == 0 {
                list.drop(number - 1);
            } else {
                last = if kind == 1 { number } else { last + 1 };
                list.offer(START, &gossip(last, &text.to_string()), anybody);
            }
            for first in 0..40 {
                let is_wanted = |held: &HeldMessage<'_>| (first..first + 3).contains(&held.outgoing(START).number);
                let expected: Vec<u64> = list.iter().filter(|(_, held)| is_wanted(held)).map(|(position, _)| position).collect();
                let mut found: Vec<u64> = list.positions_in(0, first, 3).collect();
                found.sort_unstable();
                proptest::prop_assert_eq!(found, expected);
            }
        }
    }
}

/// A batch of this many messages, whose first one has this number.
fn batch(number: u64, count: u16, text: &str) -> Gossip {
    let payload = pack(std::iter::repeat_n(text.as_bytes(), count.into())).into();
    Gossip { payload, batch: count.try_into().ok(), ..gossip(number, "") }
}

#[test]
fn a_forged_batch_keeps_no_honest_message_out() {
    let mut list = MessageList::default();
    assert_eq!(list.offer(START, &batch(1, 100, "forged"), anybody), Offer::New(0));
    for number in 1..=3 {
        assert_eq!(list.offer(START, &gossip(number, "honest"), anybody), Offer::New(number));
        assert_eq!(list.offer(START, &gossip(number, "honest"), anybody), Offer::Known(number));
    }
}

#[test]
fn a_publisher_keeps_as_many_messages_in_batches_as_its_bytes_allow() {
    let mut list = MessageList::default();
    let text = "x".repeat(64);
    for nth in 0..200 {
        let now = START + Duration::from_millis(nth);
        assert_eq!(
            list.offer(now, &batch(1 + nth * 1_000, 1_000, &text), anybody),
            Offer::New(nth)
        );
    }

    assert_eq!((list.message_count(), list.take_dropped()), (130_000, 70_000));
    assert_eq!(list.lowest_held(0), 70_001);
    assert_eq!(
        list.offer(START, &gossip(70_000, "x"), anybody),
        Offer::Refused(Rejection::Dropped)
    );
}

#[test]
fn a_full_list_spares_the_newest_few_of_each_publisher() {
    let mut list = MessageList::default();
    let of_port =
        |port: u16, number| Gossip { origin: ([127, 0, 0, 1], port).into(), ..gossip(number, "x") };
    list.offer(START, &of_port(7000, 1), anybody);
    for number in 1..=20 {
        list.offer(START, &of_port(7001, number), anybody);
    }
    for nth in 0..80_000 {
        let now = START + Duration::from_micros(10 * nth);
        let flooding = of_port(6000 + (nth % 5) as u16, nth / 5 + 1);
        assert!(matches!(list.offer(now, &flooding, anybody), Offer::New(_)));
    }

    let numbers_of = |index| Vec::from_iter(list.held_of(index).map(|held| held.number()));
    assert_eq!(list.len(), MAX_MESSAGES);
    assert_eq!((numbers_of(0), numbers_of(1)), (vec![1], Vec::from_iter(13..=20)));
}

#[test]
fn spared_messages_leave_most_of_the_list_to_new_ones() {
    let mut list = MessageList::default();
    let payload = Bytes::from(vec![0; MAX_PAYLOAD]);
    for port in 0..100 {
        let origin = ([127, 0, 0, 1], 7000 + port).into();
        list.offer(START, &Gossip { origin, payload: payload.clone(), ..gossip(1, "") }, anybody);
    }
    for number in 1..=10_000 {
        list.offer(START, &gossip(number, &"x".repeat(1_000)), anybody);
    }
    assert_eq!(list.held_of(100).count(), 10_000);
}
