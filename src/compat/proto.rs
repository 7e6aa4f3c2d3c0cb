//! Released names and paths inside `proto`.

use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::time::Time;
use crate::proto::gossip::list::MessageList;
use crate::proto::machine::event::Event;
use crate::proto::membership::change::BootstrapStage;
use crate::proto::membership::seed_list::SeedList;
use crate::proto::message::Message;
use crate::proto::seed::SeedMachine;

/// The modules that were directly in `proto`.
pub mod modules {
    #[cfg(feature = "planted")]
    pub use crate::proto::base::planted;
    pub use crate::proto::base::{address, hex, identity, limits, signature, time, timers};
    pub use crate::proto::machine::{clock_skew as clocks, event, network};
    pub use crate::proto::membership::seed_list;

    pub use self::{commands as roles, operator as order};

    pub mod change {
        pub use crate::proto::membership::change::{BootstrapStage as Standing, *};
    }

    pub mod registry {
        pub use crate::proto::membership::registry::{SeedIndices as Places, *};
    }

    pub mod claims {
        pub use crate::proto::machine::claims::*;
        pub use crate::proto::message::claims::{
            ClaimVote, Claims, LEASES, MAX_NAME, NamedClaim, TableRow,
        };
    }

    pub mod commands {
        pub use crate::proto::machine::commands::{SeedChange as Keep, *};
    }

    pub mod config {
        pub use crate::proto::machine::config::*;
        pub use crate::proto::machine::network::{DEFAULT_NETWORK, Network};
    }

    pub mod operator {
        pub use crate::proto::machine::operator::{
            OperatorCommand as Order, OperatorReply as Outcome, *,
        };
    }

    pub mod tags {
        pub use crate::proto::membership::tags::*;
        pub use crate::proto::message::tags::*;
    }

    pub mod topology {
        pub use crate::proto::membership::topology::{TopologyNode as Node, *};
    }
}

pub mod message {
    pub use crate::proto::base::address::{Addr, BadAddr, Incarnation};
    pub use crate::proto::base::identity::Identity;
    pub use crate::proto::membership::change::{
        BootstrapStage as Standing, CastVote, Change, ChangeKind, Decision, Fingerprint, LinkReport,
    };
}

pub mod message_seed {
    pub use crate::proto::message::seed::AcceptorState as Vow;
}

pub mod commands {
    pub use crate::compat::replies::PeerReply;
}

pub mod gossip {
    use crate::proto::machine::Conn;
    pub use crate::proto::message::id::{MessageId, message_id, published, statement, tag};
    pub use crate::proto::message::{gossip as message, topic};

    /// The links over which data can be sent at the moment.
    #[derive(Clone, Debug, Default)]
    pub struct Paths {
        /// Links over which gossip is pushed.
        pub eager: Vec<Conn>,
        /// Links to all neighbours.
        pub all: Vec<Conn>,
    }

    pub mod rumors {
        pub use crate::proto::gossip::plumtree::{Flow, Plumtree as Rumors};
    }

    pub mod runs {
        pub use crate::proto::base::runs::{RunSet, gather, is_sane};
    }
}

pub mod gossip_index {
    pub use crate::proto::gossip::index::IdSlot as Key;
}

pub mod gossip_list {
    pub use crate::proto::gossip::list::{HeldMessage as Entry, Rejection as Refusal};
    pub use crate::proto::gossip::origins::OriginState as Origin;
}

pub mod kv {
    pub mod clock {
        pub use crate::proto::base::replica_name::Replica;
        pub use crate::proto::base::version_vector::{VersionVector as Clock, *};
    }

    pub mod list {
        pub use crate::proto::kv::store::{Entry, Listing};
    }

    pub mod tag {
        pub use crate::proto::kv::condition::{ETag as Tag, *};
    }
}

pub mod kv_replica {
    pub use super::gossip::Paths;
    pub use crate::proto::kv::request::{Done, KeyError, MAX_EDITS, Reply, check_key, seen_of};
    pub use crate::proto::kv::write::Edited;
}

pub mod kv_request {
    pub use crate::proto::kv::condition::{ETag as Tag, NoTag, Tags};
}

pub mod kv_store {
    pub use crate::proto::kv::store::{ReceiveResult as Receipt, StoreState as Store};
}

pub mod peer {
    pub use crate::proto::message::peer as message;
}

pub mod seed {
    pub use crate::proto::message::seed as message;
}

impl Message {
    /// Whether this message may jump the connection's send queue.
    pub fn goes_ahead(&self) -> bool {
        super::version_10::read(self.clone(), None).goes_ahead()
    }
}

#[doc(hidden)]
impl Event {
    pub fn told_if(self, worth: bool) -> Self {
        self.aside_unless(worth)
    }
}

#[doc(hidden)]
impl SeedList {
    pub fn place(&self, seed: &Addr) -> Option<u16> {
        self.index_of(seed)
    }
}

#[doc(hidden)]
impl SeedMachine {
    pub fn standing(&self) -> BootstrapStage {
        self.stage()
    }
}

#[doc(hidden)]
impl MessageList {
    pub fn first_place(&self) -> u64 {
        self.first_position()
    }

    pub fn next_place(&self) -> u64 {
        self.next_position()
    }

    pub fn places_in(&self, index: usize, first: u64, many: u64) -> impl Iterator<Item = u64> {
        self.positions_in(index, first, many)
    }

    pub fn has_said_enough(&self, now: Time, me: &(Addr, Incarnation)) -> bool {
        self.is_over_publish_rate(now, me)
    }
}
