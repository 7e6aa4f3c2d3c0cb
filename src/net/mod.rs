//! Links: messages as bytes and the protocol versions (`codec`), the handshake of a link
//! (`handshake`), and host names (`names`). `secure` encrypts links, with the feature `encryption`.
//! `transport` opens a `stream` of bytes, over TCP or in `memory`.

pub mod codec;
pub mod handshake;
pub(crate) mod interfaces;
pub(crate) mod memory;
pub(crate) mod names;
pub(crate) mod partners;
#[cfg(not(feature = "encryption"))]
pub(crate) mod plain;
#[cfg(feature = "encryption")]
pub mod secure;
pub(crate) mod stream;
pub(crate) mod transport;

#[cfg(not(feature = "encryption"))]
pub(crate) use plain as secure;
