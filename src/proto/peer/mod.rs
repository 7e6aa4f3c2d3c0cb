//! The peer machine: it registers with the seeds, links up, gossips, watches its neighbours, and
//! keeps a replica of the store (docs/architecture.md).
//!
//! It is made of parts. Each owns its state, handles its own messages and timers, and reports facts
//! as a `PeerEvent`. A method that reads another part has it as an argument.
//!
//! | part | job |
//! | --- | --- |
//! | `membership` | whether this peer belongs to the network, and which others do |
//! | `overlay` | which links to hold |
//! | `pings`, `failure_detector` | signs of life; from a suspicion to a death |
//! | `tree`, `sync_rounds` | the parent in the tree of gossip; when to compare with which peers |
//! | `own_messages` | the messages that a peer generates itself |
//! | `data_state` | whether the replica has the data of the others: when it serves, and when it is ready |
//! | `peer_states`, `copies`, `hand_over` | which neighbours stay, and which writes they have; what a stop passes on |
//! | `copy_rule`, `copy_waits`, `copy_backlog` | which replicas count as copies; when a write is confirmed; the pace of writers |
//! | `leave_hand_over` | without seeds: which members that stay have this peer's leave |
//! | `inspect`, `poll_relay` | requests for the data of other peers, over new connections or over the links |
//! | `tag_table` | the tags of all members |
//! | `tag_fetch`, `waiting_tags` | when a starting peer has the tags; which the program sees |
//! | `member_needs` | the signatures and the form of metadata that some member needs of all |
//! | `lag` | whether this peer is behind, or has a slow disk |
//! | `member_watch` | the changes of members, for a host that follows them |
//! | `claims` | the names that this peer holds or waits for |
//! | `calls` | direct requests between programs |
//! | `order` | when messages, requests, tags and grants are given to the program |
//!
//! Outside this folder, `gossip` spreads messages, `kv` keeps the store, and `proto::flow` measures
//! the links for both. All parts work with the `context`, which has the `connections`.
//!
//! This file runs a turn and its timers. `commands` and `inputs` pass each input to its part, and
//! `reactions` each event. `flow` shares the room on the links between gossip and the store.
//! `custody` connects the parts that keep data safe, `deliveries` those that serve the program in
//! order, and `holder_store` the claims with the store. `readiness` lists the conditions for being
//! ready, and `reverts` finds out that this process was put back to an earlier state.

mod calls;
mod claims;
mod commands;
mod connections;
mod context;
mod copies;
mod copy_backlog;
mod copy_rule;
mod copy_waits;
mod custody;
mod data_state;
mod deliveries;
mod event;
mod failure_detector;
mod flow;
mod hand_over;
mod holder_store;
mod inputs;
mod inspect;
mod lag;
mod leave_hand_over;
mod member_needs;
mod member_watch;
mod membership;
mod order;
mod overlay;
mod own_delay;
mod own_messages;
mod peer_states;
mod pings;
mod poll_relay;
mod reactions;
mod readiness;
mod reverts;
mod sync_rounds;
mod tag_fetch;
mod tag_table;
mod tree;
mod waiting_tags;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::SmallRng;

use self::calls::DirectCalls;
use self::claims::PeerClaims;
use self::connections::Session;
use self::context::Context;
use self::copies::KnownCopies;
use self::copy_waits::CopyWaits;
use self::data_state::DataState;
use self::failure_detector::FailureDetector;
use self::hand_over::HandOver;
use self::holder_store::HolderRequest;
use self::inspect::Inspector;
use self::lag::Lag;
use self::leave_hand_over::LeaveHandOver;
use self::member_needs::MemberNeeds;
use self::member_watch::MemberWatch;
use self::membership::authority::Authority;
use self::membership::identity_conflicts::IdentityConflicts;
use self::membership::lifecycle::Lifecycle;
use self::membership::lineage::Lineage;
use self::membership::list_exchange::{Absence, ListExchange};
use self::membership::silence::SilenceWatch;
use self::order::DeliveryOrder;
use self::overlay::Overlay;
use self::overlay::neighbours::Neighbour;
use self::own_messages::OwnMessages;
use self::peer_states::PeerStates;
use self::pings::{Pings, ping};
use self::sync_rounds::{Round, SyncRounds};
use self::tag_table::TagTable;
use self::tree::Tree;
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::identity::Identity;
use crate::proto::base::signature::Signer;
use crate::proto::base::time::{Time, offset_words};
use crate::proto::base::timers::{Alarm, earliest};
use crate::proto::flow::{Flow, LARGE};
use crate::proto::gossip::Counters;
use crate::proto::gossip::plumtree::Plumtree;
use crate::proto::kv::replica::Replication;
use crate::proto::kv::request::StoreChange;
use crate::proto::kv::store::StoreState;
use crate::proto::machine::Conn;
use crate::proto::machine::clock_skew::Clocks;
use crate::proto::machine::commands::{PeerCommand, ReplyTo, ToHost};
use crate::proto::machine::config::PeerConfig;
use crate::proto::machine::event::CostlyLines;
use crate::proto::machine::event::Severity;
use crate::proto::machine::interface::{EffectOf, Input, StateMachine};
use crate::proto::machine::network::Network;
use crate::proto::machine::network::notes::SeedNotes;
use crate::proto::membership::registry::Registry;
use crate::proto::membership::tags::TagMap;
use crate::proto::message::Envelope;
use crate::proto::message::slowness::Slowness;

pub use self::membership::shared_members::SharedMembers;
pub use crate::proto::machine::readiness::Readiness;

/// Minimum correction of the wall clock, in microseconds, after which neighbours and seeds are sent
/// the new time. They may have logged a warning about this clock.
const MIN_CLOCK_CORRECTION: u64 = 1_000_000;
/// A timer that fires this late means that the process was asleep: suspended or starved of CPU.
const ASLEEP: Duration = Duration::from_millis(1_000);
/// Duration of a sleep after which this peer closes its links. The age in buffered messages would
/// be wrong, and the other sides closed the links long ago.
const STALE_LINKS: Duration = Duration::from_secs(600);

/// The whole protocol of one peer, as a state machine without I/O.
///
/// The machine has no socket, file, clock or thread. A host owns those: `node::host` on tokio, the
/// simulator in tests, or the adapter for Maelstrom. Given the same `rng_seed`, inputs and times,
/// the machine returns the same effects, which is why a simulated failure can be replayed. An
/// application normally uses `Peer`, which comes with a host.
///
/// # Driving it
///
/// Create the machine with `new`, add the store from disk with `recovered`, and pass `Input::Start`
/// as the first input. Then repeat these steps until the machine returns `Effect::Stopped`:
///
/// 1. Wait for an input: a message, a connection that has opened or closed, a finished disk write,
///    or a command of the program. If the time of `wake_at` comes first, the input is
///    `Input::Tick`.
/// 2. Call `StateMachine::handle` with the input and the current time. One such call is a turn
///    (`machine::turn`).
/// 3. Carry out the effects in their order. `Effect::Open` and `Effect::Persist` only start their
///    work, and the host reports the outcome later, as another input.
/// 4. Read `wake_at` again, because any input may have moved the next timer.
///
/// A turn never waits. A client's write, for example, takes two turns, and the machine handles
/// other inputs in between:
///
/// ```text
/// input                       effects
/// Command(put "colour")       Persist { batch: 7, .. }
/// Received(a ping)            Send(the pong)
/// Persisted { batch: 7 }      Reply(the write is stored), and the write goes to the neighbours
/// ```
///
/// # Inside a turn
///
/// The input goes to the part that owns its subject. That part reports what it has found as a
/// `PeerEvent`, and `react` passes each event to the other parts that depend on it. When a link
/// breaks, for example, the overlay reports `LinkDown`. In reaction the tree chooses a parent
/// again, the failure detector checks on that neighbour, and the overlay looks for a replacement.
/// Due timers run next. `finish_turn` then does the work that any input may have made
/// possible, such as a delivery that was waiting for a write.
///
/// # What a host must get right
///
/// The time must never go back. A correction of the wall clock is reported with `Input::ClockSet`
/// instead. `Input::Persisted` must mean that the batch survives a power cut, because the machine
/// then confirms its writes to clients. A late tick is safe: if a timer is overdue by more than
/// `ASLEEP`, the machine assumes that its own process was suspended, and does not blame its
/// neighbours for the silence.
#[derive(Debug)]
pub struct PeerMachine {
    cx: Context,
    lifecycle: Lifecycle,
    authority: Authority,
    silence: SilenceWatch,
    identity_conflicts: IdentityConflicts,
    overlay: Overlay,
    pings: Pings,
    detector: FailureDetector,
    flow: Flow,
    gossip: Plumtree,
    tree: Tree,
    sync_rounds: SyncRounds,
    own_messages: OwnMessages,
    replica: Replication,
    /// Whether the store was read from a disk, on which it outlasts this process.
    has_disk: bool,
    /// Whether this process takes the store to another address.
    keeps_store: bool,
    /// The time of `next_timer` at the end of the last turn.
    next_due: Option<Time>,
    data: DataState,
    states: PeerStates,
    needs: MemberNeeds,
    copies: KnownCopies,
    copy_waits: CopyWaits,
    lag: Lag,
    /// Set from the command to stop until the leave.
    hand_over: Option<HandOver>,
    /// Without seeds: set from the end of the hand-over until members that stay have the leave.
    leave_hand_over: Option<LeaveHandOver>,
    inspector: Inspector,
    ways_back: poll_relay::WaysBack,
    claims: PeerClaims,
    /// The requests of holders to the store that wait for a poll of the members.
    holder_requests: Vec<HolderRequest>,
    tags: TagTable,
    /// When the uplink may have room for an offer.
    next_offer: Alarm,
    member_watch: Option<MemberWatch>,
    calls: DirectCalls,
    order: DeliveryOrder,
}

/// Methods for embedding programs.
impl PeerMachine {
    /// The tags of a member. None if it has none.
    pub fn tags_of(&self, member: &Addr) -> Option<&TagMap> {
        self.tags.of(&self.cx.members, member)
    }

    /// As [`tags_of`](Self::tags_of), but a former member has the tags that it had at its end.
    pub(crate) fn last_tags_of(&self, member: &Addr) -> Option<&TagMap> {
        self.tags.last_of(&self.cx.members, member)
    }

    /// Whether this peer has received the list of members and their tags since its start. Until
    /// then [`members`](Self::members) and [`tags_of`](Self::tags_of) may lack some.
    pub fn knows_members(&self) -> bool {
        self.tags.is_fetched()
    }

    fn has_member_list(&self) -> bool {
        self.authority.has_member_list(&self.cx, &self.data)
    }

    /// Reports the changes of members from the end of the next turn on.
    pub(crate) fn follow_members(&mut self) {
        self.member_watch.get_or_insert_default();
    }

    /// Whether this peer has received the command to stop.
    pub(crate) fn is_stopping(&self) -> bool {
        self.cx.own.is_stopping()
    }

    /// Whether this peer has handed its data over, and has begun its leave.
    #[cfg(feature = "durable")]
    pub(crate) fn is_leaving(&self) -> bool {
        self.cx.own.is_leaving()
    }

    /// Whether the caller of a direct request can still get the reply.
    pub(crate) fn is_reply_awaited(&self, to: ReplyTo) -> bool {
        self.calls.is_awaited(&self.cx, to)
    }

    /// Number of addresses that this peer names, and at which a peer of another network runs.
    pub fn contacts_apart(&self) -> usize {
        self.authority.seedless().map_or(0, |seedless| seedless.contacts_apart(&self.cx))
    }

    /// The fencing token of this peer's claim on `name`. None if this peer does not hold that
    /// claim.
    pub fn claim_token(&self, name: &str) -> Option<u64> {
        self.claims.token_of(name).map(|token| token.0)
    }

    /// The claims that this peer holds at `now`, each as its name and fencing token.
    #[cfg(test)]
    pub(crate) fn claims_held(&self, now: Time) -> impl Iterator<Item = (&Arc<str>, u64)> {
        self.claims.held(now).map(|(name, token)| (name, token.0))
    }

    /// Number of this peer's claims that hold their name, and of those that wait.
    pub fn claim_counts(&self) -> (usize, usize) {
        self.claims.counts()
    }

    #[cfg(feature = "planted")]
    #[must_use]
    pub fn with_claim_flaw(mut self, flaw: crate::proto::base::planted::ClaimFlaw) -> Self {
        self.claims.plant(flaw);
        self
    }

    #[cfg(feature = "planted")]
    #[must_use]
    pub fn with_order_flaw(mut self, flaw: crate::proto::base::planted::OrderFlaw) -> Self {
        self.order.planted_flaw = flaw;
        self
    }

    /// Creates a peer. `rng_seed` is the only source of its random choices.
    pub fn new(config: PeerConfig, rng_seed: u64) -> Self {
        Self {
            lifecycle: Lifecycle::default(),
            authority: Authority::new(&config),
            silence: SilenceWatch::default(),
            identity_conflicts: IdentityConflicts::default(),
            overlay: Overlay::default(),
            pings: Pings::default(),
            detector: FailureDetector::default(),
            flow: Flow::default(),
            gossip: Plumtree::new(&config),
            tree: Tree::default(),
            sync_rounds: SyncRounds::default(),
            own_messages: OwnMessages::default(),
            replica: Replication::new(StoreState::new("".into()), config.store.clone()),
            has_disk: false,
            keeps_store: false,
            next_due: None,
            data: DataState::default(),
            states: PeerStates::default(),
            needs: MemberNeeds::default(),
            copies: KnownCopies::default(),
            copy_waits: CopyWaits::default(),
            lag: Lag::default(),
            hand_over: None,
            leave_hand_over: None,
            inspector: Inspector::default(),
            ways_back: poll_relay::WaysBack::new(),
            claims: PeerClaims::default(),
            holder_requests: Vec::new(),
            tags: TagTable::default(),
            next_offer: Alarm::default(),
            member_watch: None,
            calls: DirectCalls::default(),
            order: DeliveryOrder::default(),
            cx: Context::new(config, SmallRng::seed_from_u64(rng_seed)),
        }
    }

    /// Makes the peer sign its messages, and accept only messages that their origins have signed.
    #[must_use]
    pub fn signing(mut self, signer: Arc<dyn Signer>) -> Self {
        if let Authority::Seeds(seeds) = &mut self.authority {
            seeds.lists.sign_with(Arc::clone(&signer));
        }
        self.gossip.author.sign_with(Some(signer));
        self
    }

    /// Continues with the notes and the pinned identities from before a restart, the oldest pin
    /// first.
    #[must_use]
    pub fn recalling(
        mut self,
        notes: Option<SeedNotes>,
        pins: impl IntoIterator<Item = (Addr, Identity)>,
    ) -> Self {
        if let Authority::Seeds(seeds) = &mut self.authority {
            seeds.recall(&mut self.cx, notes, pins);
        }
        self
    }

    /// Shares the reports of seeds with other peers of this process. This saves memory and time in
    /// a simulation of many peers.
    #[must_use]
    pub fn sharing(mut self, with: &SharedMembers) -> Self {
        if let Authority::Seeds(seeds) = &mut self.authority {
            seeds.share(with.clone());
        }
        self
    }

    /// Starts with the replica of the store that was on disk.
    #[must_use]
    pub fn recovered(mut self, store: StoreState) -> Self {
        self.replica = Replication::new(store, self.cx.config.store.clone());
        self.has_disk = true;
        self
    }

    /// Starts with a store that ends with this process, as that of a peer without a disk does.
    #[must_use]
    pub fn carrying(self, store: StoreState) -> Self {
        Self { has_disk: false, ..self.recovered(store) }
    }

    /// Restores the neighbours from before a restart. Without seeds the peer dials them at startup,
    /// in addition to the peers in its settings.
    #[must_use]
    pub fn linked_before(mut self, neighbours: Vec<Addr>) -> Self {
        if let Authority::Peers(seedless) = &mut self.authority {
            seedless.set_earlier_neighbours(neighbours);
        }
        self
    }

    /// The present and former members in a text for [`with_lineage`](Self::with_lineage). The error
    /// describes the damage.
    #[cfg(feature = "durable")]
    pub(crate) fn members_in_lineage(text: &str) -> Result<Vec<Addr>, String> {
        Ok(Lineage::from_text(text)?.take_remembered())
    }

    /// Restores the [`lineage`](Self::lineage) from before a restart.
    #[must_use]
    pub fn with_lineage(mut self, text: &str) -> Self {
        self.cx.lineage = Lineage::from_text(text).unwrap_or_default();
        self
    }

    /// The text that identifies this peer's network without seeds. A host keeps it with the store.
    pub fn lineage(&self) -> String {
        self.cx.lineage.to_text(&self.cx.members)
    }

    /// When this run of the peer began. Unlike the incarnation, it never changes.
    pub fn started(&self) -> Time {
        self.lifecycle.started()
    }

    pub fn incarnation(&self) -> Incarnation {
        self.cx.own.incarnation()
    }

    /// Whether a quorum of seeds has accepted this incarnation.
    pub fn is_registered(&self) -> bool {
        self.cx.own.is_registered()
    }

    /// Number of connected seeds.
    pub fn seeds_reachable(&self) -> usize {
        self.authority.seeds().map_or(0, |seeds| seeds.connections().connected())
    }

    /// How long a store request may wait for this replica to catch up with the client's metadata.
    pub fn causal_wait(&self) -> Duration {
        self.cx.config.store.causal_wait
    }

    /// The network, with this peer's latest list of seeds.
    pub fn network(&self) -> &Network {
        &self.cx.config.network
    }

    pub(crate) fn suspect_timeout(&self) -> Duration {
        self.cx.config.detection.suspect_timeout
    }

    /// Number of the seed list that `seed` last reported, or else of this peer's list.
    /// `None` if the seed is not connected.
    pub fn list_at(&self, seed: &Addr) -> Option<u64> {
        let seeds = self.authority.seeds()?;
        if !seeds.connections().is_connected(seed) {
            return None;
        }

        let own_number = self.cx.config.network.told_number();
        Some(seeds.lists.last_list_of(seed).unwrap_or(own_number))
    }

    /// Whether seeds decide about membership.
    pub fn has_seeds(&self) -> bool {
        self.cx.config.network.has_seeds()
    }

    pub fn replica(&self) -> &Replication {
        &self.replica
    }

    /// Whether this peer suspects a member.
    pub fn suspects(&self, peer: &Addr) -> bool {
        self.detector.is_suspected(peer)
    }

    /// Converts a time of this machine to the wall clock.
    pub(crate) fn by_wall(&self, time: Time) -> Time {
        time.shifted(self.cx.ahead())
    }

    pub fn members(&self) -> &Registry {
        &self.cx.members
    }

    /// A number that rises whenever the addresses in the lineage may have changed.
    #[cfg(feature = "durable")]
    pub(crate) fn lineage_revision(&self) -> u64 {
        self.cx.members.revision() + self.cx.lineage.unheard_revision()
    }

    /// Addresses of the neighbours.
    pub fn neighbours(&self) -> Vec<Addr> {
        self.cx.neighbours.keys().copied().collect()
    }

    pub(crate) fn address(&self) -> Addr {
        self.cx.me()
    }

    /// The round trips to the neighbours, as far as they are known.
    pub(crate) fn round_trips(&self) -> impl Iterator<Item = (Addr, Duration)> {
        self.cx.neighbours.iter().filter_map(|(peer, link)| Some((*peer, link.round_trip()?)))
    }

    /// The smoothed time between a ping to this neighbour and its answer.
    pub fn round_trip_to(&self, neighbour: Addr) -> Option<Duration> {
        self.cx.neighbours.get(&neighbour)?.measured.smoothed()
    }

    /// Whether the other side of a link reads too slowly.
    pub(crate) fn is_congested(&self, conn: Conn) -> bool {
        self.flow.uplink.is_congested(conn)
    }

    /// The neighbours, each with its connection and whether this peer has opened it.
    pub fn links(&self) -> impl Iterator<Item = (Addr, Conn, bool)> {
        let neighbours = self.cx.neighbours.iter();
        neighbours.map(|(peer, neighbour)| (*peer, neighbour.conn, neighbour.opened_here))
    }

    /// Time by which this peer is behind the writes or messages of its neighbours.
    pub fn lag(&self) -> Duration {
        self.lag.behind
    }

    /// The members that lag, or have a slow disk.
    pub fn slow_members(&self, now: Time) -> Vec<(Addr, Slowness)> {
        self.cx
            .slow_members
            .all(now)
            .filter(|(peer, _)| self.cx.members.alive(peer).is_some())
            .collect()
    }

    /// Counters of gossip.
    pub fn counters(&self) -> &Counters {
        self.gossip.counters()
    }

    /// Peers whose wall clocks differ from this one's.
    pub(crate) fn clocks(&self) -> &Clocks {
        self.cx.clocks()
    }

    /// The messages of gossip, and what was sent over each link.
    pub fn rumors(&self) -> &Plumtree {
        &self.gossip
    }

    /// Whether an operator has removed this peer from a network without seeds.
    pub(crate) fn is_removed(&self) -> bool {
        let absence = self.authority.seedless().and_then(|seedless| seedless.exchange.absence());
        absence == Some(Absence::Removed)
    }
}

/// The parts that have timers. Timers due at the same time fire in this order.
#[derive(Clone, Copy, Debug)]
enum Part {
    Authority,
    Tree,
    Overlay,
    OwnMessages,
    Pings,
    Silence,
    Detector,
    SyncRounds,
    Inspector,
    Order,
    Calls,
    Claims,
    Connections,
    Data,
    Needs,
    CopyWaits,
    HandOver,
    LeaveHandOver,
    Tags,
    Flow,
    Lag,
}

/// The messages that were logged.
impl PeerMachine {
    /// Chooses the costly lines that this peer logs.
    pub(crate) fn logging(mut self, lines: CostlyLines) -> Self {
        self.gossip.deliveries.origins_level = lines.origins_level;
        self.gossip.logs_copies = lines.has_copies;
        self.replica.logs_writes = lines.has_writes;
        self
    }

    /// Takes the result of [`logged_text`](Self::logged_text) from the last run, if there is one.
    #[cfg_attr(not(feature = "durable"), allow(dead_code))]
    pub(crate) fn with_logged(mut self, text: Option<&str>) -> Self {
        if let Some(text) = text {
            self.gossip.deliveries.logged.read(text);
        }
        self
    }

    #[cfg_attr(not(feature = "durable"), allow(dead_code))]
    pub(crate) fn logged_text(&self) -> String {
        self.gossip.deliveries.logged.to_text(self.cx.now(), &self.gossip.list)
    }
}

/// Turns and timers.
impl PeerMachine {
    /// Runs one turn: handles an input, then all timers that are due, and then the work that either
    /// may have made possible.
    fn run_turn(&mut self, input: Input<PeerCommand>) {
        let now = self.cx.now();

        // A lock may be won or released in this turn, so the claims need the state of the replica.
        self.claims.follow_replica(&mut self.replica, self.data.is_synced());

        // An overdue timer shows how long this process has had to wait for a processor.
        let late = match self.next_due {
            Some(due) if self.cx.own.has_started() => now.since(due),
            _ => Duration::ZERO,
        };
        self.cx.own_delay.add(now, late);

        // After a suspension, queued messages are stale and silence proves nothing. So handle the
        // wake-up before the input.
        if late > ASLEEP {
            self.step(|peer| peer.wake_up(late));
        }

        // Messages come by the thousand, so their turns run timers only if one was due before. A
        // timer that such a message sets to now gets a turn of its own.
        let is_publishing = is_publish_command(&input);
        let gossip_bytes = received_gossip_bytes(&input);
        let is_message = is_publishing || gossip_bytes.is_some();
        let is_small_message = gossip_bytes.is_some_and(|bytes| bytes < LARGE);
        let runs_timers = !is_message || self.next_due.is_some_and(|due| due <= now);

        self.step(|peer| peer.input(input));

        // Messages that are published in a row form a burst, which is signed and sent as a whole.
        if !is_publishing {
            self.gossip.send_due_burst(&mut self.cx.turn(), &mut self.flow);
        }

        while runs_timers
            && let Some((due, part)) = self.next_timer()
            && due <= now
        {
            self.step(|peer| peer.wake(part));
        }

        self.finish_turn(is_small_message);
    }

    /// Does the work that any input or timer may have made possible. Each step needs what the one
    /// before may have done in this turn.
    fn finish_turn(&mut self, was_small_message: bool) {
        // Gossip and the store apply what is due.
        self.step(Self::tick);

        // Deliveries to the program, and store requests under a lock, may have waited for that
        // data.
        self.step(|peer| peer.with_order(DeliveryOrder::end_turn));
        self.step(Self::serve_waiting_holders);

        // The replica may be synced now. Without seeds that can also complete the member list,
        // which a starting peer needs before it checks whether it has all tags.
        self.step(Self::check_data);
        self.step(Self::check_tags);

        // The neighbours are sent the resulting state.
        self.step(Self::tick_custody);

        // The room on the links is shared last, when all payloads are known. If this turn's input
        // was a small published message, that may be put off, because such messages come by the
        // thousand.
        self.control_flow(was_small_message);

        if cfg!(debug_assertions) {
            self.assert_invariants();
        }
    }

    /// Asserts what has to hold between the parts at the end of a turn.
    fn assert_invariants(&self) {
        let cx = &self.cx;
        debug_assert!(cx.neighbours.len() <= cx.config.topology.max_links, "too many links");
        debug_assert_eq!(self.authority.seeds().is_some(), cx.config.network.has_seeds());
        debug_assert!(
            self.flow.uplink.congested().iter().all(|conn| self.gossip.flow(*conn).is_some()),
            "a link that has ended counts as congested"
        );
        debug_assert!(!cx.neighbours.contains_key(&cx.me()), "a peer is its own neighbour");
        debug_assert!(
            self.hand_over.is_none() || cx.own.is_stopping(),
            "a hand-over without a stop"
        );
        debug_assert!(
            !(self.data.is_synced() && self.replica.is_on_hold()),
            "a synced replica does not serve"
        );

        // The end of a leave closes all connections at once.
        if cx.own.is_leaving() {
            return;
        }
        for (peer, Neighbour { conn, .. }) in cx.neighbours.iter() {
            debug_assert_eq!(cx.connections.get(*conn), Some(Session::Neighbour(*peer)));
            debug_assert!(
                self.gossip.flow(*conn).is_some(),
                "gossip does not know the link to {peer}"
            );
        }
    }

    /// Handles one input or timer, and then delivers the events that follow from it. Messages that
    /// gossip has accepted meanwhile go to the order of deliveries before each event.
    fn step(&mut self, act: impl FnOnce(&mut Self)) {
        act(self);
        self.order_arrivals();
        while let Some(event) = self.cx.next_event() {
            self.react(event);
            self.order_arrivals();
        }
    }

    /// The time of the earliest timer of all parts, and the part that has set it.
    fn next_timer(&self) -> Option<(Time, Part)> {
        let timers = [
            (self.authority.wake_at(), Part::Authority),
            (self.tree.wake_at(), Part::Tree),
            (self.overlay.wake_at(), Part::Overlay),
            (self.own_messages.wake_at(), Part::OwnMessages),
            (self.pings.wake_at(), Part::Pings),
            (self.silence.wake_at(), Part::Silence),
            (self.detector.wake_at(), Part::Detector),
            (self.sync_rounds.wake_at(), Part::SyncRounds),
            (self.inspector.wake_at(), Part::Inspector),
            (self.order.wake_at(), Part::Order),
            (self.calls.wake_at(), Part::Calls),
            (self.claims.wake_at(), Part::Claims),
            (self.cx.connections.wake_at(), Part::Connections),
            (self.data.wake_at(), Part::Data),
            (self.needs.wake_at(), Part::Needs),
            (self.copy_waits.wake_at(), Part::CopyWaits),
            (self.hand_over.as_ref().and_then(HandOver::wake_at), Part::HandOver),
            (self.leave_hand_over.as_ref().and_then(LeaveHandOver::wake_at), Part::LeaveHandOver),
            (self.tags.wake_at(), Part::Tags),
            (self.next_offer.next(), Part::Flow),
            (self.lag.wake_at(), Part::Lag),
        ];

        // Of timers due at the same time, `min_by_key` returns the first in the list.
        let pending = timers.into_iter().filter_map(|(at, part)| Some((at?, part)));
        pending.min_by_key(|(at, _)| *at)
    }

    /// Makes a part handle its timer, which is due.
    fn wake(&mut self, part: Part) {
        let cx = &mut self.cx;
        match part {
            Part::Authority => self.authority.wake(cx),
            Part::Tree => self.tree.wake(cx, &mut self.gossip, &mut self.flow),
            Part::Overlay => self.overlay.wake(cx, &self.detector),
            Part::OwnMessages => self.own_messages.wake(cx, &mut self.gossip, &mut self.flow),
            Part::Pings => self.ping_round(),
            Part::Silence => self.silence.wake(cx, &self.authority),
            Part::Detector => self.detector.wake(cx),
            Part::SyncRounds => {
                self.start_sync_round();
            }
            Part::Inspector => self.inspector.wake(cx),
            Part::Order => {
                self.with_order(DeliveryOrder::wake);
                self.share_undelivered();
            }
            Part::Calls => self.calls.wake(cx),
            Part::Claims => self.claims.wake(cx),
            Part::Connections => self.close_overdue_sessions(),
            Part::Data => {
                self.data.wake();
                // This may end the wait of a starting replica's clients. It runs before the
                // replica's timers, so a request whose own time limit ends in this turn is still
                // served.
                self.check_data();
            }
            Part::Needs => {
                self.needs.wake(cx.now());
                self.meet_needs();
            }
            Part::CopyWaits => self.with_copy_waits(CopyWaits::wake),
            Part::HandOver => _ = self.with_hand_over(HandOver::wake),
            Part::LeaveHandOver => {
                if let Some(leave) = &mut self.leave_hand_over {
                    leave.wake(cx, &self.states);
                }
            }
            // Each turn ends with the offers that are due, so this timer only has to cause a turn.
            Part::Flow => self.next_offer.cancel(),
            Part::Tags => self.tags.wake(&mut self.cx),
            Part::Lag => self.sample_lag(),
        }
    }

    /// Closes the connections for a single purpose that have lasted too long.
    fn close_overdue_sessions(&mut self) {
        let now = self.cx.now();
        for conn in self.cx.connections.wake(now) {
            self.cx.turn().timed_out("end of a session");
            self.close_on_purpose(conn);
        }
    }

    /// Measures whether this peer is slow. A report that is due goes to the seeds and the
    /// neighbours.
    fn sample_lag(&mut self) {
        let cx = &mut self.cx;
        if let Some(report) = self.lag.wake(cx, &self.gossip, &self.replica, &self.copies) {
            let seeds = cx.connections.matching(|session| matches!(session, Session::Seed(_)));
            cx.turn().send_many(seeds, Envelope::Slow(Box::new(report)));
            lag::spread(cx, None, report);
        }

        // A peer that lags while most do not requests offers, so that its links carry fewer copies.
        let lags_alone = cx.lags_alone();
        self.gossip.set_lagging(&mut cx.turn(), &mut self.flow.downlink, lags_alone);
    }

    /// Runs all work that is due once in a ping interval. It shares one timer, so that an idle peer
    /// rarely wakes up.
    fn ping_round(&mut self) {
        let cx = &mut self.cx;

        // Each part checks for what is overdue: a neighbour's message, a receipt for payloads, or a
        // neighbour's registration with the seeds.
        self.detector.watch_silent_neighbours(cx);
        self.flow.uplink.repeat_marks(&mut cx.turn());
        self.silence.check(cx, &self.authority);
        self.overlay.unlink_unregistered(cx);
        self.authority.ping_round(cx, &mut self.detector);

        self.pings.wake(cx, self.flow.is_busy(cx.now()));

        // In the default overlay, the scale-free one with random links, a round of anti-entropy
        // that is nearly due runs now, which saves a wake-up. In hub and full overlays it waits for
        // its own timer. Those overlays save messages, so they also leave out the probe of a random
        // member.
        if cx.is_scale_free() {
            self.sync_rounds.run_with_pings(cx);
            self.detector.probe_random_member(cx);
        }
        self.detector.probe_random_suspect(cx);
        // The seeds may have lost the records of some members. No vote would remove those if they
        // die.
        if let Some(seeds) = self.authority.seeds() {
            self.detector.probe_forgotten(cx, seeds.forgotten());
        }
    }

    /// Starts a round of anti-entropy for messages, store, tags and members. Returns the number of
    /// partners.
    fn start_sync_round(&mut self) -> usize {
        let cx = &mut self.cx;
        let Round { links, partner_count } =
            self.sync_rounds.start_round(cx, &self.detector, &mut self.gossip, &mut self.flow);

        // The round has begun to compare messages. The other data is compared over the same links.
        for conn in &links {
            self.replica.begin_sync(&mut cx.turn(), *conn);
        }
        self.replica.send_digest(&mut cx.turn(), &links);
        self.tags.compare(cx, links.clone());
        if cx.peers_decide() {
            ListExchange::compare(cx, links);
        }

        partner_count
    }

    /// Ends a turn for the parts whose work any input may have made due: gossip and the store.
    fn tick(&mut self) {
        let (mut turn, rng) = self.cx.turn_with_rng();
        let hanging_parent = self.gossip.tick(&mut turn, &mut self.flow, rng);
        if let Some(conn) = hanging_parent {
            self.overlay.mark_hanging(&mut self.cx, conn);
        }

        let is_leave_over = std::mem::take(&mut self.lifecycle.is_leave_over);
        if is_leave_over {
            self.stop();
        }

        if self.replica.wake_at().is_some_and(|at| at <= self.cx.now()) {
            self.tick_replica();
        }
    }

    /// Runs the due timers of the replica, which needs to know which writers are still members.
    fn tick_replica(&mut self) {
        let me = self.cx.me();
        let members = self.cx.members.clone();

        // Without the member list, all writers would seem to have ended. So all count as members.
        let lacks_list = self.cx.is_starting && !self.has_member_list();
        let is_member =
            |at: SocketAddr| lacks_list || me == at.into() || members.lives_on(&at.into());

        let paths = self.paths();
        self.replica.tick(&mut self.cx.turn(), &mut self.flow, &paths, is_member);
    }

    /// Checks whether a starting peer has the tags of all members, once it has the member list.
    fn check_tags(&mut self) {
        if !self.knows_members() && self.has_member_list() {
            self.tags.check_fetch(&mut self.cx);
        }
    }

    /// Recovers after this process was suspended. It could not receive meanwhile, so every
    /// neighbour's suspect timeout restarts.
    ///
    /// The time limits for seeds do not restart, because the leases of locks have run on meanwhile.
    /// Replacing a working connection to a seed costs a handshake, but keeping a dead one can cost
    /// a lock.
    fn wake_up(&mut self, late: Duration) {
        let now = self.cx.now();
        let cx = &mut self.cx;
        let (mut turn, clocks) = cx.turn_with_clocks();
        turn.note(Severity::Warn, "was asleep", vec![("for", format!("{}ms", late.as_millis()))]);

        // What this peer has measured across the sleep proves nothing about other nodes.
        clocks.pause_after_sleep(now);
        self.detector.mark_awake(now);
        self.order.mark_awake(now);
        self.silence.reset(now);
        self.copy_waits.restart_stall(cx, &self.states);
        self.overlay.mark_all_received(cx);

        // The sleep may be the time since a snapshot to which this process was put back.
        self.replica.rename_after_sleep(&mut cx.turn());

        // After a long sleep, the other sides have closed the links.
        if late > STALE_LINKS {
            // Each new link begins with a comparison, which fetches missing messages.
            self.overlay.unlink_all(cx);
        }

        // Find out at once which neighbours and seeds are still there.
        ping(cx, cx.links());
        self.pings.start(cx);
        self.authority.wake_up(cx);
    }

    /// Handles a correction of the wall clock, which is now `ahead` of the machine's own time by so
    /// many microseconds.
    fn clock_set(&mut self, ahead: i64) {
        let cx = &mut self.cx;
        let by = cx.set_clock(ahead);
        self.pings.mark_clock_set(cx.now());
        if by.unsigned_abs() < MIN_CLOCK_CORRECTION || !cx.own.has_started() {
            return;
        }

        // A ping carries the new time to the neighbours and seeds.
        cx.turn().note(Severity::Info, "clock set", vec![("by", offset_words(by / 1_000))]);
        let conns = cx
            .connections
            .matching(|session| matches!(session, Session::Neighbour(_) | Session::Seed(_)));
        ping(cx, conns);

        // The seeds may have refused this peer because its clock was wrong, so it registers again
        // at once.
        if let Authority::Seeds(seeds) = &mut self.authority {
            seeds.register(cx);
        }
    }
}

/// Whether an input is the program's command to publish one message.
fn is_publish_command(input: &Input<PeerCommand>) -> bool {
    matches!(
        input,
        Input::Command(PeerCommand::Publish { .. } | PeerCommand::PublishUnordered { .. })
    )
}

/// The length of the payload, if the input is a published message that has arrived.
fn received_gossip_bytes(input: &Input<PeerCommand>) -> Option<usize> {
    let Input::Received { message, .. } = input else { return None };
    message.gossip().map(|gossip| gossip.payload.len())
}

impl StateMachine for PeerMachine {
    type Command = PeerCommand;
    type Reply = ToHost;
    type Change = StoreChange;

    fn handle(
        &mut self,
        now: Time,
        input: Input<Self::Command>,
        effects: &mut Vec<EffectOf<Self>>,
    ) {
        // Measurements of the disk are only noted. They have no effects, and run no timers.
        match input {
            Input::DiskRoom(room) => return self.replica.disk.set_room(room),
            Input::DiskSynced(took) => return self.lag.disk_synced(now, took),
            _ => {}
        }

        self.cx.begin_turn(now, effects);
        match input {
            Input::ClockSet { ahead } => self.step(|peer| peer.clock_set(ahead)),
            input => self.run_turn(input),
        }

        // Comparing the members after each turn finds their changes, whichever part has made them.
        if let Some(watch) = &mut self.member_watch {
            watch.report(&mut self.cx, &mut self.tags, &self.detector, self.lifecycle.started());
        }

        self.cx.end_turn(effects);
        self.next_due = self.next_timer().map(|(at, _)| at);
    }

    fn wake_at(&self) -> Option<Time> {
        earliest([self.next_due, self.gossip.wake_at(), self.replica.wake_at()])
    }
}

#[cfg(test)]
mod tests;
