//! Connections between nodes over Maelstrom's messages.
//!
//! A body of type `frames` carries all frames queued for one node. Each frame names a connection by
//! the number that its opener chose. A frame opens the connection, answers the open request,
//! carries a message, or closes the connection. The bytes are those of `net::codec`, in hex.
//!
//! A node that gets a frame for an unknown connection answers that it is closed. Otherwise the
//! other side would use it for ever.
//!
//! All nodes run the same program, so they use its highest protocol version.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use super::body::Frames;
use super::delivery::{Deliveries, Parcel};
use super::sightings::{LostGossip, Sightings};
use crate::net::codec::{self, HIGHEST, VersionRange};
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::machine::interface::{Effect, Input, OpenFailure};
use crate::proto::machine::{Conn, OpenError};
use crate::proto::message::signal::Signal;
use crate::proto::message::{AntiEntropy, Broadcast, Envelope, Message};

/// Maximum number of connections. A network of some hundred nodes needs thousands.
const MAX_CONNECTIONS: usize = 16_384;
/// Maximum number of messages that wait for the answer which opens their connection. A comparison
/// repairs further ones.
const MAX_EARLY: usize = 1_024;

/// Delay of a message that is not urgent, so that it can be sent together with others to the same
/// node.
const BATCH_DELAY: Duration = Duration::from_millis(350);
/// Batching delay for an anti-entropy digest. It must be short enough for the reply to arrive
/// before the digest is resent.
const DIGEST_DELAY: Duration = Duration::from_millis(400);

/// Identifies a connection in frames. The machine has its own number for it, a [`Conn`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ConnName {
    /// The other node.
    node: String,
    /// The number that the opener has chosen.
    number: Conn,
    is_opened_here: bool,
}

/// The connections of a node.
#[derive(Debug)]
pub(super) struct NodeLinks {
    me: Addr,
    /// Maelstrom's name of each node, by its synthetic address.
    names: BTreeMap<Addr, String>,
    /// The reverse of `names`.
    addresses: BTreeMap<String, Addr>,
    conn_names: BTreeMap<Conn, ConnName>,
    /// The reverse of `conn_names`.
    conns: BTreeMap<ConnName, Conn>,
    /// Connections that are being opened, with their deadlines.
    opening: BTreeMap<Conn, Time>,
    /// Messages that have overtaken the answer which opens their connection, because its body was
    /// lost. The machine would ignore them, and their sender counts them as received.
    early: BTreeMap<Conn, Vec<Envelope>>,
    /// The number of the last incoming connection.
    last_incoming: Conn,
    /// The frames that wait to be sent, by receiving node.
    queues: BTreeMap<String, FrameQueue>,
    /// How long gossip to an older node, which may be the hub, is held for batching.
    hub_delay: Duration,
    delivery: Deliveries,
    /// Detects lost gossip in a full mesh. `None` if there is a hub.
    mesh_sightings: Option<Sightings>,
    /// The sender of the last frames, if they arrived directly. `note_delivery` compares it with a
    /// message's origin.
    direct_sender: Option<Addr>,
}

/// Frames that wait for one node.
#[derive(Debug)]
struct FrameQueue {
    frames: Vec<Value>,
    /// Whether the queue holds gossip or a digest, whose loss must be detected quickly.
    needs_ack: bool,
    /// Deadline for sending the frames.
    due: Time,
}

/// The result of receiving a body of frames.
pub(super) struct ReceivedFrames<C> {
    /// The inputs for the machine.
    pub inputs: Vec<Input<C>>,
    /// An error for stderr, if something was skipped.
    pub complaint: Option<String>,
}

impl NodeLinks {
    /// Creates the connection table of the node at `me`. `all` has the name and the address of each
    /// node. `run_id` distinguishes this process from all others, and from its own restarts.
    ///
    /// With `has_hub`, the oldest node (the one with the lowest address) forwards all gossip, and
    /// gossip on its way there is held for `hub_delay` to form batches. Without it the nodes form a
    /// full mesh, in which each sends directly to all others.
    pub(crate) fn new(
        me: Addr,
        run_id: u64,
        all: impl Iterator<Item = (String, Addr)>,
        hub_delay: Duration,
        has_hub: bool,
    ) -> Self {
        let addresses: BTreeMap<String, Addr> = all.collect();
        let names: BTreeMap<Addr, String> =
            addresses.iter().map(|(name, addr)| (*addr, name.clone())).collect();

        // `names` is sorted by address, so the oldest node comes first.
        let others = names.iter().filter(|(addr, _)| **addr != me);
        let others = others.map(|(_, name)| name.clone()).collect();
        let older_count = names.range(..me).count();

        Self {
            me,
            names,
            addresses,
            conn_names: BTreeMap::new(),
            conns: BTreeMap::new(),
            opening: BTreeMap::new(),
            early: BTreeMap::new(),
            // Incoming connections get odd numbers.
            last_incoming: 1,
            queues: BTreeMap::new(),
            hub_delay,
            delivery: Deliveries::new(run_id, others, older_count),
            // A full mesh requests no acks, and detects lost gossip by other nodes' reports
            // instead.
            mesh_sightings: (!has_hub).then(Sightings::default),
            direct_sender: None,
        }
    }

    /// Returns the earliest time at which `overdue` or `due` has work.
    pub(crate) fn wake_at(&self) -> Option<Time> {
        let next_queue = self.queues.values().map(|queue| queue.due).min();
        let next_open_timeout = self.opening.values().copied().min();
        let next_loss = self.mesh_sightings.as_ref().and_then(Sightings::wake_at);
        [next_queue, next_open_timeout, self.delivery.wake_at(), next_loss]
            .into_iter()
            .flatten()
            .min()
    }

    /// Gives up connections that were not answered in time. Returns their failures for the machine.
    pub(crate) fn overdue<C>(&mut self, now: Time) -> Vec<Input<C>> {
        let late = self.opening.iter().filter(|(_, deadline)| **deadline <= now);
        let late: Vec<Conn> = late.map(|(conn, _)| *conn).collect();

        let mut failures = Vec::new();
        for conn in late {
            self.forget(conn);
            failures.push(Input::OpenFailed { conn, error: OpenError::TimedOut.into() });
        }
        failures
    }

    /// Returns the message bodies to send now, by receiver: queued frames that are due, acks and
    /// retransmissions. With `flush_all`, every queue is sent regardless of its deadline.
    ///
    /// Nodes detect lost gossip in one of two ways. If a hub forwards all gossip, they request
    /// acks. In a full mesh, acks would double the cost of a broadcast. There each node reports
    /// which gossip it has, and `mesh_sightings` collects those reports.
    pub(crate) fn due(&mut self, now: Time, flush_all: bool) -> Vec<Parcel> {
        // If the node `holder` has gossip that has not arrived here in time, this node may be cut
        // off from the origin. Then `holder` can relay between the two.
        if let Some(sightings) = &mut self.mesh_sightings {
            for LostGossip { origin, holder } in sightings.take_lost(now) {
                if let Some(origin) = self.names.get(&origin) {
                    self.delivery.report_missing(now, origin, &holder);
                }
            }
        }

        let due_queues = self.queues.iter().filter(|(_, queue)| flush_all || queue.due <= now);
        let receivers: Vec<String> = due_queues.map(|(name, _)| name.clone()).collect();
        let mut parcels = Vec::new();
        for name in receivers {
            let Some(queue) = self.queues.remove(&name) else { continue };
            // Acks are requested only outside a full mesh.
            let wants_ack = queue.needs_ack && self.mesh_sightings.is_none();
            parcels.push(self.delivery.send(now, &name, queue.frames, wants_ack));
        }
        parcels.extend(self.delivery.due(now));

        // This node's own report: the number of the newest message that came directly from each
        // origin.
        if let Some(sightings) = &self.mesh_sightings {
            let held: Value =
                self.names.keys().map(|origin| sightings.newest_direct(origin)).collect();
            for body in parcels.iter_mut().flat_map(|parcel| &mut parcel.bodies) {
                body["held"] = held.clone();
            }
        }
        parcels
    }

    /// Records that the machine delivered a gossip message from the most recently received frames.
    pub(crate) fn note_delivery(&mut self, origin: Addr, number: u64) {
        if let Some(sightings) = &mut self.mesh_sightings {
            let is_direct = self.direct_sender == Some(origin);
            sightings.note_arrival(origin, number, is_direct);
        }
    }

    /// Replaces the synthetic addresses in `text` with Maelstrom's node names.
    pub(crate) fn with_names(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (addr, name) in &self.names {
            text = text.replace(&addr.to_string(), name);
        }
        text
    }

    /// Carries out an effect of the peer's machine on a connection. Maelstrom has no connections,
    /// so each effect becomes a frame in the queue for the other node. Returns an input for the
    /// machine if the effect fails immediately.
    pub(crate) fn perform<C, R, K>(&mut self, now: Time, effect: Effect<R, K>) -> Option<Input<C>> {
        match effect {
            Effect::Open { conn, to, hello, limits } => {
                let mut bytes = Vec::new();
                let encoded = codec::encode_greeting(&hello, VersionRange::ours(), &mut bytes);
                let (Some(node), Ok(_)) = (self.names.get(&to).cloned(), encoded) else {
                    return Some(Input::OpenFailed { conn, error: OpenError::Unreachable.into() });
                };

                // `overdue` fails the connection unless its answer arrives in time. That time is
                // longer if the network is slow or loses messages.
                let within = self.delivery.reply_timeout(now, &node, limits.within);
                self.remember(conn, ConnName { node, number: conn, is_opened_here: true });
                self.opening.insert(conn, now + within);
                self.queue(now, conn, "open", &bytes, Duration::ZERO);
            }
            Effect::Answer { conn, answer } => {
                let mut bytes = Vec::new();
                if codec::encode_response(&answer, HIGHEST, &mut bytes).is_ok() {
                    self.queue(now, conn, "answer", &bytes, Duration::ZERO);
                }

                // A refusal ends the connection.
                if !answer.is_welcome() {
                    self.forget(conn);
                }
            }
            Effect::Send { conn, message } => self.send(now, &[conn], &message),
            Effect::SendMany { conns, message } => self.send(now, &conns, &message),
            Effect::Close { conn } => {
                // A close is not urgent, so it may wait to share a message with other frames.
                self.queue(now, conn, "close", &[], BATCH_DELAY);
                self.forget(conn);
            }
            _ => {}
        }
        None
    }

    /// Encodes a message of the peer's machine once, and queues it for each of these connections.
    fn send(&mut self, now: Time, conns: &[Conn], message: &Envelope) {
        // `HIGHEST` is the newest protocol version. Encoding fails only if the message does not fit
        // a frame.
        let mut bytes = Vec::new();
        if codec::encode_envelope(message, HIGHEST, &mut bytes).is_err() {
            return;
        }

        // Gossip and anti-entropy digests request an ack, so that their loss is detected quickly.
        // The loss of other frames shows only when later traffic does not acknowledge them.
        let needs_ack = message.gossip().is_some()
            || matches!(message, Envelope::Base(Message::AntiEntropy(AntiEntropy::Digest { .. })));
        for conn in conns {
            let delay = self.batching_delay(*conn, message);
            self.queue(now, *conn, "say", &bytes, delay);
            if needs_ack
                && let Some(name) = self.conn_names.get(conn)
                && let Some(queue) = self.queues.get_mut(&name.node)
            {
                queue.needs_ack = true;
            }
        }
    }

    /// Returns how long a message may be held for batching with others to the same node.
    fn batching_delay(&self, conn: Conn, message: &Envelope) -> Duration {
        // Delay only gossip to an older node (lower address), which may be the hub. Gossip from the
        // hub has already been delayed.
        if message.gossip().is_some() {
            let to = self.conn_names.get(&conn).and_then(|name| self.addresses.get(&name.node));
            let is_to_older_node = to.is_some_and(|to| *to < self.me);
            return if is_to_older_node { self.hub_delay } else { Duration::ZERO };
        }

        let message = match message {
            Envelope::Base(message) => message,
            // Only missing messages are offered, and the next offer waits for the answer.
            Envelope::Flow(Signal::Offer(_) | Signal::Answer(_)) => return Duration::ZERO,
            _ => return BATCH_DELAY,
        };
        match message {
            // These repair missing messages, so they are urgent. `Ranges` is sent only if two nodes
            // differ, and the first digest on a new link starts the repair after a partition.
            Message::Broadcast(Broadcast::Want(_))
            | Message::AntiEntropy(AntiEntropy::Ranges(_))
            | Message::AntiEntropy(AntiEntropy::Digest { fresh: true, .. }) => Duration::ZERO,
            Message::AntiEntropy(AntiEntropy::Digest { .. }) => DIGEST_DELAY,
            _ => BATCH_DELAY,
        }
    }

    /// Queues a frame of this kind for a connection, unless that is closed. The frame is sent
    /// within `wait`.
    fn queue(&mut self, now: Time, conn: Conn, kind: &str, bytes: &[u8], wait: Duration) {
        let Some(name) = self.conn_names.get(&conn).cloned() else { return };

        // Strip the length prefix, because the JSON string already delimits the frame.
        let bytes = bytes.get(4..).unwrap_or(&[]);
        let frame = json!([name.number, name.is_opened_here, kind, const_hex::encode(bytes)]);
        self.queue_for_node(name.node, frame, now + wait);
    }

    /// Adds a frame to the queue of a node. All frames of a queue are sent together, at the
    /// earliest of their deadlines.
    fn queue_for_node(&mut self, node: String, frame: Value, due: Time) {
        let empty = FrameQueue { frames: Vec::new(), needs_ack: false, due };
        let queue = self.queues.entry(node).or_insert(empty);
        queue.frames.push(frame);
        queue.due = queue.due.min(due);
    }

    fn remember(&mut self, conn: Conn, name: ConnName) {
        self.conns.insert(name.clone(), conn);
        self.conn_names.insert(conn, name);
    }

    fn forget(&mut self, conn: Conn) {
        self.opening.remove(&conn);
        self.early.remove(&conn);
        if let Some(name) = self.conn_names.remove(&conn) {
            self.conns.remove(&name);
        }
    }

    /// Turns the frames in a message body from node `src` into inputs for the peer's machine. The
    /// body has arrived directly, or through a third node, the `relay`.
    ///
    /// A duplicate body is ignored. Malformed frames are skipped, and the error for the last one is
    /// returned.
    pub(crate) fn receive_frames<C>(
        &mut self,
        now: Time,
        src: &str,
        relay: Option<&str>,
        body: &Frames,
    ) -> ReceivedFrames<C> {
        let mut received = ReceivedFrames { inputs: Vec::new(), complaint: None };
        let Some(from) = self.addresses.get(src).copied().filter(|from| *from != self.me) else {
            received.complaint =
                Some(format!("frames from {src}, which is not another node; skipped"));
            return received;
        };

        // Only a direct body measures the round trip to `src`. Its list of the gossip that `src`
        // has (`held`) also counts only then: this node may use `src` as a relay for gossip that it
        // lacks, and so has to reach `src` directly.
        if relay.is_none() {
            self.direct_sender = Some(from);
            self.note_sightings(now, src, from, &body.held);
            self.delivery.measure(now, src, &body.clocks);
        } else {
            self.direct_sender = None;
        }

        // Retransmissions and relays cause duplicates, which the machine must not get.
        if let Some(header) = &body.header {
            let is_new = self.delivery.receive(now, src, relay, header, body.requests_ack);
            if !is_new {
                return received;
            }
        }

        for frame in &body.frames {
            match self.receive_frame(src, from, frame) {
                Ok(Some(opened @ Input::Opened { conn, .. })) => {
                    received.inputs.push(opened);
                    let early = self.early.remove(&conn).into_iter().flatten();
                    received.inputs.extend(early.map(|message| Input::Received { conn, message }));
                }
                Ok(input) => received.inputs.extend(input),
                Err(reason) => {
                    received.complaint = Some(format!("a frame from {src}, skipped: {reason}"));
                }
            }
        }
        received
    }

    /// Notes which messages of third nodes the node `src`, at the address `from`, has received.
    /// `held` has the number of its newest message from each node, in address order.
    fn note_sightings(&mut self, now: Time, src: &str, from: Addr, held: &[u64]) {
        let Some(sightings) = &mut self.mesh_sightings else { return };
        for (&origin, &number) in self.names.keys().zip(held) {
            if origin != self.me && origin != from {
                sightings.note_sighting(now, origin, number, src);
            }
        }
    }

    /// Turns one frame from the node `src`, which has the address `from`, into an event of a
    /// connection. Maelstrom has no connections, so frames emulate them: a frame opens one, answers
    /// an open request, carries a message (`say`), or closes one.
    ///
    /// Returns the input for the machine, if there is one, or the reason for which the frame is
    /// skipped.
    fn receive_frame<C>(
        &mut self,
        src: &str,
        from: Addr,
        frame: &Value,
    ) -> Result<Option<Input<C>>, String> {
        let Frame { number, is_from_opener, kind, bytes } = Frame::parse(frame)?;
        // Each side numbers the connections that it opens, so a number alone is ambiguous.
        let is_opened_here = !is_from_opener;
        let name = ConnName { node: src.to_owned(), number, is_opened_here };
        let conn = self.conns.get(&name).copied();

        match (kind, conn) {
            ("open", None) if is_from_opener => self.accept(from, name, &bytes).map(Some),
            ("answer", Some(conn)) if is_opened_here && self.opening.contains_key(&conn) => {
                self.finish_opening(conn, &bytes).map(Some)
            }
            ("say", Some(conn)) => {
                let message =
                    codec::decode_envelope(&bytes, HIGHEST).map_err(|error| error.to_string())?;
                if !self.opening.contains_key(&conn) {
                    return Ok(Some(Input::Received { conn, message }));
                }

                let early = self.early.entry(conn).or_default();
                if early.len() < MAX_EARLY {
                    early.push(message);
                }
                Ok(None)
            }
            ("close", Some(conn)) => Ok(Some(self.closed_by_other(conn))),
            // The connection is closed here, but the other node would use it for ever. So `close`
            // is sent again, at once: `Time::default()` is a deadline in the past.
            ("say" | "answer", None) => {
                let close = json!([number, is_opened_here, "close", ""]);
                self.queue_for_node(src.to_owned(), close, Time::default());
                Ok(None)
            }
            // The connection is already closed, or already open.
            ("close", None) | ("open" | "answer", Some(_)) => Ok(None),
            (other, _) => Err(format!("{other:?} is nothing that is said")),
        }
    }

    /// Adds a connection that the node at `from` opens with the greeting in `bytes`.
    fn accept<C>(&mut self, from: Addr, name: ConnName, bytes: &[u8]) -> Result<Input<C>, String> {
        let hello = codec::decode_opening(bytes)
            .and_then(|opening| opening.greeting())
            .map_err(|error| error.to_string())?;
        if hello.from != from {
            return Err("it claims the address of another".to_owned());
        }
        if self.conn_names.len() >= MAX_CONNECTIONS {
            return Err("too many connections".to_owned());
        }

        // Incoming connections get odd numbers. The machine numbers those that it opens itself.
        self.last_incoming += 2;
        let conn = self.last_incoming;
        self.remember(conn, name);
        Ok(Input::Incoming { conn, hello, version: HIGHEST })
    }

    /// Handles the answer to this node's open request: a welcome or a refusal.
    fn finish_opening<C>(&mut self, conn: Conn, bytes: &[u8]) -> Result<Input<C>, String> {
        // An undecodable answer is skipped. The deadline then stays, so that `overdue` fails the
        // connection.
        let (_, response) = codec::decode_response(bytes, VersionRange::ours())
            .map_err(|error| error.to_string())?;
        self.opening.remove(&conn);

        match OpenFailure::check(response) {
            Ok(welcome) => Ok(Input::Opened { conn, welcome, version: HIGHEST }),
            Err(error) => {
                self.forget(conn);
                Ok(Input::OpenFailed { conn, error })
            }
        }
    }

    /// Forgets a connection that the other node has closed, and returns the input that reports it.
    fn closed_by_other<C>(&mut self, conn: Conn) -> Input<C> {
        let was_opening = self.opening.contains_key(&conn);
        self.forget(conn);
        if was_opening {
            Input::OpenFailed { conn, error: OpenError::Unreachable.into() }
        } else {
            Input::Closed { conn }
        }
    }
}

/// A received frame. In JSON it is a list of these fields, with the bytes in hex.
struct Frame<'a> {
    /// The number that the opener has chosen for the connection.
    number: Conn,
    /// Whether the sender of this frame has opened the connection.
    is_from_opener: bool,
    /// `open`, `answer`, `say` or `close`.
    kind: &'a str,
    bytes: Vec<u8>,
}

impl<'a> Frame<'a> {
    fn parse(frame: &'a Value) -> Result<Self, String> {
        let Some(
            [
                Value::Number(number),
                Value::Bool(is_from_opener),
                Value::String(kind),
                Value::String(digits),
            ],
        ) = frame.as_array().map(Vec::as_slice)
        else {
            return Err("not a frame".to_owned());
        };

        let number = number.as_u64().ok_or("no number of a connection")?;
        let bytes = const_hex::decode(digits).map_err(|_| "not hex")?;
        Ok(Self { number, is_from_opener: *is_from_opener, kind, bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_open_request_with_an_undecodable_answer_fails_at_its_deadline() {
        let me: Addr = ([10, 0, 0, 1], 1).into();
        let other: Addr = ([10, 0, 0, 2], 1).into();
        let nodes = [("n1".to_owned(), me), ("n2".to_owned(), other)];
        let mut links = NodeLinks::new(me, 1, nodes.into_iter(), Duration::ZERO, true);

        let deadline = Time::default() + Duration::from_secs(1);
        links.remember(2, ConnName { node: "n2".to_owned(), number: 2, is_opened_here: true });
        links.opening.insert(2, deadline);

        let answer = json!([2, false, "answer", "ff"]);
        assert!(links.receive_frame::<()>("n2", other, &answer).is_err());
        assert!(matches!(links.overdue::<()>(deadline)[..], [Input::OpenFailed { conn: 2, .. }]));
        assert!(links.conns.is_empty() && links.conn_names.is_empty());
    }
}
