//! Membership.

pub(super) mod contact;
pub(super) mod quorum_view;
mod search;
pub(super) mod seed_client;
pub(super) mod seed_reports;
pub(super) mod seedless;
pub(super) mod shared_members;
