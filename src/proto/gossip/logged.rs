//! The messages that an earlier run of this peer has logged. It fetches them again, but they are
//! not new to the member, so they get no second line.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use super::list::{HeldMessage, MessageList};
use crate::proto::base::time::Time;
use crate::proto::message::Tag;

/// Time after its start by which a peer has fetched the messages that are still held.
const FETCH_TIME: Duration = Duration::from_secs(60);
/// Maximum number of runs of numbers that are kept.
const MAX_RUNS: usize = 1 << 15;

/// The messages of one origin with the numbers `first..end`. It is one line of the text.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LoggedRun {
    tag: Tag,
    first: u64,
    end: u64,
}

impl LoggedRun {
    /// None if the line is damaged, or lacks its line feed.
    fn parse(line: &str) -> Option<Self> {
        let mut words = line.strip_suffix('\n')?.split(' ');
        let mut next_number = || words.next()?.parse::<u64>().ok();
        Some(Self { tag: next_number()?.to_be_bytes(), first: next_number()?, end: next_number()? })
    }
}

#[derive(Debug, Default)]
pub(crate) struct Logged {
    /// The end of each run of numbers, by origin and first number. None for a peer that has no such
    /// file.
    runs: Option<BTreeMap<(Tag, u64), u64>>,
    /// The earliest time at which the earlier run may have ended.
    ended: Time,
    pub started: Time,
}

impl Logged {
    /// Reads the result of [`to_text`](Self::to_text). A damaged line only costs repeated lines.
    pub(crate) fn read(&mut self, text: &str) {
        let runs = text.split_inclusive('\n').filter_map(LoggedRun::parse).take(MAX_RUNS);
        self.runs = Some(runs.map(|run| ((run.tag, run.first), run.end)).collect());
    }

    /// Notes another node's report of the earlier run.
    pub(crate) fn set_end(&mut self, now: Time, ago: Duration) {
        self.ended = self.ended.max(now.saturating_sub(ago));
    }

    /// Whether an earlier run has logged a message.
    pub(crate) fn has(&self, message: &HeldMessage<'_>) -> bool {
        // Without a file, all messages from before the end of that run count as logged.
        let Some(runs) = &self.runs else { return message.published_by_age() < self.ended };

        let tag = message.origin.tag;
        let number = message.number();
        runs.range((tag, 0)..=(tag, number)).next_back().is_some_and(|(_, end)| number < *end)
    }

    /// The text of a file that names the messages which this peer has logged, so that it does not
    /// log them again after a restart. Each line has an origin's tag, and the start and the end of
    /// a run of consecutive numbers.
    pub(crate) fn to_text(&self, now: Time, list: &MessageList) -> String {
        // `self.runs` has the numbers that were logged before the last restart. After `FETCH_TIME`
        // the list has fetched those messages again, or no neighbour holds them any more.
        let mut runs = Vec::new();
        if now.since(self.started) < FETCH_TIME {
            for (&(tag, first), &end) in self.runs.iter().flatten() {
                runs.push(LoggedRun { tag, first, end });
            }
        }
        for (tag, numbers) in list.numbers() {
            for (first, many) in numbers {
                runs.push(LoggedRun { tag, first, end: first.saturating_add(many) });
            }
        }

        // Merge the runs that overlap or touch.
        runs.sort();
        runs.dedup_by(|next, run| {
            let continues = next.tag == run.tag && next.first <= run.end;
            if continues {
                run.end = run.end.max(next.end);
            }
            continues
        });

        let mut text = String::new();
        for LoggedRun { tag, first, end } in runs.into_iter().take(MAX_RUNS) {
            let _ = writeln!(text, "{} {first} {end}", u64::from_be_bytes(tag));
        }
        text
    }
}
