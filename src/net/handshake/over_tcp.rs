//! The handshake on a bare socket, for tests and benchmarks that play a process themselves.

use std::time::Duration;

use bytes::BytesMut;
use tokio::net::TcpStream;

use super::{AcceptError, Established, greet, read_greeting};
use crate::net::codec::ProtocolVersion;
use crate::net::secure::{Security, Session};
use crate::net::transport::Transport;
use crate::proto::base::address::Addr;
use crate::proto::machine::OpenError;
use crate::proto::machine::interface::{DialLimits, OpenFailure};
use crate::proto::machine::network::Network;
use crate::proto::message::{Hello, Welcome};

/// As [`Established`], with the socket itself.
#[derive(Debug)]
pub struct Opened {
    pub stream: TcpStream,
    pub rest: BytesMut,
    pub session: Option<Box<(Session, BytesMut)>>,
    pub version: ProtocolVersion,
}

impl Opened {
    /// None for a connection in memory.
    fn of(Established { stream, rest, session, version }: Established) -> Option<Self> {
        Some(Self { stream: stream.into_socket()?, rest, session, version })
    }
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
    let (opened, greeting) = read_greeting(stream.try_into()?, network, security).await?;
    Ok((Opened::of(opened).ok_or(AcceptError::Closed)?, greeting))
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
    let (tcp, greeting) = (Transport::default(), hello.clone());
    let greeted =
        greet(&tcp, to, Vec::new(), &greeting, DialLimits::within(within), security).await;

    let (opened, welcome) = greeted.map_err(OpenFailure::into_error)?;
    Ok((Opened::of(opened).ok_or(OpenError::Local)?, welcome))
}
