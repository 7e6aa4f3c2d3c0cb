//! Notices the data that a node has left at another address.
//!
//! A node's directory is named after its IP address. It is not taken over, because it may belong to
//! another node of this machine that is only stopped.

use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use tokio::net::TcpSocket;

use super::exit_reason::ExitReason;
use crate::node::NodeLog;
use crate::os;
use crate::proto::base::address::Addr;
use crate::proto::machine::config::PeerConfig;
use crate::proto::machine::event::Severity;
use crate::storage::{LineageFile, has_unused_keys};

/// A directory of a node with the same port and another IP address, at which nothing listens.
struct Former {
    dir: PathBuf,
    address: SocketAddr,
    /// Whether this machine no longer has that IP address.
    has_left: bool,
}

/// Fails if a peer without seeds would begin an empty store in `dir`, beside the one that it had at
/// an IP address which has left the machine.
pub(super) fn check_former_store(
    dir: &Path,
    listen: SocketAddr,
    config: &PeerConfig,
) -> Result<(), ExitReason> {
    let mut candidates = formers(dir, "peer", listen).into_iter().rev();
    let Some(former) = candidates.find(|former| is_only_copy(former, config)) else {
        return Ok(());
    };

    Err(ExitReason::running(format!(
        "{} has the data of another address, which this machine no longer has; if it is this peer's, run {} and start it again; otherwise move it out of --data-dir",
        former.dir.display(),
        move_commands(&former.dir, dir),
    )))
}

/// Whether a directory has keys that were this peer's, and that no contact can send it.
fn is_only_copy(former: &Former, config: &PeerConfig) -> bool {
    if config.network.has_seeds() || !former.has_left {
        return false;
    }

    // Machines may share a folder. A directory whose peer has known this address is a neighbour's,
    // unless both advertise it.
    let Ok(members) = LineageFile::members(former.dir.as_path()) else { return false };
    let old_address = Addr::from(former.address);
    let is_of_neighbour = members.contains(&config.me) && members.contains(&old_address);

    // A host name may be this peer's own.
    let was_alone = members.len() <= 1;
    let names_other = config.membership.contacts().iter().any(|contact| {
        let is_own = [config.me, old_address].contains(contact);
        !(is_own || (contact.is_of_name() && was_alone))
    });

    !is_of_neighbour && !names_other && has_unused_keys(&former.dir)
}

/// Warns if `dir` has no data yet, and the same program has a directory for this port and another
/// address. The warning has the commands that put that directory in place of `dir`.
pub(super) fn warn_of_former(dir: &Path, program: &str, listen: SocketAddr, log: &NodeLog) {
    let Some(former) = former(dir, program, listen) else { return };

    let advice = format!(
        "this {program} starts without that data and identity; if they are its own, stop it, run {} && {} and start it again",
        move_aside(dir),
        os::move_command(&former, dir),
    );
    let keys = vec![("dir", former.display().to_string()), ("advice", advice)];
    log.note(Severity::Warn, "data of another address", keys);
}

/// The commands that put `former` in place of `dir`, which need not exist.
fn move_commands(former: &Path, dir: &Path) -> String {
    let move_back = os::move_command(former, dir);
    if dir.exists() { format!("{} && {move_back}", move_aside(dir)) } else { move_back }
}

fn move_aside(dir: &Path) -> String {
    let name = dir.file_name().unwrap_or_default().display();
    os::move_command(dir, &dir.with_file_name(format!("unused-{name}")))
}

/// Finds the data directory that this node has most likely used at an earlier IP address. None if
/// its present directory `dir` has data.
pub(super) fn former(dir: &Path, program: &str, listen: SocketAddr) -> Option<PathBuf> {
    formers(dir, program, listen).pop().map(|former| former.dir)
}

/// The directories `PROGRAM-IP-PORT` beside `dir` that have this node's port, and whose node does
/// not listen. The most recently changed one is the last. There are none if `dir` has data.
fn formers(dir: &Path, program: &str, listen: SocketAddr) -> Vec<Former> {
    let Some(Ok(entries)) = dir.parent().map(fs::read_dir) else { return Vec::new() };
    if has_database(dir) {
        return Vec::new();
    }

    let prefix = format!("{program}-");
    let suffix = format!("-{}", listen.port());
    let stopped = entries.flatten().filter(|entry| entry.path() != dir).filter_map(|entry| {
        let name = entry.file_name();
        let ip = name.to_str()?.strip_prefix(&prefix)?.strip_suffix(&suffix)?;
        // Windows has underscores in place of colons.
        let ip: IpAddr = ip.replace('_', ":").parse().ok()?;
        let address = SocketAddr::new(ip, listen.port());

        // A directory is another node's if that node is listening. It cannot be if it or this node
        // listens on all addresses, because the two could not share the port.
        let may_run = !ip.is_unspecified() && !listen.ip().is_unspecified();
        if may_run && bind_error(address) == Some(ErrorKind::AddrInUse) {
            return None;
        }

        let has_left = bind_error((ip, 0).into()) == Some(ErrorKind::AddrNotAvailable);
        let modified = entry.metadata().ok()?.modified().ok()?;
        Some((modified, Former { dir: entry.path(), address, has_left }))
    });

    let mut stopped: Vec<_> = stopped.collect();
    stopped.sort_by_key(|(modified, former)| (*modified, former.address));
    stopped.into_iter().map(|(_, former)| former).collect()
}

/// Whether a node has run in `dir`. The directory alone does not show that, because
/// `--print-identity` makes one without a database.
fn has_database(dir: &Path) -> bool {
    let Ok(files) = fs::read_dir(dir) else { return false };
    files.flatten().any(|file| file.path().extension().is_some_and(|ending| ending == "redb"))
}

/// Why this process cannot listen at an address. None if it can.
fn bind_error(at: SocketAddr) -> Option<ErrorKind> {
    let socket = if at.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
    let bound =
        socket.and_then(|socket| os::allow_rebinding(&socket).and_then(|()| socket.bind(at)));
    bound.err().map(|error| error.kind())
}
