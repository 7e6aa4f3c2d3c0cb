//! Helpers that the test programs share (docs/testing.md).
#![allow(dead_code)] // each program uses only some of them

pub mod cpu;
pub mod depth;
pub mod drawn_load;
pub mod fixtures;
pub mod history;
pub mod http;
pub mod lock_history;
pub mod namespaces;
pub mod process;
pub mod reference;
pub mod require;
pub mod stub;

#[allow(unused_imports)] // as for the modules above
pub use ::harness::{ports, wait};
