//! etcd with its defaults, and its clients over gRPC.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use etcd_client::{Client, Compare, CompareOp, LockOptions, PutOptions, Txn, TxnOp};
use harness::load::{KEYS, Kind, repeat};
use harness::{Servers, free_addresses};

use crate::locks::Locker;

const START_TIME: Duration = Duration::from_secs(30);
/// Seconds of a client's lease, which outlasts each round.
const LEASE: i64 = 60;

pub struct Etcd {
    /// The addresses for clients. The leader is first, because it answers soonest.
    pub members: Vec<SocketAddr>,
    pub servers: Servers,
}

impl Etcd {
    pub async fn start(scratch: &Path, count: usize) -> Self {
        let mut members = free_addresses(2 * count);
        let links = members.split_off(count);
        let all: Vec<_> = links
            .iter()
            .enumerate()
            .map(|(index, link)| format!("m{index}=http://{link}"))
            .collect();
        let arguments = members.iter().zip(&links).enumerate().map(|(index, (client, link))| {
            format!(
                "--name m{index} --listen-peer-urls http://{link} --initial-advertise-peer-urls http://{link} \
                 --listen-client-urls http://{client} --advertise-client-urls http://{client} --initial-cluster {}",
                all.join(",")
            )
        });
        let (servers, deadline) =
            (Servers::start(scratch, "etcd", arguments), Instant::now() + START_TIME);
        for index in 0..count {
            while connect(members[index]).await.put("ready", "", None).await.is_err() {
                assert!(Instant::now() < deadline, "etcd does not start");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            let status = connect(members[index]).await.status().await.unwrap();
            if status.header().unwrap().member_id() == status.leader() {
                members.swap(0, index);
            }
        }
        Self { members, servers }
    }

    /// The rate of requests a second that `clients` clients reach. They take turns among the first `used` members.
    pub async fn run(&self, kind: Kind, clients: usize, used: usize, time: Duration) -> f64 {
        let mut workers = Vec::new();
        for number in 0..clients {
            workers.push((Session::connect(self.members[number % used]).await, kind, number, 0));
        }
        let (_, rate) = repeat(workers, time, |(session, kind, number, steps)| {
            Box::pin(async move {
                *steps += 1;
                match kind {
                    Kind::Lock => session.take_and_release(&number.to_string()).await,
                    _ => {
                        _ = session
                            .client
                            .put(format!("{number}-{}", *steps % KEYS), "v".repeat(100), None)
                            .await
                            .unwrap()
                    }
                }
                1
            })
        })
        .await;
        rate
    }
}

pub async fn connect(member: SocketAddr) -> Client {
    Client::connect([member.to_string()], None).await.unwrap()
}

/// A connection with a lease.
pub struct Session {
    client: Client,
    lease: i64,
}

impl Session {
    /// The cheapest lock on a free name: one transaction, and one delete.
    async fn take_and_release(&mut self, name: &str) {
        let put = TxnOp::put(name, "", Some(PutOptions::new().with_lease(self.lease)));
        let take =
            Txn::new().when([Compare::create_revision(name, CompareOp::Equal, 0)]).and_then([put]);
        assert!(self.client.txn(take).await.unwrap().succeeded());
        self.client.delete(name, None).await.unwrap();
    }
}

impl Locker for Session {
    async fn connect(server: SocketAddr) -> Self {
        let mut client = connect(server).await;
        Self { lease: client.lease_grant(LEASE, None).await.unwrap().id(), client }
    }

    async fn take(&mut self) -> String {
        let grant = self.client.lock("job", Some(LockOptions::new().with_lease(self.lease))).await;
        String::from_utf8(grant.unwrap().key().to_vec()).unwrap()
    }

    async fn release(&mut self, grant: String) {
        self.client.unlock(grant).await.unwrap();
    }

    async fn read(&mut self) -> u64 {
        let found = self.client.get("counter", None).await.unwrap();
        found.kvs().first().map_or(0, |found| found.value_str().unwrap().parse().unwrap())
    }

    async fn write(&mut self, count: u64) {
        self.client.put("counter", count.to_string(), None).await.unwrap();
    }
}
