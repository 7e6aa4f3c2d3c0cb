//! Signals, which stop the node, reopen the log, or reload the key file and CONFIG.

use std::fmt::Display;
use std::future::Future;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::exit_reason::ExitReason;
use super::terminal::Terminal;
use crate::net::secure::{NetworkKeys, Security};
use crate::node::{self, NodeLog, Port};
use crate::os::{Signal, SignalListener, notify};
use crate::programs::config::{Common, read_listed, written};
use crate::programs::console::Foreground;
use crate::programs::shared_log::LogHandle;
use crate::proto::base::address::Addr;
use crate::proto::machine::commands::{AboutSeeds, ConfiguredSeeds};
use crate::proto::machine::event::Severity;
use crate::secret_files::read_keys;

/// Window in which a second stop signal is ignored as a duplicate. `timeout` and terminals signal
/// both a process and its group, and the duplicate would abort the graceful leave.
const SAME_SIGNAL: Duration = Duration::from_secs(1);
/// Time in which a node may log the work that a second signal leaves undone.
const LAST_LOG_TIME: Duration = Duration::from_millis(100);

/// The request that a signal makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SignalRequest {
    Stop,
    /// Read the key file and CONFIG again.
    Reread,
}

/// Reloads the key file and logs the outcome. Returns `None` if the file is unusable.
fn reread_keys(file: &Path, node_log: &NodeLog) -> Option<NetworkKeys> {
    let read = read_keys(file);
    match &read {
        Ok(keys) => {
            let fields = vec![
                ("keys", keys.count().to_string()),
                ("fingerprints", keys.fingerprints().join(",")),
            ];
            node_log.note(Severity::Info, "keys reread", fields);
        }
        Err(error) => not_reread("keys not reread", error, node_log),
    }
    read.ok()
}

/// Reloads the key file of a node that has not started yet. An invalid file leaves the old keys in
/// place.
pub(super) fn replace_keys(common: &Common, keys: &mut Option<NetworkKeys>, node_log: &NodeLog) {
    if let Some(file) = &common.key_file
        && let Some(read) = reread_keys(file, node_log)
    {
        *keys = Some(read);
    }
}

/// Logs the outcome of reloading CONFIG: the listed seeds, or the error.
pub(super) fn log_config(read: Result<&[Addr], &impl Display>, node_log: &NodeLog) {
    match read {
        Ok(seeds) => {
            node_log.note(Severity::Info, "CONFIG reread", vec![("seeds", Addr::join(seeds))]);
        }
        Err(error) => not_reread("CONFIG not reread", error, node_log),
    }
}

fn not_reread(event: &'static str, error: &impl Display, node_log: &NodeLog) {
    node_log.note(Severity::Warn, event, vec![("reason", error.to_string())]);
}

/// The key file, and the node's `Security`, which receives the keys at each SIGHUP.
struct KeyReload {
    file: PathBuf,
    security: Security,
}

/// CONFIG, and the function that passes its seeds to the node at each SIGHUP.
struct ConfigReload {
    file: PathBuf,
    pass_to_node: Box<dyn Fn(AboutSeeds) + Send>,
}

/// The signal handlers.
pub(super) struct Signals {
    interrupt: SignalListener,
    terminate: SignalListener,
    reopen: SignalListener,
    reread: SignalListener,
    terminal: Terminal,
    /// The running console command. While there is one, SIGINT cancels it and the node keeps
    /// running.
    pub foreground: Foreground,
    /// Whether the last request to stop was SIGINT, as from Ctrl-C.
    pub was_interrupted: bool,
    keys: Option<KeyReload>,
    config: Option<ConfigReload>,
}

impl Signals {
    pub(crate) fn install() -> io::Result<Self> {
        Ok(Self {
            // This comes first, because a handler hides that SIGHUP was ignored.
            terminal: Terminal::of_process(),
            interrupt: SignalListener::new(Signal::Interrupt)?,
            terminate: SignalListener::new(Signal::Terminate)?,
            reopen: SignalListener::new(Signal::Reopen)?,
            reread: SignalListener::new(Signal::Hangup)?,
            foreground: Foreground::default(),
            was_interrupted: false,
            keys: None,
            config: None,
        })
    }

    /// Logs the identity of a port with keys, and lets each SIGHUP reload those keys.
    pub(crate) fn reread_keys_for(&mut self, port: &Port, common: &Common, node_log: &NodeLog) {
        let Some(security) = &port.security else { return };
        let Some(file) = &common.key_file else { return };

        // A node that starts again in this process keeps the `Security` of the first node.
        if self.keys.is_some() {
            return;
        }

        let identity = security.identity().to_string();
        let fields =
            vec![("identity", identity), ("fingerprints", security.fingerprints().join(","))];
        node_log.note(Severity::Info, "links encrypted", fields);

        self.keys = Some(KeyReload { file: file.clone(), security: security.clone() });
    }

    /// Lets each SIGHUP pass the seeds in the file `config` to this node.
    pub(crate) fn reread_config_for<M: node::Hosted>(
        &mut self,
        config: &Path,
        node: &node::Handle<M>,
    ) {
        let node = node.clone();
        let pass_to_node = Box::new(move |seeds| {
            let node = node.clone();
            tokio::spawn(async move { node.command_about_seeds(seeds).await });
        });
        self.config = Some(ConfigReload { file: config.to_owned(), pass_to_node });
    }

    /// Waits for SIGINT, SIGTERM or the hangup of the terminal. Meanwhile reopens the log at each
    /// SIGUSR1, and rereads the key file and CONFIG at each SIGHUP.
    pub(crate) async fn stop_requested(&mut self, log: &LogHandle, node_log: &NodeLog) {
        while self.next_request(log, node_log).await == SignalRequest::Reread {
            self.reread_files(node_log);
        }
    }

    /// Passes the key file and CONFIG to the running node again. A faulty file is logged, and
    /// changes nothing.
    fn reread_files(&self, node_log: &NodeLog) {
        if let Some(KeyReload { file, security }) = &self.keys
            && let Some(keys) = reread_keys(file, node_log)
        {
            security.replace_keys(keys);
        }

        if let Some(ConfigReload { file, pass_to_node }) = &self.config {
            let written = written(file);
            let read = read_listed(file);

            let seeds = read.as_ref().map(|listed| ConfiguredSeeds::of(listed, written).seeds);
            log_config(seeds.as_deref().map_err(|error| *error), node_log);

            if let Ok(listed) = read {
                pass_to_node(AboutSeeds::listing(&listed, written));
            }
        }
    }

    /// Waits for SIGINT, SIGTERM, SIGHUP or the hangup of the terminal, and returns the request
    /// that it makes. Meanwhile reopens the log at each SIGUSR1, for logrotate. No signal is lost
    /// if the future is dropped.
    pub(crate) async fn next_request(
        &mut self,
        log: &LogHandle,
        node_log: &NodeLog,
    ) -> SignalRequest {
        loop {
            tokio::select! {
                _ = self.interrupt.recv() => {
                    // Ctrl-C ends a running console command first, and the node goes on.
                    let has_ended_command = self.foreground.end();
                    if !has_ended_command {
                        self.was_interrupted = true;
                        return SignalRequest::Stop;
                    }
                }
                _ = self.terminate.recv() => return SignalRequest::Stop,
                _ = self.reread.recv() => {
                    // A terminal that closes sends SIGHUP too. The next branch handles that.
                    let has_hung_up = self.terminal.sighup_received();
                    if !has_hung_up {
                        return SignalRequest::Reread;
                    }
                }
                () = self.terminal.hung_up() => {
                    node_log.note(Severity::Info, "terminal closed", Vec::new());
                    return SignalRequest::Stop;
                }
                _ = self.reopen.recv() => {
                    if let Err(error) = log.reopen() {
                        let keys = vec![("reason", error.to_string())];
                        node_log.note(Severity::Warn, "log not reopened", keys);
                    }
                }
            }
        }
    }

    /// Awaits `stop`, which stops the node cleanly after a first request to stop.
    ///
    /// A second signal aborts the stop: `log_undone_work` gets a moment to log what the node leaves
    /// unfinished, and the result is an error. A signal within `SAME_SIGNAL` of the first does not
    /// count.
    pub(crate) async fn wait_for_stop(
        &mut self,
        log: &LogHandle,
        node_log: &NodeLog,
        stop: impl Future<Output = Result<(), String>>,
        log_undone_work: impl Future<Output = ()>,
    ) -> Result<(), ExitReason> {
        // systemd shows the service as stopping from now on.
        notify(&["STOPPING=1"]);

        // The terminal is no longer watched, so that its closing does not count as a second signal.
        self.terminal = Terminal::default();

        let first_request = tokio::time::Instant::now();
        tokio::pin!(stop);
        loop {
            tokio::select! {
                ended = &mut stop => return ended.map_err(ExitReason::running),
                () = self.stop_requested(log, node_log) => {
                    // The program `timeout` and terminals signal both a process and its group, so
                    // one request may arrive twice.
                    let is_duplicate = first_request.elapsed() < SAME_SIGNAL;
                    if !is_duplicate {
                        let _ = tokio::time::timeout(LAST_LOG_TIME, log_undone_work).await;
                        return Err(ExitReason::SecondSignal);
                    }
                }
            }
        }
    }
}
