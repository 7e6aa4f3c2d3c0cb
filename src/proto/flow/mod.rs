//! Flow control: what a peer measures of its links, the verdicts that follow from that, and the
//! choice of the next transfer (docs/design/slow-links.md, docs/design/distance.md).
//!
//! Gossip and the store send their payloads over the same links. If each sent as fast as the
//! sockets accept, a hub would send one payload to a dozen neighbours at once, and all of them
//! would get it late. So `PeerMachine` owns one [`Flow`], and passes it, or one of its three parts,
//! to each method of gossip or the store that needs it. Those two decide *what* a neighbour gets.
//! This module knows how much each link carries, and decides *when*.
//!
//! For example, a peer has a large message for the neighbours A and B. Gossip names both links as
//! candidates, and `Flow::next_offer` chooses A. A accepts the *offer*, so gossip sends the
//! payload, and the uplink sends a *mark* behind it. The bytes are now *under way*, and leave no
//! room for an offer to B. A answers the mark with a *receipt*. Its delay shows the rate of the
//! link, and B gets its offer. If the receipt takes much longer than it should, A is taken to be
//! the limit, and B gets its offer without it.
//!
//! | part | file | content |
//! | --- | --- | --- |
//! | `uplink` | `outflow` | one link's bytes under way, and whether it is late, crawls or is backed up |
//! | | `window` | the bytes that one link may have under way, and those of its next frame |
//! | | `uplink` | all links, and which of them are slow beside the others |
//! | | `payloads` | the counting of sent payloads |
//! | | `receipts` | marks, and the measurements that their receipts give |
//! | | `scheduler` | the link that gets the next offer |
//! | `downlink` | `downlink` | the fetches of messages, their rates, and which senders limp |
//! | `sources` | `sources` | the fetches of writes, their rates, and which senders are silent or outrun |
//!
//! The three parts measure apart from each other, so one link has several estimates of its rate and
//! its delay. `peer::flow` drives them: at the end of each turn it counts the sent payloads, and
//! makes offers until no room is left.

pub(crate) mod downlink;
pub(crate) mod outflow;
pub(crate) mod payloads;
mod receipts;
pub(crate) mod scheduler;
pub(crate) mod transfer;
pub(crate) mod uplink;
mod window;

use std::time::Duration;

use self::downlink::{Downlink, Inflow};
use self::uplink::Uplink;
use crate::proto::base::round_trip::RoundTrip;
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;

/// Approximate bytes of a gossip message without its payload and its signature.
pub(crate) const GOSSIP_BYTES: usize = 40;
/// Bytes from which a payload is offered and not pushed. An offer costs a round trip and some
/// hundred bytes.
pub(crate) const LARGE: usize = 8 << 10;
/// Bytes under way on one link below which it gets another offer. They fill a local link.
pub(crate) const WINDOW: usize = 32 << 10;
/// Bytes from which a transfer shows the rate of its link. A rate limiter may let fewer through at
/// once.
const LONG_TRANSFER: u64 = 24 << 10;
/// Time beyond the round trips after which a receipt is *late*, and a transfer is *long*.
pub(crate) const MAX_DELAY: Duration = Duration::from_millis(100);
/// A neighbour is slow if the median rate is more than this many times its own.
const SLOW_FACTOR: u32 = 4;
/// Time without a receipt or an answer after which a neighbour is slow, in addition to
/// `SLOW_FACTOR` times the duration of its transfer.
pub(crate) const SILENCE: Duration = Duration::from_secs(1);
/// Number of round trips that are added to each wait.
const ROUND_TRIPS: u32 = 4;
/// Bytes a second that a link is expected to carry before it is measured: 100 Mbit/s.
const FIRST_RATE: u64 = 12_500_000;
/// Bytes of a stream between two marks. Their receipts keep the stream going.
pub(crate) const STREAM_BYTES: usize = 256 << 10;
/// Number of payloads without a receipt at which a link gets no further push or offer. A neighbour
/// has room for so many messages after it has asked for offers (`gossip::room`).
pub(crate) const MAX_UNCONFIRMED: usize = 4_096;

/// Bytes a second.
fn rate_of(bytes: u64, time: Duration) -> u64 {
    u64::try_from(u128::from(bytes) * 1_000_000 / time.as_micros().max(1)).unwrap_or(u64::MAX)
}

/// The time that this many bytes take at a rate in bytes a second.
pub(crate) fn duration_of(bytes: u64, rate: u64) -> Duration {
    Duration::from_micros(bytes.saturating_mul(1_000_000) / rate.max(1))
}

/// The links over which data can be sent at the moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct OpenPaths {
    /// Links over which gossip is pushed.
    pub eager: Vec<Conn>,
    /// Links to all neighbours.
    pub all: Vec<Conn>,
}

/// All that a peer measures of its links, in both directions.
#[derive(Debug, Default)]
pub(crate) struct Flow {
    pub uplink: Uplink,
    pub downlink: Downlink,
}

impl Flow {
    /// Adds a link. Unless the neighbour's protocol version `takes_offers`, the uplink gets the
    /// link only with that neighbour's first signal.
    pub fn link_up(&mut self, conn: Conn, takes_offers: bool) {
        self.downlink.links.insert(conn, Inflow::default());
        if takes_offers {
            self.uplink.add(conn);
        }
    }

    pub fn link_down(&mut self, conn: Conn) {
        self.uplink.remove(conn);
        self.downlink.links.remove(&conn);
    }

    pub fn set_round_trip(&mut self, conn: Conn, round_trip: RoundTrip) {
        if let Some(least) = round_trip.least()
            && let Some(link) = self.uplink.links.get_mut(&conn)
        {
            link.window.set_round_trip(least);
        }
        if let Some(link) = self.downlink.links.get_mut(&conn) {
            link.round_trip = round_trip;
        }
    }

    /// Whether payloads are on their way from or to this peer, so that a ping may wait behind them.
    pub fn is_busy(&self, now: Time) -> bool {
        self.uplink.is_busy() || self.downlink.is_receiving(now)
    }
}
