//! The pre-shared keys of a network, and the format of a key file.

use std::fmt;

use rand::TryRng;
use rand::rngs::SysRng;
use sha2::{Digest, Sha256};

use crate::proto::base::hex;
use crate::proto::base::text::lines;

/// Bytes of a key (Noise, section 9: a pre-shared key has 32 bytes).
pub(crate) const KEY: usize = 32;

/// Size in bytes of a key hint, long enough to avoid collisions between keys.
pub(super) const HINT: usize = 16;

/// Length of a fingerprint in bytes. It only has to tell the keys of one operator apart.
const FINGERPRINT: usize = 8;

/// Maximum number of keys in one file. Two are enough to rotate a key without downtime. Each extra
/// key adds one hash per unauthenticated connection.
pub(crate) const MAX_KEYS: usize = 16;

/// A pre-shared key. It grants access to the network, so `Debug` hides it.
///
/// Requires the `encryption` feature.
#[derive(Clone, PartialEq, Eq)]
pub struct NetworkKey([u8; KEY]);

impl fmt::Debug for NetworkKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NetworkKey(..)")
    }
}

impl NetworkKey {
    /// Generates a new key with the system's random number generator.
    ///
    /// # Errors
    ///
    /// Fails if the system's random number generator fails.
    pub fn fresh() -> Result<Self, rand::rngs::SysError> {
        let mut key = [0; KEY];
        SysRng.try_fill_bytes(&mut key)?;
        Ok(Self(key))
    }

    /// Returns the key as a line for a key file: 64 hexadecimal digits.
    pub fn line(&self) -> String {
        const_hex::encode(self.0)
    }

    pub(super) fn bytes(&self) -> &[u8; KEY] {
        &self.0
    }

    /// A short text that identifies this key for an operator.
    fn fingerprint(&self) -> String {
        let hash = Sha256::new()
            .chain_update(b"rumormill key fingerprint")
            .chain_update(self.0)
            .finalize();
        const_hex::encode(&hash[..FINGERPRINT])
    }

    /// A hash that identifies this key, sent before the first handshake message. A process that has
    /// the key recognises the hint. To any other process, each hint looks random.
    pub(super) fn hint(&self, message: &[u8]) -> [u8; HINT] {
        let mut hash = Sha256::new();
        hash.update(b"rumormill key hint");
        hash.update(self.0);
        hash.update(message);
        let hash: [u8; 32] = hash.finalize().into();
        hash.first_chunk().copied().unwrap_or_default()
    }
}

/// The string is not a valid list of keys.
///
/// Requires the `encryption` feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadKeys {
    /// A line is not a valid key. The error omits the line, because it may be a real key with a
    /// typo.
    #[error(
        "line {0} is no key; a key has 64 hexadecimal digits, and `peer --generate-key` makes one"
    )]
    Line(usize),
    /// The list is empty.
    #[error("it has no key; add one, which `peer --generate-key` makes")]
    Empty,
    /// There are more keys than `MAX_KEYS`.
    #[error("it has more than {MAX_KEYS} keys; remove the oldest")]
    TooMany,
}

/// The keys of a network. All of them are accepted, and an outgoing connection tries them in order.
///
/// Requires the `encryption` feature.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkKeys(Vec<NetworkKey>);

impl NetworkKeys {
    /// Returns a short string for each key, in file order. Equal keys have equal fingerprints, and
    /// a fingerprint does not reveal its key.
    pub fn fingerprints(&self) -> Vec<String> {
        self.0.iter().map(NetworkKey::fingerprint).collect()
    }

    /// Parses keys, one per line. Blank lines are skipped, and `#` starts a comment.
    ///
    /// # Errors
    ///
    /// Fails if a line is not a valid key, or there are no keys or too many.
    pub fn parse(text: &str) -> Result<Self, BadKeys> {
        let mut keys = Vec::new();
        for (number, line) in (1..).zip(lines(text)) {
            let entry = line.split('#').next().unwrap_or_default().trim();
            if entry.is_empty() {
                continue;
            }

            keys.push(NetworkKey(hex::parse(entry).ok_or(BadKeys::Line(number))?));
            if keys.len() > MAX_KEYS {
                return Err(BadKeys::TooMany);
            }
        }

        if keys.is_empty() { Err(BadKeys::Empty) } else { Ok(Self(keys)) }
    }

    /// Creates a list with one key.
    pub fn of(key: NetworkKey) -> Self {
        Self(vec![key])
    }

    /// Returns the number of keys, which is at least 1.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &NetworkKey> {
        self.0.iter()
    }

    /// The key that the sender's hint refers to, if it is one of these.
    pub(super) fn hinted_at(&self, hint: &[u8], message: &[u8]) -> Option<&NetworkKey> {
        self.0.iter().find(|key| key.hint(message) == hint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_file_has_one_key_per_line() {
        let (first, second) = (NetworkKey::fresh().unwrap(), NetworkKey::fresh().unwrap());
        assert_ne!(first, second);
        let text = format!("# ours\n\n  {} # new\r\n{}\n", first.line(), second.line());
        let keys = Ok(NetworkKeys(vec![first, second]));
        assert_eq!(NetworkKeys::parse(&text), keys);
        assert_eq!(NetworkKeys::parse(&text.replace('\n', "\r")), keys);
    }

    #[test]
    fn key_file_errors_name_the_line_and_show_no_key() {
        let key = NetworkKey::fresh().unwrap();
        assert!(!format!("{key:?}").contains(&key.line()), "a key is not shown");
        let line = key.line();
        let short = line.get(..63).unwrap();
        for (text, expected) in [
            (String::new(), BadKeys::Empty),
            ("# none\n".to_owned(), BadKeys::Empty),
            (format!("{line}\n{short}"), BadKeys::Line(2)),
            (format!("{line} {line}"), BadKeys::Line(1)),
            (format!("{short}g"), BadKeys::Line(1)),
            (format!("{line}\n").repeat(MAX_KEYS + 1), BadKeys::TooMany),
        ] {
            assert_eq!(NetworkKeys::parse(&text), Err(expected));
            assert!(!expected.to_string().contains(short), "{expected}");
        }
    }
}
