//! The tests with real processes that plain `cargo test` runs: the uses of README, the tutorial and
//! docs/classic.md. `main.rs` has these files too, and all others.
//!
//! The programs are not optimised here, and the machine may be busy. So a file belongs in this list only if its
//! tests need no rights, make no load, and depend on no short time limit (docs/testing.md).
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
#![allow(dead_code, unused_imports, reason = "the other tests use the rest of the helpers")]

#[cfg(target_os = "linux")]
mod background;
mod cli;
mod harness;
#[path = "../support/mod.rs"]
mod support;

mod maelstrom {
    mod exchanges;
}

mod network {
    #[cfg(unix)]
    mod classic;
    mod edited_config;
    mod joining;
}

#[cfg(unix)]
mod operator {
    mod tutorial;
}

mod store {
    mod classic;
    mod console;
    mod replicas;
}
