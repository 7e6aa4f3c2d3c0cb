//! Many watchers of one key at one server, each with a connection of its own.

use std::time::{Duration, Instant};

use harness::Cluster;
use harness::client::Client;
use harness::figures::{Figures, median};
use harness::usage::resident;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::etcd::{self, Etcd};

const WATCHERS: usize = 5_000;
const CHANGES: usize = 9;
const VALUE_BYTES: usize = 1_000;

/// The median time until a change has reached all watchers, and their memory. `watch` opens a watch, and returns the task
/// that reports its changes.
async fn measure<T: Future<Output = ()> + Send + 'static>(
    pid: u32,
    watch: impl AsyncFn(mpsc::UnboundedSender<()>) -> T,
    mut write: impl AsyncFnMut(),
) -> Figures {
    let (before, (arrived, mut arrivals), mut tasks) =
        (resident(pid), mpsc::unbounded_channel(), JoinSet::new());
    for _ in 0..WATCHERS {
        tasks.spawn(watch(arrived.clone()).await);
    }
    let mut times = Vec::new();
    for _ in 0..CHANGES {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let start = Instant::now();
        write().await;
        for _ in 0..WATCHERS {
            tokio::time::timeout(Duration::from_secs(30), arrivals.recv()).await.unwrap();
        }
        times.push(start.elapsed().as_secs_f64() * 1e3);
    }
    let memory = resident(pid) - before;
    tasks.shutdown().await;
    vec![(median(times), "ms"), (memory, "MiB")]
}

pub async fn of_peer(cluster: &Cluster) -> Figures {
    let (peer, body) =
        (cluster.peers[0].addr, json!({ "value": "v".repeat(VALUE_BYTES) }).to_string());
    let watch = async |arrived: mpsc::UnboundedSender<()>| {
        let (mut stream, mut buffer) = (TcpStream::connect(peer).await.unwrap(), [0; 4_096]);
        stream
            .write_all(b"GET /kvs?watch=true&prefix=key HTTP/1.1\r\nHost: localhost\r\n\r\n")
            .await
            .unwrap();
        assert!(stream.read(&mut buffer).await.unwrap() > 0 && buffer.starts_with(b"HTTP/1.1 200"));
        async move {
            while let Ok(length @ 1..) = stream.read(&mut buffer).await {
                if String::from_utf8_lossy(&buffer[..length]).contains(r#""key":"key""#) {
                    arrived.send(()).unwrap();
                }
            }
        }
    };
    let mut writer = Client::connect(peer).await;
    let write = async || assert!(writer.ask("PUT", "/kvs/key", &body).await.0 < 300);
    measure(*cluster.pids().last().unwrap(), watch, write).await
}

pub async fn of_etcd(etcd: &Etcd) -> Figures {
    let watch = async |arrived: mpsc::UnboundedSender<()>| {
        let mut stream = etcd::connect(etcd.members[0]).await.watch("key", None).await.unwrap();
        async move {
            while let Ok(Some(message)) = stream.message().await {
                message.events().iter().for_each(|_| arrived.send(()).unwrap());
            }
        }
    };
    let mut writer = etcd::connect(etcd.members[0]).await;
    let write = async || _ = writer.put("key", "v".repeat(VALUE_BYTES), None).await.unwrap();
    measure(etcd.servers.first_pid(), watch, write).await
}
