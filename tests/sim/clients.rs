//! Programs that use locks, the store, messages, requests and tags together (invariant 12).
//!
//! Each program uses only its own peer, and passes no metadata along. It writes a report, and then tells others its
//! key: in a message, a request, a reply or a tag, or by releasing a lock. A receiver reads that key at once.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rumormill::proto::base::address::{Addr, Incarnation};
use rumormill::proto::base::sorted::SortedMap;
use rumormill::proto::base::time::Time;
use rumormill::proto::kv::request::{Reply, Request, StoreError};
use rumormill::proto::kv::value::Value;
use rumormill::proto::machine::RequestId;
use rumormill::proto::machine::calls::{CallCommand, CallReply, ReplyTo};
use rumormill::proto::machine::claims::{
    ClaimCommand, ClaimReply, ClaimRequest, ClaimTerm, HeldName, LastHolder,
};
use rumormill::proto::machine::commands::{
    Delivery, PeerCommand, PeerReply, ToHost, ToPeerMachine,
};
use rumormill::proto::message::call::CallKind;

use super::check::ProcessId;
use super::node::State;
use super::world::World;

/// The first token of these clients. Those of all others are lower.
const FIRST_TOKEN: u64 = 1 << 50;
/// The beginning of each report's key.
const REPORT: &str = "report ";
const TAG: &str = "ready";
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
    Notice,
    Tag,
    Request,
}

pub const ALL_USES: [Use; 7] =
    [Use::Count, Use::Count, Use::Count, Use::Look, Use::Notice, Use::Tag, Use::Request];

#[derive(Clone, Debug)]
enum Step {
    Claim(Arc<str>),
    ReadCounter,
    WriteReport,
    WriteCounter,
    Release,
    Publish,
    Tag,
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
    /// Whether a holder has lost the name, or was told that data is missing. A step may then count twice or never.
    is_inexact: bool,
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
    inbox: VecDeque<(ProcessId, ToHost)>,
    awaited: SortedMap<u64, Awaited>,
    locks: SortedMap<Arc<str>, Name>,
    /// The last holder and the mark of the next grant. The peer reports them and `valid_until` just before it.
    inherited: (LastHolder, bool),
    valid_until: Time,
    is_next_incomplete: bool,
    /// The start of each process as far as it was seen.
    processes: SortedMap<ProcessId, Time>,
    /// The number of incomplete tags at each process, and when it last rose.
    incomplete_tags: SortedMap<ProcessId, (u64, Time)>,
    /// The greatest number that each process has delivered of each publisher's run.
    greatest: SortedMap<(ProcessId, Addr, Incarnation), u64>,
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
            is_next_incomplete: false,
            processes: SortedMap::new(),
            incomplete_tags: SortedMap::new(),
            greatest: SortedMap::new(),
        }
    }

    /// Clients for a third of the numbers of a random run. Most have few and short reports, which take a fraction of the time.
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
    pub fn hear(&mut self, process: ProcessId, reply: &ToHost) -> bool {
        self.inbox.push_back((process, reply.clone()));
        matches!(reply, ToHost::Base(PeerReply::Stored { token, .. } | PeerReply::Published { token, .. }) if *token >= FIRST_TOKEN)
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
        while let Some((process, reply)) = self.clients().inbox.pop_front() {
            self.tell_client(process, reply);
        }
        self.note_keepers();
        let now = self.now;
        if now >= self.clients().next_job {
            let clients = self.clients();
            clients.next_job = now + clients.rng.random_range(Duration::ZERO..=clients.pause);
            self.start_job();
        }
    }

    fn runs(&self, (id, life): ProcessId) -> bool {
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
            let process = (*id, self.nodes[*id].life);
            if !self.clients().processes.contains_key(&process) {
                self.clients().processes.insert(process, now);
                self.command(*id, CallCommand::Serve);
            }
        }
        let has_seeds = self.nodes.iter().any(|node| node.is_seed());
        let clients = self.clients();
        let Some(&id) = peers.choose(&mut clients.rng) else { return };
        let is_busy = clients
            .awaited
            .values()
            .any(|it| matches!(it, Awaited::Job(job) if job.process.0 == id));
        if clients.jobs_left == 0 || is_busy {
            return;
        }
        clients.jobs_left -= 1;
        let place = if clients.rng.random_bool(0.7) {
            0
        } else {
            clients.rng.random_range(0..clients.names)
        };
        let claim = Step::Claim(NAMES[place].into());
        let steps = match clients.uses.choose(&mut clients.rng).unwrap() {
            Use::Count if has_seeds => {
                vec![claim, Step::ReadCounter, Step::WriteReport, Step::WriteCounter, Step::Release]
            }
            Use::Look if has_seeds => vec![claim, Step::ReadCounter, Step::Release],
            Use::Count | Use::Look | Use::Notice => {
                vec![Step::WriteReport, Step::Publish, Step::Publish, Step::Publish]
            }
            Use::Tag => vec![Step::WriteReport, Step::Tag],
            Use::Request => vec![Step::WriteReport, Step::Call],
        };
        let process = (id, self.nodes[id].life);
        let job = self.clients().job(process, steps);
        self.take_step(job);
    }

    /// Sends the command of a job's first step.
    fn take_step(&mut self, mut job: Job) {
        let (id, members) = (job.process.0, self.peers_up());
        let other = *members.choose(&mut self.clients().rng).unwrap_or(&id);
        let (to, clients) = (self.nodes[other].addr, self.clients.as_mut().unwrap());
        let Some(step) = job.steps.front().cloned() else { return };
        let (token, key) = (clients.tokens + 1, Bytes::from(job.report.to_string()));
        let store = |request| match job.held.clone().filter(|_| job.is_fenced) {
            Some(held) => ToPeerMachine::StoreAsHolder { held, token, request, seen: None },
            None => PeerCommand::Store { token, request, seen: None }.into(),
        };
        let name = job.held.as_ref().map(|held| Arc::clone(&held.name)).unwrap_or_default();
        let (command, is_answered): (ToPeerMachine, _) = match step {
            Step::Claim(name) => {
                let claim = ClaimRequest { name, lease: LEASE, wait: PATIENCE };
                (
                    ClaimCommand::Claim {
                        request: RequestId(token),
                        claim,
                        term: ClaimTerm::Program,
                    }
                    .into(),
                    true,
                )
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
            Step::Tag => {
                (PeerCommand::Tag([(TAG.into(), Arc::clone(&job.report))].into()).into(), false)
            }
            Step::Call => {
                let (request, kind) = (RequestId(token), CallKind::Program);
                (
                    CallCommand::Call { request, to, kind, payload: key, limit: PATIENCE }.into(),
                    true,
                )
            }
            Step::Reply(to) => (CallCommand::Reply { to, payload: key }.into(), false),
        };
        let is_running = self.runs(job.process);
        if is_answered && is_running {
            self.clients().token(Awaited::Job(job));
        }
        if is_running {
            self.command(id, command);
        }
    }

    /// The job that waits for an answer, and its step that is done now.
    fn job_of(&mut self, token: u64) -> Option<(Job, Step)> {
        let Awaited::Job(mut job) = self.clients().awaited.remove(&token)? else { return None };
        let step = job.steps.pop_front()?;
        Some((job, step))
    }

    fn tell_client(&mut self, process: ProcessId, reply: ToHost) {
        match reply {
            ToHost::Base(PeerReply::Stored { token, reply }) => self.stored(process, token, &reply),
            ToHost::Base(PeerReply::Published { token, .. }) => {
                if let Some((job, _)) = self.job_of(token) {
                    self.take_step(job);
                }
            }
            ToHost::Incomplete(_) => self.clients().is_next_incomplete = true,
            ToHost::Base(PeerReply::Deliver(delivery)) => self.delivered(process, &delivery),
            ToHost::Base(PeerReply::Tagged(_, tags)) => {
                // Tags have no mark but the counter.
                let marks = self.nodes[process.0]
                    .peer()
                    .into_iter()
                    .flat_map(|peer| peer.incomplete_deliveries());
                let marks = marks.filter(|(kind, _)| *kind == "tags").map(|(_, count)| count).sum();
                let now = self.now;
                let (known, rose) = self.clients().incomplete_tags.entry(process).or_default();
                if *known < marks {
                    (*known, *rose) = (marks, now);
                }
                let is_incomplete = marks > 0 && *rose == now;
                if let Some(report) = tags.get(TAG) {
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
                let until = self.nodes[process.0].world_time(until);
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
                if let (Some((mut job, Step::Claim(name))), Ok(token)) =
                    (self.job_of(request.0), result)
                {
                    self.granted(process, &name, token.0);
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
        let (now, incarnation) = (self.now, self.nodes[process.0].incarnation().unwrap_or(0));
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
    fn break_order(&mut self, (id, _): ProcessId, what: String) {
        // Links of earlier versions carry no pasts.
        if let Some(checks) =
            self.checks.as_mut().filter(|checks| !checks.stores.has_earlier_releases)
        {
            checks.violate(12, self.nodes[id].addr, what);
        }
    }

    /// Reads the report that a delivery names. It has to be there, unless the delivery has the mark.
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
            process.0,
            PeerCommand::Store { token, request: Request::Get(key.into()), seen: None },
        );
    }

    fn delivered(&mut self, process: ProcessId, Delivery { id, gossip, .. }: &Delivery) {
        let published =
            self.checks.as_ref().and_then(|checks| checks.published.get(id)).map(|it| it.at);
        let clients = self.clients();
        let is_incomplete = std::mem::take(&mut clients.is_next_incomplete);
        let started = clients.processes.get(&process).copied();
        let greatest = clients.greatest.entry((process, gossip.origin, gossip.life)).or_default();
        let before = std::mem::replace(greatest, gossip.number.max(*greatest));
        // A process is not owed the messages from before its start.
        if !is_incomplete
            && before > 0
            && gossip.number != before + 1
            && started.is_some()
            && started < published
        {
            self.break_order(
                process,
                format!("gets message {} of {} after {before}", gossip.number, gossip.origin),
            );
        }
        self.expect(process, &gossip.payload, is_incomplete, "a message");
    }

    fn granted(&mut self, process: ProcessId, name: &Arc<str>, token: u64) {
        let ((last_holder, is_incomplete), until) =
            (self.clients().inherited, self.clients().valid_until);
        let mut lock = self.clients().locks.remove(name).unwrap_or_default();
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
                let record = self.nodes[process.0]
                    .peer()
                    .and_then(|peer| peer.members().alive(&self.nodes[keeper.0].addr));
                self.runs(*keeper)
                    && record.is_some_and(|record| record.incarnation == *incarnation)
            };
            if !(owed.is_released && is_released || owed.keepers.iter().any(is_living)) {
                continue;
            }
            let why = format!("a grant of {name} with the last holder {last_holder:?}");
            self.expect(process, owed.report.as_bytes(), is_incomplete, &why);
            // This holder passes on what it has got, and otherwise what a running writer still has.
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
                    owed.keepers.entry((id, node.life)).or_insert(peer.incarnation());
                }
            }
        }
    }
}
