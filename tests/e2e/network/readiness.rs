//! A node that cannot do its job is not ready, and says why.

use std::net::SocketAddr;

use rumormill::client::{Client, ClientError};

use crate::harness::{Network, StalledDisk, ask_json, metric, wait_until_ready};
use crate::order::cluster::run;
use crate::support::ports::Reserved;
use crate::support::wait::until;

fn wait_until_unready(http: SocketAddr, words: &str, label: &str) {
    until(words, || {
        let (status, answer) = ask_json(http, "GET /ready", "");
        (status == 503 && answer["reason"].as_str()?.contains(words)).then_some(())
    });
    assert_eq!(
        (metric(http, "ready"), metric(http, &format!("not_ready{{reason=\"{label}\"}}"))),
        (0, 1)
    );
}

#[test]
fn a_peer_whose_disk_stalls_ends_its_requests_and_is_not_ready() {
    let mut network = Network::with_three_seeds();
    let port = Reserved::on(network.host);
    network.start_peer_on(port.addr, &["--http", &port.addr.to_string()]);
    let (peer, body) = (port.addr, r#"{"value": 1}"#);
    wait_until_ready(peer);
    let disk = StalledDisk::of(network.pid(peer), "store");
    for request in ["PUT /kvs/waits", "PUT /kvs/refused", "GET /kvs/waits"] {
        let (status, answer) =
            ask_json(peer, request, if request.starts_with("PUT") { body } else { "" });
        assert!(status == 503 && answer["error"].as_str().unwrap().contains("disk"), "{answer}");
        assert_eq!(answer["uncertain"] == true, request == "PUT /kvs/waits", "{answer}");
    }
    wait_until_unready(peer, "the disk does not answer", "disk");
    // The write that waits was promised to nobody, so a new peer does not need it.
    let other = network.start_peer(&["--http", "127.0.0.1:0"]);
    wait_until_ready(network.http_of(other));
    drop(disk);
    wait_until_ready(peer);
    assert_eq!(ask_json(peer, "GET /kvs/refused", "").0, 404);
    assert_eq!(ask_json(peer, "PUT /kvs/later", body).0, 201);
    for event in ["disk stalled", "disk answers again"] {
        network.wait_for(event, |log| log.events(event).next().map(drop));
    }
}

#[test]
fn the_client_repeats_a_refused_write_at_another_peer_but_not_one_that_has_begun() {
    let (mut network, peers) = Network::with_peers(2, &["--http", "127.0.0.1:0"]);
    let http = [0, 1].map(|place| network.http_of(peers[place]));
    http.into_iter().for_each(wait_until_ready);
    let disk = StalledDisk::of(network.pid(peers[0]), "store");
    let put = |key| run(async { Client::new(http.map(|at| at.to_string())).put(key, 1).await });
    assert!(matches!(put("begun"), Err(ClientError::Unanswered { .. })));
    put("refused").unwrap();
    // The write that has begun may reach the other peer too, but not from the client.
    assert_eq!(ask_json(http[1], "GET /kvs/refused", "").0, 200);
    assert_eq!(metric(http[1], "store_writes_total"), 1);

    // The peer exits with 1 if that write may be lost.
    let is_copied = ask_json(http[1], "GET /kvs/begun", "").0 == 200;
    network.signal(peers[0], "TERM");
    network.wait_for("a warning", |log| log.events("stop incomplete").next().map(drop));
    drop(disk);
    assert_eq!(network.end(peers[0]).0, Some(if is_copied { 0 } else { 1 }));
}

#[test]
fn seeds_whose_disks_stall_are_no_quorum() {
    let mut network = Network::of_seeds(3);
    network.env.push(("RUMORMILL_HTTP", "127.0.0.1:0".to_owned()));
    network.start_three_seeds();
    let (seeds, peer) = (network.seeds(), network.start_peer(&[]));
    let http: Vec<SocketAddr> =
        seeds.iter().chain([&peer]).map(|it| network.http_of(*it)).collect();
    http.iter().copied().for_each(wait_until_ready);
    let disks = [0, 1].map(|seed| StalledDisk::of(network.pid(seeds[seed]), "registry"));
    assert_eq!(ask_json(http[3], "PUT /claims/job?ttl=10m", "").0, 503);
    http[..2].iter().for_each(|seed| wait_until_unready(*seed, "the disk does not answer", "disk"));
    wait_until_unready(http[2], "no quorum of seeds has a disk that answers", "quorum");
    assert!(http[..3].iter().all(|seed| metric(*seed, "quorum") == 0));
    drop(disks);
    http.iter().copied().for_each(wait_until_ready);
    assert_eq!(ask_json(http[3], "PUT /claims/job?wait=1m&ttl=10m", "").0, 200);
}

#[test]
fn a_change_of_tags_ends_although_its_file_hangs_and_so_does_the_peer() {
    let mut network = Network::with_three_seeds();
    let port = Reserved::on(network.host);
    let peer = port.addr;
    network.start_peer_on(peer, &["--http", &peer.to_string()]);
    wait_until_ready(peer);
    // Opening a pipe without a reader blocks for good.
    let file = network.sandbox.data("peer", peer).join("tags.json.new");
    nix::unistd::mkfifo(&file, nix::sys::stat::Mode::S_IRWXU).unwrap();
    let (status, answer) = ask_json(peer, "PATCH /tags", r#"{"state": "drained"}"#);
    assert!(status == 503 && answer["error"].as_str().unwrap().contains("disk"), "{answer}");
    assert_eq!(ask_json(peer, "GET /tags", "").1, serde_json::json!({"tags": {}}));
    assert_eq!(network.stop(peer, "TERM").0, Some(0));
}
