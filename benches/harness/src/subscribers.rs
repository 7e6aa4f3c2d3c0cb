//! Publishers and a subscriber at each server, so that any system with streams over TCP does the
//! same work.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::timeout;

/// The byte that each payload has once, and that no stream has anywhere else.
pub const MARKER: u8 = b'~';
/// Time after which a message that has not reached a subscriber counts as lost.
const PATIENCE: Duration = Duration::from_secs(10);

/// The number of messages that each subscriber has received.
type Counts = Vec<u64>;

/// A payload of this size with the [`MARKER`].
pub fn payload(bytes: usize) -> String {
    format!("{}{}", char::from(MARKER), "p".repeat(bytes - 1))
}

/// Returns the messages a second that reach all subscribers.
///
/// Each of the `publishers` is called again and again, and returns the number of messages that it
/// has sent. They pause while they are `window` messages ahead of a subscriber, because both
/// rumormill and NATS give up on a subscriber that lags too far.
///
/// # Panics
///
/// Unless each subscriber receives exactly as many messages as were sent.
pub async fn rate(
    streams: Vec<TcpStream>,
    publishers: Vec<impl AsyncFnMut() -> u64 + 'static>,
    window: u64,
    time: Duration,
) -> f64 {
    let received = watch::Sender::new(vec![0; streams.len()]);
    let mut readers = JoinSet::new();
    for (index, stream) in streams.into_iter().enumerate() {
        readers.spawn(count_markers(stream, index, received.clone()));
    }

    let began = Instant::now();
    let sent = Rc::new(Cell::new(0));
    let publishing = LocalSet::new();
    let mut tasks = JoinSet::new();
    for mut publish in publishers {
        let sent = Rc::clone(&sent);
        let mut progress = received.subscribe();
        let repeat = async move {
            while began.elapsed() < time {
                let count = publish().await;
                sent.set(sent.get() + count);
                wait_for_all(&mut progress, sent.get().saturating_sub(window)).await;
            }
        };
        tasks.spawn_local_on(repeat, &publishing);
    }
    publishing.run_until(tasks.join_all()).await;

    let sent = sent.get();
    wait_for_all(&mut received.subscribe(), sent).await;
    let counts = received.borrow();
    assert!(counts.iter().all(|count| *count == sent), "sent {sent}, received {:?}", *counts);
    sent as f64 / began.elapsed().as_secs_f64()
}

/// Counts the messages in the stream of the subscriber with this index.
async fn count_markers(mut stream: TcpStream, index: usize, received: watch::Sender<Counts>) {
    let mut buffer = vec![0; 1 << 16];
    while let Ok(length @ 1..) = stream.read(&mut buffer).await {
        let count: u32 = buffer[..length].iter().map(|byte| u32::from(*byte == MARKER)).sum();
        received.send_modify(|counts| counts[index] += u64::from(count));
    }
}

/// Waits until each subscriber has received this many messages.
async fn wait_for_all(progress: &mut watch::Receiver<Counts>, wanted: u64) {
    let arrival = progress.wait_for(|counts| counts.iter().all(|count| *count >= wanted));
    let has_arrived = timeout(PATIENCE, arrival).await.is_ok();
    assert!(has_arrived, "a gap: waited for {wanted} messages, received {:?}", *progress.borrow());
}
