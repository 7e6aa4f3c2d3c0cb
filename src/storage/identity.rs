//! The identity of this process, and those of its seeds, in two small text files of the data
//! directory.
//!
//! `identity` holds the process's private key (its secret). `known-seeds` has a line for each seed
//! whose identity was learned. The secret is generated once. It is complete on disk before it is
//! used, and no other user can read it.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use super::small_file::{Directory, SmallFile};
use super::{StorageError, UNFINISHED, put_in_place, remove_if_there};
use crate::net::secure::{KnownSeeds, NetworkKeys, Secret, Security};
use crate::os::{create_private, exposes_made};
use crate::proto::base::address::Addr;
use crate::proto::base::identity::Identity;
use crate::proto::machine::network::Network;

/// Name of the file with the secret.
const SECRET: &str = "identity";
/// Name of the file with the identities of seeds.
const KNOWN_SEEDS: &str = "known-seeds";

/// The file with the secret of a data directory.
pub(crate) fn secret_file(dir: &Path) -> PathBuf {
    dir.join(SECRET)
}

/// Whether a data directory has a secret.
pub(crate) fn has_secret(dir: &Path) -> bool {
    secret_file(dir).exists()
}

/// Opens the secret in a data directory. Creates the directory and the file if they are missing.
///
/// # Errors
///
/// If the file cannot be read or created, is not a secret, or can be read by others.
pub(crate) fn open_secret(dir: &Path) -> Result<Secret, StorageError> {
    super::create_own_dir(dir)?;

    let file = secret_file(dir);
    let disk_error = |source| StorageError::Disk { file: file.clone(), source };
    if !file.try_exists().map_err(disk_error)? {
        make_secret(&dir.join(format!("{SECRET}{UNFINISHED}")), &file).map_err(disk_error)?;
    }

    // A secret that other users can read proves no identity.
    if exposes_made(&fs::metadata(&file).map_err(disk_error)?) {
        return Err(StorageError::Exposed(file));
    }

    read_secret(dir)?.ok_or_else(|| disk_error(io::ErrorKind::NotFound.into()))
}

fn read_secret(dir: impl Into<Directory>) -> Result<Option<Secret>, StorageError> {
    SmallFile::new(dir, SECRET).read(|text| Secret::parse(text).map_err(|error| error.to_string()))
}

/// As [`open_secret`], but the directory may also be in memory.
fn open_secret_in(dir: &Directory) -> Result<Secret, String> {
    let disk = match dir {
        Directory::Path(path) => return open_secret(path).map_err(|error| error.to_string()),
        Directory::Memory(disk) => disk,
    };

    if let Some(secret) = read_secret(dir).map_err(|error| error.to_string())? {
        return Ok(secret);
    }

    let secret = Secret::fresh().map_err(|error| error.to_string())?;
    disk.write(SECRET, &secret.line());
    Ok(secret)
}

/// Generates a secret and writes it under a temporary name first, so that a crash cannot leave a
/// partial file.
fn make_secret(unfinished: &Path, file: &Path) -> io::Result<()> {
    let secret = Secret::fresh().map_err(io::Error::other)?;

    remove_if_there(unfinished)?;
    let mut made = create_private(unfinished)?;
    writeln!(made, "{}", secret.line())?;
    made.sync_all()?;

    put_in_place(unfinished, file)?;
    remove_if_there(unfinished)
}

/// Reads the identities of seeds that this process has learned in earlier runs, and combines them
/// with those in the settings of `network`. The result stores each identity that is learned later
/// in the same file.
fn open_known_seeds(dir: &Directory, network: &Network) -> Result<KnownSeeds, StorageError> {
    let file = SmallFile::new(dir, KNOWN_SEEDS);
    let mut learned = file.read_lines("a seed's address and its identity", parse_known_seed)?;

    // If a seed has several lines, the last one wins. The file may have a seed that the settings do
    // not list yet.
    let mut seeds: BTreeMap<Addr, Option<Identity>> =
        learned.iter().map(|(seed, identity)| (*seed, Some(*identity))).collect();

    // An identity in the settings takes precedence over a learned one.
    for seed in network.seeds() {
        let known = seeds.entry(*seed).or_default();
        *known = network.identity(seed).or(*known);
    }

    // A new identity rewrites the whole file, and counts as learned only once it is on disk.
    let on_disk = learned.clone();
    let known = KnownSeeds::new(seeds, move |seed, identity| {
        let all = learned.iter().copied().chain([(seed, *identity)]);
        let lines: String = all.map(|(seed, identity)| format!("{seed} {identity}\n")).collect();
        file.replace(&lines)?;
        learned.push((seed, *identity));
        Ok(())
    });

    // `seeds` does not show which identities are on disk. With that list, the result does not store
    // a seed's last identity again.
    Ok(known.having_kept(on_disk))
}

/// Parses a line of the form `ADDRESS IDENTITY`.
fn parse_known_seed(line: &str) -> Option<(Addr, Identity)> {
    let (seed, identity) = line.split_once(' ')?;

    // A new seed may call before this process knows its host name. Its line then has the address
    // that is computed from that name. `Addr::listed` refuses such an address, because settings
    // must not have it.
    let seed = seed.parse().or_else(|_| Addr::listed(seed)).ok()?;
    let identity = identity.trim().parse().ok()?;
    Some((seed, identity))
}

/// The security of a node that keeps its identity and those of the seeds in `dir`. Without a
/// directory, each start has a new identity.
pub(crate) fn open_security(
    keys: NetworkKeys,
    dir: Option<&Directory>,
    network: &Network,
) -> Result<Security, String> {
    let Some(dir) = dir else { return Security::fresh(keys, network) };
    let secret = open_secret_in(dir)?;
    let seeds = open_known_seeds(dir, network).map_err(|error| error.to_string())?;
    Ok(Security::new(keys, secret, seeds))
}

#[cfg(test)]
mod tests {
    #[cfg(unix)]
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[cfg(unix)]
    #[test]
    fn a_secret_is_created_once_and_is_private() {
        let dir = tempfile::tempdir().unwrap();
        // An earlier process was killed while it made a secret.
        fs::write(dir.path().join("identity.new"), "12").unwrap();
        let secret = open_secret(dir.path()).unwrap();
        let file = dir.path().join(SECRET);
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(open_secret(dir.path()).unwrap().identity(), secret.identity());
        assert!(!dir.path().join("identity.new").exists());
        fs::set_permissions(&file, fs::Permissions::from_mode(0o604)).unwrap();
        assert!(matches!(open_secret(dir.path()), Err(StorageError::Exposed(_))));
        // Group access is accepted, because the file belongs to the process's own Unix group.
        fs::set_permissions(&file, fs::Permissions::from_mode(0o660)).unwrap();
        assert_eq!(open_secret(dir.path()).unwrap().identity(), secret.identity());
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        fs::write(&file, "").unwrap();
        assert!(matches!(open_secret(dir.path()), Err(StorageError::Damaged { .. })));
        assert_eq!(fs::read(&file).unwrap(), b"", "it is left as it is");
    }

    #[test]
    fn each_address_that_was_written_is_read_again() {
        let (dir, network) = (tempfile::tempdir().unwrap(), Network::new("test", []));
        let open = || open_known_seeds(&dir.path().into(), &network).unwrap();
        let of_unknown_name = "[100::7]:5000";
        for (byte, text) in (1..).zip([of_unknown_name, "0.0.0.0:0", "[::ffff:10.0.0.1]:5000"]) {
            let (seed, identity) = (text.parse().unwrap(), Identity([byte; 32]));
            assert!(open().answered(seed, &identity));
            assert_eq!(open().known(&seed), Some(identity), "{text}");
        }
    }

    #[test]
    fn known_seeds_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let addr = |port| Addr::from(([127, 0, 0, 1], port));
        let id = |byte| Identity([byte; 32]);
        let network = Network::new("test", [addr(1), addr(2)]).with_identity(addr(1), id(1));
        let known = open_known_seeds(&dir.path().into(), &network).unwrap();
        assert!(known.answered(addr(2), &id(2)));
        let known = open_known_seeds(&dir.path().into(), &network).unwrap();
        assert_eq!((known.known(&addr(1)), known.known(&addr(2))), (Some(id(1)), Some(id(2))));
        // A seed is known by the name of its host, whatever its address.
        let named = Addr::named("seed.test", 3).unwrap();
        let with_name = Network::new("test", [addr(1), named]);
        assert!(open_known_seeds(&dir.path().into(), &with_name).unwrap().answered(named, &id(4)));
        let known = open_known_seeds(&dir.path().into(), &with_name).unwrap();
        assert_eq!((known.known(&named), known.answered(named, &id(5))), (Some(id(4)), false));
        // A new seed has joined, but CONFIG does not list it yet.
        assert!(open_known_seeds(&dir.path().into(), &network).unwrap().answered(addr(9), &id(6)));
        let known = open_known_seeds(&dir.path().into(), &network).unwrap();
        assert!(!known.answered(addr(9), &id(7)), "nobody else is taken for it after a restart");
        // The settings override a learned identity.
        let network = network.with_identity(addr(2), id(3));
        let known = open_known_seeds(&dir.path().into(), &network).unwrap();
        assert_eq!(known.known(&addr(2)), Some(id(3)));
        // An earlier release was killed while it added a line.
        fs::write(dir.path().join(KNOWN_SEEDS), format!("{} {}\n127.0.0.1:8 0a", addr(7), id(7)))
            .unwrap();
        assert!(open_known_seeds(&dir.path().into(), &network).unwrap().answered(addr(8), &id(8)));
        let known = open_known_seeds(&dir.path().into(), &network).unwrap();
        assert_eq!((known.known(&addr(7)), known.known(&addr(8))), (Some(id(7)), Some(id(8))));
        fs::write(dir.path().join(KNOWN_SEEDS), "\n127.0.0.1:1\n").unwrap();
        let error = open_known_seeds(&dir.path().into(), &network).unwrap_err().to_string();
        assert!(error.contains("line 2"), "{error}");
    }
}
