//! One client cannot block HTTP for others.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use crate::harness::{Running, Sandbox, is_open};
use crate::support::wait::{TIMEOUT, until};

/// A seed with HTTP, and its HTTP address.
fn seed(sandbox: &Sandbox) -> (Running, SocketAddr) {
    let line = format!("ulimit -n 4096; {}", sandbox.seed_line("--ephemeral --http 127.0.0.1:0"));
    let seed = sandbox.start(&line);
    let http = until("it says where HTTP is", || {
        let log = sandbox.log();
        let line = log.lines().find(|line| line.contains("http listening"));
        line.and_then(|line| line.rsplit_once("http=")?.1.trim().parse().ok())
    });
    (seed, http)
}

/// A connection from this local address.
fn from(ip: &str, to: SocketAddr) -> TcpStream {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::new(ip.parse().unwrap(), 0).into()).unwrap();
    socket.connect(&to.into()).unwrap();
    socket.into()
}

/// Opens many requests without finishing them.
fn half_open(ip: &str, to: SocketAddr, many: usize) -> Vec<TcpStream> {
    let open = |_| {
        let mut stream = from(ip, to);
        let _ = stream.write_all(b"GET /health HTTP/1.1\r\nHost:");
        stream
    };
    (0..many).map(open).collect()
}

/// Opens a request whose body never comes. The server keeps it in any crowd, and gives it as much
/// time as a half-open request.
fn without_body(to: SocketAddr) -> TcpStream {
    let mut stream = from("127.0.0.1", to);
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let headers = "Host: localhost\r\nContent-Length: 2\r\nExpect: 100-continue";
    write!(stream, "GET /members HTTP/1.1\r\n{headers}\r\n\r\n").unwrap();
    let mut answer = [0; 25];
    stream.read_exact(&mut answer).unwrap();
    assert_eq!(String::from_utf8_lossy(&answer), "HTTP/1.1 100 Continue\r\n\r\n");
    stream
}

fn assert_served(to: SocketAddr, what: &str) {
    let mut stream = from("127.0.0.1", to);
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream
        .write_all(b"GET /health HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap_or_else(|error| panic!("{what}: {error}"));
    assert!(answer.starts_with("HTTP/1.1 200"), "{what}: {answer}");
}

#[test]
fn half_open_requests_from_one_address_block_no_client() {
    for ips in [&["127.0.0.2"][..], &["127.0.0.1"], &["127.0.0.2", "127.0.0.3", "127.0.0.4"]] {
        let sandbox = Sandbox::new();
        let (_seed, http) = seed(&sandbox);
        // A busy machine may need too long to open the crowd, and then the test tries again.
        until("an answer before any request has timed out", || {
            let oldest = without_body(http);
            let crowd: Vec<TcpStream> =
                ips.iter().flat_map(|ip| half_open(ip, http, 1_100)).collect();
            assert_served(http, &format!("1,100 from each of {ips:?}"));
            (is_open(&oldest) && is_open(crowd.last().unwrap())).then_some(())
        });
    }
}

#[test]
fn a_process_opens_as_many_files_as_the_system_allows() {
    let sandbox = Sandbox::new();
    let line = format!("ulimit -Sn 256; {}", sandbox.seed_line("--ephemeral"));
    let seed = sandbox.start(&line);
    until("it listens", || sandbox.log().contains("listening").then_some(()));
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", seed.0.id())).unwrap();
    let of_files = limits.lines().find(|line| line.starts_with("Max open files")).unwrap();
    let now_and_most: Vec<&str> = of_files.split_whitespace().skip(3).take(2).collect();
    assert_ne!(now_and_most[0], "256", "clients of HTTP could take them all");
    assert_eq!(now_and_most[0], now_and_most[1]);
}
