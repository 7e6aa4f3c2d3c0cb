//! A fleet with a key on links of 20 Mbit/s, whose machines are replaced while a client writes.

use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::harness::{Network, ask_json, fresh_key, wait_until_ready};
use crate::support::depth::{from_env, quick_or_deep};
use crate::support::http;
use crate::support::namespaces::Namespaces;
use crate::support::process::PEER;
use crate::support::wait::{TIMEOUT, poll};

/// Number of values that each peer gets right before its stop, and the bytes of each. They take the link 0.8 s.
const BURST: (usize, usize) = (200, 10_000);
/// Pause between two writes of the client.
const PAUSE: Duration = Duration::from_millis(50);

struct Fleet {
    network: Network,
    started: usize,
}

impl Fleet {
    /// Starts an empty peer at a new address on a host, and waits until it is ready.
    fn start(&mut self, host: usize) -> SocketAddr {
        self.started += 1;
        let ip = IpAddr::from([10, 77, 0, 50 + (self.started % 200) as u8]);
        let addr = SocketAddr::new(ip, 6_000 + self.started as u16);
        self.network.hosts().unwrap().renumber(host, ip);
        let options = ["--http", &addr.to_string(), "--insecure", "--gossip-count", "0"];
        let command = self.network.sandbox.node_on(Some(host), PEER, addr, &options);
        self.network.start_by(command, addr);
        wait_until_ready(addr);
        addr
    }
}

fn keys_at(peer: SocketAddr, prefix: &str) -> Vec<String> {
    let (_, mut answer) = ask_json(peer, &format!("GET /kvs?prefix={prefix}"), "");
    serde_json::from_value(answer["keys"].take()).unwrap()
}

/// Waits until a peer has these keys.
fn check(peer: SocketAddr, prefix: &str, confirmed: &[String]) {
    let lost = || {
        let keys = keys_at(peer, prefix);
        confirmed.iter().filter(|key| keys.binary_search(key).is_err()).count()
    };
    let has_all = poll(|| (lost() == 0).then_some(())).is_some();
    assert!(has_all, "{peer} lacks {} of {} confirmed writes", lost(), confirmed.len());
}

/// Writes new keys at the serving peers in turn, until there are none. Returns the confirmed keys.
fn write(serving: &Mutex<Vec<(usize, SocketAddr)>>) -> Vec<String> {
    let (mut confirmed, mut seen) = (Vec::new(), Value::Null);
    for number in 0.. {
        let Some((_, peer)) = serving.lock().unwrap().iter().cycle().nth(number % 64).copied()
        else {
            break;
        };
        let (key, body) =
            (format!("steady-{number}"), json!({ "value": number, "causal-metadata": seen }));
        let headers = [&format!("Host: {peer}")[..]];
        // The peer may have been told to stop since it was chosen.
        let answer = http::send(
            peer,
            &format!("PUT /kvs/{key}"),
            &headers,
            body.to_string().as_bytes(),
            TIMEOUT,
        );
        if let Some(answer) = answer.ok().filter(|it| it.status == 201 && it.is_complete) {
            seen = serde_json::from_str::<Value>(&answer.body).unwrap()["causal-metadata"].take();
            confirmed.push(key);
        }
        thread::sleep(PAUSE);
    }
    confirmed
}

/// Ends the client when the replacements end, also with a failure.
struct EndOfService<'a>(&'a Mutex<Vec<(usize, SocketAddr)>>);

impl Drop for EndOfService<'_> {
    fn drop(&mut self) {
        self.0.lock().unwrap().clear();
    }
}

/// With `RUMORMILL_TURNOVER=SECONDS`, ten peers are replaced for that long, and at least three times.
#[test]
fn a_fleet_is_replaced_under_writes_and_loses_none() {
    let long = from_env("RUMORMILL_TURNOVER").map(Duration::from_secs);
    let (size, rounds) = if long.is_some() { (10, 30) } else { (3, quick_or_deep(3, 6)) };
    let Some(hosts) = Namespaces::make(size as u8 + 1) else { return };
    (0..=size).for_each(|host| hosts.limit(host, 20));
    let mut fleet = Fleet { network: Network::at_hub_of(hosts), started: 0 };
    fleet.network.give_keys("key", &[&fresh_key()]);
    fleet.network.start_three_seeds();
    let serving = Mutex::new((0..size).map(|host| (host, fleet.start(host))).collect::<Vec<_>>());

    let (began, mut free_host, mut slowest) = (Instant::now(), size, Duration::ZERO);
    let (last, confirmed) = thread::scope(|scope| {
        let (client, end) = (scope.spawn(|| write(&serving)), EndOfService(&serving));
        while fleet.started < size + rounds || began.elapsed() < long.unwrap_or_default() {
            let new = fleet.start(free_host);
            serving.lock().unwrap().push((free_host, new));
            let (host, old) = serving.lock().unwrap().remove(0);
            let burst: Vec<String> = (0..BURST.0).map(|number| format!("burst-{number}")).collect();
            for keys in burst.chunks(100) {
                let writes =
                    keys.iter().map(|key| json!({ "key": key, "value": "x".repeat(BURST.1) }));
                let body = json!({ "writes": writes.collect::<Value>() }).to_string();
                assert_eq!(ask_json(old, "POST /kvs", &body).0, 200);
            }
            let (code, took) = fleet.network.stop(old, "TERM");
            assert_eq!(code, Some(0));
            (free_host, slowest) = (host, slowest.max(took));
            check(new, "burst-", &burst);
            let deletes: Value =
                burst.iter().map(|key| json!({ "key": key, "delete": true })).collect();
            assert_eq!(
                ask_json(new, "POST /kvs?copies=2", &json!({ "writes": deletes }).to_string()).0,
                200
            );
            for (_, peer) in serving.lock().unwrap().clone() {
                assert!(
                    poll(|| keys_at(peer, "burst-").is_empty().then_some(())).is_some(),
                    "{peer}"
                );
            }
        }
        let last = serving.lock().unwrap().clone();
        drop(end);
        (last, client.join().unwrap())
    });
    last.iter().for_each(|(_, peer)| check(*peer, "steady-", &confirmed));
    fleet.network.log.read_more();
    for event in ["writes may be lost", "gossip may be lost", "suspected"] {
        assert_eq!(fleet.network.log.events(event).next().map(|line| &line.raw), None);
    }
    let (replaced, writes) = (fleet.started - size, confirmed.len());
    println!(
        "{replaced} peers replaced under {writes} writes in {:.0?}; the slowest stop took {slowest:.1?}",
        began.elapsed()
    );
    assert!(writes > 0);
}
