//! Leaves out of the store's messages what a link has carried before (docs/design/store.md).
//!
//! The send queue of a link has two bands (`node::host::queue::Priority`): urgent messages go ahead
//! of the others, but each band keeps its order. So both ends of a band can number the replicas as
//! they first occur, and a context needs only the entries that have changed (Singhal and
//! Kshemkalyani, 1992).

use std::collections::BTreeMap;
use std::sync::Arc;

use super::frame::DecodeError;
use crate::proto::base::replica_name::{Name, Replica};
use crate::proto::base::version_vector::{Dot, MAX_CLOCK, Seen, VersionVector};
use crate::proto::kv::numbered::{Entries, Numbered, NumberedMessage, NumberedWrite, ValueTtl};
use crate::proto::kv::write::Write;
use crate::proto::message::progress::Progress;
use crate::proto::message::signal::Exchange;
use crate::proto::message::{Envelope, Message, StoreSync};

/// Bytes of names in a band above which the sender forgets them all, and numbers from 0 again.
const MAX_SENT_NAME_BYTES: usize = 2 * MAX_CLOCK;
/// Bytes of names in a band above which the receiver closes the link. The new names of one message
/// are less than the difference between the two limits.
const MAX_RECEIVED_NAME_BYTES: usize = 12 * MAX_CLOCK;
/// Approximate bytes that a name takes beside its text.
const NAME_OVERHEAD: usize = 16;
/// Number of names that a band may have beyond twice the entries of the context. With more, the
/// sender numbers from 0 again, and so drops the names of replicas whose runs have ended.
const MAX_UNUSED: usize = 64;

/// The sending end of a link. It replaces the names of replicas by numbers, separately in each
/// band.
#[derive(Debug, Default)]
pub struct Numbering([Sent; 2]);

/// The names and the context that one band has sent.
#[derive(Debug, Default)]
struct Sent {
    numbers: BTreeMap<Replica, u32>,
    /// Approximate size of all names in `numbers`.
    name_bytes: usize,
    /// The last context that was sent.
    context: VersionVector,
    /// The names that the present message has numbered.
    new_names: Vec<Name>,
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

    /// The numbered form of a message, if it has one. In that form, numbers stand for the names of
    /// replicas, and a context has only its changes.
    ///
    /// Later messages build on the result. So the caller has to send it, or replace this
    /// `Numbering` with a new one.
    pub fn shorten(&mut self, message: &Envelope) -> Option<Envelope> {
        let band = &mut self.0[usize::from(message.goes_ahead())];

        // A band with too many names starts again. `is_first` makes the receiver do the same.
        if band.has_too_many_names(message) {
            *band = Sent::default();
        }
        let is_first = band.numbers.is_empty();

        // The receiver needs the names that this message numbers for the first time.
        let message = band.message(message)?;
        let names = std::mem::take(&mut band.new_names);
        Some(Envelope::Numbered(Numbered { is_first, names, message }))
    }
}

impl Sent {
    /// Whether the names take too many bytes, or are far more than the context in the `next`
    /// message has.
    fn has_too_many_names(&self, next: &Envelope) -> bool {
        let context = match next {
            Envelope::Base(Message::StoreSync(StoreSync::Context { context, .. })) => Some(context),
            Envelope::Exchange(step) => step.context(),
            _ => None,
        };

        let is_too_large = self.name_bytes > MAX_SENT_NAME_BYTES;
        let is_mostly_unused =
            context.is_some_and(|context| self.numbers.len() > 2 * context.len() + MAX_UNUSED);
        is_too_large || is_mostly_unused
    }

    /// Converts a message to its numbered form: numbers replace the names of replicas, and a
    /// context is reduced to its changes. None if this kind of message has no such form.
    fn message(&mut self, message: &Envelope) -> Option<NumberedMessage> {
        let numbered = match message {
            Envelope::Base(Message::StoreSync(sync)) => match sync {
                StoreSync::Write(write) => {
                    NumberedMessage::Write(self.write(write).into(), sync.ttls())
                }
                StoreSync::Writes(writes) if writes.iter().any(|write| write.more) => {
                    let writes = writes.iter().map(|write| (self.write(write), write.more));
                    NumberedMessage::Batches(writes.collect(), sync.ttls())
                }
                StoreSync::Writes(writes) => NumberedMessage::Writes(
                    writes.iter().map(|write| self.write(write)).collect(),
                    sync.ttls(),
                ),
                StoreSync::Context { context, answer } => {
                    NumberedMessage::Context { context: self.changes(context), answer: *answer }
                }
                _ => return None,
            },
            Envelope::Progress(Progress::Raised(entries)) => {
                NumberedMessage::Raised(self.vector(entries))
            }
            Envelope::Exchange(Exchange::Offer(context)) => {
                NumberedMessage::Offer(self.changes(context))
            }
            Envelope::Exchange(Exchange::Accept(context)) => {
                NumberedMessage::Accept(self.changes(context))
            }
            Envelope::Exchange(Exchange::Decline(context)) => {
                NumberedMessage::Decline(self.changes(context))
            }
            _ => return None,
        };
        Some(numbered)
    }

    /// The number of a replica. A replica that is new in this band gets the next one.
    fn number_of(&mut self, replica: &Replica) -> u32 {
        if let Some(number) = self.numbers.get(replica) {
            return *number;
        }

        let number = self.numbers.len() as u32;
        self.numbers.insert(replica.clone(), number);
        self.name_bytes += replica.len() + NAME_OVERHEAD;
        self.new_names.push(Name(replica.clone()));
        number
    }

    fn vector(&mut self, vector: &VersionVector) -> Entries {
        vector.iter().map(|(replica, count)| (self.number_of(replica), count)).collect()
    }

    fn dots(&mut self, dots: &[Dot]) -> Entries {
        dots.iter().map(|dot| (self.number_of(&dot.replica), dot.count)).collect()
    }

    /// The entries in which `context` differs from the last one, which it replaces. A replica that
    /// is gone has the count 0.
    fn changes(&mut self, context: &VersionVector) -> Entries {
        let last = std::mem::replace(&mut self.context, context.clone());

        let changed = last
            .zip_counts(context)
            .filter(|(_, count, last_count)| count != last_count)
            .map(|(replica, count, _)| (replica, count));
        let gone = context
            .zip_counts(&last)
            .filter(|(_, _, count)| *count == 0)
            .map(|(replica, ..)| (replica, 0));

        changed.chain(gone).map(|(replica, count)| (self.number_of(replica), count)).collect()
    }

    fn write(&mut self, write: &Write) -> NumberedWrite {
        let Write { dot, past, own, lamport, at, key, replaces, value, more: _ } = write;
        NumberedWrite {
            dot: (self.number_of(&dot.replica), dot.count),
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

/// The receiving end of a link. It replaces the numbers of replicas by their names, separately in
/// each band.
#[derive(Debug, Default)]
pub struct Naming([Received; 2]);

/// The names and the context that one band has received.
#[derive(Debug, Default)]
struct Received {
    /// The number of a replica is its index.
    names: Vec<Replica>,
    /// Approximate size of all `names`.
    name_bytes: usize,
    /// The last context that was received.
    context: VersionVector,
}

impl Naming {
    /// The message that a numbered one stands for. Any other is returned as it is.
    ///
    /// # Errors
    ///
    /// If the message uses a number that the sender has not given to a name, or there are too many
    /// names.
    pub fn restore(&mut self, message: Envelope) -> Result<Envelope, DecodeError> {
        let Envelope::Numbered(numbered) = message else { return Ok(message) };
        let band = &mut self.0[usize::from(numbered.goes_ahead())];
        band.restore(numbered)
            .ok_or_else(|| DecodeError::Format("wrong numbers of replicas".to_owned()))
    }
}

impl Received {
    /// Learns the new names in a numbered message, and rebuilds the message that it stands for.
    /// None if the sender has sent too many names, a number without a name, or a time to live
    /// without a value.
    fn restore(&mut self, Numbered { is_first, names, message }: Numbered) -> Option<Envelope> {
        // The sender has forgotten its names and its last context, and numbers from 0 again.
        if is_first {
            *self = Self::default();
        }

        // The new names get the next numbers.
        self.name_bytes += names.iter().map(|name| name.0.len() + NAME_OVERHEAD).sum::<usize>();
        self.names.extend(names.into_iter().map(|name| name.0));
        if self.name_bytes > MAX_RECEIVED_NAME_BYTES {
            return None;
        }

        match message {
            NumberedMessage::Write(write, ttls) => {
                with_ttls(StoreSync::Write(self.write(*write, false)?), ttls)
            }
            NumberedMessage::Writes(writes, ttls) => {
                let writes = writes
                    .into_iter()
                    .map(|write| self.write(write, false))
                    .collect::<Option<_>>()?;
                with_ttls(StoreSync::Writes(writes), ttls)
            }
            NumberedMessage::Batches(writes, ttls) => {
                let writes = writes.into_iter().map(|(write, more)| self.write(write, more));
                with_ttls(StoreSync::Writes(writes.collect::<Option<_>>()?), ttls)
            }
            NumberedMessage::Raised(entries) => {
                Some(Progress::Raised(self.vector(&entries)?).into())
            }
            NumberedMessage::Context { context: changes, answer } => {
                Some(StoreSync::Context { context: self.update_context(&changes)?, answer }.into())
            }
            NumberedMessage::Offer(changes) => {
                Some(Exchange::Offer(self.update_context(&changes)?).into())
            }
            NumberedMessage::Accept(changes) => {
                Some(Exchange::Accept(self.update_context(&changes)?).into())
            }
            NumberedMessage::Decline(changes) => {
                Some(Exchange::Decline(self.update_context(&changes)?).into())
            }
        }
    }

    /// None if no replica has this number.
    fn dot(&self, number: u32, count: u64) -> Option<Dot> {
        Some(Dot { replica: self.names.get(number as usize)?.clone(), count })
    }

    fn dots(&self, entries: &Entries) -> Option<Vec<Dot>> {
        entries.iter().map(|&(number, count)| self.dot(number, count)).collect()
    }

    /// The version vector with these entries. Like a decoded vector, it is not checked yet.
    fn vector(&self, entries: &Entries) -> Option<VersionVector> {
        let named = entries.iter().map(|&(number, count)| {
            let dot = self.dot(number, count)?;
            Some((Name(dot.replica), dot.count))
        });
        named.collect::<Option<Vec<_>>>().map(VersionVector::from)
    }

    /// Applies changes to the last context of this band, and returns the whole context.
    fn update_context(&mut self, changes: &Entries) -> Option<VersionVector> {
        let changes = self.dots(changes)?;
        self.context.set_all(changes);
        Some(self.context.clone())
    }

    fn write(&self, write: NumberedWrite, more: bool) -> Option<Arc<Write>> {
        let NumberedWrite { dot, clock, extra, floor, own, lamport, at, key, replaces, value } =
            write;
        let (number, count) = dot;

        let past = Seen {
            clock: self.vector(&clock)?,
            extra: self.dots(&extra)?,
            floor: self.vector(&floor)?,
            note: None,
        };
        let dot = self.dot(number, count)?;
        let replaces = self.dots(&replaces)?;
        Some(Arc::new(Write { dot, past, own, lamport, at, key, replaces, value, more }))
    }
}

/// Gives the values in a message their times to live. None if one of those refers to no value.
fn with_ttls(mut message: StoreSync, ttls: Vec<ValueTtl>) -> Option<Envelope> {
    let each_ttl_has_a_value = message.set_ttls(ttls);
    if each_ttl_has_a_value { Some(message.into()) } else { None }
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
                note: None,
            },
            own: 1,
            lamport: 2,
            at: Time::default(),
            key: "key".into(),
            replaces: dots.into_iter().skip(1).collect(),
            value: Some(Value::new(&1.into()).unwrap().with_ttl(Duration::from_secs(5))),
            more: false,
        });
        match kind {
            0 => StoreSync::Write(write).into(),
            1 => StoreSync::Writes(vec![Arc::new(Write { more: true, ..(*write).clone() }), write])
                .into(),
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
        fn each_message_is_restored_although_the_urgent_band_overtakes(
            sent in prop::collection::vec((0..7_u8, prop::collection::vec((0..200_u16, 1..4_u64), 0..40)), 1..40),
        ) {
            let (mut sender, mut receiver) = (Numbering::default(), Naming::default());
            let sent = sent.into_iter().map(|(kind, entries)| message(kind, vector(entries)));
            let mut sent: Vec<_> = sent.map(|it| (frame(&mut sender, &it), it)).collect();
            sent.sort_by_key(|(_, message)| !message.goes_ahead());
            for (bytes, message) in sent {
                let restored = receiver.restore(decode_envelope(&bytes[HEADER..], HIGHEST).unwrap()).unwrap();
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
