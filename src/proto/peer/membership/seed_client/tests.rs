use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::lists::LOST_AFTER;
use super::requests::request_timeout;
use super::*;
use crate::proto::machine::config::PeerConfig;
use crate::proto::machine::interface::Effect;
use crate::proto::message::{Role, Welcome};

fn seed(number: u16) -> Addr {
    ([127, 0, 0, 1], 5000 + number).into()
}

/// A peer with three seeds that has sent a message to the first.
struct Stage {
    cx: Context,
    client: SeedClient,
}

impl Stage {
    fn new() -> Self {
        let seeds = [seed(0), seed(1), seed(2)];
        let config = PeerConfig::new(([127, 0, 0, 1], 6000).into(), Network::new("t", seeds));
        let mut cx = Context::new(config, SmallRng::seed_from_u64(1));
        cx.set_now(Time::from_millis(60_000));
        let client = SeedClient::new(&cx.config.network);
        let mut stage = Self { cx, client };
        stage.ping(0);
        stage
    }

    fn ping(&mut self, number: u16) {
        self.client.connections_mut().send(&mut self.cx, seed(number), Message::Ping(0));
    }

    fn connect(&mut self, number: u16) {
        let (role, from) = (Role::Seed, seed(number));
        let welcome =
            Welcome { role, from, incarnation: 0, leaving: false, clock: 0, identity: None };
        let remote = Remote { conn: 2 + 2 * u64::from(number), addr: from };
        self.client.dial_ended(&mut self.cx, remote, Ok(welcome));
    }

    /// Polls the first seed. Returns the number of the request.
    fn poll(&mut self) -> u64 {
        let SeedClient { polling, requests, view, .. } = &mut self.client;
        polling.poll(&mut self.cx, requests, view, seed(0), 0);
        requests.last
    }

    fn grant(&mut self, number: u16) -> usize {
        Registration::ask(&mut self.cx, &mut self.client.requests, seed(number));
        self.client.granted(&mut self.cx, seed(number), self.client.requests.last);
        self.client.registration.accepted()
    }

    fn are_seeds_lost(&self, now: Time) -> bool {
        self.client.lists.are_seeds_lost(now, self.client.connections())
    }
}

#[test]
fn a_seed_that_sends_messages_gets_more_time_for_an_answer() {
    let extensions = |sends: bool| {
        let mut stage = Stage::new();
        stage.poll();
        (0..10).find(|_| {
            stage.cx.set_now(
                stage.cx.now() + request_timeout(&stage.cx, &stage.cx.config.network.seeds()[0]),
            );
            if sends {
                stage.client.connections_mut().mark_heard(stage.cx.now(), &seed(0));
            }
            stage.client.requests.wake(&stage.cx).is_some()
        })
    };
    assert_eq!(extensions(false), Some(0), "it hangs");
    assert_eq!(extensions(true), Some(3), "but not for ever");
}

#[test]
fn a_quorum_of_distinct_seeds_registers_a_peer() {
    let mut stage = Stage::new();
    stage.client.connections_mut().set_refusal(&seed(0), Some("known".to_owned()));
    assert_eq!((stage.grant(0), stage.grant(0), stage.cx.own.is_registered()), (1, 1, false));
    assert_eq!(stage.client.connections().refusal_of(&seed(0)), None);
    stage.client.requests = Requests::default();
    for _ in 0..3 {
        stage.client.register(&mut stage.cx);
    }
    let asked = [0, 1, 2].map(|number| stage.client.requests.sent_to(seed(number)).len());
    assert_eq!(asked, [0, 1, 1], "only the missing seeds are asked, and each once");
    assert_eq!((stage.grant(1), stage.cx.own.is_registered()), (2, true));
    assert_eq!(stage.grant(2), 2, "it is registered");
    stage.client.register_anew(&mut stage.cx);
    assert_eq!((stage.cx.own.is_registered(), stage.client.registration.accepted()), (false, 0));
}

#[test]
fn seeds_are_lost_if_they_never_accepted_this_peer_or_are_away_for_long() {
    let mut stage = Stage::new();
    let now = stage.cx.now();
    assert!(stage.are_seeds_lost(now));
    stage.grant(0);
    stage.grant(1);
    stage.connect(0);
    stage.cx.set_now(now + LOST_AFTER / 2);
    stage.connect(0);
    assert!(
        !stage.are_seeds_lost(now + (LOST_AFTER - Duration::from_secs(1))),
        "they may come back"
    );
    assert!(stage.are_seeds_lost(now + LOST_AFTER));
    stage.connect(1);
    assert!(!stage.are_seeds_lost(now + LOST_AFTER * 2), "they have");
}

#[test]
fn messages_wait_for_the_connection_and_a_list_for_its_last_frame() {
    let mut stage = Stage::new();
    stage.ping(0);
    assert!(matches!(stage.cx.turn().effects[..], [Effect::Open { .. }]), "one call is enough");
    stage.connect(0);
    let id = stage.poll();
    assert_eq!(stage.cx.turn().effects.len(), 4, "two messages that waited, and the request");
    let mut frame = |from, more| {
        stage.client.list_received(&mut stage.cx, from, id, Vec::new().into(), more).unwrap();
        stage.client.requests.get(&seed(0), id).map(|open| open.frames.len())
    };
    assert_eq!(frame(seed(0), true), Some(1));
    assert_eq!(frame(seed(1), false), Some(1), "it is not the one that was asked");
    assert_eq!(frame(seed(0), false), None, "the list is complete");
}

#[test]
fn the_messages_that_wait_for_a_connection_are_bounded() {
    let mut stage = Stage::new();
    (0..20_000).for_each(|_| stage.ping(0));
    stage.connect(0);
    assert_eq!(stage.cx.turn().effects.len(), 1 + 16_384, "the dial, and the first messages");
}
