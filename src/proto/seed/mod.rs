//! The seed. It keeps the registry, votes on proposed changes, and agrees on them with the other
//! seeds by a majority without a leader (docs/design/membership.md).
//!
//! The machine is made of parts. Each part owns its state, and handles its own messages and timers.
//! It never calls another part. It reports a `SeedEvent`, and the loop in this file delivers the
//! event. Three files connect the parts: `startup.rs` starts them, `inputs.rs` passes each input to
//! its part, and `reactions.rs` does so with each event. This file fires their timers.
//!
//! | part | job |
//! | --- | --- |
//! | `Proposals` | a change from the request to the commit, with its ballot |
//! | `Judge` | this seed's own vote; `objection.rs` has every reason for a rejection |
//! | `DeathDetector` | finds members that may be dead |
//! | `Bootstrap` | when this seed may vote after its start |
//! | `RegistrySync` | keeps the registries of all seeds equal |
//! | `SeedListChanges` | the seed list and its changes, by `agreement.rs` and `adoption.rs` |
//! | `PeerRequests` | requests of peers, and updates for them |
//! | `ClaimVotes` | this seed's votes on who holds a name |
//! | `History`, `ReportedLinks` | data for operators |
//!
//! Below them are layers that all parts use, in the `SeedContext`: `Electorate`, `SeedConnections`,
//! `SeedRegistry`, `PendingWrites` and the log.
//!
//! A change is on disk before this seed answers it, counts it or sends it to other seeds. Otherwise
//! a crash could undo it.

mod accusations;
mod adoption;
mod agreement;
mod ballot;
mod bootstrap;
mod claims;
mod context;
mod data_disks;
mod death_detection;
mod electorate;
mod event;
mod goals;
mod hash_tree;
mod inputs;
mod inquiries;
mod judge;
mod objection;
mod paxos;
mod peer_requests;
mod pending_writes;
mod probe_queue;
mod proposals;
mod queries;
mod reactions;
mod reconfiguration;
mod registry_sync;
mod seed_connections;
mod seed_registry;
mod startup;
mod status;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use self::accusations::Accusation;
use self::accusations::Accusations;
use self::bootstrap::Bootstrap;
use self::claims::ClaimVotes;
use self::context::{SeedContext, SeedLog, Voting};
use self::data_disks::DiskList;
use self::death_detection::DeathDetector;
use self::electorate::Electorate;
use self::event::SeedEvent;
use self::goals::broadcast_intent;
use self::judge::Judge;
use self::peer_requests::PeerRequests;
use self::pending_writes::PendingWrites;
use self::proposals::Proposals;
use self::reconfiguration::SeedListChanges;
pub use self::registry_sync::Held;
use self::registry_sync::RegistrySync;
use self::seed_connections::{ConnectionTimer, SeedConnections};
use self::seed_registry::SeedRegistry;
pub(crate) use self::status::Outcome;
use self::status::{History, ReportedLinks};
use crate::proto::base::address::Addr;
use crate::proto::base::identity::Identity;
use crate::proto::base::ignored_in_eq::IgnoredInEq;
use crate::proto::base::signature::Signer;
use crate::proto::base::time::{Time, offset_words};
use crate::proto::machine::claims::{MissedHolders, StoredClaim};
use crate::proto::machine::commands::{KeptLists, SeedChange, SeedCommand};
use crate::proto::machine::config::SeedConfig;
use crate::proto::machine::event::Severity;
use crate::proto::machine::interface::{EffectOf, Input, StateMachine};
use crate::proto::machine::network::Network;
use crate::proto::machine::network::notes::SeedNotes;
use crate::proto::machine::slow_members::SlowMembers;
use crate::proto::machine::turn::SeedTurn;
use crate::proto::membership::change::BootstrapStage;
use crate::proto::membership::registry::Record;
use crate::proto::message::data_disks::ListedDisk;
use crate::proto::message::last_holders::LastHolders;
use crate::proto::message::{Council, Message};

/// A timer that fires this late means that the process was suspended.
const OVERSLEPT: Duration = Duration::from_secs(1);
/// Smallest wall-clock jump, in milliseconds, after which connected processes are sent the new
/// time.
const CORRECTION: u64 = 1_000;

/// A seed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SeedMachine {
    electorate: Electorate,
    connections: SeedConnections,
    registry: SeedRegistry,
    writes: PendingWrites,
    log: IgnoredInEq<SeedLog>,
    voting: Voting,
    parts: SeedParts,
    /// Microseconds by which the wall clock is ahead of the machine's own time, which never goes
    /// back.
    ahead: IgnoredInEq<i64>,
    /// The queue of events, which is empty between two inputs.
    events: IgnoredInEq<Vec<SeedEvent>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct SeedParts {
    proposals: Proposals,
    judge: Judge,
    deaths: DeathDetector,
    bootstrap: Bootstrap,
    sync: RegistrySync,
    lists: SeedListChanges,
    requests: PeerRequests,
    claims: ClaimVotes,
    history: History,
    accusations: IgnoredInEq<Accusations>,
    links: ReportedLinks,
    disks: DiskList,
    slow_members: IgnoredInEq<SlowMembers>,
}

/// The parts that have timers. Timers due at the same time fire in this order.
#[derive(Clone, Copy, Debug)]
enum Part {
    Connections,
    Requests,
    Claims,
    Proposals,
    Deaths,
    Bootstrap,
    Judge,
    Sync,
    Lists,
    Disks,
}

impl SeedMachine {
    /// Makes a seed with an empty registry. `rng_seed` fixes every random choice.
    pub fn new(config: SeedConfig, rng_seed: u64) -> Self {
        let electorate = Electorate::new(config);
        let others = electorate.seeds().iter().copied().filter(|seed| *seed != electorate.me());

        let parts = SeedParts {
            proposals: Proposals::default(),
            judge: Judge::default(),
            deaths: DeathDetector::default(),
            bootstrap: Bootstrap::default(),
            sync: RegistrySync::default(),
            lists: SeedListChanges::new(electorate.written(), rng_seed),
            requests: PeerRequests::default(),
            claims: ClaimVotes::default(),
            history: History::default(),
            accusations: IgnoredInEq::default(),
            links: ReportedLinks::default(),
            disks: DiskList::default(),
            slow_members: IgnoredInEq::default(),
        };

        Self {
            connections: SeedConnections::new(others, electorate.probe_timeout(), rng_seed),
            registry: SeedRegistry::default(),
            writes: PendingWrites::default(),
            log: IgnoredInEq::default(),
            voting: Voting::default(),
            parts,
            ahead: IgnoredInEq(0),
            events: IgnoredInEq::default(),
            electorate,
        }
    }

    /// Restores from disk the seed's bootstrap stage, the marks that identify its network's
    /// founders, and its records. Restored records are not logged as transitions.
    #[must_use]
    pub fn recovered(
        mut self,
        stage: BootstrapStage,
        founders: impl IntoIterator<Item = u64>,
        records: impl IntoIterator<Item = (Addr, Record)>,
    ) -> Self {
        self.registry.recover(records);
        let registry = &*self.registry;
        for (peer, _) in registry.iter() {
            self.parts.sync.record_changed(registry, peer);
        }
        self.writes.set_recovered(!registry.is_empty());

        self.voting.stage = stage;
        self.parts.bootstrap.recover(stage, founders);
        self
    }

    /// Restores the seed lists from disk. If this seed is not in the last of them, its records are
    /// outdated. Then it starts empty, as a process that wants to become a seed.
    #[must_use]
    pub fn with_lists(mut self, kept: KeptLists) -> Self {
        let electorate_before = self.electorate.clone();
        let lists_before = self.parts.lists.clone();

        // With `--force-new-network`, the seeds of CONFIG become a further list after those on
        // disk.
        let forced = self.electorate.forced(kept.lists.last());
        self.parts.lists.recover(&kept);
        self.electorate.follow(kept.lists.into_iter().chain(forced).collect());
        if self.parts.lists.may_be_seed(&self.electorate) {
            self.connections.set_seeds(&self.electorate);
            return self;
        }

        // This seed was removed. It drops all that was restored, and its start clears the disk.
        self.electorate = electorate_before;
        self.parts.lists = lists_before;
        self.registry = SeedRegistry::default();
        self.writes = PendingWrites::outdated();
        self.parts.bootstrap = Bootstrap::default();
        self.parts.sync = RegistrySync::default();
        self.parts.claims = ClaimVotes::default();
        self.voting = Voting::default();
        self
    }

    /// Restores the seed's votes on claims from disk. Call this before [`SeedMachine::with_lists`],
    /// which drops the votes if this process is no longer a seed.
    #[must_use]
    pub fn with_claims(mut self, claims: impl IntoIterator<Item = StoredClaim>) -> Self {
        self.parts.claims.recover(claims);
        self
    }

    /// Restores the last holders of names from disk. Call this after [`SeedMachine::with_claims`].
    #[must_use]
    pub fn with_last_holders(
        mut self,
        holders: impl IntoIterator<Item = (Arc<str>, LastHolders)>,
        missed: MissedHolders,
    ) -> Self {
        self.parts.claims.recover_holders(holders, missed);
        self
    }

    /// Restores the result of [`SeedMachine::data_disks`] from before a restart.
    #[must_use]
    pub fn with_data_disks(mut self, disks: Vec<ListedDisk>) -> Self {
        self.parts.disks.disks = disks;
        self
    }

    /// The members that have the data on their disks. The host keeps them across a restart.
    pub fn data_disks(&self) -> &[ListedDisk] {
        &self.parts.disks.disks
    }

    /// A number that rises whenever those members change.
    pub(crate) fn data_disks_revision(&self) -> u64 {
        self.parts.disks.revision
    }

    /// Makes the seed sign its votes, and check those of others. `known` holds seed identities that
    /// are known in advance.
    #[must_use]
    pub fn signing(
        mut self,
        signer: Arc<dyn Signer>,
        known: impl IntoIterator<Item = (Addr, Identity)>,
    ) -> Self {
        self.electorate.sign_with(signer);
        self.recalling(None, known)
    }

    /// Continues with the notes and the pinned identities from before a restart, the oldest pin
    /// first.
    #[must_use]
    pub fn recalling(
        mut self,
        notes: Option<SeedNotes>,
        pins: impl IntoIterator<Item = (Addr, Identity)>,
    ) -> Self {
        self.electorate.network_mut().recall(notes, pins);
        self
    }

    /// The network, with this seed's lists.
    pub fn network(&self) -> &Network {
        self.electorate.network()
    }

    #[cfg(feature = "planted")]
    #[must_use]
    pub fn with_claim_flaw(mut self, flaw: crate::proto::base::planted::ClaimFlaw) -> Self {
        self.parts.claims.flaw = flaw;
        self
    }
}

impl SeedParts {
    /// The part whose timer fires next, and the time.
    fn next_timer(&self, connections: &SeedConnections) -> Option<(Time, Part)> {
        let timers = [
            (connections.wake_at(), Part::Connections),
            (self.requests.wake_at(), Part::Requests),
            (self.claims.wake_at(), Part::Claims),
            (self.proposals.wake_at(), Part::Proposals),
            (self.deaths.wake_at(), Part::Deaths),
            (self.bootstrap.wake_at(), Part::Bootstrap),
            (self.judge.wake_at(), Part::Judge),
            (self.sync.wake_at(), Part::Sync),
            (self.lists.wake_at(), Part::Lists),
            (self.disks.wake_at(), Part::Disks),
        ];

        // Of timers due at the same time, `min_by_key` returns the first in the list.
        let running = timers.into_iter().filter_map(|(at, part)| Some((at?, part)));
        running.min_by_key(|(at, _)| *at)
    }

    /// Makes a part handle its timer, which is due.
    fn wake(&mut self, cx: &mut SeedContext<'_>, part: Part) {
        match part {
            Part::Connections => match cx.connections.due(cx.turn.now) {
                Some(ConnectionTimer::Redial(seed)) => {
                    cx.connections.dial(&mut cx.turn, cx.electorate, seed);
                }
                Some(ConnectionTimer::Compare) => self.compare(cx),
                None => {}
            },
            Part::Requests => self.requests.send_update(cx, &self.proposals.waiting_to_join()),
            Part::Claims => self.claims.wake(cx),
            Part::Proposals => self.proposals.wake(cx),
            Part::Deaths => self.deaths.wake(cx, &self.links),
            Part::Bootstrap => self.bootstrap.wake(cx),
            Part::Judge => self.judge.wake(cx, &self.deaths),
            Part::Sync => self.sync.remove_expired(cx),
            Part::Lists => self.lists.wake(cx),
            Part::Disks => self.disks.wake(cx),
        }
    }

    /// Sends this seed's votes on claims. They go before each comparison of registries, so a seed
    /// that has compared its registry also has the votes.
    fn send_claims(&self, cx: &mut SeedContext<'_>) {
        if let Some(table) = self.claims.table(cx.turn.now) {
            cx.broadcast(table);
        }
    }

    /// Begins a comparison of registries with all other seeds.
    fn compare_anew(&mut self, cx: &mut SeedContext<'_>) {
        self.send_claims(cx);
        if !self.lists.is_removed_and_lacks_list(cx.electorate) {
            let comparison = self.sync.first_comparison(cx, &self.bootstrap);
            cx.broadcast(comparison);
            broadcast_intent(cx);
        }
    }

    /// Does the periodic work of a seed. It begins a comparison of registries, which is also its
    /// heartbeat for the other seeds, and it looks for silent processes.
    fn compare(&mut self, cx: &mut SeedContext<'_>) {
        cx.connections.compare_later(cx.turn.now);

        // The votes on locks go first, so a seed that has compared its registry also has them.
        self.send_claims(cx);

        // A removed seed that was restarted is empty until it receives the seed list in force. A
        // comparison would report that, and another empty seed could then count it towards founding
        // a second network.
        if !self.lists.is_removed_and_lacks_list(cx.electorate) {
            let comparison = self.sync.next_comparison(cx, &self.bootstrap);
            cx.broadcast(comparison);
            // The seeds and identities that this seed wants in the next seed list.
            broadcast_intent(cx);
        }
        // Pass on which neighbours the members have reported.
        for frame in self.links.take_unsent() {
            cx.broadcast(Council::LinkReports(frame));
        }

        // Check for silent connections, lock waiters and members, and for a change of the seed list
        // that is stuck.
        cx.connections.close_silent(&mut cx.turn);
        self.claims.drop_absent(cx, None);
        self.lists.check_obstacles(cx);
        if cx.voting.may_vote {
            self.deaths.find_silent(cx, &self.links);
        }
    }
}

/// Drains the event queue depth-first: any events that a handler reports run before the next one.
fn handle_events(parts: &mut SeedParts, cx: &mut SeedContext<'_>) {
    // The queue is used as a stack, so each group of new events is reversed to keep its order.
    cx.events.reverse();
    while let Some(event) = cx.events.pop() {
        let queued = cx.events.len();
        parts.event(cx, event);
        cx.events[queued..].reverse();
    }
}

impl SeedMachine {
    /// Handles a jump of the wall clock. `turn` has its new offset from the machine's own time.
    fn clock_set(&mut self, turn: &mut SeedTurn<'_>) {
        let jump_millis = turn.ahead.saturating_sub(*self.ahead) / 1_000;
        *self.ahead = turn.ahead;
        self.log.clocks.own_clock_set(jump_millis);

        if jump_millis.unsigned_abs() >= CORRECTION {
            turn.note(Severity::Info, "clock set", vec![("by", offset_words(jump_millis))]);
            // Other processes may have logged that this clock is wrong. A ping carries the
            // corrected time.
            turn.send_many(self.connections.incoming(), Message::Ping(turn.wall().micros()));
        }
    }
}

impl StateMachine for SeedMachine {
    type Command = SeedCommand;
    type Reply = Infallible;
    type Change = SeedChange;

    /// Handles one input, and then all timers that are due. The events that the parts report are
    /// delivered after the input and after each timer.
    fn handle(
        &mut self,
        now: Time,
        input: Input<Self::Command>,
        effects: &mut Vec<EffectOf<Self>>,
    ) {
        // These inputs concern no part, and run no timers.
        match input {
            Input::ClockSet { ahead } => {
                return self.clock_set(&mut SeedTurn { now, ahead, effects });
            }
            Input::DiskRoom(_) | Input::DiskSynced(_) | Input::Arriving { .. } => return,
            _ => {}
        }

        // A timer that is this late shows that the process was asleep. The other seeds have not
        // been silent then: their messages may wait unread.
        if self.wake_at().is_some_and(|due| now.since(due) > OVERSLEPT) {
            self.connections.mark_awake(now);
            self.log.clocks.pause_after_sleep(now);
        }

        let parts = &mut self.parts;
        let cx = &mut SeedContext {
            turn: SeedTurn { now, ahead: *self.ahead, effects },
            events: &mut self.events,
            electorate: &mut self.electorate,
            connections: &mut self.connections,
            registry: &mut self.registry,
            writes: &mut self.writes,
            log: &mut self.log,
            voting: &mut self.voting,
        };
        parts.input(cx, input);
        handle_events(parts, cx);

        while let Some((at, part)) = parts.next_timer(cx.connections)
            && at <= now
        {
            parts.wake(cx, part);
            handle_events(parts, cx);
        }
    }

    fn wake_at(&self) -> Option<Time> {
        self.parts.next_timer(&self.connections).map(|(at, _)| at)
    }
}

#[cfg(test)]
pub(super) mod tests;
