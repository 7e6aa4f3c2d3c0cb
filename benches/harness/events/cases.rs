//! The cases: an event, and the load and the network in which it happens.

use std::fmt;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// The number that draws a case if the arguments have none. It gives the freeze and the pauses
/// megabytes a second, so that queues fill.
const DEFAULT_NUMBER: u64 = 5;
/// The usual time of the load before the event. The messages find their paths in it.
const WARM_UP: Duration = Duration::from_secs(1);
/// Length of a drawn freeze. It exceeds the suspect timeout, so the member is voted dead.
const LONG_FREEZE: Duration = Duration::from_secs(17);

/// Maximum messages a second of a drawn load. Two cores carry several times as many.
const MAX_RATE: f64 = 4_000.0;
/// Maximum payload bytes a second of a drawn load, for the same reason.
const MAX_BYTE_RATE: f64 = 5e6;
/// Maximum share of the publisher's link that a drawn load takes.
const MAX_LINK_SHARE: f64 = 0.5;
/// Number of copies of a message on the publisher's link, if it sends one to each other peer.
const COPIES: f64 = 3.0;
/// Bytes that are allowed for the header and the signature of a message.
const OVERHEAD: usize = 200;
/// Maximum bytes of a drawn store. It bounds the time of a run's setup.
const MAX_STORE: f64 = 30e6;

/// The event that happens to the member.
#[derive(Clone, Copy)]
pub enum Event {
    /// It starts for the first time.
    Join,
    /// It stops in order, and starts again with its data.
    Restart,
    /// It stops in order.
    Leave,
    /// It does not run for this time, and then goes on.
    Freeze(Duration),
    /// It runs only half of the time, again and again.
    Pauses,
    Kill,
}

/// The events whose load and network a number draws.
const DRAWN: [(&str, Event); 6] = [
    ("join", Event::Join),
    ("restart", Event::Restart),
    ("leave", Event::Leave),
    ("freeze", Event::Freeze(LONG_FREEZE)),
    ("pauses", Event::Pauses),
    ("kill", Event::Kill),
];

/// The cases in which releases are known to differ.
const FIXED: [(&str, Case); 2] = [
    (
        "newcomer",
        Case {
            event: Event::Join,
            rate: 4_000.0,
            payload_bytes: 100,
            store_bytes: 100_000_000,
            mbit: Some(100.0),
            // The message lists are full by then, as in a network that has run for long.
            warm_up: Duration::from_secs(6),
        },
    ),
    (
        "freeze-in-bulk",
        Case {
            event: Event::Freeze(Duration::from_secs(4)),
            rate: 1_000.0,
            payload_bytes: 10_000,
            store_bytes: 0,
            mbit: None,
            warm_up: WARM_UP,
        },
    ),
];

#[derive(Clone, Copy)]
pub struct Case {
    pub event: Event,
    /// Messages a second of the publisher.
    pub rate: f64,
    pub payload_bytes: usize,
    /// Bytes of the values in the store before the load begins.
    pub store_bytes: usize,
    /// The rate of each peer's link in Mbit/s, if that has a limit.
    pub mbit: Option<f64>,
    /// Time of the load before the event. Its figures do not count.
    pub warm_up: Duration,
}

impl Case {
    /// The case with a name such as `newcomer`, `join` or `join:7`.
    pub fn named(name: &str) -> Option<Self> {
        if let Some((_, case)) = FIXED.iter().find(|(fixed, _)| *fixed == name) {
            return Some(*case);
        }

        let (event, number) = match name.split_once(':') {
            Some((event, number)) => (event, number.parse().ok()?),
            None => (name, DEFAULT_NUMBER),
        };
        let place = DRAWN.iter().position(|(drawn, _)| *drawn == event)?;

        // Each event gets another load from the same number, so a comparison covers several.
        let seed = number.wrapping_mul(DRAWN.len() as u64).wrapping_add(place as u64);
        Some(Self::draw(DRAWN[place].1, &mut SmallRng::seed_from_u64(seed)))
    }

    /// Draws a load that the links and two cores carry with room to spare.
    fn draw(event: Event, rng: &mut SmallRng) -> Self {
        let mbit = *[20.0, 100.0, 1_000.0].choose(rng).unwrap();
        let payload_bytes = *[100, 1_000, 10_000, 60_000].choose(rng).unwrap();
        let link_byte_rate = mbit * 1e6 / 8.0;

        let bytes_on_link = COPIES * (payload_bytes + OVERHEAD) as f64;
        let most_for_link = MAX_LINK_SHARE * link_byte_rate / bytes_on_link;
        let most_for_cores = MAX_RATE.min(MAX_BYTE_RATE / payload_bytes as f64);
        let rate = (rng.random_range(0.2..1.0) * most_for_link.min(most_for_cores)).ceil();

        // A link takes up to three seconds for the store.
        let store_bytes = rng.random_range(0.0..MAX_STORE.min(3.0 * link_byte_rate)) as usize;

        Self { event, rate, payload_bytes, store_bytes, mbit: Some(mbit), warm_up: WARM_UP }
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{} messages of {} bytes a second, ", self.rate, self.payload_bytes)?;
        write!(f, "a store of {:.0} MB, ", self.store_bytes as f64 / 1e6)?;
        match self.mbit {
            Some(mbit) => write!(f, "links of {mbit} Mbit/s"),
            None => write!(f, "links without a limit"),
        }
    }
}

/// The names of the cases of a whole comparison.
pub fn all_names() -> Vec<String> {
    let fixed = FIXED.map(|(name, _)| name.to_owned());
    drawn_names(DEFAULT_NUMBER).into_iter().chain(fixed).collect()
}

/// The names of the cases that an argument selects: one, or each drawn event for `all:NUMBER`.
pub fn selected_by(word: &str) -> Option<Vec<String>> {
    match word.strip_prefix("all:") {
        Some(number) => number.parse().ok().map(drawn_names),
        None => Case::named(word).map(|_| vec![word.to_owned()]),
    }
}

fn drawn_names(number: u64) -> Vec<String> {
    DRAWN.iter().map(|(event, _)| format!("{event}:{number}")).collect()
}
