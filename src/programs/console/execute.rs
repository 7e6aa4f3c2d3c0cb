//! Runs the commands of the console over HTTP.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use super::answer::{self, Output};
use super::command::{help, respelling, value_of};
use super::failure::{Failure, has_code};
use super::feed::{Feed, FeedEvent, while_stdout_is_read};
use super::fleet::{self, in_order, parameters_of};
use super::spread::wait_until_elsewhere;
use crate::client::{Client, ClientError, encoded, path_of};
use crate::http::code::Code;
use crate::programs::config::attach_args::{Command, Confirmation, Keys, Put};
use crate::proto::gossip::MAX_PAYLOAD;

/// Longest time that `ready` waits for a process that has just started.
const STARTING: Duration = Duration::from_secs(2);
/// Pause between two requests during that wait.
const READY_PAUSE: Duration = Duration::from_millis(50);
/// Time for which a write with `--copies` waits for them, unless it has `--wait`.
const COPIES_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs a command, and passes each answer to `show`. `watch` and `events` are streams without an
/// end of their own, so `show` returns whether to continue.
///
/// # Errors
///
/// If the command fails. `query` and `publish --wait` may have shown an answer before that.
pub(crate) async fn execute(
    client: &mut Client,
    command: &Command,
    show: &mut (dyn FnMut(Output) -> bool + Send),
) -> Result<(), Failure> {
    // A write replaces only the values that its client has seen. A client that has forgotten its
    // history counts as having seen all at the replica, so `put` replaces every value of its key.
    client.forget();

    let output = match command {
        Command::Put(put) => write(client, put).await?,
        Command::Get { keys: Keys { key: Some(key), .. }, versions, .. } => {
            let path = format!("{}?versions=true", path_of(key));
            let found = get(client, &path).await?["versions"].take();
            if *versions { answer::versions(found) } else { answer::values(found) }
        }
        Command::Get { keys, .. } => {
            let path = format!("/kvs?values=true&prefix={}", encoded(keys.prefix()));
            answer::tree(get(client, &path).await?)
        }
        Command::Delete { keys, all, confirmation } => {
            let mut confirming = confirming(client, *confirmation);
            delete(confirming.as_mut().unwrap_or(client), keys, *all).await?
        }
        Command::Keys(keys) => answer::keys(client.keys(&keys.prefix).await?.into()),
        Command::GetPeer { peer, key: None } => {
            let path = format!("/view/{}/kvs", peer.address);
            answer::keys(get(client, &path).await?["keys"].take())
        }
        Command::GetPeer { peer, key: Some(key) } => {
            let path = format!("/view/{}/kvs/{}", peer.address, encoded(key));
            answer::versions(get(client, &path).await?["versions"].take())
        }
        Command::Watch(keys) => {
            let path = format!("/kvs?watch=true&prefix={}", encoded(&keys.prefix));
            let feed = Feed::new(client.clone(), path, "following the keys again".to_owned());
            return follow(feed, &mut |data| show(answer::change(data))).await;
        }
        Command::Events => {
            let opened_text = "following the log again".to_owned();
            let feed = Feed::new(client.clone(), "/events".to_owned(), opened_text);
            return follow(feed, &mut |data| show(answer::event(data))).await;
        }

        Command::Publish { topic, text, input, wait, order, .. } => {
            let body = message_body(topic.as_deref(), &text.join(" "), input.as_deref())?;
            let published = client.ask("POST", &in_order("/gossip", *order), &body).await?;

            let id = answer::plain(&published["id"]);
            show(answer::published(published));
            let Some(wait) = wait else { return Ok(()) };
            return wait_until_elsewhere(client, &id, *wait).await;
        }
        Command::Messages { last } => {
            let last = last.map(|last| format!("?last={last}")).unwrap_or_default();
            answer::messages(get(client, &format!("/gossip{last}")).await?)
        }
        Command::Query { query, text, filter, timeout, order } => {
            let name = encoded(query);
            let millis = timeout.as_millis();
            let path = format!("/queries/{name}?timeout={millis}ms{}", parameters_of(filter));
            let body = json!({ "payload": text.join(" ") });
            let results =
                fleet::send_query(client, &in_order(&path, *order), &body, *timeout).await?;

            show(fleet::answers(&results, !io::stdout().is_terminal()));
            return fleet::unanswered(&results).map_or(Ok(()), |text| Err(Failure::running(text)));
        }
        Command::Tag { change: None } => fleet::tags(&get(client, "/tags").await?["tags"]),
        Command::Tag { change: Some(change) } => {
            fleet::tags(&fleet::change_tags(client, change).await?["tags"])
        }

        Command::Claim { ttl: None, .. } => {
            return Err(Failure::mistake(
                "nothing would renew this claim; run the work with lock NAME -- COMMAND, or add --ttl DUR",
            ));
        }
        Command::Claim { name, ttl: Some(ttl) } => {
            fleet::claimed(fleet::claim(client, name, *ttl).await?)
        }
        Command::Release { token: None, force: false, .. } => {
            return Err(Failure::mistake(
                "release needs the token that claim has printed: release NAME TOKEN; --force takes the lock from any holder",
            ));
        }
        Command::Release { name, token, .. } => {
            Output::words("released", fleet::release(client, name, *token).await?)
        }
        Command::Claims => answer::claims(get(client, "/claims").await?),

        Command::Members { filter } if filter.tags.is_empty() => {
            answer::members(get(client, "/members").await?)
        }
        Command::Members { filter } => {
            let path = format!("/members?former=false{}", parameters_of(filter));
            answer::members(get(client, &path).await?)
        }
        Command::Member(member) => {
            answer::member(get_at_seed(client, &format!("/members/{}", member.address)).await?)
        }
        Command::Accuse(member) => {
            let path = format!("/members/{}/accuse", member.address);
            let accused = client.ask("POST", &path, &Value::Null).await?;
            Output::words(format!("accused peer={}", member.address), accused)
        }
        Command::Sync => {
            let synced = client.ask("POST", "/sync", &Value::Null).await?;
            Output::words(format!("synced peers={}", synced["peers"]), synced)
        }
        Command::Seeds => answer::seeds(get(client, "/seeds").await?),
        Command::Ready => answer::ready(wait_until_ready(client).await?),
        Command::Topology => answer::topology(get_at_seed(client, "/topology").await?),
        Command::Links => fleet::links(&get(client, "/links").await?["links"]),
        Command::Fingerprints => fleet::fingerprints(&get(client, "/fingerprints").await?["keys"]),
        Command::Help => Output::words(help(), help().into()),

        // The caller runs these.
        Command::Quit | Command::Subscribe(_) | Command::Shell(_) => return Ok(()),
    };
    show(output);
    Ok(())
}

/// The body that publishes `input`, or else `text`. A blank text may be an unset variable of a
/// script.
fn message_body(topic: Option<&str>, text: &str, input: Option<&[u8]>) -> Result<Value, Failure> {
    if input.is_none() && text.trim().is_empty() {
        return Err(Failure::mistake("a TEXT is missing: publish TEXT"));
    }

    // Escapes can make a text too long for a request.
    let payload = input.unwrap_or(text.as_bytes());
    let as_text = str::from_utf8(payload).map(Value::from).ok();
    Ok(match as_text.filter(|text| text.to_string().len() <= MAX_PAYLOAD) {
        Some(text) => json!({ "topic": topic, "payload": text }),
        None => {
            let payload = BASE64_STANDARD.encode(payload);
            json!({ "topic": topic, "payload": payload, "encoding": "base64" })
        }
    })
}

/// Runs `put`, whose classic name is `PUT_VALUE`. Warns if the store respells a number.
async fn write(client: &mut Client, put: &Put) -> Result<Output, Failure> {
    let given = put.value.join(" ");
    let value = if put.text { given.as_str().into() } else { value_of(&given)? };

    let mut confirming = confirming(client, put.confirmation);
    let client = confirming.as_mut().unwrap_or(client);
    let written = match put.ttl {
        Some(ttl) => client.put_for(&put.key.name, value, ttl).await?,
        None => client.put(&put.key.name, value).await?,
    };

    let result = if written.created { "created" } else { "replaced" };
    let mut output = answer::confirmed(client, result, &written);
    if !put.text {
        output.warnings.extend(respelling(&given));
    }
    Ok(output)
}

/// Runs `delete`, for one key or for a prefix. Only `may_delete_all` allows an empty prefix.
async fn delete(client: &mut Client, keys: &Keys, may_delete_all: bool) -> Result<Output, Failure> {
    if let Some(key) = &keys.key {
        let deleted = client.remove(key).await?;
        let deleted = deleted.ok_or_else(|| Failure::running("Key does not exist"))?;
        return Ok(answer::confirmed(client, "deleted", &deleted));
    }

    if keys.prefix().is_empty() && !may_delete_all {
        return Err(Failure::mistake(
            "the prefix is empty; name one, or delete every key with --all",
        ));
    }
    let deleted = client.delete_prefix(keys.prefix()).await?;
    Ok(answer::deleted(client, &deleted))
}

/// A client for one write with `--copies` or `--wait`. None without those options. `--wait` alone
/// asks for two copies.
pub(crate) fn confirming(client: &Client, confirmation: Confirmation) -> Option<Client> {
    let Confirmation { copies, wait } = confirmation;
    let copies = copies.or(wait.and(Some(2)))?;
    Some(client.clone().copies(copies.into(), wait.unwrap_or(COPIES_TIMEOUT)))
}

/// Sends a GET, and returns the JSON of its answer.
async fn get(client: &mut Client, path: &str) -> Result<Value, ClientError> {
    client.ask("GET", path, &Value::Null).await
}

/// As [`get`], for a path that only a seed has.
async fn get_at_seed(client: &mut Client, path: &str) -> Result<Value, Failure> {
    get(client, path).await.map_err(|error| match error {
        error if has_code(&error, Code::UnknownPath) => {
            Failure::running("this needs a seed; connect to one with peer --attach HTTP-ADDR")
        }
        error => error.into(),
    })
}

/// Whether the process may have just started: it is not ready, or does not listen yet.
fn may_be_starting(error: &ClientError) -> bool {
    error.status() == Some(503) || matches!(error, ClientError::Unreachable { .. })
}

/// Requests whether the process is ready, and waits for a moment if it has just started.
async fn wait_until_ready(client: &mut Client) -> Result<Value, ClientError> {
    let begun = Instant::now();
    loop {
        match get(client, "/ready").await {
            Err(error) if may_be_starting(&error) && begun.elapsed() < STARTING => {
                tokio::time::sleep(READY_PAUSE).await;
            }
            state => return state,
        }
    }
}

/// Passes the JSON data of each event to `show`, until that returns false or stdout has lost its
/// reader. The peer has to run at the start. Later the feed waits for it.
async fn follow(
    mut feed: Feed,
    show: &mut (dyn FnMut(Value) -> bool + Send),
) -> Result<(), Failure> {
    feed.open_now().await?;
    while_stdout_is_read(show_steps(&mut feed, show)).await
}

/// Passes the data of each event to `show`, until that returns false. The changes of a batch are
/// shown once all have arrived.
async fn show_steps(
    feed: &mut Feed,
    show: &mut (dyn FnMut(Value) -> bool + Send),
) -> Result<(), Failure> {
    let mut step: Vec<Value> = Vec::new();
    loop {
        let FeedEvent { kind, data } = feed.next().await?;

        // A gap takes the place of a step that it has cut.
        if kind == "missed" {
            step.clear();
        }
        let ends_step = data["more"] != true;
        step.push(data);
        if ends_step && !step.drain(..).all(&mut *show) {
            return Ok(());
        }
    }
}
