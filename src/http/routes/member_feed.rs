//! The recent changes of members, which all clients of a peer's stream share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep_until};

use crate::http::json;
use crate::http::views::{self, MemberView};
use crate::node::{MemberDiffs, PeerHandle, Recent, Stopped};
use crate::proto::base::address::Addr;
use crate::proto::machine::members::MemberDiff;
use crate::proto::membership::registry::Status;
use crate::proto::membership::tags::size_of;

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
pub(crate) struct MemberChange {
    kind: &'static str,
    address: Addr,
    /// The member before and after the change. None without a record.
    before: Option<MemberView>,
    after: Option<MemberView>,
}

impl MemberChange {
    /// Names the kind of a change for the stream of members. None if the list of members shows no
    /// difference.
    fn of(MemberDiff { address, before, after, .. }: &MemberDiff) -> Option<Self> {
        let before = views::member(address, before);
        let after = views::member(address, after);

        let kind = match (&before, &after) {
            (None, None) => return None,
            (_, None) => "forgotten",
            // The incarnation and the status of the record are the same.
            (Some(old), Some(new)) if old.record.same_transition(&new.record) => {
                if old.tags != new.tags {
                    "tags"
                } else if new.record.status != Status::Alive {
                    // No update follows a death or a leave, until the member joins again.
                    return None;
                } else if json::member(old) == json::member(new) {
                    return None;
                } else {
                    UPDATE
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
    pub(crate) fn before_and_after(&self) -> impl Iterator<Item = &MemberView> {
        self.before.iter().chain(&self.after)
    }

    pub(crate) fn to_json(&self) -> Value {
        let mut shown =
            self.after.as_ref().map_or(json!({ "address": self.address }), json::member);
        shown["change"] = self.kind.into();
        shown
    }
}

/// The changes since the first client asked for them. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct MemberFeed(Arc<OnceCell<Recent<MemberChange>>>);

impl MemberFeed {
    /// The recent changes. The first call starts the task that records them.
    pub(crate) async fn changes(
        &self,
        peer: &PeerHandle,
    ) -> Result<&Recent<MemberChange>, Stopped> {
        self.0
            .get_or_try_init(async || {
                let changes = Recent::new(MAX_MEMBER_CHANGES, MAX_MEMBER_CHANGE_BYTES);
                tokio::spawn(record(peer.member_diffs().await?, changes.clone()));
                Ok(changes)
            })
            .await
    }
}

/// An update that is held back until it is `due`.
struct HeldUpdate {
    due: Instant,
    change: MemberChange,
}

/// Adds each change of a member to `changes`, from which the streams of clients read. Returns None
/// when the peer stops.
///
/// A change of the kind `UPDATE`, such as a suspicion that the member has failed, is held back for
/// `UPDATE_DELAY`. Most suspicions end in a join or a death before that, and clients then get only
/// that change.
async fn record(mut diffs: MemberDiffs, changes: Recent<MemberChange>) -> Option<()> {
    let mut updates: BTreeMap<Addr, HeldUpdate> = BTreeMap::new();
    loop {
        let next = updates.iter().map(|(address, held)| (held.due, *address)).min();
        let next_due = next.map_or_else(Instant::now, |(due, _)| due);
        let diff = tokio::select! {
            diff = diffs.next() => diff?,
            () = sleep_until(next_due), if next.is_some() => {
                let (_, address) = next?;
                let held = updates.remove(&address)?;
                add(&changes, held.change);
                continue;
            }
        };

        // An error has the number of changes that this task has missed. Skipping as many numbers
        // makes each stream send the whole list again, which covers the held updates too.
        let change = match diff {
            Ok(diff) => MemberChange::of(&diff),
            Err(missed) => {
                let held = std::mem::take(&mut updates).len();
                changes.skip(missed + held as u64);
                continue;
            }
        };
        let Some(change) = change else { continue };

        // Each change replaces the held update of its member. A further update keeps the time of
        // the first.
        let replaced = updates.remove(&change.address);
        if change.kind == UPDATE {
            let due = replaced.map_or_else(|| Instant::now() + UPDATE_DELAY, |held| held.due);
            updates.insert(change.address, HeldUpdate { due, change });
        } else {
            add(&changes, change);
        }
    }
}

/// Adds a change with an estimate of its bytes.
fn add(changes: &Recent<MemberChange>, change: MemberChange) {
    let tag_bytes: usize = change.before_and_after().map(|member| size_of(&member.tags)).sum();
    changes.add(change, CHANGE_BYTES + tag_bytes);
}
