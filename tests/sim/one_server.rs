//! Under a lock the store behaves like one server (invariant 14).
//!
//! Workers take one name with a time to live, and read and write a few keys through its store. They
//! overrun that time, pause, and die with requests under way. Disks are slow, seeds restart just
//! after a release, and one peer at a time fails. `LockHistory` judges only what the workers have
//! sent and got.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rumormill::internals::proto::base::planted::{ClaimFlaw, Flaw};
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::kv::request::{ClientRequest, Copies, Reply, Request, StoreError};
use rumormill::internals::proto::kv::value::Value;
use rumormill::internals::proto::machine::RequestId;
use rumormill::internals::proto::machine::claims::{
    ClaimCommand, ClaimReply, ClaimRequest, ClaimTerm, DataWait, HeldName, LastHolder,
};
use rumormill::internals::proto::machine::commands::{PeerCommand, ToHost};

use super::chaos::{fast_config, for_all, must_cover, numbers, peer_addr, with_seeds};
use super::conditions::Delay;
use super::node::{Kind, NodeId, State};
use super::tally::Tally;
use super::world::{Replied, World};
use crate::support::lock_history::{Answer, LockHistory};

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

const NAME: &str = "job";
const KEYS: usize = 3;
const TTL: Duration = ms(1_000);
/// Interval at which the workers act.
const STEP: Duration = ms(5);
/// Time for which faults occur.
const FAULTY: Duration = ms(40_000);
/// Time after the faults within which each worker has to be served again.
const RECOVERY: Duration = ms(60_000);
/// The least and greatest times of a sync, of which one pair holds at a time.
const DISKS: [Delay; 6] = [
    Delay::between(ms(0), ms(0)),
    Delay::between(ms(0), ms(2)),
    Delay::between(ms(20), ms(22)),
    Delay::between(ms(20), ms(22)),
    Delay::between(ms(0), ms(300)),
    Delay::between(ms(0), ms(1_500)),
];

/// The three forms of the promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Promise {
    /// The writes ask for one copy.
    NoPeerFails,
    /// The writes have the default copies.
    TwoCopies,
    /// The writes ask for one copy, and peers also lose their disks.
    OneCopy,
}

#[derive(Clone, Debug)]
enum Doing {
    Nothing,
    /// It waits for the answer to this request.
    Claim(u64),
    Request(u64),
    /// It holds the name, or believes so.
    Work,
}

struct Worker {
    peer: NodeId,
    doing: Doing,
    /// The time of its next step.
    due: Time,
    held: Option<HeldName>,
    /// Number of requests that it still makes under this grant.
    requests_left: u32,
    /// The time of its last request that was served.
    served: Time,
}

/// A request to the store whose answer a worker will see.
struct OpenRequest {
    number: u64,
    peer: NodeId,
    held: HeldName,
    writes: bool,
}

struct Run {
    world: World,
    rng: SmallRng,
    promise: Promise,
    seeds: Vec<NodeId>,
    peers: Vec<NodeId>,
    workers: Vec<Worker>,
    open: BTreeMap<u64, OpenRequest>,
    tokens: u64,
    /// The grant that a peer is about to answer.
    grant: Option<HeldName>,
    history: LockHistory,
    has_faults: bool,
    next_disks: Time,
    /// The peer that has failed, and the time of its repair. It counts as failed until all agree
    /// that it is back.
    failed: Option<(NodeId, Time)>,
    /// The time at which the seeds that are down start again.
    seeds_start: Time,
    /// The time at which most seeds are killed.
    seeds_end: Option<Time>,
}

impl Run {
    fn new(number: u64, flaw: ClaimFlaw) -> Self {
        let mut rng = SmallRng::seed_from_u64(number ^ 0x6f6e_6573);
        let (mut world, network, seeds) = with_seeds(number, 3, Flaw::None);
        (world.old_nodes, world.disks_survive, world.conditions.is_orderly) = (0, true, true);
        world.checks = None;
        world.plant(flaw);
        world.trace.in_words_if_replayed();
        let add = |place| {
            world.add(peer_addr(place), Kind::Peer(fast_config(peer_addr(place), &network)))
        };
        let peers: Vec<NodeId> = (0..rng.random_range(3..=5)).map(add).collect();
        peers.iter().for_each(|peer| world.start(*peer));
        world.run_for(ms(4_000));
        world.replies = Some(Vec::new());
        let now = world.now;
        let worker = |peer: &NodeId| Worker {
            peer: *peer,
            doing: Doing::Nothing,
            due: now,
            held: None,
            requests_left: 0,
            served: now,
        };
        Self {
            // The first peer has two workers.
            workers: peers[..3].iter().chain(&peers[..1]).map(worker).collect(),
            promise: [
                Promise::TwoCopies,
                Promise::NoPeerFails,
                Promise::TwoCopies,
                Promise::OneCopy,
            ][(number / 2 % 4) as usize],
            world,
            rng,
            seeds,
            peers,
            open: BTreeMap::new(),
            tokens: 0,
            grant: None,
            history: LockHistory::default(),
            has_faults: true,
            next_disks: now,
            failed: None,
            seeds_start: now,
            seeds_end: None,
        }
    }

    fn step(&mut self) {
        self.world.run_for(STEP);
        for Replied { peer, reply, .. } in self.world.take_replies() {
            self.hear(peer, reply);
        }
        for index in 0..self.workers.len() {
            if self.workers[index].due <= self.world.now {
                self.act(index);
            }
        }
        self.repair();
        if self.has_faults {
            self.disturb();
        }
    }

    fn after(&mut self, most: Duration) -> Time {
        self.world.now + self.rng.random_range(Duration::ZERO..=most)
    }

    fn token(&mut self) -> u64 {
        self.tokens += 1;
        self.tokens
    }

    /// Whether a fault with this probability occurs now.
    fn strikes(&mut self, probability: f64, what: &'static str) -> bool {
        let strikes = self.has_faults && self.rng.random_bool(probability);
        self.world.tally.add(what, strikes.into());
        strikes
    }
}

/// The workers.
impl Run {
    fn act(&mut self, index: usize) {
        let Worker { peer, doing, held, requests_left, .. } = &self.workers[index];
        match (*peer, doing.clone(), held.clone()) {
            (peer, Doing::Work, Some(held)) if *requests_left > 0 => {
                self.request(index, peer, held)
            }
            (_, Doing::Work, _) => self.release(index),
            // It has waited long enough for any answer.
            (peer, Doing::Claim(request), _) => {
                self.world.command(peer, ClaimCommand::Abandon { request: RequestId(request) });
                self.rest(index);
            }
            (_, Doing::Request(_), _) => self.release(index),
            (peer, Doing::Nothing, _) => {
                let (request, due) = (self.token(), self.world.now + ms(12_000));
                let claim = ClaimRequest { name: NAME.into(), lease: TTL / 2, wait: ms(10_000) };
                let (term, data) = (ClaimTerm::Ttl(TTL), Some(DataWait::default()));
                self.world.command(
                    peer,
                    ClaimCommand::Claim { request: RequestId(request), claim, term, data },
                );
                (self.workers[index].doing, self.workers[index].due) = (Doing::Claim(request), due);
            }
        }
    }

    fn request(&mut self, index: usize, peer: NodeId, held: HeldName) {
        let (key, writes, token) =
            (self.rng.random_range(0..KEYS), self.rng.random(), self.token());
        let number = self.history.begin(held.token.0, key, writes);
        let request = match writes {
            true => Request::put(key.to_string(), Value::new(&number.into()).unwrap()),
            false => Request::Get(key.to_string().into()),
        };
        if writes && self.strikes(0.03, "syncs that outlast a lease") {
            self.world.replica_disks.entry(peer).or_default().busy_until = self.after(3 * TTL);
        }
        let copies = if self.promise == Promise::TwoCopies { Copies::Default } else { Copies::One };
        let fences = vec![held.clone().into()];
        self.world.command(peer, ClientRequest { token, request, seen: None, copies, fences });
        if self.strikes(0.02, "deaths with a request under way") {
            return self.rest(index);
        }
        self.open.insert(token, OpenRequest { number, peer, held, writes });
        let is_hasty = self.strikes(0.04, "releases with a request under way");
        let worker = &mut self.workers[index];
        worker.requests_left -= 1;
        (worker.doing, worker.due) =
            (Doing::Request(token), self.world.now + if is_hasty { STEP } else { 8 * TTL });
    }

    fn release(&mut self, index: usize) {
        if let Some(HeldName { name, token }) = self.workers[index].held.take() {
            self.world.command(self.workers[index].peer, ClaimCommand::Release { name, token });
            if self.seeds_end.is_none() && self.strikes(0.04, "restarts of seeds after a release") {
                self.seeds_end = Some(self.after(ms(30)));
            }
        }
        self.rest(index);
    }

    fn rest(&mut self, index: usize) {
        let due = self.after(ms(200));
        let worker = &mut self.workers[index];
        (worker.doing, worker.held, worker.due) = (Doing::Nothing, None, due);
    }

    /// Lets a worker go on after a moment, or after a pause that may outlast its grant.
    fn go_on(&mut self, index: usize) {
        let pause = if self.strikes(0.03, "pauses") { 2 * TTL } else { ms(60) };
        (self.workers[index].doing, self.workers[index].due) = (Doing::Work, self.after(pause));
    }

    fn hear(&mut self, peer: NodeId, reply: ToHost) {
        match reply {
            ToHost::Claim(ClaimReply::Inherited { held, last_holder, is_incomplete, .. }) => {
                let is_lost = last_holder == LastHolder::Lost;
                self.world.tally.add("grants after a loss", is_lost.into());
                self.world.tally.add("incomplete grants", is_incomplete.into());
                self.history.granted(held.token.0, peer, is_lost || is_incomplete);
                self.grant = Some(held);
            }
            ToHost::Claim(ClaimReply::Claimed { request, .. }) => {
                let grant = self.grant.take();
                let waits =
                    |worker: &Worker| matches!(worker.doing, Doing::Claim(of) if of == request.0);
                let Some(index) = self.workers.iter().position(waits) else { return };
                let Some(held) = grant else { return self.rest(index) };
                let overruns = self.strikes(0.2, "holders that overrun");
                self.workers[index].held = Some(held);
                self.workers[index].requests_left =
                    if overruns { u32::MAX } else { self.rng.random_range(0..8) };
                self.go_on(index);
            }
            ToHost::Stored { token, reply } => self.stored(token, &reply),
            _ => {}
        }
    }

    fn stored(&mut self, token: u64, reply: &Reply) {
        let Some(OpenRequest { peer, held, writes, .. }) = self.open.get(&token) else { return };
        let (peer, held) = (*peer, held.clone());
        let answer = match reply {
            Ok(done) if *writes => Some(Answer::Written { copies: done.copies }),
            Ok(done) => Some(Answer::Read(done.versions[0].value.json().as_u64())),
            Err(StoreError::NotFound(_)) => Some(Answer::Read(None)),
            Err(error) => (!error.may_have_taken_effect()).then_some(Answer::Refused),
        };
        let missing = self.world.nodes[peer].peer().and_then(|peer| peer.missing_for_holder(&held));
        if missing.is_some_and(|missing| missing.are_lost) {
            self.world.tally.one("lost writes given up");
            let token = self.token();
            self.world.command(peer, PeerCommand::GiveUpLostWrites { held, token });
        }
        self.world.tally.add("late copies", (reply == &Err(StoreError::CopiedLate)).into());
        if reply == &Err(StoreError::ClaimLost) {
            self.world.tally.one("requests of former holders");
            if let Some(index) = self.worker_of(token) {
                self.rest(index);
            }
        }
        self.answered(token, answer);
    }

    fn worker_of(&self, token: u64) -> Option<usize> {
        self.workers
            .iter()
            .position(|worker| matches!(worker.doing, Doing::Request(of) if of == token))
    }

    /// Ends a request. Without an answer it may have taken effect.
    fn answered(&mut self, token: u64, answer: Option<Answer>) {
        if let (Some(request), Some(answer)) = (self.open.remove(&token), answer) {
            self.history.end(request.number, answer);
        }
        if let Some(index) = self.worker_of(token) {
            if answer.is_some_and(|answer| answer != Answer::Refused) {
                self.workers[index].served = self.world.now;
            }
            self.go_on(index);
        }
    }
}

/// The faults.
impl Run {
    fn disturb(&mut self) {
        if self.next_disks <= self.world.now {
            self.world.conditions.disk = *DISKS.choose(&mut self.rng).unwrap();
            self.next_disks = self.after(ms(5_000));
        }
        if self.seeds_end.take_if(|end| *end <= self.world.now).is_some() {
            let spared = self.rng.random_range(0..=self.seeds.len());
            for (_, seed) in self.seeds.iter().enumerate().filter(|(place, _)| *place != spared) {
                self.world.crash(*seed);
            }
            self.seeds_start = self.after(ms(500));
        }
        // Most faults hit a holder with a request under way.
        let busy = self.open.values().next_back().map(|request| request.peer);
        let probability = if busy.is_some() { 0.01 } else { 0.001 };
        if self.promise != Promise::NoPeerFails
            && self.failed.is_none()
            && self.rng.random_bool(probability)
        {
            let any = *self.peers.choose(&mut self.rng).unwrap();
            let peer = busy.filter(|_| self.rng.random_bool(0.8)).unwrap_or(any);
            self.fail(peer);
        }
    }

    fn fail(&mut self, peer: NodeId) {
        let (own, seeds) = (1 << peer, self.seeds.iter().map(|seed| 1 << seed).sum::<u64>());
        match self.rng.random_range(0..7) {
            0 => self.world.cut(own),
            1 => self.world.cut_between(own, seeds),
            2 => self.world.cut_between(own, !own & !seeds),
            3 => self.world.hang(peer),
            _ => self.crash(peer),
        }
        self.world.tally.one("peers that fail");
        let longest = if self.rng.random() { ms(2_000) } else { ms(12_000) };
        self.failed = Some((peer, self.after(longest)));
    }

    fn crash(&mut self, peer: NodeId) {
        self.world.crash(peer);
        if self.promise == Promise::OneCopy && self.rng.random() {
            self.world.lose_replica_disk(peer);
        }
        self.open.retain(|_, request| request.peer != peer);
        for index in 0..self.workers.len() {
            if self.workers[index].peer == peer {
                self.rest(index);
            }
        }
    }

    fn repair(&mut self) {
        for seed in self.seeds.clone() {
            if self.world.nodes[seed].state == State::Down && self.seeds_start <= self.world.now {
                self.world.start(seed);
            }
        }
        let Some((peer, _)) = self.failed.filter(|(_, end)| *end <= self.world.now) else { return };
        let is_apart = self.peers.iter().any(|other| self.world.conditions.is_cut(peer, *other));
        if is_apart && self.promise == Promise::OneCopy {
            self.world.break_links_of(peer);
            self.crash(peer);
        }
        self.world.heal();
        self.world.resume(peer);
        if self.world.nodes[peer].state == State::Down {
            self.world.start(peer);
        }
        let node = &self.world.nodes[peer];
        let is_back =
            self.peers.iter().filter_map(|id| self.world.nodes[*id].peer()).all(|other| {
                let listed = other.members().alive(&node.addr).map(|record| record.incarnation);
                other.is_ready() && listed == node.incarnation()
            });
        // A death that was reported during the fault may still be voted on.
        if is_back && self.failed.is_some_and(|(_, end)| end + ms(2_000) <= self.world.now) {
            self.failed = None;
        }
    }
}

/// Runs one number. Returns what was wrong, if anything, and the counts of the events.
fn run(number: u64, flaw: ClaimFlaw) -> (Option<String>, Tally) {
    let mut run = Run::new(number, flaw);
    let calm = run.world.now + FAULTY;
    while run.world.now < calm {
        run.step();
    }
    (run.has_faults, run.world.conditions.disk) = (false, DISKS[1]);
    let is_served = |run: &Run| run.workers.iter().all(|worker| worker.served > calm);
    while !is_served(&run) && run.world.now < calm + RECOVERY {
        run.step();
    }
    if !run.world.trace.words().is_empty() {
        let path = format!("{}/one-server-{number}.log", env!("CARGO_TARGET_TMPDIR"));
        std::fs::write(&path, run.world.trace.words()).unwrap();
        println!("whole trace: {path}");
    }
    let stuck = (!is_served(&run)).then(|| "a worker is not served after the faults".to_owned());
    let wrong = run.history.violation(run.promise != Promise::NoPeerFails).or(stuck);
    run.world.tally.add("requests served", run.history.served() as u64);
    (wrong.map(|what| format!("number {number}, {:?}: {what}", run.promise)), run.world.tally)
}

#[test]
fn under_a_lock_the_store_behaves_like_one_server() {
    let (quick, deep) = (8, 120);
    let (mut tally, mut wrong) = (Tally::default(), Vec::new());
    for (what, counts) in for_all(numbers(quick, deep), |number| run(number, ClaimFlaw::None)) {
        wrong.extend(what);
        tally.merge(&counts);
    }
    println!("{tally}");
    assert!(wrong.is_empty(), "RUMORMILL_SIM_SEED repeats a number:\n{}", wrong.join("\n"));
    if must_cover(&numbers(quick, deep), deep, deep) {
        for event in [
            "incomplete grants",
            "late copies",
            "lost writes given up",
            "requests of former holders",
        ] {
            assert!(tally.get(event) > 0, "no run has {event}");
        }
    }
}

#[test]
fn the_history_of_the_workers_shows_each_planted_defect() {
    for flaw in [ClaimFlaw::ForgetsUnconfirmed, ClaimFlaw::ForgetsPast] {
        let finds = |number: &u64| {
            run(*number, flaw).0.is_some_and(|what| what.contains("not linearizable"))
        };
        let number = (0..20).find(finds).unwrap_or_else(|| panic!("{flaw:?} was not found"));
        println!("{flaw:?}: found with number {number}");
        assert_eq!(run(number, ClaimFlaw::None).0, None);
    }
}
