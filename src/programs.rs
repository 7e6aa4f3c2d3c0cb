//! All that only the programs `seed` and `peer` use: their start, options, console and shared log,
//! and the node for Maelstrom.

#[warn(missing_docs)]
pub mod cli;
pub(crate) mod config;
mod console;
pub(crate) mod maelstrom;
pub(crate) mod shared_log;
mod warning;
