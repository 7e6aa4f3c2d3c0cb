//! Arguments of `peer --attach` that could be taken for something else.

use serde_json::json;

use super::members::Fleet;

#[test]
fn a_value_with_a_hyphen_is_stored_or_the_error_names_the_way() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    for words in [
        "put --text k -h",
        "put --text k --help",
        "put --text k -V",
        "put --text k --json",
        "put --text k --generate-key",
        "put --text k --ttl=1h",
        "publish -hello",
        "publish --topic news -h",
        "query load -h",
        "delete -x",
    ] {
        let (code, printed, error) = fleet.attach(&peer, words);
        assert!(code == 2 && printed.is_empty() && error.contains("write -- "), "{words}: {error}");
    }

    for (words, path) in [("tag set a=1 -h", "tag set"), ("on key -h -- true", "on key")] {
        let (code, _, error) = fleet.attach(&peer, words);
        assert!(code == 2 && error.contains(&format!("use {path} --help")), "{words}: {error}");
    }

    for (words, value) in [
        ("put k -1e-7", json!(-1e-7)),
        ("put k -1.5E+3 --ttl 1h", json!(-1500.0)),
        ("--text put k -1e-7", json!("-1e-7")),
        ("put --text k -- -h", json!("-h")),
    ] {
        assert_eq!(fleet.attach(&peer, words).0, 0, "{words}");
        let stored = peer.get("/kvs/k")["value"].take();
        assert!(
            stored == value || (value.is_f64() && stored.as_f64() == value.as_f64()),
            "{words}: {stored}"
        );
    }

    for words in
        ["put -h", "--json put --help", "tag set --help", "lock --help", "export --prefix a -h"]
    {
        let (code, printed, _) = fleet.attach(&peer, words);
        assert!(code == 0 && printed.contains("Usage:"), "{words}");
    }
}

#[test]
fn a_repeated_option_that_names_data_is_refused() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    for command in ["export", "import", "get", "delete"] {
        let (code, _, error) = fleet.attach(&peer, &format!("{command} --prefix a/ --prefix b/"));
        assert!(code == 2 && error.contains("multiple times"), "{command}: {error}");
    }
    assert_eq!(fleet.attach(&peer, "--topic a publish --topic b text").0, 2);

    let others = format!("put k 1 --json --json --ttl 1ms --ttl 1h --attach {}", peer.addr);
    assert_eq!(fleet.attach(&peer, &others).0, 0);
    assert_eq!(peer.get("/kvs/k")["ttl"], "1h");
}

#[test]
fn publish_and_query_read_a_dash_from_stdin() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    fleet.sandbox.write("text", "hello\n");

    assert_eq!(fleet.attach(&peer, "publish --topic news - < text").0, 0);
    assert_eq!(peer.get("/gossip?topic=news")["messages"][0]["message"], "hello\n");

    let _answer = fleet.handler(&peer, "log", "answer echo -- cat");
    assert_eq!(fleet.attach(&peer, "query echo - < text").1, format!("{}: hello\n", peer.addr));
}
