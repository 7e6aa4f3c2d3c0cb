//! Reads the messages of a peer in the order of their arrival, for a client that can resume.
//!
//! The messages stay in the peer's own list, so a reader that falls behind costs no memory. It misses
//! those that the list has dropped meanwhile.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use tokio::sync::watch;

use super::handle::Stopped;
use super::peer::PeerHandle;
use super::recent::Missed;
use crate::proto::base::time::Time;
use crate::proto::gossip::list::HeldMessage;
use crate::proto::message::topic::topic_of;
use crate::proto::peer::PeerMachine;

/// Maximum positions and bytes that are read at once, except for a single larger message. The peer
/// handles no input meanwhile.
const MAX_BATCH: (u64, usize) = (4_096, 256 << 10);

/// How far a reader has come. As text it is the id of an event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// Identifies the run of the peer, because positions begin anew at each start.
    run: u64,
    /// The position of the next message in the list.
    position: u64,
    /// When the reader began. Messages that were published earlier are left out.
    began: Time,
    /// When the reader first reached this run of the peer. All messages since then are new to it.
    reached: Time,
    /// The latest time of publication among the messages read so far, by their origins' clocks.
    latest: Time,
}

impl Cursor {
    /// For a reader that recognises messages by their ids. After a restart of the peer it gets all
    /// messages since it began, so that it misses none whose origin has a slow clock.
    pub fn with_repeats(self) -> Self {
        Self { latest: Time::default(), ..self }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [began, reached, latest] = [self.began, self.reached, self.latest].map(Time::micros);
        write!(f, "{:x}-{:x}-{began:x}-{reached:x}-{latest:x}", self.run, self.position)
    }
}

impl FromStr for Cursor {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let numbers = text.split('-').map(|number| u64::from_str_radix(number, 16).map_err(drop));
        let numbers: Vec<u64> = numbers.collect::<Result<_, _>>()?;
        let [run, position, began, reached, latest] = numbers.try_into().map_err(drop)?;
        let [began, reached, latest] = [began, reached, latest].map(Time::from_micros);
        Ok(Self { run, position, began, reached, latest })
    }
}

/// Where a reader begins.
#[derive(Clone, Copy, Debug)]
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
    topic: Option<Arc<str>>,
    /// The `latest` of the cursor with which the reader has resumed.
    read_before: Time,
    /// Gaps before this position are older than the reader.
    counts_from: u64,
    /// Number of messages that had not reached the peer, at the last batch.
    unfetched: u64,
}

impl Reader {
    /// Returns the reader, and whether it has lost track of its position.
    fn new(
        machine: &PeerMachine,
        now: Time,
        start: Start,
        topic: Option<Arc<str>>,
    ) -> (Self, bool) {
        let (run, list) = (machine.started().micros(), machine.rumors().list());
        let (first, next) = (list.first_position(), list.next_position());
        let fresh =
            Cursor { run, position: next, began: now, reached: now, latest: Time::default() };
        let (cursor, counts_from, is_lost) = match start {
            Start::Now => (fresh, next, false),
            Start::Oldest => (Cursor { run, position: first, ..Cursor::default() }, next, false),
            Start::After(Some(it)) if it.run == run && it.position <= next => {
                (it, it.position, false)
            }
            Start::After(Some(it)) => {
                (Cursor { run, position: first, reached: now, ..it }, next, true)
            }
            Start::After(None) => (fresh, next, true),
        };
        let unfetched = machine.rumors().missed();
        (Self { cursor, topic, read_before: cursor.latest, counts_from, unfetched }, is_lost)
    }

    /// Whether the reader wants this message. After a restart the peer fetches messages again that the
    /// reader has had. None of them is later than `read_before`.
    fn wants(&self, message: &HeldMessage<'_>) -> bool {
        let published = message.published_by_age();
        let is_new = published >= self.cursor.reached
            || published >= self.cursor.began && message.published() > self.read_before;
        let has_topic =
            |wanted: &str| topic_of(&message.payload()).is_some_and(|it| it.0 == wanted);
        is_new && self.topic.as_deref().is_none_or(has_topic)
    }

    /// Reads on. Also returns whether the end of the list is reached.
    fn read<T>(&mut self, machine: &PeerMachine, copy: Copier<T>) -> (Batch<T>, bool) {
        let list = machine.rumors().list();
        let first = self.cursor.position.max(list.first_position());
        let unfetched = machine.rumors().missed();
        let mut missed = first.saturating_sub(self.cursor.position.max(self.counts_from))
            + (unfetched - std::mem::replace(&mut self.unfetched, unfetched));
        let (mut messages, mut bytes) = (Vec::new(), 0);
        self.cursor.position = first;
        for position in first..list.next_position().min(first + MAX_BATCH.0) {
            self.cursor.position = position + 1;
            let Some(message) = list.entry(position) else {
                missed += u64::from(position >= self.counts_from);
                continue;
            };
            if self.wants(&message) {
                self.cursor.latest = self.cursor.latest.max(message.published());
                messages.push((self.cursor, copy(machine, message)));
                bytes += message.bytes();
            }
            if bytes >= MAX_BATCH.1 {
                break;
            }
        }
        let missed = if missed == 0 { Missed::Nothing } else { Missed::Some(missed) };
        (Batch { missed, messages }, self.cursor.position >= list.next_position())
    }
}

/// Copies the parts of a message that a client gets.
type Copier<T> = fn(&PeerMachine, HeldMessage<'_>) -> T;

/// The messages of a peer for one client.
pub struct MessageFeed {
    peer: PeerHandle,
    reader: Reader,
    arrivals: watch::Receiver<()>,
    is_lost: bool,
}

impl MessageFeed {
    /// Begins to read the messages with this topic, or all.
    pub async fn open(
        peer: PeerHandle,
        start: Start,
        topic: Option<Arc<str>>,
    ) -> Result<Self, Stopped> {
        let mut arrivals = peer.with_waiters(|waiting| waiting.arrivals.subscribe()).await?;
        let open = move |machine: &PeerMachine, now| Reader::new(machine, now, start, topic);
        let (reader, is_lost) = peer.look_now(open).await?;
        arrivals.mark_changed();
        Ok(Self { peer, reader, arrivals, is_lost })
    }

    pub fn cursor(&self) -> Cursor {
        self.reader.cursor
    }

    /// Waits until messages may have arrived, and reads them. The batch may be empty.
    pub async fn next<T: Send + 'static>(&mut self, copy: Copier<T>) -> Result<Batch<T>, Stopped> {
        if std::mem::take(&mut self.is_lost) {
            return Ok(Batch { missed: Missed::Unknown, messages: Vec::new() });
        }
        self.arrivals.changed().await.map_err(|_| Stopped)?;
        let mut reader = self.reader.clone();
        let read = self.peer.look(move |machine| (reader.read(machine, copy), reader));
        let ((batch, is_at_end), reader) = read.await?;
        self.reader = reader;
        if !is_at_end {
            self.arrivals.mark_changed();
        }
        Ok(batch)
    }
}
