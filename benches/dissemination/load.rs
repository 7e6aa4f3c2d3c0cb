//! The load, its measurements, and how they are printed.

use std::collections::HashMap;
use std::fs;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use harness::figures::median;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::{Notify, Semaphore};
use tokio::time::timeout;

/// Size of a payload in bytes.
pub const PAYLOAD: usize = 128;
/// Messages of each node before the measurement starts, so that trees can form.
pub const WARM_UP: usize = 10;
/// The longest wait for one message of the warm-up. If several messages meet while a tree forms, it
/// can lose its eager links: iroh-gossip then stayed at a median of 86 ms instead of 1 ms.
const FIRST_STEPS: Duration = Duration::from_millis(50);
/// Seconds for which paced messages are published.
const PACED_SECONDS: usize = 10;
/// The greatest number of messages on their way, unless they are paced.
const IN_FLIGHT: usize = 64;
/// Time after which a message no longer counts as in flight, even if it has not reached every node.
/// It may be lost, and must not delay the others.
const PATIENCE: Duration = Duration::from_secs(5);
/// The load ends after this time without any delivery. It is longer than the interval of
/// anti-entropy.
const SILENCE: Duration = Duration::from_secs(15);
/// Time without a delivery after which the warm-up ends. It is short, because a lost message hardly
/// matters there.
const FIRST_SILENCE: Duration = Duration::from_secs(3);
/// Traffic within this time after the last delivery, such as announcements and acknowledgements,
/// belongs to the load.
const AFTERMATH: Duration = Duration::from_millis(150);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// This many messages a second.
    Paced(usize),
    Flight,
    Sustained,
    /// As `Sustained`, but only this many nodes publish.
    Few(usize),
    /// One node publishes to five others.
    Publisher,
    /// Payloads of this size in KiB, with a few in flight.
    Large(usize),
}

impl Mode {
    pub fn parse(text: &str) -> Self {
        match text {
            "paced" => Mode::Paced(100),
            "flight" => Mode::Flight,
            "sustained" => Mode::Sustained,
            "one" => Mode::Few(1),
            "three" => Mode::Few(3),
            "publisher" => Mode::Publisher,
            kib => Mode::Large(kib.parse().unwrap()),
        }
    }

    pub fn messages(self) -> usize {
        match self {
            Mode::Paced(rate) => rate * PACED_SECONDS,
            Mode::Flight => 1_000,
            Mode::Sustained | Mode::Few(_) => 20_000,
            Mode::Publisher => 100_000,
            // 30 MiB of payload.
            Mode::Large(kib) => 30_720 / kib,
        }
    }

    /// Size of a payload in bytes.
    pub fn payload(self) -> usize {
        match self {
            Mode::Large(kib) => kib << 10,
            _ => PAYLOAD,
        }
    }

    /// The number of the newest nodes that publish.
    fn publishers(self, nodes: usize) -> usize {
        match self {
            Mode::Few(count) => count,
            Mode::Publisher => 1,
            _ => nodes,
        }
    }

    fn in_flight(self) -> usize {
        if matches!(self, Mode::Large(_)) { 4 } else { IN_FLIGHT }
    }
}

/// Records which node received which message, and when.
pub struct Ledger {
    /// The number of nodes that should receive a message, including its sender.
    nodes: usize,
    /// The node that will be killed. It sends nothing, and its deliveries do not count.
    doomed: AtomicUsize,
    started: Vec<Mutex<Instant>>,
    /// True for each message that counts as in flight.
    holds_place: Vec<AtomicBool>,
    received: Vec<AtomicUsize>,
    latencies: Vec<Mutex<Vec<u32>>>,
    in_flight: Semaphore,
    delivered: AtomicUsize,
    expected: AtomicUsize,
    all: Notify,
    recording: AtomicBool,
}

impl Ledger {
    pub fn new(nodes: usize, messages: usize) -> Self {
        Self {
            nodes,
            doomed: AtomicUsize::new(usize::MAX),
            started: (0..messages).map(|_| Mutex::new(Instant::now())).collect(),
            holds_place: (0..messages).map(|_| AtomicBool::new(false)).collect(),
            received: (0..messages).map(|_| AtomicUsize::new(0)).collect(),
            latencies: (0..nodes).map(|_| Mutex::new(Vec::with_capacity(messages))).collect(),
            in_flight: Semaphore::new(IN_FLIGHT),
            delivered: AtomicUsize::new(0),
            expected: AtomicUsize::new(usize::MAX),
            all: Notify::new(),
            recording: AtomicBool::new(false),
        }
    }

    fn others(&self) -> usize {
        self.nodes - 1 - usize::from(self.doomed.load(Ordering::Relaxed) < self.nodes)
    }

    /// Excludes this node from the measurement. Must be called before the load starts.
    pub fn doom(&self, node: usize) {
        self.doomed.store(node, Ordering::Relaxed);
    }

    /// Called when a node receives a payload of another node.
    pub fn received(&self, node: usize, payload: &[u8]) {
        if node == self.doomed.load(Ordering::Relaxed) {
            return;
        }
        let Some(bytes) = payload.first_chunk::<8>() else { return };
        let message = u64::from_le_bytes(*bytes) as usize;
        let Some(count) = self.received.get(message) else { return };
        let recording = self.recording.load(Ordering::Relaxed);
        if recording && message < WARM_UP * self.nodes {
            return;
        }
        let latency = self.started[message].lock().unwrap().elapsed();
        if recording {
            self.latencies[node].lock().unwrap().push(latency.as_micros() as u32);
        }
        if count.fetch_add(1, Ordering::Relaxed) + 1 == self.others() {
            self.free_place(message);
        }
        let delivered = self.delivered.fetch_add(1, Ordering::AcqRel) + 1;
        if delivered >= self.expected.load(Ordering::Acquire) {
            self.all.notify_one();
        }
    }

    /// Waits until fewer messages are in flight, and counts this one as in flight.
    async fn take_place(&self, message: usize) {
        loop {
            let place = self.in_flight.acquire();
            if let Ok(place) = timeout(Duration::from_millis(50), place).await {
                place.unwrap().forget();
                self.holds_place[message].store(true, Ordering::Relaxed);
                return;
            }
            for (earlier, started) in self.started[..message].iter().enumerate() {
                if started.lock().unwrap().elapsed() > PATIENCE {
                    self.free_place(earlier);
                }
            }
        }
    }

    /// Waits until this message has reached every node.
    async fn arrived(&self, message: usize) {
        while self.received[message].load(Ordering::Relaxed) < self.others() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    fn free_place(&self, message: usize) {
        if self.holds_place[message].swap(false, Ordering::Relaxed) {
            self.in_flight.add_permits(1);
        }
    }

    fn expect(&self, deliveries: usize) {
        self.expected.store(deliveries, Ordering::Release);
    }

    /// Waits until every message is delivered, or until deliveries stop. Returns the time of the
    /// last delivery, and the resources that were used until shortly after it. So the wait for lost
    /// messages costs a library nothing.
    async fn wait(&self, silence: Duration) -> (Instant, Usage) {
        let mut last = (self.delivered.load(Ordering::Acquire), Instant::now());
        let mut used = None;
        loop {
            let _ = timeout(Duration::from_millis(50), self.all.notified()).await;
            let delivered = self.delivered.load(Ordering::Acquire);
            if delivered > last.0 {
                (last, used) = ((delivered, Instant::now()), None);
            } else if last.1.elapsed() >= AFTERMATH {
                let used = *used.get_or_insert_with(Usage::now);
                let complete = delivered >= self.expected.load(Ordering::Acquire);
                if complete || last.1.elapsed() >= silence {
                    return (last.1, used);
                }
            }
        }
    }
}

pub fn payload(message: usize, bytes: usize) -> Vec<u8> {
    let mut payload = vec![0x5a; bytes];
    payload[..8].copy_from_slice(&(message as u64).to_le_bytes());
    payload
}

/// Runs a load. `send` publishes a payload at a node.
pub async fn play(
    mode: Mode,
    ledger: &Ledger,
    send: impl AsyncFn(usize, Vec<u8>),
    copies: impl AsyncFn() -> u64,
    mut at_second: impl AsyncFnMut(usize),
) -> Figures {
    let nodes = ledger.nodes;
    let warm = WARM_UP * nodes;
    let mut rng = SmallRng::seed_from_u64(7);
    let others = ledger.others();
    let doomed = ledger.doomed.load(Ordering::Relaxed);
    let sender = |node: usize| if node == doomed { (node + 1) % nodes } else { node };
    ledger.expect(warm * others);
    for message in 0..warm {
        *ledger.started[message].lock().unwrap() = Instant::now();
        send(sender(message % nodes), payload(message, PAYLOAD)).await;
        let _ = timeout(FIRST_STEPS, ledger.arrived(message)).await;
    }
    ledger.wait(FIRST_SILENCE).await;
    // Wait until the prunes and announcements that follow the warm-up are over.
    tokio::time::sleep(Duration::from_millis(400)).await;
    ledger.recording.store(true, Ordering::Relaxed);

    let before = Usage::now();
    let copies_before = copies().await;
    let delivered_before = ledger.delivered.load(Ordering::Acquire);
    let messages = mode.messages();
    ledger.in_flight.forget_permits(IN_FLIGHT - mode.in_flight());
    ledger.expect(delivered_before + messages * others);
    let start = Instant::now();
    for message in warm..warm + messages {
        if let Mode::Paced(rate) = mode {
            let at = start + Duration::from_secs((message - warm) as u64) / rate as u32;
            tokio::time::sleep_until(at.into()).await;
            if (message - warm).is_multiple_of(rate) {
                at_second((message - warm) / rate).await;
            }
        } else {
            ledger.take_place(message).await;
        }
        *ledger.started[message].lock().unwrap() = Instant::now();
        let node = rng.random_range(nodes - mode.publishers(nodes)..nodes);
        send(sender(node), payload(message, mode.payload())).await;
    }
    let (last, used) = ledger.wait(SILENCE).await;
    let took = last - start;
    let copies = copies().await - copies_before;

    let deliveries = ledger.delivered.load(Ordering::Acquire) - delivered_before;
    let mut latencies: Vec<u32> =
        ledger.latencies.iter().flat_map(|l| l.lock().unwrap().clone()).collect();
    latencies.sort_unstable();
    let at = |share: f64| {
        let place = (latencies.len() as f64 * share) as usize;
        f64::from(latencies.get(place.min(latencies.len().saturating_sub(1))).copied().unwrap_or(0))
            / 1e3
    };
    let per = |value: f64| value / deliveries as f64;
    Figures(vec![
        ("delivered %", 100.0 * deliveries as f64 / (messages * others) as f64),
        ("deliveries a second", deliveries as f64 / took.as_secs_f64()),
        ("latency p50 ms", at(0.5)),
        ("latency p90 ms", at(0.9)),
        ("latency p99 ms", at(0.99)),
        ("latency max ms", at(1.0)),
        ("CPU us a delivery", per((used.cpu - before.cpu).as_secs_f64() * 1e6)),
        ("wire bytes a delivery", per((used.wire - before.wire) as f64)),
        ("payload copies a delivery", per(copies as f64)),
        ("peak memory MiB", peak_memory()),
    ])
}

#[derive(Clone, Copy)]
struct Usage {
    cpu: Duration,
    wire: u64,
}

impl Usage {
    fn now() -> Self {
        // Processor time of each thread in nanoseconds.
        let mut cpu = 0;
        for task in fs::read_dir("/proc/self/task").unwrap().flatten() {
            let text = fs::read_to_string(task.path().join("schedstat")).unwrap_or_default();
            cpu += text.split(' ').next().and_then(|n| n.parse::<u64>().ok()).unwrap_or(0);
        }
        // All bytes on the loopback device, including headers and acknowledgements.
        let devices = fs::read_to_string("/proc/net/dev").unwrap_or_default();
        let lo = devices.lines().find_map(|line| line.trim().strip_prefix("lo:"));
        let wire = lo.and_then(|line| line.split_whitespace().next()?.parse().ok()).unwrap_or(0);
        Self { cpu: Duration::from_nanos(cpu), wire }
    }
}

fn peak_memory() -> f64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kib: f64 =
        line.and_then(|line| line.split_whitespace().next()?.parse().ok()).unwrap_or(f64::NAN);
    kib / 1024.0
}

/// The measurements of one run.
#[derive(Clone, Debug)]
pub struct Figures(pub Vec<(&'static str, f64)>);

const NAMES: [&str; 10] = [
    "delivered %",
    "deliveries a second",
    "latency p50 ms",
    "latency p90 ms",
    "latency p99 ms",
    "latency max ms",
    "CPU us a delivery",
    "wire bytes a delivery",
    "payload copies a delivery",
    "peak memory MiB",
];

impl Figures {
    pub fn to_line(&self) -> String {
        let values: Vec<String> = self.0.iter().map(|(_, value)| value.to_string()).collect();
        values.join(" ")
    }

    pub fn parse(line: &str) -> Option<Self> {
        let values: Option<Vec<f64>> = line.split(' ').map(|value| value.parse().ok()).collect();
        let values = values.filter(|values| values.len() == NAMES.len())?;
        Some(Self(NAMES.into_iter().zip(values).collect()))
    }
}

/// Formats a figure with its significant digits.
pub fn show(value: f64) -> String {
    match value.abs() {
        v if v >= 1_000.0 => format!("{value:.0}"),
        v if v >= 10.0 => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

pub fn print_table(ours: &[Figures], floors: &[Figures]) {
    println!(
        "{:<28}{:>12}{:>12}{:>12}{:>12}{:>8}",
        "figure", "median", "worst", "best", "floor", "ratio"
    );
    for (place, name) in NAMES.into_iter().enumerate() {
        let column = |runs: &[Figures]| -> Vec<f64> {
            runs.iter().filter_map(|run| run.0.get(place).map(|(_, value)| *value)).collect()
        };
        let (mine, floor) = (column(ours), column(floors));
        let ratios: Vec<f64> = mine.iter().zip(&floor).map(|(a, b)| a / b).collect();
        let low = mine.iter().copied().fold(f64::INFINITY, f64::min);
        let high = mine.iter().copied().fold(0.0, f64::max);
        let more_is_better = place < 2;
        let (worst, best) = if more_is_better { (low, high) } else { (high, low) };
        println!(
            "{name:<28}{:>12}{:>12}{:>12}{:>12}{:>8}",
            show(median(mine)),
            show(worst),
            show(best),
            if floor.is_empty() { "-".to_owned() } else { show(median(floor)) },
            if ratios.is_empty() { "-".to_owned() } else { format!("{:.2}", median(ratios)) },
        );
    }
}

/// Numbers of the nodes by address.
pub type Numbers = HashMap<std::net::SocketAddr, usize>;
