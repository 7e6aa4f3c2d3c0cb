//! The interface of a library, and one run: start the peers, apply the load, and measure.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use harness::figures::median;
use harness::router::Router;
use harness::spaces::{ROUTER, Space, Traffic, traffic};
use tokio::time::{sleep, sleep_until, timeout};

use super::ledger::{Inbox, payload};
use super::scenarios::{
    CLAIM_TIME, COPIES, CROSSINGS, DELIVERED, DIRECT_TIMES, GRANTED, Load, OTHERS_COPIES,
    OWN_REGION, P99, READY, SLOW_TIME, Scenario, TIME,
};

/// Interval at which a run checks for progress.
pub const POLL: Duration = Duration::from_millis(20);
/// Pause before a payload that was not accepted is published again.
const RETRY: Duration = Duration::from_millis(5);
/// Time for an overlay to settle, before the warm-up and after it.
const SETTLING: Duration = Duration::from_secs(1);
/// The same over distance, for libraries that learn who is near. rumormill begins its search after up to 10 s.
const SETTLING_APART: Duration = Duration::from_secs(8);
/// Interval of the warm-up, in which each peer publishes one short message, so that trees form.
const WARM_UP_PACE: Duration = Duration::from_millis(50);
/// Number of round trips that are added to it. A tree that forms by pruning falls apart if two messages meet.
const WARM_UP_ROUND_TRIPS: u32 = 4;
/// Time without a delivery after which the missing messages of a burst or a stream count as lost.
const SILENCE: Duration = Duration::from_secs(10);
/// Maximum duration of a load. It allows one peer to send a flood to each of the nine others.
const LOAD_LIMIT: Duration = Duration::from_secs(120);
/// The links count as idle once they carry fewer bytes than this in this time, all together.
/// Copies that arrive after the last delivery belong to the load.
const IDLE: (u64, Duration) = (20_000, Duration::from_millis(500));
/// Maximum wait for idle links.
const IDLE_LIMIT: Duration = Duration::from_secs(10);

/// Measurements with their names.
pub type Figures = Vec<(&'static str, f64)>;

/// A library under test, with the data that its peers need to find each other.
pub trait Library: Send + Sync + 'static {
    type Node: Node;

    /// Starts a peer on the current runtime. It joins the peers that were started before.
    fn start(self: Arc<Self>, ip: IpAddr, inbox: Inbox) -> impl Future<Output = Self::Node> + Send;

    /// Starts the library's own counts anew.
    fn reset_counts(&self) -> impl Future<Output = ()> {
        async {}
    }

    /// The library's own counts.
    fn counts(&self) -> impl Future<Output = Figures> {
        async { Figures::new() }
    }
}

/// A peer of a library.
pub trait Node: Send + Sync + 'static {
    /// True once the next peer may start.
    fn has_joined(&self) -> impl Future<Output = bool> + Send {
        async { true }
    }

    /// True if the peer has as many links as its library wants.
    fn is_linked(&self) -> impl Future<Output = bool> + Send;

    /// Publishes a payload. Returns false if the peer is busy and has not accepted it.
    fn publish(&self, payload: Vec<u8>) -> impl Future<Output = bool> + Send;

    /// Writes a payload to the store.
    fn write(&self, _payload: Vec<u8>) -> impl Future<Output = ()> + Send {
        async { panic!("this library has no store") }
    }

    /// Claims a name without waiting for another holder. Returns whether it was granted.
    fn claim(&self, _name: String) -> impl Future<Output = bool> + Send {
        async { panic!("this library has no locks") }
    }
}

pub fn is_debugging() -> bool {
    std::env::var_os("RUMORMILL_BENCH_DEBUG").is_some()
}

async fn until(condition: impl AsyncFn() -> bool) {
    while !condition().await {
        sleep(POLL).await;
    }
}

/// The peers of one run, in the order of joining.
struct Run {
    scenario: Scenario,
    publisher: usize,
    spaces: Vec<Space>,
    inboxes: Vec<Inbox>,
    /// The number of payloads that the publisher has accepted.
    accepted: Arc<AtomicUsize>,
}

/// Runs a scenario once. The main thread must be in the namespace of the bridge.
pub async fn run<L: Library>(library: L, scenario: Scenario, publisher: usize) -> Figures {
    let library = Arc::new(library);
    let mut spaces = Vec::new();
    for number in 1..=scenario.peers {
        spaces.push(Space::new(number as u8).await);
    }
    let inboxes = spaces.iter().map(|_| Inbox::new(scenario.count)).collect();
    let run = Run { scenario, publisher, spaces, inboxes, accepted: Arc::default() };
    let nodes = run.prepare(&library).await;

    library.reset_counts().await;
    if scenario.load == Load::Claims {
        return [run.claims(&library).await, library.counts().await].concat();
    }
    let crossed_before = ROUTER.get().map_or(0, Router::crossed);
    let (before, cpu_before, start) = (traffic(&run.spaces), cpu_time(), Instant::now());
    let mut newcomer = None;
    let load = async {
        if scenario.load == Load::Join {
            newcomer = Some(run.start(&library, scenario.peers - 1).await);
        } else {
            let publish = publish(nodes[publisher].clone(), scenario, start, run.accepted.clone());
            run.spaces[publisher].host.run(publish).await;
        }
        let accepted_after = start.elapsed();
        run.until_delivered().await;
        accepted_after
    };
    let accepted_after = timeout(LOAD_LIMIT, load).await.ok();
    let cpu_share = (cpu_time() - cpu_before).div_duration_f64(start.elapsed());
    if accepted_after.is_some() {
        let _ = timeout(IDLE_LIMIT, run.until_idle()).await;
    } else {
        eprintln!("{}: the load was cut off after {LOAD_LIMIT:?}", scenario.name);
    }

    let used = traffic(&run.spaces).into_iter().zip(before).map(|(after, before)| Traffic {
        sent: after.sent - before.sent,
        received: after.received - before.received,
    });
    let mut figures = run.deliveries(start, accepted_after);
    figures.extend(run.copies(start, &used.collect::<Vec<_>>()));
    figures.extend(library.counts().await);
    if let Some(router) = ROUTER.get() {
        let crossed = (router.crossed() - crossed_before) as f64;
        figures.push((CROSSINGS, crossed / (scenario.count * scenario.bytes) as f64));
        figures.extend(run.times_over_distance(router, start).await);
    }
    figures.push(("processor time, % of one core", 100.0 * cpu_share));
    figures
}

/// Publishes or writes all payloads of a scenario.
async fn publish(
    node: Arc<impl Node>,
    scenario: Scenario,
    start: Instant,
    accepted: Arc<AtomicUsize>,
) {
    for number in 0..scenario.count {
        if let Load::Stream(interval) = scenario.load {
            sleep_until((start + interval * number as u32).into()).await;
        }
        if scenario.load == Load::Writes {
            node.write(payload(number, scenario.bytes)).await;
        } else {
            while !node.publish(payload(number, scenario.bytes)).await {
                sleep(RETRY).await;
            }
        }
        accepted.fetch_add(1, Ordering::Relaxed);
    }
}

impl Run {
    async fn start<L: Library>(&self, library: &Arc<L>, peer: usize) -> Arc<L::Node> {
        let Space { host, ip, .. } = &self.spaces[peer];
        Arc::new(host.run(library.clone().start(*ip, self.inboxes[peer].clone())).await)
    }

    /// Starts the peers one after another, warms them up, and limits their links.
    async fn prepare<L: Library>(&self, library: &Arc<L>) -> Vec<Arc<L::Node>> {
        let Scenario { peers, load, count, bytes, .. } = self.scenario;
        let settling = if ROUTER.get().is_some() { SETTLING_APART } else { SETTLING };
        // The stores that a new replica fetches from are filled before the links are limited.
        if load != Load::Join {
            self.limit_links().await;
        }
        let mut nodes = Vec::new();
        for peer in 0..peers - usize::from(matches!(load, Load::Join | Load::Claims)) {
            let node = self.start(library, peer).await;
            until(async || node.has_joined().await).await;
            nodes.push(node);
        }
        for node in &nodes {
            until(async || node.is_linked().await).await;
        }
        sleep(settling).await;
        for (peer, node) in nodes.iter().enumerate() {
            node.publish(payload(count + peer, 128)).await;
            sleep(WARM_UP_PACE + self.scenario.round_trip() * WARM_UP_ROUND_TRIPS).await;
        }
        if load == Load::Join {
            let replicas = &self.inboxes[..nodes.len()];
            for number in 0..count {
                nodes[self.publisher].write(payload(number, bytes)).await;
                until(async || replicas.iter().all(|inbox| inbox.count() > number)).await;
            }
            self.accepted.store(count, Ordering::Relaxed);
            self.until_idle().await;
            self.limit_links().await;
        }
        sleep(settling).await;
        nodes
    }

    async fn limit_links(&self) {
        for (peer, space) in self.spaces.iter().enumerate().filter(|_| ROUTER.get().is_none()) {
            let slow = self.scenario.slow.filter(|slow| slow.peer == peer);
            space.limit(slow.map_or(self.scenario.mbit, |slow| slow.mbit)).await;
        }
    }

    /// The peers that should receive the payloads, without the slow member.
    fn receivers(&self) -> Vec<usize> {
        let Scenario { peers, slow, load, .. } = self.scenario;
        if load == Load::Join {
            return vec![peers - 1];
        }
        let slow = slow.map(|slow| slow.peer);
        (0..peers).filter(|peer| *peer != self.publisher && Some(*peer) != slow).collect()
    }

    /// The peers whose deliveries the run waits for.
    fn awaited(&self) -> Vec<usize> {
        let slow = self.scenario.slow.filter(|slow| slow.is_awaited);
        self.receivers().into_iter().chain(slow.map(|slow| slow.peer)).collect()
    }

    fn delivered(&self, peers: &[usize]) -> usize {
        peers.iter().map(|peer| self.inboxes[*peer].count()).sum()
    }

    async fn until_delivered(&self) {
        let Scenario { load, slow, count, .. } = self.scenario;
        // A snapshot of the store, or a message on a slow link, may take longer than the silence.
        let is_patient =
            matches!(load, Load::Writes | Load::Join) || slow.is_some_and(|slow| slow.is_awaited);
        let awaited = self.awaited();
        let (mut delivered, mut since) = (0, Instant::now());
        while delivered < count * awaited.len() && (is_patient || since.elapsed() < SILENCE) {
            sleep(POLL).await;
            let now = self.delivered(&awaited);
            if now > delivered {
                (delivered, since) = (now, Instant::now());
            }
        }
    }

    async fn until_idle(&self) {
        let peers: Vec<usize> = self.awaited().into_iter().chain([self.publisher]).collect();
        let received = || -> u64 {
            let all = traffic(&self.spaces);
            peers.iter().map(|peer| all[*peer].received).sum()
        };
        loop {
            let before = received();
            sleep(IDLE.1).await;
            if received() - before < IDLE.0 {
                return;
            }
        }
    }

    /// The seconds from `start` to the last delivery at these peers.
    fn last_delivery(&self, start: Instant, peers: &[usize]) -> f64 {
        let last = peers.iter().filter_map(|peer| self.inboxes[*peer].last_arrival()).max();
        last.map_or(f64::INFINITY, |last| (last - start).as_secs_f64())
    }

    /// The figures of completeness and time. The slow member has figures of its own.
    fn deliveries(&self, start: Instant, accepted_after: Option<Duration>) -> Figures {
        let (scenario, receivers) = (self.scenario, self.receivers());
        let accepted = self.accepted.load(Ordering::Relaxed);
        let share = |peers: &[usize]| {
            100.0 * self.delivered(peers) as f64 / (accepted * peers.len()) as f64
        };
        let mut figures = vec![(DELIVERED, share(&receivers))];
        if let Load::Stream(interval) = scenario.load {
            // A latency counts from the time at which the message was due. A loss is infinite.
            let mut latencies = Vec::new();
            for number in 0..scenario.count {
                let due = start + interval * number as u32;
                let arrivals = receivers.iter().map(|peer| self.inboxes[*peer].arrival(number));
                latencies.extend(arrivals.map(|arrival| {
                    arrival.map_or(f64::INFINITY, |at| (at - due).as_secs_f64() * 1e3)
                }));
            }
            latencies.sort_by(f64::total_cmp);
            let at = |percent: usize| latencies[latencies.len() * percent / 100];
            figures.extend([("latency p50, ms", at(50)), (P99, at(99))]);
        } else {
            if scenario.count > 1 && scenario.load != Load::Join {
                let seconds = accepted_after.map_or(f64::INFINITY, |after| after.as_secs_f64());
                figures.push(("accepted, %", 100.0 * accepted as f64 / scenario.count as f64));
                figures.push(("all accepted after, s", seconds));
            }
            let seconds = self.last_delivery(start, &receivers);
            figures.push(("last delivery, s", seconds));
            if scenario.distance.is_none() {
                figures.push((TIME, seconds / scenario.link_time(scenario.mbit)));
            }
        }
        if let Some(slow) = scenario.slow {
            figures.push(("slow member: delivered, %", share(&[slow.peer])));
            if slow.is_awaited {
                let seconds = self.last_delivery(start, &[slow.peer]);
                figures.push((SLOW_TIME, seconds / scenario.link_time(slow.mbit)));
            }
        }
        figures
    }

    /// Compares the deliveries with a direct transfer, which it makes now.
    async fn times_over_distance(&self, router: &Router, start: Instant) -> Figures {
        let path = |from: &Space, to: &Space| router.path(from.number, to.number);
        let pairs =
            self.spaces.iter().flat_map(|from| self.spaces.iter().map(move |to| (from, to)));
        let (from, to) = pairs.max_by_key(|(from, to)| path(from, to).delay).unwrap();
        let direct = from.transfer_time(to, self.scenario.count * self.scenario.bytes).await;
        let (receivers, publisher) = (self.receivers(), &self.spaces[self.publisher]);
        let own = receivers.iter().filter(|it| !path(publisher, &self.spaces[**it]).leaves_region);
        vec![
            ("direct time, s", direct.as_secs_f64()),
            (DIRECT_TIMES, self.last_delivery(start, &receivers) / direct.as_secs_f64()),
            (OWN_REGION, 1e3 * median(own.map(|peer| self.last_delivery(start, &[*peer])))),
        ]
    }

    /// Starts the newest peer, and lets it claim free names.
    async fn claims<L: Library>(&self, library: &Arc<L>) -> Figures {
        let (newest, start) = (self.scenario.peers - 1, Instant::now());
        let node = self.start(library, newest).await;
        if timeout(LOAD_LIMIT, until(async || node.has_joined().await)).await.is_err() {
            return vec![(READY, f64::INFINITY)];
        }
        let (ready, mut times) = (start.elapsed().as_secs_f64(), Vec::new());
        let round_trip = 2 * ROUTER.get().unwrap().path(1, self.spaces[newest].number).delay;
        for number in 0..self.scenario.count {
            let start = Instant::now();
            if node.claim(number.to_string()).await {
                times.push(start.elapsed().div_duration_f64(round_trip));
            }
        }
        let granted = 100.0 * times.len() as f64 / self.scenario.count as f64;
        vec![(READY, ready), (GRANTED, granted), (CLAIM_TIME, median(times))]
    }

    /// The figures of the interface counters.
    fn copies(&self, start: Instant, used: &[Traffic]) -> Figures {
        let Scenario { count, bytes, slow, .. } = self.scenario;
        let copies = |wire: u64, payloads: usize| wire as f64 / (payloads * bytes) as f64;
        let received = |peers: &[usize]| peers.iter().map(|peer| used[*peer].received).sum();
        let sent = used.iter().map(|traffic| traffic.sent);
        let (others, slow) = (self.receivers(), slow.map(|slow| slow.peer));
        let deliveries = self.delivered(&others) + self.delivered(slow.as_slice());
        if is_debugging() {
            for (peer, traffic) in used.iter().enumerate() {
                eprintln!(
                    "peer {peer:2}: {:4} deliveries, the last after {:5.2} s; copies of the load: {:5.2} sent, {:5.2} received",
                    self.delivered(&[peer]),
                    self.last_delivery(start, &[peer]),
                    copies(traffic.sent, count),
                    copies(traffic.received, count),
                );
            }
        }
        vec![
            (COPIES, copies(sent.clone().sum(), deliveries)),
            (OTHERS_COPIES, copies(received(&others), self.delivered(&others))),
            ("most sent by one peer, copies of the load", copies(sent.max().unwrap(), count)),
        ]
    }
}

/// The processor time of this process.
fn cpu_time() -> Duration {
    nix::time::ClockId::CLOCK_PROCESS_CPUTIME_ID.now().unwrap().into()
}
