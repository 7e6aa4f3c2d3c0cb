//! The origins of the messages in the list. An origin is one run of a peer. It is found by its
//! address and the incarnation with which that run began, or by its `Tag`.
//!
//! The number of origins is bounded, and fake origins cannot crowd out members. For each peer this
//! file also limits the rate of its messages, and estimates its clock.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use super::runs::RunSet;
use super::{AGE_ERROR, MAX_AGE};
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::identity::Identity;
use crate::proto::base::sorted::{SortedMap, SortedSet};
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::message::burst::{Burst, stamp};
use crate::proto::message::id::{MessageId, published, tag};
use crate::proto::message::{Gossip, Tag};

/// Maximum number of known origins. A further one replaces the one that has been silent for longest.
const MAX_ORIGINS: usize = 16_384;
/// Maximum number of known origins that are not in this peer's member list. A message may arrive
/// before the seeds report that its origin has registered. The limit allows for that, but leaves
/// little room for fake origins.
pub(super) const MAX_NON_MEMBERS: usize = 256;
/// Maximum number of incarnations per member, so that one member cannot crowd out the others. A further one replaces
/// the oldest.
pub(super) const MAX_LIVES: usize = 384;
/// Time on links that a message's age may lack. An origin is replaced only after twice this silence, so that its messages
/// can be told from new ones by their age.
const AGE_MARGIN: Duration = Duration::from_secs(30);

/// Leaky-bucket cost of one message and of each of its bytes, which limits each publisher to 50,000 messages or
/// 1 GB a second. Every receiver enforces it, so a flood cannot take all of its processor.
const MESSAGE_COST: Duration = Duration::from_micros(20);
const BYTE_COST: Duration = Duration::from_nanos(1);
/// Leaky-bucket cost of one check of a signature, which takes 25 to 70 µs.
const CHECK_COST: Duration = Duration::from_micros(200);
/// Leaky-bucket cost of a message at a peer of an earlier release: without a signature, and with one.
const EARLIER_COST: [Duration; 2] = [Duration::from_micros(200), Duration::from_millis(1)];
/// The part of its bucket that such a peer gets as pushes. It fills the rest with the offers that it accepts.
const EARLIER_BURST: Duration = Duration::from_millis(200);
/// Burst limit: the size of a publisher's leaky bucket.
const BURST: Duration = Duration::from_secs(1);
/// Burst limit for this peer's own messages. It is half of `BURST`, because delays on the way can
/// bunch them up.
const OWN_BURST: Duration = Duration::from_millis(500);
/// Burst limit for messages that are older than `LATE_AGE` when they arrive. Anti-entropy delivers
/// them in bulk to a peer that was offline. The limit fits `MAX_MESSAGES_OF_PEER` signed messages of any release.
const LATE_BURST: Duration = Duration::from_secs(17);
const LATE_AGE: Duration = Duration::from_secs(5);

/// Clock offsets below this many microseconds count as zero. Message ages are too imprecise to
/// measure them.
const CLOCK_TOLERANCE: i64 = 1_000_000;
/// Largest change, in microseconds, that one message can make to a clock estimate. Without it, one
/// forged message or one wrong age could set any time, and the origin's own messages would seem too
/// old. Honest ages are off by less.
const MAX_CLOCK_STEP: i64 = AGE_ERROR.as_micros() as i64;
/// Number of consecutive outliers that resets a clock estimate. An outlier is a message that is off
/// by more than [`MAX_CLOCK_STEP`]. Several in a row mean that the first message was forged, or
/// that the clock was changed.
const OUTLIERS_BELIEVED: u8 = 3;
/// Bound on the drift between two monotonic clocks: 1 part in 5,000, or 200 ppm.
const DRIFT_DIVISOR: i64 = 5_000;

/// Time for which a prompt message shows how late the next ones are, and the longest delay that it can
/// show. A forged age, or an origin's clock that has stood still, does no harm beyond it.
const TRANSIT_HORIZON: Duration = Duration::from_secs(60);

/// Time for which an offer that was deferred still stands. Its sender repeats it sooner.
const OFFER_MEMORY: Duration = Duration::from_secs(2);

/// Milliseconds of publication that one new group of evicted messages spans.
const GROUP_MILLIS: u64 = 100;
/// Maximum number of groups of one origin. Older ones are merged, so a report may count too many.
pub(super) const MAX_GROUPS: usize = 32;

/// When the evicted messages of one origin were published: the first number of each group, and the
/// time of its last message.
#[derive(Clone, Debug, Default)]
pub(super) struct Evictions(Vec<(u64, Time)>);

impl Evictions {
    pub fn add(&mut self, number: u64, published: Time) {
        match self.0.last_mut() {
            Some((first, last))
                if published.millis() / GROUP_MILLIS <= last.millis() / GROUP_MILLIS =>
            {
                (*first, *last) = (number.min(*first), published.max(*last));
            }
            _ => self.0.push((number, published)),
        }
        if self.0.len() > MAX_GROUPS {
            let merged = self.0[..MAX_GROUPS / 2]
                .chunks_exact(2)
                .map(|two| (two[0].0.min(two[1].0), two[1].1));
            self.0.splice(..MAX_GROUPS / 2, merged.collect::<Vec<_>>());
        }
    }

    /// The groups that are not too old, with their ages.
    pub fn groups(&self, now: Time) -> Vec<(u64, Duration)> {
        let groups = self.0.iter().map(|(first, last)| (*first, now.since(*last)));
        groups.filter(|(_, age)| *age < MAX_AGE).collect()
    }
}

/// The estimated clock of an origin.
#[derive(Clone, Debug)]
struct ClockEstimate {
    /// By how much it is ahead of this peer's clock, in microseconds.
    ahead: i64,
    /// Number of consecutive messages that contradict the estimate.
    outliers: u8,
}

/// One run of a peer, as the source of messages.
#[derive(Clone, Debug)]
pub struct OriginState {
    pub addr: Addr,
    pub life: Incarnation,
    pub tag: Tag,
    /// Identity of the peer, if messages are signed. It never changes for one origin.
    pub(super) identity: Option<Identity>,
    /// Numbers of all messages that were ever accepted.
    pub seen: RunSet,
    /// Log positions of the stored messages (low 32 bits), sorted by message number. An honest
    /// origin uses each number once, but a forger may use that number first. To avoid losing the
    /// genuine message, all messages that share a number are kept, sorted by ID.
    pub(super) held: VecDeque<u32>,
    /// For each entry of `held`: the cost in bytes of all before it, from any start and wrapping. So the cost of a range
    /// takes no walk.
    costs_before: VecDeque<u32>,
    /// Bytes that the stored messages take of the publisher's quota.
    pub(super) bytes: usize,
    /// The range of consecutive message numbers at the end of `held`. All other held messages have
    /// lower numbers. So recent messages are found without a search.
    pub(super) in_order: Range<u64>,
    newest: Time,
    clock: ClockEstimate,
    /// The `clock_ahead` of the recent message that has spent the least time on links, and its arrival.
    promptest: Option<(i64, Time)>,
    /// Anti-entropy skips messages published before this time, by the origin's clock.
    pub(super) compared_from: Time,
    pub(super) evictions: Evictions,
    /// The checked bursts of the stored messages, by their first numbers.
    bursts: SortedMap<u64, Arc<Burst>>,
    /// The pasts of the stored messages. Each holds from its number up to the next entry.
    pasts: SortedMap<u64, VersionVector>,
    /// The numbers of the stored messages that do without the order.
    pub(super) unordered: SortedSet<u64>,
    /// The lowest missing number that a neighbour has last offered, and when.
    pub(super) offered: (u64, Time),
    /// When message 1 was published, if this peer has had it.
    pub(super) began: Option<Time>,
    /// The time at which a peer of an earlier release would have an empty bucket for these messages.
    earlier_paid_until: Time,
}

impl OriginState {
    /// Adds a message with this cost in bytes at a place in `held`.
    pub(super) fn hold(&mut self, at: usize, position: u32, cost: usize) {
        self.costs_before.insert(at, self.cost_before(at));
        self.shift_costs(at + 1, cost as u32);
        self.held.insert(at, position);
        self.bytes += cost;
    }

    pub(super) fn release(&mut self, at: usize, cost: usize) {
        self.held.remove(at);
        self.costs_before.remove(at);
        self.shift_costs(at, (cost as u32).wrapping_neg());
        self.bytes -= cost;
    }

    /// Raises the entries from `at` on against the earlier ones. Like `VecDeque`, it moves the shorter side.
    fn shift_costs(&mut self, at: usize, by: u32) {
        let length = self.costs_before.len();
        let (side, by) =
            if at < length - at { (0..at, by.wrapping_neg()) } else { (at..length, by) };
        self.costs_before.range_mut(side).for_each(|cost| *cost = cost.wrapping_add(by));
    }

    fn cost_before(&self, at: usize) -> u32 {
        let of_all = || self.costs_before.front().unwrap_or(&0).wrapping_add(self.bytes as u32);
        self.costs_before.get(at).copied().unwrap_or_else(of_all)
    }

    /// The cost in bytes of the messages at these places in `held`.
    pub(super) fn cost_of(&self, places: Range<usize>) -> usize {
        self.cost_before(places.end).wrapping_sub(self.cost_before(places.start)) as usize
    }

    /// Whether a peer of an earlier release might refuse its next message because of the rate.
    pub(super) fn is_too_fast_for_earlier(&self, now: Time, takes_offers: bool) -> bool {
        self.earlier_paid_until.since(now) > if takes_offers { EARLIER_BURST } else { BURST }
    }

    /// Whether a publisher of an earlier release would have to wait.
    pub(super) fn is_at_earlier_rate(&self, now: Time) -> bool {
        self.earlier_paid_until.since(now) > OWN_BURST
    }

    /// The checked burst that has some message with this number.
    pub(super) fn burst_at(&self, number: u64) -> Option<&Arc<Burst>> {
        let (_, burst) = self.bursts.range(..=number).next_back()?;
        burst.stamp_of(number).is_some().then_some(burst)
    }

    /// The checked burst that has a message.
    pub(super) fn burst_of(&self, id: &MessageId, gossip: &Gossip) -> Option<&Arc<Burst>> {
        let burst = self.burst_at(gossip.number)?;
        (*burst.stamp_of(gossip.number)? == stamp(id, gossip.signature.as_deref())).then_some(burst)
    }

    /// The past of a message. It is that of an earlier one if the message came over a link without pasts. None if it
    /// does without the order.
    pub(super) fn past_of(&self, number: u64) -> Option<VersionVector> {
        (!self.unordered.contains(&number))
            .then(|| self.last_past(number).cloned().unwrap_or_default())
    }

    fn last_past(&self, number: u64) -> Option<&VersionVector> {
        self.pasts.range(..=number).next_back().map(|(_, past)| past)
    }

    pub(super) fn add_past(&mut self, number: u64, past: Option<&VersionVector>) {
        match past {
            None => _ = self.unordered.insert(number),
            // A peer of version 13 gives an unordered message an older past. That must not hold for the later ones.
            Some(past) if self.last_past(number).is_some_and(|last| last.covers(past)) => {}
            Some(past) => _ = self.pasts.insert(number, past.clone()),
        }
    }

    /// Forgets the pasts that hold only below a number.
    pub(super) fn forget_pasts(&mut self, below: u64) {
        while self.pasts.len() > self.held.len() + 1
            || self.pasts.keys().nth(1).is_some_and(|next| *next <= below)
        {
            self.pasts.pop_first();
        }
    }

    /// Whether a neighbour has lately offered this missing message.
    pub(super) fn is_offered(&self, now: Time, number: u64) -> bool {
        self.offered.0 <= number && now.since(self.offered.1) < OFFER_MEMORY
    }

    /// Keeps a checked burst. An honest one has two messages or more, so older ones are not needed.
    pub(super) fn add_burst(&mut self, burst: Arc<Burst>) {
        self.bursts.insert(burst.first, burst);
        self.forget_bursts(0);
    }

    /// Forgets the bursts that end below a number.
    pub(super) fn forget_bursts(&mut self, below: u64) {
        let is_over = |(first, burst): (&u64, &Arc<Burst>)| {
            first.saturating_add(burst.stamps.len() as u64) <= below
        };
        while self.bursts.len() > self.held.len() / 2 + 2
            || self.bursts.first_key_value().is_some_and(is_over)
        {
            self.bursts.pop_first();
        }
    }

    /// By how much its clock is ahead of this peer's, in microseconds. 0 if the two seem to agree.
    pub fn ahead(&self) -> i64 {
        if self.clock.ahead.abs() < CLOCK_TOLERANCE { 0 } else { self.clock.ahead }
    }

    /// Time by the origin's clock when this peer's clock shows `now`.
    pub(super) fn clock(&self, now: Time) -> Time {
        Time::from_micros(now.micros().saturating_add_signed(self.ahead()))
    }

    /// Time of publication by this peer's clock. `offset` is in milliseconds after the start of the
    /// origin's incarnation.
    pub(super) fn published_here(&self, offset: i64) -> Time {
        let ahead = self.ahead().saturating_neg();
        Time::from_micros(published(self.life, offset).micros().saturating_add_signed(ahead))
    }

    /// The microseconds by which a message has spent longer on links than the promptest recent one. None
    /// if it is the promptest itself.
    fn delay_of(&self, now: Time, gossip: &Gossip) -> Option<u64> {
        let (ahead, at) = self.promptest.filter(|(_, at)| now.since(*at) < TRANSIT_HORIZON)?;
        let drifted = i64::try_from(now.since(at).as_micros()).ok()? / DRIFT_DIVISOR;
        let delay = ahead.saturating_sub(drifted).saturating_sub(clock_ahead(now, gossip));
        u64::try_from(delay).ok().filter(|delay| Duration::from_micros(*delay) < TRANSIT_HORIZON)
    }

    /// The age of a message with its delay on links, as far as that is certain.
    pub(super) fn age_with_delay(&self, now: Time, gossip: &Gossip) -> u64 {
        // The time of publication is rounded down to a millisecond.
        let delay = (self.delay_of(now, gossip).unwrap_or(0) / 1_000).saturating_sub(1);
        gossip.age.saturating_add(delay)
    }

    /// Corrects the estimated clock with a message that arrived at `now`. A message's age omits its
    /// time in transit, so each sample underestimates the origin's clock. The highest sample is
    /// therefore the most accurate.
    pub(super) fn observe_clock(&mut self, now: Time, gossip: &Gossip) {
        let ahead = clock_ahead(now, gossip);
        if self.delay_of(now, gossip).is_none() {
            self.promptest = Some((ahead, now));
        }
        let is_first = self.newest == Time::default();
        let since = if is_first { Duration::ZERO } else { now.since(self.newest) };
        let drifted = i64::try_from(since.as_micros()).unwrap_or(0) / DRIFT_DIVISOR;
        let known = self.clock.ahead.saturating_sub(drifted);
        self.newest = self.newest.max(now);
        self.clock.ahead = known;
        if ahead.saturating_sub(known).saturating_abs() > MAX_CLOCK_STEP {
            self.record_outlier(ahead);
        } else {
            self.clock.ahead = known.max(ahead);
            self.clock.outliers = 0;
        }
    }

    /// Counts a message that contradicts the estimate. After several in a row the last one replaces
    /// the estimate.
    fn record_outlier(&mut self, ahead: i64) {
        self.clock.outliers += 1;
        if self.clock.outliers >= OUTLIERS_BELIEVED {
            self.clock = ClockEstimate { ahead, outliers: 0 };
        }
    }
}

/// The time of their origin's budget that small messages take, with this many checks of signatures.
pub(super) fn rate_cost(messages: u32, checks: u32) -> Duration {
    MESSAGE_COST * messages + CHECK_COST * checks
}

/// By how much the origin's clock is ahead of this peer's, in microseconds, according to this
/// message alone.
pub(super) fn clock_ahead(now: Time, gossip: &Gossip) -> i64 {
    let theirs = published(gossip.life, gossip.offset).micros();
    let theirs = theirs.saturating_add(gossip.age.saturating_mul(1_000));
    let whole = |micros| i64::try_from(micros).unwrap_or(i64::MAX);
    whole(theirs).saturating_sub(whole(now.micros()))
}

/// Quota usage of one publisher, summed over its incarnations. A peer could bypass a
/// per-incarnation quota by making up incarnations.
#[derive(Clone, Debug, Default)]
struct PeerUsage {
    /// Indexes of its incarnations.
    origin_indices: Vec<usize>,
    /// Number of messages held, and their bytes.
    held: (usize, usize),
    latest_incarnation: Incarnation,
    /// The incarnations below this one have given way to later ones.
    known_from: Incarnation,
    paid_until: [PaidUntil; 2],
}

impl PeerUsage {
    /// The rate limit buckets of an incarnation. The latest incarnation has its own, so that
    /// old messages or a previous owner of the address cannot exhaust them.
    fn paid_until(&self, incarnation: Incarnation) -> PaidUntil {
        let [last, former] = self.paid_until;
        if incarnation >= self.latest_incarnation { last } else { former }
    }

    fn paid_until_mut(&mut self, incarnation: Incarnation) -> &mut PaidUntil {
        let [last, former] = &mut self.paid_until;
        if incarnation >= self.latest_incarnation { last } else { former }
    }
}

/// A publisher's two leaky buckets, each stored as the time at which it will be empty.
#[derive(Clone, Copy, Debug, Default)]
struct PaidUntil {
    /// Bucket for messages that arrived soon after they were published.
    prompt: Time,
    late: Time,
}

#[derive(Clone, Debug, Default)]
pub(super) struct OriginTable {
    /// Origins by index. A removed one leaves a free slot, which the next one fills.
    slots: Vec<Option<OriginState>>,
    free: Vec<usize>,
    by_name: HashMap<(Addr, Incarnation), usize>,
    by_tag: SortedMap<Tag, usize>,
    peers: SortedMap<Addr, PeerUsage>,
    /// Origins that were not members when their first message arrived.
    non_members: SortedSet<usize>,
    /// Messages from before this time may be of an origin that has given way.
    known_since: Time,
}

impl OriginTable {
    pub fn get(&self, index: usize) -> Option<&OriginState> {
        self.slots.get(index)?.as_ref()
    }

    pub fn get_mut(&mut self, index: usize) -> Option<&mut OriginState> {
        self.slots.get_mut(index)?.as_mut()
    }

    /// The origins with their indexes.
    pub fn iter(&self) -> impl Iterator<Item = (usize, &OriginState)> {
        self.slots.iter().enumerate().filter_map(|(index, slot)| Some((index, slot.as_ref()?)))
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut OriginState> {
        self.slots.iter_mut().flatten()
    }

    /// Index of the origin with this address and incarnation.
    pub fn by_name(&self, name: (Addr, Incarnation)) -> Option<usize> {
        self.by_name.get(&name).copied()
    }

    /// Index of the origin with this tag.
    pub fn by_tag(&self, tag: &Tag) -> Option<usize> {
        self.by_tag.get(tag).copied()
    }

    /// Removes origins without held messages, once all of their messages would be refused for their
    /// age. Returns the number of these origins.
    pub fn remove_old(&mut self, now: Time) -> usize {
        let is_over = |(_, origin): &(usize, &OriginState)| {
            origin.held.is_empty() && now.since(origin.newest) > MAX_AGE + AGE_ERROR * 2
        };
        let over: Vec<usize> = self.iter().filter(is_over).map(|(index, _)| index).collect();
        for index in &over {
            self.remove(*index);
        }
        over.len()
    }

    /// Removes an origin without held messages.
    pub fn remove(&mut self, index: usize) {
        let Some(origin) = self.slots.get_mut(index).and_then(Option::take) else { return };
        debug_assert!(origin.held.is_empty(), "an origin is removed before its messages");
        self.by_name.remove(&(origin.addr, origin.life));
        self.by_tag.remove(&origin.tag);
        if let Some(peer) = self.peers.get_mut(&origin.addr) {
            peer.origin_indices.retain(|other| *other != index);
            if peer.origin_indices.is_empty() {
                self.peers.remove(&origin.addr);
            }
        }
        self.non_members.remove(&index);
        self.free.push(index);
    }

    /// Chooses an origin that has to give way to a new one of a member, if there is no room. The caller removes it. Its
    /// messages count as [forgotten](Self::is_forgotten) from now on.
    pub fn give_way(
        &mut self,
        now: Time,
        (addr, life): (Addr, Incarnation),
        is_member: impl Fn(&Addr, Incarnation) -> bool,
    ) -> Option<usize> {
        let indices = self.peers.get(&addr).into_iter().flat_map(|peer| &peer.origin_indices);
        let lives = indices.filter_map(|index| Some((self.get(*index)?.life, *index)));
        // A forger must not displace the living with incarnations that the member has never had.
        let lives = lives.filter(|(life, _)| is_member(&addr, *life));
        if lives.clone().count() >= MAX_LIVES {
            let (oldest, index) = lives.min().filter(|(oldest, _)| *oldest < life)?;
            self.peers.get_mut(&addr)?.known_from = oldest + 1;
            return Some(index);
        }
        if self.by_name.len() < MAX_ORIGINS || !is_member(&addr, life) {
            return None;
        }
        let (newest, index) = self.iter().map(|(index, origin)| (origin.newest, index)).min()?;
        (now.since(newest) > 2 * AGE_MARGIN).then(|| {
            self.known_since = self.known_since.max(newest + AGE_MARGIN);
            index
        })
    }

    /// Whether a message may be of an origin that has given way. It may then have been delivered before.
    pub fn is_forgotten(&self, now: Time, gossip: &Gossip) -> bool {
        now.saturating_sub(Duration::from_millis(gossip.age)) < self.known_since
            || self.peers.get(&gossip.origin).is_some_and(|peer| gossip.life < peer.known_from)
    }

    /// Whether a message arrived long after it was published. `origin_index` is the index of its origin, if
    /// that is known.
    fn is_late(&self, now: Time, gossip: &Gossip, origin_index: Option<usize>) -> bool {
        match origin_index.and_then(|origin_index| self.get(origin_index)) {
            Some(origin) => now.since(origin.published_here(gossip.offset)) > LATE_AGE,
            None => Duration::from_millis(gossip.age) > LATE_AGE,
        }
    }

    /// Whether the peer is over its rate limit, so that this message is refused.
    pub fn is_over_rate(&self, now: Time, gossip: &Gossip, origin_index: Option<usize>) -> bool {
        let Some(peer) = self.peers.get(&gossip.origin) else { return false };
        let paid = peer.paid_until(gossip.life);
        if self.is_late(now, gossip, origin_index) {
            paid.late.since(now) > LATE_BURST
        } else {
            paid.prompt.since(now) > BURST
        }
    }

    /// Whether this peer has reached its own publish rate limit (`OWN_BURST`).
    pub fn is_over_publish_rate(&self, now: Time, origin: &(Addr, Incarnation)) -> bool {
        let (me, incarnation) = origin;
        self.peers
            .get(me)
            .is_some_and(|peer| peer.paid_until(*incarnation).prompt.since(now) > OWN_BURST)
    }

    /// Number of an origin's messages that stay within its rate if they arrive at once, each with a signature of its own.
    pub fn within_rate(&self, now: Time, origin_index: Option<usize>) -> u64 {
        let origin = origin_index.and_then(|index| self.get(index));
        let paid =
            origin.and_then(|origin| Some(self.peers.get(&origin.addr)?.paid_until(origin.life)));
        let PaidUntil { prompt, late } = paid.unwrap_or_default();
        let left =
            BURST.saturating_sub(prompt.since(now)).min(LATE_BURST.saturating_sub(late.since(now)));
        left.div_duration_f64(rate_cost(1, 1)) as u64
    }

    /// Counts a message of this size that is accepted at `now`.
    pub fn count_held(&mut self, now: Time, gossip: &Gossip, origin_index: usize, bytes: usize) {
        if let Some(origin) = self.get_mut(origin_index) {
            let paid = now.max(origin.earlier_paid_until)
                + EARLIER_COST[usize::from(gossip.signature.is_some())];
            origin.earlier_paid_until = paid.min(now + LATE_BURST);
        }
        let Some(peer) = self.peers.get_mut(&gossip.origin) else { return };
        peer.held.0 += 1;
        peer.held.1 += bytes;
        self.charge(
            now,
            gossip,
            origin_index,
            MESSAGE_COST + BYTE_COST * gossip.payload.len() as u32,
        );
    }

    /// Counts the check of a signature that an accepted message has taken.
    pub fn count_check(&mut self, now: Time, gossip: &Gossip, origin_index: usize) {
        self.charge(now, gossip, origin_index, CHECK_COST);
    }

    fn charge(&mut self, now: Time, gossip: &Gossip, origin_index: usize, cost: Duration) {
        let is_late = self.is_late(now, gossip, Some(origin_index));
        let Some(peer) = self.peers.get_mut(&gossip.origin) else { return };
        let PaidUntil { prompt: soon, late } = peer.paid_until_mut(gossip.life);
        let paid = if is_late { late } else { soon };
        *paid = now.max(*paid) + cost;
    }

    /// Counts a message of this size that is dropped.
    pub fn count_dropped(&mut self, origin_index: usize, bytes: usize) {
        let addr = self.get(origin_index).map(|origin| origin.addr);
        if let Some(peer) = addr.and_then(|addr| self.peers.get_mut(&addr)) {
            peer.held.0 -= 1;
            peer.held.1 -= bytes;
        }
    }

    /// Count and bytes of a publisher's stored messages, over all its incarnations. `origin_index` is the
    /// origin index of any of them.
    pub fn held_of_peer(&self, origin_index: usize) -> (usize, usize) {
        let peer = self.get(origin_index).and_then(|origin| self.peers.get(&origin.addr));
        peer.map_or((0, 0), |peer| peer.held)
    }

    /// Bytes that the later incarnations of an origin's peer take of its quota.
    pub fn bytes_of_later(&self, origin: &OriginState) -> usize {
        let indices =
            self.peers.get(&origin.addr).into_iter().flat_map(|peer| &peer.origin_indices);
        let later =
            indices.filter_map(|index| self.get(*index)).filter(|other| other.life > origin.life);
        later.map(|other| other.bytes).sum()
    }

    /// Log position (low 32 bits) of a publisher's oldest stored message, by incarnation and then
    /// number. `origin_index` is the origin index of any of the publisher's incarnations.
    pub fn oldest_of_peer(&self, origin_index: usize) -> Option<u32> {
        let peer = self.peers.get(&self.get(origin_index)?.addr)?;
        let origins = peer.origin_indices.iter().filter_map(|origin_index| self.get(*origin_index));
        let first =
            origins.filter(|origin| !origin.held.is_empty()).min_by_key(|origin| origin.life)?;
        first.held.front().copied()
    }

    /// Stores an origin in a free slot or at the end. Returns its index.
    fn insert(&mut self, origin: OriginState) -> usize {
        let index = match self.free.pop() {
            Some(index) => index,
            None => {
                self.slots.push(None);
                self.slots.len() - 1
            }
        };
        if let Some(slot) = self.slots.get_mut(index) {
            *slot = Some(origin);
        }
        index
    }

    /// Adds an origin and returns its index. None if there is no room.
    pub fn add(
        &mut self,
        name: (Addr, Incarnation),
        ahead: i64,
        is_member: impl Fn(&Addr, Incarnation) -> bool,
    ) -> Option<usize> {
        let stranger = !is_member(&name.0, name.1);
        let indices = self.peers.get(&name.0).into_iter().flat_map(|peer| &peer.origin_indices);
        let lives = indices.filter_map(|index| self.get(*index));
        if !stranger && lives.filter(|of| is_member(&of.addr, of.life)).count() >= MAX_LIVES {
            return None;
        }
        if stranger && self.non_members.len() >= MAX_NON_MEMBERS {
            let origins = &self.slots;
            self.non_members.retain(|index| {
                let origin = origins.get(*index).and_then(Option::as_ref);
                origin.is_some_and(|of| !is_member(&of.addr, of.life))
            });
            if self.non_members.len() >= MAX_NON_MEMBERS {
                return None;
            }
        }
        if self.by_name.len() >= MAX_ORIGINS {
            return None;
        }
        let tag = tag(&name.0, name.1);
        let origin = OriginState {
            addr: name.0,
            life: name.1,
            tag,
            identity: None,
            seen: RunSet::default(),
            held: VecDeque::new(),
            costs_before: VecDeque::new(),
            bytes: 0,
            in_order: 0..0,
            newest: Time::default(),
            clock: ClockEstimate { ahead, outliers: 0 },
            promptest: None,
            compared_from: Time::default(),
            evictions: Evictions::default(),
            bursts: SortedMap::new(),
            pasts: SortedMap::new(),
            unordered: SortedSet::new(),
            offered: (0, Time::default()),
            began: None,
            earlier_paid_until: Time::default(),
        };
        let index = self.insert(origin);
        let peer = self.peers.entry(name.0).or_default();
        peer.origin_indices.push(index);
        peer.latest_incarnation = peer.latest_incarnation.max(name.1);
        self.by_name.insert(name, index);
        self.by_tag.insert(tag, index);
        if stranger {
            self.non_members.insert(index);
        }
        Some(index)
    }
}
