//! Measures how fast, how cheaply and how completely messages reach all nodes.
//!
//! `cargo bench --bench dissemination [-- ROUNDS]` runs 30 nodes in one process over loopback TCP.
//! Random nodes publish 1,000 messages with 128-byte payloads, once at 100 a second and once with
//! 64 in flight. Beside each figure stands that of the baseline: the same overlay, flooded by plain
//! tokio tasks. Each run is a process of its own. The two take turns, so that other work on the
//! machine affects both.
//!
//! - `-- encrypted [ROUNDS]` compares encrypted links with plain ones.
//! - `-- signed [ROUNDS]` compares encrypted links and signed messages with plain ones. Both also run with three
//!   publishers, with one, and with one `publisher` among six nodes.
//! - `-- faults [ROUNDS]` kills or stops the best-linked node.
//! - `-- large [ROUNDS]` sends payloads of 64 KiB and 1 MiB.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, missing_docs)]

mod floor;
mod load;
mod ours;

use std::process::Command;

use load::Figures;
use ours::Fault;
use rumormill::internals::net::secure::NetworkKey;

const NODES: usize = 30;

fn main() {
    let args: Vec<String> = std::env::args().skip(1).filter(|arg| arg != "--bench").collect();
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    match words.as_slice() {
        ["run-ours", mode, how @ ("encrypted" | "signed")] => {
            let (key, signed) = (NetworkKey::fresh().unwrap(), *how == "signed");
            run(async |mode| ours::run(mode, Fault::None, Some(&key), signed).await, mode);
        }
        ["run-ours", mode, fault] => {
            run(async |mode| ours::run(mode, Fault::parse(fault), None, false).await, mode);
        }
        ["run-floor", mode, edges] => {
            let edges = parse_edges(edges);
            run(async |mode| floor::run(mode, &edges).await, mode);
        }
        [how @ ("encrypted" | "signed")] => compare_encrypted(how, 5),
        [how @ ("encrypted" | "signed"), rounds] if rounds.parse::<usize>().is_ok() => {
            compare_encrypted(how, rounds.parse().unwrap());
        }
        ["large"] => compare_large(5),
        ["large", rounds] if rounds.parse::<usize>().is_ok() => {
            compare_large(rounds.parse().unwrap());
        }
        ["faults"] => compare_faults(5),
        ["faults", rounds] if rounds.parse::<usize>().is_ok() => {
            compare_faults(rounds.parse().unwrap());
        }
        [] => compare(5),
        [rounds] if rounds.parse::<usize>().is_ok() => compare(rounds.parse().unwrap()),
        // `cargo test --benches` and name filters end up here. There is nothing to do.
        _ => {
            println!(
                "usage: cargo bench --bench dissemination [-- [encrypted | signed | large | faults] [ROUNDS]]"
            )
        }
    }
}

fn run(work: impl AsyncFnOnce(load::Mode) -> (Figures, Vec<(usize, usize)>), mode: &str) {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let (figures, edges) = runtime.block_on(work(load::Mode::parse(mode)));
    println!("{}", figures.to_line());
    let edges: Vec<String> = edges.iter().map(|(a, b)| format!("{a}-{b}")).collect();
    println!("{}", edges.join(","));
}

fn parse_edges(text: &str) -> Vec<(usize, usize)> {
    let edge = |edge: &str| {
        let (a, b) = edge.split_once('-').unwrap();
        (a.parse().unwrap(), b.parse().unwrap())
    };
    text.split(',').map(edge).collect()
}

/// Runs this program as a child process. The output of a failed run is shown, and the run is
/// repeated.
fn child(args: &[&str]) -> (Figures, String) {
    let me = std::env::current_exe().unwrap();
    for _ in 0..3 {
        let output = Command::new(&me).args(args).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let mut lines = text.lines();
        if let Some(figures) = lines.next().and_then(Figures::parse) {
            return (figures, lines.next().unwrap_or_default().to_owned());
        }
        println!("FAILED {} {}: {}", args[0], args[1], String::from_utf8_lossy(&output.stderr));
    }
    panic!("three runs of {args:?} failed")
}

/// Compares encrypted links, with or without signed messages, with plain ones, in turns.
fn compare_encrypted(how: &str, rounds: usize) {
    for mode in ["paced", "flight", "sustained", "three", "one", "publisher"] {
        println!("\n{mode}: {how} (ours) against plain links (floor), {rounds} rounds");
        let run = |links| child(&["run-ours", mode, links]).0;
        let (sealed, plain) =
            (0..rounds).map(|_| (run(how), run("-"))).unzip::<_, _, Vec<_>, Vec<_>>();
        load::print_table(&sealed, &plain);
    }
}

/// Compares rumormill with the baseline, in turns.
fn beside_the_floor(mode: &str, title: &str, rounds: usize) {
    println!("\n{title}: {NODES} nodes, {rounds} rounds");
    let mut ours = Vec::new();
    let mut floors = Vec::new();
    for _ in 0..rounds {
        let (figures, edges) = child(&["run-ours", mode, "-"]);
        ours.push(figures);
        floors.push(child(&["run-floor", mode, &edges]).0);
    }
    load::print_table(&ours, &floors);
}

fn compare_large(rounds: usize) {
    beside_the_floor("64", "payloads of 64 KiB, 4 in flight", rounds);
    beside_the_floor("1024", "payloads of 1 MiB, 4 in flight", rounds);
}

fn compare(rounds: usize) {
    beside_the_floor("paced", "paced at 100 messages a second, 128 bytes each", rounds);
    beside_the_floor("flight", "64 messages in flight", rounds);
    beside_the_floor("sustained", "64 messages in flight, 20,000 messages", rounds);
    compare_faults(rounds);
}

fn compare_faults(rounds: usize) {
    for fault in ["dies", "hangs"] {
        println!("\nthe best-linked node {fault} after 2 of 10 s, paced: {rounds} rounds");
        let run = |_| child(&["run-ours", "paced", fault]).0;
        load::print_table(&(0..rounds).map(run).collect::<Vec<_>>(), &[]);
    }
}
