//! The overlay as a graph.

use std::collections::HashMap;

use rumormill::internals::proto::base::address::Addr;

use super::node::NodeId;
use super::world::World;

/// Neighbours of each node, by index.
pub type Graph = Vec<Vec<usize>>;

/// The overlay according to the neighbour lists of these peers. A link counts if both ends list it.
pub fn graph(peers: &[(Addr, Vec<Addr>)]) -> Graph {
    let places: HashMap<Addr, usize> =
        peers.iter().enumerate().map(|(place, (addr, _))| (*addr, place)).collect();
    let listed: Vec<Vec<usize>> = peers
        .iter()
        .map(|(_, neighbours)| {
            neighbours.iter().filter_map(|addr| places.get(addr).copied()).collect()
        })
        .collect();

    let mut graph = listed.clone();
    for (place, neighbours) in graph.iter_mut().enumerate() {
        neighbours.retain(|neighbour| listed[*neighbour].contains(&place));
    }
    graph
}

/// Links that only one end lists, each as that end and its supposed neighbour.
pub fn one_sided(peers: &[(Addr, Vec<Addr>)]) -> Vec<(Addr, Addr)> {
    let lists: HashMap<Addr, &Vec<Addr>> =
        peers.iter().map(|(addr, neighbours)| (*addr, neighbours)).collect();

    let mut found = Vec::new();
    for (addr, neighbours) in peers {
        for neighbour in neighbours {
            if !lists.get(neighbour).is_some_and(|theirs| theirs.contains(addr)) {
                found.push((*addr, *neighbour));
            }
        }
    }
    found
}

/// A node at the greatest distance from some start.
struct Farthest {
    node: usize,
    hops: usize,
}

/// Finds the farthest node that can be reached from `from`, by a breadth-first search.
fn farthest(graph: &Graph, from: usize) -> Farthest {
    let mut seen = vec![false; graph.len()];
    seen[from] = true;

    // `level` has the nodes at the distance `hops`.
    let mut level = vec![from];
    let mut hops = 0;
    loop {
        let mut next_level = Vec::new();
        for &node in level.iter().flat_map(|node| &graph[*node]) {
            if !seen[node] {
                seen[node] = true;
                next_level.push(node);
            }
        }

        if next_level.is_empty() {
            return Farthest { node: level[0], hops };
        }
        level = next_level;
        hops += 1;
    }
}

/// A lower bound of the diameter: the greatest distance from these nodes and from the nodes
/// farthest from them.
pub fn diameter(graph: &Graph, from: impl IntoIterator<Item = usize>) -> usize {
    let distances = from.into_iter().map(|node| farthest(graph, farthest(graph, node).node).hops);
    distances.max().unwrap_or(0)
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

        // A depth-first search counts the nodes of this component.
        seen[start] = true;
        let mut size = 0;
        let mut stack = vec![start];
        while let Some(node) = stack.pop() {
            size += 1;
            for &next in &graph[node] {
                if !seen[next] {
                    seen[next] = true;
                    stack.push(next);
                }
            }
        }
        sizes.push(size);
    }

    sizes.sort_unstable_by(|a, b| b.cmp(a));
    sizes
}
