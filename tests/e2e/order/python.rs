//! The services of contrib/python/examples. `.ci/python` has the other tests of that client.

use super::cluster::Cluster;
use crate::harness::{Piped, wait_until_ready};
use crate::support::require::require;
use crate::support::wait::until;

const SERVICE: &str = include_str!("../../../contrib/python/examples/service.py");
const APP: &str = include_str!("../../../contrib/python/examples/app.py");
const CLIENT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/contrib/python");

/// Runs the function `deposit` of [`APP`] for each line of stdin, and prints its result. Before the
/// first write after the line `pause`, it waits for one more line.
const TELLER: &str = r#"
import sys
import rumormill

client, put = rumormill.connect(sys.argv[1]), rumormill.Store.put

def put_after_pause(*args, **options):
    rumormill.Store.put = put
    input("paused\n")
    return put(*args, **options)

exec(sys.argv[2])
for line in sys.stdin:
    if line == "pause\n":
        rumormill.Store.put = put_after_pause
    try:
        print(deposit()["balance"], flush=True)
    except rumormill.Error as error:
        print(type(error).__name__, error.may_have_taken_effect, flush=True)
"#;

fn python(cluster: &Cluster, host: usize, words: &[&str]) -> Piped {
    let mut command = cluster.network.sandbox.command_on(Some(host), "python3", &["-B"]);
    Piped::console(command.args(words).env("PYTHONPATH", CLIENT))
}

/// Reads up to the next round, and returns its number.
fn next_round(service: &mut Piped) -> u32 {
    service.read_until("round ").split(' ').nth(1).unwrap().parse().unwrap()
}

#[test]
fn the_service_for_python_gets_a_new_leader_when_its_peer_is_cut_off() {
    require!(Program("python3"));
    Cluster::on_hosts(3, |mut cluster| {
        let peers = cluster.start_processes(0..3);
        cluster.network.sandbox.write("service.py", SERVICE);
        let start = |host: usize, name: &str| {
            python(&cluster, host, &["service.py", &peers[host].to_string(), name])
        };
        let mut leader = start(0, "one");
        assert_eq!(next_round(&mut leader), 1);
        let mut other = start(1, "two");
        leader.read_until("with ['instances/one', 'instances/two']");
        cluster.network.hosts().unwrap().unplug(0);
        leader.read_until("no longer the leader");
        let last = leader.heard.iter().filter(|line| line.starts_with("round ")).count() as u32;
        other.read_until("instances/one is down");
        assert!(next_round(&mut other) > last, "{:?} after {:?}", other.heard, leader.heard);
        cluster.network.hosts().unwrap().plug(0);
        other.read_until("instances/one is up");
    });
}

#[test]
fn the_deposit_for_python_loses_nothing_when_its_peer_is_cut_off() {
    require!(Program("python3"));
    Cluster::on_hosts(3, |mut cluster| {
        let peers = cluster.start_processes(0..3);
        let deposit = APP[APP.find("\ndef deposit").unwrap()..].split("\n\n\n").next().unwrap();
        let [mut one, mut other] = [0, 1]
            .map(|host| python(&cluster, host, &["-c", TELLER, &peers[host].to_string(), deposit]));
        assert_eq!([one.ask(""), other.ask("")], ["1", "2"]);
        assert_eq!(one.ask("pause"), "paused");
        cluster.network.hosts().unwrap().unplug(0);
        let mut answers = vec![one.ask("")];
        // A deposit that has changed nothing may be repeated.
        let mut confirm = |teller: &mut Piped| {
            answers.push(until("a deposit has an effect", || {
                Some(teller.ask("")).filter(|answer| !answer.ends_with("False"))
            }));
        };
        confirm(&mut other);
        confirm(&mut other);
        cluster.network.hosts().unwrap().plug(0);
        wait_until_ready(peers[0]);
        confirm(&mut one);
        assert_eq!(answers, ["Uncertain True", "3", "4", "5"]);
    });
}
