//! The handshake of an encrypted link, and its records.
//!
//! The dialling side sends the first message, receives the second, and sends its hello in the
//! third. The answer is in the first record. A hint that identifies the network key precedes the
//! first message, so that a caller without the key is refused before the expensive part of the
//! handshake.
//!
//! A record is a two-byte length prefix followed by at most [`MAX_RECORD`] bytes that Noise has
//! encrypted. Both sides number the records. So a record that is lost, replayed, altered or
//! reordered ends the link. The sender [seals](Sealer) each record, and the receiver
//! [opens](Opener) it.

use std::sync::Arc;

use bytes::{Buf, BytesMut};
use snow::params::NoiseParams;
use snow::{Builder, HandshakeState, StatelessTransportState};

use super::Security;
use super::admission::Admission;
use super::keys::{HINT, NetworkKey};
use super::primitives::{TAG, resolver};
use super::secret::dh_key_of;
use crate::proto::base::identity::Identity;

/// The Noise protocol name. AES and SHA-256 were chosen for their hardware support. With
/// ChaCha20-Poly1305, a record of 200 bytes takes six times as long, and a delivery would cost 50 %
/// more.
const PROTOCOL: &str = "Noise_XXpsk3_25519_AESGCM_SHA256";
/// Position of the pre-shared key in the pattern.
const PSK_PLACE: u8 = 3;
/// Size in bytes of a record's length prefix.
const HEADER: usize = 2;
/// Longest message of Noise, in bytes (section 3).
const MAX_NOISE_MESSAGE: usize = 65_535;
/// Maximum bytes in one record: the longest message of Noise without its tag.
pub const MAX_RECORD: usize = MAX_NOISE_MESSAGE - TAG;
/// Maximum size of a handshake message in bytes. The third is the largest: it holds a hello of up
/// to `MAX_OPENING` bytes, the caller's key and two authentication tags.
const MAX_HANDSHAKE_MESSAGE: usize = crate::net::codec::MAX_OPENING + 128;

/// Why a handshake or a record is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoiseError {
    /// The other side has none of the network's keys.
    #[error("has no key of this network")]
    NoKey,
    /// A message of the other side cannot be decrypted. The other side has another key, or the
    /// message was changed on the way.
    #[error("cannot be decrypted")]
    Undecipherable,
    /// The length of a record is impossible.
    #[error("a record has the impossible length of {0} bytes")]
    Length(usize),
    /// This process has no key or no randomness, or the link has reached its maximum number of
    /// records.
    #[error("cannot encrypt")]
    Unable,
}

/// Prepares a handshake with the private key of this process and one network key.
fn builder<'a>(
    secret: &'a [u8; 32],
    prologue: &'a [u8],
    key: &'a NetworkKey,
) -> Result<Builder<'a>, NoiseError> {
    let params: NoiseParams = PROTOCOL.parse().map_err(|_| NoiseError::Unable)?;
    Builder::with_resolver(params, resolver())
        .local_private_key(secret)
        .and_then(|builder| builder.psk(PSK_PLACE, key.bytes()))
        .and_then(|builder| builder.prologue(prologue))
        .map_err(|_| NoiseError::Unable)
}

/// Writes the next message of a handshake.
fn write_message(state: &mut HandshakeState, payload: &[u8]) -> Result<Vec<u8>, NoiseError> {
    let mut message = vec![0; MAX_HANDSHAKE_MESSAGE];
    let length = state.write_message(payload, &mut message).map_err(|_| NoiseError::Unable)?;
    message.truncate(length);
    Ok(message)
}

/// Reads the next message of a handshake, and returns its payload.
fn read_message(state: &mut HandshakeState, message: &[u8]) -> Result<Vec<u8>, NoiseError> {
    let mut payload = vec![0; message.len()];
    let length =
        state.read_message(message, &mut payload).map_err(|_| NoiseError::Undecipherable)?;
    payload.truncate(length);
    Ok(payload)
}

/// The side of a handshake that dials.
pub struct Dialling {
    state: HandshakeState,
    key: NetworkKey,
}

impl Dialling {
    /// Begins a handshake, and returns the first message. Both sides have to use the same
    /// `prologue`. It uses the network key at `key_index`, or the first key if there is none at
    /// that index.
    ///
    /// # Errors
    ///
    /// If this process has no key or no randomness.
    pub fn begin(
        security: &Security,
        key_index: usize,
        prologue: &[u8],
    ) -> Result<(Self, Vec<u8>), NoiseError> {
        let secret = security.shared.secret.dh_key();
        let keys = security.keys();
        let key = keys.iter().nth(key_index).or(keys.iter().next()).ok_or(NoiseError::Unable)?;
        let builder = builder(&secret, prologue, key)?;
        let mut state = builder.build_initiator().map_err(|_| NoiseError::Unable)?;
        let message = write_message(&mut state, &[])?;

        // The hint is a short hash of the key and the message. It lets the other side find the key
        // before it does any expensive work.
        let first = [&key.hint(&message)[..], &message].concat();
        Ok((Self { state, key: key.clone() }, first))
    }

    /// Reads the second message. Returns the third one, which carries `hello`, and the session.
    ///
    /// # Errors
    ///
    /// If the second message is invalid.
    pub fn finish(mut self, reply: &[u8], hello: &[u8]) -> Result<(Vec<u8>, Session), NoiseError> {
        read_message(&mut self.state, reply)?;
        let message = write_message(&mut self.state, hello)?;
        Ok((message, Session::new(self.state, self.key)?))
    }
}

/// The side of a handshake that accepts.
pub struct Accepting {
    state: HandshakeState,
    key: NetworkKey,
}

impl Accepting {
    /// Reads the first message of a Noise handshake as the called side, and returns the second. All
    /// network keys of this process are accepted, because the other side may have an older or a
    /// newer key file.
    ///
    /// # Errors
    ///
    /// If the other side has none of the keys, the message is invalid, or this process has no
    /// randomness.
    pub fn begin(
        security: &Security,
        prologue: &[u8],
        opening: &[u8],
    ) -> Result<(Self, Vec<u8>), NoiseError> {
        // The hint is a short hash that shows which key the caller uses. It is checked first, so
        // that a caller without a key costs no key agreement.
        let (hint, message) = opening.split_at_checked(HINT).ok_or(NoiseError::Undecipherable)?;
        let keys = security.keys();
        let key = keys.hinted_at(hint, message).ok_or(NoiseError::NoKey)?;

        let secret = security.shared.secret.dh_key();
        let builder = builder(&secret, prologue, key)?;
        let mut state = builder.build_responder().map_err(|_| NoiseError::Unable)?;

        read_message(&mut state, message)?;
        let reply = write_message(&mut state, &[])?;
        Ok((Self { state, key: key.clone() }, reply))
    }

    /// Reads the third message. Returns the hello in it, and the session.
    ///
    /// # Errors
    ///
    /// If the other side does not have the network key that its hint named.
    pub fn finish(mut self, message: &[u8]) -> Result<(Vec<u8>, Session), NoiseError> {
        let hello = read_message(&mut self.state, message)?;
        Ok((hello, Session::new(self.state, self.key)?))
    }
}

/// An encrypted link whose handshake is over.
#[derive(Debug)]
pub struct Session {
    /// The other side's public key.
    other_key: [u8; 32],
    pub(crate) admission: Admission,
    /// Encrypts the messages of this side.
    pub sealer: Sealer,
    /// Decrypts the messages of the other side.
    pub opener: Opener,
}

impl Session {
    /// The session after a handshake with this network key.
    fn new(state: HandshakeState, key: NetworkKey) -> Result<Self, NoiseError> {
        let admission = Admission::new(key, state.get_handshake_hash(), state.is_initiator());
        let other_key = state.get_remote_static().and_then(|key| key.try_into().ok());
        let other_key = other_key.ok_or(NoiseError::Unable)?;

        // In the stateless mode, each direction counts its own records. So the sealer and the
        // opener can share the keys.
        let state = state.into_stateless_transport_mode().map_err(|_| NoiseError::Unable)?;
        let state = Arc::new(state);
        Ok(Self {
            other_key,
            admission,
            sealer: Sealer { state: Arc::clone(&state), sealed: 0 },
            opener: Opener { state, opened: 0 },
        })
    }

    /// Whether the process at the other end has the secret of this identity.
    pub fn is_with(&self, identity: &Identity) -> bool {
        dh_key_of(identity) == Some(self.other_key)
    }
}

/// *Seals* the records of one direction of a link: it encrypts them.
#[derive(Debug)]
pub struct Sealer {
    state: Arc<StatelessTransportState>,
    /// Number of records so far, which is the nonce of the next one.
    sealed: u64,
}

impl Sealer {
    /// Appends a record with these bytes, at most [`MAX_RECORD`].
    ///
    /// # Errors
    ///
    /// If `plain` is too long, or the link has reached its maximum number of records.
    pub fn seal(&mut self, plain: &[u8], out: &mut Vec<u8>) -> Result<(), NoiseError> {
        let length = u16::try_from(plain.len() + TAG).map_err(|_| NoiseError::Unable)?;
        out.extend_from_slice(&length.to_be_bytes());

        let start = out.len();
        out.resize(start + usize::from(length), 0);
        let output = out.get_mut(start..).unwrap_or_default();
        self.state.write_message(self.sealed, plain, output).map_err(|_| NoiseError::Unable)?;

        self.sealed += 1;
        Ok(())
    }
}

/// *Opens* the records of one direction of a link: it decrypts and checks them.
#[derive(Debug)]
pub struct Opener {
    state: Arc<StatelessTransportState>,
    /// Number of records so far, which is the nonce of the next one.
    opened: u64,
}

impl Opener {
    /// Takes the first record out of `sealed`, and appends its content to `plain`. Returns false if
    /// the record is not complete yet.
    ///
    /// # Errors
    ///
    /// If the record is malformed, altered or out of sequence.
    pub fn open(
        &mut self,
        sealed: &mut BytesMut,
        plain: &mut BytesMut,
    ) -> Result<bool, NoiseError> {
        let Some(record) = take_record(sealed) else { return Ok(false) };
        let content_bytes =
            record.len().checked_sub(TAG).ok_or(NoiseError::Length(record.len()))?;

        // The number of the record is its nonce, so a record out of sequence cannot be decrypted.
        let start = plain.len();
        plain.resize(start + content_bytes, 0);
        let output = plain.get_mut(start..).unwrap_or_default();
        let opened = self.state.read_message(self.opened, &record, output);
        opened.map_err(|_| NoiseError::Undecipherable)?;

        self.opened += 1;
        Ok(true)
    }
}

/// Takes the first record out of `sealed`, without its length. None if it is not complete yet.
fn take_record(sealed: &mut BytesMut) -> Option<BytesMut> {
    let length = usize::from(u16::from_be_bytes(*sealed.first_chunk::<HEADER>()?));
    if sealed.len() < HEADER + length {
        return None;
    }

    let mut record = sealed.split_to(HEADER + length);
    record.advance(HEADER);
    Some(record)
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::net::secure::{KnownSeeds, NetworkKeys, Secret};
    use crate::proto::machine::network::Network;

    const PROLOGUE: &[u8] = b"test";

    fn process(keys: &[&NetworkKey]) -> Security {
        let lines: Vec<String> = keys.iter().map(|key| key.line()).collect();
        let keys = NetworkKeys::parse(&lines.join("\n")).unwrap();
        Security::new(
            keys,
            Secret::fresh().unwrap(),
            KnownSeeds::of(&Network::without_seeds("test")),
        )
    }

    /// Runs a handshake. Returns the hello that arrived, and the sessions of both sides.
    fn meet(
        dialling: &Security,
        accepting: &Security,
    ) -> Result<(Vec<u8>, Session, Session), NoiseError> {
        let (dial, first) = Dialling::begin(dialling, 0, PROLOGUE)?;
        let (accept, second) = Accepting::begin(accepting, PROLOGUE, &first)?;
        let (third, ours) = dial.finish(&second, b"hello")?;
        let (hello, theirs) = accept.finish(&third)?;
        Ok((hello, ours, theirs))
    }

    fn pair() -> (Session, Session) {
        let key = NetworkKey::fresh().unwrap();
        let (_, ours, theirs) = meet(&process(&[&key]), &process(&[&key])).unwrap();
        (ours, theirs)
    }

    #[test]
    fn each_end_learns_the_identity_of_the_other() {
        let key = NetworkKey::fresh().unwrap();
        let (a, b) = (process(&[&key]), process(&[&key]));
        let (hello, ours, theirs) = meet(&a, &b).unwrap();
        assert_eq!(hello, b"hello");
        assert!(ours.is_with(&b.identity()) && theirs.is_with(&a.identity()));
        assert!(!ours.is_with(&a.identity()) && !theirs.is_with(&b.identity()));
    }

    #[test]
    fn network_keys_rotate_without_downtime() {
        let [old, new, foreign] = [(); 3].map(|()| NetworkKey::fresh().unwrap());
        for (dials, accepts, expected) in [
            (vec![&old], vec![&old, &new], true),
            (vec![&old], vec![&new, &old], true),
            (vec![&new, &old], vec![&old, &new], true),
            (vec![&new], vec![&new], true),
            (vec![&old], vec![&new], false),
            (vec![&new, &old], vec![&old], false), // `handshake` then tries the next key
            (vec![&foreign], vec![&old, &new], false),
        ] {
            let met = meet(&process(&dials), &process(&accepts));
            assert_eq!(met.is_ok(), expected, "{met:?}");
        }
    }

    #[test]
    fn a_different_prologue_fails_the_handshake() {
        let key = NetworkKey::fresh().unwrap();
        let (_, first) = Dialling::begin(&process(&[&key]), 0, b"one").unwrap();
        let accepted = Accepting::begin(&process(&[&key]), b"other", &first).map(|_| ());
        assert_eq!(accepted, Err(NoiseError::Undecipherable));
    }

    #[test]
    fn records_are_decrypted_in_order_across_any_chunk_boundaries() {
        let (mut ours, mut theirs) = pair();
        let records: [&[u8]; 4] = [b"", b"one", &[7; MAX_RECORD], b"last"];
        let mut sealed = Vec::new();
        for record in records {
            ours.sealer.seal(record, &mut sealed).unwrap();
        }
        assert!(!sealed.windows(4).any(|window| window == b"last"));
        let (mut arrived, mut plain) = (BytesMut::new(), BytesMut::new());
        for piece in sealed.chunks(1_000) {
            arrived.extend_from_slice(piece);
            while theirs.opener.open(&mut arrived, &mut plain).unwrap() {}
        }
        assert!(arrived.is_empty());
        assert_eq!(plain, records.concat());
    }

    #[test]
    fn a_record_that_is_changed_repeated_or_swapped_ends_the_link() {
        let wrong: [fn(&mut Vec<Vec<u8>>); 5] = [
            |records| records[0][5] ^= 1,
            |records| records[1] = records[0].clone(),
            |records| records.swap(0, 1),
            |records| {
                records.remove(0);
            },
            |records| records[0][..HEADER].copy_from_slice(&15_u16.to_be_bytes()),
        ];
        for spoil in wrong {
            let (mut ours, mut theirs) = pair();
            let mut records: Vec<Vec<u8>> = vec![Vec::new(); 3];
            for record in &mut records {
                ours.sealer.seal(b"some bytes", record).unwrap();
            }
            spoil(&mut records);
            let (mut arrived, mut plain) = (BytesMut::new(), BytesMut::new());
            arrived.extend_from_slice(&records.concat());
            let opened =
                (0..3).try_for_each(|_| theirs.opener.open(&mut arrived, &mut plain).map(|_| ()));
            assert!(opened.is_err());
        }
        let (mut ours, _) = pair();
        assert!(ours.sealer.seal(&[0; MAX_RECORD + 1], &mut Vec::new()).is_err());
    }
}
