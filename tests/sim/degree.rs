//! The shape of a large overlay: its degrees follow a power law, and it is connected, also soon
//! after a fifth of the peers has died at once.

use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rumormill::internals::proto::machine::config::PeerConfig;
use rumormill::internals::proto::machine::network::Network;

use super::chaos::for_all;
use super::fit::{Comparison, PowerLaw, compare, fit};
use super::large;
use super::node::NodeId;
use super::overlay::{self, Graph};
use super::world::World;
use crate::support::depth::quick_or_deep;

const PEERS: u32 = 1_000;
const RUNS: u64 = 10;
/// Runs in which a fifth of the peers dies.
const RUNS_WITH_DEATHS: u64 = 3;
/// Runs in which the power law must fit significantly better than an exponential.
const RUNS_WON: usize = 9;
const LINKS: usize = 3;
/// The greatest difference of the fitted exponent from its target, or from the value that theory
/// gives.
const TOLERANCE: f64 = 0.4;
/// The time between the last start and the measurement.
const SETTLES: Duration = Duration::from_secs(5);
/// The time after the deaths within which the overlay must be connected again.
const HEALS_WITHIN: Duration = Duration::from_secs(10);

/// Measurements of one grown network.
struct Shape {
    number: u64,
    law: PowerLaw,
    comparison: Comparison,
    /// The lowest degree, without the first three peers, and the highest of all.
    lowest: usize,
    greatest: usize,
    components: Vec<usize>,
    /// Sizes of the components among the survivors, if a fifth of the peers died.
    after_deaths: Option<Vec<usize>>,
}

/// Peers with default settings that join one after another without faults.
fn grown(number: u64) -> (World, Vec<NodeId>) {
    let mut world = World::new(number);
    // One seed is enough: seeds have no influence on the choice of neighbours, and each one costs
    // time.
    let (_, peers) = large::join(&mut world, 1, PEERS);
    world.run_for(SETTLES);
    (world, peers)
}

/// The overlay of the peers that run.
fn overlay_of(world: &World, peers: &[NodeId]) -> Graph {
    overlay::graph(&world.neighbours_of(peers))
}

fn degrees(graph: &Graph) -> Vec<u64> {
    graph.iter().map(|neighbours| neighbours.len() as u64).collect()
}

fn look_at(number: u64) -> Shape {
    let (mut world, peers) = grown(number);
    let graph = overlay_of(&world, &peers);
    let sample = degrees(&graph);
    let law = fit(&sample).expect("a thousand peers have degrees to fit");
    let after_deaths = (number < RUNS_WITH_DEATHS).then(|| {
        let mut dying = peers.clone();
        dying.shuffle(&mut world.rng);
        dying.truncate(peers.len() / 5);
        for id in dying {
            world.crash(id);
        }
        world.run_for(HEALS_WITHIN);
        overlay::components(&overlay_of(&world, &peers))
    });
    Shape {
        number,
        law,
        comparison: compare(&sample, &law),
        lowest: graph.iter().skip(3).map(Vec::len).min().unwrap_or(0),
        greatest: graph.iter().map(Vec::len).max().unwrap_or(0),
        components: overlay::components(&graph),
        after_deaths,
    }
}

/// A network of the same size whose peers choose their neighbours uniformly, for comparison.
fn chosen_uniformly(number: u64) -> Graph {
    let mut rng = SmallRng::seed_from_u64(number);
    let mut graph: Graph = Vec::new();
    for peer in 0..PEERS as usize {
        let mut chosen: Vec<usize> = Vec::new();
        while chosen.len() < LINKS.min(peer) {
            let neighbour = rng.random_range(0..peer);
            if !chosen.contains(&neighbour) {
                chosen.push(neighbour);
                graph[neighbour].push(peer);
            }
        }
        graph.push(chosen);
    }
    graph
}

/// A network drawn from the definition of the static scale-free model: each new peer draws ranks
/// with P(r) ∝ r^-1/(γ-1) among the earlier ones. Its fit is the value that theory gives for a
/// network of this size.
fn chosen_by_rank(number: u64, exponent: f64, max_links: usize) -> Graph {
    let mut rng = SmallRng::seed_from_u64(number);
    let beta = 1.0 / (exponent - 1.0);
    let weights: Vec<f64> = (1..=PEERS).map(|rank| f64::from(rank).powf(-beta)).collect();
    let sums: Vec<f64> = weights
        .iter()
        .scan(0.0, |sum, weight| {
            *sum += weight;
            Some(*sum)
        })
        .collect();
    let mut graph: Graph = Vec::new();
    for peer in 0..PEERS as usize {
        let mut chosen: Vec<usize> = Vec::new();
        while chosen.len() < LINKS.min(peer) {
            let drawn = rng.random::<f64>() * sums[peer - 1];
            let neighbour = sums.partition_point(|sum| *sum < drawn).min(peer - 1);
            if !chosen.contains(&neighbour) && graph[neighbour].len() < max_links {
                chosen.push(neighbour);
                graph[neighbour].push(peer);
            }
        }
        graph.push(chosen);
    }
    graph
}

/// The mean exponent of several networks that are drawn from the static model.
fn theory(exponent: f64, max_links: usize) -> f64 {
    let fits =
        (0..RUNS).filter_map(|number| fit(&degrees(&chosen_by_rank(number, exponent, max_links))));
    fits.map(|law| law.alpha).sum::<f64>() / RUNS as f64
}

#[test]
fn degrees_follow_a_power_law_and_the_overlay_survives_the_death_of_a_fifth() {
    let began = Instant::now();
    let defaults = PeerConfig::new(large::peer_addr(0), Network::new("simulated", []));
    let (target, theory) = (
        defaults.topology.exponent,
        theory(defaults.topology.exponent, defaults.topology.max_links),
    );
    let (runs, must_win) = quick_or_deep((1, 1), (RUNS, RUNS_WON));
    let shapes = for_all(0..runs, look_at);
    for shape in &shapes {
        println!(
            "{:>2}: exponent {:.2} from degree {} ({} peers, distance {:.3}), ratio {:.1} (p {:.4}), degrees {} to {}, {:?}, after deaths {:?}",
            shape.number,
            shape.law.alpha,
            shape.law.xmin,
            shape.law.tail,
            shape.law.distance,
            shape.comparison.ratio,
            shape.comparison.p,
            shape.lowest,
            shape.greatest,
            shape.components,
            shape.after_deaths,
        );
    }
    println!("target {target}, theory {theory:.2}, {:.1} s", began.elapsed().as_secs_f64());
    for Shape { number, law, lowest, components, after_deaths, .. } in &shapes {
        let off = (law.alpha - target).abs().min((law.alpha - theory).abs());
        assert!(off <= TOLERANCE, "run {number}: exponent {}, not {target} or {theory}", law.alpha);
        assert!(*lowest >= LINKS, "run {number}: a peer has only {lowest} links");
        assert_eq!(components.len(), 1, "run {number}: the overlay is in pieces: {components:?}");
        if let Some(pieces) = after_deaths {
            assert_eq!(pieces.len(), 1, "run {number}: after the deaths in pieces: {pieces:?}");
        }
    }
    let won = shapes.iter().filter(|shape| shape.comparison.power_law_wins()).count();
    assert!(won >= must_win, "a power law is significantly better in {won} of {runs} runs only");
}

#[test]
fn uniform_choice_gives_no_power_law() {
    let won = (0..RUNS)
        .filter(|number| {
            let sample = degrees(&chosen_uniformly(*number));
            fit(&sample).is_some_and(|law| compare(&sample, &law).power_law_wins())
        })
        .count();
    assert!(won < RUNS_WON / 4, "uniform choice passes for a power law in {won} of {RUNS} runs");
}
