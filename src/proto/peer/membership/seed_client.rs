//! This peer as a client of the seeds: it registers, polls for membership updates (*news*), reports
//! its links, and announces its leave.
//!
//! The peer is registered once a quorum of seeds has accepted its incarnation. A seed that is down
//! or hangs costs at most [`NEXT_SEED_AFTER`], after which another one gets the same request.
//! `quorum_view` evaluates the seeds' reports about members.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;

use super::quorum_view::QuorumView;
use super::seed_reports::{Changes, SeedReport};
use super::shared_members::SharedMembers;
use crate::proto::base::address::{Addr, Incarnation, MemberId};
use crate::proto::base::signature::{Signer, Signing};
use crate::proto::base::sorted::{SortedMap, SortedSet, sort_by_key};
use crate::proto::base::time::{Time, backoff};
use crate::proto::base::timers::Timers;
use crate::proto::machine::commands::MemberEvent;
use crate::proto::machine::event::{Event, Severity};
use crate::proto::machine::network::{BEHIND_ADVICE, Network};
use crate::proto::machine::{Conn, OpenError, OpenResult, Remote};
use crate::proto::membership::registry::{Record, Status};
use crate::proto::membership::seed_list::SeedList;
use crate::proto::message::{Breach, Message, Purpose, Records, ToPeer, ToSeed};
use crate::proto::peer::connections::{Dial, Session};
use crate::proto::peer::context::{Context, may_exceed, sample};
use crate::proto::peer::event::PeerEvent;

/// Time after which another seed gets the same request. It is a few round trips across an ocean,
/// and far less than the deadline of the request.
const NEXT_SEED_AFTER: Duration = Duration::from_millis(300);
/// Slack added to a request's timeout, on top of the time for the probe and the vote.
const REQUEST_MARGIN: Duration = Duration::from_millis(900);
/// Number of times that the deadline of a request is extended while the seed sends other messages.
const MAX_EXTENSIONS: u32 = 3;
/// Initial and maximum backoff between registration attempts.
const RETRY: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));
/// Interval for polling the seeds for updates. Seeds also push updates unprompted.
const REFRESH: Duration = Duration::from_secs(10);
/// Delay between registration and the first poll of all seeds. Until then only a quorum of seeds
/// reports to this peer. If one of them failed, too few would remain to confirm a membership
/// change.
const FIRST_REFRESH: Duration = Duration::from_secs(2);
/// Delay before the next poll after losing a seed connection, since an update may have been lost
/// with it. While no quorum is connected, the delay doubles up to `REFRESH`.
const REFRESH_SOON: Duration = Duration::from_millis(500);
/// Delay that batches link changes into one report. A starting peer opens several links in a row.
const REPORT_DELAY: Duration = Duration::from_millis(500);
/// Time without a quorum of seeds after which this peer adopts the seed list of the seeds that
/// still answer. An operator may have removed the others.
const LOST_AFTER: Duration = Duration::from_secs(600);
/// Time that a leaving peer waits for a seed to grant its leave. The whole leave may take 2 s
/// (docs/CONTRACT.md).
const LEAVE_TIMEOUT: Duration = Duration::from_millis(1_300);
/// Time that a peer keeps running after its leave was granted, so that the record can spread.
/// Meanwhile it reports to every caller that it is leaving.
const LEAVE_DELAY: Duration = Duration::from_millis(150);
/// Silence after an urgent message at which a seed is pinged, and further silence at which the
/// connection is replaced. After a cut, TCP would repeat the lost bytes only seconds later.
const UNANSWERED: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(1));
/// Time without a quorum of seeds after which a warning is logged. A seed restarts in less.
const WITHOUT_QUORUM: Duration = Duration::from_secs(5);
/// Maximum number of records in one list.
const MAX_LIST: usize = 1 << 20;
/// Maximum number of frames in one list. The number of records alone is no limit, because a frame
/// may be empty.
const MAX_FRAMES: usize = 4_096;

/// The purpose of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SeedRequest {
    Register(Incarnation),
    Leave,
    Refresh,
}

/// A request that a seed has not fully answered.
#[derive(Clone, Debug)]
pub struct OpenRequest {
    seed: Addr,
    request: SeedRequest,
    started: Time,
    extensions: u32,
    /// `QuorumView::version` at the time of sending, if the request carries a digest.
    version: Option<u64>,
    /// The received frames of the list that the seed sends in answer.
    frames: Vec<Records>,
}

impl OpenRequest {
    /// Whether the received frames contain a record of `peer`.
    fn names(&self, peer: &Addr) -> bool {
        let mut records = self.frames.iter().flat_map(|frame| frame.iter());
        records.any(|(other, _): &(Addr, Record)| other == peer)
    }

    /// Logs the list that answered a registration.
    fn log_list(&self, cx: &mut Context) {
        let seed = self.seed;
        cx.turn().log(Event::PeerListReceived { seed, frames: self.frames.clone() });
        let took = cx.now().since(self.started).as_secs_f64() * 1e3;
        let keys = vec![("seed", seed.to_string()), ("took", format!("{took:.1}ms"))];
        cx.turn().note(Severity::Debug, "registration answered", keys);
    }
}

/// The state that this peer keeps for each seed.
#[derive(Clone, Debug, Default)]
struct KnownSeed {
    dialling: Option<Conn>,
    conn: Option<Conn>,
    /// Messages that wait for the connection.
    queue: Vec<Message>,
    /// Number of consecutive dial timeouts.
    timeouts: u32,
    /// When its last message arrived.
    heard: Time,
    /// Time of the first urgent message or of the ping since its last message, and whether it is a ping.
    unanswered: Option<(Time, bool)>,
    /// Its reason for refusing this peer.
    refusal: Option<String>,
    /// The last request that the seed answered with its full list, or by confirming the digest.
    list_answered: Option<u64>,
    /// Sequence number of the last batch of registry changes (`News`) received without a gap.
    /// `None` until the seed has sent a first number over this connection.
    news: Option<u64>,
}

/// The timers of this part. Timers that are due at the same time fire in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// Start another attempt to register.
    Register,
    /// The seed is slow to answer: send the same request to another one.
    NextSeed,
    /// The deadline of a request to a seed.
    SeedRequest(u64),
    /// Request membership updates from each seed.
    Refresh,
    /// Report the links to a seed.
    ReportLinks,
    /// The end of the wait for the seeds to grant this peer's leave, and for the record to spread.
    Leave,
}

/// The client of the seeds.
#[derive(Debug, Default)]
pub struct SeedClient {
    /// The reports of the seeds about members.
    view: QuorumView,
    seeds: SortedMap<Addr, KnownSeed>,
    requests: SortedMap<u64, OpenRequest>,
    last_request: u64,
    /// Seeds that have accepted this incarnation.
    accepted: SortedSet<Addr>,
    /// Stack of seeds still to try in this attempt.
    next: Vec<Addr>,
    failed_attempts: u32,
    /// Number of consecutive failed polls.
    failed_refreshes: u32,
    /// Whether a quorum of the present seeds has ever accepted this peer.
    was_accepted: bool,
    /// Time since which no quorum of the present seeds is connected.
    without_quorum_since: Option<Time>,
    /// Whether the first poll after the registration is still to be sent.
    first_refresh: bool,
    /// Seed lists received from each seed that this peer has not adopted yet.
    lists: SortedMap<Addr, Vec<SeedList>>,
    /// The seeds in CONFIG, which may differ from the seeds in force.
    configured: Vec<Addr>,
    /// Whether CONFIG was read again and differs from the seeds in force.
    is_config_new: bool,
    /// Checks the signatures of seed lists. None over plain links.
    signing: Signing,
    timers: Timers<Timer>,
}

impl SeedClient {
    pub fn new(network: &Network) -> Self {
        let configured = network.seeds().to_vec();
        let view = QuorumView::new(configured.len(), network.quorum());
        Self { configured, view, ..Self::default() }
    }

    pub fn sign_with(&mut self, signer: Arc<dyn Signer>) {
        self.signing = Some(signer);
    }

    /// Shares memory and work with other peers of this process.
    pub fn share(&mut self, with: SharedMembers) {
        self.view.share(with);
    }

    pub fn wake_at(&self) -> Option<Time> {
        self.timers.next()
    }

    /// Handles the timer that is due first.
    pub fn wake(&mut self, cx: &mut Context) {
        match self.timers.due(cx.now()) {
            Some((_, Timer::Register)) => self.register(cx),
            Some((_, Timer::NextSeed)) => self.ask_next_seed(cx),
            Some((_, Timer::SeedRequest(id))) => self.request_timed_out(cx, id),
            Some((_, Timer::Refresh)) => self.refresh(cx),
            Some((_, Timer::ReportLinks)) => self.report_links(cx),
            Some((_, Timer::Leave)) => cx.report(PeerEvent::LeaveEnded),
            None => {}
        }
    }

    /// Number of connected seeds.
    pub fn connected(&self) -> usize {
        self.seeds.values().filter(|seed| seed.conn.is_some()).count()
    }

    pub fn is_connected(&self, seed: &Addr) -> bool {
        self.seeds.get(seed).is_some_and(|seed| seed.conn.is_some())
    }

    /// The first connected seed, by address.
    fn first_connected(&self) -> Option<Addr> {
        self.seeds.iter().find(|(_, seed)| seed.conn.is_some()).map(|(addr, _)| *addr)
    }

    /// Number of seeds that have accepted this incarnation.
    pub fn accepted(&self) -> usize {
        self.accepted.len()
    }

    /// Number of connected seeds that have sent their whole list of members.
    pub fn lists_received(&self) -> usize {
        self.seeds.values().filter(|seed| seed.list_answered.is_some()).count()
    }

    /// Whether this peer is registered. It also counts while it refutes a suspicion: the seeds have its
    /// earlier incarnation as alive until they have the new one.
    pub fn is_member(&self, cx: &Context) -> bool {
        cx.own.is_registered() || self.was_accepted && cx.members.alive(&cx.me()).is_some()
    }

    /// Number of the latest list of seeds that a seed has sent, if this peer has not adopted that
    /// list.
    pub fn last_list_of(&self, seed: &Addr) -> Option<u64> {
        Some(self.lists.get(seed)?.last()?.number)
    }

    /// Explains why a quorum of the seeds refuses this peer, if it does. Each of them refuses the
    /// connection, or has this peer as dead or left.
    pub fn rejection(&self, cx: &Context) -> Option<String> {
        let me = cx.me();
        let mut reasons: Vec<String> = Vec::new();
        for seed in cx.config.network.seeds() {
            let refused = self.seeds.get(seed).and_then(|known| known.refusal.clone());
            let record = self.view.reported_by(&cx.members, seed, &me).flatten();
            let present = record.filter(|record| record.incarnation >= cx.own.incarnation());
            let gone = present.and_then(|record| match record.status {
                Status::Alive => None,
                Status::Left => Some("it has this peer as left".to_owned()),
                Status::Dead => Some("it has this peer as dead".to_owned()),
            });
            reasons.extend(refused.or(gone).map(|reason| format!("{seed}: {reason}")));
        }
        (reasons.len() >= cx.quorum()).then(|| reasons.join("; "))
    }

    // Connections.

    /// Sends a message to a seed. Opens a connection first if there is none.
    pub fn send(&mut self, cx: &mut Context, seed: Addr, message: impl Into<Message>) {
        let known = self.seeds.entry(seed).or_default();
        if let Some(conn) = known.conn {
            cx.turn().send(conn, message);
            return;
        }
        known.queue.push(message.into());
        if known.dialling.is_none() {
            // Double the dial timeout after each timeout, up to four times its usual value.
            // Otherwise a thousand peers could keep a busy seed from ever answering in time.
            let usual = cx.config.detection.probe_timeout;
            let within = backoff((usual, usual.saturating_mul(4)), known.timeouts);
            let dial = Dial::Seed(seed);
            known.dialling = Some(cx.dial_within(seed, Purpose::Membership, dial, within));
        }
    }

    /// Sends a message that is repeated until it is answered. Replaces a connection that stays silent.
    pub fn send_urgent(&mut self, cx: &mut Context, seed: Addr, message: impl Into<Message>) {
        let (now, known) = (cx.now(), self.seeds.entry(seed).or_default());
        match (known.conn, known.unanswered) {
            (None, _) => known.unanswered = None,
            (Some(_), None) => known.unanswered = Some((now, false)),
            // A seed that is not ready, or of protocol version 9, answers nothing else.
            (Some(conn), Some((since, false))) if now.since(since) >= UNANSWERED.0 => {
                known.unanswered = Some((now, true));
                let ping = Message::Ping(cx.wall().micros());
                cx.turn().send(conn, ping);
            }
            (Some(_), Some((since, true))) if now.since(since) >= UNANSWERED.1 => {
                self.hang_up(cx, seed);
            }
            (Some(_), Some(_)) => {}
        }
        self.send(cx, seed, message);
    }

    /// Pings all seeds, because nothing else shows that this peer is still connected.
    pub fn ping_all(&mut self, cx: &mut Context) {
        for seed in cx.config.network.seeds().to_vec() {
            self.send_urgent(cx, seed, Message::Ping(cx.wall().micros()));
        }
    }

    /// Notes that a message of a seed has arrived.
    pub fn mark_answering(&mut self, seed: &Addr) {
        if let Some(known) = self.seeds.get_mut(seed) {
            known.unanswered = None;
        }
    }

    /// Closes the connection with a seed that is assumed to hang.
    fn hang_up(&mut self, cx: &mut Context, seed: Addr) {
        let Some(known) = self.seeds.get_mut(&seed) else { return };
        known.unanswered = None;
        if let Some(conn) = known.conn.take() {
            cx.connections.remove(conn);
            cx.turn().close(conn);
            self.connections_changed(cx);
            // Answers to other requests over this connection can no longer arrive.
            self.fail_requests_to(cx, seed);
        }
    }

    /// Handles the result of dialling a seed.
    pub fn dial_ended(
        &mut self,
        cx: &mut Context,
        Remote { conn, addr: seed }: Remote,
        result: OpenResult,
    ) {
        match result {
            Ok(welcome) => {
                if let Some(identity) = welcome.identity {
                    cx.config.network_mut().meet(seed, identity);
                }
                cx.connections.insert(conn, Session::Seed(seed));
                if let Some(known) = self.seeds.get_mut(&seed) {
                    (known.dialling, known.conn, known.refusal) = (None, Some(conn), None);
                    (known.list_answered, known.news, known.unanswered) = (None, None, None);
                    for message in std::mem::take(&mut known.queue) {
                        cx.turn().send(conn, message);
                    }
                }
                self.connections_changed(cx);
                if self.connected() == cx.quorum() && self.failed_refreshes > 0 {
                    // The seeds may have voted this peer dead while it could not reach them.
                    self.refresh_now(cx);
                }
            }
            Err(error) => {
                log_unreachable(cx, seed, &error);
                if let Some(known) = self.seeds.get_mut(&seed) {
                    if error == OpenError::TimedOut {
                        known.timeouts = known.timeouts.saturating_add(1);
                    }
                    known.dialling = None;
                    known.queue.clear();
                    known.refusal = match error {
                        OpenError::Refused(refusal) => Some(refusal.reason.words().to_owned()),
                        _ => None,
                    };
                }
                self.fail_requests_to(cx, seed);
            }
        }
    }

    /// Handles the loss of a connection to a seed.
    pub fn connection_lost(&mut self, cx: &mut Context, Remote { conn, addr: seed }: Remote) {
        let known = self.seeds.get_mut(&seed).filter(|known| known.conn == Some(conn));
        let Some(known) = known else { return };
        known.conn = None;
        self.connections_changed(cx);
        self.fail_requests_to(cx, seed);
        if cx.own.is_registered() && !cx.own.is_leaving() {
            let soon = cx.jitter(REFRESH_SOON);
            self.timers.set_earlier(Timer::Refresh, cx.now() + soon);
        }
    }

    fn connections_changed(&mut self, cx: &mut Context) {
        let has_quorum = self.connected() >= cx.quorum();
        cx.own.update_seed_quorum(cx.now(), has_quorum);
        let since = self.without_quorum_since.or(Some(cx.now()));
        self.without_quorum_since = since.filter(|_| !has_quorum);
    }

    /// Logs a warning once a minute while this member reaches no quorum of seeds.
    pub fn check_quorum(&self, cx: &mut Context) {
        let is_long = |since: Time| cx.now().since(since) >= WITHOUT_QUORUM;
        if self.without_quorum_since.is_some_and(is_long) && self.is_member(cx) {
            let mut missing = cx.config.network.seeds().to_vec();
            missing.retain(|seed| !self.is_connected(seed));
            let keys = vec![
                ("reached", self.connected().to_string()),
                ("quorum", cx.quorum().to_string()),
                ("missing", Addr::join(&missing)),
            ];
            cx.warn_once("no quorum of seeds", keys);
        }
    }

    // Requests.

    fn is_requested(&self, seed: &Addr, request: SeedRequest) -> bool {
        self.requests.values().any(|open| open.request == request && open.seed == *seed)
    }

    /// Whether any request of this kind is open. A registration counts as answered once it is
    /// granted, even if the list that usually follows does not arrive.
    fn is_requesting(&self, request: SeedRequest) -> bool {
        let is_granted =
            |seed| matches!(request, SeedRequest::Register(_)) && self.accepted.contains(seed);
        self.requests.values().any(|open| open.request == request && !is_granted(&open.seed))
    }

    fn request(&mut self, cx: &mut Context, (seed, request): (Addr, SeedRequest)) {
        let known = self.seeds.get(&seed).filter(|known| known.conn.is_some());
        let news = known.and_then(|known| known.news).filter(|_| request == SeedRequest::Refresh);
        let news = news.and_then(|news| Some((news, self.view.sum_of(&cx.members, &seed)?)));
        let version = news.is_none().then(|| self.view.version());
        self.last_request += 1;
        let id = self.last_request;
        let (started, extensions, frames) = (cx.now(), 0, Vec::new());
        let open = OpenRequest { seed, request, started, extensions, version, frames };
        self.requests.insert(id, open);
        let message = match request {
            SeedRequest::Register(incarnation) => ToSeed::Register { request: id, incarnation },
            SeedRequest::Leave => ToSeed::Leave { request: id, incarnation: cx.own.incarnation() },
            SeedRequest::Refresh => {
                let list = cx.config.network.told_number();
                match news {
                    Some((news, sum)) => ToSeed::Since { request: id, news, sum, list },
                    None => {
                        let digest = cx.members.status_digest();
                        ToSeed::Refresh { request: id, digest, list }
                    }
                }
            }
        };
        self.timers.set(Timer::SeedRequest(id), cx.now() + request_timeout(cx));
        self.send(cx, seed, message);
    }

    /// Handles the deadline of a request. A seed that still sends messages is only busy, so the
    /// deadline is extended. A retry would make that seed repeat its work, which is costly in a
    /// mass join. A silent seed is assumed to hang, and its connection is closed.
    fn request_timed_out(&mut self, cx: &mut Context, id: u64) {
        let timeout = request_timeout(cx);
        if self.extend(cx.now(), id, timeout) {
            self.timers.set(Timer::SeedRequest(id), cx.now() + timeout);
            return;
        }
        if let Some(seed) = self.requests.get(&id).map(|open| open.seed) {
            self.hang_up(cx, seed);
        }
        self.request_failed(cx, id);
    }

    fn extend(&mut self, now: Time, id: u64, timeout: Duration) -> bool {
        let Some(open) = self.requests.get_mut(&id) else { return false };
        let heard = self.seeds.get(&open.seed).map_or(Time::default(), |known| known.heard);
        open.extensions += 1;
        let may_extend = open.request != SeedRequest::Leave && open.extensions <= MAX_EXTENSIONS;
        may_extend && now.since(heard) < timeout
    }

    fn fail_requests_to(&mut self, cx: &mut Context, seed: Addr) {
        let open = self.requests.iter().filter(|(_, open)| open.seed == seed);
        for id in open.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.request_failed(cx, id);
        }
    }

    fn request_failed(&mut self, cx: &mut Context, id: u64) {
        let Some(open) = self.end(id) else { return };
        match open.request {
            SeedRequest::Register(incarnation) if incarnation == cx.own.incarnation() => {
                self.ask_next_seed(cx);
            }
            SeedRequest::Register(_) => {}
            SeedRequest::Leave => self.ask_next_to_leave(cx),
            SeedRequest::Refresh => {
                self.follow_remaining(cx);
                if self.connected() < cx.quorum() && !cx.own.is_leaving() {
                    let pause = backoff((REFRESH_SOON, Duration::MAX), self.failed_refreshes);
                    self.failed_refreshes += 1;
                    let soon = cx.jitter(pause.min(REFRESH));
                    self.timers.set_earlier(Timer::Refresh, cx.now() + soon);
                }
            }
        }
    }

    fn end(&mut self, id: u64) -> Option<OpenRequest> {
        self.timers.cancel(&Timer::SeedRequest(id));
        self.requests.remove(&id)
    }

    // Registration.

    /// Starts an attempt to register, trying the seeds in random order. Skips seeds that have
    /// accepted this peer or still have its request open.
    pub fn register(&mut self, cx: &mut Context) {
        if cx.own.is_leaving() || cx.own.is_registered() {
            return;
        }
        self.timers.cancel(&Timer::Register);
        let seeds = self.missing(cx.config.network.seeds(), cx.own.incarnation());
        let order = sample(&mut cx.rng, seeds.len(), seeds.len()).into_iter();
        self.next = order.filter_map(|index| seeds.get(index).copied()).collect();
        self.ask_next_seed(cx);
    }

    /// The seeds that have not accepted this incarnation and have no open request.
    fn missing(&self, seeds: &[Addr], incarnation: Incarnation) -> Vec<Addr> {
        let request = SeedRequest::Register(incarnation);
        let is_missing =
            |seed: &&Addr| !self.accepted.contains(seed) && !self.is_requested(seed, request);
        seeds.iter().filter(is_missing).copied().collect()
    }

    /// Registers again after this peer has raised its incarnation.
    pub fn register_anew(&mut self, cx: &mut Context) {
        self.accepted.clear();
        cx.own.lose_registration();
        self.register(cx);
    }

    /// Sends the pending `Register` or `Leave` request to the next untried seed.
    fn ask_next_seed(&mut self, cx: &mut Context) {
        self.timers.cancel(&Timer::NextSeed);
        if cx.own.is_leaving() {
            self.ask_next_to_leave(cx);
            return;
        }
        if cx.own.is_registered() {
            return;
        }
        let request = SeedRequest::Register(cx.own.incarnation());
        if let Some(seed) = self.next.pop() {
            self.request(cx, (seed, request));
            self.timers.set(Timer::NextSeed, cx.now() + NEXT_SEED_AFTER);
        } else if !self.is_requesting(request) {
            let jitter = cx.rng.random_range(0.5..1.0);
            let pause = backoff(RETRY, self.failed_attempts);
            self.failed_attempts += 1;
            if self.failed_attempts == 3 {
                let accepted = format!("{}/{}", self.accepted(), cx.quorum());
                let advice = "are enough seeds running and reachable?".to_owned();
                let keys = vec![("accepted", accepted), ("advice", advice)];
                cx.turn().note(Severity::Warn, "not registered yet", keys);
            }
            self.follow_remaining(cx);
            self.timers.set(Timer::Register, cx.now() + pause.mul_f64(jitter));
            // Poll as well: a seed that already accepted this peer gets no more `Register`
            // requests, but may have a newer seed list.
            self.timers.set_earlier(Timer::Refresh, cx.now() + REFRESH);
        }
    }

    /// Completes the registration once a quorum of the seeds has accepted this peer.
    fn count_accepts(&mut self, cx: &mut Context) {
        if self.accepted() < cx.quorum() || cx.own.is_registered() || cx.own.is_leaving() {
            return;
        }
        cx.own.gain_registration();
        (self.first_refresh, self.was_accepted) = (true, true);
        self.failed_attempts = 0;
        self.next.clear();
        self.timers.cancel(&Timer::NextSeed);
        cx.turn().member(MemberEvent::Registered);
        cx.report(PeerEvent::Registered);
        let pause = cx.jitter(FIRST_REFRESH);
        self.timers.set(Timer::Refresh, cx.now() + pause);
    }

    // Polls and link reports.

    /// Polls the seeds immediately, because updates may have been missed.
    pub fn refresh_now(&mut self, cx: &Context) {
        self.failed_refreshes = 0;
        self.timers.set_earlier(Timer::Refresh, cx.now());
    }

    /// Coalesces the next poll with this ping round, if it is nearly due.
    pub fn refresh_with_pings(&mut self, cx: &Context) {
        self.timers.hurry(&Timer::Refresh, cx.now(), cx.early_deadline(REFRESH));
    }

    /// Polls each seed for membership updates.
    fn refresh(&mut self, cx: &mut Context) {
        let pause = cx.pause(REFRESH);
        self.timers.set(Timer::Refresh, cx.now() + pause);
        if cx.own.is_leaving() {
            return;
        }
        // In a large network, the first poll skips unconnected seeds if a quorum is connected.
        // During a mass join the digests rarely match, so each extra seed would send its full list.
        // By the next poll they probably match.
        let is_first = std::mem::take(&mut self.first_refresh);
        let waits = is_first && cx.is_large() && self.connected() >= cx.quorum();
        for seed in cx.config.network.seeds().to_vec() {
            let is_later = waits && !self.is_connected(&seed);
            if !is_later && !self.is_requested(&seed, SeedRequest::Refresh) {
                self.request(cx, (seed, SeedRequest::Refresh));
            }
        }
        self.report_links(cx);
    }

    /// Reports the links to a connected seed soon. The seeds show the overlay to operators.
    pub fn report_links_soon(&mut self, cx: &Context) {
        self.timers.set_if_unset(Timer::ReportLinks, cx.now() + REPORT_DELAY);
    }

    /// Reports the links to a connected seed. If there is none, the next poll sends the report.
    fn report_links(&mut self, cx: &mut Context) {
        if let Some(seed) = self.first_connected()
            && cx.own.is_registered()
            && !cx.own.is_leaving()
        {
            // The machine's time never goes back, so it orders the reports.
            let number = cx.now().micros();
            let neighbours = cx.neighbours.keys().copied().collect();
            self.send(cx, seed, ToSeed::Links { number, neighbours });
        }
    }

    /// Reports a death to all seeds.
    pub fn report_death(
        &mut self,
        cx: &mut Context,
        MemberId { peer, incarnation }: MemberId,
        text: &str,
    ) {
        for seed in cx.config.network.seeds().to_vec() {
            let text = text.to_owned();
            self.send(cx, seed, ToSeed::DeadNode { peer, incarnation, text });
        }
    }

    // Leaving.

    /// Requests the seeds to commit this peer's leave, the connected ones first.
    pub fn leave(&mut self, cx: &mut Context) {
        if self.last_request == 0 {
            return cx.report(PeerEvent::LeaveEnded);
        }
        [Timer::Register, Timer::NextSeed, Timer::Refresh]
            .iter()
            .for_each(|it| self.timers.cancel(it));
        self.timers.set(Timer::Leave, cx.now() + LEAVE_TIMEOUT);
        let mut seeds: Vec<Addr> = cx.config.network.seeds().to_vec();
        sort_by_key(&mut seeds, |seed| self.is_connected(seed));
        self.next = seeds;
        self.ask_next_to_leave(cx);
    }

    fn ask_next_to_leave(&mut self, cx: &mut Context) {
        if let Some(seed) = self.next.pop() {
            self.request(cx, (seed, SeedRequest::Leave));
            self.timers.set(Timer::NextSeed, cx.now() + NEXT_SEED_AFTER);
        } else if !self.is_requesting(SeedRequest::Leave) {
            cx.report(PeerEvent::LeaveEnded);
        }
    }

    // Messages of the seeds.

    /// Handles a message of a seed.
    pub fn received(
        &mut self,
        cx: &mut Context,
        seed: Addr,
        message: ToPeer,
    ) -> Result<(), Breach> {
        if let Some(known) = self.seeds.get_mut(&seed) {
            known.heard = cx.now();
        }
        let report = |cx: &mut Context, report| cx.report(PeerEvent::SeedReported { seed, report });
        match message {
            ToPeer::Granted { request, .. } => self.granted(cx, seed, request),
            ToPeer::Denied { request, reason, known, .. } => {
                self.denied(cx, (seed, request), reason, known);
            }
            ToPeer::List { request, records, more } => {
                return self.list_received(cx, (seed, request), records, more);
            }
            ToPeer::Unchanged { request } => self.unchanged(cx, seed, request),
            ToPeer::NoMember { peer } => report(cx, SeedReport::Absent([peer].into())),
            ToPeer::Update(records) => report(cx, SeedReport::Records(records)),
            ToPeer::SeedLists(lists) => self.seed_lists_received(cx, seed, lists),
            ToPeer::News { number, records, dropped } => {
                if self.count_news(&seed, number) {
                    report(cx, SeedReport::Records(records));
                    if !dropped.is_empty() {
                        report(cx, SeedReport::Absent(dropped));
                    }
                }
            }
            ToPeer::Told { request, news } => {
                let known = self.seeds.get_mut(&seed);
                if let Some(known) = known.filter(|known| known.list_answered == Some(request)) {
                    known.news = Some(news);
                }
            }
        }
        Ok(())
    }

    /// Tracks the sequence number of a seed's batch of registry changes. Returns false for a
    /// duplicate.
    fn count_news(&mut self, seed: &Addr, number: u64) -> bool {
        let Some(known) = self.seeds.get_mut(seed) else { return true };
        match known.news {
            Some(last) if number <= last => return false,
            Some(last) if number == last + 1 => known.news = Some(number),
            // There is a gap, which the next poll will fill.
            Some(_) | None => {}
        }
        true
    }

    pub fn open_request(&self, seed: &Addr, id: u64) -> Option<&OpenRequest> {
        self.requests.get(&id).filter(|open| open.seed == *seed)
    }

    fn granted(&mut self, cx: &mut Context, seed: Addr, id: u64) {
        let Some(request) = self.open_request(&seed, id).map(|open| open.request) else { return };
        match request {
            SeedRequest::Register(incarnation)
                if incarnation == cx.own.incarnation() && !cx.own.is_leaving() =>
            {
                if let Some(known) = self.seeds.get_mut(&seed) {
                    known.refusal = None;
                }
                if cx.own.is_registered() || !self.accepted.insert(seed) {
                    return;
                }
                let (count, quorum) = (self.accepted(), cx.quorum());
                cx.turn().log(Event::Registered { seed, count, quorum });
                self.count_accepts(cx);
                cx.report(PeerEvent::SeedAccepted);
            }
            SeedRequest::Leave if cx.own.is_leaving() => {
                self.timers.set(Timer::Leave, cx.now() + LEAVE_DELAY)
            }
            _ => {}
        }
    }

    fn denied(
        &mut self,
        cx: &mut Context,
        (seed, id): (Addr, u64),
        reason: String,
        known: Incarnation,
    ) {
        let Some(request) = self.open_request(&seed, id).map(|open| open.request) else { return };
        let (severity, what) = match request {
            SeedRequest::Register(_) => (Severity::Warn, "registration denied"),
            SeedRequest::Leave => (Severity::Warn, "leave denied"),
            SeedRequest::Refresh => (Severity::Debug, "refresh denied"),
        };
        if let Some(known) = self.seeds.get_mut(&seed)
            && matches!(request, SeedRequest::Register(_))
        {
            known.refusal = Some(reason.clone());
        }
        cx.log_reason(severity, (what, "seed", seed), reason);
        // If the seed knows this incarnation or a later one, register again with a higher
        // incarnation.
        let is_outdated = known >= cx.own.incarnation() && may_exceed(known, cx.wall());
        if request == SeedRequest::Register(cx.own.incarnation()) && is_outdated {
            self.end(id);
            cx.own.exceed(known);
            self.register_anew(cx);
        } else {
            self.request_failed(cx, id);
        }
    }

    /// Handles `Unchanged`: the seed has no further changes for this peer.
    fn unchanged(&mut self, cx: &mut Context, seed: Addr, id: u64) {
        let Some(open) = self.open_request(&seed, id) else { return };
        if open.request != SeedRequest::Refresh {
            return;
        }
        let version = open.version;
        self.end(id);
        self.failed_refreshes = 0;
        // The seed confirmed the digest sent with the request. If this peer's member list has
        // changed since, ignore the confirmation. The next poll compares again.
        if version == Some(self.view.version()) {
            cx.report(PeerEvent::SeedReported { seed, report: SeedReport::Same });
            self.mark_list_received(&seed, id);
        }
    }

    fn mark_list_received(&mut self, seed: &Addr, id: u64) {
        if let Some(known) = self.seeds.get_mut(seed) {
            known.timeouts = 0;
            known.list_answered = Some(id);
        }
    }

    /// Handles one frame of a list. A list over the limits is a breach.
    fn list_received(
        &mut self,
        cx: &mut Context,
        (seed, id): (Addr, u64),
        mut records: Records,
        more: bool,
    ) -> Result<(), Breach> {
        self.view.reuse(&cx.members, &mut records);
        let Some(open) = self.requests.get_mut(&id).filter(|open| open.seed == seed) else {
            return Ok(());
        };
        let length = open.frames.iter().map(|frame| frame.len()).sum::<usize>();
        if length + records.len() > MAX_LIST || open.frames.len() >= MAX_FRAMES {
            return Err(Breach);
        }
        open.frames.push(records);
        if more {
            return Ok(());
        }
        let Some(open) = self.end(id) else { return Ok(()) };
        if matches!(open.request, SeedRequest::Register(_)) {
            open.log_list(cx);
        }
        let is_missing = open.request == SeedRequest::Refresh && !open.names(&cx.me());
        self.failed_refreshes = 0;
        self.mark_list_received(&seed, id);
        cx.report(PeerEvent::SeedReported { seed, report: SeedReport::List(open.frames) });
        cx.report(PeerEvent::ListReceived { seed, is_missing });
        Ok(())
    }

    /// Adds a seed's report, and updates the members to what a quorum reports now.
    pub fn apply_report(&mut self, cx: &mut Context, seed: Addr, report: &SeedReport) {
        let changes = self.view.apply(cx.members.edit(), seed, report);
        report_changes(cx, seed, changes);
    }

    /// Continues after a seed's member list was evaluated. `is_missing` is set if that list lacks
    /// this peer. If this peer is registered, the seed must have lost data, so this peer registers
    /// there again.
    pub fn list_evaluated(&mut self, cx: &mut Context, (seed, is_missing): (Addr, bool)) {
        if is_missing && cx.own.is_registered() {
            self.request(cx, (seed, SeedRequest::Register(cx.own.incarnation())));
        }
        if !cx.own.is_registered() {
            self.ask_next_seed(cx);
        }
    }

    // The list of seeds.

    /// Handles a seed's history of seed lists. Over encrypted links, a list is adopted if a quorum
    /// of the previous list signed it. Over plain links, a quorum of seeds must send it. Otherwise
    /// a process that answers at a dead seed's address could name seeds of its own.
    fn seed_lists_received(&mut self, cx: &mut Context, seed: Addr, lists: Vec<SeedList>) {
        let network = &cx.config.network;
        if !network.seeds().contains(&seed) {
            return;
        }
        let signer = self.signing.as_ref();
        let proven = signer.map_or(0, |signer| network.proven(&lists, signer.as_ref()));
        let accepted = if proven > 0 {
            lists.into_iter().take(proven).collect()
        } else {
            self.lists.insert(seed, lists);
            self.agreed_lists(network)
        };
        self.follow(cx, accepted);
    }

    /// The history up to the newest list that a quorum of the current seeds has sent. Empty if this
    /// peer already has that list.
    fn agreed_lists(&self, network: &Network) -> Vec<SeedList> {
        let known = network.told_number();
        let sent = self.lists.values().flatten().filter(|list| list.number > known);
        let is_agreed = |list: &&SeedList| {
            self.lists.values().filter(|sent| has_list(sent, list)).count() >= network.quorum()
        };
        let latest = sent.filter(is_agreed).max_by_key(|list| list.number);
        latest.map_or_else(Vec::new, |list| self.lists_up_to(list))
    }

    /// The lists that all connected seeds have in force. Empty if they differ.
    fn lists_of_all_connected(&self) -> Vec<SeedList> {
        let connected = self.seeds.iter().filter(|(_, known)| known.conn.is_some());
        let mut sent = connected.map(|(seed, _)| self.lists.get(seed).and_then(|sent| sent.last()));
        let Some(Some(first)) = sent.next() else { return Vec::new() };
        let all = sent.all(|other| other.is_some_and(|other| other.is_same(first)));
        if all { self.lists_up_to(first) } else { Vec::new() }
    }

    fn lists_up_to(&self, list: &SeedList) -> Vec<SeedList> {
        let sent = self.lists.values().find(|sent| has_list(sent, list)).into_iter().flatten();
        sent.take_while(|sent| sent.number <= list.number).cloned().collect()
    }

    /// Without a quorum, adopts the seed list of the seeds that still answer. An old CONFIG may
    /// list only a few seeds that still exist. Over encrypted links, a peer that was accepted
    /// before waits for [`LOST_AFTER`]: the other seeds may be back soon, and the remaining one may
    /// lie.
    fn follow_remaining(&mut self, cx: &mut Context) {
        if self.connected() < cx.quorum() {
            if self.signing.is_none() || self.are_seeds_lost(cx.now()) {
                let lists = self.lists_of_all_connected();
                self.follow(cx, lists);
            }
            self.fall_back_on_config(cx);
        }
    }

    /// Whether the present seeds may be gone for good: no quorum of them has ever accepted this
    /// peer, or none was connected for [`LOST_AFTER`].
    fn are_seeds_lost(&self, now: Time) -> bool {
        let is_lost = |since: Time| now.since(since) >= LOST_AFTER;
        !self.was_accepted || self.without_quorum_since.is_some_and(is_lost)
    }

    fn follow(&mut self, cx: &mut Context, lists: Vec<SeedList>) {
        let before = cx.config.network.seeds().to_vec();
        if !cx.config.network_mut().follow(lists) {
            return;
        }
        self.compare_config(cx);
        // Each newcomer gets the list in force. Usually that has the same seeds as its CONFIG, and
        // nothing changes.
        if before != cx.config.network.seeds() {
            cx.report(PeerEvent::SeedsReplaced);
        }
    }

    /// Logs the list in force. Logs a warning if CONFIG has another one.
    fn compare_config(&self, cx: &mut Context) {
        let network = &cx.config.network;
        let in_force = Addr::join(network.seeds());
        let mut keys = vec![("number", network.list().number.to_string()), ("in-force", in_force)];
        let is_first = network.list().number == 1;
        let severity = if is_first { Severity::Debug } else { Severity::Info };
        let is_behind = network.seeds() != self.configured;
        cx.turn().note(severity, "seed list in force", keys.clone());
        if is_behind {
            keys.push(("advice", BEHIND_ADVICE.to_owned()));
            cx.turn().note(Severity::Warn, "CONFIG is behind", keys);
        }
    }

    /// Handles a CONFIG that was read again. A peer with a quorum of seeds only compares it with
    /// the list in force. If there is no quorum, now or later, the peer starts again with the seeds
    /// in CONFIG.
    pub fn configure(&mut self, cx: &mut Context, seeds: Vec<Addr>) {
        self.is_config_new = seeds != cx.config.network.seeds();
        self.configured = seeds;
        self.compare_config(cx);
        self.fall_back_on_config(cx);
    }

    fn fall_back_on_config(&mut self, cx: &mut Context) {
        let is_served = self.connected() >= cx.quorum() && cx.own.is_registered();
        if is_served || !self.is_config_new {
            return;
        }
        self.is_config_new = false;
        self.was_accepted = false;
        cx.config.network_mut().assume(self.configured.clone());
        cx.report(PeerEvent::SeedsReplaced);
    }

    /// Closes the connections to seeds that are no longer in force, and drops their reports.
    fn drop_replaced(&mut self, cx: &mut Context) {
        let seeds = cx.config.network.seeds();
        self.lists.clear();
        self.accepted.retain(|seed| seeds.contains(seed));
        self.next.retain(|seed| seeds.contains(seed));
        // Keep `Leave` requests, so that their failure triggers a retry at the next seed.
        self.requests
            .retain(|_, open| open.request == SeedRequest::Leave || seeds.contains(&open.seed));
        let old: Vec<Addr> = self.seeds.keys().filter(|s| !seeds.contains(s)).copied().collect();
        let old = old.iter().filter_map(|seed| self.seeds.remove(seed)).collect::<Vec<_>>();
        for conn in old.into_iter().flat_map(|seed| seed.conn.into_iter().chain(seed.dialling)) {
            cx.connections.remove(conn);
            cx.turn().close(conn);
        }
    }

    /// Continues with the new seeds. If a quorum of them has accepted this peer, it is registered.
    pub fn seeds_replaced(&mut self, cx: &mut Context) {
        self.drop_replaced(cx);
        let (seeds, quorum) = (cx.config.network.seeds().to_vec(), cx.quorum());
        let changes = self.view.set_seeds(cx.members.edit(), &seeds, quorum);
        self.connections_changed(cx);
        self.count_accepts(cx);
        self.timers.set_earlier(Timer::Refresh, cx.now());
        self.register(cx);
        if let Some(seed) = self.first_connected().or(seeds.first().copied()) {
            report_changes(cx, seed, Arc::new(changes));
        }
    }
}

fn report_changes(cx: &mut Context, seed: Addr, changes: Arc<Changes>) {
    for previous in &changes.previous_identities {
        cx.members.add_previous_identity(cx.now(), *previous);
    }
    if !changes.is_empty() {
        cx.report(PeerEvent::ChangesAccepted { seed, changes });
    }
}

fn has_list(sent: &[SeedList], list: &SeedList) -> bool {
    sent.iter().any(|sent| sent.is_same(list))
}

/// Time for the answer to a request: the seed probes this peer, and then the seeds vote.
fn request_timeout(cx: &Context) -> Duration {
    cx.config.detection.probe_timeout * 2 + REQUEST_MARGIN
}

fn log_unreachable(cx: &mut Context, seed: Addr, error: &OpenError) {
    // A seed that is down or busy is normal. A refusal or an unknown name needs an operator.
    let (severity, what) = match error {
        OpenError::Refused(_) => (Severity::Warn, "seed refused the link"),
        OpenError::Unresolved => (Severity::Warn, "seed not reached"),
        _ => (Severity::Debug, "seed not reached"),
    };
    cx.log_reason(severity, (what, "seed", seed), error.to_string());
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::SmallRng;

    use super::*;
    use crate::proto::machine::config::PeerConfig;
    use crate::proto::message::Welcome;

    fn seed(number: u16) -> Addr {
        ([127, 0, 0, 1], 5000 + number).into()
    }

    /// A peer with three seeds that has sent a message to the first.
    struct Stage {
        cx: Context,
        client: SeedClient,
    }

    impl Stage {
        fn new() -> Self {
            let seeds = [seed(0), seed(1), seed(2)];
            let config = PeerConfig::new(([127, 0, 0, 1], 6000).into(), Network::new("t", seeds));
            let mut cx = Context::new(config, SmallRng::seed_from_u64(1));
            cx.set_now(Time::from_millis(60_000));
            let client = SeedClient::new(&cx.config.network);
            let mut stage = Self { cx, client };
            stage.act(|client, cx| client.send(cx, seed(0), Message::Ping(0)));
            stage
        }

        fn act<T>(&mut self, act: impl FnOnce(&mut SeedClient, &mut Context) -> T) -> T {
            act(&mut self.client, &mut self.cx)
        }

        fn grant(&mut self, number: u16) -> usize {
            let request = SeedRequest::Register(self.cx.own.incarnation());
            self.act(|client, cx| {
                client.request(cx, (seed(number), request));
                client.granted(cx, seed(number), client.last_request);
                client.accepted()
            })
        }
    }

    #[test]
    fn a_seed_that_sends_messages_gets_more_time_for_an_answer() {
        let (mut stage, timeout) = (Stage::new(), Duration::from_secs(3));
        let mut extensions = |sends: bool, times: usize| {
            stage.act(|client, cx| {
                client.request(cx, (seed(0), SeedRequest::Refresh));
            });
            let id = stage.client.last_request;
            let mut count = 0;
            for _ in 0..times {
                stage.cx.set_now(stage.cx.now() + timeout);
                if sends {
                    stage.client.seeds.get_mut(&seed(0)).unwrap().heard = stage.cx.now();
                }
                count += usize::from(stage.client.extend(stage.cx.now(), id, timeout));
            }
            count
        };
        assert_eq!(extensions(false, 1), 0, "it hangs");
        assert_eq!(extensions(true, 10), 3, "but not for ever");
    }

    #[test]
    fn a_quorum_of_distinct_seeds_registers_a_peer() {
        let mut stage = Stage::new();
        stage.client.seeds.get_mut(&seed(0)).unwrap().refusal = Some("known".to_owned());
        assert_eq!((stage.grant(0), stage.grant(0), stage.cx.own.is_registered()), (1, 1, false));
        assert_eq!(stage.client.seeds[&seed(0)].refusal, None);
        assert_eq!(stage.client.missing(&[seed(0), seed(1)], 7), [seed(1)]);
        assert_eq!((stage.grant(1), stage.cx.own.is_registered()), (2, true));
        assert_eq!(stage.grant(2), 2, "it is registered");
        stage.act(|client, cx| client.register_anew(cx));
        assert_eq!((stage.cx.own.is_registered(), stage.client.accepted()), (false, 0));
    }

    #[test]
    fn seeds_are_lost_if_they_never_accepted_this_peer_or_are_away_for_long() {
        let mut stage = Stage::new();
        let now = stage.cx.now();
        assert!(stage.client.are_seeds_lost(now));
        stage.grant(0);
        stage.grant(1);
        let connections_changed = |stage: &mut Stage, at| {
            stage.cx.set_now(at);
            stage.client.connections_changed(&mut stage.cx);
        };
        connections_changed(&mut stage, now);
        connections_changed(&mut stage, now + LOST_AFTER / 2);
        assert!(!stage.client.are_seeds_lost(now + LOST_AFTER / 2), "they may come back");
        assert!(stage.client.are_seeds_lost(now + LOST_AFTER));
        for number in [0, 1] {
            stage.client.seeds.get_mut(&seed(number)).unwrap().conn = Some(number.into());
        }
        connections_changed(&mut stage, now + LOST_AFTER);
        assert!(!stage.client.are_seeds_lost(now + LOST_AFTER * 2), "they have");
    }

    #[test]
    fn messages_wait_for_the_connection_and_a_list_for_its_last_frame() {
        let mut stage = Stage::new();
        let dialled = |stage: &Stage| stage.cx.connections.dials().len();
        stage.act(|client, cx| client.send(cx, seed(0), Message::Ping(1)));
        assert_eq!((dialled(&stage), stage.cx.turn().effects.len()), (1, 1), "one call is enough");
        let from = crate::proto::message::Role::Seed;
        let welcome = Welcome {
            role: from,
            from: seed(0),
            incarnation: 0,
            leaving: false,
            clock: 0,
            identity: None,
        };
        stage.act(|client, cx| {
            client.dial_ended(cx, Remote { conn: 2, addr: seed(0) }, Ok(welcome));
            client.request(cx, (seed(0), SeedRequest::Refresh));
        });
        assert_eq!(stage.cx.turn().effects.len(), 4, "two messages that waited, and the request");
        let id = stage.client.last_request;
        let mut frame = |from, more| {
            let records: Records = Vec::new().into();
            stage.act(|client, cx| {
                client.list_received(cx, (from, id), records, more).unwrap();
                client.requests.get(&id).map(|open| open.frames.len())
            })
        };
        assert_eq!(frame(seed(0), true), Some(1));
        assert_eq!(frame(seed(1), false), Some(1), "it is not the one that was asked");
        assert_eq!(frame(seed(0), false), None, "the list is complete");
    }
}
