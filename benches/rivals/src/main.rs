//! Compares rumormill with released libraries for parts of its work, in the same run.
//!
//! `cargo run --release --manifest-path benches/rivals/Cargo.toml [-- [ROUNDS] [NAME...]]` runs 30
//! nodes in one process over loopback. Random nodes publish messages with 128-byte payloads.
//! Each run is a process of its own, and the libraries take turns, so that other work on the
//! machine affects all. Names select libraries and scenarios; `--list` prints them. The load is
//! that of `benches/dissemination`.
//!
//! Each library runs as its makers advise. Its file here describes how, and the program prints it.
//! A message that has not reached every node after 5 s no longer counts as in flight. So a library
//! that loses messages has fewer deliveries a second, and its run does not fail.
//!
//! `-- links [ROUNDS] [SCENARIO...]` runs the scenarios of `benches/links` for messages with
//! rumormill, iroh-gossip and gossipsub. That takes root, `ip` and `tc`.

mod chitchat;
mod contest;
mod contestants;
mod foca;
mod gossipsub;
mod iroh;
#[path = "../../links"]
mod links {
    pub mod ledger;
    pub mod load;
    pub mod ours;
    pub mod rounds;
    pub mod scenarios;
}
#[allow(dead_code, reason = "the table of benches/dissemination is not printed here")]
#[path = "../../dissemination/load.rs"]
mod load;
mod ours;
mod report;

use std::process::{Command, ExitCode};

use contest::{Fault, NODES};
use contestants::{CONTESTANTS, OVER_LINKS};
use gossipsub::Gossipsub;
use load::Mode;
use ours::{Protection, Rumormill};
use report::Run;

/// The default number of rounds.
const ROUNDS: usize = 3;

const USAGE: &str =
    "usage: cargo run --release --manifest-path benches/rivals/Cargo.toml [-- [ROUNDS] [NAME...]]
       NAME is a contestant or a scenario; without any of a kind all of them run. --list shows them.
       With `-- links [ROUNDS] [SCENARIO...]` the links are limited or long.";

/// A scenario and its name.
struct Scenario {
    name: &'static str,
    title: &'static str,
    mode: Mode,
    fault: Option<Fault>,
}

/// A load that each library carries on two cores. A higher one would measure the queues of the slowest.
const PACED: Mode = Mode::Paced(25);

const SCENARIOS: [Scenario; 4] = [
    Scenario { name: "paced", title: "paced at 25 messages a second", mode: PACED, fault: None },
    Scenario { name: "flight", title: "64 messages in flight", mode: Mode::Flight, fault: None },
    Scenario {
        name: "killed",
        title: "paced, and the best-linked node is killed after 2 of 10 s",
        mode: PACED,
        fault: Some(Fault::Killed),
    },
    Scenario {
        name: "hung",
        title: "paced, and the best-linked node hangs after 2 of 10 s",
        mode: PACED,
        fault: Some(Fault::Hung),
    },
];

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    match words.as_slice() {
        // Arguments of a child process.
        ["run", contestant, scenario] => run(contestant, scenario),
        ["links", ..] => {
            let scenarios = &links::scenarios::SCENARIOS[..links::scenarios::FOR_RIVALS];
            return links::rounds::main(&["links"], &args[1..], &OVER_LINKS, scenarios);
        }
        ["--list"] => {
            println!("contestants");
            for contestant in &CONTESTANTS {
                println!("  {:<16}{}", contestant.name, contestant.title());
            }
            println!("scenarios");
            for scenario in &SCENARIOS {
                println!("  {:<16}{}", scenario.name, scenario.title);
            }
        }
        words => {
            let (rounds, names) = match words.split_first() {
                Some((first, rest)) if first.parse::<usize>().is_ok_and(|rounds| rounds > 0) => {
                    (first.parse().unwrap(), rest)
                }
                _ => (ROUNDS, words),
            };
            if !compare(rounds, names) {
                eprintln!("{USAGE}");
                return ExitCode::from(2);
            }
        }
    }
    ExitCode::SUCCESS
}

/// One run in a child process, which prints its figures in one line.
fn run(contestant: &str, scenario: &str) {
    let scenario = SCENARIOS.iter().find(|one| one.name == scenario).expect("a scenario");
    let (mode, fault) = (scenario.mode, scenario.fault);
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let (figures, notice) = runtime.block_on(async {
        let rumormill = |protection| Rumormill::found(protection);
        match contestant {
            "rumormill" => contest::run(rumormill(Protection::None).await, mode, fault).await,
            "sealed" => contest::run(rumormill(Protection::Links).await, mode, fault).await,
            "signed" => {
                contest::run(rumormill(Protection::LinksAndMessages).await, mode, fault).await
            }
            "iroh-gossip" => contest::run(iroh::Iroh::default(), mode, fault).await,
            "gossipsub" => contest::run(Gossipsub::new(true), mode, fault).await,
            "mesh" => contest::run(Gossipsub::mesh(), mode, fault).await,
            "anonymous" => contest::run(Gossipsub::new(false), mode, fault).await,
            "chitchat" => contest::run(chitchat::Chitchat::default(), mode, fault).await,
            "foca" => contest::run(foca::Swim::default(), mode, fault).await,
            other => panic!("there is no contestant {other}"),
        }
    });
    println!("{}", Run { figures, notice }.to_line());
    // The nodes do not leave in order: their last messages are not measured, and the threads of
    // stopped nodes never end.
    std::process::exit(0);
}

/// Runs the selected libraries and scenarios, and prints a table for each scenario. Returns false
/// if a name is unknown.
fn compare(rounds: usize, names: &[&str]) -> bool {
    let contestants = pick(&CONTESTANTS, names, |contestant| contestant.name);
    let scenarios = pick(&SCENARIOS, names, |scenario| scenario.name);
    let known = |name| {
        contestants.iter().any(|one| one.name == name)
            || scenarios.iter().any(|one| one.name == name)
    };
    if !names.iter().all(|name| known(*name)) {
        return false;
    }
    for contestant in &contestants {
        println!(
            "{:<14}{}\n{:14}{}",
            contestant.name,
            contestant.title(),
            "",
            contestant.settings()
        );
    }
    for scenario in scenarios {
        println!("\n{}: {NODES} nodes, 128-byte payloads, rounds: {rounds}", scenario.title);
        let mut runs = vec![Vec::new(); contestants.len()];
        for _ in 0..rounds {
            for (contestant, runs) in contestants.iter().zip(&mut runs) {
                runs.extend(child(contestant.name, scenario.name));
            }
        }
        report::print_table(&contestants, &runs, scenario.fault.is_some());
    }
    true
}

/// Selects those with a given name, or all if no name is given.
fn pick<'a, T>(all: &'a [T], names: &[&str], name: impl Fn(&T) -> &str) -> Vec<&'a T> {
    let named: Vec<&T> = all.iter().filter(|one| names.contains(&name(one))).collect();
    if named.is_empty() { all.iter().collect() } else { named }
}

/// Runs this program as a child process. Returns `None` if the run failed, and shows its output.
fn child(contestant: &str, scenario: &str) -> Option<Run> {
    let me = std::env::current_exe().unwrap();
    let output = Command::new(me).args(["run", contestant, scenario]).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let run = text.lines().last().and_then(Run::parse);
    if run.is_none() || !output.stderr.is_empty() {
        let told = String::from_utf8_lossy(&output.stderr);
        println!("{contestant}, {scenario}: {}", told.lines().next().unwrap_or("no figures"));
    }
    run
}
