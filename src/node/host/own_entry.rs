//! Finds this seed's own entry in a seed list that contains host names.
//!
//! A seed is started with an IP address, but the list may identify it by host name. Exactly one
//! entry must match. A seed that has run before knows its name from its disk. Another one waits
//! until a listed name with the same port resolves to its address. This can take a while: the DNS
//! record may not exist yet, or DNS or /etc/hosts may be stale.

use std::net::IpAddr;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::log::NodeLog;
use crate::net::transport::Transport;
use crate::proto::base::address::Addr;
use crate::proto::machine::event::Severity;
use crate::proto::machine::network::Network;
#[cfg(feature = "durable")]
use crate::storage::{Directory, SeedNotesFile, StorageError, read_own_name};

/// Pause before unresolved names are looked up again.
const LOOK_AGAIN: Duration = Duration::from_secs(1);
/// DNS timeout when checking that a seed listed by IP address is not also listed by name.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of further lookups in which DNS may correct the name that it has just given. A minute
/// outlasts the usual time to live of a stale answer.
#[cfg(feature = "programs")]
const SECOND_LOOKS: u32 = 60;

/// The words of the line that a waiting seed logs.
const WAITING: &str = "waiting for a name that leads here";

/// The entry of a seed, as its data directory has it.
#[derive(Debug, Default)]
pub(crate) struct StoredEntry {
    /// The host name under which the seed has run before.
    name: Option<Addr>,
    /// The seeds of the list that was last in force.
    seeds: Vec<Addr>,
}

impl StoredEntry {
    /// The seeds of the list that was last in force.
    #[cfg(feature = "programs")]
    pub(crate) fn seeds(&self) -> &[Addr] {
        &self.seeds
    }

    /// Reads the entry. It is empty if the seed has no data directory, or if that does not exist
    /// yet.
    #[cfg(feature = "durable")]
    pub(crate) fn read(dir: Option<&Directory>) -> Result<Self, StorageError> {
        let Some(dir) = dir else { return Ok(Self::default()) };
        if matches!(dir, Directory::Path(path) if !path.is_dir()) {
            return Ok(Self::default());
        }

        let (_, notes) = SeedNotesFile::open(dir)?;
        let seeds = notes.map(|notes| notes.seeds().to_vec()).unwrap_or_default();
        Ok(Self { name: read_own_name(dir)?, seeds })
    }

    /// The stored name, if CONFIG lists it and not the address `me`.
    pub(crate) fn name_in(&self, network: &Network, me: Addr) -> Option<Addr> {
        let is_listed = |seed: &Addr| network.seeds().contains(seed);
        self.name.filter(|name| name.port() == me.port() && is_listed(name) && !is_listed(&me))
    }

    /// The entry of this seed in its last list. The other seeds need this seed to agree on a list
    /// without it.
    pub(crate) fn former_entry(&self, me: Addr) -> Option<Addr> {
        let own = [me].into_iter().chain(self.name.filter(|name| name.port() == me.port()));
        own.into_iter().find(|entry| self.seeds.contains(entry))
    }
}

/// A host name of the seed list, and the result of its lookup.
#[derive(Clone, Debug)]
struct Lookup {
    name: Addr,
    /// Empty if the lookup has failed.
    ips: Vec<IpAddr>,
}

/// Two entries of the list belong to this seed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{one} and {other} are one and the same seed; remove one of them")]
pub(crate) struct ListedTwice {
    pub one: Addr,
    pub other: Addr,
}

/// Finds out at a seed's start how the seed list names it: by its IP address `me`, or by a host
/// name that resolves to it.
///
/// If no entry matches, it returns `former`, its entry in the last list that it has stored. The
/// other seeds need it under that entry to agree on a list without it. Without one, it waits until
/// a listed name resolves to `me`. `show_wait` gets the reason of that wait.
pub(crate) async fn find_myself(
    transport: &Transport,
    me: Addr,
    network: &Network,
    former: Option<Addr>,
    log: &NodeLog,
    show_wait: impl Fn(&str),
) -> Result<Addr, ListedTwice> {
    // A seed that is listed by its address only checks that no listed name resolves to it too.
    if network.seeds().contains(&me) {
        let names = timeout(LOOKUP_TIMEOUT, look_up_names(transport, me, network))
            .await
            .unwrap_or_default();
        return match decide(me, &names)? {
            // With both entries, one process would count as two seeds, and two quorums might not
            // overlap.
            Some(name) => Err(ListedTwice { one: me, other: name }),
            None => Ok(me),
        };
    }

    let mut logged_keys = Vec::new();
    loop {
        let names = look_up_names(transport, me, network).await;
        if let Some(name) = decide(me, &names)?.or(former) {
            return Ok(name);
        }

        // The wait is logged again only if the answers of DNS have changed.
        let keys = wait_warning_fields(me, &names);
        if keys != logged_keys {
            show_wait(&format!("waiting for a name that leads to {}", me.ip()));
            log.note(Severity::Warn, WAITING, keys.clone());
            logged_keys = keys;
        }

        // Poll, because there is no notification when a DNS record changes.
        sleep(LOOK_AGAIN).await;
    }
}

/// Waits until the name of a seed has an address.
pub(crate) async fn wait_for_name(transport: &Transport, name: Addr, log: &NodeLog) {
    let mut is_logged = false;
    while transport.look_up(name).await.is_err() {
        if !is_logged {
            is_logged = true;
            let advice = "the seed starts once its name has an address: look at DNS".to_owned();
            log.note(
                Severity::Warn,
                WAITING,
                vec![("names", name.to_string()), ("advice", advice)],
            );
        }
        sleep(LOOK_AGAIN).await;
    }
}

/// Watches DNS for a minute after a seed has taken its `name` from there, because that answer may
/// have been stale. Returns another listed name if that one resolves to the address `me`, and
/// `may_change` agrees. Otherwise it never returns.
#[cfg(feature = "programs")]
pub(crate) async fn corrected_name(
    me: Addr,
    name: Addr,
    network: &Network,
    may_change: impl AsyncFn() -> bool,
) -> Addr {
    for _ in 0..SECOND_LOOKS {
        sleep(LOOK_AGAIN).await;
        let names = look_up_names(&Transport::default(), me, network).await;
        if let Ok(Some(other)) = decide(me, &names)
            && other != name
            && may_change().await
        {
            return other;
        }
    }
    std::future::pending().await
}

/// Resolves the listed host names that have the same port as this seed.
async fn look_up_names(transport: &Transport, me: Addr, network: &Network) -> Vec<Lookup> {
    let mut looked_up = Vec::new();
    for name in network.seeds().iter().filter(|seed| seed.is_of_name() && seed.port() == me.port())
    {
        let found = transport.look_up(*name).await.unwrap_or_default();
        looked_up.push(Lookup { name: *name, ips: found.into_iter().map(|at| at.ip()).collect() });
    }
    looked_up
}

/// Returns the host name that resolves to this seed's IP address, if any. Fails if several do.
fn decide(me: Addr, names: &[Lookup]) -> Result<Option<Addr>, ListedTwice> {
    let mut own =
        names.iter().filter(|lookup| lookup.ips.iter().any(|ip| ip.to_canonical() == me.ip()));
    let Some(first) = own.next() else { return Ok(None) };
    match own.next() {
        Some(second) => Err(ListedTwice { one: first.name, other: second.name }),
        None => Ok(Some(first.name)),
    }
}

/// The fields of the warning of a seed that cannot start, because no host name of the seed list
/// resolves to its address `me` yet. They are the names that may turn out to be its own, the
/// addresses that DNS has given, and advice.
fn wait_warning_fields(me: Addr, names: &[Lookup]) -> Vec<(&'static str, String)> {
    let (resolved, unresolved): (Vec<_>, Vec<_>) =
        names.iter().partition(|lookup| !lookup.ips.is_empty());
    // A resolved name points to another machine, so the unresolved ones are the likelier
    // candidates.
    let candidates = if unresolved.is_empty() { &resolved } else { &unresolved };
    let candidates: Vec<Addr> = candidates.iter().map(|lookup| lookup.name).collect();
    let mut keys = vec![("names", Addr::join(&candidates))];

    if !resolved.is_empty() {
        let mut found = Vec::new();
        for Lookup { name, ips } in resolved {
            let ips: Vec<String> = ips.iter().map(IpAddr::to_string).collect();
            found.push(format!("{name}={}", ips.join("+")));
        }
        keys.push(("found", found.join(",")));
    }

    let advice = format!(
        "the seed starts once one of them leads to {}: look at DNS, and at /etc/hosts of this machine, which comes first",
        me.ip()
    );
    keys.push(("advice", advice));
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_finds_its_entry_by_resolving_the_listed_names() {
        let name = |name| Addr::named(name, 5000).unwrap();
        let (a, b) = (name("a.test"), name("b.test"));
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let me = Addr::from((ip("10.0.0.1"), 5000));
        let here = || vec![ip("10.0.0.9"), ip("10.0.0.1")];
        let there = || vec![ip("10.0.0.2")];
        let table = [
            (vec![(a, there()), (b, here())], Ok(Some(b))),
            (vec![(a, Vec::new()), (b, here())], Ok(Some(b))),
            (vec![(a, Vec::new()), (b, there())], Ok(None)),
            (vec![(a, there()), (b, there())], Ok(None)),
            (vec![(a, vec![ip("::ffff:10.0.0.1")])], Ok(Some(a))),
            (vec![(a, here()), (b, here())], Err(ListedTwice { one: a, other: b })),
        ];
        for (names, expected) in table {
            let names: Vec<_> = names.into_iter().map(|(name, ips)| Lookup { name, ips }).collect();
            assert_eq!(decide(me, &names), expected, "{names:?}");
        }
    }

    #[test]
    fn a_waiting_seed_logs_its_name_and_the_resolved_addresses() {
        let name = |name| Addr::named(name, 5000).unwrap();
        let me = Addr::from(([10, 0, 0, 1], 5000));
        let stale = Lookup { name: name("a.test"), ips: vec!["127.0.1.1".parse().unwrap()] };
        let absent = Lookup { name: name("b.test"), ips: Vec::new() };
        let keys = wait_warning_fields(me, &[stale.clone(), absent]);
        assert_eq!(keys[0], ("names", "b.test:5000".to_owned()));
        assert_eq!(keys[1], ("found", "a.test:5000=127.0.1.1".to_owned()));
        assert!(keys[2].1.contains("10.0.0.1") && keys[2].1.contains("/etc/hosts"), "{keys:?}");
        assert_eq!(wait_warning_fields(me, &[stale])[0], ("names", "a.test:5000".to_owned()));
    }
}
