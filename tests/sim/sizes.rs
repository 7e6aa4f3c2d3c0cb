//! Networks just beyond the usual bounds: the 66th peer without seeds, the 17th writer, the 65th
//! sibling. Their size changes no meaning.

use std::sync::Arc;
use std::time::Duration;

use rumormill::internals::proto::base::version_vector::Seen;
use rumormill::internals::proto::kv::metadata::Packed;
use rumormill::internals::proto::kv::request::{Done, Reply, Request};
use rumormill::internals::proto::kv::store::StoreState;
use rumormill::internals::proto::machine::commands::{PeerCommand, ToHost};
use rumormill::internals::proto::machine::config::{Membership, PeerConfig};
use rumormill::internals::proto::machine::network::Network;

use super::chaos::for_all;
use super::large::{join, peer_addr};
use super::node::{Kind, NodeId};
use super::workload::{Job, Workload, value};
use super::world::{Replied, World};
use crate::support::depth::{from_env, quick_or_deep};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn without_seeds_all_peers_join_through_one_contact() {
    // The peers start one after another, or up to 300 at once.
    for_all(0..2, |is_at_once| {
        let mut world = World::new(is_at_once);
        let size = from_env("RUMORMILL_PEERS").map_or(quick_or_deep(100, 300), |size| size as u32);
        let size = if is_at_once == 1 { size.min(300) } else { size };
        for place in 0..size {
            let config = PeerConfig::new(peer_addr(place), Network::without_seeds("simulated"));
            let config = config.gossip_count(0).membership(Membership::Open(vec![peer_addr(0)]));
            let id = world.add(config.me, Kind::Peer(config));
            world.start(id);
            world.run_for(Duration::from_millis(10 * (1 - is_at_once)));
        }
        world.run_for(5 * SECOND);
        for peer in world.nodes.iter().filter_map(|node| node.peer()) {
            assert_eq!(
                (peer.members().size(), peer.is_ready()),
                (size as usize, true),
                "{:?}",
                peer.readiness()
            );
        }
    });
}

fn store(world: &World, id: NodeId) -> &StoreState {
    world.nodes[id].peer().unwrap().replica().store()
}

/// Sends a request, and runs the world until its answer.
fn ask(world: &mut World, id: NodeId, request: Request, seen: Option<Seen>) -> Reply {
    const TOKEN: u64 = 1 << 50;
    world.replies = Some(Vec::new());
    world.command(id, PeerCommand::store(TOKEN, request, seen));
    loop {
        for Replied { reply, .. } in world.take_replies() {
            if let ToHost::Stored { token: TOKEN, reply } = reply {
                return reply;
            }
        }
        world.run_for(Duration::from_millis(2));
    }
}

/// Passes metadata through its JSON, as over HTTP.
fn as_read_by(store: &StoreState, seen: &Seen) -> Seen {
    let mut json = seen.to_metadata();
    assert!(json.to_string().len() <= 3_000);
    let packed = json.as_object_mut().unwrap().remove("null");
    let mut seen = Seen::from_json(&json, |_| true).unwrap().unwrap();
    if let Some(packed) = packed {
        store.unpack(&Packed::read(&packed).unwrap(), &mut seen);
    }
    seen
}

/// A client that sends its metadata back, and goes to another peer each time.
struct Client<'a> {
    peers: &'a [NodeId],
    next: usize,
    seen: Option<Seen>,
}

impl Client<'_> {
    fn ask(&mut self, world: &mut World, request: Request) -> Done {
        self.next += 1;
        let id = self.peers[self.next % self.peers.len()];
        world.run_for(Duration::from_millis(30));
        let seen = self.seen.as_ref().map(|seen| as_read_by(store(world, id), seen));
        let done = ask(world, id, request, seen).unwrap();
        self.seen = Some(done.seen.clone());
        done
    }
}

/// A network in which each peer has written.
fn writers(size: u32) -> (World, Vec<NodeId>) {
    let mut world = World::new(2);
    world.conditions.is_orderly = true;
    let (_, peers) = join(&mut world, 3, size);
    world.run_for(5 * SECOND);
    for id in &peers {
        ask(&mut world, *id, Request::put(format!("member/{id}"), value(1)), None).unwrap();
    }
    (world, peers)
}

#[test]
fn a_script_that_begins_without_metadata_does_the_same_among_any_number_of_writers() {
    let sizes = [14, 17, 40, quick_or_deep(60, 150)];
    for_all(0..4, |index| {
        let (mut world, peers) = writers(sizes[index as usize]);
        for run in 0..6 {
            // The first runs follow the writes at once, and the last ones a restart.
            if run >= 3 {
                world.crash(peers[run - 3]);
                world.run_for(SECOND / 10);
                world.start(peers[run - 3]);
                world.run_for(2 * SECOND);
            }
            ask(&mut world, peers[run + 5], Request::put("d", value(1)), None).unwrap();
            let mut client = Client { peers: &peers, next: 2 * run, seen: None };
            let member = format!("member/{}", peers[peers.len() - 1 - run]);
            for key in ["a", "b", "c", &member] {
                let done = client.ask(&mut world, Request::put(key, value(1)));
                assert_eq!(done.beside, [], "run {run} among {} writers", peers.len());
            }
            assert_eq!(client.ask(&mut world, Request::delete("d")).beside, []);
        }
    });
}

#[test]
fn the_reader_of_a_value_has_seen_what_its_writer_had_among_any_number_of_writers() {
    for size in [10, 40] {
        let (mut world, peers) = writers(size);
        world.run_for(SECOND);
        ask(&mut world, peers[1], Request::put("data", value(1)), None).unwrap();
        ask(&mut world, peers[1], Request::put("pointer", value(1)), None).unwrap();
        let mut client = Client { peers: &peers, next: 3, seen: None };
        client.ask(&mut world, Request::Get("pointer".into()));
        for key in ["data".to_owned(), format!("member/{}", peers[8])] {
            assert_eq!(
                client.ask(&mut world, Request::put(key, value(1))).beside,
                [],
                "{size} writers"
            );
        }
    }
}

#[test]
fn the_metadata_of_a_read_replaces_all_siblings_that_it_has_shown() {
    // Writers, and the siblings that each one adds. The last two are more than metadata can list.
    let cases = [(3, 67), (20, 10), (5, 250), (250, 1)];
    for_all(0..quick_or_deep(3, 4), |index| {
        let (size, each) = cases[index as usize];
        let (mut world, peers) = writers(size);
        // All writes are made before any of them arrives. Other keys lie between them.
        for (id, round) in peers.iter().flat_map(|id| (0..each).map(move |round| (*id, round))) {
            for key in ["k".to_owned(), format!("{id}/{round}")] {
                let (request, seen) = (Request::put(key, value(1)), Some(Seen::default()));
                world.command(id, PeerCommand::store(0, request, seen));
            }
        }
        world.run_for(5 * SECOND);
        let (mut client, keys) =
            (Client { peers: &peers, next: 0, seen: None }, store(&world, peers[0]).keys().len());
        assert_eq!(
            client.ask(&mut world, Request::Get("k".into())).versions.len(),
            size as usize * each
        );
        // A value that arrives after the read stays.
        let late = Request::Relayed(
            "k".into(),
            Some(value(2)),
            [(Arc::from("late"), 1)].into_iter().collect(),
        );
        ask(&mut world, peers[0], late, None).unwrap();
        client.ask(&mut world, Request::delete("k"));
        world.run_for(SECOND);
        for id in &peers {
            assert_eq!(
                (store(&world, *id).get("k").len(), store(&world, *id).keys().len()),
                (1, keys)
            );
        }
    });
}

#[test]
fn unsigned_gossip_is_rolled_out_and_back_without_a_lost_message() {
    // This number has a key, and no earlier release.
    let mut load = Workload::new(7, 3, 6);
    let peers = load.peers.clone();
    for (id, is_signed) in
        [false, true].into_iter().flat_map(|to| peers.iter().map(move |id| (*id, to)))
    {
        load.stop(id);
        load.run_for(3 * SECOND);
        let Kind::Peer(config) = &mut load.world.nodes[id].kind else { unreachable!() };
        config.broadcast.signed = is_signed;
        load.world.start(id);
        load.run_for(10 * SECOND);
        load.accepted.clear();
        for id in &peers {
            load.offer(*id, &Job::Publish(10), 70, Duration::ZERO);
        }
        // A peer that checks signatures again cannot get the unsigned messages before these, and
        // waits 5 s for them, but only once. That wait begins anew if a neighbour is about to send
        // them, which happens when they are requested from all neighbours, after 2 s.
        load.run_for(if is_signed { 8 * SECOND } else { SECOND });
        assert_eq!(load.accepted.len(), 420);

        for id in &peers {
            assert!(load.accepted.keys().all(|message| load.delivered[id].contains_key(message)));
        }
        let newest =
            load.world.nodes[id].peer().unwrap().rumors().list().iter().next_back().unwrap().1;
        let is_any_checking = is_signed || id != peers[5];
        assert_eq!(newest.outgoing(load.world.now).signature.is_some(), is_any_checking);
    }
    assert_eq!((load.logged("link closed"), load.logged("gossip may be lost")), (0, 0));
}
