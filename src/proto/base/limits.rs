//! Counts everything that is dropped because of a limit, by kind, and logs each kind at most once
//! an hour.
//!
//! Each table and each queue has a limit, which is a constant beside the code that uses it.
//! docs/reference/limits.md has those that users can meet. Code that reaches its limit reports that
//! with [`Event::OverLimit`], and the host of the machine counts it. So everything that is dropped
//! is counted, and a flood costs one line an hour for each kind.
//!
//! [`Event::OverLimit`]: crate::proto::machine::event::Event::OverLimit

use std::collections::BTreeMap;
use std::time::Duration;

use super::time::Time;

/// Time after which the same kind is logged again.
const REPEAT_AFTER: Duration = Duration::from_secs(3_600);

macro_rules! limits {
    ($($name:ident, $label:literal, $says:literal;)*) => {
        /// A limit, named after the things that are dropped once it is reached.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Limit {
            $(#[doc = $says] $name,)*
        }

        impl Limit {
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// Its name in the metrics.
            pub const fn label(self) -> &'static str {
                match self {
                    $(Self::$name => $label,)*
                }
            }

            /// Its description in the log.
            pub const fn words(self) -> &'static str {
                match self {
                    $(Self::$name => $says,)*
                }
            }
        }
    };
}

limits! {
    HalfOpen, "half_open", "the longest-idle connection was closed: too many had not sent a hello";
    OfAddress, "connections_of_address", "a connection was closed: too many come from its address";
    OfIdentity, "connections_of_identity", "a connection was closed: too many belong to its identity";
    Connections, "connections", "a connection was closed: too many are open";
    Unserved, "connections_unserved", "a connection was closed: too many are waiting for an HTTP thread";
    Queue, "link_queue", "a link was closed: the other side is not reading";
    Forwarded, "eager_forwarded", "a forwarded message was announced instead of pushed: the link is slow";
    Own, "eager_own", "a message from this peer was announced instead of pushed: the link is slow";
    Guests, "guests", "a set comparison was refused: too many are in progress";
    Inquirers, "inquirers", "an inquiry from another node was refused: too many are in progress";
    Brief, "links_brief", "a link was refused: earlier links from the same peer failed immediately";
    Origins, "gossip_origins", "a message was refused: too many origins, or too many gaps in its origin's sequence numbers";
    Flood, "gossip_flood", "a message was refused: its origin publishes faster than the limit";
    Early, "gossip_early", "a message was dropped while it waited for its origin's member record";
    Announced, "gossip_announced", "an announcement was dropped: too many messages are missing";
    Messages, "messages", "a message was evicted from the message list: the list is full; that is normal in a burst, and subscribers keep their own copy";
    Unfetched, "own_unfetched", "a message from this peer was dropped before all neighbours had fetched it";
    Gone, "own_gone", "a neighbour asked for a message from this peer that had been dropped";
    Held, "held_writes", "a write was dropped while it waited for the writes that it depends on: too many are waiting";
    Unwritten, "unwritten_bytes", "writes were refused or dropped: the disk is full, or too many bytes are queued for it; check the volume of the data directory";
    Seals, "seals", "compaction of former replicas was postponed: too many requests arrived within a minute";
    Replicas, "replicas", "a write was refused: there are too many replicas, or its name is too long";
    Waiting, "waiting_requests", "a request was answered without waiting for missing writes: too many are waiting";
    StoreBytes, "store_bytes", "a client write was refused: the store is full";
    Suspicions, "suspicions", "a suspicion was dropped: too many members are suspected";
    Notices, "suspect_notices", "a suspect notice was dropped: too many probes are in progress";
    Doubts, "doubts", "an unresponsive member will not be rechecked: too many are waiting for a recheck";
    Records, "member_records", "a member record was dropped: the member list is full";
    Members, "members", "a registration was refused: the registry is full";
    MembersOfSource, "members_of_source", "a registration was refused: its source has too many members";
    Ballots, "ballots", "a proposal was dropped: too many ballots are open";
    Requests, "requests_of_connection", "a request was denied: too many are in progress on its connection";
    Judgements, "judgements", "the seed voted no: too many proposals are waiting for a probe";
    Cases, "cases", "a dead-node report was dropped: too many are being examined";
    Reports, "reports_of_peer", "a dead-node report was dropped: the same peer has reported too many";
    Names, "claims", "a lock request was refused: too many locks are held";
    Neighbours, "reported_links", "a list of links was truncated: the peer reports too many";
    HttpConnections, "http_connections", "an HTTP connection was closed: too many are open";
    Body, "http_body", "a request was refused: its body is too long";
    Followers, "log_followers", "a stream or a waiting request, such as a lock request, was refused: too many are open";
    SlowFollower, "slow_follower", "a client following the log was disconnected: it reads too slowly";
}

/// Drop counts for one limit.
#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    all: u64,
    /// Drops since the last log line.
    unlogged: u64,
    last_logged: Option<Time>,
}

/// Counts of everything that was dropped.
#[derive(Clone, Debug, Default)]
pub(crate) struct Drops(BTreeMap<Limit, Tally>);

impl Drops {
    /// Counts drops. If a log line is due, returns the number of drops since the previous line.
    pub(crate) fn count(&mut self, now: Time, limit: Limit, times: u64) -> Option<u64> {
        let tally = self.0.entry(limit).or_default();
        tally.all = tally.all.saturating_add(times);
        tally.unlogged = tally.unlogged.saturating_add(times);

        let is_logged_recently =
            tally.last_logged.is_some_and(|logged| now.since(logged) < REPEAT_AFTER);
        if is_logged_recently {
            return None;
        }

        tally.last_logged = Some(now);
        Some(std::mem::take(&mut tally.unlogged))
    }

    /// Number of things dropped of each kind.
    pub(crate) fn all(&self) -> impl Iterator<Item = (Limit, u64)> + '_ {
        Limit::ALL.iter().map(|limit| (*limit, self.0.get(limit).map_or(0, |tally| tally.all)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_limit_is_counted_and_logged_once_an_hour() {
        let start = Time::from_millis(1_800_000_000_000);
        let mut drops = Drops::default();
        let mut told = Vec::new();
        for second in 0..7_200 {
            let now = start + Duration::from_secs(second);
            told.extend(drops.count(now, Limit::Held, 2).map(|times| (second, times)));
            if second == 10 {
                assert_eq!(drops.count(now, Limit::Cases, 1), Some(1), "each kind by itself");
            }
        }
        assert_eq!(told, [(0, 2), (3_600, 7_200)]);
        let counted: Vec<_> = drops.all().filter(|(_, all)| *all > 0).collect();
        assert_eq!(counted, [(Limit::Held, 14_400), (Limit::Cases, 1)]);
    }

    #[test]
    fn no_two_kinds_share_a_name() {
        let labels: std::collections::BTreeSet<_> =
            Limit::ALL.iter().map(|limit| limit.label()).collect();
        assert_eq!(labels.len(), Limit::ALL.len());
    }
}
