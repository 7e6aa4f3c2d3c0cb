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

use super::body::{Call, Envelope, Frames, MaelstromError, parse_line};
use super::delivery::Parcel;
use super::links::{NodeLinks, ReceivedFrames};
use super::outbox::Outbox;
use super::workload::{self, Counter, Elements, Workload};
use crate::proto::base::address::Addr;
use crate::proto::base::limits::Drops;
use crate::proto::base::time::Time;
use crate::proto::gossip::MAX_PAYLOAD;
use crate::proto::machine::commands::{PeerCommand, ToHost};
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

/// A peer as a node of Maelstrom. Its host passes it each line of input, calls `tick` at `wake_at`,
/// and writes the lines that it returns.
#[derive(Debug)]
pub struct Node {
    options: Options,
    rng: SmallRng,
    next_msg_id: u64,
    /// The `dest` of the last message before `init`. It serves as this node's name until then.
    addressed_as: Option<String>,
    /// The messages that arrived before `init`.
    held: VecDeque<HeldMessage>,
    /// Set by `init`.
    started: Option<RunningNode>,
    /// The output of the current turn.
    out: Vec<Out>,
}

/// A message that waits for `init`.
#[derive(Debug)]
struct HeldMessage {
    src: String,
    /// The body as JSON text.
    body: String,
}

/// The node state that exists only after `init`.
#[derive(Debug)]
struct RunningNode {
    name: String,
    /// The names of all other nodes.
    others: Vec<String>,
    /// Whether the machine has started. It starts on the first message other than `init`, when all
    /// nodes exist.
    machine_runs: bool,
    machine: PeerMachine,
    links: NodeLinks,
    effects: Vec<EffectOf<PeerMachine>>,
    /// The inputs that wait for the machine.
    inputs: VecDeque<Input<PeerCommand>>,
    /// Payloads waiting to be gossiped, in order.
    outbox: Outbox,
    elements: Elements,
    counter: Counter,
    /// Globally unique. It is part of every id that `generate` returns.
    run_id: u64,
    /// The number of ids that `generate` has returned.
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
            addressed_as: None,
            held: VecDeque::new(),
            started: None,
            out: Vec::new(),
        }
    }

    /// Handles a line of input. Adds the lines to write to `out`.
    pub fn line(&mut self, now: Time, line: &str, out: &mut Vec<Out>) {
        if !line.trim().is_empty() {
            match parse_line(line) {
                Ok(Envelope { src, dest, body }) => {
                    if self.started.is_none() {
                        self.addressed_as = dest;
                    }
                    self.handle_message(now, &src, &body);
                }
                Err(complaint) => self.out.push(Out::Complaint(complaint)),
            }
        }
        self.finish(now, false, out);
    }

    /// Runs the timers that are due. Called at the time that `wake_at` has returned.
    pub fn tick(&mut self, now: Time, out: &mut Vec<Out>) {
        if let Some(node) = &mut self.started
            && node.machine_runs
        {
            node.inputs.extend(node.links.overdue(now));
            node.inputs.push_back(Input::Tick);
        }
        self.finish(now, false, out);
    }

    /// Returns when `tick` has to be called next. None if no timer is set.
    pub fn wake_at(&self) -> Option<Time> {
        let node = self.started.as_ref().filter(|node| node.machine_runs)?;
        let wakes = [node.machine.wake_at(), node.links.wake_at(), node.outbox.wake_at()];
        wakes.into_iter().flatten().min()
    }

    /// The number of elements in this node's set.
    #[cfg(feature = "planted")]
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
        self.started.as_ref().is_some_and(|node| !node.outbox.is_empty())
    }

    /// Parses and serves a message from `src`, which is a client or another node, and sends the
    /// reply or the error if one is due. Maelstrom's `init` message gives this node its name, so
    /// any message before it has to wait.
    fn handle_message(&mut self, now: Time, src: &str, body: &Map<String, Value>) {
        let is_init = body.get("type").and_then(Value::as_str) == Some("init");
        if !is_init {
            if self.started.is_none() {
                self.hold_until_init(src, body);
                return;
            }

            // Maelstrom adds its nodes one after another, and ignores a node that sends to one not
            // yet added. So the peer's machine starts only now: a message other than `init` shows
            // that all nodes exist.
            self.start_machine(now);
        }

        let workload = self.started.as_ref().and_then(|node| node.elements.workload());
        let reply = match Call::read(body, workload) {
            Ok(Call::Answer) => return,
            Ok(Call::Init { name, all }) => self.init(name, all).map(Some),
            Ok(request) => self.serve(now, src, request),
            Err(error) => Err(error),
        };

        let in_reply_to = body.get("msg_id").and_then(Value::as_u64);
        match reply {
            Ok(None) => {}
            Ok(Some(reply)) => self.reply(src, in_reply_to, reply),
            Err(MaelstromError { code, text }) => {
                self.reply(src, in_reply_to, json!({"type": "error", "code": code, "text": text}));
            }
        }

        // After `init`, the messages that have waited for it follow in order.
        while self.started.is_some()
            && let Some(held) = self.held.pop_front()
        {
            if let Ok(Value::Object(body)) = serde_json::from_str(&held.body) {
                self.handle_message(now, &held.src, &body);
            }
        }
    }

    /// Keeps a message that has arrived before `init`, unless too many are waiting.
    fn hold_until_init(&mut self, src: &str, body: &Map<String, Value>) {
        if self.held.len() < MAX_HELD {
            let body = Value::Object(body.clone()).to_string();
            self.held.push_back(HeldMessage { src: src.to_owned(), body });
        } else {
            let complaint = format!("too many messages before init; dropped one from {src}");
            self.out.push(Out::Complaint(complaint));
        }
    }

    /// Starts the machine, unless it is already running.
    fn start_machine(&mut self, now: Time) {
        if let Some(node) = &mut self.started
            && !node.machine_runs
        {
            node.machine_runs = true;
            node.inputs.push_back(Input::Start);
            self.run_machine(now);
        }
    }

    /// Serves Maelstrom's `init`, which gives this node its `name` and lists `all` nodes. Creates
    /// the peer's machine and its links, and returns the reply. The machine does not start yet,
    /// because the other nodes may not exist.
    fn init(&mut self, name: String, mut all: Vec<String>) -> Result<Value, MaelstromError> {
        // A repeated `init` changes nothing.
        if let Some(node) = &self.started {
            if node.name != name {
                return Err(MaelstromError::malformed("the node has another name already"));
            }
            return Ok(json!({"type": "init_ok"}));
        }

        // The machine knows only addresses, so each node gets one by its place in the sorted list.
        // All nodes sort alike, by length first, so that n2 comes before n10.
        all.push(name.clone());
        all.sort_by(|one, other| (one.len(), one).cmp(&(other.len(), other)));
        all.dedup();
        let addresses: Vec<Addr> = (1..).zip(&all).map(|(number, _)| address(number)).collect();
        let Some((_, &me)) = all.iter().zip(&addresses).find(|(other, _)| **other == name) else {
            return Err(MaelstromError::crash("no address for this node"));
        };
        let config = self.config_of(me, &addresses);

        // With batching, the first node is the hub, which forwards all gossip. A batching delay
        // above the default asks for fewer messages at the cost of latency. Then gossip on its way
        // to the hub is batched too, for a quarter of the excess.
        let hub_delay = self.options.batch.saturating_sub(DEFAULT_BATCH) / 4;
        let has_hub = !self.options.batch.is_zero();
        let run_id = self.rng.random();
        let nodes = all.iter().cloned().zip(addresses);
        let links = NodeLinks::new(me, run_id, nodes, hub_delay, has_hub);

        let mut elements = Elements::default();
        if let Some(workload) = self.options.workload {
            elements.set_workload_if_unknown(workload);
        }

        let others = all.into_iter().filter(|other| *other != name).collect();
        self.started = Some(RunningNode {
            name,
            others,
            machine_runs: false,
            machine: PeerMachine::new(config, self.rng.random()),
            links,
            effects: Vec::new(),
            inputs: VecDeque::new(),
            outbox: Outbox::default(),
            elements,
            counter: Counter::new(run_id),
            run_id,
            generated: 0,
            stats: Stats::default(),
            drops: Drops::default(),
        });
        Ok(json!({"type": "init_ok"}))
    }

    /// Returns the machine's settings for these nodes. With batching, one hub forwards all gossip.
    /// Without it, each node links to all others.
    fn config_of(&self, me: Addr, addresses: &[Addr]) -> PeerConfig {
        let batch = self.options.batch;
        let mut config = self.options.peer.clone();
        config.me = me;

        // The hub, or any node of a full mesh, has a link to each other node.
        let max_links = addresses.len().max(config.topology.max_links);
        config
            .overlay(if batch.is_zero() { Overlay::Full } else { Overlay::Hub })
            .gather(batch)
            .membership(Membership::Fixed(addresses.to_vec()))
            .max_links(max_links)
    }

    /// Carries out a request from `src` after `init`, and returns the body of its reply. Most
    /// requests are those of Maelstrom's clients (docs/reference/maelstrom.md). `Frames`, `Relay`
    /// and `Relayed` carry the traffic between the peer machines of two nodes, and get no reply.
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
            // The proposed topology is ignored, because the machine chooses its own links. But the
            // request shows which workload runs, and that decides the form of the reply to `read`.
            Call::Topology => {
                node.elements.set_workload_if_unknown(Workload::Broadcast);
                json!({"type": "topology_ok"})
            }
            Call::Echo(echo) => json!({"type": "echo_ok", "echo": echo}),
            Call::AddElement { workload, element } => {
                check_length(std::slice::from_ref(&element))?;
                node.add(Some(workload), element);
                let kind = if workload == Workload::Broadcast { "broadcast_ok" } else { "add_ok" };
                json!({"type": kind})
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
                let digest = node.elements.digest();
                json!({"type": "digest_ok", "digest": digest, "count": node.elements.len()})
            }
            Call::DigestSync { digest, messages } => {
                check_length(messages.as_deref().unwrap_or_default())?;
                node.digest_sync(&digest, messages)
            }
            Call::Stats => node.stats(),
            Call::Frames(body) => {
                self.receive_frames(now, src, None, &body);
                return Ok(None);
            }
            // `src` may be cut off from `to`, so this node forwards its bodies.
            Call::Relay { to, bodies } => {
                if node.others.contains(&to) {
                    self.send(&to, json!({"type": "relayed", "from": src, "bodies": bodies}));
                }
                return Ok(None);
            }
            Call::Relayed { from, bodies } => {
                self.receive_batch(now, src, &from, &bodies);
                return Ok(None);
            }
            Call::Init { .. } | Call::Answer => return Ok(None),
        };

        // The request may have queued payloads, which the machine gossips.
        self.run_machine(now);
        Ok(Some(reply))
    }

    /// Serves `gossip_round`, with which a client triggers one round of gossip by hand: this node
    /// sends its whole set to as many random nodes as the fanout. Returns the reply.
    fn round(&mut self) -> Value {
        let Some(node) = &mut self.started else { return Value::Null };
        node.stats.rounds += 1;

        let mut candidates = node.others.clone();
        let mut chosen = Vec::new();
        while chosen.len() < self.options.peer.sync.fanout && !candidates.is_empty() {
            let index = self.rng.random_range(0..candidates.len());
            chosen.push(candidates.swap_remove(index));
        }

        // An empty set is not sent. `peers_contacted` is documented to count the chosen nodes even
        // then.
        let elements = node.elements.all();
        if !elements.is_empty() {
            for other in &chosen {
                self.send(other, json!({"type": "gossip_sync", "messages": elements}));
            }
        }

        json!({
            "type": "gossip_round_ok",
            "peers_contacted": chosen.len(),
            "messages_sent": chosen.len() * elements.len(),
        })
    }

    /// Handles a batch of bodies from the node `from`. If another node `src` has brought it, that
    /// node is a relay. Only bodies with frames count.
    fn receive_batch(&mut self, now: Time, src: &str, from: &str, bodies: &[Value]) {
        let relay = (from != src).then_some(src);
        for body in bodies.iter().filter_map(Value::as_object) {
            if let Ok(Call::Frames(body)) = Call::read(body, None) {
                self.receive_frames(now, from, relay, &body);
            }
        }
    }

    /// Passes the frames of the node `from` to the machine. They have arrived directly, or through
    /// a `relay`.
    fn receive_frames(&mut self, now: Time, from: &str, relay: Option<&str>, body: &Frames) {
        let Some(node) = &mut self.started else { return };
        let ReceivedFrames { inputs, complaint } =
            node.links.receive_frames(now, from, relay, body);
        node.inputs.extend(inputs);
        self.out.extend(complaint.map(Out::Complaint));
        self.run_machine(now);
    }

    /// Formats an event in one line, with Maelstrom's names of nodes.
    pub(super) fn format_event(&self, event: &Event) -> String {
        let text = event.to_string();
        match &self.started {
            Some(node) => node.links.with_names(&text),
            None => text,
        }
    }

    /// Feeds the peer's machine all queued inputs, including those that its effects produce, and
    /// carries out those effects. When no input is left, the machine publishes the clients'
    /// payloads that wait in the outbox, until its rate limit refuses one.
    fn run_machine(&mut self, now: Time) {
        let Some(node) = &mut self.started else { return };
        while let Some(input) = node.inputs.pop_front().or_else(|| node.outbox.next(now)) {
            node.machine.handle(now, input, &mut node.effects);

            for effect in std::mem::take(&mut node.effects) {
                match effect {
                    Effect::Reply(ToHost::Delivered(delivered)) => {
                        for message in delivered.message.messages() {
                            node.receive(&message.gossip);
                        }
                    }
                    // `counted` lets only one event an hour through for each exceeded limit.
                    Effect::Log(event) => {
                        self.out.extend(event.counted(now, &mut node.drops).map(Out::Event));
                    }
                    // This node has no disk, so each write counts as done at once.
                    Effect::Persist { batch, .. } => {
                        node.inputs.push_back(Input::Persisted { batch });
                    }
                    // The outbox removes the payload, or pauses if the rate limit has refused it.
                    Effect::Reply(ToHost::Published { result, .. }) => {
                        node.outbox.answered(now, result.err());
                    }
                    Effect::Reply(_) | Effect::Stopped => {}
                    // All other effects concern connections.
                    other => node.inputs.extend(node.links.perform(now, other)),
                }
            }
        }
    }

    /// Ends a turn: runs the machine, sends the frames that are due, and moves all output to `out`.
    /// With `flush_all`, frames that could wait longer are sent too.
    fn finish(&mut self, now: Time, flush_all: bool, out: &mut Vec<Out>) {
        self.run_machine(now);
        if let Some(node) = &mut self.started {
            for parcel in node.links.due(now, flush_all) {
                self.send_parcel(parcel);
            }
        }
        out.append(&mut self.out);
    }

    /// Sends the bodies of a parcel through each of its relays, and also directly.
    fn send_parcel(&mut self, parcel: Parcel) {
        let Parcel { to, bodies, relays } = parcel;
        for relay in relays {
            self.send(&relay, json!({"type": "relay", "to": to, "bodies": bodies}));
        }

        // Several bodies share one message, in the form that a relay would send.
        match <[Value; 1]>::try_from(bodies) {
            Ok([body]) => self.send(&to, body),
            Err(bodies) => {
                let from = self.name();
                self.send(&to, json!({"type": "relayed", "from": from, "bodies": bodies}));
            }
        }
    }

    fn reply(&mut self, to: &str, in_reply_to: Option<u64>, mut body: Value) {
        if let Some(msg_id) = in_reply_to {
            body["in_reply_to"] = json!(msg_id);
        }
        self.send(to, body);
    }

    /// Returns the name of this node, or before `init` the name that others use.
    fn name(&self) -> Option<String> {
        match &self.started {
            Some(node) => Some(node.name.clone()),
            None => self.addressed_as.clone(),
        }
    }

    /// Adds a message with this body and the next `msg_id` to the output.
    fn send(&mut self, to: &str, mut body: Value) {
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
        Ok(match self.elements.workload() {
            Some(Workload::GSet) => json!({"type": "read_ok", "value": self.elements.all()}),
            Some(Workload::GCounter | Workload::PnCounter) => {
                json!({"type": "read_ok", "value": self.sum()?})
            }
            // Assume `broadcast` if the workload is unknown. Sending both `value` and `messages`
            // would crash Maelstrom's clients.
            _ => json!({"type": "read_ok", "messages": self.elements.all()}),
        })
    }

    /// Creates a unique identifier.
    fn generate(&mut self) -> Value {
        self.elements.set_workload_if_unknown(Workload::UniqueIds);
        self.generated += 1;
        let id = format!("{}-{:016x}-{}", self.name, self.run_id, self.generated);
        json!({"type": "generate_ok", "id": id})
    }

    /// Adds an element and gossips it. Returns false if it was there before.
    fn add(&mut self, kind: Option<Workload>, element: Value) -> bool {
        let payload = Bytes::from(workload::payload(kind, &element));
        let is_new = self.elements.insert(kind, element);
        if is_new {
            self.outbox.push(payload);
        }
        is_new
    }

    /// Adds the elements of another node. Returns how many were new.
    fn add_all(&mut self, elements: Vec<Value>) -> usize {
        let kind = self.elements.workload();
        let mut new_count = 0;
        for element in elements {
            if self.add(kind, element) {
                new_count += 1;
            }
        }
        new_count
    }

    /// Adds to the counter, and gossips this node's new total.
    fn count(&mut self, delta: i64) -> Result<(), MaelstromError> {
        self.elements.set_workload_if_unknown(Workload::PnCounter);
        if delta == 0 {
            return Ok(());
        }

        let Some(total) = self.counter.add(delta) else {
            return Err(MaelstromError::malformed("add: the sum would exceed 64 bits"));
        };
        self.outbox.push(Bytes::from(total));
        Ok(())
    }

    fn sum(&self) -> Result<Value, MaelstromError> {
        let sum = i64::try_from(self.counter.sum());
        sum.map(Value::from).map_err(|_| MaelstromError::crash("the sum does not fit 64 bits"))
    }

    /// Handles gossip: a counter total or a set element.
    fn receive(&mut self, gossip: &Gossip) {
        self.links.note_delivery(gossip.origin, gossip.number);

        let is_total = self.counter.receive(gossip);
        if is_total {
            self.elements.set_workload_if_unknown(Workload::PnCounter);
        } else {
            self.elements.receive(&gossip.payload);
        }
    }

    /// Serves `digest_sync`, with which a client runs one round of anti-entropy by hand. `digest`
    /// is the hash of another node's set, and `messages` are its elements. If this node's hash
    /// differs, it adds those elements to its set. Returns the reply.
    fn digest_sync(&mut self, digest: &str, messages: Option<Vec<Value>>) -> Value {
        self.stats.rounds += 1;

        // With equal digests the list need not be sent. `stats` reports that saving, less the size
        // of the digest.
        if digest.eq_ignore_ascii_case(&self.elements.digest()) {
            let list_bytes = Value::Array(self.elements.all()).to_string().len() as u64;
            self.stats.matched += 1;
            self.stats.messages_saved += self.elements.len() as u64;
            self.stats.bytes_saved += list_bytes.saturating_sub(DIGEST_HEX);
            return json!({"type": "digest_sync_ok", "match": true, "transferred": 0});
        }

        let transferred = self.add_all(messages.unwrap_or_default());
        json!({
            "type": "digest_sync_ok",
            "match": false,
            "transferred": transferred,
            // The set after the merge. The other node adds the elements that it lacks.
            "local_messages": self.elements.all(),
        })
    }

    /// Serves `stats`. Each figure adds the rounds that clients have requested to the machine's
    /// own.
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
    if elements.iter().any(|element| workload::payload(None, element).len() > MAX_PAYLOAD) {
        let text = format!("no message may be longer than {MAX_PAYLOAD} bytes");
        return Err(MaelstromError::malformed(text));
    }
    Ok(())
}

/// Returns a synthetic address for the node with this number. Any address would do, since no
/// process connects to it.
fn address(number: u32) -> Addr {
    (Ipv4Addr::from(u32::from(Ipv4Addr::new(10, 0, 0, 0)).saturating_add(number)), 1).into()
}
