//! One open connection: a bounded queue of outgoing messages, and batches of incoming ones.
//!
//! The messages of one turn are sent together. A slow reader delays no other connection, because
//! only its own queue waits for it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::AsyncReadExt;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout};
use tokio_util::codec::LengthDelimitedCodec;
use tokio_util::task::AbortOnDropHandle;

use super::connection_limits::ConnectionSlots;
use super::inbox::{Hosted, Inbound};
use super::queue::{Priority, SendQueue};
use crate::net::codec::{self, Frame, Naming, Numbering, ProtocolVersion};
use crate::net::handshake::Established;
use crate::net::secure::{Admission, Opener};
use crate::net::stream::{ReadHalf, Stream, WriteHalf};
use crate::proto::base::address::Addr;
use crate::proto::machine::Conn;
use crate::proto::message::Envelope;

/// Queued bytes above which the connection is congested. Gossip is then announced over it instead
/// of pushed.
const HIGH_WATER: usize = 256 << 10;
/// Queued bytes below which a congested connection counts as free again.
const LOW_WATER: usize = 32 << 10;
/// Queued bytes above which the connection is closed, because the other side does not read. This is
/// several times the longest answer.
const MAX_QUEUE: usize = 16 << 20;
/// Bytes requested in one read.
const READ_SIZE: usize = 32 << 10;
/// Maximum number of messages that are given to the machine at once.
const BATCH: usize = 256;
/// Maximum number of batches of one connection that wait for the machine. Further messages wait in
/// the socket of the connection. Otherwise a connection with many or expensive messages would delay
/// all others.
const BATCHES: usize = 2;
/// Interval at which the machine is notified of a message that takes long to arrive.
const ARRIVING_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum time for writing the last messages, and then for the other side to close as well.
/// Closing while bytes are unread would reset the connection, and could lose the last messages.
const LINGER: Duration = Duration::from_millis(500);

/// The effect of a flush on the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flushed {
    /// Nothing to report.
    Quiet,
    /// The queue has passed the high-water mark.
    Congested,
    /// A congested queue is nearly empty again.
    Relieved,
    /// The connection has failed. The reason is set if the other side did something wrong.
    Broken(Option<&'static str>),
}

/// The messages that this side has sent since the connection was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SentSoFar {
    Nothing,
    /// The answer to the handshake, and nothing else.
    Answer,
    More,
}

/// The receiving side of a connection, until the reader task starts.
#[derive(Debug)]
struct Unread {
    source: ByteSource,
    /// The bytes that have arrived after the handshake.
    buffer: BytesMut,
}

/// The numbers that stand for the names of replicas in the store's messages on one link.
#[derive(Debug, Default)]
pub(super) struct ReplicaNumbers {
    pub sent: Numbering,
    pub received: Naming,
}

/// The sending side of a connection.
#[derive(Debug)]
pub(super) struct Connection<M: Hosted> {
    conn: Conn,
    write: Arc<WriteHalf>,
    queue: SendQueue,
    congested: bool,
    /// Set while the socket is blocked. This task notifies the host when the socket accepts bytes
    /// again.
    blocked: Option<AbortOnDropHandle<()>>,
    /// Set when a frame was dropped because the queue was full. The next flush reports the
    /// connection as broken.
    overfull: bool,
    inbox: mpsc::Sender<Inbound<M>>,
    unread: Option<Unread>,
    /// Dropping this ends the reader, because its messages are no longer needed.
    reader: Option<oneshot::Sender<()>>,
    sent: SentSoFar,
    /// Guards that count this connection against the per-address and per-identity limits until
    /// dropped.
    _slots: ConnectionSlots,
    /// Whether the connection is to be flushed at the end of the turn.
    dirty: bool,
    /// The other side's self-reported address, for the log.
    pub peer: Addr,
    /// The protocol version of the connection.
    pub version: ProtocolVersion,
    /// Only links use them.
    pub numbers: Option<Box<ReplicaNumbers>>,
    /// If the link is encrypted, the network keys that the other side has proved.
    pub admission: Option<Admission>,
}

impl<M: Hosted> Connection<M> {
    /// Takes over an open connection. Nothing is read from it before [`Connection::listen`].
    pub(crate) fn new(
        conn: Conn,
        peer: Addr,
        opened: Established,
        inbox: mpsc::Sender<Inbound<M>>,
        slots: ConnectionSlots,
    ) -> Self {
        let Established { stream: Stream { read, write, .. }, rest, session, version } = opened;

        // The session of an encrypted link is split between the two directions.
        let mut queue = SendQueue::default();
        let mut decryption = None;
        let mut admission = None;
        if let Some(encrypted) = session {
            let (session, sealed) = *encrypted;
            queue = SendQueue::sealed(session.sealer);
            decryption = Some(Decryption { opener: session.opener, sealed });
            admission = Some(session.admission);
        }

        let source = ByteSource { read, decryption, version };
        Self {
            conn,
            write: Arc::new(write),
            queue,
            congested: false,
            blocked: None,
            overfull: false,
            inbox,
            unread: Some(Unread { source, buffer: rest }),
            reader: None,
            sent: SentSoFar::Nothing,
            _slots: slots,
            dirty: false,
            peer,
            version,
            numbers: None,
            admission,
        }
    }

    /// Starts the task that reads from the connection, unless it was started before.
    pub(crate) fn listen(&mut self) {
        let Some(Unread { source, buffer }) = self.unread.take() else { return };
        let (reader, closed) = oneshot::channel();
        tokio::spawn(run_reader(self.conn, source, buffer, self.inbox.clone(), closed));
        self.reader = Some(reader);
    }

    /// Marks the connection to be flushed at the end of the turn. Returns true if it was not marked
    /// before.
    pub(crate) fn mark_dirty(&mut self) -> bool {
        !std::mem::replace(&mut self.dirty, true)
    }

    /// Number of bytes in the send queue.
    pub(crate) fn waiting(&self) -> usize {
        self.queue.len()
    }

    /// Whether a frame fits only if some of the queue is written first.
    pub(crate) fn is_full_for(&self, frame: &Frame<'_>) -> bool {
        !self.overfull && !self.has_room_for(frame)
    }

    fn has_room_for(&self, frame: &Frame<'_>) -> bool {
        self.queue.len() + frame.len() <= MAX_QUEUE
    }

    /// Queues a frame, if there is room. Otherwise the frame is lost, and the next flush reports
    /// the connection as broken.
    pub(crate) fn queue(&mut self, frame: &Frame<'_>, priority: Priority) {
        self.sent = SentSoFar::More;

        if self.is_full_for(frame) {
            // A long turn can fill the queue even if the other side reads promptly. Try writing to
            // the socket before giving up.
            let has_failed = self.blocked.is_none() && self.write_out().is_err();
            self.overfull = has_failed || !self.has_room_for(frame);
        }

        if !self.overfull {
            self.queue.push(frame, priority);
        }
    }

    /// Queues the answer to the handshake. `welcome` is whether it accepts the caller.
    pub(crate) fn queue_answer(&mut self, answer: &[u8], welcome: bool) {
        // A refused caller may have sent more than its hello. Those bytes have to be read before
        // the connection closes. Otherwise it would be reset, and the caller would lose the answer.
        self.sent = if welcome { SentSoFar::Answer } else { SentSoFar::More };
        self.queue.push_bytes(answer);
    }

    /// Writes as much of the send queue as the socket accepts. Returns whether the connection has
    /// thereby failed, become congested, or stopped being congested.
    pub(crate) fn flush(&mut self) -> Flushed {
        self.dirty = false;
        let is_writable = self.blocked.is_none();
        if is_writable && self.write_out().is_err() {
            return Flushed::Broken(None);
        }
        if self.overfull {
            return Flushed::Broken(Some("the other side does not read: queue full"));
        }

        // Congestion begins above `HIGH_WATER`, and ends only below `LOW_WATER`. Each change is
        // reported once.
        let waiting = self.queue.len();
        if waiting > HIGH_WATER && !self.congested {
            self.congested = true;
            return Flushed::Congested;
        }
        if waiting < LOW_WATER && self.congested {
            self.congested = false;
            return Flushed::Relieved;
        }
        Flushed::Quiet
    }

    /// Writes the queue until it is empty or the socket is blocked. A blocked socket is no error.
    fn write_out(&mut self) -> io::Result<()> {
        match self.queue.write_to(&self.write) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.wait_until_writable();
                Ok(())
            }
            done => done,
        }
    }

    /// Notifies the host when the connection accepts bytes again.
    fn wait_until_writable(&mut self) {
        // The socket may stay blocked for a long time, so free the bytes already sent.
        self.queue.compact();

        let conn = self.conn;
        let inbox = self.inbox.clone();
        let write = Arc::clone(&self.write);
        let waiting = async move {
            // An error is ignored, because the next write reports it again.
            let _ = write.writable().await;
            drop(write);
            let _ = inbox.send(Inbound::Writable { conn }).await;
        };
        self.blocked = Some(AbortOnDropHandle::new(tokio::spawn(waiting)));
    }

    /// Records that the connection accepts bytes again.
    pub(crate) fn writable(&mut self) {
        self.blocked = None;
    }

    /// Whether this side has sent nothing since the connection was opened.
    pub(crate) fn is_silent(&self) -> bool {
        self.sent == SentSoFar::Nothing
    }

    /// Closes the connection after sending the queue. If that cannot finish immediately, returns a
    /// future that completes it within a time limit.
    pub(crate) fn close(mut self) -> Option<impl Future<Output = ()> + Send + 'static> {
        let mut rest = std::mem::take(&mut self.queue);
        let write = self.write;
        match rest.write_to(&write) {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => return None,
            _ => {}
        }

        // The read half is still here if no reader task was started.
        let unread = self.unread.take().map(|unread| unread.source.read);
        let is_only_handshake = self.sent != SentSoFar::More;
        if rest.len() == 0 && is_only_handshake {
            // If a reader task is running, dropping the write half sends FIN and the reader drains
            // the socket. Otherwise this was a probe: a handshake that only checks whether a
            // process runs.
            if let Some(read) = unread {
                close_probe(read, write, self.sent);
            }
            return None;
        }

        // Closing while incoming bytes are unread would reset the connection, and could lose the
        // last messages. So `linger` discards them until the other side closes too.
        Some(async move {
            let _ = timeout(LINGER, write_all(&write, &mut rest)).await;
            drop(write);
            if let Some(read) = unread {
                linger(read).await;
            }
        })
    }
}

/// Closes the connection of a probe at once. The other side has sent nothing after the handshake,
/// so no unread bytes can trigger a reset that would lose the answer.
fn close_probe(read: ReadHalf, write: Arc<WriteHalf>, sent: SentSoFar) {
    if sent == SentSoFar::Nothing
        && let Some(socket) = read.socket()
    {
        // This side sent the probe and has its answer, so close with a reset. A normal
        // close would leave a socket in TIME_WAIT for a minute. Those would pile up at
        // the seeds, which probe every newcomer.
        let _ = socket.set_zero_linger();
    }

    // Dropping the read half closes the socket. A shutdown of the write half would cost a system
    // call.
    if let Some(write) = Arc::into_inner(write) {
        write.forget();
    }
}

/// Writes all of the queue, and waits for the socket when it is blocked.
async fn write_all(write: &WriteHalf, rest: &mut SendQueue) -> io::Result<()> {
    loop {
        match rest.write_to(write) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => write.writable().await?,
            done => return done,
        }
    }
}

/// The receiving half of an encrypted link's session.
#[derive(Debug)]
struct Decryption {
    opener: Opener,
    /// Bytes that are not decrypted yet.
    sealed: BytesMut,
}

/// The source of a connection's bytes.
#[derive(Debug)]
struct ByteSource {
    read: ReadHalf,
    /// Set if the link is encrypted.
    decryption: Option<Decryption>,
    /// The protocol version of its messages.
    version: ProtocolVersion,
}

impl ByteSource {
    /// Reads once, and appends the bytes that can be decrypted to the buffer. Returns false if the
    /// connection has ended. Cancel safe: a pending read has consumed no bytes.
    async fn read(&mut self, buffer: &mut BytesMut) -> io::Result<bool> {
        let Some(Decryption { opener, sealed }) = &mut self.decryption else {
            make_room(buffer);
            return Ok(self.read.read_buf(buffer).await? > 0);
        };

        // Whole records may have arrived with the handshake. The socket is read only if there is
        // none.
        let has_record = opener.open(sealed, buffer).map_err(io::Error::other)?;
        if !has_record {
            make_room(sealed);
            if self.read.read_buf(sealed).await? == 0 {
                return Ok(false);
            }
        }

        // Decrypt all records that are complete.
        while opener.open(sealed, buffer).map_err(io::Error::other)? {}
        Ok(true)
    }

    /// Number of bytes that have arrived and are not decrypted yet.
    fn sealed_bytes(&self) -> usize {
        self.decryption.as_ref().map_or(0, |decryption| decryption.sealed.len())
    }
}

/// Makes room for the next read.
fn make_room(buffer: &mut BytesMut) {
    // On an empty buffer, `reserve` can reuse the start of the allocation, which is still in the
    // CPU cache.
    if buffer.is_empty() || buffer.capacity() - buffer.len() < READ_SIZE / 4 {
        buffer.reserve(READ_SIZE);
    }
}

/// The task that reads one connection. It passes messages to the host until the connection ends,
/// and reports that end. If the host closes the connection first, it drops the sender of `closed`,
/// and gets no report.
///
/// Either way `linger` then discards incoming bytes for a moment. Closing with unread bytes would
/// reset the connection, and could lose the last messages that this side has sent.
async fn run_reader<M: Hosted>(
    conn: Conn,
    mut source: ByteSource,
    mut buffer: BytesMut,
    inbox: mpsc::Sender<Inbound<M>>,
    mut closed: oneshot::Receiver<()>,
) {
    // Both branches are cancel safe: an unfinished read has taken no bytes, and the channel carries
    // no values.
    let reason = tokio::select! {
        biased;
        _ = &mut closed => {
            linger(source.read).await;
            return;
        }
        reason = read_messages(conn, &mut source, &mut buffer, &inbox) => reason,
    };

    let _ = inbox.send(Inbound::Closed { conn, reason }).await;
    linger(source.read).await;
}

/// Reads messages, and passes them to the host in batches, until the connection or the host ends.
/// Returns the reason if the other side did something wrong.
async fn read_messages<M: Hosted>(
    conn: Conn,
    source: &mut ByteSource,
    buffer: &mut BytesMut,
    inbox: &mpsc::Sender<Inbound<M>>,
) -> Option<String> {
    let mut frames = codec::frames();
    // Limits the batches that wait for the host, so that this connection cannot delay all others.
    let permits = Arc::new(Semaphore::new(BATCHES));
    // The time since which bytes arrive without completing a message, or since that was reported.
    let mut incomplete_since: Option<Instant> = None;
    let mut is_first_read = true;

    loop {
        let Decoded { messages, error } = decode_batch(&mut frames, source, buffer);
        let is_batch_full = messages.len() >= BATCH;

        if messages.is_empty() {
            // While a long message arrives, report its progress at intervals, so that the machine
            // does not take the sender for silent.
            if incomplete_since.get_or_insert_with(Instant::now).elapsed() >= ARRIVING_INTERVAL {
                incomplete_since = Some(Instant::now());
                let bytes = buffer.len() + source.sealed_bytes();
                inbox.send(Inbound::Arriving { conn, bytes }).await.ok()?;
            }
        } else {
            incomplete_since = None;
            let permit = permits.clone().acquire_owned().await.ok()?;
            if inbox.send(Inbound::Messages { conn, messages, permit }).await.is_err() {
                return None;
            }
        }

        if error.is_some() {
            return error;
        }
        // The buffer may hold further whole messages.
        if is_batch_full {
            continue;
        }

        match source.read(buffer).await {
            Ok(true) => {}
            Ok(false) if buffer.is_empty() => return None,
            Ok(false) => return Some("closed in the middle of a frame".to_owned()),
            // `Other` means that a record failed to decrypt.
            Err(error) if error.kind() == io::ErrorKind::Other => return Some(error.to_string()),
            Err(_) => return None,
        }

        // The listener has limited how long its answer to the handshake may stay unacknowledged. A
        // caller sends more only after that answer, so these bytes end the limit.
        if is_first_read {
            is_first_read = false;
            source.read.limit_unacknowledged(None);
        }
    }
}

/// The result of [`decode_batch`].
struct Decoded {
    messages: Vec<Envelope>,
    /// Why the frame after these messages is invalid, if it is.
    error: Option<String>,
}

/// Takes whole frames from the buffer and decodes them, up to `BATCH` messages or the first invalid
/// frame.
fn decode_batch(
    frames: &mut LengthDelimitedCodec,
    source: &ByteSource,
    buffer: &mut BytesMut,
) -> Decoded {
    let mut messages = Vec::new();
    while messages.len() < BATCH {
        let frame = match codec::next_frame(frames, buffer) {
            Ok(Some(frame)) => frame,
            Ok(None) => break,
            Err(error) => return Decoded { messages, error: Some(error.to_string()) },
        };
        let message = match codec::decode_envelope(&frame, source.version) {
            Ok(message) => message,
            Err(error) => return Decoded { messages, error: Some(error.to_string()) },
        };

        if messages.is_empty() {
            // Estimate the batch size, assuming that all frames are as long as the first.
            let more = buffer.len().div_ceil(codec::HEADER + frame.len());
            messages.reserve_exact(BATCH.min(1 + more));
        }
        messages.push(message);
    }
    Decoded { messages, error: None }
}

/// Reads and discards bytes until the other side closes too, for [`LINGER`] at most.
async fn linger(mut read: ReadHalf) {
    let _ = timeout(LINGER, tokio::io::copy(&mut read, &mut tokio::io::sink())).await;
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::net::codec::HIGHEST;
    use crate::proto::peer::PeerMachine;

    /// The longest wait for something that should happen.
    const TIMEOUT: Duration = Duration::from_secs(30);

    /// A connection, the socket at its other end, and the inbox of its host.
    async fn pair() -> (Connection<PeerMachine>, TcpStream, mpsc::Receiver<Inbound<PeerMachine>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (other, _) = listener.accept().await.unwrap();
        let (inbox, inbound) = mpsc::channel(8);
        let stream = stream.try_into().unwrap();
        let opened = Established { stream, rest: BytesMut::new(), session: None, version: HIGHEST };
        (
            Connection::new(
                1,
                listener.local_addr().unwrap().into(),
                opened,
                inbox,
                ConnectionSlots::default(),
            ),
            other,
            inbound,
        )
    }

    /// Reads until the connection closes cleanly; returns the number of bytes.
    async fn read_all(mut other: TcpStream) -> io::Result<usize> {
        let mut all = Vec::new();
        timeout(TIMEOUT, other.read_to_end(&mut all)).await.unwrap()?;
        Ok(all.len())
    }

    #[tokio::test]
    async fn final_frames_reach_a_receiver_that_keeps_sending() {
        for listens in [false, true] {
            let (mut connection, mut other, _inbound) = pair().await;
            let frame = [0, 0, 0, 1, 1];
            connection
                .queue(&Frame { before: &frame, shared: Bytes::new(), after: &[] }, Priority::Data);
            if listens {
                connection.listen();
            }
            // These bytes are still unread when the connection closes.
            other.write_all(&[0; 5]).await.unwrap();
            let farewell = connection.close();
            if let Some(farewell) = farewell {
                tokio::spawn(farewell);
            }
            other.write_all(&[0; 5]).await.unwrap();
            assert_eq!(read_all(other).await.unwrap(), frame.len(), "listens: {listens}");
        }
    }

    #[tokio::test]
    async fn closing_waits_for_a_slow_reader_but_not_for_a_stalled_one() {
        for reads in [true, false] {
            let (mut connection, other, mut inbound) = pair().await;
            let frame = vec![7; 8 << 20];
            connection
                .queue(&Frame { before: &frame, shared: Bytes::new(), after: &[] }, Priority::Data);
            // The socket takes a part of the frame.
            connection.flush();
            assert!(connection.blocked.is_some(), "8 MB fit into a socket");
            let farewell = connection.close().expect("whoever stops waits for the rest");
            let farewell = tokio::spawn(farewell);
            if reads {
                assert_eq!(read_all(other).await.unwrap(), frame.len());
                continue;
            }
            timeout(TIMEOUT, farewell).await.unwrap().unwrap();
            assert!(inbound.recv().await.is_none(), "nobody waits any more, and nothing is said");
            let heard = read_all(other).await.unwrap();
            assert!(heard < frame.len(), "the connection was closed meanwhile");
        }
    }

    #[tokio::test]
    async fn a_connection_that_is_lost_while_it_waits_is_closed() {
        let (mut connection, other, _inbound) = pair().await;
        let frame = vec![7; 8 << 20];
        connection
            .queue(&Frame { before: &frame, shared: Bytes::new(), after: &[] }, Priority::Data);
        connection.flush();
        drop(connection);
        // The other side reads the bytes that the socket had accepted, and then the end.
        assert!(read_all(other).await.is_ok_and(|heard| heard < frame.len()));
    }

    #[tokio::test]
    async fn the_send_queue_is_bounded_within_a_turn() {
        // The other side never reads.
        let (mut connection, _other, _inbound) = pair().await;
        let frame = vec![7; 1 << 20];
        let frame = Frame { before: &frame, shared: Bytes::new(), after: &[] };
        for _ in 0..15 {
            connection.queue(&frame, Priority::Data);
        }
        assert_eq!(connection.queue.len(), 15 << 20, "what fits waits for the end of the turn");
        for _ in 0..100 {
            connection.queue(&frame, Priority::Data);
            assert!(connection.queue.len() <= MAX_QUEUE);
        }
        assert!(matches!(connection.flush(), Flushed::Broken(Some(_))));
    }
}
