//! One publisher and a subscriber at each server, so that any system with streams over TCP does the same work.

use std::time::{Duration, Instant};

use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::load::PAYLOADS;

/// Number of messages by which the publisher may be ahead. Both rumormill and NATS give up on a subscriber that lags too far.
const WINDOW: u64 = 16 * PAYLOADS as u64;

/// Returns the messages a second that reach all subscribers. Each message has the byte `marker` once in their streams, and
/// `publish` returns the number of messages that it has sent.
pub async fn rate(
    streams: Vec<TcpStream>,
    marker: u8,
    time: Duration,
    mut publish: impl AsyncFnMut() -> u64,
) -> f64 {
    let (received, mut readers) = (watch::Sender::new(vec![0; streams.len()]), JoinSet::new());
    for (index, mut stream) in streams.into_iter().enumerate() {
        let received = received.clone();
        readers.spawn(async move {
            let mut buffer = vec![0; 1 << 16];
            while let Ok(length @ 1..) = stream.read(&mut buffer).await {
                let count: u32 =
                    buffer[..length].iter().map(|byte| u32::from(*byte == marker)).sum();
                received.send_modify(|counts| counts[index] += u64::from(count));
            }
        });
    }
    let everywhere = |counts: &Vec<u64>| *counts.iter().min().unwrap();
    let (began, mut sent, mut progress) = (Instant::now(), 0, received.subscribe());
    while began.elapsed() < time {
        sent += publish().await;
        let has_room = progress.wait_for(|counts| sent < everywhere(counts) + WINDOW);
        tokio::time::timeout(time, has_room).await.expect("the messages arrive").unwrap();
    }
    everywhere(&received.borrow()) as f64 / began.elapsed().as_secs_f64()
}
