//! The opposite of the overload: many ordinary clients, of which none may be refused or cut off.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use socket2::{Domain, Socket, Type};

use super::crowd::Manner::{Listens, Pauses, Repeats, Waits};
use super::crowd::{Crowd, request};
use crate::harness::{Running, ask_json, metric};
use crate::order::cluster::{Cluster, claim, put, release};
use crate::support::cpu::without_heavy_load;
use crate::support::depth::from_env;
use crate::support::require::{python_with, require};
use crate::support::wait::{TIMEOUT, until};

/// Number of changes in a burst, which is more than the buffers of a slow reader hold.
const BURST: usize = 3_000;

/// The time for which the clients pause. `RUMORMILL_ORDINARY` sets its seconds.
fn pause() -> Duration {
    Duration::from_secs(from_env("RUMORMILL_ORDINARY").unwrap_or(3))
}

fn get(path: &str) -> Vec<u8> {
    request(&format!("GET {path}"), "")
}

/// A request with the body `{}` in one chunk, as Node and .NET send it.
fn chunked(line: &str) -> Vec<u8> {
    let head = format!("{line} HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n");
    format!("{head}\r\n2\r\n{{}}\r\n0\r\n\r\n").into()
}

fn with_cookie(path: &str, bytes: usize) -> Vec<u8> {
    format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nCookie: s={}\r\n\r\n", "c".repeat(bytes))
        .into()
}

/// Sends a request over a connection with a receive buffer of 4 KiB, and waits for the beginning of its answer.
fn with_small_buffer(peer: SocketAddr, line: &str) -> BufReader<TcpStream> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.set_recv_buffer_size(4 << 10).unwrap();
    socket.connect(&peer.into()).unwrap();
    let mut stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    write!(stream, "{line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").unwrap();
    let mut stream = BufReader::with_capacity(64, stream);
    assert!(stream.fill_buf().unwrap().starts_with(b"HTTP/1.1 200"), "{line}");
    stream
}

/// Writes `BURST` keys with this prefix, and then the value `last`.
fn write_burst(peer: SocketAddr, prefix: &str) {
    for batch in 0..BURST / 1_000 {
        let write =
            |key| json!({ "key": format!("{prefix}{batch}/{key}"), "value": "x".repeat(100) });
        let writes: Value = (0..1_000).map(write).collect();
        assert_eq!(ask_json(peer, "POST /kvs", &json!({ "writes": writes }).to_string()).0, 200);
    }
    put(peer, &format!("{prefix}end"), "last");
}

fn assert_none_refused(peer: SocketAddr) {
    for reason in ["memory", "requests", "stalled"] {
        assert_eq!(
            metric(peer, &format!("clients_refused_total{{reason=\"{reason}\"}}")),
            0,
            "{reason}"
        );
    }
}

/// The numbers of the clients are ten times those of a busy service.
#[test]
fn ordinary_clients_are_neither_refused_nor_cut_off() {
    let _alone = without_heavy_load();
    let mut cluster = Cluster::on_loopback();
    let peer = cluster.start_processes(0..1)[0];
    (0..20).for_each(|key| put(peer, &format!("large/{key}"), "x".repeat(500_000)));
    let grant = claim(peer, "&ttl=10m");
    let crowds = [
        Crowd::start(peer, 700, Waits, chunked("PUT /claims/job?wait=1h&ttl=1m")),
        Crowd::start(peer, 2_000, Listens, get("/gossip?watch=true&topic=quiet")),
        Crowd::start(peer, 500, Listens, get("/kvs?watch=true&prefix=quiet")),
        Crowd::start(peer, 200, Pauses, get("/kvs?watch=true&prefix=burst/")),
        Crowd::start(peer, 500, Listens, with_cookie("/kvs?watch=true&prefix=quiet", 12_000)),
        Crowd::start(peer, 4, Repeats, with_cookie("/members", 12_000)),
    ];
    let _holder = with_small_buffer(peer, "PUT /claims/deaf?hold=connection&lease=2s");
    let readers = [(); 18].map(|()| with_small_buffer(peer, "GET /kvs?watch=true&prefix=burst/"));
    let backups = [(); 12].map(|()| with_small_buffer(peer, "GET /kvs/export"));
    write_burst(peer, "burst/");
    let began = Instant::now();
    while began.elapsed() < pause() {
        let message = r#"{"topic": "busy", "payload": "news"}"#;
        assert_eq!(ask_json(peer, "POST /gossip", message).0, 202);
        sleep(Duration::from_millis(20));
    }
    let renewal = format!("PUT /claims/job?ttl=10m&token={}", grant["token"]);
    assert_eq!(ask_json(peer, &renewal, "").0, 200);
    assert_eq!(
        ask_json(peer, "PUT /claims/deaf?ttl=1m", "").0,
        409,
        "its holder lives, and only reads nothing"
    );
    scope(|scope| {
        for reader in readers {
            scope.spawn(|| {
                let events =
                    reader.lines().map(Result::unwrap).filter(|line| line.contains("\"key\""));
                assert_eq!(events.take_while(|event| !event.contains("\"last\"")).count(), BURST);
            });
        }
        for mut backup in backups {
            scope.spawn(move || {
                let mut bytes = Vec::new();
                backup.read_to_end(&mut bytes).unwrap();
                assert!(bytes.ends_with(b"\r\n0\r\n\r\n"), "a backup is cut off");
            });
        }
    });
    assert_none_refused(peer);
    for (place, crowd) in crowds.into_iter().enumerate() {
        assert_eq!((crowd.refused(), crowd.wrong(), crowd.ended()), (0, 0, 0), "crowd {place}");
    }
    release(peer, &grant);
}

/// Starts nginx and HAProxy in front of a peer, with the settings of docs/operating.md. Returns them and their addresses.
fn proxies(cluster: &mut Cluster, peer: SocketAddr) -> [(Running, SocketAddr); 2] {
    let sandbox = &mut cluster.network.sandbox;
    let [nginx, haproxy] = [(); 2].map(|()| sandbox.reserve(cluster.network.host));
    let dir = sandbox.path("").display().to_string();
    let of_nginx = format!(
        "daemon off; master_process off; pid {dir}/nginx.pid; error_log stderr; events {{ worker_connections 4096; }}
         http {{ access_log off; client_body_temp_path {dir}; proxy_temp_path {dir}; fastcgi_temp_path {dir};
           uwsgi_temp_path {dir}; scgi_temp_path {dir};
           server {{ listen {nginx}; location / {{ proxy_pass http://{peer}; proxy_http_version 1.1;
             proxy_set_header Host $http_host; proxy_buffering off; proxy_read_timeout 1h; send_timeout 1h; }} }} }}"
    );
    let of_haproxy = format!(
        "defaults\n mode http\n option abortonclose\n timeout connect 1m\n timeout client 1h\n timeout server 1h\n\
         listen peer\n bind {haproxy}\n server one {peer}\n"
    );
    sandbox.write("nginx.conf", &of_nginx);
    sandbox.write("haproxy.cfg", &of_haproxy);
    let lines = [
        format!("exec nginx -e stderr -c {dir}/nginx.conf"),
        "exec haproxy -n 2000 -f haproxy.cfg".to_owned(),
    ];
    let [one, other] = lines.map(|line| sandbox.start(&line));
    until("both listen", || TcpStream::connect(nginx).and(TcpStream::connect(haproxy)).ok());
    [(one, nginx), (other, haproxy)]
}

#[test]
fn curl_node_and_httpx_are_served_directly_and_behind_proxies() {
    require!(
        Program("curl"),
        Program("node"),
        Program("nginx"),
        Program("haproxy"),
        Python("httpx")
    );
    let _alone = without_heavy_load();
    let mut cluster = Cluster::on_loopback();
    let peer = cluster.start_processes(0..1)[0];
    (0..8).for_each(|key| put(peer, &format!("large/{key}"), "x".repeat(500_000)));
    let proxies = proxies(&mut cluster, peer);
    let clients = if from_env("RUMORMILL_ORDINARY").is_some() { "100" } else { "10" };
    let (seconds, mut commands) = (pause().as_secs().to_string(), Vec::new());
    for (place, at) in [peer, proxies[0].1, proxies[1].1].into_iter().enumerate() {
        let url = format!("http://{at}");
        for (program, script) in [("node", "ordinary.mjs"), (python_with("httpx"), "ordinary.py")] {
            let mut command = Command::new(program);
            command.arg(format!("{}/tests/clients/{script}", env!("CARGO_MANIFEST_DIR")));
            command.args([&url, clients, &seconds, &format!("{script}-{place}")]);
            commands.push(command);
        }
        // It reads 20 events a second during the pause, and then as fast as it can.
        let slow_reader = format!(
            "curl -sN --noproxy '*' '{url}/kvs?watch=true&prefix=burst/' | (read -r line; touch reads-{place}; n=0
             while read -r line; do case $line in *'\"last\"'*) exit $((n != {BURST}));; data*key*) n=$((n + 1))
             [ $n -gt $((20 * {seconds})) ] || sleep 0.05;; esac; done; exit 1)"
        );
        commands.push(cluster.network.sandbox.sh(&slow_reader));
    }
    let running: Vec<Running> = commands.iter_mut().map(Running::start).collect();
    let reads = |place| fs::exists(cluster.network.path(&format!("reads-{place}"))).unwrap();
    until("curl reads", || (0..3).all(reads).then_some(()));
    write_burst(peer, "burst/");
    sleep(pause());
    for (mut client, command) in running.into_iter().zip(commands) {
        let (code, errors, _) = client.end();
        assert_eq!(code, Some(0), "{command:?}: {errors}");
    }
    assert_none_refused(peer);
}

/// The resident memory of a peer, and the bytes that the system has not sent for it.
fn real_bytes(cluster: &Cluster, peer: SocketAddr) -> usize {
    let sockets = fs::read_to_string("/proc/net/tcp").unwrap();
    let SocketAddr::V4(address) = peer else { unreachable!() };
    let local = format!("{:08X}:{:04X}", u32::from_le_bytes(address.ip().octets()), address.port());
    let unsent = sockets.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        (fields[1] == local).then(|| usize::from_str_radix(&fields[4][..8], 16).unwrap())
    });
    unsent.sum::<usize>() + usize::try_from(cluster.network.resident(peer)).unwrap()
}

#[test]
fn the_budget_shows_the_memory_that_each_kind_of_client_takes() {
    const CLIENTS: usize = 500;
    let _alone = without_heavy_load();
    let mut cluster = Cluster::on_loopback();
    let half_a_body = request("PUT /kvs/k", &"1".repeat(200_000))[..100_000].to_vec();
    for (name, manner, request) in [
        ("waiters with a chunked body", Waits, chunked("PUT /claims/job?wait=1h&ttl=1m")),
        ("followers of a quiet topic", Listens, get("/gossip?watch=true&topic=quiet")),
        (
            "watchers with a long cookie",
            Listens,
            with_cookie("/kvs?watch=true&prefix=quiet", 20_000),
        ),
        ("watchers that pause", Pauses, get("/kvs?watch=true&prefix=large")),
        ("readers that pause", Pauses, get("/kvs/large")),
        ("writers that pause", Waits, half_a_body),
    ] {
        let peer = cluster.start_process_with(&[], &["--ephemeral"]);
        let grant = claim(peer, "");
        let change = || put(peer, "large", format!("{:?}", Instant::now()).repeat(5_000));
        change();
        let before = real_bytes(&cluster, peer);
        let crowd = Crowd::start(peer, CLIENTS, manner, request);
        change();
        assert_eq!(ask_json(peer, "POST /gossip", r#"{"payload": "news"}"#).0, 202);
        // Both figures grow while the peer takes the clients on.
        let mut last = (0, 0);
        let (charged, real) = until(&format!("the budget shows the memory of {name}"), || {
            let charged = metric(peer, "client_memory_bytes");
            let now = (charged, real_bytes(&cluster, peer).saturating_sub(before));
            let is_steady = std::mem::replace(&mut last, now).0 == charged;
            (is_steady && charged >= CLIENTS << 13 && now.1 <= 2 * charged && charged <= 2 * now.1)
                .then_some(now)
        });
        println!(
            "{name}: {} KiB charged and {} KiB real for each",
            (charged / CLIENTS) >> 10,
            (real / CLIENTS) >> 10
        );
        drop(crowd);
        release(peer, &grant);
        cluster.network.stop(peer, "TERM");
    }
}
