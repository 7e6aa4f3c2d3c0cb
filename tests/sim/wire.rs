//! The simulated network: connections, messages, and the faults of both.
//!
//! A link delivers in order like a TCP connection, unless the conditions say otherwise. It can also
//! lose, duplicate, delay and reorder single messages. TCP would not, but a process that reads too
//! slowly loses messages as well.

use std::time::Duration;

use rand::RngExt;
use rumormill::net::codec::{self, Naming, Numbering};
use rumormill::proto::base::address::Addr;
use rumormill::proto::base::bound::Bound;
use rumormill::proto::base::time::Time;
use rumormill::proto::machine::commands::AboutSeeds;
use rumormill::proto::machine::interface::{Input, OpenFailure};
use rumormill::proto::machine::{Conn, OpenError};
use rumormill::proto::message::Council;
use rumormill::proto::message::Message;
use rumormill::proto::message::{Answer, Envelope, Greeting, Purpose, Refusal, Refused, Response};

use super::bandwidth::frame_size;
use super::check::Side;
use super::conditions::{Delay, HELD_BACK, PacketLoss, SMALL_PACKET, Traffic, has_node};
use super::distance::one_way;
use super::dns::Resolved;
use super::node::{Kind, NodeId, State};
use super::world::{Action, World};

/// Interval at which a host checks a patient dial.
const DIAL_CHECK: Duration = Duration::from_secs(1);
/// Time without an acknowledgement after which the caller's host ends such a dial.
const UNACKNOWLEDGED: Duration = Duration::from_secs(3);
/// The same time for the answer, at the called host.
const ANSWER_UNACKNOWLEDGED: Duration = Duration::from_secs(5);

/// Time after which TCP first repeats lost bytes, if connections are orderly. It doubles with each
/// further loss.
const RESENT: Duration = Duration::from_millis(200);
/// Longest pause between two such repetitions, as in Linux.
const MAX_RESENT: Duration = Duration::from_secs(120);
/// Silence after which TCP's keep-alive probes an open connection.
#[cfg(test)]
const KEEP_ALIVE: Duration = Duration::from_secs(10);

/// The time after which the kernel may give up a connection without answers, and after which it has
/// done so.
const GIVES_UP: Delay = Delay::between(Duration::from_secs(4), Duration::from_secs(12));

/// The interval at which a close is repeated while a partition blocks it.
const RETRY: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Packet {
    /// It opens a connection, or acknowledges bytes.
    Empty,
    Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The hello has been sent.
    Nobody,
    /// The caller waits for the answer.
    Calling,
    /// The called side has not answered yet.
    Called,
    Open,
    Gone,
    /// Its machine was replaced, and has sent no reset. The next packet that arrives causes one.
    Vanished,
}

/// One side of a link.
#[derive(Clone, Copy, Debug)]
struct End {
    node: NodeId,
    conn: Conn,
    phase: Phase,
}

/// A connection between two nodes. End 0 has opened it. A process uses each connection number once,
/// and all its connections end with it.
pub struct Link {
    ends: [End; 2],
    /// The address that the caller has dialled, and the one to which that has led.
    dialled: Addr,
    to: Addr,
    /// The answer of DNS at the dial. It differs from `to` if a hint has led to the seed.
    looked_up: Option<Addr>,
    /// The time for which the caller still waits after its timeout, once the called machine has
    /// accepted the connection.
    patience: Duration,
    /// When the called machine last acknowledged a packet of the dial.
    acknowledged: Time,
    /// When the answer was sent, if it has been lost.
    answer_lost: Option<Time>,
    /// When the last message in order arrives at each end. The next one does not arrive before it.
    floor: [Time; 2],
    /// When the last message of all arrives at each end. A close arrives after it.
    last: [Time; 2],
    /// True if the link has duplicated or reordered a message, as no TCP connection does.
    disorderly: bool,
    /// The messages for each end that wait for the end of a partition, oldest first.
    held: [Vec<Envelope>; 2],
    /// For each end, how often in a row the bytes for it were lost.
    losses: [u32; 2],
    /// The numbers of replicas in the direction from each end, if sizes matter.
    numbers: [Option<Box<(Numbering, Naming)>>; 2],
}

impl World {
    pub(super) fn dial(
        &mut self,
        id: NodeId,
        conn: Conn,
        to: Addr,
        mut hello: Greeting,
        (within, patience): (Duration, Duration),
    ) {
        hello.base.identity = self.identity(id);
        let hello = self.hello_on_wire(id, hello);
        let (dialled, resolved) = (to, self.resolve(id, to));
        let Resolved { addr: to, delay } =
            resolved.unwrap_or(Resolved { addr: to, delay: Duration::ZERO });
        let node = &mut self.nodes[id];
        assert!(
            conn.is_multiple_of(2) && conn > node.opened,
            "{} opens connection {conn}, which is not an even number that it never used",
            node.addr
        );
        node.opened = conn;
        let link = self.links.len();
        node.conns.insert(conn, (link, 0));
        let caller = End { node: id, conn, phase: Phase::Calling };
        let callee = End { node: id, conn: 0, phase: Phase::Nobody };
        let never = Time::default();
        let (floor, last) = ([never; 2], [never; 2]);
        let (ends, held) = ([caller, callee], Default::default());
        self.links.push(Link {
            ends,
            dialled,
            to,
            looked_up: self.look_up(id, dialled),
            patience: Duration::ZERO,
            acknowledged: self.now,
            answer_lost: None,
            floor,
            last,
            disorderly: false,
            held,
            losses: [0; 2],
            numbers: [None, None],
        });
        // A probe for a near member has a shorter limit, which far members have to miss.
        let is_for_near = matches!(&self.nodes[id].kind, Kind::Peer(config) if within < config.detection.probe_timeout);
        self.schedule(self.now + within, Action::GiveUp { link, is_for_near });
        if let Some(watch) = &mut self.watch {
            watch.count_dial(hello.base.role, hello.purpose, is_for_near);
        }
        if resolved.is_none() {
            return self.schedule(self.now + Duration::from_millis(1), Action::Unresolved { link });
        }
        let target = self.places.get(&to).copied();
        if target.is_some_and(|target| !self.has_round_trip(id, target))
            || self.dns.silent.contains(&to)
            || has_node(self.conditions.undialling, id)
            || self.is_handshake_lost()
        {
            self.tally.one("lost frames");
            return;
        }
        // TCP takes a round trip before the hello, and so do the keys of a link.
        let before = if self.keyed && hello.purpose != Purpose::Probe { 4 } else { 2 };
        let trips = if self.conditions.regions.is_some() { before + 1 } else { 1 };
        let at = (0..trips).fold(self.now, |at, _| at + self.travels(id, target.unwrap_or(id)));
        let accepts = |node: NodeId| {
            self.nodes[node].state != State::Down
                && self.conditions.error_of_callers(node).is_none()
        };
        if target.is_some_and(accepts) {
            self.links[link].patience = patience;
        }
        let mut next = Action::Knock { link, hello };
        if let (Some(_), Some(target)) = (&self.processors, target) {
            for node in [id, target] {
                next = Action::HandshakeStep { node, next: Box::new(next) };
            }
        }
        self.schedule(at + delay, next);
    }

    /// Handles an arriving hello, as the host does before it calls the machine.
    pub(super) fn knock(&mut self, link: usize, hello: Greeting) {
        if self.links[link].ends[0].phase != Phase::Calling {
            return;
        }
        let caller = self.links[link].ends[0].node;
        let called = self.places.get(&self.links[link].to).copied();
        if self.conditions.is_orderly
            && called.is_some_and(|called| self.drops(caller, called, Packet::Bytes))
        {
            return self.repeat(link, 1, Action::Knock { link, hello });
        }
        self.links[link].losses[1] = 0;
        let error = called.and_then(|called| self.conditions.error_of_callers(called));
        if error == Some(&OpenError::TimedOut) {
            return;
        }
        let accepts = |target: &NodeId| self.nodes[*target].state != State::Down && error.is_none();
        let Some(target) = called.filter(accepts) else {
            let at = self.now + self.travels(called.unwrap_or(caller), caller);
            self.schedule(at, Action::Unreachable { link });
            return;
        };
        let network = self.nodes[target].config();
        let refused =
            network.and_then(|network| (network.name != hello.network).then_some(Refused::Network));
        let node = &mut self.nodes[target];
        let conn = node.incoming;
        node.incoming += 2;
        node.conns.insert(conn, (link, 1));
        self.links[link].ends[1] = End { node: target, conn, phase: Phase::Called };
        match refused {
            Some(reason) => {
                let refusal = Refusal { reason, others: Vec::new() };
                self.answer(target, conn, Answer::Refused(refusal).into());
            }
            None => {
                let version = self.version_of((link, 0));
                self.give(target, Input::Incoming { conn, hello, version });
            }
        }
    }

    pub(super) fn answer(&mut self, id: NodeId, conn: Conn, mut answer: Response) {
        if let Response::Base(Answer::Welcome(welcome)) = &mut answer {
            welcome.identity = self.identity(id);
        }
        let Some(&(link, end)) = self.nodes[id].conns.get(&conn) else { return };
        if end != 1 || self.links[link].ends[1].phase != Phase::Called {
            return;
        }
        let answer = self.answer_on_wire((link, 1), answer);
        match answer {
            Response::Base(Answer::Welcome(_)) => self.links[link].ends[1].phase = Phase::Open,
            _ => {
                self.links[link].ends[1].phase = Phase::Gone;
                self.nodes[id].conns.remove(&conn);
            }
        }
        if !self.conditions.is_orderly && self.is_cut(link) || self.is_handshake_lost() {
            self.tally.one("lost frames");
            return self.lose_answer(link);
        }
        let at = self.now + self.crosses(link);
        let link_ends = &mut self.links[link];
        link_ends.floor[0] = at;
        link_ends.last[0] = at;
        self.schedule(at, Action::Answered { link, answer });
    }

    fn lose_answer(&mut self, link: usize) {
        self.links[link].answer_lost.get_or_insert(self.now);
    }

    /// Ends a patient dial as a host does, if the called machine no longer acknowledges it or has
    /// reset it, or if its name has moved.
    pub(super) fn check_dial(&mut self, link: usize) {
        let Link { ends: [caller, called], dialled, to, looked_up, losses, answer_lost, .. } =
            self.links[link];
        if caller.phase != Phase::Calling {
            return;
        }
        let is_hello_lost = called.phase == Phase::Nobody && losses[1] > 0;
        let is_answered = !is_hello_lost && self.has_round_trip(caller.node, called.node);
        if is_answered {
            self.links[link].acknowledged = self.now;
        }
        let is_gone = called.phase == Phase::Vanished
            || answer_lost.is_some_and(|at| at + ANSWER_UNACKNOWLEDGED <= self.now);
        let is_silent = self.links[link].acknowledged + UNACKNOWLEDGED <= self.now;
        let has_moved =
            self.look_up(caller.node, dialled).is_some_and(|at| at != to && Some(at) != looked_up);
        if is_answered && is_gone || is_silent || has_moved {
            self.give_up(link, false);
        } else {
            self.schedule(self.now + DIAL_CHECK, Action::CheckDial { link });
        }
    }

    pub(super) fn answered(&mut self, link: usize, answer: Response) {
        let End { node, conn, phase } = self.links[link].ends[0];
        if phase != Phase::Calling {
            return;
        }
        if self.conditions.is_orderly && self.drops_bytes_for(link, 0) {
            self.lose_answer(link);
            return self.repeat(link, 0, Action::Answered { link, answer });
        }
        match OpenFailure::check(answer) {
            Ok(welcome) => {
                self.links[link].ends[0].phase = Phase::Open;
                let (seed, at) = (welcome.from, self.links[link].to);
                let version = self.version_of((link, 0));
                self.give(node, Input::Opened { conn, welcome, version });
                if seed.is_of_name() && self.nodes[node].conns.contains_key(&conn) {
                    self.command(node, AboutSeeds::Reached { seed, at });
                }
                self.deliver_held(link, 0);
            }
            Err(failure) => self.dial_failed(link, failure),
        }
    }

    pub(super) fn ends_with(&mut self, link: usize, error: OpenError) {
        if self.links[link].ends[0].phase == Phase::Calling {
            self.dial_failed(link, error.into());
        }
    }

    pub(super) fn give_up(&mut self, link: usize, is_for_near: bool) {
        let patience = std::mem::take(&mut self.links[link].patience);
        if self.links[link].ends[0].phase == Phase::Calling {
            if !patience.is_zero() {
                self.schedule(self.now + patience, Action::GiveUp { link, is_for_near });
                return self.check_dial(link);
            }
            self.tally.one(if is_for_near {
                "members that are not near"
            } else {
                "dials timed out"
            });
            self.dial_failed(link, OpenError::TimedOut.into());
            self.tell_other_end(link, 0);
        }
    }

    fn dial_failed(&mut self, link: usize, error: OpenFailure) {
        let End { node, conn, .. } = self.links[link].ends[0];
        self.links[link].ends[0].phase = Phase::Gone;
        self.nodes[node].conns.remove(&conn);
        self.give(node, Input::OpenFailed { conn, error });
    }

    pub(super) fn send(&mut self, id: NodeId, conn: Conn, message: Envelope) {
        // Messages on a connection that this side has closed are dropped, as in any host.
        let Some(&(link, from)) = self.nodes[id].conns.get(&conn) else { return };
        if self.links[link].ends[from].phase != Phase::Open {
            return;
        }
        let Some(message) = self.message_on_wire((link, from), message) else { return };
        let short = self.numbered((link, from), &message);
        if let Some(watch) = &mut self.watch {
            watch.weigh(short.as_ref().unwrap_or(&message));
        }
        let lost = self.may_disturb(&message) && (self.is_cut(link) || self.is_lost());
        if let Some(checks) = &mut self.checks {
            let excused = self.links[link].disorderly;
            checks.sent(&self.nodes[id], (link, from), &message, lost, excused);
        }
        if lost {
            self.tally.one("lost frames");
            return;
        }
        let end = 1 - from;
        if !self.conditions.is_orderly && self.chance(self.conditions.twice) {
            self.tally.one("doubled frames");
            self.links[link].disorderly = true;
            self.post(link, end, message.clone(), short.as_ref());
        }
        self.post(link, end, message, short.as_ref());
    }

    /// Whether a message may be lost or overtaken. The last frame of a seed's records vouches for
    /// the earlier ones, which relies on TCP.
    fn may_disturb(&self, message: &Envelope) -> bool {
        let is_part = matches!(
            message,
            Envelope::Base(Message::Council(Council::Records { done: None, .. }))
        );
        !(self.conditions.is_orderly || is_part && Bound::RecordsOfFrame.was_reached())
    }

    /// The form in which a host sends a message of the store, if sizes matter in this run.
    fn numbered(&mut self, side: Side, message: &Envelope) -> Option<Envelope> {
        let is_weighed = self.watch.as_ref().is_some_and(|watch| watch.sent.is_some());
        if !(is_weighed || self.bandwidth.is_some())
            || !Numbering::applies_to(message)
            || self.has_old_end(side)
        {
            return None;
        }
        let (sender, receiver) = &mut **self.links[side.0].numbers[side.1].get_or_insert_default();
        let short = sender.shorten(message)?;
        assert!(receiver.restore(short.clone()).is_ok_and(|restored| restored == *message));
        Some(short)
    }

    fn post(&mut self, link: usize, end: usize, message: Envelope, short: Option<&Envelope>) {
        if self.bandwidth.is_some() {
            let size = frame_size(short.unwrap_or(&message));
            self.enqueue((link, 1 - end), message, size);
        } else {
            self.propagate(link, end, message);
        }
    }

    /// Carries a message that has left its sender to an end of a link.
    pub(super) fn propagate(&mut self, link: usize, end: usize, message: Envelope) {
        let held_back = self.may_disturb(&message) && self.chance(self.conditions.overtaken);
        let mut at = self.now + self.crosses(link);
        at = at.max(self.links[link].floor[end]);
        if held_back {
            self.tally.one("overtaken frames");
            self.links[link].disorderly = true;
            at = at + self.draw(Delay::between(Duration::ZERO, HELD_BACK));
        } else {
            self.links[link].floor[end] = at;
        }
        let last = &mut self.links[link].last[end];
        *last = at.max(*last);
        self.schedule(at, Action::Frame { link, end, message });
    }

    /// Carries a part of a message to an end of a link, in order with the whole messages.
    pub(super) fn propagate_part(&mut self, link: usize, end: usize, bytes: usize) {
        let at = (self.now + self.crosses(link)).max(self.links[link].floor[end]);
        self.links[link].floor[end] = at;
        self.schedule(at, Action::Part { link, end, bytes });
    }

    pub(super) fn part_arrives(&mut self, link: usize, end: usize, bytes: usize) {
        let End { node, conn, phase } = self.links[link].ends[end];
        let is_held = self.is_blocked(link, end) || !self.links[link].held[end].is_empty();
        if phase == Phase::Open
            && self.nodes[node].is_up()
            && !is_held
            && !self.has_black_hole(link, end)
        {
            self.give(node, Input::Arriving { conn, bytes });
        }
    }

    fn has_black_hole(&self, link: usize, end: usize) -> bool {
        let (from, to) = self.nodes_of((link, 1 - end));
        let is_behind = |node: NodeId| has_node(self.conditions.black_hole, node);
        let is_lost =
            is_behind(to) && !is_behind(from) || has_node(self.conditions.outgoing_hole, from);
        is_lost && self.nodes[from].is_peer()
    }

    fn is_too_large(&self, link: usize, end: usize, message: &Envelope) -> bool {
        let mut frame = Vec::new();
        self.has_black_hole(link, end)
            && codec::encode_envelope(message, codec::HIGHEST, &mut frame).is_ok()
            && frame.len() > SMALL_PACKET
    }

    /// The sender and the receiver of one direction of a link.
    pub(super) fn nodes_of(&self, (link, from): Side) -> (NodeId, NodeId) {
        let ends = &self.links[link].ends;
        (ends[from].node, ends[1 - from].node)
    }

    /// True if a partition stops the bytes in one direction of an orderly link.
    pub(super) fn is_stalled(&self, (link, from): Side) -> bool {
        self.conditions.is_orderly && self.is_blocked(link, 1 - from)
    }

    pub(super) fn is_receiver_gone(&self, (link, from): Side) -> bool {
        matches!(self.links[link].ends[1 - from].phase, Phase::Gone | Phase::Vanished)
    }

    /// Reports to a sender that its queue has passed the high-water or the low-water mark.
    pub(super) fn report_congestion(&mut self, (link, from): Side, is_congested: bool) {
        let End { node, conn, phase } = self.links[link].ends[from];
        if phase == Phase::Open && is_congested {
            self.tally.one("congestions");
            self.give(node, Input::Congested { conn });
        } else if phase == Phase::Open {
            self.give(node, Input::Relieved { conn });
        }
    }

    /// Ends one side of a link because its queue is full, and reports that to the machine.
    pub(super) fn abort(&mut self, (link, from): Side) {
        let End { node, conn, phase } = self.links[link].ends[from];
        if phase == Phase::Open {
            self.note(node, || format!("== closes connection {conn}: queue full"));
            self.nodes[node].conns.remove(&conn);
            self.hang_up(link, from);
            self.give(node, Input::Closed { conn });
        }
    }

    pub(super) fn arrive(&mut self, link: usize, end: usize, message: Envelope) {
        let Link { held, ends, .. } = &mut self.links[link];
        if !held[end].is_empty() || self.conditions.is_orderly && ends[end].phase == Phase::Calling
        {
            return held[end].push(message);
        }
        if self.conditions.is_orderly && self.drops_bytes_for(link, end) {
            self.links[link].held[end].push(message);
            return self.repeat(link, end, Action::Resend { link, end });
        }
        self.deliver(link, end, message);
    }

    /// Hands a message whose first packet has arrived to its machine, unless a black hole stops the
    /// rest.
    fn deliver(&mut self, link: usize, end: usize, message: Envelope) {
        if !self.links[link].held[end].is_empty() {
            return self.links[link].held[end].push(message);
        }
        if self.conditions.is_orderly && self.is_too_large(link, end, &message) {
            self.links[link].held[end].push(message);
            return self.schedule(self.now + RESENT, Action::Resend { link, end });
        }
        let End { node, conn, phase } = self.links[link].ends[end];
        if phase == Phase::Open {
            return self.give(node, Input::Received { conn, message });
        }
        if phase == Phase::Vanished {
            self.hang_up(link, end);
        }
        if let Some(checks) = &mut self.checks {
            checks.lost((link, 1 - end), &message);
        }
    }

    fn deliver_held(&mut self, link: usize, end: usize) {
        self.links[link].losses[end] = 0;
        for message in std::mem::take(&mut self.links[link].held[end]) {
            self.deliver(link, end, message);
        }
    }

    pub(super) fn resend(&mut self, link: usize, end: usize) {
        if self.links[link].ends[end].phase == Phase::Gone {
            self.links[link].held[end].clear();
        } else if self.drops_bytes_for(link, end) {
            self.repeat(link, end, Action::Resend { link, end });
        } else {
            self.deliver_held(link, end);
        }
    }

    /// Schedules TCP's next attempt with the bytes for an end.
    fn repeat(&mut self, link: usize, end: usize, attempt: Action) {
        let losses = &mut self.links[link].losses[end];
        let pause = RESENT.saturating_mul(2_u32.saturating_pow(*losses)).min(MAX_RESENT);
        *losses += 1;
        self.schedule(self.now + pause, attempt);
    }

    /// Draws whether one packet is lost.
    fn drops(&mut self, from: NodeId, to: NodeId, packet: Packet) -> bool {
        self.conditions.is_blocked(from, to) || self.loses(from, to, packet)
    }

    /// As [`drops`](Self::drops), without the partitions.
    fn loses(&mut self, from: NodeId, to: NodeId, packet: Packet) -> bool {
        let applies = |loss: &&PacketLoss| {
            loss.traffic.includes(from, to) && !(loss.spares_empty && packet == Packet::Empty)
        };
        let losses = self.conditions.packet_losses.iter().filter(applies);
        let probability = losses.map(|loss| loss.probability).fold(0.0, f64::max);
        self.chance(probability)
    }

    fn drops_bytes_for(&mut self, link: usize, end: usize) -> bool {
        let (from, to) = self.nodes_of((link, 1 - end));
        // TCP sends little more while its acknowledgements are lost.
        self.drops(from, to, Packet::Bytes) || self.loses(to, from, Packet::Empty)
    }

    /// Draws whether an empty packet and its answer arrive.
    fn has_round_trip(&mut self, from: NodeId, to: NodeId) -> bool {
        !self.drops(from, to, Packet::Empty) && !self.drops(to, from, Packet::Empty)
    }

    /// True if no message reaches this end of a link.
    fn is_blocked(&self, link: usize, end: usize) -> bool {
        let ends = &self.links[link].ends;
        self.conditions.is_blocked(ends[1 - end].node, ends[end].node)
    }

    /// Ends one side of a link, because its process has closed it or ended.
    pub(super) fn hang_up(&mut self, link: usize, end: usize) {
        self.links[link].ends[end].phase = Phase::Gone;
        self.tell_other_end(link, end);
    }

    pub(super) fn tell_other_end(&mut self, link: usize, end: usize) {
        if self.enqueue_close((link, end)) {
            return;
        }
        let other = 1 - end;
        let at = self.now + self.crosses(link);
        match self.links[link].ends[other].phase {
            Phase::Gone | Phase::Vanished | Phase::Nobody => {}
            // The caller learns at once that no answer comes, unless that is lost too.
            Phase::Calling if self.links[link].last[0] == Time::default() => {
                if self.is_cut(link) {
                    self.lose_answer(link);
                } else {
                    self.schedule(at, Action::Unreachable { link });
                }
            }
            Phase::Calling | Phase::Called | Phase::Open => {
                let at = at.max(self.links[link].last[other]);
                self.schedule(at, Action::Close { link, end: other });
            }
        }
    }

    pub(super) fn close_arrives(&mut self, link: usize, end: usize) {
        let End { node, conn, phase } = self.links[link].ends[end];
        let is_behind_answer = phase == Phase::Calling && self.links[link].losses[end] > 0;
        if !matches!(phase, Phase::Called | Phase::Open) && !is_behind_answer {
            return;
        }
        let (from, to) = self.nodes_of((link, 1 - end));
        if self.is_cut(link)
            || is_behind_answer
            || !self.links[link].held[end].is_empty()
            || self.drops(from, to, Packet::Empty)
        {
            self.schedule(self.now + RETRY, Action::Close { link, end });
            return;
        }
        self.links[link].ends[end].phase = Phase::Gone;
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
        for link in 0..self.links.len() {
            let open = self.links[link].ends.iter().any(|end| end.phase == Phase::Open);
            if open && self.is_cut(link) {
                let at = self.now + self.draw(GIVES_UP);
                self.schedule(at, Action::Break { link });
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
        if self.links[link].ends[0].phase == Phase::Calling {
            return; // that end has its own deadline
        }
        for end in 0..2 {
            let End { node, conn, phase } = self.links[link].ends[end];
            if phase == Phase::Open {
                self.links[link].ends[end].phase = Phase::Gone;
                self.nodes[node].conns.remove(&conn);
                self.give(node, Input::Closed { conn });
            }
        }
    }

    /// Resets all links of a node, as a change of its IP does.
    pub fn break_links_of(&mut self, id: NodeId) {
        let links: Vec<usize> = self.nodes[id].conns.values().map(|(link, _)| *link).collect();
        links.into_iter().for_each(|link| self.break_link(link));
    }

    /// Ends a node together with its kernel, so that its connections get no reset.
    #[cfg(test)]
    pub fn vanish(&mut self, id: NodeId) {
        for (link, end) in std::mem::take(&mut self.nodes[id].conns).into_values() {
            self.links[link].ends[end].phase = Phase::Vanished;
            self.schedule(self.now + KEEP_ALIVE, Action::Close { link, end: 1 - end });
        }
        self.crash(id);
    }

    /// Whether bytes between two nodes wait for TCP's next attempt.
    pub fn has_lost_bytes(&self, id: NodeId, other: NodeId) -> bool {
        self.nodes[id].conns.values().any(|(link, end)| {
            let Link { ends, held, .. } = &self.links[*link];
            ends[1 - end].node == other && held.iter().any(|held| !held.is_empty())
        })
    }

    /// A node's open connections.
    pub fn open_conns(&self, id: NodeId) -> Vec<Conn> {
        let is_open =
            |(link, end): &(usize, usize)| self.links[*link].ends[*end].phase == Phase::Open;
        let conns = self.nodes[id].conns.iter();
        conns.filter(|(_, place)| is_open(place)).map(|(conn, _)| *conn).collect()
    }

    /// The latency of a message from one node to another.
    fn travels(&mut self, from: NodeId, to: NodeId) -> Duration {
        let distance = if self.conditions.far_apart { one_way(from, to) } else { Duration::ZERO };
        let regions = self.conditions.regions.as_ref();
        let (apart, loss) = regions.map(|it| (it.one_way(from, to), it.loss)).unwrap_or_default();
        let is_resent = !apart.is_zero() && self.chance(loss);
        let resent = if is_resent { RESENT + 2 * apart } else { Duration::ZERO };
        distance + apart + resent + self.draw(self.conditions.latency)
    }

    fn crosses(&mut self, link: usize) -> Duration {
        let [a, b] = self.links[link].ends;
        self.travels(a.node, b.node)
    }

    /// True if a partition separates the two ends of a link.
    fn is_cut(&self, link: usize) -> bool {
        let [a, b] = &self.links[link].ends;
        self.conditions.is_cut(a.node, b.node)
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
