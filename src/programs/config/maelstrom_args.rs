//! The options of a Maelstrom node, which are those of `peer` with other defaults.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, FromArgMatches};

use super::args::{PeerArgs, ping};
use super::environment::command;
use super::syntax::conflict;
use crate::programs::maelstrom;

impl PeerArgs {
    /// Parses the arguments of a Maelstrom node. Returns them, and the node's settings.
    ///
    /// The options are those of `peer`, but some intervals have other defaults.
    ///
    /// # Errors
    ///
    /// If clap refuses an argument, or IP, PORT or CONFIG is given.
    pub(crate) fn parse_maelstrom(
        args: impl IntoIterator<Item = OsString>,
    ) -> Result<(Self, maelstrom::Options), clap::Error> {
        // A Maelstrom node has no address and no seeds. So IP, PORT and CONFIG become optional, and
        // the first two get values that are never used.
        let mut command = command::<PeerArgs>()
            .mut_arg("ip", |arg| arg.required(false).default_value("127.0.0.1"))
            .mut_arg("port", |arg| arg.required(false).default_value("0"))
            .mut_arg("config", |_| {
                Arg::new("config").index(3).value_parser(clap::value_parser!(PathBuf))
            });
        let matches = command.try_get_matches_from_mut(args)?;
        if ["ip", "port", "config"].into_iter().any(|id| is_given(&matches, id)) {
            let text = "--maelstrom takes no IP, PORT and CONFIG; leave them out";
            return Err(conflict(text));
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
                .map_err(conflict)?;

        Ok((args, options))
    }
}

/// Whether the command line or the environment has set an argument, and not its default.
fn is_given(matches: &ArgMatches, id: &str) -> bool {
    matches.value_source(id).is_some_and(|source| source != ValueSource::DefaultValue)
}
