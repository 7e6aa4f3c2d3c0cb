//! This seed's votes on claims: names of which each has at most one holder (docs/design/claims.md).
//!
//! A peer holds a name while a quorum of seeds has voted for it. Each seed votes for one holder at a
//! time, and its vote ends with the lease. Since two quorums share a seed, there are never two
//! holders. A seed votes only once it has the votes of a quorum under the present seed list. So this
//! also holds after a seed has lost its disk, or the list has changed.
//!
//! Each grant has a fencing token. A seed accepts only a greater one than before.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::{ClaimVote, Claims, LEASES, MAX_NAME, StoredClaim, TableRow, forgotten_claims};
use crate::proto::limits::Limit;
use crate::proto::machine::Conn;
use crate::proto::message::{Addr, Breach};
use crate::proto::planted::Flaw;
use crate::proto::seed::context::{PendingWrite, SeedContext};
use crate::proto::time::Time;

/// Maximum number of names. A network needs one for each of its tasks, and a seed sends all of them
/// to the others every two seconds.
const MAX_NAMES: usize = 4_096;
/// Maximum number of peers that wait for one name. The others ask again from time to time.
const MAX_WAITERS: usize = 64;
/// Number of released votes that are remembered for each name.
const MAX_RELEASED: usize = 8;

/// A vote for one holder of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Vote {
    holder: Addr,
    token: u64,
    lease: Duration,
    /// Time at which the vote ends, unless the holder renews it.
    expires: Time,
    /// Whether the vote is on disk. Before that, the holder must not count it. The vote of another
    /// seed counts as written as soon as its write is queued.
    is_written: bool,
}

/// The votes for one name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct NameVotes {
    /// The greatest token of any known vote.
    last: u64,
    /// All claims up to this token are over: its holder has released it, or a greater one was held.
    /// This ends the votes of a seed that has missed a release.
    ended: u64,
    own: Option<Vote>,
    /// Votes of other seeds. While they last, this seed votes for nobody else.
    others: Vec<Vote>,
    /// Holders that have released the name, with their tokens, newest last. Another seed may not have
    /// had the release yet when it sent its votes.
    released: VecDeque<(Addr, u64)>,
    waiting: VecDeque<Conn>,
}

impl NameVotes {
    /// The votes that still last.
    fn present(&self, now: Time) -> impl Iterator<Item = &Vote> {
        self.own.iter().chain(&self.others).filter(move |vote| now < vote.expires)
    }

    fn has_vote_for(&self, peer: Addr, token: u64) -> bool {
        self.own.iter().chain(&self.others).any(|vote| (vote.holder, vote.token) == (peer, token))
    }

    fn is_free(&self, now: Time) -> bool {
        self.present(now).next().is_none()
    }

    fn to_stored(&self, name: &Arc<str>) -> StoredClaim {
        StoredClaim {
            name: Arc::clone(name),
            token: self.own.map_or(self.last, |own| own.token),
            holder: self.own.map(|own| own.holder),
            lease: self.own.map_or(0, |own| millis(own.lease)),
            others: self
                .others
                .iter()
                .map(|vote| (vote.holder, vote.token, millis(vote.lease)))
                .collect(),
        }
    }

    /// Adds the vote of another seed, which has `left` milliseconds left.
    fn learn(&mut self, now: Time, (holder, token, left): (Addr, u64, u64)) {
        let left = left.min(millis(LEASES.1));
        // The lease on disk is rounded up, so that it seldom has to be written again.
        let (expires, lease) =
            (now + Duration::from_millis(left), Duration::from_secs(left.div_ceil(1_000)));
        match self.others.iter_mut().find(|vote| (vote.holder, vote.token) == (holder, token)) {
            // Some seeds may have missed the last renewal.
            Some(vote) => {
                vote.is_written &= lease <= vote.lease;
                (vote.expires, vote.lease) = (vote.expires.max(expires), vote.lease.max(lease));
            }
            None => self.others.push(Vote { holder, token, lease, expires, is_written: false }),
        }
    }

    /// Drops expired and released votes, writes any change to disk, and notifies the waiting peers if
    /// the name is free. Returns the time of the next expiry.
    fn expire(&mut self, cx: &mut SeedContext<'_>, name: &Arc<str>) -> Option<Time> {
        let (now, ended, released) = (cx.turn.now, self.ended, &self.released);
        let is_over = |vote: &Vote| {
            vote.expires <= now
                || vote.token <= ended
                || released.contains(&(vote.holder, vote.token))
        };
        // A dropped vote that stayed on disk would get a new lease at each restart.
        let mut has_changed = self.own.take_if(|own| is_over(own)).is_some();
        self.others.retain_mut(|vote| {
            let stays = !is_over(vote);
            has_changed |= stays != std::mem::replace(&mut vote.is_written, true);
            stays
        });
        if has_changed {
            cx.persist(vec![PendingWrite::Claim { claim: self.to_stored(name), to: None }]);
        }
        if self.is_free(now) {
            for (place, conn) in (0..).zip(std::mem::take(&mut self.waiting)) {
                cx.turn.send(conn, Claims::Free { name: Arc::clone(name), place });
            }
        }
        self.present(now).map(|vote| vote.expires).min()
    }
}

/// A request of a peer.
#[derive(Clone, Debug)]
struct NameRequest {
    name: Arc<str>,
    token: u64,
    lease: Duration,
    waits: bool,
    holds: bool,
}

/// The votes of this seed on names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(in crate::proto) struct ClaimVotes {
    names: BTreeMap<Arc<str>, NameVotes>,
    /// The greatest token among the names that were forgotten, and among those that other seeds have
    /// reported. New claims have to be greater.
    floor: u64,
    /// No vote expires before this time. It saves a search through all names for each message.
    wake: Option<Time>,
}

impl ClaimVotes {
    /// Restores the votes that were on disk.
    pub fn recover(&mut self, claims: impl IntoIterator<Item = StoredClaim>) {
        for StoredClaim { name, token, holder, lease, others } in claims {
            if name.is_empty() {
                self.floor = token;
                continue;
            }
            let vote = |(holder, token, lease)| {
                let (lease, expires) = (Duration::from_millis(lease), Time::default());
                Vote { holder, token, lease, expires, is_written: true }
            };
            let own = holder.map(|holder| vote((holder, token, lease)));
            let others: Vec<Vote> = others.into_iter().map(vote).collect();
            // The floor is known by now, because its entry without a name comes first.
            let last = others.iter().map(|vote| vote.token).fold(token.max(self.floor), u64::max);
            let votes = NameVotes { last, own, others, ..NameVotes::default() };
            self.names.insert(name, votes);
        }
    }

    /// Begins all leases anew, because the time since the last renewal is unknown.
    pub fn start(&mut self, now: Time) {
        for vote in
            self.names.values_mut().flat_map(|votes| votes.own.iter_mut().chain(&mut votes.others))
        {
            vote.expires = now + vote.lease;
            self.wake = self.wake.into_iter().chain([vote.expires]).min();
        }
    }

    // Peers.

    /// Handles a message of a peer. `is_member` is whether the peer is the member at its address.
    pub fn peer_message(
        &mut self,
        cx: &mut SeedContext<'_>,
        (conn, peer, is_member): (Conn, Addr, bool),
        message: Claims,
    ) -> Result<(), Breach> {
        match message {
            Claims::Request { name, token, lease, list, sent, waits, holds } => {
                let lease = Duration::from_millis(lease);
                let is_sane = (1..=MAX_NAME).contains(&name.len())
                    && (LEASES.0..=LEASES.1).contains(&lease)
                    && token < u64::MAX;
                if !is_sane {
                    return Err(Breach);
                }
                let answer = |vote| Claims::Answer { name: Arc::clone(&name), token, sent, vote };
                if !cx.voting.may_vote || !is_member || !has_all_votes(cx, list) {
                    cx.turn.send(conn, answer(ClaimVote::Unready));
                    return Ok(());
                }
                self.update(cx, &name, |votes| {
                    if holds && votes.has_vote_for(peer, token) {
                        votes.ended = votes.ended.max(token.saturating_sub(1));
                    }
                });
                let request = NameRequest { name: Arc::clone(&name), token, lease, waits, holds };
                match self.vote(cx, (conn, peer), request) {
                    Some(vote) => cx.turn.send(conn, answer(vote)),
                    // The vote is on disk before the peer may count it.
                    None => {
                        let claim = self.names[&name].to_stored(&name);
                        let to = Some((conn, answer(ClaimVote::Granted)));
                        cx.persist(vec![PendingWrite::Claim { claim, to }]);
                    }
                }
                // The new vote needs a timer.
                self.update(cx, &name, |_| {});
            }
            Claims::Release { name, token, held } => self.update(cx, &name, |votes| {
                if held && votes.has_vote_for(peer, token) {
                    votes.ended = votes.ended.max(token);
                }
                if votes.released.len() == MAX_RELEASED {
                    votes.released.pop_front();
                }
                votes.released.push_back((peer, token));
            }),
            Claims::List { request } => {
                let now = cx.turn.now;
                let rows = self.names.iter().filter_map(|(name, votes)| {
                    let Vote { holder, token, expires, .. } =
                        votes.own.filter(|own| now < own.expires)?;
                    let NameVotes { last, ended, .. } = *votes;
                    let votes = vec![(holder, token, millis(expires.since(now)))];
                    Some(TableRow { name: Arc::clone(name), last, ended, votes })
                });
                let (request, floor) = (Some(request), self.floor);
                cx.turn.send(conn, Claims::Table { request, floor, rows: rows.collect() });
            }
            _ => return Err(Breach),
        }
        Ok(())
    }

    /// Votes on a request. None if the vote is new, and has to be written down first.
    fn vote(
        &mut self,
        cx: &mut SeedContext<'_>,
        (conn, peer): (Conn, Addr),
        NameRequest { name, token, lease, waits, holds }: NameRequest,
    ) -> Option<ClaimVote> {
        let now = cx.turn.now;
        if !self.names.contains_key(&name) && !self.make_room(cx) {
            cx.turn.over_limit(Limit::Names, Some(peer));
            return Some(ClaimVote::Unready);
        }
        let floor = self.floor;
        let votes = self.names.entry(name).or_default();
        let is_same = |vote: &Vote| (vote.holder, vote.token) == (peer, token);
        if let Some(own) = votes.own.as_mut().filter(|own| is_same(own) && now < own.expires) {
            (own.expires, own.lease) = (now + lease, lease);
            return own.is_written.then_some(ClaimVote::Granted);
        }
        // A peer has one claim of a name at a time, so a later one of the same peer replaces it.
        let rival = votes.present(now).find(|vote| vote.holder != peer);
        if let Some(Vote { holder: by, token, .. }) = rival.copied()
            && cx.electorate.flaw() != Flaw::TwoHolders
        {
            if waits && !votes.waiting.contains(&conn) && votes.waiting.len() < MAX_WAITERS {
                votes.waiting.push_back(conn);
            }
            return Some(ClaimVote::Held { by, token });
        }
        // This seed may have voted for a rival with a greater token, which then got no quorum. The
        // holder needs this vote all the same, in case another seed fails.
        let is_renewal = holds && votes.present(now).all(|vote| vote.token <= token);
        let least = votes.last.max(floor).max(votes.ended) + 1;
        if token <= votes.ended || token < least && !is_renewal {
            return Some(ClaimVote::Low(least));
        }
        if token < votes.last {
            // On disk, the new vote replaces the one with the greater token.
            raise_floor(cx, &mut self.floor, votes.last);
        }
        // A peer that has restarted may use the token of a withdrawn request again.
        votes.released.retain(|released| *released != (peer, token));
        votes.waiting.retain(|waiting| *waiting != conn);
        votes.last = votes.last.max(token);
        let expires = now + lease;
        votes.own = Some(Vote { holder: peer, token, lease, expires, is_written: false });
        None
    }

    /// Notes that a vote is on disk.
    pub fn written(&mut self, StoredClaim { name, token, holder, .. }: &StoredClaim) {
        let own = self.names.get_mut(name).and_then(|votes| votes.own.as_mut());
        if let Some(own) = own.filter(|own| (Some(own.holder), own.token) == (*holder, *token)) {
            own.is_written = true;
        }
    }

    /// Forgets the free name with the least token if there are too many names. Returns false if all
    /// are held.
    fn make_room(&mut self, cx: &mut SeedContext<'_>) -> bool {
        if self.names.len() < MAX_NAMES {
            return true;
        }
        let free = self.names.iter().filter(|(_, votes)| votes.is_free(cx.turn.now));
        let least = free.min_by_key(|(_, votes)| votes.last);
        let Some((name, last)) = least.map(|(name, votes)| (Arc::clone(name), votes.last)) else {
            return false;
        };
        self.floor = self.floor.max(last);
        self.names.remove(&name);
        cx.persist(vec![PendingWrite::ForgetClaim { name, floor: self.floor }]);
        true
    }

    /// Changes the state of a known name, and drops its expired and released votes.
    fn update(
        &mut self,
        cx: &mut SeedContext<'_>,
        name: &Arc<str>,
        change: impl FnOnce(&mut NameVotes),
    ) {
        let Some(votes) = self.names.get_mut(name) else { return };
        change(votes);
        self.wake = self.wake.into_iter().chain(votes.expire(cx, name)).min();
    }

    // Other seeds.

    /// All known votes, for another seed. None if no name was ever claimed. The votes of other seeds
    /// are included, because a seed that joins may never meet the voter.
    pub fn table(&self, now: Time) -> Option<Claims> {
        let row = |(name, known): (&Arc<str>, &NameVotes)| {
            let of = |vote: &Vote| (vote.holder, vote.token, millis(vote.expires.since(now)));
            let mut votes: Vec<_> = known.present(now).map(of).collect();
            // The own vote stands for its copies. Each copy lasts longer by the time of its delivery.
            votes.sort_by_key(|(holder, token, _)| (*holder, *token));
            votes.dedup_by_key(|(holder, token, _)| (*holder, *token));
            TableRow { name: Arc::clone(name), last: known.last, ended: known.ended, votes }
        };
        let has_any = !self.names.is_empty() || self.floor > 0;
        has_any.then(|| Claims::Table {
            request: None,
            floor: self.floor,
            rows: self.names.iter().map(row).collect(),
        })
    }

    /// Handles a message of another seed.
    pub fn seed_message(
        &mut self,
        cx: &mut SeedContext<'_>,
        message: Claims,
    ) -> Result<(), Breach> {
        let now = cx.turn.now;
        let Claims::Table { request: None, floor, rows } = message else { return Err(Breach) };
        let is_sane = |row: &TableRow| {
            (1..=MAX_NAME).contains(&row.name.len())
                && row.last.max(row.ended) < u64::MAX
                && row.votes.iter().all(|(_, token, _)| *token <= row.last)
        };
        let count: usize = rows.iter().map(|row| row.votes.len().max(1)).sum();
        if count > MAX_NAMES * 4 || floor == u64::MAX || !rows.iter().all(is_sane) {
            return Err(Breach);
        }
        let mut learned = floor;
        for TableRow { name, last, ended, votes } in rows {
            if !self.names.contains_key(&name) && !self.make_room(cx) {
                continue;
            }
            let known = self.names.entry(name).or_default();
            if last > known.last {
                known.last = last;
                learned = learned.max(last);
            }
            known.ended = known.ended.max(ended);
            votes.into_iter().for_each(|vote| known.learn(now, vote));
        }
        self.wake(cx);
        // The seeds that have voted for these tokens may lose their disks, one after another.
        raise_floor(cx, &mut self.floor, learned);
        Ok(())
    }

    // Timers.

    /// Time at which the next vote may expire.
    pub fn wake_at(&self) -> Option<Time> {
        self.wake
    }

    /// Drops the expired and released votes of all names.
    pub fn wake(&mut self, cx: &mut SeedContext<'_>) {
        self.wake = self.names.iter_mut().filter_map(|(name, votes)| votes.expire(cx, name)).min();
    }
}

/// Makes sure that new claims need a greater token than this one, also after a restart.
fn raise_floor(cx: &mut SeedContext<'_>, floor: &mut u64, token: u64) {
    if token > *floor {
        *floor = token;
        cx.persist(vec![PendingWrite::Claim { claim: forgotten_claims(token), to: None }]);
    }
}

/// Whether seed list `number` is in force and a quorum, counting this seed, has shared its votes. A
/// registry comparison proves that, because a seed sends its votes first.
fn has_all_votes(cx: &SeedContext<'_>, number: u64) -> bool {
    let network = cx.electorate.network();
    let (me, in_force) = (cx.electorate.me(), network.told_number() == number);
    let has_sent = |seed: &&Addr| **seed != me && cx.connections.list_at(seed) == Some(number);
    let others = cx.electorate.seeds().iter().filter(has_sent).count();
    in_force && cx.electorate.is_listed() && others + 1 >= network.quorum()
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::commands::SeedChange;
    use crate::proto::machine::Effect;
    use crate::proto::message::Message;
    use crate::proto::seed::tests::fixture::{Fixture, peer};

    const NOW: Time = Time::from_millis(1_800_000_000_000);
    const LEASE: u64 = 5_000;

    /// Votes of the only seed of a network.
    struct Stage {
        votes: ClaimVotes,
        fixture: Fixture,
    }

    impl Stage {
        fn new() -> Self {
            Self { votes: ClaimVotes::default(), fixture: Fixture::new(1) }
        }

        fn give(&mut self, from: u16, message: Claims) {
            let from_peer = (Conn::from(from), peer(from), true);
            let mut cx = self.fixture.context(NOW);
            self.votes.peer_message(&mut cx, from_peer, message).unwrap();
        }

        fn request(&mut self, from: u16, name: &str, token: u64) {
            let list = self.fixture.electorate.network().told_number();
            let (name, lease) = (name.into(), LEASE);
            let request =
                Claims::Request { name, token, lease, list, sent: 0, waits: false, holds: false };
            self.give(from, request);
        }

        /// The last answer to a request, which is then forgotten.
        fn answer(&mut self) -> Option<ClaimVote> {
            let effects = std::mem::take(&mut self.fixture.effects);
            effects.into_iter().rev().find_map(|effect| match effect {
                Effect::Send { message: Message::Claims(Claims::Answer { vote, .. }), .. } => {
                    Some(vote)
                }
                _ => None,
            })
        }
    }

    fn claim(name: &str, token: u64, holder: Option<Addr>) -> StoredClaim {
        StoredClaim { name: name.into(), token, holder, lease: LEASE, others: Vec::new() }
    }

    /// A table in which another seed has voted for this peer.
    fn table(holder: u16, token: u64) -> Claims {
        let votes = vec![(peer(holder), token, LEASE)];
        Claims::Table {
            request: None,
            floor: 0,
            rows: vec![TableRow { name: "leader".into(), last: token, ended: 0, votes }],
        }
    }

    #[test]
    fn no_vote_counts_before_it_is_on_disk() {
        let mut stage = Stage::new();
        for _ in 0..3 {
            stage.request(1, "leader", 7);
            assert_eq!(stage.answer(), None);
        }
        stage.votes.written(&claim("leader", 7, Some(peer(1))));
        stage.request(1, "leader", 7);
        assert_eq!(stage.answer(), Some(ClaimVote::Granted));
    }

    #[test]
    fn a_released_vote_does_not_come_back_from_a_slower_seed() {
        let mut stage = Stage::new();
        stage.request(1, "leader", 7);
        stage.give(1, Claims::Release { name: "leader".into(), token: 7, held: false });
        let Stage { votes, fixture } = &mut stage;
        votes.seed_message(&mut fixture.context(NOW), table(1, 7)).unwrap();
        stage.request(2, "leader", 8);
        assert_eq!(stage.answer(), None, "the vote is being written");
        let Stage { votes, fixture } = &mut stage;
        votes.seed_message(&mut fixture.context(NOW), table(3, 9)).unwrap();
        stage.request(4, "leader", 10);
        let is_held = matches!(stage.answer(), Some(ClaimVote::Held { .. }));
        assert!(is_held, "another vote of that seed counts");
    }

    #[test]
    fn two_peers_never_get_a_vote_for_the_same_token() {
        let mut stage = Stage::new();
        stage.request(1, "leader", 7);
        stage.give(1, Claims::Release { name: "leader".into(), token: 7, held: false });
        let Stage { votes, fixture } = &mut stage;
        votes.seed_message(&mut fixture.context(NOW), table(2, 7)).unwrap();
        stage.request(2, "leader", 7);
        assert_eq!(stage.answer(), Some(ClaimVote::Low(8)));
    }

    #[test]
    fn old_names_make_room_also_on_disk_and_tokens_keep_rising() {
        let (mut stage, mut disk) = (Stage::new(), BTreeMap::new());
        let most = MAX_NAMES as u64;
        for number in 1..=most + 100 {
            let name = format!("job-{number}");
            stage.request(1, &name, number);
            stage.give(1, Claims::Release { name: name.into(), token: number, held: true });
        }
        for effect in std::mem::take(&mut stage.fixture.effects) {
            let Effect::Persist { changes, .. } = effect else { continue };
            for change in changes {
                match change {
                    SeedChange::Claim(claim) => drop(disk.insert(claim.name.clone(), claim)),
                    SeedChange::ForgetClaim { name, floor } => {
                        disk.remove(&name);
                        disk.insert("".into(), claim("", floor, None));
                    }
                    other => panic!("{other:?}"),
                }
            }
        }
        assert_eq!(disk.len(), MAX_NAMES + 1);
        stage.votes = ClaimVotes::default();
        stage.votes.recover(disk.into_values());
        // This name takes the place of job-101, so both were forgotten.
        stage.request(2, "job-1", 100);
        assert_eq!(stage.answer(), Some(ClaimVote::Low(102)));
    }

    /// The seeds that have voted for the greater token may lose their disks, or be removed.
    #[test]
    fn a_vote_that_another_seed_has_reported_is_known_after_a_restart() {
        let mut stage = Stage::new();
        stage.request(1, "leader", 7);
        let Stage { votes, fixture } = &mut stage;
        votes.seed_message(&mut fixture.context(NOW), table(3, 9)).unwrap();
        let persisted = std::mem::take(&mut fixture.effects).into_iter().flat_map(|effect| {
            let changes =
                if let Effect::Persist { changes, .. } = effect { changes } else { vec![] };
            changes.into_iter().map(|change| match change {
                SeedChange::Claim(claim) => (claim.name.clone(), claim),
                other => panic!("{other:?}"),
            })
        });
        let disk: BTreeMap<_, _> = persisted.collect();
        stage.votes = ClaimVotes::default();
        stage.votes.recover(disk.values().cloned());
        stage.request(2, "leader", 8);
        assert_eq!(stage.answer(), Some(ClaimVote::Low(10)), "once the leases are over");
        stage.votes.recover(disk.into_values());
        stage.votes.start(NOW);
        stage.request(1, "leader", 10);
        assert_eq!(stage.answer(), Some(ClaimVote::Held { by: peer(3), token: 9 }));
    }
}
