//! The members with their tags as one value, for a program.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::handle::{Stopped, also_on_node};
use super::peer::{Peer, PeerHandle};
use super::peer_subscriptions::MemberDiffs;
use crate::clock::wall_clock;
use crate::proto::base::address::Addr;
use crate::proto::base::sorted::SortedMap;
use crate::proto::machine::members::MemberDiff;
use crate::proto::membership::tags::TagMap;
use crate::task;

/// Time for which a new member is left out while no tags of it have arrived. Its record comes from the seeds, and
/// its tags over links that it has yet to open. A member without tags sends none.
const TAGS_DELAY: Duration = Duration::from_secs(2);

/// The members with their tags, this peer included. Cheap to clone.
///
/// A new member appears together with the tags of its start. One without tags appears after 2 s.
///
/// ```
#[doc = include_str!("../example_setup.txt")]
/// let mut members = peer.members().await?;
/// peer.set_tag("role", "web").await?;
/// while members.now().values().all(|tags| tags.is_empty()) {
///     members.next().await.ok_or("the peer has stopped")?;
/// }
/// assert_eq!(&*members.now()[&peer.address()]["role"], "web");
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Members(watch::Receiver<Arc<BTreeMap<Addr, TagMap>>>);

impl Members {
    /// The latest state. This neither waits nor copies.
    pub fn now(&self) -> Arc<BTreeMap<Addr, TagMap>> {
        Arc::clone(&self.0.borrow())
    }

    /// The latest state, once it differs from the last one that this method has returned. The first call does not
    /// wait. None once the peer has stopped. Cancel safe.
    pub async fn next(&mut self) -> Option<Arc<BTreeMap<Addr, TagMap>>> {
        self.0.changed().await.ok()?;
        Some(Arc::clone(&self.0.borrow_and_update()))
    }
}

/// Keeps the value of [`Members`] up to date.
struct Keeper {
    peer: PeerHandle,
    listed: watch::Sender<Arc<BTreeMap<Addr, TagMap>>>,
    /// The members whose tags may be on their way, each with the end of that wait.
    awaited: SortedMap<Addr, Instant>,
}

impl Keeper {
    async fn read_all(&mut self) -> Result<(), Stopped> {
        let (me, now) = (self.peer.address(), wall_clock().millis());
        let all = self.peer.look(move |machine| {
            let is_ready = machine.is_ready();
            let all = machine.members().members().map(|(member, record)| {
                let age =
                    Duration::from_millis(if is_ready { now.saturating_sub(record.at) } else { 0 });
                (*member, machine.tags_of(member).cloned().unwrap_or_default(), age)
            });
            all.collect::<Vec<_>>()
        });
        let (all, before, mut listed) = (all.await?, self.listed.borrow().clone(), BTreeMap::new());
        self.awaited.clear();
        for (member, tags, age) in all {
            if tags.is_empty() && age < TAGS_DELAY && member != me && !before.contains_key(&member)
            {
                self.awaited.insert(member, Instant::now() + (TAGS_DELAY - age));
            } else {
                listed.insert(member, tags);
            }
        }
        self.listed.send_replace(Arc::new(listed));
        Ok(())
    }

    fn set(&self, member: Addr, tags: Option<TagMap>) {
        self.listed.send_if_modified(|listed| {
            let differs = listed.get(&member) != tags.as_ref();
            match tags {
                _ if !differs => {}
                Some(tags) => drop(Arc::make_mut(listed).insert(member, tags)),
                None => drop(Arc::make_mut(listed).remove(&member)),
            }
            differs
        });
    }

    fn apply(&mut self, MemberDiff { address, before, after, .. }: &MemberDiff) {
        let runs = [before, after].map(|state| state.alive().map(|record| record.incarnation));
        let has_started = runs[0].is_none() || runs[0] != runs[1] && !before.tags.is_empty();
        if runs[1].is_none() || !after.tags.is_empty() {
            self.awaited.remove(address);
        } else if has_started && *address != self.peer.address() {
            self.awaited.insert(*address, Instant::now() + TAGS_DELAY);
        }
        let is_listed = runs[1].is_some() && !self.awaited.contains_key(address);
        self.set(*address, is_listed.then(|| after.tags.clone()));
    }

    /// Runs until the peer has stopped, or the program has dropped its last [`Members`].
    async fn follow(mut self, mut diffs: MemberDiffs) -> Option<()> {
        loop {
            let first = self.awaited.iter().map(|(member, end)| (*end, *member)).min();
            let (end, member) = first.unwrap_or((Instant::now(), self.peer.address()));
            tokio::select! {
                biased;
                () = self.listed.closed() => return None,
                diff = diffs.next() => match diff? {
                    Ok(diff) => self.apply(&diff),
                    Err(_) => self.read_all().await.ok()?,
                },
                () = sleep_until(end), if first.is_some() => {
                    self.awaited.remove(&member);
                    self.set(member, Some(TagMap::new()));
                }
            }
        }
    }
}

also_on_node!(
    #[node(Peer)]
    impl PeerHandle {
        /// The members with their tags, as a value that stays up to date. Keep it, and call [`Members::now`] at each use.
        ///
        /// # Errors
        ///
        /// If the peer has stopped.
        pub async fn members(&self) -> Result<Members, Stopped> {
            let (diffs, (listed, members)) =
                (self.member_diffs().await?, watch::channel(Arc::default()));
            let mut keeper = Keeper { peer: self.clone(), listed, awaited: SortedMap::new() };
            keeper.read_all().await?;
            task::spawn(keeper.follow(diffs));
            Ok(Members(members))
        }
    }
);
