//! The cores that all nodes share, so that more work causes more delay.
//!
//! Without them a turn takes no time. With them a process that has inputs waits in line for a core,
//! runs for at most a slice, and goes to the end of the line. Its timers are as late as its inputs.
//! The costs are estimates of the right order. They show whether work grows with delay, and predict
//! no time.

use std::collections::VecDeque;
use std::time::Duration;

use rand::RngExt;
use rumormill::internals::proto::base::work::take_visits;
use rumormill::internals::proto::machine::commands::ToHost;
use rumormill::internals::proto::message::{Envelope, Message, ToPeer};

use super::node::{Effect, Input, NodeId};
use super::world::{Action, World};

/// Time for which a process keeps its core while others wait.
const SLICE: Duration = Duration::from_millis(3);
/// Cost of the start of a process.
const START: Duration = Duration::from_millis(8);
/// Cost of one input, with the system calls that bring it.
const TURN: Duration = Duration::from_micros(50);
/// Cost of one frame that is sent.
const FRAME: Duration = Duration::from_micros(25);
/// Cost of one published message that is sent or received. Many of them share a system call.
const GOSSIP: Duration = Duration::from_micros(3);
/// Cost of one delivery of a message, with its check and its log line.
const DELIVERY: Duration = Duration::from_micros(25);
/// Cost of one byte of a delivery.
const BYTE: Duration = Duration::from_nanos(5);
/// Cost of one entry that a machine visits in its tables.
const VISIT: Duration = Duration::from_nanos(30);
/// Cost of one record of a member that is received.
const RECORD: Duration = Duration::from_micros(3);
/// Cost of one of the four steps of a new connection. Its two ends take turns.
const HANDSHAKE_STEP: Duration = Duration::from_micros(400);

/// One piece of work that waits for its process to run.
#[allow(clippy::large_enum_variant, reason = "nearly all work is an input")]
enum Work {
    Input(Input),
    /// A step of a handshake, which the host takes without the machine. The action is the next
    /// step.
    Handshake(Box<Action>),
}

#[derive(Default)]
struct Process {
    work: VecDeque<Work>,
    /// Whether it runs, or waits for a core.
    is_busy: bool,
    /// The slowness of this process, if it differs from that of the computer.
    slowness: Option<f64>,
    /// Time for which it is not scheduled after its next slice.
    pause: Duration,
}

/// The computer on which all nodes run.
pub struct Processors {
    free_cores: usize,
    /// The factor by which all work takes longer than the constants above say.
    slowness: f64,
    /// By node.
    processes: Vec<Process>,
    /// The processes that wait for a core.
    line: VecDeque<NodeId>,
    /// The work of all processes so far, without the slowness.
    pub work_done: Duration,
}

impl Processors {
    pub fn new(cores: usize, slowness: f64) -> Self {
        Self {
            free_cores: cores,
            slowness,
            processes: Vec::new(),
            line: VecDeque::new(),
            work_done: Duration::ZERO,
        }
    }

    fn process(&mut self, id: NodeId) -> &mut Process {
        if self.processes.len() <= id {
            self.processes.resize_with(id + 1, Process::default);
        }
        &mut self.processes[id]
    }

    /// Sets the factor by which the work of one process takes longer.
    pub fn slow_down(&mut self, id: NodeId, slowness: f64) {
        self.process(id).slowness = Some(slowness);
    }

    /// Stops a process for this long after its next slice.
    pub fn pause(&mut self, id: NodeId, length: Duration) {
        self.process(id).pause = length;
    }

    /// Charges for the entries that a machine has visited since its input was charged.
    pub(super) fn charge_visits(&mut self) {
        self.work_done += VISIT.mul_f64(take_visits() as f64);
    }

    pub(super) fn charge_effect(&mut self, effect: &Effect) {
        self.work_done += match effect {
            Effect::Answer { .. } => FRAME,
            Effect::Send { message, .. } => cost_of_sending(message),
            Effect::SendMany { conns, message } => cost_of_sending(message) * conns.len() as u32,
            Effect::Reply(ToHost::Delivered(delivered)) => {
                DELIVERY + BYTE * delivered.message.gossip.payload.len() as u32
            }
            _ => Duration::ZERO,
        };
    }

    /// Charges for an input before the machine handles it.
    pub(super) fn charge_input(&mut self, input: &Input) {
        // The thread has one counter of visits. Those from before this turn are discarded.
        take_visits();

        self.work_done += match input {
            Input::Received { message, .. } if message.gossip().is_some() => GOSSIP,
            Input::Start => START,
            Input::Incoming { .. } | Input::Opened { .. } => HANDSHAKE_STEP,
            Input::Received {
                message:
                    Envelope::Base(Message::ToPeer(
                        ToPeer::List { records, .. } | ToPeer::News { records, .. },
                    )),
                ..
            } => TURN + RECORD * records.len() as u32,
            _ => TURN,
        };
    }

    /// Drops the work of a process that has ended.
    pub(super) fn drop_work(&mut self, id: NodeId) {
        self.process(id).work.clear();
    }
}

fn cost_of_sending(message: &Envelope) -> Duration {
    if message.gossip().is_some() { GOSSIP } else { FRAME }
}

impl World {
    fn processors(&mut self) -> &mut Processors {
        self.processors.as_mut().expect("only they cause this")
    }

    /// Lets an input wait until its process runs.
    pub(super) fn queue_input(&mut self, id: NodeId, input: Input) {
        self.processors().process(id).work.push_back(Work::Input(input));
        self.line_up(id);
    }

    /// Lets a process take a step of a handshake, before the next one follows.
    pub(super) fn queue_handshake_step(&mut self, id: NodeId, next: Box<Action>) {
        if !self.nodes[id].is_up() {
            return self.schedule(self.now, *next);
        }
        self.processors().process(id).work.push_back(Work::Handshake(next));
        self.line_up(id);
    }

    /// Puts a process into the line for a core, unless it is there or runs. An idle core begins to
    /// work at once.
    pub(super) fn line_up(&mut self, id: NodeId) {
        let processors = self.processors();
        let process = processors.process(id);
        if !process.is_busy {
            process.is_busy = true;
            processors.line.push_back(id);
        }

        if processors.free_cores > 0 {
            processors.free_cores -= 1;
            self.schedule(self.now, Action::CoreIsFree { after: None });
        }
    }

    /// Gives a core to the next process in line, or lets it idle. `after` is the process that has
    /// had it until now.
    pub(super) fn core_is_free(&mut self, after: Option<NodeId>) {
        // That process goes to the end of the line, if it has more work or a due timer.
        if let Some(id) = after {
            let is_due = self.nodes[id].wake_at().is_some_and(|at| at <= self.now);
            let processors = self.processors();
            let process = processors.process(id);
            process.is_busy = is_due || !process.work.is_empty();
            if process.is_busy {
                processors.line.push_back(id);
            }
        }

        let Some(id) = self.processors().line.pop_front() else {
            self.processors().free_cores += 1;
            return;
        };
        let took = self.run_slice(id);
        self.schedule(self.now + took, Action::CoreIsFree { after: Some(id) });
    }

    /// Lets a process handle its timers and its waiting work, until none is left or it has used up
    /// [`SLICE`].
    ///
    /// Returns the time for which it occupies the core, including a pause that a test has set. All
    /// effects happen at the beginning of that time.
    fn run_slice(&mut self, id: NodeId) -> Duration {
        assert!(self.nodes[id].backlog.is_empty(), "a process on shared cores cannot be stopped");
        let work_before = self.processors().work_done;
        let slowness = self.processors().process(id).slowness.unwrap_or(self.processors().slowness);
        let time_used =
            |processors: &Processors| (processors.work_done - work_before).mul_f64(slowness);

        // A host sees its timers and its sockets in no fixed order.
        if self.rng.random() {
            self.tick_if_due(id);
        }

        while time_used(self.processors()) < SLICE
            && let Some(work) = self.processors().process(id).work.pop_front()
        {
            match work {
                Work::Input(input) => self.feed(id, input),
                Work::Handshake(next) => {
                    self.processors().work_done += HANDSHAKE_STEP;
                    self.schedule(self.now, *next);
                }
            }
        }

        self.tick_if_due(id);
        self.rearm(id);

        let pause = std::mem::take(&mut self.processors().process(id).pause);
        time_used(self.processors()) + pause
    }
}
