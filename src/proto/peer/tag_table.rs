//! The table with the tags of all members.
//!
//! A member sends a change to its neighbours. They push it along the tree of gossip, and announce
//! it over their other links. When a link comes up, and with each round of anti-entropy, the two
//! sides compare a sum of their tables, and then the sums of its parts. So a change that was lost
//! arrives later, and a new member gets all tags.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use super::context::Context;
use super::event::PeerEvent;
use super::membership::seed_reports::{Changes, MemberChange};
use super::tag_fetch::TagFetch;
use super::waiting_tags::WaitingTags;
use crate::proto::base::address::{Addr, Incarnation, RESTART_RISE};
use crate::proto::base::frames::frames;
use crate::proto::base::time::Time;
use crate::proto::base::timers::{Alarm, earliest};
use crate::proto::base::version_vector::VersionVector;
use crate::proto::flow::OpenPaths;
use crate::proto::machine::Conn;
use crate::proto::membership::registry::{Registry, Status};
use crate::proto::membership::tags::{MAX_TAGS, TagMap, size_of};
use crate::proto::message::Breach;
use crate::proto::message::lineage::fingerprint;
use crate::proto::message::order::{MAX_PROMPT, Ordered, TagOrder};
use crate::proto::message::tags::{TagSync, TaggedMember, Tags};

/// Maximum number of members whose tags are kept: as many as a network may have members.
const MAX_TAGGED: usize = 1 << 17;
/// Maximum number of members in one message.
const PER_MESSAGE: usize = 1_024;
/// Maximum number of members whose tags are sent at a time, so that the queue of a link has room
/// for them. If there are more, the next comparison sends the rest.
const AT_ONCE: usize = 8 * PER_MESSAGE;
/// Average number of members in a part of the table.
const PER_PART: usize = 8;
/// Time between two announcements. A change waits for the second one, so that its push arrives
/// first.
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(100);

/// The tags with which a member has left or died.
#[derive(Debug)]
struct FormerTags {
    /// The incarnation that has ended.
    incarnation: Incarnation,
    tags: TagMap,
}

/// For each link, the changes that were not pushed over it: the member, and the number of its
/// entry. The pairs are those of `TagSync::Have`.
type Unannounced = BTreeMap<Conn, Vec<(Addr, u64)>>;

/// The tags that this peer knows, its own included.
///
/// The *sum* of a table is its checksum.
#[derive(Debug, Default)]
pub(super) struct TagTable {
    members: BTreeMap<Addr, TaggedMember>,
    /// The order of each entry that has a past or [prompt](TagOrder::prompt) names, which wait for
    /// no writes.
    orders: BTreeMap<Addr, TagOrder>,
    /// The members whose latest tags wait for their past (`order`).
    waiting: BTreeMap<Addr, WaitingTags>,
    /// The sum of the hashes of all entries.
    sum: u64,
    /// The member whose tags were sent last after a comparison.
    last_sent: Option<Addr>,
    /// Whether this table is empty and has already requested that of a neighbour.
    is_fetching: bool,
    fetch: TagFetch,
    /// The last tags of former members. They are not sent to other peers, and are not part of the
    /// sum.
    former: BTreeMap<Addr, FormerTags>,
    /// The members whose entries have changed since `take_changed`. None before its first call.
    changed: Option<BTreeSet<Addr>>,
    /// The changes for the next announcement.
    announce_next: Unannounced,
    /// The changes for the announcement after that. New changes begin here.
    announce_later: Unannounced,
    next_announcement: Alarm,
}

impl TagTable {
    pub(crate) fn wake_at(&self) -> Option<Time> {
        earliest([self.fetch.wake_at(), self.next_announcement.next()])
    }

    pub(crate) fn wake(&mut self, cx: &mut Context) {
        self.fetch.wake();
        if self.next_announcement.next().is_some_and(|at| at <= cx.now()) {
            self.announce(cx);
        }
    }

    /// Announces the changes that have waited for a whole interval, so that their pushes have
    /// arrived.
    fn announce(&mut self, cx: &mut Context) {
        self.next_announcement.cancel();
        for (conn, changes) in std::mem::take(&mut self.announce_next) {
            for changes in frames(changes, PER_MESSAGE, |_| 1) {
                cx.turn().send(conn, TagSync::Have(changes));
            }
        }

        self.announce_next = std::mem::take(&mut self.announce_later);
        if !self.announce_next.is_empty() {
            self.next_announcement.set(cx.now() + ANNOUNCE_INTERVAL);
        }
    }

    /// Whether this peer has received the tags of all members since its start.
    pub(crate) fn is_fetched(&self) -> bool {
        self.fetch.is_complete()
    }

    /// Stops waiting for the tags of other members.
    pub(crate) fn skip_fetch(&mut self) {
        self.fetch.complete();
    }

    pub(crate) fn pong_received(&mut self, now: Time, conn: Conn) {
        self.fetch.pong_received(now, conn);
    }

    /// The tags of a member's present run, as the program sees them. None if it has none.
    pub(crate) fn of(&self, members: &Registry, member: &Addr) -> Option<&TagMap> {
        // While the latest tags wait for their past, the program sees earlier ones.
        let shown = match self.waiting.get(member) {
            Some(waiting) => &waiting.shown,
            None => self.members.get(member)?,
        };
        if is_outdated(members, shown) || shown.tags.is_empty() {
            return None;
        }
        Some(&shown.tags)
    }

    /// The tags of a member's present run, or those with which it has left or died.
    pub(crate) fn last_of(&self, members: &Registry, member: &Addr) -> Option<&TagMap> {
        let Some(record) = members.get(member).filter(|record| record.status != Status::Alive)
        else {
            return self.of(members, member);
        };
        let former = self.former.get(member)?;
        (former.incarnation == record.incarnation).then_some(&former.tags)
    }

    /// The members whose entries may have changed since the last call. The first call names all.
    pub(crate) fn take_changed(&mut self) -> BTreeSet<Addr> {
        let changed = self.changed.replace(BTreeSet::new());
        changed.unwrap_or_else(|| self.members.keys().copied().collect())
    }

    /// Checks whether a starting peer has the tags of all members. Call it once they are known.
    pub(crate) fn check_fetch(&mut self, cx: &mut Context) {
        let unfinished = self.fetch.check(cx, self.sum);
        self.send_sum(cx, unfinished);
    }

    /// Sends this peer's tags again if its incarnation has risen.
    pub(crate) fn renew(&mut self, cx: &mut Context) {
        let own = self.members.get(&cx.me()).map(|own| own.tags.clone());
        if let Some(own) = own.filter(|own| !own.is_empty()) {
            self.set(cx, own);
        }
    }

    /// Replaces this peer's tags by those that the program has chosen, and sends them.
    ///
    /// Other programs see the change once their replicas have the writes in `past`. With None they
    /// see it at once. The names of such changes are sent in the list `prompt`.
    pub(crate) fn change(&mut self, cx: &mut Context, tags: TagMap, past: Option<VersionVector>) {
        let known = self.own_tags(cx);
        let removed = known.keys().filter(|name| !tags.contains_key(*name));
        let set = tags
            .iter()
            .filter(|(name, value)| known.get(*name) != Some(value))
            .map(|(name, _)| name);
        let changed: Vec<Arc<str>> = removed.chain(set).cloned().collect();

        // Only the last change of a name decides whether it is prompt.
        let mut order = self.orders.remove(&cx.me()).unwrap_or_default();
        order.prompt.retain(|name| !changed.contains(name));
        match past {
            Some(past) if !changed.is_empty() => order.past = past,
            Some(_) => {}
            None => order.prompt.extend(changed),
        }

        // Removed tags stay in that list, so it could grow for ever. At its limit they are dropped
        // first, from the oldest on.
        while order.prompt_bytes() > MAX_PROMPT {
            let oldest_removed = order.prompt.iter().position(|name| !tags.contains_key(name));
            order.prompt.remove(oldest_removed.unwrap_or(0));
        }

        self.set_order(cx.me(), order);
        self.set(cx, tags);
    }

    fn own_tags(&self, cx: &Context) -> TagMap {
        self.members.get(&cx.me()).map(|own| own.tags.clone()).unwrap_or_default()
    }

    fn set_order(&mut self, member: Addr, order: TagOrder) {
        if order == TagOrder::default() {
            self.orders.remove(&member);
        } else {
            self.orders.insert(member, order);
        }
    }

    /// The message with these entries.
    fn message_of(&self, entries: Vec<TaggedMember>) -> Ordered {
        let with_order = |tagged: TaggedMember| {
            let order = self.orders.get(&tagged.member).cloned().unwrap_or_default();
            (tagged, order)
        };
        Ordered::PromptTags(entries.into_iter().map(with_order).collect())
    }

    /// Sets the tags of this peer, and sends them to its neighbours, unless the table has them
    /// already for this incarnation.
    fn set(&mut self, cx: &mut Context, tags: TagMap) {
        let incarnation = cx.own.incarnation();
        let known = self.members.get(&cx.me());
        let is_unchanged = match known {
            Some(known) => known.tags == tags && known.incarnation == incarnation,
            None => tags.is_empty(),
        };
        if is_unchanged {
            return;
        }

        // The entry with the higher number wins at each peer. The number follows the wall clock, so
        // it normally also exceeds those of an earlier run.
        let number = known.map_or(0, |known| known.number + 1).max(cx.wall().micros());
        let own = TaggedMember { member: cx.me(), incarnation, number, tags };

        // An empty table has not been compared with those of the neighbours. `pass_on` makes up for
        // that.
        let was_empty = self.members.is_empty();
        self.insert(own.clone());
        self.pass_on(cx, cx.links(), vec![own], was_empty);
    }

    /// Sends new entries over these links. A table that was empty then starts the comparisons that
    /// it skipped when its links came up.
    fn pass_on(
        &mut self,
        cx: &mut Context,
        links: Vec<Conn>,
        news: Vec<TaggedMember>,
        was_empty: bool,
    ) {
        cx.turn().send_many(links, self.message_of(news));

        if was_empty {
            // A table that has requested that of a neighbour needs no further comparison.
            let was_fetching = std::mem::take(&mut self.is_fetching);
            if !was_fetching {
                self.compare(cx, cx.links());
            }
        }
    }

    /// Compares the tags with a new neighbour. A peer that has rejoined first sends its own again.
    pub(crate) fn link_up(&mut self, cx: &mut Context, conn: Conn) {
        self.fetch.link_up(cx.now(), conn);
        self.renew(cx);
        self.compare(cx, vec![conn]);
    }

    /// Sends the sum of this table over these links. Without any tags in the network it sends
    /// nothing.
    pub(crate) fn compare(&mut self, cx: &mut Context, links: Vec<Conn>) {
        if !self.members.is_empty() {
            self.send_sum(cx, links);
        }
    }

    fn send_sum(&mut self, cx: &mut Context, links: Vec<Conn>) {
        if links.is_empty() {
            return;
        }
        for conn in &links {
            self.fetch.sum_sent(*conn);
        }
        cx.turn().send_many(links, Tags::Sum(self.sum));
    }

    fn insert(&mut self, tagged: TaggedMember) {
        self.remove(&tagged.member);
        self.sum = self.sum.wrapping_add(hash_of(&tagged));
        self.members.insert(tagged.member, tagged);
    }

    /// Handles a neighbour's sum of its table, or entries that have no order. Returns a breach if
    /// an entry is too large.
    pub(crate) fn received(
        &mut self,
        cx: &mut Context,
        conn: Conn,
        message: Tags,
        paths: &OpenPaths,
    ) -> Result<(), Breach> {
        match message {
            Tags::Sum(sum) => self.sum_received(cx, conn, sum),
            // A message without entries marks the end of a table.
            Tags::Changed(tagged) if tagged.is_empty() => self.fetch.table_received(cx.now(), conn),
            Tags::Changed(tagged) => {
                let tagged = tagged.into_iter().map(|tagged| (tagged, TagOrder::default()));
                return self.changes_received(cx, conn, tagged.collect(), paths);
            }
        }
        Ok(())
    }

    /// Compares the [sum](TagTable) of a neighbour's table of tags with the own one. If they
    /// differ, it sends the entries of this table, or the sums of its parts to find those that
    /// differ. A sum of 0 stands for an empty table.
    fn sum_received(&mut self, cx: &mut Context, conn: Conn, sum: u64) {
        // A starting peer needs the neighbour's table too, and requests it by sending its own sum.
        // `is_unrequested` is set if this peer is starting and has not sent that request yet.
        // `compare` sends nothing for an empty table, whose request is sent further down instead.
        let is_unrequested = self.fetch.sum_received(conn, sum);
        if is_unrequested && sum != self.sum {
            self.compare(cx, vec![conn]);
        }

        // A neighbour without tags sends its sum only to request this table, which has become empty
        // since. It would wait for ever without the empty message that marks the end of a table.
        if sum == 0 && self.members.is_empty() {
            return cx.turn().send(conn, Tags::Changed(Vec::new()));
        }
        if sum == self.sum {
            return;
        }

        if self.members.is_empty() {
            // This peer has no tags, and so has not sent its sum yet. Sending it requests the
            // table.
            self.is_fetching = true;
            self.fetch.sum_sent(conn);
            cx.turn().send(conn, Tags::Sum(self.sum));
        } else if sum == 0 || self.members.len() <= PER_PART {
            // The neighbour lacks everything, or the table is short. So it is sent as a single
            // part.
            self.send_parts(cx, conn, &[true]);
        } else {
            let parts = self.parts(self.members.len() / PER_PART);
            cx.turn().send(conn, TagSync::Parts(parts));
        }
    }

    /// Takes over the members' tags that a neighbour has sent and that are new, and passes them on.
    /// The `TagOrder` of each names the writes that the program has to get first. Returns a breach
    /// if an entry is too large.
    pub(crate) fn changes_received(
        &mut self,
        cx: &mut Context,
        conn: Conn,
        tagged: Vec<(TaggedMember, TagOrder)>,
        paths: &OpenPaths,
    ) -> Result<(), Breach> {
        if tagged.iter().any(|(tagged, _)| size_of(&tagged.tags) > MAX_TAGS) {
            return Err(Breach);
        }

        let own = self.own_tags(cx);
        // An empty table skips the comparison with a new neighbour. `pass_on` makes up for that
        // once the table has its first entries.
        let was_empty = self.members.is_empty();
        let is_full_message = tagged.len() >= PER_MESSAGE;
        let mut news = Vec::new();
        for (tagged, order) in tagged {
            if self.learn(cx, &tagged, order) {
                news.push(tagged);
            }
        }
        if news.is_empty() {
            return Ok(());
        }

        // After a full message, a starting peer may have to request the rest of the neighbour's
        // table.
        if is_full_message {
            self.fetch.part_received(cx.now(), conn);
        }

        // The neighbour may have sent tags of this peer from before its restart, which `learn` has
        // taken over. The present ones are set again, with a higher number, and so replace them at
        // all peers.
        if news.iter().any(|tagged| tagged.member == cx.me() && tagged.tags != own) {
            self.set(cx, own);
        }

        // The entries are pushed along the tree of gossip. The other links get an announcement
        // later.
        let other_links = cx.links().into_iter().filter(|link| *link != conn);
        let (eager, lazy): (Vec<Conn>, Vec<Conn>) =
            other_links.partition(|link| paths.eager.contains(link));
        for link in lazy {
            let changes = news.iter().map(|tagged| (tagged.member, tagged.number));
            self.announce_later.entry(link).or_default().extend(changes);
            self.next_announcement.set_if_unset(cx.now() + ANNOUNCE_INTERVAL);
        }
        self.pass_on(cx, eager, news, was_empty);
        Ok(())
    }

    /// Handles a neighbour's announcement of changed tags, or a step in which the two compare the
    /// parts of their tables. Returns a breach if a list in the message has a length that is not
    /// allowed.
    pub(crate) fn sync_received(
        &mut self,
        cx: &mut Context,
        conn: Conn,
        message: TagSync,
    ) -> Result<(), Breach> {
        match message {
            // Of the announced changes, this peer requests those that no push has brought.
            TagSync::Have(mut changes) if changes.len() <= PER_MESSAGE => {
                changes.retain(|(member, number)| {
                    self.members.get(member).is_none_or(|known| known.number < *number)
                });
                if !changes.is_empty() {
                    let members = changes.into_iter().map(|(member, _)| member).collect();
                    cx.turn().send(conn, TagSync::Want(members));
                }
            }
            TagSync::Want(members) if members.len() <= PER_MESSAGE => {
                let tagged: Vec<_> =
                    members.iter().filter_map(|member| self.members.get(member)).cloned().collect();
                if !tagged.is_empty() {
                    cx.turn().send(conn, self.message_of(tagged));
                }
            }

            // The neighbour has split its table by a hash of the addresses, and sent a checksum for
            // each part. This peer requests the parts that differ, and the neighbour sends their
            // entries and then `End`.
            TagSync::Parts(theirs) if (1..=MAX_TAGGED).contains(&theirs.len()) => {
                let own = self.parts(theirs.len());
                let differs = own.into_iter().zip(theirs).map(|(own, theirs)| own != theirs);
                cx.turn().send(conn, TagSync::WantParts(differs.collect()));
            }
            TagSync::WantParts(wanted) if !wanted.is_empty() => self.send_parts(cx, conn, &wanted),
            TagSync::End => self.fetch.table_received(cx.now(), conn),
            _ => return Err(Breach),
        }
        Ok(())
    }

    /// The sums of the table in so many parts.
    fn parts(&self, count: usize) -> Vec<u32> {
        let mut sums = vec![0_u32; count];
        for (member, tagged) in &self.members {
            let sum = &mut sums[part_of(member, count)];
            *sum = sum.wrapping_add(fingerprint(*member, tagged.number) as u32);
        }
        sums
    }

    /// Sends the entries of the wanted parts, and marks the end if none is left. `wanted` has a
    /// flag for each part.
    fn send_parts(&mut self, cx: &mut Context, conn: Conn, wanted: &[bool]) {
        let is_whole = self.send_table(cx, conn, |member| wanted[part_of(member, wanted.len())]);
        if is_whole {
            cx.turn().send(conn, TagSync::End);
        }
    }

    /// Sends the wanted entries, as many as a link takes at once. Returns whether those were all.
    fn send_table(
        &mut self,
        cx: &mut Context,
        conn: Conn,
        is_wanted: impl Fn(&Addr) -> bool,
    ) -> bool {
        // The walk begins after the entry that was sent last, and wraps around once. So the next
        // comparison goes on with the rest of a long table.
        let after = self.last_sent.map_or(Bound::Unbounded, Bound::Excluded);
        let rotated = self.members.range((after, Bound::Unbounded)).chain(&self.members);
        let mut wanted = rotated.take(self.members.len()).filter(|(member, _)| is_wanted(member));

        let sent: Vec<TaggedMember> =
            wanted.by_ref().take(AT_ONCE).map(|(_, tagged)| tagged.clone()).collect();
        let is_whole = wanted.next().is_none();
        self.last_sent = sent.last().map(|tagged| tagged.member);

        for tagged in frames(sent, PER_MESSAGE, |_| 1) {
            cx.turn().send(conn, self.message_of(tagged));
        }
        is_whole
    }

    /// Takes over the tags of a member, if they are later than the known ones. Returns whether it
    /// has.
    fn learn(&mut self, cx: &mut Context, tagged: &TaggedMember, order: TagOrder) -> bool {
        let member = tagged.member;
        let is_own = member == cx.me();
        let known = self.members.get(&member);
        let is_late = known.is_some_and(|known| known.number >= tagged.number);
        let is_full = known.is_none() && self.members.len() >= MAX_TAGGED;

        // The record of a new or restarted member may arrive after its tags. So only a record of
        // this incarnation's end, or of a later one's, rules them out. This peer's own entry is
        // exempt. A neighbour may send one from a run that has ended, and this peer has to learn
        // its number in order to replace it at all peers with a higher one.
        let is_gone = cx.members.get(&member).is_some_and(|record| {
            record.status != Status::Alive && record.incarnation >= tagged.incarnation
        });
        if is_late || is_full || (is_gone && !is_own) {
            return false;
        }

        // The order names the writes that have to arrive before the program sees these tags. This
        // peer's own entry waits for nothing, and keeps the order that it has.
        if !is_own {
            self.wait_for_past(cx, tagged, &order);
            self.set_order(member, order);
        }
        self.insert(tagged.clone());
        true
    }

    /// Hides another member's new tags from the program until the replica has the writes in
    /// `order.past`, and the member's earlier tags are shown. Only the names in `order.prompt` are
    /// shown at once: those whose last change the member has made unordered. Call it before the
    /// entry replaces the known one.
    fn wait_for_past(&mut self, cx: &mut Context, tagged: &TaggedMember, order: &TagOrder) {
        let member = tagged.member;
        let waiting = self.waiting.remove(&member);
        if order.past.is_empty() && waiting.is_none() {
            return;
        }

        // The tags that a starting peer fetches wait for no writes: it serves its member list only
        // once it has these tags. A wait also ends once it has collected too many prompt names,
        // which it remembers from each change. The event counts such tags in the number of
        // incomplete deliveries, if a read could miss their writes.
        if !self.fetch.is_complete() || waiting.as_ref().is_some_and(WaitingTags::is_full) {
            cx.report(PeerEvent::TagsShownEarly(order.past.clone()));
            return;
        }

        // The prompt changes are shown at once. If there are no others, nothing has to wait.
        // Otherwise the event queues the tags for delivery, which calls `show` when their wait
        // ends.
        let mut waiting =
            waiting.unwrap_or_else(|| WaitingTags::new(self.members.get(&member), tagged));
        waiting.add_prompt(tagged, &order.prompt);
        if !waiting.shows(tagged) {
            self.waiting.insert(member, waiting);
            cx.report(PeerEvent::TagsArrived(tagged.clone(), order.past.clone()));
        }
    }

    /// Shows the program tags that have waited.
    pub(crate) fn show(&mut self, tagged: TaggedMember) {
        let member = tagged.member;
        let number = tagged.number;

        // The member may be gone by now, or later tags may have been shown.
        let Some(waiting) = self.waiting.get_mut(&member) else { return };
        if !waiting.show(tagged) {
            return;
        }

        // Once the latest entry is shown, the program reads the table itself again.
        if self.members.get(&member).is_none_or(|latest| latest.number <= number) {
            self.waiting.remove(&member);
        }
        if let Some(changed) = &mut self.changed {
            changed.insert(member);
        }
    }

    /// Takes the tags of the members that these changes remove out of the table.
    pub(crate) fn members_changed(&mut self, cx: &Context, changes: &Changes) {
        for change in changes.among(&self.members) {
            let is_alive = matches!(change, MemberChange::Accepted(_, record) if record.status == Status::Alive);
            if !is_alive && change.peer() != cx.me() {
                self.member_gone(cx, &change.peer());
            }
        }
    }

    /// Takes the tags of a member that is gone out of the table, unless they belong to its next
    /// incarnation.
    pub(crate) fn member_gone(&mut self, cx: &Context, member: &Addr) {
        if let Some(record) = cx.members.get(member) {
            let is_of_next_run = self
                .members
                .get(member)
                .is_some_and(|tagged| tagged.incarnation > record.incarnation);
            if is_of_next_run {
                return;
            }

            // The program can still read the tags with which the member has ended.
            if let Some(tags) = self.of(&cx.members, member) {
                let former = FormerTags { incarnation: record.incarnation, tags: tags.clone() };
                self.former.insert(*member, former);
            }
        }

        self.remove(member);
        self.orders.remove(member);
        self.waiting.remove(member);

        // The tags of a former member are kept as long as its record. The others are dropped only
        // when they are the majority, so that this pass is rare.
        if self.former.len() > 2 * cx.members.len() {
            self.former.retain(|member, _| cx.members.get(member).is_some());
        }
    }

    /// Removes an entry. Each change of the table calls this.
    fn remove(&mut self, member: &Addr) {
        if let Some(changed) = &mut self.changed {
            changed.insert(*member);
        }
        if let Some(tagged) = self.members.remove(member) {
            self.sum = self.sum.wrapping_sub(hash_of(&tagged));
        }
    }
}

/// The index of a member's part, in a table of so many parts.
fn part_of(member: &Addr, parts: usize) -> usize {
    (fingerprint(*member, 0) % parts as u64) as usize
}

/// Whether the member has restarted since it set these tags. The entry stays in the table all the
/// same, because the member replaces it at all peers only after it has received it.
fn is_outdated(members: &Registry, tagged: &TaggedMember) -> bool {
    let record = members.get(&tagged.member);
    record
        .is_some_and(|record| record.incarnation.saturating_sub(tagged.incarnation) > RESTART_RISE)
}

/// The FNV-1a hash of an entry (<http://www.isthe.com/chongo/tech/comp/fnv/>). All builds have to
/// compute the same one, and the standard library may change its own. A length before each text
/// marks where it ends.
fn hash_of(TaggedMember { member, number, tags, .. }: &TaggedMember) -> u64 {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    let mut hash = format!("{member} {number}").bytes().fold(0xcbf2_9ce4_8422_2325, step);
    for text in tags.iter().flat_map(|(name, value)| [name, value]) {
        let length = (text.len() as u64).to_le_bytes();
        hash = length.into_iter().chain(text.bytes()).fold(hash, step);
    }
    hash
}
