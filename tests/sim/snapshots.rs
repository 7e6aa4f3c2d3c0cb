//! Copies a running node with its memory and its disk, and puts the copy back later, as the host of
//! a virtual machine does.
//!
//! A machine is determined by its inputs. So a process has *twins*, which get the same inputs and
//! whose effects are dropped. A snapshot keeps a twin, with the state of its random generators.

use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::machine::interface::OpenFailure;
use rumormill::internals::proto::machine::{Conn, OpenError};

use super::disk::{Disk, SeedState};
use super::node::{Body, Input, Node, NodeId, State};
use super::stores::ReplicaDisk;
use super::world::{Action, World};

/// A running node at one moment.
pub struct Snapshot {
    id: NodeId,
    /// The time of the world, and by how much the node's clock was ahead of it.
    taken: Time,
    ahead: i64,
    /// One machine for each revert.
    twins: Vec<Body>,
    seed_disk: Option<Disk<SeedState>>,
    replica_disk: Option<Disk<ReplicaDisk>>,
    incoming: Conn,
    opened: Conn,
    /// The inputs with which the machine learns that its connections and dials are dead.
    resets: Vec<Input>,
}

/// The time on a node's clock after a revert.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockAfter {
    /// The present time, so the process seems to have slept.
    Jumps,
    /// The time of the snapshot.
    GoesOn,
}

impl World {
    /// Copies a node that runs. It has to have started with [`World::twins_each`] above 0.
    pub fn snapshot(&mut self, id: NodeId) -> Snapshot {
        self.note(id, || "== is saved".to_owned());

        let open = self.open_conns(id);
        let node = &mut self.nodes[id];
        let resets = node.conns.keys().map(|&conn| {
            if open.contains(&conn) {
                Input::Closed { conn }
            } else {
                Input::OpenFailed { conn, error: OpenFailure::Base(OpenError::TimedOut) }
            }
        });
        Snapshot {
            id,
            taken: self.now,
            ahead: node.ahead,
            resets: resets.collect(),
            twins: std::mem::take(&mut node.twins),
            seed_disk: self.disks.get(&id).cloned(),
            replica_disk: self.replica_disks.get(&id).cloned(),
            incoming: node.incoming,
            opened: node.opened,
        }
    }

    /// Replaces a node by its snapshot. Its connections are dead, and what it sends over them is
    /// lost. It learns of that with [`World::reset_connections`], or by its own timeouts.
    pub fn revert(&mut self, snapshot: &mut Snapshot, clock: ClockAfter) {
        let id = snapshot.id;
        self.vanish(id);
        self.note(id, || format!("== is put back, and its clock {clock:?}"));

        let passed = i64::try_from(self.now.since(snapshot.taken).as_micros()).unwrap();
        let node = &mut self.nodes[id];
        *node = Node {
            // The events of the replaced process are ignored.
            life: node.life + 1,
            ahead: snapshot.ahead - if clock == ClockAfter::GoesOn { passed } else { 0 },
            disks_lost: node.disks_lost,
            state: State::Up,
            body: Some(snapshot.twins.pop().expect("a twin for each revert")),
            incoming: snapshot.incoming,
            opened: snapshot.opened,
            ..Node::new(node.addr, node.kind.clone())
        };

        // The writes that were on their way to the disk are synced again.
        let life = node.life;
        let mut unsynced = Vec::new();
        if let Some(disk) = &snapshot.seed_disk {
            unsynced.extend(disk.unsynced_batches());
            self.disks.insert(id, disk.clone());
        }
        if let Some(disk) = &snapshot.replica_disk {
            unsynced.extend(disk.unsynced_batches());
            self.replica_disks.insert(id, disk.clone());
        }
        for batch in unsynced {
            self.schedule(self.now, Action::Persisted { node: id, life, batch });
        }
        self.rearm(id);
    }

    /// Lets a reverted node learn that the connections of its snapshot are dead.
    pub fn reset_connections(&mut self, snapshot: &Snapshot) {
        for reset in &snapshot.resets {
            self.give(snapshot.id, reset.clone());
        }
    }
}
