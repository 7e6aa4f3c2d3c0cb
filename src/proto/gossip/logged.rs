//! The messages that an earlier run of this peer has logged. It fetches them again, but they are not new to the
//! member, so they get no second line.

use std::fmt::Write;
use std::time::Duration;

use super::list::{HeldMessage, MessageList};
use crate::proto::base::sorted::{SortedMap, sort};
use crate::proto::base::time::Time;
use crate::proto::message::Tag;

/// Time after its start by which a peer has fetched the messages that are still held.
const FETCH_TIME: Duration = Duration::from_secs(60);
/// Maximum number of runs of numbers that are kept.
const MAX_RUNS: usize = 1 << 15;

#[derive(Debug, Default)]
pub(super) struct Logged {
    /// The end of each run of numbers, by origin and first number. None for a peer that has no such file.
    runs: Option<SortedMap<(Tag, u64), u64>>,
    /// The earliest time at which the earlier run may have ended.
    ended: Time,
    pub started: Time,
}

impl Logged {
    /// Reads the result of [`to_text`](Self::to_text). A damaged line only costs repeated lines.
    pub fn read(&mut self, text: &str) {
        let run = |line: &str| {
            let mut numbers =
                line.strip_suffix('\n')?.split(' ').map(|word| word.parse::<u64>().ok());
            Some(((numbers.next()??.to_be_bytes(), numbers.next()??), numbers.next()??))
        };
        self.runs = Some(text.split_inclusive('\n').filter_map(run).take(MAX_RUNS).collect());
    }

    /// Notes another node's report of the earlier run.
    pub fn set_end(&mut self, now: Time, ago: Duration) {
        let ago = u64::try_from(ago.as_micros()).unwrap_or(u64::MAX);
        self.ended = self.ended.max(Time::from_micros(now.micros().saturating_sub(ago)));
    }

    pub fn has(&self, message: &HeldMessage<'_>) -> bool {
        let Some(runs) = &self.runs else { return message.published_by_age() < self.ended };
        let (tag, number) = (message.origin.tag, message.number());
        runs.range((tag, 0)..=(tag, number)).next_back().is_some_and(|(_, end)| number < *end)
    }

    /// The messages that this run and the earlier ones have logged, as lines of text.
    pub fn to_text(&self, now: Time, list: &MessageList) -> String {
        let mut runs: Vec<(Tag, u64, u64)> = Vec::new();
        if now.since(self.started) < FETCH_TIME {
            runs.extend(self.runs.iter().flatten().map(|((tag, first), end)| (*tag, *first, *end)));
        }
        for (tag, of) in list.numbers() {
            runs.extend(
                of.into_iter().map(|(first, many)| (tag, first, first.saturating_add(many))),
            );
        }
        sort(&mut runs);
        runs.dedup_by(|next, run| {
            let continues = next.0 == run.0 && next.1 <= run.2;
            run.2 = if continues { run.2.max(next.2) } else { run.2 };
            continues
        });
        runs.into_iter().take(MAX_RUNS).fold(String::new(), |mut text, (tag, first, end)| {
            let _ = writeln!(text, "{} {first} {end}", u64::from_be_bytes(tag));
            text
        })
    }
}
