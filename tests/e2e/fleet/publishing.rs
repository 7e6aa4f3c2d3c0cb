//! Many messages in one request, and from the lines of stdin.

use serde_json::{Value, json};

use super::members::Fleet;

#[test]
fn a_list_of_payloads_arrives_in_order_with_the_ids_of_the_answer() {
    let fleet = Fleet::new();
    let (peer, other) = (fleet.start(""), fleet.start(""));
    let mut stream = other.follow("/gossip?watch=true&topic=t", None);
    for wrong in [json!(["a", 1]), json!("a"), json!(vec![""; 10_001])] {
        assert_eq!(peer.ask("POST /gossip", &json!({ "topic": "t", "payloads": wrong })).0, 400);
    }
    assert_eq!(peer.ask("POST /gossip", &json!({ "payload": "a", "payloads": ["b"] })).0, 400);
    let payloads: Vec<String> = (0..200).map(|number| number.to_string()).collect();
    let (status, answer) = peer.ask("POST /gossip", &json!({ "topic": "t", "payloads": payloads }));
    assert_eq!((status, &answer["accepted"]), (202, &json!(200)));
    for (index, payload) in payloads.iter().enumerate() {
        let message = stream.event().1;
        assert_eq!((&message["message"], &message["id"]), (&json!(payload), &answer["ids"][index]));
    }
}

#[test]
fn a_list_that_finds_no_room_says_which_payloads_were_accepted() {
    let fleet = Fleet::new();
    let options = "--suspect-timeout 10m --log-level warn";
    let (peer, other) = (fleet.start(options), fleet.start(options));
    peer.until_listed("", 2);
    other.process.signal("STOP");
    let body = json!({ "payloads": vec!["x".repeat(10_000); 99] });
    let answers = std::iter::repeat_with(|| peer.ask("POST /gossip", &body));
    let (status, answer) = answers.take(100).find(|(status, _)| *status != 202).unwrap();
    let ids = answer["ids"].as_array().unwrap();
    assert_eq!((status, &answer["accepted"]), (504, &json!(ids.len())), "{}", answer["error"]);
    assert_eq!(Some(&peer.get("/gossip?last=1")["messages"][0]["id"]), ids.last());
}

#[test]
fn each_line_of_stdin_becomes_a_message() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let mut stream = peer.follow("/gossip?watch=true&topic=t", None);
    let numbers: Vec<String> = (0..2_500).map(|number| number.to_string()).collect();
    fleet.sandbox.write("lines", &format!("\u{feff} a \"b\"\r\n\n{}", numbers.join("\n")));
    let (code, said, _) = fleet.attach(&peer, "publish --lines --topic t < lines");
    assert_eq!((code, said.as_str()), (0, "published messages=2501\n"));
    for line in [" a \"b\""].into_iter().chain(numbers.iter().map(String::as_str)) {
        assert_eq!(stream.event().1["message"], Value::from(line));
    }
    std::fs::write(fleet.sandbox.path("lines"), b"good\n\xff\nnever\n").unwrap();
    let (code, _, error) = fleet.attach(&peer, "publish --lines < lines");
    assert!(code == 2 && error.contains("after 1 messages: line 2 is not valid UTF-8"), "{error}");
    assert_eq!(peer.get("/gossip?last=1")["messages"][0]["message"], "good");
}

#[test]
fn an_empty_topic_at_the_shell_is_a_mistake() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    fleet.sandbox.write("lines", "text\n");
    for words in ["publish --topic '' text", "publish --topic '' --lines < lines"] {
        let (code, _, error) = fleet.attach(&peer, words);
        assert!(code == 2 && error.contains("topic"), "{words}: {error}");
    }
    assert_eq!(peer.get("/gossip")["messages"], json!([]));
}
