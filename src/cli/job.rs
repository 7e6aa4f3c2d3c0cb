//! One run of a handler's or an answerer's command, under a guard of its own (`supervisor`). The event's
//! data arrives on stdin and in variables, and no shell reads it.

use std::ffi::OsString;
use std::io;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{ChildStdin, ChildStdout};
use tokio::time::{sleep, timeout};

use super::exit_reason::ExitReason;
use super::supervisor::{CHECK, Guard, RARE_CHECK, Rules, exit_with, guard_command};
use crate::config::fleet_args::{EVENT_VARIABLE, Program};
use crate::os::{Descendants, Signal, SignalListener, is_runnable, start_guard};

/// The first argument of a job's guard. Its parent, its grace in seconds and the command follow.
pub(super) const GUARD_FLAG: &str = "--guard-job";
/// Time between SIGTERM and SIGKILL for the command of a handler that is stopped.
const GRACE: Duration = Duration::from_secs(10);
/// Time in which a stop still reaches the background processes of a command that has ended. Ctrl-C may
/// end the command before its guard learns of it.
pub(super) const LINGER: Duration = Duration::from_millis(100);
/// Time for reading the rest of the output, if a background process keeps the pipe open.
const LAST_OUTPUT: Duration = Duration::from_millis(50);

/// The kind of an event, and its details: the ends of the variables' names, and their values.
pub(super) struct Event<'a> {
    pub kind: &'a str,
    pub details: &'a [(&'a str, &'a str)],
}

/// A running command. If it is dropped, the command and its children are ended.
pub(super) struct Job {
    guard: Descendants,
    captures: bool,
}

impl Job {
    /// Starts the command. The output of a job that `captures` it is of no use once the job is dropped, so
    /// that job is killed.
    pub fn start(program: &Program, event: &Event<'_>, captures: bool) -> io::Result<Self> {
        let (mut command, grace) = (guard_command()?, if captures { 0 } else { GRACE.as_secs() });
        command.args([GUARD_FLAG, &std::process::id().to_string(), &grace.to_string()]);
        command.args(&program.words).env(EVENT_VARIABLE, event.kind).stdin(Stdio::piped());
        for (name, value) in event.details {
            command.env(format!("{EVENT_VARIABLE}_{name}"), value);
        }
        if captures {
            command.stdout(Stdio::piped());
        }
        let guard = start_guard(&mut command, false).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot start the command: {error}"))
        })?;
        Ok(Self { guard, captures })
    }

    /// Writes `input` to the command, and waits for its end. Returns its captured output.
    ///
    /// # Errors
    ///
    /// If the command fails, or its output is longer than `limit` bytes.
    pub async fn finish(mut self, input: &[u8], limit: usize) -> io::Result<Vec<u8>> {
        let stdin = self.guard.stdin.take().map(ChildStdin::from_std).transpose()?;
        let stdout = self.guard.stdout.take().map(ChildStdout::from_std).transpose()?;
        let (mut stdout, mut output) = (stdout.map(|pipe| pipe.take(limit as u64 + 1)), Vec::new());
        let mut read = async |output: &mut Vec<u8>| {
            if let Some(stdout) = &mut stdout {
                while stdout.read_buf(output).await? > 0 {}
            }
            let too_long = || io::Error::other(format!("its output is longer than {limit} bytes"));
            if output.len() > limit { Err(too_long()) } else { Ok(()) }
        };
        let write = async {
            if let Some(mut stdin) = stdin {
                // A command need not read its input.
                let _ = stdin.write_all(input).await;
            }
            std::future::pending().await
        };
        let code = tokio::select! {
            code = self.ended() => code?,
            Err(error) = read(&mut output) => return Err(error),
            never = write => never,
        };
        timeout(LAST_OUTPUT, read(&mut output)).await.unwrap_or(Ok(()))?;
        match code {
            0 => Ok(output),
            _ => Err(io::Error::other(format!("the command has failed (exit status: {code})"))),
        }
    }

    async fn ended(&mut self) -> io::Result<u8> {
        let mut children = SignalListener::new(Signal::ChildEnded)?;
        loop {
            self.guard.reap();
            if let Some(code) = self.guard.code {
                return Ok(code);
            }
            tokio::select! {
                _ = children.recv() => {}
                () = sleep(RARE_CHECK) => {}
            }
        }
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.guard.reap();
        if self.guard.code.is_none() {
            self.guard.signal_child(Signal::Terminate);
        }
        // A handler's job is dropped only as the process ends, so the wait blocks nothing. Without it,
        // the next handler's first run could overlap this one.
        while !self.captures && self.guard.code.is_none() {
            std::thread::sleep(CHECK);
            self.guard.reap();
        }
    }
}

/// Runs a handler's command to its end. The error says why it has failed.
pub(super) async fn run(program: &Program, event: &Event<'_>, input: &[u8]) -> io::Result<()> {
    Job::start(program, event, false)?.finish(input, 0).await.map(drop)
}

/// Runs the guard of a job. `args` follow [`GUARD_FLAG`].
pub(super) fn guard(args: &[OsString]) -> Result<(), ExitReason> {
    let number = |index: usize| args.get(index)?.to_str()?.parse::<i32>().ok();
    let (Some(parent), Some(grace), Some(words)) = (number(0), number(1), args.get(2..)) else {
        return Err(ExitReason::usage(format!(
            "{GUARD_FLAG} is only for handlers; see peer --help"
        )));
    };
    let rules = Rules {
        grace: Duration::from_secs(grace.unsigned_abs().into()),
        passes_signals: false,
        linger: LINGER,
        ends_leftovers: false,
    };
    exit_with(async { Ok(Guard::new(parent)?.run(words, &[], &rules, &mut ()).await.code) })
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
