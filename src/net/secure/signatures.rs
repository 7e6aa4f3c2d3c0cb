//! Verifies Ed25519 signatures.

use ed25519_dalek::VerifyingKey;

use crate::proto::base::identity::Identity;
use crate::proto::base::signature::{Signature, Statement};

/// Whether `signature` is a valid signature of `statement` by `who`. The check is the strict one,
/// as in each release, so no signer can make two processes disagree about a message.
pub(super) fn has_signed(who: &Identity, statement: &Statement, signature: &Signature) -> bool {
    let signature = ed25519_dalek::Signature::from_bytes(&signature.to_bytes());
    key_of(who).is_some_and(|key| key.verify_strict(&statement.0, &signature).is_ok())
}

/// The public key of an identity. None if it is not on the curve, or is a weak (low-order) point.
pub(super) fn key_of(identity: &Identity) -> Option<VerifyingKey> {
    VerifyingKey::from_bytes(&identity.0).ok().filter(|key| !key.is_weak())
}
