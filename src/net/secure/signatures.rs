//! Verifies Ed25519 signatures, using precomputed tables for frequently seen keys.
//!
//! A signature has a point R and a scalar s. It is valid for key A if `R = s B - k A`. B is the
//! base point, and k a hash over R, A and the statement (RFC 8032, section 5.1.7). The two products
//! are most of the cost. Precomputed multiples of A and B replace most of their steps.
//!
//! With or without a table, this accepts exactly the same signatures as ed25519-dalek's
//! `verify_strict`. So no signer can make two processes disagree about a message. All inputs are
//! public, so the time of a check reveals no secret.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, LazyLock, Mutex};

use curve25519_dalek::constants::ED25519_BASEPOINT_POINT;
use curve25519_dalek::{EdwardsPoint, Scalar};
use ed25519_dalek::VerifyingKey;
use sha2::{Digest, Sha512};

use crate::proto::base::identity::Identity;
use crate::proto::base::mutex::lock;
use crate::proto::base::signature::{Signature, Statement};

/// Maximum number of keys with a table for checking signatures, at 80 KiB each. Checks of further
/// keys take longer.
const MAX_TABLES: usize = 64;
/// Number of verifications per period. After each period, usage counts are reset and rarely used
/// tables are dropped.
const PERIOD: u32 = 4_096;
/// Verifications per period at which a key gets a table. Building one costs about three
/// verifications.
const FREQUENT: u32 = 16;

static BASE: LazyLock<Multiples> = LazyLock::new(|| Multiples::of(ED25519_BASEPOINT_POINT));

/// Whether `signature` is a valid signature of `statement` by `who`. Weak (low-order) keys are
/// rejected.
pub(super) fn has_signed(who: &Identity, statement: &Statement, signature: &Signature) -> bool {
    let signature = ed25519_dalek::Signature::from_bytes(&signature.to_bytes());
    key_of(who).is_some_and(|key| key.verify_strict(&statement.0, &signature).is_ok())
}

/// The tables of one node.
#[derive(Default)]
pub(super) struct Verifier(Mutex<KeyTables>);

impl Verifier {
    /// The same as [`has_signed`], and faster for a key that signs often.
    pub(crate) fn has_signed(
        &self,
        who: &Identity,
        statement: &Statement,
        signature: &Signature,
    ) -> bool {
        // The lock is released before the check.
        let table = lock(&self.0).count_check(who);
        let Some(table) = table else { return has_signed(who, statement, signature) };

        let signature = ed25519_dalek::Signature::from_bytes(&signature.to_bytes());
        check_with(&table, who, statement, &signature)
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Verifier").finish_non_exhaustive()
    }
}

/// The public key of an identity. None if it is not on the curve, or is a weak (low-order) point.
pub(super) fn key_of(identity: &Identity) -> Option<VerifyingKey> {
    VerifyingKey::from_bytes(&identity.0).ok().filter(|key| !key.is_weak())
}

/// The table of an identity: the multiples of its negated key.
fn table_of(who: &Identity) -> Option<Multiples> {
    Some(Multiples::of(-key_of(who)?.to_edwards()))
}

/// Whether a signature (R, s) is valid, that is, whether `R = s B - k A`. `table` has the multiples
/// of `-A`, the negated key of `who`. As in `verify_strict`, s has to be reduced, and R must not be
/// of small order.
fn check_with(
    table: &Multiples,
    who: &Identity,
    statement: &Statement,
    signature: &ed25519_dalek::Signature,
) -> bool {
    let Some(s) = Scalar::from_canonical_bytes(*signature.s_bytes()).into_option() else {
        return false;
    };

    let k = challenge(signature.r_bytes(), who, statement);
    let expected_r = sum_of_products(&s, &BASE, &k, table);
    expected_r.compress().as_bytes() == signature.r_bytes() && !expected_r.is_small_order()
}

/// The challenge scalar k for a signature with the point `r`.
fn challenge(r: &[u8; 32], who: &Identity, statement: &Statement) -> Scalar {
    let hash = Sha512::new().chain_update(r).chain_update(who.0).chain_update(statement.0);
    Scalar::from_bytes_mod_order_wide(&hash.finalize().into())
}

/// Multiples of a point P, for the comb method (Lim and Lee, CRYPTO 1994).
///
/// A scalar is split into sixteen 16-bit words, where word `i` multiplies the point `2^(16 i) P`.
/// The words form two groups of eight. For each group, the table holds all 256 subset sums of its
/// eight points. So one addition handles the same bit of eight words. Larger tables save additions,
/// but lose that time in cache misses.
struct Multiples([Vec<EdwardsPoint>; 2]);

impl Multiples {
    /// Precomputes multiples of a point P, so that multiplying it by a scalar takes few additions
    /// (the comb method).
    ///
    /// A scalar is sixteen 16-bit words, and word `i` multiplies the point `2^(16 i) P`. The first
    /// table has the sums of all 256 subsets of the first eight of these points, and the second has
    /// those of the other eight.
    fn of(mut point: EdwardsPoint) -> Self {
        Self(std::array::from_fn(|_| {
            // The sum of the empty subset is the neutral point.
            let mut sums = Vec::with_capacity(256);
            sums.push(EdwardsPoint::default());

            for _ in 0..u8::BITS {
                // Each point doubles the subsets: every earlier one, with this point added.
                for subset in 0..sums.len() {
                    sums.push(sums[subset] + point);
                }

                // The point of the next word is 2^16 times this one.
                for _ in 0..u16::BITS {
                    point = point + point;
                }
            }
            sums
        }))
    }

    /// Looks up the table entry selected by bit `bit` of the eight words in one half of `factor`.
    fn term(&self, factor: &Scalar, half: usize, bit: u32) -> &EdwardsPoint {
        let (words, _) = factor.as_bytes().as_chunks();
        let words = &words[8 * half..][..8];

        // The bit of word `i` becomes bit `i` of the index.
        let bits = words.iter().map(|word| usize::from(u16::from_le_bytes(*word) >> bit & 1));
        let index = bits.rfold(0, |index, bit| index << 1 | bit);
        &self.0[half][index]
    }
}

/// Computes `s P + k Q` from the tables `p` and `q` of the two points.
fn sum_of_products(s: &Scalar, p: &Multiples, k: &Scalar, q: &Multiples) -> EdwardsPoint {
    // Each of the 16 bit positions has four terms. All terms are copied before the first addition,
    // so that the cache misses overlap.
    let mut terms: Vec<EdwardsPoint> = Vec::with_capacity(64);
    for bit in (0..u16::BITS).rev() {
        terms.extend([p.term(s, 0, bit), p.term(s, 1, bit), q.term(k, 0, bit), q.term(k, 1, bit)]);
    }

    // From the highest bit down, double the result and add the terms of the next bit.
    let (terms_by_bit, _) = terms.as_chunks();
    let sums = terms_by_bit.iter().map(|[a, b, c, d]| (a + b) + (c + d));
    sums.reduce(|higher, lower| higher + higher + lower).unwrap_or_default()
}

/// The keys that were checked in this period, and the tables of the frequent ones.
#[derive(Default)]
struct KeyTables {
    keys: HashMap<Identity, KeyUsage>,
    /// Number of checks in this period.
    checks: u32,
    /// Number of keys that have a table.
    tables: usize,
}

#[derive(Default)]
struct KeyUsage {
    /// Number of checks of this key in this period.
    checks: u32,
    table: Option<Arc<Multiples>>,
}

impl KeyTables {
    /// Counts one check of a key, and returns its table if it has one.
    fn count_check(&mut self, who: &Identity) -> Option<Arc<Multiples>> {
        if self.checks == PERIOD {
            self.begin_period();
        }

        self.checks += 1;
        let key = self.keys.entry(*who).or_default();
        key.checks += 1;

        let needs_table = key.checks == FREQUENT && key.table.is_none();
        if needs_table && self.tables < MAX_TABLES {
            key.table = Some(Arc::new(table_of(who)?));
            self.tables += 1;
        }
        key.table.clone()
    }

    /// Resets the counts. Only the keys that have a table and were frequent in the last period
    /// stay.
    fn begin_period(&mut self) {
        self.keys.retain(|_, key| {
            let was_frequent = key.checks >= FREQUENT;
            key.checks = 0;
            was_frequent && key.table.is_some()
        });
        self.checks = 0;
        self.tables = self.keys.len();
    }
}

#[cfg(test)]
mod tests {
    use curve25519_dalek::constants::EIGHT_TORSION;
    use proptest::prelude::*;

    use super::*;

    fn identity(secret: u64) -> Identity {
        Identity(EdwardsPoint::mul_base(&secret.into()).compress().0)
    }

    /// Signs as a dishonest signer could, with these points of small order added to its key and to
    /// R.
    fn sign(
        (secret, nonce): (Scalar, Scalar),
        (in_key, in_r): (EdwardsPoint, EdwardsPoint),
        statement: &Statement,
    ) -> (Identity, [u8; 64]) {
        let who = Identity((EdwardsPoint::mul_base(&secret) + in_key).compress().0);
        let r = (EdwardsPoint::mul_base(&nonce) + in_r).compress().0;
        let s = nonce + challenge(&r, &who, statement) * secret;
        (who, ed25519_dalek::Signature::from_components(r, s.to_bytes()).to_bytes())
    }

    /// Verifies with a table, and asserts that ed25519-dalek agrees.
    fn passes(who: &Identity, statement: &Statement, signature: &[u8; 64]) -> bool {
        let signature = ed25519_dalek::Signature::from_bytes(signature);
        let strict = VerifyingKey::from_bytes(&who.0)
            .is_ok_and(|key| key.verify_strict(&statement.0, &signature).is_ok());
        let ours = table_of(who).is_some_and(|it| check_with(&it, who, statement, &signature));
        assert_eq!(ours, strict, "{who} {signature}");
        ours
    }

    proptest! {
        #[test]
        fn a_signature_passes_with_a_table_and_a_changed_one_does_not(
            secret: [u8; 32], nonce: [u8; 32], said: [u8; 32], bit in 0..512_usize,
        ) {
            let numbers = [secret, nonce].map(Scalar::from_bytes_mod_order).into();
            let (who, mut signature) = sign(numbers, Default::default(), &Statement(said));
            prop_assert!(passes(&who, &Statement(said), &signature));
            prop_assert!(!passes(&who, &Statement(said.map(|byte| !byte)), &signature));
            signature[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(!passes(&who, &Statement(said), &signature));
        }
    }

    #[test]
    fn points_of_small_order_are_judged_as_the_library_judges_them() {
        let statement = Statement([7; 32]);
        for (secret, nonce) in [(5_u8, 9_u8), (5, 0), (0, 9), (0, 0)] {
            let pairs = EIGHT_TORSION.iter().flat_map(|a| EIGHT_TORSION.map(|r| (*a, r)));
            let signed = pairs.map(|pair| sign((secret.into(), nonce.into()), pair, &statement));
            let passed = signed.filter(|(who, signature)| passes(who, &statement, signature));
            assert_eq!(passed.count() > 1, secret != 0 && nonce != 0, "{secret} {nonce}");
        }
    }

    #[test]
    fn a_non_canonical_scalar_is_refused() {
        let statement = Statement([7; 32]);
        let (who, mut signature) = sign((5_u8.into(), 9_u8.into()), Default::default(), &statement);
        // This adds the order of the group to s.
        let mut carry = 1;
        for (byte, order) in signature[32..].iter_mut().zip((-Scalar::ONE).to_bytes()) {
            [*byte, carry] = (u16::from(*byte) + u16::from(order) + u16::from(carry)).to_le_bytes();
        }
        assert!(!passes(&who, &statement, &signature));
    }

    #[test]
    fn only_frequent_keys_have_tables_and_unused_ones_make_room() {
        let mut tables = KeyTables::default();
        let mut with_table = |secret, checks| {
            let who = identity(secret);
            (0..checks).filter(|_| tables.count_check(&who).is_some()).count()
        };
        let made: usize = (1..=100).map(|secret| with_table(secret, FREQUENT)).sum();
        assert_eq!(made, MAX_TABLES);
        assert!(with_table(101, 2 * PERIOD) > 0);
        assert_eq!((tables.tables, tables.keys.len()), (1, 1));
    }
}
