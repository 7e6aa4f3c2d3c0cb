//! Both sides of the handshake for an encrypted link.

use std::io;

use bytes::BytesMut;

use super::{
    AcceptError, DialError, Established, GARBAGE, Incomplete, objection, read_more, read_opening,
    refusal_of, welcomed,
};
use crate::net::codec::{self, Opening, ProtocolVersion, VersionRange};
use crate::net::secure::{Accepting, Dialling, Heard, Security, Session};
use crate::proto::base::address::Addr;
use crate::proto::base::identity::Identity;
use crate::proto::machine::OpenError;
use crate::proto::machine::network::Network;
use crate::proto::message::{Greeting, Purpose, Refusal, Refused, Role, Welcome};

impl Incomplete {
    /// Reads the hello of an encrypted link.
    pub(super) async fn read_sealed_hello(
        mut self,
        opening: Opening<'_>,
        version: ProtocolVersion,
        network: &Network,
        security: &Security,
    ) -> Result<(Established, Greeting), AcceptError> {
        let prologue = codec::prologue(opening.speaks);
        let (accepting, reply) = match Accepting::begin(security, &prologue, opening.said) {
            Ok(Heard::Reply(accepting, reply)) => (accepting, reply),
            Ok(Heard::Question(hello, session)) => {
                // The identity of the caller is not proven, and does not matter for a probe.
                let (_, hello) = codec::decode_inner_greeting(&hello, opening.speaks)?;
                if hello.purpose != Purpose::Probe {
                    return Err(AcceptError::Impostor);
                }
                let (refused, me) = (objection(&hello, network), security.identity());
                return self.answer(version, hello, refused, Some((session, me))).await;
            }
            Err(_) => return self.refuse(version, Refused::WrongKey, None, None).await,
        };
        let reply = codec::encode_sealed_reply(&reply).map_err(io::Error::other)?;
        self.stream.write_all(&reply).await?;
        let third = read_opening(&mut self.stream.read, &mut self.rest).await?;
        let Ok((hello, session)) = accepting.finish(&third) else {
            return self.refuse(version, Refused::WrongKey, None, None).await;
        };
        let (identity, mut hello) = codec::decode_inner_greeting(&hello, opening.speaks)?;
        if !session.is_with(&identity) {
            return Err(AcceptError::Impostor);
        }
        let doubt = || security.objection_to(&hello, &identity);
        let refused = objection(&hello, network).or_else(doubt);
        hello.base.identity = Some(identity);
        self.answer(version, hello, refused, Some((session, security.identity()))).await
    }

    /// Encrypts the link, sends the hello over it, and reads the answer.
    pub(super) async fn send_sealed_hello(
        mut self,
        to: Addr,
        hello: &Greeting,
        security: &Security,
        key: usize,
    ) -> Result<(Established, Welcome), DialError> {
        let unable = |_| DialError::Final(OpenError::Local);
        let prologue = codec::prologue(self.speaks);
        let inner = codec::encode_inner_greeting(&security.identity(), hello, self.speaks)?;
        let question = (hello.purpose == Purpose::Probe).then_some(&inner[..]);
        let (dialling, first) =
            Dialling::begin_with(security, key, &prologue, question).map_err(unable)?;
        self.stream.write_all(&codec::encode_sealed_opening(&first, self.speaks)?).await?;
        if !self.is_plain_frame_next().await? {
            return self.read_probe_answer(to, &dialling, security).await;
        }
        let frame = read_opening(&mut self.stream.read, &mut self.rest).await?;
        let Some(reply) = codec::sealed_reply(&frame) else {
            return Err(unsealed(&frame, self.speaks));
        };
        let (third, session) = dialling.finish(reply, &inner).map_err(|_| GARBAGE)?;
        self.stream.write_all(&codec::encode_sealed_hello(&third)?).await?;
        self.read_sealed_answer(to, hello.purpose, session, security).await
    }

    /// Reads the answer to a hello over an encrypted link.
    async fn read_sealed_answer(
        mut self,
        to: Addr,
        purpose: Purpose,
        mut session: Session,
        security: &Security,
    ) -> Result<(Established, Welcome), DialError> {
        if self.is_plain_frame_next().await? {
            let frame = read_opening(&mut self.stream.read, &mut self.rest).await?;
            return Err(unsealed(&frame, self.speaks));
        }
        let mut plain = BytesMut::new();
        while !session.opener.open(&mut self.rest, &mut plain).map_err(|_| GARBAGE)? {
            read_more(&mut self.stream.read, &mut self.rest).await?;
        }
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

    /// Reads the answer of a process that has understood the short probe in the first message.
    async fn read_probe_answer(
        mut self,
        to: Addr,
        dialling: &Dialling,
        security: &Security,
    ) -> Result<(Established, Welcome), DialError> {
        let (mut plain, session) = loop {
            match dialling.answered(&mut self.rest).map_err(|_| GARBAGE)? {
                Some(answered) => break answered,
                None => read_more(&mut self.stream.read, &mut self.rest).await?,
            }
        };
        let Some(identity) = codec::take_identity(&mut plain) else { return Err(GARBAGE) };
        self.check_identity(to, Purpose::Probe, identity, plain, session, security)
    }

    /// Checks the identity that the called process has proven, and reads its answer.
    fn check_identity(
        self,
        to: Addr,
        purpose: Purpose,
        identity: Identity,
        mut plain: BytesMut,
        session: Session,
        security: &Security,
    ) -> Result<(Established, Welcome), DialError> {
        // For these purposes, a machine dials only seeds. Any process may answer a probe.
        let calls_a_seed = matches!(purpose, Purpose::Council | Purpose::Membership);
        let known = security.is_the_seed(to, &identity, calls_a_seed);
        let frame = codec::next_frame(&mut codec::opening_frames(), &mut plain);
        let Ok(Some(frame)) = frame else { return Err(GARBAGE) };
        let (version, welcome) = welcomed(&frame, self.speaks)?;
        let welcome = Welcome { identity: Some(identity), ..welcome };
        if welcome.role == Role::Seed && !known {
            return Err(DialError::Final(refusal_of(Refused::WrongIdentity)));
        }
        let Self { stream, rest, .. } = self;
        let session = Some(Box::new((session, rest)));
        Ok((Established { stream, rest: plain, session, version }, welcome))
    }
}

/// Interprets a plaintext answer where an encrypted one was expected. An on-path attacker could
/// have forged it. So only refusals that can never be sent encrypted are believed.
fn unsealed(frame: &[u8], speaks: VersionRange) -> DialError {
    match welcomed(frame, speaks) {
        Err(DialError::Final(OpenError::Refused(Refusal {
            reason: reason @ (Refused::Version | Refused::Encrypted | Refused::WrongKey),
            ..
        }))) => DialError::Final(refusal_of(reason)),
        _ => GARBAGE,
    }
}
