//! This peer's settings, and its own state in the network. Every part reads them, and only
//! `membership` changes them.

use std::ops::Deref;

use crate::proto::base::address::Incarnation;
use crate::proto::base::time::Time;
use crate::proto::machine::config::PeerConfig;
use crate::proto::machine::network::Network;

/// Whether a quorum of seeds is connected. Without one no leave can be committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SeedQuorum {
    Missing,
    /// Connected since this time.
    Since(Time),
}

/// This peer's own state in the network.
#[derive(Debug)]
pub(crate) struct OwnState {
    incarnation: Incarnation,
    is_stopping: bool,
    is_leaving: bool,
    is_registered: bool,
    seed_quorum: SeedQuorum,
}

impl Default for OwnState {
    fn default() -> Self {
        Self {
            incarnation: 0,
            is_stopping: false,
            is_leaving: false,
            is_registered: false,
            seed_quorum: SeedQuorum::Since(Time::default()),
        }
    }
}

impl OwnState {
    /// The present incarnation. It is 0 before the start.
    pub(crate) fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    pub(crate) fn has_started(&self) -> bool {
        self.incarnation > 0
    }

    /// Whether this peer has begun to stop. It takes no new work, hands its data over, and then
    /// leaves.
    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    /// Whether this peer has announced its leave.
    pub(crate) fn is_leaving(&self) -> bool {
        self.is_leaving
    }

    /// Whether a quorum of seeds has accepted this incarnation. Without seeds: whether this peer
    /// belongs to its network.
    pub(crate) fn is_registered(&self) -> bool {
        self.is_registered
    }

    pub(crate) fn seed_quorum(&self) -> SeedQuorum {
        self.seed_quorum
    }

    /// Raises the incarnation to at least this one.
    pub(super) fn reach(&mut self, incarnation: Incarnation) {
        self.incarnation = self.incarnation.max(incarnation);
    }

    /// Raises the incarnation above `known`.
    pub(super) fn exceed(&mut self, known: Incarnation) {
        self.reach(known.saturating_add(1));
    }

    pub(super) fn begin_stop(&mut self) {
        self.is_stopping = true;
    }

    pub(super) fn begin_leave(&mut self) {
        self.is_leaving = true;
    }

    pub(super) fn gain_registration(&mut self) {
        self.is_registered = true;
    }

    pub(super) fn lose_registration(&mut self) {
        self.is_registered = false;
    }

    /// Notes whether a quorum of seeds is connected now.
    pub(super) fn update_seed_quorum(&mut self, now: Time, has_quorum: bool) {
        if !has_quorum {
            self.seed_quorum = SeedQuorum::Missing;
        } else if self.seed_quorum == SeedQuorum::Missing {
            self.seed_quorum = SeedQuorum::Since(now);
        }
    }

    #[cfg(test)]
    pub(crate) fn set_seed_quorum(&mut self, seed_quorum: SeedQuorum) {
        self.seed_quorum = seed_quorum;
    }
}

/// The settings of this peer. Only the list of seeds in them changes while it runs.
#[derive(Debug)]
pub(crate) struct Settings(PeerConfig);

impl Settings {
    pub(crate) fn new(config: PeerConfig) -> Self {
        Self(config)
    }

    pub(super) fn network_mut(&mut self) -> &mut Network {
        &mut self.0.network
    }
}

impl Deref for Settings {
    type Target = PeerConfig;

    fn deref(&self) -> &PeerConfig {
        &self.0
    }
}
