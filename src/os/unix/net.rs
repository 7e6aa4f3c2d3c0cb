//! Sockets and interfaces.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use nix::errno::Errno;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use tokio::net::{TcpSocket, TcpStream};

use crate::os::{InterfaceAddress, OwnIpv6};

/// Time after which a pending connect to this machine counts as refused. None if the system reports
/// a refusal at once.
pub(crate) const LOCAL_REFUSAL_TIME: Option<Duration> = None;

/// Lets a restarted node bind its port while connections of its previous run are still closing. A
/// second listener at the same address is still refused.
pub(crate) fn allow_rebinding(socket: &TcpSocket) -> io::Result<()> {
    socket.set_reuseaddr(true)
}

/// Delays TCP ACKs, so that they are piggybacked on data. Only Linux has that option.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub(crate) fn delay_acks(socket: &TcpSocket) {
    // A failure is ignored: the option only saves packets.
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(socket).set_tcp_quickack(false);
}

/// Ends a connection whose other side has acknowledged nothing for this time. Linux would
/// retransmit for 15 minutes, and only it has that option. None lifts the limit.
///
/// The option also ends a connection whose other side is there, but whose buffer has been full for
/// that time.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub(crate) fn limit_unacknowledged(stream: &TcpStream, time: Option<Duration>) {
    // After a failure the system's own limit applies.
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(stream).set_tcp_user_timeout(time);
}

/// As [`limit_unacknowledged`], but the limit is off while the other side reads nothing. The caller
/// has to repeat this call well within the time. The limit is also off if the kernel does not
/// report pauses, as in some sandboxes.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub(crate) fn limit_retransmission(stream: &TcpStream, time: Duration) {
    #[cfg(target_os = "linux")]
    {
        let is_reading = super::tcp_state::is_paused(stream) == Some(false);
        limit_unacknowledged(stream, is_reading.then_some(time));
    }
}

/// Bounds the bytes that wait in the system for the other side to read. Linux would take megabytes
/// for each connection, and then drop the packets of all. Other systems have small buffers.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub(crate) fn limit_unsent(stream: &TcpStream, bytes: u32) {
    // After a failure the system's own limit applies.
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(stream).set_tcp_notsent_lowat(bytes);
}

/// Whether a connect has failed with EHOSTDOWN, which has no `ErrorKind`.
pub(crate) fn is_host_down(error: &io::Error) -> bool {
    error.raw_os_error() == Some(Errno::EHOSTDOWN as i32)
}

/// Whether the lookup of a name has failed because no name server has answered (EAI_AGAIN).
pub(crate) fn is_lookup_temporary(error: &io::Error) -> bool {
    // The error has only the text of the code. musl's text differs from that of glibc and macOS.
    let text = error.to_string();
    text.ends_with("Temporary failure in name resolution") || text.ends_with("Try again")
}

/// The addresses of the interfaces that are up.
///
/// # Errors
///
/// On Linux, if a sandbox forbids AF_NETLINK.
pub(crate) fn interface_addresses() -> io::Result<Vec<InterfaceAddress>> {
    let up = getifaddrs()?.filter(|interface| interface.flags.contains(InterfaceFlags::IFF_UP));

    let addresses = up.filter_map(|interface| {
        let address = interface.address?;
        let ip = match address.as_sockaddr_in() {
            Some(v4) => IpAddr::from(v4.ip()),
            None => IpAddr::from(address.as_sockaddr_in6()?.ip()),
        };
        let is_on_loopback = interface.flags.contains(InterfaceFlags::IFF_LOOPBACK);
        Some(InterfaceAddress { interface: interface.interface_name, ip, is_on_loopback })
    });
    Ok(addresses.collect())
}

/// The IPv6 addresses of this machine that can be used. Only Linux has this list.
pub(crate) fn ipv6_addresses() -> Vec<OwnIpv6> {
    let text = std::fs::read_to_string("/proc/self/net/if_inet6").unwrap_or_default();
    text.lines().filter_map(parse_ipv6_address).collect()
}

/// Parses a line of `if_inet6`. None if its address cannot be used.
fn parse_ipv6_address(line: &str) -> Option<OwnIpv6> {
    const TEMPORARY: u32 = 0x01;
    const DEPRECATED: u32 = 0x20;
    /// A duplicate was found, or the check for one is under way.
    const UNUSABLE: u32 = 0x08 | 0x40;

    // The address is the first field, and the flags are the fifth. Both are hexadecimal.
    let mut fields = line.split_whitespace();
    let ip = u128::from_str_radix(fields.next()?, 16).ok()?;
    let flags = u32::from_str_radix(fields.nth(3)?, 16).ok()?;
    if flags & UNUSABLE != 0 {
        return None;
    }

    Some(OwnIpv6 {
        ip: ip.into(),
        is_temporary: flags & TEMPORARY != 0,
        is_deprecated: flags & DEPRECATED != 0,
    })
}
