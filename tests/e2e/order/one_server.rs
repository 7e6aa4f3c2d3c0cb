//! Under a lock the store behaves like one server, also on slow disks. `sim/one_server.rs` has the long form.

use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::cluster::{Cluster, claim, get, release, request};
use crate::harness::{StalledDisk, metric};
use crate::support::depth::{from_env, quick_or_deep};
use crate::support::http::send;
use crate::support::lock_history::{Answer, LockHistory};
use crate::support::wait::{TIMEOUT, until};

/// Sends a request. The status is 0 if no answer arrives.
fn ask(peer: SocketAddr, line: &str, body: &str) -> (u16, Value) {
    let answer = send(peer, line, &["Host: localhost"], body.as_bytes(), TIMEOUT);
    answer.map_or((0, Value::Null), |answer| {
        (answer.status, serde_json::from_str(&answer.body).unwrap_or_default())
    })
}

/// Takes the name once, and uses its store until the grant is over, or only a few times.
fn work(peer: SocketAddr, place: usize, rng: &mut SmallRng, history: &Mutex<LockHistory>) {
    let (_, grant) = ask(peer, "PUT /claims/job?ttl=500ms&wait=2s", "");
    let Some(token) = grant["token"].as_u64() else {
        return thread::sleep(Duration::from_millis(50));
    };
    let is_marked_or_lost = grant["incomplete"] == true || grant["last_holder"] == "lost";
    history.lock().unwrap().granted(token, place, is_marked_or_lost);
    let fence = format!("claim=job&token={token}");
    for step in 0..if rng.random() { 4 } else { usize::MAX } {
        // A holder begins with what the last one has left.
        let (key, writes) = (step % 2, step >= 2);
        let number = history.lock().unwrap().begin(token, key, writes);
        let (status, body) = match writes {
            true => ask(
                peer,
                &format!("PUT /kvs/{key}?copies=2&{fence}"),
                &json!({ "value": number }).to_string(),
            ),
            false => ask(peer, &format!("GET /kvs/{key}?{fence}"), ""),
        };
        let answer = match status {
            200 | 201 if writes => Answer::Written { copies: 2 },
            200 | 404 => Answer::Read(body["value"].as_u64()),
            412 | 503 if body["uncertain"] != true => Answer::Refused,
            0 | 503 | 504 => return,
            _ => panic!("{status} {body}"),
        };
        history.lock().unwrap().end(number, answer);
        if body["lost_writes"] == true {
            ask(peer, &format!("DELETE /lost-writes?{fence}"), "");
        } else if answer == Answer::Refused {
            break;
        }
    }
    ask(peer, &format!("DELETE /claims/job?token={token}"), "");
}

/// Ends the workers, also if the test fails.
struct EndsWork<'a>(&'a AtomicBool);

impl Drop for EndsWork<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn workers_see_one_server_while_disks_are_slow_and_a_peer_restarts() {
    let mut cluster = Cluster::on_loopback();
    cluster.delivery_wait = "1s";
    let peers = cluster.start_processes(0..3);
    let half =
        Duration::from_secs(from_env("RUMORMILL_ONE_SERVER").unwrap_or(quick_or_deep(6, 16))) / 2;
    let (history, is_over) = (&Mutex::new(LockHistory::default()), &AtomicBool::new(false));
    thread::scope(|scope| {
        let _end = EndsWork(is_over);
        for (place, &peer) in peers.iter().enumerate() {
            scope.spawn(move || {
                let mut rng = SmallRng::seed_from_u64(place as u64);
                while !is_over.load(Ordering::Relaxed) {
                    work(peer, place, &mut rng, history);
                }
            });
        }
        for restarts in [true, false] {
            let (began, mut rng) = (Instant::now(), SmallRng::seed_from_u64(restarts.into()));
            while began.elapsed() < half {
                thread::sleep(Duration::from_millis(rng.random_range(0..200)));
                let slow = peers[history.lock().unwrap().last_peer().unwrap_or(0)];
                let _disk = StalledDisk::of(cluster.network.pid(slow), "store");
                thread::sleep(Duration::from_millis(rng.random_range(0..1_000)));
            }
            if restarts {
                cluster.network.kill(peers[0]);
                cluster.start_at(&peers[..1]);
            }
            let served = history.lock().unwrap().served();
            until("the work goes on", || {
                (history.lock().unwrap().served() > served + 10).then_some(())
            });
        }
    });
    let history = history.lock().unwrap();
    println!("{} requests were served", history.served());
    if let Some(violation) = history.violation(true) {
        panic!("{violation}");
    }
}

/// Begins a write that waits for the disk, and returns once the peer has accepted it.
fn begin_write(peer: SocketAddr) -> thread::JoinHandle<(u16, Value)> {
    let write = thread::spawn(move || request(peer, "PUT /kvs/counter", &json!({ "value": 1 })));
    until("the write is accepted", || (metric(peer, "store_keys") == 1).then_some(()));
    write
}

#[test]
fn the_next_holder_waits_for_a_write_that_was_on_its_way_to_the_disk() {
    let mut cluster = Cluster::on_loopback();
    let [writer, next] = cluster.start_processes(0..2)[..] else { unreachable!() };
    let grant = claim(writer, "");
    let disk = StalledDisk::of(cluster.network.pid(writer), "store");
    let write = begin_write(writer);
    release(writer, &grant);
    let (status, refusal) =
        request(next, "PUT /claims/job?wait=30s&data-wait=100ms&ttl=1m", &Value::Null);
    assert_eq!((status, &refusal["missing"]["writers"]), (503, &json!([writer])), "{refusal}");
    drop(disk);
    write.join().unwrap();
    assert_eq!(
        (claim(next, "")["incomplete"].take(), get(next, "counter")),
        (Value::Null, 1.into())
    );
}

#[test]
fn one_hung_disk_does_not_mark_the_grants_after_a_lost_holder() {
    let mut cluster = Cluster::on_loopback();
    let [hung, dying, next] = cluster.start_processes(0..3)[..] else { unreachable!() };
    let disk = StalledDisk::of(cluster.network.pid(hung), "store");
    let write = begin_write(hung);
    claim(dying, "&ttl=2s");
    cluster.network.kill(dying);
    // On a busy machine a member may answer too late, and that grant is marked.
    until("a grant without the mark", || {
        let grant = claim(next, "");
        release(next, &grant);
        grant["incomplete"].is_null().then_some(())
    });
    drop(disk);
    write.join().unwrap();
}
