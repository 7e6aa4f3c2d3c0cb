//! Verifies Ed25519 signatures.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use ed25519_dalek::VerifyingKey;

use super::primitives::FastPublicKey;
use crate::proto::base::identity::Identity;
use crate::proto::base::signature::{Signature, Statement};

/// Maximum number of public keys that a [`Verifier`] keeps, at about 250 bytes each. Only seeds and
/// publishers sign.
const MAX_KEYS: usize = 256;
/// All encodings of the points of low order, without the bit of the sign, as libsodium lists them.
/// Decoding a point to find its order would take a seventh of a check.
const WEAK_POINTS: [&str; 7] = [
    "0000000000000000000000000000000000000000000000000000000000000000",
    "0100000000000000000000000000000000000000000000000000000000000000",
    "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05",
    "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a",
    "ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
    "edffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
    "eeffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
];

/// Checks signatures. It keeps the public keys of recent signers, because decoding a key takes a
/// tenth of a check.
#[derive(Debug, Default)]
pub(super) struct Verifier {
    keys: Mutex<HashMap<Identity, Option<FastPublicKey>>>,
}

impl Verifier {
    /// Whether `signature` is a valid signature of `statement` by `who`. It accepts the same ones as
    /// ed25519-dalek's `verify_strict`, so no signer can make two processes disagree about a message.
    pub(super) fn has_signed(
        &self,
        who: &Identity,
        statement: &Statement,
        signature: &Signature,
    ) -> bool {
        // A signature begins with a point, which has to be as strong as a key.
        let signature = signature.to_bytes();
        signature.first_chunk().is_some_and(|point| !is_weak(*point))
            && self.key(who).is_some_and(|key| key.verifies(&statement.0, &signature))
    }

    fn key(&self, who: &Identity) -> Option<FastPublicKey> {
        let mut keys = self.keys.lock().unwrap_or_else(PoisonError::into_inner);
        if keys.len() >= MAX_KEYS && !keys.contains_key(who) {
            keys.clear();
        }
        keys.entry(*who).or_insert_with(|| key_of(who).map(FastPublicKey::new)).clone()
    }
}

/// Whether these bytes encode a point of low order.
fn is_weak(mut point: [u8; 32]) -> bool {
    point[31] &= 0x7f;
    WEAK_POINTS.contains(&const_hex::encode(point).as_str())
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
    fn crafted_signatures_get_the_verdicts_of_the_strict_check() {
        let plain_key = "c5ab7a9a9a77245504aab74cbb186f46178e0f1ead18f47e35e4fbdad9ee95af";
        // The sum of a plain key and a point of order eight.
        let mixed_key = "096f036b00aff1c22c425acd1ffc5322e287e25fcaa46d2c611de54b95862d84";
        let cases = [
            (
                "the equation holds with the neutral point",
                plain_key,
                "0100000000000000000000000000000000000000000000000000000000000000\
                 13a0ec870626edb9ef91de767cc0c13d93a6e7ce4e92927101f4dffea4dcfe08",
                false,
            ),
            (
                "the equation holds with a point of order eight",
                mixed_key,
                "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac03fa\
                 a105686c9338263b6307301cd9670cbaf3a3a55361872bf6dcd4ca370fa4640d",
                false,
            ),
            (
                "the equation holds only with the cofactor",
                mixed_key,
                "75aed23dba4c4fe128ed8fcfecda227129a448c5eff1dfdf55c63ac12522fc23\
                 ac40df8b29f86c8ce2e02b35322e903e17bdd75ee128fe99c07563014e03430d",
                false,
            ),
            (
                "the equation holds with a mixed point",
                mixed_key,
                "d6bfcd3ec5c0e438a76601b017b47f39d8757cd4d06ead9f4ae3a420f4051f08\
                 e38c9ec5364d1fa8237793db2c2d257d6a2f2603070b33a72f943339c69a6e0e",
                true,
            ),
        ];

        let statement = Statement([1; 32]);
        for (case, key, signature, is_valid) in cases {
            let who = Identity(const_hex::decode_to_array(key).unwrap());
            let bytes: [u8; 64] = const_hex::decode_to_array(signature).unwrap();
            let strict = key_of(&who).unwrap().verify_strict(&statement.0, &(&bytes).into());
            let ours =
                Verifier::default().has_signed(&who, &statement, &Signature::from_bytes(&bytes));
            assert_eq!((ours, strict.is_ok()), (is_valid, is_valid), "{case}");
        }
    }

    #[test]
    fn the_list_of_weak_points_has_all_eight() {
        let mut points = std::collections::BTreeSet::new();
        for (text, sign) in WEAK_POINTS.into_iter().flat_map(|text| [(text, 0), (text, 0x80)]) {
            let mut bytes: [u8; 32] = const_hex::decode_to_array(text).unwrap();
            bytes[31] |= sign;
            let key = VerifyingKey::from_bytes(&bytes).unwrap();
            assert!(key.is_weak() && is_weak(bytes), "{text}");
            points.insert(key.to_edwards().compress().to_bytes());
        }
        assert_eq!(points.len(), 8);
    }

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
