//! Networks of nodes in simulated time: the cost and latency of a broadcast, and no losses when the
//! network is partitioned.
//!
//! The load is that of the well-known challenge: 25 nodes, 100 ms a link, 100 operations a second,
//! half of them reads. Latency is the time from the answer to a broadcast until the last node has
//! the value.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rumormill::internals::maelstrom::{DEFAULT_BATCH, Node, Options, Out};
use rumormill::internals::proto::base::time::Time;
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

/// A line on its way to a node.
struct InFlight {
    to: usize,
    line: String,
}

/// How far a broadcast value has spread.
struct Spread {
    broadcast_at: Time,
    /// The number of nodes that have it.
    nodes: usize,
    /// When the latest of them got it.
    last_arrival: Time,
}

impl Spread {
    fn latency(&self) -> Duration {
        self.last_arrival.since(self.broadcast_at)
    }
}

/// Nodes that exchange lines of JSON, as they do under Maelstrom. The node in place 3 has the name
/// `n3`.
pub struct Network {
    pub now: Time,
    pub nodes: Vec<Node>,
    /// True for each node that has been added. Maelstrom adds one after another. If a node sends to
    /// another one too early, Maelstrom ignores it from then on.
    added: Vec<bool>,
    /// The time of each node's next timer.
    wakes: Vec<Option<Time>>,
    /// By their time of arrival, and then by the order in which they were sent.
    lines: BTreeMap<(Time, u64), InFlight>,
    /// The number of lines that were not lost.
    sequence: u64,
    latency: Duration,
    pub loss: f64,
    /// Loses each line between two nodes whose number is a multiple of this; 0 loses none.
    pub every: u64,
    /// The number of lines from each node to each other one.
    sent: BTreeMap<(usize, usize), u64>,
    pub groups: Option<Groups>,
    /// Positions of the nodes in a ring in which each one reaches only the nearest quarter on
    /// each side. For some sizes that is no majority.
    ring: Option<Vec<usize>>,
    pub rng: SmallRng,
    /// Messages between nodes.
    pub messages: u64,
    /// By value.
    spread: BTreeMap<u64, Spread>,
    /// The values that each node had at its last read, in order.
    seen: Vec<Vec<u64>>,
    /// The lines for clients that have not been taken yet.
    replies: Vec<String>,
}

impl Network {
    pub fn new(many: usize, batch: Duration, number: u64) -> Self {
        Self::with(many, Options::new(batch), number)
    }

    pub fn with(many: usize, options: Options, number: u64) -> Self {
        Self::with_latency(many, options, number, ms(100))
    }

    /// Makes `many` nodes, and sends each `init` and then `topology`, as Maelstrom does.
    fn with_latency(many: usize, options: Options, number: u64, latency: Duration) -> Self {
        let mut network = Self {
            now: START,
            nodes: (0..many as u64).map(|seed| Node::new(options.clone(), seed)).collect(),
            added: vec![false; many],
            wakes: vec![None; many],
            lines: BTreeMap::new(),
            sequence: 0,
            latency,
            loss: 0.0,
            every: 0,
            sent: BTreeMap::new(),
            groups: None,
            ring: None,
            rng: SmallRng::seed_from_u64(number),
            messages: 0,
            spread: BTreeMap::new(),
            seen: vec![Vec::new(); many],
            replies: Vec::new(),
        };

        // The first node, to which most others open links, is added last.
        let names: Vec<String> = (0..many).map(|place| format!("n{place}")).collect();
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

    /// Sends a client's request, which arrives without delay, and returns the body of the reply.
    pub fn ask(&mut self, place: usize, body: Value) -> Value {
        serde_json::from_str::<Line<Value>>(&self.reply_to(place, body)).unwrap().body
    }

    /// Sends a client's request, and returns the line of the reply.
    fn reply_to(&mut self, place: usize, mut body: Value) -> String {
        body["msg_id"] = json!(1);
        let line = json!({"src": "c1", "dest": format!("n{place}"), "body": body}).to_string();

        // `feed` records new values by a read, so a read must not go through it.
        if body["type"] == "read" {
            self.run_turn(place, Some(&line));
        } else {
            self.feed(place, Some(&line));
        }
        self.replies.pop().expect("a client is answered at once")
    }

    /// Gives a node a line, or a tick for `None`, and records the values that it gains.
    fn feed(&mut self, place: usize, line: Option<&str>) {
        self.run_turn(place, line);
        if self.nodes[place].known() > self.seen[place].len() {
            self.record_new_values(place);
        }
    }

    /// Gives a node a line, or a tick for `None`, and sends the lines that it writes.
    fn run_turn(&mut self, place: usize, line: Option<&str>) {
        let mut outputs = Vec::new();
        match line {
            Some(line) => self.nodes[place].line(self.now, line, &mut outputs),
            None => self.nodes[place].tick(self.now, &mut outputs),
        }
        self.wakes[place] = self.nodes[place].wake_at();

        for output in outputs {
            match output {
                Out::Message(message) => self.route(place, &message),
                Out::Complaint(complaint) => panic!("n{place}: {complaint}"),
                Out::Event(_) => {}
            }
        }
    }

    /// Reads the values of a node as a client does, and records the arrival of the new ones. The
    /// node may have lost none.
    fn record_new_values(&mut self, place: usize) {
        let reply = self.reply_to(place, json!({"type": "read"}));
        let Read { messages, value } = serde_json::from_str::<Line<_>>(&reply).unwrap().body;
        let all = messages.or(value).expect("a list");
        assert!(all.is_sorted());

        // Both lists are sorted, so one pass finds the new values.
        let mut seen = self.seen[place].iter().peekable();
        for value in &all {
            let is_new = seen.next_if_eq(&value).is_none();
            if is_new && let Some(spread) = self.spread.get_mut(value) {
                spread.nodes += 1;
                spread.last_arrival = self.now;
            }
        }
        assert_eq!(seen.next(), None, "n{place} has lost a value");
        self.seen[place] = all;
    }

    /// Sends a line that a node has written. A client gets it at once. Another node gets it after
    /// the latency, unless it is lost.
    fn route(&mut self, from: usize, message: &str) {
        let dest = serde_json::from_str::<Line<IgnoredAny>>(message).unwrap().dest;
        let Some(to) = dest.strip_prefix('n').map(|place| place.parse::<usize>().unwrap()) else {
            self.replies.push(message.to_owned());
            return;
        };
        assert!(
            self.added[to],
            "n{from} sends to n{to}, which Maelstrom does not know yet: {message}"
        );

        // A line counts as sent even if it is lost.
        self.messages += 1;
        let sent = self.sent.entry((from, to)).or_default();
        *sent += 1;

        let is_lost_in_turn = self.every > 0 && sent.is_multiple_of(self.every);
        let is_cut = self.groups.as_ref().is_some_and(|groups| groups[from] != groups[to])
            || self.ring.as_ref().is_some_and(|ring| are_apart(ring, from, to));
        if is_cut || is_lost_in_turn || (self.loss > 0.0 && self.rng.random_bool(self.loss)) {
            return;
        }

        self.sequence += 1;
        self.lines.insert(
            (self.now + self.latency, self.sequence),
            InFlight { to, line: message.to_owned() },
        );
    }

    /// Delivers the lines and the ticks up to and including `until`, in the order of their times.
    pub fn run_until(&mut self, until: Time) {
        loop {
            let next_line = self.lines.first_key_value().map(|((at, _), _)| *at);
            let ticks = self.wakes.iter().enumerate();
            let next_tick = ticks.filter_map(|(place, wake)| Some(((*wake)?, place))).min();
            let next = next_line.into_iter().chain(next_tick.map(|(at, _)| at)).min();
            let Some(next) = next.filter(|next| *next <= until) else { break };

            // A line comes before a tick at the same time.
            self.now = self.now.max(next);
            if next_line == Some(next) {
                let (_, InFlight { to, line }) = self.lines.pop_first().unwrap();
                self.feed(to, Some(&line));
            } else if let Some((_, place)) = next_tick {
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
        self.spread
            .insert(value, Spread { broadcast_at: self.now, nodes: 0, last_arrival: self.now });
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
        self.spread.values().filter(|spread| spread.nodes < self.nodes.len()).count()
    }

    /// Median and greatest latency.
    fn latencies(&self) -> (Duration, Duration) {
        let mut all: Vec<Duration> = self.spread.values().map(Spread::latency).collect();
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

/// Returns the messages between servers per operation, and the median and the greatest latency.
/// They are counted as in Maelstrom: all messages from `init` over 20 s of load to the end of the
/// ten quiet seconds before the last reads.
fn figures(batch: Duration) -> (f64, Duration, Duration) {
    let mut network = Network::new(25, batch, 1);
    // Clients come when all nodes have answered.
    network.run_for(ms(1_000));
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

/// Checks that no broadcast is lost in partitions of up to ten seconds, as Maelstrom's nemesis
/// makes them. Each line is also lost with the probability `loss`. At the end all nodes have ten
/// quiet seconds to get all values.
fn nemesis(many: usize, batch: Duration, number: u64, loss: f64) {
    let mut network = Network::new(many, batch, number);
    network.loss = loss;
    network.run_for(ms(2_000));

    // The first partition has two sides, and the second one up to as many as there are nodes.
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

    let mut first = Duration::ZERO;
    let mut later = Duration::ZERO;
    for spread in network.spread.values().filter(|spread| spread.broadcast_at >= cut) {
        if spread.broadcast_at.since(cut) < ms(3_000) {
            first = first.max(spread.latency());
        } else {
            later = later.max(spread.latency());
        }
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

/// The time until twenty broadcasts have reached every node, in a network whose losses `lose` sets.
fn time_to_converge(many: usize, lose: impl FnOnce(&mut Network)) -> Duration {
    let mut network = Network::new(many, DEFAULT_BATCH, 8);
    lose(&mut network);
    for _ in 0..20 {
        network.broadcast();
    }

    let start = network.now;
    while network.lost() > 0 {
        network.run_for(ms(100));
        assert!(
            network.now.since(start) < ms(60_000),
            "{} of 20 are still missing",
            network.lost()
        );
    }
    network.now.since(start)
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
