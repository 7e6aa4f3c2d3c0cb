//! Encrypted links.
//!
//! A link is wrapped in Noise XXpsk3 (<https://noiseprotocol.org/noise.html>, revision 34, sections
//! 7.5 and 9). The network's pre-shared key admits a process. Without it, a process can read no
//! hello and gets no answer. Each process also has a key of its own, which proves its identity. So
//! each message comes from a process that has a key of the network. The [`Identity`] in a hello or
//! a welcome belongs to the process at the other end.

mod admission;
mod keys;
mod known_seeds;
mod noise;
mod primitives;
mod secret;
mod signatures;

use std::sync::Arc;

use tokio::sync::watch;

pub(crate) use admission::Admission;
pub use keys::{BadKeys, NetworkKey, NetworkKeys};
pub use known_seeds::KnownSeeds;
pub(crate) use known_seeds::NotKept;
pub use noise::{Accepting, Dialling, MAX_RECORD, Session};
pub(crate) use noise::{Opener, Sealer};
pub use secret::Secret;
use signatures::Verifier;

use crate::proto::base::address::Addr;
use crate::proto::base::identity::Identity;
use crate::proto::base::signature::{Signature, Signer, Statement};
use crate::proto::machine::network::Network;
use crate::proto::message::{Hello, Purpose, Refused, Role};

/// The keys and identities that a process needs for encrypted links.
///
/// Cheap to clone. Clones share the keys, so that a change applies to all links.
///
/// Needs the feature `encryption`. The secret below is fresh, which suits only a peer without data.
/// A seed has to keep its secret across restarts, as `Setup` does.
#[derive(Clone, Debug)]
pub struct Security {
    shared: Arc<Shared>,
    seed_checks: SeedChecks,
}

/// The part of a process that checks the identities of seeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SeedChecks {
    /// The handshake, which uses the [`KnownSeeds`].
    Handshake,
    /// The machine of a node, which also knows the seed lists.
    Machine,
}

/// The state that all clones of a [`Security`] share.
#[derive(Debug)]
struct Shared {
    keys: watch::Sender<NetworkKeys>,
    secret: Secret,
    seeds: KnownSeeds,
    verifier: Verifier,
}

impl Security {
    /// Encrypts links with these network keys. `secret` proves the identity of this process.
    /// `seeds` has the identities of the seeds, and new ones are added to it.
    pub fn new(keys: NetworkKeys, secret: Secret, seeds: KnownSeeds) -> Self {
        let keys = watch::Sender::new(keys);
        let shared = Shared { keys, secret, seeds, verifier: Verifier::default() };
        Self { shared: Arc::new(shared), seed_checks: SeedChecks::Handshake }
    }

    /// The security of a node without a disk, which has a new identity at each start.
    pub(crate) fn fresh(keys: NetworkKeys, network: &Network) -> Result<Self, String> {
        let secret = Secret::fresh().map_err(|error| error.to_string())?;
        Ok(Self::new(keys, secret, KnownSeeds::of(network)))
    }

    /// The identity of this process.
    pub fn identity(&self) -> Identity {
        self.shared.secret.identity()
    }

    /// The fingerprints of the present network keys. Outgoing connections try them in this order.
    pub(crate) fn fingerprints(&self) -> Vec<String> {
        self.keys().fingerprints()
    }

    /// Replaces the network keys. An open link ends a second later, unless its other side has one
    /// of the new keys.
    pub(crate) fn replace_keys(&self, keys: NetworkKeys) {
        // The open links are notified only if the keys differ.
        self.shared.keys.send_if_modified(|present| {
            let has_changed = *present != keys;
            *present = keys;
            has_changed
        });
    }

    /// Notifies of each later change of the keys.
    pub(crate) fn key_changes(&self) -> watch::Receiver<NetworkKeys> {
        self.shared.keys.subscribe()
    }

    pub(crate) fn key_count(&self) -> usize {
        self.shared.keys.borrow().count()
    }

    /// The same security for a node. Its machine pins and checks the identities of seeds, so the
    /// handshake does not.
    pub(crate) fn for_machine(self) -> Self {
        Self { shared: self.shared, seed_checks: SeedChecks::Machine }
    }

    /// Persists the identities that a machine has pinned.
    pub(crate) fn keep_seeds(&self, pins: &[(Addr, Identity)]) -> Result<(), NotKept> {
        for (seed, identity) in pins {
            self.shared.seeds.keep(*seed, *identity)?;
        }
        Ok(())
    }

    /// The identities of the seeds that were given or persisted, oldest first.
    pub(crate) fn known_seeds(&self) -> Vec<(Addr, Identity)> {
        self.shared.seeds.all()
    }

    fn keys(&self) -> NetworkKeys {
        self.shared.keys.borrow().clone()
    }

    /// Whether `identity` belongs to the seed at this address. `called` means that the address was
    /// dialled as a seed. Only then is the identity pinned, if none is known yet.
    pub(crate) fn is_the_seed(&self, address: Addr, identity: &Identity, called: bool) -> bool {
        // The machine checks the identity after the handshake.
        if self.seed_checks == SeedChecks::Machine {
            return true;
        }

        if called {
            self.shared.seeds.answered(address, identity)
        } else {
            self.shared.seeds.known(&address) == Some(*identity)
        }
    }

    /// Refuses a caller that claims to be a seed but has the wrong identity. An unknown identity is
    /// refused only for seed-to-seed sessions. Identities are never learned from callers, because a
    /// member could impersonate a seed that was never reached.
    pub fn objection_to(&self, hello: &Hello, identity: &Identity) -> Option<Refused> {
        // Any process with the network key may probe, so its identity does not matter.
        let calls_as_seed = hello.role != Role::Peer && hello.purpose != Purpose::Probe;
        if !calls_as_seed || self.seed_checks == SeedChecks::Machine {
            return None;
        }

        match self.shared.seeds.known(&hello.from) {
            Some(known) if known != *identity => Some(Refused::WrongIdentity),
            None if hello.purpose == Purpose::Council => Some(Refused::UnknownIdentity),
            _ => None,
        }
    }
}

impl Signer for Security {
    fn identity(&self) -> Identity {
        self.shared.secret.identity()
    }

    fn sign(&self, statement: &Statement) -> Signature {
        self.shared.secret.sign(statement)
    }

    fn has_signed(&self, who: &Identity, statement: &Statement, signature: &Signature) -> bool {
        if *who == self.identity() {
            // This process checks its own signature by signing again. That is faster than
            // verifying, and the same statement always gets the same signature.
            return self.sign(statement) == *signature;
        }

        self.shared.verifier.has_signed(who, statement, signature)
    }
}
