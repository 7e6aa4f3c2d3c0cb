//! Flow control: what a peer measures of its links, the verdicts that follow from that, and the
//! choice of the next transfer (docs/design/slow-links.md, docs/design/distance.md).
//!
//! Gossip and the store send their payloads over the same links. If each sent as fast as the
//! sockets accept, a hub would send one payload to a dozen neighbours at once, and all of them
//! would get it late. So `PeerMachine` owns one [`Flow`], and passes it, or one of its two parts,
//! to each method of gossip or the store that needs it. Those two decide what a neighbour gets.
//! This module knows how much each link carries, and decides when.
//!
//! For example, a peer has a large message for the neighbours A and B. Gossip names both links as
//! candidates, and `Flow::next_offer` chooses A. A accepts the
//! [offer](crate::proto::message::signal::Offer), so gossip sends the payload, and the uplink sends
//! a [mark](crate::proto::message::signal::Signal::Mark) behind it. The bytes are now [under
//! way](outflow::Outflow::under_way), and leave no room for an offer to B. A answers the mark with
//! a [receipt](crate::proto::message::signal::Signal::Receipt). Its delay shows the rate of the
//! link, and B gets its offer. If the receipt takes much longer than it should, A is taken to be
//! the limit, and B gets its offer without it.
//!
//! # Measurements
//!
//! Each link has one round trip (`base::round_trip`), and a rate in each direction. The sender
//! compares the rates that its neighbours report, and its own measurement stands in until one does.
//! The same receipts size the link's window and its frames.
//!
//! # Verdicts
//!
//! Each time limit also allows for some round trips of the link.
//!
//! | verdict | evidence | threshold | consequence | test |
//! | --- | --- | --- | --- | --- |
//! | a receipt is [late](outflow::Outflow::is_receipt_late) | its delay | `MAX_DELAY` | the window and the frames of its link shrink | `the_window_doubles_on_a_fast_link_and_shrinks_on_a_slow_one` |
//! | a link is [backed up](outflow::Outflow::is_backed_up) | its bytes and payloads under way | its window, or `MAX_UNCONFIRMED` | payloads wait in its queue | `a_link_is_backed_up_beyond_a_window_that_grows_with_what_it_has_carried` |
//! | a link [crawls](outflow::Outflow::crawls) | the wait for a receipt or an answer behind a few kilobytes | `SILENCE`. A receipt that is not late, or shows a fair rate, ends it | it gets only offers. If most links crawl, they take turns | `a_link_crawls_from_an_overdue_receipt_until_one_is_in_time` |
//! | a neighbour [trails](outflow::Outflow::trails) | its rate, or the wait for its receipt | `SLOW_FACTOR` times worse than the median of all, unless most are | it is *slow*: it takes no share of the uplink, and messages are not kept for it | `a_neighbour_is_slow_by_its_rate_or_by_its_silence` |
//! | a neighbour is [limited](outflow::Outflow::is_limited) | its own report | `SLOW_FACTOR` times worse than the best member here | it is slow | `most_neighbours_are_slow_only_if_each_is_limited_itself` |
//! | a neighbour is [silent](outflow::Outflow::is_silent) | the time since it has shown that it receives | `SILENCE`, unless all are silent or limited | it is slow | `silent_neighbours_are_slow_unless_all_are` |
//! | a transfer is [silent](transfer::Transfer::silent_at) | the time since its last bytes | `SILENCE`, two answers to a ping, and half its age | another neighbour may send the data | `a_message_is_requested_again_only_when_its_link_has_fallen_silent` |
//! | a transfer is [outrun](Downlink::challenge) | its rate, and a rival's answer to a ping | `SLOW_FACTOR` times slower than the rival, within its `Terms` | the rival may send beside it, or in its place | `a_slow_snapshot_gives_way_only_if_the_own_link_has_no_queue` |
//!
//! A peer also judges itself, and then asks its neighbours for offers instead of pushes: if it has
//! a backlog (`gossip::room`), or lags (`peer::lag`).
//!
//! # Files
//!
//! | part | file | content |
//! | --- | --- | --- |
//! | `uplink` | `outflow` | one link's bytes under way, and whether it is backed up or crawls |
//! | | `window` | the bytes that one link may have under way, and those of its next frame |
//! | | `uplink` | all links |
//! | | `pace` | the neighbours that are slow beside the others |
//! | | `payloads` | the counting of sent payloads |
//! | | `receipts` | marks, and the measurements that their receipts give |
//! | | `scheduler` | the link that gets the next offer |
//! | `downlink` | `transfer` | the progress of one incoming transfer, and the terms on which it gives way |
//! | | `downlink` | all links, the fetches of messages, and whether a rival outruns a transfer |
//! | | `own_limit` | whether this peer's own link limits its fetches |
//! | both | `average` | the mean rate of transfers |
//!
//! `peer::flow` drives both parts: at the end of each turn it counts the sent payloads, and makes
//! offers until no room is left.

mod average;
pub(crate) mod downlink;
pub(crate) mod outflow;
mod own_limit;
mod pace;
pub(crate) mod payloads;
mod receipts;
pub(crate) mod scheduler;
#[cfg(test)]
mod tests;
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
/// Bytes of an arriving frame from which its receiver pings all neighbours, to find out whether its
/// own link is full (`own_limit`).
pub(crate) const LONG_FRAME: usize = 64 << 10;
/// Bytes from which a transfer shows the rate of its link. A rate limiter may let fewer through at
/// once.
const LONG_TRANSFER: u64 = 24 << 10;
/// Time beyond the round trips after which a receipt is [late](outflow::Outflow::is_receipt_late), and a
/// transfer is long.
pub(crate) const MAX_DELAY: Duration = Duration::from_millis(100);
/// Factor by which one rate is much lower than another.
const SLOW_FACTOR: u32 = 4;
/// Time within which any working neighbour sends a receipt, an answer or its next bytes.
pub(crate) const SILENCE: Duration = Duration::from_secs(1);
/// Number of round trips that are added to each wait.
const ROUND_TRIPS: u32 = 4;
/// Bytes a second that are assumed until a rate is measured: 10 Mbit/s.
const ASSUMED_RATE: u64 = 1_250_000;
/// Bytes of a stream between two marks. Their receipts keep the stream going.
pub(crate) const STREAM_BYTES: usize = 256 << 10;
/// Number of payloads without a receipt at which a link gets no further push or offer. A neighbour
/// has room for so many messages after it has asked for offers (`gossip::room`).
pub(crate) const MAX_UNCONFIRMED: usize = 4_096;
/// Maximum number of origins whose messages are offered together.
pub(crate) const MAX_OFFERS: usize = 256;

/// Whether `count` messages with this many bytes in all are shorter than `LARGE` on average.
pub(crate) fn are_small(count: u64, bytes: u64) -> bool {
    bytes < count * LARGE as u64
}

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

/// The other end of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkKind {
    Neighbour,
    /// A *guest*: a member that is no neighbour, and is connected for one comparison of messages
    /// only. It gets no offers, and nothing is pushed or announced to it.
    Guest,
}

impl Flow {
    pub(crate) fn link_up(&mut self, conn: Conn, kind: LinkKind) {
        self.downlink.links.insert(conn, Inflow::default());
        if kind == LinkKind::Neighbour {
            self.uplink.add(conn);
        }
    }

    pub(crate) fn link_down(&mut self, conn: Conn) {
        self.uplink.remove(conn);
        self.downlink.links.remove(&conn);
    }

    pub(crate) fn set_round_trip(&mut self, conn: Conn, round_trip: RoundTrip) {
        if let Some(least) = round_trip.least()
            && let Some(link) = self.uplink.links.get_mut(&conn)
        {
            link.set_round_trip(least);
        }
        if let Some(link) = self.downlink.links.get_mut(&conn) {
            link.round_trip = round_trip;
        }
    }

    /// Whether payloads are on their way from or to this peer, so that a ping may wait behind them.
    pub(crate) fn is_busy(&self, now: Time) -> bool {
        self.uplink.is_busy() || self.downlink.is_receiving(now)
    }
}
