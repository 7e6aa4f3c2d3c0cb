//! The kinds of requests, and clients that repeat them. Each client sends its next request after the last answer.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::client::Client;

/// Number of payloads in a request that has many.
pub const PAYLOADS: usize = 500;
/// Number of keys that each client writes in turn.
pub const KEYS: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A message of 128 bytes.
    Publish,
    /// `PAYLOADS` such messages in one request.
    PublishMany,
    /// Takes a name that no other client wants, and releases it.
    Lock,
    /// A value of 100 bytes, which this many replicas confirm. None asks for the default.
    Put(Option<usize>),
    /// Reads such a value.
    Get,
}

/// The client with this number does its steps over one connection.
pub struct Worker {
    client: Client,
    number: usize,
    kind: Kind,
    body: String,
    steps: u64,
}

impl Worker {
    pub async fn connect(peer: SocketAddr, number: usize, kind: Kind) -> Self {
        let (mut client, payload) = (Client::connect(peer).await, "p".repeat(128));
        let body = match kind {
            Kind::Publish => json!({ "payload": payload }),
            Kind::PublishMany => json!({ "payloads": vec![payload; PAYLOADS] }),
            Kind::Lock | Kind::Put(_) | Kind::Get => json!({ "value": "v".repeat(100) }),
        };
        if kind == Kind::Get {
            client.ask("PUT", "/kvs/read", &body.to_string()).await;
        }
        Self { client, number, kind, body: body.to_string(), steps: 0 }
    }

    /// Does one step. Returns the number of messages, locks, writes or reads that have succeeded.
    pub async fn step(&mut self) -> u64 {
        let Self { client, number, body, steps, .. } = self;
        *steps += 1;
        let (status, answer) = match self.kind {
            Kind::Publish | Kind::PublishMany => client.ask("POST", "/gossip", body).await,
            Kind::Lock => {
                let (status, grant) =
                    client.ask("PUT", &format!("/claims/{number}?ttl=5s"), "").await;
                assert_eq!(status, 200, "{}", String::from_utf8_lossy(&grant));
                let token = serde_json::from_slice::<Value>(&grant).unwrap()["token"].take();
                client.ask("DELETE", &format!("/claims/{number}?token={token}"), "").await
            }
            Kind::Put(copies) => {
                let query = copies.map(|count| format!("?copies={count}")).unwrap_or_default();
                client.ask("PUT", &format!("/kvs/{number}-{}{query}", *steps % KEYS), body).await
            }
            Kind::Get => client.ask("GET", "/kvs/read", "").await,
        };
        match (self.kind, status) {
            (Kind::PublishMany, 202 | 503) => {
                let answer: Value = serde_json::from_slice(&answer).unwrap();
                answer["accepted"].as_u64().unwrap_or(0)
            }
            (Kind::Publish, 503) => 0,
            (_, 200..300) => 1,
            _ => panic!("{status}: {}", String::from_utf8_lossy(&answer)),
        }
    }
}

/// Lets all workers repeat `step` for some time. Returns the sum of its results, and that sum for each second.
pub async fn repeat<W: Send + 'static>(
    workers: Vec<W>,
    time: Duration,
    step: impl for<'a> Fn(&'a mut W) -> std::pin::Pin<Box<dyn Future<Output = u64> + Send + 'a>>
    + Copy
    + Send
    + 'static,
) -> (u64, f64) {
    let began = Instant::now();
    let work = |mut worker: W| async move {
        let mut done = 0;
        while began.elapsed() < time {
            done += step(&mut worker).await;
        }
        done
    };
    let done: u64 =
        workers.into_iter().map(work).collect::<JoinSet<_>>().join_all().await.iter().sum();
    (done, done as f64 / began.elapsed().as_secs_f64())
}

/// Runs this many clients, which take turns among the peers.
pub async fn run(peers: &[SocketAddr], kind: Kind, clients: usize, time: Duration) -> (u64, f64) {
    let mut workers = Vec::new();
    for (number, peer) in peers.iter().cycle().take(clients).enumerate() {
        workers.push(Worker::connect(*peer, number, kind).await);
    }
    repeat(workers, time, |worker| Box::pin(worker.step())).await
}
