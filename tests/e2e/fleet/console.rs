//! The commands of `peer --attach` for expiry, tags, siblings and backups.

use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::json;

use super::members::Fleet;
use crate::harness::Piped;
use crate::support::process::PEER;
use crate::support::wait::{NEVER, until};

#[test]
fn put_takes_a_ttl_and_members_takes_tags_on_the_command_line_and_at_the_prompt() {
    let fleet = Fleet::new();
    let (web, other) = (fleet.start("--tag role=web"), fleet.start(""));
    other.until_listed("tag=role=web", 1);
    assert_eq!(fleet.attach(&other, "put one 1 --ttl 1h").1, "created\n");
    assert_eq!(fleet.attach(&other, "get one --ttl 1h").0, 2);
    fleet.sandbox.write("lines", "put --text --ttl 1h two 1.10\nmembers --tag role=web\n");
    for listed in
        [fleet.attach(&other, "members --tag role=web").1, fleet.attach(&other, "< lines").1]
    {
        assert!(
            listed.contains(&web.addr.to_string()) && !listed.contains(&other.addr.to_string()),
            "{listed}"
        );
    }
    for (key, value) in [("one", json!(1)), ("two", json!("1.10"))] {
        let found = other.get(&format!("/kvs/{key}"));
        assert_eq!((&found["value"], &found["ttl"]), (&value, &json!("1h")));
    }
}

#[test]
fn options_mean_the_same_on_the_command_line_and_in_a_pipe() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    for (place, is_piped) in [("shell", false), ("pipe", true)] {
        let run = |line: String| {
            fleet.sandbox.write("line", &line);
            fleet.attach(&peer, if is_piped { "< line" } else { &line }).0
        };
        assert_eq!(run(format!("put --text {place} abc --ttl 90d")), 0, "{place}");
        let found = peer.get(&format!("/kvs/{place}"));
        assert!(found["value"] == "abc" && found["ttl"].is_string(), "{found}");

        assert_eq!(run(format!("publish --topic={place} hello")), 0, "{place}");
        let sent = &peer.get("/gossip?last=1")["messages"][0];
        assert!(sent["topic"] == place && sent["message"] == "hello", "{sent}");

        assert_eq!(run(format!("delete {place} --wait 100ms")), 1, "the peer is alone");
    }
}

#[test]
fn a_script_ends_at_ctrl_c_and_fails_if_its_peer_dies() {
    let fleet = Fleet::new();
    let mut peer = fleet.start("");
    let line = format!("exec env --default-signal {PEER} --attach {}", peer.addr);

    // The second line keeps the script busy, because no other peer gets the message.
    let mut script = Piped::console(&mut fleet.sandbox.sh(&line));
    script.say(&format!("put k 1\npublish text --wait {NEVER}\ndelete k"));
    script.read_until("published");
    assert_eq!(script.process.stop("INT").0, None, "the signal has ended it");

    let mut script = Piped::console(&mut fleet.sandbox.sh(&line));
    assert_eq!(script.ask("get k"), "1");
    peer.process.kill();
    script.say("put k 2");
    script.end_input();
    let (code, error, _) = script.process.end();
    assert!(code == Some(1) && error.starts_with("error: line 2: "), "{code:?}: {error}");
}

#[test]
fn a_carriage_return_in_a_piped_line_begins_no_command() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    fleet.sandbox.write("script", "put k 1\r\nput --text note 10%\rdelete k\r\n");
    assert_eq!(fleet.attach(&peer, "< script").0, 0);
    assert_eq!(peer.get("/kvs/note")["value"], "10%\rdelete k");

    fleet.sandbox.write("script", "put --text k two\rdelete k\r");
    let (code, _, error) = fleet.attach(&peer, "< script");
    assert!(code == 1 && error.contains("line 1: the lines end with carriage returns"), "{error}");
    assert_eq!(peer.get("/kvs/k")["value"], 1);
}

#[test]
fn a_mistake_in_a_command_points_to_the_help_of_the_commands() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let (code, _, error) = fleet.attach(&peer, "gte k");
    assert!(code == 2 && error.contains("see peer --attach <HTTP-ADDR> -h"), "{error}");
    assert!(fleet.attach(&peer, "-h").1.contains("publish"));
}

#[test]
fn each_input_may_be_utf_16_as_powershell_writes_it() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    for (words, text) in [
        ("", "put script \"ü\""),
        ("put value -", "\"ü\""),
        ("import", r#"{"key": "import", "value": "ü"}"#),
        ("publish --lines", "ü"),
    ] {
        let file = format!("\u{feff}{text}\r\n");
        let bytes: Vec<u8> = file.encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(fleet.sandbox.path("input"), bytes).unwrap();
        assert_eq!(fleet.attach(&peer, &format!("{words} < input")).0, 0, "{words}");
    }
    for key in ["script", "value", "import"] {
        assert_eq!(peer.get(&format!("/kvs/{key}"))["value"], "ü", "{key}");
    }
    assert_eq!(peer.get("/gossip?last=1")["messages"][0]["message"], "ü");
}

#[test]
fn siblings_are_named_on_stderr_and_in_a_list() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    for (key, value) in [("colour", "red"), ("colour", "green"), ("size", "small")] {
        peer.ask(&format!("PUT /kvs/{key}"), &json!({ "value": value, "causal-metadata": {} }));
    }
    for (words, printed) in [("get colour", "\"green\"\n"), ("get colour --raw", "green")] {
        let (code, said, warned) = fleet.attach(&peer, words);
        assert!(
            (code, said.as_str()) == (0, printed) && warned.contains("2 siblings"),
            "{said} {warned}"
        );
    }
    assert_eq!(fleet.attach(&peer, "get size").2, "");
    assert_eq!(
        peer.get("/kvs?conflicts=true"),
        json!({ "keys": ["colour", "size"], "conflicts": ["colour"] })
    );
}

#[test]
fn an_export_is_imported_whole_and_a_damaged_one_is_reported() {
    let fleet = Fleet::new();
    let (source, target) =
        (fleet.start_seedless(None, ""), fleet.start_seedless(None, "--network other"));
    for key in 0..5 {
        source.ask(&format!("PUT /kvs/{key}"), &json!({ "value": "x".repeat(500_000) }));
    }
    assert_eq!(fleet.attach(&source, "export > backup").0, 0);
    assert_eq!(fleet.attach(&source, "export > /dev/full").0, 1);
    for (words, printed) in [
        ("import backup --copies 1", "imported written=5\n"),
        ("import --copies 1 < backup", "imported written=5 unchanged=5\n"),
    ] {
        assert_eq!(fleet.attach(&target, words), (0, printed.to_owned(), String::new()));
    }
    assert_eq!(target.get("/kvs?values=true")["values"], source.get("/kvs?values=true")["values"]);
    let backup = fleet.until_file("backup", |_| true);
    for (text, why) in
        [(&backup[..backup.rfind("{\"end").unwrap()], "cut off"), ("{}\n[]\n", "line 2")]
    {
        fleet.sandbox.write("damaged", text);
        let (code, _, error) = fleet.attach(&target, "import damaged");
        assert!(code == 1 && error.contains(why), "{error}");
    }
    assert_eq!(fleet.attach(&target, "import nothing").0, 2);
}

#[test]
fn the_file_of_a_failed_export_is_no_backup_but_that_of_an_empty_store_is() {
    let fleet = Fleet::new();
    let (mut gone, peer) = (fleet.start(""), fleet.start_seedless(None, ""));
    gone.process.kill();
    assert_eq!(fleet.attach(&gone, "export > backup").0, 1);
    fleet.sandbox.write("blank", "\u{feff}\r\n \n");
    for words in ["import backup", "import < backup", "--json import blank"] {
        let (code, said, error) = fleet.attach(&peer, words);
        assert!(code == 1 && said.is_empty() && error.contains("is empty"), "{words}: {error}");
    }
    assert_eq!(fleet.attach(&peer, "export > backup").0, 0);
    let imported = (0, "imported written=0\n".to_owned(), String::new());
    assert_eq!(fleet.attach(&peer, "import backup"), imported);
}

#[test]
fn each_command_ends_with_a_message_if_its_peer_stops_answering() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let start = |words: &str| {
        let mut command = fleet.sandbox.sh(&format!("exec {PEER} --attach {} {words}", peer.addr));
        Piped::console(&mut command)
    };
    let mut streams = ["watch", "events", ""].map(start);
    streams[2].say("watch");
    let mut import = start("import");
    import.say(r#"{"key": "a", "value": 1}"#);
    // Each of these commands is under way once it has printed a line.
    let mut wait = start(&format!("publish text --wait {NEVER}"));
    wait.hear();
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            until("each stream has an event", || {
                peer.ask("PUT /kvs/k", &json!({ "value": 1 }));
                // Only a message without a topic is logged.
                peer.ask("POST /gossip", &json!({ "payload": "for the log" }));
                is_done.load(Ordering::Relaxed).then_some(())
            })
        });
        streams.iter_mut().for_each(|stream| drop(stream.hear()));
        is_done.store(true, Ordering::Relaxed);
    });
    peer.process.signal("STOP");
    fleet.sandbox.write("backup", &"{\"key\": \"b\", \"value\": 1}\n".repeat(1_000_000));
    fleet.sandbox.write("line", "{\"key\": \"b\", \"value\": 1}\n");
    let (put, query) = (format!("put k 1 --wait {NEVER}"), format!("query q --timeout {NEVER}"));
    let later =
        ["import backup", "import line", "export", "get k", "publish --lines < line", &put, &query]
            .map(start);
    let [watch, events, mut prompt] = streams;
    for command in [watch, events, import, wait].into_iter().chain(later) {
        let (code, error, _) = command.unheard().end();
        assert!(code == Some(1) && error.contains(&peer.addr.to_string()), "{code:?}: {error}");
        assert!(!error.contains("--http"), "the address is not at fault: {error}");
    }
    assert!(prompt.read_stderr_until("error: ").contains("has stopped answering"));
}
