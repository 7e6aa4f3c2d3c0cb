//! Finds the IP address for `--advertise NAME` and `--advertise auto`.
//!
//! Members are known by IP address, so a peer whose machine loses that address starts again with
//! another.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::net::lookup_host;
use tokio::time::{Instant, sleep, timeout};

use super::exit_reason::ExitReason;
use super::startup::Startup;
use crate::config::advertise::{Advertise, Host};
use crate::net::interfaces::{self, source_for};
use crate::net::names::look_up;
use crate::os;
use crate::proto::base::address::Addr;
use crate::proto::machine::event::Severity;

/// Pause before the next attempt. No event reports a new DNS record or route.
const LOOK_AGAIN: Duration = Duration::from_millis(500);
/// Time after which a name that does not exist is a mistake. A container's name may appear just
/// after its start.
const UNKNOWN_NAME_TIME: Duration = Duration::from_secs(3);
/// Interval at which a running peer checks that its machine still has its address.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Longest wait for the addresses of all other nodes in one attempt.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// An address that only a default route leads to (RFC 5737). No packet is sent to it.
const ANYWHERE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1)), 9);

/// Whether the others reach this node over IPv6, as far as that can be known before its port is
/// bound.
pub(super) fn needs_ipv6(advertise: &Advertise, contacts: &[Addr]) -> bool {
    if let Some(ip) = advertise.ip() {
        return ip.is_ipv6();
    }

    let contact_ips: Vec<IpAddr> =
        contacts.iter().filter_map(Addr::socket).map(|at| at.ip()).collect();
    are_all_ipv6(&contact_ips) || are_all_ipv6(&interfaces::addresses())
}

/// Whether there are addresses, and none of them is IPv4.
fn are_all_ipv6(ips: &[IpAddr]) -> bool {
    !ips.is_empty() && ips.iter().all(IpAddr::is_ipv6)
}

/// Returns the address to which others connect, as `--advertise` describes it. It waits while there
/// is none, because a DNS record or a route may still appear. `contacts` are the seeds, or the
/// peers in the settings.
///
/// # Errors
///
/// If the advertised name still has no address after [`UNKNOWN_NAME_TIME`], and waiting is unlikely
/// to help.
pub(super) async fn find(
    advertise: &Advertise,
    listen: SocketAddr,
    contacts: &[Addr],
    startup: &Startup,
) -> Result<Addr, ExitReason> {
    const WAITING: &str = "waiting for an address to advertise";

    let began = Instant::now();
    let port = advertise.address(listen).port();
    let mut is_logged = false;
    loop {
        // An attempt that succeeds returns. Any other one gives the reason for the wait.
        let why = match &advertise.host {
            Host::Ip(_) => return Ok(advertise.address(listen)),
            Host::Auto if !listen.ip().is_unspecified() => return Ok((listen.ip(), port).into()),
            Host::Auto => match of_routes(listen.ip(), port, contacts).await {
                Some(ip) => return Ok((ip, port).into()),
                None => no_route_reason(listen, contacts),
            },
            Host::Name(name) => {
                // If this node is a seed that CONFIG lists by this name, the others resolve the
                // name themselves. Then it waits for the name without a limit, and does not warn of
                // loopback.
                let is_listed =
                    Addr::named(name, port).is_ok_and(|named| contacts.contains(&named));
                let error = match of_name(name, listen.ip()).await {
                    Ok(ip) => {
                        // A listener on all addresses is meant for other machines, which cannot
                        // reach loopback.
                        if ip.is_loopback() && listen.ip().is_unspecified() && !is_listed {
                            warn_of_loopback(name, ip, startup);
                        }
                        return Ok((ip, port).into());
                    }
                    Err(error) => error,
                };

                let why = format!(
                    "--advertise {name} has no address: {error}; correct the name or DNS, or write an IP or auto"
                );
                let may_appear = is_listed || os::is_lookup_temporary(&error);
                if !may_appear && began.elapsed() >= UNKNOWN_NAME_TIME {
                    return Err(ExitReason::usage(why));
                }
                why
            }
        };

        if !is_logged {
            is_logged = true;
            startup.show_wait(&format!("{WAITING}: {why}"));
            startup.log.note(Severity::Warn, WAITING, vec![("reason", why)]);
        }
        sleep(LOOK_AGAIN).await;
    }
}

/// The reason why `--advertise auto` has found no address, with advice.
fn no_route_reason(listen: SocketAddr, contacts: &[Addr]) -> String {
    // A contact that is a name may have only an IPv6 address too.
    let may_need_ipv6 =
        listen.is_ipv4() && contacts.iter().any(|to| to.socket().is_none_or(|at| at.is_ipv6()));
    let family = if may_need_ipv6 { " over IPv4; for IPv6 listen on ::, otherwise" } else { ";" };
    format!(
        "no route leads to a listed node{family} check the network and DNS, or name an IP with --advertise"
    )
}

/// Whether `me` was looked up, and is an address that this machine may lose.
pub(super) fn may_change(advertise: &Advertise, listen: SocketAddr, me: Addr) -> bool {
    let is_own = !me.ip().is_loopback() && interfaces::is_own((me.ip(), me.port()).into());
    let was_looked_up = advertise.ip().is_none() && listen.ip().is_unspecified();
    was_looked_up && is_own
}

/// Waits until the address `me` no longer works on this machine, and the machine has another one to
/// advertise. Returns that address.
pub(super) async fn changed(
    advertise: &Advertise,
    listen: SocketAddr,
    contacts: &[Addr],
    me: Addr,
) -> Addr {
    loop {
        sleep(CHECK_INTERVAL).await;
        if is_of_machine(me.ip()) {
            continue;
        }

        let found = match &advertise.host {
            Host::Name(name) => of_name(name, listen.ip()).await.ok(),
            Host::Auto | Host::Ip(_) => of_routes(listen.ip(), me.port(), contacts).await,
        };

        // A lookup may give an address that this machine does not use, such as the old one.
        if let Some(ip) = found
            && is_of_machine(ip)
        {
            return (ip, me.port()).into();
        }
    }
}

/// Whether this machine has an address, and still uses it. It keeps a deprecated one for hours
/// after its network has got another prefix.
fn is_of_machine(ip: IpAddr) -> bool {
    let is_deprecated = os::ipv6_addresses().iter().any(|own| own.ip == ip && own.is_deprecated);
    !ip.is_loopback() && !is_deprecated && is_on_interface(ip)
}

/// Whether this machine has an address, which may be deprecated.
pub(super) fn is_on_interface(ip: IpAddr) -> bool {
    interfaces::is_own((ip, ANYWHERE.port()).into())
}

fn warn_of_loopback(name: &str, ip: IpAddr, startup: &Startup) {
    let advice = "other machines cannot reach it: correct /etc/hosts, or write --advertise auto";
    let keys = vec![("found", format!("{name}={ip}")), ("advice", advice.to_owned())];
    startup.log.note(Severity::Warn, "advertising a loopback address", keys);
}

/// Whether a process that listens on `listen` can be reached at an address of this kind.
fn is_usable(ip: IpAddr, listen: IpAddr) -> bool {
    let is_family_served = ip.is_ipv4() || listen.is_ipv6();
    is_family_served && !ip.is_unspecified() && !ip.is_multicast()
}

/// Resolves a name to the address that this process should advertise.
async fn of_name(name: &str, listen: IpAddr) -> io::Result<IpAddr> {
    let found = lookup_host((name, ANYWHERE.port())).await?;
    let usable = found.filter(|at| is_usable(at.ip().to_canonical(), listen));

    // The address of the listener comes first, and loopback last. One name may stand for several
    // containers, so among the others an address of this machine comes first.
    let best = usable
        .min_by_key(|at| (at.ip() != listen, at.ip().is_loopback(), !interfaces::is_own(*at)));
    match best {
        Some(at) => Ok(at.ip().to_canonical()),
        None => Err(io::Error::other(format!(
            "it has none for a listener on {listen}, which takes only IPv4"
        ))),
    }
}

/// Chooses the address for `--advertise auto`: the one from which this machine reaches `contacts`.
/// `port` is the advertised port. None if no address can be chosen yet.
async fn of_routes(listen: IpAddr, port: u16, contacts: &[Addr]) -> Option<IpAddr> {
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

    // If this process is among the contacts, the others know it by that address, so that is
    // preferred. Next come the local addresses of the routes to the other contacts.
    let (itself, others): (Vec<_>, Vec<_>) =
        targets.into_iter().partition(|to| to.port() == port && interfaces::is_own(*to));
    let routed: Vec<_> = others.iter().filter_map(|to| source_for(*to)).collect();
    let routes = Routes {
        reaches_all: unresolved == 0 && routed.len() == others.len(),
        sources: itself.iter().map(SocketAddr::ip).chain(routed).collect(),
        of_interfaces: interfaces::addresses(),
        of_default_route: source_for(ANYWHERE),
    };
    let chosen = routes.choose(listen)?;

    // A temporary IPv6 address ends within days, so a lasting one of its subnet replaces it.
    let in_use: Vec<OwnIpv6> = os::ipv6_addresses()
        .into_iter()
        .filter(|own| !own.is_deprecated)
        .map(|own| OwnIpv6 { ip: own.ip, is_temporary: own.is_temporary })
        .collect();
    Some(lasting(chosen, &in_use))
}

/// An IPv6 address that this machine uses.
struct OwnIpv6 {
    ip: Ipv6Addr,
    is_temporary: bool,
}

/// Replaces a temporary IPv6 address (RFC 8981), which ends within days, by a lasting one of its
/// subnet. Any other address stays. `all` has each IPv6 address of this machine.
fn lasting(ip: IpAddr, all: &[OwnIpv6]) -> IpAddr {
    let IpAddr::V6(chosen) = ip else { return ip };
    let is_temporary = all.iter().any(|own| own.ip == chosen && own.is_temporary);
    if !is_temporary {
        return ip;
    }

    let subnet = chosen.to_bits() >> 64;
    let lasting = all.iter().find(|own| !own.is_temporary && own.ip.to_bits() >> 64 == subnet);
    lasting.map_or(ip, |own| own.ip.into())
}

/// The addresses from which this machine connects.
struct Routes {
    /// The source addresses of the routes to the listed nodes.
    sources: Vec<IpAddr>,
    /// Whether each listed node has an address and a route.
    reaches_all: bool,
    /// The addresses of the interfaces.
    of_interfaces: Vec<IpAddr>,
    /// The source address of the default route.
    of_default_route: Option<IpAddr>,
}

impl Routes {
    /// Chooses the address to advertise. None means that the caller has to wait for a route.
    fn choose(mut self, listen: IpAddr) -> Option<IpAddr> {
        self.sources.retain(|ip| is_usable(*ip, listen));
        self.of_interfaces.retain(|ip| is_usable(*ip, listen));

        // The route to another machine is the best choice.
        if let Some(source) = self.sources.iter().find(|ip| !ip.is_loopback()) {
            return Some(*source);
        }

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

    #[test]
    fn auto_prefers_a_lasting_ipv6_address() {
        let ip = |text: &str| text.parse::<Ipv6Addr>().unwrap();
        let all = [("fe80::1", false), ("fd01::1", false), ("fd00::a", true), ("fd00::1", false)];
        let all = [&all[..], &[("fd00::2", false), ("fd02::a", true)]].concat();
        let all: Vec<_> = all
            .into_iter()
            .map(|(text, is_temporary)| OwnIpv6 { ip: ip(text), is_temporary })
            .collect();
        for (chosen, expected) in
            [("fd00::a", "fd00::1"), ("fd00::2", "fd00::2"), ("fd02::a", "fd02::a")]
        {
            assert_eq!(lasting(ip(chosen).into(), &all), ip(expected));
        }
    }

    #[test]
    fn auto_prefers_the_route_to_other_nodes_and_does_not_guess() {
        let ips = |text: &str| text.split_whitespace().map(|ip| ip.parse().unwrap()).collect();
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
            let routes = Routes {
                sources: ips(sources),
                reaches_all,
                of_interfaces: ips(own),
                of_default_route: default.parse().ok(),
            };
            assert_eq!(
                routes.choose(listen.parse().unwrap()),
                expected.parse().ok(),
                "{sources}; {own}"
            );
        }
    }
}
