//! Tests that start the programs `seed` and `peer`, with real sockets and files. Plain `cargo test` runs only
//! those that `first.rs` lists.
//!
//! All of these tests share one process, and `RUST_TEST_THREADS` of them run at once. So a test
//! changes no environment variable, working directory or umask, lowers no limit, and enters a namespace only on a
//! thread of its own. A test that saturates the processors begins with `heavy_load()`, so that it does not run beside
//! one that counts messages. Peers use port 0, and `Sandbox` reserves a port that must be known in advance.
//!
//! The processes of a test share one log in a temporary directory, which a failure copies to `target/tmp`. They inherit
//! no `RUMORMILL_` option from your shell, and no ignored SIGHUP, SIGINT or SIGQUIT. So a terminal that closes can end
//! them even under `nohup`. `setsid cargo test` avoids that.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod background;
mod cli;
mod fleet;
mod harness;
mod http;
mod load;
mod maelstrom;
mod network;
mod operator;
mod order;
mod skipping;
mod store;
#[path = "../support/mod.rs"]
mod support;
