//! Clients change between replicas with their metadata, while replicas are killed, stopped and cut
//! off from each other. The answers must be causally consistent ([`super::causal`]), no confirmed
//! write may be lost, and at the end all replicas must be equal.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::causal::{Event, Op, judge};
use super::replicas::{Replicas, ask_within, get};
use crate::support::depth::{from_env, quick_or_deep};
use crate::support::wait::{TIMEOUT, poll};

/// Seconds with faults at the quick size and in the deep suite, unless RUMORMILL_CAUSAL is set.
const QUICK_SECONDS: u64 = 3;
const DEEP_SECONDS: u64 = 10;
const REPLICAS: u8 = 4;
const CLIENTS: usize = 6;
/// Number of readers that stay at one replica and send no metadata. Their answers must be
/// consistent too, since no replica shows a write without its causal past.
const LOYAL: usize = 4;
const KEYS: usize = 4;
/// How long a client waits for a replica.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);
/// The greatest pause between two operations of a client, in milliseconds.
const PAUSE: u64 = 25;

/// All operations in the order of their answers.
#[derive(Clone, Default)]
struct Recorder {
    clock: Arc<AtomicU64>,
    events: Arc<Mutex<Vec<Event>>>,
}

impl Recorder {
    fn tick(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::SeqCst)
    }
}

/// The result of a request.
enum Outcome {
    /// It was carried out, and the client has this metadata now.
    Done(Op, Option<Value>),
    /// It was refused, and the client was given this metadata.
    Refused(Option<Value>),
    /// It may or may not have been carried out.
    Unknown(Op),
}

/// One client.
struct Client {
    number: usize,
    rng: SmallRng,
    seen: Value,
    is_loyal: bool,
    /// A key that the client has just read or deleted and reads again at once, mostly at another
    /// replica. A value that was gone must not be there again.
    again: Option<usize>,
}

impl Client {
    fn ask(&mut self, recorder: &Recorder, addr: SocketAddr, replica: usize) {
        let any = self.rng.random_range(0..KEYS);
        let again = self.again.take();
        let key = again.unwrap_or(any);
        let path = format!("/kvs/key{key}");
        let asked = recorder.tick();
        let came = match self.rng.random_range(0..10) {
            _ if self.is_loyal || again.is_some() => self.get(addr, &path, CLIENT_TIMEOUT),
            0..4 => self.get(addr, &path, CLIENT_TIMEOUT),
            4..6 => self.delete(addr, &path),
            // Each value is written once.
            _ => self.put(addr, &path, asked),
        };
        let answered = recorder.tick();
        let event = |op, answered| {
            let (client, events) = (self.number, &recorder.events);
            events.lock().unwrap().push(Event { client, replica, key, op, asked, answered });
        };
        match came {
            Outcome::Refused(seen) => self.takes(seen),
            Outcome::Unknown(op) => event(op, None),
            Outcome::Done(op, seen) => {
                self.again = (matches!(op, Op::Get(_)) && self.rng.random()).then_some(key);
                event(op, Some(answered));
                self.takes(seen);
            }
        }
    }

    /// A client sends the metadata of its last answer of any kind.
    fn takes(&mut self, seen: Option<Value>) {
        if let Some(seen) = seen.filter(|_| !self.is_loyal) {
            assert!(seen.is_object(), "an answer without causal-metadata");
            self.seen = seen;
        }
    }

    fn put(&self, addr: SocketAddr, path: &str, value: u64) -> Outcome {
        let body = json!({"value": value, "causal-metadata": self.seen});
        match ask_within(addr, "PUT", path, &body, CLIENT_TIMEOUT) {
            Some((200 | 201, body)) => {
                Outcome::Done(Op::Put(value), Some(body["causal-metadata"].clone()))
            }
            Some((503, body)) => Outcome::Refused(Some(body["causal-metadata"].clone())),
            Some(other) => panic!("PUT {path} {body}: {other:?}"),
            None => Outcome::Unknown(Op::Put(value)),
        }
    }

    fn delete(&self, addr: SocketAddr, path: &str) -> Outcome {
        let body = json!({"causal-metadata": self.seen});
        match ask_within(addr, "DELETE", path, &body, CLIENT_TIMEOUT) {
            Some((200, body)) => Outcome::Done(Op::Delete, Some(body["causal-metadata"].clone())),
            // The answer shows the present values like that of a read.
            Some((404 | 409, body)) => read(&body),
            Some((503, body)) => Outcome::Refused(Some(body["causal-metadata"].clone())),
            Some(other) => panic!("DELETE {path} {body}: {other:?}"),
            None => Outcome::Unknown(Op::Delete),
        }
    }

    fn get(&self, addr: SocketAddr, path: &str, patience: Duration) -> Outcome {
        let body = json!({"causal-metadata": self.seen});
        match ask_within(addr, "GET", path, &body, patience) {
            Some((200 | 404, body)) => read(&body),
            Some((503, body)) => Outcome::Refused(Some(body["causal-metadata"].clone())),
            None => Outcome::Refused(None),
            Some(other) => panic!("GET {path} {body}: {other:?}"),
        }
    }
}

/// The values of a key in an answer, which may be none.
fn read(body: &Value) -> Outcome {
    let values = match body.get("siblings") {
        Some(siblings) => siblings.as_array().unwrap().clone(),
        None => body.get("value").into_iter().cloned().collect(),
    };
    let values = values.iter().map(|value| value.as_u64().unwrap()).collect();
    Outcome::Done(Op::Get(values), Some(body["causal-metadata"].clone()))
}

const FAST_TIMERS: [&str; 8] = [
    "--ping-interval",
    "500ms",
    "--suspect-timeout",
    "2s",
    "--sync-interval",
    "1s",
    "--probe-timeout",
    "500ms",
];

/// Kills, stops and cuts off replicas until `end`, or longer if too little has happened. Returns
/// how many of each.
fn inject_faults(replicas: &mut Replicas, recorder: &Recorder, end: Instant) -> [u32; 3] {
    let mut rng = SmallRng::seed_from_u64(5);
    let mut done = [0; 3];
    let named = replicas.addrs.clone();
    let latest = end + TIMEOUT;
    while Instant::now() < end || (Instant::now() < latest && !is_enough(replicas, recorder, done))
    {
        let place = rng.random_range(0..named.len());
        let time = Duration::from_millis(rng.random_range(50..2_500));
        // This test needs failures of these lengths.
        match rng.random_range(0..3) {
            0 => {
                replicas.kill(place);
                std::thread::sleep(time / 3);
                replicas.start(place, &named, &FAST_TIMERS);
                done[0] += 1;
            }
            1 => {
                replicas.signal(place, "STOP");
                std::thread::sleep(time);
                replicas.signal(place, "CONT");
                done[1] += 1;
            }
            _ => {
                let Some(namespaces) = replicas.network.hosts() else { continue };
                let apart: Vec<usize> =
                    (0..named.len()).filter(|other| *other != place && rng.random()).collect();
                apart.iter().for_each(|other| namespaces.cut(place, *other, true));
                std::thread::sleep(time);
                apart.iter().for_each(|other| namespaces.cut(place, *other, false));
                done[2] += u32::from(!apart.is_empty());
            }
        }
        std::thread::sleep(Duration::from_millis(rng.random_range(0..400)));
    }
    done
}

/// True if there were enough operations and faults for a meaningful test. That may take longer on a
/// busy machine.
fn is_enough(replicas: &Replicas, recorder: &Recorder, done: [u32; 3]) -> bool {
    let events = recorder.events.lock().unwrap();
    let is_wrong =
        done[0] > 0 && done[1] > 0 && (replicas.network.hosts().is_none() || done[2] > 0);
    is_wrong && siblings(&events) > 0 && events.len() > 200
}

/// The number of reads that showed concurrent values.
fn siblings(events: &[Event]) -> usize {
    events.iter().filter(|event| matches!(&event.op, Op::Get(all) if all.len() > 1)).count()
}

/// Runs each client on a thread, which `enter` moves to the clients' host.
fn clients(
    replicas: &Replicas,
    recorder: &Recorder,
    over: &Arc<AtomicBool>,
) -> Vec<std::thread::JoinHandle<Client>> {
    let start = |number| {
        let (addrs, recorder, over) = (replicas.addrs.clone(), recorder.clone(), over.clone());
        let enter = replicas.network.hosts().map(crate::support::namespaces::Namespaces::entry);
        std::thread::spawn(move || {
            if let Some(enter) = enter {
                enter();
            }
            let rng = SmallRng::seed_from_u64(number as u64);
            let is_loyal = number >= CLIENTS;
            let mut client = Client { number, rng, seen: json!({}), is_loyal, again: None };
            while !over.load(Ordering::SeqCst) {
                let any = client.rng.random_range(0..addrs.len());
                let replica = if is_loyal { number % addrs.len() } else { any };
                client.ask(&recorder, addrs[replica], replica);
                std::thread::sleep(Duration::from_millis(client.rng.random_range(0..PAUSE)));
            }
            client
        })
    };
    (0..CLIENTS + LOYAL).map(start).collect()
}

#[test]
fn clients_that_switch_replicas_see_causal_consistency_under_faults() {
    let mut replicas = Replicas::apart(REPLICAS);
    replicas.start_all(&FAST_TIMERS);
    let enter = replicas.network.hosts().map(crate::support::namespaces::Namespaces::entry);
    let seconds =
        from_env("RUMORMILL_CAUSAL").unwrap_or(quick_or_deep(QUICK_SECONDS, DEEP_SECONDS));
    let end = Instant::now() + Duration::from_secs(seconds);
    let recorder = Recorder::default();
    let over = Arc::new(AtomicBool::new(false));
    let running = clients(&replicas, &recorder, &over);
    let done = inject_faults(&mut replicas, &recorder, end);
    over.store(true, Ordering::SeqCst);
    let clients: Vec<Client> = running.into_iter().map(|client| client.join().unwrap()).collect();
    let (addrs, after) = (replicas.addrs.clone(), recorder.clone());
    let calm = std::thread::spawn(move || {
        if let Some(enter) = enter {
            enter();
        }
        assert_converged(&addrs, &after, clients);
    });
    calm.join().unwrap();
    let events = recorder.events.lock().unwrap();
    let unknown = events.iter().filter(|event| event.answered.is_none()).count();
    println!(
        "killed, frozen, cut: {done:?}; {} things done, {unknown} of them perhaps, {} reads of siblings",
        events.len(),
        siblings(&events)
    );
    if let Some(wrong) = judge(&events) {
        let path = format!("{}/history-{}.txt", env!("CARGO_TARGET_TMPDIR"), std::process::id());
        let lines: Vec<String> = events.iter().map(|event| format!("{event:?}")).collect();
        std::fs::write(&path, lines.join("\n")).unwrap();
        panic!("{wrong}; all that was done is in {path}");
    }
    drop(events);
    assert!(is_enough(&replicas, &recorder, done), "too little was done to show anything");
}

/// After the last fault all replicas become equal, and show everything to a client with the
/// metadata of all clients.
fn assert_converged(addrs: &[SocketAddr], recorder: &Recorder, clients: Vec<Client>) {
    let mut last = vec![Value::Null; addrs.len()];
    let equal = poll(|| {
        for (addr, last) in addrs.iter().zip(&mut last) {
            *last = get(*addr, "/kvs/sync").map_or(Value::Null, |(_, body)| body);
        }
        let same = |what: &str| last.iter().all(|store| store[what] == last[0][what]);
        // The version vectors must be equal too. A delete may still be missing whose key looks the
        // same without it.
        let is_same = same("versions") && same("vector_clock");
        (last.iter().all(Value::is_object) && is_same).then_some(())
    });
    if equal.is_none() {
        // If the version vectors differ, a repair is stuck. If they are equal, a write was lost.
        for (addr, store) in addrs.iter().zip(&last) {
            let asked = |path| get(*addr, path).map_or(Value::Null, |(_, body)| body);
            let metrics = asked("/metrics");
            let counted = metrics.as_str().unwrap_or_default().lines();
            let counted: Vec<&str> = counted.filter(|line| !line.starts_with('#')).collect();
            eprintln!("{addr} has seen {} and holds {}", store["vector_clock"], store["versions"]);
            eprintln!("{addr} sees {}\n{addr} counts {counted:?}", asked("/members"));
        }
        panic!("not all replicas are equal within {TIMEOUT:?}; what they hold is above");
    }
    for mut client in clients.into_iter().filter(|client| !client.is_loyal) {
        for (replica, addr) in addrs.iter().enumerate() {
            for key in 0..KEYS {
                let asked = recorder.tick();
                // From here on clients stay at their replica even if it is slow.
                let (op, seen) = match client.get(*addr, &format!("/kvs/key{key}"), TIMEOUT) {
                    Outcome::Done(op, seen) => (op, seen),
                    Outcome::Refused(None) | Outcome::Unknown(_) => {
                        panic!("{addr} does not answer a read within {TIMEOUT:?}")
                    }
                    Outcome::Refused(Some(seen)) => {
                        let store = get(*addr, "/kvs/sync").map(|(_, body)| body);
                        let has = store.map(|store| store["vector_clock"].clone());
                        panic!(
                            "{addr} refuses a read although nothing is wrong: {has:?} for {seen}"
                        )
                    }
                };
                let (number, answered) = (client.number, Some(recorder.tick()));
                let mut events = recorder.events.lock().unwrap();
                events.push(Event { client: number, replica, key, op, asked, answered });
                client.takes(seen);
            }
        }
    }
}
