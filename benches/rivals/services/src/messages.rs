//! The rate at which messages with a topic reach a subscriber at each of five servers.
//!
//! Peers have a key and default settings. A row fails if a subscriber misses a message.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use harness::client::Client;
use harness::figures::Figures;
use harness::subscribers::{self, payload};
use harness::usage::processor_time;
use harness::{Cluster, Launch};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::sleep;

use crate::nats::{self, Mode};

/// Number of peers, and of NATS servers.
const SERVERS: usize = 5;
/// Bytes of the payloads in one request to a peer, and in one write to NATS.
const LIST_BYTES: usize = 64 << 10;
/// Bytes of payloads by which the publishers may be ahead of a subscriber.
const WINDOW_BYTES: usize = 16 * LIST_BYTES;

/// The work of one row.
#[derive(Clone, Copy)]
pub struct Traffic {
    /// Size of each payload.
    pub bytes: usize,
    /// Whether the publishers send lists. Otherwise each waits for its server's answer to each
    /// message, which for NATS is a flush.
    pub has_lists: bool,
    /// Number of clients that publish.
    pub publishers: usize,
    /// Number of servers among which the publishers are spread.
    pub used: usize,
    /// Number of topics. Each request has the next one, and the subscribers want them all.
    pub topics: usize,
    /// Whether a peer's subscriber asks for `batches=true`.
    pub has_batches: bool,
    pub rival: Mode,
}

/// One client publishes lists of small messages.
pub const LISTS: Traffic = Traffic {
    bytes: 128,
    has_lists: true,
    publishers: 1,
    used: 1,
    topics: 1,
    has_batches: true,
    rival: Mode::Tls,
};

/// Many clients of one server publish one small message at a time.
pub const SINGLES: Traffic = Traffic { has_lists: false, publishers: 32, ..LISTS };

/// Eight clients at all servers publish lists.
pub const SPREAD: Traffic = Traffic { publishers: 8, used: SERVERS, ..LISTS };

impl Traffic {
    /// Number of messages in one request.
    fn list_length(self) -> usize {
        if self.has_lists { LIST_BYTES / self.bytes } else { 1 }
    }

    /// The requests that the publisher with this number sends in turn, one for each topic.
    /// Publishers begin at different topics.
    fn requests(self, number: usize, request_for: impl Fn(&str) -> String) -> Requests {
        let all = (0..self.topics).map(|topic| request_for(&format!("t.{topic}"))).collect();
        Requests { all, sent: number * self.topics / self.publishers }
    }

    /// Measures the rate, and the processor time that the servers with these `pids` need for it.
    async fn measure(
        self,
        pids: &[u32],
        streams: Vec<TcpStream>,
        publishers: Vec<impl AsyncFnMut() -> u64 + 'static>,
        time: Duration,
    ) -> Figures {
        let used = || pids.iter().copied().map(processor_time).sum::<f64>();
        let before = used();
        let began = Instant::now();

        let window = (WINDOW_BYTES / self.bytes) as u64;
        let rate = subscribers::rate(streams, publishers, window, time).await;

        let cores = (used() - before) / began.elapsed().as_secs_f64();
        vec![(rate, "a second"), (cores / rate * 1e9, "ns of all servers for a message")]
    }
}

/// Requests that are prepared before the measurement.
struct Requests {
    all: Vec<String>,
    sent: usize,
}

impl Requests {
    fn next(&mut self) -> &str {
        self.sent += 1;
        &self.all[self.sent % self.all.len()]
    }
}

pub async fn of_peers(launch: &Launch, traffic: Traffic, time: Duration) -> Figures {
    let cluster = Cluster::start(launch, SERVERS).await;
    let peers = cluster.peer_addresses();

    let filter = if traffic.topics == 1 { "topic=t.0" } else { "topic-prefix=t." };
    let form = if traffic.has_batches { "&batches=true" } else { "" };
    let path = format!("/gossip?watch=true&{filter}{form}");
    let mut streams = Vec::new();
    for peer in &peers {
        streams.push(Client::connect(*peer).await.into_stream(&path).await);
    }

    let mut publishers = Vec::new();
    for number in 0..traffic.publishers {
        publishers.push(peer_publisher(peers[number % traffic.used], number, traffic).await);
    }

    let pids: Vec<u32> = cluster.peers.iter().map(|peer| peer.process.pid()).collect();
    traffic.measure(&pids, streams, publishers, time).await
}

/// Connects to a peer. Each call of the result sends one request, and returns its number of messages.
async fn peer_publisher(
    peer: SocketAddr,
    number: usize,
    traffic: Traffic,
) -> impl AsyncFnMut() -> u64 {
    let mut client = Client::connect(peer).await;
    let mut bodies = traffic.requests(number, |topic| {
        let payload = payload(traffic.bytes);
        let body = if traffic.has_lists {
            json!({ "topic": topic, "payloads": vec![payload; traffic.list_length()] })
        } else {
            json!({ "topic": topic, "payload": payload })
        };
        body.to_string()
    });

    async move || {
        let (status, answer) = client.ask("POST", "/gossip", bodies.next()).await;
        assert_eq!(status, 202, "{}", String::from_utf8_lossy(&answer));
        traffic.list_length() as u64
    }
}

pub async fn of_nats(scratch: &Path, traffic: Traffic, time: Duration) -> Figures {
    let (running, servers) = nats::start(scratch, SERVERS, traffic.rival).await;

    let subject = if traffic.topics == 1 { "t.0" } else { "t.*" };
    let streams = nats::subscribe_at_each(&servers, subject, traffic.rival).await;

    let mut publishers = Vec::new();
    for number in 0..traffic.publishers {
        publishers.push(nats_publisher(servers[number % traffic.used], number, traffic).await);
    }

    sleep(nats::SETTLING).await;
    traffic.measure(&running.pids(), streams, publishers, time).await
}

/// As [`peer_publisher`], for a NATS server.
async fn nats_publisher(
    server: SocketAddr,
    number: usize,
    traffic: Traffic,
) -> impl AsyncFnMut() -> u64 {
    let has_acks = traffic.rival == Mode::JetStream;
    let stream = nats::connect(server, if has_acks { "SUB ack 1\r\n" } else { "" }).await;
    let (mut answers, mut writer) = stream.into_split();

    // A publisher of lists waits for no answer.
    let mut awaited = if traffic.has_lists {
        tokio::spawn(async move { tokio::io::copy(&mut answers, &mut tokio::io::sink()).await });
        None
    } else {
        Some(BufReader::new(answers).lines())
    };

    let mut commands = traffic.requests(number, |topic| {
        let subjects = if has_acks { &format!("{topic} ack") } else { topic };
        let flush = if traffic.has_lists { "" } else { "PING\r\n" };
        nats::publish_command(subjects, traffic.bytes).repeat(traffic.list_length()) + flush
    });

    async move || {
        writer.write_all(commands.next().as_bytes()).await.unwrap();
        if let Some(lines) = &mut awaited {
            while lines.next_line().await.unwrap().expect("the server answers") != "PONG" {}
        }
        traffic.list_length() as u64
    }
}
