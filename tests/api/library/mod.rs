//! Tests the library as a program with embedded seeds and peers uses it.

mod backpressure;
mod cancelling;
mod members;
mod nesting;
mod operating;
mod publishing;
mod readiness;
mod requests;
mod setup;
mod stopping;
mod subscriptions;
mod test_network;
mod typed;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rumormill::Port;
use rumormill::internals::net::secure::{KnownSeeds, NetworkKey, NetworkKeys, Secret, Security};
use rumormill::internals::proto::kv::write::Edit;
use rumormill::internals::proto::membership::change::{BootstrapStage, ChangeKind};
use rumormill::internals::proto::membership::registry::Status;
use rumormill::internals::proto::peer::PeerMachine;
use rumormill::internals::storage::OpenReplica;
use rumormill::testing::TestNetwork;
use rumormill::{
    Addr, ClaimError, ClaimRequest, Filter, InvalidConfig, Membership, Network, Peer, PeerConfig,
    Received, RequestError, Seed, SeedConfig, Setup, StoreError, Value, bind,
};
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::support::ports::Reserved;
use crate::support::wait::{TIMEOUT, until_async};

const ANY: ([u8; 4], u16) = ([127, 0, 0, 1], 0);

/// A network in memory whose seeds run. A test that only waits uses this, in paused time.
async fn in_memory(seeds: u16) -> (TestNetwork, Vec<Seed>) {
    let network = TestNetwork::new(1).with_seeds(seeds);
    let seeds = network.start_seeds().await.unwrap();
    (network, seeds)
}

async fn ready_peer(network: &TestNetwork, index: u16) -> Peer {
    let peer = network.peer(index).peer().await.unwrap();
    timeout(TIMEOUT, peer.ready()).await.unwrap().unwrap();
    peer
}

/// As `until_async`, for paused time. It allows two minutes of that.
async fn eventually<T: std::fmt::Debug>(
    what: &str,
    query: impl AsyncFn() -> T,
    is_wanted: impl Fn(&T) -> bool,
) {
    for _ in 0..1_200 {
        if is_wanted(&query().await) {
            return;
        }
        sleep(Duration::from_millis(100)).await;
    }
    panic!("{what}: still {:?}", query().await);
}

fn fresh_keys() -> NetworkKeys {
    NetworkKeys::of(NetworkKey::fresh().unwrap())
}

/// The messages without a topic, including earlier ones.
fn without_topic() -> Filter {
    Filter::topic("").with_history()
}

fn payload_of(received: Option<Received>) -> bytes::Bytes {
    match received {
        Some(Received::Message(message)) => message.payload,
        other => panic!("{other:?}"),
    }
}

async fn start_seeds(count: usize) -> (Network, Vec<Seed>) {
    let mut listeners = Vec::new();
    for _ in 0..count {
        listeners.push(bind(SocketAddr::from(ANY)).await.unwrap());
    }
    let addrs: Vec<Addr> = listeners.iter().map(|l| l.local_addr().unwrap().into()).collect();
    let network = Network::new("library", addrs.clone());
    let seeds = listeners
        .into_iter()
        .zip(addrs)
        .map(|(listener, me)| Seed::start(listener, SeedConfig::new(me, network.clone())).unwrap())
        .collect();
    (network, seeds)
}

async fn start_peer(network: &Network) -> Peer {
    let listener = bind(SocketAddr::from(ANY)).await.unwrap();
    let config = PeerConfig::new(listener.local_addr().unwrap().into(), network.clone());
    Peer::start(listener, config.gossip_count(0)).unwrap()
}

/// A peer without seeds that knows no other.
async fn start_alone() -> Peer {
    let listener = bind(SocketAddr::from(ANY)).await.unwrap();
    let me = listener.local_addr().unwrap().into();
    let config = PeerConfig::new(me, Network::without_seeds("library")).gossip_count(0);
    Peer::start(listener, config.membership(Membership::Open(Vec::new()))).unwrap()
}

async fn links_of(peers: &[Peer]) -> BTreeSet<(Addr, Addr)> {
    let mut links = BTreeSet::new();
    for peer in peers {
        for other in peer.status().await.unwrap().neighbours {
            links.insert((peer.address().min(other), peer.address().max(other)));
        }
    }
    links
}

#[tokio::test]
async fn every_seed_shows_the_overlay_as_it_is() {
    let (network, seeds) = start_seeds(3).await;
    let mut peers = Vec::new();
    for _ in 0..6 {
        peers.push(start_peer(&network).await);
    }
    for seed in &seeds {
        until_async(
            "the links of six peers",
            async || {
                let topology = seed.topology().await.unwrap();
                (links_of(&peers).await, topology)
            },
            |(links, topology)| {
                let shown: BTreeSet<_> = topology.links.iter().copied().collect();
                topology.nodes.len() == 6 && shown.len() >= 6 && shown == *links
            },
        )
        .await;
    }
    let gone = peers.pop().unwrap();
    let dead = gone.address();
    gone.kill();
    for seed in &seeds {
        let topology = until_async(
            "the overlay without the dead peer",
            async || (links_of(&peers).await, seed.topology().await.unwrap()),
            |(links, topology)| {
                let node = topology.nodes.iter().find(|node| node.address == dead);
                let shown: BTreeSet<_> = topology.links.iter().copied().collect();
                node.is_some_and(|node| node.status == Status::Dead && node.degree == 0)
                    && shown == *links
            },
        )
        .await
        .1;
        let degrees: usize = topology.nodes.iter().map(|node| node.degree).sum();
        assert_eq!(degrees, 2 * topology.links.len());
        let json = topology.to_json();
        assert!(json.contains(&format!(r#"{{"address":"{dead}","degree":0,"status":"dead"}}"#)));
        let dot = topology.to_dot();
        assert_eq!(dot.matches(" -- ").count(), topology.links.len(), "{dot}");
        assert!(!dot.contains(&dead.to_string()), "{dot}");
    }
}

#[tokio::test]
async fn every_seed_reports_the_reason_for_a_join_or_death() {
    let (network, seeds) = start_seeds(3).await;
    let mut peers = Vec::new();
    for _ in 0..4 {
        peers.push(start_peer(&network).await);
    }
    for peer in &peers {
        until_async(
            "a registered peer",
            async || peer.status().await.unwrap(),
            |status| status.registered && status.members.len() == 4,
        )
        .await;
    }
    let victim = peers.pop().unwrap();
    let dead = victim.address();
    victim.kill();
    for seed in &seeds {
        let member = until_async(
            "the death",
            async || seed.member(dead).await.unwrap(),
            |member| {
                member.as_ref().is_some_and(|(record, history)| {
                    record.status == Status::Dead
                        && history.iter().any(|d| d.change.kind == ChangeKind::Dead && d.committed)
                })
            },
        )
        .await;
        let (_, history) = member.unwrap();
        let of = |kind| history.iter().find(|d| d.change.kind == kind && d.committed).unwrap();
        let join = of(ChangeKind::Join);
        assert!(join.votes.iter().filter(|vote| vote.accept).count() >= 2, "{join:?}");
        assert!(join.votes.iter().any(|vote| vote.reason.contains("dial-back")), "{join:?}");
        let death = of(ChangeKind::Dead);
        assert!(death.change.reporters.len() >= 2, "{death:?}");
        assert!(death.votes.iter().all(|vote| vote.reason.contains("probe")), "{death:?}");
        assert!(network.seeds().contains(&death.proposer));
        assert_eq!(seed.member(SocketAddr::from(ANY).into()).await.unwrap(), None);
    }
    let status = seeds[0].status().await.unwrap();
    assert!(status.has_quorum && status.voting && status.standing == BootstrapStage::Voting);
    assert_eq!((status.members, status.records), (3, 4));
    assert_eq!(seeds[0].records().await.unwrap().len(), 4);
}

fn value(json: serde_json::Value) -> Value {
    Value::new(&json).unwrap()
}

async fn registered(peers: &[Peer]) {
    for peer in peers {
        until_async(
            "a registered peer",
            async || peer.status().await.unwrap(),
            |status| status.registered && !status.neighbours.is_empty(),
        )
        .await;
    }
}

#[tokio::test]
async fn a_write_reaches_all_replicas_and_reads_are_monotonic() {
    let (network, _seeds) = start_seeds(1).await;
    let mut peers = Vec::new();
    for _ in 0..5 {
        peers.push(start_peer(&network).await);
    }
    registered(&peers).await;
    let mut seen = None;
    for round in 0..50 {
        // A client writes at one peer and reads at another at once. The second peer waits for the
        // write.
        let (here, there) = (peers[round % 5].store(), peers[(round + 1) % 5].store());
        let written = here.put("k", value(json!(round)), seen).await.unwrap();
        let found = there.get("k", Some(written.seen)).await.unwrap();
        let values: Vec<_> = found.versions.iter().map(|version| version.value.json()).collect();
        assert_eq!(values, [json!(round)]);
        seen = Some(found.seen);
    }
    let seen = peers[0].store().delete("k", seen).await.unwrap();
    for peer in &peers {
        let read = peer.store().get("k", Some(seen.clone())).await;
        assert!(matches!(read, Err(StoreError::NotFound(_))), "{read:?}");
    }
}

#[tokio::test]
#[ignore = "deep suite"]
async fn a_late_or_restarted_replica_catches_up_and_keeps_acknowledged_writes() {
    let (network, _seeds) = start_seeds(1).await;
    let mut peers = vec![start_peer(&network).await, start_peer(&network).await];
    registered(&peers).await;
    for number in 0..2_000 {
        let key = format!("k{number}");
        assert!(peers[0].store().put(key, value(json!(number)), None).await.unwrap().created);
    }
    let dir = tempfile::tempdir().unwrap();
    let late = async |addr: SocketAddr| {
        let listener = bind(addr).await.unwrap();
        let config = PeerConfig::new(listener.local_addr().unwrap().into(), network.clone());
        let config = config.gossip_count(0);
        Peer::start_durable(listener, config, OpenReplica::open(dir.path()).unwrap()).unwrap()
    };
    let third = late(SocketAddr::from(ANY)).await;
    let keys = async |peer: &Peer| {
        peer.handle().look_inside(|machine| machine.replica().store().keys().count()).await.unwrap()
    };
    until_async("all keys at a new replica", async || keys(&third).await, |count| *count == 2_000)
        .await;
    let seen = third.store().put("mine", value(json!(1)), None).await.unwrap().seen;
    let addr = third.address();
    third.kill();
    peers[0].store().delete("k7", None).await.unwrap();
    // The lock on the disk is released when the writer has ended.
    let again =
        until_async("the disk", async || OpenReplica::open(dir.path()).is_ok(), |free| *free);
    again.await;
    let third = late(addr.socket().unwrap()).await;
    assert_eq!(keys(&third).await, 2_001, "at once, from its disk");
    until_async("the delete", async || keys(&third).await, |count| *count == 2_000).await;
    peers[1].store().get("mine", Some(seen)).await.unwrap();
    peers.push(third);
}

/// The first successful answer of a peer that has just started. Until then it refuses requests.
async fn first_answer(peer: &Peer, key: &str) -> Result<serde_json::Value, StoreError> {
    loop {
        match peer.store().get(key, None).await {
            Err(StoreError::Joining) => {}
            answer => return answer.map(|found| found.versions[0].value.json()),
        }
    }
}

#[tokio::test]
#[ignore = "deep suite"]
async fn a_new_replica_serves_no_request_before_it_has_caught_up() {
    let (network, _seeds) = start_seeds(3).await;
    let old = [start_peer(&network).await, start_peer(&network).await];
    registered(&old).await;
    // The number of keys is so large that a new replica fetches a snapshot instead of single
    // writes.
    const KEYS: u64 = 20_000;
    for first in (0..KEYS).step_by(1_000) {
        let edit = |number: u64| Edit {
            key: format!("k{number}").into(),
            value: Some(value(number.into())),
        };
        let edits = (first..first + 1_000).map(edit).collect();
        old[0].store().edit_all(edits, None).await.unwrap();
    }
    let newcomers = [start_peer(&network).await, start_peer(&network).await];
    for newcomer in &newcomers {
        assert_eq!(first_answer(newcomer, "k19999").await, Ok(json!(19_999)));
        newcomer.handle().ready().await.unwrap();
        let handle = newcomer.handle();
        let keys = handle.look_inside(|peer| peer.replica().store().keys().count()).await;
        assert_eq!(keys.unwrap() as u64, KEYS);
    }
}

/// A restarted replica holds its clients for only about a second. In real time a busy machine could outlast that.
#[tokio::test(start_paused = true)]
async fn a_restarted_first_peer_without_seeds_serves_no_stale_value() {
    for number in 0..10 {
        let network = TestNetwork::strict(number);
        let start = async |index| network.peer(index).data_dir("data").peer().await.unwrap();
        let (first, second) = (start(0).await, start(1).await);
        let seen = first.store().put("k", value(json!("old")), None).await.unwrap().seen;
        second.store().get("k", Some(seen.clone())).await.unwrap();
        // No event shows that the neighbour is on disk.
        sleep(Duration::from_secs(1)).await;
        network.crash(first.address());
        second.store().put("k", value(json!("new")), Some(seen)).await.unwrap();
        // The only contact in the settings of this peer is its own address.
        let first = start(0).await;
        assert_eq!(first_answer(&first, "k").await, Ok(json!("new")), "number {number}");
    }
}

#[tokio::test(start_paused = true)]
async fn fresh_replicas_that_start_together_refuse_no_write() {
    let (network, mut peers) = (TestNetwork::new(1), Vec::new());
    let all = [0, 1, 2].map(|index| network.peer_address(index));
    for address in all {
        peers.push(network.setup_of(address).contacts(all).peer().await.unwrap());
    }
    // A write fails if its replica takes longer to get ready than a request waits by default.
    for (number, peer) in peers.iter().enumerate() {
        let written = peer.store().put(format!("k{number}"), value(json!(1)), None).await;
        assert!(written.unwrap().created);
    }
}

#[tokio::test(start_paused = true)]
async fn one_of_three_peers_leads_and_the_next_one_follows() {
    let (network, _seeds) = in_memory(3).await;
    let [first, second, third] = [
        ready_peer(&network, 0).await,
        ready_peer(&network, 1).await,
        ready_peer(&network, 2).await,
    ];
    // This lease outlasts the test, so only a release can free the name.
    let lease = TIMEOUT * 10;
    let request = move |wait| ClaimRequest { name: "leader".into(), lease, wait };
    let claim = first.handle().claim_with(request(TIMEOUT)).await.unwrap();
    let refused = second.handle().claim_with(request(Duration::ZERO)).await.unwrap_err();
    assert_eq!(refused, ClaimError::Held { by: first.address() });
    let again = first.handle().claim_with(request(Duration::ZERO)).await.unwrap_err();
    assert_eq!(again, ClaimError::Held { by: first.address() });

    // A release passes the name on at once, and the next token is greater.
    let handle = second.handle();
    let waiting = tokio::spawn(async move { handle.claim_with(request(TIMEOUT)).await });
    for _ in 0..2 {
        let end = claim.valid_until() + Duration::from_millis(100);
        eventually("the lease is renewed", async || claim.valid_until(), |now| *now > end).await;
    }
    assert!(!claim.is_lost() && !waiting.is_finished());
    let token = claim.token();
    drop(claim);
    let claim = waiting.await.unwrap().unwrap();
    assert!(claim.token() > token);
    let held = third.handle().claims().await.unwrap();
    let held: Vec<_> = held.iter().map(|it| (&*it.name, it.holder, it.token)).collect();
    assert_eq!(held, [("leader", Some(second.address()), claim.token())]);

    // After a crash the name is free once the lease is over.
    drop(claim);
    let short = ClaimRequest { lease: Duration::from_secs(1), ..request(TIMEOUT) };
    let claim = second.handle().claim_with(short).await.unwrap();
    let (token, end) = (claim.token(), claim.valid_until());
    second.kill();
    let claim = third.handle().claim_with(request(TIMEOUT)).await.unwrap();
    assert!(tokio::time::Instant::now().into_std() >= end && claim.token() > token);
    third.leave().await;
    tokio::time::timeout(TIMEOUT, claim.lost()).await.unwrap();
    let last = first.claim("leader").await.unwrap();
    assert!(last.token() > claim.token());
}

#[tokio::test(start_paused = true)]
async fn the_leader_steps_down_without_a_quorum_and_has_no_successor() {
    let (network, mut seeds) = in_memory(3).await;
    let (first, second) = (ready_peer(&network, 0).await, ready_peer(&network, 1).await);
    let request = |wait| ClaimRequest {
        name: "leader".into(),
        lease: Duration::from_secs(1),
        wait: Duration::from_secs(wait),
    };
    let claim = first.handle().claim_with(request(TIMEOUT.as_secs())).await.unwrap();
    seeds.drain(1..).for_each(Seed::kill);
    tokio::time::timeout(TIMEOUT, claim.lost()).await.unwrap();
    let refused = second.handle().claim_with(request(0)).await.unwrap_err();
    assert_eq!(refused, ClaimError::NoQuorum);
}

#[tokio::test]
async fn a_program_gets_the_messages_of_its_topics_and_no_others() {
    let (network, _seeds) = start_seeds(1).await;
    let (first, second) = (start_peer(&network).await, start_peer(&network).await);
    let mut jobs = second.subscribe(Filter::topic("jobs").with_history()).await.unwrap();
    let mut plain = second.subscribe(without_topic()).await.unwrap();
    first.ready().await.unwrap();
    second.ready().await.unwrap();
    first.publish("news", "one").await.unwrap();
    first.publish("jobs", "two").await.unwrap();
    first.publish("", "three").await.unwrap();
    for (messages, expected) in [(&mut jobs, "two"), (&mut plain, "three")] {
        let received = tokio::time::timeout(TIMEOUT, messages.next()).await.unwrap().unwrap();
        let Received::Message(delivery) = received else { panic!("{received:?}") };
        assert_eq!(delivery.payload, expected);
    }
}

#[tokio::test]
async fn a_program_replies_to_a_request_from_another_member() {
    let (network, _seeds) = start_seeds(1).await;
    let (first, second) = (start_peer(&network).await, start_peer(&network).await);
    first.ready().await.unwrap();
    second.ready().await.unwrap();
    let error = first.request(second.address(), "anybody?").await.unwrap_err();
    assert!(error.to_string().contains("no program takes requests"), "{error}");
    let mut requests = second.requests().await.unwrap();
    tokio::spawn(async move {
        while let Some(request) = requests.next().await {
            let reply = format!("{} to {}", request.payload.len(), request.from);
            request.reply(reply).await.unwrap();
        }
    });
    for (from, payload) in [(&first, "x".repeat(1 << 20)), (&second, "to itself".to_owned())] {
        let reply = from.request(second.address(), payload.clone()).await.unwrap();
        assert_eq!(reply, format!("{} to {}", payload.len(), from.address()));
    }
    let too_long = first.request(second.address(), vec![0; (1 << 20) + 1]).await;
    assert_eq!(too_long, Err(RequestError::TooLong((1 << 20) + 1)));
}

/// With a key, one member may hold only 64 connections to another, and each queues up to 16 MiB.
#[tokio::test]
#[ignore = "deep suite"]
async fn many_requests_at_once_each_get_their_own_reply() {
    let key = NetworkKey::fresh().unwrap();
    let start = async || {
        let listener = bind(SocketAddr::from(ANY)).await.unwrap();
        let network = Network::new("requests", []);
        let keys = NetworkKeys::of(key.clone());
        let security = Security::new(keys, Secret::fresh().unwrap(), KnownSeeds::of(&network));
        let config = PeerConfig::new(listener.local_addr().unwrap().into(), network);
        let port = Port::from(listener).with_security(security);
        Peer::start(port, config.membership(Membership::Open(Vec::new()))).unwrap()
    };
    let (client, server) = (start().await, start().await);
    let mut requests = server.requests().await.unwrap();
    for (count, bytes) in [(250, 1), (40, 1 << 20)] {
        let mut calls = tokio::task::JoinSet::new();
        for number in 0..count {
            let (client, to, payload) = (client.handle(), server.address(), vec![number; bytes]);
            calls.spawn(async move {
                assert!(client.request(to, payload.clone()).await.unwrap() == payload);
            });
        }
        let mut open = Vec::new();
        for _ in 0..count {
            open.push(tokio::time::timeout(TIMEOUT, requests.next()).await.unwrap().unwrap());
        }
        for request in open.into_iter().rev() {
            let payload = request.payload.clone();
            request.reply(payload).await.unwrap();
        }
        calls.join_all().await;
    }
}

#[tokio::test]
async fn tags_reach_all_members() {
    let (network, _seeds) = start_seeds(1).await;
    let listener = bind(SocketAddr::from(ANY)).await.unwrap();
    let config = PeerConfig::new(listener.local_addr().unwrap().into(), network.clone());
    let web = Peer::start(listener, config.tag("role", "web")).unwrap();
    web.ready().await.unwrap();
    let mut others = Vec::new();
    for _ in 0..3 {
        others.push(start_peer(&network).await);
    }
    let mut changes = others[0].handle().tag_changes().await.unwrap();
    let role_at = async |peer: &Peer| {
        let tags = peer.handle().tags_of(web.address()).await.unwrap();
        tags.get("role").map(|role| role.to_string())
    };
    let web_tags: std::collections::BTreeMap<_, _> = [("role".into(), "store".into())].into();
    for (role, tags) in [("web", None), ("store", Some(web_tags.clone()))] {
        if let Some(tags) = tags {
            web.set_tags(tags).await.unwrap();
        }
        for peer in &others {
            until_async("the tag", || role_at(peer), |it| it.as_deref() == Some(role)).await;
        }
    }
    while changes.next().await.unwrap() != (web.address(), web_tags.clone()) {}
    let long = [("role".into(), "x".repeat(509).into())].into();
    assert_eq!(web.set_tags(long).await, Err(InvalidConfig::Tags(513)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_can_be_claimed_again_right_after_it_was_dropped() {
    let (network, _seeds) = start_seeds(3).await;
    let peer = start_peer(&network).await;
    let mut last = peer.claim("job").await.unwrap().token();
    for _ in 0..50 {
        let request = ClaimRequest { name: "job".into(), lease: TIMEOUT, wait: Duration::ZERO };
        let token = peer.handle().claim_with(request).await.unwrap().token();
        assert!(token > std::mem::replace(&mut last, token));
    }
}

/// The runtime has one thread, so the peer cannot run while the program blocks.
#[tokio::test]
async fn a_leader_that_blocks_its_runtime_sees_the_loss_before_the_lease_ends() {
    let (network, _seeds) = start_seeds(3).await;
    let (peer, lease) = (start_peer(&network).await, Duration::from_millis(500));
    let request = ClaimRequest { name: "leader".into(), lease, wait: TIMEOUT };
    // On a busy machine so short a lease may be over before the program sees the grant.
    let grant = async || {
        let claim = peer.handle().claim_with(request.clone()).await.unwrap();
        let left = claim.time_left();
        (!claim.is_lost() && claim.valid_until() > Instant::now()).then_some((claim, left))
    };
    let (claim, left) = until_async("a valid claim", grant, Option::is_some).await.unwrap();
    assert!(left <= lease * 2, "{left:?}");
    std::thread::sleep(left);
    assert!(claim.is_lost() && claim.valid_until() <= Instant::now());
    claim.lost().await;
    // The lost claim blocks nobody, although the program still has it.
    let next = peer.handle().claim_with(request).await.unwrap();
    assert!(next.token() > claim.token() && claim.is_lost());
}

#[tokio::test]
#[ignore = "deep suite"]
async fn four_rivals_in_a_loop_get_the_name_equally_often() {
    let (network, seeds) = start_seeds(3).await;
    let mut peers = Vec::new();
    for _ in 0..4 {
        peers.push(start_peer(&network).await);
    }
    let gate = peers[0].claim("job").await.unwrap();
    let (granted, mut grants) = tokio::sync::mpsc::unbounded_channel();
    for (rival, peer) in peers.iter().enumerate() {
        peer.ready().await.unwrap();
        let (peer, granted) = (peer.handle(), granted.clone());
        let request = ClaimRequest { name: "job".into(), lease: TIMEOUT, wait: TIMEOUT };
        tokio::spawn(async move {
            while let Ok(_claim) = peer.claim_with(request.clone()).await
                && granted.send(rival).is_ok()
            {}
        });
    }
    for seed in &seeds {
        let waiters =
            || async { seed.handle().look_inside(|seed| seed.claim_counts().1).await.unwrap() };
        until_async("all rivals wait", waiters, |waiters| *waiters == 4).await;
    }
    drop(gate);
    let mut order = Vec::new();
    while order.len() < 400 {
        order.push(grants.recv().await.unwrap());
    }
    assert!(order.chunks(4).all(|round| round == &order[..4]), "{order:?}");
    assert_eq!(order[..4].iter().collect::<BTreeSet<_>>().len(), 4);
}

#[tokio::test]
async fn a_ready_peer_knows_all_members_and_their_tags() {
    let (network, _seeds) = start_seeds(3).await;
    let mut peers: Vec<Peer> = Vec::new();
    for _ in 0..8 {
        let listener = bind(SocketAddr::from(ANY)).await.unwrap();
        let config = PeerConfig::new(listener.local_addr().unwrap().into(), network.clone());
        let mut config = config.gossip_count(0).tag("role", "web");
        // Without a replica there is no data to wait for.
        config.store.replicates = false;
        let peer = Peer::start(listener, config).unwrap();
        // This is what `ready()` waits for. It is checked after each turn, so no early answer is missed.
        let tagged = |machine: &PeerMachine| {
            let members = machine.members().members();
            let count = members.filter(|(member, _)| machine.tags_of(member).is_some()).count();
            machine.is_ready().then_some(count)
        };
        let began = Instant::now();
        let count = loop {
            if let Some(count) = peer.handle().look_inside(tagged).await.unwrap() {
                break count;
            }
            assert!(began.elapsed() < TIMEOUT);
        };
        assert_eq!(count, peers.len() + 1);
        peers.push(peer);
    }
}
