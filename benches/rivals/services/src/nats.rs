//! A cluster of NATS servers, and the commands of their clients.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use harness::subscribers::payload;
use harness::{Servers, free_addresses};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// Time in which the servers start and link up, and then that in which the subscriptions spread.
pub const SETTLING: Duration = Duration::from_millis(1_500);
/// Bytes that a stream keeps. A peer keeps as many of one publisher.
const KEPT_BYTES: u64 = 16 << 20;

/// The work of the servers besides forwarding messages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// They encrypt, keep and acknowledge nothing.
    Plain,
    /// The routes between them have TLS.
    Tls,
    /// They do all three, as peers do. The routes have TLS, each server keeps the last messages in
    /// memory, and the publisher gets an acknowledgement of each.
    JetStream,
}

pub async fn connect(server: SocketAddr, commands: &str) -> TcpStream {
    let mut stream = TcpStream::connect(server).await.unwrap();
    stream.set_nodelay(true).unwrap();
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
pub async fn start(scratch: &Path, count: usize, mode: Mode) -> (Servers, Vec<SocketAddr>) {
    let mut servers = free_addresses(2 * count);
    let links: Vec<_> =
        servers.split_off(count).iter().map(|link| format!("nats://{link}")).collect();
    let tls = if mode == Mode::Plain { String::new() } else { format!(" {}", tls_option(scratch)) };
    let arguments = servers.iter().zip(&links).map(|(server, link)| {
        let (ip, port, routes) = (server.ip(), server.port(), links.join(","));
        let jetstream = if mode == Mode::JetStream {
            format!(" -js -sd {port} -n n{port}")
        } else {
            String::new()
        };
        format!(
            "-a {ip} -p {port} --cluster_name c --cluster {link} --routes {routes}{tls}{jetstream}"
        )
    });
    let running = Servers::start(scratch, "nats-server", arguments);
    sleep(SETTLING).await;
    (running, servers)
}

/// The command that publishes one message of this size. `subjects` has the message's subject, and
/// optionally a space and the subject for its acknowledgement.
pub fn publish_command(subjects: &str, bytes: usize) -> String {
    format!("PUB {subjects} {bytes}\r\n{}\r\n", payload(bytes))
}

/// Connects a subscriber to each server.
pub async fn subscribe_at_each(
    servers: &[SocketAddr],
    subject: &str,
    mode: Mode,
) -> Vec<TcpStream> {
    let mut streams = Vec::new();
    if mode != Mode::JetStream {
        for server in servers {
            streams.push(connect(*server, &format!("SUB {subject} 1\r\n")).await);
        }
        return streams;
    }

    let stream = json!({
        "name": "s", "subjects": [subject], "storage": "memory", "num_replicas": servers.len(), "max_bytes": KEPT_BYTES,
    });
    call(servers[0], "STREAM.CREATE.s", stream).await;

    for server in servers {
        let inbox = format!("to{}", server.port());
        streams.push(connect(*server, &format!("SUB {inbox} 1\r\n")).await);

        // The consumer can resume, and acknowledges nothing, like the stream of a peer.
        let config = json!({ "deliver_subject": inbox, "ack_policy": "none", "num_replicas": 1, "mem_storage": true });
        call(*server, "CONSUMER.CREATE.s", json!({ "stream_name": "s", "config": config })).await;
    }
    streams
}
