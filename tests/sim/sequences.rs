//! Short sequences of start, write, clean stop, kill and wipe, for up to three peers
//! (docs/CONTRACT.md#empty-replicas).
//!
//! Each sequence runs in a world of its own, with default settings. Two judges look at its end: no
//! peer reports the key as absent by mistake, and no peer waits without need. They go by the disks
//! and the machines, and know nothing of the peers' reasons.
//!
//! Every sequence up to a length is run. A longer one is continued only if it has reached a state
//! that no other one has. `RUMORMILL_SEQUENCE_STEPS` sets that length, and lets the longer ones go
//! on until no state is new.

use std::collections::BTreeSet;
use std::time::Duration;

use rumormill::internals::proto::kv::request::{ClientRequest, Request, StoreError};
use rumormill::internals::proto::machine::commands::ToHost;
use rumormill::internals::proto::machine::config::{Membership, PeerConfig};
use rumormill::internals::proto::machine::network::Network;
use rumormill::internals::proto::peer::PeerMachine;

use super::chaos::{for_all, peer_addr};
use super::conditions::Vacancy;
use super::node::{Kind, NodeId, State, seed_addr};
use super::order::{as_holder, read, release, take};
use super::workload::{Workload, value};
use super::world::{LEAVE, Replied};
use crate::support::depth::from_env;

const PEERS: usize = 3;
const SECOND: Duration = Duration::from_secs(1);
/// Time for a start, and between two steps.
const SHORT: Duration = Duration::from_secs(3);
/// Time in which a network gets over a machine that has lost power, and each time limit ends.
const LONG: Duration = Duration::from_secs(25);

/// How the peers find each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Joining {
    Seeds,
    /// Each peer names the first one, which so names itself.
    First,
    /// All peers share one list of contacts.
    All,
    /// Each peer names the two others.
    Others,
}

#[derive(Clone, Copy, Debug)]
struct Setting {
    joining: Joining,
    is_durable: bool,
    /// Whether the machine of a killed peer falls silent. Otherwise it refuses connections.
    loses_power: bool,
}

impl Setting {
    fn contacts(self, place: usize) -> Vec<usize> {
        match self.joining {
            Joining::Seeds => Vec::new(),
            Joining::First => vec![0],
            Joining::All => (0..PEERS).collect(),
            Joining::Others => (0..PEERS).filter(|other| *other != place).collect(),
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Start(usize),
    Write(usize),
    Stop(usize),
    Kill(usize),
    Wipe(usize),
}

/// What can be seen of a peer and its machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Seen {
    runs: bool,
    is_ready: bool,
    exports: bool,
    is_silent: bool,
    /// Whether it has run since its disk was new.
    has_files: bool,
    /// Whether its replica has the key, or else its disk.
    has_key: bool,
    /// Whether its disk had the key when it ended. Only its next start shows a wipe to the others.
    has_left_key: bool,
    /// Whether its present run has begun with the files of an earlier one.
    has_returned: bool,
    /// Whether another machine has lost power during its present run.
    has_lost_member: bool,
}

struct Run {
    setting: Setting,
    load: Workload,
    peers: [Seen; PEERS],
    /// Number of the peers that have been started.
    used: usize,
}

impl Run {
    fn new(setting: Setting) -> Self {
        let seeds = u8::from(setting.joining == Joining::Seeds);
        let mut load = Workload::new(0, seeds, 0);
        load.world.checks = None;
        load.other_replies = Some(Vec::new());

        let network = Network::new("simulated", (0..seeds).map(seed_addr));
        let address = |place: usize| peer_addr(place.try_into().unwrap());
        for place in 0..PEERS {
            let mut config = PeerConfig::new(address(place), network.clone()).gossip_count(0);
            if seeds == 0 {
                let contacts = setting.contacts(place).into_iter().map(address);
                config = config.membership(Membership::Open(contacts.collect()));
            }

            let id = load.world.add(address(place), Kind::Peer(config));
            load.world.ephemeral |= u64::from(!setting.is_durable) << id;
            load.peers.push(id);
        }
        Self { setting, load, peers: Default::default(), used: 0 }
    }

    fn machine(&self, place: usize) -> Option<&PeerMachine> {
        self.load.world.nodes[self.load.peers[place]].peer()
    }

    fn running(&self) -> Vec<usize> {
        (0..PEERS).filter(|place| self.machine(*place).is_some()).collect()
    }

    /// Begins a step. A stop is over when this returns.
    fn take(&mut self, step: Step) {
        let ids = self.load.peers.clone();
        match step {
            Step::Start(place) => {
                self.load.world.conditions.vacancies.remove(&ids[place]);
                self.load.world.start(ids[place]);
                self.used = self.used.max(place + 1);

                let has_returned = self.peers[place].has_files;
                self.peers[place] = Seen { has_files: true, has_returned, ..Seen::default() };
            }
            Step::Write(place) => self.write(ids[place]),
            Step::Stop(place) => {
                self.load.world.command(ids[place], LEAVE);
                let has_ended = |load: &Workload| load.world.nodes[ids[place]].state == State::Down;
                self.load.run_until(LONG, has_ended).expect("it stops");
                self.ended(place);
            }
            Step::Kill(place) if self.setting.loses_power => {
                self.load.world.conditions.vacancies.insert(ids[place], Vacancy::Vanished);
                self.load.world.vanish(ids[place]);
                self.peers.iter_mut().for_each(|peer| peer.has_lost_member = peer.runs);
                self.ended(place);
                self.peers[place].is_silent = true;
            }
            Step::Kill(place) => {
                self.load.world.crash(ids[place]);
                self.ended(place);
            }
            Step::Wipe(place) => {
                self.load.world.lose_replica_disk(ids[place]);
                self.peers[place].has_files = false;
            }
        }
        self.look();
    }

    /// Whether the writes are those of a job under a lock.
    fn uses_lock(&self) -> bool {
        self.setting.joining == Joining::Seeds && !self.setting.is_durable
    }

    fn write(&mut self, id: NodeId) {
        let put = Request::put("k", value(1));
        if self.uses_lock() {
            let (held, ..) = take(&mut self.load, id, "job");
            as_holder(&mut self.load, id, &held, put).expect("the job writes");
            release(&mut self.load, id, held);
        } else {
            self.load.world.command(id, ClientRequest::plain(u64::MAX, put, None));
        }
    }

    fn ended(&mut self, place: usize) {
        let has_files = self.setting.is_durable;
        let has_left_key = has_files && self.peers[place].has_key;
        self.peers[place] = Seen { has_files, has_left_key, ..Seen::default() };
    }

    /// Updates `peers` from the machines and the disks.
    fn look(&mut self) {
        for (seen, id) in self.peers.iter_mut().zip(&self.load.peers) {
            let machine = self.load.world.nodes[*id].peer();
            let disk = self.load.world.replica_disks.get(id);
            seen.runs = machine.is_some();
            seen.is_ready = machine.is_some_and(PeerMachine::is_ready);
            seen.exports = machine.is_some_and(|peer| peer.export_refusal().is_none());
            seen.has_key = match machine {
                Some(peer) => peer.replica().store().keys().len() > 0,
                None => disk.is_some_and(|disk| disk.kept.bytes() > 0),
            };
        }
    }

    /// What can be seen of all peers. The order of those with equal contacts makes no difference.
    fn state(&self) -> [Seen; PEERS] {
        let mut peers = self.peers;
        peers[usize::from(self.setting.joining == Joining::First)..].sort();
        peers
    }

    /// The time that the network needs after a step.
    fn time_after(&self, step: Step) -> Duration {
        let is_power_cut = matches!(step, Step::Kill(_)) && self.setting.loses_power;
        match step {
            _ if self.running().is_empty() => SECOND / 10,
            _ if is_power_cut => LONG,
            Step::Start(_) => SHORT,
            _ => SECOND,
        }
    }

    /// The steps that are possible now, and change something. Peers that differ only by their
    /// address begin in order.
    fn next_steps(&self) -> Vec<Step> {
        let first_is_special = usize::from(self.setting.joining == Joining::First);
        let known = self.used.max(first_is_special) + 1;

        let mut steps = Vec::new();
        for (place, peer) in self.peers.iter().enumerate().take(known) {
            if peer.runs {
                steps.extend([Step::Stop(place), Step::Kill(place)]);
                steps.extend((peer.is_ready && !peer.has_key).then_some(Step::Write(place)));
            } else {
                steps.push(Step::Start(place));
                steps.extend(peer.has_files.then_some(Step::Wipe(place)));
            }
        }
        steps
    }

    /// Whether this peer can know of another one that may have the key.
    fn knows_of_key(&self, place: usize) -> bool {
        let mut others = (0..PEERS).filter(|other| *other != place && self.peers[*other].has_key);
        let contacts = self.setting.contacts(place);

        // Without seeds, a peer knows only its contacts. One that refuses connections is not
        // awaited.
        others.any(|other| {
            let Seen { runs, is_silent, .. } = self.peers[other];
            self.setting.joining == Joining::Seeds
                || (contacts.contains(&other) && (runs || is_silent))
        })
    }

    /// Whether a peer may report the key as absent although it knows of a machine that has it.
    fn is_absence_excused(&self, place: usize) -> bool {
        let is_key_served = self.peers.iter().any(|peer| peer.runs && peer.has_key);
        let names_itself = self.setting.contacts(place).contains(&place);
        let has_older_disk = self.peers[place].has_returned;
        self.setting.joining != Joining::Seeds && !is_key_served && (names_itself || has_older_disk)
    }

    /// Whether a peer has a reason not to be ready.
    fn may_wait(&self, place: usize) -> bool {
        let peer = self.peers[place];
        let is_key_served = self.peers.iter().any(|peer| peer.runs && peer.has_key);
        if self.setting.joining == Joining::Seeds {
            return !is_key_served && self.peers.iter().any(|peer| peer.has_left_key);
        }

        // Nothing shows what a silent contact has. A peer whose members are silent may itself be
        // cut off.
        let contacts = self.setting.contacts(place);
        let has_silent_contact = contacts.iter().any(|contact| self.peers[*contact].is_silent);
        let awaits_contact = has_silent_contact && !contacts.contains(&place) && !peer.has_key;
        let may_be_cut_off = peer.has_lost_member && self.running().len() == 1;
        awaits_contact || may_be_cut_off
    }

    /// The first judge. It reads the key at each peer for this time, and tries an export. A peer
    /// that ran before the last step gets that time to fetch the key.
    fn judge_absence(&mut self, step: Step, time: Duration) -> Result<(), String> {
        let end = self.load.world.now + time;
        while self.load.world.now < end {
            let interval = time / 12;
            let is_last = self.load.world.now + interval >= end;
            let mut judged = self.running();
            judged.retain(|place| is_last || matches!(step, Step::Start(it) if it == *place));

            self.look();
            judged.retain(|place| self.knows_of_key(*place));
            for &place in &judged {
                if self.peers[place].exports && !self.peers[place].has_key {
                    return Err(format!("peer {place} exports an empty store"));
                }
                let request = ClientRequest::plain(self.load.world.now.micros(), read(), None);
                if !self.is_absence_excused(place) {
                    self.load.world.command(self.load.peers[place], request);
                }
            }

            self.load.world.run_for(interval);
            for Replied { peer: id, reply, .. } in self.load.world.take_replies() {
                if matches!(reply, ToHost::Stored { reply: Err(StoreError::NotFound(_)), .. }) {
                    return Err(format!("node {id} reports the key as absent"));
                }
            }
        }
        self.look();
        Ok(())
    }

    /// The second judge: each peer gets ready unless it has a reason to wait, and jobs run.
    fn judge_waits(&mut self) -> Result<(), String> {
        for place in self.running() {
            let id = self.load.peers[place];
            if self.may_wait(place) {
                continue;
            }

            let is_ready = |load: &Workload| load.world.nodes[id].peer().unwrap().is_ready();
            if self.load.run_until(2 * LONG, is_ready).is_none() {
                let reason = self.machine(place).unwrap().readiness().reason;
                return Err(format!("peer {place} waits: {reason}"));
            }

            let has_silent = self.peers.iter().any(|peer| peer.is_silent);
            if !has_silent && let Some(reason) = self.machine(place).unwrap().export_refusal() {
                return Err(format!("peer {place} refuses an export: {reason}"));
            }

            if self.uses_lock() {
                let (held, ..) = take(&mut self.load, id, "job");
                let found = as_holder(&mut self.load, id, &held, read());
                if !matches!(found, Ok(_) | Err(StoreError::NotFound(_))) {
                    return Err(format!("a job at peer {place} fails: {found:?}"));
                }
                release(&mut self.load, id, held);
            }
        }
        Ok(())
    }
}

/// The end of a sequence that the judges have accepted.
struct Outcome {
    state: [Seen; PEERS],
    next_steps: Vec<Step>,
}

/// Runs and judges one sequence. A shorter one has shown that the `known` states are stable.
fn run(
    setting: Setting,
    steps: &[Step],
    known: &BTreeSet<[Seen; PEERS]>,
) -> Result<Outcome, String> {
    let mut run = Run::new(setting);
    let Some((&last, earlier)) = steps.split_last() else {
        return Ok(Outcome { state: run.state(), next_steps: run.next_steps() });
    };
    for &step in earlier {
        run.take(step);
        run.load.world.run_for(run.time_after(step));
        run.load.world.take_replies();
        run.look();
    }

    run.take(last);
    run.judge_absence(last, run.time_after(last))?;
    let outcome = Outcome { state: run.state(), next_steps: run.next_steps() };

    // No time limit may end a wait for the key.
    let lacks_key = |place: usize| !run.peers[place].has_key && run.knows_of_key(place);
    if run.running().into_iter().any(lacks_key) && !known.contains(&outcome.state) {
        run.judge_absence(last, LONG)?;
    }
    run.judge_waits()?;
    Ok(outcome)
}

/// Runs the sequences of one setting. Prints the failures, the shortest first, and returns their
/// number.
fn explore(setting: Setting) -> usize {
    // It takes seven steps to stop two peers that have the key, and to start one of them empty.
    // Only seeds can remember the other one then.
    let by_default = if setting.joining == Joining::Seeds { 7 } else { 5 };
    let (all_up_to, longest) = match from_env("RUMORMILL_SEQUENCE_STEPS") {
        Some(steps) => (usize::try_from(steps).unwrap(), usize::MAX),
        None => (4, by_default),
    };

    let mut states = BTreeSet::new();
    let mut failures = 0;
    let mut sequences = vec![Vec::new()];
    let mut count = 0;
    while !sequences.is_empty() {
        count += sequences.len();
        let outcomes = for_all(0..sequences.len() as u64, |index| {
            run(setting, &sequences[index as usize], &states)
        });

        for (steps, outcome) in std::mem::take(&mut sequences).into_iter().zip(outcomes) {
            let Outcome { state, next_steps } = match outcome {
                Ok(outcome) => outcome,
                Err(what) => {
                    println!("{setting:?}, {steps:?}: {what}");
                    failures += 1;
                    continue;
                }
            };

            let is_new = states.insert(state);
            if steps.len() < all_up_to || (is_new && steps.len() < longest) {
                sequences.extend(next_steps.into_iter().map(|next| [&steps[..], &[next]].concat()));
            }
        }
    }

    println!("{setting:?}: {count} sequences, {} states", states.len());
    failures
}

fn check(joining: Joining) {
    let mut failures = 0;
    for (is_durable, loses_power) in [(true, false), (true, true), (false, false), (false, true)] {
        failures += explore(Setting { joining, is_durable, loses_power });
    }
    assert_eq!(failures, 0);
}

#[test]
fn no_sequence_with_seeds_has_a_wrong_absence_or_a_needless_wait() {
    check(Joining::Seeds);
}

#[test]
fn no_sequence_with_one_contact_has_a_wrong_absence_or_a_needless_wait() {
    check(Joining::First);
}

#[test]
fn no_sequence_with_a_shared_list_has_a_wrong_absence_or_a_needless_wait() {
    check(Joining::All);
}

#[test]
fn no_sequence_with_the_others_as_contacts_has_a_wrong_absence_or_a_needless_wait() {
    check(Joining::Others);
}
