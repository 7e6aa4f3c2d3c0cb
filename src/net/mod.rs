//! Links: messages as bytes and the protocol versions (`codec`), the handshake of a link
//! (`handshake`), and host names (`names`). `secure` encrypts links, with the feature `encryption`.

pub mod codec;
pub mod handshake;
pub(crate) mod interfaces;
pub mod names;
#[cfg(not(feature = "encryption"))]
pub(crate) mod plain;
#[cfg(feature = "encryption")]
pub mod secure;

#[cfg(not(feature = "encryption"))]
pub(crate) use plain as secure;
