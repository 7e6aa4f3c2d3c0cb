//! Finds the members that do not answer: it watches the silence of neighbours, chooses which
//! members to probe, and acts on the result of each probe.

use rand::RngExt;

use super::probes::{Finding, Outcome, Reason};
use super::{FailureDetector, Timer};
use crate::proto::base::address::{Addr, MemberId};
use crate::proto::machine::{Conn, OpenResult};
use crate::proto::peer::context::{Context, sample};
use crate::proto::peer::event::PeerEvent;

/// In a large network with seeds a peer probes a random member once in this many rounds of pings.
/// The seeds probe as well, and a probe costs as much as ten pings.
const ROUNDS_PER_PROBE: u32 = 24;
/// Maximum number of members that the seeds have forgotten and that one round probes. After a wipe
/// of the seeds these are all members, at every peer.
const FORGOTTEN_A_ROUND: usize = 32;

impl FailureDetector {
    // Silence.

    /// Sets a timer for each neighbour whose suspect timeout may end before the next round of
    /// pings. Usually there is none. Timers for all neighbours would be the most frequent reason
    /// for an idle peer to wake up.
    pub fn watch_silent_neighbours(&mut self, cx: &Context) {
        let detection = &cx.config.detection;
        let next_round = cx.now() + detection.ping_interval;
        for (peer, neighbour) in cx.neighbours.iter() {
            let deadline = neighbour.heard + detection.suspect_timeout;
            if deadline <= next_round {
                self.timers.set(Timer::Silence(*peer), deadline);
            }
        }
    }

    pub fn link_down(&mut self, peer: Addr) {
        self.timers.cancel(&Timer::Silence(peer));
    }

    /// Suspects a neighbour if it has been silent for the whole suspect timeout.
    pub(super) fn check_silence(&mut self, cx: &mut Context, peer: Addr) {
        let Some(neighbour) = cx.neighbours.get(&peer) else { return };
        let silence = cx.now().since(neighbour.heard);
        if silence < cx.config.detection.suspect_timeout || cx.own.is_leaving() {
            return;
        }
        let reason = "silent for the suspect timeout";
        let finding = Finding { hard: false, is_link_lost: false, asked: false, own: true, reason };
        if self.suspect(cx, MemberId { peer, incarnation: neighbour.incarnation }, finding) {
            self.send_notices(cx, peer);
        }
        if !cx.is_scale_free() {
            // Hub and full overlays have no vote that removes the neighbour. Close the link, so
            // that messages take another path.
            cx.report(PeerEvent::Unreachable(peer));
        }
    }

    // Probes.

    /// Probes one random member that is not a neighbour. This finds a peer that died before it had
    /// links, or together with all its neighbours.
    pub fn probe_random_member(&mut self, cx: &mut Context) {
        let seeds_probe = cx.seeds_decide() && cx.is_large();
        let skips = seeds_probe && !cx.rng.random_ratio(1, ROUNDS_PER_PROBE);
        if cx.own.is_leaving() || skips {
            return;
        }
        let fits = |cx: &Context, peer: &Addr| {
            !cx.neighbours.contains_key(peer) && !self.is_suspected(peer)
        };
        let Some(peer) = cx.draw_member(fits) else { return };
        if let Some(incarnation) = cx.members.alive(&peer).map(|record| record.incarnation) {
            self.probes.start(cx, MemberId { peer, incarnation }, Reason::Drawn);
        }
    }

    /// Probes one random suspect. Each suspicion also has its own follow-ups, but those back off.
    /// After a long network partition, the first suspect that answers reconnects the two sides.
    pub fn probe_random_suspect(&mut self, cx: &mut Context) {
        if cx.own.is_leaving() || self.suspicions.is_empty() {
            return;
        }
        let index = cx.rng.random_range(0..self.suspicions.len());
        if let Some((&peer, suspicion)) = self.suspicions.iter().nth(index) {
            self.probes.start(
                cx,
                MemberId { peer, incarnation: suspicion.incarnation },
                Reason::Suspected,
            );
        }
    }

    /// Probes some of the members that the seeds have forgotten, because no vote may ever end them.
    pub fn probe_forgotten(&mut self, cx: &mut Context, forgotten: impl Iterator<Item = Addr>) {
        let all: Vec<Addr> = forgotten.filter(|peer| *peer != cx.me()).collect();
        if all.is_empty() || cx.own.is_leaving() {
            return;
        }
        let drawn = sample(&mut cx.rng, all.len(), FORGOTTEN_A_ROUND);
        for &peer in drawn.into_iter().filter_map(|index| all.get(index)) {
            let incarnation = cx.members.get(&peer).map_or(0, |record| record.incarnation);
            self.probes.start(cx, MemberId { peer, incarnation }, Reason::Drawn);
        }
    }

    /// Probes all suspects.
    pub fn probe_suspects(&mut self, cx: &mut Context) {
        for (&peer, suspicion) in &self.suspicions {
            self.probes.start(
                cx,
                MemberId { peer, incarnation: suspicion.incarnation },
                Reason::Suspected,
            );
        }
    }

    /// Probes a member whose link broke without a `Parting` message.
    pub fn link_lost(&mut self, cx: &mut Context, MemberId { peer, incarnation }: MemberId) {
        if cx.members.get(&peer).is_some() || self.probes.has_room_for_unknown(&cx.members) {
            self.probes.link_lost(cx, MemberId { peer, incarnation });
        } else {
            self.add_unregistered_dead(peer);
        }
    }

    /// Probes a member that had left, because it may be back.
    pub fn probe_past_member(&mut self, cx: &mut Context, member: MemberId) {
        self.probes.start(cx, member, Reason::Drawn);
    }

    /// Probes a member to which no connection could be opened.
    pub fn not_linked(&mut self, cx: &mut Context, peer: Addr) {
        if let Some(incarnation) = cx.members.alive(&peer).map(|record| record.incarnation) {
            self.probes.start(cx, MemberId { peer, incarnation }, Reason::NotLinked);
        }
    }

    /// Handles the end of a probe.
    pub fn probe_ended(&mut self, cx: &mut Context, conn: Conn, result: OpenResult) {
        match self.probes.ended(cx, conn, result) {
            Some(Outcome::Alive(probe, welcome)) => {
                let peer = probe.peer;
                self.end_rest(&peer);
                if welcome.leaving {
                    self.departs(cx, peer, None);
                }
                cx.report(PeerEvent::Answered(MemberId { peer, incarnation: welcome.incarnation }));
                if self.is_suspected(&peer) {
                    self.refuted(cx, MemberId { peer, incarnation: welcome.incarnation }, peer);
                }
                self.answer_notices_alive(cx, &probe, welcome.incarnation);
            }
            Some(Outcome::NotFound(probe, finding)) => {
                let suspect = MemberId { peer: probe.peer, incarnation: probe.incarnation };
                if self.suspect(cx, suspect, finding) && !finding.asked {
                    self.send_notices(cx, probe.peer);
                }
                self.answer_notices_dead(cx, &probe);
                self.check_consensus(cx, probe.peer);
                if self.is_suspected(&probe.peer) || !cx.neighbours.contains_key(&probe.peer) {
                    cx.report(PeerEvent::NotFound(probe.peer));
                }
            }
            None => {}
        }
    }
}
