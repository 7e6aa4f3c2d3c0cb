//! One run of a handler's or an answerer's command, under a guard of its own (`supervisor`). The
//! event's data arrives on stdin and in variables, and no shell reads it.

use std::ffi::OsString;
use std::io;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, Take};
use tokio::process::{ChildStdin, ChildStdout};
use tokio::time::{sleep, timeout};

use super::exit_reason::ExitReason;
use super::supervisor::{CHECK, Guard, RARE_CHECK, Rules, exit_with, guard_command};
use crate::os::{Descendants, Signal, SignalListener, is_runnable, start_guard};
use crate::programs::config::attach_args::{EVENT_VARIABLE, Program};

/// The first argument of a job's guard. Its parent, its grace in seconds and the command follow.
pub(super) const GUARD_FLAG: &str = "--guard-job";
/// Time between SIGTERM and SIGKILL for the command of a handler that is stopped.
const GRACE: Duration = Duration::from_secs(10);
/// Time in which a stop still reaches the background processes of a command that has ended. Ctrl-C
/// may end the command before its guard learns of it.
pub(super) const LINGER: Duration = Duration::from_millis(100);
/// Time for reading the rest of the output, if a background process keeps the pipe open.
const LAST_OUTPUT: Duration = Duration::from_millis(50);

/// The event for which a command runs, as its environment variables describe it.
pub(super) struct Event<'a> {
    /// The value of `RUMORMILL_EVENT`.
    pub kind: &'a str,
    /// Further variables by name and value. The name `KEY` stands for `RUMORMILL_EVENT_KEY`.
    pub details: &'a [(&'a str, &'a str)],
}

/// A running command. If it is dropped, the command and its children are ended.
pub(super) struct Job {
    guard: Descendants,
    /// Whether the command's output is read, as the answer to a query.
    captures: bool,
}

impl Job {
    /// Starts a handler's command for one event. It runs under a [guard](Guard), which ends the
    /// command if this process is killed. With `captures` the output is read, as the answer to a
    /// query.
    pub(crate) fn start(program: &Program, event: &Event<'_>, captures: bool) -> io::Result<Self> {
        // `grace` is the seconds between SIGTERM and SIGKILL when the job is dropped. Nobody would
        // read an answer then, so its command gets none.
        let grace = if captures { 0 } else { GRACE.as_secs() };
        let mut command = guard_command()?;
        command.args([GUARD_FLAG, &std::process::id().to_string(), &grace.to_string()]);
        command.args(&program.words);

        command.env(EVENT_VARIABLE, event.kind);
        for (name, value) in event.details {
            command.env(format!("{EVENT_VARIABLE}_{name}"), value);
        }

        command.stdin(Stdio::piped());
        if captures {
            command.stdout(Stdio::piped());
        }

        let adopts_orphans = false;
        let guard = start_guard(&mut command, adopts_orphans).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot start the command: {error}"))
        })?;
        Ok(Self { guard, captures })
    }

    /// Writes `input` to the command, and waits for its end. Returns its captured output.
    ///
    /// # Errors
    ///
    /// If the command fails, or its output is longer than `limit` bytes.
    pub(crate) async fn finish(mut self, input: &[u8], limit: usize) -> io::Result<Vec<u8>> {
        let stdin = self.guard.stdin.take().map(ChildStdin::from_std).transpose()?;
        let stdout = self.guard.stdout.take().map(ChildStdout::from_std).transpose()?;
        // One byte beyond the limit shows that the output is too long.
        let mut stdout = stdout.map(|pipe| pipe.take(limit as u64 + 1));
        let mut output = Vec::new();

        // The input is written and the output is read while the command runs. Only the command's
        // end, or a failure of the read, may end the `select!`. So the writer closes stdin and then
        // waits for ever.
        let write = async {
            if let Some(mut stdin) = stdin {
                // A command need not read its input.
                let _ = stdin.write_all(input).await;
            }
            std::future::pending().await
        };
        let code = tokio::select! {
            code = self.ended() => code?,
            Err(error) = read_output(&mut stdout, &mut output, limit) => return Err(error),
            never = write => never,
        };

        // A background process may keep the pipe open, so the rest is read only for a moment.
        let read_rest = read_output(&mut stdout, &mut output, limit);
        timeout(LAST_OUTPUT, read_rest).await.unwrap_or(Ok(()))?;

        match code {
            0 => Ok(output),
            _ => Err(io::Error::other(format!("the command has failed (exit status: {code})"))),
        }
    }

    /// Waits until the guard has ended. Returns its exit code, which is that of the command.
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

        // A handler's job is dropped only as the process ends, so the wait blocks nothing. Without
        // it, the next handler's first run could overlap this one.
        while !self.captures && self.guard.code.is_none() {
            std::thread::sleep(CHECK);
            self.guard.reap();
        }
    }
}

/// Appends to `output` all that the command writes, if its `stdout` is captured. Fails if that
/// makes more than `limit` bytes.
async fn read_output(
    stdout: &mut Option<Take<ChildStdout>>,
    output: &mut Vec<u8>,
    limit: usize,
) -> io::Result<()> {
    if let Some(stdout) = stdout {
        while stdout.read_buf(output).await? > 0 {}
    }

    if output.len() > limit {
        return Err(io::Error::other(format!("its output is longer than {limit} bytes")));
    }
    Ok(())
}

/// Runs a handler's command to its end. The error has the reason why it has failed.
pub(super) async fn run(program: &Program, event: &Event<'_>, input: &[u8]) -> io::Result<()> {
    Job::start(program, event, false)?.finish(input, 0).await.map(drop)
}

/// Runs this process as a [guard](Guard): it runs one command of a handler, and ends it with all
/// its children if the handler stops or is killed. `args` follow [`GUARD_FLAG`]: the handler's
/// process id, the seconds between SIGTERM and SIGKILL, and the command.
pub(super) fn guard(args: &[OsString]) -> Result<(), ExitReason> {
    let number = |index: usize| args.get(index)?.to_str()?.parse::<i32>().ok();
    let misuse =
        || ExitReason::usage(format!("{GUARD_FLAG} is only for handlers; see peer --help"));
    let parent = number(0).ok_or_else(misuse)?;
    let grace = number(1).ok_or_else(misuse)?;
    let words = args.get(2..).ok_or_else(misuse)?;

    // A signal ends all processes. If the command ends by itself, its background processes go on,
    // unless a signal follows within `linger`: Ctrl-C may end the command before it reaches this
    // guard.
    let rules = Rules {
        grace: Duration::from_secs(grace.unsigned_abs().into()),
        passes_signals: false,
        linger: LINGER,
        ends_leftovers: false,
    };
    exit_with(async {
        let mut guard = Guard::new(parent)?;
        // A permit is a condition for the command to go on, such as a held lock. This one has none.
        let no_permit = &mut ();
        let end = guard.run(words, &[], &rules, no_permit).await;
        Ok(end.code)
    })
}

/// Refuses a program that does not exist, before the first event would show it.
pub(super) fn check(program: &Program) -> Result<(), ExitReason> {
    let Some(name) = program.words.first().map(std::path::Path::new) else { return Ok(()) };

    // Only a bare name is searched in PATH. Without PATH the program is assumed to exist.
    let is_found = if name.components().count() > 1 {
        is_runnable(name)
    } else if let Some(dirs) = std::env::var_os("PATH") {
        std::env::split_paths(&dirs).any(|dir| is_runnable(&dir.join(name)))
    } else {
        true
    };
    if is_found {
        return Ok(());
    }

    let text =
        format!("cannot run {}: no executable file; check its path and its mode", name.display());
    Err(ExitReason::usage(text))
}
