//! Lists all keys for a peer that inspects this one. That is a long job (`steps`).

use std::collections::VecDeque;
use std::sync::Arc;

use super::{Conn, DeferredAction, DurableQueue, FRAME, Inspection, PeerTurn};
use crate::proto::base::cow_map::Cursor;
use crate::proto::kv::table::{Garbage, MAX_STEP, Table};

/// Maximum number of peers that are sent all keys at the same time. Each keeps a copy of the table.
const MAX_KEY_LISTS: usize = 4;

/// The list of all keys for a peer that inspects this one.
#[derive(Debug)]
struct KeyList {
    conn: Conn,
    /// The keys at the time of the request.
    table: Arc<Table>,
    /// The position of the next key.
    cursor: Cursor,
}

/// The peers that are sent all keys. They take turns.
#[derive(Debug, Default)]
pub(super) struct KeyLists(VecDeque<KeyList>);

impl KeyLists {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Begins a list of the keys in `table`, which gets the next step. Returns false if there are
    /// too many lists.
    pub(crate) fn begin(&mut self, conn: Conn, table: Arc<Table>) -> bool {
        let has_room = self.0.len() < MAX_KEY_LISTS;
        if has_room {
            self.0.push_front(KeyList { conn, table, cursor: Cursor::default() });
        }
        has_room
    }

    /// Sends the next frame of keys to one of the peers that have requested a list of all keys.
    /// Those peers take turns, and each list reads its own copy of the table. After the last frame
    /// the connection is closed.
    pub(crate) fn step(
        &mut self,
        turn: &mut PeerTurn<'_>,
        disk: &mut DurableQueue,
        garbage: &mut Garbage,
    ) {
        let Some(KeyList { conn, table, mut cursor }) = self.0.pop_front() else {
            return;
        };

        let mut keys = Vec::new();
        let mut bytes = 0;
        while bytes < FRAME
            && keys.len() < MAX_STEP
            && let Some((key, _)) = table.versions().advance(&mut cursor)
        {
            bytes += key.len();
            keys.push(key.clone());
        }

        let more = table.versions().at(cursor).is_some();
        disk.when_durable(turn, DeferredAction::Show(conn, Inspection::Keys { keys, more }.into()));

        if more {
            self.0.push_back(KeyList { conn, table, cursor });
        } else {
            // Freeing a large copy at once would block this turn, so it is freed in steps.
            garbage.add_table(table);
            disk.when_durable(turn, DeferredAction::Close(conn));
        }
    }
}
