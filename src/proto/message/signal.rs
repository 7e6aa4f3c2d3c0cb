//! The signals with which neighbours control the flow of payloads over their link.
//!
//! A signal is sent as a `Broadcast::Have` whose entries have no runs. Their tags are its fields, eight
//! bytes each. Earlier releases read that as an announcement of nothing, so a signal needs no protocol
//! version (docs/protocol.md).

use super::gossip::{Broadcast, Runs, Tag};

/// The first word of a signal. Its last byte is the kind.
const MAGIC: u64 = u64::from_be_bytes(*b"signal:\0");

const HELLO: u64 = 0;
const MARK: u64 = 1;
const RECEIPT: u64 = 2;
const OFFER: u64 = 3;
const ANSWER: u64 = 4;
const FETCHING: u64 = 5;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Signal {
    /// The first message of a link. The sender understands signals.
    Hello,
    /// Follows payloads, and requests a `Receipt`.
    Mark {
        /// Bytes of all payloads before it.
        total: u64,
        /// The `serial` of the last `Answer` whose messages were sent before it.
        served: u64,
    },
    /// The `Mark` with this total has arrived.
    Receipt(u64, Intake),
    Offer(Offer),
    Answer(Answer),
    /// The sender has requested this message from another neighbour, and needs no offer of it.
    Fetching(Tag, u64),
}

/// How fast a peer can take payloads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Intake {
    /// Bytes a second at which it has lately fetched messages. 0 if it has fetched none.
    pub rate: u64,
    /// Whether it has so much to pass on that messages have to be offered to it, and not pushed.
    pub is_backlogged: bool,
}

/// Messages of one origin that the sender can send now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Offer {
    pub tag: Tag,
    /// The sender has dropped all messages of this origin with lower numbers.
    pub floor: u64,
    /// The first of those that it still owed to the receiver. Otherwise equal to `floor`.
    pub dropped_from: u64,
    /// Bytes of the offered messages.
    pub bytes: u64,
    pub runs: Runs,
}

/// The answer to an `Offer`. If it names no message, the offer has to be repeated later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    pub tag: Tag,
    /// Counts the answers over this link, from 1.
    pub serial: u64,
    pub intake: Intake,
    pub wanted: Runs,
    /// Messages that the sender has, or has requested from another neighbour.
    pub declined: Runs,
}

impl Signal {
    /// Reads a signal. None for an announcement, and for a signal of a later release.
    pub fn read(have: &[(Tag, Runs)]) -> Option<Self> {
        let kind = kind_of(have)?;
        let words = &mut have.iter().skip(1).map(|(word, _)| u64::from_be_bytes(*word));
        Some(match kind {
            HELLO => Self::Hello,
            MARK => Self::Mark { total: words.next()?, served: words.next()? },
            RECEIPT => Self::Receipt(words.next()?, read_intake(words)?),
            OFFER => Self::Offer(Offer {
                tag: words.next()?.to_be_bytes(),
                floor: words.next()?,
                dropped_from: words.next()?,
                bytes: words.next()?,
                runs: read_runs(words)?,
            }),
            ANSWER => Self::Answer(Answer {
                tag: words.next()?.to_be_bytes(),
                serial: words.next()?,
                intake: read_intake(words)?,
                wanted: read_runs(words)?,
                declined: read_runs(words)?,
            }),
            FETCHING => Self::Fetching(words.next()?.to_be_bytes(), words.next()?),
            _ => return None,
        })
    }

    /// Whether these entries are a signal that may overtake payloads.
    pub fn goes_ahead(have: &[(Tag, Runs)]) -> bool {
        kind_of(have).is_some_and(|kind| kind != MARK)
    }
}

fn kind_of(have: &[(Tag, Runs)]) -> Option<u64> {
    let (first, runs) = have.first()?;
    let word = u64::from_be_bytes(*first);
    (runs.is_empty() && word & !0xff == MAGIC).then_some(word & 0xff)
}

fn read_intake(words: &mut impl Iterator<Item = u64>) -> Option<Intake> {
    Some(Intake { rate: words.next()?, is_backlogged: words.next()? != 0 })
}

fn read_runs(words: &mut impl Iterator<Item = u64>) -> Option<Runs> {
    (0..words.next()?).map(|_| Some((words.next()?, words.next()?))).collect()
}

fn words_of(runs: &Runs) -> Vec<u64> {
    let pairs = runs.iter().flat_map(|(first, many)| [*first, *many]);
    [runs.len() as u64].into_iter().chain(pairs).collect()
}

impl From<Signal> for Broadcast {
    fn from(signal: Signal) -> Self {
        let word = u64::from_be_bytes;
        let words = match signal {
            Signal::Hello => vec![MAGIC | HELLO],
            Signal::Mark { total, served } => vec![MAGIC | MARK, total, served],
            Signal::Receipt(total, Intake { rate, is_backlogged }) => {
                vec![MAGIC | RECEIPT, total, rate, is_backlogged.into()]
            }
            Signal::Offer(Offer { tag, floor, dropped_from, bytes, runs }) => {
                let head = vec![MAGIC | OFFER, word(tag), floor, dropped_from, bytes];
                [head, words_of(&runs)].concat()
            }
            Signal::Answer(Answer { tag, serial, intake, wanted, declined }) => {
                let Intake { rate, is_backlogged } = intake;
                let head = vec![MAGIC | ANSWER, word(tag), serial, rate, is_backlogged.into()];
                [head, words_of(&wanted), words_of(&declined)].concat()
            }
            Signal::Fetching(tag, number) => vec![MAGIC | FETCHING, word(tag), number],
        };
        Self::Have(words.into_iter().map(|word| (word.to_be_bytes(), Runs::new())).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signal_announces_no_message_and_is_ignored_if_truncated() {
        let (tag, intake) = ([7; 8], Intake { rate: 125_000, is_backlogged: true });
        let (runs, declined) = (vec![(3, 2), (9, 1)], vec![(5, 4)]);
        let all = [
            Signal::Hello,
            Signal::Mark { total: 1, served: 2 },
            Signal::Receipt(1, intake),
            Signal::Offer(Offer { tag, floor: 3, dropped_from: 1, bytes: 9, runs: runs.clone() }),
            Signal::Answer(Answer { tag, serial: 1, intake, wanted: runs, declined }),
            Signal::Fetching(tag, 4),
        ];
        for signal in all {
            let Broadcast::Have(have) = signal.clone().into() else { panic!("{signal:?}") };
            assert!(have.iter().all(|(_, runs)| runs.is_empty()));
            assert_eq!(Signal::goes_ahead(&have), !matches!(signal, Signal::Mark { .. }));
            assert_eq!(Signal::read(&have), Some(signal));
            (0..have.len()).for_each(|cut| assert_eq!(Signal::read(&have[..cut]), None));
        }
        assert_eq!(Signal::read(&[(MAGIC.to_be_bytes(), vec![(1, 1)])]), None, "an announcement");
    }
}
