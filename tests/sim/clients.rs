//! Programs that use locks, the store, messages, requests and tags together (invariant 12).
//!
//! Each program uses only its own peer, and passes no metadata along. It writes a report, and then
//! tells others its key: in a message, a request, a reply or a tag, or by releasing a lock. A
//! receiver reads that key at once.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rumormill::proto::base::address::{Addr, Incarnation};
use rumormill::proto::base::sorted::{SortedMap, SortedSet};
use rumormill::proto::base::time::Time;
use rumormill::proto::kv::request::{Reply, Request, StoreError};
use rumormill::proto::kv::value::Value;
use rumormill::proto::machine::RequestId;
use rumormill::proto::machine::calls::{CallCommand, CallReply, ReplyTo};
use rumormill::proto::machine::claims::{
    ClaimCommand, ClaimReply, ClaimRequest, ClaimTerm, DataWait, HeldName, LastHolder, Work,
};
use rumormill::proto::machine::commands::{PeerCommand, ToHost, ToPeerMachine};
use rumormill::proto::machine::delivery::{Audience, Delivered, Delivery, Incomplete};
use rumormill::proto::membership::tags::TagMap;
use rumormill::proto::message::call::CallKind;

use super::check::ProcessId;
use super::node::{Node, State};
use super::world::World;

/// The first token of these clients. Those of all others are lower.
const FIRST_TOKEN: u64 = 1 << 50;
/// The beginning of each report's key.
const REPORT: &str = "report ";
const ALARM: &str = "alarm";
const TAG: &str = "ready";
const STATE_TAG: &str = "state";
const LEASE: Duration = Duration::from_secs(2);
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
    Notice,
    Tag,
    Request,
}

pub const ALL_USES: [Use; 8] =
    [Use::Count, Use::Count, Use::Count, Use::Look, Use::Pass, Use::Notice, Use::Tag, Use::Request];

#[derive(Clone, Debug)]
enum Step {
    Claim(Arc<str>, Option<DataWait>),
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

#[derive(Debug)]
struct Job {
    process: ProcessId,
    steps: VecDeque<Step>,
    report: Arc<str>,
    held: Option<HeldName>,
    /// Whether it uses the store through its claim.
    is_fenced: bool,
    count: u64,
}

/// The job or read that waits for the answer to a token.
#[derive(Debug)]
enum Awaited {
    Job(Job),
    /// A read that has to find its key, for this reason.
    Report(ProcessId, Arc<str>, String),
}

/// A report that the next holder of a name has to find.
#[derive(Debug)]
struct Owed {
    report: Arc<str>,
    /// Whether its writer has released the name, and no later holder was told that data is missing.
    is_released: bool,
    /// The members that had it before the claim ended.
    keepers: SortedMap<ProcessId, Incarnation>,
}

#[derive(Debug, Default)]
struct Name {
    /// The token of the last grant, and the time until which its holder may work.
    holder: (u64, Time),
    owed: Vec<Owed>,
    /// Number of confirmed steps of its counter.
    count: u64,
    /// Whether a holder has lost the name, or was told that data is missing. A step may then count
    /// twice or never.
    is_inexact: bool,
}

/// A reply that its program has not handled yet.
struct Heard {
    process: ProcessId,
    reply: ToHost,
    /// Whether the peer held reads back when it gave the reply. A peer that wakes up takes many
    /// turns before its program runs.
    is_starting: bool,
}

pub struct Clients {
    rng: SmallRng,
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
    tokens: u64,
    inbox: VecDeque<Heard>,
    awaited: SortedMap<u64, Awaited>,
    locks: SortedMap<Arc<str>, Name>,
    /// The last holder and the mark of the next grant. The peer reports them and `valid_until` just
    /// before it.
    inherited: (LastHolder, bool),
    valid_until: Time,
    /// The start of each process as far as it was seen.
    processes: SortedMap<ProcessId, Time>,
    /// The number of incomplete tags at each process, and when it last rose.
    incomplete_tags: SortedMap<ProcessId, (u64, Time)>,
    /// The tags that each process has set.
    tags: SortedMap<ProcessId, TagMap>,
    /// The last report that each process has seen in the tags of each member.
    shown_tags: SortedMap<(ProcessId, Addr), Arc<str>>,
    /// The greatest number of an ordered message that each subscriber has got of each publisher's
    /// run. A process has one subscriber that wants all messages, and one that wants those since
    /// its start.
    greatest: SortedMap<(ProcessId, Time, Addr, Incarnation), u64>,
    /// The messages without an order, by their publisher's run and their number.
    alarms: SortedSet<(Addr, Incarnation, u64)>,
}

impl Clients {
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
            awaited: SortedMap::new(),
            locks: SortedMap::new(),
            inherited: (LastHolder::Unknown, false),
            valid_until: Time::default(),
            processes: SortedMap::new(),
            incomplete_tags: SortedMap::new(),
            tags: SortedMap::new(),
            shown_tags: SortedMap::new(),
            greatest: SortedMap::new(),
            alarms: SortedSet::new(),
        }
    }

    /// Clients for a third of the numbers of a random run. Most have few and short reports, which
    /// take a fraction of the time.
    pub fn draw(number: u64) -> Option<Box<Self>> {
        let mut clients = Self::new(number);
        if !number.is_multiple_of(12) {
            (clients.sizes, clients.jobs_left) = (vec![10, 10, 10, 1_000, 10_000], 60);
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

    /// Takes a reply of a peer. Returns whether it is for these clients alone.
    pub fn hear(&mut self, node: &Node, process: ProcessId, reply: &ToHost) -> bool {
        let is_starting = node.peer().is_some_and(|peer| peer.replica().is_on_hold());
        self.inbox.push_back(Heard { process, reply: reply.clone(), is_starting });
        matches!(reply, ToHost::Stored { token, .. } | ToHost::Published { token, .. } if *token >= FIRST_TOKEN)
    }

    fn token(&mut self, awaited: Awaited) -> u64 {
        self.tokens += 1;
        self.awaited.insert(self.tokens, awaited);
        self.tokens
    }

    fn job(&mut self, process: ProcessId, steps: impl Into<VecDeque<Step>>) -> Job {
        self.tokens += 1;
        let report = format!("{REPORT}{}", self.tokens - FIRST_TOKEN).into();
        Job {
            process,
            steps: steps.into(),
            report,
            held: None,
            is_fenced: self.rng.random_bool(0.2),
            count: 0,
        }
    }

    /// Lets a tag name the report of a job, and returns all tags of its process.
    fn set_tag(&mut self, job: &Job, name: &str) -> TagMap {
        let tags = self.tags.entry(job.process).or_default();
        tags.insert(name.into(), Arc::clone(&job.report));
        tags.clone()
    }

    fn size(&mut self) -> usize {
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
        self.clients.iter_mut().for_each(|clients| clients.jobs_left = 0);
    }

    /// Lets the programs act, in the same instant in which their peers have told them something.
    pub(super) fn run_clients(&mut self) {
        if self.clients.is_none() {
            return;
        }
        while let Some(heard) = self.clients().inbox.pop_front() {
            self.tell_client(heard);
        }
        self.note_keepers();
        let now = self.now;
        if now >= self.clients().next_job {
            let clients = self.clients();
            clients.next_job = now + clients.rng.random_range(Duration::ZERO..=clients.pause);
            self.start_job();
        }
    }

    fn runs(&self, ProcessId { node: id, life }: ProcessId) -> bool {
        self.nodes[id].life == life && self.nodes[id].state != State::Down
    }

    fn start_job(&mut self) {
        let (now, peers) = (self.now, self.peers_up());
        let mut awaited = std::mem::take(&mut self.clients().awaited);
        awaited.retain(|_, awaited| match awaited {
            Awaited::Job(Job { process, .. }) | Awaited::Report(process, ..) => self.runs(*process),
        });
        self.clients().awaited = awaited;
        for id in &peers {
            let process = self.process(*id);
            if !self.clients().processes.contains_key(&process) {
                self.clients().processes.insert(process, now);
                self.command(*id, CallCommand::Serve);
                self.command(*id, ToPeerMachine::NewSince(self.nodes[*id].clock(now)));
            }
        }
        let has_seeds = self.nodes.iter().any(|node| node.is_seed());
        let clients = self.clients();
        let Some(&id) = peers.choose(&mut clients.rng) else { return };
        let is_busy = clients
            .awaited
            .values()
            .any(|it| matches!(it, Awaited::Job(job) if job.process.node == id));
        if clients.jobs_left == 0 || is_busy {
            return;
        }
        clients.jobs_left -= 1;
        let place = if clients.rng.random_bool(0.7) {
            0
        } else {
            clients.rng.random_range(0..clients.names)
        };
        let (usual, rng) = (DataWait::default(), &mut clients.rng);
        let data = [usual, usual, usual.required(), usual.at_most(LEASE / 4)].choose(rng).copied();
        let claim = |data| Step::Claim(NAMES[place].into(), data);
        let steps = match clients.uses.choose(rng).unwrap() {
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
            Use::Count | Use::Look | Use::Pass | Use::Notice => {
                vec![Step::WriteReport, Step::Publish, Step::Alarm, Step::Publish, Step::Publish]
            }
            Use::Tag => vec![Step::WriteReport, Step::Tag, Step::State],
            Use::Request => vec![Step::WriteReport, Step::Call],
        };
        let process = self.process(id);
        let job = self.clients().job(process, steps);
        self.take_step(job);
    }

    /// Sends the command of a job's first step.
    fn take_step(&mut self, mut job: Job) {
        let (id, members) = (job.process.node, self.peers_up());
        let other = *members.choose(&mut self.clients().rng).unwrap_or(&id);
        let (to, clients) = (self.nodes[other].addr, self.clients.as_mut().unwrap());
        let Some(step) = job.steps.front().cloned() else { return };
        let (token, key) = (clients.tokens + 1, Bytes::from(job.report.to_string()));
        let store = |request| match job.held.clone().filter(|_| job.is_fenced) {
            Some(held) => {
                ToPeerMachine::StoreAsHolder { held: vec![held], token, request, seen: None }
            }
            None => PeerCommand::Store { token, request, seen: None }.into(),
        };
        let name = job.held.as_ref().map(|held| Arc::clone(&held.name)).unwrap_or_default();
        let (command, is_answered): (ToPeerMachine, _) = match step {
            Step::Claim(name, data) => {
                let claim = ClaimRequest { name, lease: LEASE, wait: PATIENCE };
                (
                    ClaimCommand::Claim {
                        request: RequestId(token),
                        claim,
                        term: ClaimTerm::Program,
                        data,
                    }
                    .into(),
                    true,
                )
            }
            Step::Decline => {
                let held = job.held.clone().unwrap();
                (ClaimCommand::Finish { held, work: Work::NotBegun }.into(), false)
            }
            Step::ReadCounter => (store(Request::Get(name)), true),
            Step::WriteReport => {
                let value = Value::new(&"x".repeat(clients.size()).into()).unwrap();
                (store(Request::put(Arc::clone(&job.report), value)), true)
            }
            Step::WriteCounter => {
                (store(Request::put(name, Value::new(&(job.count + 1).into()).unwrap())), true)
            }
            Step::Release => {
                let HeldName { name, token } = job.held.take().unwrap();
                let lock = clients.locks.entry(Arc::clone(&name)).or_default();
                if lock.holder.0 == token.0 && self.now < lock.holder.1 {
                    lock.holder.1 = self.now;
                    lock.owed
                        .iter_mut()
                        .filter(|owed| owed.report == job.report)
                        .for_each(|owed| owed.is_released = true);
                }
                (ClaimCommand::Release { name, token }.into(), false)
            }
            Step::Publish => {
                let payload = format!("{}.{}", job.report, " ".repeat(clients.size() / 4)).into();
                (PeerCommand::Publish { token, payload }.into(), true)
            }
            Step::Alarm => (ToPeerMachine::PublishUnordered { token, payload: ALARM.into() }, true),
            Step::Tag => (PeerCommand::Tag(clients.set_tag(&job, TAG)).into(), false),
            Step::State => (ToPeerMachine::TagUnordered(clients.set_tag(&job, STATE_TAG)), false),
            Step::Call => {
                let (request, kind) = (RequestId(token), CallKind::Program);
                (
                    CallCommand::Call {
                        request,
                        to,
                        kind,
                        payload: key,
                        limit: PATIENCE,
                        is_ordered: true,
                    }
                    .into(),
                    true,
                )
            }
            Step::Reply(to) => (CallCommand::Reply { to, payload: key }.into(), false),
        };
        if !self.runs(job.process) {
            return;
        }
        if is_answered {
            self.clients().token(Awaited::Job(job));
            self.command(id, command);
        } else {
            self.command(id, command);
            job.steps.pop_front();
            self.take_step(job);
        }
    }

    /// The job that waits for an answer, and its step that is done now.
    fn job_of(&mut self, token: u64) -> Option<(Job, Step)> {
        let Awaited::Job(mut job) = self.clients().awaited.remove(&token)? else { return None };
        let step = job.steps.pop_front()?;
        Some((job, step))
    }

    fn tell_client(&mut self, Heard { process, reply, is_starting }: Heard) {
        match reply {
            ToHost::Stored { token, reply } => self.stored(process, token, &reply),
            ToHost::Published { token, .. } => {
                if let Some((job, _)) = self.job_of(token) {
                    self.take_step(job);
                }
            }
            ToHost::Delivered(delivered) => self.delivered(process, &delivered),
            ToHost::Member(diff) if diff.before.tags != diff.after.tags => {
                let (member, tags) = (diff.address, &diff.after.tags);
                // Tags have no mark but the counter.
                let marks = self.nodes[process.node]
                    .peer()
                    .into_iter()
                    .flat_map(|peer| peer.incomplete_deliveries());
                let marks = marks.filter(|(kind, _)| *kind == "tags").map(|(_, count)| count).sum();
                let now = self.now;
                let (known, rose) = self.clients().incomplete_tags.entry(process).or_default();
                if *known < marks {
                    (*known, *rose) = (marks, now);
                }
                // The first tags of a starting peer do not wait. A read waits instead, but only for
                // a limited time.
                let is_incomplete = is_starting || marks > 0 && *rose == now;
                let shown = &mut self.clients().shown_tags;
                if let Some(report) = tags.get(TAG)
                    && shown.insert((process, member), Arc::clone(report)).as_ref() != Some(report)
                {
                    self.expect(process, report.as_bytes(), is_incomplete, "a tag");
                }
            }
            ToHost::Call(CallReply::Called { reply_to, payload, is_incomplete, .. }) => {
                self.expect(process, &payload, is_incomplete, "a request");
                let job = self.clients().job(process, [Step::WriteReport, Step::Reply(reply_to)]);
                self.take_step(job);
            }
            ToHost::Call(CallReply::Ended { request, result, is_incomplete }) => {
                if let (Some(_), Ok(payload)) = (self.job_of(request.0), result) {
                    self.expect(process, &payload, is_incomplete, "a reply");
                }
            }
            ToHost::Claim(reply) => self.claim_changed(process, reply),
            _ => {}
        }
    }

    fn claim_changed(&mut self, process: ProcessId, reply: ClaimReply) {
        match reply {
            ClaimReply::Valid { name, token, until } => {
                let until = self.nodes[process.node].world_time(until);
                let clients = self.clients();
                clients.valid_until = until;
                if let Some(lock) = clients.locks.get_mut(&name).filter(|it| it.holder.0 == token.0)
                {
                    lock.holder.1 = until;
                }
            }
            ClaimReply::Inherited { last_holder, is_incomplete, .. } => {
                self.clients().inherited = (last_holder, is_incomplete);
            }
            ClaimReply::Claimed { request, result } => {
                if let (Some((mut job, Step::Claim(name, _))), Ok(token)) =
                    (self.job_of(request.0), result)
                {
                    let is_reader = matches!(job.steps.front(), Some(Step::ReadCounter));
                    self.granted(process, &name, token.0, is_reader);
                    job.held = Some(HeldName { name, token });
                    self.take_step(job);
                }
            }
            _ => {}
        }
    }

    fn stored(&mut self, process: ProcessId, token: u64, reply: &Reply) {
        if let Some(Awaited::Report(_, key, why)) = self.clients().awaited.get(&token) {
            let words = format!("does not find {key} after {why}");
            self.clients().awaited.remove(&token);
            self.tally.one("reports read");
            if matches!(reply, Err(StoreError::NotFound(_))) {
                self.break_order(process, words);
            }
            return;
        }
        let Some((mut job, step)) = self.job_of(token) else { return };
        let (now, incarnation) = (self.now, self.nodes[process.node].incarnation().unwrap_or(0));
        let locks = &mut self.clients().locks;
        let lock = job
            .held
            .as_ref()
            .map(|held| (held.token.0, locks.entry(Arc::clone(&held.name)).or_default()));
        let mut wrong = None;
        match (step, reply, lock) {
            (_, _, Some((token, lock))) if lock.holder.0 != token || lock.holder.1 <= now => {
                lock.is_inexact = true
            }
            (Step::ReadCounter, Ok(_) | Err(StoreError::NotFound(_)), Some((_, lock))) => {
                let versions = reply.iter().flat_map(|done| &done.versions);
                job.count = versions.filter_map(|it| it.value.json().as_u64()).max().unwrap_or(0);
                if !lock.is_inexact && job.count != lock.count {
                    wrong = Some(format!(
                        "reads {} under the lock after {} steps",
                        job.count, lock.count
                    ));
                }
            }
            (Step::WriteReport, Ok(_), Some((_, lock))) => {
                let keepers = [(process, incarnation)].into();
                lock.owed.push(Owed {
                    report: Arc::clone(&job.report),
                    is_released: false,
                    keepers,
                });
            }
            (Step::WriteCounter, Ok(_), Some((_, lock))) => lock.count += 1,
            (_, Err(_), Some((_, lock))) => {
                lock.is_inexact = true;
                job.steps = [Step::Release].into();
            }
            (_, Err(_), None) => return,
            (_, Ok(_), _) => {}
        }
        wrong.into_iter().for_each(|words| self.break_order(process, words));
        self.take_step(job);
    }
}

/// The promises.
impl World {
    fn break_order(&mut self, ProcessId { node: id, .. }: ProcessId, what: String) {
        // Links of earlier versions carry no pasts.
        if let Some(checks) =
            self.checks.as_mut().filter(|checks| !checks.stores.has_earlier_releases)
        {
            checks.violate(12, self.nodes[id].addr, what);
        }
    }

    /// Reads the report that a delivery names. It has to be there, unless the delivery has the
    /// mark.
    fn expect(&mut self, process: ProcessId, named: &[u8], is_incomplete: bool, why: &str) {
        let key = named
            .split(|byte| *byte == b'.')
            .next()
            .filter(|key| key.starts_with(REPORT.as_bytes()));
        let Some(key) = key.map(String::from_utf8_lossy).filter(|_| self.runs(process)) else {
            return;
        };
        if is_incomplete {
            return self.tally.one("incomplete deliveries");
        }
        let token =
            self.clients().token(Awaited::Report(process, key.as_ref().into(), why.to_owned()));
        self.command(
            process.node,
            PeerCommand::Store { token, request: Request::Get(key.into()), seen: None },
        );
    }

    fn delivered(&mut self, process: ProcessId, delivered: &Delivered) {
        let Delivery { id, gossip, .. } = &delivered.message;
        // A message that is only out of turn has its writes.
        let lacks_writes = delivered.mark == Some(Incomplete::Writes);
        self.expect(process, &gossip.payload, lacks_writes, "a message");
        let (origin, life, number) = (gossip.origin, gossip.life, gossip.number);
        if gossip.payload == ALARM {
            self.clients().alarms.insert((origin, life, number));
            // After a link of an earlier version, an alarm is ordered like any other message. Its
            // mark reports the gap.
            if delivered.mark.is_none() {
                return;
            }
        }
        let published =
            self.checks.as_ref().and_then(|checks| checks.published.get(id)).map(|it| it.at);
        let started = self.clients().processes.get(&process).copied().unwrap_or(self.now);
        // A process is not owed the messages from before its start.
        let is_owed = Some(started) < published;
        for began in [Audience::WITH_HISTORY, self.nodes[process.node].clock(started)] {
            if !delivered.audience.has(began) || began != Audience::WITH_HISTORY && !is_owed {
                continue;
            }
            let clients = self.clients();
            let greatest = clients.greatest.entry((process, began, origin, life)).or_default();
            let before = std::mem::replace(greatest, number.max(*greatest));
            let is_alarm = |number| clients.alarms.contains(&(origin, life, number));
            let is_next = before < number && (before + 1..number).all(is_alarm);
            if delivered.mark.is_none() && before > 0 && is_owed && !is_next {
                self.break_order(
                    process,
                    format!("gets message {number} of {origin} after {before}"),
                );
            }
        }
    }

    fn granted(&mut self, process: ProcessId, name: &Arc<str>, token: u64, is_reader: bool) {
        let ((last_holder, is_incomplete), until) =
            (self.clients().inherited, self.clients().valid_until);
        let mut lock = self.clients().locks.remove(name).unwrap_or_default();
        // Only a holder that goes on to its work can give writes up.
        let is_incomplete = is_incomplete && is_reader;
        let is_released = last_holder == LastHolder::Released && self.tally.get("disks lost") == 0;
        self.tally.one(if last_holder == LastHolder::Lost {
            "grants after a loss"
        } else {
            "grants"
        });
        self.tally.add("incomplete grants", is_incomplete.into());
        lock.is_inexact |= is_incomplete || lock.holder.0 > 0 && !is_released;
        lock.holder = (token, until);
        let mut kept = Vec::new();
        for mut owed in lock.owed {
            let is_living = |(keeper, incarnation): (&ProcessId, &Incarnation)| {
                let record = self.nodes[process.node]
                    .peer()
                    .and_then(|peer| peer.members().alive(&self.nodes[keeper.node].addr));
                self.runs(*keeper)
                    && record.is_some_and(|record| record.incarnation == *incarnation)
            };
            if !(owed.is_released && is_released || owed.keepers.iter().any(is_living)) {
                continue;
            }
            let why = format!("a grant of {name} with the last holder {last_holder:?}");
            if is_reader {
                self.expect(process, owed.report.as_bytes(), is_incomplete, &why);
            }
            // A holder that accepts the mark gives up the writes of lost holders.
            if is_incomplete && !(owed.is_released && is_released) {
                continue;
            }
            // It passes on what it has got, and otherwise what a running writer still has.
            owed.is_released &= !is_incomplete && is_released;
            kept.push(owed);
        }
        lock.owed = kept.split_off(kept.len().saturating_sub(3));
        self.clients().locks.insert(Arc::clone(name), lock);
    }

    /// Notes which members get the report of a holder while it may still work.
    fn note_keepers(&mut self) {
        let Some(clients) = &mut self.clients else { return };
        let held = clients.locks.values_mut().filter(|lock| self.now < lock.holder.1);
        for owed in held.filter_map(|lock| lock.owed.last_mut()).filter(|owed| !owed.is_released) {
            for (id, node) in self.nodes.iter().enumerate() {
                if let Some(peer) =
                    node.peer().filter(|peer| !peer.replica().store().get(&owed.report).is_empty())
                {
                    owed.keepers
                        .entry(ProcessId { node: id, life: node.life })
                        .or_insert(peer.incarnation());
                }
            }
        }
    }
}
