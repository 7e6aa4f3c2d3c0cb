//! The position at which the newest deliveries begin.

use std::collections::VecDeque;

use super::queue::ENTRY_BYTES;
use crate::proto::message::Gossip;

/// Bytes of the deliveries that count as the newest. The message list keeps no more, so a stream
/// that begins with `old=true` is spared.
const NEWEST_BYTES: usize = 64 << 20;
/// Bytes of the deliveries that are counted together.
const BLOCK_BYTES: usize = 1 << 20;
/// Approximate bytes that a kept run takes beside its payload, with one entry in a queue.
const OVERHEAD_BYTES: usize = 200;

/// Consecutive deliveries.
struct Block {
    /// The position of the first one.
    start: u64,
    bytes: usize,
}

/// The sizes of the newest deliveries, on all topics.
#[derive(Default)]
pub(super) struct Newest {
    blocks: VecDeque<Block>,
    bytes: usize,
}

impl Newest {
    /// Counts the delivery at a position, for which the queues have got this many entries.
    pub(crate) fn add(&mut self, position: u64, gossip: &Gossip, entries: usize) {
        let runs = entries.clamp(1, gossip.count() as usize);
        let further_entries = entries.saturating_sub(runs);
        let bytes = gossip.payload.len() + runs * OVERHEAD_BYTES + further_entries * ENTRY_BYTES;
        self.bytes += bytes;
        match self.blocks.back_mut() {
            Some(last) if last.bytes < BLOCK_BYTES => last.bytes += bytes,
            _ => self.blocks.push_back(Block { start: position, bytes }),
        }

        while let Some(oldest) = self.blocks.front()
            && self.bytes - oldest.bytes >= NEWEST_BYTES
        {
            self.bytes -= oldest.bytes;
            self.blocks.pop_front();
        }
    }

    /// The position of the oldest of them.
    pub(crate) fn start(&self) -> u64 {
        self.blocks.front().map_or(0, |oldest| oldest.start)
    }
}
