//! Both sides of the handshake for an encrypted link.

use std::io;

use bytes::BytesMut;

use super::{
    AcceptError, DialError, Encryption, Established, GARBAGE, Incomplete, decode_welcome,
    objection, read_more, read_opening, refusal_of,
};
use crate::net::codec::{self, Opening, ProtocolVersion, VersionRange};
use crate::net::secure::{Accepting, Dialling, Security, Session};
use crate::proto::base::address::Addr;
use crate::proto::base::identity::Identity;
use crate::proto::machine::OpenError;
use crate::proto::machine::network::Network;
use crate::proto::message::{Hello, Purpose, Refusal, Refused, Role, Welcome};

impl Incomplete {
    /// The called side of an encrypted handshake, after its first message has arrived in `opening`.
    /// Returns the connection with the caller's hello, or refuses the caller.
    ///
    /// The Noise handshake has three messages. This side sends the second, and the third carries
    /// the caller's identity and hello.
    pub(super) async fn read_sealed_hello(
        mut self,
        opening: Opening<'_>,
        version: ProtocolVersion,
        network: &Network,
        security: &Security,
    ) -> Result<(Established, Hello), AcceptError> {
        let prologue = codec::prologue(opening.speaks);
        let Ok((accepting, reply)) = Accepting::begin(security, &prologue, opening.said) else {
            return self.refuse(version, Refused::WrongKey, None, None).await;
        };

        // Send the second message, and read the third. Only a caller that has the network key can
        // make the third.
        let reply = codec::encode_sealed_reply(&reply).map_err(io::Error::other)?;
        self.stream.write_all(&reply).await?;
        let third = read_opening(&mut self.stream.read, &mut self.rest).await?;
        let Ok((inner, session)) = accepting.finish(&third) else {
            return self.refuse(version, Refused::WrongKey, None, None).await;
        };

        // The identity that the caller claims has to belong to the key that it has used in the
        // handshake.
        let (identity, mut hello) = codec::decode_inner_greeting(&inner)?;
        if !session.is_with(&identity) {
            return Err(AcceptError::Impostor);
        }

        // The caller is refused if it is of another network, or claims to be a seed without that
        // seed's identity.
        let refused =
            objection(&hello, network).or_else(|| security.objection_to(&hello, &identity));
        hello.identity = Some(identity);
        let encryption = Encryption { session, own_identity: security.identity() };
        self.accept_or_refuse(version, hello, refused, Some(encryption)).await
    }

    /// The calling side of an encrypted handshake, with the network key at `key_index`. It sends
    /// the hello, and reads the answer of the process `to`.
    ///
    /// The Noise handshake has three messages. This side sends the first and the third, which
    /// carries its identity and hello. The answer is in the first encrypted record.
    pub(super) async fn send_sealed_hello(
        mut self,
        to: Addr,
        hello: &Hello,
        security: &Security,
        key_index: usize,
    ) -> Result<(Established, Welcome), DialError> {
        let prologue = codec::prologue(self.speaks);
        let inner = codec::encode_inner_greeting(&security.identity(), hello)?;

        let (dialling, first) = Dialling::begin(security, key_index, &prologue)
            .map_err(|_| DialError::Final(OpenError::Local))?;
        self.stream.write_all(&codec::encode_sealed_opening(&first, self.speaks)?).await?;

        // A plain frame has the second message, or a refusal.
        let frame = read_opening(&mut self.stream.read, &mut self.rest).await?;
        let Some(reply) = codec::sealed_reply(&frame) else {
            return Err(error_of_plain_answer(&frame, self.speaks));
        };

        let (third, session) = dialling.finish(reply, &inner).map_err(|_| GARBAGE)?;
        self.stream.write_all(&codec::encode_sealed_hello(&third)?).await?;
        self.read_sealed_answer(to, hello.purpose, session, security).await
    }

    /// Reads the answer to a hello, after this side has sent the last message of an encrypted
    /// handshake. The first record has the identity of the called process, and then its answer.
    async fn read_sealed_answer(
        mut self,
        to: Addr,
        purpose: Purpose,
        mut session: Session,
        security: &Security,
    ) -> Result<(Established, Welcome), DialError> {
        // If the other side could not decrypt the last message, it has no session and refuses in
        // plain.
        if self.is_plain_frame_next().await? {
            let frame = read_opening(&mut self.stream.read, &mut self.rest).await?;
            return Err(error_of_plain_answer(&frame, self.speaks));
        }

        // `open` returns false until the first record is complete.
        let mut plain = BytesMut::new();
        while !session.opener.open(&mut self.rest, &mut plain).map_err(|_| GARBAGE)? {
            read_more(&mut self.stream.read, &mut self.rest).await?;
        }

        // The identity that the other side claims has to belong to the key that it has used in the
        // handshake.
        let Some(identity) = codec::take_identity(&mut plain) else { return Err(GARBAGE) };
        if !session.is_with(&identity) {
            return Err(GARBAGE);
        }

        self.check_identity(to, purpose, identity, plain, session, security)
    }

    /// Whether the next bytes are a plain handshake frame rather than an encrypted record. A
    /// handshake frame's four-byte length starts with two zero bytes. A record's two-byte length is
    /// never zero.
    async fn is_plain_frame_next(&mut self) -> Result<bool, AcceptError> {
        while self.rest.len() < 2 {
            read_more(&mut self.stream.read, &mut self.rest).await?;
        }
        Ok(self.rest.starts_with(&[0, 0]))
    }

    /// Ends an encrypted handshake at the calling side. It decodes the answer in `plain`, and adds
    /// the `identity` that the called process has proven to the welcome. A process that answers as
    /// a seed is refused unless it has the identity of the seed `to`.
    fn check_identity(
        self,
        to: Addr,
        purpose: Purpose,
        identity: Identity,
        mut plain: BytesMut,
        session: Session,
        security: &Security,
    ) -> Result<(Established, Welcome), DialError> {
        // If no identity of the seed `to` is known yet, this one may be remembered as its own. That
        // needs a purpose for which only seeds are dialled, because any process may answer a probe.
        let calls_a_seed = matches!(purpose, Purpose::Council | Purpose::Membership);
        let has_identity_of_seed = security.is_the_seed(to, &identity, calls_a_seed);

        let frame = codec::next_frame(&mut codec::opening_frames(), &mut plain);
        let Ok(Some(frame)) = frame else { return Err(GARBAGE) };
        let (version, welcome) = decode_welcome(&frame, self.speaks)?;
        let welcome = Welcome { identity: Some(identity), ..welcome };
        if welcome.role == Role::Seed && !has_identity_of_seed {
            return Err(DialError::Final(refusal_of(Refused::WrongIdentity)));
        }

        // Beyond the answer, `plain` may have decrypted bytes, and `rest` bytes that are still
        // encrypted.
        let Self { stream, rest, .. } = self;
        let session = Some(Box::new((session, rest)));
        Ok((Established { stream, rest: plain, session, version }, welcome))
    }
}

/// Interprets a plaintext answer where an encrypted one was expected. An on-path attacker could
/// have forged it. So only refusals that can never be sent encrypted are believed.
fn error_of_plain_answer(frame: &[u8], speaks: VersionRange) -> DialError {
    match decode_welcome(frame, speaks) {
        Err(DialError::Final(OpenError::Refused(Refusal {
            reason: reason @ (Refused::Version | Refused::Encrypted | Refused::WrongKey),
            ..
        }))) => DialError::Final(refusal_of(reason)),
        _ => GARBAGE,
    }
}
