//! The claims of this peer: names that it holds, or wants to hold (docs/design/claims.md).
//!
//! The peer requests a name from all seeds. Once a quorum has granted it, the peer requests it a second
//! time, and holds the name when a quorum has granted that as well. A seed could otherwise lose its disk
//! after its vote, and read the votes of the others before they have voted for the same holder.
//!
//! The lease counts from the moment at which the confirmed request was sent. So it is over here before
//! any seed votes for another holder, as long as no clock runs 5 % faster than another one. Each renewal
//! confirms the one before.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;

use super::{ClaimError, ClaimRequest, ClaimVote, Claims, LEASES, MAX_NAME, NamedClaim, TableRow};
use crate::proto::commands::PeerReply;
use crate::proto::event::Severity;
use crate::proto::message::{Addr, Breach};
use crate::proto::peer::context::{Authority, Context, PeerEvent, Timer};
use crate::proto::time::Time;
use crate::proto::timers::Timers;

/// Share of the lease after which the holder gives a name up. The rest allows for clocks that do not
/// run equally fast.
const USED_SHARE: f64 = 0.95;
/// Number of renewals in one lease. The last renewal is unconfirmed, so an outage of the seeds may cost
/// two intervals of the lease.
const RENEWALS: u32 = 8;
/// Time after which a request is repeated to the seeds. A request that waits is repeated as well,
/// because the report that the name is free may get lost.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// Minimum time in which a quorum has to answer, also if the caller does not wait for the name.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum pause after an attempt in which no claim got a quorum. It is random, so that one of the
/// peers is first the next time.
const SPLIT_PAUSE: Duration = Duration::from_millis(20);

/// A name that this peer holds or wants.
#[derive(Debug)]
struct Claim {
    /// The command that has requested the name.
    command: u64,
    is_held: bool,
    /// The fencing token of the present attempt. 0 between attempts.
    token: u64,
    lease: Duration,
    /// Time up to which the command waits for another holder to release the name.
    wait_until: Time,
    /// Time up to which the command waits for a quorum to answer.
    answer_by: Time,
    /// The other holder that a quorum of seeds has last reported.
    rival: Option<Addr>,
    /// Time for which a split vote waits for the remaining seeds. It doubles with each split.
    patience: Duration,
    /// Number of the seed list to which the votes belong.
    list: u64,
    /// When the latest request was sent that each seed has granted.
    granted: BTreeMap<Addr, Time>,
    /// When the latest request was sent that a quorum has granted, and when the last grant came. The
    /// next such request confirms this one.
    unconfirmed: Option<(Time, Time)>,
    /// The other holder for which each seed has voted.
    refused: BTreeMap<Addr, Addr>,
    /// Time up to which the name is held.
    held_until: Time,
    /// Time of the next request.
    next: Time,
}

impl Claim {
    /// Time at which the claim ends, unless the seeds grant or renew it before.
    fn deadline(&self) -> Time {
        match self.rival {
            _ if self.is_held => self.held_until,
            Some(_) => self.wait_until,
            None => self.answer_by,
        }
    }

    /// The error for a command whose deadline has passed.
    fn refusal(&self) -> ClaimError {
        self.rival.map_or(ClaimError::NoQuorum, |by| ClaimError::Held { by })
    }

    /// Whether a quorum has answered this attempt, but too few of these seeds have granted it.
    fn is_split(&self, quorum: usize) -> bool {
        let granted = self.granted.len();
        !self.is_held && granted < quorum && granted + self.refused.len() >= quorum
    }

    /// Ends an attempt, so that rivals can get its votes. The next one follows after a random pause.
    fn withdraw(&mut self, cx: &mut Context, name: &Arc<str>) {
        send_to_seeds(
            cx,
            &Claims::Release { name: Arc::clone(name), token: self.token, held: false },
        );
        (self.token, self.list) = (0, 0);
        (self.granted, self.unconfirmed, self.refused) = Default::default();
        self.next = cx.now + cx.rng.random_range(Duration::ZERO..self.patience);
    }

    /// Sends the next request if it is due. `latest` is the greatest known token.
    fn request(&mut self, cx: &mut Context, name: &Arc<str>, latest: &mut u64) {
        let (now, list) = (cx.now, cx.config.network.told_number());
        if now < self.next && (self.list == list || self.list == 0) {
            return;
        }
        if self.is_split(cx.quorum()) {
            // The remaining seeds may be down. Rivals that kept their votes would block each other.
            self.withdraw(cx, name);
            self.patience = (self.patience * 2).min(ANSWER_TIMEOUT);
            return;
        }
        // The seeds of another list may have granted a greater token meanwhile.
        if !self.is_held && self.list != list {
            *latest = (*latest + 1).max(cx.wall().millis());
            self.token = *latest;
        }
        if self.list != list {
            // Votes under another seed list do not count.
            (self.granted, self.unconfirmed, self.refused) = Default::default();
            self.list = list;
        }
        self.next = now
            + match self.is_held {
                true if self.granted.len() >= cx.quorum() => self.lease / RENEWALS,
                true => ASK_AGAIN.min(self.lease / RENEWALS),
                false => ASK_AGAIN,
            };
        let request = Claims::Request {
            name: Arc::clone(name),
            token: self.token,
            lease: u64::try_from(self.lease.as_millis()).unwrap_or(u64::MAX),
            list,
            sent: now.micros(),
            waits: now < self.wait_until && !self.is_held,
            holds: self.is_held,
        };
        send_to_seeds(cx, &request);
    }
}

/// A command that waits for the list of all held names.
#[derive(Debug)]
struct ListRequest {
    deadline: Time,
    answered: Vec<Addr>,
    votes: Vec<NamedClaim>,
}

/// All claims of this peer.
#[derive(Debug, Default)]
pub(in crate::proto) struct PeerClaims {
    /// The claims of each name, oldest first. Only the first one is sent to the seeds.
    claims: BTreeMap<Arc<str>, Vec<Claim>>,
    /// The next request or deadline of each name.
    timers: Timers<Arc<str>>,
    /// The greatest token that any seed has named.
    latest: u64,
    lists: BTreeMap<u64, ListRequest>,
}

impl PeerClaims {
    /// The token with which this peer holds a name.
    pub fn token_of(&self, name: &str) -> Option<u64> {
        self.claims.get(name)?.first().filter(|claim| claim.is_held).map(|claim| claim.token)
    }

    /// The names that this peer holds now, with their tokens.
    pub fn held(&self, now: Time) -> impl Iterator<Item = (&Arc<str>, u64)> {
        let firsts = self.claims.iter().filter_map(|(name, queue)| Some((name, queue.first()?)));
        let held = firsts.filter(move |(_, claim)| claim.is_held && now < claim.held_until);
        held.map(|(name, claim)| (name, claim.token))
    }

    /// Handles a command to claim a name.
    pub fn claim(
        &mut self,
        cx: &mut Context,
        command: u64,
        ClaimRequest { name, lease, wait }: ClaimRequest,
    ) {
        let error = if cx.leaving {
            Some(ClaimError::Leaving)
        } else if cx.authority() != Authority::Seeds {
            Some(ClaimError::NoSeeds)
        } else if !(1..=MAX_NAME).contains(&name.len()) {
            Some(ClaimError::Name)
        } else if !(LEASES.0..=LEASES.1).contains(&lease) {
            Some(ClaimError::Lease)
        } else {
            None
        };
        if let Some(error) = error {
            let reply = PeerReply::Claimed { token: command, result: Err(error) };
            cx.turn().reply(reply);
            return;
        }
        let claim = Claim {
            command,
            is_held: false,
            token: 0,
            lease,
            wait_until: cx.now + wait,
            answer_by: cx.now + wait.max(ANSWER_TIMEOUT),
            rival: None,
            patience: SPLIT_PAUSE,
            list: 0,
            granted: BTreeMap::new(),
            unconfirmed: None,
            refused: BTreeMap::new(),
            held_until: Time::default(),
            next: cx.now,
        };
        self.claims.entry(Arc::clone(&name)).or_default().push(claim);
        self.advance(cx, &name, |_| false);
        self.wake(cx);
    }

    /// Gives up the name that was granted with this token.
    pub fn release(&mut self, cx: &mut Context, name: &Arc<str>, token: u64) {
        self.advance(cx, name, |claim| claim.is_held && claim.token == token);
        self.wake(cx);
    }

    /// Ends the claim of this command, whether it holds its name or still waits.
    pub fn cancel(&mut self, cx: &mut Context, command: u64) {
        self.give_up(cx, |claim| claim.command == command);
    }

    /// Gives all names up, because this peer leaves.
    pub fn leave(&mut self, cx: &mut Context) {
        self.give_up(cx, |_| true);
    }

    /// Requests all names from the seeds of a new list.
    pub fn seeds_replaced(&mut self, cx: &mut Context) {
        self.claims.keys().for_each(|name| self.timers.set(Arc::clone(name), cx.now));
        self.wake(cx);
    }

    fn give_up(&mut self, cx: &mut Context, is_given_up: impl Fn(&Claim) -> bool) {
        let affected = self.claims.iter().filter(|(_, queue)| queue.iter().any(&is_given_up));
        let names: Vec<Arc<str>> = affected.map(|(name, _)| Arc::clone(name)).collect();
        for name in names {
            self.advance(cx, &name, &is_given_up);
        }
        self.wake(cx);
    }

    /// Ends the claims of a name that are given up or overdue, and continues with the first one left.
    fn advance(&mut self, cx: &mut Context, name: &Arc<str>, is_given_up: impl Fn(&Claim) -> bool) {
        let Some(queue) = self.claims.get_mut(name) else { return };
        let now = cx.now;
        let is_over = |claim: &Claim| is_given_up(claim) || now >= claim.deadline();
        let first_ends = queue.first().is_some_and(is_over);
        for claim in queue.extract_if(.., |claim| is_over(claim)) {
            let error = if is_given_up(&claim) { ClaimError::Leaving } else { claim.refusal() };
            end(cx, name, &claim, error);
        }
        let Some((first, later)) = queue.split_first_mut() else {
            self.claims.remove(name);
            self.timers.cancel(name);
            return;
        };
        if first_ends && first.rival.take().is_some() {
            // Other waiting peers get a head start, so that this one cannot keep the name for ever.
            first.next = now + SPLIT_PAUSE;
            first.answer_by = first.answer_by.max(now + ANSWER_TIMEOUT);
        }
        first.request(cx, name, &mut self.latest);
        let mut next = first.next.min(first.deadline());
        for claim in later {
            claim.rival = if first.is_held { Some(cx.me()) } else { first.rival };
            next = next.min(claim.deadline());
        }
        self.timers.set(Arc::clone(name), next);
    }

    /// Requests the list of all names that are held.
    pub fn list(&mut self, cx: &mut Context, command: u64) {
        if cx.authority() != Authority::Seeds {
            cx.turn().reply(PeerReply::Claims { token: command, claims: Ok(Vec::new()) });
            return;
        }
        let deadline = cx.now + ANSWER_TIMEOUT;
        self.lists
            .insert(command, ListRequest { deadline, answered: Vec::new(), votes: Vec::new() });
        send_to_seeds(cx, &Claims::List { request: command });
        cx.timers.set_earlier(Timer::Claims, deadline);
    }

    /// Handles a message of a seed.
    pub fn received(
        &mut self,
        cx: &mut Context,
        seed: Addr,
        message: Claims,
    ) -> Result<(), Breach> {
        match message {
            Claims::Answer { name, token, sent, vote } => {
                self.voted(seed, (&name, token, Time::from_micros(sent)), vote);
                self.count(cx, &name);
                self.advance(cx, &name, |_| false);
            }
            Claims::Free { name, place } => {
                let claim = self.claims.get_mut(&name).and_then(|queue| queue.first_mut());
                if let Some(claim) = claim.filter(|claim| !claim.is_held) {
                    // Waiting peers retry in the order of the seed's queue.
                    claim.next = claim.next.min(cx.now + SPLIT_PAUSE * place);
                    self.timers.set_earlier(name, claim.next);
                }
            }
            Claims::Table { request: Some(request), rows, .. } => {
                self.listed(cx, seed, request, rows)
            }
            _ => return Err(Breach),
        }
        self.wake(cx);
        Ok(())
    }

    /// Collects the votes of one seed. Any quorum includes a voter for each holder.
    fn listed(&mut self, cx: &mut Context, seed: Addr, command: u64, rows: Vec<TableRow>) {
        let list = self.lists.get_mut(&command).filter(|list| !list.answered.contains(&seed));
        let Some(list) = list else { return };
        list.answered.push(seed);
        for TableRow { name, votes, .. } in rows {
            list.votes.extend(votes.into_iter().map(|(holder, token, lease)| NamedClaim {
                name: Arc::clone(&name),
                token,
                holder: Some(holder),
                lease,
            }));
        }
        if list.answered.len() >= cx.quorum()
            && let Some(ListRequest { mut votes, .. }) = self.lists.remove(&command)
        {
            votes.sort_unstable_by_key(|vote| (Arc::clone(&vote.name), Reverse(vote.token)));
            votes.dedup_by(|later, first| later.name == first.name);
            cx.turn().reply(PeerReply::Claims { token: command, claims: Ok(votes) });
        }
    }

    /// Notes the vote of a seed on the claim with this token.
    fn voted(&mut self, seed: Addr, (name, token, sent): (&Arc<str>, u64, Time), vote: ClaimVote) {
        let claim = self.claims.get_mut(name).and_then(|queue| queue.first_mut());
        let Some(claim) = claim.filter(|claim| claim.token == token) else { return };
        match vote {
            ClaimVote::Granted => {
                let latest = claim.granted.entry(seed).or_insert(sent);
                *latest = sent.max(*latest);
                claim.refused.remove(&seed);
            }
            ClaimVote::Held { by, token } => {
                self.latest = self.latest.max(token);
                claim.granted.remove(&seed);
                claim.refused.insert(seed, by);
            }
            ClaimVote::Low(least) => {
                self.latest = self.latest.max(least.saturating_sub(1));
                if !claim.is_held {
                    // Another attempt follows at once, with a greater token.
                    (claim.next, claim.list) = (Time::default(), 0);
                }
            }
            ClaimVote::Unready => {}
        }
    }

    /// Counts the votes on a claim, and acts if they decide it.
    fn count(&mut self, cx: &mut Context, name: &Arc<str>) {
        let (quorum, seeds) = (cx.quorum(), cx.config.network.seeds().len());
        // Votes under one seed list never count with the quorum of another.
        let list = cx.config.network.told_number();
        let claim = self.claims.get_mut(name).and_then(|queue| queue.first_mut());
        let Some(claim) = claim.filter(|claim| claim.list == list) else { return };
        if claim.is_held && cx.now >= claim.held_until {
            // Another peer may have held the name meanwhile, with a greater token.
            return;
        }
        let mut granted: Vec<Time> = claim.granted.values().copied().collect();
        granted.sort_unstable();
        if let Some(sent) = granted.len().checked_sub(quorum).and_then(|place| granted.get(place)) {
            let before = claim.unconfirmed;
            if before.is_none_or(|(_, complete)| *sent >= complete) {
                if let Some((confirmed, _)) = before {
                    let used = claim.lease.mul_f64(USED_SHARE);
                    claim.held_until = claim.held_until.max(confirmed + used);
                }
                claim.unconfirmed = Some((*sent, cx.now));
                if cx.now >= claim.held_until {
                    claim.next = cx.now;
                }
            }
            if cx.now < claim.held_until && !claim.is_held {
                claim.is_held = true;
                claim.next = cx.now + claim.lease / RENEWALS;
                let result = Ok(claim.token);
                cx.turn().reply(PeerReply::Claimed { token: claim.command, result });
            }
        } else if claim.is_split(quorum) && claim.refused.len() + quorum > seeds {
            let mut holders: BTreeMap<Addr, usize> = BTreeMap::new();
            claim.refused.values().for_each(|by| *holders.entry(*by).or_default() += 1);
            let holder = holders.into_iter().find(|(_, votes)| *votes >= quorum);
            claim.withdraw(cx, name);
            if let Some((by, _)) = holder {
                (claim.rival, claim.patience, claim.next) =
                    (Some(by), SPLIT_PAUSE, cx.now + ASK_AGAIN);
            }
        } else if claim.is_split(quorum) {
            claim.next = cx.now + claim.patience;
        }
    }

    /// Sends the requests that are due, and ends the claims whose time is over.
    pub fn wake(&mut self, cx: &mut Context) {
        let now = cx.now;
        while let Some((_, name)) = self.timers.due(now) {
            self.advance(cx, &name, |_| false);
        }
        self.lists.retain(|command, list| {
            if now >= list.deadline {
                cx.turn().reply(PeerReply::Claims {
                    token: *command,
                    claims: Err(ClaimError::NoQuorum),
                });
            }
            now < list.deadline
        });
        let lists = self.lists.values().map(|list| list.deadline);
        match lists.chain(self.timers.next()).min() {
            Some(next) => cx.timers.set(Timer::Claims, next),
            None => cx.timers.cancel(&Timer::Claims),
        }
    }
}

/// Ends a claim: tells the program, and frees the votes of the seeds.
fn end(cx: &mut Context, name: &Arc<str>, claim: &Claim, error: ClaimError) {
    let token = claim.token;
    if claim.is_held && cx.now >= claim.held_until {
        let keys = vec![("name", name.to_string()), ("token", token.to_string())];
        cx.turn().note(Severity::Warn, "claim lost", keys);
    }
    cx.turn().reply(match claim.is_held {
        true => PeerReply::ClaimLost { name: Arc::clone(name), token },
        false => PeerReply::Claimed { token: claim.command, result: Err(error) },
    });
    if token != 0 {
        send_to_seeds(cx, &Claims::Release { name: Arc::clone(name), token, held: claim.is_held });
    }
}

fn send_to_seeds(cx: &mut Context, message: &Claims) {
    for seed in cx.config.network.seeds().to_vec() {
        cx.report(PeerEvent::ClaimMessage { seed, message: message.clone() });
    }
}
