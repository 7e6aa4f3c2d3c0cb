//! The side of `benches/jobs` that uses the library: an embedded peer, or a `Client`.
//!
//!     jobs client HTTP-ADDR
//!     jobs library KEY-FILE DATA-DIR SEED...
//!
//! Each line of stdin is a [`Work`] as JSON. The answer is a line with its seconds and the values
//! that it has read, which the driver checks. The program ends with its input.

use std::collections::BTreeMap;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use rumormill::{Client, Edit, Peer, Received, Setup, Value};
use serde_json::json;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Writes in one batch, and payloads in one list. It is the limit of `POST /kvs`.
const BATCH: usize = 1000;

/// The input of one turn, as in `benches/jobs/work.py`.
#[derive(serde::Deserialize)]
struct Work {
    feature: String,
    /// The prefix of the keys. It is also the topic, and the name of the lock.
    prefix: String,
    items: BTreeMap<String, String>,
    /// A shell command that publishes the values.
    publisher: String,
}

impl Work {
    fn start_publisher(&self) -> Result<Child> {
        Ok(Command::new("sh").args(["-c", &self.publisher]).stdin(Stdio::null()).spawn()?)
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.as_slice() {
        [kind, address] if kind == "client" => {
            let mut client = Client::new([address]);
            serve(async |work| {
                // Otherwise the metadata of earlier jobs would be sent with each request.
                client.forget();
                with_client(&mut client, work).await
            })
            .await
        }
        [kind, key_file, data_dir, seeds @ ..] if kind == "library" => {
            let setup = Setup::at("127.0.0.1:0").seeds(seeds).key_file(key_file);
            let peer = setup.data_dir(data_dir).peer().await?;
            peer.ready().await?;
            serve(async |work| with_peer(&peer, work).await).await
        }
        _ => Err("usage: jobs client HTTP-ADDR, or jobs library KEY-FILE DATA-DIR SEED...".into()),
    }
}

/// Times each work of stdin. Waiting for a line blocks no task, because the runtime has threads.
async fn serve(mut run: impl AsyncFnMut(&Work) -> Result<Vec<String>>) -> Result<()> {
    println!("ready");
    for line in std::io::stdin().lines() {
        let work: Work = serde_json::from_str(&line?)?;
        let began = Instant::now();
        let answer = match run(&work).await {
            Ok(values) => json!({"seconds": began.elapsed().as_secs_f64(), "values": values}),
            Err(error) => json!({"error": error.to_string()}),
        };
        println!("{answer}");
    }
    Ok(())
}

async fn with_peer(peer: &Peer, work: &Work) -> Result<Vec<String>> {
    let Work { feature, prefix, items, .. } = work;
    let store = peer.store();
    let mut values = Vec::new();
    let mut edits = Vec::new();

    match feature.as_str() {
        "get" => {
            for key in items.keys() {
                values.extend(store.get_as::<String>(key.as_str()).await?);
            }
        }
        "put" => {
            for (key, value) in items {
                store.put_as(key.as_str(), value).await?;
            }
        }
        "delete" => {
            for key in items.keys() {
                store.delete(key.as_str(), None).await?;
            }
        }
        "items" => values.extend(store.list_as::<String>(prefix).await?.into_values()),
        "put_many" => {
            for (key, value) in items {
                let value = Some(Value::new(&json!(value))?);
                edits.push(Edit { key: key.as_str().into(), value });
            }
        }
        "delete_many" => {
            edits.extend(items.keys().map(|key| Edit { key: key.as_str().into(), value: None }));
        }
        "delete_prefix" => {
            let keys = store.list_as::<serde::de::IgnoredAny>(prefix).await?.into_keys();
            edits.extend(keys.map(|key| Edit { key, value: None }));
        }
        "watch" => {
            let mut watch = store.watch_prefix_as::<String>(prefix).await?;
            while values.len() < items.len() {
                let (_, value) = watch.next().await.ok_or("the peer has stopped")??;
                values.extend(value);
            }
        }
        "publish" => {
            for payload in items.values() {
                peer.publish(prefix, payload).await?;
            }
        }
        "publish_many" => {
            peer.publish_many(items.values().map(|payload| (prefix, payload))).await?;
        }
        "receive" => {
            let mut messages = peer.subscribe(prefix.as_str()).await?;
            let mut publisher = work.start_publisher()?;
            while values.len() < items.len() {
                let Some(Received::Message(message)) = messages.next().await else {
                    return Err("messages were missed".into());
                };
                values.push(String::from_utf8(message.payload.to_vec())?);
            }
            publisher.wait()?;
        }
        "lock" => {
            for _ in items {
                drop(peer.claim(prefix.as_str()).await?);
            }
        }
        _ => return Err(format!("the library has no job {feature}").into()),
    }

    for batch in edits.chunks(BATCH) {
        store.edit_all(batch.to_vec(), None).await?;
    }
    Ok(values)
}

async fn with_client(client: &mut Client, work: &Work) -> Result<Vec<String>> {
    let Work { feature, prefix, items, .. } = work;
    let no_body = serde_json::Value::Null;
    let mut values = Vec::new();
    let mut writes = Vec::new();

    match feature.as_str() {
        "get" => {
            for key in items.keys() {
                let found = client.get(key).await?.ok_or("a key is missing")?;
                values.push(serde_json::from_value(found.value)?);
            }
        }
        "put" => {
            for (key, value) in items {
                client.put(key, value.as_str()).await?;
            }
        }
        "delete" => {
            for key in items.keys() {
                client.delete(key).await?;
            }
        }
        "items" => {
            let path = format!("/kvs?values=true&prefix={prefix}");
            let listed = client.ask("GET", &path, &no_body).await?["values"].take();
            values.extend(serde_json::from_value::<BTreeMap<String, _>>(listed)?.into_values());
        }
        "put_many" => {
            writes.extend(items.iter().map(|(key, value)| (key.clone(), Some(json!(value)))));
        }
        "delete_many" => writes.extend(items.keys().map(|key| (key.clone(), None))),
        "delete_prefix" => {
            writes.extend(client.keys(prefix).await?.into_iter().map(|key| (key, None)));
        }
        "watch" => {
            // `Client::watch` does not begin with the present keys.
            let path = format!("/kvs?watch=true&initial=true&prefix={prefix}");
            values = read_events(client.follow(&path, None).await?, "value", items.len()).await?;
        }
        "publish" => {
            for payload in items.values() {
                client
                    .ask("POST", "/gossip", &json!({"topic": prefix, "payload": payload}))
                    .await?;
            }
        }
        "publish_many" => {
            for list in items.values().collect::<Vec<_>>().chunks(BATCH) {
                client.ask("POST", "/gossip", &json!({"topic": prefix, "payloads": list})).await?;
            }
        }
        "receive" => {
            let events = client.follow(&format!("/gossip?watch=true&topic={prefix}"), None).await?;
            let mut publisher = work.start_publisher()?;
            values = read_events(events, "message", items.len()).await?;
            publisher.wait()?;
        }
        "lock" => {
            for _ in items {
                let claim = format!("/claims/{prefix}?ttl=10s&wait=10s");
                let token = client.ask("PUT", &claim, &no_body).await?["token"].take();
                client.ask("DELETE", &format!("/claims/{prefix}?token={token}"), &no_body).await?;
            }
        }
        _ => return Err(format!("the client has no job {feature}").into()),
    }

    for batch in writes.chunks(BATCH) {
        client.write_all(batch.to_vec()).await?;
    }
    Ok(values)
}

/// Returns one field of each of the next `count` events that have data.
async fn read_events(
    mut events: rumormill::client::Events,
    field: &str,
    count: usize,
) -> Result<Vec<String>> {
    let mut values = Vec::new();
    while values.len() < count {
        let event = events.next().await?.ok_or("the stream has ended")?;
        if event.kind == "missed" {
            return Err("events were missed".into());
        }
        if event.kind.is_empty() && !event.data.is_empty() {
            let mut data: serde_json::Value = serde_json::from_str(&event.data)?;
            values.push(serde_json::from_value(data[field].take())?);
        }
    }
    Ok(values)
}
