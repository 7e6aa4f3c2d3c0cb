//! All options of `seed` and `peer`: the released ones of `args`, and those that were added since.
//! The doc comment of a field is its help text.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, FromArgMatches, Parser};

use super::advertise::Advertise;
use super::args::{ArgsError, PeerArgs, SeedArgs, ping, switch};
use super::environment::command;
use crate::maelstrom;
use crate::proto::machine::config::{PeerConfig, SeedConfig};

// A doc comment on one of the three types would replace the first line of the help.

// The options of both programs.
#[derive(Args, Clone, Debug)]
pub struct NodeOptions {
    /// The value of `--advertise`, or else the IP that is listened on. The released field holds
    /// only an IP.
    #[arg(skip = Advertise::from(std::net::IpAddr::from([0; 4])))]
    pub(crate) advertise: Advertise,

    /// Host names under which the HTTP API is reached; without a token, other names are then
    /// refused
    #[arg(long, env = "RUMORMILL_HTTP_ALLOW_HOST", value_name = "NAME,...", value_delimiter = ',')]
    pub(crate) http_allow_host: Vec<String>,
}

#[derive(Parser, Clone, Debug)]
#[command(name = "seed", mut_args = switch)]
pub struct SeedOptions {
    #[command(flatten)]
    pub(crate) args: SeedArgs,
    #[command(flatten)]
    pub(crate) node: NodeOptions,
}

#[derive(Parser, Clone, Debug)]
#[command(name = "peer", mut_args = switch)]
pub struct PeerOptions {
    #[command(flatten)]
    pub(crate) args: PeerArgs,

    /// Longest time for which a peer that stops passes its writes and messages to other members
    #[arg(long, env = "RUMORMILL_DRAIN_TIMEOUT", value_name = "DUR", default_value = "25s", value_parser = super::values::wait)]
    pub(crate) drain_timeout: Duration,

    /// A message, query, tag or grant of a lock waits for the writes or messages before it. After
    /// this time without progress in fetching those, it is delivered anyway; with 0s nothing waits
    #[arg(long, env = "RUMORMILL_DELIVERY_WAIT", value_name = "DUR", default_value = "5s", value_parser = super::values::wait)]
    pub(crate) delivery_wait: Duration,

    /// Time for which this peer keeps messages, and how far back it fetches them after a start or
    /// an outage; at most 1h
    #[arg(long, env = "RUMORMILL_HISTORY", value_name = "DUR", default_value = "1h", value_parser = super::values::history)]
    pub(crate) history: Duration,

    #[command(flatten)]
    pub(crate) node: NodeOptions,
}

impl SeedOptions {
    /// Returns the seed's settings. If its address has to be looked up, the caller replaces and
    /// checks `me`.
    pub(crate) fn resolve(&self) -> Result<SeedConfig, ArgsError> {
        self.args.resolve_with(&self.node.advertise)
    }
}

impl PeerOptions {
    /// Returns the peer's settings. If its address has to be looked up, the caller replaces and
    /// checks `me`.
    pub(crate) fn resolve(&self) -> Result<PeerConfig, ArgsError> {
        let config = self.args.resolve_with(&self.node.advertise)?;
        let config = config.drain_timeout(self.drain_timeout).delivery_wait(self.delivery_wait);
        Ok(config.history(self.history))
    }
}

impl PeerArgs {
    /// Parses the arguments of a Maelstrom node. Returns them, and the node's settings.
    ///
    /// The options are those of `peer`, but some intervals have other defaults.
    ///
    /// # Errors
    ///
    /// If clap refuses an argument, or IP, PORT or CONFIG is given.
    pub fn parse_maelstrom(
        args: impl IntoIterator<Item = OsString>,
    ) -> Result<(Self, maelstrom::Options), clap::Error> {
        // A Maelstrom node has no address and no seeds. So IP, PORT and CONFIG become optional, and
        // the first two get values that are never used.
        let mut command = command::<PeerOptions>()
            .mut_arg("ip", |arg| arg.required(false).default_value("127.0.0.1"))
            .mut_arg("port", |arg| arg.required(false).default_value("0"))
            .mut_arg("config", |_| {
                Arg::new("config").index(3).value_parser(clap::value_parser!(PathBuf))
            });
        let matches = command.try_get_matches_from_mut(args)?;
        if ["ip", "port", "config"].into_iter().any(|id| is_given(&matches, id)) {
            let text = "--maelstrom takes no IP, PORT and CONFIG; leave them out";
            return Err(command.error(ErrorKind::ArgumentConflict, text));
        }

        let args = Self::from_arg_matches(&matches)?;
        let mut options = maelstrom::Options::new(args.batch);
        options.workload = args.workload;

        let peer = &mut options.peer;
        peer.sync.fanout = args.fanout;
        peer.topology.links = args.links;

        // Maelstrom's links are slow and its partitions short, so these intervals have defaults of
        // their own. Only a value that the user has given replaces one.
        if is_given(&matches, "suspect_timeout") {
            peer.detection.suspect_timeout = args.suspect_timeout;
        }
        if is_given(&matches, "sync_interval") {
            peer.sync.sync_interval = args.sync_interval;
        }
        if is_given(&matches, "probe_timeout") {
            peer.detection.probe_timeout = args.common.probe_timeout;
        }

        // The ping interval has to stay below the suspect timeout.
        let detection = &mut peer.detection;
        detection.ping_interval =
            ping(args.ping_interval, detection.ping_interval, detection.suspect_timeout)
                .map_err(|error| command.error(ErrorKind::ArgumentConflict, error))?;

        Ok((args, options))
    }
}

/// Whether the command line or the environment has set an argument, and not its default.
fn is_given(matches: &ArgMatches, id: &str) -> bool {
    matches.value_source(id).is_some_and(|source| source != ValueSource::DefaultValue)
}
