//! Answers a peer that inspects this one. The list of all keys is a long job, which `steps` does.

use std::sync::Arc;

use super::{
    Conn, DeferredAction, FRAME, Inspection, PeerTurn, Replication, Time, Version, VersionVector,
};
use crate::proto::base::frames::{frames, with_more};
use crate::proto::machine::operator::{Arrival, Holding};

impl Replication {
    /// Answers a peer that inspects this one, and closes the connection. `holding` is the requested
    /// data. A long list is split into frames.
    pub(crate) fn send_holding(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, holding: Holding) {
        let messages: Vec<Inspection> = match holding {
            Holding::Versions(versions) => with_more(frames(versions, FRAME, Version::size))
                .map(|(versions, more)| Inspection::Versions { versions, more })
                .collect(),
            Holding::Keys(keys) => with_more(frames(keys, FRAME, |key: &Arc<str>| key.len()))
                .map(|(keys, more)| Inspection::Keys { keys, more })
                .collect(),
            Holding::Writes(context) => return self.report_writes(turn, conn, context),
            Holding::Arrival(Arrival { received, now }) => {
                let received = received.map(Time::micros);
                vec![Inspection::Arrival { received, now: now.micros() }]
            }
        };

        // The answer may show writes that a crash could still undo, so it waits for the disk.
        for message in messages {
            self.send_when_durable(turn, conn, message.into());
        }
        self.durability.when_durable(turn, DeferredAction::Close(conn));
    }

    /// Reports to a peer which writes this replica has, and closes the connection. The answer does
    /// not wait for the disk: a silent member would make each grant after a lost holder incomplete.
    fn report_writes(&self, turn: &mut PeerTurn<'_>, conn: Conn, context: VersionVector) {
        let writes = if self.is_disk_stalled() { self.confirmed_context() } else { context };
        turn.send(conn, Inspection::Writes(writes));
        turn.close(conn);
    }
}
