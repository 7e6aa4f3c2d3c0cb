//! `peer --attach ADDR give-up`: lets locks go on without lost writes.

use std::io::{self, Write};

use serde_json::Value;

use crate::client::Client;
use crate::console::fleet::failure_of;
use crate::console::{Failure, Style};

/// Gives up the lost writes of all locks, or of the one under which this command runs.
pub(super) async fn run(mut client: Client, all: bool, style: Style) -> Result<(), Failure> {
    let no_lock = "give-up needs a lock: run it inside lock --fenced, or add --all for all locks";
    let query = if all { Some("all=true") } else { client.fence() };
    let path = format!("/lost-writes?{}", query.ok_or_else(|| Failure::mistake(no_lock))?);

    let answer = client.ask("DELETE", &path, &Value::Null).await;
    let answer = answer.map_err(|error| failure_of(&error))?;

    let _ = match style {
        Style::People => writeln!(io::stdout(), "given up"),
        _ => writeln!(io::stdout(), "{answer}"),
    };
    Ok(())
}
