//! The model for the checker: the possible next events of a state, and the properties of each
//! state.

use rumormill::internals::proto::machine::interface::Input;
use rumormill::internals::proto::machine::{Conn, OpenError};
use stateright::{Model, Property};

use super::checks;
use super::scenario::{Fault, PEERS, SEEDS, Scenario, Step};
use super::seed_process::{SeedProcess, seed_at};
use super::world::World;

/// A possible next event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// A peer takes the next step of the script.
    Line(usize, Step),
    /// A reader requests the list of one seed.
    List { seed: usize },
    /// A reader requests the lists of two seeds at the same moment.
    Lists([usize; 2]),
    /// The first message on a connection reaches the seed that has opened it.
    Deliver { to: usize, from: usize },
    /// The first message arrives, and arrives again after all others on its connection.
    DeliverTwice { to: usize, from: usize },
    /// The second message arrives before the first.
    Overtake { to: usize, from: usize },
    /// A connection breaks with the messages on it, and is opened again.
    Lose { to: usize, from: usize },
    /// A connection breaks. The seed `dialled` has opened it.
    Cut { dialled: usize, called: usize },
    /// The seed `dialled` opens a broken connection again.
    Redial { dialled: usize, called: usize },
    /// A probe ends.
    Probe { seed: usize, conn: Conn },
    /// A probe of a peer that would answer is lost.
    Blind { seed: usize, conn: Conn },
    /// A seed's oldest write becomes durable.
    Sync { seed: usize },
    /// A seed's process ends. The first `survive` of its pending writes are on disk.
    Crash { seed: usize, survive: usize },
    /// A seed's process ends, and its disk is lost.
    LoseDisk { seed: usize },
    /// A seed's process begins.
    Start { seed: usize },
    /// A seed's next timer is due.
    Tick { seed: usize },
}

impl Action {
    /// The kind of fault, if the event is one.
    pub fn fault(&self) -> Option<Fault> {
        match self {
            Action::DeliverTwice { .. } => Some(Fault::Twice),
            Action::Overtake { .. } => Some(Fault::Overtaken),
            Action::Lose { .. } => Some(Fault::Lose),
            Action::Cut { .. } => Some(Fault::Cut),
            Action::Blind { .. } => Some(Fault::Blind),
            Action::Crash { .. } => Some(Fault::Crash),
            Action::LoseDisk { .. } => Some(Fault::DiskLost),
            Action::Tick { .. } => Some(Fault::Tick),
            Action::Line(..)
            | Action::List { .. }
            | Action::Lists(_)
            | Action::Deliver { .. }
            | Action::Redial { .. }
            | Action::Probe { .. }
            | Action::Sync { .. }
            | Action::Start { .. } => None,
        }
    }
}

/// Three seeds in one scenario.
#[derive(Clone, Debug)]
pub struct SeedModel {
    pub scenario: Scenario,
    start: World,
}

impl SeedModel {
    pub fn new(scenario: Scenario) -> Self {
        assert!(scenario.script.len() <= 32, "what was said is kept in 32 bits");
        let start = World::new(&scenario);
        Self { scenario, start }
    }

    /// Whether the scenario's bounds allow one more fault of this kind.
    fn may_fail(&self, world: &World, fault: Fault) -> bool {
        let bounds = &self.scenario.faults;
        let is_kind_allowed = world.spent[fault as usize] < bounds.each[fault as usize];
        let is_any_allowed = world.spent.iter().sum::<u8>() < bounds.all;
        is_kind_allowed && is_any_allowed
    }

    /// Adds the lines of the script that may happen next. Each happens once, after those that it
    /// waits for.
    fn add_script_actions(&self, world: &World, actions: &mut Vec<Action>) {
        let has_happened = |index: usize| world.performed & (1 << index) != 0;
        for (index, line) in self.scenario.script.iter().enumerate() {
            let is_due =
                !has_happened(index) && line.after.iter().all(|earlier| has_happened(*earlier));
            if is_due && self.is_possible(world, line.step) {
                actions.push(Action::Line(index, line.step));
            }
        }
    }

    /// Whether the seed of a step runs, and its peer has the answers that the step builds on.
    fn is_possible(&self, world: &World, step: Step) -> bool {
        match step {
            Step::Register { seed, .. }
            | Step::Leave { seed, .. }
            | Step::Report { seed, .. }
            | Step::Configure { seed, .. }
            | Step::Teach { seed, .. }
            | Step::Claim { seed, .. }
            | Step::Read { seed, .. }
            | Step::Withdraw { seed, .. } => world.is_running(seed),
            Step::Wait { peer, seed } => {
                world.is_running(seed) && world.lines.has_read_quorum(peer)
            }
            Step::Confirm { peer, seed, list } => {
                world.is_running(seed) && world.has_votes(peer, list)
            }
            Step::Dies { .. } | Step::Starts { .. } | Step::Departs { .. } => true,
        }
    }

    /// Adds the requests for member lists that the reader may send, if the scenario has reads left.
    fn add_reader_actions(&self, world: &World, actions: &mut Vec<Action>) {
        if world.reading.number >= self.scenario.lists {
            return;
        }

        if self.scenario.slow_lists {
            for seed in 0..SEEDS {
                let was_asked = world.reading.asked & (1 << seed) != 0;
                if !was_asked && world.is_running(seed) {
                    actions.push(Action::List { seed });
                }
            }
        } else {
            for pair in [[0, 1], [0, 2], [1, 2]] {
                if pair.iter().all(|seed| world.is_running(*seed)) {
                    actions.push(Action::Lists(pair));
                }
            }
        }
    }

    /// Adds the possible events of each connection between two seeds, faults included. The seed
    /// `to` opens a connection, and receives its messages.
    fn add_link_actions(world: &World, actions: &mut Vec<Action>) {
        for to in 0..SEEDS {
            for from in (0..SEEDS).filter(|from| *from != to) {
                // A missing connection can be opened again if both seeds run.
                let Some(link) = world.links.get(&(to, from)) else {
                    if world.is_running(to) && world.is_running(from) {
                        actions.push(Action::Redial { dialled: to, called: from });
                    }
                    continue;
                };

                if !link.queue.is_empty() {
                    actions.push(Action::Deliver { to, from });
                    actions.push(Action::DeliverTwice { to, from });
                    actions.push(Action::Lose { to, from });
                }
                if link.queue.len() > 1 {
                    actions.push(Action::Overtake { to, from });
                }
                actions.push(Action::Cut { dialled: to, called: from });
            }
        }
    }

    /// Adds the possible events at each seed, faults included: its start, the end of a probe or a
    /// write, a crash, and its next timer.
    fn add_seed_actions(&self, world: &World, actions: &mut Vec<Action>) {
        for (seed, process) in world.processes.iter().enumerate() {
            // A seed that is down can only start. One without a CONFIG does not exist.
            if process.machine.is_none() {
                if !process.is_retired && !self.scenario.configs[seed].is_empty() {
                    actions.push(Action::Start { seed });
                }
                continue;
            }

            // A probe ends with the peer's real state. That of a living peer may also be lost.
            for (conn, peer) in &process.probes {
                actions.push(Action::Probe { seed, conn: *conn });
                if world.peers[*peer].is_some() {
                    actions.push(Action::Blind { seed, conn: *conn });
                }
            }
            if !process.disk.unsynced.is_empty() {
                actions.push(Action::Sync { seed });
            }

            // Any first part of the pending writes may survive a crash.
            if self.scenario.may_crash.contains(&seed) {
                for survive in 0..=process.disk.unsynced.len() {
                    actions.push(Action::Crash { seed, survive });
                }
                if may_lose_disk(world, process) {
                    actions.push(Action::LoseDisk { seed });
                }
            }

            actions.push(Action::Tick { seed });
        }
    }

    /// Whether the run has achieved something: a peer has the lock or its turn, or all seeds agree
    /// on a change.
    fn has_decided(&self, world: &World) -> bool {
        if (0..PEERS)
            .any(|peer| world.is_holder(&self.scenario, peer) || world.lines.has_turn(peer))
        {
            return true;
        }

        // All seeds of the latest list run and vote, with the same registry and with that list on
        // disk.
        let Some(list) = world.latest_list() else { return false };
        let seeds = list.seeds.iter().filter_map(|seed| seed_at(*seed));
        let processes: Vec<&SeedProcess> = seeds.map(|seed| &*world.processes[seed]).collect();
        let all_agree = processes.iter().all(|process| {
            let has_same_registry =
                process.registry().is_some() && process.registry() == processes[0].registry();
            has_same_registry && process.is_relied_on() && process.has_list(list.number)
        });
        if !all_agree {
            return false;
        }

        // The change is a new seed list if the scenario is about one, and otherwise a new record.
        if self.changes_seed_list() {
            list.number > 1
        } else {
            (0..SEEDS).any(|seed| {
                world.processes[seed].registry() != self.start.processes[seed].registry()
            })
        }
    }

    /// Whether the scenario leads to another seed list: by a different CONFIG, a list that peers
    /// remember, or an operator's step.
    fn changes_seed_list(&self) -> bool {
        let Scenario { configs, script, .. } = &self.scenario;
        let has_other_config =
            configs.iter().any(|config| !config.is_empty() && *config != configs[0]);
        let is_reconfigured = script.iter().any(|line| matches!(line.step, Step::Configure { .. }));
        has_other_config || checks::can_come_back(&self.scenario) || is_reconfigured
    }
}

/// Whether this seed may lose its disk. The invariants hold only while at most a minority of the
/// disks is lost. A disk counts as lost until its seed votes again.
fn may_lose_disk(world: &World, process: &SeedProcess) -> bool {
    let lost_before = world.processes.iter().filter(|process| !process.is_relied_on()).count();
    let lost_after = lost_before + usize::from(process.is_relied_on());
    lost_after <= (SEEDS - 1) / 2
}

impl Model for SeedModel {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        vec![self.start.clone()]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        self.add_script_actions(world, actions);
        self.add_reader_actions(world, actions);
        Self::add_link_actions(world, actions);
        self.add_seed_actions(world, actions);

        actions.retain(|action| action.fault().is_none_or(|fault| self.may_fail(world, fault)));
    }

    /// The state after an event, or `None` if the event turns out to be impossible. A fault counts
    /// against the scenario's bounds.
    fn next_state(&self, before: &World, action: Action) -> Option<World> {
        let mut world = before.clone();
        if let Some(fault) = action.fault() {
            world.spent[fault as usize] += 1;
        }

        let scenario = &self.scenario;
        match action {
            Action::Line(index, _) => world.perform(scenario, index),
            Action::List { seed } => world.ask_for_list(scenario, seed),
            Action::Lists(seeds) => world.ask_both_for_lists(scenario, seeds),
            Action::Deliver { to, from } => world.deliver(scenario, (to, from), 0),
            Action::DeliverTwice { to, from } => {
                // A copy of the first message goes to the end of the queue.
                if let Some(link) = world.links.get_mut(&(to, from)) {
                    let again = link.queue.front().cloned();
                    link.queue.extend(again);
                }
                world.deliver(scenario, (to, from), 0);
            }
            Action::Overtake { to, from } => world.deliver(scenario, (to, from), 1),
            Action::Lose { to, from } => {
                world.break_link(scenario, (to, from));
                world.redial(scenario, (to, from));
            }
            Action::Cut { dialled, called } => world.break_link(scenario, (dialled, called)),
            Action::Redial { dialled, called } => {
                world.redial(scenario, (dialled, called));
                // If the seed has removed the other one from its list, it does not dial again. Then
                // only time has passed, which is no step.
                if !world.links.contains_key(&(dialled, called)) {
                    return None;
                }
            }
            Action::Probe { seed, conn } => {
                let peer = *world.processes[seed].probes.get(&conn)?;
                let input = world.probe_answer(conn, peer);
                world.give(scenario, seed, input);
            }
            Action::Blind { seed, conn } => {
                let input = Input::OpenFailed { conn, error: OpenError::TimedOut.into() };
                world.give(scenario, seed, input);
            }
            Action::Sync { seed } => {
                let input = world.process(seed).sync()?;
                world.give(scenario, seed, input);
            }
            Action::Crash { seed, survive } => {
                world.process(seed).crash(survive);
                world.end(scenario, seed);
            }
            Action::LoseDisk { seed } => {
                world.process(seed).crash(0);
                world.process(seed).lose_disk();
                world.end(scenario, seed);
            }
            Action::Start { seed } => world.start(scenario, seed),
            Action::Tick { seed } => world.tick(scenario, seed),
        }

        // States are compared by the fingerprints of their processes, which `seal` renews.
        world.seal();
        Some(world)
    }

    /// The properties that must hold in each state, and [`DECIDED`], which must hold in at least
    /// one. The name of each states it.
    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(VOTED, |_, world| checks::each_record_was_voted_for(world)),
            Property::always(KEPT, |_, world| checks::granted_records_are_kept(world)),
            Property::always(LISTED, |model: &SeedModel, world| {
                checks::the_current_list_is_agreed_on(&model.scenario, world)
            }),
            Property::always(REMEMBERED, |model: &SeedModel, world| {
                checks::forgotten_lists_come_back(&model.scenario, world)
            }),
            Property::always(SAME, |_, world| checks::same_commits_make_same_registries(world)),
            Property::always(HEALED, |model: &SeedModel, world| {
                checks::registries_converge(&model.scenario, world)
            }),
            Property::always(LIVING, |model: &SeedModel, world| {
                checks::responsive_peers_are_alive(&model.scenario, world)
            }),
            Property::always(LINEARIZABLE, |_: &SeedModel, world: &World| {
                world.ledger.histories.iter().all(|history| history.linearizable)
            }),
            Property::always(ONE_HOLDER, |model: &SeedModel, world: &World| {
                (0..PEERS).filter(|peer| world.is_holder(&model.scenario, *peer)).count() <= 1
            }),
            Property::always(IN_ORDER, |_: &SeedModel, world: &World| {
                !world.lines.is_out_of_order()
            }),
            Property::always(UNBLOCKED, |_: &SeedModel, world: &World| !world.lines.is_blocked),
            // A model in which nothing is ever decided would also pass all other checks.
            Property::sometimes(DECIDED, SeedModel::has_decided),
        ]
    }
}

pub const VOTED: &str = "1: each record was accepted by a quorum that looked for itself";
pub const KEPT: &str = "2: what was granted is known to every quorum";
pub const LISTED: &str =
    "2: a seed list in force is on disk at a quorum of it and of the one before";
pub const REMEMBERED: &str =
    "seeds take a forgotten list back if a quorum of it runs, and only then";
pub const SAME: &str = "3: seeds that heard the same commits hold the same registry";
pub const HEALED: &str = "3: after faults stop, all hold the same registry";
pub const LIVING: &str = "4: a peer that answers probes is not committed dead";
pub const ONE_HOLDER: &str = "a name has at most one holder";
pub const IN_ORDER: &str = "a later waiter does not get its turn before an earlier one";
pub const UNBLOCKED: &str =
    "a candidate blocks only the seeds that have its request and no withdrawal";
pub const LINEARIZABLE: &str = "register, dead and list are linearizable";
pub const DECIDED: &str = "all seeds agree on something new";
