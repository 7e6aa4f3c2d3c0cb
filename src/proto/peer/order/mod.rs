//! Holds deliveries back until this peer has what came before them (docs/design/order.md).
//!
//! The rule is the same for messages, requests, replies, tags and grants. A delivery waits for its past, and for the
//! earlier deliveries in its *line*. The wait goes on while it makes progress. Otherwise the delivery is made all the
//! same, and flagged as incomplete.
//!
//! This file has the lines and that rule. `messages` and `grant_waits` add what only one kind needs.

mod grant_waits;
pub(super) mod grants;
mod messages;
mod new_messages;
mod notices;
pub(super) mod poll;
mod sequences;

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use self::grants::{CaughtUp, DataWaiter, Inherited};
use self::new_messages::NewMessages;
use self::notices::Notices;
use self::poll::Poll;
use self::sequences::Sequences;
use super::context::Context;
use super::copies::Copies;
use super::event::PeerEvent;
use crate::proto::base::address::Addr;
use crate::proto::base::bound::Bound;
use crate::proto::base::planted::OrderFlaw;
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;
use crate::proto::base::timers::{Alarm, earliest};
use crate::proto::base::version_vector::{Dot, VersionVector};
use crate::proto::gossip::delivered::Arrival;
use crate::proto::gossip::plumtree::Plumtree;
use crate::proto::gossip::{AGE_ERROR, MAX_AGE};
use crate::proto::kv::replica::Replication;
use crate::proto::machine::calls::ReceivedCall;
use crate::proto::machine::claims::HeldName;
use crate::proto::machine::delivery::{Audience, Incomplete};
use crate::proto::message::Tag;
use crate::proto::message::claims::FencingToken;
use crate::proto::message::order::{Cargo, Notice};
use crate::proto::message::tags::TaggedMember;

/// Maximum bytes of the deliveries that wait. The message list has the same limit, and shares the payloads.
const MAX_WAITING_BYTES: usize = 64 << 20;
/// Bytes that each delivery counts beyond its payload.
const ITEM_BYTES: usize = 512;
/// Interval at which the waits are checked for progress.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Time without progress after which the neighbours are asked for the missing data, and the interval of that.
const REPAIR_AFTER: Duration = Duration::from_secs(1);

/// Time from which a transfer is slow, so that the peers nearby are told of it.
const SLOW: Duration = Duration::from_millis(500);

/// Something for the program.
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

/// Their names in the log and the metrics.
pub(crate) const KINDS: [&str; 4] = ["message", "request", "tags", "grant"];
const LACKS_WRITES: &str = "earlier writes have not arrived";

impl Item {
    fn bytes(&self) -> usize {
        ITEM_BYTES
            + match self {
                Self::Message(arrival, _) => arrival.gossip.payload.len(),
                Self::Call(received) => received.call.payload_size(),
                Self::Tags(_) | Self::Grant(_) => 0,
            }
    }
}

/// A delivery whose wait is over.
#[derive(Debug)]
pub(super) enum Due {
    Message(Arrival, Option<Incomplete>, Audience),
    /// With whether it is incomplete.
    Call(ReceivedCall, bool),
    Tags(TaggedMember),
    Grant(HeldName, Box<Inherited>),
}

/// The deliveries that keep their order among each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum LineId {
    Publisher(Tag),
    Tags(Addr),
    Grant(FencingToken),
    /// A line for one delivery.
    Single(u64),
}

#[derive(Debug)]
struct Waiting {
    item: Item,
    past: VersionVector,
    since: Time,
}

#[derive(Debug, Default)]
struct OriginQueue {
    /// By the number of the message or 0, and then in the order of arrival.
    waiting: SortedMap<(u64, u64), Waiting>,
    /// The time of its last complete delivery, or since which it has not been empty.
    advanced: Time,
    /// The last sign of progress.
    progress: Time,
    /// Number of writes that the first delivery lacked at the last check.
    missing: Option<u64>,
}

impl OriginQueue {
    fn messages(&self) -> impl DoubleEndedIterator<Item = &Arrival> {
        self.waiting.values().filter_map(|waiting| match &waiting.item {
            Item::Message(arrival, _) => Some(arrival),
            _ => None,
        })
    }

    /// Notes the progress of the writes that the first delivery waits for.
    fn check_writes(
        &mut self,
        cx: &Context,
        from: Sources<'_>,
        notices: &mut Notices,
        is_store_moving: bool,
    ) {
        let Some(Waiting { past, since, .. }) = self.waiting.values().next() else { return };
        let store = from.replica.store();
        let missing = store.count_missing(past);
        if self.missing.replace(missing).is_some_and(|before| missing < before)
            || is_store_moving && is_at_neighbour(cx, from, past)
        {
            self.progress = cx.now();
        }
        // Other peers wait in line for the same snapshot, or behind this one.
        if is_store_moving && from.replica.is_fetching(past) && cx.now().since(*since) >= SLOW {
            for (replica, _) in past.iter().filter(|(replica, count)| store.count(replica) < *count)
            {
                let next = Dot { replica: replica.clone(), count: store.count(replica) + 1 };
                notices.add_own(cx.now(), Cargo::Write(next));
            }
        }
        let is_awaited = |cargo: &Cargo| match cargo {
            Cargo::Write(dot) => {
                let needed = past.get(&dot.replica);
                dot.count <= needed && store.count(&dot.replica) < needed
            }
            Cargo::Message(..) => false,
        };
        self.progress = self.progress.max(notices.last_of(is_awaited).unwrap_or_default());
    }

    /// Notes the progress of the earlier messages that the first delivery waits for.
    fn check_messages(
        &mut self,
        now: Time,
        from: Sources<'_>,
        notices: &mut Notices,
        tag: Tag,
        numbers: Range<u64>,
    ) {
        if !numbers.is_empty() && from.gossip.is_coming(now, tag, numbers.start) {
            self.progress = now;
            if self.waiting.values().next().is_some_and(|first| now.since(first.since) >= SLOW) {
                notices.add_own(now, Cargo::Message(tag, numbers.start));
            }
        }
        // The sender serves its other neighbours with the message before, and only then goes on with the missing one.
        let in_line = numbers.start.saturating_sub(u64::from(!numbers.is_empty()))..numbers.end;
        let is_awaited = |cargo: &Cargo| matches!(cargo, Cargo::Message(of, number) if *of == tag && in_line.contains(number));
        self.progress = self.progress.max(notices.last_of(is_awaited).unwrap_or_default());
    }
}

/// The parts that show what this peer has, and what is on its way.
#[derive(Clone, Copy)]
pub(super) struct Sources<'a> {
    pub gossip: &'a Plumtree,
    pub replica: &'a Replication,
    pub copies: &'a Copies,
    pub has_member_list: bool,
}

#[derive(Debug, Default)]
pub(super) struct DeliveryOrder {
    lines: SortedMap<LineId, OriginQueue>,
    sequences: Sequences,
    notices: Notices,
    /// When the replica was last checked for slow transfers.
    last_look: Time,
    pub poll: Poll<DataWaiter>,
    caught_up: Option<CaughtUp>,
    new: NewMessages,
    /// Bytes that the list has taken since the waiting messages were checked for being dropped soon.
    unchecked_bytes: usize,
    due: VecDeque<Due>,
    bytes: usize,
    arrivals: u64,
    /// The revision of the store at the last turn, and at the last check.
    revisions: (u64, u64),
    next_check: Alarm,
    last_repair: Time,
    started: Time,
    /// Number of incomplete deliveries of each kind.
    incomplete: [u64; KINDS.len()],
    pub flaw: OrderFlaw,
}

/// Inputs.
impl DeliveryOrder {
    pub fn start(&mut self, now: Time) {
        self.started = now;
    }

    pub fn add_call(
        &mut self,
        cx: &mut Context,
        from: Sources<'_>,
        call: ReceivedCall,
        past: VersionVector,
    ) {
        self.add(cx, from, (LineId::Single(self.arrivals), 0), Item::Call(call), past);
    }

    pub fn add_tags(
        &mut self,
        cx: &mut Context,
        from: Sources<'_>,
        tags: TaggedMember,
        past: VersionVector,
    ) {
        self.add(cx, from, (LineId::Tags(tags.member), 0), Item::Tags(tags), past);
    }

    /// Counts tags that have not waited, if a read can miss their past. A replica on hold lets the read wait instead.
    pub fn count_early_tags(&mut self, cx: &mut Context, from: Sources<'_>, past: &VersionVector) {
        if !from.replica.is_on_hold() && !self.has_past(cx, from, past) {
            self.count_incomplete(cx, Kind::Tags, None);
        }
    }

    /// Counts an incomplete delivery, and warns of it if there is a `reason`. A peer that never waits expects such deliveries.
    fn count_incomplete(&mut self, cx: &mut Context, kind: Kind, reason: Option<&str>) {
        self.incomplete[kind as usize] += 1;
        if let Some(reason) = reason
            && !cx.config.delivery_wait.is_zero()
        {
            let keys =
                vec![("kind", KINDS[kind as usize].to_owned()), ("reason", reason.to_owned())];
            cx.warn_once("delivered incomplete", keys);
        }
    }

    /// Handles a neighbour's notices of slow transfers.
    pub fn notices_received(&mut self, cx: &mut Context, from: Sources<'_>, notices: Vec<Notice>) {
        for notice in notices {
            let is_lacking = match &notice.cargo {
                Cargo::Write(dot) => from.replica.store().count(&dot.replica) < dot.count,
                Cargo::Message(tag, number) => {
                    self.sequences.next(tag).is_none_or(|next| next <= *number)
                }
            };
            self.notices.received(cx.now(), notice, is_lacking);
        }
    }

    fn add(
        &mut self,
        cx: &mut Context,
        from: Sources<'_>,
        place: (LineId, u64),
        item: Item,
        past: VersionVector,
    ) {
        self.add_waiting(cx, from, place, Waiting { item, past, since: cx.now() });
    }

    fn add_waiting(
        &mut self,
        cx: &mut Context,
        from: Sources<'_>,
        (id, number): (LineId, u64),
        waiting: Waiting,
    ) {
        self.arrivals += 1;
        // This is the usual case, and needs no line.
        if !self.lines.contains_key(&id) && self.may_deliver(cx, from, id, &waiting) {
            return self.release(cx, from, waiting);
        }
        self.bytes += waiting.item.bytes();
        let line = self
            .lines
            .entry(id)
            .or_insert_with(|| OriginQueue { advanced: cx.now(), ..OriginQueue::default() });
        if line.waiting.last_key_value().is_some_and(|((last, _), _)| number < *last) {
            line.progress = cx.now();
        }
        line.waiting.insert((number, self.arrivals), waiting);
        self.advance(cx, from, id);
        while Bound::WaitingBytes.is_exceeded(self.bytes, MAX_WAITING_BYTES) {
            let first_since =
                |line: &OriginQueue| line.waiting.values().next().map(|waiting| waiting.since);
            let Some((&oldest, _)) = self.lines.iter().min_by_key(|(_, line)| first_since(line))
            else {
                break;
            };
            self.release_first(cx, from, oldest);
            self.advance(cx, from, oldest);
        }
        if !self.lines.is_empty() {
            self.next_check.set_if_unset(cx.now() + CHECK_INTERVAL);
        }
    }
}

/// Outputs.
impl DeliveryOrder {
    pub fn next_due(&mut self) -> Option<Due> {
        self.due.pop_front()
    }

    /// Bytes of the deliveries that wait.
    pub fn waiting_bytes(&self) -> usize {
        self.bytes
    }

    /// Number of incomplete deliveries of each kind.
    pub fn incomplete(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        KINDS.into_iter().zip(self.incomplete)
    }
}

/// The waits.
impl DeliveryOrder {
    pub fn wake_at(&self) -> Option<Time> {
        earliest([self.next_check.next(), self.poll.wake_at(), self.notices.wake_at()])
    }

    /// Ends a turn, in which writes or the list of members may have arrived.
    pub fn end_turn(&mut self, cx: &mut Context, from: Sources<'_>) {
        self.advance_poll(cx, from);
        let now = cx.now();
        if now.since(self.last_look) >= CHECK_INTERVAL {
            self.last_look = now;
            for dot in from.replica.slow_fetches(now, SLOW) {
                self.notices.add_own(now, Cargo::Write(dot));
            }
        }
        self.notices.send(cx);
        let revision = from.replica.revision();
        if std::mem::replace(&mut self.revisions.0, revision) != revision {
            self.advance_all(cx, from);
        }
    }

    /// Finds out which waits have made progress, and ends those that have made none for too long.
    pub fn wake(&mut self, cx: &mut Context, from: Sources<'_>) {
        self.advance_poll(cx, from);
        self.notices.send(cx);
        let now = cx.now();
        if self.next_check.next().is_none_or(|at| now < at) {
            return;
        }
        let revision = from.replica.revision();
        let is_store_moving = std::mem::replace(&mut self.revisions.1, revision) != revision
            || now.since(from.replica.last_part()) <= CHECK_INTERVAL;
        let may_repair = now.since(self.last_repair) >= REPAIR_AFTER;
        let mut needs_repair = false;
        for (id, line) in &mut self.lines {
            let earlier = match (id, line.waiting.keys().next()) {
                (LineId::Publisher(tag), Some((number, _))) => {
                    self.sequences.next(tag).map(|next| (*tag, next..*number))
                }
                _ => None,
            };
            line.check_writes(cx, from, &mut self.notices, is_store_moving);
            if let Some((tag, numbers)) = earlier.clone() {
                line.check_messages(now, from, &mut self.notices, tag, numbers);
            }
            let Some(first) = line.waiting.values().next() else { continue };
            if may_repair && now.since(line.progress.max(first.since)) >= REPAIR_AFTER {
                needs_repair = true;
                if let Item::Message(Arrival { tag, from: Some(link), .. }, _) = &first.item {
                    self.sequences.ask(cx, *tag, link.conn);
                }
                if let Some((tag, numbers)) = earlier.filter(|(_, numbers)| !numbers.is_empty()) {
                    cx.report(PeerEvent::GapStalled(tag, numbers.start, numbers.end));
                }
            }
        }
        if needs_repair {
            self.last_repair = now;
            cx.report(PeerEvent::DeliveryStalled);
        }
        self.advance_all(cx, from);
        self.next_check.cancel();
        if !self.lines.is_empty() {
            self.next_check.set(now + CHECK_INTERVAL);
        }
    }

    /// Lets no wait end because this process was asleep.
    pub fn mark_awake(&mut self, now: Time) {
        self.lines.values_mut().for_each(|line| line.progress = now);
    }

    /// Ends all waits, because this peer stops.
    pub fn stop(&mut self, cx: &mut Context, from: Sources<'_>) {
        while let Some(id) = self.lines.keys().next().copied() {
            self.release_first(cx, from, id);
        }
    }

    fn advance_all(&mut self, cx: &mut Context, from: Sources<'_>) {
        for id in self.lines.keys().copied().collect::<Vec<_>>() {
            self.advance(cx, from, id);
        }
    }

    /// Makes the deliveries of a line whose waits are over.
    fn advance(&mut self, cx: &mut Context, from: Sources<'_>, id: LineId) {
        while let Some(line) = self.lines.get(&id)
            && let Some(first) = line.waiting.values().next()
            && (self.may_deliver(cx, from, id, first)
                || cx.now() >= end_of_wait(cx, first, line.progress))
        {
            self.release_first(cx, from, id);
        }
        if let LineId::Publisher(tag) = id {
            self.deliver_new(cx, from, tag);
        }
    }

    fn may_deliver(&self, cx: &Context, from: Sources<'_>, id: LineId, waiting: &Waiting) -> bool {
        let is_next = match (id, &waiting.item) {
            (LineId::Publisher(tag), Item::Message(arrival, _)) => {
                self.sequences.next(&tag).is_some_and(|next| arrival.gossip.number <= next)
            }
            _ => true,
        };
        (is_next || self.flaw == OrderFlaw::IgnoresNumbers)
            && self.has_past(cx, from, &waiting.past)
    }

    fn has_past(&self, cx: &Context, from: Sources<'_>, past: &VersionVector) -> bool {
        !cx.config.store.replicates
            || from.replica.store().covers(past)
            || self.flaw == OrderFlaw::IgnoresPast
    }

    fn release_first(&mut self, cx: &mut Context, from: Sources<'_>, id: LineId) {
        let Some(line) = self.lines.get_mut(&id) else { return };
        let first = line.waiting.pop_first();
        line.missing = None;
        let is_last = line.waiting.is_empty();
        if let Some((_, waiting)) = first {
            self.bytes -= waiting.item.bytes();
            // The deliveries behind it have waited in line for data that has arrived.
            if self.may_deliver(cx, from, id, &waiting) && waiting.since < cx.now() {
                self.lines
                    .entry(id)
                    .and_modify(|line| (line.progress, line.advanced) = (cx.now(), cx.now()));
            }
            self.release(cx, from, waiting);
        }
        if is_last {
            self.lines.remove(&id);
        }
        debug_assert_eq!(self.bytes == 0, self.lines.is_empty());
    }

    /// Makes a delivery due, and flags it if something is missing.
    fn release(
        &mut self,
        cx: &mut Context,
        from: Sources<'_>,
        Waiting { item, past, .. }: Waiting,
    ) {
        let lacks_writes = !self.has_past(cx, from, &past);
        let shows_mark = self.flaw != OrderFlaw::HidesMark;
        let (kind, due) = match item {
            Item::Message(arrival, audience) => {
                return self.release_message(cx, from, (arrival, audience), lacks_writes);
            }
            Item::Grant(mut grant) => {
                return match lacks_writes && grant.prepare_last_poll(from.replica.store()) {
                    true => self.poll.add(cx.now(), *grant),
                    false => self.end_grant(cx, from.replica.store(), *grant),
                };
            }
            Item::Call(call) => (Kind::Request, Due::Call(call, lacks_writes && shows_mark)),
            Item::Tags(tagged) => (Kind::Tags, Due::Tags(tagged)),
        };
        if lacks_writes {
            self.count_incomplete(cx, kind, Some(LACKS_WRITES));
        }
        self.due.push_back(due);
    }
}

/// The time without progress after which a wait ends.
fn wait_limit(cx: &Context) -> Duration {
    let farthest =
        || cx.neighbours.keys().map(|peer| cx.limits.allowance(peer)).max().unwrap_or_default();
    if cx.config.delivery_wait.is_zero() {
        Duration::ZERO
    } else {
        cx.config.delivery_wait + farthest()
    }
}

/// The time at which a wait ends unless it makes further progress.
fn end_of_wait(cx: &Context, waiting: &Waiting, progress: Time) -> Time {
    let (limit, since) = (wait_limit(cx), waiting.since.max(progress));
    match &waiting.item {
        // The program needs some of the caller's time.
        Item::Call(ReceivedCall { time_left, .. }) => {
            (since + limit.min(*time_left / 2)).min(waiting.since + time_left.mul_f64(0.8))
        }
        // The list drops it at its maximum age.
        Item::Message(arrival, _) => {
            (since + limit).min(arrival.published() + (MAX_AGE - AGE_ERROR / 2))
        }
        _ => since + limit,
    }
}

/// Whether a neighbour has one of the missing writes, so that it is on its way or waits for its turn.
///
/// A former neighbour or one with a blocked disk may never send it. The wait would then last as long as others write.
fn is_at_neighbour(cx: &Context, from: Sources<'_>, past: &VersionVector) -> bool {
    let senders = cx.neighbours.iter().filter(|(_, link)| !link.is_blocked);
    let mut reports = senders.filter_map(|(peer, _)| from.copies.at(peer));
    // A neighbour's report may be on the link behind the writes themselves.
    from.replica.is_fetching(past)
        || reports.any(|theirs| from.replica.store().lacks_common(past, theirs))
}
