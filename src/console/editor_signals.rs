//! The signals for which rustyline installs handlers while it reads a line.
//!
//! It notices a signal only if that interrupts its own thread, and the system may choose any thread
//! that does not block it. So SIGWINCH is left to that thread, and SIGINT is received without a
//! handler.

use std::io;

use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::Pid;

/// Blocks both signals in this thread, and in those that it starts later.
pub fn block() -> nix::Result<()> {
    (Signal::SIGINT | Signal::SIGWINCH).thread_block()
}

/// Lets a change of the window's size interrupt this thread.
pub fn receive_resizes() {
    // If this fails, the editor keeps the old width until the next line.
    let _ = SigSet::from(Signal::SIGWINCH).thread_unblock();
}

/// Starts a thread that receives SIGINT. Unless `end_command` has ended a command, it stops the peer.
pub fn receive_interrupts(end_command: impl Fn() -> bool + Send + 'static) -> io::Result<()> {
    let receive = move || {
        while SigSet::from(Signal::SIGINT).wait().is_ok() {
            if !end_command() {
                // A process may always signal itself.
                let _ = kill(Pid::this(), Signal::SIGTERM);
            }
        }
    };
    std::thread::Builder::new().name("interrupts".to_owned()).spawn(receive).map(drop)
}
