//! The frames of a handshake, plain or encrypted.
//!
//! In names, "sealed" means encrypted.

use bytes::{Buf, BufMut, BytesMut};

use super::frame::{DecodeError, EncodeError, HEADER, frame, put, whole};
use super::version::VersionRange;
use crate::proto::base::identity::Identity;
use crate::proto::base::protocol_version::ProtocolVersion;
use crate::proto::message::{Hello, Response};

/// First bytes of a hello.
pub(crate) const MAGIC: [u8; 4] = *b"RMIL";
/// First bytes of an encrypted handshake.
pub(crate) const SEALED_MAGIC: [u8; 4] = *b"RMIX";
/// First byte of the second message in an encrypted handshake. No answer begins with it, so the
/// dialling side can distinguish that message from a refusal.
const SEALED_REPLY: u8 = 0xff;
/// The refusal frame sent when there is no common protocol version. It must never change, because
/// builds that predate version ranges understand only these bytes.
pub const NO_VERSION: [u8; HEADER + 3] = [0, 0, 0, 3, 1, 0, 0];

/// Appends a greeting as a frame: magic, the versions that the caller speaks, then the rest.
///
/// # Errors
///
/// If it does not fit a frame.
pub fn encode_greeting(
    greeting: &Hello,
    speaks: VersionRange,
    buffer: &mut Vec<u8>,
) -> Result<(), EncodeError> {
    frame(buffer, |buffer| {
        buffer.put_slice(&MAGIC);
        buffer.put_slice(&speaks.bytes());
        put(greeting, buffer)
    })
}

/// The Noise prologue: the magic and version range from the first frame. Both sides mix it into the
/// handshake. So the handshake fails if an attacker alters the range to force a downgrade. The
/// chosen version is in the answer, which is encrypted.
pub fn prologue(speaks: VersionRange) -> [u8; 6] {
    let [a, b, c, d] = SEALED_MAGIC;
    let [lowest, highest] = speaks.bytes();
    [a, b, c, d, lowest, highest]
}

/// The first message of an encrypted handshake as a frame.
///
/// # Errors
///
/// If it does not fit a frame.
pub fn encode_sealed_opening(message: &[u8], speaks: VersionRange) -> Result<Vec<u8>, EncodeError> {
    framed(&prologue(speaks), message)
}

/// The second message of an encrypted handshake as a frame.
///
/// # Errors
///
/// If it does not fit a frame.
pub fn encode_sealed_reply(message: &[u8]) -> Result<Vec<u8>, EncodeError> {
    framed(&[SEALED_REPLY], message)
}

/// The third message of an encrypted handshake as a frame.
///
/// # Errors
///
/// If it does not fit a frame.
pub fn encode_sealed_hello(message: &[u8]) -> Result<Vec<u8>, EncodeError> {
    framed(&[], message)
}

/// A frame that has the bytes `before`, and then the message.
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
/// If it does not fit a frame.
pub fn encode_inner_greeting(me: &Identity, greeting: &Hello) -> Result<Vec<u8>, EncodeError> {
    let mut buffer = me.0.to_vec();
    put(greeting, &mut buffer)?;
    Ok(buffer)
}

/// Appends the answer to a hello as a frame: the version that both sides use from then on, then the
/// rest. Without a common version, the answer is [`NO_VERSION`].
///
/// # Errors
///
/// If it does not fit a frame.
pub fn encode_response(
    response: &Response,
    version: ProtocolVersion,
    buffer: &mut Vec<u8>,
) -> Result<(), EncodeError> {
    frame(buffer, |buffer| {
        buffer.put_u8(version.number());
        put(response, buffer)
    })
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
    pub fn greeting(&self) -> Result<Hello, DecodeError> {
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

    let Some(([lowest, highest], content)) = rest.split_first_chunk() else {
        return Err(DecodeError::Magic);
    };
    Ok(Opening { speaks: VersionRange::named(*lowest, *highest), is_sealed, said: content })
}

/// Decodes the content of an encrypted handshake: the caller's identity, and its hello.
///
/// # Errors
///
/// If the bytes are anything else.
pub fn decode_inner_greeting(bytes: &[u8]) -> Result<(Identity, Hello), DecodeError> {
    let (identity, hello) = bytes.split_first_chunk().ok_or(DecodeError::Magic)?;
    Ok((Identity(*identity), whole(hello)?))
}

/// Removes and returns the responder's identity, which precedes its answer. None if `bytes` is too
/// short.
pub(crate) fn take_identity(bytes: &mut BytesMut) -> Option<Identity> {
    let identity = Identity(*bytes.first_chunk()?);
    bytes.advance(identity.0.len());
    Some(identity)
}

/// The message in the second frame of an encrypted handshake. None if the frame is a [`Response`].
pub fn sealed_reply(frame: &[u8]) -> Option<&[u8]> {
    frame.strip_prefix(&[SEALED_REPLY])
}

/// Decodes the answer to a hello, and the version that the other side chose from the range
/// `speaks`.
///
/// # Errors
///
/// [`DecodeError::NoVersion`] if there is no common version. Another error if the frame is not
/// exactly one answer.
pub fn decode_response(
    frame: &[u8],
    speaks: VersionRange,
) -> Result<(ProtocolVersion, Response), DecodeError> {
    if frame == &NO_VERSION[HEADER..] {
        return Err(DecodeError::NoVersion);
    }

    // The first byte is the chosen version. It has to be one that this process has offered.
    let (chosen, answer) = frame.split_first().ok_or(DecodeError::Magic)?;
    let version = speaks.common(VersionRange::new(*chosen, *chosen)).ok_or(DecodeError::Magic)?;
    Ok((version, whole(answer)?))
}
