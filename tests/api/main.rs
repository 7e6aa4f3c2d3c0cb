//! Tests that start no process: the library inside a program, the wire format, and the agreement
//! of code and docs.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod architecture;
mod envelopes;
mod examples;
mod library;
mod protocol_page;
mod reference;
mod sources;
#[path = "../support/mod.rs"]
mod support;
mod wall_time;
mod wire;
