//! Whole networks of Maelstrom nodes in simulated time.

mod counters;
mod healing;
mod network;
