//! The addresses of this machine, and its routes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use crate::os::{self, InterfaceAddress};

/// The addresses that work now.
pub(crate) fn working() -> impl Iterator<Item = InterfaceAddress> {
    os::interface_addresses().into_iter().filter(|own| own.is_up && !own.flags.is_tentative)
}

/// The addresses at which other machines may reach this one now.
pub(crate) fn addresses() -> Vec<IpAddr> {
    working().filter(is_outer).map(|own| own.ip).collect()
}

/// Whether an address is meant for other machines. An IPv6 link-local one is not, because every
/// interface has one.
pub(crate) fn is_outer(own: &InterfaceAddress) -> bool {
    own.is_up && !own.is_on_loopback && !needs_zone(own.ip)
}

/// Whether other machines would need the name of an interface to dial this address.
pub(crate) fn needs_zone(ip: IpAddr) -> bool {
    ip.is_ipv6() && is_link_local(ip)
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

/// The address from which this machine would connect to `to`. None without a route, or without an
/// address for that route. No packet is sent.
pub(crate) fn source_for(to: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };

    // Connecting a UDP socket only makes the kernel choose the route and the source address.
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(to).ok()?;
    let source = socket.local_addr().ok()?.ip();

    // A route may come before its address. The kernel then takes one that `to` cannot answer.
    let stays_here = source.is_loopback() && !to.ip().is_loopback();
    let is_useless = stays_here || needs_zone(source) || source.is_unspecified();
    (!is_useless).then_some(source)
}

/// Whether this machine has an address. Its interface may be down.
pub(crate) fn is_own(ip: IpAddr) -> bool {
    let is_it = |own: &InterfaceAddress| own.ip == ip && !own.flags.is_tentative;
    ip.is_loopback() || os::interface_addresses().iter().any(is_it)
}
