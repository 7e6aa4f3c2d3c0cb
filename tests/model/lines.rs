//! The tickets and turns of the model's peers, as far as the seeds' answers show them
//! (docs/protocol.md, 2.12).

use rumormill::proto::base::planted::ClaimFlaw;
use rumormill::proto::message::claims::{LineState, ToClaimant, ToVoter};

use super::scenario::PEERS;
use super::world::quorum;

/// The knowledge of one peer. Sets of seeds are bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Waiter {
    /// The seeds that have sent their last ticket, and the greatest of those.
    read: u8,
    last_ticket: u64,
    ticket: Option<u64>,
    /// The seeds in whose lines it stands, and those at which it is its turn.
    stands: u8,
    turns: u8,
    /// Whether the other peer stood in the lines of a quorum when this one began. None before that.
    is_later: Option<bool>,
    /// The seeds that have its request for a vote, and have not acknowledged a withdrawal.
    requested: u8,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Lines {
    peers: [Waiter; PEERS],
    /// Whether a seed has named a candidate of which it has no request.
    pub is_blocked: bool,
}

fn is_quorum(seeds: u8) -> bool {
    seeds.count_ones() as usize >= quorum()
}

impl Lines {
    pub fn read(&mut self, peer: usize) -> ToVoter {
        let is_later = is_quorum(self.peers[1 - peer].stands);
        self.peers[peer].is_later.get_or_insert(is_later);
        ToVoter::Read { name: "leader".into(), number: 1, watches: false }
    }

    pub fn wait(&mut self, peer: usize, flaw: ClaimFlaw) -> ToVoter {
        let waiter = &mut self.peers[peer];
        let next = if flaw == ClaimFlaw::JumpsTheLine { 1 } else { waiter.last_ticket + 1 };
        ToVoter::Wait {
            name: "leader".into(),
            ticket: *waiter.ticket.get_or_insert(next),
            stands: true,
        }
    }

    pub fn requested(&mut self, peer: usize, seed: usize) {
        self.peers[peer].requested |= 1 << seed;
    }

    pub fn answered(&mut self, (peer, seed): (usize, usize), answer: &ToClaimant) {
        let (seed, is_requested) = (1 << seed, self.peers[1 - peer].requested & 1 << seed != 0);
        let waiter = &mut self.peers[peer];
        match *answer {
            ToClaimant::Report(ref report) if waiter.ticket.is_none() => {
                (waiter.read, waiter.last_ticket) =
                    (waiter.read | seed, waiter.last_ticket.max(report.last_ticket));
            }
            ToClaimant::Line { state, .. } if state != LineState::Unready => {
                let is_turn = matches!(state, LineState::Turn { .. });
                waiter.stands |= seed;
                waiter.turns = waiter.turns & !seed | if is_turn { seed } else { 0 };
                self.is_blocked |=
                    matches!(state, LineState::Voted { .. } | LineState::Candidate { .. })
                        && !is_requested;
            }
            ToClaimant::Released { .. } => waiter.requested &= !seed,
            _ => {}
        }
    }

    pub fn has_read_quorum(&self, peer: usize) -> bool {
        is_quorum(self.peers[peer].read)
    }

    pub fn has_turn(&self, peer: usize) -> bool {
        is_quorum(self.peers[peer].turns)
    }

    pub fn is_out_of_order(&self) -> bool {
        (0..PEERS).any(|peer| self.peers[peer].is_later == Some(true) && self.has_turn(peer))
    }
}
