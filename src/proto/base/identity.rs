//! The identity of a process: its public key, which is independent of its address.
//!
//! An identity in a hello or a welcome is already authenticated by the machine's host
//! (`net::secure` does it for real links). The machines only compare identities.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::hex;

/// Bytes of an identity.
pub(crate) const IDENTITY: usize = 32;

/// An Ed25519 public key (RFC 8032). Shown and read as 64 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Identity(pub [u8; IDENTITY]);

/// The string is not a valid identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not an identity; it has 64 hexadecimal digits")]
pub struct NoIdentity;

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", const_hex::display(self.0))
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity({self})")
    }
}

impl FromStr for Identity {
    type Err = NoIdentity;

    fn from_str(digits: &str) -> Result<Self, NoIdentity> {
        hex::parse(digits).map(Self).ok_or(NoIdentity)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_round_trips_as_text() {
        let identity = Identity([0xa5; IDENTITY]);
        assert_eq!(identity.to_string().parse(), Ok(identity));
        for wrong in ["", "a5", &"g5".repeat(32), &"a5".repeat(33)] {
            assert_eq!(wrong.parse::<Identity>(), Err(NoIdentity), "{wrong}");
        }
    }
}
