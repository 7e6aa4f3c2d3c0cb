//! Random bursts of work in networks without faults. No time limit may run out, and no accepted
//! message may be lost.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;
use rand::seq::IndexedRandom;
use rumormill::internals::proto::kv::request::Request;
use rumormill::internals::proto::kv::write::Edit;
use rumormill::internals::proto::machine::claims::{ClaimRequest, ClaimTerm};
use rumormill::internals::proto::machine::commands::{PeerCommand, ToHost};

use super::chaos::{for_all, must_cover, numbers};
use super::node::NodeId;
use super::tally::Tally;
use super::workload::{Job, Workload, missed, value};
use super::world::LEAVE;
use super::world::Replied;

const SECOND: Duration = Duration::from_secs(1);
/// Runs at the quick size and in the deep suite.
const RUNS: (u64, u64) = (12, 200);
/// Each multiple of this number writes and deletes more than a replica keeps for repairs.
const CHURN_EVERY: u64 = 23;

struct Run {
    load: Workload,
    /// The peers that stay, oldest first.
    staying: Vec<NodeId>,
    tokens: u64,
    requests: usize,
}

impl Run {
    fn a_peer(&mut self) -> NodeId {
        *self.staying.choose(&mut self.load.world.rng).unwrap()
    }

    fn draw(&mut self, choices: &[usize]) -> usize {
        *choices.choose(&mut self.load.world.rng).unwrap()
    }

    fn pause(&mut self, millis: &[usize]) {
        let millis = self.draw(millis);
        self.load.world.run_for(Duration::from_millis(millis as u64));
    }

    /// Writes or deletes this many keys in one batch.
    fn edit(&mut self, id: NodeId, keys: usize, bytes: Option<usize>) {
        let value = bytes.map(value);
        let edits = (0..keys).map(|key| Edit { key: key.to_string().into(), value: value.clone() });
        (self.tokens, self.requests) = (self.tokens + 1, self.requests + 1);
        let (token, request) = (self.tokens, Request::All(edits.collect()));
        self.load.world.command(id, PeerCommand::store(token, request, None));
    }

    /// Reads at one peer what the last answer has shown at another.
    fn read(&mut self) {
        let seen = self.load.world.sessions.values().next_back().cloned();
        (self.tokens, self.requests) = (self.tokens + 1, self.requests + 1);
        let (id, token, request) = (self.a_peer(), self.tokens, Request::Get("0".into()));
        self.load.world.command(id, PeerCommand::store(token, request, seen));
    }

    fn publish(&mut self, id: NodeId) {
        let bytes = self.draw(&[10, 10, 500, 20_000]);
        for _ in 0..self.draw(&[1, 1, 5, 200]).min(100_000 / bytes) {
            let payload = Bytes::from(vec![0; bytes]);
            self.load.world.command(id, PeerCommand::Publish { token: 0, payload });
        }
    }

    fn claim(&mut self) {
        let claims = (0..self.draw(&[1, 3, 10])).map(|_| {
            let (id, name) = (self.a_peer(), self.draw(&[0, 1]).to_string().into());
            let request = ClaimRequest { name, lease: SECOND * 10, wait: SECOND * 60 };
            self.load.world.claim(id, request, ClaimTerm::Program)
        });
        for program in claims.collect::<Vec<_>>() {
            self.pause(&[0, 5, 50]);
            self.load.world.finish_program(program);
        }
    }

    /// Starts a peer that publishes and stops, often before it has a link.
    fn visit(&mut self) {
        let id = self.load.add_peer();
        self.pause(&[0, 2, 10, 500]);
        self.publish(id);
        self.pause(&[0, 0, 2]);
        self.load.world.command(id, LEAVE);
        self.load.world.run_for(SECOND * 2);
        assert!(self.load.world.nodes[id].left, "a leave takes at most 2 s");
    }

    fn burst(&mut self, has_seeds: bool) {
        let id = self.a_peer();
        match self.load.world.rng.random_range(0..7) {
            0 | 1 => {
                for _ in 0..self.draw(&[1, 2, 8]) {
                    let (keys, bytes) = (self.draw(&[1, 10, 100]), self.draw(&[0, 10, 10, 3_000]));
                    self.edit(id, keys, (bytes > 0).then_some(bytes));
                    self.pause(&[0, 1, 20]);
                }
                self.read();
            }
            2 => {
                for _ in 0..self.draw(&[1, 1, 4]) {
                    self.staying.push(self.load.add_peer());
                }
            }
            3 if has_seeds => self.claim(),
            4 => self.visit(),
            _ => self.publish(id),
        }
    }

    fn churn(&mut self) {
        let id = self.staying[0];
        for bytes in [Some(10), None].repeat(8) {
            self.edit(id, 1_000, bytes);
            self.pause(&[3, 10, 30]);
        }
        self.edit(id, 1, Some(10));
    }

    /// The promises that are broken.
    fn broken(&mut self) -> Vec<String> {
        let mut broken = Vec::new();
        let (mut holders, mut answers) = (BTreeMap::new(), 0);
        for Replied { peer: id, reply, .. } in self.load.world.replies.take().unwrap() {
            match reply {
                ToHost::Delivered(delivered) => {
                    holders.entry(delivered.message.id).or_insert((id, 0)).1 +=
                        usize::from(self.staying.contains(&id));
                }
                ToHost::Stored { .. } => answers += 1,
                _ => {}
            }
        }
        let lost = holders.values().filter(|(_, holders)| *holders < self.staying.len());
        let world = &self.load.world;
        let context = |id: &NodeId| world.nodes[*id].peer().unwrap().replica().store().context();
        let behind = self.staying.iter().filter(|id| context(id) != context(&self.staying[0]));
        let size = |id: &NodeId| world.nodes[*id].peer().unwrap().members().size();
        let wrong = self.staying.iter().filter(|id| size(id) != self.staying.len());
        for (what, count) in [
            ("messages are lost", lost.count() as u64),
            ("stops have warned", self.load.logged("gossip may be lost")),
            ("replicas differ", behind.count() as u64),
            ("requests have no answer", (self.requests - answers) as u64),
            ("waits have timed out", self.load.logged("timed out")),
            ("dials have timed out", world.tally.get("dials timed out")),
            ("lists of members are wrong", wrong.count() as u64),
        ] {
            broken.extend((count > 0).then(|| format!("{count} {what}")));
        }
        broken
    }
}

fn run(number: u64) -> (Tally, Vec<String>) {
    let has_seeds = !number.is_multiple_of(3);
    let mut load = Workload::new(number, if has_seeds { 3 } else { 0 }, 2 + number as usize % 5);
    (load.world.checks, load.world.conditions.is_orderly) = (None, true);
    load.world.conditions.latency.max =
        Duration::from_millis([2, 2, 10, 40][number as usize / 3 % 4]);
    let staying = load.peers.clone();
    let mut run = Run { load, staying, tokens: 0, requests: 0 };
    for _ in 0..run.draw(&[3, 6, 12]) {
        run.burst(has_seeds);
        run.pause(&[0, 0, 5, 100, 1_500]);
    }
    if number.is_multiple_of(CHURN_EVERY) {
        run.churn();
    }
    // The longest time limit is that of a snapshot.
    run.load.world.run_for(SECOND * 15);
    let broken = run.broken();
    run.load.write_trace(&format!("faultless-{number}"));
    let mut world = run.load.world;
    (0..world.nodes.len()).for_each(|id| world.tally_counters(id));
    (world.tally, broken)
}

#[test]
fn networks_without_faults_run_into_no_time_limit_and_lose_no_message() {
    let numbers = numbers(RUNS.0, RUNS.1);
    let (mut tally, mut failed) = (Tally::default(), Vec::new());
    for (number, (of_run, broken)) in numbers.clone().zip(for_all(numbers.clone(), run)) {
        tally.merge(&of_run);
        failed.extend(broken.iter().map(|what| format!("RUMORMILL_SIM_SEED={number}: {what}")));
    }
    println!("runs {numbers:?}:\n{tally}");
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    let is_covered = tally.get("snapshots") > 0;
    assert!(is_covered || !must_cover(&numbers, RUNS.0, RUNS.1), "{tally}");
}

/// In the first, a link opens just after the catch-up. In the second, a message follows a digest
/// that matches.
#[test]
fn rare_orders_at_a_new_link_break_no_promise() {
    for number in [4_821, 7_500] {
        assert_eq!(run(number).1, [""; 0], "number {number}");
    }
}

#[test]
fn a_member_that_was_down_reports_the_messages_that_were_dropped_meanwhile_and_a_new_one_does_not()
{
    for_all(numbers(2, 8), |number| {
        let mut load = Workload::new(number, if number % 2 == 0 { 3 } else { 0 }, 3);
        let (publisher, away) = (load.peers[0], load.peers[2]);
        load.world.checks = None;
        load.crash(away);
        load.run_for(SECOND * 5);
        load.offer(publisher, &Job::Publish(10), 1, Duration::ZERO);
        load.offer(publisher, &Job::Publish(1_000_000), 21, Duration::ZERO);
        load.run_for(SECOND * 20);
        load.world.start(away);
        let new = load.add_peer();
        load.run_for(SECOND * 20);
        let missed = |id: NodeId| missed(load.world.nodes[id].peer().unwrap()) as usize;
        assert!(load.accepted.len() == 22 && load.undelivered(&[away]) > 0);
        assert_eq!((missed(away), missed(new)), (load.undelivered(&[away]), 0), "number {number}");
    });
}
