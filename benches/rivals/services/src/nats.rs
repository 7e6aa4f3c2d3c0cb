//! A cluster of NATS servers with a subscriber at each, and one publisher.
//!
//! Plain NATS encrypts, keeps and confirms nothing. With JetStream it does all three, as peers do: the routes have TLS, each
//! server keeps the last messages in memory, and the publisher gets an acknowledgement of each.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use harness::figures::Figures;
use harness::load::PAYLOADS;
use harness::usage::processor_time;
use harness::{Servers, free_addresses, subscribers};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// Time in which the servers start and link up, and then that in which the subscriptions spread.
pub const SETTLING: Duration = Duration::from_millis(1_500);
/// Number of messages that a stream keeps. A peer keeps as many of one publisher.
const KEPT: u64 = 16_384;

/// Adds the processor time of these processes to a rate of messages.
pub async fn with_processor_time(pids: &[u32], rate: impl Future<Output = f64>) -> Figures {
    let used = || pids.iter().copied().map(processor_time).sum::<f64>();
    let (before, began) = (used(), Instant::now());
    let rate = rate.await;
    let cores = (used() - before) / began.elapsed().as_secs_f64();
    vec![(rate, "a second"), (cores / rate * 1e6, "µs of all servers for a message")]
}

pub async fn connect(server: SocketAddr, commands: &str) -> TcpStream {
    let mut stream = TcpStream::connect(server).await.unwrap();
    stream
        .write_all(format!("CONNECT {{\"verbose\":false}}\r\n{commands}").as_bytes())
        .await
        .unwrap();
    stream
}

/// Calls JetStream's API. That fails until the servers have elected a leader.
async fn call(server: SocketAddr, subject: &str, body: Value) {
    let body = body.to_string();
    let request =
        format!("SUB answer 1\r\nPUB $JS.API.{subject} answer {}\r\n{body}\r\n", body.len());
    for _ in 0..20 {
        let mut lines = BufReader::new(connect(server, &request).await).lines();
        while let Ok(Ok(Some(line))) = timeout(SETTLING, lines.next_line()).await {
            if line.starts_with('{') && !line.contains("\"error\"") {
                return;
            }
        }
    }
    panic!("JetStream does not accept {subject}");
}

/// Writes a certificate and the settings of the routes, and returns the option that names them.
fn tls_option(scratch: &Path) -> String {
    let [key, certificate, settings] =
        ["key", "pem", "conf"].map(|end| scratch.join(format!("nats.{end}")));
    let request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=nats -addext subjectAltName=IP:127.0.0.1 \
                   -keyout nats.key -out nats.pem";
    assert!(
        Command::new("openssl")
            .args(request.split(' '))
            .current_dir(scratch)
            .output()
            .unwrap()
            .status
            .success()
    );
    let files = format!("cert_file: {certificate:?}, key_file: {key:?}, ca_file: {certificate:?}");
    std::fs::write(&settings, format!("cluster {{ tls {{ {files} }} }}\n")).unwrap();
    format!("-c {}", settings.display())
}

/// Starts a cluster. Returns its processes, and the addresses for clients.
pub async fn start(
    scratch: &Path,
    count: usize,
    has_jetstream: bool,
) -> (Servers, Vec<SocketAddr>) {
    let mut servers = free_addresses(2 * count);
    let links: Vec<_> =
        servers.split_off(count).iter().map(|link| format!("nats://{link}")).collect();
    let tls = has_jetstream.then(|| tls_option(scratch));
    let arguments = servers.iter().zip(&links).map(|(server, link)| {
        let (ip, port, routes) = (server.ip(), server.port(), links.join(","));
        let jetstream =
            tls.as_ref().map(|tls| format!(" {tls} -js -sd {port} -n n{port}")).unwrap_or_default();
        format!("-a {ip} -p {port} --cluster_name c --cluster {link} --routes {routes}{jetstream}")
    });
    let running = Servers::start(scratch, "nats-server", arguments);
    sleep(SETTLING).await;
    (running, servers)
}

/// The commands that publish `PAYLOADS` messages of 128 bytes. `reply` is empty, or the subject for
/// their acknowledgements and a space.
pub fn batch(reply: &str) -> String {
    format!("PUB t {reply}128\r\n~{}\r\n", "p".repeat(127)).repeat(PAYLOADS)
}

/// The messages of 128 bytes that reach all subscribers in a second, and their cost.
pub async fn rate(scratch: &Path, count: usize, time: Duration, has_jetstream: bool) -> Figures {
    let (running, servers) = start(scratch, count, has_jetstream).await;
    if has_jetstream {
        let stream = json!({ "name": "s", "subjects": ["t"], "storage": "memory", "num_replicas": count, "max_msgs": KEPT });
        call(servers[0], "STREAM.CREATE.s", stream).await;
    }
    let mut streams = Vec::new();
    for server in &servers {
        let subject = if has_jetstream { format!("to{}", server.port()) } else { "t".to_owned() };
        streams.push(connect(*server, &format!("SUB {subject} 1\r\n")).await);
        if has_jetstream {
            // It can resume, and acknowledges nothing, like the stream of a peer.
            let config = json!({ "deliver_subject": subject, "ack_policy": "none", "num_replicas": 1, "mem_storage": true });
            call(*server, "CONSUMER.CREATE.s", json!({ "stream_name": "s", "config": config }))
                .await;
        }
    }
    let (mut answers, mut publisher) = connect(servers[0], "SUB ack 1\r\n").await.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut answers, &mut tokio::io::sink()).await });
    let batch = batch(if has_jetstream { "ack " } else { "" });
    sleep(SETTLING).await;
    let publish = async || {
        publisher.write_all(batch.as_bytes()).await.unwrap();
        PAYLOADS as u64
    };
    with_processor_time(&running.pids(), subscribers::rate(streams, b'~', time, publish)).await
}
