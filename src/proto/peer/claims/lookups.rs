//! Finds out which members hold names, once or after each change.
//!
//! A claim is reported if a quorum of seeds has voted for it. If the seeds that answer leave that open,
//! it is reported only if its peer has renewed a vote as the holder. So no mere candidate is reported.

use std::sync::Arc;
use std::time::Duration;

use super::to_seeds::{answer_time, send};
use crate::proto::base::address::Addr;
use crate::proto::base::planted::ClaimFlaw;
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::{Time, track_since};
use crate::proto::base::timers::Timers;
use crate::proto::machine::RequestId;
use crate::proto::machine::claims::{ClaimError, ClaimReply};
use crate::proto::message::claims::{NamedClaim, REPEAT, Report, ReportedVote, ToVoter};
use crate::proto::peer::context::Context;

/// Time for which a lookup waits for the remaining seeds, if those of a quorum disagree.
const DISAGREEMENT: Duration = Duration::from_millis(250);
/// Interval at which a watch is renewed at the seeds.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Lookup {
    command: RequestId,
    /// None for all names.
    name: Option<Arc<str>>,
    watches: bool,
    /// The last report of each seed, and its time.
    reports: SortedMap<Addr, (Time, Vec<ReportedVote>)>,
    /// Time at which the lookup fails without a quorum.
    deadline: Time,
    /// Time since which the reports of a quorum leave a claim open.
    open_since: Option<Time>,
    /// Time of the next request.
    next: Time,
    /// The last result of a watch: the token of the holder, if there was one.
    reported: Option<Result<Option<u64>, ClaimError>>,
}

impl Lookup {
    /// The claims according to the reports, and whether the remaining seeds could change that.
    fn claims(&self, cx: &Context, flaw: ClaimFlaw) -> (Vec<NamedClaim>, bool) {
        let silent = cx.config.network.seeds().len().saturating_sub(self.reports.len());
        let mut tally: SortedMap<_, (usize, bool, &NamedClaim)> = SortedMap::new();
        for ReportedVote { claim, is_renewed } in self.reports.values().flat_map(|(_, votes)| votes)
        {
            let key = (&claim.name, claim.token, claim.holder);
            let votes = tally.entry(key).or_insert((0, false, claim));
            (votes.0, votes.1) = (votes.0 + 1, votes.1 || *is_renewed);
        }
        let (mut claims, mut is_open) = (SortedMap::new(), false);
        for (votes, is_renewed, claim) in tally.into_values() {
            let may_have_quorum = votes < cx.quorum() && votes + silent >= cx.quorum();
            is_open |= may_have_quorum;
            if votes >= cx.quorum()
                || may_have_quorum && is_renewed
                || flaw == ClaimFlaw::ListsCandidates
            {
                // Of two claims of a name, the one with the greater token comes later.
                claims.insert(&claim.name, claim);
            }
        }
        (claims.into_values().cloned().collect(), is_open)
    }

    /// The result, if the reports are enough or the time is over.
    fn result(
        &mut self,
        cx: &Context,
        flaw: ClaimFlaw,
    ) -> Option<Result<Vec<NamedClaim>, ClaimError>> {
        let (now, seeds, answer_time) = (cx.now(), cx.config.network.seeds(), answer_time(cx));
        self.reports.retain(|seed, (at, _)| seeds.contains(seed) && now < *at + answer_time);
        if self.reports.len() < cx.quorum() {
            self.open_since = None;
            return (self.deadline <= now).then_some(Err(ClaimError::NoQuorum));
        }
        let (claims, is_open) = self.claims(cx, flaw);
        track_since(&mut self.open_since, is_open, now);
        self.open_since.is_none_or(|since| since + DISAGREEMENT <= now).then_some(Ok(claims))
    }

    fn request(&mut self, cx: &mut Context, number: u64) {
        let has_quorum = self.reports.len() >= cx.quorum();
        self.next = cx.now() + if has_quorum { WATCH_INTERVAL } else { REPEAT };
        for seed in cx.config.network.seeds().to_vec() {
            let request = match self.name.clone() {
                _ if !self.watches && self.reports.contains_key(&seed) => continue,
                Some(name) => ToVoter::Read { name, number, watches: self.watches },
                None => ToVoter::List { number },
            };
            send(cx, seed, request);
        }
    }
}

/// All open lookups, by the number of their requests.
#[derive(Debug, Default)]
pub(super) struct Lookups {
    open: SortedMap<u64, Lookup>,
    timers: Timers<u64>,
}

impl Lookups {
    /// Begins a lookup of one name, or of all. The next `wake` sends its requests.
    pub fn begin(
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
            reports: SortedMap::new(),
            deadline: now + answer_time(cx),
            open_since: None,
            next: now,
            reported: None,
        };
        self.open.insert(number, lookup);
        self.timers.set(number, now);
    }

    /// Ends the watch of this command.
    pub fn cancel(&mut self, command: RequestId) {
        self.open.retain(|_, lookup| !lookup.watches || lookup.command != command);
    }

    /// Keeps a report for the next `wake`. Returns it if it belongs to no lookup.
    pub fn reported(&mut self, now: Time, seed: Addr, report: Report) -> Option<Report> {
        let Some(lookup) = self.open.get_mut(&report.number) else { return Some(report) };
        lookup.reports.insert(seed, (now, report.votes));
        self.timers.set(report.number, now);
        None
    }

    pub fn wake_at(&self) -> Option<Time> {
        self.timers.next()
    }

    /// Replies with the results that are known, and sends the requests that are due.
    pub fn wake(&mut self, cx: &mut Context, flaw: ClaimFlaw) {
        let now = cx.now();
        while let Some((_, number)) = self.timers.due(now) {
            let Some(lookup) = self.open.get_mut(&number) else { continue };
            if let Some(claims) = lookup.result(cx, flaw) {
                let first = |claims: &Vec<NamedClaim>| claims.first().map(|claim| claim.token);
                let news = Some(claims.as_ref().map(first).map_err(Clone::clone));
                if std::mem::replace(&mut lookup.reported, news.clone()) != news {
                    cx.turn().reply(ClaimReply::Found { request: lookup.command, claims });
                }
                if !lookup.watches {
                    self.open.remove(&number);
                    continue;
                }
            }
            if lookup.next <= now {
                lookup.request(cx, number);
            }
            let times =
                [Some(lookup.deadline), lookup.open_since.map(|since| since + DISAGREEMENT)];
            let times = times.into_iter().flatten().filter(|at| now < *at);
            self.timers.set(number, times.fold(lookup.next, Time::min));
        }
    }
}
