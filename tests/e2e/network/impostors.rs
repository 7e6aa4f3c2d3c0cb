//! A member with the network's key that claims to be another member, but does not answer at that
//! member's address.

use std::net::SocketAddr;

use rumormill::internals::net::codec::{self, HIGHEST};
use rumormill::internals::net::handshake::over_tcp;
use rumormill::internals::net::secure::Security;
use rumormill::internals::proto::machine::OpenError;
use rumormill::internals::proto::machine::network::{DEFAULT_NETWORK, Network as Name};
use rumormill::internals::proto::message::{
    Broadcast, Gossip, Message, Purpose, Refused, Role, ToSeed,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::harness::{Network, fresh_key};
use crate::support::stub::fresh_security;
use crate::support::wait::TIMEOUT;

/// Forged messages of each kind.
const TRIES: usize = 100;

/// A process with the key and an identity of its own.
struct Liar {
    name: Name,
    security: Security,
}

impl Liar {
    fn new(network: &Network, key: &str) -> Self {
        let name = Name::new(DEFAULT_NETWORK, network.seeds().into_iter().map(Into::into));
        let security = fresh_security(&name, key);
        Self { name, security }
    }

    async fn call(
        &self,
        to: SocketAddr,
        as_whom: (SocketAddr, u64),
        purpose: Purpose,
    ) -> Result<over_tcp::Opened, OpenError> {
        let hello = self.name.hello(Role::Peer, as_whom.0.into(), as_whom.1, purpose);
        over_tcp::open(to.into(), &hello, TIMEOUT, Some(&self.security))
            .await
            .map(|(opened, _)| opened)
    }

    /// Sends a message to a seed in a member's name. Returns when the seed has closed the
    /// connection.
    async fn tell(&self, seed: SocketAddr, as_whom: (SocketAddr, u64), lie: ToSeed) {
        let opened = self.call(seed, as_whom, Purpose::Membership).await.unwrap();
        self.say(opened, [Message::ToSeed(lie)]).await;
    }

    /// Sends messages over a connection. Returns when the other side has closed it.
    async fn say(&self, mut opened: over_tcp::Opened, lies: impl IntoIterator<Item = Message>) {
        let (mut plain, mut sealed) = (Vec::new(), Vec::new());
        lies.into_iter()
            .for_each(|lie| codec::encode_envelope(&lie.into(), HIGHEST, &mut plain).unwrap());
        let (session, _) = opened.session.as_deref_mut().unwrap();
        session.sealer.seal(&plain, &mut sealed).unwrap();
        opened.stream.write_all(&sealed).await.unwrap();
        let hung_up = async {
            while opened.stream.read(&mut [0; 1_024]).await.is_ok_and(|bytes| bytes > 0) {}
        };
        tokio::time::timeout(TIMEOUT, hung_up).await.expect("the seed hangs up");
    }
}

fn incarnation_of(network: &mut Network, peer: SocketAddr) -> u64 {
    network.wait_for("the victim's life", |log| {
        let line = log.about(peer, "registration committed").next()?;
        Some(line.number("incarnation"))
    })
}

#[test]
fn an_impostor_cannot_act_as_a_living_member() {
    let key = fresh_key();
    let mut network = Network::with_key(&key);
    let peers = network.start_peers(3, &["--gossip-count", "0"]);
    network.wait_for_members(&peers);
    network.wait_for_overlay(&peers);
    let lives: Vec<_> =
        peers.iter().map(|peer| (*peer, incarnation_of(&mut network, *peer))).collect();
    let liar = Liar::new(&network, &key);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        for number in 0..TRIES {
            let seed = network.seeds()[number % 3];
            let (victim, other) = (lives[number % 3], lives[(number + 1) % 3]);
            let (incarnation, request) = (victim.1, 1);
            liar.tell(seed, victim, ToSeed::Leave { request, incarnation }).await;
            let (peer, incarnation, text) = (other.0, other.1, String::new());
            liar.tell(seed, victim, ToSeed::DeadNode { peer: peer.into(), incarnation, text })
                .await;
            for purpose in [Purpose::Link, Purpose::Errand, Purpose::Sync, Purpose::Ask] {
                let Err(OpenError::Refused(refusal)) = liar.call(other.0, victim, purpose).await
                else {
                    panic!("{purpose:?} in the name of {} is not refused", victim.0);
                };
                assert_eq!(refusal.reason, Refused::WrongIdentity, "{purpose:?}");
            }
        }
    });
    // Waits until any effect would be visible.
    network.log.read_more();
    for event in ["leave committed", "dead-node proposed", "dead-node committed", "suspected"] {
        assert_eq!(network.log.events(event).count(), 0, "{event}");
    }
    network.wait_for_members(&peers);
}

#[test]
fn an_impostor_cannot_register_the_address_of_a_member() {
    let key = fresh_key();
    let mut network = Network::with_key(&key);
    let peers = network.start_peers(2, &["--gossip-count", "0"]);
    network.wait_for_members(&peers);
    let life = incarnation_of(&mut network, peers[0]);
    let liar = Liar::new(&network, &key);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        // The forged messages have the member's present incarnation, or a higher one.
        for incarnation in [life, life + 1] {
            let seed = network.seeds()[0];
            let claimed = (peers[0], incarnation);
            let mut opened = liar.call(seed, claimed, Purpose::Membership).await.unwrap();
            let (mut plain, mut sealed) = (Vec::new(), Vec::new());
            let register = ToSeed::Register { request: 1, incarnation };
            codec::encode_envelope(&register.into(), HIGHEST, &mut plain).unwrap();
            let (session, _) = opened.session.as_deref_mut().unwrap();
            session.sealer.seal(&plain, &mut sealed).unwrap();
            opened.stream.write_all(&sealed).await.unwrap();
            let mut bytes = [0; 4_096];
            let answer = opened.stream.read(&mut bytes);
            let answer = tokio::time::timeout(TIMEOUT, answer).await;
            assert!(answer.expect("it is answered").unwrap() > 0);
        }
    });
    network.wait_for("both attempts are rejected", |log| {
        (log.about(peers[0], "registration rejected").count() >= 2).then_some(())
    });
    assert_eq!(network.log.about(peers[0], "registration committed").count(), 3, "once a seed");
}

#[test]
fn an_impostor_cannot_publish_as_another_member() {
    let key = fresh_key();
    let mut network = Network::with_key(&key);
    let peers = network.start_peers(3, &["--gossip-interval", "100ms", "--gossip-count", "20"]);
    network.wait_for_members(&peers);
    network.wait_for_overlay(&peers);
    let victim = (peers[0], incarnation_of(&mut network, peers[0]));
    let liar = Liar::new(&network, &key);
    // No process accepts connections there, and none can take the address meanwhile.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let lie = |number| {
        let payload = format!("forged {number}").into_bytes().into();
        let (origin, life) = victim;
        // Message numbers that the victim will use next, and some that it will not use.
        let gossip = Gossip {
            origin: origin.into(),
            life,
            number,
            offset: 0,
            age: 0,
            payload,
            signature: None,
            batch: None,
        };
        Message::Broadcast(Broadcast::Gossip(gossip))
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        for peer in [peers[1], peers[2]] {
            let link = liar.call(peer, (address, 1), Purpose::Link).await.unwrap();
            liar.say(link, (1..=TRIES as u64).map(lie)).await;
        }
    });
    // All messages of the victim itself are delivered, even under the forged numbers.
    network.wait_for_messages(&peers, 60);
    let closed = network.wait_for("the forger loses both links", |log| {
        Some(log.events("link closed").count()).filter(|closed| *closed >= 2)
    });
    assert_eq!(closed, 2, "no other link is closed");
    let heard = network.log.events("gossip received");
    assert_eq!(heard.filter(|line| line.value("message").contains("forged")).count(), 0);
}
