//! Clients that take one lock in turn, and may count under it. They pass no causal metadata along, and each write is on
//! disk before its answer.
//!
//! etcd's figures show a timer, and not its speed. A waiter watches the key before its own from a past revision, and etcd 3.4
//! serves such a watch only every 100 ms (`syncWatchersLoop` in its `mvcc/watchable_store.go`).

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use harness::client::Client;
use serde_json::{Value, json};
use tokio::task::{JoinSet, LocalSet};

/// Time in which all clients connect and enter the line.
const LEAD: Duration = Duration::from_secs(1);

/// A client of one lock and one counter.
pub trait Locker: 'static {
    async fn connect(server: SocketAddr) -> Self;
    /// Waits for the lock, and returns what its release needs.
    async fn take(&mut self) -> String;
    async fn release(&mut self, grant: String);
    /// The counter, which is 0 while its key is absent.
    async fn read(&mut self) -> u64;
    async fn write(&mut self, count: u64);
}

async fn ask(client: &mut Client, method: &str, path: &str, body: &str) -> Value {
    let (status, body) = client.ask(method, path, body).await;
    assert!(
        status < 300 || method == "GET" && status == 404,
        "{path}: {}",
        String::from_utf8_lossy(&body)
    );
    serde_json::from_slice(&body).unwrap()
}

impl Locker for Client {
    async fn connect(server: SocketAddr) -> Self {
        Client::connect(server).await
    }

    async fn take(&mut self) -> String {
        ask(self, "PUT", "/claims/job?wait=30s&ttl=5s", "").await["token"].to_string()
    }

    async fn release(&mut self, token: String) {
        ask(self, "DELETE", &format!("/claims/job?token={token}"), "").await;
    }

    async fn read(&mut self) -> u64 {
        ask(self, "GET", "/kvs/counter", "").await["value"].as_u64().unwrap_or(0)
    }

    async fn write(&mut self, count: u64) {
        ask(self, "PUT", "/kvs/counter", &json!({ "value": count }).to_string()).await;
    }
}

/// The grants a second with a client at each server. It checks the final count.
pub async fn turns<L: Locker>(servers: &[SocketAddr], counts: bool, time: Duration) -> f64 {
    let (start, local, mut clients) = (Instant::now() + LEAD, LocalSet::new(), JoinSet::new());
    for &server in servers {
        let client = async move {
            let (mut locker, mut grants) = (L::connect(server).await, Vec::new());
            while Instant::now() < start + time {
                let grant = locker.take().await;
                if counts {
                    let count = locker.read().await;
                    locker.write(count + 1).await;
                }
                locker.release(grant).await;
                grants.push(Instant::now());
            }
            grants
        };
        clients.spawn_local_on(client, &local);
    }
    let grants = local.run_until(clients.join_all()).await.concat();
    let mut locker = L::connect(servers[0]).await;
    locker.take().await;
    assert_eq!(locker.read().await, if counts { grants.len() as u64 } else { 0 }, "the counter");
    grants.iter().filter(|at| (start..start + time).contains(at)).count() as f64
        / time.as_secs_f64()
}
