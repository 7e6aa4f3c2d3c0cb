//! The requests to seeds that have no whole answer yet, and their deadlines.

use std::collections::BTreeMap;
use std::time::Duration;

use super::connections::SeedConnections;
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::time::Time;
use crate::proto::base::timers::Timers;
use crate::proto::machine::event::{Event, Severity};
use crate::proto::message::{Breach, Records, ToSeed};
use crate::proto::peer::context::Context;

/// Slack added to a request's timeout, on top of the time for the probe and the vote.
const REQUEST_MARGIN: Duration = Duration::from_millis(900);
/// Number of times that the deadline of a request is extended while the seed sends other messages.
const MAX_EXTENSIONS: u32 = 3;
/// Maximum number of records in one list.
const MAX_LIST: usize = 1 << 20;
/// Maximum number of frames in one list. The number of records alone is no limit, because a frame
/// may be empty.
const MAX_FRAMES: usize = 4_096;

/// The purpose of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SeedRequest {
    Register(Incarnation),
    Leave,
    /// A poll. It has `QuorumView::version` at the time of sending, if the request carries a
    /// digest.
    Refresh(Option<u64>),
}

/// A request that a seed has not fully answered.
#[derive(Clone, Debug)]
pub(crate) struct OpenRequest {
    pub seed: Addr,
    pub request: SeedRequest,
    pub started: Time,
    /// Number of times that its deadline has passed.
    extensions: u32,
    /// The received frames of the list that the seed sends in answer.
    pub frames: Vec<Records>,
}

impl OpenRequest {
    /// Logs the list that answered a registration.
    pub(crate) fn log_list(&self, cx: &mut Context) {
        let seed = self.seed;
        cx.turn().log(Event::PeerListReceived { seed, frames: self.frames.clone() });

        let millis = cx.now().since(self.started).as_secs_f64() * 1e3;
        let keys = vec![("seed", seed.to_string()), ("took", format!("{millis:.1}ms"))];
        cx.turn().note(Severity::Debug, "registration answered", keys);
    }
}

/// A request that its seed has not answered in time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LateRequest {
    pub id: u64,
    pub seed: Addr,
}

/// The open requests, and the connections over which they are sent.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    pub connections: SeedConnections,
    open: BTreeMap<u64, OpenRequest>,
    deadlines: Timers<u64>,
    /// Number of the last request. 0 if there was none.
    pub last: u64,
}

impl Requests {
    /// The open request with this number, if it was sent to this seed.
    pub(crate) fn get(&self, seed: &Addr, id: u64) -> Option<&OpenRequest> {
        self.open.get(&id).filter(|open| open.seed == *seed)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &OpenRequest> {
        self.open.values()
    }

    /// The requests whose deadline has not passed. The others wait for the end of a dial.
    pub(crate) fn in_time(&self) -> impl Iterator<Item = &OpenRequest> {
        self.open.iter().filter(|(id, _)| self.deadlines.is_set(id)).map(|(_, open)| open)
    }

    /// Whether a request to this seed has outlasted its deadline, and waits for the end of the
    /// dial.
    pub(crate) fn is_overdue(&self, seed: Addr) -> bool {
        self.sent_to(seed).iter().any(|id| !self.deadlines.is_set(id))
    }

    /// Starts the deadlines of the requests that have waited for a connection. The handshake has
    /// its own limit, and may have shown that the seed is far away.
    pub(crate) fn connected(&mut self, cx: &Context, seed: Addr) {
        for id in self.sent_to(seed) {
            self.deadlines.set(id, cx.now() + request_timeout(cx, &seed));
        }
    }

    pub(crate) fn is_open(&self, seed: &Addr, request: SeedRequest) -> bool {
        self.iter().any(|open| open.request == request && open.seed == *seed)
    }

    /// The numbers of the open requests to a seed.
    pub(crate) fn sent_to(&self, seed: Addr) -> Vec<u64> {
        self.open.iter().filter(|(_, open)| open.seed == seed).map(|(id, _)| *id).collect()
    }

    /// Sends a request, and starts its deadline. `message` makes the message from the number of the
    /// request.
    pub(crate) fn send(
        &mut self,
        cx: &mut Context,
        seed: Addr,
        request: SeedRequest,
        message: impl FnOnce(u64) -> ToSeed,
    ) {
        self.last += 1;
        let id = self.last;

        let open =
            OpenRequest { seed, request, started: cx.now(), extensions: 0, frames: Vec::new() };
        self.open.insert(id, open);
        self.deadlines.set(id, cx.now() + request_timeout(cx, &seed));
        self.connections.send(cx, seed, message(id));
    }

    pub(crate) fn end(&mut self, id: u64) -> Option<OpenRequest> {
        self.deadlines.cancel(&id);
        self.open.remove(&id)
    }

    /// Keeps one frame of the member list with which a seed answers the request `id`. With `more`,
    /// further frames follow. Ends the request and returns it if the list is complete.
    ///
    /// A frame for no open request of that seed is ignored. A list over the limits is a breach of
    /// the protocol.
    pub(crate) fn add_frame(
        &mut self,
        seed: Addr,
        id: u64,
        records: Records,
        more: bool,
    ) -> Result<Option<OpenRequest>, Breach> {
        let Some(open) = self.open.get_mut(&id).filter(|open| open.seed == seed) else {
            return Ok(None);
        };

        let length = open.frames.iter().map(|frame| frame.len()).sum::<usize>();
        if length + records.len() > MAX_LIST || open.frames.len() >= MAX_FRAMES {
            return Err(Breach);
        }

        open.frames.push(records);
        Ok(if more { None } else { self.end(id) })
    }

    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.deadlines.next()
    }

    /// Handles the first request to a seed whose deadline has passed. Extends the deadline if the
    /// seed may only be busy. Otherwise returns the request, for the caller to give up.
    pub(crate) fn wake(&mut self, cx: &Context) -> Option<LateRequest> {
        let now = cx.now();
        let (_, id) = self.deadlines.due(now)?;
        let open = self.open.get_mut(&id)?;

        // A leave gets no extension. This peer is stopping, and the caller asks the next seed
        // instead.
        open.extensions += 1;
        let may_extend = open.request != SeedRequest::Leave && open.extensions <= MAX_EXTENSIONS;

        // A seed that still sends messages is only busy. A retry would make that seed repeat its
        // work, which is costly in a mass join.
        let timeout = request_timeout(cx, &open.seed);
        if may_extend && now.since(self.connections.heard(&open.seed)) < timeout {
            self.deadlines.set(id, now + timeout);
            return None;
        }

        // This peer's machine is busy, and the seed may run on it too. If a large fleet
        // reconnected, each peer would cost that seed a handshake and a whole member list.
        if may_extend && cx.is_large() && cx.own_delay.is_busy(now) {
            self.deadlines.set(id, now + cx.limits.patience());
            return None;
        }

        Some(LateRequest { id, seed: open.seed })
    }

    /// Drops the requests to seeds that are no longer in force, and closes their connections.
    pub(crate) fn drop_replaced(&mut self, cx: &mut Context) {
        // Keep `Leave` requests, so that their failure triggers a retry at the next seed.
        let seeds = cx.config.network.seeds();
        self.open
            .retain(|_, open| open.request == SeedRequest::Leave || seeds.contains(&open.seed));
        self.connections.drop_replaced(cx);
    }
}

/// Time for the answer to a request: the seed probes this peer, and then the seeds vote.
pub(crate) fn request_timeout(cx: &Context, seed: &Addr) -> Duration {
    cx.probe_time(seed) * 2 + REQUEST_MARGIN
}
