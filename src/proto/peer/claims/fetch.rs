//! The wait of one name's claims for the writes of its last holders (docs/design/order.md).
//!
//! A waiter that has won the votes keeps them for a [grace period](Fetch). If the writes take
//! longer, it gives the votes back and stands aside with its ticket, so that others can have the
//! name. It returns to the line when the wait has ended.

use std::time::Duration;

use super::inheritance::Inheritance;
use crate::proto::base::time::{Backoff, Time};
use crate::proto::machine::claims::{DataWait, HeldName, MissingWrites};
use crate::proto::message::claims::FencingToken;
use crate::proto::peer::context::Context;
use crate::proto::peer::event::{Patience, PeerEvent, WonName};
use crate::proto::peer::order::grants::Inherited;
use crate::proto::peer::order::poll::ANSWER_TIME;

/// First and longest time for which a waiter keeps the votes while writes are missing. The time
/// doubles with each return, because the holders that have passed may have written more. Otherwise
/// a waiter on a slow link would never begin.
const GRACE: Backoff =
    Backoff { first: Duration::from_millis(250), longest: Duration::from_secs(4) };
/// The grace period of a waiter that is not expected to get the writes soon. It only shows whether
/// they are here.
const GLANCE: Duration = Duration::from_millis(1);
/// Pause before a claim that requires the writes tries again, after a wait in vain.
const RETRY: Duration = Duration::from_secs(1);

/// One wait, for the writes of the holders up to `last_token`.
#[derive(Clone, Copy, Debug)]
struct Wait {
    /// The token of the attempt that has begun it.
    token: FencingToken,
    last_token: u64,
}

/// A wait that has ended.
#[derive(Debug)]
struct EndedWait {
    wait: Wait,
    inherited: Inherited,
    at: Time,
}

/// A waiter's waits for the writes of the last holders.
///
/// The *grace period* is the time for which the waiter keeps the votes during such a wait. A wait
/// was *in vain* if it has ended with writes missing.
#[derive(Debug, Default)]
pub(super) struct Fetch {
    running: Option<Wait>,
    /// The last wait that has ended.
    ended: Option<EndedWait>,
    /// Number of grace periods so far. Each doubles the next one.
    grace_periods: u32,
}

impl Fetch {
    /// The token of the wait that goes on.
    pub(crate) fn running(&self) -> Option<FencingToken> {
        self.running.map(|wait| wait.token)
    }

    /// What was missing at the end of the last wait, if that was in vain.
    pub(crate) fn missing(&self) -> Option<&MissingWrites> {
        self.ended.as_ref()?.inherited.missing()
    }

    /// The time before which a claim that requires the writes does not try again.
    pub(crate) fn retry_at(&self) -> Option<Time> {
        let ended = self.ended.as_ref()?;
        ended.inherited.missing().map(|_| ended.at + RETRY)
    }

    /// Whether a claim stands aside now. `data` is None for an unordered claim, which never does.
    pub(crate) fn holds_back(&self, now: Time, data: Option<DataWait>) -> bool {
        let Some(data) = data else { return false };
        let awaits_retry = data.is_required && self.retry_at().is_some_and(|at| now < at);
        self.running.is_some() || awaits_retry
    }

    /// The outcome of the last wait, if it has brought all writes, and no holder has come between.
    pub(crate) fn completed(&self, inheritance: &Inheritance) -> Option<&Inherited> {
        let EndedWait { wait, inherited, .. } = self.ended.as_ref()?;
        let has_same_holders = wait.last_token == inheritance.last_token;
        (has_same_holders && inherited.missing().is_none()).then_some(inherited)
    }

    /// Begins a wait for the writes of the last holders, for a waiter that has just won the votes.
    /// Returns the end of its grace period: the time up to which it keeps those votes. The wait
    /// goes on after that, but other waiters may take the lock meanwhile.
    ///
    /// `is_synced` is whether the replica has had the data of the network since its start.
    pub(crate) fn begin(
        &mut self,
        cx: &mut Context,
        held: HeldName,
        inheritance: &Inheritance,
        data: DataWait,
        is_synced: bool,
    ) -> Time {
        debug_assert!(self.running.is_none(), "a name has two waits");

        // `patience` limits the wait itself. After an earlier wait that was in vain, a claim that
        // can do without the missing writes waits only while they make progress. A claim that
        // requires them waits in full again.
        let in_vain = self.ended.as_ref().filter(|ended| ended.inherited.missing().is_some());
        let patience = match in_vain {
            Some(ended) if !data.is_required => Patience::UsedUpFor(ended.inherited.lacks.clone()),
            _ => Patience::Full,
        };

        // A waiter that is not expected to begin soon must not hold up the others, so it keeps the
        // votes only to check whether the writes are here. That applies to such a second full wait,
        // and to the first wait of a replica that still fetches the whole store.
        let is_retry = in_vain.is_some() && data.is_required;
        let is_starting = !is_synced && self.ended.is_none();
        let grace = if is_retry || is_starting {
            GLANCE
        } else {
            // The period grows each time, because the holders that have passed this waiter may have
            // written more. Otherwise a waiter on a slow link would never begin. It also has time
            // for a `Poll` of all members, and for the distance of the seeds.
            let poll_time = if inheritance.may_need_poll() { ANSWER_TIME } else { Duration::ZERO };
            let period = GRACE.after(self.grace_periods);
            self.grace_periods += 1;
            period + poll_time + cx.quorum_allowance()
        };

        self.running = Some(Wait { token: held.token, last_token: inheritance.last_token });
        request(cx, held, inheritance, patience);
        cx.now() + grace
    }

    /// Handles the end of a wait, if it is the one that goes on.
    pub(crate) fn end(&mut self, now: Time, token: FencingToken, inherited: &Inherited) {
        if let Some(wait) = self.running.take_if(|wait| wait.token == token) {
            self.ended = Some(EndedWait { wait, inherited: inherited.clone(), at: now });
        }
    }

    /// Forgets all waits, because no claim needs them any more.
    pub(crate) fn reset(&mut self, cx: &mut Context) {
        if let Some(token) = std::mem::take(self).running() {
            cx.report(PeerEvent::NameAbandoned(token));
        }
    }
}

/// Requests the writes of the last holders. The outcome is passed to `PeerClaims::wait_ended`.
pub(super) fn request(
    cx: &mut Context,
    held: HeldName,
    inheritance: &Inheritance,
    patience: Patience,
) {
    let won = WonName { held, needed: inheritance.needed.clone(), gap: inheritance.gap, patience };
    cx.report(PeerEvent::NameWon(Box::new(won)));
}
