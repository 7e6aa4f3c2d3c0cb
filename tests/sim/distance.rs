//! Measures how long a message takes to reach peers all over the world, and how long it would take
//! over ideal paths.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use super::large::spread;
use super::node::NodeId;
use super::overlay::{self, Graph};
use super::world::World;
#[cfg(test)]
use crate::support::depth::quick_or_deep;

/// Average round trips between regions of IBM Cloud from 28 September to 27 October 2024,
/// milliseconds (<https://cloud.ibm.com/docs/vpc?topic=vpc-network-latency-dashboard>): Dallas,
/// Toronto, Washington, Frankfurt, London, Madrid, Osaka, Sydney, Tokyo, Sao Paulo. Within a region
/// it is 2 ms between zones.
const ROUND_TRIPS: [[u64; 10]; 10] = [
    [2, 34, 31, 123, 113, 119, 150, 185, 141, 144],
    [34, 2, 19, 93, 84, 108, 169, 214, 162, 131],
    [31, 19, 2, 90, 76, 89, 175, 213, 169, 119],
    [123, 92, 92, 2, 13, 29, 232, 250, 231, 197],
    [114, 84, 76, 13, 2, 27, 244, 261, 242, 188],
    [119, 107, 90, 29, 27, 2, 259, 275, 255, 207],
    [150, 171, 176, 234, 245, 259, 2, 122, 9, 292],
    [184, 214, 214, 250, 261, 275, 122, 2, 115, 328],
    [143, 164, 167, 231, 243, 257, 9, 115, 2, 283],
    [144, 131, 119, 198, 188, 206, 291, 327, 287, 2],
];

/// The latency between two nodes. The nodes are spread over the regions in turn.
pub fn one_way(from: NodeId, to: NodeId) -> Duration {
    Duration::from_micros(ROUND_TRIPS[from % 10][to % 10] * 500)
}

/// Up to three regions. Handshakes between their nodes take as many round trips as real ones.
#[derive(Clone, Debug)]
pub struct Regions {
    /// The region of each node.
    pub of: Vec<usize>,
    pub one_way: [[Duration; 3]; 3],
    /// Probability that a message between two regions has to be sent again, which delays the later
    /// ones too.
    pub loss: f64,
}

impl Regions {
    pub fn one_way(&self, from: NodeId, to: NodeId) -> Duration {
        self.one_way[self.of[from]][self.of[to]]
    }
}

/// Median times until every peer had a message, over the real overlay and over ideal paths.
#[derive(Clone, Copy)]
pub struct Latencies {
    pub took: Duration,
    /// Over all links of the overlay.
    pub flooded: Duration,
    /// Over one tree for all publishers: the shortest paths from the most central peer.
    pub central_tree: Duration,
    /// Over a direct link from the publisher to each peer.
    pub straight: Duration,
}

impl std::fmt::Display for Latencies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { took, flooded, central_tree, straight } = self;
        write!(
            f,
            "{took:?}; flooding {flooded:?}, central tree {central_tree:?}, straight {straight:?}"
        )
    }
}

/// Publishes messages one after another, each from another peer. Returns `None` if one does not
/// reach every peer.
pub fn study(world: &mut World, peers: &[NodeId], messages: usize) -> Option<Latencies> {
    world.watch.get_or_insert_default().messages.clear();
    let mut times: [Vec<Duration>; 4] = Default::default();
    for number in 0..messages {
        let (place, spread) = spread(world, peers, number)?;
        if spread.took.len() < peers.len() {
            return None;
        }
        let graph = overlay::graph(&world.neighbours_of(peers));
        let last = |times: &[Duration]| times.iter().copied().max().unwrap_or_default();
        let from = |root| last(&paths(&graph, peers, root).0);
        let root = (0..peers.len()).min_by_key(|root| from(*root)).unwrap_or_default();
        let tree = tree(&paths(&graph, peers, root).1);
        times[0].push(last(&spread.took));
        times[1].push(from(place));
        times[2].push(last(&paths(&tree, peers, place).0));
        times[3].push(last(&peers.iter().map(|to| one_way(peers[place], *to)).collect::<Vec<_>>()));
    }
    let [took, flooded, central_tree, straight] = times.map(|mut times| {
        times.sort_unstable();
        times[times.len() / 2]
    });
    Some(Latencies { took, flooded, central_tree, straight })
}

/// The distance of every peer from one peer over the links of a graph, and the previous peer on the
/// path.
fn paths(graph: &Graph, peers: &[NodeId], from: usize) -> (Vec<Duration>, Vec<Option<usize>>) {
    let mut far = vec![Duration::MAX; graph.len()];
    let mut over = vec![None; graph.len()];
    far[from] = Duration::ZERO;
    let mut next = BinaryHeap::from([Reverse((Duration::ZERO, from))]);
    while let Some(Reverse((time, at))) = next.pop() {
        if time > far[at] {
            continue;
        }
        for to in &graph[at] {
            let time = time + one_way(peers[at], peers[*to]);
            if time < far[*to] {
                (far[*to], over[*to]) = (time, Some(at));
                next.push(Reverse((time, *to)));
            }
        }
    }
    (far, over)
}

fn tree(over: &[Option<usize>]) -> Graph {
    let mut tree: Graph = vec![Vec::new(); over.len()];
    for (peer, parent) in over.iter().enumerate() {
        if let Some(parent) = parent {
            tree[peer].push(*parent);
            tree[*parent].push(peer);
        }
    }
    tree
}

#[test]
fn worldwide_latency_is_within_150_percent_of_a_central_tree() {
    let mut ratios = super::chaos::for_all(super::chaos::numbers(3, 7), |number| {
        let mut world = World::new(number);
        world.conditions.far_apart = true;
        let (_, peers) = super::large::join(&mut world, 3, 100);
        world.run_for(Duration::from_secs(20));
        let study =
            study(&mut world, &peers, quick_or_deep(15, 40)).expect("everybody has every message");
        println!("{number}: {study}");
        study.took.div_duration_f64(study.central_tree)
    });
    // The tree of a single overlay depends on the regions of its oldest members.
    ratios.sort_by(f64::total_cmp);
    println!("{ratios:.2?}");
    assert!(ratios[ratios.len() / 2] <= 1.5);
}
