//! A load of messages that follows from one number, and the judge of what a subscriber gets.
//!
//! The simulator (`tests/sim/loads.rs`) and real processes (`benches/loads`) run the same loads. Most of them
//! ask for more than the network carries, because faults show only once a receiver is behind.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// Bytes that a peer keeps of one publisher, and the least that a message takes of them.
const FULL_LIST: usize = 16 << 20;
const LEAST_SHARE: usize = 1 << 10;

/// The messages of one peer.
#[derive(Clone, Debug)]
pub struct Publisher {
    pub peer: usize,
    pub count: u64,
    /// The bytes of its payloads, which take turns.
    pub sizes: Vec<usize>,
    /// Messages a second, or `None` for as fast as they are accepted.
    pub rate: Option<f64>,
}

impl Publisher {
    pub fn size_of(&self, index: u64) -> usize {
        self.sizes[index as usize % self.sizes.len()]
    }

    /// Number of its messages that are due at this time after the start.
    pub fn due_by(&self, time: Duration) -> u64 {
        self.rate.map_or(self.count, |rate| self.count.min(1 + (rate * time.as_secs_f64()) as u64))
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

#[derive(Clone, Debug, Default)]
pub struct Load {
    /// For each peer, the factor by which its processor is slower than a core of its own.
    pub slowness: Vec<f64>,
    pub publishers: Vec<Publisher>,
    /// The rate of each peer's link, if that has a limit.
    pub mbit: Option<f64>,
    pub round_trip: Duration,
    /// The history of every second peer, if that is not the default.
    pub history: Option<Duration>,
    pub writer: Option<Writer>,
    pub pause: Option<Pause>,
}

impl Load {
    pub fn draw(number: u64) -> Self {
        let rng = &mut SmallRng::seed_from_u64(number ^ 0x6c6f_6164);
        let peers = rng.random_range(3..=8);
        let (noisy, first) = (rng.random_range(1..=peers), rng.random_range(0..peers));
        let lists = rng.random_range(1.5..6.0) / noisy as f64;
        let publisher = |place| {
            let peer = (first + place) % peers;
            if place >= noisy {
                return Publisher { peer, count: 20, sizes: vec![100], rate: Some(2.0) };
            }
            let sizes: Vec<_> = (0..rng.random_range(1..=2)).map(|_| draw_size(rng)).collect();
            let share = LEAST_SHARE.max(sizes.iter().sum::<usize>() / sizes.len());
            let count = (lists * (FULL_LIST / share) as f64) as u64;
            let rate = rng.random_bool(0.25).then(|| count as f64 / rng.random_range(2.0..20.0));
            Publisher { peer, count, sizes, rate }
        };
        let publishers = (0..peers).map(publisher).collect();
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

    /// Loads that are hard in one way each, with their names.
    pub fn named() -> Vec<(&'static str, Self)> {
        let apart = |millis, load| Self { round_trip: Duration::from_millis(millis), ..load };
        let steady = |rate, mut load: Self| {
            load.publishers.iter_mut().for_each(|publisher| publisher.rate = Some(rate));
            load
        };
        let history = Self {
            slowness: vec![10.0; 4],
            history: Some(Duration::from_secs(1_800)),
            ..steady(500.0, Self::flood(4, 4, 15_000, 128))
        };
        let writer = Writer { peer: 2, keys: 500, bytes: 60_000, interval: Duration::ZERO };
        let rewrites = Self {
            mbit: Some(100.0),
            writer: Some(writer),
            ..steady(2.0, Self::flood(6, 6, 80, 100))
        };
        vec![
            ("one-of-four", Self::flood(4, 1, 180_000, 500)),
            ("three-of-four", Self::flood(4, 3, 60_000, 500)),
            ("three-at-20-ms", apart(20, Self::flood(4, 3, 30_000, 500))),
            ("one-at-80-ms", apart(80, Self::flood(4, 1, 100_000, 128))),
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
    pub flagged: u64,
}

impl Subscriber {
    pub fn receive(&mut self, peer: usize, number: u64, is_flagged: bool) {
        self.last.resize(self.last.len().max(peer + 1), None);
        let last = self.last[peer].replace(number);
        self.received += 1;
        self.out_of_order += u64::from(last.is_some_and(|last| number != last + 1));
        self.flagged += u64::from(is_flagged);
    }
}
