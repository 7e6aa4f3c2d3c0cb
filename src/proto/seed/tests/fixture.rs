//! The layers below the parts of a seed, for the tests of one part.

use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::time::Time;
use crate::proto::machine::OpenResult;
use crate::proto::machine::config::SeedConfig;
use crate::proto::machine::interface::EffectOf;
use crate::proto::machine::network::Network;
use crate::proto::machine::turn::SeedTurn;
use crate::proto::membership::change::{BootstrapStage, Change, ChangeKind};
use crate::proto::message::{Role, Welcome};
use crate::proto::seed::SeedMachine;
use crate::proto::seed::context::{SeedContext, SeedLog, Voting};
use crate::proto::seed::electorate::Electorate;
use crate::proto::seed::event::SeedEvent;
use crate::proto::seed::pending_writes::PendingWrites;
use crate::proto::seed::seed_connections::SeedConnections;
use crate::proto::seed::seed_registry::SeedRegistry;

pub(in super::super) struct Fixture {
    pub electorate: Electorate,
    pub registry: SeedRegistry,
    pub effects: Vec<EffectOf<SeedMachine>>,
    pub events: Vec<SeedEvent>,
    connections: SeedConnections,
    pub writes: PendingWrites,
    log: SeedLog,
    pub voting: Voting,
}

pub(in super::super) fn seed(index: u16) -> Addr {
    ([127, 0, 0, 1], 5000 + index).into()
}

pub(in super::super) fn peer(number: u16) -> Addr {
    ([127, 0, 0, 1], 6000 + number).into()
}

impl Fixture {
    /// Seed 0 of `count`, without connections.
    pub(crate) fn new(count: u16) -> Self {
        let network = Network::new("test", (0..count).map(seed));
        Self {
            electorate: Electorate::new(SeedConfig::new(seed(0), network)),
            registry: SeedRegistry::default(),
            effects: Vec::new(),
            events: Vec::new(),
            connections: SeedConnections::new(
                (1..count).map(seed),
                std::time::Duration::from_secs(1),
                1,
            ),
            writes: PendingWrites::default(),
            log: SeedLog::default(),
            voting: Voting { stage: BootstrapStage::Voting, may_vote: true },
        }
    }

    pub(crate) fn context(&mut self, now: Time) -> SeedContext<'_> {
        SeedContext {
            turn: SeedTurn { now, ahead: 0, effects: &mut self.effects },
            events: &mut self.events,
            electorate: &mut self.electorate,
            connections: &mut self.connections,
            registry: &mut self.registry,
            writes: &mut self.writes,
            log: &mut self.log,
            voting: &mut self.voting,
        }
    }
}

pub(in super::super) fn change(kind: ChangeKind, number: u16) -> Change {
    let (incarnation, reporters, identity) = (7, vec![seed(1)], None);
    let reporters = if kind == ChangeKind::Dead { reporters } else { Vec::new() };
    Change { kind, peer: peer(number), incarnation, at: 1, reporters, identity }
}

pub(in super::super) fn answer(role: Role, incarnation: Incarnation, leaving: bool) -> OpenResult {
    Ok(Welcome { role, from: peer(0), incarnation, leaving, clock: 0, identity: None })
}
