//! Subscribers that behave as programs do: they work on each message, pause, go away, or go back.
//! Each has to get all messages of its topics, whatever is published on the others.

use std::sync::Arc;
use std::time::Duration;

use harness::client::resume_stream;
use harness::spaces::HTTP;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncBufReadExt, BufReader, copy_buf, sink};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::clients::{STUCK, Shared, Stamp};
use super::drawn_load::{Load, Publisher, Subscriber};

/// Bytes by which a subscriber may be behind, according to the contract.
const PROMISED_BYTES: u64 = 64 << 20;
/// Bytes of its topic by which a stream may go back, according to the contract.
const READ_BYTES: u64 = 32 << 20;
/// Bytes that each message counts beside its payload.
const OVERHEAD: u64 = 200;
/// Least time for which a slow program sleeps. Timers cannot measure the work on one message.
const LEAST_SLEEP: Duration = Duration::from_millis(5);

/// The topic of the messages of a peer.
pub fn topic_of(peer: usize) -> String {
    format!("t{peer}")
}

#[derive(Clone, Copy, Debug)]
enum Manner {
    /// It works for this time on each message.
    Slow(Duration),
    /// After its first message it reads nothing for this time.
    Pauses(Duration),
    /// After its first message it closes its stream, and resumes after this time.
    Resumes(Duration),
    /// It receives messages for this time, as do streams of the other topics at its peer. Then it
    /// resumes after its first message, which is the only one that it has finished.
    GoesBack(Duration),
}

#[derive(Clone, Copy, Debug)]
pub struct Program {
    pub peer: usize,
    /// The peer whose topic it follows. None follows all topics.
    publisher: Option<usize>,
    manner: Manner,
}

/// The messages and gaps that a program has got.
#[derive(Default)]
pub struct Outcome {
    /// Number of its messages that it has not got.
    pub lacking: u64,
    /// Number of the events `missed`.
    pub gaps: u64,
    pub subscriber: Subscriber,
}

/// The loads that are made for one kind of program, with their names.
pub fn named() -> Vec<(&'static str, Load, Vec<Program>)> {
    let slow = Manner::Slow(Duration::from_micros(100));
    let slow = Program { peer: 0, publisher: None, manner: slow };

    let mut alerts = Load::flood(3, 1, 45_000, 1_000);
    alerts.publishers[0].rate = Some(3_000.0);
    alerts.publishers.push(Publisher { peer: 1, count: 60, sizes: vec![100], rate: Some(4.0) });
    let away = Manner::Resumes(Duration::from_secs(10));
    let away = Program { peer: 0, publisher: Some(1), manner: away };

    // The message list no longer has the first messages when the program goes back.
    let jobs = Load::flood(4, 3, 20_000, 900).with_rate(2_000.0);
    let back = Manner::GoesBack(Duration::from_secs(15));
    let back = Program { peer: 0, publisher: Some(1), manner: back };

    vec![
        ("slow-program", Load::flood(2, 1, 100_000, 200), vec![slow]),
        ("away-beside-a-busy-topic", alerts, vec![away]),
        ("back-beside-other-topics", jobs, vec![back]),
        ("long-floods", Load::flood(4, 3, 150_000, 128), Vec::new()),
    ]
}

/// Draws a program for each peer of a load. None of them wants more than it may be behind.
pub fn draw(number: u64, load: &Load) -> Vec<Program> {
    let rng = &mut SmallRng::seed_from_u64(number ^ 0x7072_6f67);
    let mut choices: Vec<_> = (0..load.peers()).map(Some).chain([None]).collect();
    choices.retain(|publisher| bytes_of(load, *publisher) <= PROMISED_BYTES);

    let mut programs = Vec::new();
    for peer in 0..load.peers() {
        let publisher = *choices.choose(rng).unwrap();
        let time = Duration::from_millis(rng.random_range(1_000..15_000));
        let for_each_message = time / count_of(load, publisher) as u32;
        let mut manners =
            vec![Manner::Slow(for_each_message), Manner::Pauses(time), Manner::Resumes(time)];
        if bytes_of(load, publisher) <= READ_BYTES {
            manners.push(Manner::GoesBack(time));
        }
        programs.push(Program { peer, publisher, manner: *manners.choose(rng).unwrap() });
    }
    programs
}

/// The publisher at this peer, or all of them.
fn selected(load: &Load, peer: Option<usize>) -> impl Iterator<Item = &Publisher> {
    load.publishers.iter().filter(move |publisher| peer.is_none_or(|peer| peer == publisher.peer))
}

fn count_of(load: &Load, peer: Option<usize>) -> u64 {
    selected(load, peer).map(|publisher| publisher.count).sum()
}

fn bytes_of(load: &Load, peer: Option<usize>) -> u64 {
    let of_publisher = |publisher: &Publisher| {
        (0..publisher.count).map(|index| publisher.size_of(index) as u64 + OVERHEAD).sum::<u64>()
    };
    selected(load, peer).map(of_publisher).sum()
}

impl Program {
    async fn connect(&self, last_id: &str) -> BufReader<TcpStream> {
        let filter = self.publisher.map(|peer| format!("&topic={}", topic_of(peer)));
        let path = format!("/gossip?watch=true&old=true{}", filter.unwrap_or_default());
        resume_stream(HTTP, &path, last_id).await.unwrap()
    }

    /// Receives this program's stream, and one of each other topic, for some time.
    async fn receive_with_others(&self, own: BufReader<TcpStream>, load: &Load, time: Duration) {
        let mut streams = vec![own];
        for publisher in (0..load.peers()).map(Some).filter(|other| *other != self.publisher) {
            streams.push(Self { publisher, ..*self }.connect("").await);
        }

        // The tasks end when the set is dropped.
        let mut receiving = JoinSet::new();
        for mut stream in streams {
            receiving.spawn(async move { copy_buf(&mut stream, &mut sink()).await });
        }
        sleep(time).await;
    }

    /// Reads until the last message of each wanted publisher has come, or nothing comes any more.
    pub async fn run(self, shared: Arc<Shared>) -> Outcome {
        let mut unfinished: Vec<_> = selected(&shared.load, self.publisher).collect();
        let mut outcome = Outcome::default();
        let mut stream = self.connect("").await;
        let mut last_id = String::new();
        let mut unslept = Duration::ZERO;

        while !unfinished.is_empty() {
            let next = next_message(&mut stream, &mut last_id, &mut outcome);
            let Ok(Stamp { peer, index, .. }) = timeout(STUCK, next).await else { break };
            unfinished.retain(|publisher| publisher.peer != peer || index + 1 < publisher.count);

            let is_first = outcome.subscriber.received == 1;
            match self.manner {
                Manner::Slow(work) => {
                    unslept += work;
                    if unslept >= LEAST_SLEEP {
                        sleep(std::mem::take(&mut unslept)).await;
                    }
                }
                Manner::Pauses(time) if is_first => sleep(time).await,
                Manner::Resumes(time) if is_first => {
                    drop(stream);
                    sleep(time).await;
                    stream = self.connect(&last_id).await;
                }
                Manner::GoesBack(time) if is_first => {
                    self.receive_with_others(stream, &shared.load, time).await;
                    stream = self.connect(&last_id).await;
                }
                Manner::Pauses(_) | Manner::Resumes(_) | Manner::GoesBack(_) => {}
            }
        }

        let wanted = count_of(&shared.load, self.publisher);
        outcome.lacking = wanted.saturating_sub(outcome.subscriber.received);
        outcome
    }
}

/// Reads a stream up to its next message, and counts that and the gaps before it.
async fn next_message(
    stream: &mut BufReader<TcpStream>,
    last_id: &mut String,
    outcome: &mut Outcome,
) -> Stamp {
    let mut line = String::new();
    loop {
        line.clear();
        assert!(stream.read_line(&mut line).await.unwrap() > 0, "the peer has ended a stream");

        if let Some(id) = line.strip_prefix("id:") {
            id.trim().clone_into(last_id);
        } else if line.starts_with("event: missed") {
            outcome.gaps += 1;
        } else if let Some(stamp) = Stamp::in_line(&line) {
            outcome.subscriber.receive(stamp.peer, stamp.index, stamp.is_flagged);
            return stamp;
        }
    }
}
