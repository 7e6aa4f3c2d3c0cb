//! The cost of each kind of request, in one build and against another. `benches/compare` runs it.
//!
//! `cargo bench -p harness --bench requests -- FOLDER [FOLDER] [ROUNDS] [KIND...]`: each FOLDER is a full path, with a `seed` and a `peer`.
//! The builds take turns, each time with a new network of three seeds and three durable peers with a key. The costs are those of all six
//! processes. The kind `instructions` runs them under callgrind.

mod counts;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use harness::figures::median;
use harness::load::{self, Kind, Worker};
use harness::{Cluster, Launch, usage};

use self::counts::{CALLGRIND, SystemCalls};

const PEERS: usize = 3;
const ROUNDS: usize = 7;
const WARM_UP: Duration = Duration::from_millis(500);
const TIME: Duration = Duration::from_secs(3);
/// Number of requests whose instructions are counted.
const COUNTED_REQUESTS: u32 = 300;

/// A load: its name, its requests, its number of clients, and the number of peers that they use.
type Load = (&'static str, Kind, usize, usize);

const LOADS: [Load; 9] = [
    ("publish", Kind::Publish, 32, 1),
    ("publish-everywhere", Kind::Publish, 32, PEERS),
    ("publish-many", Kind::PublishMany, 4, 1),
    ("lock", Kind::Lock, 16, 1),
    ("lock-alone", Kind::Lock, 1, 1),
    ("put", Kind::Put(None), 32, 1),
    ("put-everywhere", Kind::Put(None), 32, PEERS),
    ("put-alone", Kind::Put(None), 1, 1),
    ("get", Kind::Get, 32, 1),
];

/// The figures of a run. All but the first and the last are for one request.
const COLUMNS: [&str; 5] = ["a second", "µs", "switches", "system calls", "MiB"];
type Figures = [f64; COLUMNS.len()];

fn launch(programs: &Path, wrapper: &'static [&'static str]) -> Launch {
    Launch { wrapper, ..Launch::new(programs, env!("CARGO_TARGET_TMPDIR")).with_key() }
}

async fn measure(programs: &Path, (_, kind, clients, used): Load) -> Figures {
    let cluster = Cluster::start(&launch(programs, &[]), PEERS).await;
    let (peers, pids) = (&cluster.peer_addresses()[..used], cluster.pids());
    let sum = |of: fn(u32) -> f64| pids.iter().copied().map(of).sum::<f64>();
    load::run(peers, kind, clients, WARM_UP).await;
    let calls = SystemCalls::begin(&pids);
    tokio::time::sleep(WARM_UP).await;
    let (time, switches) = (sum(usage::processor_time), sum(counts::switches));
    let (done, rate) = load::run(peers, kind, clients, TIME).await;
    let (time, switches) = (sum(usage::processor_time) - time, sum(counts::switches) - switches);
    let (calls, done) = (calls.and_then(SystemCalls::end).unwrap_or(f64::NAN), done as f64);
    [rate, 1e6 * time / done, switches / done, calls / done, sum(usage::resident)]
}

/// The instructions of all machines for one request of a single client.
async fn instructions(programs: &Path, kind: Kind) -> f64 {
    let cluster = Cluster::start(&launch(programs, &CALLGRIND), PEERS).await;
    let mut worker = Worker::connect(cluster.peers[0].addr, 0, kind).await;
    for command in ["--zero", "--dump"] {
        for _ in 0..COUNTED_REQUESTS {
            worker.step().await;
            // Each request gets turns of its own, however fast this machine is.
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        counts::control_callgrind(command, &cluster.pids());
    }
    counts::dumped_instructions(cluster.root()) / f64::from(COUNTED_REQUESTS)
}

/// Prints the medians of the first build, and beside each the median of its ratios to the other build.
fn show(name: &str, rounds: &[Vec<Figures>]) {
    print!("{name:<20}");
    for column in 0..COLUMNS.len() {
        let ours = median(rounds.iter().map(|round| round[0][column]));
        let ratio =
            median(rounds.iter().map(|round| round[0][column] / round[round.len() - 1][column]));
        print!("{ours:>11.*} {ratio:>5.2}", if ours < 100.0 { 1 } else { 0 });
    }
    println!();
}

async fn compare(builds: &[&Path], rounds: usize, is_wanted: impl Fn(&str) -> bool) {
    println!("{:<20}{}", "", COLUMNS.map(|name| format!("{name:>17}")).concat());
    for load in LOADS.into_iter().filter(|load| is_wanted(load.0)) {
        let mut figures = Vec::new();
        for _ in 0..rounds {
            let mut round = Vec::new();
            for programs in builds {
                round.push(measure(programs, load).await);
            }
            figures.push(round);
        }
        show(load.0, &figures);
    }
    if !is_wanted("instructions") {
        return;
    }
    if Command::new("valgrind").arg("--version").output().is_err() {
        return println!("instructions: not counted, because valgrind is not installed");
    }
    for (name, kind) in [("publish", Kind::Publish), ("lock", Kind::Lock), ("put", Kind::Put(None))]
    {
        let mut counts = Vec::new();
        for programs in builds {
            counts.push(instructions(programs, kind).await);
        }
        let (ours, ratio) = (counts[0], counts[0] / counts[counts.len() - 1]);
        println!("{name:<20}{ours:>11.0} {ratio:>5.2} instructions of the machines");
    }
}

fn main() {
    let words: Vec<String> = std::env::args().skip(1).filter(|word| word != "--bench").collect();
    let (mut builds, mut rounds, mut names) = (Vec::new(), ROUNDS, Vec::new());
    for word in &words {
        if word == "instructions" || LOADS.iter().any(|load| load.0 == word) {
            names.push(word.as_str());
        } else if let Ok(number @ 1..) = word.parse() {
            rounds = number;
        } else if Path::new(word).join("peer").is_file() {
            builds.push(Path::new(word));
        } else {
            let kinds = LOADS.map(|load| load.0).join(", ");
            return println!(
                "{word} is no folder with programs, number of rounds, or one of {kinds}, instructions"
            );
        }
    }
    if builds.is_empty() {
        return println!("name a folder with seed and peer, or run benches/compare");
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(compare(&builds, rounds, |name| names.is_empty() || names.contains(&name)));
}
