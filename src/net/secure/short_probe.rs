//! The short probe: one message checks whether a process runs, and its answer proves the identity
//! of that process.
//!
//! A probe needs one answer, and most of the work of a handshake goes into keys for a longer
//! conversation. So the caller puts its hello into the first message of the handshake, encrypted
//! with the network key. The called process answers at once, and signs the answer. This takes one
//! signature and one verification instead of six key agreements. It matters because a seed probes
//! every newcomer and every dead member. A process that does not support short probes ignores the
//! hello, and the handshake continues.
//!
//! An answer is valid for one request only, and its signature proves which process gave it. The
//! identity of the caller is not proven. Nothing else is sent in this way: an attacker who records
//! it could read it after learning the network key.

use std::fmt;

use rand::TryRng;
use rand::rngs::SysRng;
use sha2::{Digest, Sha256};
use snow::params::CipherChoice;

use super::keys::NetworkKey;
use super::primitives::{TAG, resolver};
use crate::proto::base::identity::Identity;
use crate::proto::base::signature::{SIGNATURE, Signature, Statement};

/// Size in bytes of each request's random nonce.
const NONCE: usize = 32;
/// Fixed last bytes of the nonce. A request without this suffix is ignored.
const NONCE_SUFFIX: [u8; 4] = *b"each";

/// A *short probe* that this process has sent, or has to answer. It has its hello in the first
/// message of the handshake, and skips the other two.
#[derive(Clone)]
pub(super) struct ShortProbe {
    /// SHA-256 over the network key, the request's nonce and the handshake prologue.
    secret: [u8; 32],
}

impl fmt::Debug for ShortProbe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Question(..)")
    }
}

/// The direction of a message. Each has a key of its own.
#[derive(Clone, Copy)]
enum Direction {
    Request,
    Answer,
}

impl ShortProbe {
    fn new(key: &NetworkKey, prologue: &[u8], nonce: &[u8; NONCE]) -> Self {
        let mut hash = Sha256::new();
        hash.update(b"rumormill question");
        hash.update(key.bytes());
        hash.update(nonce);
        hash.update(prologue);
        Self { secret: hash.finalize().into() }
    }

    /// Creates a request for this hello, and the payload for the first handshake message. None if
    /// the random number generator fails.
    pub(crate) fn ask(key: &NetworkKey, prologue: &[u8], hello: &[u8]) -> Option<(Self, Vec<u8>)> {
        let mut nonce = [0; NONCE];
        let (random, suffix) = nonce.split_last_chunk_mut()?;
        SysRng.try_fill_bytes(random).ok()?;
        *suffix = NONCE_SUFFIX;

        let probe = Self::new(key, prologue, &nonce);
        let sealed = probe.seal(Direction::Request, &[], hello)?;
        Some((probe, [&nonce[..], &sealed].concat()))
    }

    /// The request in the payload of the first message of a handshake, and its hello. None if the
    /// payload has no request.
    pub(crate) fn receive(
        key: &NetworkKey,
        prologue: &[u8],
        payload: &[u8],
    ) -> Option<(Self, Vec<u8>)> {
        let (nonce, sealed) = payload.split_first_chunk::<NONCE>()?;
        if !nonce.ends_with(&NONCE_SUFFIX) {
            return None;
        }

        let probe = Self::new(key, prologue, nonce);
        let hello = probe.open(Direction::Request, &[], sealed)?;
        Some((probe, hello))
    }

    /// The statement that is signed for an answer.
    fn statement(&self, answer: &[u8]) -> Statement {
        Statement::new("answer", "", |hash| {
            hash.update(self.secret);
            hash.update(answer);
        })
    }

    /// Returns the signature from `sign`, followed by the encrypted answer. The signature is mixed
    /// into the encryption key. Otherwise a replayed request could get two different answers
    /// encrypted with the same key and nonce.
    pub(crate) fn answer(
        &self,
        answer: &[u8],
        sign: impl FnOnce(&Statement) -> Signature,
    ) -> Option<Vec<u8>> {
        let signature = sign(&self.statement(answer)).to_bytes();
        let sealed = self.seal(Direction::Answer, &signature, answer)?;
        Some([&signature[..], &sealed].concat())
    }

    /// Decrypts the answer, which begins with the identity of the process that gave it.
    /// `has_signed` checks its signature. None if it does not answer this request.
    pub(crate) fn open_answer(
        &self,
        sealed: &[u8],
        has_signed: impl FnOnce(&Identity, &Statement, &Signature) -> bool,
    ) -> Option<Vec<u8>> {
        let (signature, rest) = sealed.split_first_chunk::<SIGNATURE>()?;
        let answer = self.open(Direction::Answer, signature, rest)?;

        let who = answer.first_chunk().copied().map(Identity)?;
        let signature = Signature::from_bytes(signature);
        let is_signed = has_signed(&who, &self.statement(&answer), &signature);
        is_signed.then_some(answer)
    }

    /// The cipher for one message. Its key is a hash over the secret of this request, the
    /// direction, and `salt`. The salt is the signature for an answer, and empty for a request.
    fn cipher(&self, direction: Direction, salt: &[u8]) -> Option<Box<dyn snow::types::Cipher>> {
        let mut cipher = resolver().resolve_cipher(&CipherChoice::AESGCM)?;

        let mut hash = Sha256::new();
        hash.update(self.secret);
        hash.update([direction as u8]);
        hash.update(salt);
        cipher.set(&hash.finalize().into());
        Some(cipher)
    }

    /// Encrypts a message. Each key encrypts only one, so the AES-GCM nonce can always be 0.
    fn seal(&self, direction: Direction, salt: &[u8], plain: &[u8]) -> Option<Vec<u8>> {
        let mut sealed = vec![0; plain.len() + TAG];
        let length = self.cipher(direction, salt)?.encrypt(0, &[], plain, &mut sealed);
        sealed.truncate(length);
        Some(sealed)
    }

    /// Decrypts a message. None if it was altered, or encrypted with another key.
    fn open(&self, direction: Direction, salt: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let mut plain = vec![0; sealed.len().checked_sub(TAG)?];
        self.cipher(direction, salt)?.decrypt(0, &[], sealed, &mut plain).ok()?;
        Some(plain)
    }
}

#[cfg(test)]
mod tests {
    use super::super::secret::Secret;
    use super::super::signatures::has_signed;
    use super::*;

    #[test]
    fn an_answer_is_bound_to_its_probe_and_its_responder() {
        let key = NetworkKey::fresh().unwrap();
        let (one, other) = (Secret::fresh().unwrap(), Secret::fresh().unwrap());
        let ask = |hello: &[u8]| ShortProbe::ask(&key, b"v", hello).unwrap();
        let (asked, said) = ask(b"who is there?");
        let (heard, hello) = ShortProbe::receive(&key, b"v", &said).unwrap();
        assert_eq!(hello, b"who is there?");
        let answer = [&one.identity().0[..], b"I am"].concat();
        let sealed = heard.answer(&answer, |statement| one.sign(statement)).unwrap();
        assert_eq!(asked.open_answer(&sealed, has_signed), Some(answer.clone()));
        assert_eq!(ask(b"").0.open_answer(&sealed, has_signed), None, "another question's");
        let forged = heard.answer(&answer, |statement| other.sign(statement)).unwrap();
        assert_eq!(asked.open_answer(&forged, has_signed), None, "in somebody else's name");
        let mut spoilt = sealed.clone();
        spoilt[9] ^= 1;
        for bytes in [&spoilt[..], &sealed[..70], &[]] {
            assert_eq!(asked.open_answer(bytes, has_signed), None);
        }
        let later = heard.answer(&[&answer[..], b"!"].concat(), |said| one.sign(said)).unwrap();
        let blocks = |sealed: &[u8]| sealed[SIGNATURE..SIGNATURE + 32].to_vec();
        assert_ne!(blocks(&sealed), blocks(&later), "whoever asks again gets it under another key");
        let stranger = NetworkKey::fresh().unwrap();
        assert!(ShortProbe::receive(&stranger, b"v", &said).is_none(), "of another network");
        assert!(ShortProbe::receive(&key, b"w", &said).is_none(), "after another opening");
        assert!(ShortProbe::receive(&key, b"v", b"").is_none(), "there is none");
    }
}
