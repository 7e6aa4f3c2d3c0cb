//! The help of `seed` and `peer`: one screen for `-h`, and all options in groups for `--help`.

use std::ffi::OsString;

use clap::{Arg, Command};

const PEER: &str = "\
A peer: registers with the seeds, links to other peers and gossips with them

Examples:
  peer 127.0.0.1 6000 config.txt               join the seeds in config.txt
  peer 127.0.0.1 7001 --peers 127.0.0.1:7000   join a network without seeds
  peer --attach 127.0.0.1:8000 members         query a running node

Usage: peer <IP> <PORT> <CONFIG> [OPTIONS]

  --peers <IP:PORT,...>   Join through these peers instead of CONFIG
  --http <ADDR>           Serve the dashboard and HTTP API on this address
  --tag <NAME=VALUE>      Set a tag that all members can see
  --gossip-count <N>      Sample messages to publish [default: 10]
  --key-file <FILE>       Encrypt links; --generate-key prints a key
  --advertise <HOST>      Address to advertise if IP is 0.0.0.0
  --data-dir <DIR>        Data directory [default: data]
  --log-file <PATH>       Log file [default: outputfile.txt]
  --attach <HTTP-ADDR>    Open the console of a running node
  --maelstrom             Run as a Maelstrom node
  --help                  Show all options
";

const SEED: &str = "\
A seed: keeps the registry of peers and votes on changes to it

Examples:
  seed 127.0.0.1 5000 config.txt                 config.txt lists all seeds
  seed 10.0.0.7 5000 config.txt --key-file key   run across machines

Usage: seed <IP> <PORT> <CONFIG> [OPTIONS]

  --http <ADDR>        Serve the dashboard and HTTP API on this address
  --key-file <FILE>    Encrypt links; peer --generate-key prints a key
  --advertise <HOST>   Address to advertise if IP is 0.0.0.0
  --data-dir <DIR>     Data directory [default: data]
  --log-file <PATH>    Log file [default: outputfile.txt]
  --help               Show all options
";

/// Options that `--help` shows under one heading.
struct Group {
    heading: &'static str,
    /// Their long names in order, with a space between them.
    options: &'static str,
}

/// The groups of options, in their order.
const GROUPS: [Group; 9] = [
    Group {
        heading: "Joining",
        options: "peers network advertise tag max-members max-members-per-source force-new-network",
    },
    Group {
        heading: "Security",
        options: "key-file generate-key print-identity insecure unsigned-gossip",
    },
    Group {
        heading: "Data and log",
        options: "data-dir ephemeral drain-timeout log-file log-level",
    },
    Group {
        heading: "HTTP and console",
        options: "http http-token-file http-allow-origin http-allow-host console attach json",
    },
    Group {
        heading: "Gossip",
        options: "gossip-count gossip-interval sync-interval history delivery-wait fanout",
    },
    Group { heading: "Store", options: "causal-wait max-store-bytes max-key-bytes" },
    Group { heading: "Failure detection", options: "ping-interval suspect-timeout probe-timeout" },
    Group { heading: "Overlay", options: "links max-links exponent" },
    Group { heading: "Maelstrom", options: "maelstrom batch workload" },
];

/// The heading under which an option is shown.
fn group_of(arg: &Arg) -> Option<&'static str> {
    let long = arg.get_long()?;
    let group = GROUPS.iter().find(|group| group.options.split(' ').any(|name| name == long))?;
    Some(group.heading)
}

/// Gives a node's command the help that these arguments request: one screen for `-h`, and otherwise
/// all options in their groups.
pub(super) fn arranged(mut command: Command, args: &[OsString]) -> Command {
    if args.iter().any(|arg| arg == "-h") {
        let text = if command.get_name() == "seed" { SEED } else { PEER };
        return command.override_help(text);
    }

    // Each program has only some of the options in the groups.
    let ids: Vec<clap::Id> = GROUPS
        .iter()
        .flat_map(|group| group.options.split(' '))
        .filter_map(|name| command.get_arguments().find(|arg| arg.get_long() == Some(name)))
        .map(|arg| arg.get_id().clone())
        .collect();

    // clap orders the headings by their first options. `mut_arg` moves an option to the end, so
    // this pass also puts the headings in the order of `GROUPS`.
    for (place, id) in ids.into_iter().enumerate() {
        command = command.mut_arg(id, |arg| {
            let group = group_of(&arg);
            arg.help_heading(group).display_order(place)
        });
    }
    command
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::programs::config::{PeerArgs, SeedArgs};

    #[test]
    fn the_short_help_fits_a_screen_and_each_option_has_a_group() {
        for (command, text) in [(PeerArgs::command(), PEER), (SeedArgs::command(), SEED)] {
            assert!(text.lines().count() < 24 && text.lines().all(|line| line.len() < 80));
            for name in text.lines().filter_map(|line| line.strip_prefix("  --")?.split(' ').next())
            {
                assert!(
                    name == "help" || command.get_opts().any(|it| it.get_long() == Some(name)),
                    "{name}"
                );
            }
            assert!(command.get_opts().all(|option| group_of(option).is_some()));
        }
    }
}
