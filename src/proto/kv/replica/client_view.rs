//! Answers a client's reads, and checks its writes before they are made.

use super::{Edit, Seen, StoreError, StoreState, Time, Version};
use crate::proto::kv::condition::Condition;
use crate::proto::kv::request::{Done, Reply};
use crate::proto::kv::session::WriterKnowledge;
use crate::proto::kv::store::Listing;
use crate::proto::kv::write::exported;

/// The knowledge with which checked writes are to be made, or the reason why none of them is.
type Checked = Result<WriterKnowledge, StoreError>;

/// The store as one client sees it in one turn.
pub(super) struct ClientView<'a> {
    pub store: &'a StoreState,
    pub now: Time,
    /// The client's metadata. The store has all writes that it names.
    pub seen: Option<&'a Seen>,
}

impl ClientView<'_> {
    /// The versions of a key, possibly none, and the client's metadata after reading them.
    fn versions_and_seen(&self, key: &str) -> (Vec<Version>, Seen) {
        (exported(self.store.get(key), self.now), self.store.seen_with(key, self.seen))
    }

    /// Reads a key. An answer that the key is missing has new metadata too, because the client has
    /// then seen its absence.
    pub(crate) fn read(&self, key: &str) -> Reply {
        let (versions, seen) = self.versions_and_seen(key);
        if versions.is_empty() {
            return Err(StoreError::NotFound(seen));
        }
        Ok(Done { versions, seen, ..Done::default() })
    }

    /// Lists keys. Each value that expires has the time that it has left.
    pub(crate) fn list(&self, listing: &Listing) -> Done {
        let mut entries = self.store.list(listing);
        for version in entries.iter_mut().flat_map(|(_, versions)| versions) {
            version.value.export(self.now);
        }

        let seen = self.store.seen_with_listing(listing, &entries, self.seen);
        Done { entries, seen, ..Done::default() }
    }

    /// Checks one write with its condition. Returns the knowledge with which it is to be made.
    pub(crate) fn check_one(&self, edit: &Edit, condition: &Condition) -> Checked {
        self.check_condition(&edit.key, condition)?;

        // A client whose condition names the ETag of the key has seen its versions, whatever its
        // metadata lists.
        let matched = condition.names_versions().then_some(&*edit.key);
        let knowledge = self.store.writer_knowledge(self.seen, [&*edit.key], matched);
        self.check_edit(edit, &knowledge)?;
        Ok(knowledge)
    }

    /// Checks the conditions of a batch, and then its writes.
    pub(crate) fn check_all_if(&self, edits: &[(Edit, Condition)]) -> Checked {
        for (edit, condition) in edits {
            self.check_condition(&edit.key, condition).map_err(|error| error.of(&edit.key))?;
        }

        // A client whose condition names the ETag of a key has seen its versions, whatever its
        // metadata lists.
        let matched = edits.iter().filter(|(_, condition)| condition.names_versions());
        let matched: Vec<&str> = matched.map(|(edit, _)| &*edit.key).collect();
        self.check_all(edits.iter().map(|(edit, _)| edit), &matched)
    }

    /// Checks the writes of a batch. The client counts as having seen the current versions of the
    /// `matched` keys.
    pub(crate) fn check_all<'e>(
        &self,
        edits: impl Iterator<Item = &'e Edit> + Clone,
        matched: &[&'e str],
    ) -> Checked {
        let keys = edits.clone().map(|edit| &*edit.key);
        let knowledge = self.store.writer_knowledge(self.seen, keys, matched.iter().copied());
        for edit in edits {
            self.check_edit(edit, &knowledge).map_err(|error| error.of(&edit.key))?;
        }
        Ok(knowledge)
    }

    /// Fails with the versions of the key if the condition does not hold for them.
    fn check_condition(&self, key: &str, condition: &Condition) -> Result<(), StoreError> {
        if *condition == Condition::default() || condition.holds(self.store.get(key)) {
            return Ok(());
        }
        let (versions, seen) = self.versions_and_seen(key);
        Err(StoreError::Changed { versions, seen })
    }

    /// Checks whether a write can be made, apart from the size of the store.
    fn check_edit(&self, edit: &Edit, knowledge: &WriterKnowledge) -> Result<(), StoreError> {
        let key = &edit.key;
        let current = self.store.get(key);
        let is_delete = edit.value.is_none();

        // A delete removes only the versions that its client has seen. If it would remove none, the
        // client is shown them instead.
        if is_delete && !current.is_empty() && !self.store.has_seen_any(current, knowledge) {
            let (versions, seen) = self.versions_and_seen(key);
            return Err(StoreError::Unseen { versions, seen });
        }

        if !is_delete && !self.store.may_add_sibling(current, knowledge) {
            return Err(StoreError::TooManySiblings);
        }
        Ok(())
    }
}
