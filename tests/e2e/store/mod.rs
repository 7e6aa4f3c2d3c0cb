//! Tests the replicated store as its users see it: replicas without seeds, over HTTP and at the
//! console, as real processes (docs/CONTRACT.md).

mod addresses;
mod backup;
mod causal;
mod classic;
mod client;
mod console;
mod directories;
pub mod disk;
mod history;
mod metadata;
mod released_data;
mod replicas;
mod sizes;
mod terminal;
mod view;
