//! The service manager that has started this process, which is systemd.

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

/// Sends lines such as `READY=1` in one message. Does nothing without `NOTIFY_SOCKET`.
///
/// `sd_notify::notify` takes each name for a path. With an abstract socket it would send nothing,
/// and the watchdog would kill the node.
pub(crate) fn notify(lines: &[&str]) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return };
    let message = lines.join("\n") + "\n";

    // If this fails, the node continues all the same.
    let _ = send(&message, &socket);
}

fn send(message: &str, socket: &OsStr) -> io::Result<usize> {
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address_of(socket)?)
}

/// A name that begins with `@` is in Linux's abstract namespace.
fn address_of(socket: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = socket.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(socket)
}

/// The time without `WATCHDOG=1` after which the manager kills this process.
pub(crate) fn watchdog_period() -> Option<Duration> {
    sd_notify::watchdog_enabled()
}
