//! Finds the members that do not answer: it watches the silence of neighbours, chooses which
//! members to probe, and acts on the result of each probe.

use std::time::Duration;

use rand::RngExt;

use super::probes::{Finding, Outcome, Probe, Reason, time_for_silent};
use super::{FailureDetector, Timer};
use crate::proto::base::address::{Addr, MemberId};
use crate::proto::machine::{Conn, OpenResult};
use crate::proto::message::Welcome;
use crate::proto::peer::context::{Context, sample};
use crate::proto::peer::event::PeerEvent;
use crate::proto::peer::pings::QUIET_INTERVALS;

/// In a large network with seeds a peer probes a random member once in this many rounds of pings.
/// The seeds probe as well, and a probe costs as much as ten pings.
const ROUNDS_PER_PROBE: u32 = 24;
/// Maximum number of members that the seeds have forgotten and that one round probes. After a wipe
/// of the seeds these are all members, at every peer.
const FORGOTTEN_A_ROUND: usize = 32;

impl FailureDetector {
    // Silence.

    /// Sets a timer for each neighbour whose silence may need a check before the next round of
    /// pings. Usually there is none. Timers for all neighbours would be the most frequent reason
    /// for an idle peer to wake up.
    pub(crate) fn watch_silent_neighbours(&mut self, cx: &Context) {
        let next_round = cx.now() + cx.config.detection.ping_interval;
        for (peer, neighbour) in cx.neighbours.iter() {
            let due = neighbour.last_received + silence_before_check(cx, peer);
            if due <= next_round {
                self.timers.set(Timer::Silence(*peer), due);
            }
        }
    }

    pub(crate) fn link_down(&mut self, peer: Addr) {
        self.timers.cancel(&Timer::Silence(peer));
    }

    /// Probes a neighbour that has been silent for nearly the suspect timeout.
    ///
    /// Silence alone shows only that the link carries nothing, as after a firewall has forgotten
    /// it. If the probe fails too, the neighbour becomes a suspect at the end of the timeout. If it
    /// is answered, the overlay replaces the link then.
    pub(super) fn check_silence(&mut self, cx: &mut Context, peer: Addr) {
        // A message may have arrived since the timer was set.
        let Some(neighbour) = cx.neighbours.get(&peer) else { return };
        let since = neighbour.last_received;
        if cx.now() < since + silence_before_check(cx, &peer) || cx.own.is_leaving() {
            return;
        }
        let member = MemberId { peer, incarnation: neighbour.incarnation };

        // Hub and full overlays have no vote that removes the neighbour, and save the probe. Close
        // the link, so that messages take another path.
        if !cx.is_scale_free() {
            self.suspect(cx, member, Finding::SILENCE);
            cx.report(PeerEvent::Unreachable(peer));
            return;
        }

        // A suspicion has probes of its own, and the silence only strengthens it. If they have
        // shown that the process is gone, its link would only keep a successor from linking.
        if let Some(suspicion) = self.suspicions.get(&peer) {
            if suspicion.has_ended {
                cx.report(PeerEvent::Unreachable(peer));
            }
            self.suspect(cx, member, Finding::SILENCE);
            return;
        }

        // An early answer does not end the silence, so the link is checked again at the timeout.
        let deadline = since + cx.config.detection.suspect_timeout;
        if cx.now() < deadline {
            self.timers.set(Timer::Silence(peer), deadline);
        }
        self.probes.start_for_silence(cx, member, since);
    }

    // Probes.

    /// Probes one random member that is not a neighbour. This finds a peer that died before it had
    /// links, or together with all its neighbours.
    pub(crate) fn probe_random_member(&mut self, cx: &mut Context) {
        // In a large network the seeds probe as well, so this peer skips most rounds.
        let do_seeds_probe = cx.seeds_decide() && cx.is_large();
        let skips_round = do_seeds_probe && !cx.rng.random_ratio(1, ROUNDS_PER_PROBE);
        if cx.own.is_leaving() || skips_round {
            return;
        }

        let drawn = cx
            .draw_member(|cx, peer| !cx.neighbours.contains_key(peer) && !self.is_suspected(peer));
        let Some(peer) = drawn else { return };
        if let Some(incarnation) = cx.members.alive(&peer).map(|record| record.incarnation) {
            self.probes.start(cx, MemberId { peer, incarnation }, Reason::Drawn);
        }
    }

    /// Probes one random suspect. Each suspicion also has its own follow-ups, but those back off.
    /// After a long network partition, the first suspect that answers reconnects the two sides.
    pub(crate) fn probe_random_suspect(&mut self, cx: &mut Context) {
        if cx.own.is_leaving() || self.suspicions.is_empty() {
            return;
        }

        let index = cx.rng.random_range(0..self.suspicions.len());
        if let Some((&peer, suspicion)) = self.suspicions.iter().nth(index) {
            let suspect = MemberId { peer, incarnation: suspicion.incarnation };
            self.probes.start(cx, suspect, Reason::Suspected);
        }
    }

    /// Probes some of the members that the seeds have forgotten, because no vote may ever end them.
    pub(crate) fn probe_forgotten(
        &mut self,
        cx: &mut Context,
        forgotten: impl Iterator<Item = Addr>,
    ) {
        let others: Vec<Addr> = forgotten.filter(|peer| *peer != cx.me()).collect();
        if others.is_empty() || cx.own.is_leaving() {
            return;
        }

        let drawn = sample(&mut cx.rng, others.len(), FORGOTTEN_A_ROUND);
        for &peer in drawn.into_iter().filter_map(|index| others.get(index)) {
            let incarnation = cx.members.get(&peer).map_or(0, |record| record.incarnation);
            self.probes.start(cx, MemberId { peer, incarnation }, Reason::Drawn);
        }
    }

    /// Probes all suspects.
    pub(crate) fn probe_suspects(&mut self, cx: &mut Context) {
        for (&peer, suspicion) in &self.suspicions {
            let suspect = MemberId { peer, incarnation: suspicion.incarnation };
            self.probes.start(cx, suspect, Reason::Suspected);
        }
    }

    /// Probes a member whose link broke without a `Parting` message.
    ///
    /// Only a few peers without a record are probed at a time. Each further one is probed when its
    /// record arrives.
    pub(crate) fn link_lost(&mut self, cx: &mut Context, member: MemberId) {
        let has_record = cx.members.get(&member.peer).is_some();
        if has_record || self.probes.has_room_for_unknown(&cx.members) {
            self.probes.link_lost(cx, member);
        } else {
            self.add_unregistered_dead(member.peer);
        }
    }

    /// Probes a member that had left, because it may be back.
    pub(crate) fn probe_past_member(&mut self, cx: &mut Context, member: MemberId) {
        self.probes.start(cx, member, Reason::Drawn);
    }

    /// Probes a member to which no connection could be opened.
    pub(crate) fn not_linked(&mut self, cx: &mut Context, peer: Addr) {
        if let Some(incarnation) = cx.members.alive(&peer).map(|record| record.incarnation) {
            self.probes.start(cx, MemberId { peer, incarnation }, Reason::NotLinked);
        }
    }

    /// Handles the end of a probe. An inconclusive probe has no consequence here.
    pub(crate) fn probe_ended(&mut self, cx: &mut Context, conn: Conn, result: OpenResult) {
        match self.probes.ended(cx, conn, result) {
            Some(Outcome::Alive(probe, welcome)) => self.probe_answered(cx, &probe, &welcome),
            Some(Outcome::NotFound(probe, finding)) => self.probe_failed(cx, &probe, finding),
            None => {}
        }
    }

    /// Handles a probe that the member has answered. Ends this peer's suspicion of the member, and
    /// refutes the notices of other peers that wait for the probe.
    fn probe_answered(&mut self, cx: &mut Context, probe: &Probe, welcome: &Welcome) {
        let peer = probe.peer;
        let member = MemberId { peer, incarnation: welcome.incarnation };

        self.end_rest(&peer);
        self.without_leave.remove(&peer);
        if welcome.leaving {
            self.departs(cx, peer, None);
        }
        cx.report(PeerEvent::Answered(member));

        if self.is_suspected(&peer) {
            self.refuted(cx, member, peer);
        }
        self.answer_notices_alive(cx, probe, welcome.incarnation);
    }

    /// Handles a probe that has not found its member. Suspects the member, and reports its death if
    /// there is a [witness](super::Suspicion) already.
    fn probe_failed(&mut self, cx: &mut Context, probe: &Probe, finding: Finding) {
        let peer = probe.peer;

        // Notices ask other peers to probe the suspect. A peer that probed only because of a notice
        // sends none itself. Otherwise every death would wake the whole network.
        let is_new_suspect =
            self.suspect(cx, MemberId { peer, incarnation: probe.incarnation }, finding);
        if is_new_suspect && !finding.is_from_notice {
            self.send_notices(cx, peer);
        }

        // The peers that asked for this probe have failed too. They count as witnesses, so the
        // death may be ready for its report.
        self.answer_notices_dead(cx, probe);
        self.report_if_witnessed(cx, peer);

        // The other parts learn of the failure, unless a working link shows that the member runs.
        if self.is_suspected(&peer) || !cx.neighbours.contains_key(&peer) {
            cx.report(PeerEvent::NotFound(peer));
        }
    }
}

/// The silence of a neighbour after which it is checked. Its probe begins so early that it ends
/// with the suspect timeout, and so does not delay the removal of a member that hangs.
fn silence_before_check(cx: &Context, peer: &Addr) -> Duration {
    let detection = &cx.config.detection;
    let timeout = detection.suspect_timeout;
    if !cx.is_scale_free() {
        return timeout;
    }

    let unusual = detection.ping_interval.mul_f64(QUIET_INTERVALS).min(timeout);
    timeout.saturating_sub(time_for_silent(cx, peer)).max(unusual)
}
