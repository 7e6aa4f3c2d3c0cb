//! The seed. It keeps the registry, votes on proposed changes, and agrees on them with the other
//! seeds by a majority without a leader (docs/design/membership.md).
//!
//! The machine is made of parts. Each part owns its state, and handles its own messages and timers.
//! It never calls another part. It reports a `SeedEvent`, and this file passes the event to the
//! part that acts on it.
//!
//! | part | job |
//! | --- | --- |
//! | `Proposals` | a change from the request to the commit, with its ballot |
//! | `Judge` | this seed's own vote; `objection.rs` has every reason for a rejection |
//! | `DeathDetector` | finds members that may be dead |
//! | `Bootstrap` | when this seed may vote after its start |
//! | `RegistrySync` | keeps the registries of all seeds equal |
//! | `SeedListChanges` | the seed list and its changes, by `goals.rs`, `paxos.rs` and `adoption.rs` |
//! | `PeerRequests` | requests of peers, and updates for them |
//! | `ClaimVotes` | this seed's votes on who holds a name |
//! | `History`, `ReportedLinks` | data for operators |
//!
//! Below them are layers that all parts use, in the `SeedContext`: `Electorate`, `SeedConnections`,
//! `SeedRegistry`, `PendingWrites` and the log.
//!
//! A change is on disk before this seed answers it, counts it or sends it to other seeds. Otherwise
//! a crash could undo it.

mod adoption;
mod ballot;
mod bootstrap;
mod claims;
mod context;
mod death_detection;
mod electorate;
mod event;
mod goals;
mod inquiries;
mod judge;
mod objection;
mod paxos;
mod peer_requests;
mod pending_writes;
mod probe_queue;
mod proposals;
mod queries;
mod reconfiguration;
mod registry_sync;
mod seed_connections;
mod seed_registry;
mod status;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use self::ballot::{Accept, BallotId, ChangeKey};
use self::bootstrap::{Bootstrap, MAX_FOUNDERS};
use self::claims::ClaimVotes;
use self::context::{SeedContext, SeedLog, Voting};
use self::death_detection::{DeathDetector, DeathReport};
use self::electorate::Electorate;
use self::event::SeedEvent;
use self::goals::{broadcast_intent, own_intent};
use self::judge::Judge;
use self::peer_requests::PeerRequests;
use self::pending_writes::{PendingWrite, PendingWrites};
use self::proposals::Proposals;
use self::reconfiguration::{SeedListChanges, note_forced, send_lists, warn_of_even_number};
pub use self::registry_sync::Held;
use self::registry_sync::RegistrySync;
use self::seed_connections::{
    ConnectionTimer, DialResult, PeerSession, SeedConnections, SeedSession,
};
use self::seed_registry::SeedRegistry;
use self::status::{History, MAX_NEIGHBOURS, ReportedLinks};
use super::machine::{Conn, OpenError, OpenResult, Remote};
use super::message::{
    Breach, Council, Hello, Message, Purpose, Reconfiguration, Refused, Role, ToSeed, Welcome,
};
pub use crate::compat::proto::seed::*;
use crate::proto::base::address::{Addr, MemberId};
use crate::proto::base::identity::Identity;
use crate::proto::base::ignored_in_eq::IgnoredInEq;
use crate::proto::base::limits::Limit;
use crate::proto::base::planted::Flaw;
use crate::proto::base::signature::Signer;
use crate::proto::base::time::{Time, offset_words};
use crate::proto::machine::claims::{MissedHolders, StoredClaim};
use crate::proto::machine::commands::{
    AboutSeeds, KeptLists, SeedCommand, SeedWrite, ToSeedMachine,
};
use crate::proto::machine::config::SeedConfig;
use crate::proto::machine::event::{Event, Severity};
use crate::proto::machine::interface::{EffectOf, Input, StateMachine};
use crate::proto::machine::network::Network;
use crate::proto::machine::network::notes::SeedNotes;
use crate::proto::machine::slow_members::SlowMembers;
use crate::proto::machine::turn::SeedTurn;
use crate::proto::membership::change::{BootstrapStage, ChangeKind, Decision};
use crate::proto::membership::registry::{Merge, Record, Status};
use crate::proto::membership::seed_list::SeedList;
use crate::proto::message::Envelope::{self, Base};
use crate::proto::message::inquiry::Inquiry;
use crate::proto::message::last_holders::LastHolders;
use crate::proto::message::seed_lists::ListNews;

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
    links: ReportedLinks,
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
            links: ReportedLinks::default(),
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
        registry.iter().for_each(|(peer, _)| self.parts.sync.record_changed(registry, peer));
        self.writes.set_recovered(!registry.is_empty());
        self.voting.stage = stage;
        self.parts.bootstrap.recover(stage, founders);
        self
    }

    /// Restores the seed lists from disk. If this seed is not in the last of them, its records are
    /// outdated. Then it starts empty, as a process that wants to become a seed.
    #[must_use]
    pub fn with_lists(mut self, kept: KeptLists) -> Self {
        let before = (self.electorate.clone(), self.parts.lists.clone());
        let forced = self.electorate.forced(kept.lists.last());
        self.parts.lists.recover(&kept);
        self.electorate.follow(kept.lists.into_iter().chain(forced).collect());
        if self.parts.lists.may_be_seed(&self.electorate) {
            self.connections.set_seeds(&self.electorate);
            return self;
        }
        (self.electorate, self.parts.lists) = before;
        (self.registry, self.writes) = (SeedRegistry::default(), PendingWrites::outdated());
        (self.parts.bootstrap, self.parts.sync, self.parts.claims) = Default::default();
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
    #[doc(hidden)]
    #[must_use]
    pub fn with_last_holders(
        mut self,
        holders: impl IntoIterator<Item = (Arc<str>, LastHolders)>,
        missed: MissedHolders,
    ) -> Self {
        self.parts.claims.recover_holders(holders, missed);
        self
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

    /// Continues with the notes and the pinned identities from before a restart, the oldest pin first.
    #[doc(hidden)]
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
    #[doc(hidden)]
    pub fn network(&self) -> &Network {
        self.electorate.network()
    }

    #[cfg(feature = "planted")]
    #[doc(hidden)]
    #[must_use]
    pub fn with_claim_flaw(mut self, flaw: crate::proto::base::planted::ClaimFlaw) -> Self {
        self.parts.claims.flaw = flaw;
        self
    }
}

impl SeedParts {
    /// Starts all parts.
    fn start(&mut self, cx: &mut SeedContext<'_>) {
        let now = cx.turn.now;
        self.proposals.start(now);
        self.history.start(now);
        self.claims.start(cx);
        let (quorum, of) = (cx.electorate.network().quorum(), cx.electorate.count());
        cx.turn.log(Event::SeedListening { quorum, of });
        warn_of_even_number(cx);
        if cx.electorate.has_forced() {
            note_forced(cx);
        }
        let is_outdated = cx.writes.is_outdated();
        if is_outdated {
            let copy = PendingWrite::SetAside(cx.turn.wall().millis());
            cx.persist(vec![copy, PendingWrite::Retire { stop: false }]);
        }
        self.lists.start(cx);
        cx.connections.dial_all(&mut cx.turn, cx.electorate);
        if cx.voting.stage == BootstrapStage::Voting && cx.electorate.network().is_assumed() {
            // The data on disk is from a version that did not store seed lists.
            let first = vec![cx.electorate.list().clone()];
            cx.persist(vec![PendingWrite::Lists(first)]);
        }
        if cx.electorate.flaw() == Flaw::EmptyVoter {
            self.bootstrap.write_stage(cx, BootstrapStage::Voting);
        } else {
            self.bootstrap.start(cx);
            self.bootstrap.follow_list(cx);
        }
        // An outdated registry shows that a network exists, which may have added this seed while it was down.
        if self.lists.awaits_list(cx.electorate) || is_outdated {
            self.bootstrap.wait_for_holder(now);
        }
        self.advance(cx);
        self.deaths.start(cx);
        cx.events.push(SeedEvent::RemovalDue);
    }

    /// Takes the next bootstrap step. The first one puts CONFIG in force if no list was received. A
    /// removed seed stops instead, because a second network would grant the same locks again.
    fn advance(&mut self, cx: &mut SeedContext<'_>) {
        match self.bootstrap.advance(cx) {
            Some(_) if self.lists.awaits_list(cx.electorate) => self.lists.retire(cx),
            Some(stage) => self.bootstrap.write_stage(cx, stage),
            None => {}
        }
    }

    /// Abandons this seed's network for the earlier or forced one of `holder`.
    /// This seed begins again empty, and adopts that network's seed list and registry.
    fn give_up_network(&mut self, cx: &mut SeedContext<'_>, holder: Addr, lists: Vec<SeedList>) {
        let number = cx.turn.wall().millis();
        let keys = vec![
            ("seed", holder.to_string()),
            ("records", cx.registry.len().to_string()),
            ("copy", format!("registry-{number}.redb in the data directory")),
            ("advice", "members that joined since come back by themselves".to_owned()),
        ];
        let what = match lists.last().is_some_and(SeedList::is_forced) {
            true => "new network given up for a forced one",
            false => "new network given up for an earlier one",
        };
        cx.turn.note(Severity::Warn, what, keys);
        self.restart_empty(cx, number);
        self.lists.persist_config(cx);
        self.lists.take_over(cx, holder, &lists);
        self.sync.remove_expired(cx);
        cx.connections.dial_all(&mut cx.turn, cx.electorate);
    }

    /// Applies as a new seed, because the registry has missed the changes since this seed's removal.
    fn apply_again(&mut self, cx: &mut SeedContext<'_>) {
        let number = cx.turn.wall().millis();
        let keys = vec![
            ("in-force", Addr::join(cx.electorate.seeds())),
            ("copy", format!("registry-{number}.redb in the data directory")),
        ];
        cx.turn.note(Severity::Info, "removed seed applies again", keys);
        self.restart_empty(cx, number);
        self.lists.apply_again(cx);
        self.sync.remove_expired(cx);
        cx.connections.dial_all(&mut cx.turn, cx.electorate);
    }

    /// Keeps a copy of the disk under this number, empties all parts, and waits for a seed that has the registry.
    fn restart_empty(&mut self, cx: &mut SeedContext<'_>, number: u64) {
        cx.persist(vec![PendingWrite::SetAside(number), PendingWrite::Retire { stop: false }]);
        cx.writes.restart();
        cx.connections.restart(&mut cx.turn);
        self.lists.restart(cx.electorate);
        (*cx.registry, *cx.log, *cx.voting) = Default::default();
        (self.proposals, self.judge, self.deaths, self.bootstrap) = Default::default();
        (self.sync, self.requests, self.history, self.links) = Default::default();
        self.claims = ClaimVotes::default();
        self.proposals.start(cx.turn.now);
        self.history.start(cx.turn.now);
        self.bootstrap.wait_for_holder(cx.turn.now);
    }

    // Inputs.

    fn input(&mut self, cx: &mut SeedContext<'_>, input: Input<ToSeedMachine>) {
        match input {
            Input::Start => self.start(cx),
            Input::Incoming { conn, hello, .. } => self.incoming(cx, conn, &hello),
            Input::Opened { conn, welcome, .. } => self.opened(cx, conn, Ok(welcome)),
            Input::OpenFailed { conn, error } => self.opened(cx, conn, Err(error.into_error())),
            Input::Received { conn, message } => self.received(cx, conn, message),
            Input::Closed { conn } => self.closed(cx, conn),
            Input::Congested { .. } | Input::Relieved { .. } | Input::Tick => {}
            // `handle` takes these, which run no timers.
            Input::ClockSet { .. }
            | Input::DiskRoom(_)
            | Input::DiskSynced(_)
            | Input::Arriving { .. } => {}
            Input::DiskStalled(is_stalled) => {
                cx.connections.set_disk_stalled(&mut cx.turn, is_stalled)
            }
            Input::Persisted { batch } => {
                cx.events.extend(cx.writes.persisted(batch).into_iter().map(SeedEvent::Persisted));
            }
            Input::Command(ToSeedMachine::Base(command)) => match command {
                SeedCommand::Stop => {
                    self.claims.write_delayed(cx);
                    cx.turn.stopped();
                }
                SeedCommand::Configure(read) => self.lists.configure(cx, read, None),
            },
            Input::Command(ToSeedMachine::Seeds(AboutSeeds::Config { read, identities })) => {
                self.lists.configure(cx, read, identities);
            }
            Input::Command(ToSeedMachine::Seeds(AboutSeeds::Reached { seed, at })) => {
                if cx.electorate.network_mut().add_reached(seed, at) {
                    let news = ListNews::Addresses(vec![(seed, at)]);
                    cx.turn.send_many(cx.connections.incoming(), news);
                }
            }
        }
    }

    /// Answers a process that has opened a connection.
    fn incoming(&mut self, cx: &mut SeedContext<'_>, conn: Conn, hello: &Hello) {
        let (me, is_rival) = (cx.electorate.me(), adoption::is_rival(cx, hello));
        let refused = match (hello.purpose, hello.role) {
            _ if hello.from == me => Some(Refused::Myself),
            _ if is_rival => None,
            _ if cx.electorate.refusal(hello).is_some() => Some(Refused::SeedList),
            (Purpose::Probe, _) | (Purpose::Membership, Role::Peer) => None,
            (_, Role::Seed) if !cx.electorate.network().can_be(&hello.from, hello.identity) => {
                Some(Refused::WrongIdentity)
            }
            (Purpose::Council, Role::Seed)
                if cx.connections.contains(&hello.from) || self.lists.admits(cx, hello) =>
            {
                None
            }
            _ => Some(Refused::WrongRole),
        };
        if let Some(reason) = refused {
            cx.refuse(conn, hello, reason);
            return;
        }
        // A process that only probes this seed has not proven its address.
        if hello.purpose != Purpose::Probe {
            cx.log.clocks.observe(&mut cx.turn, hello.from, hello.clock);
        }
        let (role, from) = (Role::Seed, me);
        let welcome =
            Welcome { role, from, incarnation: 0, leaving: false, clock: 0, identity: None };
        cx.turn.welcome(conn, welcome);
        if is_rival {
            let (founders, lists) =
                (self.bootstrap.founders(), cx.electorate.network().lists_after(0));
            cx.connections.add_foreign_call(conn, hello.from);
            return cx.turn.send(conn, ListNews::Earlier { founders, lists });
        }
        if hello.purpose != Purpose::Probe {
            send_lists(cx, conn, hello);
        }
        match hello.purpose {
            Purpose::Membership => {
                let (peer, identity, last_message) = (hello.from, hello.identity, cx.turn.now);
                cx.connections.set_peer(conn, PeerSession { peer, identity, last_message });
            }
            Purpose::Council => self.seed_called(cx, conn, hello),
            _ => cx.turn.close(conn),
        }
    }

    /// Sends the state and open proposals that a newly connected seed needs, over the new
    /// connection only. Otherwise an impostor could reconnect repeatedly and make this seed flood
    /// the real seed.
    fn seed_called(&mut self, cx: &mut SeedContext<'_>, conn: Conn, hello: &Hello) {
        let seed = hello.from;
        cx.connections.add_call(&mut cx.turn, Remote { conn, addr: seed }, hello.identity);
        // That seed is evidently running, so dial it without waiting for the backoff.
        cx.connections.dial(&mut cx.turn, cx.electorate, seed);
        if let Some(table) = self.claims.table(cx.turn.now) {
            cx.turn.send(conn, table);
        }
        if !self.lists.awaits_list(cx.electorate) {
            let comparison = self.sync.first_comparison(cx, &self.bootstrap);
            cx.turn.send(conn, comparison);
            if let Some(intent) = own_intent(cx) {
                cx.turn.send(conn, intent);
            }
        }
        for frame in self.links.all() {
            cx.turn.send(conn, Council::LinkReports(frame));
        }
        let list = cx.electorate.network().told_number();
        self.proposals.messages(list).for_each(|propose| cx.turn.send(conn, propose));
    }

    /// Handles the result of an attempt to open a connection.
    fn opened(&mut self, cx: &mut SeedContext<'_>, conn: Conn, result: OpenResult) {
        let (is_for_vote, is_for_death) = (self.judge.is_probe(conn), self.deaths.is_probe(conn));
        if (is_for_vote || is_for_death) && result.is_ok() {
            cx.turn.close(conn);
        }
        if is_for_vote {
            self.judge.probe_ended(cx, &self.deaths, conn, &result);
            cx.events.push(SeedEvent::VoteProbeEnded);
            return;
        }
        if is_for_death {
            self.deaths.probe_ended(cx, conn, &result);
            return;
        }
        match cx.connections.opened(&mut cx.turn, cx.electorate.network_mut(), conn, result) {
            DialResult::Seed { seed, clock } => {
                cx.log.clocks.observe(&mut cx.turn, seed, clock);
                let keys = vec![("seed", seed.to_string())];
                cx.turn.note(Severity::Info, "seed connected", keys);
                cx.connections.follow_pins(&mut cx.turn, cx.electorate.network_mut());
            }
            DialResult::Failed { seed, error } => {
                cx.note_unreachable(seed, &error);
                self.bootstrap.dial_failed(cx, seed, &error);
                let is_unwanted =
                    matches!(error, OpenError::Refused(it) if it.reason == Refused::WrongRole);
                if is_unwanted && self.lists.awaits_list(cx.electorate) {
                    // That seed has a list without this one, and has forgotten the earlier ones.
                    self.lists.retire(cx);
                }
            }
            DialResult::Nothing => {}
        }
    }

    fn closed(&mut self, cx: &mut SeedContext<'_>, conn: Conn) {
        match cx.connections.closed(&mut cx.turn, conn) {
            Some(SeedSession::ToSeed(seed) | SeedSession::FromSeed(seed)) => {
                self.lists.caller_gone(cx, &seed);
            }
            Some(SeedSession::FromPeer(session)) => {
                self.claims.drop_absent(cx, Some(conn));
                if session.is_member(cx.registry) {
                    self.deaths.connection_closed(cx, session.peer);
                    self.judge.connection_changed(cx, &self.deaths, session.peer);
                }
            }
            None => {}
        }
    }

    fn received(&mut self, cx: &mut SeedContext<'_>, conn: Conn, message: Envelope) {
        let Some(session) = cx.connections.session(conn) else { return };
        let result = match (session, message) {
            (session, Base(Message::Ping(number))) => {
                cx.log.clocks.observe_ping(&mut cx.turn, session.with(), number);
                cx.turn.send(conn, Message::Pong(number));
                Ok(())
            }
            (SeedSession::ToSeed(seed), message) => {
                cx.connections.received(cx.turn.now, &seed);
                match message {
                    Base(Message::Council(message)) => self.seed_message(cx, seed, message),
                    Base(Message::Reconfiguration(message)) => {
                        self.lists.received(cx, &self.bootstrap, seed, message);
                        Ok(())
                    }
                    Base(Message::Claims(message)) => self.claims.seed_message(cx, seed, message),
                    Base(Message::Pong(number)) => {
                        cx.pong_received(seed, number);
                        Ok(())
                    }
                    Envelope::ListNews(news) => {
                        self.lists.news_received(cx, &self.bootstrap, seed, news);
                        Ok(())
                    }
                    Envelope::DiskStalled(is_stalled) => {
                        cx.connections.disk_reported(&seed, is_stalled);
                        Ok(())
                    }
                    _ => Err(Breach),
                }
            }
            (SeedSession::FromPeer(session), message) => {
                let session = PeerSession { last_message: cx.turn.now, ..session };
                cx.connections.set_peer(conn, session);
                match message {
                    Base(Message::ToSeed(message)) => {
                        self.peer_message(cx, conn, &session, message)
                    }
                    Envelope::ToVoter { list, message } => self.claims.peer_message(
                        cx,
                        Remote { conn, addr: session.peer },
                        session.is_member(cx.registry),
                        self.bootstrap.founded(),
                        list,
                        message,
                    ),
                    Envelope::ListNews(ListNews::Forgotten(lists)) => {
                        self.lists.forgotten_received(cx, &lists);
                        Ok(())
                    }
                    Envelope::Slow(report) if report.peer == session.peer => {
                        if session.is_member(cx.registry) {
                            self.slow_members.add(cx.turn.now, *report);
                        }
                        Ok(())
                    }
                    Envelope::Inquiry(Inquiry::Answer { peer, sighting }) => {
                        self.deaths.answered(cx, conn, session.peer, peer, sighting);
                        Ok(())
                    }
                    Base(Message::Pong(number)) => {
                        cx.pong_received(session.peer, number);
                        self.judge.connection_changed(cx, &self.deaths, session.peer);
                        Ok(())
                    }
                    _ => Err(Breach),
                }
            }
            (SeedSession::FromSeed(_), Base(Message::Pong(_))) => Ok(()),
            (SeedSession::FromSeed(_), _) => Err(Breach),
        };
        if result.is_err() {
            cx.turn.close_for_breach(conn, Some(session.with()));
            self.closed(cx, conn);
        }
    }

    /// Handles the message of a peer.
    fn peer_message(
        &mut self,
        cx: &mut SeedContext<'_>,
        conn: Conn,
        session: &PeerSession,
        message: ToSeed,
    ) -> Result<(), Breach> {
        let peer = session.peer;
        let owner = cx.registry.alive(&peer);
        let is_owner = owner.is_none_or(|record| record.can_be(session.identity));
        match message {
            ToSeed::Links { number, neighbours } => {
                if is_owner {
                    if neighbours.len() > MAX_NEIGHBOURS {
                        cx.turn.over_limit(Limit::Neighbours, Some(peer));
                    }
                    self.links.report(cx.registry, peer, number, neighbours);
                }
                Ok(())
            }
            ToSeed::DeadNode { .. } if !is_owner => Err(Breach),
            ToSeed::DeadNode { peer: dead, incarnation, .. } => {
                let report = DeathReport { conn, reporter: peer, dead, incarnation };
                self.deaths.report(cx, &report);
                Ok(())
            }
            request => {
                if matches!(request, ToSeed::Register { .. }) {
                    self.deaths.join_requested(cx);
                }
                self.requests.request(cx, &self.proposals, conn, session, is_owner, request)
            }
        }
    }

    /// Handles a message from a seed or candidate, received on a connection that this seed opened.
    fn seed_message(
        &mut self,
        cx: &mut SeedContext<'_>,
        seed: Addr,
        message: Council,
    ) -> Result<(), Breach> {
        let by = |ballot| BallotId { proposer: seed, ballot };
        let ours = cx.electorate.network().told_number();
        let is_seed = cx.electorate.is_seed(&seed);
        match message {
            // A process that is not yet a seed may only take part in registry comparisons.
            Council::Compare { count, digest, standing: stage, founders, list } => {
                self.list_number_received(cx, &seed, list);
                if founders.len() > MAX_FOUNDERS {
                    return Err(Breach);
                }
                if is_seed {
                    self.bootstrap.founders_received(cx, seed, stage, count, &founders);
                }
                self.sync.compare(cx, &self.bootstrap, seed, (count, digest), stage);
                self.lists.seed_reported(cx);
            }
            Council::Branches(branches) => {
                return self.sync.branches_received(cx, &seed, &branches);
            }
            Council::Leaves(leaves) => return self.sync.leaves_received(cx, &seed, &leaves),
            Council::Holdings { leaves, more } => {
                self.sync.holdings_received(cx, &seed, leaves, more);
            }
            Council::Records { mut records, wanted, done } => {
                records.retain(|_| is_seed);
                self.sync.records_received(cx, seed, records, &wanted, done);
            }
            _ if !is_seed => {}
            // A vote counts only under the seed list under which it was given. A seed with an older
            // list is sent the new one, and then the proposal again.
            Council::Propose { list, .. } | Council::Vote { list, .. }
                if list != ours && cx.electorate.flaw() != Flaw::StaleVotes => {}
            Council::Committed { list, .. } if list > ours => {}
            Council::Propose { ballot, change, .. } => {
                self.judge.judge(cx, &self.deaths, change, by(ballot));
            }
            Council::Vote { ballot, accept, reason, known, signature, .. } => {
                let vote = if accept { Ok(Accept { reason, signature }) } else { Err(reason) };
                self.proposals.vote_received(cx, ballot, seed, vote, known);
            }
            Council::Commit { ballot, peer, record, decision } => {
                self.sync.commit_received(cx, by(ballot), peer, record, decision);
            }
            Council::Committed { ballot, .. } => self.proposals.acknowledged(cx, ballot, seed),
            Council::Expire { round, records } => {
                self.sync.expire_received(cx, seed, round, records);
            }
            Council::Expired { round } => self.sync.expired_received(cx, &seed, round),
            Council::Forget(lives) => registry_sync::remove(cx, lives),
            Council::LinkReports(reports) => {
                for report in reports {
                    self.links.add(cx.registry, report);
                }
            }
        }
        Ok(())
    }

    /// Handles the seed list number that `seed` reports. If that seed is behind, sends it the newer
    /// lists. If it has just caught up, resends the open proposals, which it has not voted on.
    fn list_number_received(&mut self, cx: &mut SeedContext<'_>, seed: &Addr, number: u64) {
        let before = cx.connections.set_list(seed, number);
        let ours = cx.electorate.network().told_number();
        if number < ours {
            let lists = cx.electorate.network().lists_after(number);
            cx.send(seed, Reconfiguration::InForce(lists));
        } else if number == ours && before != number && cx.electorate.is_listed() {
            self.proposals.messages(ours).for_each(|propose| cx.send(seed, propose));
        }
    }

    // Events.

    /// Passes an event to the part that acts on it.
    fn event(&mut self, cx: &mut SeedContext<'_>, event: SeedEvent) {
        match event {
            SeedEvent::Propose { change, request } => self.proposals.propose(cx, change, request),
            SeedEvent::Judge { change, ballot } => {
                self.judge.judge(cx, &self.deaths, change, ballot);
            }
            SeedEvent::Voted { ballot, vote, known } => {
                self.proposals.cast(cx, ballot, vote, known);
            }
            SeedEvent::VoteProbeEnded => {
                self.judge.probe_next(cx);
                // The end of this probe may have made room for others.
                cx.events.push(SeedEvent::ProbesWaiting);
            }
            SeedEvent::Rejected(decision) => {
                if decision.change.kind == ChangeKind::Dead {
                    self.deaths.rejected(cx, &decision);
                }
                self.history.add(*decision);
            }
            SeedEvent::NeedsNoVote(key) => self.proposals.committed_elsewhere(cx, &key),
            SeedEvent::AlreadyCommitted { request, kind, peer } => {
                self.proposals.answer_committed(cx, request, kind, &peer);
            }
            SeedEvent::Granted { request, kind, votes } => {
                self.requests.grant(cx, request, kind, votes);
            }
            SeedEvent::Persisted(write) => self.persisted(cx, write),
            SeedEvent::RecordStored { peer, record, ballot, decision } => {
                self.proposals.record_stored(cx, peer, record, ballot, decision);
            }
            SeedEvent::DeathReported { peer, incarnation } => {
                let is_under_way =
                    |key: &ChangeKey| self.proposals.is_open(key) || self.judge.is_open(key);
                self.deaths.review(cx, MemberId { peer, incarnation }, is_under_way);
            }
            SeedEvent::ProbesWaiting => {
                if self.judge.has_room_for_own() {
                    self.deaths.probe_next(cx);
                }
            }
            SeedEvent::VotingBegins => self.judge.release_held(cx),
            SeedEvent::StageChanged => {
                self.compare_anew(cx);
                if cx.voting.stage == BootstrapStage::Voting {
                    self.bootstrap.begin_voting(cx);
                } else {
                    self.advance(cx);
                }
            }
            SeedEvent::SeedCompared | SeedEvent::WaitForSeedsEnded => self.advance(cx),
            SeedEvent::RemovalDue => self.sync.remove_expired(cx),
            SeedEvent::ListChanged => {
                self.claims.list_changed(cx);
                self.bootstrap.follow_list(cx);
                if cx.electorate.flaw() != Flaw::StaleVotes {
                    self.proposals.reopen(cx);
                }
                cx.events.push(SeedEvent::VotesReopened);
            }
            SeedEvent::LossNoticed => self.claims.await_holders(cx.turn.now),
            SeedEvent::VotesReopened => {
                if cx.electorate.flaw() != Flaw::StaleVotes {
                    self.proposals.repeat_commits(cx);
                }
                self.compare_anew(cx);
                self.advance(cx);
                cx.events.push(SeedEvent::CheckConfig);
            }
            SeedEvent::CheckConfig => self.lists.check_config(cx),
            SeedEvent::ReturnRequested => self.apply_again(cx),
            SeedEvent::GiveUpNetwork { holder, lists } => self.give_up_network(cx, holder, lists),
        }
    }

    /// Continues with the step that waited until a write was on disk.
    fn persisted(&mut self, cx: &mut SeedContext<'_>, write: PendingWrite) {
        match write {
            PendingWrite::Record { peer, record, ballot, decision } => {
                if let Some(decision) = &decision {
                    self.history.add(Decision::clone(decision));
                }
                let is_own = ballot.is_some_and(|ballot| ballot.proposer == cx.electorate.me());
                // The seed that has sent the record has it on disk, too.
                self.add_record(cx, peer, record.clone(), if is_own { 1 } else { 2 });
                if let Some(ballot) = ballot {
                    cx.events.push(SeedEvent::RecordStored { peer, record, ballot, decision });
                }
            }
            PendingWrite::Stage(stage) => self.bootstrap.stage_persisted(cx, stage),
            PendingWrite::Founders(_)
            | PendingWrite::SetAside(_)
            | PendingWrite::Config(_)
            | PendingWrite::LastHolders(..)
            | PendingWrite::HoldersMissed(_)
            | PendingWrite::ForgetClaim { .. } => {}
            PendingWrite::Lists(lists) => self.lists.lists_persisted(cx, lists),
            PendingWrite::Acceptor { to, answer, .. } => self.lists.answer(cx, to, *answer),
            PendingWrite::Retire { stop: true } => cx.turn.stopped(),
            PendingWrite::Retire { stop: false } => {}
            PendingWrite::Compared { seed, stage } => {
                cx.connections.compared(&seed, stage);
                cx.events.push(SeedEvent::SeedCompared);
            }
            PendingWrite::Expired { seed, round } => cx.send(&seed, Council::Expired { round }),
            PendingWrite::Claim { claim, answers } => {
                self.claims.written(cx, &claim);
                answers.into_iter().for_each(|(conn, answer)| cx.turn.send(conn, answer));
            }
            PendingWrite::Forget { peer, incarnation } => {
                if cx.registry.drop_record(cx.turn.now, peer, incarnation) {
                    self.record_changed(cx, &peer, None);
                    self.history.remove(&peer);
                }
            }
        }
    }

    /// Stores a durable record that `at_seeds` seeds have on disk. Logs it if it is a transition.
    fn add_record(
        &mut self,
        cx: &mut SeedContext<'_>,
        peer: Addr,
        record: Record,
        at_seeds: usize,
    ) {
        let of = cx.electorate.seeds_at_vote(&record);
        let votes = record.voters.len();
        let (incarnation, status, identity) = (record.incarnation, record.status, record.identity);
        let (is_in_update, flaw) = (self.requests.has_change(&peer), cx.electorate.flaw());
        let added = cx.registry.add(cx.turn.wall(), peer, record, is_in_update, flaw);
        if added.merge == Merge::Nothing {
            return;
        }
        cx.writes.record_changed(peer, at_seeds, cx.quorum());
        if added.merge != Merge::Transition || added.is_stale {
            self.sync.record_changed(cx.registry, &peer);
            cx.connections.list_changed();
            return;
        }
        cx.turn.log(match status {
            Status::Alive => Event::RegistrationCommitted { peer, incarnation, votes, of },
            Status::Left => Event::LeaveCommitted { peer, votes, of, incarnation },
            Status::Dead => Event::DeadNodeCommitted { peer, votes, of, incarnation },
        });
        cx.turn.log(Event::PeerList { size: cx.registry.size() });
        self.record_changed(cx, &peer, Some(status));
        self.deaths.settle(peer, incarnation, status);
        if status != Status::Alive {
            self.links.remove(&peer);
        }
        let key: ChangeKey = (ChangeKind::to(status), peer, incarnation, identity);
        self.proposals.committed_elsewhere(cx, &key);
    }

    /// Updates the parts that depend on the registry after a change of a record. `status` is the
    /// new one; `None` if the record was dropped.
    fn record_changed(&mut self, cx: &mut SeedContext<'_>, peer: &Addr, status: Option<Status>) {
        self.sync.record_changed(cx.registry, peer);
        cx.connections.list_changed();
        self.requests.record_changed(cx.turn.now, *peer, status, cx.connections.len());
    }

    // Timers.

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
        ];
        let set = timers.into_iter().filter_map(|(at, part)| Some((at?, part)));
        // Of timers due at the same time, `min_by_key` returns the first in the list.
        set.min_by_key(|(at, _)| *at)
    }

    /// Makes a part handle its timer.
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
        if !self.lists.awaits_list(cx.electorate) {
            let comparison = self.sync.first_comparison(cx, &self.bootstrap);
            cx.broadcast(comparison);
            broadcast_intent(cx);
        }
    }

    /// Begins the periodic comparison of registries, and looks for silent processes.
    fn compare(&mut self, cx: &mut SeedContext<'_>) {
        cx.connections.compare_later(cx.turn.now);
        self.send_claims(cx);
        if !self.lists.awaits_list(cx.electorate) {
            let comparison = self.sync.next_comparison(cx, &self.bootstrap);
            cx.broadcast(comparison);
            broadcast_intent(cx);
        }
        for frame in self.links.take_unsent() {
            cx.broadcast(Council::LinkReports(frame));
        }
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
    cx.events.reverse();
    while let Some(event) = cx.events.pop() {
        let queued = cx.events.len();
        parts.event(cx, event);
        cx.events[queued..].reverse();
    }
}

impl SeedMachine {
    fn clock_set(&mut self, turn: &mut SeedTurn<'_>) {
        let by = turn.ahead.saturating_sub(std::mem::replace(&mut *self.ahead, turn.ahead)) / 1_000;
        self.log.clocks.own_clock_set(by);
        if by.unsigned_abs() >= CORRECTION {
            turn.note(Severity::Info, "clock set", vec![("by", offset_words(by))]);
            // Other processes may have logged that this clock is wrong. A ping carries the
            // corrected time.
            turn.send_many(self.connections.incoming(), Message::Ping(turn.wall().micros()));
        }
    }
}

impl StateMachine for SeedMachine {
    type Command = ToSeedMachine;
    type Reply = Infallible;
    type Change = SeedWrite;

    fn handle(
        &mut self,
        now: Time,
        input: Input<Self::Command>,
        effects: &mut Vec<EffectOf<Self>>,
    ) {
        match input {
            Input::ClockSet { ahead } => {
                return self.clock_set(&mut SeedTurn { now, ahead, effects });
            }
            Input::DiskRoom(_) | Input::DiskSynced(_) | Input::Arriving { .. } => return,
            _ => {}
        }
        // A timer that is this late shows that the process was asleep.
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
