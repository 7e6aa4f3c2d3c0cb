//! The model for the checker: the possible next events of a state, and the properties of each
//! state.

use std::sync::Arc;

use rumormill::proto::machine::interface::Input;
use rumormill::proto::machine::{Conn, OpenError};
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
    /// A connection breaks.
    Cut { dialled: usize, called: usize },
    /// A broken connection is opened again.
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

    fn may_fail(&self, world: &World, fault: Fault) -> bool {
        let bounds = &self.scenario.faults;
        world.spent[fault as usize] < bounds.each[fault as usize]
            && world.spent.iter().sum::<u8>() < bounds.all
    }

    fn lines(&self, world: &World, actions: &mut Vec<Action>) {
        for (place, line) in self.scenario.script.iter().enumerate() {
            let said = |place: &usize| world.said & (1 << place) != 0;
            let hears = match line.step {
                Step::Register { seed, .. }
                | Step::Leave { seed, .. }
                | Step::Report { seed, .. } => world.processes[seed].machine.is_some(),
                Step::Wait { peer, seed } => {
                    world.processes[seed].machine.is_some() && world.lines.has_read_quorum(peer)
                }
                Step::Configure { seed, .. }
                | Step::Teach { seed, .. }
                | Step::Claim { seed, .. }
                | Step::Read { seed, .. }
                | Step::Withdraw { seed, .. } => world.processes[seed].machine.is_some(),
                Step::Confirm { peer, seed, list } => {
                    world.processes[seed].machine.is_some()
                        && world.holds(&self.scenario, peer, list).0
                }
                Step::Dies { .. } | Step::Starts { .. } | Step::Departs { .. } => true,
            };
            if !said(&place) && hears && line.after.iter().all(said) {
                actions.push(Action::Line(place, line.step));
            }
        }
        if world.reading.number < self.scenario.lists {
            let asked = |seed: usize| world.reading.asked & (1 << seed) != 0;
            let seeds = (0..SEEDS).filter(|seed| !asked(*seed));
            let up = |seed: &usize| world.processes[*seed].machine.is_some();
            if self.scenario.slow_lists {
                actions.extend(seeds.filter(up).map(|seed| Action::List { seed }));
            } else {
                let pairs = [[0, 1], [0, 2], [1, 2]].into_iter();
                actions.extend(pairs.filter(|pair| pair.iter().all(up)).map(Action::Lists));
            }
        }
    }

    fn network(&self, world: &World, actions: &mut Vec<Action>) {
        for to in 0..SEEDS {
            for from in (0..SEEDS).filter(|from| *from != to) {
                let Some(link) = world.links.get(&(to, from)) else {
                    let (dialled, called) = (to, from);
                    if world.processes[to].machine.is_some()
                        && world.processes[from].machine.is_some()
                    {
                        actions.push(Action::Redial { dialled, called });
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

    fn seeds(&self, world: &World, actions: &mut Vec<Action>) {
        // The invariants hold only while at most a minority of the disks is lost. A disk counts as
        // lost until its seed votes again.
        let lost = world.processes.iter().filter(|process| !process.is_relied_on()).count();
        for (seed, process) in world.processes.iter().enumerate() {
            if process.machine.is_none() {
                if !process.is_retired && !self.scenario.configs[seed].is_empty() {
                    actions.push(Action::Start { seed });
                }
                continue;
            }
            for (conn, peer) in &process.probes {
                actions.push(Action::Probe { seed, conn: *conn });
                if world.peers[*peer].is_some() {
                    actions.push(Action::Blind { seed, conn: *conn });
                }
            }
            if !process.disk.unsynced.is_empty() {
                actions.push(Action::Sync { seed });
            }
            if !self.scenario.may_crash.contains(&seed) {
                actions.push(Action::Tick { seed });
                continue;
            }
            for survive in 0..=process.disk.unsynced.len() {
                actions.push(Action::Crash { seed, survive });
            }
            if lost + usize::from(process.is_relied_on()) <= (SEEDS - 1) / 2 {
                actions.push(Action::LoseDisk { seed });
            }
            actions.push(Action::Tick { seed });
        }
    }
}

impl Model for SeedModel {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        vec![self.start.clone()]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        self.lines(world, actions);
        self.network(world, actions);
        self.seeds(world, actions);
        actions.retain(|action| action.fault().is_none_or(|fault| self.may_fail(world, fault)));
    }

    fn next_state(&self, before: &World, action: Action) -> Option<World> {
        let mut world = before.clone();
        if let Some(fault) = action.fault() {
            world.spent[fault as usize] += 1;
        }
        let scenario = &self.scenario;
        match action {
            Action::Line(place, _) => world.perform(scenario, place),
            Action::List { seed } => world.ask_for_list(scenario, seed),
            Action::Lists(seeds) => world.ask_both_for_lists(scenario, seeds),
            Action::Deliver { to, from } => world.deliver(scenario, (to, from), 0),
            Action::DeliverTwice { to, from } => {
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
                // If the seed has removed the other one from its list, it does not dial again, and
                // only time has passed.
                world.links.get(&(dialled, called))?;
            }
            Action::Probe { seed, conn } => {
                let peer = *world.processes[seed].probes.get(&conn)?;
                let input = world.dial_back(conn, peer);
                world.give(scenario, seed, input);
            }
            Action::Blind { seed, conn } => {
                world.give(
                    scenario,
                    seed,
                    Input::OpenFailed { conn, error: OpenError::TimedOut.into() },
                );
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
        world.seal();
        Some(world)
    }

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
            Property::sometimes(DECIDED, |model: &SeedModel, world: &World| {
                if (0..PEERS).any(|peer| {
                    world.is_holder(&model.scenario, peer) || world.lines.has_turn(peer)
                }) {
                    return true;
                }
                // All seeds run with the same registry and the same list, and the script has
                // changed something.
                let Some(list) = world.latest_list() else { return false };
                let number = list.number;
                let changes = model
                    .scenario
                    .configs
                    .iter()
                    .any(|of| !of.is_empty() && *of != model.scenario.configs[0])
                    || checks::can_come_back(&model.scenario)
                    || model
                        .scenario
                        .script
                        .iter()
                        .any(|line| matches!(line.step, Step::Configure { .. }));
                let processes = list.seeds.iter().filter_map(|seed| seed_at(*seed));
                let processes: Vec<&Arc<SeedProcess>> =
                    processes.map(|seed| &world.processes[seed]).collect();
                processes.iter().all(|process| process.registry().is_some())
                    && processes.iter().all(|process| process.registry() == processes[0].registry())
                    && processes
                        .iter()
                        .all(|process| process.is_relied_on() && process.has_list(number))
                    && if changes {
                        number > 1
                    } else {
                        (0..SEEDS).any(|seed| {
                            world.processes[seed].registry()
                                != model.start.processes[seed].registry()
                        })
                    }
            }),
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
