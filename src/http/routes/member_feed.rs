//! The recent changes of members, which all clients of a peer's stream share.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep_until};

use crate::node::{MemberDiffs, PeerHandle, Recent, Stopped};
use crate::proto::base::address::Addr;
use crate::proto::base::sorted::SortedMap;
use crate::proto::machine::members::MemberDiff;
use crate::proto::membership::registry::Status;
use crate::proto::membership::tags::size_of;
use crate::views::{self, MemberView};
use crate::{json, task};

/// Maximum number of changes that are kept for clients that are slow or resume.
const MAX_MEMBER_CHANGES: usize = 4_096;
/// Maximum bytes of the changes that are kept for those clients.
const MAX_MEMBER_CHANGE_BYTES: usize = 4 << 20;
/// Estimated bytes that a change takes without its tags.
const CHANGE_BYTES: usize = 256;
/// The kind of a change that has none of its own, such as the beginning or end of a suspicion.
const UPDATE: &str = "update";
/// Time for which an update is held back. Most suspicions end in a join or death before that, and
/// then run no handler of their own.
const UPDATE_DELAY: Duration = Duration::from_secs(1);

/// One change of a member.
#[derive(Debug)]
pub struct MemberChange {
    kind: &'static str,
    address: Addr,
    /// The member before and after the change. None without a record.
    before: Option<MemberView>,
    after: Option<MemberView>,
}

impl MemberChange {
    /// None if the list of members shows no difference.
    fn of(MemberDiff { address, before, after, .. }: &MemberDiff) -> Option<Self> {
        let (before, after) = (views::member(address, before), views::member(address, after));
        let kind = match (&before, &after) {
            (None, None) => return None,
            (_, None) => "forgotten",
            (Some(old), Some(new)) if old.record.same_transition(&new.record) => {
                match old.tags == new.tags {
                    // Nothing follows a death or a leave, until the member joins again.
                    true if new.record.status != Status::Alive => return None,
                    true if json::member(old) == json::member(new) => return None,
                    true => UPDATE,
                    false => "tags",
                }
            }
            (_, Some(new)) => match new.record.status {
                Status::Alive => "join",
                Status::Left => "leave",
                Status::Dead => "death",
            },
        };
        Some(Self { kind, address: *address, before, after })
    }

    /// The member before and after the change, where it has a record.
    pub fn sides(&self) -> impl Iterator<Item = &MemberView> {
        self.before.iter().chain(&self.after)
    }

    pub fn to_json(&self) -> Value {
        let mut shown =
            self.after.as_ref().map_or(json!({ "address": self.address }), json::member);
        shown["change"] = self.kind.into();
        shown
    }
}

/// The changes since the first client asked for them. Cheap to clone.
#[derive(Clone, Default)]
pub struct MemberFeed(Arc<OnceCell<Recent<MemberChange>>>);

impl MemberFeed {
    pub async fn changes(&self, peer: &PeerHandle) -> Result<&Recent<MemberChange>, Stopped> {
        self.0
            .get_or_try_init(async || {
                let changes = Recent::new(MAX_MEMBER_CHANGES, MAX_MEMBER_CHANGE_BYTES);
                task::spawn(record(peer.member_diffs().await?, changes.clone()));
                Ok(changes)
            })
            .await
    }
}

/// Records changes until the peer stops.
async fn record(mut diffs: MemberDiffs, changes: Recent<MemberChange>) -> Option<()> {
    let mut updates: SortedMap<Addr, (Instant, MemberChange)> = SortedMap::new();
    let add = |change: MemberChange| {
        let tags: usize = change.sides().map(|member| size_of(&member.tags)).sum();
        changes.add(change, CHANGE_BYTES + tags);
    };
    loop {
        let next = updates.iter().map(|(address, (due, _))| (*due, *address)).min();
        let diff = tokio::select! {
            diff = diffs.next() => diff?,
            () = sleep_until(next.map_or_else(Instant::now, |(due, _)| due)), if next.is_some() => {
                add(updates.remove(&next?.1)?.1);
                continue;
            }
        };
        match diff.map(|diff| MemberChange::of(&diff)) {
            Ok(None) => {}
            Ok(Some(change)) => match (change.kind, updates.remove(&change.address)) {
                (UPDATE, held) => {
                    let due = held.map_or_else(|| Instant::now() + UPDATE_DELAY, |(due, _)| due);
                    updates.insert(change.address, (due, change));
                }
                _ => add(change),
            },
            Err(missed) => changes.skip(missed + std::mem::take(&mut updates).len() as u64),
        }
    }
}
