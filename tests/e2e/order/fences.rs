//! Holders that use the store over HTTP: with the token of their claim, or with metadata at other peers.

use std::net::SocketAddr;

use serde_json::{Value, json};

use super::cluster::{Cluster, KEY, claim, get, put, release, request, wait_for_value};
use crate::harness::{CONFIG, Network, Piped};
use crate::support::http::send;
use crate::support::process::PEER;
use crate::support::wait::{NEVER, TIMEOUT, until};

#[test]
fn a_former_holder_can_neither_write_nor_read_with_its_token() {
    let mut cluster = Cluster::on_loopback();
    let peers = cluster.start_processes(0..2);
    let fence = |grant: &Value| format!("claim=job&token={}", grant["token"]);
    let former = fence(&claim(peers[0], "&ttl=500ms"));
    let holder = fence(&claim(peers[1], ""));
    assert_eq!(
        request(peers[1], &format!("PUT /kvs/count?{holder}"), &json!({ "value": 5 })).0,
        201
    );
    wait_for_value(&peers, "count", 5);
    let batch = json!({ "writes": [{ "key": "count", "value": 1 }] });
    for (line, body) in [
        ("PUT /kvs/count", json!({ "value": 1 })),
        ("DELETE /kvs/count", Value::Null),
        ("POST /kvs", batch),
        ("GET /kvs/count", Value::Null),
        ("GET /kvs", Value::Null),
        ("GET /kvs/export?framed=true", Value::Null),
    ] {
        let separator = if line.contains('?') { '&' } else { '?' };
        let (status, answer) = request(peers[0], &format!("{line}{separator}{former}"), &body);
        assert_eq!((status, &answer["claim"]), (412, &json!("lost")), "{line}");
    }
    assert_eq!(request(peers[1], &format!("GET /kvs?watch=true&{holder}"), &Value::Null).0, 400);
    assert_eq!(request(peers[1], "GET /kvs/count?claim=job", &Value::Null).0, 400);
    assert_eq!(get(peers[0], "count"), 5);
}

#[test]
fn the_commands_under_a_fenced_lock_fail_once_it_is_lost() {
    let mut cluster = Cluster::on_loopback();
    let peer = cluster.start_processes(0..1)[0];
    let script = "$ATTACH put count 1; $ATTACH get count; $ATTACH export > copy; $ATTACH import copy > /dev/null; env | grep ^RUMORMILL_CLAIM > variables";
    assert_eq!(cluster.lock(peer, &[], script).1, "created\n1\n");
    for words in ["put count 2", "get count", "delete count", "keys", "import copy", "export"] {
        let line = format!(
            "set -a; . ./variables; exec {} --attach {peer} {words}",
            crate::support::process::PEER
        );
        let late = crate::harness::output(&mut cluster.network.sandbox.sh(&line));
        let error = String::from_utf8_lossy(&late.stderr);
        assert!(
            late.status.code() == Some(1) && error.contains("stop the work"),
            "{words}: {error}"
        );
    }
    assert_eq!(get(peer, "count"), 1);
}

#[test]
fn a_command_inside_two_locks_fails_once_the_outer_one_is_lost() {
    let mut cluster = Cluster::on_loopback();
    let peer = cluster.start_processes(0..1)[0];
    let outer = claim(peer, "");
    // These are the variables of `lock job`. That would also end its command at the loss.
    let under_job = |script: &str| {
        let mut inner = cluster.attach(peer, &["lock", "in, ner", "--", "sh", "-ec", script]);
        inner.env("RUMORMILL_CLAIM_FENCE", "job");
        crate::harness::output(inner.env("RUMORMILL_CLAIM_TOKEN", outer["token"].to_string()))
    };
    assert!(under_job("$ATTACH put count 1").status.success());
    release(peer, &outer);
    for script in ["$ATTACH put count 2", "$ATTACH lock third -- $ATTACH put count 3"] {
        let late = under_job(script);
        let error = String::from_utf8_lossy(&late.stderr);
        assert!(late.status.code() == Some(1) && error.contains("the grant is over"), "{error}");
    }
    assert_eq!(get(peer, "count"), 1);
}

#[test]
fn a_kept_child_writes_under_its_own_locks_unless_the_outer_one_was_lost() {
    let mut cluster = Cluster::on_loopback();
    let peer = cluster.start_processes(0..1)[0];
    let deploy = |then: &str| {
        let script = format!("env | grep ^RUMORMILL_CLAIM > variables; {then}");
        cluster.lock(peer, &["--keep-children"], &script).0
    };
    let work = |script: &str| {
        let attach = format!("{PEER} --attach {peer}");
        let line = format!("set -a; . ./variables; ATTACH='{attach}'; {script}");
        let worker = crate::harness::output(&mut cluster.network.sandbox.sh(&line));
        [worker.stdout, worker.stderr].map(|bytes| String::from_utf8(bytes).unwrap())
    };
    assert_eq!(deploy("true"), 0);
    let [output, error] = work("$ATTACH lock step -- $ATTACH put count 1");
    assert_eq!(output, "created\n", "{error}");
    let [output, error] = work("$ATTACH put count 2");
    assert_eq!(output, "replaced\n", "{error}");
    let [output, error] = work("RUMORMILL_CLAIM_OUTER='[[' $ATTACH lock step -- echo ran");
    assert!(output.is_empty() && error.contains("RUMORMILL_CLAIM_OUTER is"), "{error}");
    assert_eq!(deploy("$ATTACH release job --force; sleep 600"), 1);
    assert_eq!(work("$ATTACH put count 3")[0], "");
    let [output, error] = work("$ATTACH lock step -- echo ran");
    assert!(
        output.is_empty() && error.contains("lock \"job\"") && error.contains("unset"),
        "{error}"
    );
}

#[test]
fn an_inner_lock_at_another_peer_is_served_while_the_outer_one_is_held() {
    let mut cluster = Cluster::on_loopback();
    let peers = cluster.start_processes(0..2);
    let outer = claim(peers[0], "");
    let take_away = format!("{PEER} --attach {} release job --force", peers[0]);
    let script = format!("$ATTACH put count 1; {take_away}; $ATTACH put count 2");
    let mut inner = cluster.attach(peers[1], &["lock", "inner", "--", "sh", "-ec", &script]);
    inner
        .env("RUMORMILL_CLAIM_FENCE", "job")
        .env("RUMORMILL_CLAIM_TOKEN", outer["token"].to_string());
    assert_eq!(crate::harness::output(&mut inner).status.code(), Some(1));
    assert_eq!(get(peers[1], "count"), 1);
}

#[test]
fn a_lock_that_an_operator_releases_is_lost() {
    let mut cluster = Cluster::on_loopback();
    let peer = cluster.start_processes(0..1)[0];
    claim(peer, "");
    assert!(
        crate::harness::output(&mut cluster.attach(peer, &["release", "job", "--force"]))
            .status
            .success()
    );
    assert_eq!(claim(peer, "")["last_holder"], "lost");
    cluster.network.wait_for("the loss", |log| log.events("claim lost").next().map(drop));
}

#[test]
fn the_console_releases_a_lock_that_its_claim_has_taken() {
    let mut cluster = Cluster::on_loopback();
    let peer = cluster.start_processes(0..1)[0];
    let own_console = format!(
        r"(until grep -qs count=2/2 own.log; do sleep 0.1; done; printf 'claim job\nrelease job\n') |
        {PEER} 127.0.0.1 0 {CONFIG} --key-file {KEY} --console --gossip-count 0 2> own.log"
    );
    let scripts = [
        "$ATTACH release job $($ATTACH claim job --ttl 1m | cut -d= -f2)",
        r"printf 'claim job\nrelease job\n' | $ATTACH",
        &own_console,
    ];

    for script in scripts {
        let mut command = cluster.network.sandbox.sh(script);
        let done = crate::harness::output(command.env("ATTACH", format!("{PEER} --attach {peer}")));
        assert!(String::from_utf8_lossy(&done.stdout).contains("released"), "{done:?}");

        let next = claim(peer, "");
        assert_eq!(next["last_holder"], "released", "{script}");
        release(peer, &next);
    }

    let count = 2 * scripts.len();
    let losses = cluster.network.wait_for("each release", |log| {
        let is_whole = log.events("claim released").count() == count;
        is_whole.then(|| log.events("claim lost").count())
    });
    assert_eq!(losses, 0);
}

#[test]
fn a_prompt_holds_its_lock_while_it_is_open() {
    let mut cluster = Cluster::on_loopback();
    let peer = cluster.start_processes(0..1)[0];
    let mut prompt = Piped::console(&mut cluster.attach(peer, &[]));
    assert!(prompt.ask("claim job").starts_with("claimed token="));

    // This wait is longer than the prompt's time to live.
    assert_eq!(request(peer, "PUT /claims/job?ttl=1m&wait=7s", &Value::Null).0, 409);
    prompt.end_input();
    assert_eq!(claim(peer, "")["last_holder"], "released");
}

#[test]
fn no_claim_lasts_unwatched_and_no_release_frees_the_lock_of_another() {
    let mut cluster = Cluster::on_loopback();
    let peer = cluster.start_processes(0..1)[0];
    let holder = claim(peer, "");

    for (line, step) in [
        ("PUT /claims/other", "add ttl="),
        ("DELETE /claims/job", "needs token="),
        ("DELETE /claims/job?console=true", "unknown"),
    ] {
        let (status, answer) = request(peer, line, &Value::Null);
        assert!(status == 400 && answer["error"].to_string().contains(step), "{line}: {answer}");
    }
    for (words, step) in [(["claim", "other"], "lock NAME --"), (["release", "job"], "--force")] {
        let refused = crate::harness::output(&mut cluster.attach(peer, &words));
        let error = String::from_utf8_lossy(&refused.stderr);
        assert!(refused.status.code() == Some(2) && error.contains(step), "{error}");
    }
    release(peer, &holder);
}

#[test]
fn a_fenced_command_that_has_lost_its_token_writes_nothing() {
    let mut cluster = Cluster::on_loopback();
    let peer = cluster.start_processes(0..1)[0];
    let script = "$ATTACH put count 1; unset RUMORMILL_CLAIM_TOKEN; $ATTACH put count 2 2>&1";
    let said = cluster.lock(peer, &[], script).1;
    assert!(said.contains("pass RUMORMILL_CLAIM_TOKEN on"), "{said}");
    assert_eq!(get(peer, "count"), 1);
}

#[test]
fn a_refusal_names_the_variable_of_a_lock_that_has_caused_it() {
    let mut cluster = Cluster::on_loopback();
    let peer = cluster.start_processes(0..1)[0];
    let held = claim(peer, "")["token"].to_string();
    let error_of = |words: &str, token: &str, outer: &str| {
        let mut command = cluster.attach(peer, &words.split(' ').collect::<Vec<_>>());
        command.env("RUMORMILL_CLAIM_FENCE", "job").env("RUMORMILL_CLAIM_TOKEN", token);
        let refused = crate::harness::output(command.env("RUMORMILL_CLAIM_OUTER", outer));
        assert!(!refused.status.success(), "{words}");
        String::from_utf8(refused.stderr).unwrap()
    };

    for words in [
        "put count 1",
        "put --ttl 1m count 1",
        "put count 1 --wait 1m",
        "get count",
        "get --raw count",
        "delete count",
        "keys",
        "give-up",
        "lock inner -- true",
        "on key count -- true",
    ] {
        let error = error_of(words, "1", "");
        assert!(error.contains("RUMORMILL_CLAIM_FENCE is \"job\""), "{words}: {error}");
        assert!(!error.contains("RUMORMILL_CLAIM_OUTER"), "{words}: {error}");

        // The first list is garbled, and the grant in the second one is over.
        for outer in ["[[", r#"[["deploy",1]]"#] {
            let error = error_of(words, &held, outer);
            assert!(error.contains("RUMORMILL_CLAIM_OUTER is"), "{words}, {outer}: {error}");
        }
    }

    assert_eq!(get(peer, "count"), Value::Null);
}

/// Sends a request with a client's metadata in the header, and keeps that of the answer.
fn in_session(peer: SocketAddr, line: &str, body: &str, seen: &mut String) -> (u16, Value) {
    let header = format!("Causal-Metadata: {seen}");
    let answer = send(peer, line, &["Host: localhost", &header], body.as_bytes(), TIMEOUT).unwrap();
    if let Some(told) = answer.head.lines().find_map(|line| line.strip_prefix("causal-metadata: "))
    {
        told.clone_into(seen);
    }
    (answer.status, serde_json::from_str(&answer.body).unwrap())
}

#[test]
fn metadata_carries_the_writes_of_a_holder_between_peers_that_are_cut_off() {
    Cluster::on_hosts(3, |mut cluster| {
        let peers = cluster.start_processes(0..3);
        put(peers[0], "count", 0);
        wait_for_value(&peers, "count", 0);
        let (take, mut first, mut second) =
            (format!("PUT /claims/job?wait={NEVER}&ttl=1m"), String::new(), String::new());
        cluster.cut(2, 0..2, true);
        // The lock is at one peer, and the write at another.
        let token = in_session(peers[0], &take, "", &mut first).1["token"].take();
        assert_eq!(in_session(peers[1], "PUT /kvs/count", r#"{"value":1}"#, &mut first).0, 200);
        let release = format!("DELETE /claims/job?token={token}");
        assert_eq!(
            in_session(peers[2], &release, "", &mut first).0,
            503,
            "that peer lacks the write"
        );
        assert_eq!(in_session(peers[0], &release, "", &mut first).0, 200);
        // The next client has never used the store.
        assert_eq!(in_session(peers[0], &take, "", &mut second).0, 200);
        assert_eq!(
            in_session(peers[2], "GET /kvs/count", "", &mut second).0,
            503,
            "no old value is shown"
        );
        assert_eq!(in_session(peers[1], "GET /kvs/count", "", &mut second).1["value"], 1);
    });
}

#[test]
fn the_metadata_of_a_grant_requires_the_last_holders_writes_at_each_size() {
    let mut cluster = Cluster::on_loopback();
    let peer = cluster.start_processes(0..1)[0];
    // A peer of another network has none of the writes.
    let mut apart = Network::of_seeds(1);
    let behind = apart.start_peer(&["--http", "127.0.0.1:0", "--causal-wait", "0s"]);
    let behind = apart.http_of(behind);
    apart.start_seed(apart.seeds()[0]);
    until("it serves", || {
        (in_session(behind, "GET /kvs/k", "", &mut String::new()).0 == 404).then_some(())
    });
    let take = format!("PUT /claims/job?wait={NEVER}&ttl=1m");
    // This client reads values until its metadata is full. No later holder writes one of them.
    let mut busy_client = String::new();
    for batch in 0..2 {
        let writes =
            (0..900).map(|number| json!({ "key": format!("{batch} {number}"), "value": 1 }));
        in_session(
            peer,
            "POST /kvs",
            &json!({ "writes": writes.collect::<Value>() }).to_string(),
            &mut busy_client,
        );
    }
    for writers in 1..=70 {
        let grant = claim(peer, "");
        let writer = format!(
            "[fd00:1111:2222:3333:4444:5555:6666:{:x}]:6000@1795206851000",
            0x1000 + writers
        );
        let write = json!({ "value": writers, "causal-metadata": { writer: 1 } });
        assert_eq!(request(peer, &format!("PUT /replica/kvs/{writers}"), &write).0, 200);
        release(peer, &grant);
        for mut seen in [String::new(), busy_client.clone()] {
            let is_new = seen.is_empty();
            let (_, grant) = in_session(peer, &take, "", &mut seen);
            let read = format!("GET /kvs/{writers}");
            assert!(seen.len() <= 3_000, "{writers} writers: {seen}");
            if is_new {
                assert_eq!(
                    in_session(behind, &read, "", &mut seen.clone()).0,
                    503,
                    "{writers} writers: {seen}"
                );
            }
            assert_eq!(in_session(peer, &read, "", &mut seen).1["value"], writers);
            release(peer, &grant);
        }
    }
}
