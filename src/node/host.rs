//! Runs one machine on tokio: passes inputs to it, and performs its effects.
//!
//! One task owns the machine and the queues of all its connections. It takes all waiting inputs,
//! and lets the machine handle them. Only then does it write the queue of each connection. Under
//! load, writes are most of the cost of a delivery, so one write has to carry many messages. One
//! such round is a [turn](Host::run) of the host.
//!
//! An event is always logged before any message or reply can reveal it to another process.

pub(super) mod connection;
pub(super) mod connection_limits;
pub(super) mod connections;
pub(super) mod disk;
pub(super) mod inbox;
pub(super) mod keeper;
pub(super) mod kept_files;
mod key_changes;
pub(super) mod listener;
pub(super) mod log;
pub(super) mod named_contacts;
pub(crate) mod own_entry;
pub(super) mod place;
pub(super) mod platform;
pub(super) mod queue;
mod sleep;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::{sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;

use self::connection::Flushed;
use self::connection_limits::ConnectionSlots;
use self::connections::Conns;
use self::disk::{DiskWriter, Finished, Heir};
use self::inbox::{Hosted, Inbound, Inboxes, LookFn, UntilFn};
use self::keeper::{Keeper, KeptFile};
use self::listener::Port;
use self::log::{HostLog, NodeLog};
use self::platform::Platform;
use crate::clock::Clock;
use crate::net::handshake::Established;
use crate::proto::base::address::Addr;
use crate::proto::base::advice;
use crate::proto::base::limits::Limit;
use crate::proto::base::time::Time;
use crate::proto::base::timers::earliest;
use crate::proto::machine::commands::AboutSeeds;
use crate::proto::machine::event::{Event, Severity};
use crate::proto::machine::interface::{Effect, EffectOf, Input, OpenFailure};
use crate::proto::machine::network::Network;
use crate::proto::machine::{Batch, Conn, DiskRoom};
use crate::proto::message::{Envelope, Hello, Welcome};

/// Capacity of the inbox, in batches. When it is full, the reader tasks block, and TCP backpressure
/// slows the remote senders.
const INBOX: usize = 1_024;
/// Capacity of the inbox for bulk work. A client thread refills it only as fast as it takes the
/// answers, so a small one keeps answers from piling up.
const BULK_INBOX: usize = 64;
/// Maximum number of batches that one turn handles before the queues are flushed.
const MAX_TURN_BATCHES: usize = 64;
/// Time after which a turn takes no further bulk work. The network's inputs wait this long, and for
/// one more request.
const BULK_TIME: Duration = Duration::from_millis(2);
/// How early the timer may fire before it is worth rescheduling. An answered request often leaves
/// the timer set for a timeout that no longer applies. One spurious wake-up is cheaper than
/// rescheduling for each message.
const ALARM_SLACK: Duration = Duration::from_millis(250);
/// Minimum change of the wall clock that is reported to the machine, in microseconds. Gradual NTP
/// adjustments between two turns are smaller.
const CLOCK_STEP: u64 = 10_000;
/// Time without a confirmed change after which a disk counts as stalled. A busy disk answers well
/// within it, and clients commonly wait twice as long.
pub(crate) const DISK_STALL: Duration = Duration::from_secs(5);
/// Time by which the check for a stalled disk may be late. If it is later, this process was paused,
/// and the disk gets this much more time.
const PAUSE_ALLOWANCE: Duration = Duration::from_secs(DISK_STALL.as_secs() / 5);
/// Maximum time for sending the last messages to all connections once the machine has stopped.
const FAREWELL_TIME: Duration = Duration::from_millis(300);

/// A *host*: it runs a machine, and owns the sockets, the clock and the disk that the machine
/// lacks.
pub(super) struct Host<M: Hosted> {
    machine: M,
    /// In-process callers waiting for replies, and event subscribers.
    waiters: M::Waiters,
    /// The conditions for which callers wait.
    awaited: Vec<UntilFn<M>>,
    platform: Platform,
    clock: Clock,
    /// The wall-clock offset last reported to the machine, in microseconds.
    ahead: i64,
    log: HostLog,
    inbox: mpsc::Receiver<Inbound<M>>,
    bulk_inbox: mpsc::Receiver<Inbound<M>>,
    listener: AbortHandle,
    /// The task that owns the port. `Node` takes it, to wait until the port is free.
    pub listener_task: Option<JoinHandle<()>>,
    _key_changes: Option<AbortOnDropHandle<()>>,
    conns: Conns<M>,
    effects: Vec<EffectOf<M>>,
    /// Inputs that result from effects. The machine handles them next.
    follow_up: VecDeque<Input<M::Command>>,
    /// Writes changes to disk before they are reported as durable. If `None`, changes are reported
    /// as durable at once and not stored.
    pub writer: Option<Box<dyn DiskWriter<M::Change>>>,
    /// Takes the writer if this host is dropped.
    pub heir: Heir,
    keeper: Keeper<M>,
    /// Changes that wait for the end of the turn. They are written in one commit, because each
    /// commit is expensive. They reach the disk in the order in which the machine requested them.
    unwritten: Vec<Batch<M::Change>>,
    /// The last batch that was given to the writer.
    submitted: u64,
    /// The last batch that is known to be on disk.
    durable: u64,
    /// The time at which the disk counts as stalled, while a batch waits for it.
    stalls_at: Option<Time>,
    /// When the disk has begun the commit that is under way.
    commit_began: Time,
    is_stalled: bool,
    /// `Ok` once the machine has stopped, or `Err` with the reason after a fatal failure.
    ended: Option<Result<(), String>>,
    /// Reads the machine once more, at the end of the stop.
    last_look: Option<LookFn<M>>,
}

impl<M: Hosted> Host<M> {
    /// Starts to listen at `port`, and builds the host that will run the machine once [`Host::run`]
    /// is awaited. `files` are the small files that the host keeps up to date with the machine's
    /// state. Also returns the channels to its inboxes.
    pub(crate) fn start(
        machine: M,
        port: Port,
        me: Addr,
        log: NodeLog,
        network: Network,
        files: Vec<KeptFile<M>>,
    ) -> (Self, Inboxes<M>) {
        let (sender, inbox) = mpsc::channel(INBOX);
        let (bulk, bulk_inbox) = mpsc::channel(BULK_INBOX);

        // The listener takes the port, so copy the parts that the host needs too.
        let security = port.security.clone();
        let max_connections = port.most.in_all;
        let platform = port.platform.clone();
        let listener = tokio::spawn(listener::run(port, me, network, sender.clone()));

        let host = Self {
            machine,
            waiters: M::Waiters::default(),
            awaited: Vec::new(),
            clock: platform.clock(),
            ahead: 0,
            log: HostLog::new(log),
            inbox,
            bulk_inbox,
            listener: listener.abort_handle(),
            listener_task: Some(listener),
            _key_changes: security.as_ref().map(|keys| key_changes::follow(keys, sender.clone())),
            keeper: Keeper::new(files, platform.clone(), sender.clone()),
            conns: Conns::new(
                sender.clone(),
                platform.transport.clone(),
                security,
                max_connections,
            ),
            platform,
            effects: Vec::new(),
            follow_up: VecDeque::new(),
            writer: None,
            heir: Heir::default(),
            unwritten: Vec::new(),
            submitted: 0,
            durable: 0,
            stalls_at: None,
            commit_began: Time::default(),
            is_stalled: false,
            ended: None,
            last_look: None,
        };
        (host, Inboxes { urgent: sender, bulk })
    }

    /// Runs the machine until it has stopped. Each round, called a *turn*, waits for inputs or the
    /// next timer, lets the machine handle them, and then writes to the disk and the sockets.
    ///
    /// # Errors
    ///
    /// The reason for a fatal failure, such as a disk error.
    pub(crate) async fn run(mut self) -> Result<(), String> {
        let mut now = self.clock.now();
        if let Some(warning) = self.writer.as_ref().and_then(|writer| writer.warning()) {
            self.note(Severity::Warn, "journal incomplete", &warning);
        }

        self.handle(now, Input::Start);
        self.flush(now);
        self.keeper.write_changed_files(&self.machine, &self.waiters, now);

        let mut batch = Vec::with_capacity(MAX_TURN_BATCHES);
        let sleep = sleep_until(self.clock.instant(now));
        tokio::pin!(sleep);
        // The time to which `sleep` is set.
        let mut alarm = Time::default();
        let mut was_busy = false;

        while self.ended.is_none() {
            // Reschedule only if the timer has fired, or would fire too late or much too early.
            // Doing so for each message would cost more than handling the message.
            let wake = self.next_wake(now);
            if let Some(at) = wake {
                let fires_too_late = at < alarm;
                let has_fired = alarm <= now || sleep.is_elapsed();
                let fires_too_early = at > alarm + ALARM_SLACK;
                if fires_too_late || has_fired || fires_too_early {
                    alarm = at;
                    sleep.as_mut().reset(self.clock.instant(at));
                }
            }

            // All branches are cancel safe: the messages stay in their inbox, and the timer stays
            // set.
            tokio::select! {
                biased;
                _ = self.inbox.recv_many(&mut batch, MAX_TURN_BATCHES) => {}
                () = &mut sleep, if wake.is_some() => {}
                Some(request) = self.bulk_inbox.recv() => batch.push(request),
            }

            // Under load, collect more inputs first, so that each write carries many messages.
            if was_busy || has_several_inputs(&batch) {
                self.gather(&mut batch).await;
            }
            was_busy = has_several_inputs(&batch);

            let last_turn = std::mem::replace(&mut now, self.clock.now());
            self.drop_links_after_sleep(now, last_turn, wake);
            self.report_clock_jump(now);
            let has_more_work = self.turn(now, &mut batch);
            self.flush(now);
            self.after_turn(now);

            if has_more_work {
                // The readers of the connections may need this thread.
                tokio::task::yield_now().await;
            }
        }

        self.end().await
    }

    /// The earliest time at which the machine, a caller, the disk, the log or a kept file needs a
    /// turn.
    fn next_wake(&self, now: Time) -> Option<Time> {
        let for_callers = M::wake_for_callers(&self.waiters, now);
        earliest([
            self.machine.wake_at(),
            for_callers,
            self.stalls_at,
            self.log.wake_at(),
            self.keeper.wake_at(),
        ])
    }

    /// Reaps the tasks of closed connections, and shows the machine's new state to the callers and
    /// the kept files that follow it.
    fn after_turn(&mut self, now: Time) {
        self.conns.reap_closing_tasks();
        self.machine.end_turn(&mut self.waiters, &mut self.log, now);
        self.keeper.write_changed_files(&self.machine, &self.waiters, now);
        self.awaited.retain_mut(|is_over| !is_over(&self.machine));
    }

    /// Lets the other tasks run once, and adds their inputs to the batch. tokio runs the host right
    /// after the first reader that wakes it. Without this pause, each write would carry only that
    /// reader's messages.
    async fn gather(&mut self, batch: &mut Vec<Inbound<M>>) {
        // Yield by hand, because `yield_now` would also poll the sockets and wait for tasks that
        // wake later.
        let mut has_yielded = false;
        poll_fn(|task| {
            if has_yielded {
                return Poll::Ready(());
            }
            has_yielded = true;
            task.waker().wake_by_ref();
            Poll::Pending
        })
        .await;

        let room = MAX_TURN_BATCHES - batch.len();
        batch.extend(std::iter::from_fn(|| self.inbox.try_recv().ok()).take(room));
    }

    /// Notifies the machine if the wall clock has jumped.
    fn report_clock_jump(&mut self, now: Time) {
        let ahead = self.clock.ahead();
        if ahead.abs_diff(self.ahead) >= CLOCK_STEP {
            self.ahead = ahead;
            self.handle(now, Input::ClockSet { ahead });
        }
    }

    /// Winds the host down once the machine has stopped or failed: closes the connections, and
    /// waits for the disk and for the messages that are still queued, each within a time limit.
    /// Returns the reason of a fatal failure.
    async fn end(mut self) -> Result<(), String> {
        // Take no further work. Dropping a bulk request makes its caller fail with `Stopped`.
        self.listener.abort();
        self.bulk_inbox.close();
        while self.bulk_inbox.try_recv().is_ok() {}
        self.conns.close_all(&mut self.log);
        self.log.flush();

        // A stalled disk might never answer, so the stop does not wait for it. That loses no
        // confirmed change, because those are on disk already.
        let limit = if self.is_stalled { Duration::ZERO } else { DISK_STALL };
        let unanswered = Finished {
            is_written: false,
            left_undone: Some(
                "the disk does not answer, so the next start recovers as after a crash",
            ),
        };
        let finished = timeout(limit, self.finish_writing()).await.unwrap_or(unanswered);
        if let Some(reason) = finished.left_undone {
            self.note(Severity::Warn, "stop incomplete", reason);
        }

        if finished.is_written {
            // Callers may still wait for a write that was on its way to the disk. They get their
            // answers now. Any dial that the machine begins in response is given up.
            self.on_inbound(self.clock.now(), Inbound::Durable(self.submitted));
            self.conns.close_all(&mut self.log);
            self.log.flush();
        }

        let _ = timeout(FAREWELL_TIME, self.conns.wait_until_closed()).await;

        // Write the small state files a last time. A stalled disk has had its own warning.
        self.inbox.close();
        for reason in self.keeper.finish(&mut self.machine, limit).await {
            if !self.is_stalled {
                self.note(Severity::Warn, "stop incomplete", reason);
            }
        }
        self.log.flush();

        // A caller may have asked to read the final state of the machine.
        if let Some(look) = self.last_look.take() {
            look(&self.machine, self.clock.now());
        }
        self.ended.take().unwrap_or(Ok(()))
    }

    /// Waits at a stop until the disk writer has written all batches, and then closes and drains
    /// the inbox. Of the inputs that arrive meanwhile, only a failure of the disk is handled.
    async fn finish_writing(&mut self) -> Finished {
        let writer = self.writer.take();
        let platform = self.platform.clone();
        let mut finish = pin!(platform.unblock(|| writer.map(|writer| writer.finish())));
        let mut finished = Finished::default();

        // The writer reports through the inbox, and blocks while that is full. So keep reading it.
        loop {
            tokio::select! {
                biased;
                result = &mut finish, if !self.inbox.is_closed() => {
                    finished = result.ok().flatten().unwrap_or_default();
                    self.inbox.close();
                }
                inbound = self.inbox.recv() => match inbound {
                    Some(failure @ Inbound::DiskFailed(_)) => {
                        self.on_inbound(self.clock.now(), failure);
                        self.log.flush();
                    }
                    Some(_) => {}
                    None => return finished,
                }
            }
        }
    }

    /// Handles a batch of inputs, then flushes the log. So log lines are written before the send
    /// queues are flushed or any other effect becomes visible. Returns whether bulk work may be
    /// left.
    fn turn(&mut self, now: Time, batch: &mut Vec<Inbound<M>>) -> bool {
        let room = self.writer.as_ref().map_or(DiskRoom::UNLIMITED, |writer| writer.room());
        self.handle(now, Input::DiskRoom(room));

        for inbound in batch.drain(..) {
            self.on_inbound(now, inbound);
            self.handle_deferred(now);
        }
        let has_more_work = self.handle_bulk(now);
        self.handle_deferred(now);

        self.watch_disk(now);
        if self.machine.wake_at().is_some_and(|at| at <= now) {
            self.handle(now, Input::Tick);
        }

        self.log.flush();
        has_more_work
    }

    /// Handles bulk work for about `BULK_TIME`. Returns whether some may be left.
    fn handle_bulk(&mut self, now: Time) -> bool {
        let mut end = None;
        while let Ok(request) = self.bulk_inbox.try_recv() {
            let end = *end.get_or_insert_with(|| Instant::now() + BULK_TIME);
            self.on_inbound(now, request);
            self.handle_deferred(now);
            if Instant::now() >= end {
                return true;
            }
        }
        false
    }

    /// Reports a disk that has not confirmed a batch in time.
    fn watch_disk(&mut self, now: Time) {
        let Some(due) = self.stalls_at.take_if(|at| *at <= now) else { return };
        if now.since(due) > PAUSE_ALLOWANCE {
            // The check is late, so this process has not run meanwhile. Then its writer has not
            // either.
            self.stalls_at = Some(now + PAUSE_ALLOWANCE);
        } else {
            self.is_stalled = true;
            let reason = format!("no write has ended for {DISK_STALL:?}; {}", advice::CHECK_VOLUME);
            self.note(Severity::Warn, "disk stalled", &reason);
            self.handle(now, Input::DiskStalled(true));
        }
    }

    /// Gives the machine the callers' commands that have waited for room, as far as it has room
    /// now.
    fn handle_deferred(&mut self, now: Time) {
        while let Some(command) = self.machine.take_deferred(&mut self.waiters, now) {
            self.handle(now, Input::Command(command));
        }
    }

    /// Handles one input from the inbox: from a connection, from the disk, or from a handle in this
    /// process.
    fn on_inbound(&mut self, now: Time, inbound: Inbound<M>) {
        match inbound {
            // The permit is held until the messages are handled, which limits how far the
            // connection's reader gets ahead.
            Inbound::Messages { conn, messages, permit: _permit } => {
                self.on_messages(now, conn, messages)
            }
            Inbound::Arriving { conn, bytes } => self.handle(now, Input::Arriving { conn, bytes }),
            Inbound::Incoming { opened, hello, slots } => {
                self.on_incoming(now, opened, hello, slots)
            }
            Inbound::Dialled { conn, result } => self.on_dialled(now, conn, result),
            Inbound::Closed { conn, reason } => {
                self.on_connection_lost(now, conn, reason.as_deref())
            }
            Inbound::Writable { conn } => self.conns.writable(conn),

            // After a change of the network keys, both ends of each link prove which keys they
            // have. A link without a common key is closed at a deadline.
            Inbound::KeysChanged => {
                self.keeper.check_all(now);
                self.prove_keys(self.conns.open.keys().copied().collect());
            }
            Inbound::ProofsDue(conns) => self.end_unproved(now, conns),

            // The handles in this process send closures, which make a command or read the machine.
            Inbound::Ask(ask) => {
                if let Some(command) = ask(&mut self.waiters) {
                    self.handle(now, Input::Command(command));
                }
            }
            Inbound::Look(look) => {
                self.prepare_look(now);
                look(&self.machine, now);
            }
            Inbound::Visit(visit) => {
                self.prepare_look(now);
                visit(&self.machine, &mut self.waiters, now);
            }
            Inbound::Until(is_over) => self.awaited.push(is_over),
            Inbound::LastLook(look) => self.last_look = Some(look),
            Inbound::Halt => _ = self.ended.get_or_insert(Ok(())),
            Inbound::Waiting(answer) => {
                let _ = answer.send(self.conns.waiting());
            }

            Inbound::Durable(last) => self.on_durable(now, last),
            Inbound::FileWritten { index, is_written } => {
                self.keeper.write_ended(now, index, is_written)
            }
            Inbound::DiskFailed(error) => {
                // Later changes could not be stored, so the host ends.
                self.note(Severity::Error, "disk failed", &error);
                self.ended = Some(Err(error));
            }
        }
    }

    /// Brings the machine and the log up to date for a caller that reads the machine. That caller
    /// may show others what it reads, and the log must have each event before that.
    fn prepare_look(&mut self, now: Time) {
        if let Some(command) = self.machine.before_look() {
            self.handle(now, Input::Command(command));
        }
        self.log.flush();
    }

    /// Offers an incoming connection to the machine, unless the node has too many connections.
    fn on_incoming(
        &mut self,
        now: Time,
        opened: Established,
        hello: Hello,
        slots: ConnectionSlots,
    ) {
        let version = opened.version;
        let Some(conn) = self.conns.accept(opened, &hello, slots) else {
            self.over_limit(Limit::Connections, Some(hello.from));
            return;
        };

        self.handle(now, Input::Incoming { conn, hello, version });
        self.start_serving(conn);
    }

    /// Passes the result of an attempt to open a connection to the machine, and starts to read from
    /// the new connection. Nothing happens if the machine has given up the attempt.
    fn on_dialled(
        &mut self,
        now: Time,
        conn: Conn,
        result: Result<(Established, Welcome), OpenFailure>,
    ) {
        // The machine remembers where a seed with a host name was reached, to dial there if DNS
        // fails.
        let reached = match &result {
            Ok((opened, welcome)) if welcome.from.is_of_name() => {
                Some(AboutSeeds::Reached { seed: welcome.from, at: opened.stream.remote.into() })
            }
            _ => None,
        };

        let Some(input) = self.conns.dialled(conn, result) else { return };
        self.handle(now, input);
        if let Some(reached) = reached
            && self.conns.is_open(conn)
        {
            self.handle(now, Input::Command(reached.into()));
        }

        self.start_serving(conn);
        self.log_version(conn);
    }

    /// Handles the writer's report that all batches up to `last` are on disk. The machine learns
    /// how long the commit has taken, and gets an input for each new batch.
    fn on_durable(&mut self, now: Time, last: u64) {
        debug_assert!(last <= self.submitted, "the disk confirms a batch that it has not got");

        // The disk answers, so the time limit begins anew for the batches that still wait.
        self.stalls_at = (last < self.submitted).then(|| now + DISK_STALL);
        if self.is_stalled {
            self.is_stalled = false;
            let what = "disk answers again";
            self.log.push(Event::Note { severity: Severity::Info, what, keys: Vec::new() });
            self.handle(now, Input::DiskStalled(false));
        }

        // `now` is the same for all inputs of one round of the host's loop. So a second report in
        // that round measures zero, and is not passed on as a duration.
        let took = now.since(self.commit_began);
        self.commit_began = now;
        if last > self.durable && !took.is_zero() {
            self.platform.syncs.add(took);
            self.handle(now, Input::DiskSynced(took));
        }

        for batch in self.durable + 1..=last {
            self.handle(now, Input::Persisted { batch });
        }
        self.durable = last;
    }

    /// Starts to read from a new connection, and proves the network keys over it, if the machine
    /// has kept it open.
    fn start_serving(&mut self, conn: Conn) {
        if self.conns.is_open(conn) {
            self.conns.listen(conn);
            self.prove_keys(vec![conn]);
        }
    }

    /// Lets the machine handle messages that arrived together over one connection, and then
    /// performs their effects.
    fn on_messages(&mut self, now: Time, conn: Conn, messages: Vec<Envelope>) {
        // The machine may have closed the connection after these messages arrived.
        if !self.conns.is_open(conn) {
            return;
        }

        for message in messages {
            // A proof of the network keys that the other side has is for the host, and the machine
            // never sees it.
            if let Envelope::KeyProof(proof) = &message {
                self.keys_proved(conn, proof);
                continue;
            }

            // A message of the store may have numbers in place of replica names. If they cannot be
            // resolved, the connection ends, after the effects of the earlier messages.
            let input = match self.conns.restore(conn, message) {
                Ok(message) => Input::Received { conn, message },
                Err(error) => {
                    self.perform(now);
                    return self.on_connection_lost(now, conn, Some(&error.to_string()));
                }
            };
            self.machine.handle(now, input, &mut self.effects);
        }

        self.perform(now);
    }

    /// Logs the protocol version of a connection that this process has opened, except for probes.
    /// An operator can see in these lines how far an upgrade has progressed.
    fn log_version(&mut self, conn: Conn) {
        if let (Some(version), Some(to)) = (self.conns.version(conn), self.conns.peer(conn)) {
            let keys = vec![("to", to.to_string()), ("version", version.to_string())];
            self.log.push(Event::Note { severity: Severity::Debug, what: "link opened", keys });
        }
    }

    fn over_limit(&mut self, limit: Limit, from: Option<Addr>) {
        self.log.push(Event::OverLimit { limit, from, times: 1 });
    }

    fn note(&mut self, severity: Severity, what: &'static str, reason: &str) {
        let keys = vec![("reason", reason.to_owned())];
        self.log.push(Event::Note { severity, what, keys });
    }

    /// Gives the machine one input, and performs its effects.
    fn handle(&mut self, now: Time, input: Input<M::Command>) {
        self.machine.handle(now, input, &mut self.effects);
        self.perform(now);
    }

    /// Performs the effects of the machine, and everything that follows from them.
    fn perform(&mut self, now: Time) {
        loop {
            let mut effects = std::mem::take(&mut self.effects);
            for effect in effects.drain(..) {
                self.perform_one(effect);
            }
            // The emptied vector is put back, so that its memory is used again.
            if self.effects.is_empty() {
                self.effects = effects;
            }

            let Some(input) = self.follow_up.pop_front() else { return };
            self.machine.handle(now, input, &mut self.effects);
        }
    }

    /// Performs one effect of the machine. Messages, log lines and changes for the disk are only
    /// queued here.
    fn perform_one(&mut self, effect: EffectOf<M>) {
        match effect {
            Effect::Send { conn, message } => self.send(&[conn], &message),
            Effect::SendMany { conns, message } => self.send(&conns, &message),
            Effect::Log(event) => self.log.push(event),
            Effect::Reply(reply) => {
                M::on_reply(&mut self.waiters, &mut self.log, self.clock, reply)
            }
            Effect::Open { conn, to, hello, limits } => {
                let hints = self.machine.network().hints(&to);
                self.conns.open(conn, to, hints, hello, limits);
            }
            Effect::Answer { conn, answer } => self.conns.answer(&mut self.log, conn, &answer),
            Effect::Close { conn } => self.conns.close(&mut self.log, conn),
            Effect::Persist { batch, changes } => self.persist(batch, changes),
            Effect::Stopped => {
                let refusal = self.machine.network().refusal().map(str::to_owned);
                if let Some(reason) = &refusal {
                    self.note(Severity::Error, "data directory refused", reason);
                }
                self.ended.get_or_insert(refusal.map_or(Ok(()), Err));
            }
        }
    }

    /// Queues a batch of changes for the commit at the end of the turn. Without a writer, or with
    /// one that needs no time, the batch counts as durable at once.
    fn persist(&mut self, batch: u64, changes: Vec<M::Change>) {
        if let Some(writer) = &self.writer {
            if !writer.is_immediate() {
                self.unwritten.push((batch, changes));
                return;
            }
            writer.write(vec![(batch, changes)]);
        }
        self.follow_up.push_back(Input::Persisted { batch });
    }

    fn send(&mut self, conns: &[Conn], message: &Envelope) {
        if let Err(error) = self.conns.send(&mut self.log, conns, message) {
            self.note(Severity::Warn, "message not sent", &error.to_string());
        }
    }

    /// Submits all pending changes to the writer as one group. Submitting a turn's first change
    /// immediately would double the number of commits.
    fn write_changes(&mut self, now: Time) {
        let Some(writer) = &self.writer else { return };
        let Some((last, _)) = self.unwritten.last() else { return };

        // An idle disk begins this commit now. A busy one begins it when it reports the present
        // one.
        let is_disk_idle = self.submitted == self.durable;
        if is_disk_idle {
            self.stalls_at = Some(now + DISK_STALL);
            self.commit_began = self.clock.now();
        }

        debug_assert!(self.submitted < *last, "batches reach the disk in their order");
        self.submitted = *last;
        writer.write(std::mem::take(&mut self.unwritten));
    }

    /// Carries out the I/O that the last inputs have caused: passes the changes to the disk, and
    /// writes the send queues to their sockets. The machine learns of each queue that has filled
    /// up, drained or failed.
    fn flush(&mut self, now: Time) {
        self.write_changes(now);
        self.log.flush();

        while let Some((conn, flushed)) = self.conns.flush_next() {
            match flushed {
                Flushed::Quiet => {}
                Flushed::Congested => self.handle(now, Input::Congested { conn }),
                Flushed::Relieved => self.handle(now, Input::Relieved { conn }),
                Flushed::Broken(reason) => {
                    // `Connection::flush` gives a reason only for a full queue, and none for a
                    // failed write.
                    let is_queue_full = reason.is_some();
                    if is_queue_full {
                        self.over_limit(Limit::Queue, self.conns.peer(conn));
                    }
                    self.on_connection_lost(now, conn, reason);
                }
            }
            // An event has to be in the log before another process can see it, and flushing the
            // next connection may reveal these.
            self.log.flush();
        }

        // The inputs above may have caused further changes.
        self.write_changes(now);
    }

    /// Ends a connection that was lost, and logs the reason, if there is one.
    fn on_connection_lost(&mut self, now: Time, conn: Conn, reason: Option<&str>) {
        if let Some(reason) = reason
            && self.conns.is_open(conn)
        {
            let mut keys = vec![("reason", reason.to_owned())];
            if let Some(peer) = self.conns.peer(conn) {
                keys.insert(0, ("from", peer.to_string()));
            }
            self.log.push(Event::Note { severity: Severity::Warn, what: "link closed", keys });
        }

        if self.conns.remove_ended(&mut self.log, conn) {
            self.handle(now, Input::Closed { conn });
        }
    }
}

/// Whether the batch has more than one input, a sign that the host is under load. A lone input is
/// handled without yielding first.
fn has_several_inputs<M: Hosted>(batch: &[Inbound<M>]) -> bool {
    batch.len() > 1 || matches!(batch, [Inbound::Messages { messages, .. }] if messages.len() > 1)
}

impl<M: Hosted> Drop for Host<M> {
    /// Aborts the listener task, so that dropping a running host also releases its port.
    fn drop(&mut self) {
        self.listener.abort();
        // The writer reports through the inbox, and would block while that is full.
        self.inbox.close();
        if let Some(writer) = self.writer.take() {
            self.heir.leave(Box::new(writer));
        }
    }
}
