//! Networks of nodes in simulated time: the cost and latency of a broadcast, and no losses when the
//! network is partitioned.
//!
//! The load is that of the well-known challenge: 25 nodes, 100 ms a link, 100 operations a second,
//! half of them reads. Latency is the time from the answer to a broadcast until the last node has
//! the value.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rumormill::maelstrom::{DEFAULT_BATCH, Node, Options, Out};
use rumormill::proto::base::sorted::SortedMap;
use rumormill::proto::base::time::Time;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use crate::support::depth::quick_or_deep;

pub const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

const START: Time = Time::from_millis(1_795_206_851_000);

/// The group of each node. Nodes of different groups cannot reach each other.
pub type Groups = Vec<usize>;

pub struct Network {
    pub now: Time,
    pub nodes: Vec<Node>,
    /// True for each node that has been added. Maelstrom adds one after another. If a node sends to
    /// another one too early, Maelstrom ignores it from then on.
    added: Vec<bool>,
    /// The time of each node's next timer.
    wakes: Vec<Option<Time>>,
    lines: SortedMap<(Time, u64), (usize, String)>,
    sequence: u64,
    latency: Duration,
    pub loss: f64,
    /// Loses each line between two nodes whose number is a multiple of this; 0 loses none.
    pub every: u64,
    sent: SortedMap<(usize, usize), u64>,
    pub groups: Option<Groups>,
    /// Positions of the nodes in a ring in which each one reaches only the nearest quarter on
    /// each side. For some sizes that is no majority.
    ring: Option<Vec<usize>>,
    pub rng: SmallRng,
    /// Messages between nodes.
    pub messages: u64,
    /// For each value the time of its broadcast, the number of nodes that have it, and when the
    /// latest of them got it.
    spread: SortedMap<u64, (Time, usize, Time)>,
    seen: Vec<Vec<u64>>,
    replies: Vec<String>,
}

impl Network {
    pub fn new(many: usize, batch: Duration, number: u64) -> Self {
        Self::with(many, Options::new(batch), number)
    }

    pub fn with(many: usize, options: Options, number: u64) -> Self {
        Self::with_latency(many, options, number, ms(100))
    }

    fn with_latency(many: usize, options: Options, number: u64, latency: Duration) -> Self {
        let names: Vec<String> = (0..many).map(|place| format!("n{place}")).collect();
        let mut network = Self {
            now: START,
            nodes: (0..many as u64).map(|seed| Node::new(options.clone(), seed)).collect(),
            added: vec![false; many],
            wakes: vec![None; many],
            lines: SortedMap::new(),
            sequence: 0,
            latency,
            loss: 0.0,
            every: 0,
            sent: SortedMap::new(),
            groups: None,
            ring: None,
            rng: SmallRng::seed_from_u64(number),
            messages: 0,
            spread: SortedMap::new(),
            seen: vec![Vec::new(); many],
            replies: Vec::new(),
        };
        // The first node, to which most others open links, is added last.
        for place in (0..many).rev() {
            network.added[place] = true;
            let name = &names[place];
            network.ask(place, json!({"type": "init", "node_id": name, "node_ids": names}));
            network.run_for(ms(1));
        }
        for place in 0..many {
            network.ask(place, json!({"type": "topology", "topology": {}}));
        }
        network
    }

    /// A client's request, which arrives without delay.
    pub fn ask(&mut self, place: usize, body: Value) -> Value {
        serde_json::from_str::<Line<Value>>(&self.reply_to(place, body)).unwrap().body
    }

    fn reply_to(&mut self, place: usize, mut body: Value) -> String {
        body["msg_id"] = json!(1);
        let line = json!({"src": "c1", "dest": format!("n{place}"), "body": body}).to_string();
        let is_read = body["type"] == "read";
        if is_read {
            self.hand_over(place, Some(&line))
        } else {
            self.feed(place, Some(&line))
        }
        self.replies.pop().expect("a client is answered at once")
    }

    fn feed(&mut self, place: usize, line: Option<&str>) {
        self.hand_over(place, line);
        if self.nodes[place].known() > self.seen[place].len() {
            self.look(place);
        }
    }

    fn hand_over(&mut self, place: usize, line: Option<&str>) {
        let mut out = Vec::new();
        match line {
            Some(line) => self.nodes[place].line(self.now, line, &mut out),
            None => self.nodes[place].tick(self.now, &mut out),
        }
        self.wakes[place] = self.nodes[place].wake_at();
        for out in out {
            match out {
                Out::Message(message) => self.route(place, &message),
                Out::Complaint(complaint) => panic!("n{place}: {complaint}"),
                Out::Event(_) => {}
            }
        }
    }

    /// Records the new values at a node.
    fn look(&mut self, place: usize) {
        let reply = self.reply_to(place, json!({"type": "read"}));
        let Read { messages, value } = serde_json::from_str::<Line<_>>(&reply).unwrap().body;
        let all = messages.or(value).expect("a list");
        assert!(all.is_sorted());
        let mut seen = self.seen[place].iter().peekable();
        for value in &all {
            if seen.next_if_eq(&value).is_none()
                && let Some((_, count, last)) = self.spread.get_mut(value)
            {
                *count += 1;
                *last = self.now;
            }
        }
        assert_eq!(seen.next(), None, "n{place} has lost a value");
        self.seen[place] = all;
    }

    fn route(&mut self, from: usize, message: &str) {
        let to = serde_json::from_str::<Line<IgnoredAny>>(message).unwrap().dest;
        let Some(to) = to.strip_prefix('n').map(|place| place.parse::<usize>().unwrap()) else {
            self.replies.push(message.to_owned());
            return;
        };
        assert!(
            self.added[to],
            "n{from} sends to n{to}, which Maelstrom does not know yet: {message}"
        );
        self.messages += 1;
        let cut = self.groups.as_ref().is_some_and(|groups| groups[from] != groups[to])
            || self.ring.as_ref().is_some_and(|ring| are_apart(ring, from, to));
        let sent = self.sent.entry((from, to)).or_default();
        *sent += 1;
        let in_turn = self.every > 0 && sent.is_multiple_of(self.every);
        if cut || in_turn || (self.loss > 0.0 && self.rng.random_bool(self.loss)) {
            return;
        }
        self.sequence += 1;
        self.lines.insert((self.now + self.latency, self.sequence), (to, message.to_owned()));
    }

    pub fn run_until(&mut self, until: Time) {
        loop {
            let line = self.lines.first_key_value().map(|((at, _), _)| *at);
            let ticks = self.wakes.iter().enumerate();
            let tick = ticks.filter_map(|(place, wakes)| Some(((*wakes)?, place))).min();
            let tick_at = tick.map(|(at, _)| at);
            let Some(next) = [line, tick_at].into_iter().flatten().min() else { break };
            if next > until {
                break;
            }
            self.now = self.now.max(next);
            if line == Some(next) {
                let (_, (place, line)) = self.lines.pop_first().unwrap();
                self.feed(place, Some(&line));
            } else if let Some((_, place)) = tick {
                self.feed(place, None);
            }
        }
        self.now = until.max(self.now);
    }

    pub fn run_for(&mut self, time: Duration) {
        self.run_until(self.now + time);
    }

    /// One broadcast at a random node.
    fn broadcast(&mut self) {
        let value = self.spread.len() as u64;
        let place = self.rng.random_range(0..self.nodes.len());
        self.spread.insert(value, (self.now, 0, self.now));
        let reply = self.ask(place, json!({"type": "broadcast", "message": value}));
        assert_eq!(reply["type"], "broadcast_ok");
    }

    /// Makes a hundred operations a second, half of them reads. Returns how many.
    fn load(&mut self, time: Duration) -> u64 {
        let end = self.now + time;
        let mut operations = 0;
        while self.now < end {
            if self.rng.random() {
                self.broadcast();
            } else {
                let place = self.rng.random_range(0..self.nodes.len());
                self.reply_to(place, json!({"type": "read"}));
            }
            operations += 1;
            self.run_for(ms(10));
        }
        operations
    }

    /// The number of values that some node lacks.
    fn lost(&self) -> usize {
        self.spread.values().filter(|(_, count, _)| *count < self.nodes.len()).count()
    }

    /// Median and greatest latency.
    fn latencies(&self) -> (Duration, Duration) {
        let mut all: Vec<Duration> =
            self.spread.values().map(|(at, _, last)| last.since(*at)).collect();
        all.sort();
        (all[all.len() / 2], all[all.len() - 1])
    }
}

/// True if two nodes are too far apart in a ring, as Jepsen's `majorities-ring` separates them.
fn are_apart(ring: &[usize], one: usize, other: usize) -> bool {
    let between = ring[one].abs_diff(ring[other]);
    between.min(ring.len() - between) > ring.len() / 4
}

/// A line of a node. Building a `Value` of each one would take longer than the nodes' own work.
#[derive(Deserialize)]
struct Line<B> {
    dest: String,
    body: B,
}

/// The reply to a read. The workload decides which field it has.
#[derive(Deserialize)]
struct Read {
    messages: Option<Vec<u64>>,
    value: Option<Vec<u64>>,
}

/// Messages between servers per operation, and latencies, counted as in Maelstrom: all messages
/// from `init` over 20 s of load to the end of the ten quiet seconds before the last reads.
fn figures(batch: Duration) -> (f64, Duration, Duration) {
    let mut network = Network::new(25, batch, 1);
    network.run_for(ms(1_000)); // clients come when all nodes have answered
    let operations = network.load(ms(20_000));
    let under_load = network.messages;
    network.run_for(ms(10_000));
    assert_eq!(network.lost(), 0);
    let quiet = network.messages - under_load;
    let (median, most) = network.latencies();
    let each = network.messages as f64 / operations as f64;
    println!(
        "batch {batch:?}: {each:.2} messages an operation ({under_load} under load, {quiet} in the quiet), \
         median {median:?}, most {most:?}"
    );
    (each, median, most)
}

#[test]
fn by_default_a_broadcast_is_cheap_and_quick() {
    let (each, median, most) = figures(DEFAULT_BATCH);
    assert!(each <= 2.0 && median <= ms(300) && most <= ms(600), "{each} {median:?} {most:?}");
}

#[test]
fn without_a_batch_a_broadcast_takes_the_shortest_way() {
    let (each, median, most) = figures(Duration::ZERO);
    // Maelstrom itself counted 13.9. Of these, 12 are the broadcasts themselves.
    assert!(each <= 13.5 && median <= ms(100) && most <= ms(200), "{each} {median:?} {most:?}");
}

#[test]
fn with_a_long_batch_a_broadcast_costs_little() {
    let (each, median, most) = figures(ms(500));
    assert!(each <= 1.1 && median <= ms(600) && most <= ms(1_000), "{each} {median:?} {most:?}");
}

#[test]
fn a_longer_delay_costs_few_further_messages() {
    let [usual, longer @ ..] = [100, 300, 700].map(|latency| {
        let mut network =
            Network::with_latency(large(), Options::new(DEFAULT_BATCH), 1, ms(latency));
        network.run_for(ms(1_000));
        network.load(ms(10_000));
        network.run_for(ms(10_000));
        println!("{latency} ms: {} messages, {:?}", network.messages, network.latencies());
        assert_eq!(network.lost(), 0);
        network.messages
    });
    assert!(longer.iter().all(|messages| *messages < 2 * usual));
}

/// Maelstrom adds its nodes one after another, and sends a node nothing but `init` before all are
/// there.
#[test]
fn a_node_sends_nothing_to_others_after_init_alone() {
    let mut node = Node::new(Options::new(DEFAULT_BATCH), 1);
    let line = |src: &str, body: Value| json!({"src": src, "dest": "n1", "body": body}).to_string();
    let init = json!({"type": "init", "msg_id": 1, "node_id": "n1", "node_ids": ["n0", "n1"]});
    let mut out = Vec::new();
    node.line(START, &line("c0", init.clone()), &mut out);
    node.line(START, &line("c0", init), &mut out);
    node.tick(START + ms(10_000), &mut out);
    assert_eq!(node.wake_at(), None);
    assert_eq!(out.len(), 2, "two replies: {out:?}");
    node.line(START + ms(10_000), &line("c1", json!({"type": "read", "msg_id": 1})), &mut out);
    let is_frames = |out: &Out| matches!(out, Out::Message(text) if text.contains("frames"));
    assert!(out.iter().any(is_frames), "now it links with n0: {out:?}");
}

/// The number of nodes of a large network. Maelstrom uses 25.
pub fn large() -> usize {
    quick_or_deep(10, 25)
}

/// Partitions of ten seconds with ten seconds between them, as Maelstrom's nemesis makes them, and
/// ten quiet seconds at the end.
fn nemesis(many: usize, batch: Duration, number: u64, loss: f64) {
    let mut network = Network::new(many, batch, number);
    network.loss = loss;
    network.run_for(ms(2_000));
    for cut in 0..2 {
        network.load(ms(2_000));
        let sides = if cut == 0 { 2 } else { many };
        network.groups = Some((0..many).map(|_| network.rng.random_range(0..sides)).collect());
        network.load(ms(quick_or_deep(4_000, 10_000)));
        network.groups = None;
        network.load(ms(2_000));
    }
    network.loss = 0.0;
    let healed = network.now;
    let mut took = None;
    while network.now < healed + ms(10_000) {
        network.run_for(ms(100));
        if network.lost() == 0 {
            took.get_or_insert(network.now.since(healed));
        }
    }
    println!("{many} nodes, batch {batch:?}, number {number}, loss {loss}: whole after {took:?}");
    assert_eq!(network.lost(), 0, "{many} nodes, batch {batch:?}, number {number}, loss {loss}");
}

#[test]
fn broadcasts_survive_partitions() {
    nemesis(5, DEFAULT_BATCH, 1, 0.0);
    nemesis(5, Duration::ZERO, 2, 0.0);
    nemesis(5, ms(500), 3, 0.0);
    nemesis(large(), DEFAULT_BATCH, 4, 0.0);
    nemesis(quick_or_deep(7, large()), Duration::ZERO, 5, 0.0);
}

/// The greatest latency of values that are broadcast while a ring is partitioned: in its first
/// three seconds, and later.
fn latencies_in_partition(many: usize, batch: Duration, number: u64) -> (Duration, Duration) {
    let mut network = Network::new(many, batch, number);
    network.run_for(ms(1_000));
    network.load(ms(2_000));
    let mut ring: Vec<usize> = (0..many).collect();
    ring.shuffle(&mut network.rng);
    network.ring = Some(ring);
    let cut = network.now;
    network.load(ms(12_000));
    network.run_for(ms(10_000));
    assert_eq!(network.lost(), 0, "{many} nodes, batch {batch:?}, number {number}");
    let (mut first, mut later) = (Duration::ZERO, Duration::ZERO);
    for (at, _, last) in network.spread.values().filter(|(at, ..)| *at >= cut) {
        let most = if at.since(cut) < ms(3_000) { &mut first } else { &mut later };
        *most = last.since(*at).max(*most);
    }
    (first, later)
}

#[test]
fn an_unacknowledged_message_is_rerouted_after_a_second() {
    let mut late = Vec::new();
    for many in [5, 25] {
        for batch in [DEFAULT_BATCH, Duration::ZERO] {
            // A large network without a batch takes long to simulate.
            let quick = u64::from(many == 5 || batch == DEFAULT_BATCH);
            for number in 0..quick_or_deep(quick, 3) {
                let (first, later) = latencies_in_partition(many, batch, number);
                let what = format!("{many} nodes, batch {batch:?}, number {number}");
                println!("{what}: {first:?} at first, then {later:?}");
                // Nodes report twice a second which messages they have. These reports show a node
                // when its messages do not reach the hub.
                if first > ms(3_000) || later > ms(1_000) {
                    late.push(format!("{what}: {first:?}, {later:?}"));
                }
            }
        }
    }
    assert!(late.is_empty(), "{late:#?}");
}

/// The time until twenty broadcasts have reached every node.
fn time_to_converge(many: usize, lose: impl FnOnce(&mut Network)) -> Duration {
    let mut network = Network::new(many, DEFAULT_BATCH, 8);
    lose(&mut network);
    for _ in 0..20 {
        network.broadcast();
    }
    let said = network.now;
    while network.lost() > 0 {
        network.run_for(ms(100));
        assert!(network.now.since(said) < ms(60_000), "{} of 20 are still missing", network.lost());
    }
    network.now.since(said)
}

#[test]
fn constant_loss_is_repaired_within_seconds() {
    for many in [2, 5, 25] {
        for (loss, most) in [(0.1, 10), (0.3, 15), (0.5, 40)] {
            let took = time_to_converge(many, |network| network.loss = loss);
            println!("{many} nodes, loss {loss}: whole after {took:?}");
            assert!(took <= ms(most * 1_000), "{many} nodes, loss {loss}: {took:?}");
        }
        for every in [2, 3] {
            let took = time_to_converge(many, |network| network.every = every);
            println!("{many} nodes, every {every}th lost: whole after {took:?}");
            assert!(took <= ms(30_000), "{many} nodes, every {every}th lost: {took:?}");
        }
    }
}

#[test]
fn broadcasts_survive_ten_percent_loss() {
    nemesis(large(), DEFAULT_BATCH, 6, 0.1);
    nemesis(5, Duration::ZERO, 7, 0.1);
}
