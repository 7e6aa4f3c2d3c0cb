//! Copies of a machine's state for HTTP and the console. A node handles no messages while its
//! machine is read. So the state is only copied during that time, and formatted later.

use std::time::Duration;

use bytes::Bytes;

use crate::node::callers::mailbox::SelectorIndex;
use crate::proto::base::address::Addr;
use crate::proto::base::identity::Identity;
use crate::proto::base::signature::Signature;
use crate::proto::base::time::Time;
use crate::proto::gossip::list::HeldMessage;
use crate::proto::gossip::plumtree::Flow;
use crate::proto::machine::Conn;
use crate::proto::machine::delivery::Incomplete;
use crate::proto::membership::change::Decision;
use crate::proto::membership::registry::{Record, Status};
use crate::proto::membership::tags::TagMap;
use crate::proto::membership::topology::Topology;
use crate::proto::message::Gossip;
use crate::proto::message::id::{MessageId, MessageIds};
use crate::proto::message::topic::split_topic;
use crate::proto::peer::PeerMachine;
use crate::proto::seed::{Accusation, Held, Outcome, SeedMachine};

/// A current or former member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemberView {
    pub address: Addr,
    pub record: Record,
    /// Whether this process suspects it.
    pub suspected: bool,
    /// Whether this peer has a link to it.
    pub neighbour: bool,
    /// The member's tags. Always empty at a seed, which does not track tags.
    pub tags: TagMap,
}

impl MemberView {
    /// A member as a peer sees it. `neighbours` are that peer's, in sorted order.
    fn at_peer(
        machine: &PeerMachine,
        neighbours: &[Addr],
        address: &Addr,
        record: &Record,
    ) -> Self {
        Self {
            suspected: record.status == Status::Alive && machine.suspects(address),
            neighbour: neighbours.binary_search(address).is_ok(),
            tags: machine.last_tags_of(address).cloned().unwrap_or_default(),
            ..Self::of_record(address, record)
        }
    }

    /// A member as a seed sees it.
    fn at_seed(machine: &SeedMachine, now: Time, address: &Addr, record: &Record) -> Self {
        Self { suspected: machine.suspects(now, address), ..Self::of_record(address, record) }
    }

    /// A member with only the facts of its record: no suspicion, no link and no tags.
    fn of_record(address: &Addr, record: &Record) -> Self {
        Self {
            address: *address,
            record: record.clone(),
            suspected: false,
            neighbour: false,
            tags: TagMap::new(),
        }
    }
}

/// A gossip message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MessageView {
    pub id: MessageId,
    pub topic: Option<String>,
    /// The payload without the topic.
    pub payload: Bytes,
    /// The peer that published it.
    pub origin: Addr,
    /// When it arrived.
    pub received: Time,
}

impl MessageView {
    /// Copies the message with this id, which has this index in an entry of the message list. Its
    /// time is by the wall clock.
    pub(crate) fn of(
        machine: &PeerMachine,
        id: MessageId,
        entry: HeldMessage<'_>,
        index: usize,
    ) -> Self {
        let (topic, payload) = split_topic(entry.messages().get(index));
        Self {
            id,
            topic: topic.map(str::to_owned),
            payload: Bytes::copy_from_slice(payload),
            origin: entry.origin.addr,
            received: machine.by_wall(entry.received()),
        }
    }
}

/// Copies a peer's member list, including former members.
pub(crate) fn members(machine: &PeerMachine) -> Vec<MemberView> {
    let neighbours = machine.neighbours();
    let records = machine.members().iter();
    records
        .map(|(address, record)| MemberView::at_peer(machine, &neighbours, address, record))
        .collect()
}

/// A member as the list shows it, except for its link. None if there is no record.
#[cfg(feature = "http")]
pub(crate) fn member(
    address: &Addr,
    state: &crate::proto::machine::members::MemberState,
) -> Option<MemberView> {
    let tags = if state.alive().is_some() { &state.tags } else { &state.former_tags };
    let view = MemberView::of_record(address, state.record.as_ref()?);
    Some(MemberView { suspected: state.is_suspected, tags: tags.clone(), ..view })
}

/// A selected message, or the selected messages of one batch.
pub(crate) struct SelectedMessages {
    pub gossip: Gossip,
    pub ids: MessageIds,
    /// Their indices in `gossip`, in ascending order.
    pub indices: Vec<u16>,
    /// When they arrived, by the wall clock.
    pub received: Time,
    /// Set if they were delivered although earlier writes or messages may be missing.
    pub incomplete: Option<Incomplete>,
    /// Whether the payload is only the beginning of the real one.
    pub is_cut: bool,
}

/// A string to search for.
pub(crate) struct Search {
    /// In upper case if the case is ignored. Unlike a lower-case letter, an upper-case one does not
    /// depend on its place in the word.
    wanted: String,
    ignores_case: bool,
}

impl Search {
    pub(crate) fn new(wanted: String, ignores_case: bool) -> Self {
        Self { wanted: if ignores_case { wanted.to_uppercase() } else { wanted }, ignores_case }
    }

    fn is_in(&self, text: &str) -> bool {
        if self.ignores_case {
            text.to_uppercase().contains(&self.wanted)
        } else {
            text.contains(&self.wanted)
        }
    }
}

/// The messages that a list has.
pub(crate) struct MessageSelection {
    pub topics: SelectorIndex,
    /// Only those that were delivered before this one.
    pub before: Option<MessageId>,
    /// Only those with this text in their payload, topic or origin.
    pub contains: Option<Search>,
    /// The greatest number of messages. The newest ones are kept.
    pub most: usize,
}

impl MessageSelection {
    /// `whole_payload` has the topic in front. `is_in_origin` is whether the search has found its
    /// string in the message's origin.
    fn matches(&self, is_in_origin: bool, whole_payload: &[u8]) -> bool {
        let (topic, payload) = split_topic(whole_payload);
        self.topics.matching(topic).next().is_some()
            && self.contains.as_ref().is_none_or(|search| {
                is_in_origin
                    || search.is_in(topic.unwrap_or_default())
                    || search.is_in(&String::from_utf8_lossy(payload))
            })
    }
}

/// Copies the selected messages, in the order of their delivery.
pub(crate) fn selected_messages(
    machine: &PeerMachine,
    selection: &MessageSelection,
) -> Vec<SelectedMessages> {
    let list = machine.rumors().list();
    let mut selected = Vec::new();
    let mut room = selection.most;
    let mut before = selection.before;

    // The search begins at the newest message, so that it can stop when it has enough.
    for (entry, incomplete) in machine.rumors().deliveries().with_history(list).rev() {
        if room == 0 {
            break;
        }

        // All messages up to `before` are skipped, or all if that one is no longer held.
        let messages = entry.messages();
        let end = before.map_or(Some(messages.count()), |id| entry.index_of(&id));
        let Some(end) = end else { continue };
        before = None;

        let search = selection.contains.as_ref();
        let is_in_origin =
            search.is_some_and(|search| search.is_in(&entry.origin.addr.to_string()));
        let is_wanted =
            |index: &u16| selection.matches(is_in_origin, messages.get((*index).into()));
        let mut indices: Vec<u16> = (0..end as u16).rev().filter(is_wanted).take(room).collect();
        if indices.is_empty() {
            continue;
        }
        indices.reverse();
        room -= indices.len();

        let gossip = entry.outgoing(entry.received());
        let ids = MessageIds::of(&gossip, *entry.id);
        let received = machine.by_wall(entry.received());
        selected.push(SelectedMessages {
            gossip,
            ids,
            indices,
            received,
            incomplete,
            is_cut: false,
        });
    }

    selected.reverse();
    selected
}

/// Copies one message, if the peer still holds it.
pub(crate) fn message(machine: &PeerMachine, id: MessageId) -> Option<MessageView> {
    let (entry, index) = machine.rumors().list().find(&id)?;
    Some(MessageView::of(machine, id, entry, index))
}

/// A link of a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LinkView {
    pub address: Addr,
    pub conn: Conn,
    /// Whether this peer has opened it.
    pub picked: bool,
    pub flow: Flow,
    /// Whether the other side reads too slowly.
    pub is_congested: bool,
    /// Time between a ping and its answer.
    pub round_trip: Option<Duration>,
}

/// Copies the links of a peer, with their times by the wall clock.
pub(crate) fn links(machine: &PeerMachine) -> Vec<LinkView> {
    let mut views = Vec::new();
    for (address, conn, picked) in machine.links() {
        let Some(mut flow) = machine.rumors().flow(conn) else { continue };
        flow.since = machine.by_wall(flow.since);
        let is_congested = machine.is_congested(conn);
        let round_trip = machine.round_trip_to(address);
        views.push(LinkView { address, conn, picked, flow, is_congested, round_trip });
    }
    views
}

/// Copies a seed's registry, including former members.
pub(crate) fn registry(machine: &SeedMachine, now: Time) -> Vec<MemberView> {
    let records = machine.registry().iter();
    records.map(|(address, record)| MemberView::at_seed(machine, now, address, record)).collect()
}

/// Copies the overlay, and the sorted members that the seed suspects.
pub(crate) fn topology(machine: &SeedMachine, now: Time) -> (Topology, Vec<Addr>) {
    let members = machine.registry().members().map(|(address, _)| *address);
    (machine.topology(), members.filter(|address| machine.suspects(now, address)).collect())
}

/// A seed in the current seed list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SeedView {
    /// Its address, or the name of its host.
    pub address: Addr,
    /// Its identity, if links are encrypted and this process has it.
    pub identity: Option<Identity>,
    /// Whether it is connected. A seed always reaches itself.
    pub reachable: bool,
    /// Number of the seed list that this seed last reported using.
    pub number: Option<u64>,
}

/// The current seed list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SeedsView {
    /// Its number. 0 if the process has only its CONFIG.
    pub number: u64,
    pub seeds: Vec<SeedView>,
}

impl SeedView {
    /// `number` is the seed list number that the seed reported, or `None` if it is not connected.
    fn of(address: Addr, identity: Option<Identity>, number: Option<u64>) -> Self {
        Self { address, identity, reachable: number.is_some(), number }
    }
}

/// Copies the seed list of a seed.
pub(crate) fn seeds_of_seed(machine: &SeedMachine) -> SeedsView {
    let view = |seed: &Addr| SeedView::of(*seed, machine.identity_of(seed), machine.list_at(seed));
    let list = machine.seed_list();
    let number = if machine.is_list_assumed() { 0 } else { list.number };
    SeedsView { number, seeds: list.seeds.iter().map(view).collect() }
}

/// Copies the seed list of a peer.
pub(crate) fn seeds_of_peer(machine: &PeerMachine) -> SeedsView {
    let network = machine.network();
    let view = |seed: &Addr| SeedView::of(*seed, network.identity(seed), machine.list_at(seed));
    let seeds = network.seeds().iter().map(view).collect();
    SeedsView { number: network.told_number(), seeds }
}

/// A seed's record and decision history for one member.
#[derive(Clone, Debug)]
pub(crate) struct HistoryView {
    pub member: MemberView,
    /// Its identity, if it registered over an encrypted link.
    pub identity: Option<Identity>,
    /// The seeds that accepted the record, with their signatures.
    pub votes: Vec<(Addr, Option<Signature>)>,
    /// The decisions about the address since the seed started.
    pub history: Vec<Outcome>,
    /// The reports of its death.
    pub accusation: Accusation,
    /// The number of reporters from which the seeds vote on its death.
    pub reports_needed: usize,
    /// Since when the history is complete.
    pub since: Time,
}

/// Copies the record of an address, and the decisions about it since the seed started.
pub(crate) fn history(machine: &SeedMachine, now: Time, address: &Addr) -> Option<HistoryView> {
    let record = machine.registry().get(address)?;

    // A dead member has only the reports of its death, and not earlier false accusations.
    let mut accusation = machine.accusation(address).cloned().unwrap_or_default();
    if record.status == Status::Dead {
        accusation.drop_refuted();
    }

    Some(HistoryView {
        member: MemberView::at_seed(machine, now, address, record),
        identity: record.identity,
        votes: machine.votes_for(record),
        history: machine.history(address).collect(),
        accusation,
        reports_needed: machine.reports_needed(address),
        since: machine.remembers_since(address),
    })
}

/// Maximum number of open proposals that are shown.
const SHOWN_PROPOSALS: usize = 64;

/// One seed's view of all registries and of recent votes.
#[derive(Clone, Debug)]
pub(crate) struct VotesView {
    /// Each seed's record count and root hash, as last reported.
    pub held: Vec<(Addr, Held)>,
    /// The open proposals of this seed.
    pub open: Vec<Decision>,
    /// The last decisions, newest first.
    pub decisions: Vec<Outcome>,
}

/// Copies what a seed knows of each seed's registry, its open proposals, and its last decisions.
pub(crate) fn votes(machine: &SeedMachine) -> VotesView {
    let held = |seed: &Addr| Some((*seed, machine.held_by(seed)?));
    VotesView {
        held: machine.seed_list().seeds.iter().filter_map(held).collect(),
        open: machine.proposals().take(SHOWN_PROPOSALS).collect(),
        decisions: machine.decisions().collect(),
    }
}
