//! The data with which peers without seeds tell their own network from another one.
//!
//! It travels in fields that earlier releases ignore, so it needs no protocol version
//! (docs/protocol.md, 2.10).

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use super::hello::{Hello, Refusal, Refused};
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::membership::registry::{Record, Status};

/// First 64 bits of an address that carries a number. They are beside the prefix of host names.
const OF_NUMBERS: u128 = 0x0100_0000_0000_0001;
/// Maximum number of contacts in a refusal. More would not fit the opening frame.
const MAX_CONTACTS: usize = 32;

/// The start of a network: a peer that found no existing one. Older foundings sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Founding {
    /// The founder's wall clock, in Unix milliseconds.
    pub at: u64,
    pub by: Addr,
}

impl Founding {
    pub fn fingerprint(self) -> u64 {
        fingerprint(self.by, self.at)
    }

    /// The founding as an entry of a member list. No member can have its incarnation.
    pub fn to_record(self) -> (Addr, Record) {
        (self.by, Record::plain(Incarnation::MAX, Status::Left, self.at, []))
    }

    pub fn from_record((by, record): &(Addr, Record)) -> Option<Self> {
        let is_founding = (record.incarnation, record.status) == (Incarnation::MAX, Status::Left);
        (is_founding && by.is_for_peers()).then_some(Self { at: record.at, by: *by })
    }
}

/// The caller's network and intent, in the `config` of a [`Hello`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Introduction {
    /// Whether the caller wants the connection also with a member of another network.
    pub joins: bool,
    /// Fingerprint of the dialled address.
    to: u64,
    /// Fingerprints of the foundings of the caller's network. Empty if it has none yet.
    pub foundings: Vec<u64>,
}

impl Introduction {
    pub fn new(to: Addr, joins: bool, foundings: impl Iterator<Item = Founding>) -> Self {
        let foundings = foundings.map(Founding::fingerprint).collect();
        Self { joins, to: fingerprint(to, 0), foundings }
    }

    /// Whether the caller has dialled this address, and not a host name or another address of the
    /// same host.
    pub fn is_sent_to(&self, address: Addr) -> bool {
        self.to == fingerprint(address, 0)
    }

    /// There are always two entries or more, so no process with seeds takes them for a CONFIG that
    /// differs from its own by one seed.
    pub fn to_config(&self) -> Vec<Addr> {
        [u64::from(self.joins), self.to].iter().chain(&self.foundings).map(to_address).collect()
    }

    /// None if the caller runs an earlier release.
    pub fn from_hello(hello: &Hello) -> Option<Self> {
        let mut numbers = hello.config.iter().map(to_number);
        let (flags, to) = (numbers.next()??, numbers.next()??);
        Some(Self { joins: flags & 1 == 1, to, foundings: numbers.flatten().collect() })
    }
}

/// The origin of a peer that refuses a caller of another network, in the `others` of a [`Refusal`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The peer has just started, and waits for the answers of its contacts.
    Undecided,
    /// The peer has no data and has had no other member.
    Blank { contacts: Vec<Addr> },
    /// The peer has data or members. `founding` is the first one of its network. A peer that started
    /// empty and names no other gives its own address and the present time.
    Founded { founding: Founding, contacts: Vec<Addr> },
}

impl Origin {
    pub fn to_refusal(&self) -> Refusal {
        let (mut others, contacts) = match self {
            Self::Undecided => (vec![to_address(&0)], &[][..]),
            Self::Blank { contacts } => (vec![to_address(&1)], &contacts[..]),
            Self::Founded { founding, contacts } => {
                (vec![to_address(&2), to_address(&founding.at), founding.by], &contacts[..])
            }
        };
        others.extend(contacts.iter().take(MAX_CONTACTS));
        Refusal { reason: Refused::Network, others }
    }

    /// None for a refusal with another cause.
    pub fn from_refusal(refusal: &Refusal) -> Option<Self> {
        let (kind, rest) = refusal.others.split_first()?;
        match (refusal.reason, to_number(kind)?, rest) {
            (Refused::Network, 0, _) => Some(Self::Undecided),
            (Refused::Network, 1, contacts) => Some(Self::Blank { contacts: contacts.to_vec() }),
            (Refused::Network, 2, [at, by, contacts @ ..]) => {
                let founding = Founding { at: to_number(at)?, by: *by };
                Some(Self::Founded { founding, contacts: contacts.to_vec() })
            }
            _ => None,
        }
    }
}

fn fingerprint(address: Addr, time: u64) -> u64 {
    Record::plain(time, Status::Alive, 0, []).summand(&address)
}

fn to_address(number: &u64) -> Addr {
    SocketAddr::from((Ipv6Addr::from_bits(OF_NUMBERS << 64 | u128::from(*number)), 0)).into()
}

fn to_number(address: &Addr) -> Option<u64> {
    let IpAddr::V6(ip) = address.ip() else { return None };
    (ip.to_bits() >> 64 == OF_NUMBERS).then_some(ip.to_bits() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::machine::network::Network;
    use crate::proto::message::{Purpose, Role};

    fn addr(port: u16) -> Addr {
        ([127, 0, 0, 1], port).into()
    }

    #[test]
    fn an_introduction_is_read_back_and_a_process_with_seeds_refuses_it() {
        let plain = Network::without_seeds("test").hello(Role::Peer, addr(1), 7, Purpose::Link);
        assert_eq!(Introduction::from_hello(&plain), None);
        for foundings in [vec![], vec![Founding { at: 5, by: addr(2) }]] {
            let sent = Introduction::new(addr(2), true, foundings.into_iter());
            let hello = Hello { config: sent.to_config(), ..plain.clone() };
            assert!(sent.is_sent_to(addr(2)) && !sent.is_sent_to(addr(3)));
            assert_eq!(Introduction::from_hello(&hello), Some(sent));
            assert_eq!(Network::without_seeds("test").objection(&hello), None);
            assert_eq!(Network::new("test", [addr(2)]).objection(&hello), Some(Refused::SeedList));
        }
    }

    #[test]
    fn an_origin_is_read_back_and_other_refusals_have_none() {
        let (founding, contacts) = (Founding { at: 5, by: addr(2) }, vec![addr(3), addr(4)]);
        let blank = Origin::Blank { contacts: contacts.clone() };
        for origin in [Origin::Undecided, blank, Origin::Founded { founding, contacts }] {
            let refusal = origin.to_refusal();
            assert_eq!(Origin::from_refusal(&refusal), Some(origin));
            assert_eq!(Origin::from_refusal(&Refusal { reason: Refused::Full, ..refusal }), None);
        }
        for others in [vec![], vec![addr(1)], vec![to_address(&2)], vec![to_address(&9)]] {
            assert_eq!(Origin::from_refusal(&Refusal { reason: Refused::Network, others }), None);
        }
    }
}
