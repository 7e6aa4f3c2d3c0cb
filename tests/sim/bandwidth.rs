//! Limited bandwidth: an uplink and a downlink for each node, and the send queue of the real host
//! (src/node/host/connection.rs, src/node/host/queue.rs) for each direction of a connection.
//!
//! Bytes flow like a fluid. The flows share the uplinks and downlinks max-min fairly, so a flow to
//! a slow receiver leaves the rest of the uplink to the others. A frame whose last byte has left
//! travels with the latency of [`super::wire`].
//!
//! The model leaves out TCP's slow start and retransmissions. Routers have no queues, unless a test
//! [adds one](World::add_router_queue). Handshakes take no bandwidth.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bincode::enc::write::SizeWriter;
use rumormill::internals::net::codec;
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::message::{Envelope, Message, StoreSync};

use super::node::{NodeId, State};
use super::wire::Side;
use super::world::{Action, World};

/// Bytes that the kernels of both ends buffer. No frame overtakes them.
const SOCKET_BUFFER: f64 = (128 << 10) as f64;
/// Queued bytes above which a connection is congested, as in the real host.
const HIGH_WATER: f64 = (256 << 10) as f64;
/// Queued bytes below which a congested connection is relieved, as in the real host.
const LOW_WATER: f64 = (32 << 10) as f64;
/// Queued bytes above which a connection is closed, as in the real host.
const MAX_QUEUE: f64 = (16 << 20) as f64;
/// Bytes that count as none. They absorb the rounding errors of floating point.
const EPSILON: f64 = 0.01;
/// Interval at which a receiver learns of an incomplete frame. Flows notice the start and the end
/// of a partition within the same time.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// The time that each packet waits in the queue of a router before a full downlink.
const ROUTER_QUEUE: Duration = Duration::from_millis(60);

/// The tally's name for connections that were closed for a full queue.
pub const FULL_QUEUES: &str = "full queues";
/// The tally's name for those of [`FULL_QUEUES`] whose receiver was reading all the time.
pub const FULL_QUEUES_OF_READERS: &str = "full queues of reading neighbours";
/// The tally's name for gossip payloads and values of the store that have crossed a link.
pub const PAYLOAD_COPIES: &str = "payload copies";
/// The tally's name for those of [`PAYLOAD_COPIES`] that have left a region.
pub const CROSSINGS: &str = "copies between regions";

/// The rates of a node's link to the network, in bytes a second.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Rates {
    pub up: f64,
    pub down: f64,
}

impl Rates {
    /// So fast that the largest frame takes microseconds.
    pub const UNLIMITED: Self = Self::mbit(1e6);

    /// This many Mbit/s in each direction.
    pub const fn mbit(mbit: f64) -> Self {
        Self { up: mbit * 125_000.0, down: mbit * 125_000.0 }
    }

    /// The lower one of the two rates.
    pub fn lower(self) -> f64 {
        self.up.min(self.down)
    }

    /// The time to transfer `bytes` at the lower rate.
    pub fn link_time(self, bytes: usize) -> Duration {
        Duration::from_secs_f64(bytes as f64 / self.lower())
    }
}

/// The bytes of a message's frame, without TTLs. No payload is copied to count them.
pub(super) fn frame_size(message: &Envelope) -> usize {
    let mut size = SizeWriter::default();
    let encoded =
        bincode::serde::encode_into_writer(message, &mut size, bincode::config::standard());
    assert!(encoded.is_ok(), "a message cannot be encoded: {encoded:?}");
    codec::HEADER + size.bytes_written
}

/// The number of gossip payloads and values in a message.
fn payloads(message: &Envelope) -> usize {
    if message.gossip().is_some() {
        return 1;
    }
    let Envelope::Base(message) = message else { return 0 };
    match message {
        Message::StoreSync(StoreSync::Write(_)) => 1,
        Message::StoreSync(StoreSync::Writes(writes)) => writes.len(),
        Message::StoreSync(StoreSync::SnapshotPart { entries, .. }) => {
            entries.iter().map(|(_, versions)| versions.len()).sum()
        }
        _ => 0,
    }
}

struct Frame {
    message: Envelope,
    size: f64,
}

/// One direction of a connection, for as long as it has bytes to send.
///
/// A byte is first `queued` at the host, then `buffered` in the socket, and then sent. A frame
/// waits in one of the two bands until the socket takes its first byte.
#[derive(Default)]
struct Flow {
    from: NodeId,
    to: NodeId,
    /// The two bands of the host's queue.
    urgent: VecDeque<Frame>,
    data: VecDeque<Frame>,
    /// The frames whose first byte is in the socket or beyond. Their order is fixed.
    begun: VecDeque<Frame>,
    /// Bytes of `begun` that have left, and that have not.
    begun_sent: f64,
    begun_unsent: f64,
    /// Bytes in the socket buffer.
    buffered: f64,
    /// Bytes that the host has not written to the socket.
    queued: f64,
    /// Bytes a second since `updated`.
    rate: f64,
    updated: Time,
    /// When the receiver last got a frame or a report of an incomplete one.
    reported: Time,
    /// True while the sender hangs, so that it does not refill the socket buffer.
    is_sender_hung: bool,
    /// True if the receiver has hung or was cut off at any time of this flow.
    was_unread: bool,
    is_congested: bool,
    /// True if a frame did not fit into the queue.
    is_overfull: bool,
    /// True if the sender's close follows the last frame.
    closes: bool,
}

impl Flow {
    /// Moves the bytes that have left since the last call, and returns their number.
    fn advance(&mut self, now: Time) -> f64 {
        let seconds = now.micros().saturating_sub(self.updated.micros()) as f64 / 1e6;
        self.updated = now;

        // The link takes bytes out of the socket at the flow's rate, and the host refills the
        // socket from its queue.
        let writable = if self.is_sender_hung { 0.0 } else { self.queued };
        let sent = (self.rate * seconds).min(self.buffered + writable);
        let written = (SOCKET_BUFFER - self.buffered + sent).clamp(0.0, writable);
        self.queued -= written;
        self.buffered += written - sent;
        self.begun_sent += sent;
        self.begun_unsent -= sent;

        // The new bytes in the socket belong to the next frames of the queue, the urgent ones
        // first.
        while self.begun_unsent < self.buffered - EPSILON
            && let Some(frame) = self.urgent.pop_front().or_else(|| self.data.pop_front())
        {
            self.begun_unsent += frame.size;
            self.begun.push_back(frame);
        }

        sent
    }

    /// Removes the first frame if its last byte has left.
    fn pop_sent(&mut self) -> Option<Envelope> {
        if self.begun.front()?.size > self.begun_sent + EPSILON {
            return None;
        }

        let frame = self.begun.pop_front()?;
        self.begun_sent -= frame.size;
        self.reported = self.updated;
        Some(frame.message)
    }

    /// Drops the host's queue, and returns the messages that are not wholly in the socket.
    fn drop_queue(&mut self) -> Vec<Envelope> {
        let mut lost: Vec<Frame> = self.urgent.drain(..).chain(self.data.drain(..)).collect();
        while self.begun_unsent > self.buffered + EPSILON
            && let Some(frame) = self.begun.pop_back()
        {
            self.begun_unsent -= frame.size;
            lost.push(frame);
        }

        self.queued = 0.0;
        self.buffered = self.begun_unsent.max(0.0);
        lost.into_iter().map(|frame| frame.message).collect()
    }

    fn is_empty(&self) -> bool {
        self.begun.is_empty() && self.urgent.is_empty() && self.data.is_empty()
    }

    /// The time of the flow's next update: when it changes, or when the next report is due.
    fn next_update(&self, now: Time) -> Time {
        let report = self.reported + REPORT_INTERVAL;
        self.next_change().map_or(report, |micros| report.min(now + Duration::from_micros(micros)))
    }

    /// Microseconds until a frame is complete, the queue is relieved, or the socket runs dry.
    /// Returns `None` if no bytes move.
    fn next_change(&self) -> Option<u64> {
        let is_moving = self.rate > 0.0;
        if !is_moving {
            return None;
        }

        let mut bytes = self.begun.front()?.size - self.begun_sent;
        if self.is_sender_hung {
            bytes = bytes.min(self.buffered);
        } else if self.is_congested {
            bytes = bytes.min(self.queued - LOW_WATER + 1.0);
        }
        Some((bytes / self.rate * 1e6) as u64 + 1)
    }
}

/// An effect of a flow that the world has to carry out.
enum Outcome {
    /// The last byte of a message has left.
    Sent(Envelope),
    /// A message was dropped with the queue.
    Lost(Envelope),
    /// This many bytes of an incomplete frame have left.
    Arriving(usize),
    Congested,
    Relieved,
    /// A frame did not fit into the queue, which ends the connection.
    Overfull,
    /// The queue is empty, and the sender's close follows.
    Closed,
}

/// An uplink or a downlink while the rates are shared out.
struct Capacity {
    /// Bytes a second that no flow has got yet.
    free: f64,
    /// The number of its flows that have no rate yet.
    users: f64,
}

/// The rates and the flows of a world.
#[derive(Default)]
pub struct Bandwidth {
    /// By node, like `sent`.
    rates: Vec<Rates>,
    sent: Vec<f64>,
    flows: BTreeMap<Side, Flow>,
    /// Number of parts of snapshots that each node was sent.
    pub snapshot_parts: BTreeMap<NodeId, u64>,
    /// The nodes on one host, and the rates of the link that they share to all other nodes.
    host: Option<(Vec<NodeId>, Rates)>,
    /// The nodes before whose downlinks all connections share one queue.
    behind_queues: Vec<NodeId>,
    /// The time of the one [`Action::Transmit`] that counts.
    due: Option<Time>,
}

impl Bandwidth {
    /// Makes room for this many nodes. The links of new ones have no limit.
    fn include(&mut self, nodes: usize) {
        self.rates.resize(nodes, Rates::UNLIMITED);
        self.sent.resize(nodes, 0.0);
    }

    /// The time that a packet to this node now waits in its router.
    pub(super) fn queue_before(&self, id: NodeId) -> Duration {
        let inflows = self.flows.values().filter(|flow| flow.to == id && !flow.is_empty());
        let is_full = || inflows.map(|flow| flow.rate).sum::<f64>() > 0.9 * self.rates[id].down;
        if self.behind_queues.contains(&id) && is_full() { ROUTER_QUEUE } else { Duration::ZERO }
    }

    /// Sets max-min fair rates for these flows. `rates` has the uplink and the downlink of each
    /// node.
    fn share(rates: &[Rates], host: Option<&(Vec<NodeId>, Rates)>, mut flows: Vec<&mut Flow>) {
        if let ([flow], None) = (&mut flows[..], host) {
            flow.rate = rates[flow.from].up.min(rates[flow.to].down);
            return;
        }

        // This list has the uplink and the downlink of each node, and then those of the host.
        let mut links: Vec<Capacity> = rates
            .iter()
            .chain(host.map(|(_, rates)| rates))
            .flat_map(|rates| [rates.up, rates.down])
            .map(|free| Capacity { free, users: 0.0 })
            .collect();
        let is_on_host = |id| host.is_some_and(|(nodes, _)| nodes.contains(&id));
        let links_of = |flow: &Flow| {
            let crosses = is_on_host(flow.from) != is_on_host(flow.to);
            let of_host = crosses.then(|| 2 * rates.len() + usize::from(is_on_host(flow.to)));
            [2 * flow.from, 2 * flow.to + 1].into_iter().chain(of_host)
        };
        for link in flows.iter().flat_map(|flow| links_of(flow)) {
            links[link].users += 1.0;
        }

        while !flows.is_empty() {
            // The narrowest link has the smallest share for each of its flows.
            let mut narrowest = 0;
            let mut share = f64::INFINITY;
            for (link, Capacity { free, users }) in links.iter().enumerate() {
                if *users > 0.0 && free / users < share {
                    narrowest = link;
                    share = free / users;
                }
            }

            // That share fixes the rate of its flows. The other flows share what is left in the
            // next rounds.
            flows.retain_mut(|flow| {
                let is_limited = links_of(flow).any(|link| link == narrowest);
                if is_limited {
                    flow.rate = share;
                    for link in links_of(flow) {
                        links[link].free -= share;
                        links[link].users -= 1.0;
                    }
                }
                !is_limited
            });
        }
    }
}

impl World {
    /// Limits the link of a node. The first call turns the model on for all nodes.
    pub fn set_rates(&mut self, id: NodeId, rates: Rates) {
        let bandwidth = self.bandwidth.get_or_insert_default();
        bandwidth.include(self.nodes.len());
        bandwidth.rates[id] = rates;
        self.transmit_at(self.now);
    }

    /// Puts these nodes on one host, whose link to all other nodes has these rates.
    pub fn share_link(&mut self, nodes: &[NodeId], rates: Rates) {
        self.bandwidth.get_or_insert_default().host = Some((nodes.to_vec(), rates));
    }

    /// Lets all connections to a node wait in one queue while its downlink is full.
    pub fn add_router_queue(&mut self, id: NodeId) {
        self.bandwidth.get_or_insert_default().behind_queues.push(id);
    }

    /// The bytes that a node has sent since the model was turned on.
    pub fn bytes_sent(&self, id: NodeId) -> f64 {
        self.bandwidth.as_ref().and_then(|bandwidth| bandwidth.sent.get(id).copied()).unwrap_or(0.0)
    }

    /// Adds a message to the send queue of a connection.
    pub(super) fn enqueue(&mut self, side: Side, message: Envelope, size: usize) {
        let (from, to) = self.nodes_of(side);
        let now = self.now;
        let Some(bandwidth) = &mut self.bandwidth else { return };
        bandwidth.include(self.nodes.len());

        let new_flow = || Flow { from, to, updated: now, reported: now, ..Flow::default() };
        let flow = bandwidth.flows.entry(side).or_insert_with(new_flow);
        bandwidth.sent[from] += flow.advance(now);

        // After a frame that does not fit, the queue takes no more. The next update ends the
        // connection.
        let size = size as f64;
        flow.is_overfull |= flow.queued + size > MAX_QUEUE;
        if !flow.is_overfull {
            let band = if message.goes_ahead() { &mut flow.urgent } else { &mut flow.data };
            band.push_back(Frame { message, size });
            flow.queued += size;
        }

        // Like the real host, this one reports congestion after the machine's turn.
        self.transmit_at(now);
    }

    /// Puts a close behind the queued frames. Returns false if there are none.
    pub(super) fn enqueue_close(&mut self, side: Side) -> bool {
        let Some(bandwidth) = &mut self.bandwidth else { return false };
        let Some(flow) = bandwidth.flows.get_mut(&side) else { return false };
        flow.closes = true;
        true
    }

    /// Drops the queues of a process that has ended. Its kernel still sends the socket buffers.
    pub(super) fn drop_queues(&mut self, id: NodeId) {
        let Some(bandwidth) = &mut self.bandwidth else { return };
        for flow in bandwidth.flows.values_mut().filter(|flow| flow.from == id) {
            bandwidth.sent[id] += flow.advance(self.now);
            flow.drop_queue();
        }
        self.transmit_at(self.now);
    }

    /// Updates the flows at that time, unless an earlier update is due.
    pub(super) fn transmit_at(&mut self, at: Time) {
        if let Some(bandwidth) = &mut self.bandwidth
            && bandwidth.due.is_none_or(|due| at < due)
        {
            bandwidth.due = Some(at);
            self.schedule(at, Action::Transmit);
        }
    }

    /// Advances all flows to the present, shares the links anew, and carries out what has happened
    /// to the flows.
    pub(super) fn transmit(&mut self) {
        // An event that an earlier one has replaced does nothing.
        let now = self.now;
        let Some(mut bandwidth) = self.bandwidth.take_if(|bandwidth| bandwidth.due == Some(now))
        else {
            return;
        };

        let mut outcomes = Vec::new();
        bandwidth.flows.retain(|side, flow| {
            bandwidth.sent[flow.from] += flow.advance(now);
            self.update(*side, flow, &mut |outcome| outcomes.push((*side, outcome)))
        });

        // A flow gets a rate only if it has bytes in the socket, and its receiver reads them.
        let mut moving = Vec::new();
        for (side, flow) in &mut bandwidth.flows {
            let is_read = self.nodes[flow.to].state != State::Hung && !self.is_stalled(*side);
            flow.was_unread |= !is_read;
            flow.rate = 0.0;
            if is_read && flow.buffered > EPSILON {
                moving.push(flow);
            } else {
                flow.reported = now;
            }
        }
        Bandwidth::share(&bandwidth.rates, bandwidth.host.as_ref(), moving);
        let next = bandwidth.flows.values().map(|flow| flow.next_update(now)).min();

        // The outcomes call machines, which may send. So the flows have to be back in the world
        // first.
        bandwidth.due = None;
        self.bandwidth = Some(bandwidth);
        for (side, outcome) in outcomes {
            self.apply_outcome(side, outcome);
        }
        if let Some(next) = next {
            self.transmit_at(next);
        }
    }

    /// Reports the outcomes of a flow that has just advanced. Returns false if the flow has ended.
    fn update(&mut self, side: Side, flow: &mut Flow, report: &mut impl FnMut(Outcome)) -> bool {
        flow.is_sender_hung = self.nodes[flow.from].state == State::Hung;
        flow.advance(self.now);
        while let Some(message) = flow.pop_sent() {
            report(Outcome::Sent(message));
        }

        if self.is_receiver_gone(side) {
            flow.buffered = 0.0;
            for message in flow.drop_queue() {
                report(Outcome::Lost(message));
            }
            return false;
        }

        // The host closes a connection whose queue is full. The bytes in the socket still leave.
        if flow.is_overfull {
            flow.is_overfull = false;
            self.tally.one(FULL_QUEUES);
            self.tally.add(FULL_QUEUES_OF_READERS, u64::from(!flow.was_unread));
            for message in flow.drop_queue() {
                report(Outcome::Lost(message));
            }
            flow.is_congested = false;
            report(Outcome::Overfull);
        }

        if flow.is_congested && flow.queued < LOW_WATER {
            flow.is_congested = false;
            report(Outcome::Relieved);
        } else if !flow.is_congested && flow.queued > HIGH_WATER {
            flow.is_congested = true;
            report(Outcome::Congested);
        }

        if flow.is_empty() {
            if flow.closes {
                report(Outcome::Closed);
            }
            return false;
        }

        // While a frame is incomplete, its receiver regularly learns how much of it has arrived.
        if self.now >= flow.reported + REPORT_INTERVAL {
            flow.reported = self.now;
            if flow.rate > 0.0 {
                report(Outcome::Arriving(flow.begun_sent as usize));
            }
        }
        true
    }

    /// Carries out an outcome of the flow that this side sends.
    fn apply_outcome(&mut self, from: Side, outcome: Outcome) {
        match outcome {
            Outcome::Sent(message) => {
                self.count_sent(from, &message);
                self.propagate(from.opposite(), message);
            }
            Outcome::Lost(message) => {
                if let Some(checks) = &mut self.checks {
                    checks.lost(from, &message);
                }
            }
            Outcome::Arriving(bytes) => self.propagate_part(from.opposite(), bytes),
            Outcome::Congested => self.report_congestion(from, true),
            Outcome::Relieved => self.report_congestion(from, false),
            Outcome::Overfull => self.abort(from),
            Outcome::Closed => self.send_close(from),
        }
    }

    /// Counts the payloads of a message that has left its sender, and the parts of snapshots.
    fn count_sent(&mut self, from: Side, message: &Envelope) {
        let (sender, receiver) = self.nodes_of(from);
        self.tally.add(PAYLOAD_COPIES, payloads(message) as u64);

        if let Envelope::Base(Message::StoreSync(StoreSync::SnapshotPart { .. })) = message
            && let Some(bandwidth) = &mut self.bandwidth
        {
            *bandwidth.snapshot_parts.entry(receiver).or_default() += 1;
        }

        if let Some(regions) = &self.conditions.regions
            && regions.of[sender] != regions.of[receiver]
        {
            self.tally.add(CROSSINGS, payloads(message) as u64);
        }
    }
}

#[cfg(test)]
mod tests {
    use rumormill::internals::proto::machine::commands::{PeerCommand, ToHost};
    use rumormill::internals::proto::message::Response;
    use std::cell::RefCell;
    use std::rc::Rc;

    use rumormill::internals::proto::machine::interface::StateMachine;
    use rumormill::internals::proto::machine::network::Network;
    use rumormill::internals::proto::message::{Answer, Gossip, Purpose, Role, Welcome};

    use super::super::chaos::peer_addr;
    use super::super::node::{Change, Effect, Input};
    use super::*;

    const MB: usize = 1_000_000;
    /// One MB a second.
    const RATES: Rates = Rates::mbit(8.0);

    /// The inputs of all nodes, each with its time.
    type Inputs = Rc<RefCell<Vec<(Time, NodeId, &'static str)>>>;

    /// A process that accepts connections and records its inputs.
    struct Recorder(NodeId, Inputs);

    impl StateMachine for Recorder {
        type Command = PeerCommand;
        type Reply = ToHost;
        type Change = Change;

        fn handle(&mut self, now: Time, input: Input, effects: &mut Vec<Effect>) {
            let name = match input {
                Input::Incoming { conn, hello, .. } => {
                    let (role, from) = (Role::Peer, hello.from);
                    let (incarnation, leaving, clock, identity) = (0, false, 0, None);
                    let welcome = Welcome { role, from, incarnation, leaving, clock, identity };
                    return effects.push(Effect::Answer {
                        conn,
                        answer: Response::Base(Answer::Welcome(welcome)),
                    });
                }
                Input::Received { message: Envelope::Base(Message::Ping(_)), .. } => "ping",
                Input::Received { .. } => "data",
                Input::Arriving { .. } => "arriving",
                Input::Congested { .. } => "congested",
                Input::Relieved { .. } => "relieved",
                Input::Closed { .. } => "closed",
                _ => return,
            };
            self.1.borrow_mut().push((now, self.0, name));
        }

        fn wake_at(&self) -> Option<Time> {
            None
        }
    }

    /// Node 0 has connection 2 to node 1, and connection 4 to node 2. There is no latency.
    fn three_nodes() -> (World, Inputs) {
        let (mut world, inputs) = (World::new(0), Inputs::default());
        (world.conditions.latency, world.conditions.is_orderly) = (Default::default(), true);
        for place in 0..3 {
            let id = usize::from(place);
            world.add_script(peer_addr(place), Box::new(Recorder(id, inputs.clone())));
            world.set_rates(id, RATES);
        }
        let hello = Network::without_seeds("a").hello(Role::Peer, peer_addr(0), 0, Purpose::Link);
        let within = Duration::from_secs(1);
        world.dial(0, 2, peer_addr(1), hello.clone(), within, Duration::ZERO);
        world.dial(0, 4, peer_addr(2), hello, within, Duration::ZERO);
        world.run_for(Duration::ZERO);
        (world, inputs)
    }

    fn data(bytes: usize) -> Envelope {
        let (origin, payload) = (peer_addr(0), vec![0; bytes].into());
        let gossip = Gossip {
            origin,
            life: 1,
            number: 1,
            offset: 0,
            age: 0,
            payload,
            signature: None,
            batch: None,
        };
        rumormill::internals::proto::message::Broadcast::Gossip(gossip).into()
    }

    /// The milliseconds after the start at which a node got such an input.
    fn times(inputs: &Inputs, id: NodeId, name: &str) -> Vec<u128> {
        let inputs = inputs.borrow();
        let found = inputs.iter().filter(|input| (input.1, input.2) == (id, name));
        found.map(|(at, ..)| at.since(super::super::world::START).as_millis()).collect()
    }

    #[test]
    fn a_frame_has_the_size_of_its_encoding() {
        for message in [Message::Ping(7).into(), data(100), data(MB)] {
            let mut frame = Vec::new();
            codec::encode_envelope(&message, codec::HIGHEST, &mut frame).unwrap();
            assert_eq!(frame_size(&message), frame.len());
        }
    }

    #[test]
    fn a_slow_receiver_leaves_the_rest_of_the_uplink_to_others() {
        for (mbit, expected) in [(8.0, [1_800, 1_800]), (0.8, [1_000, 9_000])] {
            let (mut world, inputs) = three_nodes();
            world.set_rates(2, Rates::mbit(mbit));
            world.send(0, 2, data(900_000));
            world.send(0, 4, data(900_000));
            world.run_for(Duration::from_secs(10));
            assert_eq!([1, 2].map(|id| times(&inputs, id, "data")[0]), expected);
            assert_eq!(times(&inputs, 1, "arriving").len() as u128, expected[0] / 100);
            assert_eq!((world.bytes_sent(0) / 1e3).round(), 1_800.0);
        }
    }

    #[test]
    fn a_ping_overtakes_the_queue_but_not_the_socket_and_a_close_comes_last() {
        let (mut world, inputs) = three_nodes();
        (0..10).for_each(|_| world.send(0, 2, data(MB / 10)));
        world.run_for(Duration::from_millis(100));
        world.send(0, 2, Message::Ping(1).into());
        world.run_for(Duration::from_millis(800));
        let side = world.nodes[0].conns.remove(&2).unwrap();
        world.hang_up(side);
        world.run_for(Duration::from_secs(1));
        assert_eq!(times(&inputs, 1, "ping"), [300]);
        assert_eq!(times(&inputs, 0, "congested"), [0]);
        assert_eq!(times(&inputs, 0, "relieved"), [836]);
        assert_eq!(times(&inputs, 1, "data").len(), 10);
        assert_eq!(times(&inputs, 1, "closed"), [1_000]);
    }

    #[test]
    fn the_queue_to_a_hung_receiver_fills_until_the_connection_breaks() {
        let (mut world, inputs) = three_nodes();
        world.hang(1);
        for _ in 0..20 {
            world.send(0, 2, data(MB));
            world.run_for(Duration::from_secs(1));
        }
        assert_eq!(times(&inputs, 0, "closed"), [16_000]);
        assert_eq!([FULL_QUEUES, FULL_QUEUES_OF_READERS].map(|of| world.tally.get(of)), [1, 0]);
    }

    #[test]
    fn a_sender_that_hangs_or_crashes_sends_only_its_socket_buffer() {
        for stop in [World::hang, World::crash] {
            let (mut world, inputs) = three_nodes();
            (0..10).for_each(|_| world.send(0, 2, data(MB / 10)));
            world.run_for(Duration::from_millis(100));
            stop(&mut world, 0);
            world.run_for(Duration::from_secs(5));
            assert_eq!(times(&inputs, 1, "data"), [100, 200]);
            world.resume(0);
            world.run_for(Duration::from_secs(1));
            let expected = if world.nodes[0].is_up() { (10, 0) } else { (2, 1) };
            let count = |name| times(&inputs, 1, name).len();
            assert_eq!((count("data"), count("closed")), expected);
        }
    }
}
