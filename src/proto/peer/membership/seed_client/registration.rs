//! This peer's registration with the seeds, and its leave.
//!
//! The peer is registered once a quorum of seeds has accepted its incarnation. During an
//! [attempt](Attempt), a seed that is down or hangs costs at most [`NEXT_SEED_AFTER`], after which
//! another one gets the same request. The leave also goes from seed to seed, until one grants it.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::RngExt;

use super::requests::{Requests, SeedRequest};
use crate::proto::base::address::Addr;
use crate::proto::base::advice;
use crate::proto::base::time::{Backoff, Time};
use crate::proto::base::timers::{Alarm, Timers};
use crate::proto::machine::commands::ToHost;
use crate::proto::machine::event::{Event, Severity};
use crate::proto::message::ToSeed;
use crate::proto::peer::context::{Context, sample};
use crate::proto::peer::event::PeerEvent;

/// Time after which another seed gets the same request. It is a few round trips across an ocean,
/// and far less than the deadline of the request.
const NEXT_SEED_AFTER: Duration = Duration::from_millis(300);
/// Initial and maximum backoff between registration attempts.
const RETRY: Backoff =
    Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(5) };
/// Number of failed attempts in a row after which this peer warns that it is not registered.
const WARN_AFTER_ATTEMPTS: u32 = 3;
/// Time that a leaving peer waits for a near seed to grant its leave. With nothing to hand over, a
/// stop may take 2 s (docs/reference/programs.md).
const LEAVE_TIMEOUT: Duration = Duration::from_millis(1_300);
/// Time that a peer keeps running after its leave was granted, so that the record can spread.
/// Meanwhile it reports to every caller that it is leaving.
const LEAVE_DELAY: Duration = Duration::from_millis(150);

/// Timers that are due at the same time fire in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// Start another attempt to register.
    Register,
    /// The seed is slow to answer: send the same request to another one.
    NextSeed,
}

/// The state of an attempt to register or to leave, after a step. An *attempt* to register sends
/// `Register` to one seed after another, until a quorum has accepted or all seeds were tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(crate) enum Attempt {
    /// The attempt goes on, or there is none.
    Open,
    /// All seeds were tried without a quorum. The next attempt begins after a pause.
    Failed,
}

/// The progress of this peer's registration, or of its leave.
#[derive(Debug, Default)]
pub(crate) struct Registration {
    /// Seeds that have accepted this incarnation.
    accepted: BTreeSet<Addr>,
    /// Stack of seeds still to try in this attempt.
    next: Vec<Addr>,
    failed_attempts: u32,
    /// Whether a quorum of seeds has ever accepted this peer.
    was_accepted: bool,
    timers: Timers<Timer>,
    /// The end of the wait for the seeds to grant this peer's leave, and for the record to spread.
    pub(super) leave_ends: Alarm,
    /// Whether the seeds were asked for the leave a second time.
    has_repeated_leave: bool,
}

impl Registration {
    /// Number of seeds that have accepted this incarnation.
    pub(crate) fn accepted(&self) -> usize {
        self.accepted.len()
    }

    /// The seeds that have not accepted this incarnation.
    pub(crate) fn awaited(&self, cx: &Context) -> Vec<Addr> {
        let seeds = cx.config.network.seeds().iter().copied();
        seeds.filter(|seed| !self.accepted.contains(seed)).collect()
    }

    /// Whether this peer is registered. It also counts as a member while it refutes a suspicion:
    /// the seeds have its earlier incarnation as alive until they have the new one.
    pub(crate) fn is_member(&self, cx: &Context) -> bool {
        cx.own.is_registered() || (self.was_accepted && cx.members.alive(&cx.me()).is_some())
    }

    pub(super) fn wake_at(&self) -> Option<Time> {
        self.timers.next()
    }

    /// Handles the timer that is due first.
    pub(super) fn wake(&mut self, cx: &mut Context, requests: &mut Requests) -> Attempt {
        match self.timers.due(cx.now()) {
            Some((_, Timer::Register)) => self.begin(cx, requests),
            Some((_, Timer::NextSeed)) => self.ask_next_seed(cx, requests),
            None => Attempt::Open,
        }
    }

    /// Starts an attempt to register, trying the seeds in random order. Skips seeds that have
    /// accepted this peer or still have its request open.
    pub(super) fn begin(&mut self, cx: &mut Context, requests: &mut Requests) -> Attempt {
        if cx.own.is_leaving() || cx.own.is_registered() {
            return Attempt::Open;
        }
        self.timers.cancel(&Timer::Register);

        let request = SeedRequest::Register(cx.own.incarnation());
        let mut seeds = cx.config.network.seeds().to_vec();
        seeds.retain(|seed| !self.accepted.contains(seed) && !requests.is_open(seed, request));

        let order = sample(&mut cx.rng, seeds.len(), seeds.len()).into_iter();
        self.next = order.filter_map(|index| seeds.get(index).copied()).collect();

        self.ask_next_seed(cx, requests)
    }

    /// Ends the registration, because this peer has raised its incarnation.
    pub(super) fn lose(&mut self, cx: &mut Context) {
        self.accepted.clear();
        cx.own.lose_registration();
    }

    /// Requests one seed to accept this incarnation.
    pub(super) fn ask(cx: &mut Context, requests: &mut Requests, seed: Addr) {
        let incarnation = cx.own.incarnation();
        let message = |request| ToSeed::Register { request, incarnation };
        requests.send(cx, seed, SeedRequest::Register(incarnation), message);
    }

    /// Sends the pending `Register` or `Leave` request to the next untried seed. It is called when
    /// an attempt begins, and whenever a seed has answered, has failed or is slow.
    ///
    /// The attempt to register fails if no seed is left to try, and no answer is still expected.
    pub(super) fn ask_next_seed(&mut self, cx: &mut Context, requests: &mut Requests) -> Attempt {
        self.timers.cancel(&Timer::NextSeed);
        if cx.own.is_leaving() {
            self.ask_next_to_leave(cx, requests);
            return Attempt::Open;
        }
        if cx.own.is_registered() {
            return Attempt::Open;
        }

        if let Some(seed) = self.next.pop() {
            Self::ask(cx, requests, seed);
            self.timers.set(Timer::NextSeed, cx.now() + NEXT_SEED_AFTER);
            return Attempt::Open;
        }

        if self.expects_answer(cx, requests) {
            return Attempt::Open;
        }
        self.retry_later(cx, requests);
        Attempt::Failed
    }

    /// Whether a `Register` request for this incarnation is unanswered, and within its deadline. A
    /// request counts as answered once it is granted, even if the list that usually follows does
    /// not arrive.
    fn expects_answer(&self, cx: &Context, requests: &Requests) -> bool {
        let request = SeedRequest::Register(cx.own.incarnation());
        requests
            .in_time()
            .any(|open| open.request == request && !self.accepted.contains(&open.seed))
    }

    /// Ends a failed attempt, and plans the next one after a random pause that grows with each
    /// failure.
    fn retry_later(&mut self, cx: &mut Context, requests: &Requests) {
        let pause = RETRY.after(self.failed_attempts).mul_f64(cx.rng.random_range(0.5..1.0));
        self.timers.set(Timer::Register, cx.now() + pause);

        self.failed_attempts += 1;
        if self.failed_attempts == WARN_AFTER_ATTEMPTS {
            self.warn_not_registered(cx, requests);
        }
    }

    /// Warns that too few seeds have accepted this peer. The advice to the operator depends on what
    /// the other seeds do.
    fn warn_not_registered(&self, cx: &mut Context, requests: &Requests) {
        let awaited = self.awaited(cx).into_iter();
        let (refusing, silent): (Vec<Addr>, _) =
            awaited.partition(|seed| requests.connections.refusal_of(seed).is_some());

        // A seed has to deny each registration while too few of the others run.
        let seeds = cx.config.network.seeds();
        let connections = &requests.connections;
        let absent = silent.iter().copied().filter(|seed| !connections.is_connected(seed));
        let absent: Vec<Addr> = absent.collect();
        let answering = seeds.len() - absent.len();
        let only_denies = refusing.iter().all(|seed| connections.has_denied(seed));

        let mut advice = if answering > 0 && answering < cx.quorum() && only_denies {
            format!(
                "a quorum is missing: {} of the {} seeds have to run, and this peer reaches {answering}; start the seeds {}, {}",
                cx.quorum(),
                seeds.len(),
                Addr::join(&absent),
                advice::CORRECT_LIST.words(cx.config.reader)
            )
        } else if !refusing.is_empty() {
            format!(
                "the seeds {} refuse this peer; a line above has the reason",
                Addr::join(&refusing)
            )
        } else if silent.iter().all(|seed| requests.is_overdue(*seed)) {
            // No dial has failed. All of them still wait, as they do in the queue of a busy seed.
            format!(
                "the seeds may only be busy; if this lasts, start the seeds {}, {}",
                Addr::join(&silent),
                advice::CORRECT_LIST.words(cx.config.reader)
            )
        } else {
            format!(
                "start the seeds {}, {}",
                Addr::join(&silent),
                advice::CORRECT_LIST.words(cx.config.reader)
            )
        };

        // The seeds that this peer tries may come from a stored list, and not from its CONFIG.
        if cx.config.network.seeds() != cx.config.network.configured() {
            advice = advice::or_begin_afresh(&advice, cx.config.reader);
        }

        let accepted = format!("{}/{}", self.accepted(), cx.quorum());
        let keys = vec![("accepted", accepted), ("advice", advice)];
        cx.turn().note(Severity::Warn, "not registered yet", keys);
    }

    /// Counts a seed that has accepted this incarnation. Returns false if that seed was counted
    /// before, or this peer is registered already.
    pub(super) fn add_accept(&mut self, cx: &mut Context, seed: Addr) -> bool {
        if cx.own.is_registered() {
            return false;
        }

        let is_new = self.accepted.insert(seed);
        if is_new {
            let event = Event::Registered { seed, count: self.accepted(), quorum: cx.quorum() };
            cx.turn().log(event);
        }
        is_new
    }

    /// Completes the registration if a quorum of the seeds has accepted this peer. Returns whether
    /// that has happened now.
    pub(super) fn complete(&mut self, cx: &mut Context) -> bool {
        if self.accepted() < cx.quorum() || cx.own.is_registered() || cx.own.is_leaving() {
            return false;
        }

        cx.own.gain_registration();
        self.was_accepted = true;
        self.failed_attempts = 0;
        self.next.clear();
        self.timers.cancel(&Timer::NextSeed);

        cx.turn().reply(ToHost::Registered);
        cx.report(PeerEvent::Registered);
        true
    }

    /// Forgets the seeds that are no longer in force.
    pub(super) fn drop_replaced(&mut self, seeds: &[Addr]) {
        self.accepted.retain(|seed| seeds.contains(seed));
        self.next.retain(|seed| seeds.contains(seed));
    }

    /// Requests the seeds to commit this peer's leave, the connected ones first. A peer that
    /// `is_cut_off` from all members has waited already, and probably reaches no seed either.
    pub(super) fn leave(&mut self, cx: &mut Context, requests: &mut Requests, is_cut_off: bool) {
        // The leave ends any attempt to register.
        self.timers = Timers::default();

        // This peer may have to connect first, and each seed probes it before it votes.
        let timeout = LEAVE_TIMEOUT + 2 * cx.quorum_allowance();
        let timeout = if is_cut_off { timeout / 2 } else { timeout };
        self.leave_ends.set(cx.now() + timeout);

        // `next` is a stack, so the connected seeds are sorted to its end.
        self.next = cx.config.network.seeds().to_vec();
        self.next.sort_by_key(|seed| requests.connections.is_connected(seed));
        self.ask_next_to_leave(cx, requests);
    }

    /// Sends `Leave` to the next untried seed. If no seed is left and no answer is expected, the
    /// leave ends without a grant.
    pub(super) fn ask_next_to_leave(&mut self, cx: &mut Context, requests: &mut Requests) {
        let expects_answer = requests.iter().any(|open| open.request == SeedRequest::Leave);

        // Each seed probes this peer before it votes, and those probes may only have lost packets.
        // So after all requests have failed, one connected seed gets a second one.
        let have_all_failed = self.next.is_empty() && !expects_answer;
        if have_all_failed && !self.has_repeated_leave {
            self.has_repeated_leave = true;
            self.next.extend(requests.connections.first_connected());
        }

        if let Some(seed) = self.next.pop() {
            let incarnation = cx.own.incarnation();
            let message = |request| ToSeed::Leave { request, incarnation };
            requests.send(cx, seed, SeedRequest::Leave, message);
            self.timers.set(Timer::NextSeed, cx.now() + NEXT_SEED_AFTER);
        } else if !expects_answer {
            cx.report(PeerEvent::LeaveEnded);
        }
    }

    /// Lets the leave end after [`LEAVE_DELAY`], because a seed has granted it.
    pub(super) fn leave_granted(&mut self, now: Time) {
        self.leave_ends.set(now + LEAVE_DELAY);
    }
}
