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
mod command;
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
pub(crate) use self::answer::about_siblings;
pub use self::answer::{Failure, Style};
pub use self::command::Command;
pub(crate) use self::command::respelling;
use self::prompt::{Completion, Prompt, prompt};
pub(crate) use self::silence::unless_silent;
use crate::client::Client;
use crate::config::fleet_args::FleetCommand;
use crate::json::printable;
use crate::logging::Screen;
use crate::node::PeerHandle;
use crate::os::{self, Signal, SignalListener, TerminalModes, is_at_terminal};
use crate::task;

/// The prompt on a terminal.
const PROMPT: &str = "> ";
/// Longest time that the first command waits for the peer to be ready. After that the command runs
/// anyway, because a replica is always writable.
const JOINING: Duration = Duration::from_secs(2);
/// Maximum length of a command in bytes: room for the largest value.
const MAX_LINE: u64 = 2 << 20;

/// Where commands come from.
pub enum Commands {
    /// A terminal with a line editor, and the terminal settings to restore at exit.
    Terminal(Box<Prompt>, TerminalModes),
    /// Plain lines.
    Lines,
}

/// Decides whether there is a console, and where the log goes. `wanted` is the user's choice, if
/// there is one.
pub fn prepare(wanted: Option<bool>) -> (Option<Commands>, Screen) {
    let at_terminal = is_at_terminal();
    if !wanted.unwrap_or(at_terminal) {
        return (None, Screen::Stdout);
    }
    if at_terminal
        && io::stdout().is_terminal()
        && let Ok((editor, modes)) = prompt()
        && os::block_editor_signals().is_ok()
    {
        let log = Box::new(AbovePrompt);
        return (Some(Commands::Terminal(Box::new(editor), modes)), Screen::Prompt(log));
    }
    // With an explicit `--console`, stdout is reserved for answers. Otherwise keep the log on
    // stdout, which the user may have redirected to a log file.
    let screen = if wanted == Some(true) { Screen::Stderr } else { Screen::Stdout };
    (Some(Commands::Lines), screen)
}

/// A command that runs until Ctrl-C.
#[derive(Clone, Debug, Default)]
pub struct Foreground(Arc<(AtomicBool, Notify)>);

impl Foreground {
    /// Ends the running command. Returns false if there is none.
    pub fn end(&self) -> bool {
        let (goes_on, ended) = &*self.0;
        let was_on = goes_on.swap(false, Ordering::Relaxed);
        if was_on {
            ended.notify_one();
        }
        was_on
    }

    /// Runs a command that Ctrl-C ends. Returns `None` if it was ended.
    async fn run<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let (goes_on, ended) = &*self.0;
        goes_on.store(true, Ordering::Relaxed);
        let done = tokio::select! {
            done = work => Some(done),
            () = ended.notified() => None,
        };
        if !goes_on.swap(false, Ordering::Relaxed) && done.is_some() {
            // Ctrl-C arrived just as the command finished. Consume the notification, or it would
            // cancel the next command.
            ended.notified().await;
        }
        done
    }
}

/// The console of a peer.
pub struct Console {
    ended: oneshot::Receiver<()>,
    modes: Option<TerminalModes>,
    foreground: Foreground,
}

impl Console {
    /// Starts the console on a separate thread, because a read from a terminal cannot be cancelled.
    ///
    /// # Errors
    ///
    /// If the thread cannot be started.
    pub fn start(
        commands: Commands,
        peer: PeerHandle,
        client: Client,
        foreground: Foreground,
    ) -> io::Result<Self> {
        let (end, ended) = oneshot::channel();
        let runtime = Handle::current();
        let modes = match &commands {
            Commands::Terminal(_, modes) => Some(modes.clone()),
            Commands::Lines => None,
        };
        let style = if modes.is_some() || io::stdout().is_terminal() {
            Style::Screen
        } else {
            Style::Lines
        };
        if modes.is_some() {
            let foreground = foreground.clone();
            os::receive_interrupts(move || foreground.end())?;
        }
        let desk = CommandLoop {
            runtime,
            client,
            style,
            foreground: foreground.clone(),
            peer: Some(peer),
            is_guest: false,
        };
        std::thread::Builder::new().name("commands".to_owned()).spawn(move || {
            os::receive_resizes();
            // If stdin or stdout fails, the console ends, as at the end of its input.
            let _ = desk.serve(commands);
            let _ = end.send(());
        })?;
        Ok(Self { ended, modes, foreground })
    }

    /// Waits for `quit` or the end of the input. A console that has panicked leaves its peer running.
    pub async fn ended(&mut self) {
        if (&mut self.ended).await.is_err() {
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
pub fn attached(runtime: Handle, client: Client, style: Style) -> io::Result<()> {
    let foreground = Foreground::default();
    let ends = foreground.clone();
    // This handler has to be installed before the line editor starts, because the editor restores
    // the handler that it finds.
    let mut interrupts = {
        let _within = runtime.enter();
        SignalListener::new(Signal::Interrupt)?
    };
    task::spawn_on(&runtime, async move {
        // While a line is being edited, Ctrl-C arrives as a key press, not as SIGINT.
        while interrupts.recv().await.is_some() {
            ends.end();
        }
    });
    let at_terminal = is_at_terminal() && io::stdout().is_terminal();
    let commands = match prompt() {
        Ok((editor, modes)) if at_terminal => Commands::Terminal(Box::new(editor), modes),
        _ => Commands::Lines,
    };
    CommandLoop { runtime, client, style, foreground, peer: None, is_guest: true }.serve(commands)
}

/// A command of either kind. [`Command`] cannot gain variants, because programs may match on it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum AnyCommand {
    Basic(Command),
    Fleet(FleetCommand),
    /// `put --ttl`.
    PutFor(String, serde_json::Value, Duration),
}

impl AnyCommand {
    fn parse(line: &str) -> Result<Self, String> {
        if let Some((ttl, rest)) = command::without_ttl(line)?
            && let Command::Put(key, value) = Command::parse(&rest)?
        {
            return Ok(Self::PutFor(key, value, ttl));
        }
        match fleet::parse(line) {
            Some(command) => command.map(Self::Fleet),
            None => Command::parse(line).map(Self::Basic),
        }
    }

    fn is_stream(&self) -> bool {
        matches!(self, Self::Basic(command) if command.is_stream())
    }

    async fn execute(
        &self,
        client: &mut Client,
        show: &mut (dyn FnMut(answer::Output) -> bool + Send),
    ) -> Result<(), Failure> {
        match self {
            Self::Basic(command) => answer::execute(client, command, show).await,
            Self::Fleet(command) => fleet::execute(client, command, show).await,
            Self::PutFor(key, value, ttl) => {
                client.forget();
                let written = client.put_for(key, value.clone(), *ttl).await;
                show(answer::written(&written.map_err(|error| Failure::from(&error))?));
                Ok(())
            }
        }
    }
}

/// Runs one command at another process, and prints the answer.
///
/// # Errors
///
/// If the command fails.
pub async fn run_one(client: &mut Client, command: &Command, style: Style) -> Result<(), Failure> {
    run_any(client, &AnyCommand::Basic(command.clone()), style).await.map(drop)
}

/// As [`run_one`]. Returns the data of the last answer.
pub(crate) async fn run_any(
    client: &mut Client,
    command: &AnyCommand,
    style: Style,
) -> Result<serde_json::Value, Failure> {
    let (mut data, mut written) = (serde_json::Value::Null, Ok(()));
    let mut show = |answer: answer::Output| {
        let shown = answer.shown(style);
        if let Some(warning) = &answer.warning {
            let _ = writeln!(io::stderr(), "peer: {warning}");
        }
        data = answer.into_data();
        written = shown.map_or(Ok(()), |shown| writeln!(io::stdout(), "{shown}"));
        written.is_ok()
    };
    let done = command.execute(client, &mut show);
    tokio::select! {
        done = done => done?,
        _ = tokio::signal::ctrl_c(), if command.is_stream() => {}
    }
    match written {
        // A reader may close the pipe early, as `head` does.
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
    /// The peer for which the first command waits.
    peer: Option<PeerHandle>,
    /// True for `peer --attach`, where Ctrl-C cancels any command. In a peer's own console, Ctrl-C
    /// cancels a streaming command, and otherwise stops the peer.
    is_guest: bool,
}

impl CommandLoop {
    fn serve(mut self, commands: Commands) -> io::Result<()> {
        let (mut editor, _) = match commands {
            Commands::Terminal(editor, modes) => (editor, modes),
            Commands::Lines => return lines(|line| self.serve_line(line)),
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
                Err(ReadlineError::Eof | ReadlineError::Interrupted) => return Ok(()),
                // An invalid byte affects only its line.
                Err(error) => writeln!(io::stdout(), "error: {error}")?,
            }
        }
    }

    /// Runs one line. Returns false if the console ends.
    fn serve_line(&mut self, line: &str) -> io::Result<bool> {
        let done = match AnyCommand::parse(line) {
            Ok(AnyCommand::Basic(Command::Quit)) => return Ok(false),
            Ok(AnyCommand::Basic(Command::Nothing)) => return Ok(true),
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
            writeln!(io::stderr(), "warning: {warning}")?;
        }
        stdout.flush()?;
        Ok(true)
    }

    fn execute(&mut self, command: &AnyCommand) -> io::Result<Result<(), Failure>> {
        let Self { runtime, client, style, foreground, peer, is_guest } = self;
        if *command != AnyCommand::Basic(Command::Help)
            && let Some(peer) = peer.take()
        {
            // Wait for the initial sync, so that a command right after startup does not see an
            // empty replica.
            let _ = runtime.block_on(async { timeout(JOINING, peer.ready()).await });
        }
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
        let work = unless_silent(client.clone(), command.execute(client, &mut show));
        let done = match *is_guest || command.is_stream() {
            true => runtime.block_on(foreground.run(work)).unwrap_or(Ok(())),
            false => runtime.block_on(work),
        };
        printed?;
        Ok(done)
    }
}

/// Runs commands from plain lines.
fn lines(mut answer: impl FnMut(&str) -> io::Result<bool>) -> io::Result<()> {
    let mut stdin = io::stdin().lock();
    let mut bytes = Vec::new();
    loop {
        bytes.clear();
        let read = io::Read::take(&mut stdin, MAX_LINE).read_until(b'\n', &mut bytes)?;
        if bytes.len() as u64 == MAX_LINE && !bytes.ends_with(b"\n") {
            stdin.skip_until(b'\n')?;
            writeln!(io::stdout(), "error: a command has at most {MAX_LINE} bytes")?;
            continue;
        }
        let Ok(line) = std::str::from_utf8(&bytes) else {
            writeln!(io::stdout(), "error: a command is UTF-8 text")?;
            continue;
        };
        if read == 0 || !answer(line)? {
            return Ok(());
        }
    }
}
