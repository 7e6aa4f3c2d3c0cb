//! A cluster of NATS servers with a subscriber at each, and one publisher. Nothing is signed, encrypted or confirmed.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use harness::load::PAYLOADS;
use harness::{Servers, free_addresses, subscribers};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

/// Time in which the servers start and link up, and then that in which the subscriptions spread.
const SETTLING: Duration = Duration::from_millis(1_500);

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
    let mut streams = Vec::new();
    for server in &servers {
        streams.push(connect(*server, "SUB t 1\r\n").await);
    }
    let mut publisher = connect(servers[0], "").await;
    let batch = format!("PUB t 128\r\n~{}\r\n", "p".repeat(127)).repeat(PAYLOADS);
    tokio::time::sleep(SETTLING).await;
    let publish = async || {
        publisher.write_all(batch.as_bytes()).await.unwrap();
        PAYLOADS as u64
    };
    subscribers::rate(streams, b'~', time, publish).await
}
