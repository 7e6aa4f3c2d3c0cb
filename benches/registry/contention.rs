//! Rivals that take one name in a loop, at rumormill and at etcd in turns. Each rival is an HTTP client,
//! and gives the name up as soon as it has it.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use crate::client::Client;
use crate::seeds::Seeds;
use crate::{etcd, show};

/// Time for which the rivals take the name.
pub const TIME: Duration = Duration::from_secs(5);

/// A peer process, and its HTTP address.
pub struct PeerProcess(Child, pub SocketAddr);

impl PeerProcess {
    pub fn start(seeds: &Seeds) -> Self {
        let mut child = Command::new(env!("CARGO_BIN_EXE_peer"))
            .args(["127.0.0.1", "0", "config.txt", "--http", "127.0.0.1:0", "--gossip-count", "0"])
            .current_dir(seeds.folder())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
        let line = lines.find(|line| line.contains(" http listening ")).unwrap();
        // Closing the pipe stops the copy of the log on stdout. The log file is still written.
        Self(child, line.rsplit_once("http=").unwrap().1.parse().unwrap())
    }
}

impl Drop for PeerProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub async fn ask(client: &mut Client, method: &str, path: &str, body: &str) -> Value {
    let (status, body) = client.ask(method, path, body).await;
    assert_eq!(status, 200, "{path}: {}", String::from_utf8_lossy(&body));
    serde_json::from_slice(&body).unwrap()
}

/// A client's connection, with the lock `job` of rumormill or of etcd.
pub struct Lock {
    pub client: Client,
    /// The body of etcd's request for the lock, which names the client's lease. None at rumormill.
    etcd_request: Option<String>,
}

impl Lock {
    pub async fn connect(server: SocketAddr, is_etcd: bool) -> Self {
        let (mut client, mut etcd_request) = (Client::connect(server).await, None);
        if is_etcd {
            let lease = ask(&mut client, "POST", "/v3/lease/grant", r#"{"TTL":60}"#).await;
            etcd_request = Some(json!({ "name": "am9i", "lease": lease["ID"] }).to_string());
        }
        Self { client, etcd_request }
    }

    pub fn is_etcd(&self) -> bool {
        self.etcd_request.is_some()
    }

    /// Waits for the lock, and returns the grant.
    pub async fn take(&mut self) -> Value {
        match &self.etcd_request {
            Some(request) => ask(&mut self.client, "POST", "/v3/lock/lock", request).await,
            None => ask(&mut self.client, "PUT", "/claims/job?wait=30s", "").await,
        }
    }

    pub async fn release(&mut self, grant: &Value) {
        if self.is_etcd() {
            let body = json!({ "key": grant["key"] }).to_string();
            ask(&mut self.client, "POST", "/v3/lock/unlock", &body).await;
        } else {
            let path = format!("/claims/job?token={}", grant["token"]);
            ask(&mut self.client, "DELETE", &path, "").await;
        }
    }
}

/// Takes the name again and again. Returns the number of grants between `start` and its end.
async fn rival(server: SocketAddr, is_etcd: bool, start: Instant) -> u32 {
    let (mut lock, mut grants) = (Lock::connect(server, is_etcd).await, 0);
    while Instant::now() < start + TIME {
        let grant = lock.take().await;
        grants += u32::from((start..start + TIME).contains(&Instant::now()));
        lock.release(&grant).await;
    }
    grants
}

/// Returns the changes of holder a second, and the greatest difference between the grants of two rivals.
async fn contest(servers: impl Iterator<Item = SocketAddr>, is_etcd: bool) -> (f64, f64) {
    // The first second lets all rivals connect and enter the line.
    let start = Instant::now() + Duration::from_secs(1);
    let rivals: JoinSet<u32> = servers.map(|server| rival(server, is_etcd, start)).collect();
    let grants = rivals.join_all().await;
    let spread = grants.iter().max().unwrap() - grants.iter().min().unwrap();
    (f64::from(grants.iter().sum::<u32>()) / TIME.as_secs_f64(), spread.into())
}

pub fn figures(runtime: &Runtime, rounds: usize) {
    let (mut rates, mut spreads, mut theirs, mut ratios) =
        (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds {
        let seeds = Seeds::start(3);
        let peers: Vec<PeerProcess> = (0..8).map(|_| PeerProcess::start(&seeds)).collect();
        let (rate, _) = runtime.block_on(contest(peers.iter().map(|peer| peer.1), false));
        spreads.push(runtime.block_on(contest(peers.iter().map(|peer| peer.1).take(4), false)).1);
        rates.push(rate);
        drop((peers, seeds));
        if let Some(cluster) = etcd::start() {
            let servers = cluster.clients.iter().copied().cycle().take(8);
            let (of_etcd, _) = runtime.block_on(contest(servers, true));
            theirs.push(of_etcd);
            ratios.push(rate / of_etcd);
        }
    }
    show("4 rivals for 5 s: most grants less fewest", "grants", spreads);
    show("changes of holder a second, 8 rivals, each at its own peer", "/s", rates);
    if ratios.is_empty() {
        return println!("{:<58}not installed", "etcd's lock, 3 members");
    }
    show("the same with etcd's lock, 3 members, JSON gateway", "/s", theirs);
    show("rumormill against etcd", "times", ratios);
}
