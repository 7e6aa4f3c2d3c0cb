//! The callers in this process that wait for answers of its peer, and the subscribers to messages and
//! events.
//!
//! Each answer, message or event is sent only after the log lines about it are written. A program
//! that does not take its messages delays no other.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, oneshot, watch};

use super::backlog::{ChangeBacklog, MessageBacklog};
use super::claim_waiters::ClaimWaiters;
use super::inbox::Hosted;
use super::log::HostLog;
use super::recent::Recent;
use super::request_id::RequestId;
use super::request_queue::{QUERY_MARK, RequestQueue};
use super::subscription::Subscribers;
use crate::clock::Clock;
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::kv::request::{KeyChange, Reply};
use crate::proto::machine::commands::{
    ConfiguredSeeds, MemberEvent, PeerCommand, PeerReply, PublishError,
};
use crate::proto::machine::operator::OperatorReply;
use crate::proto::membership::tags::TagMap;
use crate::proto::message::Role;
use crate::proto::message::id::MessageId;
use crate::proto::message::topic::topic_of;
use crate::proto::peer::PeerMachine;

/// The result of publishing.
type Published = Result<MessageId, PublishError>;

/// Callers that wait for answers of a peer, by their request, and the subscribers.
#[derive(Default)]
pub struct PeerWaiters {
    requests_made: u64,
    pub published: HashMap<RequestId, oneshot::Sender<Published>>,
    /// Payloads that were posted and wait for room, each with its share of their bound.
    pub posted: VecDeque<(Bytes, OwnedSemaphorePermit)>,
    pub stored: HashMap<RequestId, oneshot::Sender<Reply>>,
    pub operated: HashMap<RequestId, oneshot::Sender<OperatorReply>>,
    pub replied: HashMap<RequestId, oneshot::Sender<Result<Bytes, String>>>,
    pub claims: ClaimWaiters,
    pub subscribers: Subscribers<MessageBacklog>,
    /// Number of messages that the peer has missed, as far as the subscribers know.
    missed: u64,
    /// The program that takes requests of other programs.
    pub calls: Option<RequestQueue>,
    /// The part of the HTTP API that takes queries.
    pub queries: Option<RequestQueue>,
    /// Wakes the streams that read messages from the peer's list.
    pub arrivals: watch::Sender<()>,
    #[cfg(feature = "http")]
    pub(super) tag_keeper: std::sync::Arc<tokio::sync::Mutex<super::tag_keeper::TagKeeper>>,
    pub watchers: Subscribers<ChangeBacklog<MemberEvent>>,
    pub tag_watchers: Subscribers<ChangeBacklog<(Addr, TagMap)>>,
    /// The latest changes of the store, since it was first followed.
    pub(super) changes: Option<Recent<KeyChange>>,
}

impl PeerWaiters {
    fn wake_streams(&self) {
        if self.arrivals.receiver_count() > 0 {
            self.arrivals.send_replace(());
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
    waiting: &mut HashMap<RequestId, oneshot::Sender<T>>,
    log: &mut HostLog,
    request: RequestId,
    with: T,
) {
    if let Some(waiting) = waiting.remove(&request) {
        log.flush();
        let _ = waiting.send(with);
    }
}

/// Sends events to those that watch the members, but none about `but`.
fn notify_watchers(
    watchers: &Subscribers<ChangeBacklog<MemberEvent>>,
    log: &mut HostLog,
    events: &[MemberEvent],
    but: Option<Addr>,
) {
    if !watchers.is_empty() {
        log.flush();
        let events = events.iter().filter(|event| but.is_none() || event.peer() != but);
        events.for_each(|event| watchers.send(None, event));
    }
}

impl Hosted for PeerMachine {
    const ROLE: Role = Role::Peer;
    type Waiters = PeerWaiters;

    fn stop() -> PeerCommand {
        PeerCommand::Leave
    }

    fn configure(read: ConfiguredSeeds) -> PeerCommand {
        PeerCommand::Configure(read)
    }

    fn before_effects(&mut self, waiting: &mut PeerWaiters, clock: Clock) {
        while let Some(renewal) = self.take_claim_renewal() {
            waiting.claims.renewed(clock, renewal);
        }
        let missed = self.rumors().missed() - waiting.missed;
        if missed > 0 {
            waiting.missed += missed;
            waiting.wake_streams();
            waiting.subscribers.update_all(|backlog| backlog.add_missed(missed));
        }
    }

    fn has_deferred(waiting: &PeerWaiters) -> bool {
        !waiting.posted.is_empty()
    }

    fn take_deferred(&self, waiting: &mut PeerWaiters, now: Time) -> Option<PeerCommand> {
        waiting.posted.front().filter(|(payload, _)| self.can_publish(now, payload.len()))?;
        let (payload, _) = waiting.posted.pop_front()?;
        Some(PeerCommand::Publish { token: waiting.next_request().0, payload })
    }

    fn on_reply(waiting: &mut PeerWaiters, log: &mut HostLog, reply: PeerReply) {
        match reply {
            PeerReply::Published { token, result } => {
                answer(&mut waiting.published, log, RequestId(token), result);
            }
            PeerReply::Stored { token, reply } => {
                answer(&mut waiting.stored, log, RequestId(token), reply)
            }
            PeerReply::Changed { changes, missed } => {
                if let Some(kept) = &waiting.changes {
                    log.flush();
                    kept.skip(missed);
                    for change in changes {
                        let bytes = change.size();
                        kept.add(change, bytes);
                    }
                }
            }
            PeerReply::Claimed { token, result } => {
                log.flush();
                waiting.claims.answer(RequestId(token), result);
            }
            PeerReply::ClaimLost { name, token } => {
                log.flush();
                waiting.claims.lost(name, token);
            }
            PeerReply::Claims { token, claims } => waiting.claims.found(RequestId(token), claims),
            PeerReply::Operated { token, outcome } => {
                answer(&mut waiting.operated, log, RequestId(token), outcome);
            }
            PeerReply::Deliver(_) if waiting.subscribers.is_empty() => waiting.wake_streams(),
            PeerReply::Deliver(mut delivery) => {
                waiting.wake_streams();
                log.flush();
                let whole = delivery.gossip.payload.clone();
                let topic = topic_of(&whole).map(|(topic, payload)| {
                    delivery.gossip.payload = payload;
                    topic
                });
                waiting.subscribers.send(topic, &delivery);
            }
            PeerReply::Replied { token, result } => {
                answer(&mut waiting.replied, log, RequestId(token), result)
            }
            PeerReply::Called { reply_to, from, payload } => {
                let is_query = payload.starts_with(QUERY_MARK);
                if let Some(queue) = if is_query { &waiting.queries } else { &waiting.calls } {
                    queue.offer(reply_to, from, payload);
                }
            }
            PeerReply::Tagged(member, tags) => waiting.tag_watchers.send(None, &(member, tags)),
            PeerReply::Member(event) => notify_watchers(&waiting.watchers, log, &[event], None),
            PeerReply::Members { events, but } => {
                notify_watchers(&waiting.watchers, log, &events, Some(but));
            }
        }
    }
}
