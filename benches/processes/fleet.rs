//! Measures how soon an operator's scripts run at 20 members, beside Serf if it is installed.
//!
//! Both get the same shell commands as handlers, and take turns. A time ends when the command at
//! the last member has read the clock.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use harness::figures::{median, millis, show, show_head};
use harness::usage::resident;
use harness::{Cluster, Node, Running, free_addresses, this_build};

use crate::common::now;

const PEER: &str = env!("CARGO_BIN_EXE_peer");
const MEMBERS: usize = 20;
const ON_MEMBERS: &str = "date +%s.%N >> members";
const ON_DEPLOY: &str = "date +%s.%N >> deploys";
const ANSWER: &str = "cat 4kB";
/// Time without a handler's run after which a network counts as settled.
const QUIET: Duration = Duration::from_secs(2);

/// The processes of one system.
struct Fleet {
    /// Its peers are the members, each with the address at which it takes commands. Those after the
    /// first [`MEMBERS`] are there to be killed.
    cluster: Cluster,
    handlers: Vec<Running>,
}

impl Fleet {
    fn new(cluster: Cluster) -> Self {
        cluster.write("4kB", &"x".repeat(4_000));
        Self { cluster, handlers: Vec::new() }
    }

    /// The address at which a member takes commands.
    fn control(&self, member: usize) -> SocketAddr {
        self.cluster.peers[member].addr
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.cluster.wrapped(&[], "sh");
        command.args(["-c", &format!("exec {line}")]).stderr(Stdio::null());
        command
    }

    fn spawn(&self, line: &str) -> Running {
        Running::start(&mut self.command(line))
    }

    fn rumormill(victims: usize) -> Self {
        let mut fleet = Self::new(Cluster::of_seeds(&this_build!()));
        for (index, at) in free_addresses(MEMBERS + victims).into_iter().enumerate() {
            fleet.cluster.add_http_peer(at, &["--tag", &format!("stays={}", index < MEMBERS)]);
            let handlers = [
                ("on members", ON_MEMBERS),
                ("on topic deploy", ON_DEPLOY),
                ("answer big", ANSWER),
            ];
            for (words, script) in handlers.iter().filter(|_| index < MEMBERS) {
                fleet.handlers.push(
                    fleet.spawn(&format!("{PEER} --attach {at} {words} -- sh -c '{script}'")),
                );
            }
        }
        fleet
    }

    fn serf(victims: usize) -> Self {
        let mut fleet = Self::new(Cluster::prepare(&this_build!(), &[]));
        let addresses = free_addresses(2 * (MEMBERS + victims));
        for (index, &[bind, addr]) in addresses.as_chunks().0.iter().enumerate() {
            let mut line = format!("serf agent -node=n{index} -bind={bind} -rpc-addr={addr}");
            line += &format!(" -retry-join={} -retry-interval=1s", addresses[0]);
            let handlers = [
                ("member-join,member-failed", ON_MEMBERS),
                ("user:deploy", ON_DEPLOY),
                ("query:big", ANSWER),
            ];
            for (events, script) in handlers.iter().filter(|_| index < MEMBERS) {
                line += &format!(" '-event-handler={events}={script}'");
            }
            fleet.cluster.peers.push(Node::start(addr, fleet.command(&line)));
            sleep(Duration::from_millis(100));
        }
        fleet
    }

    fn times(&self, file: &str) -> Vec<f64> {
        let text = fs::read_to_string(self.cluster.path(file)).unwrap_or_default();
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
        self.cluster.write(file, "");
        let start = now();
        cause(self);
        while self.times(file).len() < MEMBERS {
            assert!(now() - start < 90.0, "{file}: {:?}", self.times(file));
            sleep(Duration::from_millis(100));
        }
        (self.times(file).into_iter().fold(0.0, f64::max) - start) * 1e3
    }

    fn kill(&mut self) -> f64 {
        self.time("members", |fleet| fleet.cluster.peers.pop().unwrap().process.kill())
    }

    fn deploy(&mut self, line: &str) -> f64 {
        self.time("deploys", |fleet| assert!(fleet.command(line).status().unwrap().success()))
    }

    /// Runs a query. Returns its milliseconds and the number of whole answers.
    fn query(&self, line: &str) -> (f64, f64) {
        let start = Instant::now();
        let output = self.command(line).stdout(Stdio::piped()).output().unwrap().stdout;
        let took = millis(start.elapsed());
        (took, String::from_utf8_lossy(&output).matches(&"x".repeat(4_000)).count() as f64)
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        // With SIGTERM, handlers end their commands.
        self.handlers.iter_mut().rev().for_each(Running::terminate);
    }
}

fn request(at: SocketAddr, head: &str, body: &str) -> TcpStream {
    let mut socket = TcpStream::connect(at).unwrap();
    let length = body.len();
    write!(socket, "{head} HTTP/1.0\r\nHost: {at}\r\nContent-Length: {length}\r\n\r\n{body}")
        .unwrap();
    socket
}

/// Sends 100 MB past a client that does not read and a handler that hangs, both at the second member.
fn stall(fleet: &mut Fleet, deploy: &str, rounds: usize) {
    let at = fleet.control(1);
    let _unread = request(at, "GET /gossip?watch=true", "");
    fleet.handlers.push(fleet.spawn(&format!("{PEER} --attach {at} on topic bulk -- sleep 600")));
    sleep(QUIET);
    let body = format!(r#"{{"topic": "bulk", "payload": "{}"}}"#, "x".repeat(100_000));
    let mut accepted = 0;
    while accepted < 1_000 {
        let mut answer = String::new();
        request(fleet.control(0), "POST /gossip", &body).read_to_string(&mut answer).unwrap();
        accepted += usize::from(answer.contains(" 202 "));
    }
    sleep(QUIET);
    println!("after 100 MB past a stalled stream and a hanging handler at one member:");
    let times = (0..rounds).map(|_| fleet.deploy(deploy)).collect();
    show("  from publish to the last handler", "ms", times);
    let memory: Vec<f64> =
        fleet.cluster.peers.iter().map(|peer| resident(peer.process.pid())).collect();
    show("  memory of that member", "MiB", vec![memory[1]]);
    show("  memory of the other members", "MiB", memory[2..].to_vec());
    show("  memory of the handler", "MiB", vec![resident(fleet.handlers.last().unwrap().pid())]);
}

pub fn measure(rounds: usize) {
    let mut fleets = vec![Fleet::rumormill(rounds)];
    let at = fleets[0].control(0);
    let mut lines = vec![(
        "rumormill",
        format!("{PEER} --attach {at} publish --topic deploy v1"),
        format!("{PEER} --attach {at} query big --tag stays=true"),
    )];
    if fleets[0].command("serf version").status().is_ok_and(|status| status.success()) {
        fleets.push(Fleet::serf(rounds));
        let at = fleets[1].control(0);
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
            let (took, answers) = fleet.query(query);
            let values = [fleet.kill(), fleet.deploy(deploy), took, answers];
            result.iter_mut().zip(values).for_each(|(all, value)| all.push(value));
        }
    }

    let rows = [
        ("from kill -9 to the last handler", "ms"),
        ("from publish to the last handler", "ms"),
        ("a query", "ms"),
        ("its whole answers of 4 kB", "answers"),
    ];
    show_head();
    for (row, (what, unit)) in rows.into_iter().enumerate() {
        for ((name, ..), all) in lines.iter().zip(&results) {
            show(&format!("{name}: {what}"), unit, all[row].clone());
        }
        if let [ours, serf] = &results[..]
            && unit == "ms"
        {
            let ratio = median(ours[row].clone()) / median(serf[row].clone());
            println!("{:<62}{ratio:>10.3}", "  rumormill / Serf");
        }
    }

    fleets.truncate(1);
    stall(&mut fleets[0], &lines[0].1, rounds);
}
