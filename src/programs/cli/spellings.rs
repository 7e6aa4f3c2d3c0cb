//! Rewrites other spellings of the arguments to those that the parser takes.

use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};

use clap::Command;

use super::exit_reason::ExitReason;
use crate::programs::config::syntax::takes_next_word;
use crate::proto::base::address::Addr;

/// Whether the first argument is the address of a node, with or without its port.
pub(super) fn begins_with_ip(args: &[OsString]) -> bool {
    let first = args.get(1).and_then(|arg| arg.to_str()).unwrap_or_default();
    is_host(first) || split_port(first).is_some()
}

fn is_host(text: &str) -> bool {
    text.parse::<IpAddr>().is_ok() || text.eq_ignore_ascii_case("localhost")
}

/// Splits `IP:PORT` or `localhost:PORT` into its host and its port. None for any other text.
fn split_port(text: &str) -> Option<(&str, &str)> {
    let (host, port) = text.rsplit_once(':')?;
    let is_address = text.parse::<SocketAddr>().is_ok() || host.eq_ignore_ascii_case("localhost");
    is_address.then_some((host, port))
}

/// The position of the first argument that belongs to no option of `command`. If there is none, the
/// position is behind the last argument.
pub(super) fn first_positional(args: &[OsString], command: &Command) -> usize {
    let mut at = 1;
    while let Some(word) = args.get(at).and_then(|arg| arg.to_str())
        && let Some(option) = word.strip_prefix("--")
    {
        at += if takes_next_word(command, option) { 2 } else { 1 };
    }
    at
}

/// Moves the command of `peer --attach` to the front, because its options may stand before it.
pub(super) fn command_first(args: &mut [OsString], command: &Command) {
    let at = first_positional(args, command);
    if let Some(up_to_command) = args.get_mut(1..=at) {
        up_to_command.rotate_right(1);
    }
}

/// Replaces `IP:PORT` by `IP PORT`, if it is the first argument that belongs to no option of
/// `command`.
pub(super) fn split_address(args: &mut Vec<OsString>, command: &Command) {
    let at = first_positional(args, command);
    if let Some((host, port)) = args.get(at).and_then(|arg| split_port(arg.to_str()?)) {
        let parts = [host.into(), port.into()];
        args.splice(at..=at, parts);
    }
}

/// Replaces `--peers A B` by `--peers A,B`, which is the form that the parser takes.
///
/// In `peer --peers A B C` no other argument is the peer's own address, so `C` is. It then stays an
/// argument of its own.
pub(super) fn join_peers(args: &mut Vec<OsString>, command: &Command) {
    let Some(option) = args.iter().position(|arg| arg == "--peers") else { return };
    let first = option + 1;
    let mut further = args.iter().skip(first + 1).take_while(|arg| is_peer_address(arg)).count();

    // `further` counts the addresses after the first. The last one is not joined if the command
    // line has no own address without them.
    if further > 0 {
        let mut other_args = args.clone();
        other_args.drain(first + 1..=first + further);
        let has_own_address = first_positional(&other_args, command) < other_args.len();
        if !has_own_address {
            further -= 1;
        }
    }

    for _ in 0..further {
        let next = args.remove(first + 1);
        let parts = [&args[first], &next]
            .map(|part| part.to_string_lossy().trim_end_matches(',').to_owned());
        args[first] = parts.join(",").into();
    }
}

/// Whether an argument is `IP:PORT` or `NAME:PORT`. A comma may follow.
fn is_peer_address(arg: &OsString) -> bool {
    arg.to_str().is_some_and(|text| Addr::listed(text.trim_end_matches(',')).is_ok())
}

/// Replaces `--port PORT` or `--port=PORT` by the first two arguments `127.0.0.1 PORT`.
pub(super) fn expand_port_option(args: &mut Vec<OsString>) -> Result<(), ExitReason> {
    let Some(at) = args.iter().position(|arg| arg == "--port" || joined_port(arg).is_some()) else {
        return Ok(());
    };
    if begins_with_ip(args) {
        return Err(ExitReason::usage("--port stands for IP and PORT; leave out one or the other"));
    }

    let has_value = args.get(at + 1).is_some_and(|next| !next.to_string_lossy().starts_with('-'));
    let option = args.remove(at);
    let port = match joined_port(&option) {
        Some(port) => port,
        None if has_value => args.remove(at),
        None => return Err(ExitReason::usage("--port needs a number, as in --port 9001")),
    };

    args.splice(1..1, ["127.0.0.1".into(), port]);
    Ok(())
}

/// The value in an argument `--port=PORT`.
fn joined_port(arg: &OsString) -> Option<OsString> {
    Some(arg.to_str()?.strip_prefix("--port=")?.into())
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::programs::config::{AttachArgs, PeerArgs};

    #[test]
    fn the_options_of_a_command_may_stand_before_it() {
        let parse = |line: &str| {
            let mut args: Vec<_> = format!("peer {line}").split(' ').map(OsString::from).collect();
            command_first(&mut args, &AttachArgs::command());
            format!("{:?}", AttachArgs::try_parse_from(args).unwrap())
        };
        for (options, command, arguments) in [
            ("--fenced --wait 1s", "lock", "name -- true"),
            ("--versions --json", "get", "links"),
            ("--text --ttl 1h --copies=1", "put", "k -5"),
            ("--topic put", "publish", "-- --json"),
            ("--http-token-file set", "tag", "set a=b"),
        ] {
            assert_eq!(
                parse(&format!("--attach a:1 {options} {command} {arguments}")),
                parse(&format!("{command} {options} --attach=a:1 {arguments}"))
            );
        }
    }

    #[test]
    fn ordinary_spellings_become_the_usual_ones() {
        for (given, usual) in [
            ("127.0.0.1:6000 config.txt", "127.0.0.1 6000 config.txt"),
            ("[::1]:6000 config.txt", "[::1] 6000 config.txt"),
            ("::1:6000 1 config.txt", "::1:6000 1 config.txt"),
            (
                "localhost:1 --peers a:1, b:2 c:3 --http d:4",
                "localhost 1 --peers a:1,b:2,c:3 --http d:4",
            ),
            (
                "--ephemeral --http 127.0.0.1:1 --links=3 --console 127.0.0.1:2 c",
                "--ephemeral --http 127.0.0.1:1 --links=3 --console 127.0.0.1 2 c",
            ),
            ("--peers a:1 127.0.0.1:2", "--peers a:1 127.0.0.1 2"),
            ("--peers a:1 b:2 127.0.0.1:3 --http d:4", "--peers a:1,b:2 127.0.0.1 3 --http d:4"),
            (
                "--peers a:1 127.0.0.1:2 --ephemeral 127.0.0.1:3",
                "--peers a:1,127.0.0.1:2 --ephemeral 127.0.0.1 3",
            ),
            ("--peers a:1 127.0.0.1 6000", "--peers a:1 127.0.0.1 6000"),
        ] {
            let words =
                |line| format!("peer {line}").split(' ').map(OsString::from).collect::<Vec<_>>();
            let mut args = words(given);
            join_peers(&mut args, &PeerArgs::command());
            split_address(&mut args, &PeerArgs::command());
            assert_eq!(args, words(usual));
        }
    }
}
