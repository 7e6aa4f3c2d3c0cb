//! Backups as docs/operating.md takes them.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};

use serde_json::json;

use super::replicas::{Replicas, ask, get, put};
use crate::support::process::{PEER, clean_command};
use crate::support::wait::until;

const OPERATING: &str = include_str!("../../../docs/operating.md");

/// Runs the block of commands that has `word`, for the replica at `addr`. Returns whether it succeeds.
fn run_documented(replicas: &Replicas, word: &str, addr: SocketAddr) -> bool {
    let block = OPERATING.split("\n\n").find(|it| it.starts_with("    ") && it.contains(word));
    let commands = block
        .unwrap()
        .replace("127.0.0.1:8001", &addr.to_string())
        .replace("peer --attach", &format!("{PEER} --attach"));
    let mut shell = clean_command("sh");
    shell.args(["-c", &commands]).current_dir(replicas.path(".")).env("no_proxy", "*");
    shell.output().unwrap().status.success()
}

#[test]
fn a_new_replica_exports_nothing_before_it_has_reached_a_contact() {
    let mut replicas = Replicas::on_loopback(2);
    let [old, new] = replicas.addrs[..] else { panic!("two replicas") };
    replicas.start(0, &[old], &[]);
    replicas.wait_for_view(&[0]);
    assert_eq!(get(old, "/kvs/export"), Some((200, json!(""))), "a network may be empty");
    put(old, "k", json!(1));
    replicas.signal(0, "STOP");
    replicas.start(1, &[old], &[]);
    until("it takes writes", || {
        ask(new, "PUT", "/kvs/own", &json!({ "value": 2 })).filter(|(status, _)| *status == 201)
    });
    for (path, status) in [("/kvs/own", 200), ("/kvs/k", 503), ("/kvs", 503), ("/kvs/export", 503)]
    {
        assert_eq!(get(new, path).unwrap().0, status, "{path}");
    }
    replicas.signal(0, "CONT");
    let (_, lines) = until("it exports", || get(new, "/kvs/export").filter(|it| it.0 == 200));
    assert_eq!(lines.as_str().unwrap().lines().count(), 2);
    // The last survivor of a network can still be backed up.
    (0..2).for_each(|place| replicas.kill(place));
    replicas.start(1, &[old], &[]);
    until("it exports its disk", || {
        get(new, "/kvs/export").filter(|it| *it == (200, lines.clone()))
    });
}

#[test]
fn new_peers_that_name_themselves_export_nothing_while_the_old_one_is_silent() {
    let mut replicas = Replicas::on_loopback(3);
    let addrs = replicas.addrs.clone();
    replicas.start(0, &addrs, &[]);
    until("it is ready", || get(addrs[0], "/ready").filter(|(status, _)| *status == 200));
    put(addrs[0], "k", json!(1));

    replicas.signal(0, "STOP");
    for place in [1, 2] {
        replicas.start(place, &addrs, &[]);
        until("it serves", || get(addrs[place], "/ready").filter(|(status, _)| *status == 200));
        assert_eq!(get(addrs[place], "/kvs/k").unwrap().0, 404);
        let (status, refusal) = get(addrs[place], "/kvs/export").unwrap();
        assert!(status == 503 && refusal.to_string().contains(&addrs[0].to_string()), "{refusal}");
    }

    replicas.signal(0, "CONT");
    until("a backup succeeds", || run_documented(&replicas, " export > ", addrs[2]).then_some(()));
    assert!(fs::read_to_string(replicas.path("store.jsonl")).unwrap().contains(r#""key":"k""#));
}

#[test]
fn the_documented_backup_keeps_the_last_whole_file() {
    let mut replicas = Replicas::on_loopback(2);
    let [from, to] = replicas.addrs[..] else { panic!("two replicas") };
    for (place, addr) in [(0, from), (1, to)] {
        replicas.start(place, &[addr], &[]);
        replicas.wait_for_view(&[place]);
    }
    (0..3).for_each(|key| drop(put(from, &format!("k{key}"), json!(key))));
    assert!(run_documented(&replicas, " export > ", from));
    let whole = fs::read_to_string(replicas.path("store.jsonl")).unwrap();
    // A proxy that speaks HTTP/1.0 ends a cut answer like a whole one.
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    for length in [0, whole.trim_end().rfind('\n').unwrap() + 1, whole.len() - 2] {
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let (mut stream, _) = proxy.accept().unwrap();
                assert!(stream.read(&mut [0; 4_096]).unwrap() > 0);
                write!(stream, "HTTP/1.0 200 OK\r\n\r\n{}", &whole[..length]).unwrap();
            });
            assert!(!run_documented(&replicas, " export > ", proxy.local_addr().unwrap()));
        });
        assert_eq!(fs::read_to_string(replicas.path("store.jsonl")).unwrap(), whole);
    }
    assert!(run_documented(&replicas, " import store", to));
    assert_eq!(get(to, "/kvs").unwrap().1["keys"], json!(["k0", "k1", "k2"]));
}

#[test]
fn the_documented_nginx_block_sets_no_limit_for_an_import() {
    let block = OPERATING.split("\n\n").find(|it| it.contains("proxy_pass")).unwrap();
    assert!(block.contains("client_max_body_size 0;"), "nginx refuses more than 1 MB by default");
}
