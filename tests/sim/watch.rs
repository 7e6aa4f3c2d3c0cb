//! Records for the output of a run: counts of log lines, and when each message reached each peer.

use std::sync::Arc;
use std::time::Duration;

use rumormill::net::codec;
use rumormill::proto::base::sorted::SortedMap;
use rumormill::proto::base::time::Time;
use rumormill::proto::machine::event::{Event, Severity};
use rumormill::proto::message::id::MessageId;
use rumormill::proto::message::{Envelope, Inspection, Message, Purpose, Records, Role, ToPeer};

/// The peers that a message has reached.
#[derive(Clone, Debug)]
pub struct Spread {
    pub published: Time,
    /// The time that it took to reach each peer.
    pub took: Vec<Duration>,
}

/// All records of a run.
#[derive(Clone, Debug, Default)]
pub struct Watch {
    /// How often each line was logged.
    pub lines: SortedMap<String, u64>,
    pub messages: SortedMap<MessageId, Spread>,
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
    pub dials: SortedMap<String, u64>,
    frame: Vec<u8>,
    /// The last news of members that was measured, and its size. Thousands of peers are sent the
    /// same.
    news: Option<(u64, Records, u64)>,
}

impl Watch {
    /// Records that include the bytes.
    #[cfg(test)]
    pub fn with_bytes() -> Self {
        Self { sent: Some(0), ..Self::default() }
    }

    /// Called when a node sends a message.
    pub fn weigh(&mut self, message: &Envelope) {
        self.frames += 1;
        self.questions += usize::from(*message == Message::from(Inspection::AskWrites).into());
        let Some(sent) = &mut self.sent else { return };
        let news = match message {
            Envelope::Base(Message::ToPeer(ToPeer::News { number, records, .. })) => {
                Some((*number, records))
            }
            _ => None,
        };
        if let (Some((number, records)), Some((weighed, same, weight))) = (news, &self.news)
            && number == *weighed
            && Arc::ptr_eq(records, same)
        {
            *sent += weight;
            return;
        }
        self.frame.clear();
        // A message that does not fit into a frame is not sent.
        if codec::encode_envelope(message, codec::HIGHEST, &mut self.frame).is_ok() {
            let weight = self.frame.len() as u64;
            *sent += weight;
            if let Some((number, records)) = news {
                self.news = Some((number, Arc::clone(records), weight));
            }
        }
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
            None => drop(self.lines.insert(words.to_owned(), 1)),
        }
    }

    /// Called when a message reaches another peer. The first one is its publisher.
    pub fn deliver(&mut self, now: Time, id: MessageId) {
        let spread = self.messages.entry(id);
        let spread = spread.or_insert(Spread { published: now, took: Vec::new() });
        spread.took.push(now.since(spread.published));
    }
}
