//! Measures with real processes how long a user waits, and what an idle network costs.
//!
//! The waits are from a peer's start to its registration (with three seeds, with one of them down,
//! with twenty peers at once), and from `kill -9` or a hang to the removal at all seeds. The times
//! are timestamps of the shared log. The costs are memory and processor time.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::thread::sleep;
use std::time::{Duration, Instant};

use harness::figures::{show, show_head};
use harness::usage::{processor_time, resident};
use harness::{Cluster, Launch, free_addresses, this_build};

use crate::common::now;

const ANY_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

struct Line {
    /// Seconds since the Unix epoch.
    at: f64,
    text: String,
}

fn parse(log: &str) -> Vec<Line> {
    let parse_line = |line: &str| {
        let (time, text) = line.split_once(' ')?;
        let at = chrono::DateTime::parse_from_rfc3339(time).ok()?;
        Some(Line { at: at.timestamp_micros() as f64 / 1e6, text: text.to_owned() })
    };
    log.lines().filter_map(parse_line).collect()
}

fn wait(network: &Cluster, is_done: impl Fn(&[Line]) -> bool) -> Vec<Line> {
    parse(&network.wait_for_log(|log| is_done(&parse(log))))
}

/// Starts a peer. Returns the milliseconds until it was registered, and its address.
fn registration(network: &mut Cluster) -> (f64, String) {
    let seen = parse(&network.log()).len();
    let start = now();
    network.add_peer(ANY_PORT, &["--gossip-count", "0"]);
    let done = |l: &&Line| l.text.contains(" registered ") && l.text.contains("count=2/2");
    let lines = wait(network, |lines| lines.iter().skip(seen).any(|l| done(&l)));
    let line = lines.iter().skip(seen).find(done).unwrap();
    let who = line.text.split(' ').nth(2).unwrap().to_owned();
    ((line.at - start) * 1e3, who)
}

fn removal(network: &Cluster, victim: &str, start: f64) -> f64 {
    let word = format!("dead-node committed peer={victim} ");
    let lines = wait(network, |lines| {
        lines.iter().filter(|l| l.at >= start && l.text.contains(&word)).count() == 3
    });
    let last = lines.iter().filter(|l| l.text.contains(&word)).map(|l| l.at).fold(0.0, f64::max);
    last - start
}

pub fn measure(rounds: usize) {
    show_head();

    let mut network = Cluster::of_seeds(&this_build!());
    let times = (0..rounds).map(|_| registration(&mut network).0).collect();
    show("process start to registered, 3 seeds", "ms", times);

    network.seeds[0].process.kill();
    let times = (0..rounds).map(|_| registration(&mut network).0).collect();
    show("process start to registered, one of 3 seeds down", "ms", times);
    drop(network);

    let mut everywhere = Vec::new();
    for _ in 0..rounds.div_ceil(2) {
        let mut network = Cluster::of_seeds(&this_build!());
        let start = now();
        for _ in 0..20 {
            network.add_peer(ANY_PORT, &["--gossip-count", "1"]);
        }
        let of = |lines: &[Line], word: &str| -> Vec<f64> {
            lines.iter().filter(|l| l.text.contains(word)).map(|l| l.at).collect()
        };
        let lines = wait(&network, |lines| {
            of(lines, "count=2/2").len() >= 20 && of(lines, " gossip received ").len() >= 20 * 19
        });
        assert_eq!(of(&lines, " gossip received ").len(), 20 * 19, "each message once");
        let last = of(&lines, " gossip received ").into_iter().fold(0.0, f64::max);
        let last = of(&lines, "count=2/2").into_iter().fold(last, f64::max);
        everywhere.push((last - start) * 1e3);
    }
    show("20 peers at once: all registered, all messages", "ms", everywhere);

    let mut network = Cluster::of_seeds(&this_build!());
    let mut names = Vec::new();
    for _ in 0..8 + rounds {
        names.push(registration(&mut network).1);
    }
    wait(&network, |lines| {
        let linked = |name: &&String| {
            let up = format!("peer {name} neighbour up");
            lines.iter().any(|line| line.text.contains(&up))
        };
        names.iter().filter(linked).count() == names.len()
    });
    let mut removals = Vec::new();
    for _ in 0..rounds {
        let victim = names.pop().unwrap();
        let mut peer = network.peers.pop().unwrap();
        let start = now();
        peer.process.kill();
        removals.push(removal(&network, &victim, start) * 1e3);
    }
    show("kill -9 to removal at all seeds", "ms", removals);

    let idle_start = Instant::now();
    let (peer_pid, seed_pid) = (network.peers[3].process.pid(), network.seeds[1].process.pid());
    let before = (processor_time(peer_pid), processor_time(seed_pid));
    // The cost of idle processes is measured over a time without any requests.
    sleep(Duration::from_secs(20));
    let idle = idle_start.elapsed().as_secs_f64();
    for (name, pid, before) in [("peer", peer_pid, before.0), ("seed", seed_pid, before.1)] {
        let (memory, millis) = (resident(pid), (processor_time(pid) - before) * 1e3);
        show(&format!("resident memory of an idle {name}"), "MiB", vec![memory]);
        show(&format!("processor time of an idle {name}"), "ms/s", vec![millis / idle]);
    }
    let ephemeral = Launch { options: &["--ephemeral"], ..this_build!() };
    let mut alone = Cluster::prepare(&ephemeral, &free_addresses(1));
    alone.start_seeds();
    alone.wait_for_log(|log| log.contains("listening quorum=1 of=1"));
    show("resident memory of an idle seed, --ephemeral", "MiB", vec![resident(alone.pids()[0])]);
    drop(alone);

    let mut hung = Vec::new();
    for _ in 0..2 {
        let victim = names.pop().unwrap();
        let mut peer = network.peers.pop().unwrap();
        let start = now();
        peer.process.hang();
        hung.push(removal(&network, &victim, start));
    }
    show("hung process to removal, --suspect-timeout 15s", "s", hung);
}
