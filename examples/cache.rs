//! A cache whose keys are spread over its shards: `cargo run -p demo --example cache`.
//!
//! A shard is a member with the tag `shard`. A client sends each request straight to the owner of
//! the key. The tests at the end run with `cargo test -p demo --example cache`.

use std::collections::HashMap;
use std::error::Error;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use rumormill::{Addr, Bytes, Members, Peer, Requests, Setup};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// The tag of the members that hold a part of the cache.
const SHARD: &str = "shard";

/// Starts a shard. It serves until its peer stops.
async fn start_shard(setup: Setup) -> Result<Peer> {
    let peer = setup.peer().await?;
    tokio::spawn(serve(peer.requests().await?));

    // The tag comes last, so that no client sends a request before the shard takes it.
    peer.set_tag(SHARD, "yes").await?;
    Ok(peer)
}

/// Answers each request with the value of its key. The payload of a request is that key.
async fn serve(mut requests: Requests) {
    let mut cache: HashMap<Bytes, Bytes> = HashMap::new();
    while let Some(request) = requests.next().await {
        let key = request.payload.clone();
        let value = cache.entry(key).or_insert_with_key(|key| compute(key)).clone();
        if let Err(error) = request.reply(value).await {
            eprintln!("a reply was not sent: {error}");
        }
    }
}

/// Stands for the expensive work whose results are cached.
fn compute(key: &[u8]) -> Bytes {
    key.to_ascii_uppercase().into()
}

/// A member that reads from the shards, and holds no part of the cache itself.
struct CacheClient {
    peer: Peer,
    members: Members,
}

impl CacheClient {
    async fn start(setup: Setup) -> Result<Self> {
        let peer = setup.peer().await?;
        let members = peer.members().await?;
        Ok(Self { peer, members })
    }

    /// Waits until this client knows at least `count` shards.
    async fn wait_for_shards(&mut self, count: usize) -> Result<()> {
        // The key only decides the order of the shards, so any key serves for counting them.
        while self.shards_for("").len() < count {
            self.members.next().await.ok_or("the peer has stopped")?;
        }
        Ok(())
    }

    /// All shards, the owner of the key first. This is rendezvous hashing: when a shard comes or
    /// goes, only its own keys move. All clients need the same hash, so take a stable one if they
    /// are built separately.
    fn shards_for(&self, key: &str) -> Vec<Addr> {
        let members = self.members.now();
        let shards = members.iter().filter(|(_, tags)| tags.contains_key(SHARD));
        let mut shards: Vec<Addr> = shards.map(|(address, _)| *address).collect();

        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        shards.sort_by_key(|address| hasher.hash_one((address, key)));
        shards
    }

    /// Returns the value, and the shard that had it.
    ///
    /// A shard that is cut off stays a member for some seconds, and does not answer. A read can be
    /// repeated without harm, so the request then goes to the next shard.
    async fn get(&self, key: &str) -> Result<(Bytes, Addr)> {
        for shard in self.shards_for(key) {
            match self.peer.request(shard, key.to_owned()).await {
                Ok(value) => return Ok((value, shard)),
                Err(error) => eprintln!("{shard} has not answered for {key}: {error}"),
            }
        }
        Err("no shard has answered".into())
    }
}

/// Runs three shards and a client in one process. In production each has a process of its own.
#[tokio::main]
pub async fn main() -> Result<()> {
    let mut client = CacheClient::start(Setup::at("127.0.0.1:0")).await?;
    let mut shards = Vec::new();
    for _ in 0..3 {
        let setup = Setup::at("127.0.0.1:0").contacts([client.peer.address()]);
        shards.push(start_shard(setup).await?);
    }
    client.wait_for_shards(shards.len()).await?;

    for key in ["a", "b", "c"] {
        let (value, shard) = client.get(key).await?;
        println!("{key} is {value:?} at {shard}");
    }

    for shard in shards {
        shard.leave().await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rumormill::testing::TestNetwork;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn another_shard_serves_a_key_while_its_owner_is_cut_off() -> Result<()> {
        let network = TestNetwork::new(1);
        let mut client = CacheClient::start(network.peer(0)).await?;
        for index in 1..=3 {
            start_shard(network.peer(index)).await?;
        }
        client.wait_for_shards(3).await?;
        let (value, owner) = client.get("key").await?;
        assert_eq!(value, "KEY");

        network.isolate(owner);
        let (value, stand_in) = client.get("key").await?;
        assert!(value == "KEY" && stand_in != owner);
        sleep(Duration::from_secs(60)).await;
        assert!(!client.shards_for("key").contains(&owner), "it was declared dead");

        network.heal();
        client.wait_for_shards(3).await?;
        assert_eq!(client.get("key").await?.1, owner);
        Ok(())
    }
}
