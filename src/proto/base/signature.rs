//! Signatures. They prove to any process that a seed has voted for a change, or that a member has
//! published a message.
//!
//! A statement is a SHA-256 over its kind, the name of the network, and its content. So a signature
//! of one kind, or in one network, proves nothing in another. The machines only request signatures.
//! Their host makes and checks them (`net::secure` uses Ed25519).

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::identity::Identity;

/// Bytes of a signature.
pub const SIGNATURE: usize = 64;

/// An Ed25519 signature (RFC 8032). Shown as 128 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Signature([[u8; SIGNATURE / 2]; 2]);

impl Signature {
    pub fn from_bytes(bytes: &[u8; SIGNATURE]) -> Self {
        let mut halves = [[0; SIGNATURE / 2]; 2];
        let (one, other) = bytes.split_at(SIGNATURE / 2);
        halves[0].copy_from_slice(one);
        halves[1].copy_from_slice(other);
        Self(halves)
    }

    pub fn to_bytes(&self) -> [u8; SIGNATURE] {
        let mut bytes = [0; SIGNATURE];
        bytes.copy_from_slice(self.0.as_flattened());
        bytes
    }
}

impl fmt::Display for Signature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", const_hex::display(self.0.as_flattened()))
    }
}

impl fmt::Debug for Signature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Signature({self})")
    }
}

/// A statement that can be signed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Statement(pub [u8; 32]);

impl Statement {
    /// Makes a statement of this kind for the network of this name. `add_content` adds the content
    /// to the hash. The content needs a fixed length, or a length in front of each part. Otherwise
    /// two different statements could have the same bytes.
    pub(crate) fn new(kind: &str, network: &str, add_content: impl FnOnce(&mut Sha256)) -> Self {
        let mut hash = Sha256::new();
        for text in [kind, network] {
            hash.update((text.len() as u64).to_le_bytes());
            hash.update(text);
        }

        add_content(&mut hash);
        Self(hash.finalize().into())
    }
}

/// Signs as one process, and checks the signatures of others.
pub trait Signer: fmt::Debug + Send + Sync {
    /// The identity that it signs with.
    fn identity(&self) -> Identity;

    /// Signs a statement. The same statement always gets the same signature.
    fn sign(&self, statement: &Statement) -> Signature;

    /// Whether `signature` is a valid signature of `statement` by `who`.
    fn has_signed(&self, who: &Identity, statement: &Statement, signature: &Signature) -> bool;
}

/// Gives a machine access to signing. None over plain links, where processes have no identities.
pub(crate) type Signing = Option<Arc<dyn Signer>>;

/// A signer for tests that need no real keys. A signature is a SHA-256 over the signer's number and
/// the statement, which only this type makes.
#[cfg(test)]
pub(crate) mod toy {
    use super::*;

    /// The signer with this number. Its identity consists of that number.
    #[derive(Clone, Copy, Debug)]
    pub(crate) struct Toy(pub u8);

    fn toy_signature(who: &Identity, statement: &Statement) -> Signature {
        let mut hash = Sha256::new();
        hash.update(who.0);
        hash.update(statement.0);
        let half: [u8; 32] = hash.finalize().into();
        Signature([half; 2])
    }

    impl Signer for Toy {
        fn identity(&self) -> Identity {
            Identity([self.0; 32])
        }

        fn sign(&self, statement: &Statement) -> Signature {
            toy_signature(&self.identity(), statement)
        }

        fn has_signed(&self, who: &Identity, statement: &Statement, signature: &Signature) -> bool {
            toy_signature(who, statement) == *signature
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_statement_is_bound_to_its_kind_and_network() {
        let say =
            |kind, network, said: &str| Statement::new(kind, network, |hash| hash.update(said));
        let all = [
            say("vote", "one", "yes"),
            say("vote", "one", "no"),
            say("vote", "two", "yes"),
            say("message", "one", "yes"),
            say("vot", "eone", "yes"),
            say("vote", "oney", "es"),
        ];
        for (index, one) in all.iter().enumerate() {
            assert!(all.iter().skip(index + 1).all(|other| one != other), "{index}");
        }
    }

    #[test]
    fn a_signature_round_trips_as_bytes() {
        let bytes: [u8; SIGNATURE] = std::array::from_fn(|index| u8::try_from(index).unwrap());
        let signature = Signature::from_bytes(&bytes);
        assert_eq!(signature.to_bytes(), bytes);
        assert!(signature.to_string().starts_with("000102") && signature.to_string().len() == 128);
    }
}
