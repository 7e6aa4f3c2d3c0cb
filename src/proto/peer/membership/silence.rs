//! Whether this peer still receives anything from its network. A peer that does not is not ready.
//!
//! Only messages count. A connection can stay open for a quarter of an hour after its last packet.

use std::time::Duration;

use super::authority::Authority;
use super::own_state::SeedQuorum;
use crate::proto::base::address::Addr;
use crate::proto::base::advice::{self, Advice};
use crate::proto::base::time::Time;
use crate::proto::base::timers::Alarm;
use crate::proto::peer::context::Context;
use crate::proto::peer::event::PeerEvent;
use crate::proto::peer::pings::QUIET_INTERVALS;

/// Interval of the pings to the seeds while neither they nor the neighbours answer. Each one lets a
/// silent connection be replaced.
const PING_AGAIN: Duration = Duration::from_millis(600);
/// Number of probe timeouts that the seeds get to vote dead members out, before this peer concludes
/// that those members run and that it is the one that is cut off.
const VOTE_PROBES: u32 = 5;

/// The part of the network from which nothing arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Silent {
    /// Neither seeds nor neighbours send anything.
    Everything,
    /// The seeds answer, and have other members.
    Members,
    /// There are no seeds, and there were other members.
    Alone,
}

impl Silent {
    /// The reason for `GET /ready`.
    pub(crate) fn advice(self) -> Advice {
        match self {
            Self::Everything => advice::CUT_OFF_NOT_READY,
            Self::Members => Advice::plain(
                "only the seeds answer, so no message arrives; do the members reach each other's ports?",
            ),
            Self::Alone => {
                Advice::plain("alone: no member answers, so the list of members may be outdated")
            }
        }
    }
}

/// The times at which messages have last arrived, and the silence that follows from them.
#[derive(Debug, Default)]
pub(crate) struct SilenceWatch {
    /// Time of the last message of a seed or a neighbour.
    last_received: Time,
    /// Time of the last message of a neighbour, or the last time at which none could be expected.
    members_quiet_since: Time,
    silent: Option<Silent>,
    next_check: Alarm,
}

impl SilenceWatch {
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.next_check.next()
    }

    pub(crate) fn wake(&mut self, cx: &mut Context, authority: &Authority) {
        self.next_check.cancel();
        self.check(cx, authority);
    }

    pub(crate) fn silent(&self) -> Option<Silent> {
        self.silent
    }

    /// Notes a message of a seed.
    pub(crate) fn seed_answered(&mut self, now: Time) {
        self.last_received = now;
        self.silent.take_if(|silent| *silent == Silent::Everything);
    }

    /// Ends all silences: a neighbour has sent something, or nothing could be expected until now.
    pub(crate) fn reset(&mut self, now: Time) {
        self.last_received = now;
        self.members_quiet_since = now;
        self.silent = None;
    }

    /// Decides whether this peer is cut off from its network, and warns if it is. Such a peer is
    /// not ready.
    ///
    /// While all neighbours are quiet, this also reports `NeighboursSilent`, so that the seeds are
    /// pinged, and plans the next check.
    pub(crate) fn check(&mut self, cx: &mut Context, authority: &Authority) {
        let now = cx.now();
        // None if this peer can expect no messages, as before its registration.
        let Some(total_silence) = meaning_of_total_silence(cx, authority) else {
            self.reset(now);
            return;
        };

        // The silence of the neighbours does not count while there is no other member. Nor does it
        // count without a quorum of seeds, because dead members then stay listed.
        if cx.members.size() <= 1 || cx.own.seed_quorum() == SeedQuorum::Missing {
            self.members_quiet_since = now;
        }

        // If the seeds still answer, the silent members may be dead, and this peer not cut off. So
        // the seeds get further time to remove them.
        let detection = &cx.config.detection;
        let quiet = detection.ping_interval.mul_f64(QUIET_INTERVALS);
        let all_silent_at = self.last_received + detection.suspect_timeout;
        let members_silent_at = self.members_quiet_since
            + detection.suspect_timeout
            + detection.probe_timeout * VOTE_PROBES;
        self.silent = if all_silent_at <= now {
            Some(total_silence)
        } else if members_silent_at <= now {
            Some(Silent::Members)
        } else {
            None
        };
        if let Some(silent) = self.silent {
            warn(cx, silent);
        }

        let are_neighbours_quiet =
            cx.neighbours.values().all(|neighbour| neighbour.last_received + quiet <= now);
        if !are_neighbours_quiet {
            return;
        }
        cx.report(PeerEvent::NeighboursSilent);

        // Check again when a time limit ends. While the seeds are quiet too, check earlier, which
        // pings them again.
        let awaits_seeds = self.silent.is_none() && self.last_received + quiet <= now;
        let next_ping = awaits_seeds.then(|| now + PING_AGAIN);
        let limits = [all_silent_at, members_silent_at].into_iter().filter(|at| now < *at);
        if let Some(next) = limits.chain(next_ping).min() {
            self.next_check.set(next);
        }
    }
}

/// What it means if nothing at all arrives at this peer. None if nothing can be expected: this peer
/// is no member, is leaving, has a fixed list, or has no seeds and knows no other member that has
/// run.
fn meaning_of_total_silence(cx: &Context, authority: &Authority) -> Option<Silent> {
    if cx.own.is_leaving() {
        return None;
    }

    match authority {
        Authority::Seeds(seeds) if seeds.registration.is_member(cx) => Some(Silent::Everything),
        Authority::Peers(_) if cx.own.is_registered() && knows_other_member(cx) => {
            Some(Silent::Alone)
        }
        _ => None,
    }
}

/// Whether another member has been seen to run.
fn knows_other_member(cx: &Context) -> bool {
    cx.members.members().any(|(peer, _)| *peer != cx.me() && cx.has_seen(peer))
}

/// Warns that this peer is cut off, at most once a minute.
fn warn(cx: &mut Context, silent: Silent) {
    let (what, advice) = match silent {
        // All seeds and all members that this peer knows may have been replaced. Then it needs a
        // new CONFIG.
        Silent::Everything => ("cut off from the network", advice::CUT_OFF.words(cx.config.reader)),
        Silent::Members => ("cut off from the members", silent.advice().words(cx.config.reader)),
        Silent::Alone => {
            let members = cx.members.size().to_string();
            cx.warn_once(
                "alone",
                vec![
                    ("members", members),
                    ("advice", advice::ALONE.words(cx.config.reader).to_owned()),
                ],
            );
            return;
        }
    };

    let seeds = Addr::join(cx.config.network.seeds());
    cx.warn_once(what, vec![("seeds", seeds), ("advice", advice.to_owned())]);
}
