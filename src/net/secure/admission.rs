//! Whether the other side of an open link still has a key of the network.
//!
//! A link outlives the key that it was opened with. So each side proves its other keys over the
//! link, and the link ends only when no key is left that both sides have.

use super::Security;
use super::keys::{HINT, MAX_KEYS, NetworkKey};

/// The keys that the other side of one link has proved.
#[derive(Debug)]
pub(crate) struct Admission {
    opened_with: NetworkKey,
    /// The hash of the handshake. It makes a proof worthless on any other link.
    handshake: Vec<u8>,
    is_caller: bool,
    /// The last proof of the other side. It may cover keys that this process gets only later.
    proof: Vec<[u8; HINT]>,
}

impl Admission {
    pub(super) fn new(opened_with: NetworkKey, handshake: &[u8], is_caller: bool) -> Self {
        Self { opened_with, handshake: handshake.to_vec(), is_caller, proof: Vec::new() }
    }

    /// The proof of one key by one side. The proofs of the two sides differ, so that neither can
    /// pass off a received proof as its own.
    fn proof_of(&self, key: &NetworkKey, by_caller: bool) -> [u8; HINT] {
        key.hint(&[b"proof", &self.handshake[..], &[u8::from(by_caller)]].concat())
    }

    /// The proof of this process's keys, without the key that opened the link. None if there is no
    /// other key, because the handshake has proved that one.
    pub(crate) fn own_proof(&self, security: &Security) -> Option<Vec<[u8; HINT]>> {
        let keys = security.keys();
        let others = keys.iter().filter(|key| **key != self.opened_with);
        let proof: Vec<_> = others.map(|key| self.proof_of(key, self.is_caller)).collect();
        (!proof.is_empty()).then_some(proof)
    }

    /// Records a proof from the other side, in place of its last one.
    pub(crate) fn proved(&mut self, proof: &[[u8; HINT]]) {
        self.proof = proof.iter().take(MAX_KEYS).copied().collect();
    }

    /// Whether the other side has proved a key that this process accepts now.
    pub(crate) fn holds(&self, security: &Security) -> bool {
        security.keys().iter().any(|key| self.is_proved(key))
    }

    /// Whether the other side has proved this key, in the handshake or in its last proof.
    fn is_proved(&self, key: &NetworkKey) -> bool {
        *key == self.opened_with || self.proof.contains(&self.proof_of(key, !self.is_caller))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::secure::{KnownSeeds, NetworkKeys, Secret};

    fn process(key: &NetworkKey) -> Security {
        let seeds = KnownSeeds::new([], |_, _| Ok(()));
        Security::new(NetworkKeys::of(key.clone()), Secret::fresh().unwrap(), seeds)
    }

    #[test]
    fn a_link_outlives_its_key_only_with_a_proof_of_its_other_side() {
        let [old, new] = [(); 2].map(|()| NetworkKey::fresh().unwrap());
        let (before, after) = (process(&old), process(&new));
        let side = |handshake: &[u8], is_caller| Admission::new(old.clone(), handshake, is_caller);
        let mut ours = side(b"this link", true);
        assert!(ours.holds(&before) && !ours.holds(&after));
        assert_eq!(ours.own_proof(&before), None);
        for (by, expected) in [
            (side(b"this link", false), true),
            (side(b"this link", true), false), // sent back
            (side(b"another link", false), false),
        ] {
            ours.proved(&by.own_proof(&after).unwrap());
            assert_eq!(ours.holds(&after), expected, "{by:?}");
        }
    }
}
