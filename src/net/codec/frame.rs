//! Frames: bincode 2 through serde, behind a four-byte length prefix (SECURITY.md).
//!
//! Decoding never allocates more than a limit. A frame is consumed to its last byte, or refused.

use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use bytes::{BufMut, BytesMut};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio_util::codec::{Decoder, LengthDelimitedCodec};

use crate::proto::base::protocol_version::ProtocolVersion;
use crate::proto::base::version_vector::MAX_CLOCK;
use crate::proto::gossip::MAX_PAYLOAD;

/// Maximum frame size after the handshake, in bytes. It fits the largest payload or value plus
/// metadata. For a write, the metadata includes the dots it replaces and two clocks it depends on.
/// A snapshot chunk also carries the clock of the whole snapshot.
pub const MAX_FRAME: usize = MAX_PAYLOAD + 3 * MAX_CLOCK + (256 << 10);
/// Maximum frame size during the handshake, in bytes. It is small, to limit the memory that an
/// unauthenticated caller can tie up.
pub(crate) const MAX_OPENING: usize = 1_024;
/// Size in bytes of a frame's length prefix.
pub const HEADER: usize = 4;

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

/// Appends the encoding of a value, without a length prefix.
pub(super) fn put<T: Serialize>(value: &T, buffer: &mut Vec<u8>) -> Result<(), EncodeError> {
    let written = bincode::serde::encode_into_std_write(value, buffer, FORMAT);
    written.map(|_| ()).map_err(|error| EncodeError::Format(error.to_string()))
}

/// The length prefix for a frame of this size.
pub(super) fn header(length: usize) -> Result<[u8; HEADER], EncodeError> {
    match u32::try_from(length) {
        Ok(header) if length <= MAX_FRAME => Ok(header.to_be_bytes()),
        _ => Err(EncodeError::TooLong(length)),
    }
}

/// Appends a frame: a length prefix, then the bytes that `body` appends. After an error the buffer
/// is as it was before.
pub(super) fn frame(
    buffer: &mut Vec<u8>,
    body: impl FnOnce(&mut Vec<u8>) -> Result<(), EncodeError>,
) -> Result<(), EncodeError> {
    // The length is known only after the body is written, so the prefix starts as 0.
    let start = buffer.len();
    buffer.put_u32(0);
    let written = body(buffer).and_then(|()| header(buffer.len() - start - HEADER));

    match written {
        Ok(header) => {
            if let Some(prefix) = buffer.get_mut(start..start + HEADER) {
                prefix.copy_from_slice(&header);
            }
            Ok(())
        }
        Err(error) => {
            buffer.truncate(start);
            Err(error)
        }
    }
}

/// Decodes a value from the start of a frame. Also returns the remaining bytes.
pub(super) fn take<T: DeserializeOwned>(frame: &[u8]) -> Result<(T, &[u8]), DecodeError> {
    let (value, consumed) = bincode::serde::decode_from_slice(frame, FORMAT)
        .map_err(|error| DecodeError::Format(error.to_string()))?;
    Ok((value, frame.get(consumed..).unwrap_or_default()))
}

/// Decodes a value that fills all of these bytes.
pub(super) fn whole<T: DeserializeOwned>(frame: &[u8]) -> Result<T, DecodeError> {
    match take(frame)? {
        (value, []) => Ok(value),
        (_, left) => Err(DecodeError::LeftOver(left.len())),
    }
}
