//! Records the requests and answers of real seeds while they are killed, stopped and cut off. The
//! model checker's linearizability tester then checks whether a single registry could have given
//! the same answers.
//!
//! A list counts as answered when two seeds return the same, as a quorum read without a write-back
//! must.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::machine::network::{DEFAULT_NETWORK, Network as Net};
use rumormill::internals::proto::message::{Message, ToSeed};
use stateright::semantics::{ConsistencyTester, LinearizabilityTester};
use tokio::time::{sleep, timeout};

use super::cluster;
use crate::support::depth::from_env;
use crate::support::history::{Entry, Membership, Op, Requester, Ret};
use crate::support::stub::Stub;

/// Seconds with faults, unless RUMORMILL_LINEAR is set. A quick run needs as many: on a busy
/// machine too little happens in fewer.
const SECONDS: u64 = 10;
/// Peers that join and end, and clients that read.
const PEERS: usize = 6;
const READERS: usize = 4;
/// How long a client waits for one seed.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// A request or an answer, in the order of time.
#[derive(Clone, Debug)]
enum Step {
    Asked(Requester, Addr, Op),
    Answered(Requester, Addr, Ret),
}

/// Records requests and answers.
#[derive(Clone, Default)]
struct Recorder(Arc<Mutex<(Requester, Vec<Step>)>>);

impl Recorder {
    fn ask(&self, peer: Addr, op: Op) -> Requester {
        let (used, steps) = &mut *self.0.lock().unwrap();
        *used += 1;
        steps.push(Step::Asked(*used, peer, op));
        *used
    }

    fn answer(&self, requester: Requester, peer: Addr, ret: Ret) {
        self.0.lock().unwrap().1.push(Step::Answered(requester, peer, ret));
    }

    /// Checks whether the history of each peer fits a single registry. Returns the number of
    /// operations of each kind.
    fn judge(&self) -> BTreeMap<Kind, usize> {
        let (_, steps) = &*self.0.lock().unwrap();
        let answered: Vec<Requester> = steps
            .iter()
            .filter_map(|step| match step {
                Step::Answered(requester, ..) => Some(*requester),
                Step::Asked(..) => None,
            })
            .collect();
        let mut histories: BTreeMap<Addr, LinearizabilityTester<Requester, Membership>> =
            BTreeMap::new();
        let mut counts: BTreeMap<Kind, usize> = BTreeMap::new();
        for step in steps {
            match step {
                // A read of the list without an answer has no effect.
                Step::Asked(requester, _, Op::List) if !answered.contains(requester) => {}
                Step::Asked(requester, peer, op) => {
                    *counts.entry(Kind::of(op)).or_default() += 1;
                    let history = histories
                        .entry(*peer)
                        .or_insert_with(|| LinearizabilityTester::new(Membership(None)));
                    history.on_invoke(*requester, *op).unwrap();
                }
                Step::Answered(requester, peer, ret) => {
                    histories.get_mut(peer).unwrap().on_return(*requester, *ret).unwrap();
                }
            }
        }
        for (peer, history) in &histories {
            assert!(
                history.is_consistent(),
                "no single registry could have answered like this: {:#?}",
                steps.iter().filter(|step| step.is_of(peer)).collect::<Vec<_>>()
            );
        }
        counts
    }
}

impl Step {
    fn is_of(&self, wanted: &Addr) -> bool {
        matches!(self, Step::Asked(_, peer, _) | Step::Answered(_, peer, _) if peer == wanted)
    }
}

/// A kind of operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Register,
    Leave,
    Dead,
    List,
}

impl Kind {
    fn of(op: &Op) -> Self {
        match op {
            Op::Register(_) => Kind::Register,
            Op::Leave(_) => Kind::Leave,
            Op::Dead(_) => Kind::Dead,
            Op::List => Kind::List,
        }
    }
}

/// Registers until a quorum of seeds has confirmed it.
async fn register(stub: &Stub, seeds: &[Addr]) {
    let mut granted = Vec::new();
    while granted.len() < 2 {
        for seed in
            seeds.iter().filter(|seed| !granted.contains(*seed)).copied().collect::<Vec<_>>()
        {
            let ask = async { stub.call(seed).await?.register(stub.incarnation).await };
            if let Ok(Ok(())) = timeout(REQUEST_TIMEOUT, ask).await {
                granted.push(seed);
            }
        }
        sleep(Duration::from_millis(20)).await;
    }
}

async fn leave(stub: &Stub, seeds: &[Addr]) {
    stub.leave();
    loop {
        for seed in seeds {
            let ask = async { stub.call(*seed).await?.leave(stub.incarnation).await };
            if let Ok(Ok(())) = timeout(REQUEST_TIMEOUT, ask).await {
                return;
            }
        }
        sleep(Duration::from_millis(20)).await;
    }
}

/// Two members report a peer's death to all seeds.
async fn report(reporters: &[Stub], seeds: &[Addr], peer: Addr, incarnation: u64) {
    for reporter in reporters {
        for seed in seeds {
            let text = format!("Dead Node:{peer}");
            let tell = async {
                let mut line = reporter.call(*seed).await?;
                line.say(&Message::ToSeed(ToSeed::DeadNode { peer, incarnation, text })).await
            };
            let _ = timeout(REQUEST_TIMEOUT, tell).await;
        }
    }
}

/// A peer that joins at one address and leaves or dies, again and again.
async fn lives(
    net: Net,
    host: SocketAddr,
    recorder: Recorder,
    number: u64,
    reporters: Arc<Vec<Stub>>,
    end: Instant,
) {
    let mut rng = SmallRng::seed_from_u64(number);
    let seeds = net.seeds().to_vec();
    while Instant::now() < end {
        let stub = Stub::start_on(&net, host).await;
        let addr = stub.addr;
        let requester = recorder.ask(addr, Op::Register(stub.incarnation));
        register(&stub, &seeds).await;
        recorder.answer(requester, addr, Ret::Done);
        sleep(Duration::from_millis(rng.random_range(0..1_500))).await;
        if rng.random() {
            let requester = recorder.ask(addr, Op::Leave(stub.incarnation));
            leave(&stub, &seeds).await;
            recorder.answer(requester, addr, Ret::Done);
            drop(stub);
        } else {
            // A report of a death gets no answer. Lists show whether it was decided.
            recorder.ask(addr, Op::Dead(stub.incarnation));
            let incarnation = stub.incarnation;
            drop(stub);
            report(&reporters, &seeds, addr, incarnation).await;
        }
        sleep(Duration::from_millis(rng.random_range(100..800))).await;
    }
}

/// Reads the records of known peers one after another, each from two seeds at a time.
async fn reads(net: Net, host: SocketAddr, recorder: Recorder, number: u64, end: Instant) {
    let mut rng = SmallRng::seed_from_u64(1_000 + number);
    let seeds = net.seeds().to_vec();
    let reader = Stub::start_on(&net, host).await;
    while Instant::now() < end {
        let known: Vec<Addr> = {
            let (_, steps) = &*recorder.0.lock().unwrap();
            let asked = steps.iter().filter_map(|step| match step {
                Step::Asked(_, peer, Op::Register(_)) => Some(*peer),
                _ => None,
            });
            asked.collect::<std::collections::BTreeSet<_>>().into_iter().collect()
        };
        let Some(peer) = known.choose(&mut rng).copied() else {
            sleep(Duration::from_millis(20)).await;
            continue;
        };
        let two: Vec<Addr> = seeds.sample(&mut rng, 2).copied().collect();
        let requester = recorder.ask(peer, Op::List);
        let read = async |seed: Addr| -> Option<Entry> {
            let ask = async { reader.call(seed).await?.list().await };
            let list = timeout(REQUEST_TIMEOUT, ask).await.ok()?.ok()?;
            let record = list.into_iter().find(|(of, _)| *of == peer);
            Some(record.map(|(_, record)| (record.incarnation, record.status)))
        };
        let (one, other) = tokio::join!(read(two[0]), read(two[1]));
        if let (Some(one), Some(other)) = (one, other)
            && one == other
        {
            recorder.answer(requester, peer, Ret::Is(one));
        }
        sleep(Duration::from_millis(rng.random_range(0..60))).await;
    }
}

#[test]
fn real_seeds_are_linearizable_under_faults() {
    let mut network = cluster::start();
    let seconds = from_env("RUMORMILL_LINEAR").unwrap_or(SECONDS);
    let end = Instant::now() + Duration::from_secs(seconds);
    let net = Net::new(DEFAULT_NETWORK, network.seeds().into_iter().map(Into::into));
    let recorder = Recorder::default();
    let recorded = recorder.clone();
    let clients = cluster::clients(&network, move |host| async move {
        let mut reporters = Vec::new();
        for _ in 0..2 {
            let reporter = Stub::start_on(&net, host).await;
            register(&reporter, net.seeds()).await;
            reporters.push(reporter);
        }
        let reporters = Arc::new(reporters);
        let mut all = Vec::new();
        for number in 0..PEERS as u64 {
            let (net, recorder, reporters) = (net.clone(), recorded.clone(), reporters.clone());
            // In its own namespace a peer keeps its port, which is below the range for
            // outgoing connections. On loopback it takes a free port each time.
            let port = if host.ip().is_loopback() { 0 } else { 20_000 + number as u16 };
            let at = SocketAddr::new(host.ip(), port);
            all.push(tokio::spawn(lives(net, at, recorder, number, reporters, end)));
        }
        for number in 0..READERS as u64 {
            all.push(tokio::spawn(reads(net.clone(), host, recorded.clone(), number, end)));
        }
        for one in all {
            one.await.unwrap();
        }
    });
    let done = cluster::inject_faults(&mut network, end);
    clients.join().unwrap();
    let counts = recorder.judge();
    println!("killed, stopped, cut: {done:?}; {counts:?}");
    assert!(done[0] > 0 && done[1] > 0 && (network.hosts().is_none() || done[2] > 0), "{done:?}");
    assert_eq!(counts.len(), 4, "some of all: {counts:?}");
}
