//! The requests and answers of a run, and whether a single registry without seeds could have given
//! these answers.
//!
//! Each peer has a history of its own, because no decision spans two peers. A request stays open if
//! it was denied or never answered, because it may have taken effect. The request for a death
//! begins when a seed first proposes it, and has no answer. Only a list shows that it happened.

use std::collections::BTreeSet;

use rumormill::internals::proto::base::address::Incarnation;
use rumormill::internals::proto::membership::registry::Status;
use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};

/// The state of one peer in a registry. A later state is greater.
pub type Entry = Option<(Incarnation, Status)>;

/// The registry of one peer as clients should see it: one operation takes effect after another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Membership(pub Entry);

/// A request about one peer. `List` reads its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Op {
    Register(Incarnation),
    Leave(Incarnation),
    Dead(Incarnation),
    List,
}

/// The answer to an [`Op`]. `Is` answers a `List`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Ret {
    Done,
    Refused,
    Is(Entry),
}

impl SequentialSpec for Membership {
    type Op = Op;
    type Ret = Ret;

    /// Carries out a request as a single registry would, and returns its answer.
    fn invoke(&mut self, op: &Op) -> Ret {
        let Self(entry) = self;
        let wanted = match *op {
            Op::List => return Ret::Is(*entry),
            Op::Register(incarnation) => (incarnation, Status::Alive),
            Op::Leave(incarnation) => match *entry {
                // The peer is gone already, which is what the request wants.
                Some((known, status)) if known >= incarnation && status != Status::Alive => {
                    return Ret::Done;
                }
                _ => (incarnation, Status::Left),
            },
            // A peer can die only in an incarnation in which it is or was a member.
            Op::Dead(incarnation) => match *entry {
                Some((known, _)) if known == incarnation => (incarnation, Status::Dead),
                _ => return Ret::Refused,
            },
        };

        // A later state is greater, and the registry never goes back to an earlier one.
        if *entry > Some(wanted) {
            return Ret::Refused;
        }
        *entry = Some(wanted);
        Ret::Done
    }
}

/// The source of a request: a line of the script, a reader, or the seeds for a death.
pub type Requester = u64;

/// All requests and answers about one peer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct History {
    tester: LinearizabilityTester<Requester, Membership>,
    /// The requests that have no answer yet.
    open: BTreeSet<Requester>,
    /// All requests so far, answered or not.
    begun: BTreeSet<Requester>,
    /// Whether a single registry could have given all answers so far.
    pub linearizable: bool,
}

impl History {
    pub fn new(start: Entry) -> Self {
        Self {
            tester: LinearizabilityTester::new(Membership(start)),
            open: BTreeSet::new(),
            begun: BTreeSet::new(),
            linearizable: true,
        }
    }

    /// Begins a request. A repetition by the same source is the same request.
    pub fn ask(&mut self, requester: Requester, op: Op) {
        if self.begun.insert(requester) {
            self.open.insert(requester);
            self.tester.on_invoke(requester, op).expect("each asker asks once");
        }
    }

    /// Ends a request. Only the first answer counts.
    pub fn answer(&mut self, requester: Requester, ret: Ret) {
        if self.open.remove(&requester) {
            self.tester.on_return(requester, ret).expect("it was asked");
            self.linearizable &= self.tester.is_consistent();
        }
    }
}
