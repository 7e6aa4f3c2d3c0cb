//! A chat. Each line is a gossip message, which reaches everyone and is not stored. The names of
//! those present and the topic are in the key-value store. The program is an HTTP client of any
//! peer, and changes to another peer if the first one is gone.
//!
//!     peer 127.0.0.1 7000 --peers 127.0.0.1:7000 --http 127.0.0.1:8000 --gossip-count 0 --ephemeral
//!     peer 127.0.0.1 7001 --peers 127.0.0.1:7000 --http 127.0.0.1:8001 --gossip-count 0 --ephemeral
//!     cargo run -p demo --example chat -- ann 127.0.0.1:8000 127.0.0.1:8001
//!     cargo run -p demo --example chat -- bob 127.0.0.1:8001 127.0.0.1:8000
//!
//! `/topic TEXT` changes the topic, `/who` lists those present, and Ctrl-D leaves.

use std::io::BufRead;
use std::time::Duration;

use rumormill::client::{Change, Client, ClientError};
use serde_json::{Value, json};
use tokio::sync::mpsc;

const TOPIC: &str = "chat/topic";
const PEOPLE: &str = "chat/people/";

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1);
    let name = args.next().ok_or("a name is missing: chat NAME HOST:PORT ...")?;
    let mut store = Client::new(args);

    let me = format!("{PEOPLE}{name}");
    store.put(&me, true).await?;
    print_people(&mut store).await?;
    if let Some(topic) = store.get(TOPIC).await? {
        println!("* topic: {}", topic.value);
    }
    let messages = tokio::spawn(print_messages(store.clone(), name.clone()));
    let changes = tokio::spawn(print_changes(store.clone()));

    let mut lines = typed_lines();
    while let Some(line) = lines.recv().await {
        let done = match line.split_once(' ') {
            Some(("/topic", topic)) => store.put(TOPIC, topic).await.map(|_| ()),
            _ if line == "/who" => print_people(&mut store).await,
            _ if line.is_empty() => Ok(()),
            _ => publish(&mut store, &name, &line).await,
        };
        // The chat goes on after a failed request.
        if let Err(error) = done {
            println!("! {error}");
        }
    }
    messages.abort();
    changes.abort();
    store.delete(&me).await?;
    Ok(())
}

/// The typed lines until the end of input. A thread reads the terminal, because that read can block
/// for ever.
fn typed_lines() -> mpsc::UnboundedReceiver<String> {
    let (sender, lines) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines().map_while(Result::ok) {
            if sender.send(line.trim().to_owned()).is_err() {
                return;
            }
        }
    });
    lines
}

async fn print_people(store: &mut Client) -> Result<(), ClientError> {
    let people = store.keys(PEOPLE).await?;
    let names: Vec<&str> = people.iter().filter_map(|key| key.strip_prefix(PEOPLE)).collect();
    println!("* here: {}", names.join(", "));
    Ok(())
}

/// Sends a line to everyone as gossip.
async fn publish(store: &mut Client, name: &str, text: &str) -> Result<(), ClientError> {
    let line = json!({ "from": name, "text": text }).to_string();
    store.ask("POST", "/gossip", &json!({ "payload": line })).await.map(|_| ())
}

/// Shows the lines of the others. A peer logs each gossip message that it receives, and this
/// follows its log.
async fn print_messages(mut peer: Client, me: String) {
    loop {
        if let Ok(mut log) = peer.follow("/events", None).await {
            while let Ok(Some(event)) = log.next().await {
                let line: Value = serde_json::from_str(&event.data).unwrap_or_default();
                let payload = line["message"].as_str().unwrap_or_default();
                let message: Value = serde_json::from_str(payload).unwrap_or_default();
                if let (Some(from), Some(text)) =
                    (message["from"].as_str(), message["text"].as_str())
                    && from != me
                {
                    println!("{}: {}", from.escape_debug(), text.escape_debug());
                }
            }
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Shows arrivals, departures and the topic.
async fn print_changes(store: Client) -> Result<(), ClientError> {
    let mut changes = store.watch("chat/").await?;
    loop {
        let Some(Change { key, values, .. }) = changes.next().await? else {
            println!("* some changes were missed; /who lists the people");
            continue;
        };
        match (key.strip_prefix(PEOPLE), values.as_slice()) {
            (Some(name), []) => println!("* {} has left", name.escape_debug()),
            (Some(name), _) => println!("* {} is here", name.escape_debug()),
            (None, [topic]) => println!("* new topic: {topic}"),
            // Two people have changed the topic at the same time. The next /topic replaces both.
            (None, topics) => println!("* several topics: {}", json!(topics)),
        }
    }
}
