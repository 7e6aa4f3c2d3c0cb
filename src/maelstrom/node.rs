//! A Maelstrom node without I/O: it takes lines and the time, and returns lines.
//!
//! It answers nothing before `init` has named it; earlier requests wait. It sends nothing to other
//! nodes before it has received a message other than `init`. Maelstrom adds its nodes one after
//! another, and ignores any node that sends to a destination not yet added.

use std::collections::VecDeque;
use std::net::Ipv4Addr;
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Map, Value, json};

use super::body::{Call, Envelope, Frames, MaelstromError, letter};
use super::delivery::Parcel;
use super::links::{NodeLinks, ReceivedFrames};
use super::outbox::Outbox;
use super::workload::{self, Counter, Elements, Workload};
use crate::proto::base::address::Addr;
use crate::proto::base::limits::Drops;
use crate::proto::base::sorted::sort_by;
use crate::proto::base::time::Time;
use crate::proto::gossip::MAX_PAYLOAD;
use crate::proto::machine::commands::{ToHost, ToPeerMachine};
use crate::proto::machine::config::{Membership, Overlay, PeerConfig};
use crate::proto::machine::event::Event;
use crate::proto::machine::interface::{Effect, EffectOf, Input, StateMachine};
use crate::proto::machine::network::Network;
use crate::proto::message::Gossip;
use crate::proto::peer::PeerMachine;

/// Maximum number of messages that wait for `init`. Further ones are refused, with a line on
/// stderr.
const MAX_HELD: usize = 1_024;
/// Length of a hex digest in bytes. The statistics subtract it from the bytes that a digest saves.
const DIGEST_HEX: u64 = 64;

/// The options of `peer --maelstrom`.
#[derive(Clone, Debug)]
pub struct Options {
    /// Time for which a node collects broadcasts before it forwards them. With zero, each origin
    /// sends its broadcasts to all others at once.
    pub batch: Duration,
    /// The workload, if it is known in advance.
    pub workload: Option<Workload>,
    /// The peer's settings. Its address and the members come from `init`, and `batch` determines
    /// the overlay.
    pub peer: PeerConfig,
}

impl Options {
    /// Creates options with this batching delay. The other defaults are tuned for Maelstrom:
    /// partitions that last seconds, and 100 ms of latency.
    pub fn new(batch: Duration) -> Self {
        let nobody = (Ipv4Addr::UNSPECIFIED, 0).into();
        let peer = PeerConfig::new(nobody, Network::without_seeds("maelstrom"))
            .probe_timeout(Duration::from_millis(700))
            .ping_interval(Duration::from_secs(1))
            .suspect_timeout(Duration::from_secs(6))
            .sync_interval(Duration::from_secs(3))
            .gossip_count(0)
            // No workload needs an order of messages.
            .delivery_wait(Duration::ZERO)
            // No workload uses the key-value store.
            .replicates(false);
        Self { batch, workload: None, peer }
    }
}

/// Default batching delay. With 25 nodes and links of 100 ms, a broadcast takes fewer than two
/// messages per node, and the median latency is below 300 ms.
pub const DEFAULT_BATCH: Duration = Duration::from_millis(170);

/// A line to write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Out {
    /// A message, for stdout.
    Message(String),
    /// An error about invalid input, for stderr.
    Complaint(String),
    /// An event of the machine, for stderr.
    Event(Event),
}

#[derive(Debug)]
pub struct Node {
    options: Options,
    rng: SmallRng,
    next_msg_id: u64,
    /// The `dest` of the last message before `init`. It serves as this node's name until then.
    called: Option<String>,
    /// Senders and bodies that arrived before `init`.
    held: VecDeque<(String, String)>,
    started: Option<RunningNode>,
    out: Vec<Out>,
}

/// The node state that exists only after `init`.
#[derive(Debug)]
struct RunningNode {
    name: String,
    others: Vec<String>,
    /// Whether the machine has started. It starts on the first message other than `init`, when all
    /// nodes exist.
    runs: bool,
    machine: PeerMachine,
    links: NodeLinks,
    effects: Vec<EffectOf<PeerMachine>>,
    inputs: VecDeque<Input<ToPeerMachine>>,
    /// Payloads waiting to be gossiped, in order.
    unsaid: Outbox,
    elements: Elements,
    counter: Counter,
    /// Globally unique. It is part of every id that `generate` returns.
    run_id: u64,
    generated: u64,
    stats: Stats,
    /// Counts of the items that limits have dropped. Each kind is logged once an hour.
    drops: Drops,
}

/// Statistics for sync rounds that clients request. The machine counts only its own rounds.
#[derive(Debug, Default)]
struct Stats {
    rounds: u64,
    matched: u64,
    messages_saved: u64,
    bytes_saved: u64,
}

impl Node {
    /// Creates a node that waits for `init`. `rng_seed` is the source of all random choices.
    pub fn new(options: Options, rng_seed: u64) -> Self {
        Self {
            options,
            rng: SmallRng::seed_from_u64(rng_seed),
            next_msg_id: 0,
            called: None,
            held: VecDeque::new(),
            started: None,
            out: Vec::new(),
        }
    }

    /// Handles a line of input. Adds the lines to write to `out`.
    pub fn line(&mut self, now: Time, line: &str, out: &mut Vec<Out>) {
        if !line.trim().is_empty() {
            match letter(line) {
                Ok(Envelope { src, dest, body }) => {
                    if self.started.is_none() {
                        self.called = dest;
                    }
                    self.message(now, &src, &body);
                }
                Err(complaint) => self.out.push(Out::Complaint(complaint)),
            }
        }
        self.finish(now, false, out);
    }

    /// Runs the timers that are due. Called at the time that `wake_at` has returned.
    pub fn tick(&mut self, now: Time, out: &mut Vec<Out>) {
        if let Some(node) = self.started.as_mut().filter(|node| node.runs) {
            node.inputs.extend(node.links.overdue(now));
            node.inputs.push_back(Input::Tick);
        }
        self.finish(now, false, out);
    }

    pub fn wake_at(&self) -> Option<Time> {
        let node = self.started.as_ref().filter(|node| node.runs)?;
        let wakes = [node.machine.wake_at(), node.links.wake_at(), node.unsaid.wake_at()];
        wakes.into_iter().flatten().min()
    }

    pub fn known(&self) -> usize {
        self.started.as_ref().map_or(0, |node| node.elements.len())
    }

    /// Flushes all queued frames at the end of input. Returns false while gossip is still being
    /// batched. The caller must then wait and call again.
    pub fn end(&mut self, now: Time, out: &mut Vec<Out>) -> bool {
        self.finish(now, true, out);
        self.started.as_ref().is_none_or(|node| !node.machine.rumors().is_gathering())
    }

    /// Whether any payloads are still held back by the gossip rate limit.
    pub fn has_unsaid(&self) -> bool {
        self.started.as_ref().is_some_and(|node| !node.unsaid.is_empty())
    }

    fn message(&mut self, now: Time, src: &str, body: &Map<String, Value>) {
        let kind = body.get("type").and_then(Value::as_str);
        if self.started.is_none() && kind != Some("init") {
            if self.held.len() < MAX_HELD {
                let body = Value::Object(body.clone()).to_string();
                self.held.push_back((src.to_owned(), body));
            } else {
                self.out.push(Out::Complaint(format!(
                    "too many messages before init; dropped one from {src}"
                )));
            }
            return;
        }
        if kind != Some("init") {
            self.run(now);
        }
        let in_reply_to = body.get("msg_id").and_then(Value::as_u64);
        let workload = self.started.as_ref().and_then(|node| node.elements.kind());
        let reply = match Call::read(body, workload) {
            Ok(Call::Answer) => return,
            Ok(Call::Init { name, all }) => self.init(name, all),
            Ok(request) => self.serve(now, src, request),
            Err(mistake) => Err(mistake),
        };
        match reply {
            Ok(None) => {}
            Ok(Some(reply)) => self.reply(src, in_reply_to, reply),
            Err(MaelstromError { code, text }) => {
                self.reply(src, in_reply_to, json!({"type": "error", "code": code, "text": text}));
            }
        }
        while self.started.is_some()
            && let Some((src, body)) = self.held.pop_front()
        {
            if let Ok(Value::Object(body)) = serde_json::from_str(&body) {
                self.message(now, &src, &body);
            }
        }
    }

    /// Starts the machine, unless it is already running.
    fn run(&mut self, now: Time) {
        if let Some(node) = self.started.as_mut().filter(|node| !node.runs) {
            node.runs = true;
            node.inputs.push_back(Input::Start);
            self.run_machine(now);
        }
    }

    fn init(
        &mut self,
        name: String,
        mut all: Vec<String>,
    ) -> Result<Option<Value>, MaelstromError> {
        if let Some(node) = &self.started {
            return match node.name == name {
                true => Ok(Some(json!({"type": "init_ok"}))),
                false => Err(MaelstromError::malformed("the node has another name already")),
            };
        }
        // Shorter names come first, so that n2 counts as older than n10.
        all.push(name.clone());
        sort_by(&mut all, |one, other| (one.len(), one).cmp(&(other.len(), other)));
        all.dedup();
        let addresses: Vec<Addr> = (1..).zip(&all).map(|(number, _)| address(number)).collect();
        let me = all.iter().zip(&addresses).find(|(other, _)| **other == name);
        let Some((_, &me)) = me else {
            return Err(MaelstromError::crash("no address for this node"));
        };
        let config = self.config_of(me, &addresses);
        let batch = self.options.batch;
        // A batching delay above the default trades latency for fewer messages. In that case, also
        // delay gossip to the hub, by a quarter of the excess.
        let company = batch.saturating_sub(DEFAULT_BATCH) / 4;
        let run_id = self.rng.random();
        let nodes = all.iter().cloned().zip(addresses);
        let links = NodeLinks::new(me, run_id, nodes, company, !batch.is_zero());
        let others = all.into_iter().filter(|other| *other != name).collect();
        let mut elements = Elements::default();
        if let Some(workload) = self.options.workload {
            elements.hint(workload);
        }
        self.started = Some(RunningNode {
            name,
            others,
            runs: false,
            machine: PeerMachine::new(config, self.rng.random()),
            links,
            effects: Vec::new(),
            inputs: VecDeque::new(),
            unsaid: Outbox::default(),
            elements,
            counter: Counter::new(run_id),
            run_id,
            generated: 0,
            stats: Stats::default(),
            drops: Drops::default(),
        });
        Ok(Some(json!({"type": "init_ok"})))
    }

    /// Returns the machine's settings for these nodes.
    fn config_of(&self, me: Addr, addresses: &[Addr]) -> PeerConfig {
        let batch = self.options.batch;
        let mut config = self.options.peer.clone();
        config.me = me;
        let max_links = addresses.len().max(config.topology.max_links);
        config
            .overlay(if batch.is_zero() { Overlay::Full } else { Overlay::Hub })
            .gather(batch)
            .membership(Membership::Fixed(addresses.to_vec()))
            .max_links(max_links)
    }

    fn serve(
        &mut self,
        now: Time,
        src: &str,
        request: Call,
    ) -> Result<Option<Value>, MaelstromError> {
        let Some(node) = &mut self.started else {
            return Err(MaelstromError::crash("not started"));
        };
        let reply = match request {
            Call::Topology => {
                node.elements.hint(Workload::Broadcast);
                json!({"type": "topology_ok"})
            }
            Call::Echo(echo) => json!({"type": "echo_ok", "echo": echo}),
            Call::Say(kind, element) => {
                check_length(std::slice::from_ref(&element))?;
                node.add(Some(kind), element);
                let ok = if kind == Workload::Broadcast { "broadcast_ok" } else { "add_ok" };
                json!({"type": ok})
            }
            Call::Read => node.read()?,
            Call::Count(delta) => {
                node.count(delta)?;
                json!({"type": "add_ok"})
            }
            Call::Generate => node.generate(),
            Call::Round => self.round(),
            Call::Sync(messages) => {
                check_length(&messages)?;
                json!({"type": "gossip_sync_ok", "new_count": node.add_all(messages)})
            }
            Call::Digest => {
                let (digest, count) = (node.elements.digest(), node.elements.len());
                json!({"type": "digest_ok", "digest": digest, "count": count})
            }
            Call::DigestSync { digest, messages } => {
                check_length(messages.as_deref().unwrap_or_default())?;
                node.digest_sync(&digest, messages)
            }
            Call::Stats => node.stats(),
            Call::Frames(body) => {
                self.frames(now, (src, None), &body);
                return Ok(None);
            }
            Call::Relay { to, bodies } => {
                if node.others.contains(&to) {
                    self.say(&to, json!({"type": "relayed", "from": src, "bodies": bodies}));
                }
                return Ok(None);
            }
            Call::Relayed { from, bodies } => {
                let over = (from != src).then_some(src);
                for body in bodies.iter().filter_map(Value::as_object) {
                    if let Ok(Call::Frames(body)) = Call::read(body, None) {
                        self.frames(now, (&from, over), &body);
                    }
                }
                return Ok(None);
            }
            Call::Init { .. } | Call::Answer => return Ok(None),
        };
        self.run_machine(now);
        Ok(Some(reply))
    }

    /// Sends all elements to a few other nodes.
    fn round(&mut self) -> Value {
        let Some(node) = &mut self.started else { return Value::Null };
        node.stats.rounds += 1;
        let mut others = node.others.clone();
        let mut chosen = Vec::new();
        while chosen.len() < self.options.peer.sync.fanout && !others.is_empty() {
            chosen.push(others.swap_remove(self.rng.random_range(0..others.len())));
        }
        let all = node.elements.all();
        let reply = json!({
            "type": "gossip_round_ok",
            "peers_contacted": chosen.len(),
            "messages_sent": chosen.len() * all.len(),
        });
        if !all.is_empty() {
            for other in chosen {
                let body = json!({"type": "gossip_sync", "messages": all});
                self.say(&other, body);
            }
        }
        reply
    }

    /// Passes received frames to the machine. `from` is the sender and the relay, if any.
    fn frames(&mut self, now: Time, from: (&str, Option<&str>), body: &Frames) {
        let Some(node) = &mut self.started else { return };
        let (from, relay) = from;
        let ReceivedFrames { inputs, complaint } =
            node.links.receive_frames(now, from, relay, body);
        node.inputs.extend(inputs);
        self.out.extend(complaint.map(Out::Complaint));
        self.run_machine(now);
    }

    /// Formats an event in one line, with Maelstrom's names of nodes.
    pub(super) fn told(&self, event: &Event) -> String {
        let text = event.to_string();
        self.started.as_ref().map_or(text.clone(), |node| node.links.with_names(&text))
    }

    /// Feeds the machine all queued inputs, including those that its effects produce.
    fn run_machine(&mut self, now: Time) {
        let Some(node) = &mut self.started else { return };
        while let Some(input) = node.inputs.pop_front().or_else(|| node.unsaid.next(now)) {
            node.machine.handle(now, input, &mut node.effects);
            for effect in std::mem::take(&mut node.effects) {
                match effect {
                    Effect::Reply(ToHost::Delivered(delivered)) => {
                        node.receive(&delivered.message.gossip)
                    }
                    Effect::Log(event) => {
                        self.out.extend(event.counted(now, &mut node.drops).map(Out::Event));
                    }
                    Effect::Persist { batch, .. } => {
                        node.inputs.push_back(Input::Persisted { batch });
                    }
                    Effect::Reply(ToHost::Published { result, .. }) => {
                        node.unsaid.answered(now, result.err());
                    }
                    Effect::Reply(_) | Effect::Stopped => {}
                    other => node.inputs.extend(node.links.perform(now, other)),
                }
            }
        }
    }

    /// Ends a turn: runs the machine, and writes the frames that are due.
    fn finish(&mut self, now: Time, all: bool, out: &mut Vec<Out>) {
        self.run_machine(now);
        let due = self.started.as_mut().map(|node| node.links.due(now, all)).unwrap_or_default();
        for Parcel { to, bodies, relays } in due {
            for node in relays {
                self.say(&node, json!({"type": "relay", "to": to, "bodies": bodies}));
            }
            match <[Value; 1]>::try_from(bodies) {
                Ok([body]) => self.say(&to, body),
                Err(bodies) => {
                    let from = self.name();
                    self.say(&to, json!({"type": "relayed", "from": from, "bodies": bodies}));
                }
            }
        }
        out.append(&mut self.out);
    }

    fn reply(&mut self, to: &str, in_reply_to: Option<u64>, mut body: Value) {
        if let Some(msg_id) = in_reply_to {
            body["in_reply_to"] = json!(msg_id);
        }
        self.say(to, body);
    }

    /// Returns the name of this node, or before `init` the name that others use.
    fn name(&self) -> Option<String> {
        self.started.as_ref().map(|node| &node.name).or(self.called.as_ref()).cloned()
    }

    fn say(&mut self, to: &str, mut body: Value) {
        let Some(name) = self.name() else {
            // A node without a name cannot send anything.
            self.out.push(Out::Complaint(format!("no init yet; {to} gets no answer")));
            return;
        };
        body["msg_id"] = json!(self.next_msg_id);
        self.next_msg_id += 1;
        let message = json!({"src": name, "dest": to, "body": body});
        self.out.push(Out::Message(message.to_string()));
    }
}

impl RunningNode {
    /// Answers a read: all elements, or the sum of the counter.
    fn read(&self) -> Result<Value, MaelstromError> {
        let (field, value) = match self.elements.kind() {
            Some(Workload::GSet) => ("value", Value::Array(self.elements.all())),
            Some(Workload::GCounter | Workload::PnCounter) => ("value", self.sum()?),
            // Assume `broadcast` if the workload is unknown. Sending both `value` and `messages`
            // would crash Maelstrom's clients.
            _ => ("messages", Value::Array(self.elements.all())),
        };
        Ok(json!({"type": "read_ok", field: value}))
    }

    /// Creates a unique identifier.
    fn generate(&mut self) -> Value {
        self.elements.hint(Workload::UniqueIds);
        self.generated += 1;
        let id = format!("{}-{:016x}-{}", self.name, self.run_id, self.generated);
        json!({"type": "generate_ok", "id": id})
    }

    /// Adds an element and gossips it. Returns false if it was there before.
    fn add(&mut self, kind: Option<Workload>, element: Value) -> bool {
        let payload = Bytes::from(workload::payload(kind, &element));
        let is_new = self.elements.insert(kind, element);
        if is_new {
            self.unsaid.push(payload);
        }
        is_new
    }

    /// Adds the elements of another node. Returns how many were new.
    fn add_all(&mut self, elements: Vec<Value>) -> usize {
        let kind = self.elements.kind();
        elements.into_iter().filter(|element| self.add(kind, element.clone())).count()
    }

    /// Adds to the counter, and gossips this node's new total.
    fn count(&mut self, delta: i64) -> Result<(), MaelstromError> {
        self.elements.hint(Workload::PnCounter);
        if delta == 0 {
            return Ok(());
        }
        let Some(total) = self.counter.add(delta) else {
            return Err(MaelstromError::malformed("add: the sum would exceed 64 bits"));
        };
        self.unsaid.push(Bytes::from(total));
        Ok(())
    }

    fn sum(&self) -> Result<Value, MaelstromError> {
        let sum = i64::try_from(self.counter.sum());
        sum.map(Value::from).map_err(|_| MaelstromError::crash("the sum does not fit 64 bits"))
    }

    /// Handles gossip: a counter total or a set element.
    fn receive(&mut self, gossip: &Gossip) {
        self.links.note_delivery(gossip.origin, gossip.number);
        if self.counter.receive(gossip) {
            self.elements.hint(Workload::PnCounter);
        } else {
            self.elements.receive(&gossip.payload);
        }
    }

    fn digest_sync(&mut self, digest: &str, messages: Option<Vec<Value>>) -> Value {
        self.stats.rounds += 1;
        if digest.eq_ignore_ascii_case(&self.elements.digest()) {
            let list = Value::Array(self.elements.all()).to_string().len() as u64;
            self.stats.matched += 1;
            self.stats.messages_saved += self.elements.len() as u64;
            self.stats.bytes_saved += list.saturating_sub(DIGEST_HEX);
            return json!({"type": "digest_sync_ok", "match": true, "transferred": 0});
        }
        let transferred = messages.map_or(0, |messages| self.add_all(messages));
        json!({
            "type": "digest_sync_ok",
            "match": false,
            "transferred": transferred,
            // The set after the merge. The other node adds the elements that it lacks.
            "local_messages": self.elements.all(),
        })
    }

    fn stats(&self) -> Value {
        // `saved` counts bytes saved compared with sending all message ids, at 32 bytes each.
        let counters = self.machine.counters();
        json!({
            "type": "stats_ok",
            "rounds": self.stats.rounds + counters.sync.rounds,
            "digests_matched": self.stats.matched + counters.sync.matched,
            "messages_saved": self.stats.messages_saved + counters.sync.saved / 32,
            "bytes_saved": self.stats.bytes_saved + counters.sync.saved,
        })
    }
}

/// Rejects elements that are too long to gossip. Called before any of them is added to the set.
fn check_length(elements: &[Value]) -> Result<(), MaelstromError> {
    let is_long = |element: &Value| workload::payload(None, element).len() > MAX_PAYLOAD;
    match elements.iter().any(is_long) {
        true => Err(MaelstromError::malformed(format!(
            "no message may be longer than {MAX_PAYLOAD} bytes"
        ))),
        false => Ok(()),
    }
}

/// Returns a synthetic address for the node with this number. Any address would do, since no
/// process connects to it.
fn address(number: u32) -> Addr {
    (Ipv4Addr::from(u32::from(Ipv4Addr::new(10, 0, 0, 0)).saturating_add(number)), 1).into()
}
