//! Tests the replicated store as its users see it: replicas without seeds, over HTTP and at the
//! console, as real processes (docs/CONTRACT.md).

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod backup;
mod causal;
mod client;
mod console;
mod disk;
mod history;
mod http1;
mod replicas;
#[path = "../require/mod.rs"]
mod require;
#[path = "../network/reserved.rs"]
mod reserved;
#[allow(dead_code)] // the network's tests use the rest
#[path = "../network/spaces.rs"]
mod spaces;
#[path = "../network/stopped.rs"]
mod stopped;
mod terminal;
mod view;
