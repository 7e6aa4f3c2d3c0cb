//! Key material: the network's pre-shared keys, this process's private key, and the seeds'
//! identities.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::sync::{Mutex, PoisonError};
use std::{fmt, io};

use ed25519_dalek::SigningKey;
use nix::unistd::{getegid, geteuid};
use rand::TryRng;
use rand::rngs::SysRng;
use sha2::{Digest, Sha256};

use super::primitives::FastKey;
use super::signatures::key_of;
use crate::proto::base::address::Addr;
use crate::proto::base::hex::{self, Hex};
use crate::proto::base::identity::Identity;
use crate::proto::base::signature::{Signature, Statement};
use crate::proto::machine::network::Network;

/// Bytes of a key (Noise, section 9: a pre-shared key has 32 bytes).
pub const KEY: usize = 32;

/// Size in bytes of a key hint, long enough to avoid collisions between keys.
pub(super) const HINT: usize = 16;

/// Maximum number of keys in one file. Two are enough to rotate a key without downtime. Each extra
/// key adds one hash per unauthenticated connection.
pub const MAX_KEYS: usize = 16;

/// One pre-shared key. It grants access to the network, so `Debug` hides it.
#[derive(Clone, PartialEq, Eq)]
pub struct NetworkKey([u8; KEY]);

impl fmt::Debug for NetworkKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NetworkKey(..)")
    }
}

impl NetworkKey {
    /// A fresh key from the system's randomness.
    ///
    /// # Errors
    ///
    /// If the system's random number generator fails.
    pub fn fresh() -> Result<Self, rand::rngs::SysError> {
        let mut key = [0; KEY];
        SysRng.try_fill_bytes(&mut key)?;
        Ok(Self(key))
    }

    /// The key as a line of a key file: 64 hexadecimal digits.
    pub fn line(&self) -> String {
        Hex(&self.0).to_string()
    }

    pub(super) fn bytes(&self) -> &[u8; KEY] {
        &self.0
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

/// The text is not a list of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadKeys {
    /// A line is not a key. The line itself is not shown, because it may be a key with a typing
    /// error.
    #[error(
        "line {0} is no key; a key has 64 hexadecimal digits, and `peer --generate-key` makes one"
    )]
    Line(usize),
    /// There is no key.
    #[error("it has no key; add one, which `peer --generate-key` makes")]
    Empty,
    /// There are more keys than [`MAX_KEYS`].
    #[error("it has more than {MAX_KEYS} keys; remove the oldest")]
    TooMany,
}

/// The keys of a network: the first is used to dial, all are accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkKeys(Vec<NetworkKey>);

impl NetworkKeys {
    /// Reads keys, one per line. Blank lines are skipped, and `#` starts a comment.
    ///
    /// # Errors
    ///
    /// If a line is not a valid key, or there are no keys or too many.
    pub fn parse(text: &str) -> Result<Self, BadKeys> {
        let mut keys = Vec::new();
        for (line, text) in (1..).zip(text.lines()) {
            let entry = text.split('#').next().unwrap_or_default().trim();
            if entry.is_empty() {
                continue;
            }
            let key = hex::parse(entry).and_then(|bytes| bytes.try_into().ok());
            keys.push(NetworkKey(key.ok_or(BadKeys::Line(line))?));
            if keys.len() > MAX_KEYS {
                return Err(BadKeys::TooMany);
            }
        }
        if keys.is_empty() { Err(BadKeys::Empty) } else { Ok(Self(keys)) }
    }

    pub fn of(key: NetworkKey) -> Self {
        Self(vec![key])
    }

    /// Number of keys, at least 1.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    pub(super) fn first(&self) -> Option<&NetworkKey> {
        self.0.first()
    }

    /// The key that the sender's hint refers to, if it is one of these.
    pub(super) fn hinted_at(&self, hint: &[u8], message: &[u8]) -> Option<&NetworkKey> {
        self.0.iter().find(|key| key.hint(message) == hint)
    }
}

/// The private key of an identity. `Debug` shows only the public key.
///
/// It is an Ed25519 key (RFC 8032), so that the process can sign with it. Noise needs an X25519
/// key. That is the same point in Montgomery form, so one key file and one identity are enough for
/// both (as in libsodium's `crypto_sign_ed25519_pk_to_curve25519`).
#[derive(Clone)]
pub struct Secret(SigningKey, FastKey);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secret({})", self.identity())
    }
}

/// The text is not a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it is not one line of 64 hexadecimal digits")]
pub struct SecretError;

impl Secret {
    fn from_seed(seed: &[u8; 32]) -> Self {
        let key = SigningKey::from_bytes(seed);
        let fast = FastKey::new(&key);
        Self(key, fast)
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
        let bytes = hex::parse(text.trim()).and_then(|bytes| bytes.try_into().ok());
        bytes.map(|seed| Self::from_seed(&seed)).ok_or(SecretError)
    }

    /// The secret in 64 hexadecimal digits, for a file that nobody else can read.
    pub fn line(&self) -> String {
        Hex(self.0.as_bytes()).to_string()
    }

    /// The public half.
    pub fn identity(&self) -> Identity {
        Identity(self.0.verifying_key().to_bytes())
    }

    /// Signs a statement. Ed25519 uses no randomness, so the same statement gets the same
    /// signature.
    pub(super) fn sign(&self, statement: &Statement) -> Signature {
        Signature::from_bytes(&self.1.sign(&statement.0))
    }

    /// The private key for Noise.
    pub(super) fn dh_key(&self) -> [u8; 32] {
        self.0.to_scalar_bytes()
    }
}

/// The public key for Noise that belongs to an identity. None if the identity is not a valid key.
pub(super) fn dh_key_of(identity: &Identity) -> Option<[u8; 32]> {
    Some(key_of(identity)?.to_montgomery().to_bytes())
}

/// The identity of a seed could not be written to disk.
pub type NotKept = io::Error;

/// Persists a seed's identity when it is first seen.
type PersistFn = Box<dyn FnMut(Addr, &Identity) -> Result<(), NotKept> + Send>;

/// The identities of seeds, by address.
///
/// CONFIG may name the identity of a seed. Otherwise the first identity seen at the seed's address
/// is remembered, as with SSH host keys (trust on first use). Once the identity of a seed is
/// remembered, a process with another one is refused.
pub struct KnownSeeds(Mutex<KnownIdentities>);

struct KnownIdentities {
    /// The seeds, each with its identity if that is known. Seeds may be added, because they can be
    /// replaced.
    of: BTreeMap<Addr, Option<Identity>>,
    keep: PersistFn,
}

impl fmt::Debug for KnownSeeds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("KnownSeeds").field(&self.lock().of).finish()
    }
}

impl KnownSeeds {
    /// The seeds of a network, with the identities that are known. `keep` persists those that are
    /// learned later.
    pub fn new(
        seeds: impl IntoIterator<Item = (Addr, Option<Identity>)>,
        keep: impl FnMut(Addr, &Identity) -> Result<(), NotKept> + Send + 'static,
    ) -> Self {
        Self(Mutex::new(KnownIdentities { of: seeds.into_iter().collect(), keep: Box::new(keep) }))
    }

    /// The seeds of a network, as its settings name them. Identities that are learned are forgotten
    /// when the process ends.
    pub fn of(network: &Network) -> Self {
        Self::new(network.seeds().iter().map(|seed| (*seed, network.identity(seed))), |_, _| Ok(()))
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, KnownIdentities> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The identity of the seed at this address, if it is known.
    pub fn known(&self, seed: &Addr) -> Option<Identity> {
        self.lock().of.get(seed).copied().flatten()
    }

    /// The seeds whose identities are known.
    pub(super) fn all(&self) -> Vec<(Addr, Identity)> {
        let known = |(seed, identity): (&Addr, &Option<Identity>)| Some((*seed, (*identity)?));
        self.lock().of.iter().filter_map(known).collect()
    }

    /// Checks the identity that answered at a seed's address, and pins it if none is known yet.
    /// Returns false on a mismatch. Also returns false if a new identity cannot be persisted,
    /// because a restart could then accept a different one.
    pub fn answered(&self, seed: Addr, identity: &Identity) -> bool {
        let mut known = self.lock();
        let KnownIdentities { of, keep } = &mut *known;
        match of.entry(seed).or_default() {
            Some(known) => known == identity,
            unknown => {
                let kept = keep(seed, identity).is_ok();
                if kept {
                    *unknown = Some(*identity);
                }
                kept
            }
        }
    }
}

/// Permission masks for secret files. A file that other users can access is refused. The process's
/// own groups may have access, because Kubernetes grants access by group.
const OTHERS: u32 = 0o007;
const GROUP: u32 = 0o070;
/// The group's write and execute bits.
const GROUP_CHANGES: u32 = 0o030;

/// The user and the groups of a process.
#[derive(Debug)]
struct Process {
    user: u32,
    groups: Vec<u32>,
}

impl Process {
    fn this() -> Self {
        let mut groups = vec![getegid().as_raw()];
        #[cfg(not(target_vendor = "apple"))]
        groups.extend(nix::unistd::getgroups().into_iter().flatten().map(nix::unistd::Gid::as_raw));
        Self { user: geteuid().as_raw(), groups }
    }

    /// Whether other users can access a file that this process created.
    fn exposes_made(&self, group: u32, mode: u32) -> bool {
        mode & OTHERS != 0 || (mode & GROUP != 0 && !self.groups.contains(&group))
    }

    /// Whether other users can access a file that the operator supplied.
    fn exposes_given(&self, owner: u32, group: u32, mode: u32) -> bool {
        let is_open = mode & (if owner == self.user { GROUP } else { GROUP_CHANGES }) != 0;
        is_open || self.exposes_made(group, mode)
    }
}

/// Whether other users can access a file that this program created. Access by one of the process's
/// groups is allowed. With `fsGroup`, Kubernetes grants that group access to all files in a volume
/// at each pod start.
pub fn exposes_made(file: &Metadata) -> bool {
    Process::this().exposes_made(file.gid(), file.mode())
}

/// Whether other users can access a file that the operator supplied. One of the process's groups
/// may have read access, but only if another user owns the file. That is how Kubernetes mounts a
/// secret in a pod with `fsGroup`.
pub fn exposes_given(file: &Metadata) -> bool {
    Process::this().exposes_given(file.uid(), file.gid(), file.mode())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::signatures::has_signed;
    use super::*;

    #[test]
    fn a_key_file_has_a_key_a_line() {
        let (first, second) = (NetworkKey::fresh().unwrap(), NetworkKey::fresh().unwrap());
        assert_ne!(first, second);
        let text = format!("# ours\n\n  {} # new\r\n{}\n", first.line(), second.line());
        assert_eq!(NetworkKeys::parse(&text), Ok(NetworkKeys(vec![first, second])));
    }

    #[test]
    fn mistakes_name_their_line_and_show_no_key() {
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

    #[test]
    fn a_secret_is_read_as_it_is_written_and_never_shown() {
        let secret = Secret::fresh().unwrap();
        let again = Secret::parse(&format!("{}\n", secret.line())).unwrap();
        assert_eq!(again.identity(), secret.identity());
        assert!(!format!("{secret:?}").contains(&secret.line()));
        for wrong in ["", "00", &"0g".repeat(32), &format!("{0}\n{0}", secret.line())] {
            assert!(Secret::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_signature_is_one_process_under_one_statement() {
        let (one, other) = (Secret::fresh().unwrap(), Secret::fresh().unwrap());
        let (this, that) = (Statement([1; 32]), Statement([2; 32]));
        let signature = one.sign(&this);
        let portable = FastKey::Portable(one.0.clone().into()).sign(&this.0);
        assert_eq!(signature.to_bytes(), portable, "the same on every processor");
        assert_eq!(signature, one.sign(&this));
        let mut spoilt = signature.to_bytes();
        spoilt[9] ^= 1;
        for (what, who, statement, signature, expected) in [
            ("its own", &one, &this, signature, true),
            ("somebody else's", &other, &this, signature, false),
            ("under another statement", &one, &that, signature, false),
            ("spoilt", &one, &this, Signature::from_bytes(&spoilt), false),
            ("none", &one, &this, Signature::from_bytes(&[0; 64]), false),
        ] {
            assert_eq!(has_signed(&who.identity(), statement, &signature), expected, "{what}");
        }
        let nobody = Identity([0xff; 32]);
        assert!(!has_signed(&nobody, &this, &signature), "no point of the curve");
    }

    #[test]
    fn an_identity_that_anybody_can_have_proves_nothing() {
        let neutral = Identity([
            1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
            0, 0, 0,
        ]);
        assert_eq!(dh_key_of(&neutral), None);
        assert_eq!(dh_key_of(&Identity([0; 32])), None);
        assert!(dh_key_of(&Secret::fresh().unwrap().identity()).is_some());
    }

    #[test]
    fn the_first_identity_of_a_seed_is_the_only_one() {
        let addr = |port| Addr::from(([127, 0, 0, 1], port));
        let id = |byte| Identity([byte; 32]);
        let kept = Arc::new(Mutex::new(Vec::new()));
        let into = Arc::clone(&kept);
        let seeds = [(addr(5000), Some(id(1))), (addr(5001), None), (addr(5002), None)];
        let known = KnownSeeds::new(seeds, move |seed, identity| {
            if seed == addr(5002) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            into.lock().unwrap().push((seed, *identity));
            Ok(())
        });
        for (seed, by, expected) in [
            (5000, 2, false), // CONFIG names another
            (5000, 1, true),
            (5001, 3, true), // the first one seen
            (5001, 4, false),
            (5001, 3, true),
            (5002, 5, false), // cannot be written down
            (5003, 6, true),  // a seed that was not there before
            (5003, 7, false),
        ] {
            assert_eq!(known.answered(addr(seed), &id(by)), expected, "{seed} by {by}");
        }
        assert_eq!(*kept.lock().unwrap(), [(addr(5001), id(3)), (addr(5003), id(6))]);
        assert_eq!(known.known(&addr(5001)), Some(id(3)));
        assert_eq!(known.known(&addr(5002)), None);
        let all = [(addr(5000), id(1)), (addr(5001), id(3)), (addr(5003), id(6))];
        assert_eq!(known.all(), all);
    }

    #[test]
    fn a_group_of_the_process_may_use_what_it_was_given() {
        let process = Process { user: 7, groups: vec![7, 10] };
        for (owner, group, mode, made, given) in [
            (7, 7, 0o600, false, false),
            (7, 7, 0o400, false, false),
            // The kubelet has added permissions for the group.
            (7, 10, 0o660, false, true),
            (7, 7, 0o640, false, true),
            (7, 11, 0o640, true, true),
            (7, 7, 0o604, true, true),
            // A secret that the kubelet has mounted.
            (0, 10, 0o440, false, false),
            (0, 10, 0o460, false, true),
            (0, 11, 0o440, true, true),
            (0, 10, 0o444, true, true),
        ] {
            let mode = 0o100_000 | mode;
            let exposed =
                (process.exposes_made(group, mode), process.exposes_given(owner, group, mode));
            assert_eq!(exposed, (made, given), "{owner} {group} {mode:o}");
        }
    }
}
