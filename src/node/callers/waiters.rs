//! The callers in this process that wait for answers of its peer, and the subscribers to messages
//! and events.
//!
//! Each answer, message or event is sent only after the log lines about it are written. A program
//! that does not take its messages delays no other.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::oneshot;

use super::claim_waiters::ClaimWaiters;
use super::history::History;
use super::mailbox::{Clocks, Mailbox};
use super::publish_line::{Accepted, PublishLine, Waiting};
use super::recent::Recent;
use super::request_queue::{self, RequestQueue};
use super::subscription::Subscribers;
#[cfg(feature = "http")]
use super::wakers::Wakers;
use crate::clock::Clock;
use crate::node::host::inbox::Hosted;
use crate::node::host::log::HostLog;
use crate::node::library::members::MemberValues;
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::base::timers::earliest;
use crate::proto::kv::request::{KeyChange, Reply};
use crate::proto::machine::RequestId;
use crate::proto::machine::calls::{CallError, CallReply};
use crate::proto::machine::commands::{LeaveReport, MemberEvent, PeerCommand, ToHost};
use crate::proto::machine::delivery::Delivered;
use crate::proto::machine::event::{Event, Severity};
use crate::proto::machine::members::MemberDiff;
use crate::proto::machine::network::Network;
use crate::proto::machine::operator::OperatorReply;
use crate::proto::membership::tags::TagMap;
use crate::proto::message::Role;
use crate::proto::message::call::CallKind;
use crate::proto::peer::PeerMachine;

/// Callers that wait for answers of a peer, by their request, and the subscribers.
#[derive(Default)]
pub struct PeerWaiters {
    requests_made: u64,
    /// The publishers that wait until the peer has room.
    pub(in crate::node) publishers: PublishLine,
    /// Whether the peer has got the command to stop, so that no publisher joins the line.
    pub is_stopping: bool,
    pub left: Option<oneshot::Sender<LeaveReport>>,
    pub stored: BTreeMap<RequestId, oneshot::Sender<Reply>>,
    pub operated: BTreeMap<RequestId, oneshot::Sender<OperatorReply>>,
    pub replied: BTreeMap<RequestId, oneshot::Sender<Result<request_queue::Reply, CallError>>>,
    pub claims: ClaimWaiters,
    /// The messages that subscribers have not read.
    pub mailbox: Mailbox,
    pub(in crate::node) history: History,
    /// The time at which the peer was ready for the first time.
    pub ready_since: Option<Time>,
    pub(in crate::node) member_values: MemberValues,
    /// The start of each subscriber that wants only new messages. Its entry ends with the
    /// subscriber.
    new_subscribers: Vec<(Time, Weak<()>)>,
    /// The earliest of those times, until the machine has got it.
    new_since: Option<Time>,
    /// The program that takes requests of other programs.
    calls: Option<RequestQueue>,
    /// The part of the HTTP API that takes queries.
    queries: Option<RequestQueue>,
    /// The one value that all routers of the HTTP API share.
    #[cfg(feature = "http")]
    pub of_routers: Option<Box<dyn std::any::Any + Send>>,
    /// Number of registrations and of changes of links so far.
    pub own_events: u64,
    /// Wakes the streams that read `changes`.
    #[cfg(feature = "http")]
    pub change_streams: Wakers,
    pub(in crate::node) tag_keeper: Arc<tokio::sync::Mutex<super::tag_keeper::TagKeeper>>,
    pub watchers: Subscribers<MemberEvent>,
    pub tag_watchers: Subscribers<(Addr, TagMap)>,
    #[cfg(feature = "http")]
    pub diff_watchers: Subscribers<Arc<MemberDiff>>,
    /// The latest changes of the store, since it was first followed.
    pub(in crate::node) changes: Option<Recent<KeyChange>>,
}

impl PeerWaiters {
    /// Registers a subscriber that wants the messages from `began` on, so that those do not wait
    /// for earlier ones. The subscriber counts until the result is dropped.
    pub(crate) fn add_new_subscriber(&mut self, began: Time) -> Arc<()> {
        let subscriber = Arc::new(());
        self.new_subscribers.retain(|(_, subscriber)| subscriber.strong_count() > 0);
        self.new_subscribers.push((began, Arc::downgrade(&subscriber)));
        self.new_since = self.new_subscribers.iter().map(|(began, _)| *began).min();
        subscriber
    }

    /// The queue for the direct requests of this kind.
    pub(crate) fn queue_of(&mut self, kind: CallKind) -> &mut Option<RequestQueue> {
        match kind {
            CallKind::Program => &mut self.calls,
            CallKind::Query => &mut self.queries,
        }
    }

    /// Numbers a new request.
    pub fn next_request(&mut self) -> RequestId {
        self.requests_made += 1;
        RequestId(self.requests_made)
    }
}

/// Answers the caller that waits for this request, after the log was written.
fn answer<T>(
    waiting: &mut BTreeMap<RequestId, oneshot::Sender<T>>,
    log: &mut HostLog,
    request: RequestId,
    with: T,
) {
    if let Some(waiting) = waiting.remove(&request) {
        log.flush();
        let _ = waiting.send(with);
    }
}

/// Sends a change of a member to each kind of subscriber.
fn notify_watchers(waiting: &PeerWaiters, diff: &Arc<MemberDiff>) {
    for event in diff.events() {
        waiting.watchers.send(&event);
    }
    if diff.before.tags != diff.after.tags {
        waiting.tag_watchers.send(&(diff.address, diff.after.tags.clone()));
    }
    #[cfg(feature = "http")]
    waiting.diff_watchers.send(diff);
}

impl Hosted for PeerMachine {
    const ROLE: Role = Role::Peer;
    type Waiters = PeerWaiters;

    fn stop(waiting: &mut PeerWaiters) -> PeerCommand {
        waiting.is_stopping = true;
        PeerCommand::Leave { posted: waiting.publishers.keep_only_posted() }
    }

    fn network(&self) -> &Network {
        PeerMachine::network(self)
    }

    fn suspect_timeout(&self) -> Duration {
        PeerMachine::suspect_timeout(self)
    }

    fn wake_for_callers(waiting: &PeerWaiters, now: Time) -> Option<Time> {
        let for_publishers = waiting.publishers.wake_at(now);
        earliest([for_publishers, waiting.member_values.wake_at(), waiting.mailbox.wake_at()])
    }

    fn before_look(&self) -> Option<PeerCommand> {
        self.has_open_batch().then_some(PeerCommand::SendBatch)
    }

    fn end_turn(&self, waiting: &mut PeerWaiters, log: &mut HostLog, now: Time) {
        if waiting.ready_since.is_none() && self.is_ready() {
            waiting.ready_since = Some(now);
        }
        waiting.member_values.end_turn(self, now, waiting.ready_since.is_some());

        let is_warning_due = waiting.mailbox.end_turn(Clocks { now, wall: self.by_wall(now) });
        if is_warning_due {
            let advice =
                "it misses messages; let it read faster, or follow fewer topics".to_owned();
            let keys = vec![("advice", advice)];
            log.push(Event::Note {
                severity: Severity::Warn,
                what: "subscriber too far behind",
                keys,
            });
            log.flush();
        }
    }

    /// Returns the next command that the callers have left for the machine: first a new start time
    /// of the subscribers, and then the payloads of the next publisher, if the peer has room.
    fn take_deferred(&self, waiting: &mut PeerWaiters, now: Time) -> Option<PeerCommand> {
        if let Some(time) = waiting.new_since.take() {
            return Some(PeerCommand::NewSince(time));
        }

        let fits = |next: &Waiting| self.can_publish(now, &next.payloads, next.is_ordered);
        let publisher = waiting.publishers.serve_next(now, &fits)?;
        let payloads = std::mem::take(&mut publisher.payloads);
        let is_ordered = publisher.is_ordered;
        Some(PeerCommand::PublishAll { request: waiting.next_request(), payloads, is_ordered })
    }

    /// Passes an output of the machine to the caller that waits for it, or to the subscribers of
    /// its kind. Most arms flush the log first, so that it has an event before a program sees it.
    /// Those for `Called`, `Left` and `Missed` do not.
    fn on_reply(waiting: &mut PeerWaiters, log: &mut HostLog, clock: Clock, reply: ToHost) {
        match reply {
            // The host publishes with `PublishAll`.
            ToHost::Published { .. } => {}
            ToHost::Stored { token, reply } => {
                answer(&mut waiting.stored, log, RequestId(token), reply)
            }
            ToHost::Operated { token, outcome } => {
                answer(&mut waiting.operated, log, RequestId(token), outcome)
            }
            ToHost::Changed { changes, missed } => add_changes(waiting, log, changes, missed),
            ToHost::Registered => notify_of_own(waiting, log, &MemberEvent::Registered),
            ToHost::Neighbour { peer, is_up } => {
                notify_of_own(waiting, log, &MemberEvent::of_link(peer, is_up))
            }
            ToHost::Claim(reply) => waiting.claims.on_reply(log, clock, reply),
            ToHost::Call(CallReply::Ended { request, result, is_incomplete }) => {
                let result = result.map(|payload| request_queue::Reply { payload, is_incomplete });
                answer(&mut waiting.replied, log, request, result);
            }
            ToHost::Call(CallReply::Called { reply_to, from, kind, payload, is_incomplete }) => {
                if let Some(queue) = waiting.queue_of(kind) {
                    queue.offer(reply_to, from, payload, is_incomplete);
                }
            }
            ToHost::Accepted { ids, rest, left, .. } => {
                if waiting.publishers.is_result_awaited() {
                    log.flush();
                }
                waiting.publishers.on_accepted(clock.now(), Accepted { ids, rest }, left);
            }
            ToHost::Left(report) => {
                if let Some(left) = waiting.left.take() {
                    let _ = left.send(report);
                }
            }
            ToHost::Delivered(delivered) => deliver(waiting, log, &delivered),
            ToHost::Member(diff) => {
                log.flush();
                waiting.member_values.apply(clock.now(), &diff);
                notify_watchers(waiting, &diff);
            }
            ToHost::Missed(count) => waiting.mailbox.add_unfetched(count),
        }
    }
}

/// Passes a delivered message to its subscribers. The log is flushed first, so that it has the
/// delivery before a program sees it.
fn deliver(waiting: &mut PeerWaiters, log: &mut HostLog, delivered: &Delivered) {
    if waiting.mailbox.is_used() {
        log.flush();
    }
    waiting.mailbox.add(delivered);
}

/// Passes the changes of one step of the store to its followers, or else a gap of `missed` changes.
fn add_changes(waiting: &mut PeerWaiters, log: &mut HostLog, changes: Vec<KeyChange>, missed: u64) {
    let Some(kept) = &waiting.changes else { return };
    log.flush();

    if missed > 0 {
        kept.skip(missed);
        #[cfg(feature = "http")]
        waiting.change_streams.add_gap(kept.next());
        return;
    }

    // The streams are woken only once the whole step can be read.
    let sizes: Vec<usize> = changes.iter().map(KeyChange::size).collect();
    #[cfg(feature = "http")]
    let keys: Vec<(u64, Arc<str>)> =
        (kept.next()..).zip(changes.iter().map(|change| Arc::clone(&change.key))).collect();
    kept.add_step(changes.into_iter().zip(sizes.iter().copied()));

    #[cfg(feature = "http")]
    for ((number, key), bytes) in keys.into_iter().zip(sizes) {
        waiting.change_streams.add_change(&key, number + 1, bytes);
    }
}

/// Passes an event about this peer itself or its links to the subscribers.
fn notify_of_own(waiting: &mut PeerWaiters, log: &mut HostLog, event: &MemberEvent) {
    waiting.own_events += 1;
    if !waiting.watchers.is_empty() {
        log.flush();
        waiting.watchers.send(event);
    }
}
