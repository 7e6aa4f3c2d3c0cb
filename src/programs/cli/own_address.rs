//! Finds the address that a node advertises, if `--advertise` only describes it.
//!
//! At its start a node has reached nobody, so it chooses by its routes (`address_choice`). That may
//! be wrong: before a VPN is up, the default route seems to lead to the seeds. Members are known by
//! IP address, so a peer that needs another one starts again. It does so in two cases:
//!
//! - Its machine no longer uses the address.
//! - The others do not reach it, and its connections with them come from another address.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::address_choice::{self, is_of_machine, signs_of_families};
use super::startup::Startup;
use crate::net::interfaces::{self, source_for};
use crate::net::names::look_up;
use crate::node::PeerHandle;
use crate::os::InterfaceAddress;
use crate::programs::config::advertise::{Advertise, Host, Range};
use crate::proto::base::address::Addr;
use crate::proto::machine::event::Severity;
use crate::proto::machine::readiness::ObstacleKind;
use crate::proto::peer::PeerMachine;

/// Pause before the next attempt. No event reports a new DNS record or route.
const LOOK_AGAIN: Duration = Duration::from_millis(500);
/// Interval at which a node checks that its address is still the right one.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of checks in a row that have to speak for another address. A peer that returns from a
/// partition is refused for a moment, although its address works.
const CHECKS_BEFORE_MOVE: u32 = 3;
/// Longest wait for DNS before the ports are bound. `/health` has no answer until then.
const FAMILY_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether the others may reach this node over IPv6, as far as that can be known before its port is
/// bound. `given` is the IP of the arguments.
pub(super) async fn needs_ipv6(advertise: &Advertise, given: IpAddr, contacts: &[Addr]) -> bool {
    let contact_ips: Vec<IpAddr> =
        contacts.iter().filter_map(Addr::socket).map(|at| at.ip()).collect();

    match &advertise.host {
        Host::Ip(ip) | Host::Within(Range::Subnet { ip, .. }) => ip.is_ipv6(),
        _ if are_all_ipv6(&contact_ips) || are_all_ipv6(&signs_of_families()) => true,
        Host::Name(_) => false,
        // The machine's own IPv4 address proves nothing, since it may be that of a bridge.
        Host::Auto | Host::Within(Range::Interface(_)) => {
            let are_all_names = !contacts.is_empty() && contact_ips.is_empty();
            given == Ipv4Addr::UNSPECIFIED && are_all_names && lead_only_over_ipv6(contacts).await
        }
    }
}

/// Whether there are addresses, and none of them is IPv4.
fn are_all_ipv6(ips: &[IpAddr]) -> bool {
    !ips.is_empty() && ips.iter().all(IpAddr::is_ipv6)
}

/// Whether the nodes with these host names seem to be reachable only over IPv6.
///
/// This needs a sign of IPv6, because a firewall may guard only the IPv4 side of a port. That a
/// name has no address yet is no such sign.
async fn lead_only_over_ipv6(names: &[Addr]) -> bool {
    let mut has_ipv6 = false;
    let search = async {
        for name in names {
            let found = look_up(*name).await.unwrap_or_default();
            if found.iter().any(|at| at.is_ipv4() && source_for(*at).is_some()) {
                return true;
            }
            has_ipv6 |= found.iter().any(SocketAddr::is_ipv6);
        }
        false
    };
    let has_ipv4_route = timeout(FAMILY_TIMEOUT, search).await.unwrap_or(false);

    !has_ipv4_route && (has_ipv6 || address_choice::is_ipv6_machine())
}

/// Whether a peer may be left out because the others cannot reach its address. Silence is no such
/// sign, so this is false while its seeds are down or it is cut off.
fn is_address_in_doubt(peer: &PeerMachine) -> bool {
    if peer.has_seeds() {
        let is_refused =
            peer.obstacle().is_some_and(|obstacle| obstacle.kind == ObstacleKind::Refused);
        return is_refused && !peer.is_registered();
    }

    // Without seeds a peer ends its own membership if no neighbour reaches it. Two peers with wrong
    // addresses never become neighbours. Incarnation 0 marks a peer that was only named.
    let has_met_member = peer
        .members()
        .iter()
        .any(|(member, record)| *member != peer.address() && record.incarnation > 0);
    !peer.is_removed() && (!peer.is_registered() || !has_met_member)
}

/// Why a peer starts again at another address.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    Lost,
    /// The machine still has the IPv6 address, but no longer opens connections from it.
    Deprecated,
    Unreached,
}

impl Cause {
    /// The reason for the log.
    pub(crate) fn words(self) -> &'static str {
        match self {
            Self::Lost => "this machine has lost the address of the peer",
            Self::Deprecated => "the address of the peer is deprecated",
            Self::Unreached => {
                "the others do not reach the peer, and its connections come from another address"
            }
        }
    }
}

/// The decision to *move* a peer: to end it, and start it again at the address `to`.
pub(super) struct Move {
    pub to: Addr,
    pub cause: Cause,
}

/// The settings from which a node's address follows.
pub(super) struct OwnAddress<'a> {
    pub advertise: Advertise,
    /// The IP of the arguments.
    pub given: IpAddr,
    /// The address to which the port is bound: `::` if `0.0.0.0` stands for both families.
    pub listen: SocketAddr,
    /// The seeds, or the peers in the settings.
    pub contacts: &'a [Addr],
}

impl OwnAddress<'_> {
    /// Returns the address to which others connect, as `--advertise` describes it. It waits while
    /// there is none, because a DNS record, a route or an interface may still appear.
    ///
    /// `check` may refuse an address, with the reason. The wait then goes on, because the addresses
    /// of a machine appear one by one.
    pub(crate) async fn find(
        &self,
        startup: &Startup,
        check: impl Fn(Addr) -> Result<(), String>,
    ) -> Addr {
        const WAITING: &str = "waiting for an address to advertise";

        let mut logged = String::new();
        loop {
            let chosen = self.choose().await.map(|ip| Addr::from((ip, self.port())));
            let why = match chosen.and_then(|me| check(me).map(|()| me)) {
                Ok(me) => {
                    self.warn_of_loopback(me.ip(), startup);
                    return me;
                }
                Err(why) => why,
            };

            if why != logged {
                startup.show_wait(&format!("{WAITING}: {why}"));
                startup.log.note(Severity::Warn, WAITING, vec![("reason", why.clone())]);
                logged = why;
            }
            sleep(LOOK_AGAIN).await;
        }
    }

    /// The address, if the arguments alone decide it.
    pub(crate) fn fixed(&self) -> Option<Addr> {
        let is_of_listener =
            self.advertise.host == Host::Auto && !self.listen.ip().is_unspecified();
        let is_fixed = is_of_listener || self.advertise.ip().is_some();
        is_fixed.then(|| self.advertise.address(self.listen))
    }

    /// Waits until [`Self::find`] would no longer return `me`, but another address.
    pub(crate) async fn outdated(&self, me: Addr) {
        loop {
            sleep(CHECK_INTERVAL).await;
            if self.choose().await.is_ok_and(|ip| ip != me.ip()) {
                return;
            }
        }
    }

    /// Whether `me` was looked up, and is an address that this machine may lose.
    pub(crate) fn may_change(&self, me: Addr) -> bool {
        let is_own = !me.ip().is_loopback() && interfaces::is_own(me.ip());
        let was_looked_up = self.advertise.ip().is_none() && self.listen.ip().is_unspecified();
        was_looked_up && is_own
    }

    /// Waits until the running `peer` needs another address than `me`, and the machine has one.
    pub(crate) async fn next_move(&self, me: Addr, peer: &PeerHandle) -> Move {
        let mut checks_against = 0;
        loop {
            sleep(CHECK_INTERVAL).await;

            // A lookup may give an address that this machine does not use, such as the old one.
            if !is_of_machine(me.ip())
                && let Ok(ip) = self.choose().await
                && is_of_machine(ip)
            {
                let cause =
                    if interfaces::is_own(me.ip()) { Cause::Deprecated } else { Cause::Lost };
                return Move { to: (ip, me.port()).into(), cause };
            }

            let Some(ip) = self.better_than(me, peer).await else {
                checks_against = 0;
                continue;
            };
            checks_against += 1;
            if checks_against == CHECKS_BEFORE_MOVE {
                return Move { to: (ip, me.port()).into(), cause: Cause::Unreached };
            }
        }
    }

    /// The address from which this machine reaches the network, if that is not `me`, and the others
    /// do not seem to reach the `peer`.
    async fn better_than(&self, me: Addr, peer: &PeerHandle) -> Option<IpAddr> {
        let is_in_doubt = peer.look(is_address_in_doubt).await.ok()?;
        if !is_in_doubt {
            return None;
        }

        let partners = peer.platform().transport.partners.as_ref()?.ips();
        let mut sources = address_choice::sources_for(&partners, self.listen.ip());
        match &self.advertise.host {
            Host::Ip(_) | Host::Name(_) => return None,
            Host::Auto => {}
            Host::Within(range) => {
                let allowed = address_choice::in_range(range, self.listen.ip());
                sources.retain(|ip| allowed.contains(ip));
            }
        }
        address_choice::better_source(&sources, me.ip())
    }

    /// Makes one attempt to choose the IP address. The error is the reason why there is none yet.
    async fn choose(&self) -> Result<IpAddr, String> {
        let listen = self.listen.ip();

        match &self.advertise.host {
            Host::Ip(ip) => Ok(*ip),
            _ if let Some(me) = self.fixed() => Ok(me.ip()),
            _ if let Some(InterfaceAddress { ip, interface, .. }) = self.tentative() => {
                Err(format!("the system still checks that no other machine has {ip} on {interface}"))
            }
            Host::Auto => address_choice::of_routes(self.given, listen, self.port(), self.contacts)
                .await
                .ok_or_else(|| self.no_route_reason()),
            Host::Within(range) => {
                address_choice::of_range(range, listen, self.port(), self.contacts)
                    .await
                    .ok_or_else(|| self.no_match_reason(range))
            }
            // The resolver may report a name server that is not up yet as an unknown name, so all
            // errors are alike.
            Host::Name(name) => address_choice::of_name(name, listen).await.map_err(|error| {
                format!(
                    "--advertise {name} has no address: {error}; correct the name or DNS, or write an IP, auto, or interface:NAME for an interface"
                )
            }),
        }
    }

    /// An address that may be the best one once the system has checked it. A choice before that
    /// could fall on the bridge of Docker, or on a temporary address whose check has ended first.
    fn tentative(&self) -> Option<InterfaceAddress> {
        let mut tentative = address_choice::tentative(self.listen.ip());
        match &self.advertise.host {
            Host::Within(range) => tentative.find(|own| range.contains(own)),
            _ => tentative.next(),
        }
    }

    /// The advertised port.
    fn port(&self) -> u16 {
        self.advertise.address(self.listen).port()
    }

    /// Whether the contacts have this node by its host name, as CONFIG may have a seed. The others
    /// then resolve the name themselves. So the node does not warn of loopback.
    fn is_listed(&self, name: &str) -> bool {
        Addr::named(name, self.port()).is_ok_and(|named| self.contacts.contains(&named))
    }

    /// The reason why `--advertise auto` has found no address, with advice.
    fn no_route_reason(&self) -> String {
        // A contact that is a name may have only an IPv6 address too.
        let may_need_ipv6 = self.listen.is_ipv4()
            && self.contacts.iter().any(|to| to.socket().is_none_or(|at| at.is_ipv6()));
        let family =
            if may_need_ipv6 { " over IPv4; for IPv6 listen on ::, otherwise" } else { ";" };
        format!(
            "no route leads to a listed node{family} check the network and DNS, or name an IP with --advertise"
        )
    }

    /// The reason why no address is in `range`, with advice.
    fn no_match_reason(&self, range: &Range) -> String {
        let family = if self.listen.is_ipv4() { "IPv4 " } else { "" };
        let present: Vec<String> = interfaces::working()
            .filter(|own| !own.ip.is_loopback() && !interfaces::is_link_local(own.ip))
            .map(|own| format!("{} on {}", own.ip, own.interface))
            .collect();
        let present = if present.is_empty() { "none".to_owned() } else { present.join(", ") };
        format!(
            "no {family}address matches --advertise {range}, this machine has {present}; bring the interface up, or correct the option"
        )
    }

    /// Warns if the advertised name has led to loopback. A listener on all addresses is meant for
    /// other machines, which cannot reach that.
    fn warn_of_loopback(&self, ip: IpAddr, startup: &Startup) {
        let Host::Name(name) = &self.advertise.host else { return };
        if !ip.is_loopback() || !self.listen.ip().is_unspecified() || self.is_listed(name) {
            return;
        }

        let advice =
            "other machines cannot reach it: correct /etc/hosts, or write --advertise auto";
        let keys = vec![("found", format!("{name}={ip}")), ("advice", advice.to_owned())];
        startup.log.note(Severity::Warn, "advertising a loopback address", keys);
    }
}
