//! Three peers elect a leader. When it crashes, another one follows:
//! `cargo run -p demo --example leader`.

use std::error::Error;
use std::time::Duration;

use rumormill::{Network, Peer, PeerConfig, Seed, SeedConfig, bind};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let any = "127.0.0.1:0".parse()?;
    let listener = bind(any).await?;
    let network = Network::new("example", [listener.local_addr()?.into()]);
    let seed = SeedConfig::new(listener.local_addr()?.into(), network.clone());
    let _seed = Seed::start(listener, seed)?;

    let (elected, mut elections) = tokio::sync::mpsc::channel(1);
    for _ in 0..3 {
        let listener = bind(any).await?;
        let config = PeerConfig::new(listener.local_addr()?.into(), network.clone());
        let (peer, elected) = (Peer::start(listener, config)?, elected.clone());
        tokio::spawn(async move {
            // Only one peer at a time gets beyond this line.
            let Ok(claim) = peer.claim("leader").await else { return };
            println!("{} leads with token {}", peer.address(), claim.token());
            let _ = elected.send(()).await;
            // A leader has to stop its work when the claim is lost. This one crashes after 2 s.
            let _ = tokio::time::timeout(Duration::from_secs(2), claim.lost()).await;
            println!("{} crashes; the next one leads when its lease ends", peer.address());
            peer.kill();
        });
    }
    for _ in 0..3 {
        elections.recv().await;
    }
    Ok(())
}
