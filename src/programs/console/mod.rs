//! The console (docs/reference/console.md): one command a line, and its answer.
//!
//! `command` parses a line, `answer` runs it over HTTP and formats the result, and `prompt` is the
//! line editor. A peer's own console uses in-process connections. `peer --attach` connects to any
//! node over TCP.
//!
//! On a terminal, lines can be edited and recalled, and the log of a peer appears above the prompt.
//! Through a pipe, commands and answers are plain lines, and the log goes elsewhere. Each command
//! gets exactly one answer, except for streams, which run until Ctrl-C.

mod above_prompt;
mod answer;
mod claims;
mod command;
pub(crate) mod fence;
pub(crate) mod fleet;
mod prompt;
mod silence;

use std::io::{self, BufRead, IsTerminal, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustyline::error::ReadlineError;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

use self::above_prompt::AbovePrompt;
pub(crate) use self::answer::Failure;
pub(crate) use self::answer::Style;
pub(crate) use self::answer::{about_one_copy, about_siblings};
use self::claims::PromptClaims;
pub(crate) use self::command::Command;
pub(crate) use self::command::respelling;
use self::prompt::{Completion, Prompt, prompt};
pub(crate) use self::silence::unless_silent;
use crate::client::Client;
use crate::encoding::decoded;
use crate::http::json::printable;
use crate::node::PeerHandle;
use crate::os::{self, Signal, SignalListener, TerminalModes, is_at_terminal};
use crate::programs::config::fleet_args::FleetCommand;
use crate::programs::shared_log::Screen;

/// The prompt on a terminal.
const PROMPT: &str = "> ";
/// Longest time that the first command waits for the peer to be ready. After that the command runs
/// anyway, because a replica is always writable.
const JOINING: Duration = Duration::from_secs(2);
/// Maximum length of a command in bytes: room for the largest value.
const MAX_LINE: u64 = 2 << 20;

/// Where commands come from.
pub(crate) enum Commands {
    /// A terminal with a line editor, and the terminal settings to restore at exit.
    Terminal(Box<Prompt>, TerminalModes),
    /// Plain lines.
    Lines,
}

/// Decides whether a peer has a console. Returns the source of its commands, if it has, and the
/// place where its log is shown. `wanted` is the user's choice, if there is one. Without a choice,
/// a peer has a console if it runs at a terminal.
pub(crate) fn prepare(wanted: Option<bool>) -> (Option<Commands>, Screen) {
    let at_terminal = is_at_terminal();
    if !wanted.unwrap_or(at_terminal) {
        return (None, Screen::Stdout);
    }

    // The line editor needs a terminal for both its input and its output. It installs handlers for
    // Ctrl-C and resizes, but notices a signal only in its own thread. So those signals are blocked
    // here, and `Console::start` gives each to one thread.
    if at_terminal
        && io::stdout().is_terminal()
        && let Ok((editor, modes)) = prompt()
        && os::block_editor_signals().is_ok()
    {
        let log = Box::new(AbovePrompt);
        return (Some(Commands::Terminal(Box::new(editor), modes)), Screen::Prompt(log));
    }

    // Commands are plain lines. With an explicit `--console`, stdout is reserved for answers.
    // Otherwise keep the log on stdout, which the user may have redirected to a log file.
    let screen = if wanted == Some(true) { Screen::Stderr } else { Screen::Stdout };
    (Some(Commands::Lines), screen)
}

/// A command that runs until Ctrl-C.
#[derive(Clone, Debug, Default)]
pub(crate) struct Foreground(Arc<ForegroundState>);

#[derive(Debug, Default)]
struct ForegroundState {
    /// Whether a command runs, and has not been ended yet.
    is_running: AtomicBool,
    /// Notified when Ctrl-C ends that command.
    ended: Notify,
}

impl Foreground {
    /// Ends the running command. Returns false if there is none.
    pub(crate) fn end(&self) -> bool {
        let ForegroundState { is_running, ended } = &*self.0;
        let was_running = is_running.swap(false, Ordering::Relaxed);
        if was_running {
            ended.notify_one();
        }
        was_running
    }

    /// Runs a command that Ctrl-C ends. Returns `None` if it was ended.
    async fn run<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let ForegroundState { is_running, ended } = &*self.0;
        is_running.store(true, Ordering::Relaxed);
        let done = tokio::select! {
            done = work => Some(done),
            () = ended.notified() => None,
        };

        let was_ended = !is_running.swap(false, Ordering::Relaxed);
        if was_ended && done.is_some() {
            // Ctrl-C arrived just as the command finished. Consume the notification, or it would
            // cancel the next command.
            ended.notified().await;
        }
        done
    }
}

/// The console of a peer.
pub(crate) struct Console {
    ended: oneshot::Receiver<()>,
    modes: Option<TerminalModes>,
    foreground: Foreground,
}

impl Console {
    /// Starts the console of `peer` on a separate thread, because a read from a terminal cannot be
    /// cancelled. The console runs its commands through `client`.
    ///
    /// # Errors
    ///
    /// If the thread cannot be started.
    pub(crate) fn start(
        commands: Commands,
        peer: PeerHandle,
        client: Client,
        foreground: Foreground,
    ) -> io::Result<Self> {
        let (end, ended) = oneshot::channel();
        let runtime = Handle::current();

        // The line editor changes the settings of the terminal. `modes` has those to restore.
        let modes = match &commands {
            Commands::Terminal(_, modes) => Some(modes.clone()),
            Commands::Lines => None,
        };
        let has_editor = modes.is_some();
        let style =
            if has_editor || io::stdout().is_terminal() { Style::Screen } else { Style::Lines };

        // With the editor, `prepare` has blocked SIGINT, so a thread has to wait for it. At Ctrl-C
        // that thread cancels a running `watch` or `events`. If `foreground.end()` finds no such
        // command, the thread stops the peer.
        if has_editor {
            let foreground = foreground.clone();
            os::receive_interrupts(move || foreground.end())?;
        }

        let command_loop = CommandLoop {
            runtime,
            client,
            style,
            foreground: foreground.clone(),
            peer_to_await: Some(peer),
            is_attached: false,
            claims: PromptClaims::default(),
        };
        std::thread::Builder::new().name("commands".to_owned()).spawn(move || {
            // The editor notices a new size of the window only if the signal interrupts its own
            // thread.
            os::receive_resizes();
            // If stdin or stdout fails, the console ends, as at the end of its input.
            let _ = command_loop.serve(commands);
            let _ = end.send(());
        })?;
        Ok(Self { ended, modes, foreground })
    }

    /// Waits for `quit` or the end of the input. A console that has panicked leaves its peer
    /// running.
    pub(crate) async fn ended(&mut self) {
        let has_panicked = (&mut self.ended).await.is_err();
        if has_panicked {
            if let Some(modes) = &self.modes {
                os::restore_terminal(modes);
            }
            std::future::pending().await
        }
    }
}

impl Drop for Console {
    /// Restores the terminal settings, because the console thread may be blocked reading a line.
    /// Also cancels any streaming command, since the runtime is shutting down.
    fn drop(&mut self) {
        self.foreground.end();
        above_prompt::end_line();
        if let Some(modes) = &self.modes {
            os::restore_terminal(modes);
        }
    }
}

/// Runs a console against another process (`peer --attach`) until `quit` or the end of input.
///
/// # Errors
///
/// If stdin or stdout fails.
pub(crate) fn attached(runtime: Handle, client: Client, style: Style) -> io::Result<()> {
    let foreground = Foreground::default();

    // Ctrl-C cancels the running command, and does not end this process. After each line the editor
    // restores the handler that it has found, so this one has to be installed before it starts.
    let mut interrupts = {
        let _within = runtime.enter();
        SignalListener::new(Signal::Interrupt)?
    };
    let running_command = foreground.clone();
    runtime.spawn(async move {
        // While a line is being edited, Ctrl-C arrives as a key press, not as SIGINT.
        while interrupts.recv().await.is_some() {
            running_command.end();
        }
    });

    let at_terminal = is_at_terminal() && io::stdout().is_terminal();
    let commands = match prompt() {
        Ok((editor, modes)) if at_terminal => Commands::Terminal(Box::new(editor), modes),
        _ => Commands::Lines,
    };
    CommandLoop {
        runtime,
        client,
        style,
        foreground,
        peer_to_await: None,
        is_attached: true,
        claims: PromptClaims::default(),
    }
    .serve(commands)
}

/// Any command of the console. It wraps [`Command`], which cannot gain variants, because programs
/// may match on it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum AnyCommand {
    Basic(Command),
    /// A command for tags, queries, topics, links or network keys.
    Fleet(FleetCommand),
    /// `put --ttl`, with the key, the value and its time to live.
    PutFor(String, serde_json::Value, Duration),
}

impl AnyCommand {
    fn parse(line: &str) -> Result<Self, String> {
        if let Some(put) = command::split_off_ttl(line)?
            && let Command::Put(key, value) = Command::parse(&put.plain_line)?
        {
            return Ok(Self::PutFor(key, value, put.ttl));
        }

        match fleet::parse(line) {
            Some(command) => command.map(Self::Fleet),
            None => Command::parse(line).map(Self::Basic),
        }
    }

    fn is_stream(&self) -> bool {
        matches!(self, Self::Basic(command) if command.is_stream())
    }

    /// Runs the command, and passes each answer to `show`, which returns whether a stream
    /// continues.
    async fn execute(
        &self,
        client: &mut Client,
        show: &mut (dyn FnMut(answer::Output) -> bool + Send),
    ) -> Result<(), Failure> {
        match self {
            Self::Basic(command) => answer::execute(client, command, show).await,
            Self::Fleet(command) => fleet::execute(client, command, show).await,
            Self::PutFor(key, value, ttl) => {
                // Without causal metadata, the write replaces all values of its key.
                client.forget();
                let written = client.put_for(key, value.clone(), *ttl).await;
                let written = written.map_err(|error| Failure::from(&error))?;
                show(answer::written(client, &written));
                Ok(())
            }
        }
    }
}

/// Runs one command at another process, and prints its answers to stdout and its warnings to
/// stderr. Returns the JSON of the last answer, from which `--wait` takes the ID of a published
/// message.
pub(crate) async fn run_any(
    client: &mut Client,
    command: &AnyCommand,
    style: Style,
) -> Result<serde_json::Value, Failure> {
    let mut data = serde_json::Value::Null;
    let mut written = Ok(());
    // A stream continues only while its answers can be printed.
    let mut show = |answer: answer::Output| {
        let shown = answer.shown(style);
        if let Some(warning) = &answer.warning {
            let _ = writeln!(io::stderr(), "peer: {warning}");
        }
        data = answer.into_data();
        written = match shown {
            Some(shown) => writeln!(io::stdout(), "{shown}"),
            None => Ok(()),
        };
        written.is_ok()
    };

    // A stream has no end of its own, so Ctrl-C ends it with success.
    let done = command.execute(client, &mut show);
    tokio::select! {
        done = done => done?,
        _ = tokio::signal::ctrl_c(), if command.is_stream() => {}
    }

    match written {
        // A closed pipe is no failure, because a reader such as `head` closes it on purpose.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Failure { text: format!("cannot write the answer: {error}"), is_mistake: false })
        }
        _ => Ok(data),
    }
}

/// Runs the commands of a console.
struct CommandLoop {
    runtime: Handle,
    client: Client,
    style: Style,
    foreground: Foreground,
    /// The peer for which the first command waits. None after that, and with `peer --attach`.
    peer_to_await: Option<PeerHandle>,
    /// True for `peer --attach`, where Ctrl-C cancels any command. In a peer's own console, Ctrl-C
    /// cancels a streaming command, and otherwise stops the peer.
    is_attached: bool,
    claims: PromptClaims,
}

impl CommandLoop {
    /// Serves the commands, and then releases the locks that they have claimed.
    fn serve(mut self, commands: Commands) -> io::Result<()> {
        let result = self.serve_all(commands);
        self.runtime.block_on(self.claims.close(&mut self.client));
        result
    }

    /// Reads and runs commands until `quit` or the end of the input. Fails if stdout does. A
    /// failure of stdin ends it only without the line editor.
    fn serve_all(&mut self, commands: Commands) -> io::Result<()> {
        let mut editor = match commands {
            Commands::Terminal(editor, _) => editor,
            Commands::Lines => return serve_plain_lines(|line| self.serve_line(line)),
        };
        editor.set_helper(Some(Completion::new(self.client.clone(), self.runtime.clone())));

        loop {
            let read = editor.readline(PROMPT);
            above_prompt::end_line();

            match read {
                Ok(lines) => {
                    // Pasted text may have several lines.
                    for line in lines.lines() {
                        if !self.serve_line(line)? {
                            return Ok(());
                        }
                    }
                }
                // Ctrl-D or Ctrl-C at the prompt.
                Err(ReadlineError::Eof | ReadlineError::Interrupted) => return Ok(()),
                // An invalid byte affects only its line, so the editor goes on. It does so after
                // any other error of a read too.
                Err(error) => writeln!(io::stdout(), "error: {error}")?,
            }
        }
    }

    /// Runs the command in one line, and prints its answer or its error. Returns false if the
    /// console ends.
    fn serve_line(&mut self, line: &str) -> io::Result<bool> {
        let done = match AnyCommand::parse(line) {
            Ok(AnyCommand::Basic(Command::Quit)) => return Ok(false),
            Ok(AnyCommand::Basic(Command::Nothing)) => return Ok(true),
            // A panic fails only its own command, and the console continues.
            Ok(command) => match catch_unwind(AssertUnwindSafe(|| self.execute(&command))) {
                Ok(done) => done?,
                Err(_) => Err(Failure {
                    text: "internal error in this command".to_owned(),
                    is_mistake: false,
                }),
            },
            Err(mistake) => Err(Failure::mistake(mistake)),
        };

        let mut stdout = io::stdout();
        if let Err(Failure { text, .. }) = done {
            // Escape control characters, because the error may quote arbitrary input.
            writeln!(stdout, "error: {}", printable(&text))?;
        } else if let Some(warning) = respelling(line) {
            // A `put` has stored a number in another spelling, such as 1.10 as 1.1.
            writeln!(io::stderr(), "warning: {warning}")?;
        }
        stdout.flush()?;
        Ok(true)
    }

    /// Runs a command on the console's thread, and prints its answers. The outer error is a failure
    /// of stdout, which ends the console. The inner one is the failure of the command.
    fn execute(&mut self, command: &AnyCommand) -> io::Result<Result<(), Failure>> {
        let Self { runtime, client, style, foreground, peer_to_await, is_attached, claims } = self;

        // The first command that needs the peer waits for the initial sync, so that a command right
        // after startup does not see an empty replica.
        let needs_peer = *command != AnyCommand::Basic(Command::Help);
        if needs_peer && let Some(peer) = peer_to_await.take() {
            let _ = runtime.block_on(async { timeout(JOINING, peer.ready()).await });
        }

        // A stream (`watch`, `events`) continues only while its answers can be printed.
        let mut printed = Ok(());
        let mut show = |answer: answer::Output| {
            if let Some(shown) = answer.shown(*style) {
                printed = writeln!(io::stdout(), "{shown}").and_then(|()| io::stdout().flush());
            }
            if let Some(warning) = &answer.warning {
                let _ = writeln!(io::stderr(), "warning: {warning}");
            }
            printed.is_ok()
        };

        // The command fails if its peer stops answering health probes meanwhile.
        let work = unless_silent(client.clone(), async {
            match command {
                AnyCommand::Fleet(command) => claims.execute(client, command, &mut show).await,
                _ => command.execute(client, &mut show).await,
            }
        });

        // With `peer --attach`, Ctrl-C cancels any command, which counts as a success. In a peer's
        // own console it cancels only a stream, and otherwise stops the peer.
        let ends_at_ctrl_c = *is_attached || command.is_stream();
        let done = if ends_at_ctrl_c {
            runtime.block_on(foreground.run(work)).unwrap_or(Ok(()))
        } else {
            runtime.block_on(work)
        };

        printed?;
        Ok(done)
    }
}

/// Passes each line of stdin to `serve_line`, until that returns false or the input ends. A line
/// that is too long or not UTF-8 gets an error as its answer.
fn serve_plain_lines(mut serve_line: impl FnMut(&str) -> io::Result<bool>) -> io::Result<()> {
    let mut stdin = decoded(io::stdin());
    let mut bytes = Vec::new();
    loop {
        bytes.clear();
        let length = io::Read::take(&mut stdin, MAX_LINE).read_until(b'\n', &mut bytes)?;
        if length == 0 {
            return Ok(());
        }

        let is_too_long = bytes.len() as u64 == MAX_LINE && !bytes.ends_with(b"\n");
        if is_too_long {
            // The rest of the line must not run as a command of its own.
            stdin.skip_until(b'\n')?;
            writeln!(io::stdout(), "error: a command has at most {MAX_LINE} bytes")?;
            continue;
        }

        let Ok(line) = std::str::from_utf8(&bytes) else {
            writeln!(io::stdout(), "error: a command is UTF-8 text")?;
            continue;
        };
        if !serve_line(line)? {
            return Ok(());
        }
    }
}
