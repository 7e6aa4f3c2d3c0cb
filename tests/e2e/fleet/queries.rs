//! `answer` and `query`, and their routes.

use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};

use super::members::{Fleet, balancer};
use crate::harness::metric;
use crate::support::wait::{NEVER, until};

#[test]
fn a_query_prints_the_answers_of_matching_members_and_names_the_silent_ones() {
    let fleet = Fleet::new();
    let (asker, web) = (fleet.start(""), fleet.start("--tag role=web --tag name=web1"));
    let _answer = fleet.handler(&web, "log", "answer shout -- tr a-z A-Z");
    asker.until_listed("tag=role=web", 1);
    // The query ends with the last answer.
    let answered =
        fleet.attach(&asker, &format!("query shout 'a; b' --tag role=web --timeout {NEVER}"));
    assert_eq!(answered, (0, format!("{} web1: A; B\n", web.addr), String::new()));
    let (code, answers, error) = fleet.attach(&asker, "query shout x");
    assert_eq!((code, answers), (1, format!("{} web1: X\n", web.addr)));
    assert!(error.contains(&format!("{} (no program answers shout there)", asker.addr)), "{error}");
    let (code, _, error) = fleet.attach(&asker, "query shout --tag role=db");
    assert!(code == 1 && error.contains("no member has these tags"), "{error}");
}

#[test]
fn a_command_that_fails_hangs_or_prints_too_much_gives_no_answer() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let _answer = fleet.handler(&peer, "log", "answer run -- sh");
    for (script, timeout, reason) in [
        ("exit 3", NEVER, "exit status: 3"),
        ("yes", NEVER, "longer than"),
        ("sleep 60", "300ms", "in time"),
    ] {
        let request = format!("POST /queries/run?timeout={timeout}");
        let (_, results) = peer.ask(&request, &json!({ "payload": script }));
        assert_eq!(results["answers"], json!([]));
        assert!(results["unanswered"][0]["reason"].as_str().unwrap().contains(reason), "{results}");
    }
    fleet.until_file("log", |text| text.contains("was killed"));
    assert_eq!(fleet.attach(&peer, "query run 'echo ok'").0, 0);
}

#[test]
fn in_a_pipe_an_answer_keeps_its_tabs_and_lost_bytes_are_reported() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let _answer = fleet.handler(&peer, "log", "answer run -- sh");

    let tabs = fleet.attach(&peer, r#"query run 'printf "a\tb\033"'"#);
    assert_eq!(tabs, (0, format!("{}: a\tb\\u001b\n", peer.addr), String::new()));

    let (_, printed, error) = fleet.attach(&peer, r#"query run 'printf "caf\351"'"#);
    assert!(printed.contains("caf") && error.contains("lost bytes that were not UTF-8"), "{error}");
}

#[test]
fn a_plain_http_client_answers_a_query() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let mut queries = peer.follow("/queries/load", None);
    assert_eq!(queries.event().0, "serving");
    let results = std::thread::scope(|scope| {
        let asking = scope
            .spawn(|| peer.ask(&format!("POST /queries/load?timeout={NEVER}"), &Value::Null).1);
        let query = queries.event().1;
        assert_eq!((&query["from"], &query["payload"]), (&json!(peer.addr), &json!("")));
        let request = format!("PUT /answers/{}", query["id"].as_str().unwrap());
        assert_eq!(peer.ask(&request, &json!({ "answer": 1 })).0, 400);
        assert_eq!(peer.ask(&request, &json!({ "answer": "0.5" })).0, 200);
        assert_eq!(peer.ask(&request, &json!({ "answer": "again" })).0, 404);
        asking.join().unwrap()
    });
    assert_eq!(
        results,
        json!({ "answers": [{ "member": peer.addr, "answer": "0.5" }], "unanswered": [] })
    );
}

#[test]
fn a_query_does_not_wait_for_a_program_that_has_ended() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let mut queries = peer.follow("/queries/load", None);
    queries.event();
    let results = std::thread::scope(|scope| {
        let asking = scope
            .spawn(|| peer.ask(&format!("POST /queries/load?timeout={NEVER}"), &Value::Null).1);
        queries.event();
        drop(queries);
        asking.join().unwrap()
    });
    assert_eq!(results["unanswered"][0]["reason"], "its program has ended");
}

#[test]
fn an_answerer_follows_a_balancer_that_has_moved_it_to_another_peer() {
    let fleet = Fleet::new();
    let (old, new) = (fleet.start(""), fleet.start(""));
    let (ends, is_first) = ([new.addr, old.addr], AtomicBool::new(true));
    let via = balancer(move |_| ends[usize::from(is_first.swap(false, Ordering::Relaxed))]);
    let _answer = fleet.handler_at(via, "log", "answer load -- echo 7");
    until("an answer arrives", || {
        fleet.attach(&new, "query load --timeout 5s").1.contains(": 7").then_some(())
    });
}

#[test]
fn the_unset_fields_of_a_query_and_an_answer_count_as_left_out() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let mut queries = peer.follow("/queries/load", None);
    assert_eq!(queries.event().0, "serving");
    for (body, field, text) in [
        (json!({ "answer": "1", "error": null }), "/answers/0/answer", "1"),
        (json!({ "answer": "1", "error": "" }), "/answers/0/answer", "1"),
        (json!({ "answer": "", "error": "" }), "/answers/0/answer", ""),
        (json!({ "answer": null, "error": "no" }), "/unanswered/0/reason", "no"),
        (json!({ "answer": "", "error": "no" }), "/unanswered/0/reason", "no"),
    ] {
        let (_, results) = std::thread::scope(|scope| {
            let asking = scope.spawn(|| {
                peer.ask(
                    &format!("POST /queries/load?timeout={NEVER}"),
                    &json!({ "payload": null }),
                )
            });
            let request = format!("PUT /answers/{}", queries.event().1["id"].as_str().unwrap());
            let both = json!({ "answer": "1", "error": "no" });
            for wrong in [both, json!({ "answer": null }), json!(["1", null])] {
                assert_eq!(peer.ask(&request, &wrong).0, 400, "{wrong}");
            }
            assert_eq!(peer.ask(&request, &body).0, 200, "{body}");
            asking.join().unwrap()
        });
        assert_eq!(results.pointer(field), Some(&json!(text)), "{body}: {results}");
    }
}

#[test]
fn the_times_of_requests_leave_out_queries_and_writes_that_wait_for_copies() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let timed = || metric(peer.addr, "request_seconds_count");
    let before = timed();

    assert_eq!(peer.ask("POST /queries/load", &Value::Null).0, 200);
    assert_eq!(peer.ask("PUT /kvs/k?copies=2&timeout=10ms", &json!({"value": 1})).0, 504);
    assert_eq!(peer.ask("PUT /kvs/k", &json!({"value": 2})).0, 200);
    assert_eq!(timed() - before, 2, "the first request for the metrics, and the plain write");
}
