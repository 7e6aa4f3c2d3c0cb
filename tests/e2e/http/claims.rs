//! Claims over HTTP.

use super::*;

/// Claims the name `job`. Returns the status, and the holder if it is refused.
fn claim(peer: &Node, query: &str) -> (u16, Value) {
    let path = format!("/claims/job?ttl=10m{}", query.replace('?', "&"));
    let (status, mut body) = ask(peer, "PUT", &path, &Value::Null);
    (status, body["holder"].take())
}

/// Takes the name from its holder.
fn release(peer: &Node) -> u16 {
    raw(peer, "DELETE", "/claims/job?force=true", b"").0
}

/// Sends a claim that waits, without reading its answer.
fn start_waiting(peer: &Node) -> TcpStream {
    let mut stream = TcpStream::connect(peer.http).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream
        .write_all(b"PUT /claims/job?wait=1h&ttl=10m HTTP/1.1\r\nHost: localhost\r\n\r\n")
        .unwrap();
    stream
}

fn status_of(stream: &mut TcpStream) -> String {
    let mut start = [0; 12];
    stream.read_exact(&mut start).unwrap();
    String::from_utf8_lossy(&start[9..]).into_owned()
}

#[test]
fn a_refusal_names_the_holder_after_a_wait_and_behind_another_claim() {
    let network = Nodes::with_peers(2);
    let [holder, other] = &network.peers[..] else { panic!("two peers") };
    let refused = (409, json!(holder.addr));
    assert_eq!(claim(holder, "?wait=1m").0, 200);
    assert_eq!(claim(other, "?wait=100ms"), refused);
    let mut waiting = start_waiting(other);
    assert_eq!(claim(other, "?wait=100ms"), refused);
    assert_eq!(claim(other, ""), refused);
    assert_eq!((release(other), release(holder)), (404, 200));
    assert_eq!(status_of(&mut waiting), "200");
    assert_eq!(get(holder, "/claims").1["claims"][0]["holder"], json!(other.addr));
}

#[test]
fn the_list_of_claims_has_the_waiters_in_their_order() {
    let network = Nodes::with_peers(3);
    let [holder, second, first] = &network.peers[..] else { panic!("three peers") };
    let line_is = |waiters: &[&Node]| {
        let waiters: Vec<_> = waiters.iter().map(|peer| peer.addr).collect();
        until(|| {
            let claim = get(holder, "/claims").1["claims"][0].take();
            claim["waiters"] == json!(waiters) && claim["waiting"] == waiters.len()
        });
    };
    assert_eq!(claim(holder, "?wait=1m").0, 200);
    line_is(&[]);

    let mut granted_next = start_waiting(first);
    line_is(&[first]);
    let _waiting = start_waiting(second);
    line_is(&[first, second]);

    assert_eq!(release(holder), 200);
    assert_eq!(status_of(&mut granted_next), "200");
    line_is(&[second]);
}

#[test]
fn clients_of_one_peer_take_turns() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    assert_eq!(claim(peer, "?wait=1m").0, 200);
    let mut waiting = start_waiting(peer);
    assert_eq!(claim(peer, "?wait=100ms"), (409, json!(peer.addr)));
    assert_eq!(release(peer), 200);
    assert_eq!(status_of(&mut waiting), "200");
}

#[test]
fn a_client_that_hangs_up_no_longer_waits() {
    let network = Nodes::with_peers(2);
    let [holder, other] = &network.peers[..] else { panic!("two peers") };
    assert_eq!(claim(holder, "?wait=1m").0, 200);
    let mut waiting = start_waiting(other);
    assert_eq!(claim(other, "?wait=100ms").0, 409);
    waiting.shutdown(std::net::Shutdown::Write).unwrap();
    assert_eq!(status_of(&mut waiting), "400");
    assert_eq!(release(holder), 200);
    assert_eq!(claim(holder, "").0, 200);
}

#[test]
fn without_a_quorum_the_list_is_an_error_and_not_empty() {
    let Nodes { peers, seed, mut processes } = Nodes::with_peers(1);
    processes.kill(seed.addr);
    assert_eq!(get(&peers[0], "/claims").0, 503);
}

const SECOND: Duration = Duration::from_secs(1);

/// Claims the name `job`, and returns the token.
fn take(peer: &Node, query: &str) -> u64 {
    let (status, body) = ask(peer, "PUT", &format!("/claims/job{query}"), &Value::Null);
    assert_eq!(status, 200, "{body}");
    body["token"].as_u64().unwrap()
}

fn status(peer: &Node, method: &str, query: &str) -> u16 {
    raw(peer, method, &format!("/claims/job{query}"), b"").0
}

/// A stream of events.
struct Stream(BufReader<TcpStream>);

impl Stream {
    fn open(peer: &Node, method: &str, query: &str) -> Self {
        let mut stream = TcpStream::connect(peer.http).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        write!(stream, "{method} /claims/job?{query} HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
        assert_eq!(status_of(&mut stream), "200");
        Self(BufReader::new(stream))
    }

    /// The kind and the data of the next event.
    fn next(&mut self) -> (String, Value) {
        let mut kind = String::new();
        for line in self.0.by_ref().lines().map(Result::unwrap) {
            match line.split_once(": ") {
                Some(("event", name)) => kind = name.to_owned(),
                Some(("data", data)) => return (kind, serde_json::from_str(data).unwrap()),
                _ => {}
            }
        }
        panic!("the stream has ended");
    }

    /// Skips the renewals, and returns the time that the loss leaves.
    fn lost(&mut self) -> Duration {
        let lost = std::iter::repeat_with(|| self.next()).find(|(kind, _)| kind == "lost");
        Duration::from_millis(lost.unwrap().1["left_ms"].as_u64().unwrap())
    }
}

#[test]
fn a_token_releases_and_renews_only_its_own_grant() {
    let network = Nodes::with_peers(2);
    let [peer, other] = &network.peers[..] else { panic!("two peers") };
    // The first client dies, and a second one at the same peer gets the name.
    let (began, first) = (Instant::now(), take(peer, "?ttl=500ms&wait=1m"));
    let second = take(peer, "?ttl=1m&wait=1m");
    assert!(second > first && began.elapsed() >= SECOND / 2);
    assert_eq!(status(peer, "DELETE", &format!("?token={first}")), 412);
    assert_eq!(status(peer, "PUT", &format!("?ttl=1m&token={first}")), 412);
    assert_eq!(status(other, "DELETE", &format!("?token={second}")), 412);
    assert_eq!(claim(other, ""), (409, json!(peer.addr)));
    assert_eq!(take(peer, &format!("?ttl=10m&token={second}")), second);
    assert_eq!(status(peer, "DELETE", &format!("?token={second}")), 200);
    assert_eq!(claim(other, "").0, 200);
    for query in [
        "wait=1s",
        "ttl=11m",
        "ttl=0s",
        "token=1",
        "ttl=1s&token=x",
        "hold=x",
        "hold=connection&ttl=1s",
    ] {
        assert_eq!(status(peer, "PUT", &format!("?{query}")), 400, "{query}");
    }
}

#[test]
fn a_renewed_time_to_live_outlasts_its_peer() {
    for end in ["KILL", "TERM"] {
        let network = Nodes::with_peers(2);
        let [peer, other] = &network.peers[..] else { panic!("two peers") };
        // On a busy machine the first time to live may be over before the renewal.
        let (token, renewed) = wait::until("a renewal", || {
            let (token, renewed) = (take(peer, "?ttl=1s&wait=1m"), Instant::now());
            (status(peer, "PUT", &format!("?ttl=2s&token={token}")) == 200)
                .then_some((token, renewed))
        });
        network.processes.signal(peer.addr, end);
        assert!(take(other, "?wait=1m&ttl=1m") > token);
        assert!(renewed.elapsed() >= SECOND * 2, "{end}: {:?}", renewed.elapsed());
    }
}

#[test]
fn a_request_that_timed_out_leaves_no_claim() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    let waiting = || raw(peer, "GET", "/metrics", b"").2.contains("rumormill_claims_waiting 1");
    network.processes.signal(network.seed.addr, "STOP");
    let mut stream = TcpStream::connect(peer.http).unwrap();
    stream.write_all(b"PUT /claims/job?ttl=1m HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    stream.shutdown(std::net::Shutdown::Write).unwrap();
    assert_eq!(status_of(&mut stream), "400");
    until(|| !waiting());
    network.processes.signal(network.seed.addr, "CONT");
    take(peer, "?wait=1m&ttl=1m");
}

#[test]
fn a_connection_holds_a_name_until_it_closes() {
    let network = Nodes::with_peers(2);
    let [peer, other] = &network.peers[..] else { panic!("two peers") };
    let mut stream = Stream::open(peer, "PUT", "hold=connection&lease=1m&wait=1m");
    let ((first, grant), (second, renewal)) = (stream.next(), stream.next());
    assert_eq!((&*first, &*second, &renewal["token"]), ("granted", "renewed", &grant["token"]));
    assert!((30_000..60_000).contains(&renewal["left_ms"].as_u64().unwrap()), "{renewal}");
    assert_eq!(
        get(other, "/claims/job"),
        (200, json!({"holder": peer.addr, "token": grant["token"]}))
    );
    // An operator takes the name away, but the client may still be at work.
    assert_eq!(release(peer), 200);
    assert!(stream.lost() > SECOND * 30);
    assert_eq!(claim(other, "?wait=100ms").0, 409);
    drop(stream);
    take(other, "?wait=1m&ttl=1m");
    let log = network.processes.sandbox.log();
    assert!(log.contains(&format!("claim granted name=job token={}", grant["token"])), "{log}");
}

#[test]
fn a_connection_reports_the_loss_of_the_seeds() {
    let Nodes { peers, seed, mut processes } = Nodes::with_peers(1);
    let mut stream = Stream::open(&peers[0], "PUT", "hold=connection&lease=1s&wait=1m");
    processes.kill(seed.addr);
    assert_eq!(stream.lost(), Duration::ZERO);
}

#[test]
fn a_watch_shows_each_holder() {
    let network = Nodes::with_peers(2);
    let [peer, other] = &network.peers[..] else { panic!("two peers") };
    let (mut watch, free) =
        (Stream::open(other, "GET", "watch=true"), json!({"holder": null, "token": null}));
    assert_eq!((watch.next().1, status(other, "GET", "")), (free.clone(), 404));
    for holder in [peer, other] {
        let token = take(holder, "?wait=1m&ttl=1m");
        assert_eq!(watch.next().1, json!({"holder": holder.addr, "token": token}));
        for node in [holder, &network.seed] {
            assert!(raw(node, "GET", "/metrics", b"").2.contains("rumormill_claims_held 1"));
        }
        let released = status(holder, "DELETE", &format!("?token={token}"));
        assert_eq!((released, watch.next().1), (200, free.clone()));
    }
    let log = network.processes.sandbox.log();
    assert_eq!(log.matches("claim released name=job").count(), 2, "{log}");
}

#[test]
fn a_name_may_have_slashes() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    assert_eq!(raw(peer, "PUT", "/claims/jobs/eu/1?wait=1m&ttl=1m", b"").0, 200);
    assert_eq!(get(peer, "/claims").1["claims"][0]["name"], "jobs/eu/1");
    assert_eq!(raw(peer, "DELETE", "/claims/jobs%2Feu%2F1?force=true", b"").0, 200);
}

#[test]
fn one_request_renews_many_grants_and_lists_those_that_fail() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    let renew = |renewals: Value| ask(peer, "POST", "/claims", &json!({ "renewals": renewals }));

    let token = take(peer, "?wait=1m&ttl=10m");
    let (_, head, other) = raw(peer, "PUT", "/claims/other?wait=1m&ttl=10m", b"");
    assert!(head.to_lowercase().contains("max-renewals: 100"), "{head}");
    let other = serde_json::from_str::<Value>(&other).unwrap()["token"].take();

    // An invalid request renews nothing.
    assert_eq!(renew(json!([["other", other, "500ms"], ["job", "10s"]])).0, 400);
    let too_many = renew(vec![json!(["other", other, "500ms"]); 101].into());
    assert_eq!(
        too_many,
        (
            400,
            error("invalid_request", "too many renewals: 101, at most 100; send several requests")
        )
    );
    assert_eq!(renew(vec![json!(["other", other, "10m"]); 100].into()).1, json!({ "failed": [] }));

    let (code, answer) = renew(json!([["other", 1, "500ms"], ["job", token, "500ms"]]));
    let [failed] = &answer["failed"].as_array().unwrap()[..] else { panic!("{answer}") };
    assert_eq!((code, &failed["name"], &failed["status"]), (200, &json!("other"), &json!(412)));

    // The new ttl ends the one grant that has got it.
    until(|| status(peer, "GET", "") == 404);
    assert_eq!(get(peer, "/claims/other").1["token"], other);
}
