//! The released form of a failed direct request. Programs match `RequestError::NoReply` for each
//! such failure, and that variant has only a text. So the text also carries whether a retry is
//! safe.

use super::replies::{NOT_DELIVERED, reason_of};
use crate::node::RequestError;
use crate::proto::machine::calls::CallError;

#[doc(hidden)]
impl From<CallError> for RequestError {
    fn from(error: CallError) -> Self {
        Self::NoReply(reason_of(error))
    }
}

impl RequestError {
    /// Whether the request has certainly not reached the other program: it was never sent, or it
    /// was refused. Then it is safe to send it again. Otherwise that program may have acted on it.
    pub fn is_undelivered(&self) -> bool {
        match self {
            RequestError::TooLong(_) => true,
            RequestError::NoReply(why) => why.ends_with(NOT_DELIVERED),
            RequestError::Stopped => false,
        }
    }
}
