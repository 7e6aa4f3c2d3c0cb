//! One command of `peer --attach`. After a write or a message it says whether another peer has that.

use std::time::Duration;

use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::exit_reason::warn;
use crate::client::{Client, ClientError};
use crate::config::fleet_args::FleetCommand;
use crate::console::fleet::failure_of;
use crate::console::{self, AnyCommand, Command, Failure, Style};
use crate::task::Tasks;

/// Pause between two rounds of questions to the neighbours.
const PAUSE: Duration = Duration::from_millis(50);
/// Longest time for a round. The neighbours are then listed again, because a silent one may be replaced.
const ROUND: Duration = Duration::from_secs(2);
/// Maximum number of neighbours that are asked in one round.
const MAX_ASKED: usize = 16;

/// Runs the command and prints its answer. With `wait` it fails unless another peer has the result in time.
pub(super) async fn run(
    mut client: Client,
    command: &AnyCommand,
    style: Style,
    wait: Option<Duration>,
) -> Result<(), Failure> {
    let is_write = matches!(command, AnyCommand::Basic(Command::Put(..) | Command::Delete(_)));
    let is_message = matches!(
        command,
        AnyCommand::Basic(Command::Publish(_)) | AnyCommand::Fleet(FleetCommand::Publish { .. })
    );
    if wait.is_some() && !is_write && !is_message {
        return Err(Failure::mistake("--wait goes only with put, delete, publish and lock"));
    }
    if let Some(wait) = wait {
        client = client.copies(2, wait);
    }
    let answer = console::run_any(&mut client, command, style).await?;
    if !is_write && !is_message {
        return Ok(());
    }
    let Some(wait) = wait else {
        if timeout(ROUND, neighbours(&mut client)).await == Ok(Some(Vec::new())) {
            warn(
                "peer",
                "no other peer has it yet, because this peer has no neighbour; --wait DUR waits for one",
            );
        }
        return Ok(());
    };
    let Some(id) = answer["id"].as_str().filter(|_| is_message) else { return Ok(()) };
    let confirmed = async {
        while !timeout(ROUND, is_elsewhere(&mut client, id)).await.unwrap_or(Ok(false))? {
            sleep(PAUSE).await;
        }
        Ok(())
    };
    timeout(wait, confirmed).await.unwrap_or_else(|_| {
        let text = format!(
            "no other peer has it after {wait:?}; it is not taken back, and spreads once this peer reaches others"
        );
        Err(Failure { text, is_mistake: false })
    })
}

/// None if the peer does not answer. A peer has links before it knows its members.
async fn neighbours(client: &mut Client) -> Option<Vec<String>> {
    let answer = client.ask("GET", "/links", &Value::Null).await.ok()?;
    let links = answer["links"].as_array()?.iter();
    links.map(|link| link["address"].as_str().map(str::to_owned)).collect()
}

/// Whether a neighbour says that it has the message.
async fn is_elsewhere(client: &mut Client, id: &str) -> Result<bool, Failure> {
    let mut asking = Tasks::new();
    for neighbour in neighbours(client).await.into_iter().flatten().take(MAX_ASKED) {
        asking.spawn(has(client.clone(), neighbour, id.to_owned()));
    }
    while let Some(Ok(answer)) = asking.join_next().await {
        match answer {
            Ok(true) => return Ok(true),
            Err(error) if error.status() == Some(400) => return Err(failure_of(&error)),
            _ => {}
        }
    }
    Ok(false)
}

async fn has(mut client: Client, neighbour: String, id: String) -> Result<bool, ClientError> {
    let path = format!("/gossip/{id}/spread?member={}", crate::client::encoded(&neighbour));
    Ok(client.ask("GET", &path, &Value::Null).await?["arrivals"].get(0).is_some())
}
