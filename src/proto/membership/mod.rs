//! The facts about members and seeds that nodes keep and exchange.

pub mod change;
pub mod registry;
pub mod seed_list;
pub mod tags;
pub(crate) mod topology;
