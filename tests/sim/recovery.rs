//! Ordinary troubles from which a network heals without a restart: seeds that move, DNS that is
//! late or missing, seeds that are wiped or restored, and edits of CONFIG.
//!
//! No healthy member may vanish from any peer's list. Within 30 s after a trouble, a new peer has
//! joined, and each peer has got a lock. Odd numbers have a key.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::machine::claims::{ClaimRequest, ClaimTerm};
use rumormill::internals::proto::machine::config::{PeerConfig, SeedConfig};
use rumormill::internals::proto::machine::network::Network;

use super::chaos::{fast_config, for_all, must_cover, numbers, peer_addr};
use super::claims::{keep_log, write_log};
use super::conditions::Delay;
use super::disk::SeedState;
use super::keys::SeedFiles;
use super::node::{Kind, NodeId, seed_addr};
use super::programs::{ProgramId, Stage};
use super::settle::unsettled;
use super::tally::Tally;
use super::world::World;

const HEALS_WITHIN: Duration = Duration::from_secs(30);
const STEP: Duration = Duration::from_millis(100);
/// The number of seeds, running or not. They are the first nodes.
const SEEDS: usize = 8;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// The data directories of the seeds of one moment, and the seeds in force then.
type Backup = (Vec<NodeId>, BTreeMap<NodeId, (SeedState, SeedFiles)>);

struct Site {
    number: u64,
    world: World,
    rng: SmallRng,
    /// The seeds that the operator wants.
    seeds: Vec<NodeId>,
    /// The IP address of each seed.
    homes: Vec<Addr>,
    peers: Vec<NodeId>,
    /// The runs of peers that have listed each other: the observer, and then the member.
    listed: BTreeSet<[(NodeId, u32); 2]>,
    /// The number of addresses that were given to peers and to moved seeds.
    used: u8,
}

impl Site {
    /// These seeds with three peers.
    fn new(number: u64, has_names: bool, seeds: &[NodeId]) -> Self {
        let mut world = World::new(number);
        (world.keyed, world.disks_survive, world.keeps_identities) = (number % 2 == 1, true, true);
        keep_log(&mut world);
        let homes: Vec<Addr> = (0..).take(SEEDS).map(seed_addr).collect();
        for (id, home) in homes.iter().enumerate() {
            let name = Addr::named(&format!("seed-{id}.test"), 5000).unwrap();
            let addr = if has_names { name } else { *home };
            let mut config = SeedConfig::new(addr, Network::new("simulated", [addr]));
            config.probe_timeout = Duration::from_millis(300);
            world.add(addr, Kind::Seed(config));
            world.places.insert(*home, id);
        }
        let (rng, seeds) = (SmallRng::seed_from_u64(number), seeds.to_vec());
        let (peers, listed) = Default::default();
        let mut site = Self { number, world, rng, seeds, homes, peers, listed, used: 0 };
        site.update_dns(true);
        for id in site.seeds.clone() {
            site.write_config(id);
            site.world.start(id);
        }
        (0..2).for_each(|_| _ = site.add_peer());
        site.heals("the start");
        site
    }

    /// Restarts all nodes with the time limits that users have. The others are shorter.
    fn use_default_timing(&mut self) {
        for id in [self.seeds.clone(), self.peers.clone()].concat() {
            match &mut self.world.nodes[id].kind {
                Kind::Seed(config) => *config = SeedConfig::new(config.me, config.network.clone()),
                Kind::Peer(config) => {
                    *config = PeerConfig::new(config.me, config.network.clone()).gossip_count(0)
                }
                Kind::Script => {}
            }
            self.restart(id);
        }
        self.heals("a restart");
    }

    fn network(&self, seeds: &[NodeId]) -> Network {
        Network::new("simulated", seeds.iter().map(|id| self.world.nodes[*id].addr))
    }

    fn write_config(&mut self, id: NodeId) {
        self.write_seeds(id, &self.seeds.clone());
    }

    fn write_seeds(&mut self, id: NodeId, seeds: &[NodeId]) {
        let (network, now) = (self.network(seeds), self.world.now.millis());
        match &mut self.world.nodes[id].kind {
            Kind::Seed(config) => (config.network, config.written) = (network, now),
            Kind::Peer(config) => config.network = network,
            Kind::Script => {}
        }
    }

    fn update_dns(&mut self, for_peers: bool) {
        let names = self.world.nodes.iter().map(|node| node.addr);
        self.world.dns.of_seeds = names.zip(self.homes.iter().copied()).collect();
        if for_peers {
            self.world.dns.of_peers = self.world.dns.of_seeds.clone();
        }
    }

    fn add_peer(&mut self) -> NodeId {
        self.used += 1;
        let config = fast_config(peer_addr(self.used), &self.network(&self.seeds));
        let id = self.world.add(config.me, Kind::Peer(config));
        self.world.start(id);
        self.peers.push(id);
        id
    }

    fn fail(&self, what: &str) -> ! {
        write_log(&self.world, "recovery", self.number);
        panic!("number {}, at {}: {what}", self.number, self.world.now);
    }

    /// Lets time pass, in which no running peer may vanish from the list of another.
    fn pass(&mut self, time: Duration) {
        let end = self.world.now + time;
        while self.world.now < end {
            self.world.run_until(end.min(self.world.now + STEP));
            for (&one, &other) in
                self.peers.iter().flat_map(|a| self.peers.iter().map(move |b| (a, b)))
            {
                let [observer, member] = [one, other].map(|id| &self.world.nodes[id]);
                let (Some(peer), Some(run)) = (observer.peer(), member.incarnation()) else {
                    continue;
                };
                let pair = [(one, observer.life), (other, member.life)];
                match peer.members().alive(&member.addr) {
                    Some(record) if record.incarnation == run => _ = self.listed.insert(pair),
                    None if self.listed.contains(&pair) => {
                        self.fail(&format!("{} has lost {}", observer.addr, member.addr))
                    }
                    _ => {}
                }
            }
        }
    }

    fn pause(&mut self, millis: Range<u64>) {
        let time = Duration::from_millis(self.rng.random_range(millis));
        self.pass(time);
    }

    /// Waits until `lacks` finds nothing any more.
    fn wait(&mut self, what: &str, mut lacks: impl FnMut(&mut Self) -> Option<String>) {
        let start = self.world.now;
        while let Some(lack) = lacks(self) {
            if self.world.now >= start + HEALS_WITHIN {
                self.fail(&format!("30 s after {what}: {lack}"));
            }
            self.pass(STEP);
        }
    }

    fn claim(&mut self, peer: NodeId, name: &str, lease: Duration) -> ProgramId {
        let request = ClaimRequest { name: name.into(), lease, wait: secs(600) };
        self.world.claim(peer, request, ClaimTerm::Program)
    }

    fn stage(&self, program: ProgramId) -> Stage {
        self.world.programs.as_ref().unwrap().all[program].stage
    }

    fn holds(&self, program: ProgramId) -> bool {
        matches!(self.stage(program), Stage::Holds { until, .. } if self.world.now < until)
    }

    /// Takes a lock that must be kept.
    fn hold(&mut self, lease: Duration) -> ProgramId {
        let name = format!("kept at {}", self.world.now);
        let program = self.claim(self.peers[0], &name, lease);
        self.wait("a claim", |site| (!site.holds(program)).then(|| "no grant".to_owned()));
        program
    }

    fn release(&mut self, program: ProgramId) {
        if !self.holds(program) {
            self.fail("a lock has ended");
        }
        self.world.finish_program(program);
    }

    /// The first node that does not have the seeds that the operator wants.
    fn without_the_list(&self) -> Option<String> {
        let (wanted, nodes) = (self.network(&self.seeds), &self.world.nodes);
        let number = nodes[self.seeds[0]].network().map(Network::told_number);
        let has_it = |id: &&NodeId| {
            let network = nodes[**id].network();
            network
                .is_some_and(|it| it.seeds() == wanted.seeds() && Some(it.told_number()) == number)
        };
        let removed = (0..SEEDS).find(|id| nodes[*id].is_up() && !self.seeds.contains(id));
        let id =
            self.seeds.iter().chain(&self.peers).find(|id| !has_it(id)).copied().or(removed)?;
        let list = nodes[id].network().map(|it| (it.told_number(), Addr::join(it.seeds())));
        Some(format!("{} has the list {list:?}", nodes[id].addr))
    }

    fn heals(&mut self, what: &'static str) {
        self.world.tally.one(what);
        self.world.note(0, || format!("== the end of {what}"));
        if self.peers.len() > 4 {
            let last = self.peers.remove(4);
            self.world.crash(last);
        }
        self.add_peer();
        let (now, peers) = (self.world.now, self.peers.clone());
        let claim = |site: &mut Self, id| site.claim(id, &format!("{id} at {now}"), secs(5));
        let mut programs: Vec<ProgramId> = peers.iter().map(|id| claim(self, *id)).collect();
        self.wait(what, |site| {
            // A network that is given up may have granted one, which then ends.
            for (program, id) in programs.iter_mut().zip(&peers) {
                if site.stage(*program) != Stage::Waits && !site.holds(*program) {
                    site.world.finish_program(*program);
                    *program = claim(site, *id);
                }
            }
            let waits = programs.iter().position(|it| !site.holds(*it));
            let waits = waits.map(|at| format!("node {} has no lock", site.peers[at]));
            let unsettled = || unsettled(&site.world).first().map(ToString::to_string);
            site.without_the_list().or(waits).or_else(unsettled)
        });
        programs.into_iter().for_each(|program| self.world.finish_program(program));
    }

    fn restart(&mut self, id: NodeId) {
        self.world.crash(id);
        self.pause(5..300);
        self.world.start(id);
    }

    /// Starts seeds in any order, with pauses.
    fn start_seeds(&mut self, mut seeds: Vec<NodeId>) {
        seeds.shuffle(&mut self.rng);
        for id in seeds {
            self.world.start(id);
            self.pause(0..1_500);
        }
    }

    fn stop_seeds(&mut self) {
        (0..SEEDS).for_each(|id| self.world.crash(id));
    }

    // Addresses.

    fn move_seed(&mut self, id: NodeId, to: Addr) {
        self.world.crash(id);
        let before = std::mem::replace(&mut self.homes[id], to);
        self.world.places.retain(|at, node| (*at, *node) != (before, id));
        self.world.places.insert(to, id);
    }

    /// Two seeds restart with each other's IP. A peer starts before DNS has followed.
    fn swap_addresses(&mut self) {
        let two: Vec<NodeId> = self.seeds.sample(&mut self.rng, 2).copied().collect();
        let homes: Vec<Addr> = two.iter().rev().map(|id| self.homes[*id]).collect();
        two.iter().zip(homes).for_each(|(id, home)| self.move_seed(*id, home));
        self.start_seeds(two);
        self.add_peer();
        self.pause(1_000..10_000);
        self.update_dns(true);
        self.heals("swapped addresses");
    }

    /// Each seed restarts at a new IP as soon as the one before it is ready, as in a rollout of
    /// Kubernetes. Its old address stays silent, and the DNS of the peers lags. A lock with the
    /// default lease is kept.
    fn roll_seeds(&mut self, downtime: Range<u64>) {
        let lock = (self.seeds.len() >= 3).then(|| self.hold(secs(5)));
        for id in self.seeds.clone() {
            self.used += 1;
            self.world.dns.silent.insert(self.homes[id]);
            self.move_seed(id, ([10, 0, 2, self.used], 5000).into());
            self.pause(downtime.clone());
            self.world.start(id);
            self.update_dns(false);
            self.wait("a move", |site| {
                let is_ready = site.world.nodes[id].seed()?.readiness().ready;
                (!is_ready).then(|| format!("seed {id} is not ready"))
            });
        }
        self.pass(secs(10));
        if let Some(lock) = lock {
            self.release(lock);
        }
        self.update_dns(true);
        self.heals("late DNS");
    }

    /// No name resolves. A peer loses all its connections, and another node restarts.
    fn lose_dns(&mut self) {
        self.pass(secs(12));
        let lock = self.hold(secs(10));
        self.world.dns = Default::default();
        self.world.break_links_of(self.peers[0]);
        let other = *[self.seeds[0], self.peers[1]].choose(&mut self.rng).unwrap();
        self.restart(other);
        self.pass(secs(15));
        self.release(lock);
        if !self.world.nodes[self.peers[1]].peer().unwrap().is_registered() {
            self.fail("a peer is not registered without DNS");
        }
        self.update_dns(true);
        self.heals("missing DNS");
    }

    /// A machine vanishes, and a peer of another network gets its address.
    fn reuse_address(&mut self) {
        let gone = self.peers.pop().unwrap();
        let addr = self.world.nodes[gone].addr;
        let other = Network::new("other", [([10, 9, 9, 9], 5000).into()]);
        self.world.crash(gone);
        let stranger = self.world.add(addr, Kind::Peer(fast_config(addr, &other)));
        self.world.start(stranger);
        self.wait("a reused address", |site| {
            let peers = site.peers.iter().filter_map(|id| site.world.nodes[*id].peer());
            let lists = peers.filter(|peer| peer.members().alive(&addr).is_some()).count();
            (lists > 0).then(|| format!("{lists} peers list {addr}"))
        });
        self.world.crash(stranger);
        self.heals("a reused address");
    }

    // Lost data.

    fn back_up(&mut self) -> Backup {
        let copy = |id: &NodeId| {
            let mut files = self.world.seed_files.get(id).cloned().unwrap_or_default();
            files.keep(self.world.nodes[*id].network().unwrap());
            (*id, (self.world.disks[id].kept.clone(), files))
        };
        (self.seeds.clone(), self.seeds.iter().map(copy).collect())
    }

    /// Gives these seeds their directories from a backup, or empty ones. Each keeps its identity.
    fn put_back(&mut self, seeds: &[NodeId], (_, dirs): &Backup) {
        for id in seeds {
            self.world.lose_disk(*id);
            if let Some((state, files)) = dirs.get(id).cloned() {
                self.world.disks.entry(*id).or_default().kept = state;
                self.world.seed_files.insert(*id, files);
            }
        }
    }

    fn restore(&mut self, backup: &Backup) {
        self.stop_seeds();
        let seeds = self.seeds.clone();
        self.put_back(&seeds, backup);
        if self.rng.random() {
            // CONFIG is in the backup too.
            let old = seeds.iter().filter(|id| backup.0.contains(id));
            old.for_each(|id| self.write_seeds(*id, &backup.0));
        }
        self.pause(0..5_000);
        self.start_seeds(seeds.clone());
        self.heals("restored seeds");
        for id in seeds {
            self.write_config(id);
            self.world.hangup(id);
        }
    }

    /// All seeds lose their disks. With a key they may lose their identities too, and then the
    /// operator has to decide at each peer.
    fn wipe(&mut self) {
        self.stop_seeds();
        let (seeds, keeps_identities) = (self.seeds.clone(), self.rng.random_bool(0.5));
        for id in self.peers.clone().into_iter().filter(|_| !keeps_identities) {
            self.write_config(id);
        }
        (self.world.keeps_identities, self.world.tells_peers) = (keeps_identities, true);
        self.put_back(&seeds, &Backup::default());
        self.world.keeps_identities = true;
        self.pause(0..5_000);
        self.start_seeds(seeds);
        self.heals("wiped seeds");
    }

    /// One seed loses its disk and its identity. The operator tells only the seeds.
    fn renew_identity(&mut self) {
        let (id, lock) = (*self.seeds.choose(&mut self.rng).unwrap(), self.hold(secs(5)));
        self.world.crash(id);
        (self.world.keeps_identities, self.world.tells_peers) = (false, false);
        self.world.lose_disk(id);
        self.world.keeps_identities = true;
        self.world.start(id);
        self.wait("a new identity", |site| {
            let peers = site.peers.iter().filter_map(|id| site.world.nodes[*id].peer());
            let (addr, identity) = (site.world.nodes[id].addr, site.world.identity(id));
            let refusing = peers.filter(|peer| peer.network().identity(&addr) != identity).count();
            (refusing > 0).then(|| format!("{refusing} peers have the old one"))
        });
        self.heals("a new identity");
        self.release(lock);
    }

    // CONFIG.

    fn change_seeds(&mut self, wanted: &[NodeId]) {
        self.request_seeds(wanted);
        self.heals("an edit of CONFIG");
    }

    /// Gives all seeds a new CONFIG, by SIGHUP or by a restart. The peers keep their old one.
    fn request_seeds(&mut self, wanted: &[NodeId]) {
        let before = std::mem::replace(&mut self.seeds, wanted.to_vec());
        let added: Vec<NodeId> = wanted.iter().copied().filter(|id| !before.contains(id)).collect();
        added.iter().chain(&before).for_each(|id| self.write_config(*id));
        if self.rng.random_bool(0.3) {
            self.stop_seeds();
            self.start_seeds([before, added].concat());
        } else {
            let mut all = [before, added.clone()].concat();
            all.shuffle(&mut self.rng);
            for id in all {
                if added.contains(&id) {
                    self.world.start(id)
                } else {
                    self.world.hangup(id)
                }
                self.pause(0..1_500);
            }
        }
    }

    fn edit_config(&mut self) {
        let mut wanted = vec![*self.seeds.choose(&mut self.rng).unwrap()];
        for id in 0..SEEDS {
            let chance = if self.seeds.contains(&id) { 0.7 } else { 0.25 };
            if wanted.len() < 5 && !wanted.contains(&id) && self.rng.random_bool(chance) {
                wanted.push(id);
            }
        }
        self.change_seeds(&wanted);
    }
}

const TROUBLES: [&str; 9] = [
    "swapped addresses",
    "late DNS",
    "missing DNS",
    "a reused address",
    "restored seeds",
    "wiped seeds",
    "a new identity",
    "an edit of CONFIG",
    "a restart",
];

fn run(number: u64) -> Tally {
    let _bounds = super::bounds::draw(number);
    let has_names = number % 4 < 2;
    let first = [0, 1, 2, 3, 4];
    let mut site = Site::new(number, has_names, &first[..[3, 3, 1, 5, 3][number as usize % 5]]);
    let mut backup = site.back_up();
    for _ in 0..4 {
        site.pause(0..3_000);
        match site.rng.random_range(0..11) {
            0 if has_names && site.seeds.len() > 1 => site.swap_addresses(),
            1 if has_names => site.roll_seeds(0..2_000),
            2 if has_names => site.lose_dns(),
            3 => site.reuse_address(),
            4 | 5 => site.restore(&backup),
            6 => {
                site.wipe();
                backup = site.back_up();
            }
            7 if site.world.keyed && site.seeds.len() >= 3 => site.renew_identity(),
            8 => {
                let id = *site.peers.choose(&mut site.rng).unwrap();
                site.restart(id);
                site.heals("a restart");
            }
            _ => site.edit_config(),
        }
    }
    site.world.tally
}

#[test]
fn networks_with_moved_and_forgetful_seeds_keep_invariants_and_heal() {
    let (numbers, mut tally) = (numbers(24, 300), Tally::default());
    for_all(numbers.clone(), run).iter().for_each(|of_run| tally.merge(of_run));
    println!("{tally}");
    let missing: Vec<_> = TROUBLES.iter().filter(|what| tally.get(what) == 0).collect();
    assert!(!must_cover(&numbers, 24, 600) || missing.is_empty(), "never happened: {missing:?}");
}

/// Rare orders of starts after a restore or an edit, in which seeds have founded a second network.
#[test]
fn seeds_heal_in_rare_orders_of_their_starts() {
    for number in [757, 1243, 1572, 2662, 3827, 4037, 4087, 6314, 7791, 8855, 9810] {
        run(number);
    }
}

/// Runs a case without a key and with one.
fn both(case: impl Fn(u64) + Sync) {
    for_all(numbers(2, 40), case);
}

fn count(site: &Site, words: &str) -> usize {
    site.world.trace.words().matches(words).count()
}

#[test]
fn a_peer_with_its_old_config_finds_seeds_that_were_all_replaced() {
    both(|number| {
        let mut site = Site::new(number, false, &[0, 1, 2]);
        [[1, 2, 3], [2, 3, 4], [3, 4, 5]].iter().for_each(|seeds| site.change_seeds(seeds));
        site.restart(site.peers[0]);
        site.heals("a restart");
    });
}

#[test]
fn a_rollout_of_the_seeds_that_waits_for_readiness_costs_no_lock() {
    for_all(numbers(20, 100), |number| {
        let mut site = Site::new(number, true, &[0, 1, 2]);
        site.use_default_timing();
        site.roll_seeds(1_000..20_000);
    });
}

/// The steps of `.ci/kubernetes`, whose emulated machine stops each process for seconds at a time.
#[test]
fn two_more_seeds_and_two_less_cost_no_lock_on_a_starved_machine() {
    for_all(numbers(6, 60), |number| {
        let mut site = Site::new(number, true, &[0, 1, 2]);
        site.use_default_timing();
        site.world.conditions.is_orderly = true;
        site.world.conditions.disk =
            Delay::between(Duration::from_millis(20), Duration::from_millis(200));
        let lock = site.hold(secs(20));
        for seeds in [&[0, 1, 2, 3, 4][..], &[0, 1, 2]] {
            site.request_seeds(seeds);
            for _ in 0..12 {
                let mut stopped = vec![0, 1, 2, 3, 4, site.peers[0]];
                stopped.retain(|_| site.rng.random());
                stopped.iter().for_each(|id| site.world.hang(*id));
                site.pause(200..3_000);
                stopped.iter().for_each(|id| site.world.resume(*id));
                site.pause(100..1_000);
            }
            site.wait("an edit of CONFIG", |site| site.without_the_list());
        }
        site.release(lock);
    });
}

/// Each seed with the new CONFIG proposes the next list, and an attempt takes longer than the
/// shortest backoff.
#[test]
fn seeds_with_slow_disks_agree_on_a_new_list() {
    for_all(numbers(6, 60), |number| {
        let mut site = Site::new(number, false, &[0, 1, 2]);
        site.use_default_timing();
        let write = Duration::from_millis([150, 400, 900][number as usize % 3]);
        site.world.conditions.disk = Delay::between(write / 2, write);
        site.request_seeds(&[0, 1, 2, 3, 4]);
        site.pass(write * 40);
        site.wait("an edit of CONFIG", |site| site.without_the_list());
    });
}

#[test]
fn a_peer_that_slept_while_all_seeds_were_replaced_learns_the_list_from_the_members() {
    both(|number| {
        let mut site = Site::new(number, number % 4 < 2, &[0, 1, 2]);
        let sleeper = site.peers.remove(0);
        site.world.hang(sleeper);
        // Otherwise the lists would wait in its connections.
        site.world.break_links_of(sleeper);
        for seeds in [[1, 2, 3], [2, 3, 4], [3, 4, 5]] {
            site.request_seeds(&seeds);
            site.wait("an edit of CONFIG", |site| site.without_the_list());
        }
        site.world.resume(sleeper);
        site.wait("the sleep", |site| {
            let peer = site.world.nodes[sleeper].peer()?;
            let has_list = peer.network().seeds() == site.network(&site.seeds).seeds();
            (!has_list).then(|| "it has the old list".to_owned())
        });
        // The seeds have rightly declared it dead, so it needs a new incarnation first.
        site.pass(secs(10));
        site.peers.insert(0, sleeper);
        site.heals("the sleep");
    });
}

/// Nothing but the peers knows of the change. The holder's lease outlasts the restore.
#[test]
fn peers_teach_restored_seeds_and_a_held_name_is_not_granted_again() {
    both(|number| {
        let mut site = Site::new(number, false, &[0, 1, 2]);
        let backup = site.back_up();
        site.change_seeds(&[0, 1]);
        let holder = site.claim(site.peers[0], "job", secs(60));
        site.pass(secs(1));
        let rival = site.claim(site.peers[1], "job", secs(60));
        site.stop_seeds();
        site.put_back(&[0, 1, 2], &backup);
        (0..3).for_each(|id| site.write_seeds(id, &backup.0));
        site.start_seeds(vec![0, 1, 2]);
        site.heals("restored seeds");
        assert_eq!(site.world.seed_list_in_force().unwrap().number, 2);
        assert!(site.holds(holder) && !site.holds(rival), "number {number}");
        site.wait("restored seeds", |site| {
            site.world.nodes[2].seed().map(|_| "the removed seed runs".to_owned())
        });
    });
}

#[test]
fn wiped_seeds_do_not_take_a_removed_seed_back() {
    for wiped_config in [&[0, 1][..], &[0, 1, 2]] {
        both(|number| {
            let mut site = Site::new(number, false, &[0, 1, 2]);
            site.seeds.pop();
            for id in [0, 1] {
                site.write_config(id);
                site.world.hangup(id);
            }
            site.heals("a removal");
            site.stop_seeds();
            site.put_back(&[0, 1], &Backup::default());
            (0..2).for_each(|id| site.write_seeds(id, wiped_config));
            site.start_seeds(vec![0, 1, 2]);
            site.heals("wiped seeds");
        });
    }
}

#[test]
fn without_a_quorum_of_the_newest_list_the_operator_decides() {
    both(|number| {
        let mut site = Site::new(number, false, &[0, 1, 2]);
        let backup = site.back_up();
        site.change_seeds(&[2, 3, 4]);
        site.stop_seeds();
        site.seeds = backup.0.clone();
        site.put_back(&[0, 1, 2], &backup);
        (0..3).for_each(|id| site.write_config(id));
        site.world.trace.in_words();
        site.start_seeds(vec![0, 1, 2]);
        site.pass(secs(40));
        assert_eq!(site.world.seed_list_in_force().unwrap().number, 1, "no seed has retired");
        assert!(count(&site, "write the present seeds") >= site.peers.len());
        assert!(count(&site, "peers have this later list") > 0);
        for id in site.peers.clone() {
            site.write_config(id);
            site.world.hangup(id);
        }
        site.heals("a decision");
    });
}

fn grow_from_one_seed(number: u64) {
    let mut site = Site::new(number, false, &[0]);
    site.stop_seeds();
    site.seeds = (0..if number % 4 < 2 { 3 } else { 7 }).collect();
    site.seeds.clone().into_iter().for_each(|id| site.write_config(id));
    site.start_seeds(site.seeds.clone());
    site.heals("an edit of CONFIG");
}

#[test]
fn one_seed_becomes_three_or_seven_in_any_order_of_their_starts() {
    for_all(numbers(8, 200), grow_from_one_seed);
}

/// In this run the last seed receives the first lists of both networks within one disk write.
#[test]
fn a_seed_that_starts_between_two_networks_joins_the_earlier_one() {
    grow_from_one_seed(74);
}

#[test]
fn several_changes_wait_for_a_quorum_with_that_config() {
    both(|number| {
        let mut site = Site::new(number, false, &[0, 1, 2]);
        site.seeds = (0..7).collect();
        site.world.trace.in_words();
        [0, 3, 4, 5, 6].into_iter().for_each(|id| site.write_config(id));
        site.world.hangup(0);
        site.start_seeds(vec![3, 4, 5, 6]);
        site.pass(secs(20));
        assert_eq!(site.world.seed_list_in_force().unwrap().seeds.len(), 3);
        assert_eq!(count(&site, "founding a new network"), 0);
        assert!(count(&site, "give this CONFIG and SIGHUP to a quorum") > 0);
        for id in [1, 2] {
            site.write_config(id);
            site.world.hangup(id);
        }
        site.heals("an edit of CONFIG");
    });
}

#[test]
fn a_seed_that_was_removed_while_stopped_returns_with_a_later_config() {
    both(|number| {
        let mut site = Site::new(number, false, &[0, 1, 2]);
        for seeds in [vec![0, 1], vec![0, 1, 2]] {
            site.stop_seeds();
            site.seeds = seeds.clone();
            seeds.iter().for_each(|id| site.write_config(*id));
            site.start_seeds(seeds);
            site.heals("an edit of CONFIG");
        }
        assert!(site.world.nodes[2].seed().is_some(), "the third seed runs");
    });
}

#[test]
fn cutting_config_to_one_seed_warns_and_both_fixes_work() {
    for begins_afresh in [false, true] {
        both(|number| {
            let mut site = Site::new(number, false, &[0, 1, 2]);
            site.stop_seeds();
            site.seeds = vec![0];
            site.world.trace.in_words();
            for id in [0, 1, 2].into_iter().chain(site.peers.clone()) {
                site.write_config(id);
                site.world.crash(id);
            }
            site.peers.clone().into_iter().chain([0]).for_each(|id| site.world.start(id));
            site.pass(secs(20));
            assert_eq!(count(&site, "start the old seeds once with this CONFIG, or remove the"), 1);
            if begins_afresh {
                site.stop_seeds();
                site.put_back(&[0], &Backup::default());
            }
            site.start_seeds(if begins_afresh { vec![0] } else { vec![1, 2] });
            site.heals("an edit of CONFIG");
        });
    }
}

#[test]
fn a_request_survives_a_restart_and_an_old_config_is_none() {
    both(|number| {
        let mut site = Site::new(number, false, &[0, 1, 2]);
        site.seeds.push(3);
        // Two seeds are the quorum that needs the new CONFIG.
        for id in [0, 1] {
            site.write_config(id);
            site.world.hangup(id);
        }
        site.pass(secs(3));
        (0..3).for_each(|id| site.restart(id));
        site.write_config(2);
        site.write_config(3);
        site.world.start(3);
        site.world.hangup(2);
        site.heals("an edit of CONFIG");

        site.seeds.push(4);
        for id in [0, 1, 2, 4] {
            site.write_config(id);
            site.world.hangup(id);
        }
        site.world.start(4);
        site.heals("an edit of CONFIG");
        site.write_seeds(3, &[0, 1, 2, 3]);
        site.restart(3);
        site.world.hangup(3);
        site.pass(secs(10));
        site.heals("a touched CONFIG");
    });
}

#[test]
fn a_replaced_seed_returns_with_its_old_config_only_if_the_others_want_it() {
    both(|number| {
        let mut site = Site::new(number, false, &[0, 1, 2]);
        site.seeds = vec![0, 1, 3];
        [0, 1, 3].into_iter().for_each(|id| site.write_config(id));
        [0, 1].into_iter().for_each(|id| site.world.hangup(id));
        site.world.start(3);
        site.heals("an edit of CONFIG");
        site.write_seeds(2, &[0, 1, 2]);
        site.world.start(2);
        site.heals("a touched CONFIG");
        site.pass(secs(1));
        assert!(site.world.nodes[2].seed().is_none_or(|it| !it.readiness().ready), "no seed");
        site.change_seeds(&[0, 1, 2]);
    });
}

#[test]
fn seeds_that_are_newer_than_the_backup_do_not_keep_a_network_of_their_own() {
    both(|number| {
        let mut site = Site::new(number, false, &[0]);
        let backup = site.back_up();
        site.change_seeds(&[0, 1, 2]);
        site.stop_seeds();
        site.put_back(&[0, 1, 2], &backup);
        site.write_seeds(0, &[0]);
        site.start_seeds(vec![1, 2]);
        site.pass(secs(15));
        site.world.start(0);
        site.heals("restored seeds");
    });
}

#[test]
fn mistyped_seeds_do_not_block_a_real_one() {
    let mut site = Site::new(0, false, &[0, 1, 2]);
    for typo in 4..SEEDS {
        site.write_seeds(0, &[0, 1, 2, typo]);
        site.world.hangup(0);
        site.pass(secs(2));
    }
    site.change_seeds(&[0, 1, 2, 3]);
}
