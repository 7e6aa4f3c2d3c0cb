//! How a peer answers a claim, and logs its course.

use crate::proto::machine::RequestId;
use crate::proto::machine::claims::{ClaimError, ClaimReply};
use crate::proto::machine::event::Severity;
use crate::proto::message::claims::FencingToken;
use crate::proto::peer::context::Context;

/// The level and the words of an event about a claim.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct LogLine(Severity, &'static str);

pub(super) const GRANTED: LogLine = LogLine(Severity::Info, "claim granted");
pub(super) const LOST: LogLine = LogLine(Severity::Warn, "claim lost");
pub(super) const RELEASED: LogLine = LogLine(Severity::Info, "claim released");
pub(super) const EXPIRED: LogLine = LogLine(Severity::Info, "claim expired");
pub(super) const GIVEN_UP: LogLine = LogLine(Severity::Warn, "lost writes given up");

pub(super) fn reply(
    cx: &mut Context,
    request: RequestId,
    result: Result<FencingToken, ClaimError>,
) {
    cx.turn().reply(ClaimReply::Claimed { request, result });
}

pub(super) fn log(
    cx: &mut Context,
    LogLine(severity, what): LogLine,
    name: &str,
    token: FencingToken,
) {
    cx.turn().note(severity, what, vec![("name", name.to_owned()), ("token", token.to_string())]);
}
