//! Converts messages to bytes and back. No module outside of this one depends on the format.
//!
//! `frame` has the length prefix and the limits, `opening` the frames of a handshake, `numbering`
//! the short form of the store's messages, and `version` the protocol versions. The golden vectors
//! in `tests/fixtures` pin the format.

mod frame;
mod numbering;
mod opening;
mod version;

use std::sync::Arc;

use bytes::{BufMut, Bytes};

#[cfg(feature = "planted")]
pub use self::frame::MAX_FRAME;
pub(crate) use self::frame::MAX_OPENING;
pub use self::frame::{DecodeError, EncodeError, HEADER, frames, next_frame, opening_frames};
use self::frame::{frame, header, put, whole};
pub use self::numbering::{Naming, Numbering};
pub(crate) use self::opening::take_identity;
pub use self::opening::{
    NO_VERSION, Opening, decode_inner_greeting, decode_opening, decode_response, encode_greeting,
    encode_inner_greeting, encode_response, encode_sealed_hello, encode_sealed_opening,
    encode_sealed_reply, prologue, sealed_reply,
};
pub use self::version::VersionRange;
#[cfg(feature = "planted")]
pub use crate::proto::base::protocol_version::LOWEST;
pub use crate::proto::base::protocol_version::{HIGHEST, ProtocolVersion};
use crate::proto::message::{Envelope, Message, Records, ToPeer};

/// Minimum size in bytes at which send queues share part of a frame instead of copying it. Below
/// this size, copying takes less time and memory than reference counting.
pub(crate) const SHARED: usize = 4_096;

/// Appends a message as a frame.
///
/// # Errors
///
/// If it does not fit a frame, or this version lacks it. The buffer is then unchanged.
pub fn encode_envelope(
    message: &Envelope,
    version: ProtocolVersion,
    buffer: &mut Vec<u8>,
) -> Result<(), EncodeError> {
    frame(buffer, |buffer| put_envelope(message, version, buffer))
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
pub(crate) struct Encoder {
    buffer: Vec<u8>,
    last_list: Option<EncodedRecords>,
}

/// The records of a member list, with their encoding in one protocol version.
#[derive(Debug)]
struct EncodedRecords {
    records: Records,
    version: ProtocolVersion,
    bytes: Bytes,
}

impl Encoder {
    /// Encodes a message as a frame, with the same bytes as [`encode_envelope`].
    ///
    /// # Errors
    ///
    /// As [`encode_envelope`].
    pub(crate) fn encode_envelope(
        &mut self,
        message: &Envelope,
        version: ProtocolVersion,
    ) -> Result<Frame<'_>, EncodeError> {
        self.buffer.clear();

        // Many peers get the same member list, so its records are encoded only once.
        if let Envelope::Base(Message::ToPeer(ToPeer::List { request, records, more })) = message
            && !records.is_empty()
        {
            return self.encode_list(version, *request, records, *more);
        }

        // A small frame is copied into each send queue. A large one becomes `shared`, so that the
        // queues of all its receivers can refer to one copy.
        encode_envelope(message, version, &mut self.buffer)?;
        if self.buffer.len() < SHARED {
            Ok(Frame { before: &self.buffer, shared: Bytes::new(), after: &[] })
        } else {
            Ok(Frame { before: &[], shared: Bytes::copy_from_slice(&self.buffer), after: &[] })
        }
    }

    /// Encodes a `ToPeer::List` as a frame whose shared piece has the records. The peers that get
    /// the same list differ only in the few bytes around that piece. The buffer has to be empty.
    fn encode_list(
        &mut self,
        version: ProtocolVersion,
        request: u64,
        records: &Records,
        more: bool,
    ) -> Result<Frame<'_>, EncodeError> {
        let shared = self.encode_records(version, records)?;

        // Encode the message with an empty list, behind room for the length prefix. That encoding
        // ends with two bytes: the record count (0) and `more`.
        let without_records = ToPeer::List { request, records: Arc::default(), more }.into();
        self.buffer.put_u32(0);
        put_envelope(&without_records, version, &mut self.buffer)?;
        let more_at = self.buffer.len().saturating_sub(1);
        let count_at = more_at.saturating_sub(1);

        // The shared bytes include their own count, so they replace the 0. The frame therefore has
        // one byte less than the buffer and the shared bytes together.
        let frame_bytes = more_at + shared.len();
        let header = header(frame_bytes.saturating_sub(HEADER))?;
        let (before, after) = self.buffer.split_at_mut_checked(more_at).unwrap_or_default();
        if let Some(prefix) = before.get_mut(..HEADER) {
            prefix.copy_from_slice(&header);
        }

        let before = before.get(..count_at).unwrap_or_default();
        Ok(Frame { before, shared, after })
    }

    /// Encodes the records of a member list, or reuses the bytes of the last list if it is the
    /// same.
    fn encode_records(
        &mut self,
        version: ProtocolVersion,
        records: &Records,
    ) -> Result<Bytes, EncodeError> {
        if let Some(last) = &self.last_list
            && last.version == version
            && Arc::ptr_eq(&last.records, records)
        {
            return Ok(last.bytes.clone());
        }

        let mut bytes = Vec::new();
        put(records, &mut bytes)?;
        let bytes = Bytes::from(bytes);

        // Cache the encoding only if the records have another owner, which may send them again.
        let has_other_owner = Arc::strong_count(records) > 1;
        self.last_list = if has_other_owner {
            Some(EncodedRecords { records: Arc::clone(records), version, bytes: bytes.clone() })
        } else {
            None
        };
        Ok(bytes)
    }
}

/// Appends a message without a length prefix. Fails with [`EncodeError::Version`] if the version
/// lacks the message.
fn put_envelope(
    envelope: &Envelope,
    version: ProtocolVersion,
    buffer: &mut Vec<u8>,
) -> Result<(), EncodeError> {
    if version < envelope.since() {
        return Err(EncodeError::Version(version));
    }
    buffer.extend(version.test_prefix());

    // The encoding of a store's value leaves out its time to live (TTL). So a message with TTLs is
    // wrapped in `Expiring`.
    if let Envelope::Base(Message::StoreSync(message)) = envelope {
        let ttls = message.ttls();
        if !ttls.is_empty() {
            return put(&Envelope::Expiring(message.clone(), ttls), buffer);
        }
    }
    put(envelope, buffer)
}

/// Decodes the message in a frame, and gives the values of the store their times to live.
///
/// # Errors
///
/// If the frame is anything but exactly one message.
pub fn decode_envelope(frame: &[u8], version: ProtocolVersion) -> Result<Envelope, DecodeError> {
    let prefix = version.test_prefix();
    let frame = frame.strip_prefix(prefix.as_slice()).ok_or(DecodeError::Version(version))?;

    let (mut message, ttls) = match whole(frame)? {
        Envelope::Expiring(message, ttls) => (message, ttls),
        envelope => return Ok(envelope),
    };

    let each_ttl_has_a_value = message.set_ttls(ttls);
    if !each_ttl_has_a_value {
        return Err(DecodeError::Format("a time to live of no value".to_owned()));
    }
    Ok(message.into())
}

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
    fn a_frame_in_pieces_equals_the_contiguous_frame() {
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
        for message in messages.into_iter().map(Envelope::Base) {
            let mut bytes = Vec::new();
            encode_envelope(&message, HIGHEST, &mut bytes).unwrap();
            assert_eq!(whole(&encoder.encode_envelope(&message, HIGHEST).unwrap()), bytes);
        }
        let thrice = [list(60_000), list(60_000), list(60_000)].concat();
        let too_long = ToPeer::List { request: 1, records: thrice.into(), more: false }.into();
        assert!(matches!(
            encoder.encode_envelope(&too_long, HIGHEST),
            Err(EncodeError::TooLong(_))
        ));
        assert_eq!(
            whole(&encoder.encode_envelope(&Message::Ping(7).into(), HIGHEST).unwrap()).len(),
            7
        );
    }

    #[test]
    fn times_to_live_travel_with_their_message() {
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
            let (sent, mut bytes) = (Envelope::from(message), Vec::new());
            encode_envelope(&sent, HIGHEST, &mut bytes).unwrap();
            assert_eq!(decode_envelope(&bytes[HEADER..], HIGHEST).unwrap(), sent);
        }

        let mut bytes = Vec::new();
        put(&Envelope::Expiring(StoreSync::SnapshotOffer, vec![(0, ttl)]), &mut bytes).unwrap();
        assert!(decode_envelope(&bytes, HIGHEST).is_err(), "there is no value at that index");
    }
}
