//! The library's client of the store: it keeps the metadata for its caller, changes to another
//! replica, and never does anything twice.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use rumormill::client::{Attempt, Client, ClientError};
use serde_json::json;

use super::replicas::{Replicas, get, put};
use crate::support::wait::{TIMEOUT, until};

fn client(addrs: &[SocketAddr]) -> Client {
    Client::new(addrs.iter().map(ToString::to_string))
}

/// A server that answers each request with the next of these texts and reports the requests. An
/// empty text closes the connection.
fn scripted(answers: &'static [&'static str]) -> (SocketAddr, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    let (asked, heard) = channel();
    std::thread::spawn(move || {
        let mut answers = answers.iter();
        for stream in listener.incoming() {
            let mut stream = BufReader::new(stream.unwrap());
            while let Some(request) = request(&mut stream) {
                let Some(answer) = answers.next() else { return };
                asked.send(request).unwrap();
                if answer.is_empty() {
                    break;
                }
                stream.get_mut().write_all(answer.as_bytes()).unwrap();
            }
        }
    });
    (addr, heard)
}

/// The first line and the body of a request, or `None` at the end.
fn request(stream: &mut BufReader<TcpStream>) -> Option<String> {
    let (mut first, mut length) = (String::new(), 0);
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line).ok()? == 0 {
            return None;
        }
        if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().unwrap();
        }
        if line == "\r\n" {
            let mut body = vec![0; length];
            stream.read_exact(&mut body).unwrap();
            return Some(first + &String::from_utf8(body).unwrap());
        }
        if first.is_empty() {
            first = line.split(" HTTP").next().unwrap().to_owned() + " ";
        }
    }
}

const BUSY: &str = "HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n";
const CREATED: &str = "HTTP/1.1 201 Created\r\nContent-Length: 29\r\nETag: \"t\"\r\n\r\n{\"causal-metadata\":{\"r\":  1}}";

#[tokio::test]
async fn the_client_retries_a_lagging_replica_and_tries_the_next() {
    let (one, asked) = scripted(&[BUSY, BUSY]);
    let (other, also) = scripted(&[BUSY, CREATED, CREATED]);
    let mut store = client(&[one, other]);
    let written = store.put("a/b", 7).await.unwrap();
    assert!(written.created && written.tag == "\"t\"");
    store.put("k", 8).await.unwrap();
    let first = "PUT /kvs/a%2Fb {\"value\":7}";
    assert_eq!(asked.try_iter().collect::<Vec<_>>(), [first; 2]);
    let next = "PUT /kvs/k {\"causal-metadata\":{\"r\":1},\"value\":8}";
    assert_eq!(also.try_iter().collect::<Vec<_>>(), [first, first, next]);
}

#[tokio::test]
async fn a_write_that_may_have_been_done_is_not_sent_again() {
    let (one, asked) = scripted(&["", "", CREATED]);
    let (other, also) = scripted(&[CREATED]);
    let mut store = client(&[one, other]);
    let unknown = store.put("k", 1).await.unwrap_err();
    assert!(matches!(unknown, ClientError::Unanswered { .. }), "{unknown}");
    assert_eq!((asked.try_iter().count(), also.try_iter().count()), (1, 0));
    // A read can be repeated at another replica without harm.
    assert!(store.get("k").await.is_ok());
    assert_eq!((asked.try_iter().count(), also.try_iter().count()), (1, 1));
}

#[tokio::test]
async fn the_client_reports_an_unreachable_server() {
    let free = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let mut store = client(&[free]).retry_for(Duration::from_millis(100));
    let error = store.get("k").await.unwrap_err().to_string();
    assert_eq!(error, format!("no answer from {free}: connection refused"));
    assert!(client(&[]).retry_for(Duration::from_millis(100)).put("k", 1).await.is_err());
}

#[tokio::test]
async fn a_session_fails_over_to_another_replica_without_stale_reads() {
    let mut network = Replicas::on_loopback(2);
    network.start_all(&["--ephemeral", "--causal-wait", "0s"]);
    network.wait_for_view(&[0, 1]);
    let mut store = client(&network.addrs);
    for number in 0..50 {
        assert_eq!(store.put("k", number).await.unwrap().created, number == 0);
        let found = store.get("k").await.unwrap().unwrap();
        assert_eq!((found.value, found.siblings.len()), (json!(number), 0));
    }
    let written = [("a", Some(json!(1))), ("b", Some(json!(2))), ("k", None), ("c", None)];
    let results = store.write_all(written).await.unwrap();
    assert_eq!(results, ["created", "created", "deleted", "absent"]);
    put(network.addrs[1], "there", json!(1));
    until("the writes are at the other one, too", || {
        get(network.addrs[1], "/kvs/b").filter(|(status, _)| *status == 200)
    });
    network.kill(0);
    assert_eq!(store.get("k").await.unwrap(), None);
    assert_eq!(store.keys("").await.unwrap(), ["a", "b", "there"]);
    assert!(store.delete("a").await.unwrap() && !store.delete("a").await.unwrap());
    assert_eq!(store.get("sync").await.unwrap(), None, "that is no key, but the path of the store");
}

#[tokio::test]
async fn compare_and_swap_requires_the_current_tag() {
    let mut network = Replicas::on_loopback(1);
    network.start_all(&["--ephemeral"]);
    network.wait_for_view(&[0]);
    let (mut one, mut other) = (client(&network.addrs), client(&network.addrs));
    let Attempt::Done(first) = one.put_if("k", "one", None).await.unwrap() else {
        panic!("it was free")
    };
    let Attempt::Holds(Some(held)) = other.put_if("k", "other", None).await.unwrap() else {
        panic!("it was taken")
    };
    assert_eq!((&held.value, &held.tag), (&json!("one"), &first.tag));
    let swapped = other.put_if("k", "other", Some(&held.tag)).await.unwrap();
    assert!(matches!(swapped, Attempt::Done(_)), "{swapped:?}");
    let late = one.put_if("k", "again", Some(&first.tag)).await.unwrap();
    assert!(matches!(late, Attempt::Holds(Some(found)) if found.value == "other"));
    one.delete("k").await.unwrap();
    let gone = other.put_if("k", "x", Some(&held.tag)).await.unwrap();
    assert_eq!(gone, Attempt::Holds(None));
}

#[tokio::test]
async fn a_watch_survives_the_loss_of_its_replica() {
    let mut network = Replicas::on_loopback(2);
    network.start_all(&["--ephemeral"]);
    network.wait_for_view(&[0, 1]);
    let mut store = client(&network.addrs);
    let mut changes = store.watch("a/").await.unwrap();
    store.put("b", 0).await.unwrap();
    store.put("a/k", 1).await.unwrap();
    let change = changes.next().await.unwrap().unwrap();
    assert_eq!((change.key.as_str(), &change.values), ("a/k", &vec![json!(1)]));
    // A client that has seen the value replaces it at any replica.
    let mut other = client(&[network.addrs[1]]);
    other.saw(&change);
    other.put("a/k", 2).await.unwrap();
    let change = changes.next().await.unwrap().unwrap();
    assert_eq!(change.values, [json!(2)]);
    store.saw(&change);
    store.delete("a/k").await.unwrap();
    assert!(changes.next().await.unwrap().unwrap().values.is_empty());
    network.kill(0);
    assert_eq!(changes.next().await.unwrap(), None, "something may have been missed");
    let mut told = None;
    while told.is_none() {
        other.put("a/after", 3).await.unwrap();
        told = changes.next().await.unwrap();
    }
    assert_eq!(told.unwrap().key, "a/after");
}

/// Links and HTTP share a port here, so the program reads the first bytes of a connection itself.
#[test]
fn a_client_that_closes_its_sending_side_gets_its_answer_at_a_shared_port() {
    let mut network = Replicas::on_loopback(1);
    network.start_all(&["--ephemeral"]);
    network.wait_for_view(&[0]);
    for number in 0..50 {
        let mut stream = TcpStream::connect(network.addrs[0]).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let body = json!({ "value": number }).to_string();
        let head = format!("PUT /kvs/k{number} HTTP/1.1\r\nHost: localhost");
        let head = format!("{head}\r\nContent-Length: {}", body.len());
        write!(stream, "{head}\r\n\r\n{body}").unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        let mut answer = String::new();
        let _ = stream.read_to_string(&mut answer);
        assert!(answer.starts_with("HTTP/1.1 201 "), "{number}: {answer:?}");
    }
}

/// A program may wait for the stream and a timer of its own at the same time. Each time the timer
/// fires, it drops the call, perhaps before a replica has answered.
#[tokio::test]
async fn a_broken_stream_resumes_even_if_each_call_is_cancelled() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    let (go, may_go) = channel::<()>();
    std::thread::spawn(move || {
        for key in ["one", "two"] {
            let mut stream = BufReader::new(listener.accept().unwrap().0);
            request(&mut stream).unwrap();
            if key == "two" {
                may_go.recv().unwrap();
            }
            let event = format!("id: 7\ndata: {{\"key\": \"{key}\", \"value\": 1}}\n\n");
            write!(stream.get_mut(), "HTTP/1.1 200 OK\r\n\r\n{event}").unwrap();
        }
    });
    let mut changes = client(&[addr]).watch("").await.unwrap();
    assert_eq!(changes.next().await.unwrap().unwrap().key, "one");
    let (mut dropped, start) = (0, Instant::now());
    let change = loop {
        match tokio::time::timeout(Duration::from_millis(20), changes.next()).await {
            Ok(change) => break change.unwrap().unwrap(),
            Err(_) => dropped += 1,
        }
        if dropped == 5 {
            go.send(()).unwrap();
        }
        assert!(start.elapsed() < TIMEOUT, "it never comes to an end");
    };
    assert_eq!(change.key, "two");
}
