//! Measures seeds and peers that run as real processes: `cargo bench --bench processes [-- WORDS]`.
//!
//! [`USAGE`] lists the measurements, and the module of each one describes it.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, missing_docs)]

mod bulk;
mod common;
mod fleet;
mod lifecycle;
mod registry;
mod scale;
mod starts;
mod store;
#[allow(dead_code)] // the tests use the rest
#[path = "../../tests/support/stub.rs"]
mod stub;

use self::common::{builds, on_one_thread};

const USAGE: &str = "\
usage: cargo bench --bench processes [-- WORDS]

  [ROUNDS]                     from a start to the registration, and from a death to the removal; idle costs
  starts [FOLDER...]           100 and 800 peers that start at once
  bulk [FOLDER...]             the processor time of a delivery in a flood
  fleet [ROUNDS]               the handlers of 20 members, beside Serf
  scale [SIZE...]              costs at 10, 100 and 1,000 peers
  registry [ROUNDS]            registrations, killed seeds, and 100,000 members
  registry claims [ROUNDS]     the time to take a lock
  registry crowd [ROUNDS]      1,000 registrations at once
  registry encrypted [ROUNDS]  the same, over encrypted links against plain ones
  store                        latency, rates, bytes, memory and repair
  store rates                  writes a second, beside Redis
  store clients                reads beside nginx, and a long write
  store publish                messages a second over HTTP
  store writers SIZE...        fleets in which every member writes

A FOLDER has the seed and the peer of another build.";

fn main() {
    let args: Vec<String> = std::env::args().skip(1).filter(|arg| arg != "--bench").collect();
    let words: Vec<&str> = args.iter().map(String::as_str).collect();

    // The name filters of `cargo bench` end up here too, so other words are no failure.
    if run(&words).is_none() {
        println!("{USAGE}");
    }
}

/// Runs the measurement that the words select. None if they select none.
fn run(words: &[&str]) -> Option<()> {
    match words {
        // These two are the child processes of a measurement.
        ["scale", "host", seeds, count] => scale::host::run(seeds, count.parse().ok()?),
        ["store", "load", server, addr] => store::be_client(server, addr.parse().ok()?),

        ["starts", folders @ ..] => on_one_thread(starts::measure(&builds(folders))),
        ["bulk", folders @ ..] => on_one_thread(bulk::measure(&builds(folders))),
        ["fleet", rest @ ..] => fleet::measure(rounds(rest, 5)?),
        ["scale"] => scale::measure(&[10, 100, 1_000]),
        ["scale", sizes @ ..] => scale::measure(&numbers(sizes)?),
        ["registry", "claims", rest @ ..] => registry::measure_claims(rounds(rest, 500)?),
        ["registry", "crowd", rest @ ..] => registry::measure_crowds(rounds(rest, 9)?),
        ["registry", "encrypted", rest @ ..] => registry::measure_encryption(rounds(rest, 9)?),
        ["registry", rest @ ..] => registry::measure(rounds(rest, 1_000)?),
        ["store"] => store::measure(),
        ["store", "rates"] => store::measure_rates(),
        ["store", "clients"] => store::clients::measure(),
        ["store", "publish"] => store::writers::measure_publishing(),
        ["store", "writers", sizes @ ..] => store::writers::measure(&numbers(sizes)?),
        rest => lifecycle::measure(rounds(rest, 10)?),
    }
    Some(())
}

/// The number of rounds in the last word. None unless the words are one number, or nothing.
fn rounds(words: &[&str], default: usize) -> Option<usize> {
    match words {
        [] => Some(default),
        [word] => word.parse().ok(),
        _ => None,
    }
}

fn numbers(words: &[&str]) -> Option<Vec<usize>> {
    words.iter().map(|word| word.parse().ok()).collect()
}
