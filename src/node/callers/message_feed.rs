//! Reads the messages of a peer in the order of their delivery, for a client that can resume.
//!
//! The messages stay in the peer's own list, so a reader that falls behind costs no memory. It
//! misses those that the list has dropped meanwhile.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;
use std::sync::Arc;

use super::read_marks::{ReadMarks, WasRead, hex};
use super::recent::Missed;
use super::wakers::Wakeup;
use crate::node::library::handle::Stopped;
use crate::node::library::peer::PeerHandle;
use crate::proto::base::time::Time;
use crate::proto::gossip::list::HeldMessage;
use crate::proto::gossip::{AGE_ERROR, MAX_AGE};
use crate::proto::machine::delivery::{Audience, Incomplete};
use crate::proto::message::topic::TopicFilter;
use crate::proto::peer::PeerMachine;

/// Maximum number of positions that are read at once. The peer handles no input meanwhile.
const MAX_BATCH_POSITIONS: u64 = 4_096;
/// Maximum bytes that are read at once, except for a single larger message.
const MAX_BATCH_BYTES: usize = 64 << 10;

/// Approximate bytes that a message takes in a batch beyond its payload, mostly for its cursor.
const EVENT_BYTES: usize = 512;

/// How far a reader has come. As text it is the id of an event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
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
}

impl Cursor {
    /// For a reader that recognises messages by their ids. After a restart of the peer it gets all
    /// messages since it began, so that it misses none that arrive out of order.
    pub fn with_repeats(self) -> Self {
        Self { read: ReadMarks::default(), read_before: ReadMarks::default(), ..self }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { run, position, read, read_before, unfetched, .. } = self;
        let began = self.began.micros();
        let reached = self.reached.micros();
        write!(f, "{run:x}-{position:x}-{began:x}-{reached:x}-{read}-{read_before}-{unfetched:x}")
    }
}

impl FromStr for Cursor {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        // The ids of earlier releases have only the first five parts.
        let mut parts = text.split('-');
        let mut next = |default| parts.next().unwrap_or(default);
        Ok(Self {
            run: hex(next(""))?,
            position: hex(next(""))?,
            began: Time::from_micros(hex(next(""))?),
            reached: Time::from_micros(hex(next(""))?),
            read: next("").parse()?,
            read_before: next("0").parse()?,
            unfetched: hex(next("0"))?,
        })
    }
}

/// Where a reader begins.
#[derive(Clone, Debug)]
pub enum Start {
    /// With the messages that are published from now on.
    Now,
    /// With all that the peer holds or fetches.
    Oldest,
    /// After an earlier event. None if its id cannot be read.
    After(Option<Cursor>),
}

/// Messages that a reader gets at once, each with the cursor behind it.
pub struct Batch<T> {
    pub missed: Missed,
    pub messages: Vec<(Cursor, T)>,
}

/// The state of one reader.
#[derive(Clone)]
struct Reader {
    cursor: Cursor,
    filter: Option<Arc<TopicFilter>>,
    /// The first position whose loss is reported to the client. Earlier gaps are older than the
    /// reader.
    counts_losses_from: u64,
    /// Whether it could not resume at its position, and the client has not been notified yet.
    is_lost: bool,
    /// Whether the list has to be read, whatever has arrived.
    is_behind: bool,
}

impl Reader {
    /// Makes the reader for a client's stream of messages, at the position in the peer's numbered
    /// deliveries that `start` asks for. A client that resumes passes its last cursor. If that
    /// position cannot be used, the reader `is_lost`, and the client is notified that it may have
    /// missed messages.
    fn new(
        machine: &PeerMachine,
        now: Time,
        start: Start,
        filter: Option<Arc<TopicFilter>>,
    ) -> Self {
        let run = machine.started().micros();
        let Range { start: first, end: next } = machine.rumors().deliveries().numbers();

        // A reader skips the messages that were published before `began`. `reached` is the time at
        // which it came to this run of the peer. In `oldest` both are zero, so nothing is skipped.
        let oldest = Cursor {
            run,
            position: first,
            unfetched: machine.rumors().missed(),
            ..Cursor::default()
        };
        let fresh = Cursor { position: next, began: now, reached: now, ..oldest.clone() };

        let mut counts_losses_from = next;
        let mut is_lost = false;
        let cursor = match start {
            Start::Now => fresh,
            Start::Oldest => oldest,
            // The cursor is from this run of the peer, so each later delivery that was dropped is a
            // loss.
            Start::After(Some(last)) if last.run == run && last.position <= next => {
                counts_losses_from = last.position;
                last
            }
            // Positions begin anew in each run, so the reader starts at the oldest delivery. `read`
            // has the last publication time that the client has got from each publisher, and goes
            // on changing. Its copy `read_before` stays fixed, and identifies the repeats to skip.
            // `began` is by the clock of another run, so it may be in the future.
            Start::After(Some(Cursor { began, read, .. })) => {
                is_lost = true;
                let read_before = read.clone();
                Cursor { began: began.min(now), reached: now, read, read_before, ..oldest }
            }
            // The client's cursor cannot be read.
            Start::After(None) => {
                is_lost = true;
                fresh
            }
        };

        // With `is_behind`, the first read does not wait for a new delivery.
        Self { cursor, filter, counts_losses_from, is_lost, is_behind: true }
    }

    /// Whether the reader wants this message. Its age alone does not show that it is new, because a
    /// copy may have waited on a link.
    fn wants(&self, message: &HeldMessage<'_>) -> bool {
        let Cursor { began, reached, read_before, .. } = &self.cursor;
        let is_new = match read_before.was_read(&message.origin.tag, message.published()) {
            WasRead::No => message.published_by_age() >= *began,
            WasRead::Yes => false,
            WasRead::Unknown => message.published_by_age() >= *reached,
        };
        is_new && self.filter.as_ref().is_none_or(|filter| filter.matches(&message.payload()))
    }

    /// Reads the next batch for a client from the peer's list of messages, and moves the cursor
    /// past it. The batch also counts the messages that this client will never get. It is short,
    /// because the peer handles no input meanwhile.
    fn read<T>(&mut self, machine: &PeerMachine, copy: Copier<T>) -> Batch<T> {
        let list = machine.rumors().list();
        let deliveries = machine.rumors().deliveries();
        let Range { start, end } = deliveries.numbers();

        // The reader has missed the deliveries that were dropped before it came to them, and the
        // messages that the peer has failed to fetch since the last batch.
        let first = self.cursor.position.max(start);
        let dropped = first.saturating_sub(self.cursor.position.max(self.counts_losses_from));
        let unfetched = machine.rumors().missed();
        let mut missed = dropped + unfetched.saturating_sub(self.cursor.unfetched);
        self.cursor.unfetched = unfetched;
        self.cursor.position = first;

        let mut messages = Vec::new();
        let mut bytes = 0;
        for position in first..end.min(first + MAX_BATCH_POSITIONS) {
            self.cursor.position = position + 1;
            // A new message may have to wait for older ones of its publisher. It is then delivered
            // twice: at once for the readers that began too late to want those, and in its turn for
            // the others.
            if !deliveries.is_for(position, self.cursor.began) {
                continue;
            }
            let Some((message, incomplete)) = deliveries.get(list, position) else {
                // The list has dropped the message. That is no loss if it is older than the reader.
                missed += u64::from(position >= self.counts_losses_from);
                continue;
            };

            // `read_before` recognises the messages that the client has had before a restart of the
            // peer. It had them all by the time it `reached` this run. Once they are too old to
            // arrive again, `read_before` is cleared. That shortens the cursor, which is sent with
            // each message.
            if message.received().since(self.cursor.reached) > MAX_AGE + AGE_ERROR {
                self.cursor.read_before = ReadMarks::default();
            }

            if self.wants(&message) {
                self.cursor.read.add(&message.origin.tag, message.published());
                messages.push((self.cursor.clone(), copy(machine, message, incomplete)));
                bytes += EVENT_BYTES + message.bytes();
            }
            if bytes >= MAX_BATCH_BYTES {
                break;
            }
        }

        self.is_behind = self.cursor.position < end;
        let missed = if missed == 0 { Missed::Nothing } else { Missed::Some(missed) };
        Batch { missed, messages }
    }
}

/// Copies the parts of a message that a client gets, and whether its delivery was incomplete.
type Copier<T> = fn(&PeerMachine, HeldMessage<'_>, Option<Incomplete>) -> T;

/// The moment at which a feed was opened.
struct Opening {
    time: Time,
    /// The number of the next delivery at that time.
    end: u64,
}

/// The messages of a peer for one client.
pub struct MessageFeed {
    peer: PeerHandle,
    reader: Reader,
    wakeup: Wakeup,
    /// Set until the reader has come as far as the list went at the opening.
    opening: Option<Opening>,
    /// Set if it wants only new messages. The host counts it meanwhile.
    _entry: Option<Arc<()>>,
}

impl MessageFeed {
    /// Opens a client's stream of the messages that match the filter, or of all, from `start` on.
    pub async fn open(
        peer: PeerHandle,
        start: Start,
        filter: Option<Arc<TopicFilter>>,
    ) -> Result<Self, Stopped> {
        // This runs between two inputs of the machine. So no message is delivered after the reader
        // has taken its position, but before it is registered to be woken.
        let opened = peer.with_machine(move |machine, waiting, now| {
            let streams = &mut waiting.message_streams;
            let wakeup = match &filter {
                Some(filter) => streams.add_filtered_stream(filter, waiting.deliveries),
                None => streams.add_stream(Arc::default(), waiting.deliveries),
            };
            let opening = Opening { time: now, end: machine.rumors().deliveries().numbers().end };
            let reader = Reader::new(machine, now, start, filter);

            // A new message normally waits until the older ones of its publisher are fetched. A
            // reader that does not want those older ones is registered, so that the machine
            // delivers new messages to it without that wait.
            let began = reader.cursor.began;
            let entry =
                (began != Audience::WITH_HISTORY).then(|| waiting.add_new_subscriber(began));
            (reader, wakeup, opening, entry)
        });

        let (reader, wakeup, opening, _entry) = opened.await?;
        Ok(Self { peer, reader, wakeup, opening: Some(opening), _entry })
    }

    /// The cursor behind the last batch. None until a batch has reported that the reader has lost
    /// its position.
    pub fn cursor(&self) -> Option<&Cursor> {
        (!self.reader.is_lost).then_some(&self.reader.cursor)
    }

    /// Returns the time of the opening, once: when all that was delivered before it has been taken.
    pub fn take_synced(&mut self) -> Option<Time> {
        let position = self.cursor()?.position;
        self.opening.take_if(|opening| opening.end <= position).map(|opening| opening.time)
    }

    /// Waits until there may be something to [take](Self::take). Cancel safe.
    pub async fn wait(&mut self) -> Result<(), Stopped> {
        if self.has_to_read() || self.wakeup.wait().await { Ok(()) } else { Err(Stopped) }
    }

    /// Whether there is something to take even without a new delivery.
    fn has_to_read(&self) -> bool {
        self.reader.is_lost || self.reader.is_behind
    }

    /// Moves past the messages of other topics, if no wanted one is among them. Returns whether
    /// there were any.
    pub fn skip(&mut self) -> bool {
        if self.has_to_read() {
            return false;
        }

        let position = self.reader.cursor.position;
        let Some(next) = self.wakeup.skip_from(position) else { return false };
        self.reader.cursor.position = next;
        next != position
    }

    /// Reads the next messages. The batch may be empty.
    pub async fn take<T: Send + 'static>(&mut self, copy: Copier<T>) -> Result<Batch<T>, Stopped> {
        if self.reader.is_lost {
            self.reader.is_lost = false;
            return Ok(Batch { missed: Missed::Unknown, messages: Vec::new() });
        }
        self.skip();

        // The host's task reads with a copy of the reader, and returns that with the batch.
        let mut reader = self.reader.clone();
        let read = self.peer.look(move |machine| (reader.read(machine, copy), reader));
        let (batch, reader) = read.await?;
        self.reader = reader;
        Ok(batch)
    }
}
