//! The HTTP clients at one peer: its publisher, its writer, and a subscriber whose stream breaks and resumes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use harness::client::{Client, resume_stream, value};
use harness::spaces::HTTP;
use serde_json::Value;
use tokio::io::AsyncBufReadExt;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::drawn_load::{Load, Publisher, Subscriber, Writer};
use super::programs::topic_of;

/// Maximum number of payloads in one request, and their bytes.
const LIST: usize = 500;
const LIST_BYTES: usize = 900_000;
/// Time after which a stream is broken off.
const STREAM_TIME: Duration = Duration::from_secs(5);
/// Time without a message after which a subscriber gives up.
pub const STUCK: Duration = Duration::from_secs(40);

pub struct Shared {
    pub load: Load,
    pub began: Instant,
    /// Number of the messages that all peers have accepted.
    pub accepted: AtomicU64,
}

/// The publisher's header at the start of a payload, and the flag of its delivery.
pub struct Stamp {
    pub peer: usize,
    pub index: u64,
    /// The time from the start to its request.
    pub requested: Duration,
    pub is_flagged: bool,
}

impl Stamp {
    /// The stamp in a line of a stream, if that has a message.
    pub fn in_line(line: &str) -> Option<Self> {
        let (_, payload) = line.split_once('~')?;
        let mut numbers = payload.split(' ').map(|word| word.parse::<u64>().unwrap());
        Some(Self {
            peer: numbers.next()? as usize,
            index: numbers.next()?,
            requested: Duration::from_millis(numbers.next()?),
            is_flagged: line.contains("\"incomplete\":true"),
        })
    }
}

#[derive(Default)]
pub struct Report {
    pub subscriber: Subscriber,
    /// The longest time from a request to the delivery of its message.
    pub latest: Duration,
    /// The time from the start to the last delivery.
    pub ended: Duration,
}

pub fn start(shared: &Arc<Shared>, peer: usize) -> JoinHandle<Report> {
    for publisher in shared.load.publishers.iter().filter(|publisher| publisher.peer == peer) {
        tokio::spawn(publish(Arc::clone(shared), publisher.clone()));
    }
    if let Some(writer) = shared.load.writer.filter(|writer| writer.peer == peer) {
        tokio::spawn(write(Arc::clone(shared), writer));
    }
    tokio::spawn(subscribe(Arc::clone(shared)))
}

async fn publish(shared: Arc<Shared>, publisher: Publisher) {
    let (mut client, mut next) = (Client::connect(HTTP).await, 0);
    let most = LIST.min(LIST_BYTES / publisher.sizes.iter().max().unwrap());
    while next < publisher.count {
        let now = shared.began.elapsed();
        let payload = |index| {
            let head = format!("~{} {index} {} ", publisher.peer, now.as_millis());
            format!("\"{head}{}\"", "x".repeat(publisher.size_of(index) - head.len()))
        };
        let payloads: Vec<String> = (next..publisher.due_by(now)).take(most).map(payload).collect();
        if !payloads.is_empty() {
            let topic = topic_of(publisher.peer);
            let body = format!("{{\"topic\":\"{topic}\",\"payloads\":[{}]}}", payloads.join(","));
            let (_, answer) = client.ask("POST", "/gossip", &body).await;
            let accepted =
                serde_json::from_slice::<Value>(&answer).unwrap()["accepted"].as_u64().unwrap_or(0);
            next += accepted;
            shared.accepted.fetch_add(accepted, Ordering::Relaxed);
        }
        if payloads.len() < most {
            sleep(Duration::from_millis(50)).await;
        }
    }
}

async fn write(shared: Arc<Shared>, writer: Writer) {
    let (mut client, body) =
        (Client::connect(HTTP).await, format!("{{\"value\":\"{}\"}}", value(writer.bytes)));
    for key in (0..writer.keys).cycle() {
        if shared.accepted.load(Ordering::Relaxed) == shared.load.messages() {
            return;
        }
        client.ask("PUT", &format!("/kvs/{key}"), &body).await;
        sleep(writer.interval).await;
    }
}

async fn subscribe(shared: Arc<Shared>) -> Report {
    let (mut report, mut last_id) = (Report::default(), String::new());
    while shared.began.elapsed() < report.ended + STUCK
        && timeout(STREAM_TIME, read_stream(&shared, &mut report, &mut last_id)).await.is_err()
    {
    }
    report
}

/// Reads the messages after `last_id` until all have come.
async fn read_stream(shared: &Shared, report: &mut Report, last_id: &mut String) {
    let mut stream = resume_stream(HTTP, "/gossip?watch=true&old=true", last_id).await.unwrap();
    let (mut line, mut id, all) = (String::new(), String::new(), shared.load.messages());
    while report.subscriber.received < all {
        line.clear();
        assert!(stream.read_line(&mut line).await.unwrap() > 0, "the peer has ended a stream");
        if let Some(text) = line.strip_prefix("id:") {
            text.trim().clone_into(&mut id);
        } else if let Some(stamp) = Stamp::in_line(&line) {
            report.subscriber.receive(stamp.peer, stamp.index, stamp.is_flagged);
            report.ended = shared.began.elapsed();
            report.latest = report.latest.max(report.ended - stamp.requested);
            last_id.clone_from(&id);
        }
    }
}
