//! The processes of a rival.

use std::path::Path;
use std::process::{Command, Stdio};

use crate::process::Process;

pub struct Servers {
    running: Vec<Process>,
    _dir: tempfile::TempDir,
}

impl Servers {
    /// Runs a program once for each list of arguments, in a new folder below `scratch`.
    pub fn start(
        scratch: &Path,
        program: &str,
        arguments: impl IntoIterator<Item = String>,
    ) -> Self {
        let dir = tempfile::tempdir_in(scratch).unwrap();
        let start = |arguments: String| {
            let mut command = Command::new(program);
            command.args(arguments.split(' ')).current_dir(&dir);
            command.stdout(Stdio::null()).stderr(Stdio::null());
            Process::start(command)
        };
        Self { running: arguments.into_iter().map(start).collect(), _dir: dir }
    }

    pub fn pids(&self) -> Vec<u32> {
        self.running.iter().map(Process::pid).collect()
    }

    pub fn first_pid(&self) -> u32 {
        self.running[0].pid()
    }
}
