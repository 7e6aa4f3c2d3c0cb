//! The signals that the programs receive and send.

/// A signal, by its meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Signal {
    /// SIGINT, or Ctrl-C.
    Interrupt,
    /// Ctrl-C, which the terminal has sent to a whole process group. A guard gets it as SIGUSR2.
    TerminalInterrupt,
    /// SIGTERM. On Windows it is Ctrl-Break, a closed console or a shutdown.
    Terminate,
    /// The request of an outer guard to pass SIGTERM to all processes. It is SIGURG, which a guard
    /// ignores until it has its handlers.
    TerminateAll,
    /// SIGHUP.
    Hangup,
    /// SIGUSR1.
    Reopen,
    /// SIGCHLD.
    ChildEnded,
    /// SIGKILL, which can only be sent.
    Kill,
}
