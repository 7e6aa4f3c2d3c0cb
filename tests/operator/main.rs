//! Failures that an operator has to deal with, with real processes: signals, full disks, damaged
//! files, too many clients, strangers at a port.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod attach;
mod console;
mod contrib;
mod crowds;
mod disks;
mod follow;
mod hangup;
mod names;
mod programs;
#[path = "../require/mod.rs"]
mod require;
#[path = "../network/reserved.rs"]
mod reserved;
mod restarts;
mod signals;
#[path = "../network/stopped.rs"]
mod stopped;
mod words;
