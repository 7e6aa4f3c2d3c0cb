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

/// Warns if `dir` has no data yet, and the same program has a directory for this port and another address.
pub(super) fn warn_of_former(dir: &Path, program: &str, listen: SocketAddr, log: &NodeLog) {
    let Some(former) = former(dir, program, listen) else { return };
    let name = dir.file_name().unwrap_or_default().display();
    let aside = os::move_command(dir, &dir.with_file_name(format!("unused-{name}")));
    let back = os::move_command(&former, dir);
    let advice = format!(
        "this {program} starts without that data and identity; if they are its own, stop it, run {aside} && {back} and start it again"
    );
    let keys = vec![("dir", former.display().to_string()), ("advice", advice)];
    log.note(Severity::Warn, "data of another address", keys);
}

/// The most recently changed of those directories whose node does not run.
pub(super) fn former(dir: &Path, program: &str, listen: SocketAddr) -> Option<PathBuf> {
    // `--print-identity` makes a directory without a database.
    let is_database =
        |file: fs::DirEntry| file.path().extension().is_some_and(|ending| ending == "redb");
    let has_data = fs::read_dir(dir).into_iter().flatten().flatten().any(is_database);
    if has_data {
        return None;
    }
    let (start, end) = (format!("{program}-"), format!("-{}", listen.port()));
    let all = fs::read_dir(dir.parent()?).ok()?.flatten();
    let stopped = all.filter(|entry| entry.path() != dir).filter_map(|entry| {
        let name = entry.file_name();
        let ip = name.to_str()?.strip_prefix(&start)?.strip_suffix(&end)?;
        // Windows has underscores in place of colons.
        let ip: IpAddr = ip.replace('_', ":").parse().ok()?;
        // A listener on all addresses excludes any other at its port.
        let may_run = !ip.is_unspecified() && !listen.ip().is_unspecified();
        let runs = may_run && is_in_use((ip, listen.port()).into());
        (!runs).then_some((entry.metadata().ok()?.modified().ok()?, entry.path()))
    });
    stopped.max().map(|(_, dir)| dir)
}

/// Whether a process of this machine listens at an address.
fn is_in_use(at: SocketAddr) -> bool {
    let socket = if at.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
    let bound =
        socket.and_then(|socket| os::allow_rebinding(&socket).and_then(|()| socket.bind(at)));
    bound.is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
}
