//! The handshake that opens a link. One side sends a hello (`greet`), and the other side answers
//! (`read_greeting`). Both have deadlines. So an unauthenticated caller can tie up only limited
//! time and memory.
//!
//! Dial errors feed failure detection, so they claim only what is certain. If nothing listens on
//! the port, the remote process is dead. A dropped connection proves nothing, and neither does a
//! lack of local resources.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use self::by_name::open_by_name;
use super::codec::{self, DecodeError, EncodeError, ProtocolVersion, VersionRange};
use super::interfaces;
use super::secure::{Security, Session};
use super::stream::Stream;
use super::transport::Transport;
use crate::os;
use crate::proto::base::address::Addr;
use crate::proto::base::advice;
use crate::proto::base::identity::Identity;
use crate::proto::machine::OpenError;
use crate::proto::machine::interface::{DialLimits, OpenFailure};
use crate::proto::machine::network::Network;
use crate::proto::message::lineage::Origin;
use crate::proto::message::{Answer, Hello, Purpose, Refusal, Refused, Response, Welcome};

mod by_name;
#[cfg(any(test, feature = "planted"))]
pub mod over_tcp;
#[cfg(feature = "encryption")]
mod sealed;

/// Time that a caller has to send its hello.
pub(crate) const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// Time without an acknowledgement of the called machine after which a dial ends, however long it
/// would wait for a busy process. TCP repeats lost bytes after pauses that double, so a new dial
/// would get through much sooner. The time allows for two lost keep-alives.
const UNACKNOWLEDGED: Duration = Duration::from_secs(3);

/// First delay before redialling a process that closed the connection without answering. Each
/// further delay is twice as long, because a foreign program may close every connection.
const REDIAL_PAUSE: Duration = Duration::from_millis(20);

/// A connection that has completed its handshake, with any bytes already read beyond it.
#[derive(Debug)]
pub(crate) struct Established {
    /// The open connection.
    pub stream: Stream,
    /// Bytes received after the handshake, already decrypted.
    pub rest: BytesMut,
    /// If the link is encrypted: its session, and bytes that are not decrypted yet.
    pub session: Option<Box<(Session, BytesMut)>>,
    /// The version of the protocol that both sides speak.
    pub version: ProtocolVersion,
}

/// This process's handshake settings.
#[derive(Clone, Copy)]
struct Terms<'a> {
    /// The versions of the protocol that it speaks.
    pub speaks: VersionRange,
    /// Set if its links are encrypted.
    pub security: Option<&'a Security>,
    /// As in [`DialLimits`]. Only the calling side reads it.
    pub redials: bool,
}

impl<'a> Terms<'a> {
    pub(crate) fn ours(security: Option<&'a Security>) -> Self {
        Self { speaks: VersionRange::ours(), security, redials: true }
    }

    /// Whether this process has a network key at this position.
    fn has_key(&self, index: usize) -> bool {
        self.security.is_some_and(|security| index < security.key_count())
    }
}

/// Why an incoming connection has no valid hello.
#[derive(Debug, thiserror::Error)]
pub enum AcceptError {
    /// No hello within [`HELLO_TIMEOUT`].
    #[error("no hello in time")]
    TimedOut,
    /// The connection ended before its hello was complete.
    #[error("closed before its hello was complete")]
    Closed,
    /// The first bytes belong to another protocol.
    #[error("{0}")]
    NoLink(&'static str),
    /// The bytes are not a hello.
    #[error("{0}")]
    Decode(#[from] DecodeError),
    /// The two sides have no protocol version in common.
    #[error("no protocol version in common: it speaks {theirs}, this process {ours}")]
    NoVersion {
        /// The versions that the caller speaks.
        theirs: VersionRange,
        /// The versions that this process speaks.
        ours: VersionRange,
        /// The caller's address, if the hello had it in a readable form.
        by: Option<Addr>,
    },
    /// The hello was refused, for example for a wrong network or key. The second field is the
    /// caller's address, if it could be read.
    #[error("{}", .0.words())]
    Refused(Refused, Option<Addr>),
    /// The other side does not have the secret of the identity that it claims.
    #[error("it does not hold the key of the identity that it claims")]
    Impostor,
    /// The socket failed.
    #[error("{0}")]
    Io(#[from] io::Error),
}

impl AcceptError {
    /// Whether the connection ended or failed before its hello was complete. That is usual for a
    /// port scan or a health check, and not worth a warning.
    pub(crate) fn is_silent(&self) -> bool {
        matches!(self, AcceptError::Closed | AcceptError::Io(_))
    }
}

/// A connection during its handshake.
struct Incomplete {
    pub stream: Stream,
    /// Bytes that were read and not processed yet.
    pub rest: BytesMut,
    /// The versions of the protocol that this process speaks.
    pub speaks: VersionRange,
}

impl Incomplete {
    fn new(stream: Stream, speaks: VersionRange) -> Self {
        Self { stream, rest: BytesMut::with_capacity(256), speaks }
    }
}

/// What the called side needs to answer over an encrypted link.
struct Encryption {
    session: Session,
    /// The identity of this process, which precedes the answer.
    own_identity: Identity,
}

/// Reads one frame of a handshake. The bytes that arrive beyond it stay in `buffer`.
async fn read_opening(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
) -> Result<BytesMut, AcceptError> {
    let mut frames = codec::opening_frames();
    let mut is_prefix_checked = false;

    loop {
        // Check before the codec consumes the length prefix, because only those first bytes
        // identify the protocol.
        if !is_prefix_checked {
            if let Some(description) = other_protocol(buffer) {
                return Err(AcceptError::NoLink(description));
            }
            is_prefix_checked = buffer.len() >= codec::HEADER;
        }

        if let Some(frame) = codec::next_frame(&mut frames, buffer)? {
            return Ok(frame);
        }
        read_more(stream, buffer).await?;
    }
}

/// Appends at least one byte to `buffer`. The end of the connection is an error.
async fn read_more(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
) -> Result<(), AcceptError> {
    match stream.read_buf(buffer).await? {
        0 => Err(AcceptError::Closed),
        _ => Ok(()),
    }
}

/// Recognises another protocol by its first bytes, and describes it. Otherwise the bytes would be
/// read as the length of a hello, and the log would report a frame over the limit. None if the
/// bytes may begin a hello, or fewer than four have arrived.
fn other_protocol(bytes: &[u8]) -> Option<&'static str> {
    const HTTP: [&[u8]; 11] = [
        b"GET ", b"HEAD", b"POST", b"PUT ", b"DELE", b"CONN", b"OPTI", b"TRAC", b"PATC", b"PRI ",
        b"HTTP",
    ];
    /// The start of a TLS record: the type "handshake", and the major version.
    const TLS: [u8; 2] = [0x16, 3];

    let first = bytes.get(..4)?;
    if HTTP.contains(&first) {
        Some(advice::CALLER_SPEAKS_HTTP)
    } else if first.starts_with(&TLS) {
        Some("the caller speaks TLS, but this port takes only rumormill links")
    } else if first.starts_with(&[0]) {
        // A hello is short, so its length prefix starts with 0.
        None
    } else {
        Some("the caller speaks another protocol; it may have dialled the wrong port")
    }
}

/// Whether a connection on a shared port speaks the link protocol. A hello is short, so its length
/// prefix starts with 0. A silent connection also counts as a link, so that `read_greeting` reports
/// the error.
pub(crate) async fn is_link(stream: &TcpStream) -> bool {
    let mut first = [0; 1];
    match timeout(HELLO_TIMEOUT, stream.peek(&mut first)).await {
        Ok(Ok(1)) => first == [0],
        _ => true,
    }
}

/// Encodes an answer, ready to be written. If the link is encrypted, the identity of this process
/// precedes it.
///
/// # Errors
///
/// If it does not fit a frame.
pub fn response_bytes(
    me: Option<&Identity>,
    answer: &Response,
    version: ProtocolVersion,
) -> Result<Vec<u8>, EncodeError> {
    let mut bytes = me.map(|me| me.0.to_vec()).unwrap_or_default();
    codec::encode_response(answer, version, &mut bytes)?;
    Ok(bytes)
}

/// Reads the hello of an incoming connection. With `security`, the link has to be encrypted. A
/// refused caller is sent the reason.
///
/// # Errors
///
/// The reason why there is no valid hello.
pub(crate) async fn read_greeting(
    stream: Stream,
    network: &Network,
    security: Option<&Security>,
) -> Result<(Established, Hello), AcceptError> {
    accept_on(stream, network, Terms::ours(security)).await
}

/// [`read_greeting`] with given terms, so that a test can choose the versions.
async fn accept_on(
    stream: Stream,
    network: &Network,
    Terms { speaks, security, .. }: Terms<'_>,
) -> Result<(Established, Hello), AcceptError> {
    let opening = Incomplete::new(stream, speaks);
    timeout(HELLO_TIMEOUT, opening.read_hello(network, security))
        .await
        .map_err(|_| AcceptError::TimedOut)?
}

impl Incomplete {
    /// The called side of a handshake. It reads the caller's hello, and checks its versions, its
    /// encryption and its network. A caller that fails a check is sent a refusal. An accepted
    /// caller gets no answer yet, because the node has still to decide about its hello.
    async fn read_hello(
        mut self,
        network: &Network,
        security: Option<&Security>,
    ) -> Result<(Established, Hello), AcceptError> {
        let frame = read_opening(&mut self.stream.read, &mut self.rest).await?;
        let opening = codec::decode_opening(&frame)?;

        // Without a common version, the refusal is a fixed frame that every release understands.
        let Some(version) = self.speaks.common(opening.speaks) else {
            self.stream.write_all(&codec::NO_VERSION).await?;
            let by = opening.greeting().ok().map(|hello| hello.from);
            return Err(AcceptError::NoVersion { theirs: opening.speaks, ours: self.speaks, by });
        };

        // Either both sides encrypt the link, or neither does.
        let hello = match (opening.is_sealed, security) {
            (false, None) => opening.greeting()?,
            #[cfg(feature = "encryption")]
            (true, Some(security)) => {
                return self.read_sealed_hello(opening, version, network, security).await;
            }
            #[cfg(not(feature = "encryption"))]
            (true, Some(security)) => security.unreachable(),
            (false, Some(_)) => return self.refuse(version, Refused::Plain, None, None).await,
            (true, None) => return self.refuse(version, Refused::Encrypted, None, None).await,
        };

        let refused = objection(&hello, network);
        self.accept_or_refuse(version, hello, refused, None).await
    }

    /// Ends the handshake of the called side. If `refused` has a reason, the caller is sent that
    /// refusal. Otherwise this returns the connection with its hello, and sends nothing.
    async fn accept_or_refuse(
        self,
        version: ProtocolVersion,
        hello: Hello,
        refused: Option<Refused>,
        encryption: Option<Encryption>,
    ) -> Result<(Established, Hello), AcceptError> {
        if let Some(refused) = refused {
            return self.refuse(version, refused, Some(hello.from), encryption).await;
        }

        // A link gets keep-alives and `TCP_NODELAY`. A probe needs neither: only the answer is
        // sent, and Nagle's algorithm does not delay it.
        let Self { stream, rest, .. } = self;
        if hello.purpose != Purpose::Probe {
            stream.prepare_to_last()?;
        }

        // On an encrypted link, the bytes beyond the hello are not decrypted yet. So they stay with
        // the session.
        let established = match encryption {
            None => Established { stream, rest, session: None, version },
            Some(Encryption { session, .. }) => {
                let session = Some(Box::new((session, rest)));
                Established { stream, rest: BytesMut::new(), session, version }
            }
        };
        Ok((established, hello))
    }

    /// Sends a refusal to the caller, encrypted if there is a session, and closes the connection.
    /// The result is always an error. It has the reason, and the `caller`'s address if that is
    /// known.
    async fn refuse<T>(
        self,
        version: ProtocolVersion,
        refused: Refused,
        caller: Option<Addr>,
        encryption: Option<Encryption>,
    ) -> Result<T, AcceptError> {
        let answer = Answer::Refused(Refusal { reason: refused, others: Vec::new() }).into();
        let me = encryption.as_ref().map(|encryption| encryption.own_identity);
        let mut bytes = response_bytes(me.as_ref(), &answer, version).map_err(io::Error::other)?;

        if let Some(Encryption { mut session, .. }) = encryption {
            let mut sealed = Vec::new();
            session.sealer.seal(&bytes, &mut sealed).map_err(io::Error::other)?;
            bytes = sealed;
        }

        self.stream.write_all(&bytes).await?;
        Err(AcceptError::Refused(refused, caller))
    }
}

/// Returns a refusal if the hello names a different network.
fn objection(hello: &Hello, network: &Network) -> Option<Refused> {
    (hello.network != network.name).then_some(Refused::Network)
}

/// Opens a link `within` the given time: connects, sends the hello, and reads the answer. With
/// `security`, the link is encrypted. If the other side is known by the name of its host, the name
/// is looked up now. All its addresses are tried, and then the `hints`. On a connection that was
/// accepted in time, the answer may be late by `patience`. That wait is for a busy process, so it
/// ends early if the called machine stops acknowledging the connection, or if the name gets a new
/// address.
///
/// # Errors
///
/// The failure, classified for the machine. [`OpenError::Local`] is a lack of local resources, and
/// [`OpenError::Unresolved`] a name without an address. Neither proves anything about the other
/// side.
pub(crate) async fn greet(
    transport: &Transport,
    to: Addr,
    hints: Vec<SocketAddr>,
    hello: &Hello,
    DialLimits { within, patience, redials }: DialLimits,
    security: Option<&Security>,
) -> Result<(Established, Welcome), OpenFailure> {
    let terms = Terms { redials, ..Terms::ours(security) };
    let connect_by = Instant::now() + within;

    let Some(at) = to.socket() else {
        return open_by_name(transport, to, hints, hello, connect_by, patience, terms).await;
    };

    let dial = dial_until_answered(transport, to, at, hello, connect_by, terms);
    timeout_at(connect_by + patience, dial).await.unwrap_or(Err(OpenError::TimedOut.into()))
}

/// Dials the process `to` at the socket address `at`, until there is an answer, a final error, or
/// `connect_by` has passed.
///
/// A connection that closes without an answer is dialled again, if the `terms` allow that. Both a
/// dying process and an overloaded one may close it. The next attempt tells them apart, because a
/// dead process no longer listens. If the other side refuses a network key, the next attempt uses
/// the next key of this process.
async fn dial_until_answered(
    transport: &Transport,
    to: Addr,
    at: SocketAddr,
    hello: &Hello,
    connect_by: Instant,
    terms: Terms<'_>,
) -> Result<(Established, Welcome), OpenFailure> {
    let mut key_index = 0;
    let mut pause = REDIAL_PAUSE;

    while Instant::now() < connect_by {
        match dial(transport, to, at, hello, connect_by, terms, key_index).await {
            Ok(opened) => return Ok(opened),
            Err(DialError::NoAnswer) if !terms.redials => return Err(OpenFailure::Closed),
            // Nothing signals when the other side is ready again.
            Err(DialError::NoAnswer) => {
                sleep_until(connect_by.min(Instant::now() + pause)).await;
                pause *= 2;
            }
            Err(error) if error.is_wrong_key() && terms.has_key(key_index + 1) => key_index += 1,
            Err(DialError::Final(error)) => return Err(error.into()),
            Err(DialError::Stranger(origin)) => return Err(OpenFailure::Stranger(origin)),
        }
    }

    Err(OpenError::TimedOut.into())
}

/// Why one attempt to dial has failed.
#[derive(Debug, PartialEq, Eq)]
enum DialError {
    /// The connection ended without an answer.
    NoAnswer,
    /// Another attempt would not help.
    Final(OpenError),
    /// A peer of another network without seeds has refused it.
    Stranger(Origin),
}

impl DialError {
    /// Whether the other side has refused the network key of this attempt.
    fn is_wrong_key(&self) -> bool {
        matches!(self, Self::Final(OpenError::Refused(Refusal { reason: Refused::WrongKey, .. })))
    }
}

impl From<io::Error> for DialError {
    fn from(_: io::Error) -> Self {
        DialError::NoAnswer
    }
}

impl From<EncodeError> for DialError {
    fn from(_: EncodeError) -> Self {
        DialError::Final(OpenError::Local)
    }
}

impl From<AcceptError> for DialError {
    fn from(error: AcceptError) -> Self {
        match error {
            AcceptError::Io(_) | AcceptError::Closed => DialError::NoAnswer,
            _ => GARBAGE,
        }
    }
}

/// The other side has sent bytes that are no valid answer.
const GARBAGE: DialError = DialError::Final(OpenError::Garbage);

/// Dials once: connects, sends the hello, and reads the answer. `to` identifies the process, and
/// `at` is the socket address to connect to. An encrypted link uses the network key at `key_index`.
///
/// The connect has to succeed by `connect_by`. The caller limits the wait for the answer.
#[cfg_attr(
    not(feature = "encryption"),
    expect(unused_variables, reason = "no identity is checked")
)]
async fn dial(
    transport: &Transport,
    to: Addr,
    at: SocketAddr,
    hello: &Hello,
    connect_by: Instant,
    Terms { speaks, security, .. }: Terms<'_>,
    key_index: usize,
) -> Result<(Established, Welcome), DialError> {
    let is_probe = hello.purpose == Purpose::Probe;
    let connected = timeout_at(connect_by, transport.connect(at, is_probe)).await;
    let connected = connected.map_err(|_| DialError::Final(OpenError::TimedOut))?;
    let stream = connected.map_err(|error| evidence_of(&error, interfaces::has_network))?;

    // A long wait for the answer is meant for a busy process, whose kernel still acknowledges the
    // connection. So the kernel here ends the connection if the acknowledgements stop.
    stream.prepare_to_wait(UNACKNOWLEDGED.max(connect_by - Instant::now()));

    let opening = Incomplete::new(stream, speaks);
    let (opened, welcome) = match security {
        None => opening.send_hello(hello).await?,
        #[cfg(not(feature = "encryption"))]
        Some(security) => security.unreachable(),
        #[cfg(feature = "encryption")]
        Some(security) => opening.send_sealed_hello(to, hello, security, key_index).await?,
    };

    // A probe ends with its answer. Any other connection may last, so it trades the socket options
    // of the wait for those of a link.
    if !is_probe {
        opened.stream.read.limit_unacknowledged(None);
        opened.stream.prepare_to_last()?;
    }
    Ok((opened, welcome))
}

impl Incomplete {
    /// Sends the hello over a plain link, and reads the answer.
    async fn send_hello(mut self, hello: &Hello) -> Result<(Established, Welcome), DialError> {
        let mut bytes = Vec::new();
        codec::encode_greeting(hello, self.speaks, &mut bytes)?;
        self.stream.write_all(&bytes).await?;

        let frame = read_opening(&mut self.stream.read, &mut self.rest).await?;
        let (version, welcome) = decode_welcome(&frame, self.speaks)?;

        let Self { stream, rest, .. } = self;
        Ok((Established { stream, rest, session: None, version }, welcome))
    }
}

fn refusal_of(reason: Refused) -> OpenError {
    OpenError::Refused(Refusal { reason, others: Vec::new() })
}

/// Decodes the answer to a hello into the chosen version and the welcome. A refusal becomes an
/// error.
fn decode_welcome(
    frame: &[u8],
    speaks: VersionRange,
) -> Result<(ProtocolVersion, Welcome), DialError> {
    match codec::decode_response(frame, speaks) {
        Ok((version, Response::Base(Answer::Welcome(welcome)))) => Ok((version, welcome)),
        Ok((_, Response::Base(Answer::Refused(refusal)))) => {
            Err(DialError::Final(OpenError::Refused(refusal)))
        }
        Ok((_, Response::Stranger(origin))) => Err(DialError::Stranger(origin)),
        Err(DecodeError::NoVersion) => Err(DialError::Final(refusal_of(Refused::Version))),
        Err(_) => Err(GARBAGE),
    }
}

/// Classifies a connect(2) error by what it proves about the remote process. `has_network` returns
/// whether this host has a non-loopback address.
///
/// Failure detection uses the result. `Unreachable` proves that no process listens. `TimedOut`
/// means that the process cannot be reached from here. `Local` is a fault of this host, and proves
/// nothing. `NoAnswer` leads to another attempt.
fn evidence_of(error: &io::Error, has_network: impl Fn() -> bool) -> DialError {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => DialError::Final(OpenError::Unreachable),
        io::ErrorKind::ConnectionReset
        | io::ErrorKind::ConnectionAborted
        | io::ErrorKind::Interrupted => DialError::NoAnswer,
        io::ErrorKind::TimedOut | io::ErrorKind::HostUnreachable => {
            DialError::Final(OpenError::TimedOut)
        }
        // A `blackhole` route (EINVAL), a `prohibit` route (EACCES) or a firewall (EPERM) cuts this
        // destination off, like a cut on the way.
        io::ErrorKind::InvalidInput | io::ErrorKind::PermissionDenied => {
            DialError::Final(OpenError::TimedOut)
        }
        _ if os::is_host_down(error) => DialError::Final(OpenError::TimedOut),
        // There is no route. This host has a network, so the fault is elsewhere.
        io::ErrorKind::NetworkUnreachable if has_network() => DialError::Final(OpenError::TimedOut),
        // This host has no network (ENETUNREACH, ENETDOWN), no descriptors, memory or ports left
        // (EMFILE, ENFILE, ENOBUFS, ENOMEM, EADDRNOTAVAIL, EADDRINUSE, EAGAIN), or no IPv6
        // (EAFNOSUPPORT).
        _ => DialError::Final(OpenError::Local),
    }
}

#[cfg(test)]
#[cfg(feature = "encryption")]
mod tests;
