//! Which messages a reader may have had, in a form that fits the id of an event.
//!
//! A time of publication is by the origin's clock, so it is the same at every peer and after every
//! delay. It orders only the messages of one origin.

use std::fmt;
use std::str::FromStr;

use crate::proto::base::time::Time;
use crate::proto::message::Tag;

/// Maximum number of origins with a mark of their own. Each takes about 18 bytes in every id.
const MAX_MARKS: usize = 16;

/// The latest message of one origin that was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Mark {
    published: Time,
    /// The start of the origin's tag.
    origin: u32,
    /// Its number among the origin's messages. Many of a list have the same time.
    number: u64,
}

/// How far a reader has come in the messages of each origin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReadMarks {
    /// The latest marks, in ascending order.
    latest: Vec<Mark>,
    /// The latest mark of all other origins.
    others: Time,
}

/// Whether a reader has had a message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum WasRead {
    No,
    /// It has had this message, or a later one of its origin.
    Yes,
    /// It has had a later message of an origin without a mark.
    Unknown,
}

fn short(&[a, b, c, d, ..]: &Tag) -> u32 {
    u32::from_le_bytes([a, b, c, d])
}

impl ReadMarks {
    /// Records that the reader has had a message.
    pub(crate) fn add(&mut self, origin: &Tag, published: Time, number: u64) {
        let mut mark = Mark { published, origin: short(origin), number };
        if let Some(index) = self.latest.iter().position(|old| old.origin == mark.origin) {
            mark = mark.max(self.latest.remove(index));
        }
        self.latest.insert(self.latest.partition_point(|other| *other < mark), mark);

        // The origin with the earliest mark joins the others.
        if self.latest.len() > MAX_MARKS {
            let earliest = self.latest.remove(0);
            self.others = self.others.max(earliest.published);
        }
    }

    pub(crate) fn was_read(&self, origin: &Tag, published: Time, number: u64) -> WasRead {
        match self.latest.iter().find(|mark| mark.origin == short(origin)) {
            Some(mark) if (published, number) <= (mark.published, mark.number) => WasRead::Yes,
            _ if published <= self.others => WasRead::Unknown,
            _ => WasRead::No,
        }
    }

    /// The numbers of the marks as text. An id has them apart from the marks, at its end.
    pub(crate) fn numbers(&self) -> impl fmt::Display {
        fmt::from_fn(|f| self.latest.iter().try_for_each(|mark| write!(f, "{:x}.", mark.number)))
    }

    /// Gives the marks the numbers in this text. A mark without one covers its whole millisecond.
    pub(crate) fn set_numbers(&mut self, text: &str) -> Result<(), ()> {
        for (mark, number) in self.latest.iter_mut().zip(text.split_terminator('.')) {
            mark.number = hex(number)?;
        }
        Ok(())
    }
}

/// Writes `others`, and then each origin with the milliseconds since the mark before it.
impl fmt::Display for ReadMarks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.others.micros())?;
        let mut before = 0;
        for Mark { published, origin, .. } in &self.latest {
            write!(f, ".{origin:x}_{:x}", published.millis() - before)?;
            before = published.millis();
        }
        Ok(())
    }
}

impl FromStr for ReadMarks {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let mut parts = text.split('.');
        let others = Time::from_micros(hex(parts.next().ok_or(())?)?);

        // Each mark is written as the milliseconds since the mark before it.
        let mut latest = Vec::new();
        let mut micros = 0_u64;
        for part in parts.take(MAX_MARKS) {
            let (origin, step) = part.split_once('_').ok_or(())?;
            micros = micros.saturating_add(hex(step)?.saturating_mul(1_000));
            let origin = hex(origin)?.try_into().map_err(drop)?;
            latest.push(Mark { published: Time::from_micros(micros), origin, number: u64::MAX });
        }
        Ok(Self { latest, others })
    }
}

pub(crate) fn hex(text: &str) -> Result<u64, ()> {
    u64::from_str_radix(text, 16).map_err(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_origin_is_judged_by_its_own_clock_and_the_earliest_marks_are_merged() {
        let at = |millis: u8| Time::from_millis(1_800_000_000_000 + u64::from(millis));
        let mut marks = ReadMarks::default();
        (1..=18).rev().for_each(|origin| marks.add(&[origin; 8], at(origin * 10), 1));
        marks.add(&[5; 8], at(45), 0);
        let marks: ReadMarks = marks.to_string().parse().unwrap();
        for (origin, millis, read) in [
            (5, 50, WasRead::Yes),
            (5, 51, WasRead::No),
            (1, 10, WasRead::Unknown),
            (99, 20, WasRead::Unknown),
            (99, 21, WasRead::No),
        ] {
            assert_eq!(marks.was_read(&[origin; 8], at(millis), 1), read, "{origin} {millis}");
        }
    }
}
