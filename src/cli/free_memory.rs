//! Gives freed memory back to the system while a node runs (docs/design/load.md).

use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, Instant};

/// Least pause between two calls.
const MIN_PAUSE: Duration = Duration::from_secs(1);
/// Greatest pause between two calls.
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// The pause after a call, as a multiple of its duration. Other threads may wait for the allocator during a call.
const PAUSE_FACTOR: u32 = 100;
/// Size in bytes of the thread's stack. It needs little.
const STACK: usize = 64 * 1024;

static GIVE_BACK: OnceLock<fn()> = OnceLock::new();

/// Names the function with which the allocator gives its free memory back.
#[doc(hidden)]
pub fn give_memory_back_with(function: fn()) {
    let _ = GIVE_BACK.set(function);
}

/// Starts a thread that calls that function again and again. Without the thread the process only stays larger.
pub(super) fn start() {
    let Some(give_back) = GIVE_BACK.get() else { return };
    let _ =
        thread::Builder::new().name("free-memory".to_owned()).stack_size(STACK).spawn(move || {
            let mut took = Duration::ZERO;
            loop {
                thread::sleep((took * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE));
                let began = Instant::now();
                give_back();
                took = began.elapsed();
            }
        });
}
