//! Processes of different protocol versions in one network. Those with a common version can
//! communicate, and an upgrade one process at a time loses no member and no data. A process without
//! a common version does no harm.
//!
//! These tests have only one build. An environment variable limits the versions of a process: one
//! supports only the oldest version, another a version that no real process has.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use rumormill::internals::net::codec::LOWEST;
use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::machine::config::{PeerConfig, SeedConfig};
use rumormill::internals::proto::machine::event::Event;
use rumormill::internals::proto::machine::network::{DEFAULT_NETWORK, Network as Name};
use rumormill::internals::proto::membership::registry::{Record, Status};
use rumormill::{EventLog, Peer, Port, Seed, bind};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio::time::timeout;

use crate::harness::log::{Line, Log};
use crate::harness::{Network, ask, wait_until_ready};
use crate::support::fixtures;
use crate::support::ports::Reserved;
use crate::support::stub::Stub;
use crate::support::wait::{TIMEOUT, poll};

/// The version range of a process, for test builds only.
const PLANTED: &str = "RUMORMILL_PLANTED_VERSIONS";
/// A version above the real ones, which only processes of these tests speak.
const LATER: u64 = 19;
/// Number of peers in the upgraded network, which also has three seeds.
const PEERS: usize = 4;
/// The pause between two new peers, and between two requests of clients, which makes a light load.
const PAUSE: Duration = Duration::from_millis(20);
/// The fewest requests of clients between two steps of an upgrade.
const A_STEP: usize = 10;

const ANY: ([u8; 4], u16) = ([127, 0, 0, 1], 0);

/// The log events that version conflicts, deaths and refusals leave.
const FAILURE_EVENTS: [&str; 8] = [
    "suspected",
    "dead-node proposed",
    "dead-node committed",
    "dead node confirmed",
    "registration rejected",
    "link refused",
    "seed refused the link",
    "peer refused the link",
];

/// A network in which every connection logs its version.
fn network() -> Network {
    let mut network = Network::of_seeds(3);
    network.env = vec![
        ("RUMORMILL_LOG_LEVEL", "debug".to_owned()),
        ("RUMORMILL_GOSSIP_COUNT", "0".to_owned()),
        // With a long timeout, no living process is reported dead on a busy machine.
        ("RUMORMILL_PROBE_TIMEOUT", "5s".to_owned()),
    ];
    network
}

/// Starts processes with this version range from here on.
fn build(network: &mut Network, range: &str) {
    network.env.retain(|(name, _)| *name != PLANTED);
    network.env.push((PLANTED, range.to_owned()));
}

fn name(network: &Network) -> Name {
    Name::new(DEFAULT_NETWORK, network.seeds().into_iter().map(Into::into))
}

fn start_peer(network: &mut Network, peer: SocketAddr) {
    network.start_peer_on(peer, &["--http", &peer.to_string()]);
}

/// Clients that write and publish at one peer after another.
struct Clients {
    /// The running peers. The lock is held during a request, so that none is stopped meanwhile.
    peers: Arc<Mutex<Vec<SocketAddr>>>,
    stop: Arc<AtomicBool>,
    /// The number of requests.
    asked: Arc<AtomicUsize>,
    /// The written keys and the published messages.
    asking: JoinHandle<(BTreeSet<String>, BTreeSet<String>)>,
}

impl Clients {
    fn start(peers: &[SocketAddr]) -> Self {
        let peers = Arc::new(Mutex::new(peers.to_vec()));
        let stop = Arc::new(AtomicBool::new(false));
        let asked = Arc::new(AtomicUsize::new(0));
        let (all, over, count) = (peers.clone(), stop.clone(), asked.clone());
        let asking = std::thread::spawn(move || {
            let (mut keys, mut messages) = (BTreeSet::new(), BTreeSet::new());
            for number in 0.. {
                if over.load(Ordering::Relaxed) {
                    break;
                }
                let peers = all.lock().unwrap();
                let peer = peers[number % peers.len()];
                let (key, value) = (format!("k{number}"), json!({"value": number}));
                let (head, _) = ask(peer, &format!("PUT /kvs/{key}"), &value.to_string());
                assert!(head.starts_with("http/1.1 201"), "{peer}: {head}");
                keys.insert(key);
                let message = json!({"payload": format!("m{number}")}).to_string();
                let (head, body) = ask(peer, "POST /gossip", &message);
                assert!(head.starts_with("http/1.1 202"), "{peer}: {head}");
                let body: Value = serde_json::from_str(&body).unwrap();
                messages.insert(body["id"].as_str().unwrap().to_owned());
                drop(peers);
                count.fetch_add(1, Ordering::Relaxed);
                std::thread::sleep(PAUSE);
            }
            (keys, messages)
        });
        Self { peers, stop, asked, asking }
    }

    /// Waits until the clients have made some more requests.
    fn go_on(&self) {
        let enough = self.asked.load(Ordering::Relaxed) + A_STEP;
        let done = || (self.asked.load(Ordering::Relaxed) >= enough).then_some(());
        poll(done).expect("clients are answered");
    }

    fn avoid(&self, peer: SocketAddr) {
        self.peers.lock().unwrap().retain(|other| *other != peer);
    }

    fn ask_again(&self, peer: SocketAddr) {
        self.peers.lock().unwrap().push(peer);
    }

    fn stop(self) -> (BTreeSet<String>, BTreeSet<String>) {
        self.stop.store(true, Ordering::Relaxed);
        self.asking.join().unwrap()
    }
}

/// Peers of the older version join one after another, and stay.
async fn newcomers(name: Name, stop: Arc<AtomicBool>) -> Vec<Peer> {
    let mut all = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let listener = bind(ANY.into()).await.unwrap();
        let me = listener.local_addr().unwrap().into();
        let peer = Peer::start(listener, PeerConfig::new(me, name.clone()).gossip_count(0));
        let peer = peer.unwrap();
        timeout(TIMEOUT, peer.handle().ready()).await.expect("it is registered").unwrap();
        all.push(peer);
        tokio::time::sleep(PAUSE * A_STEP as u32).await;
    }
    all
}

/// Waits until a restarted process has its old place in the network.
fn wait_until_back(network: &mut Network, process: SocketAddr, so_far: usize) {
    let seeds = network.seeds();
    network.wait_for(&format!("{process} after its upgrade"), |log| {
        let later = &log.lines()[so_far..];
        let own = later.iter().filter(|line| line.addr == process);
        if seeds.contains(&process) {
            let calls = |line: &&Line| {
                line.event == "seed connected" && line.get("seed") == Some(&process.to_string())
            };
            let met = own.filter(|line| line.event == "seed connected").count();
            return (met == 2 && later.iter().filter(calls).count() == 2).then_some(());
        }
        let mut registered = own.filter(|line| line.event == "registered");
        registered.any(|line| line.fraction("count") >= (2, 2)).then_some(())
    });
}

/// The number of connections in each version, and the processes that have used the later one. Only
/// two upgraded processes can.
fn versions_spoken(log: &Log) -> (BTreeMap<u64, usize>, BTreeSet<SocketAddr>) {
    let (mut lives, mut later) = (BTreeMap::<SocketAddr, usize>::new(), BTreeSet::new());
    let mut spoken = BTreeMap::new();
    for line in log.lines() {
        match line.event.as_str() {
            "listening" => *lives.entry(line.addr).or_default() += 1,
            "link opened" => {
                let version = line.number("version");
                *spoken.entry(version).or_default() += 1;
                if version == LATER {
                    let to = line.value("to").parse().unwrap();
                    // If a process logs `listening` for the second time, it has been upgraded.
                    let both = [line.addr, to].iter().all(|end| lives.get(end) == Some(&2));
                    assert!(both, "{}", line.raw);
                    later.insert(line.addr);
                }
            }
            _ => {}
        }
    }
    (spoken, later)
}

/// Ends a process in order, and starts it again with the present version range.
fn restart(network: &mut Network, process: SocketAddr) {
    let (code, _) = network.stop(process, "TERM");
    assert_eq!(code, Some(0));
    network.log.read_more();
    let so_far = network.log.len();
    if network.seeds().contains(&process) {
        network.start_seed(process);
    } else {
        start_peer(network, process);
    }
    wait_until_back(network, process, so_far);
}

/// Waits until a seed has exactly these members.
fn check_members(runtime: &Runtime, stub: &Stub, seed: SocketAddr, expected: &BTreeSet<Addr>) {
    let list = || runtime.block_on(async { stub.call(seed).await.ok()?.list().await.ok() });
    let alive = |list: Vec<(Addr, Record)>| -> BTreeSet<Addr> {
        let alive = list.into_iter().filter(|(_, record)| record.status == Status::Alive);
        alive.map(|(member, _)| member).collect()
    };
    let all = poll(|| (alive(list()?) == *expected).then_some(()));
    assert!(all.is_some(), "{seed} has {:?} and not {expected:?}", list());
}

/// Waits until a peer has all these keys and messages.
fn check_replica(peer: SocketAddr, keys: &BTreeSet<String>, messages: &BTreeSet<String>) {
    let has = |path: &str, list: &str, name: fn(&Value) -> &Value| -> BTreeSet<String> {
        let (_, body) = ask(peer, &format!("GET {path}"), "");
        let body: Value = serde_json::from_str(&body).unwrap();
        let all = body[list].as_array().unwrap().iter();
        all.map(|one| name(one).as_str().unwrap().to_owned()).collect()
    };
    let lacks = || -> Vec<String> {
        let written = has("/kvs", "keys", |key| key);
        let heard = has("/gossip", "messages", |message| &message["id"]);
        keys.difference(&written).chain(messages.difference(&heard)).cloned().collect()
    };
    let whole = poll(|| lacks().is_empty().then_some(()));
    assert!(whole.is_some(), "{peer} lacks {:?}", lacks());
}

/// Waits until all processes use the later version, and checks that none was refused, suspected or
/// misunderstood. Returns the number of connections in each version.
fn check_log(network: &mut Network, everybody: &BTreeSet<SocketAddr>) -> BTreeMap<u64, usize> {
    let spoken = network.wait_for("the later version, spoken by all", |log| {
        let (spoken, later) = versions_spoken(log);
        (later == *everybody).then_some(spoken)
    });
    let is_trouble = |line: &&Line| {
        let misunderstood = line.event == "link closed" && line.level == "WARN";
        misunderstood || FAILURE_EVENTS.contains(&line.event.as_str())
    };
    let lines = network.log.lines().iter().filter(is_trouble);
    let trouble: Vec<&str> = lines.map(|line| line.raw.as_str()).collect();
    assert!(trouble.is_empty(), "{trouble:#?}");
    spoken
}

fn upgrade(seeds_first: bool) {
    let mut network = network();
    build(&mut network, "17-17");
    network.start_three_seeds();
    let reserved: Vec<Reserved> = (0..PEERS).map(|_| Reserved::on(network.host)).collect();
    let (seeds, peers) = (network.seeds(), reserved.iter().map(|peer| peer.addr));
    let peers: Vec<SocketAddr> = peers.collect();
    peers.iter().for_each(|peer| start_peer(&mut network, *peer));
    network.wait_for_members(&peers);
    network.wait_for_overlay(&peers);

    let (runtime, clients) = (Runtime::new().unwrap(), Clients::start(&peers));
    let joining = runtime.spawn(newcomers(name(&network), clients.stop.clone()));
    build(&mut network, "17-19");
    let order = if seeds_first { [&seeds, &peers] } else { [&peers, &seeds] };
    for process in order.into_iter().flatten().copied() {
        clients.avoid(process);
        restart(&mut network, process);
        if peers.contains(&process) {
            // As a balancer does. Until then the peer holds its clients, and may answer 503.
            wait_until_ready(process);
            clients.ask_again(process);
        }
        clients.go_on();
    }
    let (keys, messages) = clients.stop();
    let newcomers = runtime.block_on(joining).unwrap();

    let members = newcomers.iter().map(Peer::address);
    let members = members.chain(peers.iter().copied().map(Addr::from)).collect();
    let stub = runtime.block_on(Stub::start(&name(&network)));
    seeds.iter().for_each(|seed| check_members(&runtime, &stub, *seed, &members));
    peers.iter().for_each(|peer| check_replica(*peer, &keys, &messages));
    let spoken = check_log(&mut network, &seeds.iter().chain(&peers).copied().collect());
    let (joined, written, said) = (newcomers.len(), keys.len(), messages.len());
    println!("{joined} joined, {written} writes, {said} messages; connections: {spoken:?}");
    assert!(joined > PEERS);
}

#[test]
fn a_rolling_upgrade_with_seeds_first_loses_no_member_or_data() {
    upgrade(true);
}

#[test]
fn a_rolling_upgrade_with_peers_first_loses_no_member_or_data() {
    upgrade(false);
}

#[test]
fn a_peer_without_a_common_version_is_refused_and_not_voted_dead() {
    let mut network = network();
    network.env.push(("RUMORMILL_PING_INTERVAL", "300ms".to_owned()));
    // The seeds support both versions. Two peers support only the older one, and one peer only the
    // later one.
    build(&mut network, "17-19");
    network.start_three_seeds();
    build(&mut network, "19-19");
    let later = network.start_peer(&[]);
    build(&mut network, "17-17");
    let others = network.start_peers(2, &[]);
    let all = [&[later][..], &others].concat();
    network.wait_for_members(&all);

    // The members probe each other all the time.
    let refusals = |log: &Log, by, of: SocketAddr| {
        let of = of.to_string();
        log.of_node(by, "link refused").filter(|line| line.get("from") == Some(&of)).count()
    };
    network.wait_for("members that refuse each other", |log| {
        others.iter().all(|other| refusals(log, later, *other) >= 3).then_some(())
    });
    let said = network.log.of_node(later, "link refused").next().unwrap().value("reason");
    assert_eq!(said, "no protocol version in common: it speaks 17, this process 19");

    // The seeds restart without the later version, and probe each member.
    let seeds = network.seeds();
    for seed in &seeds {
        network.stop(*seed, "TERM");
        network.start_seed(*seed);
    }
    network.wait_for("a member that refuses all seeds", |log| {
        let looked = seeds.iter().all(|seed| refusals(log, later, *seed) >= 1);
        (looked && log.of_node(later, "seed refused the link").count() >= 3).then_some(())
    });
    build(&mut network, "19-19");
    let newcomer = network.start_peer(&[]);
    let told = network.wait_for("a newcomer that is told why", |log| {
        let line = log.of_node(newcomer, "seed refused the link").next()?;
        Some((line.level.clone(), line.value("reason").to_owned()))
    });
    let (level, words) = told;
    assert_eq!(level, "WARN");
    assert!(
        words.starts_with("no protocol version in common: ") && words.contains("to 0.2.0 first")
    );

    let about = |log: &Log, event| {
        let lines = log.events(event).filter(|line| all.contains(&line.peer()));
        lines.map(|line| line.raw.clone()).collect::<Vec<_>>()
    };
    for event in ["suspected", "dead-node proposed", "dead-node committed"] {
        assert_eq!(about(&network.log, event), Vec::<String>::new());
    }
    assert!(network.is_running(later) && network.is_running(newcomer));
    // The seeds have watched it all the time, so they notice its death.
    network.kill(later);
    network.wait_for("the death of that member", |log| {
        log.about(later, "dead-node committed").next().map(|_| ())
    });
}

/// A process of the oldest supported version, as recorded bytes. Only its port differs in each
/// test.
struct Old {
    listener: TcpListener,
    said: Vec<(&'static str, Vec<u8>)>,
}

impl Old {
    fn start() -> Self {
        let listener = TcpListener::bind(SocketAddr::from(ANY)).unwrap();
        let port = listener.local_addr().unwrap().port();
        // Ports from 251 on take three bytes (docs/protocol.md).
        let bytes = |port: u16| [&[0xfb], &port.to_le_bytes()[..]].concat();
        let mut said = fixtures::recorded(LOWEST.number());
        for (_, frame) in said.iter_mut().take_while(|(name, _)| *name != "Ping") {
            let places = frame.windows(3).position(|window| window == bytes(6_000));
            if let Some(place) = places {
                frame[place..place + 3].copy_from_slice(&bytes(port));
            }
        }
        Self { listener, said }
    }

    fn says(&self, name: &str) -> &[u8] {
        let (_, frame) = self.said.iter().find(|(of, _)| *of == name).unwrap();
        frame
    }

    /// Connects to a seed and checks every byte of the answer except its clock.
    fn call(&self, seed: SocketAddr) -> TcpStream {
        let mut stream = TcpStream::connect(seed).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.write_all(self.says("hello")).unwrap();
        let (answer, expected) = (hear(&mut stream).unwrap(), &self.says("welcome-of-a-seed")[4..]);
        assert_eq!(answer.len(), expected.len());
        assert!(answer.starts_with(&expected[..expected.len() - 8]), "{answer:02x?}");
        stream
    }

    /// Answers a probe.
    fn answer(&self) {
        let (mut stream, _) = self.listener.accept().unwrap();
        let hello = hear(&mut stream).unwrap();
        let (lowest, highest) = (hello[4], hello[5]);
        assert!(hello.starts_with(b"RMIL") && (lowest..=highest).contains(&LOWEST.number()));
        stream.write_all(self.says("welcome-of-a-peer")).unwrap();
    }
}

/// The next frame without its length, or `None` if the connection has ended.
fn hear(stream: &mut TcpStream) -> Option<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length).ok()?;
    let mut frame = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut frame).ok()?;
    Some(frame)
}

/// The next frame that begins with these bytes.
fn hear_until(stream: &mut TcpStream, beginning: &[u8]) -> Option<Vec<u8>> {
    loop {
        let frame = hear(stream)?;
        if frame.starts_with(beginning) {
            return Some(frame);
        }
    }
}

#[test]
fn a_peer_of_the_oldest_supported_version_is_registered_and_understood() {
    let (runtime, events) = (Runtime::new().unwrap(), EventLog::default());
    let (first, me) = (events.next(), Addr::from(([127, 0, 0, 1], 5_000)));
    let (seed, at) = runtime.block_on(async {
        let listener = bind(ANY.into()).await.unwrap();
        let at = listener.local_addr().unwrap();
        let port = Port::from(listener).with_log(events.clone());
        (Seed::start(port, SeedConfig::new(me, Name::new(DEFAULT_NETWORK, [me]))).unwrap(), at)
    });
    let votes = || runtime.block_on(seed.status()).unwrap().voting.then_some(());
    poll(votes).expect("a seed alone votes");

    let old = Old::start();
    let mut call = old.call(at);
    call.write_all(old.says("ToSeed::Register")).unwrap();
    old.answer();
    let granted = hear_until(&mut call, &[0, 7, 0]).expect("an answer");
    assert_eq!(granted, [0, 7, 0, 1, 1], "request 1, by one vote");

    // The seed understands each message: it answers the next one, or closes the connection because
    // peers may not send this one.
    let messages = old.said.iter().skip_while(|(name, _)| *name != "Ping");
    for (name, said) in messages {
        let mut call = old.call(at);
        call.write_all(&[said, old.says("Ping")].concat()).unwrap();
        let is_for_seeds = name.starts_with("ToSeed") || ["Ping", "Pong"].contains(name);
        assert_eq!(hear_until(&mut call, &[0, 1, 1]).is_some(), is_for_seeds, "{name}");
    }
    let lines = events.from(first);
    let closed = lines.iter().filter_map(|(_, line)| match &line.event {
        Event::Note { what: "link closed", keys, .. } => Some(keys.last().unwrap().1.clone()),
        _ => None,
    });
    let reasons: BTreeSet<String> = closed.collect();
    assert_eq!(reasons, BTreeSet::from(["message not allowed on this link".to_owned()]));
    runtime.block_on(seed.stop());
}
