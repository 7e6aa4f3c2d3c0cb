//! A fleet that is run from the shell: streams, handlers, queries, tags and the recipes.

mod arguments;
mod commands;
mod console;
mod error_codes;
mod followers;
mod handlers;
mod long_requests;
pub mod members;
mod message_batches;
mod payload_bytes;
mod prefixes;
mod publishing;
mod queries;
mod recipes;
mod states;
mod streams;
mod subscribe_command;
mod subscribers;
mod tags;
