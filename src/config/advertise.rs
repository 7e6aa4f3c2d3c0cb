//! The value of `--advertise`: the address to which others connect.

use std::net::{IpAddr, SocketAddr};

use super::values;
use crate::proto::base::address::Addr;

/// The host part of `--advertise`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Host {
    Ip(IpAddr),
    /// A name that is resolved at the start, and when the machine has lost that address.
    Name(String),
    /// This machine's address on the way to the other nodes.
    Auto,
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
    /// Parses `HOST`, `HOST:PORT` or `:PORT`. `HOST` is an IP address, a name or `auto`.
    pub fn parse(text: &str) -> Result<Self, String> {
        const HOW: &str =
            "write an IP, a host name or auto, and :PORT if others connect to another port";
        let text = text.trim();

        // A whole IP address comes first, because the colons of IPv6 introduce no port.
        if let Ok(ip) = values::ip(text) {
            return Ok(ip.into());
        }

        let (host, port) = match text.rsplit_once(':') {
            None => (text, None),
            Some((host, port)) => match port.parse() {
                Ok(0) | Err(_) => return Err(format!("it has no port from 1 to 65535; {HOW}")),
                Ok(port) => (host, Some(port)),
            },
        };

        // `:PORT` stands for `auto:PORT`. A name is checked with an arbitrary port.
        let is_auto = host == "auto" || (host.is_empty() && port.is_some());
        let host = match values::ip(host) {
            Ok(ip) => Host::Ip(ip),
            Err(_) if is_auto => Host::Auto,
            Err(_) if Addr::named(host, 1).is_ok() => Host::Name(host.to_owned()),
            Err(_) => return Err(format!("not an IP address or a host name; {HOW}")),
        };
        Ok(Self { host, port })
    }

    /// The IP address, unless it has to be looked up.
    pub fn ip(&self) -> Option<IpAddr> {
        if let Host::Ip(ip) = self.host { Some(ip) } else { None }
    }

    /// The address of a process that listens at `listen`. Its IP is that of `listen` until the real
    /// one is looked up.
    pub fn address(&self, listen: SocketAddr) -> Addr {
        (self.ip().unwrap_or(listen.ip()), self.port.unwrap_or(listen.port())).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_value_is_a_host_with_or_without_a_port() {
        let ip = |text: &str| Host::Ip(text.parse().unwrap());
        let name = |text: &str| Host::Name(text.to_owned());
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
        ] {
            assert_eq!(Advertise::parse(text), Ok(Advertise { host, port }), "{text}");
        }
        for wrong in ["", "16000", "10.0.0.256", "a b", "a:", "a:0", "a:65536", "http://a:1"] {
            assert!(Advertise::parse(wrong).is_err(), "{wrong}");
        }
    }
}
