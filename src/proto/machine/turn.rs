//! One turn of a machine, in which it handles one input: the time, and the effects that it has
//! requested so far.

use std::convert::Infallible;

use super::Conn;
use super::commands::{SeedChange, ToHost};
use super::event::{Event, Severity};
use super::interface::{DialLimits, Effect};
use super::operator::OperatorReply;
use crate::proto::base::address::Addr;
use crate::proto::base::limits::Limit;
use crate::proto::base::time::Time;
use crate::proto::kv::request::{KeyChange, Reply, StoreChange};
use crate::proto::message::{Answer, Envelope, Hello, Refusal, Refused, Response, Welcome};

/// A *turn*, in which a machine handles one input. The machine has replies `R` and durable changes
/// `K`.
pub(crate) struct Turn<'a, R, K> {
    pub now: Time,
    /// By how much the wall clock is ahead of `now`, in microseconds.
    pub ahead: i64,
    pub effects: &'a mut Vec<Effect<R, K>>,
}

/// A turn of a peer.
pub(crate) type PeerTurn<'a> = Turn<'a, ToHost, StoreChange>;

/// A turn of a seed. A seed has no replies, because it answers only over its links.
pub(crate) type SeedTurn<'a> = Turn<'a, Infallible, SeedChange>;

impl<R, K> Turn<'_, R, K> {
    /// The wall clock. It can jump backwards, so no timer uses it.
    pub(crate) fn wall(&self) -> Time {
        self.now.shifted(self.ahead)
    }

    pub(crate) fn send(&mut self, conn: Conn, message: impl Into<Envelope>) {
        self.effects.push(Effect::Send { conn, message: message.into() });
    }

    /// Sends one message over several connections. Does nothing if there are none.
    pub(crate) fn send_many(&mut self, conns: Vec<Conn>, message: impl Into<Envelope>) {
        match conns[..] {
            [] => {}
            [conn] => self.send(conn, message),
            _ => self.effects.push(Effect::SendMany { conns, message: message.into() }),
        }
    }

    /// Opens a connection, and adds the time to the hello.
    pub(crate) fn open(&mut self, conn: Conn, to: Addr, mut hello: Hello, limits: DialLimits) {
        hello.clock = self.wall().millis();
        self.effects.push(Effect::Open { conn, to, hello, limits });
    }

    pub(crate) fn close(&mut self, conn: Conn) {
        self.effects.push(Effect::Close { conn });
    }

    /// Closes a connection because of a message that is not allowed there. `from` is the process at
    /// the other end, if that is known.
    pub(crate) fn close_for_breach(&mut self, conn: Conn, from: Option<Addr>) {
        let from = from.map(|from| ("from", from.to_string()));
        let reason = ("reason", "message not allowed on this link".to_owned());
        self.note(Severity::Warn, "link closed", from.into_iter().chain([reason]).collect());
        self.close(conn);
    }

    /// Accepts a caller, and adds the time to the welcome.
    pub(crate) fn welcome(&mut self, conn: Conn, mut welcome: Welcome) {
        welcome.clock = self.wall().millis();
        self.respond(conn, Answer::Welcome(welcome).into());
    }

    pub(crate) fn refuse(&mut self, conn: Conn, reason: Refused, others: Vec<Addr>) {
        self.respond(conn, Answer::Refused(Refusal { reason, others }).into());
    }

    pub(crate) fn respond(&mut self, conn: Conn, answer: Response) {
        self.effects.push(Effect::Answer { conn, answer });
    }

    /// Makes changes durable. `Input::Persisted` repeats the number of the batch.
    pub(crate) fn persist(&mut self, batch: u64, changes: Vec<K>) {
        self.effects.push(Effect::Persist { batch, changes });
    }

    /// Reports that the machine has nothing more to do.
    pub(crate) fn stopped(&mut self) {
        self.effects.push(Effect::Stopped);
    }

    pub(crate) fn log(&mut self, event: Event) {
        self.effects.push(Effect::Log(event));
    }

    /// Reports that something was dropped because of a limit. `from` is the sender, if known.
    pub(crate) fn over_limit(&mut self, limit: Limit, from: Option<Addr>) {
        self.over_limit_times(limit, from, 1);
    }

    /// Reports that several things were dropped because of the same limit.
    pub(crate) fn over_limit_times(&mut self, limit: Limit, from: Option<Addr>, times: u64) {
        if times > 0 {
            self.log(Event::OverLimit { limit, from, times });
        }
    }

    /// Logs that the wait for an answer has reached its time limit. That never happens without a
    /// fault.
    pub(crate) fn timed_out(&mut self, awaited: &str) {
        self.note(Severity::Debug, "timed out", vec![("awaited", awaited.to_owned())]);
    }

    pub(crate) fn note(
        &mut self,
        severity: Severity,
        what: &'static str,
        keys: Vec<(&'static str, String)>,
    ) {
        self.log(Event::Note { severity, what, keys });
    }
}

impl PeerTurn<'_> {
    /// Sends a reply or a report to the program in which the peer is embedded.
    pub(crate) fn reply(&mut self, reply: impl Into<ToHost>) {
        self.effects.push(Effect::Reply(reply.into()));
    }

    /// Answers a request to the store.
    pub(crate) fn stored(&mut self, token: u64, reply: Reply) {
        self.reply(ToHost::Stored { token, reply });
    }

    /// Reports changes to the program that follows the store. `missed` is the number of earlier
    /// changes that were left out.
    pub(crate) fn changed(&mut self, changes: Vec<KeyChange>, missed: u64) {
        self.reply(ToHost::Changed { changes, missed });
    }

    /// Answers a command of an operator.
    pub(crate) fn operated(&mut self, token: u64, outcome: OperatorReply) {
        self.reply(ToHost::Operated { token, outcome });
    }
}
