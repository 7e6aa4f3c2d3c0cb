//! Each member keeps 1,000 keys of its own, and all follow those of the others:
//! `cargo run -p demo --example inventory`.
//!
//! The keys of a member go away when it leaves, dies or restarts. That suits state that is too
//! large for tags, such as the files that a node serves. The tests at the end run with
//! `cargo test -p demo --example inventory`.
//!
//! The key of an item is `inventory/ADDRESS/INCARNATION/ITEM`. A member has a new incarnation after
//! each restart, and after it was wrongly declared dead, and then writes its items anew. So the
//! keys of an ended incarnation are never needed again. Readers hide them at once, and any member
//! can delete them without a conflict with their owner.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use rumormill::{Addr, Edit, Members, Peer, PeerHandle, Setup, StoreError, Value};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// The start of the key of each item.
const PREFIX: &str = "inventory/";
/// Time for which keys stay in the store after they were hidden. The keys of a new member may
/// arrive before the news of that member, and must not be deleted.
const GRACE: Duration = Duration::from_secs(60);
/// Interval at which hidden keys are searched, and failed writes are repeated.
const UPKEEP: Duration = Duration::from_secs(5);
/// Number of keys in one write.
const BATCH: usize = 500;

/// The names of items, each with its size.
type Items = BTreeMap<String, u64>;
/// The items in the store, by the part of their key that names the owner: `ADDRESS/INCARNATION`.
type Stored = BTreeMap<String, Items>;
/// The present members, each with the part of a key that names it: `ADDRESS/INCARNATION`.
type Owners = BTreeMap<Addr, String>;

/// A write of one key. Without a size it deletes the key.
struct Update {
    key: Arc<str>,
    size: Option<u64>,
}

/// The items of all members, as this member sees them.
struct Inventory {
    peer: Peer,
    members: Members,
    stored: watch::Receiver<Stored>,
}

impl Inventory {
    /// Joins the network with these items.
    async fn start(setup: Setup, own: Items) -> Result<Self> {
        let peer = setup.peer().await?;
        peer.ready().await?;
        let members = peer.members().await?;

        let (changes, stored) = watch::channel(Stored::new());
        tokio::spawn(follow(peer.handle(), changes));
        tokio::spawn(keep_up(peer.handle(), members.clone(), own, stored.clone()));
        Ok(Self { peer, members, stored })
    }

    /// The items of each present member.
    fn now(&self) -> BTreeMap<Addr, Items> {
        let stored = self.stored.borrow();
        let mut by_member = BTreeMap::new();
        for (address, owner) in owners(&self.members) {
            if let Some(items) = stored.get(&owner) {
                by_member.insert(address, items.clone());
            }
        }
        by_member
    }

    /// Waits until there are this many items in all.
    async fn wait_for_items(&mut self, count: usize) -> Result<()> {
        while self.now().values().map(Items::len).sum::<usize>() != count {
            tokio::select! {
                biased;
                changed = self.stored.changed() => changed?,
                members = self.members.next() => {
                    members.ok_or("the peer has stopped")?;
                }
            }
        }
        Ok(())
    }
}

fn owners(members: &Members) -> Owners {
    let details = members.details();
    details
        .iter()
        .map(|(address, member)| (*address, format!("{address}/{}", member.incarnation)))
        .collect()
}

/// Keeps `stored` a local copy of all members' items and their sizes, until the peer has stopped.
/// The items are grouped by owner, which is one run of a member: `ADDRESS/INCARNATION`.
async fn follow(peer: PeerHandle, stored: watch::Sender<Stored>) -> Result<()> {
    let mut values = peer.store().watch_prefix_as::<u64>(PREFIX).await?;
    while let Some(change) = values.next().await {
        let (key, size) = match change {
            Ok(change) => change,
            Err(error) => {
                eprintln!("a key is left out: {error}");
                continue;
            }
        };

        // The key of an item is `inventory/ADDRESS/INCARNATION/ITEM`. Other keys are ignored.
        let [_, address, incarnation, item] = key.splitn(4, '/').collect::<Vec<_>>()[..] else {
            continue;
        };

        // A change without a size is a delete. An owner without items is removed from the map.
        stored.send_modify(|stored| {
            let items = stored.entry(format!("{address}/{incarnation}")).or_default();
            match size {
                Some(size) => items.insert(item.to_owned(), size),
                None => items.remove(item),
            };
            stored.retain(|_, items| !items.is_empty());
        });
    }
    Ok(())
}

/// Writes the own items and deletes those of departed members, until the peer has stopped.
///
/// It compares the store with the member list after each change of the members, and at each
/// [`UPKEEP`]. An owner is *hidden* if it has items in the store, but is no present member.
async fn keep_up(
    peer: PeerHandle,
    mut members: Members,
    own: Items,
    stored: watch::Receiver<Stored>,
) {
    let mut upkeep = interval(UPKEEP);
    upkeep.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut hidden_since: BTreeMap<String, Instant> = BTreeMap::new();

    loop {
        tokio::select! {
            biased;
            changed = members.next() => if changed.is_none() { return },
            _ = upkeep.tick() => {}
        }
        let owners = owners(&members);
        let stored = stored.borrow().clone();

        // Write the own items that the store lacks: at the start, and after the other side of a
        // partition has deleted them.
        let mut updates = Vec::new();
        if let Some(me) = owners.get(&peer.address()) {
            updates.extend(missing_items(me, &own, &stored));
        }

        // Items are deleted once their owner has been hidden for `GRACE`. A peer that is cut off
        // takes all others for dead, so that time counts only while this peer is ready.
        let is_ready = peer.readiness().await.is_ok_and(|state| state.ready);
        if is_ready {
            track_hidden_owners(&mut hidden_since, &stored, &owners);
        } else {
            hidden_since.clear();
        }

        // One member is enough for the deletes: the one with the lowest address.
        let is_sweeper = owners.keys().next() == Some(&peer.address());
        if is_sweeper {
            updates.extend(expired_items(&hidden_since, &stored));
        }

        if let Err(error) = write(&peer, &updates).await {
            eprintln!("the inventory is written again later: {error}");
        }
    }
}

/// The writes for the items of the owner `me` that the store lacks.
fn missing_items(me: &str, own: &Items, stored: &Stored) -> Vec<Update> {
    let mut writes = Vec::new();
    for (item, size) in own {
        let is_stored = stored.get(me).is_some_and(|items| items.contains_key(item));
        if !is_stored {
            writes.push(Update { key: key_of(me, item), size: Some(*size) });
        }
    }
    writes
}

/// Notes since when each owner in the store has been no present member. Forgets all other owners.
fn track_hidden_owners(
    hidden_since: &mut BTreeMap<String, Instant>,
    stored: &Stored,
    owners: &Owners,
) {
    hidden_since.retain(|owner, _| stored.contains_key(owner));
    for owner in stored.keys() {
        let is_present = owners.values().any(|present| present == owner);
        if is_present {
            hidden_since.remove(owner);
        } else {
            hidden_since.entry(owner.clone()).or_insert_with(Instant::now);
        }
    }
}

/// The deletes for the items whose owner has been hidden for [`GRACE`].
fn expired_items(hidden_since: &BTreeMap<String, Instant>, stored: &Stored) -> Vec<Update> {
    let mut deletes = Vec::new();
    for (owner, items) in stored {
        if hidden_since.get(owner).is_some_and(|since| since.elapsed() >= GRACE) {
            deletes
                .extend(items.keys().map(|item| Update { key: key_of(owner, item), size: None }));
        }
    }
    deletes
}

fn key_of(owner: &str, item: &str) -> Arc<str> {
    format!("{PREFIX}{owner}/{item}").into()
}

/// Applies the updates to the store, [`BATCH`] keys at a time.
async fn write(peer: &PeerHandle, updates: &[Update]) -> std::result::Result<(), StoreError> {
    for batch in updates.chunks(BATCH) {
        let mut edits = Vec::new();
        for Update { key, size } in batch {
            let value = size.map(|size| Value::new(&size.into())).transpose()?;
            edits.push(Edit { key: Arc::clone(key), value });
        }
        peer.store().edit_all(edits, None).await?;
    }
    Ok(())
}

/// Made-up items for the example.
fn files(count: u64) -> Items {
    (0..count).map(|number| (format!("file-{number}"), number)).collect()
}

/// Runs three members in one process, and lets one leave.
#[tokio::main]
pub async fn main() -> Result<()> {
    let mut first = Inventory::start(Setup::at("127.0.0.1:0"), files(1_000)).await?;
    let contact = first.peer.address();
    let join = || Inventory::start(Setup::at("127.0.0.1:0").contacts([contact]), files(1_000));
    let _second = join().await?;
    let third = join().await?;

    first.wait_for_items(3_000).await?;
    println!("1,000 items each at {:?}", first.now().keys());

    third.peer.leave().await;
    first.wait_for_items(2_000).await?;
    println!("1,000 items each at {:?}", first.now().keys());
    Ok(())
}

#[cfg(test)]
mod tests {
    use rumormill::testing::TestNetwork;
    use tokio::time::sleep;

    use super::*;

    /// Three members that see each other's items.
    async fn start_three(network: &TestNetwork) -> Result<Vec<Inventory>> {
        network.start_seeds().await?;
        let mut all = Vec::new();
        for index in 0..3 {
            all.push(Inventory::start(network.peer(index), files(1_000)).await?);
        }
        for inventory in &mut all {
            inventory.wait_for_items(3_000).await?;
        }
        Ok(all)
    }

    async fn stored_keys(inventory: &Inventory) -> Result<usize> {
        Ok(inventory.peer.store().list_as::<u64>(PREFIX).await?.len())
    }

    #[tokio::test(start_paused = true)]
    async fn the_items_of_a_restarted_member_are_replaced_by_its_new_ones() -> Result<()> {
        let network = TestNetwork::new(1).with_seeds(3);
        let mut all = start_three(&network).await?;
        network.crash(network.peer_address(2));
        let _restarted = Inventory::start(network.peer(2), files(7)).await?;
        all[1].wait_for_items(2_007).await?;
        sleep(GRACE * 2).await;
        assert_eq!(stored_keys(&all[1]).await?, 2_007);
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn the_items_of_a_member_that_is_cut_off_go_away_and_return_with_it() -> Result<()> {
        let network = TestNetwork::new(1).with_seeds(3);
        let mut all = start_three(&network).await?;
        network.isolate(network.peer_address(0));
        all[1].wait_for_items(2_000).await?;
        sleep(GRACE * 2).await;
        assert_eq!(stored_keys(&all[1]).await?, 2_000);

        network.heal();
        sleep(GRACE * 3).await;
        for inventory in &all {
            assert!(inventory.now().values().eq([&files(1_000); 3]));
            assert_eq!(stored_keys(inventory).await?, 3_000);
        }
        Ok(())
    }
}
