//! A job that one member runs at a time: `cargo run -p demo --example job -- SEED...`.

/// Counts while this member leads.
pub async fn run(seeds: Vec<String>) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let peer = rumormill::Setup::at("127.0.0.1:0").seeds(seeds).peer().await?;
    peer.ready().await?;
    let pause = std::time::Duration::from_millis(200);
    loop {
        let (claim, store) = (peer.claim("job").await?, peer.store());
        while tokio::time::timeout(pause, claim.lost()).await.is_err() {
            let runs: u64 = store.get_as("runs").await?.unwrap_or_default();
            store.put_as("runs", &(runs + 1)).await?;
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    run(std::env::args().skip(1).collect()).await
}
