//! Chooses the way by which a new message crosses a link (docs/design/slow-links.md).

use crate::proto::flow::outflow::Mode;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    /// Send it now.
    Push,
    /// Owe it, and push it once the link's window has room.
    Queue,
    /// Owe it, and send it only if the neighbour accepts an offer of it.
    Offer,
    /// Only name it, so that the neighbour can request it.
    Announce,
}

/// The earlier messages of the same publisher that a link owes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ahead {
    Nothing,
    /// They fit into one offer.
    Few,
    Many,
}

/// The facts about a message and a link that decide its way.
#[derive(Clone, Copy, Debug)]
pub(super) struct Situation {
    pub mode: Mode,
    /// Whether the link is part of the tree.
    pub is_eager: bool,
    pub ahead: Ahead,
    /// Whether the message is large, or has arrived in a large batch. A second copy would then cost
    /// more than an offer.
    pub is_bulk: bool,
    /// Whether the message is unordered, and the link has room reserved for it.
    pub may_pass: bool,
    /// Whether a neighbour of an earlier release could not take a push now.
    pub would_overrun: bool,
}

impl Situation {
    pub fn way(self) -> Way {
        let Self { mode, is_eager, ahead, is_bulk, may_pass, would_overrun } = self;
        let takes_push = is_eager && !would_overrun;
        if mode == Mode::Unpaced {
            if takes_push { Way::Push } else { Way::Announce }
        } else if takes_push && may_pass {
            Way::Push
        } else if is_bulk || would_overrun || ahead == Ahead::Many {
            Way::Offer
        } else if !is_eager {
            Way::Announce
        } else if mode == Mode::Open && ahead == Ahead::Nothing {
            Way::Push
        } else {
            Way::Queue
        }
    }
}
