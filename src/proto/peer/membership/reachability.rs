//! Whether others reach a peer without seeds at its address.
//!
//! The links that a peer opens show that it runs, but not that its address still leads to it. So a
//! peer that no other one has dialled for a while requests a probe from a neighbour. If all its
//! neighbours fail for a suspect timeout, it ends its own membership (`list_exchange`). No other
//! peer could do that, since a running peer refutes each report of its death.

use std::collections::BTreeSet;

use rand::seq::IndexedRandom;

use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::machine::OpenResult;
use crate::proto::machine::log_dedup::RateLimit;
use crate::proto::message::{Envelope, Purpose};
use crate::proto::peer::connections::Dial;
use crate::proto::peer::context::Context;
use crate::proto::peer::event::PeerEvent;

/// Maximum number of probes in one minute that neighbours can request. It is enough for 64
/// neighbours that each request one in every ping interval.
const PROBES_A_MINUTE: u32 = 1_000;

#[derive(Debug, Default)]
pub(crate) struct Reachability {
    /// Time of the last connection to this peer's address.
    reached: Time,
    /// Time of the first failed probe since then.
    failing_since: Option<Time>,
    /// The neighbours whose probes have failed since then.
    witnesses: BTreeSet<Addr>,
    probes: RateLimit,
}

impl Reachability {
    /// Discards all failures: a connection has arrived, or none could be expected until now.
    pub(crate) fn reset(&mut self, now: Time) {
        self.reached = now;
        self.failing_since = None;
        self.witnesses.clear();
    }

    /// Requests a probe if no connection has arrived for a suspect timeout: from one neighbour, and
    /// after a failure from all. Runs once in a ping interval.
    pub(crate) fn check(&mut self, cx: &mut Context) {
        let mut links = cx.links();
        if links.is_empty() {
            self.reset(cx.now());
            return;
        }
        if cx.now().since(self.reached) < cx.config.detection.suspect_timeout {
            return;
        }

        if self.failing_since.is_none() {
            let chosen = links.choose(&mut cx.rng).copied();
            links = chosen.into_iter().collect();
        }
        let request = Envelope::ProbeMe { address: cx.me(), incarnation: cx.own.incarnation() };
        cx.turn().send_many(links, request);
    }

    /// Handles a neighbour's request for a probe.
    pub(crate) fn probe(&mut self, cx: &mut Context, peer: Addr) {
        let dial = Dial::Back(peer);
        let is_due = cx.members.alive(&peer).is_some() && !cx.connections.is_dialling(dial);
        if is_due && self.probes.allows(cx.now(), PROBES_A_MINUTE) {
            cx.dial(peer, Purpose::Probe, dial);
        }
    }

    /// Reports a failed probe to the neighbour that has requested it. A probe that arrives needs no
    /// report.
    pub(crate) fn probe_ended(cx: &mut Context, peer: Addr, result: &OpenResult) {
        let Err(error) = result else { return };
        let Some(neighbour) = cx.neighbours.get(&peer) else { return };
        if error.proves_nothing() {
            return;
        }

        let (conn, incarnation) = (neighbour.conn, neighbour.incarnation);
        cx.turn().send(conn, Envelope::NotReached { address: peer, incarnation });
    }

    /// Handles a neighbour's report that its probe of this peer has failed. Reports `AddressLost`
    /// once probes have failed for a suspect timeout, and each present neighbour has had such a
    /// failure.
    pub(crate) fn failed(&mut self, cx: &mut Context, witness: Addr) {
        // A recent connection has shown that the address works.
        let now = cx.now();
        let timeout = cx.config.detection.suspect_timeout;
        if now.since(self.reached) < timeout {
            return;
        }

        let since = *self.failing_since.get_or_insert(now);
        self.witnesses.retain(|peer| cx.neighbours.contains_key(peer));
        self.witnesses.insert(witness);

        let have_all_failed = self.witnesses.len() == cx.neighbours.len();
        if now.since(since) >= timeout && have_all_failed {
            let witnesses = self.witnesses.iter().copied().collect();
            cx.report(PeerEvent::AddressLost { witnesses });
        }
    }
}
