//! Tests whole networks as a user runs them, with real processes, real sockets and one log:
//! docs/CONTRACT.md. The simulator covers rare cases, and lost or reordered messages.

mod absent_seeds;
mod claims;
mod classic;
mod clocks;
mod cluster;
mod copies;
mod crowd;
mod death;
mod durable;
mod edited_config;
mod flood;
mod hostile;
mod impostors;
mod joining;
mod keys;
mod leaving;
mod liars;
mod linearizability;
mod moving;
mod readiness;
mod reconfiguration;
mod registrations;
mod replay;
mod routes;
mod seed_kills;
mod seedless;
mod slow;
mod stops;
mod strangers;
mod turnover;
mod versions;
