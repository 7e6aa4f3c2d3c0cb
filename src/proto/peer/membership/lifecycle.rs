//! This peer's own membership: its start, the incarnations with which it answers suspicions and
//! records of its death, and the beginning of its leave.

use super::own_state::SeedQuorum;
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::time::Time;
use crate::proto::machine::commands::ToHost;
use crate::proto::machine::event::Severity;
use crate::proto::membership::registry::{Record, Status};
use crate::proto::peer::context::{Context, may_exceed};
use crate::proto::peer::event::PeerEvent;

/// The reaction of this peer when a member suspects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Defence {
    /// Only answer that this peer is alive.
    Answer,
    /// Refresh the member list from the seeds. A single accuser does not justify a new incarnation.
    RequestNews,
    /// *Refute* the suspicion: raise the incarnation, so that a death recorded for the present
    /// incarnation has no effect.
    Refute,
}

/// This peer's own membership.
#[derive(Debug, Default)]
pub(crate) struct Lifecycle {
    started: Time,
    /// Whether the leave has ended, and this peer stops at the end of the turn.
    pub is_leave_over: bool,
    last_refutation: Option<Time>,
    last_replacement: Option<Time>,
    last_accusation: Option<Accusation>,
}

/// A member's suspicion of this peer.
#[derive(Clone, Copy, Debug)]
struct Accusation {
    by: Addr,
    at: Time,
}

impl Lifecycle {
    /// Takes the time of the wall clock as the first incarnation.
    pub(crate) fn start(&mut self, cx: &mut Context) {
        self.started = cx.now();
        let incarnation = cx.wall().millis();
        cx.own.reach(incarnation);
    }

    pub(crate) fn started(&self) -> Time {
        self.started
    }

    /// Joins a network whose members never change.
    pub(crate) fn join_fixed(&mut self, cx: &mut Context, members: Vec<Addr>) {
        cx.own.gain_registration();

        // The position in the list takes the place of the time of joining.
        for (at, peer) in (0..).zip(members) {
            cx.members.edit().merge(peer, Record::plain(0, Status::Alive, at, Vec::new()));
        }

        cx.turn().reply(ToHost::Registered);
        cx.report(PeerEvent::MembersChanged);
    }

    pub(crate) fn begin_stop(&mut self, cx: &mut Context) {
        cx.own.begin_stop();
        cx.turn().note(Severity::Info, "leaving", Vec::new());
    }

    pub(crate) fn begin_leave(&mut self, cx: &mut Context) {
        cx.own.begin_leave();
    }

    /// Raises the incarnation if a record has this peer as dead or left, or in a later incarnation.
    pub(crate) fn own_record(&mut self, cx: &mut Context, record: &Record) {
        let is_over = match record.status {
            Status::Alive => record.incarnation > cx.own.incarnation(),
            Status::Left | Status::Dead => record.incarnation >= cx.own.incarnation(),
        };
        if !is_over || cx.own.is_leaving() || !may_exceed(record.incarnation, cx.wall()) {
            return;
        }

        let keys = vec![("registry", format!("{:?}", record.status).to_lowercase())];
        cx.turn().note(Severity::Warn, "rejoining", keys);
        cx.own.exceed(record.incarnation);
        cx.report(PeerEvent::IncarnationRaised);
    }

    /// Raises the incarnation above `used`, because this peer has forgotten messages that it has
    /// published. Returns whether it has. Like a refutation it is limited, against false reports.
    pub(crate) fn replace_incarnation(&mut self, cx: &mut Context, used: Incarnation) -> bool {
        let window = cx.config.detection.suspect_timeout;
        let is_too_soon = self.last_replacement.is_some_and(|at| cx.now().since(at) < window);
        if is_too_soon || cx.own.is_stopping() || !may_exceed(used, cx.wall()) {
            return false;
        }

        self.last_replacement = Some(cx.now());
        cx.own.exceed(used.max(cx.own.incarnation()));
        cx.report(PeerEvent::IncarnationRaised);
        true
    }

    /// Reacts to a member that suspects this peer. Returns whether the incarnation was raised.
    pub(crate) fn defend(&mut self, cx: &mut Context, by: Addr) -> bool {
        let defence = self.accused(cx, by);
        match defence {
            Defence::Answer => {}
            Defence::RequestNews => cx.report(PeerEvent::FirstAccusation),
            Defence::Refute => {
                cx.own.exceed(cx.own.incarnation());
                let keys = vec![("incarnation", cx.own.incarnation().to_string())];
                cx.turn().note(Severity::Warn, "refuting suspicion", keys);
                cx.report(PeerEvent::IncarnationRaised);
            }
        }
        defence == Defence::Refute
    }

    /// Decides how to react when the member `by` suspects this peer, and records the accusation.
    /// This peer only answers that it is alive, or also polls the seeds for changes, or
    /// [refutes](Defence::Refute) the suspicion.
    fn accused(&mut self, cx: &Context, by: Addr) -> Defence {
        if !cx.own.is_registered() || cx.own.is_leaving() {
            return Defence::Answer;
        }
        let now = cx.now();
        let window = cx.config.detection.suspect_timeout;

        if cx.seeds_decide() {
            // With seeds, a higher incarnation makes all seeds probe this peer, and the new record
            // goes to all peers. That is costly, so this peer waits for a second accuser. The seeds
            // need two as well before they vote on a death.
            let recent =
                self.last_accusation.filter(|accusation| now.since(accusation.at) < window);
            if recent.is_some_and(|accusation| accusation.by == by) {
                return Defence::Answer;
            }
            self.last_accusation = Some(Accusation { by, at: now });
            if recent.is_none() {
                return Defence::RequestNews;
            }

            // Without a quorum of seeds no death can be committed, and a new incarnation could not
            // register.
            if cx.own.seed_quorum() == SeedQuorum::Missing {
                return Defence::Answer;
            }
        }

        // This peer raises its incarnation at most once per suspect timeout. Otherwise false
        // accusations could keep it registering forever.
        if self.last_refutation.is_some_and(|at| now.since(at) < window) {
            return Defence::Answer;
        }
        self.last_refutation = Some(now);
        Defence::Refute
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::SmallRng;

    use super::*;
    use crate::proto::machine::config::PeerConfig;
    use crate::proto::machine::network::Network;

    fn addr(port: u16) -> Addr {
        ([127, 0, 0, 1], port).into()
    }

    #[test]
    fn a_peer_refutes_once_in_a_suspect_timeout_and_only_if_two_members_suspect_it() {
        let config = PeerConfig::new(addr(9), Network::new("test", [addr(5_000)]));
        let (mut own, mut cx) =
            (Lifecycle::default(), Context::new(config, SmallRng::seed_from_u64(1)));
        let (now, window) = (cx.now(), cx.config.detection.suspect_timeout);
        assert_eq!(own.accused(&cx, addr(1)), Defence::Answer, "it is not registered");
        cx.own.gain_registration();
        assert_eq!(own.accused(&cx, addr(1)), Defence::RequestNews);
        assert_eq!(own.accused(&cx, addr(1)), Defence::Answer, "it said so before");
        assert_eq!(own.accused(&cx, addr(2)), Defence::Refute);
        assert_eq!(own.accused(&cx, addr(1)), Defence::Answer, "once is enough");
        cx.set_now(now + window);
        own.accused(&cx, addr(1));
        cx.own.set_seed_quorum(SeedQuorum::Missing);
        assert_eq!(own.accused(&cx, addr(2)), Defence::Answer);
        cx.own.set_seed_quorum(SeedQuorum::Since(now));
        assert_eq!(own.accused(&cx, addr(1)), Defence::Refute);
    }
}
