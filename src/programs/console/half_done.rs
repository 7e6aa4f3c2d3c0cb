//! Reports that Ctrl-C has ended a command with several batches, such as `delete --prefix`. The
//! peer stops that work once the connection is closed.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::runtime::Builder;

use crate::os::Interrupts;
use crate::programs::warning::warn;

pub(super) const TEXT: &str = "interrupted, so only a part is done, and that is not taken back; repeat the command to finish it";
/// The exit code after Ctrl-C, on a system that does not end a process by its signal.
const INTERRUPTED: i32 = 130;

static HAS_BATCHES: AtomicBool = AtomicBool::new(false);

/// Records whether the running command has several batches.
pub(crate) fn set(has_batches: bool) {
    HAS_BATCHES.store(has_batches, Ordering::Relaxed);
}

/// Lets Ctrl-C print the report, if it applies, before it ends this process. This has to be called
/// before any other thread is started.
pub(crate) fn report_at_ctrl_c() -> io::Result<()> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let mut interrupts = runtime.block_on(async { Interrupts::new() })?;

    std::thread::Builder::new().name("half done".to_owned()).spawn(move || {
        // Nothing is received if this process ignores Ctrl-C.
        if runtime.block_on(interrupts.recv()).is_none() {
            return;
        }
        if HAS_BATCHES.load(Ordering::Relaxed) {
            warn("peer", TEXT);
        }

        // A shell's loop would go on to its next command after a plain exit.
        interrupts.end_process();
        std::process::exit(INTERRUPTED);
    })?;
    Ok(())
}
