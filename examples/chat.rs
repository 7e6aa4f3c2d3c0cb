//! A chat. Each line is a gossip message, which reaches everyone and is not stored. The topic and
//! the names of the people who are present are in the key-value store. The program is an HTTP
//! client of any peer, and changes to another peer if the first one is gone.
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

/// The key whose value is the topic.
const TOPIC: &str = "chat/topic";
/// The prefix of the keys that show who is present. Each person has one key, which ends in the
/// name.
const PEOPLE: &str = "chat/people/";

/// Enters the chat, handles the typed lines until the end of input, and leaves.
#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1);
    let name = args.next().ok_or("a name is missing: chat NAME HOST:PORT ...")?;
    let mut store = Client::new(args);

    // The other programs watch these keys, and so show the arrival.
    let presence_key = format!("{PEOPLE}{name}");
    store.put(&presence_key, true).await?;
    print_people(&mut store).await?;
    if let Some(topic) = store.get(TOPIC).await? {
        println!("* topic: {}", topic.value);
    }

    // Two tasks show what the other people do, while this one waits for input.
    let messages = tokio::spawn(print_messages(store.clone(), name.clone()));
    let changes = tokio::spawn(print_changes(store.clone()));

    let mut lines = typed_lines();
    while let Some(line) = lines.recv().await {
        // The chat goes on after a failed request.
        if let Err(error) = handle_line(&mut store, &name, &line).await {
            println!("! {error}");
        }
    }

    messages.abort();
    changes.abort();
    store.delete(&presence_key).await?;
    Ok(())
}

/// Carries out a typed command. Any other line that is not empty is published.
async fn handle_line(store: &mut Client, name: &str, line: &str) -> Result<(), ClientError> {
    if let Some(topic) = line.strip_prefix("/topic ") {
        store.put(TOPIC, topic).await?;
    } else if line == "/who" {
        print_people(store).await?;
    } else if !line.is_empty() {
        publish(store, name, line).await?;
    }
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
    store.ask("POST", "/gossip", &json!({ "payload": line })).await?;
    Ok(())
}

/// Shows the lines of the other people. A peer logs each gossip message that it receives, and this
/// function follows that log.
async fn print_messages(mut peer: Client, me: String) {
    loop {
        if let Ok(mut log) = peer.follow("/events", None).await {
            while let Ok(Some(event)) = log.next().await {
                print_if_chat_line(&event.data, &me);
            }
        }

        // The stream has ended or could not be opened. The next attempt may reach another peer.
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Prints the message in a log event, if it has the form that [`publish`] gives it and is not from
/// `me`.
fn print_if_chat_line(event: &str, me: &str) {
    // The event is JSON, and the payload within it is JSON again.
    let event: Value = serde_json::from_str(event).unwrap_or_default();
    let payload = event["message"].as_str().unwrap_or_default();
    let message: Value = serde_json::from_str(payload).unwrap_or_default();

    let Some(from) = message["from"].as_str() else { return };
    let Some(text) = message["text"].as_str() else { return };
    if from != me {
        println!("{}: {}", from.escape_debug(), text.escape_debug());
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

        // A deleted key has no values.
        match (key.strip_prefix(PEOPLE), values.as_slice()) {
            (Some(name), []) => println!("* {} has left", name.escape_debug()),
            (Some(name), _) => println!("* {} is here", name.escape_debug()),
            (None, [topic]) => println!("* new topic: {topic}"),
            // Two people have changed the topic at the same time. The next /topic replaces both.
            (None, topics) => println!("* several topics: {}", json!(topics)),
        }
    }
}
