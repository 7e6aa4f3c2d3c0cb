//! A program with an embedded peer: it publishes messages, follows members and keys, and keeps its
//! data on disk.
//!
//! `cargo run -p demo --example embed` needs nothing else. It starts a seed and a second
//! peer itself, and counts its own runs in `data/embed`.

use std::error::Error;
use std::path::Path;

use rumormill::{
    Addr, Network, OpenReplica, Peer, PeerConfig, Received, Seed, SeedConfig, Value, bind,
};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // In production the seeds are other processes, and their addresses are in the configuration.
    let listener = bind("127.0.0.1:0".parse()?).await?;
    let address = Addr::from(listener.local_addr()?);
    let network = Network::new("example", [address]);
    let seed = Seed::start(listener, SeedConfig::new(address, network.clone()))?;

    // A peer that keeps its store on disk.
    let listener = bind("127.0.0.1:0".parse()?).await?;
    // Peers publish ten messages by themselves, unless the count is 0.
    let config = PeerConfig::new(listener.local_addr()?.into(), network.clone()).gossip_count(0);
    let peer = Peer::start_durable(listener, config, OpenReplica::open(Path::new("data/embed"))?)?;
    peer.ready().await?;

    // The key-value store has the same content at every peer. This count has one writer, and is lost with its disk.
    // Several members would lose each other's steps: `job.rs` counts with a lock and two copies.
    let store = peer.store();
    let runs = match store.find("runs", None).await? {
        Some(found) => found.versions[0].value.json().as_u64().unwrap_or_default(),
        None => 0,
    };
    let mut changes = store.changes(None).await?;
    store.put("runs", Value::new(&(runs + 1).into())?, None).await?;
    if let Some(batch) = changes.next().await {
        for (_, change) in batch.items {
            println!("key      {} = {}", change.key, change.versions[0].value.json());
        }
    }

    // Events show which members join, leave and die.
    let (mut events, mut messages) = (peer.member_events().await?, peer.messages().await?);
    let listener = bind("127.0.0.1:0".parse()?).await?;
    let config = PeerConfig::new(listener.local_addr()?.into(), network).gossip_count(0);
    let other = Peer::start(listener, config)?;
    other.ready().await?;
    other.publish("hello from another peer").await?;
    if let Some(Received::Message(message)) = messages.next().await {
        println!("message  {}", message.gossip.payload.escape_ascii());
    }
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
