//! Membership at a peer: whether this peer belongs to the network, and which others do. Only this
//! folder changes `OwnState`, `Settings`, `MemberList` and `Lineage`.
//!
//! | file | job |
//! | --- | --- |
//! | `authority` | the variant that this network has: `seed_client`, `seedless`, or a fixed list |
//! | `lifecycle` | this peer's start, its incarnation and its leave |
//! | `seed_client` | registers with the seeds, polls for membership changes, requests the leave |
//! | `quorum_view`, `seed_reports`, `shared_members` | the records on which a quorum of seeds agrees |
//! | `silence` | whether anything still arrives from seeds and neighbours |
//! | `seedless` | finds and admits the peers of a network without seeds |
//! | `list_exchange` | keeps the member lists of such a network in agreement |
//! | `host_names`, `search` | finds peers by name, and lost peers, in a network without seeds |
//! | `lineage`, `strangers` | distinguishes this network without seeds from another one at a reused address |
//! | `identity_conflicts` | whether a new identity at the address of a member needs an operator |
//! | `reachability` | whether others reach this peer at its address, in a network without seeds |

pub(super) mod authority;
mod host_names;
pub(super) mod identity_conflicts;
pub(super) mod lifecycle;
pub(super) mod lineage;
pub(super) mod list_exchange;
pub(super) mod member_list;
pub(super) mod own_state;
mod quorum_view;
pub(super) mod reachability;
mod search;
pub(super) mod seed_client;
pub(super) mod seed_reports;
pub(super) mod seedless;
pub(super) mod shared_members;
pub(super) mod silence;
pub(super) mod strangers;
