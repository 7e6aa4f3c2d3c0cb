//! Measures messages and the store over links with a limited rate, and over distance.
//!
//! `cargo bench --bench links [-- [ROUNDS] [SCENARIO...]]` gives each node a network namespace and
//! a thread of its own, and limits each peer's link in both directions or delays its packets. That takes
//! root, `ip` and `tc`. `--list` prints the scenarios. `benches/rivals` runs some of them with other libraries.
//!
//! - A *link time* is the size of all payloads divided by the rate of a link.
//! - A *direct time* is that of one TCP transfer of all payloads over the longest path, on an open
//!   connection that has not been used.
//! - *Copies* are the bytes on the peers' interfaces divided by the payload bytes that were
//!   delivered. They include headers, acknowledgements and retransmissions.
//!
//! With `RUMORMILL_BENCH_DEBUG=1` each run prints the nodes' warnings and the figures of each peer.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, missing_docs)]

mod ledger;
mod load;
mod ours;
mod rounds;
mod scenarios;

fn main() -> std::process::ExitCode {
    let args: Vec<String> = std::env::args().skip(1).filter(|arg| arg != "--bench").collect();
    rounds::main(&[], &args, &[ours::CONTESTANT], &scenarios::SCENARIOS)
}
