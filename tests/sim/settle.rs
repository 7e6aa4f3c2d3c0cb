//! Checks of a network that had time to heal: invariants 3, 4, 5, 7 and 11
//! (docs/design/invariants.md), and a connected overlay.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rumormill::internals::proto::base::address::{Addr, Incarnation};
use rumormill::internals::proto::kv::store::StoreState;
use rumormill::internals::proto::seed::SeedMachine;

use super::check::{ProcessId, Publication, Violation};
use super::node::{Kind, NodeId};
use super::overlay;
use super::workload::missed;
use super::world::World;

/// The invariants that do not hold yet.
pub fn unsettled(world: &World) -> Vec<Violation> {
    unsettled_except(world, &BTreeSet::new())
}

/// The invariants that do not hold yet, if the `excused` peers may miss messages that they report.
pub fn unsettled_except(world: &World, excused: &BTreeSet<NodeId>) -> Vec<Violation> {
    let mut found = Vec::new();
    equal_registries(world, &mut found);
    members_of_seeds(world, &mut found);
    lists(world, &mut found);
    messages(world, excused, &mut found);
    stores(world, &mut found);
    shape(world, &mut found);
    readiness(world, &mut found);
    found
}

/// Checks that all seeds have the same seed list in force, and the same registry. Each is compared
/// with the first one.
fn equal_registries(world: &World, found: &mut Vec<Violation>) {
    let seeds = seeds_in_force(world);
    let Some(((first_addr, first), others)) = seeds.split_first() else { return };

    for (addr, other) in others {
        if !other.seed_list().is_same(first.seed_list()) {
            let lists = (first.seed_list(), other.seed_list());
            let what = format!("has another seed list in force than {first_addr}: {lists:?}");
            found.push(Violation { invariant: 1, whose: *addr, what });
        }

        if other.registry() != first.registry() {
            let mut differences = Vec::new();
            for node in &world.nodes {
                let at_first = first.registry().get(&node.addr);
                let at_other = other.registry().get(&node.addr);
                if at_first != at_other {
                    differences.push((node.addr, at_first, at_other));
                }
            }
            let what = format!("holds another registry than {first_addr}: {differences:?}");
            found.push(Violation { invariant: 3, whose: *addr, what });
        }
    }
}

/// Checks that the members in the first seed's registry are the running peers, with their present
/// incarnations.
fn members_of_seeds(world: &World, found: &mut Vec<Violation>) {
    let Some(&(_, seed)) = seeds_in_force(world).first() else { return };

    for node in world.nodes.iter().filter(|node| node.is_peer()) {
        let registered = seed.registry().alive(&node.addr).map(|record| record.incarnation);
        let running = node.incarnation();
        if registered == running {
            continue;
        }

        // A dead peer that was not removed breaks invariant 4. Any other difference breaks 3.
        let (invariant, what) = match (registered, running) {
            (Some(registered), None) => (4, format!("is gone, and still a member in {registered}")),
            (None, Some(running)) => {
                let record = seed.registry().get(&node.addr);
                (3, format!("runs in {running}, and is no member: {record:?}"))
            }
            _ => (3, format!("runs in {running:?}, and is a member in {registered:?}")),
        };
        found.push(Violation { invariant, whose: node.addr, what });
    }
}

/// The running seeds on the seed list in force, which is the latest list at any of them.
fn seeds_in_force(world: &World) -> Vec<(Addr, &SeedMachine)> {
    let Some(list) = world.seed_list_in_force() else { return Vec::new() };
    let running = world.nodes.iter().filter_map(|node| Some((node.addr, node.seed()?)));
    running.filter(|(addr, _)| list.contains(addr)).collect()
}

/// Checks that each peer's list has exactly the members.
pub fn lists(world: &World, found: &mut Vec<Violation>) {
    let expected = expected_members(world);
    for node in &world.nodes {
        let Some(peer) = node.peer() else { continue };
        let members: BTreeMap<Addr, Incarnation> =
            peer.members().members().map(|(addr, record)| (*addr, record.incarnation)).collect();
        if members != expected {
            let what = format!("knows {members:?}, and there are {expected:?}");
            found.push(Violation { invariant: 3, whose: node.addr, what });
        }
    }
}

/// The members that each peer has to know: those of a quorum of seeds or, without seeds, the
/// running peers.
fn expected_members(world: &World) -> BTreeMap<Addr, Incarnation> {
    let seeds: Vec<&SeedMachine> =
        seeds_in_force(world).into_iter().map(|(_, seed)| seed).collect();
    let seed_count = match seeds.first() {
        Some(seed) => seed.seed_list().seeds.len(),
        None => world.nodes.iter().filter(|node| node.is_seed()).count(),
    };

    let mut expected = BTreeMap::new();
    if seed_count == 0 {
        let peers = world.nodes.iter().filter(|node| node.is_peer());
        expected.extend(peers.filter_map(|node| Some((node.addr, node.incarnation()?))));
    }

    // The candidates come from the registries, because a malicious peer may be registered too.
    let candidates: BTreeSet<Addr> =
        seeds.iter().flat_map(|seed| seed.registry().members().map(|(addr, _)| *addr)).collect();
    let quorum = seed_count / 2 + 1;
    for addr in candidates {
        let records = seeds.iter().filter_map(|seed| seed.registry().alive(&addr));
        let mut incarnations: Vec<Incarnation> = records.map(|record| record.incarnation).collect();
        incarnations.sort_unstable();
        if let Some(agreed) =
            incarnations.chunk_by(|one, other| one == other).find(|same| same.len() >= quorum)
        {
            expected.insert(addr, agreed[0]);
        }
    }
    expected
}

/// Whether no running peer is synced, and a peer that stays down had keys on its disk when it stopped.
/// With seeds the others then have to wait for it.
fn is_data_absent(world: &World) -> bool {
    let mut running = world.nodes.iter().filter_map(|node| node.peer());
    let mut disks = world.replica_disks.iter();
    running.all(|peer| peer.has_seeds() && !peer.was_ever_synced())
        && disks.any(|(id, disk)| {
            let node = &world.nodes[*id];
            node.peer().is_none() && (disk.kept.bytes() > 0 || node.has_lost_keys)
        })
}

/// Checks that each peer is ready.
fn readiness(world: &World, found: &mut Vec<Violation>) {
    if is_data_absent(world) {
        return;
    }

    for node in &world.nodes {
        if let Some(peer) = node.peer().filter(|peer| !peer.is_ready()) {
            let what = format!("is not ready: {}", peer.readiness().reason);
            found.push(Violation { invariant: 11, whose: node.addr, what });
        }
    }
}

/// Checks that all replicas have seen the same writes, and show the values that follow from them.
fn stores(world: &World, found: &mut Vec<Violation>) {
    let Some(checks) = &world.checks else { return };
    let replicas: Vec<(Addr, &StoreState)> = world
        .nodes
        .iter()
        .filter_map(|node| Some((node.addr, node.peer()?.replica().store())))
        .collect();
    let Some((first_addr, first)) = replicas.first() else { return };

    for (addr, store) in &replicas {
        if let Some(what) = checks.stores.judge(store) {
            found.push(Violation { invariant: 7, whose: *addr, what });
        }
        if store.context() != first.context() {
            let what =
                format!("has seen {}, and {first_addr} {}", store.context(), first.context());
            found.push(Violation { invariant: 7, whose: *addr, what });
        }
    }
}

/// Whether a message cannot reach a peer, because it or a later one has travelled in a batch
/// (docs/design/upgrades.md). A publisher may send batches until it has met a peer of the old
/// version.
fn is_behind_batch(world: &World, id: NodeId, publication: &Publication) -> bool {
    /// A little more than the longest time for which a batch stays open.
    const LINGER: Duration = Duration::from_millis(20);

    let node = &world.nodes[id];
    let (Some(checks), Some(peer)) = (&world.checks, node.peer()) else { return false };
    let linked = checks.linked.get(&(publication.by, (node.addr, peer.incarnation())));

    // A simulated peer of the old version has today's machine, which makes batches while it seems
    // to be alone. None of its links carries them.
    let has_old_end = world.is_old(id) || world.is_old(publication.by.node);

    let mut batched = checks.batched.iter().filter_map(|id| checks.published.get(id));
    has_old_end
        && batched.any(|batch| {
            batch.by == publication.by
                && batch.at >= publication.at
                && linked.is_none_or(|since| batch.at < *since + LINGER)
        })
}

/// Checks that a message that any running peer has delivered is on all peers that were members when
/// it was published.
///
/// The `excused` peers may lack as many messages as they report as missed.
fn messages(world: &World, excused: &BTreeSet<NodeId>, found: &mut Vec<Violation>) {
    let Some(checks) = &world.checks else { return };
    let processes: Vec<ProcessId> =
        world.peers_up().into_iter().map(|id| world.process(id)).collect();
    // By node: the messages that it reports as missed, less those that were found missing so far.
    let mut reported: Vec<u64> =
        world.nodes.iter().map(|node| node.peer().map_or(0, missed)).collect();

    for (id, publication) in &checks.published {
        let has_message =
            |process| checks.delivered.get(process).is_some_and(|ids| ids.contains(id));
        let Some(holder) = processes.iter().find(|process| has_message(process)) else { continue };

        for process in &processes {
            let was_member = checks.registered.get(process).is_some_and(|at| *at <= publication.at);
            if !was_member || has_message(process) {
                continue;
            }

            let is_excused = excused.contains(&process.node)
                || is_behind_batch(world, process.node, publication);

            // If the publisher lost its identity since, a peer may be unable to check the message.
            let may_miss =
                is_excused || world.is_somebody_else_since(&publication.origin, publication.at);
            if may_miss && reported[process.node] > 0 {
                reported[process.node] -= 1;
                continue;
            }

            let what = format!(
                "does not have message {} of {}, published at {}, which {} has",
                publication.number,
                publication.origin,
                publication.at,
                world.nodes[holder.node].addr
            );
            found.push(Violation { invariant: 5, whose: world.nodes[process.node].addr, what });
        }
    }
}

/// Checks that both ends list each link, that the overlay is connected, and that no peer has too
/// few links. Invariant 5 rests on this.
fn shape(world: &World, found: &mut Vec<Violation>) {
    let peers = world.neighbours_of(&world.peers_up());
    for (addr, neighbour) in overlay::one_sided(&peers) {
        // A neighbour may be a script, which has no list of its own.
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

    // A peer needs as many links as it is configured to open, unless there are fewer other peers.
    for ((addr, _), neighbours) in peers.iter().zip(&graph) {
        let kind = world.nodes.iter().find(|node| node.addr == *addr).map(|node| &node.kind);
        let configured =
            if let Some(Kind::Peer(config)) = kind { config.topology.links } else { 0 };
        let wanted = configured.min(peers.len() - 1);
        if neighbours.len() < wanted {
            let what = format!("has {} of {wanted} links", neighbours.len());
            found.push(Violation { invariant: 5, whose: *addr, what });
        }
    }
}
