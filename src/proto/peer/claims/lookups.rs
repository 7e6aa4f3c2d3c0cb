//! Finds out which members hold names, once or after each change.
//!
//! A claim is reported if a quorum of seeds has voted for it. If the seeds that answer leave that
//! open, it is reported only if its peer has renewed a vote as the holder. So no mere candidate is
//! reported.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::to_seeds::{answer_time, send};
use crate::proto::base::address::Addr;
use crate::proto::base::planted::ClaimFlaw;
use crate::proto::base::time::{Time, track_since};
use crate::proto::base::timers::Timers;
use crate::proto::machine::RequestId;
use crate::proto::machine::claims::{ClaimError, ClaimReply, WaitingLine, WaitingLines};
use crate::proto::message::claims::{
    MAX_SHOWN_WAITERS, NamedClaim, REPEAT, Report, ReportedLine, ReportedVote, Ticket, ToVoter,
};
use crate::proto::peer::context::Context;

/// Time for which a lookup waits for the remaining seeds, if those of a quorum disagree.
const DISAGREEMENT: Duration = Duration::from_millis(250);
/// Interval at which a watch is renewed at the seeds.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// The last report of one seed.
#[derive(Debug)]
struct SeedReport {
    at: Time,
    votes: Vec<ReportedVote>,
}

/// The reported votes for one claim.
struct Tally<'a> {
    claim: &'a NamedClaim,
    votes: usize,
    /// Whether its peer has renewed one of them as the holder.
    is_renewed: bool,
}

/// The holders according to the reports so far.
struct Holders {
    claims: Vec<NamedClaim>,
    /// Whether the seeds that have not reported could change that.
    is_undecided: bool,
}

/// One command that asks for holders. A *watch* goes on, and replies again after each change.
#[derive(Debug)]
struct Lookup {
    command: RequestId,
    /// None for all names.
    name: Option<Arc<str>>,
    watches: bool,
    reports: BTreeMap<Addr, SeedReport>,
    /// The lines that each seed has sent with its report on all names.
    lines: BTreeMap<Addr, Vec<ReportedLine>>,
    /// Time at which the lookup fails without a quorum.
    deadline: Time,
    /// Time since which the result depends on seeds that have not reported.
    undecided_since: Option<Time>,
    /// Time of the next request.
    next: Time,
    /// The last result of a watch: the token of the holder, if there was one.
    reported: Option<Result<Option<u64>, ClaimError>>,
}

impl Lookup {
    /// Finds the claims that hold their names, by counting the votes in the seeds' reports. The
    /// result is undecided if the seeds without a report could still give a claim its quorum.
    /// `flaw` is a bug that only tests plant.
    fn holders(&self, cx: &Context, flaw: ClaimFlaw) -> Holders {
        let mut tallies = BTreeMap::new();
        for ReportedVote { claim, is_renewed } in
            self.reports.values().flat_map(|report| &report.votes)
        {
            let key = (&claim.name, claim.token, claim.holder);
            let tally = tallies.entry(key).or_insert(Tally { claim, votes: 0, is_renewed: false });
            tally.votes += 1;
            tally.is_renewed |= *is_renewed;
        }

        let silent = cx.config.network.seeds().len().saturating_sub(self.reports.len());
        let mut claims = BTreeMap::new();
        let mut is_undecided = false;
        for Tally { claim, votes, is_renewed } in tallies.into_values() {
            let has_quorum = votes >= cx.quorum();
            let may_have_quorum = !has_quorum && votes + silent >= cx.quorum();
            is_undecided |= may_have_quorum;

            // The claim may be a waiter that has won only some votes. But if its peer has renewed a
            // vote as the holder, it must have had a quorum.
            let is_holder = has_quorum || (may_have_quorum && is_renewed);
            if is_holder || flaw == ClaimFlaw::ListsCandidates {
                // Of two claims of a name, the one with the greater token comes later, and stays.
                claims.insert(&claim.name, claim);
            }
        }

        Holders { claims: claims.into_values().cloned().collect(), is_undecided }
    }

    /// The claims that hold their names, or the error if no quorum has reported in time. None while
    /// the lookup still waits for seeds.
    fn result(
        &mut self,
        cx: &Context,
        flaw: ClaimFlaw,
    ) -> Option<Result<Vec<NamedClaim>, ClaimError>> {
        let now = cx.now();
        let seeds = cx.config.network.seeds();
        let max_age = answer_time(cx);
        self.reports.retain(|seed, report| seeds.contains(seed) && now < report.at + max_age);
        if self.reports.len() < cx.quorum() {
            self.undecided_since = None;
            return (self.deadline <= now).then_some(Err(ClaimError::NoQuorum));
        }

        // If the result depends on the seeds that have not reported, they get a short time. After
        // that the reports so far decide.
        let Holders { claims, is_undecided } = self.holders(cx, flaw);
        track_since(&mut self.undecided_since, is_undecided, now);
        let is_decided = self.undecided_since.is_none_or(|since| since + DISAGREEMENT <= now);
        is_decided.then_some(Ok(claims))
    }

    /// Merges the lines of the seeds, because a waiter may stand at only some of them.
    fn lines(&self) -> WaitingLines {
        let mut by_name: BTreeMap<&Arc<str>, Vec<&ReportedLine>> = BTreeMap::new();
        for line in self.lines.values().flatten() {
            by_name.entry(&line.name).or_default().push(line);
        }
        by_name.iter().map(|(name, lines)| (Arc::clone(name), merge(lines))).collect()
    }

    /// Replies with a result, unless the last reply had the same holder's token or the same error.
    fn reply_if_changed(&mut self, cx: &mut Context, claims: Result<Vec<NamedClaim>, ClaimError>) {
        let outcome = match &claims {
            Ok(claims) => Ok(claims.first().map(|claim| claim.token)),
            Err(error) => Err(error.clone()),
        };
        if self.reported.as_ref() != Some(&outcome) {
            self.reported = Some(outcome);
            cx.turn().reply(ClaimReply::Found {
                request: self.command,
                claims,
                lines: self.lines(),
            });
        }
    }

    /// Requests the reports that are missing. A watch is renewed at all seeds.
    fn request(&mut self, cx: &mut Context, number: u64) {
        let has_quorum = self.reports.len() >= cx.quorum();
        self.next = cx.now() + if has_quorum { WATCH_INTERVAL } else { REPEAT };

        for seed in cx.config.network.seeds().to_vec() {
            if !self.watches && self.reports.contains_key(&seed) {
                continue;
            }
            let request = match self.name.clone() {
                Some(name) => ToVoter::Read { name, number, watches: self.watches },
                None => ToVoter::List { number },
            };
            send(cx, seed, request);
        }
    }

    /// The time of the next request, or an earlier one at which a wait for seeds ends.
    fn wake_at(&self, now: Time) -> Time {
        let disagreement_ends = self.undecided_since.map(|since| since + DISAGREEMENT);
        let ends = [Some(self.deadline), disagreement_ends].into_iter().flatten();
        ends.filter(|at| now < *at).fold(self.next, Time::min)
    }
}

/// Merges the lines that several seeds have for one name.
fn merge(lines: &[&ReportedLine]) -> WaitingLine {
    // A seed may still have an earlier ticket of a peer.
    let mut tickets: BTreeMap<Addr, Ticket> = BTreeMap::new();
    for (ticket, peer) in lines.iter().flat_map(|line| line.first.iter().take(MAX_SHOWN_WAITERS)) {
        let latest = tickets.entry(*peer).or_default();
        *latest = (*latest).max(*ticket);
    }
    let mut order: Vec<_> = tickets.iter().map(|(peer, ticket)| (*ticket, *peer)).collect();
    order.sort();

    let length = lines.iter().map(|line| line.length).fold(order.len() as u64, u64::max);
    let first = order.into_iter().take(MAX_SHOWN_WAITERS).map(|(_, peer)| peer).collect();
    WaitingLine { first, length }
}

/// All open lookups, by the number of their requests.
#[derive(Debug, Default)]
pub(super) struct Lookups {
    open: BTreeMap<u64, Lookup>,
    timers: Timers<u64>,
}

impl Lookups {
    /// Begins a lookup of the holder of one name, or of all names if `name` is None. With
    /// `watches`, it goes on and replies after each change. The seeds' reports will repeat
    /// `number`. The next `wake` sends the requests.
    pub(crate) fn begin(
        &mut self,
        cx: &Context,
        number: u64,
        command: RequestId,
        name: Option<Arc<str>>,
        watches: bool,
    ) {
        let now = cx.now();
        let lookup = Lookup {
            command,
            name,
            watches,
            reports: BTreeMap::new(),
            lines: BTreeMap::new(),
            deadline: now + answer_time(cx),
            undecided_since: None,
            next: now,
            reported: None,
        };
        self.open.insert(number, lookup);
        self.timers.set(number, now);
    }

    /// Ends the watch of this command.
    pub(crate) fn cancel(&mut self, command: RequestId) {
        self.open.retain(|_, lookup| !lookup.watches || lookup.command != command);
    }

    /// Keeps a report for the next `wake`. Returns it if it belongs to no lookup.
    pub(crate) fn reported(&mut self, now: Time, seed: Addr, report: Report) -> Option<Report> {
        let Some(lookup) = self.open.get_mut(&report.number) else { return Some(report) };
        lookup.reports.insert(seed, SeedReport { at: now, votes: report.votes });
        self.timers.set(report.number, now);
        None
    }

    /// Keeps the lines that a seed sends before its report.
    pub(crate) fn lines_reported(&mut self, seed: Addr, number: u64, lines: Vec<ReportedLine>) {
        if let Some(lookup) = self.open.get_mut(&number) {
            lookup.lines.insert(seed, lines);
        }
    }

    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.timers.next()
    }

    /// Advances the lookups whose timers are due: replies if the holders are known, and requests
    /// the seeds' reports again. `flaw` is a bug that only tests plant.
    pub(crate) fn wake(&mut self, cx: &mut Context, flaw: ClaimFlaw) {
        let now = cx.now();
        while let Some((_, number)) = self.timers.due(now) {
            let Some(lookup) = self.open.get_mut(&number) else { continue };

            // A watch goes on after its result, to report each change.
            if let Some(claims) = lookup.result(cx, flaw) {
                lookup.reply_if_changed(cx, claims);
                if !lookup.watches {
                    self.open.remove(&number);
                    continue;
                }
            }

            if lookup.next <= now {
                lookup.request(cx, number);
            }
            self.timers.set(number, lookup.wake_at(now));
        }
    }
}
