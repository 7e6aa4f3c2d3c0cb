//! Tests `peer --maelstrom`: sample exchanges, and real processes under a driver that simulates
//! Maelstrom's network. `tests/sim/maelstrom` has whole networks in simulated time.
//!
//! The real Maelstrom needs a JVM and a download, and so is not part of the test suite.

mod exchanges;
mod processes;
mod workloads;
