//! The simulator: it owns time and the network, and runs the real machines (docs/architecture.md).
//!
//! A run follows from one number. So no clock is read, no loop iterates over a hash map, and every
//! random generator is seeded with that number. `RUMORMILL_SIM_SEED=N` replays one number and writes
//! its whole trace into a file. `tools/simulate.rs` includes this file without the tests.
//!
//! - [`world`] holds time, the nodes and the queue of events; [`wire`] is its network.
//! - [`bandwidth`] limits the links of nodes. [`slow_links`] tests the promises over such links, with
//!   the clients of [`workload`]. [`slow_chaos`] does so in random networks with faults. [`regions`] has the
//!   promises over distance.
//! - [`processors`] lets all nodes share some cores. [`mass_start`] starts a fleet on them, and [`loads`] draws
//!   floods of messages.
//! - [`check`] checks the invariants of docs/design/invariants.md at every step; [`settle`] checks a
//!   network that had time to heal.
//! - [`watch`] records what `tools/simulate.rs` shows. [`large`] is a network that grows.
//! - [`keys`] gives every process an identity, in half of the worlds with seeds.
//! - [`stores`] knows what each replica of the store must show. [`volume`] gives its disk a size, which is too small in [`small_volumes`].
//! - [`chaos`] injects faults and lets the network heal, [`open`] does so without seeds.
//! - [`liveness`] heals only a part of a [`deployment`], whose [`services`] have to go on. [`outages`] has its single cases.
//! - [`faultless`] has bursts of work without faults. [`partial`] drops the packets between some nodes.
//! - [`addresses`] reuses and changes the addresses of networks without seeds.
//! - [`recovery`] moves, wipes and restores seeds, and edits CONFIG. [`dns`] resolves their names.
//! - [`turnover`] replaces all peers several times. In [`writers`] every member writes.
//! - [`bounds`] draws the bounds of each random run. [`sizes`] crosses the usual ones.
//! - [`data_state`] has crashes and power cuts, after which peers have to be ready.
//! - [`planted`] shows that the checkers find planted bugs.
//! - [`heal`] partitions a network for a minute, or loses a fifth of its messages. [`idle`] counts the bytes of a healed network.
//! - [`forged`] has malicious peers, [`member_lists`] seeds that lose their data or lie.
//! - [`operator`] has an operator who replaces seeds, [`forced`] one who forces a new network.
//! - [`clocks`] has clocks that differ, [`leaving`] peers that stop right after their start,
//!   [`restarts`] replicas without a disk.
//! - [`claims`] has peers that want to hold the same name, and [`programs`] checks that only one does.
//! - [`clients`] use several features together in a third of the random runs. [`order`] has the cases of their promises.
//!   [`bystanders`] use one feature only, and must not pay for the order.
//! - [`one_server`] judges the store of a holder by what its programs see. [`holder_store`] has its single cases.
//! - [`degree`] measures the shape of large overlays, [`distance`] the latency between peers all over
//!   the world, [`crowds`] the cost of a crowd that joins and vanishes.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

#[cfg(test)]
mod addresses;
pub(crate) mod bandwidth;
#[cfg(test)]
mod bounds;
#[cfg(test)]
mod bystanders;
#[cfg(test)]
mod chaos;
mod check;
#[cfg(test)]
mod claims;
mod clients;
#[cfg(test)]
mod clocks;
#[cfg(test)]
mod crowds;
#[cfg(test)]
mod data_state;
#[cfg(test)]
mod degree;
#[cfg(test)]
mod deployment;
mod disk;
pub(crate) mod distance;
mod dns;
#[cfg(test)]
mod faultless;
#[cfg(test)]
mod faults;
pub(crate) mod fit;
#[cfg(test)]
mod floods;
#[cfg(test)]
mod forced;
#[cfg(test)]
mod forged;
#[cfg(test)]
mod gaps;
#[cfg(test)]
mod heal;
#[cfg(test)]
mod history;
#[cfg(test)]
mod holder_store;
#[cfg(test)]
mod idle;
mod keys;
pub(crate) mod large;
#[cfg(test)]
mod leaving;
#[cfg(test)]
mod ledger;
#[cfg(test)]
mod limping;
#[cfg(test)]
mod liveness;
#[cfg(test)]
mod loads;
#[cfg(test)]
mod locks;
#[cfg(test)]
mod maelstrom;
#[cfg(test)]
mod mass_start;
#[cfg(test)]
mod member_lists;
pub(crate) mod node;
#[cfg(test)]
mod one_server;
#[cfg(test)]
mod open;
#[cfg(test)]
mod operator;
#[cfg(test)]
mod order;
#[cfg(test)]
mod outages;
pub(crate) mod overlay;
#[cfg(test)]
mod partial;
#[cfg(test)]
mod planted;
mod processors;
mod programs;
mod queue;
#[cfg(test)]
mod recovery;
#[cfg(test)]
mod regions;
#[cfg(test)]
mod restarts;
#[cfg(test)]
mod services;
#[cfg(test)]
mod settle;
#[cfg(test)]
mod sizes;
#[cfg(test)]
mod slow_chaos;
#[cfg(test)]
mod slow_links;
#[cfg(test)]
mod small_volumes;
mod stores;
#[cfg(test)]
#[path = "../support/mod.rs"]
mod support;
mod tally;
mod trace;
#[cfg(test)]
mod turnover;
mod versions;
mod volume;
pub(crate) mod watch;
pub(crate) mod wire;
#[cfg(test)]
mod workload;
pub(crate) mod world;
#[cfg(test)]
mod writers;
