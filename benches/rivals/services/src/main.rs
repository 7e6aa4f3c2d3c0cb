//! The programs against etcd over gRPC, and against NATS. The systems take turns, each time with new processes.
//!
//! `benches/all services` runs it. The arguments are the folder with `seed` and `peer`, and optionally the number of rounds
//! and the names of rows. It needs Debian's `etcd-server`, `nats-server`, `openssl`, `protobuf-compiler` and
//! `libprotobuf-dev`.

mod bursts;
mod etcd;
mod locks;
mod messages;
mod nats;
mod watchers;

use std::path::PathBuf;
use std::time::Duration;

use harness::figures::{Figures, median};
use harness::load::{self, Kind};
use harness::{Cluster, Launch, client};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use self::etcd::Etcd;
use self::messages::{LISTS, SINGLES, SPREAD, Traffic};
use self::nats::Mode;

const ROUNDS: usize = 5;
const WARM_UP: Duration = Duration::from_millis(500);
const TIME: Duration = Duration::from_secs(3);
/// Number of peers, and of etcd's members.
const MEMBERS: usize = 3;

#[derive(Clone, Copy)]
enum Row {
    /// The clients take turns among `used` members. etcd has one request for all these kinds, and is measured once.
    Requests {
        kinds: &'static [(Kind, &'static str)],
        clients: usize,
        used: usize,
    },
    Messages(Traffic),
    /// So many clients take one lock in turn. Each has a peer of its own, or one of etcd's members.
    Turns {
        clients: usize,
        counts: bool,
    },
    Watchers,
    Burst,
}

const LOCKS: &[(Kind, &str)] = &[(Kind::Lock, "a second")];
const PUTS: &[(Kind, &str)] =
    &[(Kind::Put(Some(1)), "a second, one disk"), (Kind::Put(Some(2)), "a second, two disks")];

const BURST: &str = "messages of a burst that a slow subscriber gets whole";

const ROWS: [(&str, Row); 19] = [
    ("lock", Row::Requests { kinds: LOCKS, clients: 16, used: 1 }),
    ("lock-spread", Row::Requests { kinds: LOCKS, clients: 16, used: MEMBERS }),
    ("lock-alone", Row::Requests { kinds: LOCKS, clients: 1, used: 1 }),
    ("put", Row::Requests { kinds: PUTS, clients: 32, used: 1 }),
    ("put-spread", Row::Requests { kinds: PUTS, clients: 32, used: MEMBERS }),
    ("put-alone", Row::Requests { kinds: PUTS, clients: 1, used: 1 }),
    ("contention", Row::Turns { clients: 8, counts: false }),
    ("counter", Row::Turns { clients: 8, counts: true }),
    ("counter-3", Row::Turns { clients: 3, counts: true }),
    ("watchers", Row::Watchers),
    ("messages-128", Row::Messages(LISTS)),
    ("messages-1k", Row::Messages(Traffic { bytes: 1 << 10, ..LISTS })),
    ("messages-16k", Row::Messages(Traffic { bytes: 16 << 10, ..LISTS })),
    ("plain-stream", Row::Messages(Traffic { has_batches: false, ..LISTS })),
    ("singles", Row::Messages(SINGLES)),
    ("topics", Row::Messages(Traffic { topics: 2_000, ..SINGLES })),
    ("publishers", Row::Messages(SPREAD)),
    ("jetstream", Row::Messages(Traffic { rival: Mode::JetStream, ..LISTS })),
    ("burst", Row::Burst),
];

async fn rate(cluster: Cluster, kind: Kind, clients: usize, used: usize) -> f64 {
    let peers = &cluster.peer_addresses()[..used];
    load::run(peers, kind, clients, WARM_UP).await;
    load::run(peers, kind, clients, TIME).await.1
}

async fn ours(launch: &Launch, row: Row) -> Figures {
    let rate = match row {
        Row::Requests { kinds, clients, used } => {
            let mut figures = Vec::new();
            for &(kind, unit) in kinds {
                let cluster = Cluster::start(launch, MEMBERS).await;
                figures.push((rate(cluster, kind, clients, used).await, unit));
            }
            return figures;
        }
        Row::Messages(traffic) => return messages::of_peers(launch, traffic, TIME).await,
        Row::Turns { clients, counts } => {
            let cluster = Cluster::start(launch, clients).await;
            locks::turns::<client::Client>(&cluster.peer_addresses(), counts, TIME).await
        }
        Row::Watchers => return watchers::of_peer(&Cluster::start(launch, 1).await).await,
        Row::Burst => {
            let launch = Launch { options: &["--log-level", "warn"], ..launch.clone() };
            return vec![(bursts::of_peers(&launch).await, BURST)];
        }
    };
    vec![(rate, "a second")]
}

async fn theirs(launch: &Launch, row: Row) -> Figures {
    let rate = match row {
        Row::Requests { kinds, clients, used } => {
            let (etcd, (kind, _)) = (Etcd::start(&launch.scratch, MEMBERS).await, kinds[0]);
            etcd.run(kind, clients, used, WARM_UP).await;
            let rate = etcd.run(kind, clients, used, TIME).await;
            return kinds.iter().map(|(_, unit)| (rate, *unit)).collect();
        }
        Row::Messages(traffic) => return messages::of_nats(&launch.scratch, traffic, TIME).await,
        Row::Turns { clients, counts } => {
            let etcd = Etcd::start(&launch.scratch, MEMBERS).await;
            let servers: Vec<_> = etcd.members.iter().copied().cycle().take(clients).collect();
            locks::turns::<etcd::Session>(&servers, counts, TIME).await
        }
        Row::Watchers => return watchers::of_etcd(&Etcd::start(&launch.scratch, 1).await).await,
        Row::Burst => return vec![(bursts::of_nats(&launch.scratch).await, BURST)],
    };
    vec![(rate, "a second")]
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let Some(programs) = words.first().and_then(|folder| PathBuf::from(folder).canonicalize().ok())
    else {
        return println!(
            "usage: services FOLDER [ROUNDS] [{}]...",
            ROWS.map(|row| row.0).join("|")
        );
    };
    let rounds = words.iter().find_map(|word| word.parse().ok()).unwrap_or(ROUNDS);
    let is_named = |name: &str| words.iter().any(|word| word == name);
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, most.min(65_536), most).unwrap();
    let launch = &Launch::new(&programs, &programs).with_key();
    println!("{:<12}{:>12}{:>12}{:>8}", "", "rumormill", "rival", "ratio");
    for (name, row) in ROWS {
        if !is_named(name) && ROWS.iter().any(|(name, _)| is_named(name)) {
            continue;
        }
        let mut all = Vec::new();
        for _ in 0..rounds {
            all.push((ours(launch, row).await, theirs(launch, row).await));
        }
        for (index, (_, unit)) in all[0].0.iter().enumerate() {
            let of = |figure: fn(f64, f64) -> f64| {
                median(all.iter().map(|(a, b)| figure(a[index].0, b[index].0)))
            };
            println!(
                "{name:<12}{:>12.0}{:>12.0}{:>8.2}  {unit}",
                of(|a, _| a),
                of(|_, b| b),
                of(|a, b| a / b)
            );
        }
    }
}
