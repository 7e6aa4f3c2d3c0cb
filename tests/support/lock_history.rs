//! Records the requests and answers of the holders of one name. Checks that one server could have
//! given those answers (docs/CONTRACT.md, "The store under a lock").
//!
//! That server has one value for each key, and refuses a request whose token is lower than one that
//! it has served. A write that was not confirmed may take effect at any time, or never. The check
//! knows nothing of replicas, pasts or seeds.
//!
//! If peers fail, a grant can warn its holder: it is marked as incomplete, or reports the last
//! holder as `lost`. Such a grant puts the last holders at one peer *in doubt*. Only values with
//! two confirmed copies count for them: their other writes count as not confirmed, and their other
//! reads are left out.

use std::collections::{BTreeMap, BTreeSet};

use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};

/// The answer to a request. One that may have taken effect all the same has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    Read(Option<u64>),
    Written { copies: usize },
    Refused,
}

/// A read or write of a holder. Its times are counts of [`LockHistory::events`].
#[derive(Clone, Debug)]
struct Request {
    token: u64,
    key: usize,
    /// The value of a write, or `None` for a read. No two writes have the same one.
    value: Option<u64>,
    began: u64,
    ended: Option<Ending>,
}

#[derive(Clone, Copy, Debug)]
struct Ending {
    at: u64,
    answer: Answer,
}

impl Request {
    fn answer(&self) -> Option<Answer> {
        self.ended.map(|ending| ending.answer)
    }
}

#[derive(Clone, Copy, Debug)]
struct Grant {
    peer: usize,
    /// Whether it was marked as incomplete, or reported the last holder as `lost`.
    is_marked_or_lost: bool,
}

/// The grants of one lock, and the requests of their holders.
#[derive(Debug, Default)]
pub struct LockHistory {
    /// Each grant by its fencing token.
    grants: BTreeMap<u64, Grant>,
    requests: Vec<Request>,
    /// Number of events so far, which stands for the time.
    events: u64,
}

/// A request as the server gets it.
#[derive(Clone, Copy, Debug)]
struct Op {
    /// None for a write that was not confirmed.
    token: Option<u64>,
    value: Option<u64>,
}

/// One key of the server, with the greatest token that it has served.
#[derive(Clone, Copy, Debug, Default)]
struct Server {
    value: Option<u64>,
    token: Option<u64>,
}

impl SequentialSpec for Server {
    type Op = Op;
    /// The value after the request. None if it is refused.
    type Ret = Option<Option<u64>>;

    fn invoke(&mut self, op: &Op) -> Self::Ret {
        let is_former_holder = op.token.is_some() && op.token < self.token;
        if is_former_holder {
            return None;
        }

        self.value = op.value.or(self.value);
        self.token = op.token.max(self.token);
        Some(self.value)
    }
}

/// A request that has to take effect between two times.
#[derive(Clone, Copy, Debug)]
struct Span {
    began: u64,
    ended: u64,
    op: Op,
    /// The value of the key after the request.
    result: Option<u64>,
}

impl LockHistory {
    pub fn granted(&mut self, token: u64, peer: usize, is_marked_or_lost: bool) {
        self.grants.insert(token, Grant { peer, is_marked_or_lost });
    }

    /// The peer of the latest grant.
    pub fn last_peer(&self) -> Option<usize> {
        self.grants.values().next_back().map(|grant| grant.peer)
    }

    /// Begins a read, or a write of a new value. Returns the number of the request, which is that
    /// value.
    pub fn begin(&mut self, token: u64, key: usize, writes: bool) -> u64 {
        let number = self.requests.len() as u64;
        self.events += 1;
        let value = writes.then_some(number);
        self.requests.push(Request { token, key, value, began: self.events, ended: None });
        number
    }

    /// Ends the request that [`Self::begin`] has given this number.
    pub fn end(&mut self, number: u64, answer: Answer) {
        self.events += 1;
        self.requests[usize::try_from(number).unwrap()].ended =
            Some(Ending { at: self.events, answer });
    }

    /// Number of the requests that were served.
    pub fn served(&self) -> usize {
        let answers = self.requests.iter().filter_map(Request::answer);
        answers.filter(|answer| *answer != Answer::Refused).count()
    }

    /// The first requests that one server could not have answered like that. Unless `peers_fail`,
    /// no holder is in doubt.
    pub fn violation(&self, peers_fail: bool) -> Option<String> {
        let in_doubt = if peers_fail { self.holders_in_doubt() } else { BTreeSet::new() };
        let keys: BTreeSet<usize> = self.requests.iter().map(|request| request.key).collect();
        keys.into_iter().find_map(|key| {
            let wrong = first_violation(&self.spans(key, &in_doubt))?;
            Some(format!("key {key} is not linearizable: {wrong}"))
        })
    }

    /// The tokens of the holders whose writes may be missing, because their peer has failed.
    ///
    /// A grant that is marked as incomplete, or reports the last holder as `lost`, warns of that.
    /// The warning covers the last holder that has used the store, and the holders directly before
    /// it at the same peer.
    fn holders_in_doubt(&self) -> BTreeSet<u64> {
        let mut in_doubt = BTreeSet::new();
        let mut last_peer = None;
        let mut last_holders = Vec::new();
        for (&token, grant) in &self.grants {
            if grant.is_marked_or_lost {
                in_doubt.extend(&last_holders);
            }
            if !self.has_used_store(token) {
                continue;
            }

            if last_peer != Some(grant.peer) {
                last_peer = Some(grant.peer);
                last_holders.clear();
            }
            last_holders.push(token);
        }
        in_doubt
    }

    /// Whether the holder of this token has made a request that was not refused.
    fn has_used_store(&self, token: u64) -> bool {
        self.requests
            .iter()
            .any(|request| request.token == token && request.answer() != Some(Answer::Refused))
    }

    /// The requests of one key that have taken effect, in the order of their starts.
    fn spans(&self, key: usize, in_doubt: &BTreeSet<u64>) -> Vec<Span> {
        let requests = self.requests.iter().filter(|request| request.key == key).collect();
        let history = KeyHistory { requests, in_doubt };
        history.requests.iter().filter_map(|request| history.span(request)).collect()
    }
}

/// The requests of one key, with the tokens of the holders that are in doubt.
struct KeyHistory<'a> {
    requests: Vec<&'a Request>,
    in_doubt: &'a BTreeSet<u64>,
}

impl KeyHistory<'_> {
    /// The time in which a request has to take effect, with its result. Returns `None` if the check
    /// leaves the request out.
    fn span(&self, request: &Request) -> Option<Span> {
        let Request { token, value, began, .. } = *request;
        let op = Op { token: Some(token), value };
        match request.ended {
            Some(Ending { answer: Answer::Refused, .. }) => None,
            Some(Ending { at, answer: Answer::Read(read) }) => {
                self.counts(request, read).then_some(Span { began, ended: at, op, result: read })
            }
            Some(Ending { at, answer: Answer::Written { .. } }) if self.counts(request, value) => {
                Some(Span { began, ended: at, op, result: value })
            }
            // The request has no answer, or its confirmation does not count. Such a read is left
            // out. Such a write must have taken effect by the first read of its value. If nobody
            // has read it, it need not have taken effect.
            _ => {
                let ended = self.first_read_of(value?)?;
                Some(Span { began, ended, op: Op { token: None, value }, result: value })
            }
        }
    }

    /// Whether the answer to a request that has read or written `value` binds the server. For a
    /// holder in doubt, a value counts only with two confirmed copies.
    fn counts(&self, request: &Request, value: Option<u64>) -> bool {
        !self.in_doubt.contains(&request.token)
            || value.is_none_or(|value| self.has_two_copies(value))
    }

    fn has_two_copies(&self, value: u64) -> bool {
        let write = self.requests.iter().find(|request| request.value == Some(value));
        matches!(write.and_then(|write| write.answer()), Some(Answer::Written { copies: 2.. }))
    }

    /// The time of the first answer that has this value, among the reads that count.
    fn first_read_of(&self, value: u64) -> Option<u64> {
        let counting = self.requests.iter().filter(|request| self.counts(request, Some(value)));
        let endings = counting.filter_map(|request| request.ended);
        endings
            .filter(|ending| ending.answer == Answer::Read(Some(value)))
            .map(|ending| ending.at)
            .min()
    }
}

/// Describes the first requests that one server could not have answered like that. `spans` are in
/// the order of their starts.
///
/// The requests are checked in pieces, because the search takes exponential time. A piece ends with
/// a request that overlaps no other one, and so fixes the state of the server.
fn first_violation(spans: &[Span]) -> Option<String> {
    let mut server = Server::default();
    let mut piece_start = 0;
    let mut busy_until = 0;
    for (index, span) in spans.iter().enumerate() {
        let overlaps_earlier = busy_until >= span.began;
        busy_until = busy_until.max(span.ended);
        let ends_piece = match spans.get(index + 1) {
            Some(next) => !overlaps_earlier && span.ended < next.began,
            None => true,
        };
        if !ends_piece {
            continue;
        }

        let piece = &spans[piece_start..=index];
        if !is_linearizable(server, piece) {
            return Some(format!("{piece:#?} after {server:?}"));
        }

        // The next piece begins with the value that this one has left, and the greatest token so
        // far.
        let token = piece.iter().map(|span| span.op.token).fold(server.token, Option::max);
        server = Server { value: span.result, token };
        piece_start = index + 1;
    }
    None
}

/// Whether a server in this state could have given these results, if it served each request at one
/// moment within its span.
fn is_linearizable(server: Server, spans: &[Span]) -> bool {
    // The tester needs the beginnings and ends of all requests in the order of time.
    let mut events = BTreeSet::new();
    for (index, span) in spans.iter().enumerate() {
        events.insert((span.began, index));
        events.insert((span.ended, index));
    }

    // The tester wants one request at a time from each thread, and is quicker with few threads. So
    // a request takes the first free thread. `threads` has the index of the open request of each.
    let mut tester = LinearizabilityTester::new(server);
    let mut threads: Vec<Option<usize>> = Vec::new();
    for (at, index) in events {
        let span = &spans[index];
        if at == span.began {
            let free = threads.iter().position(Option::is_none).unwrap_or(threads.len());
            threads.resize(threads.len().max(free + 1), None);
            threads[free] = Some(index);
            tester.on_invoke(free, span.op).unwrap();
        } else {
            let thread = threads.iter().position(|busy| *busy == Some(index)).unwrap();
            threads[thread] = None;
            tester.on_return(thread, Some(span.result)).unwrap();
        }
    }

    tester.is_consistent()
}
