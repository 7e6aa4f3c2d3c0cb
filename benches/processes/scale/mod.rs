//! Measures how costs grow with the network, with real peers and three real seeds on this machine.
//!
//! Up to 200 peers have a process each; larger networks have ten in a process. It prints a table
//! and draws the times into `target/scale.svg`. The peers store nothing on disk, and messages have
//! 128 bytes.

pub mod host;
mod plot;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use harness::usage::{loopback_bytes, processor_time, resident};
use harness::{Cluster, Running, this_build};
use tokio::runtime::Runtime;

use crate::common::{network_of, now};
use crate::stub::Stub;

/// The largest network in which each peer has a process of its own. In larger ones [`TOGETHER`]
/// peers share a process.
const PROCESSES: usize = 200;
const TOGETHER: usize = 10;
/// Niceness of the peers, so that the seeds have a higher priority. Otherwise three seeds would get
/// only 3 of 103 shares of this machine. In real networks seeds have machines of their own.
const PRIORITY: &str = "10";
const MESSAGES: usize = 20;
const DEATHS: usize = 5;
/// How long a seed counts reported members: the suspect timeout and a margin.
const ACCUSED: Duration = Duration::from_secs(16);
/// The time between two messages, so that announcements and acknowledgements of one are over before
/// the next.
const PAUSE: Duration = Duration::from_millis(500);
/// The pause until a network is idle, and the time for which it is then measured.
const CALM: Duration = Duration::from_secs(12);
const IDLE: Duration = Duration::from_secs(10);

/// A process with peers in it.
struct Host {
    process: Running,
    ask: ChildStdin,
    answers: BufReader<ChildStdout>,
    peers: usize,
}

impl Host {
    fn start(seeds: &str, peers: usize) -> Self {
        let mut command = Command::new("nice");
        command.args(["-n", PRIORITY]).arg(std::env::current_exe().unwrap());
        command.args(["scale", "host", seeds, &peers.to_string()]);
        let mut process = Running::start(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let ask = process.0.stdin.take().unwrap();
        let answers = BufReader::new(process.0.stdout.take().unwrap());
        Self { process, ask, answers, peers }
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        assert!(self.answers.read_line(&mut line).unwrap() > 0, "a host has ended");
        line.trim().to_owned()
    }

    fn say(&mut self, what: &str) {
        writeln!(self.ask, "{what}").unwrap();
    }
}

/// Answers of all processes: the events since the last request, by word and text with their times,
/// and the totals of payloads and log lines.
#[derive(Default)]
struct Told {
    notes: BTreeMap<(String, String), Vec<f64>>,
    copies: u64,
    lines: u64,
}

/// The addresses of the seeds, as an argument of a host.
fn seed_list(seeds: &Cluster) -> String {
    seeds.seed_addresses().iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

struct Network {
    seeds: Cluster,
    hosts: Vec<Host>,
    peers: usize,
}

impl Network {
    /// Starts all peers at once. Returns the seconds until the last one was registered and linked.
    fn start(peers: usize) -> (Self, f64) {
        let seeds = Cluster::of_seeds(&this_build!());
        let list = seed_list(&seeds);
        let each = if peers > PROCESSES { TOGETHER } else { 1 };
        let start = now();
        let mut hosts: Vec<Host> = (0..peers / each).map(|_| Host::start(&list, each)).collect();
        let linked =
            |host: &mut Host| host.line().split_once(' ').unwrap().1.parse::<f64>().unwrap();
        let last = hosts.iter_mut().map(linked).fold(start, f64::max);
        (Self { seeds, hosts, peers }, last - start)
    }

    /// Requests the events of all processes.
    fn ask(&mut self) -> Told {
        let mut told = Told { lines: self.seeds.log().lines().count() as u64, ..Told::default() };
        self.hosts.iter_mut().for_each(|host| host.say("tell"));
        for host in &mut self.hosts {
            loop {
                let line = host.line();
                let words: Vec<&str> = line.split(' ').collect();
                match words[..] {
                    ["."] => break,
                    ["copies", _, sent] => told.copies += sent.parse::<u64>().unwrap(),
                    ["lines", _, lines] => told.lines += lines.parse::<u64>().unwrap(),
                    [what, text, at] => {
                        let key = (what.to_owned(), text.to_owned());
                        told.notes.entry(key).or_default().push(at.parse().unwrap());
                    }
                    _ => {}
                }
            }
        }
        told
    }

    fn pids(&self) -> Vec<u32> {
        let seeds = self.seeds.pids().into_iter();
        seeds.chain(self.hosts.iter().map(|host| host.process.pid())).collect()
    }

    /// Processor time of all processes in seconds.
    fn used(&self) -> f64 {
        self.pids().into_iter().map(processor_time).sum()
    }
}

/// Bytes on the loopback device, including headers.
fn wire() -> f64 {
    loopback_bytes() as f64
}

fn share(sorted: &[f64], part: f64) -> f64 {
    sorted.get(((sorted.len().max(1) - 1) as f64 * part) as usize).copied().unwrap_or(f64::NAN)
}

/// The figures of one network by name.
type Figures = Vec<(&'static str, f64)>;

fn figures_of(peers: usize) -> Figures {
    let (mut network, linked) = Network::start(peers);
    let mut figures = vec![("all registered and linked, s", linked)];
    sleep(CALM);
    let (used, sent) = (network.used(), wire());
    sleep(IDLE);
    let seconds = IDLE.as_secs_f64();
    let quiet = (wire() - sent) / seconds;
    figures.push(("idle: processor, all processes, cores", (network.used() - used) / seconds));
    figures.push(("idle: bytes a peer and second", quiet / peers as f64));
    let host = &network.hosts[network.hosts.len() / 2];
    figures.push(("resident memory a peer, MiB", resident(host.process.pid()) / host.peers as f64));
    figures.push(("resident memory of a seed, MiB", resident(network.seeds.pids()[0])));
    figures.push(("a list of members for a newcomer, bytes", list(&network, quiet)));
    figures.extend(messages(&mut network, quiet));
    figures.extend(deaths(&mut network, quiet));
    figures
}

/// Bytes on the wire for the member list that a seed sends to a new peer, and for the request.
fn list(network: &Network, quiet: f64) -> f64 {
    Runtime::new().unwrap().block_on(async {
        let stub = Stub::start(&network_of(&network.seeds)).await;
        let mut all = 0.0;
        // A peer does not request the list from the same seed twice in a row.
        for seed in 0..3 {
            let mut line = stub.call(network.seeds.seed_address(seed)).await.unwrap();
            let (sent, start) = (wire(), now());
            assert_eq!(line.list().await.unwrap().len(), network.peers);
            all += wire() - sent - quiet * (now() - start);
        }
        all / 3.0
    })
}

/// Publishes one message after another, each from another peer.
fn messages(network: &mut Network, quiet: f64) -> Figures {
    let before = network.ask().copies;
    let (sent, start) = (wire(), now());
    for message in 0..MESSAGES {
        let place = message * 7 % network.hosts.len();
        network.hosts[place].say(&format!("publish {message:0>128}"));
        sleep(PAUSE);
    }
    sleep(Duration::from_secs(1));
    let (took, sent) = (now() - start, wire() - sent);
    let Told { notes, copies, .. } = network.ask();
    let mut times = Vec::new();
    for ((what, text), at) in &notes {
        if what == "arrived" {
            let published = notes[&("published".to_owned(), text.clone())][0];
            times.extend(at.iter().map(|at| (at - published).max(0.0) * 1e3));
        }
    }
    times.sort_by(f64::total_cmp);
    let (count, all) = (times.len() as f64, (MESSAGES * (network.peers - 1)) as f64);
    vec![
        ("a message: delivered, %", 100.0 * count / all),
        ("a message: half of the peers after, ms", share(&times, 0.5)),
        ("a message: 99 % after, ms", share(&times, 0.99)),
        ("a message: copies a delivery", (copies - before) as f64 / count),
        ("a message: bytes a delivery", (sent - quiet * took) / count),
    ]
}

/// Kills one peer after another, and then three in ten of the peers at once. The second part waits
/// until the seeds no longer count the single deaths: if more than a third of the members is
/// reported within a suspect timeout, each seed probes twice.
fn deaths(network: &mut Network, quiet: f64) -> Figures {
    let lines = network.ask().lines;
    let (sent, start) = (wire(), now());
    for death in 0..DEATHS {
        // The earliest peers have the most links, so the victims are spread over all ages.
        let place = (death + 1) * network.hosts.len() / (DEATHS + 1);
        network.hosts[place].say("kill");
        sleep(Duration::from_secs(3));
    }
    let sent = wire() - sent - quiet * (now() - start);
    let told = network.ask();
    let (one, lines) = (known(&told), told.lines - lines);
    let left = network.peers - DEATHS;
    sleep(ACCUSED);
    let crowd = network.hosts.len() * 3 / 10;
    for host in network.hosts.iter_mut().rev().take(crowd) {
        (0..host.peers.min(TOGETHER)).for_each(|_| host.say("kill"));
    }
    sleep(Duration::from_secs(20));
    let many = known(&network.ask());
    let heard = |known: &BTreeMap<String, (f64, usize)>| {
        known.values().map(|(_, count)| *count).min().unwrap_or(0) as f64
    };
    let last = |known: &BTreeMap<String, (f64, usize)>| {
        known.values().map(|(last, _)| *last).fold(0.0, f64::max)
    };
    let killed: usize = many.len();
    vec![
        ("a death: known to all after, ms", last(&one)),
        ("a death: known to, % of the others", 100.0 * heard(&one) / (left as f64)),
        ("a death: bytes in all", sent / DEATHS as f64),
        ("a death: lines of the log, at info", lines as f64 / DEATHS as f64),
        ("three in ten at once: how many", killed as f64),
        ("three in ten at once: all known to all after, ms", last(&many)),
        (
            "three in ten at once: known to, % of the others",
            100.0 * heard(&many) / (left - killed) as f64,
        ),
    ]
}

/// For each killed peer the milliseconds until the last peer received the record of its death, and
/// the number of peers that did.
fn known(Told { notes, .. }: &Told) -> BTreeMap<String, (f64, usize)> {
    let killed = notes.iter().filter(|((what, _), _)| what == "killed");
    let known = killed.map(|((_, peer), at)| {
        let none = Vec::new();
        let heard = notes.get(&("dead".to_owned(), peer.clone())).unwrap_or(&none);
        let last =
            heard.iter().copied().reduce(f64::max).map_or(f64::NAN, |last| (last - at[0]) * 1e3);
        (peer.clone(), (last, heard.len()))
    });
    known.collect()
}

pub fn measure(sizes: &[usize]) {
    let all: Vec<Figures> = sizes.iter().map(|peers| figures_of(*peers)).collect();
    let head: String = sizes.iter().map(|peers| format!("{peers:>12}")).collect();
    println!("{:<48}{head}", "peers");
    for (row, (name, _)) in all[0].iter().enumerate() {
        let cells: String = all.iter().map(|figures| format!("{:>12.2}", figures[row].1)).collect();
        println!("{name:<48}{cells}");
    }
    let file = concat!(env!("CARGO_TARGET_TMPDIR"), "/../scale.svg");
    std::fs::write(file, plot::draw(sizes, &all)).unwrap();
}
