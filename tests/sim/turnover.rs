//! Fleets whose machines are all replaced several times: an empty peer starts at a new address, and
//! once it is ready an old one stops for good. Clients write and publish meanwhile, and nothing
//! that was confirmed is lost.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use super::clients::Clients;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rumormill::internals::proto::kv::request::{ClientRequest, Copies, Request};
use rumormill::internals::proto::kv::write::Version;
use rumormill::internals::proto::machine::commands::{LeaveReport, PeerCommand, ToHost};
use rumormill::internals::proto::membership::registry::Status;
use rumormill::internals::proto::peer::PeerMachine;

use super::bandwidth::Rates;
use super::bounds;
use super::chaos::{for_all, must_cover, numbers, panic_message};
use super::distance::Regions;
use super::node::NodeId;
use super::slow_chaos::draw_regions;
use super::tally::Tally;
use super::workload::{Job, Workload, drawn_copies, value};

/// Runs at the quick size and in the deep suite.
const RUNS: (u64, u64) = (12, 35);
/// How often each fleet is replaced.
const GENERATIONS: usize = 3;
/// Number of nodes that partitions and regions can tell apart.
const MAX_NODES: usize = 64;
/// The longest that a peer may take to get ready, to stop, or to get all data, once nothing hinders
/// it.
const LIMIT: Duration = Duration::from_secs(90);
/// First token of the roaming client. Those of the workload are lower.
const FIRST_TOKEN: u64 = 1 << 40;

/// Kinds of events that must occur at least once in all runs together.
const COVERED: [&str; 8] = [
    "replaced",
    "stopped together",
    "stops with data to pass on",
    "black holes",
    "crashes after a copy",
    "runs in regions",
    "runs without seeds",
    "roaming answers",
];

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn peer(load: &Workload, id: NodeId) -> &PeerMachine {
    load.world.nodes[id].peer().expect("it runs")
}

fn lacking<'a>(
    load: &'a Workload,
    id: NodeId,
    keys: &'a [String],
) -> impl Iterator<Item = &'a String> {
    keys.iter().filter(move |key| peer(load, id).replica().store().get(key).is_empty())
}

/// A fleet, with a client that moves from peer to peer and a watch that does so too.
struct Fleet {
    rng: SmallRng,
    load: Workload,
    /// The peers that were ready and are not told to stop, oldest first.
    serving: Vec<NodeId>,
    rates: Rates,
    reports: BTreeMap<NodeId, LeaveReport>,
    /// The roaming client's last request, and the last one whose answer had metadata.
    token: u64,
    session: Option<u64>,
    /// The peer that the watch follows, and its copy of the store.
    watched: NodeId,
    mirror: BTreeMap<Arc<str>, Vec<Version>>,
    broken: Vec<String>,
}

impl Fleet {
    fn new(number: u64, seeds: u8, size: usize, regions: Option<Regions>, rates: Rates) -> Self {
        let mut load = Workload::apart(number, seeds, size, regions);
        load.copies = drawn_copies(number);
        // Only the first fleet may be of an earlier release.
        load.world.old_nodes &= (1 << load.world.nodes.len()) - 1;
        load.world.disks_survive = true;
        load.other_replies = Some(Vec::new());
        load.set_all_rates(rates);
        let (serving, rng) = (load.peers.clone(), SmallRng::seed_from_u64(number));
        let (reports, session, mirror, broken) = Default::default();
        let watched = serving[0];
        let mut fleet = Self {
            rng,
            load,
            serving,
            rates,
            reports,
            token: FIRST_TOKEN,
            session,
            watched,
            mirror,
            broken,
        };
        fleet.watch(watched);
        fleet
    }

    fn watch(&mut self, id: NodeId) {
        self.load.world.command(id, PeerCommand::follow());
        let store = peer(&self.load, id).replica().store();
        self.mirror =
            store.iter().map(|(key, versions)| (key.clone(), versions.to_vec())).collect();
        self.watched = id;
    }

    /// Runs until `is_done`, and notes a broken promise if that takes too long.
    fn wait(&mut self, what: &str, is_done: impl Fn(&Workload) -> bool) -> Duration {
        let took = self.load.run_until(LIMIT, is_done);
        self.broken.extend(took.is_none().then(|| format!("stuck: {what}")));
        self.read_replies();
        took.unwrap_or(LIMIT)
    }

    fn read_replies(&mut self) -> Vec<ToHost> {
        let mut rest = Vec::new();
        for (id, reply) in self.load.other_replies.replace(Vec::new()).unwrap_or_default() {
            match reply {
                ToHost::Left(report) => _ = self.reports.insert(id, report),
                ToHost::Changed { changes, missed } if id == self.watched => {
                    assert_eq!(missed, 0, "these stores are small");
                    for change in changes {
                        self.mirror.insert(change.key, change.versions);
                    }
                }
                ToHost::Stored { token, .. } if self.load.world.sessions.contains_key(&token) => {
                    self.load.world.tally.one("roaming answers");
                    self.session = Some(token);
                    rest.push(reply);
                }
                reply => rest.push(reply),
            }
        }
        rest
    }

    /// Sends a request of the roaming client. The checker of the store judges the answer.
    fn ask(&mut self, id: NodeId, key: &str, request: Request) {
        self.ask_with(id, key, request, Copies::Default);
    }

    fn ask_with(&mut self, id: NodeId, key: &str, request: Request, copies: Copies) {
        self.token += 1;
        let (token, world) = (self.token, &mut self.load.world);
        let seen = self.session.map(|before| world.sessions[&before].clone());
        world.checks.as_mut().unwrap().stores.asks(token, vec![key.into()], self.session);
        world.command(id, ClientRequest { copies, ..ClientRequest::plain(token, request, seen) });
    }

    /// Lets the clients make some requests at the peers that serve.
    fn work(&mut self) {
        let key = format!("shared {}", self.rng.random_range(0..3));
        let request = match self.rng.random_range(0..5) {
            0 => Request::delete(key.clone()),
            1 | 2 => Request::Get(key.as_str().into()),
            _ => Request::put(key.clone(), value(20)),
        };
        let ids: Vec<NodeId> =
            (0..3).map(|_| *self.serving.choose(&mut self.rng).unwrap()).collect();
        self.ask(ids[0], &key, request);
        self.load.offer(ids[1], &Job::Write(value(2_000)), 1, Duration::ZERO);
        self.load.offer(ids[2], &Job::Publish(200), 2, ms(300));
    }

    /// Starts empty peers, and waits until they are ready. For `hole` they get only small packets.
    fn add(&mut self, count: usize, hole: Duration) {
        let is_everywhere = |key: &&String| {
            self.serving
                .iter()
                .all(|id| !peer(&self.load, *id).replica().store().get(key).is_empty())
        };
        let known: Vec<String> = self.load.written.iter().filter(is_everywhere).cloned().collect();
        let mut waiting = Vec::new();
        for _ in 0..count {
            let contacts = self.serving.sample(&mut self.rng, 2);
            let id = self
                .load
                .add_peer_with(contacts.map(|id| self.load.world.nodes[*id].addr).collect());
            self.load.world.set_rates(id, self.rates);
            self.load.world.conditions.black_hole |= u64::from(!hole.is_zero()) << id;
            waiting.push(id);
        }
        self.work();
        let hole_end = self.load.world.now + hole;
        while !waiting.is_empty() && self.broken.is_empty() {
            let is_ready = |load: &Workload, id: &NodeId| peer(load, *id).is_ready();
            let is_open = |load: &Workload| {
                load.world.conditions.black_hole > 0 && load.world.now >= hole_end
            };
            self.wait("not ready", |load| {
                is_open(load) || waiting.iter().any(|id| is_ready(load, id))
            });
            if is_open(&self.load) {
                self.load.world.conditions.black_hole = 0;
            }
            for id in waiting.extract_if(.., |id| is_ready(&self.load, id)) {
                let lacks = lacking(&self.load, id, &known).count();
                self.broken.extend(
                    (lacks > 0).then(|| format!("false ready: node {id} lacks {lacks} keys")),
                );
                self.serving.push(id);
            }
        }
        for id in waiting {
            self.broken.push(format!("node {id}: {}", peer(&self.load, id).readiness().reason));
        }
        self.load.world.conditions.black_hole = 0;
    }

    /// Takes the oldest peers out of service.
    fn retire(&mut self, count: usize) -> Vec<NodeId> {
        let old: Vec<NodeId> = self.serving.drain(..count).collect();
        if old.contains(&self.watched) {
            self.watch(self.serving[0]);
        }
        self.load.world.tally.add("replaced", count as u64);
        old
    }

    /// Stops peers at nearly the same time, right after each has accepted this many jobs. Returns
    /// how long the last stop took.
    fn stop(&mut self, mut ids: Vec<NodeId>, job: &Job, jobs: u32) -> Duration {
        ids.iter().for_each(|id| self.load.offer(*id, job, jobs, Duration::ZERO));
        self.wait("requests are not accepted", |load| load.unaccepted() == 0);
        self.work();
        ids.shuffle(&mut self.rng);
        self.load.world.tally.add("stopped together", ids.len() as u64 - 1);
        for id in &ids {
            self.load.run_for(ms(*[0, 0, 3, 40].choose(&mut self.rng).unwrap()));
            let has_data = peer(&self.load, *id).writes_only_here() > 0;
            self.load.world.tally.add("stops with data to pass on", has_data.into());
            self.load.stop(*id);
        }
        self.wait("a stop does not end", |load| ids.iter().all(|id| !load.world.nodes[*id].is_up()))
    }

    /// Makes a write that waits for its second copy, and crashes its peer right after the answer.
    fn crash_after_copy(&mut self, id: NodeId) {
        self.settle();
        let key = format!("copied {id}");
        self.ask_with(id, &key, Request::put(key.clone(), value(50_000)), Copies::Default);
        let asked = self.token;
        let is_copied = |(_, reply): &(NodeId, ToHost)| match reply {
            ToHost::Stored { token, reply: Ok(done) } => *token == asked && done.copies > 1,
            _ => false,
        };
        self.wait("no copy", |load| load.other_replies.iter().flatten().any(is_copied));
        self.load.world.tally.one("crashes after a copy");
        self.load.written.push(key);
        self.load.crash(id);
    }

    /// Waits until each peer that serves has all confirmed writes, and some has each accepted
    /// message.
    fn settle(&mut self) {
        let serving = self.serving.clone();
        let lost = move |load: &Workload| {
            let has = |message| serving.iter().any(|id| load.delivered[id].contains_key(message));
            let writes = serving.iter().map(|id| lacking(load, *id, &load.written).count()).max();
            (writes.unwrap_or(0), load.accepted.keys().filter(|message| !has(message)).count())
        };
        let up = self.load.world.peers_up();
        let is_quiet = |load: &Workload| {
            let mut contexts = up.iter().map(|id| peer(load, *id).replica().store().context());
            let first = contexts.next();
            load.unaccepted() == 0 && contexts.all(|context| Some(context) == first)
        };
        self.wait("the replicas differ", |load| is_quiet(load) && lost(load) == (0, 0));
        let (writes, messages) = lost(&self.load);
        if writes + messages > 0 {
            self.broken.push(format!("lost: {writes} writes and {messages} messages"));
        }
    }

    /// Checks the end state, and returns all broken promises.
    fn finish(mut self, name: &str) -> (Tally, Vec<String>) {
        self.load.world.stop_clients();
        self.settle();
        self.load.run_for(ms(5_000));
        self.read_replies();
        let watched = peer(&self.load, self.watched);
        let store = watched.replica().store().iter();
        if !store.eq(self
            .mirror
            .iter()
            .filter(|(_, of)| !of.is_empty())
            .map(|(key, of)| (key, &of[..])))
        {
            self.broken.push("watch: its copy differs from the store".to_owned());
        }
        // Without seeds, a peer that has just lost all its links finds a member dead before it
        // learns of the leave.
        let is_exact = watched.has_seeds() || self.reports.len() == 1;
        for (id, report) in &self.reports {
            let status =
                watched.members().get(&self.load.world.nodes[*id].addr).map(|it| it.status);
            self.broken.extend(
                (!report.is_complete()).then(|| format!("not handed over: node {id}, {report:?}")),
            );
            self.broken.extend(
                status
                    .filter(|it| is_exact && *it != Status::Left)
                    .map(|it| format!("leave: node {id} is {it:?}")),
            );
        }
        self.load.write_trace(name);
        let mut world = self.load.world;
        bounds::add_reached(&mut world.tally);
        self.broken
            .extend(world.checks.iter().flat_map(|of| &of.violations).map(ToString::to_string));
        (world.tally, self.broken)
    }
}

fn run(number: u64) -> (Tally, Vec<String>) {
    let mut rng = SmallRng::seed_from_u64(number ^ 0x7475_726e);
    let (seeds, size) = (if rng.random_bool(0.6) { 3 } else { 0 }, rng.random_range(2..=7));
    let regions = (number % 3 == 2).then(|| draw_regions(&mut rng, MAX_NODES));
    let rates = *[Rates::mbit(5.0), Rates::mbit(20.0), Rates::mbit(200.0), Rates::UNLIMITED]
        .choose(&mut rng)
        .unwrap();
    let mut fleet = Fleet::new(number, seeds, size, regions, rates);
    fleet.load.world.tally.add("runs in regions", u64::from(number % 3 == 2));
    fleet.load.world.tally.add("runs without seeds", u64::from(seeds == 0));
    fleet.load.world.clients = Clients::draw(number);
    fleet.work();
    while fleet.load.peers.len() < (GENERATIONS + 1) * size && fleet.broken.is_empty() {
        let stops = if rng.random() { 1 } else { rng.random_range(1..=size) };
        // Up to two thirds of a fleet stop at once.
        let starts = if fleet.serving.len() > size { stops.div_ceil(2) } else { stops };
        let has_hole = rng.random_bool(0.1);
        fleet.load.world.tally.add("black holes", has_hole.into());
        fleet.add(
            starts + usize::from(rng.random_bool(0.2)),
            ms(if has_hole { rng.random_range(5_000..40_000) } else { 0 }),
        );
        if !fleet.broken.is_empty() {
            break;
        }
        let old = fleet.retire(stops.min(fleet.serving.len() * 2 / 3));
        let bytes = *[100, 10_000, 100_000].choose(&mut rng).unwrap();
        let job = if rng.random_bool(0.7) { Job::Write(value(bytes)) } else { Job::Publish(bytes) };
        match old[..] {
            [id] if fleet.serving.len() > 1 && rng.random_bool(0.1) => fleet.crash_after_copy(id),
            _ => _ = fleet.stop(old, &job, rng.random_range(0..=4)),
        }
    }
    fleet.finish(&format!("turnover-{number}"))
}

#[test]
fn a_fleet_that_is_replaced_loses_nothing() {
    let numbers = numbers(RUNS.0, RUNS.1);
    let outcomes = for_all(numbers.clone(), |number| {
        let _bounds = bounds::draw(number);
        let outcome = catch_unwind(AssertUnwindSafe(|| run(number)));
        outcome.unwrap_or_else(|panic| (Tally::default(), vec![panic_message(&*panic)]))
    });
    let (mut tally, mut failed) = (Tally::default(), Vec::new());
    for (number, (of_run, broken)) in numbers.clone().zip(&outcomes) {
        tally.merge(of_run);
        broken.iter().take(3).for_each(|what| println!("RUMORMILL_SIM_SEED={number}: {what:.300}"));
        failed.extend((!broken.is_empty()).then_some(number));
    }
    println!("{} runs from number {}:\n{tally}", outcomes.len(), numbers.start);
    assert!(failed.is_empty(), "{} runs broke a promise: {failed:?}", failed.len());
    let missing: Vec<_> = COVERED.iter().filter(|what| tally.get(what) == 0).collect();
    assert!(
        !must_cover(&numbers, RUNS.0, RUNS.1) || missing.is_empty(),
        "never happened: {missing:?}"
    );
}

#[test]
fn a_leave_is_repeated_if_the_probes_of_the_seeds_lose_packets() {
    assert_eq!(run(602).1, [""; 0]);
}

/// Runs a scenario with a fleet of five, with seeds and without. Their numbers have no earlier
/// release.
fn with_and_without_seeds(rates: Rates, scenario: impl Fn(&mut Fleet) + Sync) {
    for_all(0..2, |kind| {
        let mut fleet = Fleet::new(2 * kind, if kind == 0 { 3 } else { 0 }, 5, None, rates);
        scenario(&mut fleet);
        assert_eq!(fleet.broken, Vec::<String>::new());
    });
}

#[test]
fn a_stop_goes_on_while_the_transfer_makes_progress() {
    with_and_without_seeds(Rates::mbit(20.0), |fleet| {
        let old = fleet.retire(1);
        let took = fleet.stop(old.clone(), &Job::Import(value(100_000)), 80);
        assert!(
            took > ms(2_000) && fleet.reports[&old[0]].is_complete(),
            "{took:?} {:?}",
            fleet.reports
        );
        fleet.settle();
    });
}

#[test]
fn a_stop_with_many_neighbours_takes_the_time_of_one_copy() {
    for_all(0..4, |number| {
        let rates = Rates::mbit(5.0);
        let mut fleet = Fleet::new(2 * number, 3, 8, None, Rates::UNLIMITED);
        let (old, bytes) = (fleet.retire(1), [100_000, 1_000_000][number as usize % 2]);
        fleet.load.world.set_rates(old[0], rates);
        let took = fleet.stop(old.clone(), &Job::Import(value(bytes)), (6_000_000 / bytes) as u32);
        assert!(
            took < rates.link_time(9_000_000) && fleet.reports[&old[0]].is_complete(),
            "{took:?}"
        );
    });
}

#[test]
fn without_seeds_no_silence_makes_an_empty_peer_ready() {
    // The new peers are cut off before their start, or in the middle of their fetch.
    for_all(0..2, |is_fetching| {
        let mut fleet = Fleet::new(2, 0, 3, None, Rates::mbit(8.0));
        fleet.load.offer(fleet.serving[0], &Job::Write(value(100_000)), 40, Duration::ZERO);
        fleet.settle();
        let first = fleet.load.add_peer();
        let contacts = [fleet.serving[0], first].map(|id| fleet.load.world.nodes[id].addr);
        let new = [first, fleet.load.add_peer_with(contacts.into())];
        fleet.load.set_all_rates(Rates::mbit(8.0));
        fleet.load.run_for(ms(1_000 * is_fetching));
        fleet.load.world.cut(1 << new[0] | 1 << new[1]);
        let any_ready = fleet
            .load
            .run_until(ms(90_000), |load| new.iter().any(|id| peer(load, *id).is_ready()));
        assert_eq!(any_ready, None);
        fleet.load.world.heal();
        fleet.wait("not ready", |load| new.iter().all(|id| peer(load, *id).is_ready()));
        assert!(
            fleet.broken.is_empty()
                && new.iter().all(|id| lacking(&fleet.load, *id, &fleet.load.written).count() == 0)
        );
    });
}

#[test]
fn a_stop_that_reaches_its_time_limit_counts_the_writes_that_are_left() {
    with_and_without_seeds(Rates::mbit(1.0), |fleet| {
        let old = fleet.retire(1);
        let took = fleet.stop(old.clone(), &Job::Import(value(100_000)), 60);
        assert!((ms(25_000)..ms(27_000)).contains(&took), "{took:?}");
        fleet.load.set_all_rates(Rates::UNLIMITED);
        fleet.load.run_for(ms(20_000));
        let lost = lacking(&fleet.load, fleet.serving[0], &fleet.load.written).count() as u64;
        let reported = fleet.reports[&old[0]].writes;
        assert!(
            lost > 0 && (lost..lost + 5).contains(&reported),
            "{lost} are lost, {reported} reported"
        );
    });
}

#[test]
fn a_stop_with_nobody_to_take_the_data_is_quick_and_counts_it() {
    for is_cut_off in [true, false] {
        with_and_without_seeds(Rates::UNLIMITED, |fleet| {
            let (id, all) = (fleet.serving[0], fleet.serving.clone());
            fleet.load.offer(id, &Job::Write(value(10)), 2, Duration::ZERO);
            fleet.load.run_for(ms(1_000));
            assert_eq!(peer(&fleet.load, id).writes_only_here(), 0);
            if is_cut_off {
                fleet.load.world.cut(1 << id);
            }
            fleet.load.offer(id, &Job::Write(value(10)), 7, Duration::ZERO);
            fleet.load.offer(id, &Job::Publish(10), 3, Duration::ZERO);
            fleet.wait("requests", |load| load.unaccepted() == 0);
            assert!(!is_cut_off || peer(&fleet.load, id).writes_only_here() == 7);
            all.iter().filter(|it| **it == id || !is_cut_off).for_each(|id| fleet.load.stop(*id));
            let took = fleet.wait("the stop", |load| !load.world.nodes[id].is_up());
            assert!(took < ms(if is_cut_off { 2_000 } else { 500 }), "{took:?}");
            // If all stop, no member could read a message, and only the last writes may be on no
            // other disk.
            let LeaveReport { writes, messages, .. } = fleet.reports[&id];
            match is_cut_off {
                true => assert_eq!((writes, messages), (7, 3)),
                false => assert!(writes <= 7 && messages == 0, "{writes} {messages}"),
            }
        });
    }
}

#[test]
fn a_peer_that_gets_only_small_packets_is_not_ready() {
    with_and_without_seeds(Rates::UNLIMITED, |fleet| {
        fleet.load.offer(fleet.serving[0], &Job::Write(value(100)), 200, Duration::ZERO);
        fleet.settle();
        let start = fleet.load.world.now;
        fleet.add(3, ms(80_000));
        assert!(fleet.load.world.now >= start + ms(80_000));
    });
}

#[test]
fn a_ready_peer_at_which_known_writes_do_not_arrive_is_not_ready_until_they_do() {
    with_and_without_seeds(Rates::UNLIMITED, |fleet| {
        let id = fleet.serving[4];
        fleet.load.world.conditions.black_hole = 1 << id;
        fleet.load.offer(fleet.serving[0], &Job::Write(value(10_000)), 5, Duration::ZERO);
        fleet.wait("it stays ready", |load| {
            peer(load, id).readiness().reason.contains("have not arrived")
        });
        fleet.load.world.conditions.black_hole = 0;
        fleet.wait("it is not ready again", |load| peer(load, id).is_ready());
        fleet.settle();
    });
}

#[test]
fn a_far_peer_finishes_its_leave() {
    for_all(0..6, |number| {
        let far = ms([200, 400, 700][number as usize / 2]);
        let one_way =
            [[Duration::ZERO, far, far], [far, Duration::ZERO, far], [far, far, Duration::ZERO]];
        let seeds = if number % 2 == 0 { 3 } else { 0 };
        let of = (0..MAX_NODES).map(|node| usize::from(node == usize::from(seeds) + 3)).collect();
        let mut fleet = Fleet::new(
            2 * number,
            seeds,
            4,
            Some(Regions { of, one_way, loss: 0.0 }),
            Rates::UNLIMITED,
        );
        let id = fleet.serving.pop().unwrap();
        fleet.wait("not ready", |load| peer(load, id).is_ready());
        fleet.stop(vec![id], &Job::Import(value(100)), 3);
        assert_eq!(
            fleet.finish("far-leave").1,
            Vec::<String>::new(),
            "{far:?} one way, {seeds} seeds"
        );
    });
}

#[test]
fn peers_that_stop_together_report_no_write_that_all_have_on_disk() {
    with_and_without_seeds(Rates::UNLIMITED, |fleet| {
        fleet.load.offer(fleet.serving[0], &Job::Write(value(10)), 9, Duration::ZERO);
        fleet.settle();
        fleet.load.run_for(ms(1_000));
        let all = fleet.serving.clone();
        all.iter().for_each(|id| fleet.load.stop(*id));
        fleet.wait("the stop", |load| load.world.peers_up().is_empty());
        assert!(fleet.reports.values().all(LeaveReport::is_complete), "{:?}", fleet.reports);
    });
}

#[test]
fn five_of_seven_peers_stop_together_with_five_megabytes_each() {
    for_all(0..4, |number| {
        let mut fleet = Fleet::new(2 * number, 3, 7, None, Rates::UNLIMITED);
        let old = fleet.retire(5);
        for id in fleet.load.peers.clone() {
            fleet.load.world.set_rates(id, Rates { up: Rates::mbit(5.0).up, ..Rates::UNLIMITED });
        }
        fleet.stop(old, &Job::Import(value(50_000)), 100);
        assert!(fleet.reports.values().all(LeaveReport::is_complete), "{:?}", fleet.reports);
        assert_eq!(fleet.load.logged("store is behind"), 0);
        fleet.settle();
        assert_eq!(fleet.broken, [""; 0]);
    });
}

#[test]
fn a_stop_counts_the_messages_that_its_neighbour_cannot_check() {
    // This number has a key, and no earlier release.
    let mut fleet = Fleet::new(7, 3, 2, None, Rates::UNLIMITED);
    let [publisher, neighbour] = fleet.serving[..] else { unreachable!() };
    (0..3).for_each(|seed| fleet.load.world.crash(seed));
    fleet.load.crash(neighbour);
    fleet.load.run_for(ms(100));
    fleet.load.world.start(neighbour);
    fleet.wait("no link", |load| !peer(load, neighbour).neighbours().is_empty());
    fleet.load.offer(publisher, &Job::Publish(100), 600, Duration::ZERO);
    fleet.wait("requests", |load| load.unaccepted() == 0);
    fleet.load.stop(publisher);
    fleet.wait("the stop", |load| !load.world.nodes[publisher].is_up());
    assert_eq!(
        (fleet.reports[&publisher].messages, fleet.load.delivered[&neighbour].len()),
        (600, 0)
    );
}
