//! The layers below the parts of a seed, for the tests of one part.

use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::machine::EffectOf;
use crate::proto::machine::config::SeedConfig;
use crate::proto::machine::network::Network;
use crate::proto::machine::turn::SeedTurn;
use crate::proto::membership::change::Standing;
use crate::proto::seed::SeedMachine;
use crate::proto::seed::context::{PendingWrites, SeedContext, SeedEvent, SeedLog, Voting};
use crate::proto::seed::electorate::Electorate;
use crate::proto::seed::seed_connections::SeedConnections;
use crate::proto::seed::seed_registry::SeedRegistry;

pub(in crate::proto) struct Fixture {
    pub electorate: Electorate,
    pub registry: SeedRegistry,
    pub effects: Vec<EffectOf<SeedMachine>>,
    pub events: Vec<SeedEvent>,
    connections: SeedConnections,
    writes: PendingWrites,
    log: SeedLog,
    pub voting: Voting,
}

pub(in crate::proto) fn seed(place: u16) -> Addr {
    ([127, 0, 0, 1], 5000 + place).into()
}

pub(in crate::proto) fn peer(number: u16) -> Addr {
    ([127, 0, 0, 1], 6000 + number).into()
}

impl Fixture {
    /// Seed 0 of `count`, without connections.
    pub fn new(count: u16) -> Self {
        let network = Network::new("test", (0..count).map(seed));
        Self {
            electorate: Electorate::new(SeedConfig::new(seed(0), network)),
            registry: SeedRegistry::default(),
            effects: Vec::new(),
            events: Vec::new(),
            connections: SeedConnections::new((1..count).map(seed), 1),
            writes: PendingWrites::default(),
            log: SeedLog::default(),
            voting: Voting { standing: Standing::Voting, may_vote: true },
        }
    }

    pub fn context(&mut self, now: Time) -> SeedContext<'_> {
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
