//! The console at a terminal: lines can be edited and repeated, the log appears above them, and the
//! terminal is restored at the end.

use std::fs::File;
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use nix::pty::{OpenptyResult, openpty};
use nix::sys::termios::{LocalFlags, tcgetattr};
use serde_json::json;

use super::replicas::{Replicas, get, put};
use crate::harness::Running;
use crate::support::process::{PEER, clean_command};
use crate::support::wait::until;

/// A peer at a terminal of its own.
struct Session {
    process: Running,
    keyboard: File,
    line: OwnedFd,
    screen: Arc<Mutex<String>>,
}

impl Session {
    /// Starts a peer. If `owns` is false, the terminal does not control it, as when another program
    /// passes its terminal on.
    fn start(network: &Replicas, named: SocketAddr, owns: bool) -> Self {
        let named = named.to_string();
        let args = ["127.0.0.1", "0", "--peers", &named, "--ephemeral", "--gossip-count", "0"];
        Self::run(network, &args, owns)
    }

    fn run(network: &Replicas, args: &[&str], owns: bool) -> Self {
        Self::at(openpty(None, None).unwrap(), network, args, owns)
    }

    fn at(pty: OpenptyResult, network: &Replicas, args: &[&str], owns: bool) -> Self {
        let copy = || pty.slave.try_clone().unwrap();
        let mut command = clean_command("setsid");
        if owns {
            command.arg("--ctty");
        }
        command
            .arg(PEER)
            .args(args)
            .env("TERM", "xterm")
            .env("NO_COLOR", "1")
            .current_dir(network.path(""))
            .stdin(copy())
            .stdout(copy())
            .stderr(copy());
        let process = Running::start(&mut command);
        let screen = Arc::new(Mutex::new(String::new()));
        let (mut output, shown) = (File::from(pty.master.try_clone().unwrap()), screen.clone());
        std::thread::spawn(move || {
            let mut bytes = [0; 4_096];
            // Reading fails when the last process at the terminal has ended.
            while let Ok(read) = output.read(&mut bytes) {
                shown.lock().unwrap().push_str(&String::from_utf8_lossy(&bytes[..read]));
            }
        });
        Self { process, keyboard: File::from(pty.master), line: pty.slave, screen }
    }

    fn press(&mut self, keys: &str) {
        self.keyboard.write_all(keys.as_bytes()).unwrap();
    }

    /// A peer that has the data of the first replica and waits for commands.
    fn at_prompt(network: &Replicas) -> Self {
        let session = Self::start(network, network.addrs[0], true);
        session.wait_for("caught up");
        session.is_prompting();
        session
    }

    /// Waits until this text appears on the screen, and removes everything up to it.
    fn wait_for(&self, what: &str) -> String {
        until(&format!("{what:?} on the screen: {:?}", self.screen.lock().unwrap()), || {
            let mut screen = self.screen.lock().unwrap();
            let end = screen.find(what)? + what.len();
            Some(screen.drain(..end).collect())
        })
    }

    fn is_raw(&self) -> bool {
        !tcgetattr(&self.line).unwrap().local_flags.contains(LocalFlags::ICANON | LocalFlags::ECHO)
    }

    fn is_prompting(&self) {
        until("it reads keys", || self.is_raw().then_some(()));
    }

    /// Presses Ctrl-D at the prompt. While a command still runs, the terminal takes that key for
    /// itself, as it does in a shell.
    fn end_input(&mut self) {
        self.is_prompting();
        self.press("\x04");
    }

    #[track_caller]
    fn exit_code(&mut self) -> Option<i32> {
        self.process.end().0
    }
}

#[test]
fn pasted_and_typed_ahead_input_runs_line_by_line() {
    let mut network = Replicas::on_loopback(1);
    network.start_all(&["--ephemeral"]);
    network.wait_for_view(&[0]);
    let mut session = Session::at_prompt(&network);
    // Commands are typed without pauses, as by a script, or marked as pasted text, as by a
    // terminal.
    session.press("put a 1\rput b 2\rkeys\r");
    session.wait_for("\"a\"\r\n\"b\"\r\n");
    let many: String = (0..200).map(|number| format!("put k{number} {number}\r")).collect();
    session.press(&many);
    session.press("\x1b[200~put c 3\nget c\x1b[201~\r");
    session.wait_for("\r\n3\r\n");
    session.press("quit\r");
    assert_eq!(session.exit_code(), Some(0));
    // The peer sends its last writes before it leaves, and they arrive even if the other replica is
    // busy.
    let keys = || get(network.addrs[0], "/kvs").unwrap().1["keys"].as_array().unwrap().len();
    until("all keys are there", || (keys() == 203).then_some(()));
}

const UP: &str = "\x1b[A";

#[test]
fn lines_are_edited_and_the_log_appears_above_them() {
    let mut network = Replicas::on_loopback(2);
    let addrs = network.addrs.clone();
    network.start(0, &addrs[..1], &["--ephemeral"]);
    network.wait_for_view(&[0]);
    put(addrs[0], "there", json!("\u{1b}[31mred"));
    let mut session = Session::start(&network, addrs[0], true);
    session.wait_for("caught up");
    session.is_prompting();
    session.press("put k \"v\"\r");
    session.wait_for("created");
    // If a log line appears while a command is being typed, the command is printed again below it.
    session.press("get therX");
    session.wait_for("therX");
    network.start(1, &addrs, &["--ephemeral"]);
    let above = session.wait_for(&format!("member joined peer={}", addrs[1]));
    assert!(!above.ends_with("therX"), "{above:?}");
    session.wait_for("> get therX");
    // A backspace and the rest.
    session.press("\x7fe\r");
    let shown = session.wait_for("red\"");
    assert!(shown.ends_with(r#""\u001b[31mred""#), "{shown:?}");
    session.press(UP);
    session.press("\r");
    session.wait_for(r#""\u001b[31mred""#);
    session.press(&format!("{UP}{UP}\r")); // the one before that
    session.wait_for("replaced");
    session.press("keys\r");
    session.wait_for("\"k\"\r\n\"there\"\r\n"); // an element a line, to look at
    session.end_input();
    assert_eq!(session.exit_code(), Some(0));
    assert!(!session.is_raw(), "the terminal is as it was");
    network.wait_for_view(&[0, 1]);
}

#[test]
fn the_terminal_is_restored_on_every_exit() {
    let mut network = Replicas::on_loopback(1);
    network.start_all(&["--ephemeral"]);
    network.wait_for_view(&[0]);
    for end in ["INT", "TERM", "Ctrl-C", "quit"] {
        let mut session = Session::at_prompt(&network);
        session.press("half a li");
        session.wait_for("half a li");
        match end {
            "Ctrl-C" => session.press("\x03"),
            "quit" => session.press("\x15quit\r"), // after Ctrl-U
            signal => session.process.signal(signal),
        }
        assert_eq!(session.exit_code(), Some(0), "{end}");
        assert!(!session.is_raw(), "{end}: the terminal is as it was");
        network.wait_for_view(&[0]);
    }
}

#[test]
fn the_console_works_on_a_non_controlling_terminal() {
    let mut network = Replicas::on_loopback(1);
    network.start_all(&["--ephemeral"]);
    network.wait_for_view(&[0]);
    let mut session = Session::start(&network, network.addrs[0], false);
    session.wait_for("caught up");
    session.is_prompting();
    session.press("put a 1\r");
    session.wait_for("created");
    session.press("quit\r");
    assert_eq!(session.exit_code(), Some(0));
}

#[test]
fn a_peer_in_the_background_leaves_the_terminal_alone() {
    let mut network = Replicas::on_loopback(1);
    network.start_all(&["--ephemeral"]);
    network.wait_for_view(&[0]);
    let pty = openpty(None, None).unwrap();
    // The shell runs in the foreground.
    let mut shell = Running::start(
        clean_command("setsid")
            .args(["--ctty", "sh", "-c", "echo ready; exec sleep 100"])
            .stdin(pty.slave.try_clone().unwrap())
            .stdout(Stdio::piped()),
    );
    shell.0.stdout.take().unwrap().read_exact(&mut [0; 6]).unwrap();
    let named = network.addrs[0].to_string();
    let args = ["127.0.0.1", "0", "--peers", &named, "--ephemeral", "--gossip-count", "0"];
    let mut session = Session::at(pty, &network, &args, false);
    session.wait_for("caught up");
    session.press("quit\r");
    // If the peer read from the terminal now, the system would stop or end it.
    until("it is in the view", || {
        (get(network.addrs[0], "/view")?.1["view"].as_array()?.len() == 2).then_some(())
    });
    assert!(!session.is_raw() && session.process.0.try_wait().unwrap().is_none());
}

#[test]
fn an_attached_console_completes_commands_members_and_keys() {
    let mut network = Replicas::on_loopback(1);
    network.start_all(&["--ephemeral"]);
    network.wait_for_view(&[0]);
    let addr = network.addrs[0];
    put(addr, "colour", json!("blue"));
    let mut session = Session::run(&network, &["--attach", &addr.to_string()], true);
    session.is_prompting();
    session.press("ge\t\t"); // what both begin with, and then both
    session.wait_for("getpeer");
    session.press(" col\t\r");
    let shown = session.wait_for("\r\n\"blue\"");
    assert!(shown.contains("get colour"), "{shown:?}");
    session.is_prompting();
    session.press("getpeer 127\t colour\r");
    session.wait_for("value    \"blue\"");
    session.is_prompting();
    session.press(&format!("{UP}{UP}\r")); // the one before that
    session.wait_for("\r\n\"blue\"");
    session.is_prompting();
    session.press("watch\r");
    until("it reads no keys", || (!session.is_raw()).then_some(()));
    put(addr, "size", json!(7));
    // The stream may begin only now, so the change is repeated until it is shown.
    until("the change is shown", || {
        put(addr, "size", json!(7));
        session.screen.lock().unwrap().contains("size 7").then_some(())
    });
    session.press("\x03"); // Ctrl-C ends what it shows
    session.is_prompting();
    session.press("keys\r");
    session.wait_for("colour\r\nsize\r\n");
    session.end_input();
    assert_eq!(session.exit_code(), Some(0));
    assert!(!session.is_raw(), "the terminal is as it was");
    network.wait_for_view(&[0]);
}
