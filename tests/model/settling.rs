//! Lets a state settle: all messages arrive, and some time passes without faults.

use std::time::Duration;

use rumormill::proto::base::time::Time;
use rumormill::proto::machine::interface::Input;

use super::scenario::{SEEDS, Scenario};
use super::seed_process::seed_addr;
use super::world::World;

/// Time that passes: longer than three comparisons of registries, and than any ballot.
const SETTLING: Duration = Duration::from_secs(8);

impl World {
    /// Whether nothing is under way anywhere, and all processes and connections are there.
    pub fn is_quiet(&self) -> bool {
        let Some(list) = self.latest_list() else { return false };
        let count = list.seeds.len();
        (0..SEEDS).all(|place| {
            let (process, is_seed) = (&self.processes[place], list.contains(&seed_addr(place)));
            if is_seed { process.is_quiet() } else { process.machine.is_none() }
        }) && self.links.len() == count * (count - 1)
            && self.links.values().all(|link| link.queue.is_empty())
    }

    /// Delivers everything, and lets some time pass without any fault.
    pub fn settle(&mut self, scenario: &Scenario) {
        let faultless = Scenario { slow_disks: false, slow_probes: false, ..scenario.clone() };
        let ends: Vec<Time> = self.processes.iter().map(|process| process.now + SETTLING).collect();
        loop {
            self.deliver_all(&faultless);
            let next = (0..SEEDS)
                .filter_map(|place| Some((place, self.due(place)?)))
                .filter(|(place, due)| *due <= ends[*place])
                .max_by_key(|(place, due)| ends[*place].since(*due));
            let Some((place, due)) = next else { break };
            self.wait_until(place, due);
            self.give(&faultless, place, Input::Tick);
        }
        for (place, end) in ends.into_iter().enumerate() {
            self.wait_until(place, end);
        }
    }

    /// Delivers everything that is under way, in order.
    pub fn deliver_all(&mut self, faultless: &Scenario) {
        loop {
            for place in 0..SEEDS {
                while let Some(input) = self.process(place).sync() {
                    self.give(faultless, place, input);
                }
                while let Some((conn, peer)) = self.processes[place].probes.first_key_value() {
                    let input = self.dial_back(*conn, *peer);
                    self.give(faultless, place, input);
                }
            }
            let busy = self.links.iter().find(|(_, link)| !link.queue.is_empty());
            let Some(name) = busy.map(|(name, _)| *name) else { return };
            self.deliver(faultless, name, 0);
        }
    }
}
