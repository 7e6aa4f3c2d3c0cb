//! The signals that the programs receive and send.

/// A signal, by its meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// SIGINT, or Ctrl-C.
    Interrupt,
    /// SIGTERM. On Windows it is Ctrl-Break, a closed console or a shutdown.
    Terminate,
    /// SIGHUP.
    Hangup,
    /// SIGUSR1.
    Reopen,
    /// SIGCHLD.
    ChildEnded,
    /// SIGKILL, which can only be sent.
    Kill,
}
