//! The origins of the messages in the list. An origin is one run of a peer. It is found by its
//! address and the incarnation with which that run began, or by its `Tag`.
//!
//! The number of origins is bounded, and fake origins cannot crowd out members. For each peer this
//! file also limits the rate of its messages, and estimates its clock.
//!
//! Rates are limited with leaky buckets of processor time. Each message adds its cost to its
//! publisher's bucket, which drains in real time. So a bucket is stored as the time at which it
//! will be empty (`paid_until`).

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use super::{AGE_ERROR, MAX_AGE};
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::identity::Identity;
use crate::proto::base::runs::RunSet;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::message::id::{published, tag};
use crate::proto::message::{Gossip, Tag};

/// Maximum number of known origins. A further one replaces the one that has been silent for
/// longest.
const MAX_ORIGINS: usize = 16_384;
/// Maximum number of known origins that are not in this peer's member list. A message may arrive
/// before the seeds report that its origin has registered. The limit allows for that, but leaves
/// little room for fake origins.
pub(super) const MAX_NON_MEMBERS: usize = 256;
/// Maximum number of incarnations per member, so that one member cannot crowd out the others. A
/// further one replaces the oldest.
pub(super) const MAX_LIVES: usize = 384;
/// Time on links that a message's age may lack. An origin is replaced only after twice this
/// silence, so that the age distinguishes its messages from new ones.
const AGE_MARGIN: Duration = Duration::from_secs(30);

/// Leaky-bucket cost of a message that travels alone or of a batch, which limits each publisher to
/// 50,000 of them a second. Every receiver enforces it, so a flood cannot take all of its processor.
const MESSAGE_COST: Duration = Duration::from_micros(20);
/// Leaky-bucket cost of each byte, which allows 1 GB a second.
const BYTE_COST: Duration = Duration::from_nanos(1);
/// Leaky-bucket cost of one check of a signature, which takes 40 to 70 µs.
pub(super) const CHECK_COST: Duration = Duration::from_micros(200);
/// Cost of a message in the stricter bucket for guests: without a signature, and with one.
const GUEST_UNSIGNED_COST: Duration = Duration::from_micros(200);
const GUEST_SIGNED_COST: Duration = Duration::from_millis(1);
/// Burst limit: the size of a publisher's leaky bucket.
const BURST: Duration = Duration::from_secs(1);
/// Burst limit for this peer's own messages. It is half of `BURST`, because delays on the way can
/// bunch them up.
const OWN_BURST: Duration = Duration::from_millis(500);
/// Burst limit for messages that are older than `LATE_AGE` when they arrive. Anti-entropy delivers
/// them in bulk to a peer that was offline. The limit fits `MAX_MESSAGES_OF_PEER` signed messages
/// of any release.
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

/// Time for which a prompt message shows how late the next ones are, and the longest delay that it
/// can show. A forged age, or an origin's clock that has stood still, does no harm beyond it.
const TRANSIT_HORIZON: Duration = Duration::from_secs(60);

/// Time for which an offer that was deferred still stands. Its sender repeats it sooner.
const OFFER_MEMORY: Duration = Duration::from_secs(2);

/// Milliseconds of publication that one new group of evicted messages spans.
const GROUP_MILLIS: u64 = 100;
/// Maximum number of groups of one origin. Older ones are merged, so a report may count too many.
pub(super) const MAX_GROUPS: usize = 32;

/// A number of messages, and their cost in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Amount {
    pub count: usize,
    pub bytes: usize,
}

/// Evicted messages that were published at about the same time.
#[derive(Clone, Copy, Debug)]
struct EvictedGroup {
    first_number: u64,
    last_published: Time,
}

/// When the evicted messages of one origin were published. A neighbour that was away learns from
/// that which of them it has missed.
#[derive(Clone, Debug, Default)]
pub(super) struct Evictions {
    /// The oldest group comes first.
    groups: Vec<EvictedGroup>,
}

impl Evictions {
    /// Records an evicted message. It joins the last group, unless it was published in a later span
    /// of `GROUP_MILLIS`.
    pub(crate) fn add(&mut self, number: u64, published: Time) {
        if let Some(last) = self.groups.last_mut()
            && published.millis() / GROUP_MILLIS <= last.last_published.millis() / GROUP_MILLIS
        {
            last.first_number = number.min(last.first_number);
            last.last_published = published.max(last.last_published);
        } else {
            self.groups.push(EvictedGroup { first_number: number, last_published: published });
        }

        // To stay within the limit, the older half of the groups is merged in pairs.
        if self.groups.len() > MAX_GROUPS {
            let (pairs, _) = self.groups[..MAX_GROUPS / 2].as_chunks();
            let merged = pairs.iter().map(|[older, newer]| EvictedGroup {
                first_number: older.first_number.min(newer.first_number),
                last_published: newer.last_published,
            });
            self.groups.splice(..MAX_GROUPS / 2, merged.collect::<Vec<_>>());
        }
    }

    /// The groups that are not too old, as they are sent: the first number of each, and the age of
    /// its last message.
    pub(crate) fn groups(&self, now: Time) -> Vec<(u64, Duration)> {
        let groups =
            self.groups.iter().map(|group| (group.first_number, now.since(group.last_published)));
        groups.filter(|(_, age)| *age < MAX_AGE).collect()
    }
}

/// The lowest missing number in an offer of a neighbour, and the time of that offer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct OfferedNumber {
    pub number: u64,
    pub at: Time,
}

/// The [`clock_ahead`] of one message, and the time of its arrival.
#[derive(Clone, Copy, Debug)]
struct ClockSample {
    ahead: i64,
    at: Time,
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
    /// For each entry of `held`: the cost in bytes of all before it, from any start and wrapping.
    /// So the cost of a range takes no walk.
    costs_before: VecDeque<u32>,
    /// Bytes that the stored messages take of the publisher's quota.
    pub(super) bytes: usize,
    /// The range of consecutive message numbers at the end of `held`. All other held messages have
    /// lower numbers. So recent messages are found without a search.
    pub(super) in_order: Range<u64>,
    /// The time at which the latest message of this origin was accepted.
    newest: Time,
    clock: ClockEstimate,
    /// The sample of the recent message that has spent the least time on links.
    promptest: Option<ClockSample>,
    /// Anti-entropy skips messages published before this time, by the origin's clock.
    pub(super) compared_from: Time,
    pub(super) evictions: Evictions,
    /// The number after the last message that has come in a batch. 0 if none has.
    pub(super) batched_below: u64,
    /// The pasts of the stored messages. Each holds from its number up to the next entry.
    pasts: BTreeMap<u64, VersionVector>,
    /// The numbers of the stored messages that are unordered: their delivery waits for no other
    /// message or write.
    pub(super) unordered: BTreeSet<u64>,
    /// The lowest missing number that a neighbour has last offered, and when.
    pub(super) offered: OfferedNumber,
    /// When message 1 was published, if this peer has had it.
    pub(super) began: Option<Time>,
    /// The time at which the bucket for guests is empty.
    guest_paid_until: Time,
}

impl OriginState {
    /// An origin without messages. `ahead` is the first estimate of its clock.
    fn new(addr: Addr, life: Incarnation, tag: Tag, ahead: i64) -> Self {
        Self {
            addr,
            life,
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
            batched_below: 0,
            pasts: BTreeMap::new(),
            unordered: BTreeSet::new(),
            offered: OfferedNumber::default(),
            began: None,
            guest_paid_until: Time::default(),
        }
    }

    /// Adds a message with this cost in bytes at a place in `held`.
    pub(super) fn hold(&mut self, at: usize, position: u32, cost: usize) {
        self.costs_before.insert(at, self.cost_before(at));
        self.shift_costs(at + 1, cost as u32);
        self.held.insert(at, position);
        self.bytes += cost;
    }

    /// Removes the message with this cost in bytes from a place in `held`.
    pub(super) fn release(&mut self, at: usize, cost: usize) {
        self.held.remove(at);
        self.costs_before.remove(at);
        self.shift_costs(at, (cost as u32).wrapping_neg());
        self.bytes -= cost;
    }

    /// Raises the entries of `costs_before` from `at` on against the earlier ones. Only their
    /// differences count, so lowering the earlier ones has the same effect. Like `VecDeque`, this
    /// changes the shorter side.
    fn shift_costs(&mut self, at: usize, by: u32) {
        let length = self.costs_before.len();
        if at < length - at {
            for cost in self.costs_before.range_mut(..at) {
                *cost = cost.wrapping_sub(by);
            }
        } else {
            for cost in self.costs_before.range_mut(at..) {
                *cost = cost.wrapping_add(by);
            }
        }
    }

    /// The entry of `costs_before` for a place in `held`. The place after the last message has one
    /// too.
    fn cost_before(&self, at: usize) -> u32 {
        match self.costs_before.get(at) {
            Some(cost) => *cost,
            None => self.costs_before.front().unwrap_or(&0).wrapping_add(self.bytes as u32),
        }
    }

    /// The cost in bytes of the messages at these places in `held`.
    pub(super) fn cost_of(&self, places: Range<usize>) -> usize {
        self.cost_before(places.end).wrapping_sub(self.cost_before(places.start)) as usize
    }

    /// Whether the origin is so fast that a guest gets none of its recent messages.
    pub(super) fn is_too_fast_for_guests(&self, now: Time) -> bool {
        self.guest_paid_until.since(now) > BURST
    }

    /// The past of a message: the writes that its delivery waits for. It is that of an earlier
    /// message if this one came over a link without pasts. None if the message is unordered.
    pub(super) fn past_of(&self, number: u64) -> Option<VersionVector> {
        if self.unordered.contains(&number) {
            return None;
        }
        Some(self.last_past(number).cloned().unwrap_or_default())
    }

    fn last_past(&self, number: u64) -> Option<&VersionVector> {
        self.pasts.range(..=number).next_back().map(|(_, past)| past)
    }

    /// Stores the past of a message, unless the past of an earlier message covers it. None marks
    /// the message as unordered.
    pub(super) fn add_past(&mut self, number: u64, past: Option<&VersionVector>) {
        let Some(past) = past else {
            self.unordered.insert(number);
            return;
        };

        // A past that the last one covers adds nothing, and must not hold for later messages.
        if !self.last_past(number).is_some_and(|last| last.covers(past)) {
            self.pasts.insert(number, past.clone());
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
        self.offered.number <= number && now.since(self.offered.at) < OFFER_MEMORY
    }

    /// By how much its clock is ahead of this peer's, in microseconds. 0 if the two seem to agree.
    pub(crate) fn ahead(&self) -> i64 {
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

    /// The microseconds by which a message has spent longer on links than the promptest recent one.
    /// None if it is the promptest itself, if there is no recent one, or if the delay exceeds
    /// `TRANSIT_HORIZON`.
    fn delay_of(&self, now: Time, gossip: &Gossip) -> Option<u64> {
        let promptest = self.promptest.filter(|sample| now.since(sample.at) < TRANSIT_HORIZON)?;
        let drifted = i64::try_from(now.since(promptest.at).as_micros()).ok()? / DRIFT_DIVISOR;

        // Time on links makes the origin's clock look further behind, by just that time.
        let delay =
            promptest.ahead.saturating_sub(drifted).saturating_sub(clock_ahead(now, gossip));
        u64::try_from(delay).ok().filter(|delay| Duration::from_micros(*delay) < TRANSIT_HORIZON)
    }

    /// The age of a message with its delay on links, as far as that is certain.
    pub(super) fn age_with_delay(&self, now: Time, gossip: &Gossip) -> u64 {
        // The time of publication is rounded down to a millisecond.
        let delay = (self.delay_of(now, gossip).unwrap_or(0) / 1_000).saturating_sub(1);
        gossip.age.saturating_add(delay)
    }

    /// Corrects the estimate of how far the origin's clock is ahead, with a message that arrived at
    /// `now`. A message's age omits its time in transit, so each sample underestimates the origin's
    /// clock. The highest sample is therefore the most accurate.
    pub(super) fn observe_clock(&mut self, now: Time, gossip: &Gossip) {
        let ahead = clock_ahead(now, gossip);

        // The recent message with the shortest transit is the baseline for the delays of later
        // ones. This one replaces it if `delay_of` is None: if its transit was shorter still, if
        // there is no recent baseline, or if its delay exceeds `TRANSIT_HORIZON`.
        if self.delay_of(now, gossip).is_none() {
            self.promptest = Some(ClockSample { ahead, at: now });
        }

        // The two clocks may have drifted apart since the last message, so the estimate is lowered
        // by the greatest drift.
        let is_first = self.newest == Time::default();
        let since = if is_first { Duration::ZERO } else { now.since(self.newest) };
        let drifted = i64::try_from(since.as_micros()).unwrap_or(0) / DRIFT_DIVISOR;
        let known = self.clock.ahead.saturating_sub(drifted);
        self.newest = self.newest.max(now);
        self.clock.ahead = known;

        // One forged message or wrong age must not set the clock. So a sample that is far off
        // replaces the estimate only if several come in a row.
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

/// By how much the origin's clock is ahead of this peer's, in microseconds, according to this
/// message alone.
pub(super) fn clock_ahead(now: Time, gossip: &Gossip) -> i64 {
    let published = published(gossip.life, gossip.offset).micros();
    let origin_now = published.saturating_add(gossip.age.saturating_mul(1_000));
    let signed = |micros| i64::try_from(micros).unwrap_or(i64::MAX);
    signed(origin_now).saturating_sub(signed(now.micros()))
}

/// Quota usage of one publisher, summed over its incarnations. A peer could bypass a
/// per-incarnation quota by making up incarnations.
#[derive(Clone, Debug, Default)]
struct PeerUsage {
    /// Indexes of its incarnations.
    origin_indices: Vec<usize>,
    held: Amount,
    latest_incarnation: Incarnation,
    /// The incarnations below this one have given way to later ones.
    known_from: Incarnation,
    /// The rate limit buckets of the latest incarnation, and those that all former ones share.
    latest_buckets: PaidUntil,
    former_buckets: PaidUntil,
}

impl PeerUsage {
    /// The rate limit buckets of an incarnation. The latest incarnation has its own, so that
    /// old messages or a previous owner of the address cannot exhaust them.
    fn paid_until(&self, incarnation: Incarnation) -> PaidUntil {
        if incarnation >= self.latest_incarnation {
            self.latest_buckets
        } else {
            self.former_buckets
        }
    }

    fn paid_until_mut(&mut self, incarnation: Incarnation) -> &mut PaidUntil {
        if incarnation >= self.latest_incarnation {
            &mut self.latest_buckets
        } else {
            &mut self.former_buckets
        }
    }
}

/// A publisher's two leaky buckets, each stored as the time at which it will be empty.
#[derive(Clone, Copy, Debug, Default)]
struct PaidUntil {
    /// Bucket for messages that arrived soon after they were published.
    prompt: Time,
    /// Bucket for messages that were older than `LATE_AGE` when they arrived.
    late: Time,
}

#[derive(Clone, Debug, Default)]
pub(super) struct OriginTable {
    /// Origins by index. A removed one leaves a free slot, which the next one fills.
    slots: Vec<Option<OriginState>>,
    free: Vec<usize>,
    by_name: HashMap<(Addr, Incarnation), usize>,
    by_tag: BTreeMap<Tag, usize>,
    peers: BTreeMap<Addr, PeerUsage>,
    /// Origins that were not members when their first message arrived.
    non_members: BTreeSet<usize>,
    /// Messages from before this time may be of an origin that has given way.
    known_since: Time,
}

impl OriginTable {
    pub(crate) fn get(&self, index: usize) -> Option<&OriginState> {
        self.slots.get(index)?.as_ref()
    }

    pub(crate) fn get_mut(&mut self, index: usize) -> Option<&mut OriginState> {
        self.slots.get_mut(index)?.as_mut()
    }

    /// The origins with their indexes.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (usize, &OriginState)> {
        self.slots.iter().enumerate().filter_map(|(index, slot)| Some((index, slot.as_ref()?)))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut OriginState> {
        self.slots.iter_mut().flatten()
    }

    pub(crate) fn len(&self) -> usize {
        self.by_name.len()
    }

    /// Index of the origin with this address and incarnation.
    pub(crate) fn by_name(&self, addr: Addr, life: Incarnation) -> Option<usize> {
        self.by_name.get(&(addr, life)).copied()
    }

    /// Index of the origin with this tag.
    pub(crate) fn by_tag(&self, tag: &Tag) -> Option<usize> {
        self.by_tag.get(tag).copied()
    }

    /// Removes origins without held messages, once all of their messages would be refused for their
    /// age. Returns the number of these origins.
    pub(crate) fn remove_old(&mut self, now: Time) -> usize {
        let over = self.iter().filter(|(_, origin)| {
            origin.held.is_empty() && now.since(origin.newest) > MAX_AGE + AGE_ERROR * 2
        });
        let over: Vec<usize> = over.map(|(index, _)| index).collect();

        for index in &over {
            self.remove(*index);
        }
        over.len()
    }

    /// Removes an origin without held messages.
    pub(crate) fn remove(&mut self, index: usize) {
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

    /// The indexes of the origins that have this address: one for each known run of that peer.
    fn indices_of(&self, addr: &Addr) -> impl Iterator<Item = usize> + Clone {
        self.peers.get(addr).into_iter().flat_map(|peer| &peer.origin_indices).copied()
    }

    /// Chooses an origin that is removed to make room for a new one, and returns its index. An
    /// origin is one run of a peer: its `addr`, and the incarnation `life` with which it started.
    /// The caller removes the old origin. Its messages are refused from now on, because they could
    /// no longer be recognised as duplicates ([`Self::is_forgotten`]).
    ///
    /// None if the table has room, or if no origin may be displaced for this one.
    pub(crate) fn give_way(
        &mut self,
        now: Time,
        addr: Addr,
        life: Incarnation,
        is_member: impl Fn(&Addr, Incarnation) -> bool,
    ) -> Option<usize> {
        // If the address has too many runs, its oldest one gives way to a later one. Only runs that
        // the member list confirms count. Otherwise a forger could displace the member's present
        // run with invented incarnations.
        let lives = self.indices_of(&addr).filter_map(|index| Some((self.get(index)?.life, index)));
        let lives = lives.filter(|(life, _)| is_member(&addr, *life));
        if lives.clone().count() >= MAX_LIVES {
            let (oldest, index) = lives.min().filter(|(oldest, _)| *oldest < life)?;
            self.peers.get_mut(&addr)?.known_from = oldest + 1;
            return Some(index);
        }
        drop(lives);

        // If the whole table is full, the origin that has been silent for longest gives way to a
        // member.
        if self.by_name.len() < MAX_ORIGINS || !is_member(&addr, life) {
            return None;
        }
        let (newest, index) = self.iter().map(|(index, origin)| (origin.newest, index)).min()?;

        // From now on all messages from before `known_since` are refused, whatever their origin.
        // That must not hit new messages, so the origin has to have been silent for long.
        if now.since(newest) <= 2 * AGE_MARGIN {
            return None;
        }
        self.known_since = self.known_since.max(newest + AGE_MARGIN);
        Some(index)
    }

    /// Whether a message may be of an origin that has given way. It may then have been delivered
    /// before.
    pub(crate) fn is_forgotten(&self, now: Time, gossip: &Gossip) -> bool {
        let published = now.saturating_sub(Duration::from_millis(gossip.age));
        published < self.known_since
            || self.peers.get(&gossip.origin).is_some_and(|peer| gossip.life < peer.known_from)
    }

    /// Whether a message arrived long after it was published. `origin_index` is the index of its
    /// origin, if that is known.
    fn is_late(&self, now: Time, gossip: &Gossip, origin_index: Option<usize>) -> bool {
        match origin_index.and_then(|origin_index| self.get(origin_index)) {
            Some(origin) => now.since(origin.published_here(gossip.offset)) > LATE_AGE,
            None => Duration::from_millis(gossip.age) > LATE_AGE,
        }
    }

    /// Whether the peer is over its rate limit, so that this message is refused.
    pub(crate) fn is_over_rate(
        &self,
        now: Time,
        gossip: &Gossip,
        origin_index: Option<usize>,
    ) -> bool {
        let Some(peer) = self.peers.get(&gossip.origin) else { return false };
        let paid = peer.paid_until(gossip.life);
        if self.is_late(now, gossip, origin_index) {
            paid.late.since(now) > LATE_BURST
        } else {
            paid.prompt.since(now) > BURST
        }
    }

    /// Whether this peer has reached its own publish rate limit (`OWN_BURST`).
    pub(crate) fn is_over_publish_rate(
        &self,
        now: Time,
        me: &Addr,
        incarnation: Incarnation,
    ) -> bool {
        self.peers
            .get(me)
            .is_some_and(|peer| peer.paid_until(incarnation).prompt.since(now) > OWN_BURST)
    }

    /// Number of an origin's messages that stay within its rate if they arrive at once, each with a
    /// signature of its own.
    pub(crate) fn within_rate(&self, now: Time, origin_index: Option<usize>) -> u64 {
        let origin = origin_index.and_then(|index| self.get(index));
        let paid =
            origin.and_then(|origin| Some(self.peers.get(&origin.addr)?.paid_until(origin.life)));
        let PaidUntil { prompt, late } = paid.unwrap_or_default();

        // The messages may count against either bucket, so the fuller one decides.
        let left_for_prompt = BURST.saturating_sub(prompt.since(now));
        let left_for_late = LATE_BURST.saturating_sub(late.since(now));
        left_for_prompt.min(left_for_late).div_duration_f64(MESSAGE_COST + CHECK_COST) as u64
    }

    /// Counts a message that is accepted at `now` against its publisher's quota and rate. `bytes`
    /// is its cost in the list.
    pub(crate) fn count_held(
        &mut self,
        now: Time,
        gossip: &Gossip,
        origin_index: usize,
        bytes: usize,
    ) {
        // A rate limit is a leaky bucket, stored as the time at which it will be empty. With the
        // cap, the one for guests is empty at most `LATE_BURST` after a flood.
        if let Some(origin) = self.get_mut(origin_index) {
            let cost =
                if gossip.signature.is_some() { GUEST_SIGNED_COST } else { GUEST_UNSIGNED_COST };
            let paid = now.max(origin.guest_paid_until) + cost;
            origin.guest_paid_until = paid.min(now + LATE_BURST);
        }

        let Some(peer) = self.peers.get_mut(&gossip.origin) else { return };
        peer.held.count += 1;
        peer.held.bytes += bytes;

        let cost = MESSAGE_COST + BYTE_COST * gossip.weight() as u32;
        self.charge(now, gossip, origin_index, cost);
    }

    /// Adds a cost to the bucket of the publisher that this message counts against.
    pub(crate) fn charge(
        &mut self,
        now: Time,
        gossip: &Gossip,
        origin_index: usize,
        cost: Duration,
    ) {
        let is_late = self.is_late(now, gossip, Some(origin_index));
        let Some(peer) = self.peers.get_mut(&gossip.origin) else { return };
        let PaidUntil { prompt, late } = peer.paid_until_mut(gossip.life);
        let paid = if is_late { late } else { prompt };
        *paid = now.max(*paid) + cost;
    }

    /// Counts a message of this size that is dropped.
    pub(crate) fn count_dropped(&mut self, origin_index: usize, bytes: usize) {
        let addr = self.get(origin_index).map(|origin| origin.addr);
        if let Some(peer) = addr.and_then(|addr| self.peers.get_mut(&addr)) {
            peer.held.count -= 1;
            peer.held.bytes -= bytes;
        }
    }

    /// Count and bytes of a publisher's stored messages, over all its incarnations. `origin_index`
    /// is the origin index of any of them.
    pub(crate) fn held_of_peer(&self, origin_index: usize) -> Amount {
        let peer = self.get(origin_index).and_then(|origin| self.peers.get(&origin.addr));
        peer.map_or(Amount::default(), |peer| peer.held)
    }

    /// Bytes that the later incarnations of an origin's peer take of its quota.
    pub(crate) fn bytes_of_later(&self, origin: &OriginState) -> usize {
        let runs = self.indices_of(&origin.addr).filter_map(|index| self.get(index));
        let later = runs.filter(|other| other.life > origin.life);
        later.map(|other| other.bytes).sum()
    }

    /// Log position (low 32 bits) of a publisher's oldest stored message, by incarnation and then
    /// number. `origin_index` is the origin index of any of the publisher's incarnations.
    pub(crate) fn oldest_of_peer(&self, origin_index: usize) -> Option<u32> {
        let peer = self.peers.get(&self.get(origin_index)?.addr)?;
        let origins = peer.origin_indices.iter().filter_map(|origin_index| self.get(*origin_index));
        let first =
            origins.filter(|origin| !origin.held.is_empty()).min_by_key(|origin| origin.life)?;
        first.held.front().copied()
    }

    /// Stores an origin in a free slot or at the end. Returns its index.
    fn insert(&mut self, origin: OriginState) -> usize {
        let Some(index) = self.free.pop() else {
            self.slots.push(Some(origin));
            return self.slots.len() - 1;
        };
        if let Some(slot) = self.slots.get_mut(index) {
            *slot = Some(origin);
        }
        index
    }

    /// Adds an origin and returns its index. None if there is no room. `ahead` is the first
    /// estimate of its clock, from [`clock_ahead`].
    pub(crate) fn add(
        &mut self,
        addr: Addr,
        life: Incarnation,
        ahead: i64,
        is_member: impl Fn(&Addr, Incarnation) -> bool,
    ) -> Option<usize> {
        // Members and other origins have separate limits, so that fake origins cannot crowd out
        // members.
        let is_of_member = is_member(&addr, life);
        let has_room = if is_of_member {
            let runs = self.indices_of(&addr).filter_map(|index| self.get(index));
            runs.filter(|run| is_member(&run.addr, run.life)).count() < MAX_LIVES
        } else {
            self.make_room_for_non_member(is_member)
        };
        if !has_room || self.by_name.len() >= MAX_ORIGINS {
            return None;
        }

        let tag = tag(&addr, life);
        let index = self.insert(OriginState::new(addr, life, tag, ahead));
        self.by_name.insert((addr, life), index);
        self.by_tag.insert(tag, index);
        if !is_of_member {
            self.non_members.insert(index);
        }

        let peer = self.peers.entry(addr).or_default();
        peer.origin_indices.push(index);
        peer.latest_incarnation = peer.latest_incarnation.max(life);
        Some(index)
    }

    /// Returns whether a further origin fits that is no member. At the limit, the origins that have
    /// become members meanwhile stop counting against it.
    fn make_room_for_non_member(&mut self, is_member: impl Fn(&Addr, Incarnation) -> bool) -> bool {
        if self.non_members.len() >= MAX_NON_MEMBERS {
            let origins = &self.slots;
            self.non_members.retain(|index| {
                let origin = origins.get(*index).and_then(Option::as_ref);
                origin.is_some_and(|origin| !is_member(&origin.addr, origin.life))
            });
        }
        self.non_members.len() < MAX_NON_MEMBERS
    }
}

/// The lowest number of each origin.
pub(super) fn lowest_of(numbers: impl Iterator<Item = (Tag, u64)>) -> BTreeMap<Tag, u64> {
    let mut lowest: BTreeMap<Tag, u64> = BTreeMap::new();
    for (tag, number) in numbers {
        lowest.entry(tag).and_modify(|known| *known = number.min(*known)).or_insert(number);
    }
    lowest
}
