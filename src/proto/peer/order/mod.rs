//! Holds deliveries back until this peer has what came before them (docs/design/order.md).
//!
//! The rule is the same for messages, requests, replies, tags and grants. A delivery waits for its
//! [past](crate::proto::message::order::Ordered). It also waits for the earlier deliveries in its
//! [queue](QueueId), such as the earlier messages of the same publisher. The wait goes on while it
//! makes progress. Otherwise the delivery is made all the same, and flagged as incomplete.
//!
//! This file has the queues and that rule. `messages` and `grant_waits` add what only one kind
//! needs.

mod grant_waits;
pub(super) mod grants;
mod messages;
mod new_messages;
mod notices;
pub(super) mod poll;
mod sequences;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use self::grants::{CaughtUp, DataWaiter, Inherited};
use self::new_messages::NewMessages;
use self::notices::Notices;
use self::poll::Poll;
use self::sequences::Sequences;
use super::context::Context;
use super::copies::KnownCopies;
use super::event::PeerEvent;
use crate::proto::base::address::Addr;
use crate::proto::base::bound::Bound;
use crate::proto::base::planted::OrderFlaw;
use crate::proto::base::time::Time;
use crate::proto::base::timers::{Alarm, earliest};
use crate::proto::base::version_vector::{Dot, VersionVector};
use crate::proto::flow::Flow;
use crate::proto::gossip::delivered::Arrival;
use crate::proto::gossip::plumtree::Plumtree;
use crate::proto::gossip::{AGE_ERROR, MAX_AGE};
use crate::proto::kv::replica::Replication;
use crate::proto::kv::store::StoreState;
use crate::proto::machine::calls::ReceivedCall;
use crate::proto::machine::claims::HeldName;
use crate::proto::machine::delivery::{Audience, Incomplete};
use crate::proto::message::Tag;
use crate::proto::message::claims::FencingToken;
use crate::proto::message::order::{Cargo, Notice};
use crate::proto::message::tags::TaggedMember;

/// Maximum bytes of the deliveries that wait. The message list has the same limit, and shares the
/// payloads.
const MAX_WAITING_BYTES: usize = 64 << 20;
/// Bytes that each delivery counts beyond its payload.
const ITEM_BYTES: usize = 512;
/// Interval at which the waits are checked for progress.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Time without progress after which the neighbours are asked for the missing data, and the
/// interval of that.
const REPAIR_AFTER: Duration = Duration::from_secs(1);

/// Time from which a transfer counts as slow. The peers nearby then get notices of its progress.
const SLOW: Duration = Duration::from_millis(500);

/// The content of a delivery to the program.
#[derive(Debug)]
enum Item {
    Message(Arrival, Audience),
    Call(ReceivedCall),
    Tags(TaggedMember),
    Grant(Box<DataWaiter>),
}

/// The kinds of deliveries.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Message,
    Request,
    Tags,
    Grant,
}

/// The name of each `Kind` in the log and the metrics.
pub(crate) const KINDS: [&str; 4] = ["message", "request", "tags", "grant"];
const LACKS_WRITES: &str = "earlier writes have not arrived";

impl Item {
    /// The bytes that this delivery counts towards `MAX_WAITING_BYTES`.
    fn bytes(&self) -> usize {
        let payload = match self {
            Self::Message(arrival, _) => arrival.gossip.payload.len(),
            Self::Call(received) => received.call.payload_size(),
            Self::Tags(_) | Self::Grant(_) => 0,
        };
        ITEM_BYTES + payload
    }

    /// The number of a message. The other deliveries have none, and count as 0.
    fn number(&self) -> u64 {
        match self {
            Self::Message(arrival, _) => arrival.gossip.number,
            Self::Call(_) | Self::Tags(_) | Self::Grant(_) => 0,
        }
    }
}

/// A delivery whose wait is over.
#[derive(Debug)]
pub(super) enum Due {
    Message {
        arrival: Arrival,
        incomplete: Option<Incomplete>,
        audience: Audience,
    },
    /// A request or a reply.
    Call {
        call: ReceivedCall,
        is_incomplete: bool,
    },
    Tags(TaggedMember),
    Grant(HeldName, Box<Inherited>),
}

/// The name of a *queue*: the deliveries that keep their order among each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum QueueId {
    Publisher(Tag),
    Tags(Addr),
    Grant(FencingToken),
    /// A queue for one delivery.
    Single(u64),
}

/// A delivery that is not made yet.
#[derive(Debug)]
struct Waiting {
    item: Item,
    /// The writes that the replica needs first.
    past: VersionVector,
    /// The start of the wait.
    since: Time,
}

/// The place of a delivery in its queue. Messages are ordered by number, and all else by arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PlaceInQueue {
    number: u64,
    arrival: u64,
}

/// The earlier messages of a publisher that the first message of its queue waits for.
struct EarlierMessages {
    tag: Tag,
    /// Empty if the first message is next, and waits only for writes.
    numbers: Range<u64>,
}

/// The deliveries that wait in one queue, and the progress of that wait.
#[derive(Debug, Default)]
struct DeliveryQueue {
    waiting: BTreeMap<PlaceInQueue, Waiting>,
    /// The time of its last complete delivery, or since which it has not been empty.
    advanced: Time,
    /// Whether it has made an incomplete delivery.
    has_lost: bool,
    /// The last sign of progress.
    progress: Time,
    /// Number of writes that the first delivery lacked at the last check.
    missing: Option<u64>,
}

impl DeliveryQueue {
    fn first(&self) -> Option<&Waiting> {
        self.waiting.values().next()
    }

    fn messages(&self) -> impl DoubleEndedIterator<Item = &Arrival> {
        self.waiting.values().filter_map(|waiting| match &waiting.item {
            Item::Message(arrival, _) => Some(arrival),
            _ => None,
        })
    }

    /// Notes any progress of the writes that the first delivery of this queue waits for (its
    /// `past`). A wait ends after some time without progress, so progress prolongs it.
    ///
    /// `is_store_moving` is whether the replica has got any write, or a part of a snapshot, since
    /// the last check.
    fn check_writes(
        &mut self,
        cx: &Context,
        sources: Sources<'_>,
        notices: &mut Notices,
        is_store_moving: bool,
    ) {
        let Some(Waiting { past, since, .. }) = self.waiting.values().next() else { return };
        let now = cx.now();
        let store = sources.replica.store();

        // It is progress if a missing write has arrived. It is also progress if other writes
        // arrive, and a neighbour has a missing one, whose turn will come.
        let missing = store.count_missing(past);
        let has_write_arrived = self.missing.is_some_and(|before| missing < before);
        self.missing = Some(missing);
        if has_write_arrived || (is_store_moving && is_at_neighbour(cx, sources, past)) {
            self.progress = now;
        }

        // Other peers may wait for the same snapshot at its sender, or for this peer to pass it on.
        // They see no progress of their own, so they get a `Notice` that this slow fetch is moving.
        if is_store_moving && sources.replica.is_fetching(now, past) && now.since(*since) >= SLOW {
            for (replica, needed) in past.iter() {
                let count = store.count(replica);
                if count < needed {
                    let next = Dot { replica: replica.clone(), count: count + 1 };
                    notices.add_own(now, Cargo::Write(next));
                }
            }
        }

        // Such a notice from a peer nearby, about a write that is needed here, counts as progress
        // too.
        let last_notice = notices.last_of(|cargo| is_towards_past(cargo, store, past));
        self.progress = self.progress.max(last_notice.unwrap_or_default());
    }

    /// Notes any progress of the publisher's earlier messages that the first message of this queue
    /// waits for. A wait ends after some time without progress, so progress prolongs it.
    fn check_messages(
        &mut self,
        now: Time,
        sources: Sources<'_>,
        notices: &mut Notices,
        earlier: &EarlierMessages,
    ) {
        let EarlierMessages { tag, numbers } = earlier;

        // It is progress if a neighbour offers or sends the first missing message. If that is slow,
        // the peers nearby get a `Notice` that it is moving, because they see no progress of their
        // own.
        if !numbers.is_empty() && sources.gossip.is_coming(now, sources.flow, *tag, numbers.start) {
            self.progress = now;
            if self.first().is_some_and(|first| now.since(first.since) >= SLOW) {
                notices.add_own(now, Cargo::Message(*tag, numbers.start));
            }
        }

        // A notice that a missing message is moving nearby counts too. So does a notice of the
        // message before: the sender serves its other neighbours with that one, and only then goes
        // on with the missing one.
        let lowest =
            if numbers.is_empty() { numbers.start } else { numbers.start.saturating_sub(1) };
        let awaited = lowest..numbers.end;
        let last_notice = notices.last_of(|cargo| match cargo {
            Cargo::Message(origin, number) => origin == tag && awaited.contains(number),
            Cargo::Write(_) => false,
        });
        self.progress = self.progress.max(last_notice.unwrap_or_default());
    }
}

/// The parts that show what this peer has, and what is on its way.
#[derive(Clone, Copy)]
pub(super) struct Sources<'a> {
    pub flow: &'a Flow,
    pub gossip: &'a Plumtree,
    pub replica: &'a Replication,
    pub copies: &'a KnownCopies,
    pub has_member_list: bool,
}

/// All deliveries of this peer that wait, and those that are due.
#[derive(Debug, Default)]
pub(super) struct DeliveryOrder {
    queues: BTreeMap<QueueId, DeliveryQueue>,
    sequences: Sequences,
    notices: Notices,
    /// When the replica was last checked for slow transfers.
    last_fetch_check: Time,
    pub poll: Poll,
    caught_up: Option<CaughtUp>,
    new: NewMessages,
    /// Bytes that the message list has taken since the waiting messages were checked for being
    /// dropped soon.
    unchecked_bytes: usize,
    due: VecDeque<Due>,
    /// Bytes of the deliveries in all queues.
    bytes: usize,
    /// Number of deliveries that were added so far.
    arrivals: u64,
    /// The revision of the store at the end of the last turn.
    revision_at_turn: u64,
    /// The revision of the store at the last check for progress.
    revision_at_check: u64,
    next_check: Alarm,
    /// When the neighbours were last asked for missing data.
    last_repair: Time,
    started: Time,
    /// Number of incomplete deliveries of each kind.
    incomplete: [u64; KINDS.len()],
    /// A defect that only tests plant, to show that the checkers find it.
    pub planted_flaw: OrderFlaw,
}

/// Inputs.
impl DeliveryOrder {
    pub(crate) fn start(&mut self, now: Time) {
        self.started = now;
    }

    /// Adds a request or a reply. It waits for its past, and for no other delivery.
    pub(crate) fn add_call(
        &mut self,
        cx: &mut Context,
        sources: Sources<'_>,
        call: ReceivedCall,
        past: VersionVector,
    ) {
        let waiting = Waiting { item: Item::Call(call), past, since: cx.now() };
        self.add(cx, sources, QueueId::Single(self.arrivals), waiting);
    }

    /// Adds a change of a member's tags. It waits for its past, and for that member's earlier
    /// changes.
    pub(crate) fn add_tags(
        &mut self,
        cx: &mut Context,
        sources: Sources<'_>,
        tags: TaggedMember,
        past: VersionVector,
    ) {
        let id = QueueId::Tags(tags.member);
        self.add(cx, sources, id, Waiting { item: Item::Tags(tags), past, since: cx.now() });
    }

    /// Counts tags that were shown without a wait as incomplete, if a read can miss their past. A
    /// replica on hold lets the read wait instead.
    pub(crate) fn count_early_tags(
        &mut self,
        cx: &mut Context,
        sources: Sources<'_>,
        past: &VersionVector,
    ) {
        if !sources.replica.is_on_hold() && !self.has_past(cx, sources, past) {
            self.count_incomplete(cx, Kind::Tags, 1, None);
        }
    }

    /// Counts incomplete deliveries, and warns of them if there is a `reason`. A peer that never
    /// waits expects such deliveries, and so does not warn.
    fn count_incomplete(&mut self, cx: &mut Context, kind: Kind, count: u64, reason: Option<&str>) {
        self.incomplete[kind as usize] += count;
        if let Some(reason) = reason
            && !cx.config.delivery_wait.is_zero()
        {
            let keys =
                vec![("kind", KINDS[kind as usize].to_owned()), ("reason", reason.to_owned())];
            cx.warn_once("delivered incomplete", keys);
        }
    }

    /// Handles a neighbour's notices of slow transfers.
    pub(crate) fn notices_received(
        &mut self,
        cx: &mut Context,
        sources: Sources<'_>,
        notices: Vec<Notice>,
    ) {
        for notice in notices {
            let is_lacking = match &notice.cargo {
                Cargo::Write(dot) => sources.replica.store().count(&dot.replica) < dot.count,
                Cargo::Message(tag, number) => {
                    self.sequences.next(tag).is_none_or(|next| next <= *number)
                }
            };
            self.notices.received(cx.now(), notice, is_lacking);
        }
    }

    /// Passes a delivery on to the program at once if it lacks nothing. Otherwise it waits in the
    /// queue `id`, with the deliveries among which it keeps its order, such as one publisher's
    /// messages.
    fn add(&mut self, cx: &mut Context, sources: Sources<'_>, id: QueueId, waiting: Waiting) {
        self.arrivals += 1;

        // This is the usual case, and needs no queue.
        if !self.queues.contains_key(&id) && self.may_deliver(cx, sources, id, &waiting) {
            return self.release(cx, sources, waiting);
        }

        self.bytes += waiting.item.bytes();
        let place = PlaceInQueue { number: waiting.item.number(), arrival: self.arrivals };
        let queue = self
            .queues
            .entry(id)
            .or_insert_with(|| DeliveryQueue { advanced: cx.now(), ..DeliveryQueue::default() });

        // A message that later ones have waited for is progress, which prolongs their wait.
        let fills_gap =
            queue.waiting.last_key_value().is_some_and(|(last, _)| place.number < last.number);
        if fills_gap {
            queue.progress = cx.now();
        }
        queue.waiting.insert(place, waiting);

        self.advance(cx, sources, id);
        self.limit_waiting_bytes(cx, sources);
        if !self.queues.is_empty() {
            self.next_check.set_if_unset(cx.now() + CHECK_INTERVAL);
        }
    }

    /// Ends the oldest waits early, while the waiting deliveries take too much memory.
    fn limit_waiting_bytes(&mut self, cx: &mut Context, sources: Sources<'_>) {
        while Bound::WaitingBytes.is_exceeded(self.bytes, MAX_WAITING_BYTES) {
            let oldest =
                self.queues.iter().min_by_key(|(_, queue)| queue.first().map(|first| first.since));
            let Some((&id, _)) = oldest else { break };
            self.release_first(cx, sources, id);
            self.advance(cx, sources, id);
        }
    }
}

/// Outputs.
impl DeliveryOrder {
    pub(crate) fn next_due(&mut self) -> Option<Due> {
        self.due.pop_front()
    }

    /// Bytes of the deliveries that wait.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.bytes
    }

    /// Number of incomplete deliveries of each kind.
    pub(crate) fn incomplete(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        KINDS.into_iter().zip(self.incomplete)
    }
}

/// The waits.
impl DeliveryOrder {
    pub(crate) fn wake_at(&self) -> Option<Time> {
        earliest([self.next_check.next(), self.poll.wake_at(), self.notices.wake_at()])
    }

    /// Lets waiting deliveries go on at the end of a turn, in which writes or the list of members
    /// may have arrived.
    pub(crate) fn end_turn(&mut self, cx: &mut Context, sources: Sources<'_>) {
        // A new holder of a lock may have waited for that list, to ask the members for their
        // writes.
        self.advance_poll(cx, sources);

        // The peers nearby may wait for the writes that this replica fetches slowly. A `Notice`
        // shows them that the transfer is moving, so that they go on waiting.
        let now = cx.now();
        if now.since(self.last_fetch_check) >= CHECK_INTERVAL {
            self.last_fetch_check = now;
            for dot in sources.replica.slow_fetches(now, SLOW) {
                self.notices.add_own(now, Cargo::Write(dot));
            }
        }
        self.notices.send(cx);

        // New writes may complete the past of a delivery in any queue.
        let revision = sources.replica.revision();
        if revision != self.revision_at_turn {
            self.revision_at_turn = revision;
            self.advance_all(cx, sources);
        }
    }

    /// Handles the timers. Finds out which waits have made progress, and ends those that have made
    /// none for too long.
    pub(crate) fn wake(&mut self, cx: &mut Context, sources: Sources<'_>) {
        self.advance_poll(cx, sources);
        self.notices.send(cx);

        let now = cx.now();
        if self.next_check.next().is_none_or(|at| now < at) {
            return;
        }
        self.check_queues(cx, sources);
        self.advance_all(cx, sources);

        self.next_check.cancel();
        if !self.queues.is_empty() {
            self.next_check.set(now + CHECK_INTERVAL);
        }
    }

    /// Checks periodically whether the data that deliveries wait for is arriving. If a queue has
    /// stalled, the missing data is requested from the neighbours, at most once in `REPAIR_AFTER`.
    fn check_queues(&mut self, cx: &mut Context, sources: Sources<'_>) {
        let now = cx.now();
        let revision = sources.replica.revision();
        let has_new_writes = revision != self.revision_at_check;
        let is_snapshot_moving = now.since(sources.replica.last_part()) <= CHECK_INTERVAL;
        let is_store_moving = has_new_writes || is_snapshot_moving;
        self.revision_at_check = revision;

        let may_repair = now.since(self.last_repair) >= REPAIR_AFTER;
        let mut needs_repair = false;
        for (id, queue) in &mut self.queues {
            // A message also waits for its publisher's earlier ones. Which these are is known only
            // once a neighbour has named the number at which this peer starts.
            let earlier = match (id, queue.waiting.keys().next()) {
                (QueueId::Publisher(tag), Some(first)) => self
                    .sequences
                    .next(tag)
                    .map(|next| EarlierMessages { tag: *tag, numbers: next..first.number }),
                _ => None,
            };
            queue.check_writes(cx, sources, &mut self.notices, is_store_moving);
            if let Some(earlier) = &earlier {
                queue.check_messages(now, sources, &mut self.notices, earlier);
            }

            let Some(first) = queue.first() else { continue };
            let is_stalled = now.since(queue.progress.max(first.since)) >= REPAIR_AFTER;
            if may_repair && is_stalled {
                needs_repair = true;
                // The queue may be stalled because no neighbour has named the first message of this
                // publisher that this peer has to deliver. So that number is requested again.
                if let Item::Message(Arrival { tag, from: Some(link), .. }, _) = &first.item {
                    self.sequences.ask(cx, *tag, link.conn);
                }
                if let Some(EarlierMessages { tag, numbers }) = earlier
                    && !numbers.is_empty()
                {
                    cx.report(PeerEvent::GapStalled { tag, numbers });
                }
            }
        }

        if needs_repair {
            self.last_repair = now;
            cx.report(PeerEvent::DeliveryStalled);
        }
    }

    /// Restarts all waits after this process was asleep, so that the sleep ends none of them.
    pub(crate) fn mark_awake(&mut self, now: Time) {
        for queue in self.queues.values_mut() {
            queue.progress = now;
        }
    }

    /// Ends all waits, because this peer stops.
    pub(crate) fn stop(&mut self, cx: &mut Context, sources: Sources<'_>) {
        while let Some(id) = self.queues.keys().next().copied() {
            self.release_first(cx, sources, id);
        }
    }

    fn advance_all(&mut self, cx: &mut Context, sources: Sources<'_>) {
        for id in self.queues.keys().copied().collect::<Vec<_>>() {
            self.advance(cx, sources, id);
        }
    }

    /// Makes the first deliveries of a queue due, as long as they lack nothing or have waited too
    /// long.
    fn advance(&mut self, cx: &mut Context, sources: Sources<'_>, id: QueueId) {
        while let Some(queue) = self.queues.get(&id)
            && let Some(first) = queue.first()
            && (self.may_deliver(cx, sources, id, first)
                || cx.now() >= end_of_wait(cx, first, queue.progress))
        {
            self.release_first(cx, sources, id);
        }

        // Messages that wait only for a history may go to the subscribers that do not want it.
        if let QueueId::Publisher(tag) = id {
            self.deliver_new(cx, sources, tag);
        }
    }

    /// Whether a delivery lacks neither an earlier message nor a write.
    fn may_deliver(
        &self,
        cx: &Context,
        sources: Sources<'_>,
        id: QueueId,
        waiting: &Waiting,
    ) -> bool {
        let is_next = match (id, &waiting.item) {
            (QueueId::Publisher(tag), Item::Message(arrival, _)) => {
                self.sequences.next(&tag).is_some_and(|next| arrival.gossip.number <= next)
            }
            _ => true,
        };
        let is_in_turn = is_next || self.planted_flaw == OrderFlaw::IgnoresNumbers;
        is_in_turn && self.has_past(cx, sources, &waiting.past)
    }

    /// Whether the replica has these writes. A peer without a replica waits for none.
    fn has_past(&self, cx: &Context, sources: Sources<'_>, past: &VersionVector) -> bool {
        !cx.config.store.replicates
            || sources.replica.store().covers(past)
            || self.planted_flaw == OrderFlaw::IgnoresPast
    }

    /// Ends the wait of the first delivery in a queue, complete or not. An empty queue is removed.
    fn release_first(&mut self, cx: &mut Context, sources: Sources<'_>, id: QueueId) {
        let Some(queue) = self.queues.get_mut(&id) else { return };
        let first = queue.waiting.pop_first();
        queue.missing = None;
        let is_last = queue.waiting.is_empty();

        if let Some((_, waiting)) = first {
            self.bytes -= waiting.item.bytes();

            // If it has waited and is complete now, the data is flowing. That restarts the time
            // limit of the deliveries behind it (`progress`). Also, this peer slows down the
            // senders of a publisher's messages so that its queue can drain, but only while that
            // queue has `advanced` lately. A queue that is stuck does not hold them up.
            let is_complete = self.may_deliver(cx, sources, id, &waiting);
            let has_waited = waiting.since < cx.now();
            if let Some(queue) = self.queues.get_mut(&id) {
                queue.has_lost |= !is_complete;
                if is_complete && has_waited {
                    queue.progress = cx.now();
                    queue.advanced = cx.now();
                }
            }
            self.release(cx, sources, waiting);
        }

        if is_last {
            self.queues.remove(&id);
        }
        debug_assert_eq!(self.bytes == 0, self.queues.is_empty());
    }

    /// Ends the wait of a delivery, and makes it due for the program. It counts as incomplete if
    /// the replica still lacks writes that it depends on (its `past`).
    fn release(&mut self, cx: &mut Context, sources: Sources<'_>, waiting: Waiting) {
        let lacks_writes = !self.has_past(cx, sources, &waiting.past);

        match waiting.item {
            Item::Message(arrival, audience) => {
                self.release_message(cx, sources, arrival, audience, lacks_writes);
            }
            Item::Grant(mut grant) => {
                // A missing write may still have waited for its writer's disk at the lock's last
                // release, and have been given up since. So the members are asked once more before
                // the grant counts as incomplete.
                let store = sources.replica.store();
                if lacks_writes && grant.prepare_last_poll(store) {
                    self.poll.add(cx.now(), *grant);
                } else {
                    self.end_grant(cx, store, *grant);
                }
            }
            Item::Call(call) => {
                if lacks_writes {
                    self.count_incomplete(cx, Kind::Request, 1, Some(LACKS_WRITES));
                }
                // Only tests plant flaws, to show that the checkers find them.
                let is_flagged = lacks_writes && self.planted_flaw != OrderFlaw::HidesMark;
                self.due.push_back(Due::Call { call, is_incomplete: is_flagged });
            }
            Item::Tags(tagged) => {
                if lacks_writes {
                    self.count_incomplete(cx, Kind::Tags, 1, Some(LACKS_WRITES));
                }
                self.due.push_back(Due::Tags(tagged));
            }
        }
    }
}

/// The time without progress after which a wait ends. It allows for the farthest neighbour.
fn wait_limit(cx: &Context) -> Duration {
    if cx.config.delivery_wait.is_zero() {
        return Duration::ZERO;
    }
    let farthest = cx.neighbours.keys().map(|peer| cx.limits.allowance(peer)).max();
    cx.config.delivery_wait + farthest.unwrap_or_default()
}

/// The time at which a wait ends unless it makes further progress.
fn end_of_wait(cx: &Context, waiting: &Waiting, progress: Time) -> Time {
    let limit = wait_limit(cx);
    let since = waiting.since.max(progress);

    match &waiting.item {
        // The caller waits only for `time_left`, and the program needs some of that time.
        Item::Call(ReceivedCall { time_left, .. }) => {
            let without_progress = since + limit.min(*time_left / 2);
            let at_the_latest = waiting.since + time_left.mul_f64(0.8);
            without_progress.min(at_the_latest)
        }
        // The message list drops a message at its maximum age, so the delivery has to come first.
        Item::Message(arrival, _) => {
            (since + limit).min(arrival.published() + (MAX_AGE - AGE_ERROR / 2))
        }
        _ => since + limit,
    }
}

/// Whether a cargo is a write that brings the store closer to having `past`.
fn is_towards_past(cargo: &Cargo, store: &StoreState, past: &VersionVector) -> bool {
    let Cargo::Write(dot) = cargo else { return false };
    let needed = past.get(&dot.replica);
    dot.count <= needed && store.count(&dot.replica) < needed
}

/// Whether a neighbour has one of the missing writes, so that it is on its way or waits for its
/// turn.
///
/// A former neighbour or one with a blocked disk may never send it. The wait would then last as
/// long as others write.
fn is_at_neighbour(cx: &Context, sources: Sources<'_>, past: &VersionVector) -> bool {
    let senders = cx.neighbours.iter().filter(|(_, link)| !link.is_blocked);
    let mut reports = senders.filter_map(|(peer, _)| sources.copies.at(peer));

    // A neighbour's report may be on the link behind the writes themselves.
    sources.replica.is_fetching(cx.now(), past)
        || reports.any(|theirs| sources.replica.store().lacks_common(past, theirs))
}
