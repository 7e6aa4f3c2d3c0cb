//! Reads the mailbox for an HTTP stream, whose client can resume.
//!
//! The id of each event is a [`Cursor`]. Within one run of the peer, its position shows exactly
//! where the client goes on. After a restart, or at another peer, its times of publication show
//! which messages the client has had.

use std::fmt;
use std::future::poll_fn;
use std::ops::Range;
use std::str::FromStr;
use std::sync::Arc;

use tokio::sync::Semaphore;

use super::mailbox::{
    Clocks, KeptRun, Listed, Mail, Outline, Piece, Portion, Reading, Resumed, Resumption, Selector,
    Subscriber, SubscriberId,
};
use super::read_marks::{ReadMarks, WasRead, hex};
use super::recent::Missed;
use super::waiters::PeerWaiters;
use crate::node::library::handle::Stopped;
use crate::node::library::peer::PeerHandle;
use crate::proto::base::time::Time;
use crate::proto::gossip::{AGE_ERROR, MAX_AGE};
use crate::proto::machine::delivery::{Audience, Delivered, DeliveredGossip, Incomplete};
use crate::proto::peer::PeerMachine;

/// The feeds that may wait in the host's inbox to begin in the past. Each may want the whole
/// message list, and the requests of other clients wait behind them.
static OPENING_IN_PAST: Semaphore = Semaphore::const_new(4);

/// How far a reader has come. As text it is the id of an event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cursor {
    /// Identifies the run of the peer, because positions begin anew at each start.
    run: u64,
    /// The number of the next delivery.
    position: u64,
    /// When the reader began. Messages that were published earlier are left out.
    began: Time,
    /// When the reader first reached this run of the peer.
    reached: Time,
    /// The messages read so far.
    read: ReadMarks,
    /// Those read before the reader reached this run. The peer may fetch them again.
    read_before: ReadMarks,
    /// Number of messages that had not reached the peer, as last reported to the reader.
    unfetched: u64,
    /// The reader's subscriber in the mailbox of this run. 0 before it has one.
    subscriber: SubscriberId,
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { run, position, read, read_before, unfetched, subscriber, .. } = self;
        let began = self.began.micros();
        let reached = self.reached.micros();
        write!(f, "{run:x}-{position:x}-{began:x}-{reached:x}-{read}-{read_before}")?;
        write!(f, "-{unfetched:x}-{subscriber:x}-{}-{}", read.numbers(), read_before.numbers())
    }
}

impl FromStr for Cursor {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let mut parts = text.split('-');
        let mut next = || parts.next().ok_or(());
        let mut cursor = Self {
            run: hex(next()?)?,
            position: hex(next()?)?,
            began: Time::from_micros(hex(next()?)?),
            reached: Time::from_micros(hex(next()?)?),
            read: next()?.parse()?,
            read_before: next()?.parse()?,
            unfetched: hex(next()?)?,
            subscriber: hex(next()?)?,
        };

        cursor.read.set_numbers(next().unwrap_or_default())?;
        cursor.read_before.set_numbers(next().unwrap_or_default())?;
        Ok(cursor)
    }
}

/// Where a reader begins.
#[derive(Clone, Debug)]
pub(crate) enum Start {
    /// With the messages that are published from now on.
    Now,
    /// With all that the peer holds or fetches.
    Oldest,
    /// After an earlier event.
    After {
        /// None if the event's id cannot be read.
        last: Option<Cursor>,
        /// Whether the dropped messages of topics that the client adds are a gap.
        wants_added_past: bool,
    },
}

/// The first cursor of a feed.
struct Beginning {
    cursor: Cursor,
    continuity: Continuity,
}

/// How a feed follows on what its client has had.
#[derive(Clone, Copy)]
enum Continuity {
    /// The client is new, so it can have missed nothing.
    New,
    /// It goes on at its position, so each later delivery that is gone is a loss.
    Exact,
    /// Its position cannot be used, so it may have missed any number of messages.
    Lost,
}

impl Beginning {
    /// Finds the place in the peer's numbered deliveries that `start` asks for.
    /// `first_listed_since` returns the position of the first listed message that was published at
    /// a time or later.
    fn of(
        machine: &PeerMachine,
        now: Time,
        start: Start,
        first_listed_since: &mut dyn FnMut(Time) -> u64,
    ) -> Self {
        let run = machine.started().micros();
        let end = machine.rumors().deliveries().numbers().end;

        // A reader skips the messages that were published before `began`. `reached` is the time at
        // which it came to this run of the peer. In `blank` both are zero, so nothing is skipped.
        let blank = Cursor { run, unfetched: machine.rumors().missed(), ..Cursor::default() };
        let fresh = Cursor { position: end, began: now, reached: now, ..blank.clone() };

        match start {
            Start::Now => Self { cursor: fresh, continuity: Continuity::New },
            Start::Oldest => {
                let position = first_listed_since(blank.began);
                Self { cursor: Cursor { position, ..blank }, continuity: Continuity::New }
            }
            Start::After { last: Some(last), .. } if last.run == run && last.position <= end => {
                Self { cursor: last, continuity: Continuity::Exact }
            }
            // Positions begin anew in each run, so the reader starts at the oldest delivery. `read`
            // has the last publication time that the client has got from each publisher, and goes
            // on changing. Its copy `read_before` stays fixed, and identifies the repeats to skip.
            // `began` is by the clock of another run, so it may be in the future.
            Start::After { last: Some(Cursor { began, read, .. }), .. } => {
                let began = began.min(now);
                let position = first_listed_since(began);
                let read_before = read.clone();
                let cursor = Cursor { position, began, reached: now, read, read_before, ..blank };
                Self { cursor, continuity: Continuity::Lost }
            }
            // The client's cursor cannot be read.
            Start::After { last: None, .. } => Self { cursor: fresh, continuity: Continuity::Lost },
        }
    }
}

/// The outline of the delivery that includes a position, if the peer remembers it.
fn listed_outline(machine: &PeerMachine, position: u64) -> Option<Outline<'_>> {
    let delivery = machine.rumors().deliveries().get(machine.rumors().list(), position)?;
    let held = delivery.held.map(|held| (held.messages(), held.published_by_age()));
    Some(Outline { positions: delivery.numbers, audience: delivery.audience, held })
}

/// The delivery that includes a position, if the message list still has its messages.
fn listed_delivery(machine: &PeerMachine, position: u64) -> Option<Delivered> {
    let delivery = machine.rumors().deliveries().get(machine.rumors().list(), position)?;
    let held = delivery.held?;
    let arrived = held.received();

    // The list does not keep the neighbour that has passed a message on, and no stream shows that.
    let gossip = held.outgoing(arrived);
    let message = DeliveredGossip { id: *held.id, gossip, from: None, incomplete: delivery.mark };
    Some(Delivered { message, at: arrived, arrived, audience: delivery.audience })
}

/// A gap before the first message of a feed.
struct FirstGap {
    missed: Missed,
    /// The `unfetched` of the cursor once the gap is reported.
    unfetched: u64,
}

/// The moment at which a feed was opened.
struct Opening {
    time: Time,
    /// The number of the next delivery at that time.
    end: u64,
}

/// Consecutive messages of a feed, which have all in common but their ids, topics and payloads.
pub(crate) struct FedMessages<'a> {
    pub run: &'a KeptRun,
    /// Their indices in `run`.
    pub indices: Range<usize>,
    /// The time of their arrival by the wall clock.
    pub received: Time,
    /// Why they are incomplete for this client, if they are.
    pub incomplete: Option<Incomplete>,
    /// The position of the first message of `run`.
    position: u64,
    cursor: &'a mut Cursor,
}

impl FedMessages<'_> {
    /// Moves the cursor behind the message at an index, and returns it.
    pub(crate) fn cursor_after(&mut self, index: usize) -> &Cursor {
        self.cursor.position = self.position + index as u64 + 1;
        self.cursor.read.add(self.run.tag(), self.run.published(), self.run.number(index));
        self.cursor
    }
}

/// The messages of a peer for one client.
pub(crate) struct MessageFeed {
    subscriber: Subscriber,
    cursor: Cursor,
    /// Set until that gap is taken.
    first_gap: Option<FirstGap>,
    /// Set until the reader has come as far as the deliveries went at the opening.
    opening: Option<Opening>,
    /// Set if it wants only new messages. The host counts it meanwhile.
    _entry: Option<Arc<()>>,
    /// Set for a client that recognises messages by their ids. After a restart of the peer it gets
    /// all messages since it began, so that it misses none that arrive out of order.
    pub may_repeat: bool,
}

impl MessageFeed {
    /// Opens a client's stream of the messages that match the selectors, from `start` on.
    /// `room` returns the bytes that the HTTP clients leave of their budget.
    pub(crate) async fn open(
        peer: &PeerHandle,
        start: Start,
        selectors: Vec<Selector>,
        room: fn() -> usize,
    ) -> Result<Self, Stopped> {
        let _turn = match start {
            Start::Now => None,
            Start::Oldest | Start::After { .. } => OPENING_IN_PAST.acquire().await.ok(),
        };

        // This runs between two inputs of the machine. So no message is delivered after the reader
        // has taken its position, but before the mailbox keeps messages for it.
        let open = move |machine: &PeerMachine, waiting: &mut PeerWaiters, now| {
            Self::new(machine, waiting, now, start, selectors, room)
        };
        peer.with_machine(open).await
    }

    fn new(
        machine: &PeerMachine,
        waiting: &mut PeerWaiters,
        now: Time,
        start: Start,
        selectors: Vec<Selector>,
        room: fn() -> usize,
    ) -> Self {
        let deliveries = machine.rumors().deliveries();
        let opening = Some(Opening { time: now, end: deliveries.numbers().end });
        let listed = Listed {
            positions: deliveries.numbers(),
            outline: &|position| listed_outline(machine, position),
            get: &|position| listed_delivery(machine, position),
        };

        let wants_added_past = matches!(start, Start::After { wants_added_past: true, .. });
        let first_listed_since = &mut |time| waiting.mailbox.first_listed_since(time, &listed);
        let Beginning { mut cursor, continuity } =
            Beginning::of(machine, now, start, first_listed_since);

        let Cursor { position: from, subscriber: earlier, .. } = cursor;
        let resumption = Resumption { selectors, from, earlier, wants_added_past, room };
        let clocks = Clocks { now, wall: machine.by_wall(now) };
        let Resumed { subscriber, id, kept_from } =
            waiting.mailbox.resume(clocks, resumption, &listed);
        cursor.subscriber = id;

        // A client that resumes has missed the deliveries that neither the mailbox nor the list has
        // kept, and the messages that the peer has failed to fetch meanwhile.
        let unfetched = machine.rumors().missed();
        let missed = match continuity {
            Continuity::New => Missed::Nothing,
            Continuity::Lost => Missed::Unknown,
            Continuity::Exact => {
                let not_kept = cursor.position..kept_from;
                let unlisted = waiting.mailbox.count_unlisted(id, cursor.began, not_kept, &listed);
                let count = unlisted + unfetched.saturating_sub(cursor.unfetched);
                if count == 0 { Missed::Nothing } else { Missed::Some(count) }
            }
        };
        let first_gap = (missed != Missed::Nothing).then_some(FirstGap { missed, unfetched });

        // A new message normally waits until the older ones of its publisher are fetched. A reader
        // that does not want those older ones is registered, so that the machine delivers new
        // messages to it without that wait.
        let began = cursor.began;
        let _entry = (began != Audience::WITH_HISTORY).then(|| waiting.add_new_subscriber(began));

        Self { subscriber, cursor, first_gap, opening, _entry, may_repeat: false }
    }

    /// The cursor behind all that was taken. None until a gap before the first message is taken,
    /// because a client that resumed with this cursor would not be notified of that gap.
    pub(crate) fn cursor(&self) -> Option<&Cursor> {
        self.first_gap.is_none().then_some(&self.cursor)
    }

    /// Returns the time of the opening, once: when all that was delivered before it has been taken.
    pub(crate) fn take_synced(&mut self) -> Option<Time> {
        let position = self.cursor()?.position;
        self.opening.take_if(|opening| opening.end <= position).map(|opening| opening.time)
    }

    /// Waits until there is something to [take](Self::take). Cancel safe.
    pub(crate) async fn wait(&mut self) -> Result<(), Stopped> {
        // After a first gap the cursor may still have to move past the messages of other topics.
        let position = self.cursor.position;
        let is_before_opening = self.opening.as_ref().is_some_and(|opening| position < opening.end);
        if self.first_gap.is_some() || is_before_opening {
            return Ok(());
        }

        let has_mail = poll_fn(|cx| self.subscriber.poll_mail(cx)).await;
        if has_mail { Ok(()) } else { Err(Stopped) }
    }

    /// Takes the next gap, or else passes the next messages to `show`. Even without any, the cursor
    /// moves past the messages of other topics.
    pub(crate) fn take(
        &mut self,
        portion: Portion,
        show: &mut dyn FnMut(&mut FedMessages<'_>),
    ) -> Missed {
        if let Some(FirstGap { missed, unfetched }) = self.first_gap.take() {
            self.cursor.unfetched = unfetched;
            return missed;
        }

        let Reading { mail, position, clocks } = self.subscriber.read(portion);
        let missed = match mail {
            Mail::Skipped(count) => Missed::Some(count),
            Mail::Unfetched(count) => {
                self.cursor.unfetched = self.cursor.unfetched.saturating_add(count);
                Missed::Some(count)
            }
            Mail::Messages(pieces) => {
                for piece in pieces {
                    self.pass(piece, clocks, show);
                }
                Missed::Nothing
            }
        };

        self.cursor.position = position;
        missed
    }

    /// Passes those messages of a piece to `show` that the client gets, and marks them as read.
    fn pass(&mut self, piece: Piece, clocks: Clocks, show: &mut dyn FnMut(&mut FedMessages<'_>)) {
        let Piece { position, run, mut indices } = piece;
        if !run.is_for(self.cursor.began) {
            return;
        }

        // `read_before` recognises the messages that the client has had before a restart of the
        // peer. It had them all by the time it `reached` this run. Once they are too old to arrive
        // again, `read_before` is cleared. That shortens the cursor, which is sent with each
        // message.
        if run.arrived.since(self.cursor.reached) > MAX_AGE + AGE_ERROR {
            self.cursor.read_before = ReadMarks::default();
        }

        // The client may have had only the first messages of a batch.
        while !indices.is_empty() {
            let read_before = &self.cursor.read_before;
            let was_read_at =
                |index| read_before.was_read(run.tag(), run.published(), run.number(index));
            let was_read = was_read_at(indices.start);
            let end = indices.clone().find(|index| was_read_at(*index) != was_read);
            let alike = indices.start..end.unwrap_or(indices.end);
            indices.start = alike.end;
            if !self.is_new(&run, &was_read) {
                continue;
            }

            // A message that is in turn in this run of the peer is still out of turn if the client
            // may have had a later one of its publisher in another run.
            let mut fed = FedMessages {
                run: &run,
                indices: alike,
                received: clocks.by_wall(run.arrived),
                incomplete: run
                    .mark()
                    .or((was_read != WasRead::No).then_some(Incomplete::OutOfTurn)),
                position,
                cursor: &mut self.cursor,
            };
            show(&mut fed);
            fed.cursor_after(indices.start - 1);
        }
    }

    /// Whether messages are new to the client. Their age alone does not show that, because a copy
    /// may have waited on a link.
    fn is_new(&self, run: &KeptRun, was_read: &WasRead) -> bool {
        let Cursor { began, reached, .. } = &self.cursor;
        match was_read {
            WasRead::No => run.published_by_age() >= *began,
            _ if self.may_repeat => run.published_by_age() >= *began,
            WasRead::Yes => false,
            WasRead::Unknown => run.published_by_age() >= *reached,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;
    use crate::node::{Peer, bind};
    use crate::proto::machine::config::{Membership, PeerConfig};
    use crate::proto::machine::network::Network;

    async fn start_alone() -> Peer {
        let listener = bind(([127, 0, 0, 1], 0).into()).await.unwrap();
        let address = listener.local_addr().unwrap().into();
        let config = PeerConfig::new(address, Network::without_seeds("test"));
        let config = config.membership(Membership::Open(Vec::new())).gossip_count(0);
        let peer = Peer::start(listener, config).unwrap();
        peer.ready().await.unwrap();
        peer
    }

    async fn open_quiet_topic(peer: &Peer, start: Start) -> MessageFeed {
        let selectors = vec![Selector::Topic("quiet".into())];
        MessageFeed::open(&peer.handle(), start, selectors, || usize::MAX).await.unwrap()
    }

    #[tokio::test]
    async fn a_feed_that_begins_with_a_gap_is_synced_without_a_further_message() {
        let peer = start_alone().await;
        peer.publish("other", "unwanted").await.unwrap();
        let of_another_run = Start::After { last: Some(Cursor::default()), wants_added_past: true };
        let mut feed = open_quiet_topic(&peer, of_another_run).await;

        let portion = Portion { messages: 1, bytes: 0 };
        assert_eq!(feed.take(portion, &mut |_| {}), Missed::Unknown);
        assert!(pin!(feed.wait()).poll(&mut Context::from_waker(Waker::noop())).is_ready());
        assert_eq!(feed.take(portion, &mut |_| {}), Missed::Nothing);
        assert!(feed.take_synced().is_some());
    }

    #[tokio::test]
    async fn other_requests_pass_a_crowd_that_wants_old_messages() {
        let peer = start_alone().await;
        let mut crowd: Vec<_> =
            (0..20).map(|_| Box::pin(open_quiet_topic(&peer, Start::Oldest))).collect();
        for opening in &mut crowd {
            let _ = opening.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        }

        // Subscribers are numbered in the order in which the peer has served them.
        let served_before = open_quiet_topic(&peer, Start::Now).await.cursor.subscriber - 1;
        assert!(served_before < 10, "{served_before}");
    }
}
