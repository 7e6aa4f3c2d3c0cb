//! Whether this peer still receives anything from its network. A peer that does not is not ready.
//!
//! Only messages count. A connection can stay open for a quarter of an hour after its last packet.

use std::time::Duration;

use super::authority::Authority;
use super::own_state::SeedQuorum;
use crate::proto::base::address::Addr;
use crate::proto::base::advice;
use crate::proto::base::time::Time;
use crate::proto::base::timers::Alarm;
use crate::proto::peer::context::Context;
use crate::proto::peer::event::PeerEvent;

/// Silence of all neighbours, in ping intervals, after which the seeds are pinged instead.
const QUIET_INTERVALS: f64 = 1.5;
/// Interval of those pings while no seed answers. Each one lets a silent connection be replaced.
const PING_AGAIN: Duration = Duration::from_millis(600);
/// Number of probe timeouts that the seeds get to vote dead members out, before this peer concludes that
/// those members run and that it is the one that is cut off.
const VOTE_PROBES: u32 = 5;

/// The part of the network from which nothing arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Silent {
    Everything,
    /// The seeds answer, and have other members.
    Members,
    /// There are no seeds, and there were other members.
    Alone,
}

impl Silent {
    /// The reason for `GET /ready`.
    pub fn words(self) -> &'static str {
        match self {
            Self::Everything => advice::CUT_OFF_NOT_READY,
            Self::Members => {
                "only the seeds answer, so no message arrives; do the members reach each other's ports?"
            }
            Self::Alone => "alone: no member answers, so the list of members may be outdated",
        }
    }
}

#[derive(Debug, Default)]
pub struct Contact {
    /// Time of the last message of a seed or a neighbour.
    heard: Time,
    /// Time of the last message of a neighbour, or the last time at which none could be expected.
    linked: Time,
    silent: Option<Silent>,
    next_check: Alarm,
}

impl Contact {
    pub fn wake_at(&self) -> Option<Time> {
        self.next_check.next()
    }

    pub fn wake(&mut self, cx: &mut Context, authority: &Authority) {
        self.next_check.cancel();
        self.check(cx, authority);
    }

    pub fn silent(&self) -> Option<Silent> {
        self.silent
    }

    /// Notes a message of a seed.
    pub fn seed_answered(&mut self, now: Time) {
        self.heard = now;
        self.silent.take_if(|silent| *silent == Silent::Everything);
    }

    /// Ends all silences: a neighbour has sent something, or nothing could be expected until now.
    pub fn reset(&mut self, now: Time) {
        (self.heard, self.linked, self.silent) = (now, now, None);
    }

    /// Checks the silences, and reports if no neighbour sends anything.
    pub fn check(&mut self, cx: &mut Context, authority: &Authority) {
        let (now, detection) = (cx.now(), &cx.config.detection);
        let has_others =
            || cx.members.members().any(|(peer, _)| *peer != cx.me() && cx.has_seen(peer));
        let everything = match authority {
            _ if cx.own.is_leaving() => return self.reset(now),
            Authority::Seeds(seeds) if seeds.registration.is_member(cx) => Silent::Everything,
            Authority::Peers(_) if cx.own.is_registered() && has_others() => Silent::Alone,
            _ => return self.reset(now),
        };
        let (quiet, timeout) =
            (detection.ping_interval.mul_f64(QUIET_INTERVALS), detection.suspect_timeout);
        let is_alone = cx.neighbours.values().all(|neighbour| neighbour.heard + quiet <= now);
        if cx.members.size() <= 1 || cx.own.seed_quorum() == SeedQuorum::Missing {
            self.linked = now;
        }
        let limits = [
            (self.heard + timeout, everything),
            (self.linked + timeout + detection.probe_timeout * VOTE_PROBES, Silent::Members),
        ];
        self.silent = limits.iter().find(|(at, _)| *at <= now).map(|(_, silent)| *silent);
        if let Some(silent) = self.silent {
            warn(cx, silent);
        }
        if is_alone {
            cx.report(PeerEvent::NeighboursSilent);
            let again =
                (self.silent.is_none() && self.heard + quiet <= now).then(|| now + PING_AGAIN);
            let next = limits.iter().map(|(at, _)| *at).filter(|at| now < *at).chain(again).min();
            if let Some(next) = next {
                self.next_check.set(next);
            }
        }
    }
}

fn warn(cx: &mut Context, silent: Silent) {
    let (what, advice) = match silent {
        // All seeds and all members that this peer knows may have been replaced. Then it needs a new CONFIG.
        Silent::Everything => ("cut off from the network", advice::CUT_OFF),
        Silent::Members => ("cut off from the members", silent.words()),
        Silent::Alone => {
            let advice = advice::ALONE;
            let members = ("members", cx.members.size().to_string());
            return cx.warn_once("alone", vec![members, ("advice", advice.to_owned())]);
        }
    };
    let seeds = Addr::join(cx.config.network.seeds());
    cx.warn_once(what, vec![("seeds", seeds), ("advice", advice.to_owned())]);
}
