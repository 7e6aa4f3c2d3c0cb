//! Reads the mailbox for a subscription of the library.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use super::mailbox::{Mail, Piece, Portion, Selector, Subscriber};
use super::waiters::PeerWaiters;
use crate::proto::base::time::Time;
use crate::proto::machine::commands::Delivery;
use crate::proto::machine::delivery::Audience;

/// The most that a subscription takes out of the mailbox before the program asks for it. So it
/// seldom needs the lock, and keeps little memory of its own.
const READ_AHEAD: Portion = Portion { messages: 32, bytes: 16 << 10 };

/// An item of a subscription: a message, or the number of missed messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Received {
    /// A message. Each message is delivered once, including this peer's own.
    Message(Delivery),
    /// This many messages were skipped, because the program or the peer's link was too slow. If
    /// messages never reached the peer, their topics are unknown, so every subscriber gets their
    /// count.
    Missed(u64),
}

/// The messages of one subscription.
pub(crate) struct MessageReader {
    subscriber: Subscriber,
    /// Messages that were published before this time are left out.
    began: Time,
    /// The host counts this as a subscriber to new messages for as long as this value exists.
    _entry: Option<Arc<()>>,
    /// The messages that the program gets next, or else the gap.
    ready: VecDeque<Piece>,
    missed: Option<u64>,
}

impl MessageReader {
    /// Subscribes to all messages that are delivered from now on. The `earlier` ones come first.
    pub(crate) fn of_all(
        waiting: &mut PeerWaiters,
        selectors: Vec<Selector>,
        earlier: VecDeque<Piece>,
    ) -> Self {
        Self { ready: earlier, ..Self::new(waiting.mailbox.subscribe(selectors)) }
    }

    /// Subscribes to the messages that are published from now on.
    pub(crate) fn of_new(waiting: &mut PeerWaiters, selectors: Vec<Selector>, now: Time) -> Self {
        let _entry = Some(waiting.add_new_subscriber(now));
        Self { began: now, _entry, ..Self::new(waiting.mailbox.subscribe(selectors)) }
    }

    fn new(subscriber: Subscriber) -> Self {
        Self {
            subscriber,
            began: Audience::WITH_HISTORY,
            _entry: None,
            ready: VecDeque::new(),
            missed: None,
        }
    }

    /// Polls for the next item. None once the peer has stopped and all items are read.
    pub(crate) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Received>> {
        loop {
            // Without this, a subscriber with a long backlog would keep other tasks from running.
            let budget = ready!(tokio::task::coop::poll_proceed(cx));
            if self.ready.is_empty() {
                if !ready!(self.subscriber.poll_mail(cx)) {
                    return Poll::Ready(None);
                }
                self.read_ahead();
            }

            budget.made_progress();
            if let Some(received) = self.pop() {
                return Poll::Ready(Some(received));
            }
        }
    }

    /// The next item, if one has arrived.
    pub(crate) fn try_next(&mut self) -> Option<Received> {
        while self.ready.is_empty() && self.missed.is_none() && self.read_ahead() {}
        self.pop()
    }

    /// Takes the next mail, which may have no wanted message. Returns whether there was any.
    fn read_ahead(&mut self) -> bool {
        let pieces = match self.subscriber.read(READ_AHEAD).mail {
            Mail::Messages(pieces) => pieces,
            Mail::Skipped(count) | Mail::Unfetched(count) => {
                self.missed = Some(count);
                return true;
            }
        };

        let has_any = !pieces.is_empty();
        let is_wanted = |Piece { run, .. }: &Piece| {
            run.is_for(self.began) && run.published_by_age() >= self.began
        };
        self.ready.extend(pieces.into_iter().filter(is_wanted));
        has_any
    }

    fn pop(&mut self) -> Option<Received> {
        let Some(piece) = self.ready.front_mut() else {
            return self.missed.take().map(Received::Missed);
        };
        let message = piece.run.delivery(piece.indices.next()?);
        if piece.indices.is_empty() {
            self.ready.pop_front();
        }

        // The first subscription of a topic may have begun with a long history.
        if self.ready.is_empty() {
            self.ready.shrink_to(READ_AHEAD.messages);
        }
        Some(Received::Message(message))
    }
}

impl fmt::Debug for MessageReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.subscriber.fmt(f)
    }
}
