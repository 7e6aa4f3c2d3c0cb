//! The tickets and turns of the model's peers, as far as the seeds' answers show them.

use rumormill::internals::proto::base::planted::ClaimFlaw;
use rumormill::internals::proto::message::claims::{LineState, ToClaimant, ToVoter};

use super::scenario::PEERS;
use super::world::quorum;

/// The knowledge of one peer that waits for the lock. Sets of seeds are bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Waiter {
    /// The seeds that have sent their last ticket.
    read: u8,
    /// The greatest of those tickets.
    last_ticket: u64,
    /// Its own ticket, once it has taken one.
    ticket: Option<u64>,
    /// The seeds in whose lines it stands.
    stands: u8,
    /// The seeds at which it is its turn.
    turns: u8,
    /// Whether the other peer stood in the lines of a quorum when this one began. None before that.
    is_later: Option<bool>,
    /// The seeds that have its request for a vote, and have not acknowledged a withdrawal.
    requested: u8,
}

/// The two peers as waiters. The other peer of `peer` is `1 - peer`.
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
    /// The request of a peer for a seed's last ticket. At the first such request, notes whether the
    /// other peer is already in line.
    pub fn read(&mut self, peer: usize) -> ToVoter {
        let is_later = is_quorum(self.peers[1 - peer].stands);
        self.peers[peer].is_later.get_or_insert(is_later);
        ToVoter::Read { name: "leader".into(), number: 1, watches: false }
    }

    /// The request with which a peer enters the line of a seed. It uses the same ticket at all
    /// seeds: the one after the greatest that it has read.
    pub fn wait(&mut self, peer: usize, flaw: ClaimFlaw) -> ToVoter {
        let waiter = &mut self.peers[peer];
        let next = if flaw == ClaimFlaw::JumpsTheLine { 1 } else { waiter.last_ticket + 1 };
        let ticket = *waiter.ticket.get_or_insert(next);
        ToVoter::Wait { name: "leader".into(), ticket, stands: true }
    }

    /// Notes that a peer has requested the vote of a seed.
    pub fn note_request(&mut self, peer: usize, seed: usize) {
        self.peers[peer].requested |= 1 << seed;
    }

    /// Updates a peer's knowledge with an answer of a seed about the lock.
    pub fn note_answer(&mut self, peer: usize, seed: usize, answer: &ToClaimant) {
        let seed_bit = 1 << seed;
        let has_rival_requested = self.peers[1 - peer].requested & seed_bit != 0;
        let waiter = &mut self.peers[peer];

        match *answer {
            // A seed's last ticket matters only until the peer has taken its own.
            ToClaimant::Report(ref report) if waiter.ticket.is_none() => {
                waiter.read |= seed_bit;
                waiter.last_ticket = waiter.last_ticket.max(report.last_ticket);
            }
            ToClaimant::Line { state, .. } if state != LineState::Unready => {
                waiter.stands |= seed_bit;
                if matches!(state, LineState::Turn { .. }) {
                    waiter.turns |= seed_bit;
                } else {
                    waiter.turns &= !seed_bit;
                }

                // A seed may let this peer wait for the other one only while it has that peer's
                // request.
                let names_rival =
                    matches!(state, LineState::Voted { .. } | LineState::Candidate { .. });
                self.is_blocked |= names_rival && !has_rival_requested;
            }
            ToClaimant::Released { .. } => waiter.requested &= !seed_bit,
            _ => {}
        }
    }

    pub fn has_read_quorum(&self, peer: usize) -> bool {
        is_quorum(self.peers[peer].read)
    }

    pub fn has_turn(&self, peer: usize) -> bool {
        is_quorum(self.peers[peer].turns)
    }

    /// Whether a peer has its turn, although the other peer stood in line before it began.
    pub fn is_out_of_order(&self) -> bool {
        (0..PEERS).any(|peer| self.peers[peer].is_later == Some(true) && self.has_turn(peer))
    }
}
