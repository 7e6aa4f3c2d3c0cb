//! The real seed machine in a model checker (docs/testing.md). The checker visits every
//! order of events at three seeds and two peers, within a bound on faults.
//!
//! A quick run only samples the states ([`runner`]). With `RUMORMILL_DEEP=1` all states of the
//! smaller models are visited, and `--nocapture` prints their number. `RUMORMILL_MODEL_DEPTH=2`
//! allows one more fault of each kind in each model that has faults, and so on. Greater depths take
//! long.
//!
//! The model repeats none of the seeds' rules. [`world`] hands inputs to the machines and carries
//! out their effects. [`seed_model`] lists the possible next events. [`checks`] and [`history`]
//! judge each state by what [`ledger`] remembers of the run. These simplifications keep the states
//! few enough:
//!
//! - Each seed has a clock of its own, which moves only when a timer fires. Timers without an
//!   effect are skipped.
//! - A connection between seeds opens in one step and keeps its order. Losses, duplicates and
//!   overtaking are faults.
//! - A message between a peer and a seed takes no time. Instead, its line of the script may come
//!   late.
//! - Disks and probes take no time, unless the scenario has `slow_disks` or `slow_probes`. Lists
//!   are requested from two seeds at the same moment.
//! - States do not contain the generator of the pauses before a redial. A process is compared by a
//!   fingerprint of 64 bits.
//!
//! No symmetry is used, because the seeds are not interchangeable: when two compare their
//! registries, the one with the lower address leads.
#![allow(missing_docs)]
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod checks;
mod claims;
mod crashes;
mod deaths;
mod disk;
mod gossip;
mod history;
mod joining;
mod ledger;
mod lines;
mod peers;
mod planted;
mod reconfiguration;
mod runner;
mod scenario;
mod seed_model;
mod seed_process;
mod settling;
mod store;
#[path = "../support/mod.rs"]
mod support;
mod unsynced;
mod world;
