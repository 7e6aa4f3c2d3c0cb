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

/// Starts a seed and a peer, writes a key, and watches a second peer join, publish and leave.
#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // In production the seeds are other processes, and their addresses are in the configuration.
    let listener = bind("127.0.0.1:0".parse()?).await?;
    let address = Addr::from(listener.local_addr()?);
    let network = Network::new("example", [address]);
    let seed = Seed::start(listener, SeedConfig::new(address, network.clone()))?;

    // This peer keeps its store on disk. `gossip_count(0)` turns off the ten messages that a peer
    // publishes by default.
    let listener = bind("127.0.0.1:0".parse()?).await?;
    let config = PeerConfig::new(listener.local_addr()?.into(), network.clone()).gossip_count(0);
    let replica = OpenReplica::open(Path::new("data/embed"))?;
    let peer = Peer::start_durable(listener, config, replica)?;
    peer.ready().await?;

    // Count the runs of this program in the store. Reading and then writing is safe only with one
    // writer, since several would overwrite each other's increments. The count is also lost with
    // this disk. `job.rs` avoids both with a lock and two copies.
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
    let mut messages = peer.messages().await?;
    let listener = bind("127.0.0.1:0".parse()?).await?;
    let config = PeerConfig::new(listener.local_addr()?.into(), network).gossip_count(0);
    let other = Peer::start(listener, config)?;
    other.ready().await?;

    other.publish("hello from another peer").await?;
    if let Some(Received::Message(message)) = messages.next().await {
        println!("message  {}", message.gossip.payload.escape_ascii());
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
