//! The largest burst of messages of 128 bytes that a slow subscriber at another node gets whole.
//! Both systems have their default limits.

use std::path::Path;
use std::time::{Duration, Instant};

use harness::client::Client;
use harness::load::{Kind, PAYLOADS, Worker};
use harness::subscribers::MARKER;
use harness::{Cluster, Launch};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, sleep_until, timeout};

use crate::nats::{self, Mode};

/// Time for which the subscriber works on each message.
const WORK: Duration = Duration::from_micros(100);
/// Number of messages in the first burst. It doubles until a burst is not whole.
const FIRST_BURST: u64 = 16_000;
/// Number of messages in the largest burst that is tried.
const LAST_BURST: u64 = 128 * FIRST_BURST;
/// Number of times that the range between a whole burst and a larger one is halved.
const BISECTIONS: usize = 3;
/// Time in which the end of a burst reaches the subscriber's node.
const SPREADING: Duration = Duration::from_millis(500);
/// Time without a byte after which the rest of a burst counts as lost.
const SILENCE: Duration = Duration::from_secs(2);

pub async fn of_peers(launch: &Launch) -> f64 {
    largest(async |burst| {
        let cluster = Cluster::start(launch, 2).await;
        let subscriber = Client::connect(cluster.peers[1].addr).await;
        let stream = subscriber.into_stream("/gossip?watch=true").await;
        let mut publisher = Worker::connect(cluster.peers[0].addr, 0, Kind::PublishMany).await;
        is_whole(stream, b'{', burst, async || publisher.step().await).await
    })
    .await
}

pub async fn of_nats(scratch: &Path) -> f64 {
    largest(async |burst| {
        let (_running, servers) = nats::start(scratch, 2, Mode::Plain).await;
        let stream = nats::connect(servers[1], "SUB t 1\r\n").await;
        let mut publisher = nats::connect(servers[0], "").await;
        sleep(nats::SETTLING).await;

        let batch = nats::publish_command("t", 128).repeat(PAYLOADS);
        let publish = async || {
            publisher.write_all(batch.as_bytes()).await.unwrap();
            PAYLOADS as u64
        };
        is_whole(stream, MARKER, burst, publish).await
    })
    .await
}

/// Searches for the largest burst that `is_whole`.
async fn largest(is_whole: impl AsyncFn(u64) -> bool) -> f64 {
    let mut whole = 0;
    let mut too_large = FIRST_BURST;
    while is_whole(too_large).await {
        if too_large == LAST_BURST {
            return LAST_BURST as f64;
        }
        whole = too_large;
        too_large *= 2;
    }

    for _ in 0..BISECTIONS {
        let middle = whole.midpoint(too_large);
        if is_whole(middle).await {
            whole = middle;
        } else {
            too_large = middle;
        }
    }
    whole as f64
}

/// Whether a subscriber gets all messages of a burst. Each has the byte `marker` once in the
/// stream, and `publish` returns the number of messages that it has sent.
async fn is_whole(
    stream: TcpStream,
    marker: u8,
    burst: u64,
    mut publish: impl AsyncFnMut() -> u64,
) -> bool {
    let mut subscriber = Subscriber { stream, marker, received: 0 };
    let mut sent = 0;
    let publish_all = async {
        while sent < burst {
            sent += publish().await;
        }
        sleep(SPREADING).await;
    };
    tokio::select! {
        () = publish_all => {}
        () = subscriber.read_slowly() => return false,
    }

    // From here on its backlog only shrinks. So it reads the rest at once, which saves minutes.
    while subscriber.received < sent && timeout(SILENCE, subscriber.read()).await == Ok(true) {}
    subscriber.received == sent
}

struct Subscriber {
    stream: TcpStream,
    marker: u8,
    received: u64,
}

impl Subscriber {
    /// Reads and counts some messages. False if the server has closed the connection. Cancel safe.
    async fn read(&mut self) -> bool {
        let mut buffer = [0; 16 << 10];
        let Ok(length @ 1..) = self.stream.read(&mut buffer).await else { return false };
        let markers = buffer[..length].iter().filter(|byte| **byte == self.marker);
        self.received += markers.count() as u64;
        true
    }

    /// Reads with `WORK` for each message, until the server closes the connection.
    async fn read_slowly(&mut self) {
        let began = Instant::now();
        while self.read().await {
            sleep_until((began + WORK * self.received as u32).into()).await;
        }
    }
}
