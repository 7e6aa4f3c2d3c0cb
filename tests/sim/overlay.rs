//! The overlay as a graph.

use std::collections::HashMap;

use rumormill::proto::base::address::Addr;

use super::node::NodeId;
use super::world::World;

/// Neighbours of each node, by index.
pub type Graph = Vec<Vec<usize>>;

/// The overlay according to the neighbour lists of these peers. A link counts if both ends list it.
pub fn graph(peers: &[(Addr, Vec<Addr>)]) -> Graph {
    let places: HashMap<Addr, usize> =
        peers.iter().enumerate().map(|(place, (addr, _))| (*addr, place)).collect();
    let named: Vec<Vec<usize>> = peers
        .iter()
        .map(|(_, neighbours)| neighbours.iter().filter_map(|n| places.get(n).copied()).collect())
        .collect();
    let is_mutual = |a: usize, b: &usize| named[*b].contains(&a);
    (0..named.len())
        .map(|a| named[a].iter().copied().filter(|b| is_mutual(a, b)).collect())
        .collect()
}

/// Links that only one end lists.
pub fn one_sided(peers: &[(Addr, Vec<Addr>)]) -> Vec<(Addr, Addr)> {
    let names: HashMap<Addr, &Vec<Addr>> = peers.iter().map(|(addr, n)| (*addr, n)).collect();
    let mut found = Vec::new();
    for (addr, neighbours) in peers {
        for neighbour in neighbours {
            if !names.get(neighbour).is_some_and(|theirs| theirs.contains(addr)) {
                found.push((*addr, *neighbour));
            }
        }
    }
    found
}

/// The greatest number of hops from one node to any reachable one, and a node at that distance.
pub fn farthest(graph: &Graph, from: usize) -> (usize, usize) {
    let mut seen = vec![false; graph.len()];
    seen[from] = true;
    let (mut hops, mut last, mut at) = (0, from, vec![from]);
    loop {
        let next = at.iter().flat_map(|node| &graph[*node]).copied();
        at = next.filter(|node| !std::mem::replace(&mut seen[*node], true)).collect();
        let Some(node) = at.first() else { return (hops, last) };
        (hops, last) = (hops + 1, *node);
    }
}

/// A lower bound of the diameter: the greatest distance from these nodes and from the nodes
/// farthest from them.
pub fn diameter(graph: &Graph, from: impl IntoIterator<Item = usize>) -> usize {
    let found = from.into_iter().map(|node| farthest(graph, farthest(graph, node).1).0);
    found.max().unwrap_or(0)
}

/// True if these peers are connected with each other.
pub fn is_one_piece(world: &World, peers: &[NodeId]) -> bool {
    components(&graph(&world.neighbours_of(peers))).len() == 1
}

/// Sizes of the connected components, largest first.
pub fn components(graph: &Graph) -> Vec<usize> {
    let mut seen = vec![false; graph.len()];
    let mut sizes = Vec::new();
    for start in 0..graph.len() {
        if seen[start] {
            continue;
        }
        seen[start] = true;
        let (mut size, mut queue) = (0, vec![start]);
        while let Some(node) = queue.pop() {
            size += 1;
            for next in &graph[node] {
                if !std::mem::replace(&mut seen[*next], true) {
                    queue.push(*next);
                }
            }
        }
        sizes.push(size);
    }
    sizes.sort_unstable_by(|a, b| b.cmp(a));
    sizes
}
