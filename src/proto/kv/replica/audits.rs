//! The messages of an [audit](crate::proto::kv::audit).
//!
//! A replica whose digest differs from a neighbour's sends a list of its first versions. The
//! neighbour answers with its list for the same keys, and the next range follows.

use super::{BTreeMap, Conn, DeferredAction, Origin, PeerTurn, Replication, Severity};
use crate::proto::message::custody::{Custody, Digest, KeyRange, VersionList};

/// Approximate bytes that are reissued for one list, because they go to the disk in one batch. The
/// next audit finds the rest.
const MAX_REISSUED_BYTES: usize = 8 << 20;

#[derive(Debug, Default)]
pub(super) struct Audits {
    /// The last digest that each neighbour was sent.
    sent: BTreeMap<Conn, Digest>,
    /// The last list of each neighbour, until this replica has the writes of its context.
    waiting: BTreeMap<Conn, VersionList>,
}

impl Audits {
    pub(super) fn link_down(&mut self, conn: Conn) {
        self.sent.remove(&conn);
        self.waiting.remove(&conn);
    }
}

impl Replication {
    /// Sends the digest over the first of these links that has not carried it. Of two replicas, the
    /// later one to reach a context thus lets the other one compare. Only one link gets it, because
    /// neighbours that audit at the same time would each reissue the same versions.
    pub(crate) fn send_digest(&mut self, turn: &mut PeerTurn<'_>, links: &[Conn]) {
        if self.store.context().is_empty() {
            return;
        }

        let digest = self.store.digest();
        let is_new_to = |conn: &&Conn| self.audits.sent.get(*conn) != Some(&digest);
        if let Some(&conn) = links.iter().find(is_new_to) {
            self.audits.sent.insert(conn, digest);
            turn.send(conn, Custody::Digest(digest));
        }
    }

    /// Begins an audit if a neighbour has the same context, and other versions.
    pub(crate) fn on_digest(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, theirs: Digest) {
        let ours = self.store.digest();
        if ours.context != theirs.context || ours.versions == theirs.versions {
            return;
        }

        // The next round compares again, even if this audit changes nothing.
        self.audits.sent.remove(&conn);
        self.send_list(turn, conn, &KeyRange::default(), false);
    }

    pub(crate) fn on_version_list(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        list: VersionList,
    ) {
        self.audits.waiting.insert(conn, list);
        self.continue_audits(turn);
    }

    /// Handles the lists whose writes have arrived.
    pub(super) fn continue_audits(&mut self, turn: &mut PeerTurn<'_>) {
        for (conn, list) in std::mem::take(&mut self.audits.waiting) {
            if !self.store.covers(&list.context) {
                self.audits.waiting.insert(conn, list);
                continue;
            }

            // The answer comes before the reissued versions. Both replicas may have one dot at one
            // key, and each has to reissue its value before the other one's write replaces that dot.
            if !list.is_answer {
                self.send_list(turn, conn, &list.range, true);
            }
            self.reissue_lacked(turn, &list);

            if list.is_answer && list.range.last.is_some() {
                self.send_list(turn, conn, &KeyRange { after: list.range.last, last: None }, false);
            }
        }
    }

    fn send_list(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        range: &KeyRange,
        is_answer: bool,
    ) {
        // The lists would pile up behind a disk that does not answer.
        if !self.disk.is_stalled() {
            let list = Custody::Versions(Box::new(self.store.list_versions(range, is_answer)));
            self.disk.when_durable(turn, DeferredAction::Show(conn, list.into()));
        }
    }

    /// Reissues the versions that a neighbour's list lacks, as far as the disk takes them.
    fn reissue_lacked(&mut self, turn: &mut PeerTurn<'_>, list: &VersionList) {
        if !self.may_write_unasked() || self.disk.is_stalled() || self.disk.is_far_behind() {
            return;
        }

        let mut writes = Vec::new();
        let mut bytes = 0;
        for (key, version) in self.store.lacked_by(list) {
            // The disk gets each value twice: in the write, and in the versions of its key.
            bytes += version.size();
            if bytes > MAX_REISSUED_BYTES || !self.disk.has_room_for_replica(2 * bytes) {
                break;
            }
            writes.push(self.store.reissue(key, version));
        }

        if !writes.is_empty() {
            turn.note(Severity::Warn, "values reissued", vec![("count", writes.len().to_string())]);
            self.push_own(turn, writes, Origin::Held);
        }
    }
}
