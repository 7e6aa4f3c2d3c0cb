//! Direct requests between the programs at two members.
//!
//! A caller opens one connection to a member, and sends all its requests over it. Replies carry the
//! number of their request, so they may come in any order. A request is sent at most once.
//!
//! A program should not work on requests that nobody waits for. So a request has its
//! time limit, and a caller closes a connection on which it has given up requests.
//!
//! The links of the overlay are not used. Either side may close a link at any time, which would
//! lose the requests in flight. Large replies would also delay gossip.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use super::connections::{Dial, Session};
use super::context::Context;
use crate::proto::base::address::Addr;
use crate::proto::base::limits::Limit;
use crate::proto::base::time::Time;
use crate::proto::base::timers::{Alarm, earliest};
use crate::proto::base::version_vector::VersionVector;
use crate::proto::gossip::MAX_PAYLOAD;
use crate::proto::machine::calls::{CallCommand, CallError, CallReply, ReceivedCall, ReplyTo};
use crate::proto::machine::{Conn, OpenResult, Remote, RequestId};
use crate::proto::message::call::{
    CALL_NUMBERS, Call, CallKind, MAX_REPLY_TIMEOUT, REPLY_TIMEOUT, Undelivered,
};
use crate::proto::message::order::Ordered;
use crate::proto::message::{Breach, Purpose};

/// Maximum number of this peer's requests that wait for a reply from one member. Each may hold
/// 1 MiB until it is sent.
const MAX_PENDING: usize = 1_024;
/// Maximum number of this peer's requests that wait for replies from all members. Several stuck
/// members leave room for the others.
const MAX_PENDING_IN_ALL: usize = 16 * MAX_PENDING;
/// Number of connections above which an idle one is closed for each new one. Each takes a
/// descriptor.
const MAX_KEPT: usize = 256;
/// Maximum number of connections for direct requests to one member. At this number the newest is no
/// longer replaced when a caller gives up.
const MAX_CONNECTIONS_TO_MEMBER: usize = 8;
/// Age below which a connection is not replaced. Otherwise a program that cancels many requests
/// would use up the ports of its host.
const MIN_CONNECTION_AGE: Duration = Duration::from_millis(100);
/// Maximum bytes of unsent requests and replies. Beyond it, the connection with the most is closed.
const MAX_UNSENT: usize = 256 << 20;
/// Least size in bytes at which an unsent message is counted, so that their number is bounded too.
const MIN_COUNTED: usize = 4 << 10;
/// Maximum bytes sent in one turn. The host reports congestion only after a turn, and closes a
/// connection that has 16 MiB queued.
const MAX_BURST: usize = 4 << 20;
/// Delay that gathers several reasons to wake up into one turn.
const SOON: Duration = Duration::from_millis(1);

/// The number that a request has on the wire.
fn number_of(request: RequestId) -> u64 {
    request.0 % CALL_NUMBERS
}

/// What a program requests of another one.
#[derive(Debug)]
struct RequestBody {
    kind: CallKind,
    payload: Bytes,
}

/// A request that waits for its reply.
#[derive(Clone, Copy, Debug)]
struct PendingCall {
    request: RequestId,
    to: Addr,
    /// None if it goes to this peer's own program.
    conn: Option<Conn>,
    deadline: Time,
    /// Whether its reply has arrived, and waits for its past.
    is_answered: bool,
    is_ordered: bool,
}

/// A connection that this peer has opened.
#[derive(Debug)]
struct CallConnection {
    to: Addr,
    since: Time,
    /// When it will be closed, unless there are further requests.
    until: Time,
    /// Whether a caller has given up a request on it.
    has_abandoned: bool,
}

/// The requests of this peer's program, and its replies to other programs.
#[derive(Debug, Default)]
pub(super) struct DirectCalls {
    /// Whether the program accepts requests.
    is_serving: bool,
    /// The requests that wait for a reply, by their number.
    pending: BTreeMap<u64, PendingCall>,
    /// The number of pending requests for each member.
    pending_at: BTreeMap<Addr, usize>,
    /// The connection for new requests to each member.
    routes: BTreeMap<Addr, Conn>,
    /// The connections that this peer has opened, including those that are no longer routes.
    opened: BTreeMap<Conn, CallConnection>,
    outbox: CallOutbox,
    alarm: Alarm,
}

impl DirectCalls {
    pub(crate) fn wake_at(&self) -> Option<Time> {
        earliest([self.alarm.next(), self.outbox.alarm.next()])
    }

    /// Handles a command of the program, as a caller or as the receiver of requests. `past` names
    /// this peer's writes so far. The other peer holds a request or reply back until it has them.
    pub(crate) fn command(&mut self, cx: &mut Context, command: CallCommand, past: VersionVector) {
        match command {
            CallCommand::Call { request, to, kind, payload, limit, is_ordered } => {
                let past = is_ordered.then_some(past);
                let body = RequestBody { kind, payload };
                self.call(cx, request, to, body, limit.min(MAX_REPLY_TIMEOUT), past);
            }
            CallCommand::Cancel { request } => {
                self.abandon(cx, number_of(request), "it was cancelled")
            }

            // The program receives requests, and answers, drops or refuses each.
            CallCommand::Serve => self.is_serving = true,
            CallCommand::Reply { to, payload } => {
                self.answer(cx, to, Call::Reply { number: to.number, result: Ok(payload) }, past);
            }
            CallCommand::Dropped { to } => {
                self.answer(cx, to, Call::Dropped { number: to.number }, VersionVector::new())
            }
            CallCommand::Refuse { requests, why } => {
                for to in requests {
                    self.refuse(cx, to, why.clone());
                }
            }
        }
    }

    /// Whether the caller of a request that the program has received can still get the reply.
    pub(crate) fn is_awaited(&self, cx: &Context, ReplyTo { conn, number, .. }: ReplyTo) -> bool {
        match conn {
            Some(conn) => cx.connections.get(conn).is_some(),
            None => self.pending.contains_key(&number),
        }
    }

    /// Sends a request of this peer's program to the member `to`. The program gets the reply, or an
    /// error after the time `limit`. The receiver holds the request back until it has the writes in
    /// `past`. With None the request is unordered: neither it nor its reply waits for writes.
    fn call(
        &mut self,
        cx: &mut Context,
        request: RequestId,
        to: Addr,
        body: RequestBody,
        limit: Duration,
        past: Option<VersionVector>,
    ) {
        if let Some(why) = self.refusal(to, limit) {
            let result = Err(CallError::Undelivered(Undelivered::Other(why)));
            return cx.turn().reply(CallReply::Ended { request, result, is_incomplete: false });
        }

        // The request is pending until its reply or its deadline.
        let number = number_of(request);
        let deadline = cx.now() + limit;
        self.alarm.set_earlier(deadline);
        let conn = if to == cx.me() { None } else { Some(self.route(cx, to)) };
        let is_ordered = past.is_some();
        let pending = PendingCall { request, to, conn, deadline, is_answered: false, is_ordered };
        self.pending.insert(number, pending);
        *self.pending_at.entry(to).or_default() += 1;

        // A request to this peer itself goes straight to its program.
        let Some(conn) = conn else {
            let reply_to = ReplyTo { conn: None, number, limit };
            return self.pass_to_program(cx, reply_to, to, body, false);
        };

        // The connection stays open for the reply, and for a while for further requests.
        if let Some(opened) = self.opened.get_mut(&conn) {
            opened.until = opened.until.max(deadline).max(cx.now() + REPLY_TIMEOUT);
        }
        let message = Call::Request { number, limit, kind: body.kind, payload: body.payload };
        self.send(cx, Outgoing { conn, message, past: past.unwrap_or_default(), deadline });
    }

    /// Why this peer does not send a further request to a member. None if it does.
    fn refusal(&self, to: Addr, limit: Duration) -> Option<String> {
        let at_member = self.pending_at.get(&to).copied().unwrap_or(0);
        if at_member >= MAX_PENDING {
            Some(format!("{MAX_PENDING} requests wait for replies from {to}; send fewer at once"))
        } else if self.pending.len() >= MAX_PENDING_IN_ALL {
            Some(format!("{MAX_PENDING_IN_ALL} requests wait for replies; send fewer at once"))
        } else if limit.is_zero() {
            Some("the time limit is zero".to_owned())
        } else {
            None
        }
    }

    /// Returns the connection for a request to this member, and opens one if necessary.
    fn route(&mut self, cx: &mut Context, to: Addr) -> Conn {
        // After a suspension of this process, a request may come before the overdue timer that
        // closes the connection. So its end is checked here too.
        let now = cx.now();
        if let Some(conn) = self.routes.get(&to)
            && self.opened.get(conn).is_some_and(|opened| now < opened.until)
        {
            return *conn;
        }

        // Each connection takes a descriptor, so beyond the limit an idle one makes room.
        if self.opened.len() >= MAX_KEPT {
            let busy = self.busy();
            if let Some(&idle) = self.opened.keys().find(|conn| !busy.contains(conn)) {
                self.close(cx, idle);
            }
        }

        // Requests wait in the outbox until the connection is open. The caller moves its end
        // (`until`) from now to the request's deadline or later.
        let conn = cx.dial(to, Purpose::Ask, Dial::Calls(to));
        self.outbox.blocked.insert(conn);
        self.routes.insert(to, conn);
        self.opened
            .insert(conn, CallConnection { to, since: now, until: now, has_abandoned: false });
        conn
    }

    /// The connections on which a request waits for its reply.
    fn busy(&self) -> BTreeSet<Conn> {
        self.pending.values().filter_map(|call| call.conn).collect()
    }

    /// Sends or queues a request or a reply. If too much is queued then, the connection with the
    /// most is closed.
    fn send(&mut self, cx: &mut Context, outgoing: Outgoing) {
        self.outbox.send_or_keep(cx, outgoing);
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
    pub(crate) fn stop(&mut self, cx: &mut Context) {
        for outgoing in std::mem::take(&mut self.outbox).unsent {
            if matches!(outgoing.message, Call::Reply { .. }) {
                outgoing.transmit(cx);
            }
        }
    }

    /// Handles the result of dialling a member.
    pub(crate) fn dial_ended(
        &mut self,
        cx: &mut Context,
        Remote { conn, addr: to }: Remote,
        result: OpenResult,
    ) {
        match result {
            Ok(_) => {
                cx.connections.insert(conn, Session::CallsSent(to));
                self.relieved(cx, conn);
            }
            Err(error) => self.connection_lost(cx, conn, &error.to_string()),
        }
    }

    /// Handles a message over a connection that a caller has opened. Anything but a request is a
    /// breach. The returned request waits for its past, and then has to be passed to `deliver`.
    pub(crate) fn request_received(
        &mut self,
        cx: &mut Context,
        Remote { conn, addr: from }: Remote,
        message: Call,
    ) -> Result<ReceivedCall, Breach> {
        let call @ Call::Request { limit, .. } = within_limit(message)? else { return Err(Breach) };
        let time_left = limit.min(MAX_REPLY_TIMEOUT);

        // The session counts as idle from the latest deadline of its requests on.
        let mut since = cx.now() + time_left;
        if let Some(Session::CallsReceived { since: earlier, .. }) = cx.connections.get(conn) {
            since = since.max(earlier);
        }
        cx.connections.insert_short(cx.now(), conn, Session::CallsReceived { from, since });

        Ok(ReceivedCall { from, conn, call, at: cx.now(), time_left, is_ordered: true })
    }

    /// Handles a message over a connection that this peer has opened. Anything but an answer is a
    /// breach. Returns None if no request waits for the answer. Otherwise the answer waits for its
    /// past, and then has to be passed to `deliver`.
    pub(crate) fn reply_received(
        &mut self,
        cx: &Context,
        Remote { conn, addr: from }: Remote,
        message: Call,
    ) -> Result<Option<ReceivedCall>, Breach> {
        let call = within_limit(message)?;
        let (Call::Reply { number, .. } | Call::Dropped { number }) = call else {
            return Err(Breach);
        };

        // Only the first answer counts, and only over the connection of the request.
        let Some(pending) = self.pending.get_mut(&number) else { return Ok(None) };
        if pending.conn != Some(conn) || pending.is_answered {
            return Ok(None);
        }
        pending.is_answered = true;

        Ok(Some(ReceivedCall {
            from,
            conn,
            call,
            at: cx.now(),
            time_left: pending.deadline.since(cx.now()),
            is_ordered: pending.is_ordered,
        }))
    }

    /// Gives the program a request or a reply that has arrived.
    pub(crate) fn deliver(
        &mut self,
        cx: &mut Context,
        received: ReceivedCall,
        is_incomplete: bool,
    ) {
        let ReceivedCall { from, conn, call, at, time_left, .. } = received;
        match call {
            // A caller closes its connection once it has given up.
            Call::Request { .. } if cx.connections.get(conn).is_none() => {}
            Call::Request { number, kind, payload, .. } => {
                let limit = time_left.saturating_sub(cx.now().since(at));
                let reply_to = ReplyTo { conn: Some(conn), number, limit };
                let body = RequestBody { kind, payload };
                self.pass_to_program(cx, reply_to, from, body, is_incomplete);
            }
            answer => self.complete(cx, Some(conn), answer, is_incomplete),
        }
    }

    /// Gives the program a request, or refuses it if this peer stops or the program accepts none.
    fn pass_to_program(
        &mut self,
        cx: &mut Context,
        reply_to: ReplyTo,
        from: Addr,
        RequestBody { kind, payload }: RequestBody,
        is_incomplete: bool,
    ) {
        if cx.own.is_stopping() {
            self.refuse(cx, reply_to, Undelivered::Other("that peer is leaving".to_owned()));
        } else if self.is_serving {
            cx.turn().reply(CallReply::Called { reply_to, from, kind, payload, is_incomplete });
        } else {
            self.refuse(cx, reply_to, Undelivered::NotServed);
        }
    }

    /// Sends the reason why a request gets no reply.
    fn refuse(&mut self, cx: &mut Context, to: ReplyTo, why: Undelivered) {
        let answer = Call::Reply { number: to.number, result: Err(why) };
        self.answer(cx, to, answer, VersionVector::new());
    }

    /// Sends an answer to the caller of a request, which may be this peer's own program.
    fn answer(&mut self, cx: &mut Context, to: ReplyTo, answer: Call, past: VersionVector) {
        let Some(conn) = to.conn else { return self.complete(cx, None, answer, false) };

        // The caller may have given up, and closed the connection.
        if cx.connections.get(conn).is_some() {
            let deadline = cx.now() + to.limit;
            self.send(cx, Outgoing { conn, message: answer, past, deadline });
        }
    }

    /// Ends a request with the answer that has come over `conn`, or from this peer's own program
    /// (None). The answer is ignored if the request has ended, or was sent another way.
    /// `is_incomplete` flags a reply whose sender's earlier writes are still missing here.
    fn complete(
        &mut self,
        cx: &mut Context,
        conn: Option<Conn>,
        answer: Call,
        is_incomplete: bool,
    ) {
        let (number, result) = match answer {
            Call::Reply { number, result } => (number, result.map_err(CallError::Undelivered)),
            Call::Dropped { number } => (
                number,
                Err(CallError::Unanswered("the other program has dropped the request".to_owned())),
            ),
            Call::Request { .. } => return,
        };

        if self.pending.get(&number).is_some_and(|call| call.conn == conn) {
            self.end(cx, number, result, is_incomplete);
        }
    }

    /// Ends a pending request, and passes its result to the program. `is_incomplete` flags a reply
    /// that is delivered although earlier writes of its sender are still missing here.
    fn end(
        &mut self,
        cx: &mut Context,
        number: u64,
        result: Result<Bytes, CallError>,
        is_incomplete: bool,
    ) {
        let Some(PendingCall { request, to, conn, .. }) = self.pending.remove(&number) else {
            return;
        };
        match self.pending_at.get_mut(&to) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.pending_at.remove(&to)),
        }

        cx.turn().reply(CallReply::Ended { request, result, is_incomplete });

        // A connection on which a caller has given up a request is closed once no other request
        // waits on it. This may have been the last one, so the timer checks that.
        let opened = conn.and_then(|conn| self.opened.get(&conn));
        if opened.is_some_and(|opened| opened.has_abandoned) {
            self.alarm.set_earlier(cx.now() + SOON);
        }
    }

    /// Ends a request without a reply. If it is still unsent, it is never sent.
    fn abandon(&mut self, cx: &mut Context, number: u64, why: &str) {
        let Some(conn) = self.pending.get(&number).map(|call| call.conn) else { return };
        if let Some(opened) = conn.and_then(|conn| self.opened.get_mut(&conn)) {
            opened.has_abandoned = true;
        }

        // The error shows the program whether the other one may have got the request.
        let was_unsent = self.outbox.withdraw(number);
        let error = if was_unsent {
            CallError::Undelivered(Undelivered::Other(why.to_owned()))
        } else {
            CallError::Unanswered(why.to_owned())
        };
        self.end(cx, number, Err(error), false);
    }

    /// Abandons each pending request that `matches`.
    fn abandon_all(&mut self, cx: &mut Context, why: &str, matches: impl Fn(&PendingCall) -> bool) {
        let matching = self.pending.iter().filter(|(_, call)| matches(call));
        let numbers: Vec<u64> = matching.map(|(number, _)| *number).collect();
        for number in numbers {
            self.abandon(cx, number, why);
        }
    }

    /// Holds messages back while the queue of their connection is full.
    pub(crate) fn congested(&mut self, conn: Conn) {
        self.outbox.blocked.insert(conn);
    }

    /// Sends the messages that were held back for this connection.
    pub(crate) fn relieved(&mut self, cx: &mut Context, conn: Conn) {
        if self.outbox.blocked.remove(&conn) {
            self.outbox.retry(cx);
        }
    }

    /// Forgets a connection, and fails the requests that were sent over it.
    pub(crate) fn connection_lost(&mut self, cx: &mut Context, conn: Conn, why: &str) {
        self.opened.remove(&conn);
        self.routes.retain(|_, route| *route != conn);
        self.abandon_all(cx, why, |call| call.conn == Some(conn) && !call.is_answered);
        self.outbox.forget(conn);
    }

    /// Replaces the connections on which this peer's program has given up a request, and closes
    /// each once no request waits on it. Such a connection may be stuck. And only its end shows the
    /// other peer that it need not work on those requests any more.
    fn replace_abandoned(&mut self, cx: &mut Context) {
        let abandoned = self.opened.iter().filter(|(_, opened)| opened.has_abandoned);
        let abandoned: Vec<_> =
            abandoned.map(|(conn, opened)| (*conn, opened.to, opened.since)).collect();
        if abandoned.is_empty() {
            return;
        }

        let busy = self.busy();
        for (conn, to, since) in abandoned {
            if cx.now() < since + MIN_CONNECTION_AGE {
                // Each new connection takes a port of the host, so a young one is replaced only
                // later.
                self.alarm.set_earlier(since + MIN_CONNECTION_AGE);
            } else if !busy.contains(&conn) {
                self.close(cx, conn);
            } else if self.routes.get(&to) == Some(&conn) && self.may_open_another(to) {
                // Other requests still wait on the connection. The next one opens a new connection.
                self.routes.remove(&to);
            }
        }
    }

    fn may_open_another(&self, to: Addr) -> bool {
        self.opened.values().filter(|opened| opened.to == to).count() < MAX_CONNECTIONS_TO_MEMBER
    }

    /// Times requests out, closes idle connections, and continues to send.
    pub(crate) fn wake(&mut self, cx: &mut Context) {
        let now = cx.now();
        self.alarm.cancel();
        self.outbox.alarm.cancel();

        if self.pending.values().any(|call| call.deadline <= now) {
            cx.turn().timed_out("reply");
        }
        self.abandon_all(cx, "no answer in time", |call| call.deadline <= now);

        while let Some((&idle, _)) = self.opened.iter().find(|(_, opened)| opened.until <= now) {
            self.close(cx, idle);
        }

        // A connection on which a request was given up may be stuck, so later requests get a new
        // one.
        self.replace_abandoned(cx);

        self.outbox.retry(cx);

        // The timer fires again at the next deadline of a request, or the next end of a connection.
        let deadlines = self.pending.values().map(|call| call.deadline);
        let ends = self.opened.values().map(|opened| opened.until);
        if let Some(next) = deadlines.chain(ends).min() {
            self.alarm.set_earlier(next);
        }
    }
}

/// A request or a reply that is about to be sent.
#[derive(Debug)]
struct Outgoing {
    conn: Conn,
    message: Call,
    past: VersionVector,
    /// The time by which its caller will have given up.
    deadline: Time,
}

impl Outgoing {
    fn transmit(self, cx: &mut Context) {
        cx.turn().send(self.conn, Ordered::Call(self.message, self.past));
    }

    fn counted_size(&self) -> usize {
        self.message.payload_size().max(MIN_COUNTED)
    }
}

/// Sends requests and replies no faster than their connections take them.
#[derive(Debug, Default)]
struct CallOutbox {
    /// When to send again, or to drop messages that have waited too long.
    alarm: Alarm,
    /// Connections that are still being opened, or are congested.
    blocked: BTreeSet<Conn>,
    /// Unsent messages, oldest first.
    unsent: VecDeque<Outgoing>,
    /// Counted size of the unsent messages.
    bytes: usize,
    /// The time of the latest turn that has sent something.
    burst_at: Time,
    /// The bytes sent in that turn.
    burst_bytes: usize,
}

impl CallOutbox {
    /// The connection with the most unsent bytes, if all together exceed the limit.
    fn overflowing(&self) -> Option<Conn> {
        if self.bytes <= MAX_UNSENT {
            return None;
        }

        let mut sizes: BTreeMap<Conn, usize> = BTreeMap::new();
        for outgoing in &self.unsent {
            *sizes.entry(outgoing.conn).or_default() += outgoing.counted_size();
        }
        sizes.into_iter().max_by_key(|(_, size)| *size).map(|(conn, _)| conn)
    }

    /// Drops expired messages, and sends as many of the others as possible.
    fn retry(&mut self, cx: &mut Context) {
        self.bytes = 0;
        for outgoing in std::mem::take(&mut self.unsent) {
            if cx.now() < outgoing.deadline {
                self.send_or_keep(cx, outgoing);
            }
        }
    }

    /// Sends a message, or keeps it if its connection is blocked or this turn has sent enough.
    fn send_or_keep(&mut self, cx: &mut Context, mut outgoing: Outgoing) {
        let now = cx.now();
        let sent_in_turn = if self.burst_at == now { self.burst_bytes } else { 0 };
        let is_turn_full = sent_in_turn >= MAX_BURST;

        if !is_turn_full && !self.blocked.contains(&outgoing.conn) {
            self.burst_at = now;
            self.burst_bytes = sent_in_turn + outgoing.message.payload_size();

            // A request names the time for which its caller still waits.
            if let Call::Request { limit, .. } = &mut outgoing.message {
                *limit = outgoing.deadline.since(now);
            }
            return outgoing.transmit(cx);
        }

        // A message that only the limit of this turn holds back is tried again in the next turn. By
        // then the host has reported any congestion. At its deadline an unsent message is dropped.
        if is_turn_full {
            self.alarm.set_earlier(now + SOON);
        }
        self.alarm.set_earlier(outgoing.deadline);
        self.bytes += outgoing.counted_size();
        self.unsent.push_back(outgoing);
    }

    /// Removes a request. Returns false if it has been sent.
    fn withdraw(&mut self, wanted: u64) -> bool {
        let index = self.unsent.iter().position(
            |outgoing| matches!(outgoing.message, Call::Request { number, .. } if number == wanted),
        );
        let Some(request) = index.and_then(|at| self.unsent.remove(at)) else { return false };
        self.bytes -= request.counted_size();
        true
    }

    /// Drops the unsent messages of a connection that has ended.
    fn forget(&mut self, conn: Conn) {
        self.blocked.remove(&conn);
        self.unsent.retain(|outgoing| outgoing.conn != conn);
        self.bytes = self.unsent.iter().map(Outgoing::counted_size).sum();
    }
}

/// Returns a received message, or a breach if its payload is too long.
fn within_limit(message: Call) -> Result<Call, Breach> {
    if message.payload_size() <= MAX_PAYLOAD { Ok(message) } else { Err(Breach) }
}
