//! The private key of this process, which proves its identity.

use std::fmt;

use ed25519_dalek::SigningKey;
use rand::TryRng;
use rand::rngs::SysRng;

use super::primitives::FastKey;
use super::signatures::key_of;
use crate::proto::base::hex;
use crate::proto::base::identity::Identity;
use crate::proto::base::signature::{Signature, Statement};

/// The private key of an identity. `Debug` shows only the public key.
///
/// It is an Ed25519 key (RFC 8032), so that the process can sign with it. Noise needs an X25519
/// key. That is the same point in Montgomery form, so one key file and one identity are enough for
/// both (as in libsodium's `crypto_sign_ed25519_pk_to_curve25519`).
///
/// Needs the feature `encryption`.
#[derive(Clone)]
pub struct Secret {
    key: SigningKey,
    /// The same key, in the form that signs fastest.
    fast: FastKey,
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secret({})", self.identity())
    }
}

/// The text is not a secret.
///
/// Needs the feature `encryption`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it is not one line of 64 hexadecimal digits")]
pub struct SecretError;

impl Secret {
    fn from_seed(seed: &[u8; 32]) -> Self {
        let key = SigningKey::from_bytes(seed);
        let fast = FastKey::new(&key);
        Self { key, fast }
    }

    /// A fresh secret from the system's randomness.
    ///
    /// # Errors
    ///
    /// If the system's random number generator fails.
    pub fn fresh() -> Result<Self, rand::rngs::SysError> {
        let mut seed = [0; 32];
        SysRng.try_fill_bytes(&mut seed)?;
        Ok(Self::from_seed(&seed))
    }

    /// Reads a secret as [`Secret::line`] writes it.
    ///
    /// # Errors
    ///
    /// If the text is anything else.
    pub fn parse(text: &str) -> Result<Self, SecretError> {
        hex::parse(text.trim()).map(|seed| Self::from_seed(&seed)).ok_or(SecretError)
    }

    /// The secret in 64 hexadecimal digits, for a file that nobody else can read.
    pub fn line(&self) -> String {
        const_hex::encode(self.key.as_bytes())
    }

    /// The public half.
    pub fn identity(&self) -> Identity {
        Identity(self.key.verifying_key().to_bytes())
    }

    /// Signs a statement. Ed25519 uses no randomness, so the same statement gets the same
    /// signature.
    pub(super) fn sign(&self, statement: &Statement) -> Signature {
        Signature::from_bytes(&self.fast.sign(&statement.0))
    }

    /// The private key for Noise.
    pub(super) fn dh_key(&self) -> [u8; 32] {
        self.key.to_scalar_bytes()
    }
}

/// The public key for Noise that belongs to an identity. None if the identity is not a valid key.
pub(super) fn dh_key_of(identity: &Identity) -> Option<[u8; 32]> {
    Some(key_of(identity)?.to_montgomery().to_bytes())
}

#[cfg(test)]
mod tests {
    use super::super::signatures::Verifier;
    use super::*;

    #[test]
    fn a_secret_round_trips_and_is_never_printed() {
        let secret = Secret::fresh().unwrap();
        let again = Secret::parse(&format!("{}\n", secret.line())).unwrap();
        assert_eq!(again.identity(), secret.identity());
        assert!(!format!("{secret:?}").contains(&secret.line()));
        for wrong in ["", "00", &"0g".repeat(32), &format!("{0}\n{0}", secret.line())] {
            assert!(Secret::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_signature_is_valid_for_one_signer_and_one_statement() {
        let (one, other) = (Secret::fresh().unwrap(), Secret::fresh().unwrap());
        let (this, that) = (Statement([1; 32]), Statement([2; 32]));
        let signature = one.sign(&this);
        let portable = FastKey::Portable(one.key.clone().into()).sign(&this.0);
        assert_eq!(signature.to_bytes(), portable, "the same on every processor");
        assert_eq!(signature, one.sign(&this));
        let mut spoilt = signature.to_bytes();
        spoilt[9] ^= 1;
        let verifier = Verifier::default();
        for (what, who, statement, signature, expected) in [
            ("its own", &one, &this, signature, true),
            ("somebody else's", &other, &this, signature, false),
            ("under another statement", &one, &that, signature, false),
            ("spoilt", &one, &this, Signature::from_bytes(&spoilt), false),
            ("none", &one, &this, Signature::from_bytes(&[0; 64]), false),
        ] {
            let is_valid = verifier.has_signed(&who.identity(), statement, &signature);
            assert_eq!(is_valid, expected, "{what}");
        }
        let nobody = Identity([0xff; 32]);
        assert!(!verifier.has_signed(&nobody, &this, &signature), "no point of the curve");
    }

    #[test]
    fn a_small_order_identity_is_rejected() {
        let neutral = Identity([
            1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
            0, 0, 0,
        ]);
        assert_eq!(dh_key_of(&neutral), None);
        assert_eq!(dh_key_of(&Identity([0; 32])), None);
        assert!(dh_key_of(&Secret::fresh().unwrap().identity()).is_some());
    }
}
