//! Chooses the way by which a new message crosses a link (docs/design/slow-links.md).

use super::owed::Debt;
use super::{Announcement, Link};
use crate::proto::base::limits::Limit;
use crate::proto::base::time::Time;
use crate::proto::flow::uplink::Uplink;
use crate::proto::flow::{GOSSIP_BYTES, LARGE, are_small};
use crate::proto::gossip::list::share_of;
use crate::proto::gossip::origins::OriginState;
use crate::proto::machine::Conn;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::Tag;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Way {
    /// Send it now.
    Push,
    /// Owe it: push it once the link's window has room, or send it only if the neighbour accepts
    /// an offer of it.
    Owe(Debt),
    /// Only name it, so that the neighbour can request it.
    Announce,
}

/// The earlier messages of the same publisher that a link owes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ahead {
    Nothing,
    /// They fit into one offer.
    Few,
    Many,
}

/// A message that this peer has just accepted or published, with the facts that decide its way over
/// each link.
pub(in crate::proto::gossip) struct NewMessage<'a> {
    /// The link over which it has arrived. None for an own message.
    pub from: Option<Conn>,
    /// None if the list has evicted the message at once.
    pub origin: Option<&'a OriginState>,
    pub tag: Tag,
    pub announcement: Announcement,
    pub published: Time,
    /// Length of the payload.
    pub bytes: usize,
    pub is_batch: bool,
    /// Number of its messages.
    pub count: u64,
    /// Whether it is small, and was fetched together with many others.
    pub is_of_bulk: bool,
}

impl NewMessage<'_> {
    /// Chooses how this message crosses one link: it is pushed now, queued for a push, offered, or
    /// only announced.
    ///
    /// `is_eager` if the link is part of the tree, along which messages are pushed. The choice may
    /// use up room that the link reserves for unordered messages.
    pub(crate) fn choose_way(
        &self,
        turn: &mut PeerTurn<'_>,
        uplink: &mut Uplink,
        link: &Link,
        is_eager: bool,
    ) -> Way {
        let is_own = self.from.is_none();
        let is_large = self.is_large_for(uplink, link.conn);
        let number = self.announcement.number;
        let is_unordered = self.origin.is_some_and(|origin| origin.unordered.contains(&number));
        let is_backed_up = uplink.is_backed_up(turn.now, link.conn);

        // `ahead` is how many earlier messages of this origin are owed to the neighbour. An ordered
        // message must not pass them. A message that is large, or was fetched with many others with
        // which it travels on, is offered, because a needless copy would cost more.
        let ahead = self.owed_ahead(uplink, link);
        let is_bulk = is_large || self.is_of_bulk;

        // A small unordered message may pass the link's queue, within a little room that is
        // reserved for that.
        let may_pass = is_unordered
            && is_eager
            && !is_large
            && uplink.reserve_passing(link.conn, share_of(self.bytes));

        let way = if may_pass {
            Way::Push
        } else if is_bulk || ahead == Ahead::Many {
            Way::Owe(Debt::Offer)
        } else if !is_eager {
            Way::Announce
        } else if !is_backed_up && ahead == Ahead::Nothing {
            Way::Push
        } else {
            Way::Owe(Debt::Push)
        };
        debug_assert!(
            way != Way::Push || ahead == Ahead::Nothing || is_unordered,
            "a push passes an owed message"
        );

        // A link of the tree should get a push. If it was too slow for one, that is counted for
        // operators.
        let is_held_up = way != Way::Push && is_backed_up;
        if is_eager && is_held_up {
            let limit = if is_own { Limit::Own } else { Limit::Forwarded };
            turn.over_limit(limit, Some(link.peer));
        }
        way
    }

    /// Whether this message is too long for a push over a link.
    ///
    /// An offer costs a round trip, which matters on a long link. So a batch of small messages is
    /// pushed while the link's window has room for it, as each of them would be by itself. The
    /// window of a local link is short.
    fn is_large_for(&self, uplink: &Uplink, conn: Conn) -> bool {
        if self.bytes < LARGE {
            return false;
        }

        !are_small(self.count, self.bytes as u64) || !uplink.has_room_for(conn, 0, self.bytes)
    }

    /// How many earlier messages of the same origin a link owes. `Many` are more than one offer
    /// holds, if they are as long as this one.
    fn owed_ahead(&self, uplink: &Uplink, link: &Link) -> Ahead {
        let span = link.owed.ahead_of(&self.tag, self.announcement.number);
        if span == 0 {
            return Ahead::Nothing;
        }

        let count = span.div_ceil(self.count);
        let size = link.offer_size(uplink.offer_room(link.conn));
        let fitting = size.count.min(size.small_bytes / (GOSSIP_BYTES + self.bytes)) as u64;
        if count > fitting { Ahead::Many } else { Ahead::Few }
    }
}
