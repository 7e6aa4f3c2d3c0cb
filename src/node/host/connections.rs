//! The table of a host's connections, and the encoding of what is sent over them.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};

use super::connection::{Connection, Flushed};
use super::connection_limits::ConnectionSlots;
use super::inbox::{Hosted, Inbound};
use super::log::HostLog;
use super::queue::Priority;
use crate::net::codec::{
    DecodeError, EncodeError, Encoder, Numbering, ProtocolVersion, VersionRange,
};
use crate::net::handshake::{self, Established};
use crate::net::secure::Security;
use crate::net::transport::Transport;
use crate::proto::base::address::Addr;
use crate::proto::machine::Conn;
use crate::proto::machine::interface::{DialLimits, Input, OpenFailure};
use crate::proto::message::{Envelope, Hello, Purpose, Response, Role, Welcome};

/// An incoming connection that the machine has not answered yet.
struct Unanswered {
    opened: Established,
    /// The address that the caller has named in its hello.
    peer: Addr,
    role: Role,
    slots: ConnectionSlots,
}

/// The connections of a host, by number: those that are open, those that are being opened, and
/// incoming ones that the machine has not answered yet.
///
/// The log is flushed before closing a connection or writing to one in mid-turn. An operator who
/// sees the effect at the other end then finds the reason already logged.
pub(super) struct Conns<M: Hosted> {
    pub inbox: mpsc::Sender<Inbound<M>>,
    transport: Transport,
    /// Set if links are encrypted.
    pub security: Option<Security>,
    /// Number of open connections above which only probes are accepted.
    max_open: usize,
    pub open: BTreeMap<Conn, Box<Connection<M>>>,
    unanswered: BTreeMap<Conn, Unanswered>,
    dialling: BTreeMap<Conn, AbortHandle>,
    last_incoming_number: Conn,
    /// Open connections to be flushed at the end of the turn.
    dirty: Vec<Conn>,
    encoder: Encoder,
    /// Tasks that send the remaining messages of closed connections.
    closing_tasks: JoinSet<()>,
}

impl<M: Hosted> Conns<M> {
    /// Creates an empty connection table, which will accept up to `max_open` lasting connections.
    /// Reader tasks will deliver their messages to `inbox`.
    pub(crate) fn new(
        inbox: mpsc::Sender<Inbound<M>>,
        transport: Transport,
        security: Option<Security>,
        max_open: usize,
    ) -> Self {
        Self {
            inbox,
            transport,
            security,
            max_open,
            open: BTreeMap::new(),
            unanswered: BTreeMap::new(),
            dialling: BTreeMap::new(),
            // Incoming connections get odd numbers. The machine gives even ones to those that it
            // opens.
            last_incoming_number: 1,
            dirty: Vec::new(),
            encoder: Encoder::default(),
            closing_tasks: JoinSet::new(),
        }
    }

    /// Whether a connection is open.
    pub(crate) fn is_open(&self, conn: Conn) -> bool {
        self.open.contains_key(&conn)
    }

    /// The protocol version of a connection. None if it is not open.
    pub(crate) fn version(&self, conn: Conn) -> Option<ProtocolVersion> {
        self.open.get(&conn).map(|connection| connection.version)
    }

    /// The address of the other side. None if the connection is not open.
    pub(crate) fn peer(&self, conn: Conn) -> Option<Addr> {
        self.open.get(&conn).map(|connection| connection.peer)
    }

    /// Number of bytes in each open connection's send queue.
    pub(crate) fn waiting(&self) -> BTreeMap<Conn, usize> {
        self.open.iter().map(|(conn, connection)| (*conn, connection.waiting())).collect()
    }

    /// Accepts an incoming connection, and gives it a number. None if there is no room.
    pub(crate) fn accept(
        &mut self,
        opened: Established,
        hello: &Hello,
        slots: ConnectionSlots,
    ) -> Option<Conn> {
        // A probe is always accepted. It only checks whether this process runs, and ends with the
        // answer.
        if self.open.len() >= self.max_open && hello.purpose != Purpose::Probe {
            return None;
        }

        self.last_incoming_number += 2;
        let conn = self.last_incoming_number;
        debug_assert!(conn % 2 == 1, "even numbers are the machine's");
        let unanswered = Unanswered { opened, peer: hello.from, role: hello.role, slots };
        self.unanswered.insert(conn, unanswered);
        Some(conn)
    }

    /// Handles the result of a dial. Returns the input for the machine. None if the machine has
    /// given up the attempt.
    pub(crate) fn dialled(
        &mut self,
        conn: Conn,
        result: Result<(Established, Welcome), OpenFailure>,
    ) -> Option<Input<M::Command>> {
        self.dialling.remove(&conn)?;
        Some(match result {
            Ok((opened, welcome)) => {
                self.note_partner(welcome.role, &opened);

                let version = opened.version;
                let inbox = self.inbox.clone();
                // Only incoming connections count against the limits of an address or identity.
                let slots = ConnectionSlots::default();
                let connection = Connection::new(conn, welcome.from, opened, inbox, slots);
                self.open.insert(conn, Box::new(connection));
                Input::Opened { conn, welcome, version }
            }
            Err(error) => Input::OpenFailed { conn, error },
        })
    }

    /// Notes the other end of a connection that was welcomed, for a node that chooses its address.
    fn note_partner(&self, role: Role, opened: &Established) {
        if let Some(partners) = &self.transport.partners {
            partners.add(role, opened.stream.remote.ip());
        }
    }

    /// Starts to read from a connection, if the machine has kept it open. Most probes are already
    /// closed at this point, and starting a reader would cost more than the probe.
    pub(crate) fn listen(&mut self, conn: Conn) {
        if let Some(connection) = self.open.get_mut(&conn) {
            connection.listen();
        }
    }

    /// Opens a connection in a task of its own, which reports the result to the inbox. `hints` are
    /// addresses to try after those from DNS. The TCP connection has to be accepted `within` that
    /// time. A busy process then gets the extra time `patience` to answer the hello.
    pub(crate) fn open(
        &mut self,
        conn: Conn,
        to: Addr,
        hints: Vec<SocketAddr>,
        hello: Hello,
        limits: DialLimits,
    ) {
        debug_assert!(
            !self.is_open(conn) && !self.dialling.contains_key(&conn),
            "a number is used twice"
        );

        let inbox = self.inbox.clone();
        let security = self.security.clone();
        let transport = self.transport.clone();
        let task = tokio::spawn(async move {
            let security = security.as_ref();
            let result = handshake::greet(&transport, to, hints, &hello, limits, security).await;
            let _ = inbox.send(Inbound::Dialled { conn, result }).await;
        });
        self.dialling.insert(conn, task.abort_handle());
    }

    /// Answers an incoming connection. If the answer is a refusal, the connection is closed after
    /// it.
    pub(crate) fn answer(&mut self, log: &mut HostLog, conn: Conn, answer: &Response) {
        let Some(Unanswered { opened, peer, role, slots }) = self.unanswered.remove(&conn) else {
            return;
        };
        let me = self.security.as_ref().map(Security::identity);
        let Ok(bytes) = handshake::response_bytes(me.as_ref(), answer, opened.version) else {
            return;
        };

        if answer.is_welcome() {
            self.note_partner(role, &opened);
        }

        let mut connection = Connection::new(conn, peer, opened, self.inbox.clone(), slots);
        connection.queue_answer(&bytes, answer.is_welcome());
        if answer.is_welcome() {
            self.open.insert(conn, Box::new(connection));
            self.mark(conn);
        } else {
            self.close_after_queue(log, connection);
        }
    }

    /// Restores the names of replicas in a received message that has their numbers. Other messages
    /// stay as they are.
    pub(crate) fn restore(
        &mut self,
        conn: Conn,
        message: Envelope,
    ) -> Result<Envelope, DecodeError> {
        let Envelope::Numbered(_) = message else { return Ok(message) };
        match self.open.get_mut(&conn) {
            Some(connection) => {
                connection.numbers.get_or_insert_default().received.restore(message)
            }
            None => Ok(message),
        }
    }

    /// Queues one message for several connections, in its numbered form where there is one.
    ///
    /// # Errors
    ///
    /// If the message cannot be encoded in one of these versions. Then no connection of that
    /// version gets it.
    pub(crate) fn send(
        &mut self,
        log: &mut HostLog,
        conns: &[Conn],
        message: &Envelope,
    ) -> Result<(), EncodeError> {
        if !Numbering::applies_to(message) {
            return self.send_as_it_is(log, conns, message);
        }

        // Each link has its own numbers, so the message is encoded for each.
        for conn in conns {
            self.send_numbered(log, *conn, message)?;
        }
        Ok(())
    }

    /// Queues a message of the store in its short form. That replaces each replica's name by a
    /// number, which the first message with that name assigns for this connection.
    fn send_numbered(
        &mut self,
        log: &mut HostLog,
        conn: Conn,
        message: &Envelope,
    ) -> Result<(), EncodeError> {
        let link = self.open.get_mut(&conn);
        let numbered =
            link.and_then(|link| link.numbers.get_or_insert_default().sent.shorten(message));
        let result = self.send_as_it_is(log, &[conn], numbered.as_ref().unwrap_or(message));

        // A message that could not be encoded is not sent, so the other side never learns the
        // numbers that it has assigned. The numbering then begins anew.
        if result.is_err()
            && let Some(link) = self.open.get_mut(&conn)
            && let Some(numbers) = &mut link.numbers
        {
            numbers.sent = Numbering::default();
        }
        result
    }

    /// Queues a message for those of these connections that are open, and marks them to be flushed.
    /// It is encoded once for each protocol version in use, so nearly always just once.
    fn send_as_it_is(
        &mut self,
        log: &mut HostLog,
        conns: &[Conn],
        message: &Envelope,
    ) -> Result<(), EncodeError> {
        let priority = if message.goes_ahead() { Priority::Urgent } else { Priority::Data };
        for version in VersionRange::ours().each() {
            let is_in_use = conns.iter().any(|conn| self.version(*conn) == Some(version));
            if !is_in_use {
                continue;
            }
            let frame = match self.encoder.encode_envelope(message, version) {
                // This protocol version does not support the message, so skip its connections.
                Err(EncodeError::Version(_)) => continue,
                frame => frame?,
            };

            for conn in conns {
                let Some(connection) = self.open.get_mut(conn) else { continue };
                if connection.version != version {
                    continue;
                }

                // If the queue is full, `queue` writes to the socket at once. The log is written
                // first, because it must have each event before another process can see it.
                if connection.is_full_for(&frame) {
                    log.flush();
                }
                connection.queue(&frame, priority);
                if connection.mark_dirty() {
                    self.dirty.push(*conn);
                }
            }
        }
        Ok(())
    }

    /// Marks a connection to be flushed at the end of the turn.
    pub(crate) fn mark(&mut self, conn: Conn) {
        if let Some(connection) = self.open.get_mut(&conn)
            && connection.mark_dirty()
        {
            self.dirty.push(conn);
        }
    }

    /// Records that a blocked connection accepts bytes again.
    pub(crate) fn writable(&mut self, conn: Conn) {
        if let Some(connection) = self.open.get_mut(&conn) {
            connection.writable();
            self.mark(conn);
        }
    }

    /// Flushes one connection that has new bytes. None if there is no such connection.
    pub(crate) fn flush_next(&mut self) -> Option<(Conn, Flushed)> {
        while let Some(conn) = self.dirty.pop() {
            if let Some(connection) = self.open.get_mut(&conn) {
                return Some((conn, connection.flush()));
            }
        }
        None
    }

    /// Closes a connection after its queue is sent, or gives up opening it.
    pub(crate) fn close(&mut self, log: &mut HostLog, conn: Conn) {
        if let Some(task) = self.dialling.remove(&conn) {
            task.abort();
        }
        if let Some(connection) = self.open.remove(&conn) {
            self.close_after_queue(log, *connection);
        }
    }

    /// Drops a connection that has ended. Returns false if it was not open.
    pub(crate) fn remove_ended(&mut self, log: &mut HostLog, conn: Conn) -> bool {
        let Some(connection) = self.open.remove(&conn) else { return false };
        // Flush first, so that the reason is logged by the time the other side sees the close.
        log.flush();
        drop(connection);
        true
    }

    fn close_after_queue(&mut self, log: &mut HostLog, connection: Connection<M>) {
        // Flush first, so that the reason is logged by the time the other side sees the close. A
        // connection that sent nothing was a probe, whose close needs no explanation.
        if !connection.is_silent() {
            log.flush();
        }
        if let Some(farewell) = connection.close() {
            self.closing_tasks.spawn(farewell);
        }
    }

    /// Reaps the finished tasks of closed connections.
    pub(crate) fn reap_closing_tasks(&mut self) {
        while self.closing_tasks.try_join_next().is_some() {}
    }

    /// Closes all open connections, and gives up those that are being opened.
    pub(crate) fn close_all(&mut self, log: &mut HostLog) {
        self.abort_dials();
        for connection in std::mem::take(&mut self.open).into_values() {
            self.close_after_queue(log, *connection);
        }
    }

    /// Drops all open and closing connections, and sends nothing more over them. Returns the open
    /// ones.
    pub(crate) fn drop_all(&mut self) -> Vec<Conn> {
        self.closing_tasks.abort_all();
        std::mem::take(&mut self.open).into_keys().collect()
    }

    /// Waits until the last messages of all closed connections are sent.
    pub(crate) async fn wait_until_closed(&mut self) {
        while self.closing_tasks.join_next().await.is_some() {}
    }

    fn abort_dials(&self) {
        for handle in self.dialling.values() {
            handle.abort();
        }
    }
}

impl<M: Hosted> Drop for Conns<M> {
    fn drop(&mut self) {
        self.abort_dials();
    }
}
