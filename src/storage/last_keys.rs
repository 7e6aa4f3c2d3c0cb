//! The network keys with which a peer without seeds has last run, in a text file in its data
//! directory.
//!
//! Such a network may have no name. Its keys can be rotated, and its addresses can change. But a
//! directory that shares neither a key nor an address with the present settings is another
//! network's.

use std::io;

use super::small_file::{Directory, SmallFile};
use super::{LineageFile, StorageError};
use crate::proto::base::address::Addr;

/// Name of the file.
const FILE: &str = "last-keys";

/// The settings of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LastKeys {
    /// The fingerprints of the keys, which do not reveal them.
    pub fingerprints: Vec<String>,
    /// The peer's own address and its contacts, or its seeds. The lineage lacks host names.
    pub addresses: Vec<Addr>,
}

impl LastKeys {
    /// Reads the file in this data directory. A missing one has no keys.
    pub(crate) fn read(dir: &Directory) -> Result<Self, StorageError> {
        let lines = SmallFile::new(dir, FILE).read_lines("a key or an address", |line| {
            let (kind, value) = line.split_once(' ')?;
            Some((kind.to_owned(), value.to_owned()))
        })?;

        let mut last = Self::default();
        for (kind, value) in lines {
            match kind.as_str() {
                "key" => last.fingerprints.push(value),
                _ => last.addresses.extend(Addr::listed(&value).ok()),
            }
        }
        Ok(last)
    }

    /// Stores these settings, and returns once they are on disk.
    pub(crate) fn write(&self, dir: &Directory) -> io::Result<()> {
        let keys = self.fingerprints.iter().map(|fingerprint| format!("key {fingerprint}\n"));
        let addresses = self.addresses.iter().map(|address| format!("address {address}\n"));
        SmallFile::new(dir, FILE).replace(&keys.chain(addresses).collect::<String>())
    }

    /// The members of the network in `dir`, if it has recorded keys and members, and has neither a
    /// key nor an address in common with these settings.
    pub(crate) fn foreign_members(
        &self,
        dir: &Directory,
    ) -> Result<Option<Vec<Addr>>, StorageError> {
        let last = Self::read(dir)?;
        let members = LineageFile::members(dir)?;
        let is_recorded = !last.fingerprints.is_empty() && !members.is_empty();

        let shares_key = last.fingerprints.iter().any(|key| self.fingerprints.contains(key));
        let mut addresses = members.iter().chain(&last.addresses);
        let shares_address = addresses.any(|address| self.addresses.contains(address));
        Ok((is_recorded && !shares_key && !shares_address).then_some(members))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(fingerprints: &[&str], addresses: &[&str]) -> LastKeys {
        LastKeys {
            fingerprints: fingerprints.iter().map(ToString::to_string).collect(),
            addresses: addresses.iter().map(|address| Addr::listed(address).unwrap()).collect(),
        }
    }

    #[test]
    fn a_directory_is_foreign_only_if_all_recorded_keys_and_addresses_are() {
        let folder = tempfile::tempdir().unwrap();
        let dir = Directory::from(folder.path());
        let is_foreign =
            |keys, addresses| settings(keys, addresses).foreign_members(&dir).unwrap().is_some();

        let lineage = folder.path().join("lineage");
        std::fs::write(&lineage, "knew 10.0.0.1:6000\nknew 10.0.0.2:6000\n").unwrap();
        assert!(!is_foreign(&["c"], &["10.9.0.1:6000"]), "no key is recorded");

        settings(&["a", "b"], &["10.0.0.1:6000", "peers.test:6000"]).write(&dir).unwrap();
        assert!(is_foreign(&["c"], &["10.9.0.1:6000"]));
        assert!(is_foreign(&[], &["10.9.0.1:6000"]));
        assert!(!is_foreign(&["c", "b"], &["10.9.0.1:6000"]));
        assert!(!is_foreign(&["c"], &["10.9.0.1:6000", "10.0.0.2:6000"]));
        assert!(!is_foreign(&["c"], &["10.9.0.1:6000", "peers.test:6000"]));

        std::fs::remove_file(lineage).unwrap();
        assert!(!is_foreign(&["c"], &["10.9.0.1:6000"]), "no member is recorded");
    }
}
