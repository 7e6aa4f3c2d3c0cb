//! A seed and some peers with HTTP, and the commands and streams that an operator uses at them.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};

use serde_json::Value;

use crate::harness::{Running, Sandbox, free_address, output};
use crate::http::openapi::judge_event;
use crate::support::http::send;
use crate::support::process::PEER;
use crate::support::wait::{TIMEOUT, until};

pub struct Fleet {
    pub seed: Running,
    pub sandbox: Sandbox,
}

/// A peer that serves HTTP at its own address.
pub struct Member {
    pub addr: SocketAddr,
    pub process: Running,
}

impl Fleet {
    pub fn new() -> Self {
        let sandbox = Sandbox::new();
        Self { seed: sandbox.start_seed(""), sandbox }
    }

    pub fn start(&self, options: &str) -> Member {
        self.start_at(free_address(), options)
    }

    /// Starts a peer, and waits until it is ready.
    pub fn start_at(&self, addr: SocketAddr, options: &str) -> Member {
        self.start_until("GET /ready", addr, options)
    }

    /// Starts a peer, and waits until it answers this request with 200.
    pub fn start_until(&self, request: &str, addr: SocketAddr, options: &str) -> Member {
        let process = self.sandbox.start_peer(addr, &format!("--http {addr} {options}"));
        Member { addr, process }.once_it_serves(request)
    }

    /// Starts a peer without seeds, and waits until it is ready. Without a contact it is a network of its own.
    pub fn start_seedless(&self, contact: Option<&Member>, options: &str) -> Member {
        let addr = free_address();
        let (port, contact) = (addr.port(), contact.map_or(addr, |it| it.addr));
        let line = format!("exec {PEER} --port {port} --peers {contact} --http {addr} {options}");
        let process = self.sandbox.start(&line);
        Member { addr, process }.once_it_serves("GET /ready")
    }

    /// Runs `peer --attach` to its end. Returns the exit code, stdout and stderr.
    pub fn attach(&self, member: &Member, words: &str) -> (i32, String, String) {
        let mut command = self.sandbox.sh(&format!("exec {PEER} --attach {} {words}", member.addr));
        let output = output(&mut command);
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
    }

    /// Starts a handler with its stderr in the file `log`, and waits until it has connected.
    pub fn handler(&self, member: &Member, log: &str, words: &str) -> Running {
        self.handler_at(member.addr, log, words)
    }

    pub fn handler_at(&self, addr: SocketAddr, log: &str, words: &str) -> Running {
        let line = format!("exec {PEER} --attach {addr} {words} 2> {log}");
        let running = self.sandbox.start(&line);
        self.until_file(log, |text| text.contains("following") || text.contains("answering"));
        running
    }

    /// Waits until a file has the wanted content, and returns that.
    #[track_caller]
    pub fn until_file(&self, name: &str, is_wanted: impl Fn(&str) -> bool) -> String {
        let read = || {
            fs::read(self.sandbox.path(name))
                .ok()
                .map(|it| String::from_utf8_lossy(&it).into_owned())
        };
        until(name, || read().filter(|text| is_wanted(text)))
    }
}

impl Member {
    pub fn once_it_serves(self, request: &str) -> Self {
        let answer = || send(self.addr, request, &["Host: localhost"], b"", TIMEOUT).ok();
        until(request, || answer().filter(|answer| answer.status == 200));
        self
    }

    /// Sends a request such as "GET /tags". Returns the status and the JSON of the answer.
    pub fn ask(&self, request: &str, body: &Value) -> (u16, Value) {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let headers = ["Host: localhost", "Content-Type: application/json"];
        let answer = send(self.addr, request, &headers, body.as_bytes(), TIMEOUT).unwrap();
        crate::http::openapi::judge(
            request.split_once(' ').unwrap(),
            answer.status,
            &answer.head,
            &answer.body,
        );
        (answer.status, serde_json::from_str(&answer.body).unwrap())
    }

    pub fn get(&self, path: &str) -> Value {
        let (status, body) = self.ask(&format!("GET {path}"), &Value::Null);
        assert_eq!(status, 200, "{body}");
        body
    }

    /// Waits until this peer lists that many members for the query.
    pub fn until_listed(&self, query: &str, count: usize) {
        let listed = || self.get(&format!("/members?{query}"))["members"].as_array().unwrap().len();
        until(query, || (listed() == count).then_some(()));
    }

    pub fn publish(&self, topic: &str, payload: &str) {
        let body = serde_json::json!({ "topic": topic, "payload": payload });
        until("the message is accepted", || {
            (self.ask("POST /gossip", &body).0 == 202).then_some(())
        });
    }

    pub fn follow(&self, path: &str, last: Option<&str>) -> Stream {
        Stream::open(self.addr, path, last)
    }
}

pub struct Stream {
    reader: BufReader<TcpStream>,
    /// Its method and path, such as "GET /events".
    request: String,
    pub last_id: String,
}

impl Stream {
    pub fn open(peer: SocketAddr, path: &str, last: Option<&str>) -> Self {
        Self::of_request(peer, format!("GET {path}"), last)
    }

    /// Opens a stream. HTTP/1.0 keeps its body free of chunks.
    pub fn of_request(peer: SocketAddr, request: String, last: Option<&str>) -> Self {
        let mut socket = TcpStream::connect(peer).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        let last_id = last.unwrap_or_default().to_owned();
        let last = last.map(|id| format!("Last-Event-ID: {id}\r\n")).unwrap_or_default();
        write!(socket, "{request} HTTP/1.0\r\nHost: localhost\r\n{last}\r\n").unwrap();
        let mut stream = Self { reader: BufReader::new(socket), request, last_id };
        let status = stream.line();
        assert!(status.contains(" 200 "), "{status}");
        while !stream.line().is_empty() {}
        stream
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        assert!(self.reader.read_line(&mut line).unwrap() > 0, "the stream has ended");
        line.trim_end_matches(['\r', '\n']).to_owned()
    }

    /// The type and the data of the next event that has data.
    pub fn event(&mut self) -> (String, Value) {
        std::iter::repeat_with(|| self.any_event()).find(|(_, data)| !data.is_null()).unwrap()
    }

    /// As `event`, but the data is null if the event has only an id.
    pub fn any_event(&mut self) -> (String, Value) {
        let (mut kind, mut data, mut has_id) = (String::new(), Value::Null, false);
        let start = std::time::Instant::now();
        loop {
            assert!(start.elapsed() < TIMEOUT, "no event arrives");
            match self.line().split_once(": ") {
                Some(("id", id)) => (self.last_id, has_id) = (id.to_owned(), true),
                Some(("event", name)) => name.clone_into(&mut kind),
                Some(("data", json)) => data = serde_json::from_str(json).unwrap(),
                None if has_id || !data.is_null() => break,
                _ => {}
            }
        }

        if !data.is_null() {
            judge_event(self.request.split_once(' ').unwrap(), &kind, &data);
        }
        (kind, data)
    }
}

/// Starts a proxy that chooses the peer for each connection by the start of its first request.
pub fn balancer(choose: impl Fn(&str) -> SocketAddr + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for near in listener.incoming().map(Result::unwrap) {
            let mut head = [0; 64];
            let _ = near.peek(&mut head);
            let Ok(far) = TcpStream::connect(choose(&String::from_utf8_lossy(&head))) else {
                continue;
            };
            for ends in [[&near, &far], [&far, &near]] {
                let [mut from, mut to] = ends.map(|end| end.try_clone().unwrap());
                std::thread::spawn(move || {
                    let _ = std::io::copy(&mut from, &mut to);
                    to.shutdown(Shutdown::Both)
                });
            }
        }
    });
    address
}
