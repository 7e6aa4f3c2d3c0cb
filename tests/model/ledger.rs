//! The facts of a run by which the model judges it: results of probes, votes, and granted changes.

use std::collections::BTreeSet;

use rumormill::internals::proto::base::address::{Addr, Incarnation};
use rumormill::internals::proto::machine::OpenError;
use rumormill::internals::proto::membership::change::ChangeKind;
use rumormill::internals::proto::membership::registry::{Record, Status};
use rumormill::internals::proto::message::Welcome;

use super::scenario::{PEERS, Scenario, Step};
use crate::support::history::{Entry, History, Op, Ret};

/// The first number of a reader's requests. Requests of the script count from 1.
pub const LISTS_FROM: u64 = 1_000;
/// Offset for deaths: the source of a death is this number plus the incarnation.
const DEATHS_FROM: u64 = 1_000_000;

/// The result of a seed's probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeResult {
    pub peer: usize,
    pub answer: Result<Welcome, OpenError>,
}

impl ProbeResult {
    /// Whether the result justifies accepting the change.
    fn supports(&self, kind: ChangeKind, incarnation: Incarnation) -> bool {
        match (kind, &self.answer) {
            (ChangeKind::Join, Ok(welcome)) => {
                welcome.incarnation == incarnation && !welcome.leaving
            }
            (ChangeKind::Leave, Ok(welcome)) => {
                welcome.incarnation == incarnation && welcome.leaving
            }
            (ChangeKind::Dead, answer) => answer.is_err(),
            (ChangeKind::Join | ChangeKind::Leave, Err(_)) => false,
        }
    }
}

/// A seed's vote for a change of a peer's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Accept {
    pub kind: ChangeKind,
    pub peer: usize,
    pub incarnation: Incarnation,
    /// The number of the seed list under which the seed has voted.
    pub list: u64,
    pub seed: usize,
}

/// The model's own record of a run, which does not depend on the seeds' memory or disks.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Ledger {
    /// The accepts that the voter's own probe has justified.
    accepts: BTreeSet<Accept>,
    /// The latest granted state of each peer.
    granted: [Entry; PEERS],
    pub histories: [History; PEERS],
}

impl Ledger {
    pub fn new(granted: [Entry; PEERS]) -> Self {
        Self { accepts: BTreeSet::new(), granted, histories: granted.map(History::new) }
    }

    /// Sets these states as the beginning of the run.
    pub fn begin(&mut self, granted: [Entry; PEERS]) {
        self.granted = granted;
        self.histories = granted.map(History::new);
    }

    /// Adds an accept of a seed. `probe_result` is the result of the probe that has led to it. If
    /// that does not justify the accept, the accept does not count, because the seed has not
    /// checked the peer itself.
    pub fn note_accept(&mut self, accept: Accept, probe_result: Option<&ProbeResult>) {
        let Some(probe) = probe_result else { return };
        if probe.peer == accept.peer && probe.supports(accept.kind, accept.incarnation) {
            self.accepts.insert(accept);
        }
    }

    /// Whether a seed has accepted this record of a peer by its own judgement.
    pub fn has_accepted(&self, seed: usize, peer: usize, record: &Record) -> bool {
        let kind = match record.status {
            Status::Alive => ChangeKind::Join,
            Status::Left => ChangeKind::Leave,
            Status::Dead => ChangeKind::Dead,
        };
        let accept =
            Accept { kind, peer, incarnation: record.incarnation, list: record.list, seed };
        self.accepts.contains(&accept)
    }

    pub fn granted(&self, peer: usize) -> Entry {
        self.granted[peer]
    }

    /// Begins the request of this line of the script in its peer's history, if it is a registration
    /// or a leave.
    pub fn note_request(&mut self, line: usize, step: &Step) {
        let (peer, op) = match *step {
            Step::Register { peer, incarnation, .. } => (peer, Op::Register(incarnation)),
            Step::Leave { peer, incarnation, .. } => (peer, Op::Leave(incarnation)),
            _ => return,
        };
        self.histories[peer].ask(request_of(line), op);
    }

    /// Begins the request for a death in a peer's history. Only the first proposal for an
    /// incarnation counts.
    pub fn note_proposed_death(&mut self, peer: usize, incarnation: Incarnation) {
        self.histories[peer].ask(DEATHS_FROM + incarnation, Op::Dead(incarnation));
    }

    /// Notes that a request of the script was granted.
    pub fn note_grant(&mut self, scenario: &Scenario, request: u64) {
        // Requests count from 1, and lines from 0.
        let place = request.checked_sub(1).and_then(|place| usize::try_from(place).ok());
        let line = place.and_then(|place| scenario.script.get(place));
        let (peer, entry) = match line.map(|line| line.step) {
            Some(Step::Register { peer, incarnation, .. }) => (peer, (incarnation, Status::Alive)),
            Some(Step::Leave { peer, incarnation, .. }) => (peer, (incarnation, Status::Left)),
            _ => panic!("request {request} is granted, which nobody made"),
        };

        // Answers may arrive in any order, so the later state stays.
        self.granted[peer] = self.granted[peer].max(Some(entry));
        self.histories[peer].answer(request, Ret::Done);
    }
}

/// The number of the request that a line of the script makes.
pub fn request_of(line: usize) -> u64 {
    line as u64 + 1
}

/// The state of a peer in the records of a seed.
pub fn entry(records: &[(Addr, Record)], peer: Addr) -> Entry {
    let found = records.iter().find(|(addr, _)| *addr == peer);
    found.map(|(_, record)| (record.incarnation, record.status))
}
