//! Starts a peer or a seed in one call, with its port, identity and data.

mod launch;
mod port;

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub(crate) use self::launch::Launch;
#[cfg(feature = "encryption")]
use crate::net::secure::NetworkKeys;
use crate::node::host::own_entry::{StoredEntry, find_myself};
use crate::node::{
    CarriedState, EventLog, NodeLog, Peer, Place, PlaceGuard, Platform, Port, Seed, StartError,
};
use crate::proto::base::address::Addr;
use crate::proto::base::advice::Reader;
use crate::proto::gossip::MAX_AGE;
use crate::proto::machine::config::{InvalidConfig, Membership, PeerConfig, SeedConfig};
use crate::proto::machine::network::listed::{network_of, parse_seed_list};
use crate::proto::machine::network::{DEFAULT_NETWORK, Network};
use crate::proto::message::Role;
#[cfg(feature = "durable")]
use crate::storage::{Directory, GivenSeedsFile, MemoryDisk};

/// A builder that starts a peer or a seed, the same way the programs do.
///
/// The node keeps its identity in its data directory. It generates no sample gossip, and passes no
/// payloads to the global logger. Store keys can be up to 1,024 characters long.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use rumormill::Setup;
///
/// let first = Setup::at("127.0.0.1:0").peer().await?;
/// let second = Setup::at("127.0.0.1:0").contacts([first.address()]).tag("role", "web").peer().await?;
/// second.ready().await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct Setup {
    listen: String,
    /// The port of [`Setup::on`], until a node takes it.
    given_port: Option<Arc<Mutex<Option<Port>>>>,
    advertise: Option<String>,
    network: String,
    seeds: Option<Vec<String>>,
    contacts: Vec<String>,
    #[cfg(feature = "encryption")]
    keys: Option<Result<NetworkKeys, String>>,
    #[cfg(feature = "durable")]
    data_dir: Option<Directory>,
    /// The disk of a machine in a test, which takes the place of each directory.
    #[cfg(feature = "durable")]
    pub(crate) test_disk: Option<MemoryDisk>,
    /// Whether the node is in a test whose seeds run without keys.
    pub(crate) has_plain_seeds: bool,
    tags: Vec<(Arc<str>, Arc<str>)>,
    history: Duration,
    is_insecure: bool,
    is_ephemeral: bool,
    log: Option<EventLog>,
    pub(crate) platform: Platform,
}

// The state that clones of a `Setup` share is behind locks.
impl UnwindSafe for Setup {}
impl RefUnwindSafe for Setup {}

fn texts(all: impl IntoIterator<Item = impl ToString>) -> Vec<String> {
    all.into_iter().map(|item| item.to_string()).collect()
}

fn refused<T>(why: impl Into<String>) -> Result<T, StartError> {
    Err(StartError::Setup(why.into()))
}

impl Setup {
    /// Sets up a node that listens on `HOST:PORT`. A peer can use port 0.
    pub fn at(address: impl ToString) -> Self {
        Self {
            listen: address.to_string(),
            given_port: None,
            advertise: None,
            network: DEFAULT_NETWORK.to_owned(),
            seeds: None,
            contacts: Vec::new(),
            #[cfg(feature = "encryption")]
            keys: None,
            #[cfg(feature = "durable")]
            data_dir: None,
            #[cfg(feature = "durable")]
            test_disk: None,
            has_plain_seeds: false,
            tags: Vec::new(),
            history: MAX_AGE,
            is_insecure: false,
            is_ephemeral: false,
            log: None,
            platform: Platform::default(),
        }
    }

    /// Sets up a node on a port that is already bound: a listener, or a [`Port`] that has its own
    /// sink or is shared with HTTP. This lets a seed use any free port.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use rumormill::{Setup, bind};
    ///
    /// let listener = bind("127.0.0.1:0".parse()?).await?;
    /// let seeds = [listener.local_addr()?];
    /// let seed = Setup::on(listener)?.seeds(seeds).ephemeral().seed().await?;
    /// let peer = Setup::at("127.0.0.1:0").seeds(seeds).peer().await?;
    /// peer.ready().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if the system does not report the port's address.
    pub fn on(port: impl Into<Port>) -> std::io::Result<Self> {
        let port = port.into();
        let setup = Self::at(port.local_addr()?);
        Ok(Self { given_port: Some(Arc::new(Mutex::new(Some(port)))), ..setup })
    }

    /// Sets the advertised address: the `HOST:PORT` that other nodes connect to. Use it if the node
    /// listens on `0.0.0.0`, or its port is forwarded.
    pub fn advertise(self, address: impl ToString) -> Self {
        Self { advertise: Some(address.to_string()), ..self }
    }

    /// Sets the name of the network. The default is the same as in the programs.
    pub fn network(self, name: impl Into<String>) -> Self {
        Self { network: name.into(), ..self }
    }

    /// Sets the full list of seeds, each as `IP:PORT` or `NAME:PORT`. With keys, an address can be
    /// followed by a space and the seed's [identity](crate::Node::identity). To change the list on
    /// a running node, use [`set_seeds`](crate::Node::set_seeds).
    pub fn seeds(self, seeds: impl IntoIterator<Item = impl ToString>) -> Self {
        Self { seeds: Some(texts(seeds)), ..self }
    }

    /// Sets the peers, by IP or host name, through which this peer joins a network without seeds. A
    /// peer with neither seeds nor contacts creates a new network.
    pub fn contacts(self, contacts: impl IntoIterator<Item = impl ToString>) -> Self {
        Self { contacts: texts(contacts), ..self }
    }

    /// Encrypts links with these keys. Without keys, a node listens only on loopback. To change the
    /// keys on a running node, use [`set_keys`](crate::Node::set_keys). Requires the `encryption`
    /// feature.
    #[cfg(feature = "encryption")]
    pub fn keys(self, keys: NetworkKeys) -> Self {
        Self { keys: Some(Ok(keys)), ..self }
    }

    /// Like [`Setup::keys`], but reads the keys from a file in the format of `--key-file`. Requires
    /// the `programs` feature.
    #[cfg(feature = "programs")]
    pub fn key_file(self, path: impl AsRef<Path>) -> Self {
        Self {
            keys: Some(
                crate::secret_files::read_keys(path.as_ref()).map_err(|error| error.to_string()),
            ),
            ..self
        }
    }

    /// Allows listening on any address without keys, like `--insecure`. Anyone who can connect is
    /// then trusted.
    pub fn insecure(self) -> Self {
        Self { is_insecure: true, ..self }
    }

    /// Also writes the node's log to `log`, which `GET /events` can serve. This includes payloads.
    pub fn with_log(self, log: EventLog) -> Self {
        Self { log: Some(log), ..self }
    }

    /// Sets the directory for this node's identity and data. Each node needs its own. Without one,
    /// a peer persists nothing, and a seed must be [ephemeral](Setup::ephemeral). Requires the
    /// `durable` feature.
    ///
    /// A node in a [`TestNetwork`](crate::testing::TestNetwork) keeps its disk in memory,
    /// regardless of the path.
    #[cfg(feature = "durable")]
    pub fn data_dir(self, path: impl AsRef<Path>) -> Self {
        let dir = self.test_disk.clone().map_or_else(|| path.as_ref().into(), Directory::Memory);
        Self { data_dir: Some(dir), ..self }
    }

    /// Lets a seed run without a data directory, like `--ephemeral`. The seed then forgets its
    /// votes when it stops. If a majority of the seeds do that at once, a lock that is still held
    /// can be granted again.
    pub fn ephemeral(self) -> Self {
        Self { is_ephemeral: true, ..self }
    }

    /// Adds a tag to the peer.
    pub fn tag(mut self, name: impl Into<Arc<str>>, value: impl Into<Arc<str>>) -> Self {
        self.tags.push((name.into(), value.into()));
        self
    }

    /// Limits how long the peer keeps messages, and how far back it fetches them at startup or
    /// after being cut off. The default, one hour, is also the maximum. A shorter history saves
    /// memory and traffic. The peer reports older messages that it never received as
    /// [missed](crate::Received::Missed).
    pub fn history(self, history: Duration) -> Self {
        Self { history, ..self }
    }

    /// Starts a peer. Call [`Peer::ready`] to wait until it has joined.
    ///
    /// # Errors
    ///
    /// Fails if a setting, the port or the data directory cannot be used.
    pub async fn peer(self) -> Result<Peer, StartError> {
        self.peer_with(|config| config).await
    }

    /// Like [`Setup::peer`], but with additional settings.
    ///
    /// # Errors
    ///
    /// Same as [`Setup::peer`].
    pub async fn peer_with(
        mut self,
        change: impl FnOnce(PeerConfig) -> PeerConfig,
    ) -> Result<Peer, StartError> {
        if self.has_keys() && self.has_plain_seeds {
            return refused(
                "this peer has keys, and the seeds of the test have none; start them with start_seeds_with(|seed| seed.keys(..))",
            );
        }

        let contacts = self.listed_contacts()?;
        // An earlier node with the same data directory or address may still be starting or
        // stopping.
        let (place, guard) = self.wait_for_place().await;
        let (port, me, network) = self.open_port(Role::Peer, place).await?;

        // Without seeds and contacts, this peer begins a network as its own contact.
        let membership = if !contacts.is_empty() {
            Membership::Open(contacts)
        } else if network.has_seeds() {
            Membership::Voted
        } else {
            Membership::Open(vec![me])
        };

        // Unlike the program `peer`, this peer generates no messages.
        let mut config = PeerConfig::new(me, network).membership(membership).gossip_count(0);
        config.history = self.history;
        config.reader = Reader::Programmer;
        config.tags.extend(self.tags.iter().cloned());

        self.launch(guard)?.peer(port, change(config), CarriedState::default()).await?.run()
    }

    /// Starts a seed, which must be one of the [`seeds`](Setup::seeds). If it is listed by host
    /// name, this waits until that name resolves to this node, and logs a warning in the meantime.
    ///
    /// # Errors
    ///
    /// Same as [`Setup::peer`]. A seed needs a data directory unless it is
    /// [ephemeral](Setup::ephemeral). With keys it always needs one, because the other nodes reject
    /// a new identity.
    pub async fn seed(self) -> Result<Seed, StartError> {
        self.seed_with(|config| config).await
    }

    /// Like [`Setup::seed`], but with additional settings. The address and the seeds come from this
    /// `Setup`, so leave `me` and `network` unchanged.
    ///
    /// # Errors
    ///
    /// Same as [`Setup::seed`].
    pub async fn seed_with(
        mut self,
        change: impl FnOnce(SeedConfig) -> SeedConfig,
    ) -> Result<Seed, StartError> {
        #[cfg(feature = "durable")]
        let has_disk = self.data_dir.is_some();
        // Without that feature, only the simulated machine of a test counts as having a disk.
        #[cfg(not(feature = "durable"))]
        let has_disk = self.platform.place().is_some();
        if self.has_keys() && !has_disk {
            return refused(
                "a seed with keys needs a data_dir, because the others would refuse it after a restart",
            );
        }
        if !has_disk && !self.is_ephemeral {
            return Err(InvalidConfig::SeedWithoutDisk.into());
        }

        // An earlier node with the same data directory or address may still be starting or
        // stopping.
        let (place, guard) = self.wait_for_place().await;
        let (port, me, network) = self.open_port(Role::Seed, place).await?;
        let launch = self.launch(guard)?;

        // The seed list may have this seed under a host name in place of `me`. A name that the disk
        // does not have yet is stored, so that the next start does not depend on DNS.
        let stored_entry = self.read_stored_entry().await?;
        let entry = own_entry(&port, me, &network, &stored_entry).await?;
        let is_new_name = entry != me && stored_entry.former_entry(me) != Some(entry);

        let mut config = SeedConfig::new(entry, network);
        config.reader = Reader::Programmer;
        launch.seed(port, change(config), is_new_name).await?.run()
    }

    /// Collects the keys and the data directory for the start. Fails if the key file was faulty.
    fn launch(&self, guard: PlaceGuard) -> Result<Launch, StartError> {
        Ok(Launch {
            #[cfg(feature = "encryption")]
            keys: self.keys.clone().transpose().map_err(StartError::Setup)?,
            #[cfg(feature = "durable")]
            dir: self.data_dir.clone(),
            _guard: Some(guard),
        })
    }

    /// Reads a seed's own entry from its data directory.
    async fn read_stored_entry(&self) -> Result<StoredEntry, StartError> {
        #[cfg(feature = "durable")]
        if let Some(dir) = self.data_dir.clone() {
            let read = self.platform.unblock(move || StoredEntry::read(Some(&dir)));
            return Ok(read.await.map_err(launch::not_read)??);
        }
        Ok(StoredEntry::default())
    }

    /// Takes the seeds that `set_seeds` has given to the last node with this data directory, if
    /// they are newer than these settings. Otherwise a restart would undo the replacement of a
    /// seed. Returns the file that keeps them.
    #[cfg(feature = "durable")]
    async fn recall_seeds(&mut self) -> Result<Option<Arc<GivenSeedsFile>>, StartError> {
        let Some(dir) = self.data_dir.clone() else { return Ok(None) };
        let Some(settings) = self.seeds.clone() else { return Ok(None) };

        let opened = self.platform.unblock(move || GivenSeedsFile::open(&dir, settings));
        let (file, seeds) = opened.await.map_err(launch::not_read)??;
        self.seeds = Some(seeds);
        Ok(Some(Arc::new(file)))
    }

    /// The path of the data directory. None without one, or if a test keeps it in memory.
    fn data_path(&self) -> Option<&Path> {
        #[cfg(feature = "durable")]
        if let Some(Directory::Path(path)) = &self.data_dir {
            return Some(path);
        }
        None
    }

    /// Waits until no earlier start or stop is under way in this node's [place](Place). The guard
    /// keeps later starts there waiting.
    async fn wait_for_place(&self) -> (Place, PlaceGuard) {
        let place = self.platform.place().unwrap_or_else(|| match self.data_path() {
            Some(path) => Place::named(path.display().to_string()),
            // Each start with port 0 gets another port, so it waits for none.
            None if self.listen.ends_with(":0") => Place::default(),
            None => Place::named(self.listen.clone()),
        });
        let guard = place.lock().await;
        (place, guard)
    }

    /// Binds the node's port. Returns the port, the address to which others connect, and the
    /// network.
    ///
    /// The port carries two things to the node: `place`, the lock that orders the starts and stops
    /// with one data directory or address, and the file in which `set_seeds` keeps its list.
    async fn open_port(
        &mut self,
        role: Role,
        place: Place,
    ) -> Result<(Port, Addr, Network), StartError> {
        // `recall_seeds` may store the settings, so they are checked first.
        self.named_network()?;

        // `set_seeds` may have left a newer list on the disk, which then replaces that of the
        // settings.
        #[cfg(feature = "durable")]
        let given_seeds = self.recall_seeds().await?;
        let network = self.named_network()?;

        let (mut port, me) = self.listen(role, &network).await?;
        port.place = Some(place);
        #[cfg(feature = "durable")]
        {
            port.given_seeds = given_seeds;
        }
        Ok((port, me, network))
    }

    /// The network that these settings name. Fails if a seed is faulty, or if there are both seeds
    /// and contacts.
    fn named_network(&self) -> Result<Network, StartError> {
        let Some(seeds) = &self.seeds else {
            return Ok(Network::without_seeds(self.network.clone()));
        };
        let seeds = parse_seed_list(seeds).map_err(StartError::Setup)?;
        if !self.contacts.is_empty() {
            return refused("contacts are for a network without seeds; leave out one or the other");
        }
        Ok(network_of(&self.network, &seeds))
    }

    /// Parses the addresses of the contacts.
    fn listed_contacts(&self) -> Result<Vec<Addr>, StartError> {
        let parsed = self.contacts.iter().map(|text| {
            Addr::listed(text)
                .map_err(|why| StartError::Setup(format!("the contact {text:?} {why}")))
        });
        parsed.collect()
    }

    fn has_keys(&self) -> bool {
        #[cfg(feature = "encryption")]
        return self.keys.is_some();
        #[cfg(not(feature = "encryption"))]
        false
    }
}

/// Finds the [entry](crate::proto::machine::network::listed::SeedEntry) under which the seed list
/// has the seed at `me`: that address, the host name on its disk, or a listed name that resolves to
/// that address. Waits until DNS has such a name.
async fn own_entry(
    port: &Port,
    me: Addr,
    network: &Network,
    stored_entry: &StoredEntry,
) -> Result<Addr, StartError> {
    // The name on the disk comes first, because a stale DNS answer could give this seed the name of
    // another one.
    if let Some(name) = stored_entry.name_in(network, me) {
        return Ok(name);
    }

    // A seed that the settings no longer list may start if the last list on its disk has it. The
    // other seeds need its vote for the list that removes it.
    let former = stored_entry.former_entry(me);
    if former.is_none() && !network.may_list(me) {
        return Err(InvalidConfig::NotASeed(me).into());
    }

    let log = NodeLog::new(port.log.clone(), Role::Seed, me);
    let entry = find_myself(&port.platform.transport, me, network, former, &log, |_| {}).await;
    entry.or_else(|error| refused(error.to_string()))
}
