//! Seeds as a user lists them, in CONFIG or for an embedded node.

use super::Network;
use crate::proto::base::address::{Addr, BadAddr};
use crate::proto::base::identity::Identity;

/// A seed's *entry*: the IP address or host name under which the seed list has it. It comes with
/// the seed's identity if that is given.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SeedEntry {
    pub addr: Addr,
    pub identity: Option<Identity>,
}

/// Parses one line of CONFIG: a seed's address, optionally followed by its identity. The caller
/// puts the line in front of an error, such as "names more than one seed".
pub(crate) fn parse_seed(entry: &str) -> Result<SeedEntry, &'static str> {
    let mut words = entry
        .split(|c: char| c.is_whitespace() || c == ',')
        .filter(|word| !word.is_empty())
        .peekable();

    // The port may follow after a space or a comma. An IPv6 address then needs its brackets.
    let host = words.next().unwrap_or_default();
    let address = match words.next_if(|word| word.len() <= 5 && word.parse::<u32>().is_ok()) {
        Some(port) if host.contains(':') && !host.starts_with('[') => format!("[{host}]:{port}"),
        Some(port) => format!("{host}:{port}"),
        None => host.to_owned(),
    };
    let address = Addr::listed(&address).map_err(|BadAddr(why)| why)?;

    // A second word with a colon or a dot, or with a port after it, is no identity but the address
    // of another seed.
    let second = words.next();
    let has_port = words.peek().is_some_and(|word| word.parse::<u16>().is_ok());
    if second.is_some_and(|word| word.contains([':', '.']) || has_port) {
        return Err("names more than one seed; write one seed a line");
    }
    let identity = second.map(str::parse).transpose().map_err(|_| {
        "names no identity after its address; write the 64 hexadecimal digits that \
         seed --print-identity shows, or nothing"
    })?;

    match words.next() {
        None => Ok(SeedEntry { addr: address, identity }),
        Some(_) => Err("has more than a seed's address and identity; write one seed a line"),
    }
}

/// Parses the seeds of an embedded node. Each text has the form of a line of CONFIG.
pub(crate) fn parse_seed_list(texts: &[String]) -> Result<Vec<SeedEntry>, String> {
    if texts.is_empty() {
        return Err("the list of seeds is empty; name them, or leave seeds() out".to_owned());
    }
    texts
        .iter()
        .map(|text| parse_seed(text).map_err(|why| format!("the seed {text:?} {why}")))
        .collect()
}

impl Network {
    /// Whether `at` could be a listed seed: either it is listed, or a listed host name has the same
    /// port.
    pub(crate) fn may_list(&self, at: Addr) -> bool {
        self.seeds()
            .iter()
            .any(|seed| *seed == at || (seed.is_of_name() && seed.port() == at.port()))
    }
}

pub(crate) fn network_of(name: &str, seeds: &[SeedEntry]) -> Network {
    let mut network = Network::new(name, seeds.iter().map(|seed| seed.addr));
    for seed in seeds {
        if let Some(identity) = seed.identity {
            network = network.with_identity(seed.addr, identity);
        }
    }
    network
}
