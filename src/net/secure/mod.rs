//! Encrypted links.
//!
//! A link is wrapped in Noise XXpsk3 (<https://noiseprotocol.org/noise.html>, revision 34, sections
//! 7.5 and 9). The network's pre-shared key admits a process. Without it, a process can read no
//! hello and gets no answer. Each process also has a key of its own, which proves its identity. So
//! each message comes from a process that has a key of the network. The [`Identity`] in a hello or
//! a welcome belongs to the process at the other end.

mod keys;
mod known_seeds;
mod noise;
mod primitives;
mod secret;
mod short_probe;
mod signatures;

use std::sync::{Arc, PoisonError, RwLock};

pub use crate::os::{exposes_given, exposes_made};
pub use keys::{BadKeys, KEY, MAX_KEYS, NetworkKey, NetworkKeys};
pub use known_seeds::{KnownSeeds, NotKept};
pub use noise::{Accepting, Dialling, Heard, MAX_RECORD, NoiseError, Opener, Sealer, Session};
pub use secret::{Secret, SecretError};

use crate::proto::base::address::Addr;
use crate::proto::base::identity::Identity;
use crate::proto::base::signature::{Signature, Signer, Statement};
use crate::proto::message::{Hello, Purpose, Refused, Role};

/// The keys and identities that a process needs for encrypted links.
///
/// Cheap to clone. Clones share the keys, so that a change applies to all links that are opened
/// later.
///
/// Needs the feature `encryption`.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use rumormill::{KnownSeeds, NetworkKey, NetworkKeys, Secret, Security};
/// # use rumormill::{Network, Peer, PeerConfig, Port, bind};
///
/// # let unused = bind("127.0.0.1:0".parse()?).await?;
/// # let seed_address = unused.local_addr()?.into();
/// let network = Network::new("example", [seed_address]);
/// // All processes need the same key. `NetworkKeys::parse` reads a key file.
/// let keys = NetworkKeys::of(NetworkKey::fresh()?);
/// let security = Security::new(keys, Secret::fresh()?, KnownSeeds::of(&network));
///
/// let listener = bind("127.0.0.1:0".parse()?).await?;
/// let config = PeerConfig::new(listener.local_addr()?.into(), network);
/// let _peer = Peer::start(Port::from(listener).with_security(security), config)?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Security(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    keys: RwLock<NetworkKeys>,
    secret: Secret,
    seeds: KnownSeeds,
}

impl Security {
    /// Encrypts links with these network keys. `secret` proves the identity of this process.
    /// `seeds` has the identities of the seeds, and new ones are added to it.
    pub fn new(keys: NetworkKeys, secret: Secret, seeds: KnownSeeds) -> Self {
        Self(Arc::new(Inner { keys: RwLock::new(keys), secret, seeds }))
    }

    /// The identity of this process.
    pub fn identity(&self) -> Identity {
        self.0.secret.identity()
    }

    /// The fingerprints of the present network keys. The first key is that of outgoing connections.
    pub fn fingerprints(&self) -> Vec<String> {
        self.keys().fingerprints()
    }

    /// Replaces the network keys. Links that are open stay open.
    pub fn replace_keys(&self, keys: NetworkKeys) {
        *self.0.keys.write().unwrap_or_else(PoisonError::into_inner) = keys;
    }

    /// The identities of the seeds, as far as this process knows them now.
    pub(crate) fn known_seeds(&self) -> Vec<(Addr, Identity)> {
        self.0.seeds.all()
    }

    fn keys(&self) -> NetworkKeys {
        self.0.keys.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Whether `identity` belongs to the seed at this address. `called` means that the address was
    /// dialled as a seed. Only then is the identity pinned, if none is known yet.
    #[doc(hidden)]
    pub fn is_the_seed(&self, address: Addr, identity: &Identity, called: bool) -> bool {
        if called {
            self.0.seeds.answered(address, identity)
        } else {
            self.0.seeds.known(&address) == Some(*identity)
        }
    }

    /// Refuses a caller that claims to be a seed but has the wrong identity. An unknown identity is
    /// refused only for seed-to-seed sessions, so probes pass. Identities are never learned from
    /// callers, because a member could impersonate a seed that was never reached.
    #[doc(hidden)]
    pub fn objection_to(&self, hello: &Hello, identity: &Identity) -> Option<Refused> {
        if hello.role == Role::Peer {
            return None;
        }
        match self.0.seeds.known(&hello.from) {
            Some(known) => (known != *identity).then_some(Refused::WrongIdentity),
            None => (hello.purpose == Purpose::Council).then_some(Refused::UnknownIdentity),
        }
    }
}

impl Signer for Security {
    fn identity(&self) -> Identity {
        self.0.secret.identity()
    }

    fn sign(&self, statement: &Statement) -> Signature {
        self.0.secret.sign(statement)
    }

    fn has_signed(&self, who: &Identity, statement: &Statement, signature: &Signature) -> bool {
        if *who == self.identity() {
            // This process checks its own signature by signing again. That is faster than
            // verifying, and the same statement always gets the same signature.
            return self.sign(statement) == *signature;
        }
        signatures::has_signed(who, statement, signature)
    }
}
