//! The messages that a peer generates itself (`--gossip-count`), as `TIME:IP:NUMBER`.

use std::net::IpAddr;

use bytes::Bytes;

use super::context::Context;
use crate::proto::base::time::Time;
use crate::proto::base::timers::Alarm;
use crate::proto::gossip::plumtree::Plumtree;

/// The generated messages of this peer.
#[derive(Debug, Default)]
pub(super) struct OwnMessages {
    published: u64,
    next: Alarm,
}

impl OwnMessages {
    pub fn wake_at(&self) -> Option<Time> {
        self.next.next()
    }

    /// Publishes the first of this peer's own messages once it has a link.
    pub fn link_up(&mut self, cx: &mut Context, gossip: &mut Plumtree) {
        if self.published == 0 {
            self.wake(cx, gossip);
        }
    }

    /// Publishes one of the messages that this peer generates. The settings give their number.
    pub fn wake(&mut self, cx: &mut Context, gossip: &mut Plumtree) {
        self.next.cancel();
        let (count, interval) =
            (cx.config.broadcast.gossip_count, cx.config.broadcast.gossip_interval);
        if cx.own.is_stopping() || self.published >= count {
            return;
        }
        self.published += 1;
        let at = moment_of(cx.config.me.port(), cx.wall());
        let ip = match cx.config.me.ip() {
            IpAddr::V4(ip) => ip.to_string(),
            // The brackets are needed, because readers split the message at its colons.
            IpAddr::V6(ip) => format!("[{ip}]"),
        };
        let text = format!("{at}:{ip}:{}", self.published);
        // The text is far below every limit, so it cannot be refused.
        let _ = gossip.publish(&mut cx.turn(), Bytes::from(text));
        if self.published < count {
            self.next.set(cx.now() + interval);
        }
    }
}

/// Rounds `now` down so that its microseconds, modulo 65,536, equal `port`. A generated message
/// contains the time and IP, but no port. The rounding keeps peers on one host from generating
/// identical texts.
fn moment_of(port: u16, now: Time) -> Time {
    let since = now.micros().wrapping_sub(port.into()) % (1 << u16::BITS);
    Time::from_micros(now.micros().saturating_sub(since))
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::proto::base::sorted::SortedSet;

    #[test]
    fn no_two_ports_share_a_message_timestamp() {
        let mut timestamps = SortedSet::new();
        for port in 0..=u16::MAX {
            let (now, late) = (1_797_884_065_658_635, 1_797_884_065_658_935);
            let moment = moment_of(port, Time::from_micros(now)).micros();
            assert!((now - 65_535..=now).contains(&moment));
            assert_eq!(moment % (1 << 16), u64::from(port));
            assert!(timestamps.insert(moment));
            let later = moment_of(port, Time::from_micros(late)).micros();
            assert!(later == moment || later == moment + (1 << 16));
        }
    }
}
