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
    /// Converts a command of the public API of earlier releases to the one that the machine takes
    /// now.
    ///
    /// Claims, direct requests and the leave have gained options since. An old command cannot set
    /// them, so they get fixed values here. All other commands pass unchanged.
    fn from(command: PeerCommand) -> Self {
        match command {
            // The `token` of an old command is the request id that its reply repeats. Only that of
            // `Release` is a fencing token.
            PeerCommand::Claim { token, request: claim } => Self::from(ClaimCommand::Claim {
                request: RequestId(token),
                claim,
                // The claim ends when the peer leaves, and waits for the last holders' writes in
                // the default way.
                term: ClaimTerm::Program,
                data: Some(DataWait::default()),
            }),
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
                // The old command has no field for the kind, so a query has a special prefix in its
                // payload.
                let (kind, payload) = version_10::read_request(payload);
                Self::from(CallCommand::Call {
                    request: RequestId(token),
                    to,
                    kind,
                    payload,
                    limit: REPLY_TIMEOUT,
                    is_ordered: true,
                })
            }
            PeerCommand::TakeCalls => CallCommand::Serve.into(),
            PeerCommand::Reply { to, payload } => CallCommand::Reply { to, payload }.into(),

            // `posted` counts the program's messages that are still to be published.
            PeerCommand::Leave => Self::Leave { posted: 0 },
            command => Self::Base(command),
        }
    }
}

/// The failure of a connection in its released form. That form has no variant for a peer of another
/// network, so its refusal is written as in protocol version 10.
pub(super) fn released_error(failure: OpenFailure) -> OpenError {
    match failure {
        OpenFailure::Stranger(origin) => OpenError::Refused(version_10::write_origin(origin)),
        failure => failure.into_error(),
    }
}

/// Undoes [`released_error`]: it recognises a refusal that comes from a peer of another network.
fn failure_of(error: OpenError) -> OpenFailure {
    let OpenError::Refused(refusal) = &error else { return error.into() };
    let response = version_10::read_answer(Answer::Refused(refusal.clone()));
    OpenFailure::check(response).err().unwrap_or(error.into())
}

/// Converts an input of the public API of earlier releases to the one that the machines take now.
/// `sender` finds the process at the other end of a connection, because the meaning of one message
/// depends on its sender.
///
/// The old types are those of protocol version 10. So each connection gets that version, and
/// its hellos and messages are read with the meanings that they have there.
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

/// A seed's write to its disk in the released form. None for a write that has no such form.
fn released_change(write: SeedWrite) -> Option<SeedChange> {
    match write {
        SeedWrite::Base(change) => Some(change),
        SeedWrite::LastHolders(..) | SeedWrite::HoldersMissed(_) => None,
    }
}

/// Converts an effect of a machine for a host that uses the *released* interface, the public API of
/// earlier releases. Its hellos, answers and messages are those of protocol version 10.
/// `released_change` converts one change for the disk, and drops it by returning None.
///
/// Returns None for a message that version 10 has no form for, so that it is not sent. It also
/// returns None for a reply, which the caller has to convert.
fn released_effect<R, S, K, L>(
    effect: interface::Effect<R, K>,
    released_change: fn(K) -> Option<L>,
) -> Option<Effect<S, L>> {
    use interface::Effect as New;

    Some(match effect {
        New::Open { conn, to, hello, limits } => {
            Effect::Open { conn, to, hello: version_10::write_hello(hello), within: limits.within }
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
            let changes = changes.into_iter().filter_map(released_change).collect();
            Effect::Persist { batch, changes }
        }
        New::Reply(_) => return None,
        New::Log(event) => Effect::Log(event),
        New::Stopped => Effect::Stopped,
    })
}

/// Lets a peer handle one input for a host that uses the *released* interface, the public API of
/// earlier releases. Adds the effects to `effects` in the types of that interface.
fn peer_turn(
    peer: &mut PeerMachine,
    now: Time,
    input: interface::Input<ToPeerMachine>,
    effects: &mut Vec<EffectOf<PeerMachine>>,
) {
    // The released interface reports members and tags without a request. The machine reports their
    // changes only after `follow_members`.
    let is_start = matches!(input, interface::Input::Start);
    if is_start {
        peer.follow_members();
    }

    let mut replies = TurnReplies::new(peer.has_seeds());
    let mut new_effects = Vec::new();
    StateMachine::handle(peer, now, input, &mut new_effects);

    for effect in new_effects {
        match effect {
            interface::Effect::Reply(reply) => {
                effects.extend(replies.convert(reply).into_iter().map(Effect::Reply))
            }
            // A peer's changes for the disk are a released type, so `Some` keeps each as it is.
            effect => effects.extend(released_effect(effect, Some)),
        }
    }

    // With seeds, the released interface reports all joins and removals of one input in one reply.
    // `convert` has held them back for that.
    let me = peer.address();
    effects.extend(replies.end(me).map(Effect::Reply));

    // The machine does not report the tags with which it starts, because they are no change. The
    // released interface reports them.
    if is_start && let Some(tags) = peer.tags_of(&me) {
        effects.push(Effect::Reply(PeerReply::Tagged(me, tags.clone())));
    }
}

/// Runs one turn of a seed, and adds its effects in their released form. A seed has no replies.
fn seed_turn(
    seed: &mut SeedMachine,
    now: Time,
    input: interface::Input<ToSeedMachine>,
    effects: &mut Vec<EffectOf<SeedMachine>>,
) {
    let mut new_effects = Vec::new();
    StateMachine::handle(seed, now, input, &mut new_effects);

    for effect in new_effects {
        effects.extend(released_effect(effect, released_change));
    }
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
        // A host of the released interface counts no bytes, so the link is taken for a fast one.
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
