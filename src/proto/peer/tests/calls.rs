//! Direct requests: their connections, timeouts and flow control.

use super::*;
use crate::proto::machine::RequestId;
use crate::proto::machine::calls::{CallCommand, CallReply, ReplyTo};
use crate::proto::message::call::{Call, CallKind, REPLY_TIMEOUT};

const SECOND: Duration = Duration::from_secs(1);

fn call_command(token: u64, to: Addr, payload: Bytes) -> PeerCommand {
    let (request, kind, limit) = (RequestId(token), CallKind::Program, REPLY_TIMEOUT);
    CallCommand::Call { request, to, kind, payload, limit, is_ordered: true }.into()
}

/// Sends a request, and accepts the connection if the peer opens one for it.
fn call(stage: &mut Stage, token: u64, to: u16, bytes: usize) -> Option<Conn> {
    stage.effects.clear();
    let (to, payload) = (addr(to), vec![0; bytes].into());
    stage.give(Input::Command(call_command(token, to, payload)));
    let conn = stage.opened(|at, purpose| (at, purpose) == (to, Purpose::Ask))?;
    stage.welcome(conn, to, Role::Peer, 1);
    Some(conn)
}

fn reply(stage: &mut Stage, conn: Conn, number: u64) {
    stage.hear(conn, Call::Reply { number, result: Ok("yes".into()) });
}

/// The requests that have ended since the last `call`, and whether each got a reply.
fn ended(stage: &Stage) -> Vec<(u64, bool)> {
    let ended = stage.effects.iter().filter_map(|effect| match effect {
        Effect::Reply(ToHost::Call(CallReply::Ended { request, result, .. })) => {
            Some((request.0, result.is_ok()))
        }
        _ => None,
    });
    ended.collect()
}

fn sent(stage: &Stage) -> usize {
    stage.sent_any(|message| matches!(message, Envelope::Call(_)))
}

fn request(number: u64) -> Call {
    Call::Request { number, limit: REPLY_TIMEOUT, kind: CallKind::Program, payload: "?".into() }
}

#[test]
fn requests_share_a_connection_until_it_is_idle() {
    let mut stage = Stage::new(3, 0);
    let conn = call(&mut stage, 0, 1, 1).unwrap();
    for token in 1..4 {
        reply(&mut stage, conn, token - 1);
        stage.pass(SECOND * 4);
        assert_eq!((call(&mut stage, token, 1, 1), sent(&stage)), (None, 1));
    }
    reply(&mut stage, conn, 3);
    stage.pass(SECOND * 6);
    assert!(stage.effects.contains(&Effect::Close { conn }));
    assert!(call(&mut stage, 4, 1, 1).is_some());
}

#[test]
fn after_a_timeout_new_requests_get_a_new_connection_and_older_ones_still_get_replies() {
    let mut stage = Stage::new(3, 0);
    let conn = call(&mut stage, 1, 1, 1).unwrap();
    stage.pass(SECOND * 3);
    call(&mut stage, 2, 1, 1);
    stage.pass(SECOND * 3);
    reply(&mut stage, conn, 1);
    reply(&mut stage, conn, 2);
    assert_eq!(ended(&stage), [(1, false), (2, true)]);
    assert!(call(&mut stage, 3, 1, 1).is_some());
}

#[test]
fn a_member_can_neither_answer_nor_end_a_request_to_another() {
    let mut stage = Stage::new(3, 0);
    call(&mut stage, 1, 1, 1);
    let conn = call(&mut stage, 2, 2, 1).unwrap();
    reply(&mut stage, conn, 1);
    stage.give(Input::Closed { conn });
    assert_eq!(ended(&stage), [(2, false)]);
}

#[test]
fn large_requests_wait_for_a_congested_connection_and_leave_in_bursts() {
    let mut stage = Stage::new(3, 0);
    let conn = call(&mut stage, 0, 1, 1).unwrap();
    stage.give(Input::Congested { conn });
    for token in 1..=10 {
        assert_eq!((call(&mut stage, token, 1, 1 << 20), sent(&stage)), (None, 0));
    }
    stage.give(Input::Relieved { conn });
    assert_eq!(sent(&stage), 4);
    stage.pass(SECOND);
    assert_eq!(sent(&stage), 10);
}

#[test]
fn a_request_to_the_own_program_times_out() {
    let mut stage = Stage::new(3, 0);
    stage.give(Input::Command(CallCommand::Serve.into()));
    let (to, payload) = (stage.peer.cx.me(), "?".into());
    stage.give(Input::Command(call_command(1, to, payload)));
    assert_eq!(ended(&stage), []);
    stage.pass(SECOND * 6);
    assert_eq!(ended(&stage), [(1, false)]);
}

#[test]
fn idle_connections_make_room_and_a_suspension_ends_them() {
    let mut stage = Stage::new(3, 0);
    let busy = call(&mut stage, 0, 1, 1).unwrap();
    for to in 100..400 {
        let conn = call(&mut stage, to.into(), to, 1).unwrap();
        reply(&mut stage, conn, to.into());
    }
    let open = stage.peer.cx.connections.matching(|it| matches!(it, Session::CallsSent(_)));
    assert_eq!((open.len(), open[0]), (256, busy));
    stage.now = stage.now + SECOND * 60;
    assert!(call(&mut stage, 1, 399, 1).is_some());
}

/// Lets a member connect and send a request. Returns where the reply goes.
fn called_by(stage: &mut Stage, from: u16, conn: Conn) -> ReplyTo {
    stage.give(Input::Command(CallCommand::Serve.into()));
    let hello = stage.peer.network().hello(Role::Peer, addr(from), 1, Purpose::Ask);
    stage.give(Input::Incoming { conn, hello, version: HIGHEST });
    stage.hear(conn, request(1));
    ReplyTo { conn: Some(conn), number: 1, limit: REPLY_TIMEOUT }
}

#[test]
fn a_caller_that_does_not_read_loses_only_its_own_replies() {
    let mut stage = Stage::new(3, 0);
    let payload = bytes::Bytes::from(vec![0; 1 << 20]);
    for (from, conn, replies) in [(1, 901, 1), (2, 903, 256)] {
        let to = called_by(&mut stage, from, conn);
        stage.give(Input::Congested { conn });
        for _ in 0..replies {
            stage.give(Input::Command(CallCommand::Reply { to, payload: payload.clone() }.into()));
        }
    }
    assert!(stage.effects.contains(&Effect::Close { conn: 903 }));
    stage.give(Input::Relieved { conn: 901 });
    assert_eq!(sent(&stage), 1);
}

#[test]
fn a_leaving_peer_refuses_new_requests_and_sends_its_last_replies() {
    let (mut stage, conn) = (Stage::new(3, 0), 901);
    let to = called_by(&mut stage, 1, conn);
    stage.give(Input::Congested { conn });
    stage.give(Input::Command(CallCommand::Reply { to, payload: "yes".into() }.into()));
    stage.give(Input::Command(LEAVE));
    stage.hear(conn, request(2));
    stage.pass(SECOND * 2);
    assert_eq!(sent(&stage), 2);
}

#[test]
fn a_request_cancelled_before_sending_is_never_sent() {
    let mut stage = Stage::new(3, 0);
    let conn = call(&mut stage, 0, 1, 1).unwrap();
    stage.give(Input::Congested { conn });
    call(&mut stage, 1, 1, 1);
    stage.give(Input::Command(CallCommand::Cancel { request: RequestId(1) }.into()));
    stage.give(Input::Relieved { conn });
    assert_eq!((ended(&stage), sent(&stage)), (vec![(1, false)], 0));
}

#[test]
fn a_long_time_limit_keeps_the_connection_open_at_both_ends() {
    let (mut caller, mut server) = (Stage::new(3, 0), Stage::new(3, 0));
    let conn = call(&mut caller, 0, 1, 1).unwrap();
    let (to, payload, limit) = (addr(1), "?".into(), SECOND * 90);
    let command = CallCommand::Call {
        request: RequestId(1),
        to,
        kind: CallKind::Program,
        payload,
        limit,
        is_ordered: true,
    };
    caller.give(Input::Command(command.into()));
    let Some(Effect::Send { message, .. }) = caller.effects.pop() else { panic!("it is sent") };
    called_by(&mut server, 1, 901);
    server.hear(901, message);
    for (stage, conn) in [(&mut caller, conn), (&mut server, 901)] {
        stage.pass(SECOND * 89);
        assert!(!stage.effects.contains(&Effect::Close { conn }));
        stage.pass(SECOND * 32);
        assert!(stage.effects.contains(&Effect::Close { conn }));
    }
}
