//! The value of `--advertise`: the address to which others connect.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use super::values;
use crate::net::interfaces::is_link_local;
use crate::os::InterfaceAddress;
use crate::proto::base::address::Addr;

/// The start of a value that names an interface. `eth0` alone is a host name.
const INTERFACE: &str = "interface:";
/// The advice in each error.
const HOW: &str = "write an IP, a host name, auto, interface:NAME or a subnet such as 10.8.0.0/24, and :PORT if others connect to another port, or after an alias as in interface:eth0:1:6000";

/// The host part of `--advertise`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Host {
    Ip(IpAddr),
    /// A name that is resolved at the start, and when the machine has lost that address.
    Name(String),
    /// This machine's address on the way to the other nodes.
    Auto,
    /// One of this machine's addresses in a range.
    Within(Range),
}

/// A description of addresses that fits all machines of a network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Range {
    /// The addresses of the interface with this name.
    Interface(String),
    /// The addresses whose first `bits` are those of `ip`.
    Subnet { ip: IpAddr, bits: u32 },
}

impl Range {
    /// Parses the two sides of `IP/BITS`.
    fn subnet(ip: &str, bits: &str) -> Result<Self, String> {
        let ip = values::ip(ip).map_err(|_| format!("no IP address before the /; {HOW}"))?;
        let max_bits = if ip.is_ipv4() { 32 } else { 128 };
        match bits.parse() {
            Ok(bits) if bits <= max_bits => Ok(Self::Subnet { ip, bits }),
            _ => Err(format!("no prefix length from 0 to {max_bits} after the /; {HOW}")),
        }
    }

    pub(crate) fn contains(&self, own: &InterfaceAddress) -> bool {
        match self {
            Self::Interface(name) => {
                // Linux lists an address with the label `eth0:1` under that label. An interface may
                // have a link-local address while it still waits for its real one.
                let is_on_interface =
                    own.interface == *name || own.interface.split(':').next() == Some(name);
                is_on_interface && !is_link_local(own.ip)
            }
            Self::Subnet { ip, bits } => {
                common_bits(*ip, own.ip).is_some_and(|common| common >= *bits)
            }
        }
    }
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Interface(name) => write!(f, "{INTERFACE}{name}"),
            Self::Subnet { ip, bits } => write!(f, "{ip}/{bits}"),
        }
    }
}

/// The length of the common prefix of two addresses. None if their families differ.
fn common_bits(one: IpAddr, other: IpAddr) -> Option<u32> {
    match (one, other) {
        (IpAddr::V4(one), IpAddr::V4(other)) => {
            Some((one.to_bits() ^ other.to_bits()).leading_zeros())
        }
        (IpAddr::V6(one), IpAddr::V6(other)) => {
            Some((one.to_bits() ^ other.to_bits()).leading_zeros())
        }
        _ => None,
    }
}

impl Host {
    /// Parses the value without its port.
    fn parse(text: &str) -> Result<Self, String> {
        if let Ok(ip) = values::ip(text) {
            return Ok(Self::Ip(ip));
        }
        if text == "auto" {
            return Ok(Self::Auto);
        }

        if let Some(name) = text.strip_prefix(INTERFACE) {
            if name.is_empty() || name.chars().any(char::is_control) {
                return Err(format!("no name of an interface; {HOW}"));
            }
            return Ok(Self::Within(Range::Interface(name.to_owned())));
        }
        if let Some((ip, bits)) = text.split_once('/') {
            return Range::subnet(ip, bits).map(Self::Within);
        }

        // A name is checked with an arbitrary port.
        match Addr::named(text, 1) {
            Ok(_) => Ok(Self::Name(text.to_owned())),
            Err(_) => Err(format!("not an IP address or a host name; {HOW}")),
        }
    }
}

/// The address to which others connect, as the user has described it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Advertise {
    pub host: Host,
    /// The port that is forwarded to this process. None for the one that it listens on.
    pub port: Option<u16>,
}

impl From<IpAddr> for Advertise {
    fn from(ip: IpAddr) -> Self {
        Self { host: Host::Ip(ip), port: None }
    }
}

impl Advertise {
    /// Parses `HOST`, `HOST:PORT` or `:PORT`. `HOST` is an IP address, a name, `auto`,
    /// `interface:NAME` or `IP/BITS`.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();

        let Some((host, port)) = split_port(text) else {
            return Ok(Self { host: Host::parse(text)?, port: None });
        };
        let port = match port.parse() {
            Ok(0) | Err(_) => return Err(format!("it has no port from 1 to 65535; {HOW}")),
            Ok(port) => port,
        };

        // `:PORT` stands for `auto:PORT`.
        let host = if host.is_empty() { Host::Auto } else { Host::parse(host)? };
        Ok(Self { host, port: Some(port) })
    }

    /// The IP address, unless it has to be looked up.
    pub(crate) fn ip(&self) -> Option<IpAddr> {
        if let Host::Ip(ip) = self.host { Some(ip) } else { None }
    }

    /// The address of a process that listens at `listen`. Its IP is that of `listen` until the real
    /// one is looked up.
    pub(crate) fn address(&self, listen: SocketAddr) -> Addr {
        (self.ip().unwrap_or(listen.ip()), self.port.unwrap_or(listen.port())).into()
    }
}

/// Splits a value at the colon before its port. None if it has no such colon.
fn split_port(text: &str) -> Option<(&str, &str)> {
    let (host, port) = text.rsplit_once(':')?;

    // The last colon may belong to an IPv6 address or subnet, or to `interface:NAME`. In
    // `interface:5000` the word is a host name.
    let is_of_ipv6 = values::ip(text).is_ok() || port.contains('/');
    let is_of_interface =
        text.strip_prefix(INTERFACE) == Some(port) && port.parse::<u16>().is_err();
    if is_of_ipv6 || is_of_interface { None } else { Some((host, port)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_value_is_a_host_with_or_without_a_port() {
        let ip = |text: &str| Host::Ip(text.parse().unwrap());
        let name = |text: &str| Host::Name(text.to_owned());
        let interface = |name: &str| Host::Within(Range::Interface(name.to_owned()));
        let subnet = |ip: &str, bits| Host::Within(Range::Subnet { ip: ip.parse().unwrap(), bits });
        for (text, host, port) in [
            ("10.0.0.7", ip("10.0.0.7"), None),
            ("10.0.0.7:16000", ip("10.0.0.7"), Some(16_000)),
            ("fd00::7:6000", ip("fd00::7:6000"), None),
            ("[fd00::7]", ip("fd00::7"), None),
            ("[fd00::7]:16000", ip("fd00::7"), Some(16_000)),
            ("peer_1", name("peer_1"), None),
            (" db.example:16000 ", name("db.example"), Some(16_000)),
            ("auto", Host::Auto, None),
            ("auto:16000", Host::Auto, Some(16_000)),
            (":16000", Host::Auto, Some(16_000)),
            ("eth0", name("eth0"), None),
            ("interface", name("interface"), None),
            ("interface:16000", name("interface"), Some(16_000)),
            ("interface:eth0", interface("eth0"), None),
            ("interface:Ethernet 2:16000", interface("Ethernet 2"), Some(16_000)),
            ("10.8.0.0/24", subnet("10.8.0.0", 24), None),
            ("10.8.0.7/32:16000", subnet("10.8.0.7", 32), Some(16_000)),
            ("fd00::/64", subnet("fd00::", 64), None),
            ("fd00::/64:16000", subnet("fd00::", 64), Some(16_000)),
            ("[fd00::]/64:16000", subnet("fd00::", 64), Some(16_000)),
        ] {
            assert_eq!(Advertise::parse(text), Ok(Advertise { host, port }), "{text}");
        }
        for wrong in ["", "16000", "10.0.0.256", "a b", "a:", "a:0", "a:65536", "http://a:1"] {
            assert!(Advertise::parse(wrong).is_err(), "{wrong}");
        }
        for (wrong, cause) in [
            ("interface:", "no name of an interface"),
            ("interface:eth0:0", "no port"),
            ("10.8.0/24", "no IP address"),
            ("10.8.0.0/33", "from 0 to 32"),
            ("fd00::/", "from 0 to 128"),
            ("fd00::/64:", "no port"),
        ] {
            assert!(Advertise::parse(wrong).unwrap_err().contains(cause), "{wrong}");
        }
    }

    #[test]
    fn a_range_contains_the_addresses_of_its_interface_or_subnet() {
        for (range, interface, ip, expected) in [
            ("interface:eth0", "eth0", "fd00::1", true),
            ("interface:eth0", "eth0:1", "10.0.0.1", true),
            ("interface:eth0", "eth01", "10.0.0.1", false),
            ("interface:eth0", "eth0", "169.254.0.1", false),
            ("169.254.0.0/16", "eth0", "169.254.0.1", true),
            ("10.8.0.9/23", "eth0", "10.8.1.255", true),
            ("10.8.0.9/23", "eth0", "10.8.2.0", false),
            ("0.0.0.0/0", "eth0", "fd00::1", false),
            ("fd00::1/128", "eth0", "fd00::1", true),
            ("fd00::/64", "eth0", "fd00:0:0:1::1", false),
        ] {
            let Ok(Host::Within(range)) = Host::parse(range) else { panic!("{range}") };
            let own = InterfaceAddress {
                interface: interface.to_owned(),
                ip: ip.parse().unwrap(),
                is_up: true,
                is_on_loopback: false,
                flags: crate::os::AddressFlags::default(),
            };
            assert_eq!(range.contains(&own), expected, "{range}, {ip} on {interface}");
        }
    }
}
