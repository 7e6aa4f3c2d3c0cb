//! Checks of a network that had time to heal: invariants 3, 4, 5, 7 and 11 (docs/design/invariants.md),
//! and a connected overlay.

use rumormill::proto::base::address::{Addr, Incarnation};
use rumormill::proto::base::sorted::{SortedMap, SortedSet};
use rumormill::proto::kv::store::StoreState;
use rumormill::proto::seed::SeedMachine;

use super::check::Violation;
use super::node::{Kind, NodeId};
use super::overlay;
use super::workload::missed;
use super::world::World;

/// The invariants that do not hold yet.
pub fn unsettled(world: &World) -> Vec<Violation> {
    unsettled_except(world, &SortedSet::new())
}

/// The invariants that do not hold yet, if the `excused` peers may miss messages that they report.
pub fn unsettled_except(world: &World, excused: &SortedSet<NodeId>) -> Vec<Violation> {
    let mut found = Vec::new();
    registries(world, &mut found);
    lists(world, &mut found);
    messages(world, excused, &mut found);
    stores(world, &mut found);
    shape(world, &mut found);
    readiness(world, &mut found);
    found
}

/// All seeds have the same registry, and its members are the running peers with their present
/// incarnations.
fn registries(world: &World, found: &mut Vec<Violation>) {
    let seeds = seeds_in_force(world);
    let Some((first, seed)) = seeds.first() else { return };
    for (other, theirs) in &seeds[1..] {
        if !theirs.seed_list().is_same(seed.seed_list()) {
            let lists = (seed.seed_list(), theirs.seed_list());
            let what = format!("has another seed list in force than {first}: {lists:?}");
            found.push(Violation { invariant: 1, whose: *other, what });
        }
        if theirs.registry() != seed.registry() {
            let differ: Vec<_> = world
                .nodes
                .iter()
                .map(|node| {
                    (node.addr, seed.registry().get(&node.addr), theirs.registry().get(&node.addr))
                })
                .filter(|(_, ours, theirs)| ours != theirs)
                .collect();
            let what = format!("holds another registry than {first}: {differ:?}");
            found.push(Violation { invariant: 3, whose: *other, what });
        }
    }
    for node in world.nodes.iter().filter(|node| node.is_peer()) {
        let member: Option<Incarnation> =
            seed.registry().alive(&node.addr).map(|record| record.incarnation);
        let runs = node.incarnation();
        if member == runs {
            continue;
        }
        let (invariant, what) = match (member, runs) {
            (Some(member), None) => (4, format!("is gone, and still a member in {member}")),
            (None, Some(runs)) => {
                let record = seed.registry().get(&node.addr);
                (3, format!("runs in {runs}, and is no member: {record:?}"))
            }
            (member, runs) => (3, format!("runs in {runs:?}, and is a member in {member:?}")),
        };
        found.push(Violation { invariant, whose: node.addr, what });
    }
}

/// The running seeds on the seed list in force, which is the latest list at any of them.
fn seeds_in_force(world: &World) -> Vec<(Addr, &SeedMachine)> {
    let running = || world.nodes.iter().filter_map(|node| Some((node.addr, node.seed()?)));
    let latest = world.seed_list_in_force();
    let is_seed = |addr: &Addr| latest.is_some_and(|list| list.contains(addr));
    running().filter(|(addr, _)| is_seed(addr)).collect()
}

/// Each peer's list has exactly the members: those of a quorum of seeds or, without seeds, the
/// running peers.
pub fn lists(world: &World, found: &mut Vec<Violation>) {
    let seeds: Vec<&SeedMachine> =
        seeds_in_force(world).into_iter().map(|(_, seed)| seed).collect();
    let in_force = seeds.first().map(|seed| seed.seed_list().seeds.len());
    let configured =
        in_force.unwrap_or_else(|| world.nodes.iter().filter(|node| node.is_seed()).count());
    let mut expected: SortedMap<Addr, Incarnation> = SortedMap::new();
    if configured == 0 {
        let peers = world.nodes.iter().filter(|node| node.is_peer());
        expected.extend(peers.filter_map(|node| Some((node.addr, node.incarnation()?))));
    }
    // A malicious peer may be registered too.
    let known: SortedSet<Addr> =
        seeds.iter().flat_map(|seed| seed.registry().members().map(|(addr, _)| *addr)).collect();
    for addr in known {
        let incarnation = |seed: &&SeedMachine| Some(seed.registry().alive(&addr)?.incarnation);
        let mut told: Vec<Incarnation> = seeds.iter().filter_map(incarnation).collect();
        told.sort_unstable();
        let quorum = configured / 2 + 1;
        let agreed = told.chunk_by(|one, other| one == other).find(|same| same.len() >= quorum);
        expected.extend(agreed.map(|same| (addr, same[0])));
    }
    for peer in world.nodes.iter().filter_map(|node| node.peer().map(|peer| (node.addr, peer))) {
        let (addr, peer) = peer;
        let members: SortedMap<Addr, Incarnation> =
            peer.members().members().map(|(addr, record)| (*addr, record.incarnation)).collect();
        if members != expected {
            let what = format!("knows {members:?}, and there are {expected:?}");
            found.push(Violation { invariant: 3, whose: addr, what });
        }
    }
}

/// Each peer is ready.
fn readiness(world: &World, found: &mut Vec<Violation>) {
    for node in &world.nodes {
        if let Some(peer) = node.peer().filter(|peer| !peer.is_ready()) {
            let what = format!("is not ready: {}", peer.readiness().reason);
            found.push(Violation { invariant: 11, whose: node.addr, what });
        }
    }
}

/// All replicas have seen the same writes and show the values that follow from them.
fn stores(world: &World, found: &mut Vec<Violation>) {
    let Some(checks) = &world.checks else { return };
    let replicas: Vec<(Addr, &StoreState)> = world
        .nodes
        .iter()
        .filter_map(|node| Some((node.addr, node.peer()?.replica().store())))
        .collect();
    for (addr, store) in &replicas {
        if let Some(what) = checks.stores.judge(store) {
            found.push(Violation { invariant: 7, whose: *addr, what });
        }
        let (first, other) = replicas[0];
        if store.context() != other.context() {
            let (ours, theirs) = (store.context(), other.context());
            let what = format!("has seen {ours}, and {first} {theirs}");
            found.push(Violation { invariant: 7, whose: *addr, what });
        }
    }
}

/// A message that any running peer has is on all peers that were members when it was published.
fn messages(world: &World, excused: &SortedSet<NodeId>, found: &mut Vec<Violation>) {
    let Some(checks) = &world.checks else { return };
    let lives: Vec<_> = world.peers_up().into_iter().map(|id| (id, world.nodes[id].life)).collect();
    let mut reported: SortedMap<NodeId, u64> =
        lives.iter().map(|(id, _)| (*id, world.nodes[*id].peer().map_or(0, missed))).collect();
    for (id, publication) in &checks.published {
        let has = |life| checks.delivered.get(life).is_some_and(|ids| ids.contains(id));
        let Some((holder, _)) = lives.iter().find(|life| has(life)) else { continue };
        for life in &lives {
            let was_there = checks.registered.get(life).is_some_and(|at| *at <= publication.at);
            if was_there && !has(life) {
                let is_excused = excused.contains(&life.0);
                // Version 10 has no notice of evicted messages.
                if is_excused && world.old_nodes != 0 {
                    continue;
                }
                // If the publisher lost its identity since, a peer may be unable to check the message.
                let may_miss =
                    is_excused || world.is_somebody_else_since(&publication.origin, publication.at);
                if let Some(left) = reported.get_mut(&life.0).filter(|left| may_miss && **left > 0)
                {
                    *left -= 1;
                    continue;
                }
                let what = format!(
                    "does not have message {} of {}, published at {}, which {} has",
                    publication.number,
                    publication.origin,
                    publication.at,
                    world.nodes[*holder].addr
                );
                found.push(Violation { invariant: 5, whose: world.nodes[life.0].addr, what });
            }
        }
    }
}

/// The overlay is connected, both ends list each link, and no peer has too few links. Invariant 5
/// rests on this.
fn shape(world: &World, found: &mut Vec<Violation>) {
    let peers = world.neighbours_of(&world.peers_up());
    for (addr, neighbour) in overlay::one_sided(&peers) {
        if world.nodes.iter().any(|node| node.addr == neighbour && node.is_peer()) {
            let what = format!("names {neighbour} as a neighbour, which does not know of it");
            found.push(Violation { invariant: 5, whose: addr, what });
        }
    }
    let graph = overlay::graph(&peers);
    let components = overlay::components(&graph);
    if let Some((addr, _)) = peers.first()
        && components.len() > 1
    {
        let what = format!("the overlay is in pieces of {components:?}");
        found.push(Violation { invariant: 5, whose: *addr, what });
    }
    for ((addr, _), neighbours) in peers.iter().zip(&graph) {
        let links =
            world.nodes.iter().find(|node| node.addr == *addr).map(|node| match &node.kind {
                Kind::Peer(config) => config.topology.links,
                Kind::Seed(_) | Kind::Script => 0,
            });
        let wanted = links.unwrap_or(0).min(peers.len() - 1);
        if neighbours.len() < wanted {
            let what = format!("has {} of {wanted} links", neighbours.len());
            found.push(Violation { invariant: 5, whose: *addr, what });
        }
    }
}
