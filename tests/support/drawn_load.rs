//! A load of messages that follows from one number, and the judge of what a subscriber gets.
//!
//! The simulator (`tests/sim/loads.rs`) and real processes (`benches/loads`) run the same loads.
//! Most of them ask for more than the network carries, because faults show only once a receiver is
//! behind.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// Bytes that a peer keeps of one publisher in its message list.
const FULL_LIST: usize = 16 << 20;
/// The least number of those bytes that one message takes.
const LEAST_SHARE: usize = 1 << 10;

/// The messages of one peer.
#[derive(Clone, Debug)]
pub struct Publisher {
    pub peer: usize,
    pub count: u64,
    /// The sizes of its payloads in bytes. Its messages use them in turn.
    pub sizes: Vec<usize>,
    /// Messages a second, or `None` for as fast as they are accepted.
    pub rate: Option<f64>,
}

impl Publisher {
    /// Draws a publisher whose messages would fill `lists` message lists.
    fn draw_heavy(rng: &mut SmallRng, peer: usize, lists: f64) -> Self {
        let sizes: Vec<_> = (0..rng.random_range(1..=2)).map(|_| draw_size(rng)).collect();
        let mean_size = sizes.iter().sum::<usize>() / sizes.len();
        let messages_per_list = FULL_LIST / LEAST_SHARE.max(mean_size);
        let count = (lists * messages_per_list as f64) as u64;

        // One publisher in four spreads its messages over 2 to 20 s. The others have no limit.
        let rate = rng.random_bool(0.25).then(|| count as f64 / rng.random_range(2.0..20.0));
        Self { peer, count, sizes, rate }
    }

    pub fn size_of(&self, index: u64) -> usize {
        self.sizes[index as usize % self.sizes.len()]
    }

    /// Number of its messages that are due at this time after the start.
    pub fn due_by(&self, time: Duration) -> u64 {
        let Some(rate) = self.rate else { return self.count };
        self.count.min(1 + (rate * time.as_secs_f64()) as u64)
    }
}

/// A client that rewrites some values for as long as messages are published.
#[derive(Clone, Copy, Debug)]
pub struct Writer {
    pub peer: usize,
    pub keys: u64,
    pub bytes: usize,
    pub interval: Duration,
}

/// A peer that is not scheduled for a moment.
#[derive(Clone, Copy, Debug)]
pub struct Pause {
    pub peer: usize,
    pub at: Duration,
    pub length: Duration,
}

/// The work of one run, with the processors and links on which it runs.
#[derive(Clone, Debug, Default)]
pub struct Load {
    /// For each peer, the factor by which its processor is slower than a core of its own.
    pub slowness: Vec<f64>,
    pub publishers: Vec<Publisher>,
    /// The rate of each peer's link, if that has a limit.
    pub mbit: Option<f64>,
    pub round_trip: Duration,
    /// The time for which every second peer keeps messages, if that is not the default.
    pub history: Option<Duration>,
    pub writer: Option<Writer>,
    pub pause: Option<Pause>,
}

impl Load {
    /// Draws the load with this number. The same number always gives the same load.
    ///
    /// It has 3 to 8 peers, and all of them publish. The heavy publishers together send enough to
    /// fill a message list 1.5 to 6 times. Each other peer sends 20 small messages.
    pub fn draw(number: u64) -> Self {
        let rng = &mut SmallRng::seed_from_u64(number ^ 0x6c6f_6164);
        let peers: usize = rng.random_range(3..=8);
        let heavy_count = rng.random_range(1..=peers);
        let first_heavy = rng.random_range(0..peers);
        let lists_each = rng.random_range(1.5..6.0) / heavy_count as f64;

        let mut publishers = Vec::new();
        for place in 0..peers {
            let peer = (first_heavy + place) % peers;
            publishers.push(if place < heavy_count {
                Publisher::draw_heavy(rng, peer, lists_each)
            } else {
                Publisher { peer, count: 20, sizes: vec![100], rate: Some(2.0) }
            });
        }

        // A choice that is listed twice is twice as likely. Two loads in five have a writer, and as
        // many have a pause.
        Self {
            slowness: (0..peers).map(|_| rng.random_range(1.0..2.0)).collect(),
            publishers,
            mbit: *[None, None, Some(20.0), Some(100.0), Some(1_000.0)].choose(rng).unwrap(),
            round_trip: Duration::from_millis(*[0, 0, 4, 20, 80, 160].choose(rng).unwrap()),
            history: [None, None, Some(10), Some(1_800)]
                .choose(rng)
                .unwrap()
                .map(Duration::from_secs),
            writer: rng.random_bool(0.4).then(|| Writer {
                peer: rng.random_range(0..peers),
                keys: 500,
                bytes: *[100, 4_000, 60_000].choose(rng).unwrap(),
                interval: Duration::from_millis(rng.random_range(100..500)),
            }),
            pause: rng.random_bool(0.4).then(|| Pause {
                peer: rng.random_range(0..peers),
                at: Duration::from_millis(rng.random_range(0..4_000)),
                length: Duration::from_millis(rng.random_range(100..1_500)),
            }),
        }
    }

    /// Some of the peers publish `count` messages each, as fast as those are accepted.
    pub fn flood(peers: usize, publishers: usize, count: u64, bytes: usize) -> Self {
        let publisher = |peer| Publisher { peer, count, sizes: vec![bytes], rate: None };
        let publishers = (peers - publishers..peers).map(publisher).collect();
        Self { slowness: vec![1.0; peers], publishers, ..Self::default() }
    }

    /// Returns this load with a round trip of so many milliseconds.
    fn with_round_trip(self, millis: u64) -> Self {
        Self { round_trip: Duration::from_millis(millis), ..self }
    }

    /// Returns this load with each publisher limited to `rate` messages a second.
    pub fn with_rate(mut self, rate: f64) -> Self {
        for publisher in &mut self.publishers {
            publisher.rate = Some(rate);
        }
        self
    }

    /// Loads that are hard in one way each, with their names.
    pub fn named() -> Vec<(&'static str, Self)> {
        // Peers with slow processors keep the messages of half an hour.
        let history = Self {
            slowness: vec![10.0; 4],
            history: Some(Duration::from_secs(1_800)),
            ..Self::flood(4, 4, 15_000, 128).with_rate(500.0)
        };

        // A few small messages share limited links with a client that rewrites large values without
        // a pause.
        let writer = Writer { peer: 2, keys: 500, bytes: 60_000, interval: Duration::ZERO };
        let rewrites = Self {
            mbit: Some(100.0),
            writer: Some(writer),
            ..Self::flood(6, 6, 80, 100).with_rate(2.0)
        };

        // The other loads are floods. In "one-of-four", one of four peers publishes.
        vec![
            ("one-of-four", Self::flood(4, 1, 180_000, 500)),
            ("three-of-four", Self::flood(4, 3, 60_000, 500)),
            ("three-at-20-ms", Self::flood(4, 3, 30_000, 500).with_round_trip(20)),
            ("one-at-80-ms", Self::flood(4, 1, 100_000, 128).with_round_trip(80)),
            ("history", history),
            ("rewrites", rewrites),
            ("one-of-eight", Self::flood(8, 1, 160_000, 500)),
            ("all-of-eight", Self::flood(8, 8, 20_000, 500)),
        ]
    }

    pub fn peers(&self) -> usize {
        self.slowness.len()
    }

    pub fn history_of(&self, peer: usize) -> Option<Duration> {
        if peer.is_multiple_of(2) { self.history } else { None }
    }

    pub fn messages(&self) -> u64 {
        self.publishers.iter().map(|publisher| publisher.count).sum()
    }
}

/// A size on either side of the thresholds at which a payload is stored or sent in another way.
fn draw_size(rng: &mut SmallRng) -> usize {
    let near = *[40, 128, 512, 512, 2_000, 4_096, 8_192, 32_768, 262_144].choose(rng).unwrap();
    rng.random_range(near * 3 / 4..near * 5 / 4)
}

/// Counts the deliveries to one subscriber, and the faults among them.
#[derive(Clone, Debug, Default)]
pub struct Subscriber {
    /// For each publishing peer, the number of its last message.
    last: Vec<Option<u64>>,
    pub received: u64,
    /// Number of messages that did not follow the one before.
    pub out_of_order: u64,
    /// Number of messages that were delivered with the flag `incomplete`.
    pub flagged: u64,
}

impl Subscriber {
    /// Counts the delivery of the message with this number from this publishing peer.
    pub fn receive(&mut self, peer: usize, number: u64, is_flagged: bool) {
        self.last.resize(self.last.len().max(peer + 1), None);
        let last = self.last[peer].replace(number);
        let is_out_of_order = last.is_some_and(|last| number != last + 1);

        self.received += 1;
        self.out_of_order += u64::from(is_out_of_order);
        self.flagged += u64::from(is_flagged);
    }
}
