//! Peers list the members that a quorum of seeds has, and ignore what a single seed reports.

use std::time::Duration;

use rand::RngExt;
use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::base::planted::Flaw;
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::machine::Conn;
use rumormill::internals::proto::machine::commands::{PeerCommand, ToHost};
use rumormill::internals::proto::machine::interface::StateMachine;
use rumormill::internals::proto::membership::registry::{Record, Status};
use rumormill::internals::proto::message::{
    Answer, Envelope, Message, Purpose, Response, Role, ToPeer, ToSeed, Welcome,
};
use rumormill::internals::proto::peer::PeerMachine;

use super::chaos::{fast_config, for_all, numbers, peer_addr, with_seeds};
use super::conditions::Traffic;
use super::heal::bits;
use super::node::{Change, Effect, Input, Kind, NodeId, seed_addr};
use super::settle::lists;
use super::world::LEAVE;
use super::world::World;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Twice the longest time between two refreshes.
const TWO_REFRESHES: Duration = secs(25);

fn network(number: u64, peers: u8, running: u8) -> (World, Vec<NodeId>, Vec<NodeId>) {
    // Links are plain in worlds with even numbers. On encrypted links, seeds that lost their
    // identities cannot check their old signatures, so that an operator would have to help.
    let (mut world, network, seeds) = with_seeds(2 * number, 3, Flaw::None);
    // In these runs seeds lose confirmed registrations on purpose, which the checker would report.
    world.checks = None;
    let ids = (0..peers).map(|place| {
        let config = fast_config(peer_addr(place), &network).gossip_count(0);
        let id = world.add(peer_addr(place), Kind::Peer(config));
        if place < running {
            world.start(id);
        }
        id
    });
    let ids = ids.collect();
    world.run_for(secs(5));
    (world, seeds, ids)
}

fn wrong_lists(world: &World) -> Vec<String> {
    let mut found = Vec::new();
    lists(world, &mut found);
    found.iter().map(ToString::to_string).collect()
}

/// The time from the return of the seeds until each peer's list is that of the quorum.
fn agrees_after(number: u64) -> Duration {
    let running = 4 + u8::try_from(number % 5).unwrap();
    let (mut world, seeds, peers) = network(number, running + 2, running);
    let lost = world.rng.random_range(2..=3);
    for _ in 0..world.rng.random_range(1..=2) {
        // The crashed seeds also lose their disks.
        seeds[..lost].iter().for_each(|seed| world.crash(*seed));
        for _ in 0..world.rng.random_range(1..=4) {
            let id = peers[world.rng.random_range(0..peers.len())];
            match world.rng.random_range(0..3) {
                0 if world.peers_up().len() > 2 => world.crash(id),
                1 if world.peers_up().len() > 2 && world.nodes[id].is_up() => {
                    world.command(id, LEAVE);
                }
                _ => world.start(id),
            }
            let pause = world.rng.random_range(0..4_000);
            world.run_for(Duration::from_millis(pause));
        }
        seeds.iter().for_each(|seed| world.start(*seed));
        let pause = world.rng.random_range(0..3_000);
        world.run_for(Duration::from_millis(pause));
    }
    let back = world.now;
    while !wrong_lists(&world).is_empty() || world.now.since(back) < secs(5) {
        assert!(
            world.now.since(back) < TWO_REFRESHES,
            "number {number}: after two refreshes {:#?}",
            wrong_lists(&world)
        );
        world.run_for(Duration::from_millis(500));
    }
    world.now.since(back)
}

#[test]
fn member_lists_converge_to_the_quorum_after_seeds_lose_data() {
    let mut took = for_all(numbers(40, 400), agrees_after);
    took.sort();
    println!(
        "{} runs: after {:?} (median), {:?} (slowest)",
        took.len(),
        took[took.len() / 2],
        took.last()
    );
}

/// A process at the address of a dead seed. It grants every request, and reports invented members
/// and the death of a living one.
struct Impostor {
    me: Addr,
    list: Vec<(Addr, Record)>,
    callers: Vec<Conn>,
    next: Option<Time>,
}

fn ghost(place: u8, status: Status, now: Time) -> (Addr, Record) {
    let incarnation = now.millis();
    (peer_addr(place), Record::plain(incarnation, status, incarnation, vec![0, 1]))
}

impl StateMachine for Impostor {
    type Command = PeerCommand;
    type Reply = ToHost;
    type Change = Change;

    fn handle(&mut self, now: Time, input: Input, effects: &mut Vec<Effect>) {
        match input {
            Input::Incoming { conn, hello, .. } => {
                let (from, incarnation) = (self.me, 0);
                let welcome = Welcome {
                    role: Role::Seed,
                    from,
                    incarnation,
                    leaving: false,
                    clock: 0,
                    identity: None,
                };
                effects.push(Effect::Answer {
                    conn,
                    answer: Response::Base(Answer::Welcome(welcome)),
                });
                if hello.purpose == Purpose::Membership {
                    self.callers.push(conn);
                }
            }
            Input::Received { conn, message } => {
                let records = self.list.iter().cloned().collect();
                match message {
                    Envelope::Base(Message::ToSeed(ToSeed::Register { request, .. })) => {
                        let message = Message::ToPeer(ToPeer::Granted { request, votes: 2 });
                        effects.push(Effect::Send { conn, message: message.into() });
                        let message =
                            Message::ToPeer(ToPeer::List { request, records, more: false });
                        effects.push(Effect::Send { conn, message: message.into() });
                    }
                    Envelope::Base(Message::ToSeed(
                        ToSeed::Refresh { request, .. } | ToSeed::Since { request, .. },
                    )) => {
                        let message =
                            Message::ToPeer(ToPeer::List { request, records, more: false });
                        effects.push(Effect::Send { conn, message: message.into() });
                    }
                    _ => {}
                }
            }
            Input::Closed { conn } => self.callers.retain(|caller| *caller != conn),
            _ => {}
        }
        if self.next.is_none_or(|next| next <= now) {
            self.next = Some(now + secs(1));
            for conn in &self.callers {
                let message = Message::ToPeer(ToPeer::Update(self.list.clone().into()));
                effects.push(Effect::Send { conn: *conn, message: message.into() });
            }
        }
    }

    fn wake_at(&self) -> Option<Time> {
        self.next
    }
}

#[test]
fn an_impostor_at_a_dead_seeds_address_cannot_add_or_remove_members() {
    for_all(numbers(6, 100), |number| {
        let (mut world, seeds, peers) = network(number, 6, 5);
        world.crash(seeds[2]);
        let life = world.nodes[peers[1]].incarnation().unwrap();
        let mut list: Vec<_> =
            (20..25).map(|place| ghost(place, Status::Alive, world.now)).collect();
        let (victim, record) = ghost(1, Status::Dead, world.now);
        list.push((victim, record.with(|facts| facts.incarnation = life)));
        let impostor = Impostor { me: seed_addr(2), list, callers: Vec::new(), next: None };
        world.add_script(seed_addr(2), Box::new(impostor));
        // A new peer registers with the impostor first, and the other peers request news from it.
        world.start(peers[5]);
        for _ in 0..60 {
            world.run_for(Duration::from_millis(500));
            for peer in world.peers_up() {
                let known = world.nodes[peer].peer().unwrap().members();
                let ghosts = (20..25).filter(|place| known.get(&peer_addr(*place)).is_some());
                assert_eq!(
                    ghosts.count(),
                    0,
                    "number {number}: ghosts at {}",
                    world.nodes[peer].addr
                );
                let newcomer = known.get(&victim).is_none();
                assert!(
                    newcomer || known.alive(&victim).is_some(),
                    "number {number}: {victim} is buried at {}",
                    world.nodes[peer].addr
                );
            }
        }
        assert_eq!(wrong_lists(&world), Vec::<String>::new(), "number {number}");
    });
}

#[test]
fn suspicion_ends_for_a_peer_that_died_while_all_seeds_lost_their_data() {
    let (mut world, seeds, peers) = network(1, 4, 4);
    seeds.iter().for_each(|seed| world.crash(*seed));
    world.crash(peers[3]);
    world.run_for(secs(4));
    let suspects = |world: &World| {
        let suspects = |id: &&NodeId| world.nodes[**id].peer().unwrap().suspects(&peer_addr(3));
        peers[..3].iter().filter(suspects).count()
    };
    assert!(suspects(&world) > 0, "nobody noticed");
    seeds.iter().for_each(|seed| world.start(*seed));
    world.run_for(TWO_REFRESHES);
    assert_eq!(suspects(&world), 0, "nobody votes on it, and nobody waits for it any more");
    assert_eq!(wrong_lists(&world), Vec::<String>::new());
}

/// Runs until the first millisecond in which all these peers meet a condition.
fn until(world: &mut World, peers: &[NodeId], condition: fn(&PeerMachine) -> bool) {
    let end = world.now + TWO_REFRESHES;
    while !peers.iter().all(|id| world.nodes[*id].peer().is_some_and(condition)) {
        assert!(world.now < end, "peers {peers:?} did not get there");
        world.run_for(Duration::from_millis(1));
    }
}

#[test]
fn a_starting_peer_waits_for_the_members_that_one_of_its_seeds_has_missed() {
    for_all(numbers(24, 500), |number| {
        let (mut world, seeds, peers) = network(number, 4, 0);
        let (&newcomer, members) = peers.split_last().unwrap();
        world.conditions.cuts =
            vec![Traffic::from_to(bits(&seeds[2..]), bits(&seeds[..2]) | bits(members))];
        members.iter().for_each(|id| world.start(*id));
        until(&mut world, members, PeerMachine::is_ready);
        world.conditions.cuts.clear();
        world.start(newcomer);
        until(&mut world, &[newcomer], PeerMachine::knows_members);
        assert_eq!(world.nodes[newcomer].peer().unwrap().members().size(), 4, "number {number}");
    });
}
