//! A thousand malicious connections to processes with a key, while the network keeps working.

use std::net::SocketAddr;
use std::time::Duration;

use rumormill::internals::net::codec::{self, VersionRange};
use rumormill::internals::net::secure::Dialling;
use rumormill::internals::proto::machine::network::{DEFAULT_NETWORK, Network as Name};
use rumormill::internals::proto::message::{Purpose, Role};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::harness::{Network, fresh_key, is_open};
use crate::support::cpu::heavy_load;
use crate::support::stub::{Stub, fresh_security};
use crate::support::wait::{NEVER, TIMEOUT, until};

/// Connections to each process.
const BAD: usize = 1_000;
/// Silent connections before a valid one. A process keeps the newest 512 that have sent no hello.
const SILENT: usize = 600;
/// Number of the newest silent connections that have to outlast the handshake of the valid one.
const SPARED: usize = 500;
/// The greatest growth of a process in bytes.
const GROWTH: u64 = 10 << 20;
/// A slow connection sends one byte at this interval, and so misses every deadline.
const SLOW: Duration = Duration::from_millis(100);

/// Behaviour of a connection after its first bytes.
#[derive(Clone, Copy)]
enum After {
    /// It closes.
    End,
    /// It stays open and sends nothing.
    Silence,
    /// It sends random bytes.
    Garbage,
}

/// A connection that sends these bytes, at once or one by one. Returns when it is closed.
async fn bad(to: SocketAddr, says: Vec<u8>, slowly: bool, after: After) {
    let mut stream = TcpStream::connect(to).await.unwrap();
    // Both may fail, because the process may have closed the connection.
    if slowly {
        for byte in says {
            let _ = stream.write_all(&[byte]).await;
            tokio::time::sleep(SLOW).await;
        }
    } else {
        let _ = stream.write_all(&says).await;
    }
    match after {
        After::End => drop(stream.shutdown().await),
        After::Silence => {}
        After::Garbage => {
            // Reads the answer to the valid part.
            let _ = stream.read(&mut [0; 1_024]).await;
            let _ = stream.write_all(&[&[0, 0, 1, 0][..], &[7; 256]].concat()).await;
        }
    }
    while stream.read(&mut [0; 1_024]).await.is_ok_and(|bytes| bytes > 0) {}
}

/// The first bytes of each kind of connection, whether they are sent slowly, and what follows.
fn kinds(name: &Name, key: &str) -> Vec<(Vec<u8>, bool, After)> {
    let opening = |key: &str| {
        let prologue = codec::prologue(VersionRange::ours());
        let (_, first) = Dialling::begin(&fresh_security(name, key), 0, &prologue).unwrap();
        codec::encode_sealed_opening(&first, VersionRange::ours()).unwrap().to_vec()
    };
    let (right, wrong) = (opening(key), opening(&fresh_key()));
    let mut plain = Vec::new();
    let hello = name.hello(Role::Peer, ([127, 0, 0, 1], 9).into(), 7, Purpose::Link);
    codec::encode_greeting(&hello, VersionRange::ours(), &mut plain).unwrap();
    vec![
        ([0x5a; 2_000].to_vec(), false, After::End),
        ([&[0xff; 4], &right[..]].concat(), false, After::End),
        (1_000_000_u32.to_be_bytes().to_vec(), false, After::Silence),
        (right[..right.len() / 2].to_vec(), false, After::End),
        (right[..right.len() / 2].to_vec(), false, After::Silence),
        (right.clone(), true, After::Silence),
        (right.clone(), false, After::Silence),
        (right, false, After::Garbage),
        (wrong, false, After::End),
        (plain, false, After::Silence),
        (Vec::new(), false, After::Silence),
    ]
}

#[test]
fn a_thousand_bad_connections_neither_exhaust_memory_nor_delay_others() {
    let _load = heavy_load();
    let mut network = Network::of_seeds(3);
    let key = fresh_key();
    // On a busy machine a flooded process may need more than the usual second for a handshake.
    network.env.push(("RUMORMILL_PROBE_TIMEOUT", NEVER.to_owned()));
    // glibc would keep freed memory for each thread, so the growth would depend on which threads have served.
    network.env.push(("MALLOC_ARENA_MAX", "1".to_owned()));
    network.give_keys("key", &[&key]);
    network.start_three_seeds();
    let options = ["--gossip-count", "20", "--gossip-interval", "50ms"];
    let peers = network.start_peers(3, &options);
    network.wait_for_members(&peers);
    network.wait_for_overlay(&peers);
    let targets = [network.seeds()[0], peers[1]];
    let before = targets.map(|target| network.resident(target));
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let name = Name::new(DEFAULT_NETWORK, network.seeds().into_iter().map(Into::into));
    let kinds = kinds(&name, &key);
    let mut open = JoinSet::new();
    for number in 0..BAD {
        for target in targets {
            let (says, slowly, after) = kinds[number % kinds.len()].clone();
            open.spawn_on(bad(target, says, slowly, after), runtime.handle());
        }
    }
    let newcomer = network.start_peer(&options);
    let members = [&peers[..], &[newcomer]].concat();
    network.wait_for_members(&members);
    network.wait_for_messages(&members, 20 * members.len());
    let security = Some(fresh_security(&name, &key));
    let caller = runtime.block_on(Stub::start_as(&name, (network.host, 0).into(), security));
    for (target, purpose) in targets.into_iter().zip([Purpose::Membership, Purpose::Probe]) {
        // The other bad connections may displace the silent ones, and then the test tries again.
        until("an answer before the silent connections have timed out", || {
            let connect = |_| std::net::TcpStream::connect(target).unwrap();
            let silent: Vec<_> = (0..SILENT).map(connect).collect();
            runtime.block_on(caller.dial(target, purpose)).unwrap();
            silent.iter().rev().take(SPARED).all(is_open).then_some(())
        });
    }
    // The attacked processes close all connections.
    let ended = async { while open.join_next().await.is_some_and(|done| done.is_ok()) {} };
    runtime.block_on(async { tokio::time::timeout(TIMEOUT, ended).await }).expect("all closed");
    assert!(open.is_empty(), "one of them was not even let in");
    for (target, before) in targets.into_iter().zip(before) {
        let grown = network.resident(target).saturating_sub(before);
        println!("{target} grew by {} KiB", grown >> 10);
        assert!(grown < GROWTH, "{target} grew by {grown} bytes");
        assert!(network.is_running(target));
    }
    for event in ["suspected", "dead-node proposed", "registration rejected"] {
        assert_eq!(network.log.events(event).count(), 0, "{event}");
    }
}
