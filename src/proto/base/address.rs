//! Addresses and incarnations. A process is identified by the address it listens on.
//!
//! A seed may be listed by host name. The protocol must count, sort and compare such seeds even
//! while their IP addresses are unknown or changing. So each name maps to a synthetic address: the
//! discard-only prefix 100::/64 (RFC 6666), followed by a hash of the name. Every process computes
//! the same address for the same name, without a DNS lookup.
//!
//! The synthetic address does not depend on what the name resolves to. The name is resolved only
//! when the seed is dialled (`net::names`), which is why a process remembers the names.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV4};
use std::str::FromStr;
use std::sync::{Arc, PoisonError, RwLock};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// Identifies one run of a peer: its start time in Unix milliseconds. The peer raises it if another
/// node already has a higher incarnation on record.
pub type Incarnation = u64;

/// Rise of a member's incarnation above which it has restarted. A start sets the incarnation to the
/// time in milliseconds, and a running member raises it only in steps of one.
pub(crate) const RESTART_RISE: Incarnation = 16;

/// One incarnation of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct MemberId {
    pub peer: Addr,
    pub incarnation: Incarnation,
}

/// First 64 bits of the synthetic address of a host name.
const NAME_PREFIX: [u8; 8] = [1, 0, 0, 0, 0, 0, 0, 0];

/// Maximum number of host names that a process remembers. It is twice `MAX_SEEDS`, to leave room
/// for replaced seeds. Names come only from the process's settings or from trusted seeds.
const MAX_NAMES: usize = 1 << 17;

/// Maximum characters of a name (RFC 1123, section 2.1).
const LONGEST_NAME: usize = 253;
/// Maximum characters between two dots of a name (RFC 1035, section 2.3.4).
const LONGEST_PART: usize = 63;

/// Known host names, keyed by the last 64 bits of their synthetic addresses.
static NAMES: RwLock<BTreeMap<[u8; 8], Arc<str>>> = RwLock::new(BTreeMap::new());

/// The address that a process listens on and is identified by: `IP:PORT`, or `NAME:PORT` for a seed
/// listed by host name.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Addr(SocketAddr);

/// The order of [`SocketAddr`], in which all lists of members are kept and sent.
///
/// Lists are searched and compared all the time, and nearly all addresses are IPv4. So two IPv4
/// addresses are compared as numbers, which is faster.
impl Ord for Addr {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        match (&self.0, &other.0) {
            (SocketAddr::V4(one), SocketAddr::V4(other)) => as_number(one).cmp(&as_number(other)),
            (one, other) => one.cmp(other),
        }
    }
}

/// An IPv4 address and its port as one number, which sorts by IP and then by port.
#[inline]
fn as_number(addr: &SocketAddrV4) -> u64 {
    u64::from(addr.ip().to_bits()) << 16 | u64::from(addr.port())
}

impl PartialOrd for Addr {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Why a string is not a dialable address. Error messages print the string, then this reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadAddr(pub &'static str);

impl Addr {
    /// Joins addresses with commas and no spaces, for the log.
    pub fn join(addresses: &[Addr]) -> String {
        addresses.iter().map(Addr::to_string).collect::<Vec<_>>().join(",")
    }

    /// The first few addresses, and the number of the others, for a sentence.
    pub(crate) fn name_some(addresses: &[Addr]) -> String {
        const NAMED: usize = 3;
        let named: Vec<String> = addresses.iter().take(NAMED).map(Addr::to_string).collect();
        match addresses.len() - named.len() {
            0 => named.join(", "),
            more => format!("{} and {more} more", named.join(", ")),
        }
    }

    /// The address of a process that is listed by host name. Case is ignored. So is a trailing dot,
    /// which only turns off the resolver's search domains. The name is stored for dialling later,
    /// so do not pass untrusted input.
    ///
    /// # Errors
    ///
    /// Fails if `name` is not a valid host name, `port` is 0, or the table of names is full. Names
    /// follow RFC 1123, but may contain underscores, as container names do.
    pub fn named(name: &str, port: u16) -> Result<Self, BadAddr> {
        let name = name.strip_suffix('.').unwrap_or(name);
        check_name(name)?;
        if port == 0 {
            return Err(BadAddr("has port 0; name the port that it listens on"));
        }

        // The synthetic address is a fixed prefix and a hash of the name. So every process computes
        // the same one, without a DNS lookup.
        let name = name.to_ascii_lowercase();
        let hash: [u8; 32] = Sha256::digest(&name).into();
        let mut ip = [0; 16];
        ip[..8].copy_from_slice(&NAME_PREFIX);
        ip[8..].copy_from_slice(&hash[..8]);
        let addr = Self(SocketAddr::new(Ipv6Addr::from(ip).into(), port));

        // The hash cannot be reversed, so the process remembers the name under it.
        let mut names = NAMES.write().unwrap_or_else(PoisonError::into_inner);
        let key = addr.key().unwrap_or_default();
        if names.len() >= MAX_NAMES && !names.contains_key(&key) {
            return Err(BadAddr("is one name more than a process can remember; start it again"));
        }
        names.entry(key).or_insert_with(|| name.into());

        Ok(addr)
    }

    /// Parses an address in the format used by settings: `IP:PORT` or `NAME:PORT`. A host name is
    /// stored, as with [`Addr::named`].
    ///
    /// # Errors
    ///
    /// Fails if `text` is malformed, or is an address that other processes cannot dial.
    pub fn listed(text: &str) -> Result<Self, BadAddr> {
        let Ok(addr) = text.parse::<SocketAddr>() else {
            return Self::listed_by_name(text);
        };

        // Each address has one spelling only: `::ffff:127.0.0.1` is `127.0.0.1`.
        let addr = match addr.ip().to_canonical() {
            IpAddr::V4(ip) => Self(SocketAddr::new(ip.into(), addr.port())),
            IpAddr::V6(_) => Self(addr),
        };

        // Other processes have to be able to dial the address.
        if addr.port() == 0 {
            return Err(BadAddr("has port 0; name the port that it listens on"));
        }
        if addr.ip().is_unspecified() {
            return Err(BadAddr("is no address that others can reach; name its own IP"));
        }
        if addr.ip().is_multicast() {
            return Err(BadAddr("is a multicast address; name its own IP"));
        }

        // Host names are encoded as addresses in 100::/64, a range that is never routed. This text
        // was a numeric IP, so it only looks like such an address.
        if addr.is_of_name() {
            return Err(BadAddr("is in 100::/64, where nobody can be reached; name its own IP"));
        }

        Ok(addr)
    }

    /// Reads `NAME:PORT` for [`Addr::listed`], which has found that `text` is no valid `IP:PORT`.
    /// The text may be a mistyped IP address as well, so the checks pick the error that names the
    /// mistake.
    fn listed_by_name(text: &str) -> Result<Self, BadAddr> {
        const NO_PORT: BadAddr = BadAddr(
            "has no port; write ip:port or name:port, such as 127.0.0.1:5000 or [::1]:5000",
        );

        // A bare IPv6 address has colons too, so it is recognised before the text is split.
        if text.parse::<IpAddr>().is_ok() {
            return Err(NO_PORT);
        }
        let Some((host, port)) = text.rsplit_once(':') else {
            check_name(text)?;
            return Err(NO_PORT);
        };

        // A wrong name is reported before a wrong port. An IP address is not checked as a name
        // here, so that the error for `127.0.0.1:65536` is about its port.
        let is_ip = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        if !is_ip {
            check_name(host.strip_suffix('.').unwrap_or(host))?;
        }

        let port = port.parse().map_err(|_| BadAddr("has no port from 1 to 65535"))?;
        Self::named(host, port)
    }

    /// The host name that this address represents. None for an IP address, or if this process was
    /// never given that host name.
    pub fn name(&self) -> Option<Arc<str>> {
        let key = self.key()?;
        NAMES.read().unwrap_or_else(PoisonError::into_inner).get(&key).cloned()
    }

    /// Whether this is the synthetic address of a host name, known to this process or not.
    pub fn is_of_name(&self) -> bool {
        self.key().is_some()
    }

    /// Whether a peer may use this address. Any process must be able to dial it, which rules out
    /// host names, port 0 and unspecified IPs.
    pub fn is_for_peers(&self) -> bool {
        self.port() != 0 && !self.ip().is_unspecified() && !self.is_of_name()
    }

    /// The hash of the host name, which is the key into `NAMES`. None for a real IP address.
    fn key(&self) -> Option<[u8; 8]> {
        let IpAddr::V6(ip) = self.0.ip() else { return None };
        let octets = ip.octets();
        let key = octets.strip_prefix(&NAME_PREFIX)?;
        key.try_into().ok()
    }

    /// The address to connect to. `None` if a host name has to be resolved first.
    pub fn socket(&self) -> Option<SocketAddr> {
        (!self.is_of_name()).then_some(self.0)
    }

    /// The IP address. For a host name this is the synthetic address, which cannot be dialled.
    pub fn ip(&self) -> IpAddr {
        self.0.ip()
    }

    pub fn port(&self) -> u16 {
        self.0.port()
    }

    /// Whether two processes run on one machine. A machine is an IP address or a host name, and all
    /// of loopback is one machine.
    pub fn shares_machine(&self, other: &Self) -> bool {
        let own = self.ip().to_canonical();
        let theirs = other.ip().to_canonical();
        own == theirs || (own.is_loopback() && theirs.is_loopback())
    }
}

/// Checks that `name` is a valid host name, without a port or a trailing dot. The error is the
/// reason that an operator gets.
fn check_name(name: &str) -> Result<(), BadAddr> {
    const NO_ADDRESS: BadAddr = BadAddr(
        "is no address; write ip:port or name:port, such as 127.0.0.1:5000 or db1.example:5000",
    );

    // The next check would refuse these letters too, but this error names the way out.
    if name.chars().any(|letter| letter.is_alphabetic() && !letter.is_ascii()) {
        return Err(BadAddr(
            "has letters beyond ASCII; write the name as DNS has it, such as xn--bcher-kva.example:5000",
        ));
    }
    if !name.split('.').all(is_label) {
        return Err(NO_ADDRESS);
    }
    if name.len() > LONGEST_NAME || name.split('.').any(|part| part.len() > LONGEST_PART) {
        return Err(BadAddr(
            "is longer than the name of a host may be: 253 characters, 63 between two dots",
        ));
    }

    // No top-level domain is a number, so this is a mistyped IP address.
    let last = name.rsplit('.').next().unwrap_or_default();
    if last.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(NO_ADDRESS);
    }

    Ok(())
}

/// Whether `part` may stand between two dots of a host name, apart from its length. RFC 1123 has no
/// underscores, but container names do.
fn is_label(part: &str) -> bool {
    let has_valid_characters =
        part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    has_valid_characters && !part.is_empty() && !part.starts_with('-') && !part.ends_with('-')
}

impl fmt::Display for Addr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name() {
            Some(name) => write!(f, "{name}:{}", self.port()),
            None => self.0.fmt(f),
        }
    }
}

impl fmt::Debug for Addr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl<A: Into<SocketAddr>> From<A> for Addr {
    fn from(addr: A) -> Self {
        Self(addr.into())
    }
}

/// Parses `IP:PORT` only, because the text may be untrusted. [`Addr::listed`] also takes host
/// names.
impl FromStr for Addr {
    type Err = std::net::AddrParseError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_compared_without_resolving_it() {
        let addr = Addr::named("db1.example", 5000).unwrap();
        // The first 8 bytes of SHA-256 over the host name. All processes must compute the same
        // address.
        assert_eq!(addr.ip().to_string(), "100::9df:5c7f:4950:6339");
        assert_eq!(addr.to_string(), "db1.example:5000");
        assert_eq!((addr.name().as_deref(), addr.socket()), (Some("db1.example"), None));
        assert_eq!(Addr::listed("DB1.Example:5000"), Ok(addr), "however it is written");
        assert_eq!(Addr::listed("db1.example.:5000"), Ok(addr), "however it is written");
        assert_ne!(Addr::named("db2.example", 5000).unwrap(), addr);
        assert_ne!(Addr::named("db1.example", 5001).unwrap(), addr);
    }

    #[test]
    fn addresses_are_in_the_order_of_socket_addresses() {
        let texts = [
            "1.2.3.4:9",
            "1.2.3.5:8",
            "1.2.3.4:256",
            "1.2.3.4:65535",
            "200.0.0.1:1",
            "[::1]:9",
            "[::1]:8",
            "[1::]:1",
            "[::ffff:1.2.3.4]:9",
        ];
        let addrs: Vec<Addr> = texts.iter().map(|text| text.parse().unwrap()).collect();
        for one in &addrs {
            for other in &addrs {
                assert_eq!(one.cmp(other), one.0.cmp(&other.0), "{one} and {other}");
            }
        }
    }

    #[test]
    fn a_received_address_does_not_create_a_name() {
        assert!("never.given:5000".parse::<Addr>().is_err());
        let stranger: Addr = "[100::1]:5000".parse().unwrap();
        assert!(stranger.is_of_name() && !stranger.is_for_peers());
        assert_eq!((stranger.name(), stranger.socket()), (None, None));
        assert_eq!(stranger.to_string(), "[100::1]:5000");
        let ip: Addr = "[100:0:0:1::1]:5000".parse().unwrap();
        assert!(ip.is_for_peers() && ip.socket().is_some());
    }

    #[test]
    fn a_listed_address_can_be_dialled() {
        let long = |parts: usize, of: usize| vec!["a".repeat(of); parts].join(".");
        for good in [
            "127.0.0.1:1",
            "[::1]:65535",
            "localhost:5000",
            "a:1",
            "my_host:1",
            "1and1.example:5000",
            "10.example:5000",
            &format!("{}:1", long(4, 62)),
        ] {
            assert_eq!(Addr::listed(good).map(|addr| addr.to_string()).as_deref(), Ok(good));
        }
        for (bad, says) in [
            ("", "is no address"),
            (":5000", "is no address"),
            ("a b:5000", "is no address"),
            ("a..b:5000", "is no address"),
            ("-a:5000", "is no address"),
            ("a-:5000", "is no address"),
            ("a..:5000", "is no address"),
            (".:5000", "is no address"),
            ("caf\u{e9}:5000", "xn--"),
            ("127.0.0.300:5000", "is no address"),
            ("127.0.0.1.2:5000", "is no address"),
            ("127.0.1", "is no address"),
            ("5000", "is no address"),
            (&format!("{}:1", long(1, 64)), "is longer"),
            (&format!("{}:1", long(5, 62)), "is longer"),
            ("localhost", "has no port"),
            ("::1", "has no port"),
            ("localhost:", "has no port from 1"),
            ("localhost:65536", "has no port from 1"),
            ("127.0.0.1:65536", "has no port from 1"),
            ("[127.0.0.1]:5000", "is no address"),
            ("localhost:0", "has port 0"),
            ("[100::1]:5000", "100::/64"),
        ] {
            let error = Addr::listed(bad).expect_err(bad).to_string();
            assert!(error.starts_with(says) || error.contains(says), "{bad:?}: {error}");
        }
    }
}
