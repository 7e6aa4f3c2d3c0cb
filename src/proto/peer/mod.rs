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
//! `turns` runs a turn and its timers. `commands` and `inputs` pass each input to its part, and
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
mod publishing;
mod reactions;
mod readiness;
mod reverts;
mod sync_rounds;
mod tag_fetch;
mod tag_table;
mod tree;
mod turns;
mod waiting_tags;

use std::sync::Arc;
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::SmallRng;

use self::calls::DirectCalls;
use self::claims::PeerClaims;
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
use self::membership::list_exchange::Absence;
use self::membership::silence::SilenceWatch;
use self::order::DeliveryOrder;
use self::overlay::Overlay;
use self::own_messages::OwnMessages;
use self::peer_states::PeerStates;
use self::pings::Pings;
use self::sync_rounds::SyncRounds;
use self::tag_table::TagTable;
use self::tree::Tree;
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::identity::Identity;
use crate::proto::base::signature::Signer;
use crate::proto::base::time::Time;
use crate::proto::base::timers::Alarm;
use crate::proto::flow::Flow;
use crate::proto::gossip::Counters;
use crate::proto::gossip::plumtree::Plumtree;
use crate::proto::kv::replica::Replication;
use crate::proto::kv::store::StoreState;
use crate::proto::machine::Conn;
use crate::proto::machine::clock_skew::Clocks;
use crate::proto::machine::commands::ReplyTo;
use crate::proto::machine::config::PeerConfig;
use crate::proto::machine::event::CostlyLines;
use crate::proto::machine::network::Network;
use crate::proto::machine::network::notes::SeedNotes;
use crate::proto::membership::registry::Registry;
use crate::proto::membership::tags::TagMap;
use crate::proto::message::slowness::Slowness;

pub use self::membership::shared_members::SharedMembers;
pub use crate::proto::machine::readiness::Readiness;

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
/// `turns::ASLEEP`, the machine assumes that its own process was suspended, and does not blame its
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

/// The messages that were logged.
impl PeerMachine {
    /// Chooses the costly lines that this peer logs.
    pub(crate) fn logging(mut self, lines: CostlyLines) -> Self {
        self.gossip.deliveries.lines = lines;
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

#[cfg(test)]
mod tests;
