//! The peer machine: it registers with the seeds, links up, gossips, watches its neighbours, and
//! keeps a replica of the store (docs/architecture.md).
//!
//! It is made of parts. Each owns its state, handles its own messages and timers, and reports to
//! the others with events. A method that reads another part has it as an argument.
//!
//! | part | job |
//! | --- | --- |
//! | `context` | data that all parts share: the turn, settings, members, neighbours, timers, events |
//! | `connections` | the purpose of each connection; the links with their measurements |
//! | `seed_client` | registers with the seeds, polls for membership changes, leaves |
//! | `contact` | whether anything still arrives from seeds and neighbours |
//! | `quorum_view` | the records on which a quorum of seeds agrees |
//! | `seedless` | membership without seeds |
//! | `search` | finds lost peers again in a network without seeds |
//! | `overlay` | which links to hold |
//! | `failure_detector`, `probes` | from a suspicion to a death; handshakes that show whether a process runs |
//! | `dissemination` | the parent in the tree of gossip, own messages, and when to compare with which peers |
//! | `flow` | the room on the links, which gossip and the store share |
//! | `initial_sync` | the data that a starting replica fetches first |
//! | `inspect` | requests for the data of other peers |
//! | `tag_table`, `tag_fetch` | the tags of all members; when a starting peer has them |
//!
//! Outside this folder, `claims` manages this peer's exclusive names, `calls` carries direct
//! requests, `gossip` spreads messages and `kv` keeps the store. This file passes each input and
//! timer to its part, and `events` handles the events.

pub(crate) mod calls;
mod claims;
mod connections;
mod context;
mod dissemination;
mod events;
mod failure_detector;
mod flow;
mod initial_sync;
mod inspect;
mod membership;
mod overlay;
mod tag_fetch;
mod tag_table;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::SmallRng;

use self::calls::{CallCommand, DirectCalls, REPLY_TIMEOUT};
use self::claims::PeerClaims;
use self::connections::{Dial, Session};
use self::context::{Authority, Context, Timer};
use self::dissemination::Dissemination;
use self::failure_detector::FailureDetector;
use self::initial_sync::InitialSync;
use self::inspect::Inspector;
use self::membership::contact::Contact;
use self::membership::seed_client::SeedClient;
use self::membership::seedless::Seedless;
pub use self::membership::shared_members::SharedMembers;
use self::overlay::Overlay;
use self::tag_table::TagTable;
use super::gossip::Counters;
use super::gossip::plumtree::Plumtree;
use super::kv::replica::Replication;
use super::kv::request::{StoreChange, StoreError};
use super::kv::store::StoreState;
use super::machine::{Conn, DiskRoom, EffectOf, Input, Machine, OpenError, OpenResult};
use super::message::{Breach, Broadcast, Hello, Message, Parting, Purpose, Refused, Role, Welcome};
pub use crate::compat::proto::peer::*;
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::identity::Identity;
use crate::proto::base::limits::Limit;
use crate::proto::base::signature::Signer;
use crate::proto::base::time::{Time, offset_words};
use crate::proto::machine::claims::{ClaimCommand, ClaimTerm};
use crate::proto::machine::clock_skew::Clocks;
use crate::proto::machine::commands::{MemberEvent, PeerCommand, PeerReply, PublishError, ReplyTo};
use crate::proto::machine::config::{Membership, PeerConfig};
use crate::proto::machine::event::{Event, Severity};
use crate::proto::machine::network::Network;
use crate::proto::machine::operator::{OperatorCommand, OperatorReply};
use crate::proto::machine::turn::PeerTurn;
use crate::proto::membership::registry::{Record, Registry, Status};
use crate::proto::membership::tags::TagMap;

/// Time that a leaving peer waits for a seed to grant its leave. The whole leave may take 2 s
/// (docs/CONTRACT.md).
const LEAVE_TIMEOUT: Duration = Duration::from_millis(1_300);
/// Minimum correction of the wall clock, in microseconds, after which neighbours and seeds are sent
/// the new time. They may have logged a warning about this clock.
const MIN_CLOCK_CORRECTION: u64 = 1_000_000;
/// A timer that fires this late means that the process was asleep: suspended or starved of CPU.
const ASLEEP: Duration = Duration::from_millis(1_000);
/// Duration of a sleep after which this peer closes its links. The age in buffered messages would
/// be wrong, and the other sides closed the links long ago.
const STALE_LINKS: Duration = Duration::from_secs(600);

/// Whether a peer is ready for use, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Readiness {
    pub ready: bool,
    /// The reason in words.
    pub reason: String,
    /// Number of connected seeds.
    pub seeds_reachable: usize,
    /// Number of seeds in force.
    pub of: usize,
}

/// A peer.
#[derive(Debug)]
pub struct PeerMachine {
    cx: Context,
    seeds: SeedClient,
    contact: Contact,
    seedless: Seedless,
    overlay: Overlay,
    detector: FailureDetector,
    gossip: Dissemination,
    replica: Replication,
    initial_sync: InitialSync,
    inspector: Inspector,
    claims: PeerClaims,
    tags: TagTable,
    calls: DirectCalls,
    /// The neighbours before a restart. They may have newer data than this peer's disk.
    earlier_neighbours: Vec<Addr>,
}

/// Methods for embedding programs.
impl PeerMachine {
    /// The tags of a member. None if it has none.
    pub fn tags_of(&self, member: &Addr) -> Option<&TagMap> {
        self.tags.of(&self.cx.members, member)
    }

    /// Whether this peer has received the list of members and their tags since its start. Until then
    /// [`members`](Self::members) and [`tags_of`](Self::tags_of) may lack some.
    pub fn knows_members(&self) -> bool {
        self.tags.fetch.is_complete()
    }

    /// Whether this peer has begun to leave.
    pub(crate) fn is_leaving(&self) -> bool {
        self.cx.leaving
    }

    /// Whether the caller of a direct request can still get the reply.
    pub(crate) fn is_reply_awaited(&self, to: ReplyTo) -> bool {
        self.calls.is_awaited(&self.cx, to)
    }

    /// The fencing token of this peer's claim on `name`. None if this peer does not hold that
    /// claim.
    pub fn claim_token(&self, name: &str) -> Option<u64> {
        self.claims.token_of(name)
    }

    /// The claims that this peer holds at `now`, each as its name and fencing token.
    pub fn claims_held(&self, now: Time) -> impl Iterator<Item = (&Arc<str>, u64)> {
        self.claims.held(now)
    }

    /// Number of this peer's claims that hold their name, and of those that wait.
    pub fn claim_counts(&self) -> (usize, usize) {
        self.claims.counts()
    }

    /// Handles a command about claims, as [`Machine::handle`] does with a [`PeerCommand`].
    #[doc(hidden)]
    pub fn handle_claim(
        &mut self,
        now: Time,
        command: ClaimCommand,
        effects: &mut Vec<EffectOf<Self>>,
    ) {
        self.run_turn(now, effects, |peer| peer.claims.command(&mut peer.cx, command));
    }

    /// Takes a held name whose validity has changed, with its token and the time up to which it is valid
    /// now. The first one of a claim comes with the grant.
    #[doc(hidden)]
    pub fn take_claim_renewal(&mut self) -> Option<(Arc<str>, u64, Time)> {
        self.claims.take_renewal()
    }

    #[cfg(feature = "planted")]
    #[doc(hidden)]
    #[must_use]
    pub fn with_claim_flaw(mut self, flaw: crate::proto::base::planted::ClaimFlaw) -> Self {
        self.claims.plant(flaw);
        self
    }

    /// Creates a peer. `rng_seed` is the only source of its random choices.
    pub fn new(config: PeerConfig, rng_seed: u64) -> Self {
        Self {
            seeds: SeedClient::new(&config.network),
            contact: Contact::default(),
            seedless: Seedless::default(),
            overlay: Overlay::default(),
            detector: FailureDetector::default(),
            gossip: Dissemination::new(&config),
            replica: Replication::new(StoreState::new("".into()), config.store.clone()),
            initial_sync: InitialSync::default(),
            inspector: Inspector::default(),
            claims: PeerClaims::default(),
            tags: TagTable::default(),
            calls: DirectCalls::default(),
            earlier_neighbours: Vec::new(),
            cx: Context::new(config, SmallRng::seed_from_u64(rng_seed)),
        }
    }

    /// Makes the peer sign its messages, and accept only messages that their origins have signed.
    #[must_use]
    pub fn signing(mut self, signer: Arc<dyn Signer>) -> Self {
        self.cx.signing = Some(Arc::clone(&signer));
        self.gossip.plumtree.sign_with(Some(signer));
        self
    }

    /// Shares the reports of seeds with other peers of this process. This saves memory and time in
    /// a simulation of many peers.
    #[must_use]
    pub fn sharing(mut self, with: &SharedMembers) -> Self {
        self.seeds.view.share(with.clone());
        self
    }

    /// Starts with the replica of the store that was on disk.
    #[must_use]
    pub fn recovered(mut self, store: StoreState) -> Self {
        self.replica = Replication::new(store, self.cx.config.store.clone());
        self
    }

    /// Restores the neighbours from before a restart. Without seeds the peer dials them at startup,
    /// in addition to the peers in its settings.
    #[must_use]
    pub fn linked_before(mut self, neighbours: Vec<Addr>) -> Self {
        self.earlier_neighbours = neighbours;
        self
    }

    pub fn incarnation(&self) -> Incarnation {
        self.cx.incarnation
    }

    /// Whether a quorum of seeds has accepted this incarnation.
    pub fn is_registered(&self) -> bool {
        self.cx.registered
    }

    /// Whether the peer is ready for use. With seeds, a quorum of them has accepted it. Without
    /// seeds, its replica has the data of an existing one. In both cases it knows the members and
    /// their tags.
    pub fn is_ready(&self) -> bool {
        self.readiness().ready
    }

    /// Whether the peer is ready for use, and why.
    pub fn readiness(&self) -> Readiness {
        let (seeds_reachable, of) = (self.seeds_reachable(), self.cx.config.network.seeds().len());
        let is_synced = self.initial_sync.is_complete();
        let (ready, reason) = if self.cx.authority() == Authority::Peers {
            match (self.is_removed(), self.seedless.has_caught_up() && is_synced) {
                (true, _) => (false, "removed from the network; PUT /view lets it in again".into()),
                (_, true) => (true, "caught up with the other replicas".into()),
                _ => (false, "not caught up with an existing replica yet".into()),
            }
        } else if let Some(rejection) = self.seeds.rejection(&self.cx) {
            (false, format!("refused by a quorum of seeds: {rejection}"))
        } else if !self.seeds.is_member(&self.cx) {
            let accepted = self.seeds.accepted();
            (false, format!("not registered with a quorum of seeds ({accepted} of {of})"))
        } else if let Some(silent) = self.contact.silent() {
            (false, silent.words().into())
        } else if !is_synced {
            (false, "registered; fetching what the other replicas hold".into())
        } else if seeds_reachable < self.cx.quorum() && of > 0 {
            (true, "registered; a quorum of seeds cannot be reached at the moment".into())
        } else {
            (true, "registered with a quorum of seeds".into())
        };
        if ready && !self.knows_members() {
            let reason = "fetching the members and their tags".into();
            return Readiness { ready: false, reason, seeds_reachable, of };
        }
        Readiness { ready, reason, seeds_reachable, of }
    }

    /// Number of connected seeds.
    pub fn seeds_reachable(&self) -> usize {
        self.seeds.connected()
    }

    /// How long a store request may wait for this replica to catch up with the client's metadata.
    pub fn causal_wait(&self) -> Duration {
        self.cx.config.store.causal_wait
    }

    /// The network, with this peer's latest list of seeds.
    pub fn network(&self) -> &Network {
        &self.cx.config.network
    }

    /// Number of the seed list that `seed` last reported, or of this peer's list if that is higher.
    /// `None` if the seed is not connected.
    pub fn list_at(&self, seed: &Addr) -> Option<u64> {
        let ours = self.cx.config.network.told_number();
        let last = || self.seeds.last_list_of(seed).unwrap_or_default().max(ours);
        self.seeds.is_connected(seed).then(last)
    }

    /// Whether seeds decide about membership.
    pub fn has_seeds(&self) -> bool {
        self.cx.config.network.has_seeds()
    }

    pub fn replica(&self) -> &Replication {
        &self.replica
    }

    #[cfg(feature = "http")]
    pub(crate) fn config(&self) -> &PeerConfig {
        &self.cx.config
    }

    /// Whether this peer suspects a member.
    pub fn suspects(&self, peer: &Addr) -> bool {
        self.detector.is_suspected(peer)
    }

    /// Converts a time of this machine to the wall clock.
    pub fn by_wall(&self, time: Time) -> Time {
        time.shifted(self.cx.ahead)
    }

    pub fn members(&self) -> &Registry {
        &self.cx.members
    }

    /// Addresses of the neighbours.
    pub fn neighbours(&self) -> Vec<Addr> {
        self.cx.neighbours.keys().copied().collect()
    }

    /// The neighbours, each with its connection and whether this peer has opened it.
    pub fn links(&self) -> impl Iterator<Item = (Addr, Conn, bool)> {
        let all = self.cx.neighbours.iter();
        all.map(|(peer, neighbour)| (*peer, neighbour.conn, neighbour.opened_here))
    }

    /// Counters of gossip.
    pub fn counters(&self) -> &Counters {
        self.gossip.plumtree.counters()
    }

    /// Peers whose wall clocks differ from this one's.
    pub fn clocks(&self) -> &Clocks {
        &self.cx.clocks
    }

    /// The messages of gossip, and what was sent over each link.
    pub fn rumors(&self) -> &Plumtree {
        &self.gossip.plumtree
    }

    /// Whether an operator has removed this peer from a network without seeds.
    pub fn is_removed(&self) -> bool {
        self.seedless.is_removed()
    }
}

/// Start, sleep and commands.
impl PeerMachine {
    fn start(&mut self) {
        self.cx.incarnation = self.cx.wall().millis();
        self.gossip.plumtree.start(self.cx.now, self.cx.incarnation);
        if self.cx.config.store.replicates {
            let name = format!("{}@{}", self.cx.me(), self.cx.incarnation);
            self.replica.start(&mut self.cx.turn(), name.into());
        } else {
            self.initial_sync.complete();
        }
        self.detector.probes.awake(self.cx.now);
        self.contact.reset(self.cx.now);
        let (incarnation, tags) = (self.cx.incarnation, self.cx.config.tags.clone());
        self.cx.turn().log(Event::PeerListening { incarnation });
        self.tags.set(&mut self.cx, Vec::new(), tags);
        self.cx.start_pings();
        let first_sync = self.cx.jitter(self.cx.config.sync.sync_interval);
        self.cx.timers.set(Timer::Sync, self.cx.now + first_sync);
        self.start_initial_sync();
        if self.has_seeds() {
            self.seeds.register(&mut self.cx);
        } else {
            self.start_without_seeds();
        }
    }

    fn start_without_seeds(&mut self) {
        self.cx.registered = true;
        match self.cx.config.membership.clone() {
            Membership::Open(contacts) => {
                let known = (contacts, std::mem::take(&mut self.earlier_neighbours));
                self.seedless.start(&mut self.cx, self.replica.store(), known);
            }
            Membership::Fixed(members) => {
                for (at, peer) in (0..).zip(members) {
                    let record = Record::plain(0, Status::Alive, at, Vec::new());
                    self.cx.members.merge(peer, record);
                }
                // A fixed member may never start, so its tags are not waited for.
                self.tags.fetch.complete();
                self.cx.turn().member(MemberEvent::Registered);
            }
            // Without seeds, a vote on membership is impossible. Such settings are refused before
            // the start.
            Membership::Voted => {}
        }
        self.carry();
        self.gossip.choose_place(&mut self.cx, false);
        self.fill_links();
        self.check_caught_up();
    }

    /// Makes requests to the store wait until this replica has the data of others.
    fn start_initial_sync(&mut self) {
        if !self.initial_sync.is_complete() {
            self.initial_sync.begin(&mut self.cx);
            self.replica.hold_requests();
        }
    }

    fn leave(&mut self) {
        if self.cx.leaving {
            return;
        }
        self.cx.leaving = true;
        self.cx.turn().note(Severity::Info, "leaving", Vec::new());
        self.claims.leave(&mut self.cx);
        self.carry();
        self.replica.refuse_blocked_writes(&mut self.cx.turn());
        let timers =
            [Timer::Register, Timer::NextSeed, Timer::Refresh, Timer::FillLinks, Timer::Publish];
        timers.iter().for_each(|timer| self.cx.timers.cancel(timer));
        let links: Vec<Conn> = self.cx.links();
        let paths = self.paths();
        self.gossip.plumtree.hand_over(&mut self.cx.turn());
        self.replica.hand_over(&mut self.cx.turn(), &paths);
        if self.cx.authority() == Authority::Peers {
            Seedless::announce_leave(&mut self.cx, links.clone());
        }
        self.cx.turn().send_many(links, Parting::Leaving);
        if !self.seeds.has_requested() {
            self.stop();
            return;
        }
        self.cx.timers.set(Timer::Leave, self.cx.now + LEAVE_TIMEOUT);
        self.seeds.leave(&mut self.cx);
    }

    fn stop(&mut self) {
        self.calls.stop(&mut self.cx);
        for conn in self.cx.connections.take_all() {
            self.cx.turn().close(conn);
        }
        self.cx.turn().stopped();
    }

    /// Recovers after this process was suspended. It could not receive meanwhile, so every
    /// neighbour's suspect timeout restarts.
    fn wake_up(&mut self, late: Duration) {
        let keys = vec![("for", format!("{}ms", late.as_millis()))];
        self.cx.turn().note(Severity::Warn, "was asleep", keys);
        self.detector.probes.awake(self.cx.now);
        self.contact.reset(self.cx.now);
        self.cx.clocks.pause_after_sleep(self.cx.now);
        let now = self.cx.now;
        self.cx.neighbours.values_mut().for_each(|neighbour| neighbour.heard = now);
        if late > STALE_LINKS {
            // Each new link begins with a comparison, which fetches missing messages.
            self.overlay.unlink_all(&mut self.cx);
            self.carry();
        }
        let links = self.cx.links();
        FailureDetector::ping(&mut self.cx, links);
        self.cx.start_pings();
        self.cx.timers.set(Timer::Refresh, self.cx.now);
    }

    /// Handles a correction of the wall clock by this many milliseconds. The seeds may have refused
    /// this peer because its clock was wrong, so it registers again at once.
    fn clock_corrected(&mut self, by: i64) {
        self.cx.turn().note(Severity::Info, "clock set", vec![("by", offset_words(by))]);
        let is_lasting = |session| matches!(session, Session::Neighbour(_) | Session::Seed(_));
        let conns = self.cx.connections.matching(is_lasting);
        FailureDetector::ping(&mut self.cx, conns);
        if self.has_seeds() && !self.cx.registered {
            self.seeds.register(&mut self.cx);
        }
    }

    fn command(&mut self, command: PeerCommand) {
        match command {
            // The links are being closed, so the write would not reach any other replica.
            PeerCommand::Store { token, request, .. } if self.cx.leaving && request.writes() => {
                self.cx.turn().stored(token, Err(StoreError::Stopped));
            }
            PeerCommand::Store { token, request, seen } => {
                let paths = self.paths();
                self.replica.on_request(&mut self.cx.turn(), token, request, seen, &paths);
            }
            PeerCommand::Publish { token, payload } => {
                let result = if self.cx.leaving {
                    Err(PublishError::Leaving)
                } else if !self.can_keep(self.cx.now, payload.len()) {
                    Err(PublishError::Busy)
                } else {
                    self.gossip.plumtree.publish(&mut self.cx.turn(), payload)
                };
                self.cx.turn().reply(PeerReply::Published { token, result });
            }
            PeerCommand::Follow => self.replica.follow(),
            PeerCommand::Claim { token, request } => {
                let (command, term) = (token, ClaimTerm::Program);
                self.claims.command(&mut self.cx, ClaimCommand::Claim { command, request, term });
            }
            PeerCommand::Release { name, token } => self.claims.release(&mut self.cx, &name, token),
            PeerCommand::CancelClaim { token } => self.claims.cancel(&mut self.cx, token),
            PeerCommand::Claims { token } => self.claims.look(&mut self.cx, token, None, false),
            PeerCommand::Tag(tags) => {
                let links = self.cx.links();
                self.tags.set(&mut self.cx, links, tags);
            }
            PeerCommand::Call { token, to, payload } => {
                let call = CallCommand::Call { token, to, payload, limit: REPLY_TIMEOUT };
                self.calls.command(&mut self.cx, call);
            }
            PeerCommand::TakeCalls => self.calls.is_serving = true,
            PeerCommand::Reply { to, payload } => self.calls.reply(&mut self.cx, to, Ok(payload)),
            PeerCommand::Operate { token, order } => self.operate(token, order),
            PeerCommand::Leave => self.leave(),
            PeerCommand::Configure(read) => self.seeds.configure(&mut self.cx, read.seeds),
        }
    }

    /// Executes an operator's command.
    fn operate(&mut self, token: u64, order: OperatorCommand) {
        let has_peers_decide = self.cx.authority() == Authority::Peers;
        let outcome = match order {
            OperatorCommand::Ask { peer, topic } if peer == self.cx.me() => {
                let list = self.gossip.plumtree.list();
                let holding = inspect::holding(self.cx.now, topic, &self.replica, list);
                self.replica.operated(
                    &mut self.cx.turn(),
                    token,
                    OperatorReply::Asked(Ok(holding)),
                );
                return;
            }
            OperatorCommand::Ask { peer, topic } => {
                if self.inspector.ask(&mut self.cx, token, (peer, topic)) {
                    return;
                }
                OperatorReply::Asked(Err("too many questions are under way".to_owned()))
            }
            OperatorCommand::Sync => OperatorReply::Synced(self.start_sync_round()),
            OperatorCommand::Admit(_) | OperatorCommand::Remove(_) if !has_peers_decide => {
                OperatorReply::NotOurs
            }
            OperatorCommand::Admit(peer) => self.seedless.admit(&mut self.cx, peer),
            OperatorCommand::Remove(peer) => self.seedless.remove(&mut self.cx, peer),
        };
        self.carry();
        self.cx.turn().operated(token, outcome);
    }
}

/// Connections.
impl PeerMachine {
    fn incoming(&mut self, conn: Conn, hello: &Hello) {
        let refused = self.objection(hello);
        self.carry();
        if let Some((reason, others)) = refused {
            self.log_refusal(hello, reason);
            self.cx.turn().refuse(conn, reason, others);
            return;
        }
        // Ignore the clock in a probe, because the sender's address is not verified.
        if hello.purpose != Purpose::Probe {
            let (mut turn, clocks) = self.cx.clocks();
            clocks.observe(&mut turn, hello.from, hello.clock);
        }
        let welcome = Welcome {
            role: Role::Peer,
            from: self.cx.me(),
            incarnation: self.cx.incarnation,
            leaving: self.cx.leaving,
            clock: 0,
            identity: None,
        };
        self.cx.turn().welcome(conn, welcome);
        let (from, since) = (hello.from, self.cx.now);
        match hello.purpose {
            Purpose::Link => {
                let link = (conn, from, hello.incarnation);
                self.overlay.link_up(&mut self.cx, link, false);
            }
            Purpose::Errand => {
                self.cx.insert_short(conn, Session::NoticeReceived { from, since });
            }
            Purpose::Sync => self.gossip.visit(&mut self.cx, (conn, from), false),
            Purpose::Ask => {
                self.cx.insert_short(conn, Session::QuestionReceived { from, since });
            }
            _ => {
                self.seedless.probed();
                self.cx.turn().close(conn);
            }
        }
        self.carry();
        self.cx.connections.set_proven(conn, hello.identity);
    }

    /// Returns why this peer refuses a connection, and which other peers it suggests.
    fn objection(&mut self, hello: &Hello) -> Option<(Refused, Vec<Addr>)> {
        let plain = |reason| (reason, Vec::new());
        match (hello.purpose, hello.role) {
            _ if hello.from == self.cx.me() => Some(plain(Refused::Myself)),
            _ if self.network().objection(hello).is_some() => Some(plain(Refused::SeedList)),
            (Purpose::Probe, _) => None,
            (_, Role::Peer) if !self.can_be(&hello.from, hello.identity) => {
                Some(plain(Refused::WrongIdentity))
            }
            (Purpose::Errand, Role::Peer) => None,
            (Purpose::Link, Role::Peer) => self.overlay.objection(&mut self.cx, hello),
            (Purpose::Sync, Role::Peer) => {
                dissemination::objection_to_sync(&self.cx, hello).map(plain)
            }
            (Purpose::Ask, Role::Peer) => inspect::objection(&self.cx).map(plain),
            _ => Some(plain(Refused::WrongRole)),
        }
    }

    fn log_refusal(&mut self, hello: &Hello, reason: Refused) {
        use Refused::{Myself, SeedList, WrongIdentity, WrongRole};
        // A peer whose settings include its own host name probes itself.
        let is_own_probe = reason == Myself && hello.purpose == Purpose::Probe;
        if matches!(reason, Myself | SeedList | WrongRole | WrongIdentity) && !is_own_probe {
            let keys =
                vec![("from", hello.from.to_string()), ("reason", reason.words().to_owned())];
            let is_logged = self.cx.is_logged(&hello.from);
            let severity = if is_logged { Severity::Warn } else { Severity::Debug };
            self.cx.turn().note(severity, "link refused", keys);
        }
        match (reason, hello.purpose) {
            (Refused::Full, Purpose::Sync) => {
                self.cx.turn().over_limit(Limit::Guests, Some(hello.from))
            }
            (Refused::Full, Purpose::Ask) => {
                self.cx.turn().over_limit(Limit::Inquirers, Some(hello.from))
            }
            _ => {}
        }
    }

    /// Whether a process with this authenticated `identity` may act as `member`. The seeds have
    /// bound the address to the identity that registered it. For a neighbour without a record, the
    /// identity of its link counts.
    fn can_be(&self, member: &Addr, identity: Option<Identity>) -> bool {
        let neighbour = self.cx.neighbours.get(member);
        let linked = neighbour.and_then(|neighbour| self.cx.connections.proven(neighbour.conn));
        linked.is_none_or(|linked| Some(linked) == identity)
            && self.cx.members.alive(member).is_none_or(|record| record.can_be(identity))
    }

    /// Handles the result of a dial.
    fn dial_ended(&mut self, conn: Conn, result: OpenResult) {
        let Some(dial) = self.cx.connections.end_dial(conn) else {
            if result.is_ok() {
                self.cx.turn().close(conn);
            }
            return;
        };
        let (to, _) = dial.to();
        let identity = result.as_ref().ok().and_then(|welcome| welcome.identity);
        let result = match result {
            Ok(welcome) if dial.is_answered_by(&welcome) && self.can_be(&to, welcome.identity) => {
                let (mut turn, clocks) = self.cx.clocks();
                clocks.observe(&mut turn, to, welcome.clock);
                Ok(welcome)
            }
            Ok(_) => {
                self.cx.turn().close(conn);
                Err(OpenError::Garbage)
            }
            Err(error) => Err(error),
        };
        if matches!(dial, Dial::Probe(_) | Dial::Name(_) | Dial::Search(_)) && result.is_ok() {
            self.cx.turn().close(conn);
        }
        let cx = &mut self.cx;
        match dial {
            Dial::Seed(seed) => {
                self.seeds.dial_ended(cx, (conn, seed), result);
                if self.seeds.is_connected(&seed) {
                    self.claims.seed_connected(cx, seed);
                }
            }
            Dial::Link(peer) => self.overlay.dial_ended(cx, (conn, peer), result),
            Dial::Probe(_) => self.detector.probe_ended(cx, (conn, result)),
            Dial::Notice { to, suspect } => {
                self.detector.notice_dial_ended(cx, (conn, to, suspect), result);
            }
            Dial::Sync(peer) => self.gossip.dial_ended(cx, (conn, peer), result),
            Dial::Question { to, token } => {
                self.inspector.dial_ended(cx, (conn, to, token), result);
            }
            Dial::Calls(to) => self.calls.dial_ended(cx, (conn, to), result),
            Dial::Name(name) => self.seedless.name_answered(cx, (name, result)),
            Dial::Search(_) => result.iter().for_each(|welcome| self.seedless.found(cx, welcome)),
        }
        self.carry();
        self.cx.connections.set_proven(conn, identity);
    }

    /// Handles a message. If it does not belong on its connection, only that connection is closed.
    fn received(&mut self, conn: Conn, message: Message) {
        let Some(session) = self.cx.connections.get(conn) else { return };
        let cx = &mut self.cx;
        if let Session::Seed(seed) = session {
            self.seeds.mark_answering(&seed);
            self.contact.seed_answered(cx.now);
        }
        let result = match (session, message) {
            (Session::Neighbour(peer), message) => self.link_received((conn, peer), message),
            (Session::Seed(seed), Message::ToPeer(message)) => {
                self.seeds.received(cx, seed, message)
            }
            (Session::Seed(seed), Message::Claims(message)) => {
                self.claims.received(cx, seed, message)
            }
            (Session::Seed(seed), Message::Ping(number)) => {
                let (mut turn, clocks) = cx.clocks();
                clocks.observe_ping(&mut turn, seed, number);
                self.seeds.send(cx, seed, Message::Pong(number));
                Ok(())
            }
            // The ping followed a correction of this peer's clock, or a silence of the seed.
            (Session::Seed(_), Message::Pong(_)) => Ok(()),
            (
                Session::NoticeSent { to: from, .. } | Session::NoticeReceived { from, .. },
                Message::Detection(message),
            ) => {
                self.detector.received(cx, (conn, from), message);
                Ok(())
            }
            (Session::Sync { .. }, Message::Broadcast(Broadcast::Gossip(gossip))) => {
                self.gossip.gossip_received(cx, conn, gossip)
            }
            (Session::Sync { .. }, Message::AntiEntropy(message)) => {
                self.gossip.sync_received(cx, conn, message)
            }
            (Session::QuestionSent { token, .. }, Message::Inspection(message)) => {
                self.inspector.answer_received(cx, token, message)
            }
            (Session::CallsSent(_), Message::Calls(message)) => {
                self.calls.reply_received(cx, conn, message)
            }
            (
                Session::QuestionReceived { from, .. } | Session::CallsReceived { from, .. },
                Message::Calls(message),
            ) => self.calls.request_received(cx, (conn, from), message),
            (Session::QuestionReceived { .. }, Message::Inspection(message)) => {
                let data = (&mut self.replica, self.gossip.plumtree.list());
                inspect::question_received(cx, data, (conn, message))
            }
            _ => Err(Breach),
        };
        self.carry();
        if result.is_err() {
            self.cx.turn().close_for_breach(conn, session.peer());
            self.connection_lost(conn, false);
        }
    }

    /// Handles a message that arrived over a link.
    fn link_received(
        &mut self,
        (conn, peer): (Conn, Addr),
        message: Message,
    ) -> Result<(), Breach> {
        let cx = &mut self.cx;
        cx.heard(&peer);
        self.contact.reset(cx.now);
        match message {
            Message::Broadcast(message) => return self.broadcast_received((conn, peer), message),
            Message::AntiEntropy(message) => {
                return self.gossip.sync_received(cx, conn, message);
            }
            Message::Tags(message) => {
                return self.tags.received(cx, conn, message);
            }
            Message::StoreSync(message) => return self.store_received(conn, message),
            Message::Members(message) => {
                return self.seedless.received(cx, &self.detector, (conn, peer), message);
            }
            Message::Detection(message) => self.detector.received(cx, (conn, peer), message),
            Message::Parting(message) => {
                match message {
                    Parting::Leaving => {
                        let neighbour = cx.neighbours.get(&peer);
                        let incarnation = neighbour.map(|neighbour| neighbour.incarnation);
                        self.detector.departs(cx, peer, incarnation);
                    }
                    Parting::Unlink => {}
                }
                self.cx.turn().close(conn);
                self.connection_lost(conn, false);
            }
            Message::Ping(number) => {
                let (mut turn, clocks) = cx.clocks();
                clocks.observe_ping(&mut turn, peer, number);
                cx.turn().send(conn, Message::Pong(number));
            }
            Message::Pong(number) => {
                self.tags.fetch.pong_received(cx.now, conn);
                let sent = Time::from_micros(number).shifted(cx.ahead.saturating_neg());
                if sent <= cx.now && sent >= cx.clock_set {
                    let round_trip = cx.now.since(sent);
                    self.gossip.add_round_trip(cx, (conn, peer), round_trip);
                }
            }
            Message::ToSeed(_)
            | Message::ToPeer(_)
            | Message::Council(_)
            | Message::Reconfiguration(_)
            | Message::Claims(_)
            | Message::Calls(_)
            | Message::Inspection(_) => return Err(Breach),
        }
        Ok(())
    }

    /// Handles the end of a connection. `unexpected` if neither side closed it on purpose.
    fn connection_lost(&mut self, conn: Conn, unexpected: bool) {
        let cx = &mut self.cx;
        match cx.connections.remove(conn) {
            Some(Session::Neighbour(peer)) => self.overlay.link_down(cx, (conn, peer), unexpected),
            Some(Session::Seed(seed)) => self.seeds.connection_lost(cx, (conn, seed)),
            Some(Session::Sync { .. }) => self.gossip.plumtree.link_down(conn),
            Some(Session::QuestionSent { token, .. }) => {
                self.inspector.failed(cx, token, "it hung up without an answer");
            }
            Some(Session::CallsSent(_) | Session::CallsReceived { .. }) => {
                self.calls.connection_lost(cx, conn, "it hung up without an answer");
            }
            Some(
                Session::NoticeSent { .. }
                | Session::NoticeReceived { .. }
                | Session::QuestionReceived { .. },
            )
            | None => {}
        }
        self.carry();
    }

    /// Closes one-off sessions that have exceeded `MAX_SHORT_SESSION`.
    fn close_overdue(&mut self) {
        let (overdue, next) = self.cx.connections.overdue(self.cx.now);
        for conn in overdue {
            self.cx.turn().close(conn);
            self.connection_lost(conn, false);
        }
        if let Some(next) = next {
            self.cx.timers.set_earlier(Timer::CloseOverdue, next);
        }
    }
}

/// Timers.
impl PeerMachine {
    fn fire(&mut self, timer: Timer) {
        let cx = &mut self.cx;
        match timer {
            Timer::Register => self.seeds.register(cx),
            Timer::NextSeed => self.seeds.ask_next_seed(cx),
            Timer::SeedRequest(request) => self.seeds.request_timed_out(cx, request),
            Timer::Refresh => self.seeds.refresh(cx),
            Timer::ReportLinks => self.seeds.report_links(cx),
            Timer::Distance => self.gossip.choose_place(cx, true),
            Timer::FillLinks => self.fill_links(),
            Timer::Publish => self.gossip.publish_own(cx),
            Timer::Ping => self.ping_round(),
            Timer::Contact => self.contact.check(cx, &mut self.seeds),
            Timer::Silence(peer) => self.detector.check_silence(cx, peer),
            Timer::Suspicion(peer) => self.detector.follow_up(cx, peer),
            Timer::ProbeAgain(peer) => self.detector.probes.again(cx, peer),
            Timer::ProbeLost(peer) => self.detector.probe_lost(cx, peer),
            Timer::Farewell(peer) => self.overlay.farewell_over(cx, peer),
            Timer::Sync => {
                self.start_sync_round();
            }
            Timer::Question(token) => self.inspector.failed(cx, token, "no answer in time"),
            Timer::Calls => self.calls.wake(cx),
            Timer::Leave => self.stop(),
            Timer::Claims => self.claims.wake(cx),
            Timer::First | Timer::InitialSync => self.check_caught_up(),
            Timer::CloseOverdue => self.close_overdue(),
            Timer::FindNames => self.seedless.find_names(cx),
            Timer::Search => self.seedless.search(cx),
            // Each turn ends with that check.
            Timer::Tags => {}
        }
        self.carry();
    }

    /// Runs all work that is due once in a ping interval. It runs together, so that an idle peer
    /// rarely wakes up.
    fn ping_round(&mut self) {
        let interval = self.cx.config.detection.ping_interval;
        self.cx.timers.set(Timer::Ping, self.cx.now + interval);
        let cx = &mut self.cx;
        FailureDetector::watch_silent_neighbours(cx);
        self.gossip.plumtree.uplink.repeat_marks(&mut cx.turn());
        self.seeds.check_quorum(cx);
        self.contact.check(cx, &mut self.seeds);
        self.overlay.unlink_unregistered(cx);
        self.carry();
        if self.cx.authority() == Authority::Peers && !self.is_removed() && !self.cx.leaving {
            self.check_caught_up();
            self.detector.forget_started(&self.cx.members);
            self.seedless.call_lost(&mut self.cx);
            self.carry();
        }
        let cx = &mut self.cx;
        if cx.is_scale_free() {
            SeedClient::refresh_with_pings(cx);
            cx.fire_with_pings(&Timer::Sync, cx.config.sync.sync_interval);
            FailureDetector::ping_neighbours(cx);
            self.detector.probe_random_member(cx);
        } else {
            FailureDetector::ping_silent_neighbours(cx);
        }
        self.detector.probe_random_suspect(cx);
    }
}

/// Turns.
impl PeerMachine {
    /// Handles a command about direct requests, as [`Machine::handle`] does with other inputs.
    pub(crate) fn handle_call(
        &mut self,
        now: Time,
        command: CallCommand,
        effects: &mut Vec<EffectOf<Self>>,
    ) {
        self.run_turn(now, effects, |peer| peer.calls.command(&mut peer.cx, command));
    }

    /// Runs `act`, and then all timers that are due.
    fn run_turn(
        &mut self,
        now: Time,
        effects: &mut Vec<EffectOf<Self>>,
        act: impl FnOnce(&mut Self),
    ) {
        self.cx.now = now;
        let first_effect = effects.len();
        std::mem::swap(&mut self.cx.effects, effects);
        let has_started = self.cx.incarnation > 0;
        // After a suspension, queued messages are stale and silence proves nothing. So handle the
        // wake-up before the input.
        if let Some(due) = self.cx.timers.next()
            && now.since(due) > ASLEEP
            && has_started
        {
            self.wake_up(now.since(due));
        }
        act(self);
        self.carry();
        while let Some((_, timer)) = self.cx.timers.due(now) {
            self.fire(timer);
        }
        if !self.knows_members() && self.has_member_list() {
            self.tags.check_fetch(&mut self.cx);
        }
        let cx = &mut self.cx;
        let turn = &mut PeerTurn { now, ahead: cx.ahead, effects: &mut cx.effects };
        self.gossip.plumtree.tick(turn, &mut cx.rng);
        if let Some((conn, avoided)) = self.gossip.plumtree.take_hanging_parent() {
            self.cx.hangs(conn, avoided);
            self.carry();
        }
        if self.replica.wake_at().is_some_and(|at| at <= now) {
            let (me, members) = (self.cx.me(), self.cx.members.clone());
            let is_member = |at: SocketAddr| me == at.into() || members.lives_on(&at.into());
            let taken = |it: &Replication| (it.counters().snapshots, it.counters().received);
            let before = taken(&self.replica);
            let paths = self.paths();
            self.replica.tick(&mut self.cx.turn(), &paths, is_member);
            if taken(&self.replica) != before {
                self.check_caught_up();
                self.carry();
            }
        }
        self.control_flow(first_effect);
        std::mem::swap(&mut self.cx.effects, effects);
    }

    fn input(&mut self, input: Input<PeerCommand>) {
        match input {
            Input::Start => self.start(),
            Input::Incoming { conn, hello } => self.incoming(conn, &hello),
            Input::Opened { conn, welcome } => self.dial_ended(conn, Ok(welcome)),
            Input::OpenFailed { conn, error } => self.dial_ended(conn, Err(error)),
            Input::Received { conn, message } => self.received(conn, message),
            Input::Closed { conn } => self.connection_lost(conn, true),
            Input::Congested { conn } if self.cx.connections.carries_calls(conn) => {
                self.calls.congested(conn)
            }
            Input::Relieved { conn } if self.cx.connections.carries_calls(conn) => {
                self.calls.relieved(&mut self.cx, conn)
            }
            Input::Congested { conn } => {
                self.gossip.plumtree.set_congested(conn, true);
                self.replica.set_congested(conn, true);
            }
            Input::Relieved { conn } => {
                self.gossip.plumtree.set_congested(conn, false);
                self.replica.set_congested(conn, false);
                self.gossip.plumtree.begin_sync(&mut self.cx.turn(), conn, true);
                // Only links carry messages of the store.
                if self.cx.connections.is_link(conn) {
                    self.replica.begin_sync(&mut self.cx.turn(), conn);
                }
            }
            Input::Tick => {}
            Input::Persisted { batch } => {
                let paths = self.paths();
                self.replica.persisted(&mut self.cx.turn(), batch, &paths);
            }
            Input::Command(command) => self.command(command),
        }
    }
}

impl Machine for PeerMachine {
    type Command = PeerCommand;
    type Reply = PeerReply;
    type Change = StoreChange;

    fn handle(
        &mut self,
        now: Time,
        input: Input<Self::Command>,
        effects: &mut Vec<EffectOf<Self>>,
    ) {
        self.run_turn(now, effects, |peer| peer.input(input));
    }

    fn set_clock(&mut self, now: Time, ahead: i64, effects: &mut Vec<EffectOf<Self>>) {
        let by = ahead.saturating_sub(std::mem::replace(&mut self.cx.ahead, ahead));
        self.cx.clock_set = now;
        self.cx.clocks.own_clock_set(by / 1_000);
        if by.unsigned_abs() >= MIN_CLOCK_CORRECTION && self.cx.incarnation > 0 {
            self.cx.now = now;
            std::mem::swap(&mut self.cx.effects, effects);
            self.clock_corrected(by / 1_000);
            self.carry();
            std::mem::swap(&mut self.cx.effects, effects);
        }
    }

    fn set_disk_room(&mut self, room: DiskRoom) {
        self.replica.set_disk_room(room);
    }

    fn arriving(&mut self, now: Time, conn: Conn, effects: &mut Vec<EffectOf<Self>>) {
        self.run_turn(now, effects, |peer| peer.part_arrived(conn));
    }

    fn wake_at(&self) -> Option<Time> {
        let (gossip, store) = (self.gossip.plumtree.wake_at(), self.replica.wake_at());
        [self.cx.timers.next(), gossip, store].into_iter().flatten().min()
    }
}

#[cfg(test)]
mod tests;
