//! Verifies Ed25519 signatures.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use ed25519_dalek::VerifyingKey;

use crate::proto::base::identity::Identity;
use crate::proto::base::signature::{Signature, Statement};

/// Maximum number of public keys that a [`Verifier`] keeps, at about 250 bytes each. Only seeds and
/// publishers sign.
const MAX_KEYS: usize = 256;

/// Checks signatures. It keeps the public keys of recent signers, because decoding a key takes a
/// tenth of a check.
#[derive(Debug, Default)]
pub(super) struct Verifier {
    keys: Mutex<HashMap<Identity, Option<VerifyingKey>>>,
}

impl Verifier {
    /// Whether `signature` is a valid signature of `statement` by `who`. The check is the strict
    /// one, as in each release, so no signer can make two processes disagree about a message.
    pub(super) fn has_signed(
        &self,
        who: &Identity,
        statement: &Statement,
        signature: &Signature,
    ) -> bool {
        let signature = ed25519_dalek::Signature::from_bytes(&signature.to_bytes());
        self.key(who).is_some_and(|key| key.verify_strict(&statement.0, &signature).is_ok())
    }

    fn key(&self, who: &Identity) -> Option<VerifyingKey> {
        let mut keys = self.keys.lock().unwrap_or_else(PoisonError::into_inner);
        if keys.len() >= MAX_KEYS && !keys.contains_key(who) {
            keys.clear();
        }
        *keys.entry(*who).or_insert_with(|| key_of(who))
    }
}

/// The public key of an identity. None if it is not on the curve, or is a weak (low-order) point.
pub(super) fn key_of(identity: &Identity) -> Option<VerifyingKey> {
    VerifyingKey::from_bytes(&identity.0).ok().filter(|key| !key.is_weak())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::secure::Secret;

    #[test]
    fn a_verifier_keeps_few_keys_and_checks_any_number_of_signers() {
        let verifier = Verifier::default();
        let signer = Secret::fresh().unwrap();
        let statement = Statement([1; 32]);
        let signature = signer.sign(&statement);
        assert!(verifier.has_signed(&signer.identity(), &statement, &signature));

        for _ in 0..MAX_KEYS {
            verifier.key(&Secret::fresh().unwrap().identity());
        }

        assert!(verifier.keys.lock().unwrap().len() <= MAX_KEYS);
        assert!(verifier.has_signed(&signer.identity(), &statement, &signature));
    }
}
