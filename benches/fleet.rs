//! Measures how soon an operator's scripts run at 20 members, beside Serf if it is installed.
//!
//! `cargo bench --bench fleet [-- ROUNDS]` gives both the same shell commands as handlers, and takes
//! turns between them. A time ends when the command at the last member has read the clock.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, missing_docs)]

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use harness::{Process, free_addresses, usage};

const SEED: &str = env!("CARGO_BIN_EXE_seed");
const PEER: &str = env!("CARGO_BIN_EXE_peer");
const MEMBERS: usize = 20;
const ON_MEMBERS: &str = "date +%s.%N >> members";
const ON_DEPLOY: &str = "date +%s.%N >> deploys";
const ANSWER: &str = "cat 4kB";
/// Time without a handler's run after which a network counts as settled.
const QUIET: Duration = Duration::from_secs(2);

/// Free ports on loopback.
fn ports(count: usize) -> Vec<u16> {
    free_addresses(count).iter().map(SocketAddr::port).collect()
}

/// The processes of one system. The members at the end are there to be killed.
struct Fleet {
    members: Vec<Process>,
    others: Vec<Process>,
    /// The address at which each member takes commands.
    control: Vec<String>,
    dir: tempfile::TempDir,
}

impl Fleet {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("4kB"), "x".repeat(4_000)).unwrap();
        Self { members: Vec::new(), others: Vec::new(), control: Vec::new(), dir }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("exec {line}")]).current_dir(self.dir.path());
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command
    }

    fn spawn(&self, line: &str) -> Process {
        Process::start(self.command(line))
    }

    fn rumormill(victims: usize) -> Self {
        let (mut fleet, ports) = (Self::new(), ports(3 + MEMBERS + victims));
        let (seeds, peers) = ports.split_at(3);
        let config: String = seeds.iter().map(|port| format!("127.0.0.1:{port}\n")).collect();
        fs::write(fleet.dir.path().join("config.txt"), config).unwrap();
        for port in seeds {
            fleet.others.push(fleet.spawn(&format!("{SEED} 127.0.0.1 {port} config.txt")));
        }
        for (index, port) in peers.iter().enumerate() {
            let at = format!("127.0.0.1:{port}");
            let options = format!("--gossip-count 0 --http {at} --tag stays={}", index < MEMBERS);
            fleet
                .members
                .push(fleet.spawn(&format!("{PEER} 127.0.0.1 {port} config.txt {options}")));
            let handlers = [
                ("on members", ON_MEMBERS),
                ("on topic deploy", ON_DEPLOY),
                ("answer big", ANSWER),
            ];
            for (words, script) in handlers.iter().filter(|_| index < MEMBERS) {
                fleet.others.push(
                    fleet.spawn(&format!("{PEER} --attach {at} {words} -- sh -c '{script}'")),
                );
            }
            fleet.control.push(at);
        }
        fleet
    }

    fn serf(victims: usize) -> Self {
        let (mut fleet, ports) = (Self::new(), ports(2 * (MEMBERS + victims)));
        for (index, pair) in ports.chunks(2).enumerate() {
            let at = format!("127.0.0.1:{}", pair[1]);
            let mut line =
                format!("serf agent -node=n{index} -bind=127.0.0.1:{} -rpc-addr={at}", pair[0]);
            line += &format!(" -retry-join=127.0.0.1:{} -retry-interval=1s", ports[0]);
            let handlers = [
                ("member-join,member-failed", ON_MEMBERS),
                ("user:deploy", ON_DEPLOY),
                ("query:big", ANSWER),
            ];
            for (events, script) in handlers.iter().filter(|_| index < MEMBERS) {
                line += &format!(" '-event-handler={events}={script}'");
            }
            fleet.members.push(fleet.spawn(&line));
            fleet.control.push(at);
            sleep(Duration::from_millis(100));
        }
        fleet
    }

    fn times(&self, file: &str) -> Vec<f64> {
        let text = fs::read_to_string(self.dir.path().join(file)).unwrap_or_default();
        text.lines().filter_map(|line| line.parse().ok()).collect()
    }

    fn settle(&self) {
        let mut runs = 0;
        loop {
            sleep(QUIET);
            let before = std::mem::replace(&mut runs, self.times("members").len());
            if runs == before && runs > 0 {
                return;
            }
        }
    }

    /// Milliseconds from the start of `cause` until each member's handler has written to `file`.
    fn time(&mut self, file: &str, cause: impl FnOnce(&mut Self)) -> f64 {
        fs::write(self.dir.path().join(file), "").unwrap();
        let (start, began) =
            (SystemTime::now().duration_since(UNIX_EPOCH).unwrap(), Instant::now());
        cause(self);
        while self.times(file).len() < MEMBERS {
            assert!(began.elapsed() < Duration::from_secs(90), "{file}: {:?}", self.times(file));
            sleep(Duration::from_millis(100));
        }
        (self.times(file).into_iter().fold(0.0, f64::max) - start.as_secs_f64()) * 1e3
    }

    fn kill(&mut self) -> f64 {
        self.time("members", |fleet| fleet.members.pop().unwrap().kill())
    }

    fn deploy(&mut self, line: &str) -> f64 {
        self.time("deploys", |fleet| assert!(fleet.command(line).status().unwrap().success()))
    }

    /// Runs a query. Returns its milliseconds and the number of whole answers.
    fn query(&self, line: &str) -> (f64, f64) {
        let start = Instant::now();
        let output = self.command(line).stdout(Stdio::piped()).output().unwrap().stdout;
        let millis = start.elapsed().as_secs_f64() * 1e3;
        (millis, String::from_utf8_lossy(&output).matches(&"x".repeat(4_000)).count() as f64)
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        // With SIGTERM, handlers end their commands.
        self.others.iter_mut().rev().for_each(Process::stop);
    }
}

fn resident_mib(process: &Process) -> f64 {
    usage::resident(process.pid())
}

fn request(at: &str, head: &str, body: &str) -> TcpStream {
    let mut socket = TcpStream::connect(at).unwrap();
    let length = body.len();
    write!(socket, "{head} HTTP/1.0\r\nHost: {at}\r\nContent-Length: {length}\r\n\r\n{body}")
        .unwrap();
    socket
}

/// Prints the median and the range, and returns the median.
fn show(what: &str, mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let (least, median, most) = (values[0], values[values.len() / 2], values[values.len() - 1]);
    println!("{what:<52} {median:>9.1}  ({least:.1} to {most:.1})");
    median
}

/// Sends 100 MB past a client that does not read and a handler that hangs, both at the second member.
fn stall(fleet: &mut Fleet, deploy: &str, rounds: usize) {
    let at = fleet.control[1].clone();
    let _unread = request(&at, "GET /gossip?watch=true", "");
    fleet.others.push(fleet.spawn(&format!("{PEER} --attach {at} on topic bulk -- sleep 600")));
    sleep(QUIET);
    let body = format!(r#"{{"topic": "bulk", "payload": "{}"}}"#, "x".repeat(100_000));
    let mut accepted = 0;
    while accepted < 1_000 {
        let mut answer = String::new();
        request(&fleet.control[0], "POST /gossip", &body).read_to_string(&mut answer).unwrap();
        accepted += usize::from(answer.contains(" 202 "));
    }
    sleep(QUIET);
    println!("after 100 MB past a stalled stream and a hanging handler at one member:");
    show(
        "  ms from publish to the last handler",
        (0..rounds).map(|_| fleet.deploy(deploy)).collect(),
    );
    show("  MiB of that member", vec![resident_mib(&fleet.members[1])]);
    show("  MiB of the other members", fleet.members[2..].iter().map(resident_mib).collect());
    show("  MiB of the handler", fleet.others.last().map(resident_mib).into_iter().collect());
}

fn main() {
    let rounds = std::env::args().find_map(|arg| arg.parse().ok()).unwrap_or(5);
    let mut fleets = vec![Fleet::rumormill(rounds)];
    let at = &fleets[0].control[0];
    let mut lines = vec![(
        "rumormill",
        format!("{PEER} --attach {at} publish --topic deploy v1"),
        format!("{PEER} --attach {at} query big --tag stays=true"),
    )];
    if fleets[0].command("serf version").status().is_ok_and(|status| status.success()) {
        fleets.push(Fleet::serf(rounds));
        let at = &fleets[1].control[0];
        let deploy = format!("serf event -coalesce=false -rpc-addr={at} deploy v1");
        lines.push(("Serf", deploy, format!("serf query -rpc-addr={at} big")));
    } else {
        println!("Serf is not installed, so there is no comparison");
    }
    fleets.iter().for_each(Fleet::settle);
    let mut results = vec![[const { Vec::new() }; 4]; fleets.len()];
    for _ in 0..rounds {
        for ((fleet, (_, deploy, query)), result) in fleets.iter_mut().zip(&lines).zip(&mut results)
        {
            let (millis, answers) = fleet.query(query);
            let values = [fleet.kill(), fleet.deploy(deploy), millis, answers];
            result.iter_mut().zip(values).for_each(|(all, value)| all.push(value));
        }
    }
    let rows = [
        "ms from kill -9 to the last handler",
        "ms from publish to the last handler",
        "ms for a query",
        "answers of 4 kB",
    ];
    for (row, what) in rows.iter().enumerate() {
        let each = lines.iter().zip(&results);
        let medians: Vec<f64> = each
            .map(|((name, ..), all)| show(&format!("{name}: {what}"), all[row].clone()))
            .collect();
        if let [ours, serf] = medians[..]
            && what.starts_with("ms")
        {
            println!("{:<52} {:>9.3}", "  rumormill / Serf", ours / serf);
        }
    }
    fleets.truncate(1);
    stall(&mut fleets[0], &lines[0].1, rounds);
}
