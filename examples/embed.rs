//! A program with an embedded peer: it publishes messages, follows members and keys, and keeps its
//! data on disk.
//!
//! `cargo run -p demo --example embed` needs nothing else. It starts a seed and a second
//! peer itself, and counts its own runs in `data/embed`.

use std::error::Error;

use rumormill::{Received, Setup, Value};

/// Starts a seed and a peer, writes a key, and watches a second peer join, publish and leave.
#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // In production the seeds are other processes, and their addresses are in the configuration.
    // A data directory belongs to the network of its seeds, so the address is the same in each run.
    let seeds = ["127.0.0.1:5090"];
    let seed = Setup::at(seeds[0]).seeds(seeds).ephemeral().seed().await?;

    // This peer keeps its store on disk.
    let peer = Setup::at("127.0.0.1:0").seeds(seeds).data_dir("data/embed").peer().await?;
    peer.ready().await?;

    // Count the runs of this program in the store. Reading and then writing is safe only with one
    // writer, since several would overwrite each other's increments. `job.rs` avoids that with a
    // lock.
    let store = peer.store();
    let runs = match store.find("runs", None).await? {
        Some(found) => found.versions[0].value.json().as_u64().unwrap_or_default(),
        None => 0,
    };

    // The stream of changes is opened before the write, so it reports that write.
    let mut changes = store.changes(None).await?;
    store.put("runs", Value::new(&(runs + 1).into())?, None).await?;
    if let Some(batch) = changes.next().await {
        for (_, change) in batch.items {
            println!("key      {} = {}", change.key, change.versions[0].value.json());
        }
    }

    // The first peer subscribes before the second one starts, so it misses nothing of that peer.
    let mut events = peer.member_events().await?;
    let mut messages = peer.subscribe("greetings").await?;
    let other = Setup::at("127.0.0.1:0").seeds(seeds).peer().await?;
    other.ready().await?;

    other.publish("greetings", "hello from another peer").await?;
    if let Some(Received::Message(message)) = messages.next().await {
        println!("message  {}", message.payload.escape_ascii());
    }

    // Events show which members join, leave and die.
    let status = other.status().await?;
    other.leave().await;
    while let Some(event) = events.next().await {
        println!("event    {event:?}");
        if matches!(event, rumormill::MemberEvent::Left(_)) {
            break;
        }
    }
    println!("the other peer knew {} members", status.members.len());

    peer.leave().await;
    seed.stop().await;
    Ok(())
}
