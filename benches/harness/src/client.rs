//! An HTTP client of the store that uses little processor time, since it shares the machine with
//! the measured processes.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// Time in which a process has to start. It allows for callgrind.
pub(crate) const START_TIME: Duration = Duration::from_secs(120);

/// A connection that is kept open between requests.
pub struct Client {
    stream: TcpStream,
    buffer: Vec<u8>,
    /// Bytes of the requests and answers, without TCP/IP headers.
    pub bytes: u64,
}

impl Client {
    pub async fn connect(addr: SocketAddr) -> Self {
        Self::try_connect(addr).await.unwrap()
    }

    pub async fn try_connect(addr: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect(addr).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream, buffer: Vec::new(), bytes: 0 })
    }

    /// Sends a request and returns status and body.
    pub async fn ask(&mut self, method: &str, path: &str, body: &str) -> (u16, Vec<u8>) {
        self.try_ask(method, path, body).await.unwrap()
    }

    /// The same as [`Self::ask`], for a server that may end.
    pub async fn try_ask(
        &mut self,
        method: &str,
        path: &str,
        body: &str,
    ) -> io::Result<(u16, Vec<u8>)> {
        let length = body.len();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        self.stream.write_all(request.as_bytes()).await?;
        self.buffer.clear();
        loop {
            self.read_more().await?;
            let Some(end) = self.buffer.windows(4).position(|four| four == b"\r\n\r\n") else {
                continue;
            };
            let head = std::str::from_utf8(&self.buffer[..end]).unwrap();
            let status = head[9..12].parse().unwrap();
            let length = head.lines().find_map(|line| {
                let (name, value) = line.split_once(':')?;
                name.eq_ignore_ascii_case("content-length").then(|| value.trim().parse().unwrap())
            });
            let all = end + 4 + length.unwrap_or(0_usize);
            while self.buffer.len() < all {
                self.read_more().await?;
            }
            self.bytes += (request.len() + all) as u64;
            return Ok((status, self.buffer[end + 4..all].to_vec()));
        }
    }

    async fn read_more(&mut self) -> io::Result<()> {
        match self.stream.read_buf(&mut self.buffer).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// Requests a stream, and returns the connection once its answer has begun.
    pub async fn into_stream(self, path: &str) -> TcpStream {
        self.into_stream_of("GET", path).await
    }

    /// As [`Client::into_stream`], with any method.
    pub async fn into_stream_of(mut self, method: &str, path: &str) -> TcpStream {
        let request = format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
        self.stream.write_all(request.as_bytes()).await.unwrap();
        self.stream.read_buf(&mut self.buffer).await.unwrap();
        assert!(self.buffer.starts_with(b"HTTP/1.1 200"));
        self.stream
    }

    /// Writes a value in the protocol of `server`: `Redis`, or otherwise rumormill. `gossip` publishes it.
    async fn write(&mut self, server: &str, key: &str, value: &str) {
        let (method, path, body) = match server {
            "Redis" => {
                self.stream.write_all(format!("SET {key} {value}\r\n").as_bytes()).await.unwrap();
                let mut answer = [0; 64];
                let length = self.stream.read(&mut answer).await.unwrap();
                return assert_eq!(&answer[..length], b"+OK\r\n");
            }
            "gossip" => {
                let body = format!(r#"{{"payload":"{value}"}}"#);
                while self.ask("POST", "/gossip", &body).await.0 != 202 {}
                return;
            }
            _ => ("PUT", format!("/kvs/{key}"), format!(r#"{{"value":"{value}"}}"#)),
        };
        assert!(matches!(self.ask(method, &path, &body).await.0, 200 | 201));
    }

    /// Writes a value with the metadata of `seen`. Returns the new metadata.
    pub async fn put(&mut self, key: &str, value: &str, seen: &Value) -> Value {
        let body = format!("{{\"value\":\"{value}\",\"causal-metadata\":{seen}}}");
        let (status, body) = self.ask("PUT", &format!("/kvs/{key}"), &body).await;
        assert!(matches!(status, 200 | 201), "{status}: {}", String::from_utf8_lossy(&body));
        let mut body: Value = serde_json::from_slice(&body).unwrap();
        body["causal-metadata"].take()
    }
}

/// Requests a stream of events from the one after `last_id`. An empty id begins a new stream. The
/// lines of the answer's head come first.
pub async fn resume_stream(
    addr: SocketAddr,
    path: &str,
    last_id: &str,
) -> io::Result<BufReader<TcpStream>> {
    let mut stream = TcpStream::connect(addr).await?;

    // The answer to this version has no chunks.
    let request =
        format!("GET {path} HTTP/1.0\r\nHost: localhost\r\nLast-Event-ID: {last_id}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;

    Ok(BufReader::with_capacity(1 << 18, stream))
}

/// The body of the answer to a GET, if the process listens and answers with 200.
pub async fn try_get(addr: SocketAddr, path: &str) -> Option<String> {
    let (mut stream, mut answer) = (TcpStream::connect(addr).await.ok()?, String::new());
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.ok()?;
    stream.read_to_string(&mut answer).await.ok()?;
    let (_, body) = answer.strip_prefix("HTTP/1.1 200")?.split_once("\r\n\r\n")?;
    Some(body.to_owned())
}

/// Repeats a GET until it is answered with 200, and with a body that meets a condition.
pub async fn wait_for_body(addr: SocketAddr, path: &str, is_done: impl Fn(&str) -> bool) {
    let began = Instant::now();
    while !try_get(addr, path).await.is_some_and(|body| is_done(&body)) {
        assert!(began.elapsed() < START_TIME, "{addr} does not answer {path} as expected");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Repeats a GET until it is answered with 200.
pub async fn wait_for_answer(addr: SocketAddr, path: &str) {
    wait_for_body(addr, path, |_| true).await;
}

/// A value of this size.
pub fn value(bytes: usize) -> String {
    "v".repeat(bytes)
}

/// Writes over `connections` connections for `time`. Each sends its next write after the answer to
/// the last one. Returns writes a second.
pub async fn load(
    server: &'static str,
    addr: SocketAddr,
    connections: usize,
    time: Duration,
) -> f64 {
    let end = Instant::now() + time;
    let start = Instant::now();
    let writers = (0..connections).map(|writer| async move {
        let mut client = Client::connect(addr).await;
        let (value, mut written) = (value(100), 0_u64);
        while Instant::now() < end {
            client.write(server, &format!("{writer}-{}", written % 100), &value).await;
            written += 1;
        }
        written
    });
    let tasks: Vec<_> = writers.map(tokio::spawn).collect();
    let mut all = 0;
    for task in tasks {
        all += task.await.unwrap();
    }
    all as f64 / start.elapsed().as_secs_f64()
}

/// Writes `keys` keys over 16 connections.
pub async fn fill(addr: SocketAddr, keys: usize, bytes: usize) {
    let writers: Vec<_> = (0..16)
        .map(|writer| {
            tokio::spawn(async move {
                let mut client = Client::connect(addr).await;
                let body = format!("{{\"value\":\"{}\"}}", value(bytes));
                for key in (writer..keys).step_by(16) {
                    let (status, _) = client.ask("PUT", &format!("/kvs/key-{key}"), &body).await;
                    assert_eq!(status, 201);
                }
            })
        })
        .collect();
    for writer in writers {
        writer.await.unwrap();
    }
}
