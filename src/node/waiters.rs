//! The callers in this process that wait for answers of its peer, and the subscribers to messages and
//! events.
//!
//! Each answer, message or event is sent only after the log lines about it are written. A program
//! that does not take its messages delays no other.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use super::claim_waiters::ClaimWaiters;
use super::inbox::Hosted;
use super::log::HostLog;
use super::recent::Recent;
use crate::clock::Clock;
use crate::proto::commands::{
    ConfiguredSeeds, Delivery, MemberEvent, PeerCommand, PeerReply, PublishError, ReplyTo,
};
use crate::proto::gossip::MessageId;
use crate::proto::gossip::topic::topic_of;
use crate::proto::kv::replica::{KeyChange, Reply};
use crate::proto::message::{Addr, Role};
use crate::proto::operator::OperatorReply;
use crate::proto::peer::PeerMachine;
use crate::proto::tags::TagMap;

/// A message for a program, or the number of messages that it has missed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Received {
    /// A message. Each one is delivered once, including those of the peer itself.
    Message(Delivery),
    /// The program was too slow. This many messages were left out before the next one.
    Missed(u64),
}

/// A program that takes messages, and the number that it has missed since its last one.
pub struct Subscriber {
    /// The topic of the messages. None for those without one.
    topic: Option<Arc<str>>,
    to: mpsc::Sender<Received>,
    missed: u64,
}

impl Subscriber {
    pub fn new(topic: Option<Arc<str>>, to: mpsc::Sender<Received>) -> Self {
        Self { topic, to, missed: 0 }
    }

    /// Gives the program a message, or counts it as missed. Returns false if the program is gone.
    fn offer(&mut self, delivery: &Delivery) -> bool {
        if self.missed > 0 && self.to.try_send(Received::Missed(self.missed)).is_ok() {
            self.missed = 0;
        }
        if self.missed > 0 || self.to.try_send(Received::Message(delivery.clone())).is_err() {
            self.missed += 1;
        }
        !self.to.is_closed()
    }
}

/// The result of publishing.
type Published = Result<MessageId, PublishError>;

/// Callers that wait for answers of a peer, by the token of their request, and the subscribers.
#[derive(Default)]
pub struct PeerWaiters {
    tokens_used: u64,
    pub published: HashMap<u64, oneshot::Sender<Published>>,
    pub stored: HashMap<u64, oneshot::Sender<Reply>>,
    pub operated: HashMap<u64, oneshot::Sender<OperatorReply>>,
    pub replied: HashMap<u64, oneshot::Sender<Result<Bytes, String>>>,
    pub claims: ClaimWaiters,
    pub subscribers: Vec<Subscriber>,
    /// The program that takes requests of other programs.
    pub calls: Option<mpsc::Sender<(ReplyTo, Addr, Bytes)>>,
    pub watchers: Vec<mpsc::UnboundedSender<MemberEvent>>,
    pub tag_watchers: Vec<mpsc::UnboundedSender<(Addr, TagMap)>>,
    /// The latest changes of the store, since it was first followed.
    pub(super) changes: Option<Recent<KeyChange>>,
}

impl PeerWaiters {
    /// A token for the next request.
    pub fn next_token(&mut self) -> u64 {
        self.tokens_used += 1;
        self.tokens_used
    }
}

/// Answers the caller that waits for this token, after the log was written.
fn answer<T>(
    waiting: &mut HashMap<u64, oneshot::Sender<T>>,
    log: &mut HostLog,
    token: u64,
    with: T,
) {
    if let Some(waiting) = waiting.remove(&token) {
        log.flush();
        let _ = waiting.send(with);
    }
}

/// Sends events to those that watch the members, but none about `but`.
fn notify_watchers(
    watchers: &mut Vec<mpsc::UnboundedSender<MemberEvent>>,
    log: &mut HostLog,
    events: &[MemberEvent],
    but: Option<Addr>,
) {
    if !watchers.is_empty() {
        log.flush();
    }
    watchers.retain(|watcher| {
        let mut events = events.iter().filter(|event| but.is_none() || event.peer() != but);
        events.all(|event| watcher.send(event.clone()).is_ok())
    });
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
    }

    fn on_reply(waiting: &mut PeerWaiters, log: &mut HostLog, reply: PeerReply) {
        match reply {
            PeerReply::Published { token, result } => {
                answer(&mut waiting.published, log, token, result);
            }
            PeerReply::Stored { token, reply } => answer(&mut waiting.stored, log, token, reply),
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
                waiting.claims.answer(token, result);
            }
            PeerReply::ClaimLost { name, token } => {
                log.flush();
                waiting.claims.lost(name, token);
            }
            PeerReply::Claims { token, claims } => waiting.claims.found(token, claims),
            PeerReply::Operated { token, outcome } => {
                answer(&mut waiting.operated, log, token, outcome);
            }
            PeerReply::Deliver(delivery) => {
                if !waiting.subscribers.is_empty() {
                    log.flush();
                }
                let Some((topic, payload)) = topic_of(&delivery.gossip.payload) else {
                    waiting.subscribers.retain_mut(|it| it.topic.is_some() || it.offer(&delivery));
                    return;
                };
                let mut delivery = delivery.clone();
                delivery.gossip.payload = payload;
                let wants = |it: &Subscriber| it.topic.as_deref() == Some(topic);
                waiting.subscribers.retain_mut(|it| !wants(it) || it.offer(&delivery));
            }
            PeerReply::Replied { token, result } => {
                answer(&mut waiting.replied, log, token, result)
            }
            PeerReply::Called { reply_to, from, payload } => {
                // If the application's queue is full, the request is dropped and its sender times out.
                let _ = waiting.calls.as_ref().map(|to| to.try_send((reply_to, from, payload)));
            }
            PeerReply::Tagged(member, tags) => {
                waiting.tag_watchers.retain(|watcher| watcher.send((member, tags.clone())).is_ok());
            }
            PeerReply::Member(event) => notify_watchers(&mut waiting.watchers, log, &[event], None),
            PeerReply::Members { events, but } => {
                notify_watchers(&mut waiting.watchers, log, &events, Some(but));
            }
        }
    }
}
