//! A fleet that is run from the shell: streams, handlers, queries, tags and the recipes.

mod handlers;
mod harness;
mod queries;
mod recipes;
mod streams;
mod tags;
