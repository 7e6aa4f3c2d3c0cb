//! Default settings show no data and no secret to others: in files, in the log, in errors and over HTTP.

use std::fs::{self, Permissions};
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::PermissionsExt;

use crate::harness::{Network, Sandbox, ask_json, fresh_key, output, wait_until_ready};
use crate::support::process::PEER;
use crate::support::wait::until;

#[test]
fn other_users_can_read_neither_the_store_nor_the_log() {
    let mut sandbox = Sandbox::new();
    let at = sandbox.reserve(Ipv4Addr::LOCALHOST);
    let own = format!("data/peer-{}-{}", at.ip(), at.port());
    fs::create_dir_all(sandbox.path(&own)).unwrap();
    for dir in ["data", &own] {
        fs::set_permissions(sandbox.path(dir), Permissions::from_mode(0o755)).unwrap();
    }

    let port = at.port();
    let _peer =
        sandbox.start(&format!("umask 022; exec {PEER} --port {port} --peers {at} --http {at}"));
    until("the peer", || TcpStream::connect(at).ok());
    wait_until_ready(at);
    let mode = |name: &str| fs::metadata(sandbox.path(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!([mode("data"), mode(&own), mode("outputfile.txt")], [0o755, 0o700, 0o640]);
}

#[test]
fn the_log_has_the_text_of_a_message_only_if_that_has_no_topic() {
    let mut network = Network::with_three_seeds();
    let peers = ["info", "debug"].map(|level| {
        network.start_peer(&["--http", "127.0.0.1:0", "--gossip-count", "0", "--log-level", level])
    });
    network.wait_for_overlay(&peers);
    let http = network.http_of(peers[0]);
    for body in [r#"{"topic":"orders","payload":"s3cret"}"#, r#"{"payload":"hello"}"#] {
        assert_eq!(ask_json(http, "POST /gossip", body).0, 202);
    }

    network.wait_for("both messages", |log| {
        (log.events("gossip sent").count() == 1 && log.events("gossip received").count() == 2)
            .then_some(())
    });
    let log = network.sandbox.log();
    assert!(!log.contains("s3cret") && log.contains("topic=orders"), "{log}");
    assert_eq!(log.matches("message=hello").count(), 2, "{log}");
}

#[test]
fn a_secret_in_place_of_its_file_is_not_printed() {
    let sandbox = Sandbox::new();
    let secret = fresh_key().trim().to_owned();
    for variable in ["RUMORMILL_KEY_FILE", "RUMORMILL_HTTP_TOKEN_FILE"] {
        for args in
            ["127.0.0.1 0 c --http 127.0.0.1:0", "--help", "--attach 127.0.0.1:1 lock --help"]
        {
            let done = output(sandbox.sh(&format!("{PEER} {args} 2>&1")).env(variable, &secret));
            let text = String::from_utf8(done.stdout).unwrap() + &sandbox.log();
            assert!(!text.is_empty() && !text.contains(&secret), "{variable}, {args}: {text}");
        }
    }
}

#[test]
fn a_key_file_in_place_of_config_is_not_printed() {
    let (sandbox, key) = (Sandbox::new(), fresh_key());
    sandbox.write("key", &key);
    let error = String::from_utf8(sandbox.run(PEER, &["127.0.0.1", "0", "key"]).stderr).unwrap();
    assert!(error.contains("key:1") && !error.contains(&key[..16]), "{error}");
}

#[test]
fn the_preset_with_a_key_serves_no_http_without_a_token() {
    let sandbox = Sandbox::new();
    sandbox.write_as("key", &fresh_key(), 0o600);
    let preset = "SOCKET_ADDRESS=192.0.2.1:8090 VIEW= RUMORMILL_KEY_FILE=key";
    let refused = output(&mut sandbox.sh(&format!("{preset} {PEER}")));
    let error = String::from_utf8(refused.stderr).unwrap();
    assert!(refused.status.code() == Some(2) && error.contains("--http-token-file"), "{error}");
}
