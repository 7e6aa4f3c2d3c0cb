//! Three peers elect a leader. When it crashes, another one follows:
//! `cargo run -p demo --example leader`.

use std::error::Error;
use std::time::Duration;

use rumormill::{Addr, Network, Peer, PeerConfig, Seed, SeedConfig, bind};
use tokio::sync::mpsc;

/// Starts a seed and three peers that compete for one lock. Its holder is the leader, until it
/// crashes on purpose. Ends when each peer has been the leader.
#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // The seeds decide who holds a lock. This network has only one seed.
    let any_port = "127.0.0.1:0".parse()?;
    let listener = bind(any_port).await?;
    let seed_address = Addr::from(listener.local_addr()?);
    let network = Network::new("example", [seed_address]);
    let _seed = Seed::start(listener, SeedConfig::new(seed_address, network.clone()))?;

    let (elected, mut elections) = mpsc::channel(1);
    for _ in 0..3 {
        let listener = bind(any_port).await?;
        let config = PeerConfig::new(listener.local_addr()?.into(), network.clone());
        let peer = Peer::start(listener, config)?;
        tokio::spawn(lead_and_crash(peer, elected.clone()));
    }

    for _ in 0..3 {
        elections.recv().await;
    }
    Ok(())
}

/// Waits until this peer holds the lock, reports that to `elected`, and lets the peer crash.
async fn lead_and_crash(peer: Peer, elected: mpsc::Sender<()>) {
    // Only one peer at a time gets beyond this line.
    let Ok(claim) = peer.claim("leader").await else { return };
    println!("{} leads with token {}", peer.address(), claim.token());
    let _ = elected.send(()).await;

    // A leader has to stop its work when the claim is lost. This one crashes after 2 s.
    let _ = tokio::time::timeout(Duration::from_secs(2), claim.lost()).await;
    println!("{} crashes; the next one leads when its lease ends", peer.address());
    peer.kill();
}
