//! How a peer answers a claim, and logs its course.

use crate::proto::machine::RequestId;
use crate::proto::machine::claims::{ClaimError, ClaimReply};
use crate::proto::machine::event::Severity;
use crate::proto::message::claims::FencingToken;
use crate::proto::peer::context::Context;

/// The level and the words of an event about a claim.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct LogLine {
    severity: Severity,
    what: &'static str,
}

pub(super) const GRANTED: LogLine = LogLine { severity: Severity::Info, what: "claim granted" };
pub(super) const LOST: LogLine = LogLine { severity: Severity::Warn, what: "claim lost" };
pub(super) const RELEASED: LogLine = LogLine { severity: Severity::Info, what: "claim released" };
pub(super) const EXPIRED: LogLine = LogLine { severity: Severity::Info, what: "claim expired" };
pub(super) const GIVEN_UP: LogLine =
    LogLine { severity: Severity::Warn, what: "lost writes given up" };

pub(super) fn reply(
    cx: &mut Context,
    request: RequestId,
    result: Result<FencingToken, ClaimError>,
) {
    cx.turn().reply(ClaimReply::Claimed { request, result });
}

pub(super) fn log(cx: &mut Context, line: LogLine, name: &str, token: FencingToken) {
    let keys = vec![("name", name.to_owned()), ("token", token.to_string())];
    cx.turn().note(line.severity, line.what, keys);
}
