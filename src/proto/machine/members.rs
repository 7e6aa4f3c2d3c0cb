//! What a peer shows of a member, and the changes of that. All events about members that a host
//! gives to programs are derived from these changes.

use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::membership::registry::{Record, Status};
use crate::proto::membership::tags::TagMap;

/// All that a peer shows of one address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct MemberState {
    pub record: Option<Record>,
    pub is_suspected: bool,
    /// The tags of its present run. They may arrive before the record of that run.
    pub tags: TagMap,
    /// The tags with which it has left or died. Empty while it is a member.
    pub former_tags: TagMap,
}

impl MemberState {
    /// The record, while it is that of a member.
    pub fn alive(&self) -> Option<&Record> {
        self.record.as_ref().filter(|record| record.status == Status::Alive)
    }
}

/// A change of what a peer shows of one address.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct MemberDiff {
    pub address: Addr,
    pub before: MemberState,
    pub after: MemberState,
    /// Whether this is the peer's own start, or a rise of its own incarnation. Neither is a join
    /// for its program.
    pub is_own_start: bool,
}

impl MemberDiff {
    /// The events of the library for this change: at most one about membership, and then at most
    /// one about suspicion.
    pub fn events(&self) -> impl Iterator<Item = MemberEvent> {
        self.membership_event().into_iter().chain(self.suspicion_event())
    }

    fn membership_event(&self) -> Option<MemberEvent> {
        // A peer's own start is no join for its program.
        if self.is_own_start {
            return None;
        }

        let address = self.address;
        match (self.before.alive(), &self.after.record) {
            (Some(old), Some(new)) if old.same_transition(new) => None,
            (_, Some(new)) if new.status == Status::Alive => {
                Some(MemberEvent::Joined(address, new.incarnation))
            }
            // Only an address that was a member can leave, die or be forgotten.
            (None, _) => None,
            (_, Some(new)) if new.status == Status::Left => Some(MemberEvent::Left(address)),
            (_, Some(_)) => Some(MemberEvent::Dead(address)),
            (_, None) => Some(MemberEvent::Forgotten(address)),
        }
    }

    /// A suspicion that ends with the membership is not refuted, and has no event.
    fn suspicion_event(&self) -> Option<MemberEvent> {
        match (self.before.is_suspected, self.after.is_suspected) {
            (false, true) => Some(MemberEvent::Suspected(self.address)),
            (true, false) if self.after.alive().is_some() => {
                Some(MemberEvent::Refuted(self.address))
            }
            _ => None,
        }
    }
}

/// A membership change, as reported to a program that embeds a peer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum MemberEvent {
    /// A quorum of seeds has this peer in its registry. Without seeds: this peer's replica has
    /// caught up with an existing replica.
    Registered,
    /// A member joined, or came back in a later incarnation.
    Joined(Addr, Incarnation),
    /// A member left gracefully or, without seeds, was removed by an operator.
    Left(Addr),
    /// The seeds voted a member dead or, without seeds, peers found it dead.
    Dead(Addr),
    /// The seeds have lost or dropped this member's record, and the member is not responding.
    Forgotten(Addr),
    /// This peer suspects a member.
    Suspected(Addr),
    /// A suspected member turned out to be alive.
    Refuted(Addr),
    /// A link is up.
    NeighbourUp(Addr),
    /// A link is down.
    NeighbourDown(Addr),
}

impl MemberEvent {
    pub(crate) fn of_link(peer: Addr, is_up: bool) -> Self {
        if is_up { Self::NeighbourUp(peer) } else { Self::NeighbourDown(peer) }
    }

    /// The peer that the event is about. `None` if that is this peer itself.
    pub fn peer(&self) -> Option<Addr> {
        match self {
            MemberEvent::Registered => None,
            MemberEvent::Joined(peer, _)
            | MemberEvent::Left(peer)
            | MemberEvent::Dead(peer)
            | MemberEvent::Forgotten(peer)
            | MemberEvent::Suspected(peer)
            | MemberEvent::Refuted(peer)
            | MemberEvent::NeighbourUp(peer)
            | MemberEvent::NeighbourDown(peer) => Some(*peer),
        }
    }
}
