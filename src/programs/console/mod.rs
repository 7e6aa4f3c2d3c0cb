//! The console (docs/reference/console.md): one command a line, and its answer.
//!
//! `command` parses a line, `execute` runs it over HTTP, `answer` formats the result, and `prompt`
//! is the line editor. A peer's own console uses in-process connections. `peer --attach` connects
//! to any node over TCP.
//!
//! On a terminal, lines can be edited and recalled, and the log of a peer appears above the prompt.
//! Through a pipe, commands and answers are plain lines, and the log goes elsewhere. Each command
//! gets one answer on stdout or one error on stderr, except for streams, which run until Ctrl-C.
//!
//! Input that is no terminal is a *script*. It goes on after a failed line, and fails at its end.

mod above_prompt;
mod answer;
mod claims;
mod command;
mod execute;
mod failure;
pub(crate) mod feed;
pub(crate) mod fence;
pub(crate) mod fleet;
pub(crate) mod half_done;
pub(crate) mod message_feed;
mod prompt;
mod silence;
mod spread;
pub(crate) mod subscribe;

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
pub(crate) use self::answer::{
    Output, Style, about_conflicts, about_one_copy, about_siblings, all, imported,
};
use self::claims::PromptClaims;
use self::command::Line;
pub(crate) use self::execute::{confirming, execute};
pub(crate) use self::failure::{Failure, check_printed, failure_of, has_code};
use self::prompt::{Completion, Prompt, prompt};
pub(crate) use self::silence::{unless_silent, while_answering};
pub(crate) use self::spread::is_alone;
use crate::client::Client;
use crate::encoding::decoded;
use crate::http::json::printable;
use crate::node::PeerHandle;
use crate::os::{self, Signal, SignalListener, TerminalModes, is_at_terminal};
use crate::programs::config::attach_args::Command;
use crate::programs::shared_log::Screen;
use crate::proto::base::text::lines;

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
    /// Whether the rest of a script, or of pasted lines, must not run.
    skips_input: AtomicBool,
}

impl Foreground {
    /// Ends the running command. Returns false if there is none.
    pub(crate) fn end(&self) -> bool {
        let ForegroundState { is_running, ended, .. } = &*self.0;
        let was_running = is_running.swap(false, Ordering::Relaxed);
        if was_running {
            ended.notify_one();
        }
        was_running
    }

    /// Lets the console skip the rest of its script, or of the lines that were pasted.
    pub(crate) fn skip_input(&self) {
        self.0.skips_input.store(true, Ordering::Relaxed);
    }

    /// Runs a command that Ctrl-C ends. Returns `None` if it was ended.
    async fn run<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let ForegroundState { is_running, ended, .. } = &*self.0;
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
    ended: oneshot::Receiver<Result<(), Failure>>,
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
        // that thread cancels a running stream, such as `watch`. If `foreground.end()` finds no such
        // command, the thread stops the peer.
        if has_editor {
            let foreground = foreground.clone();
            os::receive_interrupts(move || foreground.end())?;
        }

        let command_loop = CommandLoop::new(runtime, client, style, foreground.clone(), Some(peer));
        std::thread::Builder::new().name("commands".to_owned()).spawn(move || {
            // The editor notices a new size of the window only if the signal interrupts its own
            // thread.
            os::receive_resizes();
            let _ = end.send(command_loop.serve(commands));
        })?;
        Ok(Self { ended, modes, foreground })
    }

    /// Waits for `quit` or the end of the input. Fails if a script has failed. A console that has
    /// panicked leaves its peer running.
    pub(crate) async fn ended(&mut self) -> Result<(), Failure> {
        if let Ok(result) = (&mut self.ended).await {
            return result;
        }

        if let Some(modes) = &self.modes {
            os::restore_terminal(modes);
        }
        std::future::pending().await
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
/// If a script has failed.
pub(crate) fn attached(runtime: Handle, client: Client, style: Style) -> Result<(), Failure> {
    let foreground = Foreground::default();

    // At a terminal Ctrl-C cancels the running command, and does not end this process. After each
    // line the editor restores the handler that it has found, so this one has to be installed
    // before it starts. Ctrl-C ends a script as it ends any program.
    if io::stdin().is_terminal() {
        let _within = runtime.enter();
        let mut interrupts = SignalListener::new(Signal::Interrupt)
            .map_err(|error| Failure::running(error.to_string()))?;
        let foreground = foreground.clone();
        runtime.spawn(async move {
            // While a line is being edited, Ctrl-C arrives as a key press, not as SIGINT.
            while interrupts.recv().await.is_some() {
                foreground.skip_input();
                foreground.end();
            }
        });
    }

    let at_terminal = is_at_terminal() && io::stdout().is_terminal();
    let commands = match prompt() {
        Ok((editor, modes)) if at_terminal => Commands::Terminal(Box::new(editor), modes),
        _ => Commands::Lines,
    };
    CommandLoop::new(runtime, client, style, foreground, None).serve(commands)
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
    grammar: clap::Command,
    is_script: bool,
    /// The number of the last line that was read, from 1.
    line_number: usize,
    failed_lines: usize,
}

impl CommandLoop {
    /// `own_peer` is the peer whose console this is. None with `peer --attach`.
    fn new(
        runtime: Handle,
        client: Client,
        style: Style,
        foreground: Foreground,
        own_peer: Option<PeerHandle>,
    ) -> Self {
        Self {
            runtime,
            client,
            style,
            foreground,
            is_attached: own_peer.is_none(),
            peer_to_await: own_peer,
            claims: PromptClaims::default(),
            grammar: command::grammar(),
            is_script: !io::stdin().is_terminal(),
            line_number: 0,
            failed_lines: 0,
        }
    }

    /// Serves the commands until `quit` or the end of the input, and then releases the locks that
    /// they have claimed. Only a script can fail: a terminal that fails has been closed.
    fn serve(mut self, commands: Commands) -> Result<(), Failure> {
        let served = match commands {
            Commands::Terminal(mut editor, _) => self.serve_editor(&mut editor),
            Commands::Lines => self.serve_stdin(),
        };
        self.runtime.block_on(self.claims.close(&mut self.client));

        let text = match served {
            _ if !self.is_script => return Ok(()),
            Ok(()) if self.failed_lines == 0 => return Ok(()),
            Ok(()) => format!("{} of {} lines failed", self.failed_lines, self.line_number),
            Err(error) => format!("the input was given up at line {}: {error}", self.line_number),
        };
        Err(Failure::running(text))
    }

    /// Serves the lines of the editor. Fails if stdout or stderr does.
    fn serve_editor(&mut self, editor: &mut Prompt) -> io::Result<()> {
        editor.set_helper(Some(Completion::new(self.client.clone(), self.runtime.clone())));

        loop {
            let read = editor.readline(PROMPT);
            above_prompt::end_line();

            match read {
                Ok(text) => {
                    if !self.serve_lines(lines(&text))? {
                        return Ok(());
                    }
                }
                // Ctrl-D or Ctrl-C at the prompt.
                Err(ReadlineError::Eof | ReadlineError::Interrupted) => return Ok(()),
                // An invalid byte affects only its line, so the editor goes on. It does so after
                // any other error of a read too.
                Err(error) => writeln!(io::stderr(), "error: {error}")?,
            }
        }
    }

    /// Serves the plain lines of stdin. Fails if stdin or stdout does.
    fn serve_stdin(&mut self) -> io::Result<()> {
        let mut stdin = decoded(io::stdin());
        let mut bytes = Vec::new();
        loop {
            bytes.clear();
            let length = io::Read::take(&mut stdin, MAX_LINE).read_until(b'\n', &mut bytes)?;
            if length == 0 {
                return Ok(());
            }

            let is_too_long = bytes.len() as u64 == MAX_LINE && !bytes.ends_with(b"\n");
            let mistake = match str::from_utf8(&bytes) {
                _ if is_too_long => {
                    // The rest of the line must not run as a command of its own.
                    stdin.skip_until(b'\n')?;
                    format!("a command has at most {MAX_LINE} bytes")
                }
                Err(_) => "a command is UTF-8 text".to_owned(),
                Ok(text) if has_only_carriage_returns(text) => {
                    "the lines end with carriage returns; save them with line feeds".to_owned()
                }
                // A carriage return within a line is text. Otherwise data could begin a command.
                Ok(text) if self.serve_lines(text.lines())? => continue,
                Ok(_) => return Ok(()),
            };
            self.line_number += 1;
            self.report(&mistake);
        }
    }

    /// Serves the lines of one read, which are several if they were pasted. Returns false if the
    /// console ends.
    fn serve_lines<'t>(&mut self, lines: impl Iterator<Item = &'t str>) -> io::Result<bool> {
        // At a terminal, an earlier Ctrl-C does not concern what the user has typed after it.
        if !self.is_script {
            self.foreground.0.skips_input.store(false, Ordering::Relaxed);
        }

        for line in lines {
            if self.foreground.0.skips_input.load(Ordering::Relaxed) {
                return Ok(!self.is_script);
            }
            self.line_number += 1;

            // A panic fails only its own line, and the console continues.
            match catch_unwind(AssertUnwindSafe(|| self.serve_line(line))) {
                Ok(Ok(true)) => {}
                Ok(ended) => return ended,
                Err(_) => self.report("internal error in this command"),
            }
        }
        Ok(true)
    }

    /// Runs the command in one line, and prints its answer or its error. Returns false if the
    /// console ends.
    fn serve_line(&mut self, line: &str) -> io::Result<bool> {
        match command::parse(&mut self.grammar, line) {
            Ok(Line::Empty) => {}
            Ok(Line::Help(help)) => {
                Output::words(help.trim_end(), help.as_str().into())
                    .print(self.style, "warning")?;
            }
            Ok(Line::Command(Command::Quit)) => return Ok(false),
            Ok(Line::Command(command)) => {
                if let Err(failure) = self.execute(&command)? {
                    self.report(&failure.text);
                }
            }
            Err(mistake) => self.report(&mistake),
        }
        Ok(true)
    }

    /// Prints the error of the last line, and counts it.
    fn report(&mut self, error: &str) {
        self.failed_lines += 1;
        let place =
            if self.is_script { format!("line {}: ", self.line_number) } else { String::new() };

        // Escape control characters, because the error may quote arbitrary input. One write keeps
        // the line whole beside those of the log.
        let line = format!("error: {place}{}\n", printable(error));
        let _ = io::stderr().write_all(line.as_bytes());
    }

    /// Runs a command on the console's thread, and prints its answers. The outer error is a failure
    /// of stdout, which ends the console. The inner one is the failure of the command.
    fn execute(&mut self, command: &Command) -> io::Result<Result<(), Failure>> {
        let Self { runtime, client, style, foreground, peer_to_await, is_attached, claims, .. } =
            self;

        // The first command that needs the peer waits for the initial sync, so that a command right
        // after startup does not see an empty replica.
        let needs_peer = !matches!(command, Command::Help);
        if needs_peer && let Some(peer) = peer_to_await.take() {
            let _ = runtime.block_on(async { timeout(JOINING, peer.ready()).await });
        }

        // A stream (`watch`, `events`) continues only while its answers can be printed.
        let mut printed = Ok(());
        let mut show = |answer: Output| {
            printed = answer.print(*style, "warning");
            printed.is_ok()
        };

        // The command fails if its peer stops answering health probes meanwhile.
        let work = while_answering(client.clone(), command, async {
            match command {
                Command::Subscribe(topics) => subscribe::run(client.clone(), topics, *style).await,
                _ => claims.execute(client, command, &mut show).await,
            }
        });

        // With `peer --attach`, Ctrl-C cancels any command. In a peer's own console it cancels only
        // a stream, and otherwise stops the peer.
        let ends_at_ctrl_c = *is_attached || command.is_stream();
        let cancelled =
            if command.has_batches() { Err(Failure::running(half_done::TEXT)) } else { Ok(()) };
        half_done::set(command.has_batches());
        let done = if ends_at_ctrl_c {
            runtime.block_on(foreground.run(work)).unwrap_or(cancelled)
        } else {
            runtime.block_on(work)
        };
        half_done::set(false);

        printed?;
        Ok(done)
    }
}

/// Whether the last read of a script has several lines that bare carriage returns separate. As one
/// line, they would become the text of the first command.
fn has_only_carriage_returns(text: &str) -> bool {
    !text.ends_with('\n') && text.trim().contains('\r')
}
