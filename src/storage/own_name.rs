//! The host name under which CONFIG lists a seed, in a text file in its data directory.

use super::StorageError;
use super::small_file::{Directory, SmallFile};
use crate::proto::base::address::Addr;

const FILE: &str = "name";

/// Reads the name in this data directory, if there is one.
pub(crate) fn read_own_name(dir: impl Into<Directory>) -> Result<Option<Addr>, StorageError> {
    let parse = |line: &str| Addr::listed(line).ok();
    Ok(SmallFile::new(dir, FILE).read_lines("a name with a port", parse)?.pop())
}

/// Stores the name, and returns once it is on disk.
pub(crate) fn keep_own_name(dir: impl Into<Directory>, name: Addr) -> Result<(), StorageError> {
    let file = SmallFile::new(dir, FILE);
    file.replace(&format!("{name}\n"))
        .map_err(|source| StorageError::Disk { file: file.path(), source })
}
