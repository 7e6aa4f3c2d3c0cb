//! Runs the nodes: all on one runtime, or each on a thread and runtime of its own if one of them
//! will be killed or stopped.
//!
//! A killed node loses its sockets, as if its process had died. The sockets of a stopped node stay
//! open, but no one reads them. Neither sends a message of its end.

use std::sync::mpsc;
use std::thread;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// The runtime of one node.
pub struct Host {
    runtime: Handle,
    /// Ends the runtime, if it belongs to this node alone.
    end: Option<(oneshot::Sender<()>, oneshot::Receiver<()>)>,
}

impl Host {
    /// A runtime that all nodes share.
    pub fn shared() -> Self {
        Self { runtime: Handle::current(), end: None }
    }

    /// A runtime for one node, which can be ended or blocked without harm to the others.
    pub fn alone() -> Self {
        let (end, ended) = oneshot::channel();
        let (started, runtime) = mpsc::channel();
        let (gone, is_gone) = oneshot::channel();
        thread::spawn(move || {
            let runtime = Builder::new_current_thread().enable_all().build().unwrap();
            started.send(runtime.handle().clone()).unwrap();
            let _ = runtime.block_on(ended);
            drop(runtime);
            let _ = gone.send(());
            park();
        });
        Self { runtime: runtime.recv().unwrap(), end: Some((end, is_gone)) }
    }

    /// Runs a task on this runtime and returns its result.
    pub async fn run<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> T {
        self.runtime.spawn(task).await.unwrap()
    }

    /// Ends all tasks of this runtime at once, without closing messages, and returns when they are
    /// gone.
    pub async fn kill(&mut self) {
        let (end, gone) =
            self.end.take().expect("only a node with a host of its own can be killed");
        let _ = end.send(());
        gone.await.unwrap();
    }

    /// Blocks all tasks of this runtime for ever, and leaves their sockets open.
    pub fn hang(&self) {
        assert!(self.end.is_some(), "only a node with a host of its own can hang");
        self.runtime.spawn(async { park() });
    }
}

/// Keeps the thread for ever. The figures would lack the processor time of a thread that has ended.
fn park() {
    loop {
        thread::park();
    }
}
