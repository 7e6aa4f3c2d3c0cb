//! How the commands of `lock`, handlers and `answer` run and end, beside `flock` and `timeout`.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::sync::mpsc;
use std::time::Duration;

use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::pty::openpty;

use super::members::{Fleet, Member};
use crate::harness::Running;
use crate::support::process::PEER;
use crate::support::require::{faketime, require};
use crate::support::wait::until;

/// Counts each SIGINT in the file `log`, until there is a file `go`.
const COUNTS_INTERRUPTS: &str = "sh -c 'trap \"echo int >> log\" INT; echo runs > log; until [ -e go ]; do sleep 0.01; done; rm go'";

fn lock(peer: &Member) -> String {
    format!("{PEER} --attach {} lock job --wait 1m --", peer.addr)
}

/// Runs a line of bash at a terminal of its own. Returns the keyboard too.
fn at_terminal(fleet: &Fleet, line: &str) -> (Running, File) {
    let pty = openpty(None, None).unwrap();
    fcntl(&pty.master, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC)).unwrap();
    let mut command = fleet.sandbox.sh("exec env --default-signal setsid -c bash -c \"$LINE\"");
    (Running::start(command.env("LINE", line).stdin(pty.slave)), pty.master.into())
}

/// Waits for a pid in this file. Returns a check of whether that process still runs.
fn process_in(fleet: &Fleet, file: &str) -> impl Fn() -> bool + use<> {
    let stat = format!("/proc/{}/stat", fleet.until_file(file, |text| text.ends_with('\n')).trim());
    fs::remove_file(fleet.sandbox.path(file)).unwrap();
    move || fs::read_to_string(&stat).is_ok_and(|stat| !stat.contains(") Z "))
}

#[test]
fn scripts_behave_under_lock_as_under_flock_and_timeout() {
    require!(Program("flock"), Program("bash"), Program("gzip"), Program("setsid"));
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let script = "rm -f done; $RUN seq 100000 > >(sleep 0.1; gzip > out.gz; touch done)
        timeout 10 sh -c 'until [ -e done ]; do sleep 0.01; done'; zcat out.gz | tail -n 1
        echo 'echo plain $1' > plain; chmod +x plain; $RUN ./plain word
        echo input | $RUN cat; $RUN sh -c 'exit 7'; echo $?
        sleep 60 & kill -STOP $!; $RUN sleep 0.05; sleep 0.05; kill -9 $!; wait $!; echo $?
        $RUN yes | head -n 1; $RUN sh -c 'echo third >&3' 3>&1";
    for run in ["flock file", "timeout 60", &lock(&peer)] {
        let mut command = fleet.sandbox.sh("exec setsid bash -c \"$SCRIPT\"");
        let output =
            command.envs([("SCRIPT", script), ("RUN", run)]).stdout(Stdio::piped()).output();
        let printed = String::from_utf8(output.unwrap().stdout).unwrap();
        assert_eq!(printed, "100000\nplain word\ninput\n7\n137\ny\nthird\n", "{run}");
    }
}

#[test]
fn ctrl_c_ends_a_loop_and_each_interrupt_reaches_the_command_once() {
    require!(Program("flock"), Program("bash"), Program("setsid"));
    let fleet = Fleet::new();
    let peer = fleet.start("");
    for run in ["flock file", &lock(&peer)] {
        let line = format!("for i in 1 2; do {run} sh -c 'echo $$ > pid; exec sleep 60'; done");
        let (mut shell, mut keyboard) = at_terminal(&fleet, &line);
        assert!(process_in(&fleet, "pid")());
        keyboard.write_all(b"\x03").unwrap();
        assert_eq!(until(run, || shell.0.try_wait().unwrap()).signal(), Some(2), "{run}");
    }
    for (input, is_key) in [("", true), ("< /dev/null", true), ("", false)] {
        let line = format!("exec {} {COUNTS_INTERRUPTS} {input}", lock(&peer));
        let (mut running, mut keyboard) = at_terminal(&fleet, &line);
        fleet.until_file("log", |text| text == "runs\n");
        if is_key {
            keyboard.write_all(b"\x03").unwrap()
        } else {
            running.signal("INT")
        }
        fleet.until_file("log", |text| text.contains("int"));
        std::thread::sleep(std::time::Duration::from_millis(200));
        fs::write(fleet.sandbox.path("go"), "").unwrap();
        assert_eq!(running.end().0, Some(0));
        assert_eq!(fleet.until_file("log", |_| true), "runs\nint\n", "{input} {is_key}");
    }
}

#[test]
fn the_command_of_a_handler_reads_the_terminal_and_ends_with_it() {
    require!(Program("bash"), Program("setsid"));
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let script = "trap \"\" HUP; head -n 1 /dev/tty > typed; echo $$ > pid; exec sleep 60";
    let line = format!("exec {PEER} --attach {} on members -- sh -c '{script}'", peer.addr);
    let (_handler, mut keyboard) = at_terminal(&fleet, &line);
    keyboard.write_all(b"yes\n").unwrap();
    let runs = process_in(&fleet, "pid");
    assert_eq!(fleet.until_file("typed", |_| true), "yes\n");
    drop(keyboard);
    until("the command has ended", || (!runs()).then_some(()));
}

#[test]
fn a_stopped_or_killed_handler_ends_a_step_under_timeout() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    fs::write(fleet.sandbox.path("step"), "echo $$ > pid; exec sleep 60").unwrap();
    for signal in ["TERM", "KILL"] {
        let handler =
            fleet.handler(&peer, signal, "on members -- sh -c 'timeout 60 sh step; true'");
        let runs = process_in(&fleet, "pid");
        handler.signal(signal);
        until(signal, || (!runs()).then_some(()));
    }
}

#[test]
fn a_handler_that_is_process_1_collects_orphans() {
    require!(Mounts);
    let fleet = Fleet::new();
    let peer = fleet.start("");
    // The first run leaves a process behind, and fails. Later ones succeed once that is collected.
    let script = "[ -e pid ] || { sleep 0.3 & echo $! > pid; exit 1; }; [ ! -e /proc/$(cat pid) ] && echo > gone";
    let handler = format!("{PEER} --attach {} on members -- sh -c '{script}'", peer.addr);
    let line = format!("exec unshare --pid --mount-proc --kill-child {handler}");
    let _handler = fleet.sandbox.start(&line);
    fleet.until_file("gone", |_| true);
}

#[test]
fn a_background_process_does_not_delay_an_answer() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let _answer = fleet.handler(&peer, "log", "answer run -- sh");
    let (code, answer, _) =
        fleet.attach(&peer, "query run 'tail -f c & echo $! > pid; echo up' --timeout 1m");
    let pid = fleet.until_file("pid", |_| true);
    fleet.sandbox.sh(&format!("kill {pid}")).status().unwrap();
    assert!(code == 0 && answer.contains(": up\n"), "{answer}");
}

#[test]
fn lock_waits_a_minute_for_a_peer_with_far_seeds_and_not_for_one_that_hangs() {
    require!(Faketime);
    let fleet = Fleet::new();
    let [far, hanging] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    // By this clock the far peer answers after two minutes.
    let fast_clock = format!("LD_PRELOAD={} FAKETIME='+0 x20'", faketime());
    let cases = [
        (&far, "", ": held"),
        (&far, &fast_clock, "the peer does not answer"),
        (&hanging, "", "the peer does not answer"),
    ];
    let locks = cases.map(|(peer, clock, says)| {
        let peer = peer.local_addr().unwrap();
        let line = format!("exec env {clock} {PEER} --attach {peer} lock job -- true");
        (fleet.sandbox.start(&line), says)
    });
    let answer = |mut socket: TcpStream| {
        let head = BufReader::new(&socket).lines().map(Result::unwrap);
        let head: Vec<String> = head.take_while(|line| !line.is_empty()).collect();
        if head.first().is_some_and(|line| line.starts_with("PUT")) {
            std::thread::sleep(Duration::from_secs(6));
        }
        let rest = "connection: close\r\ncontent-length: 16\r\n\r\n{\"error\":\"held\"}";
        // The client may have given up.
        let _ = write!(socket, "HTTP/1.1 409 Conflict\r\n{rest}");
    };
    std::thread::spawn(move || {
        for socket in far.incoming() {
            std::thread::spawn(move || answer(socket.unwrap()));
        }
    });
    for (lock, says) in locks {
        let said = String::from_utf8(lock.output().stderr).unwrap();
        assert!(said.contains(says), "{said}");
    }
}

#[test]
fn the_end_of_a_proxy_frees_the_name_only_after_the_command() {
    let fleet = Fleet::new();
    let (peer, proxy) = (fleet.start(""), TcpListener::bind("127.0.0.1:0").unwrap());
    let (to, via, (opened, sockets)) = (peer.addr, proxy.local_addr().unwrap(), mpsc::channel());
    std::thread::spawn(move || {
        for near in proxy.incoming().map(Result::unwrap) {
            let far = TcpStream::connect(to).unwrap();
            for ends in [[&near, &far], [&far, &near]] {
                let [mut from, mut to] = ends.map(|end| end.try_clone().unwrap());
                opened.send(from.try_clone().unwrap()).unwrap();
                std::thread::spawn(move || io::copy(&mut from, &mut to));
            }
        }
    });
    let script = "trap \"\" TERM; echo $$ > pid; exec sleep 60";
    let line =
        format!("exec {PEER} --attach {via} lock job --wait 1m --lease 2s -- sh -c '{script}'");
    let mut first = fleet.sandbox.start(&line);
    let runs = process_in(&fleet, "pid");
    sockets.try_iter().for_each(|socket| _ = socket.shutdown(Shutdown::Both));
    assert_eq!(peer.ask("PUT /claims/job?wait=1m&ttl=10m", &serde_json::Value::Null).0, 200);
    assert!(!runs());
    assert_eq!(first.end().0, Some(1));
}

#[test]
fn one_stop_gives_each_process_of_a_nested_command_one_sigterm() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    // The loops call no program, so that the shell counts signals that follow each other closely.
    let count =
        "trap 'echo $1 >> terms; n=1' TERM; echo $1 >> runs; n=0; while [ $n = 0 ]; do :; done
        while [ $n -lt 50000 ]; do n=$((n + 1)); done";
    fs::write(fleet.sandbox.path("count"), count).unwrap();
    fs::write(fleet.sandbox.path("both"), "sh count child & exec sh count command").unwrap();
    let inner = lock(&peer).replace("job", "inner");
    for nested in [lock(&peer), format!("{} {inner}", lock(&peer))] {
        fleet.sandbox.sh("rm -f runs terms").status().unwrap();
        let mut handler = fleet.handler(&peer, "log", &format!("on key v -- {nested} sh both"));
        fleet.until_file("runs", |text| text.lines().count() == 2);
        handler.signal("TERM");
        assert_eq!(handler.end().0, Some(0));
        let terms = fleet.until_file("terms", |_| true);
        assert!(["child\ncommand\n", "command\nchild\n"].contains(&&*terms), "{nested}: {terms}");
    }
}

#[test]
fn an_ignored_interrupt_stays_ignored_and_a_real_time_signal_is_reported() {
    require!(Program("flock"));
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let script = "trap '' INT; $RUN sh -c 'kill -INT $$; echo $PPID > pid; until [ -e go ]; do sleep 0.01; done' &
        until [ -s pid ] || ! kill -0 $!; do sleep 0.01; done; kill -INT $!; touch go; wait $!; echo $?; rm go pid
        $RUN sh -c 'kill -40 $$'; echo $?";
    for run in ["flock file", &lock(&peer)] {
        let output = fleet.sandbox.sh(script).env("RUN", run).stdout(Stdio::piped()).output();
        assert_eq!(String::from_utf8(output.unwrap().stdout).unwrap(), "0\n168\n", "{run}");
    }
    let words = "on key v -- sh -c 'kill -INT $$; kill -40 $$' 2> log";
    let line = format!("trap '' INT; exec {PEER} --attach {} {words}", peer.addr);
    let _handler = fleet.sandbox.start(&line);
    let log = fleet.until_file("log", |text| text.contains("runs again"));
    assert!(log.contains("exit status: 168"), "{log}");
}

#[test]
fn lock_says_that_it_ends_a_process_that_the_command_has_left() {
    let fleet = Fleet::new();
    let words = "lock job --wait 1m -- sh -c 'sleep 60 & echo $! > pid'";
    let (code, _, error) = fleet.attach(&fleet.start(""), words);
    assert!(code == 0 && error.contains("--keep-children"), "{error}");
    assert!(!process_in(&fleet, "pid")());
}

#[test]
fn a_text_file_makes_the_round_trip_and_a_respelt_number_is_reported() {
    let fleet = Fleet::new();
    let (peer, text) = (fleet.start(""), "\u{feff} 1.10 \"ü\"\r\n\n");
    std::fs::write(fleet.sandbox.path("file"), text).unwrap();
    assert_eq!(fleet.attach(&peer, "put --text 'two words' - < file").0, 0);
    assert_eq!(fleet.attach(&peer, "get --raw 'two words'").1, text);
    let _handler = fleet.handler(&peer, "log", r#"on key '"two words"' -- sh -c 'cat > seen'"#);
    fleet.until_file("seen", |seen| seen == text);
    assert!(fleet.attach(&peer, "put version 1.10").2.contains("1.10 is stored as 1.1"));
}

#[test]
fn lock_takes_its_token_from_a_pipe() {
    require!(Program("bash"));
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let line =
        lock(&peer).replace(" lock ", " --http-token-file <(echo 0123456789abcdef0123) lock ");
    let mut command = fleet.sandbox.sh("exec bash -c \"$LINE\"");
    assert_eq!(
        command.env("LINE", format!("{line} sh -c 'exit 7'")).status().unwrap().code(),
        Some(7)
    );
}

#[test]
fn a_lock_inside_the_script_of_a_handler_runs_nothing_for_an_outdated_state() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    fleet.attach(&peer, "put v 1");
    let token =
        peer.ask("PUT /claims/job?wait=1m&ttl=1m", &serde_json::Value::Null).1["token"].clone();
    let script = format!("echo > began; {} sh -c 'cat >> runs'", lock(&peer));
    fs::write(fleet.sandbox.path("deploy"), script).unwrap();
    let _handler = fleet.handler(&peer, "log", "on key v -- sh deploy");
    fleet.until_file("began", |_| true);
    fleet.attach(&peer, "put v 2");
    peer.ask(&format!("DELETE /claims/job?token={token}"), &serde_json::Value::Null);
    assert_eq!(fleet.until_file("runs", |text| !text.is_empty()), "2");
}

#[test]
fn a_value_from_stdin_may_have_a_byte_order_mark_and_a_long_one_is_called_too_long() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let put = |bytes: &[u8]| {
        fs::write(fleet.sandbox.path("value"), bytes).unwrap();
        fleet.attach(&peer, "put v - < value").2
    };
    put("\u{feff}[1]".as_bytes());
    assert_eq!(peer.get("/kvs/v")["value"], serde_json::json!([1]));
    // The limit falls inside a character in at least one of these.
    for start in ["", "a"] {
        let error = put(format!("{start}{}", "ä".repeat(1 << 20)).as_bytes());
        assert!(error.contains("long") && !error.contains("UTF-8"), "{error}");
    }
    assert!(put(b"\xff").contains("UTF-8"));
}
