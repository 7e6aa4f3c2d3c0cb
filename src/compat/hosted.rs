//! Runs the two machines behind the released interface: converts its inputs and commands to the
//! product's, and the effects and replies back. An effect without a released form is left out.

use std::convert::Infallible;

use super::machine::{Effect, EffectOf, Input, Machine};
use super::replies::{PeerReply, TurnReplies};
use super::version_10;
use crate::proto::base::address::Addr;
use crate::proto::base::protocol_version::VERSION_10;
use crate::proto::base::time::Time;
use crate::proto::kv::request::StoreChange;
use crate::proto::machine::calls::CallCommand;
use crate::proto::machine::claims::{ClaimCommand, ClaimTerm, DataWait};
use crate::proto::machine::commands::{
    PeerCommand, SeedChange, SeedCommand, SeedWrite, ToPeerMachine, ToSeedMachine,
};
use crate::proto::machine::interface::{self, OpenFailure, StateMachine};
use crate::proto::machine::{Conn, DiskRoom, OpenError, RequestId};
use crate::proto::message::Answer;
use crate::proto::message::call::REPLY_TIMEOUT;
use crate::proto::message::claims::FencingToken;
use crate::proto::peer::PeerMachine;
use crate::proto::seed::SeedMachine;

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

/// The released form of an effect that is no reply.
fn released_effect<R, S, K, L>(
    effect: interface::Effect<R, K>,
    change: fn(K) -> Option<L>,
) -> Option<Effect<S, L>> {
    use interface::Effect as New;
    Some(match effect {
        New::Open { conn, to, hello, within, .. } => {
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
        New::Reply(_) => return None,
        New::Log(event) => Effect::Log(event),
        New::Stopped => Effect::Stopped,
    })
}

/// Runs one turn of a peer, and adds its effects in their released form.
fn peer_turn(
    peer: &mut PeerMachine,
    now: Time,
    input: interface::Input<ToPeerMachine>,
    effects: &mut Vec<EffectOf<PeerMachine>>,
) {
    let is_start = matches!(input, interface::Input::Start);
    if is_start {
        peer.follow_members();
    }
    let (mut new, mut replies) = (Vec::new(), TurnReplies::new(peer.has_seeds()));
    StateMachine::handle(peer, now, input, &mut new);
    for effect in new {
        match effect {
            interface::Effect::Reply(reply) => {
                effects.extend(replies.convert(reply).into_iter().map(Effect::Reply))
            }
            effect => effects.extend(released_effect(effect, Some)),
        }
    }
    let me = peer.address();
    effects.extend(replies.end(me).map(Effect::Reply));
    // The state at the start is no change for the product.
    if is_start && let Some(tags) = peer.tags_of(&me) {
        effects.push(Effect::Reply(PeerReply::Tagged(me, tags.clone())));
    }
}

/// The same for a seed, which has no replies.
fn seed_turn(
    seed: &mut SeedMachine,
    now: Time,
    input: interface::Input<ToSeedMachine>,
    effects: &mut Vec<EffectOf<SeedMachine>>,
) {
    let mut new = Vec::new();
    StateMachine::handle(seed, now, input, &mut new);
    effects.extend(new.into_iter().filter_map(|effect| released_effect(effect, released_change)));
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
        peer_turn(self, now, input, effects);
    }

    fn set_clock(&mut self, now: Time, ahead: i64, effects: &mut Vec<EffectOf<Self>>) {
        peer_turn(self, now, interface::Input::ClockSet { ahead }, effects);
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
        // Such a host counts no bytes, so the link is taken for a fast one.
        let bytes = crate::proto::kv::value::MAX_VALUE;
        peer_turn(self, now, interface::Input::Arriving { conn, bytes }, effects);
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
        seed_turn(self, now, input_of(input, |_| None), effects);
    }

    fn set_clock(&mut self, now: Time, ahead: i64, effects: &mut Vec<EffectOf<Self>>) {
        seed_turn(self, now, interface::Input::ClockSet { ahead }, effects);
    }

    fn wake_at(&self) -> Option<Time> {
        StateMachine::wake_at(self)
    }
}
