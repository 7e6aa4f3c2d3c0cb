//! The peers of the model: the steps of the script, the readers, and the answers of the seeds.

use std::sync::Arc;
use std::time::Duration;

use rumormill::proto::base::protocol_version::HIGHEST;
use rumormill::proto::base::time::Time;
use rumormill::proto::machine::Conn;
use rumormill::proto::machine::commands::{ConfiguredSeeds, SeedCommand};
use rumormill::proto::machine::interface::Input;
use rumormill::proto::message::claims::{
    ClaimVote, FencingToken, ToClaimant, ToVoter, VoteRequest,
};
use rumormill::proto::message::seed_lists::ListNews;
use rumormill::proto::message::{Envelope, Message, Purpose, Role, ToPeer, ToSeed};

use super::ledger::{LISTS_FROM, entry, request_of};
use super::scenario::{LISTS, SEEDS, Scenario, Step};
use super::seed_process::{network, peer_addr, seed_addr};
use super::world::{Claimed, PeerProcess, Reading, World, quorum};
use crate::support::history::{Entry, Op, Ret};

/// The digest of no registry, so that the answer is always a list.
const NO_DIGEST: [u8; 32] = [0xff; 32];

/// Lease of each claim. It does not end within a run.
const LEASE: Duration = Duration::from_secs(600);

/// The connection of the reader at each seed. No other connection has this number.
pub const READER: Conn = Conn::MAX;

impl World {
    /// Sends a message of a peer to a seed. Opens a connection first if there is none.
    pub fn say(
        &mut self,
        scenario: &Scenario,
        place: usize,
        peer: usize,
        message: impl Into<Envelope>,
    ) {
        if self.processes[place].machine.is_none() {
            return;
        }
        let conn = match self.processes[place].clients[peer] {
            Some(conn) => conn,
            None => {
                let conn = self.process(place).next_incoming(SEEDS + peer);
                self.process(place).clients[peer] = Some(conn);
                self.call(scenario, place, peer, conn);
                conn
            }
        };
        self.give(scenario, place, Input::Received { conn, message: message.into() });
    }

    /// Opens the connection of a peer to a seed.
    fn call(&mut self, scenario: &Scenario, place: usize, peer: usize, conn: Conn) {
        let from = peer_addr(if scenario.same_address { 0 } else { peer });
        let hello = network(scenario.configs[0]).hello(Role::Peer, from, 1, Purpose::Membership);
        self.give(scenario, place, Input::Incoming { conn, hello: hello.into(), version: HIGHEST });
    }

    /// Takes a step of the script.
    pub fn perform(&mut self, scenario: &Scenario, line: usize) {
        self.said |= 1 << line;
        let step = scenario.script[line].step;
        let request = request_of(line);
        match step {
            Step::Register { peer, incarnation, seed } => {
                Arc::make_mut(&mut self.ledger).asks(line, &step);
                self.say(
                    scenario,
                    seed,
                    peer,
                    Message::ToSeed(ToSeed::Register { request, incarnation }),
                );
            }
            Step::Leave { peer, incarnation, seed } => {
                Arc::make_mut(&mut self.ledger).asks(line, &step);
                self.say(
                    scenario,
                    seed,
                    peer,
                    Message::ToSeed(ToSeed::Leave { request, incarnation }),
                );
            }
            Step::Report { accused, incarnation, seed } => {
                let (peer, text) = (peer_addr(accused), String::new());
                let message = Message::ToSeed(ToSeed::DeadNode { peer, incarnation, text });
                self.say(scenario, seed, 1 - accused, message);
            }
            Step::Configure { seed, seeds } => {
                let read = ConfiguredSeeds {
                    seeds: seeds.iter().copied().map(seed_addr).collect(),
                    written: 1 + line as u64,
                };
                self.give(scenario, seed, Input::Command(SeedCommand::Configure(read).into()));
            }
            Step::Teach { peer, seed } => {
                self.say(scenario, seed, peer, ListNews::Forgotten(scenario.remembered_lists()));
            }
            Step::Claim { peer, seed, list } => self.claim(scenario, (peer, seed), list, false),
            Step::Confirm { peer, seed, list } => self.claim(scenario, (peer, seed), list, true),
            Step::Read { peer, seed } => {
                let read = self.lines.read(peer);
                self.say(scenario, seed, peer, Envelope::ToVoter { list: 1, message: read });
            }
            Step::Wait { peer, seed } => {
                let wait = self.lines.wait(peer, scenario.claim_flaw);
                self.say(scenario, seed, peer, Envelope::ToVoter { list: 1, message: wait });
            }
            Step::Withdraw { peer, seed } => {
                let (name, token) = ("leader".into(), FencingToken(1 + peer as u64));
                self.say(
                    scenario,
                    seed,
                    peer,
                    Envelope::ToVoter {
                        list: 1,
                        message: ToVoter::Release { name, token, held: false },
                    },
                );
            }
            Step::Dies { peer } => self.peers[peer] = None,
            Step::Starts { peer, incarnation } => {
                self.peers[peer] = Some(PeerProcess { incarnation, leaving: false });
            }
            Step::Departs { peer } => {
                if let Some(life) = &mut self.peers[peer] {
                    life.leaving = true;
                }
            }
        }
    }

    /// A peer requests the name from a seed. The answer repeats `sent`, which has the seed, the list and
    /// the round.
    fn claim(
        &mut self,
        scenario: &Scenario,
        (peer, seed): (usize, usize),
        list: u64,
        confirms: bool,
    ) {
        self.lines.requested(peer, seed);
        let request = VoteRequest {
            name: "leader".into(),
            token: FencingToken(1 + peer as u64),
            lease: LEASE,
            sent: Time::from_micros(100 * list + 10 * seed as u64 + u64::from(confirms)),
            waits: false,
            holds: false,
        };
        self.say(
            scenario,
            seed,
            peer,
            Envelope::ToVoter { list, message: ToVoter::Request(request) },
        );
    }

    /// Notes that a seed has granted a peer the name.
    fn granted(&mut self, token: u64, sent: u64) {
        let [peer, list, seed] =
            [token - 1, sent / 100 - 1, sent / 10 % 10].map(|it| usize::try_from(it).unwrap());
        let claimed = &mut self.claimed[peer][list];
        let seeds =
            if sent.is_multiple_of(10) { &mut claimed.granted } else { &mut claimed.confirmed };
        *seeds |= 1 << seed;
    }

    /// Whether a peer has the votes of a quorum of this list, and whether it holds the name with them.
    pub fn holds(&self, scenario: &Scenario, peer: usize, list: u64) -> (bool, bool) {
        let Some(seeds) = self.list(list) else { return (false, false) };
        let Claimed { granted, confirmed } = self.claimed[peer][list as usize - 1];
        let has_quorum = |votes: u8| votes.count_ones() as usize >= seeds.quorum();
        let is_granted = has_quorum(granted);
        (is_granted, if scenario.unconfirmed_holders { is_granted } else { has_quorum(confirmed) })
    }

    /// Whether a peer holds the name.
    pub fn is_holder(&self, scenario: &Scenario, peer: usize) -> bool {
        (1..=LISTS as u64).any(|list| self.holds(scenario, peer, list).1)
    }

    /// The reader requests the lists of two seeds at the same moment.
    pub fn ask_both_for_lists(&mut self, scenario: &Scenario, seeds: [usize; 2]) {
        let number = self.reading.number;
        for seed in seeds {
            self.ask_for_list(scenario, seed);
        }
        self.reading = Reading { number: number + 1, ..Reading::default() };
    }

    /// The reader requests the list of one more seed.
    pub fn ask_for_list(&mut self, scenario: &Scenario, seed: usize) {
        let request = LISTS_FROM + u64::from(self.reading.number);
        Arc::make_mut(&mut self.ledger).histories[0].ask(request, Op::List);
        self.reading.asked |= 1 << seed;
        if self.processes[seed].machine.is_some() {
            // The reader disconnects afterwards. Otherwise each state would exist once for each
            // order of requests.
            let conn = READER;
            let question = ToSeed::Refresh { request, digest: NO_DIGEST, list: 1 };
            self.call(scenario, seed, 1, conn);
            self.give(
                scenario,
                seed,
                Input::Received { conn, message: Envelope::Base(Message::ToSeed(question)) },
            );
            self.give(scenario, seed, Input::Closed { conn });
        }
        if scenario.slow_lists && (self.reading.agreed || self.reading.asked == (1 << SEEDS) - 1) {
            self.reading = Reading { number: self.reading.number + 1, ..Reading::default() };
        }
    }

    /// Handles a message of a seed to a peer. Returns false if that is only an update.
    pub fn hear_answer(&mut self, scenario: &Scenario, message: Envelope) -> bool {
        if let Envelope::ToClaimant(
            ToClaimant::Vote { token, sent, vote: ClaimVote::Granted, .. }
            | ToClaimant::VoteWith { token, sent, .. },
        ) = message
        {
            self.granted(token.0, sent.micros());
        }
        let Envelope::Base(message) = message else { return true };
        match message {
            Message::ToPeer(ToPeer::Granted { request, .. }) if request > 0 => {
                Arc::make_mut(&mut self.ledger).grants(scenario, request);
            }
            Message::ToPeer(ToPeer::List { request, records, more: false })
                if request >= LISTS_FROM =>
            {
                self.reading.answers.push(entry(&records, peer_addr(0)));
                let agreeing = |one: &Entry| {
                    self.reading.answers.iter().filter(|other| *other == one).count() >= quorum()
                };
                // The lists differ, so a change is under way. The reader requests another one.
                if let Some(agreed) = self.reading.answers.iter().copied().find(agreeing) {
                    let ledger = Arc::make_mut(&mut self.ledger);
                    ledger.histories[0].answer(request, Ret::Is(agreed));
                    self.reading.agreed = true;
                }
            }
            Message::ToPeer(ToPeer::Update(_) | ToPeer::News { .. } | ToPeer::Told { .. }) => {
                return false;
            }
            _ => {}
        }
        true
    }
}
