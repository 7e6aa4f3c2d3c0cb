//! The store of a holder says when writes are lost for good, and names the way out.

use std::fs;
use std::net::SocketAddr;

use rumormill::StoreError;
use serde_json::{Value, json};

use super::cluster::{Cluster, claim, in_time, put, release, request, run};
use crate::harness::{output, wait_until_ready};
use crate::support::wait::{NEVER, until_async};

/// Writes under each of these names, and restores the store from an export into an empty peer.
fn restored_after_writes_under(cluster: &mut Cluster, names: &[&str]) -> SocketAddr {
    cluster.delivery_wait = "500ms";
    let peer = cluster.start_processes(0..1)[0];
    for name in names {
        let (_, grant) =
            request(peer, &format!("PUT /claims/{name}?wait={NEVER}&ttl=1m"), &Value::Null);
        put(peer, name, 1);
        request(peer, &format!("DELETE /claims/{name}?token={}", grant["token"]), &Value::Null);
    }
    let export = output(&mut cluster.attach(peer, &["export"])).stdout;
    fs::write(cluster.network.path("store.jsonl"), export).unwrap();
    cluster.network.stop(peer, "TERM");
    fs::remove_dir_all(cluster.network.sandbox.data("peer", peer)).unwrap();
    cluster.start_at(&[peer]);
    assert!(output(&mut cluster.attach(peer, &["import", "store.jsonl"])).status.success());
    peer
}

#[test]
fn a_refusal_names_lost_writes_and_the_request_that_gives_them_up() {
    let mut cluster = Cluster::on_loopback();
    let peer = restored_after_writes_under(&mut cluster, &["job"]);
    let grant = claim(peer, "");
    let fence = format!("claim=job&token={}", grant["token"]);
    for (line, body) in [
        ("GET /kvs/job", Value::Null),
        ("GET /kvs", Value::Null),
        ("PUT /kvs/job", json!({ "value": 2 })),
        ("DELETE /kvs/job", Value::Null),
        ("POST /kvs", json!({ "writes": [{ "key": "job", "value": 2 }] })),
    ] {
        let (status, refusal) = request(peer, &format!("{line}?{fence}"), &body);
        assert_eq!((status, &refusal["lost_writes"]), (503, &json!(true)), "{line}: {refusal}");
        assert_eq!(refusal["missing"], json!({ "writes": 1, "writers": [peer], "silent": [] }));
        let reason = refusal["reason"].as_str().unwrap();
        assert!(reason.contains("DELETE /lost-writes") && !reason.contains("metadata"), "{reason}");
    }
    for (query, status) in [("", 400), ("?claim=job&token=1", 412), (&format!("?{fence}"), 200)] {
        assert_eq!(request(peer, &format!("DELETE /lost-writes{query}"), &Value::Null).0, status);
    }
    assert_eq!(request(peer, &format!("GET /kvs/job?{fence}"), &Value::Null).1["value"], 1);
    release(peer, &grant);
    assert_eq!(cluster.lock(peer, &["--fenced"], "$ATTACH get job").1, "1\n");
}

#[test]
fn a_restore_by_the_manual_leaves_no_lock_stuck() {
    let mut cluster = Cluster::on_loopback();
    let peer = restored_after_writes_under(&mut cluster, &["job", "one", "two", "three"]);
    let read_under = |name: &str, first: &str| {
        let script = format!("{first}$ATTACH get {name}");
        let words = ["lock", name, "--wait", NEVER, "--", "sh", "-ec", &script];
        let output = output(&mut cluster.attach(peer, &words));
        [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap())
    };
    assert_eq!(read_under("job", "exit; ")[0], "", "a command without a request gives nothing up");
    let [printed, errors] = read_under("job", "");
    assert!(
        printed.is_empty()
            && errors.contains(&format!("peer --attach {peer} give-up job"))
            && !errors.contains("try again"),
        "{errors}"
    );
    assert!(!errors.contains("writer again"), "the writer runs: {errors}");
    let [printed, errors] = read_under("job", "$ATTACH lock inner --fenced -- ");
    assert!(printed.is_empty() && errors.contains(r#"holders of "job" are lost"#), "{errors}");
    assert_eq!(read_under("job", "$ATTACH lock inner -- $ATTACH give-up; ")[0], "given up\n");
    assert_eq!(read_under("job", "$ATTACH give-up; ")[0], "given up\n1\n");
    assert_eq!(cluster.attach(peer, &["give-up"]).output().unwrap().status.code(), Some(2));
    assert_eq!(read_under("one", "")[0], "", "only one lock was named");

    assert_eq!(output(&mut cluster.attach(peer, &["give-up", "one"])).stdout, b"given up\n");
    assert_eq!(read_under("one", ""), ["1\n", ""]);
    assert_eq!(read_under("two", "")[0], "", "only one lock was named");

    assert!(output(&mut cluster.attach(peer, &["give-up", "--all"])).status.success());
    for name in ["job", "one", "two", "three"] {
        assert_eq!(read_under(name, ""), ["1\n", ""], "{name}");
    }
    assert_eq!(output(&mut cluster.attach(peer, &["keys"])).stdout, b"job\none\nthree\ntwo\n");
}

#[test]
fn a_client_that_never_uses_the_store_gives_nothing_up() {
    let mut cluster = Cluster::on_loopback();
    let peer = restored_after_writes_under(&mut cluster, &["job"]);
    for _ in 0..2 {
        let grant = claim(peer, "");
        assert_eq!(grant["incomplete"], true);
        release(peer, &grant);
    }
    assert_eq!(cluster.lock(peer, &[], "echo ran").1, "ran\n");
    for words in ["put job 2", "import store.jsonl"] {
        let (code, _, errors) = cluster.lock(peer, &[], &format!("$ATTACH {words} 2> refusal"));
        let refusal = fs::read_to_string(cluster.network.path("refusal")).unwrap();
        assert!(code == 1 && refusal.contains("give-up job"), "{errors} {refusal}");
    }

    let mistyped = output(&mut cluster.attach(peer, &["give-up", "jbo"]));
    assert_eq!(mistyped.stdout, b"no write of that lock is missing\n");
}

#[test]
fn the_library_tells_lost_writes_from_late_ones_and_gives_them_up() {
    let mut cluster = Cluster::on_loopback();
    restored_after_writes_under(&mut cluster, &["one", "two"]);
    let peer = &cluster.start_embedded(1..2)[0].peer;
    run(async {
        for name in ["one", "two"] {
            let claim = in_time("a grant", peer.claim(name)).await.unwrap();
            let store = claim.store();
            // On a busy machine the other member may answer too late.
            let refusal = || async {
                assert_eq!(store.get_as::<u64>(name).await, Err(StoreError::Behind));
                claim.missing_writes().await.unwrap()
            };
            until_async("the loss", refusal, |missing| missing.are_lost).await;
            match name {
                "one" => claim.give_up_lost_writes().await.unwrap(),
                _ => peer.give_up_all_lost_writes().await.unwrap(),
            }
            until_async("the value", || store.get_as::<u64>(name), |read| *read == Ok(Some(1)))
                .await
                .unwrap();
            assert_eq!(claim.missing_writes().await, None);
        }
    });
}

#[test]
fn jobs_go_on_after_ephemeral_peers_have_scaled_to_zero() {
    let mut cluster = Cluster::on_loopback();
    for signal in ["TERM", "KILL", "TERM"] {
        let peer = cluster.start_process_with(&[], &["--ephemeral"]);
        let (code, _, errors) = cluster.lock(peer, &[], "$ATTACH put count 1");
        assert!(code == 0 && !errors.contains("lost"), "{errors}");
        cluster.network.stop(peer, signal);
    }
}

#[test]
fn a_wiped_peer_waits_for_the_disk_of_one_that_has_stopped_before_it() {
    let mut cluster = Cluster::on_loopback();
    let peers = cluster.start_processes(0..2);
    put(peers[0], "limit", 5000);
    for &peer in &peers {
        assert_eq!(cluster.network.stop(peer, "TERM").0, Some(0));
    }

    let wiped = peers[1];
    fs::remove_dir_all(cluster.network.sandbox.data("peer", wiped)).unwrap();
    cluster.network.start_peer_on(wiped, &["--http", &wiped.to_string()]);
    cluster.network.wait_for("the reason", |log| {
        let mut reasons = log.events("waiting for the data").map(|line| line.value("reason"));
        reasons
            .any(|reason| reason.contains(&format!("absent members: {}", peers[0])))
            .then_some(())
    });
    assert_eq!(request(wiped, "GET /kvs/limit", &Value::Null).0, 503);

    cluster.start_at(&peers[..1]);
    wait_until_ready(wiped);
    assert_eq!(request(wiped, "GET /kvs/limit", &Value::Null).1["value"], 5000);
}
