//! The trace of a run, as a hash to compare or as text to read.
//!
//! A failing run writes the text to `target/tmp/sim-Seeds-17.log`, or `sim-Peers-17.log` without
//! seeds, where 17 is its number. A line has the time, the node, and a sign: `<-` an input, `->` an
//! effect, three spaces a log line, `==` a fault, `!!` a violation.

use std::fmt::{self, Write as _};
use std::hash::{DefaultHasher, Hash, Hasher};

use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::base::time::Time;

/// The trace of a run.
pub struct Trace {
    /// `DefaultHasher::new()` has fixed keys, so two runs of one number have the same hash.
    hash: DefaultHasher,
    is_hashing: bool,
    /// The time from which the lines count their times.
    start: Time,
    /// The lines so far, or `None` if no text is recorded.
    text: Option<String>,
}

/// The length in bytes at which inputs and effects are cut in the trace.
const SHOWN: usize = 400;

/// Formats little more than the trace shows. A large payload would take megabytes of text.
pub fn shortened(words: fmt::Arguments<'_>) -> String {
    /// A text that stops the formatting with an error once it is long enough.
    struct Prefix(String);
    impl fmt::Write for Prefix {
        fn write_str(&mut self, more: &str) -> fmt::Result {
            self.0.push_str(more);
            if self.0.len() > SHOWN { Err(fmt::Error) } else { Ok(()) }
        }
    }

    let mut prefix = Prefix(String::new());
    let _ = prefix.write_fmt(words);
    prefix.0
}

/// Whether each run prints its hash at its end. `.ci/hashes` collects those lines.
fn prints_hashes() -> bool {
    std::env::var_os("RUMORMILL_SIM_HASH").is_some()
}

impl Drop for Trace {
    fn drop(&mut self) {
        if prints_hashes() {
            println!("hash of a run: {:016x}", self.hash());
        }
    }
}

impl Trace {
    pub fn new(start: Time) -> Self {
        Self { hash: DefaultHasher::new(), is_hashing: prints_hashes(), start, text: None }
    }

    /// Records a hash of the trace from here on.
    pub fn hashed(&mut self) {
        self.is_hashing = true;
    }

    /// Records the trace as text from here on.
    pub fn in_words(&mut self) {
        self.text = Some(String::new());
    }

    /// Records the trace as text if `RUMORMILL_SIM_SEED` replays a single number.
    #[cfg(test)]
    pub fn in_words_if_replayed(&mut self) {
        use crate::support::depth::from_env;
        if from_env("RUMORMILL_SIM_SEED").is_some() && from_env("RUMORMILL_SIM_RUNS").is_none() {
            self.in_words();
        }
    }

    /// Stops recording.
    pub fn off(&mut self) {
        self.is_hashing = false;
        self.text = None;
    }

    pub fn hash(&self) -> u64 {
        self.hash.finish()
    }

    /// Adds an input or an effect to the hash, if that is recorded.
    pub fn feed(&mut self, what: impl Hash) {
        if self.is_hashing {
            what.hash(&mut self.hash);
        }
    }

    /// Adds a line with the time and the node's address. `words` is only called if the text is
    /// recorded.
    pub fn line(&mut self, now: Time, node: &Addr, words: impl FnOnce() -> String) {
        let Some(text) = &mut self.text else { return };

        let mut words = words();
        if words.len() > SHOWN {
            let cut = (0..=SHOWN).rev().find(|at| words.is_char_boundary(*at)).unwrap_or(0);
            words.truncate(cut);
            words.push_str(" ...");
        }

        let micros = now.since(self.start).as_micros();
        let _ =
            writeln!(text, "{:>4}.{:06} {node} {words}", micros / 1_000_000, micros % 1_000_000);
    }

    /// Writes the text into a file, if it was recorded.
    #[cfg(test)]
    pub fn write_file(&self, name: &str) {
        if let Some(text) = &self.text {
            let path = format!("{}/sim-{name}.log", env!("CARGO_TARGET_TMPDIR"));
            std::fs::write(&path, text).unwrap();
            println!("whole trace: {path}");
        }
    }

    /// The text of the trace, or an empty string if no text was recorded.
    pub fn words(&self) -> &str {
        self.text.as_deref().unwrap_or_default()
    }
}
