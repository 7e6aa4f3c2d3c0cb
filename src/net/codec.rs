//! Converts messages to bytes and back. No other module depends on the format.
//!
//! The format is bincode 2 through serde, in frames with a four-byte length prefix
//! (docs/design/security.md). Decoding never allocates more than a limit. A frame is consumed to
//! its last byte, or refused. The golden vectors in `tests/fixtures` pin the format.
//!
//! Each link has a [`ProtocolVersion`]. If a message has changed between two versions,
//! `put_message` and `decode` handle both forms (docs/protocol.md, section 4, has an
//! example).

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio_util::codec::{Decoder, LengthDelimitedCodec};

use crate::proto::base::identity::Identity;
use crate::proto::base::version_vector::MAX_CLOCK;
use crate::proto::gossip::MAX_PAYLOAD;
use crate::proto::message::{Answer, Hello, Message, Records, ToPeer};

#[doc(hidden)]
pub use self::{ProtocolVersion as Version, VersionRange as Versions};

/// Maximum frame size after the handshake, in bytes. It fits the largest payload or value plus
/// metadata. For a write, the metadata includes the dots it replaces and two clocks it depends on.
/// A snapshot chunk also carries the clock of the whole snapshot.
pub const MAX_FRAME: usize = MAX_PAYLOAD + 3 * MAX_CLOCK + (256 << 10);
/// Maximum frame size during the handshake, in bytes. It is small, to limit the memory that an
/// unauthenticated caller can tie up.
pub const MAX_OPENING: usize = 1_024;
/// First bytes of a hello.
pub const MAGIC: [u8; 4] = *b"RMIL";
/// First bytes of an encrypted handshake.
pub const SEALED_MAGIC: [u8; 4] = *b"RMIX";
/// First byte of the second message in an encrypted handshake. No answer begins with it, so the
/// dialling side can distinguish that message from a refusal.
const SEALED_REPLY: u8 = 0xff;
/// Size in bytes of a frame's length prefix.
pub const HEADER: usize = 4;
/// The refusal frame sent when there is no common protocol version. It must never change, because
/// builds that predate version ranges understand only these bytes.
pub const NO_VERSION: [u8; HEADER + 3] = [0, 0, 0, 3, 1, 0, 0];
/// Minimum size in bytes at which send queues share part of a frame instead of copying it. Below
/// this size, copying takes less time and memory than reference counting.
pub const SHARED: usize = 4_096;

type Format = Configuration<LittleEndian, Varint, Limit<MAX_FRAME>>;

// Without a limit, a frame of ten bytes could claim an allocation that aborts the process.
const FORMAT: Format = bincode::config::standard().with_limit::<MAX_FRAME>();

/// Why bytes are not a message.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// bincode cannot decode the bytes.
    #[error("not a valid message: {0}")]
    Format(String),
    /// The frame holds more than the message.
    #[error("{0} bytes left over after the message")]
    LeftOver(usize),
    /// The first bytes are not those of this protocol.
    #[error("not a rumormill link")]
    Magic,
    /// The two sides have no version in common.
    #[error("no protocol version in common")]
    NoVersion,
    /// The message cannot be expressed in the version of its link.
    #[error("not a message of version {0}")]
    Version(ProtocolVersion),
    /// The frame is longer than allowed.
    #[error("frame over the limit")]
    TooLong,
}

/// Why a message cannot be sent.
#[derive(Debug, thiserror::Error)]
pub enum EncodeError {
    /// bincode cannot encode the message.
    #[error("cannot encode: {0}")]
    Format(String),
    /// The message does not fit into a frame.
    #[error("message of {0} bytes is over the frame limit of {MAX_FRAME}")]
    TooLong(usize),
    /// The version of the link has no such message.
    #[error("version {0} has no such message")]
    Version(ProtocolVersion),
}

/// A frame decoder for established links.
pub fn frames() -> LengthDelimitedCodec {
    framing(MAX_FRAME)
}

/// A frame decoder for the handshake of a link.
pub fn opening_frames() -> LengthDelimitedCodec {
    framing(MAX_OPENING)
}

fn framing(limit: usize) -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder().length_field_length(HEADER).max_frame_length(limit).new_codec()
}

/// Takes the next whole frame out of a buffer.
///
/// # Errors
///
/// If the frame claims to be longer than the codec allows.
pub fn next_frame(
    codec: &mut LengthDelimitedCodec,
    buffer: &mut BytesMut,
) -> Result<Option<BytesMut>, DecodeError> {
    codec.decode(buffer).map_err(|_| DecodeError::TooLong)
}

#[doc(hidden)]
pub fn said_in(_: ProtocolVersion, message: &Message) -> Option<Cow<'_, Message>> {
    Some(Cow::Borrowed(message))
}

/// Appends a message as a frame, in the form that it has in this version.
///
/// # Errors
///
/// If it does not fit a frame. The buffer is then unchanged.
pub fn encode(
    message: &Message,
    version: ProtocolVersion,
    buffer: &mut Vec<u8>,
) -> Result<(), EncodeError> {
    frame(buffer, |buffer| put_message(message, version, buffer))
}

/// An encoded frame in three pieces. The large middle piece can be shared by all connections that
/// send it.
#[derive(Debug)]
pub struct Frame<'a> {
    /// The bytes before the shared piece, or all of them.
    pub before: &'a [u8],
    /// The piece that may be shared. Empty if no piece is large enough.
    pub shared: Bytes,
    /// The bytes after the shared piece.
    pub after: &'a [u8],
}

impl Frame<'_> {
    /// Bytes of all pieces.
    #[allow(clippy::len_without_is_empty, reason = "a frame is never empty")]
    pub fn len(&self) -> usize {
        self.before.len() + self.shared.len() + self.after.len()
    }
}

/// Encodes messages one after another. Peers that register together are sent the same member list,
/// so the encoded records of the last list are kept and reused.
#[derive(Debug, Default)]
pub struct Encoder {
    buffer: Vec<u8>,
    /// The records of the last member list, the protocol version used, and their encoding.
    list: Option<(Records, ProtocolVersion, Bytes)>,
}

impl Encoder {
    /// Encodes a message as a frame, with the same bytes as [`encode`].
    ///
    /// # Errors
    ///
    /// As [`encode`].
    pub fn encode(
        &mut self,
        message: &Message,
        version: ProtocolVersion,
    ) -> Result<Frame<'_>, EncodeError> {
        self.buffer.clear();
        if let Message::ToPeer(ToPeer::List { request, records, more }) = message
            && !records.is_empty()
        {
            return self.encode_list(version, *request, records, *more);
        }
        encode(message, version, &mut self.buffer)?;
        Ok(if self.buffer.len() < SHARED {
            Frame { before: &self.buffer, shared: Bytes::new(), after: &[] }
        } else {
            Frame { before: &[], shared: Bytes::copy_from_slice(&self.buffer), after: &[] }
        })
    }

    fn encode_list(
        &mut self,
        version: ProtocolVersion,
        request: u64,
        records: &Records,
        more: bool,
    ) -> Result<Frame<'_>, EncodeError> {
        let shared = match &self.list {
            Some((last, of, bytes)) if *of == version && Arc::ptr_eq(last, records) => {
                bytes.clone()
            }
            _ => {
                let mut bytes = Vec::new();
                put(records, &mut bytes)?;
                let bytes = Bytes::from(bytes);
                // Cache the encoding only if the records have another owner, which may send them
                // again.
                let again = Arc::strong_count(records) > 1;
                self.list = again.then(|| (Arc::clone(records), version, bytes.clone()));
                bytes
            }
        };
        // Encode the message with an empty list, then splice in the shared records. That encoding
        // ends with two bytes: the record count (0) and `more`. The shared bytes include their own
        // count, so they replace the 0.
        let around = Message::ToPeer(ToPeer::List { request, records: Arc::default(), more });
        self.buffer.put_u32(0);
        put_message(&around, version, &mut self.buffer)?;
        let last = self.buffer.len().saturating_sub(1);
        let length = (last + shared.len()).saturating_sub(HEADER);
        let header = header(length)?;
        let (before, after) = self.buffer.split_at_mut_checked(last).unwrap_or_default();
        if let Some(place) = before.get_mut(..HEADER) {
            place.copy_from_slice(&header);
        }
        let before = before.get(..last.saturating_sub(1)).unwrap_or_default();
        Ok(Frame { before, shared, after })
    }
}

/// Appends a hello as a frame: magic, the versions that the caller speaks, then the rest. It is
/// sent before both sides have agreed on a version, so it has the same form in all versions.
///
/// # Errors
///
/// As [`encode`].
pub fn encode_hello(
    hello: &Hello,
    speaks: VersionRange,
    buffer: &mut Vec<u8>,
) -> Result<(), EncodeError> {
    frame(buffer, |buffer| {
        buffer.put_slice(&MAGIC);
        buffer.put_slice(&speaks.bytes());
        put(hello, buffer)
    })
}

/// The Noise prologue: the magic and version range from the first frame. Both sides mix it into the
/// handshake. So the handshake fails if an attacker alters the range to force a downgrade. The
/// chosen version is in the answer, which is encrypted.
pub fn prologue(speaks: VersionRange) -> [u8; 6] {
    let ([a, b, c, d], [lowest, highest]) = (SEALED_MAGIC, speaks.bytes());
    [a, b, c, d, lowest, highest]
}

/// The first message of an encrypted handshake as a frame.
///
/// # Errors
///
/// As [`encode`].
pub fn encode_sealed_opening(message: &[u8], speaks: VersionRange) -> Result<Vec<u8>, EncodeError> {
    framed(&prologue(speaks), message)
}

/// The second message of an encrypted handshake as a frame.
///
/// # Errors
///
/// As [`encode`].
pub fn encode_sealed_reply(message: &[u8]) -> Result<Vec<u8>, EncodeError> {
    framed(&[SEALED_REPLY], message)
}

/// The third message of an encrypted handshake as a frame.
///
/// # Errors
///
/// As [`encode`].
pub fn encode_sealed_hello(message: &[u8]) -> Result<Vec<u8>, EncodeError> {
    framed(&[], message)
}

fn framed(before: &[u8], message: &[u8]) -> Result<Vec<u8>, EncodeError> {
    let mut buffer = Vec::new();
    frame(&mut buffer, |buffer| {
        buffer.put_slice(before);
        buffer.put_slice(message);
        Ok(())
    })?;
    Ok(buffer)
}

/// The content of an encrypted handshake: the caller's identity, and its hello.
///
/// # Errors
///
/// As [`encode`].
pub fn encode_inner_hello(me: &Identity, hello: &Hello) -> Result<Vec<u8>, EncodeError> {
    let mut buffer = me.0.to_vec();
    put(hello, &mut buffer)?;
    Ok(buffer)
}

/// Appends the answer to a hello as a frame: the version that both sides use from then on, then the
/// rest. Without a common version, the answer is [`NO_VERSION`].
///
/// # Errors
///
/// As [`encode`].
pub fn encode_answer(
    answer: &Answer,
    version: ProtocolVersion,
    buffer: &mut Vec<u8>,
) -> Result<(), EncodeError> {
    frame(buffer, |buffer| {
        buffer.put_u8(version.number());
        put(answer, buffer)
    })
}

/// The first protocol version that supports this message. An older process would close the link on
/// receiving it.
fn first_version(message: &Message) -> ProtocolVersion {
    if matches!(message, Message::Claims(_) | Message::Calls(_) | Message::Tags(_)) {
        HIGHEST
    } else {
        LOWEST
    }
}

/// First version that appends the values' TTLs to store messages. In earlier versions, a value
/// expires only when the replica that wrote it deletes it.
const FIRST_WITH_TTL: ProtocolVersion = HIGHEST;

/// Serialises a message for this protocol version. The default is the type's serde encoding. A
/// message whose encoding depends on the version gets its own match arm.
fn put_message(
    message: &Message,
    version: ProtocolVersion,
    buffer: &mut Vec<u8>,
) -> Result<(), EncodeError> {
    if version < first_version(message) {
        return Err(EncodeError::Version(version));
    }
    buffer.extend(version.mark());
    put(message, buffer)?;
    match message {
        Message::StoreSync(message) if version >= FIRST_WITH_TTL => match message.ttls() {
            ttls if ttls.is_empty() => Ok(()),
            ttls => put(&ttls, buffer),
        },
        _ => Ok(()),
    }
}

fn put<T: Serialize>(value: &T, buffer: &mut Vec<u8>) -> Result<(), EncodeError> {
    let written = bincode::serde::encode_into_std_write(value, buffer, FORMAT);
    written.map(|_| ()).map_err(|error| EncodeError::Format(error.to_string()))
}

/// The length prefix for a frame of this size.
fn header(length: usize) -> Result<[u8; HEADER], EncodeError> {
    match u32::try_from(length) {
        Ok(header) if length <= MAX_FRAME => Ok(header.to_be_bytes()),
        _ => Err(EncodeError::TooLong(length)),
    }
}

fn frame(
    buffer: &mut Vec<u8>,
    body: impl FnOnce(&mut Vec<u8>) -> Result<(), EncodeError>,
) -> Result<(), EncodeError> {
    let start = buffer.len();
    buffer.put_u32(0);
    let written = body(buffer).and_then(|()| header(buffer.len() - start - HEADER));
    match written {
        Ok(header) => {
            if let Some(place) = buffer.get_mut(start..start + HEADER) {
                place.copy_from_slice(&header);
            }
            Ok(())
        }
        Err(error) => {
            buffer.truncate(start);
            Err(error)
        }
    }
}

/// Decodes the message in a frame, in the form that it has in this version.
///
/// # Errors
///
/// If the frame is anything but exactly one message.
pub fn decode(frame: &[u8], version: ProtocolVersion) -> Result<Message, DecodeError> {
    let mark = version.mark();
    let frame = frame.strip_prefix(mark.as_slice()).ok_or(DecodeError::Version(version))?;
    let (mut message, rest) = take(frame)?;
    let is_whole = match &mut message {
        _ if rest.is_empty() => true,
        Message::StoreSync(message) if version >= FIRST_WITH_TTL => message.set_ttls(whole(rest)?),
        _ => false,
    };
    if is_whole { Ok(message) } else { Err(DecodeError::LeftOver(rest.len())) }
}

/// The first frame on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Opening<'a> {
    /// The versions that the caller speaks.
    pub speaks: VersionRange,
    /// Whether the link is to be encrypted.
    pub is_sealed: bool,
    /// The hello, or the first message of an encrypted link.
    pub said: &'a [u8],
}

impl Opening<'_> {
    /// The hello of a plain link.
    ///
    /// # Errors
    ///
    /// If the caller has sent anything else.
    pub fn hello(&self) -> Result<Hello, DecodeError> {
        if self.is_sealed { Err(DecodeError::Magic) } else { whole(self.said) }
    }
}

/// Decodes the beginning of the first frame of a connection, which is the same in all versions.
///
/// # Errors
///
/// If the magic differs, or the frame ends before its versions do.
pub fn decode_opening(frame: &[u8]) -> Result<Opening<'_>, DecodeError> {
    let Some((magic, rest)) = frame.split_first_chunk() else { return Err(DecodeError::Magic) };
    let is_sealed = *magic == SEALED_MAGIC;
    if !is_sealed && *magic != MAGIC {
        return Err(DecodeError::Magic);
    }
    let Some(([lowest, highest], said)) = rest.split_first_chunk() else {
        return Err(DecodeError::Magic);
    };
    Ok(Opening { speaks: VersionRange::named(*lowest, *highest), is_sealed, said })
}

/// Decodes the content of an encrypted handshake: the caller's identity, and its hello.
///
/// # Errors
///
/// If the bytes are anything else.
pub fn decode_inner_hello(bytes: &[u8]) -> Result<(Identity, Hello), DecodeError> {
    let (identity, hello) = bytes.split_first_chunk().ok_or(DecodeError::Magic)?;
    Ok((Identity(*identity), whole(hello)?))
}

/// Removes and returns the responder's identity, which precedes its answer. None if `bytes` is too
/// short.
pub fn take_identity(bytes: &mut BytesMut) -> Option<Identity> {
    let identity = Identity(*bytes.first_chunk()?);
    bytes.advance(identity.0.len());
    Some(identity)
}

/// The message in the second frame of an encrypted handshake. None if the frame is an [`Answer`].
pub fn sealed_reply(frame: &[u8]) -> Option<&[u8]> {
    frame.split_first().filter(|(first, _)| **first == SEALED_REPLY).map(|(_, message)| message)
}

/// Decodes the answer to a hello, and the version that the other side chose from the range
/// `speaks`.
///
/// # Errors
///
/// [`DecodeError::NoVersion`] if there is no common version. Another error if the frame is not
/// exactly one answer.
pub fn decode_answer(
    frame: &[u8],
    speaks: VersionRange,
) -> Result<(ProtocolVersion, Answer), DecodeError> {
    if frame == &NO_VERSION[HEADER..] {
        return Err(DecodeError::NoVersion);
    }
    let (chosen, answer) = frame.split_first().ok_or(DecodeError::Magic)?;
    let version = speaks.common(VersionRange::new(*chosen, *chosen)).ok_or(DecodeError::Magic)?;
    Ok((version, whole(answer)?))
}

/// Decodes a value from the start of a frame. Also returns the remaining bytes.
fn take<T: DeserializeOwned>(frame: &[u8]) -> Result<(T, &[u8]), DecodeError> {
    let (value, consumed) = bincode::serde::decode_from_slice(frame, FORMAT)
        .map_err(|error| DecodeError::Format(error.to_string()))?;
    Ok((value, frame.get(consumed..).unwrap_or_default()))
}

fn whole<T: DeserializeOwned>(frame: &[u8]) -> Result<T, DecodeError> {
    match take(frame)? {
        (value, []) => Ok(value),
        (_, left) => Err(DecodeError::LeftOver(left.len())),
    }
}

/// Lowest version that this build speaks.
pub const LOWEST: ProtocolVersion = ProtocolVersion(9);
/// Highest version that this build speaks. The message types describe this version.
pub const HIGHEST: ProtocolVersion = ProtocolVersion(10);

/// First version whose handshake names a range. Earlier handshakes name one version in one byte.
const FIRST_OF_RANGES: u8 = 8;

/// A protocol version that this process speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProtocolVersion(u8);

impl ProtocolVersion {
    /// The version number, as sent in the answer to a hello.
    pub const fn number(self) -> u8 {
        self.0
    }

    /// A prefix byte for each message, used only by test versions above `HIGHEST`. It makes their
    /// messages unreadable in other versions.
    pub(super) fn mark(self) -> Option<u8> {
        (self > HIGHEST).then_some(self.0)
    }
}

impl fmt::Display for ProtocolVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The versions that a process speaks: all from the lowest to the highest. Two processes use the
/// highest version that both speak. Both sides compute the same one, whichever of them dials. A
/// process that predates version ranges is refused with bytes that it understands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionRange {
    lowest: u8,
    highest: u8,
}

impl VersionRange {
    /// The versions that this process speaks.
    pub fn ours() -> Self {
        #[cfg(feature = "planted")]
        if let Some(planted) = *PLANTED {
            return planted;
        }
        Self::new(LOWEST.0, HIGHEST.0)
    }

    pub const fn new(lowest: u8, highest: u8) -> Self {
        Self { lowest, highest }
    }

    /// Parses the two version bytes after the magic. Builds that predate version ranges send only
    /// one version byte, so their second byte is ignored.
    pub(super) const fn named(lowest: u8, highest: u8) -> Self {
        if lowest < FIRST_OF_RANGES {
            Self::new(lowest, lowest)
        } else {
            Self::new(lowest, highest)
        }
    }

    /// The two version bytes that follow the magic.
    pub(super) const fn bytes(self) -> [u8; 2] {
        [self.lowest, self.highest]
    }

    /// The version that two processes with these ranges use. None if they have none in common.
    pub fn common(self, other: Self) -> Option<ProtocolVersion> {
        let lowest = self.lowest.max(other.lowest);
        let highest = self.highest.min(other.highest);
        (lowest <= highest).then_some(ProtocolVersion(highest))
    }

    /// All versions, from the lowest to the highest.
    pub fn each(self) -> impl Iterator<Item = ProtocolVersion> {
        (self.lowest..=self.highest).map(ProtocolVersion)
    }
}

impl fmt::Display for VersionRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self { lowest, highest } if lowest == highest => lowest.fmt(f),
            Self { lowest, highest } => write!(f, "{lowest} to {highest}"),
        }
    }
}

/// The range that a test has set for this process, such as `9-10`. Only test builds read it, to
/// simulate a mix of releases.
#[cfg(feature = "planted")]
static PLANTED: std::sync::LazyLock<Option<VersionRange>> = std::sync::LazyLock::new(|| {
    let range = std::env::var("RUMORMILL_PLANTED_VERSIONS").ok()?;
    let (lowest, highest) = range.split_once('-')?;
    Some(VersionRange::new(lowest.parse().ok()?, highest.parse().ok()?))
});

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::proto::base::time::Time;
    use crate::proto::base::version_vector::VersionVector;
    use crate::proto::kv::store::StoreState;
    use crate::proto::kv::value::Value;
    use crate::proto::membership::registry::{Record, Status};
    use crate::proto::message::StoreSync;

    fn whole(frame: &Frame<'_>) -> Vec<u8> {
        [frame.before, &frame.shared, frame.after].concat()
    }

    #[test]
    fn a_frame_in_pieces_is_the_same_as_one_in_one() {
        let record = |port| {
            let record = Record::plain(1 << 40, Status::Alive, 9, vec![0, 1]);
            (([127, 0, 0, 1], port).into(), record)
        };
        let list = |many: u16| -> Records { (1..=many).map(record).collect() };
        let (one, other) = (list(600), list(601));
        let mut messages = vec![Message::Ping(7), Message::ToPeer(ToPeer::Update(one.clone()))];
        for records in [&one, &one, &other, &list(1), &list(0), &one] {
            for (request, more) in [(1, false), (70_000, true)] {
                messages.push(Message::ToPeer(ToPeer::List {
                    request,
                    records: Arc::clone(records),
                    more,
                }));
            }
        }
        let mut encoder = Encoder::default();
        for message in messages {
            let mut bytes = Vec::new();
            encode(&message, HIGHEST, &mut bytes).unwrap();
            assert_eq!(whole(&encoder.encode(&message, HIGHEST).unwrap()), bytes);
        }
        let thrice = [list(60_000), list(60_000), list(60_000)].concat();
        let too_long =
            Message::ToPeer(ToPeer::List { request: 1, records: thrice.into(), more: false });
        assert!(matches!(encoder.encode(&too_long, HIGHEST), Err(EncodeError::TooLong(_))));
        assert_eq!(whole(&encoder.encode(&Message::Ping(7), HIGHEST).unwrap()).len(), 6);
    }

    #[test]
    fn times_to_live_follow_a_message_from_version_10_on() {
        let mut store = StoreState::new("127.0.0.1:1@7".into());
        let mut write = |key: &str, value| store.put(Time::from_millis(1), key, value, None).0;
        let value = Value::new(&"on".into()).unwrap();
        let ttl = Duration::from_secs(30);
        let writes = vec![write("a", value.clone()), write("b", value.clone().with_ttl(ttl))];
        let snapshot = store.snapshot(&VersionVector::new());
        let part = StoreSync::SnapshotPart {
            round: 1,
            part: 0,
            context: snapshot.context,
            lamport: 2,
            seals: Vec::new(),
            standing: Vec::new(),
            entries: snapshot.versions,
            more: false,
        };
        for message in [StoreSync::Write(writes[1].clone()), StoreSync::Writes(writes), part] {
            let sent = Message::StoreSync(message);
            let received = |version| {
                let mut bytes = Vec::new();
                encode(&sent, version, &mut bytes).unwrap();
                decode(&bytes[HEADER..], version).unwrap()
            };
            assert_eq!(received(HIGHEST), sent);
            let Message::StoreSync(without) = received(LOWEST) else { panic!() };
            assert_eq!(without.ttls(), []);
        }
        let mut bytes = Vec::new();
        encode(&Message::StoreSync(StoreSync::SnapshotOffer), HIGHEST, &mut bytes).unwrap();
        put(&vec![(0_u32, ttl)], &mut bytes).unwrap();
        assert!(decode(&bytes[HEADER..], HIGHEST).is_err(), "there is no value at that place");
    }

    #[test]
    fn two_processes_speak_the_highest_version_that_both_know_whoever_calls() {
        for (one, other, expected) in [
            ((8, 8), (8, 8), Some(8)),
            ((8, 8), (8, 9), Some(8)),
            ((8, 9), (8, 9), Some(9)),
            ((8, 10), (9, 12), Some(10)),
            ((8, 12), (9, 10), Some(10)),
            ((8, 8), (9, 10), None),
            ((9, 8), (8, 9), None), // nonsense
            ((9, 8), (9, 8), None),
        ] {
            let [one, other] = [one, other].map(|(low, high)| VersionRange::new(low, high));
            assert_eq!(
                one.common(other).map(ProtocolVersion::number),
                expected,
                "{one} and {other}"
            );
            assert_eq!(other.common(one), one.common(other));
        }
    }

    #[test]
    fn an_opening_from_before_the_ranges_names_one_version() {
        // The second byte is the length of the network's name.
        assert_eq!(VersionRange::named(7, 9), VersionRange::new(7, 7));
        assert_eq!(VersionRange::named(8, 9), VersionRange::new(8, 9));
        assert_eq!(VersionRange::named(7, 9).common(VersionRange::ours()), None);
        assert!(LOWEST.number() >= FIRST_OF_RANGES && LOWEST <= HIGHEST);
    }
}
