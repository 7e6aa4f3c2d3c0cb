//! Measures what one peer gives to many clients: reads against nginx, the cost of a long write, and watchers
//! against etcd. nginx and `wrk` have to be installed.

use std::net::{SocketAddr, TcpListener};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

use super::client::Client;
use super::replicas::Replicas;
use super::rivals::Rival;
use super::usage::{processor_time, resident};
use super::{millis, show};

const WATCHERS: usize = 5_000;

/// A list of small records with about this many bytes.
fn document(bytes: usize) -> String {
    let record = |id| json!({ "id": 100_000 + id, "name": format!("record {id:06}"), "ok": true });
    let count = bytes / (record(0).to_string().len() + 1);
    (0..count).map(record).collect::<Value>().to_string()
}

pub async fn measure() {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, most.min(65_536), most).unwrap();
    reads().await;
    long_writes().await;
    watchers().await;
}

/// Requests a second over 32 connections.
fn wrk(addr: SocketAddr, path: &str) -> f64 {
    let args = ["-t1", "-c32", "-d2s", &format!("http://{addr}{path}")];
    let output = Command::new("wrk").args(args).output().expect("wrk is installed");
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(!text.contains("Non-2xx") && !text.contains("Socket errors"), "{text}");
    text.lines()
        .find_map(|line| line.strip_prefix("Requests/sec:"))
        .unwrap()
        .trim()
        .parse()
        .unwrap()
}

async fn reads() {
    let replicas = Replicas::start(1, true).await;
    let (peer, dir) = (replicas.addrs[0], tempfile::tempdir().unwrap());
    let nginx = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let root = dir.path().display();
    let config = format!(
        "daemon off; user root; worker_processes auto; pid {root}/pid; events {{}} \
         http {{ access_log off; sendfile on; keepalive_requests 1000000; server {{ listen {nginx}; root {root}; }} }}"
    );
    std::fs::write(dir.path().join("config"), config).unwrap();
    let mut command = Command::new("nginx");
    command.arg("-c").arg(dir.path().join("config")).stderr(Stdio::null());
    let mut server = command.spawn().expect("nginx is installed");
    for bytes in [100, 10_000, 900_000] {
        let (mut client, path) = (Client::connect(peer).await, format!("/kvs/{bytes}"));
        assert_eq!(
            client.ask("PUT", &path, &format!("{{\"value\":{}}}", document(bytes))).await.0,
            201
        );
        std::fs::write(dir.path().join(bytes.to_string()), client.ask("GET", &path, "").await.1)
            .unwrap();
        let rounds = [(); 5].map(|()| (wrk(peer, &path), wrk(nginx, &format!("/{bytes}"))));
        show(
            &format!("reads a second of {bytes} bytes"),
            "/s",
            rounds.map(|(ours, _)| ours).into(),
        );
        show(
            "against nginx with the same bytes",
            "times",
            rounds.map(|(ours, theirs)| ours / theirs).into(),
        );
    }
    let pid = nix::unistd::Pid::from_raw(server.id().cast_signed());
    nix::sys::signal::kill(pid, nix::sys::signal::SIGTERM).unwrap();
    server.wait().unwrap();
}

async fn long_writes() {
    const WRITES: usize = 20;
    let replicas = Replicas::start(1, true).await;
    let (mut client, text) = (Client::connect(replicas.addrs[0]).await, document(900_000));
    let (body, mut times, mut ratios) = (format!("{{\"value\":{text}}}"), Vec::new(), Vec::new());
    for _ in 0..5 {
        let before = processor_time(replicas.pid(0));
        for _ in 0..WRITES {
            assert!(matches!(client.ask("PUT", "/kvs/document", &body).await.0, 200 | 201));
        }
        let write = (processor_time(replicas.pid(0)) - before) / WRITES as f64;
        let before = processor_time(std::process::id());
        for _ in 0..WRITES {
            std::hint::black_box(serde_json::from_str::<Value>(&text).unwrap());
        }
        let parse = (processor_time(std::process::id()) - before) / WRITES as f64;
        times.push(write * 1e3);
        ratios.push(write / parse);
    }
    show("processor time of a durable write of 900 kB", "ms", times);
    show("against parsing it once with serde_json", "times", ratios);
}

/// A server with the requests of its watchers and its writer.
struct Watched {
    addr: SocketAddr,
    pid: u32,
    watch: (&'static str, String),
    write: (&'static str, &'static str, String),
    /// A text that each event of a change has.
    mark: String,
}

async fn watchers() {
    let (replicas, value) = (Replicas::start(1, true).await, "v".repeat(1_000));
    let ours = Watched {
        addr: replicas.addrs[0],
        pid: replicas.pid(0),
        watch: ("GET /kvs?watch=true&prefix=key", String::new()),
        write: ("PUT", "/kvs/key", json!({ "value": value }).to_string()),
        mark: "\"key\":\"key\"".to_owned(),
    };
    let (time, memory) = watch("a peer", &ours).await;
    let rivals = Rival::start_all();
    let Some(etcd) = rivals.iter().find(|rival| rival.name == "etcd") else { return };
    let [key, value] = ["key", &value].map(|text| BASE64_STANDARD.encode(text));
    let theirs = Watched {
        addr: etcd.addr,
        pid: etcd.pid(),
        watch: ("POST /v3/watch", json!({ "create_request": { "key": key } }).to_string()),
        write: ("POST", "/v3/kv/put", json!({ "key": key, "value": value }).to_string()),
        mark: "\"events\"".to_owned(),
    };
    let (their_time, their_memory) = watch("etcd over HTTP", &theirs).await;
    show("the peer's time against etcd's", "times", vec![time / their_time]);
    show("the peer's memory against etcd's", "times", vec![memory / their_memory]);
}

/// Returns the median milliseconds until a change has reached all watchers, and their memory in MiB.
async fn watch(name: &str, server: &Watched) -> (f64, f64) {
    let (mut writer, (method, path, body)) = (Client::connect(server.addr).await, &server.write);
    while !matches!(writer.ask(method, path, body).await.0, 200 | 201) {}
    let (before, (arrived, mut arrivals)) = (resident(server.pid), mpsc::unbounded_channel());
    let (line, content) = &server.watch;
    let request = format!(
        "{line} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{content}",
        content.len()
    );
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..WATCHERS {
        let (mut stream, mut buffer) = (TcpStream::connect(server.addr).await.unwrap(), [0; 4_096]);
        stream.write_all(request.as_bytes()).await.unwrap();
        assert!(stream.read(&mut buffer).await.unwrap() > 0 && buffer.starts_with(b"HTTP/1.1 200"));
        let (arrived, mark) = (arrived.clone(), server.mark.clone());
        tasks.spawn(async move {
            while let Ok(length @ 1..) = stream.read(&mut buffer).await {
                if String::from_utf8_lossy(&buffer[..length]).contains(&mark) {
                    arrived.send(()).unwrap();
                }
            }
        });
    }
    let mut times = Vec::new();
    for _ in 0..15 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let start = Instant::now();
        assert_eq!(writer.ask(method, path, body).await.0, 200);
        for _ in 0..WATCHERS {
            tokio::time::timeout(Duration::from_secs(30), arrivals.recv()).await.unwrap();
        }
        times.push(millis(start.elapsed()));
    }
    let memory = resident(server.pid) - before;
    tasks.shutdown().await;
    times.sort_by(f64::total_cmp);
    let median = times[times.len() / 2];
    show(&format!("a change of 1 kB reaches {WATCHERS} watchers of {name}"), "ms", times);
    show("their memory", "MiB", vec![memory]);
    (median, memory)
}
