//! Released names inside `net`.

pub mod codec {
    use std::borrow::Cow;

    use crate::net::codec::ProtocolVersion;
    pub use crate::net::codec::{ProtocolVersion as Version, VersionRange as Versions};
    use crate::proto::message::Message;

    /// Returns the message. The codec itself handles the forms of all versions.
    pub fn said_in(_: ProtocolVersion, message: &Message) -> Option<Cow<'_, Message>> {
        Some(Cow::Borrowed(message))
    }
}

pub mod handshake {
    pub use crate::net::handshake::HELLO_TIMEOUT as HELLO_PATIENCE;
}
