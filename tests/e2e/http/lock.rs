//! `peer --attach ADDR lock`: a command under a lock.

use std::process::Output;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::*;
use crate::harness::Running;

/// A command that ignores SIGTERM, with a child in a session of its own. Each prints its pid.
const STUBBORN: &str =
    "trap '' TERM; (setsid sh -c 'echo $$; exec sleep 60' &); echo $$ $PPID; exec sleep 60";

/// The command gets SIGKILL when an eighth of the lease is left. That is a second here, because a busy
/// machine may not run the guard for a part of it.
const LEASE: &str = "8s";

fn lock(peer: &Node, options: &[&str], script: &str) -> Command {
    let mut command = clean_command(PEER);
    command.args(["--attach", &peer.http.to_string(), "lock", "job"]).args(options);
    command
        .args(["--", "sh", "-c", script])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

fn code_and_text(output: Output) -> (Option<i32>, String) {
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

fn runs(pid: Pid) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

/// Whether a process has got SIGKILL. It runs no more code, but needs a processor to end.
fn is_killed(pid: Pid) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let pending = status.lines().find_map(|line| line.strip_prefix("ShdPnd:\t"));
    let kill = 1 << (Signal::SIGKILL as u32 - 1);
    pending.is_some_and(|mask| u64::from_str_radix(mask, 16).unwrap() & kill != 0)
}

#[test]
fn the_command_gets_the_token_and_its_exit_code_is_passed_on() {
    let network = Nodes::with_peers(1);
    let (peer, program) = (&network.peers[0], PEER);
    let script = format!(
        "echo $RUMORMILL_CLAIM_TOKEN; {program} --attach {} --json claims; exit 7",
        peer.http
    );
    let (code, text) = code_and_text(lock(peer, &["--wait", "1m"], &script).output().unwrap());
    let [token, claims] = text.lines().collect::<Vec<_>>()[..] else { panic!("{text}") };
    assert!(code == Some(7) && claims.contains(&format!("\"token\":{token}")), "{text}");
    assert_eq!(get(peer, "/claims/job").0, 404);
    assert_eq!(lock(peer, &[], "kill -9 $$").status().unwrap().code(), Some(137));
    assert_eq!(lock(peer, &["--lease", "1h"], "true").status().unwrap().code(), Some(2));
}

#[test]
fn at_least_runs_a_command_once_across_three_peers() {
    let network = Nodes::with_peers(3);
    let start = |peer| Running::start(&mut lock(peer, &["--at-least", "1m"], "echo ran"));
    let started: Vec<Running> = network.peers.iter().map(start).collect();
    let mut ends: Vec<_> = started.into_iter().map(|it| code_and_text(it.output())).collect();
    ends.push(code_and_text(start(&network.peers[0]).output()));
    ends.sort();
    assert_eq!(ends[0], (Some(0), "ran\n".to_owned()));
    assert!(
        ends[1..].iter().all(|(code, text)| *code == Some(1) && text.contains("holds it")),
        "{ends:?}"
    );
}

#[test]
fn a_command_that_was_cut_short_counts_as_lost_until_one_has_run() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    let told = || {
        let script = "echo $RUMORMILL_CLAIM_LAST_HOLDER";
        code_and_text(lock(peer, &["--wait", "1m"], script).output().unwrap()).1
    };
    for signal in ["KILL", "HUP", "TERM"] {
        let mut running = Running::start(&mut lock(peer, &["--wait", "1m"], "echo; exec sleep 60"));
        BufReader::new(running.0.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        running.signal(signal);
        running.exit_code();
        let mut missing = clean_command(PEER);
        missing.args([
            "--attach",
            &peer.http.to_string(),
            "lock",
            "job",
            "--wait",
            "1m",
            "--",
            "/no/such/command",
        ]);
        assert_eq!(missing.output().unwrap().status.code(), Some(127));
        assert_eq!([told(), told()], ["lost\n", "released\n"], "after SIG{signal}");
    }
    assert_eq!(lock(peer, &["--wait", "1m"], "exit 3").status().unwrap().code(), Some(3));
    assert_eq!(told(), "released\n");
}

/// Runs a stubborn command, and checks that it has ended when another peer gets the name. `strike` gets
/// the process of `lock`, and its guard. Returns the exit code of `lock`.
fn ends_before_the_next_holder(strike: impl FnOnce(&Nodes, &Running, Pid)) -> Option<i32> {
    let network = Nodes::with_peers(2);
    let mut running =
        Running::start(&mut lock(&network.peers[0], &["--wait", "1m", "--lease", LEASE], STUBBORN));
    let lines = BufReader::new(running.0.stdout.take().unwrap()).lines().take(2);
    let mut lines: Vec<String> = lines.map(Result::unwrap).collect();
    lines.sort_by_key(String::len);
    let pids: Vec<Pid> =
        lines.join(" ").split(' ').map(|pid| Pid::from_raw(pid.parse().unwrap())).collect();
    let [child, command, guard] = pids[..] else { panic!("{lines:?}") };
    assert!(runs(child) && runs(command));
    strike(&network, &running, guard);
    assert_eq!(raw(&network.peers[1], "PUT", "/claims/job?wait=1m&ttl=10m", b"").0, 200);
    // The connection closes a moment before the last process that had it is gone.
    let is_ending =
        |pid| fs::read_dir(format!("/proc/{pid}/fd")).map_or(true, |open| open.count() == 0);
    assert!([child, command].into_iter().all(|pid| is_killed(pid) || !runs(pid) || is_ending(pid)));
    running.exit_code()
}

#[test]
fn the_command_and_its_children_end_first_when_the_name_is_lost() {
    let revoke = |network: &Nodes, _: &Running, _| {
        assert_eq!(raw(&network.peers[0], "DELETE", "/claims/job?force=true", b"").0, 200);
    };
    assert_eq!(ends_before_the_next_holder(revoke), Some(1));
}

#[test]
fn the_command_and_its_children_end_first_when_the_peer_dies_hangs_or_leaves() {
    // Each case waits for the end of a lease.
    std::thread::scope(|scope| {
        for end in ["KILL", "STOP", "TERM"] {
            let strike = move |network: &Nodes, _: &Running, _| {
                network.processes.signal(network.peers[0].addr, end)
            };
            scope.spawn(move || assert_eq!(ends_before_the_next_holder(strike), Some(1), "{end}"));
        }
    });
}

#[test]
fn the_command_and_its_children_end_first_when_lock_or_its_guard_is_killed() {
    assert_eq!(ends_before_the_next_holder(|_, lock, _| lock.signal("KILL")), None);
    let kill_guard = |_: &Nodes, _: &Running, guard| kill(guard, Signal::SIGKILL).unwrap();
    assert_eq!(ends_before_the_next_holder(kill_guard), Some(137));
}

#[test]
fn a_stopped_guard_still_ends_the_command_first() {
    let strike = |network: &Nodes, _: &Running, guard| {
        kill(guard, Signal::SIGSTOP).unwrap();
        network.processes.signal(network.peers[0].addr, "KILL");
    };
    assert_eq!(ends_before_the_next_holder(strike), Some(1));
}

#[test]
fn at_least_outlasts_a_crash_of_the_peer() {
    let network = Nodes::with_peers(2);
    let options = ["--wait", "1m", "--lease", "500ms", "--at-least", "1m"];
    let script = format!("kill -9 {}; sleep 60", network.peers[0].pid);
    assert_eq!(lock(&network.peers[0], &options, &script).status().unwrap().code(), Some(1));
    assert_eq!(raw(&network.peers[1], "PUT", "/claims/job?wait=2s&ttl=1s", b"").0, 409);
}
