//! A large network of peers that join one after another without faults.

use std::time::Duration;

use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::machine::commands::PeerCommand;
use rumormill::internals::proto::machine::config::{PeerConfig, SeedConfig};
use rumormill::internals::proto::machine::network::Network;
#[cfg(test)]
use rumormill::internals::proto::peer::SharedMembers;

use super::conditions::{Conditions, Delay};
use super::node::{Kind, NodeId, seed_addr};
use super::overlay;
use super::watch::Spread;
use super::world::World;
#[cfg(test)]
use crate::support::depth::quick_or_deep;

/// The time between the starts of two peers.
const STAGGER: Duration = Duration::from_millis(5);
/// Peers that join one by one. Any further ones join in waves.
const ONE_BY_ONE: u32 = 4_000;
const WAVES: u32 = 100;
/// The time between two waves.
const BETWEEN_WAVES: Duration = Duration::from_millis(200);
/// The fixed latency of links and disks while waves join. All peers of a wave then learn the same
/// members at the same time and share the work on the list.
const EVEN: Delay = Delay::exactly(Duration::from_millis(1));

pub fn peer_addr(place: u32) -> Addr {
    let [_, high, middle, low] = place.to_be_bytes();
    ([10, 1 + high, middle, low], 6000).into()
}

/// Adds a default peer, which does not run yet.
pub fn add_peer(world: &mut World, network: &Network, place: u32) -> NodeId {
    let config = PeerConfig::new(peer_addr(place), network.clone());
    world.add(config.me, Kind::Peer(config.gossip_count(0)))
}

fn start_peer(world: &mut World, network: &Network, place: u32) -> NodeId {
    let id = add_peer(world, network, place);
    world.start(id);
    id
}

/// Adds seeds and default peers, and starts the seeds first.
pub fn join(world: &mut World, seeds: u8, peers: u32) -> (Vec<NodeId>, Vec<NodeId>) {
    let (wave, pause) = if peers > ONE_BY_ONE {
        world.conditions = Conditions { latency: EVEN, disk: EVEN, ..world.conditions.clone() };
        (peers.div_ceil(WAVES), BETWEEN_WAVES)
    } else {
        (1, STAGGER)
    };
    let network = Network::new("simulated", (0..seeds).map(seed_addr));
    let seeds = (0..seeds).map(|place| {
        let config = SeedConfig::new(seed_addr(place), network.clone());
        let id = world.add(config.me, Kind::Seed(config));
        world.start(id);
        id
    });
    let seeds = seeds.collect();
    world.run_for(Duration::from_secs(1));
    let peers = (0..peers).map(|place| {
        let id = start_peer(world, &network, place);
        if (place + 1).is_multiple_of(wave) {
            world.run_for(pause);
        }
        id
    });
    (seeds, peers.collect())
}

/// A partition with every other node on one side. Of three seeds two are on that side.
pub const EVERY_OTHER: u64 = u64::MAX / 3;

/// Publishes a message at the peer that belongs to `number` and waits until it should have reached
/// every peer. Returns that peer's index and the spread of the message.
pub fn spread(world: &mut World, peers: &[NodeId], number: usize) -> Option<(usize, Spread)> {
    let place = number * 37 % peers.len();
    let (payload, published) = (format!("message {number}").into(), world.now);
    world.command(peers[place], PeerCommand::Publish { token: number as u64, payload });
    world.run_for(Duration::from_secs(2));
    let mut messages = world.watch.as_ref()?.messages.values();
    Some((place, messages.find(|spread| spread.published == published)?.clone()))
}

/// How far messages travelled.
pub struct Reach {
    /// Mean number of hops to the last peer.
    pub hops: f64,
    /// How many messages reached every peer.
    pub everywhere: usize,
    /// The diameter of the overlay in hops, or a lower bound of it.
    pub diameter: usize,
}

/// Publishes messages one after another over links of equal latency.
pub fn reach(world: &mut World, peers: &[NodeId], messages: usize) -> Reach {
    const HOP: Duration = Duration::from_millis(10);
    world.conditions = Conditions { latency: Delay::exactly(HOP), ..Conditions::default() };
    world.watch.get_or_insert_default().messages.clear();
    let spreads: Vec<_> = (0..messages).filter_map(|number| spread(world, peers, number)).collect();
    let everywhere = spreads.iter().filter(|(_, spread)| spread.took.len() == peers.len()).count();
    let last = spreads.iter().filter_map(|(_, spread)| spread.took.last()).max();
    let hops = last.map_or(0.0, |last| last.as_secs_f64() / HOP.as_secs_f64());
    let graph = overlay::graph(&world.neighbours_of(peers));
    let diameter = overlay::diameter(&graph, spreads.iter().map(|(place, _)| *place));
    Reach { hops, everywhere, diameter }
}

#[test]
fn hop_counts_are_within_150_percent_of_the_overlay_diameter() {
    let ratios = (0..quick_or_deep(3, 7)).map(|number| {
        let mut world = World::new(number);
        let (_, peers) = join(&mut world, 3, quick_or_deep(120, 400));
        world.run_for(Duration::from_secs(5));
        let Reach { hops, everywhere, diameter } = reach(&mut world, &peers, 10);
        assert!(everywhere == 10 && hops >= 2.0, "{number}: {everywhere} in {hops} hops");
        hops / diameter as f64
    });
    let mut ratios: Vec<f64> = ratios.collect();
    ratios.sort_by(f64::total_cmp);
    assert!(ratios[ratios.len() / 2] <= 1.5, "{ratios:?}");
}

#[test]
fn peers_that_start_at_once_become_ready_and_few_ask_the_oldest_members() {
    let mut world = World::new(0);
    world.watch = Some(Box::default());
    join(&mut world, 3, 0);
    let network = Network::new("simulated", (0..3).map(seed_addr));
    let peers: Vec<NodeId> =
        (0..200).map(|place| start_peer(&mut world, &network, place)).collect();
    world.run_for(Duration::from_secs(5));
    assert!(peers.iter().all(|id| world.nodes[*id].peer().unwrap().is_ready()));
    let questions = world.watch.unwrap().questions;
    println!("{questions} questions");
    assert!(questions <= 4 * peers.len(), "{questions} questions");
}

/// The oldest peer is the root of the tree, so nearly all messages pass it. The next ones are hubs
/// too. Announcements alone would take about 100 ms for each link that a message has to cross.
#[test]
fn messages_get_around_a_hung_hub_from_the_first_one_on() {
    for number in 0..quick_or_deep(6, 30) {
        let hung = number as usize % 3;
        let gap = Duration::from_millis(if number % 2 == 0 { 10 } else { 500 });
        let mut world = World::new(number);
        world.watch = Some(Box::default());

        // Each detour waits for some round trips, so the peers have to measure this latency.
        world.conditions.latency = Delay::exactly(Duration::from_micros(500));
        let (_, peers) = join(&mut world, 3, 30);
        world.run_for(Duration::from_secs(10));

        world.hang(peers[hung]);
        for message in 0..20 {
            let peer = peers[3 + (number as usize + 7 * message) % (peers.len() - 3)];
            let payload = message.to_string().into();
            world.command(peer, PeerCommand::Publish { token: 1, payload });
            world.run_for(gap);
        }
        world.run_for(Duration::from_secs(1));

        let messages = world.watch.iter().flat_map(|watch| watch.messages.values());
        let took: Vec<Duration> = messages
            .map(|spread| spread.took.get(peers.len() - 2).copied().unwrap_or(Duration::MAX))
            .collect();
        let is_quick = took.iter().all(|took| *took < Duration::from_millis(30));
        assert!(took.len() == 20 && is_quick, "{number}: {took:?}");
    }
}

#[test]
fn a_partition_makes_a_peer_suspect_only_some_of_the_other_side() {
    let mut world = World::new(1);
    world.watch = Some(Box::default());
    let (_, peers) = join(&mut world, 3, quick_or_deep(120, 800));
    world.run_for(Duration::from_secs(5));
    world.cut(EVERY_OTHER);
    world.run_for(Duration::from_secs(30));
    let suspected = world.logged("suspected") as usize;
    // The maximum number of suspicions: each peer in one half could suspect each peer in the other
    // half.
    let all = peers.len() / 2 * (peers.len() / 2);
    assert!(suspected > peers.len() / 2 && suspected < all / 2, "{suspected} of {all}");
}

#[test]
fn shared_member_lists_do_not_change_behaviour() {
    let run = |number: u64, shared: Option<SharedMembers>| {
        let mut world = World::new(number);
        world.trace.hashed();
        (world.shared, world.keyed) = (shared, number % 2 == 1);
        let (_, peers) = join(&mut world, 3, 120);
        world.conditions.loss = 0.02;
        world.run_for(Duration::from_secs(5));
        peers.iter().step_by(6).for_each(|id| world.crash(*id));
        world.run_for(Duration::from_secs(10));
        peers.iter().step_by(12).for_each(|id| world.start(*id));
        world.run_for(Duration::from_secs(10));
        world.trace.hash()
    };
    for number in 0..quick_or_deep(2, 4) {
        assert_eq!(run(number, Some(SharedMembers::default())), run(number, None), "{number}");
    }
}
