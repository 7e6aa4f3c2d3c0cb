//! Sockets and interfaces.

use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use nix::errno::Errno;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use tokio::net::{TcpSocket, TcpStream};

use crate::os::{AddressFlags, InterfaceAddress};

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

/// The addresses of this machine, without those that another machine has too. Empty if a sandbox on
/// Linux forbids AF_NETLINK.
///
/// No library has both the flags and the aliases. netdev has the flags, but lists an address of
/// `eth0:1` under `eth0`. It also reads files for each interface, which blocks the caller for long.
pub(crate) fn interface_addresses() -> Vec<InterfaceAddress> {
    // The flags of `if_inet6`, as `linux/if_addr.h` defines them.
    const TEMPORARY: u32 = 0x01;
    const DUPLICATE: u32 = 0x08;
    const DEPRECATED: u32 = 0x20;
    const TENTATIVE: u32 = 0x40;

    let Ok(entries) = getifaddrs() else { return Vec::new() };
    let table = std::fs::read_to_string("/proc/self/net/if_inet6").unwrap_or_default();
    let rows: Vec<Ipv6Row> = table.lines().filter_map(Ipv6Row::parse).collect();

    let addresses = entries.filter_map(|entry| {
        let address = entry.address?;
        let ip = match address.as_sockaddr_in() {
            Some(v4) => IpAddr::from(v4.ip()),
            None => IpAddr::from(address.as_sockaddr_in6()?.ip()),
        };

        let row = rows.iter().find(|row| row.ip == ip && row.interface == entry.interface_name);
        let has = |flag| row.is_some_and(|row| row.flags & flag != 0);
        if has(DUPLICATE) {
            return None;
        }

        Some(InterfaceAddress {
            interface: entry.interface_name,
            ip,
            is_up: entry.flags.contains(InterfaceFlags::IFF_UP),
            is_on_loopback: entry.flags.contains(InterfaceFlags::IFF_LOOPBACK),
            flags: AddressFlags {
                is_tentative: has(TENTATIVE),
                lacks_cable: !entry.flags.contains(InterfaceFlags::IFF_RUNNING),
                is_temporary: has(TEMPORARY),
                is_deprecated: has(DEPRECATED),
            },
        })
    });
    addresses.collect()
}

/// A line of Linux's table `if_inet6`.
struct Ipv6Row<'a> {
    ip: Ipv6Addr,
    flags: u32,
    interface: &'a str,
}

impl<'a> Ipv6Row<'a> {
    /// The address is the first field, the flags are the fifth, and the interface is the sixth.
    fn parse(line: &'a str) -> Option<Self> {
        let mut fields = line.split_whitespace();
        let ip = u128::from_str_radix(fields.next()?, 16).ok()?.into();
        let flags = u32::from_str_radix(fields.nth(3)?, 16).ok()?;
        Some(Self { ip, flags, interface: fields.next()? })
    }
}
