//! Why a program ends: one line on stderr, and an exit code.

use std::error::Error;
use std::ffi::OsString;
use std::fmt;
use std::process::ExitCode;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, Parser};

use crate::net::codec::VersionRange;
use crate::programs::config::command;
use crate::programs::config::syntax::one_line;
use crate::programs::console::Failure;
use crate::programs::warning::warn;
use crate::storage;

/// The text that `--version` prints after the name of the program. `-V` prints only its first line.
static LONG_VERSION: LazyLock<String> = LazyLock::new(|| {
    let version = env!("CARGO_PKG_VERSION");
    let formats = storage::formats().join("\n");
    format!("{version}\nprotocol versions {}\n{formats}", VersionRange::ours())
});

/// Why a program ends, other than by a clean stop.
pub(super) enum ExitReason {
    /// `--help` or `--version`.
    Help(clap::Error),
    /// Invalid arguments, CONFIG, key file or HTTP token file.
    Usage(String),
    /// A failure while running.
    Running(String),
    /// A second signal arrived before the node had stopped.
    SecondSignal,
    /// The exit code of a command that this program has run.
    Code(u8),
}

impl ExitReason {
    pub(crate) fn usage(error: impl fmt::Display) -> Self {
        Self::Usage(error.to_string())
    }

    pub(crate) fn running(error: impl fmt::Display) -> Self {
        Self::Running(error.to_string())
    }
}

impl From<Failure> for ExitReason {
    fn from(Failure { text, is_mistake }: Failure) -> Self {
        if is_mistake { Self::Usage(text) } else { Self::Running(text) }
    }
}

/// Errors convert to `Running` by default. Callers use `ExitReason::usage` for usage errors.
impl<E: Error> From<E> for ExitReason {
    fn from(error: E) -> Self {
        Self::running(error)
    }
}

static HAS_PANICKED: AtomicBool = AtomicBool::new(false);

/// Notes each panic, also one that ends only a task or a thread, so that the exit code is not 0
/// after it.
pub(super) fn watch_panics() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        HAS_PANICKED.store(true, Ordering::Relaxed);
        print(panic);
    }));
}

/// Ends a program: prints the reason on stderr, if there is one, and returns the exit code. That is
/// 1 for a failure while running, and 2 for a mistake of the user.
pub(super) fn finish(program: &str, outcome: Result<(), ExitReason>) -> ExitCode {
    let (code, text) = match outcome {
        Ok(()) if HAS_PANICKED.load(Ordering::Relaxed) => {
            (1, "there was an internal error; please report the panic that is printed above".into())
        }
        Ok(()) => return ExitCode::SUCCESS,
        Err(ExitReason::Help(help)) => {
            let _ = help.print(); // to stdout, which may be closed
            return ExitCode::SUCCESS;
        }
        Err(ExitReason::Code(code)) => return ExitCode::from(code),
        Err(ExitReason::Usage(text)) => (2, text),
        Err(ExitReason::Running(text)) => (1, text),
        Err(ExitReason::SecondSignal) => {
            (1, "stopped at once by a second signal; one signal is enough for a clean stop".into())
        }
    };

    warn(program, &text);
    ExitCode::from(code)
}

/// Parses the arguments of a command that starts no node.
pub(super) fn parse<A: Parser>(args: impl IntoIterator<Item = OsString>) -> Result<A, ExitReason> {
    parse_with(command::<A>(), args)
}

/// Parses the arguments of a seed or a peer, whose help is arranged by subject.
pub(super) fn parse_node<A: Parser>(args: Vec<OsString>) -> Result<A, ExitReason> {
    parse_with(super::help::arranged(command::<A>(), &args), args)
}

fn parse_with<A: Parser>(
    command: Command,
    args: impl IntoIterator<Item = OsString>,
) -> Result<A, ExitReason> {
    let mut command = command.long_version(LONG_VERSION.as_str());
    let matches = command.try_get_matches_from_mut(args);
    let parsed = matches.and_then(|mut matches| A::from_arg_matches_mut(&mut matches));
    parsed.map_err(|error| of_clap_error::<A>(error.format(&mut command)))
}

/// Converts a clap error into either help output or a usage error of one line.
pub(super) fn of_clap_error<A: Parser>(error: clap::Error) -> ExitReason {
    if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
        return ExitReason::Help(error);
    }

    let command = A::command();
    let program = command.get_bin_name().unwrap_or(command.get_name());
    let mut text = one_line(&error);

    // clap names only CONFIG as missing, although `--peers` would do as well.
    let lacks_config = error.kind() == ErrorKind::MissingRequiredArgument
        && matches!(error.get(ContextKind::InvalidArg), Some(ContextValue::Strings(names)) if names.iter().any(|name| name == "<CONFIG>"));
    if lacks_config && program == "peer" {
        text.push_str(" (or --peers IP:PORT,... in place of CONFIG)");
    }

    ExitReason::Usage(format!("{text}; see {program} -h (all options: --help)"))
}
