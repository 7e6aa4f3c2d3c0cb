//! Starts a peer or a seed in one call, with its port, identity and data.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::logging::{LogCrate, Sink};
use crate::net::names::look_up;
use crate::net::secure::NetworkKeys;
use crate::node::{EventLog, Peer, Port, Seed, StartError, bind};
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::machine::config::{Membership, PeerConfig, SeedConfig};
use crate::proto::machine::event::Event;
use crate::proto::machine::network::{DEFAULT_NETWORK, Network};
use crate::proto::message::Role;
use crate::storage::{OpenReplica, OpenStore, keep_own_name, open_security, read_own_name};

/// Starts a peer or a seed as the programs do. Needs the features `durable` and `encryption`.
///
/// The node keeps its identity in its data directory. It generates no gossip, and logs no payloads.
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
    advertise: Option<String>,
    network: String,
    seeds: Option<Vec<String>>,
    contacts: Vec<String>,
    keys: Option<Result<NetworkKeys, String>>,
    data_dir: Option<PathBuf>,
    tags: Vec<(Arc<str>, Arc<str>)>,
    is_insecure: bool,
    log: Option<EventLog>,
}

/// Passes all lines to the logger of the process, except those that show a payload.
#[derive(Debug)]
struct WithoutPayloads;

impl Sink for WithoutPayloads {
    fn write(&self, role: Role, me: Addr, at: Time, events: &[Event]) {
        let has_payload =
            |it: &Event| matches!(it, Event::GossipSent { .. } | Event::GossipReceived { .. });
        events.split(has_payload).for_each(|events| LogCrate.write(role, me, at, events));
    }
}

fn texts(all: impl IntoIterator<Item = impl ToString>) -> Vec<String> {
    all.into_iter().map(|it| it.to_string()).collect()
}

fn addresses(what: &str, texts: &[String]) -> Result<Vec<Addr>, StartError> {
    let read = |text: &String| {
        Addr::listed(text).map_err(|why| StartError::Setup(format!("the {what} {text:?} {why}")))
    };
    texts.iter().map(read).collect()
}

/// The first address of `HOST:PORT`. IPv4 comes first, as for the programs' `localhost`.
async fn resolve(text: &str) -> Result<SocketAddr, StartError> {
    let found = tokio::net::lookup_host(text).await.map(|all| all.min_by_key(SocketAddr::is_ipv6));
    let found = found.and_then(|first| first.ok_or_else(|| io::ErrorKind::NotFound.into()));
    found.map_err(|error| {
        StartError::Setup(format!(
            "{text:?} is no address: {error}; write HOST:PORT, such as 127.0.0.1:6000"
        ))
    })
}

impl Setup {
    /// A node that listens at `HOST:PORT`. A peer may take port 0.
    pub fn at(address: impl ToString) -> Self {
        let (listen, network) = (address.to_string(), DEFAULT_NETWORK.to_owned());
        let (advertise, seeds, contacts, keys, data_dir, tags, is_insecure, log) =
            Default::default();
        Self { listen, advertise, network, seeds, contacts, keys, data_dir, tags, is_insecure, log }
    }

    /// The `HOST:PORT` to which others connect, if the node listens on `0.0.0.0` or its port is forwarded.
    pub fn advertise(self, address: impl ToString) -> Self {
        Self { advertise: Some(address.to_string()), ..self }
    }

    /// The name of the network. The default is that of the programs.
    pub fn network(self, name: impl Into<String>) -> Self {
        Self { network: name.into(), ..self }
    }

    /// All seeds, each as `IP:PORT` or `NAME:PORT`, as in CONFIG.
    pub fn seeds(self, seeds: impl IntoIterator<Item = impl ToString>) -> Self {
        Self { seeds: Some(texts(seeds)), ..self }
    }

    /// Peers through which this one joins a network without seeds, by IP or by name. Without seeds and contacts, a
    /// peer begins a network.
    pub fn contacts(self, contacts: impl IntoIterator<Item = impl ToString>) -> Self {
        Self { contacts: texts(contacts), ..self }
    }

    /// Encrypts the links with these keys. Without them a node listens only on loopback.
    pub fn keys(self, keys: NetworkKeys) -> Self {
        Self { keys: Some(Ok(keys)), ..self }
    }

    /// As [`Setup::keys`], from a file as `--key-file` takes it. Needs the feature `programs`.
    #[cfg(feature = "programs")]
    pub fn key_file(self, path: impl AsRef<Path>) -> Self {
        Self {
            keys: Some(crate::config::read_keys(path.as_ref()).map_err(|error| error.to_string())),
            ..self
        }
    }

    /// Allows any address without keys, as `--insecure` does. Everybody who can connect is then trusted.
    pub fn insecure(self) -> Self {
        Self { is_insecure: true, ..self }
    }

    /// Also adds the node's log to this one, which `GET /events` can show. That includes payloads.
    pub fn with_log(self, log: EventLog) -> Self {
        Self { log: Some(log), ..self }
    }

    /// The directory for this node's identity and data. Each node needs its own. Without one, nothing is kept.
    pub fn data_dir(self, path: impl AsRef<Path>) -> Self {
        Self { data_dir: Some(path.as_ref().to_owned()), ..self }
    }

    /// Adds a tag of the peer.
    pub fn tag(mut self, name: impl Into<Arc<str>>, value: impl Into<Arc<str>>) -> Self {
        self.tags.push((name.into(), value.into()));
        self
    }

    /// Starts a peer. [`Peer::ready`] waits until it has joined.
    ///
    /// # Errors
    ///
    /// If a setting, the port or the data directory cannot be used.
    pub async fn peer(self) -> Result<Peer, StartError> {
        self.peer_with(|config| config).await
    }

    /// As [`Setup::peer`], with further settings.
    ///
    /// # Errors
    ///
    /// As [`Setup::peer`].
    pub async fn peer_with(
        self,
        change: impl FnOnce(PeerConfig) -> PeerConfig,
    ) -> Result<Peer, StartError> {
        let (port, me, network) = self.listen().await?;
        let membership = match addresses("contact", &self.contacts)? {
            none if none.is_empty() && network.has_seeds() => Membership::Voted,
            none if none.is_empty() => Membership::Open(vec![me]),
            contacts => Membership::Open(contacts),
        };
        let mut config = PeerConfig::new(me, network).membership(membership).gossip_count(0);
        config.tags.extend(self.tags.iter().cloned());
        let config = change(config);
        // Opening the data locks the directory, so that no other node creates an identity there.
        let replica = self.data_dir.as_deref().map(OpenReplica::open).transpose()?;
        let port = self.secure(port, &config.network)?;
        match replica {
            Some(replica) => Peer::start_durable(port, config, replica),
            None => Ok(Peer::start(port, config)?),
        }
    }

    /// Starts a seed. It has to be one of the [`seeds`](Setup::seeds).
    ///
    /// # Errors
    ///
    /// As [`Setup::peer`]. With keys a seed needs a data directory, because the others refuse a new identity.
    pub async fn seed(self) -> Result<Seed, StartError> {
        if self.keys.is_some() && self.data_dir.is_none() {
            let why = "a seed with keys needs a data_dir, because the others would refuse it after a restart";
            return Err(StartError::Setup(why.to_owned()));
        }
        let (port, me, network) = self.listen().await?;
        let store = self.data_dir.as_deref().map(OpenStore::open).transpose()?;
        let port = self.secure(port, &network)?;
        let config = SeedConfig::new(self.own_entry(me, &network).await?, network);
        match store {
            Some(store) => Seed::start_durable(port, config, store),
            None => Ok(Seed::start(port, config)?),
        }
    }

    async fn listen(&self) -> Result<(Port, Addr, Network), StartError> {
        let refused = |why: &str| Err(StartError::Setup(why.to_owned()));
        let network = match self.seeds.as_deref() {
            None => Network::without_seeds(self.network.clone()),
            Some([]) => {
                return refused("the list of seeds is empty; name them, or leave seeds() out");
            }
            Some(_) if !self.contacts.is_empty() => {
                return refused(
                    "contacts are for a network without seeds; leave out one or the other",
                );
            }
            Some(seeds) => Network::new(&self.network, addresses("seed", seeds)?),
        };
        let at = resolve(&self.listen).await?;
        if !at.ip().is_loopback() && self.keys.is_none() && !self.is_insecure {
            return refused(&format!(
                "{at} is not a loopback address; add keys(), or insecure() if everybody on that network is trusted"
            ));
        }
        let failed = |error| {
            StartError::Setup(format!("cannot listen on {at}: {error}; choose another address"))
        };
        let listener = bind(at).await.map_err(failed)?;
        let me = match &self.advertise {
            Some(address) => resolve(address).await?,
            None if at.ip().is_unspecified() => {
                return refused(&format!(
                    "others cannot connect to {at}; add advertise(\"HOST:PORT\")"
                ));
            }
            None => listener.local_addr().map_err(failed)?,
        };
        let port = Port::from(listener).with_sink(Arc::new(WithoutPayloads));
        Ok((self.log.iter().cloned().fold(port, Port::with_log), me.into(), network))
    }

    fn secure(&self, port: Port, network: &Network) -> Result<Port, StartError> {
        let Some(keys) = self.keys.clone() else { return Ok(port) };
        let keys = keys.map_err(StartError::Setup)?;
        Ok(port.with_security(
            open_security(keys, self.data_dir.as_deref(), network).map_err(StartError::Setup)?,
        ))
    }

    /// The entry of the seed at `me`: its address, the name on its disk, or the name that has its address.
    async fn own_entry(&self, me: Addr, network: &Network) -> Result<Addr, StartError> {
        let kept = self.data_dir.as_deref().map(read_own_name).transpose()?.flatten();
        if let Some(entry) = [me].into_iter().chain(kept).find(|it| network.seeds().contains(it)) {
            return Ok(entry);
        }
        for name in
            network.seeds().iter().filter(|seed| seed.is_of_name() && seed.port() == me.port())
        {
            if look_up(*name).await.is_ok_and(|found| found.into_iter().any(|it| me == it.into())) {
                self.data_dir.iter().try_for_each(|dir| keep_own_name(dir, *name))?;
                return Ok(*name);
            }
        }
        Ok(me)
    }
}
