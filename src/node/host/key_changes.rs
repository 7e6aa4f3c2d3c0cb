//! Ends the links of processes that have no network key any more, and keeps all others.
//!
//! The handshake proves one key. After it, and after each change of its keys, a process sends a
//! proof of its other keys. A link stays open while its other side has proved an accepted key.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use super::Host;
use crate::net::secure::Security;
use crate::node::host::inbox::{Hosted, Inbound};
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;
use crate::proto::message::Envelope;

/// Time that the other side of a link has to prove another key. Its proof is usually here long
/// before, unless both sides got the new key at the same moment.
const PROOF_TIME: Duration = Duration::from_secs(1);

/// Reports each change of the keys to a host.
pub(super) fn follow<M: Hosted>(
    security: &Security,
    inbox: mpsc::Sender<Inbound<M>>,
) -> AbortOnDropHandle<()> {
    let mut changes = security.key_changes();
    let following = async move {
        while changes.changed().await.is_ok() {
            if inbox.send(Inbound::KeysChanged).await.is_err() {
                break;
            }
        }
    };
    AbortOnDropHandle::new(tokio::spawn(following))
}

impl<M: Hosted> Host<M> {
    /// Proves this process's keys over these connections, and sets a deadline for those whose other
    /// side has proved none of them.
    pub(super) fn prove_keys(&mut self, mut conns: Vec<Conn>) {
        let Some(security) = self.conns.security.clone() else { return };
        for conn in &conns {
            let admission = self.conns.open.get(conn).and_then(|link| link.admission.as_ref());
            if let Some(proof) = admission.and_then(|admission| admission.own_proof(&security)) {
                self.send(&[*conn], &Envelope::KeyProof(proof));
            }
        }

        conns.retain(|conn| self.lacks_key(*conn));
        if !conns.is_empty() {
            let inbox = self.conns.inbox.clone();
            tokio::spawn(async move {
                tokio::time::sleep(PROOF_TIME).await;
                let _ = inbox.send(Inbound::ProofsDue(conns)).await;
            });
        }
    }

    /// Records the proof of its keys that the other side of a link has sent.
    pub(super) fn keys_proved(&mut self, conn: Conn, proof: &[[u8; 16]]) {
        if let Some(link) = self.conns.open.get_mut(&conn)
            && let Some(admission) = &mut link.admission
        {
            admission.proved(proof);
        }
    }

    /// Closes those of these links that still lack an accepted key at their deadline.
    pub(super) fn end_unproved(&mut self, now: Time, conns: Vec<Conn>) {
        for conn in conns {
            if self.lacks_key(conn) {
                self.on_connection_lost(now, conn, Some("its key was removed from the key file"));
            }
        }
    }

    /// Whether this is an encrypted link whose other side has proved none of the keys that this
    /// process accepts now.
    fn lacks_key(&self, conn: Conn) -> bool {
        let Some(security) = &self.conns.security else { return false };
        let admission = self.conns.open.get(&conn).and_then(|link| link.admission.as_ref());
        admission.is_some_and(|admission| !admission.holds(security))
    }
}
