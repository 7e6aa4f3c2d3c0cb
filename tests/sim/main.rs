//! The simulator: it owns time and the network, and runs the real machines (docs/architecture.md).
//!
//! A run follows from one number. So no clock is read, no loop iterates over a hash map, and every
//! random generator is seeded with that number. `RUMORMILL_SIM_SEED=N` replays one number and
//! writes its whole trace into a file. `tools/simulate.rs` includes this file without the tests.
//!
//! `RUMORMILL_SIM_RUNS` sets the number of runs, and `RUMORMILL_SIM_SEED` is then the first one.
//! Name a test as well, since these variables change all tests.
//!
//! # The engine
//!
//! - [`world`] holds time, the [`node`]s and the [`queue`] of events. It is the host of every
//!   machine.
//! - [`wire`] is the network, and [`conditions`] has its faults. [`bandwidth`] limits the links of
//!   nodes, and [`dns`] resolves the names of seeds.
//! - [`processors`] lets all nodes share some cores.
//! - [`disk`] loses unsynced writes. [`volume`] gives the disk of a replica a size.
//! - [`snapshots`] copies a running node, and puts the copy back later.
//! - [`keys`] gives every process an identity, in half of the worlds with seeds. [`versions`] lets
//!   some nodes speak an earlier protocol version.
//! - [`faults`] draws the faults of a random run, and [`bounds`] draws its bounds.
//! - [`trace`] and [`tally`] record what has happened. [`watch`] records what `tools/simulate.rs`
//!   shows.
//!
//! # The checkers and the simulated programs
//!
//! - [`check`] checks the invariants of docs/design/invariants.md at every step. [`settle`] checks
//!   a network that had time to heal.
//! - [`stores`] knows what each replica of the store must show.
//! - [`programs`] claim names, and check that only one of them holds each name.
//! - [`clients`] use several features together in a third of the random runs.
//! - [`workload`] has clients that publish and write over limited links.
//! - [`deployment`] is a network whose nodes can break for good, and [`services`] are the programs
//!   in it.
//!
//! # The tests
//!
//! - [`chaos`] injects faults and lets the network heal. [`open`] does so without seeds.
//! - [`harmless`] has the events that must cause no death in a network without seeds.
//! - [`slow_links`] tests the promises over limited links. [`slow_chaos`] does so in random
//!   networks with faults. [`regions`] has the promises over distance.
//! - [`mass_start`] starts a fleet on shared cores, and [`loads`] draws floods of messages.
//! - [`large`] is a network that grows. In [`small_volumes`] the disk of a replica is too small.
//! - [`liveness`] heals only a part of a deployment, whose services have to go on. [`outages`] has
//!   its single cases, and [`limping`] has members that half work.
//! - [`faultless`] has bursts of work without faults. [`partial`] drops the packets between some
//!   nodes.
//! - [`addresses`] reuses and changes the addresses of networks without seeds. In [`contacts`]
//!   their peers name each other by host names and by second addresses.
//! - [`recovery`] moves, wipes and restores seeds, and edits CONFIG.
//! - [`turnover`] replaces all peers several times. In [`writers`] every member writes.
//! - [`copies`] has writes that wait for a second disk. In [`absent_data`] new peers lack the data.
//! - [`sequences`] goes through all short sequences of starts, writes, stops, kills and wipes.
//! - [`sizes`] crosses the usual bounds. In [`reverts`] nodes go back in time.
//! - [`data_state`] has crashes and power cuts, after which peers have to be ready.
//! - [`planted`] shows that the checkers find planted bugs.
//! - [`heal`] partitions a network for a minute, or loses a fifth of its messages. [`idle`] counts
//!   the bytes of a healed network.
//! - [`batches`] sends long batches over limited links.
//! - [`forged`] has malicious peers, [`member_lists`] seeds that lose their data or lie.
//! - [`operator`] has an operator who replaces seeds, [`forced`] one who forces a new network.
//! - [`clocks`] has clocks that differ, [`leaving`] peers that stop right after their start,
//!   [`restarts`] replicas without a disk.
//! - [`claims`] has peers that want to hold the same name.
//! - [`order`] has the single cases of the promises that the clients check. [`bystanders`] use one
//!   feature only, and must not pay for the order.
//! - [`one_server`] judges the store of a holder by what its programs see. [`holder_store`] has its
//!   single cases. In [`unsynced`] a peer fails between the send of a write and its sync.
//! - [`degree`] measures the shape of large overlays, [`distance`] the latency between peers all
//!   over the world, [`crowds`] the cost of a crowd that joins and vanishes.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

#[cfg(test)]
mod absent_data;
#[cfg(test)]
mod addresses;
#[cfg(test)]
mod bad_members;
pub(crate) mod bandwidth;
#[cfg(test)]
mod batches;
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
pub(crate) mod conditions;
#[cfg(test)]
mod contacts;
#[cfg(test)]
mod copies;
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
mod harmless;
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
mod reverts;
#[cfg(test)]
mod sequences;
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
#[cfg(test)]
mod snapshots;
mod stores;
#[cfg(test)]
#[path = "../support/mod.rs"]
mod support;
mod tally;
mod trace;
#[cfg(test)]
mod turnover;
#[cfg(test)]
mod unsynced;
mod versions;
mod volume;
pub(crate) mod watch;
mod wire;
#[cfg(test)]
mod workload;
pub(crate) mod world;
#[cfg(test)]
mod writers;
