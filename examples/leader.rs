//! Three peers elect a leader. When it crashes, another one follows:
//! `cargo run -p demo --example leader`.

use std::error::Error;
use std::time::Duration;

use rumormill::{Peer, Setup, bind};
use tokio::sync::mpsc;

/// Starts a seed and three peers that compete for one lock. Its holder is the leader, until it
/// crashes on purpose. Ends when each peer has been the leader.
#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // The seeds decide who holds a lock. This network has only one seed.
    let listener = bind("127.0.0.1:0".parse()?).await?;
    let seeds = [listener.local_addr()?];
    let _seed = Setup::on(listener)?.seeds(seeds).ephemeral().seed().await?;

    let (elected, mut elections) = mpsc::channel(1);
    for _ in 0..3 {
        let peer = Setup::at("127.0.0.1:0").seeds(seeds).peer().await?;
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
