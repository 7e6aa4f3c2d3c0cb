//! A load generator: up to thousands of HTTP clients that send the same request, on one thread.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, copy_buf, sink};
use tokio::net::{TcpSocket, TcpStream};
use tokio::runtime::{Builder, Runtime};

use crate::support::process::allow_many_files;
use crate::support::wait::until;

/// A JSON array of small objects, 900 kB long. Different values of `edition` give different arrays.
pub fn document(edition: usize) -> Value {
    (0..18_000)
        .map(|id| json!({ "id": id + edition, "name": format!("record {id:06}"), "ok": true }))
        .collect()
}

/// The bytes of a request such as `GET /kvs`.
pub fn request(line: &str, body: &str) -> Vec<u8> {
    format!("{line} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}", body.len())
        .into()
}

/// What each client of a crowd does.
#[derive(Clone, Copy)]
pub enum Manner {
    /// It reads each answer, and sends the request again. After a refusal it obeys `Retry-After`.
    Repeats,
    /// It reads one answer to its end, such as a stream of events.
    Listens,
    /// It reads the headers of its answer, and never the body.
    Pauses,
    /// It reads nothing, and keeps its connection open.
    Waits,
}

#[derive(Default)]
struct Counts {
    /// Clients that have sent their request, or have lost their connection.
    started: AtomicUsize,
    /// Successful answers that have begun.
    served: AtomicUsize,
    /// Bytes of successful answers, counted with each head and each chunk.
    served_bytes: AtomicUsize,
    refused: AtomicUsize,
    /// Answers that are neither a success nor a 503 with `Retry-After`.
    wrong: AtomicUsize,
    /// Clients whose answer or connection has ended.
    ended: AtomicUsize,
}

/// Clients that run until this is dropped.
pub struct Crowd {
    _runtime: Runtime,
    counts: Arc<Counts>,
}

impl Crowd {
    /// Starts clients, and waits until each has sent its request.
    pub fn start(peer: SocketAddr, size: usize, manner: Manner, request: Vec<u8>) -> Self {
        allow_many_files();
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (counts, request) = (Arc::new(Counts::default()), Arc::<[u8]>::from(request));
        for _ in 0..size {
            let socket = TcpSocket::new_v4().unwrap();
            // Large buffers of so many clients would exhaust the memory that the system has for TCP.
            socket.set_recv_buffer_size(32 << 10).unwrap();
            socket.set_send_buffer_size(32 << 10).unwrap();
            let stream = runtime.block_on(socket.connect(peer)).unwrap();
            let (request, counts) = (Arc::clone(&request), Arc::clone(&counts));
            runtime.spawn(async move {
                client(stream, manner, &request, &counts).await;
                counts.ended.fetch_add(1, Ordering::Relaxed);
            });
        }
        until("all clients have started", || {
            (counts.started.load(Ordering::Relaxed) == size).then_some(())
        });
        Self { _runtime: runtime, counts }
    }

    /// Number of answers that were a success.
    pub fn served(&self) -> usize {
        self.counts.served.load(Ordering::Relaxed)
    }

    /// Bytes of those answers. They show progress also while each client is in the middle of a long answer.
    pub fn served_bytes(&self) -> usize {
        self.counts.served_bytes.load(Ordering::Relaxed)
    }

    pub fn refused(&self) -> usize {
        self.counts.refused.load(Ordering::Relaxed)
    }

    pub fn ended(&self) -> usize {
        self.counts.ended.load(Ordering::Relaxed)
    }

    pub fn wrong(&self) -> usize {
        self.counts.wrong.load(Ordering::Relaxed)
    }
}

/// Runs one client, and counts its answers. Returns when the connection closes, or a listener has its whole answer.
async fn client(stream: TcpStream, manner: Manner, request: &[u8], counts: &Counts) -> Option<()> {
    let mut stream = BufReader::with_capacity(32 << 10, stream);
    // A busy peer may not read a long body for a while, so a client counts as started after its first KiB.
    let (start, rest) = request.split_at(request.len().min(1_024));
    let sent = stream.write_all(start).await;
    counts.started.fetch_add(1, Ordering::Relaxed);
    sent.ok()?;
    stream.write_all(rest).await.ok()?;
    if let Manner::Waits = manner {
        return std::future::pending().await;
    }
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head).await.ok()? == 0 {
                return None;
            }
        }
        let retry_after = head.lines().find_map(|line| line.strip_prefix("retry-after: "));
        let is_refused = head.starts_with("HTTP/1.1 503") && retry_after.is_some();
        let is_served = head.starts_with("HTTP/1.1 2");
        let count = match (is_served, is_refused) {
            (true, _) => &counts.served,
            (_, true) => &counts.refused,
            _ => &counts.wrong,
        };
        count.fetch_add(1, Ordering::Relaxed);
        let count_bytes = |bytes| {
            if is_served {
                counts.served_bytes.fetch_add(bytes, Ordering::Relaxed);
            }
        };
        count_bytes(head.len());
        if let Manner::Pauses = manner {
            return std::future::pending().await;
        }
        skip_body(&mut stream, &head, count_bytes).await?;
        if let Manner::Listens = manner {
            return None;
        }
        if let Some(seconds) = retry_after {
            tokio::time::sleep(Duration::from_secs(seconds.parse().unwrap())).await;
        }
        stream.write_all(request).await.ok()?;
    }
}

/// Reads a body, and passes its length or that of each chunk to `count_bytes`.
async fn skip_body(
    stream: &mut BufReader<TcpStream>,
    head: &str,
    count_bytes: impl Fn(usize),
) -> Option<()> {
    if let Some(length) = head.lines().find_map(|line| line.strip_prefix("content-length: ")) {
        let length = length.parse().unwrap();
        skip(stream, length).await?;
        count_bytes(length);
        return Some(());
    }
    loop {
        let mut line = String::new();
        stream.read_line(&mut line).await.ok()?;
        let length = usize::from_str_radix(line.trim(), 16).ok()?;
        skip(stream, length + "\r\n".len()).await?;
        count_bytes(length);
        if length == 0 {
            return Some(());
        }
    }
}

async fn skip(stream: &mut BufReader<TcpStream>, bytes: usize) -> Option<()> {
    let bytes = bytes as u64;
    (copy_buf(&mut stream.take(bytes), &mut sink()).await.ok()? == bytes).then_some(())
}
