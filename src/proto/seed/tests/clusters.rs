//! Tests of several real seeds, which are connected by a wire that counts bytes.

use std::collections::{BTreeMap, VecDeque};

use super::super::electorate::{Transition, accept_statement};
use super::*;
use crate::net::codec;
use crate::proto::base::protocol_version::HIGHEST;
use crate::proto::base::signature::toy::Toy;
use crate::proto::machine::commands::{AboutSeeds, ConfiguredSeeds, SeedChange};
use crate::proto::machine::interface::OpenFailure;
use crate::proto::membership::registry::RETENTION;
use crate::proto::message::{Council, Hello};

/// Several seeds, each with a disk. Their connections deliver at once and in order.
pub(super) struct Cluster {
    seeds: Vec<Option<SeedMachine>>,
    disks: Vec<(BootstrapStage, Registry)>,
    now: Time,
    /// Maps each end of a connection to the other end. An end is (seed, connection number).
    wires: BTreeMap<(usize, Conn), (usize, Conn)>,
    inbox: VecDeque<(usize, Input<SeedCommand>)>,
    used: Conn,
    pub(super) network: Network,
    bytes: usize,
    /// Marks of the founding on each disk.
    founders: Vec<Vec<u64>>,
    /// Seed lists on each disk.
    pub(super) lists: Vec<KeptLists>,
    /// Copies that were set aside: the seed, and the number of records in its copy.
    aside: Vec<(usize, usize)>,
    pub(super) events: Vec<(usize, Event)>,
    /// Seeds that have stopped themselves.
    pub(super) stopped: Vec<usize>,
    /// Whether links are encrypted and votes signed.
    pub(super) signed: bool,
}

fn signer(id: usize) -> Toy {
    Toy(u8::try_from(id).unwrap())
}

impl Cluster {
    pub(super) fn of(count: u16) -> Self {
        let disks = (0..count).map(|_| (BootstrapStage::Fresh, Registry::new())).collect();
        Self {
            seeds: (0..count).map(|_| None).collect(),
            disks,
            now: NOW,
            wires: BTreeMap::new(),
            inbox: VecDeque::new(),
            used: 1,
            network: Network::new("test", (0..count).map(seed_addr)),
            bytes: 0,
            founders: vec![Vec::new(); usize::from(count)],
            lists: vec![KeptLists::default(); usize::from(count)],
            aside: Vec::new(),
            events: Vec::new(),
            stopped: Vec::new(),
            signed: false,
        }
    }

    pub(super) fn start(&mut self, id: usize) {
        self.start_with(id, self.network.clone(), 0);
    }

    /// Starts a seed with a CONFIG of its own that was written at this time.
    pub(super) fn start_with(&mut self, id: usize, network: Network, written: u64) {
        self.start_by(id, network, written, false);
    }

    /// Starts a seed with `--force-new-network`, if `forces` is set.
    pub(super) fn start_by(&mut self, id: usize, network: Network, written: u64, forces: bool) {
        let mut config = SeedConfig::new(seed_addr(u16::try_from(id).unwrap()), network);
        config.written = written;
        config.forces_new_network = forces;
        let (stage, registry) = self.disks[id].clone();
        let records = registry.iter().map(|(peer, record)| (*peer, record.clone()));
        let founders = self.founders[id].clone();
        let mut seed = SeedMachine::new(config, 7)
            .recovered(stage, founders, records)
            .with_lists(self.lists[id].clone());
        if self.signed {
            seed = seed.signing(Arc::new(signer(id)), []);
        }
        self.seeds[id] = Some(seed);
        self.inbox.push_back((id, Input::Start));
        self.run();
    }

    /// The seed reads its CONFIG again, as after SIGHUP.
    pub(super) fn configure(&mut self, id: usize, seeds: &[u16], written: u64) {
        let seeds = seeds.iter().copied().map(seed_addr).collect();
        let read = SeedCommand::Seeds(AboutSeeds::Config {
            read: ConfiguredSeeds { seeds, written },
            identities: None,
        });
        self.inbox.push_back((id, Input::Command(read)));
        self.run();
    }

    pub(super) fn kill(&mut self, id: usize) {
        self.seeds[id] = None;
        let broken: Vec<_> = self
            .wires
            .iter()
            .filter(|(from, to)| from.0 == id || to.0 == id)
            .map(|(from, _)| *from)
            .collect();
        for (from, conn) in broken {
            self.wires.remove(&(from, conn));
            self.inbox.push_back((from, Input::Closed { conn }));
        }
        self.run();
    }

    pub(super) fn lose_disk(&mut self, id: usize) {
        self.founders[id].clear();
        self.lists[id] = KeptLists::default();
        self.disks[id] = (BootstrapStage::Fresh, Registry::new());
    }

    pub(super) fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let wake = self.seeds.iter().flatten().filter_map(StateMachine::wake_at).min();
            match wake {
                Some(at) if at <= end => self.now = at.max(self.now),
                _ => break,
            }
            for id in 0..self.seeds.len() {
                self.inbox.push_back((id, Input::Tick));
            }
            self.run();
        }
        self.now = end;
    }

    fn run(&mut self) {
        while let Some((id, input)) = self.inbox.pop_front() {
            let Some(seed) = &mut self.seeds[id] else { continue };
            let mut effects = Vec::new();
            seed.handle(self.now, input, &mut effects);
            for effect in effects {
                self.perform(id, effect);
            }
        }
    }

    fn perform(&mut self, id: usize, effect: Effect) {
        match effect {
            Effect::Open { conn, to, hello, .. } => self.open(id, conn, to, hello),
            Effect::Answer { conn, answer } => {
                let Some((other, conn)) = self.wires.get(&(id, conn)).copied() else { return };
                let identity = self.signed.then(|| signer(id).identity());
                self.inbox.push_back(match OpenFailure::check(answer) {
                    Ok(welcome) => {
                        let welcome = Welcome { identity, ..welcome };
                        (other, Input::Opened { conn, welcome, version: HIGHEST })
                    }
                    Err(error) => (other, Input::OpenFailed { conn, error }),
                });
            }
            Effect::Send { conn, message } => self.send(id, conn, &message),
            Effect::SendMany { conns, message } => {
                conns.into_iter().for_each(|conn| self.send(id, conn, &message));
            }
            Effect::Persist { batch, changes } => self.persist(id, batch, changes),
            Effect::Log(event) => self.events.push((id, event)),
            Effect::Reply(never) => match never {},
            Effect::Stopped => self.stopped.push(id),
            Effect::Close { conn } => {
                if let Some((other, conn)) = self.wires.remove(&(id, conn)) {
                    self.wires.remove(&(other, conn));
                    self.inbox.push_back((other, Input::Closed { conn }));
                }
            }
        }
    }

    fn open(&mut self, id: usize, conn: Conn, to: Addr, hello: Hello) {
        let other = usize::from(to.port()) - 5000;
        let up = self.seeds.get(other).is_some_and(Option::is_some);
        if to.port() < 6000 && up {
            self.used += 2;
            self.wires.insert((id, conn), (other, self.used));
            self.wires.insert((other, self.used), (id, conn));
            self.inbox
                .push_back((other, Input::Incoming { conn: self.used, hello, version: HIGHEST }));
        } else if to.port() < 6000 {
            let error = OpenError::Unreachable;
            self.inbox.push_back((id, Input::OpenFailed { conn, error: error.into() }));
        } else {
            // Every member answers its probe.
            let welcome = Welcome {
                role: Role::Peer,
                from: to,
                incarnation: 1,
                leaving: false,
                clock: 0,
                identity: None,
            };
            self.inbox.push_back((id, Input::Opened { conn, welcome, version: HIGHEST }));
        }
    }

    fn persist(&mut self, id: usize, batch: u64, changes: Vec<SeedChange>) {
        let (stage, registry) = &mut self.disks[id];
        for change in changes {
            self.lists[id].keep(&change);
            match change {
                SeedChange::Record(peer, record) => {
                    registry.merge(peer, record);
                }
                SeedChange::Forget(peer, _) => {
                    registry.remove(&peer);
                }
                SeedChange::Standing(new) => *stage = new,
                SeedChange::Founders(marks) => self.founders[id].extend(marks),
                SeedChange::SetAside(_) => self.aside.push((id, registry.len())),
                SeedChange::Retire => {
                    (*stage, *registry) = (BootstrapStage::Fresh, Registry::new());
                    self.founders[id].clear();
                }
                SeedChange::Lists(_)
                | SeedChange::Vow(_)
                | SeedChange::Config(_)
                | SeedChange::Claim(_)
                | SeedChange::LastHolders(..)
                | SeedChange::HoldersMissed(_)
                | SeedChange::ForgetClaim { .. } => {}
            }
        }
        self.inbox.push_back((id, Input::Persisted { batch }));
    }

    fn send(&mut self, id: usize, conn: Conn, message: &Envelope) {
        let mut frame = Vec::new();
        codec::encode_envelope(message, codec::HIGHEST, &mut frame).expect("it fits a frame");
        self.bytes += frame.len();
        if let Some((other, conn)) = self.wires.get(&(id, conn)).copied() {
            self.inbox.push_back((other, Input::Received { conn, message: message.clone() }));
        }
    }

    /// A peer requests to be registered.
    pub(super) fn register(&mut self, id: usize, peer: Addr) {
        self.used += 2;
        let conn = self.used;
        let hello = self.network.hello(Role::Peer, peer, 1, Purpose::Membership);
        self.inbox.push_back((id, Input::Incoming { conn, hello, version: HIGHEST }));
        let message = Message::ToSeed(ToSeed::Register { request: 1, incarnation: 1 });
        self.inbox.push_back((id, Input::Received { conn, message: message.into() }));
        self.run();
    }

    /// Seed `from` sends seed `to` a message that no honest seed would send.
    fn lies(&mut self, from: usize, to: usize, message: Council) {
        let is_its_word = |(here, there): (&(usize, Conn), &(usize, Conn))| {
            here.0 == to && there.0 == from && here.1.is_multiple_of(2)
        };
        let conn = self.wires.iter().find(|wire| is_its_word(*wire)).unwrap().0.1;
        let message = Message::Council(message);
        self.inbox.push_back((to, Input::Received { conn, message: message.into() }));
        self.run();
    }

    pub(super) fn seed(&self, id: usize) -> &SeedMachine {
        self.seeds[id].as_ref().expect("it runs")
    }

    fn stages(&self) -> Vec<Option<BootstrapStage>> {
        self.seeds.iter().map(|seed| seed.as_ref().map(SeedMachine::stage)).collect()
    }

    fn assert_equal(&self) {
        for seed in self.seeds.iter().flatten() {
            assert_eq!(seed.registry().len(), self.seed(0).registry().len());
            assert_eq!(seed.registry(), self.seed(0).registry());
        }
    }
}

fn address(number: u32) -> Addr {
    // The ports lie above those of seeds. One IP has too few, so others follow.
    let [_, a, b, c] = (number / 50_000).to_be_bytes();
    let port = u16::try_from(6_000 + number % 50_000).unwrap();
    ([127, a, b, 1 + c], port).into()
}

fn alive(at: u64) -> Record {
    Record::plain(1, Status::Alive, at, vec![0, 1])
}

fn members(count: u32) -> Registry {
    let mut registry = Registry::new();
    (0..count).for_each(|number| drop(registry.replace(address(number), alive(1))));
    registry
}

const VOTING: Option<BootstrapStage> = Some(BootstrapStage::Voting);

#[test]
fn a_quorum_of_new_seeds_founds_the_network_and_one_alone_does_not() {
    let mut cluster = Cluster::of(3);
    cluster.start(0);
    cluster.pass(Duration::from_secs(5));
    assert_eq!(cluster.stages(), [Some(BootstrapStage::Fresh), None, None]);
    cluster.start(1);
    cluster.pass(Duration::from_secs(5));
    assert_eq!(cluster.stages(), [VOTING, VOTING, None]);
    cluster.start(2);
    assert_eq!(cluster.stages(), [VOTING, VOTING, VOTING]);
    let mut single = Cluster::of(1);
    single.start(0);
    assert_eq!(single.stages(), [VOTING]);
    assert!(single.seed(0).is_voting());
}

#[test]
fn a_seed_whose_disk_was_lost_votes_only_when_it_has_read_enough_others() {
    let mut cluster = Cluster::of(3);
    cluster.disks = vec![(BootstrapStage::Voting, members(50)); 3];
    (0..3).for_each(|id| cluster.start(id));
    assert!((0..3).all(|id| cluster.seed(id).is_voting()));
    cluster.kill(0);
    cluster.kill(1);
    cluster.lose_disk(0);
    cluster.start(0);
    cluster.pass(Duration::from_secs(60));
    // Of the seeds that run, only seed 2 has its disk. Seeds 0 and 1 may have granted changes that
    // it lacks.
    assert_eq!(cluster.stages(), [Some(BootstrapStage::Fresh), None, VOTING]);
    assert_eq!(cluster.seed(0).registry().len(), 50, "it reads all the same");
    cluster.start(1);
    cluster.pass(Duration::from_secs(5));
    assert_eq!(cluster.stages(), [VOTING, VOTING, VOTING]);
    cluster.assert_equal();
}

#[test]
fn records_are_accepted_after_a_majority_of_disks_is_lost_once_all_seeds_are_up() {
    // Over encrypted links no seed can check the remaining records, because seeds 0 and 1 have new
    // identities.
    for signed in [false, true] {
        let mut cluster = Cluster::of(3);
        cluster.signed = signed;
        cluster.disks[2] = (BootstrapStage::Voting, members(50));
        cluster.start(2);
        cluster.start(0);
        cluster.pass(Duration::from_secs(5));
        assert_eq!(cluster.stages(), [Some(BootstrapStage::Fresh), None, VOTING]);
        cluster.start(1);
        cluster.pass(Duration::from_secs(15));
        assert_eq!(cluster.stages(), [VOTING, VOTING, VOTING], "signed: {signed}");
        cluster.assert_equal();
        assert_eq!(cluster.seed(0).registry().len(), 50);
    }
}

#[test]
fn a_network_that_is_founded_again_is_logged_and_the_earlier_registry_is_kept() {
    let noted = |cluster: &Cluster, what: &'static str| {
        let is = |event: &Event| matches!(event, Event::Note { what: told, .. } if *told == what);
        cluster.events.iter().filter(|(_, event)| is(event)).map(|(id, _)| *id).collect::<Vec<_>>()
    };
    let anew = "the network was founded anew without this seed";
    let earlier = "a seed holds records of an earlier network";
    let mut cluster = Cluster::of(3);
    (0..3).for_each(|id| cluster.start(id));
    assert_eq!(cluster.stages(), [VOTING, VOTING, VOTING]);
    (0..3).for_each(|id| cluster.kill(id));
    cluster.disks[2] = (BootstrapStage::Voting, members(5));
    // A seed that was only down, and missed a record, causes no warning.
    cluster.disks[0] = (BootstrapStage::Voting, members(6));
    cluster.disks[1] = (BootstrapStage::Voting, members(6));
    (0..3).for_each(|id| cluster.start(id));
    cluster.pass(Duration::from_secs(10));
    assert_eq!((noted(&cluster, anew), noted(&cluster, earlier)), (vec![], vec![]));
    (0..3).for_each(|id| cluster.kill(id));
    // Two disks of three are lost, and the seeds that lost them meet first.
    (0..2).for_each(|id| cluster.lose_disk(id));
    cluster.now = cluster.now + Duration::from_secs(60);
    (0..2).for_each(|id| cluster.start(id));
    assert_eq!(cluster.stages(), [VOTING, VOTING, None]);
    cluster.start(2);
    cluster.pass(Duration::from_secs(10));
    assert_eq!(noted(&cluster, anew), [2]);
    assert_eq!(cluster.aside, [(2, 6)], "with all that it had");
    assert!(!noted(&cluster, earlier).is_empty(), "and the others say so, too");
    cluster.assert_equal();
    let told = noted(&cluster, earlier).len();
    cluster.kill(2);
    cluster.start(2);
    cluster.pass(Duration::from_secs(10));
    assert_eq!(noted(&cluster, anew), [2], "once");
    assert_eq!(noted(&cluster, earlier).len(), told);
}

#[test]
#[ignore = "deep suite"]
fn the_cost_of_a_comparison_depends_on_the_differences_only() {
    let all = members(100_000);
    let mut cluster = Cluster::of(2);
    let (mut one, mut other) = (all.clone(), all);
    for number in 0..5 {
        one.replace(address(number * 20_000), alive(2));
        other.replace(address(200_000 + number), alive(3));
    }
    cluster.disks = vec![(BootstrapStage::Voting, one), (BootstrapStage::Voting, other)];
    cluster.start(0);
    cluster.start(1);
    cluster.pass(Duration::from_secs(1));
    cluster.assert_equal();
    assert_eq!(cluster.seed(0).registry().len(), 100_005);
    let repaired = cluster.bytes;
    assert!(repaired < 20_000, "{repaired} bytes for ten records of 100,000");
    cluster.bytes = 0;
    cluster.pass(Duration::from_secs(2));
    // Each seed sends one summary in two seconds.
    assert!((1..100).contains(&cluster.bytes), "{} bytes for nothing", cluster.bytes);
    println!("{repaired} bytes for ten of 100,000 records, {} for none", cluster.bytes);
}

#[test]
#[ignore = "deep suite"]
fn a_large_registry_moves_to_an_empty_seed_in_frames() {
    let mut cluster = Cluster::of(3);
    cluster.disks = vec![(BootstrapStage::Voting, members(60_000)); 3];
    cluster.lose_disk(1);
    (0..3).for_each(|id| cluster.start(id));
    cluster.pass(Duration::from_secs(1));
    cluster.assert_equal();
    assert_eq!(cluster.stages(), [VOTING, VOTING, VOTING]);
    assert_eq!(cluster.seed(1).registry().len(), 60_000);
}

#[test]
#[ignore = "deep suite"]
fn records_of_long_gone_members_are_removed_once_all_seeds_have_them() {
    let mut cluster = Cluster::of(3);
    let died = NOW.millis();
    let mut gone = members(3);
    for (number, status) in [(0, Status::Dead), (1, Status::Left)] {
        gone.merge(address(number), alive(died).with(|facts| facts.status = status));
    }
    // Seed 2 has missed one death and one leave, and stays down for two days.
    cluster.disks = vec![
        (BootstrapStage::Voting, gone.clone()),
        (BootstrapStage::Voting, gone),
        (BootstrapStage::Voting, members(3)),
    ];
    cluster.start(0);
    cluster.start(1);
    cluster.pass(RETENTION * 2);
    assert_eq!(cluster.seed(0).registry().len(), 3, "seed 2 could still bring them back");
    cluster.start(2);
    cluster.pass(Duration::from_secs(10));
    assert_eq!(cluster.seed(2).registry().size(), 1, "it hears of the deaths first");
    cluster.pass(Duration::from_secs(120));
    cluster.assert_equal();
    assert_eq!(cluster.seed(0).registry().len(), 1);
    assert!(cluster.disks.iter().all(|(_, registry)| registry.len() == 1));
    cluster.pass(RETENTION);
    assert_eq!(cluster.seed(2).registry().len(), 1);
    let deaths = cluster.events.iter().filter(|(id, event)| {
        *id < 2 && matches!(event, Event::DeadNodeCommitted { .. } | Event::LeaveCommitted { .. })
    });
    assert_eq!(deaths.count(), 0, "no seed tells twice what it has known");
}

/// A record of `peer` in which seed `by` has made the signatures of both seeds 0 and 1.
fn forged(network: &Network, by: usize, peer: Addr, status: Status) -> Record {
    let record = alive(1).with(|facts| facts.status = status);
    let statement = accept_statement(
        &network.name,
        network.list(),
        Transition { peer, incarnation: record.incarnation, status, identity: None },
    );
    record.with(|facts| facts.signatures = vec![signer(by).sign(&statement); 2].into())
}

#[test]
fn a_lying_seed_cannot_add_or_remove_a_member_at_another_seed() {
    let mut cluster = Cluster::of(3);
    cluster.signed = true;
    (0..3).for_each(|id| cluster.start(id));
    cluster.register(0, address(1));
    assert!((0..3).all(|id| cluster.seed(id).registry().alive(&address(1)).is_some()));
    let (ghost, member) = (address(2), address(1));
    for (peer, status) in [(ghost, Status::Alive), (member, Status::Dead)] {
        for to in [0, 2] {
            let record = forged(&cluster.network, 1, peer, status);
            let unsigned = record.unsigned();
            for record in [record, unsigned] {
                let (records, wanted, done) = (vec![(peer, record.clone())], Vec::new(), None);
                cluster.lies(1, to, Council::Records { records, wanted, done });
                let decision = Box::new(Decision { proposer: seed_addr(1), ..decision(peer) });
                cluster.lies(1, to, Council::Commit { ballot: 9, peer, record, decision });
            }
        }
    }
    cluster.pass(Duration::from_secs(10));
    for id in [0, 2] {
        let registry = cluster.seed(id).registry();
        assert_eq!(registry.len(), 1, "seed {id} believes in a ghost");
        assert!(registry.alive(&member).is_some(), "seed {id} has buried a living member");
    }
    let told = |event: &Event| matches!(event, Event::Note { what: "commit refused", .. });
    assert!(cluster.events.iter().any(|(id, event)| *id == 0 && told(event)));
}

#[test]
fn an_unsigned_accept_is_not_counted() {
    let mut cluster = Cluster::of(3);
    cluster.signed = true;
    (0..3).for_each(|id| cluster.start(id));
    cluster.kill(2);
    // Seed 1 has another identity now, so seed 0 cannot check its accepts.
    let seed = cluster.seeds[1].take().unwrap();
    cluster.seeds[1] = Some(seed.signing(Arc::new(Toy(77)), []));
    cluster.register(0, address(1));
    cluster.pass(Duration::from_secs(5));
    assert!(cluster.seed(0).registry().is_empty());
    let reason = cluster.events.iter().find_map(|(_, event)| match event {
        Event::RegistrationRejected { reason, .. } => Some(reason.clone()),
        _ => None,
    });
    assert!(reason.is_some_and(|reason| reason.contains("has not signed it")));
}

#[test]
fn a_seed_catches_up_on_records_signed_by_a_seed_that_it_never_met() {
    let mut cluster = Cluster::of(5);
    cluster.signed = true;
    (0..5).for_each(|id| cluster.start(id));
    (0..20).for_each(|number| cluster.register(0, address(number)));
    // Seed 0 has voted for all of them. It is down when seed 4 comes back with an empty disk.
    cluster.kill(4);
    cluster.lose_disk(4);
    cluster.kill(0);
    cluster.start(4);
    cluster.pass(Duration::from_secs(20));
    assert_eq!(cluster.seed(4).registry().len(), 20);
    assert!(cluster.seed(4).is_voting());
}
