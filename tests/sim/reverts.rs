//! Nodes that go back in time: each is saved with its memory, and put back later.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rumormill::internals::proto::base::version_vector::Seen;
use rumormill::internals::proto::kv::request::{
    ClientRequest, Copies, Edit, Reply, Request, StoreError,
};
use rumormill::internals::proto::kv::store::StoreState;
use rumormill::internals::proto::kv::value::Value;
use rumormill::internals::proto::machine::commands::ToHost;
use rumormill::internals::proto::membership::registry::Status;

use super::chaos::{for_all, numbers};
use super::node::NodeId;
use super::order::{as_holder, claim, read, release, take};
use super::snapshots::{ClockAfter, Snapshot};
use super::workload::{Job, Workload, value};

const SECOND: Duration = Duration::from_secs(1);
const MS: Duration = Duration::from_millis(1);
const CLOCKS: [ClockAfter; 2] = [ClockAfter::Jumps, ClockAfter::GoesOn];
const TWO_COPIES: Copies = Copies::Exactly { count: 2, within: Duration::from_secs(30) };
/// The tokens of these clients begin above those of the workload.
const FIRST_TOKEN: u64 = 1 << 32;
/// A key with this beginning is written in a batch, with a second key that begins with `PARTNER`.
const PAIR: &str = "pair";
const PARTNER: &str = "partner of";

/// A settled network whose nodes can be reverted twice. The checker of each step is left out,
/// because it takes a dot or a number that is used twice for a violation.
fn network(number: u64, seeds: u8, peers: usize) -> Workload {
    let mut load = Workload::new(number, seeds, 0);
    load.other_replies = Some(Vec::new());
    load.world.checks = None;
    load.world.disks_survive = true;
    load.world.twins_each = 2;
    // A write that waits beyond its first witness may count a forgotten write with its dot as a
    // copy, which the contract allows. With a machine for each peer, the first witness is enough.
    load.shares_machines = false;

    for seed in 0..usize::from(seeds) {
        load.world.crash(seed);
        load.world.start(seed);
    }
    for _ in 0..peers {
        load.add_peer();
        load.run_for(20 * MS);
    }
    load.run_for(6 * SECOND);
    load
}

fn store(load: &Workload, peer: NodeId) -> &StoreState {
    load.world.nodes[peer].peer().unwrap().replica().store()
}

/// A write of a client. Its value is its token.
struct Write {
    key: Arc<str>,
    is_delete: bool,
    /// The first answer. A revert repeats those that were on their way.
    reply: Option<Reply>,
}

/// A network, and all writes that its clients have requested.
struct Run {
    load: Workload,
    writes: BTreeMap<u64, Write>,
}

impl Run {
    fn new(number: u64, seeds: u8, peers: usize) -> Self {
        Self { load: network(number, seeds, peers), writes: BTreeMap::new() }
    }

    fn request(&mut self, peer: NodeId, write: Write, seen: Option<Seen>, copies: Copies) -> u64 {
        let token = FIRST_TOKEN + self.writes.len() as u64;
        let value = Value::new(&token.into()).unwrap();
        let request = if write.is_delete {
            Request::delete(write.key.clone())
        } else if write.key.starts_with(PAIR) {
            let keys = [write.key.clone(), format!("{PARTNER} {}", write.key).into()];
            Request::All(keys.map(|key| Edit { key, value: Some(value.clone()) }).into())
        } else {
            Request::put(write.key.clone(), value)
        };
        self.writes.insert(token, write);
        let request = ClientRequest { copies, ..ClientRequest::plain(token, request, seen) };
        self.load.world.command(peer, request);
        token
    }

    fn put(&mut self, peer: NodeId, key: &str, copies: Copies) -> u64 {
        self.request(peer, Write { key: key.into(), is_delete: false, reply: None }, None, copies)
    }

    fn delete(&mut self, peer: NodeId, key: &str, copies: Copies) -> u64 {
        self.request(peer, Write { key: key.into(), is_delete: true, reply: None }, None, copies)
    }

    /// Lets time pass. Each confirmed value has to be at as many peers as its answer says.
    fn run_for(&mut self, time: Duration) {
        let end = self.load.world.now + time;
        while self.load.world.now < end {
            let is_waiting = self.writes.values().rev().take(50).any(|write| write.reply.is_none());
            let left = end.since(self.load.world.now);
            self.load.run_for(if is_waiting { left.min(5 * MS) } else { left });
            self.assert_whole_batches();

            for (_, reply) in self.load.other_replies.replace(Vec::new()).unwrap() {
                if let ToHost::Stored { token, reply } = reply {
                    self.answered(token, reply);
                }
            }
        }
    }

    fn assert_whole_batches(&self) {
        for peer in self.load.peers.iter().filter_map(|id| self.load.world.nodes[*id].peer()) {
            let keys = || peer.replica().store().keys();
            let count = |prefix| keys().filter(|key| key.starts_with(prefix)).count();
            assert_eq!(count(PAIR), count(PARTNER), "a peer has a part of a batch");
        }
    }

    fn answered(&mut self, token: u64, reply: Reply) {
        let write = &self.writes[&token];
        if write.reply.is_some() {
            return;
        }

        let is_only_write =
            self.writes.values().filter(|other| other.key == write.key).count() == 1;
        if let Ok(done) = &reply
            && is_only_write
        {
            let peers = self.load.peers.iter();
            let copies = peers.filter(|peer| !self.values(**peer, &write.key).is_empty()).count();
            assert!(copies >= done.copies, "{} has {copies} copies: {done:?}", write.key);
        }
        self.writes.get_mut(&token).unwrap().reply = Some(reply);
    }

    fn values(&self, peer: NodeId, key: &str) -> Vec<u64> {
        let versions = store(&self.load, peer).get(key).iter();
        versions.map(|version| version.value.json().as_u64().unwrap()).collect()
    }

    fn copies(&self, token: u64) -> usize {
        self.writes[&token]
            .reply
            .as_ref()
            .map_or(0, |reply| reply.as_ref().map_or(0, |it| it.copies))
    }

    /// The last write of each key, with its token.
    fn last_writes(&self) -> BTreeMap<&str, (u64, &Write)> {
        self.writes.iter().map(|(token, write)| (&*write.key, (*token, write))).collect()
    }

    fn restart(&mut self, node: NodeId) {
        self.load.world.crash(node);
        self.run_for(5 * MS);
        self.load.world.start(node);
    }

    /// Asserts that all peers are ready, do not lag, and have the same versions.
    fn assert_settled(&self, case: &str) {
        let content = |peer: NodeId| {
            let store = store(&self.load, peer);
            let dots = store.iter().flat_map(|(key, versions)| {
                versions.iter().map(move |version| (key, &version.dot, version.value.cid()))
            });
            (store.context(), dots.collect::<Vec<_>>())
        };
        for &peer in &self.load.peers {
            let machine = self.load.world.nodes[peer].peer().unwrap();
            assert_eq!(content(peer), content(self.load.peers[0]), "{case}: node {peer}");
            assert!(machine.is_ready(), "{case}: node {peer}: {}", machine.readiness().reason);
            assert!(machine.lag() < 5 * SECOND, "{case}: node {peer} lags");
            assert_eq!(machine.writes_only_here(), 0, "{case}: node {peer}");
        }
    }

    /// Saves the first peer, lets it write `forgotten` keys, and puts it back.
    fn forget_writes(&mut self, forgotten: usize, clock: ClockAfter) -> Snapshot {
        let peer = self.load.peers[0];
        self.put(peer, "before", TWO_COPIES);
        self.run_for(SECOND);

        let mut snapshot = self.load.world.snapshot(peer);
        for number in 0..forgotten {
            self.put(peer, &format!("forgotten {number}"), TWO_COPIES);
        }
        self.run_for(3 * SECOND);
        self.load.world.revert(&mut snapshot, clock);
        snapshot
    }

    /// Asserts that each key has the value of its only write.
    fn assert_each_key_once(&self, case: &str) {
        self.assert_settled(case);
        for (token, write) in &self.writes {
            assert_eq!(self.values(self.load.peers[0], &write.key), [*token], "{case}");
        }
    }
}

#[test]
fn a_reverted_peer_that_writes_at_once_loses_no_write_of_either_time() {
    for_all(0..4, |number| {
        for (forgotten, new) in [(3, 3), (3, 1), (1, 3), (3, 0), (40, 40)] {
            let clock = CLOCKS[number as usize / 2];
            let case = format!("number {number}, {forgotten} forgotten and {new} new writes");
            let mut run = Run::new(number, 3, 3);
            let peer = run.load.peers[0];

            let snapshot = run.forget_writes(forgotten, clock);
            for number in 0..new {
                run.put(peer, &format!("new {number}"), TWO_COPIES);
            }
            run.run_for(20 * MS);
            run.load.world.reset_connections(&snapshot);
            run.run_for(20 * SECOND);
            run.assert_each_key_once(&case);
            assert!(run.writes.keys().all(|token| run.copies(*token) >= 2), "{case}");

            run.restart(peer);
            run.run_for(5 * SECOND);
            run.assert_each_key_once(&case);
        }
    });
}

#[test]
fn a_revert_is_found_after_a_restart_of_the_peer_or_of_all_others() {
    for restarts_itself in [true, false] {
        let mut run = Run::new(0, 3, 3);
        let [peer, second, third] = run.load.peers[..] else { unreachable!() };
        let snapshot = run.forget_writes(3, ClockAfter::GoesOn);
        run.load.world.cut(1 << peer);
        for number in 0..3 {
            run.put(peer, &format!("new {number}"), Copies::One);
        }
        run.run_for(100 * MS);

        if restarts_itself {
            run.restart(peer);
        } else {
            run.restart(second);
            run.restart(third);
            run.load.world.reset_connections(&snapshot);
        }
        run.run_for(SECOND);
        run.load.world.heal();
        run.run_for(20 * SECOND);
        run.assert_each_key_once(&format!("restarts itself: {restarts_itself}"));
    }
}

#[test]
fn metadata_of_a_renumbered_write_still_replaces_it() {
    let mut run = Run::new(0, 3, 3);
    let peer = run.load.peers[0];
    let snapshot = run.forget_writes(1, ClockAfter::GoesOn);
    run.put(peer, "other", Copies::One);
    let first = run.put(peer, "key", Copies::One);
    run.run_for(20 * MS);
    run.load.world.reset_connections(&snapshot);
    run.run_for(5 * SECOND);

    let seen = run.writes[&first].reply.clone().unwrap().unwrap().seen;
    let write = Write { key: "key".into(), is_delete: false, reply: None };
    let second = run.request(peer, write, Some(seen), TWO_COPIES);
    run.run_for(5 * SECOND);
    run.assert_settled("metadata");
    assert_eq!(run.values(peer, "key"), [second]);
}

/// The clients of a drawn run. They write new keys, and replace or delete each old key once.
struct DrawnClients {
    rng: SmallRng,
    old_keys: Vec<String>,
    /// The beginning of each new key.
    prefix: &'static str,
}

impl DrawnClients {
    fn new(number: u64, old_keys: Vec<String>, prefix: &'static str) -> Self {
        Self { rng: SmallRng::seed_from_u64(number), old_keys, prefix }
    }

    /// Makes up to `most` writes, half of them at `favourite`.
    fn write(&mut self, run: &mut Run, favourite: NodeId, most: usize) {
        for _ in 0..self.rng.random_range(0..=most) {
            let any = *run.load.peers.choose(&mut self.rng).unwrap();
            let peer = if self.rng.random() { favourite } else { any };
            let copies = *[Copies::Default, Copies::One, TWO_COPIES].choose(&mut self.rng).unwrap();

            match self.old_keys.pop_if(|_| self.rng.random_bool(0.3)) {
                Some(key) if self.rng.random() => run.delete(peer, &key, copies),
                Some(key) => run.put(peer, &key, copies),
                None => run.put(peer, &format!("{} {}", self.prefix, run.writes.len()), copies),
            };
            run.run_for(self.rng.random_range(0..4) * MS);
        }
    }
}

/// Reverts a drawn node once or twice to one snapshot, while clients write and publish.
fn run_drawn(number: u64) {
    let mut rng = SmallRng::seed_from_u64(number);
    let seeds = *[0, 3, 3].choose(&mut rng).unwrap();
    let mut run = Run::new(number, seeds, rng.random_range(2..=6));
    let case = format!("RUMORMILL_SIM_SEED={number}");

    let node = rng.random_range(0..run.load.world.nodes.len());
    let writer = if run.load.peers.contains(&node) { node } else { run.load.peers[0] };
    let old_keys: Vec<String> = (0..12).map(|number| format!("old {number}")).collect();
    for key in &old_keys {
        run.put(*run.load.peers.choose(&mut rng).unwrap(), key, TWO_COPIES);
    }
    run.load.offer(writer, &Job::Publish(10), rng.random_range(0..3), MS);
    run.run_for(SECOND);

    // Some writes may be on their way at the snapshot.
    let mut clients = DrawnClients::new(rng.random(), old_keys, ["key", PAIR][number as usize % 2]);
    let first_unsettled = FIRST_TOKEN + run.writes.len() as u64;
    clients.write(&mut run, writer, 6);
    let unsettled = first_unsettled..FIRST_TOKEN + run.writes.len() as u64;
    let mut snapshot = run.load.world.snapshot(node);

    for _ in 0..rng.random_range(1..=2) {
        clients.write(&mut run, writer, *[3, 10, 60].choose(&mut rng).unwrap());
        run.load.offer(writer, &Job::Publish(10), rng.random_range(0..5), MS);
        run.run_for(rng.random_range(50..3_000) * MS);
        if rng.random_bool(0.2) {
            run.restart(rng.random_range(0..run.load.world.nodes.len()));
            run.run_for(5 * SECOND);
        }

        run.load.world.revert(&mut snapshot, *CLOCKS.choose(&mut rng).unwrap());
        clients.write(&mut run, writer, *[3, 10, 60].choose(&mut rng).unwrap());
        run.run_for(*[0, 20, 1_500, 8_000].choose(&mut rng).unwrap() * MS);
        run.load.world.reset_connections(&snapshot);
        clients.write(&mut run, writer, 30);
        run.run_for(20 * SECOND);
    }

    // The node publishes again, and all peers deliver that.
    run.load.accepted.clear();
    run.load.offer(writer, &Job::Publish(10), 2, MS);
    run.run_for(10 * SECOND);
    run.load.write_trace("reverts");
    for (peer, delivered) in &run.load.delivered {
        let count = run.load.accepted.keys().filter(|id| delivered.contains_key(*id)).count();
        assert_eq!(count, 2, "{case}: the messages at node {peer}");
    }

    // Each key has the value of its last write. One that was unsettled may be there twice.
    run.assert_settled(&case);
    for (key, (token, write)) in run.last_writes() {
        let mut values = run.values(writer, key);
        if unsettled.contains(&token) {
            values.dedup();
        }
        assert!(matches!(write.reply, Some(Ok(_))), "{case}: {key}: {:?}", write.reply);
        assert_eq!(values, Vec::from_iter((!write.is_delete).then_some(token)), "{case}: {key}");
    }
}

#[test]
fn drawn_reverts_lose_no_write_and_no_later_message() {
    for_all(numbers(20, 200), run_drawn);
}

/// Reverts the first peer behind a partition, together with peers that have none of its forgotten
/// writes. So its new writes spread under used dots. Then the partition heals.
fn run_without_witness(number: u64) {
    let mut rng = SmallRng::seed_from_u64(number);
    let seeds = *[0, 3].choose(&mut rng).unwrap();
    let mut run = Run::new(number, seeds, rng.random_range(3..=7));
    let case = format!("RUMORMILL_SIM_SEED={number}");

    let peers = run.load.peers.clone();
    let writer = peers[0];
    let unaware = &peers[1..rng.random_range(2..peers.len())];
    let unaware_side: u64 = unaware.iter().map(|peer| 1 << peer).sum();
    let old_keys: Vec<String> = (0..6).map(|number| format!("old {number}")).collect();
    for key in &old_keys {
        run.put(*peers.choose(&mut rng).unwrap(), key, TWO_COPIES);
    }
    run.run_for(SECOND);

    // After a restart the writes travel in snapshots, where a delete hides the other write with its
    // dot. So those runs change no old key.
    let restarts = rng.random_bool(0.3);
    let old_keys = if restarts { Vec::new() } else { old_keys };
    let mut clients = DrawnClients::new(rng.random(), old_keys, "key");
    let mut snapshot = run.load.world.snapshot(writer);
    run.load.world.cut(unaware_side);
    clients.write(&mut run, writer, *[6, 60].choose(&mut rng).unwrap());
    run.run_for(20 * SECOND);

    run.load.world.cut(unaware_side | 1 << writer);
    run.load.world.revert(&mut snapshot, ClockAfter::GoesOn);
    run.load.world.heal();
    clients.write(&mut run, writer, *[6, 60].choose(&mut rng).unwrap());
    run.load.world.reset_connections(&snapshot);
    run.run_for(10 * SECOND);
    if restarts {
        run.restart(*peers.choose(&mut rng).unwrap());
        run.run_for(SECOND);
    }

    run.load.world.heal();
    run.run_for(200 * SECOND);
    run.load.write_trace("reverts");
    run.assert_settled(&case);

    // The last value of each key comes first. A value that was replaced or deleted may be back.
    for (key, (token, write)) in run.last_writes() {
        if !write.is_delete && matches!(write.reply, Some(Ok(_))) {
            assert_eq!(run.values(writer, key).first(), Some(&token), "{case}: {key}");
        }
    }
}

#[test]
fn writes_that_have_spread_under_used_dots_reach_all_peers() {
    for_all(numbers(10, 60), run_without_witness);
}

#[test]
fn a_write_that_is_renumbered_after_it_has_spread_ends_the_same_at_all_peers() {
    run_without_witness(153);
}

/// Lets the first peer take the lock, and saves it. Then the second peer takes the lock and
/// writes. The first one is put back, and writes as a holder. Returns the result.
fn write_as_reverted_holder(clock: ClockAfter) -> Result<usize, StoreError> {
    let mut load = network(0, 3, 3);
    let [first, second, _] = load.peers[..] else { unreachable!() };
    let (old, ..) = take(&mut load, first, "job");
    let mut snapshot = load.world.snapshot(first);
    release(&mut load, first, old.clone());

    let (new, ..) = take(&mut load, second, "job");
    assert_eq!(as_holder(&mut load, second, &new, Request::put("k", value(1))), Ok(0));
    load.run_for(5 * SECOND);

    load.world.revert(&mut snapshot, clock);
    let result = as_holder(&mut load, first, &old, Request::put("k", value(2)));

    // The lock ends at the reverted peer, and stays with the new holder.
    load.world.reset_connections(&snapshot);
    load.run_for(2 * SECOND);
    assert_eq!(as_holder(&mut load, first, &old, read()), Err(StoreError::ClaimLost));
    assert!(as_holder(&mut load, second, &new, read()).is_ok());
    result
}

#[test]
fn a_reverted_holder_keeps_its_lock_only_for_the_rest_of_its_lease_by_its_own_clock() {
    assert_eq!(write_as_reverted_holder(ClockAfter::Jumps), Err(StoreError::ClaimLost));
    assert_eq!(write_as_reverted_holder(ClockAfter::GoesOn), Ok(0));
}

#[test]
fn one_reverted_seed_catches_up_and_costs_no_lock() {
    for (seed, clock) in (0..3).flat_map(|seed| CLOCKS.map(|clock| (seed, clock))) {
        let mut load = network(seed as u64, 3, 3);
        let [first, second, third] = load.peers[..] else { unreachable!() };
        let mut snapshot = load.world.snapshot(seed);

        // The seed forgets a death, a join and a grant.
        load.crash(third);
        let newcomer = load.add_peer();
        let (held, ..) = take(&mut load, first, "job");
        load.run_for(10 * SECOND);
        load.world.revert(&mut snapshot, clock);
        load.world.reset_connections(&snapshot);

        assert!(claim(&mut load, second, "job", 15 * SECOND, None).is_err());
        assert_eq!(as_holder(&mut load, first, &held, Request::put("k", value(1))), Ok(0));
        release(&mut load, first, held.clone());
        assert!(take(&mut load, second, "job").0.token > held.token);

        let members = load.world.nodes[seed].seed().unwrap().registry().members();
        let expected = [first, second, newcomer].map(|peer| load.world.nodes[peer].addr);
        assert_eq!(members.map(|(peer, _)| *peer).collect::<BTreeSet<_>>(), expected.into());
    }
}

#[test]
fn of_three_peers_from_one_disk_image_the_oldest_is_recorded_as_dead() {
    for restarts_seeds in [false, true] {
        let mut load = network(1, 3, 0);
        load.world.share_one_identity = true;
        for _ in 0..3 {
            load.add_peer();
            load.run_for(SECOND);
        }
        assert!(load.logged("identity shared") > 0);

        for seed in (0..3).filter(|_| restarts_seeds) {
            load.world.crash(seed);
            load.world.start(seed);
            load.run_for(10 * SECOND);
        }

        let oldest = load.world.nodes[load.peers[0]].addr;
        let status = |load: &Workload| {
            load.world.nodes[0].seed().unwrap().registry().get(&oldest).unwrap().status
        };
        load.world.hang(load.peers[0]);
        load.run_until(20 * SECOND, |load| status(load) != Status::Alive);
        assert_eq!(status(&load), Status::Dead);
    }
}
