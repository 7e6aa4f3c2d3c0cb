//! Names the variable of `lock` that has caused a refusal.
//!
//! `peer --attach` takes the grants of its surrounding locks from the environment, and adds them to
//! its requests. The user has typed none of them, and a process may have merely inherited them.

use crate::client::ClientError;
use crate::http::outer_lock::OuterLock;
use crate::programs::config::{CLAIM_FENCE, CLAIM_OUTER, CLAIM_TOKEN, variable};

/// Advice for a process that has only inherited the variables of a lock.
const LEAVE_FENCE: &str =
    "unset RUMORMILL_CLAIM_FENCE if this process is no part of that lock's work";

/// Returns the variable behind this refusal, and the next step. None if it has another cause.
pub(super) fn advice(error: &ClientError) -> Option<String> {
    let status = error.status()?;
    if variable(CLAIM_FENCE).is_empty() {
        return None;
    }

    let outer = variable(CLAIM_OUTER);
    let is_outer_garbled =
        !outer.is_empty() && serde_json::from_str::<Vec<OuterLock>>(&outer).is_err();
    match status {
        400 if variable(CLAIM_TOKEN).parse::<u64>().is_err() => {
            Some(format!("pass {CLAIM_TOKEN} on together with {CLAIM_FENCE}"))
        }
        400 if is_outer_garbled => Some(about_garbled(CLAIM_OUTER)),
        412 => Some(about_locks()),
        504 => {
            Some("a write under a lock needs a second peer, unless it has --copies 1".to_owned())
        }
        _ => None,
    }
}

/// The advice about a variable that cannot be parsed.
pub(crate) fn about_garbled(name: &str) -> String {
    format!("{name} is {:?}; pass it on as lock has set it, or {LEAVE_FENCE}", variable(name))
}

/// The advice about the locks in the environment. It names all of them, because a peer does not
/// report which grant is over.
pub(crate) fn about_locks() -> String {
    let outer = variable(CLAIM_OUTER);
    let further_out =
        if outer.is_empty() { String::new() } else { format!(", and {CLAIM_OUTER} is {outer}") };
    format!(
        "{CLAIM_FENCE} is {:?}{further_out}; attach to the peer of that lock, or {LEAVE_FENCE}",
        variable(CLAIM_FENCE)
    )
}
