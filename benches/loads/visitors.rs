//! Clients that come to a peer in the middle of a load, and have topics of their own.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use harness::client::{Client, resume_stream, value};
use harness::spaces::HTTP;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::clients::{STUCK, Shared};
use super::drawn_load::Load;

/// Number of the messages of a visitor that publishes, and the pause after each.
const SINGLE_MESSAGES: usize = 10;
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug)]
enum Errand {
    /// It publishes single messages of this many bytes. None may be refused.
    Publishes(usize),
    /// So many quiet streams resume with an id of another peer. Each has to get the next message.
    Resumes(usize),
}

#[derive(Clone, Copy, Debug)]
pub struct Visitor {
    pub peer: usize,
    errand: Errand,
}

#[derive(Default)]
pub struct Visit {
    /// Number of the messages that were refused, or that a stream has not got.
    pub failures: u64,
    /// The longest wait for the acceptance of a message, or for its arrival after a resumption.
    pub longest_wait: Duration,
}

/// The loads that are made for one kind of visitor, with their names.
pub fn named() -> Vec<(&'static str, Load, Visitor)> {
    let thin = Load { mbit: Some(20.0), ..Load::flood(2, 1, 50_000, 1_000) };
    let single = Visitor { peer: 1, errand: Errand::Publishes(100_000) };
    let crowd = Visitor { peer: 0, errand: Errand::Resumes(2_000) };

    vec![
        ("large-beside-lists", thin, single),
        ("crowd-from-another-peer", Load::flood(4, 4, 110_000, 100), crowd),
    ]
}

/// Draws a visitor of each kind. The one that publishes shares its peer with a heavy publisher.
pub fn draw(number: u64, load: &Load) -> Vec<Visitor> {
    let rng = &mut SmallRng::seed_from_u64(number ^ 0x7669_7369);
    let bytes = *[100, 10_000, 100_000, 500_000].choose(rng).unwrap();
    let streams = rng.random_range(1..=2_000);
    vec![
        Visitor { peer: load.publishers[0].peer, errand: Errand::Publishes(bytes) },
        Visitor { peer: rng.random_range(0..load.peers()), errand: Errand::Resumes(streams) },
    ]
}

/// Returns the id with which a new stream begins.
pub async fn first_id() -> String {
    let mut stream = resume_stream(HTTP, "/gossip?watch=true&topic=quiet", "").await.unwrap();
    read_until(&mut stream, "id:").await.trim().to_owned()
}

impl Visitor {
    /// `foreign_id` is the [`first_id`] at another peer.
    pub async fn run(self, shared: Arc<Shared>, foreign_id: String) -> Visit {
        match self.errand {
            Errand::Publishes(bytes) => {
                until_accepted(&shared, shared.load.messages() / 2).await;
                publish_singly(bytes).await
            }
            Errand::Resumes(streams) => {
                until_accepted(&shared, shared.load.messages() / 4 * 3).await;
                resume_together(streams, &foreign_id).await
            }
        }
    }
}

/// Waits until the peers have accepted this many messages of the load.
async fn until_accepted(shared: &Shared, count: u64) {
    while shared.accepted.load(Ordering::Relaxed) < count {
        sleep(Duration::from_millis(10)).await;
    }
}

/// Publishes one message. Returns whether it was accepted.
async fn publish(topic: &str, bytes: usize) -> bool {
    let body = format!("{{\"topic\":\"{topic}\",\"payload\":\"{}\"}}", value(bytes));
    Client::connect(HTTP).await.ask("POST", "/gossip", &body).await.0 == 202
}

async fn publish_singly(bytes: usize) -> Visit {
    let mut visit = Visit::default();
    for _ in 0..SINGLE_MESSAGES {
        let began = Instant::now();
        visit.failures += u64::from(!publish("single", bytes).await);
        visit.longest_wait = visit.longest_wait.max(began.elapsed());
        sleep(PAUSE).await;
    }
    visit
}

async fn resume_together(count: usize, last_id: &str) -> Visit {
    let began = Instant::now();
    let mut streams = Vec::new();
    for number in 0..count {
        let path = format!("/gossip?watch=true&topic=quiet/{number}&topic=all");
        streams.push(resume_stream(HTTP, &path, last_id).await.unwrap());
    }
    for stream in &mut streams {
        read_until(stream, "id:").await;
    }

    while !publish("all", 1).await {
        sleep(PAUSE).await;
    }

    let mut lacking = count as u64;
    let all_read = async {
        for stream in &mut streams {
            while !read_until(stream, "data:").await.contains("\"topic\":\"all\"") {}
            lacking -= 1;
        }
    };
    let _ = timeout(STUCK, all_read).await;
    Visit { failures: lacking, longest_wait: began.elapsed() }
}

/// Reads a stream up to the next line with this field, and returns its value.
async fn read_until(stream: &mut BufReader<TcpStream>, field: &str) -> String {
    loop {
        let mut line = String::new();
        assert!(stream.read_line(&mut line).await.unwrap() > 0, "the peer has ended a stream");
        if let Some(value) = line.strip_prefix(field) {
            return value.to_owned();
        }
    }
}
