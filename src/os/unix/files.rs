//! Files, directories and volumes.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

/// Writes all bytes at an offset. The file's position afterwards is unspecified.
pub(crate) fn write_all_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    file.write_all_at(bytes, offset)
}

/// Makes the names in a directory durable.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

pub(crate) fn is_deleted(file: &Metadata) -> bool {
    file.is_file() && file.nlink() == 0
}

/// Whether a file takes its space from the volume of a directory. False if one of them is missing.
/// Two volumes with exactly the same size and free space count as one.
pub(crate) fn is_on_volume_of(file: &Path, dir: &Path) -> bool {
    let Ok(of_file) = file.metadata() else { return false };
    let Ok(of_dir) = dir.metadata() else { return false };

    // Subvolumes of btrfs and the layers of an overlay have devices of their own, and share their
    // space.
    let is_same_device = of_file.dev() == of_dir.dev();
    of_file.is_file() && (is_same_device || space_of(file) == space_of(dir))
}

/// The name of a file for a text that may contain an IPv6 address.
pub(crate) fn file_name(text: &str) -> String {
    text.to_owned()
}

/// The bytes of the volume with this directory, and those that this user may still take. None if
/// the volume does not report its size.
#[allow(clippy::useless_conversion)] // the types differ between systems
pub(crate) fn space_of(dir: &Path) -> Option<(u64, u64)> {
    let found = nix::sys::statvfs::statvfs(dir).ok().filter(|volume| volume.blocks() > 0)?;
    let bytes = |blocks| u64::from(blocks).saturating_mul(found.fragment_size().into());
    Some((bytes(found.blocks()), bytes(found.blocks_available())))
}

/// Takes space on the volume for the first `length` bytes of a file. They may be overwritten.
pub(crate) fn allocate(file: &File, length: u64) -> io::Result<()> {
    let length = length.try_into().map_err(io::Error::other)?;
    #[cfg(target_os = "linux")]
    return Ok(nix::fcntl::posix_fallocate(file, 0, length)?);
    #[cfg(not(target_os = "linux"))]
    file.write_all_at(&vec![0; length], 0)
}

/// The command with which a user renames a directory.
pub(crate) fn move_command(from: &Path, to: &Path) -> String {
    format!("mv {} {}", shell_word(from), shell_word(to))
}

/// The command that deletes these files.
pub(crate) fn remove_command(files: &[PathBuf]) -> String {
    format!("rm {}", files.iter().map(shell_word).collect::<Vec<_>>().join(" "))
}

/// A path or a name as one word of a shell, in quotes if it needs them.
pub(crate) fn shell_word(word: impl AsRef<Path>) -> String {
    let text = word.as_ref().display().to_string();
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-:".contains(c));
    if is_plain { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}
