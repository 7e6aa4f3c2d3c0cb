//! The recent changes of members and their tags, which all clients of a peer's stream share.

use std::sync::Arc;

use serde_json::{Value, json};
use tokio::sync::OnceCell;

use super::tags::TagFilter;
use crate::node::{MemberEvents, PeerHandle, Recent, Stopped, TagChanges};
use crate::proto::base::address::Addr;
use crate::proto::base::sorted::SortedMap;
use crate::proto::machine::commands::MemberEvent;
use crate::proto::membership::registry::Status;
use crate::proto::membership::tags::{TagMap, size_of};
use crate::views::{self, MemberView};
use crate::{json, task};

/// Maximum number and bytes of changes that are kept for clients that are slow or resume.
const MAX_MEMBER_CHANGES: (usize, usize) = (4_096, 4 << 20);
/// Estimated bytes that a change takes without its tags.
const CHANGE_BYTES: usize = 256;

/// One change of a member.
#[derive(Debug)]
pub struct MemberChange {
    kind: &'static str,
    address: Addr,
    /// The member afterwards. None if its record is gone.
    member: Option<MemberView>,
    tags_before: TagMap,
}

impl MemberChange {
    /// Whether the member matches the filter, before or after the change.
    pub fn concerns(&self, filter: &TagFilter) -> bool {
        filter.matches(&self.tags_before)
            || self.member.as_ref().is_some_and(|member| filter.matches(&member.tags))
    }

    pub fn to_json(&self) -> Value {
        let mut shown =
            self.member.as_ref().map_or(json!({ "address": self.address }), json::member);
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
                // Subscribe first, so that no change is lost after the look at the members.
                let (events, tag_changes) =
                    (peer.member_events().await?, peer.tag_changes().await?);
                let members = peer.look(views::members).await?.into_iter();
                let tags = members.map(|member| (member.address, member.tags)).collect();
                let changes = Recent::new(MAX_MEMBER_CHANGES.0, MAX_MEMBER_CHANGES.1);
                task::spawn(record(peer.clone(), events, tag_changes, tags, changes.clone()));
                Ok(changes)
            })
            .await
    }
}

/// Records changes until the peer stops. `tags` has those that clients know of each member.
async fn record(
    peer: PeerHandle,
    mut events: MemberEvents,
    mut tag_changes: TagChanges,
    mut tags: SortedMap<Addr, TagMap>,
    changes: Recent<MemberChange>,
) -> Option<()> {
    let mut missed = 0;
    loop {
        let (kind, address) = tokio::select! {
            biased;
            event = events.next() => match event? {
                MemberEvent::Joined(address, _) => ("join", address),
                MemberEvent::Left(address) => ("leave", address),
                MemberEvent::Dead(address) => ("death", address),
                MemberEvent::Forgotten(address) => ("forgotten", address),
                _ => continue,
            },
            change = tag_changes.next() => ("tags", change?.0),
        };
        let member = peer.look(move |machine| views::member(machine, &address)).await.ok()?;
        let present = member.as_ref().filter(|member| member.record.status == Status::Alive);
        // Tags may arrive before the member's record. Its join then has them.
        if kind == "tags" && present.is_none_or(|it| tags.get(&address) == Some(&it.tags)) {
            continue;
        }
        let tags_before = match present {
            Some(member) => tags.insert(address, member.tags.clone()),
            None => tags.remove(&address),
        };
        let tags_before = tags_before.unwrap_or_default();
        let all_missed = events.missed() + tag_changes.missed();
        changes.skip(all_missed - std::mem::replace(&mut missed, all_missed));
        let bytes = size_of(&tags_before) + member.as_ref().map_or(0, |it| size_of(&it.tags));
        changes.add(MemberChange { kind, address, member, tags_before }, CHANGE_BYTES + bytes);
    }
}
