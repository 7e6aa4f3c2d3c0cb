//! The state of a running peer as a program reads and sets it: readiness, members and tags.

use std::sync::Arc;

use super::handle::{Stopped, also_on_node};
use super::peer::{Peer, PeerHandle};
use crate::node::callers::tag_keeper::{Lasting, TagEdit, TagError};
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::gossip::Counters;
use crate::proto::machine::commands::PeerCommand;
use crate::proto::machine::config::InvalidConfig;
use crate::proto::machine::operator::{OperatorCommand, OperatorReply};
use crate::proto::membership::tags::TagMap;
use crate::proto::peer::{PeerMachine, Readiness};

/// A snapshot of a peer's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// Whether a quorum of seeds has accepted the peer.
    pub registered: bool,
    /// The peer's incarnation.
    pub incarnation: Incarnation,
    /// The members that the peer knows, including itself, sorted by address.
    pub members: Vec<Addr>,
    /// The peer's neighbours, sorted by address.
    pub neighbours: Vec<Addr>,
    /// The number of gossip messages that the peer holds.
    pub messages: usize,
    /// The peer's gossip counters.
    pub counters: Counters,
}

impl PeerStatus {
    fn of(machine: &PeerMachine) -> Self {
        Self {
            registered: machine.is_registered(),
            incarnation: machine.incarnation(),
            members: machine.members().members().map(|(addr, _)| *addr).collect(),
            neighbours: machine.neighbours(),
            messages: machine.rumors().list().message_count(),
            counters: machine.counters().clone(),
        }
    }
}

also_on_node!(
    #[node(Peer)]
    impl PeerHandle {
        /// Waits until the peer is ready: a quorum of seeds has registered it, it knows the members
        /// and their tags, and its store has the data that other peers had. Without seeds there is
        /// no registration. This has no timeout. [`Peer::readiness`] reports what it is waiting
        /// for.
        ///
        /// # Errors
        ///
        /// Fails if the peer has stopped. The reason is logged, and returned by [`Peer::wait`].
        pub async fn ready(&self) -> Result<(), Stopped> {
            self.until(PeerMachine::is_ready).await
        }

        /// Returns whether the peer is currently ready, and why.
        ///
        /// # Errors
        ///
        /// Fails if the peer has stopped.
        pub async fn readiness(&self) -> Result<Readiness, Stopped> {
            self.look(PeerMachine::readiness).await
        }

        /// Returns the current state of the peer.
        ///
        /// # Errors
        ///
        /// Fails if the peer has stopped.
        pub async fn status(&self) -> Result<PeerStatus, Stopped> {
            self.look(PeerStatus::of).await
        }

        /// Replaces this peer's tags, which are short name-value pairs such as `role=web`. All
        /// members receive the change. Names and values are limited to 512 bytes in total.
        ///
        /// # Errors
        ///
        /// Fails if the tags are too long, or the peer is leaving or has stopped.
        pub async fn set_tags(&self, tags: TagMap) -> Result<(), InvalidConfig> {
            self.change_tags(TagEdit::Replace(tags)).await
        }

        /// Sets one of this peer's tags, and keeps the others.
        ///
        /// # Errors
        ///
        /// Same as [`Peer::set_tags`].
        pub async fn set_tag(
            &self,
            name: impl Into<Arc<str>>,
            value: impl Into<Arc<str>>,
        ) -> Result<(), InvalidConfig> {
            let patch = [(name.into(), Some(value.into()))].into();
            self.change_tags(TagEdit::Patch { patch, ttl: None }).await
        }

        /// Returns a member's tags. Empty if it has none.
        ///
        /// # Errors
        ///
        /// Fails if the peer has stopped.
        pub async fn tags_of(&self, member: Addr) -> Result<TagMap, Stopped> {
            self.look(move |machine| machine.tags_of(&member).cloned().unwrap_or_default()).await
        }

        /// Executes an operator command.
        ///
        /// # Errors
        ///
        /// Fails if the peer has stopped.
        pub async fn operate(&self, order: OperatorCommand) -> Result<OperatorReply, Stopped> {
            self.ask(|waiting, answer| {
                let id = waiting.next_request();
                waiting.operated.insert(id, answer);
                Some(PeerCommand::Operate { token: id.0, order })
            })
            .await
        }
    }
);

impl PeerHandle {
    async fn change_tags(&self, edit: TagEdit) -> Result<(), InvalidConfig> {
        match self.apply_edit(edit, Lasting::ThisRun).await {
            Ok(_) => Ok(()),
            Err(TagError::Invalid(error)) => Err(error),
            Err(_) => Err(InvalidConfig::Stopped),
        }
    }
}
