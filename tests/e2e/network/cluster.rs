//! Three real seeds that are killed, stopped and cut off from each other.
//!
//! Each seed has its own network namespace, which takes root to make. Without namespaces the seeds
//! run on loopback and are not cut off, except with `CI=true`, where the test fails.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::process::{Child, Stdio};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::support::namespaces::Namespaces;
use crate::support::ports::Reserved;
use crate::support::process::{SEED, clean_command, kill_and_reap, send_signal};

/// Three seeds, in namespaces of their own if possible.
pub struct SeedCluster {
    pub seeds: Vec<SocketAddr>,
    running: Vec<Option<Child>>,
    pub namespaces: Option<Namespaces>,
    dir: tempfile::TempDir,
    _reserved: Vec<Reserved>,
}

impl SeedCluster {
    pub fn start() -> Self {
        let namespaces = Namespaces::make(3);
        let reserved: Vec<Reserved> = match &namespaces {
            Some(_) => Vec::new(),
            None => (0..3).map(|_| Reserved::new()).collect(),
        };
        let seeds: Vec<SocketAddr> = match &namespaces {
            Some(_) => (0..3).map(|place| SocketAddr::new(Namespaces::host(place), 5000)).collect(),
            None => reserved.iter().map(|reserved| reserved.addr).collect(),
        };
        let dir = tempfile::tempdir().unwrap();
        let text: String = seeds.iter().map(|seed| format!("{seed}\n")).collect();
        fs::write(dir.path().join("config.txt"), text).unwrap();
        let mut cluster =
            Self { seeds, running: vec![None, None, None], namespaces, dir, _reserved: reserved };
        (0..3).for_each(|place| cluster.run(place));
        cluster
    }

    fn run(&mut self, place: usize) {
        let (program, seed) = (SEED, self.seeds[place]);
        let mut command = match &self.namespaces {
            Some(namespaces) => namespaces.command(place, program),
            None => clean_command(program),
        };
        let child = command
            .args([&seed.ip().to_string(), &seed.port().to_string(), "config.txt", "--insecure"])
            .current_dir(self.dir.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(self.dir.path().join("stderr")).unwrap())
            .spawn();
        self.running[place] = Some(child.unwrap());
    }

    fn kill(&mut self, place: usize) {
        if let Some(mut child) = self.running[place].take() {
            kill_and_reap(&mut child);
        }
    }

    fn signal(&self, place: usize, name: &str) {
        send_signal(self.running[place].as_ref().unwrap(), name);
    }

    /// Runs clients of the seeds on a thread of their own. `work` gets the address of their host.
    pub fn clients<F: Future<Output: Send + 'static>>(
        &self,
        work: impl FnOnce(SocketAddr) -> F + Send + 'static,
    ) -> JoinHandle<F::Output> {
        let entry = self.namespaces.as_ref().map(Namespaces::entry);
        std::thread::spawn(move || {
            let host: SocketAddr = match entry {
                Some(enter) => {
                    enter();
                    SocketAddr::new(Namespaces::clients(), 0)
                }
                None => ([127, 0, 0, 1], 0).into(),
            };
            // This thread is in the clients' namespace, and opens all sockets.
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(work(host))
        })
    }

    /// Kills, stops and cuts off seeds until `end`. Returns how many of each.
    pub fn inject_faults(&mut self, end: Instant) -> [u32; 3] {
        let mut rng = SmallRng::seed_from_u64(3);
        let mut done = [0; 3];
        while Instant::now() < end {
            let place = rng.random_range(0..3);
            let time = Duration::from_millis(rng.random_range(50..1_200));
            match rng.random_range(0..3) {
                0 => {
                    self.kill(place);
                    std::thread::sleep(time / 3);
                    self.run(place);
                    done[0] += 1;
                }
                1 => {
                    self.signal(place, "STOP");
                    std::thread::sleep(time);
                    self.signal(place, "CONT");
                    done[1] += 1;
                }
                _ => {
                    let other = (place + 1) % 3;
                    if let Some(namespaces) = &self.namespaces {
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
}

impl Drop for SeedCluster {
    fn drop(&mut self) {
        (0..3).for_each(|place| self.kill(place));
    }
}
