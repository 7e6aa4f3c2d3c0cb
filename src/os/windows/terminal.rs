//! The console of this process, and the events that take the place of signals.

use std::io::{self, IsTerminal};

use tokio::signal::windows::{self, CtrlBreak, CtrlC, CtrlClose, CtrlShutdown};

use crate::os::signal::Signal;

pub(crate) enum SignalListener {
    Interrupt(CtrlC),
    Terminate(CtrlBreak, CtrlClose, CtrlShutdown),
    /// A signal that Windows does not have.
    Never,
}

impl SignalListener {
    pub(crate) fn new(signal: Signal) -> io::Result<Self> {
        Ok(match signal {
            Signal::Interrupt => Self::Interrupt(windows::ctrl_c()?),
            Signal::Terminate => Self::Terminate(
                windows::ctrl_break()?,
                windows::ctrl_close()?,
                windows::ctrl_shutdown()?,
            ),
            Signal::TerminalInterrupt
            | Signal::TerminateAll
            | Signal::Hangup
            | Signal::Reopen
            | Signal::ChildEnded
            | Signal::Kill => Self::Never,
        })
    }

    pub(crate) fn unless_ignored(signal: Signal) -> io::Result<Self> {
        Self::new(signal)
    }

    pub(crate) async fn recv(&mut self) -> Option<()> {
        match self {
            Self::Interrupt(interrupt) => interrupt.recv().await,
            Self::Terminate(broken, closed, shutdown) => tokio::select! {
                event = broken.recv() => event,
                event = closed.recv() => event,
                event = shutdown.recv() => event,
            },
            Self::Never => std::future::pending().await,
        }
    }
}

pub(crate) fn controlling_streams() -> [bool; 3] {
    [false; 3]
}

/// A console that closes sends [`Signal::Terminate`], so it need not be watched.
pub(crate) fn outlives_terminal() -> bool {
    true
}

pub(crate) fn is_at_terminal() -> bool {
    io::stdin().is_terminal()
}

/// Only the next write shows that.
pub(crate) fn has_stdout_lost_reader() -> bool {
    false
}

/// The shells of Windows set the modes of their console again after each program.
#[derive(Clone, Debug)]
pub(crate) struct TerminalModes;

pub(crate) fn terminal_modes() -> io::Result<TerminalModes> {
    Ok(TerminalModes)
}

pub(crate) fn restore_terminal(_: &TerminalModes) {}

/// The line editor installs no handlers here, so Ctrl-C reaches the [`SignalListener`].
pub(crate) fn block_editor_signals() -> io::Result<()> {
    Ok(())
}

pub(crate) fn receive_resizes() {}

pub(crate) fn receive_interrupts(_: impl Fn() -> bool + Send + 'static) -> io::Result<()> {
    Ok(())
}
