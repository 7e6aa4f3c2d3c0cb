//! Released names inside `net`, and the functions that take the types of protocol version 10. They
//! work in every version.

pub mod codec {
    use std::borrow::Cow;

    use crate::compat::version_10;
    use crate::net::codec::{
        self, DecodeError, EncodeError, Encoder, Frame, Opening, ProtocolVersion, VERSION_10,
        VersionRange,
    };
    pub use crate::net::codec::{ProtocolVersion as Version, VersionRange as Versions};
    use crate::proto::base::identity::Identity;
    use crate::proto::message::{Answer, Envelope, Hello, Message};

    /// The versions whose hello has the released form.
    const RELEASED: VersionRange = VersionRange::new(VERSION_10.number(), VERSION_10.number());

    /// Returns the message. The codec itself handles the forms of all versions.
    pub fn said_in(_: ProtocolVersion, message: &Message) -> Option<Cow<'_, Message>> {
        Some(Cow::Borrowed(message))
    }

    /// The envelope in which a released message is sent in this version. Up to version 10 the
    /// message is sent as it is. Later versions have messages of their own for the meanings that
    /// version 10 sends in the fields of others.
    fn envelope_of(message: &Message, version: ProtocolVersion) -> Envelope {
        if version <= VERSION_10 {
            Envelope::Base(message.clone())
        } else {
            version_10::read(message.clone(), None)
        }
    }

    /// Appends a message as a frame, in the form that it has in this version.
    ///
    /// # Errors
    ///
    /// If it does not fit a frame. The buffer is then unchanged.
    pub fn encode(
        message: &Message,
        version: ProtocolVersion,
        buffer: &mut Vec<u8>,
    ) -> Result<(), EncodeError> {
        codec::encode_envelope(&envelope_of(message, version), version, buffer)
    }

    impl Encoder {
        /// Encodes a message as a frame, with the same bytes as [`encode`].
        ///
        /// # Errors
        ///
        /// As [`encode`].
        pub fn encode(
            &mut self,
            message: &Message,
            version: ProtocolVersion,
        ) -> Result<Frame<'_>, EncodeError> {
            self.encode_envelope(&envelope_of(message, version), version)
        }
    }

    /// Decodes the message in a frame, in the form that it has in this version.
    ///
    /// # Errors
    ///
    /// If the frame is anything but exactly one message, or `Message` has no form for it.
    pub fn decode(frame: &[u8], version: ProtocolVersion) -> Result<Message, DecodeError> {
        let envelope = codec::take_envelope(frame, version)?;
        version_10::into_message(envelope).ok_or(DecodeError::Version(VERSION_10))
    }

    /// Appends a hello as a frame: magic, the versions that the caller speaks, then the rest.
    ///
    /// # Errors
    ///
    /// If it does not fit a frame.
    pub fn encode_hello(
        hello: &Hello,
        speaks: VersionRange,
        buffer: &mut Vec<u8>,
    ) -> Result<(), EncodeError> {
        codec::encode_greeting(&version_10::read_hello(hello.clone()), speaks, buffer)
    }

    impl Opening<'_> {
        /// The hello of a plain link.
        ///
        /// # Errors
        ///
        /// If the caller has sent anything else.
        pub fn hello(&self) -> Result<Hello, DecodeError> {
            self.greeting().map(version_10::write_hello)
        }
    }

    /// The content of an encrypted handshake: the caller's identity, and its hello.
    ///
    /// # Errors
    ///
    /// If it does not fit a frame.
    pub fn encode_inner_hello(me: &Identity, hello: &Hello) -> Result<Vec<u8>, EncodeError> {
        codec::encode_inner_greeting(me, &version_10::read_hello(hello.clone()), RELEASED)
    }

    /// Decodes the content of an encrypted handshake: the caller's identity, and its hello.
    ///
    /// # Errors
    ///
    /// If the bytes are anything else.
    pub fn decode_inner_hello(bytes: &[u8]) -> Result<(Identity, Hello), DecodeError> {
        let (identity, greeting) = codec::decode_inner_greeting(bytes, RELEASED)?;
        Ok((identity, version_10::write_hello(greeting)))
    }

    /// Appends the answer to a hello as a frame: the version that both sides use from then on, then
    /// the rest.
    ///
    /// # Errors
    ///
    /// If it does not fit a frame.
    pub fn encode_answer(
        answer: &Answer,
        version: ProtocolVersion,
        buffer: &mut Vec<u8>,
    ) -> Result<(), EncodeError> {
        codec::encode_response(&version_10::read_answer(answer.clone()), version, buffer)
    }

    /// Decodes the answer to a hello, and the version that the other side chose from the range
    /// `speaks`.
    ///
    /// # Errors
    ///
    /// If there is no common version, or the frame is not exactly one answer.
    pub fn decode_answer(
        frame: &[u8],
        speaks: VersionRange,
    ) -> Result<(ProtocolVersion, Answer), DecodeError> {
        let (version, response) = codec::decode_response(frame, speaks)?;
        Ok((version, version_10::write_answer(response)))
    }
}

pub mod handshake {
    use std::time::Duration;

    use bytes::BytesMut;
    use tokio::net::TcpStream;

    use crate::compat::hosted::released_error;
    use crate::compat::version_10;
    use crate::net::codec::{EncodeError, ProtocolVersion};
    pub use crate::net::handshake::HELLO_TIMEOUT as HELLO_PATIENCE;
    use crate::net::handshake::{self, AcceptError, Established};
    use crate::net::secure::{Security, Session};
    use crate::net::transport::Transport;
    use crate::proto::base::address::Addr;
    use crate::proto::base::identity::Identity;
    use crate::proto::machine::OpenError;
    use crate::proto::machine::interface::DialLimits;
    use crate::proto::machine::network::Network;
    use crate::proto::message::{Answer, Hello, Welcome};

    /// A connection that has completed its handshake, with any bytes already read beyond it.
    #[derive(Debug)]
    pub struct Opened {
        /// The open connection.
        pub stream: TcpStream,
        /// Bytes received after the handshake, already decrypted.
        pub rest: BytesMut,
        /// If the link is encrypted: its session, and bytes that are not decrypted yet.
        pub session: Option<Box<(Session, BytesMut)>>,
        /// The version of the protocol that both sides speak.
        pub version: ProtocolVersion,
    }

    /// None for a connection in memory, which the functions here do not open.
    fn over_tcp(Established { stream, rest, session, version }: Established) -> Option<Opened> {
        Some(Opened { stream: stream.into_socket()?, rest, session, version })
    }

    /// Encodes an answer, ready to be written. If the link is encrypted, the identity of this
    /// process precedes it.
    ///
    /// # Errors
    ///
    /// If it does not fit a frame.
    pub fn answer_bytes(
        me: Option<&Identity>,
        answer: &Answer,
        version: ProtocolVersion,
    ) -> Result<Vec<u8>, EncodeError> {
        handshake::response_bytes(me, &version_10::read_answer(answer.clone()), version)
    }

    /// Reads the hello of an incoming connection. With `security`, the link has to be encrypted.
    ///
    /// # Errors
    ///
    /// The reason why there is no valid hello.
    pub async fn accept(
        stream: TcpStream,
        network: &Network,
        security: Option<&Security>,
    ) -> Result<(Opened, Hello), AcceptError> {
        let (opened, greeting) =
            handshake::read_greeting(stream.try_into()?, network, security).await?;

        let opened = over_tcp(opened).ok_or(AcceptError::Closed)?;
        Ok((opened, version_10::write_hello(greeting)))
    }

    /// Opens a link `within` the given time: connects, sends the hello, and reads the answer.
    ///
    /// # Errors
    ///
    /// The failure, classified for the machine.
    pub async fn open(
        to: Addr,
        hello: &Hello,
        within: Duration,
        security: Option<&Security>,
    ) -> Result<(Opened, Welcome), OpenError> {
        let greeting = version_10::read_hello(hello.clone());
        let tcp = Transport::default();

        // This interface has no further addresses to try, and no extra time for a busy process.
        let hints = Vec::new();
        let limits = DialLimits::within(within);
        let greeted = handshake::greet(&tcp, to, hints, &greeting, limits, security).await;

        let (opened, welcome) = greeted.map_err(released_error)?;
        let opened = over_tcp(opened).ok_or(OpenError::Local)?;
        Ok((opened, welcome))
    }
}
