//! Runs the two machines behind the released interface: converts its inputs and commands to the
//! product's, and the effects and replies back. An effect without a released form is left out.

use std::convert::Infallible;

use super::machine::{Effect, EffectOf, Input, Machine};
use super::version_10;
use crate::proto::base::address::Addr;
use crate::proto::base::protocol_version::VERSION_10;
use crate::proto::base::time::Time;
use crate::proto::kv::request::StoreChange;
use crate::proto::machine::calls::{CallCommand, CallError, CallReply};
use crate::proto::machine::claims::{ClaimCommand, ClaimReply, ClaimTerm, DataWait};
use crate::proto::machine::commands::{
    PeerCommand, PeerReply, SeedChange, SeedCommand, SeedWrite, ToHost, ToPeerMachine,
    ToSeedMachine,
};
use crate::proto::machine::interface::{self, OpenFailure, StateMachine};
use crate::proto::machine::{Conn, DiskRoom, OpenError, RequestId};
use crate::proto::message::Answer;
use crate::proto::message::call::REPLY_TIMEOUT;
use crate::proto::message::claims::FencingToken;
use crate::proto::peer::PeerMachine;
use crate::proto::seed::SeedMachine;

/// The end of the reason for a failed request that has certainly not reached the other program.
pub(super) const NOT_DELIVERED: &str = "; the request was not delivered";

/// The reason for a failed request, as released types have it.
pub(super) fn reason_of(error: CallError) -> String {
    match error {
        CallError::Undelivered(why) => format!("{why}{NOT_DELIVERED}"),
        CallError::Unanswered(why) => why,
    }
}

impl From<PeerCommand> for ToPeerMachine {
    fn from(command: PeerCommand) -> Self {
        match command {
            PeerCommand::Claim { token, request: claim } => {
                let (request, term) = (RequestId(token), ClaimTerm::Program);
                ClaimCommand::Claim { request, claim, term, data: Some(DataWait::default()) }.into()
            }
            PeerCommand::Release { name, token } => {
                ClaimCommand::Release { name, token: FencingToken(token) }.into()
            }
            PeerCommand::CancelClaim { token } => {
                ClaimCommand::Cancel { request: RequestId(token) }.into()
            }
            PeerCommand::Claims { token } => {
                ClaimCommand::Look { request: RequestId(token), name: None, watches: false }.into()
            }
            PeerCommand::Call { token, to, payload } => {
                let (request, (kind, payload)) =
                    (RequestId(token), version_10::read_request(payload));
                CallCommand::Call {
                    request,
                    to,
                    kind,
                    payload,
                    limit: REPLY_TIMEOUT,
                    is_ordered: true,
                }
                .into()
            }
            PeerCommand::Leave => Self::Leave { posted: 0 },
            PeerCommand::TakeCalls => CallCommand::Serve.into(),
            PeerCommand::Reply { to, payload } => CallCommand::Reply { to, payload }.into(),
            command => Self::Base(command),
        }
    }
}

fn released_reply(reply: ToHost) -> Option<PeerReply> {
    Some(match reply {
        ToHost::Base(reply) => reply,
        ToHost::Delivered(delivered) => PeerReply::Deliver(delivered.in_turn()?.clone()),
        ToHost::Claim(ClaimReply::Claimed { request, result }) => {
            PeerReply::Claimed { token: request.0, result: result.map(|token| token.0) }
        }
        ToHost::Claim(ClaimReply::Lost { name, token }) => {
            PeerReply::ClaimLost { name, token: token.0 }
        }
        ToHost::Claim(ClaimReply::Found { request, claims }) => {
            PeerReply::Claims { token: request.0, claims }
        }
        ToHost::Call(CallReply::Ended { request, result, .. }) => {
            PeerReply::Replied { token: request.0, result: result.map_err(reason_of) }
        }
        ToHost::Call(CallReply::Called { reply_to, from, kind, payload, .. }) => {
            PeerReply::Called { reply_to, from, payload: version_10::write_request(kind, payload) }
        }
        _ => return None,
    })
}

pub(super) fn released_error(failure: OpenFailure) -> OpenError {
    match failure {
        OpenFailure::Base(error) => error,
        OpenFailure::Stranger(origin) => OpenError::Refused(version_10::write_origin(origin)),
    }
}

fn failure_of(error: OpenError) -> OpenFailure {
    let OpenError::Refused(refusal) = &error else { return error.into() };
    let response = version_10::read_answer(Answer::Refused(refusal.clone()));
    OpenFailure::check(response).err().unwrap_or(error.into())
}

/// `sender` finds the process at the other end of a connection.
fn input_of<C, D: From<C>>(
    input: Input<C>,
    sender: impl FnOnce(Conn) -> Option<Addr>,
) -> interface::Input<D> {
    use interface::Input as New;
    match input {
        Input::Start => New::Start,
        Input::Incoming { conn, hello } => {
            New::Incoming { conn, hello: version_10::read_hello(hello), version: VERSION_10 }
        }
        Input::Opened { conn, welcome } => New::Opened { conn, welcome, version: VERSION_10 },
        Input::OpenFailed { conn, error } => New::OpenFailed { conn, error: failure_of(error) },
        Input::Received { conn, message } => {
            New::Received { conn, message: version_10::read(message, sender(conn)) }
        }
        Input::Closed { conn } => New::Closed { conn },
        Input::Congested { conn } => New::Congested { conn },
        Input::Relieved { conn } => New::Relieved { conn },
        Input::Tick => New::Tick,
        Input::Persisted { batch } => New::Persisted { batch },
        Input::Command(command) => New::Command(command.into()),
    }
}

fn released_change(write: SeedWrite) -> Option<SeedChange> {
    match write {
        SeedWrite::Base(change) => Some(change),
        SeedWrite::LastHolders(..) | SeedWrite::HoldersMissed(_) => None,
    }
}

fn released_effect<R, S, K, L>(
    effect: interface::Effect<R, K>,
    reply: fn(R) -> Option<S>,
    change: fn(K) -> Option<L>,
) -> Option<Effect<S, L>> {
    use interface::Effect as New;
    Some(match effect {
        New::Open { conn, to, hello, within } => {
            Effect::Open { conn, to, hello: version_10::write_hello(hello), within }
        }
        New::Answer { conn, answer } => {
            Effect::Answer { conn, answer: version_10::write_answer(answer) }
        }
        New::Send { conn, message } => {
            Effect::Send { conn, message: version_10::into_message(message)? }
        }
        New::SendMany { conns, message } => {
            Effect::SendMany { conns, message: version_10::into_message(message)? }
        }
        New::Close { conn } => Effect::Close { conn },
        New::Persist { batch, changes } => {
            Effect::Persist { batch, changes: changes.into_iter().filter_map(change).collect() }
        }
        New::Reply(new) => Effect::Reply(reply(new)?),
        New::Log(event) => Effect::Log(event),
        New::Stopped => Effect::Stopped,
    })
}

/// Runs one turn, and adds its effects in their released form.
fn turn<M: StateMachine, R, K>(
    machine: &mut M,
    now: Time,
    input: interface::Input<M::Command>,
    effects: &mut Vec<Effect<R, K>>,
    reply: fn(M::Reply) -> Option<R>,
    change: fn(M::Change) -> Option<K>,
) {
    let mut new = Vec::new();
    machine.handle(now, input, &mut new);
    effects.extend(new.into_iter().filter_map(|effect| released_effect(effect, reply, change)));
}

impl Machine for PeerMachine {
    type Command = PeerCommand;
    type Reply = PeerReply;
    type Change = StoreChange;

    fn handle(
        &mut self,
        now: Time,
        input: Input<Self::Command>,
        effects: &mut Vec<EffectOf<Self>>,
    ) {
        let input = input_of(input, |conn| self.other_end(conn));
        turn(self, now, input, effects, released_reply, Some);
    }

    fn set_clock(&mut self, now: Time, ahead: i64, effects: &mut Vec<EffectOf<Self>>) {
        turn(self, now, interface::Input::ClockSet { ahead }, effects, released_reply, Some);
    }

    fn set_disk_room(&mut self, room: DiskRoom) {
        // This input has no effects, and does not depend on the time.
        StateMachine::handle(
            self,
            Time::default(),
            interface::Input::DiskRoom(room),
            &mut Vec::new(),
        );
    }

    fn arriving(&mut self, now: Time, conn: Conn, effects: &mut Vec<EffectOf<Self>>) {
        turn(self, now, interface::Input::Arriving { conn }, effects, released_reply, Some);
    }

    fn wake_at(&self) -> Option<Time> {
        StateMachine::wake_at(self)
    }
}

impl Machine for SeedMachine {
    type Command = SeedCommand;
    type Reply = Infallible;
    type Change = SeedChange;

    fn handle(
        &mut self,
        now: Time,
        input: Input<Self::Command>,
        effects: &mut Vec<EffectOf<Self>>,
    ) {
        turn(
            self,
            now,
            input_of::<_, ToSeedMachine>(input, |_| None),
            effects,
            Some,
            released_change,
        );
    }

    fn set_clock(&mut self, now: Time, ahead: i64, effects: &mut Vec<EffectOf<Self>>) {
        turn(self, now, interface::Input::ClockSet { ahead }, effects, Some, released_change);
    }

    fn wake_at(&self) -> Option<Time> {
        StateMachine::wake_at(self)
    }
}
