//! The table with the tags of all members.
//!
//! A member sends a change to its neighbours, and each neighbour passes it on. When a link comes up,
//! and with each round of anti-entropy, the two sides compare a sum of their tables. So a change
//! that was lost arrives later, and a new member gets all tags.

use std::ops::Bound;

use super::context::Context;
use super::membership::seed_reports::{Changes, MemberChange};
use super::tag_fetch::TagFetch;
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::frames::frames;
use crate::proto::base::sorted::{SortedMap, SortedSet};
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;
use crate::proto::machine::commands::PeerReply;
use crate::proto::membership::registry::{Registry, Status};
use crate::proto::membership::tags::{MAX_TAGS, TagMap, size_of};
use crate::proto::message::Breach;
use crate::proto::message::tags::{TaggedMember, Tags};

/// Maximum number of members whose tags are kept: as many as a network may have members.
const MAX_TAGGED: usize = 1 << 17;
/// Maximum number of members in one message.
const PER_MESSAGE: usize = 1_024;
/// Maximum number of members whose tags are sent at a time, so that the queue of a link has room for
/// them. If there are more, the next comparison sends the rest.
const AT_ONCE: usize = 8 * PER_MESSAGE;
/// Rise of a member's incarnation above which it has restarted. A start sets the incarnation to the
/// time in milliseconds, and a running member raises it only in steps of one.
const RESTART_RISE: Incarnation = 16;

/// The tags that this peer knows, its own included.
#[derive(Debug, Default)]
pub(super) struct TagTable {
    members: SortedMap<Addr, TaggedMember>,
    /// The sum of the hashes of all entries.
    sum: u64,
    /// The member whose tags were sent last after a comparison.
    last_sent: Option<Addr>,
    /// Whether this table is empty and has already requested that of a neighbour.
    is_fetching: bool,
    fetch: TagFetch,
    /// The last tags of former members, each with the incarnation that ended. They are not sent to
    /// other peers, and are not part of the sum.
    former: SortedMap<Addr, (Incarnation, TagMap)>,
    /// The members whose entries have changed since `take_changed`. None before its first call.
    changed: Option<SortedSet<Addr>>,
}

impl TagTable {
    pub fn wake_at(&self) -> Option<Time> {
        self.fetch.wake_at()
    }

    pub fn wake(&mut self) {
        self.fetch.wake();
    }

    /// Whether this peer has received the tags of all members since its start.
    pub fn is_fetched(&self) -> bool {
        self.fetch.is_complete()
    }

    /// Stops waiting for the tags of other members.
    pub fn skip_fetch(&mut self) {
        self.fetch.complete();
    }

    pub fn pong_received(&mut self, now: Time, conn: Conn) {
        self.fetch.pong_received(now, conn);
    }

    /// The tags of a member's present run.
    pub fn of(&self, members: &Registry, member: &Addr) -> Option<&TagMap> {
        let tagged = self.members.get(member).filter(|tagged| !is_outdated(members, tagged));
        tagged.map(|tagged| &tagged.tags).filter(|tags| !tags.is_empty())
    }

    /// The tags of a member's present run, or those with which it has left or died.
    pub fn last_of(&self, members: &Registry, member: &Addr) -> Option<&TagMap> {
        let Some(record) = members.get(member).filter(|it| it.status != Status::Alive) else {
            return self.of(members, member);
        };
        let (incarnation, tags) = self.former.get(member)?;
        (*incarnation == record.incarnation).then_some(tags)
    }

    /// The members whose entries may have changed since the last call. The first call names all.
    pub fn take_changed(&mut self) -> SortedSet<Addr> {
        let changed = self.changed.replace(SortedSet::new());
        changed.unwrap_or_else(|| self.members.keys().copied().collect())
    }

    /// Checks whether a starting peer has the tags of all members. Call it once they are known.
    pub fn check_fetch(&mut self, cx: &mut Context) {
        let unfinished = self.fetch.check(cx, self.sum);
        self.compare(cx, unfinished);
    }

    /// Sends this peer's tags again if its incarnation has risen.
    pub fn renew(&mut self, cx: &mut Context) {
        let own = self.members.get(&cx.me()).map(|own| own.tags.clone());
        if let Some(own) = own.filter(|own| !own.is_empty()) {
            self.set(cx, cx.links(), own);
        }
    }

    /// Sets the tags of this peer, and sends them to its neighbours.
    pub fn set(&mut self, cx: &mut Context, links: Vec<Conn>, tags: TagMap) {
        let known = self.members.get(&cx.me());
        if known.map_or(tags.is_empty(), |known| {
            known.tags == tags && known.incarnation == cx.own.incarnation()
        }) {
            return;
        }
        let number = known.map_or(0, |known| known.number + 1).max(cx.wall().micros());
        let own = TaggedMember { member: cx.me(), incarnation: cx.own.incarnation(), number, tags };
        cx.turn().reply(PeerReply::Tagged(own.member, own.tags.clone()));
        let was_empty = self.members.is_empty();
        self.insert(own.clone());
        self.pass_on(cx, links, vec![own], was_empty);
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
        cx.turn().send_many(links, Tags::Changed(news));
        if was_empty && !std::mem::take(&mut self.is_fetching) {
            self.compare(cx, cx.links());
        }
    }

    /// Compares the tags with a new neighbour. A peer that has rejoined first sends its own again.
    pub fn link_up(&mut self, cx: &mut Context, conn: Conn) {
        self.fetch.link_up(cx.now(), conn);
        self.renew(cx);
        self.compare(cx, vec![conn]);
    }

    /// Sends the sum of this table over these links. Without any tags in the network it sends nothing.
    pub fn compare(&mut self, cx: &mut Context, links: Vec<Conn>) {
        if !self.members.is_empty() && !links.is_empty() {
            links.iter().for_each(|conn| self.fetch.sum_sent(*conn));
            cx.turn().send_many(links, Tags::Sum(self.sum));
        }
    }

    fn insert(&mut self, tagged: TaggedMember) {
        self.remove(&tagged.member);
        self.sum = self.sum.wrapping_add(hash_of(&tagged));
        self.members.insert(tagged.member, tagged);
    }

    /// Handles a message of a neighbour.
    pub fn received(&mut self, cx: &mut Context, conn: Conn, message: Tags) -> Result<(), Breach> {
        if let Tags::Sum(sum) = message
            && self.fetch.sum_received(conn, sum)
            && sum != self.sum
        {
            self.compare(cx, vec![conn]);
        }
        match message {
            Tags::Sum(sum) if sum == self.sum => {}
            // A peer without tags starts no comparison, so it has to answer with its sum.
            Tags::Sum(_) if self.members.is_empty() => {
                self.is_fetching = true;
                self.fetch.sum_sent(conn);
                cx.turn().send(conn, Tags::Sum(self.sum));
            }
            Tags::Sum(_) => {
                let after = self.last_sent.map_or(Bound::Unbounded, Bound::Excluded);
                let next = self.members.range((after, Bound::Unbounded));
                let all = next.chain(&self.members).take(AT_ONCE.min(self.members.len()));
                let all: Vec<TaggedMember> = all.map(|(_, tagged)| tagged.clone()).collect();
                self.last_sent = all.last().map(|tagged| tagged.member);
                for tagged in frames(all, PER_MESSAGE, |_| 1) {
                    cx.turn().send(conn, Tags::Changed(tagged));
                }
                if self.members.len() <= AT_ONCE {
                    cx.turn().send(conn, Tags::Changed(Vec::new()));
                }
            }
            Tags::Changed(tagged) if tagged.is_empty() => self.fetch.table_received(cx.now(), conn),
            Tags::Changed(tagged) => {
                if tagged.iter().any(|tagged| size_of(&tagged.tags) > MAX_TAGS) {
                    return Err(Breach);
                }
                let own =
                    self.members.get(&cx.me()).map(|own| own.tags.clone()).unwrap_or_default();
                let (was_empty, is_full) = (self.members.is_empty(), tagged.len() >= PER_MESSAGE);
                let news: Vec<TaggedMember> =
                    tagged.into_iter().filter(|tagged| self.learn(cx, tagged)).collect();
                if is_full && !news.is_empty() {
                    self.fetch.part_received(cx.now(), conn);
                }
                let mut links = cx.links();
                links.retain(|link| *link != conn);
                if news.iter().any(|tagged| tagged.member == cx.me() && tagged.tags != own) {
                    // They are from before this peer's restart.
                    self.set(cx, cx.links(), own);
                }
                if !news.is_empty() {
                    self.pass_on(cx, links, news, was_empty);
                }
            }
        }
        Ok(())
    }

    /// Takes over the tags of a member, if they are later than the known ones.
    fn learn(&mut self, cx: &mut Context, tagged: &TaggedMember) -> bool {
        let known = self.members.get(&tagged.member);
        let is_late = known.is_some_and(|known| known.number >= tagged.number);
        let is_full = known.is_none() && self.members.len() >= MAX_TAGGED;
        let record = cx.members.get(&tagged.member);
        // The record of a new or restarted member may arrive after its tags.
        let is_gone = record.is_some_and(|record| {
            record.status != Status::Alive && record.incarnation >= tagged.incarnation
        });
        if is_late || is_full || is_gone && tagged.member != cx.me() {
            return false;
        }
        self.insert(tagged.clone());
        if tagged.member != cx.me() && !is_outdated(&cx.members, tagged) {
            cx.turn().reply(PeerReply::Tagged(tagged.member, tagged.tags.clone()));
        }
        true
    }

    /// Takes the tags of the members that these changes remove out of the table.
    pub fn members_changed(&mut self, cx: &Context, changes: &Changes) {
        for change in changes.among(&self.members) {
            let is_alive =
                matches!(change, MemberChange::Accepted(_, it) if it.status == Status::Alive);
            if !is_alive && change.peer() != cx.me() {
                self.member_gone(cx, &change.peer());
            }
        }
    }

    /// Takes the tags of a member that is gone out of the table, unless they belong to its next
    /// incarnation.
    pub fn member_gone(&mut self, cx: &Context, member: &Addr) {
        let both = self.members.get(member).zip(cx.members.get(member));
        if both.is_some_and(|(tagged, record)| tagged.incarnation > record.incarnation) {
            return;
        }
        if let Some((tags, record)) = self.of(&cx.members, member).zip(cx.members.get(member)) {
            self.former.insert(*member, (record.incarnation, tags.clone()));
        }
        self.remove(member);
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

/// Whether the member has restarted since it set these tags. The entry stays in the table all the
/// same, because the member replaces it at all peers only after it has received it.
fn is_outdated(members: &Registry, tagged: &TaggedMember) -> bool {
    let record = members.get(&tagged.member);
    record.is_some_and(|it| it.incarnation.saturating_sub(tagged.incarnation) > RESTART_RISE)
}

/// The FNV-1a hash of an entry (<http://www.isthe.com/chongo/tech/comp/fnv/>). All builds have to
/// compute the same one, and the standard library may change its own. A length before each text tells
/// where it ends.
fn hash_of(TaggedMember { member, number, tags, .. }: &TaggedMember) -> u64 {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    let mut hash = format!("{member} {number}").bytes().fold(0xcbf2_9ce4_8422_2325, step);
    for text in tags.iter().flat_map(|(name, value)| [name, value]) {
        let length = (text.len() as u64).to_le_bytes();
        hash = length.into_iter().chain(text.bytes()).fold(hash, step);
    }
    hash
}
