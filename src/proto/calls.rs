//! Direct requests between the programs at two members (docs/protocol.md, section 2.13).
//!
//! A caller opens one connection to a member, and sends all its requests over it. Replies carry the
//! number of their request, so they may come in any order. A request is sent at most once.
//!
//! The links of the overlay are not used. Either side may close a link at any time, which would lose
//! the requests in flight. Large replies would also delay gossip.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use super::commands::{PeerReply, ReplyTo};
use super::gossip::MAX_PAYLOAD;
use super::limits::Limit;
use super::machine::{Conn, OpenResult};
use super::message::{Addr, Breach, Calls, Purpose};
use super::peer::connections::{Dial, Session};
use super::peer::context::{Context, Timer};
use super::time::Time;

/// Time that a caller waits for a reply. A connection is closed this long after its last request.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of this peer's requests that wait for a reply. Each may hold 1 MiB until it is sent.
const MAX_PENDING: usize = 1_024;
/// Number of connections above which an idle one is closed for each new one. Each takes a descriptor.
const MAX_KEPT: usize = 256;
/// Maximum bytes of unsent requests and replies. Beyond it, the connection with the most is closed.
const MAX_UNSENT: usize = 256 << 20;
/// Least size in bytes at which an unsent message is counted, so that their number is bounded too.
const MIN_COUNTED: usize = 4 << 10;
/// Maximum bytes sent in one turn. The host reports congestion only after a turn, and closes a
/// connection that has 16 MiB queued.
const MAX_BURST: usize = 4 << 20;

/// The requests of this peer's program, and its replies to other programs.
#[derive(Debug, Default)]
pub(super) struct DirectCalls {
    /// Whether the program accepts requests.
    pub is_serving: bool,
    /// The connection and deadline of each request that waits for a reply, by its token.
    pending: BTreeMap<u64, (Option<Conn>, Time)>,
    /// The connection for new requests to each member.
    routes: BTreeMap<Addr, Conn>,
    /// The connections that this peer has opened, and when each will be closed.
    opened: BTreeMap<Conn, Time>,
    outbox: CallOutbox,
}

impl DirectCalls {
    /// Sends a request of this peer's program.
    pub fn call(&mut self, cx: &mut Context, token: u64, to: Addr, payload: Bytes) {
        if self.pending.len() >= MAX_PENDING {
            let result =
                Err(format!("{MAX_PENDING} requests wait for replies; send fewer at once"));
            return cx.turn().reply(PeerReply::Replied { token, result });
        }
        let deadline = cx.now + REPLY_TIMEOUT;
        cx.timers.set_earlier(Timer::Calls, deadline);
        if to == cx.me() {
            self.pending.insert(token, (None, deadline));
            return self.deliver(cx, ReplyTo { conn: None, number: token }, to, payload);
        }
        let conn = self.route(cx, to);
        self.opened.insert(conn, deadline);
        self.pending.insert(token, (Some(conn), deadline));
        self.send(cx, conn, Calls::Request { number: token, payload });
    }

    /// Returns the connection for a request to this member, and opens one if necessary.
    fn route(&mut self, cx: &mut Context, to: Addr) -> Conn {
        // After a suspension of this process, a request may come before the overdue timer.
        let is_fresh = |conn: &&Conn| self.opened.get(conn).is_some_and(|until| cx.now < *until);
        if let Some(conn) = self.routes.get(&to).filter(is_fresh) {
            return *conn;
        }
        if self.opened.len() >= MAX_KEPT {
            let busy: BTreeSet<Conn> =
                self.pending.values().filter_map(|(conn, _)| *conn).collect();
            if let Some(&idle) = self.opened.keys().find(|conn| !busy.contains(conn)) {
                self.close(cx, idle);
            }
        }
        let conn = cx.dial(to, Purpose::Ask, Dial::Calls(to));
        self.outbox.blocked.insert(conn);
        self.routes.insert(to, conn);
        conn
    }

    fn send(&mut self, cx: &mut Context, conn: Conn, message: Calls) {
        self.outbox.send_or_keep(cx, (conn, message, cx.now + REPLY_TIMEOUT));
        if let Some(fullest) = self.outbox.overflowing() {
            let peer = cx.connections.get(fullest).and_then(Session::peer);
            cx.turn().over_limit(Limit::Queue, peer);
            self.close(cx, fullest);
        }
    }

    /// Closes a connection that is idle or has too much to send.
    fn close(&mut self, cx: &mut Context, conn: Conn) {
        cx.connections.remove(conn);
        cx.connections.end_dial(conn);
        cx.turn().close(conn);
        self.connection_lost(cx, conn, "too many bytes wait to be sent; send fewer at once");
    }

    /// Passes the unsent replies to the host, because this peer stops.
    pub fn stop(&mut self, cx: &mut Context) {
        for (conn, message, _) in std::mem::take(&mut self.outbox).unsent {
            if matches!(message, Calls::Reply { .. }) {
                cx.turn().send(conn, message);
            }
        }
    }

    /// Handles the result of dialling a member.
    pub fn dial_ended(&mut self, cx: &mut Context, (conn, to): (Conn, Addr), result: OpenResult) {
        match result {
            Ok(_) => {
                cx.connections.insert(conn, Session::CallsSent(to));
                self.relieved(cx, conn);
            }
            Err(error) => self.connection_lost(cx, conn, &error.to_string()),
        }
    }

    /// Handles a message over a connection that a caller has opened.
    pub fn request_received(
        &mut self,
        cx: &mut Context,
        (conn, from): (Conn, Addr),
        message: Calls,
    ) -> Result<(), Breach> {
        let Calls::Request { number, payload } = within_limit(message)? else { return Err(Breach) };
        cx.insert_short(conn, Session::CallsReceived { from, since: cx.now });
        self.deliver(cx, ReplyTo { conn: Some(conn), number }, from, payload);
        Ok(())
    }

    /// Handles a message over a connection that this peer has opened.
    pub fn reply_received(
        &mut self,
        cx: &mut Context,
        conn: Conn,
        message: Calls,
    ) -> Result<(), Breach> {
        let Calls::Reply { number, result } = within_limit(message)? else { return Err(Breach) };
        self.complete(cx, Some(conn), number, result);
        Ok(())
    }

    fn deliver(&mut self, cx: &mut Context, reply_to: ReplyTo, from: Addr, payload: Bytes) {
        if cx.leaving {
            self.reply(cx, reply_to, Err("that peer is leaving".to_owned()));
        } else if self.is_serving {
            cx.turn().reply(PeerReply::Called { reply_to, from, payload });
        } else {
            self.reply(cx, reply_to, Err("no program takes requests at that peer".to_owned()));
        }
    }

    /// Sends a reply, or the reason why there is none.
    pub fn reply(&mut self, cx: &mut Context, to: ReplyTo, result: Result<Bytes, String>) {
        let ReplyTo { conn, number } = to;
        match conn {
            None => self.complete(cx, None, number, result),
            Some(conn) if cx.connections.get(conn).is_some() => {
                self.send(cx, conn, Calls::Reply { number, result });
            }
            Some(_) => {}
        }
    }

    /// Passes a reply to the program, unless it is late or comes from another member.
    fn complete(
        &mut self,
        cx: &mut Context,
        conn: Option<Conn>,
        token: u64,
        result: Result<Bytes, String>,
    ) {
        if self.pending.get(&token).is_some_and(|(sent_over, _)| *sent_over == conn) {
            self.pending.remove(&token);
            cx.turn().reply(PeerReply::Replied { token, result });
        }
    }

    /// Holds messages back while the queue of their connection is full.
    pub fn congested(&mut self, conn: Conn) {
        self.outbox.blocked.insert(conn);
    }

    /// Sends the messages that were held back for this connection.
    pub fn relieved(&mut self, cx: &mut Context, conn: Conn) {
        if self.outbox.blocked.remove(&conn) {
            self.outbox.retry(cx);
        }
    }

    /// Forgets a connection, and fails the requests that were sent over it.
    pub fn connection_lost(&mut self, cx: &mut Context, conn: Conn, why: &str) {
        self.outbox.forget(conn);
        self.opened.remove(&conn);
        self.routes.retain(|_, route| *route != conn);
        self.fail(cx, why, |sent_over, _| sent_over == Some(conn));
    }

    /// Fails the matching requests. Their connections may be stuck, so later requests get new ones.
    fn fail(&mut self, cx: &mut Context, why: &str, matches: impl Fn(Option<Conn>, Time) -> bool) {
        self.pending.retain(|&token, &mut (conn, deadline)| {
            let fails = matches(conn, deadline);
            if fails {
                self.routes.retain(|_, route| Some(*route) != conn);
                cx.turn().reply(PeerReply::Replied { token, result: Err(why.to_owned()) });
            }
            !fails
        });
    }

    /// Times requests out, closes idle connections, and continues to send.
    pub fn wake(&mut self, cx: &mut Context) {
        let now = cx.now;
        self.fail(cx, "no answer in time", |_, deadline| deadline <= now);
        while let Some((&idle, _)) = self.opened.iter().find(|(_, until)| **until <= now) {
            self.close(cx, idle);
        }
        self.outbox.retry(cx);
        let deadlines = self.pending.values().map(|(_, deadline)| deadline);
        if let Some(next) = deadlines.chain(self.opened.values()).min() {
            cx.timers.set_earlier(Timer::Calls, *next);
        }
    }
}

/// Sends requests and replies no faster than their connections take them.
#[derive(Debug, Default)]
struct CallOutbox {
    /// Connections that are still being opened, or are congested.
    blocked: BTreeSet<Conn>,
    /// Unsent messages, oldest first, each with a time by which its caller will have given up.
    unsent: VecDeque<(Conn, Calls, Time)>,
    /// Counted size of the unsent messages.
    bytes: usize,
    /// The time of the latest turn that has sent something, and the bytes sent in it.
    burst: (Time, usize),
}

impl CallOutbox {
    /// The connection with the most unsent bytes, if all together exceed the limit.
    fn overflowing(&self) -> Option<Conn> {
        if self.bytes <= MAX_UNSENT {
            return None;
        }
        let mut sizes: BTreeMap<Conn, usize> = BTreeMap::new();
        for (conn, message, _) in &self.unsent {
            *sizes.entry(*conn).or_default() += counted_size(message);
        }
        sizes.into_iter().max_by_key(|(_, size)| *size).map(|(conn, _)| conn)
    }

    /// Drops expired messages, and sends as many of the others as possible.
    fn retry(&mut self, cx: &mut Context) {
        self.bytes = 0;
        for unsent @ (.., deadline) in std::mem::take(&mut self.unsent) {
            if cx.now < deadline {
                self.send_or_keep(cx, unsent);
            }
        }
    }

    fn send_or_keep(&mut self, cx: &mut Context, (conn, message, deadline): (Conn, Calls, Time)) {
        let sent = if self.burst.0 == cx.now { self.burst.1 } else { 0 };
        if sent >= MAX_BURST {
            cx.timers.set_earlier(Timer::Calls, cx.now + Duration::from_millis(1));
        } else if !self.blocked.contains(&conn) {
            self.burst = (cx.now, sent + payload_size(&message));
            return cx.turn().send(conn, message);
        }
        cx.timers.set_earlier(Timer::Calls, cx.now + REPLY_TIMEOUT);
        self.bytes += counted_size(&message);
        self.unsent.push_back((conn, message, deadline));
    }

    fn forget(&mut self, conn: Conn) {
        self.blocked.remove(&conn);
        self.unsent.retain(|(to, ..)| *to != conn);
        self.bytes = self.unsent.iter().map(|(_, message, _)| counted_size(message)).sum();
    }
}

fn counted_size(message: &Calls) -> usize {
    payload_size(message).max(MIN_COUNTED)
}

fn payload_size(message: &Calls) -> usize {
    match message {
        Calls::Request { payload, .. } | Calls::Reply { result: Ok(payload), .. } => payload.len(),
        Calls::Reply { result: Err(why), .. } => why.len(),
    }
}

fn within_limit(message: Calls) -> Result<Calls, Breach> {
    (payload_size(&message) <= MAX_PAYLOAD).then_some(message).ok_or(Breach)
}
