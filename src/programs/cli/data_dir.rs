//! Notices the data that a node has left at another address.
//!
//! A node's directory is named after its IP address. It is not taken over, because it may belong to
//! another node of this machine that is only stopped.

use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use tokio::net::TcpSocket;

use crate::node::NodeLog;
use crate::os;
use crate::proto::machine::event::Severity;

/// Warns if `dir` has no data yet, and the same program has a directory for this port and another
/// address. The warning has the commands that put that directory in place of `dir`.
pub(super) fn warn_of_former(dir: &Path, program: &str, listen: SocketAddr, log: &NodeLog) {
    let Some(former) = former(dir, program, listen) else { return };

    let name = dir.file_name().unwrap_or_default().display();
    let move_aside = os::move_command(dir, &dir.with_file_name(format!("unused-{name}")));
    let move_back = os::move_command(&former, dir);
    let advice = format!(
        "this {program} starts without that data and identity; if they are its own, stop it, run {move_aside} && {move_back} and start it again"
    );

    let keys = vec![("dir", former.display().to_string()), ("advice", advice)];
    log.note(Severity::Warn, "data of another address", keys);
}

/// Finds the data directory that this node may have used at an earlier IP address, so that a
/// warning can name it. None if its present directory `dir` has data.
///
/// The candidates are the directories `PROGRAM-IP-PORT` beside `dir` that have this node's port,
/// and whose node does not run. The most recently changed one is returned.
pub(super) fn former(dir: &Path, program: &str, listen: SocketAddr) -> Option<PathBuf> {
    if has_database(dir) {
        return None;
    }

    let prefix = format!("{program}-");
    let suffix = format!("-{}", listen.port());
    let entries = fs::read_dir(dir.parent()?).ok()?.flatten();
    let stopped = entries.filter(|entry| entry.path() != dir).filter_map(|entry| {
        let name = entry.file_name();
        let ip = name.to_str()?.strip_prefix(&prefix)?.strip_suffix(&suffix)?;
        // Windows has underscores in place of colons.
        let ip: IpAddr = ip.replace('_', ":").parse().ok()?;

        // A directory is another node's if that node is listening. It cannot be if it or this node
        // listens on all addresses, because the two could not share the port.
        let may_run = !ip.is_unspecified() && !listen.ip().is_unspecified();
        if may_run && is_in_use((ip, listen.port()).into()) {
            return None;
        }

        let modified = entry.metadata().ok()?.modified().ok()?;
        Some((modified, entry.path()))
    });
    stopped.max().map(|(_, dir)| dir)
}

/// Whether a node has run in `dir`. The directory alone does not show that, because
/// `--print-identity` makes one without a database.
fn has_database(dir: &Path) -> bool {
    let Ok(files) = fs::read_dir(dir) else { return false };
    files.flatten().any(|file| file.path().extension().is_some_and(|ending| ending == "redb"))
}

/// Whether a process of this machine listens at an address.
fn is_in_use(at: SocketAddr) -> bool {
    let socket = if at.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
    let bound =
        socket.and_then(|socket| os::allow_rebinding(&socket).and_then(|()| socket.bind(at)));
    bound.is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
}
