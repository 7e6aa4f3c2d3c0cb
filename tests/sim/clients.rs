//! Programs that use locks, the store, messages, requests and tags together (invariant 12).
//!
//! Each program uses only its own peer, and passes no metadata along. It writes a report, and then
//! tells others its key: in a message, a request, a reply or a tag, or by releasing a lock. A
//! receiver reads that key at once.
//!
//! The work of a program is a *job*: a list of steps, each of which is one command to its peer. A
//! step that has an answer waits for it under a token. A receiver has to find the report, unless
//! its delivery is marked as incomplete.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rumormill::internals::proto::base::address::{Addr, Incarnation};
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::kv::request::{ClientRequest, Reply, Request, StoreError};
use rumormill::internals::proto::kv::value::Value;
use rumormill::internals::proto::machine::RequestId;
use rumormill::internals::proto::machine::calls::{CallCommand, CallReply, ReplyTo};
use rumormill::internals::proto::machine::claims::{
    ClaimCommand, ClaimReply, ClaimRequest, ClaimTerm, DataWait, HeldName, LastHolder, Work,
};
use rumormill::internals::proto::machine::commands::{PeerCommand, ToHost};
use rumormill::internals::proto::machine::delivery::{
    Audience, Delivered, DeliveredGossip, Incomplete,
};
use rumormill::internals::proto::membership::tags::TagMap;
use rumormill::internals::proto::message::Gossip;
use rumormill::internals::proto::message::call::CallKind;

use super::check::ProcessId;
use super::node::{Node, NodeId, State};
use super::world::World;
use super::world::unordered;

/// The first token of these clients. Those of all others are lower.
const FIRST_TOKEN: u64 = 1 << 50;
/// The beginning of each report's key.
const REPORT: &str = "report ";
/// The payload of each message without the order.
const ALARM: &str = "alarm";
/// The tag that names a report.
const TAG: &str = "ready";
/// The tag that is set without the order.
const STATE_TAG: &str = "state";
const LEASE: Duration = Duration::from_secs(2);
/// Number of the latest reports of a lock that its next holder reads.
const CHECKED_REPORTS: usize = 3;
/// The longest wait for a name or a reply.
const PATIENCE: Duration = Duration::from_secs(20);
/// The names under which programs count, the most wanted one first.
pub const NAMES: [&str; 3] = ["counter", "second", "third"];

/// The use that a program makes of its report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Use {
    /// It writes the report under a lock, and adds one to a counter.
    Count,
    /// It takes the lock, and writes nothing.
    Look,
    /// It takes the lock and runs nothing, or does without the order.
    Pass,
    /// It names the report in messages.
    Notice,
    /// It names the report in a tag.
    Tag,
    /// It names the report in a request to another program.
    Request,
}

pub const ALL_USES: [Use; 8] =
    [Use::Count, Use::Count, Use::Count, Use::Look, Use::Pass, Use::Notice, Use::Tag, Use::Request];

/// One command of a job.
#[derive(Clone, Debug)]
enum Step {
    /// Without a `DataWait` the claim does without the order.
    Claim(Arc<str>, Option<DataWait>),
    /// The holder reports that it has not begun its work.
    Decline,
    ReadCounter,
    WriteReport,
    WriteCounter,
    Release,
    Publish,
    /// A message without the order.
    Alarm,
    Tag,
    /// A change of another tag, without the order.
    State,
    Call,
    Reply(ReplyTo),
}

impl Step {
    /// Whether the job waits for an answer before its next step.
    fn is_answered(&self) -> bool {
        !matches!(self, Step::Decline | Step::Release | Step::Tag | Step::State | Step::Reply(_))
    }
}

#[derive(Debug)]
struct Job {
    process: ProcessId,
    /// The steps that are not done yet.
    steps: VecDeque<Step>,
    /// The key of its report.
    report: Arc<str>,
    held: Option<HeldName>,
    /// Whether it uses the store through its claim.
    is_fenced: bool,
    /// The value of the counter that it has read.
    count: u64,
}

impl Job {
    /// The command for a request to the store.
    fn store_command(&self, token: u64, request: Request) -> PeerCommand {
        match &self.held {
            Some(held) if self.is_fenced => {
                let fences = vec![held.clone().into()];
                ClientRequest { fences, ..ClientRequest::plain(token, request, None) }.into()
            }
            _ => PeerCommand::store(token, request, None),
        }
    }

    /// The key of the counter, which is the name of the lock that the job holds.
    fn counter(&self) -> Arc<str> {
        self.held.as_ref().map(|held| Arc::clone(&held.name)).unwrap_or_default()
    }
}

/// The job or read that waits for the answer to a token.
#[derive(Debug)]
enum Awaited {
    Job(Job),
    /// A read that has to find its key, because the delivery `why` has named it.
    Report {
        process: ProcessId,
        key: Arc<str>,
        why: String,
    },
}

/// A report that the next holder of a name has to find.
#[derive(Debug)]
struct Owed {
    report: Arc<str>,
    /// Whether its writer has released the name, and no later grant was marked as incomplete.
    is_released: bool,
    /// The members that had it before the claim ended.
    keepers: BTreeMap<ProcessId, Incarnation>,
}

/// The checker's record of a lock.
#[derive(Debug, Default)]
struct Lock {
    /// The fencing token of the last grant, or 0 before the first one.
    token: u64,
    /// The time until which the holder of that grant may work.
    held_until: Time,
    owed: Vec<Owed>,
    /// Number of confirmed steps of its counter.
    count: u64,
    /// Whether a holder has lost the name, or has got an incomplete grant. A step may then count
    /// twice or never.
    is_inexact: bool,
}

impl Lock {
    fn is_held_with(&self, token: u64, now: Time) -> bool {
        self.token == token && now < self.held_until
    }
}

/// The facts that a peer reports just before a grant.
#[derive(Clone, Copy, Default)]
struct NextGrant {
    last_holder: LastHolder,
    is_incomplete: bool,
    valid_until: Time,
}

/// The counter of a process for the changes of tags that it has delivered as incomplete.
#[derive(Default)]
struct IncompleteTags {
    count: u64,
    last_rise: Time,
}

/// The messages of one run of a publisher, as one subscriber gets them.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Stream {
    process: ProcessId,
    /// The time from which the subscriber wants messages.
    since: Time,
    origin: Addr,
    life: Incarnation,
}

/// A reply that its program has not handled yet.
struct PendingReply {
    process: ProcessId,
    reply: ToHost,
    /// Whether the peer held reads back when it gave the reply. A peer that wakes up takes many
    /// turns before its program runs.
    is_starting: bool,
}

/// The programs at all peers, and the records by which their deliveries are checked.
pub struct Clients {
    rng: SmallRng,
    /// Each job draws one of these.
    pub uses: Vec<Use>,
    /// The sizes of reports and notices in bytes.
    pub sizes: Vec<usize>,
    /// Number of names in use.
    pub names: usize,
    /// The longest pause between the starts of two jobs.
    pub pause: Duration,
    /// Number of jobs that are still to start.
    pub jobs_left: u32,
    /// Bytes of all reports and notices.
    pub offered: usize,
    next_job: Time,
    /// The last token that was used.
    tokens: u64,
    inbox: VecDeque<PendingReply>,
    awaited: BTreeMap<u64, Awaited>,
    locks: BTreeMap<Arc<str>, Lock>,
    next_grant: NextGrant,
    /// The start of each process as far as it was seen.
    processes: BTreeMap<ProcessId, Time>,
    incomplete_tags: BTreeMap<ProcessId, IncompleteTags>,
    /// The tags that each process has set.
    tags: BTreeMap<ProcessId, TagMap>,
    /// The last report that each process has seen in the tags of each member.
    shown_tags: BTreeMap<(ProcessId, Addr), Arc<str>>,
    /// The greatest number of an ordered message in each stream. A process has
    /// one subscriber that wants all messages, and one that wants those since its start.
    greatest: BTreeMap<Stream, u64>,
    /// The messages without an order, by their publisher's run and their number.
    alarms: BTreeSet<(Addr, Incarnation, u64)>,
}

impl Clients {
    /// Programs with a hundred jobs of all kinds. Their random choices follow from `number`, and
    /// take none from the world.
    pub fn new(number: u64) -> Self {
        Self {
            rng: SmallRng::seed_from_u64(number ^ 0x6f72_6465),
            uses: ALL_USES.into(),
            sizes: vec![10, 10, 2_000, 20_000, 200_000],
            names: NAMES.len(),
            pause: Duration::from_millis(500),
            jobs_left: 100,
            tokens: FIRST_TOKEN,
            offered: 0,
            next_job: Time::default(),
            inbox: VecDeque::new(),
            awaited: BTreeMap::new(),
            locks: BTreeMap::new(),
            next_grant: NextGrant::default(),
            processes: BTreeMap::new(),
            incomplete_tags: BTreeMap::new(),
            tags: BTreeMap::new(),
            shown_tags: BTreeMap::new(),
            greatest: BTreeMap::new(),
            alarms: BTreeSet::new(),
        }
    }

    /// Clients for a third of the numbers of a random run. Most have few and short reports, which
    /// take a fraction of the time.
    pub fn draw(number: u64) -> Option<Box<Self>> {
        let mut clients = Self::new(number);
        if !number.is_multiple_of(12) {
            clients.sizes = vec![10, 10, 10, 1_000, 10_000];
            clients.jobs_left = 60;
        }
        clients.rng.random_ratio(1, 3).then(|| Box::new(clients))
    }

    /// Whether all jobs have ended.
    pub fn is_done(&self) -> bool {
        self.jobs_left == 0 && self.awaited.is_empty()
    }

    /// The number of confirmed steps under a name.
    pub fn count_of(&self, name: &str) -> u64 {
        self.locks.get(name).map_or(0, |name| name.count)
    }

    /// Queues a reply of a peer for its programs. Returns whether it answers one of their requests,
    /// and so is for them alone.
    pub fn receive(&mut self, node: &Node, process: ProcessId, reply: &ToHost) -> bool {
        let is_starting = node.peer().is_some_and(|peer| peer.replica().is_on_hold());
        self.inbox.push_back(PendingReply { process, reply: reply.clone(), is_starting });

        match reply {
            ToHost::Stored { token, .. }
            | ToHost::Published { token, .. }
            | ToHost::Accepted { request: RequestId(token), .. } => *token >= FIRST_TOKEN,
            _ => false,
        }
    }

    /// Lets a job or a read wait under the next token, and returns that token.
    fn wait_for_answer(&mut self, awaited: Awaited) -> u64 {
        self.tokens += 1;
        self.awaited.insert(self.tokens, awaited);
        self.tokens
    }

    /// Takes the job that waits for this answer, and its step that is done now.
    fn take_job(&mut self, token: u64) -> Option<(Job, Step)> {
        let Awaited::Job(mut job) = self.awaited.remove(&token)? else { return None };
        let step = job.steps.pop_front()?;
        Some((job, step))
    }

    fn has_job_at(&self, id: NodeId) -> bool {
        self.awaited
            .values()
            .any(|awaited| matches!(awaited, Awaited::Job(job) if job.process.node == id))
    }

    fn new_job(&mut self, process: ProcessId, steps: impl Into<VecDeque<Step>>) -> Job {
        self.tokens += 1;
        let report = format!("{REPORT}{}", self.tokens - FIRST_TOKEN).into();
        let is_fenced = self.rng.random_bool(0.2);
        Job { process, steps: steps.into(), report, held: None, is_fenced, count: 0 }
    }

    /// Draws one of the uses, and returns the steps of a job for it.
    fn draw_steps(&mut self, has_seeds: bool) -> Vec<Step> {
        // Most jobs want the first name.
        let rng = &mut self.rng;
        let place = if rng.random_bool(0.7) { 0 } else { rng.random_range(0..self.names) };

        // A claim waits for the last holder's writes as usual, or requires them, or waits only
        // briefly.
        let usual = DataWait::default();
        let data = [usual, usual, usual.required(), usual.at_most(LEASE / 4)].choose(rng).copied();
        let claim = |data| Step::Claim(NAMES[place].into(), data);

        match self.uses.choose(rng).unwrap() {
            Use::Count if has_seeds => {
                vec![
                    claim(data),
                    Step::ReadCounter,
                    Step::WriteReport,
                    Step::WriteCounter,
                    Step::Release,
                ]
            }
            Use::Look if has_seeds => vec![claim(data), Step::ReadCounter, Step::Release],
            Use::Pass if has_seeds && rng.random() => vec![claim(None), Step::Release],
            Use::Pass if has_seeds => vec![claim(data), Step::Decline, Step::Release],
            // A network without seeds has no locks, so those jobs publish instead.
            Use::Count | Use::Look | Use::Pass | Use::Notice => {
                vec![Step::WriteReport, Step::Publish, Step::Alarm, Step::Publish, Step::Publish]
            }
            Use::Tag => vec![Step::WriteReport, Step::Tag, Step::State],
            Use::Request => vec![Step::WriteReport, Step::Call],
        }
    }

    /// Makes the command for a step of a job. A step that calls another program calls the one at
    /// `callee`.
    fn command_for(&mut self, job: &mut Job, step: Step, callee: Addr, now: Time) -> PeerCommand {
        // If the step has an answer, the job will wait under this token.
        let token = self.tokens + 1;
        let report_key = Bytes::from(job.report.to_string());

        match step {
            Step::Claim(name, data) => {
                let request = RequestId(token);
                let claim = ClaimRequest { name, lease: LEASE, wait: PATIENCE };
                ClaimCommand::Claim { request, claim, term: ClaimTerm::Program, data }.into()
            }
            Step::Decline => {
                let held = job.held.clone().unwrap();
                ClaimCommand::Finish { held, work: Work::NotBegun }.into()
            }
            Step::ReadCounter => job.store_command(token, Request::Get(job.counter())),
            Step::WriteReport => {
                let value = Value::new(&"x".repeat(self.draw_size()).into()).unwrap();
                job.store_command(token, Request::put(Arc::clone(&job.report), value))
            }
            Step::WriteCounter => {
                let value = Value::new(&(job.count + 1).into()).unwrap();
                job.store_command(token, Request::put(job.counter(), value))
            }
            Step::Release => {
                let held = job.held.take().unwrap();
                self.note_release(&held, &job.report, now);
                ClaimCommand::Release { name: held.name, token: held.token }.into()
            }
            Step::Publish => {
                let padding = " ".repeat(self.draw_size() / 4);
                let payload = format!("{}.{padding}", job.report).into();
                PeerCommand::Publish { token, payload }
            }
            Step::Alarm => unordered(token, ALARM),
            Step::Tag => PeerCommand::Tag(self.set_tag(job, TAG)),
            Step::State => PeerCommand::TagUnordered(self.set_tag(job, STATE_TAG)),
            Step::Call => {
                let call = CallCommand::Call {
                    request: RequestId(token),
                    to: callee,
                    kind: CallKind::Program,
                    payload: report_key,
                    limit: PATIENCE,
                    is_ordered: true,
                };
                call.into()
            }
            Step::Reply(to) => CallCommand::Reply { to, payload: report_key }.into(),
        }
    }

    /// Records that a holder releases its lock after writing `report`. A release after the end of
    /// the grant does not count.
    fn note_release(&mut self, held: &HeldName, report: &str, now: Time) {
        let lock = self.locks.entry(Arc::clone(&held.name)).or_default();
        if !lock.is_held_with(held.token.0, now) {
            return;
        }

        lock.held_until = now;
        for owed in lock.owed.iter_mut().filter(|owed| *owed.report == *report) {
            owed.is_released = true;
        }
    }

    /// Lets a tag name the report of a job, and returns all tags of its process.
    fn set_tag(&mut self, job: &Job, name: &str) -> TagMap {
        let tags = self.tags.entry(job.process).or_default();
        tags.insert(name.into(), Arc::clone(&job.report));
        tags.clone()
    }

    /// Draws the size of a report or a notice, and counts it as offered.
    fn draw_size(&mut self) -> usize {
        let bytes = *self.sizes.choose(&mut self.rng).unwrap();
        self.offered += bytes;
        bytes
    }
}

/// The programs.
impl World {
    pub fn clients(&mut self) -> &mut Clients {
        self.clients.as_mut().expect("this world has clients")
    }

    /// Lets no further job start.
    pub fn stop_clients(&mut self) {
        if let Some(clients) = &mut self.clients {
            clients.jobs_left = 0;
        }
    }

    /// Lets the programs act. It is called after each event, so they handle a reply in the same
    /// instant in which their peer has given it.
    pub(super) fn run_clients(&mut self) {
        if self.clients.is_none() {
            return;
        }

        while let Some(pending) = self.clients().inbox.pop_front() {
            self.handle_reply(pending);
        }
        self.note_keepers();

        let now = self.now;
        let clients = self.clients();
        if now >= clients.next_job {
            clients.next_job = now + clients.rng.random_range(Duration::ZERO..=clients.pause);
            self.drop_ended_programs();
            let peers = self.peers_up();
            self.start_new_programs(&peers);
            self.start_job(&peers);
        }
    }

    /// Whether a process has not ended yet. It may hang.
    fn runs(&self, process: ProcessId) -> bool {
        let node = &self.nodes[process.node];
        node.life == process.life && node.state != State::Down
    }

    /// Drops the jobs and reads whose processes have ended, because no answer will come.
    fn drop_ended_programs(&mut self) {
        let mut awaited = std::mem::take(&mut self.clients().awaited);
        awaited.retain(|_, awaited| match awaited {
            Awaited::Job(Job { process, .. }) | Awaited::Report { process, .. } => {
                self.runs(*process)
            }
        });
        self.clients().awaited = awaited;
    }

    /// Lets the program at each new process serve requests, and subscribe to the messages from now
    /// on.
    fn start_new_programs(&mut self, peers: &[NodeId]) {
        let now = self.now;
        for &id in peers {
            let process = self.process(id);
            if let Entry::Vacant(place) = self.clients().processes.entry(process) {
                place.insert(now);
                self.command(id, CallCommand::Serve);
                self.command(id, PeerCommand::NewSince(self.nodes[id].clock(now)));
            }
        }
    }

    /// Starts a job at a random one of these peers, unless that peer has one or no job is left.
    fn start_job(&mut self, peers: &[NodeId]) {
        let has_seeds = self.nodes.iter().any(Node::is_seed);
        let clients = self.clients();
        let Some(&id) = peers.choose(&mut clients.rng) else { return };
        if clients.jobs_left == 0 || clients.has_job_at(id) {
            return;
        }

        clients.jobs_left -= 1;
        let steps = clients.draw_steps(has_seeds);
        let process = self.process(id);
        let job = self.clients().new_job(process, steps);
        self.take_step(job);
    }

    /// Sends the command of a job's first step. The job then waits for the answer, or goes on at
    /// once if the step has none. It ends after its last step, or if its process has ended.
    fn take_step(&mut self, mut job: Job) {
        // A peer is drawn for each step, although only a call needs one.
        let id = job.process.node;
        let callee = *self.peers_up().choose(&mut self.clients().rng).unwrap_or(&id);
        let callee = self.nodes[callee].addr;

        let Some(step) = job.steps.front().cloned() else { return };
        let is_answered = step.is_answered();
        let now = self.now;
        let command = self.clients().command_for(&mut job, step, callee, now);
        if !self.runs(job.process) {
            return;
        }

        if is_answered {
            self.clients().wait_for_answer(Awaited::Job(job));
            self.command(id, command);
        } else {
            self.command(id, command);
            job.steps.pop_front();
            self.take_step(job);
        }
    }

    /// Lets a program handle one reply of its peer. An answer continues the job that waits for it.
    /// A delivery that names a report makes the program read that report.
    fn handle_reply(&mut self, pending: PendingReply) {
        let PendingReply { process, reply, is_starting } = pending;
        match reply {
            ToHost::Stored { token, reply } => self.handle_store_answer(process, token, &reply),
            ToHost::Published { token, .. }
            | ToHost::Accepted { request: RequestId(token), .. } => {
                if let Some((job, _)) = self.clients().take_job(token) {
                    self.take_step(job);
                }
            }
            ToHost::Delivered(delivered) => self.check_message(process, &delivered),
            ToHost::Member(diff) if diff.before.tags != diff.after.tags => {
                self.check_tags(process, diff.address, &diff.after.tags, is_starting);
            }
            // The called program replies with a report of its own.
            ToHost::Call(CallReply::Called { reply_to, payload, is_incomplete, .. }) => {
                self.expect_report(process, &payload, is_incomplete, "a request");
                let job =
                    self.clients().new_job(process, [Step::WriteReport, Step::Reply(reply_to)]);
                self.take_step(job);
            }
            // A call is the last step of its job.
            ToHost::Call(CallReply::Ended { request, result, is_incomplete }) => {
                let was_awaited = self.clients().take_job(request.0).is_some();
                if was_awaited && let Ok(payload) = result {
                    self.expect_report(process, &payload, is_incomplete, "a reply");
                }
            }
            ToHost::Claim(reply) => self.handle_claim_reply(process, reply),
            _ => {}
        }
    }

    /// Handles a peer's reply about a lock. A grant comes as three replies: its time and its last
    /// holder are noted, and then the result of the claim continues the job.
    fn handle_claim_reply(&mut self, process: ProcessId, reply: ClaimReply) {
        match reply {
            // This precedes a grant, or reports a renewal of the present one.
            ClaimReply::Valid { name, token, until } => {
                let until = self.nodes[process.node].world_time(until);
                let clients = self.clients();
                clients.next_grant.valid_until = until;
                if let Some(lock) = clients.locks.get_mut(&name)
                    && lock.token == token.0
                {
                    lock.held_until = until;
                }
            }
            ClaimReply::Inherited { last_holder, is_incomplete, .. } => {
                let next_grant = &mut self.clients().next_grant;
                next_grant.last_holder = last_holder;
                next_grant.is_incomplete = is_incomplete;
            }
            ClaimReply::Claimed { request, result } => {
                // A job whose claim has failed ends here.
                let Some((mut job, Step::Claim(name, _))) = self.clients().take_job(request.0)
                else {
                    return;
                };
                let Ok(token) = result else { return };

                let is_reader = matches!(job.steps.front(), Some(Step::ReadCounter));
                self.check_grant(process, &name, token.0, is_reader);
                job.held = Some(HeldName { name, token });
                self.take_step(job);
            }
            _ => {}
        }
    }

    /// Handles an answer of the store: to the read of a report, which has to be found, or to a step
    /// of a job.
    fn handle_store_answer(&mut self, process: ProcessId, token: u64, reply: &Reply) {
        if let Some(Awaited::Report { key, why, .. }) = self.clients().awaited.get(&token) {
            let violation = format!("does not find {key} after {why}");
            self.clients().awaited.remove(&token);
            self.tally.one("reports read");
            if matches!(reply, Err(StoreError::NotFound(_))) {
                self.break_order(process, violation);
            }
            return;
        }

        // A job without a lock ends at an error.
        let Some((mut job, step)) = self.clients().take_job(token) else { return };
        if job.held.is_some() {
            self.check_answer_under_lock(process, &mut job, &step, reply);
        } else if reply.is_err() {
            return;
        }
        self.take_step(job);
    }
}

/// The promises.
impl World {
    /// Reports a violation of invariant 12 at a process.
    fn break_order(&mut self, process: ProcessId, what: String) {
        if let Some(checks) = &mut self.checks {
            checks.violate(12, self.nodes[process.node].addr, what);
        }
    }

    /// Reads the report that a delivery names. It has to be there, unless the delivery is marked as
    /// incomplete. `why` describes the delivery for a violation.
    fn expect_report(
        &mut self,
        process: ProcessId,
        payload: &[u8],
        is_incomplete: bool,
        why: &str,
    ) {
        // A notice has padding after a full stop. Payloads of other programs name no report.
        let key = payload.split(|byte| *byte == b'.').next().unwrap_or_default();
        if !key.starts_with(REPORT.as_bytes()) || !self.runs(process) {
            return;
        }
        if is_incomplete {
            return self.tally.one("incomplete deliveries");
        }

        let key: Arc<str> = String::from_utf8_lossy(key).into();
        let read = Awaited::Report { process, key: Arc::clone(&key), why: why.to_owned() };
        let token = self.clients().wait_for_answer(read);
        self.command(process.node, PeerCommand::store(token, Request::Get(key), None));
    }

    /// Checks a change of a member's tags that a process was given. If they name a new report, the
    /// process has to find it.
    fn check_tags(&mut self, process: ProcessId, member: Addr, tags: &TagMap, is_starting: bool) {
        // Tags have no mark. They count as incomplete if the peer's counter of such tags has risen
        // in this instant.
        let peer = self.nodes[process.node].peer();
        let counters = peer.into_iter().flat_map(|peer| peer.incomplete_deliveries());
        let count = counters.filter(|(kind, _)| *kind == "tags").map(|(_, count)| count).sum();
        let now = self.now;
        let noted = self.clients().incomplete_tags.entry(process).or_default();
        if noted.count < count {
            *noted = IncompleteTags { count, last_rise: now };
        }
        let is_marked = count > 0 && noted.last_rise == now;

        // The first tags of a starting peer do not wait. A read waits instead, but only for a
        // limited time.
        let is_incomplete = is_starting || is_marked;

        let Some(report) = tags.get(TAG) else { return };
        let last_shown = self.clients().shown_tags.insert((process, member), Arc::clone(report));
        if last_shown.as_ref() != Some(report) {
            self.expect_report(process, report.as_bytes(), is_incomplete, "a tag");
        }
    }

    /// Checks a message that a process was given. Unless the message is marked, the process has to
    /// find the report that it names, and it has to follow the last message of its publisher.
    fn check_message(&mut self, process: ProcessId, delivered: &Delivered) {
        let DeliveredGossip { id, gossip, .. } = &delivered.message;
        let is_marked = delivered.message.incomplete.is_some();

        // A message that is only out of turn has its writes.
        let lacks_writes = delivered.message.incomplete == Some(Incomplete::Writes);
        self.expect_report(process, &gossip.payload, lacks_writes, "a message");

        // An alarm has no order. But after a link of an earlier version it is ordered like any
        // other message, and its mark reports the gap.
        if gossip.payload == ALARM {
            self.clients().alarms.insert((gossip.origin, gossip.life, gossip.number));
            if !is_marked {
                return;
            }
        }

        // A process is not owed the messages from before its start.
        let started = self.clients().processes.get(&process).copied().unwrap_or(self.now);
        let publication = self.checks.as_ref().and_then(|checks| checks.published.get(id));
        let is_owed = publication.is_some_and(|publication| started < publication.at);

        // One subscriber wants all messages, and the other one those since the start.
        for since in [Audience::WITH_HISTORY, self.nodes[process.node].clock(started)] {
            let is_wanted = since == Audience::WITH_HISTORY || is_owed;
            if !delivered.audience.has(since) || !is_wanted {
                continue;
            }

            let Gossip { origin, life, number, .. } = *gossip;
            let clients = self.clients();
            let greatest =
                clients.greatest.entry(Stream { process, since, origin, life }).or_default();
            let before = *greatest;
            *greatest = number.max(before);

            // Only alarms may lie between two messages. The first message of a stream may have any
            // number.
            let is_next = before < number
                && (before + 1..number)
                    .all(|skipped| clients.alarms.contains(&(origin, life, skipped)));
            if is_owed && !is_marked && before > 0 && !is_next {
                self.break_order(
                    process,
                    format!("gets message {number} of {origin} after {before}"),
                );
            }
        }
    }

    /// Checks and records the store's answer to a step of a job that has got a lock. The counter
    /// that a holder reads has to equal the number of confirmed steps.
    fn check_answer_under_lock(
        &mut self,
        process: ProcessId,
        job: &mut Job,
        step: &Step,
        reply: &Reply,
    ) {
        let Some(held) = &job.held else { return };
        let now = self.now;
        let incarnation = self.nodes[process.node].incarnation().unwrap_or(0);
        let lock = self.clients().locks.entry(Arc::clone(&held.name)).or_default();

        // A job that has lost its lock goes on, so the counter is no longer exact.
        if !lock.is_held_with(held.token.0, now) {
            lock.is_inexact = true;
            return;
        }

        match (step, reply) {
            (Step::ReadCounter, Ok(_) | Err(StoreError::NotFound(_))) => {
                let versions = reply.iter().flat_map(|done| &done.versions);
                job.count =
                    versions.filter_map(|version| version.value.json().as_u64()).max().unwrap_or(0);
                if !lock.is_inexact && job.count != lock.count {
                    let what =
                        format!("reads {} under the lock after {} steps", job.count, lock.count);
                    self.break_order(process, what);
                }
            }
            (Step::WriteReport, Ok(_)) => {
                let keepers = [(process, incarnation)].into();
                lock.owed.push(Owed {
                    report: Arc::clone(&job.report),
                    is_released: false,
                    keepers,
                });
            }
            (Step::WriteCounter, Ok(_)) => lock.count += 1,
            // After an error the job only releases its lock.
            (_, Err(_)) => {
                lock.is_inexact = true;
                job.steps = [Step::Release].into();
            }
            (_, Ok(_)) => {}
        }
    }

    /// Records the grant of a lock to a process, and lets the new holder read the reports that
    /// earlier holders owe it. `is_reader` is true if the holder goes on to its work in the store.
    /// Any other holder reads nothing.
    fn check_grant(&mut self, process: ProcessId, name: &Arc<str>, token: u64, is_reader: bool) {
        let NextGrant { last_holder, is_incomplete, valid_until } = self.clients().next_grant;
        // Only a holder that goes on to its work can give writes up.
        let is_incomplete = is_incomplete && is_reader;
        // Once a seed has lost its disk, the checker does not rely on a reported release.
        let follows_release =
            last_holder == LastHolder::Released && self.tally.get("disks lost") == 0;

        let kind = if last_holder == LastHolder::Lost { "grants after a loss" } else { "grants" };
        self.tally.one(kind);
        self.tally.add("incomplete grants", is_incomplete.into());

        let mut lock = self.clients().locks.remove(name).unwrap_or_default();
        let had_holder = lock.token > 0;
        lock.is_inexact |= is_incomplete || had_holder && !follows_release;
        lock.token = token;
        lock.held_until = valid_until;

        let mut still_owed = Vec::new();
        for mut owed in lock.owed {
            // A report is owed if releases have passed it on, or while a member has it.
            let is_passed_on = owed.is_released && follows_release;
            if !is_passed_on && !self.has_living_keeper(&owed, process) {
                continue;
            }

            if is_reader {
                let why = format!("a grant of {name} with the last holder {last_holder:?}");
                self.expect_report(process, owed.report.as_bytes(), is_incomplete, &why);
            }

            // A holder that accepts the mark gives up the writes of lost holders.
            if is_incomplete && !is_passed_on {
                continue;
            }

            // It passes on what it has got, and otherwise what a running writer still has.
            owed.is_released = is_passed_on && !is_incomplete;
            still_owed.push(owed);
        }

        lock.owed = still_owed.split_off(still_owed.len().saturating_sub(CHECKED_REPORTS));
        self.clients().locks.insert(Arc::clone(name), lock);
    }

    /// Whether a process that had this report still runs, and is a member in the same incarnation
    /// for the new `holder`.
    fn has_living_keeper(&self, owed: &Owed, holder: ProcessId) -> bool {
        let Some(peer) = self.nodes[holder.node].peer() else { return false };
        owed.keepers.iter().any(|(keeper, incarnation)| {
            let record = peer.members().alive(&self.nodes[keeper.node].addr);
            self.runs(*keeper) && record.is_some_and(|record| record.incarnation == *incarnation)
        })
    }

    /// Notes which members get the report of a holder while it may still work.
    fn note_keepers(&mut self) {
        let Some(clients) = &mut self.clients else { return };
        let held = clients.locks.values_mut().filter(|lock| self.now < lock.held_until);
        for owed in held.filter_map(|lock| lock.owed.last_mut()).filter(|owed| !owed.is_released) {
            for (id, node) in self.nodes.iter().enumerate() {
                if let Some(peer) = node.peer()
                    && !peer.replica().store().get(&owed.report).is_empty()
                {
                    let process = ProcessId { node: id, life: node.life };
                    owed.keepers.entry(process).or_insert(peer.incarnation());
                }
            }
        }
    }
}
