//! The peers of the model: the steps of the script, the readers, and the answers of the seeds.

use std::sync::Arc;
use std::time::Duration;

use rumormill::internals::proto::base::protocol_version::HIGHEST;
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::machine::Conn;
use rumormill::internals::proto::machine::commands::{AboutSeeds, ConfiguredSeeds, SeedCommand};
use rumormill::internals::proto::machine::interface::Input;
use rumormill::internals::proto::message::claims::{
    ClaimVote, FencingToken, ToClaimant, ToVoter, VoteRequest,
};
use rumormill::internals::proto::message::seed_lists::ListNews;
use rumormill::internals::proto::message::{Envelope, Message, Purpose, Role, ToPeer, ToSeed};

use super::ledger::{LISTS_FROM, entry, request_of};
use super::scenario::{LISTS, SEEDS, Scenario, Step};
use super::seed_process::{network, peer_addr, seed_addr};
use super::world::{PeerProcess, Reading, World, quorum};
use crate::support::history::{Entry, Op, Ret};

/// The digest of no registry, so that the answer is always a list.
const NO_DIGEST: [u8; 32] = [0xff; 32];

/// Lease of each claim. It does not end within a run.
const LEASE: Duration = Duration::from_secs(600);

/// The connection of the reader at each seed. No other connection has this number.
pub const READER: Conn = Conn::MAX;

impl World {
    /// Writes the CONFIG of a seed at the time `written`, and lets the seed read it.
    pub fn configure(&mut self, scenario: &Scenario, seed: usize, seeds: &[usize], written: u64) {
        self.process(seed).write_config(seeds, written);

        let read =
            ConfiguredSeeds { seeds: seeds.iter().copied().map(seed_addr).collect(), written };
        let command = SeedCommand::Seeds(AboutSeeds::Config { read, identities: None });
        self.give(scenario, seed, Input::Command(command));
    }

    /// Sends a message of a peer to a seed. Opens a connection first if there is none.
    pub fn send_to_seed(
        &mut self,
        scenario: &Scenario,
        seed: usize,
        peer: usize,
        message: impl Into<Envelope>,
    ) {
        if !self.is_running(seed) {
            return;
        }

        let conn = match self.processes[seed].clients[peer] {
            Some(conn) => conn,
            None => {
                let conn = self.process(seed).next_incoming(SEEDS + peer);
                self.process(seed).clients[peer] = Some(conn);
                self.call(scenario, seed, peer, conn);
                conn
            }
        };
        self.give(scenario, seed, Input::Received { conn, message: message.into() });
    }

    /// Opens the connection of a peer to a seed.
    fn call(&mut self, scenario: &Scenario, seed: usize, peer: usize, conn: Conn) {
        let from = peer_addr(if scenario.same_address { 0 } else { peer });
        let hello = network(scenario.configs[0]).hello(Role::Peer, from, 1, Purpose::Membership);
        self.give(scenario, seed, Input::Incoming { conn, hello, version: HIGHEST });
    }

    /// Takes the step in this line of the script. Most steps send one message of a peer to a seed.
    /// The last three change a peer's process, which the seeds learn only by a probe.
    pub fn perform(&mut self, scenario: &Scenario, line: usize) {
        self.performed |= 1 << line;
        let step = scenario.script[line].step;
        let request = request_of(line);

        match step {
            Step::Register { peer, incarnation, seed } => {
                Arc::make_mut(&mut self.ledger).note_request(line, &step);
                let message = Message::ToSeed(ToSeed::Register { request, incarnation });
                self.send_to_seed(scenario, seed, peer, message);
            }
            Step::Leave { peer, incarnation, seed } => {
                Arc::make_mut(&mut self.ledger).note_request(line, &step);
                let message = Message::ToSeed(ToSeed::Leave { request, incarnation });
                self.send_to_seed(scenario, seed, peer, message);
            }
            Step::Report { accused, incarnation, seed } => {
                let other_peer = 1 - accused;
                let report =
                    ToSeed::DeadNode { peer: peer_addr(accused), incarnation, text: String::new() };
                self.send_to_seed(scenario, seed, other_peer, Message::ToSeed(report));
            }
            // A later line stands for a newer file.
            Step::Configure { seed, seeds } => {
                self.configure(scenario, seed, seeds, 1 + line as u64)
            }
            Step::Teach { peer, seed } => {
                let message = ListNews::Forgotten(scenario.remembered_lists());
                self.send_to_seed(scenario, seed, peer, message);
            }
            Step::Claim { peer, seed, list } => {
                self.request_vote(scenario, peer, seed, list, false)
            }
            Step::Confirm { peer, seed, list } => {
                self.request_vote(scenario, peer, seed, list, true)
            }
            Step::Read { peer, seed } => {
                let message = self.lines.read(peer);
                self.send_to_seed(scenario, seed, peer, Envelope::ToVoter { list: 1, message });
            }
            Step::Wait { peer, seed } => {
                let message = self.lines.wait(peer, scenario.claim_flaw);
                self.send_to_seed(scenario, seed, peer, Envelope::ToVoter { list: 1, message });
            }
            Step::Withdraw { peer, seed } => {
                let message =
                    ToVoter::Release { name: "leader".into(), token: token_of(peer), held: false };
                self.send_to_seed(scenario, seed, peer, Envelope::ToVoter { list: 1, message });
            }
            Step::Dies { peer } => self.peers[peer] = None,
            Step::Starts { peer, incarnation } => {
                self.peers[peer] = Some(PeerProcess { incarnation, leaving: false });
            }
            Step::Departs { peer } => {
                if let Some(process) = &mut self.peers[peer] {
                    process.leaving = true;
                }
            }
        }
    }

    /// Sends a peer's request for the lock to a seed, under the seed list with this number.
    /// `confirms` is true for the second round, after a quorum has voted.
    fn request_vote(
        &mut self,
        scenario: &Scenario,
        peer: usize,
        seed: usize,
        list: u64,
        confirms: bool,
    ) {
        self.lines.note_request(peer, seed);

        // The answer repeats `sent`. So its three decimal digits carry the list, the seed and the
        // round to `note_vote`.
        let sent = Time::from_micros(100 * list + 10 * seed as u64 + u64::from(confirms));
        let request = VoteRequest {
            name: "leader".into(),
            token: token_of(peer),
            lease: LEASE,
            sent,
            waits: false,
            holds: false,
        };
        let message = ToVoter::Request(request);
        self.send_to_seed(scenario, seed, peer, Envelope::ToVoter { list, message });
    }

    /// Notes that a seed has granted a peer the lock. `token` and `sent` are those of
    /// [`Self::request_vote`].
    fn note_vote(&mut self, token: u64, sent: u64) {
        let peer = usize::try_from(token - 1).unwrap();
        let list_index = usize::try_from(sent / 100 - 1).unwrap();
        let seed = sent / 10 % 10;
        let is_first_round = sent.is_multiple_of(10);

        let claimed = &mut self.claimed[peer][list_index];
        if is_first_round {
            claimed.granted |= 1 << seed;
        } else {
            claimed.confirmed |= 1 << seed;
        }
    }

    /// Whether these seeds, as bits, are as many as a quorum of the seed list with this number.
    fn is_quorum_of(&self, list: u64, seeds: u8) -> bool {
        self.list(list).is_some_and(|list| seeds.count_ones() as usize >= list.quorum())
    }

    /// Whether a peer has the votes of a quorum of this seed list, confirmed or not.
    pub fn has_votes(&self, peer: usize, list: u64) -> bool {
        self.is_quorum_of(list, self.claimed[peer][list as usize - 1].granted)
    }

    /// Whether a peer holds the lock: a quorum of some seed list has confirmed its votes.
    pub fn is_holder(&self, scenario: &Scenario, peer: usize) -> bool {
        (1..=LISTS as u64).any(|list| {
            // With the planted bug, the first round is enough.
            let claimed = self.claimed[peer][list as usize - 1];
            let votes =
                if scenario.unconfirmed_holders { claimed.granted } else { claimed.confirmed };
            self.is_quorum_of(list, votes)
        })
    }

    /// The reader requests the lists of two seeds at the same moment. That ends its present read.
    pub fn ask_both_for_lists(&mut self, scenario: &Scenario, seeds: [usize; 2]) {
        let number = self.reading.number;
        for seed in seeds {
            self.ask_for_list(scenario, seed);
        }
        self.reading = Reading { number: number + 1, ..Reading::default() };
    }

    /// The reader requests the member list of one more seed, to read the state of the first peer.
    pub fn ask_for_list(&mut self, scenario: &Scenario, seed: usize) {
        // All requests of one read have the same number, so they are one operation in the history.
        let request = LISTS_FROM + u64::from(self.reading.number);
        Arc::make_mut(&mut self.ledger).histories[0].ask(request, Op::List);
        self.reading.asked |= 1 << seed;

        // The reader connects as the second peer, and disconnects afterwards. Otherwise each state
        // would exist once for each order of requests.
        if self.is_running(seed) {
            let conn = READER;
            let refresh = ToSeed::Refresh { request, digest: NO_DIGEST, list: 1 };
            let message = Envelope::Base(Message::ToSeed(refresh));
            self.call(scenario, seed, 1, conn);
            self.give(scenario, seed, Input::Received { conn, message });
            self.give(scenario, seed, Input::Closed { conn });
        }

        // A slow read ends when a quorum agrees, or no seed is left.
        let has_asked_all = self.reading.asked == (1 << SEEDS) - 1;
        if scenario.slow_lists && (self.reading.agreed || has_asked_all) {
            self.reading = Reading { number: self.reading.number + 1, ..Reading::default() };
        }
    }

    /// Handles a message of a seed to a peer or to the reader: notes a vote for the lock, a granted
    /// request, or a member list. Returns false if the message is only an update of members.
    pub fn receive_from_seed(&mut self, scenario: &Scenario, message: Envelope) -> bool {
        if let Envelope::ToClaimant(
            ToClaimant::Vote { token, sent, vote: ClaimVote::Granted, .. }
            | ToClaimant::VoteWith { token, sent, .. },
        ) = message
        {
            self.note_vote(token.0, sent.micros());
        }

        let Envelope::Base(Message::ToPeer(message)) = message else { return true };
        match message {
            // Request 0 is a registration before the run begins.
            ToPeer::Granted { request, .. } if request > 0 => {
                Arc::make_mut(&mut self.ledger).note_grant(scenario, request);
            }
            // Only the reader's requests have these numbers.
            ToPeer::List { request, records, more: false } if request >= LISTS_FROM => {
                self.note_list(request, entry(&records, peer_addr(0)));
            }
            ToPeer::Update(_) | ToPeer::News { .. } | ToPeer::Told { .. } => return false,
            _ => {}
        }
        true
    }

    /// Adds one seed's answer to the present read. The read gets its result once a quorum of the
    /// answers is equal.
    fn note_list(&mut self, request: u64, answer: Entry) {
        self.reading.answers.push(answer);

        // If the lists differ, a change is under way. The reader then requests another one.
        let answers = &self.reading.answers;
        let count_of = |one: &Entry| answers.iter().filter(|other| *other == one).count();
        let Some(&agreed) = answers.iter().find(|one| count_of(one) >= quorum()) else { return };

        Arc::make_mut(&mut self.ledger).histories[0].answer(request, Ret::Is(agreed));
        self.reading.agreed = true;
    }
}

/// The fencing token with which a peer requests the lock. It identifies the peer in the answers.
fn token_of(peer: usize) -> FencingToken {
    FencingToken(1 + peer as u64)
}
