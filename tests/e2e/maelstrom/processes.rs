//! A driver that simulates Maelstrom's network for real processes: it delays messages between
//! nodes, partitions the network, and sends requests of clients.
//!
//! Latencies are measured as in Maelstrom: from the answer to a broadcast to the last read without
//! the value. They are only printed here, because time is real and the machine may be busy.
//! `tests/sim/maelstrom` tests the same node against its goals in simulated time.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, Write};
use std::process::Stdio;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::harness::{Piped, Running};
use crate::support::cpu::without_heavy_load;
use crate::support::depth::{is_deep, quick_or_deep};
use crate::support::process::{PEER, clean_command};
use crate::support::wait::TIMEOUT;

/// Latency of a link between two nodes.
const LATENCY: Duration = Duration::from_millis(100);
/// The time between two operations.
const PACE: Duration = Duration::from_millis(10);
/// The quiet time after the load. Maelstrom counts its messages too.
const QUIET: Duration = Duration::from_secs(10);

pub struct Driver {
    /// The nodes that have been started.
    nodes: BTreeMap<usize, Running>,
    said: Receiver<(usize, String)>,
    under_way: BTreeMap<(Instant, u64), (usize, String)>,
    sequence: u64,
    messages: u64,
    pub groups: Option<Vec<usize>>,
    pub rng: SmallRng,
    /// Open requests: the time, the node, and the value of a broadcast.
    open: BTreeMap<u64, (Instant, usize, Option<u64>)>,
    next: u64,
    /// For each broadcast the time of its answer, and of the last read without its value.
    answered: BTreeMap<u64, (Instant, Instant)>,
    /// The values of each node's last read.
    shown: Vec<BTreeSet<u64>>,
    /// Each node's last reply to a read of a value, and all generated identifiers.
    pub values: Vec<Value>,
    pub ids: Vec<Value>,
}

/// Starts a node. Its output lines go to `said`.
fn spawn(place: usize, options: &[&str], said: Sender<(usize, String)>) -> Running {
    let mut command = clean_command(PEER);
    command.arg("--maelstrom").args(options).stderr(Stdio::null());
    let Piped { process, out, .. } = Piped::console(&mut command);
    std::thread::spawn(move || {
        for line in out.lines().map_while(Result::ok) {
            if said.send((place, line)).is_err() {
                return;
            }
        }
    });
    process
}

impl Driver {
    pub fn start(many: usize, options: &[&str]) -> Self {
        let (sender, said) = channel();
        let mut driver = Self {
            nodes: BTreeMap::new(),
            said,
            under_way: BTreeMap::new(),
            sequence: 0,
            messages: 0,
            groups: None,
            rng: SmallRng::seed_from_u64(1),
            open: BTreeMap::new(),
            next: 0,
            answered: BTreeMap::new(),
            shown: vec![BTreeSet::new(); many],
            values: vec![Value::Null; many],
            ids: Vec::new(),
        };
        let names: Vec<String> = (0..many).map(|place| format!("n{place}")).collect();
        // Maelstrom adds one node after another. The first one, to which most others open links, is
        // added last.
        for place in (0..many).rev() {
            driver.nodes.insert(place, spawn(place, options, sender.clone()));
            let init = json!({"type": "init", "node_id": names[place], "node_ids": names});
            driver.ask(place, init, None);
            driver.settle();
        }
        for place in 0..many {
            driver.ask(place, json!({"type": "topology", "topology": {}}), None);
        }
        driver.settle();
        driver
    }

    fn tell(&mut self, place: usize, line: &str) {
        let node = self.nodes.get_mut(&place).expect("a node that has been started");
        writeln!(node.0.stdin.as_mut().unwrap(), "{line}")
            .expect("a node that has ended by itself");
    }

    pub fn ask(&mut self, place: usize, mut body: Value, value: Option<u64>) {
        self.next += 1;
        body["msg_id"] = json!(self.next);
        self.open.insert(self.next, (Instant::now(), place, value));
        let message = json!({"src": "c1", "dest": format!("n{place}"), "body": body});
        self.tell(place, &message.to_string());
    }

    /// Simulates the network until `until`.
    pub fn play_until(&mut self, until: Instant) {
        loop {
            let now = Instant::now();
            while let Some(first) = self.under_way.first_entry()
                && first.key().0 <= now
            {
                let (place, line) = first.remove();
                self.tell(place, &line);
            }
            if now >= until {
                return;
            }
            let next = self.under_way.first_key_value().map_or(until, |((at, _), _)| *at);
            match self.said.recv_timeout(next.min(until).saturating_duration_since(now)) {
                Ok((from, line)) => self.hear(from, &line),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => panic!("all nodes have ended"),
            }
        }
    }

    fn hear(&mut self, from: usize, line: &str) {
        let message: Value = serde_json::from_str(line).expect("stdout carries messages alone");
        let to = message["dest"].as_str().unwrap();
        if let Some(to) = to.strip_prefix('n') {
            let to: usize = to.parse().unwrap();
            // If a node sends to another one before that has started, Maelstrom ignores the sender
            // from then on.
            assert!(self.nodes.contains_key(&to), "n{from} sends to n{to} before that has started");
            self.messages += 1;
            if self.groups.as_ref().is_none_or(|groups| groups[from] == groups[to]) {
                self.sequence += 1;
                let at = Instant::now() + LATENCY;
                self.under_way.insert((at, self.sequence), (to, line.to_owned()));
            }
            return;
        }
        let body = &message["body"];
        let id = body["in_reply_to"].as_u64().unwrap();
        let (asked, place, value) = self.open.remove(&id).expect("one reply each");
        assert_eq!(place, from);
        assert_ne!(body["type"], "error", "{body}");
        if let Some(value) = value {
            let now = Instant::now();
            self.answered.insert(value, (now, now));
        }
        if body["type"] == "generate_ok" {
            self.ids.push(body["id"].clone());
        }
        if body["type"] == "read_ok" {
            self.values[place] = body["value"].clone();
        }
        if let Some(values) = body["messages"].as_array() {
            let shown: BTreeSet<u64> = values.iter().map(|v| v.as_u64().unwrap()).collect();
            for (value, (answered, absent)) in &mut self.answered {
                if *answered < asked && !shown.contains(value) {
                    *absent = asked;
                }
            }
            self.shown[place] = shown;
        }
    }

    /// Waits until every request has its reply.
    pub fn settle(&mut self) {
        let end = Instant::now() + TIMEOUT;
        while !self.open.is_empty() {
            assert!(Instant::now() < end, "no answer to {:?}", self.open);
            self.play_until(Instant::now() + PACE);
        }
    }

    /// Makes a hundred operations a second, half of them reads. Returns how many.
    fn load(&mut self, time: Duration) -> u64 {
        let (start, mut operations) = (Instant::now(), 0);
        while start.elapsed() < time {
            let place = self.rng.random_range(0..self.nodes.len());
            if self.rng.random() {
                let value = self.next;
                self.ask(place, json!({"type": "broadcast", "message": value}), Some(value));
            } else {
                self.ask(place, json!({"type": "read"}), None);
            }
            operations += 1;
            self.play_until(start + PACE * u32::try_from(operations).unwrap());
        }
        self.settle();
        operations
    }

    /// The time until every node shows every value.
    fn time_to_converge(&mut self) -> Duration {
        let start = Instant::now();
        loop {
            for place in 0..self.nodes.len() {
                self.ask(place, json!({"type": "read"}), None);
            }
            self.settle();
            let all = self.answered.len();
            if self.shown.iter().all(|shown| shown.len() == all) {
                return start.elapsed();
            }
            let lacking: Vec<usize> = self.shown.iter().map(|shown| all - shown.len()).collect();
            assert!(start.elapsed() < TIMEOUT, "lacking at each node: {lacking:?} of {all}");
            self.play_until(Instant::now() + PACE * 10);
        }
    }

    /// Median and greatest latency.
    fn latencies(&self) -> (Duration, Duration) {
        let took = |(answered, absent): &(Instant, Instant)| absent.duration_since(*answered);
        let mut all: Vec<Duration> = self.answered.values().map(took).collect();
        all.sort();
        (all[all.len() / 2], all[all.len() - 1])
    }

    /// Each node ends when its input ends.
    pub fn end(self) {
        for node in self.nodes.into_values() {
            assert_eq!(node.output().status.code(), Some(0));
        }
    }
}

/// Only the deep suite counts the messages, which takes 20 s with processors to spare. Other tests
/// count them in simulated time (`tests/sim/maelstrom`).
#[test]
fn twenty_five_processes_receive_every_broadcast_at_two_messages_per_operation() {
    // Nodes that wait for a processor acknowledge late, which causes more messages.
    let _measuring = is_deep().then(without_heavy_load);
    let mut driver = Driver::start(25, &[]);
    let operations = driver.load(Duration::from_secs(quick_or_deep(2, 10)));
    let (median, most) = driver.latencies();
    let whole = driver.time_to_converge();
    if !is_deep() {
        return driver.end();
    }
    driver.play_until(Instant::now() + QUIET);
    // Counted as in Maelstrom: from `init` to the end of the quiet time.
    let each = driver.messages as f64 / operations as f64;
    println!(
        "25 processes: {each:.2} messages an operation, median {median:?}, most {most:?}, whole after {whole:?}"
    );
    assert!(each <= 2.5, "{each} messages an operation");
    driver.end();
}

#[test]
fn five_processes_lose_nothing_in_a_partition() {
    let mut driver = Driver::start(5, &[]);
    driver.load(Duration::from_secs(1));
    // The oldest node, which is the hub, is in the smaller group.
    driver.groups = Some(vec![0, 1, 0, 1, 1]);
    driver.load(Duration::from_secs(quick_or_deep(2, 7)));
    driver.groups = None;
    driver.load(Duration::from_secs(1));
    let whole = driver.time_to_converge();
    println!("5 processes: whole {whole:?} after the cut");
    driver.end();
}
