//! Checks whether a published message has reached another peer.

use std::time::Duration;

use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::failure::Failure;
use crate::client::{Client, ClientError};

/// Pause between two rounds of requests to the neighbours.
const PAUSE: Duration = Duration::from_millis(50);
/// Longest time for a round. The neighbours are then listed again, because a silent one may be
/// replaced.
const ROUND: Duration = Duration::from_secs(2);
/// Maximum number of neighbours that are asked in one round.
const MAX_ASKED: usize = 16;

/// Whether the peer reports that it has no neighbour.
pub(crate) async fn is_alone(client: &mut Client) -> bool {
    let answer = timeout(ROUND, neighbours(client)).await;
    matches!(answer, Ok(Some(neighbours)) if neighbours.is_empty())
}

/// Implements `--wait`: polls the peer's neighbours until one has the message, so that it no
/// longer depends on one peer. Fails after `wait`.
pub(super) async fn wait_until_elsewhere(
    client: &mut Client,
    id: &str,
    wait: Duration,
) -> Result<(), Failure> {
    let confirmed = async {
        loop {
            // A silent neighbour could hold a round up, so each has a time limit. The next round
            // lists the neighbours again.
            let round = timeout(ROUND, is_elsewhere(client, id)).await;
            if round.unwrap_or(Ok(false))? {
                return Ok(());
            }
            sleep(PAUSE).await;
        }
    };

    timeout(wait, confirmed).await.unwrap_or_else(|_| {
        let text = format!(
            "no other peer has it after {wait:?}; it is not taken back, and spreads once this peer reaches others"
        );
        Err(Failure { text, is_mistake: false })
    })
}

/// The addresses of the peer's neighbours. None if the peer does not answer. They are taken from
/// its links, because a peer has links before it knows its members.
async fn neighbours(client: &mut Client) -> Option<Vec<String>> {
    let answer = client.ask("GET", "/links", &Value::Null).await.ok()?;
    let links = answer["links"].as_array()?.iter();
    links.map(|link| link["address"].as_str().map(str::to_owned)).collect()
}

/// Whether a neighbour reports that it has the message. Only a request that the peer
/// refuses as a mistake is an error.
async fn is_elsewhere(client: &mut Client, id: &str) -> Result<bool, Failure> {
    let mut requests = JoinSet::new();
    for neighbour in neighbours(client).await.unwrap_or_default().into_iter().take(MAX_ASKED) {
        requests.spawn(neighbour_has(client.clone(), neighbour, id.to_owned()));
    }

    while let Some(Ok(answer)) = requests.join_next().await {
        match answer {
            Ok(true) => return Ok(true),
            Err(error) if error.status() == Some(400) => return Err(error.into()),
            _ => {}
        }
    }
    Ok(false)
}

/// Whether one neighbour has the message with this id, for `--wait`. The attached peer passes the
/// request on to that neighbour.
async fn neighbour_has(
    mut client: Client,
    neighbour: String,
    id: String,
) -> Result<bool, ClientError> {
    let path = format!("/gossip/{id}/spread?member={}", crate::client::encoded(&neighbour));
    let spread = client.ask("GET", &path, &Value::Null).await?;

    // `arrivals` lists those of the requested members that have received the message.
    Ok(spread["arrivals"].get(0).is_some())
}
