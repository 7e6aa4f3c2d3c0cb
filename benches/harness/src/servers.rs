//! The processes of a rival.

use std::path::Path;
use std::process::Stdio;

use crate::launcher::{Launch, Launcher};
use crate::running::Running;

pub struct Servers {
    running: Vec<Running>,
    _launcher: Launcher,
}

impl Servers {
    /// Runs a program once for each list of arguments, in a new folder below `scratch`.
    pub fn start(
        scratch: &Path,
        program: &str,
        arguments: impl IntoIterator<Item = String>,
    ) -> Self {
        let launcher = Launcher::new(Launch { scratch: scratch.into(), ..Launch::default() }, &[]);
        let start = |arguments: String| {
            let mut command = launcher.wrapped(&[], program);
            Running::start(command.args(arguments.split(' ')).stderr(Stdio::null()))
        };
        Self { running: arguments.into_iter().map(start).collect(), _launcher: launcher }
    }

    pub fn pids(&self) -> Vec<u32> {
        self.running.iter().map(Running::pid).collect()
    }

    pub fn first_pid(&self) -> u32 {
        self.running[0].pid()
    }
}
