//! The facts of a run by which the model judges it: results of probes, votes, and granted changes.

use rumormill::proto::base::address::{Addr, Incarnation};
use rumormill::proto::base::sorted::SortedSet;
use rumormill::proto::machine::OpenError;
use rumormill::proto::membership::change::ChangeKind;
use rumormill::proto::membership::registry::{Record, Status};
use rumormill::proto::message::Welcome;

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

/// An accept after the voter's own probe: the change, the seed list, and the seed.
type Accept = (ChangeKind, usize, Incarnation, u64, usize);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Ledger {
    accepts: SortedSet<Accept>,
    /// The latest granted state of each peer.
    granted: [Entry; PEERS],
    pub histories: [History; PEERS],
}

impl Ledger {
    pub fn new(granted: [Entry; PEERS]) -> Self {
        Self { accepts: SortedSet::new(), granted, histories: granted.map(History::new) }
    }

    /// Sets these states as the beginning of the run.
    pub fn begin(&mut self, granted: [Entry; PEERS]) {
        self.granted = granted;
        self.histories = granted.map(History::new);
    }

    /// Adds an accept of a seed. `sight` is the result of its latest probe. If that does not
    /// justify the accept, the accept does not count, because the seed has not checked the peer
    /// itself.
    pub fn accepts(
        &mut self,
        (seed, list): (usize, u64),
        kind: ChangeKind,
        peer: usize,
        incarnation: Incarnation,
        probe_result: Option<&ProbeResult>,
    ) {
        if probe_result.is_some_and(|probe_result| {
            probe_result.peer == peer && probe_result.supports(kind, incarnation)
        }) {
            self.accepts.insert((kind, peer, incarnation, list, seed));
        }
    }

    /// Returns whether a seed has accepted this record by its own judgement.
    pub fn voted_for(&self, peer: usize, record: &Record) -> impl Fn(usize) -> bool {
        let kind = match record.status {
            Status::Alive => ChangeKind::Join,
            Status::Left => ChangeKind::Leave,
            Status::Dead => ChangeKind::Dead,
        };
        let (incarnation, list) = (record.incarnation, record.list);
        move |seed| self.accepts.contains(&(kind, peer, incarnation, list, seed))
    }

    pub fn granted(&self, peer: usize) -> Entry {
        self.granted[peer]
    }

    pub fn asks(&mut self, place: usize, step: &Step) {
        let (peer, op) = match *step {
            Step::Register { peer, incarnation, .. } => (peer, Op::Register(incarnation)),
            Step::Leave { peer, incarnation, .. } => (peer, Op::Leave(incarnation)),
            _ => return,
        };
        self.histories[peer].ask(request_of(place), op);
    }

    pub fn proposes_death(&mut self, peer: usize, incarnation: Incarnation) {
        self.histories[peer].ask(DEATHS_FROM + incarnation, Op::Dead(incarnation));
    }

    /// Notes that a request of the script was granted.
    pub fn grants(&mut self, scenario: &Scenario, request: u64) {
        let place = request.checked_sub(1).and_then(|place| usize::try_from(place).ok());
        let line = place.and_then(|place| scenario.script.get(place));
        let (peer, entry) = match line.map(|line| line.step) {
            Some(Step::Register { peer, incarnation, .. }) => (peer, (incarnation, Status::Alive)),
            Some(Step::Leave { peer, incarnation, .. }) => (peer, (incarnation, Status::Left)),
            _ => panic!("request {request} is granted, which nobody made"),
        };
        self.granted[peer] = self.granted[peer].max(Some(entry));
        self.histories[peer].answer(request, Ret::Done);
    }
}

/// The number of the request that a line of the script makes.
pub fn request_of(place: usize) -> u64 {
    place as u64 + 1
}

/// The state of a peer in the records of a seed.
pub fn entry(records: &[(Addr, Record)], peer: Addr) -> Entry {
    let found = records.iter().find(|(addr, _)| *addr == peer);
    found.map(|(_, record)| (record.incarnation, record.status))
}
