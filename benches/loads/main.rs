//! Runs the drawn loads of the simulator with real processes, and prints the worst one. It needs root.
//!
//! `cargo bench --bench loads` runs the named loads and 50 drawn ones. Names or numbers after `--` select some.
//! `PROGRAMS` names a folder with the `seed` and `peer` of another build.
//!
//! Each peer has a network namespace with its HTTP clients, and the network has a key.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod clients;
#[path = "../../tests/support/drawn_load.rs"]
mod drawn_load;
mod programs;
mod visitors;

use std::net::SocketAddr;
use std::process::{Command, ExitCode, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use harness::client::{Client, try_get, wait_for_answer};
use harness::router::{Path, Router};
use harness::spaces::{HTTP, ROUTER, Space, make_bridge};
use harness::usage::processor_time;
use harness::{Cluster, Launch};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tokio::time::sleep;

use self::clients::Shared;
use self::drawn_load::Load;
use self::programs::{Outcome, Program};
use self::visitors::Visitor;

const DRAWS: u64 = 50;
const SECOND: Duration = Duration::from_secs(1);
/// The variable with the load of a child process. Namespaces and their router end only with their process.
const CHILD: &str = "LOAD";
/// The figures of a run that have to be zero.
const FAULTS: [&str; 7] = [
    "lacking",
    "out of order",
    "flagged",
    "locks lost",
    "programs lack",
    "gaps of programs",
    "failures of visitors",
];

/// A load with the clients that run beside it.
struct Case {
    load: Load,
    programs: Vec<Program>,
    visitors: Vec<Visitor>,
}

impl Case {
    fn plain(load: Load) -> Self {
        Self { load, programs: Vec::new(), visitors: Vec::new() }
    }
}

fn main() -> ExitCode {
    if let Ok(name) = std::env::var(CHILD) {
        make_bridge().expect("root, and the program ip");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        println!("{}", runtime.block_on(run(case_of(&name))));
        return ExitCode::SUCCESS;
    }
    let mut names: Vec<String> =
        std::env::args().skip(1).filter(|word| word != "--bench").collect();
    if names.is_empty() {
        names.extend(named_cases().map(|(name, _)| name.to_owned()));
        names.extend((0..DRAWS).map(|number| number.to_string()));
    }
    let results: Vec<(String, Value)> = names.into_iter().map(run_in_child).collect();
    let rate =
        |wanted: &str| results.iter().find(|(name, _)| name == wanted)?.1["a second"].as_f64();
    for (many, one) in [("three-of-four", "one-of-four"), ("all-of-eight", "one-of-eight")] {
        if let Some((of_many, of_one)) = rate(many).zip(rate(one)) {
            println!("{many} has {:.2} of the rate of {one}", of_many / of_one);
        }
    }
    let faults =
        |result: &Value| FAULTS.iter().map(|kind| result[kind].as_u64().unwrap()).sum::<u64>();
    let (name, worst) = results
        .iter()
        .max_by_key(|(_, result)| (faults(result), result["latest ms"].as_u64()))
        .unwrap();
    println!("the worst is {name}: {worst}");
    if faults(worst) == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn named_cases() -> impl Iterator<Item = (&'static str, Case)> {
    let plain = Load::named().into_iter().map(|(name, load)| (name, Case::plain(load)));
    let with_programs = programs::named()
        .into_iter()
        .map(|(name, load, programs)| (name, Case { programs, ..Case::plain(load) }));
    let with_visitor = visitors::named()
        .into_iter()
        .map(|(name, load, visitor)| (name, Case { visitors: vec![visitor], ..Case::plain(load) }));
    plain.chain(with_programs).chain(with_visitor)
}

/// The case with this name or number.
fn case_of(name: &str) -> Case {
    if let Some((_, case)) = named_cases().find(|(other, _)| *other == name) {
        return case;
    }

    let number = name.parse().expect("a load's name or number");
    let load = Load::draw(number);
    Case { programs: programs::draw(number, &load), visitors: visitors::draw(number, &load), load }
}

fn run_in_child(name: String) -> (String, Value) {
    let child = Command::new(std::env::current_exe().unwrap())
        .env(CHILD, &name)
        .stderr(Stdio::inherit())
        .output();
    let result = serde_json::from_slice(&child.unwrap().stdout).expect("the load has run");
    println!("{name}: {result}");
    (name, result)
}

/// Starts the processes. The last namespace is that of the seeds.
async fn start(load: &Load) -> (Cluster, Vec<Space>) {
    if !load.round_trip.is_zero() {
        let path = Path { delay: load.round_trip / 2, loss: 0.0, leaves_region: false };
        ROUTER.get_or_init(|| Router::new(move |_, _| path));
    }
    let launch = match std::env::var("PROGRAMS") {
        Ok(programs) => Launch::new(programs, env!("CARGO_TARGET_TMPDIR")),
        Err(_) => harness::this_build!(),
    };
    let (of_seeds, mut spaces) = (Space::new(100).await, Vec::new());
    let mut cluster = Cluster::of_seeds_in(&launch.with_key(), &of_seeds);
    for peer in 0..load.peers() {
        let space = Space::new(1 + peer as u8).await;
        let history = load.history_of(peer).map(|time| format!("--history={}s", time.as_secs()));
        let (addr, http) = (SocketAddr::new(space.ip, 6000), format!("--http={HTTP}"));
        let options = [&http, "--gossip-count=0"].into_iter().chain(history.as_deref());
        space.enter(|| cluster.add_peer(addr, &options.collect::<Vec<_>>()));
        space.host.run(wait_for_answer(HTTP, "/ready")).await;
        if let Some(mbit) = load.mbit {
            space.limit(mbit).await;
        }
        spaces.push(space);
    }
    spaces.push(of_seeds);
    // The tree settles, and the round trips are measured.
    sleep(2 * SECOND).await;
    (cluster, spaces)
}

async fn pause(pid: u32, after: Duration, length: Duration) {
    let pid = Pid::from_raw(pid.cast_signed());
    sleep(after).await;
    kill(pid, Signal::SIGSTOP).unwrap();
    sleep(length).await;
    kill(pid, Signal::SIGCONT).unwrap();
}

/// Pauses the peers as the load asks. They share the cores anyway, so only a much slower one is held back.
fn hold_back(load: &Load, pids: &[u32]) {
    if let Some(planned) = load.pause {
        tokio::spawn(pause(pids[planned.peer], planned.at, planned.length));
    }
    for (pid, slowness) in
        pids.iter().copied().zip(&load.slowness).filter(|(_, slowness)| **slowness > 2.0)
    {
        let running = (SECOND / 10).div_f64(*slowness);
        tokio::spawn(async move {
            loop {
                pause(pid, running, SECOND / 10 - running).await;
            }
        });
    }
}

async fn run(Case { load, programs, visitors }: Case) -> Value {
    let (cluster, spaces) = start(&load).await;
    let pids: Vec<u32> = cluster.peers.iter().map(|peer| peer.process.pid()).collect();
    let used = || pids.iter().copied().map(processor_time).sum::<f64>();
    let claim = async {
        Client::connect(HTTP).await.ask("PUT", "/claims/lock?wait=10s&ttl=10m", "").await.0
    };
    assert_eq!(spaces[0].host.run(claim).await, 200);
    hold_back(&load, &pids);
    let (before, all) = (used(), load.messages());
    let shared = Arc::new(Shared { load, began: Instant::now(), accepted: 0.into() });
    let mut running = Vec::new();
    for program in programs {
        let run = program.run(Arc::clone(&shared));
        running.extend(spaces[program.peer].host.run(async { [tokio::spawn(run)] }).await);
    }
    let mut visiting = Vec::new();
    for visitor in visitors {
        let other_peer = (visitor.peer + 1) % pids.len();
        let foreign_id = spaces[other_peer].host.run(visitors::first_id()).await;
        let run = visitor.run(Arc::clone(&shared), foreign_id);
        visiting.extend(spaces[visitor.peer].host.run(async { [tokio::spawn(run)] }).await);
    }
    let mut subscribers = Vec::new();
    for (peer, space) in spaces[..pids.len()].iter().enumerate() {
        let shared = Arc::clone(&shared);
        subscribers.extend(space.host.run(async move { [clients::start(&shared, peer)] }).await);
    }
    let mut reports = Vec::new();
    for subscriber in subscribers {
        reports.push(subscriber.await.unwrap());
    }
    let mut outcomes = Vec::new();
    for program in running {
        outcomes.push(program.await.unwrap());
    }
    let mut visits = Vec::new();
    for visitor in visiting {
        visits.push(visitor.await.unwrap());
    }
    let at_end = used();
    sleep(2 * SECOND).await;
    let holder = spaces[0].host.run(try_get(HTTP, "/claims/lock")).await;
    let sum = |count: &dyn Fn(&clients::Report) -> u64| reports.iter().map(count).sum::<u64>();
    let of_programs = |count: fn(&Outcome) -> u64| outcomes.iter().map(count).sum::<u64>();
    let took = reports.iter().map(|report| report.ended).max().unwrap();
    json!({
        "a second": (all as f64 / took.as_secs_f64()).round(),
        "µs a message": ((at_end - before) * 1e6 / all as f64).round(),
        "latest ms": reports.iter().map(|report| report.latest.as_millis() as u64).max(),
        "% of a core afterwards": ((used() - at_end) * 50.0).round(),
        "lacking": sum(&|report| all - report.subscriber.received),
        "out of order": sum(&|report| report.subscriber.out_of_order) + of_programs(|outcome| outcome.subscriber.out_of_order),
        "flagged": sum(&|report| report.subscriber.flagged),
        "programs lack": of_programs(|outcome| outcome.lacking),
        "gaps of programs": of_programs(|outcome| outcome.gaps),
        "failures of visitors": visits.iter().map(|visit| visit.failures).sum::<u64>(),
        "longest ms of each visitor": visits.iter().map(|visit| visit.longest_wait.as_millis() as u64).collect::<Value>(),
        "locks lost": u64::from(holder.is_none()),
    })
}
