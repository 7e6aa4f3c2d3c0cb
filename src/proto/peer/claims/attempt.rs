//! One [attempt](Attempt) of a waiter to get the votes of a quorum of seeds.
//!
//! Each attempt ends with the grant, or gives its votes back.

use std::sync::Arc;
use std::time::Duration;

use super::inheritance::{Inheritance, Records};
use super::lease::{Lease, Need};
use crate::proto::base::time::{Backoff, Time};
use crate::proto::machine::RequestId;
use crate::proto::message::claims::FencingToken;
use crate::proto::peer::context::Context;
use crate::proto::peer::order::grants::Inherited;

/// First and greatest time that a candidate keeps its votes without a grant. It doubles with each
/// failure, for slow links and disks.
pub(super) const ATTEMPT: Backoff =
    Backoff { first: Duration::from_millis(700), longest: Duration::from_secs(8) };
/// Divisor of that time. The result is how long a candidate waits for the remaining seeds, once a
/// quorum has answered and too few have granted the name. Those seeds may be down.
const SPLIT_DIVISOR: u32 = 8;
/// Time for which a try that no seed has refused does without the line. It covers a write to the
/// seeds' disks.
const TRY_ALONE: Duration = Duration::from_millis(20);

/// An *attempt*: one waiter's request for the votes of a quorum of seeds. The waiter is a candidate
/// meanwhile.
///
/// An attempt begins when the seeds have *called* the waiter's ticket, as the first in their lines.
/// A *try* is an attempt without such a call, for a name that may be free.
#[derive(Debug)]
pub(super) struct Attempt {
    pub command: RequestId,
    pub lease: Lease,
    /// Time at which the candidate withdraws.
    pub ends: Time,
    /// Time up to which it needs no place in the line, unless a seed refuses it.
    skips_line_until: Time,
    pub records: Records,
    /// Set once a quorum has confirmed the votes.
    pub won: Option<Won>,
}

/// The state of a waiter that has the votes.
#[derive(Debug)]
pub(super) struct Won {
    pub inheritance: Inheritance,
    /// None while the wait for the writes of the last holders goes on.
    pub inherited: Option<Inherited>,
    /// Time at which the waiter stands aside, if that wait still goes on.
    pub grace_ends: Option<Time>,
}

/// What the wait for the writes of the last holders lets a candidate do.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Readiness {
    /// The votes are not confirmed yet, or the grace period still runs.
    Waits,
    CanBegin,
    /// It gives the votes back, so that other waiters can pass.
    StandsAside,
}

impl Attempt {
    /// Begins an attempt for `command`. `failures` is the number of earlier attempts.
    pub(crate) fn new(
        cx: &Context,
        command: RequestId,
        token: FencingToken,
        is_try: bool,
        failures: u32,
    ) -> Self {
        Self {
            command,
            lease: Lease::new(cx, token, is_try),
            ends: cx.now() + attempt_time(cx, failures),
            skips_line_until: cx.now() + if is_try { TRY_ALONE } else { Duration::ZERO },
            records: Records::default(),
            won: None,
        }
    }

    /// Whether the name is won, and the wait for the writes of the last holders has not ended.
    pub(crate) fn awaits_writes(&self) -> bool {
        self.lease.was_valid() && self.won.as_ref().is_none_or(|won| won.inherited.is_none())
    }

    /// A claim that `requires_data` stands aside instead of beginning with an incomplete grant.
    pub(crate) fn readiness(&self, now: Time, requires_data: bool) -> Readiness {
        let Some(won) = &self.won else { return Readiness::Waits };
        match &won.inherited {
            Some(inherited) if requires_data && inherited.missing().is_some() => {
                Readiness::StandsAside
            }
            Some(_) => Readiness::CanBegin,
            None if won.grace_ends.is_some_and(|end| end <= now) => Readiness::StandsAside,
            None => Readiness::Waits,
        }
    }

    /// Whether the time of this attempt is over, or its votes count no longer.
    pub(crate) fn has_failed(&self, cx: &Context) -> bool {
        self.ends <= cx.now() || self.lease.is_outdated(cx) || self.lease.has_lapsed(cx.now())
    }

    /// The time up to which this attempt needs no place in the line, if that is still to come.
    pub(crate) fn skips_line_until(&self, now: Time) -> Option<Time> {
        (self.lease.refused_count() == 0 && now < self.skips_line_until)
            .then_some(self.skips_line_until)
    }

    /// Ends the attempt early if seeds have refused it. `failures` is the number of earlier
    /// attempts.
    pub(crate) fn count_refusals(&mut self, cx: &Context, failures: u32) {
        let granted = self.lease.granted_count();
        let refused = self.lease.refused_count();
        let quorum = cx.quorum();

        let is_hopeless = refused + quorum > cx.config.network.seeds().len();
        let is_split = granted < quorum && granted + refused >= quorum;
        if is_hopeless {
            self.ends = cx.now();
        } else if is_split {
            // The remaining seeds could still decide, but they may be down.
            self.ends = self.ends.min(cx.now() + attempt_time(cx, failures) / SPLIT_DIVISOR);
        }
    }

    /// Requests the votes if that is due. Returns the time of this attempt's next step: another
    /// request, the end of its grace period, or its own end.
    pub(crate) fn request(&mut self, cx: &mut Context, name: &Arc<str>, need: Need) -> Time {
        let next = self.lease.request(cx, name, need, true).min(self.ends);
        match &self.won {
            Some(Won { inherited: None, grace_ends: Some(end), .. }) => next.min(*end),
            _ => next,
        }
    }
}

/// The time for which a candidate keeps its votes without a grant.
pub(super) fn attempt_time(cx: &Context, failures: u32) -> Duration {
    ATTEMPT.after(failures) + 2 * cx.quorum_allowance()
}
