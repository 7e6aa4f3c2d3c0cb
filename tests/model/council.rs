//! The model for the checker: the possible next events of a state, and the properties of each
//! state.

use std::sync::Arc;

use rumormill::proto::machine::{Conn, Input, OpenError};
use stateright::{Model, Property};

use super::checks;
use super::scenario::{Deed, Fault, PEERS, SEEDS, Scenario};
use super::seat::{Seat, seed_at};
use super::world::World;

/// A possible next event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// A peer takes the next step of the script.
    Line(usize, Deed),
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
    fn fault(&self) -> Option<Fault> {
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
pub struct Council {
    pub scenario: Scenario,
    start: World,
}

impl Council {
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
            let hears = match line.deed {
                Deed::Register { seed, .. }
                | Deed::Leave { seed, .. }
                | Deed::Report { seed, .. } => world.seats[seed].machine.is_some(),
                Deed::Wait { peer, seed } => {
                    world.seats[seed].machine.is_some() && world.lines.has_read_quorum(peer)
                }
                Deed::Configure { seed, .. }
                | Deed::Claim { seed, .. }
                | Deed::Read { seed, .. }
                | Deed::Withdraw { seed, .. } => world.seats[seed].machine.is_some(),
                Deed::Confirm { peer, seed, list } => {
                    world.seats[seed].machine.is_some() && world.holds(&self.scenario, peer, list).0
                }
                Deed::Dies { .. } | Deed::Starts { .. } | Deed::Departs { .. } => true,
            };
            if !said(&place) && hears && line.after.iter().all(said) {
                actions.push(Action::Line(place, line.deed));
            }
        }
        if world.reading.number < self.scenario.lists {
            let asked = |seed: usize| world.reading.asked & (1 << seed) != 0;
            let seeds = (0..SEEDS).filter(|seed| !asked(*seed));
            let up = |seed: &usize| world.seats[*seed].machine.is_some();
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
                    if world.seats[to].machine.is_some() && world.seats[from].machine.is_some() {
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
        let lost = world.seats.iter().filter(|seat| !seat.is_relied_on()).count();
        for (seed, seat) in world.seats.iter().enumerate() {
            if seat.machine.is_none() {
                if !seat.is_retired && !self.scenario.configs[seed].is_empty() {
                    actions.push(Action::Start { seed });
                }
                continue;
            }
            for (conn, peer) in &seat.probes {
                actions.push(Action::Probe { seed, conn: *conn });
                if world.peers[*peer].is_some() {
                    actions.push(Action::Blind { seed, conn: *conn });
                }
            }
            if !seat.disk.unsynced.is_empty() {
                actions.push(Action::Sync { seed });
            }
            if !self.scenario.frail.contains(&seed) {
                actions.push(Action::Tick { seed });
                continue;
            }
            for survive in 0..=seat.disk.unsynced.len() {
                actions.push(Action::Crash { seed, survive });
            }
            if lost + usize::from(seat.is_relied_on()) <= (SEEDS - 1) / 2 {
                actions.push(Action::LoseDisk { seed });
            }
            actions.push(Action::Tick { seed });
        }
    }
}

impl Model for Council {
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
                let peer = *world.seats[seed].probes.get(&conn)?;
                let input = world.dial_back(conn, peer);
                world.give(scenario, seed, input);
            }
            Action::Blind { seed, conn } => {
                world.give(scenario, seed, Input::OpenFailed { conn, error: OpenError::TimedOut });
            }
            Action::Sync { seed } => {
                let input = world.seat(seed).sync()?;
                world.give(scenario, seed, input);
            }
            Action::Crash { seed, survive } => {
                world.seat(seed).crash(survive);
                world.end(scenario, seed);
            }
            Action::LoseDisk { seed } => {
                world.seat(seed).crash(0);
                world.seat(seed).lose_disk();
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
            Property::always(KEPT, |_, world| checks::what_was_granted_is_kept(world)),
            Property::always(LISTED, |_, world| checks::a_list_in_force_is_agreed_on(world)),
            Property::always(SAME, |_, world| checks::same_commits_make_same_registries(world)),
            Property::always(HEALED, |council: &Council, world| {
                checks::all_are_alike_in_the_end(&council.scenario, world)
            }),
            Property::always(LIVING, |council: &Council, world| {
                checks::who_answers_is_not_dead(&council.scenario, world)
            }),
            Property::always(LINEARIZABLE, |_: &Council, world: &World| {
                world.ledger.histories.iter().all(|history| history.linearizable)
            }),
            Property::always(ONE_HOLDER, |council: &Council, world: &World| {
                (0..PEERS).filter(|peer| world.is_holder(&council.scenario, *peer)).count() <= 1
            }),
            Property::always(IN_ORDER, |_: &Council, world: &World| !world.lines.is_out_of_order()),
            Property::always(UNBLOCKED, |_: &Council, world: &World| !world.lines.is_blocked),
            // A model in which nothing is ever decided would also pass all other checks.
            Property::sometimes(DECIDED, |council: &Council, world: &World| {
                if (0..PEERS).any(|peer| {
                    world.is_holder(&council.scenario, peer) || world.lines.has_turn(peer)
                }) {
                    return true;
                }
                // All seeds run with the same registry and the same list, and the script has
                // changed something.
                let number = world.latest_list().number;
                let changes =
                    council.scenario.configs.iter().any(|of| *of != council.scenario.configs[0])
                        || council
                            .scenario
                            .script
                            .iter()
                            .any(|line| matches!(line.deed, Deed::Configure { .. }));
                let seats = world.latest_list().seeds.iter().filter_map(|seed| seed_at(*seed));
                let seats: Vec<&Arc<Seat>> = seats.map(|seed| &world.seats[seed]).collect();
                seats.iter().all(|seat| seat.registry().is_some())
                    && seats.iter().all(|seat| seat.registry() == seats[0].registry())
                    && seats.iter().all(|seat| seat.is_relied_on() && seat.has_list(number))
                    && if changes {
                        number > 1
                    } else {
                        (0..SEEDS).any(|seed| {
                            world.seats[seed].registry() != council.start.seats[seed].registry()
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
pub const SAME: &str = "3: seeds that heard the same commits hold the same registry";
pub const HEALED: &str = "3: after faults stop, all hold the same registry";
pub const LIVING: &str = "4: a peer that answers probes is not committed dead";
pub const ONE_HOLDER: &str = "a name has at most one holder";
pub const IN_ORDER: &str = "a later waiter does not get its turn before an earlier one";
pub const UNBLOCKED: &str =
    "a candidate blocks only the seeds that have its request and no withdrawal";
pub const LINEARIZABLE: &str = "register, dead and list are linearizable";
pub const DECIDED: &str = "all seeds agree on something new";
