//! Files, directories and volumes.

use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Seek, SeekFrom, Write};
use std::os::windows::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The flag of `CreateFile` without which a directory cannot be opened.
const FILE_FLAG_BACKUP_SEMANTICS: u32 = 0x0200_0000;

pub(crate) fn write_all_at(mut file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    file.seek(SeekFrom::Start(offset))?;
    file.write_all(bytes)
}

/// Some file systems and shares cannot flush a directory. So a failure is no error here.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    let opened = OpenOptions::new().write(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(dir);
    let _ = opened.and_then(|dir| dir.sync_all());
    Ok(())
}

/// Stable Rust does not show the number of links.
pub(crate) fn is_deleted(_: &Metadata) -> bool {
    false
}

/// A name must not contain a colon.
pub(crate) fn file_name(text: &str) -> String {
    text.replace(':', "_")
}

pub(crate) fn space_of(dir: &Path) -> Option<(u64, u64)> {
    let found = fs4::statvfs(dir).ok().filter(|volume| volume.total_space() > 0)?;
    Some((found.total_space(), found.available_space()))
}

/// A file is not sparse by default, so its length takes space.
pub(crate) fn allocate(file: &File, length: u64) -> io::Result<()> {
    file.set_len(length)
}

/// The command is for `cmd`.
pub(crate) fn move_command(from: &Path, to: &Path) -> String {
    format!("move {} {}", shell_word(from), shell_word(to))
}

/// The command that deletes these files.
pub(crate) fn remove_command(files: &[PathBuf]) -> String {
    format!("del {}", files.iter().map(shell_word).collect::<Vec<_>>().join(" "))
}

/// A path or a name as one word of `cmd`, in quotes if it needs them.
pub(crate) fn shell_word(word: impl AsRef<Path>) -> String {
    let text = word.as_ref().display().to_string();
    let is_plain = text.chars().all(|c| c.is_alphanumeric() || r"\._-:".contains(c));
    if is_plain { text } else { format!("\"{text}\"") }
}

/// Compares the drives or shares.
pub(crate) fn is_on_volume_of(file: &Path, dir: &Path) -> bool {
    match (file.canonicalize(), dir.canonicalize()) {
        (Ok(file), Ok(dir)) => file.components().next() == dir.components().next(),
        _ => false,
    }
}
