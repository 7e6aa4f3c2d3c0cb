//! Requests for the data of another peer: a key, all keys, its writes, or when a message arrived.
//! Operators send them, and so does the replica of a starting peer.
//!
//! Each request has a connection of its own, so that it does not wait behind other messages. The
//! connection ends with the answer. Memory for answers is bounded.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::connections::{Dial, Session};
use super::context::Context;
use super::event::PeerEvent;
use crate::proto::base::address::Addr;
use crate::proto::base::frames::{frames, with_more};
use crate::proto::base::time::Time;
use crate::proto::base::timers::Timers;
use crate::proto::gossip::list::MessageList;
use crate::proto::kv::durability::DeferredAction;
use crate::proto::kv::message::FRAME;
use crate::proto::kv::replica::Replication;
use crate::proto::kv::write::Version;
use crate::proto::machine::operator::{Arrival, Holding, OperatorReply, Topic};
use crate::proto::machine::turn::PeerTurn;
use crate::proto::machine::{Conn, OpenResult, RequestId};
use crate::proto::message::id::MessageId;
use crate::proto::message::{Breach, Inspection, Message, Purpose, Refused};

/// Maximum number of outgoing requests in flight. Each has a connection.
const MAX_QUESTIONS: usize = 1_024;
/// Maximum number of incoming requests in flight. Every starting peer sends some, and many peers
/// may start together.
const MAX_INQUIRERS: usize = 1_024;
/// Maximum number of keys in one answer. The whole answer is kept until it is complete.
const MAX_KEYS: usize = 1 << 20;
/// Maximum number of versions in one answer. It is many times what one key may have.
const MAX_VERSIONS: usize = 4_096;
/// Timeout for a request to another peer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// First number of this peer's own requests. Those of operators count from 1, so they do not
/// collide.
const OWN_QUESTIONS: u64 = 1 << 63;

/// The data of another peer, or the reason why it is unknown.
type InspectionResult = Result<Holding, String>;

/// A question to another peer.
#[derive(Debug)]
struct Question {
    conn: Conn,
    to: Addr,
    topic: Topic,
    /// The parts of the answer that have arrived.
    keys: Vec<Arc<str>>,
    versions: Vec<Version>,
}

impl Question {
    /// Adds a part of the answer. Returns the answer once it is complete, and None while `more`
    /// parts follow. A message that does not answer this request is a breach, and so is an answer
    /// beyond the limits.
    fn add(&mut self, message: Inspection) -> Result<Option<InspectionResult>, Breach> {
        match (message, &self.topic) {
            (Inspection::Versions { versions, more }, Topic::Key(_)) => {
                // A value is named by its hash, the cid. A mismatch ends the question with an
                // error.
                if versions.iter().any(|version| version.value.check().is_err()) {
                    let what = "it showed a version whose cid does not match its value";
                    return Ok(Some(Err(what.to_owned())));
                }
                if self.versions.len() + versions.len() > MAX_VERSIONS {
                    return Err(Breach);
                }

                self.versions.extend(versions);
                if more {
                    return Ok(None);
                }
                Ok(Some(Ok(Holding::Versions(std::mem::take(&mut self.versions)))))
            }
            (Inspection::Keys { keys, more }, Topic::Keys) => {
                if self.keys.len() + keys.len() > MAX_KEYS {
                    return Err(Breach);
                }

                self.keys.extend(keys);
                if more {
                    return Ok(None);
                }
                Ok(Some(Ok(Holding::Keys(std::mem::take(&mut self.keys)))))
            }
            (Inspection::Writes(seen), Topic::Writes) if seen.is_sane() => {
                Ok(Some(Ok(Holding::Writes(seen))))
            }
            (Inspection::Arrival { received, now }, Topic::Message(_)) => {
                let received = received.map(Time::from_micros);
                let now = Time::from_micros(now);
                Ok(Some(Ok(Holding::Arrival(Arrival { received, now }))))
            }
            // All variants are listed, so that a new one does not compile until it is added here.
            (
                Inspection::Versions { .. }
                | Inspection::Keys { .. }
                | Inspection::Writes(_)
                | Inspection::Arrival { .. }
                | Inspection::Ask(_)
                | Inspection::AskWrites
                | Inspection::AskArrival(_),
                _,
            ) => Err(Breach),
        }
    }
}

/// The open questions, by the command that waits for each.
#[derive(Debug, Default)]
pub(super) struct Inspector {
    open: BTreeMap<RequestId, Question>,
    deadlines: Timers<RequestId>,
    own_questions: u64,
}

impl Inspector {
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.deadlines.next()
    }

    /// Ends the question whose deadline is first.
    pub(crate) fn wake(&mut self, cx: &mut Context) {
        if let Some((_, command)) = self.deadlines.due(cx.now()) {
            cx.turn().timed_out("answer to a question");
            self.failed(cx, command, "no answer in time");
        }
    }

    /// Sends an operator's question to another peer. Returns false if too many are open.
    pub(crate) fn ask(
        &mut self,
        cx: &mut Context,
        command: RequestId,
        to: Addr,
        topic: Topic,
    ) -> bool {
        if self.open.len() >= MAX_QUESTIONS {
            return false;
        }

        let conn = cx.dial(to, Purpose::Ask, Dial::Question { to, command });
        let question = Question { conn, to, topic, keys: Vec::new(), versions: Vec::new() };
        self.open.insert(command, question);
        self.deadlines.set(command, cx.now() + ANSWER_TIMEOUT + cx.limits.allowance(&to));
        true
    }

    /// Requests a replica's context for this peer itself.
    pub(crate) fn ask_replica(&mut self, cx: &mut Context, to: Addr) {
        self.own_questions += 1;
        let command = RequestId(OWN_QUESTIONS + self.own_questions);
        if !self.ask(cx, command, to, Topic::Writes) {
            cx.report(PeerEvent::ReplicaAnswered { peer: to, answer: None });
        }
    }

    /// Handles the result of dialling a peer for a question: sends the question, or ends it with
    /// the error.
    pub(crate) fn dial_ended(
        &mut self,
        cx: &mut Context,
        conn: Conn,
        to: Addr,
        command: RequestId,
        result: OpenResult,
    ) {
        match (result, self.open.get(&command)) {
            (Ok(_), Some(question)) => {
                let message: Message = match &question.topic {
                    Topic::Keys => Inspection::Ask(None).into(),
                    Topic::Key(key) => Inspection::Ask(Some(key.clone())).into(),
                    Topic::Writes => Inspection::AskWrites.into(),
                    Topic::Message(id) => Inspection::AskArrival(id.0).into(),
                };
                cx.connections.insert(conn, Session::QuestionSent { to, command });
                cx.turn().send(conn, message);
            }
            // The question has ended during the dial.
            (Ok(_), None) => cx.turn().close(conn),
            (Err(error), _) => self.end(cx, command, Err(error.to_string())),
        }
    }

    /// Handles one part of the answer to a request.
    pub(crate) fn answer_received(
        &mut self,
        cx: &mut Context,
        command: RequestId,
        message: Inspection,
    ) -> Result<(), Breach> {
        let question = self.open.get_mut(&command).ok_or(Breach)?;
        if let Some(answer) = question.add(message)? {
            self.end(cx, command, answer);
        }
        Ok(())
    }

    /// Ends a request that gets no answer.
    pub(crate) fn failed(&mut self, cx: &mut Context, command: RequestId, why: &str) {
        self.end(cx, command, Err(why.to_owned()));
    }

    /// Ends a question, closes its connection, and passes the answer to whatever has asked: an
    /// operator, or this peer's own replica.
    fn end(&mut self, cx: &mut Context, command: RequestId, answer: InspectionResult) {
        self.deadlines.cancel(&command);
        let Some(Question { conn, to, .. }) = self.open.remove(&command) else { return };

        // The connection may be open, or still being dialled.
        cx.connections.remove(conn);
        cx.connections.end_dial(conn);
        cx.turn().close(conn);

        let is_of_operator = command.0 < OWN_QUESTIONS;
        if is_of_operator {
            cx.turn().operated(command.0, OperatorReply::Asked(answer));
            return;
        }

        let answer = match answer {
            Ok(Holding::Writes(writes)) => Some(writes),
            _ => None,
        };
        cx.report(PeerEvent::ReplicaAnswered { peer: to, answer });
    }
}

/// Returns why this peer refuses a request for its data.
pub(super) fn objection(cx: &Context) -> Option<Refused> {
    if cx.own.is_leaving() {
        return Some(Refused::Leaving);
    }

    let open =
        cx.connections.matching(|session| matches!(session, Session::QuestionReceived { .. }));
    (open.len() >= MAX_INQUIRERS).then_some(Refused::Full)
}

/// Reads the local data that `topic` requests.
pub(super) fn holding(
    now: Time,
    topic: Topic,
    replica: &Replication,
    list: &MessageList,
) -> Holding {
    let store = replica.store();
    match topic {
        Topic::Keys => Holding::Keys(store.keys().cloned().collect()),
        Topic::Key(key) => Holding::Versions(store.get(&key).to_vec()),
        Topic::Writes => Holding::Writes(store.context().clone()),
        Topic::Message(id) => {
            let received = list.find(&id).map(|(entry, _)| entry.received());
            Holding::Arrival(Arrival { received, now })
        }
    }
}

/// Answers another peer's request for data. Any other message is a breach.
pub(super) fn question_received(
    cx: &mut Context,
    replica: &mut Replication,
    list: &MessageList,
    conn: Conn,
    message: Inspection,
) -> Result<(), Breach> {
    let topic = match message {
        Inspection::Ask(None) => Topic::Keys,
        Inspection::Ask(Some(key)) => Topic::Key(key),
        Inspection::AskWrites => Topic::Writes,
        Inspection::AskArrival(id) => Topic::Message(MessageId(id)),
        Inspection::Versions { .. }
        | Inspection::Keys { .. }
        | Inspection::Writes(_)
        | Inspection::Arrival { .. } => return Err(Breach),
    };

    // The connection serves one request, so its session ends now. It is closed after the answer,
    // which may be long.
    cx.connections.remove(conn);
    answer(&mut cx.turn(), replica, list, conn, topic);
    Ok(())
}

/// Sends the requested data, and closes the connection. A long list is split into frames.
fn answer(
    turn: &mut PeerTurn<'_>,
    replica: &mut Replication,
    list: &MessageList,
    conn: Conn,
    topic: Topic,
) {
    let store = replica.store();
    let messages: Vec<Inspection> = match topic {
        Topic::Keys => return replica.send_keys(turn, conn),
        Topic::Key(key) => with_more(frames(store.get(&key).to_vec(), FRAME, Version::size))
            .map(|(versions, more)| Inspection::Versions { versions, more })
            .collect(),
        // This answer does not wait for the disk: a silent member would make each grant after a
        // lost holder incomplete.
        Topic::Writes => {
            turn.send(conn, Inspection::Writes(replica.disk.deliverable(store.context())));
            return turn.close(conn);
        }
        Topic::Message(id) => {
            let received = list.find(&id).map(|(entry, _)| entry.received().micros());
            vec![Inspection::Arrival { received, now: turn.now.micros() }]
        }
    };

    // The answer may show writes that a crash could still undo, so it waits for the disk.
    for message in messages {
        replica.disk.when_durable(turn, DeferredAction::Show(conn, message.into()));
    }
    replica.disk.when_durable(turn, DeferredAction::Close(conn));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn question(topic: Topic) -> Question {
        let (keys, versions) = (Vec::new(), Vec::new());
        Question { conn: 2, to: ([127, 0, 0, 1], 6000).into(), topic, keys, versions }
    }

    #[test]
    fn an_answer_ends_with_its_last_frame_and_must_match_the_request() {
        let mut keys = question(Topic::Keys);
        let frame = |more| Inspection::Keys { keys: vec!["k".into()], more };
        assert_eq!(keys.add(frame(true)), Ok(None));
        let all = Holding::Keys(vec!["k".into(), "k".into()]);
        assert_eq!(keys.add(frame(false)), Ok(Some(Ok(all))));
        let versions = Inspection::Versions { versions: Vec::new(), more: false };
        assert_eq!(keys.add(versions), Err(Breach), "the question was about keys");
        let mut message = question(Topic::Message(MessageId([7; 32])));
        assert_eq!(message.add(frame(false)), Err(Breach), "the question was about a message");
        let arrival = Arrival { received: None, now: Time::from_micros(5) };
        let answer = message.add(Inspection::Arrival { received: None, now: 5 });
        assert_eq!(answer, Ok(Some(Ok(Holding::Arrival(arrival)))));
    }
}
