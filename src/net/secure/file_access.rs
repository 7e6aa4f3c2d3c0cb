//! Checks that other users cannot access a file with a secret.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;

use nix::unistd::{getegid, geteuid};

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
        let mut groups = vec![getegid().as_raw()];
        #[cfg(not(target_vendor = "apple"))]
        groups.extend(nix::unistd::getgroups().into_iter().flatten().map(nix::unistd::Gid::as_raw));
        Self { user: geteuid().as_raw(), groups }
    }

    /// Whether other users can access a file that this process created.
    fn exposes_made(&self, group: u32, mode: u32) -> bool {
        mode & OTHERS != 0 || (mode & GROUP != 0 && !self.groups.contains(&group))
    }

    /// Whether other users can access a file that the operator supplied.
    fn exposes_given(&self, owner: u32, group: u32, mode: u32) -> bool {
        let is_open = mode & (if owner == self.user { GROUP } else { GROUP_CHANGES }) != 0;
        is_open || self.exposes_made(group, mode)
    }
}

/// Whether other users can access a file that this program created. Access by one of the process's
/// groups is allowed. With `fsGroup`, Kubernetes grants that group access to all files in a volume
/// at each pod start.
pub fn exposes_made(file: &Metadata) -> bool {
    Process::this().exposes_made(file.gid(), file.mode())
}

/// Whether other users can access a file that the operator supplied. One of the process's groups
/// may have read access, but only if another user owns the file. That is how Kubernetes mounts a
/// secret in a pod with `fsGroup`.
pub fn exposes_given(file: &Metadata) -> bool {
    Process::this().exposes_given(file.uid(), file.gid(), file.mode())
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
