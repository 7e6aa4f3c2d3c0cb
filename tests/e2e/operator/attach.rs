//! The console of a process that runs in the background: `peer --attach`.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::harness::{Running, Sandbox, free_address};
use crate::support::process::PEER;
use crate::support::wait::until;

impl Sandbox {
    /// The HTTP address of a process.
    fn http_of(&self, node: SocketAddr) -> String {
        let says = format!(" {node} http listening http=");
        let log = self.log();
        let line = log.lines().find_map(|line| line.split_once(&says));
        line.expect("it serves HTTP").1.to_owned()
    }

    fn attach(&self, args: &str) -> Output {
        self.sh(&format!("exec {PEER} {args}")).stdout(Stdio::piped()).output().unwrap()
    }

    /// The output of a command that succeeds.
    fn told(&self, http: &str, command: &str) -> String {
        let Output { status, stdout, stderr } = self.attach(&format!("--attach {http} {command}"));
        let stderr = String::from_utf8(stderr).unwrap();
        assert!(status.code() == Some(0) && stderr.is_empty(), "{command}: {status} {stderr}");
        String::from_utf8(stdout).unwrap()
    }

    /// The output of a command in JSON.
    fn told_json(&self, http: &str, command: &str) -> Value {
        let told = self.told(http, &format!("--json {command}"));
        assert_eq!(told.lines().count(), 1, "{told}");
        serde_json::from_str(&told).unwrap()
    }

    /// The exit code and the single line on stderr.
    fn refused(&self, args: &str) -> (Option<i32>, String) {
        let Output { status, stdout, stderr } = self.attach(args);
        let said = String::from_utf8(stderr).unwrap();
        assert!(stdout.is_empty() && said.lines().count() == 1, "{args}: {said}");
        (status.code(), said)
    }
}

/// A seed and two peers that serve HTTP.
fn network(options: &str) -> (Sandbox, SocketAddr, SocketAddr, Vec<Running>) {
    let sandbox = Sandbox::new();
    let options = format!("--ephemeral --http 127.0.0.1:0 {options}");
    let (one, other) = (free_address(), free_address());
    let running = vec![
        sandbox.start_seed(&options),
        sandbox.start_peer(one, &options),
        sandbox.start_peer(other, &options),
    ];
    until("they are linked", || {
        sandbox.log().contains(&format!("{one} neighbour up peer={other}")).then_some(())
    });
    (sandbox, one, other, running)
}

#[test]
fn each_command_has_text_and_json_output() {
    let (sandbox, one, other, _running) = network("");
    let (peer, seed) = (sandbox.http_of(one), sandbox.http_of(sandbox.seed()));
    let told = |command: &str| sandbox.told(&peer, command);
    assert_eq!(told("put colour '\"blue\"'"), "created\n");
    assert_eq!(sandbox.told_json(&peer, "put 'two words' -5"), json!({"result": "created"}));
    assert_eq!(told("keys"), "colour\n\"two words\"\n");
    assert_eq!(sandbox.told_json(&peer, "keys c"), json!(["colour"]));
    let versions = sandbox.told_json(&peer, "get colour");
    assert_eq!(versions[0]["value"], "blue");
    for field in ["vc", "lamport", "node_id", "ts", "cid"] {
        assert!(!versions[0][field].is_null(), "{versions}");
    }
    assert_eq!(told("get colour"), "\"blue\"\n");
    let shown = told("get colour --versions");
    let lamport = format!("lamport  {}\n", versions[0]["lamport"]);
    assert!(shown.contains("value    \"blue\"\n") && shown.contains(&lamport), "{shown}");
    let there = format!("getpeer {other} colour");
    until("the other one has it", || {
        let got = sandbox.attach(&format!("--attach {peer} {there} --json"));
        (got.status.code() == Some(0)).then_some(())
    });
    assert_eq!(sandbox.told_json(&peer, &there), versions, "the same of another peer");
    for node in [&peer, &seed] {
        let members = sandbox.told(node, "members");
        let line = members.lines().find(|line| line.starts_with(&other.to_string()));
        assert!(members.starts_with("ADDRESS ") && line.unwrap().contains(" alive "), "{members}");
    }
    let members = sandbox.told_json(&peer, "peers");
    assert!(members.as_array().unwrap().iter().any(|member| member["neighbour"] == true));
    let member = sandbox.told(&seed, &format!("member {one}"));
    assert!(member.contains("registration committed"), "{member}");
    assert!(member.contains(" accepts: answered the dial-back"), "{member}");
    assert_eq!(sandbox.told_json(&seed, &format!("member {one}"))["status"], "alive");
    assert!(sandbox.told_json(&seed, "topology")["nodes"].is_array());
    assert!(sandbox.told(&seed, "topology").starts_with("ADDRESS "));
    assert!(told("publish hear, hear").starts_with("published id="));
    assert!(told("messages 1").ends_with("  hear, hear\n"), "{}", told("messages 1"));
    assert_eq!(sandbox.told_json(&peer, "sync"), json!({"peers": 1}));
    assert_eq!(told("delete colour"), "deleted\n");
    assert!(told("help").contains("getpeer IP:PORT [KEY]"));
}

#[test]
fn a_failure_prints_one_line_and_a_specific_exit_code() {
    let (sandbox, one, _, _running) = network("");
    let (peer, seed) = (sandbox.http_of(one), sandbox.http_of(sandbox.seed()));
    let nobody = free_address();
    for (args, code, says) in [
        (format!("--attach {peer} get nothing"), 1, "Key does not exist"),
        (format!("--attach {peer} delete nothing"), 1, "Key does not exist"),
        (format!("--attach {peer} member {one}"), 1, "needs a seed"),
        (format!("--attach {seed} keys"), 1, "needs a peer"),
        (format!("--attach {seed} member 127.0.0.1:1"), 1, "no such member"),
        (format!("--attach {peer} getpeer {nobody} k"), 1, "connection refused"),
        (format!("--attach {nobody} keys"), 1, "--http"),
        (format!("--attach {nobody}"), 1, "connection refused"),
        // The port for links does not serve HTTP.
        (format!("--attach {one} keys"), 1, "--http"),
        (format!("--attach {peer} fly"), 2, "'fly'"),
        (format!("--attach {peer} publish hello --versions"), 2, "'--versions'"),
        (format!("--attach {peer} put k blue"), 2, "in quotes"),
        (format!("--attach {peer} put k"), 2, "<VALUE>"),
        (format!("--attach {peer} put {} 1", "k".repeat(1_025)), 2, "Key is too long"),
        ("--attach".to_owned(), 2, "--attach"),
        ("--attach 127.0.0.1 keys".to_owned(), 2, "HOST:PORT"),
    ] {
        let (was, said) = sandbox.refused(&args);
        assert!(was == Some(code) && said.contains(says), "{args}: {was:?} {said}");
    }
}

#[test]
fn ready_waits_for_a_process_that_does_not_listen_yet() {
    let sandbox = Sandbox::new();
    let http = free_address();
    let mut command = sandbox.sh(&format!("exec {PEER} --attach {http} ready"));
    let mut asks = Running::start(&mut command);
    let _seed = sandbox.start_seed(&format!("--ephemeral --http {http}"));
    let (code, said, _) = asks.end();
    assert_eq!((code, said.as_str()), (Some(0), ""));
    // If no process listens there, the console gives up, but not at once.
    let asked = Instant::now();
    let (code, said) = sandbox.refused(&format!("--attach {} ready", free_address()));
    assert!(code == Some(1) && said.contains("--http"), "{code:?} {said}");
    assert!(asked.elapsed() >= Duration::from_secs(1));
}

#[test]
fn attach_sends_the_token_from_the_file() {
    let sandbox = Sandbox::new();
    fs::write(sandbox.path("token"), "0123456789abcdef0123\n").unwrap();
    fs::set_permissions(sandbox.path("token"), fs::Permissions::from_mode(0o600)).unwrap();
    let _seed = sandbox.start_seed("--ephemeral --http 127.0.0.1:0 --http-token-file token");
    let http = sandbox.http_of(sandbox.seed());
    let (code, said) = sandbox.refused(&format!("--attach {http} members"));
    assert!(code == Some(1) && said.contains("--http-token-file"), "{code:?} {said}");
    assert_eq!(sandbox.told_json(&http, "--http-token-file token members"), json!([]));
    let by_environment = format!(
        "RUMORMILL_ATTACH={http} RUMORMILL_HTTP_TOKEN_FILE=token RUMORMILL_JSON=1 {PEER} members"
    );
    let output = sandbox.sh(&by_environment).stdout(Stdio::piped()).output().unwrap();
    assert_eq!(output.stdout, b"[]\n", "{output:?}");
}

#[test]
fn commands_of_a_pipe_are_answered_line_by_line() {
    let (sandbox, one, _, _running) = network("");
    let http = sandbox.http_of(one);
    let script = format!(
        "printf 'put a 1\\n\\nput b blue\\nget nothing\\nkeys\\nquit\\nput c 1\\n' | {PEER} --attach {http}"
    );
    let output = sandbox.sh(&script).stdout(Stdio::piped()).output().unwrap();
    assert_eq!((output.status.code(), &*output.stdout), (Some(1), &b"created\na\n"[..]));
    let errors = String::from_utf8(output.stderr).unwrap();
    for says in ["line 3: that is no JSON", "line 4: Key does not exist", "2 of 6 lines failed"] {
        assert!(errors.contains(says), "{errors}");
    }
    assert_eq!(sandbox.told_json(&http, "keys"), json!(["a"]), "the peer goes on");
}

#[test]
fn streams_of_changes_and_log_lines_run_until_interrupted() {
    let (sandbox, one, other, _running) = network("");
    let http = sandbox.http_of(one);
    for (command, does, says) in [
        ("watch a/", "put a/k 1", "a/k 1"),
        ("--json watch", "put b 2", "\"key\":\"b\""),
        ("events", "publish hear", "gossip received from="),
        ("--json events", "publish hear", "\"event\":\"gossip received\""),
    ] {
        let mut command = sandbox.sh(&format!("exec {PEER} --attach {http} {command}"));
        let mut streaming = Running::start(command.stdout(Stdio::piped()));
        let mut lines = BufReader::new(streaming.0.stdout.take().unwrap()).lines();
        // The stream may not have begun yet when the command runs for the first time, so the
        // command is repeated.
        let (tell, heard) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let found = lines.find(|line| line.as_ref().is_ok_and(|line| line.contains(says)));
            let _ = tell.send(found);
        });
        let found = until(says, || {
            sandbox.told(&sandbox.http_of(other), does);
            heard.recv_timeout(Duration::from_millis(100)).ok()
        });
        assert!(found.is_some(), "{says}");
        streaming.signal("INT");
        assert_eq!(streaming.end().0, Some(0), "{says}");
    }
}

/// Ctrl-C ends a running stream of the console. If there is none, it ends the peer.
#[test]
fn an_interrupt_ends_a_stream_before_it_ends_the_peer() {
    let sandbox = Sandbox::new();
    let _seed = sandbox.start_seed("--ephemeral");
    let at = free_address();
    let line = sandbox.node_line(PEER, at, "--gossip-count 0 --ephemeral --console");
    let mut command = sandbox.sh(&line);
    let command = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut peer = Running::start(command);
    let mut commands = peer.0.stdin.take().unwrap();
    let mut answers = BufReader::new(peer.0.stdout.take().unwrap()).lines().map(Result::unwrap);
    writeln!(commands, "events").unwrap();
    // Another peer keeps publishing, so that the stream has events whenever it begins.
    let other = free_address();
    let talks = "--ephemeral --gossip-count 10000 --gossip-interval 50ms";
    let _other = sandbox.start_peer(other, talks);
    assert!(answers.any(|line| line.contains(&other.to_string())));
    peer.signal("INT");
    writeln!(commands, "put k 1").unwrap();
    assert!(answers.any(|line| line == "created"), "it serves the next command");
    peer.signal("INT");
    assert_eq!(peer.exit_code(), Some(0));
    assert!(sandbox.log().contains(&format!("leave committed peer={at}")));
}
