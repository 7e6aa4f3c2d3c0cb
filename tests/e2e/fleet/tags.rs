//! Tags that last, the selection of members by them, and the fingerprints of keys.

use std::fs;

use serde_json::{Value, json};

use super::members::{Fleet, Member};
use crate::harness::free_address;
use crate::support::process::PEER;
use crate::support::require::require;
use crate::support::wait::until;

#[test]
fn changed_tags_outlast_a_kill_until_their_option_changes() {
    let fleet = Fleet::new();
    let (other, peer) = (fleet.start(""), fleet.start("--tag state=up --tag v=1 --tag old=1"));
    assert_eq!(fleet.attach(&peer, "tag set state=drained v=9 name=web1").0, 0);
    assert_eq!(fleet.attach(&peer, "tag unset old").1, "name=web1\nstate=drained\nv=9\n");
    let (code, _, error) = fleet.attach(&peer, &format!("tag set long={}", "x".repeat(512)));
    assert!(code == 2 && error.contains("512"), "{error}");
    let addr = peer.addr;
    drop(peer);
    let peer = fleet.start_at(addr, "--tag state=up --tag v=2 --tag old=1");
    assert_eq!(peer.get("/tags")["tags"], json!({ "name": "web1", "state": "drained", "v": "2" }));
    other.until_listed("tag=state=drained&tag=v=2", 1);
    other.until_listed("tag=state=drained&tag=v=9", 0);
    let table = fleet.attach(&other, "members").1;
    let is_beside =
        |line: &str| line.split_whitespace().take(2).eq([addr.to_string().as_str(), "web1"]);
    assert!(table.lines().any(is_beside), "{table}");
}

#[test]
fn the_option_and_the_commands_read_tags_alike() {
    let fleet = Fleet::new();
    let peer = fleet.start("--tag 'role=web, state=up'");
    assert_eq!(fleet.attach(&peer, "tag set 'a=1, b=2' zones=x,y").0, 0);
    assert_eq!(fleet.attach(&peer, "tag").1, "a=1\nb=2\nrole=web\nstate=up\nzones=\"x,y\"\n");

    let (code, _, error) = fleet.attach(&peer, "members --tag 'role=web state=up'");
    assert!(code == 2 && error.contains("no comma"), "{error}");
}

#[test]
fn a_tag_with_a_ttl_covers_a_lasting_one_also_across_a_restart() {
    let fleet = Fleet::new();
    let peer = fleet.start("--tag state=up");
    assert_eq!(fleet.attach(&peer, "tag set state=drained health=ok --ttl 1h").0, 0);
    let addr = peer.addr;
    drop(peer);

    let peer = fleet.start_at(addr, "--tag state=up");
    assert_eq!(peer.get("/tags")["tags"], json!({ "state": "drained" }));
    assert_eq!(fleet.attach(&peer, "tag set state=drained --ttl 2s").0, 0);
    drop(peer);

    let peer = fleet.start_at(addr, "--tag state=up");
    until("the lasting tag", || (peer.get("/tags")["tags"]["state"] == "up").then_some(()));
}

#[test]
fn tags_that_cannot_be_stored_are_refused() {
    let fleet = Fleet::new();
    let peer = fleet.start("--tag state=up");
    let dir = fleet.sandbox.path(&format!("data/peer-127.0.0.1-{}", peer.addr.port()));
    std::os::unix::fs::symlink("/dev/full", dir.join("tags.json.new")).unwrap();
    assert_eq!(peer.ask("PATCH /tags", &json!({ "state": "drained" })).0, 507);
    assert_eq!(peer.get("/tags")["tags"], json!({ "state": "up" }));
}

#[test]
fn a_failed_sync_of_the_directory_loses_no_confirmed_tag_and_keeps_no_refused_one() {
    require!(Root);
    let (fleet, addr) = (Fleet::new(), free_address());
    let run = |line: &str| assert!(fleet.sandbox.sh(line).status().unwrap().success(), "{line}");
    run("chmod 755 .; install -d -o 10001 own");
    let start = || {
        let user = "setpriv --reuid 10001 --regid 10001 --clear-groups";
        let options = format!("--http {addr} --data-dir own --log-file /dev/null");
        let line = format!("exec {user} {PEER} 127.0.0.1 {} c {options}", addr.port());
        let process = fleet.sandbox.start(&line);
        Member { addr, process }.once_it_serves("GET /tags")
    };
    let (mut peer, drained) = (start(), json!({ "state": "drained" }));
    assert_eq!(peer.ask("PUT /tags", &drained).0, 200);
    for is_set_again in [true, false] {
        // A directory that cannot be read cannot be synced, but its files can be renamed.
        run("chmod 300 own/peer-*");
        assert_eq!(peer.ask("PUT /tags", &json!({ "state": "up" })).0, 507);
        assert_eq!(peer.ask("PUT /tags", &drained).0, 507, "it is not known to be on disk");
        run("chmod 700 own/peer-*");
        assert!(!is_set_again || peer.ask("PUT /tags", &drained).0 == 200);
        drop(peer);
        peer = start();
        assert_eq!(peer.get("/tags")["tags"], drained);
    }
}

#[test]
fn a_dead_member_keeps_its_tags_and_is_no_target() {
    let fleet = Fleet::new();
    let peer = fleet.start("--tag metrics=none");
    let web =
        fleet.start("--tag role=web --tag metrics=9100 --tag data-centre=a --tag data.centre=b");
    peer.until_listed("tag=role=web", 1);
    let labels = json!({
        "__meta_rumormill_role": "web", "__meta_rumormill_metrics": "9100", "__meta_rumormill_data_centre": "b",
        "__meta_rumormill_data_centre_2": "a",
    });
    let targets = || peer.get("/members?format=prometheus&port=metrics");
    assert_eq!(targets(), json!([{ "targets": ["127.0.0.1:9100"], "labels": labels }]));
    drop(web);
    peer.until_listed("tag=role=web", 0);
    let dead = &peer.get("/members?tag=role=web&former=true")["members"][0];
    assert_eq!((&dead["status"], &dead["tags"]["metrics"]), (&json!("dead"), &json!("9100")));
    assert_eq!(targets(), json!([]));
}

#[test]
fn fingerprints_follow_the_key_file() {
    let fleet = Fleet::new();
    let generate = format!("umask 077; {PEER} --generate-key > key; {PEER} --generate-key > new");
    assert!(fleet.sandbox.sh(&generate).status().unwrap().success());
    let addr = free_address();
    let line = format!(
        "exec {PEER} 127.0.0.1 {} --peers {addr} --http {addr} --key-file key",
        addr.port()
    );
    let process = fleet.sandbox.start(&line);
    let peer = Member { addr, process };
    let log = fleet.until_file("outputfile.txt", |log| log.contains("caught up"));
    let old = peer.get("/fingerprints")["keys"][0]["fingerprint"].as_str().unwrap().to_owned();
    let [key, new] =
        ["key", "new"].map(|name| fs::read_to_string(fleet.sandbox.path(name)).unwrap());
    assert!(log.contains(&format!("fingerprints={old}")) && !key.contains(&old));
    fs::write(fleet.sandbox.path("key"), new + &key).unwrap();
    peer.process.signal("HUP");
    let second: Value = until("two keys", || peer.get("/fingerprints")["keys"].get(1).cloned());
    assert_eq!(second, json!({ "fingerprint": old, "outgoing": false }));
    assert!(fleet.attach(&peer, "fingerprints").1.contains(&format!("{old}  no")));
}
