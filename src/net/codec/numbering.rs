//! Leaves out of the store's messages what a link has carried before (docs/design/store.md).
//!
//! Each lane of a link keeps its order. So both ends can number the replicas as they first occur, and a context
//! needs only the entries that have changed (Singhal and Kshemkalyani, 1992).

use std::sync::Arc;

use super::frame::DecodeError;
use crate::proto::base::replica_name::{Name, Replica};
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::version_vector::{Dot, MAX_CLOCK, Seen, VersionVector};
use crate::proto::kv::numbered::{Entries, Numbered, NumberedMessage, NumberedWrite};
use crate::proto::kv::write::Write;
use crate::proto::message::progress::Progress;
use crate::proto::message::signal::Exchange;
use crate::proto::message::{Envelope, Message, StoreSync};

/// Bytes of names above which a sender begins anew.
const MAX_SENT_NAME_BYTES: usize = 2 * MAX_CLOCK;
/// Bytes of names at which a receiver closes the link. One message names less than the difference between the two limits.
const MAX_RECEIVED_NAME_BYTES: usize = 12 * MAX_CLOCK;
/// Approximate bytes that a name takes beside its text.
const NAME_OVERHEAD: usize = 16;
/// Number of names beyond twice the context at which a sender begins anew, and so drops those of ended runs.
const MAX_UNUSED: usize = 64;

/// The sending end of a link.
#[derive(Debug, Default)]
pub struct Numbering([Sent; 2]);

#[derive(Debug, Default)]
struct Sent {
    numbers: SortedMap<Replica, u32>,
    bytes: usize,
    context: VersionVector,
    /// The names that the present message has numbered.
    new: Vec<Name>,
}

impl Numbering {
    /// Whether a message has a numbered form.
    pub fn applies_to(message: &Envelope) -> bool {
        match message {
            Envelope::Base(Message::StoreSync(message)) => {
                matches!(
                    message,
                    StoreSync::Write(_) | StoreSync::Writes(_) | StoreSync::Context { .. }
                )
            }
            Envelope::Exchange(step) => step.context().is_some(),
            message => matches!(message, Envelope::Progress(Progress::Raised(_))),
        }
    }

    /// The numbered form of a message, if it has one. It has to be sent, or this has to be replaced.
    pub fn shorten(&mut self, message: &Envelope) -> Option<Envelope> {
        let lane = &mut self.0[usize::from(message.goes_ahead())];
        let context = match message {
            Envelope::Base(Message::StoreSync(StoreSync::Context { context, .. })) => Some(context),
            Envelope::Exchange(step) => step.context(),
            _ => None,
        };
        if lane.bytes > MAX_SENT_NAME_BYTES
            || context.is_some_and(|context| lane.numbers.len() > 2 * context.len() + MAX_UNUSED)
        {
            *lane = Sent::default();
        }
        let is_first = lane.numbers.is_empty();
        let message = match message {
            Envelope::Base(Message::StoreSync(sync)) => match sync {
                StoreSync::Write(write) => {
                    NumberedMessage::Write(lane.write(write).into(), sync.ttls())
                }
                StoreSync::Writes(writes) => NumberedMessage::Writes(
                    writes.iter().map(|write| lane.write(write)).collect(),
                    sync.ttls(),
                ),
                StoreSync::Context { context, answer } => {
                    NumberedMessage::Context { context: lane.changes(context), answer: *answer }
                }
                _ => return None,
            },
            Envelope::Progress(Progress::Raised(entries)) => {
                NumberedMessage::Raised(lane.vector(entries))
            }
            Envelope::Exchange(Exchange::Offer(context)) => {
                NumberedMessage::Offer(lane.changes(context))
            }
            Envelope::Exchange(Exchange::Accept(context)) => {
                NumberedMessage::Accept(lane.changes(context))
            }
            Envelope::Exchange(Exchange::Decline(context)) => {
                NumberedMessage::Decline(lane.changes(context))
            }
            _ => return None,
        };
        Some(Envelope::Numbered(Numbered {
            is_first,
            names: std::mem::take(&mut lane.new),
            message,
        }))
    }
}

impl Sent {
    fn entry(&mut self, replica: &Replica, count: u64) -> (u32, u64) {
        if let Some(number) = self.numbers.get(replica) {
            return (*number, count);
        }
        let number = self.numbers.len() as u32;
        self.numbers.insert(replica.clone(), number);
        self.bytes += replica.len() + NAME_OVERHEAD;
        self.new.push(Name(replica.clone()));
        (number, count)
    }

    fn vector(&mut self, vector: &VersionVector) -> Entries {
        vector.iter().map(|(replica, count)| self.entry(replica, count)).collect()
    }

    fn dots(&mut self, dots: &[Dot]) -> Entries {
        dots.iter().map(|dot| self.entry(&dot.replica, dot.count)).collect()
    }

    fn changes(&mut self, context: &VersionVector) -> Entries {
        let last = std::mem::replace(&mut self.context, context.clone());
        let changed = last.zip_counts(context).filter(|(_, count, before)| count != before);
        let gone = context.zip_counts(&last).filter(|(_, _, count)| *count == 0);
        let all =
            changed.map(|(name, count, _)| (name, count)).chain(gone.map(|(name, ..)| (name, 0)));
        all.map(|(replica, count)| self.entry(replica, count)).collect()
    }

    fn write(&mut self, write: &Write) -> NumberedWrite {
        let Write { dot, past, own, lamport, at, key, replaces, value } = write;
        NumberedWrite {
            dot: self.entry(&dot.replica, dot.count),
            clock: self.vector(&past.clock),
            extra: self.dots(&past.extra),
            floor: self.vector(&past.floor),
            own: *own,
            lamport: *lamport,
            at: *at,
            key: key.clone(),
            replaces: self.dots(replaces),
            value: value.clone(),
        }
    }
}

/// The receiving end of a link.
#[derive(Debug, Default)]
pub struct Naming([Received; 2]);

#[derive(Debug, Default)]
struct Received {
    names: Vec<Replica>,
    bytes: usize,
    context: VersionVector,
}

impl Naming {
    /// The message that a numbered one stands for. Any other is returned as it is.
    ///
    /// # Errors
    ///
    /// If it uses a number that it has not given to a name, or there are too many names.
    pub fn restore(&mut self, message: Envelope) -> Result<Envelope, DecodeError> {
        let Envelope::Numbered(numbered) = message else { return Ok(message) };
        let lane = &mut self.0[usize::from(numbered.goes_ahead())];
        lane.restore(numbered)
            .ok_or_else(|| DecodeError::Format("wrong numbers of replicas".to_owned()))
    }
}

impl Received {
    fn restore(&mut self, Numbered { is_first, names, message }: Numbered) -> Option<Envelope> {
        if is_first {
            *self = Self::default();
        }
        self.bytes += names.iter().map(|name| name.0.len() + NAME_OVERHEAD).sum::<usize>();
        self.names.extend(names.into_iter().map(|name| name.0));
        let timed = |mut writes: StoreSync, ttls| writes.set_ttls(ttls).then(|| writes.into());
        match message {
            _ if self.bytes > MAX_RECEIVED_NAME_BYTES => None,
            NumberedMessage::Write(write, ttls) => {
                timed(StoreSync::Write(self.write(*write)?), ttls)
            }
            NumberedMessage::Writes(writes, ttls) => {
                let writes =
                    writes.into_iter().map(|write| self.write(write)).collect::<Option<_>>()?;
                timed(StoreSync::Writes(writes), ttls)
            }
            NumberedMessage::Raised(entries) => {
                Some(Progress::Raised(self.vector(&entries)?).into())
            }
            NumberedMessage::Context { context, answer } => {
                Some(StoreSync::Context { context: self.changed(&context)?, answer }.into())
            }
            NumberedMessage::Offer(context) => {
                Some(Exchange::Offer(self.changed(&context)?).into())
            }
            NumberedMessage::Accept(context) => {
                Some(Exchange::Accept(self.changed(&context)?).into())
            }
            NumberedMessage::Decline(context) => {
                Some(Exchange::Decline(self.changed(&context)?).into())
            }
        }
    }

    fn dot(&self, (number, count): (u32, u64)) -> Option<Dot> {
        Some(Dot { replica: self.names.get(number as usize)?.clone(), count })
    }

    fn dots(&self, entries: &Entries) -> Option<Vec<Dot>> {
        entries.iter().map(|entry| self.dot(*entry)).collect()
    }

    /// Like a decoded vector, it is not checked yet.
    fn vector(&self, entries: &Entries) -> Option<VersionVector> {
        let named = |entry: &(u32, u64)| self.dot(*entry).map(|dot| (Name(dot.replica), dot.count));
        entries.iter().map(named).collect::<Option<Vec<_>>>().map(VersionVector::from)
    }

    fn changed(&mut self, changes: &Entries) -> Option<VersionVector> {
        let changes = self.dots(changes)?;
        self.context.set_all(changes);
        Some(self.context.clone())
    }

    fn write(&self, write: NumberedWrite) -> Option<Arc<Write>> {
        let NumberedWrite { dot, clock, extra, floor, own, lamport, at, key, replaces, value } =
            write;
        let past = Seen {
            clock: self.vector(&clock)?,
            extra: self.dots(&extra)?,
            floor: self.vector(&floor)?,
        };
        let (dot, replaces) = (self.dot(dot)?, self.dots(&replaces)?);
        Some(Arc::new(Write { dot, past, own, lamport, at, key, replaces, value }))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;
    use crate::net::codec::{HEADER, HIGHEST, decode_envelope, encode_envelope};
    use crate::proto::base::time::Time;
    use crate::proto::kv::value::Value;

    fn vector(entries: impl IntoIterator<Item = (u16, u64)>) -> VersionVector {
        entries
            .into_iter()
            .map(|(port, count)| (format!("10.0.0.1:{port}@7").into(), count))
            .collect()
    }

    fn frame(sender: &mut Numbering, message: &Envelope) -> Vec<u8> {
        let mut bytes = Vec::new();
        assert!(Numbering::applies_to(message));
        encode_envelope(&sender.shorten(message).unwrap(), HIGHEST, &mut bytes).unwrap();
        bytes
    }

    fn message(kind: u8, context: VersionVector) -> Envelope {
        let dots: Vec<Dot> = context
            .iter()
            .map(|(replica, count)| Dot { replica: replica.clone(), count })
            .collect();
        let write = Arc::new(Write {
            dot: Dot { replica: "other".into(), count: 3 },
            past: Seen {
                clock: context.clone(),
                extra: dots.clone(),
                floor: context.without("10.0.0.1:1@7"),
            },
            own: 1,
            lamport: 2,
            at: Time::default(),
            key: "key".into(),
            replaces: dots.into_iter().skip(1).collect(),
            value: Some(Value::new(&1.into()).unwrap().with_ttl(Duration::from_secs(5))),
        });
        match kind {
            0 => StoreSync::Write(write).into(),
            1 => StoreSync::Writes(vec![write.clone(), write]).into(),
            2 => StoreSync::Context { context, answer: true }.into(),
            3 => Progress::Raised(context).into(),
            4 => Exchange::Offer(context).into(),
            5 => Exchange::Accept(context).into(),
            _ => Exchange::Decline(context).into(),
        }
    }

    proptest! {
        #[test]
        #[ignore = "deep suite"]
        fn each_message_is_restored_although_the_urgent_lane_overtakes(
            sent in prop::collection::vec((0..7_u8, prop::collection::vec((0..200_u16, 1..4_u64), 0..40)), 1..40),
        ) {
            let (mut sender, mut receiver) = (Numbering::default(), Naming::default());
            let sent = sent.into_iter().map(|(kind, entries)| message(kind, vector(entries)));
            let mut sent: Vec<_> = sent.map(|it| (frame(&mut sender, &it), it)).collect();
            sent.sort_by_key(|(_, message)| !message.goes_ahead());
            for (bytes, message) in sent {
                let restored = receiver.restore(decode_envelope(&bytes[HEADER..], HIGHEST, None).unwrap()).unwrap();
                if let (Envelope::Base(Message::StoreSync(one)), Envelope::Base(Message::StoreSync(other))) = (&restored, &message) {
                    prop_assert_eq!(one.ttls(), other.ttls());
                }
                prop_assert_eq!(restored, message);
            }
        }
    }

    #[test]
    #[ignore = "deep suite"]
    fn a_context_takes_the_bytes_of_its_changes_and_ended_runs_are_forgotten() {
        let mut sender = Numbering::default();
        for first in 0..3_000 {
            let bytes = frame(
                &mut sender,
                &message(2, vector((first..first + 1_000).map(|port| (port, 1)))),
            )
            .len();
            assert!(bytes < 40 || first % 1_066 == 0, "{bytes} bytes at {first}");
            assert!(sender.0[0].numbers.len() <= 2_001 + MAX_UNUSED);
        }
    }

    #[test]
    fn an_unknown_number_and_endless_names_are_refused() {
        let numbered =
            |names, message| Envelope::Numbered(Numbered { is_first: false, names, message });
        assert!(
            Naming::default()
                .restore(numbered(vec![], NumberedMessage::Offer(vec![(0, 1)])))
                .is_err()
        );
        let (mut receiver, name) = (Naming::default(), Name("x".repeat(MAX_CLOCK).into()));
        let long = numbered(vec![name], NumberedMessage::Offer(vec![]));
        assert!((0..12).any(|_| receiver.restore(long.clone()).is_err()));
    }
}
