//! The HTTP clients at each peer. They connect again and repeat their requests, as programs do.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use harness::client::{Client, resume_stream, value};
use harness::figures::millis;
use harness::spaces::HTTP;
use serde_json::{Value, json};
use tokio::io::AsyncBufReadExt;
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::cases::Case;
use crate::network::{MEMBER, PEERS, PUBLISHER, peer_at};
use crate::tally::{Figure, Tally};

/// Minimum interval between the publisher's requests. Each has the messages that are due.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum payload bytes in one request, below the limit of a body.
const LIST_BYTES: usize = 900_000;
/// Interval of the writes at the publisher's peer.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
/// Interval of the member's messages and writes, and of each peer's locks and polls. These
/// requests measure, and should add little load.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// Pause before a request is repeated.
const RETRY: Duration = Duration::from_millis(50);
/// The first character of the publisher's payloads. No other part of a stream has it.
const MARKER: char = '~';

/// The state that the clients of all peers share.
pub struct Shared {
    case: Case,
    began: Instant,
    is_over: AtomicBool,
    /// Number of the publisher's messages that its peer has accepted.
    accepted: AtomicU64,
    /// The index of the first message after the warm-up.
    first_counted: AtomicU64,
    /// For each peer, the indices of the messages that its subscriber has got.
    received: [Mutex<BTreeSet<u64>>; PEERS],
    pub tallies: [Tally; PEERS],
}

impl Shared {
    pub fn new(case: Case) -> Self {
        Self {
            case,
            began: Instant::now(),
            is_over: AtomicBool::new(false),
            accepted: AtomicU64::new(0),
            first_counted: AtomicU64::new(0),
            received: Default::default(),
            tallies: Default::default(),
        }
    }

    /// Forgets the figures so far. The streams began amid the messages of that time.
    pub fn end_warm_up(&self) {
        self.tallies.iter().for_each(Tally::clear);
        self.first_counted.store(self.accepted.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    /// Lets each client end after its present request. The subscribers go on.
    pub fn end_load(&self) {
        self.is_over.store(true, Ordering::Relaxed);
    }

    fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    /// Number of the messages between a subscriber's first and last one that it has not got.
    pub fn holes(&self, peer: usize) -> u64 {
        let received = self.received[peer].lock().unwrap();
        let Some((first, last)) = received.first().zip(received.last()) else { return 0 };
        let from = self.first_counted.load(Ordering::Relaxed).max(*first);
        (from..*last).filter(|index| !received.contains(index)).count() as u64
    }

    /// Number of the accepted messages after a subscriber's last one.
    pub fn outstanding(&self, peer: usize) -> u64 {
        let next = self.received[peer].lock().unwrap().last().map_or(0, |last| last + 1);
        self.accepted.load(Ordering::Relaxed).saturating_sub(next)
    }
}

/// Starts the clients of a peer, on the runtime of its namespace. Returns those that end with the
/// load.
pub fn start(shared: &Arc<Shared>, peer: usize) -> Vec<JoinHandle<()>> {
    let caller = || Caller { shared: Arc::clone(shared), peer, client: None };
    tokio::spawn(Subscriber::new(Arc::clone(shared), peer).run());
    tokio::spawn(caller().poll_flags());

    let mut clients = vec![tokio::spawn(caller().lock())];
    if peer == PUBLISHER {
        clients.push(tokio::spawn(caller().publish_load()));
        clients.push(tokio::spawn(caller().write(WRITE_INTERVAL)));
    }
    if peer == MEMBER {
        clients.push(tokio::spawn(caller().publish_probes()));
        clients.push(tokio::spawn(caller().write(PROBE_INTERVAL)));
    }
    clients
}

struct Answer {
    status: u16,
    body: Value,
}

impl Answer {
    fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }
}

/// A client that sends one request at a time.
struct Caller {
    shared: Arc<Shared>,
    peer: usize,
    client: Option<Client>,
}

impl Caller {
    fn tally(&self) -> &Tally {
        &self.shared.tallies[self.peer]
    }

    /// Sends a request once. There is no answer if the peer does not listen, or ends meanwhile.
    async fn ask(&mut self, method: &str, path: &str, body: &str) -> Option<Answer> {
        let mut client = match self.client.take() {
            Some(client) => client,
            None => Client::try_connect(HTTP).await.ok()?,
        };
        let (status, body) = client.try_ask(method, path, body).await.ok()?;
        self.client = Some(client);
        Some(Answer { status, body: serde_json::from_slice(&body).unwrap_or_default() })
    }

    /// Repeats a request until it succeeds, and counts its refusals in a figure.
    async fn insist(&mut self, method: &str, path: &str, body: &str, refusals: Figure) -> Value {
        loop {
            match self.ask(method, path, body).await {
                Some(answer) if answer.is_success() => return answer.body,
                Some(_) => self.tally().add(refusals, 1),
                None => {}
            }
            sleep(RETRY).await;
        }
    }

    /// Publishes the messages of the case. A payload has its index and the time of its request.
    async fn publish_load(mut self) {
        let Case { rate, payload_bytes, .. } = self.shared.case;
        let longest_list = (LIST_BYTES / payload_bytes) as u64;
        let mut ticks = ticks(PUBLISH_INTERVAL);
        let mut next = 0;

        while !self.shared.is_over() {
            ticks.tick().await;
            let now = self.shared.began.elapsed();
            let due = 1 + (rate * now.as_secs_f64()) as u64;
            if due == next {
                continue;
            }

            let indices = next..due.min(next + longest_list);
            let payloads: Vec<_> =
                indices.map(|index| payload(index, now, payload_bytes)).collect();
            let body = json!({ "payloads": payloads }).to_string();
            let answer =
                self.ask("POST", "/gossip", &body).await.expect("the publisher's peer runs");
            if !answer.is_success() {
                self.tally().add(Figure::RefusedMessages, 1);
            }

            // The first message of the list has waited longest. A refusal may accept a part.
            let due_at = Duration::from_secs_f64(next as f64 / rate);
            let waited = self.shared.began.elapsed().saturating_sub(due_at);
            self.tally().raise(Figure::PublisherDelay, millis(waited));
            next += answer.body["accepted"].as_u64().unwrap_or(0);
            self.shared.accepted.store(next, Ordering::Relaxed);
        }
    }

    /// Publishes a few messages, which the subscribers ignore.
    async fn publish_probes(mut self) {
        let mut ticks = ticks(PROBE_INTERVAL);
        while !self.shared.is_over() {
            ticks.tick().await;
            let began = Instant::now();
            self.insist("POST", "/gossip", r#"{"payload":"probe"}"#, Figure::RefusedMessages).await;
            self.tally().raise(Figure::PublisherDelay, millis(began.elapsed()));
        }
    }

    async fn write(mut self, interval: Duration) {
        let path = format!("/kvs/of-{}?copies=2", self.peer);
        let body = json!({ "value": value(100) }).to_string();
        let mut ticks = ticks(interval);
        while !self.shared.is_over() {
            ticks.tick().await;
            let began = Instant::now();
            self.insist("PUT", &path, &body, Figure::RefusedWrites).await;
            self.tally().raise(Figure::WriteDelay, millis(began.elapsed()));
        }
    }

    /// Holds one lock all the time, whose loss the log shows. Takes and releases a second one.
    async fn lock(mut self) {
        // A first claim shows that the peer is ready for the one whose connection holds the lock.
        let held = format!("/claims/held-by-{}?wait=1m", self.peer);
        self.insist("PUT", &format!("{held}&ttl=500ms"), "", Figure::RefusedLocks).await;
        let holder = Client::connect(HTTP).await;
        let _held = holder.into_stream_of("PUT", &format!("{held}&hold=connection")).await;

        // The others take turns with one lock. If the member did too, their delay would depend on
        // whether it holds the lock at the moment of the event.
        let name = if self.peer == MEMBER { "of-member" } else { "of-others" };
        let take = format!("/claims/{name}?wait=1m&ttl=5s");
        let mut ticks = ticks(PROBE_INTERVAL);
        while !self.shared.is_over() {
            ticks.tick().await;
            let began = Instant::now();
            let grant = self.insist("PUT", &take, "", Figure::RefusedLocks).await;
            self.tally().raise(Figure::LockDelay, millis(began.elapsed()));

            let release = format!("/claims/{name}?token={}", grant["token"]);
            if self.ask("DELETE", &release, "").await.is_some_and(|answer| !answer.is_success()) {
                self.tally().add(Figure::RefusedLocks, 1);
            }
        }
    }

    /// Records whether this peer ceases to be ready, and which members it names as slow.
    async fn poll_flags(mut self) {
        let mut was_ready = false;
        let mut ticks = ticks(PROBE_INTERVAL);
        loop {
            ticks.tick().await;
            let is_ready = self.ask("GET", "/ready", "").await.map(|answer| answer.is_success());
            if was_ready && is_ready == Some(false) {
                self.tally().flag(Figure::Unready);
            }
            was_ready = is_ready == Some(true);

            let Some(slow) = self.ask("GET", "/slow-members", "").await else { continue };
            for member in slow.body["members"].as_array().into_iter().flatten() {
                let peer = member["address"].as_str().and_then(peer_at).expect("a peer's address");
                self.shared.tallies[peer].flag(Figure::Slow);
            }
        }
    }
}

/// Ticks that do not catch up after a delay.
fn ticks(period: Duration) -> tokio::time::Interval {
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

fn payload(index: u64, requested: Duration, bytes: usize) -> String {
    let head = format!("{MARKER}{index} {} ", requested.as_micros());
    let padding = value(bytes - head.len());
    head + &padding
}

/// A client of the stream of messages, which resumes after a restart of its peer.
struct Subscriber {
    shared: Arc<Shared>,
    peer: usize,
    last_id: String,
}

impl Subscriber {
    fn new(shared: Arc<Shared>, peer: usize) -> Self {
        Self { shared, peer, last_id: String::new() }
    }

    async fn run(mut self) {
        loop {
            // A stream fails or ends while the peer starts or stops.
            let _ = self.read_stream().await;
            sleep(RETRY).await;
        }
    }

    async fn read_stream(&mut self) -> io::Result<()> {
        let mut stream = resume_stream(HTTP, "/gossip?watch=true", &self.last_id).await?;
        let mut event = String::new();
        while stream.read_line(&mut event).await? > 0 {
            if event.ends_with("\n\n") {
                self.record(&event);
                event.clear();
            }
        }
        Ok(())
    }

    /// Records a whole event of the stream.
    fn record(&mut self, event: &str) {
        let field = |name| event.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        if let Some(id) = field("id:") {
            id.clone_into(&mut self.last_id);
        }
        let Some(data) = field("data:") else { return };
        let tally = &self.shared.tallies[self.peer];

        if field("event:") == Some("missed") {
            match serde_json::from_str::<Value>(data).unwrap()["missed"].as_u64() {
                Some(count) => tally.add(Figure::MissedInStream, count),
                None => tally.add(Figure::GapsOfUnknownSize, 1),
            }
        } else if let Some((_, payload)) = data.split_once(MARKER) {
            let mut numbers = payload.split(' ').map(|word| word.parse::<u64>().unwrap());
            let index = numbers.next().unwrap();
            let requested = Duration::from_micros(numbers.next().unwrap());

            self.shared.received[self.peer].lock().unwrap().insert(index);
            tally.raise(Figure::SubscriberDelay, millis(self.shared.began.elapsed() - requested));
            if data.contains(r#""incomplete":true"#) {
                tally.add(Figure::Incomplete, 1);
            }
        }
    }
}
