//! Measures memory, traffic and start time with a registry of 100,000 members.

use std::path::Path;
use std::time::{Duration, Instant};

use harness::client::wait_for_body;
use harness::figures::{millis, show};
use harness::usage::resident;
use harness::{Cluster, SEEDS, free_addresses, this_build};
use rumormill::internals::net::handshake::{self, over_tcp};
use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::machine::commands::SeedChange;
use rumormill::internals::proto::machine::network::Network;
use rumormill::internals::proto::membership::change::BootstrapStage;
use rumormill::internals::proto::membership::registry::{Record, Status};
use rumormill::internals::proto::message::{Answer, Role, Welcome};
use rumormill::internals::storage::OpenStore;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::common::{metric_in, network_of};
use crate::stub::Stub;

const MEMBERS: u32 = 100_000;

/// The address of a member on the loopback network. One listener serves all of them.
fn member(number: u32, port: u16) -> Addr {
    let [_, a, b, c] = (number + 65_536).to_be_bytes();
    ([127, a, b, c], port).into()
}

async fn everybody(listener: TcpListener, network: Network) {
    while let Ok((stream, _)) = listener.accept().await {
        let Ok(from) = stream.local_addr() else { continue };
        let network = network.clone();
        tokio::spawn(async move {
            let Ok((mut opened, _)) = over_tcp::accept(stream, &network, None).await else {
                return;
            };
            let welcome = Welcome {
                role: Role::Peer,
                from: from.into(),
                incarnation: 1,
                leaving: false,
                clock: 0,
                identity: None,
            };
            let bytes =
                handshake::response_bytes(None, &Answer::Welcome(welcome).into(), opened.version)
                    .unwrap();
            let _ = opened.stream.write_all(&bytes).await;
            let _ = opened.stream.read(&mut [0; 1]).await;
        });
    }
}

fn fill(data: &Path, port: u16) {
    let store = OpenStore::open(data).unwrap();
    let store = store.start(|_| {}, |error| panic!("{error}")).unwrap();
    let mut changes = vec![SeedChange::Standing(BootstrapStage::Voting)];
    changes.extend((0..MEMBERS).map(|number| {
        let voters = vec![0, 1];
        let record = Record::plain(1, Status::Alive, 1, voters);
        SeedChange::Record(member(number, port), record)
    }));
    assert!(store.submit(1, changes));
}

/// Memory of a real peer in MiB when it has all members. Some are voted dead meanwhile, since one
/// listener serves all.
async fn peer_that_knows_them(cluster: &mut Cluster) -> f64 {
    let addr = free_addresses(1)[0];
    cluster.add_http_peer(addr, &["--ephemeral"]);
    let has_most = |metrics: &str| {
        metric_in(metrics, "rumormill_members")
            .is_some_and(|members| members > f64::from(MEMBERS / 10 * 9))
    };
    wait_for_body(addr, "/metrics", has_most).await;
    resident(cluster.peers[0].process.pid())
}

pub async fn figures() {
    let mut cluster = Cluster::prepare(&this_build!(), &free_addresses(SEEDS));
    let listener = TcpListener::bind("0.0.0.0:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let serving = tokio::spawn(everybody(listener, network_of(&cluster)));
    for seed in cluster.seed_addresses() {
        fill(&cluster.data("seed", *seed), port);
    }
    cluster.start_seeds();
    cluster.wait_until_seeds_connect();
    let stub = Stub::start(&network_of(&cluster)).await;
    let mut lists = Vec::new();
    for round in 0..9 {
        let mut line = stub.call(cluster.seed_address(round)).await.unwrap();
        let start = Instant::now();
        let list = line.list().await.unwrap();
        lists.push(millis(start.elapsed()));
        assert_eq!(list.len(), MEMBERS as usize);
    }
    show("a list of 100,000 while all members are looked at", "ms", lists);
    let mut restarts = Vec::new();
    for round in 0..3 {
        cluster.seeds[round].process.kill();
        let start = Instant::now();
        cluster.seeds[round].restart();
        loop {
            if let Ok(mut line) = stub.call(cluster.seed_address(round)).await
                && let Ok(list) = line.list().await
            {
                assert_eq!(list.len(), MEMBERS as usize);
                break;
            }
            // The process does not listen yet, so try again.
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        restarts.push(start.elapsed().as_secs_f64());
    }
    show("restart with 100,000 members until a list is served", "s", restarts);
    // The seeds probe all members, which takes some seconds. Memory and lists are measured after
    // that.
    tokio::time::sleep(Duration::from_secs(20)).await;
    let mut lists = Vec::new();
    for round in 0..9 {
        let mut line = stub.call(cluster.seed_address(round)).await.unwrap();
        let start = Instant::now();
        line.list().await.unwrap();
        lists.push(millis(start.elapsed()));
    }
    show("a list of 100,000", "ms", lists);
    let memory = (0..3).map(|place| resident(cluster.pids()[place])).collect();
    show("resident memory of a seed with 100,000 members", "MiB", memory);
    let memory = vec![peer_that_knows_them(&mut cluster).await];
    show("resident memory of a peer that knows them", "MiB", memory);
    serving.abort();
}
