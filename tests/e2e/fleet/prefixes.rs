//! A tree of keys as one thing: reads, deletes, imports, exports and handlers by prefix.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::process::ExitStatusExt;

use nix::pty::openpty;
use serde_json::{Value, json};

use super::members::{Fleet, Member};
use crate::harness::{Piped, Running, Sandbox};
use crate::support::http::send;
use crate::support::process::PEER;
use crate::support::wait::{TIMEOUT, until};

/// The lines of an import, with the same value for each key.
fn lines<K: AsRef<str>>(keys: impl IntoIterator<Item = K>, value: i32) -> String {
    let line = |key: K| format!("{}\n", json!({ "key": key.as_ref(), "value": value }));
    keys.into_iter().map(line).collect()
}

/// These lines, and the closing line of an export.
fn closed(lines: &str) -> String {
    format!("{lines}{}\n", json!({ "end": { "keys": lines.lines().count() } }))
}

fn import(fleet: &Fleet, peer: &Member, file: &str, options: &str) -> (i32, String, String) {
    fleet.sandbox.write("file", file);
    fleet.attach(peer, &format!("import file {options}"))
}

fn values(peer: &Member) -> Value {
    peer.get("/kvs?values=true")["values"].take()
}

#[test]
fn a_delete_by_prefix_takes_all_its_keys_and_no_others() {
    let fleet = Fleet::new();
    let (peer, other) = (fleet.start(""), fleet.start(""));
    let tree = (0..2_500).map(|number| format!("app/{number}"));
    import(&fleet, &peer, &(lines(tree, 1) + &lines(["app", "app0", "b"], 2)), "");

    for query in ["", "?prefix=", "?prefix=&all=false"] {
        assert_eq!(peer.ask(&format!("DELETE /kvs{query}"), &Value::Null).0, 400, "{query}");
    }
    let (code, _, error) = fleet.attach(&peer, "delete --prefix ''");
    assert!(code == 2 && error.contains("--all"), "{error}");

    // This client has seen no value, and its metadata makes the other peer wait for the deletes.
    let (status, answer) = peer.ask("DELETE /kvs?prefix=app/", &json!({ "causal-metadata": {} }));
    assert_eq!((status, &answer["deleted"]), (200, &json!(2_500)));
    let seen = json!({ "causal-metadata": answer["causal-metadata"] });
    let listed = until("the other peer answers", || {
        let (status, list) = other.ask("GET /kvs", &seen);
        (status == 200).then_some(list)
    });
    assert_eq!(listed["keys"], json!(["app", "app0", "b"]));

    assert_eq!(fleet.attach(&peer, "get --prefix app").1, "{\"app\":2,\"app0\":2}\n");
    for (words, count) in [("--prefix app", 2), ("--prefix app", 0), ("--all", 1)] {
        let (code, printed, _) = fleet.attach(&peer, &format!("delete {words}"));
        assert_eq!((code, printed), (0, format!("deleted keys={count}\n")));
    }
    assert_eq!(fleet.attach(&peer, "get --prefix ''").1, "{}\n");
}

#[test]
fn a_request_that_finds_its_work_done_still_needs_its_copies() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    fleet.sandbox.write("file", &lines(["a/1"], 1));
    let attempts = ["import file", "delete --prefix a/"];

    for words in attempts {
        for _ in 0..2 {
            let (code, _, error) = fleet.attach(&peer, &format!("{words} --wait 50ms"));
            assert!(code == 1 && error.contains("no other peer has it after"), "{words}: {error}");
        }
    }
    let _other = fleet.start("");
    for words in attempts.into_iter().rev() {
        assert_eq!(fleet.attach(&peer, &format!("{words} --wait 1m")).0, 0, "{words}");
    }
}

#[test]
fn the_requests_for_a_prefix_are_fenced() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    import(&fleet, &peer, &lines(["a/1", "a/2"], 1), "");
    fleet.sandbox.write("file", &lines(["a/1"], 1));

    let lost_lock = format!("RUMORMILL_CLAIM_FENCE=job RUMORMILL_CLAIM_TOKEN=1 {PEER} --attach");
    for words in [
        "delete --all",
        "get --prefix a/",
        "export --prefix a/",
        "import file",
        "import file --prune",
    ] {
        let line = format!("{lost_lock} {} {words} > out 2>&1", peer.addr);
        assert_eq!(fleet.sandbox.sh(&line).status().unwrap().code(), Some(1), "{words}");
        assert!(fleet.until_file("out", |_| true).contains("the claim is lost"), "{words}");
    }
    assert_eq!(values(&peer), json!({ "a/1": 1, "a/2": 1 }));
}

#[test]
fn an_import_leaves_equal_values_alone() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let file = r#"{"key": "object", "value": {"b": 1, "a": 2}}
        {"key": "siblings", "siblings": [2, 1]}
        {"key": "expiring", "value": 1, "ttl": "1h"}
        {"key": "made lasting", "value": 1}
        {"key": "twice", "value": 1}"#;
    import(&fleet, &peer, file, "");
    peer.ask("PUT /kvs/made%20lasting", &json!({ "value": 1, "ttl": "1h" }));
    let before = peer.get("/kvs/sync")["versions"].take();

    // The later line of a key wins, although it has the value from before the import.
    let printed = import(&fleet, &peer, &(lines(["twice"], 2) + file), "").1;
    assert_eq!(printed, "imported written=6 unchanged=2\n");
    let after = peer.get("/kvs/sync")["versions"].take();
    for (key, versions) in before.as_object().unwrap() {
        let is_left_alone = ["object", "siblings"].contains(&key.as_str());
        assert_eq!(after[key][0]["lamport"] == versions[0]["lamport"], is_left_alone, "{key}");
    }
    assert_eq!(peer.get("/kvs/twice")["value"], 1);
    assert_eq!(peer.get("/kvs/made%20lasting")["ttl"], Value::Null);
}

#[test]
fn only_a_whole_file_prunes_and_only_within_its_prefix() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    import(&fleet, &peer, &lines(["a/1", "a/2", "b/1"], 1), "");
    let (whole, tree) =
        (fleet.attach(&peer, "export").1, fleet.attach(&peer, "export --prefix a/").1);
    assert_eq!(tree.lines().count(), 4, "{tree}");
    let over_http =
        send(peer.addr, "GET /kvs/export?prefix=a/", &["Host: localhost"], b"", TIMEOUT);
    assert_eq!(over_http.unwrap().body, tree, "the frame has the prefix");

    let added = (0..1_500).map(|number| format!("a/new/{number}"));
    import(&fleet, &peer, &(lines(added, 2) + &lines(["b/1", "b/2"], 2)), "");
    let before = values(&peer);

    for (file, options, says) in [
        (&tree[..tree.rfind("{\"end").unwrap()], "--prefix a/", "cut off"),
        (&tree[..tree.len() - 30], "--prefix a/", "cut off"),
        (&(lines(["a/1"], 1) + "{\"key\": \"a/2\"}"), "--prefix a/", "line 2"),
        (&tree.replacen('\n', &format!("\n{}", lines(["a/1"], 1)), 1), "--prefix a/", "more keys"),
        (&tree, "", "only the keys with the prefix \"a/\""),
        (tree.split_once('\n').unwrap().1, "", "lacks the first line"),
        (&tree, "--prefix b/", "only the keys with the prefix \"a/\""),
        (&lines(["1"], 1), "--prefix a/", "no key with the prefix"),
        (&whole, "--prefix staging/", "is not put in front"),
        (&lines(["a/1", "a/2"], 1), "", "this line: {\"end\":{\"keys\":2}}"),
        (&lines(["a/1"], 1), "--prefix a/ --dry-run", "closing line"),
        (&(tree.clone() + &lines(["a/1"], 1)), "--prefix a/", "closing line"),
        ("", "", "no key"),
        (&whole, "--prefix ''", "the prefix is empty"),
    ] {
        let (code, _, error) = import(&fleet, &peer, file, &format!("--prune {options}"));
        assert!(code != 0 && error.contains(says), "{options}: {error}");
        assert!(values(&peer) == before, "{says}");
    }

    let counts = "written=2 unchanged=2 deleted=1500 skipped=1\n";
    let shown = import(&fleet, &peer, &whole, "--prune --prefix a/ --dry-run").1;
    assert!(shown.starts_with("delete a/new/0\n") && shown.ends_with(&format!("dry run {counts}")));
    assert!(values(&peer) == before, "a dry run changes nothing");

    assert_eq!(
        import(&fleet, &peer, &whole, "--prune --prefix a/").1,
        format!("imported {counts}")
    );
    assert_eq!(values(&peer), json!({ "a/1": 1, "a/2": 1, "b/1": 2, "b/2": 2 }));
    import(&fleet, &peer, &whole, "--prune");
    assert_eq!(values(&peer), json!({ "a/1": 1, "a/2": 1, "b/1": 1 }));

    let expired = json!({ "key": "b/1", "value": 0, "expires": "2020-01-01T00:00:00Z" });
    import(&fleet, &peer, &closed(&format!("{expired}\n")), "--prune --prefix b/");
    assert_eq!(values(&peer), json!({ "a/1": 1, "a/2": 1 }));
}

#[test]
fn a_rollback_works_in_a_full_store_if_its_result_fits() {
    let fleet = Fleet::new();
    let peer = fleet.start("--max-store-bytes 20000");
    let large = |key: &str| format!("{}\n", json!({ "key": key, "value": "x".repeat(4_000) }));
    let siblings = format!("{}\n", json!({ "key": "s", "siblings": ["y".repeat(500), "z"] }));
    let good = ["a", "b", "c", "d"].map(large).concat() + &siblings + &lines(["z"], 1);
    assert_eq!(import(&fleet, &peer, &good, "").0, 0);
    let (backup, before) = (fleet.attach(&peer, "export").1, values(&peer));

    // The bad deploy fills the store with new keys, and with a longer value of an old one.
    fleet.attach(&peer, "delete --all");
    let bad = ["bad/1", "bad/2", "bad/3", "z"].map(large).concat() + &lines(["a"], 2);
    assert_eq!(import(&fleet, &peer, &bad, "").0, 0);

    let too_much = closed(&["1", "2", "3", "4", "5"].map(large).concat());
    for (file, options, says) in [
        (&too_much[..], "--dry-run", "does not fit"),
        (&too_much, "", "nothing is pruned"),
        (&too_much[..too_much.rfind("{\"end").unwrap()], "", "closing line"),
        (&backup[..backup.rfind("{\"end").unwrap()], "", "cut off"),
        (&backup.replace("\"key\":\"d\"", "\"kee\":\"d\""), "", "line"),
    ] {
        let (code, _, error) = import(&fleet, &peer, file, &format!("--prune {options}"));
        assert!(code == 1 && error.contains(says), "{says}: {error}");
        assert_eq!(peer.get("/kvs?prefix=bad/")["keys"], json!(["bad/1", "bad/2", "bad/3"]));
    }

    for options in ["--prune --dry-run", "--prune"] {
        let (code, printed, error) = import(&fleet, &peer, &backup, options);
        assert!(code == 0 && printed.contains("written=6"), "{printed}{error}");
    }
    assert!(values(&peer) == before);
    assert_eq!(peer.get("/kvs/s")["siblings"][1], "z");
}

#[test]
fn a_store_above_its_limit_is_pruned_only_if_all_lines_can_be_written() {
    let fleet = Fleet::new();
    let (roomy, peer) = (fleet.start(""), fleet.start("--max-store-bytes 60000"));
    let large = |key: &str| format!("{}\n", json!({ "key": key, "value": "x".repeat(25_000) }));
    let kept = ["a", "b", "c"].map(large).concat();

    // A peer stores all that another one has accepted, even beyond its limit.
    assert_eq!(import(&fleet, &roomy, &(kept.clone() + &large("bad")), "").0, 0);
    let all_keys = json!(["a", "b", "bad", "c"]);
    until("the peer has all keys", || {
        (peer.ask("GET /kvs", &Value::Null).1["keys"] == all_keys).then_some(())
    });

    // The first file would shrink the store, but not to its limit. One batch of the second file is
    // more than the limit, because each value counts with its metadata.
    let one_more = closed(&(kept.clone() + &lines(["d"], 1)));
    let many = closed(&lines((0..600).map(|number| format!("n/{number}")), 1));
    for (file, options, says) in [
        (&one_more, "--dry-run", "the result does not fit"),
        (&one_more, "", "the result does not fit"),
        (&many, "", "line 501: the result does not fit"),
    ] {
        let (code, _, error) = import(&fleet, &peer, file, &format!("--prune {options}"));
        assert!(code == 1 && error.contains(says), "{says}: {error}");
        assert_eq!(peer.get("/kvs")["keys"], all_keys);
    }

    assert_eq!(import(&fleet, &peer, &closed(&kept), "--prune").0, 0);
    assert_eq!(peer.get("/kvs")["keys"], json!(["a", "b", "c"]));
}

#[test]
fn an_import_refuses_what_cannot_be_meant() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    for (line, options, says) in [
        (r#"{"key": "k", "siblings": [2, 1], "value": 3}"#, "", "remove siblings"),
        (r#"{"key": "k", "siblings": [2, 1], "value": 1}"#, "", "remove siblings"),
        (r#"{"key": "k", "siblings": [2, 1], "value": null}"#, "", "remove siblings"),
        (r#"{"key": "k", "value": 1, "ttl": "5M"}"#, "", "minutes or months"),
        (r#"{"key": "k", "value": 1}"#, "--prefix staging/", "is not put in front"),
    ] {
        let (code, _, error) = import(&fleet, &peer, line, options);
        assert!(code == 1 && error.contains(says), "{line}: {error}");
    }

    let (status, refusal) = peer.ask("PUT /kvs/k", &json!({ "value": 1, "ttl": "5M" }));
    assert!(status == 400 && refusal.to_string().contains("minutes or months"), "{refusal}");
    assert_eq!(values(&peer), json!({}));

    let respelt = r#"{"key": "k", "siblings": [{"a":1,"b":2}, 1], "value": {"b": 2, "a": 1}}"#;
    assert_eq!(import(&fleet, &peer, respelt, "").0, 0);
}

#[test]
fn a_delete_of_a_small_prefix_takes_all_of_a_concurrent_batch_or_none() {
    let fleet = Fleet::new();
    let peer = fleet.start("--ephemeral");
    let write = |keys: &[&str]| {
        let writes: Value = keys.iter().map(|key| json!({ "key": key, "value": 1 })).collect();
        assert_eq!(peer.ask("POST /kvs", &json!({ "writes": writes })).0, 200);
    };

    for round in 0..150 {
        write(&["a/old"]);
        std::thread::scope(|scope| {
            scope.spawn(|| assert_eq!(peer.ask("DELETE /kvs?prefix=a/", &Value::Null).0, 200));
            scope.spawn(|| write(&["a/old", &format!("a/{round}")]));
        });
        let left = values(&peer);
        assert_eq!(left["a/old"], left[format!("a/{round}")], "round {round}: {left}");
    }
}

#[test]
fn a_delete_by_prefix_and_a_pruning_stop_when_their_client_has_gone() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    import(&fleet, &peer, &lines((0..5_000).map(|number| format!("a/{number}")), 1), "");

    let file = closed(&lines(["a/kept"], 1));
    for (request, body) in
        [("POST /kvs/import?prune=true", &file[..]), ("DELETE /kvs?prefix=a/", "")]
    {
        let mut socket = TcpStream::connect(peer.addr).unwrap();
        let head =
            format!("{request} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}", body.len());
        socket.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).unwrap();
        socket.shutdown(Shutdown::Write).unwrap();

        let mut answer = String::new();
        socket.read_to_string(&mut answer).unwrap();
        assert!(answer.contains(r#""code":"cancelled""#), "{answer}");
        assert_eq!(peer.get("/kvs/a/999")["value"], 1, "the last batch is not deleted");
    }
}

#[test]
fn ctrl_c_reports_that_a_command_with_batches_is_half_done() {
    let sandbox = Sandbox::new();
    sandbox.write("file", &lines(["a/1"], 1));
    sandbox.write("script", "delete --prefix a/\n");

    for words in ["delete --prefix a/", "delete --all", "import file", "< script"] {
        // This peer answers only the health check, with which a script begins.
        let peer = TcpListener::bind("127.0.0.1:0").unwrap();
        let line = format!("exec {PEER} --attach {} {words}", peer.local_addr().unwrap());
        let command = sandbox.start(&line);
        let _unanswered = peer.incoming().map(Result::unwrap).find(|socket| {
            let mut head = BufReader::new(socket).lines().map(Result::unwrap);
            let is_health_check = head.next().unwrap().contains("/health");
            if is_health_check {
                head.find(String::is_empty);
                write!(&*socket, "HTTP/1.1 204 OK\r\nconnection: close\r\n\r\n").unwrap();
            }
            !is_health_check
        });

        command.signal("INT");
        let ended = command.output();
        let said = String::from_utf8(ended.stderr).unwrap();
        assert!(said.contains("only a part is done"), "{words}: {said}");
        assert_eq!(ended.status.signal(), Some(2), "a shell's loop has to end too");
    }
}

#[test]
fn an_import_that_ends_early_names_the_keys_without_their_copies() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let token = peer.ask("PUT /claims/job?wait=1m&ttl=10m", &Value::Null).1["token"].take();
    let fence = format!("RUMORMILL_CLAIM_FENCE=job RUMORMILL_CLAIM_TOKEN={token}");
    let line = format!("{fence} exec {PEER} --attach {} import --copies 2", peer.addr);

    // The first batch is written once a further line follows it.
    let mut import = Piped::console(&mut fleet.sandbox.sh(&line));
    import.say(&lines((0..501).map(|number| number.to_string()), 1));
    until("the first batch", || (values(&peer)["0"] == 1).then_some(()));
    peer.ask(&format!("DELETE /claims/job?token={token}"), &Value::Null);
    import.end_input();

    let (code, error, _) = import.unheard().end();
    let state = "the first 500 keys are written, but the last of them may have only one copy";
    assert!(code == Some(1) && error.contains(state), "{error}");
}

#[test]
fn an_import_names_each_limit_once() {
    let fleet = Fleet::new();
    let peer = fleet.start("--max-key-bytes 5 --max-store-bytes 1000");
    let long_keys = (0..300).map(|number| format!("long/{number}"));
    let large = json!({ "key": "large", "value": "x".repeat(2_000) });

    let (code, _, error) =
        import(&fleet, &peer, &format!("{large}\n{large}\n{}", lines(long_keys, 1)), "");
    assert!(code == 1 && error.contains("302 lines are refused"), "{error}");
    for limit in ["at most 5 characters (--max-key-bytes)", "--max-store-bytes than 1000"] {
        assert_eq!(error.matches(limit).count(), 1, "{error}");
    }
    assert_eq!(error.lines().count(), 3, "{error}");
}

#[test]
fn an_import_shows_its_progress_at_a_terminal() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let pty = openpty(None, None).unwrap();
    let mut command = fleet.sandbox.sh(&format!("exec {PEER} --attach {} import", peer.addr));
    command.env("TERM", "xterm").stdin(std::process::Stdio::piped()).stderr(pty.slave);
    let import = Running::start(&mut command);
    drop(command);

    std::io::Write::write_all(&mut import.0.stdin.as_ref().unwrap(), b"\n\n\n").unwrap();
    let mut drawn = BufReader::new(File::from(pty.master)).split(b',').map(Result::unwrap);
    assert!(drawn.any(|text| text.ends_with(b"importing: 3 B")));
}

#[test]
fn on_prefix_gets_all_values_and_outlasts_its_peer() {
    let fleet = Fleet::new();
    let mut peer = fleet.start("");
    let command = "sh -c 'echo $RUMORMILL_EVENT $RUMORMILL_EVENT_PREFIX $(cat) >> runs'";
    let _handler = fleet.handler(&peer, "log", &format!("on prefix a/ -- {command}"));

    let mut runs = String::new();
    let mut expect = |run: &str| {
        runs += &format!("{run}\n");
        assert_eq!(fleet.until_file("runs", |text| text.len() >= runs.len()), runs);
    };
    expect("absent a/ {}");
    let writes = ["a/1", "a/2", "b"].map(|key| json!({ "key": key, "value": "v" }));
    peer.ask("POST /kvs", &json!({ "writes": writes }));
    expect(r#"value a/ {"a/1":"v","a/2":"v"}"#);

    peer.process.kill();
    let peer = fleet.start_at(peer.addr, "");
    peer.ask("DELETE /kvs/a/1", &Value::Null);
    expect(r#"value a/ {"a/2":"v"}"#);
    peer.ask("PUT /kvs/a/2", &json!({ "value": 2, "causal-metadata": {} }));
    expect(r#"value a/ {"a/2":2}"#);
    fleet.until_file("log", |text| text.contains("conflict: the key a/2 has"));
}

/// Writes a key until this watch prints it.
fn until_watched(fleet: &Fleet, peer: &Member, key: &str) {
    until(key, || {
        peer.ask(&format!("PUT /kvs/{key}"), &json!({ "value": 1 }));
        fleet.until_file("changes", |_| true).contains(&format!("{key} 1")).then_some(())
    });
}

#[test]
fn watch_outlasts_a_restart_of_its_peer() {
    let fleet = Fleet::new();
    let mut peer = fleet.start("");
    let _watch =
        fleet.sandbox.start(&format!("exec {PEER} --attach {} watch > changes 2> log", peer.addr));
    until_watched(&fleet, &peer, "before");

    peer.process.kill();
    fleet.until_file("log", |text| text.contains("waiting for the peer"));
    until_watched(&fleet, &fleet.start_at(peer.addr, ""), "after");
    assert!(fleet.until_file("changes", |_| true).contains("were missed"));
}

#[test]
fn a_quiet_watch_ends_when_its_reader_has_gone() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let mut command = fleet.sandbox.sh(&format!("exec {PEER} --attach {} watch", peer.addr));
    let Piped { mut process, out, .. } = Piped::start(&mut command);
    drop(out);
    assert_eq!(process.end().0, Some(0));
}

#[test]
fn each_write_is_logged_at_debug_without_its_value() {
    let fleet = Fleet::new();
    let (writer, reader) = (fleet.start(""), fleet.start("--log-level debug"));
    writer.ask("PUT /kvs/app/password", &json!({ "value": "hunter2" }));
    until("the key arrives", || {
        (reader.ask("DELETE /kvs/app/password", &Value::Null).0 == 200).then_some(())
    });

    let deleted = format!("key deleted key=app/password peer={}", reader.addr);
    let log =
        until("both lines", || Some(fleet.sandbox.log()).filter(|log| log.contains(&deleted)));
    let written = format!("key written key=app/password peer={}", writer.addr);
    assert_eq!(log.matches(&written).count(), 1, "only the reader logs at debug");
    assert!(!log.contains("hunter2"));
}
