//! The locks around the one that a request to the store names: the value of `RUMORMILL_CLAIM_OUTER`
//! and of `&outer=`. Also the command that a refused holder is advised to run.

use std::sync::Arc;

use serde::Deserialize;

use crate::os::shell_word;

/// One entry of that JSON list, such as `["job",17]`.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct OuterLock {
    pub name: Arc<str>,
    pub token: u64,
    /// Whether the processes of the lock's command may go on after its release (`--keep-children`).
    /// Their requests are then refused only if the lock is lost.
    #[serde(default)]
    pub keeps_children: bool,
}

/// The JSON list of these locks, such as `[["job",17]]`. Empty without locks.
#[cfg(feature = "programs")]
pub(crate) fn text_of(locks: &[OuterLock]) -> String {
    use serde_json::{Value, json};

    if locks.is_empty() {
        return String::new();
    }

    let entries = locks.iter().map(|OuterLock { name, token, keeps_children }| {
        if *keeps_children { json!([name, token, true]) } else { json!([name, token]) }
    });
    entries.collect::<Value>().to_string()
}

/// The command that gives up the lost writes of a lock, at the peer with this HTTP address.
pub(crate) fn give_up_line(address: &str, name: &str) -> String {
    let end_of_options = if name.starts_with('-') { "-- " } else { "" };

    // `give-up` would take quotes around a name for those of JSON.
    let word =
        if name.starts_with('"') { &serde_json::Value::from(name).to_string() } else { name };
    format!("peer --attach {address} give-up {end_of_options}{}", shell_word(word))
}
