//! New seeds and keys for a running node. The programs read them from their files at SIGHUP.

use super::handle::{Handle, Node, Stopped};
#[cfg(feature = "encryption")]
use crate::net::secure::NetworkKeys;
use crate::net::secure::Security;
use crate::node::host::inbox::{Hosted, Inbound};
use crate::proto::base::identity::Identity;
use crate::proto::machine::commands::{AboutSeeds, ConfiguredSeeds};
use crate::proto::machine::network::listed::parse_seed_list;

/// Why a running node did not accept new seeds or keys. It keeps its current ones.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeError {
    /// The seeds or keys cannot be used or saved. Contains the reason.
    #[error("{0}")]
    Invalid(String),
    /// The node has stopped.
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

impl<M: Hosted> Handle<M> {
    /// Returns the node's identity, or `None` if its links are not encrypted.
    ///
    /// A seed that has lost its data directory gets a new identity. The other nodes reject the seed
    /// until you give them that identity with [`set_seeds`](Self::set_seeds).
    pub fn identity(&self) -> Option<Identity> {
        self.security().map(Security::identity)
    }

    /// Replaces the list from [`Setup::seeds`](crate::Setup::seeds), and takes the same format.
    /// With a data directory, the new list survives a restart unless the list in the `Setup` has
    /// changed since. Without a data directory, pass the new list to the next `Setup` too, because
    /// the seeds treat the old list as a request to undo the change.
    ///
    /// The seeds agree on a new list once a quorum of them has received it, and peers learn it from
    /// the seeds. With keys, a seed that has lost its disk has a new identity. Add the identity
    /// after the seed's address in the list, and give this list to a quorum of the other seeds as
    /// well.
    ///
    /// # Errors
    ///
    /// Fails if the list is empty or invalid, the network has no seeds, or the node has stopped.
    pub async fn set_seeds(
        &self,
        seeds: impl IntoIterator<Item = impl ToString>,
    ) -> Result<(), ChangeError> {
        let texts: Vec<String> = seeds.into_iter().map(|seed| seed.to_string()).collect();
        let listed = parse_seed_list(&texts).map_err(ChangeError::Invalid)?;
        if !self.look(|machine| machine.network().has_seeds()).await? {
            let why = "this network has no seeds; start its nodes with seeds() to get some";
            return Err(ChangeError::Invalid(why.to_owned()));
        }

        // The list is stored first, so that the machine never acts on one that a restart would
        // lose.
        #[cfg(feature = "durable")]
        if let Some(file) = self.given_seeds() {
            let kept = self.unblock(move || file.keep(texts)).await?;
            kept.map_err(|error| ChangeError::Invalid(error.to_string()))?;
        }

        // The seeds take a list for a request to change theirs only if it is newer, so it carries
        // the present time.
        let written = self.log().clock().wall().millis();
        Ok(self.command_about_seeds(AboutSeeds::listing(&listed, written)).await?)
    }

    /// Replaces the network keys. A link stays open as long as its two ends have a key in common.
    /// So first give all nodes both the old and the new key, and then only the new one. Requires
    /// the `encryption` feature.
    ///
    /// # Errors
    ///
    /// Fails if the node was started without keys, or has stopped.
    #[cfg(feature = "encryption")]
    pub fn set_keys(&self, keys: NetworkKeys) -> Result<(), ChangeError> {
        let why = "this node was started without keys; start it again with keys()";
        let security = self.security().ok_or_else(|| ChangeError::Invalid(why.to_owned()))?;
        if self.inbox.is_closed() {
            return Err(Stopped.into());
        }
        security.replace_keys(keys);
        Ok(())
    }

    /// Like [`set_seeds`](Self::set_seeds), but with a file's modification time and without
    /// identities.
    ///
    /// # Errors
    ///
    /// Fails if the node has stopped.
    pub async fn configure(&self, read: ConfiguredSeeds) -> Result<(), Stopped> {
        self.command_about_seeds(AboutSeeds::Config { read, identities: None }).await
    }

    /// Passes a command about the seeds to the machine, without waiting until it is handled.
    pub(crate) async fn command_about_seeds(&self, news: AboutSeeds) -> Result<(), Stopped> {
        let prepare = Box::new(|_: &mut M::Waiters| Some(news.into()));
        self.inbox.send(Inbound::Ask(prepare)).await.map_err(|_| Stopped)
    }
}

impl<M: Hosted> Node<M> {
    /// Same as [`Handle::identity`].
    pub fn identity(&self) -> Option<Identity> {
        self.handle.identity()
    }

    /// Same as [`Handle::set_seeds`].
    ///
    /// # Errors
    ///
    /// Fails if the list is empty or invalid, the network has no seeds, or the node has stopped.
    pub async fn set_seeds(
        &self,
        seeds: impl IntoIterator<Item = impl ToString>,
    ) -> Result<(), ChangeError> {
        self.handle.set_seeds(seeds).await
    }

    /// Same as [`Handle::set_keys`]. Requires the `encryption` feature.
    ///
    /// # Errors
    ///
    /// Fails if the node was started without keys, or has stopped.
    #[cfg(feature = "encryption")]
    pub fn set_keys(&self, keys: NetworkKeys) -> Result<(), ChangeError> {
        self.handle.set_keys(keys)
    }

    /// Same as [`Handle::configure`].
    ///
    /// # Errors
    ///
    /// Fails if the node has stopped.
    pub async fn configure(&self, read: ConfiguredSeeds) -> Result<(), Stopped> {
        self.handle.configure(read).await
    }
}
