//! The processes of a rival, which end when they are dropped.

use std::path::Path;
use std::process::{Child, Command, Stdio};

pub struct Servers {
    running: Vec<Child>,
    _dir: tempfile::TempDir,
}

impl Servers {
    /// Runs a program once for each list of arguments, in a new folder below `scratch`.
    pub fn start(scratch: &Path, program: &str, arguments: impl Iterator<Item = String>) -> Self {
        let dir = tempfile::tempdir_in(scratch).unwrap();
        let start = |arguments: String| {
            let mut command = Command::new(program);
            command
                .args(arguments.split(' '))
                .current_dir(&dir)
                .stdout(Stdio::null())
                .stderr(Stdio::null());
            command
                .spawn()
                .unwrap_or_else(|error| panic!("cannot run {program}: {error}; install it"))
        };
        Self { running: arguments.map(start).collect(), _dir: dir }
    }

    pub fn first_pid(&self) -> u32 {
        self.running[0].id()
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for child in &mut self.running {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
