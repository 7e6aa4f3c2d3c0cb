//! Owners and permissions of files. Other users must not access a file with a secret.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, lchown};
use std::path::Path;

use nix::unistd::{getegid, geteuid};

/// Mode of a file that only its owner reads and writes.
const PRIVATE: u32 = 0o600;
/// Mode of a directory that only its owner enters.
const PRIVATE_DIR: u32 = 0o700;
/// Mode of a new log, which the owner's group may read.
const LOG: u32 = 0o640;
/// The sticky bit, which marks a directory that many users share, such as `/tmp`.
const SHARED_DIR: u32 = 0o1000;
/// Permission masks for secret files. A file that other users can access is refused. The process's
/// own groups may have access, because Kubernetes grants access by group.
const OTHERS: u32 = 0o007;
const GROUP: u32 = 0o070;
/// The group's write and execute bits.
const GROUP_CHANGES: u32 = 0o030;

/// The user and the groups of a process.
#[derive(Debug)]
struct Process {
    user: u32,
    groups: Vec<u32>,
}

impl Process {
    fn this() -> Self {
        let groups = [getegid()].into_iter();
        #[cfg(not(target_vendor = "apple"))]
        let groups = groups.chain(nix::unistd::getgroups().into_iter().flatten());
        Self { user: geteuid().as_raw(), groups: groups.map(|group| group.as_raw()).collect() }
    }

    /// Whether other users can access a file that this process created.
    fn exposes_made(&self, group: u32, mode: u32) -> bool {
        let is_open_to_all = mode & OTHERS != 0;
        let is_open_to_foreign_group = mode & GROUP != 0 && !self.groups.contains(&group);
        is_open_to_all || is_open_to_foreign_group
    }

    /// Whether other users can access a file that the operator supplied.
    fn exposes_given(&self, owner: u32, group: u32, mode: u32) -> bool {
        // The group may read the file only if another user owns it, and may never change it.
        let forbidden = if owner == self.user { GROUP } else { GROUP_CHANGES };
        mode & forbidden != 0 || self.exposes_made(group, mode)
    }
}

/// Whether other users can access a file that this program created. Access by one of the process's
/// groups is allowed. With `fsGroup`, Kubernetes grants that group access to all files in a volume
/// at each pod start.
pub(crate) fn exposes_made(file: &Metadata) -> bool {
    Process::this().exposes_made(file.gid(), file.mode())
}

/// Whether other users can access a file that the operator supplied. One of the process's groups
/// may have read access, but only if another user owns the file. That is how Kubernetes mounts a
/// secret in a pod with `fsGroup`.
pub(crate) fn exposes_given(file: &Metadata) -> bool {
    Process::this().exposes_given(file.uid(), file.gid(), file.mode())
}

/// The permission bits of a file, for an error.
pub(crate) fn mode_of(file: &Metadata) -> u32 {
    file.mode() & 0o7777
}

/// Creates a new file that other users cannot access.
pub(crate) fn create_private(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(PRIVATE).open(path)
}

/// Closes a directory to other users, unless it is a shared one.
pub(crate) fn make_private(dir: &Path) -> io::Result<()> {
    if fs::metadata(dir)?.mode() & SHARED_DIR != 0 {
        return Ok(());
    }
    fs::set_permissions(dir, fs::Permissions::from_mode(PRIVATE_DIR))
}

/// Opens a log for appending. Other users cannot read one that this call creates.
pub(crate) fn open_log(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(LOG).open(path)
}

/// If this process runs as root, gives `path` to the owner of `dir`. A service that runs as that
/// user could not use it otherwise.
pub(crate) fn give_to_owner_of(dir: &Path, path: &Path) -> io::Result<()> {
    let owner = fs::metadata(dir)?;
    let is_needed = geteuid().is_root() && owner.uid() != 0;
    if is_needed { lchown(path, Some(owner.uid()), Some(owner.gid())) } else { Ok(()) }
}

/// The step that gives this process access to a path, if another user has caused the error. That
/// user owns the path, or the closest directory above it that this process can see.
pub(crate) fn access_advice(path: &Path, error: &io::Error) -> Option<String> {
    let (path, found) =
        path.ancestors().find_map(|above| Some((above, fs::metadata(above).ok()?)))?;
    let owner = found.uid();
    let user = geteuid();

    let is_owner_the_cause =
        error.kind() == io::ErrorKind::PermissionDenied && owner != user.as_raw();
    if !is_owner_the_cause {
        return None;
    }

    let shown = path.display();
    let cause = format!("{shown} belongs to uid {owner}, and this process runs as uid {user}");
    let step = if found.is_dir() {
        format!("chown -R {user} it if it is only for this program, or choose another directory")
    } else {
        format!("chown {user} it, on the host if it is mounted into a container")
    };
    Some(format!("{cause}: {step}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_may_be_accessible_to_a_group_of_the_process() {
        let process = Process { user: 7, groups: vec![7, 10] };
        for (owner, group, mode, made, given) in [
            (7, 7, 0o600, false, false),
            (7, 7, 0o400, false, false),
            // The kubelet has added permissions for the group.
            (7, 10, 0o660, false, true),
            (7, 7, 0o640, false, true),
            (7, 11, 0o640, true, true),
            (7, 7, 0o604, true, true),
            // A secret that the kubelet has mounted.
            (0, 10, 0o440, false, false),
            (0, 10, 0o460, false, true),
            (0, 11, 0o440, true, true),
            (0, 10, 0o444, true, true),
        ] {
            let mode = 0o100_000 | mode;
            let exposed =
                (process.exposes_made(group, mode), process.exposes_given(owner, group, mode));
            assert_eq!(exposed, (made, given), "{owner} {group} {mode:o}");
        }
    }
}
