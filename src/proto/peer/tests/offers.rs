//! Offers, input by input. The tests act as the neighbours.

use proptest::prelude::*;

use super::*;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::message::StoreSync;
use crate::proto::message::id::tag;
use crate::proto::message::signal::{self, Exchange, Offer, Signal};

const LARGE: usize = 100_000;

impl Stage {
    /// Takes the messages that were sent since the last call.
    fn take_sent(&mut self) -> Vec<(Conn, Envelope)> {
        let sent = self.effects.drain(..).flat_map(|effect| match effect {
            Effect::Send { conn, message } => vec![(conn, message)],
            Effect::SendMany { conns, message } => {
                conns.into_iter().map(|conn| (conn, message.clone())).collect()
            }
            _ => Vec::new(),
        });
        sent.collect()
    }

    fn take_signals(&mut self) -> Vec<(Conn, Signal)> {
        let signal = |(conn, message)| match message {
            Envelope::Flow(signal) => Some((conn, signal)),
            _ => None,
        };
        self.take_sent().into_iter().filter_map(signal).collect()
    }

    /// Offers message 1 of another peer, and returns whether it is requested.
    fn offer(&mut self, conn: Conn) -> bool {
        self.offer_number(conn, 1)
    }

    fn offer_number(&mut self, conn: Conn, number: u64) -> bool {
        let (tag, bytes) = (tag(&addr(9), 7), LARGE as u64);
        let offer = Offer { tag, held_from: 0, dropped_from: 0, bytes, runs: vec![(number, 1)] };
        self.hear(conn, Signal::Offer(offer));
        let answer = self.take_signals().into_iter().find_map(|(to, signal)| match signal {
            Signal::Answer(signal::Answer { wanted, .. }) if to == conn => Some(!wanted.is_empty()),
            _ => None,
        });
        answer.expect("an offer is answered")
    }
}

#[test]
fn a_large_message_is_offered_to_one_neighbour_at_a_time() {
    let mut stage = Stage::new(4, 0);
    let (one, other) = (stage.link(2), stage.link(3));
    stage.effects.clear();
    stage.give(Input::Command(PeerCommand::Publish { token: 1, payload: vec![0; LARGE].into() }));
    let (pushes, offers): (Vec<_>, Vec<_>) =
        (stage.take_sent().into_iter()).partition(|(_, message)| {
            matches!(message, Envelope::Base(Message::Broadcast(Broadcast::Gossip(_))))
        });
    assert_eq!(pushes, []);
    assert!(matches!(offers[..], [(conn, _)] if conn == one), "{offers:?}");
    // The first one does not answer.
    stage.pass(Duration::from_millis(60));
    assert!(matches!(stage.take_signals()[..], [(conn, Signal::Offer(_))] if conn == other));
}

#[test]
fn a_message_is_requested_again_only_when_its_link_has_fallen_silent() {
    let mut stage = Stage::new(4, 0);
    let (one, other) = (stage.link(1), stage.link(2));
    let is_want = |message: &Envelope| {
        matches!(message, Envelope::Base(Message::Broadcast(Broadcast::Want(_))))
    };
    assert!(stage.offer(one) && !stage.offer(other));
    for _ in 0..40 {
        stage.pass(Duration::from_millis(500));
        stage.hear(other, Message::Ping(0));
        stage.give(Input::Arriving { conn: one, bytes: 1 });
    }
    assert_eq!(stage.sent_any(is_want), 0);
    assert!(!stage.peer.suspects(&addr(1)), "its frame has been arriving for 20 s");
    stage.pass(Duration::from_secs(12));
    let sent = stage.take_sent();
    let wants: Vec<_> = sent.iter().filter(|(_, message)| is_want(message)).collect();
    assert!(matches!(wants[..], [(conn, _)] if *conn == other), "{wants:?}");
}

#[test]
fn an_offer_is_taken_although_a_neighbour_that_sends_other_messages_was_asked_before() {
    let mut stage = Stage::new(4, 0);
    let (one, other) = (stage.link(1), stage.link(2));
    stage.hear(one, Message::Broadcast(Broadcast::Have(vec![(tag(&addr(9), 7), vec![(2, 1)])])));
    stage.pass(Duration::from_millis(160));
    assert!(stage.offer(one));
    stage.give(Input::Arriving { conn: one, bytes: 1 });
    stage.hear(one, Signal::Mark { serial: 1, served: 1 });
    assert!(stage.offer_number(other, 2));
}

#[test]
fn messages_that_a_new_neighbour_has_dropped_are_not_missed_while_another_one_offers_them() {
    let mut stage = Stage::new(4, 0);
    let (old, new) = (stage.link(1), stage.link(2));
    let groups = vec![(1, Duration::ZERO)];
    stage.hear(
        new,
        Signal::Evicted(signal::Evicted { origin: addr(9), life: 7, held_from: 100, groups }),
    );
    assert!(stage.offer(old));
    let mut missed_after = |seconds| {
        for _ in 0..seconds {
            stage.pass(Duration::from_secs(1));
            [old, new].into_iter().for_each(|conn| stage.hear(conn, Message::Ping(0)));
        }
        stage.peer.rumors().missed()
    };
    assert_eq!([missed_after(8), missed_after(8)], [0, 99]);
}

#[test]
fn only_the_first_gap_of_a_peer_that_is_left_behind_slows_its_senders() {
    let mut stage = Stage::new(4, 0);
    stage.skip_data();
    let conn = stage.link(1);
    stage.hear(conn, StoreSync::Context { context: VersionVector::new(), answer: false });
    let sets_pace = |Stage { peer, .. }: &Stage| {
        let undelivered = peer.order.undelivered(&peer.cx, &peer.gossip, &peer.flow);
        undelivered.values().map(|waiting| waiting.makes_progress).collect::<Vec<_>>()
    };
    let Gossip { origin, life, .. } = stage.gossip(1);
    let receive = |stage: &mut Stage, number| {
        let gossip = Gossip { life, ..stage.gossip(number) };
        stage.hear(conn, Message::Broadcast(Broadcast::Gossip(gossip)));
    };

    let evicted = signal::Evicted { origin, life, held_from: 200, groups: Vec::new() };
    stage.hear(conn, Signal::Evicted(evicted));
    for number in [1, 100, 101] {
        receive(&mut stage, number);
    }
    assert_eq!(sets_pace(&stage), [true]);

    // The wait for the first gap ends, and message 101 follows complete.
    stage.pass(stage.peer.cx.config.delivery_wait / 2);
    receive(&mut stage, 200);
    stage.pass(stage.peer.cx.config.delivery_wait / 2 + Duration::from_millis(200));
    assert_eq!(sets_pace(&stage), [false]);
}

/// Offers some writes, and returns the answer.
fn answer(stage: &mut Stage, conn: Conn) -> Option<Exchange> {
    let context = VersionVector::from_iter([("127.0.0.1:9@1".into(), 5)]);
    stage.hear(conn, Exchange::Offer(context));
    stage.take_sent().into_iter().find_map(|(_, message)| match message {
        Envelope::Exchange(step) => Some(step),
        _ => None,
    })
}

#[test]
fn a_replica_fetches_beside_a_slow_source_only_if_its_own_link_has_no_queue() {
    for (answer_millis, is_accepted) in [(1, true), (300, false)] {
        let mut stage = Stage::new(4, 0);
        let (slow, other) = (stage.link(1), stage.link(2));
        assert!(matches!(answer(&mut stage, slow), Some(Exchange::Accept(_))));
        stage.pass(Duration::from_millis(500));
        assert!(matches!(answer(&mut stage, other), Some(Exchange::Decline(_))));
        let ping = stage.now.micros();
        stage.pass(Duration::from_millis(answer_millis));
        stage.hear(other, Message::Pong(ping));
        let second = answer(&mut stage, other);
        assert_eq!(matches!(second, Some(Exchange::Accept(_))), is_accepted, "{answer_millis} ms");
    }
}

impl Stage {
    /// Lets time pass, in which a frame of the neighbour at `conn` arrives at this rate.
    fn trickle(&mut self, conn: Conn, time: Duration, kbit: usize) {
        for step in 1..=time.as_millis() as usize / 100 {
            self.pass(Duration::from_millis(100));
            self.give(Input::Arriving { conn, bytes: step * kbit * 25 / 2 });
        }
    }

    /// Answers the last ping over a link after this delay. Does nothing if there is none.
    fn answer_ping(&mut self, conn: Conn, delay: Duration) {
        let ping = self.take_sent().into_iter().rev().find_map(|(to, message)| match message {
            Envelope::Base(Message::Ping(number)) if to == conn => Some(number),
            _ => None,
        });
        if let Some(number) = ping {
            self.pass(delay);
            self.hear(conn, Message::Pong(number));
        }
    }

    /// Offers a snapshot in reply to the replica's context, and returns whether it is requested.
    fn offer_snapshot(&mut self, conn: Conn) -> bool {
        self.peer.replica.begin_sync(&mut self.peer.cx.turn(), conn);
        self.effects.clear();
        self.hear(conn, StoreSync::SnapshotOffer);
        self.sent(|message| matches!(message, Message::StoreSync(StoreSync::SnapshotAsk { .. })))
            > 0
    }
}

/// Delays of a rival's answer to a ping, each with whether it shows that this peer has no queue.
const PING_ANSWERS: [(Duration, bool); 2] =
    [(Duration::from_millis(1), true), (Duration::from_millis(90), false)];

#[test]
fn a_slow_snapshot_gives_way_only_if_the_own_link_has_no_queue() {
    for (delay, gives_way) in PING_ANSWERS {
        let mut stage = Stage::new(4, 0);
        let slow = stage.link(1);
        let rival = stage.link(2);
        stage.answer_ping(rival, Duration::ZERO);

        assert!(stage.offer_snapshot(slow));
        stage.trickle(slow, Duration::from_millis(1_500), 100);
        assert!(!stage.offer_snapshot(rival));
        stage.answer_ping(rival, delay);
        assert_eq!(stage.offer_snapshot(rival), gives_way, "{delay:?}");
    }
}

#[test]
fn an_unmeasured_neighbour_outruns_writes_at_4_mbit_but_no_snapshot_at_800_kbit() {
    let mut stage = Stage::new(4, 0);
    let source = stage.link(1);
    let rival = stage.link(2);
    assert!(matches!(answer(&mut stage, source), Some(Exchange::Accept(_))));
    stage.trickle(source, Duration::from_millis(400), 4_000);
    answer(&mut stage, rival);
    stage.hear(rival, Message::Pong(stage.now.micros()));
    assert!(matches!(answer(&mut stage, rival), Some(Exchange::Accept(_))));

    assert!(stage.offer_snapshot(source));
    stage.trickle(source, Duration::from_secs(8), 800);
    stage.offer_snapshot(rival);
    stage.answer_ping(rival, Duration::ZERO);
    assert!(!stage.offer_snapshot(rival));
}

#[test]
fn each_restart_of_a_snapshot_doubles_the_time_of_its_sender() {
    let mut stage = Stage::new(4, 0);
    let mut source = stage.link(1);
    let mut rival = stage.link(2);
    assert!(stage.offer_snapshot(source));

    let mut restarts = 0;
    for _ in 0..10 {
        stage.trickle(source, Duration::from_millis(1_500), 100);
        stage.hear(rival, Message::Ping(0));
        stage.offer_snapshot(rival);
        stage.answer_ping(rival, Duration::ZERO);
        if stage.offer_snapshot(rival) {
            std::mem::swap(&mut source, &mut rival);
            restarts += 1;
        }
    }
    assert!((2..=4).contains(&restarts), "{restarts} restarts");
}

#[test]
fn a_message_that_arrives_slowly_is_requested_again_only_if_the_own_link_has_no_queue() {
    for (delay, is_requested) in PING_ANSWERS {
        let mut stage = Stage::new(4, 0);
        let slow = stage.link(1);
        let rival = stage.link(2);
        stage.answer_ping(rival, Duration::ZERO);
        assert!(stage.offer(slow) && !stage.offer(rival));

        let mut wants = 0;
        for _ in 0..600 {
            stage.pass(Duration::from_millis(10));
            stage.give(Input::Arriving { conn: slow, bytes: 1 });
            wants +=
                stage.sent(|message| matches!(message, Message::Broadcast(Broadcast::Want(_))));
            stage.answer_ping(rival, delay);
        }
        assert_eq!(wants > 0, is_requested, "{delay:?}");
    }
}

#[test]
fn long_fetches_defer_a_further_one_only_if_the_own_link_has_a_queue() {
    for (delay, is_accepted) in PING_ANSWERS {
        let mut stage = Stage::new(4, 0);
        let [one, other, rival] = [1, 2, 3].map(|number| stage.link(number));
        stage.answer_ping(rival, Duration::ZERO);
        assert!(stage.offer_number(one, 1) && stage.offer_number(other, 2));

        stage.pass(Duration::from_millis(700));
        let ping = stage.now.micros();
        assert!(!stage.offer_number(rival, 3));
        stage.pass(delay);
        stage.hear(rival, Message::Pong(ping));
        assert_eq!(stage.offer_number(rival, 3), is_accepted, "{delay:?}");
    }
}

#[test]
fn a_replica_accepts_the_writes_of_one_neighbour_at_a_time() {
    let mut stage = Stage::new(4, 0);
    let (one, other) = (stage.link(1), stage.link(2));
    let (accept, decline) =
        (Exchange::Accept(VersionVector::new()), Exchange::Decline(VersionVector::new()));
    assert_eq!(answer(&mut stage, one), Some(accept.clone()));
    assert_eq!(answer(&mut stage, other), Some(decline));
    stage.hear(one, Exchange::End);
    assert_eq!(answer(&mut stage, other), Some(accept.clone()));
    stage.pass(Duration::from_millis(1_100));
    assert_eq!(answer(&mut stage, one), Some(accept), "the source is silent");
}

#[test]
fn a_replica_that_keeps_nothing_of_a_stream_does_not_get_all_of_it_again() {
    const WRITES: usize = 20;
    let mut stage = Stage::new(4, 0);
    stage.skip_data();
    let conn = stage.link(1);
    let empty = || StoreSync::Context { context: VersionVector::new(), answer: true };
    stage.hear(conn, empty());
    for token in 0..WRITES as u64 {
        let request =
            Request::put(token.to_string(), Value::new(&"x".repeat(LARGE).into()).unwrap());
        stage.give(Input::Command(PeerCommand::store(token, request, None)));
    }
    stage.give(Input::Persisted { batch: u64::MAX });
    stage.hear(conn, Signal::Stream(true));
    let (mut accepted, mut received) = (0, 0);
    for _ in 0..50 {
        stage.hear(conn, empty());
        stage.pass(Duration::from_millis(100));
        for (_, message) in stage.take_sent() {
            match message {
                Envelope::Exchange(Exchange::Offer(_)) => {
                    accepted += 1;
                    stage.hear(conn, Exchange::Accept(VersionVector::new()));
                }
                Envelope::Flow(Signal::Mark { serial, .. }) => {
                    stage.hear(conn, Signal::Receipt(serial, Default::default()));
                }
                Envelope::Base(Message::StoreSync(StoreSync::Write(_))) => received += 1,
                Envelope::Base(Message::StoreSync(StoreSync::Writes(all))) => received += all.len(),
                _ => {}
            }
        }
    }
    // A frame has up to three of these writes.
    let expected = WRITES..=WRITES + 3 * accepted;
    assert!(accepted >= 3 && expected.contains(&received), "{received} in {accepted} offers");
}

#[test]
fn a_snapshot_whose_receiver_requests_no_further_part_stops_after_one_window() {
    let mut stage = Stage::new(4, 0);
    stage.skip_data();
    let conn = stage.link(1);
    stage.hear(conn, StoreSync::Context { context: VersionVector::new(), answer: true });
    stage.answer_ping(conn, Duration::from_millis(50));
    for token in 0..200 {
        let value = Value::new(&"x".repeat(LARGE).into()).unwrap();
        let request = Request::put(token.to_string(), value);
        stage.give(Input::Command(PeerCommand::store(token, request, None)));
    }
    stage.give(Input::Persisted { batch: u64::MAX });

    // The link works, so each mark gets its receipt.
    stage.hear(conn, StoreSync::SnapshotAsk { round: 1, seen: Some(VersionVector::new()) });
    let mut parts = 0;
    for _ in 0..100 {
        stage.pass(Duration::from_millis(50));
        for (_, message) in stage.take_sent() {
            match message {
                Envelope::Flow(Signal::Mark { serial, .. }) => {
                    stage.hear(conn, Signal::Receipt(serial, Default::default()));
                }
                Envelope::Base(Message::StoreSync(StoreSync::SnapshotPart { .. })) => parts += 1,
                _ => {}
            }
        }
    }
    assert!((2..=16).contains(&parts), "{parts} of 100 parts");
}

impl Stage {
    /// A peer that has just begun to stop, with a message for a silent neighbour at this round
    /// trip.
    fn stopping(round_trip: Duration) -> Self {
        let mut stage = Stage::new(4, 0);
        stage.link(1);
        stage.peer.cx.limits.set_round_trip(stage.now, addr(1), round_trip);
        stage.give(Input::Command(PeerCommand::Publish { token: 1, payload: "hi".into() }));
        stage.pass(Duration::from_millis(1));
        stage.give(Input::Command(LEAVE));
        stage
    }

    /// Lets time pass for a process that is not scheduled.
    fn hold_up(&mut self, time: Duration) {
        self.now = self.now + time;
        self.give(Input::Tick);
    }

    /// Whether the peer has warned of its message. It may do so only once.
    fn has_given_up(&self) -> bool {
        let warnings =
            self.events(|event| matches!(event, Event::Note { what: "gossip may be lost", .. }));
        assert!(warnings <= 1, "{warnings} warnings");
        warnings == 1
    }
}

#[test]
fn a_pause_of_a_stopping_peer_counts_for_at_most_100_ms_of_its_wait() {
    // The round trip, the pause at the beginning of the stop, and the length of the hand-over, in
    // milliseconds.
    let table = [
        (0, 0, 1_200),
        (0, 75, 1_200),
        (0, 200, 200 + 1_100),
        (0, 2_000, 2_000 + 1_100),
        (1_500, 0, 1_200 + 8 * 1_500),
        (1_500, 5_000, 5_000 + 1_100 + 8 * 1_500),
    ];
    for (round_trip, pause, length) in table {
        let mut stage = Stage::stopping(Duration::from_millis(round_trip));
        stage.hold_up(Duration::from_millis(pause));
        stage.pass(Duration::from_millis(length - pause - 1));
        assert!(!stage.has_given_up(), "round trip {round_trip}, pause {pause}");
        stage.pass(Duration::from_millis(50));
        assert!(stage.has_given_up(), "round trip {round_trip}, pause {pause}");
    }
}

#[test]
fn repeated_pauses_of_a_stopping_peer_do_not_renew_its_wait() {
    // The time for which the peer runs after each pause, in milliseconds, and the number of pauses
    // until it gives up.
    for (running, pauses) in [(900, 2), (200, 4), (0, 12)] {
        let mut stage = Stage::stopping(Duration::ZERO);
        for _ in 0..pauses {
            assert!(!stage.has_given_up(), "the answer may still arrive");
            stage.hold_up(Duration::from_millis(400));
            stage.pass(Duration::from_millis(running));
        }
        assert!(stage.has_given_up(), "it runs for {running} ms at a time");
        stage.hold_up(Duration::from_millis(400));
        stage.pass(Duration::from_secs(10));
        assert!(stage.has_given_up());
    }
}

#[test]
fn the_drain_timeout_ends_the_stop_of_a_far_peer_that_is_paused_again_and_again() {
    // Its wait has 132 steps, which would take two minutes with these pauses.
    let mut stage = Stage::stopping(Duration::from_millis(1_500));
    let drained = stage.now + stage.peer.cx.config.drain_timeout;
    while stage.now < drained {
        assert!(!stage.has_given_up(), "the answer may still arrive");
        stage.hold_up(Duration::from_millis(900));
    }
    assert!(stage.has_given_up());
    let names_the_option = |event: &Event| {
        matches!(event, Event::Note { what: "gossip may be lost", .. })
            && event.to_string().contains("--drain-timeout")
    };
    assert_eq!(stage.events(names_the_option), 1);
}

#[test]
fn a_message_that_was_handed_over_is_not_sent_again_for_a_late_answer() {
    let mut stage = Stage::new(4, 0);
    let conn = stage.link(1);
    stage.give(Input::Command(PeerCommand::Publish { token: 1, payload: vec![0; LARGE].into() }));
    stage.give(Input::Command(LEAVE));
    let tag = tag(&stage.peer.cx.me(), stage.peer.incarnation());
    let (wanted, intake) = (vec![(1, 1)], signal::Intake::default());
    let answer = signal::Answer { tag, serial: 1, intake, wanted, declined: Vec::new() };
    stage.hear(conn, Signal::Answer(answer));
    assert_eq!(stage.sent(|it| matches!(it, Message::Broadcast(Broadcast::Gossip(_)))), 1);
}

/// A signal of this kind, whose fields are these numbers. Missing ones are 0.
fn signal_of(kind: u8, mut words: impl Iterator<Item = u64>) -> Signal {
    let mut word = || words.next().unwrap_or(0);
    let (tag, one, other, third) = (word().to_be_bytes(), word(), word(), word());
    let intake = signal::Intake { rate: other, is_backlogged: third % 2 == 1 };
    let [runs, declined] = [(); 2].map(|()| (0..word() % 3).map(|_| (word(), word())).collect());
    match kind {
        0 => Signal::Mark { serial: one, served: other },
        1 => Signal::Receipt(one, intake),
        2 => Signal::Stream(one % 2 == 1),
        3 | 4 => {
            Signal::Offer(Offer { tag, held_from: one, dropped_from: other, bytes: third, runs })
        }
        _ => Signal::Answer(signal::Answer { tag, serial: one, intake, wanted: runs, declined }),
    }
}

proptest! {
    #[test]
    #[ignore = "deep suite"]
    fn no_sequence_of_signals_makes_a_peer_panic(
        signals in proptest::collection::vec(
            (0..7_u8, proptest::collection::vec((0..9_usize, 0..4_u64), 0..12), 0..2_000_u64),
            0..40,
        ),
    ) {
        let mut stage = Stage::new(4, 0);
        let (conn, _) = (stage.link(1), stage.link(2));
        let gossip = Gossip { payload: vec![0; LARGE].into(), ..stage.gossip(2) };
        let known = u64::from_be_bytes(tag(&gossip.origin, gossip.life));
        stage.hear(conn, Broadcast::Gossip(gossip));
        for (kind, words, pause) in signals {
            let word = |(choice, small): (usize, u64)| {
                [known, known, u64::MAX - small, 1 << 40].get(choice).copied().unwrap_or(small)
            };
            stage.hear(conn, signal_of(kind, words.into_iter().map(word)));
            stage.pass(Duration::from_millis(pause));
        }
    }
}
