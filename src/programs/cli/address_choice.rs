//! Chooses one address from those that DNS, the routes and the interfaces offer at this moment.
//! `own_address` decides when a node chooses.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::net::interfaces::{self, is_link_local, needs_zone, source_for};
use crate::net::names::look_up;
use crate::os::{self, InterfaceAddress};
use crate::programs::config::advertise::Range;
use crate::proto::base::address::Addr;

/// Longest wait for the addresses of all other nodes in one attempt.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// An address that only a default route leads to (RFC 5737). No packet is sent to it.
const ANYWHERE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1)), 9);

/// Whether this machine has an address, and still uses it. It keeps a deprecated one for hours
/// after its network has got another prefix.
pub(super) fn is_of_machine(ip: IpAddr) -> bool {
    is_in_use(ip, &os::interface_addresses())
}

/// As [`is_of_machine`]. `all` has each address of this machine.
fn is_in_use(ip: IpAddr, all: &[InterfaceAddress]) -> bool {
    let mut entries = all.iter().filter(|own| own.ip == ip);
    !ip.is_loopback() && entries.any(|own| !own.flags.is_tentative && !own.flags.is_deprecated)
}

/// The addresses that show which families this machine has. A tentative one shows that too.
pub(super) fn signs_of_families() -> Vec<IpAddr> {
    os::interface_addresses().into_iter().filter(interfaces::is_outer).map(|own| own.ip).collect()
}

/// Whether this machine has an IPv6 address, and no default route over IPv4. A link-local address
/// does not count as the source of such a route.
pub(super) fn is_ipv6_machine() -> bool {
    let has_ipv6 = signs_of_families().iter().any(IpAddr::is_ipv6);
    has_ipv6 && source_for(ANYWHERE).is_none_or(is_link_local)
}

/// Whether a process that listens on `listen` can be reached at an address of this kind.
fn is_usable(ip: IpAddr, listen: IpAddr) -> bool {
    let is_family_served = ip.is_ipv4() || listen.is_ipv6();
    is_family_served && !needs_zone(ip) && !ip.is_unspecified() && !ip.is_multicast()
}

/// The addresses that a listener on `listen` could advertise once the system has checked them.
/// One without a cable may never be checked, as that of an empty bridge.
pub(super) fn tentative(listen: IpAddr) -> impl Iterator<Item = InterfaceAddress> {
    let all = os::interface_addresses().into_iter().filter(|own| !own.flags.lacks_cable);
    all.filter(move |own| own.flags.is_tentative && is_usable(own.ip, listen))
}

/// Resolves a name to the address that this process should advertise.
pub(super) async fn of_name(name: &str, listen: IpAddr) -> io::Result<IpAddr> {
    let found = lookup_host((name, ANYWHERE.port())).await?;
    let usable = found.filter(|at| is_usable(at.ip().to_canonical(), listen));

    // The address of the listener comes first, and loopback last. One name may stand for several
    // containers, so among the others an address of this machine comes first.
    let best = usable
        .min_by_key(|at| (at.ip() != listen, at.ip().is_loopback(), !interfaces::is_own(at.ip())));
    match best {
        Some(at) => Ok(at.ip().to_canonical()),
        None => Err(io::Error::other(format!(
            "it has none for a listener on {listen}, which takes only IPv4"
        ))),
    }
}

/// The addresses of this machine in `range` at which a listener on `listen` can be reached.
pub(super) fn in_range(range: &Range, listen: IpAddr) -> Vec<IpAddr> {
    let matching = interfaces::working().filter(|own| range.contains(own));
    matching.map(|own| own.ip).filter(|ip| is_usable(*ip, listen)).collect()
}

/// Chooses an address in `range`. Of several, it prefers the one from which this machine reaches
/// `contacts`. `port` is the advertised port. None if no address matches.
pub(super) async fn of_range(
    range: &Range,
    listen: IpAddr,
    port: u16,
    contacts: &[Addr],
) -> Option<IpAddr> {
    let matching = in_range(range, listen);
    if matching.len() <= 1 {
        return matching.first().copied();
    }

    let all = os::interface_addresses();
    let routes = Routes::to(contacts, port).await;
    let sources: Vec<IpAddr> = routes.sources.iter().map(|ip| lasting(*ip, &all)).collect();

    matching.into_iter().min_by_key(|ip| {
        let is_passing = !is_in_use(*ip, &all) || lasting(*ip, &all) != *ip;
        let place = sources.iter().position(|source| source == ip).unwrap_or(usize::MAX);
        (*ip != listen, is_passing, place, ip.is_ipv6())
    })
}

/// Chooses the address for `--advertise auto`: the one from which this machine would reach
/// `contacts`. `given` is the IP of the arguments, `listen` the one that is bound, and `port` the
/// advertised port. None if no address can be chosen yet.
pub(super) async fn of_routes(
    given: IpAddr,
    listen: IpAddr,
    port: u16,
    contacts: &[Addr],
) -> Option<IpAddr> {
    let routes = Routes::to(contacts, port).await;

    // The others may reach a machine with both families only over IPv4, even if their own names
    // have only IPv6 addresses. So IPv4 comes first there. If it fails, a peer moves.
    let are_all_names = contacts.iter().all(Addr::is_of_name);
    let prefers_ipv4 =
        given.is_ipv4() && are_all_names && !routes.lists_itself && !is_ipv6_machine();
    let preferred = if prefers_ipv4 { routes.clone().choose(given, given) } else { None };

    let chosen = preferred.or_else(|| routes.choose(given, listen))?;
    Some(lasting(chosen, &os::interface_addresses()))
}

/// The addresses from which this machine reaches other machines, one for each of the `partners`.
pub(super) fn sources_for(partners: &[IpAddr], listen: IpAddr) -> Vec<IpAddr> {
    let all = os::interface_addresses();
    let sources = partners.iter().filter_map(|ip| source_for((*ip, ANYWHERE.port()).into()));
    let lasting = sources.map(|source| lasting(source, &all));
    lasting.filter(|ip| is_usable(*ip, listen) && is_in_use(*ip, &all)).collect()
}

/// The address that is most frequent in `sources`, if it is more frequent than `present`. So a
/// machine that reaches its partners from several addresses does not alternate between them.
pub(super) fn better_source(sources: &[IpAddr], present: IpAddr) -> Option<IpAddr> {
    let count = |ip: IpAddr| sources.iter().filter(|source| **source == ip).count();
    let best = sources.iter().copied().max_by_key(|ip| count(*ip))?;
    (count(best) > count(present)).then_some(best)
}

/// Replaces a temporary IPv6 address (RFC 8981), which ends within days, by a lasting one of its
/// subnet. Any other address stays. `all` has each address of this machine.
fn lasting(ip: IpAddr, all: &[InterfaceAddress]) -> IpAddr {
    let is_temporary = all.iter().any(|own| own.ip == ip && own.flags.is_temporary);
    if !is_temporary {
        return ip;
    }

    let subnet = Range::Subnet { ip, bits: 64 };
    let mut lasting = all.iter().filter(|own| subnet.contains(own) && !own.flags.is_temporary);
    lasting.find(|own| is_in_use(own.ip, all)).map_or(ip, |own| own.ip)
}

/// The addresses from which this machine connects.
#[derive(Clone)]
struct Routes {
    /// The source addresses of the routes to the listed nodes.
    sources: Vec<IpAddr>,
    /// Whether each listed node has an address and a route.
    reaches_all: bool,
    /// Whether a listed node is known to have an IPv6 address.
    lists_ipv6: bool,
    /// Whether this node is one of the listed ones.
    lists_itself: bool,
    /// The addresses of the interfaces.
    of_interfaces: Vec<IpAddr>,
    /// The source address of the default route.
    of_default_route: Option<IpAddr>,
}

impl Routes {
    /// Looks up the routes to the listed nodes. `port` is the advertised port.
    async fn to(contacts: &[Addr], port: u16) -> Self {
        // Names that are not resolved in time are left out.
        let mut targets: Vec<SocketAddr> = contacts.iter().filter_map(Addr::socket).collect();
        let mut unresolved = contacts.len() - targets.len();
        let resolve = async {
            for name in contacts.iter().filter(|contact| contact.is_of_name()) {
                if let Ok(found) = look_up(*name).await {
                    targets.extend(found);
                    unresolved -= 1;
                }
            }
        };
        let _ = timeout(LOOKUP_TIMEOUT, resolve).await;

        let lists_ipv6 = targets.iter().any(|to| to.is_ipv6() && !to.ip().is_loopback());

        // If this process is among the contacts, the others know it by that address, so that is
        // preferred. Next come the local addresses of the routes to the other contacts.
        let (itself, others): (Vec<_>, Vec<_>) =
            targets.into_iter().partition(|to| to.port() == port && interfaces::is_own(to.ip()));
        let routed: Vec<_> = others.iter().filter_map(|to| source_for(*to)).collect();
        Self {
            reaches_all: unresolved == 0 && routed.len() == others.len(),
            sources: itself.iter().map(SocketAddr::ip).chain(routed).collect(),
            lists_ipv6,
            lists_itself: !itself.is_empty(),
            of_interfaces: interfaces::addresses(),
            of_default_route: source_for(ANYWHERE),
        }
    }

    /// Chooses the address to advertise. None means that the caller has to wait for a route.
    /// `given` is the IP of the arguments, and `listen` the one that is bound.
    fn choose(mut self, given: IpAddr, listen: IpAddr) -> Option<IpAddr> {
        // The route to another machine is the best choice.
        self.sources.retain(|ip| is_usable(*ip, listen));
        if let Some(source) = self.sources.iter().find(|ip| !ip.is_loopback()) {
            return Some(*source);
        }

        // The rest is a guess. A node on `0.0.0.0` guesses IPv4, unless its list speaks against it.
        let has_ipv4 = self.of_interfaces.iter().any(IpAddr::is_ipv4);
        let guessed_listener = if has_ipv4 && !self.lists_ipv6 { given } else { listen };
        self.of_interfaces.retain(|ip| is_usable(*ip, guessed_listener));

        // If each listed node has a route, no better one will come. Loopback is the last resort.
        let only_address =
            if self.of_interfaces.len() == 1 { self.of_interfaces.first().copied() } else { None };
        if self.reaches_all {
            return self.of_default_route.or(only_address).or(self.sources.first().copied());
        }

        // A route may still come, as during a boot with only the bridge of Docker up. So no address
        // is chosen, unless the machine has a default route and no second address.
        if self.of_default_route.is_some() { only_address } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::os::AddressFlags;

    fn ips(text: &str) -> Vec<IpAddr> {
        text.split_whitespace().map(|ip| ip.parse().unwrap()).collect()
    }

    #[test]
    fn auto_prefers_a_lasting_ipv6_address() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let all = [("fe80::1", false), ("fd01::1", false), ("fd00::a", true), ("fd00::1", false)];
        let all = [&all[..], &[("fd00::2", false), ("fd02::a", true)]].concat();
        let all: Vec<_> = all
            .into_iter()
            .map(|(text, is_temporary)| InterfaceAddress {
                interface: "eth0".to_owned(),
                ip: ip(text),
                is_up: true,
                is_on_loopback: false,
                flags: AddressFlags { is_temporary, ..AddressFlags::default() },
            })
            .collect();
        for (chosen, expected) in
            [("fd00::a", "fd00::1"), ("fd00::2", "fd00::2"), ("fd02::a", "fd02::a")]
        {
            assert_eq!(lasting(ip(chosen), &all), ip(expected));
        }
    }

    #[test]
    fn auto_prefers_the_route_to_other_nodes_and_does_not_guess() {
        let two = "10.0.0.2 10.1.0.2";
        for (listen, sources, reaches_all, own, default, expected) in [
            ("0.0.0.0", "127.0.0.1 10.1.0.2", false, two, "10.0.0.2", "10.1.0.2"),
            ("::", "fd00::2", true, "10.0.0.2 fd00::2", "10.0.0.2", "fd00::2"),
            ("0.0.0.0", "fd00::2", true, two, "10.1.0.2", "10.1.0.2"),
            ("0.0.0.0", "127.0.0.1", true, "10.0.0.2", "", "10.0.0.2"),
            ("0.0.0.0", "127.0.0.1", true, "", "", "127.0.0.1"),
            ("0.0.0.0", "", false, "10.0.0.2 fd00::2", "10.0.0.2", "10.0.0.2"),
            ("0.0.0.0", "", false, two, "10.0.0.2", ""),
            // Only the bridge of Docker is up yet.
            ("0.0.0.0", "", false, "172.17.0.1", "", ""),
        ] {
            let listen = listen.parse().unwrap();
            let routes = Routes {
                sources: ips(sources),
                reaches_all,
                lists_ipv6: false,
                lists_itself: false,
                of_interfaces: ips(own),
                of_default_route: default.parse().ok(),
            };
            assert_eq!(routes.choose(listen, listen), expected.parse().ok(), "{sources}; {own}");
        }
    }

    #[test]
    fn another_source_is_better_only_if_it_reaches_more_partners() {
        let present = "10.0.0.2".parse().unwrap();
        for (sources, expected) in [
            ("", ""),
            ("10.8.0.2", "10.8.0.2"),
            ("10.8.0.2 10.0.0.2", ""),
            ("10.8.0.2 10.8.0.2 10.0.0.2", "10.8.0.2"),
        ] {
            assert_eq!(better_source(&ips(sources), present), expected.parse().ok(), "{sources}");
        }
    }
}
