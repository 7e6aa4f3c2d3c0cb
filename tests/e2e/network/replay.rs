//! An attacker between two processes who can read and send packets, and repeats old ones.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use rumormill::internals::proto::base::signature::Signer;
use rumormill::internals::proto::machine::OpenError;
use rumormill::internals::proto::machine::network::{DEFAULT_NETWORK, Network as Name};
use rumormill::internals::proto::message::id::{message_id, statement};
use rumormill::internals::proto::message::{Broadcast, Gossip, Message, Purpose, Refused};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

use crate::harness::{Network, fresh_key};
use crate::support::stub::{Behaviour, Stub};
use crate::support::wait::TIMEOUT;

/// How often a whole connection is repeated.
const TRIES: usize = 100;

/// A relay between the two ends of a connection.
struct Relay {
    addr: SocketAddr,
    /// All bytes that the connecting side has sent.
    said: Arc<Mutex<Vec<u8>>>,
    /// Further bytes to send in its name.
    more: mpsc::UnboundedSender<Vec<u8>>,
}

impl Relay {
    /// Relays one connection to that address.
    async fn before(to: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let said = Arc::new(Mutex::new(Vec::new()));
        let (more, mut added) = mpsc::unbounded_channel::<Vec<u8>>();
        let seen = said.clone();
        tokio::spawn(async move {
            let (mut one, _) = listener.accept().await.unwrap();
            let mut other = TcpStream::connect(to).await.unwrap();
            let (mut heard, mut answered) = ([0; 4_096], [0; 4_096]);
            loop {
                let passed = tokio::select! {
                    read = one.read(&mut heard) => match read {
                        Ok(bytes @ 1..) => {
                            seen.lock().unwrap().extend_from_slice(&heard[..bytes]);
                            other.write_all(&heard[..bytes]).await
                        }
                        _ => return,
                    },
                    read = other.read(&mut answered) => match read {
                        Ok(bytes @ 1..) => one.write_all(&answered[..bytes]).await,
                        _ => return,
                    },
                    Some(bytes) = added.recv() => other.write_all(&bytes).await,
                };
                if passed.is_err() {
                    return;
                }
            }
        });
        Self { addr, said, more }
    }

    fn so_far(&self) -> Vec<u8> {
        self.said.lock().unwrap().clone()
    }
}

/// Sends the bytes of an earlier connection. Returns the number of bytes in the answer before the
/// other side closes.
async fn replay(to: SocketAddr, said: &[u8]) -> usize {
    let mut stream = TcpStream::connect(to).await.unwrap();
    // The other side may close before it has read everything.
    let _ = stream.write_all(said).await;
    let mut answer = Vec::new();
    let hung_up = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut answer)).await;
    let _ = hung_up.expect("the peer hangs up");
    answer.len()
}

/// Repeats the connection several times and returns the longest answer in bytes. Some answers are
/// shorter: if the other side closes with unread bytes, the system drops the rest of its answer.
async fn answered(to: SocketAddr, said: &[u8]) -> usize {
    let mut most = 0;
    for _ in 0..TRIES {
        most = most.max(replay(to, said).await);
    }
    most
}

async fn attack(network: &mut Network, key: &str, peer: SocketAddr) {
    let name = Name::new(DEFAULT_NETWORK, network.seeds().into_iter().map(Into::into));
    // This member refuses links, so it has only those that it opens itself.
    let member = Stub::member(&name, key, Behaviour::without_links()).await;
    let (tap, mut line) = loop {
        let tap = Relay::before(peer).await;
        match member.dial(tap.addr, Purpose::Link).await {
            Ok(line) => break (tap, line),
            // The peer connects to the new member at the same moment, and will be refused.
            Err(OpenError::Refused(refusal)) if refusal.reason == Refused::AlreadyLinked => {}
            Err(error) => panic!("{error:?}"),
        }
    };
    let opening = tap.so_far();
    let mut message = Gossip {
        origin: member.addr,
        life: member.incarnation,
        number: 1,
        offset: 0,
        age: 0,
        payload: "said once".into(),
        signature: None,
        batch: None,
    };
    let statement = statement(&name.name, &message_id(&message));
    message.signature = Some(Box::new(member.security.as_ref().unwrap().sign(&statement)));
    line.say(&Message::Broadcast(Broadcast::Gossip(message))).await.unwrap();
    let heard = |log: &crate::harness::log::Log| {
        let lines = log.events("gossip received").filter(|line| line.addr == peer);
        lines.filter(|line| line.value("message").contains("said once")).count()
    };
    network.wait_for("the message", |log| (heard(log) == 1).then_some(()));
    let whole = tap.so_far();
    assert!(whole.len() > opening.len());

    // Everything after the opening is sent a second time on the same connection.
    tap.more.send(whole[opening.len()..].to_vec()).unwrap();
    tokio::time::timeout(TIMEOUT, line.ended()).await.expect("the peer hangs up");
    // The whole connection a second time. In a valid connection, the process sends its identity and
    // accepts the caller. The repeated one gets only the answer that any caller gets.
    let links = network.log.events("neighbour up").count();
    let mut altered = opening.clone();
    *altered.last_mut().unwrap() ^= 1;
    let anybody = answered(peer, &altered).await;
    for said in [&whole, &opening] {
        let most = answered(peer, said).await;
        println!("{most} bytes answered at most; {anybody} to an opening that nobody has said");
        assert!(most <= anybody);
    }
    network.log.read_more();
    assert_eq!((heard(&network.log), network.log.events("neighbour up").count()), (1, links));
}

#[test]
fn encrypted_traffic_cannot_be_replayed() {
    let key = fresh_key();
    let mut network = Network::with_key(&key);
    let peer = network.start_peer(&["--gossip-count", "0"]);
    network.wait_for_members(&[peer]);
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(attack(&mut network, &key, peer));
    network.assert_no_errors();
}
