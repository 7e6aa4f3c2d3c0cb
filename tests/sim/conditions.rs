//! The conditions of the simulated network: its delays, losses and partitions. Tests set them, and
//! [`super::wire`] applies them.

use std::collections::BTreeMap;
use std::time::Duration;

use rumormill::internals::proto::machine::OpenError;

use super::distance::Regions;
use super::node::NodeId;

/// A delay that is drawn anew each time, between these two values.
#[derive(Clone, Copy, Debug, Default)]
pub struct Delay {
    pub min: Duration,
    pub max: Duration,
}

impl Delay {
    pub const fn between(min: Duration, max: Duration) -> Self {
        Self { min, max }
    }

    pub const fn exactly(delay: Duration) -> Self {
        Self { min: delay, max: delay }
    }
}

/// The packets from some nodes to others. Both sets of nodes are bits, as [`has_node`] reads them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Traffic {
    pub senders: u64,
    pub receivers: u64,
}

impl Traffic {
    pub const fn from_to(senders: u64, receivers: u64) -> Self {
        Self { senders, receivers }
    }

    /// The traffic in the opposite direction.
    pub fn reversed(self) -> Self {
        Self { senders: self.receivers, receivers: self.senders }
    }

    pub(super) fn includes(self, from: NodeId, to: NodeId) -> bool {
        has_node(self.senders, from) && has_node(self.receivers, to)
    }
}

/// A node that accepts no new connections.
#[derive(Clone, Debug)]
pub struct Unaccepting {
    pub node: NodeId,
    /// The error that its callers get.
    pub error: OpenError,
}

/// What callers find at the address of a node whose process has ended. Without an entry its
/// machine lingers, and refuses them.
#[derive(Clone, Debug)]
pub enum Vacancy {
    /// The machine has vanished, so no packet is answered.
    Vanished,
    /// A foreign program has the port, and each dial fails at once with this error.
    Foreign(OpenError),
}

/// A loss of single packets, which TCP repeats. It applies if connections are orderly.
#[derive(Clone, Copy, Debug)]
pub struct PacketLoss {
    pub traffic: Traffic,
    pub probability: f64,
    /// True if only packets with bytes are lost. Connections then open, and carry nothing.
    pub spares_empty: bool,
}

/// Conditions of the network.
#[derive(Clone, Debug)]
pub struct Conditions {
    pub latency: Delay,
    /// True if the nodes are all over the world, so that [`one_way`](super::distance::one_way) is
    /// added to each latency.
    pub far_apart: bool,
    pub regions: Option<Regions>,
    /// The time that a disk takes to sync a write.
    pub disk: Delay,
    /// Probability that a message is lost.
    pub loss: f64,
    /// True if an open connection keeps all messages in order, as TCP does. During a partition they
    /// wait. Otherwise single messages may be lost, doubled or overtaken, which is worse than any
    /// real network.
    pub is_orderly: bool,
    /// True if handshakes are lost like messages.
    pub loses_handshakes: bool,
    /// Probability that a message arrives twice.
    pub twice: f64,
    /// Probability that a message is delayed by up to [`HELD_BACK`], so that later ones arrive
    /// before it.
    pub overtaken: f64,
    /// Current partitions, the oldest one first. Each blocks its traffic and the traffic back.
    pub cuts: Vec<Traffic>,
    /// Cuts in one direction. They block handshakes, and the messages of orderly connections.
    pub one_way: Vec<Traffic>,
    /// The nodes, as bits, that get no packet above [`SMALL_PACKET`] from the others. TCP then
    /// delivers nothing after such a packet either.
    pub black_hole: u64,
    /// The nodes whose own packets of that size are lost.
    pub outgoing_hole: u64,
    pub unaccepting: Option<Unaccepting>,
    /// The nodes whose new connections get no answer, as bits. Their open ones work.
    pub undialling: u64,
    pub packet_losses: Vec<PacketLoss>,
    /// The entry of a node applies whenever that node is down.
    pub vacancies: BTreeMap<NodeId, Vacancy>,
}

impl Default for Conditions {
    fn default() -> Self {
        Self {
            latency: Delay::between(Duration::from_micros(200), Duration::from_millis(2)),
            far_apart: false,
            regions: None,
            disk: Delay::between(Duration::from_micros(100), Duration::from_millis(2)),
            loss: 0.0,
            is_orderly: false,
            loses_handshakes: true,
            twice: 0.0,
            overtaken: 0.0,
            cuts: Vec::new(),
            one_way: Vec::new(),
            black_hole: 0,
            outgoing_hole: 0,
            unaccepting: None,
            undialling: 0,
            packet_losses: Vec::new(),
            vacancies: BTreeMap::new(),
        }
    }
}

impl Conditions {
    /// True if a partition separates two nodes, in either direction.
    pub fn is_cut(&self, a: NodeId, b: NodeId) -> bool {
        self.is_blocked(a, b) || self.is_blocked(b, a)
    }

    /// True if a partition stops the packets from one node to another.
    pub(super) fn is_blocked(&self, from: NodeId, to: NodeId) -> bool {
        self.cuts.iter().any(|cut| cut.includes(from, to) || cut.reversed().includes(from, to))
            || self.one_way.iter().any(|cut| cut.includes(from, to))
    }

    /// The error that the callers of a node get, if it accepts no new connections.
    pub(super) fn error_of_callers(&self, called: NodeId) -> Option<&OpenError> {
        let unaccepting = self.unaccepting.as_ref()?;
        (unaccepting.node == called).then_some(&unaccepting.error)
    }
}

/// Whether a set of nodes, as bits, has this one. There are only 64 bits, so nodes whose numbers
/// differ by a multiple of 64 share one.
pub fn has_node(bits: u64, node: NodeId) -> bool {
    (bits >> (node % 64)) & 1 == 1
}

/// Bytes of the largest message that passes a black hole.
pub(super) const SMALL_PACKET: usize = 1_400;

/// The longest delay of a message that others overtake.
pub const HELD_BACK: Duration = Duration::from_secs(1);
