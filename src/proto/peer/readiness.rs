//! The conditions under which a peer is ready.

use super::PeerMachine;
use super::data_state::Lack;
use crate::proto::base::address::Addr;
use crate::proto::base::advice;
use crate::proto::machine::event::Severity;
use crate::proto::machine::readiness::{Obstacle, ObstacleKind, Readiness, waiting_for};
use crate::proto::message::Refused;

/// The end of the reason while the disk is full. That is no obstacle, because the peer still reads
/// and deletes.
const DISK_FULL: &str = "; the disk is full, so writes of values are refused: delete keys, or free some space on the volume of the data directory";

impl PeerMachine {
    /// Whether the peer is ready for use: it is a member, knows the others and their tags, and has
    /// their data.
    pub fn is_ready(&self) -> bool {
        self.obstacle().is_none()
    }

    /// Whether the peer is ready for use, and why.
    pub fn readiness(&self) -> Readiness {
        let reachable = self.seeds_reachable();
        let seed_count = self.cx.config.network.seeds().len();

        // These words are the reason if there is no obstacle.
        let state = if self.cx.peers_decide() {
            "caught up with the other replicas"
        } else if reachable < self.cx.quorum() && seed_count > 0 {
            "registered; a quorum of seeds cannot be reached at the moment"
        } else {
            "registered with a quorum of seeds"
        };

        let mut readiness = Readiness::new(self.obstacle(), state, reachable, seed_count);
        if self.is_disk_full() {
            readiness.reason += DISK_FULL;
        }
        readiness
    }

    /// Whether the disk refuses writes of values.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.replica.disk.is_full()
    }

    /// Whether the replica waits for writes that a member is known to have.
    #[cfg(feature = "http")]
    pub(crate) fn is_fetching_writes(&self) -> bool {
        matches!(self.data.lack(&self.cx), Some(Lack::Writes { .. }))
    }

    /// The first condition for being ready that this peer does not meet. None if it is ready.
    pub(crate) fn obstacle(&self) -> Option<Obstacle> {
        // The process has to take work.
        let cx = &self.cx;
        if cx.own.is_stopping() {
            return Some(Obstacle::new(ObstacleKind::Stopping, "leaving the network"));
        }
        if self.replica.disk.is_stalled() {
            return Some(Obstacle::stalled_disk());
        }

        // It has to be a member, and in contact with the others.
        if let Some(obstacle) = self.authority.obstacle(cx) {
            return Some(obstacle);
        }
        if let Some((contact, reason)) = self.data.refusal() {
            let why = if reason == Refused::Myself {
                advice::SAME_ADDRESS.words(cx.config.reader)
            } else {
                reason.words()
            };
            let words = format!("refused by {contact}: {why}");
            return Some(Obstacle::new(ObstacleKind::Refused, words));
        }
        if let Some(silent) = self.silence.silent() {
            return Some(Obstacle::new(
                ObstacleKind::CutOff,
                silent.advice().words(cx.config.reader),
            ));
        }

        // Its replica has to have the data. With seeds, missing data is reported only once the
        // member list has arrived. Until then the last check names that list as the obstacle.
        if self.replica.room.is_lacking(cx.now()) {
            let words = "the disk has no room for the writes of other replicas; enlarge or clear the volume of the data directory, or delete keys";
            return Some(Obstacle::new(ObstacleKind::Data, words));
        }
        if let Some(lack) = self.data.lack(cx)
            && (self.has_member_list() || cx.peers_decide())
        {
            return Some(self.data_obstacle(lack));
        }

        if !self.knows_members() || !self.data.is_ready() {
            let words =
                waiting_for("fetching the members and their tags", &self.sources_of_members());
            return Some(Obstacle::new(ObstacleKind::Members, words));
        }
        None
    }

    /// Logs what a starting replica waits for. A wait that may need an operator is a warning.
    pub(super) fn log_wait(&mut self) {
        const EVENT: &str = "waiting for the data";

        // The other obstacles have lines of their own.
        let Some(Obstacle { kind: ObstacleKind::Data | ObstacleKind::Members, words }) =
            self.obstacle()
        else {
            return;
        };

        // The reason of any other wait has counts, whose changes are no news.
        let (severity, news) = match self.data.lack(&self.cx) {
            Some(Lack::Silent(_) | Lack::Unreached { .. } | Lack::OnDisks(_)) => {
                (Severity::Warn, words.as_str())
            }
            _ => (Severity::Info, ""),
        };
        let me = self.cx.me();
        if self.cx.is_new_line(EVENT, me, news) {
            self.cx.turn().note(severity, EVENT, vec![("reason", words)]);
        }
    }

    /// Describes for an operator what the replica lacks, and for which addresses it waits.
    fn data_obstacle(&self, lack: Lack) -> Obstacle {
        let cx = &self.cx;

        // In a network without seeds the peers decide about membership, and none registers.
        let fetching = if cx.peers_decide() {
            "not caught up with an existing replica yet"
        } else {
            "registered; fetching what the other replicas hold"
        };

        let lack = match lack {
            Lack::Writes { count, peer, others } => {
                waiting_for(&format!("{count} writes of {peer} have not arrived"), &others)
            }
            Lack::Silent(peer) => {
                format!(
                    "{peer} may have the data, and does not answer; {}",
                    advice::REMOVE_SILENT.words(cx.config.reader)
                )
            }
            Lack::Unreached { contact, peer } => format!(
                "{contact} may have the data, and no link to its address {peer} has opened; {}; {}",
                advice::CONTACT_UNREACHED.words(cx.config.reader),
                advice::GIVE_UP_CONTACT.words(cx.config.reader)
            ),
            Lack::OnDisks(peers) => format!(
                "the data is on the disks of absent members: {}; {}",
                Addr::join(&peers),
                advice::GIVE_UP_DISKS.words(cx.config.reader)
            ),
            Lack::Answer(awaited) => {
                waiting_for("no replica that has the data has answered", &awaited)
            }
        };

        Obstacle::new(ObstacleKind::Data, format!("{fetching}: {lack}"))
    }

    /// The nodes from which a starting peer still needs the members or their tags.
    fn sources_of_members(&self) -> Vec<Addr> {
        match self.authority.seeds() {
            Some(seeds) if !self.has_member_list() => seeds.polling.without_list(&self.cx),
            _ if self.cx.neighbours.is_empty() => {
                let members = self.cx.members.members().map(|(peer, _)| *peer);
                members.filter(|peer| *peer != self.cx.me()).collect()
            }
            _ => self.neighbours(),
        }
    }
}
