//! Where the log lines of a node go (docs/reference/log.md).
//!
//! A node passes its lines to a [`Sink`]. `seed` and `peer` install their own. By default, lines go
//! to the logger that the embedding program has installed for the `log` crate, under [`TARGET`].
//! Records that the logger filters out are never formatted.

use std::fmt;

use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::machine::event::{Event, Severity};
use crate::proto::message::Role;

/// The `log` target of all records of this crate.
pub(crate) const TARGET: &str = "rumormill::event";

/// The key of a record's time, in microseconds since the Unix epoch.
pub(crate) const AT: &str = "at";

/// Receives the log lines of nodes.
pub trait Sink: fmt::Debug + Send + Sync {
    /// Writes the events of node `me` in order, with the wall-clock time `at`. The write must
    /// finish before this returns, because other processes may see the events' effects right
    /// afterwards.
    fn write(&self, role: Role, me: Addr, at: Time, events: &[Event]);

    /// As [`Sink::write`], for lines that each have a time of their own.
    #[doc(hidden)]
    fn write_timed(&self, role: Role, me: Addr, lines: &[(Time, Event)]) {
        for (at, event) in lines {
            self.write(role, me, *at, std::slice::from_ref(event));
        }
    }

    /// The number of lines that this sink could not write, for the metrics.
    fn dropped_lines(&self) -> u64 {
        0
    }
}

/// Passes lines to the logger that the process has installed, if there is one. It leaves out those
/// that show a payload.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogCrate;

impl Sink for LogCrate {
    fn write(&self, role: Role, me: Addr, at: Time, events: &[Event]) {
        let node = Node { role, address: me };
        for event in events {
            if matches!(event, Event::GossipSent { .. } | Event::GossipReceived { .. }) {
                continue;
            }
            record(log::logger(), node, at, event.severity(), event);
        }
    }
}

/// The level in the `log` crate.
pub(crate) fn level_of(severity: Severity) -> log::Level {
    match severity {
        Severity::Error => log::Level::Error,
        Severity::Warn => log::Level::Warn,
        Severity::Info => log::Level::Info,
        Severity::Debug => log::Level::Debug,
    }
}

/// The node that writes a line. A process may run several.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Node {
    pub role: Role,
    pub address: Addr,
}

/// Passes a line to a logger of the `log` crate, prefixed with the role and the address of its
/// node. Formats nothing if the logger ignores such records.
pub(crate) fn record(
    logger: &dyn log::Log,
    node: Node,
    at: Time,
    severity: Severity,
    line: &dyn fmt::Display,
) {
    let level = level_of(severity);
    let metadata = log::Metadata::builder().target(TARGET).level(level).build();
    if !logger.enabled(&metadata) {
        return;
    }

    // The record carries the time of its event, so that the logger can print that instead of its
    // own clock.
    let keys = [(AT, at.micros())];
    let mut record = log::Record::builder();
    record.metadata(metadata).key_values(&keys);

    let role = match node.role {
        Role::Seed => "seed",
        Role::Peer => "peer",
    };
    logger.log(&record.args(format_args!("{role} {} {line}", node.address)).build());
}
