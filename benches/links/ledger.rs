//! The payloads, and the record of which peer received which of them, and when.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Instant;

/// Bytes at the start of a payload that hold its number in decimal digits.
pub const DIGITS: usize = 8;

/// A payload with this number. It is text, so that it can be a value of the store as well.
pub fn payload(number: usize, bytes: usize) -> Vec<u8> {
    let mut payload = vec![b'x'; bytes];
    payload[..DIGITS].copy_from_slice(format!("{number:0DIGITS$}").as_bytes());
    payload
}

/// The deliveries at one peer. Cheap to clone.
#[derive(Clone)]
pub struct Inbox {
    /// The number of payloads in the load. Those with higher numbers belong to the warm-up.
    load: usize,
    arrivals: Arc<Mutex<BTreeMap<usize, Instant>>>,
}

impl Inbox {
    pub fn new(load: usize) -> Self {
        Self { load, arrivals: Arc::default() }
    }

    /// Records the delivery of a payload.
    pub fn received(&self, payload: &[u8]) {
        self.record(str::from_utf8(&payload[..DIGITS]).unwrap().parse().unwrap());
    }

    /// Records the delivery of the payload with this number. Only the first one counts.
    pub fn record(&self, number: usize) {
        if number < self.load {
            self.arrivals.lock().unwrap().entry(number).or_insert_with(Instant::now);
        }
    }

    pub fn count(&self) -> usize {
        self.arrivals.lock().unwrap().len()
    }

    pub fn arrival(&self, number: usize) -> Option<Instant> {
        self.arrivals.lock().unwrap().get(&number).copied()
    }

    pub fn last_arrival(&self) -> Option<Instant> {
        self.arrivals.lock().unwrap().values().max().copied()
    }
}
