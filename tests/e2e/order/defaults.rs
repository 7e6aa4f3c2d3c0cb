//! Default settings lead to no wrong result and no loss: copies, absent keys, foreign data and clocks.

use std::fs;
use std::net::SocketAddr;

use serde_json::{Value, json};

use super::cluster::{Cluster, get, put, request, wait_for_value};
use crate::harness::{Network, ask_json, output, wait_until_ready};
use crate::support::process::PEER;
use crate::support::require::{faketime, require};
use crate::support::wait::until;

/// Starts a peer that serves HTTP at its address, and does not wait until it is ready.
fn start(network: &mut Network, peer: SocketAddr, options: &[&str]) {
    let own = ["--http", &peer.to_string(), "--gossip-count", "0"];
    network.start_by(network.sandbox.node(PEER, peer, &[&own, options].concat()), peer);
    network.http_of(peer);
}

fn start_new(network: &mut Network, options: &[&str]) -> SocketAddr {
    let peer = network.sandbox.reserve(network.host);
    start(network, peer, options);
    peer
}

fn write(peer: SocketAddr, query: &str) -> (u16, Value) {
    request(peer, &format!("PUT /kvs/key{query}"), &json!({ "value": 1 }))
}

#[test]
fn a_write_has_two_copies_or_says_that_it_has_one() {
    let mut cluster = Cluster::on_loopback();
    let peers = cluster.start_processes(0..2);
    until("two copies", || write(peers[0], "").1["copies"].is_null().then_some(()));

    cluster.network.signal(peers[1], "STOP");
    let (status, answer) = write(peers[0], "");
    assert_eq!((status, &answer["copies"]), (200, &json!(1)));
    assert_eq!(write(peers[0], "?copies=2&timeout=100ms").0, 504);
    let shell = output(&mut cluster.attach(peers[0], &["put", "key", "2"]));
    assert!(shell.status.success() && String::from_utf8_lossy(&shell.stderr).contains("one copy"));
}

#[test]
fn a_stop_fails_only_if_it_leaves_writes_behind_while_others_stay() {
    let mut cluster = Cluster::on_loopback();
    let peers = cluster.start_processes(0..2);
    let hasty = cluster.start_process_with(&[], &["--drain-timeout", "1s"]);
    peers.iter().for_each(|peer| cluster.network.signal(*peer, "STOP"));
    put(hasty, "key", 1);
    cluster.network.signal(hasty, "TERM");
    let (code, error) = cluster.network.end(hasty);
    assert!(code == Some(1) && error.contains("1 writes"), "{code:?} {error}");

    peers.iter().for_each(|peer| cluster.network.signal(*peer, "CONT"));
    peers.iter().copied().for_each(wait_until_ready);
    put(peers[0], "other", 1);
    peers.iter().for_each(|peer| cluster.network.signal(*peer, "TERM"));
    for peer in peers {
        assert_eq!(cluster.network.end(peer), (Some(0), String::new()));
    }
}

#[test]
fn a_new_peer_that_reaches_no_seed_reports_no_key_as_absent() {
    let mut network = Network::of_seeds(1);
    let peer = start_new(&mut network, &["--causal-wait", "0s"]);
    until("it takes a write", || (write(peer, "").0 == 201).then_some(()));
    for line in ["GET /kvs/limit", "GET /kvs", "DELETE /kvs/limit", "GET /kvs/sync"] {
        assert_eq!(ask_json(peer, line, "").0, 503, "{line}");
    }

    // Once it has had the data, it also serves without its seeds.
    let seed = network.seeds()[0];
    network.start_seed(seed);
    wait_until_ready(peer);
    network.kill(seed);
    network.stop(peer, "TERM");
    start(&mut network, peer, &[]);
    until("it reads", || (ask_json(peer, "GET /kvs/limit", "").0 == 404).then_some(()));
}

/// Lets a fleet with a key lose power, and starts two new peers. Returns the old and the new peers.
fn after_power_cut(cluster: &mut Cluster) -> (Vec<SocketAddr>, [SocketAddr; 2]) {
    let old = cluster.start_processes(0..2);
    put(old[0], "limit", 5000);
    wait_for_value(&old, "limit", 5000);

    let network = &mut cluster.network;
    for seed in network.seeds() {
        let list = network.sandbox.data("seed", seed).join("data-disks");
        until("both disks", || {
            (fs::read_to_string(&list).ok()?.lines().count() == 2).then_some(())
        });
    }
    old.iter().chain(&network.seeds()).for_each(|node| _ = network.kill(*node));
    network.seeds().into_iter().for_each(|seed| network.start_seed(seed));

    let new = [(); 2].map(|()| start_new(network, &[]));
    for peer in new {
        let reason = until("the wait for a disk", || {
            let reason = ask_json(peer, "GET /ready", "").1["reason"].to_string();
            reason.contains("give-up --all").then_some(reason)
        });
        assert!(old.iter().any(|old| reason.contains(&old.to_string())), "{reason}");
    }
    assert!(!output(&mut cluster.attach(new[0], &["export"])).status.success());
    (old, new)
}

#[test]
fn empty_peers_wait_until_a_dead_member_returns_with_its_disk() {
    let mut cluster = Cluster::on_loopback();
    let (old, new) = after_power_cut(&mut cluster);
    cluster.start_at(&old[1..]);
    for peer in new {
        wait_until_ready(peer);
        assert_eq!(get(peer, "limit"), 5000);
    }
}

#[test]
fn one_command_ends_the_wait_for_the_disks_of_dead_members() {
    let mut cluster = Cluster::on_loopback();
    let (_, new) = after_power_cut(&mut cluster);
    until("the command", || {
        output(&mut cluster.attach(new[1], &["give-up", "--all"])).status.success().then_some(())
    });
    new.into_iter().for_each(wait_until_ready);
}

#[test]
fn a_fleet_without_disks_or_without_keys_needs_no_operator() {
    let mut network = Network::with_three_seeds();
    let without_keys = start_new(&mut network, &[]);
    wait_until_ready(without_keys);
    network.kill(without_keys);

    let without_disk = start_new(&mut network, &["--ephemeral"]);
    wait_until_ready(without_disk);
    put(without_disk, "key", 1);
    network.kill(without_disk);
    wait_until_ready(start_new(&mut network, &[]));
}

#[test]
fn a_directory_with_data_is_refused_in_another_network_until_it_is_adopted() {
    for options in [&[][..], &["--network", "production"]] {
        let mut staging = Network::with_three_seeds();
        let peer = start_new(&mut staging, &[]);
        wait_until_ready(peer);
        put(peer, "database", "staging-db");
        staging.stop(peer, "TERM");

        let mut production = Network::with_three_seeds_and(&[(
            "RUMORMILL_NETWORK",
            options.last().unwrap_or(&"rumormill"),
        )]);
        let reader = start_new(&mut production, &[]);
        wait_until_ready(reader);
        let data = staging.path("data");
        let moved = ["--data-dir", data.to_str().unwrap()];

        // The refusal does not wear off.
        let mut step = String::new();
        for _ in 0..2 {
            let mut command = production.sandbox.node(PEER, peer, &[&moved, options].concat());
            let refused = output(&mut command);
            let error = String::from_utf8(refused.stderr).unwrap();
            assert!(!refused.status.success() && error.contains("another network"), "{error}");
            step = error.rsplit(": ").next().unwrap().to_owned();
        }
        assert_eq!(get(reader, "database"), Value::Null);

        assert!(output(&mut production.sandbox.sh(&step)).status.success(), "{step}");
        start(&mut production, peer, &moved);
        wait_for_value(&[reader], "database", "staging-db");
    }
}

#[test]
fn a_directory_of_a_network_with_seeds_is_refused_in_one_without() {
    let mut network = Network::with_three_seeds();
    let peer = start_new(&mut network, &[]);
    wait_until_ready(peer);
    put(peer, "key", 1);
    network.stop(peer, "TERM");

    let line = format!("exec {PEER} {} {} --peers {peer}", peer.ip(), peer.port());
    let error = String::from_utf8(output(&mut network.sandbox.sh(&line)).stderr).unwrap();
    assert!(error.contains("another network, which has the seeds"), "{error}");
}

#[test]
fn a_directory_is_accepted_by_seeds_that_have_replaced_all_that_it_knows() {
    let mut network = Network::of_seeds(1);
    let old = network.seeds()[0];
    network.start_seed(old);
    let peer = start_new(&mut network, &[]);
    wait_until_ready(peer);
    put(peer, "key", 1);
    network.stop(peer, "TERM");

    let new = network.one_more_seed();
    network.sandbox.write_config(&[old, new]);
    network.start_seed(new);
    network.signal(old, "HUP");
    network.wait_for("the second list", |log| {
        let lists = log.events("seed list in force").filter(|line| line.number("number") == 2);
        (lists.count() == 2).then_some(())
    });
    network.sandbox.write_config(&[new]);
    network.signal(old, "HUP");
    network.signal(new, "HUP");
    assert_eq!(network.end(old).0, Some(0));

    start(&mut network, peer, &[]);
    wait_until_ready(peer);
    assert_eq!(get(peer, "key"), 1);
}

#[test]
fn a_clock_that_is_ahead_after_a_reboot_expires_no_value_even_at_a_peer_that_is_alone() {
    require!(Faketime);
    let mut cluster = Cluster::on_loopback();
    let peers = cluster.start_processes(0..3);
    let day = json!({ "value": 1, "ttl": "1day" });
    assert_eq!(request(peers[0], "PUT /kvs/session", &day).0, 201);
    wait_for_value(&peers, "session", 1);

    let reboot = |cluster: &mut Cluster, clock: &str| {
        cluster.network.stop(peers[0], "TERM");
        cluster.network.env.extend([
            ("LD_PRELOAD", faketime().to_owned()),
            ("FAKETIME", clock.to_owned()),
            ("DONT_FAKE_MONOTONIC", "1".to_owned()),
        ]);
        cluster.start_at(&peers[..1]);
    };

    // A read deletes a value that is due, and the writer's address does so without a delay.
    reboot(&mut cluster, "+2d");
    for peer in &peers {
        assert_eq!(get(*peer, "session"), 1);
    }

    // Without neighbours, the clocks of the seeds count.
    peers[1..].iter().for_each(|peer| _ = cluster.network.stop(*peer, "TERM"));
    reboot(&mut cluster, "+2d");
    assert_eq!(get(peers[0], "session"), 1);
    reboot(&mut cluster, "+4d");
    assert_eq!(get(peers[0], "session"), 1);
}
