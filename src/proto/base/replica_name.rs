//! The names of replicas. In logs and on disk a name is text. On the wire it is sent as an address
//! and a time, which take half as many bytes. This matters because each write carries a name.

use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The name of a replica: an address, plus the time at which the replica took the name. No two
/// replicas ever have the same name.
pub type Replica = Arc<str>;

/// Suffix of the name under which a replica makes a seal (a clock compaction write). Seals need
/// a counter of their own. With a shared counter, seeing a write would imply seeing all earlier
/// seals, and every write that they cover.
pub(crate) const SEAL_SIGN: char = '!';

/// A replica numbers its anchors under its own name with this added to the time. Anchors need a
/// counter of their own, for the same reason as seals. The result still has the usual form, so
/// processes of every release can seal it.
const ANCHOR_OFFSET: u64 = 1_000_000_000_000_000_000;

/// A name on the wire.
#[derive(Serialize, Deserialize)]
enum WireName {
    /// `IP:PORT@MILLISECONDS`, the form in which this program names replicas.
    Usual(SocketAddr, u64),
    /// Any other name.
    Text(Arc<str>),
    /// A usual name followed by [`SEAL_SIGN`], under which a seal was made.
    Sealer(SocketAddr, u64),
}

/// Parses `IP:PORT@MILLISECONDS`. None unless the name is exactly as `format_name` would write it.
pub(crate) fn parse(name: &str) -> Option<(SocketAddr, u64)> {
    let (addr, incarnation) = name.rsplit_once('@')?;
    let (_, port) = addr.rsplit_once(':')?;
    if !is_plain(port) || !is_plain(incarnation) {
        return None;
    }

    let addr: SocketAddr = addr.parse().ok()?;
    let incarnation = incarnation.parse().ok()?;

    // An IPv4 address has only one spelling, so the check is skipped for it. That saves time,
    // because names are parsed with each write.
    let is_canonical = addr.is_ipv4() || format_name(addr, incarnation) == name;
    is_canonical.then_some((addr, incarnation))
}

/// Whether `number` has only digits and no leading zeros.
fn is_plain(number: &str) -> bool {
    number.bytes().all(|byte| byte.is_ascii_digit()) && (number == "0" || !number.starts_with('0'))
}

/// Whether `name` has the form `IP:PORT@MILLISECONDS`.
pub(crate) fn is_usual(name: &str) -> bool {
    parse(name).is_some()
}

/// Whether `name` has the form `IP:PORT@MILLISECONDS!`.
pub fn is_seal_name(name: &str) -> bool {
    name.strip_suffix(SEAL_SIGN).is_some_and(is_usual)
}

/// The name under which a replica makes anchors. None if its own name is not of the usual form.
pub(crate) fn anchor_name(replica: &str) -> Option<Replica> {
    let (addr, incarnation) = parse(replica)?;
    if incarnation >= ANCHOR_OFFSET {
        return None;
    }
    Some(format_name(addr, incarnation + ANCHOR_OFFSET).into())
}

/// Whether a replica makes anchors under this name.
pub fn is_anchor_name(name: &str) -> bool {
    // The time in such a name has as many digits as `ANCHOR_OFFSET`. This runs for each entry of a
    // client's metadata, so it checks the place of the `@` before it parses the name.
    let digits = ANCHOR_OFFSET.ilog10() as usize + 1;
    let sign = name.len().checked_sub(digits + 1).and_then(|at| name.as_bytes().get(at));
    sign == Some(&b'@') && is_usual(name)
}

/// The address and the incarnation of the run that writes, or makes anchors, under a usual name.
pub fn run_of(name: &str) -> Option<(SocketAddr, u64)> {
    parse(name).map(|(addr, time)| (addr, time % ANCHOR_OFFSET))
}

/// A short hash of a name. With 10,000 writers, one in 10^10 of a client's entries is mistaken for
/// that of another writer.
pub(crate) type Fingerprint = [u8; 6];

/// The fingerprint of a name: FNV-1a, with its high bits folded in. Clients keep it, so it must not
/// change.
pub(crate) fn fingerprint(replica: &str) -> Fingerprint {
    let hash = fnv(replica.bytes());
    let folded = hash ^ hash >> 32;
    let [bytes @ .., _, _] = folded.to_le_bytes();
    bytes
}

/// The hash FNV-1a, which is the same on each platform and in each release.
pub(crate) fn fnv(bytes: impl Iterator<Item = u8>) -> u64 {
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    for byte in bytes {
        hash = (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    }
    hash
}

/// The start of a name up to its `@`, which all names at one address share.
pub(crate) fn address_prefix(name: &str) -> Option<&str> {
    name.rfind('@').map(|at| &name[..=at])
}

/// The usual name of a replica: `IP:PORT@MILLISECONDS`.
pub(crate) fn format_name(addr: SocketAddr, incarnation: u64) -> String {
    format!("{addr}@{incarnation}")
}

/// Serializes a name, for `#[serde(with = "replica_name")]`. A text format gets the text. A binary
/// format gets an address and a time if the name has that form, because these are shorter.
pub(crate) fn serialize<S: Serializer>(name: &Replica, to: S) -> Result<S::Ok, S::Error> {
    if to.is_human_readable() {
        return name.serialize(to);
    }

    let sealer = name.strip_suffix(SEAL_SIGN);
    let wire_name = match parse(sealer.unwrap_or(name)) {
        Some((addr, incarnation)) if sealer.is_some() => WireName::Sealer(addr, incarnation),
        Some((addr, incarnation)) => WireName::Usual(addr, incarnation),
        None => WireName::Text(name.clone()),
    };
    wire_name.serialize(to)
}

/// Reads a name in the form that [`serialize`] writes.
pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Replica, D::Error> {
    if from.is_human_readable() {
        return Replica::deserialize(from);
    }

    Ok(match WireName::deserialize(from)? {
        WireName::Usual(addr, incarnation) => format_name(addr, incarnation).into(),
        WireName::Text(name) => name,
        WireName::Sealer(addr, incarnation) => format!("{addr}@{incarnation}{SEAL_SIGN}").into(),
    })
}

/// A name that is serialized in its short form also inside a list, where no field has the
/// attribute.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Name(#[serde(with = "self")] pub Replica);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_parsed_only_if_it_round_trips() {
        for usual in ["127.0.0.1:6000@7", "[::1]:6000@1795533702858"] {
            let (addr, incarnation) = parse(usual).unwrap();
            assert_eq!(format_name(addr, incarnation), usual);
        }
        for other in [
            "",
            "a",
            "127.0.0.1:6000",
            "127.0.0.1:6000@07",
            "127.0.0.1:06000@7",
            "127.0.0.1:6000@+7",
            "127.0.00.1:6000@7",
            "127.0.0.1:6000@",
            "[0::1]:1@2",
            "x@1@2",
        ] {
            assert_eq!(parse(other), None, "{other}");
        }
    }
}
