//! Three real seeds that are killed, stopped and cut off from each other.
//!
//! Each seed has its own network namespace, which takes root to make. Without namespaces the seeds
//! run on loopback and are not cut off, except with `CI=true`, where the test fails.

use std::net::SocketAddr;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::harness::Network;
use crate::support::namespaces::Namespaces;
use crate::support::process::SEED;

/// Starts three seeds, on hosts of their own if possible.
pub fn start() -> Network {
    let seeds = [0, 1, 2].map(|place| SocketAddr::new(Namespaces::host(place), 5000));
    let mut network =
        Namespaces::make(3).map_or_else(|| Network::of_seeds(3), |it| Network::on(it, &seeds));
    network.seeds().into_iter().for_each(|seed| launch(&mut network, seed));
    network
}

fn launch(network: &mut Network, seed: SocketAddr) {
    network.launch(network.sandbox.node(SEED, seed, &["--insecure"]), seed);
}

/// Runs clients of the seeds on a thread of their own. `work` gets the address of their host.
pub fn clients<F: Future<Output: Send + 'static>>(
    network: &Network,
    work: impl FnOnce(SocketAddr) -> F + Send + 'static,
) -> JoinHandle<F::Output> {
    let entry = network.hosts().map(Namespaces::entry);
    std::thread::spawn(move || {
        let host: SocketAddr = match entry {
            Some(enter) => {
                enter();
                SocketAddr::new(Namespaces::clients(), 0)
            }
            None => ([127, 0, 0, 1], 0).into(),
        };
        // This thread is in the clients' namespace, and opens all sockets.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(work(host))
    })
}

/// Kills, stops and cuts off seeds until `end`. Returns how many of each.
pub fn inject_faults(network: &mut Network, end: Instant) -> [u32; 3] {
    let mut rng = SmallRng::seed_from_u64(3);
    let mut done = [0; 3];
    while Instant::now() < end {
        let place = rng.random_range(0..3);
        let seed = network.seeds()[place];
        let time = Duration::from_millis(rng.random_range(50..1_200));
        match rng.random_range(0..3) {
            0 => {
                network.kill(seed);
                std::thread::sleep(time / 3);
                launch(network, seed);
                done[0] += 1;
            }
            1 => {
                network.signal(seed, "STOP");
                std::thread::sleep(time);
                network.signal(seed, "CONT");
                done[1] += 1;
            }
            _ => {
                let other = (place + 1) % 3;
                if let Some(namespaces) = network.hosts() {
                    namespaces.cut(place, other, true);
                    std::thread::sleep(time);
                    namespaces.cut(place, other, false);
                    done[2] += 1;
                }
            }
        }
        std::thread::sleep(Duration::from_millis(rng.random_range(0..500)));
    }
    done
}
