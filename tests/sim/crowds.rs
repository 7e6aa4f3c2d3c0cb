//! 2,500 members join within seconds and vanish. They must be removed within a minute, and the
//! other members must not be disturbed.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rumormill::internals::proto::base::address::{Addr, Incarnation};
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::machine::Conn;
use rumormill::internals::proto::machine::commands::{PeerCommand, ToHost};
use rumormill::internals::proto::machine::interface::{DialLimits, StateMachine};
use rumormill::internals::proto::machine::network::Network;
use rumormill::internals::proto::message::{
    Answer, Envelope, Message, Purpose, Response, Role, ToPeer, ToSeed, Welcome,
};

use super::large;
use super::node::{Change, Effect, Input, NodeId, seed_addr};
use super::world::{START, World};
use crate::support::depth::{from_env, quick_or_deep};

/// Members that vanish, at the quick size and in the deep suite. More would take long to simulate.
const QUICK_CROWD: u64 = 400;
const CROWD: u64 = 2_500;
/// Members that stay, and seeds.
const STAY: u32 = 8;
const SEEDS: u8 = 3;
/// The time within which the vanished members must be removed.
const GONE: Duration = Duration::from_secs(60);

/// A minimal peer: it registers and answers probes, and has no links.
struct StubPeer {
    me: Addr,
    seed: Addr,
    network: Network,
    incarnation: Incarnation,
}

impl StateMachine for StubPeer {
    type Command = PeerCommand;
    type Reply = ToHost;
    type Change = Change;

    fn handle(&mut self, now: Time, input: Input, effects: &mut Vec<Effect>) {
        const LINE: Conn = 2;
        match input {
            Input::Start => {
                self.incarnation = now.millis();
                let hello =
                    self.network.hello(Role::Peer, self.me, self.incarnation, Purpose::Membership);
                let within = Duration::from_secs(1);
                effects.push(Effect::Open {
                    conn: LINE,
                    to: self.seed,
                    hello,
                    limits: DialLimits::within(within),
                });
            }
            Input::Opened { conn, .. } => {
                let (request, incarnation) = (1, self.incarnation);
                let message = Message::ToSeed(ToSeed::Register { request, incarnation });
                effects.push(Effect::Send { conn, message: message.into() });
            }
            Input::Incoming { conn, .. } => {
                let welcome = Welcome {
                    role: Role::Peer,
                    from: self.me,
                    incarnation: self.incarnation,
                    leaving: false,
                    clock: 0,
                    identity: None,
                };
                effects.push(Effect::Answer {
                    conn,
                    answer: Response::Base(Answer::Welcome(welcome)),
                });
            }
            Input::Received {
                conn,
                message: Envelope::Base(Message::ToPeer(ToPeer::Granted { .. })),
            } => {
                effects.push(Effect::Close { conn });
            }
            _ => {}
        }
    }

    fn wake_at(&self) -> Option<Time> {
        None
    }
}

fn stub_addr(number: u64) -> Addr {
    let [.., high, low] = number.to_be_bytes();
    ([10, 9, high, low], 7000 + u16::from(low)).into()
}

/// Lets the crowd join, and returns its nodes once every node lists them as members.
fn join(world: &mut World, seeds: &[NodeId]) -> Vec<NodeId> {
    let network = Network::new("simulated", (0..SEEDS).map(seed_addr));
    let mut crowd = Vec::new();
    for number in 0..from_env("RUMORMILL_CROWD").unwrap_or(quick_or_deep(QUICK_CROWD, CROWD)) {
        let seed = seed_addr(u8::try_from(number % u64::from(SEEDS)).unwrap_or(0));
        let me = stub_addr(number);
        let ghost = StubPeer { me, seed, network: network.clone(), incarnation: 0 };
        crowd.push(world.add_script(me, Box::new(ghost)));
        if number % 20 == 0 {
            world.run_for(Duration::from_millis(10));
        }
    }
    let all = crowd.len() + STAY as usize;
    for _ in 0..50 {
        if seeds.iter().all(|seed| members(world, *seed) == all) {
            return crowd;
        }
        world.run_for(Duration::from_millis(100));
    }
    panic!("{} of {all} are members", members(world, seeds[0]));
}

fn members(world: &World, seed: NodeId) -> usize {
    world.nodes[seed].seed().map_or(0, |seed| seed.registry().size())
}

fn known(world: &World, peer: NodeId) -> usize {
    world.nodes[peer].peer().map_or(0, |peer| peer.members().size())
}

#[test]
fn a_crowd_that_fails_at_once_is_removed_within_a_minute_without_disruption() {
    // Either the processes have ended, so that connections are refused, or the hosts are gone, so
    // that nothing answers.
    for silent in [false, true] {
        let (mut world, began) = (World::new(7), Instant::now());
        let (seeds, peers) = large::join(&mut world, SEEDS, STAY);
        world.run_for(Duration::from_secs(5));
        let lives: Vec<_> = peers.iter().map(|id| world.nodes[*id].incarnation()).collect();
        let crowd = join(&mut world, &seeds);
        let joined = world.now;
        for id in &crowd {
            if silent { world.hang(*id) } else { world.crash(*id) }
        }
        let mut said = 0;
        let stay = STAY as usize;
        let all_gone = |world: &World| {
            seeds.iter().all(|seed| members(world, *seed) == stay)
                && peers.iter().all(|peer| known(world, *peer) == stay)
        };
        while !all_gone(&world) {
            said += 1;
            let payload = Bytes::from(format!("still here {said}"));
            let from = peers[said % peers.len()];
            world.command(from, PeerCommand::Publish { token: said as u64, payload });
            world.run_for(Duration::from_secs(1));
            for id in &peers {
                let held =
                    world.nodes[*id].peer().map_or(0, |peer| peer.rumors().list().message_count());
                assert_eq!(held, said, "silent: {silent}: each hears each within a second");
            }
            let took = world.now.since(joined);
            let left = members(&world, seeds[0]) - stay;
            assert!(took <= GONE, "silent: {silent}: {left} are left after {took:?}");
        }
        println!(
            "silent: {silent}: joined {:?} after the start, gone after {:?}; {:?} of real time",
            joined.since(START),
            world.now.since(joined),
            began.elapsed()
        );
        let after: Vec<_> = peers.iter().map(|id| world.nodes[*id].incarnation()).collect();
        assert_eq!(after, lives, "nobody had to refute anything");
        let addrs: BTreeSet<Addr> = peers.iter().map(|id| world.nodes[*id].addr).collect();
        for id in &peers {
            let neighbours = world.nodes[*id].peer().map(|peer| peer.neighbours());
            let neighbours = neighbours.unwrap_or_default();
            assert!(neighbours.len() >= 3, "silent: {silent}: {neighbours:?}");
            assert!(neighbours.iter().all(|peer| addrs.contains(peer)));
        }
    }
}
