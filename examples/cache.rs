//! A cache whose keys are spread over three members: `cargo run -p demo --example cache`.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

/// Each shard doubles the keys that it owns.
#[tokio::main]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = rumormill::Setup::at("127.0.0.1:0").peer().await?;
    for _ in 0..3 {
        let setup = rumormill::Setup::at("127.0.0.1:0").contacts([client.address()]);
        let mut requests = setup.tag("shard", "yes").peer().await?.requests().await?;
        tokio::spawn(async move {
            let mut cache = HashMap::new();
            while let Some(request) = requests.next().await {
                let value = cache.entry(request.payload.clone());
                let _ = request.reply(value.or_insert_with_key(|key| key.repeat(2)).clone()).await;
            }
        });
    }
    let (mut members, hash) = (client.members().await?, BuildHasherDefault::<DefaultHasher>::new());
    while members.next().await.ok_or("the peer has stopped")?.len() < 4 {}
    for key in ["a", "b", "c"] {
        let all = members.now();
        let shards = all.iter().filter(|(_, tags)| tags.contains_key("shard"));
        let (owner, _) = shards.max_by_key(|(at, _)| hash.hash_one((at, key))).ok_or("no shard")?;
        println!("{key} is {:?} at {owner}", client.request(*owner, key).await?);
    }
    Ok(())
}
