//! Fleets in which every member writes: the cost of a write, a key, an answer and an idle peer must
//! not grow with the writers, present or former (docs/design/store.md).
//!
//! `RUMORMILL_WRITERS=1000` with `--nocapture` prints the costs of that many writers. It takes an
//! hour and 18 GiB.

use std::time::{Duration, Instant};

use rumormill::internals::proto::base::version_vector::Seen;
use rumormill::internals::proto::kv::request::Request;
use rumormill::internals::proto::kv::store::StoreState;
use rumormill::internals::proto::machine::commands::PeerCommand;
use rumormill::internals::proto::machine::config::PeerConfig;
use rumormill::internals::proto::machine::network::Network;
use rumormill::internals::proto::membership::tags::TagMap;

use super::large::{join, peer_addr};
use super::node::{Kind, NodeId, seed_addr};
use super::workload::value;
use super::world::LEAVE;
use super::world::World;
use crate::support::depth::{from_env, quick_or_deep};

const SEEDS: u8 = 3;
/// Bytes of each value and each message.
const BYTES: usize = 100;
/// Number of writes or messages in one measurement, if the fleet is not larger.
const ROUND: usize = 40;
/// The time between two members that take turns. Each write then has announcements of its own.
const TURN: Duration = Duration::from_millis(250);
/// The time in which a write or a message has reached all members, with its announcements.
const CALM: Duration = Duration::from_secs(1);

struct Fleet {
    world: World,
    peers: Vec<NodeId>,
    started: u32,
    /// Bytes and real seconds for each member in a simulated second without work.
    idle: (f64, f64),
}

/// What one write, message or change costs for each receiver: bytes of frames, and real seconds of
/// simulation.
type Cost = (f64, f64);

impl Fleet {
    fn new(size: u32) -> Self {
        let mut world = World::new(1);
        (world.keyed, world.conditions.is_orderly) = (true, true);
        let (_, peers) = join(&mut world, SEEDS, size);
        world.run_for(Duration::from_secs(15));
        world.watch.get_or_insert_default().sent = Some(0);
        Self { world, peers, started: size, idle: (0.0, 0.0) }
    }

    fn store(&self, place: usize) -> &StoreState {
        self.world.nodes[self.peers[place]].peer().unwrap().replica().store()
    }

    /// Sends a request for the member's own client, which sends its metadata back if
    /// `has_metadata`.
    fn ask(&mut self, place: usize, request: Request, has_metadata: bool) {
        let token = self.peers[place] as u64;
        let seen = has_metadata.then(|| self.world.sessions.get(&token).cloned()).flatten();
        self.world.command(self.peers[place], PeerCommand::store(token, request, seen));
    }

    fn write(&mut self, place: usize, has_metadata: bool, has_ttl: bool) {
        let value =
            if has_ttl { value(BYTES).with_ttl(Duration::from_secs(3_600)) } else { value(BYTES) };
        self.ask(place, Request::put(format!("member/{}", self.peers[place]), value), has_metadata);
    }

    /// Bytes and real seconds for each member during some work, beyond those of an idle one.
    fn measure(&mut self, work: impl FnOnce(&mut Self)) -> Cost {
        let (start, real) = (self.world.now, Instant::now());
        self.world.watch.get_or_insert_default().sent = Some(0);
        work(self);
        let (time, size) = (self.world.now.since(start).as_secs_f64(), self.peers.len() as f64);
        let sent = self.world.watch.as_ref().and_then(|watch| watch.sent).unwrap() as f64;
        (sent / size - self.idle.0 * time, real.elapsed().as_secs_f64() / size - self.idle.1 * time)
    }

    fn measure_idle(&mut self) -> f64 {
        self.idle = (0.0, 0.0);
        self.world.run_for(Duration::from_secs(20));
        let (bytes, seconds) = self.measure(|fleet| fleet.world.run_for(Duration::from_secs(60)));
        self.idle = (bytes / 60.0, seconds / 60.0);
        self.idle.0
    }

    /// Lets members act with a pause between them: all of them, or at least [`ROUND`] if they take
    /// turns.
    fn each(&mut self, pause: Duration, act: impl Fn(&mut Self, usize)) -> Cost {
        let size = self.peers.len();
        let count = if pause == TURN { ROUND } else { size };
        let (bytes, seconds) = self.measure(|fleet| {
            for turn in 0..count {
                act(fleet, turn * 7 % size);
                fleet.world.run_for(pause);
            }
            fleet.world.run_for(CALM);
        });
        let share = size as f64 / (size - 1) as f64 / count as f64;
        (bytes * share, seconds * share)
    }

    fn messages(&mut self, pause: Duration) -> Cost {
        self.each(pause, |fleet, place| {
            fleet.world.command(
                fleet.peers[place],
                PeerCommand::Publish { token: 0, payload: vec![0; BYTES].into() },
            );
        })
    }

    /// Replaces all members, a tenth at a time. Each new one writes.
    fn replace_all(&mut self) {
        let (size, network) =
            (self.peers.len(), Network::new("simulated", (0..SEEDS).map(seed_addr)));
        for _ in 0..10 {
            for _ in 0..size / 10 {
                let config =
                    PeerConfig::new(peer_addr(self.started), network.clone()).gossip_count(0);
                self.started += 1;
                self.peers.push(self.world.add(config.me, Kind::Peer(config)));
                self.world.start(*self.peers.last().unwrap());
            }
            self.world.run_for(Duration::from_secs(3));
            (size..self.peers.len()).for_each(|place| self.write(place, true, false));
            for old in self.peers.drain(..size / 10) {
                self.world.command(old, LEAVE);
            }
            self.world.run_for(Duration::from_secs(2));
        }
    }

    /// Prints the figures of the fleet as it is now, and checks those that the simulator can
    /// repeat. Returns the bytes of a key and of an idle second.
    fn judge(&mut self, age: &str) -> (f64, f64) {
        let size = self.peers.len();
        self.each(Duration::from_millis(1), |fleet, place| fleet.write(place, true, false));
        let idle = self.measure_idle();
        // In the last case all members write within a second.
        for (name, pause) in
            [("in turns", TURN), ("at once", Duration::ZERO), ("in a second", CALM / size as u32)]
        {
            let message = self.messages(pause);
            for (has_metadata, has_ttl) in [(false, false), (true, false), (true, true)] {
                let write =
                    self.each(pause, |fleet, place| fleet.write(place, has_metadata, has_ttl));
                let (bytes, case) =
                    (write.0 / message.0, format!("metadata {has_metadata}, ttl {has_ttl}"));
                println!(
                    "{size} {age}, {name}, {case}: a write has {:.0} B, {bytes:.2} of a message, and takes {:.0} µs, {:.2} of one",
                    write.0,
                    write.1 * 1e6,
                    write.1 / message.1
                );
                assert!(bytes <= 2.0, "{size} {age}, {name}");
            }
        }
        let (store, mut client) = (self.store(size / 2), None::<Seen>);
        assert!((0..size).all(|place| self.store(place).iter().eq(store.iter())));
        assert!(
            store.iter().all(|(_, versions)| versions.len() == 1),
            "a write has left a sibling"
        );
        let (key, entries) =
            (store.bytes() as f64 / store.keys().len() as f64, store.context().len());
        assert!(entries <= size + 8, "{entries} entries for {size} writers");
        let (keys, mut lengths): (Vec<_>, _) = (store.keys().cloned().collect(), Vec::new());
        for (place, key) in keys.into_iter().enumerate().take(1_200) {
            let (id, request) = (self.peers[place % size], Request::Get(key));
            self.world.command(id, PeerCommand::store(0, request, client));
            self.world.run_for(Duration::from_millis(50));
            client = self.world.sessions.remove(&0);
            lengths.push(client.as_ref().unwrap().to_metadata().to_string().len());
        }
        let (first, longest) = (lengths[0], *lengths.iter().max().unwrap());
        println!(
            "{size} {age}: a key counts {key:.0} B; metadata of a read {first} B, after reading all keys {longest} B; \
             an idle peer sends {idle:.0} B a second; {entries} entries in a context"
        );
        assert!(first <= 1_000 && longest <= 3_000);
        (key, idle)
    }
}

fn large_size() -> u32 {
    from_env("RUMORMILL_WRITERS").map_or(quick_or_deep(25, 100), |size| size as u32)
}

#[test]
fn no_cost_of_the_store_grows_with_its_writers() {
    let (key, idle) = Fleet::new(10).judge("young");
    let mut fleet = Fleet::new(large_size());
    let young = fleet.judge("young");
    (0..quick_or_deep(1, 2)).for_each(|_| fleet.replace_all());
    for large in [young, fleet.judge("after turnover")] {
        assert!(
            large.0 <= 1.5 * key && large.1 <= 1.5 * idle,
            "{large:?} against {key} and {idle}"
        );
    }
}

#[test]
fn a_change_of_a_tag_costs_no_more_than_two_messages() {
    let mut fleet = Fleet::new(large_size());
    // Each member changes a tag every ten seconds.
    let pause = Duration::from_secs(10) / large_size();
    let change = |round: usize| {
        move |fleet: &mut Fleet, place: usize| {
            let tags: TagMap =
                [("role".into(), "web".into()), ("load".into(), round.to_string().into())].into();
            fleet.world.command(fleet.peers[place], PeerCommand::Tag(tags));
        }
    };
    fleet.each(pause, change(0));
    fleet.measure_idle();
    let message = fleet.messages(pause).0;
    let tag = (1..=3).map(|round| fleet.each(pause, change(round)).0).sum::<f64>() / 3.0;
    println!(
        "{} members: a change of a tag has {tag:.0} B, {:.2} of a message",
        large_size(),
        tag / message
    );
    assert!(tag <= 2.0 * message);
}
