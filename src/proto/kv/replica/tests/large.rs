//! Jobs whose work grows with the store. The tests count the keys that one turn changes.

use std::collections::VecDeque;

use super::*;
use crate::proto::kv::table::{CHANGE, MAX_STEP};
use crate::proto::message::Envelope;

const KEYS: usize = 20_000;
const TTL: Duration = Duration::from_secs(60);
const TICK: Duration = Duration::from_millis(1);

/// Replicas with a link between each two. The number of a link is that of the replica at its end.
struct Mesh {
    replicas: Vec<Replication>,
    flows: Vec<Flow>,
    /// The links of each replica whose offer is neither declined nor served. An uplink allows one
    /// such offer for each link.
    open_offers: Vec<BTreeSet<Conn>>,
    now: Time,
    /// Sender, receiver and message. Each takes one tick.
    messages: VecDeque<(usize, usize, Envelope)>,
    /// The batches of each replica, and the last one that was reported as durable.
    disks: Vec<(Vec<Vec<StoreChange>>, usize)>,
    /// The most keys that a replica has changed in one turn.
    most_changed: usize,
    /// The most writes that a replica has made or applied in one turn.
    most_applied: usize,
}

impl Mesh {
    fn of(stores: Vec<StoreState>) -> Self {
        let disks = stores.iter().map(|_| Default::default()).collect();
        let flows = stores.iter().map(|_| Flow::default()).collect();
        let open_offers = stores.iter().map(|_| BTreeSet::default()).collect();
        let replica = |store| Replication::new(store, StoreConfig::default());
        let replicas = stores.into_iter().map(replica).collect();
        let mut mesh = Self {
            replicas,
            flows,
            open_offers,
            now: NOW,
            messages: VecDeque::new(),
            disks,
            most_changed: 0,
            most_applied: 0,
        };
        for at in 0..mesh.replicas.len() {
            mesh.replicas[at].disk.set_room(DiskRoom::UNLIMITED);
            for conn in mesh.links_of(at) {
                mesh.replicas[at].feeds.link_up(conn, HIGHEST);
            }
            mesh.turn(at, |it, turn, _, _| it.start(turn, format!("127.0.0.1:{at}@8").into()));
        }
        mesh
    }

    fn links_of(&self, at: usize) -> Vec<Conn> {
        (0..self.replicas.len() as Conn).filter(|conn| *conn != at as Conn).collect()
    }

    fn turn(
        &mut self,
        at: usize,
        work: impl FnOnce(&mut Replication, &mut PeerTurn<'_>, &mut Flow, &OpenPaths),
    ) {
        let all = self.links_of(at);
        let (mut effects, mut changed, mut applied) = (Vec::new(), 0, 0);
        let turn = &mut PeerTurn { now: self.now, ahead: 0, effects: &mut effects };
        work(
            &mut self.replicas[at],
            turn,
            &mut self.flows[at],
            &OpenPaths { eager: all.clone(), all },
        );
        make_offers(&mut self.replicas[at], turn, &mut self.flows[at], &self.open_offers[at]);

        for effect in effects {
            let (conns, message) = match effect {
                Effect::Send { conn, message } => (vec![conn], message),
                Effect::SendMany { conns, message } => (conns, message),
                Effect::Persist { changes, .. } => {
                    changed +=
                        changes.iter().filter(|it| matches!(it, StoreChange::Versions(..))).count();
                    applied +=
                        changes.iter().filter(|it| matches!(it, StoreChange::Write(_))).count();
                    self.disks[at].0.push(changes);
                    continue;
                }
                _ => continue,
            };
            match message {
                Envelope::Exchange(Exchange::Offer(_)) => _ = self.open_offers[at].insert(conns[0]),
                Envelope::Exchange(Exchange::End) => _ = self.open_offers[at].remove(&conns[0]),
                _ => {}
            }
            self.messages.extend(conns.into_iter().map(|to| (at, to as usize, message.clone())));
        }
        self.most_changed = self.most_changed.max(changed);
        self.most_applied = self.most_applied.max(applied);
    }

    fn tick(&mut self) {
        self.now = self.now + TICK;
        for (from, to, message) in std::mem::take(&mut self.messages) {
            if matches!(message, Envelope::Exchange(Exchange::Decline(_))) {
                self.open_offers[to].remove(&(from as Conn));
            }
            self.turn(to, |it, turn, flow, paths| {
                it.on_message(turn, flow, from as Conn, for_replica(message), paths).unwrap()
            });
        }
        for at in 0..self.replicas.len() {
            let last = self.disks[at].0.len();
            if std::mem::replace(&mut self.disks[at].1, last) < last {
                self.turn(at, |it, turn, flow, paths| {
                    it.persisted(turn, &flow.uplink, last as u64, paths)
                });
            }
            self.turn(at, |it, turn, flow, paths| it.tick(turn, flow, paths, |_| true));
        }
    }

    fn run_until(&mut self, done: impl Fn(&Self) -> bool) {
        let end = self.now + Duration::from_secs(20);
        while !done(self) {
            assert!(self.now < end, "not within 20 s");
            self.tick();
        }
    }

    fn request(&mut self, at: usize, request: Request) {
        self.turn(at, |it, turn, _, paths| it.on_request(turn, one_copy(1, request, None), paths));
    }

    fn has_converged(&self) -> bool {
        self.replicas.iter().all(|it| it.store.context() == self.replicas[0].store.context())
    }
}

/// A store with values that expire `TTL` after `NOW`, and without a log of their writes.
fn filled(writer: &str) -> StoreState {
    let (mut store, mut value) = (StoreState::new(writer.into()), value(json!(1)).with_ttl(TTL));
    value.begin_ttl(NOW);
    (0..KEYS).for_each(|key| drop(store.put(NOW, &format!("k{key}"), value.clone(), None)));
    store.fork()
}

#[test]
#[ignore = "deep suite"]
fn one_replica_deletes_a_mass_of_expired_values_in_small_steps() {
    // The writer has restarted, or is gone.
    for writer in ["127.0.0.1:0@7", "127.0.0.1:9@7"] {
        let mut mesh = Mesh::of(vec![filled(writer); 3]);
        for at in 0..3 {
            mesh.turn(at, |it, turn, _, _| it.end_downtime(turn, &[]));
        }
        mesh.now = NOW + TTL * 2;
        mesh.run_until(|mesh| mesh.replicas.iter().all(|it| it.store.keys().len() == 0));
        let deletes: u64 = mesh.replicas.iter().map(|it| it.counters.written).sum();
        assert!(deletes <= KEYS as u64 * 12 / 10, "{deletes} deletes after {writer}");
        assert!(mesh.most_applied <= 1_000, "{} deletes in one turn", mesh.most_applied);

        // A replica that falls behind gets the last deletes as a snapshot, whose steps are larger.
        let has_merged = mesh.replicas.iter().any(|it| it.counters.snapshots > 0);
        let most = if has_merged { MAX_STEP / CHANGE } else { 1_000 };
        assert!(mesh.most_changed <= most, "{} keys in one turn", mesh.most_changed);
    }
}

#[test]
fn a_snapshot_is_merged_in_steps_beside_writes_and_shown_as_a_whole() {
    let mut mesh = Mesh::of(vec![filled("127.0.0.1:0@7"), StoreState::new("".into())]);
    mesh.now = NOW + TTL / 2;
    mesh.turn(1, |it, turn, _, _| it.begin_sync(turn, 0));
    mesh.run_until(|mesh| mesh.replicas[1].merging.is_some());
    let mut written = 0;
    while mesh.replicas[1].merging.is_some() {
        assert_eq!(mesh.replicas[1].store.keys().len(), written, "only its own keys");
        mesh.request(1, Request::put(format!("k{written}"), value(json!("beside"))));
        written += 1;
        mesh.tick();
    }
    assert!(written > 5 && mesh.most_changed <= MAX_STEP / CHANGE, "{}", mesh.most_changed);
    mesh.run_until(Mesh::has_converged);
    let [sender, receiver] = [0, 1].map(|at| &mesh.replicas[at].store);
    assert!(sender.iter().eq(receiver.iter()) && receiver.get("k0").len() == 2);
    assert_eq!(sender.bytes(), receiver.bytes());
    let late = receiver.get("k999")[0].value.deadline().unwrap().since(NOW + TTL);
    assert!(late < Duration::from_millis(10), "the deadline has moved by {late:?}");
    // The disk applies pieces when the snapshot ends.
    let (mut disk, mut pieces) = (BTreeMap::new(), Vec::new());
    for batch in &mesh.disks[1].0 {
        let keys = batch.iter().filter_map(|change| match change {
            StoreChange::Versions(key, versions) => Some((key, &versions[..])),
            _ => None,
        });
        if batch.first() == Some(&StoreChange::piece_mark()) {
            pieces.extend(keys);
            continue;
        }
        if matches!(batch.last(), Some(StoreChange::Seen(..))) {
            disk.extend(pieces.drain(..));
        }
        disk.extend(keys);
    }
    assert!(disk.into_iter().eq(receiver.iter()));
}

#[test]
fn a_burst_of_writes_is_applied_in_steps_in_whatever_order_it_arrives() {
    let all = writes(3_000);
    for is_first_late in [false, true] {
        let mut mesh = Mesh::of(vec![StoreState::new("".into()); 2]);
        let mut frames: Vec<_> = all.chunks(1_000).map(<[_]>::to_vec).collect();
        frames.rotate_left(is_first_late.into());
        mesh.messages.extend(
            frames
                .into_iter()
                .map(|frame| (0, 1, Message::StoreSync(StoreSync::Writes(frame)).into())),
        );
        mesh.run_until(|mesh| mesh.replicas[1].store.keys().len() == all.len());
        assert_eq!(mesh.most_changed, 500);
    }
}

#[test]
fn a_long_repair_is_sent_in_parts() {
    let mut ahead = StoreState::new("127.0.0.1:0@7".into());
    (0..10_000).for_each(|key| drop(ahead.put(NOW, &format!("k{key}"), value(json!(1)), None)));
    let mut mesh = Mesh::of(vec![ahead, StoreState::new("".into())]);
    mesh.turn(1, |it, turn, _, _| it.begin_sync(turn, 0));
    mesh.run_until(|mesh| mesh.replicas[0].counters.repaired > 0);
    assert!(mesh.replicas[0].counters.repaired < 100, "a new link gets a small frame");
    mesh.run_until(Mesh::has_converged);
    assert_eq!(mesh.replicas[0].counters.repaired, 10_000, "none is sent twice");

    // The number of writes is bounded even on a link with room for all of them.
    mesh.turn(0, |it, turn, _, _| {
        let repaired = it.send_lacking(turn, 1, &VersionVector::new(), &[], usize::MAX);
        assert_eq!(repaired, repairs::Repaired::Partly);
    });
    assert_eq!(mesh.replicas[0].counters.repaired, 10_000 + repairs::MAX_REPAIRED as u64);
}

#[test]
fn a_snapshot_with_few_of_many_keys_is_served_in_steps() {
    let behind = filled("127.0.0.1:0@7");
    let mut ahead = behind.clone();
    ahead.delete(NOW, "k1", None);
    ahead.put(NOW, "last", value(json!(1)), None);
    let mut mesh = Mesh::of(vec![ahead.fork(), behind]);
    mesh.turn(1, |it, turn, _, _| it.begin_sync(turn, 0));
    mesh.run_until(|mesh| mesh.replicas[0].transfers.is_busy());
    mesh.run_until(Mesh::has_converged);
    assert!(mesh.replicas[1].store.iter().eq(ahead.iter()));
    mesh.run_until(|mesh| mesh.replicas.iter().all(|it| !it.transfers.is_busy()));
}

#[test]
fn a_full_disk_refuses_values_and_snapshots_but_not_deletes() {
    let mut mesh = Mesh::of(vec![filled("127.0.0.1:0@7"), StoreState::new("".into())]);
    mesh.request(1, Request::put("own", value(json!(1))));
    mesh.replicas[1].disk.set_room(DiskRoom::new(0, 0, 0));
    mesh.request(1, Request::put("refused", value(json!(1))));
    mesh.request(1, Request::delete("own"));
    mesh.turn(1, |it, turn, _, _| it.begin_sync(turn, 0));
    let began = mesh.now;
    mesh.run_until(|mesh| {
        let full = &mesh.replicas[1];
        assert!(!full.transfers.is_fetching_any() && full.merging.is_none(), "it fetches in vain");
        mesh.now.since(began) > Duration::from_secs(10)
    });
    assert!(mesh.replicas[1].room.is_lacking(mesh.now) && mesh.replicas[1].store.keys().len() == 0);
    mesh.replicas[1].disk.set_room(DiskRoom::UNLIMITED);
    mesh.run_until(|mesh| mesh.replicas[1].store.keys().len() == KEYS);
    mesh.run_until(|mesh| !mesh.replicas[1].room.is_lacking(mesh.now));
}

#[test]
fn a_disk_counts_as_full_until_it_has_room_for_the_last_refused_write() {
    let mut mesh = Mesh::of(vec![StoreState::new("".into())]);
    let is_full_with = |mesh: &mut Mesh, room| {
        mesh.replicas[0].disk.set_room(DiskRoom::new(room, room, 0));
        mesh.replicas[0].disk.is_full()
    };
    assert!(is_full_with(&mut mesh, 100) && !is_full_with(&mut mesh, 10_000));
    mesh.request(0, Request::put("refused", value(json!("x".repeat(10_000)))));
    assert!(is_full_with(&mut mesh, 15_000) && !is_full_with(&mut mesh, 30_000));
    assert!(!is_full_with(&mut mesh, 15_000), "that refusal is over");
}

#[test]
fn all_keys_are_sent_to_an_inspecting_peer_in_steps() {
    let mut stage = TestReplica::new();
    stage.replica = Replication::new(filled("127.0.0.1:0@7"), StoreConfig::default());
    stage
        .replica
        .send_keys(&mut PeerTurn { now: NOW, ahead: 0, effects: &mut stage.effects }, LINK);
    assert_eq!(stage.effects.len(), 1);
    stage.pass(TICK);
    let frames = stage.effects.iter().filter_map(|effect| match effect {
        Effect::Send {
            message: Envelope::Base(Message::Inspection(Inspection::Keys { keys, more })),
            ..
        } => Some((keys.len(), *more)),
        _ => None,
    });
    assert_eq!(frames.collect::<Vec<_>>(), [(MAX_STEP, true), (KEYS - MAX_STEP, false)]);
    assert_eq!(stage.effects.last(), Some(&Effect::Close { conn: LINK }));
}
