//! Records the requests and answers of the holders of one name. Checks that one server could have given those answers
//! (docs/CONTRACT.md, "The store under a lock").
//!
//! That server has one value for each key, and refuses a request whose token is lower than one that it has served. A write
//! that was not confirmed may take effect at any time, or never. The check knows nothing of replicas, pasts or seeds.
//!
//! If peers fail, a grant with the mark or `lost` puts the last holders at one peer *in doubt*. Only values with two
//! confirmed copies count for them: their other writes count as not confirmed, and their other reads are left out.

use std::collections::{BTreeMap, BTreeSet};

use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};

/// The answer to a request. One that may have taken effect all the same has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    Read(Option<u64>),
    Written { copies: usize },
    Refused,
}

#[derive(Clone, Debug)]
struct Request {
    token: u64,
    key: usize,
    /// The value of a write. No two writes have the same one.
    value: Option<u64>,
    began: u64,
    ended: Option<(u64, Answer)>,
}

#[derive(Debug, Default)]
pub struct LockHistory {
    /// By its token, the peer of each grant, and whether it had the mark or `lost`.
    grants: BTreeMap<u64, (usize, bool)>,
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
        if op.token.is_some() && op.token < self.token {
            return None;
        }
        (self.value, self.token) = (op.value.or(self.value), op.token.max(self.token));
        Some(self.value)
    }
}

/// A request that has to take effect between two times.
#[derive(Clone, Copy, Debug)]
struct Span {
    began: u64,
    ended: u64,
    op: Op,
    result: Option<u64>,
}

impl LockHistory {
    pub fn granted(&mut self, token: u64, peer: usize, is_marked_or_lost: bool) {
        self.grants.insert(token, (peer, is_marked_or_lost));
    }

    /// The peer of the latest grant.
    pub fn last_peer(&self) -> Option<usize> {
        self.grants.values().next_back().map(|(peer, _)| *peer)
    }

    /// Begins a read, or a write of a new value. Returns the number of the request, which is that value.
    pub fn begin(&mut self, token: u64, key: usize, writes: bool) -> u64 {
        let number = self.requests.len() as u64;
        self.events += 1;
        let value = writes.then_some(number);
        self.requests.push(Request { token, key, value, began: self.events, ended: None });
        number
    }

    pub fn end(&mut self, number: u64, answer: Answer) {
        self.events += 1;
        self.requests[usize::try_from(number).unwrap()].ended = Some((self.events, answer));
    }

    /// Number of the requests that were served.
    pub fn served(&self) -> usize {
        let answers = self.requests.iter().filter_map(|request| request.ended);
        answers.filter(|(_, answer)| *answer != Answer::Refused).count()
    }

    /// The first requests that one server could not have answered like that. Unless `peers_fail`, no holder is in doubt.
    pub fn violation(&self, peers_fail: bool) -> Option<String> {
        let in_doubt = if peers_fail { self.holders_in_doubt() } else { BTreeSet::new() };
        let keys: BTreeSet<usize> = self.requests.iter().map(|request| request.key).collect();
        keys.into_iter().find_map(|key| {
            let wrong = first_violation(&self.spans(key, &in_doubt))?;
            Some(format!("key {key} is not linearizable: {wrong}"))
        })
    }

    fn holders_in_doubt(&self) -> BTreeSet<u64> {
        let has_worked = |token: u64| {
            let is_refused =
                |request: &Request| matches!(request.ended, Some((_, Answer::Refused)));
            self.requests.iter().any(|request| request.token == token && !is_refused(request))
        };
        let (mut in_doubt, mut last_peer, mut last_holders) = (BTreeSet::new(), None, Vec::new());
        for (&token, &(peer, is_marked_or_lost)) in &self.grants {
            if is_marked_or_lost {
                in_doubt.extend(&last_holders);
            }
            if has_worked(token) {
                if last_peer.replace(peer) != Some(peer) {
                    last_holders.clear();
                }
                last_holders.push(token);
            }
        }
        in_doubt
    }

    /// The requests of one key that have taken effect, in the order of their starts.
    fn spans(&self, key: usize, in_doubt: &BTreeSet<u64>) -> Vec<Span> {
        let requests = || self.requests.iter().filter(|request| request.key == key);
        let has_two_copies = |value: u64| {
            let write = requests().find(|request| request.value == Some(value));
            matches!(
                write.and_then(|write| write.ended),
                Some((_, Answer::Written { copies: 2.. }))
            )
        };
        let counts = |request: &Request, value: Option<u64>| {
            !in_doubt.contains(&request.token) || value.is_none_or(has_two_copies)
        };
        let first_read_of = |value: Option<u64>| {
            let reads = requests().filter(|request| counts(request, value));
            let answers = reads.filter_map(|request| request.ended);
            answers.filter(|(_, answer)| *answer == Answer::Read(value)).map(|(at, _)| at).min()
        };
        let span = |request: &Request| {
            let Request { token, value, began, .. } = *request;
            let (token, ended, result) = match request.ended {
                Some((_, Answer::Refused)) => return None,
                Some((at, Answer::Read(read))) => {
                    counts(request, read).then_some((Some(token), at, read))?
                }
                Some((at, Answer::Written { .. })) if counts(request, value) => {
                    (Some(token), at, value)
                }
                // A write that nobody has read need not have taken effect.
                _ => (None, first_read_of(Some(value?))?, value),
            };
            Some(Span { began, ended, op: Op { token, value }, result })
        };
        requests().filter_map(span).collect()
    }
}

/// Checks the requests in pieces, because the search takes exponential time. A piece ends with a request that overlaps no
/// other one, and so fixes the state of the server.
fn first_violation(spans: &[Span]) -> Option<String> {
    let (mut server, mut first, mut busy_until) = (Server::default(), 0, 0);
    for (index, span) in spans.iter().enumerate() {
        let next = spans.get(index + 1);
        let is_alone = busy_until < span.began && next.is_some_and(|next| span.ended < next.began);
        busy_until = busy_until.max(span.ended);
        if is_alone || next.is_none() {
            let piece = &spans[first..=index];
            if !is_linearizable(server, piece) {
                return Some(format!("{piece:#?} after {server:?}"));
            }
            let token = piece.iter().map(|span| span.op.token).fold(server.token, Option::max);
            (server, first) = (Server { value: span.result, token }, index + 1);
        }
    }
    None
}

fn is_linearizable(server: Server, spans: &[Span]) -> bool {
    let times = spans.iter().enumerate();
    let times = times.flat_map(|(index, span)| [(span.began, index), (span.ended, index)]);
    // The tester wants one request at a time from each thread, and is quicker with few threads.
    let (mut tester, mut threads) = (LinearizabilityTester::new(server), Vec::new());
    for (at, index) in times.collect::<BTreeSet<_>>() {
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
