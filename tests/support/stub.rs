//! A minimal peer that seeds accept: it answers probes, exchanges messages with seeds, and decides
//! nothing itself. A thousand of them fit into one process.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::BytesMut;
use rumormill::internals::net::codec::{self, ProtocolVersion};
use rumormill::internals::net::handshake;
use rumormill::internals::net::handshake::over_tcp::{self, Opened};
use rumormill::internals::net::secure::{
    KnownSeeds, MAX_RECORD, NetworkKeys, Secret, Security, Session,
};
use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::machine::OpenError;
use rumormill::internals::proto::machine::network::Network;
use rumormill::internals::proto::membership::registry::Record;
use rumormill::internals::proto::message::{
    Answer, Envelope, Hello, Message, Purpose, Refusal, Refused, Role, ToPeer, ToSeed, Welcome,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

/// The longest time for opening a connection. It equals `wait::TIMEOUT`, which the benchmarks lack.
const OPENING: Duration = Duration::from_secs(30);

/// The reason why a request failed.
#[derive(Debug, PartialEq, Eq)]
pub enum Failure {
    /// The seed refused, for this reason.
    Denied(String),
    /// There was no connection, or it ended. The request may have been carried out.
    Gone,
}

/// A listener that answers probes with its incarnation until it is dropped.
pub struct Stub {
    pub addr: Addr,
    pub incarnation: u64,
    network: Network,
    /// Key and identity, if its links are encrypted.
    pub security: Option<Security>,
    leaving: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl Stub {
    pub async fn start(network: &Network) -> Self {
        Self::start_on(network, ([127, 0, 0, 1], 0).into()).await
    }

    pub async fn start_on(network: &Network, addr: SocketAddr) -> Self {
        Self::start_as(network, addr, None).await
    }

    /// Starts a stub, with encrypted links if there is `security`.
    pub async fn start_as(network: &Network, addr: SocketAddr, security: Option<Security>) -> Self {
        Self::start_with(network, addr, security, Behaviour::default()).await
    }

    /// Starts a stub that listens at `addr`, and treats each incoming connection as `behaviour`
    /// defines. It does not register.
    pub async fn start_with(
        network: &Network,
        addr: SocketAddr,
        security: Option<Security>,
        behaviour: Behaviour,
    ) -> Self {
        // As with a real peer, the incarnation is the start time in milliseconds.
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        let incarnation = u64::try_from(now.as_millis()).unwrap();
        let listener = rumormill::bind(addr).await.unwrap();
        let addr = Addr::from(listener.local_addr().unwrap());

        // The task and the stub share this flag, so `leave` changes the answer to later probes.
        let leaving = Arc::new(AtomicBool::new(false));
        let task = tokio::spawn({
            let network = network.clone();
            let leaving = leaving.clone();
            let security = security.clone();
            let behaviour = Arc::new(behaviour);
            async move {
                while let Ok((stream, _)) = listener.accept().await {
                    let welcome = Welcome {
                        role: behaviour.role,
                        from: addr,
                        incarnation,
                        leaving: leaving.load(Ordering::Relaxed),
                        clock: 0,
                        identity: None,
                    };
                    tokio::spawn(answer(
                        stream,
                        network.clone(),
                        security.clone(),
                        welcome,
                        behaviour.clone(),
                    ));
                }
            }
        });

        Self { addr, incarnation, network: network.clone(), security, leaving, task }
    }

    /// A member of an encrypted network: a registered stub with the network's key and an identity
    /// of its own.
    pub async fn member(network: &Network, key: &str, behaviour: Behaviour) -> Self {
        let any_port = ([127, 0, 0, 1], 0).into();
        let security = fresh_security(network, key);
        let stub = Self::start_with(network, any_port, Some(security), behaviour).await;

        let mut line = stub.call(network.seeds()[0]).await.unwrap();
        line.register(stub.incarnation).await.unwrap();
        stub
    }

    /// Opens a connection to a seed, as a peer does.
    pub async fn call(&self, seed: impl Into<Addr>) -> Result<Line, Failure> {
        self.dial(seed, Purpose::Membership).await.map_err(|_| Failure::Gone)
    }

    /// Opens a connection of any kind.
    pub async fn dial(&self, to: impl Into<Addr>, purpose: Purpose) -> Result<Line, OpenError> {
        let hello = self.network.hello(Role::Peer, self.addr, self.incarnation, purpose);
        let opened = over_tcp::open(to.into(), &hello, OPENING, self.security.as_ref()).await;
        opened.map(|(opened, _)| Line::of(opened))
    }

    /// Answers from now on that it is leaving.
    pub fn leave(&self) {
        self.leaving.store(true, Ordering::Relaxed);
    }
}

impl Drop for Stub {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The key of a network with a new identity.
pub fn fresh_security(network: &Network, key: &str) -> Security {
    let keys = NetworkKeys::parse(key).unwrap();
    Security::new(keys, Secret::fresh().unwrap(), KnownSeeds::of(network))
}

type Talk = Pin<Box<dyn Future<Output = ()> + Send>>;
type Answers = Box<dyn Fn(&Hello, Welcome) -> Answer + Send + Sync>;

/// How a stub treats incoming connections.
pub struct Behaviour {
    /// The role that it claims.
    role: Role,
    /// Its answer to a hello. Real processes answer `Welcome`.
    pub answer: Answers,
    /// Its behaviour on an accepted connection.
    talk: Box<dyn Fn(Hello, Line) -> Talk + Send + Sync>,
}

impl Default for Behaviour {
    /// Accepts every connection and sends nothing.
    fn default() -> Self {
        Self::of(Role::Peer, |_, mut line| async move {
            // The caller closes the connection.
            line.ended().await;
        })
    }
}

impl Behaviour {
    /// Refuses links, and answers probes.
    pub fn without_links() -> Self {
        let answer = |hello: &Hello, welcome| match hello.purpose {
            Purpose::Link => Answer::Refused(Refusal { reason: Refused::Full, others: Vec::new() }),
            _ => Answer::Welcome(welcome),
        };
        Self { answer: Box::new(answer), ..Self::default() }
    }

    /// Accepts every connection and then runs `talk`.
    pub fn of<F>(role: Role, talk: impl Fn(Hello, Line) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let talk = move |hello, line| -> Talk { Box::pin(talk(hello, line)) };
        let answer = |_: &Hello, welcome| Answer::Welcome(welcome);
        Self { role, answer: Box::new(answer), talk: Box::new(talk) }
    }
}

/// Serves one incoming connection: reads the hello, sends the answer of `behaviour`, and after a
/// welcome hands the connection to it.
async fn answer(
    stream: TcpStream,
    network: Network,
    security: Option<Security>,
    welcome: Welcome,
    behaviour: Arc<Behaviour>,
) {
    let accepted = over_tcp::accept(stream, &network, security.as_ref()).await;
    let Ok((mut opened, hello)) = accepted else { return };

    let identity = security.as_ref().map(Security::identity);
    let answer = (behaviour.answer)(&hello, welcome);
    let bytes =
        handshake::response_bytes(identity.as_ref(), &answer.clone().into(), opened.version)
            .unwrap();
    let bytes = sealed(&mut opened.session, bytes);
    let written = opened.stream.write_all(&bytes).await;

    if written.is_ok() && matches!(answer, Answer::Welcome(_)) {
        (behaviour.talk)(hello, Line::of(opened)).await;
    }
}

/// An open connection.
pub struct Line {
    stream: TcpStream,
    /// Plain bytes that have arrived, and are not decoded yet.
    rest: BytesMut,
    /// On an encrypted link: the session, and the bytes that are not decrypted yet.
    session: Option<Box<(Session, BytesMut)>>,
    /// Number of requests so far. Each request carries its own number.
    requests: u64,
    version: ProtocolVersion,
}

/// The bytes to send, encrypted if the link is.
fn sealed(session: &mut Option<Box<(Session, BytesMut)>>, plain: Vec<u8>) -> Vec<u8> {
    let Some((session, _)) = session.as_deref_mut() else { return plain };
    let mut sealed = Vec::new();
    for record in plain.chunks(MAX_RECORD) {
        session.sealer.seal(record, &mut sealed).unwrap();
    }
    sealed
}

impl Line {
    fn of(opened: Opened) -> Self {
        let Opened { stream, rest, session, version } = opened;
        Self { stream, rest, session, requests: 0, version }
    }

    /// Sends one message.
    pub async fn say(&mut self, message: &Message) -> Result<(), Failure> {
        self.say_all(std::slice::from_ref(message)).await
    }

    /// Sends all of these messages in one write.
    pub async fn say_all(&mut self, messages: &[Message]) -> Result<(), Failure> {
        let mut bytes = Vec::new();
        for message in messages {
            codec::encode_envelope(&message.clone().into(), self.version, &mut bytes).unwrap();
        }
        let bytes = sealed(&mut self.session, bytes);
        self.stream.write_all(&bytes).await.map_err(|_| Failure::Gone)
    }

    /// Receives the next basic message that is no update of members. Fails when the connection ends.
    pub async fn hear(&mut self) -> Result<Message, Failure> {
        let mut frames = codec::frames();
        loop {
            while let Some(frame) = codec::next_frame(&mut frames, &mut self.rest).unwrap() {
                let Envelope::Base(message) = codec::decode_envelope(&frame, self.version).unwrap()
                else {
                    continue;
                };
                let is_update = matches!(
                    message,
                    Message::ToPeer(ToPeer::Update(_) | ToPeer::News { .. } | ToPeer::Told { .. })
                );
                if !is_update {
                    return Ok(message);
                }
            }

            self.receive_bytes().await?;
        }
    }

    /// Waits until `rest` has more bytes. On an encrypted link that takes a whole record.
    async fn receive_bytes(&mut self) -> Result<(), Failure> {
        let Some((session, sealed)) = self.session.as_deref_mut() else {
            return read(&mut self.stream, &mut self.rest).await;
        };
        while !session.opener.open(sealed, &mut self.rest).unwrap() {
            read(&mut self.stream, sealed).await?;
        }
        Ok(())
    }

    /// Waits until the other side closes the connection.
    pub async fn ended(&mut self) -> Failure {
        loop {
            if let Err(failure) = self.hear().await {
                return failure;
            }
        }
    }

    fn next_request(&mut self) -> u64 {
        self.requests += 1;
        self.requests
    }

    /// Registers and waits for the seed's confirmation. The list that follows is not read.
    pub async fn register(&mut self, incarnation: u64) -> Result<(), Failure> {
        let request = self.next_request();
        self.say(&Message::ToSeed(ToSeed::Register { request, incarnation })).await?;
        self.wait_for_grant(request).await
    }

    /// Requests to leave, and waits for the seed's confirmation.
    pub async fn leave(&mut self, incarnation: u64) -> Result<(), Failure> {
        let request = self.next_request();
        self.say(&Message::ToSeed(ToSeed::Leave { request, incarnation })).await?;
        self.wait_for_grant(request).await
    }

    /// Waits until the seed grants or denies the request with this number. Skips all other
    /// messages.
    async fn wait_for_grant(&mut self, wanted: u64) -> Result<(), Failure> {
        loop {
            match self.hear().await? {
                Message::ToPeer(ToPeer::Granted { request, .. }) if request == wanted => {
                    return Ok(());
                }
                Message::ToPeer(ToPeer::Denied { request, reason, .. }) if request == wanted => {
                    return Err(Failure::Denied(reason));
                }
                _ => {}
            }
        }
    }

    /// Requests all records of the seed.
    pub async fn list(&mut self) -> Result<Vec<(Addr, Record)>, Failure> {
        let wanted = self.next_request();
        let refresh = ToSeed::Refresh { request: wanted, digest: [0; 32], list: 1 };
        self.say(&Message::ToSeed(refresh)).await?;

        // The list may come in several parts. All but the last one have `more`.
        let mut all = Vec::new();
        loop {
            match self.hear().await? {
                Message::ToPeer(ToPeer::List { request, records, more }) if request == wanted => {
                    all.extend_from_slice(&records);
                    if !more {
                        return Ok(all);
                    }
                }
                Message::ToPeer(ToPeer::Denied { request, reason, .. }) if request == wanted => {
                    return Err(Failure::Denied(reason));
                }
                _ => {}
            }
        }
    }
}

async fn read(stream: &mut TcpStream, into: &mut BytesMut) -> Result<(), Failure> {
    match stream.read_buf(into).await {
        Ok(0) | Err(_) => Err(Failure::Gone),
        Ok(_) => Ok(()),
    }
}
