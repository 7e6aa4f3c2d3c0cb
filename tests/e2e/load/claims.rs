//! Claims have room of their own at a busy peer, wherever they carry their metadata.

use serde_json::{Value, json};

use super::crowd::Manner::Waits;
use super::crowd::{Crowd, request};
use crate::fleet::members::{Fleet, Member};
use crate::harness::{ask_json, free_address};
use crate::support::process::PEER;
use crate::support::wait::{NEVER, until};

#[test]
fn a_claim_with_metadata_in_its_body_is_served_while_other_requests_are_refused() {
    let (fleet, addr) = (Fleet::new(), free_address());
    // With 256 files the peer takes 192 connections, and 144 requests from one address.
    let process = fleet.sandbox.start(&format!(
        "ulimit -n 256; exec {PEER} 127.0.0.1 {} c --http {addr} --causal-wait {NEVER}",
        addr.port()
    ));
    let peer = Member { addr, process }.once_it_serves("GET /ready");
    let seen = peer.ask("PUT /kvs/k", &json!({ "value": 1 })).1["causal-metadata"].clone();
    let body = format!("{:3000}", json!({ "causal-metadata": seen }).to_string());
    let waits = request("GET /kvs/k", r#"{"causal-metadata": {"127.0.0.1:1@5": 1}}"#);
    let mut crowds = vec![Crowd::start(addr, 160, Waits, waits.clone())];
    let is_busy = || peer.ask("GET /tags", &Value::Null).0 == 503;
    until("the peer refuses requests", || {
        let is_full = is_busy();
        // This question may have had the last place while the rest of the crowd was refused.
        if !is_full && crowds.len() < 16 {
            crowds.push(Crowd::start(addr, 1, Waits, waits.clone()));
        }
        is_full.then_some(())
    });
    let (status, grant) = ask_json(addr, "PUT /claims/job?ttl=10m&wait=1m", &body);
    assert_eq!(status, 200, "{grant}");
    for line in ["PUT /claims/job?ttl=10m&", "DELETE /claims/job?"] {
        let (status, answer) = ask_json(addr, &format!("{line}token={}", grant["token"]), &body);
        assert_eq!(status, 200, "{line}: {answer}");
    }
    assert_eq!(
        ask_json(addr, "PUT /claims/job?ttl=1m", &format!("{body:5000}")).0,
        503,
        "a long body"
    );
    assert!(is_busy());
}
