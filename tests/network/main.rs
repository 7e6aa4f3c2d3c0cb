//! Tests whole networks as a user runs them, with real processes, real sockets and one log:
//! docs/CONTRACT.md. The simulator covers rare cases, and lost or reordered messages.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod absent_seeds;
mod claims;
mod clocks;
mod crowd;
mod death;
mod durable;
#[path = "../fixtures/mod.rs"]
mod fixtures;
mod flood;
mod harness;
#[allow(dead_code)] // the model checker uses the rest
#[path = "../model/history.rs"]
mod history;
mod hostile;
#[path = "../store/http1.rs"]
mod http1;
mod impostors;
mod joining;
mod keys;
mod leaving;
mod liars;
mod linear;
mod log;
mod moving;
mod registrations;
mod replay;
#[path = "../require/mod.rs"]
mod require;
mod reserved;
mod rounds;
mod routes;
mod slow;
mod spaces;
mod stopped;
mod strangers;
mod stub;
mod succession;
mod trio;
mod versions;
