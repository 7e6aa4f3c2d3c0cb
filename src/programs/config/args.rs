//! The options of `seed`, `peer` and `peer --attach`, and the checks between them. The doc comment
//! of an option is its help text.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{BoolishValueParser, RangedU64ValueParser};
use clap::{Arg, ArgAction, Args, Parser, ValueEnum};

use super::advertise::Advertise;
use super::words::{self, Tags};
use super::{ConfigError, read_network, values, written};
use crate::http::Origin;
use crate::logging::level_of;
use crate::net::secure::NetworkKeys;
use crate::programs::shared_log::{LogOptions, Screen};
use crate::proto::base::address::Addr;
use crate::proto::kv::store::MAX_KEY;
use crate::proto::machine::config::{
    MAX_MEMBERS, MAX_MEMBERS_PER_SOURCE, Membership, PeerConfig, SeedConfig,
};
use crate::proto::machine::event::Severity;
use crate::proto::machine::network::{DEFAULT_NETWORK, Network};
use crate::secret_files::{KeyFileError, Token, TokenError, read_keys, read_token};
use crate::{os, programs::maelstrom};

/// A mistake in CONFIG, in another file, or in a combination of arguments.
#[derive(Debug, thiserror::Error)]
pub enum ArgsError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Keys(#[from] KeyFileError),
    #[error(transparent)]
    Token(#[from] TokenError),
    /// Other hosts could connect, and nothing would prove who they are.
    #[error(
        "{0} is not a loopback address, and links are not encrypted; add --key-file FILE (`peer --generate-key` makes a key), listen on 127.0.0.1, or add --insecure if everybody on that network is trusted"
    )]
    Insecure(IpAddr),
    /// Other hosts could send HTTP requests without a token.
    #[error(
        "--http on {0}, which is not a loopback address, would let anybody ask and write; listen on 127.0.0.1, add --http-token-file FILE, or add --insecure if everybody on that network is trusted"
    )]
    InsecureHttp(IpAddr),
    /// Other hosts cannot connect to `0.0.0.0`.
    #[error(
        "{0} is no address that others can reach; add --advertise IP (in the environment RUMORMILL_ADVERTISE=IP) with the one to tell them, or with a host name, auto, interface:NAME or a subnet"
    )]
    NoAdvertise(IpAddr),
    /// Other hosts cannot reach the advertised address.
    #[error("--advertise {0} is no address that others can reach; name this machine's own IP")]
    BadAdvertise(IpAddr),
    /// A seed cannot use port 0, because it must listen on the port that CONFIG lists.
    #[error("a seed cannot take port 0; name the port that {} lists for it", .0.display())]
    SeedPort(PathBuf),
    #[error("{}: does not list {me}; add it there, or start the seed with an address of the list, which --advertise can choose by interface or subnet", config.display())]
    NotListed {
        config: PathBuf,
        /// The seed's address, as others know it.
        me: Addr,
    },
    /// A peer has the address of a seed.
    #[error("{me} is a seed in {}; give the peer another port", config.display())]
    IsSeed {
        config: PathBuf,
        /// The peer's address, as others know it.
        me: Addr,
    },
    /// Both CONFIG and `--peers` were given, but `--peers` is only for networks without seeds.
    #[error(
        "CONFIG and --peers (or RUMORMILL_PEERS) are two kinds of network; leave one of them out"
    )]
    SeedsAndPeers,
    #[error("name CONFIG, the list of seeds, or --peers IP:PORT,... for a network without seeds")]
    NobodyNamed,
    /// The ping interval is not below the suspect timeout, so healthy neighbours would be
    /// suspected.
    #[error(
        "--ping-interval {} is not below --suspect-timeout {}; lower the one or raise the other, or leave --ping-interval out for a third of the timeout",
        humantime::format_duration(*ping), humantime::format_duration(*suspect)
    )]
    Ping { ping: Duration, suspect: Duration },
    /// `--links` exceeds `--max-links`.
    #[error(
        "--max-links {max_links} is less than --links {links}; raise the one or lower the other"
    )]
    Links {
        /// Links that the peer opens.
        links: usize,
        /// Maximum number of links.
        max_links: usize,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[allow(missing_docs)] // the names are those of the `log` crate
pub enum LogLevel {
    Error,
    Warn,
    Info,
    Debug,
    Trace,
}

impl From<LogLevel> for Severity {
    fn from(level: LogLevel) -> Self {
        match level {
            LogLevel::Error => Self::Error,
            LogLevel::Warn => Self::Warn,
            LogLevel::Info => Self::Info,
            LogLevel::Debug | LogLevel::Trace => Self::Debug,
        }
    }
}

/// The options of both programs.
#[derive(Args, Clone, Debug)]
pub struct Common {
    /// IP address to listen on, or localhost. IP:PORT sets both arguments
    #[arg(value_name = "IP", value_parser = values::ip)]
    pub ip: IpAddr,

    /// Port to listen on. A peer can use 0 to pick a free port
    #[arg(value_name = "PORT")]
    pub port: u16,

    /// Log file to append to. Processes can share one file
    #[arg(long, env = "RUMORMILL_LOG_FILE", value_name = "PATH", default_value = "outputfile.txt")]
    pub log_file: PathBuf,

    /// Log only events of this level and above
    #[arg(
        long,
        env = "RUMORMILL_LOG_LEVEL",
        value_name = "LEVEL",
        ignore_case = true,
        default_value = "info"
    )]
    pub log_level: LogLevel,

    /// Data directory. A seed stores its registry in DIR/seed-IP-PORT/, and a peer its replica in
    /// DIR/peer-IP-PORT/
    #[arg(long, env = "RUMORMILL_DATA_DIR", value_name = "DIR", default_value = "data")]
    pub data_dir: PathBuf,

    /// Store no data on disk
    #[arg(long, env = "RUMORMILL_EPHEMERAL")]
    pub ephemeral: bool,

    /// File of pre-shared keys that encrypt and authenticate all links, one key of 64 hexadecimal
    /// digits per line. All keys are accepted, and outgoing connections try them in order. SIGHUP
    /// reloads the file. It must not be readable by other users
    #[arg(long, env = "RUMORMILL_KEY_FILE", hide_env_values = true, value_name = "FILE")]
    pub key_file: Option<PathBuf>,

    /// Network name. Nodes with a different name are rejected
    #[arg(long, env = "RUMORMILL_NETWORK", value_name = "NAME", default_value = DEFAULT_NETWORK, value_parser = values::network)]
    pub network: String,

    /// Address that other nodes connect to, if IP is 0.0.0.0 or :: or a port is forwarded. HOST is
    /// an IP, a host name, auto (the local address that routes to the other nodes), interface:NAME,
    /// or a subnet such as 10.8.0.0/24
    #[arg(long, env = "RUMORMILL_ADVERTISE", value_name = "HOST[:PORT]", value_parser = Advertise::parse)]
    advertise: Option<Advertise>,

    /// Allow a non-loopback IP without --key-file, or HTTP on such an IP without a token. Without a
    /// key, links are not encrypted
    #[arg(long, env = "RUMORMILL_INSECURE")]
    pub insecure: bool,

    /// Serve the HTTP API and metrics on this IP:PORT, which can be the node's own
    #[arg(long, env = "RUMORMILL_HTTP", value_name = "ADDR", value_parser = values::http)]
    pub http: Option<SocketAddr>,

    /// File with the token that HTTP requests must send as Authorization: Bearer TOKEN. It must be
    /// one line of 16 to 1024 visible ASCII characters, and not readable by other users
    #[arg(long, env = "RUMORMILL_HTTP_TOKEN_FILE", hide_env_values = true, value_name = "FILE")]
    pub http_token_file: Option<PathBuf>,

    /// Web origins that may use the HTTP API, as SCHEME://HOST, or * for all. Set a token too, or
    /// any page from those origins can write
    #[arg(
        long,
        env = "RUMORMILL_HTTP_ALLOW_ORIGIN",
        value_name = "ORIGIN,...",
        value_delimiter = ','
    )]
    pub http_allow_origin: Vec<Origin>,

    /// Host names that clients use for the HTTP API. Without a token, other names are then rejected
    #[arg(long, env = "RUMORMILL_HTTP_ALLOW_HOST", value_name = "NAME,...", value_delimiter = ',')]
    pub http_allow_host: Vec<String>,

    /// Timeout for a liveness probe. The default grows with the round-trip time of a high-latency
    /// link. Any other value is fixed
    #[arg(long, env = "RUMORMILL_PROBE_TIMEOUT", value_name = "DUR", default_value = "1s", allow_hyphen_values = true, value_parser = values::duration)]
    pub probe_timeout: Duration,
}

impl Common {
    /// Returns the address to listen on.
    pub fn listen(&self) -> SocketAddr {
        SocketAddr::new(self.ip, self.port)
    }

    /// Reads the keys of the network. `None` if links are not encrypted.
    ///
    /// # Errors
    ///
    /// If the key file is faulty.
    pub fn keys(&self) -> Result<Option<NetworkKeys>, ArgsError> {
        Ok(self.key_file.as_deref().map(read_keys).transpose()?)
    }

    /// Returns the options of the shared log.
    pub(crate) fn log_options(&self, screen: Screen) -> LogOptions {
        let level = level_of(self.log_level.into()).to_level_filter();
        LogOptions { file: self.log_file.clone(), level, screen }
    }

    /// Reads the token for HTTP, if there is one.
    ///
    /// # Errors
    ///
    /// If its file is faulty.
    pub(crate) fn http_token(&self) -> Result<Option<Token>, ArgsError> {
        Ok(self.http_token_file.as_deref().map(read_token).transpose()?)
    }

    /// Whether links and HTTP share one port.
    pub(crate) fn shares_port(&self) -> bool {
        self.port != 0 && self.http == Some(self.listen())
    }

    /// Returns the directory of this process's durable state, if it listens on `port`. `None` with
    /// `--ephemeral`. The directory is named after the listen IP, because the advertised address
    /// may change with each start.
    pub(crate) fn state_dir(&self, program: &str, port: u16) -> Option<PathBuf> {
        if self.ephemeral {
            return None;
        }

        let dir_of =
            |ip: IpAddr| self.data_dir.join(os::file_name(&format!("{program}-{ip}-{port}")));
        let dir = dir_of(self.ip);

        // Earlier builds named the directory after the advertised IP. Fall back to it if only that
        // one exists.
        match self.advertised_ip().map(dir_of) {
            Some(former) if former.is_dir() && !dir.is_dir() => Some(former),
            _ => Some(dir),
        }
    }

    /// The value of `--advertise`, or else the IP that is listened on.
    pub(crate) fn advertise(&self) -> Advertise {
        self.advertise.clone().unwrap_or_else(|| self.ip.into())
    }

    /// The IP address that `--advertise` names, if it does.
    pub(crate) fn advertised_ip(&self) -> Option<IpAddr> {
        self.advertise.as_ref()?.ip()
    }

    /// Refuses options that would leave a port open to other hosts by accident, or that advertise
    /// an address which nobody can reach.
    fn check(&self) -> Result<(), ArgsError> {
        // Beyond loopback, links need a key and HTTP needs a token, unless `--insecure` is given.
        let may_expose_links = self.insecure || self.key_file.is_some();
        if !self.ip.is_loopback() && !may_expose_links {
            return Err(ArgsError::Insecure(self.ip));
        }
        let may_expose_http = self.insecure || self.http_token_file.is_some();
        if let Some(http) = self.http
            && !http.ip().is_loopback()
            && !may_expose_http
        {
            return Err(ArgsError::InsecureHttp(http.ip()));
        }

        if let Some(ip) = self.advertised_ip()
            && (ip.is_unspecified() || ip.is_multicast())
        {
            return Err(ArgsError::BadAdvertise(ip));
        }

        // Without `--advertise` the listen IP is advertised, and that may be `0.0.0.0`.
        if self.advertise().ip().is_some_and(|ip| ip.is_unspecified()) {
            return Err(ArgsError::NoAdvertise(self.ip));
        }
        Ok(())
    }
}

/// A seed: keeps the registry of peers and votes on changes to it.
#[derive(Parser, Clone, Debug)]
#[command(name = "seed", bin_name = "seed", version, args_override_self = true, after_help = SEED_AFTER_HELP, mut_args = switch)]
pub struct SeedArgs {
    /// The options of both programs.
    #[command(flatten)]
    pub common: Common,

    /// File that lists the seeds, one IP:PORT or NAME:PORT per line. # starts a comment
    #[arg(value_name = "CONFIG", index = 3)]
    pub config: PathBuf,

    /// The peers' suspect timeout. Setting it here does not change theirs. If more than a third of
    /// all members are reported dead within this time, the seed probes each of them twice
    #[arg(long, env = "RUMORMILL_SUSPECT_TIMEOUT", value_name = "DUR", default_value = values::SUSPECT_TIMEOUT.as_str(), allow_hyphen_values = true, value_parser = values::silence)]
    pub suspect_timeout: Duration,

    /// Maximum number of members. This seed votes against admitting more
    #[arg(long, env = "RUMORMILL_MAX_MEMBERS", value_name = "N", default_value_t = MAX_MEMBERS, allow_negative_numbers = true, value_parser = members())]
    pub max_members: usize,

    /// Maximum number of members per IPv4 address or IPv6 /64
    #[arg(long, env = "RUMORMILL_MAX_MEMBERS_PER_SOURCE", value_name = "N", default_value_t = MAX_MEMBERS_PER_SOURCE, allow_negative_numbers = true, value_parser = members())]
    pub max_members_per_source: usize,

    /// Last resort when a quorum of seeds is permanently lost: start a new seed list from CONFIG,
    /// using this seed's registry
    #[arg(long, env = "RUMORMILL_FORCE_NEW_NETWORK", hide_env = true)]
    pub force_new_network: bool,

    /// Print the identity for CONFIG of the seed with this IP, PORT and --data-dir, and exit.
    /// Creates the identity if needed
    #[arg(long, env = "RUMORMILL_PRINT_IDENTITY", hide_env = true)]
    pub print_identity: bool,
}

impl SeedArgs {
    /// Checks the arguments, reads CONFIG, and returns the seed's settings. The caller checks their
    /// address `me`, after it has looked that up if it needs to.
    pub(crate) fn resolve(&self) -> Result<SeedConfig, ArgsError> {
        if self.common.port == 0 {
            return Err(ArgsError::SeedPort(self.config.clone()));
        }
        self.common.check()?;

        let network = read_network(&self.common.network, &self.config)?;
        let me = self.common.advertise().address(self.common.listen());

        let mut config = SeedConfig::new(me, network);
        config.written = written(&self.config);
        config.forces_new_network = self.force_new_network;
        config.probe_timeout = self.common.probe_timeout;
        config.suspect_timeout = self.suspect_timeout;
        config.max_members = self.max_members;
        config.max_members_per_source = self.max_members_per_source;
        Ok(config)
    }

    /// Refuses an address that CONFIG cannot list.
    pub(crate) fn check_address(&self, network: &Network, me: Addr) -> Result<(), ArgsError> {
        if !network.may_list(me) {
            return Err(ArgsError::NotListed { config: self.config.clone(), me });
        }
        Ok(())
    }
}

/// A peer: registers with the seeds, links to other peers and gossips with them.
#[derive(Parser, Clone, Debug)]
#[command(name = "peer", bin_name = "peer", version, args_override_self = true,
          override_usage = PEER_USAGE, after_help = PEER_AFTER_HELP, mut_args = switch)]
pub struct PeerArgs {
    /// The options of both programs.
    #[command(flatten)]
    pub common: Common,

    /// File that lists the seeds, one IP:PORT or NAME:PORT per line. # starts a comment. Cannot be
    /// used with --peers
    #[arg(value_name = "CONFIG", index = 3, required_unless_present = "peers")]
    pub config: Option<PathBuf>,

    /// Join a network without seeds through these peers, given by IP or host name. The first peer
    /// of a network lists its own address. Cannot be used with CONFIG
    #[arg(long, env = "RUMORMILL_PEERS", value_name = "IP:PORT,...", value_delimiter = ',', value_parser = values::peer)]
    pub peers: Option<Vec<Addr>>,

    /// Tag that all members can see, such as role=web. Repeat the option or separate tags with
    /// commas
    #[arg(long = "tag", env = "RUMORMILL_TAG", value_name = "NAME=VALUE", value_parser = words::tags)]
    pub tags: Vec<Tags>,

    /// Interval between the sample messages that this peer publishes
    #[arg(long, env = "RUMORMILL_GOSSIP_INTERVAL", value_name = "DUR", default_value = "5s", allow_hyphen_values = true, value_parser = values::duration)]
    pub gossip_interval: Duration,

    /// Number of sample messages to publish; 0 disables them
    #[arg(
        long,
        env = "RUMORMILL_GOSSIP_COUNT",
        value_name = "N",
        default_value_t = 10,
        allow_negative_numbers = true
    )]
    pub gossip_count: u64,

    /// With --key-file: skip verifying message signatures, and stop signing once no member verifies
    /// them. Saves 40 to 70 µs per message batch on each peer, but lets any member publish as
    /// another
    #[arg(long, env = "RUMORMILL_UNSIGNED_GOSSIP")]
    pub unsigned_gossip: bool,

    /// Interval between pings to each neighbour. Must be shorter than the suspect timeout [default:
    /// 5s, or a third of the suspect timeout if that is shorter]
    #[arg(long, env = "RUMORMILL_PING_INTERVAL", value_name = "DUR", allow_hyphen_values = true, value_parser = values::ping)]
    pub ping_interval: Option<Duration>,

    /// How long a neighbour can be unresponsive before it is suspected
    #[arg(long, env = "RUMORMILL_SUSPECT_TIMEOUT", value_name = "DUR", default_value = values::SUSPECT_TIMEOUT.as_str(), allow_hyphen_values = true, value_parser = values::silence)]
    pub suspect_timeout: Duration,

    /// Interval between anti-entropy rounds
    #[arg(long, env = "RUMORMILL_SYNC_INTERVAL", value_name = "DUR", default_value = "10s", allow_hyphen_values = true, value_parser = values::duration)]
    pub sync_interval: Duration,

    /// Number of peers to compare with in each anti-entropy round
    #[arg(long, env = "RUMORMILL_FANOUT", value_name = "K", default_value = "2", value_parser = few())]
    pub fanout: usize,

    /// How long a request waits for the writes in its causal-metadata. With 0s, it fails with 503
    /// instead of waiting
    #[arg(long, env = "RUMORMILL_CAUSAL_WAIT", value_name = "DUR", default_value = "1s", value_parser = values::wait)]
    pub causal_wait: Duration,

    /// Maximum store size, counting keys, values and metadata, such as 1000000, 512MiB or 2GiB.
    /// Above it, this peer rejects client writes that grow the store, but still stores writes from
    /// other peers
    #[arg(long, env = "RUMORMILL_MAX_STORE_BYTES", value_name = "N", default_value = "1GiB", allow_hyphen_values = true, value_parser = values::bytes)]
    pub max_store_bytes: usize,

    /// Maximum key length for client writes, in characters despite the name; at most 1024
    #[arg(long, env = "RUMORMILL_MAX_KEY_BYTES", value_name = "N", default_value = "1024", allow_negative_numbers = true, value_parser = key_length())]
    pub max_key_bytes: usize,

    /// Number of links that a peer opens when it joins
    #[arg(long, env = "RUMORMILL_LINKS", value_name = "M", default_value = "3", value_parser = few())]
    pub links: usize,

    /// Maximum number of links. Extra links are rejected
    #[arg(long, env = "RUMORMILL_MAX_LINKS", value_name = "M", default_value = "64", value_parser = few())]
    pub max_links: usize,

    /// Target exponent of the degree distribution when choosing neighbours; above 2 and at most 3
    #[arg(long, env = "RUMORMILL_EXPONENT", value_name = "G", default_value = "2.5", allow_negative_numbers = true, value_parser = values::exponent)]
    pub exponent: f64,

    /// Read commands from stdin. On by default if stdin is a terminal
    #[arg(long, env = "RUMORMILL_CONSOLE", value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", hide_possible_values = true, value_parser = BoolishValueParser::new())]
    pub console: Option<bool>,

    /// Open the console of a running peer or seed instead of starting one. Takes no IP, PORT or
    /// CONFIG. Runs COMMAND if given, otherwise shows a prompt; see peer --attach HTTP-ADDR --help
    #[arg(long, env = "RUMORMILL_ATTACH", value_name = "HTTP-ADDR", hide_env = true)]
    pub attach: Option<String>,

    /// With --attach: print JSON
    #[arg(long, env = "RUMORMILL_JSON", hide_env = true)]
    pub json: bool,

    /// Print a new key for the key file, and exit. Takes no other arguments
    #[arg(long, env = "RUMORMILL_GENERATE_KEY", hide_env = true)]
    pub generate_key: bool,

    /// Run as a Maelstrom node on stdin and stdout. Takes no IP, PORT or CONFIG. The defaults
    /// change to suit Maelstrom's slow links and short partitions: --ping-interval 1s,
    /// --suspect-timeout 6s, --sync-interval 3s and --probe-timeout 700ms
    #[arg(long, env = "RUMORMILL_MAELSTROM")]
    pub maelstrom: bool,

    /// With --maelstrom: how long to collect broadcasts before forwarding them. With 0ms, each is
    /// sent to all nodes immediately
    #[arg(long, env = "RUMORMILL_BATCH", value_name = "DUR", default_value = "170ms", value_parser = values::wait)]
    pub batch: Duration,

    /// With --maelstrom: the workload. Set it for g-set, g-counter and pn-counter, whose clients
    /// may read before they add
    #[arg(long, env = "RUMORMILL_WORKLOAD", value_name = "NAME", ignore_case = true)]
    pub workload: Option<maelstrom::Workload>,

    /// Maximum time to spend handing off writes and messages to other members on shutdown
    #[arg(long, env = "RUMORMILL_DRAIN_TIMEOUT", value_name = "DUR", default_value = "25s", value_parser = values::wait)]
    pub drain_timeout: Duration,

    /// How long a message, query, tag or lock grant waits for earlier writes or messages when
    /// fetching them makes no progress. It is then delivered anyway. 0s disables waiting
    #[arg(long, env = "RUMORMILL_DELIVERY_WAIT", value_name = "DUR", default_value = "5s", value_parser = values::wait)]
    pub delivery_wait: Duration,

    /// How long this peer keeps messages, and how far back it fetches them after a start or an
    /// outage; at most 1h
    #[arg(long, env = "RUMORMILL_HISTORY", value_name = "DUR", default_value = "1h", value_parser = values::history)]
    pub history: Duration,
}

impl PeerArgs {
    /// Refuses the address of a seed.
    pub(crate) fn check_address(&self, network: &Network, me: Addr) -> Result<(), ArgsError> {
        match self.config.clone() {
            Some(config) if network.seeds().contains(&me) => Err(ArgsError::IsSeed { config, me }),
            _ => Ok(()),
        }
    }

    /// Checks the arguments, reads the seed list file (CONFIG), and returns the peer's settings.
    /// Their own address `me` follows from `--advertise`. Unless that is an IP address, `me` is
    /// provisional, and the caller replaces and checks it after the lookup.
    pub(crate) fn resolve(&self) -> Result<PeerConfig, ArgsError> {
        if self.max_links < self.links {
            return Err(ArgsError::Links { links: self.links, max_links: self.max_links });
        }
        self.common.check()?;

        // With CONFIG its seeds vote on the members. With `--peers` the network has no seeds.
        let me = self.common.advertise().address(self.common.listen());
        let (network, membership) = match (&self.config, &self.peers) {
            (Some(config), None) => {
                let network = read_network(&self.common.network, config)?;
                self.check_address(&network, me)?;
                (network, Membership::Voted)
            }
            (None, Some(peers)) => {
                let network = Network::without_seeds(self.common.network.clone());
                (network, Membership::Open(peers.clone()))
            }
            (Some(_), Some(_)) => return Err(ArgsError::SeedsAndPeers),
            (None, None) => return Err(ArgsError::NobodyNamed),
        };

        let mut config = PeerConfig::new(me, network);
        for (name, value) in self.tags.iter().flatten() {
            config = config.tag(name.as_str(), value.as_str());
        }

        Ok(config
            .membership(membership)
            .probe_timeout(self.common.probe_timeout)
            .gossip_interval(self.gossip_interval)
            .gossip_count(self.gossip_count)
            .signed(!self.unsigned_gossip)
            .ping_interval(ping(self.ping_interval, PING, self.suspect_timeout)?)
            .suspect_timeout(self.suspect_timeout)
            .sync_interval(self.sync_interval)
            .fanout(self.fanout)
            .links(self.links)
            .max_links(self.max_links)
            .exponent(self.exponent)
            .causal_wait(self.causal_wait)
            .max_store_bytes(self.max_store_bytes)
            .max_key(self.max_key_bytes)
            .drain_timeout(self.drain_timeout)
            .delivery_wait(self.delivery_wait)
            .history(self.history))
    }
}

/// Lets a flag take an optional value, as in `--ephemeral=false`. This allows the command line to
/// turn off a flag that the environment has set.
pub(super) fn switch(arg: Arg) -> Arg {
    let is_flag = matches!(arg.get_action(), ArgAction::SetTrue);
    if !is_flag || arg.get_env().is_none() {
        return arg;
    }

    arg.action(ArgAction::Set)
        .value_name("BOOL")
        .num_args(0..=1)
        .require_equals(true)
        .default_value("false")
        .default_missing_value("true")
        .hide_default_value(true)
        .hide_possible_values(true)
        .value_parser(BoolishValueParser::new())
}

/// Default interval of pings.
const PING: Duration = Duration::from_secs(5);

/// Returns the ping interval. If none is given, the default is capped at a third of the suspect
/// timeout. One lost ping then causes no suspicion.
pub(super) fn ping(
    given: Option<Duration>,
    usual: Duration,
    suspect: Duration,
) -> Result<Duration, ArgsError> {
    let ping = given.unwrap_or_else(|| usual.min(suspect / 3));
    if ping < suspect { Ok(ping) } else { Err(ArgsError::Ping { ping, suspect }) }
}

/// Parses a link count or fanout, from 1 to `MOST_LINKS`.
fn few() -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..=MOST_LINKS)
}

/// Parses a member limit of at most 2^20. Peers would refuse a longer member list.
fn members() -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..=1 << 20)
}

/// Parses a key length limit of at most `MAX_KEY`, the longest key that every replica accepts.
fn key_length() -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..=u64::try_from(MAX_KEY).unwrap_or(u64::MAX))
}

/// Upper bound for link counts. A host has only this many ports, so a larger value must be a typo.
const MOST_LINKS: u64 = 65_535;

const PEER_USAGE: &str = "\
peer <IP> <PORT> <CONFIG> [OPTIONS]
       peer <IP> <PORT> --peers IP:PORT,... [OPTIONS]
       peer --port <PORT> --peers IP:PORT,... [OPTIONS]      the same, on 127.0.0.1
       peer --attach <HTTP-ADDR> [COMMAND ...]
       peer --attach <HTTP-ADDR> lock <NAME> [OPTIONS] -- <COMMAND>...
       peer --attach <HTTP-ADDR> on members|on key <KEY>|on topic <NAME>|answer <NAME> -- <COMMAND>...
       peer --maelstrom [OPTIONS]
       peer --generate-key";

const PEER_AFTER_HELP: &str = "\
Write durations as 500ms, 5s or 1m. The command line overrides environment variables.
With no arguments, peer reads SOCKET_ADDRESS=IP:PORT and VIEW=IP:PORT,... and runs as
  peer IP PORT --peers VIEW --http IP:PORT --gossip-count 0 --ephemeral --insecure
       --max-key-bytes 50
Set RUMORMILL_EPHEMERAL=false to keep its data.
To create the network's key file, run (umask 077; peer --generate-key > FILE).
Exit codes: 0 for a clean shutdown, 1 for a runtime failure, 2 for an error in the arguments,
CONFIG, the key file or the HTTP token file.

Examples:
  peer 127.0.0.1 6000 config.txt --http 127.0.0.1:8000    join the seeds in config.txt
  peer --attach 127.0.0.1:8000 members                    list the members of a running node";

const SEED_AFTER_HELP: &str = "\
Write durations as 500ms, 5s or 1m. The command line overrides environment variables.
Exit codes: 0 for a clean shutdown, 1 for a runtime failure, 2 for an error in the arguments,
CONFIG, the key file or the HTTP token file.

Examples:
  seed 127.0.0.1 5000 config.txt    config.txt lists 127.0.0.1:5000 and any other seeds
  seed 10.0.0.7 5000 config.txt --key-file key    accept other machines that have the key";

/// Parses `HOST:PORT`, or a URL of the form `http://HOST:PORT/`.
pub(super) fn address(text: &str) -> Result<String, String> {
    const HOW: &str = "write HOST:PORT, such as 127.0.0.1:8000";
    let text = text.trim();
    if text.starts_with("https://") {
        return Err(format!("HTTPS is spoken by a proxy and not here; {HOW}"));
    }

    let address = text.strip_prefix("http://").unwrap_or(text).trim_end_matches('/');
    if !is_host_and_port(address) {
        return Err(format!("not an address and a port; {HOW}"));
    }
    Ok(address.to_owned())
}

/// Whether a text is `HOST:PORT` in visible ASCII, without any other part of a URL.
fn is_host_and_port(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let is_host = !host.is_empty() && !host.contains(['/', '@', '?', '#']);
    // An IPv6 address needs brackets. Otherwise its last group could be taken for the port.
    let is_unambiguous = !host.contains(':') || (host.starts_with('[') && host.ends_with(']'));
    let is_port = port.parse::<u16>().is_ok_and(|port| port > 0);
    let is_visible = text.chars().all(|c| c.is_ascii_graphic());
    is_host && is_unambiguous && is_port && is_visible
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;
    use std::ffi::OsString;

    use super::*;

    #[test]
    fn seed_and_peer_arguments_pass_the_checks_of_clap() {
        SeedArgs::command().debug_assert();
        PeerArgs::command().debug_assert();
    }

    #[test]
    fn every_option_has_its_environment_variable() {
        for command in [SeedArgs::command(), PeerArgs::command()] {
            for option in command.get_opts() {
                let long = option.get_long().unwrap();
                let name = format!("RUMORMILL_{}", long.to_uppercase().replace('-', "_"));
                assert_eq!(option.get_env().and_then(|env| env.to_str()), Some(name.as_str()));
            }
        }
    }

    #[test]
    fn a_maelstrom_node_has_its_own_defaults_and_accepts_overrides() {
        let parse = |args: &[&str]| {
            let args = ["peer", "--maelstrom"].iter().chain(args).map(OsString::from);
            PeerArgs::parse_maelstrom(args).map(|(_, options)| options)
        };
        let options = parse(&[]).unwrap();
        assert_eq!(options.batch, maelstrom::DEFAULT_BATCH);
        assert_eq!(options.peer.detection.ping_interval, Duration::from_secs(1));
        let options = parse(&["--batch", "0ms", "--ping-interval", "4s", "--fanout", "4"]).unwrap();
        assert_eq!((options.batch, options.peer.sync.fanout), (Duration::ZERO, 4));
        assert_eq!(options.peer.detection.ping_interval, Duration::from_secs(4));
        assert!(parse(&["127.0.0.1", "6000", "c"]).is_err());
    }

    #[test]
    fn a_process_keeps_its_directory_when_its_host_gets_another_address() {
        let data = tempfile::tempdir().unwrap();
        let dir = |advertise: &str| {
            let data = data.path().to_str().unwrap();
            let args = ["peer", "0.0.0.0", "0", "c", "--advertise", advertise, "--data-dir", data];
            PeerArgs::try_parse_from(args).unwrap().common.state_dir("peer", 7000).unwrap()
        };
        let own = data.path().join("peer-0.0.0.0-7000");
        assert_eq!((dir("10.0.0.1"), dir("10.0.0.2")), (own.clone(), own.clone()));
        // An earlier build has left its state there.
        let former = data.path().join("peer-10.0.0.1-7000");
        std::fs::create_dir(&former).unwrap();
        assert_eq!((dir("10.0.0.1"), dir("10.0.0.2")), (former, own.clone()));
        std::fs::create_dir(&own).unwrap();
        assert_eq!(dir("10.0.0.1"), own);
    }

    #[test]
    fn the_defaults_are_those_of_the_machines() {
        let dir = tempfile::tempdir().unwrap();
        let list = dir.path().join("c");
        std::fs::write(&list, "127.0.0.1:5000\n").unwrap();
        let list = list.to_str().unwrap();
        let args = PeerArgs::try_parse_from(["peer", "127.0.0.1", "7000", list]).unwrap();
        let got = args.resolve().unwrap();
        let expected = PeerConfig::new("127.0.0.1:7000".parse().unwrap(), got.network.clone());
        assert_eq!(format!("{got:?}"), format!("{expected:?}"));
        let args = SeedArgs::try_parse_from(["seed", "127.0.0.1", "5000", list]).unwrap();
        let got = args.resolve().unwrap();
        let me = "127.0.0.1:5000".parse().unwrap();
        let mut expected = SeedConfig::new(me, got.network.clone());
        expected.written = got.written;
        assert_eq!(format!("{got:?}"), format!("{expected:?}"));
    }

    #[test]
    fn an_address_is_a_host_and_a_port() {
        for (text, expected) in [
            ("127.0.0.1:8000", "127.0.0.1:8000"),
            (" http://localhost:8000/ ", "localhost:8000"),
            ("[::1]:8000", "[::1]:8000"),
        ] {
            assert_eq!(address(text).as_deref(), Ok(expected));
        }
        for wrong in
            ["127.0.0.1", "8000", ":8000", "::1:8000", "a/b:8000", "a:0", "https://a:1", "a b:1"]
        {
            assert!(address(wrong).is_err(), "{wrong}");
        }
    }
}
