//! Encrypted networks: only processes with the key can join, and keys can be changed without a
//! stop.

use std::fs::{self};
use std::net::SocketAddr;
use std::time::Duration;

use rumormill::internals::proto::machine::network::{DEFAULT_NETWORK, Network as Name};
use rumormill::internals::proto::message::{Message, Purpose};
use tokio::time::{sleep, timeout};

use crate::harness::{CONFIG, Network, fresh_key};
use crate::support::stub::{Behaviour, Stub, fresh_security};
use crate::support::wait::{TIMEOUT, until};

/// Options of peers that send two messages at once.
const TALKATIVE: [&str; 4] = ["--gossip-interval", "200ms", "--gossip-count", "2"];

/// Waits until a peer logs why the seeds refuse it.
fn wait_for_refusal(network: &mut Network, peer: SocketAddr, reason: &str) {
    network.wait_for(&format!("{peer} is refused: {reason}"), |log| {
        let mut refusals = log.events("seed refused the link").filter(|line| line.addr == peer);
        refusals
            .any(|line| line.get("reason").is_some_and(|why| why.contains(reason)))
            .then_some(())
    });
}

#[test]
fn an_encrypted_network_works_and_refuses_peers_without_the_key() {
    let key = fresh_key();
    let mut network = Network::with_key(&key);
    let peers = network.start_peers(4, &TALKATIVE);
    network.wait_for_members(&peers);
    network.wait_for_overlay(&peers);
    network.wait_for_messages(&peers, 8);
    assert_eq!(network.log.events("link refused").count(), 0, "all have the key");

    network.give_keys("other-key", &[&fresh_key()]);
    let foreign = network.start_peer(&TALKATIVE);
    wait_for_refusal(&mut network, foreign, "no key in common");
    network.env.clear();
    let plain = network.start_peer(&TALKATIVE);
    wait_for_refusal(&mut network, plain, "the link is not encrypted");
    for stranger in [foreign, plain] {
        assert!(!network.log.is_registered(stranger));
    }
    // The foreign peer has tried again several times by now, each time from another port.
    network.wait_for("an attempt to register that failed", |log| {
        log.events("not registered yet").any(|line| line.addr == foreign).then_some(())
    });
    for seed in network.seeds() {
        let refusals = network.log.events("link refused").filter(|line| line.addr == seed);
        let without_key = refusals.filter(|line| line.value("reason").contains("no key in common"));
        assert!(without_key.count() <= 1, "one line a minute");
    }
    network.wait_for_members(&peers);
}

#[test]
fn keys_change_while_the_network_runs() {
    let (old, new) = (fresh_key(), fresh_key());
    let mut network = Network::with_key(&old);
    let mut peers = network.start_peers(2, &TALKATIVE);
    network.wait_for_members(&peers);
    let mut everybody: Vec<_> = network.seeds().into_iter().chain(peers.clone()).collect();
    network.give_keys("old-key", &[&old]);
    let outdated = network.start_peer(&TALKATIVE);
    network.wait_for_overlay(&[peers[0], peers[1], outdated]);
    let mut rereads = 0;
    for keys in [vec![&new, &old], vec![&new]] {
        let keys: Vec<&str> = keys.iter().map(|key| key.as_str()).collect();
        network.give_keys("key", &keys);
        for process in &everybody {
            network.signal(*process, "HUP");
        }
        rereads += everybody.len();
        network.wait_for("everybody has reread the keys", |log| {
            (log.events("keys reread").count() == rereads).then_some(())
        });
        // The seeds have two keys for this peer, and the one with the old key has only their second.
        let joined = network.start_peer(&TALKATIVE);
        network.wait_for("a join", |log| log.is_registered(joined).then_some(()));
        peers.push(joined);
        everybody.push(joined);
    }
    // The links of the peer with the old key end, and no others.
    wait_for_refusal(&mut network, outdated, "no key in common");
    network.wait_for_members(&peers);
    let name = outdated.to_string();
    assert!(network.log.events("link closed").all(|line| line.value("from") == name));
    let mut suspicions = network.log.events("suspected").filter(|line| line.addr != outdated);
    assert!(suspicions.all(|line| line.value("peer") == name));
    drop(suspicions);
    // An invalid key file changes nothing.
    fs::write(network.path("key"), "mistake\n").unwrap();
    network.signal(peers[0], "HUP");
    network.wait_for("the mistake is told", |log| log.events("keys not reread").next().map(|_| ()));
    network.give_keys("new-key", &[&new]);
    peers.push(network.start_peer(&TALKATIVE));
    network.wait_for_members(&peers);
}

#[test]
fn a_seed_with_another_identity_is_refused_until_config_names_it() {
    let mut network = Network::with_key(&fresh_key());
    let peers = network.start_peers(2, &TALKATIVE);
    network.wait_for_members(&peers);
    // A process with the network's key, but without the seed's identity, takes the seed's address.
    let seed = network.seeds()[0];
    network.kill(seed);
    let dir = network.sandbox.data("seed", seed);
    fs::remove_file(dir.join("identity")).unwrap();
    network.start_seed(seed);
    let others = network.seeds()[1..].to_vec();
    network.wait_for("both other seeds refuse the impostor", |log| {
        let refused = |other: &SocketAddr| {
            let mut lines = log.events("link refused").filter(|line| line.addr == *other);
            lines.any(|line| {
                line.get("from") == Some(&seed.to_string())
                    && line.get("reason").is_some_and(|why| why.contains("another process"))
            })
        };
        others.iter().all(refused).then_some(())
    });
    // Only the seeds get the new identity. The peers learn it from their list.
    let started = network.log.of_node(seed, "links encrypted").last().unwrap();
    let identity = started.value("identity").to_owned();
    let config = format!("{seed} {identity}\n{}\n{}\n", others[0], others[1]);
    fs::write(network.path(CONFIG), config).unwrap();
    others.iter().for_each(|other| network.signal(*other, "HUP"));
    let dirs: Vec<_> =
        peers.iter().map(|it| format!("data/peer-{}-{}", it.ip(), it.port())).collect();
    until("each peer has pinned it", || {
        let pins = |dir| fs::read_to_string(network.path(dir).join("known-seeds"));
        dirs.iter().all(|dir| pins(dir).is_ok_and(|it| it.contains(&identity))).then_some(())
    });
    network.kill(others[0]);
    let newcomer = network.start_peer(&TALKATIVE);
    network.wait_for("a join with its vote", |log| log.is_registered(newcomer).then_some(()));
}

/// After a revert, each record on an old link would repeat a nonce.
#[tokio::test(flavor = "multi_thread")]
async fn a_seed_and_a_peer_send_nothing_on_their_old_links_after_a_long_sleep() {
    const PING: u64 = 7;

    let (mut network, key) = (Network::of_seeds(1), fresh_key());
    network.give_keys("key", &[&key]);
    network.env.push(("RUMORMILL_SUSPECT_TIMEOUT", "3s".to_owned()));
    let seed = network.seeds()[0];
    network.start_seed(seed);
    let peer = network.start_peer(&["--gossip-count", "0"]);
    network.wait_for_members(&[peer]);

    let name = Name::new(DEFAULT_NETWORK, [seed.into()]);
    let security = Some(fresh_security(&name, &key));
    let any_port = ([127, 0, 0, 1], 0).into();
    let stub = Stub::start_with(&name, any_port, security, Behaviour::without_links()).await;
    let mut lines = [stub.call(seed).await.unwrap(), stub.dial(peer, Purpose::Link).await.unwrap()];

    // A ping waits at each process when it wakes.
    [seed, peer].into_iter().for_each(|node| network.signal(node, "STOP"));
    sleep(Duration::from_millis(3_500)).await;
    for line in &mut lines {
        line.say(&Message::Ping(PING)).await.unwrap();
    }
    let woken = u64::try_from(chrono::Utc::now().timestamp_micros()).unwrap();
    [seed, peer].into_iter().for_each(|node| network.signal(node, "CONT"));

    // The number of a process's own ping is its time.
    for line in &mut lines {
        while let Ok(message) = timeout(TIMEOUT, line.hear()).await.expect("the link ends") {
            assert_ne!(message, Message::Pong(PING));
            assert!(!matches!(message, Message::Ping(sent) if sent >= woken));
        }
    }
}
