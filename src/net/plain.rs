//! Replaces `secure` in a build without encryption. [`Never`] is an uninhabited stand-in for its
//! types, so the link code compiles unchanged. `secure` documents the functions.

use std::convert::Infallible;

use bytes::BytesMut;

use crate::proto::base::address::Addr;
use crate::proto::base::identity::Identity;
use crate::proto::base::signature::{Signature, Signer, Statement};

/// Maximum bytes in one record. The value is the same as for encrypted links.
pub const MAX_RECORD: usize = 65_519;

/// Stands for each type that only encrypted links have.
#[derive(Clone, Debug)]
pub struct Never(Infallible);

pub(crate) use Never as Admission;
pub(crate) use Never as Opener;
pub(crate) use Never as Sealer;
pub use Never as Security;

#[derive(Debug)]
pub struct Session {
    pub(crate) admission: Admission,
    pub sealer: Sealer,
    pub opener: Opener,
}

impl Never {
    /// Marks code as unreachable: no value of `Never` exists, so this cannot be called.
    pub(crate) fn unreachable<T>(&self) -> T {
        match self.0 {}
    }

    pub fn identity(&self) -> Identity {
        match self.0 {}
    }

    pub(crate) fn fingerprints(&self) -> Vec<String> {
        match self.0 {}
    }

    pub(crate) fn known_seeds(&self) -> Vec<(Addr, Identity)> {
        match self.0 {}
    }

    pub(crate) fn key_changes(&self) -> tokio::sync::watch::Receiver<()> {
        match self.0 {}
    }

    pub(crate) fn for_machine(self) -> Self {
        self
    }

    pub(crate) fn keep_seeds(&self, _: &[(Addr, Identity)]) -> std::io::Result<()> {
        match self.0 {}
    }

    pub(crate) fn key_count(&self) -> usize {
        match self.0 {}
    }

    pub(crate) fn own_proof(&self, _: &Security) -> Option<Vec<[u8; 16]>> {
        match self.0 {}
    }

    pub(crate) fn proved(&mut self, _: &[[u8; 16]]) {
        match self.0 {}
    }

    pub(crate) fn holds(&self, _: &Security) -> bool {
        match self.0 {}
    }

    pub fn seal(&mut self, _: &[u8], _: &mut Vec<u8>) -> Result<(), Infallible> {
        match self.0 {}
    }

    pub fn open(&mut self, _: &mut BytesMut, _: &mut BytesMut) -> Result<bool, Infallible> {
        match self.0 {}
    }
}

impl Signer for Never {
    fn identity(&self) -> Identity {
        match self.0 {}
    }

    fn sign(&self, _: &Statement) -> Signature {
        match self.0 {}
    }

    fn has_signed(&self, _: &Identity, _: &Statement, _: &Signature) -> bool {
        match self.0 {}
    }
}
