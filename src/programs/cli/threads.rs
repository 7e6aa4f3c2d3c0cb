//! The runtimes of a program: one for its node, and one for each lane of its HTTP API.

use tokio::runtime::{Builder, Handle, Runtime};

use super::exit_reason::ExitReason;

/// Stack size of each thread in bytes. It is small, because one host often runs dozens of nodes.
const STACK: usize = 512 * 1024;
/// Maximum number of threads for work that blocks. They start on demand. A frozen volume blocks one
/// thread for each small file, and lookups of names still need threads then.
const MAX_BLOCKING: usize = 8;

/// A runtime that ends without waiting for its blocked threads, also if it is dropped within
/// another runtime.
pub(super) struct Threads {
    handle: Handle,
    runtime: Option<Runtime>,
}

impl Threads {
    /// Starts a runtime with `workers` threads of this name.
    pub(crate) fn start(name: &str, workers: usize) -> Result<Self, ExitReason> {
        let runtime = Builder::new_multi_thread()
            .thread_name(name)
            .worker_threads(workers)
            .max_blocking_threads(MAX_BLOCKING)
            .thread_stack_size(STACK)
            .enable_all()
            .build()
            .map_err(|error| {
                ExitReason::running(format!(
                    "cannot start threads: {error}; free some memory or processes"
                ))
            })?;
        Ok(Self { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }

    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
