//! Lets a state settle: all messages arrive, and some time passes without faults.

use std::time::Duration;

use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::machine::interface::Input;

use super::scenario::{SEEDS, Scenario};
use super::seed_process::seed_addr;
use super::world::World;

/// Time that passes: longer than three comparisons of registries, and than any ballot.
const SETTLING: Duration = Duration::from_secs(8);

impl World {
    /// Whether nothing is under way anywhere, and all processes and connections are there.
    pub fn is_quiet(&self) -> bool {
        let Some(list) = self.latest_list() else { return false };

        // Exactly the seeds of the latest list run.
        let are_processes_quiet = (0..SEEDS).all(|seed| {
            if list.contains(&seed_addr(seed)) {
                self.processes[seed].is_quiet()
            } else {
                !self.is_running(seed)
            }
        });

        // Each of them has opened a connection to each other one.
        let count = list.seeds.len();
        are_processes_quiet
            && self.links.len() == count * (count - 1)
            && self.links.values().all(|link| link.queue.is_empty())
    }

    /// Delivers everything, and lets [`SETTLING`] pass on the clock of each seed, without any
    /// fault.
    pub fn settle(&mut self, scenario: &Scenario) {
        let faultless = Scenario { slow_disks: false, slow_probes: false, ..scenario.clone() };
        let ends: Vec<Time> = self.processes.iter().map(|process| process.now + SETTLING).collect();

        loop {
            self.deliver_all(&faultless);

            // Each seed has its own clock. So the next timer is the one with the most time left
            // until its seed's end.
            let next = (0..SEEDS)
                .filter_map(|seed| Some((seed, self.due(seed)?)))
                .filter(|(seed, due)| *due <= ends[*seed])
                .max_by_key(|(seed, due)| ends[*seed].since(*due));
            let Some((seed, due)) = next else { break };
            self.wait_until(seed, due);
            self.give(&faultless, seed, Input::Tick);
        }

        for (seed, end) in ends.into_iter().enumerate() {
            self.wait_until(seed, end);
        }
    }

    /// Completes all pending writes and probes, and delivers all messages in order, until nothing
    /// is under way.
    pub fn deliver_all(&mut self, faultless: &Scenario) {
        loop {
            for seed in 0..SEEDS {
                while let Some(input) = self.process(seed).sync() {
                    self.give(faultless, seed, input);
                }
                while let Some((conn, peer)) = self.processes[seed].probes.first_key_value() {
                    let input = self.probe_answer(*conn, *peer);
                    self.give(faultless, seed, input);
                }
            }

            // A message may cause further writes and probes, so only one is delivered in each
            // round.
            let busy = self.links.iter().find(|(_, link)| !link.queue.is_empty());
            let Some((&name, _)) = busy else { return };
            self.deliver(faultless, name, 0);
        }
    }
}
