//! Permissions of files. A file inherits those of its folder, and they are not checked. The folders
//! of a user's profile are private by default.

use std::fs::{File, Metadata};
use std::io;
use std::path::Path;

pub(crate) fn exposes_made(_: &Metadata) -> bool {
    false
}

pub(crate) fn exposes_given(_: &Metadata) -> bool {
    false
}

pub(crate) fn mode_of(_: &Metadata) -> u32 {
    0
}

pub(crate) fn create_private(path: &Path) -> io::Result<File> {
    File::create_new(path)
}

pub(crate) fn make_private(_: &Path) -> io::Result<()> {
    Ok(())
}

pub(crate) fn open_log(path: &Path) -> io::Result<File> {
    File::options().append(true).create(true).open(path)
}

pub(crate) fn give_to_owner_of(_: &Path, _: &Path) -> io::Result<()> {
    Ok(())
}

pub(crate) fn access_advice(_: &Path, _: &io::Error) -> Option<String> {
    None
}
