//! Signals, which stop the node, reopen the log, or reload the key file and CONFIG.

use std::fmt::Display;
use std::future::Future;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::exit_reason::ExitReason;
use super::terminal::Terminal;
use crate::config::{Common, read_keys, read_listed, written};
use crate::console::Foreground;
use crate::logging::LogHandle;
use crate::net::secure::{NetworkKeys, Security};
use crate::node::{self, NodeLog, Port};
use crate::os::{Signal, SignalListener, notify};
use crate::proto::base::address::Addr;
use crate::proto::machine::commands::{AboutSeeds, ConfiguredSeeds};
use crate::proto::machine::event::Severity;
use crate::task;

/// Window in which a second stop signal is ignored as a duplicate. `timeout` and terminals signal
/// both a process and its group, and the duplicate would abort the graceful leave.
const SAME_SIGNAL: Duration = Duration::from_secs(1);
/// Time in which a node may log what a second signal leaves undone.
const LAST_WORDS: Duration = Duration::from_millis(100);

/// The request that a signal makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SignalRequest {
    Stop,
    /// Read the key file and CONFIG again.
    Reread,
}

/// Reloads the key file and logs the outcome. Returns `None` if the file is unusable.
fn reread_keys(file: &Path, voice: &NodeLog) -> Option<NetworkKeys> {
    let read = read_keys(file);
    match &read {
        Ok(keys) => {
            let fields = vec![
                ("keys", keys.count().to_string()),
                ("fingerprints", keys.fingerprints().join(",")),
            ];
            voice.note(Severity::Info, "keys reread", fields);
        }
        Err(error) => not_reread("keys not reread", error, voice),
    }
    read.ok()
}

/// Reloads the key file of a node that has not started yet. An invalid file leaves the old keys in place.
pub(super) fn replace_keys(common: &Common, keys: &mut Option<NetworkKeys>, voice: &NodeLog) {
    if let Some(file) = &common.key_file
        && let Some(read) = reread_keys(file, voice)
    {
        *keys = Some(read);
    }
}

/// Logs the outcome of reloading CONFIG: the listed seeds, or the error.
pub(super) fn log_config(read: Result<&[Addr], &impl Display>, voice: &NodeLog) {
    match read {
        Ok(seeds) => {
            voice.note(Severity::Info, "CONFIG reread", vec![("seeds", Addr::join(seeds))]);
        }
        Err(error) => not_reread("CONFIG not reread", error, voice),
    }
}

fn not_reread(event: &'static str, error: &impl Display, voice: &NodeLog) {
    voice.note(Severity::Warn, event, vec![("reason", error.to_string())]);
}

/// Passes a reread CONFIG to the node.
type Configure = Box<dyn Fn(AboutSeeds) + Send>;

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
    /// Path of the key file, and the node's `Security`, which receives the reloaded keys.
    keys: Option<(PathBuf, Security)>,
    /// CONFIG, and the function that passes it to the node.
    config: Option<(PathBuf, Configure)>,
}

impl Signals {
    pub fn install() -> io::Result<Self> {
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

    /// Logs the identity of a port with keys, and reloads those at each SIGHUP.
    pub fn rereads_keys(&mut self, port: &Port, common: &Common, voice: &NodeLog) {
        let (Some(security), Some(file), None) = (&port.security, &common.key_file, &self.keys)
        else {
            return;
        };
        let identity = security.identity().to_string();
        let fields =
            vec![("identity", identity), ("fingerprints", security.fingerprints().join(","))];
        voice.note(Severity::Info, "links encrypted", fields);
        self.keys = Some((file.clone(), security.clone()));
    }

    /// Passes CONFIG to a node at each SIGHUP.
    pub fn rereads<M: node::Hosted>(&mut self, config: &Path, node: &node::Handle<M>) {
        let node = node.clone();
        let tell = move |read| {
            let node = node.clone();
            task::spawn(async move { node.tell_of_seeds(read).await });
        };
        self.config = Some((config.to_owned(), Box::new(tell)));
    }

    /// Waits for SIGINT, SIGTERM or the hangup of the terminal. Meanwhile reopens the log at each
    /// SIGUSR1, and rereads the key file and CONFIG at each SIGHUP.
    pub async fn stop_requested(&mut self, log: &LogHandle, voice: &NodeLog) {
        while self.asked(log, voice).await == SignalRequest::Reread {
            if let Some((file, security)) = &self.keys
                && let Some(keys) = reread_keys(file, voice)
            {
                security.replace_keys(keys);
            }
            if let Some((file, tell)) = &self.config {
                let (written, read) = (written(file), read_listed(file));
                let seeds = read.as_ref().map(|listed| ConfiguredSeeds::of(listed, written).seeds);
                log_config(seeds.as_deref().map_err(|error| *error), voice);
                // A faulty CONFIG changes nothing.
                if let Ok(listed) = read {
                    tell(AboutSeeds::listing(&listed, written));
                }
            }
        }
    }

    /// Waits for SIGINT, SIGTERM, SIGHUP or the hangup of the terminal. Meanwhile reopens the log at
    /// each SIGUSR1. No signal is lost if the future is dropped.
    pub async fn asked(&mut self, log: &LogHandle, voice: &NodeLog) -> SignalRequest {
        loop {
            tokio::select! {
                _ = self.interrupt.recv() => if !self.foreground.end() {
                    self.was_interrupted = true;
                    return SignalRequest::Stop;
                },
                _ = self.terminate.recv() => return SignalRequest::Stop,
                _ = self.reread.recv() => {
                    if !self.terminal.sighup_received() {
                        return SignalRequest::Reread;
                    }
                }
                () = self.terminal.hung_up() => {
                    voice.note(Severity::Info, "terminal closed", Vec::new());
                    return SignalRequest::Stop;
                }
                _ = self.reopen.recv() => match log.reopen() {
                    Ok(()) => {}
                    Err(error) => {
                        let keys = vec![("reason", error.to_string())];
                        voice.note(Severity::Warn, "log not reopened", keys);
                    }
                },
            }
        }
    }

    /// Waits for the node to stop. A second signal aborts the wait, unless it arrives within
    /// `SAME_SIGNAL` of the first. `last_words` runs before that, for a moment.
    pub async fn stopped(
        &mut self,
        log: &LogHandle,
        voice: &NodeLog,
        stop: impl Future<Output = Result<(), String>>,
        last_words: impl Future<Output = ()>,
    ) -> Result<(), ExitReason> {
        notify(&["STOPPING=1"]);
        // A terminal that closes now is no second request to stop.
        self.terminal = Terminal::default();
        let told = tokio::time::Instant::now();
        tokio::pin!(stop);
        loop {
            tokio::select! {
                ended = &mut stop => return ended.map_err(ExitReason::running),
                () = self.stop_requested(log, voice) => {
                    if told.elapsed() >= SAME_SIGNAL {
                        let _ = tokio::time::timeout(LAST_WORDS, last_words).await;
                        return Err(ExitReason::SecondSignal);
                    }
                }
            }
        }
    }
}
