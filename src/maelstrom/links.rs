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

use std::time::Duration;

use serde_json::{Value, json};

use super::body::Frames;
use super::delivery::{Deliveries, Parcel};
use super::sightings::Sightings;
use crate::net::codec::{self, HIGHEST, ProtocolVersion, VERSION_10, VersionRange};
use crate::proto::base::address::Addr;
use crate::proto::base::hex::{self, Hex};
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;
use crate::proto::machine::interface::{Effect, Input, OpenFailure};
use crate::proto::machine::{Conn, OpenError};
use crate::proto::message::{AntiEntropy, Broadcast, Envelope, Hello, Message};

/// The version that the machine is given for each link. Maelstrom counts messages, and later
/// versions add some for flow control and for stops.
const SPOKEN: ProtocolVersion = VERSION_10;
/// Maximum number of connections. A network of some hundred nodes needs thousands.
const MAX_LINES: usize = 16_384;

/// Delay of a message that is not urgent, so that it can be sent together with others to the same
/// node.
const BATCH_DELAY: Duration = Duration::from_millis(350);
/// Batching delay for an anti-entropy digest. It must be short enough for the reply to arrive
/// before the digest is resent.
const QUESTION: Duration = Duration::from_millis(400);

/// Identifies a connection: the other node, the number chosen by the opener, and whether this node
/// is the opener.
type ConnName = (String, Conn, bool);

/// The connections of a node.
#[derive(Debug)]
pub(super) struct NodeLinks {
    me: Addr,
    names: SortedMap<Addr, String>,
    addresses: SortedMap<String, Addr>,
    lines: SortedMap<Conn, ConnName>,
    conns: SortedMap<ConnName, Conn>,
    /// Connections that are being opened, with their deadlines.
    opening: SortedMap<Conn, Time>,
    incoming_used: Conn,
    queues: SortedMap<String, FrameQueue>,
    company: Duration,
    delivery: Deliveries,
    /// Detects lost gossip in a full mesh. `None` if there is a hub.
    sightings: Option<Sightings>,
    /// The sender of the last frames, if they arrived directly.
    last: Option<Addr>,
}

/// Frames that wait for one node.
#[derive(Debug)]
struct FrameQueue {
    frames: Vec<Value>,
    /// Whether the queue holds gossip or a digest, whose loss must be detected quickly.
    matters: bool,
    /// Deadline for sending the frames.
    due: Time,
}

impl NodeLinks {
    /// Creates the connection table of the node at `me`.
    ///
    /// `run_id` has to be globally unique. `company` is how long gossip to an older node
    /// (one with a lower address) is held for batching. `has_hub` is true if one node forwards all
    /// gossip, and false in a full mesh.
    pub fn new(
        me: Addr,
        run_id: u64,
        all: impl Iterator<Item = (String, Addr)>,
        company: Duration,
        has_hub: bool,
    ) -> Self {
        let addresses: SortedMap<String, Addr> = all.collect();
        let names: SortedMap<Addr, String> =
            addresses.iter().map(|(name, addr)| (*addr, name.clone())).collect();
        let others = names.iter().filter(|(addr, _)| **addr != me);
        let others = others.map(|(_, name)| name.clone()).collect();
        let older = names.range(..me).count();
        Self {
            me,
            names,
            addresses,
            lines: SortedMap::new(),
            conns: SortedMap::new(),
            opening: SortedMap::new(),
            incoming_used: 1,
            queues: SortedMap::new(),
            company,
            delivery: Deliveries::new(run_id, others, older),
            sightings: (!has_hub).then(Sightings::default),
            last: None,
        }
    }

    pub fn wake_at(&self) -> Option<Time> {
        let queues = self.queues.values().map(|queue| queue.due);
        let lost = self.sightings.as_ref().and_then(Sightings::wake_at);
        let own = [self.delivery.wake_at(), lost].into_iter().flatten();
        queues.chain(self.opening.values().copied()).chain(own).min()
    }

    /// Gives up connections that were not answered in time.
    pub fn overdue<C>(&mut self, now: Time) -> Vec<Input<C>> {
        let late = self.opening.iter().filter(|(_, until)| **until <= now);
        let late: Vec<Conn> = late.map(|(conn, _)| *conn).collect();
        late.iter().for_each(|conn| self.forget(*conn));
        let failed = |conn| Input::OpenFailed { conn, error: OpenError::TimedOut.into() };
        late.into_iter().map(failed).collect()
    }

    /// Returns the bodies to send now: queued frames that are due, acks and retransmissions. If
    /// `all` is set, every queue is flushed regardless of its deadline.
    pub fn due(&mut self, now: Time, all: bool) -> Vec<Parcel> {
        for (origin, at) in self.sightings.as_mut().map(|all| all.lost(now)).unwrap_or_default() {
            if let Some(name) = self.names.get(&origin) {
                self.delivery.report_missing(now, name, &at);
            }
        }
        let due =
            |(name, queue): (&String, &FrameQueue)| (all || queue.due <= now).then(|| name.clone());
        let names: Vec<String> = self.queues.iter().filter_map(due).collect();
        let mut parcels = Vec::new();
        for name in names {
            if let Some(queue) = self.queues.remove(&name) {
                let asks = queue.matters && self.sightings.is_none();
                parcels.push(self.delivery.send(now, &name, queue.frames, asks));
            }
        }
        parcels.extend(self.delivery.due(now));
        if let Some(sightings) = &self.sightings {
            let held: Value = self.names.keys().map(|origin| sightings.newest(origin)).collect();
            for body in parcels.iter_mut().flat_map(|parcel| &mut parcel.bodies) {
                body["held"] = held.clone();
            }
        }
        parcels
    }

    /// Records that the machine delivered a gossip message from the most recently received frames.
    pub fn holds(&mut self, origin: Addr, number: u64) {
        if let Some(sightings) = &mut self.sightings {
            sightings.holds(origin, number, self.last == Some(origin));
        }
    }

    /// Replaces the synthetic addresses in `text` with Maelstrom's node names.
    pub fn with_names(&self, text: &str) -> String {
        let name =
            |text: String, (addr, name): (&Addr, &String)| text.replace(&addr.to_string(), name);
        self.names.iter().fold(text.to_owned(), name)
    }

    /// Carries out an effect of the machine on its connections. Returns an input for the machine if
    /// the effect fails immediately.
    pub fn perform<C, R, K>(&mut self, now: Time, effect: Effect<R, K>) -> Option<Input<C>> {
        match effect {
            Effect::Open { conn, to, hello, within, .. } => {
                let mut bytes = Vec::new();
                let encoded = codec::encode_greeting(&hello, VersionRange::ours(), &mut bytes);
                let (Some(name), Ok(_)) = (self.names.get(&to).cloned(), encoded) else {
                    return Some(Input::OpenFailed { conn, error: OpenError::Unreachable.into() });
                };
                let within = self.delivery.reply_timeout(now, &name, within);
                self.remember(conn, (name, conn, true));
                self.opening.insert(conn, now + within);
                self.queue(now, conn, "open", &bytes, Duration::ZERO);
            }
            Effect::Answer { conn, answer } => {
                let mut bytes = Vec::new();
                if codec::encode_response(&answer, HIGHEST, &mut bytes).is_ok() {
                    self.queue(now, conn, "answer", &bytes, Duration::ZERO);
                }
                if !answer.is_welcome() {
                    self.forget(conn);
                }
            }
            Effect::Send { conn, message } => self.send(now, &[conn], &message),
            Effect::SendMany { conns, message } => self.send(now, &conns, &message),
            Effect::Close { conn } => {
                self.queue(now, conn, "close", &[], BATCH_DELAY);
                self.forget(conn);
            }
            _ => {}
        }
        None
    }

    fn send(&mut self, now: Time, conns: &[Conn], message: &Envelope) {
        // Maelstrom counts messages, and its links have no limit. Without a signal no offer is
        // made. Its nodes never leave.
        let is_signal = matches!(message, Envelope::Flow(_) | Envelope::Custody(_));
        let mut bytes = Vec::new();
        if is_signal || codec::encode_envelope(message, HIGHEST, &mut bytes).is_err() {
            return;
        }
        for conn in conns {
            let wait = self.wait(*conn, message);
            self.queue(now, *conn, "say", &bytes, wait);
            let matters = matches!(
                message,
                Envelope::Base(
                    Message::Broadcast(Broadcast::Gossip(_))
                        | Message::AntiEntropy(AntiEntropy::Digest { .. })
                )
            );
            if matters
                && let Some((name, ..)) = self.lines.get(conn)
                && let Some(queue) = self.queues.get_mut(name)
            {
                queue.matters = true;
            }
        }
    }

    /// Returns how long a message may be held for batching with others to the same node.
    fn wait(&self, conn: Conn, message: &Envelope) -> Duration {
        let Envelope::Base(message) = message else { return BATCH_DELAY };
        match message {
            Message::Broadcast(Broadcast::Gossip(_)) => {
                // Delay only gossip to an older node (lower address), which may be the hub. Gossip
                // from the hub has already been batched.
                let to = self.lines.get(&conn).and_then(|(name, ..)| self.addresses.get(name));
                if to.is_some_and(|to| *to < self.me) { self.company } else { Duration::ZERO }
            }
            // These repair missing messages, so they are urgent. `Ranges` is sent only if two nodes
            // differ, and the first digest on a new link starts the repair after a partition.
            Message::Broadcast(Broadcast::Want(_))
            | Message::AntiEntropy(AntiEntropy::Ranges(_))
            | Message::AntiEntropy(AntiEntropy::Digest { fresh: true, .. }) => Duration::ZERO,
            Message::AntiEntropy(AntiEntropy::Digest { .. }) => QUESTION,
            _ => BATCH_DELAY,
        }
    }

    fn queue(&mut self, now: Time, conn: Conn, what: &str, bytes: &[u8], wait: Duration) {
        let Some((name, number, mine)) = self.lines.get(&conn).cloned() else { return };
        // Strip the length prefix, because the JSON string already delimits the frame.
        let bytes = bytes.get(4..).unwrap_or(&[]);
        self.put(now, name, json!([number, mine, what, Hex(bytes).to_string()]), wait);
    }

    fn put(&mut self, now: Time, name: String, frame: Value, wait: Duration) {
        let due = now + wait;
        let queue = self.queues.entry(name).or_insert(FrameQueue {
            frames: Vec::new(),
            matters: false,
            due,
        });
        queue.frames.push(frame);
        queue.due = queue.due.min(due);
    }

    fn remember(&mut self, conn: Conn, name: ConnName) {
        self.conns.insert(name.clone(), conn);
        self.lines.insert(conn, name);
    }

    fn forget(&mut self, conn: Conn) {
        self.opening.remove(&conn);
        if let Some(name) = self.lines.remove(&conn) {
            self.conns.remove(&name);
        }
    }

    /// Adds a connection that another node opens.
    fn take_in(&mut self, from: Addr, hello: &Hello, name: ConnName) -> Result<Conn, String> {
        if hello.from != from {
            return Err("it claims the address of another".to_owned());
        }
        if self.lines.len() >= MAX_LINES {
            return Err("too many connections".to_owned());
        }
        self.incoming_used += 2;
        self.remember(self.incoming_used, name);
        Ok(self.incoming_used)
    }

    /// Turns frames into machine inputs, ignoring duplicate bodies. `over` is the relay, if any.
    /// Malformed frames are skipped, and the error for the last one is returned.
    pub fn frames<C>(
        &mut self,
        now: Time,
        route: (&str, Option<&str>),
        body: &Frames,
    ) -> (Vec<Input<C>>, Option<String>) {
        let (src, over) = route;
        let Some(from) = self.addresses.get(src).copied().filter(|from| *from != self.me) else {
            return (
                Vec::new(),
                Some(format!("frames from {src}, which is not another node; skipped")),
            );
        };
        let mut inputs = Vec::new();
        let mut complaint = None;
        self.last = over.is_none().then_some(from);
        // Record sightings only from a directly reachable sender, since it may have to act as a
        // relay.
        if let Some(sightings) = self.sightings.as_mut()
            && over.is_none()
        {
            let origins = self.names.keys().copied().zip(body.held.iter().copied());
            for sighting in origins.filter(|(origin, _)| *origin != self.me && *origin != from) {
                sightings.are_elsewhere(now, sighting, src);
            }
        }
        if over.is_none() {
            self.delivery.measure(now, src, &body.clocks);
        }
        let mark = body.mark.as_ref();
        if mark.is_some_and(|mark| !self.delivery.receive(now, src, over, mark, body.asks)) {
            return (inputs, complaint);
        }
        for frame in &body.frames {
            match self.frame(src, from, frame) {
                Ok(input) => inputs.extend(input),
                Err(reason) => complaint = Some(format!("a frame from {src}, skipped: {reason}")),
            }
        }
        (inputs, complaint)
    }

    /// The other node has closed the connection.
    fn closed<C>(&mut self, conn: Conn) -> Input<C> {
        let opening = self.opening.contains_key(&conn);
        self.forget(conn);
        if opening {
            Input::OpenFailed { conn, error: OpenError::Unreachable.into() }
        } else {
            Input::Closed { conn }
        }
    }

    fn frame<C>(
        &mut self,
        src: &str,
        from: Addr,
        frame: &Value,
    ) -> Result<Option<Input<C>>, String> {
        let (number, theirs, what, bytes) = parts(frame)?;
        let name: ConnName = (src.to_owned(), number, !theirs);
        let conn = self.conns.get(&name).copied();
        let text = |error: codec::DecodeError| error.to_string();
        Ok(match (what, conn) {
            ("open", None) if theirs => {
                let hello = codec::decode_opening(&bytes)
                    .and_then(|opening| opening.greeting())
                    .map_err(text)?;
                let conn = self.take_in(from, &hello, name)?;
                Some(Input::Incoming { conn, hello, version: SPOKEN })
            }
            ("answer", Some(conn)) if !theirs && self.opening.remove(&conn).is_some() => {
                let (_, response) =
                    codec::decode_response(&bytes, VersionRange::ours()).map_err(text)?;
                match OpenFailure::check(response) {
                    Ok(welcome) => Some(Input::Opened { conn, welcome, version: SPOKEN }),
                    Err(error) => {
                        self.forget(conn);
                        Some(Input::OpenFailed { conn, error })
                    }
                }
            }
            ("say", Some(conn)) => {
                let message = codec::decode_envelope(&bytes, HIGHEST, Some(from)).map_err(text)?;
                Some(Input::Received { conn, message })
            }
            ("close", Some(conn)) => Some(self.closed(conn)),
            // The connection is closed here, but the other node still uses it. Send `close` again.
            ("say" | "answer", None) => {
                let gone = json!([number, !theirs, "close", ""]);
                let now = Time::default();
                self.put(now, src.to_owned(), gone, Duration::ZERO);
                None
            }
            ("close", None) | ("open" | "answer", Some(_)) => None,
            (other, _) => return Err(format!("{other:?} is nothing that is said")),
        })
    }
}

/// Splits a frame into its connection number, whether the sender is the opener, its kind and its
/// bytes.
fn parts(frame: &Value) -> Result<(u64, bool, &str, Vec<u8>), String> {
    let parts = frame.as_array().map(Vec::as_slice);
    let Some(
        [Value::Number(number), Value::Bool(theirs), Value::String(what), Value::String(digits)],
    ) = parts
    else {
        return Err("not a frame".to_owned());
    };
    let number = number.as_u64().ok_or("no number of a connection")?;
    let bytes = hex::parse(digits).ok_or("not hex")?;
    Ok((number, *theirs, what, bytes))
}
