//! Records for the output of a run: counts of log lines, and when each message reached each peer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rumormill::internals::net::codec;
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::machine::event::{Event, Severity};
use rumormill::internals::proto::message::id::MessageId;
use rumormill::internals::proto::message::{
    Envelope, Inspection, Message, Purpose, Records, Role, ToPeer,
};

/// The peers that a message has reached.
#[derive(Clone, Debug)]
pub struct Spread {
    pub published: Time,
    /// The time that it took to reach each peer.
    pub took: Vec<Duration>,
}

/// A message with news of members, and the size of its frame.
#[derive(Clone, Debug)]
struct WeighedNews {
    number: u64,
    records: Records,
    bytes: u64,
}

/// All records of a run.
#[derive(Clone, Debug, Default)]
pub struct Watch {
    /// How often each line was logged.
    pub lines: BTreeMap<String, u64>,
    pub messages: BTreeMap<MessageId, Spread>,
    /// The bytes that all nodes have sent to each other, if they are counted. Counting is slow.
    pub sent: Option<u64>,
    /// Numbers of the frames, of the inputs of the machines, and of the batches for their disks.
    pub frames: u64,
    pub turns: u64,
    pub disk_writes: u64,
    /// Number of lines at the default level of the log.
    pub shown_lines: u64,
    /// How often a peer has asked another one for its writes.
    pub questions: usize,
    /// The connections that were opened, by their purpose.
    pub dials: BTreeMap<String, u64>,
    /// The buffer in which messages are encoded to measure them.
    frame: Vec<u8>,
    /// The last news of members that was measured. Thousands of peers are sent the same.
    last_news: Option<WeighedNews>,
}

impl Watch {
    /// Records that include the bytes.
    #[cfg(test)]
    pub fn with_bytes() -> Self {
        Self { sent: Some(0), ..Self::default() }
    }

    /// Counts a message that a node sends, and its bytes if those are counted.
    pub fn weigh(&mut self, message: &Envelope) {
        self.frames += 1;
        self.questions += usize::from(*message == Message::from(Inspection::AskWrites).into());

        if let Some(sent) = self.sent {
            self.sent = Some(sent + self.bytes_of(message));
        }
    }

    /// The size of a message's frame.
    fn bytes_of(&mut self, message: &Envelope) -> u64 {
        let news = match message {
            Envelope::Base(Message::ToPeer(ToPeer::News { number, records, .. })) => {
                Some((*number, records))
            }
            _ => None,
        };

        // The same news goes to thousands of peers, so it is encoded only once.
        if let Some((number, records)) = news
            && let Some(last) = &self.last_news
            && number == last.number
            && Arc::ptr_eq(records, &last.records)
        {
            return last.bytes;
        }

        // A message that does not fit into a frame is not sent.
        self.frame.clear();
        if codec::encode_envelope(message, codec::HIGHEST, &mut self.frame).is_err() {
            return 0;
        }

        let bytes = self.frame.len() as u64;
        if let Some((number, records)) = news {
            self.last_news = Some(WeighedNews { number, records: Arc::clone(records), bytes });
        }
        bytes
    }

    /// Called when a node opens a connection.
    pub fn count_dial(&mut self, role: Role, purpose: Purpose, is_for_near: bool) {
        let kind = if is_for_near { "Near".to_owned() } else { format!("{role:?} {purpose:?}") };
        *self.dials.entry(kind).or_default() += 1;
    }

    #[cfg(test)]
    pub fn connections(&self) -> u64 {
        self.dials.values().sum()
    }

    /// Called when a node logs a line.
    pub fn log(&mut self, event: &Event) {
        self.shown_lines += u64::from(event.severity() <= Severity::Info);

        // In a Dead Node message the details follow a colon.
        let words = event.words().split(':').next().unwrap_or_default();
        match self.lines.get_mut(words) {
            Some(times) => *times += 1,
            None => {
                self.lines.insert(words.to_owned(), 1);
            }
        }
    }

    /// Called when a message reaches another peer. The first one is its publisher.
    pub fn deliver(&mut self, now: Time, id: MessageId) {
        let spread = self.messages.entry(id);
        let spread = spread.or_insert(Spread { published: now, took: Vec::new() });
        spread.took.push(now.since(spread.published));
    }
}
