//! Polls the seeds for [news](Polling) of the members, and reports this peer's links to them.

use std::collections::BTreeMap;
use std::time::Duration;

use super::connections::SeedConnections;
use super::lists::SeedLists;
use super::requests::{Requests, SeedRequest};
use crate::proto::base::address::Addr;
use crate::proto::base::time::{Backoff, Time};
use crate::proto::base::timers::Timers;
use crate::proto::message::ToSeed;
use crate::proto::peer::context::Context;
use crate::proto::peer::membership::quorum_view::QuorumView;

/// Interval for polling the seeds for updates. Seeds also push updates unprompted.
const REFRESH: Duration = Duration::from_secs(10);
/// Delay between registration and the first poll of all seeds. Until then only a quorum of seeds
/// reports to this peer. If one of them failed, too few would remain to confirm a membership
/// change.
const FIRST_REFRESH: Duration = Duration::from_secs(2);
/// How long after its registration a peer waits for a quorum to confirm the members that fewer
/// seeds report. It covers the first poll, and two comparisons between the seeds. The wait has to
/// end, because a lying seed may report members that do not exist.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before the next poll after losing a seed connection, since an update may have been lost
/// with it. While no quorum is connected, the delay doubles up to `REFRESH`.
const REFRESH_SOON: Duration = Duration::from_millis(500);
/// Delay that batches link changes into one report. A starting peer opens several links in a row.
const REPORT_DELAY: Duration = Duration::from_millis(500);

/// The progress of the polls over the last connection to one seed.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    /// The last request that the seed answered with its full list, or by confirming the digest.
    list_answered: Option<u64>,
    /// Sequence number of the last batch of registry changes (`News`) received without a gap.
    /// `None` until the seed has sent a first number over this connection.
    news: Option<u64>,
}

/// Timers that are due at the same time fire in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// Request membership updates from each seed.
    Refresh,
    /// Report the links to a seed.
    ReportLinks,
    /// End the wait for unconfirmed members.
    Confirmation,
}

/// The polls of all seeds, and their timers.
///
/// The seeds' reports of changes of the members are called *news*.
#[derive(Debug, Default)]
pub(crate) struct Polling {
    seeds: BTreeMap<Addr, Progress>,
    /// Number of consecutive failed polls.
    failures: u32,
    /// Whether the first poll after the registration is still to be sent.
    is_first: bool,
    timers: Timers<Timer>,
}

impl Polling {
    /// Whether a quorum of connected seeds has sent its lists, and the accepted list has the
    /// members in them. A seed may lag, and the accepted list then lacks what that seed has missed.
    pub(super) fn has_whole_list(&self, cx: &Context, view: &QuorumView) -> bool {
        let lists = self.seeds.values().filter(|seed| seed.list_answered.is_some()).count();
        if lists < cx.quorum() {
            return false;
        }

        let awaits_confirmation = self.may_seeds_lag() && view.has_unconfirmed(&cx.members);
        !awaits_confirmation
    }

    /// The seeds that have not sent their lists.
    pub(crate) fn without_list(&self, cx: &Context) -> Vec<Addr> {
        let mut seeds = cx.config.network.seeds().to_vec();
        seeds.retain(|seed| self.seeds.get(seed).is_none_or(|seed| seed.list_answered.is_none()));
        seeds
    }

    /// Whether this peer has registered so recently that a seed may not report all changes up to
    /// then.
    pub(super) fn may_seeds_lag(&self) -> bool {
        self.timers.is_set(&Timer::Confirmation)
    }

    pub(super) fn wake_at(&self) -> Option<Time> {
        self.timers.next()
    }

    /// Handles the timer that is due first.
    pub(super) fn wake(
        &mut self,
        cx: &mut Context,
        requests: &mut Requests,
        view: &QuorumView,
        lists: &SeedLists,
    ) {
        match self.timers.due(cx.now()) {
            Some((_, Timer::Refresh)) => self.refresh(cx, requests, view, lists),
            Some((_, Timer::ReportLinks)) => report_links(cx, &mut requests.connections),
            // Each turn ends with a check of whether the list is whole.
            Some((_, Timer::Confirmation)) | None => {}
        }
    }

    /// Polls the seeds immediately, because updates may have been missed.
    pub(crate) fn refresh_now(&mut self, cx: &Context) {
        self.failures = 0;
        self.timers.set_earlier(Timer::Refresh, cx.now());
    }

    /// Coalesces the next poll with this ping round, if it is nearly due.
    pub(crate) fn refresh_with_pings(&mut self, cx: &Context) {
        self.timers.hurry(&Timer::Refresh, cx.now(), cx.early_deadline(REFRESH));
    }

    /// Reports the links to a connected seed soon. The seeds show the overlay to operators.
    pub(crate) fn report_links_soon(&mut self, cx: &Context) {
        self.timers.set_if_unset(Timer::ReportLinks, cx.now() + REPORT_DELAY);
    }

    /// Polls after the usual interval at the latest.
    pub(super) fn keep_going(&mut self, now: Time) {
        self.timers.set_earlier(Timer::Refresh, now + REFRESH);
    }

    pub(super) fn stop(&mut self) {
        self.timers.cancel(&Timer::Refresh);
    }

    /// Plans the first poll after a registration, and begins the wait for unconfirmed members.
    pub(super) fn registered(&mut self, cx: &mut Context) {
        self.is_first = true;
        self.timers.set(Timer::Confirmation, cx.now() + CONFIRMATION_TIMEOUT);

        let pause = cx.jitter(FIRST_REFRESH);
        self.timers.set(Timer::Refresh, cx.now() + pause);
    }

    /// Forgets the progress with a seed, because it has a new connection.
    pub(super) fn connected(&mut self, cx: &Context, connections: &SeedConnections, seed: Addr) {
        if connections.is_connected(&seed) {
            self.seeds.insert(seed, Progress::default());
        }

        // The seeds may have voted this peer dead while it could not reach them.
        let has_regained_quorum = connections.connected() == cx.quorum() && self.failures > 0;
        if has_regained_quorum {
            self.refresh_now(cx);
        }
    }

    /// Polls soon, because an update may have been lost with a connection.
    pub(super) fn connection_lost(&mut self, cx: &mut Context) {
        if cx.own.is_registered() && !cx.own.is_leaving() {
            self.refresh_after(cx, REFRESH_SOON);
        }
    }

    /// Repeats a failed poll early while no quorum is connected.
    pub(super) fn failed(&mut self, cx: &mut Context, connections: &SeedConnections) {
        if connections.connected() < cx.quorum() && !cx.own.is_leaving() {
            let backoff = Backoff { first: REFRESH_SOON, longest: REFRESH };
            self.refresh_after(cx, backoff.after(self.failures));
            self.failures += 1;
        }
    }

    fn refresh_after(&mut self, cx: &mut Context, pause: Duration) {
        let pause = cx.jitter(pause);
        self.timers.set_earlier(Timer::Refresh, cx.now() + pause);
    }

    /// Forgets the seeds that are no longer in force, and polls the others at once.
    pub(super) fn seeds_replaced(&mut self, cx: &Context) {
        self.seeds.retain(|seed, _| cx.config.network.seeds().contains(seed));
        self.timers.set_earlier(Timer::Refresh, cx.now());
    }

    /// Runs one round of polls: requests membership updates from each seed, and plans the next
    /// round. Each round also reports this peer's links to one seed.
    fn refresh(
        &mut self,
        cx: &mut Context,
        requests: &mut Requests,
        view: &QuorumView,
        lists: &SeedLists,
    ) {
        let pause = cx.pause(REFRESH);
        self.timers.set(Timer::Refresh, cx.now() + pause);
        if cx.own.is_leaving() {
            return;
        }

        // In a large network, the first poll skips unconnected seeds if a quorum is connected. A
        // seed sends its whole member list if that differs from this peer's, as it nearly always
        // does during a mass join. By the next poll the lists probably match.
        let is_first = std::mem::take(&mut self.is_first);
        let skips_unconnected =
            is_first && cx.is_large() && requests.connections.connected() >= cx.quorum();

        for seed in cx.config.network.seeds().to_vec() {
            let is_connected = requests.connections.is_connected(&seed);
            if skips_unconnected && !is_connected {
                continue;
            }
            // An overdue request waits for a dial, and a poll could only wait for the same dial.
            if requests.is_overdue(seed) || is_poll_open(requests, seed) {
                continue;
            }

            // The poll also requests the lists of seeds after this number.
            let known_list = lists.known_of(&cx.config.network, &seed, is_connected);
            self.poll(cx, requests, view, seed, known_list);
        }

        report_links(cx, &mut requests.connections);
    }

    /// Requests from one seed the changes of members that this peer lacks. Also requests the seed
    /// lists after the number `list`.
    pub(super) fn poll(
        &self,
        cx: &mut Context,
        requests: &mut Requests,
        view: &QuorumView,
        seed: Addr,
        list: u64,
    ) {
        // The seed numbers its batches of changes (`News`). If this peer has a number from the
        // present connection, it requests only the later batches. The checksum of the seed's
        // records lets the seed notice any other difference.
        if requests.connections.is_connected(&seed)
            && let Some(progress) = self.seeds.get(&seed)
            && let Some(news) = progress.news
            && let Some(sum) = view.sum_of(&cx.members, &seed)
        {
            let message = |request| ToSeed::Since { request, news, sum, list };
            requests.send(cx, seed, SeedRequest::Refresh(None), message);
            return;
        }

        // Otherwise the seed compares a digest of this peer's member list with its own, and sends
        // its whole list if they differ.
        let digest = cx.members.status_digest();
        let message = |request| ToSeed::Refresh { request, digest, list };
        requests.send(cx, seed, SeedRequest::Refresh(Some(view.version())), message);
    }

    /// Notes that a seed has answered a poll.
    pub(super) fn answered(&mut self) {
        self.failures = 0;
    }

    /// Notes that this peer has the whole list of a seed, as of this request.
    pub(super) fn mark_list_received(&mut self, seed: &Addr, request: u64) {
        if let Some(progress) = self.seeds.get_mut(seed) {
            progress.list_answered = Some(request);
        }
    }

    /// Notes the number of the last news that the answer to a request has included.
    pub(super) fn mark_news_included(&mut self, seed: &Addr, request: u64, news: u64) {
        if let Some(progress) = self.seeds.get_mut(seed)
            && progress.list_answered == Some(request)
        {
            progress.news = Some(news);
        }
    }

    /// Tracks the sequence number of a seed's batch of registry changes. Returns false for a
    /// duplicate.
    pub(super) fn count_news(&mut self, seed: &Addr, number: u64) -> bool {
        let Some(known) = self.seeds.get_mut(seed) else { return true };
        match known.news {
            Some(last) if number <= last => return false,
            Some(last) if number == last + 1 => known.news = Some(number),
            // There is a gap, which the next poll will fill.
            Some(_) | None => {}
        }
        true
    }
}

/// Whether a seed has not answered an earlier poll yet.
fn is_poll_open(requests: &Requests, seed: Addr) -> bool {
    requests.iter().any(|open| open.seed == seed && matches!(open.request, SeedRequest::Refresh(_)))
}

/// Reports the links to a connected seed. If there is none, the next poll sends the report.
fn report_links(cx: &mut Context, connections: &mut SeedConnections) {
    if let Some(seed) = connections.first_connected()
        && cx.own.is_registered()
        && !cx.own.is_leaving()
    {
        // The machine's time never goes back, so it orders the reports.
        let number = cx.now().micros();
        let neighbours = cx.neighbours.keys().copied().collect();
        connections.send(cx, seed, ToSeed::Links { number, neighbours });
    }
}
