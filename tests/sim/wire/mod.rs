//! The simulated network: connections, messages, and the faults of both.
//!
//! A link delivers in order like a TCP connection, unless the conditions say otherwise. It can also
//! lose, duplicate, delay and reorder single messages. TCP would not, but a process that reads too
//! slowly loses messages as well. *Orderly* connections have none of these faults: they lose only
//! packets, and repeat those as TCP does.
//!
//! Each step of a connection is an event that schedules the next one. After the [`handshake`], a
//! message passes `send`, the queues of [`super::bandwidth`] if links are limited, `propagate`,
//! `arrive` and `deliver`.

mod handshake;

use std::time::Duration;

use rand::RngExt;
use rumormill::internals::net::codec::{self, Naming, Numbering};
use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::base::bound::Bound;
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::machine::Conn;
use rumormill::internals::proto::machine::interface::Input;
use rumormill::internals::proto::message::{Council, Envelope, Message};

use super::bandwidth::frame_size;
use super::conditions::{Delay, HELD_BACK, SMALL_PACKET, Traffic, has_node};
use super::distance::one_way;
use super::node::NodeId;
use super::world::{Action, World};

/// Time after which TCP first repeats lost bytes, if connections are orderly. It doubles with each
/// further loss.
const RESENT: Duration = Duration::from_millis(200);
/// Longest pause between two such repetitions, as in Linux.
const MAX_RESENT: Duration = Duration::from_secs(120);
/// Silence after which TCP's keep-alive probes an open connection.
#[cfg(test)]
const KEEP_ALIVE: Duration = Duration::from_secs(10);

/// Time after which the kernel gives up a connection without answers.
const GIVES_UP: Delay = Delay::between(Duration::from_secs(4), Duration::from_secs(12));

/// The same time for a connection that a firewall has forgotten. It is longer than any suspect
/// timeout, because TCP repeats the bytes of a ping for minutes.
#[cfg(test)]
const FORGOTTEN_FOR: Duration = Duration::from_secs(120);

/// The interval at which a close is repeated while a partition blocks it.
const RETRY: Duration = Duration::from_millis(500);

/// The end of a link that has opened it.
const CALLER: usize = 0;
/// The other end.
const CALLED: usize = 1;

/// One end of a link. It also stands for the direction in which that end sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Side {
    pub link: usize,
    /// [`CALLER`] or [`CALLED`].
    pub end: usize,
}

impl Side {
    fn caller(link: usize) -> Self {
        Self { link, end: CALLER }
    }

    fn called(link: usize) -> Self {
        Self { link, end: CALLED }
    }

    /// The other end of the same link.
    pub fn opposite(self) -> Self {
        Self { link: self.link, end: 1 - self.end }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Packet {
    /// It opens a connection, or acknowledges bytes.
    Empty,
    Bytes,
}

/// The state of one end of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The hello has not reached the called end yet.
    AwaitsHello,
    /// The caller waits for the answer.
    Calling,
    /// The called side has not answered yet.
    Called,
    Open,
    Gone,
    /// Its computer was replaced, and has sent no reset. The next packet that arrives causes one.
    Vanished,
}

/// The process at one end of a link.
#[derive(Clone, Copy, Debug)]
struct End {
    /// Until the hello arrives, the called end has the caller's node here.
    node: NodeId,
    conn: Conn,
    phase: Phase,
}

/// The traffic towards one end of a link.
#[derive(Default)]
struct Inbound {
    /// When the last message in order arrives. The next one does not arrive before it.
    last_in_order: Time,
    /// When the last message of all arrives. A close arrives after it.
    last_of_all: Time,
    /// The messages that wait for TCP's next attempt or for the answer to the hello, oldest first.
    held: Vec<Envelope>,
    /// How often in a row the bytes were lost.
    losses: u32,
    /// The numbers of replicas in this direction, if sizes matter.
    numbers: Option<Box<ReplicaNumbers>>,
}

/// The tables with which two hosts replace the names of replicas by numbers.
#[derive(Default)]
struct ReplicaNumbers {
    at_sender: Numbering,
    at_receiver: Naming,
}

/// A connection between two nodes. A process uses each connection number once, and all its
/// connections end with it.
pub struct Link {
    /// By [`CALLER`] and [`CALLED`], like `inbound`.
    ends: [End; 2],
    inbound: [Inbound; 2],
    /// The address that the caller has dialled, and the one to which that has led.
    dialled: Addr,
    to: Addr,
    /// The answer of DNS at the dial. It differs from `to` if a hint has led to the seed.
    looked_up: Option<Addr>,
    /// The time for which the caller still waits after its timeout, once the called kernel has
    /// accepted the connection.
    patience: Duration,
    /// When the called kernel last acknowledged a packet of the dial.
    acknowledged: Time,
    /// When the answer was sent, if it has been lost.
    answer_lost: Option<Time>,
    /// True if the link has duplicated or reordered a message, as no TCP connection does.
    disorderly: bool,
    /// True if a firewall has forgotten the connection, and drops all its packets.
    is_forgotten: bool,
}

/// The messages.
impl World {
    /// Sends a machine's message over one of its connections. The conditions of the network may
    /// lose or duplicate it.
    pub(super) fn send(&mut self, id: NodeId, conn: Conn, message: Envelope) {
        // Messages on a connection that this side has closed are dropped, as in any host.
        let Some(&from) = self.nodes[id].conns.get(&conn) else { return };
        if self.end_at(from).phase != Phase::Open {
            return;
        }

        // A link of an earlier protocol version may have no form for the message.
        let Some(message) = self.message_on_wire(from, message) else { return };
        let short = self.shortened_form(from, &message);
        if let Some(watch) = &mut self.watch {
            watch.weigh(short.as_ref().unwrap_or(&message));
        }

        let is_lost = self.may_disturb(&message) && (self.is_cut(from.link) || self.is_lost());
        if let Some(checks) = &mut self.checks {
            let is_disorderly = self.links[from.link].disorderly;
            checks.sent(&self.nodes[id], from, &message, is_lost, is_disorderly);
        }
        if is_lost {
            self.tally.one("lost frames");
            return;
        }

        if !self.conditions.is_orderly && self.chance(self.conditions.twice) {
            self.tally.one("doubled frames");
            self.links[from.link].disorderly = true;
            self.post(from, message.clone(), short.as_ref());
        }
        self.post(from, message, short.as_ref());
    }

    /// Whether a message may be lost or overtaken.
    fn may_disturb(&self, message: &Envelope) -> bool {
        // The last frame of a seed's records vouches for the earlier ones, which relies on TCP.
        let is_earlier_frame = matches!(
            message,
            Envelope::Base(Message::Council(Council::Records { done: None, .. }))
        );
        let needs_order = is_earlier_frame && Bound::RecordsOfFrame.was_reached();
        !self.conditions.is_orderly && !needs_order
    }

    /// The form in which a host sends a message of the store, with numbers for the names of
    /// replicas. Returns `None` if the message or the link has no such form, or if sizes do not
    /// matter in this run.
    fn shortened_form(&mut self, from: Side, message: &Envelope) -> Option<Envelope> {
        let counts_bytes = self.watch.as_ref().is_some_and(|watch| watch.sent.is_some());
        let sizes_matter = counts_bytes || self.bandwidth.is_some();
        if !sizes_matter || !Numbering::applies_to(message) {
            return None;
        }

        // Only the size of the short form is used. So this checks that the receiver would get the
        // same message.
        let numbers = self.inbound(from.opposite()).numbers.get_or_insert_default();
        let short = numbers.at_sender.shorten(message)?;
        assert!(
            numbers.at_receiver.restore(short.clone()).is_ok_and(|restored| restored == *message)
        );
        Some(short)
    }

    /// Lets a message leave its sender: at once, or through the send queue if links are limited.
    /// Its short form then gives its size.
    fn post(&mut self, from: Side, message: Envelope, short: Option<&Envelope>) {
        if self.bandwidth.is_some() {
            let size = frame_size(short.unwrap_or(&message));
            self.enqueue(from, message, size);
        } else {
            self.propagate(from.opposite(), message);
        }
    }

    /// Carries a message that has left its sender to an end of a link.
    pub(super) fn propagate(&mut self, to: Side, message: Envelope) {
        let is_overtaken = self.may_disturb(&message) && self.chance(self.conditions.overtaken);
        let mut at = self.draw_arrival_in_order(to);

        // Later messages do not wait for one that is held back, and so they can overtake it.
        if is_overtaken {
            self.tally.one("overtaken frames");
            self.links[to.link].disorderly = true;
            at = at + self.draw(Delay::between(Duration::ZERO, HELD_BACK));
        } else {
            self.inbound(to).last_in_order = at;
        }

        let inbound = self.inbound(to);
        inbound.last_of_all = at.max(inbound.last_of_all);
        self.schedule(at, Action::Frame { to, message });
    }

    /// Carries a part of a message to an end of a link, in order with the whole messages.
    pub(super) fn propagate_part(&mut self, to: Side, bytes: usize) {
        let at = self.draw_arrival_in_order(to);
        self.inbound(to).last_in_order = at;
        self.schedule(at, Action::Part { to, bytes });
    }

    /// Draws when bytes that leave now reach an end, if they overtake no earlier ones.
    fn draw_arrival_in_order(&mut self, to: Side) -> Time {
        let receiver = self.end_at(to).node;
        let queue = self.bandwidth.as_ref().map(|bandwidth| bandwidth.queue_before(receiver));
        let at = self.now + self.draw_link_latency(to.link) + queue.unwrap_or_default();
        at.max(self.inbound(to).last_in_order)
    }

    /// Reports to a machine that `bytes` of an incomplete message have arrived, unless something
    /// stops them.
    pub(super) fn part_arrives(&mut self, to: Side, bytes: usize) {
        let End { node, conn, phase } = self.end_at(to);
        let is_reading = phase == Phase::Open && self.nodes[node].is_up();
        let is_stopped =
            self.is_blocked(to) || self.has_held_messages(to) || self.has_black_hole(to);
        if is_reading && !is_stopped {
            self.give(node, Input::Arriving { conn, bytes });
        }
    }

    /// Whether the large packets for this end are lost. That applies only to those that a peer
    /// sends.
    fn has_black_hole(&self, to: Side) -> bool {
        let (sender, receiver) = self.nodes_of(to.opposite());
        let hole = self.conditions.black_hole;
        let enters_hole = has_node(hole, receiver) && !has_node(hole, sender);
        let is_lost = enters_hole || has_node(self.conditions.outgoing_hole, sender);
        is_lost && self.nodes[sender].is_peer()
    }

    /// Whether a black hole stops this message.
    fn is_too_large(&self, to: Side, message: &Envelope) -> bool {
        let mut frame = Vec::new();
        self.has_black_hole(to)
            && codec::encode_envelope(message, codec::HIGHEST, &mut frame).is_ok()
            && frame.len() > SMALL_PACKET
    }

    /// True if a partition stops the bytes in one direction of an orderly link.
    pub(super) fn is_stalled(&self, from: Side) -> bool {
        self.conditions.is_orderly && self.is_blocked(from.opposite())
    }

    pub(super) fn is_receiver_gone(&self, from: Side) -> bool {
        matches!(self.end_at(from.opposite()).phase, Phase::Gone | Phase::Vanished)
    }

    /// Reports to a sender that its queue has passed the high-water or the low-water mark.
    pub(super) fn report_congestion(&mut self, from: Side, is_congested: bool) {
        let End { node, conn, phase } = self.end_at(from);
        if phase != Phase::Open {
            return;
        }

        if is_congested {
            self.tally.one("congestions");
            self.give(node, Input::Congested { conn });
        } else {
            self.give(node, Input::Relieved { conn });
        }
    }

    /// Handles a message at the end of its way. On an orderly connection its first packet may turn
    /// out to be lost.
    pub(super) fn arrive(&mut self, to: Side, message: Envelope) {
        let is_behind_answer =
            self.conditions.is_orderly && self.end_at(to).phase == Phase::Calling;
        if is_behind_answer || self.has_held_messages(to) {
            return self.inbound(to).held.push(message);
        }

        if self.conditions.is_orderly && self.drops_bytes_for(to) {
            self.inbound(to).held.push(message);
            return self.repeat(to, Action::Resend { to });
        }

        self.deliver(to, message);
    }

    /// Hands a message whose first packet has arrived to its machine, unless a black hole stops the
    /// rest.
    fn deliver(&mut self, to: Side, message: Envelope) {
        // TCP delivers nothing after a message that is stuck.
        if self.has_held_messages(to) {
            return self.inbound(to).held.push(message);
        }
        if self.conditions.is_orderly && self.is_too_large(to, &message) {
            self.inbound(to).held.push(message);
            return self.schedule(self.now + RESENT, Action::Resend { to });
        }

        let End { node, conn, phase } = self.end_at(to);
        if phase == Phase::Open {
            return self.give(node, Input::Received { conn, message });
        }

        // No process reads this end, so the message is lost. A computer that was replaced answers
        // with a reset.
        if phase == Phase::Vanished {
            self.hang_up(to);
        }
        if let Some(checks) = &mut self.checks {
            checks.lost(to.opposite(), &message);
        }
    }

    /// Delivers the messages that have waited for an end, now that packets reach it.
    fn deliver_held(&mut self, to: Side) {
        self.inbound(to).losses = 0;
        for message in std::mem::take(&mut self.inbound(to).held) {
            self.deliver(to, message);
        }
    }

    /// Makes TCP's next attempt with the messages that wait for an end.
    pub(super) fn resend(&mut self, to: Side) {
        if self.end_at(to).phase == Phase::Gone {
            self.inbound(to).held.clear();
        } else if self.drops_bytes_for(to) {
            self.repeat(to, Action::Resend { to });
        } else {
            self.deliver_held(to);
        }
    }

    /// Schedules TCP's next attempt with the bytes for an end.
    fn repeat(&mut self, to: Side, attempt: Action) {
        let losses = &mut self.inbound(to).losses;
        let pause = RESENT.saturating_mul(2_u32.saturating_pow(*losses)).min(MAX_RESENT);
        *losses += 1;
        self.schedule(self.now + pause, attempt);
    }
}

/// Closes, resets and partitions.
impl World {
    /// Ends one side of a link because its queue is full, and reports that to the machine.
    pub(super) fn abort(&mut self, side: Side) {
        let End { node, conn, phase } = self.end_at(side);
        if phase == Phase::Open {
            self.note(node, || format!("== closes connection {conn}: queue full"));
            self.nodes[node].conns.remove(&conn);
            self.hang_up(side);
            self.give(node, Input::Closed { conn });
        }
    }

    /// Ends one side of a link, because its process has closed it or ended.
    pub(super) fn hang_up(&mut self, side: Side) {
        self.set_phase(side, Phase::Gone);
        self.send_close(side);
    }

    /// Sends the close of one end to the other end, behind all that was sent before it.
    pub(super) fn send_close(&mut self, from: Side) {
        // If frames are still in the send queue, this is called again once they have left.
        if self.enqueue_close(from) {
            return;
        }

        let link = from.link;
        let to = from.opposite();
        let at = self.now + self.draw_link_latency(link);
        let has_sent_answer = self.links[link].inbound[CALLER].last_of_all != Time::default();
        match self.end_at(to).phase {
            Phase::Gone | Phase::Vanished | Phase::AwaitsHello => {}
            // The caller learns at once that no answer comes, unless that is lost too.
            Phase::Calling if !has_sent_answer => {
                if self.is_cut(link) {
                    self.lose_answer(link);
                } else {
                    self.schedule(at, Action::Unreachable { link });
                }
            }
            Phase::Calling | Phase::Called | Phase::Open => {
                let at = at.max(self.inbound(to).last_of_all);
                self.schedule(at, Action::Close { to });
            }
        }
    }

    /// Handles a close or a reset that reaches an end of a link. If it cannot pass yet, it is tried
    /// again later.
    pub(super) fn close_arrives(&mut self, to: Side) {
        let phase = self.end_at(to).phase;
        let is_behind_answer = phase == Phase::Calling && self.inbound(to).losses > 0;
        if !matches!(phase, Phase::Called | Phase::Open) && !is_behind_answer {
            return;
        }

        // A close passes no partition, and overtakes no bytes that TCP still has to repeat.
        let (sender, receiver) = self.nodes_of(to.opposite());
        let must_wait = self.is_cut(to.link) || is_behind_answer || self.has_held_messages(to);
        if must_wait || self.drops(sender, receiver, Packet::Empty) {
            self.schedule(self.now + RETRY, Action::Close { to });
            return;
        }

        self.report_close(to);
    }

    /// Ends one side of a link, and reports that to its machine.
    fn report_close(&mut self, side: Side) {
        let End { node, conn, .. } = self.end_at(side);
        self.set_phase(side, Phase::Gone);
        self.nodes[node].conns.remove(&conn);
        self.give(node, Input::Closed { conn });
    }

    /// Separates the nodes in `side` from the others until [`World::heal`].
    pub fn cut(&mut self, side: u64) {
        self.cut_between(side, !side);
    }

    /// Separates the nodes in `one` from those in `other` until [`World::heal`].
    pub fn cut_between(&mut self, one: u64, other: u64) {
        self.tally.one("cuts");
        self.conditions.cuts.push(Traffic::from_to(one, other));

        // The kernels give up the open connections across the partition, if it lasts long enough.
        for link in 0..self.links.len() {
            let is_open = self.links[link].ends.iter().any(|end| end.phase == Phase::Open);
            if is_open && self.is_cut(link) {
                let at = self.now + self.draw(GIVES_UP);
                self.schedule(at, Action::Break { link });
            }
        }
    }

    /// Lets a firewall forget all open connections. New ones work.
    #[cfg(test)]
    pub fn forget_connections(&mut self) {
        self.tally.one("forgotten connections");
        for link in 0..self.links.len() {
            if self.links[link].ends.iter().all(|end| end.phase == Phase::Open) {
                self.links[link].is_forgotten = true;
                self.schedule(self.now + FORGOTTEN_FOR, Action::Break { link });
            }
        }
    }

    /// Ends the oldest partition.
    pub fn heal(&mut self) {
        if !self.conditions.cuts.is_empty() {
            self.conditions.cuts.remove(0);
        }
    }

    pub(super) fn break_if_cut(&mut self, link: usize) {
        if self.is_cut(link) {
            self.break_link(link);
        }
    }

    /// Resets a link. Both ends are informed.
    pub fn break_link(&mut self, link: usize) {
        // A caller that still waits for its answer has its own deadline.
        if self.links[link].ends[CALLER].phase == Phase::Calling {
            return;
        }

        for side in [Side::caller(link), Side::called(link)] {
            if self.end_at(side).phase == Phase::Open {
                self.report_close(side);
            }
        }
    }

    /// Resets all links of a node, as a change of its IP does.
    pub fn break_links_of(&mut self, id: NodeId) {
        for link in self.links_of(id) {
            self.break_link(link);
        }
    }

    /// Ends a node together with its kernel, so that its connections get no reset. The other ends
    /// learn of it by their keep-alive probes.
    #[cfg(test)]
    pub fn vanish(&mut self, id: NodeId) {
        for side in std::mem::take(&mut self.nodes[id].conns).into_values() {
            self.set_phase(side, Phase::Vanished);
            self.schedule(self.now + KEEP_ALIVE, Action::Close { to: side.opposite() });
        }
        self.crash(id);
    }
}

/// The state of the links.
impl World {
    fn end_at(&self, side: Side) -> End {
        self.links[side.link].ends[side.end]
    }

    fn set_phase(&mut self, side: Side, phase: Phase) {
        self.links[side.link].ends[side.end].phase = phase;
    }

    fn inbound(&mut self, to: Side) -> &mut Inbound {
        &mut self.links[to.link].inbound[to.end]
    }

    fn has_held_messages(&self, to: Side) -> bool {
        !self.links[to.link].inbound[to.end].held.is_empty()
    }

    /// The sender and the receiver of one direction of a link.
    pub(super) fn nodes_of(&self, from: Side) -> (NodeId, NodeId) {
        (self.end_at(from).node, self.end_at(from.opposite()).node)
    }

    /// The links of a node's open and half-open connections.
    pub fn links_of(&self, id: NodeId) -> Vec<usize> {
        self.nodes[id].conns.values().map(|side| side.link).collect()
    }

    /// A node's open connections.
    pub fn open_conns(&self, id: NodeId) -> Vec<Conn> {
        let conns = self.nodes[id].conns.iter();
        conns
            .filter(|(_, side)| self.end_at(**side).phase == Phase::Open)
            .map(|(conn, _)| *conn)
            .collect()
    }

    /// Whether bytes between two nodes wait for TCP's next attempt.
    pub fn has_lost_bytes(&self, id: NodeId, other: NodeId) -> bool {
        let sides = self.nodes[id].conns.values();
        let mut to_other = sides.filter(|side| self.end_at(side.opposite()).node == other);
        to_other
            .any(|side| self.has_held_messages(*side) || self.has_held_messages(side.opposite()))
    }

    /// True if a partition or a firewall separates the two ends of a link, in either direction.
    fn is_cut(&self, link: usize) -> bool {
        let [caller, called] = &self.links[link].ends;
        self.conditions.is_cut(caller.node, called.node) || self.links[link].is_forgotten
    }

    /// True if a partition or a firewall lets no message reach this end of a link.
    fn is_blocked(&self, to: Side) -> bool {
        let (sender, receiver) = self.nodes_of(to.opposite());
        self.conditions.is_blocked(sender, receiver) || self.links[to.link].is_forgotten
    }
}

/// The random losses and delays.
impl World {
    /// Draws whether one packet is lost, in a partition or by chance.
    fn drops(&mut self, from: NodeId, to: NodeId, packet: Packet) -> bool {
        self.conditions.is_blocked(from, to) || self.loses(from, to, packet)
    }

    /// Draws whether one packet is lost by chance. Of the losses that apply to it, the greatest one
    /// counts.
    fn loses(&mut self, from: NodeId, to: NodeId, packet: Packet) -> bool {
        let mut probability = 0.0_f64;
        for loss in &self.conditions.packet_losses {
            let is_spared = loss.spares_empty && packet == Packet::Empty;
            if loss.traffic.includes(from, to) && !is_spared {
                probability = probability.max(loss.probability);
            }
        }
        self.chance(probability)
    }

    /// Draws whether the next bytes for this end of a link are lost.
    fn drops_bytes_for(&mut self, to: Side) -> bool {
        let (sender, receiver) = self.nodes_of(to.opposite());
        // TCP sends little more while its acknowledgements are lost.
        self.links[to.link].is_forgotten
            || self.drops(sender, receiver, Packet::Bytes)
            || self.loses(receiver, sender, Packet::Empty)
    }

    /// Draws whether an empty packet and its answer arrive.
    fn has_round_trip(&mut self, from: NodeId, to: NodeId) -> bool {
        !self.drops(from, to, Packet::Empty) && !self.drops(to, from, Packet::Empty)
    }

    /// Draws the latency of a message from one node to another.
    fn draw_latency(&mut self, from: NodeId, to: NodeId) -> Duration {
        let mut latency =
            if self.conditions.far_apart { one_way(from, to) } else { Duration::ZERO };

        if let Some(regions) = &self.conditions.regions {
            let apart = regions.one_way(from, to);
            latency += apart;

            // A packet between two regions may be lost. TCP's repetition then costs its timer and a
            // round trip.
            if !apart.is_zero() && self.chance(regions.loss) {
                latency += RESENT + 2 * apart;
            }
        }

        latency + self.draw(self.conditions.latency)
    }

    /// Draws the latency of a link. Both directions have the distance from the caller to the called
    /// node.
    fn draw_link_latency(&mut self, link: usize) -> Duration {
        let [caller, called] = self.links[link].ends;
        self.draw_latency(caller.node, called.node)
    }

    fn is_handshake_lost(&mut self) -> bool {
        self.conditions.loses_handshakes && self.is_lost()
    }

    fn is_lost(&mut self) -> bool {
        self.chance(self.conditions.loss)
    }

    /// Draws a random number only if the outcome is open.
    fn chance(&mut self, probability: f64) -> bool {
        probability > 0.0 && self.rng.random_bool(probability)
    }
}
