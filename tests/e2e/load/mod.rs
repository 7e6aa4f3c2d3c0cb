//! A peer whose clients ask for more than it can give (docs/design/load.md). All networks have a key.

mod claims;
mod crowd;
mod ordinary;
mod overload;
mod streams;
mod upkeep;
