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

/// The state of a peer at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// Whether a quorum of seeds has accepted it.
    pub registered: bool,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// The members in the peer's list, including itself, by address.
    pub members: Vec<Addr>,
    /// Its neighbours, by address.
    pub neighbours: Vec<Addr>,
    /// Number of gossip messages that it holds.
    pub messages: usize,
    /// Its gossip counters.
    pub counters: Counters,
}

impl PeerStatus {
    fn of(machine: &PeerMachine) -> Self {
        Self {
            registered: machine.is_registered(),
            incarnation: machine.incarnation(),
            members: machine.members().members().map(|(addr, _)| *addr).collect(),
            neighbours: machine.neighbours(),
            messages: machine.rumors().list().len(),
            counters: machine.counters().clone(),
        }
    }
}

also_on_node!(
    #[node(Peer)]
    impl PeerHandle {
        /// Waits until the peer is ready: a quorum of seeds has registered it, it knows the members
        /// and their tags, and its store has the data that other peers had. Without seeds there is
        /// no registration. No time limit ends the wait; [`Peer::readiness`] gives its reason.
        ///
        /// # Errors
        ///
        /// If the peer has stopped. The log and [`Peer::wait`] have the reason.
        pub async fn ready(&self) -> Result<(), Stopped> {
            self.until(PeerMachine::is_ready).await
        }

        /// Whether the peer is ready for use now, and why.
        ///
        /// # Errors
        ///
        /// If the peer has stopped.
        pub async fn readiness(&self) -> Result<Readiness, Stopped> {
            self.look(PeerMachine::readiness).await
        }

        /// The present state of the peer.
        ///
        /// # Errors
        ///
        /// If the peer has stopped.
        pub async fn status(&self) -> Result<PeerStatus, Stopped> {
            self.look(PeerStatus::of).await
        }

        /// Replaces the tags of this peer: short name-value pairs such as `role=web`. All members
        /// get the change. Names and values together are limited to 512 bytes.
        ///
        /// # Errors
        ///
        /// If the tags are too long, or the peer is leaving or has stopped.
        pub async fn set_tags(&self, tags: TagMap) -> Result<(), InvalidConfig> {
            self.change_tags(TagEdit::Replace(tags)).await
        }

        /// Sets one tag of this peer, and keeps the others.
        ///
        /// # Errors
        ///
        /// As [`Peer::set_tags`].
        pub async fn set_tag(
            &self,
            name: impl Into<Arc<str>>,
            value: impl Into<Arc<str>>,
        ) -> Result<(), InvalidConfig> {
            let patch = [(name.into(), Some(value.into()))].into();
            self.change_tags(TagEdit::Patch { patch, ttl: None }).await
        }

        /// The tags of a member. Empty if it has none.
        ///
        /// # Errors
        ///
        /// If the peer has stopped.
        pub async fn tags_of(&self, member: Addr) -> Result<TagMap, Stopped> {
            self.look(move |machine| machine.tags_of(&member).cloned().unwrap_or_default()).await
        }

        /// Executes a command of an operator.
        ///
        /// # Errors
        ///
        /// If the peer has stopped.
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
