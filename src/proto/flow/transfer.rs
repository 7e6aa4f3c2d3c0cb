//! One transfer to this peer, of messages, writes or a snapshot, and the two ways in which it can
//! fail: it falls [silent](Transfer::silent_at), or it is
//! [outrun](super::downlink::Downlink::challenge) by a much faster neighbour.

use std::time::Duration;

use super::{ASSUMED_RATE, LARGE, SILENCE, SLOW_FACTOR, duration_of};
use crate::proto::base::time::Time;

/// Maximum duration of a transfer. It allows for the largest payload at 70 kbit/s.
const MAX_DURATION: Duration = Duration::from_secs(120);
/// Bytes a second of a thin link that still works: 1 Mbit/s.
pub(super) const THIN_RATE: u64 = 125_000;

/// How readily a transfer gives way to a *rival*, which is another neighbour that has data for this
/// peer. That depends on what a mistake would cost.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Terms {
    /// Time that the sender has for its first bytes.
    start: Duration,
    /// The bytes a second with which a rival is credited before it is measured.
    assumed_rate: u64,
    /// The least and the most with which it is credited, whatever was measured.
    least_rate: u64,
    best_rate: u64,
}

impl Terms {
    /// The rival sends its own data beside the transfer, so a mistake costs little. Only such a
    /// transfer can measure it, so it counts as fast until then. The start covers a sync, or a lost
    /// packet.
    pub(crate) const BESIDE: Self = Self {
        start: Duration::from_millis(250),
        assumed_rate: u64::MAX,
        least_rate: 0,
        best_rate: u64::MAX,
    };
    /// The rival sends the same messages again. A busy uplink would only get busier, so the sender
    /// has to be slow by any measure.
    pub(crate) const COPY: Self =
        Self { start: SILENCE, assumed_rate: 0, least_rate: THIN_RATE, best_rate: THIN_RATE };

    /// The rival begins a snapshot anew, so all parts so far are lost. One that arrives at half of
    /// `THIN_RATE` gives way only to a measured rival, and one at `ASSUMED_RATE` to none.
    ///
    /// The slow link may be this peer's own, because a sender that paces its packets leaves no
    /// queue for a ping to show. So each of the earlier `restarts` doubles the sender's time.
    pub(crate) fn restart(restarts: u32) -> Self {
        let factor = 2_u32.saturating_pow(restarts);
        let outrunning = |rate| rate * u64::from(SLOW_FACTOR) / u64::from(factor);
        Self {
            start: SILENCE * factor,
            assumed_rate: 0,
            least_rate: outrunning(THIN_RATE / 2),
            best_rate: outrunning(ASSUMED_RATE),
        }
    }
}

/// The progress of requested data over one link.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Transfer {
    /// When the data was requested.
    pub since: Time,
    /// When some of it has last arrived.
    pub progress: Time,
    /// Bytes of the whole frames.
    pub bytes: u64,
    /// Bytes so far of the frame that is arriving.
    pub(super) partial: u64,
}

impl Transfer {
    pub(crate) fn new(now: Time) -> Self {
        Self { since: now, progress: now, bytes: 0, partial: 0 }
    }

    /// Notes that the first `bytes` of a frame have arrived.
    pub(crate) fn part_arrived(&mut self, now: Time, bytes: usize) {
        self.progress = now;
        self.partial = bytes as u64;
    }

    /// Notes that a whole frame of this many bytes has arrived.
    pub(crate) fn frame_arrived(&mut self, now: Time, bytes: u64) {
        self.part_arrived(now, 0);
        self.bytes = self.bytes.saturating_add(bytes);
    }

    /// The time at which this transfer is *silent*, and so counts as failed, unless more of it
    /// arrives. Any answer over its link may take `answer_time`. A long transfer gets more, because
    /// TCP pauses for a while after it has lost several packets.
    pub(crate) fn silent_at(&self, answer_time: Duration) -> Time {
        let end = self.progress + answer_time + self.progress.since(self.since) / 2;
        end.min(self.since + MAX_DURATION)
    }

    /// The time from which this transfer is much slower than `rival_rate`, in bytes a second. It
    /// moves on as bytes arrive.
    pub(crate) fn slow_at(&self, terms: Terms, rival_rate: Option<u64>) -> Time {
        // A rival needs time for a few bytes too, so that a thin one outruns nothing at once.
        let bytes = (self.bytes + self.partial).max(LARGE as u64 / 2);
        let rival_rate = rival_rate.unwrap_or(terms.assumed_rate);
        let slow_rate =
            rival_rate.clamp(terms.least_rate, terms.best_rate) / u64::from(SLOW_FACTOR);
        self.since + terms.start + duration_of(bytes, slow_rate)
    }
}
