//! A cluster of NATS servers with a subscriber at each, and one publisher. Nothing is signed, encrypted or confirmed.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use harness::load::PAYLOADS;
use harness::{Servers, free_addresses};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Time in which the servers start and link up, and then that in which the subscriptions spread.
const SETTLING: Duration = Duration::from_millis(1_500);
/// Number of messages by which the publisher may be ahead. NATS disconnects a subscriber that lags too far.
const WINDOW: usize = 40 * PAYLOADS;

async fn connect(server: SocketAddr, commands: &str) -> TcpStream {
    let mut stream = TcpStream::connect(server).await.unwrap();
    stream
        .write_all(format!("CONNECT {{\"verbose\":false}}\r\n{commands}").as_bytes())
        .await
        .unwrap();
    stream
}

/// The messages of 128 bytes that reach all subscribers in a second.
pub async fn rate(scratch: &Path, count: usize, time: Duration) -> f64 {
    let mut servers = free_addresses(2 * count);
    let links: Vec<_> =
        servers.split_off(count).iter().map(|link| format!("nats://{link}")).collect();
    let arguments = servers.iter().zip(&links).map(|(server, link)| {
        format!(
            "-a {} -p {} --cluster_name c --cluster {link} --routes {}",
            server.ip(),
            server.port(),
            links.join(",")
        )
    });
    let _servers = Servers::start(scratch, "nats-server", arguments);
    tokio::time::sleep(SETTLING).await;
    let payload = "p".repeat(128);
    let delivery = format!("MSG t 1 128\r\n{payload}\r\n").len();
    let (received, mut subscribers) = (watch::Sender::new(vec![0; count]), JoinSet::new());
    for (index, server) in servers.iter().enumerate() {
        let (mut stream, received) = (connect(*server, "SUB t 1\r\n").await, received.clone());
        subscribers.spawn(async move {
            let mut buffer = vec![0; 1 << 16];
            while let Ok(length @ 1..) = stream.read(&mut buffer).await {
                received.send_modify(|bytes| bytes[index] += length);
            }
        });
    }
    let (mut publisher, batch) =
        (connect(servers[0], "").await, format!("PUB t 128\r\n{payload}\r\n").repeat(PAYLOADS));
    tokio::time::sleep(SETTLING).await;
    received.send_replace(vec![0; count]);
    let everywhere = |bytes: &Vec<usize>| bytes.iter().min().unwrap() / delivery;
    let (began, mut sent, mut progress) = (Instant::now(), 0, received.subscribe());
    while began.elapsed() < time {
        publisher.write_all(batch.as_bytes()).await.unwrap();
        sent += PAYLOADS;
        let has_room = progress.wait_for(|bytes| sent < everywhere(bytes) + WINDOW);
        tokio::time::timeout(time, has_room).await.expect("NATS delivers").unwrap();
    }
    everywhere(&received.borrow()) as f64 / began.elapsed().as_secs_f64()
}
