//! One run of an operator's command. The event's data arrives on stdin and in variables, and no shell
//! reads it.

use std::io::{self, ErrorKind};
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};

use super::exit_reason::{ExitReason, warn};
use crate::config::fleet_args::{EVENT_VARIABLE, Program};
use crate::os::{ProcessGroup, Signal, is_runnable};

/// Time between SIGTERM and SIGKILL for the command of a handler that is stopped.
const GRACE: Duration = Duration::from_secs(10);
/// Interval of the checks whether it has ended.
const CHECK: Duration = Duration::from_millis(10);

/// A running command. If it is dropped, the command and its children are ended.
pub(super) struct Job {
    child: Child,
    group: Option<ProcessGroup>,
    captures: bool,
}

impl Job {
    /// Starts the command. `details` are the ends of the variables' names, and their values. The output
    /// of a job that `captures` it is of no use once the job is dropped, so that job is killed.
    pub fn start(
        program: &Program,
        (event, details): (&str, &[(&str, &str)]),
        captures: bool,
    ) -> io::Result<Self> {
        let (name, arguments) = program.words.split_first().ok_or(ErrorKind::NotFound)?;
        let mut command = Command::new(name);
        command.args(arguments).env(EVENT_VARIABLE, event).stdin(Stdio::piped());
        command
            .envs(details.iter().map(|(name, value)| (format!("{EVENT_VARIABLE}_{name}"), value)));
        if captures {
            command.stdout(Stdio::piped());
        }
        let (child, group) = ProcessGroup::spawn(&mut command).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot run {}: {error}", name.display()))
        })?;
        Ok(Self { child, group: Some(group), captures })
    }

    /// Writes `input` to the command, and waits for its end. Returns its status and its captured output.
    ///
    /// # Errors
    ///
    /// If the output is longer than `limit` bytes.
    pub async fn finish(mut self, input: &[u8], limit: usize) -> io::Result<(ExitStatus, Vec<u8>)> {
        let (stdin, stdout) = (self.child.stdin.take(), self.child.stdout.take());
        let write = async {
            if let Some(mut stdin) = stdin {
                // A command need not read its input.
                let _ = stdin.write_all(input).await;
            }
            std::future::pending().await
        };
        let wait = async {
            let mut output = Vec::new();
            if let Some(stdout) = stdout
                && stdout.take(limit as u64 + 1).read_to_end(&mut output).await? > limit
            {
                return Err(io::Error::other(format!("its output is longer than {limit} bytes")));
            }
            let status = self.child.wait().await?;
            // Processes that the command has left in the background go on.
            self.group = None;
            Ok((status, output))
        };
        tokio::select! {
            ended = wait => ended,
            never = write => never,
        }
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        let Some(group) = &mut self.group else { return };
        if !self.captures {
            // A handler's job is dropped only as the process ends, so the wait blocks nothing. Without it,
            // the next handler's first run could overlap this one.
            group.signal(Signal::Terminate);
            let start = Instant::now();
            while start.elapsed() < GRACE {
                let _ = self.child.try_wait();
                if group.is_empty() {
                    return;
                }
                std::thread::sleep(CHECK);
            }
        }
        group.signal(Signal::Kill);
    }
}

/// Runs a handler's command to its end. A failure is a line on stderr, and the handler goes on.
pub(super) async fn run(program: &Program, event: (&str, &[(&str, &str)]), input: &[u8]) {
    match async { Job::start(program, event, false)?.finish(input, 0).await }.await {
        Ok((status, _)) if status.success() => {}
        Ok((status, _)) => warn("peer", &format!("the command has failed ({status})")),
        Err(error) => warn("peer", &error.to_string()),
    }
}

/// Refuses a program that does not exist, before the first event would show it.
pub(super) fn check(program: &Program) -> Result<(), ExitReason> {
    let Some(name) = program.words.first().map(std::path::Path::new) else { return Ok(()) };
    let is_found = match std::env::var_os("PATH") {
        _ if name.components().count() > 1 => is_runnable(name),
        Some(dirs) => std::env::split_paths(&dirs).any(|dir| is_runnable(&dir.join(name))),
        None => true,
    };
    let what = || {
        format!("cannot run {}: no executable file; check its path and its mode", name.display())
    };
    if is_found { Ok(()) } else { Err(ExitReason::usage(what())) }
}
