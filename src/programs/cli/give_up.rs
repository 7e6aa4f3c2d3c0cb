//! `peer --attach ADDR give-up`: lets locks go on without lost writes.

use std::io::{self, Write};
use std::time::Duration;

use serde_json::{Value, json};

use crate::client::{Client, ClientError, encoded};
use crate::programs::config::{CLAIM_FENCE, variable};
use crate::programs::console::{Failure, Style, failure_of};

/// Longest wait for the lock, which a job may hold at that moment.
const WAIT: Duration = Duration::from_secs(60);

/// Gives up the lost writes of `all` locks, of the lock with this `name`, or else of the one under
/// which this command runs.
pub(super) async fn run(
    mut client: Client,
    name: Option<&str>,
    all: bool,
    style: Style,
) -> Result<(), Failure> {
    let own_grant = client.fence().map(str::to_owned);
    let answer = match (name, own_grant) {
        _ if all => give_up(&mut client, "all=true").await,
        (None, Some(grant)) => give_up(&mut client, &grant).await,
        (Some(name), Some(grant)) if name == variable(CLAIM_FENCE) => {
            give_up(&mut client, &grant).await
        }
        (Some(name), _) => give_up_as_holder(&mut client, name).await,
        (None, None) => {
            return Err(Failure::mistake("name the lock: give-up NAME, or give-up --all"));
        }
    };
    let answer = answer.map_err(|error| failure_of(&error))?;

    let _ = match style {
        Style::People => {
            writeln!(io::stdout(), "{}", answer["result"].as_str().unwrap_or_default())
        }
        _ => writeln!(io::stdout(), "{answer}"),
    };
    Ok(())
}

async fn give_up(client: &mut Client, query: &str) -> Result<Value, ClientError> {
    client.ask("DELETE", &format!("/lost-writes?{query}"), &Value::Null).await
}

/// Takes the lock for a moment, because only a holder can give its writes up.
async fn give_up_as_holder(client: &mut Client, name: &str) -> Result<Value, ClientError> {
    let name = encoded(name);
    let claim = format!("/claims/{name}?ttl=10s&wait={}s", WAIT.as_secs());
    let grant = client.waiting_for(WAIT * 2).ask("PUT", &claim, &Value::Null).await?;
    let token = &grant["token"];

    let mut answer = give_up(client, &format!("claim={name}&token={token}")).await;
    if answer.is_ok() && grant["incomplete"] != true {
        answer = Ok(json!({ "result": "no write of that lock is missing" }));
    }

    // With `used=false` the next holder still learns how the last job has ended.
    let release = format!("/claims/{name}?token={token}&used=false");
    client.ask("DELETE", &release, &Value::Null).await?;
    answer
}
