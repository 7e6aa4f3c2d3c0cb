//! The addresses of this machine.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use crate::os;

/// The addresses at which other machines may reach this one. An IPv6 link-local address is left
/// out, because every interface has one. Empty if the system does not list its interfaces.
pub(crate) fn addresses() -> Vec<IpAddr> {
    let all = os::interface_addresses().unwrap_or_default().into_iter();
    let outer = all.filter(|own| !own.is_on_loopback).map(|own| own.ip);
    outer.filter(|ip| ip.is_ipv4() || !is_link_local(*ip)).collect()
}

/// Whether an address is valid on one link only, as those in 169.254.0.0/16 and fe80::/10 are.
pub(crate) fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

/// Whether this machine is known to have a network. Without that knowledge a missing route proves
/// nothing about another process.
pub(crate) fn has_network() -> bool {
    !addresses().is_empty()
}

/// The address from which this machine would connect to `to`. None without a route. No packet is
/// sent.
pub(crate) fn source_for(to: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };

    // Connecting a UDP socket only makes the kernel choose the route and the source address.
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(to).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Whether an address is one of this machine.
pub(crate) fn is_own(at: SocketAddr) -> bool {
    // Neither of the last two checks is enough alone. A second IPv4 address in one subnet is never
    // the source, and a sandbox may forbid listing the addresses.
    at.ip().is_loopback() || source_for(at) == Some(at.ip()) || addresses().contains(&at.ip())
}
