//! The settings of seeds and peers, and the reasons for their defaults.

use std::sync::Arc;
use std::time::Duration;

use super::network::Network;
use crate::proto::base::address::Addr;
use crate::proto::base::advice::Reader;
use crate::proto::base::planted::Flaw;
use crate::proto::kv::store::MAX_KEY;
use crate::proto::membership::tags::{MAX_TAGS, TagMap, size_of};
use crate::proto::message::gossip::MAX_AGE;

/// Which links peers keep, and so which paths messages take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Overlay {
    /// A few peers have many links, and most have few. This suits large networks.
    #[default]
    ScaleFree,
    /// Every peer links to the oldest member that it can reach. This needs the fewest messages.
    Hub,
    /// Every peer links to every other, and no peer forwards messages. This gives the shortest
    /// paths. A message that is lost on its link arrives only by anti-entropy.
    Full,
}

/// How membership is decided.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Membership {
    /// The seeds decide, and send the result to the peers.
    #[default]
    Voted,
    /// Without seeds: a fixed list of members, oldest first, including this peer.
    Fixed(Vec<Addr>),
    /// Without seeds: any peer that connects becomes a member, and peers exchange member lists. The
    /// addresses are the initial *contacts*: peers through which this one finds the network. They
    /// may be host names, and an operator can add more.
    Open(Vec<Addr>),
}

impl Membership {
    /// The initial contacts of a peer without seeds. Other peers have none.
    pub(crate) fn contacts(&self) -> &[Addr] {
        match self {
            Self::Open(contacts) => contacts,
            Self::Voted | Self::Fixed(_) => &[],
        }
    }
}

/// Maximum interval or timeout. A longer one was probably given in the wrong unit, and could
/// overflow.
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// Maximum number of seeds in a network, because a vote identifies its seed by a 16-bit index.
pub(crate) const MAX_SEEDS: usize = 65_535;

/// Why the settings are invalid, and how to fix them.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidConfig {
    /// Other processes cannot reach this address.
    #[error(
        "nobody can be reached at {0}; give the IP address and the port at which others can reach this process"
    )]
    Address(Addr),
    /// A peer's address is a host name.
    #[error(
        "{0} is the name of a host; give the peer's IP address, because other processes cannot look up the name"
    )]
    Name(Addr),
    /// A seed's address is not in the seed list.
    #[error(
        "{0} is not in the network's list of seeds; add it at every node, or start the seed where it is listed"
    )]
    NotASeed(Addr),
    /// A seed has no data directory, and its settings do not allow that.
    #[error(
        "a seed without a disk forgets its votes, so a lock can be granted twice; call data_dir(..) of its Setup, or accept that with ephemeral()"
    )]
    SeedWithoutDisk,
    /// The history is longer than any peer keeps messages.
    #[error(
        "a history of {0:?} is too long; choose at most 1h, for which other peers keep messages"
    )]
    History(Duration),
    /// A peer's address is in the seed list.
    #[error("{0} is in the network's list of seeds; give the peer another port")]
    IsSeed(Addr),
    /// Membership is voted, but there are no seeds.
    #[error(
        "the network has no seeds, and membership is voted; list seeds, or choose another membership"
    )]
    NoSeeds,
    /// There are seeds, but membership is not voted.
    #[error(
        "the network has seeds, and membership is not voted; leave the seeds out, or let them decide"
    )]
    SeedsUnasked,
    /// There are more seeds than a vote can identify.
    #[error("{0} seeds are more than {MAX_SEEDS}; three to seven are enough for any network")]
    TooManySeeds(usize),
    /// A duration that is zero, or longer than `MAX_WAIT`.
    #[error("{what} is {given:?}; give more than zero and at most 30 days")]
    Duration {
        /// Name of the setting.
        what: &'static str,
        /// The value given.
        given: Duration,
    },
    /// The ping interval is not shorter than the suspect timeout.
    #[error("ping_interval ({ping:?}) has to be shorter than suspect_timeout ({suspect:?})")]
    Ping {
        /// Time between two pings.
        ping: Duration,
        /// How long a neighbour can be silent before it is suspected.
        suspect: Duration,
    },
    /// The number of links to pick is zero, or more than the maximum.
    #[error(
        "links is {links} and max_links {max_links}; give at least 1, and no more links than max_links"
    )]
    Links {
        /// Number of neighbours to choose.
        links: usize,
        /// Maximum number of links.
        max_links: usize,
    },
    /// The named setting is 0, but must be at least 1.
    #[error("{0} is 0; give at least 1")]
    Zero(&'static str),
    /// Clients could write keys that other replicas refuse.
    #[error("max_key is {0}; replicas take keys of at most {MAX_KEY} characters from each other")]
    Key(usize),
    /// The tags are too long.
    #[error("the tags have {0} bytes; all names and values together may have {MAX_TAGS}")]
    Tags(usize),
    /// The exponent of the degree distribution is outside the supported range (2, 3].
    #[error("exponent is {0}; give more than 2 and at most 3")]
    Exponent(f64),
    /// The peer that the settings were meant for is leaving or has stopped.
    #[error("the peer is leaving or has stopped; give the settings to its next start")]
    Stopped,
}

/// Rejects a duration that is zero or above `MAX_WAIT`.
fn check_times(times: &[(&'static str, Duration)]) -> Result<(), InvalidConfig> {
    match times.iter().find(|(_, given)| given.is_zero() || *given > MAX_WAIT) {
        Some((what, given)) => Err(InvalidConfig::Duration { what, given: *given }),
        None => Ok(()),
    }
}

/// Refuses tags that other members would not accept.
pub(crate) fn check_tags(tags: &TagMap) -> Result<(), InvalidConfig> {
    let size = size_of(tags);
    if size > MAX_TAGS { Err(InvalidConfig::Tags(size)) } else { Ok(()) }
}

/// Refuses an address that others cannot dial.
fn check_address(me: Addr) -> Result<(), InvalidConfig> {
    if me.port() == 0 || me.ip().is_unspecified() {
        return Err(InvalidConfig::Address(me));
    }
    Ok(())
}

/// Default timeout of a probe on a local network. `time_limits` adds the round trips of a longer
/// link.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Default silence after which a neighbour is suspected. It covers three pings, so one lost ping
/// and one late ping do not cause a suspicion.
pub(crate) const SUSPECT_TIMEOUT: Duration = Duration::from_secs(15);

/// Default maximum number of members. Each member costs about 520 bytes on a seed and 350 on a
/// peer, and a joining peer downloads the whole list. Without a limit, any process that may join
/// could fill every node's memory and disks.
pub(crate) const MAX_MEMBERS: usize = 131_072;
/// Default maximum number of members per source IP. A test may run ten thousand peers on one
/// machine, but one machine must not dominate a large network.
pub(crate) const MAX_MEMBERS_PER_SOURCE: usize = 16_384;

/// A seed's settings.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct SeedConfig {
    /// The address that this seed listens on and is identified by. It must be in the seed list.
    pub me: Addr,
    pub network: Network,
    /// Modification time of the file that lists the seeds of `network`, in Unix milliseconds. 0 if
    /// there is no file. A file that is newer than the active seed list requests a reconfiguration.
    /// A removed seed does not create a new network until this value changes.
    pub written: u64,
    /// Whether to impose the seed list in `network`, and this seed's registry, without the other
    /// seeds' consent. This is the last resort after a quorum is permanently lost.
    pub forces_new_network: bool,
    /// The timeout for a probe.
    pub probe_timeout: Duration,
    /// The peers' suspect timeout. All reports of the same failure arrive within this time.
    pub suspect_timeout: Duration,
    /// Maximum number of members. This seed votes against admitting more.
    pub max_members: usize,
    /// Maximum number of members per source. A source is an IPv4 address or an IPv6 /64 prefix,
    /// which belongs to one subscriber.
    pub max_members_per_source: usize,
    pub(crate) reader: Reader,
    #[cfg(feature = "planted")]
    flaw: Flaw,
}

impl SeedConfig {
    /// Creates settings with the defaults from docs/reference/options.md.
    pub fn new(me: Addr, network: Network) -> Self {
        Self {
            me,
            network,
            written: 0,
            forces_new_network: false,
            probe_timeout: PROBE_TIMEOUT,
            suspect_timeout: SUSPECT_TIMEOUT,
            max_members: MAX_MEMBERS,
            max_members_per_source: MAX_MEMBERS_PER_SOURCE,
            reader: Reader::default(),
            #[cfg(feature = "planted")]
            flaw: Flaw::None,
        }
    }

    /// Checks that a seed can run with these settings.
    ///
    /// # Errors
    ///
    /// Returns the first invalid setting.
    pub fn check(&self) -> Result<(), InvalidConfig> {
        check_address(self.me)?;
        if self.network.seeds().len() > MAX_SEEDS {
            return Err(InvalidConfig::TooManySeeds(self.network.seeds().len()));
        }

        if self.max_members == 0 {
            return Err(InvalidConfig::Zero("max_members"));
        }
        if self.max_members_per_source == 0 {
            return Err(InvalidConfig::Zero("max_members_per_source"));
        }
        check_times(&[
            ("probe_timeout", self.probe_timeout),
            ("suspect_timeout", self.suspect_timeout),
        ])?;

        if !self.network.seeds().contains(&self.me) {
            return Err(InvalidConfig::NotASeed(self.me));
        }
        Ok(())
    }

    /// The defect that a test has planted in this seed.
    pub(crate) fn flaw(&self) -> Flaw {
        #[cfg(feature = "planted")]
        return self.flaw;
        #[cfg(not(feature = "planted"))]
        Flaw::None
    }
}

/// How a peer detects failures.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct DetectionConfig {
    /// The timeout for a probe.
    pub probe_timeout: Duration,
    /// The interval between checks of the neighbours. In a scale-free overlay, each check pings all
    /// of them. In other overlays, it pings those that would soon be suspected. Defaults to a third
    /// of the suspect timeout.
    pub ping_interval: Duration,
    /// How long a neighbour can be silent before it is suspected.
    pub suspect_timeout: Duration,
}

/// How a peer publishes and forwards messages.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct BroadcastConfig {
    /// The interval between generated messages. Defaults to 5 s, as in the
    /// [course assignments](crate::classic).
    pub gossip_interval: Duration,
    /// The number of generated messages, or 0 for none. Defaults to 10, as in the
    /// [course assignments](crate::classic).
    pub gossip_count: u64,
    /// Batching delay for pushes to neighbours other than the tree parent. Defaults to zero, which
    /// pushes each message immediately. A longer delay saves messages but increases latency.
    pub gather: Duration,
    /// Whether publishers sign their messages and peers verify the signatures, when links are
    /// encrypted. Enabled by default. Without signatures, any member can publish in another's name.
    /// Verification costs each peer 40 to 70 µs per signature. A peer that does not verify still
    /// signs as long as another peer verifies.
    pub signed: bool,
}

/// How a peer finds messages that it has missed.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SyncConfig {
    /// The interval between anti-entropy rounds. Defaults to 10 s. A digest takes 32 bytes, and a
    /// lost message stays missing for half the interval on average.
    pub sync_interval: Duration,
    /// The number of partners per round. Defaults to 2, because a single partner might be missing
    /// the same messages.
    pub fanout: usize,
}

/// Which links a peer keeps.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TopologyConfig {
    /// Which overlay the links form.
    pub overlay: Overlay,
    /// The number of neighbours that a joining peer chooses. Defaults to 3, which keeps the overlay
    /// connected when a fifth of the peers die at once (docs/design/overlay.md).
    pub links: usize,
    /// The maximum number of links that a peer accepts. Defaults to 64. This limits a hub's share
    /// of the work. The cap truncates the power-law degree distribution, but that only shows with
    /// thousands of peers.
    pub max_links: usize,
    /// The target exponent γ of the overlay's power-law degree distribution. It must be greater
    /// than 2 and at most 3. Defaults to 2.5, the middle of the range observed in real networks
    /// (Barabási and Albert, Science 286, 1999).
    pub exponent: f64,
}

/// How a peer keeps its replica of the store.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct StoreConfig {
    /// Whether the peer holds a replica at all.
    pub replicates: bool,
    /// How long a request can wait for this replica to catch up with the client's metadata.
    /// Defaults to 1 s. A write usually reaches all connected peers sooner, and clients have longer
    /// timeouts.
    pub causal_wait: Duration,
    /// The number of ended replica incarnations that triggers a seal: a write that removes their
    /// entries from version vectors. Defaults to 4, because each replica keeps all seals.
    pub seal_from: usize,
    /// The maximum size of the store's keys, values and metadata, in bytes. Client writes that
    /// would grow the store beyond this are rejected. Defaults to 1 GiB. The whole store is held in
    /// memory, and a rejected write is better than running out of memory. Writes from other
    /// replicas are always accepted, because all replicas must hold the same data.
    pub max_bytes: usize,
    /// The maximum length of a key that a client can write, in characters. Defaults to 1,024, which
    /// is also the most that replicas accept from each other.
    pub max_key: usize,
}

impl Default for StoreConfig {
    fn default() -> Self {
        Self {
            replicates: true,
            causal_wait: Duration::from_secs(1),
            seal_from: 4,
            max_bytes: 1 << 30,
            max_key: MAX_KEY,
        }
    }
}

/// A peer's settings.
///
/// ```
/// # use rumormill::{Network, PeerConfig};
/// # use std::time::Duration;
/// let network = Network::new("example", ["127.0.0.1:5000".parse()?]);
/// let config = PeerConfig::new("127.0.0.1:6000".parse()?, network)
///     .gossip_count(0)
///     .suspect_timeout(Duration::from_secs(6))
///     .ping_interval(Duration::from_secs(2));
/// assert!(config.check().is_ok());
/// assert!(config.exponent(1.0).check().is_err());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PeerConfig {
    /// The address that this peer listens on and is identified by.
    pub me: Addr,
    pub network: Network,
    /// How membership is decided. A network without seeds cannot use [`Membership::Voted`].
    pub membership: Membership,
    /// Failure detection settings.
    pub detection: DetectionConfig,
    /// Settings for publishing and forwarding messages.
    pub broadcast: BroadcastConfig,
    /// Anti-entropy settings.
    pub sync: SyncConfig,
    /// Overlay settings.
    pub topology: TopologyConfig,
    /// Settings for this peer's replica of the store.
    pub store: StoreConfig,
    /// Key-value labels that describe this peer to all members, such as `role=web`.
    pub tags: TagMap,
    /// How long a peer can spend handing its writes and messages to other members on shutdown.
    /// Defaults to 25 s, so that the hand-over and the leave fit in the 30 s that Kubernetes allows
    /// by default.
    pub drain_timeout: Duration,
    /// How long a message, request, tag or grant waits without progress for earlier writes or
    /// messages, before it is delivered anyway. Defaults to 5 s, which leaves time for a repair.
    /// With zero, nothing waits.
    pub delivery_wait: Duration,
    /// How long this peer keeps messages, and how far back it fetches them at startup or after
    /// being cut off. The default, one hour, is also the maximum.
    pub history: Duration,
    pub(crate) reader: Reader,
    #[cfg(feature = "planted")]
    flaw: Flaw,
}

/// Defines a chainable builder method for each setting.
macro_rules! setters {
    ($($part:ident.$name:ident: $kind:ty),* $(,)?) => {
        $(
            #[doc = concat!("Sets `", stringify!($part), ".", stringify!($name), "`.")]
            #[must_use]
            pub fn $name(mut self, $name: $kind) -> Self {
                self.$part.$name = $name;
                self
            }
        )*
    };
}

impl PeerConfig {
    /// Creates settings with the defaults from docs/reference/options.md.
    pub fn new(me: Addr, network: Network) -> Self {
        Self {
            me,
            network,
            membership: Membership::Voted,
            detection: DetectionConfig {
                probe_timeout: PROBE_TIMEOUT,
                ping_interval: SUSPECT_TIMEOUT / 3,
                suspect_timeout: SUSPECT_TIMEOUT,
            },
            broadcast: BroadcastConfig {
                gossip_interval: Duration::from_secs(5),
                gossip_count: 10,
                gather: Duration::ZERO,
                signed: true,
            },
            sync: SyncConfig { sync_interval: Duration::from_secs(10), fanout: 2 },
            topology: TopologyConfig {
                overlay: Overlay::ScaleFree,
                links: 3,
                max_links: 64,
                exponent: 2.5,
            },
            store: StoreConfig::default(),
            tags: TagMap::new(),
            drain_timeout: Duration::from_secs(25),
            delivery_wait: Duration::from_secs(5),
            history: MAX_AGE,
            reader: Reader::default(),
            #[cfg(feature = "planted")]
            flaw: Flaw::None,
        }
    }

    setters! {
        detection.probe_timeout: Duration,
        detection.ping_interval: Duration,
        broadcast.gossip_interval: Duration,
        broadcast.gossip_count: u64,
        broadcast.gather: Duration,
        broadcast.signed: bool,
        sync.sync_interval: Duration,
        sync.fanout: usize,
        topology.overlay: Overlay,
        topology.links: usize,
        topology.max_links: usize,
        topology.exponent: f64,
        store.replicates: bool,
        store.causal_wait: Duration,
        store.seal_from: usize,
        store.max_key: usize,
    }

    /// Sets `detection.suspect_timeout`. If the default ping interval is too long for that timeout,
    /// the interval becomes a third of the timeout.
    #[must_use]
    pub fn suspect_timeout(mut self, suspect_timeout: Duration) -> Self {
        let ping = &mut self.detection.ping_interval;
        let is_default = *ping == SUSPECT_TIMEOUT / 3;
        if is_default && *ping >= suspect_timeout {
            *ping = suspect_timeout / 3;
        }
        self.detection.suspect_timeout = suspect_timeout;
        self
    }

    /// Sets `store.max_bytes`.
    #[must_use]
    pub fn max_store_bytes(mut self, max_bytes: usize) -> Self {
        self.store.max_bytes = max_bytes;
        self
    }

    /// Sets `drain_timeout`.
    #[must_use]
    pub fn drain_timeout(mut self, drain_timeout: Duration) -> Self {
        self.drain_timeout = drain_timeout;
        self
    }

    /// Sets `delivery_wait`.
    #[must_use]
    pub fn delivery_wait(mut self, delivery_wait: Duration) -> Self {
        self.delivery_wait = delivery_wait;
        self
    }

    /// Sets `history`.
    #[must_use]
    pub fn history(mut self, history: Duration) -> Self {
        self.history = history;
        self
    }

    /// Adds a tag, or replaces the one with this name.
    #[must_use]
    pub fn tag(mut self, name: impl Into<Arc<str>>, value: impl Into<Arc<str>>) -> Self {
        self.tags.insert(name.into(), value.into());
        self
    }

    /// Sets `membership`.
    #[must_use]
    pub fn membership(mut self, membership: Membership) -> Self {
        self.membership = membership;
        self
    }

    /// Checks that a peer can run with these settings.
    ///
    /// # Errors
    ///
    /// Returns the first invalid setting.
    pub fn check(&self) -> Result<(), InvalidConfig> {
        check_address(self.me)?;
        self.check_membership()?;
        check_tags(&self.tags)?;
        self.check_numbers()?;
        self.check_durations()
    }

    /// Checks that this peer's address, the seeds and the kind of membership fit together.
    fn check_membership(&self) -> Result<(), InvalidConfig> {
        // Members are known by IP address, because other processes do not look up their names.
        let fixed =
            if let Membership::Fixed(members) = &self.membership { &members[..] } else { &[] };
        if let Some(name) = fixed.iter().chain([&self.me]).find(|peer| peer.is_of_name()) {
            return Err(InvalidConfig::Name(*name));
        }

        // Only seeds can vote, and a network that has seeds lets them decide.
        let seeds = self.network.seeds();
        let is_voted = self.membership == Membership::Voted;
        if is_voted && seeds.is_empty() {
            return Err(InvalidConfig::NoSeeds);
        }
        if !is_voted && !seeds.is_empty() {
            return Err(InvalidConfig::SeedsUnasked);
        }

        if seeds.len() > MAX_SEEDS {
            return Err(InvalidConfig::TooManySeeds(seeds.len()));
        }
        if seeds.contains(&self.me) {
            return Err(InvalidConfig::IsSeed(self.me));
        }
        Ok(())
    }

    /// Checks the intervals and timeouts, each alone and then against their bounds.
    fn check_durations(&self) -> Result<(), InvalidConfig> {
        let ping = self.detection.ping_interval;
        let suspect = self.detection.suspect_timeout;
        check_times(&[
            ("probe_timeout", self.detection.probe_timeout),
            ("ping_interval", ping),
            ("suspect_timeout", suspect),
            ("gossip_interval", self.broadcast.gossip_interval),
            ("sync_interval", self.sync.sync_interval),
            ("history", self.history),
            // These may be zero, so only their upper bound is checked.
            ("drain_timeout", self.drain_timeout.max(Duration::from_nanos(1))),
            ("delivery_wait", self.delivery_wait.max(Duration::from_nanos(1))),
            ("gather", self.broadcast.gather.max(Duration::from_nanos(1))),
            ("causal_wait", self.store.causal_wait.max(Duration::from_nanos(1))),
        ])?;

        // Otherwise a neighbour would be suspected between two pings.
        if ping >= suspect {
            return Err(InvalidConfig::Ping { ping, suspect });
        }
        // Other peers keep messages no longer than this.
        if self.history > MAX_AGE {
            return Err(InvalidConfig::History(self.history));
        }
        Ok(())
    }

    /// Checks the counts and sizes of the overlay, of anti-entropy and of the store.
    fn check_numbers(&self) -> Result<(), InvalidConfig> {
        let TopologyConfig { links, max_links, exponent, .. } = self.topology;
        if links == 0 || links > max_links {
            return Err(InvalidConfig::Links { links, max_links });
        }
        // The number of links for each peer follows a power law with this exponent. The supported
        // range is that observed in real networks. The comparison is written so that NaN is refused
        // as well.
        if !(exponent > 2.0 && exponent <= 3.0) {
            return Err(InvalidConfig::Exponent(exponent));
        }

        let StoreConfig { seal_from, max_bytes, max_key, .. } = self.store;
        let at_least_one = [
            ("fanout", self.sync.fanout),
            ("seal_from", seal_from),
            ("max_store_bytes", max_bytes),
            ("max_key", max_key),
        ];
        if let Some((name, _)) = at_least_one.iter().find(|(_, number)| *number == 0) {
            return Err(InvalidConfig::Zero(name));
        }

        // Clients could otherwise write keys that other replicas refuse.
        if max_key > MAX_KEY {
            return Err(InvalidConfig::Key(max_key));
        }
        Ok(())
    }

    /// The defect that a test has planted in this peer.
    pub(crate) fn flaw(&self) -> Flaw {
        #[cfg(feature = "planted")]
        return self.flaw;
        #[cfg(not(feature = "planted"))]
        Flaw::None
    }
}

#[cfg(feature = "planted")]
#[doc(hidden)]
impl SeedConfig {
    #[must_use]
    pub fn with_flaw(mut self, flaw: Flaw) -> Self {
        self.flaw = flaw;
        self
    }
}

#[cfg(feature = "planted")]
#[doc(hidden)]
impl PeerConfig {
    #[must_use]
    pub fn with_flaw(mut self, flaw: Flaw) -> Self {
        self.flaw = flaw;
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addr(port: u16) -> Addr {
        ([127, 0, 0, 1], port).into()
    }

    fn network() -> Network {
        Network::new("test", [addr(5000), addr(5001)])
    }

    #[test]
    fn invalid_settings_are_refused_with_the_reason() {
        let base = || PeerConfig::new(addr(6000), network());
        assert_eq!(base().check(), Ok(()));
        let (zero, long) = (Duration::ZERO, Duration::MAX);
        let named = Addr::named("a.test", 6000).unwrap();
        let table: Vec<(PeerConfig, &str)> = vec![
            (base().exponent(1.0), "exponent is 1"),
            (base().exponent(f64::NAN), "exponent is NaN"),
            (base().links(0), "links is 0"),
            (base().links(65), "links is 65 and max_links 64"),
            (base().fanout(0), "fanout is 0"),
            (base().seal_from(0), "seal_from is 0"),
            (base().max_store_bytes(0), "max_store_bytes is 0"),
            (base().max_key(0), "max_key is 0"),
            (base().max_key(1_025), "max_key is 1025"),
            (base().probe_timeout(zero), "probe_timeout is 0ns"),
            (base().suspect_timeout(long), "suspect_timeout is"),
            (base().causal_wait(long), "causal_wait is"),
            (base().gather(long), "gather is"),
            (base().ping_interval(Duration::from_secs(15)), "has to be shorter"),
            (base().membership(Membership::Open(Vec::new())), "membership is not voted"),
            (PeerConfig::new(addr(5000), network()), "give the peer another port"),
            (PeerConfig::new(addr(0), network()), "nobody can be reached"),
            (PeerConfig::new(named, network()), "a.test:6000 is the name of a host"),
            (PeerConfig::new(addr(6000), Network::without_seeds("test")), "has no seeds"),
        ];
        for (config, says) in table {
            let error = config.check().expect_err(says).to_string();
            assert!(error.contains(says), "{error:?} does not say {says:?}");
        }
        assert_eq!(base().causal_wait(zero).gather(zero).check(), Ok(()));
        let open = PeerConfig::new(addr(6000), Network::without_seeds("test"));
        assert_eq!(open.membership(Membership::Open(Vec::new())).check(), Ok(()));
    }

    #[test]
    fn a_seed_must_be_in_its_own_list() {
        assert_eq!(SeedConfig::new(addr(5001), network()).check(), Ok(()));
        let error = SeedConfig::new(addr(5002), network()).check();
        assert_eq!(error, Err(InvalidConfig::NotASeed(addr(5002))));
        let config =
            SeedConfig { probe_timeout: Duration::ZERO, ..SeedConfig::new(addr(5000), network()) };
        assert!(config.check().is_err());
    }
}
