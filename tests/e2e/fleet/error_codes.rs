//! Clients decide by the code and the fields of an error, whatever its text.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};

use rumormill::Client;
use serde_json::{Value, json};

use super::members::Fleet;
use crate::harness::{Sandbox, output};
use crate::support::process::PEER;

/// Starts a server that gives each request this answer.
fn server_with(status: u16, body: &Value) -> SocketAddr {
    let body = body.to_string();
    let headers = format!("connection: close\r\ncontent-length: {}", body.len());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();

    std::thread::spawn(move || {
        for mut socket in listener.incoming().map(Result::unwrap) {
            let _head = BufReader::new(&socket).lines().map(Result::unwrap).find(String::is_empty);
            write!(socket, "HTTP/1.1 {status} Error\r\n{headers}\r\n\r\n{body}").unwrap();
        }
    });
    address
}

#[test]
fn commands_do_the_same_if_an_error_is_reworded() {
    let sandbox = Sandbox::new();
    let cron = "lock job --conflict-exit-code 0 --require-data -- true";
    let missing = json!({ "writes": 2, "writers": ["10.0.0.1:6000"], "silent": [] });
    let lost = json!({
        "code": "holder_writes_missing", "missing": missing, "lost_writes": true, "writers_back": true,
    });

    for (words, status, mut body, exit_code, says) in [
        (cron, 409, json!({ "code": "no_seeds" }), 1, "reworded"),
        (cron, 409, json!({ "code": "lock_held", "holder": "10.0.0.1:6000" }), 0, ""),
        (
            cron,
            503,
            lost,
            1,
            "2 writes of 10.0.0.1:6000 have not arrived; no member has them all, although the writer runs again; go on",
        ),
        ("topology", 404, json!({ "code": "unknown_path" }), 1, "this needs a seed"),
        ("claims", 404, json!({ "code": "unknown_path" }), 1, "this needs a peer"),
        ("members", 400, json!({ "code": "needs_peer" }), 1, "this needs a peer"),
        // A peer of 0.2.0 sends no code.
        (cron, 409, json!({}), 1, "reworded"),
        (cron, 409, json!({ "holder": "10.0.0.1:6000" }), 0, ""),
        ("topology", 404, json!({}), 1, "no error code"),
    ] {
        body["error"] = "reworded".into();
        let line = format!("exec {PEER} --attach {} {words}", server_with(status, &body));
        let ended = output(&mut sandbox.sh(&line));

        let said = String::from_utf8(ended.stderr).unwrap();
        assert_eq!(ended.status.code(), Some(exit_code), "{body}: {said}");
        assert!(said.contains(says) && said.is_empty() == says.is_empty(), "{body}: {said}");
    }
}

#[tokio::test]
async fn the_client_offers_the_code_of_a_refusal() {
    let fleet = Fleet::new();
    let peer = fleet.start_seedless(None, "--max-store-bytes 1000");
    let mut client = Client::new([peer.addr.to_string()]);

    let full = client.put("key", "x".repeat(2_000)).await.unwrap_err();
    assert_eq!(full.code(), Some("store_full"));
    let no_seeds = client.ask("PUT", "/claims/job?ttl=1s", &Value::Null).await.unwrap_err();
    assert_eq!(no_seeds.code(), Some("no_seeds"));
}
