//! Why a command has failed, in words for its user.

use std::io;

use super::fence;
use crate::client::ClientError;
use crate::http::code::Code;

/// Why a command failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub text: String,
    /// Whether the command itself is wrong.
    pub is_mistake: bool,
}

impl Failure {
    pub(crate) fn mistake(text: impl Into<String>) -> Self {
        Self { text: text.into(), is_mistake: true }
    }

    pub(crate) fn running(text: impl Into<String>) -> Self {
        Self { text: text.into(), is_mistake: false }
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        failure_of(&error)
    }
}

/// Adds advice for the user to the errors whose usual cause is known. Status 400 means that the
/// command itself is wrong.
pub(crate) fn failure_of(error: &ClientError) -> Failure {
    let text = match error {
        ClientError::Refused { .. } if is_unknown_request(error) => {
            return Failure::running(
                "this needs a peer, and that node is a seed or too old for the command; attach to a peer of the same release as this program",
            );
        }
        // A frozen or overloaded process accepts the connection, so its address may be right.
        ClientError::Unreachable { is_timeout: true, .. } => {
            format!("{error}; the process may be frozen, overloaded or out of reach")
        }
        ClientError::Unreachable { address, .. } => {
            format!("{error}; does a peer or seed run there with --http {address}?")
        }
        ClientError::Refused { status: 401, .. } => {
            format!("{error}; name the file with its token: --http-token-file FILE")
        }
        ClientError::Refused { status: 404 | 405, code: None, body, .. }
            if body.get("causal-metadata").is_none() =>
        {
            format!(
                "{error}; that node sends no error code (0.2.0 or earlier), so if this is unexpected, check whether it serves this command"
            )
        }
        _ => match fence::advice(error) {
            Some(advice) => format!("{error}; {advice}"),
            None => error.to_string(),
        },
    };
    Failure { text, is_mistake: error.status() == Some(400) }
}

/// A closed pipe is no failure, because a reader such as `head` closes it on purpose.
pub(crate) fn check_printed(printed: io::Result<()>) -> Result<(), Failure> {
    match printed {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Failure::running(format!("cannot write the answer: {error}")))
        }
        _ => Ok(()),
    }
}

/// Whether the server has answered with this code.
pub(crate) fn has_code(error: &ClientError, code: Code) -> bool {
    error.code() == Some(code.name())
}

/// Whether this refusal shows that the server does not know the request.
fn is_unknown_request(error: &ClientError) -> bool {
    let codes = [
        Code::UnknownPath,
        Code::MethodNotAllowed,
        Code::UnknownParameter,
        Code::UnknownField,
        Code::NeedsPeer,
    ];
    codes.into_iter().any(|code| has_code(error, code))
}
